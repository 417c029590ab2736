//! Names of the largest keys. While rows are read, only their locations are kept. The few requested names are read at the end.

use crate::format::bolt::{BoltFile, ReadWindow};
use crate::format::mvcc::StoredKeyValue;
use crate::format::proto::read_fields;
use crate::format::storage_error::{Result, StorageError, StorageFileError};

/// Size limit of the names of the largest keys in bytes.
const MAX_NAME_BYTES: usize = 16 << 20;
/// Length of a row's key, unless the row is a tombstone.
const PUT_KEY_LENGTH: u32 = 17;
/// Number of bytes of a value that are read to find the key, which etcd writes first.
const FIRST_READ_LENGTH: u32 = 4 << 10;

/// A large key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LargeKey {
    /// Name of the key. `None` if the names before it already take 16 MB.
    pub key: Option<Vec<u8>>,
    /// Size of its newest row in bytes.
    pub size: u64,
}

/// Location and size of a row's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ValueLocation {
    pub(super) size: u32,
    pub(super) offset: u64,
}

/// Reads the names of keys.
pub(super) struct KeyNameReader<'i> {
    image: &'i BoltFile,
    window: ReadWindow,
    left: usize,
}

impl<'i> KeyNameReader<'i> {
    pub(super) fn new(image: &'i BoltFile) -> Self {
        KeyNameReader { image, window: ReadWindow::default(), left: MAX_NAME_BYTES }
    }

    pub(super) fn read_key(&mut self, spot: ValueLocation) -> Result<LargeKey> {
        let place = || self.image.file_location().at_offset(spot.offset);
        if self.image.read_control().is_stopped() {
            return Err(StorageError::new(place(), StorageFileError::Stopped));
        }
        let length = spot.size.saturating_sub(PUT_KEY_LENGTH);
        let mut load = |length: u32| -> Result<Option<Vec<u8>>> {
            let range = self.window.load_range(self.image, None, spot.offset, u64::from(length))?;
            let bytes = self.window.loaded_bytes().get(range).unwrap_or_default();
            Ok(parse_leading_key(bytes)
                .or_else(|| StoredKeyValue::parse(bytes).ok().map(|pair| pair.key))
                .map(<[u8]>::to_vec))
        };
        let found = match load(length.min(FIRST_READ_LENGTH))? {
            None if length > FIRST_READ_LENGTH => load(length)?,
            found => found,
        };
        // The first read has already decoded this value.
        let key = found.ok_or_else(|| StorageError::new(place(), StorageFileError::Changed))?;
        let is_kept = key.len() <= self.left;
        self.left = self.left.saturating_sub(key.len());
        Ok(LargeKey { key: Some(key).filter(|_| is_kept), size: u64::from(spot.size) })
    }
}

/// Returns the key if it is the first field of a value. The end of the value may be missing.
fn parse_leading_key(value: &[u8]) -> Option<&[u8]> {
    let first = read_fields(value).next()?.ok()?;
    (first.number == 1).then(|| first.as_bytes().ok()).flatten()
}
