//! Merging of setting layers into one profile.

use std::path::{Path, PathBuf};

use unicode_normalization::UnicodeNormalization;

use super::effective::{SettingSources, complete_settings};
use super::endpoint_override::settings_for_endpoints;
use super::env::TransportSwitches;
use super::monitoring::{BACKUPS, METRICS, read_backups, read_metrics};
use super::summary::summarize_layer;
use super::{
    ConnectionSettings, DEFAULT_CONNECT_TIMEOUT, DEFAULT_TIMEOUT, DnsDiscovery, Profile, ProfileError, TlsSettings,
    env, hosts, user,
};
use crate::args::{Args, BadArgument, complete_args};
use crate::caller_dirs::CallerDirs;
use crate::endpoint::{Endpoint, with_absolute_sockets};
use crate::error::{Error, ErrorInfo, Result, find_similar_name};
use crate::text_file::read_text;
use crate::units::ElapsedTime;
use crate::value::{Record, Value};

/// Layers of connection settings of one call.
pub struct SettingLayers<'a> {
    /// Flags of the call.
    pub flags: Record,
    /// Lookup of the caller's environment variables.
    pub env: &'a dyn Fn(&str) -> Option<String>,
    /// Configuration in the shell, including its `profiles`.
    pub shell: Option<Record>,
}

/// Merges all layers into the effective profile.
///
/// The order is: flags of the call, environment, the shell's configuration, `config.toml`. The first layer that selects a profile
/// is the last one read, so `--profile sandbox` never reaches a production cluster named in an exported variable.
/// `hosts` applies only to endpoints of the same layer or of a less local one.
///
/// # Errors
/// A setting is unknown or invalid, or the profile does not exist. The error names the layer.
pub fn resolve_profile(layers: SettingLayers<'_>, places: &CallerDirs) -> Result<Profile> {
    let (mut merged, mut name, mut switches) = (Record::new(), None, TransportSwitches::default());
    let mut sources = SettingSources::default();
    let path = places.config_file();
    let file = read_file(&path)?;
    let shell = layers.shell.unwrap_or_default();
    for layer in [SettingLayer::Flags, SettingLayer::Environment, SettingLayer::Shell, SettingLayer::File(&path)] {
        let settings = match layer {
            SettingLayer::Flags => layers.flags.clone(),
            SettingLayer::Environment => {
                let (settings, found) = env::read_environment(layers.env)?;
                switches = found;
                settings
            }
            SettingLayer::Shell => without_profiles(&shell),
            _ => without_profiles(&file),
        };
        let mut settings = normalize_layer(settings, layer, places)?;
        let chosen = settings.get("profile").and_then(Value::as_text).map(normalize_name);
        let own: Vec<String> = settings.iter().map(|(name, _)| name.to_owned()).collect();
        if let Some(chosen) = &chosen {
            fill_missing(
                &mut settings,
                normalize_layer(load_profile(chosen, &shell, &file, places)?, SettingLayer::Profile(chosen), places)?,
            );
        }
        let overrides_endpoints = has_endpoints(&merged);
        if overrides_endpoints {
            settings = settings_for_endpoints(merged.get("endpoints").unwrap_or(&Value::Null), settings);
        }
        fill_missing(&mut merged, settings);
        sources.add_new(&merged, |name| match &chosen {
            Some(chosen) if !own.iter().any(|own| own == name) => SettingLayer::Profile(chosen).name_source(name),
            _ => layer.name_source(name),
        });
        if chosen.is_some() {
            name = chosen.filter(|_| !overrides_endpoints);
            break;
        }
    }
    user::apply_password_variable(&mut merged, (layers.env)(env::PASSWORD));
    sources.add_new(&merged, |_| format!("the variable {}", env::PASSWORD));
    let settings = sources.list_settings(&merged);
    let mut profile = build_profile(merged, name, switches)?;
    profile.settings = complete_settings(settings, &profile);
    profile.shell_profiles = summarize_layer(&shell, &SettingLayer::Shell.name_source("profiles"), places);
    Ok(profile)
}

