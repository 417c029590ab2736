//! The store at a past revision: the rows of a base snapshot, and then one row for each event. Event *i* of revision
//! *R* is the row (*R*, *i*).
//!
//! Memory: up to 24 bytes for each key, a bit for each row if the result is compacted, and about 60 bytes for each
//! lease.

use std::collections::BTreeMap;
use std::io::{self, BufWriter};
use std::os::unix::fs::FileExt;
use std::path::Path;

use aws_lc_rs::digest::{Context as Digest, SHA256};

use super::{ChangeRecord, LeaseLookup, SegmentError, SegmentFile};
use crate::codes;
use crate::error::{Error, Result};
use crate::file::to_hex;
use crate::format::bolt::{BoltFile, BoltWriter, BucketRows, DatabaseBuilder, PageSet, TreeWalk};
use crate::format::data_file::DataFile;
use crate::format::hashkv::{FileHashKv, RetainedRows, RowTaker, hash_rows};
use crate::format::mvcc::{KEY_BUCKET, KeyMap, MvccRevision, RowError, RowKey, StoredKeyValue, for_each_row};
use crate::format::proto::MessageWriter;
use crate::format::read_ahead::run_with_read_ahead;
use crate::format::schema::LeaseRecord;
use crate::format::snapshot_stats::{read_applied_state, read_revision_range};
use crate::format::storage_error::{self, FileLocation, StorageError, StorageFileError};
use crate::units::UtcTimestamp;

/// The TTL in seconds for a lease that expired before `backup follow` could look it up. Without a lease, its keys would
/// never expire.
pub const GUESSED_LEASE_TTL: i64 = 60;
const BUFFER_SIZE: usize = 256 << 10;

/// The last event to apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PastLimit {
    /// This revision, which the segments must reach.
    Revision(i64),
    /// The revision before the first one that was received after this time.
    Time(UtcTimestamp),
    /// The last revision of the segments.
    End,
}

/// The history that a new snapshot keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PastCompaction {
    /// All history in the base snapshot and the segments.
    Keep,
    /// From this revision on.
    At(i64),
    /// Only the newest revision.
    All,
}

/// A snapshot that was built from a base snapshot and the change log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PastSnapshot {
    pub base_revision: i64,
    pub revision: i64,
    /// The time at which that revision was received, if the segments have it.
    pub time: Option<UtcTimestamp>,
    /// Number of events that were applied.
    pub changes: u64,
    /// Size of the file in bytes.
    pub size: u64,
    /// SHA-256 of the data, in hex; the file has it at its end.
    pub sha256: String,
    /// Number of leases with keys that got [`GUESSED_LEASE_TTL`].
    pub guessed_leases: u64,
    /// Number of leases that are kept from the base snapshot, where they had no keys. They may have expired since.
    pub keyless_leases: u64,
}

/// A base snapshot with the events after it.
#[derive(Debug, Clone, Copy)]
pub struct PastStore<'p> {
    pub base: &'p BoltFile,
    /// In the order of their revisions. Revisions that the base snapshot or an earlier segment contains are skipped.
    /// Segments after the limit only provide lease lookups, so corruption in them is not an error.
    pub segments: &'p [SegmentFile],
    pub until: PastLimit,
}

/// A transaction ID that no database reaches by counting: "etcdsh" in ASCII.
const EXTRACTED_MARK: u64 = 0x6574_6364_7368;

/// Returns true for a file that `backup extract` has built from a change log. It has the Raft index of its base
/// snapshot, so it has writes that follow that index. etcd removes the mark with its first transaction.
pub fn is_extracted(image: &BoltFile) -> bool {
    image.active_meta().transaction == EXTRACTED_MARK + 1
}

/// The position of one pass through the segments.
struct ChangeCursor<'c> {
    until: PastLimit,
    reached: PastSnapshot,
    /// The limit was reached.
    is_done: bool,
    /// The rest of the pass is not needed.
    is_stopped: bool,
    take: RowTaker<'c>,
    take_lookup: &'c mut dyn FnMut(LeaseLookup),
}

