//! The settings of one etcd: its flags, its environment variables and its config file. etcd exits at a setting that is
//! both a flag and a variable, and with a config file it ignores both.

pub(crate) mod addresses;
pub(crate) mod cleanup;
pub(crate) mod command_line;
pub(crate) mod files;
pub(crate) mod join_urls;
pub(crate) mod known;
mod lookup;
pub(crate) mod manifest;
pub(crate) mod next_start;
pub(crate) mod own_flags;
pub(crate) mod preparation;
pub(crate) mod scripts;
pub(crate) mod shell;
pub(crate) mod start_files;
mod start_values;
pub(crate) mod unit_command;
pub(crate) mod validation;
pub(crate) mod values;
pub(crate) mod yaml;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::text_file::decode_text;
use etcdsh_base::version::Version;
use itertools::Itertools;

use crate::machine::HostMachine;
use crate::releases::SettingOrigin;
use crate::settings::files::config_file::ConfigFile;
pub(crate) use command_line::find_flag;
use command_line::{CommandMistake, WordSource, parse_flags};
pub(crate) use start_values::{set_in_config_file, set_in_env_file, with_flag_in_config_file};

/// The flags of a start configuration.
pub(crate) const START_FLAGS: [&str; 4] = ["name", INITIAL_CLUSTER, PEER_URLS, CLUSTER_STATE];
pub(crate) const INITIAL_CLUSTER: &str = "initial-cluster";
pub(crate) const PEER_URLS: &str = "initial-advertise-peer-urls";
pub(crate) const CLUSTER_STATE: &str = "initial-cluster-state";
/// The flag that makes etcd ignore all other flags and variables.
pub(crate) const CONFIG_FILE: &str = "config-file";
/// The discovery flags of a new cluster. etcd refuses to start with one of them and an initial cluster.
pub(crate) const DISCOVERY_FLAGS: [&str; 3] = ["discovery", "discovery-srv", "discovery-endpoints"];
/// The minimum number of reclaimable megabytes for which etcd defragments at startup.
pub(crate) const DEFRAGMENT_THRESHOLD: &str = "1";

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StartSetting {
    /// The name of its flag.
    pub name: String,
    pub value: String,
    pub origin: SettingOrigin,
}

impl StartSetting {
    /// Returns true if a file defines it in a way that only the program that reads the file can evaluate.
    pub fn is_unknown(&self) -> bool {
        self.origin == SettingOrigin::Variable && self.value == format_unknown_value(&variable_for_flag(&self.name))
    }
}

/// Returns what stands for the unknown value of a variable: a reference to it, like any other that is not resolved.
pub(crate) fn format_unknown_value(variable: &str) -> String {
    format!("${variable}")
}

/// The settings of one etcd, from a unit, a manifest, a script or a process.
#[derive(Debug, Clone, Default)]
pub struct EtcdSettings {
    /// Flags first, then variables or the lines of the config file. The first one of a name applies.
    pub(crate) all: Vec<StartSetting>,
    /// The path of the config file, once it was read.
    pub(crate) config_file: Option<String>,
    /// True for a process whose environment may not be read.
    pub(crate) hides_variables: bool,
    /// The text of the config file.
    pub(crate) config_text: String,
    /// True if the config file is in UTF-16, which etcd reads too.
    pub(crate) is_config_utf16: bool,
    /// The variables that etcd ignores because of the config file.
    pub(crate) disabled_variables: Vec<StartSetting>,
    /// The names of the flags that may not reach etcd, such as those of a shell.
    pub(crate) foreign_flags: Vec<String>,
    /// True if the command line runs another program, which may add flags.
    pub(crate) has_wrapper: bool,
    /// True if the settings of a next start cannot be seen, so that these are those of the process.
    pub(crate) is_assumed: bool,
    /// True if etcd gets the values of the flags as they are here, even if they look like the syntax of a shell.
    pub(crate) has_exact_flags: bool,
    /// The same for the variables.
    pub(crate) has_exact_variables: bool,
    pub(crate) mistake: Option<CommandMistake>,
}

impl EtcdSettings {
    /// Reads the words of a script or a wrapper, and variables of which the last one applies.
    pub(crate) fn new(words: &[&str], variables: &[(String, String)]) -> Self {
        Self::read(words, WordSource::Script, variables)
    }

    fn read(words: &[&str], source: WordSource, variables: &[(String, String)]) -> Self {
        let mut all = parse_flags(words, source);
        for (name, value) in variables.iter().rev() {
            if let Some(name) = find_setting_name(name) {
                all.push(StartSetting { name, value: value.clone(), origin: SettingOrigin::Variable });
            }
        }

        let has_program = words.first().is_some_and(|word| !word.starts_with('-'));
        let is_exact = source == WordSource::Exact;
        let arguments = if is_exact { words.get(usize::from(has_program)..) } else { own_flags::find_own_words(words) };
        EtcdSettings {
            all,
            foreign_flags: if is_exact { Vec::new() } else { own_flags::list_foreign_flags(words) },
            has_wrapper: has_program && arguments.is_none(),
            has_exact_flags: is_exact,
            has_exact_variables: is_exact,
            mistake: command_line::find_mistake(arguments.unwrap_or_default(), source),
            ..EtcdSettings::default()
        }
    }

