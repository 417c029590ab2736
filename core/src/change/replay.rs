//! Changes and faults on a recording. They apply to the replay as the planner predicts them, and never to the file.

use std::time::Duration;

use super::ChangePlan;
use super::actions::start_member::build_start_config;
use super::actions::{Action, AddMember, ChangeAction, RestartMember, StartMember, StopMember};
use super::hosts::HostClosures;
use super::report::{ChangeReport, QuorumReport, StepReport};
use crate::context::{CallContext, NotRecorded};
use crate::error::Result;
use crate::event::StepOutcome;
use crate::id::MemberId;
use crate::member::{Member, MemberRef};
use crate::observe::diagnosis::facts::{MemberFacts, PeerPort};
use crate::observe::refusal::RefusalCode;
use crate::observe::replay::{Recording, Replay};
use crate::observe::view::{ClusterView, MemberFailure, MemberView, PeerEvidence};
use crate::rpc::{Alarm, AlarmKind, StatusResponse};
use crate::units::{ByteSize, escape_word};
use crate::value::Value;

impl Recording {
    /// Applies a step as the planner predicts it. Predictions omit elections.
    fn apply_step(&mut self, action: &ChangeAction) {
        let mut view = self.to_view();
        view.simulate_step(action);
        let is_target = |m: &&MemberView| action.host_name() == Some(&m.member.name);
        let started =
            view.members.iter().find(is_target).filter(|_| action.traits().starts_process).map(|m| m.member.id);
        if let Some(id) = started {
            self.start_without_leader(&mut view, id);
        }
        self.replace_view(view);
    }

    /// Lets a member respond while there is no leader, and elects one if enough voters run.
    fn start_without_leader(&self, view: &mut ClusterView, id: MemberId) {
        let former = self.former.iter().rev().filter_map(|(member, _)| member.known_status());
        let Some(status) = view.statuses().chain(former).next().cloned().filter(|_| !view.confirmed) else { return };
        if let Some(m) = view.get_mut(id) {
            m.status = Some(Ok(StatusResponse { member_id: id, is_learner: m.member.is_learner, ..status }));
            m.serializable = Some(Ok(()));
        }
        let running: Vec<_> = view.voters().filter(|m| m.known_status().is_some()).map(|m| m.member.id).collect();
        set_leader(view, running.first().copied().filter(|_| running.len() >= view.quorum_size()));
    }

    /// Replaces the cluster, and fits the facts of its members to it.
    fn replace_view(&mut self, mut view: ClusterView) {
        if view.confirmed && view.working_voters() < view.quorum_size() {
            set_leader(&mut view, None);
        }
        let runs = |view: &ClusterView, id| view.get(id).is_some_and(|m| m.known_status().is_some());
        let has_ended = |m: &MemberView| {
            view.get(m.member.id).is_none() || (m.known_status().is_some() && !runs(&view, m.member.id))
        };
        let ended = self.facts.each_member().filter(|(member, _)| has_ended(member));
        self.former.extend(ended.map(|(member, known)| (member.clone(), known.clone())));
        view.members.sort_by(|a, b| a.member.compare_by_name(&b.member));
        let ids: Vec<_> = view.members.iter().map(|m| m.member.id).collect();
        let started: Vec<_> = ids.iter().filter(|id| runs(&view, **id) && !runs(&self.facts.view, **id)).collect();
        let mut members: Vec<_> = view.members.iter_mut().map(|member| self.derive_facts(member)).collect();
        for known in &mut members {
            let is_new = started.contains(&&known.id);
            let linked = ids.iter().filter(|id| is_new || started.contains(id));
            linked.for_each(|id| known.metrics.iter_mut().flatten().for_each(|metrics| metrics.add_link(*id)));
        }
        (self.hosts, self.facts.members) = (view.hosting.clone(), members);
        (self.facts.later, self.facts.view) = (Some(view.clone()), view);
    }

