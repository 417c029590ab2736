//! Data source of a call: a running cluster, multiple clusters, or a file with a cluster's data.
//!
//! Operations are not generic over the data source. A server returns keys in key order, a file in revision order. So
//! both share the rows, but not the code that reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use etcdsh_base::args::{Args, BadArgument, Param, complete_args, from_value};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{Error, ErrorInfo, Result, find_similar_name};
use etcdsh_base::units::{escape_word, format_rfc3339};
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::{
    ConnectionSettings, KnownProfiles, Profile, ProfileName, SettingLayers, normalize_name, resolve_profile,
};
use etcdsh_storage::format::changes::PastLimit;

use crate::call::spec::{DiscoveryUse, OperationSpec, OperationTarget};

etcdsh_base::args! {
    /// Arguments that select a file instead of a cluster.
    pub struct FileSourceArgs() {
        /// Snapshot, compressed snapshot, or data directory of a stopped member to read instead of a cluster.
        db: Option<PathBuf>,
        /// Read the file even if its SHA-256 does not match, and skip its unreadable parts.
        skip_hash_check: bool,
    }
}

etcdsh_base::args! {
    /// The argument that selects a recording instead of a cluster.
    pub struct ReplayArgs() {
        /// Run against a recording made by `record` instead of a cluster. No requests are sent.
        replay: Option<PathBuf>,
    }
}

etcdsh_base::args! {
    /// Arguments that select multiple clusters.
    pub struct SelectionArgs() {
        /// Run on these profiles: names, patterns such as 'prod-*', or all. The result has the additional columns
        /// cluster, cluster_state, error and error_code.
        profiles: Vec<ProfileName>,
        /// Run on the profiles with this label, as NAME=VALUE. A profile must have all given labels.
        label: Vec<String>,
    }
}

/// Settings that name one cluster, so that they cannot apply to multiple clusters.
const SINGLE_SETTINGS: [&str; 8] =
    ["profile", "endpoints", "discovery_srv", "discovery_srv_name", "cluster_id", "db", "skip_hash_check", "replay"];

/// Returns true if the settings of a call select multiple clusters.
pub fn selects_multiple_clusters(flags: &Record) -> bool {
    SelectionArgs::PARAMS.iter().any(|param| flags.get(param.name).is_some())
}

/// One of multiple clusters.
#[derive(Debug, Clone, PartialEq)]
pub struct SelectedProfile {
    pub name: String,
    pub profile: Result<Profile, ClusterFailure>,
}

/// An error that concerns one of multiple clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterFailure {
    pub code: String,
    /// The message, its causes and the advice, in one line.
    pub message: String,
}

impl ClusterFailure {
    pub fn from_error(error: &Error) -> Self {
        let parts: Vec<String> = [error.to_single_line()].into_iter().chain(error.help()).collect();
        ClusterFailure { code: error.code().to_owned(), message: parts.join("; ") }
    }
}

/// Data source of a call.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "there is one for each call")]
pub enum DataSource {
    /// A running cluster.
    Cluster(Profile),
    /// A snapshot, or the data directory of a stopped member.
    File(DbFile),
    /// A recording made by `record`.
    Recording(PathBuf),
    /// Running clusters, in the order of their names.
    Clusters(Vec<SelectedProfile>),
}

/// A file to read instead of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DbFile {
    /// Path of the file or data directory.
    pub path: PathBuf,
    /// True if it is read even if its SHA-256 does not match.
    pub skip_hash_check: bool,
}

/// Returns the name of a point in time: the location of a continuous backup or a base snapshot in it, `@`, and the
/// time, or `r` and the revision.
pub fn name_point_in_time(path: &Path, limit: PastLimit) -> PathBuf {
    let suffix = match limit {
        PastLimit::Time(time) => format_rfc3339(time.0),
        PastLimit::Revision(revision) => format!("r{revision}"),
        PastLimit::End => return path.to_owned(),
    };
    format!("{}@{suffix}", path.to_string_lossy().trim_end_matches('/')).into()
}

/// Splits the name of a point in time. An existing file keeps its name.
pub fn split_point_in_time(name: &Path) -> Option<(PathBuf, PastLimit)> {
    let (path, suffix) = name.to_str()?.rsplit_once('@')?;
    let limit = match suffix.strip_prefix('r') {
        Some(revision) => PastLimit::Revision(revision.parse().ok()?),
        None if suffix.contains(':') => PastLimit::Time(from_value(Value::from(suffix)).ok()?),
        None => return None,
    };

    if name.exists() {
        return None;
    }
    Some((path.into(), limit))
}

