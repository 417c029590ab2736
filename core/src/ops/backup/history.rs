//! Checks that a new backup continues the history of older ones. Clusters that start with the same peer URLs have the same ID, and so has a
//! cluster that was wiped and started again. Only their data tell them apart.

use std::sync::Arc;

use super::folder::is_gone;
use super::note::BackupFile;
use crate::context::CallContext;
use crate::error::Result;
use crate::event::OperationEvent;
use crate::format::bolt::BoltFile;
use crate::format::diff::{DiffOptions, compare_stores};
use crate::format::store::open_store;
use crate::offline;

/// Returns the older backups whose history the new one continues. Others are kept with a warning: they may be the last copy of their
/// cluster. The flag is true if one has another history.
pub(super) async fn filter_same_history(
    ctx: &CallContext<'_>,
    new: &BackupFile,
    older: Vec<BackupFile>,
) -> (Vec<BackupFile>, bool) {
    let (mut same, mut has_other) = (Vec::new(), false);
    for old in older {
        // A backup that was damaged when it was saved is not worth keeping.
        let comparison = if old.note.verified { has_diverged(ctx, new, &old).await } else { Ok(false) };
        has_other |= matches!(comparison, Ok(true));
        let reason = match comparison {
            Ok(false) => {
                same.push(old);
                continue;
            }
            Ok(true) => OTHER_HISTORY,
            // The new backup is complete. Backups that were not compared are kept.
            Err(_) if ctx.cancel_token().is_cancelled() => break,
            Err(_) => UNREADABLE,
        };
        ctx.send_event(&OperationEvent::Warning {
            message: format!("{} is kept until you delete it: {reason}", old.path.display()),
        });
    }
    (same, has_other)
}

/// The reason to keep a backup with another history.
const OTHER_HISTORY: &str = "its history differs from that of the new backup. It is from this cluster before it lost data, or from \
                     another cluster with the same ID, which needs its own folder";
/// The reason to keep a backup that is no longer readable.
const UNREADABLE: &str = "it cannot be compared with the new backup. Run `snapshot verify` for details";

async fn has_diverged(ctx: &CallContext<'_>, new: &BackupFile, old: &BackupFile) -> Result<bool> {
    let new = new.path.clone();
    // No key has this prefix, so that only the histories are compared.
    let options = DiffOptions { prefix: vec![0xff; 64], ..DiffOptions::default() };
    let compare = move |old: &BoltFile| {
        compare_stores(old, &open_store(&new, Arc::clone(old.read_control()))?, &options, |_| false)
    };
    match offline::read_file(ctx, "folder", &old.path, compare).await {
        // Another machine that uses this folder has already deleted it.
        Err(_) if is_gone(&old.path) => Ok(false),
        compared => Ok(compared?.history.diverged.is_some()),
    }
}
