//! The steps of a recovery that act on hosts while the cluster may have no quorum.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_base::value::Value;
use etcdsh_base::version::Version;
use etcdsh_client::rpc::StatusResponse;
use etcdsh_host::{DiskCopy, EtcdProgram, HostProcessState};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::gather::{EvidenceDepth, GatheredEvidence, gather_evidence};
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::state::read_host::read_disk;
use etcdsh_observe::state::rebuilds::{record_lost, record_outside_sources};
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember};
use etcdsh_observe::view::{ClusterView, MemberVerdict, MemberView};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::restore_cluster::ClusterRestore;
use crate::actions::{Action, ActionTraits};
use crate::engine::lock::write_while;
use crate::engine::{RunningStep, StepEffect, assess_shown};
use crate::gate::StopScope;
use crate::gate::host_checks::{PlannedStart, check_startable};
use crate::gate::stale_plan::DisksChanged;
use crate::gate::wait::{StartWait, is_rejected_login};
use crate::plan::guard::PlanRefused;
use crate::plan::hosts::{require_driver, run_on_all};
use crate::recovery::planner::{KnownState, NewData, RecoveryRequest, ReplacedData, plan_recovery};
use crate::recovery::repair::{LaterEntries, SnapshotParts, find_complete_base, save_with_later_entries};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum RecoveryStep {
    /// Stops members, and kills the frozen ones.
    FenceMembers {
        members: Vec<String>,
        frozen: Vec<String>,
        is_whole_cluster: bool,
        /// The term and the index at which the data end, of the members that keep restarting and lose those data next.
        /// Their disks are read again, because any of their starts may have got further.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        positions: BTreeMap<String, (u64, u64)>,
    },
    /// Reads the disks of stopped members again, which must still hold nothing.
    CheckUnused { members: Vec<String> },
    /// Starts members with their own data, and waits until `serving` are a quorum.
    StartWithData { members: Vec<String>, serving: Vec<MemberId> },
    /// Reads the disks of the stopped members again. For a rebuild, it saves the best copy in `file`.
    ChooseSource { source: String, request: Box<RecoveryRequest>, file: PathBuf, etcd: Option<String> },
}

impl RecoveryStep {
    /// Stops members under the lock, in a plan that builds no new cluster.
    pub(crate) fn fence(members: &[&DiagnosedMember<'_>]) -> Self {
        Self::build_fence(members, false)
    }

    /// Stops all members of a cluster that is replaced.
    pub(crate) fn fence_whole_cluster(members: &[&DiagnosedMember<'_>]) -> Self {
        Self::build_fence(members, true)
    }

    fn build_fence(members: &[&DiagnosedMember<'_>], is_whole_cluster: bool) -> Self {
        let frozen = members.iter().filter(|member| member.process == ProcessFact::Frozen);

        // A new cluster has a step of its own that reads all disks again.
        let mut positions = BTreeMap::new();
        for member in members.iter().filter(|member| member.process == ProcessFact::Restarting && !is_whole_cluster) {
            if let Some(copy) = member.copy().filter(|_| member.state.needs_new_data()) {
                positions.insert(member.name.clone(), copy.position());
            }
        }

        RecoveryStep::FenceMembers {
            positions,
            members: members.iter().map(|member| member.name.clone()).collect(),
            frozen: frozen.map(|member| member.name.clone()).collect(),
            is_whole_cluster,
        }
    }

    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::FenceMembers { .. } => "fence_members",
            Self::CheckUnused { .. } => "check_unused",
            Self::StartWithData { .. } => "start_with_data",
            Self::ChooseSource { .. } => "choose_source",
        }
    }

    async fn act(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        match self {
            Self::FenceMembers { frozen, is_whole_cluster, positions, .. } => {
                let scope = if *is_whole_cluster { StopScope::WholeCluster } else { StopScope::SomeMembers };
                step.stop_together(scope, frozen).await?;
                run_on_all(positions, async |(name, planned)| check_position(step.ctx, name, *planned).await).await?;
                Ok(StepEffect::default())
            }
            Self::CheckUnused { members } => {
                run_on_all(members, async |name| check_unused(step.ctx, name).await).await?;
                Ok(StepEffect::default())
            }
            Self::StartWithData { members, serving } => start_with_data(step, members, serving).await,
            Self::ChooseSource { request, file, etcd, .. } => {
                Box::pin(choose_source(step, request, file, etcd.as_deref())).await
            }
        }
    }

    pub(crate) fn members(&self) -> &[String] {
        match self {
            Self::FenceMembers { members, .. }
            | Self::CheckUnused { members }
            | Self::StartWithData { members, .. } => members,
            Self::ChooseSource { source, .. } => std::slice::from_ref(source),
        }
    }
}

#[async_trait(?Send)]
impl Action for RecoveryStep {
    fn traits(&self) -> ActionTraits {
        // The lock would be a write in a cluster that is about to be replaced.
        let needs_lock =
            matches!(self, Self::StartWithData { .. } | Self::FenceMembers { is_whole_cluster: false, .. });
        ActionTraits { needs_lock, ..ActionTraits::ON_HOSTS }
    }

