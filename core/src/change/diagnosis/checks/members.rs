//! The members: quorum, health and progress, their number and their machines. A state that lasts only a moment has to be seen in both
//! looks.

use std::collections::BTreeMap;

use crate::change::diagnosis::facts::{ClusterFacts, MemberFacts, has_refused_certificate};
use crate::change::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans, finding_codes};
use crate::change::guard::MAX_LAG;
use crate::change::unreachable_cluster::has_running_quorum;
use crate::change::view::{ClusterView, MemberVerdict, MemberView, PeerEvidence};
use crate::codes;
use crate::endpoint::Endpoint;
use crate::releases::ReleaseSeverity::{Error, Info, Warning};
use crate::units::{escape_text, escape_word, quote_argument};

finding_codes! {
    10 NO_QUORUM = "no_quorum",
    70 MEMBER_UNHEALTHY = "member_unhealthy",
    110 MEMBER_WAITING = "member_waiting",
    140 MANIFEST_PARKED = "manifest_parked",
    280 MEMBER_UNSTARTED = "member_unstarted",
    290 NO_TOLERANCE = "no_tolerance",
    300 MEMBER_LAGGING = "member_lagging",
    310 LEARNER_PENDING = "learner_pending",
    540 UNIT_CHANGED = "unit_changed",
    590 VOTERS_ON_ONE_HOST = "voters_on_one_host",
    600 URL_ONLY_LOCAL = "url_only_local",
    610 EVEN_VOTERS = "even_voters",
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_topology(facts, found);
    check_members(facts, found);
}

fn check_members(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_quorum(facts, found);
    for (member, known) in facts.each_member() {
        // A refused certificate has its own finding, if the port was read.
        if !has_refused_certificate(member) || known.client_port.is_none() {
            let health = check_health(facts, member, known, found);
            found.extend(health.map(|finding| finding.for_member(member)));
        }
        found.extend(
            check_progress(facts, member)
                .into_iter()
                .chain(check_unit_or_pod(member, known))
                .map(|finding| finding.for_member(member)),
        );
    }
}

fn check_quorum(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let view = facts.newest_view();
    let (voters, quorum) = (view.voters().count(), view.quorum_size());
    if may_serve_others(facts) {
        let message = "no member answers this machine, though enough of their processes run for a quorum";
        let remedy = "check the network to the endpoints that `profile show` names; restart members only if nobody else reaches them";
        found.push(ClusterFinding::new(Error, FindingCode::NO_QUORUM, message, remedy));
        return;
    }
    // A member with a refused certificate still votes.
    let count_voting = |view: &ClusterView| {
        view.working_voters().max(view.healthy_voters() + view.voters().filter(|m| has_refused_certificate(m)).count())
    };
    // A busy member may miss the short time limit of the second look.
    let healthy = count_voting(view).max(count_voting(&facts.view));
    let has_quorum = |view: &ClusterView| view.confirmed && count_voting(view) >= quorum;
    let add_numbers = |finding: ClusterFinding| {
        let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        finding.with_evidence("voters", count(voters)).with_evidence("healthy", count(healthy))
    };
    if !has_quorum(view) && !has_quorum(&facts.view) {
        let message = format!("{healthy} of {voters} voters serve, and a quorum is {quorum}: nothing can be written");
        let stopped: Vec<_> =
            facts.view.voters().filter(|m| facts.view.assess_member(m) == MemberVerdict::Down).collect();
        let remedy = if stopped.is_empty() {
            "look at the logs of the voters, and at the network between their peer ports".to_owned()
        } else {
            format!(
                "{}; if a majority is lost for good, restore with `snapshot restore plan FILE`",
                suggest_start(&stopped, facts.has_hosts)
            )
        };
        found.push(add_numbers(ClusterFinding::new(Error, FindingCode::NO_QUORUM, message, remedy)));
    } else if voters > 1 && healthy == quorum && facts.view.voters().all(|m| m.evidence != PeerEvidence::Possible) {
        let message =
            format!("{healthy} of {voters} voters serve, and a quorum is {quorum}: one more failure stops all writes");
        let remedy = if healthy < voters {
            "make the other voters healthy; `health` shows the cause"
        } else {
            "add a voter with `member add`; three bear one failure"
        };
        found.push(add_numbers(ClusterFinding::new(Warning, FindingCode::NO_TOLERANCE, message, remedy)));
    }
}

/// Returns whether no member answers here, although enough processes run for a quorum.
fn may_serve_others(facts: &ClusterFacts) -> bool {
    facts.view.members.iter().all(|member| member.known_status().is_none()) && has_running_quorum(&facts.view)
}

