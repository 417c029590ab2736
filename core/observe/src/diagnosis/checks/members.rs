//! Member checks: quorum, health, progress and topology. A state that may be transient is reported only if both samples
//! show it.

use std::collections::BTreeMap;

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::severity::Severity::{Error, Info, Warning};
use etcdsh_base::units::{escape_text, escape_word, quote_argument};
use etcdsh_host::{HostError, correct_listeners};

use crate::diagnosis::describe_wrong_cluster;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, has_refused_certificate};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans, finding_codes};
use crate::diagnosis::setting_remedy::{suggest_restart_with, suggest_settings};
use crate::refusal::MAX_LAG;
use crate::state::{MemberState, RECOVER_ADVICE};
use crate::unreachable_cluster::has_running_quorum;
use crate::view::{ClusterView, MemberVerdict, MemberView, PeerEvidence, same_urls, to_i64};

finding_codes! {
    10 NO_QUORUM,
    70 MEMBER_UNHEALTHY,
    110 MEMBER_WAITING,
    135 DATABASE_DELETED,
    137 DISK_NOT_MOUNTED,
    140 MANIFEST_PARKED,
    145 CHANGE_LEFTOVER,
    280 MEMBER_UNSTARTED,
    290 NO_TOLERANCE,
    300 MEMBER_LAGGING,
    310 LEARNER_PENDING,
    540 UNIT_CHANGED,
    590 VOTERS_ON_ONE_HOST,
    600 URL_ONLY_LOCAL,
    602 CLIENT_URL_SHARED,
    605 PROFILE_OUTDATED,
    610 EVEN_VOTERS,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_topology(facts, found);
    check_members(facts, found);
    for left in &facts.leftovers {
        found.push(ClusterFinding::new(Warning, FindingCode::CHANGE_LEFTOVER, &left.message, &left.remedy));
    }
}

fn check_members(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_quorum(facts, found);
    for (member, known) in facts.each_member() {
        // A refused certificate has its own finding, if the port was read.
        if !has_refused_certificate(member) || known.client_port.is_none() {
            let health = check_health(facts, member, known, found);
            found.extend(health.map(|finding| finding.for_member(member)));
        }

        let findings = [check_progress(facts, member), check_host(member, known)];
        found.extend(findings.into_iter().flatten().map(|finding| finding.for_member(member)));
    }
}

/// Counts the voters that take part in the quorum. One with a refused certificate still votes.
fn count_voting(view: &ClusterView) -> usize {
    let refused = view.voters().filter(|voter| has_refused_certificate(voter)).count();
    view.working_voters().max(view.healthy_voters() + refused)
}

fn check_quorum(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let view = facts.newest_view();
    let voters = view.voters().count();
    let quorum = view.quorum_size();

    if let Some(rejection) = view.rejection() {
        let message = format!("the quorum cannot be checked, because the user is rejected: {}", rejection.message);
        let remedy = rejection.help.as_deref().unwrap_or("log in as root with `--user`");
        found.push(ClusterFinding::new(Error, FindingCode::NO_QUORUM, message, remedy));
        return;
    }

    let cause = facts.view.find_host_steps().or_else(|| suggest_for_links(found));
    if may_serve_others(facts) {
        let message = "no member is reachable from this host, although enough etcd processes are running for a quorum";
        let remedy = "check the network connection to the endpoints that `profile show` lists; restart members only if other clients cannot reach them either";
        let restart_loop = found.iter().find(|finding| finding.code == FindingCode::RESTART_LOOP);
        let cause = cause.or_else(|| restart_loop.map(|finding| finding.remedy.clone()));
        let remedy = cause.as_deref().unwrap_or(remedy);

        // The members get no findings of their own.
        let mut message = message.to_owned();
        if let Some((member, outage)) = facts
            .each_member()
            .find_map(|(member, known)| Some((member, known.outage_beyond(facts.view.find_diagnosis(member))?)))
        {
            message = format!("{message}; {}: {outage}", member.member.display_name());
        }
        found.push(ClusterFinding::new(Error, FindingCode::NO_QUORUM, message, remedy));
        return;
    }

    // A busy member may miss the short time limit of the second sample.
    let healthy = count_voting(view).max(count_voting(&facts.view));
    let has_quorum = |view: &ClusterView| view.confirmed && count_voting(view) >= quorum;
    let add_numbers = |finding: ClusterFinding| {
        finding.with_evidence("voters", to_i64(voters)).with_evidence("healthy", to_i64(healthy))
    };

    if !has_quorum(view) && !has_quorum(&facts.view) {
        let message = format!(
            "{healthy} of {voters} voters are healthy, but a quorum needs {quorum}; the cluster cannot accept writes"
        );
        let remedy = cause.unwrap_or_else(|| facts.view.suggest_recovery(None));
        found.push(add_numbers(ClusterFinding::new(Error, FindingCode::NO_QUORUM, message, remedy)));
    } else if voters > 1
        && healthy == quorum
        && facts.view.voters().all(|voter| voter.evidence != PeerEvidence::Possible)
    {
        let message = format!(
            "{healthy} of {voters} voters are healthy, and a quorum needs {quorum}; one more failure would stop all writes"
        );
        let mut diagnosed = facts.view.voters().filter_map(|voter| facts.view.find_diagnosis(voter));
        let recovery = facts.view.suggest_recovery(None);
        let remedy = if diagnosed.any(|diagnosis| diagnosis.awaits_start) {
            recovery.as_str()
        } else if healthy < voters {
            "repair the unhealthy voters; `cluster recover --dry-run` shows how"
        } else if found.iter().any(|finding| finding.code == FindingCode::POD_NOT_MEMBER) {
            "let the pods that are no members join; three voters tolerate one failure"
        } else {
            "add a voter with `member add`; three voters tolerate one failure"
        };
        found.push(add_numbers(ClusterFinding::new(Warning, FindingCode::NO_TOLERANCE, message, remedy)));
    }
}

