//! Chooses the state of a location for a time, a revision or neither, or explains why there is none.

use etcdsh_base::units::format_rfc3339;
use etcdsh_observe::diagnosis::facts::RecoveryWindow;
use etcdsh_storage::format::changes::PastLimit;

use super::prelude::*;
use crate::catalog::{BackupCatalog, SeveralHistories};
use crate::identity::HistoryId;
use crate::log::{ChangeLog, RecoveryRoute};
use crate::metadata::{BackupFile, file_name};

/// The arguments that limit a state.
pub(crate) const AT: &str = "at";
pub(crate) const REVISION: &str = "revision";

pub struct StateQuery<'q> {
    pub limit: PastLimit,
    /// The file name of the base snapshot to start from.
    pub base: Option<&'q str>,
    pub history: Option<HistoryId>,
    /// True if the caller can read a revision from the history in a later snapshot.
    pub takes_later: bool,
}

pub(crate) fn describe_limit(limit: PastLimit) -> String {
    match limit {
        PastLimit::Time(time) => format_seconds(time.0),
        PastLimit::Revision(revision) => format!("revision {revision}"),
        PastLimit::End => "the newest state".to_owned(),
    }
}

impl BackupCatalog {
    /// Finds the state that a query means. If that is the newest one, it warns of what is newer and cannot be used.
    ///
    /// # Errors
    /// The location cannot restore it, or several histories have it.
    pub(crate) fn select_state(&self, ctx: &CallContext<'_>, query: &StateQuery<'_>) -> Result<RecoveryRoute> {
        let StateQuery { limit, base, history, .. } = *query;
        let is_wanted = |log: &&ChangeLog| {
            history.is_none_or(|id| id == log.manifest.history_id) && base.is_none_or(|name| log.has_base_named(name))
        };
        let logs: Vec<&ChangeLog> = self.logs.logs.iter().filter(is_wanted).collect();
        let mut routes: Vec<RecoveryRoute> = match (limit, base) {
            (_, Some(name)) if logs.is_empty() => {
                let backup = self.snapshots.backups.iter().find(|backup| file_name(&backup.path) == name);
                let route = backup.filter(|backup| backup.metadata.verified).map(RecoveryRoute::for_snapshot);
                if let Some(route) = route.filter(|route| limit == PastLimit::End || limit == route.limit) {
                    return Ok(route);
                }
                let (argument, help) = match limit {
                    PastLimit::Time(_) => (
                        AT,
                        "pass the backup location of `backup follow`; a snapshot has no times, but `--revision` reads its history",
                    ),
                    _ => (REVISION, "pass the backup location of `backup follow` in place of the snapshot"),
                };
                return Err(
                    BadArgument::invalid(argument, "requires a running cluster or a continuous backup", help).into()
                );
            }
            (PastLimit::End, None) => self.find_newest(ctx)?.into_iter().collect(),
            (PastLimit::Revision(_), None) => logs.iter().flat_map(|log| list_distinct_routes(log, limit)).collect(),
            _ => logs.iter().filter_map(|log| log.find_route(limit, base)).collect(),
        };
        if let (PastLimit::Revision(revision), None) = (limit, base) {
            routes.extend(self.list_snapshot_routes(Revision(revision), query, &routes));
        }
        if let (PastLimit::Time(time), None, true) = (limit, base, routes.is_empty()) {
            // The time of a snapshot, as `backup list` shows it, means that snapshot.
            let is_own = |it: &&BackupFile| it.metadata.verified && history.is_none_or(|id| id == it.history_id());
            let exact =
                self.snapshots.backups.iter().filter(is_own).filter(|backup| backup.metadata.timestamp() == time);
            routes.extend(exact.map(RecoveryRoute::for_snapshot));
        }
        if routes.len() > 1 {
            return Err(SeveralHistories::new(
                self,
                format!("has {} in several histories", describe_limit(limit)),
                &routes,
            )
            .into());
        }
        let route = routes.pop().ok_or_else(|| self.refuse_limit(&logs, query))?;
        match (limit, base, history) {
            (PastLimit::End, ..) => self.list_omissions(&route).into_iter().for_each(|omission| ctx.warn(omission)),
            (PastLimit::Time(time), None, None) if self.has_other_history_at(route.history_id, time) => {
                let problem = format!("has several histories, and only one of them has {}", describe_limit(limit));
                return Err(SeveralHistories::new(self, problem, &[route]).into());
            }
            (PastLimit::Revision(_), None, None) => self.warn_of_later_history(ctx, route.history_id),
            _ => {}
        }
        Ok(route)
    }

