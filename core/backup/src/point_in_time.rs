//! Opens a past state of a cluster like a snapshot: `--at`, `--revision`, or a backup location without either, which
//! means its newest state.
//!
//! Before an operation runs, its argument and the limit become one name, `LOCATION@TIME` or `LOCATION@rREVISION`, and a
//! temporary snapshot stands for that name. So no operation knows of segments, and reports and journals have a name
//! that can be passed again. A base snapshot in place of the location fixes the file byte for byte, which all members
//! of a restored cluster need.

use etcdsh_base::args::from_value;
use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::units::{escape_word, format_with_local_time};
use etcdsh_base::value::{Record, Value, parse_elapsed, parse_time};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_observe::call::context::PointInTime;
use etcdsh_observe::call::data_source::{DbFile, name_point_in_time, split_point_in_time};
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::OperationTarget;
use etcdsh_observe::local_history::runs::list_runs;
use etcdsh_observe::{ObserveDepth, file_source, observe_cluster};
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::changes::{GUESSED_LEASE_TTL, PastCompaction, PastLimit, PastSnapshot, PastStore};
use etcdsh_storage::format::schema::ClusterRecords;
use etcdsh_storage::format::storage_error::{FileLocation, StorageError, StorageFileError};
use itertools::Itertools;

use super::prelude::*;
use crate::catalog::BackupCatalog;
use crate::check::{SNAPSHOT_CORRUPTION_CODES, has_stored_sum};
use crate::identity::{EventReader, HistoryId, LiveCluster, find_live_log};
use crate::log::RecoveryRoute;
use crate::log::segment::FetchedSegments;
use crate::metadata::file_name;
use crate::narrowing::choose_narrowed;
use crate::selection::{AT, REVISION, StateQuery};

const MAX_ATTEMPTS: usize = 3;
/// The time for listing the profile's backups, if the cluster can respond too.
const LISTING_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);

/// Runs an operation, after the past states in its arguments were opened.
///
/// # Errors
/// A state cannot be restored, or the operation failed.
pub async fn run_at_point_in_time(
    entry: &CatalogueEntry,
    ctx: &CallContext<'_>,
    mut args: Record,
) -> Result<OperationOutput> {
    if entry.spec.checks_backup
        && let Some(&argument) = entry.spec.read_at.first()
        && args.get(argument).is_none_or(|given| *given == Value::Null)
        && let Some(location) = ctx.settings.as_ref().and_then(|profile| profile.backups.as_ref())
    {
        args.insert(argument, location.to_string_lossy().into_owned());
    }

    let omissions = ctx.run_cancellable(Box::pin(list_unchecked(entry, ctx, &args))).await?;
    let opening = Box::pin(open_points_in_time(entry, ctx, &mut args));
    if let Some(file) = ctx.run_cancellable(opening).await.map_err(Error::mark_not_sent)? {
        return entry.run(&ctx.with_file(file), args).await;
    }

    if !omissions.is_empty() {
        return Err(fail_check(entry.run(ctx, args).await?, &omissions));
    }

    let retry_args = if args.get(REVISION).is_some() { Some(args.clone()) } else { None };
    let error = match entry.run(ctx, args).await {
        Err(error) if error.code() == codes::COMPACTED && ctx.file.is_none() => error,
        done => return done,
    };

    // The cluster no longer has the revision, but its change log may.
    let Some(mut args) = retry_args else { return Err(error) };
    let Some(&argument @ ("db" | "snapshot")) = entry.spec.read_at.first() else { return Err(error) };
    let Ok(Some(limit)) = read_limit(&args) else { return Err(error) };
    let opened = ctx.run_cancellable(Box::pin(open_from_profile(entry, ctx, limit))).await;
    let Ok(Some(name)) = opened else { return Err(error) };

    args.remove(REVISION);
    match put_name(&mut args, argument, name) {
        Some(file) => entry.run(&ctx.with_file(file), args).await,
        None => entry.run(ctx, args).await,
    }
}