fn check_health(
    facts: &ClusterFacts,
    member: &MemberView,
    known: &MemberFacts,
    causes: &[ClusterFinding],
) -> Option<ClusterFinding> {
    let (id, name) = (member.member.id, member.member.command_name());
    let later = facts.find_later(id).unwrap_or(member);
    let (first, verdict) = (facts.view.assess_member(member), facts.newest_view().assess_member(later));
    if let Some(failure) = member.first_failure().filter(|failure| failure.code == codes::CLUSTER_MISMATCH) {
        let remedy = failure.help.clone().unwrap_or_default();
        return Some(ClusterFinding::new(Error, FindingCode::MEMBER_UNHEALTHY, &failure.message, remedy));
    }
    if verdict == MemberVerdict::Unstarted {
        let severity = if member.member.is_learner { Warning } else { Error };
        let vote = if member.member.is_learner { "" } else { "; it counts for the quorum all the same" };
        let message = format!("it was added but has never started{vote}");
        let remedy = if facts.view.accepts_writes() {
            format!("start it, or remove it with `member remove {name}`")
        } else {
            format!(
                "start it: `member add NAME --peer-urls {}` returns its start settings",
                quote_argument(&member.member.peer_urls.join(","))
            )
        };
        return Some(ClusterFinding::new(severity, FindingCode::MEMBER_UNSTARTED, message, remedy));
    }
    // A restart that is under way is over in the second look, and alarms have their own finding.
    if first == MemberVerdict::NotReached || member.is_serving() || later.is_serving() || may_serve_others(facts) {
        return None;
    }
    if facts.view.is_waiting_for_quorum(member) {
        let message = "it has the data, and waits for the others to form a quorum";
        let remedy = format!("leave it running, and save its data with `snapshot save FILE --member {name}`");
        return Some(ClusterFinding::new(Warning, FindingCode::MEMBER_WAITING, message, remedy));
    }
    let severity = if member.member.is_learner { Warning } else { Error };
    // The first look has the longer time limit, so its failure says more.
    let failure = member.first_failure().or_else(|| later.first_failure());
    let why = failure.map_or("it has no leader", |failure| failure.message.as_str());
    let why = known.outage.as_ref().map_or_else(|| why.to_owned(), |outage| format!("{why}; {outage}"));
    let remedy = suggest_repair(facts, member, causes);
    Some(ClusterFinding::new(severity, FindingCode::MEMBER_UNHEALTHY, format!("it is {first}: {why}"), remedy))
}

fn check_unit_or_pod(member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    if let Some(path) = &known.parked_manifest {
        let message =
            format!("its manifest is parked in {}, so the kubelet does not keep it running", escape_text(path));
        let remedy = format!(
            "unless a change or a restore is still to be resumed, put it back with `rolling-restart --members {}`",
            member.member.command_name()
        );
        return Some(ClusterFinding::new(Error, FindingCode::MANIFEST_PARKED, message, remedy));
    }
    known.machine.as_ref()?.as_ref().ok()?.is_unit_changed.then(|| {
        let message = "its unit was edited, and a restart would use the old settings";
        ClusterFinding::new(Warning, FindingCode::UNIT_CHANGED, message, "run `systemctl daemon-reload` on its machine")
    })
}

/// Suggests how to start stopped members with their data.
fn suggest_start(members: &[&MemberView], has_hosts: bool) -> String {
    let names = members.iter().map(|m| m.member.command_name()).collect::<Vec<_>>().join(",");
    if has_hosts {
        format!("start etcd with `rolling-restart --members {names}`")
    } else {
        format!("start etcd on the machine of {names}")
    }
}

fn suggest_repair(facts: &ClusterFacts, member: &MemberView, causes: &[ClusterFinding]) -> String {
    if let Some(cause) = causes.iter().find(|cause| matches!(cause.refusal, Some((_, RefusedPlans::NewLinks)))) {
        let (code, name) = (cause.code, cause.member.as_deref().unwrap_or_default());
        return format!("resolve {code} of {name} first: until then, neither a restart nor a new member helps");
    }
    let first = match (facts.view.assess_member(member), &member.status) {
        (MemberVerdict::Down, _) => suggest_start(&[member], facts.has_hosts),
        (MemberVerdict::Unresponsive, _) => {
            "look at its machine and its log: the process hangs, or is cut off".to_owned()
        }
        (_, Some(Err(failure))) => {
            return failure
                .help
                .clone()
                .unwrap_or_else(|| "look at its log, and at its --advertise-client-urls".to_owned());
        }
        _ => return "look at its log, and at the network to the peer ports of the others".to_owned(),
    };
    let name = member.member.command_name();
    match (facts.view.has_quorum(), member.member.is_learner) {
        (false, _) => first,
        (true, true) => format!("{first}; if its data or its machine is lost, run `member remove {name}`"),
        (true, false) if facts.has_hosts => {
            format!("{first}; if its data or its machine is lost, run `member replace {name}`")
        }
        (true, false) => format!(
            "{first}; if its data or its machine is lost, configure `hosts` in the profile and run `member replace {name}`"
        ),
    }
}