/// Names the finding that keeps members from connecting to each other.
fn suggest_for_links(causes: &[ClusterFinding]) -> Option<String> {
    let is_cause = |finding: &&ClusterFinding| match finding.refusal {
        Some((_, plans)) => plans == RefusedPlans::NewLinks || finding.code == FindingCode::AUTHORITY_EXPIRING,
        None => false,
    };
    let cause = causes.iter().find(is_cause)?;
    let code = cause.code;

    if [FindingCode::PEER_CERT_EXPIRING, FindingCode::AUTHORITY_EXPIRING].contains(&code) {
        return Some(format!("the finding {code} is the cause: {}", cause.remedy));
    }

    let names: Vec<_> =
        causes.iter().filter(|finding| finding.code == code).filter_map(|finding| finding.member.as_deref()).collect();
    let names = names.join(", ");
    Some(format!(
        "resolve the finding {code} on {names} first; until then, neither a restart nor a replacement will help"
    ))
}

/// Returns whether no member responds to this host, although enough processes run for a quorum.
fn may_serve_others(facts: &ClusterFacts) -> bool {
    let view = &facts.view;
    // Members that are frozen, have lost their data or cannot reach each other serve no client.
    let is_explained = view.diagnosis.as_ref().is_some_and(|diagnosis| diagnosis.is_down);
    view.members.iter().all(|member| member.known_status().is_none()) && has_running_quorum(view) && !is_explained
}