/// For a check of the newest state of a location, describes what is newer than the state that can be read.
async fn list_unchecked(entry: &CatalogueEntry, ctx: &CallContext<'_>, args: &Record) -> Result<Vec<String>> {
    if !entry.spec.checks_backup || read_limit(args)?.is_some() {
        return Ok(Vec::new());
    }
    let Some((_, path)) = list_path_arguments(entry, ctx, args).into_iter().next() else { return Ok(Vec::new()) };
    if split_point_in_time(&path).is_some() || !is_backup_location(ctx, &path).await? {
        return Ok(Vec::new());
    }

    // Opening the state sends the same warnings.
    let quiet = &ctx.for_part().with_events(&|_| {});
    quiet.bypass_cache();
    let (catalog, _) = repeat_if_moved(async || read_catalog_of(quiet, &path).await).await?;
    Ok(catalog.find_newest(quiet)?.map(|route| catalog.list_omissions(&route)).unwrap_or_default())
}

/// Fails a check that has read an older state. The command line shows its report in spite of the error.
fn fail_check(output: OperationOutput, omissions: &[String]) -> Error {
    let error = Error::from(NewestUnchecked { omissions: omissions.join("; ") });
    let OperationOutput::Value(Value::Record(mut report)) = output else { return error };
    report.insert("ok", false);
    if report.get("verdict").is_some() {
        report.insert("verdict", "damaged");
    }
    error.with_refused_plan(Some(Value::Record(report)))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("only an older state could be checked: {omissions}")]
#[info(code = "not_restorable")]
#[help("save a new backup with `backup run`; `backup list --check` shows what is corrupt or missing")]
struct NewestUnchecked {
    omissions: String,
}

/// Puts the name of a state into an argument, or returns it as the file that takes the place of the source.
fn put_name(args: &mut Record, argument: &'static str, name: PathBuf) -> Option<DbFile> {
    if argument == "db" {
        return Some(DbFile { path: name, skip_hash_check: false });
    }
    args.insert(argument, name.to_string_lossy().into_owned());
    None
}

fn find_given<'a>(args: &'a Record, name: &str) -> Option<&'a Value> {
    args.get(name).filter(|value| **value != Value::Null)
}

fn read_limit(args: &Record) -> Result<Option<PastLimit>> {
    Ok(match (find_given(args, AT), find_given(args, REVISION)) {
        (None, None) => None,
        (Some(at), None) => Some(PastLimit::Time(from_value(at.clone()).map_err(|bad| bad.for_argument(AT))?)),
        (None, Some(revision)) => {
            Some(PastLimit::Revision(from_value(revision.clone()).map_err(|bad| bad.for_argument(REVISION))?))
        }
        (Some(_), Some(_)) => {
            return Err(BadArgument::invalid(
                AT,
                "cannot be combined with revision",
                "pass either a time or a revision",
            )
            .into());
        }
    })
}

/// Says which time `--at` means, because a duration or a time of day can surprise.
fn announce_time(ctx: &CallContext<'_>, given: &Value, time: UtcTimestamp) {
    let is_time_of_day = parse_time(given).is_none() && parse_elapsed(given).is_none();
    let has_zone = given.as_text().is_some_and(|text| text.contains(['Z', 'z', '+', '-', 'U']));
    let offset =
        chrono::DateTime::from_timestamp_nanos(time.0).with_timezone(&chrono::Local).offset().local_minus_utc();

    let resolved = format_with_local_time(time.0);
    if is_time_of_day && !has_zone && offset != 0 {
        ctx.warn(format!("a time of day without a zone is in UTC, so `--at` is {resolved}; for local time, give the date and the zone"));
    } else {
        ctx.inform(format!("`--at` is {resolved}"));
    }
}

