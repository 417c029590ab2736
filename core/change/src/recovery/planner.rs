//! Plans the least destructive way from a diagnosis back to health: start, replace, rebuild or restore. Everything here
//! is pure.

mod new_cluster;
mod own_procedure;
mod repair;

use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use itertools::Itertools;

use super::refusal::RecoveryRefusal;
use super::replicas::refuse_for_replicas;
pub use super::request::{
    BackupCopy, KnownHistory, KnownState, LoneMember, RecoveryRequest, RepairableDisk, ReplacedData,
};
use crate::actions::recover_cluster::RecoveryStep;
use crate::{ChangeAction, PlanStep};

/// Plans the recovery of a cluster. The first rule that applies decides, and a healthy cluster gets an empty plan.
pub fn plan_recovery<'d>(diagnosis: &'d ClusterDiagnosis<'d>, request: &'d RecoveryRequest) -> RecoveryPlan<'d> {
    let planner = Planner { diagnosis, request, quorum: diagnosis.evidence.view.quorum_size() };
    let rules: &[fn(&Planner<'d>) -> Option<RecoveryPlan<'d>>] = &[
        Planner::refuse_lone_member,
        Planner::refuse_password_reset,
        Planner::refuse_all_lost,
        Planner::refuse_scaled_set,
        Planner::finish_interrupted_install,
        Planner::stop_busy_disks,
        Planner::stop_for_other_quorum,
        Planner::restore_over_other_clusters,
        Planner::refuse_conflict,
        Planner::repair_newest_disk,
        Planner::restore_better_backup,
        Planner::refuse_outdated_best_copy,
        Planner::refuse_missing_writes,
        Planner::rebuild_at_new_addresses,
        Planner::rebuild_without_quorum,
        Planner::refuse_unlisted_member,
        Planner::stop_second_quorum,
    ];

    let plan = rules.iter().find_map(|rule| rule(&planner)).unwrap_or_else(|| planner.plan_repair());
    if let Some(refused) = planner.refuse_unmounted(&plan) {
        return refused;
    }
    planner.refuse_unchecked(&plan).or_else(|| planner.leave_to_platform(&plan)).unwrap_or(plan)
}