/// Reports the most specific reason why a member is not healthy. `causes` are the findings so far.
fn check_health(
    facts: &ClusterFacts,
    member: &MemberView,
    known: &MemberFacts,
    causes: &[ClusterFinding],
) -> Option<ClusterFinding> {
    let id = member.member.id;
    let name = member.member.command_name();
    let later = facts.find_later(id).unwrap_or(member);
    let first = facts.view.assess_member(member);
    let verdict = facts.newest_view().assess_member(later);
    let severity = if member.member.is_learner { Warning } else { Error };
    let diagnosed =
        facts.view.find_diagnosis(member).filter(|found| found.state != MemberState::Unknown || found.names_cause());
    let outage = known.outage_beyond(diagnosed);

    if let Some(found) = diagnosed.filter(|found| found.state.needs_new_data() && !later.is_serving()) {
        let quote = outage.map(|outage| format!("; {outage}")).unwrap_or_default();
        let message = format!("the member is {first}: {}{quote}", found.reason);
        let severity = if found.state == MemberState::OtherCluster { Error } else { severity };
        let finding = ClusterFinding::new(severity, FindingCode::MEMBER_UNHEALTHY, message, &found.remedy);
        return Some(finding.with_evidence("state", found.state.word()));
    }

    if let Some(reason) = describe_wrong_cluster(&facts.view, member) {
        let message = format!("the member responds, but {reason}");
        return Some(ClusterFinding::new(Error, FindingCode::MEMBER_UNHEALTHY, message, RECOVER_ADVICE));
    }

    if let Some(failure) = member.first_failure().filter(|failure| failure.code == codes::CLUSTER_MISMATCH) {
        let remedy = failure.help.clone().unwrap_or_default();
        return Some(ClusterFinding::new(Error, FindingCode::MEMBER_UNHEALTHY, &failure.message, remedy));
    }

    if verdict == MemberVerdict::Unstarted {
        let vote = if member.member.is_learner { "" } else { ", and still counts toward the quorum size" };
        let message = format!("the member was added but has never started{vote}");
        let remedy = if facts.view.accepts_writes() {
            format!(
                "if `change list` shows an unfinished replacement, resume that; otherwise start the member, or remove it with `member remove {name}`"
            )
        } else {
            facts.view.suggest_recovery(None)
        };
        return Some(ClusterFinding::new(severity, FindingCode::MEMBER_UNSTARTED, message, remedy));
    }

    // A restart that was in progress has finished by the second sample, and alarms have their own finding.
    if first == MemberVerdict::NotReached || member.is_serving() || later.is_serving() || may_serve_others(facts) {
        return None;
    }

    if facts.view.is_waiting_for_quorum(member) {
        let message = "the member has its data and is waiting for the other members to form a quorum";
        let remedy = match member.known_status() {
            Some(_) => format!("leave the member running, and save its data with `snapshot save FILE --member {name}`"),
            None => facts.view.suggest_recovery(Some(id)),
        };
        return Some(ClusterFinding::new(Warning, FindingCode::MEMBER_WAITING, message, remedy));
    }

    // The first sample has the longer time limit, so its failure says more.
    let failure = member.first_failure().or_else(|| later.first_failure());
    let mut why = failure.map_or("no leader is known", |failure| failure.message.as_str()).to_owned();
    let reason = diagnosed.map(|found| &found.reason);
    for detail in [reason, outage].into_iter().flatten() {
        if !detail.is_empty() {
            why = format!("{why}; {detail}");
        }
    }

    let remedy = suggest_repair(facts, member, causes);
    let finding =
        ClusterFinding::new(severity, FindingCode::MEMBER_UNHEALTHY, format!("the member is {first}: {why}"), remedy);
    match diagnosed {
        Some(found) => Some(finding.with_evidence("state", found.state.word())),
        None => Some(finding),
    }
}

fn check_host(member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    if let Some(path) = &known.parked_manifest {
        let message = format!(
            "the static pod manifest was moved out of the manifest directory to {}, so the kubelet does not run the member",
            escape_text(path)
        );
        let remedy = format!(
            "unless an interrupted change or restore still has to be resumed, move the manifest back with `member start {}`",
            member.member.command_name()
        );
        return Some(ClusterFinding::new(Error, FindingCode::MANIFEST_PARKED, message, remedy));
    }

    let machine = known.machine.as_ref()?.as_ref().ok()?;
    if machine.is_database_deleted {
        let deleted =
            HostError::DatabaseDeleted { member: member.member.command_name(), version: member.etcd_version() };
        let error = etcdsh_base::error::Error::from(deleted);
        let message = error.to_single_line();
        let remedy = error.help().unwrap_or_default();
        return Some(ClusterFinding::new(Error, FindingCode::DATABASE_DELETED, message, remedy));
    }

    // For a member that does not serve, the disk is the cause in the finding of its outage.
    if let Some(disk) = &machine.unmounted
        && !disk.is_noauto
        && member.is_serving()
    {
        let message = format!("{}; a later mount would hide the data that the member serves", disk.describe());
        let remedy = format!(
            "remove the entry if it is outdated. Otherwise stop the member, run `{}` on its host, and then run \
             `cluster recover`",
            disk.command
        );
        return Some(ClusterFinding::new(Warning, FindingCode::DISK_NOT_MOUNTED, message, remedy));
    }

    if machine.is_unit_changed {
        let message = "the systemd unit was edited but not reloaded, so a restart would use the old settings";
        let remedy = "run `systemctl daemon-reload` on the member's host";
        return Some(ClusterFinding::new(Warning, FindingCode::UNIT_CHANGED, message, remedy));
    }
    None
}

