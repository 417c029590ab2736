//! Writes a profile into `config.toml`, and chooses the default profile.

use std::path::{Path, PathBuf};

use super::config_document::{ConfigDocument, SettingList};
use super::layers::resolve_with_files;
use super::{Profile, SettingLayers, normalize_name};
use crate::caller_dirs::CallerDirs;
use crate::error::{ErrorInfo, Result};
use crate::value::Value;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot add a profile to {}, because its profiles are not written as tables", .0.display())]
#[info(code = "invalid_config")]
#[help("write each profile in that file under its own heading, [profiles.NAME]")]
struct ProfilesNotTables(PathBuf);

/// The entry of one member under `hosts`.
pub struct HostDraft {
    pub member: String,
    pub comment: Option<&'static str>,
    pub settings: SettingList,
}

/// The settings to write. The other settings of an existing profile stay.
pub struct ProfileDraft {
    pub name: String,
    pub is_default: bool,
    pub settings: SettingList,
    /// The settings of `hosts` for all members.
    pub common: SettingList,
    pub hosts: Vec<HostDraft>,
}

impl ProfileDraft {
    /// Returns the profile as a file of its own.
    pub fn to_text(&self) -> String {
        let mut document = ConfigDocument::default();
        self.insert_into(&mut document);
        document.to_text()
    }

    /// Returns the file with this profile, without writing it.
    ///
    /// # Errors
    /// The file cannot be read or extended.
    pub fn edit_file(&self, path: &Path) -> Result<EditedConfig> {
        EditedConfig::edit(path, &self.name, |document| self.insert_into(document))
    }

    fn insert_into(&self, document: &mut ConfigDocument) -> Option<()> {
        // The file may spell the name in another form of Unicode.
        let known = document.list_keys(&["profiles"]).into_iter().find(|name| normalize_name(name) == self.name);
        let name = known.as_deref().unwrap_or(&self.name);
        if known.is_none() {
            document.append_heading(&["profiles", name])?;
        }

        for setting in document.list_keys(&["profiles", name]) {
            if setting.starts_with("discovery_srv") || (setting == "hosts" && !self.hosts.is_empty()) {
                document.remove(&["profiles", name, &setting])?;
            }
        }

        if self.is_default {
            document.set_all(&[], &[("profile", name.into())])?;
        }
        document.set_all(&["profiles", name], &self.settings)?;
        if !self.common.is_empty() {
            document.set_all(&["profiles", name, "hosts"], &self.common)?;
        }
        for HostDraft { member, comment, settings } in &self.hosts {
            let path = ["profiles", name, "hosts", "members", member];
            document.add_heading(&path, *comment)?;
            document.set_all(&path, settings)?;
        }
        Some(())
    }
}

/// The new content of a configuration file.
pub struct EditedConfig {
    name: String,
    document: ConfigDocument,
}

impl EditedConfig {
    fn edit(path: &Path, name: &str, change: impl FnOnce(&mut ConfigDocument) -> Option<()>) -> Result<Self> {
        let mut document = ConfigDocument::read(path)?;
        if change(&mut document).is_none() || document.parse_settings().is_err() {
            return Err(ProfilesNotTables(path.to_owned()).into());
        }
        Ok(EditedConfig { name: name.to_owned(), document })
    }

    /// Returns the file with another default profile, without writing it.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn with_default(path: &Path, name: &str) -> Result<Self> {
        Self::edit(path, name, |document| document.set_all(&[], &[("profile", name.into())]))
    }

    /// Reads the profile as a later call will.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn resolve_profile(&self, dirs: &CallerDirs) -> Result<Profile> {
        let flags = [("profile", Value::from(self.name.as_str()))].into_iter().collect();
        let layers = SettingLayers { flags, env: &|name| dirs.variables.read_exactly(name), shell: None };
        resolve_with_files(layers, &[(self.document.path.clone(), self.document.parse_settings()?)], dirs)
    }

    /// Replaces the file atomically. Its owner and mode stay, and so does a link to it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self) -> Result<()> {
        self.document.prepare_replacement()?.finish()
    }
}
