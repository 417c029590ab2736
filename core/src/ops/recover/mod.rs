//! `cluster recover`: diagnoses all members, carries out the plan, and repeats both until nothing is left to do. A start can show that a
//! disk is outdated, and only a running member can be compared with a cluster that was compacted since.

mod backups;
mod disk_writes;
mod interrupted;
mod later_writes;

use super::prelude::*;
use super::snapshot::restore::recovered::{RecoveredData, prepare_cluster};
use super::space::SpaceRecover;
use crate::args::{Args as _, complete_args};
use crate::change::actions::recover_cluster::{RecoveryStep, find_programs};
use crate::change::actions::restore_cluster::{ClusterCheck, ClusterRestore};
use crate::change::actions::save_snapshot::new_snapshot_path;
use crate::change::engine::journal::RunRecord;
use crate::change::engine::lock::LocalLock;
use crate::change::engine::{ClusterChanged, run_on_hosts};
use crate::change::guard::PlanRefused;
use crate::change::hosts::check_hosts_ready;
use crate::change::recovery::by_hand::{CONFIGURE_HOSTS, list_member_steps, list_quorum_steps, needs_steps_by_hand};
use crate::change::recovery::endpoints;
use crate::change::recovery::planner::{NewData, RecoveryPlan, RecoveryRequest, plan_recovery};
use crate::change::recovery::{
    advise_on_member, suggest_for_unread_disk, warn_of_former_members, warn_of_other_clusters, warn_of_return,
};
use crate::change::refusals::add_refusals;
use crate::change::report::PlannedStep;
use crate::change::{
    ChangeAction, ChangeArgs, ChangeOperation, ChangeOptions, ChangeReport, complete_plan, report_dry_run,
};
use crate::codes;
use crate::context::ResumeState;
use crate::observe::diagnosis::finding::is_nearly_full;
use crate::observe::hosts::find_driver;
use crate::observe::refusal::RefusalCode;
use crate::observe::revision_samples::descends_from;
use crate::observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use crate::observe::state::gather::{GatheredEvidence, gather_evidence};
use crate::observe::state::read_copy::read_database;
use crate::observe::state::rebuilds::{
    LostMembers, find_successor, find_unfinished_rebuild, record_lost, record_return,
};
use crate::observe::state::states::MemberState::{NoData, Stopped, Unknown, Waiting};
use crate::observe::state::states::{ClusterDiagnosis, DiagnosedMember};
use crate::observe::view::{MemberView, same_urls};
use crate::rpc::AlarmKind;

args! {
    pub struct Args() {
        /// Member whose data are kept if members contradict each other. Data that contradict them are archived.
        source: Option<String>,
        /// Members whose hosts are gone for good. They are left out of the cluster, and must never start on their old data.
        lost: Vec<String>,
        /// Backup location or snapshot to restore if it has more than any disk; by default `backups` of the profile.
        backup: Option<PathBuf>,
        /// Path of the etcd binary on the host with the best copy, if a rebuild cannot find it.
        etcd: Option<String>,
    }
}

pub(crate) struct ClusterRecover;

/// The errors after which another diagnosis knows more.
const REVEALING_CODES: [&str; 5] =
    [codes::MEMBER_ENDED, codes::HOST_MEMBER_ENDED, codes::SANDBOX_MEMBER_ENDED, codes::DATA_DIFFER, codes::STALE_PLAN];

