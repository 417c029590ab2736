//! Builds the rows of `setting list` from what the ports and hosts have shown. Everything here is pure.

use std::collections::BTreeSet;

use etcdsh_host::releases::{GATES_OF_FLAGS, NEWEST_KNOWN_VERSION, SettingOrigin, find_unsupported, predates_setting};
use etcdsh_host::{
    EtcdSettings, KNOWN_SETTINGS, KnownSetting, SettingProblem, StartSetting, find_exact_setting,
    is_applied_by_restart, mask_setting_value, normalize_setting_value, parse_feature_gates, parse_setting_name,
};
use itertools::Itertools;

use super::{SettingRow, SettingSource};
use crate::ops::metrics::contains_pattern;
use crate::ops::prelude::*;

const CONFIG_FILE: &str = "config-file";

/// What is known of one member.
#[derive(Default)]
pub(super) struct MemberReading {
    pub name: String,
    pub version: Option<Version>,
    /// The values that the member reports itself. They are certain, unlike those of a config file.
    pub reported: Vec<(&'static str, String)>,
    pub running: SeenSettings,
    pub next: SeenSettings,
    pub is_file_edited: bool,
    /// The files of the next start's definitions, by their names.
    pub files: BTreeMap<String, String>,
    pub problems: Vec<SettingProblem>,
    pub error: Option<String>,
}

/// The settings of a process or of a start.
#[derive(Default)]
pub(super) struct SeenSettings {
    /// The first one of a name applies.
    pub definitions: Vec<StartSetting>,
    /// True if all other settings have their defaults.
    is_complete: bool,
}

#[derive(PartialEq, Eq)]
enum SeenValue {
    Unknown,
    Unset,
    Is(String),
}

impl SeenSettings {
    pub(super) fn from_host(settings: &EtcdSettings) -> Self {
        let mut definitions = settings.list_definitions();
        if let Some(path) = settings.config_path() {
            let name = CONFIG_FILE.to_owned();
            definitions.push(StartSetting { name, value: path.to_owned(), origin: SettingOrigin::Flag });
        }
        SeenSettings { definitions, is_complete: settings.is_complete() }
    }

    /// Takes the command line that a port shows. With a config file, its other flags have no effect.
    pub(super) fn from_flags(flags: &[StartSetting]) -> Self {
        let has_file = flags.iter().any(|flag| flag.name == CONFIG_FILE);
        let applies = |flag: &&StartSetting| {
            if has_file { flag.name == CONFIG_FILE } else { find_exact_setting(&flag.name).is_some() }
        };
        SeenSettings { definitions: flags.iter().rev().filter(applies).cloned().collect(), is_complete: false }
    }

    /// Finds the definition of a row, unless this release ignores it.
    fn find_definition(&self, name: &str, version: Option<Version>) -> Option<&StartSetting> {
        let is_ignored = |setting: &StartSetting| {
            let StartSetting { name, origin, .. } = setting;
            let lacks_it =
                |version| find_unsupported(version, *origin, name, "").is_some() || predates_setting(version, name);
            setting.origin != SettingOrigin::Flag && version.is_some_and(lacks_it)
        };
        let is_named = |setting: &StartSetting| name_row(setting) == name || find_gate(setting, name).is_some();
        self.definitions.iter().find(|setting| is_named(setting) && !is_ignored(setting))
    }

    fn find_value(&self, name: &str, version: Option<Version>) -> SeenValue {
        if let Some(setting) = self.find_definition(name, version) {
            return match find_gate(setting, name) {
                Some(is_on) => SeenValue::Is(is_on.to_string()),
                None if setting.is_unknown() => SeenValue::Unknown,
                None => SeenValue::Is(normalize_setting_value(&setting.name, &setting.value)),
            };
        }
        if !self.is_complete {
            return SeenValue::Unknown;
        }

        match find_exact_setting(name) {
            Some(known) if known.default.is_some() => match find_default(known, version) {
                Some(default) => SeenValue::Is(normalize_setting_value(name, default)),
                None => SeenValue::Unknown,
            },
            _ => SeenValue::Unset,
        }
    }
}

/// Returns the value that a list of feature gates gives to a switch that one of them replaces.
fn find_gate(setting: &StartSetting, switch: &str) -> Option<bool> {
    if setting.name != "feature-gates" {
        return None;
    }

    let (_, gate) = GATES_OF_FLAGS.into_iter().find(|(flag, _)| *flag == switch)?;
    parse_feature_gates(&setting.value)?.into_iter().rfind(|(name, _)| *name == gate).map(|(_, is_on)| is_on)
}

/// Without a version, only a default that has never changed is known.
fn find_default(known: &KnownSetting, version: Option<Version>) -> Option<&'static str> {
    match version {
        Some(version) => known.default_in(version),
        None => [Version::new(3, 4, 0), NEWEST_KNOWN_VERSION]
            .map(|it| known.default_in(it))
            .into_iter()
            .all_equal_value()
            .ok()?,
    }
}

