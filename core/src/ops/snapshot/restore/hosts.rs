//! Restore on the members' hosts: the preflight checks and the plan. The change engine runs the steps.

use std::path::PathBuf;
use std::time::Duration;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_base::member::Member;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_base::value::{Record, Value};
use etcdsh_base::version::Version;
use etcdsh_base::wait::sleep_cancellable;
use etcdsh_change::actions::restore_cluster::{
    RestoreMember, RestoreStep, check_not_serving, connect_any_cluster, find_url_in_use,
};
use etcdsh_change::engine::shared_lock::lock_for_restore;
use etcdsh_change::gate::host_checks::{PlannedStart, check_startable};
use etcdsh_change::plan::guard::PlanRefused;
use etcdsh_change::plan::hosts::run_on_all;
use etcdsh_change::plan::refusals::refuse_futile_starts;
use etcdsh_change::plan::root_password::RESET_ROOT_PASSWORD;
use etcdsh_change::unfinished::later_writes::{check_no_later_writes, read_log_ends};
use etcdsh_change::{ChangeOptions, ChangePlan, ChangeReport};
use etcdsh_change::{PlanKind, PlanSubmission, submit_plan};
use etcdsh_host::releases::FIRST_WITHOUT_V2_API;
use etcdsh_host::{DataOwner, HostProcessState, HostView, MemberDriver};
use etcdsh_observe::call::context::{CallContext, ResumeState};
use etcdsh_observe::call::operation::Operation;
use etcdsh_observe::diagnosis::facts::certificates::gather_tls_files;
use etcdsh_observe::diagnosis::facts::inspection::has_v2_data;
use etcdsh_observe::local_history::runs::{RunRecord, list_runs_without_twins};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::gather::list_other_clusters;
use etcdsh_observe::view::{MemberView, quorum_of, same_urls};
use etcdsh_observe::{ClusterView, ObserveDepth, file_source, observe_cluster, revision_samples};
use etcdsh_storage::restore::check_free_space;
use serde::Deserialize;

use super::plan::{Args, PlannedRestore, RestoreCluster, RestoreRefusalCode, list_members};
use crate::ops::snapshot::drill::{check_wait, find_target_version};

/// How long a process must stay up to count as running. A process in a restart loop serves no requests.
const STABLE_PERIOD: Duration = Duration::from_secs(3);

impl PlannedRestore {
    /// Replaces the cluster of the profile on its hosts, unless it is a dry run.
    pub(super) async fn restore_on_hosts(&mut self, ctx: &CallContext<'_>) -> Result<ChangeReport> {
        self.prepare_pods(ctx)?;
        self.check_platform(ctx)?;
        self.warn_of_start_script(ctx).await;
        if let Err(error) = self.check_old_cluster(ctx).await {
            return Err(self.suggest_other_voters(ctx, error).await);
        }

        // Another restore would change the hosts while they are checked.
        let _lock = lock_for_restore(ctx)?;
        if let Err(error) = self.check_hosts(ctx).await {
            return Err(self.suggest_other_voters(ctx, error).await);
        }
        self.compare_with_current(ctx, &list_hosts(ctx)?).await?;
        if self.has_v2_data(ctx).await {
            self.note_loss(
                ctx,
                "the data of the v2 API are in no snapshot, and stay only in the archived data".to_owned(),
            );
        }

        let file = file_source::locate_database(ctx, "file", &self.args.file).await?;
        let dirs = file_source::choose_dirs_for_copies(ctx, &file)?;
        let staging = create_staging_dir(&dirs, self.new.list_pending().count(), self.size())?;
        self.new.progress.staging.replace(Some(staging));

        let view = self.old.clone().unwrap_or_else(|| ClusterView::without_members(self.new.cluster_id));
        let hosts: Vec<_> = self.new.list_pending().filter_map(|member| member.host.as_ref()).collect();
        let log_ends = if self.args.dry_run { Vec::new() } else { Box::pin(read_log_ends(ctx, &view, &hosts)).await };
        let plan = ChangePlan {
            resume_args: self.list_resume_args(ctx),
            log_ends,
            ..ChangePlan::new(RestoreCluster::SPEC.name, &view)
        };
        let allow = self.list_allowed();
        let options = ChangeOptions { dry_run: self.args.dry_run, allow, wait: self.args.wait, yes: self.args.yes };

        let resumed = self.find_interrupted_run(ctx, &options.allow).await?.map(|state| ctx.with_resume_state(state));
        let submission =
            PlanSubmission { restore: Some(&self.new), ..PlanSubmission::new(PlanKind::Restore, &options) };
        submit_plan(resumed.as_ref().unwrap_or(ctx), self.new.plan_steps(plan), &view, submission).await
    }

    fn list_allowed(&self) -> Vec<RefusalCode> {
        let is_allowed = |code: &RefusalCode| self.args.allow.iter().any(|check| check.word() == code.word());
        RefusalCode::ALL.iter().copied().filter(is_allowed).collect()
    }

    /// Returns true if the first old disk that can be read has data of the v2 API.
    async fn has_v2_data(&self, ctx: &CallContext<'_>) -> bool {
        let running = self.old.iter().flat_map(|old| &old.members).find_map(MemberView::etcd_version);
        let stored = self.checked.records.cluster_version.as_deref().and_then(Version::parse);
        if running.or(stored) >= Some(FIRST_WITHOUT_V2_API) {
            return false;
        }

        for host in self.new.list_pending().filter_map(|member| member.host.as_ref()) {
            if let Ok(has_data) = has_v2_data(ctx, host).await {
                return has_data;
            }
        }
        false
    }

