//! The proof that a change log has every event up to a time.
//!
//! Events carry no time, so they get the time at which they are received. That is close to the time of their commit
//! only while the watch keeps up. A probe is a linearizable read of the cluster's revision. What it finds beyond the
//! previous probe was committed after that one began, so the time between the two is proven if those revisions were
//! received soon after.

use super::{LOG_FORMAT, time_text};
use crate::prelude::*;

/// The longest time by which an event may have been received late at a proven time.
const MAX_EVENT_DELAY: i64 = 2 * SECOND;
/// The longest time between two probes that is proven if the revision has not changed. A longer one may come from a
/// wrong clock.
const MAX_IDLE_TIME: i64 = HOUR;
/// The number of spans of a chain. Beyond it, the shortest is given up.
const MAX_SPANS: usize = 1000;

/// A time with both of its ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TimeSpan {
    #[serde(with = "time_text")]
    pub(crate) from: UtcTimestamp,
    #[serde(with = "time_text")]
    pub(crate) to: UtcTimestamp,
}

impl TimeSpan {
    pub(crate) fn contains(&self, time: UtcTimestamp) -> bool {
        (self.from..=self.to).contains(&time)
    }

    /// Returns the part between two times, if there is one.
    pub(crate) fn clip(self, from: UtcTimestamp, to: UtcTimestamp) -> Option<Self> {
        let span = TimeSpan { from: self.from.max(from), to: self.to.min(to) };
        if span.from <= span.to { Some(span) } else { None }
    }
}

/// Appends a span that does not begin before the last one.
pub(crate) fn add_span(spans: &mut Vec<TimeSpan>, span: TimeSpan) {
    if let Some(last) = spans.last_mut()
        && span.from <= last.to
    {
        last.to = last.to.max(span.to);
        return;
    }

    if spans.len() >= MAX_SPANS
        && let Some((shortest, _)) = spans.iter().enumerate().min_by_key(|(_, span)| span.to.0 - span.from.0)
    {
        spans.remove(shortest);
    }
    spans.push(span);
}

/// A revision that the cluster had at a time or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevisionProbe {
    #[serde(with = "time_text")]
    pub(crate) time: UtcTimestamp,
    pub(crate) revision: Revision,
}

/// The proven times of a chain, as its recorder knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimeProof {
    form: u32,
    spans: Vec<TimeSpan>,
    /// The last probe whose revision was received.
    pub(crate) probe: RevisionProbe,
    /// The time since which no event was late.
    #[serde(with = "time_text")]
    since: UtcTimestamp,
}

impl TimeProof {
    /// Continues a chain that ends with a revision and a time, and is proven up to another time.
    pub(crate) fn new(revision: Revision, time: UtcTimestamp, proven: UtcTimestamp) -> Self {
        let probe = RevisionProbe { time: proven, revision };
        TimeProof { form: LOG_FORMAT, spans: Vec::new(), probe, since: time.max(proven) }
    }

    /// Adds a probe, with the time at which its revision was received.
    pub(crate) fn add_probe(&mut self, probe: RevisionProbe, received: UtcTimestamp) {
        let before = std::mem::replace(&mut self.probe, probe);
        self.probe.time = probe.time.max(before.time);

        if probe.revision == before.revision && probe.time.0 - before.time.0 > MAX_IDLE_TIME {
            self.since = self.since.max(probe.time);
        } else if probe.revision != before.revision && received.0 - before.time.0 > MAX_EVENT_DELAY {
            self.since = self.since.max(received);
        }

        if self.since <= probe.time {
            add_span(&mut self.spans, TimeSpan { from: self.since, to: probe.time });
        }
    }

    /// Lists the proven times whose events are all in segments that end with a revision and a time.
    pub(super) fn list_spans_until(&self, revision: Revision, time: UtcTimestamp) -> impl Iterator<Item = TimeSpan> {
        // A later revision may have been received in the same millisecond.
        let end = UtcTimestamp(if self.probe.revision <= revision { i64::MAX } else { time.0 - MILLISECOND });
        self.spans.iter().filter_map(move |span| span.clip(span.from, end))
    }

    /// Withdraws the proof for events that a crash has removed from the disk. They are received again, at a later time.
    pub(super) fn cut_at(self, revision: Revision, time: UtcTimestamp) -> Self {
        if self.probe.revision <= revision {
            return self;
        }

        let spans: Vec<_> = self.list_spans_until(revision, time).collect();
        let proven = spans.last().map_or(UtcTimestamp(0), |span| span.to);
        TimeProof { spans, ..TimeProof::new(revision, time, proven) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the proven seconds after probes, each as (second, revision, second at which that revision was received).
    fn prove(probes: &[(i64, i64, i64)]) -> Vec<(i64, i64)> {
        let at = |second: i64| UtcTimestamp(second * SECOND);
        let mut proof = TimeProof::new(Revision(1), at(0), at(0));
        for (second, revision, received) in probes {
            proof.add_probe(RevisionProbe { time: at(*second), revision: Revision(*revision) }, at(*received));
        }
        proof.spans.iter().map(|span| (span.from.0 / SECOND, span.to.0 / SECOND)).collect()
    }

    #[test]
    fn only_late_events_make_a_gap() {
        assert_eq!(prove(&[(1, 2, 1), (2, 5, 3), (3, 5, 3)]), [(0, 3)]);
        // A pause without any write is no gap, unless a wrong clock could explain it.
        assert_eq!(prove(&[(1, 2, 1), (600, 2, 1)]), [(0, 600)]);
        assert_eq!(prove(&[(1, 2, 1), (9000, 2, 1), (9001, 2, 1)]), [(0, 1), (9000, 9001)]);
        // After a pause with writes, the next span begins when they have arrived.
        assert_eq!(prove(&[(1, 2, 1), (20, 9, 21), (22, 9, 21)]), [(0, 1), (21, 22)]);
        // A watch that stays behind proves nothing.
        assert_eq!(prove(&[(1, 2, 1), (2, 3, 6), (3, 4, 7), (4, 5, 8)]), [(0, 1)]);
    }
}
