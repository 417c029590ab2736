//! The steps that replace the data of a whole cluster on its members' hosts. Each step acts on all members at the same
//! time.
//!
//! No member is stopped before all copies are complete. An interrupted restore leaves each member with its old data, in
//! place or archived, or with the new data. The IDs in the new data follow from the token. So a run with the same token
//! recognizes restored members and does the rest, from any host and without the journal.

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_base::record;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_base::value::{Value, to_value};
use etcdsh_base::wait::{WaitStatus, WaitTimedOut};
use etcdsh_client::profile::{DefaultLimit, Profile};
use etcdsh_client::rpc::Cluster;
use etcdsh_host::{ArchivedData, MemberDriver, StagedData};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hash::{DataConsistency, compare_members};
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::lineage::{DEFAULT_REVISION_BUMP, Successor};
use etcdsh_observe::state::rebuilds::record_new_cluster;
use etcdsh_observe::view::ClusterView;
use etcdsh_observe::{file_source, revision_samples};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::storage_error::{StorageError, StorageFileError};
use etcdsh_storage::restore::{RestoreSpec, raise_revision, restore_data_dir};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::ChangePlan;
use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};
use crate::gate::StopScope;
use crate::gate::replaced_data::ReplacedDisks;
use crate::gate::wait::{StartWait, is_rejected_login};
use crate::plan::hosts::run_on_all;

/// The beginning of the token of `cluster recover`, which resumes from its journal and not by the token.
pub const RECOVERY_TOKEN: &str = "etcdsh.recovered-";
/// The field in the result of [`RestoreStep::InstallDataDirs`] with the archive that is the way back.
pub const NEWEST_ARCHIVE: &str = "archive";
/// The timeout of a connection to a peer URL.
const CONNECT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(1);

/// A step of a restore, with the names of its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum RestoreStep {
    CreateDataDirs { members: Vec<String>, token: String },
    CopyDataDirs { members: Vec<String> },
    StopMembers { members: Vec<String> },
    InstallDataDirs { members: Vec<String>, replaces: Vec<ClusterId> },
    StartMembers { members: Vec<String> },
    CompareMembers { members: Vec<String> },
}

/// The new cluster, which all steps share.
pub struct ClusterRestore {
    pub file: PathBuf,
    /// The SHA-256 of the snapshot's data when it was checked, in hex; none if the file is not saved yet.
    pub sha256: Option<String>,
    pub token: String,
    pub cluster_id: ClusterId,
    /// The first revision of the new cluster.
    pub revision: Cell<Revision>,
    pub members: Vec<RestoreMember>,
    /// The names under which the snapshot's origin is recorded.
    pub origins: Vec<String>,
    /// The clusters that respond at the endpoints, or have data on the hosts.
    pub replaces: Vec<ClusterId>,
    pub progress: RestoreProgress,
}

/// The state that the steps leave for later steps, and for the result.
#[derive(Default)]
pub struct RestoreProgress {
    /// The directory on this host in which the data directories are created.
    pub staging: RefCell<Option<StagingDir>>,
    may_have_stopped: Cell<bool>,
    pub(crate) disks: ReplacedDisks,
    pub checks: RefCell<Vec<ClusterCheck>>,
}

/// A member of the new cluster.
pub struct RestoreMember {
    pub id: MemberId,
    pub peer_urls: Vec<String>,
    pub host: Option<MemberDriver>,
    pub spec: RestoreSpec,
    /// Set if an earlier run has restored it. It keeps its data.
    pub is_restored: bool,
    /// Its new data on its host, beside the old data.
    pub copy: OnceCell<StagedData>,
    /// The new path of its old data.
    pub archive: OnceCell<ArchivedData>,
}

