//! Disk usage of a store by prefix: existing keys, the largest key and old revisions.
//!
//! A row counts with the bytes that bbolt stores: its key of 17 or 18 bytes, and its value, which consists of the
//! user's key and value, the revisions and the lease. The row that `--bump-revision` creates is ignored, as in a view.
//!
//! Memory: up to 24 bytes for each key, including deleted ones, and for each of at most 100,000 prefixes its name and
//! about 200 bytes.

#[cfg(test)]
mod tests;

use super::bolt::{BoltFile, BoltRow, ReadWindow};
use super::mvcc::{KeyMap, KeyStore, StoredKeyValue};
use super::prefix::{KeyGrouping, MAX_PREFIXES, PrefixGroups, SHARED_ENTRY};
use super::proto::read_fields;
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::storage_error::{Result, StorageError, StorageFileError};

/// Disk usage of a store or a part of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyUsage {
    /// Number of existing keys.
    pub live_keys: u64,
    /// Size of their newest rows in bytes.
    pub live_bytes: u64,
    /// Number of rows that a compaction can remove: all except the newest row of each existing key.
    pub old_rows: u64,
    /// Size of those rows in bytes.
    pub old_bytes: u64,
    /// Number of tombstones.
    pub tombstones: u64,
    /// Number of keys with at least one row, including deleted keys. `rows` divided by `keys` is the number of
    /// revisions per key.
    pub keys: u64,
    /// Number of rows.
    pub rows: u64,
    /// Number of existing keys with a lease.
    pub leased_keys: u64,
}

/// Disk usage of the keys below a prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrefixUsage {
    pub prefix: Vec<u8>,
    /// Disk usage of its keys.
    pub usage: KeyUsage,
    /// Largest existing key.
    pub largest: Option<LargeKey>,
}

/// Disk usage of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// Usage by prefix, in order.
    pub prefixes: Vec<PrefixUsage>,
    /// Usage of all other prefixes, if there are more than can be counted separately. Its prefix is empty.
    pub rest: Option<PrefixUsage>,
    /// Size of the free pages in bytes. Only a file without corrupt pages shows it.
    pub free_bytes: Option<u64>,
}

/// Measures the disk usage of a store.
///
/// # Errors
/// The file is corrupt, or it changed while it was read.
pub fn measure_usage(image: &BoltFile, grouping: KeyGrouping) -> Result<StoreUsage> {
    measure_usage_with(image, PrefixGroups::new(grouping))
}

/// Information about the newest row of a key. It is packed, because there is one for each key.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C, packed)]
struct PackedRowInfo {
    size: u32,
    /// From the lowest bits on: whether the key exists, whether it has a lease, the number of its prefix, and the
    /// offset of its value.
    packed: u64,
}

const EXISTS_FLAG: u64 = 1;
const LEASED_FLAG: u64 = 2;
const FLAG_BITS: u32 = 2;
const PREFIX_BITS: u32 = 17;
const _: () = assert!(MAX_PREFIXES < 1 << PREFIX_BITS, "every prefix number must fit in PREFIX_BITS");

impl PackedRowInfo {
    fn new(row: &BoltRow<'_>, flags: u64, group: usize) -> Self {
        let bytes = row.key.len() + row.value.len();
        let packed = (row.offset << PREFIX_BITS | group as u64) << FLAG_BITS | flags;
        PackedRowInfo { size: u32::try_from(bytes).unwrap_or(u32::MAX), packed }
    }

    fn has_flag(self, flag: u64) -> bool {
        self.packed & flag != 0
    }

    fn prefix_number(self) -> usize {
        let number = self.packed >> FLAG_BITS & ((1 << PREFIX_BITS) - 1);
        usize::try_from(number).unwrap_or(SHARED_ENTRY)
    }

    fn value_location(self) -> ValueLocation {
        ValueLocation { size: self.size, offset: self.packed >> (FLAG_BITS + PREFIX_BITS) }
    }
}

