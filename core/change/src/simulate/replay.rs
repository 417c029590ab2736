//! Changes on a recording. They apply to the replay as the planner predicts them, and never to the file.

use std::time::Duration;

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::event::StepOutcome;
use etcdsh_base::id::MemberId;
use etcdsh_base::value::Value;
use etcdsh_client::rpc::StatusResponse;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::{MemberFacts, PeerPort};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::replay::{Recording, Replay};
use etcdsh_observe::view::{ClusterView, MemberFailure, MemberView, PeerEvidence};

use crate::ChangePlan;
use crate::actions::restart_hook::SKIP_REASON;
use crate::actions::start_member::build_start_config;
use crate::actions::{AddMember, ChangeAction, RestartMember, find_reason_to_skip, simulate_step};
use crate::plan::hosts::HostClosures;
use crate::report::{ChangeReport, QuorumReport, StepReport};

/// Applies a step as the planner predicts it.
pub(crate) fn apply_step(recording: &mut Recording, action: &ChangeAction) {
    let mut view = recording.to_view();
    let former = recording.former.iter().rev().find_map(|(member, _)| member.known_status());
    simulate_with_election(&mut view, action, former);
    replace_view(recording, view);
}

/// Applies a step, with the loss or the return of the quorum. If no member responds, one that starts gets the `former`
/// status.
pub(crate) fn simulate_with_election(view: &mut ClusterView, action: &ChangeAction, former: Option<&StatusResponse>) {
    simulate_step(view, action);

    let target = view.members.iter().find(|listed| action.host_name() == Some(&listed.member.name));
    if let Some(id) = target.map(|listed| listed.member.id)
        && action.traits().starts_process
    {
        start_without_leader(view, id, former);
    }
    drop_leader_without_quorum(view);
}

/// Counts responses instead of reads, which not every observation makes.
fn drop_leader_without_quorum(view: &mut ClusterView) {
    let responding = view.voters().filter(|voter| voter.known_status().is_some() || view.is_not_reached(voter));
    if view.confirmed && responding.count() < view.quorum_size() {
        set_leader(view, None);
    }
}

/// Lets a member respond while there is no leader, and elects one if enough voters run.
fn start_without_leader(view: &mut ClusterView, id: MemberId, former: Option<&StatusResponse>) {
    if view.confirmed {
        return;
    }

    let Some(status) = view.statuses().next().or(former).cloned() else { return };
    if let Some(started) = view.get_mut(id) {
        started.status = Some(Ok(StatusResponse { member_id: id, is_learner: started.member.is_learner, ..status }));
        started.serializable = Some(Ok(()));
    }

    let running: Vec<_> =
        view.voters().filter(|voter| voter.known_status().is_some()).map(|voter| voter.member.id).collect();
    let leader = if running.len() >= view.quorum_size() { running.first().copied() } else { None };
    set_leader(view, leader);
}

/// Replaces the cluster, and fits the facts of its members to it.
pub(crate) fn replace_view(recording: &mut Recording, mut view: ClusterView) {
    if view.confirmed && view.working_voters() < view.quorum_size() {
        set_leader(&mut view, None);
    }

    let runs = |view: &ClusterView, id| view.get(id).is_some_and(|member| member.known_status().is_some());
    let has_ended = |listed: &MemberView| {
        let has_stopped = listed.known_status().is_some() && !runs(&view, listed.member.id);
        view.get(listed.member.id).is_none() || has_stopped
    };
    let ended = recording.facts.each_member().filter(|(member, _)| has_ended(member));
    recording.former.extend(ended.map(|(member, known)| (member.clone(), known.clone())));

    view.members.sort_by(|one, other| one.member.compare_by_name(&other.member));
    let ids: Vec<_> = view.members.iter().map(|listed| listed.member.id).collect();
    let started: Vec<_> = ids.iter().filter(|id| runs(&view, **id) && !runs(&recording.facts.view, **id)).collect();
    let mut members: Vec<_> = view.members.iter_mut().map(|member| derive_facts(recording, member)).collect();

    // A member that has started is connected to all others, in both directions.
    for known in &mut members {
        let is_new = started.contains(&&known.id);
        for id in ids.iter().filter(|id| is_new || started.contains(id)) {
            for metrics in known.metrics.iter_mut().flatten() {
                metrics.add_link(*id);
            }
        }
    }

    recording.hosts = view.hosting.clone();
    recording.facts.members = members;
    recording.facts.later = Some(view.clone());
    recording.facts.view = view;
}

/// Returns the facts of a member after a change. One that starts has the host and the addresses of the last one
/// with its name.
fn derive_facts(recording: &Recording, member: &mut MemberView) -> MemberFacts {
    let unknown = MemberFacts::unknown(member.member.id, "the member does not respond");
    let before = recording.facts.each_member().find(|(recorded, _)| recorded.member.id == member.member.id);
    let Some((before, known)) = before else { return unknown };

    match (before.known_status(), member.known_status()) {
        (Some(_), None) => {
            member.latency = None;
            MemberFacts { metrics: unknown.metrics, lists: unknown.lists, ..known.clone() }
        }
        (None, Some(_)) => {
            let is_namesake = |(former, _): &&(MemberView, _)| {
                !before.member.has_started() && former.member.name == member.member.name
            };
            let (origin, known) = match recording.former.iter().rfind(is_namesake) {
                Some((namesake, facts)) => (namesake, facts),
                None => (before, known),
            };
            member.member.client_urls.clone_from(&origin.member.client_urls);
            member.endpoint.clone_from(&origin.endpoint);
            member.evidence = PeerEvidence::None;

            let all = recording.facts.members.iter().chain(recording.former.iter().map(|(_, known)| known));
            let metrics =
                all.into_iter().find(|other| other.both_metrics().is_some()).map(|other| other.metrics.clone());
            MemberFacts {
                metrics: metrics.unwrap_or(unknown.metrics.clone()),
                settings: known.settings.clone(),
                knows_all_settings: known.knows_all_settings,
                client_port: known.client_port.clone(),
                peer_port: known.peer_port.clone().filter(|port| !matches!(port, PeerPort::Failed(_))),
                machine: known.machine.clone(),
                tls: known.tls.clone(),
                ..unknown
            }
        }
        _ => known.clone(),
    }
}

