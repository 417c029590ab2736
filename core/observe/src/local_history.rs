//! What earlier calls have left in the state directory.

pub mod line_file;
pub mod origins;
pub mod runs;
pub mod snapshots;

/// The advice of each message that rests only on a record, which may be from a cluster that is not known to differ.
pub const SHARED_ID_ADVICE: &str = "if this host also manages another cluster with the same ID, it may have recorded \
                                    that one; etcdsh tells the two apart as soon as both respond";

/// The format of times in file names, which sorts by time.
pub const FILE_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

pub fn format_file_time() -> String {
    chrono::Utc::now().format(FILE_TIME_FORMAT).to_string()
}
