//! The files that a member's settings are in: where a setting is defined, and the edits that set or remove it.
//!
//! A driver lists the files. Each format has one parser, which gives both the values and their ranges in the text. Only
//! these ranges change, and a definition that the parser does not understand has none.
//! Afterwards the files are read again, and an edit is refused unless exactly the wanted settings differ.

mod change;
pub(crate) mod config_file;
mod diff;
pub(crate) mod env_file;
mod flag_text;
mod place;
mod reading;
mod remedy;
pub(crate) mod text;
pub(crate) mod unit_file;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::units::{escape_line, escape_word};
use etcdsh_base::version::Version;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::platform::ContainerStorage;
use crate::releases::SettingOrigin;
use crate::settings::manifest::Manifest;
use crate::settings::shell::enables_allexport;
use crate::settings::{CONFIG_FILE, EtcdSettings, etcd_command, find_flag, split_script, variable_for_flag};
use crate::{HostError, MemberDriver, convert_setting_value, is_same_setting, is_same_value, mask_setting_value};
pub use change::SettingChange;
use config_file::ConfigFile;
use env_file::EnvFile;
pub use place::{FixedSettings, SettingPlace};
use reading::FileReading;
pub use remedy::suggest_setting_commands;
use text::{Definition, FileFormat, FileRole, QUOTES, SettingsFile, Splice, is_source};

const FLAGS_NOT_IN_LINES: &str = "its manifest does not have each flag as a list item on its own line";

/// A setting to set or to remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingEdit {
    /// The name of its flag.
    pub name: String,
    /// The value as it was typed, or none to remove the setting.
    pub value: Option<String>,
}

/// What some edits would do to one member.
#[derive(Debug)]
pub struct EditPlan {
    pub change: SettingChange,
    /// The settings of the next start after the edits.
    pub settings: EtcdSettings,
    /// The unified diff of all files, which is safe to print.
    pub diff: String,
    /// What to tell an installer that would overwrite the edits.
    pub installer_note: Option<String>,
}

impl EditPlan {
    /// Checks that a release of etcd would use the values that some edits of this plan set.
    ///
    /// # Errors
    /// One of them would have no effect.
    pub fn check_effect(&self, member: &str, edits: &[SettingEdit], version: Option<Version>) -> Result<()> {
        for found in self.settings.list_problems(version).into_iter().filter(|found| !found.is_fatal) {
            let is_set = edits.iter().any(|edit| edit.value.is_some() && edit.name == found.name);
            let applies = self.settings.find_setting(&found.name).is_some_and(|setting| setting.origin == found.origin);
            if is_set && applies {
                let remedy = found.remedy;
                return Err(EditError::Ignored { member: member.to_owned(), problem: found.problem, remedy }.into());
            }
        }
        Ok(())
    }
}

/// What a driver knows about the sources of a member's settings.
#[derive(Debug, Clone, Default)]
pub struct SettingSources {
    /// In the order in which they are read: a later definition overrides an earlier one of its origin.
    pub(crate) files: Vec<SettingsFile>,
    /// The start script, or the options of a container engine. Its settings cannot be edited.
    pub(crate) script: String,
    /// True if etcd runs in a container that gets none of a unit's own variables.
    pub(crate) is_container: bool,
    /// Set if no setting can be edited.
    pub(crate) fixed_by: Option<FixedSettings>,
    /// True if systemd has not loaded the files as they are.
    pub(crate) needs_reload: bool,
    /// Where its container has the data, if an edit needs a new one.
    pub(crate) storage: ContainerStorage,
}

/// The files with the settings of one member.
#[derive(Debug)]
pub struct SettingFiles {
    member: String,
    /// The driver in words.
    by: String,
    sources: SettingSources,
    /// The settings of the next start, as the driver reads them.
    next: EtcdSettings,
}

impl MemberDriver {
    /// Reads the files with the member's settings. The member may be down.
    pub async fn read_setting_files(&self, ctx: &CallerContext<'_>) -> Result<SettingFiles> {
        let next = self.read_next_settings(ctx).await?;
        let sources = self.list_setting_sources(ctx).await?;
        Ok(SettingFiles { member: self.member_name().to_owned(), by: self.describe_driver(), sources, next })
    }
}

