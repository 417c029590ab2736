//! What the properties of a unit say: its state, command line, variables and mounts. Everything here is pure.

use itertools::Itertools;

use crate::HostProcessState;
use crate::settings::command_line::WordSource;
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::EnvDialect;
use crate::settings::unit_command::{expand_variables, find_direct_program, read_unit_command};
use crate::settings::{CONFIG_FILE, EtcdSettings, is_container_engine, split_assignments};

/// The property with the variables that are set in the unit itself.
pub(super) const ENVIRONMENT: &str = "Environment";

/// The properties of a unit, as `systemctl show` prints them.
pub(crate) struct UnitState {
    fields: Vec<(String, String)>,
    /// The path and content of each environment file, once they were read.
    pub(crate) env_texts: Vec<(String, String)>,
    /// The words of the command, once the unit's files have shown where they end.
    exact_words: Option<Vec<String>>,
}

impl UnitState {
    pub(crate) fn parse(text: &str) -> Self {
        let fields = split_assignments(text.lines().map(str::trim_start));
        UnitState { fields, env_texts: Vec::new(), exact_words: None }
    }

    pub(super) fn property_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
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

    /// Takes the words of `ExecStart` from the unit's files, if they fit the loaded command. `systemctl show` prints that
    /// without its quotes, but only systemd knows the values of specifiers such as `%H`.
    pub(super) fn add_written_words(&mut self, written: &[String]) {
        let mut shown = self.command_line().into_iter();
        let count_pieces = |word: &String| word.split_whitespace().count();
        if written.iter().map(count_pieces).sum::<usize>() != shown.len() {
            return;
        }

        let words = written.iter().map(|word| shown.by_ref().take(count_pieces(word)).join(" ")).collect();
        self.exact_words = Some(words);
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
        let in_files =
            self.env_texts.iter().flat_map(|(_, text)| EnvFile::parse(text, EnvDialect::Systemd).variables());
        let all = split_assignments(own.iter().map(String::as_str)).into_iter().chain(in_files).collect_vec();

        // An entry with a value removes a variable only if that is its last one.
        let unset = shell_words::split(self.get("UnsetEnvironment")).unwrap_or_default();
        let is_unset = |name: &String| {
            let last = all.iter().rfind(|(other, _)| other == name);
            unset.contains(name) || last.is_some_and(|(_, value)| unset.contains(&format!("{name}={value}")))
        };
        all.iter().filter(|(name, _)| !is_unset(name)).cloned().collect()
    }

    pub(super) fn expand_command_line(&self) -> String {
        expand_variables(&self.command_line().join(" "), &self.variables())
    }

    /// Returns etcd's flags and variables, with the paths that the process sees.
    pub(super) fn parse_settings(&self) -> EtcdSettings {
        let (words, source) = match &self.exact_words {
            Some(words) => (words.iter().map(String::as_str).collect(), WordSource::Exact),
            None => (self.command_line(), WordSource::Script),
        };
        read_unit_command(&words, source, &self.variables()).settings
    }

    /// Returns the path of etcd's config file on the host.
    pub(super) fn locate_config_file(&self, settings: &EtcdSettings) -> Option<String> {
        let file = settings.get(CONFIG_FILE)?;

        // A script or a container may have another working directory.
        let is_direct = find_direct_program(&self.command_line()).is_some();
        if file.starts_with(['/', '$']) || !is_direct {
            return self.host_path(file);
        }

        // systemd marks a directory that may be missing with `!`.
        let directory = self.get("WorkingDirectory").trim_start_matches('!').trim_end_matches('/');
        self.host_path(&format!("{directory}/{}", file.trim_start_matches("./")))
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
