//! The last failure of `backup run` for a folder. It leaves nothing in the folder, so this machine notes it for monitoring.

use aws_lc_rs::digest::{SHA256, digest};

use crate::caller_dirs::CallerDirs;
use crate::codes;
use crate::file::to_hex;
use crate::line_file::LineFile;
use crate::ops::prelude::*;
use crate::units::format_rfc3339;
use crate::value::parse_time;

fn failure_file(dirs: &CallerDirs, folder: &Path) -> LineFile {
    let folder = folder.to_string_lossy();
    LineFile::new(
        dirs,
        &format!("{}.failure.txt", to_hex(digest(&SHA256, folder.trim_end_matches('/').as_bytes()).as_ref())),
    )
}

/// Notes the outcome of a run. One that was misused, interrupted or has met another run is no attempt.
pub(crate) fn record_attempt(dirs: &CallerDirs, folder: &Path, error: Option<&Error>) {
    if error.is_some_and(|error| {
        [codes::INVALID_ARGUMENT, codes::INTERRUPTED, codes::BACKUP_IN_PROGRESS].contains(&error.code())
    }) {
        return;
    }
    let file = failure_file(dirs, folder);
    let _ = std::fs::remove_file(&file.path);
    if error.is_some() {
        file.append_line(&format_rfc3339(UtcTimestamp::now().0));
    }
}

/// Returns the time of the last attempt, if it failed. On a full disk the file is empty, and has only its own time.
pub(crate) fn find_last_failure(dirs: &CallerDirs, folder: &Path) -> Option<UtcTimestamp> {
    let file = failure_file(dirs, folder);
    let noted = file.read_lines(|line| parse_time(&line.into())).pop();
    let modified =
        || chrono::DateTime::<chrono::Utc>::from(file.path.metadata().ok()?.modified().ok()?).timestamp_nanos_opt();
    noted.or_else(modified).map(UtcTimestamp)
}