record! {
    /// A check of a restored cluster.
    pub struct ClusterCheck {
        /// Name of the check. A restore drill runs healthy, hash (or contents, if the members return no hash), keys,
        /// users, roles, leases and write. After contents, multiple members are also compared with each other by hash.
        check: String,
        /// True if the check passed; null if the values could not be compared.
        #[role(Verdict)]
        ok: Option<bool>,
        /// The value in the snapshot.
        expected: String,
        /// The value in the cluster.
        found: String,
    }
}

impl ClusterCheck {
    pub fn new(check: &str, ok: Option<bool>, expected: impl Display, found: impl Display) -> Self {
        ClusterCheck { check: check.to_owned(), ok, expected: expected.to_string(), found: found.to_string() }
    }

    pub fn compare<T: PartialEq + Display>(check: &str, expected: T, found: T) -> Self {
        Self::new(check, Some(expected == found), expected, found)
    }

    pub fn describe_failure(&self) -> Option<String> {
        if self.ok == Some(false) { Some(format!("the {} check failed: {}", self.check, self.found)) } else { None }
    }
}

impl RestoreStep {
    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::CreateDataDirs { .. } => "create_data_dirs",
            Self::CopyDataDirs { .. } => "copy_data_dirs",
            Self::StopMembers { .. } => "stop_members",
            Self::InstallDataDirs { .. } => "install_data_dirs",
            Self::StartMembers { .. } => "start_members",
            Self::CompareMembers { .. } => "compare_members",
        }
    }

    fn members(&self) -> &[String] {
        match self {
            Self::CreateDataDirs { members, .. }
            | Self::CopyDataDirs { members }
            | Self::StopMembers { members }
            | Self::InstallDataDirs { members, .. }
            | Self::StartMembers { members }
            | Self::CompareMembers { members } => members,
        }
    }

    fn title(&self) -> &'static str {
        match self {
            Self::CreateDataDirs { .. } => "create the data directories",
            Self::CopyDataDirs { .. } => "copy the data directories to the members' hosts",
            Self::StopMembers { .. } => "stop the members",
            Self::InstallDataDirs { .. } => "archive the old data directories, and install the new ones",
            Self::StartMembers { .. } => "start all members",
            Self::CompareMembers { .. } => "compare all members",
        }
    }
}

#[async_trait(?Send)]
impl Action for RestoreStep {
    /// The lock of a restore has rules of its own, because the cluster may be unable to hold it.
    fn traits(&self) -> ActionTraits {
        ActionTraits { needs_lock: false, ..ActionTraits::ON_HOSTS }
    }

    fn is_destructive(&self) -> bool {
        true
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.members().iter().map(|name| escape_word(name)).join(", ")
    }

    fn stopped_members(&self) -> Vec<&str> {
        // A member that has been started during the installation is stopped again before it gets its old data back.
        let (Self::StopMembers { members } | Self::InstallDataDirs { members, .. }) = self else { return Vec::new() };
        members.iter().map(String::as_str).collect()
    }

    fn announce(&self) -> Option<String> {
        let title = self.title();
        // The token is reported first: a killed process cannot report it later.
        let Self::CreateDataDirs { token, .. } = self else { return Some(title.to_owned()) };
        if token.starts_with(RECOVERY_TOKEN) {
            return Some(title.to_owned());
        }
        Some(format!("{title}; the restore can be resumed with `--initial-cluster-token {}`", quote_argument(token)))
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let restore = step.restore.ok_or_else(|| Error::internal("a step of a restore is in another plan"))?;
        if let Err(error) = restore.perform_step(self, step).await {
            let is_installed = matches!(self, Self::StartMembers { .. } | Self::CompareMembers { .. });
            return Err(if is_installed { error } else { Box::pin(step.turn_back(restore, error)).await });
        }

        if self.members().is_empty() {
            return Ok(StepEffect::already("all members have the restored data"));
        }
        Ok(match self {
            Self::InstallDataDirs { .. } => match restore.find_newest_archive(step.view) {
                None => StepEffect::with_detail("there was no old data"),
                Some(newest) => StepEffect::with_fields(
                    format!("the old data was archived in {}", restore.list_archives().join(", ")),
                    [(NEWEST_ARCHIVE, Value::from(newest.data.as_str()))],
                ),
            },
            Self::CompareMembers { .. } => {
                let checks = restore.progress.checks.borrow();
                let failed: Vec<_> = checks.iter().filter_map(ClusterCheck::describe_failure).collect();
                StepEffect::with_fields(failed.join("; "), [("checks", to_value(&*checks).map_err(Error::internal)?)])
            }
            _ => StepEffect::default(),
        })
    }
}

