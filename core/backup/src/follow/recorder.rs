//! Writes the events of one connection into the spool, and proves their times. It sends no request, and is told the
//! time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufWriter, Write};

use etcdsh_storage::format::changes::{ChangeEvent, ChangeWriter, LeaseLookup};

use super::leases::KnownLeases;
use crate::log::proof::{RevisionProbe, TimeProof};
use crate::log::spool::{ChainPosition, SegmentSpool};
use crate::prelude::*;

/// The interval in which the open segment is flushed to the disk.
const SYNC_INTERVAL: i64 = 400 * MILLISECOND;
/// The age and the size at which a segment is sealed. Each segment costs a bucket two requests.
const SEAL_AGE: i64 = 6 * SECOND;
const SEAL_SIZE: u64 = 4 << 20;

/// A watch that has skipped revisions.
pub(super) struct RevisionHole {
    pub(super) received: Revision,
}

pub(super) struct ChangeRecorder {
    spool: Arc<SegmentSpool>,
    pub(super) sealed: ChainPosition,
    writer: ChangeWriter<BufWriter<File>>,
    /// The last revision that was written, and whether more of its events follow.
    pub(super) revision: Revision,
    is_within: bool,
    /// The time of the last record.
    time: UtcTimestamp,
    /// The last revision of each response since the last confirmed probe, with its time.
    received: VecDeque<(Revision, UtcTimestamp)>,
    /// The probes whose revisions have not arrived.
    awaited: VecDeque<RevisionProbe>,
    proof: TimeProof,
    /// The time of the last probe whose revision has arrived, and of the last one whose revision is on the disk.
    caught_up: Option<UtcTimestamp>,
    pub(super) confirmed: Option<UtcTimestamp>,
    /// The time at which the open segment is sealed.
    deadline: Option<UtcTimestamp>,
    /// The time of the last flush, and the length of the open segment then.
    synced_at: UtcTimestamp,
    synced_length: u64,
    pub(super) leases: KnownLeases,
}

impl ChangeRecorder {
    pub(super) fn start(spool: &Arc<SegmentSpool>, sealed: ChainPosition) -> Result<Self> {
        let revision = sealed.revision;
        let time = sealed.time;
        let mut leases = KnownLeases::default();
        leases.lookups.extend(&sealed.open_leases);

        Ok(ChangeRecorder {
            spool: Arc::clone(spool),
            writer: spool.create_segment(&sealed)?,
            revision,
            is_within: false,
            time,
            received: VecDeque::from([(revision, time)]),
            awaited: VecDeque::new(),
            proof: spool.find_proof(sealed.id.chain).unwrap_or_else(|| TimeProof::new(revision, time, UtcTimestamp(0))),
            caught_up: None,
            confirmed: None,
            deadline: None,
            synced_at: UtcTimestamp(0),
            synced_length: 0,
            leases,
            sealed,
        })
    }

    /// Returns the last time that the chain has a record or a proof of.
    pub(super) fn last_time(&self) -> UtcTimestamp {
        self.time.max(self.proof.probe.time)
    }

    /// Returns true if a probe has found a revision that has not arrived.
    pub(super) fn is_behind(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Chooses the time of a record. The state at a sealed or proven time is final, so a record needs a later one.
    fn stamp_record(&mut self, now: UtcTimestamp) -> UtcTimestamp {
        let earliest = UtcTimestamp(self.sealed.time.max(self.proof.probe.time).0 + MILLISECOND);
        self.time = now.max(self.time).max(earliest);
        self.deadline.get_or_insert(UtcTimestamp(now.0 + SEAL_AGE));
        self.time
    }

    /// Adds a response of the watch. If it is not whole, the next one has more events of its last revision.
    pub(super) fn add_batch<'e>(
        &mut self,
        events: impl Iterator<Item = ChangeEvent<'e>>,
        is_whole: bool,
        now: UtcTimestamp,
    ) -> Result<Option<RevisionHole>> {
        for event in events {
            let pair = event.parse();
            let revision = Revision(pair.modified);
            if revision.0 == self.revision.0 + 1 {
                self.revision = revision;
                self.is_within = true;
            } else if revision > self.revision {
                return Ok(Some(RevisionHole { received: revision }));
            } else if revision < self.revision || !self.is_within {
                // A watch starts at the last known revision, and etcd 3.4 repeats revisions after it has received a
                // raft snapshot.
                continue;
            }

            let time = self.stamp_record(now);
            let known = self.leases.add_change(pair.key, pair.lease, revision.0);
            self.writer.write_event(time, revision.0, event).map_err(|source| self.spool.explain(source))?;
            if let Some(lookup) = known {
                self.writer.write_lease(time, lookup).map_err(|source| self.spool.explain(source))?;
            }
        }

        if is_whole && self.is_within {
            self.writer.end_revision().map_err(|source| self.spool.explain(source))?;
            self.is_within = false;
            self.received.push_back((self.revision, self.time));
            self.confirm_probes();
        }
        Ok(None)
    }

