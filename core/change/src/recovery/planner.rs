//! Plans the least destructive way from a diagnosis back to health: start, replace, rebuild or restore. Everything here is pure.

use std::path::PathBuf;

use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::DataOwner;
use etcdsh_observe::refusal::StepRefusal;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::lineage::{LostMembers, Successor};
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice, DiagnosedMember, MemberState};
use serde::{Deserialize, Serialize};

use super::advice;
use crate::actions::recover_cluster::RecoveryStep;
use crate::actions::{
    AddMember, ArchiveData, AwaitHealthy, CompareHashes, DisarmAlarm, MemberSelector, PromoteMember, RemoveMember,
    SaveSnapshot, StartMember,
};
use crate::{ChangeAction, PlanStep};

/// What the operator has decided, and what an interrupted run has left.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    /// The member whose data are kept if members contradict each other.
    pub source: Option<String>,
    /// The members that will never come back.
    pub lost: Vec<String>,
    /// The ID of the source, if it was serving. The writes that it lacks stay given up when it has been stopped.
    #[serde(default)]
    pub served_as: Option<MemberId>,
    /// The lost members, and those that an unfinished rebuild has left out. The data of the latter count again.
    #[serde(default)]
    pub left_out: LostMembers,
    /// The cluster that a rebuild or a restore has put in the place of this one, and whether it has run.
    #[serde(default)]
    pub successor: Option<(Successor, bool)>,
    /// True if a cluster may be replaced although it may be serving.
    pub allows_serving: bool,
    /// True if a backup may be restored without the later writes in a WAL.
    #[serde(default)]
    pub allows_dropped_log: bool,
    /// True if an encrypted backup may be written to a disk in plain text.
    #[serde(default)]
    pub allows_decrypting: bool,
    /// True if a new cluster may lack the data of the v2 API.
    #[serde(default)]
    pub allows_dropped_v2: bool,
    pub backup: Option<BackupCopy>,
    /// The members that an interrupted run has begun to replace.
    pub joining: Vec<JoiningMember>,
    /// The `cluster_id` of the profile.
    #[serde(default)]
    pub pinned: Option<ClusterId>,
    #[serde(skip)]
    pub lone: Option<LoneMember>,
    /// The options that name files, with their values. Advised commands repeat them.
    #[serde(skip)]
    pub paths: Vec<(&'static str, PathBuf)>,
}

impl RecoveryRequest {
    pub fn data_choice(&self) -> DataChoice<'_> {
        DataChoice { source: self.source.as_deref(), lost: &self.lost, served_as: self.served_as }
    }
}

/// A cluster of one, in a profile that has no hosts, and more endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoneMember {
    /// Those that are not shown to belong to it.
    pub other_endpoints: Vec<String>,
    /// True if a rebuild or a restore has created it.
    pub is_rebuilt: bool,
}

/// A snapshot that could be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCopy {
    pub file: PathBuf,
    pub revision: Revision,
    /// The last Raft entry that it is known to have.
    #[serde(default)]
    pub index: u64,
    /// True if the operator has passed it.
    #[serde(default)]
    pub is_named: bool,
    /// True if it is shown to have the data of the best copy.
    pub continues_best: bool,
    /// Why it is neither shown to have those data, nor to be of another history.
    #[serde(default)]
    pub doubt: Option<String>,
    /// Set if an interrupted run had begun to install it.
    pub installed_over: Option<ReplacedData>,
    /// The member whose database is lost, and whose WAL has later writes for the backup.
    #[serde(default)]
    pub later_log: Option<String>,
    /// Such a member whose writes the backup cannot get, and the reason.
    #[serde(default)]
    pub dropped_log: Option<(String, String)>,
    /// True if it has to be decrypted on a disk to get the writes of `later_log`.
    #[serde(default)]
    pub needs_decrypting: bool,
}

/// The data that a new cluster takes the place of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedData {
    pub clusters: Vec<ClusterId>,
    /// The last term on any disk. A later one shows that the old members have formed a quorum again.
    pub term: u64,
    /// The members whose disks were not compared with the new data.
    #[serde(default)]
    pub lost: Vec<String>,
}