/// Lists the given arguments that may name a past state, each with its path.
fn list_path_arguments(entry: &CatalogueEntry, ctx: &CallContext<'_>, args: &Record) -> Vec<(&'static str, PathBuf)> {
    let mut paths = Vec::new();
    for &argument in entry.spec.read_at {
        let path = if argument == "db" {
            ctx.file.as_ref().map(|file| file.path.clone())
        } else {
            args.get(argument).and_then(Value::as_text).map(|path| ctx.caller_dirs().absolute_path(path))
        };
        if let Some(path) = path {
            paths.push((argument, path));
        }
    }
    paths
}

/// Opens the past states in the arguments, and puts their names there. Returns the file to read, if one takes the place
/// of the source.
///
/// # Errors
/// A state cannot be restored.
pub async fn open_points_in_time(
    entry: &CatalogueEntry,
    ctx: &CallContext<'_>,
    args: &mut Record,
) -> Result<Option<DbFile>> {
    if let Some(identity) = args.get("identity").and_then(Value::as_text).filter(|path| !path.is_empty()) {
        ctx.identity.get_or_init(|| ctx.caller_dirs().absolute_path(identity));
    }
    if entry.spec.checks_backup {
        ctx.bypass_cache();
    }

    let takes_at = entry.all_params().any(|param| param.name == AT);
    let given_at = if takes_at { find_given(args, AT).cloned() } else { None };
    let time = given_at.as_ref().and_then(|given| from_value::<UtcTimestamp>(given.clone()).ok());
    let announce = || {
        if let Some(given) = &given_at
            && let Some(time) = time
        {
            announce_time(ctx, given, time);
        }
    };
    let Some(first_argument) = entry.spec.read_at.first() else {
        announce();
        return Ok(None);
    };

    let paths = list_path_arguments(entry, ctx, args);

    // The limit applies to one path: the first location, or else the first file.
    let mut limit = read_limit(args)?;
    let chosen = paths.iter().position(|(_, path)| is_location(path)).unwrap_or(0);
    // Such an operation reads a revision from the history of a cluster or snapshot.
    let has_own_revision = entry.has_own_param(REVISION) && matches!(limit, Some(PastLimit::Revision(_)));
    let is_whole_location = |path: &Path| is_location(path) && split_point_in_time(path).is_none();
    if has_own_revision && !paths.get(chosen).is_some_and(|(_, path)| is_whole_location(path)) {
        limit = None;
    }

    // A search opens the states of its location one by one.
    let is_search = args.get("search_backups") == Some(&Value::from(true));
    if is_search && limit.is_none() && paths.iter().all(|(_, path)| is_whole_location(path)) {
        return Ok(None);
    }

    let resumed = paths.get(chosen).and_then(|(_, path)| find_resumed(ctx, args, path, limit, given_at.as_ref()));
    if resumed.is_none() {
        announce();
    }

    // Without a path, the limit means a past state of the call's cluster.
    if let Some(limit) = limit
        && paths.is_empty()
    {
        let Some(name) = open_from_profile(entry, ctx, limit).await? else { return Ok(None) };
        args.remove(AT);
        args.remove(REVISION);
        return Ok(put_name(args, first_argument, name));
    }

    let mut file = None;
    for (position, (argument, path)) in paths.into_iter().enumerate() {
        let own_limit = if position == chosen { limit } else { None };
        let named = split_point_in_time(&path);
        if named.is_some() && own_limit.is_some() {
            let name = if time.is_some() { AT } else { REVISION };
            let problem = format!("cannot be combined with the point in time in {}", path.display());
            return Err(BadArgument::invalid(name, problem, "specify the point in time only once").into());
        }

        let pinned = match &resumed {
            Some(resumed) if position == chosen => Some(resumed.clone()),
            _ => choose_narrowed(ctx, args, &path, own_limit).await?,
        };
        let (path, limit) = match &pinned {
            Some(pinned) => split_point_in_time(pinned).unwrap_or((pinned.clone(), PastLimit::End)),
            None => named.unwrap_or((path, own_limit.unwrap_or(PastLimit::End))),
        };

        // `undelete` reads only the last revision of its snapshot.
        let takes_later = has_own_revision && own_limit.is_some() && argument == "db";
        let name = match open_path(ctx, &path, limit, takes_later).await? {
            Some(name) => name,
            None if pinned.is_some() => path,
            None => continue,
        };

        // A state that was built has the limit in it. In a later snapshot, the operation must still find the revision.
        let is_snapshot = split_point_in_time(&name).is_none();
        let still_needs_limit = takes_later && is_snapshot;
        if own_limit.is_some() && !still_needs_limit {
            args.remove(AT);
            args.remove(REVISION);
        }
        if let Some(opened) = put_name(args, argument, name) {
            let skip_hash_check = is_snapshot && ctx.file.as_ref().is_some_and(|file| file.skip_hash_check);
            file = Some(DbFile { skip_hash_check, ..opened });
        }
    }
    Ok(file)
}

