//! Finds the settings with which etcd would exit, and those that it would ignore. A wrong refusal blocks an operator, so
//! only what real servers reject is fatal, and what cannot be seen is not judged.

mod combinations;

use etcdsh_base::units::escape_word;
use etcdsh_base::version::Version;
use itertools::Itertools;

use super::command_line::CommandMistake;
use super::known::{
    IDLE_FLAGS, KnownSetting, SettingKind, UNSAFE_SETTINGS, find_exact_setting, find_known_setting,
    find_similar_setting, is_same_setting, is_setting_of, mask_setting_value,
};
use super::values::{
    convert_setting_value, describe_readable_form, is_readable_node, is_readable_value, is_same_value,
    normalize_setting_value, parse_duration, parse_feature_gates, parse_number,
};
use super::yaml::{YamlNode, YamlValue};
use super::{CONFIG_FILE, EtcdSettings, StartSetting, variable_for_flag};
use crate::releases::{
    GATES_OF_FLAGS, OTHER_GATES, ReleaseRange, SettingEffect, SettingOrigin, find_unsupported, predates_setting,
};
use crate::settings::files::config_file::{ConfigFile, PEER_TABLE, find_config_key};
use crate::settings::files::text::QUOTES;
use crate::{SettingEdit, SettingPlace};

/// The releases that the rules were compared with. A later one may have more settings.
pub(crate) const COMPARED_RELEASES: [Version; 4] =
    [Version::new(3, 4, 23), Version::new(3, 5, 37), Version::new(3, 6, 18), Version::new(3, 7, 5)];

const HEARTBEAT: &str = "heartbeat-interval";
const ELECTION: &str = "election-timeout";
const MAX_ELECTION_MILLISECONDS: i128 = 50_000;
const MODE: &str = "auto-compaction-mode";
const RETENTION: &str = "auto-compaction-retention";
/// The settings with which etcd exits unless they are above zero.
const POSITIVE: [&str; 3] = [HEARTBEAT, ELECTION, "compact-hash-check-time"];
const GATES: &str = "feature-gates";
/// The settings that a config file can have only since a later release than their flags.
const LATER_KEYS: [(&str, Version); 4] = [
    ("client-cert-allowed-hostname", Version::new(3, 5, 14)),
    ("peer-cert-allowed-cn", Version::new(3, 5, 14)),
    ("peer-cert-allowed-hostname", Version::new(3, 5, 14)),
    ("experimental-peer-skip-client-san-verification", Version::new(3, 6, 0)),
];
/// From this release on, a config file has the allowed names as lists.
const FIRST_WITH_NAME_LISTS: Version = Version::new(3, 5, 15);
/// A value with one of these may be changed by a shell or by systemd before etcd gets it.
const UNRESOLVED: [char; 11] = ['$', '%', '`', '\\', '<', '>', '|', '&', ';', '(', ')'];

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SettingProblem {
    /// The name of the setting, as in [`StartSetting`].
    pub name: String,
    pub origin: SettingOrigin,
    /// True if etcd would exit.
    pub is_fatal: bool,
    /// A clause about the member, with secrets masked.
    pub problem: String,
    /// What to do by hand.
    pub remedy: String,
    /// The edits that repair it; none if no value follows from the wrong one.
    #[serde(default)]
    pub edits: Vec<SettingEdit>,
    /// True if the member's files have shown that `setting unset` and `setting set` can make the edits.
    #[serde(default)]
    pub has_command: bool,
}

impl SettingProblem {
    fn fatal(setting: &StartSetting, problem: String, remedy: String) -> Self {
        SettingProblem { is_fatal: true, ..Self::warning(setting, problem, remedy) }
    }

    fn warning(setting: &StartSetting, problem: String, remedy: String) -> Self {
        let name = setting.name.clone();
        let origin = setting.origin;
        SettingProblem { name, origin, is_fatal: false, problem, remedy, edits: Vec::new(), has_command: false }
    }

    pub(crate) fn written_name(&self) -> String {
        escape_word(&spell_name(&self.name, self.origin))
    }

    fn with_edit(mut self, name: &str, value: Option<&str>) -> Self {
        self.edits.push(SettingEdit::new(name, value));
        self
    }