/// Returns true if the settings name endpoints or DNS records.
fn has_endpoints(settings: &Record) -> bool {
    ["endpoints", "discovery_srv"].iter().any(|name| settings.get(name).is_some())
}

/// Adds settings that are not set yet.
fn fill_missing(settings: &mut Record, mut more: Record) {
    if has_endpoints(settings) {
        for name in ["endpoints", "discovery_srv", "discovery_srv_name"] {
            more.remove(name);
        }
    }
    for (key, value) in user::without_other_password(settings, more) {
        if settings.get(&key).is_none() && value != Value::Null {
            settings.insert(key, value);
        }
    }
}

/// Returns the names of all profiles, including those of sandboxes.
///
/// # Errors
/// `config.toml` cannot be read.
pub fn profile_names(shell: Option<&Record>, places: &CallerDirs) -> Result<Vec<String>> {
    let file = read_file(&places.config_file())?;
    let mut names: Vec<String> = Vec::new();
    for layer in [shell.unwrap_or(&Record::new()), &file] {
        if let Some(Value::Record(profiles)) = layer.get("profiles") {
            names.extend(profiles.iter().map(|(name, _)| normalize_name(name)));
        }
    }
    if let Ok(folders) = std::fs::read_dir(places.sandbox_dir()) {
        let with_profile = folders.flatten().filter(|folder| folder.path().join(SANDBOX_PROFILE).is_file());
        names.extend(with_profile.map(|folder| folder.file_name().to_string_lossy().into_owned()));
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// Name of the profile file in a sandbox's folder.
pub const SANDBOX_PROFILE: &str = "profile.toml";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SettingLayer<'a> {
    Flags,
    Environment,
    Shell,
    File(&'a Path),
    Profile(&'a str),
}

impl SettingLayer<'_> {
    /// Names the source of a setting.
    fn name_source(self, setting: &str) -> String {
        self.describe_source(Some(setting)).unwrap_or_else(|| "a flag".to_owned())
    }

    /// Describes the source of a setting; `None` for a flag.
    fn describe_source(self, setting: Option<&str>) -> Option<String> {
        Some(match self {
            SettingLayer::Flags => return None,
            SettingLayer::Environment => format!("the variable {}", env::find_variable(setting).unwrap_or("ETCDCTL_*")),
            SettingLayer::Shell => "$env.config.plugins.etcd".to_owned(),
            SettingLayer::File(path) => path.display().to_string(),
            SettingLayer::Profile(name) => format!("the profile {name:?}"),
        })
    }
}

fn without_profiles(layer: &Record) -> Record {
    layer.iter().filter(|(name, _)| *name != "profiles").map(|(n, v)| (n.to_owned(), v.clone())).collect()
}

/// Normalizes accented letters, which can be one character or two.
pub(super) fn normalize_name(name: &str) -> String {
    name.nfc().collect()
}

/// Finds a profile by its normalized name.
fn load_profile(name: &str, shell: &Record, file: &Record, places: &CallerDirs) -> Result<Record> {
    for layer in [shell, file] {
        let profiles = layer.get("profiles").and_then(Value::as_record);
        let found = profiles.and_then(|profiles| profiles.iter().find(|(known, _)| normalize_name(known) == name));
        match found {
            Some((_, Value::Record(profile))) => return Ok(profile.clone()),
            Some((_, other)) => {
                return Err(ProfileError::NotARecord { name: name.to_owned(), found: other.type_name() }.into());
            }
            None => {}
        }
    }
    // The name becomes part of a path, so it must be a valid sandbox name.
    if is_valid_sandbox_name(name) {
        let path = places.sandbox_dir().join(name).join(SANDBOX_PROFILE);
        if path.is_file() {
            return read_file(&path);
        }
    }
    let (known, file) = (profile_names(Some(shell), places)?, places.config_file());
    let suggestion = find_similar_name(name, &known.iter().map(String::as_str).collect::<Vec<_>>());
    Err(ProfileError::ProfileNotFound { name: name.to_owned(), suggestion, known: known.join(", "), file }.into())
}

/// Returns whether a text can be the name of a sandbox or of its member. It becomes part of a path.
pub fn is_valid_sandbox_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

pub(super) fn read_file(path: &Path) -> Result<Record> {
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Record::new()),
        Err(source) => return Err(ProfileError::Unreadable { path: path.to_owned(), source }.into()),
    };
    // The parser's full message quotes the line, which may contain a password. Only the line number is reported.
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().map_or(1, |span| text.get(..span.start).unwrap_or_default().lines().count().max(1));
        Error::from(ProfileError::NotToml { path: path.to_owned(), line, problem: error.message().to_owned() })
    })?;
    let folder = path.parent().unwrap_or(Path::new("/"));
    Ok(table.into_iter().map(|(name, value)| (name.clone(), from_toml(&name, value, folder))).collect())
}