    /// Returns the arguments with all defaults resolved, because the cluster that `--live` reads is stopped later.
    fn list_resume_args(&self, ctx: &CallContext<'_>) -> Record {
        let Args { file, target_version, rewrite, scrub_alarms, scrub_auth, skip_hash_check, wait, .. } = &self.args;
        let file = ctx.find_point_in_time(file).map_or_else(|| file.clone(), |point| point.pinned);
        let members = self.new.members.iter().take(1).flat_map(|member| &member.spec.initial_cluster);
        let args = [
            ("file", file.to_string_lossy().into_owned().into()),
            ("initial_cluster", Value::List(members.map(|(name, url)| format!("{name}={url}").into()).collect())),
            ("initial_cluster_token", self.new.token.clone().into()),
            ("target_version", target_version.map_or(Value::Null, |version| version.to_string().into())),
            ("rewrite", (*rewrite).into()),
            ("scrub_alarms", (*scrub_alarms).into()),
            ("scrub_auth", (*scrub_auth).into()),
            (RESET_ROOT_PASSWORD, self.args.reset_root_password.into()),
            ("skip_hash_check", (*skip_hash_check).into()),
            ("wait", format!("{}ns", wait.0).into()),
        ];
        args.into_iter().filter(|(_, value)| *value != Value::Null).collect()
    }

    /// Finds the local run that the token resumes, so that `change list` does not offer it any more.
    ///
    /// # Errors
    /// The old cluster has received writes since that run.
    async fn find_interrupted_run(&self, ctx: &CallContext<'_>, allow: &[RefusalCode]) -> Result<Option<ResumeState>> {
        if ctx.resume_state().is_some() {
            return Ok(None);
        }
        let Some(run) = self.find_first_run(ctx) else { return Ok(None) };

        Box::pin(check_no_later_writes(ctx, &run, allow)).await?;
        Ok(run.state.is_resumable().then(|| ResumeState::load(&ctx.caller_dirs().state, &run)))
    }

    /// Finds the journal of the restore that has printed the token, if it ran on this host.
    pub(super) fn find_first_run(&self, ctx: &CallContext<'_>) -> Option<RunRecord> {
        if !self.is_resumed() {
            return None;
        }

        // The cluster ID follows from the token.
        let runs = list_runs_without_twins(ctx.caller_dirs());
        runs.into_iter().find(|run| run.cluster_id == self.new.cluster_id && run.is_restore())
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.args.initial_cluster_token.as_ref() == Some(&self.new.token)
    }

    /// Runs the checks that need only the members' responses and the snapshot.
    async fn check_old_cluster(&self, ctx: &CallContext<'_>) -> Result<()> {
        if ctx.resume_state().is_some() && !self.is_resumed() {
            return Err(RestoreRefusal::SnapshotChanged { path: self.args.file.clone() }.into());
        }
        if let Some(old) = &self.old
            && old.cluster_id != self.new.cluster_id
        {
            check_replaceable(old, &self.args)?;
            if self.args.initial_cluster.is_empty() {
                self.check_peer_urls_unchanged(old)?;
            }
        }

        self.check_login(ctx)?;
        check_wait(self.args.wait)?;
        if !self.allows(RestoreRefusalCode::MemberAnswers) {
            self.check_old_members_stopped(ctx).await?;
        }

        if !self.args.dry_run
            && let Some((revision, member)) = self.find_newer_member()
        {
            ctx.warn(format!("the restore discards later writes; {member} has revision {revision}"));
        }
        Ok(())
    }

    /// Checks that members with the same name have the same peer URLs as in the snapshot. Otherwise the others would
    /// use outdated URLs.
    fn check_peer_urls_unchanged(&self, old: &ClusterView) -> Result<(), RestoreRefusal> {
        for new in &self.new.members {
            let Some(current) = find_by_name(old, &new.spec.name) else { continue };
            if !same_urls(&current.member.peer_urls, &new.peer_urls) {
                return Err(RestoreRefusal::PeerUrlsChanged {
                    member: new.spec.name.clone(),
                    snapshot_urls: new.peer_urls.join(", "),
                    current_urls: current.member.peer_urls.join(", "),
                });
            }
        }
        Ok(())
    }

    /// Checks that the configured user can log in to the restored cluster and compare its members. Authentication is
    /// enabled there if it was in the snapshot.
    pub(super) fn check_login(&self, ctx: &CallContext<'_>) -> Result<()> {
        let profile = ctx.require_cluster()?.profile();
        let records = &self.checked.records;
        if records.auth_enabled != Some(true) {
            return Ok(());
        }

        let is_root = |name: &str| {
            let user = records.users.iter().find(|user| user.name == name);
            user.is_some_and(|user| user.roles.iter().any(|role| role == "root"))
        };
        match &profile.user {
            Some(user) if !is_root(&user.name) => Err(RestoreRefusal::NotRoot { user: user.name.clone() }.into()),
            None if profile.tls.cert.is_none() && profile.token.is_none() => Err(RestoreRefusal::NoUser.into()),
            _ => Ok(()),
        }
    }

    /// Lists the members of the old cluster, or those in the snapshot if none responds.
    pub(super) fn list_old_members(&self) -> Vec<Member> {
        match &self.old {
            Some(old) => list_members(old),
            None => self.checked.records.members.clone(),
        }
    }