    /// Ends the remedy with a line that etcd would take.
    fn with_example(mut self, name: &str, value: Option<&str>) -> Self {
        if let Some(value) = value {
            let place = SettingPlace { file: None, origin: self.origin, fixed_by: None };
            self.remedy += &format!(", as in `{}`", place.format_line(name, value));
        }
        self
    }

    /// Adds the value that repairs it, as an edit and as a line.
    fn with_value(self, name: &str, value: &str) -> Self {
        self.with_edit(name, Some(value)).with_example(name, Some(value))
    }
}

impl StartSetting {
    /// Returns its name as it is written where it is defined.
    pub fn written_name(&self) -> String {
        escape_word(&spell_name(&self.name, self.origin))
    }

    /// Converts its value for a remedy that sets this name. Returns none if it does not fit, or must not be suggested.
    pub fn convert_for(&self, name: &str) -> Option<String> {
        let known = find_known_setting(name)?;
        let is_secret =
            [name, self.name.as_str()].iter().any(|name| mask_setting_value(name, &self.value) != self.value);
        if is_secret || !self.is_literal() || !known.is_editable() || UNSAFE_SETTINGS.contains(&known.name) {
            return None;
        }

        let typed = match self.origin {
            SettingOrigin::Flag if self.value.is_empty() && known.kind == SettingKind::Switch => "true".to_owned(),
            _ if self.value.is_empty() => return None,
            SettingOrigin::File => normalize_setting_value(name, &self.value),
            // Docker keeps the quotes of a value, and systemd its comment.
            _ => self.value.split(" #").next().unwrap_or_default().trim().trim_matches(QUOTES).to_owned(),
        };
        convert_setting_value(name, &typed, SettingOrigin::Flag).ok()
    }

    fn is_literal(&self) -> bool {
        match self.origin {
            SettingOrigin::File => true,
            SettingOrigin::Variable => !self.value.contains(UNRESOLVED),
            SettingOrigin::Flag => !self.value.contains(UNRESOLVED) && !self.value.contains(QUOTES),
        }
    }
}

/// Returns true for a key that etcd does not parse, although it has such a flag.
fn is_skipped_key(name: &str, version: Version) -> bool {
    let is_discovery =
        name.strip_prefix("discovery-").is_some_and(|rest| !["proxy", "srv", "srv-name"].contains(&rest));
    name == CONFIG_FILE || (is_discovery && version >= Version::new(3, 6, 0))
}

fn spell_name(name: &str, origin: SettingOrigin) -> String {
    match origin {
        SettingOrigin::Flag => format!("--{name}"),
        SettingOrigin::Variable if !name.starts_with("ETCD_") => variable_for_flag(name),
        _ => name.to_owned(),
    }
}

impl EtcdSettings {
    /// Lists the problems, the fatal ones first. Without a version, they are those that every release has.
    pub fn list_problems(&self, version: Option<Version>) -> Vec<SettingProblem> {
        let mut problems = match version {
            Some(version) => self.list_problems_in(version),
            None => self.list_common_problems(),
        };
        problems.sort_by_key(|problem| !problem.is_fatal);
        problems
    }

    fn list_common_problems(&self) -> Vec<SettingProblem> {
        let [others @ .., mut problems] = COMPARED_RELEASES.map(|version| self.list_problems_in(version));
        for of_release in others {
            problems.retain_mut(|problem| {
                let same = of_release.iter().filter(|other| other.name == problem.name).max_by_key(|it| it.is_fatal);
                problem.is_fatal &= same.is_some_and(|same| same.is_fatal);
                same.is_some()
            });
        }
        problems
    }

    fn list_problems_in(&self, version: Version) -> Vec<SettingProblem> {
        let config = ConfigFile::parse(&self.config_text);
        let mut problems: Vec<_> = self.check_command().into_iter().chain(self.check_yaml(&config, version)).collect();

        let applying = self.all.iter().unique_by(|setting| (&setting.name, setting.origin as u8));
        for setting in applying.filter(|setting| !setting.is_unknown()) {
            let problem = self
                .check_name(setting, version)
                .or_else(|| self.check_duplicates(setting, version))
                .or_else(|| self.check_value(setting, &config, version))
                .or_else(|| check_gates(setting, version));
            problems.extend(problem);
        }

        // A value that etcd cannot parse explains the others.
        let relations = [
            self.check_timeouts(),
            self.check_compaction(version),
            self.check_log_outputs(),
            self.check_rotation(version),
        ];
        for problem in relations.into_iter().flatten().chain(self.check_combinations(version)) {
            if problems.iter().all(|known| known.name != problem.name || !known.is_fatal) {
                problems.push(problem);
            }
        }

        problems.extend(self.list_overridden());
        problems.extend(list_ignored_keys(&config));
        for problem in &mut problems {
            let companion = self.find_companion(&problem.edits);
            problem.edits.extend(companion);
        }
        problems
    }

