//! The screens of checks: the verdict on a cluster, the members and findings that explain it, and the next step.

use std::cmp::Reverse;

use etcdsh_base::screen::join_with_and;
use etcdsh_base::severity::Severity;
use etcdsh_change::report::QuorumReport;
use etcdsh_observe::diagnosis::cause::find_main_cause;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, MemberFacts};
use etcdsh_observe::diagnosis::finding::{ClusterFinding, Finding, build_rows};
use etcdsh_observe::diagnosis::{
    DoctorRow, FindingCode, assess_with_findings, describe_failure, describe_wrong_cluster, list_causes,
};
use etcdsh_observe::state::MemberState;
use etcdsh_observe::view::{MemberVerdict, shorten_failure};

use super::prelude::*;

/// The findings that the verdict and the rows of the members stand for.
const OUTAGE: [FindingCode; 3] = [FindingCode::NO_QUORUM, FindingCode::MEMBER_UNHEALTHY, FindingCode::MEMBER_WAITING];
/// The findings that the row of a member that cannot start stands for.
const OBSTACLES: [FindingCode; 4] = [
    FindingCode::RESTART_LOOP,
    FindingCode::CERT_FILE_INVALID,
    FindingCode::SETTING_INVALID,
    FindingCode::UNIT_CHANGED,
];
/// The findings that can wait until the end of an outage, whatever their severity.
const CAN_WAIT: [FindingCode; 5] = [
    FindingCode::VERSION_FAULTY,
    FindingCode::VERSION_UNSUPPORTED,
    FindingCode::UPGRADE_BLOCKED,
    FindingCode::CLIENT_PORT_OPEN,
    FindingCode::TRAFFIC_UNENCRYPTED,
];
/// The warnings that are shown in full even in an outage.
const ABOUT_OUTAGES: [FindingCode; 5] = [
    FindingCode::REVISION_LOST,
    FindingCode::POD_NOT_MEMBER,
    FindingCode::REPAIR_BLOCKED,
    FindingCode::CHANGE_LEFTOVER,
    FindingCode::SETTINGS_UNFIT,
];
/// The errors that matter more than why a cluster is slow.
const BEFORE_LOAD: [FindingCode; 5] = [
    FindingCode::REVISION_LOST,
    FindingCode::FOREIGN_CLUSTER,
    FindingCode::DATA_DIFFERS,
    FindingCode::DATABASE_DELETED,
    FindingCode::PEER_LINK_DOWN,
];
/// The findings that have an answer of their own, besides those of an outage.
const DISRUPTIONS: [FindingCode; 6] = [
    FindingCode::SUPERVISOR_UNHEALTHY,
    FindingCode::SECOND_CLUSTER,
    FindingCode::ALARM_RAISED,
    FindingCode::ORPHAN_ALARM,
    FindingCode::RESTART_LOOP,
    FindingCode::POD_NOT_MEMBER,
];
/// The findings about load that name no cause.
const SIGNS_OF_LOAD: [FindingCode; 8] = [
    FindingCode::DB_NEAR_QUOTA,
    FindingCode::DB_FULL_SOON,
    FindingCode::MEMBER_LAGGING,
    FindingCode::HEARTBEATS_LATE,
    FindingCode::PROPOSALS_FAILING,
    FindingCode::REQUESTS_FAILING,
    FindingCode::CLIENTS_NEAR_LIMIT,
    FindingCode::MEMORY_SHORT,
];

const READ_OTHER_HOSTS: &str = "run `profile init`, and then `doctor`, which then also reads the other members' hosts";