impl SettingFiles {
    /// Takes the texts of all files that a member's settings come from, each with its path, in the order in which they
    /// are read.
    pub fn from_texts(member: &str, texts: &[(&str, FileFormat, &str)]) -> Self {
        let to_file = |(path, format, text): &(&str, _, &str)| SettingsFile::new(path, *format, Some(text.as_bytes()));
        let sources = SettingSources { files: texts.iter().map(to_file).collect(), ..SettingSources::default() };

        let next = FileReading::read(&sources.files).settings;
        SettingFiles { member: member.to_owned(), by: member.to_owned(), sources, next }
    }

    /// Returns the settings of the next start.
    pub fn settings(&self) -> &EtcdSettings {
        &self.next
    }

    pub fn storage(&self) -> &ContainerStorage {
        &self.sources.storage
    }

    /// Returns where the definition is that applies, or else where a new one would go.
    pub fn locate(&self, name: &str) -> SettingPlace {
        let sources = &self.sources;
        let known = self.next.find_setting(name).map(|setting| setting.origin);

        // With a config file that the driver does not reach, etcd would ignore any edit of the other files.
        let config_file = self.next.config_path().or(self.next.get(CONFIG_FILE));
        let is_unreached = config_file.is_some() && sources.find_config_file().is_none();

        if let Some(fixed_by) = sources.find_fixed(name).or(is_unreached.then(|| sources.launcher())) {
            let is_rewritten =
                matches!(fixed_by, FixedSettings::StatefulSet | FixedSettings::K3s | FixedSettings::Rke2);
            if let Some(file) = config_file.filter(|_| !is_rewritten) {
                return SettingPlace {
                    file: Some(file.to_owned()),
                    origin: SettingOrigin::File,
                    fixed_by: Some(fixed_by),
                };
            }

            let origin = known.unwrap_or(fixed_by.usual_origin());
            return SettingPlace { file: None, origin, fixed_by: Some(fixed_by) };
        }

        let found = match (sources.find_applying(name), known) {
            (Some((at, definition)), _) => Some((at, definition.origin)),
            (None, Some(origin)) => return SettingPlace { file: None, origin, fixed_by: None },
            (None, None) => sources.choose_home(name),
        };
        match found.and_then(|(at, origin)| Some((sources.files.get(at)?, origin))) {
            Some((file, origin)) => SettingPlace { file: Some(file.path.clone()), origin, fixed_by: None },
            None => SettingPlace { file: None, origin: SettingOrigin::Variable, fixed_by: Some(sources.launcher()) },
        }
    }

    /// Edits the files in memory.
    ///
    /// # Errors
    /// A value has the wrong form, or a setting cannot be edited on this host.
    pub fn plan_edits(&self, edits: &[SettingEdit]) -> Result<EditPlan> {
        if self.sources.needs_reload {
            return Err(HostError::UnitChanged { by: self.by.clone() }.into());
        }
        if let Some(fixed_by) = edits.iter().find_map(|edit| self.locate(&edit.name).fixed_by) {
            return Err(self.refuse_edits(self.sources.explain(fixed_by), edits));
        }

        let mut edited = self.sources.clone();
        let mut settings = self.next.clone();
        for edit in edits {
            let value = self.convert_value(edit)?;
            let origin = self.apply_edit(&mut edited, &edit.name, value.as_deref());
            let Some(origin) = origin.map_err(|why| self.refuse_edits(&why, edits))? else { continue };

            // A flag stays beside a config file, and etcd still parses it.
            let has_config_file = origin == SettingOrigin::File && value.is_some();
            settings.all.retain(|setting| {
                !is_same_setting(&setting.name, &edit.name) || (has_config_file && setting.origin != origin)
            });
            settings
                .disabled_variables
                .retain(|setting| value.is_some() || !is_same_setting(&setting.name, &edit.name));
            settings = settings.with_edit(&edit.name, value.as_deref(), origin);
        }

        // An edit of the flag may have ended a mistake in the command.
        if settings.mistake == FileReading::read(&self.sources.files).settings.mistake {
            settings.mistake = FileReading::read(&edited.files).settings.mistake;
        }

        let pairs = self.sources.files.iter().zip(&edited.files);
        let changed: Vec<_> = pairs.filter(|(old, new)| old.text != new.text).collect();
        Ok(EditPlan {
            change: SettingChange::between(&changed),
            settings,
            diff: changed.iter().map(|(old, new)| diff::format_diff(&old.path, &old.text, &new.text)).join(""),
            installer_note: changed.iter().find_map(|(old, _)| place::describe_installer_edits(old, edits)),
        })
    }