/// Running totals of a prefix.
#[derive(Debug, Default)]
struct PrefixTotals {
    usage: KeyUsage,
    /// Size of all rows. At the end, the newest rows of existing keys are subtracted.
    bytes: u64,
    largest: Option<ValueLocation>,
}

fn measure_usage_with(image: &BoltFile, mut groups: PrefixGroups<PrefixTotals>) -> Result<StoreUsage> {
    let mut keys = KeyMap::for_file(image);
    let store = run_with_read_ahead(image, |gate| {
        let mut store = KeyStore::open(image)?;
        read_rows(&mut store, gate, &mut groups, &mut keys)?;
        Ok(store)
    })?;
    for row in keys.iter_values() {
        count_key(row, &mut groups);
    }
    // The keys are freed before the names are read.
    drop(keys);

    let mut names = KeyNameReader::new(image);
    let (named, shared) = groups.into_entries();
    let mut prefixes = Vec::new();
    for (prefix, totals) in named {
        prefixes.push(finish_prefix(prefix, totals, &mut names)?);
    }
    let others = finish_prefix(Vec::new(), shared, &mut names)?;
    let rest = if others.usage.rows > 0 { Some(others) } else { None };

    // Skipped pages would count as free. A corrupt bucket besides the keys does not affect their sizes.
    let free_bytes = if image.read_control().has_skipped_corruption() { None } else { store.measure_free_space().ok() };

    image.check_unchanged()?;
    Ok(StoreUsage { prefixes, rest, free_bytes })
}

fn read_rows(
    store: &mut KeyStore<'_>,
    gate: &ReadGate,
    groups: &mut PrefixGroups<PrefixTotals>,
    keys: &mut KeyMap<PackedRowInfo>,
) -> Result<()> {
    let mut rows = store.iter_rows(Some(gate));
    while let Some(row) = rows.next_row()? {
        let pair = row.parse_value()?;
        if pair.key.is_empty() || !groups.includes_key(pair.key) {
            continue;
        }

        let flags = if row.change.is_tombstone {
            0
        } else if pair.lease == 0 {
            EXISTS_FLAG
        } else {
            EXISTS_FLAG | LEASED_FLAG
        };

        let group = groups.entry_number(pair.key);
        if let Some(totals) = groups.entry_mut(group) {
            totals.usage.rows += 1;
            totals.usage.tombstones += u64::from(row.change.is_tombstone);
            totals.bytes += (row.row.key.len() + row.row.value.len()) as u64;
        }
        keys.set_value(pair.key, Some(PackedRowInfo::new(&row.row, flags, group)));
    }
    Ok(())
}

/// Counts a key after all its rows were read.
fn count_key(row: PackedRowInfo, groups: &mut PrefixGroups<PrefixTotals>) {
    let Some(totals) = groups.entry_mut(row.prefix_number()) else { return };
    let size = u64::from(row.size);
    totals.usage.keys += 1;
    if !row.has_flag(EXISTS_FLAG) {
        return;
    }

    totals.bytes -= size.min(totals.bytes);
    totals.usage.live_keys += 1;
    totals.usage.live_bytes += size;
    totals.usage.leased_keys += u64::from(row.has_flag(LEASED_FLAG));
    totals.largest = totals.largest.max(Some(row.value_location()));
}

fn finish_prefix(prefix: Vec<u8>, totals: PrefixTotals, names: &mut KeyNameReader<'_>) -> Result<PrefixUsage> {
    let mut usage = totals.usage;
    usage.old_rows = usage.rows.saturating_sub(usage.live_keys);
    usage.old_bytes = totals.bytes;
    let largest = totals.largest.map(|value| names.read_key(value)).transpose()?;
    Ok(PrefixUsage { prefix, usage, largest })
}

// Names of the largest keys. While rows are read, only their locations are kept. The few requested names are read at
// the end.