/// Converts a TOML value. Paths are relative to the file's folder.
fn from_toml(name: &str, value: toml::Value, folder: &Path) -> Value {
    let is_path = name == BACKUPS
        || ConnectionSettings::PARAMS.iter().any(|param| param.name == name && param.kind == crate::args::Kind::Path);
    match value {
        toml::Value::String(text) if is_path && !text.starts_with('~') => {
            Value::Text(folder.join(text).to_string_lossy().into_owned())
        }
        toml::Value::String(text) => Value::Text(text),
        toml::Value::Integer(number) => Value::Int(number),
        toml::Value::Float(number) => Value::Float(number),
        toml::Value::Boolean(flag) => Value::Bool(flag),
        toml::Value::Datetime(time) => Value::Text(time.to_string()),
        toml::Value::Array(items) => Value::List(items.into_iter().map(|item| from_toml(name, item, folder)).collect()),
        toml::Value::Table(fields) => {
            Value::Record(fields.into_iter().map(|(name, v)| (name.clone(), from_toml(&name, v, folder))).collect())
        }
    }
}

/// Checks one layer and makes its paths absolute. Errors name the layer.
pub(super) fn normalize_layer(mut layer: Record, which: SettingLayer<'_>, places: &CallerDirs) -> Result<Record> {
    let secrets = ["password", user::TOKEN].map(|name| (name, layer.remove(name)));
    let [hosts, backups, metrics] =
        ["hosts", BACKUPS, METRICS].map(|name| layer.remove(name).filter(|value| *value != Value::Null));
    let set_names: Vec<String> =
        layer.iter().filter(|(_, v)| **v != Value::Null).map(|(name, _)| name.to_owned()).collect();
    let whole = complete_args(&[ConnectionSettings::PARAMS], layer, &|path| places.absolute_path(path))
        .map_err(|e| e.in_layer(which))?;
    let settings = ConnectionSettings::read(whole.clone()).map_err(|error| error.in_layer(which))?;
    check_settings(&settings).map_err(|error| error.in_layer(which))?;
    let mut kept: Record = whole.into_iter().filter(|(name, _)| set_names.iter().any(|g| g == name)).collect();
    for (name, secret) in secrets {
        match secret {
            None | Some(Value::Null) => {}
            Some(Value::Text(text)) => kept.insert(name, Value::Text(text)),
            Some(_) => return Err(BadArgument::invalid(name, "should be text", "put it in quotes").in_layer(which)),
        }
    }
    user::keep_one_password(&mut kept);
    if let Some(endpoints) = kept.get("endpoints") {
        let absolute = |entry: &Value| match entry {
            Value::Text(list) => Value::Text(with_absolute_sockets(list, |path| places.absolute_path(path))),
            other => other.clone(),
        };
        let endpoints = match endpoints {
            Value::List(entries) => Value::List(entries.iter().map(absolute).collect()),
            entry => absolute(entry),
        };
        kept.insert("endpoints", endpoints);
    }
    if let Some(hosts) = hosts {
        // The profile's name, the default for `sandbox`, is known only after all layers are merged.
        hosts::read_hosts(&hosts, Some("")).map_err(|(part, error)| error.in_part(&part, which))?;
        kept.insert("hosts", hosts);
    }
    if let Some(backups) = backups {
        let folder = read_backups(&backups, &|path| places.absolute_path(path)).map_err(|e| e.in_layer(which))?;
        kept.insert(BACKUPS, Value::Text(folder.to_string_lossy().into_owned()));
    }
    if let Some(metrics) = metrics {
        read_metrics(&metrics).map_err(|error| error.in_layer(which))?;
        kept.insert(METRICS, metrics);
    }
    Ok(kept)
}