/// Makes the setting `at` or `revision` a part of the setting `db`, so that all calls read the same point in time.
///
/// # Errors
/// The value is invalid, or both are given.
pub fn move_time_into_db(settings: &mut Record) -> Result<(), BadArgument> {
    let (argument, limit) = match (settings.remove("at"), settings.remove("revision")) {
        (None, None) => return Ok(()),
        (Some(at), None) => ("at", PastLimit::Time(from_value(at).map_err(|bad| bad.for_argument("at"))?)),
        (None, Some(revision)) => {
            ("revision", PastLimit::Revision(from_value(revision).map_err(|bad| bad.for_argument("revision"))?))
        }
        (Some(_), Some(_)) => {
            return Err(BadArgument::invalid("revision", "cannot be combined with `--at`", "pass only one of the two"));
        }
    };

    let Some(location) = settings.get("db").and_then(Value::as_text) else {
        let help = "pass the backup location that `backup follow` writes to";
        return Err(BadArgument::invalid(argument, "needs a backup location in `--db`", help));
    };
    let name = name_point_in_time(location.as_ref(), limit);
    settings.insert("db", name.to_string_lossy().into_owned());
    Ok(())
}

impl DataSource {
    /// Returns the file in the call's own arguments, or else the cluster from all layers of settings.
    ///
    /// # Errors
    /// A setting is invalid, or the call has both a file and a cluster.
    pub fn from_layers(mut layers: SettingLayers<'_>, dirs: &CallerDirs) -> Result<Self> {
        if selects_multiple_clusters(&layers.flags) {
            return select_profiles(layers, dirs).map(DataSource::Clusters);
        }

        if let Some(path) = layers.flags.remove("replay") {
            if let Some((name, _)) = layers.flags.iter().find(|(_, value)| **value != Value::Bool(false)) {
                let problem = format!("cannot be combined with `--{}`", name.replace('_', "-"));
                return Err(BadArgument::invalid("replay", problem, "omit the connection settings").into());
            }

            let given = [("replay", path)].into_iter().collect();
            let given = complete_args(&[ReplayArgs::PARAMS], given, &|path| dirs.absolute_path(path))?;
            return Ok(DataSource::Recording(ReplayArgs::read(given)?.replay.unwrap_or_default()));
        }

        let of_file =
            FileSourceArgs::PARAMS.iter().filter_map(|param| Some((param.name, layers.flags.remove(param.name)?)));
        let of_file: Record = of_file.collect();
        let FileSourceArgs { db, skip_hash_check } =
            FileSourceArgs::read(complete_args(&[FileSourceArgs::PARAMS], of_file, &|path| dirs.absolute_path(path))?)?;
        let Some(path) = db else {
            if skip_hash_check {
                let help = "pass the file as `--db`; data from a cluster has no SHA-256";
                return Err(BadArgument::invalid("skip_hash_check", "needs a file in `--db`", help).into());
            }
            return resolve_profile(layers, dirs).map(DataSource::Cluster);
        };

        if !layers.flags.is_empty() {
            let help = "pass either `--db` or connection settings";
            return Err(BadArgument::invalid("db", "cannot be combined with connection settings", help).into());
        }
        Ok(DataSource::File(DbFile { path, skip_hash_check }))
    }

    pub fn profile(&self) -> Option<&Profile> {
        if let DataSource::Cluster(profile) = self { Some(profile) } else { None }
    }

    /// Returns a source that never turns to the etcd of this host.
    #[must_use]
    pub fn without_discovery(self) -> Self {
        match self {
            DataSource::Cluster(profile) => DataSource::Cluster(Profile { allows_discovery: false, ..profile }),
            other => other,
        }
    }

    /// Checks that the operation supports this data source.
    ///
    /// # Errors
    /// The source is a file, and the operation needs a cluster.
    pub fn check_supported(&self, spec: &OperationSpec) -> Result<()> {
        match self {
            DataSource::File(DbFile { path, .. }) if spec.target != OperationTarget::ClusterOrFile => {
                Err(ClusterRequired { operation: spec.name, path: path.clone() }.into())
            }
            _ => Ok(()),
        }
    }
}