impl RestoreMember {
    pub fn require_host(&self) -> Result<&MemberDriver> {
        let host = self.host.as_ref().filter(|host| host.is_known());
        host.ok_or_else(|| RestoreObstacle::NoHostDriver { member: self.spec.name.clone() }.into())
    }

    /// Returns the path of its new data directory in a directory.
    pub fn data_dir_in(&self, directory: &Path) -> PathBuf {
        directory.join(self.spec.data_dir.file_name().unwrap_or_default())
    }
}

impl ClusterRestore {
    pub fn plan_steps(&self, plan: ChangePlan) -> ChangePlan {
        let all = || self.members.iter().map(|member| member.spec.name.clone()).collect();
        let pending = || self.list_pending().map(|member| member.spec.name.clone()).collect();
        let token = self.token.clone();
        let replaces = self.replaces.clone();
        let steps = [
            (
                RestoreStep::CreateDataDirs { members: pending(), token },
                "the members do not have the snapshot's data yet",
            ),
            (RestoreStep::CopyDataDirs { members: pending() }, "no member is stopped until all copies are complete"),
            (RestoreStep::StopMembers { members: pending() }, "old members must not connect to restored ones"),
            (RestoreStep::InstallDataDirs { members: pending(), replaces }, "the old data is archived, never deleted"),
            (RestoreStep::StartMembers { members: all() }, "the cluster serves requests only once a quorum is running"),
            (RestoreStep::CompareMembers { members: all() }, "confirm that the new cluster is healthy"),
        ];

        let plan = ChangePlan { cluster_id: self.cluster_id, ..plan };
        steps.into_iter().fold(plan, |plan, (action, reason)| plan.with_step(action, reason))
    }

    /// Sets the first revision from that of the snapshot.
    pub fn set_snapshot_revision(&self, snapshot: Revision) -> Result<()> {
        let bump = self.members.first().and_then(|member| member.spec.bump_revision).unwrap_or(0);
        self.revision.set(Revision(raise_revision(snapshot.0, bump)?));
        Ok(())
    }

    pub(crate) fn is_of_recovery(&self) -> bool {
        self.token.starts_with(RECOVERY_TOKEN)
    }

    /// Returns true for a rebuild that has stopped a working cluster only to give root a new password.
    pub(crate) fn is_reset(&self) -> bool {
        self.is_of_recovery() && self.members.iter().any(|member| member.spec.root_password_hash.is_some())
    }

    /// Returns the members that get new data.
    pub fn list_pending(&self) -> impl Iterator<Item = &RestoreMember> {
        self.members.iter().filter(|member| !member.is_restored)
    }

    pub fn find_member(&self, name: &str) -> Option<&RestoreMember> {
        self.members.iter().find(|member| member.spec.name == name)
    }

    pub fn peer_urls(&self) -> impl Iterator<Item = &String> {
        self.members.iter().flat_map(|member| &member.peer_urls)
    }

    fn list_archives(&self) -> Vec<String> {
        self.members.iter().filter_map(|member| member.archive.get().map(ToString::to_string)).collect()
    }

    /// Returns the archive of the member that was furthest ahead, as far as the members have told.
    fn find_newest_archive(&self, old: &ClusterView) -> Option<&ArchivedData> {
        let find_index = |member: &&RestoreMember| {
            let listed = old.members.iter().find(|listed| listed.member.name == member.spec.name)?;
            Some(listed.known_status()?.raft_index)
        };
        let archived = self.members.iter().filter(|member| member.archive.get().is_some());
        archived.max_by_key(find_index)?.archive.get()
    }