/// Says in one sentence whether a cluster works.
pub(super) fn describe_cluster(name: &str, view: &ClusterView, quorum: &QuorumReport) -> String {
    let QuorumReport { voters, healthy_voters, tolerance, .. } = *quorum;
    if view.rejection().is_some() {
        return format!("{name} cannot be checked: it rejects the user.");
    }
    if view.accepts_writes() && !view.replaced_endpoints.is_empty() {
        return format!("{name} serves, but members of the cluster that it has replaced are running too.");
    }
    if view.members.iter().any(|member| describe_wrong_cluster(view, member).is_some()) {
        return format!("{name} responds, but not as the cluster that the profile describes.");
    }
    if view.has_second_cluster() {
        return format!("{name} is split into two clusters, and both accept writes.");
    }
    if let Some(alarm) = describe_alarm(name, view) {
        return alarm;
    }
    if healthy_voters == 0 {
        return describe_lost_quorum(name, view);
    }

    let margin = if voters == 1 {
        "it has a single voter".to_owned()
    } else if tolerance > 0 {
        format!("{healthy_voters} of {voters} voters serve, and it tolerates {}", format_count(tolerance, "failure"))
    } else if healthy_voters < voters {
        format!("{healthy_voters} of {voters} voters serve, and one more failure stops writes")
    } else {
        format!("{voters} voters serve, but one failure would stop all writes")
    };

    if !quorum.healthy {
        return format!("{name} is degraded: {margin}.");
    }
    match quorum.not_reached.len() {
        0 => format!("{name} is healthy: {margin}."),
        count => format!("{name} has a quorum, but this host does not reach {count} of its members."),
    }
}

fn describe_alarm(name: &str, view: &ClusterView) -> Option<String> {
    if let Some(alarm) = view.alarms.first()
        && view.leader().is_some()
    {
        return Some(format!("{name} has a {} alarm: writes fail.", alarm.kind.word().to_uppercase()));
    }
    None
}

fn describe_lost_quorum(name: &str, view: &ClusterView) -> String {
    let runs =
        |member: &&MemberView| member.known_status().is_some() || view.member_state(member) == MemberState::Waiting;
    let running = view.voters().filter(runs).count();
    let voters = view.voters().count();
    let needed = view.quorum_size();
    let is_down = view.diagnosis.as_ref().is_some_and(|diagnosis| diagnosis.is_down);
    let all_respond = view.voters().all(|member| member.known_status().is_some());
    let is_down_despite_majority = is_down && running >= needed;
    let sees_too_few = view.statuses().next().is_some() && view.has_too_few_running();

    if all_respond || is_down_despite_majority {
        format!("{name} has no quorum, although {running} of {voters} voters run: writes fail.")
    } else if is_down && voters == 1 {
        format!("{name} is down: reads and writes fail.")
    } else if is_down || sees_too_few {
        format!("{name} has no quorum: writes fail. {running} of {voters} voters run; {needed} are needed.")
    } else {
        format!("{name} has no quorum that this host can reach: its writes fail.")
    }
}

/// Returns the screen of `health`.
pub(super) fn explain_health(name: &str, facts: &ClusterFacts, findings: &[ClusterFinding]) -> ResultScreen {
    let view = &facts.view;
    let has_fault = |member: &MemberView| {
        !matches!(assess_with_findings(view, member, findings), MemberVerdict::Healthy | MemberVerdict::NotReached)
    };
    let mut quorum = QuorumReport::from_view(view);
    quorum.healthy = !view.members.iter().any(has_fault);

    let screen = ResultScreen::new(describe_cluster(name, view, &quorum));
    if quorum.healthy && quorum.not_reached.is_empty() {
        return screen.with_part(ScreenPart::Columns(&[]));
    }

    let mut members: Vec<_> = facts.each_member().collect();
    members.sort_by_key(|(member, _)| !has_fault(member));
    let items = members.into_iter().map(|(member, known)| describe_member(view, member, known, findings));
    let faulty: Vec<_> = view.members.iter().filter(|member| has_fault(member)).collect();
    screen.with_items(shorten_repeated(items.collect())).with_next(choose_next_step(view, &faulty, findings))
}

