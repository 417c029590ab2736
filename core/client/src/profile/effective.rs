//! Settings in force, and where each comes from. Secrets are hidden here, so no later code can show them.

use super::hosts::HostsConfig;
use super::{DEFAULT_CONNECT_TIMEOUT, DEFAULT_TIMEOUT, Profile, user};
use crate::args::Args;
use crate::units::ElapsedTime;
use crate::value::{Record, Value};

/// A setting in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectiveSetting {
    /// Name of the setting.
    pub name: String,
    /// Value as text; `(hidden)` for a secret.
    pub value: String,
    /// Source: a flag, a variable, a file or a profile.
    pub source: String,
}

/// Sources of the merged settings.
#[derive(Debug, Default)]
pub(super) struct SettingSources(Vec<(String, String)>);

impl SettingSources {
    /// Records the source of all settings that have none yet.
    pub(super) fn add_new(&mut self, merged: &Record, describe: impl Fn(&str) -> String) {
        for (name, _) in merged.iter() {
            if !self.0.iter().any(|(known, _)| known == name) {
                self.0.push((name.to_owned(), describe(name)));
            }
        }
    }

    /// Lists the settings with their sources.
    pub(super) fn list_settings(&self, merged: &Record) -> Vec<EffectiveSetting> {
        let source = |name: &str| self.0.iter().find(|(known, _)| known == name).map(|(_, source)| source.clone());
        let setting = |(name, value): (&str, &Value)| {
            let value = if ["password", user::TOKEN].contains(&name) { "(hidden)".to_owned() } else { to_text(value) };
            EffectiveSetting { name: name.to_owned(), value, source: source(name).unwrap_or_default() }
        };
        merged.iter().map(setting).collect()
    }
}

/// Completes the list with the defaults, and puts it in the order of the flags.
pub(super) fn complete_settings(mut settings: Vec<EffectiveSetting>, profile: &Profile) -> Vec<EffectiveSetting> {
    if let Some(hosts) = settings.iter_mut().find(|setting| setting.name == "hosts") {
        hosts.value = match &profile.hosts {
            Some(HostsConfig::Sandbox { name }) => format!("sandbox {name}"),
            Some(HostsConfig::Members(members)) => members.keys().cloned().collect::<Vec<_>>().join(", "),
            None => String::new(),
        };
    }
    let endpoints = profile.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let defaults = [
        ("endpoints", endpoints, profile.assumed),
        ("password", "(missing)".to_owned(), profile.lacks_password),
        ("timeout", ElapsedTime::from(DEFAULT_TIMEOUT).to_string(), true),
        ("connect_timeout", ElapsedTime::from(DEFAULT_CONNECT_TIMEOUT).to_string(), true),
    ];
    for (name, value, applies) in defaults {
        if applies && !settings.iter().any(|setting| setting.name == name) {
            settings.push(EffectiveSetting { name: name.to_owned(), value, source: "the default".to_owned() });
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
        Value::List(items) => items.iter().map(to_text).collect::<Vec<_>>().join(", "),
        Value::Record(fields) => {
            let field = |(name, value): (&str, &Value)| format!("{name}: {}", to_text(value));
            fields.iter().map(field).collect::<Vec<_>>().join(", ")
        }
        _ => String::new(),
    }
}