    fn convert_value(&self, edit: &SettingEdit) -> Result<Option<String>> {
        let Some(typed) = &edit.value else { return Ok(None) };
        let converted = if typed.contains(char::is_control) {
            Err("one line of text".to_owned())
        } else {
            convert_setting_value(&edit.name, typed, SettingOrigin::Flag)
        };

        converted.map(Some).map_err(|expected| {
            let value = escape_word(&mask_setting_value(&edit.name, typed));
            EditError::Value { name: escape_word(&edit.name), value, expected }.into()
        })
    }

    /// Makes one edit and checks it. Returns the origin of the setting, or none if it has that value already.
    fn apply_edit(
        &self,
        sources: &mut SettingSources,
        name: &str,
        value: Option<&str>,
    ) -> Result<Option<SettingOrigin>, String> {
        if name == CONFIG_FILE {
            return Err("a config file replaces all other settings".to_owned());
        }
        let before = FileReading::of(&sources.files)?;

        // A wrong spelling may mean the right value, such as a number in quotes.
        let has_problem = self.next.list_problems(None).iter().any(|found| is_same_setting(&found.name, name));
        let has_other_name = sources.list_editable(name).iter().any(|(_, definition)| definition.name != name);
        let has_value = |value| before.get(name).is_some_and(|current| is_same_value(name, current, value));
        if !has_problem && !has_other_name && value.is_some_and(has_value) {
            return Ok(None);
        }

        let is_seen = sources.find_applying(name).is_some();
        let unseen = self.next.find_setting(name).filter(|_| !is_seen).map(|setting| setting.origin);
        let origin = match value {
            Some(value) => sources.set(name, value)?,
            None => sources.unset(name, &before)?,
        };
        if unseen.is_some_and(|unseen| value.is_none() || (unseen == SettingOrigin::Flag && origin != unseen)) {
            return Err(format!("{name} is not written in a form that etcdsh can edit"));
        }

        let after = FileReading::of(&sources.files);
        if !after.is_ok_and(|after| after.has_only_edit(&before, name, value)) {
            return Err(describe_unsafe_edit(self.locate(name).file.as_deref(), name));
        }
        if value.is_some() && sources.is_unexported(name) {
            return Err(format!("its start script does not export {}", variable_for_flag(name)));
        }
        Ok(Some(origin))
    }

    fn refuse_edits(&self, why: &str, edits: &[SettingEdit]) -> Error {
        let describe = |edit: &SettingEdit| self.locate(&edit.name).describe_edit(&edit.name, edit.value.as_deref());
        let mut steps = edits.iter().map(describe).join("; ");
        if let Some(recreation) = edits.iter().find_map(|edit| self.locate(&edit.name).find_recreation()) {
            steps = self.storage().describe_recreation(&steps, recreation);
        }
        EditError::NotEditable { member: self.member.clone(), why: escape_line(why), steps }.into()
    }
}

fn describe_unsafe_edit(file: Option<&str>, name: &str) -> String {
    format!("the quotes, line breaks or variables in {} allow no safe edit of {name}", file.unwrap_or("its files"))
}

/// Splits a text into words, with the quotes of systemd.
pub(crate) fn split_command(text: &str) -> Vec<String> {
    flag_text::split_words(text, 0..text.len()).into_iter().map(|word| word.text).collect()
}

