//! The results of a sampler, and the availability of a cluster computed from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest allowed time between two probes of a member. It leaves room for a slow answer and a busy machine.
const MAX_PROBE_GAP: Duration = Duration::from_secs(3);

/// A request and its result.
#[derive(Debug, Clone)]
pub(super) struct MemberProbe {
    pub(super) member: u64,
    pub(super) name: String,
    /// True if the member was a voter during the whole request.
    pub(super) voter: bool,
    /// Time since the start of the sampler.
    pub(super) started: Duration,
    pub(super) ended: Duration,
    pub(super) result: ProbeResult,
}

/// The result of a request.
#[derive(Debug, Clone)]
pub(super) enum ProbeResult {
    /// The member returned its status and served a serializable read.
    Serves { leader: u64, term: u64 },
    /// The member did not serve.
    Down { timed_out: bool, why: String },
    /// The member served a linearizable read.
    Quorum,
    /// True if the member is defragmenting.
    Defragments(bool),
    /// The member does not report defragmentations.
    NotReported,
    /// There was no answer. Only a failed status request counts as an outage.
    Unreadable,
}

/// A time in which a member was unavailable, from the first failed probe to the last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberOutage {
    /// The member's name.
    pub member: String,
    /// True if the member was a voter.
    pub voter: bool,
    /// Begin, as time since the start of the sampler.
    pub from: Duration,
    /// End, as time since the start of the sampler.
    pub until: Duration,
    /// The first error.
    pub why: String,
}

/// The results of a sampler.
#[derive(Debug, Clone)]
pub struct AvailabilityReport {
    /// The time that the sampler ran.
    pub span: Duration,
    /// The number of probes of each member, by name.
    pub looks: BTreeMap<String, usize>,
    /// The longest time between two probes of a member. Shorter outages may be missing.
    pub longest_pause: Duration,
    /// All outages of members.
    pub outages: Vec<MemberOutage>,
    /// The highest number of voters that were unavailable at the same time.
    pub most_unavailable: usize,
    /// The longest time between two linearizable reads of any voters. The cluster had no quorum for at most that time.
    pub longest_without_quorum: Duration,
    /// All defragmentations of members.
    pub defragmentations: Vec<MemberOutage>,
    /// The highest number of members that defragmented at the same time.
    pub most_defragmenting: usize,
    /// The number of successive leaders.
    pub leaders: usize,
}

impl AvailabilityReport {
    pub(super) fn from_probes(probes: Vec<MemberProbe>, span: Duration) -> Self {
        let mut of_members: BTreeMap<u64, Vec<MemberProbe>> = BTreeMap::new();
        for probe in probes {
            of_members.entry(probe.member).or_default().push(probe);
        }
        let mut looks = BTreeMap::new();
        let mut longest_pause = Duration::ZERO;
        let mut outages = Vec::new();
        let mut defragmentations = Vec::new();
        let mut confirmed = vec![Duration::ZERO, span];
        let mut leaders = BTreeSet::new();
        for probes in of_members.values_mut() {
            probes.sort_by_key(|probe| probe.ended);
            let health =
                || probes.iter().filter(|p| matches!(p.result, ProbeResult::Serves { .. } | ProbeResult::Down { .. }));
            for probe in health() {
                *looks.entry(probe.name.clone()).or_default() += 1;
            }
            let between = health().zip(health().skip(1)).map(|(one, next)| next.ended.saturating_sub(one.ended));
            longest_pause = between.max().unwrap_or_default().max(longest_pause);
            outages.append(&mut merge_probes(health(), |result| match result {
                ProbeResult::Down { timed_out, why } => Some((*timed_out, why.clone())),
                _ => None,
            }));
            let gauge = probes.iter().filter(|probe| matches!(probe.result, ProbeResult::Defragments(_)));
            defragmentations.append(&mut merge_probes(gauge, |result| match result {
                ProbeResult::Defragments(true) => Some((false, "defragments".to_owned())),
                _ => None,
            }));
            for probe in probes {
                match probe.result {
                    ProbeResult::Quorum if probe.voter => confirmed.push(probe.ended),
                    ProbeResult::Serves { leader, term } if leader != 0 => drop(leaders.insert((term, leader))),
                    _ => {}
                }
            }
        }
        confirmed.sort();
        outages.sort_by_key(|outage| outage.from);
        let voters: Vec<&MemberOutage> = outages.iter().filter(|outage| outage.voter).collect();
        AvailabilityReport {
            most_unavailable: count_overlapping(&voters),
            most_defragmenting: count_overlapping(&defragmentations.iter().collect::<Vec<_>>()),
            longest_without_quorum: confirmed.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default(),
            leaders: leaders.len(),
            span,
            looks,
            longest_pause,
            outages,
            defragmentations,
        }
    }

    /// Asserts that the members were probed often enough for a valid result.
    ///
    /// # Panics
    /// The time between two probes of a member was too long.
    pub fn assert_enough_probes(&self) {
        assert!(
            !self.looks.is_empty() && self.longest_pause < MAX_PROBE_GAP,
            "{:?} without a probe: {self:?}",
            self.longest_pause
        );
    }