    /// `setting set` takes a mode only with the retention, and a config file needs a mode before 3.6.
    fn find_companion(&self, edits: &[SettingEdit]) -> Option<SettingEdit> {
        let is_set = |name: &str| edits.iter().any(|edit| edit.name == name && edit.value.is_some());
        if is_set(MODE) {
            let retention = self.find_setting(RETENTION)?.convert_for(RETENTION)?;
            return Some(SettingEdit::new(RETENTION, Some(&retention)));
        }

        let lacks_mode = self.config_file.is_some() && self.get(MODE).is_none();
        (lacks_mode && is_set(RETENTION)).then(|| SettingEdit::new(MODE, Some("periodic")))
    }

    /// Returns whether etcd gets a value as it is here.
    fn is_final(&self, setting: &StartSetting) -> bool {
        let is_exact =
            if setting.origin == SettingOrigin::Flag { self.has_exact_flags } else { self.has_exact_variables };
        setting.is_literal() || (is_exact && !setting.is_unknown())
    }

    fn check_command(&self) -> Option<SettingProblem> {
        let to_flag =
            |name: &str| StartSetting { name: name.to_owned(), value: String::new(), origin: SettingOrigin::Flag };

        Some(match self.mistake.as_ref()? {
            CommandMistake::SwitchWithWord { name, is_on } => {
                let problem = format!("its switch --{name} has a space before its value");
                let found = SettingProblem::fatal(&to_flag(name), problem, "write = for the space".to_owned());
                found.with_value(name, &is_on.to_string())
            }
            CommandMistake::NoValue { name } => {
                let problem = format!("its flag --{name} has no value");
                let remedy = format!("give --{name} a value, or remove it");
                SettingProblem::fatal(&to_flag(name), problem, remedy).with_edit(name, None)
            }
            CommandMistake::StrayWord { word, after } => {
                // The word may be the rest of a secret.
                let shown = mask_setting_value(after.as_deref().unwrap_or_default(), word);
                let flag = to_flag(after.as_deref().unwrap_or(&shown));
                let place = after.as_ref().map(|_| format!(" after {}", flag.written_name())).unwrap_or_default();
                let problem = format!("its command has the word {shown:?}{place}, which is no flag");
                let remedy =
                    "correct or remove that word; check the dashes, the quotes and the backslashes at the line ends";
                SettingProblem::fatal(&flag, problem, remedy.to_owned())
            }
        })
    }

    fn check_yaml(&self, config: &ConfigFile<'_>, version: Version) -> Option<SettingProblem> {
        let file = escape_word(self.config_file.as_ref()?);
        let setting = StartSetting { name: CONFIG_FILE.to_owned(), value: String::new(), origin: SettingOrigin::Flag };

        // Such a text was not decoded.
        if self.config_text.contains(['\0', char::REPLACEMENT_CHARACTER]) {
            return None;
        }
        if !config.is_valid() {
            let problem = format!("its config file {file} is not valid YAML");
            let remedy =
                "check the file's indentation, tabs and quotes, and that a space follows each colon".to_owned();
            return Some(SettingProblem::fatal(&setting, problem, remedy));
        }

        let needs_keys = |key: &str| key == PEER_TABLE && version >= Version::new(3, 6, 0);
        let (table, _) = config.list_tables().into_iter().find(|(table, _)| match table.node.value {
            YamlValue::Table(_) => false,
            YamlValue::Null => needs_keys(&table.key),
            _ => true,
        })?;
        let problem = format!("{} in its config file {file} has no keys", table.key);
        Some(SettingProblem::fatal(&setting, problem, format!("indent its keys below {}, or remove it", table.key)))
    }