/// Resolves the profiles that `--profiles` and `--label` select. The other flags apply to each.
fn select_profiles(mut layers: SettingLayers<'_>, dirs: &CallerDirs) -> Result<Vec<SelectedProfile>> {
    let [patterns, labels] = ["profiles", "label"].map(|name| layers.flags.remove(name));
    let argument = if patterns.is_some() { "profiles" } else { "label" };

    let is_set = |name: &&str| layers.flags.get(name).is_some_and(|value| *value != Value::Bool(false));
    if let Some(name) = SINGLE_SETTINGS.into_iter().find(is_set) {
        let problem = format!("cannot be combined with `--{}`", name.replace('_', "-"));
        return Err(BadArgument::invalid(argument, problem, "omit the options that select a single cluster").into());
    }
    for name in SINGLE_SETTINGS {
        layers.flags.remove(name);
    }

    let profiles = KnownProfiles::load(layers, dirs)?;
    let mut names = profiles.names.clone();
    if let Some(patterns) = patterns {
        names = match_names(&read_words("profiles", patterns)?, &names)?;
    }
    if let Some(labels) = labels {
        names = match_labels(&read_words("label", labels)?, names, &profiles)?;
    }

    let resolve = |name: String| {
        let profile = profiles.resolve(&name).map_err(|error| ClusterFailure::from_error(&error));
        SelectedProfile { name, profile }
    };
    Ok(names.into_iter().map(resolve).collect())
}

/// Reads a list, or a comma-separated string. An empty one must not select all clusters or the default one.
fn read_words(argument: &str, value: Value) -> Result<Vec<String>, BadArgument> {
    let texts: Vec<String> = from_value(value).map_err(|bad| bad.for_argument(argument))?;
    let words: Vec<String> = texts.iter().flat_map(|text| text.split(',')).map(|word| word.trim().to_owned()).collect();
    if words.is_empty() || words.iter().any(String::is_empty) {
        return Err(BadArgument::invalid(
            argument,
            "is empty, or has an empty item",
            "pass a value, or omit the argument",
        ));
    }
    Ok(words)
}

/// Returns the names that match a pattern. Each pattern must match, so that a typo does not skip a cluster unnoticed.
fn match_names(patterns: &[String], names: &[String]) -> Result<Vec<String>, BadArgument> {
    let mut matching = BTreeSet::new();
    for text in patterns.iter().map(|text| normalize_name(text)) {
        if text != "all"
            && let Some(exact) = names.iter().find(|name| **name == text)
        {
            matching.insert(exact);
            continue;
        }

        let pattern = glob::Pattern::new(if text == "all" { "*" } else { &text }).map_err(|error| {
            let problem = format!("has the invalid pattern {text:?}: {}", error.msg);
            BadArgument::invalid("profiles", problem, "a pattern may contain *, ? and [1-9]")
        })?;
        let found: Vec<&String> = names.iter().filter(|name| pattern.matches(name)).collect();

        if found.is_empty() {
            let help = match find_similar_name(&text, &names.iter().map(String::as_str).collect::<Vec<_>>()) {
                Some(near) => format!("did you mean {near}?"),
                None => "`profile list` shows the profiles; put a pattern in quotes, as in 'prod-*'".to_owned(),
            };
            return Err(BadArgument::invalid("profiles", format!("has {text:?}, which matches no profile"), help));
        }
        matching.extend(found);
    }
    Ok(matching.into_iter().cloned().collect())
}

/// Returns the names of the profiles with all labels. A profile with unreadable labels might match, so it is kept and
/// reports its error.
fn match_labels(
    wanted: &[String],
    names: Vec<String>,
    profiles: &KnownProfiles<'_>,
) -> Result<Vec<String>, BadArgument> {
    let malformed = |word| {
        BadArgument::invalid(
            "label",
            format!("has {word:?}, which is not NAME=VALUE"),
            "pass NAME=VALUE, such as env=prod",
        )
    };
    let pairs = wanted.iter().map(|word| word.split_once('=').ok_or_else(|| malformed(word)));
    let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
    let has_all = |labels: &BTreeMap<String, String>| {
        pairs.iter().all(|(name, value)| labels.get(*name).is_some_and(|own| own == value))
    };

    let labelled: Vec<_> = names.into_iter().map(|name| (profiles.find_labels(&name), name)).collect();
    let readable = || labelled.iter().filter_map(|(labels, _)| labels.as_ref());
    if !readable().any(has_all) {
        let known: BTreeSet<_> = readable().flatten().map(|(name, value)| format!("{name}={value}")).collect();
        let help = if known.is_empty() {
            "add labels to the profiles, such as labels = { env = \"prod\" }".to_owned()
        } else {
            format!("the defined labels are {}", escape_word(&Vec::from_iter(known).join(", ")))
        };
        return Err(BadArgument::invalid(
            "label",
            format!("has {}, which matches no profile", wanted.join(" and ")),
            help,
        ));
    }

    Ok(labelled.into_iter().filter(|(labels, _)| labels.as_ref().is_none_or(has_all)).map(|(_, name)| name).collect())
}