    /// Returns the facts of a member after a change. One that starts has the host and the addresses of the last one
    /// with its name.
    fn derive_facts(&self, member: &mut MemberView) -> MemberFacts {
        let unknown = MemberFacts::unknown(member.member.id, "the member does not respond");
        let before = self.facts.each_member().find(|(m, _)| m.member.id == member.member.id);
        let Some((before, known)) = before else { return unknown };
        match (before.known_status(), member.known_status()) {
            (Some(_), None) => {
                member.latency = None;
                MemberFacts { metrics: unknown.metrics, lists: unknown.lists, ..known.clone() }
            }
            (None, Some(_)) => {
                let is_namesake =
                    |(m, _): &&(MemberView, _)| !before.member.has_started() && m.member.name == member.member.name;
                let (origin, known) =
                    self.former.iter().rfind(is_namesake).map_or((before, known), |(m, known)| (m, known));
                member.member.client_urls.clone_from(&origin.member.client_urls);
                (member.endpoint, member.evidence) = (origin.endpoint.clone(), PeerEvidence::None);
                let all = self.facts.members.iter().chain(self.former.iter().map(|(_, known)| known));
                let metrics =
                    all.into_iter().find(|other| other.both_metrics().is_some()).map(|other| other.metrics.clone());
                MemberFacts {
                    metrics: metrics.unwrap_or(unknown.metrics.clone()),
                    settings: known.settings.clone(),
                    knows_all_settings: known.knows_all_settings,
                    client_port: known.client_port.clone(),
                    peer_port: known.peer_port.clone().filter(|port| !matches!(port, PeerPort::Failed(_))),
                    machine: known.machine.clone(),
                    ..unknown
                }
            }
            _ => known.clone(),
        }
    }
}

/// Sets what the running members report with this leader, or without a quorum.
fn set_leader(view: &mut ClusterView, leader: Option<MemberId>) {
    view.confirmed = leader.is_some();
    view.statuses_mut().for_each(|status| status.leader = leader);
    let read = leader.map(drop).ok_or_else(|| MemberFailure::without_request("no_leader", "the member has no leader"));
    let voters = view.members.iter_mut().filter(|m| m.known_status().is_some() && !m.member.is_learner);
    voters.for_each(|voter| voter.linearizable = Some(read.clone()));
}

/// Returns the name under which the host check of a step is recorded, if the step has a member.
pub(crate) fn name_host_check(view: &ClusterView, action: &ChangeAction) -> Option<String> {
    let member = action.host_name().or_else(|| Some(&view.get(action.target_member()?)?.member.name))?;
    let defragments = matches!(action, ChangeAction::RestartMember(RestartMember { defragment: true, .. }));
    Some(format!("{}{} {member}", action.word(), if defragments { " defragment" } else { "" }))
}

impl Replay {
    /// Returns what the check of a step on its host has found, unless the user allows it.
    pub(crate) fn check_host(&self, view: &ClusterView, action: &ChangeAction, allow: &[RefusalCode]) -> Result<()> {
        let answer = name_host_check(view, action).and_then(|name| self.lock().answers.get(&name).cloned());
        let Some(Err(failure)) = answer else { return Ok(()) };
        let is_waived =
            allow.iter().any(|code| code.word() == failure.code) || view.find_reason_to_skip(action).is_some();
        if is_waived { Ok(()) } else { Err(failure.into()) }
    }

    /// Applies an approved plan, in place of the executor.
    ///
    /// # Errors
    /// A closure has failed.
    pub(super) fn apply_plan(
        &self,
        ctx: &CallContext<'_>,
        plan: &ChangePlan,
        before: &ClusterView,
        closures: HostClosures,
    ) -> Result<ChangeReport> {
        let mut report = ChangeReport::new(plan, before, None);
        self.lock().facts.view.inputs.access.clone_from(&before.inputs.access);
        for step in &plan.steps {
            let view = self.lock().to_view();
            let (outcome, detail) = match view.find_reason_to_skip(&step.action) {
                Some(reason) => (StepOutcome::Already, reason),
                None => (StepOutcome::Done, "predicted".to_owned()),
            };
            if ctx.simulated_runs.is_some() && outcome == StepOutcome::Done {
                let called = step.action.find_closure(closures, &view).map(|closure| closure.call(ctx)).transpose()?;
                if called.flatten().is_some() {
                    ctx.warn(format!(
                        "the closure has run no program for {}; the replay assumes that it has done its task",
                        step.action.word()
                    ));
                }
            }
            let mut recording = self.lock();
            if let ChangeAction::AddMember(AddMember { name, peer_urls, .. }) = &step.action
                && !plan.has_step(|it| it.starts_process)
            {
                recording.added.push((name.clone(), peer_urls.clone()));
            }
            recording.apply_step(&step.action);
            let view = &recording.facts.view;
            if let (ChangeAction::AddMember(added), Some(id)) = (&step.action, step.action.find_added_member(view)) {
                let start = build_start_config(&added.name, id, view);
                (report.member_id, report.start) = (Some(id), start.map(|start| Value::Record(start.to_record())));
            }
            report.steps.push(StepReport { detail, ..StepReport::new(step, before, outcome, Duration::ZERO) });
        }
        let mut recording = self.lock();
        if let Some(access) = recording.facts.view.inputs.access.take() {
            recording.store(super::access::USERS_AND_ROLES, Ok(access));
        }
        (report.executed, report.ok, report.after) = (true, true, QuorumReport::from_view(&recording.facts.view));
        report.member_id = report.member_id.or_else(|| plan.steps.last()?.action.target_member());
        let voters = report.describe_voters();
        Ok(ChangeReport { summary: format!("replay of {}: {voters}; nothing was sent", plan.operation), ..report })
    }
}

