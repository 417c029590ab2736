//! Reads the layers of settings, and merges them into one profile: flags, the call around this one, environment
//! variables, the shell, and the `config.toml` of the user and of the system.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use unicode_normalization::UnicodeNormalization;

use super::backups::{self, CLUSTER_SETTINGS, INHERITED_SETTINGS, STORES};
use super::inheritance::{Inheritance, PROFILE_VARIABLE};
use super::summary::{SettingOrigin, SettingSource, SettingSources, complete_settings, summarize_layer};
use super::{
    ConnectionSettings, DefaultLimit, DnsDiscovery, EffectiveSetting, Profile, SecretText, ShellConfig, TimeLimits,
    TlsSettings, UserCredentials, hosts,
};
use crate::args::{Args, BadArgument, complete_args};
use crate::caller_dirs::{CallerDirs, is_bucket_url};
use crate::endpoint::{Endpoint, with_absolute_sockets};
use crate::error::{Error, ErrorInfo, Result, find_similar_name};
use crate::format::encryption::is_key;
use crate::text_file::{read_secret, read_text_up_to};
use crate::units::ElapsedTime;
use crate::value::{Record, Value};

/// Layers of connection settings of one call.
pub struct SettingLayers<'a> {
    pub flags: Record,
    /// Lookup of the caller's environment variables.
    pub env: &'a dyn Fn(&str) -> Option<String>,
    /// Configuration in the shell, including its `profiles`.
    pub shell: Option<Record>,
}

/// Merges all layers into the effective profile.
///
/// The order is: flags of the call, those of the call that has started it, environment, the shell's configuration, the
/// files. The first layer that selects a profile is the last one read, so `--profile sandbox` never reaches a
/// production cluster named in an exported variable. `hosts` applies only to endpoints of the same layer or of a less
/// local one.
///
/// # Errors
/// A setting is unknown or invalid, or the profile does not exist. The error names the layer.
pub fn resolve_profile(layers: SettingLayers<'_>, dirs: &CallerDirs) -> Result<Profile> {
    resolve_with_files(layers, &read_config_files(dirs)?, dirs)
}

/// The profiles that a call can name. The files are read once for all of them.
pub struct KnownProfiles<'a> {
    layers: SettingLayers<'a>,
    files: Vec<(PathBuf, Record)>,
    dirs: &'a CallerDirs,
    /// Their names, sorted.
    pub names: Vec<String>,
}

impl<'a> KnownProfiles<'a> {
    /// Reads the profiles.
    ///
    /// # Errors
    /// `config.toml` cannot be read, or a flag is invalid.
    pub fn load(layers: SettingLayers<'a>, dirs: &'a CallerDirs) -> Result<Self> {
        normalize_layer(layers.flags.clone(), SettingLayer::Flags, dirs)?;
        let names = profile_names(layers.shell.as_ref(), dirs)?;
        Ok(KnownProfiles { layers, files: read_config_files(dirs)?, dirs, names })
    }

    /// Returns the labels of a profile, even if its other settings are invalid.
    pub fn find_labels(&self, name: &str) -> Option<BTreeMap<String, String>> {
        let settings = load_profile(name, self.layers.shell.as_ref().unwrap_or(&Record::new()), &self.files, self.dirs);
        let Some(labels) = settings.ok()?.remove("labels") else { return Some(BTreeMap::new()) };
        labels.as_record()?.iter().map(|(name, value)| Some((name.to_owned(), value.as_text()?.to_owned()))).collect()
    }

    /// Merges the flags with one profile.
    ///
    /// # Errors
    /// A setting of the profile is unknown or invalid.
    pub fn resolve(&self, name: &str) -> Result<Profile> {
        let mut flags = self.layers.flags.clone();
        flags.insert("profile", name);

        // Pass on only this profile; otherwise every profile would get a summary of all the others.
        let profiles = self.layers.shell.as_ref().and_then(|shell| shell.get("profiles")?.as_record());
        let own = profiles.into_iter().flat_map(Record::iter).filter(|(known, _)| normalize_name(known) == name);
        let own = Value::Record(own.map(|(known, settings)| (known.to_owned(), settings.clone())).collect());
        let mut shell = self.layers.shell.as_ref().map(|shell| select_settings(shell, |name| name != "profiles"));
        if let Some(shell) = &mut shell {
            shell.insert("profiles", own);
        }

        resolve_with_files(SettingLayers { flags, env: self.layers.env, shell }, &self.files, self.dirs)
    }
}