    /// Checks that no old member still runs that is not part of the new cluster. If none responds, the old members are
    /// those in the snapshot, unless the new cluster shares no peer URL with them: then it is a copy, and replaces
    /// none.
    async fn check_old_members_stopped(&self, ctx: &CallContext<'_>) -> Result<()> {
        let members = self.list_old_members();
        let urls = members.iter().flat_map(|member| &member.peer_urls);
        let (shared, others): (Vec<_>, Vec<_>) = urls.partition(|url| self.new.peer_urls().any(|new| new == *url));
        if self.old.is_none() && shared.is_empty() {
            return Ok(());
        }

        // That a URL cannot be reached from here says nothing if it lies in another network, so its host is asked.
        let profile = ctx.require_cluster()?.profile();
        let is_hidden = |url: &String| Endpoint::parse(url, false).is_ok_and(|url| !profile.connects_directly(&url));
        for host in list_hosts(ctx)? {
            if let Some(url) =
                host.peer_urls().into_iter().flatten().find(|url| others.contains(&url) && is_hidden(url))
                && host.is_running(ctx).await.unwrap_or(true)
            {
                return Err(RestoreRefusal::OldMemberRuns { url }.into());
            }
        }

        if let Some(url) = find_url_in_use(ctx, others.into_iter()).await {
            return Err(RestoreRefusal::OldMemberRuns { url }.into());
        }
        Ok(())
    }

    /// Runs the checks on the hosts, and finds the members that are already restored.
    async fn check_hosts(&mut self, ctx: &CallContext<'_>) -> Result<()> {
        let hosts = self.inspect_hosts(ctx).await?;
        let cluster_id = self.new.cluster_id;
        let mut replaced = Vec::new();
        for (new, host) in self.new.members.iter_mut().zip(&hosts) {
            let DataOwner::Member { member, cluster } = host.data else { continue };
            // `member replace` has given a member of the restored cluster another ID.
            let current = self.old.as_ref().and_then(|old| find_by_name(old, &new.spec.name));
            let is_member = member == new.id || current.is_some_and(|current| current.member.id == member);
            new.is_restored = is_member && cluster == cluster_id;
            if !new.is_restored {
                replaced.push((member, cluster));
            }
        }

        let on_disk: Vec<ClusterId> = replaced.iter().map(|(_, cluster)| *cluster).collect();
        self.check_same_as_first_run(ctx, &on_disk)?;
        if let Some(unreachable_error) = self.unreachable_error.take()
            && !self.allows(RestoreRefusalCode::ClusterServes)
        {
            self.check_no_quorum_running(ctx, &hosts, unreachable_error).await?;
        }
        self.check_same_cluster(ctx, &replaced)?;

        let lost: Vec<&str> = self.new.list_pending().map(|member| &*member.spec.name).collect();
        let has_responded = self.old.as_ref().is_some_and(|old| old.cluster_id == cluster_id);
        // Members that are restored again could outvote those that have accepted writes since.
        if !lost.is_empty() && (has_responded || revision_samples::has_run(ctx.caller_dirs(), cluster_id)) {
            return Err(RestoreRefusal::RestoredClusterHasRun { cluster_id, lost: lost.join(", ") }.into());
        }

        // The hosts come first, because the newer data may be on a disk that is not mounted.
        run_on_all(self.new.list_pending(), async |member| self.check_can_restore(ctx, member).await).await?;
        Box::pin(self.check_certificates(ctx, &hosts)).await?;
        if !self.args.dry_run && !self.allows(RestoreRefusalCode::ClusterServes) {
            self.new.mark_wals(ctx).await;
        }
        self.check_newer_data(ctx).await?;
        self.add_replaced_clusters(ctx, on_disk).await
    }

    /// Completes the list of the clusters whose place the new one takes.
    async fn add_replaced_clusters(&mut self, ctx: &CallContext<'_>, on_disk: Vec<ClusterId>) -> Result<()> {
        // The old cluster may be on other hosts of the profile.
        let names: Vec<_> = self.new.members.iter().map(|member| &*member.spec.name).collect();
        self.new.replaces.extend(on_disk.into_iter().chain(list_other_clusters(ctx, &names).await?));

        let stored = &self.checked.records.members;
        let profile = ctx.require_cluster()?.profile();
        let hosts = MemberDriver::list_in_profile(profile, ctx.caller_dirs())?;
        let other_peer_urls =
            hosts.iter().filter(|host| !names.contains(&host.member_name())).filter_map(|host| host.peer_urls());
        let is_in_profile = |member: &Member| {
            let has_endpoint = profile.endpoints.iter().any(|url| member.client_urls.contains(&url.to_string()));
            has_endpoint || other_peer_urls.clone().any(|urls| same_urls(&urls, &member.peer_urls))
        };
        if stored.iter().any(is_in_profile) {
            // Those hosts may be unreadable. A snapshot has no cluster ID, but it follows from the members unless they
            // have changed.
            let known = self.new.origins.iter().find_map(|origin| origin.parse().ok());
            self.new.replaces.push(known.unwrap_or_else(|| etcdsh_storage::restore::NewCluster::compute_id(stored)));
        }

        self.new.replaces.sort();
        self.new.replaces.dedup();
        Ok(())
    }

