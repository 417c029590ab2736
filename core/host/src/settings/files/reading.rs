//! Reads the settings from the texts of the files, to check an edit.

use super::config_file::ConfigFile;
use super::env_file::EnvFile;
use super::text::{FileFormat, SettingsFile};
use super::{split_command, unit_file};
use crate::releases::SettingOrigin;
use crate::settings::command_line::{WordSource, list_other_words};
use crate::settings::manifest::Manifest;
use crate::settings::unit_command::read_unit_command;
use crate::settings::{EtcdSettings, StartSetting, flag_for_variable, split_assignments};
use crate::{is_same_setting, is_same_value};

/// What etcd would get from some files.
pub(super) struct FileReading {
    pub(super) settings: EtcdSettings,
    /// The words of the command that belong to no setting.
    arguments: Vec<String>,
    /// The settings that the variables with flags in them seem to be, such as `opts` for `ETCD_OPTS`.
    carriers: Vec<String>,
}

impl FileReading {
    /// # Errors
    /// Why a file cannot be edited.
    pub(super) fn of(files: &[SettingsFile]) -> Result<Self, String> {
        for SettingsFile { path, format, text, is_utf8, .. } in files {
            if !is_utf8 {
                return Err(format!(
                    "{path} has a NUL byte or another encoding than UTF-8, such as UTF-16; save it as UTF-8"
                ));
            }
            let obstacle = match format {
                FileFormat::Config => ConfigFile::parse(text).find_obstacle(),
                FileFormat::Manifest => Manifest::parse(text).is_err().then_some("is not a valid pod"),
                _ => None,
            };
            if let Some(why) = obstacle {
                return Err(format!("{path} {why}"));
            }
        }
        Ok(Self::read(files))
    }

    pub(super) fn read(files: &[SettingsFile]) -> Self {
        let find_file = |format| files.iter().find(|file| file.format == format);
        let variables = list_variables(files);

        let mut carriers = Vec::new();
        let mut words = Vec::new();
        let mut settings = if let Some(command) = unit_file::find_command(files) {
            let line: Vec<_> = command.words.iter().map(String::as_str).collect();
            let start = read_unit_command(&line, WordSource::Exact, &variables);
            carriers = command.carriers.iter().map(|name| flag_for_variable(name)).collect();
            words = start.words;
            start.settings
        } else if let Some(Ok(manifest)) = find_file(FileFormat::Manifest).map(|file| Manifest::parse(&file.text)) {
            words = manifest.words();
            manifest.settings()
        } else {
            words.extend(find_file(FileFormat::FlagLines).into_iter().flat_map(|file| split_command(&file.text)));
            EtcdSettings::from_parts(&Vec::from_iter(words.iter().map(String::as_str)), &variables, None)
        };
        if let Some(config) = find_file(FileFormat::Config) {
            settings.add_config_file(&config.path, &config.text);
        }

        // A variable without a value gives no word.
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let others = list_other_words(&words, WordSource::Exact).into_iter().filter_map(|at| words.get(at));
        let arguments = others.filter(|word| !word.starts_with('$')).map(|word| (*word).to_owned()).collect();
        FileReading { settings, arguments, carriers }
    }

    /// Returns whether a setting has this value, and all else is as before.
    pub(super) fn has_only_edit(&self, before: &FileReading, name: &str, value: Option<&str>) -> bool {
        let is_edited = match value {
            None => {
                let mut left = self.list_entries().filter(|setting| is_same_setting(&setting.name, name));
                left.all(|setting| setting.origin == SettingOrigin::Variable && self.get(&setting.name).is_none())
            }
            Some(value) => is_same_value(name, self.get(name).unwrap_or_default(), value),
        };

        let is_other =
            |setting: &&StartSetting| !is_same_setting(&setting.name, name) && !self.carriers.contains(&setting.name);
        let are_others_kept = self.list_entries().filter(is_other).eq(before.list_entries().filter(is_other));
        is_edited && are_others_kept && self.arguments == before.arguments
    }

    /// Returns the value that applies.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name)
    }

    fn list_entries(&self) -> impl Iterator<Item = &StartSetting> {
        self.settings.all.iter().chain(&self.settings.disabled_variables)
    }
}

/// Environment files override the variables in a unit.
fn list_variables(files: &[SettingsFile]) -> Vec<(String, String)> {
    let mut in_units = Vec::new();
    let mut in_files = Vec::new();
    for SettingsFile { format, text, .. } in files {
        match format {
            FileFormat::Unit => unit_file::read_environment(text, &mut in_units),
            FileFormat::Variables(dialect) => in_files.extend(EnvFile::parse(text, *dialect).variables()),
            _ => {}
        }
    }
    [split_assignments(in_units.iter().map(String::as_str)), in_files].concat()
}
