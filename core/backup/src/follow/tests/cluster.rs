//! Simulated clusters, and the record of what each had at every time.

use async_trait::async_trait;
use etcdsh_storage::fixtures::{ModelChange, ModelStore, row_value, with_hash};
use etcdsh_storage::format::changes::ChangeEvent;
use etcdsh_storage::format::mvcc::{MvccRevision, StoredKeyValue};
use etcdsh_storage::format::view::StoredKey;
use parking_lot::{Mutex, MutexGuard};

use super::steps::Dice;
use crate::identity::{ClusterOrigin, LiveHistory};
use crate::log::recent::ReplayedEvents;
use crate::prelude::*;

/// The time by which the manual allows a state to be behind.
const TOLERATED_LAG: i64 = 2 * SECOND;

/// A state of a site, which lasts until the next one.
struct SiteState {
    since: UtcTimestamp,
    /// The index of its store.
    life: usize,
    revision: i64,
    /// The last time at which a watch received it.
    received: Option<UtcTimestamp>,
    /// The revision to which a restore has set it back.
    undone_to: Option<i64>,
}

/// The endpoints of a cluster. Each restore puts another store behind them.
pub(super) struct ClusterSite {
    pub(super) index: usize,
    pub(super) cluster_id: ClusterId,
    /// Each store with all of its history, the current one last.
    lives: Vec<ModelStore>,
    compacted: Option<i64>,
    states: Vec<SiteState>,
}

impl ClusterSite {
    pub(super) fn life(&self) -> usize {
        self.lives.len() - 1
    }

    pub(super) fn revision(&self) -> Revision {
        Revision(self.lives[self.life()].newest_revision())
    }

    pub(super) fn has_compacted(&self, revision: Revision) -> bool {
        self.compacted >= Some(revision.0)
    }

    fn add_state(&mut self, since: UtcTimestamp) {
        let life = self.life();
        let revision = self.revision().0;
        self.states.push(SiteState { since, life, revision, received: None, undone_to: None });
    }

    /// Commits a transaction that puts or deletes some keys. No other store has the same values.
    pub(super) fn write_keys(&mut self, dice: &mut Dice, now: UtcTimestamp) {
        let mut rev = MvccRevision { main: self.revision().0 + 1, sub: 0 };
        let life = self.life();
        for key in (0..=dice.roll(3)).map(|_| dice.roll(8)).collect::<BTreeSet<_>>() {
            let value = (dice.roll(4) > 0).then(|| format!("{}-{life}-{rev}", self.index).into_bytes());
            rev.sub += i64::from(self.lives[life].change_key(rev, format!("key{key}").as_bytes(), value, 0));
        }
        if rev.sub > 0 {
            self.add_state(now);
        }
    }

    pub(super) fn compact(&mut self, back: i64) {
        self.compacted = self.compacted.max(Some(self.revision().0 - back).filter(|revision| *revision > 1));
    }

    pub(super) fn restore(&mut self, back: i64, has_new_id: bool, now: UtcTimestamp) {
        let revision = (self.revision().0 - back).max(1);
        let mut store = self.lives[self.life()].clone();
        store.changes.retain(|change| change.rev.main <= revision);
        self.lives.push(store);
        self.compacted = self.compacted.filter(|compacted| *compacted <= revision);
        for state in self.states.iter_mut().rev().take_while(|state| state.revision > revision) {
            state.undone_to = Some(revision);
        }
        if has_new_id {
            self.cluster_id = ClusterId(u64::try_from(0x1000 * (self.index + 1) + self.life()).unwrap());
        }
        self.add_state(now);
    }

    fn build_store(&self) -> ModelStore {
        let store = &self.lives[self.life()];
        self.compacted.map_or_else(|| store.clone(), |revision| store.compact(revision))
    }

    pub(super) fn build_snapshot(&self) -> Vec<u8> {
        with_hash(self.build_store().to_file())
    }

    /// Returns the events of a revision of the current store, if it was committed by a time.
    pub(super) fn list_events(&self, revision: i64, time: UtcTimestamp) -> Vec<ModelEvent> {
        let is_committed = |it: &SiteState| it.life == self.life() && it.revision >= revision && it.since <= time;
        let changes = self.lives[self.life()].changes.iter().filter(|change| change.rev.main == revision);
        changes.filter(|_| self.states.iter().any(is_committed)).map(ModelEvent::new).collect()
    }

