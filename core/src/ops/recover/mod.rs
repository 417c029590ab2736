//! `cluster recover`: diagnoses all members, carries out the plan, and repeats both until nothing is left to do. A start can show that a
//! disk is outdated, and only a running member can be compared with a cluster that was compacted since.

mod backups;
mod disk_writes;
mod interrupted;
mod later_writes;
mod new_cluster;
mod report;

use etcdsh_base::codes;
use etcdsh_change::engine::lock::LocalLock;
use etcdsh_change::engine::{ClusterChanged, run_on_hosts};
use etcdsh_change::guard::PlanRefused;
use etcdsh_change::hosts::check_hosts_ready;
use etcdsh_change::recovery::by_hand::suggest_for_stopped_source;
use etcdsh_change::recovery::planner::{NewData, RecoveryPlan, RecoveryRequest, plan_recovery};
use etcdsh_change::recovery::warnings::{
    warn_of_dropped_tail, warn_of_empty_disks, warn_of_former_members, warn_of_given_up, warn_of_return,
    warn_of_unread_hosts, warn_of_unused_hosts,
};
use etcdsh_change::recovery::{endpoints, suggest_for_corrupt_copy, suggest_for_unread_disk};
use etcdsh_change::refusals::add_refusals;
use etcdsh_change::{ChangeAction, ChangeArgs, ChangeOptions, ChangeReport, complete_plan, report_dry_run};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::RunRecord;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::revision_samples::descends_from;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::gather::{GatheredEvidence, gather_evidence};
use etcdsh_observe::state::lineage::LostMembers;
use etcdsh_observe::state::rebuilds::record_return;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice};
use etcdsh_observe::unreachable_cluster::is_no_response;
use etcdsh_observe::view::MemberView;

use self::report::{describe_new_cluster, join_lost, report_refusal, report_silence, warn_of_lost};
use super::prelude::*;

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

const CHECK_PEER_LINKS: &str = "if a member is running but does not serve, check the network between the peer ports, and the peer certificates; \
                                `cluster recover --dry-run` shows the state of each member";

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
            return Err(etcdsh_observe::call::context::NotRecorded(
                "a recording does not contain the members' disks".to_owned(),
            )
            .into());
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
            joining: Vec::new(),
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
    /// Those that the last diagnosis has had to match with their hosts.
    joining: Vec<JoiningMember>,
}

