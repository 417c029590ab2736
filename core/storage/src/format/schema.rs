//! etcd's own records: every bucket except `key`. Most are small, and are read as a whole into [`ClusterRecords`].
//! There can be many leases, so they are read one by one.
//!
//! | bucket | key | value | in |
//! | ------ | --- | --- | --- |
//! | `meta` | `consistent_index`, `term`, `confState`, … | | [`AppliedState`] |
//! | `cluster` | `clusterVersion`, `downgrade` | text, JSON | [`ClusterRecords`] |
//! | `members` | member ID in hex, without leading zeros | JSON | [`Member`] |
//! | `members_removed` | member ID in hex | `removed` | [`ClusterRecords`] |
//! | `alarm` | a message | empty | [`Alarm`] |
//! | `auth`, `authUsers`, `authRoles` | | | [`UserRecord`], [`RoleRecord`] |
//! | `lease` | lease ID, 8 bytes big-endian | a message | [`LeaseRecord`] |
//!
//! A missing bucket counts as an empty one. Unknown keys are ignored, since a newer etcd may have written them. Source:
//! etcd's `server/storage/schema`.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::Deserialize;
use zeroize::Zeroizing;

use super::bolt::{BoltFile, BoltRow, PageSet, TreeWalk};
use super::mvcc::{self, RowKey, StoreRevisionRange};
use super::proto::{MessageField, ProtobufError, read_fields};
use super::read_ahead::run_with_read_ahead;
use super::storage_error::{self, Result, SALVAGE_HELP, StorageError};
use super::{go_json, trailer};
use crate::error::ErrorInfo;
use crate::id::{LeaseId, MemberId};
use crate::member::Member;

pub use self::parse_alarm as read_alarm;

/// Size limit of the records in bytes, including the lists in them. A hundred thousand users take less.
pub(crate) const MAX_RECORD_BYTES: usize = 16 << 20;

/// Records of a file. Leases are only counted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterRecords {
    /// Records of the bucket `meta`.
    pub applied: AppliedState,
    pub cluster_version: Option<String>,
    /// Downgrade in progress.
    pub downgrade: Option<DowngradeInfo>,
    pub members: Vec<Member>,
    /// Voters that the file lists as learners. Before 3.5.20, etcd 3.5 does not store the promotion of a learner, nor
    /// the name of an added one.
    pub promoted: Vec<MemberId>,
    pub removed: Vec<MemberId>,
    pub alarms: Vec<Alarm>,
    /// True if authentication is enabled.
    pub auth_enabled: Option<bool>,
    /// It rises with each change of a user or a role.
    pub auth_revision: Option<u64>,
    pub users: Vec<UserRecord>,
    pub roles: Vec<RoleRecord>,
    /// Number of leases.
    pub leases: u64,
    record_bytes: usize,
}

/// Downgrade of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct DowngradeInfo {
    #[serde(rename = "target-version")]
    pub target_version: String,
    /// True if the downgrade is in progress.
    pub enabled: bool,
}

impl ClusterRecords {
    /// Adds a row of any bucket except `key`.
    ///
    /// # Errors
    /// The row is not what etcd writes.
    pub fn add_row(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), RecordError> {
        if bucket == LeaseRecord::BUCKET {
            LeaseRecord::parse(key, value)?;
            self.leases += 1;
            return Ok(());
        }

        // Two bytes of a row can take fifty bytes as an element of a list.
        let lists = match bucket {
            b"authUsers" | b"authRoles" => list_overhead(bucket, value),
            _ => value.iter().filter(|byte| **byte == b',').count().saturating_mul(size_of::<String>()),
        };
        self.record_bytes =
            self.record_bytes.saturating_add(key.len()).saturating_add(value.len()).saturating_add(lists);
        if self.record_bytes > MAX_RECORD_BYTES {
            return Err(RecordError::TooMany(MAX_RECORD_BYTES));
        }

        match (bucket, key) {
            (b"meta", _) => {
                self.applied.add_row(key, value)?;
                if key == b"confState" {
                    self.apply_promotions();
                }
            }
            (b"cluster", b"clusterVersion") => self.cluster_version = Some(parse_text("the cluster version", value)?),
            (b"cluster", b"downgrade") => self.downgrade = Some(parse_json("the downgrade status", value)?),
            (b"members", _) => self.members.push(parse_member(key, value)?),
            (b"members_removed", _) => self.removed.push(parse_member_key(key)?),
            (b"alarm", _) => self.alarms.push(parse_alarm(key)?),
            (b"auth", b"authEnabled") => self.auth_enabled = Some(parse_auth_enabled(value)?),
            (b"auth", b"authRevision") => self.auth_revision = Some(parse_u64("the auth revision", value)?),
            (b"authUsers", _) => self.users.push(UserRecord::parse(key, value)?),
            (b"authRoles", _) => self.roles.push(RoleRecord::parse(key, value)?),
            _ => {}
        }
        Ok(())
    }

