//! A `.snap` file: a snapshot of the raft state, with the v2 store in it.
//!
//! The name is `TERM-INDEX.snap`, each of 16 hex digits.
//!
//! | message | fields |
//! | ------- | --- |
//! | file | 1 uint32 CRC-32C of field 2; 2 bytes snapshot |
//! | snapshot | 1 bytes v2 store, JSON; 2 message metadata |
//! | metadata | 1 message conf state, 2 uint64 index, 3 uint64 term |
//! | conf state | 1, 2, 3, 4 repeated uint64: voters, learners, outgoing voters, next learners; 5 bool auto leave |
//!
//! etcd treats a checksum of 0 and empty data as corruption. Source: etcd's `server/etcdserver/api/snap/snapshotter.go`
//! and raft's `raftpb/raft.proto`.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::proto::{FieldContent, MessageField, MessageWriter, ProtobufError, read_fields};
use super::schema::ConfState;
use super::storage_error::{FileLocation, Result, StorageError, StorageFileError};
use super::wal;
use crate::error::ErrorInfo;
use crate::id::MemberId;

/// The largest file that is read. A file has a few kB for each member, and more only if the v2 store was used.
const MAX_FILE_SIZE: u64 = 64 << 20;
/// The largest number of members in a conf state; etcd recommends at most seven.
const MAX_MEMBERS: usize = 100;

