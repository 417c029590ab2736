//! The content of WAL records.
//!
//! | message | fields |
//! | ------- | --- |
//! | metadata | 1 uint64 member, 2 uint64 cluster |
//! | entry | 1 enum type: 0 normal, 1 conf change, 2 conf change v2; 2 uint64 term; 3 uint64 index; 4 bytes data |
//! | hard state | 1 uint64 term, 2 uint64 vote, 3 uint64 commit |
//! | snapshot | 1 uint64 index, 2 uint64 term, 3 conf state |
//! | conf change | 1 uint64 id, 2 enum type: 0 add, 1 remove, 2 update, 3 add learner; 3 uint64 member; 4 its JSON |
//!
//! Source: raft's `raftpb/raft.proto`, etcd's `walpb/record.proto` and `etcdserverpb/etcdserver.proto`.

use super::{FRAME_SIZE, RawRecord, RecordFrame};
use super::{WalError, decode_error};
use crate::format::proto::{MessageField, MessageWriter, ProtobufError, read_fields};
use crate::format::schema::ConfState;
use crate::format::snap::{read_conf_state, write_conf_state};
use crate::id::{ClusterId, MemberId};
use crate::member::Member;

/// The record type of an entry, and the highest type.
pub(super) const ENTRY_RECORD: u64 = 2;
pub(super) const LAST_RECORD_TYPE: u64 = 5;

/// The content of a WAL record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordContent<'r> {
    /// The member and cluster of the WAL; the second record of each file.
    Metadata(WalMetadata),
    /// A proposal, which is committed or not.
    Entry(WalEntry<'r>),
    /// The state of raft; the last one applies.
    HardState(HardState),
    /// The checksum of all data before it; the first record of each file.
    Checksum(u32),
    /// A snapshot was taken.
    Snapshot(WalSnapshotRecord),
}

/// The member and cluster that a WAL belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalMetadata {
    pub member: MemberId,
    pub cluster: ClusterId,
}

/// A raft entry. Entries above the commit index of the hard state may be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalEntry<'r> {
    /// The type of the data.
    pub kind: EntryKind,
    /// The term in which it was proposed.
    pub term: u64,
    /// The index of the entry. An entry replaces previous ones with the same or a higher index.
    pub index: u64,
    /// The data: a request, a membership change, or nothing when a leader was elected.
    pub data: &'r [u8],
}

/// The type of an entry's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// A request of a client or of etcd.
    Normal,
    /// A membership change.
    ConfChange,
    /// Several membership changes.
    ConfChangeV2,
}

/// The state of raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: u64,
    /// The member that this member voted for, or 0.
    pub vote: u64,
    /// The index of the last committed entry.
    pub commit: u64,
}

/// A snapshot record. The snapshot is valid if the hard state commits its index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WalSnapshotRecord {
    /// The index of the last entry in the snapshot.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The members by their role in raft; missing before etcd 3.5.
    pub conf_state: Option<ConfState>,
}

/// A membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfChange {
    /// The type of the change.
    pub kind: ConfChangeKind,
    pub member: MemberId,
    /// The new attributes of the member, if the change has any.
    pub attributes: Option<Member>,
    /// The ID of the client's request. It is 0 if etcd made the change itself: for a new cluster, or for
    /// `--force-new-cluster`.
    pub request: u64,
}

/// The type of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfChangeKind {
    /// The member becomes a voter.
    Add,
    /// The member is removed.
    Remove,
    /// The peer URLs of the member change.
    Update,
    /// The member becomes a learner.
    AddLearner,
}

/// Finds the member and cluster of a WAL in its first bytes. Only a checksum precedes them. Returns `None` if the bytes
/// are truncated or corrupt.
pub fn find_metadata(head: &[u8]) -> Option<WalMetadata> {
    let mut rest = head;
    loop {
        let (frame, after) = rest.split_first_chunk::<FRAME_SIZE>()?;
        let RecordFrame { length, padding } = RecordFrame::read(*frame)?;
        let record = after.get(..usize::try_from(length).ok()?)?;

        if let RecordContent::Metadata(found) = RecordContent::parse(RawRecord::read(record).ok()?).ok()? {
            // Protobuf may omit a field that is zero, and no valid ID is zero.
            let has_ids = found.member.0 != 0 && found.cluster.0 != 0;
            return has_ids.then_some(found);
        }
        rest = after.get(usize::try_from(length.checked_add(padding)?).ok()?..)?;
    }
}

impl<'r> RecordContent<'r> {
    pub(super) fn parse(raw: RawRecord<'r>) -> Result<Self, WalError> {
        match raw.kind {
            1 => decode_metadata(raw.data).map(RecordContent::Metadata),
            2 => decode_entry(raw.data).map(RecordContent::Entry),
            3 => decode_hard_state(raw.data).map(RecordContent::HardState),
            4 => Ok(RecordContent::Checksum(raw.crc)),
            5 => decode_snapshot(raw.data).map(RecordContent::Snapshot),
            found => Err(WalError::Kind { what: "the record", found }),
        }
    }