    /// Returns the path of the directory with the new data directories.
    fn staging_path(&self) -> Result<PathBuf> {
        let path = self.progress.staging.borrow().as_ref().map(|staging| staging.path().to_owned());
        path.ok_or_else(|| Error::internal("the restore has no directory for its data directories"))
    }

    /// Creates the data directories in a directory. The file is read once per member, so its hash is compared each
    /// time: members would differ if the file were replaced in between.
    pub async fn create_data_dirs(&self, ctx: &CallContext<'_>, directory: &Path) -> Result<()> {
        let create = async |member: &RestoreMember| {
            let spec = RestoreSpec { data_dir: member.data_dir_in(directory), ..member.spec.clone() };
            let checked = self.sha256.clone();
            let write = move |image: &BoltFile| {
                let found = restore_data_dir(image, &spec)?.sha256;
                if checked.is_some_and(|checked| checked != found) {
                    return Err(StorageError::new(image.file_location(), StorageFileError::Changed).into());
                }
                Ok(())
            };
            file_source::create_from_file(ctx, "file", &self.file, write).await
        };
        run_on_all(self.list_pending(), create).await.map(drop)
    }

    /// Records the origin of the new cluster, before it serves clients.
    pub fn record_origins(&self, ctx: &CallContext<'_>) -> Result<()> {
        let origins = self.origins.iter().cloned().chain(self.replaces.iter().map(ClusterId::to_string));
        revision_samples::record_restore(ctx.caller_dirs(), origins, self.cluster_id, self.revision.get())
    }

    fn record_as_successor(&self, ctx: &CallContext<'_>) -> Result<()> {
        let members = self.members.iter().map(|member| member.spec.name.clone()).collect();
        let is_raised =
            self.members.iter().all(|member| member.spec.bump_revision >= Some(DEFAULT_REVISION_BUMP.unsigned_abs()));
        let new = Successor {
            cluster: self.cluster_id,
            members,
            revision: is_raised.then(|| self.revision.get()),
            is_unfinished_return: false,
        };
        record_new_cluster(ctx.caller_dirs(), &new, self.revision.get(), &self.replaces)
    }

    async fn perform_step(&self, action: &RestoreStep, step: &RunningStep<'_>) -> Result<()> {
        match action {
            RestoreStep::CreateDataDirs { .. } => self.create_data_dirs(step.ctx, &self.staging_path()?).await,
            RestoreStep::CopyDataDirs { .. } => self.copy_data_dirs(step).await,
            RestoreStep::StopMembers { .. } => self.stop_members(step).await,
            RestoreStep::InstallDataDirs { .. } => self.install_data_dirs(step).await,
            RestoreStep::StartMembers { .. } => self.start_members(step).await,
            RestoreStep::CompareMembers { .. } => {
                let checks = self.compare_members(step).await?;
                self.progress.checks.replace(checks);
                Ok(())
            }
        }
    }

    async fn copy_data_dirs(&self, step: &RunningStep<'_>) -> Result<()> {
        let directory = self.staging_path()?;
        run_on_all(self.list_pending(), async |member| {
            let copy = member.require_host()?.stage_data(step.ctx, &member.data_dir_in(&directory)).await?;
            Ok(member.copy.get_or_init(|| copy))
        })
        .await?;
        drop(self.progress.staging.take());

        // During the copy, the old cluster may have been replaced, or may have recovered.
        step.check_owners_unchanged(step.view).await?;
        step.check_unwritten(self).await?;
        match step.observe_members().await {
            Ok(old) if old.cluster_id != self.cluster_id && !step.allows(RefusalCode::ClusterServes) => {
                check_not_serving(&old)?;
            }
            _ => step.ctx.check_cancelled()?,
        }
        self.record_origins(step.ctx)
    }