impl PastStore<'_> {
    /// Computes the hash that a member reports at the limit, if it was compacted at that revision. No file is written.
    ///
    /// # Errors
    /// The base snapshot or a segment is corrupt, or a revision is missing.
    pub fn compute_hashkv(&self, compacted: Option<i64>) -> Result<FileHashKv> {
        hash_rows(self.base, None, compacted, &mut |take| self.walk_rows(take, &mut |_| ()).map(drop))
    }

    /// Writes a snapshot with its SHA-256 into an empty file that is open for reading and writing. The caller syncs it.
    /// The base's [`BoltFile::read_control`] stops the work. A file for the user is marked; see [`is_extracted`].
    ///
    /// # Errors
    /// The base snapshot or a segment is corrupt, a revision is missing, or the file cannot be written.
    pub fn write_snapshot(
        &self,
        mut to: DataFile,
        path: &Path,
        compaction: PastCompaction,
        is_marked: bool,
    ) -> Result<PastSnapshot> {
        let retained = self.find_retained_rows(compaction)?;
        let out =
            BoltWriter::new(BufWriter::with_capacity(BUFFER_SIZE, &mut to), path, self.base.active_meta().page_size)?;
        let mut database = DatabaseBuilder::new(out);

        // The same pass writes the keys, and collects what decides which leases exist at the limit.
        let mut leases = PastLeases::new(self.base, self.read_base_revision()?)?;
        let mut lookups = Vec::new();
        let mut ordinal = 0;
        let mut snapshot = database.write_bucket(KEY_BUCKET, |push| {
            // A row taker cannot fail, so it keeps the error of a write here, and stops the walk.
            let mut written = Ok(());
            let take: RowTaker<'_> = &mut |key, value, change, pair| {
                leases.add_row(change, &pair);
                if retained.as_ref().is_none_or(|retained| retained.survives(ordinal, change)) {
                    written = push(key, value);
                }
                ordinal += 1;
                written.is_ok()
            };
            let reached = self.walk_rows(take, &mut |lookup| add_lookup(&mut lookups, lookup));
            written?;
            reached
        })?;

        leases.mark_leases_with_keys();
        leases.apply_lookups(&lookups, snapshot.revision);
        database.write_bucket(LeaseRecord::BUCKET, |push| leases.write_rows(push, &mut snapshot))?;

        if let Some(retained) = &retained {
            let rows = self.read_compacted_meta(retained.compacted_revision())?;
            database.write_bucket(b"meta", |push| rows.iter().try_for_each(|(key, value)| push(key, value)))?;
        }
        database.copy_other_buckets(self.base)?;

        let transaction = if is_marked { EXTRACTED_MARK } else { self.base.active_meta().transaction };
        drop(database.finish(transaction)?);
        self.base.check_unchanged_content()?;
        (snapshot.size, snapshot.sha256) = self.append_hash(&to, path)?;
        Ok(snapshot)
    }

    fn read_base_revision(&self) -> storage_error::Result<i64> {
        Ok(read_revision_range(self.base, &read_applied_state(self.base)?)?.newest_revision())
    }

    /// Finds the rows that a compaction keeps. Returns `None` if there is nothing to compact.
    fn find_retained_rows(&self, compaction: PastCompaction) -> Result<Option<RetainedRows>> {
        let at = match (compaction, self.until) {
            (PastCompaction::Keep, _) => return Ok(None),
            (PastCompaction::At(at), PastLimit::Revision(last)) => at.min(last),
            (PastCompaction::All, PastLimit::Revision(last)) => last,
            (PastCompaction::At(at), _) => at.min(self.read_last_revision()?),
            (PastCompaction::All, _) => self.read_last_revision()?,
        };
        if at <= read_applied_state(self.base)?.compacted_range().compacted_revision().unwrap_or(1) {
            return Ok(None);
        }

        RetainedRows::find_newest_rows(self.base, &mut |take| self.walk_rows(take, &mut |_| ()).map(drop), at, at)
            .map(Some)
    }

    fn read_last_revision(&self) -> Result<i64> {
        Ok(self.walk_changes(&mut |_, _, _, _| true, &mut |_| ())?.revision)
    }

    /// Passes all rows up to the limit to `take`, until it returns `false`.
    fn walk_rows(&self, take: RowTaker<'_>, take_lookup: &mut dyn FnMut(LeaseLookup)) -> Result<PastSnapshot> {
        let mut continues = true;
        run_with_read_ahead(self.base, |gate| {
            for_each_row(self.base, Some(gate), |row, change, pair| {
                continues = take(row.key, row.value, change, pair);
                continues
            })
        })?;

        if continues { self.walk_changes(take, take_lookup) } else { Ok(PastSnapshot::default()) }
    }

    fn walk_changes(&self, take: RowTaker<'_>, take_lookup: &mut dyn FnMut(LeaseLookup)) -> Result<PastSnapshot> {
        let base = self.read_base_revision()?;
        let until = self.until;
        if let PastLimit::Revision(asked) = until
            && asked < base
        {
            return Err(StorageError::new(self.base.file_location(), SegmentError::BeforeBase { base, asked }).into());
        }

        let reached = PastSnapshot { base_revision: base, revision: base, ..PastSnapshot::default() };
        let is_done = until == PastLimit::Revision(base);
        let mut cursor = ChangeCursor { until, reached, is_done, is_stopped: false, take, take_lookup };
        for segment in self.segments {
            let is_needed = !cursor.is_done;
            if let Err(error) = self.read_segment(segment, &mut cursor)
                && (is_needed || error.code() == codes::INTERRUPTED)
            {
                return Err(error);
            }
            if cursor.is_stopped {
                return Ok(cursor.reached);
            }
        }

        if let PastLimit::Revision(asked) = until
            && !cursor.is_done
        {
            let path = self.segments.last().map_or(self.base.path(), |segment| &segment.shown_path);
            let cause = SegmentError::EndsEarly { last: cursor.reached.revision, asked };
            return Err(StorageError::new(FileLocation::for_file(path), cause).into());
        }
        Ok(cursor.reached)
    }

    /// Reads a segment to its end, even beyond the limit, because its SHA-256 can only be verified at the end.
    fn read_segment(&self, segment: &SegmentFile, cursor: &mut ChangeCursor<'_>) -> Result<()> {
        let location = || FileLocation::for_file(&segment.shown_path);
        let mut reader = segment.open()?;
        while let Some(record) = reader.next_record()? {
            if cursor.is_stopped {
                break;
            }
            if self.base.read_control().is_stopped() {
                return Err(StorageError::new(location(), StorageFileError::Stopped).into());
            }
            cursor.add_record(&record, &location)?;
        }
        Ok(())
    }

    /// Returns the rows of the bucket `meta` after a compaction.
    fn read_compacted_meta(&self, compacted: i64) -> storage_error::Result<BucketRows> {
        let mut rows = BucketRows::new();
        for_each_record(self.base, b"meta", |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;

        for name in ["scheduledCompactRev", "finishedCompactRev"] {
            rows.insert(name.into(), MvccRevision { main: compacted, sub: 0 }.to_row_key());
        }
        Ok(rows)
    }

    /// Appends the SHA-256 of a database, and returns the new size with the hash. The first pages are written last, so
    /// the file is read again.
    fn append_hash(&self, file: &DataFile, path: &Path) -> Result<(u64, String)> {
        let file_error = |cause: StorageFileError| Error::from(StorageError::new(FileLocation::for_file(path), cause));
        let failed = |error: io::Error| file_error(StorageFileError::Write(error));

        let mut digest = Digest::new(&SHA256);
        let mut buffer = vec![0; BUFFER_SIZE];
        let mut size = 0;
        while let read @ 1.. = file.read_at(&mut buffer, size).map_err(failed)? {
            if self.base.read_control().is_stopped() {
                return Err(file_error(StorageFileError::Stopped));
            }
            digest.update(buffer.get(..read).unwrap_or_default());
            size += read as u64;
        }

        let sum = digest.finish();
        file.write_all_at(sum.as_ref(), size).map_err(failed)?;
        Ok((size + sum.as_ref().len() as u64, to_hex(sum.as_ref())))
    }
}

