//! Responses of members, in types independent of etcd-client.

use crate::id::{ClusterId, LeaseId, MemberId, Revision};

/// Consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Confirmed by a quorum; it includes every write acknowledged before.
    Linearizable,
    /// Local data of one member, possibly stale.
    Serializable,
}

/// Quota of a member without a limit.
pub const NO_QUOTA: i64 = i64::MAX;

/// Status of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusResponse {
    /// Cluster ID.
    pub cluster_id: ClusterId,
    /// Member ID.
    pub member_id: MemberId,
    /// Server version, for example 3.6.16.
    pub version: String,
    /// Storage version; from 3.6 on.
    pub storage_version: Option<String>,
    /// Size of the database file in bytes.
    pub db_size: i64,
    /// Bytes of the database file in use.
    pub db_in_use: i64,
    /// Space quota in bytes, or [`NO_QUOTA`]; `None` before 3.6, which does not report it.
    pub db_quota: Option<i64>,
    /// Leader known to the member.
    pub leader: Option<MemberId>,
    /// Raft term.
    pub raft_term: i64,
    /// Committed raft index.
    pub raft_index: i64,
    /// Applied raft index.
    pub raft_applied_index: i64,
    /// The member is a learner.
    pub is_learner: bool,
    /// Revision of the store.
    pub revision: Revision,
    /// Errors that the member reports.
    pub errors: Vec<String>,
    /// Target version of a downgrade in progress.
    pub downgrade_target: Option<String>,
}

impl StatusResponse {
    /// Returns whether only the IDs, the term and the revision are known, because the user may not see the status.
    pub fn is_bare(&self) -> bool {
        self.version.is_empty()
    }
}

/// Key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// Key.
    pub key: Vec<u8>,
    /// Value; empty if only keys were requested.
    pub value: Vec<u8>,
    /// Revision of the key's creation.
    pub create_revision: Revision,
    /// Revision of the last change.
    pub mod_revision: Revision,
    /// Number of changes since the creation.
    pub version: i64,
    /// Attached lease.
    pub lease: Option<LeaseId>,
}

/// Parameters of a range read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeQuery {
    /// First key.
    pub key: Vec<u8>,
    /// End of the range, exclusive: empty for a single key, one zero byte for no end.
    pub end: Vec<u8>,
    /// Revision; 0 for the newest.
    pub revision: i64,
    /// Maximum number of keys; 0 for all.
    pub limit: i64,
    /// Return keys without values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Consistency of the read.
    pub consistency: ReadConsistency,
}

/// Page of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangePage {
    /// Revision of the store at the time of the read.
    pub revision: Revision,
    /// Keys, in order.
    pub items: Vec<KeyValue>,
    /// The range has more keys.
    pub more: bool,
    /// Number of keys in the whole range.
    pub count: i64,
}

/// Hash of a member's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreHash {
    /// Member ID.
    pub member_id: MemberId,
    /// Hash of all changes from the compacted revision to the requested one.
    pub hash: u32,
    /// Revision of the hash; from 3.6 on.
    pub hash_revision: Option<Revision>,
    /// Compacted revision. Hashes are comparable only between stores with the same one.
    pub compact_revision: Option<Revision>,
}

/// Chunk of a snapshot. The last one, of 32 bytes, is the SHA-256 of all others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// Data.
    pub blob: Vec<u8>,
    /// Number of bytes after this chunk.
    pub remaining: u64,
    /// Storage version; empty before 3.6.
    pub version: String,
}
