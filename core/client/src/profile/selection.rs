//! The settings that select the cluster of a call and its login, for the commands that it prints and for its journal.
//! None of them is a secret.

use std::collections::BTreeMap;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{ConnectionSettings, EffectiveSetting, Profile, SettingLayers, SettingOrigin, resolve_profile};
use crate::args::Args;
use crate::caller_dirs::CallerDirs;
use crate::error::Result;
use crate::file::to_hex;
use crate::value::{Record, Value};

/// Connection settings by name, with their values as on the command line.
pub type SettingTexts = BTreeMap<String, String>;

const NAMING_SETTINGS: [&str; 3] = ["profile", "endpoints", "discovery_srv"];
const LOGIN_SETTINGS: [&str; 7] = ["user", "password_file", "cacert", "cert", "key", "server_name", "tls_pin"];
/// The settings that a later command does not repeat. A recovery can change the cluster ID.
const SETTINGS_OF_ONE_CALL: [&str; 3] = ["cluster_id", "timeout", "connect_timeout"];
const PLAINTEXT_SWITCH: &str = "allow_plaintext_credentials";

/// The configuration of Nushell. It may hold passwords.
#[derive(Clone, Default, PartialEq)]
pub struct ShellConfig(pub(super) Option<Record>);

impl std::fmt::Debug for ShellConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ShellConfig")
    }
}

impl Profile {
    pub(super) fn was_given(&self, name: &str) -> bool {
        self.settings.iter().any(|setting| setting.name == name && setting.is_given())
    }

    /// Returns true if the flags of the call, or of the call that has started it, name the cluster.
    pub fn is_named(&self) -> bool {
        NAMING_SETTINGS.iter().any(|name| self.was_given(name))
    }

    /// Compares settings and not cluster IDs, because some changes run while no member responds.
    pub fn is_same_cluster(&self, other: &Profile) -> bool {
        (self.name.is_some() && self.name == other.name) || self.has_any_address(&other.list_addresses())
    }

    pub fn has_any_address(&self, addresses: &[String]) -> bool {
        self.list_addresses().iter().any(|address| addresses.contains(address))
    }

    fn list_addresses(&self) -> Vec<String> {
        match (self.statefulset(), &self.discovery) {
            // The endpoints of pods mean nothing outside their Kubernetes cluster.
            (Some(set), _) => vec![set.name_scope()],
            (None, Some(records)) => vec![records.service_name.iter().chain([&records.domain]).join(".")],
            (None, None) => self.endpoints.iter().map(|endpoint| endpoint.to_address()).sorted().collect(),
        }
    }

    /// Lists the settings that a command needs in another shell to reach this cluster with this login.
    pub fn list_options(&self) -> SettingTexts {
        // As an option, the endpoints of Nushell's configuration would lose what it says about them.
        let describes_endpoints = self.hosts.is_some() || self.backups.is_some();
        // A profile that has only lent its login to other endpoints is no option, so that login is.
        let replaces_profile = self.find_overridden_profile().is_some();
        self.list_texts(|setting| {
            if replaces_profile && LOGIN_SETTINGS.contains(&setting.name.as_str()) {
                return true;
            }

            let is_left_to_shell = describes_endpoints && setting.origin == SettingOrigin::Shell;
            setting.is_transient()
                && !SETTINGS_OF_ONE_CALL.contains(&setting.name.as_str())
                && (setting.name == "profile" || !is_left_to_shell)
        })
    }

    /// Returns the profile that the caller has selected, if the endpoints of a more local layer replace its own.
    pub(super) fn find_overridden_profile(&self) -> Option<&EffectiveSetting> {
        self.settings.iter().find(|setting| self.name.is_none() && setting.name == "profile" && setting.is_transient())
    }