    /// Reads `/proc/PID/cmdline` and `/proc/PID/environ`, whose entries end with a zero byte.
    pub(crate) fn from_process(line: &str, environment: Option<&str>) -> Self {
        let variables = split_assignments(environment.unwrap_or_default().split('\0'));
        let mut settings = EtcdSettings::new(&line.split('\0').collect::<Vec<_>>(), &variables);

        // Of a repeated flag, etcd takes the last value.
        settings.all.reverse();
        settings.all.sort_by_key(|setting| setting.origin != SettingOrigin::Flag);
        EtcdSettings { hides_variables: environment.is_none(), ..settings }
    }

    /// Makes the last value of a repeated flag apply, as etcd does.
    pub(crate) fn with_last_flags(mut self) -> Self {
        let flags = self.all.partition_point(|setting| setting.origin == SettingOrigin::Flag);
        self.all.split_at_mut(flags).0.reverse();
        self
    }

    /// Returns the settings in a config file, unless it is invalid or empty.
    pub(crate) fn parse_config_file(text: &str) -> Option<Self> {
        let file = ConfigFile::parse(text);
        (file.is_valid() && !file.is_empty()).then(|| EtcdSettings { all: file.list_settings(), ..Self::default() })
    }

    /// Replaces the variables by the settings of a config file.
    pub(crate) fn add_config_file(&mut self, path: &str, text: &str) {
        let variables = self.all.iter().filter(|setting| setting.origin == SettingOrigin::Variable);
        self.disabled_variables.extend(variables.cloned());
        self.all.retain(|setting| setting.origin == SettingOrigin::Flag);

        self.all.extend(ConfigFile::parse(text).list_settings());
        self.config_file = Some(path.to_owned());
        text.clone_into(&mut self.config_text);
    }

    /// Does the same for a file in any encoding.
    pub(crate) fn add_config_bytes(&mut self, path: &str, bytes: &[u8]) {
        let text = decode_text(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
        self.add_config_file(path, &text);
        self.is_config_utf16 = bytes.contains(&0);
    }

    /// Returns true if etcd has a config file that cannot be read, or to which no line can be added.
    pub(crate) fn has_fixed_config_file(&self) -> bool {
        if self.config_file.is_none() {
            return false;
        }
        let has_obstacle = ConfigFile::parse(&self.config_text).find_obstacle().is_some();
        has_obstacle || self.is_config_utf16 || self.get("name").is_none()
    }

    /// Adds the config file at this path, if there is one. A file that is missing or unreadable counts as empty.
    pub(crate) async fn read_config_file(
        &mut self,
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
        path: Option<String>,
    ) {
        if let Some(path) = path {
            self.add_config_bytes(&path, &machine.read_if_present(ctx, &path).await.ok().flatten().unwrap_or_default());
        }
    }

    /// Returns the value that applies. Only a flag can be empty, because a boolean flag needs no value.
    pub fn get(&self, flag: &str) -> Option<&str> {
        let applies = |setting: &&StartSetting| self.config_file.is_none() || setting.origin == SettingOrigin::File;
        let found = self.all.iter().filter(applies).find(|setting| setting.name == flag)?;
        if found.value.is_empty() && found.origin != SettingOrigin::Flag {
            return None;
        }
        Some(&found.value)
    }

    /// Returns the value that applies, unless it is unknown.
    fn known_value(&self, flag: &str) -> Option<&str> {
        let is_unknown = self.all.iter().find(|setting| setting.name == flag).is_some_and(StartSetting::is_unknown);
        if is_unknown { None } else { self.get(flag) }
    }

    /// Returns a value unless it has an unresolved variable or specifier.
    pub(crate) fn literal_value(&self, flag: &str) -> Option<&str> {
        self.get(flag).filter(|value| !value.is_empty() && !value.contains(['$', '%']))
    }

    /// Returns a directory, unless it is relative: the working directory is unknown.
    pub(crate) fn find_dir(&self, flag: &str) -> Option<&str> {
        self.literal_value(flag).filter(|dir| dir.starts_with('/')).map(|dir| dir.trim_end_matches('/'))
    }

    /// Returns the data directory of a process, which may be relative.
    pub(crate) fn data_dir(&self) -> String {
        match self.get("data-dir") {
            Some(dir) => dir.trim_end_matches('/').to_owned(),
            None => format!("{}.etcd", self.get("name").unwrap_or("default")),
        }
    }

    /// Replaces the data directory and WAL directory of a container by their paths on the host. One without such a path
    /// becomes unknown.
    pub(crate) fn map_dirs(mut self, locate: impl Fn(&str) -> Option<String>) -> Self {
        for setting in &mut self.all {
            if matches!(setting.name.as_str(), "data-dir" | "wal-dir") && setting.value.starts_with('/') {
                setting.value = locate(&setting.value).unwrap_or_default();
            }
        }
        self
    }

    /// Returns whether a numeric or boolean setting is on.
    pub(crate) fn is_on(&self, flag: &str) -> bool {
        self.known_value(flag).is_some_and(|value| !matches!(value.to_lowercase().as_str(), "false" | "f" | "0"))
    }

    pub(crate) fn forces_new_cluster(&self) -> bool {
        self.is_on("force-new-cluster")
    }

    /// Returns whether an etcd without data may serve a new cluster of one member.
    pub(crate) fn may_bootstrap_alone(&self) -> bool {
        let entries = self.get(INITIAL_CLUSTER).unwrap_or_default().split(',');
        let has_peers = !entries.filter_map(|entry| entry.split_once('=')).map(|(name, _)| name.trim()).all_equal();
        !has_peers && self.get(CLUSTER_STATE) != Some("existing")
    }

    /// Returns why these settings conflict with a start configuration, and a help text.
    pub(crate) fn find_start_problem(&self, member: &str) -> Option<(String, &'static str)> {
        if let Some((flag, value)) = DISCOVERY_FLAGS.into_iter().find_map(|flag| Some((flag, self.known_value(flag)?)))
        {
            let variable = variable_for_flag(flag);
            let why = format!(
                "--{flag} or {variable} is set to {value}, which etcd does not accept together with an initial cluster"
            );
            return Some((why, "remove the discovery setting; etcd uses it only to bootstrap a new cluster"));
        }

        // A line cannot be added to other formats, such as JSON.
        if let Some(file) = &self.config_file
            && self.has_fixed_config_file()
        {
            let why = format!("the config file {file} is unreadable, or has no line like `name: {member}`");
            return Some((why, "make sure that the config file exists and has one setting per line"));
        }
        None
    }
}

/// Returns the flag that makes this version of etcd defragment its database at startup; none before 3.5.
pub fn defragment_flag(version: Version) -> Option<&'static str> {
    if version >= Version::new(3, 6, 0) {
        Some("bootstrap-defrag-threshold-megabytes")
    } else if version >= Version::new(3, 5, 0) {
        Some("experimental-bootstrap-defrag-threshold-megabytes")
    } else {
        None
    }
}