impl Operation for ClusterRecover {
    const SPEC: OperationSpec = OperationSpec {
        name: "cluster recover",
        summary: "Diagnose all members, and bring the cluster back to health.",
        details: "The command compares the disks of all members, and takes the least destructive way. It starts members \
                  with intact data, and replaces those whose data are missing, outdated, corrupt or different. If too few \
                  voters have usable data, it rebuilds the cluster from the best copy, with new IDs and a raised revision. \
                  It restores a backup only if that has more than any disk. Old data are archived, never deleted.\n\n\
                  If writes would be lost, it refuses before it changes anything, and names the option that decides: \
                  `--source` or `--lost`. A member that suffers from the network, its certificates, its settings or a \
                  full disk is left alone, and the result names the repair.\n\n\
                  It needs `hosts` in the profile. Without them, the dry run prints the commands to run on each host. \
                  After an interruption, run it again or use `change resume`.",
        search: &[
            "repair",
            "heal",
            "fix",
            "broken",
            "disaster",
            "quorum loss",
            "force-new-cluster",
            "corrupt",
            "rebuild",
        ],
        reads_backup: true,
        examples: &[
            example!("Show the state of each member and the plan", dry_run = true),
            example!("Recover the cluster"),
            example!("Recover without two members whose hosts are gone", lost = &["infra2", "infra3"]),
            example!("Keep the data of one member if members contradict each other", source = "infra1"),
        ],
        ..destroys(Capability::Restore)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, given, options }: Self::Args) -> Result<ChangeReport> {
        if ctx.replay().is_some() {
            return Err(
                crate::context::NotRecorded("a recording does not contain the members' disks".to_owned()).into()
            );
        }
        let mut run = RecoveryRun {
            args,
            given,
            options,
            start: Instant::now(),
            done: None,
            built: None,
            advice: Vec::new(),
            plans: Vec::new(),
        };
        loop {
            let round = Box::pin(run.run_round(ctx)).await;
            // Another run would not know what the earlier rounds have done.
            if let Some(report) = round.inspect_err(|_| run.advice.drain(..).for_each(|line| ctx.warn(line)))? {
                return Ok(report);
            }
        }
    }
}

struct RecoveryRun {
    args: Args,
    given: Record,
    options: ChangeOptions,
    start: Instant,
    /// The steps of the rounds so far.
    done: Option<ChangeReport>,
    /// The cluster that one of them has built.
    built: Option<ClusterId>,
    /// What the operator has to know about those rounds.
    advice: Vec<String>,
    /// The steps that each round has planned, and its error.
    plans: Vec<(Vec<String>, Option<Error>)>,
}