impl ChangeCursor<'_> {
    fn add_record(
        &mut self,
        record: &ChangeRecord<'_>,
        location: &dyn Fn() -> FileLocation,
    ) -> storage_error::Result<()> {
        if let Some(lookup) = record.lease {
            (self.take_lookup)(lookup);
        }

        let Some(main) = record.revision else { return Ok(()) };
        let last = self.reached.revision;
        if main == last {
            self.reached.time.get_or_insert(record.time);
        }
        if self.is_done || main <= last {
            return Ok(());
        }

        // Check for a gap first: the missing revisions may have been received before the limit.
        if main - 1 != last {
            return Err(StorageError::new(location(), SegmentError::Gap { last, found: main }));
        }
        if record.earlier_events == 0 && matches!(self.until, PastLimit::Time(time) if record.time > time) {
            self.is_done = true;
            return Ok(());
        }

        for (sub, event) in (record.earlier_events.cast_signed()..).zip(record.events()) {
            let change = RowKey { rev: MvccRevision { main, sub }, is_tombstone: event.is_deletion };
            let mut key = change.rev.to_row_key();
            let mut tombstone = None;
            if event.is_deletion {
                key.push(b't');
                tombstone = Some(encode_tombstone(event.kv));
            }
            let value = tombstone.as_deref().unwrap_or(event.kv);
            let pair = change.parse_value(value).map_err(|cause: RowError| StorageError::new(location(), cause))?;

            self.reached.changes += 1;
            if !(self.take)(&key, value, change, pair) {
                self.is_stopped = true;
                return Ok(());
            }
        }

        if !record.is_fragment {
            self.reached.revision = main;
            self.reached.time = Some(record.time);
            self.is_done = self.until == PastLimit::Revision(main);
        }
        Ok(())
    }
}