    /// Checks that the profile gives each member its new peer URLs, and a data directory of its own.
    fn check_host_settings(&self) -> Result<()> {
        let members = &self.new.members;
        for (at, new) in members.iter().enumerate() {
            let host = new.require_host()?;
            let member = new.spec.name.clone();
            if let Some(configured) = host.peer_urls()
                && !same_urls(&configured, &new.peer_urls)
            {
                let new_urls = new.peer_urls.join(", ");
                let host_urls = configured.join(", ");
                return Err(RestoreRefusal::PeerUrlsDiffer { member, new_urls, host_urls }.into());
            }

            let locate = |host: &MemberDriver| (host.machine_name(), host.data_dir());
            let shares_data_dir = |other: &&RestoreMember| other.host.as_ref().map(locate) == Some(locate(host));
            if let Some(other) = members.iter().take(at).find(shares_data_dir)
                && !host.data_dir().is_empty()
            {
                let (host_name, data_dir) = locate(host);
                return Err(HostMismatch::SharedDataDir {
                    member,
                    other: other.spec.name.clone(),
                    data_dir,
                    host_name,
                }
                .into());
            }
        }
        Ok(())
    }

    /// Reads the state of all hosts, and checks that each belongs to its member.
    async fn inspect_hosts(&self, ctx: &CallContext<'_>) -> Result<Vec<HostView>> {
        self.check_host_settings()?;

        // A host may have the data of the old cluster, of the snapshot's, or already of the new one.
        let members = &self.new.members;
        let old = self.old.iter().flat_map(|old| &old.members).map(|view| &view.member);
        let mut names_by_id: Vec<_> =
            old.chain(&self.checked.records.members).map(|member| (member.id, &*member.name)).collect();
        names_by_id.extend(members.iter().map(|new| (new.id, &*new.spec.name)));

        run_on_all(members, async |new| {
            let host = new.require_host()?;
            let view = host.inspect_member(ctx).await.map_err(|error| match error.code() {
                codes::HOST_UNREACHABLE => error
                    .with_help("if the host is permanently lost, list the remaining members with `--initial-cluster`"),
                _ => error,
            })?;

            let configured_name = host.configured_name(ctx).await?;
            check_host_identity(&new.spec.name, &view.data, configured_name.as_deref(), &names_by_id)?;
            Ok(view)
        })
        .await
    }

    /// Checks that `change resume` replaces only clusters that the interrupted run planned to replace. The user's
    /// overrides were not meant for the cluster of a later restore, or for that of another profile.
    fn check_same_as_first_run(&self, ctx: &CallContext<'_>, on_disk: &[ClusterId]) -> Result<(), RestoreRefusal> {
        let Some(resumed) = ctx.resume_state() else { return Ok(()) };

        let mut planned = vec![self.new.cluster_id];
        for step in &resumed.planned {
            if let Ok(RestoreStep::InstallDataDirs { replaces, .. }) = RestoreStep::deserialize(step) {
                planned.extend(replaces);
            }
        }

        let Some(&cluster_id) = on_disk.iter().find(|cluster| !planned.contains(cluster)) else { return Ok(()) };
        Err(RestoreRefusal::ClusterChanged { cluster_id, run: resumed.run.clone(), token: self.new.token.clone() })
    }

    /// Checks that too few old members run for a quorum. The old cluster did not respond, but could serve clients that
    /// reach it.
    async fn check_no_quorum_running(&self, ctx: &CallContext<'_>, views: &[HostView], source: Error) -> Result<()> {
        let hosts = list_hosts(ctx)?;
        let read_process_id = async |host: &MemberDriver| match self.new.find_member(host.member_name()) {
            Some(member) if member.is_restored => Ok(None),
            Some(_) => host.process_id(ctx).await,
            // This member is omitted, perhaps because its host is lost.
            None => Ok(host.process_id(ctx).await.unwrap_or_default()),
        };

        let before = run_on_all(&hosts, &read_process_id).await?;
        sleep_cancellable(ctx, STABLE_PERIOD).await?;
        let after = run_on_all(&hosts, &read_process_id).await?;
        let running = before.iter().zip(&after).filter(|(before, after)| before.is_some() && before == after).count();

        // The endpoints may belong to another cluster than the hosts.
        let is_on_hosts = |old: &&ClusterView| {
            views.iter().any(|view| matches!(view.data, DataOwner::Member { cluster, .. } if cluster == old.cluster_id))
        };
        let members =
            count_old_voters(self.old.as_ref().filter(is_on_hosts), &self.checked.records.members, hosts.len());
        if running >= quorum_of(members) {
            return Err(RestoreRefusal::ClusterMayServe { running, members, source }.into());
        }
        Ok(())
    }

    /// Checks that the data to replace comes from the snapshot's cluster, or from a cluster that was restored from it
    /// on this host. A member's ID never changes.
    fn check_same_cluster(
        &self,
        ctx: &CallContext<'_>,
        replaced: &[(MemberId, ClusterId)],
    ) -> Result<(), RestoreRefusal> {
        let related = revision_samples::descendants(ctx.caller_dirs(), self.new.origins.clone());
        let is_related = |(member, cluster): &(MemberId, ClusterId)| {
            related.contains(&cluster.to_string()) || self.is_in_snapshot(*member)
        };

        if let Some(&(_, cluster_id)) = replaced.first()
            && !self.allows(RestoreRefusalCode::OtherCluster)
            && !replaced.iter().any(is_related)
        {
            return Err(RestoreRefusal::OtherCluster { cluster_id });
        }
        Ok(())
    }

    pub(super) fn is_in_snapshot(&self, id: MemberId) -> bool {
        self.checked.records.members.iter().any(|member| member.id == id)
    }

