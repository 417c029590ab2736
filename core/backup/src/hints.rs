//! The backups that this host knows of: the locations of `backup run`, and the snapshots that changes saved first.
//! Messages name them where etcd's history does not reach back far enough.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::member::Member;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::local_history::line_file::LineFile;
use etcdsh_observe::local_history::snapshots::list_saved_snapshots;
use etcdsh_observe::revision_samples::find_time_of;
use etcdsh_storage::format::changes::PastLimit;

use super::prelude::*;
use crate::catalog::{BackupCatalog, UnsentEvents};
use crate::identity::HistoryId;
use crate::log::RecoveryRoute;
use crate::metadata::{MAX_METADATA_SIZE, file_name, has_backup_name, metadata_path, parse_metadata};

/// The time for which a hint waits for a bucket.
const HINT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);

/// Reads a location for a caller that has other work to do.
pub(crate) async fn read_catalog_within(
    ctx: &CallContext<'_>,
    location: &BackupLocation,
    default: DefaultLimit,
) -> Result<BackupCatalog> {
    let timeout = ctx.limits().at_least(default);
    let repository = BackupRepository::open(ctx, location)?;
    let read = tokio::time::timeout(timeout, ctx.run_cancellable(repository.read_catalog())).await;
    read.map_err(|_| ListingTimedOut { location: location.clone(), timeout: timeout.into() })?
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("listing {location} timed out after {}", timeout.to_words())]
#[info(code = "timeout", retryable)]
#[help("`backup list` waits longer, and shows the cause")]
struct ListingTimedOut {
    location: BackupLocation,
    timeout: ElapsedTime,
}

fn locations_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.backups.txt"))
}

fn read_locations(dirs: &CallerDirs, cluster: ClusterId) -> Vec<BackupLocation> {
    locations_file(dirs, cluster).read_lines(|line| Some(BackupLocation::parse(line)))
}

/// Records a location with backups of a cluster. Write errors are ignored, because only messages need it.
pub(crate) fn record_location(dirs: &CallerDirs, cluster: ClusterId, location: &BackupLocation) {
    let Some(name) = location.path().to_str().filter(|name| !name.contains('\n')) else { return };
    if !read_locations(dirs, cluster).contains(location) {
        locations_file(dirs, cluster).append_line(name);
    }
}

/// The backups that may have what a compaction has removed.
#[derive(Debug, Default)]
pub struct EarlierBackups {
    /// The name of a snapshot or of a point in time.
    pub state: Option<PathBuf>,
    /// A location whose change log has older events.
    pub log: Option<BackupLocation>,
}

impl EarlierBackups {
    /// Returns the state as an argument, or a placeholder.
    pub fn quote_state(&self) -> String {
        self.state.as_ref().map_or_else(|| "FILE".to_owned(), |path| quote_argument(&path.to_string_lossy()))
    }
}

/// Finds the backups of a cluster up to a revision. Their state is the newest one from before `since`, or else the
/// oldest one.
pub async fn find_earlier_backups(
    ctx: &CallContext<'_>,
    cluster: ClusterId,
    last: Revision,
    since: Option<UtcTimestamp>,
) -> EarlierBackups {
    let mut locations = read_locations(ctx.caller_dirs(), cluster);
    if let Ok(profile) = ctx.require_settings()
        && let Some(location) = profile.backups.as_ref().map(BackupLocation::parse)
        && !locations.contains(&location)
    {
        locations.push(location);
    }
    let mut catalogs =
        join_all(locations.iter().map(|location| read_catalog_within(ctx, location, HINT_TIMEOUT))).await;
    for catalog in catalogs.iter_mut().flatten() {
        catalog.add_unsent(ctx, UnsentEvents::Overdue).await;
    }

    let mut states = list_saved_snapshots(ctx.caller_dirs(), cluster);
    // Only the names of these are read, and those have no revision.
    let limit = find_time_of(ctx.caller_dirs(), cluster, Revision(last.0.saturating_add(1)));
    states.retain(|(time, _)| limit.is_none_or(|limit| *time <= limit.0));

    let mut logs = Vec::new();
    for catalog in catalogs.iter().flatten() {
        for history in catalog.list_histories().into_iter().filter(|history| history.cluster_id == cluster) {
            let mut routes: Vec<_> = history.backups.iter().map(|backup| RecoveryRoute::for_snapshot(backup)).collect();
            if let Some(log) = history.log {
                routes.extend(log.list_last_routes());
                if let Some(time) = since
                    && let Some(route) = log.find_route(PastLimit::Time(time), None)
                {
                    routes.push(route);
                }
                let older = log.list_whole_routes().into_iter().filter(|route| route.base.revision <= last);
                logs.extend(older.map(|route| (route.time, &catalog.location)));
            }
            states.extend(
                routes.iter().filter(|route| route.revision <= last).map(|route| (route.time.0, route.to_name())),
            );
        }
    }

    EarlierBackups {
        state: select_backup(states, since.unwrap_or(UtcTimestamp(i64::MAX))),
        log: logs.into_iter().max_by_key(|(time, _)| *time).map(|(_, location)| location.clone()),
    }
}

