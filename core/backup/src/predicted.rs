//! The backups that the dry run of a script would have saved or deleted, for its later steps.

use parking_lot::Mutex;

use super::prelude::*;
use crate::catalog::BackupCatalog;
use crate::metadata::{BackupFile, file_name};
use crate::{BackupLocation, BackupRepository};

#[derive(Default, Clone)]
struct LocationChanges {
    saved: Vec<BackupFile>,
    /// File names.
    deleted: Vec<String>,
}

type PredictedLocations = Mutex<BTreeMap<PathBuf, LocationChanges>>;

fn find_locations<'c>(ctx: &'c CallContext<'_>) -> Option<&'c PredictedLocations> {
    ctx.prediction?.script.backups.get_or_init(|| Box::<PredictedLocations>::default()).downcast_ref()
}

/// Keeps the result of a dry run, if the real run of its script would make that change.
pub fn record_changes<'p>(
    ctx: &CallContext<'_>,
    location: &BackupLocation,
    saved: Option<BackupFile>,
    deleted: impl IntoIterator<Item = &'p PathBuf>,
) {
    let Some(locations) = find_locations(ctx).filter(|_| ctx.is_predicted_step()) else {
        return;
    };

    let mut locations = locations.lock();
    let changes = locations.entry(location.resolve()).or_default();
    changes.deleted.extend(deleted.into_iter().map(|path| file_name(path)));
    if let Some(backup) = saved {
        changes.saved.retain(|earlier| earlier.path != backup.path);
        changes.saved.push(backup);
    }
}

impl BackupFile {
    /// Returns true if it exists only in a dry run, so that there is nothing to read.
    pub(crate) fn is_planned(&self, ctx: &CallContext<'_>) -> bool {
        let Some(locations) = find_locations(ctx) else { return false };
        locations
            .lock()
            .values()
            .any(|changes| changes.saved.iter().any(|saved| saved.metadata.time == self.metadata.time))
    }
}

impl BackupRepository {
    /// Reads the catalog as the earlier steps of a dry run would have left it.
    ///
    /// # Errors
    /// The location cannot be read, or is a directory that neither exists nor `may_be_missing`.
    pub async fn read_predicted_catalog(&self, ctx: &CallContext<'_>, may_be_missing: bool) -> Result<BackupCatalog> {
        let changes = find_locations(ctx).and_then(|locations| locations.lock().get(&self.location.resolve()).cloned());
        let mut catalog = if may_be_missing || changes.is_some() {
            self.read_catalog_if_any().await?
        } else {
            self.read_catalog().await?
        };
        let Some(LocationChanges { saved, deleted }) = changes else { return Ok(catalog) };

        for mut backup in saved {
            if let Some(id) = catalog.guess_history(&backup)
                && let Some(lineage) = &mut backup.metadata.lineage
            {
                lineage.history_id = id;
            }
            catalog.snapshots.backups.push(backup);
        }

        catalog.snapshots.backups.retain(|backup| !deleted.contains(&file_name(&backup.path)));
        catalog.snapshots.invalid.retain(|invalid| !deleted.contains(&file_name(&invalid.path)));
        catalog.snapshots = catalog.snapshots.sort();
        Ok(catalog)
    }
}
