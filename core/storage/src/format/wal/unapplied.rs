//! Entries of a WAL that its database has not applied yet.

use std::path::Path;

use super::reader::WalReader;
use super::record_content::{EntryKind, RecordContent, WalEntry};
use super::request::is_data_write;
use crate::format::storage_error::Result;

/// Collects values from the entries after an index, each with the index of its entry, up to the first damaged record.
///
/// # Errors
/// The folder has no WAL files, or they cannot be read.
pub fn collect_entries<T>(
    folder: &Path,
    behind: u64,
    mut take: impl FnMut(&WalEntry<'_>) -> Option<T>,
) -> Result<Vec<(u64, T)>> {
    let mut log = WalReader::open_after(folder, behind)?;
    let mut found: Vec<(u64, T)> = Vec::new();
    loop {
        let record = match log.next_record() {
            Ok(Some(record)) => record,
            Err(problem) if problem.stops_reading() => return Err(problem),
            Ok(None) | Err(_) => return Ok(found),
        };
        let RecordContent::Entry(entry) = &record.item else { continue };
        // An entry replaces previous ones with the same or a higher index.
        found.truncate(found.partition_point(|(index, _)| *index < entry.index));
        let value = take(entry).filter(|_| entry.index > behind);
        found.extend(value.map(|value| (entry.index, value)));
    }
}

/// Counts the write requests after the last entry that the database has applied. A member writes its WAL before it answers, but
/// its database only every 100 ms. So a killed member has the last requests only in its WAL. Uncommitted requests count too,
/// because the WAL does not tell the commit index of the last entries.
///
/// # Errors
/// The errors of [`collect_entries`].
pub fn count_unapplied_writes(folder: &Path, applied: u64) -> Result<usize> {
    let is_missing = |entry: &WalEntry<'_>| entry.kind == EntryKind::Normal && is_data_write(entry.data);
    Ok(collect_entries(folder, applied, |entry| is_missing(entry).then_some(()))?.len())
}
