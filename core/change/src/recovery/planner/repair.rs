//! Plans the starts and the replacements, which keep the cluster and its ID.
//!
//! A repair needs a quorum, or stopped members whose start gives one. It first stops what would do harm, then starts
//! the members with intact data, and then replaces the others one at a time:
//!
//! | a member of the list that | is |
//! | --- | --- |
//! | serves, or waits for a quorum | left running |
//! | is stopped or frozen, with intact data | started; a frozen one is stopped first |
//! | needs new data | stopped, removed, archived, added as a learner, started and promoted |
//! | is *failing*: it serves from a corrupt database | replaced too, but stopped only after its removal, which needs its vote |
//! | was added as a voter, but has never run | started in its place in the list |
//! | was declared lost | removed |
//! | cannot start, has no host, or awaits its disk | left alone |
//!
//! A host outside the list joins only on request, or if it seems to be a missing voter; see `is_replaced`.
//!
//! Three rules protect the data:
//!
//! - **No quorum forms without the newest writes.** The member that has them starts in the first group. If it cannot
//!   start, the plan is refused.
//! - **No new member copies doubtful data.** The hashes are compared before a member joins. No member is removed or
//!   replaced while the serving members may differ.
//! - **No member is removed that could not join again.** etcd adds no member while a voter is down or beside another
//!   learner, so the replacements wait until such a member is repaired.
//!
//! For example, five voters are down, and a quorum is three. `a` has the Raft log up to index 120, `b`, `c` and `d` up
//! to 100, and `e` has a corrupt WAL:
//!
//! ```text
//! start a, b, c      b, c and d could elect one of them, and lose entries 101 to 120. A quorum of these three
//!                    includes a, which votes for no shorter log.
//! start d            It catches up from a.
//! compare hashes     e will copy the leader's data.
//! save a snapshot, remove e, archive its data, add it as a learner, start it, promote it
//! ```
//!
//! The cluster is *cut off* if enough members run for a quorum and still have none, as in a network partition. A repair
//! then ends after the stops and the starts, and replaces no member. Those started may reach enough of the others.

use etcdsh_base::id::MemberId;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::DataOwner;
use etcdsh_observe::state::coverage::DiscardPurpose;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::states::{DiagnosedMember, MemberState};

use super::{Members, Planner, RecoveryPlan, explain_step};
use crate::ChangeAction;
use crate::actions::recover_cluster::RecoveryStep;
use crate::actions::{
    AddMember, ArchiveData, AwaitHealthy, CompareHashes, DisarmAlarm, MemberSelector, MoveLeader, PromoteMember,
    RemoveMember, SaveSnapshot, StartMember, WriteJoinWal,
};
use crate::recovery::refusal::RecoveryRefusal;

const COMPARISON_REASON: &str = "new members copy the leader's data, so it must agree with the others";

fn list_names(members: &[&DiagnosedMember<'_>]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}

fn find_id(member: &DiagnosedMember<'_>) -> Option<MemberId> {
    member.view.as_ref().map(|view| view.member.id)
}

fn is_among(member: &DiagnosedMember<'_>, all: &[&DiagnosedMember<'_>]) -> bool {
    all.iter().any(|other| other.at == member.at)
}

/// The order in which stopped members start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartOrder {
    Together,
    /// If those that are behind could form a quorum by themselves, the first ones are just enough for one, so that it
    /// cannot form without the best copy.
    BestFirst,
}

/// Whether a member that joins has a place in the member list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListEntry {
    Kept,
    Added,
}

impl<'d> Planner<'d> {
    pub(super) fn plan_repair(&self) -> RecoveryPlan<'d> {
        let mut plan = RecoveryPlan::default();
        let mut repaired = Vec::new();
        if self.has_quorum() || self.can_form_quorum() {
            if let Some(refusal) = self.refuse_without_best() {
                return refusal.into();
            }
            repaired = self.plan_repair_steps(&mut plan);
        }

