//! Edits the members and the other settings of a profile in its file.

#[cfg(test)]
mod tests;

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use itertools::Itertools;

use super::config_document::{ConfigDocument, SettingList};
use super::hosts::read_hosts;
use super::layers::{read_config_files, resolve_with_files};
use super::{HostsConfig, MemberHost, ProcessManager, Profile, SettingLayers, SettingOrigin, normalize_name};
use crate::caller_dirs::CallerDirs;
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result, SendState};
use crate::file::NewFile;
use crate::value::Value;

const WITHOUT_PROFILE_UPDATE: &str =
    "or take the single steps in docs/guides/members.md, which leave the profile to you";

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_config", sent = SendState::Never)]
enum ProfileNotEditable {
    #[error("cannot update the profile {name:?}, because it is defined in Nushell's configuration")]
    #[help("move it to config.toml, {WITHOUT_PROFILE_UPDATE}")]
    InShell { name: String },
    #[error("cannot update the profile in {}: {cause}", path.display())]
    #[help("make the file and its directory writable for this user, {WITHOUT_PROFILE_UPDATE}")]
    ReadOnly { path: PathBuf, cause: String },
    #[error("cannot update the profile in {}, because of the way in which `{setting}` is written", path.display())]
    #[help("write `endpoints` as an array, and each host under its own heading, [profiles.NAME.hosts.members.MEMBER]")]
    Layout { path: PathBuf, setting: &'static str },
}

static SAVE_COUNT: AtomicU64 = AtomicU64::new(0);

/// A profile in its file. Edits stay in memory until they are saved.
pub struct StoredProfile {
    document: ConfigDocument,
    /// The keys of the profile's table; none for settings at the top of the file.
    table: Vec<String>,
    /// True if an endpoint without a scheme uses TLS.
    uses_tls: bool,
    original_text: String,
}

impl StoredProfile {
    /// Reads the file that the settings of a call come from. Returns none for flags, variables and sandboxes.
    ///
    /// # Errors
    /// The file cannot be read, or the profile is one of the shell.
    pub fn find(profile: &Profile, dirs: &CallerDirs) -> Result<Option<Self>> {
        if let Some(own) = profile.shell_profiles.iter().find(|known| Some(&known.name) == profile.name.as_ref()) {
            return Err(ProfileNotEditable::InShell { name: own.name.clone() }.into());
        }

        let has_stored_endpoints = profile
            .settings
            .iter()
            .any(|setting| setting.name == "endpoints" && setting.origin == SettingOrigin::Stored);
        for (path, file) in read_config_files(dirs)? {
            let profiles = file.get("profiles").and_then(Value::as_record);
            let mut keys = profiles.into_iter().flat_map(|profiles| profiles.iter()).map(|(key, _)| key);
            if let Some(key) = keys.find(|key| Some(normalize_name(key)) == profile.name) {
                return Self::read(&path, &["profiles", key], profile.tls.is_set()).map(Some);
            }
            if profile.name.is_none() && has_stored_endpoints && file.get("endpoints").is_some() {
                return Self::read(&path, &[], profile.tls.is_set()).map(Some);
            }
        }
        Ok(None)
    }

    fn read(path: &Path, table: &[&str], uses_tls: bool) -> Result<Self> {
        let document = ConfigDocument::read(path)?;
        let table = table.iter().map(|key| (*key).to_owned()).collect();
        Ok(StoredProfile { original_text: document.to_text(), document, table, uses_tls })
    }

    /// Returns how often this process has saved one. A caller that keeps a profile reads it again when this changes.
    pub fn save_count() -> u64 {
        SAVE_COUNT.load(Ordering::Relaxed)
    }

    pub fn path(&self) -> &Path {
        &self.document.path
    }

    /// Returns none of the endpoints that DNS records list.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let Some(setting) = self.find_setting(&["endpoints"]) else { return Vec::new() };
        let entries = setting.as_list().unwrap_or(std::slice::from_ref(&setting));
        entries.iter().filter_map(Value::as_text).flat_map(|entry| parse_endpoints(entry, self.uses_tls)).collect()
    }

    /// Returns the host of a member, with the settings that it inherits.
    pub fn find_host(&self, member: &str) -> Option<MemberHost> {
        let Ok(HostsConfig::Members(mut hosts)) = read_hosts(&self.find_setting(&["hosts"])?, None) else {
            return None;
        };
        hosts.remove(member)
    }

    /// Adds an endpoint, unless the profile has it, or has no list of them.
    pub fn add_endpoint(&mut self, endpoint: &Endpoint) -> Result<()> {
        let known = self.endpoints();
        if known.is_empty() || known.contains(endpoint) {
            return Ok(());
        }

        let edit = self.document.append_string(&build_path(&self.table, &["endpoints"]), &endpoint.to_string());
        self.check_edit("endpoints", edit.is_some() && self.endpoints().len() == known.len() + 1)
    }

    /// Removes an endpoint, unless it is the last one: a profile without any would mean the etcd of this host.
    pub fn remove_endpoint(&mut self, endpoint: &Endpoint) -> Result<()> {
        let mut remaining = self.endpoints();
        remaining.retain(|known| known != endpoint);
        if remaining.is_empty() {
            return Ok(());
        }

        let edit = self.document.map_strings(&build_path(&self.table, &["endpoints"]), |entry| {
            let listed = parse_endpoints(entry, self.uses_tls);
            if !listed.contains(endpoint) {
                return entry.to_owned();
            }
            listed.iter().filter(|known| *known != endpoint).join(",")
        });
        self.check_edit("endpoints", edit.is_some() && self.endpoints() == remaining)
    }