pub(super) fn resolve_with_files(
    layers: SettingLayers<'_>,
    files: &[(PathBuf, Record)],
    dirs: &CallerDirs,
) -> Result<Profile> {
    let mut merged = Record::new();
    let mut name = None;
    let mut switches = TransportSwitches::default();
    let mut sources = SettingSources::default();

    let shell_config = ShellConfig(layers.shell.clone());
    let shell = layers.shell.unwrap_or_default();
    let mut inheritance = Inheritance::default();
    let stored = std::iter::once((SettingLayer::Shell, &shell));
    let stored = stored.chain(files.iter().map(|(path, file)| (SettingLayer::File(path), file)));
    // Variables have no record yet: they are read in the loop, and only if the flags select no profile.
    let given = [SettingLayer::Flags, SettingLayer::Inherited, SettingLayer::Environment];
    let given = given.map(|layer| (layer, &layers.flags));
    for (layer, settings) in given.into_iter().chain(stored.clone()) {
        let settings = match layer {
            SettingLayer::Flags => settings.clone(),
            SettingLayer::Inherited => {
                inheritance = Inheritance::read(layers.env, has_endpoints(&merged))?;
                inheritance.take_settings(shell_config.0.is_some(), has_endpoints(&merged))?
            }
            SettingLayer::Environment => {
                let (settings, found) = read_environment(&|name| inheritance.read_variable(layers.env, name))?;
                switches = found;
                settings
            }
            SettingLayer::Shell => select_settings(settings, |name| name != "profiles"),
            _ => select_settings(settings, |name| !["profiles", STORES].contains(&name)),
        };
        let mut settings = normalize_layer(settings, layer, dirs)?;

        let chosen = settings.get("profile").and_then(Value::as_text).map(normalize_name);
        let names_in_layer: Vec<String> = settings.iter().map(|(name, _)| name.to_owned()).collect();
        if let Some(chosen) = &chosen {
            let of_profile = load_profile(chosen, &shell, files, dirs)?;
            fill_missing(&mut settings, normalize_layer(of_profile, SettingLayer::Profile(chosen), dirs)?);
        }

        let overrides_endpoints = has_endpoints(&merged);
        if overrides_endpoints {
            settings = settings_for_endpoints(merged.get("endpoints").unwrap_or(&Value::Null), settings);
        }
        fill_missing(&mut merged, settings);
        sources.add_new(&merged, |name| match &chosen {
            Some(chosen) if !names_in_layer.iter().any(|given| given == name) => {
                SettingLayer::Profile(chosen).name_source(name)
            }
            _ => layer.name_source(name),
        });

        if chosen.is_some() {
            // With other endpoints, the call may reach another cluster than the one that the profile names.
            if !overrides_endpoints {
                name = chosen;
            }
            break;
        }
    }

    // Some settings also come from the layers after the one that has selected a profile.
    for (layer, settings) in stored {
        let inherited = select_settings(settings, |name| INHERITED_SETTINGS.contains(&name));
        fill_missing(&mut merged, normalize_layer(inherited, layer, dirs)?);
        sources.add_new(&merged, |name| layer.name_source(name));
    }
    apply_password_variable(&mut merged, (layers.env)(PASSWORD));
    sources.add_new(&merged, |_| (format!("the variable {PASSWORD}"), SettingOrigin::Environment));

    let settings = sources.list_settings(&merged);
    let mut profile = build_profile(merged, name, switches)?;
    if let Some(hosts::HostsConfig::StatefulSet(set)) = &mut profile.hosts {
        set.kubectl.set_caller(dirs, profile.limits);
        set.forwards = crate::kubectl::PodForwards::share(&set.kubectl);
    }
    profile.allows_discovery = !profile.tls.is_set() && are_all_general(&settings);
    profile.settings = complete_settings(settings, &profile);
    if profile.was_given("cluster_id") {
        profile.chosen_cluster = profile.cluster_id;
    }
    profile.shell_profiles = summarize_layer(&shell, &SettingLayer::Shell.name_source("profiles").0, dirs);
    profile.shell_config = shell_config;
    Ok(profile)
}