/// Lists the causes of a member's state. That it waits for a quorum is only a consequence.
fn list_own_causes<'f>(member: &MemberView, findings: &'f [ClusterFinding]) -> Vec<&'f ClusterFinding> {
    list_causes(member, findings).into_iter().filter(|cause| cause.code != FindingCode::MEMBER_WAITING).collect()
}

/// Returns the row of a member: its role if it is healthy, and otherwise the causes, followed by its present state.
fn describe_member(
    view: &ClusterView,
    member: &MemberView,
    known: &MemberFacts,
    findings: &[ClusterFinding],
) -> ScreenItem {
    let name = member.member.display_name();
    let verdict = assess_with_findings(view, member, findings);
    if verdict == MemberVerdict::Healthy {
        return ScreenItem::new(&[&name, verdict.word()], view.member_role(member).word());
    }

    let is_waiting = view.is_waiting_for_quorum(member) && !view.member_state(member).needs_new_data();
    let diagnosed = view.find_diagnosis(member).filter(|found| found.names_cause());
    let mut parts: Vec<_> = list_own_causes(member, findings).iter().map(|cause| cause.message.clone()).collect();
    // In these states, the diagnosis would only repeat the causes.
    let repeats_cause = !parts.is_empty()
        && diagnosed.is_some_and(|found| matches!(found.state, MemberState::Unstarted | MemberState::Diverged));

    if is_waiting {
        parts.push("it runs with its data, and waits for the others".to_owned());
    } else if !repeats_cause {
        if let Some(found) = diagnosed
            && !view.is_not_reached(member)
        {
            parts.push(found.reason.clone());
        } else if let Some(failure) = describe_failure(view, member) {
            parts.push(shorten_failure(member, &failure));
        }
    }

    if let Some(outage) = known.outage_beyond(diagnosed) {
        parts.push(outage.clone());
    }
    if parts.is_empty()
        && let Some(mismatch) = describe_wrong_cluster(view, member)
    {
        parts.push(mismatch);
    }

    let text = if parts.is_empty() { "it has no leader".to_owned() } else { parts.join("; ") };
    ScreenItem::new(&[&name, if is_waiting { "waiting" } else { verdict.word() }], text)
}

/// Replaces a long text by the name of an earlier member that has the same.
fn shorten_repeated(items: Vec<ScreenItem>) -> Vec<ScreenItem> {
    const SHORT: usize = 40;
    let mut shown: Vec<ScreenItem> = Vec::new();
    for mut item in items {
        let same = shown.iter().find(|earlier| earlier.text == item.text && item.text.len() > SHORT);
        if let Some(name) = same.and_then(|earlier| earlier.labels.first()) {
            item.text = format!("the same as {name}");
        }
        shown.push(item);
    }
    shown
}

/// Chooses the remedy that has to come first.
fn choose_next_step(view: &ClusterView, faulty: &[&MemberView], findings: &[ClusterFinding]) -> Option<String> {
    if let Some(steps) = view.find_host_steps() {
        return Some(steps);
    }

    let causes: Vec<_> = faulty.iter().flat_map(|member| list_own_causes(member, findings)).collect();
    // No restart helps before such a cause is removed, whereas an alarm waits for the members that are down.
    let do_all_serve = faulty.iter().all(|member| member.is_serving() || !member.member.has_started());
    if let Some(cause) = causes
        .iter()
        .find(|cause| cause.refusal.is_some() || cause.code == FindingCode::MANIFEST_PARKED || do_all_serve)
    {
        return Some(cause.remedy.clone());
    }

    if faulty.is_empty() {
        return None;
    }
    let find_finding = |code, id| findings.iter().find(|found| found.code == code && found.member_id == id);
    if let Some(found) = find_finding(FindingCode::NO_QUORUM, None) {
        return Some(found.remedy.clone());
    }
    if let [only] = faulty
        && let Some(found) = find_finding(FindingCode::MEMBER_UNHEALTHY, Some(only.member.id))
    {
        return Some(found.remedy.clone());
    }
    Some(view.suggest_recovery(None))
}

