//! Data source of a call: a running cluster, or a file with the data of one.
//!
//! Operations are not generic over the data source. A server returns keys in key order, a file in revision order. So both share the
//! rows, but not the code that reads them.

use std::path::{Path, PathBuf};

use crate::args::{Args, BadArgument, Param, complete_args, from_value};
use crate::caller_dirs::CallerDirs;
use crate::card::{OperationCard, OperationTarget};
use crate::error::{ErrorInfo, Result};
use crate::profile::{ConnectionSettings, Profile, SettingLayers, resolve_profile};
use crate::units::{UtcTimestamp, format_rfc3339};
use crate::value::{Record, Value};

crate::args! {
    /// Arguments that select a file instead of a cluster.
    pub struct FileSourceArgs() {
        /// Snapshot, compressed snapshot, or data dir of a stopped member to read instead of a cluster.
        db: Option<PathBuf>,
        /// Read the file even if its SHA-256 does not match, and skip its unreadable parts.
        skip_hash_check: bool,
    }
}

crate::args! {
    /// The argument that selects a recording instead of a cluster.
    pub struct ReplayArgs() {
        /// File of `record` to work on instead of a cluster. Nothing is sent.
        replay: Option<PathBuf>,
    }
}

/// Data source of a call.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "there is one for each call")]
pub enum DataSource {
    /// A running cluster.
    Cluster(Profile),
    /// A snapshot, or the data dir of a stopped member.
    File(DbFile),
    /// A file of `record`.
    Recording(PathBuf),
}

/// A file to read instead of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DbFile {
    /// Path of the file or data dir.
    pub path: PathBuf,
    /// True if it is read even if its SHA-256 does not match.
    pub skip_hash_check: bool,
}

/// Returns the name of a past second: the folder of `backup follow` or a base in it, `@`, and the time.
pub(crate) fn name_moment(address: &Path, time: UtcTimestamp) -> PathBuf {
    format!("{}@{}", address.to_string_lossy().trim_end_matches('/'), format_rfc3339(time.0)).into()
}

/// Splits the name of a past second. An existing file keeps its name.
pub(crate) fn split_moment(name: &Path) -> Option<(PathBuf, UtcTimestamp)> {
    let (address, time) = name.to_str()?.rsplit_once('@').filter(|(_, time)| time.contains(':'))?;
    let time = from_value(Value::from(time)).ok()?;
    (!name.exists()).then(|| (address.into(), time))
}

/// Makes the setting `at` a part of the setting `db`, so that all calls read the same second.
///
/// # Errors
/// It is no time.
pub fn move_time_into_db(settings: &mut Record) -> Result<(), BadArgument> {
    let Some(at) = settings.remove("at").filter(|at| *at != Value::Null) else { return Ok(()) };
    let time = from_value(at).map_err(|bad| bad.for_argument("at"))?;
    let missing = || BadArgument::invalid("at", "needs a folder in `--db`", "pass the folder of `backup follow`");
    let name = name_moment(settings.get("db").and_then(Value::as_text).ok_or_else(missing)?.as_ref(), time);
    settings.insert("db", name.to_string_lossy().into_owned());
    Ok(())
}

