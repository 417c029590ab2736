//! Quorum, health and progress of the members. A state that lasts only a moment has to be seen in both looks.

use super::super::code::FindingCode;
use super::super::facts::{ClusterFacts, has_refused_certificate};
use super::super::finding::ClusterFinding;
use crate::change::guard::MAX_LAG;
use crate::change::offline::has_running_quorum;
use crate::change::view::{ClusterView, MemberVerdict, MemberView};
use crate::releases::ReleaseSeverity::{Error, Info, Warning};

pub(super) fn check_members(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_quorum(facts, found);
    for (member, _) in facts.each_member() {
        found.extend(check_health(facts, member).map(|finding| finding.for_member(member)));
        found.extend(check_progress(facts, member).map(|finding| finding.for_member(member)));
    }
}

fn check_quorum(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let view = facts.newest_view();
    let (voters, quorum) = (view.voters().count(), view.quorum_size());
    if may_serve_others(facts) {
        let message = "no member answers this machine, though enough of their processes run for a quorum";
        let remedy = "check the network to the endpoints that `profile show` names; restart members only if nobody else reaches them";
        found.push(ClusterFinding::new(Error, FindingCode::NoQuorum, message, remedy));
        return;
    }
    // A member with a refused certificate still votes.
    let count_voting =
        |view: &ClusterView| view.healthy_voters() + view.voters().filter(|m| has_refused_certificate(m)).count();
    // A busy member may miss the short time limit of the second look.
    let healthy = count_voting(view).max(count_voting(&facts.view));
    let has_quorum = |view: &ClusterView| view.confirmed && count_voting(view) >= quorum;
    let numbers = |finding: ClusterFinding| {
        let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        finding.with_evidence("voters", count(voters)).with_evidence("healthy", count(healthy))
    };
    if !has_quorum(view) && !has_quorum(&facts.view) {
        let message = format!("{healthy} of {voters} voters serve, and a quorum is {quorum}: nothing can be written");
        let remedy = "start the stopped voters, as `quorum` shows them; if a majority is lost for good, restore with \
                      `snapshot restore plan`";
        found.push(numbers(ClusterFinding::new(Error, FindingCode::NoQuorum, message, remedy)));
    } else if voters > 1 && healthy == quorum {
        let message =
            format!("{healthy} of {voters} voters serve, and a quorum is {quorum}: one more failure stops all writes");
        let remedy = if healthy < voters {
            "make the other voters healthy; `health` shows the cause"
        } else {
            "add a voter with `member add`; three bear one failure"
        };
        found.push(numbers(ClusterFinding::new(Warning, FindingCode::NoTolerance, message, remedy)));
    }
}

/// Returns whether no member answers here, although enough processes run for a quorum.
fn may_serve_others(facts: &ClusterFacts) -> bool {
    facts.view.members.iter().all(|member| member.known_status().is_none()) && has_running_quorum(&facts.view)
}

fn check_health(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let (id, name) = (member.member.id, member.member.command_name());
    let later = facts.find_later(id).unwrap_or(member);
    let (first, verdict) = (facts.view.judge_member(member), facts.newest_view().judge_member(later));
    if verdict == MemberVerdict::Unstarted {
        let severity = if member.member.is_learner { Warning } else { Error };
        let vote = if member.member.is_learner { "" } else { "; it counts for the quorum all the same" };
        let message = format!("it was added but has never started{vote}");
        let remedy = format!("start it, or remove it with `member remove {name}`");
        return Some(ClusterFinding::new(severity, FindingCode::MemberUnstarted, message, remedy));
    }
    // A restart that is under way is over in the second look, and alarms have their own finding.
    let is_sick = |verdict, member: &MemberView| verdict != MemberVerdict::Healthy && !member.is_serving();
    // A refused certificate has its own finding.
    if !is_sick(first, member) || !is_sick(verdict, later) || has_refused_certificate(member) || may_serve_others(facts)
    {
        return None;
    }
    let severity = if member.member.is_learner { Warning } else { Error };
    // The first look has the longer time limit, so its failure says more.
    let failure = member.first_failure().or_else(|| later.first_failure());
    let why = failure.map_or("it has no leader", |failure| failure.message.as_str());
    let remedy = format!("start it again; if its data or its machine is lost, run `member replace {name}`");
    Some(ClusterFinding::new(severity, FindingCode::MemberUnhealthy, format!("it is {verdict}: {why}"), remedy))
}

fn check_progress(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let later = facts.later.as_ref()?;
    let now = later.get(member.member.id).filter(|now| now.is_serving())?;
    let (before, lag) = (facts.view.member_lag(member)?, later.member_lag(now)?);
    if member.member.is_learner {
        let name = member.member.command_name();
        let (severity, message) = if before.max(lag) <= MAX_LAG {
            (Warning, "it is a learner that has caught up, and does not vote yet".to_owned())
        } else {
            (Info, format!("it is a learner, {lag} entries behind"))
        };
        let remedy = format!("promote it with `member promote {name}`, unless it is meant to stay a learner");
        return Some(
            ClusterFinding::new(severity, FindingCode::LearnerPending, message, remedy).with_evidence("lag", lag),
        );
    }
    let is_behind = before > MAX_LAG && lag > MAX_LAG && lag >= before;
    is_behind.then(|| {
        let message = format!("it is {lag} entries behind, and was {before} behind {}", describe_window(facts));
        let remedy = "check its disk, its network and its processors; `status` shows the lag";
        let finding = ClusterFinding::new(Warning, FindingCode::MemberLagging, message, remedy);
        finding.with_evidence("lag", lag).with_evidence("lag_before", before)
    })
}

/// Describes the time between the looks, such as `4 s before`.
pub(super) fn describe_window(facts: &ClusterFacts) -> String {
    format!("{} s before", facts.window.as_secs_f64().round())
}