/// Returns the screen of `doctor`. The findings are sorted; `shows_all` gives those for information in full.
pub(super) fn explain_findings(
    name: &str,
    facts: Option<&ClusterFacts>,
    findings: &[ClusterFinding],
    shows_all: bool,
) -> ResultScreen {
    let has_outage =
        findings.iter().any(|found| OUTAGE.contains(&found.code) || found.code == FindingCode::SECOND_CLUSTER);
    let outage = if has_outage { facts } else { None };

    // During an outage, the screen of `health` comes first, and what it explains is not listed again.
    let mut explained: Vec<&ClusterFinding> = Vec::new();
    let mut screen = ResultScreen::default();
    if let Some(facts) = outage {
        screen = explain_health(name, facts, findings);
        explained = list_explained(&facts.view, findings, screen.next.as_ref());
    }

    let failing = describe_symptom(name, findings);
    let is_urgent = outage.is_some() || failing.is_some();
    let lacks_quorum = findings.iter().any(|found| found.code == FindingCode::NO_QUORUM);

    let remaining = findings.iter().filter(|found| !explained.contains(found));
    let FindingGroups { shown, minor, unchecked } = Triage { is_urgent, shows_all }.group_findings(remaining);

    let members = facts.map_or(0, |facts| facts.members.len());
    let rows = build_rows(shown, members);
    if outage.is_none() {
        screen.answer = if lacks_quorum {
            format!("No member of {name} responds to this host.")
        } else if let Some(facts) = facts
            && let Some(alarm) = describe_alarm(name, &facts.view)
        {
            alarm
        } else if let Some(answer) = failing {
            answer
        } else if let Some(answer) = describe_cause(name, findings) {
            answer
        } else if let Some(problems) = count_problems(&rows) {
            format!("{name} has {problems}.")
        } else {
            format!("{name} is healthy: no problems found in {}.", format_count(members, "member"))
        };
    }

    let first_error = rows.iter().find(|row| row.severity == Severity::Error && !row.remedy.is_empty());
    screen.next = screen.next.or_else(|| Some(first_error?.remedy.clone()));
    screen = screen.with_problems(list_problems(rows.into_iter().map(|row| Finding {
        member: row.member,
        ..Finding::new(row.severity, row.code.word(), row.message, row.remedy)
    })));

    if !minor.is_empty() {
        let title = if is_urgent { "Less urgent" } else { "For information" };
        screen = screen.with_part(ScreenPart::Abridged(format!("{title}: {}", minor.join(", "))));
    }
    if !unchecked.is_empty() && !lacks_quorum {
        screen = screen.with_part(ScreenPart::Abridged(format!("Not checked: {}", unchecked.join(", "))));
    }
    screen
}

fn comes_before_load(found: &ClusterFinding) -> bool {
    let is_grave = found.severity == Severity::Error && BEFORE_LOAD.contains(&found.code);
    is_grave || OUTAGE.contains(&found.code) || DISRUPTIONS.contains(&found.code)
}

/// Says in one sentence why a cluster is slow, unless it has a worse problem.
pub(super) fn describe_cause(name: &str, findings: &[ClusterFinding]) -> Option<String> {
    if findings.iter().any(comes_before_load) {
        return None;
    }

    let (_, cause) = find_main_cause(findings)?;
    Some(format!("{name} {}.", cause.summary))
}

/// Selects the warnings and errors about outages and load, the most severe first.
pub(super) fn select_load_findings(findings: &[ClusterFinding]) -> Vec<&ClusterFinding> {
    let is_relevant = |found: &&ClusterFinding| {
        found.cause.is_some() || SIGNS_OF_LOAD.contains(&found.code) || comes_before_load(found)
    };
    let mut selected: Vec<_> =
        findings.iter().filter(|found| found.severity != Severity::Info).filter(is_relevant).collect();
    selected.sort_by_key(|found| (Reverse(found.severity), found.code));
    selected
}