impl RecoveryRun {
    /// Diagnoses the cluster, and carries out the plan. Returns the report if no other round follows.
    async fn run_round(&mut self, outer: &CallContext<'_>) -> Result<Option<ChangeReport>> {
        let pinned = outer.require_cluster()?.profile().cluster_id;
        let choice = (self.args.source.as_deref(), &self.args.lost[..]);
        let gathered = gather_evidence(outer, choice, pinned).await.map_err(endpoints::explain_silence)?;
        let (connected, view) = (outer.with_cluster(Arc::clone(&gathered.cluster)), &gathered.evidence.view);
        let interrupted = interrupted::find_run(outer, &gathered.evidence)?;
        let resumed = interrupted
            .as_ref()
            .map(|run| connected.with_resume_state(ResumeState::load(&outer.caller_dirs().state, run)));
        let ctx = resumed.as_ref().unwrap_or(&connected);
        let unfinished = find_unfinished_rebuild(ctx.caller_dirs(), view);
        if self.plans.is_empty() {
            self.check_arguments(outer, &gathered, interrupted.as_ref(), unfinished.as_ref())?;
        }
        let diagnosis = ClusterDiagnosis::new(&gathered.evidence, self.args.source.as_deref(), &self.args.lost);
        let request = self.build_request(ctx, (&gathered, &diagnosis), interrupted.as_ref()).await?;
        let left_out = self.add_lost(ctx, unfinished.clone().unwrap_or_default(), &gathered.evidence);
        let request = RecoveryRequest { pinned, left_out, ..request };
        let lone = endpoints::refuse_lone_cluster(&gathered.cluster, &gathered.evidence).await;
        let refusal = lone.or(endpoints::refuse_other_servers(ctx, &gathered, &request).await);
        let may_start_by_hand = refusal.is_none() && request.successor.is_none() && request.left_out.is_empty();
        let recovery = refusal.map_or_else(|| plan_recovery(&diagnosis, &request), RecoveryPlan::refused);
        if self.plans.is_empty() && interrupted.is_none() {
            self.check_source(&diagnosis)?;
        }
        if let Some(backup) = &request.backup {
            backups::explain_choice(ctx, backup, &diagnosis, &recovery).await;
        }
        let steps = self.check_progress(&recovery, &gathered.evidence)?;
        let mut plan = ChangePlan { steps: recovery.steps.clone(), ..ChangePlan::new(ClusterRecover::SPEC.name, view) };
        if !recovery.refusals.is_empty() {
            if let Some(names) = unfinished.as_ref().and_then(|lost| join_lost(lost, "and")) {
                ctx.warn(format!(
                    "cluster {} was rebuilt without {names}, and that recovery is unfinished",
                    view.cluster_id
                ));
            }
            let refused = PlanRefused { operation: plan.operation, refusals: recovery.refusals };
            return if self.options.dry_run {
                Ok(Some(report_refusal(plan, (&diagnosis, &request), refused, may_start_by_hand)))
            } else {
                Err(refused.into())
            };
        }
        let former = warn_of_former_members(&diagnosis, request.source.as_deref());
        self.advice.extend(former.filter(|line| !self.advice.contains(line)));
        if request.successor.is_some() && !matches!(recovery.new_cluster, Some((NewData::Backup(_), _))) {
            self.advice.extend(warn_of_return(&diagnosis, &request).filter(|_| self.plans.is_empty()));
            let is_finished = steps.is_empty() && view.has_quorum();
            (!self.options.dry_run).then(|| record_return(ctx.caller_dirs(), view, is_finished)).transpose()?;
        }
        if steps.is_empty() && (interrupted.is_none() || self.options.dry_run) {
            return self
                .finish(ctx, report_dry_run(plan, view, &[]), (&diagnosis, &recovery, &request))
                .await
                .map(Some);
        }
        // Another restore or recovery would change the hosts meanwhile.
        let _lock =
            recovery.new_cluster.as_ref().map(|_| LocalLock::for_restore(&ctx.caller_dirs().state)).transpose()?;
        let new = self.plan_new_cluster(ctx, &mut plan, (&gathered, &diagnosis), (&recovery, &request)).await?;
        complete_plan(&mut plan, view, self.given.clone(), &self.options);
        plan.choose_snapshot_files(false, None, ctx.caller_dirs())?;
        if new.is_none() {
            ctx.run_cancellable(add_refusals(ctx, view, &mut plan, self.options.dry_run)).await?;
        }
        check_hosts_ready(ctx, view, &mut plan, &self.options.allow).await?;
        // A run that fails or is killed has no result.
        if (new.is_some() || unfinished.is_some() && self.plans.is_empty()) && !self.options.dry_run {
            warn_of_lost(&request.left_out).into_iter().for_each(|line| ctx.warn(line));
        }
        match run_on_hosts(ctx, plan, view, &self.options, new.as_ref()).await {
            Ok(report) if self.options.dry_run => {
                return self.finish(ctx, report, (&diagnosis, &recovery, &request)).await.map(Some);
            }
            Ok(report) => {
                self.advice.extend(new.iter().flat_map(|new| describe_new_cluster(pinned, new, &recovery)));
                let learners = view.join_names(|it| it.member.is_learner && new.is_some());
                self.advice.extend(
                    (!learners.is_empty())
                        .then(|| format!("the new cluster lacks the learners {learners}; see `member add`")),
                );
                self.built = new.as_ref().map(|new| new.cluster_id).or(self.built);
                // A source that was left out still has the old cluster, which the next round must not choose over the new one.
                if let Some((_, members)) = &recovery.new_cluster {
                    let is_member =
                        |name: &String| gathered.evidence.find(name).is_some_and(|at| members.contains(&at));
                    self.args.source = self.args.source.take().filter(is_member);
                }
                self.add_report(report);
                self.plans.push((steps, None));
            }
            // A diverged leader can raise an alarm for another member until it is stopped.
            Err(error)
                if REVEALING_CODES.contains(&error.code())
                    || error.code() == RefusalCode::CorruptAlarm.word() && !self.options.dry_run =>
            {
                ctx.warn(format!("the members are diagnosed again, because {}", error.to_single_line()));
                self.plans.push((steps, Some(error)));
            }
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    /// Adds to the members that an earlier run has left out: those of `--lost`, and former ones that have got later data.
    fn add_lost(&self, ctx: &CallContext<'_>, mut left_out: LostMembers, evidence: &ClusterEvidence) -> LostMembers {
        let has_later_data = |it: &&MemberEvidence| {
            let successor = it.owner.and_then(|owner| find_successor(ctx.caller_dirs(), owner.cluster));
            it.is_superseded
                && !evidence.view.has_quorum()
                && it.view.is_none()
                && successor.zip(it.copy()).is_some_and(|((new, _), copy)| new.precedes(copy))
        };
        for name in self.args.lost.iter().chain(evidence.members.iter().filter(has_later_data).map(|it| &it.name)) {
            let member = evidence.members.iter().find(|it| it.name == *name);
            left_out.entry(name.clone()).or_insert(member.map(|it| it.peer_urls.clone()).unwrap_or_default());
        }
        left_out
    }

    /// Describes the steps of a plan, unless an earlier round has tried them, or there were too many rounds. Each may archive data.
    fn check_progress(&mut self, recovery: &RecoveryPlan, evidence: &ClusterEvidence) -> Result<Vec<String>> {
        let describe = |action: &ChangeAction| match action {
            // A member has a new ID after each replacement.
            ChangeAction::RemoveMember(_) => action.word().to_owned(),
            _ => format!("{} {}", action.word(), action.target_label(&evidence.view)),
        };
        let steps: Vec<_> = recovery.steps.iter().map(|step| describe(&step.action)).collect();
        let is_last = self.plans.len() > 2 * evidence.members.len() + 2;
        match self.plans.iter_mut().rfind(|(planned, _)| !steps.is_empty() && (is_last || *planned == steps)) {
            Some((planned, error)) => {
                Err(error.take().unwrap_or_else(|| FaultRemains { steps: planned.join(", ") }.into()))
            }
            None => Ok(steps),
        }
    }

    fn check_source(&self, diagnosis: &ClusterDiagnosis<'_>) -> Result<()> {
        let source = self.args.source.as_ref().and_then(|name| diagnosis.get(diagnosis.evidence.find(name)));
        let Some(source) = source.filter(|it| it.copy.is_none_or(|copy| copy.database.is_err())) else { return Ok(()) };
        let problem = format!("names {}, whose data cannot be used: {}", source.name, source.reason);
        Err(BadArgument::invalid("source", problem, "`cluster recover --dry-run` shows what each member has").into())
    }

    /// Checks the names in the arguments, and that the hosts have the cluster of the profile.
    fn check_arguments(
        &self,
        ctx: &CallContext<'_>,
        gathered: &GatheredEvidence,
        interrupted: Option<&RunRecord>,
        left_out: Option<&LostMembers>,
    ) -> Result<()> {
        let (evidence, found) = (&gathered.evidence, gathered.evidence.view.cluster_id);
        let find = |argument, name: &String| {
            let names: Vec<_> = evidence.members.iter().map(|member| &*member.name).collect();
            let unknown = || {
                BadArgument::invalid(
                    argument,
                    format!("names no member: {name:?}"),
                    format!("pass one of {}", names.join(", ")),
                )
            };
            evidence.find(name).and_then(|at| evidence.members.get(at)).ok_or_else(unknown)
        };
        // An interrupted run may have removed a lost member that has no host.
        let was_lost = |name: &String| {
            left_out.is_some_and(|lost| lost.contains_key(name))
                || interrupted.is_some_and(|run| interrupted::has_declared_lost(run, name))
        };
        for name in self.args.lost.iter().filter(|name| !was_lost(name) || evidence.find(name).is_some()) {
            let member = find("lost", name)?;
            let responds = |view: &MemberView| view.known_status().is_some() || evidence.view.is_not_reached(view);
            if member.process == ProcessFact::Running
                || member.find_tls_failure().is_some()
                || member.view.as_ref().is_some_and(responds)
            {
                let help = "stop the member first, or leave it out of `--lost`";
                return Err(BadArgument::invalid("lost", format!("names {name}, which is running"), help).into());
            }
        }
        if let Some(name) = self.args.source.as_ref().filter(|name| self.args.lost.contains(name)) {
            let help = "to keep its data, leave it out of `--lost`";
            return Err(BadArgument::invalid("source", format!("names {name}, which is declared lost"), help).into());
        }
        if let Some(name) = &self.args.source
            && let disk = &find("source", name)?.disk
            // An interrupted run may have archived its data.
            && disk.as_ref().map_or(true, |copy| copy.is_none() && interrupted.is_none())
        {
            let help = match find("source", name)?.disk {
                Err(_) if find("source", name)?.process == ProcessFact::Running => suggest_for_unread_disk(name),
                _ => "`cluster recover --dry-run` shows which members have data".to_owned(),
            };
            return Err(BadArgument::invalid("source", format!("names {name}, whose data cannot be read"), help).into());
        }
        let holds_data = evidence.members.iter().any(|member| member.copy().is_some_and(|copy| !copy.holds_nothing()));
        match ctx.require_cluster()?.profile().cluster_id.filter(|_| holds_data && self.args.source.is_none()) {
            Some(planned) if !descends_from(ctx.caller_dirs(), found, planned) => {
                Err(ClusterChanged { planned, found }.into())
            }
            _ => Ok(()),
        }
    }

    async fn build_request(
        &self,
        ctx: &CallContext<'_>,
        (gathered, diagnosis): (&GatheredEvidence, &ClusterDiagnosis<'_>),
        interrupted: Option<&RunRecord>,
    ) -> Result<RecoveryRequest> {
        let backup = match interrupted.and_then(interrupted::find_installed) {
            Some((file, replaced)) => Some(backups::open_installed(ctx, &file, replaced).await?),
            // A cluster that an earlier round has built has the backup.
            None if self.done.is_some() => None,
            None => {
                backups::find_backup(
                    ctx,
                    (&self.args, self.options.allow.contains(&RefusalCode::WritesMissing)),
                    gathered,
                    diagnosis,
                )
                .await?
            }
        };
        Ok(RecoveryRequest {
            source: self.args.source.clone(),
            lost: self.args.lost.clone(),
            allows_serving: self.options.allow.contains(&RefusalCode::ClusterServes),
            allows_dropped_log: self.options.allow.contains(&RefusalCode::WritesMissing),
            backup,
            joining: interrupted.map(interrupted::list_joining).unwrap_or_default(),
            successor: find_successor(ctx.caller_dirs(), gathered.evidence.view.cluster_id),
            ..RecoveryRequest::default()
        })
    }

    /// Adds the steps that build a new cluster, if the recovery has one.
    async fn plan_new_cluster(
        &self,
        ctx: &CallContext<'_>,
        plan: &mut ChangePlan,
        (gathered, diagnosis): (&GatheredEvidence, &ClusterDiagnosis<'_>),
        (recovery, request): (&RecoveryPlan, &RecoveryRequest),
    ) -> Result<Option<ClusterRestore>> {
        let Some((data, members)) = &recovery.new_cluster else { return Ok(None) };
        let (view, mut etcd) = (&gathered.evidence.view, self.args.etcd.clone());
        let (source, file, revision, size, reason) = match data {
            NewData::Backup(backup) => {
                let size = file_source::read_file(ctx, "backup", &backup.file, |image| Ok(image.file_length())).await?;
                let reason = format!(
                    "confirm that no disk has more than {} (revision {})",
                    backup.file.display(),
                    backup.revision
                );
                match &backup.later_log {
                    Some(name) => {
                        let reason = format!(
                            "no disk has a valid database; the WAL of {name} has later writes for {}",
                            backup.file.display()
                        );
                        (
                            name.clone(),
                            new_snapshot_path(&ctx.caller_dirs().state, view.cluster_id),
                            backup.revision,
                            size,
                            reason,
                        )
                    }
                    None => ("the backup".to_owned(), backup.file.clone(), backup.revision, size, reason),
                }
            }
            NewData::Disk { database, log } => {
                let missing = || Error::internal("the best copy has no database");
                let (best, log) = diagnosis.get(Some(*database)).zip(diagnosis.get(Some(*log))).ok_or_else(missing)?;
                let (own, tail) = best.copy.zip(log.copy).ok_or_else(missing)?;
                // The binary of a process is not found any more once that has been stopped.
                match find_programs(ctx, (&best.name, own), etcd.as_deref()).await {
                    Ok(found) => etcd = etcd.or(found.into_iter().next().map(|program| program.path)),
                    Err(error) if tail.count_writes_after(own) > 0 => return Err(error),
                    Err(_) => {}
                }
                let local = gathered.files.get(*database).and_then(|files| files.database.as_ref()?.metadata().ok());
                let size = local
                    .map(|file| file.len())
                    .or(view.statuses().map(|it| it.db_size.unsigned_abs()).max())
                    .unwrap_or(0);
                let more = if log.at == best.at {
                    String::new()
                } else {
                    format!("; the WAL of {} has later writes", log.name)
                };
                let reason = format!(
                    "too few voters have usable data for a quorum, and the best copy has {}{more}",
                    own.describe()
                );
                let revision = own.database.as_ref().map_err(|_| missing())?.revision;
                (
                    best.name.clone(),
                    new_snapshot_path(&ctx.caller_dirs().state, view.cluster_id),
                    revision,
                    size,
                    reason,
                )
            }
        };
        let mut initial_cluster = Vec::new();
        for member in members.iter().filter_map(|at| diagnosis.get(Some(*at))) {
            let joining = request.joining.iter().find(|it| it.name == member.name && member.peer_urls.is_empty());
            let mut peer_urls =
                choose_peer_urls(ctx, &member.name, joining.map_or(&member.peer_urls, |it| &it.peer_urls)).await?;
            if let (true, NewData::Backup(backup)) = (peer_urls.is_empty(), data) {
                let stored = read_database(ctx, &backup.file).await?.into_iter().flat_map(|facts| facts.members);
                peer_urls = stored.filter(|it| it.name == member.name).flat_map(|it| it.peer_urls).collect();
            }
            if peer_urls.is_empty() {
                return Err(PeerUrlsUnknown { member: member.name.clone() }.into());
            }
            initial_cluster.extend(peer_urls.iter().map(|url| (member.name.clone(), url.clone())));
        }
        let earlier =
            request.backup.iter().flat_map(|backup| &backup.installed_over).flat_map(|it| it.clusters.clone());
        let owners = diagnosis.members.iter().filter_map(|member| Some(member.owner?.cluster));
        let replaces: std::collections::BTreeSet<_> = owners.chain(earlier).chain([view.cluster_id]).collect();
        let data =
            RecoveredData { file: &file, revision, size, initial_cluster, replaces: replaces.into_iter().collect() };
        let new = prepare_cluster(ctx, data, view).await.map_err(Error::mark_not_sent)?;
        let choose = RecoveryStep::ChooseSource { source, request: Box::new(request.clone()), file, etcd };
        // The journal stays under the old cluster, which the hosts have until the new data are installed.
        *plan = ChangePlan { cluster_id: view.cluster_id, ..new.plan_steps(plan.clone().with_step(choose, reason)) };
        Ok(Some(new))
    }

    fn add_report(&mut self, report: ChangeReport) {
        let Some(done) = &mut self.done else {
            self.done = Some(report);
            return;
        };
        done.steps.extend(report.steps);
        done.plan.extend(report.plan);
        done.plan.iter_mut().zip(1..).for_each(|(step, number)| step.number = number);
        done.journal = report.journal.or(done.journal.take());
    }

    /// Frees the space of a full database, and reports the members that are still unhealthy.
    async fn finish(
        &mut self,
        ctx: &CallContext<'_>,
        mut last: ChangeReport,
        (diagnosis, recovery, request): (&ClusterDiagnosis<'_>, &RecoveryPlan, &RecoveryRequest),
    ) -> Result<ChangeReport> {
        let view = &diagnosis.evidence.view;
        let has_alarm = |kind| recovery.new_cluster.is_none() && view.alarms.iter().any(|alarm| alarm.kind == kind);
        let left_alone = || recovery.left_alone.iter().filter_map(|at| diagnosis.get(Some(*at)));
        let describe = |member: &DiagnosedMember<'_>| {
            let remedy = match needs_steps_by_hand(member) {
                true => CONFIGURE_HOSTS.to_owned(),
                false => advise_on_member(diagnosis, member, request),
            };
            format!("{} is left alone, because {}: {remedy}", member.name, member.reason)
        };
        let mut problems: Vec<_> = left_alone().map(describe).collect();
        problems.extend(left_alone().any(needs_steps_by_hand).then(|| format_steps(&list_member_steps(diagnosis))));
        problems.extend(endpoints::warn_of_other_servers(ctx.require_cluster()?, diagnosis.evidence).await);
        if has_alarm(AlarmKind::Corrupt) && recovery.steps.is_empty() {
            problems.push(
                "the CORRUPT alarm stays, because the members are not shown to have the same data; see `hash`"
                    .to_owned(),
            );
        }
        let is_new = recovery.new_cluster.is_none() && find_unfinished_rebuild(ctx.caller_dirs(), view).is_some();
        if is_new && self.built != Some(view.cluster_id) {
            let origin = "an interrupted run has built a new cluster from a single copy, which may lack later writes";
            self.advice.extend([origin.to_owned()].into_iter().chain(describe_new_ids(
                request.pinned,
                view.cluster_id,
                None,
            )));
        }
        // A new cluster has none of the old one's alarms.
        let quota = if is_new && !self.options.dry_run { find_full_quota(ctx, view).await } else { None };
        if has_alarm(AlarmKind::NoSpace) && self.options.dry_run {
            let (number, reason) =
                (crate::observe::view::to_i64(last.plan.len() + 1), "the quota is full; `space recover` follows");
            last.plan.push(PlannedStep {
                number,
                step: "recover_space".to_owned(),
                target: String::new(),
                reason: reason.to_owned(),
            });
        } else if view.has_quorum() && (has_alarm(AlarmKind::NoSpace) || quota.is_some()) {
            let free_space = async || {
                let quota = quota.map(|quota| ("quota", Value::Size(quota)));
                let given = [("wait", Value::Elapsed(self.options.wait.0))].into_iter().chain(quota).collect();
                let params = [<SpaceRecover as ClusterChange>::Args::PARAMS, ChangeOptions::PARAMS];
                let args = ChangeArgs::read(complete_args(&params, given, &|path| PathBuf::from(path))?)?;
                Box::pin(ChangeOperation::<SpaceRecover>::run(&ctx.for_part(), args)).await
            };
            let space = match free_space().await {
                // The lock was the first write to the new cluster, and has raised the alarm after the plan was made.
                Err(error) if error.code() == codes::NOSPACE && is_new => free_space().await?,
                space => space?,
            };
            last.after = space.after.clone();
            self.add_report(space);
        }
        let (took, healthy) = (ElapsedTime::from(self.start.elapsed()).to_words(), last.describe_voters());
        let (first, mut report) = match self.done.take() {
            Some(done) => (
                format!("cluster recover finished in {took}: {healthy}"),
                ChangeReport { after: last.after, ok: true, ..done },
            ),
            None if last.plan.is_empty() && !problems.is_empty() => {
                (format!("cluster recover changed nothing: {healthy}"), last)
            }
            None if last.plan.is_empty() => (format!("cluster recover: there is nothing to do; {healthy}"), last),
            None => (last.clone().with_summary().summary, last),
        };
        (report.cluster_id, report.ok) = (view.cluster_id, report.ok && problems.is_empty());
        let states = if self.options.dry_run { describe_states(diagnosis, &recovery.left_alone) } else { Vec::new() };
        if is_new && view.has_quorum() && !self.options.dry_run {
            record_lost(ctx.caller_dirs(), view.cluster_id, None)?;
        }
        let others = warn_of_other_clusters(diagnosis, request);
        let lines = [vec![first], states, others, problems, std::mem::take(&mut self.advice)].concat();
        let lines = lines.into_iter().chain(warn_of_lost(&request.left_out));
        Ok(ChangeReport { summary: lines.collect::<Vec<_>>().join("\n"), ..report })
    }
}

/// Returns the quota of a member if the next writes may exceed it.
async fn find_full_quota(ctx: &CallContext<'_>, view: &ClusterView) -> Option<i64> {
    let sizes = super::space::list_sizes_and_quotas(ctx, view).await.into_iter();
    sizes.filter(|(size, quota)| is_nearly_full(*size, *quota)).map(|(_, quota)| quota).min()
}

/// Describes each member that is not healthy, except those at some positions.
fn describe_states(diagnosis: &ClusterDiagnosis<'_>, except: &[usize]) -> Vec<String> {
    let shown =
        diagnosis.members.iter().filter(|it| it.view.is_some() && !it.reason.is_empty() && !except.contains(&it.at));
    let states = shown.map(|member| format!("{} ({}): {}", member.name, member.state, member.reason));
    let is_all_read = diagnosis.members.iter().all(|member| member.view.is_none() || member.disk.is_ok());
    // Revisions do not tell it: a deposed leader can have the most writes, none of which was acknowledged.
    let best =
        diagnosis.get(diagnosis.best).filter(|best| !best.is_serving && diagnosis.conflict.is_none() && is_all_read);
    states.chain(best.map(|best| format!("the best copy of the data is on {}", best.name))).collect()
}

fn format_steps(steps: &[String]) -> String {
    (1..).zip(steps).fold("By hand (on k3s, the unit is k3s):".to_owned(), |text, (number, step)| {
        format!("{text}\n{number}. {step}")
    })
}

fn report_refusal(
    plan: ChangePlan,
    (diagnosis, request): (&ClusterDiagnosis<'_>, &RecoveryRequest),
    mut refused: PlanRefused,
    may_start_by_hand: bool,
) -> ChangeReport {
    let first = "dry run of cluster recover: nothing was changed, and the recovery would be refused".to_owned();
    let mut lines = [vec![first], describe_states(diagnosis, &[])].concat();
    for refusal in refused.refusals.iter_mut().filter(|refusal| refusal.remedy.starts_with(CONFIGURE_HOSTS)) {
        lines.push(format_steps(&list_quorum_steps(diagnosis, request.source.as_deref())));
        refusal.remedy = format!("{CONFIGURE_HOSTS}, or follow the steps above");
    }
    // The operator may be able to log in where etcdsh cannot. The steps suit only members that are intact or empty.
    if may_start_by_hand
        && refused.refusals.iter().any(|refusal| refusal.code == RefusalCode::MemberUnknown)
        && diagnosis.members.iter().any(|member| member.is_voter() && member.disk.is_err())
        && diagnosis.members.iter().all(|member| matches!(member.state, Unknown | Stopped | Waiting | NoData))
        && !diagnosis.evidence.view.has_quorum()
    {
        lines.push(format_steps(&list_quorum_steps(diagnosis, None)));
    }
    let summary = lines.join("\n");
    ChangeReport {
        ok: false,
        summary,
        refusals: refused.refusals,
        ..report_dry_run(plan, &diagnosis.evidence.view, &[])
    }
}

/// Tells the operator what has changed with a rebuild or a restore.
fn describe_new_cluster(pinned: Option<ClusterId>, new: &ClusterRestore, recovery: &RecoveryPlan) -> Vec<String> {
    let (id, revision, file) = (new.cluster_id, new.revision.get(), new.file.display());
    let origin = match &recovery.new_cluster {
        Some((NewData::Backup(backup), _)) if backup.installed_over.is_none() && backup.later_log.is_none() => {
            format!("the cluster was restored from {file}, and lacks all writes after its revision {}", backup.revision)
        }
        _ => format!(
            "the cluster was rebuilt from a single copy, which may lack later writes; that copy is saved in {file}"
        ),
    };
    let checks = new.progress.checks.borrow();
    let failures = checks.iter().filter_map(ClusterCheck::describe_failure);
    [origin].into_iter().chain(describe_new_ids(pinned, id, Some(revision))).chain(failures).collect()
}

fn describe_new_ids(pinned: Option<ClusterId>, id: ClusterId, revision: Option<Revision>) -> Vec<String> {
    let revision = revision.map_or("a raised revision".to_owned(), |revision| format!("revision {revision}"));
    let mut lines =
        vec![format!("it has the new ID {id}, new member IDs, and {revision}; restart clients that cache data")];
    lines.extend(pinned.filter(|old| *old != id).map(|old| {
        format!("change `cluster_id` in the profile from {old} to {id}: otherwise etcdsh refuses to work with the new cluster")
    }));
    lines
}

/// Returns the peer URLs of a member in a new cluster. Those in the profile come first, because its host may have a new address, unless
/// the member's settings show that the profile is outdated.
async fn choose_peer_urls(ctx: &CallContext<'_>, name: &str, stored: &[String]) -> Result<Vec<String>> {
    let Some(driver) = find_driver(ctx, name)? else { return Ok(stored.to_vec()) };
    let Some(new) = driver.peer_urls().filter(|urls| !stored.is_empty() && !same_urls(urls, stored)) else {
        return Ok(stored.to_vec());
    };
    if driver.read_peer_urls(ctx).await.is_some_and(|urls| same_urls(&urls, stored)) {
        ctx.warn(format!("{name} keeps the peer URLs {}; correct its `peer_urls` in the profile", stored.join(",")));
        return Ok(stored.to_vec());
    }
    let (to, from) = (new.join(","), stored.join(","));
    ctx.warn(format!("in the new cluster, {name} has the peer URLs {to} from the profile, instead of {from}"));
    Ok(new)
}

fn join_lost(lost: &LostMembers, word: &str) -> Option<String> {
    let names: Vec<_> = lost.keys().map(String::as_str).collect();
    let (last, others) = names.split_last()?;
    Some(if others.is_empty() { (*last).to_owned() } else { format!("{} {word} {last}", others.join(", ")) })
}

fn warn_of_lost(lost: &LostMembers) -> Option<String> {
    let names = join_lost(lost, "or")?;
    Some(format!("never start {names} on the old data: it could serve outdated data, or form a second cluster"))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the fault has come back after these steps: {steps}")]
#[info(code = "fault_remains")]
#[help("`doctor` shows the state of the members; look for the cause in their logs and on their disks")]
struct FaultRemains {
    steps: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the peer URLs of {member} are unknown")]
#[info(code = "no_host", member, sent = SendState::Never)]
#[help("set `peer_urls` for the member under `hosts` in the profile")]
struct PeerUrlsUnknown {
    member: String,
}