/// An error in a `.snap` file.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "snap_damaged")]
pub enum SnapFileError {
    #[error("the file has {length} bytes, which exceeds the limit of {most}")]
    #[info(code = "too_large")]
    TooLarge { length: u64, most: u64 },
    #[error("the file is empty")]
    Empty,
    #[error("the checksum is {found:08x}, but should be {expected:08x}")]
    Checksum { expected: u32, found: u32 },
    #[error("the file cannot be decoded")]
    Message(#[source] ProtobufError),
    #[error("the file name has term {} and index {}, but the content has term {} and index {}", named.0, named.1, held.0, held.1)]
    Name { named: (u64, u64), held: (u64, u64) },
    #[error("the v2 store in the file cannot be decoded")]
    #[info(code = "old_store_damaged")]
    Store(#[source] serde_json::Error),
    #[error("{path} in the v2 store is invalid")]
    #[info(code = "old_store_damaged")]
    Node { path: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapFile {
    /// The term of the last entry that it includes.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The members by their role in raft.
    pub conf_state: ConfState,
    /// The v2 store, as JSON; [`super::v2`] reads it.
    pub store: Vec<u8>,
}

impl SnapFile {
    /// Reads the newest valid `.snap` file of a directory, and returns the errors of newer ones.
    pub fn find_newest(directory: &Path) -> (Option<Self>, Vec<(PathBuf, StorageError)>) {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut files: Vec<_> =
            entries.map(|entry| entry.path()).filter(|path| parse_file_name(path).is_some()).collect();
        // The names are term and index as hex digits of equal length, so they sort by age.
        files.sort();

        let mut corrupt = Vec::new();
        for file in files.into_iter().rev() {
            match SnapFile::read(&file) {
                Ok(snap) => return (Some(snap), corrupt),
                Err(problem) => corrupt.push((file, problem)),
            }
        }
        (None, corrupt)
    }

    /// Reads a file, and checks that its name matches its content if the name has the usual form.
    ///
    /// # Errors
    /// The file cannot be read, or is corrupt.
    pub fn read(path: &Path) -> Result<Self> {
        let failed = |source| StorageError::new(FileLocation::for_file(path), StorageFileError::Read(source));
        let corrupt = |cause: SnapFileError| StorageError::new(FileLocation::for_file(path), cause);

        let meta = std::fs::metadata(path).map_err(failed)?;
        if !meta.is_file() {
            return Err(StorageError::new(FileLocation::for_file(path), StorageFileError::NotAFile));
        }

        let mut bytes = Vec::new();
        let file = std::fs::File::open(path).map_err(failed)?;
        file.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes).map_err(failed)?;
        if bytes.len() as u64 > MAX_FILE_SIZE {
            return Err(corrupt(SnapFileError::TooLarge { length: meta.len(), most: MAX_FILE_SIZE }));
        }

        let snap = Self::parse(&bytes).map_err(corrupt)?;
        let held = (snap.term, snap.index);
        if let Some(named) = parse_file_name(path)
            && named != held
        {
            return Err(corrupt(SnapFileError::Name { named, held }));
        }
        Ok(snap)
    }

    /// Decodes the content of a file.
    ///
    /// # Errors
    /// The content is corrupt.
    pub fn parse(bytes: &[u8]) -> Result<Self, SnapFileError> {
        let mut crc = 0;
        let mut data = &[][..];
        visit_fields(bytes, |field| {
            match field.number {
                1 => crc = u32::try_from(field.as_u64()?).map_err(|_| ProtobufError::TooLong)?,
                2 => data = field.as_bytes()?,
                _ => {}
            }
            Ok(())
        })?;

        if data.is_empty() || crc == 0 {
            return Err(SnapFileError::Empty);
        }
        let found = crc32c::crc32c(data);
        if found != crc {
            return Err(SnapFileError::Checksum { expected: crc, found });
        }

        let mut snap = SnapFile::default();
        visit_fields(data, |field| {
            match field.number {
                1 => snap.store = field.as_bytes()?.to_vec(),
                2 => snap.read_metadata(field.as_bytes()?)?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(snap)
    }

    /// Encodes the content of the file.
    pub fn to_bytes(&self) -> Vec<u8> {
        let metadata = MessageWriter::default()
            .with_bytes(1, &write_conf_state(&self.conf_state))
            .with_number(2, self.index)
            .with_number(3, self.term)
            .into_bytes();
        let data = MessageWriter::default().with_bytes(1, &self.store).with_bytes(2, &metadata).into_bytes();
        MessageWriter::default().with_number(1, u64::from(crc32c::crc32c(&data))).with_bytes(2, &data).into_bytes()
    }

    pub fn file_name(&self) -> String {
        format!("{:016x}-{:016x}.snap", self.term, self.index)
    }

    fn read_metadata(&mut self, bytes: &[u8]) -> Result<(), ProtobufError> {
        for field in read_fields(bytes) {
            let field = field?;
            match field.number {
                1 => self.conf_state = read_conf_state(field.as_bytes()?)?,
                2 => self.index = field.as_u64()?,
                3 => self.term = field.as_u64()?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the term and the index in the name of a `.snap` file.
fn parse_file_name(path: &Path) -> Option<(u64, u64)> {
    wal::parse_name(path.file_name()?.to_str()?, ".snap")
}

fn visit_fields<'b>(
    bytes: &'b [u8],
    mut take: impl FnMut(MessageField<'b>) -> Result<(), ProtobufError>,
) -> Result<(), SnapFileError> {
    read_fields(bytes).try_for_each(|field| take(field?)).map_err(SnapFileError::Message)
}

/// Decodes a conf state.
pub(super) fn read_conf_state(bytes: &[u8]) -> Result<ConfState, ProtobufError> {
    let mut state = ConfState::default();
    for field in read_fields(bytes) {
        let field = field?;
        match field.number {
            1 => append_ids(&mut state.voters, field)?,
            2 => append_ids(&mut state.learners, field)?,
            3 => append_ids(&mut state.voters_outgoing, field)?,
            4 => append_ids(&mut state.learners_next, field)?,
            5 => state.auto_leave = field.as_u64()? != 0,
            _ => {}
        }
    }
    Ok(state)
}

/// Encodes a conf state.
pub(super) fn write_conf_state(state: &ConfState) -> Vec<u8> {
    let lists = [(1, &state.voters), (2, &state.learners), (3, &state.voters_outgoing), (4, &state.learners_next)];
    let mut message = MessageWriter::default();
    for (field, ids) in lists {
        for id in ids {
            message = message.with_number(field, id.0);
        }
    }
    message.with_number(5, u64::from(state.auto_leave)).into_bytes()
}

/// Appends the IDs of a field. etcd writes one ID per field; other protobuf encoders may pack several.
fn append_ids(into: &mut Vec<MemberId>, field: MessageField<'_>) -> Result<(), ProtobufError> {
    if let FieldContent::Number(id) = field.content {
        into.push(MemberId(id));
    } else {
        let mut rest = field.as_bytes()?;
        while !rest.is_empty() && into.len() < MAX_MEMBERS {
            let (id, after) = super::proto::split_varint(rest)?;
            into.push(MemberId(id));
            rest = after;
        }
    }
    if into.len() < MAX_MEMBERS { Ok(()) } else { Err(ProtobufError::TooLong) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;
    use crate::format::storage_error::StorageErrorKind;

    /// A v2 store of `{}`, voters 1 and 2, index 9, term 3.
    const DATA: &[u8] = b"\x0a\x02{}\x12\x0c\x0a\x06\x08\x01\x08\x02\x28\x00\x10\x09\x18\x03";

    fn sample() -> SnapFile {
        let conf_state = ConfState { voters: vec![MemberId(1), MemberId(2)], ..ConfState::default() };
        SnapFile { term: 3, index: 9, conf_state, store: b"{}".to_vec() }
    }

    #[test]
    fn snap_file_is_read() {
        let file = sample().to_bytes();
        assert!(file.ends_with(DATA), "{file:?}");
        assert_eq!(SnapFile::parse(&file).unwrap(), sample());
        let directory = tempfile::tempdir().unwrap();
        let named = |name: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, &file).unwrap();
            SnapFile::read(&path)
        };
        assert!(named(&sample().file_name()).is_ok() && named("a copy").is_ok());
        let renamed = named("0000000000000003-000000000000000a.snap").unwrap_err();
        assert_eq!(renamed.code(), "snap_damaged");
        let differs = matches!(
            renamed.error_kind(),
            StorageErrorKind::Snap(SnapFileError::Name { named: (3, 10), held: (3, 9) })
        );
        assert!(differs, "{renamed}");
    }

    #[test]
    fn packed_ids_are_read() {
        let state = read_conf_state(b"\x0a\x03\x01\xac\x02\x10\x05").unwrap();
        assert_eq!((state.voters, state.learners), (vec![MemberId(1), MemberId(300)], vec![MemberId(5)]));
    }

    #[test]
    fn every_truncation_and_flipped_bit_is_detected() {
        let whole = sample().to_bytes();
        for length in 0..whole.len() {
            assert!(SnapFile::parse(&whole[..length]).is_err(), "{length}");
        }
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(SnapFile::parse(&flipped).is_err(), "bit {bit}");
        }
    }
}
