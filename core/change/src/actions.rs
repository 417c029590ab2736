//! The actions that make up plans. Each has one file, which implements [`Action`], and one line in the list below.

pub mod access;
pub(crate) mod add_member;
pub mod adopt_peer_urls;
pub(crate) mod apply_transaction;
pub(crate) mod archive_data;
pub mod certificates;
pub mod change_settings;
pub mod check_clients;
pub mod check_space;
pub mod checks;
pub(crate) mod compact;
pub mod defragment;
pub mod disarm_alarm;
pub mod downgrade;
pub mod edit_keys;
pub(crate) mod grant_lease;
pub mod host_maintenance;
pub(crate) mod move_leader;
mod prepare_host;
pub(crate) mod promote_member;
mod put_files;
pub(crate) mod record_peer_urls;
pub mod recover_cluster;
pub mod reload_ca;
pub(crate) mod remove_member;
pub(crate) mod renew_lease;
pub mod restart_hook;
pub mod restart_member;
pub mod restore_cluster;
pub(crate) mod restore_keys;
pub mod revoke_lease;
pub(crate) mod run_program;
pub mod save_snapshot;
mod server_rejection;
pub(crate) mod start_at_boot;
pub mod start_member;
pub(crate) mod start_without_quorum;
pub(crate) mod stop_member;
mod stop_without_quorum;
pub(crate) mod update_peer_urls;
pub(crate) mod update_profile;
pub mod vacate_host;
pub(crate) mod write_join_wal;
pub mod write_keys;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use self::change_settings::SettingsStep;
use self::host_maintenance::HostMaintenance;
use self::recover_cluster::RecoveryStep;
use self::restart_hook::RestartHook;
use self::restore_cluster::RestoreStep;
pub use self::server_rejection::ServerRejection;
pub use self::start_without_quorum::StartWithoutQuorum;
pub use self::stop_without_quorum::StopWithoutQuorum;
#[cfg(test)]
use crate::tests::exhaustive::{ActionSamples, VoterEffect};
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::escape_word;
use etcdsh_client::rpc::{AccessChange, Cluster};
use etcdsh_observe::call::context::{CallContext, ResumeState};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{ClusterView, MemberView, PeerEvidence};

use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::hosts::{ClosureCall, HostClosures};
use crate::report::ChangeReport;

/// Declares [`ChangeAction`]. Journals store the words, so these never change.
macro_rules! list_actions {
    ($($file:ident::$name:ident = $word:literal,)* ; $($group:ident($changes:ident),)*) => {
        $(pub use $file::$name;
        impl $name {
            pub const WORD: &'static str = $word;
        })*

        /// An action as it is stored in a plan or a journal. It dereferences to its [`Action`].
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(tag = "action")]
        pub enum ChangeAction {
            $(#[serde(rename = $word)] $name($name),)*
            $(#[serde(untagged)] $group($changes),)*
        }

        impl ChangeAction {
            pub fn word(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => $word,)*
                    $(Self::$group(change) => change.word(),)*
                }
            }
        }

        list_actions!(@convert $($name($name),)* $($group($changes),)*);
    };
    (@convert $($variant:ident($action:ident),)*) => {
        $(impl From<$action> for ChangeAction {
            fn from(action: $action) -> Self {
                Self::$variant(action)
            }
        })*

        impl std::ops::Deref for ChangeAction {
            type Target = dyn Action;

            fn deref(&self) -> &Self::Target {
                match self { $(Self::$variant(action) => action,)* }
            }
        }

        #[cfg(test)]
        crate::tests::exhaustive::list_samples!($($variant($action),)*);
    };
}

