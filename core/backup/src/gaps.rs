//! Backups with a gap in their revisions. They count as valid, because a cluster may have no better ones, so whatever
//! lists or chooses one says so.

use etcdsh_base::caller_dirs::CallerDirs;

use super::prelude::*;
use crate::catalog::BackupCatalog;
use crate::log::RecoveryRoute;
use crate::metadata::BackupFile;

/// Describes those of some backups that lack revisions. They must be sorted, the newest first.
pub fn describe_gaps<'b>(backups: impl IntoIterator<Item = &'b BackupFile>) -> Option<String> {
    let mut incomplete = backups.into_iter().filter(|backup| backup.metadata.lacks_revisions);
    let BackupFile { path, metadata } = incomplete.next()?;
    let older = match incomplete.count() {
        0 => String::new(),
        count => format!("; older backups that lack revisions: {count}"),
    };

    let path = path.display();
    let member = etcdsh_base::units::escape_word(&metadata.member);
    Some(format!("{path} lacks revisions, so {member} had probably lost writes when it sent that backup{older}"))
}

impl BackupCatalog {
    fn find_base(&self, route: &RecoveryRoute) -> Option<&BackupFile> {
        self.snapshots.backups.iter().find(|backup| backup.path == route.base_path)
    }

    /// Warns if a state is read from a backup that lacks revisions.
    pub fn warn_of_gap(&self, ctx: &CallContext<'_>, route: &RecoveryRoute) {
        if let Some(gap) = describe_gaps(self.find_base(route)) {
            ctx.warn(format!("{gap}. `backup list {}` shows the other backups", self.location.to_argument()));
        }
    }

    pub(crate) fn has_gap(&self, route: &RecoveryRoute) -> bool {
        self.find_base(route).is_some_and(|base| base.metadata.lacks_revisions)
    }

    /// Lists the newest complete state of each history that some backups belong to, unless a restore has replaced it.
    /// The backups and the result are sorted, the newest first.
    pub(crate) fn list_complete_states(&self, dirs: &CallerDirs, backups: Vec<&BackupFile>) -> Vec<RecoveryRoute> {
        let mut skipped = self.list_superseded(dirs);
        let mut states = Vec::new();
        for backup in backups {
            let is_complete = backup.metadata.verified && !backup.metadata.lacks_revisions;
            if is_complete && skipped.insert(backup.history_id()) {
                let end = self.find_newest_of(backup.history_id()).filter(|route| !self.has_gap(route));
                states.push(end.unwrap_or_else(|| RecoveryRoute::for_snapshot(backup)));
            }
        }
        states
    }

    /// Returns a remark for a list of states, or an empty text.
    pub(crate) fn mark_gap(&self, route: &RecoveryRoute) -> &'static str {
        if self.has_gap(route) { ", lacks revisions" } else { "" }
    }
}