/// A definition with the index of its file.
type FoundDefinition = (usize, Definition);

impl SettingSources {
    pub(crate) fn fixed(by: FixedSettings) -> Self {
        SettingSources { fixed_by: Some(by), ..SettingSources::default() }
    }

    fn launcher(&self) -> FixedSettings {
        if self.is_container { FixedSettings::Container } else { FixedSettings::Script }
    }

    fn explain(&self, fixed_by: FixedSettings) -> &'static str {
        let has_manifest = self.files.iter().any(|file| file.format == FileFormat::Manifest);
        if has_manifest { FLAGS_NOT_IN_LINES } else { fixed_by.explain() }
    }

    fn find_config_file(&self) -> Option<usize> {
        self.files.iter().position(|file| file.format == FileFormat::Config)
    }

    /// Returns what keeps a setting from being edited.
    fn find_fixed(&self, name: &str) -> Option<FixedSettings> {
        if self.fixed_by.is_some() || self.find_config_file().is_some() {
            return self.fixed_by;
        }

        let words = split_script(&self.script);
        let variable = variable_for_flag(name);
        let assignment = format!("{variable}=");
        // `A=${A:-3}` passes on a value from elsewhere.
        let is_assigned =
            |word: &&str| word.split_once(&assignment).is_some_and(|(_, value)| !value.contains(&variable));
        let has_flag = |flag| find_flag(etcd_command(&words), flag).is_some();
        let has_config_file = has_flag(CONFIG_FILE) || words.iter().any(|word| word.starts_with("ETCD_CONFIG_FILE="));
        (has_flag(name) || has_config_file || words.iter().any(is_assigned)).then(|| self.launcher())
    }

    /// Returns true if the start script reads the file of a variable, and nothing passes that variable on to etcd.
    fn is_unexported(&self, name: &str) -> bool {
        let Some(file) = self.find_applying(name).and_then(|(at, _)| self.files.get(at)) else { return false };
        let FileFormat::Variables(dialect) = file.format else { return false };
        let variable = variable_for_flag(name);

        let words = split_script(&self.script);
        let may_be_file =
            |word: &str| word.contains('$') || word.trim_end_matches(';').trim_matches(QUOTES) == file.path;
        let reads_file = words.iter().tuple_windows().any(|(command, path)| is_source(command) && may_be_file(path));
        let may_export = |word: &&str| ["export", "env"].contains(word) || word.contains(&variable);
        let exports_all =
            enables_allexport(&words) || self.script.lines().any(|line| line.starts_with("#!") && line.contains(" -a"));
        if !reads_file || exports_all || words.iter().any(may_export) {
            return false;
        }

        let assignments = EnvFile::parse(&file.text, dialect).assignments;
        assignments.iter().any(|assignment| assignment.name == variable && !assignment.is_exported)
    }

    fn list_definitions(&self) -> Vec<FoundDefinition> {
        let command = unit_file::find_command(&self.files);
        let carriers = command.as_ref().map(|command| command.carriers.as_slice()).unwrap_or_default();

        let mut found = Vec::new();
        for (at, SettingsFile { text, format, .. }) in self.files.iter().enumerate() {
            let definitions = match format {
                FileFormat::Variables(dialect) => EnvFile::parse(text, *dialect).list_definitions(carriers),
                FileFormat::Unit => unit_file::list_variables(text, carriers),
                FileFormat::Config => ConfigFile::parse(text).list_definitions(),
                FileFormat::Manifest => Manifest::parse(text).map(|pod| pod.list_definitions()).unwrap_or_default(),
                FileFormat::FlagLines => {
                    flag_text::list_flags(text, &flag_text::split_words(text, 0..text.len()), false)
                }
            };
            found.extend(definitions.into_iter().map(|definition| (at, definition)));
        }
        found.extend(command.iter().flat_map(|command| command.flags.iter().map(|flag| (command.file, flag.clone()))));
        found
    }

    /// Lists the definitions of a setting under either of its names. The strongest is the last.
    fn list_named(&self, name: &str) -> Vec<FoundDefinition> {
        let mut found = self.list_definitions();
        found.retain(|(_, definition)| is_same_setting(&definition.name, name));
        found.sort_by_key(|(_, found)| (found.origin == SettingOrigin::File, found.origin == SettingOrigin::Flag));
        found
    }

    fn find_applying(&self, name: &str) -> Option<FoundDefinition> {
        let last = self.list_named(name).into_iter().rfind(|(_, found)| !found.is_ignored)?;
        self.find_config_file().is_none_or(|config| config == last.0).then_some(last)
    }

    /// Chooses the file and the origin of a new setting: those that most of the others have.
    fn choose_home(&self, name: &str) -> Option<(usize, SettingOrigin)> {
        if let Some(at) = self.find_config_file() {
            return Some((at, SettingOrigin::File));
        }

        // etcd does not start with a flag beside the variable of a package.
        let origins = [SettingOrigin::Variable, SettingOrigin::Flag];
        let origins = origins.split_at(if self.list_named(name).is_empty() { 2 } else { 1 }).0;

        // Units have defaults for these two, and leave the rest to their environment file.
        let mut definitions = self.list_definitions();
        definitions.retain(|(_, found)| {
            found.origin != SettingOrigin::Variable || !["name", "data-dir"].contains(&found.name.as_str())
        });

        let mut homes = Vec::new();
        for (at, file) in self.files.iter().enumerate().filter(|(_, file)| file.role.takes_new_settings()) {
            for &origin in origins {
                let is_there = |(index, found): &&FoundDefinition| *index == at && found.origin == origin;
                let count = definitions.iter().filter(is_there).filter(|(_, found)| !found.is_nested).count();

                let is_variable = origin == SettingOrigin::Variable;
                let is_possible = match file.format {
                    FileFormat::Variables(_) => is_variable,
                    FileFormat::FlagLines => !is_variable,
                    FileFormat::Unit if is_variable => {
                        !self.is_container && (count > 0 || file.role == FileRole::Override)
                    }
                    _ => count > 0,
                };
                homes.extend(is_possible.then_some((count, at, origin)));
            }
        }
        homes.into_iter().max_by_key(|(count, ..)| *count).map(|(_, at, origin)| (at, origin))
    }

    fn is_packaged(&self, at: usize) -> bool {
        self.files.get(at).is_some_and(|file| file.role == FileRole::Packaged)
    }

    fn find_override(&self) -> Option<usize> {
        self.files.iter().position(|file| file.role == FileRole::Override)
    }

    fn splice(&mut self, at: usize, splice: Splice) {
        if let Some(file) = self.files.get_mut(at) {
            file.apply(splice);
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<SettingOrigin, String> {
        self.override_packaged_command(name);
        self.remove_all(name, |definition| definition.name != name || definition.is_ignored)?;

        let Some((at, definition)) = self.find_applying(name).filter(|(at, _)| !self.is_packaged(*at)) else {
            let (at, origin) = self.choose_home(name).ok_or_else(|| self.explain(self.launcher()))?;
            return self.add(at, origin, name, value).map(|()| origin);
        };
        let range = definition.value.ok_or_else(|| self.explain_unsafe(at, name))?;
        self.splice(at, Splice { range, text: definition.syntax.format_value(value)? });

        // etcd parses each copy of a flag, and does not start with both a flag and its variable.
        while definition.origin == SettingOrigin::Flag
            && let [(at, weaker), _, ..] = &self.list_editable(name)[..]
        {
            self.remove(*at, weaker)?;
        }
        Ok(definition.origin)
    }

    fn unset(&mut self, name: &str, before: &FileReading) -> Result<SettingOrigin, String> {
        let origin = self.find_applying(name).map_or(SettingOrigin::Flag, |(_, definition)| definition.origin);
        self.override_packaged_command(name);

        let packaged = self.list_named(name).into_iter().find(|(at, _)| self.is_packaged(*at));
        match (packaged, self.find_override()) {
            (Some((_, packaged)), Some(_)) if before.get(&packaged.name).is_none() => {}
            (Some((_, packaged)), Some(at)) => {
                // etcd ignores an empty variable.
                self.remove_all(name, |_| true)?;
                self.add(at, SettingOrigin::Variable, &packaged.name, "")?;
            }
            _ => self.remove_all(name, |_| true)?,
        }
        Ok(origin)
    }

    fn list_editable(&self, name: &str) -> Vec<FoundDefinition> {
        self.list_named(name).into_iter().filter(|(at, _)| !self.is_packaged(*at)).collect()
    }

    fn explain_unsafe(&self, at: usize, name: &str) -> String {
        match self.files.get(at) {
            Some(file) if file.format == FileFormat::Manifest => FLAGS_NOT_IN_LINES.to_owned(),
            file => describe_unsafe_edit(file.map(|file| file.path.as_str()), name),
        }
    }

    fn remove(&mut self, at: usize, definition: &Definition) -> Result<(), String> {
        let range = definition.removal.clone().ok_or_else(|| self.explain_unsafe(at, &definition.name))?;
        self.splice(at, Splice::deletion(range));
        Ok(())
    }

    fn remove_all(&mut self, name: &str, is_removed: impl Fn(&Definition) -> bool) -> Result<(), String> {
        while let Some((at, found)) = self.list_editable(name).into_iter().find(|(_, found)| is_removed(found)) {
            self.remove(at, &found)?;
        }
        Ok(())
    }

    fn add(&mut self, at: usize, origin: SettingOrigin, name: &str, value: &str) -> Result<(), String> {
        let is_sibling = |(index, found): &FoundDefinition| *index == at && found.origin == origin && !found.is_nested;
        let last =
            self.list_definitions().into_iter().filter(is_sibling).filter_map(|(_, found)| found.removal).next_back();
        let Some(SettingsFile { text, format, .. }) = self.files.get(at) else { return Ok(()) };

        let splice = match (format, last) {
            (FileFormat::Variables(dialect), _) => {
                let file = EnvFile::parse(text, *dialect);
                file.append_lines(&file.format_assignment(&variable_for_flag(name), value))
            }
            (FileFormat::Config, _) => ConfigFile::parse(text).add_setting(name, value)?,
            (FileFormat::FlagLines, _) => text::append_line(text, &format!("--{name}={value}")),
            (FileFormat::Unit, Some(last)) if origin == SettingOrigin::Flag => {
                flag_text::add_flag(text, last, name, value)?
            }
            (FileFormat::Unit, _) => unit_file::add_variable(text, name, value)?,
            (FileFormat::Manifest, Some(last)) => Manifest::parse(text)?.add_setting(last, origin, name, value)?,
            (FileFormat::Manifest, None) => return Err(FLAGS_NOT_IN_LINES.to_owned()),
        };
        self.splice(at, splice);
        Ok(())
    }

    /// Copies `ExecStart` from a package's unit into our drop-in, if it has this flag.
    fn override_packaged_command(&mut self, name: &str) {
        if let Some(command) = unit_file::find_command(&self.files)
            && self.is_packaged(command.file)
            && command.flags.iter().any(|flag| is_same_setting(&flag.name, name))
            && let Some(file) = self.files.iter_mut().find(|file| file.role == FileRole::Override)
        {
            file.apply(unit_file::add_directive(&file.text, &format!("ExecStart=\nExecStart={}", command.text)));
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_start_configuration", sent = SendState::Never)]
enum EditError {
    #[error("{name} cannot be {value}")]
    #[info(code = "setting_invalid")]
    #[help("set {name} to {expected}")]
    Value { name: String, value: String, expected: String },
    #[error("the settings of {member} cannot be edited: {why}")]
    #[info(member)]
    #[help("{steps}")]
    NotEditable { member: String, why: String, steps: String },
    #[error("the edit would not work on {member}: {problem}")]
    #[info(code = "setting_refused", member)]
    #[help("{remedy}")]
    Ignored { member: String, problem: String, remedy: String },
}

#[cfg(test)]
mod tests;