list_actions! {
    save_snapshot::SaveSnapshot = "save_snapshot",
    add_member::AddMember = "add_member",
    remove_member::RemoveMember = "remove_member",
    promote_member::PromoteMember = "promote_member",
    update_peer_urls::UpdatePeerUrls = "update_peer_urls",
    adopt_peer_urls::AdoptPeerUrls = "adopt_peer_urls",
    move_leader::MoveLeader = "move_leader",
    stop_member::StopMember = "stop_member",
    archive_data::ArchiveData = "set_data_aside",
    vacate_host::VacateHost = "vacate_host",
    prepare_host::PrepareHost = "prepare_host",
    start_at_boot::EnableAtBoot = "enable_at_boot",
    start_at_boot::DisableAtBoot = "disable_at_boot",
    update_profile::UpdateProfile = "update_profile",
    record_peer_urls::RecordPeerUrls = "record_peer_urls",
    write_join_wal::WriteJoinWal = "write_join_wal",
    start_member::StartMember = "start_member",
    restart_member::RestartMember = "restart_member",
    defragment::DefragmentMember = "defragment",
    compact::CompactHistory = "compact",
    disarm_alarm::DisarmAlarm = "disarm_alarm",
    checks::ProveWrite = "prove_write",
    checks::CompareHashes = "compare_hashes",
    checks::AwaitHealthy = "await_healthy",
    checks::CheckObject = "check_object",
    check_clients::CheckClients = "check_clients",
    check_space::CheckSpace = "check_space",
    downgrade::EnableDowngrade = "enable_downgrade",
    downgrade::CancelDowngrade = "cancel_downgrade",
    write_keys::PutKey = "put_key",
    write_keys::DeleteKeys = "delete_keys",
    restore_keys::RestoreKeys = "restore_keys",
    edit_keys::EditKeys = "edit_keys",
    apply_transaction::ApplyTransaction = "apply_transaction",
    run_program::RunProgram = "run_program",
    grant_lease::GrantLease = "grant_lease",
    renew_lease::RenewLease = "renew_lease",
    revoke_lease::RevokeLease = "revoke_lease",
    certificates::ReplaceCertificate = "replace_certificate",
    certificates::CheckCertificates = "check_certificates",
    put_files::PutFiles = "put_files",
    reload_ca::ReloadCa = "reload_ca",
    // Each of the following is an enum, whose variants have their own words.
    ;
    Access(AccessChange),
    Restore(RestoreStep),
    Recovery(RecoveryStep),
    WithoutQuorum(StartWithoutQuorum),
    StopWithoutQuorum(StopWithoutQuorum),
    Hook(RestartHook),
    Maintenance(HostMaintenance),
    Settings(SettingsStep),
}

impl ChangeAction {
    /// Returns the restart that the action is or contains.
    pub fn as_restart(&self) -> Option<&RestartMember> {
        match self {
            Self::RestartMember(restart) => Some(restart),
            Self::Maintenance(maintenance) => Some(maintenance.restart()),
            Self::Settings(step) => step.as_restart(),
            _ => None,
        }
    }

    pub fn starts_member(&self, name: &str) -> bool {
        match self {
            Self::Restore(RestoreStep::StartMembers { members })
            | Self::Recovery(RecoveryStep::StartWithData { members, .. }) => {
                members.iter().any(|started| started == name)
            }
            _ => self.traits().starts_process && self.host_name() == Some(name),
        }
    }

    /// Returns true if it takes the data or the membership of a member away.
    pub(crate) fn replaces_member(&self) -> bool {
        matches!(
            self,
            Self::ArchiveData(_) | Self::RemoveMember(_) | Self::Restore(RestoreStep::InstallDataDirs { .. })
        )
    }

    /// Returns the member for whose sake a rolling change has this step.
    pub(crate) fn rolled_member(&self) -> Option<MemberId> {
        match self {
            Self::MoveLeader(transfer) => transfer.from,
            _ => self.target_member(),
        }
    }
}

/// The interface of an action to the planner, the guards and the executor. Only `async` methods do I/O.
///
/// The defaults are safe: an action takes the lock, needs a quorum, is never repeated after a lost response, and counts
/// as done only when the cluster shows it.
#[async_trait(?Send)]
pub trait Action {
    // Description.

    fn traits(&self) -> ActionTraits {
        ActionTraits::LOCKED
    }

    fn target_member(&self) -> Option<MemberId> {
        None
    }

    fn target_label(&self, view: &ClusterView) -> String {
        self.target_member().map_or_else(String::new, |id| view.member_label(id))
    }