    fn saved_snapshot(&self) -> Option<&Path> {
        match self {
            Self::ChooseSource { request, file, .. }
                if request.backup.as_ref().is_none_or(|backup| backup.file != *file) =>
            {
                Some(file)
            }
            _ => None,
        }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.members().iter().map(|name| escape_word(name)).join(", ")
    }

    fn stopped_members(&self) -> Vec<&str> {
        let Self::FenceMembers { members, .. } = self else { return Vec::new() };
        members.iter().map(String::as_str).collect()
    }

    async fn check_host(&self, ctx: &CallContext<'_>, _: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        if matches!(self, Self::CheckUnused { .. } | Self::ChooseSource { .. }) {
            return Ok(());
        }

        let check = async |name: &String| {
            let host = require_driver(ctx, name)?;
            if let Self::StartWithData { .. } = self {
                return check_startable(ctx, &host, PlannedStart::WithData, allow).await;
            }

            host.check_stays_stopped(ctx).await?;
            host.check_profile_dirs(ctx).await
        };
        run_on_all(self.members(), check).await?;
        Ok(())
    }

    fn predict(&self, view: &mut ClusterView) {
        let process = match self {
            Self::FenceMembers { members, .. } => {
                for id in members.iter().filter_map(|name| find_id(view, name)).collect::<Vec<_>>() {
                    *view = view.predict_without(id);
                }
                HostProcessState::Stopped
            }
            Self::StartWithData { serving, .. } => {
                predict_quorum(view, serving);
                HostProcessState::Running
            }
            Self::CheckUnused { .. } | Self::ChooseSource { .. } => return,
        };

        for host in view.hosts_mut().filter(|host| self.members().contains(&host.name)) {
            host.process = process;
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        match (self.act(step).await, step.restore) {
            (Err(error), Some(restore)) if restore.is_reset() => Err(Box::pin(step.turn_back(restore, error)).await),
            (acted, _) => acted,
        }
    }
}

fn find_id(view: &ClusterView, name: &str) -> Option<MemberId> {
    let by_urls = || view.find_by_peer_urls(view.hosting.find_host(name)?.peer_urls.as_ref()?);
    let listed = view.members.iter().find(|listed| listed.member.name == name).or_else(by_urls)?;
    if listed.member.has_started() { Some(listed.member.id) } else { None }
}

pub(super) fn predict_quorum(view: &mut ClusterView, serving: &[MemberId]) {
    let leader = match view.leader() {
        Some(leader) if serving.contains(&leader.member.id) => Some(leader.member.id),
        _ => serving.first().copied(),
    };
    let newest = view.statuses().max_by_key(|status| status.raft_index).cloned();
    let known = newest.unwrap_or_else(|| StatusResponse::bare(view.cluster_id));

    for member in view.members.iter_mut().filter(|member| serving.contains(&member.member.id)) {
        let member_id = member.member.id;
        let is_learner = member.member.is_learner;
        let status =
            StatusResponse { member_id, is_learner, leader, raft_applied_index: known.raft_index, ..known.clone() };
        member.status = Some(Ok(status));
        member.serializable = Some(Ok(()));
        member.linearizable = if is_learner { None } else { Some(Ok(())) };
    }
    view.confirmed = true;
}

async fn read_copy_again(ctx: &CallContext<'_>, name: &str) -> Result<Option<DataCopy>> {
    let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
    let (copy, _) = read_disk(ctx, &require_driver(ctx, name)?, u64::MAX, staging.path()).await?;
    Ok(copy)
}

async fn check_unused(ctx: &CallContext<'_>, name: &str) -> Result<()> {
    let copy = read_copy_again(ctx, name).await?;
    if copy.as_ref().is_none_or(DataCopy::holds_nothing) { Ok(()) } else { Err(DisksChanged.into()) }
}

async fn check_position(ctx: &CallContext<'_>, name: &str, planned: (u64, u64)) -> Result<()> {
    let copy = read_copy_again(ctx, name).await?;
    if copy.is_some_and(|copy| copy.position() == planned) { Ok(()) } else { Err(DisksChanged.into()) }
}

async fn start_with_data(step: &RunningStep<'_>, members: &[String], serving: &[MemberId]) -> Result<StepEffect> {
    let start = async |name: &String| {
        let gate = step.open_gate(name)?;
        gate.start_with_data().await?;
        if step.view.voters().any(|voter| voter.member.name == *name) {
            gate.host.wait_for_final_start(step.ctx, step.timeout).await?;
        }
        Ok(())
    };
    run_on_all(members, start).await?;

    // The first exit has what the next diagnosis needs.
    let names = members.iter().map(String::as_str);
    let wait = StartWait { tolerated_exits: 0, ..StartWait::new(names, step.copy_timeout()) };
    let served = step.await_started(wait, |view| {
        // Another member that has failed meanwhile is left to the next diagnosis.
        let has_failed = |listed: &MemberView| {
            !members.contains(&listed.member.name) && view.assess_member(listed) == MemberVerdict::Down
        };
        let is_settled = |id: &MemberId| view.get(*id).is_some_and(|listed| listed.is_serving() || has_failed(listed));
        Ok(assess_shown(view, view.has_quorum() && serving.iter().all(is_settled)))
    });
    match write_while(step.ctx, step.view, served).await {
        // That is the case after an interrupted password reset, whose login has the new password.
        Err(error) if is_rejected_login(&error) => {
            let situation = "the members have been started with their data, but they reject this login";
            Err(error.with_situation(Some(situation.to_owned())))
        }
        served => served.map(|_| StepEffect::default()),
    }
}

async fn choose_source(
    step: &RunningStep<'_>,
    request: &RecoveryRequest,
    file: &Path,
    etcd: Option<&str>,
) -> Result<StepEffect> {
    let ctx = step.ctx;
    let restore = step.restore.ok_or_else(|| Error::internal("the recovery has no new cluster"))?;

    // The members may have received writes until they were stopped, so the recovery is planned once more.
    let gathered =
        gather_evidence(ctx, request.data_choice(), request.pinned, &request.joining, EvidenceDepth::Full).await?;
    let diagnosis = ClusterDiagnosis::new(&gathered.evidence, request.data_choice());
    let plan = plan_recovery(&diagnosis, request);
    if !plan.refusals.is_empty() {
        let refusals = plan.render_refusals(&diagnosis, request);
        return Err(PlanRefused { operation: step.plan().operation, refusals }.into());
    }

    // While the login was rejected, the member list may have been a guess.
    if request.resets_root_password
        && let Some((_, members)) = &plan.new_cluster
    {
        let names = members.iter().filter_map(|at| diagnosis.get(Some(*at))).map(|member| &member.name);
        if !names.sorted().eq(restore.members.iter().map(|member| &member.spec.name).sorted()) {
            return Err(DisksChanged.into());
        }
    }

    let is_backup = request.backup.as_ref().is_some_and(|backup| backup.file == file);
    let detail = match plan.new_cluster {
        Some((NewData::Backup(backup), _)) if is_backup => format!("the new cluster gets {}", backup.file.display()),
        Some((data, _)) if !is_backup && gathered.evidence.fits_plan_for(step.plan().cluster_id) => {
            let (revision, detail) = save_best_copy(step, &gathered, &diagnosis, &data, file, etcd).await?;
            check_reaches_backups(request, revision)?;
            restore.set_snapshot_revision(revision)?;
            format!("{detail}; revision {revision} is saved in {}", file.display())
        }
        _ => return Err(DisksChanged.into()),
    };

    record_left_out(ctx, restore, request, &diagnosis)?;
    let json = serde_json::to_string(&summarize_replaced(restore, request, &diagnosis)).map_err(Error::internal)?;
    Ok(StepEffect::with_fields(detail, [(REPLACED_DATA, Value::from(json))]))
}

/// Records the members that the new cluster leaves out, and its source if that is not one of its members.
fn record_left_out(
    ctx: &CallContext<'_>,
    restore: &ClusterRestore,
    request: &RecoveryRequest,
    diagnosis: &ClusterDiagnosis<'_>,
) -> Result<()> {
    record_lost(ctx.caller_dirs(), restore.cluster_id, Some(request.left_out.clone()))?;

    let evidence = diagnosis.evidence;
    let outside = match &request.source {
        Some(name) if restore.find_member(name).is_none() => {
            evidence.find(name).and_then(|at| evidence.members.get(at))
        }
        _ => None,
    };
    record_outside_sources(ctx.caller_dirs(), (evidence.view.cluster_id, restore.cluster_id), outside)?;
    Ok(())
}

/// Returns what a resumed run needs to know of the data that the new cluster replaces.
fn summarize_replaced(
    restore: &ClusterRestore,
    request: &RecoveryRequest,
    diagnosis: &ClusterDiagnosis<'_>,
) -> ReplacedData {
    let earlier = request.backup.as_ref().and_then(|backup| backup.installed_over.as_ref());
    let terms = diagnosis.members.iter().filter_map(|member| member.copy()).map(|copy| copy.position().0);
    let term = terms.chain(earlier.map(|replaced| replaced.term)).max().unwrap_or(0);
    let hosts = ReplacedData::list_hosts(diagnosis);
    ReplacedData { clusters: restore.replaces.clone(), term, lost: request.lost.clone(), hosts }
}

/// Checks that the data with the writes of the WAL have come as far as the backups. Not every write adds a revision.
fn check_reaches_backups(request: &RecoveryRequest, revision: Revision) -> Result<(), WalBehindChangeLog> {
    if let Some(backup) = &request.backup
        && (backup.continues_best || backup.later_log.is_some())
        && revision < backup.revision
    {
        let limit = if backup.later_log.is_some() { format!("@r{}", backup.revision) } else { String::new() };
        return Err(WalBehindChangeLog { file: quote_argument(&format!("{}{limit}", backup.file.display())) });
    }

    if let Some(KnownState { file: Some(file), revision: known, .. }) = &request.history.highest
        && revision < *known
        && !request.accepts_missing_writes()
        && !request.backup.as_ref().is_some_and(|backup| backup.is_named && backup.later_log.is_some())
    {
        return Err(WalBehindChangeLog { file: quote_argument(&file.to_string_lossy()) });
    }
    Ok(())
}

/// The field in the result of [`RecoveryStep::ChooseSource`] that has a [`ReplacedData`] as JSON.
pub const REPLACED_DATA: &str = "replaced_data";

/// Finds the binaries that can apply a WAL to the database of a member.
///
/// # Errors
/// There is none.
pub async fn find_programs(
    ctx: &CallContext<'_>,
    member: &str,
    version: Option<Version>,
    etcd: Option<&str>,
) -> Result<Vec<EtcdProgram>> {
    // A cluster has the version 3.0 until all of its members have been seen.
    let version = version.filter(|version| *version >= Version::new(3, 1, 0));
    require_driver(ctx, member)?.find_programs(ctx, etcd, version).await
}

/// The database that a new cluster gets, and the WAL that may continue it.
struct BestCopy<'d> {
    database: PathBuf,
    /// What the database has.
    contents: DataCopy,
    /// The member with the WAL.
    log: &'d DiagnosedMember<'d>,
    /// The member whose etcd applies the WAL.
    runner: &'d str,
    detail: String,
}