/// Returns true if no setting describes a particular cluster.
fn are_all_general(settings: &[EffectiveSetting]) -> bool {
    // A cluster with authentication needs `--user`. Credentials from elsewhere are meant for the default endpoint.
    let has_user_flag = settings.iter().any(|setting| setting.name == "user" && setting.is_given());
    settings.iter().all(|setting| match setting.name.as_str() {
        "timeout" | "connect_timeout" | "allow_plaintext_credentials" => true,
        "user" | "password" | "password_file" => has_user_flag,
        name => INHERITED_SETTINGS.contains(&name),
    })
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

    for (key, value) in without_other_password(settings, more) {
        if settings.get(&key).is_none() && value != Value::Null {
            settings.insert(key, value);
        }
    }
}

/// Returns the names of all profiles, including those of sandboxes.
///
/// # Errors
/// `config.toml` cannot be read.
pub fn profile_names(shell: Option<&Record>, dirs: &CallerDirs) -> Result<Vec<String>> {
    let files = read_config_files(dirs)?;
    let mut names: Vec<String> = Vec::new();
    for layer in shell.into_iter().chain(files.iter().map(|(_, file)| file)) {
        if let Some(Value::Record(profiles)) = layer.get("profiles") {
            names.extend(profiles.iter().map(|(name, _)| normalize_name(name)));
        }
    }

    if let Ok(directories) = std::fs::read_dir(dirs.sandbox_dir()) {
        let with_profile = directories.flatten().filter(|directory| directory.path().join(SANDBOX_PROFILE).is_file());
        names.extend(with_profile.map(|directory| directory.file_name().to_string_lossy().into_owned()));
    }

    names.sort();
    names.dedup();
    Ok(names)
}

/// Name of the profile file in a sandbox's directory.
pub const SANDBOX_PROFILE: &str = "profile.toml";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SettingLayer<'a> {
    Flags,
    Inherited,
    Environment,
    Shell,
    File(&'a Path),
    Profile(&'a str),
}

impl SettingLayer<'_> {
    fn name_source(self, setting: &str) -> SettingSource {
        let origin = match self {
            SettingLayer::Flags => SettingOrigin::Flag,
            SettingLayer::Inherited => SettingOrigin::Inherited,
            SettingLayer::Environment => SettingOrigin::Environment,
            SettingLayer::Shell => SettingOrigin::Shell,
            SettingLayer::File(_) | SettingLayer::Profile(_) => SettingOrigin::Stored,
        };
        (self.describe_source(Some(setting)).unwrap_or_else(|| "a flag".to_owned()), origin)
    }

    /// Describes the source of a setting; `None` for a flag.
    fn describe_source(self, setting: Option<&str>) -> Option<String> {
        Some(match self {
            SettingLayer::Flags => return None,
            SettingLayer::Inherited => "the call that has started this one".to_owned(),
            SettingLayer::Environment => format!("the variable {}", find_variable(setting).unwrap_or("ETCDCTL_*")),
            SettingLayer::Shell => "$env.config.plugins.etcd".to_owned(),
            SettingLayer::File(path) => path.display().to_string(),
            SettingLayer::Profile(name) => format!("the profile {name:?}"),
        })
    }
}

fn select_settings(layer: &Record, is_wanted: impl Fn(&str) -> bool) -> Record {
    layer.iter().filter(|(name, _)| is_wanted(name)).map(|(name, value)| (name.to_owned(), value.clone())).collect()
}

/// Normalizes accented letters, which can be one character or two.
pub fn normalize_name(name: &str) -> String {
    name.nfc().collect()
}

/// Finds a profile by its normalized name.
fn load_profile(name: &str, shell: &Record, files: &[(PathBuf, Record)], dirs: &CallerDirs) -> Result<Record> {
    for layer in std::iter::once(shell).chain(files.iter().map(|(_, file)| file)) {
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
        let path = dirs.sandbox_dir().join(name).join(SANDBOX_PROFILE);
        if path.is_file() {
            return read_file(&path);
        }
    }

    // The profile may be in a file that this user cannot read.
    read_file(&dirs.system_config)?;
    let known = profile_names(Some(shell), dirs)?;
    let file = dirs.config_file();
    let suggestion = find_similar_name(name, &known.iter().map(String::as_str).collect::<Vec<_>>());
    Err(ProfileError::ProfileNotFound { name: name.to_owned(), suggestion, known: known.join(", "), file }.into())
}

