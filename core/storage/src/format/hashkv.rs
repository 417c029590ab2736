//! The hash that a member reports for its store at a revision (the RPC HashKV), computed from a file.
//!
//! It is the CRC-32C of the name of the bucket `key`, followed by the key and value of each row up to the revision,
//! except
//!
//! 1. rows up to the compacted revision that a compaction would remove: those that are not the newest row of a key that
//!    exists at the requested revision. If no key exists at all, etcd removes none by this rule;
//! 2. a tombstone at the compacted revision itself, which compactions keep or remove, depending on the version of etcd.
//!
//! Two members have the same hash only for the same revision and the same compacted revision. Since 3.5, a member
//! remembers the hash that it computed during a compaction, and reports it for the compacted revision until its next
//! start. Rule 1 was then applied with the previous compaction, whose rows are gone from the file. Source: etcd's
//! `server/storage/mvcc/hash.go`; rule 2 since 3.4.34 and 3.5.16.

use super::bolt::BoltFile;
use super::mvcc::{self, KeyMap, RowError, RowKey, StoredKeyValue, for_each_row};
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, StorageError};

/// Marks a row above the compacted revision. It is hashed whether or not it is the newest of its key.
const ABOVE_COMPACTED: u64 = u64::MAX;

/// Hash of a store at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileHashKv {
    pub hash: u32,
    /// The hashed revision.
    pub revision: i64,
    /// The compacted revision, or the one that the caller assumed.
    pub compacted: Option<i64>,
    /// Newest revision of the store.
    pub newest: i64,
}

/// Computes the hash of a file's store at a revision, by default the newest one. A member with the same history and the
/// same compacted revision reports the same hash. `compacted` assumes a later compaction than the file has, to compare
/// it with a member that was compacted further.
///
/// # Errors
/// The revision was compacted or is a future revision, or the file is corrupt.
pub fn compute_hashkv(image: &BoltFile, revision: Option<i64>, compacted: Option<i64>) -> Result<FileHashKv> {
    hash_rows(image, revision, compacted, &mut walk_file(image))
}