impl ReplacedData {
    fn may_have_later_write(&self, member: &DiagnosedMember<'_>) -> bool {
        let Some(copy) = member.copy() else { return false };
        let is_old = copy.log.owner.is_none_or(|owner| self.clusters.contains(&owner.cluster));
        let last = copy.log.list_writes().next().and_then(|index| copy.log.get(index));
        self.lost.contains(&member.name) && !copy.holds_nothing()
            || last.is_some_and(|it| !is_old || it.term > self.term)
    }
}

/// The data of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewData {
    /// The database of one member, and the later writes in the WAL of the same or another one, by their positions.
    Disk {
        database: usize,
        log: usize,
    },
    Backup(Box<BackupCopy>),
}

#[derive(Debug, Clone, Default)]
pub struct RecoveryPlan {
    pub steps: Vec<PlanStep>,
    /// Set if the cluster is built anew after these steps: its data, and the positions of its members.
    pub new_cluster: Option<(NewData, Vec<usize>)>,
    pub refusals: Vec<StepRefusal>,
    /// The positions of the members that stay unhealthy.
    pub left_alone: Vec<usize>,
}

impl RecoveryPlan {
    fn add_step(&mut self, action: impl Into<ChangeAction>, reason: impl Into<String>) {
        self.steps.push(PlanStep { action: action.into(), reason: reason.into() });
    }

    pub fn refused(refusal: StepRefusal) -> Self {
        RecoveryPlan { refusals: vec![refusal], ..RecoveryPlan::default() }
    }
}

type Members<'d> = Vec<&'d DiagnosedMember<'d>>;