/// Sets what the running members report with this leader, or without a quorum.
fn set_leader(view: &mut ClusterView, leader: Option<MemberId>) {
    view.confirmed = leader.is_some();
    for status in view.statuses_mut() {
        status.leader = leader;
    }

    let read = match leader {
        Some(_) => Ok(()),
        None => Err(MemberFailure::without_request(codes::NO_LEADER, "the member has no leader")),
    };
    let voters = view.members.iter_mut().filter(|listed| listed.known_status().is_some() && !listed.member.is_learner);
    for voter in voters {
        voter.linearizable = Some(read.clone());
    }
}

/// Returns the name under which the host check of a step is recorded, if the step has a member.
pub fn name_host_check(view: &ClusterView, action: &ChangeAction) -> Option<String> {
    let member = action.host_name().or_else(|| Some(&view.get(action.target_member()?)?.member.name))?;
    let defragments = matches!(action, ChangeAction::RestartMember(RestartMember { defragment: true, .. }));
    Some(format!("{}{} {member}", action.word(), if defragments { " defragment" } else { "" }))
}

/// Returns what the check of a step on its host has found, unless the user allows it.
pub(crate) fn check_host(
    replay: &Replay,
    view: &ClusterView,
    action: &ChangeAction,
    allow: &[RefusalCode],
) -> Result<()> {
    // A start with existing data has the same word as that of a new member, whose checks the recording has.
    if matches!(action, ChangeAction::WithoutQuorum(_)) {
        return Ok(());
    }

    let answer = name_host_check(view, action).and_then(|name| replay.lock().answers.get(&name).cloned());
    let Some(Err(failure)) = answer else { return Ok(()) };
    let is_waived = allow.iter().any(|code| code.word() == failure.code) || find_reason_to_skip(view, action).is_some();
    if is_waived { Ok(()) } else { Err(failure.into()) }
}

/// Applies an approved plan, in place of the executor.
///
/// # Errors
/// A closure has failed.
pub(crate) fn apply_plan(
    replay: &Replay,
    ctx: &CallContext<'_>,
    plan: &ChangePlan,
    before: &ClusterView,
    closures: HostClosures,
) -> Result<ChangeReport> {
    let mut report = ChangeReport::new(plan, before, None);
    replay.lock().facts.view.inputs.access.clone_from(&before.inputs.access);

    // The member that a hook has skipped. Its remaining steps are not applied.
    let mut skipped = None;
    for step in &plan.steps {
        if skipped.is_some() && step.action.rolled_member() == skipped {
            let row = StepReport::new(step, before, StepOutcome::Already, Duration::ZERO);
            report.add_step(StepReport { detail: SKIP_REASON.to_owned(), ..row }, step.action.traits());
            continue;
        }

        let view = replay.lock().to_view();
        let (outcome, detail) = match find_reason_to_skip(&view, &step.action) {
            Some(reason) => (StepOutcome::Already, reason),
            None => (StepOutcome::Done, "predicted".to_owned()),
        };

        if ctx.simulated_runs.is_some() && outcome == StepOutcome::Done {
            if closures.hooks.call(ctx, &step.action, &view)? {
                skipped = step.action.target_member();
            }
            if let Some(closure) = step.action.find_closure(closures, &view)
                && closure.call(ctx)?.is_some()
            {
                ctx.warn(format!(
                    "the closure has run no program for {}; the replay assumes that it has done its task",
                    step.action.word()
                ));
            }
        }

        let mut recording = replay.lock();
        if let ChangeAction::AddMember(AddMember { name, peer_urls, .. }) = &step.action
            && !plan.has_step(|traits| traits.starts_process)
        {
            recording.added.push((name.clone(), peer_urls.clone()));
        }
        apply_step(&mut recording, &step.action);

        let view = &recording.facts.view;
        if let ChangeAction::AddMember(added) = &step.action
            && let Some(id) = step.action.find_added_member(view)
        {
            let start = build_start_config(&added.name, id, view);
            report.member_id = Some(id);
            report.start = start.map(|start| Value::Record(start.to_record()));
        }
        report.add_step(
            StepReport { detail, ..StepReport::new(step, before, outcome, Duration::ZERO) },
            step.action.traits(),
        );
    }

    let mut recording = replay.lock();
    if let Some(access) = recording.facts.view.inputs.access.take() {
        recording.store(crate::plan::access::USERS_AND_ROLES, Ok(access));
    }

    report.executed = true;
    report.ok = true;
    report.after = QuorumReport::from_view(&recording.facts.view);
    report.member_id = report.member_id.or_else(|| plan.steps.last()?.action.target_member());
    let voters = report.describe_voters();
    Ok(ChangeReport { summary: format!("replay of {}: {voters}; nothing was sent", plan.operation), ..report })
}