/// Opens a snapshot, a point in time or the newest state of a location, and returns a name that always means that
/// state.
///
/// # Errors
/// The location cannot restore it.
pub async fn open_newest(ctx: &CallContext<'_>, path: &Path) -> Result<PathBuf> {
    let (location, limit) = split_point_in_time(path).unwrap_or((path.to_owned(), PastLimit::End));
    Ok(open_path(ctx, &location, limit, false).await?.unwrap_or(location))
}

/// Opens a state of a location or base snapshot, and returns its name. Returns none if the path means itself.
/// With `takes_later`, the caller can read a revision from the history in a later snapshot.
async fn open_path(ctx: &CallContext<'_>, path: &Path, limit: PastLimit, takes_later: bool) -> Result<Option<PathBuf>> {
    let accepts_plain_path = limit == PastLimit::End || takes_later;
    if accepts_plain_path && !is_backup_location(ctx, path).await? {
        return Ok(None);
    }
    if ctx.find_point_in_time(&name_point_in_time(path, limit)).is_some() {
        return Ok(Some(name_point_in_time(path, limit)));
    }

    repeat_if_moved(async || {
        let (mut catalog, base) = read_catalog_of(ctx, path).await?;
        if catalog.list_histories().is_empty() {
            refuse_parent_location(ctx, &catalog).await?;
            if accepts_plain_path {
                return Ok(None);
            }
        }

        let query = StateQuery { limit, base: base.as_deref(), history: None, takes_later };
        let open = async |catalog: &BackupCatalog, route: RecoveryRoute| {
            let is_pinned = limit == PastLimit::End || route.is_snapshot();
            let name = if is_pinned { route.to_name() } else { name_point_in_time(path, limit) };
            open_route(ctx, catalog, &route, limit, &name).await?;
            Ok(Some(name))
        };
        read_state(ctx, &mut catalog, &query, open).await
    })
    .await
}

/// Selects a state and reads it. If its base snapshot is corrupt, an older one with the segments after it gives the
/// same state.
///
/// # Errors
/// The state cannot be restored.
pub async fn read_state<T>(
    ctx: &CallContext<'_>,
    catalog: &mut BackupCatalog,
    query: &StateQuery<'_>,
    read: impl AsyncFn(&BackupCatalog, RecoveryRoute) -> Result<T>,
) -> Result<T> {
    let mut route = catalog.select_state(ctx, query)?;
    catalog.warn_of_gap(ctx, &route);

    // An operation reads a snapshot later, so one that the change log can replace is checked here.
    if route.is_snapshot()
        && query.base.is_none()
        && let Some(other) = find_other_route(catalog, &route)
        && is_base_modified(ctx, catalog, &route).await?
    {
        ctx.warn(format!("{} is corrupt, so the same revision is read from the change log", route.base_path.display()));
        route = other;
    }

    loop {
        let error = match read(catalog, route.clone()).await {
            Err(error) if error.code() == codes::SEGMENT_DAMAGED => {
                return Err(error.with_help(
                    "`backup list --check` shows the last revision that can be restored; pass it as `--revision`",
                ));
            }
            Err(error) if query.base.is_none() && !error.is_retryable() && ctx.check_cancelled().is_ok() => error,
            done => return done,
        };

        // A changed byte can also make a file look truncated, too large, or like that of another program.
        if !SNAPSHOT_CORRUPTION_CODES.contains(&error.code())
            && !is_base_modified(ctx, catalog, &route).await.unwrap_or(false)
        {
            return Err(error);
        }

        let log = catalog.logs.logs.iter_mut().find(|log| log.manifest.history_id == route.history_id);
        let Some(older) = log.and_then(|log| log.find_route_without(&route)) else { return Err(error) };
        ctx.warn(format!("using the older base snapshot {}: {}", older.base_path.display(), error.to_single_line()));
        route = older;
    }
}