/// Returns whether a string can be the name of a sandbox or of its member. It becomes part of a path.
pub fn is_valid_sandbox_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 64
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.'))
}

/// Reads the user's file, then the system's. The latter is skipped if only root or a service may read it.
pub fn read_config_files(dirs: &CallerDirs) -> Result<Vec<(PathBuf, Record)>> {
    let mut paths = vec![dirs.config_file()];
    let is_denied =
        std::fs::File::open(&dirs.system_config).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if !is_denied {
        paths.push(dirs.system_config.clone());
    }
    paths.into_iter().map(|path| Ok((path.clone(), read_file(&path)?))).collect()
}

const MAX_CONFIG_MIB: u64 = 16;

pub(super) fn read_file(path: &Path) -> Result<Record> {
    let text = match read_text_up_to(path, MAX_CONFIG_MIB) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Record::new()),
        Err(source) => return Err(ProfileError::Unreadable { path: path.to_owned(), source }.into()),
    };
    parse_file(path, &text)
}

pub(super) fn parse_file(path: &Path, text: &str) -> Result<Record> {
    // The parser's full message quotes the line, which may contain a password. Only the line number is reported.
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().map_or(1, |span| text.get(..span.start).unwrap_or_default().split('\n').count());
        let problem = if text.lines().nth(line - 1).is_some_and(|content| content.contains('\u{a0}')) {
            "the line has a no-break space (U+00A0) in place of a space"
        } else {
            error.message()
        };
        Error::from(ProfileError::NotToml { path: path.to_owned(), line, problem: problem.to_owned() })
    })?;

    let directory = path.parent().unwrap_or(Path::new("/"));
    Ok(table.into_iter().map(|(name, value)| (name.clone(), from_toml(&name, value, directory))).collect())
}

/// Converts a TOML value. Paths are relative to the file's directory.
fn from_toml(name: &str, value: toml::Value, directory: &Path) -> Value {
    let is_path = [BACKUPS, "backups_also", "encrypt_to", "identity", "sse_customer_key_file"].contains(&name)
        || ConnectionSettings::PARAMS.iter().any(|param| param.name == name && param.kind == crate::args::Kind::Path);
    match value {
        toml::Value::String(text)
            if is_path && !text.starts_with('~') && !is_key(&text) && !is_bucket_url(text.as_ref()) =>
        {
            Value::Text(directory.join(text).to_string_lossy().into_owned())
        }
        toml::Value::String(text) => Value::Text(text),
        toml::Value::Integer(number) => Value::Int(number),
        toml::Value::Float(number) => Value::Float(number),
        toml::Value::Boolean(flag) => Value::Bool(flag),
        toml::Value::Datetime(time) => Value::Text(time.to_string()),
        toml::Value::Array(items) => {
            Value::List(items.into_iter().map(|item| from_toml(name, item, directory)).collect())
        }
        // A label may have the name of a setting.
        toml::Value::Table(labels) if name == "labels" && labels.values().all(toml::Value::is_str) => {
            Value::Record(labels.into_iter().map(|(name, text)| (name, from_toml("", text, directory))).collect())
        }
        toml::Value::Table(fields) => Value::Record(
            fields.into_iter().map(|(name, value)| (name.clone(), from_toml(&name, value, directory))).collect(),
        ),
    }
}

