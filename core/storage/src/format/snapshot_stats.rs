//! Statistics of a snapshot, as `etcdutl snapshot status` shows them, and its records, all from one read.
//!
//! The hash is a CRC-32C. It covers each bucket in the order of names: the bucket's name, then the key and value of
//! each row in the order of keys, without separators. Source: etcd's `etcdutl/snapshot/v3_snapshot.go`.

use super::bolt::{
    BoltError, BoltFile, BoltRow, DatabaseVisitor, MAX_PAGE_SIZE, PageSet, RightmostPath, survey_database,
};
use super::check::check_no_missing_keys;
use super::mvcc::{self, KeyMap, MvccRevision, RevisionGaps, RowKey, StoreRevisionRange, StoredKeyValue};
use super::read_ahead::{ReadGate, run_with_hash_check};
use super::schema::{AppliedState, ClusterRecords};
use super::storage_error::{FileLocation, Result, StorageError, StorageErrorKind};
use super::store::ETCD_BUCKETS;
use crate::file::to_hex;
use crate::kube::rancher::RancherProduct;

/// Statistics of a database file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotStats {
    /// CRC-32C of all rows of all buckets.
    pub hash: u32,
    /// Revision of the newest row, or 0 without rows.
    pub revision: i64,
    /// Number of existing keys, which etcdutl reports since 3.6.
    pub keys: u64,
    /// Number of rows of keys: one for each change that was not compacted.
    pub changes: u64,
    /// Number of those rows that have a lease.
    pub leased: u64,
    /// Number of rows in all buckets, which etcdutl reported up to 3.5.
    pub rows: u64,
    /// Length of the data in bytes. The file is longer if it has a SHA-256 or preallocated space.
    pub size: u64,
    /// SHA-256 of the data, in hex.
    pub sha256: String,
    /// Set if a key shows that the cluster belongs to k3s or RKE2.
    pub rancher: Option<RancherProduct>,
}

impl SnapshotStats {
    /// Returns the revisions that the store contains, with the compactions from the records.
    pub fn revision_range(&self, records: &ClusterRecords) -> StoreRevisionRange {
        let last = (self.revision > 0).then_some(MvccRevision { main: self.revision, sub: 0 });
        StoreRevisionRange { last, ..records.applied.compacted_range() }
    }
}

/// Reads the statistics and the records of a file.
///
/// # Errors
/// The file is corrupt. A wrong SHA-256 is reported before any other corruption. A file without SHA-256 is accepted.
pub fn read_snapshot_stats(image: &BoltFile) -> Result<(SnapshotStats, ClusterRecords)> {
    let (sum, tally) = run_with_hash_check(image, |gate| {
        let mut tally = StatsCollector::new(image, RowCheckLevel::Readable);
        let used = survey_database(image, Some(gate), &mut tally)?;
        tally.check_complete(image, &used).or_else(StorageError::ignore_harmless)?;
        Ok(tally)
    })?;

    let (stats, records, _) = tally.finish(image, &sum);
    image.check_unchanged()?;
    Ok((stats, records))
}

/// Strictness with which the rows of keys are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowCheckLevel {
    /// The rows can be decoded.
    Readable,
    /// The rows are what etcd writes.
    Plausible,
}

/// Collects the statistics while rows are read.
pub(super) struct StatsCollector {
    depth: RowCheckLevel,
    hash: u32,
    rows: u64,
    changes: u64,
    leased: u64,
    /// The keys whose newest row is not a tombstone.
    live: KeyMap<()>,
    span: StoreRevisionRange,
    /// Revisions without a row. `None` if the compactions cannot be read, which the survey reports itself.
    gaps: Option<RevisionGaps>,
    records: ClusterRecords,
    rancher: Option<RancherProduct>,
}

impl StatsCollector {
    pub(super) fn new(image: &BoltFile, depth: RowCheckLevel) -> Self {
        StatsCollector {
            depth,
            hash: 0,
            rows: 0,
            changes: 0,
            leased: 0,
            live: KeyMap::for_file(image),
            span: StoreRevisionRange::default(),
            gaps: read_compactions(image).ok().map(RevisionGaps::after_compaction),
            records: ClusterRecords::default(),
            rancher: None,
        }
    }

    /// Checks that no revision and no key is missing, after all rows were read.
    pub(super) fn check_complete(&self, image: &BoltFile, used: &PageSet) -> Result<()> {
        let Some(gaps) = self.gaps else { return Ok(()) };
        gaps.check_none_missing(image)?;
        check_no_missing_keys(image, used, gaps)
    }

    /// Returns the statistics after all rows were read.
    pub(super) fn finish(self, image: &BoltFile, sum: &[u8]) -> (SnapshotStats, ClusterRecords, StoreRevisionRange) {
        let StatsCollector { hash, rows, changes, leased, mut live, span, records, rancher, .. } = self;
        let span = StoreRevisionRange { last: span.last, ..records.applied.compacted_range() };
        let revision = span.last.map_or(0, |rev| rev.main);
        let keys = live.count_keys();
        let size = image.active_meta().data_length();
        let sha256 = to_hex(sum);
        (SnapshotStats { hash, revision, keys, changes, leased, rows, size, sha256, rancher }, records, span)
    }