    /// Returns the line with which the step begins, if that is not its word and its target.
    fn announce(&self) -> Option<String> {
        None
    }

    /// Returns whether it needs a confirmation, also in an operation that does not destroy anything otherwise.
    fn is_destructive(&self) -> bool {
        false
    }

    /// Returns the file in which it saves the data of the cluster.
    fn saved_snapshot(&self) -> Option<&std::path::Path> {
        None
    }

    // Requirements.

    /// Returns the member on whose host it acts. That host is observed before the step.
    fn host_name(&self) -> Option<&str> {
        None
    }

    /// Returns the members whose processes it may stop. The gate stops no others.
    fn stopped_members(&self) -> Vec<&str> {
        if self.traits().stops_process { Vec::from_iter(self.host_name()) } else { Vec::new() }
    }

    /// Adds what the action depends on to an observation of the members.
    async fn observe_inputs(&self, _cluster: &Arc<Cluster>, _view: &mut ClusterView) -> Result<()> {
        Ok(())
    }

    /// Checks that it would work on the member's host, before the first step of the plan.
    async fn check_host(&self, _ctx: &CallContext<'_>, _view: &ClusterView, _allow: &[RefusalCode]) -> Result<()> {
        Ok(())
    }

    // Conditions for skipping the step.

    /// Returns why there is nothing to do, if so. `find_reason_to_skip` decides whether the view can be trusted.
    fn find_done_reason(&self, _view: &ClusterView) -> Option<String> {
        None
    }

    /// Returns why there is nothing to do, if a real run would find that out only in [`Self::perform`]. It is for dry
    /// runs. What cannot be read does not count as done.
    async fn read_done_reason(&self, _ctx: &CallContext<'_>, _view: &ClusterView) -> Option<String> {
        None
    }

    /// Returns whether an interrupted run did it, if that is known without the outcome in its journal.
    fn was_done_by(&self, _resumed: &ResumeState) -> Option<bool> {
        None
    }

    /// Returns whether the user's `--allow` takes the step out of the plan.
    fn is_waived(&self, _view: &ClusterView, _allow: &[RefusalCode]) -> bool {
        false
    }

    // Effect on the cluster.

    /// Applies its lasting effect as the guards must expect it: the worst case, if there are several.
    fn predict(&self, _view: &mut ClusterView) {}

    /// Applies its effect if all goes well, for clusters without servers.
    fn simulate(&self, view: &mut ClusterView) {
        self.predict(view);
    }

    /// Returns the ID of a member that it has added already.
    fn find_added_member(&self, _view: &ClusterView) -> Option<MemberId> {
        None
    }

    // Refusals. The guards check the quorum themselves.

    /// Returns whether it needs no quorum, because it only starts a member or works without the cluster.
    fn only_starts(&self, _view: &ClusterView) -> bool {
        self.traits().is_on_hosts
    }

    /// Returns whether it is only safe if this host reaches a quorum of healthy members.
    fn affects_members(&self, _view: &ClusterView) -> bool {
        self.traits().needs_lock
    }

    fn refuse(&self, _view: &ClusterView, _refusals: &mut Vec<StepRefusal>) {}

    /// Adds the refusals that apply although there is nothing to do.
    fn refuse_when_done(&self, _view: &ClusterView, _refusals: &mut Vec<StepRefusal>) {}

    /// Predicts whether the server accepts it and applies it in time.
    fn check_accepted(&self, _view: &ClusterView) -> Result<(), ServerRejection> {
        Ok(())
    }

    // Execution.

    /// Runs before the first step of the plan.
    async fn prepare(&self, _run: &Executor<'_>) -> Result<()> {
        Ok(())
    }

    /// Returns the condition and the timeout of the wait before the step, if they differ from the default.
    fn describe_readiness(&self, _run: &Executor<'_>) -> Option<(&'static str, Duration)> {
        None
    }

    /// Runs after the guards, before the step is in the journal.
    async fn check_ready(&self, _run: &Executor<'_>, _view: &ClusterView) -> Result<()> {
        Ok(())
    }

