//! How much of one copy of the data another one has, and when that is enough to discard the former. `cluster recover`,
//! `member replace` and `restore cluster` all decide by the table here. A copy that cannot be read has no coverage, and
//! is never discarded unasked.

use super::data_copy::DataCopy;

/// What the copy that is kept has of another one. The relation is not transitive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// It has all writes.
    Complete,
    /// It lacks only writes that are not known to be committed.
    LacksTail,
    /// It lacks committed writes, and can get them from the WAL of the other copy.
    Replayable,
    /// It lacks committed writes, and the other copy has all of its own.
    Behind,
    /// Each has committed writes that the other lacks.
    Forked,
}

/// What happens to the cluster without the other copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscardPurpose {
    /// A quorum is started.
    Start,
    /// A quorum goes on serving.
    Replace,
    /// A new cluster gets the kept database, and the newest WAL that continues it.
    Rebuild,
    /// A new cluster gets a snapshot as it is.
    Restore,
}

/// What two copies were found to differ in: by their Raft logs, or for a snapshot by revisions and hashes.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyDifference {
    pub lacks_committed: bool,
    pub lacks_tail: bool,
    /// True if the kept copy has committed writes that the other one lacks.
    pub has_own_writes: bool,
    pub can_replay: bool,
}

impl From<CopyDifference> for Coverage {
    fn from(difference: CopyDifference) -> Self {
        match difference {
            CopyDifference { lacks_committed: false, lacks_tail: false, .. } => Coverage::Complete,
            CopyDifference { lacks_committed: false, .. } => Coverage::LacksTail,
            CopyDifference { has_own_writes: true, .. } => Coverage::Forked,
            CopyDifference { can_replay: true, .. } => Coverage::Replayable,
            CopyDifference { .. } => Coverage::Behind,
        }
    }
}

impl Coverage {
    /// Returns true if the other copy may be discarded without a decision of the operator.
    pub fn allows_discarding(self, purpose: DiscardPurpose) -> bool {
        use DiscardPurpose::{Rebuild, Replace, Restore, Start};
        match (self, purpose) {
            (Coverage::Complete, _) => true,
            // The leader of a quorum, like the newest of all WALs, has every entry that was acknowledged.
            (Coverage::LacksTail, Replace | Rebuild) => true,
            // etcd does not sync its commit index, so the last acknowledged write is usually in that tail.
            (Coverage::LacksTail, Start | Restore) => false,
            (Coverage::Replayable, Rebuild) => true,
            (Coverage::Replayable, Start | Replace | Restore) => false,
            (Coverage::Behind | Coverage::Forked, _) => false,
        }
    }
}

impl DataCopy {
    /// Returns what this copy has of another one.
    pub fn compare(&self, other: &DataCopy) -> Coverage {
        Coverage::from(CopyDifference {
            lacks_committed: !self.covers(other),
            lacks_tail: !self.covers_tail(other),
            has_own_writes: !other.covers(self),
            can_replay: other.continues(self),
        })
    }

    /// Returns true if another copy may be discarded in favour of this one.
    pub fn may_replace(&self, other: &DataCopy, purpose: DiscardPurpose) -> bool {
        self.compare(other).allows_discarding(purpose)
    }
}