    pub(super) fn add_lease(&mut self, lookup: LeaseLookup, now: UtcTimestamp) -> Result<()> {
        self.leases.add_answer(lookup);
        let time = if self.deadline.is_some() { self.time } else { self.stamp_record(now) };
        self.writer.write_lease(time, lookup).map_err(|source| self.spool.explain(source))
    }

    /// Adds the result of a linearizable read. Progress notifications are not used, because in etcd 3.4 they run ahead
    /// of the events.
    pub(super) fn add_probe(&mut self, probe: RevisionProbe) {
        self.awaited.push_back(probe);
        self.confirm_probes();
    }

    fn confirm_probes(&mut self) {
        if self.is_within {
            return;
        }

        while let Some(&probe) = self.awaited.front()
            && probe.revision <= self.revision
        {
            self.awaited.pop_front();
            self.received.drain(..self.received.partition_point(|(revision, _)| *revision < probe.revision));
            self.proof.add_probe(probe, self.received.front().map_or(self.time, |(_, time)| *time));

            // What was missed before this connection is sent at once.
            if self.caught_up.is_none() && self.deadline.is_some() {
                self.deadline = Some(probe.time);
            }
            self.caught_up = Some(probe.time);
        }
    }

    /// Encrypts the open segment and all later ones to these keys.
    pub(super) fn set_recipients(&mut self, keys: &[String]) -> Result<()> {
        if self.sealed.recipients == keys {
            return Ok(());
        }
        self.sealed.recipients = keys.to_vec();
        self.spool.write_position(&self.sealed)
    }

    /// Writes the events to the disk, and then their proof.
    pub(super) fn flush(&mut self, now: UtcTimestamp) -> Result<()> {
        let length = self.writer.complete_length();
        if self.synced_length != length {
            let file = self.writer.get_mut();
            file.flush().and_then(|()| file.get_ref().sync_data()).map_err(|source| self.spool.explain(source))?;
            self.synced_at = now;
            self.synced_length = length;
        }

        if self.confirmed != self.caught_up {
            self.spool.write_proof(self.sealed.id.chain, &self.proof)?;
            self.confirmed = self.caught_up;
        }
        Ok(())
    }

    fn is_seal_due(&self, now: UtcTimestamp) -> bool {
        // The clock may have been set back.
        let is_old = self.deadline.is_some_and(|deadline| !(1..=SEAL_AGE).contains(&(deadline.0 - now.0)));
        !self.is_within && (is_old || self.writer.complete_length() >= SEAL_SIZE)
    }

    /// Returns true if [`ChangeRecorder::save`] has work to do.
    pub(super) fn is_save_due(&self, now: UtcTimestamp) -> bool {
        let is_flush_due = if self.synced_length == self.writer.complete_length() {
            self.confirmed != self.caught_up
        } else {
            (now.0 - self.synced_at.0).abs() >= SYNC_INTERVAL
        };
        is_flush_due || self.is_seal_due(now)
    }

    /// Flushes the open segment, and seals it if it is old or large.
    pub(super) fn save(&mut self, now: UtcTimestamp) -> Result<()> {
        self.flush(now)?;
        if self.is_seal_due(now) {
            self.sealed = self.spool.seal_segment(&self.sealed, self.sealed.time)?;
            self.writer = self.spool.create_segment(&self.sealed)?;
            self.deadline = None;
            self.synced_length = 0;
        }
        Ok(())
    }
}