/// The row of a deletion has only the key, while its event has the revision too.
fn encode_tombstone(kv: &[u8]) -> Vec<u8> {
    match StoredKeyValue::parse(kv).unwrap_or_default().key {
        [] => Vec::new(),
        key => MessageWriter::default().with_bytes(1, key).into_bytes(),
    }
}

fn for_each_record(
    image: &BoltFile,
    bucket: &[u8],
    mut take: impl FnMut(&[u8], &[u8]) -> storage_error::Result<()>,
) -> storage_error::Result<()> {
    let Some(bucket) = image.find_bucket(bucket)? else { return Ok(()) };
    let mut visited = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(image, &bucket, &mut visited, None);
    while let Some(row) = walk.next_row()? {
        take(row.key, row.value)?;
    }
    Ok(())
}

/// Collects a lease lookup. When the list is full, lookups that repeat the previous TTL are dropped, so the list only
/// grows with the number of leases.
fn add_lookup(lookups: &mut Vec<LeaseLookup>, lookup: LeaseLookup) {
    if lookups.len() == lookups.capacity() {
        lookups.sort_by_key(|lookup| (lookup.id, lookup.revision));
        lookups.dedup_by_key(|lookup| (lookup.id, lookup.ttl));
        lookups.reserve(lookups.len() / 2);
    }
    lookups.push(lookup);
}

// Leases. No event reports that a lease was granted or has expired, so both are inferred from its keys.
//
// | lease | in the snapshot |
// | ----- | --- |
// | has keys at the limit | yes, with the TTL of the last lookup up to the limit, or else of the base snapshot, or else of the next lookup |
// | had keys in the base or after it, and has none at the limit | no: most leases lose their keys by expiring |
// | is in the base, and has had no keys | yes, as in the base |