    /// Reads the records of a file. A snapshot is read as a whole, to check its SHA-256. A member's database has none,
    /// so reading all of it would prove nothing.
    ///
    /// # Errors
    /// The SHA-256 is wrong, or a page or a record is corrupt.
    pub fn read_all(image: &BoltFile) -> Result<Self> {
        let read = || ClusterRecords::read_unchecked(image);
        match trailer::require_stored_hash(image) {
            Err(problem) if problem.is_harmless() => read(),
            _ => run_with_read_ahead(image, |_| read()),
        }
    }

    /// Reads the records of a file whose SHA-256 the caller has checked.
    ///
    /// # Errors
    /// A page or a record is corrupt.
    pub fn read_unchecked(image: &BoltFile) -> Result<Self> {
        ClusterRecords::read_buckets(image, |bucket| bucket != mvcc::KEY_BUCKET)
    }

    /// Reads the records of some buckets.
    ///
    /// # Errors
    /// A page or a record is corrupt.
    pub(in crate::format) fn read_buckets(image: &BoltFile, wanted: impl Fn(&[u8]) -> bool) -> Result<Self> {
        let mut records = ClusterRecords::default();
        let mut visited = PageSet::new(image.active_meta().pages);
        for bucket in image.read_buckets()?.iter().filter(|bucket| wanted(&bucket.name)) {
            let mut walk = TreeWalk::new(image, bucket, &mut visited, None);
            while let Some(row) = walk.next_row()? {
                if let Err(problem) = records.add_bucket_row(image, &bucket.name, &row) {
                    image.read_control().skip_or_fail(problem)?;
                }
            }
        }
        Ok(records)
    }

    /// Turns learners into voters if raft lists them as voters (etcd issue 19557). Buckets are read in the order of
    /// their names, so all members are known here.
    fn apply_promotions(&mut self) {
        let voters: BTreeSet<MemberId> =
            self.applied.conf_state.iter().flat_map(|state| &state.voters).copied().collect();
        for member in self.members.iter_mut().filter(|member| member.is_learner && voters.contains(&member.id)) {
            member.is_learner = false;
            self.promoted.push(member.id);
        }
    }

    /// Adds a row. An error contains its location.
    pub fn add_bucket_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()> {
        let location = |cause| StorageError::new(image.row_location(bucket, row), cause);
        self.add_row(bucket, row.key, row.value).map_err(location)
    }
}

fn parse_auth_enabled(value: &[u8]) -> Result<bool, RecordError> {
    match value {
        [0] => Ok(false),
        [1] => Ok(true),
        [found] => Err(RecordError::Unknown { what: "the auth status", found: u64::from(*found) }),
        _ => Err(RecordError::Length { what: "the auth status", length: value.len(), expected: 1 }),
    }
}

// The bucket `meta`: the applied raft index, the compacted revisions and the storage version.
//
// | key | value | since |
// | --- | --- | --- |
// | `consistent_index` | raft index of the last applied entry, 8 bytes big-endian | |
// | `term` | its term, 8 bytes big-endian | 3.5 |
// | `confState` | the voters, JSON | 3.5 |
// | `scheduledCompactRev`, `finishedCompactRev` | key of a row, 17 bytes | |
// | `storageVersion` | text such as `3.6.0` | 3.6 |