    /// Adds the host of a member that a unit runs, unless the profile has one.
    pub fn add_host(&mut self, member: &str, host: &MemberHost) -> Result<()> {
        if self.find_host(member).is_some() {
            return Ok(());
        }

        let Some(settings) = self.list_unit_settings(host) else { return Ok(()) };
        let edit = self.document.set_all(&build_path(&self.table, &["hosts", "members", member]), &settings);
        self.check_edit("hosts", edit.is_some() && self.find_host(member).is_some())
    }

    /// Replaces the `peer_urls` of a member's host.
    pub fn set_peer_urls(&mut self, member: &str, urls: &[String]) -> Result<()> {
        let keys = ["hosts", "members", member];
        self.check_edit("hosts", self.find_setting(&keys).is_some())?;

        let edit = self.document.set_all(&build_path(&self.table, &keys), &[("peer_urls", urls.to_vec().into())]);
        self.check_edit("hosts", edit.is_some())
    }

    /// Removes the host and the metrics URL of a member.
    pub fn remove_host(&mut self, member: &str) -> Result<()> {
        for (setting, keys) in [("hosts", &["hosts", "members", member][..]), ("metrics", &["metrics", member][..])] {
            let edit = self.document.remove(&build_path(&self.table, keys));
            self.check_edit(setting, edit.is_some())?;
        }
        Ok(())
    }

    /// Writes or removes one setting. A value is a string, a number, a boolean, or a list of them.
    pub fn edit_setting(&mut self, keys: &[&str], value: Option<&Value>) -> Result<()> {
        if self.find_setting(keys).as_ref() == value {
            return Ok(());
        }

        let path = build_path(&self.table, keys);
        let edit = match (value, path.split_last()) {
            (Some(value), Some((name, table))) => self.document.set_all(table, &[(name, to_toml(value))]),
            _ => self.document.remove(&path),
        };
        self.check_edit("a table", edit.is_some() && self.find_setting(keys).as_ref() == value)
    }

    /// Reads the profile as a later call will.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn resolve(&self, dirs: &CallerDirs) -> Result<Profile> {
        let flags = self.table.last().map(|name| ("profile", Value::from(name.as_str()))).into_iter().collect();
        let files = [(self.path().to_owned(), self.document.parse_settings()?)];
        resolve_with_files(SettingLayers { flags, env: &|_| None, shell: None }, &files, dirs)
    }

    pub fn is_changed(&self) -> bool {
        self.document.to_text() != self.original_text
    }

    /// Does all that [`Self::save`] does, except the last rename.
    pub fn check_writable(&self) -> Result<()> {
        self.prepare_file().map(drop)
    }

    /// Replaces the file atomically. Its owner and mode stay, and so does a link to it.
    pub fn save(&self) -> Result<()> {
        self.prepare_file()?.finish()?;
        SAVE_COUNT.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn prepare_file(&self) -> Result<NewFile> {
        let refuse = |cause: String| ProfileNotEditable::ReadOnly { path: self.path().to_owned(), cause };

        // A rename ignores the mode of the file, and so does root.
        if self.path().metadata().is_ok_and(|metadata| metadata.permissions().readonly()) {
            return Err(refuse("the file is read-only".to_owned()).into());
        }
        OpenOptions::new().write(true).open(self.path()).map_err(|error| refuse(error.to_string()))?;

        self.document.prepare_replacement().map_err(|error| refuse(error.to_single_line()).into())
    }

    fn find_setting(&self, keys: &[&str]) -> Option<Value> {
        let file = Value::Record(self.document.parse_settings().ok()?);
        build_path(&self.table, keys).into_iter().try_fold(&file, |table, key| table.as_record()?.get(key)).cloned()
    }

    /// Checks that an edit means what was intended, and has left a valid file.
    fn check_edit(&self, setting: &'static str, is_right: bool) -> Result<()> {
        if is_right && self.document.parse_settings().is_ok() {
            return Ok(());
        }
        Err(ProfileNotEditable::Layout { path: self.path().to_owned(), setting }.into())
    }

    /// Lists the settings of a host. A default is written only where the host would inherit another value.
    fn list_unit_settings(&self, host: &MemberHost) -> Option<SettingList> {
        let ProcessManager::Unit { unit, env_file, .. } = &host.runs else { return None };
        let is_inherited = |setting: &str| self.find_setting(&["hosts", setting]).is_some();
        let default_wal_dir = is_inherited("wal_dir").then(|| format!("{}/member/wal", host.data_dir));

        let texts = [
            ("host", host.host.clone()),
            ("driver", Some("systemd".to_owned())),
            ("unit", Some(unit.clone())),
            ("env_file", env_file.clone()),
            ("data_dir", Some(host.data_dir.clone())),
            ("wal_dir", host.wal_dir.clone().or(default_wal_dir)),
        ];
        let mut settings: SettingList =
            texts.into_iter().filter_map(|(name, text)| Some((name, text?.into()))).collect();
        if let Some(urls) = &host.peer_urls {
            settings.push(("peer_urls", urls.clone().into()));
        }
        if host.sudo || is_inherited("sudo") {
            settings.push(("sudo", host.sudo.into()));
        }
        Some(settings)
    }
}

fn to_toml(value: &Value) -> toml::Value {
    match value {
        Value::List(items) => toml::Value::Array(items.iter().map(to_toml).collect()),
        Value::Bool(flag) => (*flag).into(),
        Value::Int(number) => (*number).into(),
        other => other.as_text().unwrap_or_default().into(),
    }
}

fn build_path<'k>(table: &'k [String], keys: &[&'k str]) -> Vec<&'k str> {
    table.iter().map(String::as_str).chain(keys.iter().copied()).collect()
}

fn parse_endpoints(entry: &str, uses_tls: bool) -> Vec<Endpoint> {
    Endpoint::parse_list(&[entry.to_owned()], uses_tls).unwrap_or_default()
}