fn name_row(setting: &StartSetting) -> String {
    find_exact_setting(&setting.name).map_or_else(|| setting.written_name(), |known| known.name.to_owned())
}

fn name_problem_row(problem: &SettingProblem) -> String {
    name_row(&StartSetting { name: problem.name.clone(), value: String::new(), origin: problem.origin })
}

impl MemberReading {
    fn find_running_value(&self, name: &str) -> SeenValue {
        let of_process = self.running.find_value(name, self.version);
        let reported = self.reported.iter().find(|(known, _)| *known == name);
        let is_measured = find_exact_setting(name).is_some_and(|known| known.metric().is_some());
        match reported {
            Some((_, value)) if is_measured || of_process == SeenValue::Unknown => SeenValue::Is(value.clone()),
            _ => of_process,
        }
    }

    /// Lists the names of its rows.
    fn list_names(&self) -> Vec<String> {
        let defined = self.running.definitions.iter().chain(&self.next.definitions).map(name_row);
        let reported = self.reported.iter().map(|(name, _)| (*name).to_owned());
        let mut names = defined.chain(reported).chain(self.problems.iter().map(name_problem_row)).collect_vec();

        if self.running.is_complete || self.next.is_complete {
            let with_default = KNOWN_SETTINGS.iter().filter(|known| find_default(known, self.version).is_some());
            names.extend(with_default.map(|known| known.name.to_owned()));
        }
        names
    }

    fn build_row(&self, name: &str, differs: bool) -> SettingRow {
        let running = self.find_running_value(name);
        let next = self.next.find_value(name, self.version);
        let pending =
            if name == CONFIG_FILE && self.is_file_edited { Some(true) } else { is_pending(name, &running, &next) };

        let is_defined = self.next.find_definition(name, self.version).is_some();
        let described = if next == SeenValue::Unknown && !is_defined { &self.running } else { &self.next };
        let definition = described.find_definition(name, self.version);
        let origin = match definition.map(|setting| setting.origin) {
            Some(SettingOrigin::Flag) => Some(SettingSource::Flag),
            Some(SettingOrigin::Variable) => Some(SettingSource::Variable),
            Some(SettingOrigin::File) => Some(SettingSource::File),
            None => described.is_complete.then_some(SettingSource::Default),
        };

        let problem = self.problems.iter().find(|problem| name_problem_row(problem) == name).map(|found| {
            let consequence = if found.is_fatal { "the member would not start again, because " } else { "" };
            format!("{consequence}{}; {}", found.problem, found.suggest_repair(&self.name))
        });
        let is_unknown = running == SeenValue::Unknown || next == SeenValue::Unknown;
        let show = |value: SeenValue| match value {
            SeenValue::Is(text) => Some(mask_setting_value(name, &text)),
            SeenValue::Unknown | SeenValue::Unset => None,
        };

        SettingRow {
            member: self.name.clone(),
            name: name.to_owned(),
            running: show(running),
            next: show(next),
            pending,
            differs,
            origin,
            file: definition.and_then(|setting| self.files.get(&setting.name)).cloned(),
            problem,
            error: self.error.clone().filter(|_| is_unknown),
        }
    }
}

fn is_pending(name: &str, running: &SeenValue, next: &SeenValue) -> Option<bool> {
    if *running == SeenValue::Unknown || *next == SeenValue::Unknown {
        return None;
    }
    if running == next || find_exact_setting(name).is_none() {
        return Some(false);
    }

    // A shell or systemd may still expand or split such a value. The path of a config file differs in a container.
    let is_unresolved = |value: &SeenValue| matches!(value, SeenValue::Is(text) if text.contains(['$', '%', ' ']));
    let is_comparable = is_applied_by_restart(name) && name != CONFIG_FILE;
    (is_comparable && !is_unresolved(running) && !is_unresolved(next)).then_some(true)
}

