//! The reasons for which a recovery is refused. They are data until a result or an error is built from them.

mod texts;

use etcdsh_client::profile::SetLayout;
use etcdsh_host::platform::RancherProduct;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::state::lineage::Successor;
use etcdsh_observe::state::small_cluster::DoubtedCluster;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataConflict, DiagnosedMember};

use super::by_hand::list_steps_after_refusal;
use super::command::RecoverCommand;
use super::last_copy::{refuse_uncompared, refuse_unproven_quorum};
use super::next_step::prefer_empty_disk_repair;
use super::planner::{BackupCopy, LoneMember, Members, NewData, RecoveryPlan, RecoveryRequest};
use super::replicas::{render_remaining_claims, render_scaled_down};
use super::unmounted::render_unmounted;

type Member<'d> = &'d DiagnosedMember<'d>;

#[derive(Debug, Clone)]
pub enum RecoveryRefusal<'d> {
    /// The profile has no hosts, and the only member knows none of its other endpoints.
    LoneMember(&'d LoneMember),
    /// The disks of these members are needed, and the profile has no hosts.
    NoHosts(Members<'d>),
    /// The profile has no hosts, and the quorum serves with members that this host cannot connect to.
    NotReached,
    /// The platform has its own steps: for a new cluster with these data, or else for the repair of these members.
    OwnProcedure {
        product: RancherProduct,
        members: Members<'d>,
        data: Option<NewData>,
    },
    /// These members may still serve, or have newer data.
    Unread(Members<'d>),
    /// These signs show a lost member, or a cluster that cannot be stopped.
    OtherServers(Vec<String>),
    AllLost,
    /// The StatefulSet has too few replicas for these members.
    ScaledDown {
        layout: &'d SetLayout,
        members: Members<'d>,
    },
    /// These lost members have claims, on which new pods could start.
    ClaimsRemain {
        layout: &'d SetLayout,
        members: Members<'d>,
    },
    /// Members may have accepted writes since an interrupted run saved its snapshot.
    LaterWrites {
        members: Members<'d>,
        backup: &'d BackupCopy,
    },
    Conflict(DataConflict),
    /// `away` are the members of the successor that are not shown to have the diagnosed cluster, and `unknown` those
    /// that may still serve.
    Replaced {
        successor: &'d Successor,
        best: Member<'d>,
        away: Members<'d>,
        unknown: Members<'d>,
    },
    /// A backup is ahead of the best disk, and is not shown to continue it.
    DoubtfulBackup {
        backup: &'d BackupCopy,
        doubt: &'d str,
        best: Member<'d>,
    },
    /// A WAL has writes that the best database lacks, and cannot get.
    OrphanedLog {
        orphaned: Member<'d>,
        best: Member<'d>,
    },
    /// A WAL has writes that the backup lacks, and cannot get.
    DroppedLog {
        backup: &'d BackupCopy,
        member: &'d str,
        obstacle: &'d str,
    },
    /// The backup can get the writes of a WAL only as a decrypted file.
    Decrypting {
        backup: &'d BackupCopy,
        member: &'d str,
    },
    /// The cluster has had writes that the best copy lacks.
    MissingWrites {
        best: Member<'d>,
    },
    /// These voters have no host, and are not known to have run.
    NeverStarted(Members<'d>),
    /// These voters have new peer URLs, and cannot find each other.
    AddressesChanged(Members<'d>),
    /// Nothing shows whether the cluster has been replaced, for this reason.
    RecordUnreadable(&'d str),
    /// Nothing shows whether a backup has more than the disks, for this reason.
    BackupsUnreadable(&'d str),
    /// The voters that serve could not be compared, for this reason.
    Uncompared(&'d str),
    /// A member that would be replaced may have the only correct data, as this text explains.
    UnprovenQuorum(String),
    NoCopy,
    /// The disks of these members are not mounted.
    Unmounted(Members<'d>),
    /// These data would replace those of a running quorum.
    Serving(NewData),
    /// A new root password takes a rebuild.
    PasswordReset,
    /// These members of a new cluster could not start.
    Blocked(Members<'d>),
    /// The member with the newest writes cannot start, and `next` would be elected.
    BestBlocked {
        best: Member<'d>,
        next: Member<'d>,
    },
    V2Data {
        members: Members<'d>,
        data: NewData,
    },
}

impl RecoveryRefusal<'_> {
    /// Returns true if its remedy is a list of steps by hand.
    pub fn needs_steps_by_hand(&self, request: &RecoveryRequest) -> bool {
        let is_replaced =
            request.successor.as_ref().is_some_and(|(successor, has_run)| *has_run || successor.is_unfinished_return);
        match self {
            Self::LoneMember(_) | Self::OwnProcedure { .. } => true,
            Self::NoHosts(_) => !is_replaced,
            _ => false,
        }
    }

    pub fn render(&self, diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
        let mut rendered = self.render_without_steps(diagnosis, request);
        if self.needs_steps_by_hand(request) {
            let heading = diagnosis.evidence.setup.platform.introduce_steps();
            let steps = list_steps_after_refusal(diagnosis, self, request).join("; ");
            rendered.remedy = format!("{}. {heading} {steps}", rendered.remedy);
        }
        rendered
    }

    /// Like [`Self::render`], for a result that lists the steps by hand itself.
    pub fn render_without_steps(&self, diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
        let mut rendered = match self {
            Self::LoneMember(lone) => texts::render_without_hosts(diagnosis, lone.describe(&diagnosis.evidence.view)),
            Self::NotReached => texts::render_not_reached(diagnosis, request),
            Self::OwnProcedure { product, .. } => texts::render_own_procedure(*product, request),
            Self::NoHosts(members) => texts::render_no_hosts(diagnosis, members, request),
            Self::Unread(members) => texts::render_unknown(diagnosis, members, request),
            Self::OtherServers(signs) => texts::render_other_servers(signs),
            Self::ScaledDown { layout, members } => render_scaled_down(layout, members, diagnosis, request),
            Self::ClaimsRemain { layout, members } => render_remaining_claims(layout, members, diagnosis, request),
            Self::AllLost => texts::render_all_lost(diagnosis, request),
            Self::LaterWrites { members, backup } => texts::render_later_writes(members, backup, request),
            Self::Conflict(conflict) => texts::render_conflict(diagnosis, conflict, request),
            Self::Replaced { successor, best, away, unknown } => {
                texts::render_replaced(diagnosis, successor, best, away, unknown, request)
            }
            Self::DoubtfulBackup { backup, doubt, best } => texts::render_doubtful_backup(backup, doubt, best, request),
            Self::OrphanedLog { orphaned, best } => texts::render_orphaned_log(orphaned, best, request),
            Self::DroppedLog { backup, member, obstacle } => {
                texts::render_dropped_log(backup, member, obstacle, request)
            }
            Self::Decrypting { backup, member } => texts::render_decrypting(backup, member, request),
            Self::MissingWrites { best } => texts::render_missing_writes(best, request),
            Self::NeverStarted(members) => texts::render_never_started(diagnosis, members, request),
            Self::AddressesChanged(members) => texts::render_new_addresses(members, request),
            Self::RecordUnreadable(problem) => texts::render_unchecked(
                "the record of earlier rebuilds",
                "this cluster may have been replaced",
                problem,
                request,
            ),
            Self::BackupsUnreadable(problem) => {
                texts::render_unchecked("the backups", "they may have writes that the disks lack", problem, request)
            }
            Self::Uncompared(cause) => refuse_uncompared(cause, &suggest_unchecked(request)),
            Self::UnprovenQuorum(doubt) => refuse_unproven_quorum(doubt.clone(), &suggest_unchecked(request)),
            Self::Unmounted(members) => render_unmounted(members, request),
            Self::NoCopy => {
                let refused = texts::render_no_copy(diagnosis, request);
                StepRefusal { remedy: prefer_empty_disk_repair(diagnosis, request, refused.remedy), ..refused }
            }
            Self::Serving(data) => texts::render_serving(data, diagnosis, request),
            Self::PasswordReset => texts::render_password_reset(request),
            Self::Blocked(members) => texts::render_blocked(diagnosis, members, request),
            Self::BestBlocked { best, next } => texts::render_without_best(diagnosis, best, next, request),
            Self::V2Data { members, data } => texts::render_v2_data(members, data, request),
        };

        if let Some(DoubtedCluster { id: doubted, had_more_members: false }) = diagnosis.evidence.doubted
            && rendered.code == RefusalCode::MemberUnknown
            && request.pinned.is_none()
        {
            rendered.remedy += &format!(
                ". Cluster {doubted} is empty or has few of the hosts, so it may have been started by mistake. Only if it is the real one, \
                 and the other hosts are spare, set `cluster_id = \"{doubted}\"` in the profile instead"
            );
        }
        rendered
    }
}

fn suggest_unchecked(request: &RecoveryRequest) -> String {
    format!("run {}", RecoverCommand::repeat(request).with_allowed(RefusalCode::CheckFailed))
}

impl RecoveryPlan<'_> {
    pub fn render_refusals(&self, diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Vec<StepRefusal> {
        self.refusals.iter().map(|refusal| refusal.render(diagnosis, request)).collect()
    }
}