    /// Performs the action, through `RunningStep::send` or on a host.
    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect>;

    /// Returns the caller's closure that performs it, if there is one, with the record that it gets.
    fn find_closure(&self, _closures: HostClosures, _view: &ClusterView) -> Option<ClosureCall> {
        None
    }

    /// Runs after the last step of the plan, if all succeeded.
    async fn clean_up(&self, _run: &Executor<'_>) -> Result<()> {
        Ok(())
    }

    // Confirmation.

    /// Reads the outcome after a lost response. It must not repeat the request.
    async fn resolve_lost_response(&self, step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        step.wait_for_lost_effect(lost, async |_| false).await.map(|_| StepEffect::default())
    }

    /// Waits until a quorum confirms the effect. Returns details for the report.
    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.wait_until_shown(|view| self.find_done_reason(view).is_some()).await
    }

    /// Checks the confirmed cluster, before the next step.
    fn check_outcome(&self, _step: &RunningStep<'_>) -> Result<()> {
        Ok(())
    }

    /// Runs when the journal is closed, also after a failure, and completes the report.
    fn finish(&self, _run: &Executor<'_>, _after: &ClusterView, _report: &mut ChangeReport) {}

    /// Says what the user can or must do after a finished run. The last step that has advice gives it.
    fn describe_result(&self, _run: &Executor<'_>, _report: &ChangeReport) -> Option<String> {
        None
    }

    /// Returns further advice for a run that stopped with this error code.
    fn advise_after_stop(&self, _run: &Executor<'_>, _after: &ClusterView, _code: &str) -> Option<String> {
        None
    }
}

/// The properties of an action that do not depend on the cluster.
#[derive(Debug, Clone, Copy)]
pub struct ActionTraits {
    /// It may take a member down, or changes how many may be down.
    pub needs_lock: bool,
    /// Voters have to agree on it, so it cannot happen without a quorum.
    needs_agreement: bool,
    /// It changes neither the cluster nor a host.
    pub is_read_only: bool,
    /// The response proves its effect, so [`Action::confirm`] is not called.
    pub is_confirmed_by_response: bool,
    /// The cluster does not show it afterwards, so only the journal has it.
    pub leaves_no_trace: bool,
    /// It writes keys of the user.
    pub writes_keys: bool,
    /// It changes how much of a database is in use, so later steps cannot check their disks in advance.
    pub frees_space: bool,
    /// It works on hosts while the cluster may be unreachable, so the cluster is not observed for it.
    pub is_on_hosts: bool,
    /// Neighbouring steps with this trait run at the same time.
    pub runs_together: bool,
    moves_leader: bool,
    pub stops_process: bool,
    pub starts_process: bool,
    /// It waits for a member that starts, which needs new entries in the raft log.
    pub needs_log_entries: bool,
    /// The downtime of its member. A leader first hands over to another voter.
    pub downtime: MemberDowntime,
    /// The subject of "… would leave 1 of 2 voters healthy", and the remedy if it is not the usual one.
    pub quorum_risk: (&'static str, Option<&'static str>),
    /// Further error codes with which a server refuses it for some seconds, without applying it.
    pub temporary_codes: &'static [&'static str],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberDowntime {
    None,
    /// The member is healthy again at the end of the step.
    Temporary,
    Lasting,
}

impl ActionTraits {
    /// A request that takes no member down.
    const REQUEST: Self = ActionTraits {
        needs_lock: false,
        needs_agreement: false,
        is_read_only: false,
        is_confirmed_by_response: false,
        leaves_no_trace: false,
        writes_keys: false,
        frees_space: false,
        is_on_hosts: false,
        runs_together: false,
        moves_leader: false,
        stops_process: false,
        starts_process: false,
        needs_log_entries: false,
        downtime: MemberDowntime::None,
        quorum_risk: ("this step", None),
        temporary_codes: &[],
    };
    const LOCKED: Self = ActionTraits { needs_lock: true, ..Self::REQUEST };
    const AGREED: Self = ActionTraits { needs_agreement: true, ..Self::REQUEST };
    const MEMBERSHIP: Self = ActionTraits { needs_lock: true, ..Self::AGREED };
    const CONFIRMED_BY_RESPONSE: Self = ActionTraits { is_confirmed_by_response: true, ..Self::REQUEST };
    const ON_HOSTS: Self = ActionTraits { is_on_hosts: true, needs_lock: true, ..Self::CONFIRMED_BY_RESPONSE };
    const KEYS: Self = ActionTraits { writes_keys: true, ..Self::CONFIRMED_BY_RESPONSE };
    const READ: Self = ActionTraits { is_read_only: true, ..Self::CONFIRMED_BY_RESPONSE };