    /// Checks that the members that run now would serve again with the TLS files on their hosts.
    async fn check_certificates(&self, ctx: &CallContext<'_>, hosts: &[HostView]) -> Result<()> {
        let mut running = Vec::new();
        for (new, host) in self.new.members.iter().zip(hosts) {
            if !new.is_restored && host.process == HostProcessState::Running {
                running.push(&new.spec.name);
            }
        }
        if running.is_empty() {
            return Ok(());
        }

        // Without a member list, the processes have no cluster that could be taken down.
        let Ok(facts) = gather_tls_files(ctx).await else { return ctx.check_cancelled() };
        let is_running = |member: &Member| running.contains(&&member.name);
        let mut refusals = refuse_futile_starts(&facts, is_running, is_running);

        let allowed = self.list_allowed();
        refusals.retain(|refusal| !allowed.contains(&refusal.code));
        if refusals.is_empty() {
            Ok(())
        } else {
            Err(PlanRefused { operation: RestoreCluster::SPEC.name, refusals }.into())
        }
    }

    /// Checks that a host can receive the data, and that its etcd version can read it.
    async fn check_can_restore(&self, ctx: &CallContext<'_>, new: &RestoreMember) -> Result<()> {
        let host = new.require_host()?;
        let member = new.spec.name.clone();
        let is_serving =
            self.old.as_ref().and_then(|old| find_by_name(old, &member)).is_some_and(MemberView::is_serving);
        let start = PlannedStart::Restore { is_serving, db_size: self.size() };
        check_startable(ctx, host, start, &self.list_allowed()).await?;

        let find_reported = || Some(find_by_name(self.old.as_ref()?, &member)?.known_status()?.version.clone());
        let Some(etcd) = host.etcd_version(ctx).await?.or_else(find_reported) else { return Ok(()) };
        let wanted = new.spec.target_version.map(|version| version.to_string());
        let data = wanted.as_deref().unwrap_or_else(|| self.checked.records.applied.detect_storage_version());
        let Some(target) = find_target_version(&etcd, data) else { return Ok(()) };
        Err(RestoreRefusal::DataTooNew { member, etcd: escape_word(&etcd), data: escape_word(data), target }.into())
    }
}

/// Returns the state of the cluster to replace, for `--live` and `restore cluster`. It is none if no member responds. The error
/// is set if too few members respond to know that the cluster is down.
pub(super) async fn observe_old_cluster(
    ctx: &CallContext<'_>,
    args: &Args,
) -> Result<(Option<ClusterView>, Option<Error>)> {
    if !args.live && !args.hosts {
        return Ok((None, None));
    }

    // A cached auth token of a previous cluster would delay the members' responses.
    ctx.require_cluster()?.drop_token();
    // With a token, this may be the new cluster of an interrupted restore.
    let may_be_new = args.hosts && args.initial_cluster_token.is_some();
    let cluster = if may_be_new { connect_any_cluster(ctx)? } else { ctx.require_cluster()?.clone() };
    match ctx.run_cancellable(observe_cluster(&cluster, ObserveDepth::Reads)).await {
        Ok(view) => {
            if args.hosts && !may_be_new {
                check_replaceable(&view, args)?;
            }
            let unreachable_error = find_unreachable_quorum(&view);
            Ok((Some(view), unreachable_error))
        }
        Err(error) if args.live || error.code() == CallInterrupted::CODE => Err(error),
        Err(error) => Ok((None, Some(error))),
    }
}

fn check_replaceable(old: &ClusterView, args: &Args) -> Result<()> {
    if args.allow.contains(&RestoreRefusalCode::ClusterServes) { Ok(()) } else { Ok(check_not_serving(old)?) }
}

fn find_by_name<'v>(view: &'v ClusterView, name: &str) -> Option<&'v MemberView> {
    view.members.iter().find(|member| member.member.name == name)
}

pub(super) fn list_hosts(ctx: &CallContext<'_>) -> Result<Vec<MemberDriver>> {
    MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())
}

/// Creates the staging directory for the data directories, and checks that it has enough space for all members.
pub(super) fn create_staging_dir(dirs: &CallerDirs, members: usize, size: u64) -> Result<StagingDir> {
    let directory = dirs.state.join("restore");
    let staging = StagingDir::create_beside(&directory.join("made"))?;
    let help = "all data directories are first created in this staging directory; free up space, or replace it with \
                a symbolic link to another disk";
    check_free_space(&directory, members, size).map_err(|error| error.for_argument("file").with_help(help))?;
    Ok(staging)
}

/// Returns an error if the voters with unknown state could be a quorum, so that the cluster may still serve other
/// clients.
fn find_unreachable_quorum(old: &ClusterView) -> Option<Error> {
    // etcd 3.4 returns its status without authentication, but not reads.
    let is_known = |voter: &&MemberView| {
        voter.known_status().is_some()
            && voter.first_failure().is_none_or(|failure| failure.code != codes::UNAUTHENTICATED)
    };
    let mut unreachable = old.voters().filter(|voter| voter.member.has_started() && !is_known(voter));
    let first = unreachable.next()?.first_failure()?.clone();
    if unreachable.count() + 1 < old.quorum_size() {
        return None;
    }
    Some(first.into())
}

/// Checks that a host belongs to its member. The name of its process decides if it is a member's name, otherwise the
/// data does.
fn check_host_identity(
    name: &str,
    data: &DataOwner,
    called: Option<&str>,
    known: &[(MemberId, &str)],
) -> Result<(), HostMismatch> {
    if let Some(called) = called
        && known.iter().any(|(_, known)| *known == called)
    {
        if called != name {
            return Err(HostMismatch::OtherProcess { member: name.to_owned(), called: called.to_owned() });
        }
        return Ok(());
    }

    let DataOwner::Member { member: owner, .. } = data else { return Ok(()) };
    let mut owner_names = known.iter().filter(|(id, known)| id == owner && !known.is_empty()).map(|(_, known)| *known);
    if let Some(owner_name) = owner_names.clone().next()
        && owner_names.all(|known| known != name)
    {
        return Err(HostMismatch::OtherData { member: name.to_owned(), owner: owner_name.to_owned() });
    }
    Ok(())
}