    /// Checks that this release has the setting.
    fn check_name(&self, setting: &StartSetting, version: Version) -> Option<SettingProblem> {
        let StartSetting { name, value, origin } = setting;
        let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
        if !is_plain || IDLE_FLAGS.contains(&name.as_str()) {
            return None;
        }

        let written = setting.written_name();
        if *origin == SettingOrigin::File && LATER_KEYS.iter().any(|(key, first)| key == name && version < *first) {
            let problem = format!("etcd {version} does not read {written} from a config file, so that has no effect");
            return Some(self.suggest_name(setting, problem, None));
        }

        let is_own_flag = *origin == SettingOrigin::Flag && !self.foreign_flags.contains(name);
        let is_compared = is_compared(version);

        let Some(known) = find_exact_setting(name) else {
            let similar = find_similar_setting(name).and_then(find_known_setting);
            let right_name = similar.and_then(|known| known.name_in(version));
            if is_own_flag && (is_compared || similar.is_some()) {
                let found = self.suggest_name(setting, format!("etcd has no flag {written}"), right_name);
                return Some(SettingProblem { is_fatal: true, ..found });
            }
            let problem = format!("etcd has no setting {written}, so that has no effect");
            return similar.map(|_| self.suggest_name(setting, problem, right_name));
        };

        if predates_setting(version, name) {
            let is_flag = *origin == SettingOrigin::Flag;
            let lacked =
                if is_flag { format!("flag {written}") } else { format!("setting {written}, so that has no effect") };
            let found = self.suggest_name(setting, format!("etcd {version} has no {lacked}"), None);
            return Some(SettingProblem { is_fatal: is_own_flag, ..found });
        }

        let unsupported = find_unsupported(version, *origin, name, value)?;
        let release = format!("etcd {}.{}", version.major, version.minor);
        if let Some(part) = unsupported.value {
            let problem = format!("{release} does not support {part} for {written}");
            let found = SettingProblem::fatal(setting, problem, format!("remove {part} from {written}"));
            return Some(found.with_edit(name, unsupported.find_supported_parts(name, value).as_deref()));
        }

        // Patch releases get new settings, but no removed one comes back.
        let is_certain = is_compared || matches!(unsupported.row.support, ReleaseRange::Before(_));
        let right_name = known.name_in(version);
        if unsupported.effect == SettingEffect::Refused {
            let found = self.suggest_name(setting, format!("{release} has no flag {written}"), right_name);
            return (is_own_flag && is_certain).then_some(SettingProblem { is_fatal: true, ..found });
        }

        // Installers write the same variables for all releases.
        let is_replaced = right_name.as_ref().is_some_and(|name| self.get(name).is_some());
        let problem = format!("{release} has no setting {written}, so that has no effect");
        (known.is_tuning && is_certain && !is_replaced).then(|| self.suggest_name(setting, problem, right_name))
    }

    /// Builds the warning about a name that has to go, or to become another one.
    fn suggest_name(&self, setting: &StartSetting, problem: String, right_name: Option<String>) -> SettingProblem {
        let written = setting.written_name();
        let Some(right) = right_name else {
            return SettingProblem::warning(setting, problem, format!("remove {written}"))
                .with_edit(&setting.name, None);
        };

        let remedy = format!("rename {written} to {}, or remove it", spell_name(&right, setting.origin));
        let found = SettingProblem::warning(setting, problem, remedy);
        let Some(value) = setting.convert_for(&right) else { return found };

        // A guess must not replace a URL or a path that works.
        let is_tuning = find_known_setting(&right).is_some_and(|known| known.is_tuning);
        let stays = self.get(&right).is_some_and(|present| !is_tuning || is_same_value(&right, present, &value));
        if !stays {
            return found.with_edit(&setting.name, None).with_edit(&right, Some(&value));
        }

        // `setting unset` would take both names, with and without `experimental-`.
        if is_same_setting(&setting.name, &right) { found } else { found.with_edit(&setting.name, None) }
    }

