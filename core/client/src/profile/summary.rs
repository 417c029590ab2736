//! Settings as they are shown: each profile in short, and the settings in force with their sources.

use itertools::Itertools;

use super::hosts::HostsConfig;
use super::layers::{SettingLayer, TOKEN, normalize_layer, normalize_name, read_config_files, read_file};
use super::{Profile, SANDBOX_PROFILE};
use crate::args::Args;
use crate::caller_dirs::CallerDirs;
use crate::error::Result;
use crate::units::{ElapsedTime, escape_word};
use crate::value::{Record, Value};

/// Short description of a profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProfileSummary {
    pub name: String,
    /// Endpoints, or the domain that lists them.
    pub endpoints: Vec<String>,
    /// Where the profile is defined.
    pub source: String,
    /// Problem that makes it unusable.
    pub error: Option<String>,
}

/// Describes all profiles, sorted by name: those of the shell, of `config.toml` and of sandboxes. Of two with the same
/// name, the first one counts.
///
/// # Errors
/// `config.toml` cannot be read.
pub fn describe_profiles(shell: &[ProfileSummary], dirs: &CallerDirs) -> Result<Vec<ProfileSummary>> {
    let mut found = shell.to_vec();
    for (path, file) in read_config_files(dirs)? {
        found.extend(summarize_layer(&file, &path.display().to_string(), dirs));
    }
    for directory in std::fs::read_dir(dirs.sandbox_dir()).into_iter().flatten().flatten() {
        let path = directory.path().join(SANDBOX_PROFILE);
        let name = directory.file_name().to_string_lossy().into_owned();
        if path.is_file() {
            let settings = read_file(&path).map(Value::Record);
            found.push(summarize_profile(&name, settings, "sandbox", dirs));
        }
    }

    found.sort_by(|a, b| a.name.cmp(&b.name));
    found.dedup_by(|later, first| later.name == first.name);
    Ok(found)
}

/// Describes the profiles of one layer.
pub(super) fn summarize_layer(layer: &Record, source: &str, dirs: &CallerDirs) -> Vec<ProfileSummary> {
    let profiles = layer.get("profiles").and_then(Value::as_record);
    let summarize = |(name, settings): (&str, &Value)| summarize_profile(name, Ok(settings.clone()), source, dirs);
    profiles.into_iter().flat_map(Record::iter).map(summarize).collect()
}

fn summarize_profile(name: &str, settings: Result<Value>, source: &str, dirs: &CallerDirs) -> ProfileSummary {
    let name = normalize_name(name);
    let read = settings.and_then(|settings| match settings {
        Value::Record(settings) => normalize_layer(settings, SettingLayer::Profile(&name), dirs),
        other => Err(super::ProfileError::NotARecord { name: name.clone(), found: other.type_name() }.into()),
    });
    let (endpoints, error) = match read {
        Ok(settings) => (list_endpoints(&settings), None),
        Err(error) => (Vec::new(), Some(error.to_single_line())),
    };
    ProfileSummary { name: escape_word(&name), endpoints, source: source.to_owned(), error }
}

fn list_endpoints(settings: &Record) -> Vec<String> {
    let Some(found) = settings.get("endpoints").or(settings.get("discovery_srv")) else { return Vec::new() };
    let texts = found.as_list().unwrap_or(std::slice::from_ref(found));
    texts
        .iter()
        .filter_map(Value::as_text)
        .flat_map(|text| text.split(','))
        .map(|text| escape_word(text.trim()))
        .collect()
}

// Settings in force, and where each comes from. Secrets are hidden here, so no later code can show them.

/// A setting in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectiveSetting {
    pub name: String,
    /// Value as text; `(hidden)` for a secret.
    pub value: String,
    /// Source: a flag, a variable, a file or a profile.
    pub source: String,
    pub origin: SettingOrigin,
}

impl EffectiveSetting {
    pub fn is_flag(&self) -> bool {
        self.origin == SettingOrigin::Flag
    }

    /// Returns true for a flag of this call, or of the call that has started it.
    pub fn is_given(&self) -> bool {
        matches!(self.origin, SettingOrigin::Flag | SettingOrigin::Inherited)
    }

    /// Returns true if no other process sees this setting.
    pub fn is_transient(&self) -> bool {
        !matches!(self.origin, SettingOrigin::Stored | SettingOrigin::Default)
    }
}

