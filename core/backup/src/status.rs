//! What `doctor` knows of the backups of a running cluster.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::member::ClusterMembership;
use etcdsh_client::profile::{DefaultLimit, Profile};
use etcdsh_observe::ClusterView;
use etcdsh_observe::diagnosis::facts::{BackupFacts, BackupStatus, RecoveryWindow, ValidBackup};
use etcdsh_observe::view::MemberView;
use futures_util::future::{LocalBoxFuture, join};

use super::prelude::*;
use crate::attempts::find_last_failure;
use crate::catalog::{BackupCatalog, UnsentEvents};
use crate::follow::settings::read_rule;
use crate::foreign::find_foreign_backup;
use crate::gaps::describe_gaps;
use crate::hints::read_catalog_within;
use crate::identity::{ClusterOrigin, EventReader, HistoryId, LiveCluster, find_live_log};
use crate::log::{ChangeLog, RecoveryRoute};
use crate::metadata::{BackupFile, BackupFileName, to_timestamp};
use crate::retention::check_earlier_histories;

/// The time for which a check waits for a location. Nagios' `check_nrpe` gives up after 10 seconds.
const CHECK_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(8);
/// The time for comparing the cluster with a change log.
const MATCH_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);
/// The time that a copy may take.
const COPY_TIME: i64 = HOUR;

/// Returns true if a backup was verified and its age is known. A time in the future comes from a wrong clock.
fn is_valid_at(backup: &BackupFile, now: UtcTimestamp) -> bool {
    backup.metadata.verified && backup.metadata.timestamp().0 <= now.0 + 60 * SECOND
}

fn describe_backup(backup: &BackupFile) -> ValidBackup {
    let BackupFile { path, metadata } = backup;
    ValidBackup {
        path: path.to_string_lossy().into_owned(),
        time: metadata.timestamp(),
        revision: metadata.revision,
        started: metadata.started,
        lacks_revisions: metadata.lacks_revisions,
    }
}

/// Lists the valid backups of a cluster, the newest first.
pub(crate) fn select_valid_backups<'b>(
    all: impl IntoIterator<Item = &'b BackupFile>,
    cluster: ClusterId,
    now: UtcTimestamp,
) -> Vec<ValidBackup> {
    all.into_iter()
        .filter(|backup| backup.metadata.cluster_id == cluster && is_valid_at(backup, now))
        .map(describe_backup)
        .collect()
}

/// Reads the backups of a cluster in a location, and their copies in the other locations of the profile.
pub fn read_backup_facts<'a>(
    ctx: &'a CallContext<'_>,
    location: &'a BackupLocation,
    view: &'a ClusterView,
) -> LocalBoxFuture<'a, BackupFacts> {
    Box::pin(async move {
        let profile = ctx.require_settings().ok().filter(|profile| location.is_of_profile(profile));
        let others: Vec<_> = profile
            .iter()
            .flat_map(|profile| &profile.backups_also)
            .map(BackupLocation::parse)
            .filter(|other| other != location)
            .collect();
        let copies = join_all(others.iter().map(|other| read_catalog_within(ctx, other, CHECK_TIMEOUT)));
        let (mut catalog, copies) = match join(read_catalog_within(ctx, location, CHECK_TIMEOUT), copies).await {
            (Ok(catalog), copies) => (catalog, copies),
            (Err(error), _) => return BackupFacts::Unreadable(error.to_single_line()),
        };

        let now = UtcTimestamp::now();
        let log = find_own_log(ctx, &catalog, view).await;
        let own = list_own_backups(&catalog, view, log);
        let newest = own.iter().copied().find(|backup| is_valid_at(backup, now));
        let restorable = find_recovery_window(&catalog, log, view, profile, now);
        let is_recording = restorable.as_ref().is_some_and(RecoveryWindow::is_current);
        let has_recipients = profile.is_some_and(|profile| !profile.encrypt_to.is_empty());

        // Look for histories with data that the cluster no longer has.
        let FullestHistory { backup: highest, is_ahead: is_log_ahead } = find_fullest(ctx, &catalog, &own, log, view);
        let fullest = highest.map(BackupFile::history_id);
        let mut abandoned = list_abandoned(ctx, &catalog, newest, view).await;
        let is_ahead =
            |backup: &BackupFile| view.newest_revision().is_some_and(|current| backup.metadata.revision > current);
        let may_have_lost = !abandoned.is_empty() || highest.is_some_and(is_ahead) || is_log_ahead;
        // The history of the newest backup may have been lost as well.
        if !abandoned.is_empty()
            && let Some(newest) = newest
            && is_ahead(newest)
        {
            abandoned.push(newest.history_id());
        }

        let mut status = BackupStatus {
            last_failure: find_last_failure(ctx.caller_dirs(), location.path()),
            missing_copies: others
                .iter()
                .zip(copies)
                .filter_map(|(other, copies)| find_missing_copy(&own, log, other, copies, now))
                .collect(),
            unencrypted: if has_recipients { list_unencrypted(newest, log, is_recording) } else { Vec::new() },
            needs_recipients: !has_recipients && catalog.check_plaintext(view.cluster_id).is_err(),
            damage: list_damage(&catalog, log, view.cluster_id),
            gaps: describe_gaps(own.iter().copied()),
            fullest: None,
            is_log_ahead,
            abandoned: Vec::new(),
            complete: Vec::new(),
            foreign: None,
        };
        let newest_time = newest.map(|backup| backup.metadata.timestamp());
        if newest_time.is_none_or(|time| now.0 - time.0 > BackupFacts::OLD_AGE) {
            status.foreign = Box::pin(find_foreign_backup(ctx, &catalog, view, newest_time)).await;
        }
        let valid = select_valid_backups(own, view.cluster_id, now);

        // Unsent events are no backup, but a state to restore must include them.
        if may_have_lost {
            let named: BTreeSet<_> = fullest.iter().chain(&abandoned).collect();
            for message in named.into_iter().filter_map(|id| catalog.describe_move(*id)) {
                ctx.warn(message);
            }
            catalog.add_unsent(ctx, UnsentEvents::All).await;
        }

        let describe_end = |id| catalog.find_newest_of(id).map(|route| describe_route(&catalog, &route));
        status.fullest = fullest.and_then(describe_end);
        status.abandoned = abandoned.into_iter().filter_map(describe_end).collect();
        if catalog.snapshots.backups.iter().any(|backup| backup.metadata.lacks_revisions) {
            let complete = catalog.list_complete_states(ctx.caller_dirs(), list_own_backups(&catalog, view, None));
            status.complete = complete.iter().map(|route| describe_route(&catalog, route)).collect();
        }
        status.abandoned.sort_by_key(|end| end.time);

        BackupFacts::Listed { location: location.to_string(), valid, restorable, status: Box::new(status) }
    })
}