impl RecoveryRun {
    /// Diagnoses the cluster, and carries out the plan. Returns the report if no other round follows.
    #[expect(clippy::too_many_lines, reason = "the order of these decisions has no test without a cluster")]
    async fn run_round(&mut self, outer: &CallContext<'_>) -> Result<Option<ChangeReport>> {
        let pinned = outer.require_cluster()?.profile().cluster_id;
        let (source, lost) = (self.args.source.as_deref(), &self.args.lost[..]);
        let gathered = match gather_evidence(outer, DataChoice { source, lost, served_as: None }, pinned, &self.joining)
            .await
            .map_err(Error::mark_not_sent)
        {
            Err(error) if is_no_response(&error) => {
                return report_silence(outer, error, self).map(Some);
            }
            gathered => gathered?,
        };
        // A repeated or resumed command must not undo what its source was chosen for.
        if let Some(name) = source
            && let Some(built) = gathered.evidence.find_built_from(name)
        {
            outer.warn(format!(
                "cluster {built} was built from the data of {name}, so it is kept with its later writes, as without `--source`. To go \
                 back to the disk of {name} instead, first stop the members of that cluster, and move their data directories aside"
            ));
            self.args.source = None;
            return Ok(None);
        }
        let (connected, view) = (outer.with_cluster(Arc::clone(&gathered.cluster)), &gathered.evidence.view);
        let interrupted = interrupted::find_run(outer, &gathered.evidence)?;
        let resumed = interrupted
            .as_ref()
            .map(|run| connected.with_resume_state(ResumeState::load(&outer.caller_dirs().state, run)));
        let ctx = resumed.as_ref().unwrap_or(&connected);
        // `change resume` knows them also after another change, such as the removal of the new member.
        let joining = ctx.resume_state().or(outer.resume_state()).map(interrupted::list_joining).unwrap_or_default();
        if joining != self.joining && gathered.evidence.members.iter().any(|it| it.is_unstarted() && !it.has_host) {
            self.joining = joining;
            return Ok(None);
        }
        let unfinished = gathered.evidence.lineage.find_unfinished_rebuild(view);
        if self.plans.is_empty() {
            self.check_arguments(outer, &gathered, interrupted.as_ref(), unfinished.as_ref())?;
        }
        let served_as = interrupted.as_ref().and_then(interrupted::find_request).and_then(|earlier| earlier.served_as);
        let diagnosis = ClusterDiagnosis::new(&gathered.evidence, DataChoice { source, lost, served_as });
        let request = self.build_request(ctx, (&gathered, &diagnosis), interrupted.as_ref()).await?;
        let left_out = self.add_lost(unfinished.clone().unwrap_or_default(), &gathered.evidence);
        let lone = endpoints::find_lone_member(ctx, &gathered.evidence).await;
        let request = RecoveryRequest { pinned, left_out, lone, joining, ..request };
        let refusal = endpoints::refuse_other_servers(ctx, &gathered, &request).await;
        let may_start_by_hand = refusal.is_none() && request.successor.is_none() && request.left_out.is_empty();
        let recovery = refusal.map_or_else(|| plan_recovery(&diagnosis, &request), RecoveryPlan::from);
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
            let refused =
                PlanRefused { operation: plan.operation, refusals: recovery.render_refusals(&diagnosis, &request) };
            return if self.options.dry_run {
                Ok(Some(report_refusal(plan, (&diagnosis, &request), refused, may_start_by_hand)))
            } else {
                Err(refused.into())
            };
        }
        let former = warn_of_former_members(&diagnosis, request.source.as_deref());
        let returns = request.successor.is_some() && !matches!(recovery.new_cluster, Some((NewData::Backup(_), _)));
        let losses = [
            warn_of_return(&diagnosis, &request).filter(|_| returns && self.plans.is_empty()),
            warn_of_given_up(&diagnosis, &request),
            warn_of_dropped_tail(&diagnosis, &recovery),
            warn_of_unread_hosts(&diagnosis, &request),
            warn_of_empty_disks(&diagnosis, &recovery),
        ];
        for line in former.into_iter().chain(losses.iter().flatten().cloned()) {
            self.advice.extend((!self.advice.contains(&line)).then_some(line));
        }
        if returns {
            let is_finished = steps.is_empty() && view.has_quorum();
            (!self.options.dry_run).then(|| record_return(ctx.caller_dirs(), view, is_finished)).transpose()?;
        }
        // Only the journal of the interrupted run knows which members still have to join.
        let stays_open = !request.joining.is_empty() && !recovery.left_alone.is_empty();
        if steps.is_empty() && (interrupted.is_none() || stays_open || self.options.dry_run) {
            return self
                .finish(ctx, report_dry_run(plan, view, &[]), (&diagnosis, &recovery, &request))
                .await
                .map(Some);
        }
        // Another restore or recovery would change the hosts meanwhile.
        let _lock =
            recovery.new_cluster.as_ref().map(|_| LocalLock::for_restore(&ctx.caller_dirs().state)).transpose()?;
        let new = new_cluster::add_steps(
            ctx,
            &mut plan,
            self.args.etcd.clone(),
            (&gathered, &diagnosis),
            (&recovery, &request),
        )
        .await?;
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
        losses.into_iter().flatten().filter(|_| !self.options.dry_run).for_each(|line| ctx.warn(line));
        match run_on_hosts(ctx, plan, view, &self.options, new.as_ref()).await {
            Ok(report) if self.options.dry_run => {
                return self.finish(ctx, report, (&diagnosis, &recovery, &request)).await.map(Some);
            }
            Ok(report) => {
                self.advice.extend(new.iter().flat_map(|new| describe_new_cluster(pinned, new, &recovery)));
                let is_left_out = |it: &MemberView| {
                    new.as_ref().is_some_and(|new| new.peer_urls().all(|url| !it.member.peer_urls.contains(url)))
                };
                let learners = gathered
                    .evidence
                    .members
                    .iter()
                    .filter(|it| it.view.as_ref().is_some_and(|own| own.member.is_learner && is_left_out(own)));
                let learners = learners.map(|it| escape_word(&it.name)).collect::<Vec<_>>().join(", ");
                self.advice.extend(
                    (!learners.is_empty())
                        .then(|| format!("the new cluster lacks the learners {learners}; see `member add`")),
                );
                self.built = new.as_ref().map(|new| new.cluster_id).or(self.built);
                // A source that was left out still has the old cluster, which the next round must not choose over the new one.
                if let Some((_, members)) = &recovery.new_cluster {
                    self.advice.extend(warn_of_unused_hosts(&diagnosis, members, &request));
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
            Err(error) if error.code() == codes::WAIT_TIMEOUT => return Err(error.with_help(CHECK_PEER_LINKS)),
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    /// Adds to the members that an earlier run has left out: those of `--lost`, and former ones that have got later data.
    fn add_lost(&self, mut left_out: LostMembers, evidence: &ClusterEvidence) -> LostMembers {
        let has_later_data = |it: &&MemberEvidence| {
            let successor = it.owner.and_then(|owner| evidence.lineage.find_successor(owner.cluster));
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
    fn check_progress(&mut self, recovery: &RecoveryPlan<'_>, evidence: &ClusterEvidence) -> Result<Vec<String>> {
        let describe = |action: &ChangeAction| match action {
            // A member has a new ID after each replacement.
            ChangeAction::RemoveMember(_) => action.word().to_owned(),
            _ => format!("{} {}", action.word(), action.target_label(&evidence.view)).trim_end().to_owned(),
        };
        let rebuild = recovery.new_cluster.as_ref().map(|_| "a new cluster".to_owned());
        let steps: Vec<_> = recovery.steps.iter().map(|step| describe(&step.action)).chain(rebuild).collect();
        let is_last = self.plans.len() > 2 * evidence.members.len() + 2;
        // Disks that have changed can need the same steps.
        let stale =
            self.plans.iter().position(|(_, error)| error.as_ref().is_some_and(|it| it.code() == codes::STALE_PLAN));
        let mut tried = self.plans.iter_mut().enumerate().filter(|(at, _)| Some(*at) != stale).map(|(_, plan)| plan);
        match tried.rfind(|(planned, _)| !steps.is_empty() && (is_last || *planned == steps)) {
            Some((planned, error)) => {
                let error = error.take().unwrap_or_else(|| FaultRemains { steps: planned.join(", ") }.into());
                Err(suggest_for_corrupt_copy(evidence, &error).iter().fold(error, |error, help| error.with_help(help)))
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
                || member.find_access_failure().is_some()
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
                Err(_) if !find("source", name)?.has_host => suggest_for_stopped_source(name),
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
        let earlier = interrupted.and_then(interrupted::find_request);
        let has_own_data = earlier
            .is_some_and(|it| it.served_as.is_some() && it.served_as == diagnosis.served_as && it.backup.is_none());
        let backup = match interrupted.and_then(interrupted::find_installed) {
            Some((file, replaced)) => Some(backups::open_installed(ctx, &file, replaced).await?),
            // A cluster that an earlier round has built has the backup.
            None if self.done.is_some() => None,
            // The source has gone on without the later writes of the profile's backups too.
            None if has_own_data && self.args.backup.is_none() => None,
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
        let paths = [
            ("--backup", self.args.backup.clone()),
            ("--etcd", self.args.etcd.clone().map(PathBuf::from)),
            // It is not printed if it is the key itself.
            ("--identity", ctx.identity.get().filter(|path| path.is_file()).cloned()),
        ];
        Ok(RecoveryRequest {
            source: self.args.source.clone(),
            lost: self.args.lost.clone(),
            served_as: diagnosis.served_as,
            allows_serving: self.options.allow.contains(&RefusalCode::ClusterServes),
            allows_dropped_log: self.options.allow.contains(&RefusalCode::WritesMissing),
            allows_decrypting: self.options.allow.contains(&RefusalCode::BackupEncrypted),
            allows_dropped_v2: self.options.allow.contains(&RefusalCode::V2Data),
            backup,
            paths: paths.into_iter().filter_map(|(option, path)| Some((option, path?))).collect(),
            successor: gathered.evidence.lineage.find_successor(gathered.evidence.view.cluster_id),
            ..RecoveryRequest::default()
        })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the fault has come back after these steps: {steps}")]
#[info(code = "fault_remains")]
#[help(
    "`doctor` shows the state of the members; look for the cause in their logs and on their disks. If a replaced member differs again, \
     the majority may be wrong: `hash --keys` lists the keys, and `cluster recover --source MEMBER` keeps the data of one member"
)]
struct FaultRemains {
    steps: String,
}