/// Returns the answer of `top` and its next step. An outage is explained as by `doctor`.
pub(super) fn explain_load(name: &str, facts: Option<&ClusterFacts>, findings: &[ClusterFinding]) -> ResultScreen {
    let Some(facts) = facts else { return explain_findings(name, None, findings, false) };
    let selected: Vec<_> = select_load_findings(findings).into_iter().cloned().collect();

    if let Some(answer) = describe_cause(name, &selected) {
        let remedy = find_main_cause(&selected).map(|(found, _)| found.remedy.clone());
        return ResultScreen::new(answer).with_next(remedy);
    }
    if !selected.is_empty() {
        return explain_findings(name, Some(facts), &selected, false);
    }

    if facts.members.iter().all(|known| known.both_metrics().is_some()) {
        ResultScreen::new(format!("{name} shows no sign of overload."))
    } else {
        ResultScreen::new(format!("{name} shows no sign of overload, but not all members were measured."))
    }
}

/// The circumstances that decide how much room a finding gets on the screen of `doctor`.
struct Triage {
    /// True during an outage, or while processes keep ending.
    is_urgent: bool,
    shows_all: bool,
}

#[derive(Default)]
struct FindingGroups {
    /// The findings that are shown in full.
    shown: Vec<ClusterFinding>,
    /// The codes of the findings that are only named.
    minor: Vec<&'static str>,
    /// The subjects that could not be checked.
    unchecked: Vec<&'static str>,
}

impl Triage {
    fn group_findings<'f>(&self, findings: impl Iterator<Item = &'f ClusterFinding>) -> FindingGroups {
        let mut groups = FindingGroups::default();
        for finding in findings {
            if let Some(subject) = finding.unchecked {
                groups.unchecked.push(subject);
            } else if self.is_minor(finding) && !self.shows_all {
                groups.minor.push(finding.code.word());
            } else {
                groups.shown.push(finding.clone());
            }
        }

        groups.minor.dedup();
        groups.unchecked.dedup();
        groups
    }

    fn is_minor(&self, finding: &ClusterFinding) -> bool {
        if self.is_urgent && CAN_WAIT.contains(&finding.code) {
            return true;
        }

        match finding.severity {
            Severity::Error => false,
            Severity::Warning => self.is_urgent && !ABOUT_OUTAGES.contains(&finding.code),
            Severity::Info => true,
        }
    }
}

/// Puts `profile init` before the repair of a discovered cluster, because no change runs without a profile.
pub(super) fn add_profile_step(
    ctx: &CallContext<'_>,
    facts: Option<&ClusterFacts>,
    mut screen: ResultScreen,
) -> ResultScreen {
    let discovered = ctx.require_settings().ok().filter(|profile| profile.has_discovered_host());
    let Some((facts, hosts)) = facts.zip(discovered.and_then(|profile| profile.read_only_hosts.as_ref())) else {
        return screen;
    };
    let view = &facts.view;
    let needs_repair = !QuorumReport::from_view(view).healthy || !view.alarms.is_empty();

    // Any step would be chosen without the hosts that matter.
    let is_unread = |member: &MemberView| {
        let is_concerned = !member.is_serving() && (needs_repair || screen.next.is_some());
        is_concerned && !hosts.members.contains_key(&member.member.name)
    };
    let is_alone = view.members.iter().any(|member| describe_wrong_cluster(view, member).is_some());
    if is_alone || view.members.iter().any(is_unread) {
        screen.next = Some(READ_OTHER_HOSTS.to_owned());
        return screen;
    }
    if !needs_repair {
        return screen;
    }

    let next = screen.next.take().unwrap_or_else(|| "follow the remedies".to_owned());
    screen.next = Some(format!("run `profile init`, because repairs need a profile; then {next}"));
    screen
}