fn check_progress(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let later = facts.later.as_ref().or(facts.window.is_zero().then_some(&facts.view))?;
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
            ClusterFinding::new(severity, FindingCode::LEARNER_PENDING, message, remedy).with_evidence("lag", lag),
        );
    }
    let is_behind = before > MAX_LAG && lag > MAX_LAG && lag >= before;
    is_behind.then(|| {
        let message = format!("it is {lag} entries behind, and was not seen catching up");
        let remedy = "check its disk, its network and its processors; `status` shows the lag";
        let finding = ClusterFinding::new(Warning, FindingCode::MEMBER_LAGGING, message, remedy);
        finding.with_evidence("lag", lag).with_evidence("lag_before", before)
    })
}

fn check_topology(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(check_number_of_voters(facts));
    found.extend(check_machines(facts));
    for (member, _) in facts.each_member() {
        found.extend(check_urls(facts, member).map(|finding| finding.for_member(member)));
    }
}

fn check_number_of_voters(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let voters = facts.view.voters().count();
    let message = match voters {
        0..=2 => return None,
        8.. => format!("{voters} voters make every write slow; 5 bear two failures, and 7 bear three"),
        _ if voters.is_multiple_of(2) => format!("{voters} voters bear no more failures than {}", voters - 1),
        _ => return None,
    };
    let remedy = "add a voter with `member add`, or remove one with `member remove MEMBER`";
    Some(ClusterFinding::new(Info, FindingCode::EVEN_VOTERS, message, remedy))
}

fn parse_url(url: impl AsRef<str>) -> Option<Endpoint> {
    Endpoint::parse(url.as_ref(), false).ok()
}

/// Checks that no machine has a quorum of the voters. Test clusters on one machine use its local address, and are meant so.
fn check_machines(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let mut machines: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for voter in facts.view.voters() {
        let endpoint = voter.member.peer_urls.iter().find_map(parse_url).filter(|endpoint| !endpoint.is_loopback());
        if let Some(endpoint) = endpoint {
            machines.entry(endpoint.host().to_owned()).or_default().push(voter.member.display_name());
        }
    }
    let is_critical = |voters: &Vec<String>| voters.len() > 1 && voters.len() >= facts.view.quorum_size();
    let (host, voters) = machines.into_iter().find(|(_, voters)| is_critical(voters))?;
    let host = escape_word(&host);
    let message =
        format!("{} have the address {host}: if that machine fails, nothing can be written", voters.join(", "));
    let remedy = "move voters to other machines with `member replace MEMBER --name NEW_NAME --peer-urls URL`";
    Some(ClusterFinding::new(Warning, FindingCode::VOTERS_ON_ONE_HOST, message, remedy).with_evidence("host", host))
}

/// Returns whether a URL only works on its own machine.
fn is_only_local(endpoint: &Endpoint) -> bool {
    endpoint.is_loopback() || is_unspecified(endpoint)
}

/// Returns whether a URL has an address that is only good for listening.
fn is_unspecified(endpoint: &Endpoint) -> bool {
    matches!(endpoint.host(), "0.0.0.0" | "::" | "[::]")
}

fn check_urls(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let name = member.member.command_name();
    let others = facts.view.members.iter().filter(|other| other.member.id != member.member.id);
    let mut other_urls = others.flat_map(|other| &other.member.peer_urls).filter_map(parse_url);
    let has_remote_peer = other_urls.any(|endpoint| !is_only_local(&endpoint));
    let find_local = |urls: &[String], has_remote: bool| {
        urls.iter().filter_map(parse_url).find(|url| is_unspecified(url) || (has_remote && url.is_loopback()))
    };
    if let Some(url) = find_local(&member.member.peer_urls, has_remote_peer) {
        let message = format!("it advertises the peer URL {url}, which other members cannot reach");
        let remedy = format!("correct it with `member update {name} --peer-urls URL`");
        return Some(ClusterFinding::new(Warning, FindingCode::URL_ONLY_LOCAL, message, remedy));
    }
    // Another address led here, so clients on other machines exist.
    let came_from_afar = member.endpoint.as_ref().is_some_and(|endpoint| !is_only_local(endpoint));
    let url = find_local(&member.member.client_urls, came_from_afar || has_remote_peer)?;
    let message = format!("it advertises the client URL {url}, which clients on other machines cannot reach");
    let remedy = "correct its --advertise-client-urls, and restart it";
    Some(ClusterFinding::new(Warning, FindingCode::URL_ONLY_LOCAL, message, remedy))
}