/// The rules, in their order.
impl<'d> Planner<'d> {
    /// Without hosts, nothing shows whether a cluster of one beside further endpoints is the real one.
    fn refuse_lone_member(&self) -> Option<RecoveryPlan<'d>> {
        Some(RecoveryRefusal::LoneMember(self.request.lone.as_ref()?).into())
    }

    /// Without a login, nothing shows who depends on the cluster.
    fn refuse_password_reset(&self) -> Option<RecoveryPlan<'d>> {
        (self.request.resets_root_password && !self.request.allows_serving)
            .then(|| RecoveryRefusal::PasswordReset.into())
    }

    /// A cluster needs at least one host.
    fn refuse_all_lost(&self) -> Option<RecoveryPlan<'d>> {
        if self.request.lost.is_empty() || self.count_voters(|_| true) > 0 {
            return None;
        }
        Some(RecoveryRefusal::AllLost.into())
    }

    /// Members that a StatefulSet has scaled away come back with their pods, whether or not a recovery has left them
    /// out.
    fn refuse_scaled_set(&self) -> Option<RecoveryPlan<'d>> {
        Some(refuse_for_replicas(self.diagnosis, &self.request.lost, self.request.allows_claims)?.into())
    }

    /// An interrupted run may have archived the best disk, so its snapshot counts, unless members have accepted writes
    /// since.
    fn finish_interrupted_install(&self) -> Option<RecoveryPlan<'d>> {
        let backup = self.request.backup.as_ref()?;
        let replaced = backup.installed_over.as_ref()?;

        let was_elsewhere = replaced.was_elsewhere(self.diagnosis);
        let members = self.select(|member| {
            let has_data = member.copy().is_some_and(|copy| !copy.holds_nothing());
            (was_elsewhere && has_data) || replaced.may_have_later_write(member)
        });
        if members.is_empty() {
            return Some(self.plan_restore(backup));
        }
        if self.request.source.is_some() {
            return None;
        }
        Some(RecoveryRefusal::LaterWrites { members, backup }.into())
    }

    /// A member that keeps restarting has no vote to lose, and its disk can be read once it is stopped. An empty disk
    /// may get data at any moment if the cause of the restarts was just removed.
    fn stop_busy_disks(&self) -> Option<RecoveryPlan<'d>> {
        let busy = self.select(|member| {
            let may_join = member.process == ProcessFact::Restarting
                && member.state == MemberState::NoData
                && member.details.earlier_failure.is_some();
            member.view.is_some() && (member.details.is_disk_busy || (may_join && self.has_quorum()))
        });
        if busy.is_empty() {
            return None;
        }

        let mut plan = RecoveryPlan::default();
        let reason = "a restart can change the files while they are read; the members are then diagnosed again";
        plan.add_step(RecoveryStep::fence(&busy), reason);
        Some(plan)
    }

    /// The operator has chosen the other one of two quorums. Its member list counts once this one is stopped.
    fn stop_for_other_quorum(&self) -> Option<RecoveryPlan<'d>> {
        let source = self.source()?;
        if !source.has_own_quorum {
            return None;
        }
        self.plan_stop_for_outsider(source)
    }

    /// No disk of this cluster has a valid database, and the operator prefers a backup to the clusters that run in its
    /// place.
    fn restore_over_other_clusters(&self) -> Option<RecoveryPlan<'d>> {
        let backup = self.request.backup.as_ref()?;
        let conflict = self.diagnosis.conflict.as_ref()?;

        let mut members = conflict.members.iter().filter_map(|at| self.diagnosis.members.get(*at));
        let has_no_own_data = members.all(|member| {
            member.state == MemberState::OtherCluster || member.copy.is_some_and(DataCopy::holds_nothing)
        });
        let is_chosen = backup.is_named && self.request.allows_dropped_log && self.request.allows_serving;
        if !is_chosen || !has_no_own_data {
            return None;
        }
        Some(self.plan_restore(backup))
    }

    /// Only the operator can choose between copies that contradict each other.
    fn refuse_conflict(&self) -> Option<RecoveryPlan<'d>> {
        let mut conflict = self.diagnosis.conflict.clone();
        if conflict.is_none() && self.request.source.is_none() {
            conflict = self.diagnosis.find_other_cluster(|name| self.is_involved(name));
        }
        let conflict = conflict?;

        // Data of another cluster, or from before a rebuild, are no choice while a disk of this one may still be valid.
        let mut members = conflict.members.iter().filter_map(|at| self.diagnosis.members.get(*at));
        if members.all(|member| member.is_superseded || member.state == MemberState::OtherCluster)
            && let Some(refusal) = self.refuse_unread(is_unknown_member)
        {
            return Some(refusal.into());
        }
        Some(RecoveryRefusal::Conflict(conflict).into())
    }

    /// A damaged database with a whole WAL has more than any valid one.
    fn repair_newest_disk(&self) -> Option<RecoveryPlan<'d>> {
        let repairable = self.request.repairable.as_ref()?;
        let disk = self.diagnosis.get(self.diagnosis.evidence.find(&repairable.member))?;
        if let Some(refusal) = self.refuse_replaced_cluster(disk) {
            return Some(refusal.into());
        }
        Some(self.plan_from_disk(NewData::Repaired { disk: disk.at }))
    }

    /// Nothing is lost with the disks if a backup has all that they have, and more.
    fn restore_better_backup(&self) -> Option<RecoveryPlan<'d>> {
        let backup = self.request.backup.as_ref()?;
        if backup.installed_over.is_some() || !self.is_better(backup) {
            return None;
        }
        Some(self.plan_restore(backup))
    }

    /// The best disk may lack the writes of a later cluster, of a backup, or of a WAL without a database.
    fn refuse_outdated_best_copy(&self) -> Option<RecoveryPlan<'d>> {
        let best = self.diagnosis.get(self.diagnosis.best)?;

        let mut refusals = Vec::from_iter(self.refuse_replaced_cluster(best));
        if self.request.source.is_none() {
            if let Some(backup @ BackupCopy { doubt: Some(doubt), .. }) = &self.request.backup
                && self.is_ahead(backup) == Some(true)
            {
                refusals.push(RecoveryRefusal::DoubtfulBackup { backup, doubt, best });
            }
            if let Some(orphaned) = self.diagnosis.find_orphaned_log() {
                refusals.push(RecoveryRefusal::OrphanedLog { orphaned, best });
            }
        }

        if refusals.is_empty() { None } else { Some(RecoveryPlan { refusals, ..RecoveryPlan::default() }) }
    }

    /// The cluster has had writes that the best copy lacks. Repairs beside a quorum change nothing about that choice,
    /// so they go ahead, and so does a start if the backup cannot be read. The result then reports the loss.
    fn refuse_missing_writes(&self) -> Option<RecoveryPlan<'d>> {
        let best = self.diagnosis.get(self.diagnosis.best)?;
        if !self.request.has_open_loss() {
            return None;
        }

        let may_repair_first = self.has_quorum() || self.request.backup.is_none();
        if !self.needs_rebuild() && may_repair_first {
            let repair = self.plan_repair();
            if !repair.steps.is_empty() || !repair.left_alone.is_empty() {
                return None;
            }
        }

        if self.needs_rebuild()
            && let Some(refusal) = self.refuse_unread(is_unknown_member)
        {
            return Some(refusal.into());
        }
        Some(RecoveryRefusal::MissingWrites { best }.into())
    }

    /// Members find each other by the peer URLs in their list, and only a quorum can change that list.
    fn rebuild_at_new_addresses(&self) -> Option<RecoveryPlan<'d>> {
        let moved = list_moved_voters(self.diagnosis);
        if moved.is_empty() || self.needs_rebuild() {
            return None;
        }
        if self.request.allows_new_addresses {
            return Some(self.plan_rebuild());
        }

        // Only a running member shows that its old URL no longer leads to it.
        if moved.iter().all(|member| member.peer_port.is_none()) {
            return None;
        }
        Some(RecoveryRefusal::AddressesChanged(moved).into())
    }

    /// Only a quorum can change the members, so without enough usable voters the best copy gets a new cluster.
    fn rebuild_without_quorum(&self) -> Option<RecoveryPlan<'d>> {
        if self.needs_rebuild() { Some(self.plan_rebuild()) } else { None }
    }

    /// The disks may be from before a member joined that cannot be read, and a start would then bring back an old
    /// state.
    fn refuse_unlisted_member(&self) -> Option<RecoveryPlan<'d>> {
        Some(self.refuse_unread(|member| member.is_unlisted && member.is_unread_outsider())?.into())
    }

    /// Members that may be serving beside the cluster can receive writes until they are stopped, so the next round
    /// plans the rest.
    fn stop_second_quorum(&self) -> Option<RecoveryPlan<'d>> {
        let apart = self.select(|member| {
            let is_apart = member.has_own_quorum || member.is_other_bootstrap;
            is_apart && member.may_run()
        });
        if apart.is_empty() {
            return None;
        }

        let mut plan = RecoveryPlan::default();
        plan.add_step(
            RecoveryStep::fence(&apart),
            format!("{}; the members are then diagnosed again", explain_step(&apart)),
        );
        Some(plan)
    }

    /// This applies to the plan of any rule, because a disk that is not mounted can change every decision. Only repairs
    /// of other members go ahead.
    fn refuse_unmounted(&self, plan: &RecoveryPlan<'d>) -> Option<RecoveryPlan<'d>> {
        let unmounted = self.select(|member| {
            let is_joining = self.request.joining.iter().any(|joining| joining.name == member.name);
            self.awaits_disk(member) && (member.may_be_member() || is_joining)
        });

        let has_only_copy = !self.has_quorum()
            && unmounted.iter().any(|member| member.state.can_run())
            && self.list_electable().iter().all(|member| self.awaits_disk(member));
        let repairs_others = !plan.steps.is_empty() && plan.new_cluster.is_none() && !has_only_copy;
        if unmounted.is_empty() || repairs_others {
            return None;
        }

        let left_alone = plan.left_alone.iter().copied().chain(unmounted.iter().map(|member| member.at));
        let left_alone = left_alone.unique().collect();
        Some(RecoveryPlan { left_alone, ..RecoveryRefusal::Unmounted(unmounted).into() })
    }

    /// This applies to the plan of any rule. A check that could not run has not passed, so nothing is discarded on its
    /// account.
    fn refuse_unchecked(&self, plan: &RecoveryPlan<'d>) -> Option<RecoveryPlan<'d>> {
        if self.request.allows_unchecked || plan.steps.is_empty() {
            return None;
        }

        // The start of a cluster that has been replaced gives up the newer one.
        let archives = plan.steps.iter().any(|step| matches!(step.action, ChangeAction::ArchiveData(_)));
        let may_give_up_data = archives || plan.new_cluster.is_some() || !self.has_quorum();
        if let Some(problem) = &self.diagnosis.evidence.lineage.problem
            && may_give_up_data
        {
            return Some(RecoveryRefusal::RecordUnreadable(problem).into());
        }

        // The raised revision of a rebuild would hide for good that a backup had more.
        if let Some(problem) = &self.request.history.problem
            && matches!(plan.new_cluster, Some((NewData::Disk { .. } | NewData::Repaired { .. }, _)))
            && !self.request.accepts_missing_writes()
        {
            return Some(RecoveryRefusal::BackupsUnreadable(problem).into());
        }
        self.refuse_uncompared_replacement(plan).map(RecoveryPlan::from)
    }
}

/// Lists the voters that can run, if there is no quorum, all of them have new peer URLs, and none responds at its old
/// ones.
pub fn list_moved_voters<'d>(diagnosis: &'d ClusterDiagnosis<'d>) -> Vec<&'d DiagnosedMember<'d>> {
    let voters: Members<'d> =
        diagnosis.members.iter().filter(|member| member.is_voter() && member.state.can_run()).collect();
    let have_moved = voters
        .iter()
        .all(|member| !member.is_serving && member.new_peer_urls.is_some() && member.peer_port != Some(Ok(())));
    if have_moved && voters.len() > 1 { voters } else { Vec::new() }
}