fn list_unencrypted(newest: Option<&BackupFile>, log: Option<&ChangeLog>, is_recording: bool) -> Vec<String> {
    let mut unencrypted = Vec::new();
    if let Some(newest) = newest
        && !newest.metadata.is_encrypted()
    {
        unencrypted.push(format!("the newest backup {}", newest.path.display()));
    }
    if is_recording && log.is_some_and(|log| !log.manifest.is_encrypted) {
        unencrypted.push("the change log".to_owned());
    }
    unencrypted
}

fn list_damage(catalog: &BackupCatalog, log: Option<&ChangeLog>, cluster_id: ClusterId) -> Vec<String> {
    let mut damage = catalog.logs.problems.clone();
    if let Some(log) = log {
        damage.extend(log.list_missing());
    }
    for invalid in &catalog.snapshots.invalid {
        if invalid.cluster_id == Some(cluster_id) && !invalid.is_archived {
            damage.push(format!("{}: {}", invalid.path.display(), invalid.problem));
        }
    }
    damage
}

/// Returns true if the metadata of a backup in the profile's location shows further members of a cluster.
pub async fn has_larger_backup(ctx: &CallContext<'_>, list: &ClusterMembership) -> bool {
    let view =
        &ClusterView::unconfirmed(list.cluster_id, list.members.iter().cloned().map(MemberView::unasked).collect());
    let Some(path) = ctx.require_settings().ok().and_then(|profile| profile.backups.clone()) else { return false };
    let catalog = match read_catalog_within(ctx, &BackupLocation::parse(&path), CHECK_TIMEOUT).await {
        Ok(catalog) => catalog,
        Err(error) => {
            if error.code() == codes::TIMEOUT {
                ctx.warn(format!("the backups were not searched for further members: {error}"));
            }
            return false;
        }
    };

    let url_count = ClusterOrigin::of_view(view).urls.len();
    let is_larger = |backup: &BackupFile| {
        let is_from_unlisted_member = view.get(backup.metadata.member_id).is_none();
        let has_more_urls = url_count > 0 && backup.origin().urls.len() > url_count;
        is_from_unlisted_member || has_more_urls
    };
    list_own_backups(&catalog, view, None).into_iter().any(is_larger)
}

/// The history that has reached the highest revision.
struct FullestHistory<'c> {
    /// One of its backups; none if no history has a valid one.
    backup: Option<&'c BackupFile>,
    /// True if it has ended at a higher revision than the cluster has.
    is_ahead: bool,
}

