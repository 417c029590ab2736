//! Requests that cost a member much CPU time, such as logins, or pages of a range with very many keys.

use std::time::Duration;

use etcdsh_base::severity::Severity::Warning;
use etcdsh_base::units::escape_word;
use etcdsh_host::logs::summary::SlowRequests;

use super::clients::readers::{KeyReader, suggest_for_reader};
use super::clients::{is_victim, list_current_requests};
use crate::diagnosis::cause::CauseKind;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode};
use crate::diagnosis::metrics::MemberMetrics;
use crate::view::MemberView;

/// Number of CPUs in use from which a member's own work can explain that it is slow. Waiting costs no CPU time.
const NOTABLE_CPUS: f64 = 0.25;
/// Number of logins in the sample that etcdsh's own do not reach.
const MIN_LOGINS: f64 = 5.0;
/// The most CPU seconds that one login explains. Its password hash takes about a third of that.
const MAX_LOGIN_COST: f64 = 0.25;
const LOGIN_OPERATION: &str = "authenticate";
/// Mean CPU seconds of a request that ordinary ones are far below.
const HIGH_REQUEST_COST: f64 = 0.02;
/// Number of slow requests that shows a habit.
const MIN_SLOW_REQUESTS: u32 = 3;
/// The age up to which logged requests can be those of the sample.
const ONGOING_AGE: Duration = Duration::from_secs(30);

fn find_notable_usage(facts: &ClusterFacts, known: &MemberFacts) -> Option<f64> {
    facts.rate_of(known, "process_cpu_seconds_total").filter(|used| *used >= NOTABLE_CPUS)
}

fn list_ongoing_requests<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Vec<&'f SlowRequests> {
    let mut groups = list_current_requests(facts, known);
    groups.retain(|group| {
        let is_ongoing = group.age(facts.now).is_some_and(|age| age <= ONGOING_AGE);
        is_ongoing && group.count >= u64::from(MIN_SLOW_REQUESTS) && !is_victim(group)
    });
    groups
}

/// While authentication is disabled, a login fails before its password is hashed.
fn count_logins(metrics: &MemberMetrics) -> f64 {
    let calls = metrics.samples("grpc_server_handled_total").iter();
    let logins = calls.filter(|sample| sample.label("grpc_method") == "Authenticate");
    logins.filter(|sample| sample.label("grpc_code") != "FailedPrecondition").map(|sample| sample.value).sum()
}

pub(super) fn check_logins(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let used = find_notable_usage(facts, known)?;
    let (first, later) = known.both_metrics()?;
    let logins = count_logins(later) - count_logins(first);
    let rate = logins / facts.seconds_of(known);
    if logins < MIN_LOGINS || used > rate * MAX_LOGIN_COST {
        return None;
    }

    let logged = list_ongoing_requests(facts, known).into_iter().find(|group| group.operation == LOGIN_OPERATION);
    let client = logged.and_then(|group| group.client.as_deref());
    let origin = client.map(|client| format!(", mostly from {}", escape_word(client))).unwrap_or_default();
    let summary = format!("is busy: {} handles {rate:.0} logins/s{origin}", member.member.display_name());
    let message = format!("the member uses {used:.2} CPUs, and checks the passwords of {rate:.0} logins/s{origin}");

    let mut remedy = "make the client reuse its token, or authenticate with a certificate".to_owned();
    if known.log_summary().is_none() {
        remedy += "; `top requests --log FILE` looks for it in the member's log";
    } else if client.is_none() {
        remedy += "; `top clients` lists the clients";
    }

    let finding = ClusterFinding::new(Warning, FindingCode::APPLIES_SLOW, message, remedy);
    Some(finding.with_evidence("logins_per_second", rate).with_cause(CauseKind::CostlyRequests, summary))
}

/// Finds the group that has taken more time than all others together.
fn find_main_requests<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Option<&'f SlowRequests> {
    let mut groups = list_ongoing_requests(facts, known);
    groups.retain(|group| group.operation != LOGIN_OPERATION);

    let total: f64 = groups.iter().map(|group| group.own_seconds()).sum();
    groups.into_iter().find(|group| group.own_seconds() > total / 2.0)
}

/// Returns whether reads are slow by themselves, and keep the member busy for half of its time. Pauses of the process
/// would delay the pings as well, and only a trace rules out a wait for Raft.
fn are_costly_reads(known: &MemberFacts, group: &SlowRequests, slow_per_second: f64) -> bool {
    let mean = group.own_seconds() / group.count as f64;
    let outlast_pauses = !known.pings.is_empty() && known.pings.iter().all(|ping| mean >= ping * 3.0);
    group.is_read() && group.raft_wait.is_some() && outlast_pauses && mean * slow_per_second >= 0.5
}

pub(super) fn check_request_cost(
    facts: &ClusterFacts,
    member: &MemberView,
    known: &MemberFacts,
) -> Option<ClusterFinding> {
    let used = find_notable_usage(facts, known)?;
    let (slow, all) = known.slow_requests()?;
    let seconds = facts.seconds_of(known);
    let rate = all / seconds;
    let main = find_main_requests(facts, known);

    let is_costly =
        used >= rate * HIGH_REQUEST_COST || main.is_some_and(|group| are_costly_reads(known, group, slow / seconds));
    // Costly requests would have needed more CPU time than the member has used.
    let have_only_waited = used * seconds < slow * HIGH_REQUEST_COST;
    if slow < f64::from(MIN_SLOW_REQUESTS) || !is_costly || have_only_waited {
        return None;
    }

    let work = match main {
        Some(group) => {
            let origin = KeyReader::from_requests(group).map(|reader| format!(" from {}", reader.describe()));
            format!("is busy with {}{}", escape_word(&group.label()), origin.unwrap_or_default())
        }
        None => format!("uses {used:.2} CPUs for only {rate:.1} requests/s"),
    };
    let summary = format!("is slow: {} {work}", member.member.display_name());
    let message = format!("the member {work}; {slow} of {all} requests took over 100 ms");

    let finding =
        ClusterFinding::new(Warning, FindingCode::APPLIES_SLOW, message, suggest_cheaper_requests(known, main))
            .with_evidence("slow", to_integer(slow))
            .with_evidence("share", slow / all)
            .with_evidence("used", used);
    Some(finding.with_cause(CauseKind::CostlyRequests, summary))
}

fn suggest_cheaper_requests(known: &MemberFacts, main: Option<&SlowRequests>) -> &'static str {
    match main {
        Some(group) if group.is_read() => suggest_for_reader(
            KeyReader::from_requests(group).as_ref(),
            "make the client read narrower ranges, or list once and then watch: even with a limit, etcd counts all keys of a range",
        ),
        Some(_) => "make the client send fewer or smaller requests; `top requests` shows them",
        None if known.log_summary().is_some() => "find the costly requests with `top requests`",
        None => "find the costly requests with `top requests --log FILE` on the member's log",
    }
}