    pub fn is_restart(self) -> bool {
        self.stops_process && self.starts_process
    }

    pub(crate) fn may_change_leader(self) -> bool {
        self.moves_leader || self.downtime != MemberDowntime::None
    }
}

/// Returns why an action has nothing to do, if so. This needs a member list that a quorum confirmed. Without a quorum
/// the list cannot change, so the last known one is enough for actions that voters have to agree on.
pub fn find_reason_to_skip(view: &ClusterView, action: &ChangeAction) -> Option<String> {
    let is_settled = action.traits().needs_agreement && view.healthy_voters() < view.quorum_size();
    if view.confirmed || is_settled { action.find_done_reason(view) } else { None }
}

/// Returns the cluster after an action, as the guards expect it.
#[must_use]
pub fn predict_after(view: &ClusterView, action: &ChangeAction) -> ClusterView {
    let mut next = view.clone();
    if find_reason_to_skip(view, action).is_none() {
        action.predict(&mut next);
    }
    next
}

/// Applies an action as servers and hosts do if all goes well.
pub fn simulate_step(view: &mut ClusterView, action: &ChangeAction) {
    if find_reason_to_skip(view, action).is_none() {
        action.simulate(view);
    }
}

/// A member by ID or peer URLs. A member that is not added yet has no ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberSelector {
    Id(MemberId),
    /// The member with these peer URLs. It has this name once it has started.
    At {
        name: String,
        peer_urls: Vec<String>,
    },
}

impl From<MemberId> for MemberSelector {
    fn from(id: MemberId) -> Self {
        MemberSelector::Id(id)
    }
}

impl MemberSelector {
    pub fn find_member<'v>(&self, view: &'v ClusterView) -> Option<&'v MemberView> {
        match self {
            MemberSelector::Id(id) => view.get(*id),
            MemberSelector::At { peer_urls, .. } => view.find_by_peer_urls(peer_urls),
        }
    }

    fn known_id(&self) -> Option<MemberId> {
        if let MemberSelector::Id(id) = self { Some(*id) } else { None }
    }

    /// Returns its name for messages, with the ID if the ID is permanent.
    fn format_label(&self, view: &ClusterView) -> String {
        match self {
            MemberSelector::Id(id) => view.member_label(*id),
            MemberSelector::At { name, .. } => escape_word(name),
        }
    }
}

// The rules in `check_accepted` come from etcd's `server/etcdserver/server.go` and
// `server/etcdserver/api/membership/cluster.go`. They apply with `--strict-reconfig-check`, which is on by default. A
// member is "started" once it has published its name.

fn require_member(view: &ClusterView, id: MemberId) -> Result<&MemberView, ServerRejection> {
    view.get(id).ok_or(ServerRejection::MemberNotFound)
}

fn has_started(member: &&MemberView) -> bool {
    member.member.has_started()
}

/// etcd calls a member connected if the one that gets the request has had a connection to it for five seconds. Here, a
/// member that responds, or is merely unreachable from this host, counts as connected.
fn is_connected(member: &&MemberView) -> bool {
    member.known_status().is_some() || member.evidence != PeerEvidence::None
}

/// An accepted change is proposed, and times out without a quorum.
fn check_proposal(view: &ClusterView) -> Result<(), ServerRejection> {
    if view.working_voters() < view.quorum_size() { Err(ServerRejection::Timeout) } else { Ok(()) }
}