fn find_fullest<'c>(
    ctx: &CallContext<'_>,
    catalog: &'c BackupCatalog,
    own: &[&'c BackupFile],
    log: Option<&ChangeLog>,
    view: &ClusterView,
) -> FullestHistory<'c> {
    let dirs = ctx.caller_dirs();
    let origin = ClusterOrigin::of_view(view);
    let mut ahead = match view.newest_revision() {
        Some(current) => catalog.list_histories_ahead(dirs, view.cluster_id, &origin, current),
        None => Vec::new(),
    };
    // The end of the cluster's own change log may be newer than the view, and proves no loss.
    ahead.retain(|id| log.is_none_or(|log| log.manifest.history_id != *id));
    let is_ahead = |backup: &&BackupFile| ahead.contains(&backup.history_id());
    let has_ended = |backup: &BackupFile| log.is_none() || is_ahead(&backup);

    let superseded = catalog.list_superseded(dirs);
    let mut seen = BTreeSet::new();
    let candidates = own.iter().copied().chain(catalog.snapshots.backups.iter().filter(is_ahead));
    let mut ends = Vec::new();
    for backup in candidates.filter(|backup| backup.metadata.verified && !superseded.contains(&backup.history_id())) {
        // The first backup of a history that has ended stands for its last state.
        let is_first = seen.insert(backup.history_id());
        if is_first
            && has_ended(backup)
            && let Some(last) = catalog.find_newest_of(backup.history_id())
        {
            ends.push((last.revision, backup));
        } else {
            ends.push((backup.metadata.revision, backup));
        }
    }

    let Some((end, highest)) = ends.into_iter().max_by_key(|(end, _)| *end) else {
        return FullestHistory { backup: None, is_ahead: false };
    };
    FullestHistory {
        backup: Some(highest),
        is_ahead: has_ended(highest) && view.newest_revision().is_some_and(|current| end > current),
    }
}

fn describe_route(catalog: &BackupCatalog, route: &RecoveryRoute) -> ValidBackup {
    let path = route.to_name().to_string_lossy().into_owned();
    ValidBackup {
        path,
        time: route.time,
        revision: route.revision,
        started: None,
        lacks_revisions: catalog.has_gap(route),
    }
}

/// Lists the earlier histories that the cluster is not shown to continue.
async fn list_abandoned(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    newest: Option<&BackupFile>,
    view: &ClusterView,
) -> Vec<HistoryId> {
    let (Some(newest), Ok(cluster)) = (newest, ctx.require_cluster()) else { return Vec::new() };
    let live = LiveCluster::new(cluster, view, EventReader::Check);
    let limit = ctx.limits().at_least(MATCH_TIMEOUT);
    match tokio::time::timeout(limit, check_earlier_histories(ctx, catalog, newest, &newest.path, &live)).await {
        Ok(earlier) => earlier.lost,
        Err(_) => {
            ctx.warn(format!(
                "comparing the cluster with earlier backups timed out after {}",
                ElapsedTime::from(limit)
            ));
            catalog.list_earlier_histories(ctx.caller_dirs(), newest.history_id()).iter().map(|old| old.id).collect()
        }
    }
}

/// Finds the change log that the cluster continues. If the cluster cannot be read, its origin decides.
async fn find_own_log<'c>(
    ctx: &CallContext<'_>,
    catalog: &'c BackupCatalog,
    view: &ClusterView,
) -> Option<&'c ChangeLog> {
    let live = LiveCluster::new(ctx.require_cluster().ok()?, view, EventReader::Check);
    let limit = ctx.limits().at_least(MATCH_TIMEOUT);
    match tokio::time::timeout(limit, find_live_log(&live, catalog.logs.logs.iter())).await {
        Ok(found) => found.map(|(log, _)| log),
        Err(_) => {
            let origin = ClusterOrigin::of_view(view);
            let is_own =
                |log: &&ChangeLog| log.manifest.cluster_id == view.cluster_id && log.manifest.origin.is_same(&origin);
            catalog.logs.logs.iter().filter(is_own).max_by_key(|log| log.manifest.last_time())
        }
    }
}

/// Lists the backups of a cluster, also from before a loss of its data, but not those of another cluster with the same
/// ID. The host is not compared, because this may be another one than that which saves the backups.
fn list_own_backups<'c>(
    catalog: &'c BackupCatalog,
    view: &ClusterView,
    log: Option<&ChangeLog>,
) -> Vec<&'c BackupFile> {
    let origin = ClusterOrigin::of_view(view);
    let of_cluster = || catalog.snapshots.backups.iter().filter(|backup| backup.metadata.cluster_id == view.cluster_id);
    let has_origin = |backup: &&BackupFile| {
        backup.metadata.lineage.as_ref().is_none_or(|lineage| lineage.origin.shares_urls(&origin))
    };
    let mut histories: BTreeSet<HistoryId> = of_cluster().filter(has_origin).map(BackupFile::history_id).collect();

    // Only the change log knows of a move since the last snapshot.
    let moved = catalog.list_histories().into_iter().filter(|history| history.origin().shares_urls(&origin));
    histories.extend(moved.map(|history| history.id).chain(log.map(|log| log.manifest.history_id)));

    let histories = &histories - &catalog.list_given_up();
    of_cluster().filter(|backup| histories.contains(&backup.history_id())).collect()
}