/// Records of the bucket `meta`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// Raft index of the last applied entry.
    pub consistent_index: Option<u64>,
    /// Raft term of that entry.
    pub term: Option<u64>,
    /// Voters and learners as of that entry. After a restore, they are those of the old cluster. etcd does not read
    /// them.
    pub conf_state: Option<ConfState>,
    /// Revision of the last scheduled compaction.
    pub scheduled_compact: Option<i64>,
    /// Revision of the last finished compaction.
    finished_compact: Option<i64>,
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
    #[serde(deserialize_with = "deserialize_ids")]
    pub voters: Vec<MemberId>,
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
            b"scheduledCompactRev" => {
                self.scheduled_compact = Some(parse_revision("the scheduled compaction revision", value)?)
            }
            b"finishedCompactRev" => {
                self.finished_compact = Some(parse_revision("the finished compaction revision", value)?)
            }
            b"storageVersion" => self.storage_version = Some(parse_text("the storage version", value)?),
            _ => {}
        }
        Ok(())
    }

    /// Returns the version of etcd that the data is for, such as `3.6`. It follows etcd's own rule: since 3.6 the
    /// storage version is stored, 3.5 stores the term, and older versions store neither.
    pub fn detect_storage_version(&self) -> &str {
        match (&self.storage_version, self.term) {
            (Some(version), _) => version,
            (None, Some(_)) => "3.5",
            (None, None) => "3.4",
        }
    }
}

fn parse_revision(what: &'static str, value: &[u8]) -> Result<i64, RecordError> {
    match RowKey::parse(value) {
        Ok(RowKey { rev, is_tombstone: false }) => Ok(rev.main),
        _ => Err(RecordError::Revision { what }),
    }
}

// The bucket `members`. The key is the member ID in hex. The value is JSON:
//
// `{"id":14819969595620948624,"peerURLs":["http://…"],"isLearner":true,"name":"s1","clientURLs":["http://…"]}`
//
// `isLearner`, `name` and `clientURLs` are omitted if they are empty. The ID is a plain 64-bit number.

/// JSON of a member, as etcd writes it into the database, the WAL and the v2 store.
#[derive(Deserialize)]
struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    #[serde(default)]
    name: String,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

/// Decodes the JSON of a member.
pub(crate) fn decode_member(bytes: &[u8]) -> Result<Member, RecordError> {
    let MemberJson { id, peer_urls, client_urls, name, is_learner } = parse_json("the member", bytes)?;
    let peer_urls = peer_urls.unwrap_or_default();
    let client_urls = client_urls.unwrap_or_default();
    Ok(Member { id: MemberId(id), name, peer_urls, client_urls, is_learner })
}

/// Encodes the member as JSON, byte for byte as etcd does.
pub(crate) fn encode_member(member: &Member) -> String {
    let list =
        |name: &str, urls: &[String]| format!("{}:{}", go_json::format_string(name), go_json::format_strings(urls));

    let mut fields = vec![format!("\"id\":{}", member.id.0), list("peerURLs", &member.peer_urls)];
    if member.is_learner {
        fields.push("\"isLearner\":true".to_owned());
    }
    if !member.name.is_empty() {
        fields.push(format!("\"name\":{}", go_json::format_string(&member.name)));
    }
    if !member.client_urls.is_empty() {
        fields.push(list("clientURLs", &member.client_urls));
    }
    format!("{{{}}}", fields.join(","))
}

/// Decodes a row of the bucket.
fn parse_member(key: &[u8], value: &[u8]) -> Result<Member, RecordError> {
    let id = parse_member_key(key)?;
    let member = decode_member(value)?;
    if member.id == id {
        Ok(member)
    } else {
        Err(RecordError::Mismatch { key: id.to_string(), found: member.id.to_string() })
    }
}

// The bucket `alarm`. The key is a message, and the value is empty.
//
// | field | type | |
// | ----- | ---- | --- |
// | 1 | uint64 | member |
// | 2 | enum | 0 none, 1 NOSPACE, 2 CORRUPT |
//
// Source: etcd's `api/etcdserverpb/rpc.proto`, `AlarmMember`.