    /// Checks that no other definition has the same setting. etcd exits even if their values are equal.
    fn check_duplicates(&self, setting: &StartSetting, version: Version) -> Option<SettingProblem> {
        if !is_setting_of(version, &setting.name) {
            return None;
        }

        if let Some(gate) = self.find_twin_gate(setting, version) {
            let problem = format!("it has both {} and the feature gate {gate}", setting.written_name());
            let found = SettingProblem::fatal(setting, problem, "remove one of the two".to_owned());
            return Some(found.with_edit(&setting.name, None));
        }

        let is_twin = |other: &&StartSetting| {
            if other.is_unknown() {
                return false;
            }
            if other.name == setting.name {
                let is_own_flag = other.origin == SettingOrigin::Flag && !self.foreign_flags.contains(&other.name);
                return setting.origin == SettingOrigin::Variable && is_own_flag;
            }
            let are_both_set = self.get(&setting.name).is_some() && self.get(&other.name).is_some();
            let is_old_name = setting.name.len() > other.name.len() && is_same_setting(&setting.name, &other.name);
            is_old_name && are_both_set && is_setting_of(version, &other.name)
        };
        let twin = self.all.iter().find(is_twin)?;

        let problem = format!("it has both {} and {}", twin.written_name(), setting.written_name());
        let found = SettingProblem::fatal(setting, problem, "remove one of the two".to_owned());

        // `setting set` leaves one definition.
        Some(match twin.convert_for(&twin.name) {
            Some(value) => found.with_edit(&twin.name, Some(&value)),
            None => found,
        })
    }

    /// Finds the feature gate that is set beside the switch that it replaces.
    fn find_twin_gate(&self, setting: &StartSetting, version: Version) -> Option<&'static str> {
        let (_, gate) = GATES_OF_FLAGS.into_iter().find(|(flag, _)| *flag == setting.name)?;

