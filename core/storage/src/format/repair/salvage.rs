//! Writes a valid database with the readable rows of a corrupt one.
//!
//! A row of the bucket `key` never changes, so any leaf that has it will do. Leaves outside the tree have lost their
//! branch, or were freed. They may have rows that a compaction has removed, so they are used only where the tree has a
//! hole.

use std::collections::BTreeMap;
use std::io::BufWriter;
use std::path::Path;

use super::member_files::create_file;
use super::{RepairBase, RepairLosses, RepairMethod};
use crate::format::bolt::{
    BoltFile, BoltRow, BoltWriter, BucketRows, DEFAULT_PAGE_SIZE, DatabaseBuilder, PageSet, ReadWindow, RowPusher,
    TreeWalk, visit_free_leaf,
};
use crate::format::mvcc::{KEY_BUCKET, MvccRevision, RowKey};
use crate::format::schema::ClusterRecords;
use crate::format::snapshot_stats::read_compactions;
use crate::format::storage_error::{Result, escape_name};
use crate::format::store::ETCD_BUCKETS;

/// The revision of an empty store.
const FIRST_REVISION: MvccRevision = MvccRevision { main: 1, sub: 0 };

/// Writes the readable rows of a database to a new file. Without a database, that is an empty store.
pub(super) fn write_readable_rows(image: Option<&BoltFile>, to: &Path) -> Result<RepairBase> {
    let out = BoltWriter::new(BufWriter::new(create_file(to)?), to, DEFAULT_PAGE_SIZE)?;
    let mut database = DatabaseBuilder::new(out);

    let mut losses = RepairLosses::default();
    let mut last = FIRST_REVISION;
    database.write_bucket(KEY_BUCKET, |push| -> Result<()> {
        if let Some(image) = image {
            last = copy_keys(image, push, &mut losses)?;
        }
        Ok(())
    })?;

    let mut records = ClusterRecords::default();
    let mut meta = BucketRows::new();
    for name in ETCD_BUCKETS.into_iter().filter(|name| *name != KEY_BUCKET) {
        let mut is_whole = image.is_some();
        database.write_bucket(name, |push| {
            let Some(image) = image else { return Ok(()) };
            let mut take = |row: Option<BoltRow<'_>>| {
                if let Some(row) = row
                    && records.add_row(name, row.key, row.value).is_ok()
                {
                    if name == b"meta" {
                        // This bucket is written last, with the compacted revision.
                        meta.insert(row.key.to_vec(), row.value.to_vec());
                    } else {
                        push(row.key, row.value)?;
                    }
                } else {
                    is_whole = false;
                }
                Ok(())
            };
            walk_bucket(image, name, &mut take).map(drop)
        })?;
        if !is_whole {
            losses.buckets.push(escape_name(name));
        }
    }

    let mut compacted = records.applied.compacted_range().compacted_revision().unwrap_or(0);
    // No reader may take the remaining rows for the whole history.
    if let Some(&(_, lost)) = losses.revisions.last() {
        compacted = compacted.max(lost);
        meta.insert(b"scheduledCompactRev".to_vec(), MvccRevision { main: compacted, sub: 0 }.to_row_key());
    }
    database.write_bucket(b"meta", |push| meta.iter().try_for_each(|(key, value)| push(key, value)))?;
    database.finish(0)?;

    let after = records.applied.consistent_index.unwrap_or(0);
    let revision = last.main.max(compacted);
    Ok(RepairBase { method: RepairMethod::ReadableKeys, database: to.to_owned(), after, revision, records, losses })
}