/// Receives a row: its key and value as they are stored, and both decoded. Returns whether more rows are needed.
pub(super) type RowTaker<'t> = &'t mut dyn FnMut(&[u8], &[u8], RowKey, StoredKeyValue<'_>) -> bool;
/// Passes the rows of a store on, in the order of revisions, each time that it is called.
type RowWalker<'w, E> = &'w mut dyn FnMut(RowTaker<'_>) -> Result<(), E>;

/// Walks through the rows of a file. The first walk reads ahead, and checks the SHA-256.
fn walk_file(image: &BoltFile) -> impl FnMut(RowTaker<'_>) -> Result<()> {
    let mut is_first = true;
    move |take| {
        let mut walk = |gate: Option<&ReadGate>| {
            for_each_row(image, gate, |row, change, pair| take(row.key, row.value, change, pair))
        };
        if !is_first {
            return walk(None);
        }
        is_first = false;
        run_with_read_ahead(image, |gate| walk(Some(gate)))
    }
}

/// Like [`compute_hashkv`], for rows that begin with those of the file.
pub(super) fn hash_rows<E: From<StorageError>>(
    image: &BoltFile,
    revision: Option<i64>,
    compacted: Option<i64>,
    walk: RowWalker<'_, E>,
) -> Result<FileHashKv, E> {
    let refused = |cause: RowError| Err(StorageError::new(image.file_location(), cause).into());
    let mut span = read_compactions(image)?;
    let compacted = span.compacted_revision().max(compacted);
    if let Some(asked) = revision
        && let Some(compacted) = compacted
        && asked < compacted
    {
        return refused(RowError::Compacted { asked, compacted });
    }

    let upto = revision.unwrap_or(i64::MAX);
    let kept = match compacted {
        Some(compacted) => Some(RetainedRows::find_newest_rows(image, walk, upto, compacted)?),
        None => None,
    };
    let mut hasher = HashKvHasher { crc: crc32c::crc32c(mvcc::KEY_BUCKET), upto, kept: kept.as_ref(), ordinal: 0 };
    walk(&mut |key, value, change, _| {
        span.add_row(change.rev);
        hasher.add_row(key, value, change);
        true
    })?;

    let newest = span.newest_revision();
    if let Some(asked) = revision
        && asked > newest
    {
        return refused(RowError::FutureRevision { asked, newest });
    }
    if revision.is_none()
        && let Some(compacted) = compacted
        && compacted > newest
    {
        return refused(RowError::Compacted { asked: newest, compacted });
    }

    image.check_unchanged()?;
    Ok(FileHashKv { hash: hasher.crc, revision: revision.unwrap_or(newest), compacted, newest })
}

/// Rows up to the compacted revision that a compaction would keep, one bit for each row.
pub(super) struct RetainedRows {
    compacted: i64,
    rows: Vec<u64>,
    any_lives: bool,
}

impl RetainedRows {
    /// Finds the newest row of each key that exists at a revision.
    pub(super) fn find_newest_rows<E>(
        image: &BoltFile,
        walk: RowWalker<'_, E>,
        upto: i64,
        compacted: i64,
    ) -> Result<Self, E> {
        let mut keys = KeyMap::for_file(image);
        let mut ordinal = 0;
        walk(&mut |_, _, change, pair| {
            if change.rev.main > upto {
                return false;
            }
            let mark = if change.rev.main <= compacted { ordinal } else { ABOVE_COMPACTED };
            ordinal += 1;
            keys.set_value(pair.key, if change.is_tombstone { None } else { Some(mark) });
            true
        })?;

        let mut kept = RetainedRows { compacted, rows: Vec::new(), any_lives: keys.count_keys() > 0 };
        for mark in keys.iter_values() {
            if mark != ABOVE_COMPACTED {
                kept.insert(mark);
            }
        }
        Ok(kept)
    }

    pub(super) fn compacted_revision(&self) -> i64 {
        self.compacted
    }

    /// Returns whether a compaction keeps the row with this number. It keeps the deletions of its own revision, for
    /// watchers.
    pub(super) fn survives(&self, ordinal: u64, change: RowKey) -> bool {
        let main = change.rev.main;
        main > self.compacted || self.contains(ordinal) || (main == self.compacted && change.is_tombstone)
    }

    fn insert(&mut self, ordinal: u64) {
        let Ok(word) = usize::try_from(ordinal / 64) else { return };
        if self.rows.len() <= word {
            self.rows.resize(word + 1, 0);
        }
        if let Some(bits) = self.rows.get_mut(word) {
            *bits |= 1 << (ordinal % 64);
        }
    }

    fn contains(&self, ordinal: u64) -> bool {
        let word = usize::try_from(ordinal / 64).ok().and_then(|word| self.rows.get(word));
        word.is_some_and(|bits| bits >> (ordinal % 64) & 1 == 1)
    }
}

/// Computes the hash while rows are read.
struct HashKvHasher<'k> {
    crc: u32,
    upto: i64,
    kept: Option<&'k RetainedRows>,
    ordinal: u64,
}

impl HashKvHasher<'_> {
    fn add_row(&mut self, key: &[u8], value: &[u8], change: RowKey) {
        let ordinal = self.ordinal;
        let main = change.rev.main;
        self.ordinal += 1;

        let is_omitted = self.kept.is_some_and(|kept| {
            let by_compaction = main <= kept.compacted && kept.any_lives && !kept.contains(ordinal);
            by_compaction || (main == kept.compacted && change.is_tombstone)
        });
        if main <= self.upto && !is_omitted {
            self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, key), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::write_temp_database;
    use crate::fixtures::{row_key, row_value};
    use crate::format::bolt::fixture;

    /// A change: main revision, sub-revision, key and version. The version 0 is a deletion.
    type HistoryChange = (i64, i64, &'static str, i64);

    fn build_store(changes: &[HistoryChange], compacted: Option<i64>) -> Vec<u8> {
        let row = |(main, sub, key, version): &HistoryChange| {
            let created = main - version + 1;
            let pair = StoredKeyValue {
                key: key.as_bytes(),
                created,
                modified: *main,
                version: *version,
                value: b"v",
                lease: 0,
            };
            let deletion = StoredKeyValue { key: key.as_bytes(), ..StoredKeyValue::default() };
            let deleted = *version == 0;
            (row_key(*main, *sub, deleted), row_value(if deleted { &deletion } else { &pair }))
        };
        let compacted = compacted.map(|main| (b"finishedCompactRev".to_vec(), row_key(main, 0, false)));
        fixture::database_file(&[("key", changes.iter().map(row).collect()), ("meta", compacted.into_iter().collect())])
    }

    fn hash_file(file: &[u8], revision: Option<i64>, compacted: Option<i64>) -> Result<FileHashKv> {
        let file = write_temp_database(file);
        compute_hashkv(&BoltFile::open(&file.path).unwrap(), revision, compacted)
    }

    const HISTORY: [HistoryChange; 8] = [
        (2, 0, "a", 1),
        (3, 0, "b", 1),
        (4, 0, "a", 2),
        (5, 0, "b", 0),
        (6, 0, "c", 1),
        (6, 1, "d", 1),
        (7, 0, "a", 3),
        (8, 0, "c", 0),
    ];

    /// Returns the history after a compaction: the newest row of each existing key, and all later rows.
    fn compact_history(at: i64, tombstones_stay: bool) -> Vec<HistoryChange> {
        let newest = |change: &HistoryChange| {
            !HISTORY.iter().any(|other| other.2 == change.2 && other.0 > change.0 && other.0 <= at)
        };
        let stays = |change: &&HistoryChange| {
            let deletion_stays = tombstones_stay && change.0 == at;
            change.0 > at || newest(change) && (change.3 != 0 || deletion_stays)
        };
        HISTORY.iter().filter(stays).copied().collect()
    }

    #[test]
    fn hash_is_the_same_before_and_after_a_compaction() {
        for at in 2..=8 {
            for revision in at..=8 {
                let uncompacted = hash_file(&build_store(&HISTORY, None), Some(revision), Some(at)).unwrap();
                for tombstones_stay in [false, true] {
                    let compacted =
                        hash_file(&build_store(&compact_history(at, tombstones_stay), Some(at)), Some(revision), None)
                            .unwrap();
                    assert_eq!(compacted, FileHashKv { newest: compacted.newest, ..uncompacted }, "{at} {revision}");
                }
            }
        }
    }

    #[test]
    fn compacted_and_future_revisions_are_refused() {
        let file = build_store(&compact_history(5, true), Some(5));
        let refused = |revision, compacted| match hash_file(&file, revision, compacted).unwrap_err().into_error_kind() {
            crate::format::storage_error::StorageErrorKind::Row(cause) => cause,
            other => panic!("{other}"),
        };
        assert_eq!(refused(Some(4), None), RowError::Compacted { asked: 4, compacted: 5 });
        assert_eq!(refused(Some(9), None), RowError::FutureRevision { asked: 9, newest: 8 });
        assert_eq!(refused(None, Some(9)), RowError::Compacted { asked: 8, compacted: 9 });
        let newest = hash_file(&file, None, None).unwrap();
        assert_eq!((newest.revision, newest.compacted), (8, Some(5)));
        assert_eq!(hash_file(&file, Some(8), None).unwrap(), newest);
    }

    #[test]
    fn empty_store_has_revision_one() {
        let empty = FileHashKv { hash: crc32c::crc32c(b"key"), revision: 1, compacted: None, newest: 1 };
        assert_eq!(hash_file(&build_store(&[], None), None, None).unwrap(), empty);
    }
}