    pub(super) fn mark_received(&mut self, revision: i64, time: UtcTimestamp) {
        let life = self.life();
        for state in self.states.iter_mut().filter(|state| (state.life, state.revision) == (life, revision)) {
            state.received = state.received.max(Some(time));
        }
    }

    fn list_keys(&self, life: usize, revision: i64) -> Vec<StoredKey> {
        self.lives[life].keys_at(revision).into_values().collect()
    }

    /// Returns true if one of the stores had these keys at a revision.
    pub(super) fn had_at_revision(&self, revision: i64, keys: &[StoredKey]) -> bool {
        (0..self.lives.len())
            .any(|life| self.lives[life].newest_revision() >= revision && self.list_keys(life, revision) == keys)
    }

    /// Returns true if the site had this revision with these keys at a time, or until a write that was still on its
    /// way.
    pub(super) fn had_at_time(&self, time: UtcTimestamp, revision: i64, keys: &[StoredKey]) -> bool {
        for state in self.states.iter().rev().filter(|state| state.since <= time) {
            // Nothing shows that there were writes, if a restore has undone them before a watch saw them.
            let is_hidden = state.received.is_none() && state.undone_to == Some(revision);
            if (state.revision == revision || is_hidden) && self.list_keys(state.life, revision) == keys {
                return true;
            }
            if time.0 - state.since.0 > TOLERATED_LAG || state.received.is_some_and(|received| received <= time) {
                break;
            }
        }
        false
    }
}

/// An event as a watch sends it.
pub(super) struct ModelEvent {
    is_deletion: bool,
    kv: Vec<u8>,
}

impl ModelEvent {
    fn new(change: &ModelChange) -> Self {
        let deletion = StoredKeyValue { key: &change.item.key, modified: change.rev.main, ..StoredKeyValue::default() };
        let kv = if change.is_tombstone() { row_value(&deletion) } else { change.encode_row().1 };
        ModelEvent { is_deletion: change.is_tombstone(), kv }
    }

    pub(super) fn to_change(&self) -> ChangeEvent<'_> {
        ChangeEvent { is_deletion: self.is_deletion, kv: &self.kv }
    }
}

#[derive(Clone)]
pub(super) struct SharedSite(Arc<Mutex<ClusterSite>>);

impl SharedSite {
    /// Starts an empty cluster. All have the same ID.
    pub(super) fn new(index: usize, now: UtcTimestamp) -> Self {
        let lives = vec![ModelStore::default()];
        let mut site = ClusterSite { index, cluster_id: ClusterId(0xabc), lives, compacted: None, states: Vec::new() };
        site.add_state(now);
        SharedSite(Arc::new(Mutex::new(site)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ClusterSite> {
        self.0.lock()
    }

    pub(super) fn connect(&self) -> SiteClient {
        let site = self.lock();
        let origin = ClusterOrigin { urls: vec![format!("site{}", site.index)], host: None };
        SiteClient { site: self.clone(), id: site.cluster_id, origin }
    }
}

/// A client of a site. Like a real one, it keeps the cluster ID that it saw first.
pub(super) struct SiteClient {
    site: SharedSite,
    id: ClusterId,
    origin: ClusterOrigin,
}

#[async_trait]
impl LiveHistory for SiteClient {
    fn cluster_id(&self) -> ClusterId {
        self.id
    }

    fn origin(&self) -> &ClusterOrigin {
        &self.origin
    }

    async fn read_revision(&self) -> Result<Revision> {
        Ok(self.site.lock().revision())
    }

    async fn replay_events(&self, last: Revision, count: usize) -> Result<ReplayedEvents> {
        let store = self.site.lock().build_store();
        let mut replayed = ReplayedEvents::new(last, count, store.compacted.map(Revision));
        if let Some(first) = replayed.first_revision() {
            let changes = store.changes.iter().filter(|change| (first.0..=last.0).contains(&change.rev.main));
            changes.for_each(|change| replayed.add_event(ModelEvent::new(change).to_change()));
            replayed.end_batch(true);
        }
        Ok(replayed)
    }
}