        // etcd looks for the name anywhere in the value.
        let has_gate = is_setting_of(version, GATES) && self.get(GATES)?.contains(gate);
        (has_gate && self.find_setting(&setting.name) == Some(setting)).then_some(gate)
    }

    fn check_value(&self, setting: &StartSetting, config: &ConfigFile<'_>, version: Version) -> Option<SettingProblem> {
        let StartSetting { name, value, origin } = setting;
        let known = find_exact_setting(name)?;
        if !is_setting_of(version, name) || !self.is_final(setting) {
            return None;
        }

        let is_readable = match origin {
            SettingOrigin::File if is_skipped_key(name, version) => return None,
            SettingOrigin::File => {
                let entries = config.list_entries();
                let node = &entries.iter().rfind(|found| found.is_read && found.name == *name)?.entry.node;
                if name.contains("-allowed-") && version < FIRST_WITH_NAME_LISTS {
                    node.items().is_empty()
                } else {
                    is_readable_node(name, node) && !is_forbidden_empty(name, node, version)
                }
            }
            _ if value.is_empty() => return None,
            SettingOrigin::Flag if self.foreign_flags.contains(name) && !known.is_tuning => return None,
            // With a config file, etcd only parses its flags.
            SettingOrigin::Flag
                if self.config_file.is_some()
                    && matches!(known.kind, SettingKind::Choice(_) | SettingKind::Retention) =>
            {
                return None;
            }
            _ => is_readable_value(name, value),
        };

        let shown = mask_setting_value(name, value);
        let problem = format!("its setting {} is {shown:?}", setting.written_name());
        if !is_readable && !is_other_log_level(setting, version) {
            return Some(self.suggest_value(setting, known, problem));
        }

        let normalized = normalize_setting_value(name, value);
        let is_positive = normalized != "0" && !normalized.starts_with('-');
        if POSITIVE.contains(&known.name) && !is_positive && self.find_setting(name) == Some(setting) {
            let found = SettingProblem::fatal(setting, problem, format!("set {name} to a value above 0"));
            return Some(found.with_example(name, known.default));
        }
        None
    }

    /// Builds the problem of a value that etcd cannot parse.
    fn suggest_value(&self, setting: &StartSetting, known: &KnownSetting, problem: String) -> SettingProblem {
        let name = &setting.name;
        let remedy = format!("set {name} to {}", describe_readable_form(known.kind, setting.origin));
        let found = SettingProblem::fatal(setting, problem, remedy);

        // `setting set` would edit the config file, and leave a flag beside it.
        let is_applied = self.config_file.is_none() || setting.origin == SettingOrigin::File;
        match setting.convert_for(name) {
            Some(value) if is_applied => found.with_value(name, &value),
            value => found.with_example(name, value.as_deref().or(known.default)),
        }
    }

    /// Returns a number that applies, with its definition; none if it cannot be seen.
    fn find_number(&self, name: &str) -> Option<(i128, Option<&StartSetting>)> {
        if let Some(setting) = self.find_setting(name) {
            return Some((parse_number(&setting.value)?, Some(setting)));
        }
        if !self.is_complete() {
            return None;
        }
        Some((parse_number(find_known_setting(name)?.default?)?, None))
    }

    fn check_timeouts(&self) -> Option<SettingProblem> {
        let (election, of_election) = self.find_number(ELECTION)?;
        if election > MAX_ELECTION_MILLISECONDS {
            let problem = format!("its {ELECTION} of {election} ms is above etcd's limit");
            let remedy = format!("set {ELECTION} to at most {MAX_ELECTION_MILLISECONDS}");
            let found = SettingProblem::fatal(of_election?, problem, remedy);
            return Some(found.with_value(ELECTION, &MAX_ELECTION_MILLISECONDS.to_string()));
        }

        let (heartbeat, of_heartbeat) = self.find_number(HEARTBEAT)?;
        let minimum = heartbeat.saturating_mul(5);
        if election >= minimum {
            return None;
        }

        let problem =
            format!("its {ELECTION} of {election} ms is less than five times its {HEARTBEAT} of {heartbeat} ms");
        let setting = of_election.or(of_heartbeat)?;
        let maximum = election / 5;
        let lower = format!("set {HEARTBEAT} to at most {maximum}");
        if minimum > MAX_ELECTION_MILLISECONDS {
            return Some(SettingProblem::fatal(setting, problem, lower).with_value(HEARTBEAT, &maximum.to_string()));
        }

        let remedy = format!("{lower}, or {ELECTION} to at least {minimum}");
        Some(SettingProblem::fatal(setting, problem, remedy).with_value(ELECTION, &minimum.to_string()))
    }

    fn check_compaction(&self, version: Version) -> Option<SettingProblem> {
        let retention = self.find_setting(RETENTION).filter(|setting| setting.is_literal())?;
        let duration = parse_duration(&retention.value);
        if duration == Some(0) {
            return None;
        }

        match self.get(MODE) {
            None if retention.origin == SettingOrigin::File && version < Version::new(3, 6, 0) => {
                let problem = format!("its config file has {RETENTION} without {MODE}, which etcd needs before 3.6");
                let remedy = format!("also set {MODE} to revision or periodic");
                Some(SettingProblem::fatal(retention, problem, remedy).with_value(MODE, "periodic"))
            }
            Some("revision") if duration.is_some() => {
                let problem = format!(
                    "its {MODE} is revision, so etcd takes the {RETENTION} {} for a huge number of revisions, and never compacts",
                    escape_word(&retention.value)
                );
                let remedy = format!("set {RETENTION} to a number of revisions, or {MODE} to periodic");
                Some(SettingProblem::warning(retention, problem, remedy).with_value(MODE, "periodic"))
            }
            _ => None,
        }
    }

    fn check_log_outputs(&self) -> Option<SettingProblem> {
        let setting = self.find_setting("log-outputs")?;
        let outputs = normalize_setting_value(&setting.name, &setting.value);
        let has_default_among_others = outputs.split(',').contains(&"default") && !outputs.split(',').all_equal();
        if !has_default_among_others {
            return None;
        }

        let problem = format!("its setting {} has default beside other outputs", setting.written_name());
        let named =
            outputs.split(',').map(|output| if output == "default" { "stderr" } else { output }).unique().join(",");
        let found = SettingProblem::fatal(setting, problem, "write stderr for default".to_owned());
        Some(found.with_value(&setting.name, &named))
    }

    fn check_rotation(&self, version: Version) -> Option<SettingProblem> {
        let rotation =
            self.find_setting("enable-log-rotation").filter(|setting| is_setting_of(version, &setting.name))?;
        let outputs = match self.find_setting("log-outputs") {
            Some(setting) if self.is_final(setting) => &setting.value,
            None if self.is_complete() => "default",
            _ => return None,
        };

        let files =
            outputs.split(',').filter(|output| !["default", "stderr", "stdout"].contains(output)).unique().count();
        let is_accepted = files == 1 || (files == 0 && outputs.contains(','));
        if is_accepted || normalize_setting_value(&rotation.name, &rotation.value) != "true" {
            return None;
        }

        let problem = format!("it has {}, but not exactly one file in log-outputs", rotation.written_name());
        let remedy = format!("set log-outputs to one file, or remove {}", rotation.written_name());
        Some(SettingProblem::fatal(rotation, problem, remedy))
    }

    /// Lists the flags and variables for tuning that the config file disables. Packages define others, such as the name,
    /// whether or not there is such a file.
    fn list_overridden(&self) -> Vec<SettingProblem> {
        let Some(file) = &self.config_file else { return Vec::new() };
        let flags = self.all.iter().filter(|setting| setting.origin == SettingOrigin::Flag);

        let mut problems = Vec::new();
        for setting in flags.chain(&self.disabled_variables).unique_by(|setting| &setting.name) {
            let StartSetting { name, value, .. } = setting;
            let is_tuning = find_exact_setting(name).is_some_and(|known| known.is_tuning);
            let is_in_file = self.find_setting(name).is_some_and(|applied| is_same_value(name, &applied.value, value));
            if is_tuning && !is_in_file && !setting.is_unknown() {
                let written = setting.written_name();
                let problem = format!("etcd reads only its config file, so {written} has no effect");
                let remedy = format!("remove {written}, and set {name} in {}", escape_word(file));
                let found = SettingProblem::warning(setting, problem, remedy);
                problems.push(match setting.convert_for(name) {
                    Some(value) => found.with_edit(name, Some(&value)),
                    None => found,
                });
            }
        }
        problems
    }
}