fn select_backup(mut all: Vec<(i64, PathBuf)>, time: UtcTimestamp) -> Option<PathBuf> {
    all.sort();
    let first_later = all.partition_point(|(saved, _)| *saved <= time.0);
    all.into_iter().nth(first_later.saturating_sub(1)).map(|(_, path)| path)
}

/// The source of a restore, and the highest revision that its location has of the same cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSource {
    pub cluster_id: ClusterId,
    pub time: UtcTimestamp,
    /// The name, time and revision of the state with the highest revision.
    pub newest: (PathBuf, UtcTimestamp, Revision),
    /// What it does not have exactly, and what its location has beyond it.
    pub losses: Vec<String>,
}

/// Looks up a snapshot by its metadata file, or a point in time by its change log. Returns none for files of other
/// tools.
pub async fn find_backup(ctx: &CallContext<'_>, file: &Path) -> Option<RestoreSource> {
    if let Some(point) = ctx.find_point_in_time(file) {
        let (revision, seen) = point.newest;
        let newest = (file.to_owned(), seen, revision);
        return Some(RestoreSource { cluster_id: point.cluster_id, time: point.time, newest, losses: point.losses });
    }

    // A link with another name, such as `latest.db`, has no metadata file.
    let is_named = has_backup_name(file) || BackupLocation::of_file(file).is_bucket();
    let file = if is_named { file.to_owned() } else { file.canonicalize().ok()? };
    let location = BackupLocation::of_file(&file);
    let repository = BackupRepository::open(ctx, &location).ok()?;
    let catalog = match ctx.run_cancellable(repository.read_catalog_with_unsent(ctx)).await {
        Ok(catalog) => catalog,
        Err(error) => {
            if location.is_bucket() && !ctx.cancel_token().is_cancelled() {
                let file = file.display();
                let error = error.to_single_line();
                ctx.warn(format!("cannot find out whether there are newer backups than {file}: {error}"));
            }
            return None;
        }
    };

    let is_file = |path: &Path| metadata_path(path).file_name() == metadata_path(&file).file_name();
    let own = catalog.snapshots.backups.iter().find(|backup| is_file(&backup.path))?;
    let cluster_id = own.metadata.cluster_id;
    let time = own.metadata.timestamp();
    let revision = own.metadata.revision;

    // A cluster that was restored has another ID, and the same clients.
    let origin = own.origin();
    let of_cluster = catalog.list_histories().into_iter().filter(|history| {
        history.cluster_id == cluster_id
            || history.origin().is_known_same(&origin)
            || history.list_restore_sources().contains(&own.history_id())
    });
    let highest =
        of_cluster.filter_map(|history| catalog.find_newest_of(history.id)).max_by_key(|route| route.revision);
    let newest = match highest {
        Some(route) => (route.to_name(), route.time, route.revision),
        None => (own.path.clone(), time, revision),
    };

    let mut losses = Vec::new();
    if let Some(route) = catalog.find_newest_of(own.history_id())
        && route.revision > revision
    {
        losses.push(format!(
            "{location} has later changes, up to revision {} at {}; to restore them too, pass {}",
            route.revision,
            format_seconds(route.dated.0),
            quote_argument(&route.to_name().to_string_lossy())
        ));
    }
    losses.extend(catalog.describe_move(own.history_id()));
    losses.extend(describe_successor(ctx, &catalog, own.history_id()));
    Some(RestoreSource { cluster_id, time, newest, losses })
}

/// Reads the member list in the metadata of a snapshot, or of the base snapshot of a point in time.
pub async fn read_stored_members(ctx: &CallContext<'_>, file: &Path) -> Option<Vec<Member>> {
    let base = ctx.find_point_in_time(file).and_then(|point| split_point_in_time(&point.pinned));
    let file = base.map_or_else(|| file.to_owned(), |(base, _)| base);
    let file = file.canonicalize().unwrap_or(file);

    let location = ctx.open_location(BackupLocation::of_file(&file).path()).ok()?;
    let bytes =
        ctx.run_cancellable(location.read(&file_name(&metadata_path(&file)), MAX_METADATA_SIZE)).await.ok()??;
    let members = parse_metadata(&bytes).ok()?.members;
    if members.is_empty() { None } else { Some(members) }
}