    /// Returns true if another history had begun by a time, and ran beside this one.
    fn has_other_history_at(&self, id: HistoryId, time: UtcTimestamp) -> bool {
        let histories = self.list_histories();
        histories.iter().find(|own| own.id == id).is_some_and(|own| {
            histories.iter().any(|it| it.id != id && it.find_first_time() <= time && !it.has_ended_before(own))
        })
    }

    /// Finds a snapshot with a revision in each history whose change log does not have it.
    fn list_snapshot_routes(
        &self,
        revision: Revision,
        query: &StateQuery<'_>,
        known: &[RecoveryRoute],
    ) -> Vec<RecoveryRoute> {
        let fits = |backup: &&&BackupFile| {
            backup.metadata.revision == revision
                || query.takes_later && known.is_empty() && backup.metadata.revision > revision
        };
        let histories = self.list_histories().into_iter().filter(|history| {
            query.history.is_none_or(|id| id == history.id) && known.iter().all(|route| route.history_id != history.id)
        });
        let find = |backups: Vec<&BackupFile>| {
            backups
                .iter()
                .filter(fits)
                .min_by_key(|backup| backup.metadata.revision)
                .map(|backup| RecoveryRoute::for_snapshot(backup))
        };
        histories.filter_map(|history| find(history.backups)).collect()
    }

    /// Returns the highest revision that the clients of a history may have seen, also if it cannot be restored, and the last time that
    /// is known. A cluster that was restored has another history, and the same clients.
    pub(crate) fn find_highest_revision(&self, id: HistoryId) -> Option<(Revision, UtcTimestamp)> {
        let histories = self.list_histories();
        let origin = histories.iter().find(|history| history.id == id)?.find_origin();
        let related = histories
            .iter()
            .filter(|it| it.find_origin().shares_urls(&origin) || it.list_restore_sources().contains(&id));
        let chains = related.clone().flat_map(|history| history.log).flat_map(|log| &log.manifest.chains);
        let backups =
            related.flat_map(|history| &history.backups).map(|it| (it.metadata.revision, it.metadata.timestamp()));
        chains
            .map(|chain| (chain.revision, chain.find_last_time()))
            .chain(backups)
            .reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))
    }

    /// Describes the recovery window in a line for each history.
    pub fn describe_windows<'l>(logs: impl ExactSizeIterator<Item = &'l ChangeLog>) -> Vec<String> {
        let is_single = logs.len() == 1;
        let now = UtcTimestamp::now();
        let describe = |log: &ChangeLog| match (is_single, log.summarize(now)) {
            (true, window) => window.to_string(),
            (false, window) => {
                format!("cluster {}, history {}: {window}", log.manifest.cluster_id, log.manifest.history_id)
            }
        };
        logs.map(describe).collect()
    }

    /// Explains why a time or revision cannot be restored, and what can.
    fn refuse_limit(&self, logs: &[&ChangeLog], query: &StateQuery<'_>) -> Error {
        let limit = query.limit;
        let location = self.location.clone();
        if logs.is_empty() {
            let problem = self.logs.problems.first().map(|problem| format!(": {problem}")).unwrap_or_default();
            let argument = if matches!(limit, PastLimit::Revision(_)) { REVISION } else { AT };
            return RestoreLimitError::NotFollowed { location, argument, problem }.into();
        }
        let asked = describe_limit(limit);
        let now = UtcTimestamp::now();
        let PastLimit::Time(time) = limit else {
            let ranges = logs
                .iter()
                .flat_map(|log| log.list_whole_routes())
                .map(|it| format!("{} to {}", it.base.revision, it.revision));
            let is_single = |backup: &&BackupFile| {
                let log = logs.iter().find(|log| log.manifest.history_id == backup.history_id());
                let limit = PastLimit::Revision(backup.metadata.revision.0);
                backup.metadata.verified && log.is_some_and(|log| log.find_route(limit, None).is_none())
            };
            let singles = self.snapshots.backups.iter().filter(is_single).count();
            let singles =
                if singles > 0 { format!("; backups with other revisions: {singles}") } else { String::new() };
            let restorable = format!("restorable revisions: {}{singles}", ranges.collect::<Vec<_>>().join(", "));
            let reason = "no base snapshot leads there";
            let advice = "choose one of those, or pass a single backup from `backup list`".to_owned();
            return RestoreLimitError::NotRestorable { argument: REVISION, asked, reason, restorable, advice }.into();
        };
        let spans: Vec<_> = logs.iter().flat_map(|log| log.summarize(now).spans).collect();
        let before = spans.iter().map(|(_, to)| *to).filter(|to| *to < time).max();
        let after = spans.iter().map(|(from, _)| *from).filter(|from| *from > time).min();
        let reason = match (before, after) {
            _ if time > now => "it is in the future",
            _ if spans.iter().any(|(from, to)| (*from..=*to).contains(&time)) => "another base snapshot leads there",
            (None, _) => "it is before the first base snapshot",
            (_, None) => "it is after the end of the recovery window",
            _ => "it is in a gap",
        };
        let mut choices: Vec<_> =
            before.into_iter().chain(after).map(|time| format!("`--at {}`", format_rfc3339(time.0))).collect();
        let is_between = |backup: &&BackupFile| {
            let is_own = logs.iter().any(|log| log.manifest.history_id == backup.history_id());
            is_own
                && backup.metadata.verified
                && Some(backup.metadata.timestamp()) > before
                && backup.metadata.timestamp() <= time
        };
        let backup = self.snapshots.backups.iter().find(is_between);
        choices.extend(
            backup.map(|it| {
                format!("the backup {} from {}", it.path.display(), format_seconds(it.metadata.timestamp().0))
            }),
        );
        let revisions = before
            .zip(after)
            .and_then(|(before, after)| describe_gap_revisions(logs, before, after))
            .unwrap_or_default();
        let advice = match choices.is_empty() {
            true => "pass a single backup from `backup list`".to_owned(),
            false => format!(
                "for the nearest state, pass {}{revisions}. Without `--at`, the newest state is used",
                choices.join(" or ")
            ),
        };
        let restorable = Self::describe_windows(logs.iter().copied()).join("; ");
        RestoreLimitError::NotRestorable { argument: AT, asked, reason, restorable, advice }.into()
    }
}