/// An empty text in a config file replaces the default, which these settings need.
fn is_forbidden_empty(name: &str, node: &YamlNode, version: Version) -> bool {
    node.text() == Some("") && (name == "logger" || (name == MODE && version >= Version::new(3, 6, 0)))
}

/// Checks the names of the feature gates. A later release may have more.
fn check_gates(setting: &StartSetting, version: Version) -> Option<SettingProblem> {
    if setting.name != GATES || !is_setting_of(version, GATES) || !setting.is_literal() {
        return None;
    }

    let known: Vec<_> = GATES_OF_FLAGS.iter().map(|(_, gate)| *gate).chain(OTHER_GATES).collect();
    let (gate, _) = parse_feature_gates(&setting.value)?.into_iter().find(|(gate, _)| !known.contains(gate))?;
    let similar = known.iter().find(|real| strsim::osa_distance(&real.to_lowercase(), &gate.to_lowercase()) <= 2);
    if similar.is_none() && !is_compared(version) {
        return None;
    }

    let problem = format!("etcd has no feature gate {}", escape_word(gate));
    let found = SettingProblem::fatal(setting, problem, format!("correct or remove it in {}", setting.written_name()));
    Some(match similar {
        Some(real) => found.with_value(GATES, &setting.value.replace(&format!("{gate}="), &format!("{real}="))),
        None => found,
    })
}

fn is_compared(version: Version) -> bool {
    COMPARED_RELEASES.iter().any(|last| (last.first_of_minor()..=*last).contains(&version))
}

/// Lists the settings of a config file that etcd reads under another key, or only as flags and variables.
fn list_ignored_keys(config: &ConfigFile<'_>) -> Vec<SettingProblem> {
    let mut problems = Vec::new();
    for found in
        config.list_entries().iter().filter(|found| !found.is_read && find_exact_setting(&found.name).is_some())
    {
        let setting = found.to_setting();
        let name = &setting.name;

        problems.push(if let Some((table, key)) = find_config_key(name) {
            let place = table.map(|table| format!(" below {table}")).unwrap_or_default();
            let problem = format!("etcd reads {name} only as the key {key}{place}, so that has no effect");
            SettingProblem::warning(&setting, problem, format!("write it as {key}{place}, or remove it"))
        } else {
            let problem = format!("etcd does not read {name} from a config file, so that has no effect");
            SettingProblem::warning(&setting, problem, format!("remove {name}")).with_edit(name, None)
        });
    }
    problems
}

/// Recognizes the spellings of a log level that only later releases take.
fn is_other_log_level(setting: &StartSetting, version: Version) -> bool {
    if setting.name != "log-level" || version < Version::new(3, 5, 0) {
        return false;
    }
    let level = setting.value.to_lowercase();
    is_readable_value(&setting.name, &level) || (level == "warning" && version >= Version::new(3, 7, 0))
}

#[cfg(test)]
mod tests;
