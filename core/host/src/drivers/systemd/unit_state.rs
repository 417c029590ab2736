//! What the properties of a unit say: its state, command line, variables and mounts. Everything here is pure.

use itertools::Itertools;

use crate::HostProcessState;
use crate::releases::SettingOrigin;
use crate::settings::{EtcdSettings, etcd_command, is_container_engine, parse_env_file, split_assignments};

/// The property with the variables that are set in the unit itself.
pub(super) const ENVIRONMENT: &str = "Environment";

/// The properties of a unit, as `systemctl show` prints them.
pub(crate) struct UnitState {
    fields: Vec<(String, String)>,
    /// The path and content of each environment file, once they were read.
    pub(crate) env_texts: Vec<(String, String)>,
}

impl UnitState {
    pub(crate) fn parse(text: &str) -> Self {
        UnitState { fields: split_assignments(text.lines().map(str::trim_start)), env_texts: Vec::new() }
    }

    fn property_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.fields.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> &str {
        self.property_values(name).next().unwrap_or_default()
    }

    pub(crate) fn main_pid(&self) -> &str {
        match self.get("MainPID") {
            "0" => "",
            pid => pid,
        }
    }

    /// Returns the state of the process. A unit with a queued job counts as running: it may start at any time.
    pub(crate) fn process_state(&self) -> HostProcessState {
        let is_queued = !["", "0"].contains(&self.get("Job"));
        match self.get("ActiveState") {
            "inactive" | "failed" if self.main_pid().is_empty() && !is_queued => HostProcessState::Stopped,
            "" => HostProcessState::Unknown,
            _ => HostProcessState::Running,
        }
    }

    pub(super) fn describe_state(&self) -> String {
        format!("{} ({})", self.get("ActiveState"), self.get("SubState"))
    }

    /// Returns the words of the command line in `ExecStart`.
    pub(crate) fn command_line(&self) -> Vec<&str> {
        let Some((_, fields)) = self.get("ExecStart").split_once("argv[]=") else { return Vec::new() };
        let argv = fields.split(" ; ").next().unwrap_or_default();
        argv.split_whitespace().collect()
    }

    /// Returns the environment files in reading order. A drop-in may repeat one, and then its last place counts.
    pub(crate) fn env_files(&self) -> Vec<&str> {
        let mut files = Vec::new();
        for file in self.property_values("EnvironmentFiles").filter_map(|file| file.split(" (").next()) {
            files.retain(|earlier| *earlier != file);
            files.push(file);
        }
        files
    }

    /// Returns the environment files without which the unit does not start, except for patterns.
    pub(super) fn required_env_files(&self) -> impl Iterator<Item = &str> {
        let files =
            self.property_values("EnvironmentFiles").filter_map(|file| file.strip_suffix(" (ignore_errors=no)"));
        files.filter(|file| !file.contains(['*', '?', '[']))
    }

    /// Returns the bind mounts of the unit: the host path and the path that the process sees.
    pub(crate) fn bind_paths(&self) -> impl Iterator<Item = (&str, &str)> {
        let lists = self.property_values("BindPaths").chain(self.property_values("BindReadOnlyPaths"));
        lists.flat_map(str::split_whitespace).filter_map(|bind| split_mount(bind.trim_start_matches('-')))
    }

    /// Returns the unit's own variables, which systemd shows with shell quotes, and those of its files. The last one of
    /// a name applies.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let own = shell_words::split(self.get(ENVIRONMENT)).unwrap_or_default();
        let in_files = self.env_texts.iter().flat_map(|(_, text)| parse_env_file(text));
        split_assignments(own.iter().map(String::as_str)).into_iter().chain(in_files).collect()
    }

    pub(super) fn expand_command_line(&self) -> String {
        self.expand_variables(&self.command_line().join(" "))
    }

    pub(crate) fn expand_variables(&self, line: &str) -> String {
        expand_variables(line, &self.variables())
    }

    /// Returns etcd's flags and variables, with the paths that the process sees.
    pub(super) fn parse_settings(&self) -> EtcdSettings {
        let line = self.expand_command_line();
        let words: Vec<_> = line.split_whitespace().collect();
        let command = etcd_command(&words);
        let mut settings = EtcdSettings::new(command, &self.variables()).with_last_flags();

        // A container does not inherit the unit's variables, so those that fill its flags conflict with nothing.
        if command.len() < words.len() && !line.contains("--env-file") {
            let variables = settings.all.iter().filter(|setting| setting.origin == SettingOrigin::Variable);
            settings.foreign_flags.extend(variables.map(|setting| setting.name.clone()));
        }
        settings.has_wrapper |= command.is_empty();
        settings
    }

    /// Returns the host path for a path that the process sees. The innermost bind mount or volume applies.
    pub(super) fn host_path(&self, path: &str) -> Option<String> {
        let line = self.expand_command_line();
        let mounts = self.bind_paths().chain(parse_volumes(&line.split_whitespace().collect::<Vec<_>>()));
        let mapped = mounts.filter_map(|(from, to)| {
            let rest = path.strip_prefix(to).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
            Some((to.len(), format!("{from}{rest}")))
        });
        let on_host = match mapped.max_by_key(|(length, _)| *length) {
            Some((_, innermost)) => innermost,
            None => path.to_owned(),
        };

        // Only the container engine knows the path of a named volume.
        on_host.starts_with('/').then_some(on_host)
    }
}

/// Expands `$NAME` and `${NAME}` in a command line, as systemd and shells do. Unset variables are kept as they are.
pub(crate) fn expand_variables(line: &str, variables: &[(String, String)]) -> String {
    let mut parts = line.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();

    for part in parts {
        let end = part.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(part.len());
        let braced = part.strip_prefix('{').and_then(|part| part.split_once('}'));
        let (name, rest) = braced.or_else(|| part.split_at_checked(end)).unwrap_or_default();
        match variables.iter().rfind(|(known, _)| known == name) {
            Some((_, value)) if !value.is_empty() => expanded.extend([value.as_str(), rest]),
            _ => expanded.extend(["$", part]),
        }
    }
    expanded
}

/// Returns the volumes of a container: the host path and the container path.
pub(crate) fn parse_volumes<'w>(line: &[&'w str]) -> Vec<(&'w str, &'w str)> {
    if !line.first().is_some_and(|program| is_container_engine(program)) {
        return Vec::new();
    }

    let values = line.iter().enumerate().filter_map(|(at, word)| match word.split_once('=') {
        Some((flag, value)) if flag.starts_with('-') => Some((flag, value)),
        _ => Some((*word, *line.get(at + 1)?)),
    });
    let volumes = values.filter_map(|(flag, value)| match flag {
        "-v" | "--volume" => split_mount(value),
        "--mount" => {
            let source = find_mount_field(value, &["source", "src"])?;
            let target = find_mount_field(value, &["target", "destination", "dst"])?;
            Some((source, target))
        }
        _ => None,
    });
    volumes.collect()
}

/// Returns the two paths of `SOURCE:TARGET[:OPTIONS]`.
fn split_mount(mount: &str) -> Option<(&str, &str)> {
    mount.split(':').next_tuple()
}

/// Finds the field with one of these names in the value of `--mount`.
fn find_mount_field<'w>(mount: &'w str, names: &[&str]) -> Option<&'w str> {
    let mut fields = mount.split(',').filter_map(|field| field.split_once('='));
    let (_, value) = fields.find(|(name, _)| names.contains(name))?;
    Some(value)
}