/// Returns the variable with which an etcd without data joins a cluster or exits, and never bootstraps one.
pub(crate) fn join_only_variable() -> [(&'static str, String); 1] {
    [("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned())]
}

pub fn variable_for_flag(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

pub(crate) fn flag_for_variable(variable: &str) -> String {
    variable.trim_start_matches("ETCD_").to_lowercase().replace('_', "-")
}

/// Returns the flag for a variable of etcd. One in another spelling, such as lower case, keeps its name: etcd ignores it.
pub(crate) fn find_setting_name(variable: &str) -> Option<String> {
    if !variable.starts_with("ETCD_") {
        return None;
    }

    let flag = flag_for_variable(variable);
    Some(if variable_for_flag(&flag) == variable { flag } else { variable.to_owned() })
}

// Command lines and scripts.

/// Returns the words of a script without its comment lines.
pub(crate) fn split_script(script: &str) -> Vec<&str> {
    script.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(str::split_whitespace).collect()
}

/// Finds a value that a script gives to a variable itself. One that has a variable or a pattern may come from
/// elsewhere.
pub(crate) fn find_fixed_variable<'w>(words: &[&'w str], variable: &str) -> Option<&'w str> {
    let mut values =
        words.iter().filter_map(|word| word.trim_matches(['"', '\'']).strip_prefix(variable)?.strip_prefix('='));
    values.find(|value| !value.is_empty() && !value.contains(['$', '*']))
}

/// Splits entries such as `NAME=value`.
pub(crate) fn split_assignments<'e>(entries: impl Iterator<Item = &'e str>) -> Vec<(String, String)> {
    entries.filter_map(|entry| entry.split_once('=')).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The programs that run containers.
const CONTAINER_ENGINES: [&str; 5] = ["docker", "podman", "nerdctl", "docker-compose", "podman-compose"];

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Returns whether a program is a container engine.
pub(crate) fn is_container_engine(program: &str) -> bool {
    CONTAINER_ENGINES.contains(&file_name(program))
}

/// Returns etcd's part of a command line. A container engine has flags of its own, such as `--name`.
pub(crate) fn etcd_command<'l, 'w>(line: &'l [&'w str]) -> &'l [&'w str] {
    // The last engine command counts: a script may stop the old container first.
    let Some(engine) = find_programs(line, is_container_engine).last() else { return line };
    let own = line.get(engine..).unwrap_or_default();
    let etcd = find_programs(own, |word| file_name(word) == "etcd").next();
    own.get(etcd.unwrap_or(own.len())..).unwrap_or_default()
}

/// Finds programs on a command line. A word after a flag is its value, such as the container's name, and not a program.
fn find_programs(line: &[&str], is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = usize> {
    let is_flag = |word: &&str| word.starts_with('-');
    let follows_flag = move |at: usize| at.checked_sub(1).and_then(|at| line.get(at)).is_some_and(is_flag);
    let found =
        line.iter().enumerate().filter(move |(at, word)| is_wanted(word) && !is_flag(word) && !follows_flag(*at));
    found.map(|(at, _)| at)
}

#[cfg(test)]
mod tests;