crate::choice! {
    /// Kind of an alarm.
    pub enum AlarmKind {
        /// The database exceeds its space quota. Only reads, deletions and compactions are allowed.
        NoSpace = "nospace",
        /// The member's data differs from that of the other members.
        Corrupt = "corrupt",
        /// Unknown kind of alarm.
        Unknown = "unknown",
    }
}

/// Active alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Alarm {
    /// Affected member; 0 if unknown.
    pub member_id: MemberId,
    pub kind: AlarmKind,
}

/// Decodes a row of the bucket.
///
/// # Errors
/// The row is not an alarm.
pub fn parse_alarm(key: &[u8]) -> Result<Alarm, RecordError> {
    let mut member = 0;
    let mut kind = 0;
    for_each_field("the alarm", key, |field| {
        match field.number {
            1 => member = field_number("the alarm", field)?,
            2 => kind = field_number("the alarm", field)?,
            _ => {}
        }
        Ok(())
    })?;

    let kind = match kind {
        1 => AlarmKind::NoSpace,
        2 => AlarmKind::Corrupt,
        found => return Err(RecordError::Unknown { what: "the alarm type", found }),
    };
    Ok(Alarm { member_id: MemberId(member), kind })
}

// The buckets `auth`, `authUsers` and `authRoles`.
//
// | key of `auth` | value |
// | ------------- | --- |
// | `authEnabled` | one byte, 1 or 0 |
// | `authRevision` | 8 bytes big-endian |
//
// | field of a user | type | |
// | --------------- | ---- | --- |
// | 1 | bytes | name, which is the row's key too |
// | 2 | bytes | bcrypt hash of the password, which is not kept here |
// | 3 | repeated string | roles |
// | 4 | message | 1: bool, whether the user has no password and authenticates with a certificate |
//
// | field of a role | type | |
// | --------------- | ---- | --- |
// | 1 | bytes | name, which is the row's key too |
// | 2 | repeated message | 1: enum 0 READ, 1 WRITE, 2 READWRITE; 2: key; 3: range end |
//
// Source: etcd's `api/authpb/auth.proto`.

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserRecord {
    pub name: String,
    /// True if the user has a password. Its hash is not kept.
    pub has_password: bool,
    pub roles: Vec<String>,
    /// True if the user authenticates with a certificate instead.
    pub no_password: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleRecord {
    pub name: String,
    pub permissions: Vec<PermissionRecord>,
}

/// Permission of a role.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PermissionRecord {
    /// Permitted access.
    pub access: KeyAccess,
    /// Key, or first key of a range.
    pub key: Vec<u8>,
    /// End of the range. Empty for a single key, one zero byte for all keys from `key` on.
    pub range_end: Vec<u8>,
}

crate::choice! {
    /// Type of access to keys.
    pub enum KeyAccess {
        /// Read access.
        Read = "read",
        /// Write access.
        Write = "write",
        /// Read and write access.
        ReadWrite = "readwrite",
    }
}

impl KeyAccess {
    /// Converts etcd's number of a permission type.
    pub fn from_number(number: u64) -> Option<Self> {
        match number {
            0 => Some(KeyAccess::Read),
            1 => Some(KeyAccess::Write),
            2 => Some(KeyAccess::ReadWrite),
            _ => None,
        }
    }
}

/// Returns the bcrypt hash of a user's password, if the user exists and has one. It is read only to check a password.
///
/// # Errors
/// A page or the record of the user is corrupt.
pub fn read_password_hash(image: &BoltFile, user: &str) -> storage_error::Result<Option<Zeroizing<String>>> {
    let Some(bucket) = image.find_bucket(b"authUsers")? else { return Ok(None) };
    let mut visited = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(image, &bucket, &mut visited, None);
    while let Some(row) = walk.next_row()? {
        if row.key == user.as_bytes() {
            return parse_password_hash(row.key, row.value)
                .map_err(|problem| StorageError::new(image.row_location(&bucket.name, &row), problem));
        }
    }
    Ok(None)
}