    async fn stop_members(&self, step: &RunningStep<'_>) -> Result<()> {
        self.progress.may_have_stopped.set(true);
        run_on_all(self.list_pending(), async |member| guard_member(step.ctx, member.require_host()?).await).await?;
        step.stop_together(StopScope::WholeCluster, &[]).await?;

        if self.members.iter().any(|member| member.is_restored) || step.allows(RefusalCode::MemberAnswers) {
            return Ok(());
        }
        check_urls_free(step.ctx, self.peer_urls()).await
    }

    async fn install_data_dirs(&self, step: &RunningStep<'_>) -> Result<()> {
        let ctx = step.ctx;
        step.check_replaceable(self).await?;

        self.record_as_successor(ctx)?;
        run_on_all(self.list_pending(), async |member| step.replace_data(self, member).await).await?;

        // An interrupted run may have left the guard of a restored member.
        run_on_all(&self.members, async |member| member.require_host()?.remove_restore_guard(ctx).await).await.map(drop)
    }

    async fn start_members(&self, step: &RunningStep<'_>) -> Result<()> {
        revision_samples::record_cluster_start(step.ctx.caller_dirs(), self.cluster_id)?;

        let start = async |member: &RestoreMember| step.open_gate(&member.spec.name)?.start_with_data().await;
        run_on_all(&self.members, start).await?;
        run_on_all(&self.members, async |member| {
            member.require_host()?.wait_for_final_start(step.ctx, step.timeout).await
        })
        .await
        .map(drop)
    }

    async fn compare_members(&self, step: &RunningStep<'_>) -> Result<Vec<ClusterCheck>> {
        // Cached tokens of the old cluster are no longer valid, for later calls too.
        step.cluster.drop_token();
        let cluster = connect_any_cluster(step.ctx)?;
        let view = self.wait_until_healthy(step, &cluster).await?;
        step.last_view.replace(view.clone());

        let mut members = ClusterCheck::compare("members", self.members.len(), view.members.len());
        if view.healthy_voters() < self.members.len() {
            if members.ok == Some(true) {
                members.ok = None;
            }
            members.found =
                format!("{}, of which {} can be reached from this host", members.found, view.healthy_voters());
        }

        let least = self.revision.get();
        let newest = view.newest_revision();
        let found = newest.map_or_else(|| "unknown".to_owned(), |revision| revision.to_string());

        let alarms: Vec<_> = view.alarms.iter().map(|alarm| format!("{} of {}", alarm.kind, alarm.member_id)).collect();
        let alarms = if alarms.is_empty() { "none".to_owned() } else { alarms.join(", ") };

        let hashes =
            compare_members(step.ctx, &cluster, &view, None, step.timeout, &MemberHasher::new(NeededMember::Ask))
                .await?;
        // etcd 3.4 has no hash for the compacted revision, which is the current one after a revision bump.
        let verdict = hashes.verdict;
        let expected = DataConsistency::Consistent;
        let is_equal = if verdict == DataConsistency::NotComparable { None } else { Some(verdict == expected) };

        Ok(vec![
            ClusterCheck::compare("cluster_id", self.cluster_id, view.cluster_id),
            members,
            ClusterCheck::new("revision", Some(newest >= Some(least)), format!("{least} or newer"), found),
            ClusterCheck::compare("alarms", "none", &alarms),
            ClusterCheck::new("hash", is_equal, expected, format!("{verdict}: {}", hashes.reason)),
        ])
    }

