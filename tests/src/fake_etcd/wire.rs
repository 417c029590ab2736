//! etcd's messages, written by hand. With generated types, the fake server could share errors with the client under
//! test.

/// The header of every response.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HeaderMessage {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// The ID of the member that responds.
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    /// The revision of the store.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    #[prost(uint64, tag = "4")]
    pub raft_term: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberMessage {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, repeated, tag = "3")]
    pub peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    pub is_learner: bool,
}

/// The response with all members.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberListMessage {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderMessage>,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<MemberMessage>,
}

/// The status of a member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusMessage {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderMessage>,
    #[prost(string, tag = "2")]
    pub version: String,
    /// The size of the database file.
    #[prost(int64, tag = "3")]
    pub db_size: i64,
    /// The ID of the leader.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
    /// The last index of the raft log.
    #[prost(uint64, tag = "5")]
    pub raft_index: u64,
    #[prost(uint64, tag = "6")]
    pub raft_term: u64,
    /// The last applied index.
    #[prost(uint64, tag = "7")]
    pub raft_applied_index: u64,
    /// Problems that the member reports.
    #[prost(string, repeated, tag = "8")]
    pub errors: Vec<String>,
    /// The size of the database in use.
    #[prost(int64, tag = "9")]
    pub db_size_in_use: i64,
    #[prost(bool, tag = "10")]
    pub is_learner: bool,
    #[prost(string, tag = "11")]
    pub storage_version: String,
    /// The space quota.
    #[prost(int64, tag = "12")]
    pub db_size_quota: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValueMessage {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// The revision of its creation.
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    /// The revision of its last change.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// The number of changes since its creation.
    #[prost(int64, tag = "4")]
    pub version: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
    /// The ID of its lease.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

/// The response with a page of keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeMessage {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderMessage>,
    /// The keys.
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValueMessage>,
    /// True if there are more keys.
    #[prost(bool, tag = "3")]
    pub more: bool,
    /// The total number of keys.
    #[prost(int64, tag = "4")]
    pub count: i64,
}

/// A response in a stream of keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeStreamMessage {
    /// The keys.
    #[prost(message, optional, tag = "1")]
    pub range: Option<RangeMessage>,
}

/// A change of a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EventMessage {
    /// The kind: 0 for a put, 1 for a deletion.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(message, optional, tag = "2")]
    pub pair: Option<KeyValueMessage>,
}

/// A response of a watch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchMessage {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderMessage>,
    #[prost(int64, tag = "2")]
    pub watch_id: i64,
    /// True if the watch was created.
    #[prost(bool, tag = "3")]
    pub created: bool,
    /// True if the watch was canceled.
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// The compacted revision, if the watch started before it.
    #[prost(int64, tag = "5")]
    pub compact_revision: i64,
    /// The reason for another cancellation.
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    /// True if more events of the same revision follow.
    #[prost(bool, tag = "7")]
    pub fragment: bool,
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<EventMessage>,
}

/// A response with a part of a snapshot.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotMessage {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderMessage>,
    /// The number of remaining bytes.
    #[prost(uint64, tag = "2")]
    pub remaining: u64,
    /// The bytes.
    #[prost(bytes = "vec", tag = "3")]
    pub blob: Vec<u8>,
    /// The storage version.
    #[prost(string, tag = "4")]
    pub version: String,
}

/// The response to a login.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AuthenticateMessage {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderMessage>,
    /// The auth token.
    #[prost(string, tag = "2")]
    pub token: String,
}