impl OperationSpec {
    /// Returns the parameters that select the data source: those of its target, and those for multiple clusters if it
    /// runs on them.
    pub fn source_params(&self) -> impl Iterator<Item = &'static Param> + use<> {
        self.target.source_params().chain(if self.multi_cluster.is_some() { SelectionArgs::PARAMS } else { &[] })
    }

    /// Returns true if a call needs a data source. A call on multiple clusters always does, even if it names a backup
    /// location.
    pub fn needs_source(&self, args: &Record, is_multi_cluster: bool) -> bool {
        self.target.needs_source(args) || (is_multi_cluster && self.multi_cluster.is_some())
    }

    /// Returns true if a call with these arguments looks for the etcd of this host, if no cluster is selected.
    pub fn uses_discovery(&self, args: &Record) -> bool {
        let connects = match self.discovery {
            DiscoveryUse::Always => true,
            DiscoveryUse::Unless(switch) => args.get(switch) != Some(&Value::Bool(true)),
            DiscoveryUse::Never => false,
        };
        connects && self.target.needs_source(args)
    }
}

/// Returns the parameters that select the data source of any operation.
pub fn list_source_params() -> impl Iterator<Item = &'static Param> {
    OperationTarget::ClusterOrFile.source_params().chain(SelectionArgs::PARAMS)
}

impl OperationTarget {
    /// Returns true if a call with these arguments needs a data source.
    pub fn needs_source(self, args: &Record) -> bool {
        match self {
            OperationTarget::Cluster | OperationTarget::ClusterOrFile => true,
            OperationTarget::ClusterIf(switches) => {
                switches.iter().any(|switch| args.get(switch) == Some(&Value::Bool(true)))
            }
            OperationTarget::ClusterUnless(arguments) | OperationTarget::Settings(arguments) => {
                arguments.iter().all(|name| args.get(name).is_none_or(|value| *value == Value::Null))
            }
            OperationTarget::Nothing => false,
        }
    }

    /// Returns true if a call with a cluster connects to it.
    pub fn connects(self) -> bool {
        !matches!(self, OperationTarget::Settings(_))
    }

    /// Returns the parameters that select the data source, in addition to the operation's own.
    pub fn source_params(self) -> impl Iterator<Item = &'static Param> {
        let (cluster, file) = match self {
            OperationTarget::Cluster
            | OperationTarget::ClusterIf(_)
            | OperationTarget::ClusterUnless(_)
            | OperationTarget::Settings(_) => (ConnectionSettings::PARAMS, [].as_slice()),
            OperationTarget::ClusterOrFile => (ConnectionSettings::PARAMS, FileSourceArgs::PARAMS),
            OperationTarget::Nothing => ([].as_slice(), [].as_slice()),
        };

        // Without its switch, such an operation would ignore the recording and make real changes.
        let replay =
            if matches!(self, OperationTarget::ClusterIf(_)) || cluster.is_empty() { &[] } else { ReplayArgs::PARAMS };
        file.iter().chain(replay).chain(cluster)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("`{operation}` needs a cluster, not the file {}", path.display())]
#[info(code = "not_on_a_file", argument = "db")]
#[help("pass `--profile` or `--endpoints`; to create a cluster from a snapshot, use `snapshot restore plan`")]
struct ClusterRequired {
    operation: &'static str,
    path: PathBuf,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_source_is_needed_only_for_some_calls() {
        let args = |live| [("live", Value::Bool(live))].into_iter().collect::<Record>();
        let asked = |target: OperationTarget, live| target.needs_source(&args(live));
        assert!(
            asked(OperationTarget::Cluster, false)
                && asked(OperationTarget::ClusterOrFile, false)
                && asked(OperationTarget::ClusterIf(&["live"]), true)
        );
        assert!(!asked(OperationTarget::ClusterIf(&["live"]), false) && !asked(OperationTarget::Nothing, true));
        assert!(!OperationTarget::ClusterIf(&["live"]).needs_source(&Record::new()));
        assert!(asked(OperationTarget::Settings(&[]), false) && !asked(OperationTarget::Settings(&["live"]), false));
    }
}