    fn add_key_row(&mut self, row: &BoltRow<'_>) -> Result<(), mvcc::RowError> {
        self.changes += 1;
        let change = RowKey::parse(row.key)?;
        self.span.add_row(change.rev);
        if let Some(gaps) = &mut self.gaps {
            gaps.add_row(change.rev);
        }

        let pair = match self.depth {
            RowCheckLevel::Readable => {
                StoredKeyValue::parse(row.value).map_err(|source| mvcc::RowError::Value { rev: change.rev, source })?
            }
            RowCheckLevel::Plausible => change.parse_value(row.value)?,
        };
        self.leased += u64::from(pair.lease != 0);
        self.rancher = self.rancher.max(RancherProduct::from_key(pair.key));
        self.live.set_value(pair.key, if change.is_tombstone { None } else { Some(()) });
        Ok(())
    }
}

impl DatabaseVisitor for StatsCollector {
    fn visit_bucket(&mut self, name: &[u8]) {
        self.hash = crc32c::crc32c_append(self.hash, name);
    }

    fn visit_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()> {
        self.rows += 1;
        self.hash = crc32c::crc32c_append(crc32c::crc32c_append(self.hash, row.key), row.value);

        // A nested bucket counts with its name alone, and is not a record.
        if row.is_bucket {
            return Ok(());
        }
        if bucket == mvcc::KEY_BUCKET {
            self.add_key_row(row).map_err(|cause| StorageError::new(image.row_location(bucket, row), cause))
        } else {
            self.records.add_bucket_row(image, bucket, row)
        }
    }
}

/// Reads the revisions to which the store is compacted. They are needed before its keys are read.
///
/// # Errors
/// A page or a record is corrupt.
pub(crate) fn read_compactions(image: &BoltFile) -> Result<StoreRevisionRange> {
    Ok(read_applied_state(image)?.compacted_range())
}

/// Reads which revisions the store contains, without reading its rows.
///
/// # Errors
/// A page or the last row is corrupt.
pub fn read_revision_range(image: &BoltFile, applied: &AppliedState) -> Result<StoreRevisionRange> {
    let mut span = applied.compacted_range();
    let Some(bucket) = image.find_bucket(mvcc::KEY_BUCKET)? else { return Ok(span) };

    let rightmost = RightmostPath::read_path(image, &bucket)?;
    if let Some(key) = rightmost.last_key(image)? {
        let last = RowKey::parse(key).map_err(|cause| StorageError::new(image.file_location(), cause))?;
        span.add_row(last.rev);
    }
    Ok(span)
}

/// Reads up to which index the WAL was applied, and up to which revision the store was compacted.
///
/// # Errors
/// A page or a record is corrupt.
pub fn read_applied_state(image: &BoltFile) -> Result<AppliedState> {
    Ok(ClusterRecords::read_buckets(image, |bucket| bucket == b"meta")?.applied)
}

/// Checks, during a sequential read, that every page can be read and that no revision or key is missing. A restore
/// needs this check for a file without SHA-256.
///
/// # Errors
/// The first corruption that is found.
pub(crate) fn check_completeness(image: &BoltFile, gate: &ReadGate) -> Result<()> {
    let mut visitor = RevisionGapVisitor(RevisionGaps::after_compaction(read_compactions(image)?));
    let used = survey_database(image, Some(gate), &mut visitor)?;

    let RevisionGapVisitor(gaps) = visitor;
    gaps.check_none_missing(image).or_else(StorageError::ignore_harmless)?;
    check_no_missing_keys(image, &used, gaps)
}

/// Checks, during a sequential read, that no page is corrupt. A matching SHA-256 does not show that: a member hashes
/// whatever its disk returns. Accepts what etcd can open although it is not read here: nested buckets of other
/// programs, and very large leaves, except the last leaf of the bucket `key`.
///
/// # Errors
/// The first corruption that is found.
pub(crate) fn check_page_structure(image: &BoltFile, gate: &ReadGate) -> Result<()> {
    let mut visitor = PageStructureVisitor::default();
    let used = survey_database(image, Some(gate), &mut visitor)?;

    // A leaf whose length is corrupt extends over pages of the tree.
    let page_size = u64::from(image.active_meta().page_size);
    for (location, page, bytes) in visitor.large_leaves {
        if (page + 1..page + bytes / page_size).any(|covered| used.contains_page(covered)) {
            return Err(StorageError::new(location, BoltError::DuplicateReference));
        }
    }
    Ok(())
}

#[derive(Default)]
struct PageStructureVisitor {
    is_in_foreign_bucket: bool,
    /// The location, the page number and the length in bytes.
    large_leaves: Vec<(FileLocation, u64, u64)>,
}

impl DatabaseVisitor for PageStructureVisitor {
    fn visit_bucket(&mut self, name: &[u8]) {
        self.is_in_foreign_bucket = !ETCD_BUCKETS.contains(&name);
    }

    fn visit_row(&mut self, _: &BoltFile, _: &[u8], _: &BoltRow<'_>) -> Result<()> {
        Ok(())
    }

    fn handle_error(&mut self, problem: StorageError) -> Result<()> {
        match (problem.error_kind(), problem.file_location().page) {
            (StorageErrorKind::Bolt(BoltError::NestedBucket), _) if self.is_in_foreign_bucket => {}
            (&StorageErrorKind::Bolt(BoltError::TooLarge { bytes, most: MAX_PAGE_SIZE }), Some(page)) => {
                self.large_leaves.push((problem.file_location().clone(), page, bytes));
            }
            _ => return Err(problem),
        }
        Ok(())
    }
}

/// Checks the revisions of rows, and nothing else.
struct RevisionGapVisitor(RevisionGaps);

impl DatabaseVisitor for RevisionGapVisitor {
    fn visit_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()> {
        if bucket == mvcc::KEY_BUCKET {
            let change =
                RowKey::parse(row.key).map_err(|cause| StorageError::new(image.row_location(bucket, row), cause))?;
            self.0.add_row(change.rev);
        }
        Ok(())
    }
}