    /// Asserts that at most one voter was unavailable and at most one member defragmented at a time, and that the
    /// cluster was without quorum for at most the given time.
    ///
    /// # Panics
    /// One of these limits was exceeded.
    pub fn assert_limits(&self, without_quorum: Duration) {
        self.assert_enough_probes();
        assert!(
            self.most_unavailable <= 1,
            "{} voters were unavailable at the same time: {:?}",
            self.most_unavailable,
            self.outages
        );
        let both = &self.defragmentations;
        assert!(
            self.most_defragmenting <= 1,
            "{} members defragmented at the same time: {both:?}",
            self.most_defragmenting
        );
        let longest = self.longest_without_quorum;
        assert!(longest <= without_quorum, "the cluster had no quorum for {longest:?}: {:?}", self.outages);
    }

    /// Returns the total time in which a member was unavailable.
    pub fn unavailable_time(&self, member: &str) -> Duration {
        let of = self.outages.iter().filter(|outage| outage.member == member);
        of.map(|outage| outage.until - outage.from).sum()
    }
}

/// Merges successive probes of one member with the same result. A refused request counts for its last moment only, and
/// a request without an answer for its whole duration. So no outage is longer than observed.
fn merge_probes<'p>(
    probes: impl Iterator<Item = &'p MemberProbe>,
    shows: impl Fn(&ProbeResult) -> Option<(bool, String)>,
) -> Vec<MemberOutage> {
    let mut found: Vec<MemberOutage> = Vec::new();
    let mut open = false;
    for probe in probes {
        let Some((all_the_time, why)) = shows(&probe.result) else {
            open = false;
            continue;
        };
        match found.last_mut() {
            Some(last) if open && last.voter == probe.voter => last.until = probe.ended,
            _ => found.push(MemberOutage {
                member: probe.name.clone(),
                voter: probe.voter,
                from: if all_the_time { probe.started } else { probe.ended },
                until: probe.ended,
                why,
            }),
        }
        open = true;
    }
    found
}

/// Returns the highest number of members whose times overlap.
fn count_overlapping(stretches: &[&MemberOutage]) -> usize {
    let at = |moment: Duration| {
        let covers = |stretch: &&&MemberOutage| stretch.from <= moment && moment <= stretch.until;
        stretches.iter().filter(covers).map(|stretch| &stretch.member).collect::<BTreeSet<_>>().len()
    };
    // The number grows only at the begin of a time.
    stretches.iter().map(|stretch| at(stretch.from)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(member: u64, started: u64, ended: u64, result: ProbeResult) -> MemberProbe {
        let started = Duration::from_millis(started);
        let ended = Duration::from_millis(ended);
        MemberProbe { member, name: format!("infra{member}"), voter: true, started, ended, result }
    }

    fn down(timed_out: bool) -> ProbeResult {
        ProbeResult::Down { timed_out, why: "gone".to_owned() }
    }

    #[test]
    fn successive_outages_do_not_overlap() {
        let serves = ProbeResult::Serves { leader: 1, term: 2 };
        let one = [probe(1, 0, 10, down(false)), probe(1, 100, 110, down(false)), probe(1, 200, 210, serves.clone())];
        let two = [probe(2, 100, 105, serves.clone()), probe(2, 200, 205, down(false))];
        let samples =
            AvailabilityReport::from_probes(one.iter().chain(&two).cloned().collect(), Duration::from_secs(1));
        assert_eq!((samples.most_unavailable, samples.outages.len(), samples.leaders), (1, 2, 1), "{samples:?}");
        assert_eq!(samples.unavailable_time("infra1"), Duration::from_millis(100));
        // The same, but the other member stopped responding before the first one was back.
        let two = [probe(2, 100, 1100, down(true))];
        let samples =
            AvailabilityReport::from_probes(one.iter().chain(&two).cloned().collect(), Duration::from_secs(2));
        assert_eq!(samples.most_unavailable, 2, "{samples:?}");
    }

    #[test]
    fn time_without_quorum_is_between_linearizable_reads() {
        let reads = [
            probe(1, 0, 10, ProbeResult::Quorum),
            probe(2, 20, 900, ProbeResult::Quorum),
            probe(1, 910, 990, ProbeResult::Quorum),
        ];
        let samples = AvailabilityReport::from_probes(reads.to_vec(), Duration::from_secs(1));
        assert_eq!(samples.longest_without_quorum, Duration::from_millis(890));
    }

    #[test]
    fn overlapping_defragmentations_are_counted() {
        let defragments = |member, at, yes| probe(member, at, at + 5, ProbeResult::Defragments(yes));
        let one = [
            defragments(1, 0, false),
            defragments(1, 100, true),
            defragments(1, 200, true),
            defragments(1, 300, false),
        ];
        let apart = [defragments(2, 110, false), defragments(2, 310, true)];
        let together = [defragments(2, 110, false), defragments(2, 150, true)];
        let most = |other: &[MemberProbe]| {
            let samples =
                AvailabilityReport::from_probes(one.iter().chain(other).cloned().collect(), Duration::from_secs(1));
            assert_eq!(samples.defragmentations.len(), 2, "{samples:?}");
            samples.most_defragmenting
        };
        assert_eq!((most(&apart), most(&together)), (1, 2));
    }
}