/// Returns whether the members that show a setting have different values, although they should share one.
fn is_different(members: &[MemberReading], name: &str) -> bool {
    if find_exact_setting(name).is_none_or(KnownSetting::is_per_member) {
        return false;
    }

    let values = members.iter().filter_map(|member| {
        let mut value = member.find_running_value(name);
        if value == SeenValue::Unknown {
            value = member.next.find_value(name, member.version);
        }
        match value {
            SeenValue::Unknown => None,
            SeenValue::Is(text) if text.contains('$') => None,
            // The path of a log may have the member's name.
            SeenValue::Is(text) if text.contains('/') => Some(SeenValue::Is(text.replace(&member.name, ""))),
            value => Some(value),
        }
    });
    !values.collect_vec().iter().all_equal()
}

pub(super) fn build_rows(members: &[MemberReading], pattern: &str) -> Vec<SettingRow> {
    let pattern = parse_setting_name(pattern);
    let names: BTreeSet<String> = match find_exact_setting(&pattern) {
        Some(known) => BTreeSet::from([known.name.to_owned()]),
        None => {
            let all = members.iter().flat_map(MemberReading::list_names);
            all.filter(|name| contains_pattern(&parse_setting_name(name), &pattern)).collect()
        }
    };

    // etcd's own settings come before the variables of other programs.
    let mut rows = Vec::new();
    for name in names.iter().sorted_by_key(|name| find_exact_setting(name).is_none()) {
        let differs = is_different(members, name);
        rows.extend(members.iter().map(|member| member.build_row(name, differs)));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> EtcdSettings {
        let variables =
            line.split(' ').filter_map(|word| word.split_once('=')).map(|(name, value)| (name.into(), value.into()));
        EtcdSettings::from_parts(&[], &variables.collect_vec(), None)
    }

    fn build_member(name: &str, running: &str, next: &str) -> MemberReading {
        let version = Some(Version::new(3, 5, 30));
        let next = parse(&format!("ETCD_NAME={name} {next}"));
        MemberReading {
            name: name.to_owned(),
            version,
            running: SeenSettings::from_host(&parse(&format!("ETCD_NAME={name} {running}"))),
            problems: next.list_problems(version),
            next: SeenSettings::from_host(&next),
            ..MemberReading::default()
        }
    }

    #[test]
    fn only_effective_values_differ_or_wait_for_a_restart() {
        let shared = "ETCD_AUTO_COMPACTION_RETENTION=1h";
        let other = "ETCD_AUTO_COMPACTION_RETENTION=60m ETCD_HEARTBEAT_INTERVAL=100 ETCD_MAX_WALS=7";
        let edited = format!("{shared} ETCD_LOG_LEVEL=warn ETCD_QUOTA_BACKEND_BYTE=1 ETCD_CORRUPT_CHECK_TIME=1h");
        let stopped = MemberReading { running: SeenSettings::default(), ..build_member("c", "", shared) };

        let rows = build_rows(&[build_member("a", shared, &edited), build_member("b", other, other), stopped], "");

        let list = |is_wanted: fn(&SettingRow) -> bool| {
            rows.iter().filter(|row| is_wanted(row)).map(|row| format!("{} {}", row.member, row.name)).collect_vec()
        };
        assert_eq!(list(|row| row.differs), ["a max-wals", "b max-wals", "c max-wals"]);
        assert_eq!(list(|row| row.pending == Some(true)), ["a log-level"]);
        assert_eq!(list(|row| row.problem.is_some()), ["a corrupt-check-time", "a ETCD_QUOTA_BACKEND_BYTE"]);
        assert!(rows.iter().filter(|row| row.member == "c").all(|row| row.running.is_none() && row.pending.is_none()));
    }

    #[test]
    fn secrets_are_masked() {
        let member = build_member("a", "ETCD_DISCOVERY_PROXY=http://u:old@p", "ETCD_ROOT_PASSWORD=new");
        let values = build_rows(&[member], "").into_iter().flat_map(|row| [row.running, row.next]).flatten().join(" ");

        assert!(values.matches("***").count() == 2 && !values.contains("old") && !values.contains("new"), "{values}");
    }

    #[test]
    fn patterns_take_either_spelling() {
        let members = [build_member("a", "", "")];
        let list = |pattern: &str| build_rows(&members, pattern).into_iter().map(|row| row.name).collect_vec();

        assert_eq!(list("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME"), ["corrupt-check-time"]);
        assert_eq!(list("--auto*compaction"), ["auto-compaction-mode", "auto-compaction-retention"]);
    }
}