        let concerned = self.select(|member| {
            member.view.is_some()
                || member.process == ProcessFact::Running
                || self.request.rejoin.contains(&member.name)
        });
        for member in concerned {
            if !is_among(member, &repaired) {
                plan.left_alone.push(member.at);
            }
        }
        plan
    }

    /// Adds the stops, the starts and the replacements. Returns the members that need nothing else afterwards.
    fn plan_repair_steps(&self, plan: &mut RecoveryPlan<'_>) -> Members<'d> {
        let stopped = self.select(|member| member.view.is_some() && self.may_start(member));
        let replaced = self.select(|member| self.is_replaced(member));
        let given_up = self.list_given_up();

        self.plan_leader_move(plan);
        self.plan_stops(plan, [replaced.clone(), stopped.clone(), given_up.clone()].concat());

        if self.is_cut_off() {
            self.plan_starts(plan, Vec::new(), stopped.clone(), StartOrder::Together);
            return [stopped, given_up].concat();
        }

        let has_quorum = self.has_quorum();
        let running = self.select(|member| {
            // A member that waits beside a quorum is cut off from it.
            let will_vote = !has_quorum && member.state == MemberState::Waiting;
            self.is_voting(member) || will_vote
        });
        let order = if has_quorum { StartOrder::Together } else { StartOrder::BestFirst };
        self.plan_starts(plan, running.clone(), stopped.clone(), order);

        let mut serving = [running, stopped].concat();
        serving.retain(|member| !self.is_failing(member));
        let joined = self.plan_replacements(plan, &serving, replaced);
        [serving, joined, given_up].concat()
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.count_voters(|member| self.is_voting(member)) >= self.quorum
    }

    /// The data on a mount point may be older than those that the member has acknowledged.
    fn may_start(&self, member: &DiagnosedMember<'_>) -> bool {
        member.state.can_start() && !self.awaits_disk(member)
    }

    /// Returns true if enough members run for a quorum, and still have none.
    fn is_cut_off(&self) -> bool {
        !self.has_quorum() && self.count_voters(|member| member.state == MemberState::Waiting) >= self.quorum
    }

    /// Returns true if the start of the stopped members can give a quorum.
    fn can_form_quorum(&self) -> bool {
        if !self.is_cut_off() {
            let can_run = |member: &DiagnosedMember<'_>| member.state.can_run() && !self.awaits_disk(member);
            return self.count_voters(|member| self.is_voting(member) || can_run(member)) >= self.quorum;
        }

        // Only a start can show which of the running members another one reaches.
        let stopped = self.count_voters(|member| self.may_start(member));
        let reachable = self
            .count_voters(|member| member.state == MemberState::Waiting && !matches!(member.peer_port, Some(Err(_))));

        // The best copy may be the one that is cut off, so no quorum may be possible without its writes.
        let electable = self.list_electable();
        let behind = self.count_voters(|member| member.state.can_run() && !is_among(member, &electable));

        let keeps_best = behind < self.quorum || self.diagnosis.best.is_none();
        stopped > 0 && stopped + reachable >= self.quorum && keeps_best
    }

    /// Refuses to form a quorum that would discard the last writes of a member that cannot start.
    fn refuse_without_best(&self) -> Option<RecoveryRefusal<'d>> {
        let best = self.diagnosis.get(self.diagnosis.best)?;
        if self.has_quorum() || !best.state.is_blocked() {
            return None;
        }

        let others = self.select(|member| member.is_voter() && member.state.can_run());
        let next = others.into_iter().max_by_key(|member| member.copy.map(DataCopy::position))?;
        if let Some(next_copy) = next.copy
            && let Some(best_copy) = best.copy
            && next_copy.may_replace(best_copy, DiscardPurpose::Start)
        {
            return None;
        }
        Some(RecoveryRefusal::BestBlocked { best, next })
    }

    /// Returns true if the process of a member would do harm, or none of its work.
    fn must_stop(&self, member: &DiagnosedMember<'_>) -> bool {
        if member.state == MemberState::Frozen {
            return true;
        }

        let needs_wal = member.state == MemberState::Unstarted && self.joins_by_wal(member);
        let needs_other_files = member.state.needs_new_data() || self.has_bad_files(member) || needs_wal;
        member.may_run() && needs_other_files
    }

    fn joins_by_wal(&self, member: &DiagnosedMember<'_>) -> bool {
        self.diagnosis.evidence.view.hosting.joins_by_wal(&member.name)
    }

    /// Lists the hosts that stay outside, and run a cluster that this one has replaced, or beside which no quorum may
    /// be started.
    fn list_given_up(&self) -> Members<'d> {
        let others = if self.has_quorum() { Vec::new() } else { self.list_running_others() };
        self.select(|host| {
            let is_unwanted = host.is_superseded || is_among(host, &others);
            host.view.is_none() && is_unwanted && !self.is_replaced(host) && self.must_stop(host)
        })
    }

    fn plan_leader_move(&self, plan: &mut RecoveryPlan<'_>) {
        let leader = self.diagnosis.evidence.view.leader().map(|leader| leader.member.id);
        let failing = self.select(|member| self.is_failing(member));
        if !failing.iter().any(|member| find_id(member) == leader) {
            return;
        }

        let healthy = self.select(|member| member.is_voter() && member.state.is_serving());
        if let Some(to) = healthy.into_iter().find_map(find_id) {
            plan.add_step(
                MoveLeader { to, from: leader },
                "the leader would send its corrupt database to other members",
            );
        }
    }

    fn plan_stops(&self, plan: &mut RecoveryPlan<'_>, mut members: Members<'d>) {
        members.retain(|member| self.must_stop(member) && !self.is_failing(member));
        members.extend(self.list_frozen_lost());
        if !members.is_empty() {
            plan.add_step(RecoveryStep::fence(&members), explain_step(&members));
        }

        members.retain(|member| {
            member.state == MemberState::OtherCluster && member.copy().is_some_and(DataCopy::holds_nothing)
        });
        if !members.is_empty() {
            let check = RecoveryStep::CheckUnused { members: list_names(&members) };
            plan.add_step(check, "another cluster can receive writes until it is stopped");
        }
    }

    /// Returns true if a new member could copy wrong data from those that are `serving`.
    fn may_spread_wrong_data(&self, serving: &[&DiagnosedMember<'_>]) -> bool {
        let evidence = self.diagnosis.evidence;
        let voters = || serving.iter().filter(|member| member.is_voter());
        let all_agree = voters().all(|one| voters().all(|other| evidence.is_same(one.at, other.at) == Some(true)));
        let has_alarm = evidence.view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);

        // Without a host, a member that has diverged cannot be stopped.
        let unstoppable = self.select(|member| member.state == MemberState::Diverged && !member.has_host);
        (has_alarm && !all_agree) || !unstoppable.is_empty()
    }

    /// Refuses a replacement beside a quorum that rests on a comparison without a result. A plan that first starts
    /// members goes ahead: its step `compare_hashes` then has more voters to ask.
    pub(super) fn refuse_uncompared_replacement(&self, plan: &RecoveryPlan<'_>) -> Option<RecoveryRefusal<'d>> {
        let actions = || plan.steps.iter().map(|step| &step.action);
        if !actions().any(|action| matches!(action, ChangeAction::StartMember(_))) {
            return None;
        }

        let starts =
            actions().any(|action| matches!(action, ChangeAction::Recovery(RecoveryStep::StartWithData { .. })));
        if starts {
            return None;
        }
        if let Some(cause) = &self.diagnosis.evidence.comparison_failure {
            return Some(RecoveryRefusal::Uncompared(cause));
        }

        // With a source, the operator has chosen the data.
        if self.request.source.is_some() {
            return None;
        }
        let replaced = self.select(|member| self.is_replaced(member));
        let doubt = replaced.into_iter().find_map(|member| self.diagnosis.describe_unproven_quorum(member))?;
        Some(RecoveryRefusal::UnprovenQuorum(doubt))
    }

    /// Returns true if a member that is not replaced keeps etcd from adding another one.
    fn is_join_blocked(&self, serving: &[&DiagnosedMember<'_>], replaced: &[&DiagnosedMember<'_>]) -> bool {
        self.select(|member| !is_among(member, replaced)).into_iter().any(|member| {
            // etcd adds no member while a voter is down.
            let is_down = member.is_voter() && !is_among(member, serving);
            // It admits one learner, and whether another one is promoted or removed is the operator's decision.
            let is_learner = member.view.is_some() && !member.is_voter() && !self.is_joining_voter(member);
            is_down || is_learner
        })
    }

    /// Lists the members to remove, with the failing ones last.
    fn list_removed(&self, replaced: &[&'d DiagnosedMember<'d>]) -> Members<'d> {
        // A member that has never run keeps its place in the list, but only a new one may get a join WAL.
        let mut removed = replaced.to_vec();
        removed.retain(|member| {
            !member.is_unstarted()
                || member.owner.map(|owner| owner.member) == find_id(member)
                || self.joins_by_wal(member)
        });

        removed.extend(self.diagnosis.members.iter().filter(|member| self.is_lost(member)));
        removed.sort_by_key(|member| self.is_failing(member));
        removed
    }

    /// Removes the members with bad data and the lost ones, and lets the former join again. Returns those that do.
    fn plan_replacements(
        &self,
        plan: &mut RecoveryPlan<'_>,
        serving: &[&DiagnosedMember<'_>],
        mut replaced: Members<'d>,
    ) -> Members<'d> {
        if self.may_spread_wrong_data(serving) {
            return Vec::new();
        }

        if self.is_join_blocked(serving, &replaced) {
            replaced.clear();
        }

        let alarms: Vec<_> =
            self.diagnosis.evidence.view.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::Corrupt).collect();
        let failing: Members<'_> = replaced.iter().copied().filter(|member| self.is_failing(member)).collect();
        let needs_comparison = !replaced.is_empty() || !alarms.is_empty();
        // With a failing member, the comparison follows its removal.
        if needs_comparison && failing.is_empty() {
            plan.add_step(CompareHashes { all: false }, COMPARISON_REASON);
        }
        for alarm in alarms {
            plan.add_step(
                DisarmAlarm { id: alarm.member_id, kind: alarm.kind },
                "the members that are running have the same data",
            );
        }

        let removed = self.list_removed(&replaced);
        self.plan_removals(plan, &removed);
        if !failing.is_empty() {
            plan.add_step(RecoveryStep::fence(&failing), "the quorum no longer needs its vote");
            plan.add_step(CompareHashes { all: false }, COMPARISON_REASON);
        }

        // etcd admits one learner at a time, so one that has already joined is promoted first.
        for member in serving.iter().filter(|member| !member.is_voter() && self.is_joining_voter(member)) {
            self.plan_join(plan, member, ListEntry::Kept);
        }
        replaced.sort_by_key(|member| (!member.is_unstarted(), member.view.is_some() && !member.is_voter()));
        for member in &replaced {
            let entry = if is_among(member, &removed) { ListEntry::Added } else { ListEntry::Kept };
            self.plan_join(plan, member, entry);
        }
        replaced
    }

    fn plan_removals(&self, plan: &mut RecoveryPlan<'_>, members: &[&DiagnosedMember<'_>]) {
        if members.iter().any(|member| member.view.is_some()) {
            let failing = members.iter().copied().find(|member| self.is_failing(member));
            plan.add_step(
                SaveSnapshot { path: None, except: failing.and_then(find_id) },
                "keep a copy of the data before anything is removed",
            );
        }

        for member in members {
            let Some(id) = find_id(member) else { continue };
            plan.add_step(RemoveMember { id }, member.reason.clone());

            for alarm in &self.diagnosis.evidence.view.alarms {
                if alarm.member_id == id && alarm.kind != AlarmKind::Corrupt {
                    plan.add_step(DisarmAlarm { id, kind: alarm.kind }, "etcd keeps the alarms of removed members");
                }
            }
        }
    }

    /// Returns true if a member has files with which it cannot join.
    fn has_bad_files(&self, member: &DiagnosedMember<'_>) -> bool {
        match member.disk {
            // An unused database is no copy, but etcd would start with its member list and its applied index.
            Ok(None) => {
                self.diagnosis.evidence.view.host_data(&member.name).is_some_and(|owner| *owner != DataOwner::None)
            }
            _ => member.state.needs_new_data(),
        }
    }

    /// Returns true if a member gets an empty data directory, or has one and still has to join.
    fn is_replaced(&self, member: &DiagnosedMember<'_>) -> bool {
        if !member.has_host || self.awaits_disk(member) {
            return false;
        }

        let is_joining = self.request.joining.iter().any(|joining| joining.name == member.name);
        if member.view.is_some() {
            return match member.state {
                MemberState::Unstarted => is_joining || member.is_voter(),
                state => state.needs_new_data(),
            };
        }

        // A host outside the list joins only on request, with one exception. Clusters have an odd number of voters, so
        // an even number suggests that one is missing. If just one outsider runs, and has the data of a removed member,
        // it is taken for that voter.
        let running_outsiders = self.select(|host| host.view.is_none() && host.process == ProcessFact::Running);
        let is_voter_missing =
            self.diagnosis.evidence.view.voters().count().is_multiple_of(2) && running_outsiders.len() == 1;
        if is_voter_missing && member.state == MemberState::Removed && member.process == ProcessFact::Running {
            return true;
        }
        is_joining && member.state.needs_new_data()
    }

    /// Starts the stopped members, in one or two groups.
    fn plan_starts(
        &self,
        plan: &mut RecoveryPlan<'_>,
        mut running: Members<'d>,
        mut stopped: Members<'d>,
        order: StartOrder,
    ) {
        stopped.sort_by_key(|member| (!member.is_voter(), std::cmp::Reverse(member.copy.map(DataCopy::position))));
        let position =
            |member: &&DiagnosedMember<'_>| if member.is_voter() { member.copy.map(DataCopy::position) } else { None };
        let best = running.iter().chain(&stopped).map(position).max().flatten();

        // If those that are behind are a quorum, the first group has the best copies, and only as many others as a
        // quorum needs.
        let missing = self.quorum.saturating_sub(running.iter().filter(|member| member.is_voter()).count());
        let behind =
            running.iter().chain(&stopped).filter(|member| member.is_voter() && position(member) < best).count();
        let first_count = if order == StartOrder::Together || behind < self.quorum {
            stopped.len()
        } else {
            missing.max(stopped.iter().filter(|member| position(member) == best).count())
        };
        let later = stopped.split_off(first_count.min(stopped.len()));

        for group in [stopped, later].into_iter().filter(|group| !group.is_empty()) {
            running.extend(&group);
            let serving = running
                .iter()
                .filter(|member| member.state.can_run())
                .filter_map(|member| Some(member.view.as_ref()?.member.id));
            let start = RecoveryStep::StartWithData { members: list_names(&group), serving: serving.collect() };
            plan.add_step(start, explain_step(&group));
        }
    }

    fn plan_join(&self, plan: &mut RecoveryPlan<'_>, member: &DiagnosedMember<'_>, entry: ListEntry) {
        let joining = self.request.joining.iter().find(|joining| joining.name == member.name);
        let name = member.name.clone();
        let peer_urls = match (joining, &member.details.join_urls) {
            (Some(joining), _) => joining.peer_urls.clone(),
            (None, Some(urls)) if entry == ListEntry::Added => urls.clone(),
            (None, _) => member.peer_urls.clone(),
        };
        let who = MemberSelector::At { name: name.clone(), peer_urls: peer_urls.clone() };

        if self.has_bad_files(member) {
            let id = member.owner.map(|owner| owner.member);
            let cluster = member.find_other_cluster(self.diagnosis.evidence.view.cluster_id);
            let archive = ArchiveData { name: name.clone(), id, other_cluster: cluster };
            plan.add_step(archive, "a new member needs an empty data directory; the old one is archived");
        }

        if entry == ListEntry::Added {
            let add = AddMember { name: name.clone(), peer_urls: peer_urls.clone(), learner: true };
            plan.add_step(add, "a learner does not vote, so it cannot break quorum while it catches up");
            if self.joins_by_wal(member) {
                let versions =
                    self.diagnosis.members.iter().filter_map(|other| other.copy?.database.as_ref().ok()?.version);
                let write =
                    WriteJoinWal { name: name.clone(), peer_urls: peer_urls.clone(), stored_version: versions.max() };
                plan.add_step(write, WriteJoinWal::REASON);
            }
        }

        if !member.state.can_run() {
            plan.add_step(StartMember { name, peer_urls }, "the new member copies the data from the leader");
        }

        let should_vote = match joining {
            Some(joining) => joining.is_voter,
            None => member.is_voter() || member.view.is_none(),
        };
        let is_learner = entry == ListEntry::Added || !member.is_voter();
        if should_vote && is_learner {
            plan.add_step(PromoteMember { who: who.clone() }, "make the new member a voter when it has caught up");
        }
        plan.add_step(AwaitHealthy { who }, "confirm that the new member is healthy");
    }
}
