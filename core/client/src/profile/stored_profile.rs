//! Adds members to a profile in its file, updates them, and removes them.

#[cfg(test)]
mod tests;

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use itertools::Itertools;

use super::edit::{SettingList, prepare_replacement};
use super::hosts::read_hosts;
use super::layers::{parse_file, read_config_files};
use super::{HostsConfig, MemberHost, ProcessManager, Profile, ProfileError, SettingOrigin, normalize_name, toml_text};
use crate::caller_dirs::CallerDirs;
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result, SendState};
use crate::file::NewFile;
use crate::text_file::decode_text;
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

/// A profile as the text of its file. Edits stay in memory until they are saved.
pub struct StoredProfile {
    path: PathBuf,
    /// The keys of the profile's table; none for settings at the top of the file.
    table: Vec<String>,
    /// True if an endpoint without a scheme uses TLS.
    uses_tls: bool,
    original: Vec<u8>,
    text: String,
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
                return Self::read(path, &["profiles", key], profile.tls.is_set()).map(Some);
            }
            if profile.name.is_none() && has_stored_endpoints && file.get("endpoints").is_some() {
                return Self::read(path, &[], profile.tls.is_set()).map(Some);
            }
        }
        Ok(None)
    }

    fn read(path: PathBuf, table: &[&str], uses_tls: bool) -> Result<Self> {
        let unreadable = |source| ProfileError::Unreadable { path: path.clone(), source };
        let original = fs::read(&path).map_err(unreadable)?;
        let text = decode_text(&original).map_err(unreadable)?;

        let table = table.iter().map(|key| (*key).to_owned()).collect();
        Ok(StoredProfile { path, table, uses_tls, original, text })
    }

    /// Returns how often this process has saved one. A caller that keeps a profile reads it again when this changes.
    pub fn save_count() -> u64 {
        SAVE_COUNT.load(Ordering::Relaxed)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns none of the endpoints that DNS records list.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let Some(setting) = self.find_setting(&["endpoints"]) else { return Vec::new() };
        let entries = setting.as_list().unwrap_or(std::slice::from_ref(&setting));
        entries.iter().filter_map(Value::as_text).flat_map(|entry| self.parse_endpoints(entry)).collect()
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

        let text = toml_text::append_string(&self.text, &self.build_path(&["endpoints"]), &endpoint.to_string());
        self.accept_edit("endpoints", text, |edited| edited.endpoints().len() == known.len() + 1)
    }

    /// Removes an endpoint, unless it is the last one: a profile without any would mean the etcd of this host.
    pub fn remove_endpoint(&mut self, endpoint: &Endpoint) -> Result<()> {
        let mut remaining = self.endpoints();
        remaining.retain(|known| known != endpoint);
        if remaining.is_empty() {
            return Ok(());
        }

        let text = toml_text::map_strings(&self.text, &self.build_path(&["endpoints"]), |entry| {
            let listed = self.parse_endpoints(entry);
            if !listed.contains(endpoint) {
                return entry.to_owned();
            }
            listed.iter().filter(|known| *known != endpoint).join(",")
        });
        self.accept_edit("endpoints", text, |edited| edited.endpoints() == remaining)
    }

    /// Adds the host of a member that a unit runs, unless the profile has one.
    pub fn add_host(&mut self, member: &str, host: &MemberHost) -> Result<()> {
        if self.find_host(member).is_some() {
            return Ok(());
        }

        let Some(settings) = self.list_unit_settings(host) else { return Ok(()) };
        let path = self.build_path(&["hosts", "members", member]);
        let text = toml_text::insert_table(&self.text, &path, self.table.len(), &settings);
        self.accept_edit("hosts", text, |edited| edited.find_host(member).is_some())
    }

    /// Replaces the `peer_urls` of a member's host.
    pub fn set_peer_urls(&mut self, member: &str, urls: &[String]) -> Result<()> {
        let keys = ["hosts", "members", member, "peer_urls"];
        let text = toml_text::replace_list(&self.text, &self.build_path(&keys), urls);

        let expected = Value::List(urls.iter().cloned().map(Value::Text).collect());
        self.accept_edit("hosts", text, |edited| edited.find_setting(&keys).as_ref() == Some(&expected))
    }

    /// Removes the host and the metrics URL of a member.
    pub fn remove_host(&mut self, member: &str) -> Result<()> {
        for (setting, keys) in [("hosts", &["hosts", "members", member][..]), ("metrics", &["metrics", member][..])] {
            let text = toml_text::remove_item(&self.text, &self.build_path(keys));
            self.accept_edit(setting, text, |edited| edited.find_setting(keys).is_none())?;
        }
        Ok(())
    }

    pub fn is_changed(&self) -> bool {
        decode_text(&self.original).is_ok_and(|old| old != self.text)
    }

    /// Does all that [`Self::save`] does, except the last rename.
    pub fn check_writable(&self) -> Result<()> {
        self.prepare_file().map(drop)
    }

    /// Replaces the file atomically. Its encoding, owner and mode stay, and so does a link to it.
    pub fn save(&self) -> Result<()> {
        self.prepare_file()?.finish()?;
        SAVE_COUNT.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn prepare_file(&self) -> Result<NewFile> {
        let refuse = |cause: String| ProfileNotEditable::ReadOnly { path: self.path.clone(), cause };

        // A rename ignores the mode of the file, and so does root.
        if self.path.metadata().is_ok_and(|metadata| metadata.permissions().readonly()) {
            return Err(refuse("the file is read-only".to_owned()).into());
        }
        OpenOptions::new().write(true).open(&self.path).map_err(|error| refuse(error.to_string()))?;

        let bytes = encode_like(&self.original, &self.text);
        prepare_replacement(&self.path, &bytes).map_err(|error| refuse(error.to_single_line()).into())
    }

    fn build_path<'k>(&'k self, keys: &[&'k str]) -> Vec<&'k str> {
        self.table.iter().map(String::as_str).chain(keys.iter().copied()).collect()
    }

    fn find_setting(&self, keys: &[&str]) -> Option<Value> {
        let file = Value::Record(parse_file(&self.path, &self.text).ok()?);
        self.build_path(keys).into_iter().try_fold(&file, |table, key| table.as_record()?.get(key)).cloned()
    }

    fn parse_endpoints(&self, entry: &str) -> Vec<Endpoint> {
        Endpoint::parse_list(&[entry.to_owned()], self.uses_tls).unwrap_or_default()
    }

    /// Takes over an edited text, and checks that it means what was intended.
    fn accept_edit(
        &mut self,
        setting: &'static str,
        text: Option<String>,
        is_right: impl Fn(&Self) -> bool,
    ) -> Result<()> {
        if let Some(text) = text.filter(|text| parse_file(&self.path, text).is_ok()) {
            self.text = text;
            if is_right(self) {
                return Ok(());
            }
        }
        Err(ProfileNotEditable::Layout { path: self.path.clone(), setting }.into())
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

/// Gives a text the encoding, the byte order mark and the line ends of a file.
fn encode_like(original: &[u8], text: &str) -> Vec<u8> {
    let encode = |text: &str| -> Vec<u8> {
        match original {
            [0xff, 0xfe, ..] | [_, 0, ..] => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            [0xfe, 0xff, ..] | [0, ..] => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            _ => text.as_bytes().to_vec(),
        }
    };

    let crlf = encode("\r\n");
    let line_end = if original.windows(crlf.len()).any(|bytes| bytes == crlf) { "\r\n" } else { "\n" };
    let mark = if original.starts_with(&encode("\u{feff}")) { "\u{feff}" } else { "" };
    encode(&format!("{mark}{}", text.replace('\n', line_end)))
}