/// Returns a location with the reason why it lacks a current copy of the backups of `backup run`.
fn find_missing_copy(
    own: &[&BackupFile],
    log: Option<&ChangeLog>,
    location: &BackupLocation,
    copies: Result<BackupCatalog>,
    now: UtcTimestamp,
) -> Option<(String, String)> {
    let mut runs = own
        .iter()
        .filter(|backup| backup.metadata.verified && !backup.metadata.is_base && backup.metadata.timestamp() <= now);
    let newest = runs.next()?;
    let catalog = match copies {
        Ok(catalog) => catalog,
        Err(error) => return Some((location.to_string(), error.to_single_line())),
    };

    let copies = &catalog.snapshots;
    let history = find_history_of_copies(own, newest, &copies.backups);
    let copied_log = catalog.find_log(history);
    let has_log = |backup: &BackupFile| log.is_none_or(|log| is_log_copied(log, copied_log, backup, now));
    let has_copy = |backup: &BackupFile| {
        let is_as_new = |copy: &BackupFile| copy.history_id() == history && copy.metadata.time >= backup.metadata.time;
        copies.backups.iter().any(|copy| copy.metadata.verified && is_as_new(copy)) && has_log(backup)
    };

    // A run saves the backup first, so the copy of the newest one may still be on its way.
    let is_recent = now.0 - newest.metadata.timestamp().0 < COPY_TIME;
    let is_uploading = copies
        .incomplete
        .iter()
        .filter_map(|file| BackupFileName::from_path(&file.path))
        .any(|name| now.0 - to_timestamp(name.time).0 < COPY_TIME);
    let may_be_on_its_way = is_recent && (is_uploading || runs.next().is_some_and(|previous| has_copy(previous)));
    if has_copy(newest) || may_be_on_its_way {
        return None;
    }

    let missing = if has_log(newest) { newest.path.display().to_string() } else { "the recent change log".to_owned() };
    Some((location.to_string(), format!("it has no copy of {missing}")))
}

/// Returns the ID that the history of the newest backup has in another location. A backup that both have shows it.
fn find_history_of_copies(own: &[&BackupFile], newest: &BackupFile, copies: &[BackupFile]) -> HistoryId {
    let history = newest.history_id();
    for copy in copies.iter().filter(|copy| copy.metadata.cluster_id == newest.metadata.cluster_id) {
        if own.iter().any(|backup| backup.history_id() == history && backup.metadata.time == copy.metadata.time) {
            return copy.history_id();
        }
    }
    history
}

/// Returns true if the copy of a change log goes as far as the log did at the time of a backup, except for a minute.
/// The run that saves a backup copies that much.
fn is_log_copied(log: &ChangeLog, copy: Option<&ChangeLog>, backup: &BackupFile, now: UtcTimestamp) -> bool {
    let time = backup.metadata.timestamp();
    let spans = log.summarize(now).spans;
    let ends = spans.iter().filter(|(from, _)| *from < time).map(|(_, to)| time.min(*to));
    let Some(wanted_end) = ends.max() else { return true };

    let Some(copy) = copy else { return false };
    copy.summarize(now).spans.last().is_some_and(|(_, to)| to.0 >= wanted_end.0 - 60 * SECOND)
}

/// Returns the recovery window of the cluster's change log. It is empty if there should be a log, and none otherwise.
fn find_recovery_window(
    catalog: &BackupCatalog,
    log: Option<&ChangeLog>,
    view: &ClusterView,
    profile: Option<&Profile>,
    now: UtcTimestamp,
) -> Option<RecoveryWindow> {
    if let Some(log) = log {
        return Some(log.summarize(now));
    }

    // A restored cluster has a new history, so a continuous backup that has not come back shows only by the log of the
    // old one.
    let logs =
        || catalog.logs.logs.iter().filter(|other| other.manifest.origin.shares_urls(&ClusterOrigin::of_view(view)));
    let was_followed = logs().next().is_some() && !logs().any(|other| other.summarize(now).is_current());
    let is_expected =
        profile.is_some_and(|profile| read_rule(&profile.maintain, "follow").is_ok_and(|follow| follow == Some(true)));
    if was_followed || is_expected {
        Some(RecoveryWindow { spans: Vec::new(), was_stopped: false, listed: now })
    } else {
        None
    }
}
