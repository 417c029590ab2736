//! The last failure of `backup run` for a location. A failure leaves nothing there, so this host records it for
//! monitoring.

use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::file::to_hex;
use etcdsh_base::units::format_rfc3339;
use etcdsh_base::value::parse_time;
use etcdsh_observe::local_history::line_file::LineFile;

use super::prelude::*;

fn failure_file(dirs: &CallerDirs, location: &Path) -> LineFile {
    let hash = digest(&SHA256, location.to_string_lossy().trim_end_matches('/').as_bytes());
    LineFile::for_host(&dirs.state, &format!("{}.failure.txt", to_hex(hash.as_ref())))
}

/// Records the outcome of a run. One that had invalid arguments, was interrupted or gave way to another run is no
/// attempt.
pub fn record_attempt(dirs: &CallerDirs, location: &Path, error: Option<&Error>) {
    let ignored = [codes::INVALID_ARGUMENT, codes::INTERRUPTED, codes::BACKUP_IN_PROGRESS];
    if error.is_some_and(|error| ignored.contains(&error.code())) {
        return;
    }

    let file = failure_file(dirs, location);
    let _ = std::fs::remove_file(&file.path);
    if error.is_some() {
        file.append_line(&format_rfc3339(UtcTimestamp::now().0));
    }
}

/// Returns the time of the last attempt, if it failed. On a full disk the file is empty, and has only its modification
/// time.
pub(crate) fn find_last_failure(dirs: &CallerDirs, location: &Path) -> Option<UtcTimestamp> {
    let file = failure_file(dirs, location);
    if let Some(recorded) = file.read_lines(|line| parse_time(&line.into())).pop() {
        return Some(UtcTimestamp(recorded));
    }

    let modified = file.path.metadata().ok()?.modified().ok()?;
    chrono::DateTime::<chrono::Utc>::from(modified).timestamp_nanos_opt().map(UtcTimestamp)
}