fn suggest_repair(facts: &ClusterFacts, member: &MemberView, causes: &[ClusterFinding]) -> String {
    if !facts.view.member_state(member).is_blocked()
        && let Some(remedy) = suggest_for_links(causes)
    {
        return remedy;
    }

    let is_old_ca =
        |finding: &&ClusterFinding| finding.code == FindingCode::AUTHORITY_NOT_LOADED && finding.severity == Error;
    if let Some(cause) = causes.iter().filter(is_old_ca).find(|finding| finding.member_id == Some(member.member.id)) {
        return cause.remedy.clone();
    }

    match (facts.view.assess_member(member), &member.status) {
        // The member responds, and this host cannot use the response.
        (MemberVerdict::Degraded, Some(Err(failure))) => {
            failure.help.clone().unwrap_or_else(|| "check the member's log and its --advertise-client-urls".to_owned())
        }
        _ => facts.view.suggest_recovery(Some(member.member.id)),
    }
}

fn check_progress(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let later = match &facts.later {
        Some(later) => later,
        None if facts.window.is_zero() => &facts.view,
        None => return None,
    };
    let now = later.get(member.member.id).filter(|now| now.is_serving())?;
    let before = facts.view.member_lag(member)?;
    let lag = later.member_lag(now)?;

    if member.member.is_learner {
        let name = member.member.command_name();
        let (severity, message) = if before.max(lag) <= MAX_LAG {
            (Warning, "the member is a learner that has caught up, but has not been promoted".to_owned())
        } else {
            (Info, format!("the member is a learner and is {lag} Raft entries behind"))
        };
        let remedy = format!("promote the member with `member promote {name}`, unless it is meant to remain a learner");
        return Some(
            ClusterFinding::new(severity, FindingCode::LEARNER_PENDING, message, remedy).with_evidence("lag", lag),
        );
    }

    let is_behind = before > MAX_LAG && lag > MAX_LAG && lag >= before;
    if !is_behind {
        return None;
    }

    let message = format!("the member is {lag} Raft entries behind and is not catching up");
    let remedy = "check the member's disk, network and CPU usage; `status` shows the lag";
    let finding = ClusterFinding::new(Warning, FindingCode::MEMBER_LAGGING, message, remedy);
    Some(finding.with_evidence("lag", lag).with_evidence("lag_before", before))
}

fn check_topology(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(check_number_of_voters(facts));
    found.extend(check_shared_hosts(facts));
    for (member, known) in facts.each_member() {
        let of_urls = check_urls(facts, member).or_else(|| check_shared_url(facts, member));
        let of_urls = of_urls.or_else(|| check_listeners(facts, member, known));
        let findings = [of_urls, check_profile_urls(facts, member)];
        found.extend(findings.into_iter().flatten().map(|finding| finding.for_member(member)));
    }
}

fn check_profile_urls(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let in_profile = facts.profile_peer_urls.get(&member.member.name)?;
    if same_urls(in_profile, &member.member.peer_urls) || facts.view.shares_name(&member.member) {
        return None;
    }

    let listed = member.member.peer_urls.join(",");
    let in_profile = in_profile.join(",");
    let message = format!(
        "the profile has the `peer_urls` {}, but the member list has {}",
        escape_word(&in_profile),
        escape_word(&listed)
    );

    let update =
        |urls: &str| format!("member update {} --peer-urls {}", member.member.command_name(), quote_argument(urls));
    let remedy = format!(
        "correct the profile with `{}`; if the member has moved instead, run `{}`",
        update(&listed),
        update(&in_profile)
    );
    Some(ClusterFinding::new(Warning, FindingCode::PROFILE_OUTDATED, message, remedy))
}

fn check_number_of_voters(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let voters = facts.view.voters().count();
    let message = match voters {
        8.. => format!("{voters} voters slow down every write; 5 voters tolerate two failures, and 7 tolerate three"),
        4 | 6 => {
            format!("{voters} voters tolerate no more failures than {} voters", voters - 1)
        }
        _ => return None,
    };

    let remedy = "add a voter with `member add`, or remove one with `member remove MEMBER`";
    Some(ClusterFinding::new(Info, FindingCode::EVEN_VOTERS, message, remedy))
}

fn parse_url(url: impl AsRef<str>) -> Option<Endpoint> {
    Endpoint::parse(url.as_ref(), false).ok()
}