#[derive(Debug, Clone, Copy, Default)]
struct PastLease {
    /// Granted and remaining TTL, if they are known.
    ttl: i64,
    remaining: i64,
    /// The revision of the lookup that provided the TTL; 0 for the base snapshot.
    since: Option<i64>,
    had_keys: bool,
    has_keys: bool,
}

struct PastLeases {
    /// Ordered as in the database.
    leases: BTreeMap<u64, PastLease>,
    /// The lease of each key that has one.
    keys: KeyMap<i64>,
    base_revision: i64,
    is_after_base: bool,
}

impl PastLeases {
    fn new(base: &BoltFile, base_revision: i64) -> storage_error::Result<Self> {
        let mut leases = BTreeMap::new();
        for_each_record(base, LeaseRecord::BUCKET, |key, value| {
            let location = |cause| StorageError::new(base.file_location().in_bucket(LeaseRecord::BUCKET), cause);
            let LeaseRecord { id, ttl, remaining } = LeaseRecord::parse(key, value).map_err(location)?;
            leases.insert(id.0, PastLease { ttl, remaining, since: Some(0), ..PastLease::default() });
            Ok(())
        })?;
        Ok(PastLeases { leases, keys: KeyMap::for_file(base), base_revision, is_after_base: false })
    }

    fn add_row(&mut self, change: RowKey, pair: &StoredKeyValue<'_>) {
        // At the first event, `keys` has the leased keys of the base snapshot.
        if change.rev.main > self.base_revision && !self.is_after_base {
            self.is_after_base = true;
            for id in self.keys.iter_values() {
                self.leases.entry(id.cast_unsigned()).and_modify(|lease| lease.had_keys = true);
            }
        }

        if pair.lease == 0 {
            self.keys.set_value(pair.key, None);
            return;
        }
        self.keys.set_value(pair.key, Some(pair.lease));
        if self.is_after_base {
            self.leases.entry(pair.lease.cast_unsigned()).and_modify(|lease| lease.had_keys = true);
        }
    }

    fn mark_leases_with_keys(&mut self) {
        for id in std::mem::take(&mut self.keys).into_sorted_values() {
            self.leases.entry(id.cast_unsigned()).or_default().has_keys = true;
        }
    }

    fn apply_lookups(&mut self, lookups: &[LeaseLookup], limit: i64) {
        for lookup in lookups {
            let Some(lease) = self.leases.get_mut(&lookup.id.cast_unsigned()) else { continue };
            let is_better = match lease.since {
                None => true,
                Some(since) if since > limit => lookup.revision < since,
                // The base snapshot is more recent than a lookup for an earlier put.
                Some(since) => lookup.revision <= limit && lookup.revision > since.max(self.base_revision),
            };
            if is_better && lease.has_keys {
                lease.ttl = lookup.ttl;
                lease.remaining = 0;
                lease.since = Some(lookup.revision);
            }
        }
    }

    fn write_rows(
        &self,
        mut push: impl FnMut(&[u8], &[u8]) -> storage_error::Result<()>,
        snapshot: &mut PastSnapshot,
    ) -> storage_error::Result<()> {
        for (id, lease) in self.leases.iter().filter(|(_, lease)| lease.has_keys || !lease.had_keys) {
            snapshot.guessed_leases += u64::from(lease.ttl <= 0);
            snapshot.keyless_leases += u64::from(!lease.has_keys);

            let ttl = if lease.ttl > 0 { lease.ttl } else { GUESSED_LEASE_TTL };
            let mut row = MessageWriter::default().with_number(1, *id).with_number(2, ttl.cast_unsigned());
            if lease.remaining != 0 {
                row = row.with_number(3, lease.remaining.cast_unsigned());
            }
            push(&id.to_be_bytes(), &row.into_bytes())?;
        }
        Ok(())
    }
}