fn list_names(members: &[&DiagnosedMember<'_>]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}

fn list_reasons(members: &[&DiagnosedMember<'_>]) -> String {
    members.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect::<Vec<_>>().join("; ")
}

/// Returns true for a host that is no member, and has another cluster with data.
fn is_other_cluster(host: &DiagnosedMember<'_>) -> bool {
    host.view.is_none() && host.state == MemberState::OtherCluster && !host.copy().is_some_and(DataCopy::holds_nothing)
}

/// Returns true for a member whose state or data are not known.
fn is_unknown_member(member: &DiagnosedMember<'_>) -> bool {
    member.may_be_member() && (member.state == MemberState::Unknown || !member.has_host)
}

/// Plans the recovery of a cluster. A healthy one gets an empty plan.
#[expect(clippy::too_many_lines, reason = "the order of these decisions has no test without a cluster")]
pub fn plan_recovery(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> RecoveryPlan {
    let planner = Planner { diagnosis, request, quorum: diagnosis.evidence.view.quorum_size() };
    if let Some(lone) = &request.lone {
        return RecoveryPlan::refused(advice::refuse_without_hosts(
            diagnosis,
            request,
            lone.describe(&diagnosis.evidence.view),
        ));
    }
    if !request.lost.is_empty() && planner.count_voters(|_| true) == 0 {
        return RecoveryPlan::refused(advice::refuse_all_lost(diagnosis, request));
    }
    if let Some(backup) = &request.backup
        && let Some(replaced) = &backup.installed_over
    {
        let later = planner.select(|member| replaced.may_have_later_write(member));
        if later.is_empty() {
            return planner.plan_new_cluster(NewData::Backup(Box::new(backup.clone())));
        }
        if request.source.is_none() {
            return RecoveryPlan::refused(advice::refuse_later_writes(&later, backup, request));
        }
    }
    if let Some(plan) = planner.plan_stop_for_other_side(|source| source.has_own_quorum) {
        return plan;
    }
    // No quorum is brought up beside another cluster that is running, or that may be the real one.
    let is_started = !diagnosis.evidence.view.has_quorum() || request.backup.is_some();
    let joins = |name: &str| {
        request.joining.iter().any(|it| it.name == name)
            || request.left_out.contains_key(name)
            || is_started
                && planner
                    .select(is_other_cluster)
                    .iter()
                    .any(|it| it.name == name && (it.may_run() || !it.is_superseded))
    };
    let of_joining = diagnosis.find_other_cluster(joins).filter(|_| request.source.is_none());
    if let Some(conflict) = diagnosis.conflict.as_ref().or(of_joining.as_ref()) {
        // Data of another cluster, or from before a rebuild, are no choice while a disk of this one may still be valid.
        let is_foreign = |at: &usize| {
            diagnosis.get(Some(*at)).is_some_and(|it| it.is_superseded || it.state == MemberState::OtherCluster)
        };
        let unknown = planner.refuse_unread(is_unknown_member).filter(|_| conflict.members.iter().all(is_foreign));
        return RecoveryPlan::refused(unknown.unwrap_or_else(|| advice::refuse_conflict(diagnosis, conflict, request)));
    }
    if let Some(backup) =
        request.backup.as_ref().filter(|backup| backup.installed_over.is_none() && planner.is_better(backup))
    {
        return planner.plan_new_cluster(NewData::Backup(Box::new(backup.clone())));
    }
    if let Some(best) = diagnosis.get(diagnosis.best) {
        let ahead =
            request.backup.as_ref().filter(|backup| request.source.is_none() && planner.is_ahead(backup) == Some(true));
        let doubt = ahead.and_then(|backup| advice::refuse_doubtful_backup(backup, best, request));
        let orphaned = diagnosis.find_orphaned_log().filter(|_| request.source.is_none());
        let orphaned = orphaned.map(|orphaned| advice::refuse_orphaned_log(orphaned, best, request));
        let refusals: Vec<_> = planner.refuse_replaced_cluster(best).into_iter().chain(doubt).chain(orphaned).collect();
        if !refusals.is_empty() {
            return RecoveryPlan { refusals, ..RecoveryPlan::default() };
        }
    }
    if !planner.needs_rebuild() {
        if let Some(refusal) = planner.refuse_unread(|it| it.is_unlisted && it.is_unread_outsider()) {
            return RecoveryPlan::refused(refusal);
        }
        return planner.plan_stop_of_second_quorum().unwrap_or_else(|| planner.plan_repair());
    }
    let has_data = |log: &&DiagnosedMember<'_>| request.source.is_some() || !log.copy.is_some_and(DataCopy::is_blank);
    match diagnosis.best.zip(diagnosis.choose_log().filter(has_data)) {
        Some((database, log)) => planner.plan_new_cluster(NewData::Disk { database, log: log.at }),
        None => RecoveryPlan::refused(
            planner.refuse_unread(is_unknown_member).unwrap_or_else(|| advice::refuse_no_copy(diagnosis, request)),
        ),
    }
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

    /// Selects among the members and hosts that were not declared lost.
    fn select(&self, is_wanted: impl Fn(&DiagnosedMember<'_>) -> bool) -> Members<'d> {
        self.diagnosis.members.iter().filter(|member| !self.is_lost(member) && is_wanted(member)).collect()
    }

    /// Lists the lost members that would serve their old data if they woke up.
    fn list_frozen_lost(&self) -> impl Iterator<Item = &'d DiagnosedMember<'d>> {
        self.diagnosis.members.iter().filter(|it| self.is_lost(it) && it.process == ProcessFact::Frozen)
    }

    fn list_running_others(&self) -> Members<'d> {
        self.select(|it| is_other_cluster(it) && it.may_run())
    }

    fn count_voters(&self, is_wanted: impl Fn(&DiagnosedMember<'_>) -> bool) -> usize {
        self.select(|member| member.is_voter() && is_wanted(member)).len()
    }

    /// Returns true if a member votes in the quorum that is serving, and stays there.
    fn is_voting(&self, member: &DiagnosedMember<'_>) -> bool {
        let view = &self.diagnosis.evidence.view;
        member.state.is_serving()
            || member.view.as_ref().is_some_and(|own| view.accepts_writes() && view.is_not_reached(own))
    }

    /// Returns whether a backup has come further than any disk; none if no disk holds anything.
    fn is_ahead(&self, backup: &BackupCopy) -> Option<bool> {
        let best = self.diagnosis.get(self.diagnosis.best)?.copy.filter(|it| !it.holds_nothing())?;
        let log = self.diagnosis.choose_log()?.copy?;
        let later = i64::try_from(log.count_writes_after(best)).unwrap_or(i64::MAX);
        let has_revision =
            best.database.as_ref().is_ok_and(|it| backup.revision.0 > it.revision.0.saturating_add(later));
        // Not every write has a revision, so the index can tell more.
        Some(has_revision || backup.index > log.position().1)
    }

    /// Returns true if a backup has all that any disk has, and more.
    fn is_better(&self, backup: &BackupCopy) -> bool {
        let is_chosen = backup.is_named && self.request.allows_dropped_log;
        backup.later_log.is_some()
            || self.is_ahead(backup).is_none_or(|is_ahead| backup.continues_best && (is_ahead || is_chosen))
    }

    /// Lists the members that can run, and have every write that is known to be committed.
    fn list_electable(&self) -> Members<'d> {
        let copies = [self.diagnosis.get(self.diagnosis.best), self.diagnosis.choose_log()];
        let has_all =
            |own: &DataCopy| copies.iter().filter_map(|it| it.and_then(|it| it.copy)).all(|copy| own.covers(copy));
        self.select(|member| member.is_voter() && member.state.can_run() && member.copy.is_some_and(has_all))
    }

    /// Returns true if too few voters have usable data, or the newest data are only on a disk that etcd cannot start with.
    fn needs_rebuild(&self) -> bool {
        if self.count_voters(|member| self.is_voting(member)) >= self.quorum {
            return false;
        }
        let has_data = |it: &DiagnosedMember<'_>| it.state.can_run() || it.state.is_blocked();
        let is_best_blocked = self.diagnosis.get(self.diagnosis.best).is_some_and(|best| best.state.is_blocked());
        let has_disks = self.diagnosis.best.is_some();
        self.count_voters(has_data) < self.quorum || has_disks && !is_best_blocked && self.list_electable().is_empty()
    }

    /// Refuses to go on without those that may still serve, or have newer data.
    fn refuse_unread(&self, is_unread: impl Fn(&DiagnosedMember<'_>) -> bool) -> Option<StepRefusal> {
        let unread = self.select(is_unread);
        (!unread.is_empty()).then(|| advice::refuse_unknown(self.diagnosis, &unread, self.request))
    }

    /// Refuses to go back to a cluster that has been replaced, unless the members of the new one have done so.
    fn refuse_replaced_cluster(&self, best: &DiagnosedMember<'_>) -> Option<StepRefusal> {
        let ((successor, has_run), view) = (self.request.successor.as_ref()?, &self.diagnosis.evidence.view);
        let is_back =
            |it: &DiagnosedMember<'_>| it.is_serving || it.owner.is_some_and(|it| it.cluster == view.cluster_id);
        let is_listed = |it: &DiagnosedMember<'_>| successor.members.contains(&it.name);
        let has_all_back =
            self.diagnosis.members.iter().filter(|it| is_listed(it) && is_back(it)).count() == successor.members.len();
        // Other hosts may have joined it since.
        let is_away = |it: &DiagnosedMember<'_>| !is_back(it) && (is_listed(it) || *has_run && it.view.is_none());
        let unknown = self.select(|it| is_away(it) && it.state == MemberState::Unknown && !has_all_back);
        // Without the start of its WAL, a database does not tell its cluster.
        let has_data =
            |it: &DiagnosedMember<'_>| it.owner.is_none() && it.copy().is_some_and(|copy| copy.database.is_ok());
        let is_settled =
            view.has_quorum() && unknown.is_empty() && self.select(|it| is_away(it) && has_data(it)).is_empty();
        if *has_run && self.request.source.is_none() && !has_all_back && !is_settled {
            let away: Members<'_> = self.diagnosis.members.iter().filter(|it| is_away(it)).collect();
            return Some(advice::refuse_replaced(self.diagnosis, successor, (best, &away, &unknown), self.request));
        }
        (!unknown.is_empty()).then(|| advice::refuse_unknown(self.diagnosis, &unknown, self.request))
    }

    fn plan_new_cluster(&self, data: NewData) -> RecoveryPlan {
        let is_resumed = matches!(&data, NewData::Backup(backup) if backup.installed_over.is_some());
        let blocked = self.select(|member| member.is_voter() && member.state.is_blocked());
        // A quorum that holds nothing gives way to the members' own data, but not to a backup.
        let is_backup = matches!(data, NewData::Backup(_));
        let runs = |it: &DiagnosedMember<'_>| match is_backup {
            true => it.is_serving || it.state == MemberState::Waiting,
            false => {
                it.process == ProcessFact::Running
                    && it.copy.is_some()
                    && !it.is_serving
                    && it.state != MemberState::Unknown
            }
        };
        let is_chosen = self.request.allows_serving || is_resumed || !is_backup && self.request.source.is_some();
        let refusal = match () {
            () if self.count_voters(runs) >= self.quorum && !is_chosen => {
                Some(advice::refuse_serving(&data, self.diagnosis, self.request))
            }
            () if !blocked.is_empty() => Some(advice::refuse_blocked(self.diagnosis, &blocked, self.request)),
            // A member list from an outdated disk lacks the hosts that have joined later.
            () => self
                .refuse_unread(|it| is_unknown_member(it) || !is_resumed && it.is_unread_outsider())
                .or_else(|| advice::refuse_v2_data(self.diagnosis, &data, self.request).filter(|_| !is_resumed))
                .or_else(|| advice::refuse_dropped_log(&data, self.request))
                .or_else(|| advice::refuse_decrypting(&data, self.request)),
        };
        if let Some(refusal) = refusal {
            return RecoveryPlan::refused(refusal);
        }
        // Without a WAL, it may be of another cluster, which only has some of the same member IDs.
        if let Some(plan) = self.plan_stop_for_other_side(|source| source.owner.is_none()) {
            return plan;
        }
        // A host whose member was removed may still run on its old data, and a learner would join no new cluster.
        let is_joining = |name: &String| self.request.joining.iter().any(|it| it.name == *name && it.is_voter);
        let mut stopped = self.select(|it| {
            it.has_host && (it.view.is_some() || it.state == MemberState::Removed || is_joining(&it.name))
        });
        stopped.extend(self.list_frozen_lost());
        stopped.extend(self.list_running_others().into_iter().filter(|it| !is_joining(&it.name)));
        let members = self.select(|it| it.is_voter() || it.has_host && is_joining(&it.name));
        let mut plan = RecoveryPlan::default();
        let unusable = self.select(|member| member.is_voter() && member.state.needs_new_data());
        let why = if unusable.is_empty() { String::new() } else { format!("; {}", list_reasons(&unusable)) };
        let fence = RecoveryStep::fence(&stopped, true);
        plan.add_step(fence, format!("no old member may run while the disks are read again{why}"));
        RecoveryPlan { new_cluster: Some((data, members.iter().map(|member| member.at).collect())), ..plan }
    }

    /// Stops the cluster if the operator has chosen a host that is no member, and `is_apart`. The next round takes its member list.
    fn plan_stop_for_other_side(&self, is_apart: fn(&DiagnosedMember<'_>) -> bool) -> Option<RecoveryPlan> {
        let source = self.diagnosis.get(self.diagnosis.evidence.find(self.request.source.as_ref()?))?;
        let running = self.select(|it| it.view.is_some() && it.may_run());
        if !is_apart(source) || source.view.is_some() || running.is_empty() {
            return None;
        }
        let mut plan = RecoveryPlan::default();
        let reason = format!("the data of {} are kept; the members are then diagnosed again", source.name);
        plan.add_step(RecoveryStep::fence(&running, false), reason);
        Some(self.refuse_unread(is_unknown_member).map_or(plan, RecoveryPlan::refused))
    }

    /// Stops the members that may be serving beside the cluster. They can receive writes until then, so the next round plans the rest.
    fn plan_stop_of_second_quorum(&self) -> Option<RecoveryPlan> {
        let (mut plan, apart) = (RecoveryPlan::default(), self.select(|it| it.has_own_quorum && it.may_run()));
        let reason = format!("{}; the members are then diagnosed again", list_reasons(&apart));
        plan.add_step(RecoveryStep::fence(&apart, false), reason);
        (!apart.is_empty()).then_some(plan)
    }

    /// Plans the steps that keep the cluster and its IDs.
    fn plan_repair(&self) -> RecoveryPlan {
        let is_kept = |it: &DiagnosedMember<'_>| self.is_voting(it) || it.state == MemberState::Waiting;
        let has_quorum = self.count_voters(|member| self.is_voting(member)) >= self.quorum;
        let (mut plan, stopped) =
            (RecoveryPlan::default(), self.select(|it| it.view.is_some() && it.state.can_start()));
        // Enough members run for a quorum, and still have none. Only a start can show which of them another member reaches.
        let is_cut_off = !has_quorum && self.count_voters(|it| it.state == MemberState::Waiting) >= self.quorum;
        let may_be_reached =
            |it: &DiagnosedMember<'_>| it.state == MemberState::Waiting && !matches!(it.peer_port, Some(Err(_)));
        let can_form = match is_cut_off {
            true => {
                let (stopped, reached) =
                    (self.count_voters(|it| it.state.can_start()), self.count_voters(may_be_reached));
                // The best copy may be the one that is cut off, so no quorum may be possible without its writes.
                let electable = self.list_electable();
                let behind = self.count_voters(|it| it.state.can_run() && electable.iter().all(|own| own.at != it.at));
                stopped > 0
                    && stopped + reached >= self.quorum
                    && (behind < self.quorum || self.diagnosis.best.is_none())
            }
            false => has_quorum || self.count_voters(|it| is_kept(it) || it.state.can_start()) >= self.quorum,
        };
        if can_form
            && !has_quorum
            && let Some(refusal) = self.refuse_without_best()
        {
            return RecoveryPlan::refused(refusal);
        }
        let mut repaired = Vec::new();
        if can_form {
            let replaced = self.select(|member| self.is_replaced(member));
            let is_harmful = |it: &&DiagnosedMember<'_>| {
                it.may_run() && (it.state.needs_new_data() || self.has_bad_files(it)) || it.state == MemberState::Frozen
            };
            let others = if has_quorum { Vec::new() } else { self.list_running_others() };
            let is_given_up =
                |it: &DiagnosedMember<'_>| it.is_superseded || others.iter().any(|other| other.at == it.at);
            let superseded = self.select(|it| it.view.is_none() && is_given_up(it) && !self.is_replaced(it));
            let harmful = replaced.iter().chain(&stopped).chain(&superseded).copied().filter(is_harmful);
            let fenced: Members<'_> = harmful.chain(self.list_frozen_lost()).collect();
            if !fenced.is_empty() {
                plan.add_step(RecoveryStep::fence(&fenced, false), list_reasons(&fenced));
            }
            let is_unused = |it: &&DiagnosedMember<'_>| {
                it.state == MemberState::OtherCluster && it.copy().is_some_and(DataCopy::holds_nothing)
            };
            let unused: Members<'_> = fenced.iter().copied().filter(is_unused).collect();
            if !unused.is_empty() {
                let check = RecoveryStep::CheckUnused { members: list_names(&unused) };
                plan.add_step(check, "another cluster can receive writes until it is stopped");
            }
            // A member that waits beside a quorum is cut off from it.
            let running = self.select(|it| self.is_voting(it) || !has_quorum && is_kept(it));
            if is_cut_off {
                self.plan_starts(&mut plan, Vec::new(), stopped.clone(), true);
                repaired = stopped;
            } else {
                self.plan_starts(&mut plan, running.clone(), stopped.clone(), has_quorum);
                repaired = [running, stopped].concat();
                repaired.extend(self.plan_replacements(&mut plan, &repaired, replaced));
            }
            repaired.extend(superseded.into_iter().filter(is_harmful));
        }
        let is_left = |it: &DiagnosedMember<'_>| {
            let is_relevant = it.view.is_some() || it.process == ProcessFact::Running;
            is_relevant && repaired.iter().all(|repaired| repaired.at != it.at)
        };
        RecoveryPlan { left_alone: self.select(is_left).iter().map(|member| member.at).collect(), ..plan }
    }

    /// Refuses to form a quorum that would discard the last writes of a member that cannot start.
    fn refuse_without_best(&self) -> Option<StepRefusal> {
        let best = self.diagnosis.get(self.diagnosis.best).filter(|best| best.state.is_blocked())?;
        let others = self.select(|member| member.is_voter() && member.state.can_run());
        let has_all =
            |member: &&DiagnosedMember<'_>| member.copy.zip(best.copy).is_some_and(|(own, best)| own.covers_tail(best));
        let next = others.iter().max_by_key(|member| member.copy.map(DataCopy::position))?;
        (!has_all(next)).then(|| advice::refuse_without_best(best, next, self.request))
    }

    /// Returns true if a member has files with which it cannot join.
    fn has_bad_files(&self, member: &DiagnosedMember<'_>) -> bool {
        match member.disk {
            // An unused database is no copy, but etcd would start with its member list and its applied index.
            Ok(None) => self.diagnosis.evidence.view.host_data(&member.name).is_some_and(|it| *it != DataOwner::None),
            _ => member.state.needs_new_data(),
        }
    }

    /// Returns true if a member gets an empty data directory, or has one and still has to join.
    fn is_replaced(&self, member: &DiagnosedMember<'_>) -> bool {
        let is_joining = self.request.joining.iter().any(|joining| joining.name == member.name);
        let is_voter_missing = self.diagnosis.evidence.view.voters().count().is_multiple_of(2)
            && self.select(|it| it.view.is_none() && it.process == ProcessFact::Running).len() == 1;
        member.has_host
            && match (&member.view, member.state) {
                (Some(_), MemberState::Unstarted) => is_joining || member.is_voter(),
                (Some(_), state) => state.needs_new_data(),
                (None, MemberState::Removed) if is_voter_missing && member.process == ProcessFact::Running => true,
                (None, state) => is_joining && state.needs_new_data(),
            }
    }

    /// Starts the stopped members. Without a quorum, the first ones are just enough for one, so that it cannot form without the best copy.
    fn plan_starts(
        &self,
        plan: &mut RecoveryPlan,
        mut running: Members<'d>,
        mut stopped: Members<'d>,
        has_quorum: bool,
    ) {
        stopped.sort_by_key(|member| (!member.is_voter(), std::cmp::Reverse(member.copy.map(DataCopy::position))));
        let position =
            |member: &&DiagnosedMember<'_>| member.copy.filter(|_| member.is_voter()).map(DataCopy::position);
        let best = running.iter().chain(&stopped).map(position).max().flatten();
        let missing = self.quorum.saturating_sub(running.iter().filter(|member| member.is_voter()).count());
        let behind = running.iter().chain(&stopped).filter(|it| it.is_voter() && position(it) < best).count();
        let count = match has_quorum || behind < self.quorum {
            true => stopped.len(),
            false => missing.max(stopped.iter().filter(|member| position(member) == best).count()),
        };
        let later = stopped.split_off(count.min(stopped.len()));
        for group in [stopped, later].into_iter().filter(|group| !group.is_empty()) {
            running.extend(&group);
            let serving =
                running.iter().filter(|it| it.state.can_run()).filter_map(|it| Some(it.view.as_ref()?.member.id));
            let start = RecoveryStep::StartWithData { members: list_names(&group), serving: serving.collect() };
            plan.add_step(start, list_reasons(&group));
        }
    }

    /// Removes the members with bad data and the lost ones, and lets the former join again. Returns those that do.
    fn plan_replacements(
        &self,
        plan: &mut RecoveryPlan,
        serving: &[&DiagnosedMember<'_>],
        replaced: Members<'d>,
    ) -> Members<'d> {
        let view = &self.diagnosis.evidence.view;
        let is_among =
            |member: &DiagnosedMember<'_>, all: &[&DiagnosedMember<'_>]| all.iter().any(|it| it.at == member.at);
        let corrupt: Vec<_> = view.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::Corrupt).collect();
        let agree = |a: &&DiagnosedMember<'_>| {
            serving
                .iter()
                .all(|b| !a.is_voter() || !b.is_voter() || self.diagnosis.evidence.is_same(a.at, b.at) == Some(true))
        };
        let is_diverged_running = !self.select(|it| it.state == MemberState::Diverged && !it.has_host).is_empty();
        if is_diverged_running || !corrupt.is_empty() && !serving.iter().all(agree) {
            return Vec::new();
        }
        // etcd adds no member while a voter is down.
        let is_down = |it: &DiagnosedMember<'_>| it.is_voter() && !is_among(it, serving);
        // It admits one learner, and whether another one is promoted or removed is the operator's decision.
        let is_joining =
            |it: &DiagnosedMember<'_>| self.request.joining.iter().any(|own| own.name == it.name && own.is_voter);
        let is_learner = |it: &DiagnosedMember<'_>| it.view.is_some() && !it.is_voter() && !is_joining(it);
        let can_add = self.select(|it| (is_down(it) || is_learner(it)) && !is_among(it, &replaced)).is_empty();
        let replaced = if can_add { replaced } else { Vec::new() };
        let lost = self.diagnosis.members.iter().filter(|member| self.is_lost(member));
        let has_joined = |it: &&DiagnosedMember<'_>| {
            !it.is_unstarted() || it.owner.map(|owner| owner.member) == it.view.as_ref().map(|view| view.member.id)
        };
        let removed = replaced.iter().copied().filter(has_joined).chain(lost);
        let removed: Vec<_> = removed.filter_map(|member| Some((member, member.view.as_ref()?.member.id))).collect();
        if !(replaced.is_empty() && corrupt.is_empty()) {
            plan.add_step(
                CompareHashes { all: false },
                "new members copy the leader's data, so it must agree with the others",
            );
        }
        for alarm in &corrupt {
            plan.add_step(
                DisarmAlarm { id: alarm.member_id, kind: alarm.kind },
                "the members that are running have the same data",
            );
        }
        if !removed.is_empty() {
            plan.add_step(
                SaveSnapshot { path: None, except: None },
                "keep a copy of the data before anything is removed",
            );
        }
        for (member, id) in &removed {
            plan.add_step(RemoveMember { id: *id }, member.reason.clone());
            for alarm in view.alarms.iter().filter(|alarm| alarm.member_id == *id && alarm.kind != AlarmKind::Corrupt) {
                plan.add_step(DisarmAlarm { id: *id, kind: alarm.kind }, "etcd keeps the alarms of removed members");
            }
        }
        // etcd admits one learner at a time, so one that has already joined is promoted first.
        let is_promoted = |it: &&&DiagnosedMember<'_>| {
            !it.is_voter() && self.request.joining.iter().any(|joining| joining.name == it.name && joining.is_voter)
        };
        serving.iter().filter(is_promoted).for_each(|member| self.plan_join(plan, member, false));
        let mut joining = replaced.clone();
        joining.sort_by_key(|member| (!member.is_unstarted(), member.view.is_some() && !member.is_voter()));
        for member in joining {
            self.plan_join(plan, member, member.view.is_none() || removed.iter().any(|(it, _)| it.at == member.at));
        }
        replaced
    }

    fn plan_join(&self, plan: &mut RecoveryPlan, member: &DiagnosedMember<'_>, is_added: bool) {
        let joining = self.request.joining.iter().find(|joining| joining.name == member.name);
        let (name, peer_urls) = (member.name.clone(), joining.map_or(&member.peer_urls, |it| &it.peer_urls).clone());
        let who = MemberSelector::At { name: name.clone(), peer_urls: peer_urls.clone() };
        if self.has_bad_files(member) {
            let (id, cluster) =
                (member.owner.map(|it| it.member), member.find_other_cluster(self.diagnosis.evidence.view.cluster_id));
            let archive = ArchiveData { name: name.clone(), id, other_cluster: cluster };
            plan.add_step(archive, "a new member needs an empty data directory; the old one is archived");
        }
        if is_added {
            let add = AddMember { name: name.clone(), peer_urls: peer_urls.clone(), learner: true };
            plan.add_step(add, "a learner does not vote, so it cannot break quorum while it catches up");
        }
        if !member.state.can_run() {
            plan.add_step(StartMember { name, peer_urls }, "the new member copies the data from the leader");
        }
        let is_voter = joining.map_or(member.is_voter() || member.view.is_none(), |joining| joining.is_voter);
        if is_voter && (is_added || !member.is_voter()) {
            plan.add_step(PromoteMember { who: who.clone() }, "make the new member a voter when it has caught up");
        }
        plan.add_step(AwaitHealthy { who }, "confirm that the new member is healthy");
    }
}