    /// Lists those of the wanted settings that have a flag, and that another process can use.
    pub(super) fn list_texts(&self, is_wanted: impl Fn(&EffectiveSetting) -> bool) -> SettingTexts {
        let mut texts = SettingTexts::new();
        for setting in self.settings.iter().filter(|setting| is_wanted(setting)) {
            let text = match setting.name.as_str() {
                "endpoints" => self.endpoints.iter().join(","),
                // Beside other endpoints in one layer, it would give them its hosts and backups.
                "profile" if self.name.is_none() => continue,
                PLAINTEXT_SWITCH if !self.allow_plaintext_credentials => continue,
                // A pipe or an open file of this process can be read only here.
                "password_file" if setting.value.starts_with("/dev/fd/") || setting.value == "/dev/stdin" => continue,
                "password_file" if !Path::new(&setting.value).is_file() => continue,
                _ => setting.value.clone(),
            };
            if !text.is_empty() && ConnectionSettings::PARAMS.iter().any(|param| param.name == setting.name) {
                texts.insert(setting.name.clone(), text);
            }
        }
        texts
    }
}

pub(super) fn to_flags(texts: SettingTexts) -> Record {
    let to_value = |name: &str, text| if name == PLAINTEXT_SWITCH { Value::Bool(true) } else { Value::Text(text) };
    texts.into_iter().map(|(name, text)| (name.clone(), to_value(&name, text))).collect()
}

/// The selection of an earlier call. It also names a cluster that was the default then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSelection {
    pub settings: SettingTexts,
    /// Where the settings led.
    pub addresses: Vec<String>,
}

impl StoredSelection {
    pub fn new(profile: &Profile) -> Self {
        let mut settings = profile.list_options();
        settings.extend(profile.list_texts(|setting| match setting.name.as_str() {
            "endpoints" | "discovery_srv" | "discovery_srv_name" => profile.name.is_none(),
            name => name == "profile",
        }));
        StoredSelection { settings, addresses: profile.list_addresses() }
    }

    /// Returns the origin: a hash of the addresses. One cluster can have several, and its ID is no part of it.
    pub fn origin(&self) -> String {
        to_hex(digest(&SHA256, self.addresses.join(",").as_bytes()).as_ref().get(..8).unwrap_or_default())
    }

    /// Returns the profile, unless other endpoints took the place of its own.
    pub fn profile_name(&self) -> Option<&String> {
        let has_endpoints = self.settings.contains_key("endpoints") || self.settings.contains_key("discovery_srv");
        if has_endpoints { None } else { self.settings.get("profile") }
    }

    /// Resolves the selection with today's configuration, as the call with the `current` settings sees it.
    ///
    /// # Errors
    /// The profile or a file no longer exists.
    pub fn resolve(&self, current: &Profile, dirs: &CallerDirs) -> Result<Profile> {
        resolve_flags(to_flags(self.settings.clone()), current, dirs)
    }

    /// Returns the settings with which a call that names no cluster continues or reverts the earlier one.
    ///
    /// # Errors
    /// The earlier call was on another cluster, whose profile or files no longer exist.
    pub fn apply_to(&self, current: &Profile, dirs: &CallerDirs) -> Result<Profile> {
        let has_login = |texts: &SettingTexts| LOGIN_SETTINGS.iter().any(|name| texts.contains_key(*name));
        let shares_address = current.has_any_address(&self.addresses);
        let is_same = self.profile_name().map_or(shares_address, |name| current.name.as_ref() == Some(name));
        if is_same && (has_login(&current.list_options()) || !has_login(&self.settings)) {
            return Ok(current.clone());
        }

        // The flags of the call, such as a password, take precedence.
        let given = current.list_with_secrets(EffectiveSetting::is_flag);
        let mut settings = self.settings.clone();
        if given.contains_key("user") {
            settings.remove("password_file");
        }
        settings.extend(given);

        // The profile may have been renamed, and a password is not stored.
        let resolved = resolve_flags(to_flags(settings), current, dirs);
        let is_usable = resolved.as_ref().is_ok_and(|profile| !profile.lacks_password);
        if !is_usable && (is_same || shares_address) { Ok(current.clone()) } else { resolved }
    }
}

fn resolve_flags(flags: Record, current: &Profile, dirs: &CallerDirs) -> Result<Profile> {
    // The other variables describe the cluster that is selected now.
    let env = |name: &str| if name == super::PASSWORD { dirs.variables.read_exactly(name) } else { None };
    resolve_profile(SettingLayers { flags, env: &env, shell: current.shell_config.0.clone() }, dirs)
}