    /// Waits until all members of the new cluster are healthy. After the timeout, it is enough that all have joined:
    /// some may be unreachable from this host, for example behind a load balancer.
    async fn wait_until_healthy(&self, step: &RunningStep<'_>, cluster: &Arc<Cluster>) -> Result<ClusterView> {
        let id = self.cluster_id;
        let all = self.members.len();
        let mut joined = None;
        let assess = |view: &ClusterView| {
            let healthy = view.healthy_voters();
            if view.cluster_id == id && healthy == all {
                return Ok(WaitStatus::Ready(()));
            }

            // A member publishes its client URLs when it joins, which takes a quorum.
            let have_joined = view.members.iter().all(|member| !member.member.client_urls.is_empty());
            joined = if view.cluster_id == id && healthy > 0 && have_joined { Some(view.clone()) } else { None };
            Ok(WaitStatus::NotYet(format!("{healthy} of {all} members are healthy in cluster {}", view.cluster_id)))
        };

        let names = self.members.iter().map(|member| &*member.spec.name);
        let wait = StartWait { new_cluster: Some(cluster), ..StartWait::new(names, step.timeout) };
        let Err(error) = step.await_started(wait, assess).await else { return Ok(step.last_view.borrow().clone()) };

        if is_rejected_login(&error) {
            return Err(
                error.with_help("the restored cluster has the users and passwords from the time of the snapshot")
            );
        }
        if error.code() != WaitTimedOut::CODE {
            return Err(error);
        }
        if let Some(joined) = joined {
            return Ok(joined);
        }
        Err(error.with_help(
            "check the members' logs. If the members are on new hosts, list them with `restore cluster FILE --initial-cluster \
             MEMBERS`, and pass their `--endpoints`",
        ))
    }

    /// Deletes the copies that a failed run has not installed.
    pub(crate) async fn delete_copies(&self) {
        join_all(self.members.iter().filter_map(|member| member.copy.get()).map(StagedData::delete_staged)).await;
    }

    /// Adds to the error of a run how to resume it, once members may be stopped.
    pub(crate) fn explain_failure(&self, mut source: Error, explain_stop: impl FnOnce(Error) -> Error) -> Error {
        if self.is_of_recovery() {
            return explain_stop(source);
        }
        if !self.progress.may_have_stopped.get() {
            return source;
        }

        let situation = source.take_situation();
        let incomplete = RestoreIncomplete { token: self.token.clone(), archives: self.list_archives(), source };
        Error::from(incomplete).with_situation(situation)
    }
}

/// Says how to get the data back that a restore has archived. Only the host that ran the restore knows that the two
/// clusters are related.
pub fn suggest_way_back(archive: &str) -> String {
    let archive = quote_argument(archive);
    format!("to go back, run `restore cluster {archive} --skip-hash-check --allow cluster_serves,other_cluster`")
}

/// Keeps a member from starting without data. A user who may not write units can still restore.
async fn guard_member(ctx: &CallContext<'_>, host: &MemberDriver) -> Result<()> {
    match host.set_restore_guard().await {
        Err(error) if !error.is_retryable() => {
            let message = format!(
                "do not reboot or start {} until the restore has finished, because it could not be prevented from \
                 starting without data: {error}",
                host.member_name()
            );
            ctx.send_event(&OperationEvent::Warning { message });
            Ok(())
        }
        guarded => guarded,
    }
}

/// Connects without checking the cluster ID: the profile may have the old cluster's ID.
pub fn connect_any_cluster(ctx: &CallContext<'_>) -> Result<Arc<Cluster>> {
    let cluster = Cluster::new(Profile { cluster_id: None, ..ctx.require_cluster()?.profile().clone() })?;
    cluster.remember_in(&ctx.caller_dirs().state);
    Ok(Arc::new(cluster))
}

/// Checks that a cluster has lost its quorum. One voter that serves a linearizable read proves a quorum, even if the
/// other members cannot be reached from here.
pub fn check_not_serving(old: &ClusterView) -> Result<(), RestoreObstacle> {
    if old.healthy_voters() > 0 { Err(RestoreObstacle::ClusterServes { cluster_id: old.cluster_id }) } else { Ok(()) }
}

