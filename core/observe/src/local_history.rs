//! What earlier calls have left in the state directory.

pub mod line_file;
pub mod runs;
pub mod snapshots;

/// The format of times in file names, which sorts by time.
pub const FILE_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

pub fn format_file_time() -> String {
    chrono::Utc::now().format(FILE_TIME_FORMAT).to_string()
}