/// The data of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewData {
    /// The database of one member, and the later writes in the WAL of the same or another one, by their positions.
    Disk {
        database: usize,
        log: usize,
    },
    /// What a repair makes of the damaged database and the WAL of the member at this position.
    Repaired {
        disk: usize,
    },
    Backup(Box<BackupCopy>),
}

#[derive(Debug, Clone, Default)]
pub struct RecoveryPlan<'d> {
    pub steps: Vec<PlanStep>,
    /// Set if the cluster is built anew after these steps: its data, and the positions of its members.
    pub new_cluster: Option<(NewData, Vec<usize>)>,
    pub refusals: Vec<RecoveryRefusal<'d>>,
    /// The positions of the members that stay unhealthy.
    pub left_alone: Vec<usize>,
}

impl RecoveryPlan<'_> {
    /// Returns true if it starts members with their data, and nothing else is wrong.
    pub fn only_starts(&self) -> bool {
        let is_start =
            |step: &PlanStep| matches!(step.action, ChangeAction::Recovery(RecoveryStep::StartWithData { .. }));
        let has_other_work = self.new_cluster.is_some() || !self.refusals.is_empty() || !self.left_alone.is_empty();
        !has_other_work && !self.steps.is_empty() && self.steps.iter().all(is_start)
    }

    fn add_step(&mut self, action: impl Into<ChangeAction>, reason: impl Into<String>) {
        self.steps.push(PlanStep { action: action.into(), reason: reason.into() });
    }
}