/// Checks one layer and makes its paths absolute. Errors name the layer.
pub(super) fn normalize_layer(mut layer: Record, which: SettingLayer<'_>, dirs: &CallerDirs) -> Result<Record> {
    // The settings that are no parameters are taken out, and checked on their own.
    let maintenance = backups::take_settings(&mut layer, which, dirs)?;
    let secrets = ["password", TOKEN].map(|name| (name, layer.remove(name)));
    let [hosts, backups, metrics] =
        ["hosts", BACKUPS, METRICS].map(|name| layer.remove(name).filter(|value| *value != Value::Null));

    // A default must not hide the value of a less local layer.
    let set_names: Vec<String> =
        layer.iter().filter(|(_, value)| **value != Value::Null).map(|(name, _)| name.to_owned()).collect();
    let whole = complete_args(&[ConnectionSettings::PARAMS], layer, &|path| dirs.absolute_path(path))
        .map_err(|error| error.in_layer(which))?;
    let settings = ConnectionSettings::read(whole.clone()).map_err(|error| error.in_layer(which))?;
    check_settings(&settings).map_err(|error| error.in_layer(which))?;
    let mut kept: Record = whole.into_iter().filter(|(name, _)| set_names.iter().any(|given| given == name)).collect();

    for (name, secret) in secrets {
        match secret {
            None | Some(Value::Null) => {}
            Some(Value::Text(text)) => kept.insert(name, Value::Text(text)),
            Some(_) => {
                return Err(BadArgument::invalid(name, "should be a string", "put the value in quotes").in_layer(which));
            }
        }
    }
    keep_one_password(&mut kept);

    if let Some(endpoints) = kept.get("endpoints") {
        let endpoints = resolve_socket_paths(endpoints, dirs);
        kept.insert("endpoints", endpoints);
    }

    if let Some(hosts) = hosts {
        // The profile's name, the default for `sandbox`, is known only after all layers are merged.
        hosts::read_hosts(&hosts, Some("")).map_err(|(part, error)| error.in_part(&part, which))?;
        kept.insert("hosts", hosts);
    }
    if let Some(backups) = backups {
        let directory =
            read_backups(&backups, &|path| dirs.absolute_path(path)).map_err(|error| error.in_layer(which))?;
        kept.insert(BACKUPS, Value::Text(directory.to_string_lossy().into_owned()));
    }
    if let Some(metrics) = metrics {
        read_metrics(&metrics).map_err(|error| error.in_layer(which))?;
        kept.insert(METRICS, metrics);
    }
    Ok(kept.into_iter().chain(maintenance).collect())
}

