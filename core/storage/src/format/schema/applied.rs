//! The bucket `meta`: the applied raft index, the compacted revisions and the storage version.
//!
//! | key | value | since |
//! | --- | --- | --- |
//! | `consistent_index` | raft index of the last applied entry, 8 bytes big-endian | |
//! | `term` | its term, 8 bytes big-endian | 3.5 |
//! | `confState` | the voters, JSON | 3.5 |
//! | `scheduledCompactRev`, `finishedCompactRev` | key of a row, 17 bytes | |
//! | `storageVersion` | text such as `3.6.0` | 3.6 |

use serde::Deserialize;

use super::record_error::{RecordError, parse_json, parse_text, parse_u64};
use crate::format::mvcc::{RowKey, StoreRevisionRange};
use crate::id::MemberId;

/// Records of the bucket `meta`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// Raft index of the last applied entry.
    pub consistent_index: Option<u64>,
    /// Raft term of that entry.
    pub term: Option<u64>,
    /// Voters and learners as of that entry. After a restore, they are those of the old cluster. etcd does not read them.
    pub conf_state: Option<ConfState>,
    /// Revision of the last scheduled compaction.
    pub scheduled_compact: Option<i64>,
    /// Revision of the last finished compaction.
    pub finished_compact: Option<i64>,
    /// Storage version, such as `3.6.0`.
    pub storage_version: Option<String>,
}

impl AppliedState {
    /// Returns the compacted revisions, without the newest row.
    pub fn compacted_range(&self) -> StoreRevisionRange {
        StoreRevisionRange { last: None, finished: self.finished_compact, scheduled: self.scheduled_compact }
    }
}

/// Voters and learners of the raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ConfState {
    /// Voters.
    #[serde(deserialize_with = "deserialize_ids")]
    pub voters: Vec<MemberId>,
    /// Learners.
    #[serde(deserialize_with = "deserialize_ids")]
    pub learners: Vec<MemberId>,
    /// Voters of the outgoing configuration, during a joint change.
    #[serde(deserialize_with = "deserialize_ids")]
    pub voters_outgoing: Vec<MemberId>,
    /// Voters that become learners at the end of a joint change.
    #[serde(deserialize_with = "deserialize_ids")]
    pub learners_next: Vec<MemberId>,
    /// True if the joint change ends automatically.
    pub auto_leave: bool,
}

/// Decodes IDs, which are plain numbers in etcd's JSON.
fn deserialize_ids<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<MemberId>, D::Error> {
    let numbers = Option::<Vec<u64>>::deserialize(deserializer)?.unwrap_or_default();
    Ok(numbers.into_iter().map(MemberId).collect())
}

impl AppliedState {
    /// Adds a row of the bucket.
    pub(super) fn add_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RecordError> {
        match key {
            b"consistent_index" => self.consistent_index = Some(parse_u64("the consistent index", value)?),
            b"term" => self.term = Some(parse_u64("the term", value)?),
            b"confState" => self.conf_state = Some(parse_json("the list of voters", value)?),
            b"scheduledCompactRev" => self.scheduled_compact = Some(parse_revision("the scheduled compaction", value)?),
            b"finishedCompactRev" => self.finished_compact = Some(parse_revision("the finished compaction", value)?),
            b"storageVersion" => self.storage_version = Some(parse_text("the storage version", value)?),
            _ => {}
        }
        Ok(())
    }

    /// Returns the version of etcd that the data is for, such as `3.6`. It follows etcd's own rule: since 3.6 the storage version is
    /// stored, 3.5 stores the term, and older versions store neither.
    pub fn detect_storage_version(&self) -> &str {
        match (&self.storage_version, self.term) {
            (Some(version), _) => version,
            (None, Some(_)) => "3.5",
            (None, None) => "3.4",
        }
    }
}

fn parse_revision(what: &'static str, value: &[u8]) -> Result<i64, RecordError> {
    let change = RowKey::parse(value).ok().filter(|change| !change.is_tombstone);
    Ok(change.ok_or(RecordError::Revision { what })?.rev.main)
}