impl<'d> From<RecoveryRefusal<'d>> for RecoveryPlan<'d> {
    fn from(refusal: RecoveryRefusal<'d>) -> Self {
        RecoveryPlan { refusals: vec![refusal], ..RecoveryPlan::default() }
    }
}

pub(super) type Members<'d> = Vec<&'d DiagnosedMember<'d>>;

/// Returns the reason of a step that names these members itself.
fn explain_step(members: &[&DiagnosedMember<'_>]) -> String {
    if let [only] = members { only.reason.clone() } else { list_reasons(members) }
}

fn list_reasons(members: &[&DiagnosedMember<'_>]) -> String {
    members.iter().map(|member| format!("{}: {}", member.name, member.reason)).join("; ")
}

/// Returns true for a host that is no member, and has another cluster with data.
fn is_other_cluster(host: &DiagnosedMember<'_>) -> bool {
    host.view.is_none() && host.state == MemberState::OtherCluster && !host.copy().is_some_and(DataCopy::holds_nothing)
}

/// Returns true for a member whose state or data are not known.
fn is_unknown_member(member: &DiagnosedMember<'_>) -> bool {
    member.may_be_member() && (member.state == MemberState::Unknown || !member.has_host)
}

struct Planner<'d> {
    diagnosis: &'d ClusterDiagnosis<'d>,
    request: &'d RecoveryRequest,
    quorum: usize,
}

impl<'d> Planner<'d> {
    fn is_lost(&self, member: &DiagnosedMember<'_>) -> bool {
        self.request.lost.contains(&member.name)
    }

    fn awaits_disk(&self, member: &DiagnosedMember<'_>) -> bool {
        member.unmounted_disk().is_some() && !self.request.allows_unmounted
    }

    /// Selects among the members and hosts that were not declared lost.
    fn select(&self, is_wanted: impl Fn(&DiagnosedMember<'_>) -> bool) -> Members<'d> {
        self.diagnosis.members.iter().filter(|member| !self.is_lost(member) && is_wanted(member)).collect()
    }

    /// Lists the lost members that would serve their old data if they woke up.
    fn list_frozen_lost(&self) -> impl Iterator<Item = &'d DiagnosedMember<'d>> {
        self.diagnosis.members.iter().filter(|member| self.is_lost(member) && member.process == ProcessFact::Frozen)
    }

    fn list_running_others(&self) -> Members<'d> {
        self.select(|host| is_other_cluster(host) && host.may_run())
    }

    fn count_voters(&self, is_wanted: impl Fn(&DiagnosedMember<'_>) -> bool) -> usize {
        self.select(|member| member.is_voter() && is_wanted(member)).len()
    }

    /// Returns true if a member votes in the quorum that is serving.
    fn is_voting(&self, member: &DiagnosedMember<'_>) -> bool {
        let view = &self.diagnosis.evidence.view;
        member.state.is_serving()
            || self.is_failing(member)
            || member.view.as_ref().is_some_and(|own| view.accepts_writes() && view.is_not_reached(own))
    }

    /// Returns whether a backup has come further than any disk; none if no disk holds anything.
    fn is_ahead(&self, backup: &BackupCopy) -> Option<bool> {
        self.diagnosis.best_with_data()?;
        let log = self.diagnosis.choose_log()?.copy?;

        let has_revision = backup.revision > self.diagnosis.estimate_revision()?;
        // Not every write has a revision, so the index can tell more.
        let (_term, last_index) = log.position();
        Some(has_revision || backup.index > last_index)
    }

    /// Returns true if a backup has all that any disk has and more, or the operator has chosen it.
    fn is_better(&self, backup: &BackupCopy) -> bool {
        if backup.is_chosen || backup.later_log.is_some() {
            return true;
        }
        let Some(is_ahead) = self.is_ahead(backup) else { return true };

        let is_preferred = backup.is_named && self.request.allows_dropped_log;
        backup.continues_best && (is_ahead || is_preferred)
    }

    /// Lists the members that can run, and have every write that is known to be committed.
    fn list_electable(&self) -> Members<'d> {
        let newest = [self.diagnosis.get(self.diagnosis.best), self.diagnosis.choose_log()];
        let has_all =
            |own: &DataCopy| newest.iter().flatten().filter_map(|member| member.copy).all(|copy| own.covers(copy));
        self.select(|member| member.is_voter() && member.state.can_run() && member.copy.is_some_and(has_all))
    }

    /// Returns true if too few voters have usable data, or the newest data are only on a disk that etcd cannot start
    /// with. Only new data can have another password.
    fn needs_rebuild(&self) -> bool {
        if self.request.resets_root_password {
            return true;
        }
        if self.has_quorum() {
            return false;
        }

        let has_data = |member: &DiagnosedMember<'_>| member.state.can_run() || member.state.is_blocked();
        if self.count_voters(has_data) < self.quorum {
            return true;
        }

        let is_best_blocked = self.diagnosis.get(self.diagnosis.best).is_some_and(|best| best.state.is_blocked());
        let has_disks = self.diagnosis.best.is_some();
        has_disks && !is_best_blocked && self.list_electable().is_empty()
    }

    /// Returns true if a member serves from a corrupt database beside a healthy one. The quorum needs its vote until it
    /// is removed.
    fn is_failing(&self, member: &DiagnosedMember<'_>) -> bool {
        let alarms = &self.diagnosis.evidence.view.alarms;
        member.is_serving
            && member.has_host
            && member.state == MemberState::CorruptDatabase
            && alarms.iter().all(|alarm| alarm.kind == AlarmKind::NoSpace)
            && self.count_voters(|voter| voter.state.is_serving()) > 0
    }

    fn source(&self) -> Option<&'d DiagnosedMember<'d>> {
        self.diagnosis.get(self.diagnosis.evidence.find(self.request.source.as_ref()?))
    }

    fn is_joining_voter(&self, member: &DiagnosedMember<'_>) -> bool {
        self.request.joining.iter().any(|joining| joining.name == member.name && joining.is_voter)
    }

    /// Returns true if the data of a host matter although it is no member.
    fn is_involved(&self, name: &str) -> bool {
        if self.request.joining.iter().any(|joining| joining.name == name) || self.request.left_out.contains_key(name) {
            return true;
        }

        // No quorum is brought up beside another cluster that is running, or that may be the real one.
        let starts_quorum = !self.diagnosis.evidence.view.has_quorum() || self.request.backup.is_some();
        if !starts_quorum {
            return false;
        }
        let others = self.select(is_other_cluster);
        others.iter().filter(|host| host.name == name).any(|host| host.may_run() || !host.is_superseded)
    }

    /// Refuses to go on without those that may still serve, or have newer data.
    fn refuse_unread(&self, is_unread: impl Fn(&DiagnosedMember<'_>) -> bool) -> Option<RecoveryRefusal<'d>> {
        let unread = self.select(is_unread);
        if unread.is_empty() {
            return None;
        }

        if self.diagnosis.members.iter().all(|member| !member.has_host) {
            let view = &self.diagnosis.evidence.view;
            if view.accepts_writes() && !view.has_quorum() {
                return Some(RecoveryRefusal::NotReached);
            }
            return Some(RecoveryRefusal::NoHosts(unread));
        }

        // A member without a name may belong to a host that has no member.
        if unread.iter().all(|member| member.state == MemberState::Unstarted)
            && self.diagnosis.members.iter().all(|host| host.view.is_some())
        {
            return Some(RecoveryRefusal::NeverStarted(unread));
        }
        Some(RecoveryRefusal::Unread(unread))
    }

    /// Refuses to go back to a cluster that has been replaced, unless the members of the new one have done so.
    fn refuse_replaced_cluster(&self, best: &'d DiagnosedMember<'d>) -> Option<RecoveryRefusal<'d>> {
        let (successor, has_run) = self.request.successor.as_ref()?;
        let view = &self.diagnosis.evidence.view;

        let is_back = |member: &DiagnosedMember<'_>| {
            member.is_serving || member.owner.is_some_and(|owner| owner.cluster == view.cluster_id)
        };
        let is_listed = |member: &DiagnosedMember<'_>| successor.members.contains(&member.name);
        let returned = self.diagnosis.members.iter().filter(|member| is_listed(member) && is_back(member));
        if returned.count() == successor.members.len() {
            return None;
        }

        // Other hosts may have joined it since.
        let is_away = |member: &DiagnosedMember<'_>| {
            let may_have_joined = *has_run && member.view.is_none();
            let may_be_in_successor = is_listed(member) || may_have_joined;
            may_be_in_successor && !is_back(member)
        };
        let is_unknown = |member: &DiagnosedMember<'_>| is_away(member) && member.state == MemberState::Unknown;
        let unknown = self.select(is_unknown);

        // Without the start of its WAL, a database does not tell its cluster.
        let unplaced = self.select(|member| {
            is_away(member) && member.owner.is_none() && member.copy().is_some_and(|copy| copy.database.is_ok())
        });
        let is_settled = view.has_quorum() && unknown.is_empty() && unplaced.is_empty();
        if *has_run && self.request.source.is_none() && !is_settled {
            let away = self.diagnosis.members.iter().filter(|member| is_away(member)).collect();
            return Some(RecoveryRefusal::Replaced { successor, best, away, unknown });
        }
        self.refuse_unread(is_unknown)
    }

    /// Stops the cluster if the source is no member of it. The next round takes the member list of the source.
    fn plan_stop_for_outsider(&self, source: &DiagnosedMember<'_>) -> Option<RecoveryPlan<'d>> {
        let running = self.select(|member| member.view.is_some() && member.may_run());
        if source.view.is_some() || running.is_empty() {
            return None;
        }
        if let Some(refusal) = self.refuse_unread(is_unknown_member) {
            return Some(refusal.into());
        }

        let mut plan = RecoveryPlan::default();
        let reason = format!("the data of {} are kept; the members are then diagnosed again", source.name);
        plan.add_step(RecoveryStep::fence(&running), reason);
        Some(plan)
    }
}