/// Makes the paths of Unix sockets absolute in the setting `endpoints`, which is one entry or a list of them.
fn resolve_socket_paths(endpoints: &Value, dirs: &CallerDirs) -> Value {
    let resolve = |entry: &Value| match entry {
        Value::Text(list) => Value::Text(with_absolute_sockets(list, |path| dirs.absolute_path(path))),
        other => other.clone(),
    };
    match endpoints {
        Value::List(entries) => Value::List(entries.iter().map(resolve).collect()),
        entry => resolve(entry),
    }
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

pub(super) trait LayerContext {
    /// Adds the layer of the setting.
    fn in_layer(self, layer: SettingLayer<'_>) -> Error;

    /// Adds the layer and the path within a nested setting.
    fn in_part(self, part: &str, layer: SettingLayer<'_>) -> Error;
}

impl LayerContext for BadArgument {
    fn in_layer(self, layer: SettingLayer<'_>) -> Error {
        // An error in a flag points at the flag itself.
        let Some(origin) = layer.describe_source(self.argument_name()) else { return self.into() };
        ProfileError::InvalidLayer { origin, source: self }.into()
    }

    fn in_part(self, part: &str, layer: SettingLayer<'_>) -> Error {
        let origin = match layer.describe_source(self.argument_name()) {
            Some(origin) => format!("{origin}, under {part}"),
            None => part.to_owned(),
        };
        ProfileError::InvalidLayer { origin, source: self }.into()
    }
}

fn build_profile(mut merged: Record, name: Option<String>, switches: TransportSwitches) -> Result<Profile> {
    let maintenance = backups::start_profile(&mut merged);
    let password = merged.remove("password");
    let token = read_token(merged.remove(TOKEN))?;
    let hosts = merged.remove("hosts");
    let backups = merged.remove(BACKUPS).and_then(|directory| directory.as_text().map(PathBuf::from));
    let metrics = merged.remove(METRICS).map(|metrics| read_metrics(&metrics)).transpose()?.unwrap_or_default();

    let whole = complete_args(&[ConnectionSettings::PARAMS], merged, &|path| PathBuf::from(path))?;
    let settings = ConnectionSettings::read(whole)?;
    let ConnectionSettings {
        endpoints, cacert, cert, key, server_name, tls_pin, user, password_file, cluster_id, ..
    } = settings;
    let tls = TlsSettings {
        cacert,
        cert,
        key,
        server_name,
        pin: tls_pin,
        by_default: switches.tls_by_default,
        in_memory: BTreeMap::new(),
    };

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

    let mut limits = TimeLimits::new(
        settings.timeout.map(ElapsedTime::to_duration),
        settings.connect_timeout.map(ElapsedTime::to_duration),
    );
    if matches!(hosts, Some(hosts::HostsConfig::StatefulSet(_))) {
        // A forward passes through the API server and a kubelet, and may have to be started again.
        limits = limits.with_defaults(DefaultLimit::from_secs(10), DefaultLimit::from_secs(4));
    }

    let profile = Profile {
        name,
        endpoints: parsed,
        discovery,
        token,
        allow_plaintext_credentials: settings.allow_plaintext_credentials,
        wants_no_verify: switches.skips_verify,
        lacks_password: user.is_some() && password.is_none() && password_file.is_none(),
        user: read_credentials(user, password, password_file.as_deref())?,
        tls,
        cluster_id,
        limits,
        assumed,
        backups,
        metrics,
        ..maintenance
    };
    Ok(profile.with_hosts(hosts))
}

/// Settings that imply a cluster with TLS.
const TLS_SETTINGS: [&str; 5] = ["cacert", "cert", "key", "server_name", "tls_pin"];

/// Settings that apply only to the endpoints in the same layer.
const ENDPOINT_SETTINGS: [&str; 4] = ["hosts", "allow_plaintext_credentials", BACKUPS, METRICS];

/// Returns the settings that also apply to endpoints of a more local layer. `hosts`, `backups` and the like never do.
/// The others usually do, because users select a single member of the same cluster this way. If the endpoints have no
/// TLS but the settings imply TLS, they belong to another cluster, and only the timeouts remain.
fn settings_for_endpoints(endpoints: &Value, settings: Record) -> Record {
    let entries = endpoints.as_list().unwrap_or(std::slice::from_ref(endpoints));
    let texts: Vec<String> = entries.iter().filter_map(Value::as_text).map(str::to_owned).collect();
    let endpoints = Endpoint::parse_list(&texts, true).unwrap_or_default();
    let is_other_cluster = !endpoints.is_empty()
        && endpoints.iter().all(|endpoint| !endpoint.uses_tls())
        && TLS_SETTINGS.iter().any(|name| settings.get(name).is_some());

    let applies = |name: &str| {
        if is_other_cluster {
            name.ends_with("timeout") || INHERITED_SETTINGS.contains(&name)
        } else {
            !ENDPOINT_SETTINGS.contains(&name) && !CLUSTER_SETTINGS.contains(&name)
        }
    };
    settings.into_iter().filter(|(name, _)| applies(name)).collect()
}

/// Variable with the user's password.
pub const PASSWORD: &str = "ETCDCTL_PASSWORD";

/// Supported variables and the settings that they set.
const VARIABLES: &[(&str, &str)] = &[
    ("ETCDCTL_ENDPOINTS", "endpoints"),
    ("ETCDCTL_DISCOVERY_SRV", "discovery_srv"),
    ("ETCDCTL_DISCOVERY_SRV_NAME", "discovery_srv_name"),
    ("ETCDCTL_CACERT", "cacert"),
    ("ETCDCTL_CERT", "cert"),
    ("ETCDCTL_KEY", "key"),
    ("ETCDCTL_USER", "user"),
    (PASSWORD, "password"),
    ("ETCDCTL_AUTH_JWT_TOKEN", TOKEN),
    ("ETCDCTL_COMMAND_TIMEOUT", "timeout"),
    ("ETCDCTL_DIAL_TIMEOUT", "connect_timeout"),
];

/// Switches of etcdctl that have no setting here. They apply to the endpoints of every layer, as in etcdctl.
#[derive(Debug, Clone, Copy)]
pub(super) struct TransportSwitches {
    /// Endpoints without a scheme use TLS, even without certificate settings.
    tls_by_default: bool,
    /// `ETCDCTL_INSECURE_SKIP_TLS_VERIFY` is set.
    skips_verify: bool,
    /// DNS discovery accepts endpoints without TLS.
    insecure_discovery: bool,
}

impl Default for TransportSwitches {
    fn default() -> Self {
        TransportSwitches { tls_by_default: false, skips_verify: false, insecure_discovery: true }
    }
}

/// Reads the settings and switches from the environment.
///
/// # Errors
/// A switch is neither on nor off.
pub(super) fn read_environment(env: &dyn Fn(&str) -> Option<String>) -> Result<(Record, TransportSwitches)> {
    let read_variable = |variable: &str| env(variable).filter(|value| !value.is_empty());
    // Endpoints are often exported for etcdctl. If a profile is set too, only the profile counts.
    if let Some(profile) = read_variable(PROFILE_VARIABLE) {
        return Ok(([("profile", Value::Text(profile))].into_iter().collect(), TransportSwitches::default()));
    }

    let is_on = |variable: &'static str, default: bool| {
        read_variable(variable).map_or(Ok(default), |text| parse_bool(variable, &text))
    };
    let switches = TransportSwitches {
        tls_by_default: !is_on("ETCDCTL_INSECURE_TRANSPORT", true)?,
        skips_verify: is_on("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", false)?,
        insecure_discovery: is_on("ETCDCTL_INSECURE_DISCOVERY", true)?,
    };

    let settings =
        VARIABLES.iter().filter_map(|(variable, setting)| Some((*setting, Value::Text(read_variable(variable)?))));
    Ok((settings.collect(), switches))
}

/// Parses a switch like Go's `strconv.ParseBool`.
fn parse_bool(variable: &str, text: &str) -> Result<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => {
            let source = BadArgument::Invalid {
                name: None,
                problem: format!("is {text:?}, not true or false"),
                help: Some("set the variable to true or false, or unset it".to_owned()),
            };
            Err(ProfileError::InvalidLayer { origin: format!("the variable {variable}"), source }.into())
        }
    }
}