/// Checks that no host has a quorum of the voters. Test clusters on one host use loopback addresses, and are not
/// reported.
fn check_shared_hosts(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for voter in facts.view.voters() {
        let endpoint = voter.member.peer_urls.iter().find_map(parse_url).filter(|endpoint| !endpoint.is_loopback());
        if let Some(endpoint) = endpoint {
            hosts.entry(endpoint.host().to_owned()).or_default().push(voter.member.display_name());
        }
    }

    let is_critical = |voters: &Vec<String>| voters.len() > 1 && voters.len() >= facts.view.quorum_size();
    let (host, voters) = hosts.into_iter().find(|(_, voters)| is_critical(voters))?;
    let host = escape_word(&host);
    let message =
        format!("{} share the host {host}; if that host fails, the cluster loses its quorum", voters.join(", "));
    let remedy = "move voters to other hosts with `member replace MEMBER --name NEW_NAME --peer-urls URL`";
    Some(ClusterFinding::new(Warning, FindingCode::VOTERS_ON_ONE_HOST, message, remedy).with_evidence("host", host))
}

/// Returns whether a URL only works on its own host.
fn is_only_local(endpoint: &Endpoint) -> bool {
    endpoint.is_loopback() || is_unspecified(endpoint)
}

/// Returns whether a URL has a wildcard address, which is valid only for listening.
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
        let message = format!("the member advertises the peer URL {url}, which other members cannot reach");
        let remedy = format!("correct the URL with `member update {name} --peer-urls URL`");
        return Some(ClusterFinding::new(Warning, FindingCode::URL_ONLY_LOCAL, message, remedy));
    }

    // The member was reached at a non-local address, so it has clients on other hosts.
    let remote = member.endpoint.as_ref().filter(|endpoint| !is_only_local(endpoint));
    let url = find_local(&member.member.client_urls, remote.is_some() || has_remote_peer)?;
    let message = format!("the member advertises the client URL {url}, which clients on other hosts cannot reach");
    let value = remote.map_or_else(|| "URL".to_owned(), Endpoint::to_string);
    let edit = suggest_settings(facts, &[member], &[("advertise-client-urls", Some(&value))]);
    let remedy = format!("advertise an address that all clients can reach; for example, {edit}");
    Some(ClusterFinding::new(Warning, FindingCode::URL_ONLY_LOCAL, message, remedy))
}

/// Finds a member that does not listen where it sends its clients. In a pod, a proxy may listen there.
fn check_listeners(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    const NAME: &str = "listen-client-urls";
    let is_reached_remotely = member.known_status().is_some() && !member.endpoint.as_ref()?.is_loopback();
    let is_in_quorum = member.is_serving() || facts.view.is_not_reached(member);
    if is_reached_remotely || !is_in_quorum || facts.readiness.is_some() {
        return None;
    }

    let advertised = member.member.client_urls.iter().find_map(parse_url)?;
    let wrong = correct_listeners(known.setting(&[NAME])?, &advertised, &[], false).filter(|wrong| !wrong.is_fatal)?;
    let message = format!("its {NAME} {}", wrong.problem);
    let remedy = suggest_restart_with(facts, member, known, NAME, &wrong.corrected);
    Some(ClusterFinding::new(Error, FindingCode::URL_ONLY_LOCAL, message, remedy))
}

/// Finds a member that advertises only the addresses of other members. A load balancer's URL may be shared.
fn check_shared_url(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let find_owner = |text: &String| {
        let url = parse_url(text)?;
        if member.endpoint.as_ref() == Some(&url) {
            return None;
        }

        let is_on_host = |other: &MemberView| {
            other.member.peer_urls.iter().filter_map(parse_url).any(|peer| peer.host() == url.host())
        };
        let others = facts.view.members.iter().filter(|other| other.member.id != member.member.id);
        let owners = others.filter(|other| other.member.client_urls.contains(text) && is_on_host(other));
        owners.max_by_key(|other| other.endpoint.as_ref() == Some(&url))
    };

    let urls = &member.member.client_urls;
    let owners: Vec<_> = urls.iter().map(find_owner).collect::<Option<_>>()?;
    let message = format!(
        "the member advertises the client URL {} of {}, so clients that discover the members cannot reach it",
        escape_word(urls.first()?),
        owners.first()?.member.display_name()
    );

    let value = member.endpoint.as_ref().map_or_else(|| "URL".to_owned(), Endpoint::to_string);
    let edit = suggest_settings(facts, &[member], &[("advertise-client-urls", Some(&value))]);
    let remedy = format!("advertise the member's own address; for example, {edit}");
    Some(ClusterFinding::new(Warning, FindingCode::CLIENT_URL_SHARED, message, remedy))
}