fn parse_password_hash(key: &[u8], value: &[u8]) -> Result<Option<Zeroizing<String>>, RecordError> {
    let mut hash = Zeroizing::new(String::new());
    for_each_field("the user", value, |field| {
        if field.number == 2 {
            *hash = parse_text("the password", field_bytes("the user", field)?)?;
        }
        Ok(())
    })?;

    // 3.4 stores a password even for a user who may not log in with one.
    let user = UserRecord::parse(key, value)?;
    if hash.is_empty() || user.no_password {
        return Ok(None);
    }
    Ok(Some(hash))
}

/// Returns the memory that the roles of a user or the permissions of a role take in addition to their own bytes.
fn list_overhead(bucket: &[u8], value: &[u8]) -> usize {
    let (number, size) = match bucket {
        b"authUsers" => (3, size_of::<String>()),
        _ => (2, size_of::<PermissionRecord>()),
    };
    let listed = read_fields(value).filter(|field| field.is_ok_and(|field| field.number == number));
    listed.count().saturating_mul(size)
}

impl UserRecord {
    pub(super) fn parse(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let mut user = UserRecord::default();
        for_each_field("the user", value, |field| {
            match field.number {
                1 => user.name = parse_name(key, field_bytes("the user", field)?)?,
                2 => user.has_password = !field_bytes("the user", field)?.is_empty(),
                3 => user.roles.push(parse_text("the name of a role", field_bytes("the user", field)?)?),
                4 => for_each_field("the user", field_bytes("the user", field)?, |option| {
                    if option.number == 1 && field_number("the user", option)? != 0 {
                        user.no_password = true;
                    }
                    Ok(())
                })?,
                _ => {}
            }
            Ok(())
        })?;

        // A missing name must match the key too.
        if user.name.is_empty() {
            parse_name(key, b"")?;
        }
        Ok(user)
    }
}

impl RoleRecord {
    pub(super) fn parse(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let mut role = RoleRecord::default();
        for_each_field("the role", value, |field| {
            match field.number {
                1 => role.name = parse_name(key, field_bytes("the role", field)?)?,
                2 => role.permissions.push(parse_permission(field_bytes("the role", field)?)?),
                _ => {}
            }
            Ok(())
        })?;

        if role.name.is_empty() {
            parse_name(key, b"")?;
        }
        Ok(role)
    }
}

fn parse_permission(value: &[u8]) -> Result<PermissionRecord, RecordError> {
    let mut access = KeyAccess::Read;
    let mut key = Vec::new();
    let mut range_end = Vec::new();
    for_each_field("the permission", value, |field| {
        match field.number {
            1 => {
                let found = field_number("the permission", field)?;
                access =
                    KeyAccess::from_number(found).ok_or(RecordError::Unknown { what: "the permission type", found })?;
            }
            2 => key = field_bytes("the permission", field)?.to_vec(),
            3 => range_end = field_bytes("the permission", field)?.to_vec(),
            _ => {}
        }
        Ok(())
    })?;
    Ok(PermissionRecord { access, key, range_end })
}

fn for_each_field<'v>(
    what: &'static str,
    value: &'v [u8],
    mut take: impl FnMut(MessageField<'v>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    read_fields(value).try_for_each(|field| take(field.map_err(message_error(what))?))
}

fn field_bytes<'v>(what: &'static str, field: MessageField<'v>) -> Result<&'v [u8], RecordError> {
    field.as_bytes().map_err(message_error(what))
}

fn field_number(what: &'static str, field: MessageField<'_>) -> Result<u64, RecordError> {
    field.as_u64().map_err(message_error(what))
}

/// Checks that the name in a value is the one in the row's key.
fn parse_name(key: &[u8], found: &[u8]) -> Result<String, RecordError> {
    if key != found {
        let escape = crate::format::storage_error::escape_name;
        return Err(RecordError::Mismatch { key: escape(key), found: escape(found) });
    }
    parse_text("the name", found)
}