/// Returns the number of voters of the old cluster. If none responds, it is estimated from the snapshot, and limited to
/// the number of hosts: members may have been removed since, and etcd 3.4 keeps members from before a restore.
fn count_old_voters(old: Option<&ClusterView>, snapshot: &[Member], hosts: usize) -> usize {
    if let Some(old) = old {
        return old.voters().count();
    }

    match snapshot.iter().filter(|member| !member.is_learner).count() {
        0 => hosts,
        voters => voters.min(hosts),
    }
}

/// A restore that is refused before anything changes.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
pub(super) enum RestoreRefusal {
    #[error(
        "the cluster may still serve clients: too few members respond, but {running} of {members} etcd processes are running"
    )]
    #[info(code = "cluster_serves")]
    #[help(
        "run `health` from a host that can reach all members. If the cluster is down, `cluster recover` brings it back with its newest \
         data. To replace them, even if they are newer than the snapshot, add `--allow cluster_serves`"
    )]
    ClusterMayServe { running: usize, members: usize, source: Error },
    #[error("peer URL {url} is still in use by a member that is not part of the new cluster")]
    #[info(code = "member_answers")]
    #[help(
        "stop the old member, or include it in `--initial-cluster`. To continue while it is running, add \
         `--allow member_answers`"
    )]
    OldMemberRuns { url: String },
    #[error(
        "the members belong to cluster {cluster_id}, and the snapshot lists none of them, so it may be from a different cluster"
    )]
    #[info(code = "other_cluster", argument = "file")]
    #[help(
        "check the snapshot and the profile. If this cluster was restored from the snapshot's cluster, or should be replaced by \
         it, add `--allow other_cluster`, and set `--bump-revision` above the revisions that its clients have seen"
    )]
    OtherCluster { cluster_id: ClusterId },
    #[error("{}", describe_newer_data(member, *revision, *pending, *snapshot))]
    #[info(code = "newer_data", argument = "file", member)]
    #[help(
        "`cluster recover` brings the cluster back with the newer data. To replace them anyway, add `--allow newer_data`"
    )]
    NewerData { member: String, revision: Revision, pending: usize, snapshot: Revision },
    #[error("{member} has another history than the snapshot, with writes of its own up to revision {revision}")]
    #[info(code = "newer_data", argument = "file", member)]
    #[help(
        "`snapshot diff` compares the snapshot with its data directory. To replace those data anyway, add `--allow newer_data`"
    )]
    OtherHistory { member: String, revision: Revision },
    #[error("{member} may have newer data than the snapshot, because its data cannot be compared")]
    #[info(code = "newer_data", member)]
    #[help("repair that, or replace the data without this check by adding `--allow newer_data`")]
    NotCompared { member: String, source: Error },
    #[error(
        "the restored cluster {cluster_id} has already been started, so it may have newer writes, and these members have no data of it: {lost}"
    )]
    #[info(code = "cluster_has_run")]
    #[help(
        "if these members were restored again, they could outvote the others, and newer writes would be lost. \
         Replace them one at a time with `member replace`; add `--allow data_in_use` for members that still have old \
         data. If quorum is permanently lost, restore all members: run the restore without `--initial-cluster-token`"
    )]
    RestoredClusterHasRun { cluster_id: ClusterId, lost: String },
    #[error("snapshot {} is corrupt", path.display())]
    #[info(code = "snapshot_unsound", argument = "file")]
    #[help(
        "run `snapshot verify` for details, and use another backup. If there is no other backup, add \
         `--skip-hash-check`, which accepts a wrong SHA-256; a restore still fails if pages are corrupt"
    )]
    SnapshotCorrupt { path: PathBuf },
    #[error("{member} runs etcd {etcd}, which cannot start with data from etcd {data}")]
    #[info(code = "invalid_argument", argument = "target_version", member)]
    #[help("add `--target-version {}.{}`, or upgrade the members first", target.major, target.minor)]
    DataTooNew { member: String, etcd: String, data: String, target: Version },
    #[error("the restored cluster will require authentication, and no user is configured to check its health")]
    #[info(code = "unauthenticated")]
    #[help(
        "configure the root user in the profile, or pass `--user`. Use the password that was valid when the snapshot \
         was taken"
    )]
    NoUser,
    #[error(
        "user {user} does not have the root role in the snapshot; that role is needed to compare the restored members"
    )]
    #[info(code = "permission_denied")]
    #[help(
        "configure the root user in the profile, or pass `--user`. Use the password that was valid when the snapshot \
         was taken"
    )]
    NotRoot { user: String },
    #[error("{member} would get the peer URLs {new_urls}, but the profile has {host_urls} for its host")]
    #[info(code = "invalid_argument", argument = "initial_cluster", member)]
    #[help(
        "pass those peer URLs. If the host has a new address, correct peer_urls and host for this member in the profile"
    )]
    PeerUrlsDiffer { member: String, new_urls: String, host_urls: String },
    #[error("{member} has the peer URLs {snapshot_urls} in the snapshot, but {current_urls} in the current cluster")]
    #[info(code = "invalid_argument", argument = "initial_cluster", member)]
    #[help("add `--live` to use the current members, or list them with `--initial-cluster`")]
    PeerUrlsChanged { member: String, snapshot_urls: String, current_urls: String },
    #[error("{} already exists and is not an empty directory", path.display())]
    #[info(code = "file_exists", argument = "data_dirs")]
    #[help("choose a directory that is empty or does not exist")]
    DirNotEmpty { path: PathBuf },
    #[error("{} has changed since the interrupted restore used it", path.display())]
    #[info(code = "file_changed")]
    #[help("put the original snapshot back, or restore all members from the current file with `restore cluster`")]
    SnapshotChanged { path: PathBuf },
    #[error(
        "the members now belong to cluster {cluster_id}, not to the cluster that the restore {run} was meant to replace"
    )]
    #[info(code = "cluster_mismatch")]
    #[help(
        "check the profile, and look for a later restore in `change list`. To replace the members' current data \
         anyway, repeat the restore command with `--initial-cluster-token {}`",
        quote_argument(token)
    )]
    ClusterChanged { cluster_id: ClusterId, run: String, token: String },
}