/// Checks endpoints and timeouts beyond their types.
fn check_settings(settings: &ConnectionSettings) -> Result<(), BadArgument> {
    Endpoint::parse_list(&settings.endpoints, false)?;
    for (span, name) in [(settings.timeout, "timeout"), (settings.connect_timeout, "connect_timeout")] {
        if span.is_some_and(|ElapsedTime(nanoseconds)| nanoseconds <= 0) {
            return Err(BadArgument::invalid(name, "must be greater than 0", "use a duration such as \"5s\""));
        }
    }
    Ok(())
}

trait LayerContext {
    /// Adds the layer of the setting.
    fn in_layer(self, layer: SettingLayer<'_>) -> Error;

    /// Adds the layer and the path within a nested setting.
    fn in_part(self, part: &str, layer: SettingLayer<'_>) -> Error;
}

impl LayerContext for BadArgument {
    fn in_layer(self, layer: SettingLayer<'_>) -> Error {
        // An error in a flag points at the flag itself.
        let Some(place) = layer.describe_source(self.argument_name()) else { return self.into() };
        ProfileError::InvalidLayer { place, source: self }.into()
    }

    fn in_part(self, part: &str, layer: SettingLayer<'_>) -> Error {
        let place = layer
            .describe_source(self.argument_name())
            .map_or_else(|| part.to_owned(), |place| format!("{part} in {place}"));
        ProfileError::InvalidLayer { place, source: self }.into()
    }
}

fn build_profile(mut merged: Record, name: Option<String>, switches: TransportSwitches) -> Result<Profile> {
    let password = merged.remove("password");
    let token = user::read_token(merged.remove(user::TOKEN))?;
    let hosts = merged.remove("hosts");
    let backups = merged.remove(BACKUPS).and_then(|folder| folder.as_text().map(PathBuf::from));
    let metrics = merged.remove(METRICS).map(|metrics| read_metrics(&metrics)).transpose()?.unwrap_or_default();
    let whole = complete_args(&[ConnectionSettings::PARAMS], merged, &|path| PathBuf::from(path))?;
    let settings = ConnectionSettings::read(whole)?;
    let ConnectionSettings {
        endpoints, cacert, cert, key, server_name, tls_pin, user, password_file, cluster_id, ..
    } = settings;
    let tls = TlsSettings { cacert, cert, key, server_name, pin: tls_pin, by_default: switches.tls_by_default };
    let mut parsed = Endpoint::parse_list(&endpoints, tls.is_set())?;
    let discovery = settings.discovery_srv.map(|domain| DnsDiscovery {
        domain,
        service_name: settings.discovery_srv_name,
        insecure: switches.insecure_discovery,
        server: None,
    });
    let hosts = hosts.map(|hosts| hosts::read_hosts(&hosts, name.as_deref())).transpose();
    let hosts = hosts.map_err(|(part, error)| error.in_part(&part, SettingLayer::Flags))?;
    let assumed = parsed.is_empty() && discovery.is_none();
    if assumed {
        parsed.push(Endpoint::parse("127.0.0.1:2379", tls.is_set())?);
    }
    let span = |span: Option<ElapsedTime>, default| span.map_or(default, ElapsedTime::to_duration);
    Ok(Profile {
        name,
        endpoints: parsed,
        discovery,
        token,
        allow_plaintext_credentials: settings.allow_plaintext_credentials,
        wants_no_verify: switches.skips_verify,
        lacks_password: user.is_some() && password.is_none() && password_file.is_none(),
        user: user::read_credentials(user, password, password_file.as_deref())?,
        tls,
        cluster_id,
        timeout: span(settings.timeout, DEFAULT_TIMEOUT),
        connect_timeout: span(settings.connect_timeout, DEFAULT_CONNECT_TIMEOUT),
        assumed,
        hosts,
        backups,
        metrics,
        settings: Vec::new(),
        shell_profiles: Vec::new(),
    })
}

#[cfg(test)]
mod tests;
