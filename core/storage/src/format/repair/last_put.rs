//! Compares the last put of a database with the WAL.
//!
//! Pages have no checksum and no transaction ID. A page that did not reach the disk, or a page of the previous
//! transaction that an unfinished one has reused, can leave a valid tree whose rows end before or after its Raft index.
//! The WAL would then be applied from the wrong entry on.

use crate::format::bolt::BoltFile;
use crate::format::mvcc::for_each_row;
use crate::format::schema::ClusterRecords;
use crate::format::storage_error::Result;
use crate::format::wal::{EntryKind, WalScan, always_puts, list_puts, may_put, request_name};

/// The newest row of a database that is not a deletion.
pub(super) struct LastPut {
    key: Vec<u8>,
    value: Vec<u8>,
    /// True if a compaction may have removed later puts.
    is_compacted: bool,
    /// True if authentication or an alarm may have rejected later puts.
    rejects_puts: bool,
}

pub(super) struct PutSearch {
    /// The entry that has most likely written the row.
    pub(super) entry: Option<u64>,
    /// True if the row cannot be the last put up to the Raft index.
    pub(super) is_contradicted: bool,
}

impl LastPut {
    pub(super) fn read(image: &BoltFile) -> Result<Self> {
        let mut key = Vec::new();
        let mut value = Vec::new();
        let mut revision = 1;
        for_each_row(image, None, |_, row, pair| {
            if pair.created != 0 {
                pair.key.clone_into(&mut key);
                pair.value.clone_into(&mut value);
                revision = row.rev.main;
            }
            true
        })?;

        let records = ClusterRecords::read_unchecked(image)?;
        let is_compacted = records.applied.compacted_range().compacted_revision() > Some(revision);
        let rejects_puts = records.auth_enabled == Some(true) || !records.alarms.is_empty();
        Ok(LastPut { key, value, is_compacted, rejects_puts })
    }

    /// Searches the WAL for the row of a database that has applied the entries up to an index.
    pub(super) fn search(&self, wal: &WalScan, applied: u64) -> Result<PutSearch> {
        // An unreadable entry may have written the row, so only the entries after the last one prove anything.
        let last_gap = wal.list_gaps(0).iter().rfind(|gap| *gap.start() <= applied).map_or(0, |gap| *gap.end());

        let mut last_before = None;
        let mut first_after = None;
        let mut has_other_put = false;
        let mut lacks_put = false;
        wal.for_each_entry(0, &mut |entry| {
            if entry.kind != EntryKind::Normal {
                return Ok(());
            }

            let is_match = may_put(entry.data, &self.key, &self.value);
            if entry.index > applied {
                if is_match && first_after.is_none() {
                    first_after = Some(entry.index);
                }
            } else if is_match {
                last_before = Some(entry.index);
                lacks_put = false;
            } else if matches!(request_name(entry.data), "alarm" | "auth_disable") {
                lacks_put = false;
            } else if entry.index > last_gap {
                has_other_put = has_other_put || list_puts(entry.data).next().is_some();
                lacks_put = lacks_put || always_puts(entry.data);
            }
            Ok(())
        })?;

        let is_behind = lacks_put && !self.rejects_puts;
        let is_ahead = last_before.is_none() && first_after.is_some() && (has_other_put || wal.continues(0));
        Ok(PutSearch {
            entry: last_before.or(first_after),
            is_contradicted: !self.is_compacted && (is_behind || is_ahead),
        })
    }
}
