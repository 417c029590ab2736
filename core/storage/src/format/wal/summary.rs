//! The summary of a WAL.

use std::collections::BTreeMap;
use std::path::Path;

use super::error::WalError;
use super::reader::{WalReader, WalRecord};
use super::record_content::{EntryKind, HardState, RecordContent, WalMetadata, WalSnapshotRecord};
use super::request::request_name;
use super::segment::WalSegment;
use crate::format::storage_error::{FileLocation, Result, StorageError};

/// The largest number of snapshots in a summary. etcd takes one every 10,000 entries, and keeps the last five.
const MAX_SNAPSHOTS: usize = 10_000;

/// The number and size of some records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordUsage {
    /// The number of records.
    pub count: u64,
    /// Their size in the WAL, in bytes.
    pub bytes: u64,
}

/// The summary of a WAL.
#[derive(Debug)]
pub struct WalSummary {
    /// The WAL files.
    pub segments: Vec<WalSegment>,
    /// The member and cluster.
    pub metadata: Option<WalMetadata>,
    /// The last state of raft.
    pub hard_state: HardState,
    /// The index of the first entry.
    pub first: Option<u64>,
    /// The index of the last entry.
    pub last: Option<u64>,
    /// The term of the last entry.
    pub last_term: u64,
    /// The snapshots, from the oldest to the newest. Those above the commit index are not valid.
    pub snapshots: Vec<WalSnapshotRecord>,
    /// The records, by type.
    pub records: BTreeMap<&'static str, RecordUsage>,
    /// The entries, by request.
    pub entries: BTreeMap<&'static str, RecordUsage>,
    /// The error that ended the reading before the end of the WAL, if any.
    pub read_error: Option<StorageError>,
}

impl WalSummary {
    /// Returns the newest snapshot that the commit index covers.
    pub fn find_valid_snapshot(&self) -> Option<&WalSnapshotRecord> {
        self.snapshots.iter().rev().find(|snapshot| snapshot.index <= self.hard_state.commit)
    }

    fn add_record(&mut self, record: &WalRecord<'_>) -> Result<(), WalError> {
        add_usage(&mut self.records, record.item.type_name(), record.length);
        match &record.item {
            RecordContent::Metadata(metadata) => self.metadata = Some(*metadata),
            RecordContent::HardState(state) => self.hard_state = *state,
            RecordContent::Snapshot(snapshot) => {
                if self.snapshots.len() < MAX_SNAPSHOTS {
                    self.snapshots.push(snapshot.clone());
                }
            }
            RecordContent::Checksum(_) => {}
            RecordContent::Entry(entry) => {
                let what = match entry.kind {
                    EntryKind::Normal => request_name(entry.data),
                    EntryKind::ConfChange => "member_change",
                    EntryKind::ConfChangeV2 => "member_changes",
                };
                add_usage(&mut self.entries, what, record.length);
                // Entries in a snapshot that the leader sent are missing in the WAL.
                let snapshot_index = self.snapshots.last().map_or(0, |snapshot| snapshot.index);
                match self.last {
                    Some(last) if entry.index > last.max(snapshot_index).saturating_add(1) => {
                        return Err(WalError::MissingEntries { last, found: entry.index });
                    }
                    _ => {}
                }
                self.first.get_or_insert(entry.index);
                (self.last, self.last_term) = (Some(entry.index), entry.term);
            }
        }
        Ok(())
    }
}

fn add_usage(amounts: &mut BTreeMap<&'static str, RecordUsage>, what: &'static str, bytes: u64) {
    let amount = amounts.entry(what).or_default();
    amount.count += 1;
    amount.bytes += bytes;
}

/// Summarizes the WAL in a folder, up to the first error.
///
/// # Errors
/// The folder has no WAL files, or they cannot be read. A damaged record is part of the summary instead.
pub fn summarize_wal(folder: &Path) -> Result<WalSummary> {
    let mut log = WalReader::open(folder)?;
    let mut summary = WalSummary {
        segments: log.segments().to_vec(),
        metadata: None,
        hard_state: HardState::default(),
        first: None,
        last: None,
        last_term: 0,
        snapshots: Vec::new(),
        records: BTreeMap::new(),
        entries: BTreeMap::new(),
        read_error: None,
    };
    loop {
        let added = match log.next_record() {
            Ok(None) => return Ok(summary),
            Ok(Some(record)) => summary.add_record(&record).map_err(|flaw| (record.segment, record.offset, flaw)),
            Err(problem) if problem.stops_reading() => return Err(problem),
            Err(problem) => {
                summary.read_error = Some(problem);
                return Ok(summary);
            }
        };
        if let Err((segment, offset, flaw)) = added {
            let file =
                log.segments().get(segment).map(|segment| FileLocation::for_file(&segment.path)).unwrap_or_default();
            summary.read_error = Some(StorageError::new(file.at_offset(offset), flaw));
            return Ok(summary);
        }
    }
}
