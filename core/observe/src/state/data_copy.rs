//! The data of one member, and how the data of two members relate. Everything here is pure.

use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::member::Member;
use etcdsh_base::version::Version;
use etcdsh_storage::format::wal::{ConfChangeKind, RaftLog};

use super::lineage::is_revision_raised;

/// What a valid database says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseFacts {
    pub revision: Revision,
    pub compacted: Option<Revision>,
    /// The index of the last applied entry, and its term, which etcd 3.4 does not store.
    pub applied: u64,
    pub term: Option<u64>,
    /// Unknown for a member that is serving.
    pub keys: Option<u64>,
    /// True if no key, user or lease was ever written.
    pub is_unused: bool,
    pub members: Vec<Member>,
    /// The members that it is known to list as removed.
    pub removed: Vec<MemberId>,
    /// The cluster version.
    pub version: Option<Version>,
}

impl DatabaseFacts {
    pub(crate) fn is_raised(&self) -> bool {
        is_revision_raised(self.revision, self.applied)
    }

    /// Returns true if it has a higher revision than another database, but has not applied more entries. One log cannot
    /// lead to both.
    pub(crate) fn has_more_from_fewer_entries(&self, other: &DatabaseFacts) -> bool {
        (1..=other.applied).contains(&self.applied) && self.revision > other.revision
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataCopy {
    /// The error is the corruption.
    pub database: Result<DatabaseFacts, String>,
    pub log: RaftLog,
    /// True if its keys show another history than that of the quorum. Their logs may have no entry in common that would
    /// show it.
    pub is_other_history: bool,
    /// The log as a copy of its own, if it has writes that the database may lack and cannot get: it begins after the
    /// database ends, or may be of another history.
    pub later_log: Option<Box<DataCopy>>,
}

impl DataCopy {
    /// Lists the members whose removal this copy has recorded.
    pub fn list_removed(&self) -> Vec<MemberId> {
        let removals = self.log.changes.iter().filter(|(_, change)| change.kind == ConfChangeKind::Remove);
        let stored = self.database.iter().flat_map(|database| database.removed.iter().copied());
        stored.chain(removals.map(|(_, change)| change.member)).collect()
    }

    /// Returns true if a restore has raised its revision. Without a database, any restore counts.
    pub fn is_raised(&self) -> bool {
        self.database.as_ref().map_or(self.log.is_restored, DatabaseFacts::is_raised)
    }

    pub fn new(database: Result<DatabaseFacts, String>, log: RaftLog) -> Self {
        let is_outdated = database.as_ref().is_ok_and(|database| database.applied < log.start);
        let later_log = is_outdated.then(|| Box::new(Self::new(Err("it is outdated".to_owned()), log.clone())));
        DataCopy { database, log, is_other_history: false, later_log }
    }

    /// Returns a copy that is a database without a log.
    pub fn of_snapshot(database: DatabaseFacts) -> Self {
        // A log that ends before the database does not continue it.
        Self::new(Ok(database), RaftLog::default())
    }

    /// Returns the database, if the log does not continue it. The copy is then the database alone.
    pub(crate) fn lone_database(&self) -> Option<&DatabaseFacts> {
        self.database
            .as_ref()
            .ok()
            .filter(|database| !(self.log.start..=self.log.last_index()).contains(&database.applied))
    }

    /// Returns the term and the index of its last entry. Raft elects no member with a lower position than a voter's
    /// own.
    pub fn position(&self) -> (u64, u64) {
        match self.lone_database() {
            Some(database) => (database.term.unwrap_or(self.log.last_term), database.applied),
            None => (self.log.last_term, self.log.last_index()),
        }
    }

    /// Returns the last index that is known to be committed.
    pub(super) fn committed(&self) -> u64 {
        let applied = self.database.as_ref().map_or(0, |database| database.applied);
        applied.max(self.log.commit).min(self.position().1)
    }

    /// Returns an index after which no entry up to `last` is a write.
    fn find_last_write(&self, last: u64) -> u64 {
        if !(self.log.start..=self.log.last_index()).contains(&last) {
            return last;
        }
        self.log.list_writes().find(|index| *index <= last).unwrap_or(self.log.start)
    }

    /// Returns true if the two logs have different entries at an index up to `last`.
    fn differs_until(&self, other: &DataCopy, last: u64) -> bool {
        let shared =
            self.log.start.max(other.log.start) + 1..=last.min(self.log.last_index()).min(other.log.last_index());
        let has_other_term = |database: &DatabaseFacts| {
            let Some(term) = database.term else { return false };
            database.applied <= last && self.log.get(database.applied).is_some_and(|entry| entry.term != term)
        };

        self.is_other_history != other.is_other_history
            || shared.into_iter().any(|index| self.log.get(index) != other.log.get(index))
            || other.lone_database().is_some_and(has_other_term)
    }

    fn has_writes_until(&self, other: &DataCopy, last: u64) -> bool {
        let write = other.find_last_write(last);
        self.position().1 >= write && !self.differs_until(other, write)
    }

    /// Returns true if it has every write that the other copy knows to be committed.
    pub fn covers(&self, other: &DataCopy) -> bool {
        self.has_writes_until(other, other.committed())
    }

    /// Returns true if it also has the later writes of the other copy. The last acknowledged write is usually among
    /// those.
    pub(super) fn covers_tail(&self, other: &DataCopy) -> bool {
        self.has_writes_until(other, other.position().1)
    }

    /// Returns true if a leader with this copy would have to replace committed entries of the other one.
    pub(crate) fn contradicts(&self, other: &DataCopy) -> bool {
        self.differs_until(other, other.committed())
    }

    /// Returns true if the other copy could not follow this one, or would be elected in its place.
    pub(crate) fn excludes(&self, other: &DataCopy) -> bool {
        self.contradicts(other) || other.position() > self.position()
    }

    /// Returns the index after which the writes of a log are missing in the database.
    pub fn replay_start(&self) -> u64 {
        self.find_last_write(self.database.as_ref().map_or(0, |database| database.applied))
    }

    /// Returns true if the writes of its log can be applied to the database of the other copy.
    pub fn continues(&self, base: &DataCopy) -> bool {
        self.lone_database().is_none() && self.log.start <= base.replay_start() && self.covers(base)
    }

    /// Counts the writes of its log that the database of a copy lacks.
    pub fn count_writes_after(&self, base: &DataCopy) -> usize {
        let start = base.replay_start();
        if self.continues(base) { self.log.list_writes().take_while(|index| *index > start).count() } else { 0 }
    }

    /// Returns true if it was restored from a snapshot, and has had no leader since.
    pub fn is_newly_restored(&self) -> bool {
        self.log.is_restored && self.log.last_term == 1 && self.log.problem.is_none() && self.lone_database().is_none()
    }

    pub fn has_no_wal(&self) -> bool {
        self.log.is_missing
    }

    /// Returns true if no key, user or lease was ever written to it.
    pub fn holds_nothing(&self) -> bool {
        self.database.as_ref().is_ok_and(|database| database.is_unused)
            && self.log.list_writes().next().or(self.log.v2_write).is_none()
    }

    /// Returns true if it holds nothing, and has never had a leader. A member that was wiped and started again has such
    /// a copy.
    pub fn is_blank(&self) -> bool {
        self.holds_nothing() && self.position().0 <= 1
    }

    /// Describes what it holds, such as `revision 31 with 30 keys`.
    pub fn describe(&self) -> String {
        let Ok(database) = &self.database else { return format!("a WAL up to entry {}", self.log.last_index()) };

        let keys = database.keys.map(|keys| format!(" with {keys} {}", if keys == 1 { "key" } else { "keys" }));
        let later = match self.count_writes_after(self) {
            0 if self.later_log.is_some() => ", and a WAL that does not continue that".to_owned(),
            0 => String::new(),
            1 => ", and 1 later write in its WAL".to_owned(),
            count => format!(", and {count} later writes in its WAL"),
        };
        let v2 = if self.log.v2_write.is_some() { ", and data of the v2 API" } else { "" };
        format!("revision {}{}{later}{v2}", database.revision, keys.unwrap_or_default())
    }
}