impl PermissionRecord {
    /// Returns true if the permission is for exactly these keys. etcd stores "all keys" with an empty first key or a
    /// zero byte.
    pub fn covers_exactly(&self, key: &[u8], range_end: &[u8]) -> bool {
        let is_first = |key: &[u8]| matches!(key, [] | [0]);
        self.range_end == range_end && (self.key == key || (range_end == [0] && is_first(&self.key) && is_first(key)))
    }
}

// The bucket `lease`. The key is the lease ID, 8 bytes big-endian. The value is a message.
//
// | field | type | |
// | ----- | ---- | --- |
// | 1 | int64 | id |
// | 2 | int64 | granted TTL in seconds |
// | 3 | int64 | remaining TTL at the last checkpoint, in seconds; 0 for the full TTL |
//
// The expiry time is not stored. A new leader counts it from the start of its leadership. Source: etcd's
// `server/lease/leasepb/lease.proto`.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRecord {
    pub id: LeaseId,
    /// Granted TTL in seconds.
    pub ttl: i64,
    /// Remaining TTL at the last checkpoint, in seconds. 0 for the full TTL.
    pub remaining: i64,
}

impl LeaseRecord {
    /// Name of the bucket.
    pub(crate) const BUCKET: &[u8] = b"lease";

    /// Decodes a row of the bucket.
    ///
    /// # Errors
    /// The row is corrupt, or its value belongs to another lease.
    pub fn parse(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let id = LeaseId(parse_u64("the lease ID", key)?);
        let mut found = 0;
        let mut ttl = 0;
        let mut remaining = 0;
        for_each_field("the lease", value, |field| {
            match field.number {
                1 => found = field_number("the lease", field)?,
                2 => ttl = field_number("the lease", field)?.cast_signed(),
                3 => remaining = field_number("the lease", field)?.cast_signed(),
                _ => {}
            }
            Ok(())
        })?;

        if found != id.0 {
            return Err(RecordError::Mismatch { key: id.to_string(), found: LeaseId(found).to_string() });
        }
        Ok(LeaseRecord { id, ttl, remaining })
    }
}

/// Error in one of etcd's own records.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "record_damaged")]
#[help("{}", SALVAGE_HELP)]
pub enum RecordError {
    #[error("{what} has {length} bytes instead of {expected}")]
    Length { what: &'static str, length: usize, expected: usize },
    #[error("{what} cannot be decoded")]
    Message {
        what: &'static str,
        #[source]
        source: ProtobufError,
    },
    #[error("{what} cannot be decoded")]
    Json {
        what: &'static str,
        #[source]
        source: serde_json::Error,
    },
    #[error("{what} is not valid UTF-8")]
    Text { what: &'static str },
    #[error("{what} is not a valid revision")]
    Revision { what: &'static str },
    #[error("the key {0:?} is not a member ID")]
    MemberKey(String),
    #[error("the record stored under the key {key} belongs to {found}")]
    Mismatch { key: String, found: String },
    #[error("{what} has an unknown value: {found}")]
    Unknown { what: &'static str, found: u64 },
    #[error("the records of members, users, roles and alarms exceed the limit of {0} bytes")]
    #[info(code = "too_large")]
    TooMany(usize),
}

fn parse_u64(what: &'static str, bytes: &[u8]) -> Result<u64, RecordError> {
    let wrong_length = |_| RecordError::Length { what, length: bytes.len(), expected: 8 };
    Ok(u64::from_be_bytes(bytes.try_into().map_err(wrong_length)?))
}

fn parse_text(what: &'static str, bytes: &[u8]) -> Result<String, RecordError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| RecordError::Text { what })
}

pub(super) fn parse_json<T: serde::de::DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, RecordError> {
    serde_json::from_slice(bytes).map_err(|source| RecordError::Json { what, source })
}

fn message_error(what: &'static str) -> impl Fn(ProtobufError) -> RecordError {
    move |source| RecordError::Message { what, source }
}

/// Decodes a key of `members` or `members_removed`.
fn parse_member_key(key: &[u8]) -> Result<MemberId, RecordError> {
    let id = std::str::from_utf8(key).ok().and_then(|text| MemberId::from_str(text).ok());
    id.ok_or_else(|| RecordError::MemberKey(crate::format::storage_error::escape_name(key)))
}
