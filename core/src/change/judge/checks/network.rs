//! Links between members, elections, and clocks.

use super::super::code::FindingCode;
use super::super::facts::{ClusterFacts, MemberFacts, to_integer};
use super::super::finding::ClusterFinding;
use super::super::metrics::ROUND_TRIP;
use crate::change::view::MemberView;
use crate::id::MemberId;
use crate::releases::ReleaseSeverity::{Error, Info, Warning};
use crate::units::ElapsedTime;

pub(super) fn check_network(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_links(facts, found);
    for (member, known) in facts.each_member() {
        found.extend(check_round_trips(facts, known).map(|finding| finding.for_member(member)));
    }
    found.extend(check_elections(facts));
    check_clocks(facts, found);
}

/// Time after its start in which a member may still be connecting, in seconds.
const CONNECTING_TIME: f64 = 10.0;

/// Returns the members to which a member has no link. After a restart etcd does not list a lost link at all.
fn find_missing_links<'f>(facts: &'f ClusterFacts, member: &MemberView, known: &MemberFacts) -> Vec<&'f MemberView> {
    let Some((first, later)) = known.both_metrics() else { return Vec::new() };
    if first.uptime(facts.now_seconds() - facts.window.as_secs_f64()).is_none_or(|uptime| uptime < CONNECTING_TIME) {
        return Vec::new();
    }
    let has_link = |id: MemberId| {
        [first, later].iter().any(|metrics| {
            let links = metrics.samples("etcd_network_active_peers");
            links.iter().any(|link| link.label("Remote").parse() == Ok(id) && link.value > 0.0)
        })
    };
    let is_young = |other: &MemberView| {
        let other =
            facts.members.iter().find(|facts| facts.id == other.member.id).and_then(MemberFacts::newest_metrics);
        other.and_then(|metrics| metrics.uptime(facts.now_seconds())).is_some_and(|uptime| uptime < CONNECTING_TIME)
    };
    let others = facts.view.members.iter().filter(|other| other.member.id != member.member.id);
    others.filter(|other| facts.is_running(other) && !is_young(other) && !has_link(other.member.id)).collect()
}

fn check_links(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let mut reported: Vec<(MemberId, MemberId)> = Vec::new();
    for (member, known) in facts.each_member().filter(|(member, _)| facts.is_serving(member)) {
        let missing = find_missing_links(facts, member, known);
        let id = member.member.id;
        let new: Vec<_> = missing.iter().filter(|other| !reported.contains(&(other.member.id, id))).collect();
        if new.is_empty() {
            continue;
        }
        reported.extend(new.iter().map(|other| (id, other.member.id)));
        let has_quorum = facts.view.voters().count().saturating_sub(missing.len()) >= facts.view.quorum_size();
        let severity = if has_quorum { Warning } else { Error };
        let names = new.iter().map(|other| other.member.display_name()).collect::<Vec<_>>().join(", ");
        let cause = [member].into_iter().chain(new.iter().map(|other| **other)).find_map(|m| expired_peer(facts, m));
        let (cause, remedy) = match cause {
            Some(name) => (
                format!("; the peer certificate of {name} is not valid"),
                "renew the certificate, as the finding about it says",
            ),
            None => (String::new(), "open the peer port between them; the logs of both name the cause"),
        };
        let message = format!("it has no link to {names}{cause}");
        found.push(ClusterFinding::new(severity, FindingCode::PeerLinkDown, message, remedy).for_member(member));
    }
}

/// Returns the name of a member whose peer certificate is not valid now.
fn expired_peer(facts: &ClusterFacts, member: &MemberView) -> Option<String> {
    let known = facts.members.iter().find(|facts| facts.id == member.member.id)?;
    let leaf = known.peer_certificates()?.chain.first()?;
    let is_valid = (leaf.not_before..=leaf.not_after).contains(&facts.now);
    (!is_valid).then(|| member.member.display_name())
}

/// Time after its start in which the smoothed round trip time of a member is too low, in seconds.
const SMOOTHING_TIME: f64 = 120.0;

fn check_round_trips(facts: &ClusterFacts, known: &MemberFacts) -> Option<ClusterFinding> {
    let (mean, other) = slowest_peer(facts, known)?;
    let timeout = known.setting(&["election-timeout"]).and_then(|text| text.parse::<f64>().ok());
    let limit = timeout.map_or(150.0, |timeout| (timeout / 10.0).min(150.0));
    (mean > limit).then(|| {
        let timeout = timeout.map(|timeout| format!("; the election timeout is {timeout} ms")).unwrap_or_default();
        let message = format!("a round trip to {other} takes {} ms on average{timeout}", to_integer(mean));
        let remedy = "measure the network between the two with ping; if it is that slow, give all members an --election-timeout of 10 round trips";
        ClusterFinding::new(Warning, FindingCode::PeerSlow, message, remedy).with_evidence("milliseconds", mean)
    })
}

/// Number of probes that a mean needs. Members send four a minute, and more while a link is down.
const MIN_PROBES: f64 = 60.0;