/// Saves the database of one member or a backup as a snapshot, with the later writes in the WAL of a member.
async fn save_best_copy(
    step: &RunningStep<'_>,
    gathered: &GatheredEvidence,
    diagnosis: &ClusterDiagnosis<'_>,
    data: &NewData,
    file: &Path,
    etcd: Option<&str>,
) -> Result<(Revision, String)> {
    let ctx = step.ctx;
    let files = |member: &DiagnosedMember<'_>| gathered.files.get(member.at).ok_or(DisksChanged);
    let best = match data {
        NewData::Disk { database, log } => {
            let source = diagnosis.get(Some(*database)).ok_or(DisksChanged)?;
            let log = diagnosis.get(Some(*log)).ok_or(DisksChanged)?;
            BestCopy {
                database: files(source)?.database.clone().ok_or(DisksChanged)?,
                contents: source.copy.cloned().ok_or(DisksChanged)?,
                log,
                runner: &source.name,
                detail: format!("the database of {} is the best copy", source.name),
            }
        }
        NewData::Repaired { disk } => {
            let member = diagnosis.get(Some(*disk)).ok_or(DisksChanged)?;
            return save_repaired_copy(step, &member.name, files(member)?, file, etcd).await;
        }
        NewData::Backup(backup) => {
            let log = diagnosis
                .members
                .iter()
                .find(|member| Some(&member.name) == backup.later_log.as_ref())
                .ok_or(DisksChanged)?;
            let contents = DataCopy::of_snapshot(read_database(ctx, &backup.file).await?.map_err(Error::internal)?);
            let has_later_writes = log.log_copy().is_some_and(|tail| tail.count_writes_after(&contents) > 0);
            if !has_later_writes {
                return Err(DisksChanged.into());
            }
            let detail = format!("{} is the best database", backup.file.display());
            BestCopy { database: backup.file.clone(), contents, log, runner: &log.name, detail }
        }
    };

    let BestCopy { database, contents, log, runner, mut detail } = best;
    let tail = log.log_copy().ok_or(DisksChanged)?;
    let count = tail.count_writes_after(&contents);
    let mut later = None;
    if count > 0 {
        let version = contents.database.as_ref().ok().and_then(|database| database.version);
        later = Some(LaterEntries {
            wal: files(log)?.wal.as_deref().ok_or(DisksChanged)?,
            indexes: contents.replay_start() + 1..=tail.log.last_index(),
            programs: find_programs(ctx, runner, version, etcd).await?,
            timeout: step.timeout,
        });
        detail += &format!(", and etcd applied the later writes in the WAL of {}: {count}", log.name);
    }

    let parts =
        SnapshotParts { base: &database, is_temporary: matches!(data, NewData::Disk { .. }), later, identity: None };
    let saved = save_with_later_entries(ctx, parts, file).await?;
    Ok((Revision(saved.revision), detail))
}