/// Lists the findings that the screen of `health` stands for. `next` is its next step.
fn list_explained<'f>(
    view: &ClusterView,
    findings: &'f [ClusterFinding],
    next: Option<&String>,
) -> Vec<&'f ClusterFinding> {
    let is_outage = |found: &&ClusterFinding| OUTAGE.contains(&found.code) || found.code == FindingCode::NO_TOLERANCE;
    let mut explained: Vec<_> = findings.iter().filter(is_outage).collect();

    for member in &view.members {
        if assess_with_findings(view, member, findings) == MemberVerdict::Healthy {
            continue;
        }

        // A cause with another remedy keeps its own lines.
        explained.extend(list_causes(member, findings).into_iter().filter(|cause| Some(&cause.remedy) == next));

        let own = findings.iter().filter(|found| found.member_id == Some(member.member.id));
        let has_problem = view.find_diagnosis(member).is_some_and(|advice| advice.has_supervisor_problem);
        if view.member_state(member).is_blocked() {
            explained.extend(own.filter(|found| OBSTACLES.contains(&found.code)));
        } else if has_problem && !view.is_waiting_for_quorum(member) && !view.is_not_reached(member) {
            explained.extend(own.filter(|found| found.code == FindingCode::RESTART_LOOP));
        }
    }
    explained
}

/// Returns the answer for a cluster that fails clients, although all of its members may be serving.
fn describe_symptom(name: &str, findings: &[ClusterFinding]) -> Option<String> {
    let loops = findings.iter().filter(|found| found.code == FindingCode::RESTART_LOOP);
    let members: Vec<_> = loops.filter_map(|found| found.member.clone()).collect();
    if !members.is_empty() {
        return Some(format!("{name} is unstable: etcd keeps restarting on {}.", join_with_and(&members)));
    }

    if let Some(found) = findings.iter().find(|found| found.code == FindingCode::SUPERVISOR_UNHEALTHY) {
        return Some(format!("{name} serves, but counts as unhealthy on {}.", found.member.as_deref()?));
    }

    let is_closed =
        |found: &&ClusterFinding| (found.code, found.severity) == (FindingCode::URL_ONLY_LOCAL, Severity::Error);
    let closed: Vec<_> = findings.iter().filter(is_closed).filter_map(|found| found.member.clone()).collect();
    if !closed.is_empty() {
        return Some(format!("{name} serves, but clients on other hosts do not reach {}.", join_with_and(&closed)));
    }

    let has_outsiders = findings.iter().any(|found| found.code == FindingCode::POD_NOT_MEMBER);
    if has_outsiders { Some(format!("{name} is degraded: not all of its pods are members.")) } else { None }
}

fn count_problems(rows: &[DoctorRow]) -> Option<String> {
    let mut counts = Vec::new();
    for severity in [Severity::Error, Severity::Warning] {
        let count = rows.iter().filter(|row| row.severity == severity).count();
        if count > 0 {
            counts.push(format_count(count, severity.word()));
        }
    }

    if counts.is_empty() { None } else { Some(join_with_and(&counts)) }
}

/// Lists findings as the problems of a screen. Those that differ only in their member become one.
pub(super) fn list_problems<'f>(findings: impl Iterator<Item = Finding<&'f str>>) -> Vec<(ScreenItem, String)> {
    let mut groups: Vec<(Finding<&str>, Vec<String>)> = Vec::new();
    for mut found in findings {
        let member = found.member.take();
        match groups.iter_mut().find(|(known, _)| *known == found) {
            Some((_, members)) => members.extend(member),
            None => groups.push((found, Vec::from_iter(member))),
        }
    }

    let mut problems = Vec::new();
    for (found, members) in groups {
        let place = if members.is_empty() { String::new() } else { format!(" on {}", members.join(", ")) };
        let text = format!("{}{place}: {}", found.code, found.message);
        problems.push((ScreenItem::new(&[found.severity.word()], text), found.remedy));
    }
    problems
}