/// Checks that no peer URL of a new cluster is in use.
pub async fn check_urls_free(ctx: &CallContext<'_>, urls: impl Iterator<Item = &String>) -> Result<()> {
    match find_url_in_use(ctx, urls).await {
        Some(url) => Err(RestoreObstacle::PeerUrlInUse { url }.into()),
        None => Ok(()),
    }
}

/// Returns the first peer URL that accepts connections.
pub async fn find_url_in_use(ctx: &CallContext<'_>, urls: impl Iterator<Item = &String>) -> Option<String> {
    let calls = urls.map(async |url| {
        let endpoint = Endpoint::parse(url, false).ok()?;
        let connection = tokio::net::TcpStream::connect((endpoint.host().to_owned(), endpoint.port()));
        match tokio::time::timeout(ctx.limits().at_least(CONNECT_TIMEOUT), connection).await {
            Ok(Ok(_)) => Some(url.clone()),
            _ => None,
        }
    });
    join_all(calls).await.into_iter().flatten().next()
}

/// The refusals of a restore that its steps check again.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
pub enum RestoreObstacle {
    #[error("cluster {cluster_id} is still serving clients; a restore would replace it with older data")]
    #[info(code = "cluster_serves")]
    #[help(
        "all writes since the snapshot would be lost. To recover a single member, run `member replace`. To roll the cluster \
         back anyway, add `--allow cluster_serves`"
    )]
    ClusterServes { cluster_id: ClusterId },
    #[error("peer URL {url} is already in use")]
    #[info(code = "member_answers")]
    #[help(
        "stop the old members first: they would connect to the new ones, and clients would reach both clusters. If the URL \
         belongs to a member that is already restored, or to a process other than etcd, add `--allow member_answers`"
    )]
    PeerUrlInUse { url: String },
    #[error("no host driver is configured for {member}")]
    #[info(code = "no_host", member)]
    #[help(
        "write `hosts` with `profile init`. The `hosts` of a default profile apply only to its own \
         endpoints, so select the profile by name. Alternatively, omit the member from `--initial-cluster`, or create \
         the data directories with `--data-dirs` and copy them yourself"
    )]
    NoHostDriver { member: String },
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the restore did not finish")]
#[info(code = source.code(), member = source.member(), outcome = self.describe_outcome())]
#[help(self.suggest_same_restore())]
pub struct RestoreIncomplete {
    pub token: String,
    /// The new paths of the old data.
    pub archives: Vec<String>,
    pub source: Error,
}

impl RestoreIncomplete {
    /// The token works from any host, which the ID of the run does not.
    fn suggest_same_restore(&self) -> String {
        let resume = format!(
            "run the same restore again with `--initial-cluster-token {}` to resume it",
            quote_argument(&self.token)
        );
        self.source.help().map_or_else(|| resume.clone(), |help| format!("{help}. Then {resume}"))
    }

    fn describe_outcome(&self) -> String {
        let archives = match &*self.archives {
            [] => "in a renamed directory next to it".to_owned(),
            archives => format!("in {}", archives.join(", ")),
        };
        format!(
            "some members may be stopped and have no data. Do not start them manually: a member without data could \
             bootstrap an empty cluster. No data is lost: the old data is at its original path, or {archives}"
        )
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::error::CallInterrupted;

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for RestoreStep {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![RestoreStep::StopMembers { members: vec!["infra1".to_owned()] }]
        }
    }

    #[test]
    fn incomplete_restore_names_the_renamed_data() {
        let archives = vec!["/data/member.aside-1".to_owned(), "/b/member.aside-2".to_owned()];
        let source = || CallInterrupted.into();
        let outcomes = [Vec::new(), archives]
            .map(|archives| RestoreIncomplete { token: String::new(), archives, source: source() }.outcome_text());
        let names_data = |outcome: &String| outcome.contains("/data/member.aside-1, /b/member.aside-2");
        assert_eq!(outcomes.map(|outcome| names_data(&outcome.unwrap())), [false, true]);
    }
}
