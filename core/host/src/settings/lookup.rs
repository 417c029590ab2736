//! Looks up the settings of one etcd under either of their names, and combines them with others.

use itertools::Itertools;

use super::command_line::WordSource;
use super::known::{find_exact_setting, is_same_setting};
use super::{EtcdSettings, StartSetting, file_name};
use crate::SettingEdit;
use crate::releases::SettingOrigin;
use crate::settings::files::config_file::replace_setting;

impl EtcdSettings {
    /// Builds the settings of an etcd from its command line, its variables, and the text of its config file. If the line
    /// begins with etcd or with a flag, etcd gets the words and the variables as they are.
    pub fn from_parts(words: &[&str], variables: &[(String, String)], config_file: Option<(&str, &str)>) -> Self {
        let is_direct = words.first().is_none_or(|word| word.starts_with('-') || file_name(word) == "etcd");
        let source = if is_direct { WordSource::Exact } else { WordSource::Script };

        let mut settings = EtcdSettings::read(words, source, variables).with_last_flags();
        if let Some((path, text)) = config_file {
            settings.add_config_file(path, text);
        }
        settings
    }

    /// Finds the definition that applies, with or without `experimental-`.
    pub fn find_setting(&self, name: &str) -> Option<&StartSetting> {
        let applies = |setting: &&StartSetting| {
            let is_read = self.config_file.is_none() || setting.origin == SettingOrigin::File;
            let is_real = setting.name == name || find_exact_setting(&setting.name).is_some();
            is_read && is_same_setting(&setting.name, name) && is_real && self.get(&setting.name).is_some()
        };
        self.all.iter().find(applies)
    }

    /// Lists the definitions that apply, including those with unknown names.
    pub fn list_definitions(&self) -> Vec<StartSetting> {
        let is_listed = |setting: &&StartSetting| {
            let is_read = self.config_file.is_none() || setting.origin == SettingOrigin::File;
            let is_foreign = self.foreign_flags.contains(&setting.name) && find_exact_setting(&setting.name).is_none();
            is_read && !is_foreign && self.get(&setting.name) == Some(setting.value.as_str())
        };
        self.all.iter().filter(is_listed).unique_by(|setting| &setting.name).cloned().collect()
    }

    /// Returns the path of the config file, with which etcd ignores flags and variables.
    pub fn config_path(&self) -> Option<&str> {
        self.config_file.as_deref()
    }

    /// Returns whether a setting has this path as its value.
    pub fn names_file(&self, path: &str) -> bool {
        self.all.iter().any(|setting| setting.value == path) || self.config_path() == Some(path)
    }

    /// Returns whether a setting that is missing here has its default.
    pub fn is_complete(&self) -> bool {
        if self.config_file.is_some() { !self.config_text.is_empty() } else { !self.hides_variables }
    }

    /// Applies a planned edit. The value has the form of a flag's; none removes the setting.
    #[must_use]
    pub fn with_edit(mut self, name: &str, value: Option<&str>, origin: SettingOrigin) -> Self {
        if origin == SettingOrigin::File {
            let text = replace_setting(&self.config_text, name, value);
            let path = self.config_file.clone().unwrap_or_default();
            self.add_config_file(&path, &text);
            return self;
        }

        self.all.retain(|setting| setting.origin != origin || !is_same_setting(&setting.name, name));
        self.all.extend(value.map(|value| StartSetting { name: name.to_owned(), value: value.to_owned(), origin }));
        self.all.sort_by_key(|setting| setting.origin != SettingOrigin::Flag);
        self
    }

    /// Lets some values apply, wherever they would be written. The result serves only for [`Self::get`].
    pub(crate) fn with_values(mut self, edits: &[SettingEdit]) -> Self {
        for SettingEdit { name, value } in edits {
            self.all.retain(|setting| !is_same_setting(&setting.name, name));
            let origin = SettingOrigin::File;
            self.all.extend(value.clone().map(|value| StartSetting { name: name.clone(), value, origin }));
        }
        self
    }

    /// Removes what was read from the config file.
    pub(crate) fn forget_config_file(&mut self) {
        self.all.retain(|setting| setting.origin != SettingOrigin::File);
        self.config_text.clear();
    }

    /// Returns whether a script or a container engine may give etcd more settings than these.
    pub(crate) fn may_be_hidden(&self) -> bool {
        self.config_file.is_none() && (self.get("name").is_none() || self.has_wrapper)
    }

    /// Adds what a script or a container engine has given to a process, as it will probably do again.
    pub(crate) fn complete_from(mut self, process: &EtcdSettings) -> Self {
        let is_hidden = self.get("name").is_none() && process.get("name").is_some();
        if process.config_file.is_some() {
            return EtcdSettings { is_assumed: true, ..process.clone() };
        }
        if !is_hidden && !self.has_wrapper {
            return self;
        }

        for setting in &process.all {
            let is_flag = setting.origin == SettingOrigin::Flag;
            if (is_hidden || is_flag) && self.all.iter().all(|own| own.name != setting.name) {
                self.foreign_flags.extend(is_flag.then(|| setting.name.clone()));
                self.all.push(setting.clone());
            }
        }
        self.all.sort_by_key(|setting| setting.origin != SettingOrigin::Flag);
        EtcdSettings { is_assumed: is_hidden, ..self }
    }
}
