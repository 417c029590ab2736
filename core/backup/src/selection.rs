//! Chooses the state of a location for a time, a revision or neither, or explains why there is none.

use etcdsh_base::units::format_rfc3339;
use etcdsh_observe::diagnosis::facts::RecoveryWindow;
use etcdsh_storage::format::changes::PastLimit;
use itertools::Itertools;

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
        if let Some(name) = base
            && logs.is_empty()
        {
            return self.select_snapshot(name, limit);
        }

        let mut routes = self.list_matching_routes(ctx, &logs, query)?;
        if routes.len() > 1 {
            let problem = format!("has {} in several histories", describe_limit(limit));
            return Err(SeveralHistories::new(self, problem, &routes).into());
        }
        let route = routes.pop().ok_or_else(|| self.refuse_limit(&logs, query))?;

        let names_history = base.is_some() || history.is_some();
        match limit {
            PastLimit::End => {
                for omission in self.list_omissions(&route) {
                    ctx.warn(omission);
                }
            }
            PastLimit::Time(time) if !names_history && self.has_other_history_at(route.history_id, time) => {
                let problem = format!("has several histories, and only one of them has {}", describe_limit(limit));
                return Err(SeveralHistories::new(self, problem, &[route]).into());
            }
            PastLimit::Revision(_) if !names_history => self.warn_of_later_history(ctx, route.history_id),
            PastLimit::Time(_) | PastLimit::Revision(_) => {}
        }
        Ok(route)
    }

    /// Selects a snapshot that no change log continues. It has only its own state.
    fn select_snapshot(&self, name: &str, limit: PastLimit) -> Result<RecoveryRoute> {
        if let Some(backup) = self.snapshots.backups.iter().find(|backup| file_name(&backup.path) == name)
            && backup.metadata.verified
        {
            let route = RecoveryRoute::for_snapshot(backup);
            if limit == PastLimit::End || limit == route.limit {
                return Ok(route);
            }
        }

        let (argument, help) = match limit {
            PastLimit::Time(_) => (
                AT,
                "pass the backup location of `backup follow`; a snapshot has no times, but `--revision` reads its history",
            ),
            _ => (REVISION, "pass the backup location of `backup follow` in place of the snapshot"),
        };
        Err(BadArgument::invalid(argument, "requires a running cluster or a continuous backup", help).into())
    }

    /// Lists the states that a query may mean.
    fn list_matching_routes(
        &self,
        ctx: &CallContext<'_>,
        logs: &[&ChangeLog],
        query: &StateQuery<'_>,
    ) -> Result<Vec<RecoveryRoute>> {
        let StateQuery { limit, base, history, .. } = *query;
        if base.is_some() {
            return Ok(logs.iter().filter_map(|log| log.find_route(limit, base)).collect());
        }

        match limit {
            PastLimit::End => Ok(self.find_newest(ctx)?.into_iter().collect()),
            PastLimit::Revision(revision) => {
                let mut routes: Vec<_> = logs.iter().flat_map(|log| list_distinct_routes(log, limit)).collect();
                routes.extend(self.list_snapshot_routes(Revision(revision), query, &routes));
                Ok(routes)
            }
            PastLimit::Time(time) => {
                let routes: Vec<_> = logs.iter().filter_map(|log| log.find_route(limit, None)).collect();
                if !routes.is_empty() {
                    return Ok(routes);
                }

                // The time of a snapshot, as `backup list` shows it, means that snapshot.
                let is_meant = |backup: &&BackupFile| {
                    backup.metadata.verified
                        && history.is_none_or(|id| id == backup.history_id())
                        && backup.metadata.timestamp() == time
                };
                Ok(self.snapshots.backups.iter().filter(is_meant).map(RecoveryRoute::for_snapshot).collect())
            }
        }
    }

    /// Returns true if another history had begun by a time, and ran beside this one.
    fn has_other_history_at(&self, id: HistoryId, time: UtcTimestamp) -> bool {
        let histories = self.list_histories();
        let Some(own) = histories.iter().find(|own| own.id == id) else { return false };
        histories.iter().any(|other| other.id != id && other.first_time() <= time && !other.has_ended_before(own))
    }

    /// Finds a snapshot with a revision in each history whose change log does not have it.
    fn list_snapshot_routes(
        &self,
        revision: Revision,
        query: &StateQuery<'_>,
        known: &[RecoveryRoute],
    ) -> Vec<RecoveryRoute> {
        let takes_later = query.takes_later && known.is_empty();
        let fits = |saved: Revision| if takes_later { saved >= revision } else { saved == revision };

        let mut routes = Vec::new();
        for history in self.list_histories() {
            let is_wanted = query.history.is_none_or(|id| id == history.id);
            if !is_wanted || known.iter().any(|route| route.history_id == history.id) {
                continue;
            }

            let fitting = history.backups.iter().filter(|backup| fits(backup.metadata.revision));
            if let Some(nearest) = fitting.min_by_key(|backup| backup.metadata.revision) {
                routes.push(RecoveryRoute::for_snapshot(nearest));
            }
        }
        routes
    }

    /// Returns the highest revision that the clients of a history may have seen, also if it cannot be restored, and the
    /// last time that is known. A cluster that was restored has another history, and the same clients.
    pub(crate) fn find_highest_revision(&self, id: HistoryId) -> Option<(Revision, UtcTimestamp)> {
        let histories = self.list_histories();
        let origin = histories.iter().find(|history| history.id == id)?.origin();
        let related = histories
            .iter()
            .filter(|history| history.origin().shares_urls(&origin) || history.list_restore_sources().contains(&id));

        let chains = related.clone().flat_map(|history| history.log).flat_map(|log| &log.manifest.chains);
        let backups = related
            .flat_map(|history| &history.backups)
            .map(|backup| (backup.metadata.revision, backup.metadata.timestamp()));
        chains
            .map(|chain| (chain.revision, chain.last_time()))
            .chain(backups)
            .reduce(|(highest, latest), (revision, time)| (highest.max(revision), latest.max(time)))
    }

    /// Describes the recovery window in a line for each history.
    pub fn describe_windows<'l>(logs: impl ExactSizeIterator<Item = &'l ChangeLog>) -> Vec<String> {
        let is_single = logs.len() == 1;
        let now = UtcTimestamp::now();
        let describe = |log: &ChangeLog| {
            let window = log.summarize(now);
            if is_single {
                return window.to_string();
            }
            format!("cluster {}, history {}: {window}", log.manifest.cluster_id, log.manifest.history_id)
        };
        logs.map(describe).collect()
    }

    /// Explains why a time or revision cannot be restored, and what can.
    fn refuse_limit(&self, logs: &[&ChangeLog], query: &StateQuery<'_>) -> Error {
        let limit = query.limit;
        if logs.is_empty() {
            let problem = self.logs.problems.first().map(|problem| format!(": {problem}")).unwrap_or_default();
            let argument = if matches!(limit, PastLimit::Revision(_)) { REVISION } else { AT };
            return RestoreLimitError::NotFollowed { location: self.location.clone(), argument, problem }.into();
        }

        let asked = describe_limit(limit);
        match limit {
            PastLimit::Time(time) => self.refuse_time(logs, time, asked),
            PastLimit::Revision(_) | PastLimit::End => self.refuse_revision(logs, asked),
        }
    }

    fn refuse_revision(&self, logs: &[&ChangeLog], asked: String) -> Error {
        let ranges = logs
            .iter()
            .flat_map(|log| log.list_whole_routes())
            .map(|route| format!("{} to {}", route.base.revision, route.revision))
            .join(", ");

        let is_single = |backup: &&BackupFile| {
            let log = logs.iter().find(|log| log.manifest.history_id == backup.history_id());
            let limit = PastLimit::Revision(backup.metadata.revision.0);
            backup.metadata.verified && log.is_some_and(|log| log.find_route(limit, None).is_none())
        };
        let singles = match self.snapshots.backups.iter().filter(is_single).count() {
            0 => String::new(),
            singles => format!("; backups with other revisions: {singles}"),
        };

        let restorable = format!("restorable revisions: {ranges}{singles}");
        let reason = "no base snapshot leads there";
        let advice = "choose one of those, or pass a single backup from `backup list`".to_owned();
        RestoreLimitError::NotRestorable { argument: REVISION, asked, reason, restorable, advice }.into()
    }

    fn refuse_time(&self, logs: &[&ChangeLog], time: UtcTimestamp, asked: String) -> Error {
        let now = UtcTimestamp::now();
        let spans: Vec<_> = logs.iter().flat_map(|log| log.summarize(now).spans).collect();
        let before = spans.iter().map(|(_, to)| *to).filter(|to| *to < time).max();
        let after = spans.iter().map(|(from, _)| *from).filter(|from| *from > time).min();
        let reason = if time > now {
            "it is in the future"
        } else if spans.iter().any(|(from, to)| (*from..=*to).contains(&time)) {
            "another base snapshot leads there"
        } else if before.is_none() {
            "it is before the first base snapshot"
        } else if after.is_none() {
            "it is after the end of the recovery window"
        } else {
            "it is in a gap"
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
        if let Some(backup) = self.snapshots.backups.iter().find(is_between) {
            let saved = format_seconds(backup.metadata.timestamp().0);
            choices.push(format!("the backup {} from {}", backup.path.display(), saved));
        }

        let revisions = match (before, after) {
            (Some(before), Some(after)) => describe_gap_revisions(logs, before, after).unwrap_or_default(),
            _ => String::new(),
        };
        let advice = if choices.is_empty() {
            "pass a single backup from `backup list`".to_owned()
        } else {
            format!(
                "for the nearest state, pass {}{revisions}. Without `--at`, the newest state is used",
                choices.join(" or ")
            )
        };
        let restorable = Self::describe_windows(logs.iter().copied()).join("; ");
        RestoreLimitError::NotRestorable { argument: AT, asked, reason, restorable, advice }.into()
    }
}

/// Finds the routes to a revision. Chains of earlier versions may have other data for it, if the revision went back
/// between them.
fn list_distinct_routes(log: &ChangeLog, limit: PastLimit) -> Vec<RecoveryRoute> {
    let mut routes = log.list_routes(limit);
    let is_continued = log
        .manifest
        .chains
        .iter()
        .tuple_windows()
        .all(|(old, new)| old.is_closed || new.bases.iter().all(|base| base.revision >= old.revision));
    if is_continued {
        routes.drain(..routes.len().saturating_sub(1));
    }
    routes
}

/// Points to the revisions of a gap whose events are stored, but whose times are unknown.
fn describe_gap_revisions(logs: &[&ChangeLog], before: UtcTimestamp, after: UtcTimestamp) -> Option<String> {
    let mut routes = logs.iter().flat_map(|log| log.list_whole_routes());
    if !routes.any(|route| route.base.time <= before && route.time >= after) {
        return None;
    }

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