/// Passes each row of a bucket to `take`, and `None` for each corrupt part. Returns the pages that had a row.
fn walk_bucket(
    image: &BoltFile,
    name: &[u8],
    take: &mut dyn FnMut(Option<BoltRow<'_>>) -> Result<()>,
) -> Result<PageSet> {
    let mut leaves = PageSet::new(image.active_meta().pages);
    let Ok(Some(bucket)) = image.find_bucket(name) else {
        take(None)?;
        return Ok(leaves);
    };

    let mut visited = leaves.clone();
    let mut walk = TreeWalk::new(image, &bucket, &mut visited, None);
    let mut last_key = Vec::new();
    loop {
        match walk.next_row() {
            Ok(None) => return Ok(leaves),
            Err(problem) if problem.stops_reading() => return Err(problem),
            Ok(Some(row)) if !row.is_bucket && row.key > last_key.as_slice() && is_plausible(name, &row) => {
                row.key.clone_into(&mut last_key);
                leaves.insert_page(row.page);
                take(Some(row))?;
            }
            _ => take(None)?,
        }
    }
}

fn is_plausible(bucket: &[u8], row: &BoltRow<'_>) -> bool {
    bucket != KEY_BUCKET || parse_revision(row.key, row.value).is_some()
}

/// Returns the revision of a valid row of the bucket `key`.
fn parse_revision(key: &[u8], value: &[u8]) -> Option<MvccRevision> {
    let row = RowKey::parse(key).ok()?;
    row.parse_value(value).ok()?;
    Some(row.rev)
}

/// Copies the rows of keys, and returns the last revision.
fn copy_keys(image: &BoltFile, push: RowPusher<'_>, losses: &mut RepairLosses) -> Result<MvccRevision> {
    let in_tree = walk_bucket(image, KEY_BUCKET, &mut |_| Ok(()))?;
    let spare = SpareLeaves::find(image, in_tree)?;
    let compacted = read_compactions(image).ok().and_then(|range| range.compacted_revision()).unwrap_or(1);
    let mut out = KeyRowWriter { push, last: FIRST_REVISION, compacted, lost: &mut losses.revisions };

    let mut is_in_hole = false;
    walk_bucket(image, KEY_BUCKET, &mut |row| {
        let Some(row) = row else {
            is_in_hole = true;
            return Ok(());
        };
        let Ok(RowKey { rev: revision, .. }) = RowKey::parse(row.key) else {
            is_in_hole = true;
            return Ok(());
        };

        let skips_revisions = revision.main > compacted && !out.is_next(revision);
        if is_in_hole || skips_revisions {
            spare.fill_hole(&mut out, revision)?;
            // Only a later row of the same transaction shows that none of it is missing.
            if revision.sub == 0 || !out.is_next(revision) {
                out.record_loss(revision);
            }
        }

        is_in_hole = false;
        out.push_row(revision, row.key, row.value)
    })?;

    if is_in_hole {
        spare.fill_hole(&mut out, MvccRevision { main: i64::MAX, sub: 0 })?;
        losses.from_revision = Some(out.last.main);
    }
    Ok(out.last)
}

struct KeyRowWriter<'w> {
    push: RowPusher<'w>,
    last: MvccRevision,
    compacted: i64,
    lost: &'w mut Vec<(i64, i64)>,
}

impl KeyRowWriter<'_> {
    fn is_next(&self, next: MvccRevision) -> bool {
        if next.sub == 0 {
            next.main - 1 == self.last.main || next.main - 1 == self.compacted
        } else {
            next.main == self.last.main && next.sub - 1 == self.last.sub
        }
    }

    /// Records that rows may be missing between the last one and the next.
    fn record_loss(&mut self, next: MvccRevision) {
        let first = self.last.main;
        let last = first.max(next.main - i64::from(next.sub == 0));
        match self.lost.last_mut() {
            Some((_, end)) if *end + 1 >= first => *end = last,
            _ => self.lost.push((first, last)),
        }
    }

    fn push_row(&mut self, revision: MvccRevision, key: &[u8], value: &[u8]) -> Result<()> {
        self.last = revision;
        (self.push)(key, value)
    }
}

/// The leaves with rows of keys that the tree does not lead to.
struct SpareLeaves<'i> {
    image: &'i BoltFile,
    in_tree: PageSet,
    /// In the order of their first rows.
    leaves: Vec<SpareLeaf>,
}

struct SpareLeaf {
    page: u64,
    first: MvccRevision,
    last: MvccRevision,
}

impl<'i> SpareLeaves<'i> {
    fn find(image: &'i BoltFile, in_tree: PageSet) -> Result<Self> {
        let mut leaves = Vec::new();
        let mut window = ReadWindow::default();
        for page in 2..image.active_meta().pages {
            let mut leaf = None;
            visit_free_leaf(image, &in_tree, &mut window, page, &mut |key, value| {
                if let Some(revision) = parse_revision(key, value) {
                    // The rows come from the last to the first.
                    leaf.get_or_insert(SpareLeaf { page, first: revision, last: revision }).first = revision;
                }
                true
            })?;
            if let Some(leaf) = leaf {
                leaves.push(leaf);
            }
        }

        leaves.sort_by_key(|leaf| leaf.first);
        Ok(SpareLeaves { image, in_tree, leaves })
    }

    /// Writes the rows between the last written one and `end`. Only those of overlapping leaves are in memory.
    fn fill_hole(&self, out: &mut KeyRowWriter<'_>, end: MvccRevision) -> Result<()> {
        let start = out.last;
        let mut window = ReadWindow::default();
        let mut rows = BTreeMap::new();
        let mut leaves = self.leaves.iter().filter(|leaf| leaf.last > start && leaf.first < end).peekable();
        while let Some(leaf) = leaves.next() {
            visit_free_leaf(self.image, &self.in_tree, &mut window, leaf.page, &mut |key, value| {
                if let Some(revision) = parse_revision(key, value)
                    && out.last < revision
                    && revision < end
                {
                    rows.insert(revision, (key.to_vec(), value.to_vec()));
                }
                true
            })?;

            // No remaining leaf has a row before the start of the next one.
            let next_start = leaves.peek().map_or(end, |next| next.first);
            let later = rows.split_off(&next_start);
            for (revision, (key, value)) in std::mem::replace(&mut rows, later) {
                let follows_compacted_rows = revision.main <= out.compacted + 1 && out.compacted > 1;
                if follows_compacted_rows || !out.is_next(revision) {
                    out.record_loss(revision);
                }
                out.push_row(revision, &key, &value)?;
            }
        }
        Ok(())
    }
}