fn describe_newer_data(member: &str, revision: Revision, pending: usize, snapshot: Revision) -> String {
    if revision <= snapshot && pending == 0 {
        return format!("{member} has newer users or roles than the snapshot");
    }
    if revision == snapshot {
        return format!("the WAL of {member} has {pending} later writes than the snapshot");
    }
    let pending = if pending > 0 { format!(" and {pending} later writes in its WAL") } else { String::new() };
    format!("{member} has revision {revision}{pending}, newer than revision {snapshot} of the snapshot")
}

/// A host in the profile that does not belong to its member.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "data_in_use", member, sent = SendState::Never)]
enum HostMismatch {
    #[error("{member} and {other} have the same data directory, {data_dir} on {host_name}")]
    #[help("correct `hosts` in the profile: each member needs its own data directory")]
    SharedDataDir { member: String, other: String, data_dir: String, host_name: String },
    #[error("etcd on the host of {member} runs with the member name {called}")]
    #[help(
        "check each member's host and directories in the profile. If they are correct and that host should run \
         {member}, first change the member name in its etcd configuration"
    )]
    OtherProcess { member: String, called: String },
    #[error("the data on the host of {member} belongs to {owner}")]
    #[help(
        "check each member's host and directories in the profile. If they are correct and that host should run \
         {member}, first change the member name in its etcd configuration"
    )]
    OtherData { member: String, owner: String },
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_change::actions::restore_cluster::{RestoreIncomplete, RestoreObstacle};
    use etcdsh_host::HostError;
    use etcdsh_observe::fixtures::TestMemberState::{self, Cut, Down, Unstarted};
    use etcdsh_observe::fixtures::{build_member, build_view};
    use etcdsh_observe::view::MemberFailure;

    use super::*;

    fn view(states: [TestMemberState; 3]) -> ClusterView {
        let members = (1..).zip(states).map(|(id, state)| build_member(id, state, false, None, 0)).collect();
        ClusterView { confirmed: false, ..build_view(members) }
    }

    #[test]
    fn unreachable_quorum_may_still_serve() {
        let states = [[Cut, Down, Down], [Cut, Cut, Down], [Cut, Cut, Cut], [Cut, Unstarted, Down]];
        assert_eq!(states.map(|states| find_unreachable_quorum(&view(states)).is_some()), [true, false, false, false]);
        // A refused login says nothing about the quorum.
        let mut refused_view = view([Cut, Cut, Cut]);
        for member in &mut refused_view.members {
            let refused = Some(Err(MemberFailure::without_request("unauthenticated", "user name is empty")));
            (member.serializable, member.linearizable) = (refused.clone(), refused);
        }
        assert_eq!(find_unreachable_quorum(&refused_view).map(|error| error.code()), Some("unauthenticated"));
    }

    #[test]
    fn host_belongs_to_member_by_process_name_or_data() {
        let known =
            [(MemberId(1), "a"), (MemberId(2), "b"), (MemberId(3), ""), (MemberId(4), "old"), (MemberId(4), "a")];
        let build_owner = |id| DataOwner::Member { member: MemberId(id), cluster: ClusterId(0xc) };
        let is_own = |data: &DataOwner, called| check_host_identity("a", data, called, &known);
        // Data of former members may be replaced, and unknown process names are ignored.
        for (data, called) in [
            (build_owner(2), Some("a")),
            (build_owner(1), None),
            (build_owner(3), None),
            (build_owner(4), None),
            (build_owner(9), None),
            (build_owner(1), Some("default")),
            (DataOwner::None, None),
            (DataOwner::Unknown(String::new()), Some("default")),
        ] {
            assert!(is_own(&data, called).is_ok(), "{data:?} {called:?}");
        }
        let shared = || {
            let member = "a".to_owned();
            let other = "b".to_owned();
            HostMismatch::SharedDataDir { member, other, data_dir: "/data".to_owned(), host_name: "root@a".to_owned() }
        };
        let wrong = [
            is_own(&build_owner(1), Some("b")),
            is_own(&DataOwner::None, Some("b")),
            is_own(&build_owner(2), None),
            Err(shared()),
        ];
        let wrong = wrong.map(Result::unwrap_err);
        let is_expected = matches!(
            &wrong,
            [
                HostMismatch::OtherProcess { called: first, .. },
                HostMismatch::OtherProcess { called: second, .. },
                HostMismatch::OtherData { owner, .. },
                HostMismatch::SharedDataDir { .. },
            ] if [first, second, owner].iter().all(|other| *other == "b")
        );
        assert!(is_expected, "{wrong:?}");
        for error in wrong {
            assert_eq!((error.code(), error.member().as_deref()), ("data_in_use", Some("a")));
            assert!(error.help().is_some(), "{error}");
        }
    }

    #[test]
    fn old_voters_come_from_the_snapshot_limited_by_hosts() {
        let member = |id, is_learner| Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner,
        };
        let three = [member(1, false), member(2, false), member(3, false), member(4, true)];
        let gone = |snapshot: &[Member], hosts| count_old_voters(None, snapshot, hosts);
        assert_eq!([gone(&three, 1), gone(&three, 3), gone(&three, 5), gone(&[], 2)], [1, 3, 3, 2]);
    }

    #[test]
    fn staging_dir_may_be_on_another_disk() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let disk = home.path().join("disk");
        std::fs::create_dir_all(&dirs.state).unwrap();
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, dirs.state.join("restore")).unwrap();
        let staged = create_staging_dir(&dirs, 3, 1).unwrap();
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 1);
        drop(staged);
        let Err(error) = create_staging_dir(&dirs, 3, u64::MAX) else { panic!("there is room") };
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 0);
        assert_eq!((error.code(), error.argument_name()), ("disk_full", Some("file")));
        assert!(error.help().unwrap().contains(" link "), "{error:?}");
    }

    #[test]
    fn refused_and_incomplete_restores_name_their_remedy() {
        let incomplete = |source: Error| -> Error {
            RestoreIncomplete { token: "again".to_owned(), archives: Vec::new(), source }.into()
        };
        let member = || "infra1".to_owned();
        let cluster_id = ClusterId(0xc1);
        let url = || "http://10.0.0.1:2380".to_owned();
        let other = || "http://10.0.0.2:2380".to_owned();
        let nine = Revision(9);
        let seven = Revision(7);
        let refusals = [
            RestoreRefusal::OldMemberRuns { url: url() },
            RestoreRefusal::OtherCluster { cluster_id },
            RestoreRefusal::NewerData { member: member(), revision: nine, pending: 0, snapshot: seven },
            RestoreRefusal::NewerData { member: member(), revision: seven, pending: 2, snapshot: seven },
            RestoreRefusal::RestoredClusterHasRun { cluster_id, lost: "infra1, infra2".to_owned() },
            RestoreRefusal::ClusterMayServe { running: 2, members: 3, source: CallInterrupted.into() },
            RestoreRefusal::SnapshotCorrupt { path: "/b.db".into() },
            RestoreRefusal::DataTooNew {
                member: member(),
                etcd: "3.6.16".to_owned(),
                data: "3.7.0".to_owned(),
                target: Version::new(3, 6, 0),
            },
            RestoreRefusal::DirNotEmpty { path: "/made".into() },
            RestoreRefusal::PeerUrlsDiffer { member: member(), new_urls: url(), host_urls: other() },
            RestoreRefusal::PeerUrlsChanged { member: member(), snapshot_urls: url(), current_urls: other() },
            RestoreRefusal::NoUser,
            RestoreRefusal::NotRoot { user: "user1".to_owned() },
            RestoreRefusal::SnapshotChanged { path: "/b.db".into() },
            RestoreRefusal::ClusterChanged { cluster_id, run: "run-1".to_owned(), token: "again".to_owned() },
        ];
        let mut errors: Vec<Error> = refusals.map(Error::from).into();
        errors.push(RestoreObstacle::PeerUrlInUse { url: url() }.into());
        errors.push(RestoreObstacle::ClusterServes { cluster_id }.into());
        errors.push(HostError::TargetExists { path: "/data/member".to_owned(), place: "root@a".to_owned() }.into());
        errors.push(incomplete(RestoreObstacle::NoHostDriver { member: member() }.into()));
        errors.push(incomplete(CallInterrupted.into()));
        insta::assert_snapshot!(summarize_errors(errors), @"
        member_answers: http://10.0.0.1:2380
          help: `--allow member_answers` `--initial-cluster`
        other_cluster (file): c1
          help: `--allow other_cluster` `--bump-revision`
        newer_data (file): 7 9 infra1
          help: `--allow newer_data` `cluster recover`
        newer_data (file): 2 infra1
          help: `--allow newer_data` `cluster recover`
        cluster_has_run: c1 infra1 infra2
          help: `--allow data_in_use` `--initial-cluster-token` `member replace`
        cluster_serves: 2 3
          because:
          help: `--allow cluster_serves` `cluster recover` `health`
        snapshot_unsound (file): /b.db
          help: SHA-256 `--skip-hash-check` `snapshot verify`
        invalid_argument (target_version): 3.6.16 3.7.0 infra1
          help: `--target-version 3.6`
        file_exists (data_dirs): /made
          help:
        invalid_argument (initial_cluster): http://10.0.0.1:2380 http://10.0.0.2:2380 infra1
          help:
        invalid_argument (initial_cluster): http://10.0.0.1:2380 http://10.0.0.2:2380 infra1
          help: `--initial-cluster` `--live`
        unauthenticated:
          help: `--user`
        permission_denied: user1
          help: `--user`
        file_changed: /b.db
          help: `restore cluster`
        cluster_mismatch: c1 run-1
          help: `--initial-cluster-token again` `change list`
        member_answers: http://10.0.0.1:2380
          help: `--allow member_answers`
        cluster_serves: c1
          help: `--allow cluster_serves` `member replace`
        host_data_dir: /data/member
          help: /data/member
        no_host:
          because: infra1
          help: `--data-dirs` `--initial-cluster-token again` `--initial-cluster` `hosts` `profile init`
        interrupted:
          because:
          help: `--initial-cluster-token again`
        ");
    }
}