/// Finds a route to the same state that begins with another snapshot.
fn find_other_route(catalog: &BackupCatalog, route: &RecoveryRoute) -> Option<RecoveryRoute> {
    let log = catalog.find_log(route.history_id)?;
    let found = log.find_route(route.limit, None)?;
    if found.base_path == route.base_path { log.clone().find_route_without(&found) } else { Some(found) }
}

/// Returns true if the snapshot with which a route begins differs from its metadata file.
async fn is_base_modified(ctx: &CallContext<'_>, catalog: &BackupCatalog, route: &RecoveryRoute) -> Result<bool> {
    match catalog.snapshots.backups.iter().find(|backup| backup.path == route.base_path) {
        Some(backup) => Ok(!ctx.run_cancellable(has_stored_sum(ctx, backup)).await?),
        None => Ok(false),
    }
}

/// Explains an empty location that has locations with backups within it, such as a whole bucket.
///
/// # Errors
/// There are such locations.
pub async fn refuse_parent_location(ctx: &CallContext<'_>, catalog: &BackupCatalog) -> Result<()> {
    // A directory that is not a data directory has its own error.
    if !catalog.location.is_bucket() {
        return Ok(());
    }

    let nested = BackupRepository::open(ctx, &catalog.location)?.find_nested_locations().await;
    if nested.is_empty() {
        return Ok(());
    }
    let nested = nested.iter().map(BackupLocation::to_argument).join(", or ");
    Err(BackupsAreNested { location: catalog.location.clone(), nested }.into())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{location} has no backups, but a location within it does")]
#[info(code = "object_not_found", sent = SendState::Never)]
#[help("pass {nested}")]
struct BackupsAreNested {
    location: BackupLocation,
    nested: String,
}

/// Repeats work whose files a running writer has sent or merged since they were listed.
///
/// # Errors
/// The work failed for another reason, or each time.
pub async fn repeat_if_moved<T>(work: impl AsyncFn() -> Result<T>) -> Result<T> {
    for _ in 1..MAX_ATTEMPTS {
        match work().await {
            Err(error)
                if matches!(error.code(), codes::CHAIN_CHANGED | codes::FILE_UNREADABLE | codes::OBJECT_NOT_FOUND) => {}
            done => return done,
        }
    }
    work().await
}

/// Tells a location from a snapshot or a data directory, without a request. In a bucket, only the name shows that.
pub fn is_location(path: &Path) -> bool {
    if is_bucket_url(path) {
        return !path
            .extension()
            .is_some_and(|end| ["db", "age", "gz", "zst", "zip"].iter().any(|known| end == *known));
    }
    path.is_dir() && file_source::find_database(path).is_err_and(|error| error.code() == codes::NO_DATABASE)
}

/// Like [`is_location`], and makes sure that no object has this name: the snapshots of k3s have no extension.
pub async fn is_backup_location(ctx: &CallContext<'_>, path: &Path) -> Result<bool> {
    if !is_location(path) || ctx.replay().is_some() {
        return Ok(false);
    }

    let Some(parent) = ctx.open_location(path)?.parent() else { return Ok(true) };
    let is_object = is_bucket_url(path) && matches!(parent.find(&file_name(path)).await, Ok(Some(_)));
    Ok(!is_object)
}

/// Finds the state of the restore that a token resumes. Since then, `10min` has come to mean another time, another base
/// snapshot may serve it, and the location may have a newer state.
fn find_resumed(
    ctx: &CallContext<'_>,
    args: &Record,
    location: &Path,
    limit: Option<PastLimit>,
    at: Option<&Value>,
) -> Option<PathBuf> {
    const DAY: i64 = 24 * HOUR;
    let token = args.get("initial_cluster_token")?.as_text()?;
    let mut runs = list_runs(&ctx.caller_dirs().state).into_iter().map(|run| run.resume_args);
    let first =
        runs.find(|first| first.get("initial_cluster_token").and_then(|value| value.as_str()) == Some(token))?;
    let pinned = PathBuf::from(first.get("file")?.as_str()?);
    let (base, before) = split_point_in_time(&pinned).unwrap_or((pinned.clone(), PastLimit::End));

    let is_same = match (limit, before, at) {
        (Some(PastLimit::Time(time)), PastLimit::Time(before), Some(given)) => {
            let is_time_of_day = parse_time(given).is_none() && time.0.saturating_sub(before.0) % DAY == 0;
            before == time || is_time_of_day || parse_elapsed(given).is_some()
        }
        (Some(limit), ..) => limit == before,
        (None, ..) => is_location(location),
    };
    if is_same && base.starts_with(location) { Some(pinned) } else { None }
}

/// Reads the profile's `backups`, if they have a change log that the call's cluster continues. The cluster can respond
/// without it, so an error is only a warning.
pub async fn find_profile_log(ctx: &CallContext<'_>) -> Option<(BackupCatalog, HistoryId)> {
    let cluster = ctx.cluster.as_ref()?;
    let location = BackupLocation::parse(cluster.profile().backups.clone()?);

    let read = async {
        let repository = BackupRepository::open(ctx, &location)?;
        // Most locations have no change log, and their metadata files are not needed then.
        if repository.list_logs().await?.logs.is_empty() {
            Ok(None)
        } else {
            repository.read_catalog_with_unsent(ctx).await.map(Some)
        }
    };
    let limit = cluster.limits().at_least(LISTING_TIMEOUT);
    let listed = match tokio::time::timeout(limit, read).await {
        Ok(listed) => listed.map_err(|error: Error| error.to_single_line()),
        Err(_) => Err(format!("no response within {}", ElapsedTime::from(limit))),
    };
    let catalog = match listed {
        Ok(catalog) => catalog?,
        Err(problem) => {
            warn_not_read(ctx, &location, &problem);
            return None;
        }
    };

    let cluster = cluster.for_keys();
    let view = observe_cluster(&cluster, ObserveDepth::Reads).await.ok()?;
    let live = LiveCluster::new(&cluster, &view, EventReader::Backup);
    let Some((log, _)) = find_live_log(&live, catalog.logs.logs.iter()).await else {
        if catalog.logs.logs.iter().any(|log| log.manifest.cluster_id == view.cluster_id) {
            let problem = "it has this cluster's ID, but another history. To read it anyway, pass the location as `--db` or `--snapshot`";
            warn_not_read(ctx, &location, problem);
        }
        return None;
    };
    let history = log.manifest.history_id;
    Some((catalog, history))
}

pub fn warn_not_read(ctx: &CallContext<'_>, location: &BackupLocation, problem: &str) {
    ctx.warn(format!("the change log in {location} is not used: {problem}"));
}

/// Opens a state of the call's cluster from the profile's backups. An operation with its own `--at` or `--revision` can
/// use the cluster's history instead.
async fn open_from_profile(entry: &CatalogueEntry, ctx: &CallContext<'_>, limit: PastLimit) -> Result<Option<PathBuf>> {
    let argument = if matches!(limit, PastLimit::Time(_)) { AT } else { REVISION };
    let has_own = entry.has_own_param(argument);
    // `hash` compares the members, which no backup can.
    let found = if entry.spec.name == "hash" { None } else { find_profile_log(ctx).await };
    let Some((catalog, history)) = found else {
        if entry.spec.target != OperationTarget::ClusterOrFile || has_own {
            return Ok(None);
        }
        let help = "pass the backup location of `backup follow` as `--db`, or set `backups` in the profile";
        return Err(BadArgument::invalid(argument, "requires a continuous backup of this cluster", help).into());
    };

    let location = catalog.location.clone();
    // Only the first attempt uses the listing that was just read.
    let listed = std::cell::Cell::new(Some(catalog));
    let attempt = async || {
        let mut catalog = match listed.take() {
            Some(catalog) => catalog,
            None => BackupRepository::open(ctx, &location)?.read_catalog_with_unsent(ctx).await?,
        };
        let open = async |catalog: &BackupCatalog, route: RecoveryRoute| {
            // With other histories beside it, only the name of the base snapshot means this one.
            let is_pinned = route.is_snapshot() || catalog.list_histories().len() > 1;
            let name = if is_pinned { route.to_name() } else { name_point_in_time(location.path(), limit) };
            open_route(ctx, catalog, &route, limit, &name).await?;
            Ok(name)
        };
        let query = StateQuery { limit, base: None, history: Some(history), takes_later: false };
        read_state(ctx, &mut catalog, &query, open).await
    };

    match repeat_if_moved(attempt).await {
        Ok(name) => Ok(Some(name)),
        Err(error) if has_own && error.code() != codes::INTERRUPTED => {
            warn_not_read(ctx, &location, &error.to_single_line());
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Reads a location, or the location of a base snapshot. Returns the name of that snapshot with it.
///
/// # Errors
/// The location cannot be read.
pub async fn read_catalog_of(ctx: &CallContext<'_>, path: &Path) -> Result<(BackupCatalog, Option<String>)> {
    if !is_bucket_url(path) {
        path.metadata()
            .map_err(|source| StorageError::new(FileLocation::for_file(path), StorageFileError::Read(source)))?;
    }

    let (location, base) = if is_location(path) || path.is_dir() {
        (BackupLocation::parse(path), None)
    } else {
        (BackupLocation::of_file(path), Some(file_name(path)))
    };
    Ok((BackupRepository::open(ctx, &location)?.read_catalog_with_unsent(ctx).await?, base))
}

/// Builds the snapshot of a route, and lets it stand for a name in the rest of the call.
async fn open_route(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    route: &RecoveryRoute,
    asked: PastLimit,
    name: &Path,
) -> Result<()> {
    let mut revision = route.revision;
    let mut time = route.dated;
    if !route.is_snapshot() {
        let file =
            DatabaseFile::create_temporary(name, &ctx.caller_dirs().state.join("unpacked"), route.is_encrypted())?;
        let (snapshot, mut losses) = write_route(ctx, route, &file, PastCompaction::Keep, false).await?;
        losses.extend(crate::hints::describe_successor(ctx, catalog, route.history_id));
        losses.extend(catalog.describe_move(route.history_id));
        revision = Revision(snapshot.revision);
        if let PastLimit::Revision(_) = asked
            && let Some(recorded) = snapshot.time
        {
            time = recorded;
        }

        let newest = catalog
            .find_highest_revision(route.history_id)
            .unwrap_or((revision, route.time))
            .max((revision, route.time));
        let pinned = route.to_name();
        let cluster_id = route.cluster_id;
        ctx.unpacked.add_point_in_time(PointInTime { file, pinned, cluster_id, time, revision, newest, losses });
    }

    let name = name.display();
    let time = format_with_local_time(time.0);
    ctx.inform(match asked {
        PastLimit::Time(_) => format!("reading revision {revision} from {}", catalog.location),
        PastLimit::Revision(asked) if asked < revision.0 => format!("reading revision {asked} from {name}"),
        PastLimit::Revision(_) => format!("reading {name}: revision {revision}, recorded at {time}"),
        PastLimit::End => format!("reading {name}: revision {revision}, as of {time}"),
    });
    Ok(())
}

/// Writes the snapshot of a route into an empty file. Returns it with what it does not have exactly.
///
/// # Errors
/// The base snapshot or a segment is corrupt or cannot be read, or the file cannot be written.
pub async fn write_route(
    ctx: &CallContext<'_>,
    route: &RecoveryRoute,
    to: &DatabaseFile,
    compaction: PastCompaction,
    is_marked: bool,
) -> Result<(PastSnapshot, Vec<String>)> {
    let segments = route.fetch_segments(ctx).await?;
    warn_of_pause(ctx, route.limit, &segments);

    let file = to.open_for_writing()?;
    let path = to.storage_path().to_owned();
    if compaction == PastCompaction::Keep {
        // The rows of the events are larger still, but a base snapshot may have free pages.
        let sizes = route.segments.iter().map(|segment| segment.file.size);
        file.check_room(&path, 0, sizes.fold(route.base.size, u64::saturating_add))?;
    }

    let until = route.limit;
    let base_time = route.base.time;
    let is_exact = route.is_snapshot() && route.time <= base_time;
    let write = move |base: &BoltFile| {
        let snapshot =
            PastStore { base, segments: &segments.files, until }.write_snapshot(file, &path, compaction, is_marked)?;
        let losses = if is_exact {
            Vec::new()
        } else {
            list_losses(&snapshot, &ClusterRecords::read_unchecked(base)?, base_time)
        };
        Ok((snapshot, losses))
    };

    // `--skip-hash-check` must not turn a corrupt base snapshot into one with a valid SHA-256.
    let strict = ctx.with_file(DbFile { path: route.base_path.clone(), skip_hash_check: false });
    file_source::create_from_file(&strict, AT, &route.base_path, write).await
}

/// Warns if a version without proofs was not connected at the time.
fn warn_of_pause(ctx: &CallContext<'_>, limit: PastLimit, segments: &FetchedSegments) {
    let PastLimit::Time(time) = limit else { return };
    if let Some(pause) = segments.pauses.iter().find(|pause| pause.from < time && time < pause.to) {
        let from = format_seconds(pause.from.0);
        let to = format_seconds(pause.to.0);
        ctx.warn(format!(
            "the continuous backup was not connected from {from} to {to}, so this is the state of {from}. The events in between have \
             the time {to}; `--revision` separates them"
        ));
    }
}

/// Lists what a snapshot may not have as it was. No watch reports these things.
fn list_losses(snapshot: &PastSnapshot, base: &ClusterRecords, base_time: UtcTimestamp) -> Vec<String> {
    let count = |count: u64| if count == 1 { "1 lease".to_owned() } else { format!("{count} leases") };
    let mut losses = Vec::new();
    if !base.users.is_empty() {
        let names: Vec<_> = base.users.iter().take(5).map(|user| escape_word(&user.name)).collect();
        let more = if base.users.len() > names.len() { ", …" } else { "" };
        losses.push(format!(
            "users ({}{more}), roles and passwords are as of {}: a user who was removed since then exists again",
            names.join(", "),
            format_seconds(base_time.0)
        ));
    }

    if snapshot.keyless_leases > 0 {
        losses.push(format!(
            "leases without keys are those of the base snapshot ({}); newer ones are missing",
            count(snapshot.keyless_leases)
        ));
    }

    if snapshot.guessed_leases > 0 {
        losses.push(format!(
            "the TTL of {} is unknown, so it is {GUESSED_LEASE_TTL} seconds: `backup follow` could not look it up in time",
            count(snapshot.guessed_leases)
        ));
    }
    losses
}

/// Describes the state that a name stands for. A time is shown in UTC and in local time.
pub fn describe_point_in_time(name: &Path) -> Option<String> {
    split_point_in_time(name).map(|(location, limit)| match limit {
        PastLimit::Time(time) => format!("{} at {}", location.display(), format_with_local_time(time.0)),
        _ => format!("{} at {}", location.display(), crate::selection::describe_limit(limit)),
    })
}