/// Finds the routes to a revision. Chains of earlier versions may have other data for it, if the revision went back between them.
fn list_distinct_routes(log: &ChangeLog, limit: PastLimit) -> Vec<RecoveryRoute> {
    let mut routes = log.list_routes(limit);
    let is_continued = log
        .manifest
        .chains
        .iter()
        .zip(log.manifest.chains.iter().skip(1))
        .all(|(old, new)| old.is_closed || new.bases.iter().all(|base| base.revision >= old.revision));
    if is_continued {
        routes.drain(..routes.len().saturating_sub(1));
    }
    routes
}

/// Points to the revisions of a gap whose events are stored, but whose times are unknown.
fn describe_gap_revisions(logs: &[&ChangeLog], before: UtcTimestamp, after: UtcTimestamp) -> Option<String> {
    let has_both = |route: &RecoveryRoute| route.base.time <= before && route.time >= after;
    logs.iter().flat_map(|log| log.list_whole_routes()).find(has_both)?;
    let gap = RecoveryWindow::describe_gap((before, after));
    Some(format!(
        "; the events {gap} are stored without their times, so `history` shows them and `--revision` restores them"
    ))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub enum RestoreLimitError {
    #[error("{location} has no change log{problem}")]
    #[info(code = "not_restorable", argument = *argument, sent = SendState::Never)]
    #[help("only `backup follow` records every point in time; `backup list {}` shows the backups that can be passed instead", location.to_argument())]
    NotFollowed { location: BackupLocation, argument: &'static str, problem: String },
    #[error("{asked} cannot be restored: {reason}; {restorable}")]
    #[info(code = "not_restorable", argument = *argument, sent = SendState::Never)]
    #[help("{advice}")]
    NotRestorable { argument: &'static str, asked: String, reason: &'static str, restorable: String, advice: String },
}