impl DataSource {
    /// Returns the file in the call's own arguments, or else the cluster from all layers of settings.
    ///
    /// # Errors
    /// A setting is invalid, or the call has both a file and a cluster.
    pub fn from_layers(mut layers: SettingLayers<'_>, places: &CallerDirs) -> Result<Self> {
        if let Some(path) = layers.flags.remove("replay").filter(|path| *path != Value::Null) {
            if let Some((name, _)) =
                layers.flags.iter().find(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)))
            {
                let problem = format!("cannot be combined with `--{}`", name.replace('_', "-"));
                return Err(BadArgument::invalid("replay", problem, "leave out the settings of a cluster").into());
            }
            let given = [("replay", path)].into_iter().collect();
            let given = complete_args(&[ReplayArgs::PARAMS], given, &|path| places.absolute_path(path))?;
            return Ok(DataSource::Recording(ReplayArgs::read(given)?.replay.unwrap_or_default()));
        }
        let of_file =
            FileSourceArgs::PARAMS.iter().filter_map(|param| Some((param.name, layers.flags.remove(param.name)?)));
        let of_file: Record = of_file.collect();
        let FileSourceArgs { db, skip_hash_check } =
            FileSourceArgs::read(complete_args(&[FileSourceArgs::PARAMS], of_file, &|path| {
                places.absolute_path(path)
            })?)?;
        let Some(path) = db else {
            if skip_hash_check {
                let help = "pass the file as `--db`; data from a cluster has no SHA-256";
                return Err(BadArgument::invalid("skip_hash_check", "needs a file in `--db`", help).into());
            }
            return resolve_profile(layers, places).map(DataSource::Cluster);
        };
        if layers.flags.iter().any(|(_, value)| *value != Value::Null) {
            let help = "pass either `--db` or the settings of a cluster";
            return Err(BadArgument::invalid("db", "cannot be combined with settings of a cluster", help).into());
        }
        Ok(DataSource::File(DbFile { path, skip_hash_check }))
    }

    /// Checks that the operation supports this data source.
    ///
    /// # Errors
    /// The source is a file, and the operation needs a cluster.
    pub(crate) fn check_supported(&self, card: &OperationCard) -> Result<()> {
        match self {
            DataSource::File(DbFile { path, .. }) if card.target != OperationTarget::ClusterOrFile => {
                Err(ClusterRequired { operation: card.name, path: path.clone() }.into())
            }
            _ => Ok(()),
        }
    }
}

impl OperationTarget {
    /// Returns true if a call with these arguments needs a data source.
    pub fn needs_source(self, args: &Record) -> bool {
        match self {
            OperationTarget::Cluster | OperationTarget::ClusterOrFile => true,
            OperationTarget::ClusterIf(switches) => {
                switches.iter().any(|switch| args.get(switch) == Some(&Value::Bool(true)))
            }
            OperationTarget::Settings(arguments) => {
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
            OperationTarget::Cluster | OperationTarget::ClusterIf(_) | OperationTarget::Settings(_) => {
                (ConnectionSettings::PARAMS, [].as_slice())
            }
            OperationTarget::ClusterOrFile => (ConnectionSettings::PARAMS, FileSourceArgs::PARAMS),
            OperationTarget::Nothing => ([].as_slice(), [].as_slice()),
        };
        // Without its switch, such an operation would ignore the recording and work for real.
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
    use crate::tests::summarize_errors;

    fn resolved(flags: &[(&'static str, &str)]) -> Result<DataSource> {
        let value = |text: &str| if text == "true" { Value::Bool(true) } else { Value::from(text) };
        let flags = flags.iter().map(|(name, text)| (*name, value(text))).collect();
        let places = CallerDirs::from_env("/home/me".into(), |_| None);
        DataSource::from_layers(SettingLayers { flags, env: &|_| None, shell: None }, &places)
    }

    #[test]
    fn file_replaces_the_cluster() {
        let file = |skip_hash_check| DataSource::File(DbFile { path: "/home/me/b.db".into(), skip_hash_check });
        assert_eq!(resolved(&[("db", "b.db")]).unwrap(), file(false));
        assert_eq!(resolved(&[("db", "b.db"), ("skip_hash_check", "true")]).unwrap(), file(true));
        assert!(matches!(resolved(&[("endpoints", "a:1")]).unwrap(), DataSource::Cluster(_)));
        let find = |name: &str| crate::catalogue::find_entry(name).unwrap().card;
        let file = file(false);
        assert!(file.check_supported(&find("member list")).is_ok());
        let errors = [
            resolved(&[("db", "b.db"), ("endpoints", "a:1")]).map(drop).unwrap_err(),
            resolved(&[("db", "")]).map(drop).unwrap_err(),
            resolved(&[("skip_hash_check", "true"), ("endpoints", "a:1")]).map(drop).unwrap_err(),
            file.check_supported(&find("member remove")).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @"
        invalid_argument (db):
          help: `--db`
        invalid_argument (db):
          help:
        invalid_argument (skip_hash_check): `--db`
          help: SHA-256 `--db`
        not_on_a_file (db): /home/me/b.db `member remove`
          help: `--endpoints` `--profile` `snapshot restore plan`
        ");
    }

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
