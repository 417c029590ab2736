//! Range of revisions in a store.

use super::row::{MvccRevision, RowError};
use crate::format::bolt::BoltFile;
use crate::format::storage_error::{Result, StorageError};

/// The revisions that a store contains. [`StoreRevisionRange::add_row`] takes the rows of the bucket `key`. The compactions come from the bucket
/// `meta`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreRevisionRange {
    /// Newest row, if there is one.
    pub last: Option<MvccRevision>,
    /// Revision of the last finished compaction.
    pub finished: Option<i64>,
    /// Revision of the last scheduled compaction.
    pub scheduled: Option<i64>,
}

impl StoreRevisionRange {
    /// Adds a row of the bucket `key`.
    pub fn add_row(&mut self, rev: MvccRevision) {
        self.last = self.last.max(Some(rev));
    }

    /// Returns the revision of the store: that of the newest row, or the compacted revision if that row was compacted. An empty store has
    /// revision 1.
    pub fn newest_revision(&self) -> i64 {
        let last = self.last.map_or(1, |rev| rev.main);
        last.max(1).max(self.compacted_revision().unwrap_or(1))
    }

    /// Returns the compacted revision, if there is one. A scheduled compaction counts even if it did not finish: a server resumes it at its
    /// next start.
    pub fn compacted_revision(&self) -> Option<i64> {
        self.finished.max(self.scheduled)
    }

    /// Checks that a revision was not compacted.
    ///
    /// # Errors
    /// The revision was compacted.
    pub fn check_not_compacted(&self, asked: i64) -> std::result::Result<(), RowError> {
        match self.compacted_revision() {
            Some(compacted) if asked < compacted => Err(RowError::Compacted { asked, compacted }),
            _ => Ok(()),
        }
    }

    /// Checks that a revision exists, after all rows were read.
    ///
    /// # Errors
    /// The revision is a future revision.
    pub fn check_not_future(&self, asked: i64) -> std::result::Result<(), RowError> {
        let newest = self.newest_revision();
        if asked > newest { Err(RowError::FutureRevision { asked, newest }) } else { Ok(()) }
    }
}

/// Counts missing revisions. Each transaction that changes keys creates one revision, with a row for each change. Only a compaction removes
/// rows, up to its revision, and a bump marks its own revision as compacted. So every revision above the compacted one has a row. A copy
/// that was made while etcd wrote to the file can lack whole pages of rows, although the remaining rows are in order.
#[derive(Debug, Clone, Copy)]
pub struct RevisionGaps {
    above: i64,
    last: i64,
    missing: i64,
}

impl RevisionGaps {
    /// Starts counting above the compacted revision of a store. The first revision with a row is 2.
    pub fn after_compaction(store: StoreRevisionRange) -> Self {
        let above = store.compacted_revision().unwrap_or(1).max(1);
        RevisionGaps { above, last: above, missing: 0 }
    }

    /// Adds a row of the bucket `key`. Rows come in order.
    pub fn add_row(&mut self, rev: MvccRevision) {
        if rev.main > self.last {
            self.missing += rev.main - self.last - 1;
            self.last = rev.main;
        }
    }

    /// Returns the compacted revision and the newest revision in the file.
    pub fn bounds(self) -> (i64, i64) {
        (self.above, self.last)
    }

    /// Checks that no revision of a file is missing, after all rows were read.
    ///
    /// # Errors
    /// Revisions are missing.
    pub fn check_none_missing(self, image: &BoltFile) -> Result<()> {
        let RevisionGaps { above, last, missing } = self;
        let flaw = || RowError::MissingRevisions { missing, above, last, has_sha256: image.hash_offset().is_some() };
        if missing > 0 { Err(StorageError::new(image.file_location(), flaw())) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_revision_above_the_compacted_one_has_a_row() {
        let count_missing = |compacted, mains: &[i64]| {
            let mut gaps = RevisionGaps::after_compaction(StoreRevisionRange {
                finished: compacted,
                ..StoreRevisionRange::default()
            });
            mains.iter().for_each(|main| gaps.add_row(MvccRevision { main: *main, sub: 0 }));
            gaps.missing
        };
        // An empty store; changes in one transaction; a compacted store, also without a row of the compacted revision; a bump.
        let sound: [(_, &[i64]); 6] = [
            (None, &[]),
            (None, &[2, 3, 3, 3, 4]),
            (Some(9), &[2, 5, 9, 10, 11]),
            (Some(9), &[2, 5, 10]),
            (Some(9), &[2, 5]),
            (Some(1_000_000), &[2, 3, 1_000_000, 1_000_001]),
        ];
        assert!(sound.iter().all(|(compacted, mains)| count_missing(*compacted, mains) == 0));
        assert_eq!((count_missing(None, &[3, 7]), count_missing(Some(9), &[2, 11])), (4, 1));
    }

    #[test]
    fn newest_revision_can_be_compacted() {
        let mut span = StoreRevisionRange::default();
        assert_eq!((span.newest_revision(), span.compacted_revision()), (1, None));
        span.add_row(MvccRevision { main: 7, sub: 1 });
        assert_eq!(span.newest_revision(), 7);
        span.finished = Some(9);
        assert_eq!((span.newest_revision(), span.compacted_revision()), (9, Some(9)));
        span.scheduled = Some(12);
        assert_eq!((span.newest_revision(), span.compacted_revision()), (12, Some(12)));
    }
}