/// Returns the longest mean round trip time in milliseconds, and the name of the other member. A member that was away once had a few very
/// long ones, which raise the mean for hours. So it counts only up to what half of them took, and up to the mean since the last visit.
pub(super) fn slowest_peer(facts: &ClusterFacts, known: &MemberFacts) -> Option<(f64, String)> {
    let metrics = known.newest_metrics()?;
    metrics.uptime(facts.now_seconds()).filter(|uptime| *uptime > SMOOTHING_TIME)?;
    let visited = facts.visits.last().and_then(|visit| visit.members.get(&known.id.to_string()));
    let visited = visited.filter(|visited| visited.started == metrics.value("process_start_time_seconds"));
    let mean = |(to, (sum, count)): (String, (f64, f64))| {
        let other = facts.view.get(to.parse().ok()?).filter(|other| count >= MIN_PROBES && facts.is_running(other))?;
        let before = visited.and_then(|visited| visited.round_trips.get(&to)).filter(|before| before.1 < count);
        let recent = before.map_or(f64::INFINITY, |before| (sum - before.0) / (count - before.1));
        let to_other = metrics.histogram_where(ROUND_TRIP, |sample| sample.label("To") == to);
        let median = to_other.and_then(|durations| durations.median_border()).unwrap_or(f64::INFINITY);
        Some((median.min(recent).min(sum / count) * 1000.0, other.member.display_name()))
    };
    metrics.list_round_trips().into_iter().filter_map(mean).max_by(|(a, _), (b, _)| a.total_cmp(b))
}

/// Number of elections in a quarter of an hour that is too high.
const MAX_ELECTIONS: i64 = 4;
const QUARTER: i64 = 900_000_000_000;
/// The counter of the leaders that a member has seen since its start.
const LEADER_CHANGES: &str = "etcd_server_leader_changes_seen_total";

/// Counts elections by the raft term. Those that this machine caused, by a restart or a transfer of the leadership, do not count.
fn check_elections(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let now = facts.newest_view().members.iter().filter_map(MemberView::known_status).map(|s| s.raft_term).max()?;
    // In etcd 3.4, members without a quorum raise the term every second or two, without any leader.
    let changes = facts.members.iter().filter_map(|known| known.newest_metrics()?.value(LEADER_CHANGES));
    let most = changes.map(to_integer).max().unwrap_or(i64::MAX);
    let count = |(time, term): &(i64, i64)| {
        let own = facts.own_elections.iter().filter(|at| *at >= time).count();
        let elections = most.min(now - term) - i64::try_from(own).unwrap_or(i64::MAX);
        let quarters = i64::max(1, (facts.now.0 - time) / QUARTER);
        (elections >= MAX_ELECTIONS * quarters).then_some((elections, facts.now.0 - time))
    };
    let from_terms = facts.terms.iter().find_map(count);
    let (elections, span) = from_terms.or_else(|| count_from_start(facts))?;
    let message = format!("the leader changed {elections} times in {}", ElapsedTime(span).to_words());
    let remedy = "look for slow disks, slow networks and busy processors among the other findings; `change list` shows planned restarts";
    Some(
        ClusterFinding::new(Warning, FindingCode::LeaderUnstable, message, remedy)
            .with_evidence("elections", elections),
    )
}

/// Counts elections since the start of a member that has run for a short time, if no earlier term is known.
fn count_from_start(facts: &ClusterFacts) -> Option<(i64, i64)> {
    let counts = facts.members.iter().filter_map(MemberFacts::newest_metrics).filter_map(|metrics| {
        let uptime = to_integer(metrics.uptime(facts.now_seconds())? * 1e9);
        // It sees one when it starts.
        let seen = to_integer(metrics.value(LEADER_CHANGES)?) - 1;
        let own = facts.own_elections.iter().filter(|at| **at >= facts.now.0 - uptime).count();
        Some((seen - i64::try_from(own).unwrap_or(i64::MAX), uptime))
    });
    let quarters = |uptime: i64| i64::max(1, uptime / QUARTER);
    counts.filter(|(seen, uptime)| *seen >= MAX_ELECTIONS * quarters(*uptime)).max()
}

fn check_clocks(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let known: Vec<_> = facts.each_member().filter_map(|(m, known)| Some((m, known.clock_offset?))).collect();
    // Only what lies surely outside counts: the distance of the range from zero.
    let distance = |(from, to): (f64, f64)| if from > 0.0 { from } else { to.min(0.0) };
    let off: Vec<_> = known.iter().map(|(m, range)| (*m, distance(*range))).filter(|(_, by)| by.abs() > 1.0).collect();
    let describe = |by: f64| {
        let direction = if by > 0.0 { "ahead of" } else { "behind" };
        (if by.abs() > 60.0 { Warning } else { Info }, ElapsedTime(to_integer(by.abs() * 1e9)).to_words(), direction)
    };
    let remedy = "run chrony or another NTP client there; certificates depend on the time";
    if !off.is_empty() && off.len() == known.len() && known.len() > 1 {
        let Some((_, by)) = off.first() else { return };
        let (severity, span, direction) = describe(-by);
        let message = format!("the clock of this machine is {span} {direction} those of all members");
        found.push(ClusterFinding::new(severity, FindingCode::ClockOff, message, remedy));
        return;
    }
    for (member, by) in off {
        let (severity, span, direction) = describe(by);
        let message = format!("its clock is {span} {direction} that of this machine");
        let finding = ClusterFinding::new(severity, FindingCode::ClockOff, message, remedy);
        found.push(finding.for_member(member).with_evidence("seconds", by));
    }
}
