//! Removes what killed runs have left in a bucket.
//!
//! A name proves nothing: a snapshot without a metadata file may be a backup that somebody has copied there, or that
//! has lost that file. So a host records each object that it begins to upload or to delete, and removes only those on
//! which that work has not ended.

use etcdsh_observe::local_history::line_file::LineFile;

use super::prelude::*;
use crate::bucket::metadata_name;
use crate::catalog::BackupCatalog;
use crate::metadata::file_name;

/// The number of lines that remain when the record has twice as many.
const KEPT_LINES: usize = 1000;
const BEGUN: &str = "begun";
const ENDED: &str = "ended";

/// The snapshots in a bucket that this host has lately uploaded or deleted. A line that cannot be written only keeps a
/// leftover from being removed.
pub(crate) struct UploadRecord<'r> {
    file: LineFile,
    files: &'r Location,
}

impl<'r> UploadRecord<'r> {
    pub(crate) fn open(ctx: &CallContext<'_>, files: &'r Location) -> Self {
        UploadRecord { file: LineFile::for_host(&ctx.caller_dirs().state, "uploads.txt"), files }
    }

    pub(crate) fn begin(&self, name: &str) {
        if self.file.read_lines(|_| Some(())).len() >= 2 * KEPT_LINES {
            self.file.keep_last(KEPT_LINES);
        }
        self.file.append_line(&self.format_line(BEGUN, name));
    }

    pub(crate) fn end(&self, name: &str) {
        self.file.append_line(&self.format_line(ENDED, name));
    }

    fn format_line(&self, state: &str, name: &str) -> String {
        format!("{state} {}", self.files.address().join(name).display())
    }

    /// Returns whether the last work on a snapshot has ended; none if this host has not worked on it.
    fn has_ended(&self, name: &str) -> Option<bool> {
        let begun = self.format_line(BEGUN, name);
        let ended = self.format_line(ENDED, name);
        self.file.read_lines(|line| (line == begun || line == ended).then(|| line == ended)).pop()
    }
}

/// Lists the snapshots that runs of this host have left without their metadata, an hour ago or more.
pub(crate) fn list_abandoned<'c>(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    catalog: &'c BackupCatalog,
) -> Vec<&'c Path> {
    let protected = catalog.list_protected(repository.now());
    let record = UploadRecord::open(ctx, &repository.files);
    let mut abandoned = Vec::new();
    for upload in catalog.snapshots.incomplete.iter().filter(|upload| upload.is_abandoned) {
        let name = file_name(&upload.path);
        if !protected.contains(&name) && record.has_ended(&name) == Some(false) {
            abandoned.push(&*upload.path);
        }
    }
    abandoned
}

/// Deletes those snapshots, and returns their paths. A failure does no harm to any backup.
pub(crate) async fn delete_abandoned(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    catalog: &BackupCatalog,
) -> Vec<PathBuf> {
    let files = &repository.files;
    let mut removed = Vec::new();
    for path in list_abandoned(ctx, repository, catalog) {
        let name = file_name(path);
        match ctx.run_cancellable(delete_incomplete(files, path)).await {
            Ok(false) => {}
            Ok(true) => {
                UploadRecord::open(ctx, files).end(&name);
                ctx.warn(format!("removed {name}, left by a killed run"));
                removed.push(path.to_owned());
            }
            Err(error) => {
                ctx.warn(format!("could not remove {name}, left by a killed run: {}", error.to_single_line()))
            }
        }
    }
    removed
}

/// Deletes a snapshot that had no metadata file. Returns false if it has one by now, or is locked.
async fn delete_incomplete(files: &Location, path: &Path) -> Result<bool> {
    let name = file_name(path);
    if files.is_locked(&name).await? || files.find(&metadata_name(path)).await?.is_some() {
        return Ok(false);
    }
    files.delete(&name).await?;
    Ok(true)
}

/// Aborts the multipart uploads of this host that have made no progress for an hour.
pub(crate) async fn clear_uploads(ctx: &CallContext<'_>, files: &Location) {
    // A run that has succeeded can leave one too, if it had to repeat its first request.
    let record = UploadRecord::open(ctx, files);
    let is_ours = |name: &str| record.has_ended(name).is_some();
    match ctx.run_cancellable(files.clear_stale_uploads(&is_ours)).await {
        Ok(names) => {
            for name in names {
                ctx.warn(format!("removed the upload of {name}, left by a killed run"));
            }
        }
        // Listing uploads is a permission of its own. A warning from every run would hide the ones that matter.
        Err(error) if error.code() == codes::STORE_DENIED => tracing::debug!("unfinished uploads cannot be listed"),
        Err(error) => ctx.warn(format!("could not remove unfinished uploads: {}", error.to_single_line())),
    }
}