/// Faults that a test assumes. Each fails if no member of the recording has that name, ID or URL.
#[expect(clippy::missing_errors_doc, reason = "the errors are documented on the impl")]
impl Replay {
    fn select_member(&self, member: &str) -> Result<Member> {
        Ok(self.lock().facts.view.select_member(&MemberRef(member.to_owned()))?.member.clone())
    }

    pub fn stop_member(&self, member: &str) -> Result<()> {
        let (Member { id, name, .. }, mut recording) = (self.select_member(member)?, self.lock());
        let mut view = recording.to_view();
        StopMember { id, name }.predict(&mut view);
        recording.replace_view(view);
        Ok(())
    }

    /// Starts a member that was added and has not started. Returns whether there is one with this name.
    pub fn start_added(&self, wanted: &str) -> bool {
        let mut recording = self.lock();
        let started: Vec<_> = recording.added.extract_if(.., |(name, _)| wanted == name).collect();
        for (name, peer_urls) in started.iter().cloned() {
            recording.apply_step(&StartMember { name, peer_urls }.into());
        }
        !started.is_empty()
    }

    pub fn start_member(&self, member: &str) -> Result<()> {
        if self.start_added(member) {
            return Ok(());
        }
        let (Member { id, name, .. }, mut recording) = (self.select_member(member)?, self.lock());
        if name.is_empty() || (recording.facts.view.statuses().next().is_none() && recording.former.is_empty()) {
            return Err(NotRecorded(format!(
                "{} is never running in the recording, so its start cannot be simulated",
                escape_word(member)
            ))
            .into());
        }
        if !recording.facts.view.get(id).is_some_and(MemberView::is_serving) {
            recording.apply_step(&RestartMember { id, name, defragment: false }.into());
        }
        Ok(())
    }

    /// Stops the last voters, so that the cluster is one short of a quorum.
    pub fn break_quorum(&self) -> Result<()> {
        let view = self.lock().facts.view.clone();
        let working = view.voters().filter(|m| m.known_status().is_some() || view.is_not_reached(m));
        working.skip(view.quorum_size() - 1).try_for_each(|m| self.stop_member(&m.member.id.to_string()))
    }

    pub fn raise_alarm(&self, member: &str, kind: AlarmKind) -> Result<()> {
        let (Member { id: member_id, .. }, mut recording) = (self.select_member(member)?, self.lock());
        let mut view = recording.to_view();
        view.alarms.extend((!view.has_alarm(member_id, kind)).then_some(Alarm { member_id, kind }));
        recording.replace_view(view);
        Ok(())
    }

    /// Leaves no free space on the disks of a member. Only its host shows them.
    pub fn fill_disk(&self, member: &str) -> Result<()> {
        let (Member { id, name, .. }, mut recording) = (self.select_member(member)?, self.lock());
        let machine =
            recording.facts.members.iter_mut().find(|known| known.id == id).and_then(|known| known.machine.as_mut());
        let Some(Ok(machine)) = machine else {
            let problem = "disks are recorded only if the profile has `hosts`";
            return Err(NotRecorded(format!(
                "the recording has no disk information for {}: {problem}",
                escape_word(&name)
            ))
            .into());
        };
        machine.disks.iter_mut().for_each(|disk| disk.available = 0);
        let message = format!("not enough space for the new data of {}: {} free", escape_word(&name), ByteSize(0));
        let failure = MemberFailure::without_request(RefusalCode::DiskFull.word(), &message);
        let failure = MemberFailure { help: Some("free disk space on the member's host".to_owned()), ..failure };
        for step in ["start_member", "defragment", "restart_member defragment"] {
            recording.answers.insert(format!("{step} {name}"), Err(failure.clone()));
        }
        Ok(())
    }
}