/// Size limit of the names of the largest keys in bytes.
const MAX_NAME_BYTES: usize = 16 << 20;
/// Length of a row's key, unless the row is a tombstone.
const PUT_KEY_LENGTH: u32 = 17;
/// Number of bytes of a value that are read to find the key, which etcd writes first.
const FIRST_READ_LENGTH: u32 = 4 << 10;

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
struct KeyNameReader<'i> {
    image: &'i BoltFile,
    window: ReadWindow,
    left: usize,
}

impl<'i> KeyNameReader<'i> {
    pub(super) fn new(image: &'i BoltFile) -> Self {
        KeyNameReader { image, window: ReadWindow::default(), left: MAX_NAME_BYTES }
    }

    pub(super) fn read_key(&mut self, value: ValueLocation) -> Result<LargeKey> {
        let image = self.image;
        let location = || image.file_location().at_offset(value.offset);
        if self.image.read_control().is_stopped() {
            return Err(StorageError::new(location(), StorageFileError::Stopped));
        }

        let length = value.size.saturating_sub(PUT_KEY_LENGTH);
        let mut found = self.read_name(value.offset, length.min(FIRST_READ_LENGTH))?;
        if found.is_none() && length > FIRST_READ_LENGTH {
            found = self.read_name(value.offset, length)?;
        }

        // The first read has already decoded this value.
        let key = found.ok_or_else(|| StorageError::new(location(), StorageFileError::Changed))?;
        let is_kept = key.len() <= self.left;
        self.left = self.left.saturating_sub(key.len());
        Ok(LargeKey { key: is_kept.then_some(key), size: u64::from(value.size) })
    }

    /// Reads the first bytes of a value, and returns the key if it is among them.
    fn read_name(&mut self, offset: u64, length: u32) -> Result<Option<Vec<u8>>> {
        let range = self.window.load_range(self.image, None, offset, u64::from(length))?;
        let bytes = self.window.loaded_bytes().get(range).unwrap_or_default();
        if let Some(key) = parse_leading_key(bytes) {
            return Ok(Some(key.to_vec()));
        }
        Ok(StoredKeyValue::parse(bytes).ok().map(|pair| pair.key.to_vec()))
    }
}

/// Returns the key if it is the first field of a value. The end of the value may be missing.
fn parse_leading_key(value: &[u8]) -> Option<&[u8]> {
    let first = read_fields(value).next()?.ok()?;
    if first.number != 1 {
        return None;
    }
    first.as_bytes().ok()
}

/// Adds up the keys of a live cluster. Older revisions are unknown.
pub struct ClusterUsageCounter(PrefixGroups<(KeyUsage, Option<LargeKey>)>);

impl ClusterUsageCounter {
    /// Starts without keys.
    pub fn new(grouping: KeyGrouping) -> Self {
        ClusterUsageCounter(PrefixGroups::new(grouping))
    }

    pub fn add_key(&mut self, pair: &StoredKeyValue<'_>) {
        let size = u64::from(PUT_KEY_LENGTH) + pair.encoded_length();
        let number = self.0.entry_number(pair.key);
        let Some((usage, largest)) = self.0.entry_mut(number) else { return };

        usage.live_keys += 1;
        usage.live_bytes += size;
        usage.leased_keys += u64::from(pair.lease != 0);
        if largest.as_ref().is_none_or(|largest| largest.size < size) {
            *largest = Some(LargeKey { key: Some(pair.key.to_vec()), size });
        }
    }

    /// Returns the totals.
    pub fn finish(self) -> StoreUsage {
        let finish = |prefix, (usage, largest)| PrefixUsage { prefix, usage, largest };
        let (prefixes, rest) = self.0.into_entries();
        let prefixes: Vec<PrefixUsage> = prefixes.into_iter().map(|(prefix, totals)| finish(prefix, totals)).collect();
        let rest = Some(finish(Vec::new(), rest)).filter(|rest| rest.usage.live_keys > 0);
        StoreUsage { prefixes, rest, free_bytes: None }
    }
}