/// The kind of source of a setting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SettingOrigin {
    Flag,
    /// The call that has started this one.
    Inherited,
    Environment,
    /// The configuration of Nushell.
    Shell,
    /// A configuration file or a profile.
    Stored,
    #[default]
    Default,
}

/// The description of a setting's source, and its kind.
pub(super) type SettingSource = (String, SettingOrigin);

/// Sources of the merged settings.
#[derive(Debug, Default)]
pub(super) struct SettingSources(Vec<(String, SettingSource)>);

impl SettingSources {
    /// Records the source of all settings that have none yet.
    pub(super) fn add_new(&mut self, merged: &Record, describe: impl Fn(&str) -> SettingSource) {
        for (name, _) in merged.iter() {
            if !self.0.iter().any(|(known, _)| known == name) {
                self.0.push((name.to_owned(), describe(name)));
            }
        }
    }

    pub(super) fn list_settings(&self, merged: &Record) -> Vec<EffectiveSetting> {
        let source = |name: &str| self.0.iter().find(|(known, _)| known == name).map(|(_, source)| source.clone());
        let setting = |(name, value): (&str, &Value)| {
            let value = if ["password", TOKEN].contains(&name) { "(hidden)".to_owned() } else { to_text(value) };
            let (source, origin) = source(name).unwrap_or_default();
            EffectiveSetting { name: name.to_owned(), value, source, origin }
        };
        merged.iter().map(setting).collect()
    }
}

/// Completes the list with the defaults, and puts it in the order of the flags.
pub(super) fn complete_settings(mut settings: Vec<EffectiveSetting>, profile: &Profile) -> Vec<EffectiveSetting> {
    if let Some(hosts) = settings.iter_mut().find(|setting| setting.name == "hosts") {
        hosts.value = match &profile.clone().enable_read_only_hosts().hosts {
            Some(HostsConfig::Sandbox { name }) => format!("sandbox {name}"),
            Some(HostsConfig::Members(members)) => members.keys().join(", "),
            Some(HostsConfig::StatefulSet(set)) => {
                format!("StatefulSet {}/{} in the context {}", set.kubectl.namespace, set.name, set.kubectl.context)
            }
            None => String::new(),
        };
    }

    let mut defaults = Vec::new();
    if profile.assumed {
        defaults.push(("endpoints", profile.endpoints.iter().join(", ")));
    }
    if profile.lacks_password {
        defaults.push(("password", "(missing)".to_owned()));
    }
    defaults.push(("timeout", ElapsedTime::from(profile.limits.for_request()).to_string()));
    defaults.push(("connect_timeout", ElapsedTime::from(profile.limits.for_connecting()).to_string()));
    for (name, value) in defaults {
        if !settings.iter().any(|setting| setting.name == name) {
            settings.push(EffectiveSetting {
                name: name.to_owned(),
                value,
                source: "the default".to_owned(),
                origin: SettingOrigin::Default,
            });
        }
    }

    let params = super::ConnectionSettings::PARAMS;
    settings.sort_by_key(|setting| params.iter().position(|param| param.name == setting.name).unwrap_or(params.len()));
    settings
}

fn to_text(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Elapsed(span) => ElapsedTime(*span).to_string(),
        Value::List(items) => items.iter().map(to_text).join(", "),
        Value::Record(fields) => fields.iter().map(|(name, value)| format!("{name}: {}", to_text(value))).join(", "),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_of_all_sources_are_described() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let write = |path: &str, text: &str| {
            let path = home.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(".config/etcdsh/config.toml", "[profiles.prod]\nendpoints = \"a:1,b:1\"\n[profiles.odd]\nendpoint = 1\n");
        write(".local/state/etcdsh/sandbox/test/profile.toml", "endpoints = [\"https://127.0.0.1:1\"]\n");
        let shell = ProfileSummary { name: "prod".into(), endpoints: vec![], source: "shell".into(), error: None };
        let all = describe_profiles(&[shell], &dirs).unwrap();
        let rows: Vec<_> = all.iter().map(|p| (p.name.as_str(), p.endpoints.len(), p.error.is_some())).collect();
        assert_eq!(rows, [("odd", 0, true), ("prod", 0, false), ("test", 1, false)]);
    }
}