/// Saves what `data-dir repair` makes of a disk, which must be complete.
async fn save_repaired_copy(
    step: &RunningStep<'_>,
    member: &str,
    files: &DiskCopy,
    file: &Path,
    etcd: Option<&str>,
) -> Result<(Revision, String)> {
    let ctx = step.ctx;
    let scratch = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
    let base = find_complete_base(ctx, files, scratch.path()).await?.ok_or(DisksChanged)?;

    let later = LaterEntries {
        wal: files.wal.as_deref().ok_or(DisksChanged)?,
        indexes: base.indexes,
        programs: find_programs(ctx, member, base.identity.version, etcd).await?,
        timeout: step.timeout,
    };
    let parts =
        SnapshotParts { base: &base.database, is_temporary: true, later: Some(later), identity: Some(base.identity) };
    let saved = save_with_later_entries(ctx, parts, file).await?;

    if saved.revision < base.seen_revision {
        return Err(RepairIncomplete { member: member.to_owned() }.into());
    }
    Ok((Revision(saved.revision), format!("the data of {member} were repaired with the method {}", base.method)))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "the WAL of {member} ends before its damaged database does, so the members were stopped, and no data were replaced"
)]
#[info(code = "writes_missing", member)]
#[help(
    "on its host, run `data-dir repair DATA_DIR FILE --allow writes_missing`, and then `cluster recover --backup FILE` here"
)]
struct RepairIncomplete {
    member: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the WAL ends before the backup does, so the members were stopped, and no data were replaced")]
#[info(code = "writes_missing")]
#[help("restore the backup with `cluster recover --backup {file} --allow writes_missing`")]
struct WalBehindChangeLog {
    file: String,
}

#[cfg(test)]
impl crate::tests::exhaustive::ActionSamples for RecoveryStep {
    /// The planner decides when these steps are safe, and its own model tests that.
    fn list_samples(_view: &ClusterView) -> Vec<Self> {
        vec![RecoveryStep::fence(&[])]
    }
}