/// Returns the variable that sets a setting.
pub(super) fn find_variable(setting: Option<&str>) -> Option<&'static str> {
    let mut variables = VARIABLES.iter().chain([&(PROFILE_VARIABLE, "profile")]);
    variables.find(|(_, known)| Some(*known) == setting).map(|(variable, _)| *variable)
}

// User and password of a connection. The password comes from `user`, a file or `ETCDCTL_PASSWORD`.

/// Setting with a JWT, used instead of a user. Like `password` it is not a parameter, so that it never appears on a
/// command line.
pub(super) const TOKEN: &str = "auth_jwt_token";

/// Settings with a password or the path of its file.
const PASSWORDS: [&str; 2] = ["password", "password_file"];

/// Keeps one password in a layer: the one in NAME:PASSWORD, otherwise the one in the file.
fn keep_one_password(layer: &mut Record) {
    // If both are set, etcdctl uses the token.
    if layer.get(TOKEN).is_some() {
        for name in ["user"].iter().chain(&PASSWORDS) {
            layer.remove(name);
        }
    }

    let both = layer.get("user").and_then(Value::as_text).and_then(|user| user.split_once(':'));
    if let Some((name, password)) = both.map(|(name, password)| (name.to_owned(), password.to_owned())) {
        layer.remove("password_file");
        layer.insert("user", name);
        layer.insert("password", password);
    } else if layer.get("password_file").is_some() {
        layer.remove("password");
    }
}

/// Removes the password from less local settings if one is set already, or if it belongs to another user.
fn without_other_password(settings: &Record, mut more: Record) -> Record {
    let is_other_user = matches!((settings.get("user"), more.get("user")), (Some(user), Some(other)) if user != other);
    if is_other_user || has_password(settings) {
        for name in PASSWORDS {
            more.remove(name);
        }
    }

    if settings.get(TOKEN).is_some() {
        more.remove("user");
    }
    if settings.get("user").is_some() {
        more.remove(TOKEN);
    }
    more
}

fn has_password(settings: &Record) -> bool {
    PASSWORDS.iter().chain([&TOKEN]).any(|name| settings.get(name).is_some())
}

/// Applies `ETCDCTL_PASSWORD` after all layers are merged.
fn apply_password_variable(merged: &mut Record, variable: Option<String>) {
    let Some(password) = variable.filter(|password| !password.is_empty()).map(Value::Text) else { return };
    if merged.get("user").is_none() {
        // The variable is exported for all clusters, including those without authentication.
        if merged.get("password") == Some(&password) {
            merged.remove("password");
        }
    } else if !has_password(merged) {
        // A profile may leave the password to the environment.
        merged.insert("password", password);
    }
}

/// Reads a JWT. It is sent in a header, which allows only visible characters.
pub(super) fn read_token(token: Option<Value>) -> Result<Option<SecretText>> {
    let Some(token) = token else { return Ok(None) };
    match token.as_text().map(str::trim) {
        Some(text) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(Some(SecretText::new(text.to_owned())))
        }
        _ => Err(BadArgument::invalid(TOKEN, "is not a valid token", "pass a JWT that etcd accepts").into()),
    }
}