    /// Returns the record type and the encoded data; a checksum has none.
    pub(super) fn encode(&self) -> (u64, Option<Vec<u8>>) {
        let message = MessageWriter::default();
        let (kind, message) = match self {
            RecordContent::Metadata(WalMetadata { member, cluster }) => {
                (1, message.with_number(1, member.0).with_number(2, cluster.0))
            }
            RecordContent::Entry(WalEntry { kind, term, index, data }) => {
                let kind = match kind {
                    EntryKind::Normal => 0,
                    EntryKind::ConfChange => 1,
                    EntryKind::ConfChangeV2 => 2,
                };
                let message = message.with_number(1, kind).with_number(2, *term).with_number(3, *index);
                (2, if data.is_empty() { message } else { message.with_bytes(4, data) })
            }
            RecordContent::HardState(HardState { term, vote, commit }) => {
                (3, message.with_number(1, *term).with_number(2, *vote).with_number(3, *commit))
            }
            RecordContent::Checksum(_) => return (4, None),
            RecordContent::Snapshot(WalSnapshotRecord { index, term, conf_state }) => {
                let mut message = message.with_number(1, *index).with_number(2, *term);
                if let Some(state) = conf_state {
                    message = message.with_bytes(3, &write_conf_state(state));
                }
                (5, message)
            }
        };
        (kind, Some(message.into_bytes()))
    }

    /// Returns the name of the record type.
    pub fn type_name(&self) -> &'static str {
        match self {
            RecordContent::Metadata(_) => "metadata",
            RecordContent::Entry(_) => "entry",
            RecordContent::HardState(_) => "hard_state",
            RecordContent::Checksum(_) => "checksum",
            RecordContent::Snapshot(_) => "snapshot",
        }
    }
}

impl ConfChange {
    /// Encodes the data of an entry with this change.
    pub fn encode_data(&self) -> Vec<u8> {
        let kind = match self.kind {
            ConfChangeKind::Add => 0,
            ConfChangeKind::Remove => 1,
            ConfChangeKind::Update => 2,
            ConfChangeKind::AddLearner => 3,
        };
        let message =
            MessageWriter::default().with_number(1, self.request).with_number(2, kind).with_number(3, self.member.0);
        match &self.attributes {
            Some(member) => message.with_bytes(4, crate::format::schema::encode_member(member).as_bytes()).into_bytes(),
            None => message.into_bytes(),
        }
    }
}

impl WalEntry<'_> {
    /// Returns the membership change in this entry, if it has one.
    ///
    /// # Errors
    /// The data cannot be decoded.
    pub fn decode_change(&self) -> Result<Option<ConfChange>, WalError> {
        if self.kind != EntryKind::ConfChange {
            return Ok(None);
        }

        let mut request = 0;
        let mut kind = 0;
        let mut member = 0;
        let mut attributes = None;
        decode_fields("the membership change", self.data, |field| {
            match field.number {
                1 => request = field.as_u64()?,
                2 => kind = field.as_u64()?,
                3 => member = field.as_u64()?,
                4 => attributes = Some(field.as_bytes()?).filter(|json| !json.is_empty()),
                _ => {}
            }
            Ok(())
        })?;

        let kind = match kind {
            0 => ConfChangeKind::Add,
            1 => ConfChangeKind::Remove,
            2 => ConfChangeKind::Update,
            3 => ConfChangeKind::AddLearner,
            found => return Err(WalError::Kind { what: "the membership change", found }),
        };
        let attributes = attributes.map(crate::format::schema::decode_member).transpose().map_err(WalError::Member)?;
        Ok(Some(ConfChange { kind, member: MemberId(member), attributes, request }))
    }
}

fn decode_metadata(data: &[u8]) -> Result<WalMetadata, WalError> {
    let mut member = 0;
    let mut cluster = 0;
    decode_fields("the metadata", data, |field| {
        match field.number {
            1 => member = field.as_u64()?,
            2 => cluster = field.as_u64()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(WalMetadata { member: MemberId(member), cluster: ClusterId(cluster) })
}

fn decode_entry(data: &[u8]) -> Result<WalEntry<'_>, WalError> {
    let mut kind = 0;
    let mut entry = WalEntry { kind: EntryKind::Normal, term: 0, index: 0, data: &[] };
    decode_fields("the entry", data, |field| {
        match field.number {
            1 => kind = field.as_u64()?,
            2 => entry.term = field.as_u64()?,
            3 => entry.index = field.as_u64()?,
            4 => entry.data = field.as_bytes()?,
            _ => {}
        }
        Ok(())
    })?;

    entry.kind = match kind {
        0 => EntryKind::Normal,
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        found => return Err(WalError::Kind { what: "the entry", found }),
    };
    Ok(entry)
}

fn decode_hard_state(data: &[u8]) -> Result<HardState, WalError> {
    let mut state = HardState::default();
    decode_fields("the hard state", data, |field| {
        match field.number {
            1 => state.term = field.as_u64()?,
            2 => state.vote = field.as_u64()?,
            3 => state.commit = field.as_u64()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(state)
}

fn decode_snapshot(data: &[u8]) -> Result<WalSnapshotRecord, WalError> {
    let mut snapshot = WalSnapshotRecord::default();
    decode_fields("the snapshot", data, |field| {
        match field.number {
            1 => snapshot.index = field.as_u64()?,
            2 => snapshot.term = field.as_u64()?,
            3 => snapshot.conf_state = Some(read_conf_state(field.as_bytes()?)?),
            _ => {}
        }
        Ok(())
    })?;
    Ok(snapshot)
}

fn decode_fields<'r>(
    what: &'static str,
    data: &'r [u8],
    mut take: impl FnMut(MessageField<'r>) -> Result<(), ProtobufError>,
) -> Result<(), WalError> {
    read_fields(data).try_for_each(|field| take(field?)).map_err(decode_error(what))
}