/// Names the newest backup of the cluster that a restore has put in the place of a history.
pub(crate) fn describe_successor(ctx: &CallContext<'_>, catalog: &BackupCatalog, history: HistoryId) -> Option<String> {
    let has_replaced = |id: &HistoryId| catalog.list_replaced_by(ctx.caller_dirs(), *id).get(&history) == Some(&true);
    let successors = catalog.list_histories().into_iter().map(|history| history.id).filter(has_replaced);
    let route = successors.filter_map(|id| catalog.find_newest_of(id)).max_by_key(|route| route.time)?;

    let name = quote_argument(&route.to_name().to_string_lossy());
    let time = format_seconds(route.dated.0);
    Some(format!(
        "this snapshot is from before a restore. The restored cluster has later backups, of which the newest is {name}, from {time}"
    ))
}

/// Describes the delta snapshots that continue a full snapshot of Gardener's etcd-backup-restore.
pub async fn describe_later_deltas(ctx: &CallContext<'_>, file: &Path) -> Option<String> {
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let revision = parse_last_revision(&file_name(&file), "Full-")?;
    let location = ctx.open_location(BackupLocation::of_file(&file).path()).ok()?;
    let listing = ctx.run_cancellable(location.list()).await.ok()?;

    let newest = listing.files.iter().filter_map(|delta| parse_last_revision(&delta.name, "Incr-")).max()?;
    if newest <= revision {
        return None;
    }
    Some(format!(
        "the Incr-* files beside the snapshot have later writes, up to revision {newest}, which are not restored; \
         Gardener's `etcdbrctl restore` applies them"
    ))
}

/// Reads a name of the form KIND-FIRST-LAST-TIME.
fn parse_last_revision(name: &str, kind: &str) -> Option<i64> {
    name.strip_prefix(kind)?.split('-').nth(1)?.parse().ok()
}

/// Warns of what a restore from a snapshot or a point in time leaves out, and returns its source.
pub async fn warn_of_losses(ctx: &CallContext<'_>, file: &Path) -> Option<RestoreSource> {
    if let Some(message) = describe_later_deltas(ctx, file).await {
        ctx.warn(message);
    }

    let source = find_backup(ctx, file).await?;
    for message in &source.losses {
        ctx.warn(message.clone());
    }
    Some(source)
}

#[cfg(test)]
mod tests {
    use chrono::Utc;

    use super::*;
    use crate::directory::write_metadata;
    use crate::metadata::BackupMetadata;

    #[test]
    fn backup_from_before_the_time_is_preferred() {
        let all = || [30, 10, 20].map(|time| (time, PathBuf::from(time.to_string()))).to_vec();
        let select = |time| select_backup(all(), UtcTimestamp(time)).map(|path| path.display().to_string());
        assert_eq!([25, 5, 99].map(select), ["20", "10", "30"].map(|path| Some(path.to_owned())));
        assert_eq!(select_backup(Vec::new(), UtcTimestamp(5)), None);
    }

    #[test]
    fn locations_are_recorded_once() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        for path in ["/a", "/b c", "/a"] {
            record_location(&dirs, ClusterId(1), &BackupLocation::parse(path));
        }
        assert_eq!(read_locations(&dirs, ClusterId(1)), ["/a", "/b c"].map(BackupLocation::parse));
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn a_link_to_the_latest_backup_is_that_backup() {
        let directory = tempfile::tempdir().unwrap();
        let [file, latest] = ["abc-20261127T123001Z.db", "latest.db"].map(|name| directory.path().join(name));
        std::fs::write(&file, b"").unwrap();
        write_metadata(&file, &BackupMetadata::for_planned_backup(ClusterId(0xabc), Utc::now())).unwrap();
        std::os::unix::fs::symlink(file.file_name().unwrap(), &latest).unwrap();
        let dirs = CallerDirs::from_env(directory.path().to_owned(), |_| None);
        let ctx = CallContext::without_cluster(&dirs, &|_| {}, &Default::default());
        assert_eq!(find_backup(&ctx, &latest).await.unwrap().cluster_id, ClusterId(0xabc));
        assert_eq!(find_backup(&ctx, &latest).await, find_backup(&ctx, &file).await);
    }
}
