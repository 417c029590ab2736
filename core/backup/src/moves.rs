//! Histories whose client URLs have all changed at once. The cluster may have moved, or a copy of its disks may have
//! continued its backups. Nothing tells the two apart, so the last backup from the old URLs is kept, and readers are
//! told.

use super::prelude::*;
use crate::catalog::BackupCatalog;
use crate::identity::{ClusterOrigin, HistoryId};
use crate::metadata::BackupFile;

/// Lists the last backup from each set of URLs that is not connected with the current one. The backups must be sorted,
/// the newest first.
pub(crate) fn list_last_elsewhere<'b>(
    current: ClusterOrigin,
    backups: impl Iterator<Item = &'b BackupFile>,
) -> Vec<&'b BackupFile> {
    let mut origins = vec![current];
    let mut found = Vec::new();
    for backup in backups.filter(|backup| backup.metadata.verified) {
        let origin = backup.origin();
        if !origins.iter().any(|later| later.shares_urls(&origin)) {
            found.push(backup);
        }
        if !origin.urls.is_empty() && !origins.contains(&origin) {
            origins.push(origin);
        }
    }
    found
}

impl BackupCatalog {
    /// Lists the last backup of a history before each of its moves, the newest first.
    pub(crate) fn list_before_moves(&self, id: HistoryId) -> Vec<&BackupFile> {
        let Some(history) = self.list_histories().into_iter().find(|history| history.id == id) else {
            return Vec::new();
        };
        list_last_elsewhere(history.origin(), history.backups.into_iter())
    }

    pub(crate) fn describe_move(&self, id: HistoryId) -> Option<String> {
        let last = *self.list_before_moves(id).first()?;
        Some(format!(
            "all client URLs in these backups have changed at some time after {}. If the cluster has moved, ignore this. \
             Otherwise the later states are of a copy of the cluster: \
             choose a time before that copy started with `--at`, or that file if there is no change log",
            quote_argument(&last.path.to_string_lossy())
        ))
    }
}