/// Combines a user name with its password, or with the password in a file.
fn read_credentials(
    user: Option<String>,
    password: Option<Value>,
    file: Option<&Path>,
) -> Result<Option<UserCredentials>> {
    let Some(name) = user else {
        return match (password, file) {
            (None, None) => Ok(None),
            _ => Err(BadArgument::invalid("user", "is missing, but a password is given", "pass `--user` too").into()),
        };
    };
    if name.is_empty() {
        return Err(BadArgument::invalid("user", "has no name", "pass `--user` as NAME or NAME:PASSWORD").into());
    }

    let password = match (file, password) {
        (Some(file), _) => {
            let unreadable = |source| ProfileError::Unreadable { path: file.to_owned(), source };
            read_secret(file).map_err(|source| Error::from(unreadable(source)).for_argument("password_file"))?
        }
        (None, Some(Value::Text(password))) => password,
        (None, _) => return Ok(None),
    };
    Ok(Some(UserCredentials { name, password: SecretText::new(password) }))
}

// Settings of a profile for monitoring: the backup location, and the members' metrics URLs. Like `hosts` they
// describe one cluster, so no flag or variable sets them.

/// Setting with the backup location.
const BACKUPS: &str = "backups";
/// Setting with the metrics URLs.
const METRICS: &str = "metrics";

/// Reads the backup location.
pub(super) fn read_backups(value: &Value, absolute: &dyn Fn(&str) -> PathBuf) -> Result<PathBuf, BadArgument> {
    match value.as_text() {
        Some(path) if !path.is_empty() => Ok(absolute(path)),
        _ => Err(BadArgument::invalid(
            BACKUPS,
            "is not a backup location",
            "set backups to a path, such as \"/backup/etcd\"",
        )),
    }
}

/// Reads the metrics URLs: a record of member names and URLs.
pub(super) fn read_metrics(value: &Value) -> Result<BTreeMap<String, Endpoint>, BadArgument> {
    let help = "set metrics to a record of member names and URLs, such as { infra1 = \"http://10.0.0.1:2381\" }";
    let members = value.as_record().ok_or_else(|| BadArgument::invalid(METRICS, "is not a record", help))?;

    let mut endpoints = BTreeMap::new();
    for (name, url) in members.iter() {
        let url = url.as_text().ok_or_else(|| BadArgument::invalid(METRICS, format!("has no URL for {name}"), help))?;
        let url = url.trim_end_matches('/').trim_end_matches("/metrics");
        let endpoint = Endpoint::parse(url, false).map_err(|error| error.for_argument(METRICS))?;
        endpoints.insert(name.to_owned(), endpoint);
    }
    Ok(endpoints)
}

/// Error in the connection settings.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_config")]
pub enum ProfileError {
    #[error("there is no profile named {name:?}")]
    #[info(argument = "profile")]
    #[help(if let Some(near) = suggestion, "did you mean {near}?")]
    #[help(
        if known.is_empty(),
        "there are no profiles yet; `profile init` or `sandbox start` creates one; add others to {} as [profiles.NAME]", file.display()
    )]
    #[help("the profiles are {known}; add others to {} as [profiles.NAME]", file.display())]
    ProfileNotFound { name: String, suggestion: Option<String>, known: String, file: PathBuf },
    #[error("the profile {name:?} should be a record of settings, not {found}")]
    #[info(argument = "profile")]
    #[help("define the profile as a record of settings such as endpoints")]
    NotARecord { name: String, found: &'static str },
    #[error("invalid configuration in {origin}")]
    #[help(source.help())]
    InvalidLayer { origin: String, source: BadArgument },
    #[error("cannot read {}", path.display())]
    #[help(if matches!(source.kind(), ErrorKind::InvalidData | ErrorKind::FileTooLarge), None)]
    #[help(if path.starts_with("/etc/etcdsh"), "run the command as a user who can read the file")]
    #[help(if path.ends_with("etcdsh/config.toml"), "make the file readable, or set XDG_CONFIG_HOME to another directory")]
    #[help("pass the path of a readable file")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} is not valid TOML: line {line}: {problem}", path.display())]
    NotToml { path: PathBuf, line: usize, problem: String },
}
