//! One round of a recovery: it diagnoses the cluster, plans, and carries out the plan.

use std::cell::Cell;

use etcdsh_base::codes;
use etcdsh_change::actions::restore_cluster::ClusterRestore;
use etcdsh_change::engine::confirm_plan;
use etcdsh_change::engine::shared_lock::lock_for_restore;
use etcdsh_change::gate::stale_plan::ServingQuorum;
use etcdsh_change::plan::guard::PlanRefused;
use etcdsh_change::plan::root_password::PASSWORD_RESET_COST;
use etcdsh_change::recovery::old_addresses::warn_of_old_settings;
use etcdsh_change::recovery::planner::{NewData, RecoveryPlan, RecoveryRequest, list_moved_voters, plan_recovery};
use etcdsh_change::recovery::refusal::RecoveryRefusal;
use etcdsh_change::recovery::replicas::refuse_for_replicas;
use etcdsh_change::recovery::{endpoints, suggest_for_corrupt_copy, suggest_replacement, warnings};
use etcdsh_change::unfinished::later_writes::list_log_ends;
use etcdsh_change::unfinished::{UnfinishedChange, read_unfinished};
use etcdsh_change::{ChangeAction, ChangeReport, PlanKind, PlanSubmission, complete_plan, report_dry_run, submit_plan};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::RunRecord;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::revision_samples::record_revision;
use etcdsh_observe::state::gather::{EvidenceDepth, GatheredEvidence};
use etcdsh_observe::state::rebuilds::{record_kept, record_return};
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice, MemberState};
use etcdsh_observe::unreachable_cluster::is_no_response;

use super::arguments::check_source_usable;
use super::newer_copies::warn_of_newer_copies;
use super::report::{
    describe_new_cluster, join_lost, report_refusal, report_silence, report_unread_disks, warn_of_lost,
};
use super::root_password::PasswordState;
use super::{ClusterRecover, RecoveryRun, backups, certificates, interrupted, new_cluster};
use crate::ops::doctor::is_handshake_failure;
use crate::ops::prelude::*;

/// How long a member that runs without serving gets, before the recovery gives it up.
const START_GRACE: Duration = Duration::from_secs(3);

/// The errors after which another diagnosis knows more.
const REVEALING_CODES: [&str; 5] =
    [codes::MEMBER_ENDED, codes::HOST_MEMBER_ENDED, codes::SANDBOX_MEMBER_ENDED, codes::DATA_DIFFER, codes::STALE_PLAN];

const CHECK_PEER_LINKS: &str = "if a member is running but does not serve, check the network between the peer ports, and the peer certificates; \
                                `cluster recover --dry-run` shows the state of each member";

/// What a round knows before it plans.
#[derive(Clone, Copy)]
pub(super) struct RoundInput<'r> {
    /// Its cluster accepts only the diagnosed ID.
    pub(super) ctx: &'r CallContext<'r>,
    pub(super) gathered: &'r GatheredEvidence,
    pub(super) diagnosis: &'r ClusterDiagnosis<'r>,
    pub(super) interrupted: Option<&'r RunRecord>,
    pub(super) unfinished: &'r [UnfinishedChange],
    /// A time before the members were observed.
    pub(super) observed_at: UtcTimestamp,
    pub(super) is_first: bool,
    pub(super) password: PasswordState,
}

pub(super) struct PlannedRound<'r> {
    pub(super) input: RoundInput<'r>,
    pub(super) request: &'r RecoveryRequest,
    pub(super) recovery: RecoveryPlan<'r>,
}

impl PlannedRound<'_> {
    pub(super) fn to_change_plan(&self) -> ChangePlan {
        let view = &self.input.gathered.evidence.view;

        // A member that has bootstrapped itself serves, but is no quorum in the view of the intended cluster.
        let expected_quorum = ServingQuorum::find(&self.input.gathered.facts.view);
        ChangePlan {
            steps: self.recovery.steps.clone(),
            expected_quorum,
            ..ChangePlan::new(ClusterRecover::SPEC.name, view)
        }
    }

    /// Returns true if the data of the members are kept, and not those of a backup.
    pub(super) fn keeps_disks(&self) -> bool {
        !matches!(self.recovery.new_cluster, Some((NewData::Backup(_), _)))
    }

    /// Lists what the plan gives up or risks.
    fn list_warnings(&self) -> Vec<String> {
        let PlannedRound { input: RoundInput { diagnosis, is_first, .. }, request, recovery } = self;
        let mut lines = Vec::new();
        if self.keeps_disks() && *is_first {
            lines.extend(warnings::warn_of_return(diagnosis, request));
            lines.extend(warnings::warn_of_unused_backups(request));
            if let Some(problem) = &request.history.problem {
                lines.push(format!("the backups were not compared with the members: {problem}"));
            }
        }

        lines.extend(warnings::warn_of_given_up(diagnosis, request));
        lines.extend(warnings::warn_of_dropped_tail(diagnosis, recovery));
        lines.extend(warnings::warn_of_truncated_logs(diagnosis, recovery));
        lines.extend(warnings::warn_of_unread_hosts(diagnosis, request));
        lines.extend(warnings::warn_of_empty_disks(diagnosis, recovery));
        lines
    }

    /// Records the decisions that later runs have to respect.
    fn record_choices(&self) -> Result<()> {
        let dirs = self.input.ctx.caller_dirs();
        let view = &self.input.gathered.evidence.view;
        if self.keeps_disks() && self.request.successor.is_some() {
            record_return(dirs, view, self.recovery.steps.is_empty() && view.has_quorum())?;
        }

        // A new cluster has the record of a restore.
        if self.recovery.new_cluster.is_none()
            && self.request.accepts_missing_writes()
            && !self.request.history.missing.is_empty()
        {
            record_kept(dirs, view.cluster_id)?;
            record_revision(dirs, view);
        }
        Ok(())
    }
}

impl RecoveryRun {
    /// Diagnoses the cluster, and carries out the plan. Returns the report if no other round follows.
    pub(super) async fn run_round(&mut self, outer: &CallContext<'_>) -> Result<Option<ChangeReport>> {
        let pinned = outer.require_cluster()?.profile().cluster_id;
        let observed_at = UtcTimestamp::now();
        let choice = DataChoice { source: self.args.source.as_deref(), lost: &self.args.lost, served_as: None };
        let (mut gathered, password) = match self.gather(outer, choice).await.map_err(Error::mark_not_sent) {
            Err(error) if is_no_response(&error) => return report_silence(outer, error, self).map(Some),
            Err(error) if is_handshake_failure(&error) => {
                return Err(certificates::explain_handshake(outer, error).await);
            }
            gathered => gathered?,
        };
        for member in &mut gathered.evidence.members {
            let own = self.obstacles.iter().filter(|(name, _)| *name == member.name);
            member.details.obstacles.extend(own.map(|(_, obstacle)| obstacle.clone()));
        }
        let evidence = &gathered.evidence;

        // A repeated or resumed command must not undo what its source was chosen for.
        if let Some(name) = choice.source
            && let Some(built) = evidence.find_built_from(name)
        {
            outer.warn(format!(
                "cluster {built} was built from the data of {name}, so it is kept with its later writes, as without `--source`. To go \
                 back to the disk of {name} instead, first stop the members of that cluster, and move their data directories aside"
            ));
            self.args.source = None;
            return Ok(None);
        }

        let connected = outer.with_cluster(Arc::clone(&gathered.cluster));
        let unfinished = &read_unfinished(outer, &evidence.view);
        let interrupted = interrupted::find_run(outer, evidence, unfinished, self.args.reset_root_password)?;
        let interrupted = interrupted.as_ref();
        let resumed =
            interrupted.map(|run| connected.with_resume_state(ResumeState::load(&outer.caller_dirs().state, run)));
        let ctx = resumed.as_ref().unwrap_or(&connected);

        // `change resume` knows them also after another change, such as the removal of the new member.
        let joining = interrupted::list_joining(ctx.resume_state().or(outer.resume_state()), unfinished);
        if joining != self.joining && evidence.members.iter().any(|member| member.is_unstarted() && !member.has_host) {
            self.joining = joining;
            return Ok(None);
        }

        let is_first = self.plans.is_empty();
        if is_first {
            self.args.check(evidence, interrupted, pinned)?;
        }

        let served_as = interrupted.and_then(interrupted::find_request).and_then(|earlier| earlier.served_as);
        let diagnosis = &ClusterDiagnosis::new(evidence, DataChoice { served_as, ..choice });
        let allows_claims = self.options.allow.contains(&RefusalCode::ClaimsRemain);
        let resets = password.needs_rebuild(&evidence.view, interrupted);
        let is_reset_refused = resets && !self.options.allow.contains(&RefusalCode::ClusterServes);
        if refuse_for_replicas(diagnosis, choice.lost, allows_claims).is_none()
            && !is_reset_refused
            && let Some(report) = report_unread_disks(ctx, diagnosis, resets)
        {
            return Ok(Some(report));
        }

        let input = RoundInput {
            ctx,
            gathered: &gathered,
            diagnosis,
            interrupted,
            unfinished,
            observed_at,
            is_first,
            password,
        };
        let request = &self.build_request(&input, joining).await?;
        if is_first && interrupted.is_none() {
            check_source_usable(diagnosis, request)?;
        }

        let recovery = match endpoints::refuse_other_servers(ctx, &gathered, request).await {
            Some(refusal) => refusal.into(),
            None => plan_recovery(diagnosis, request),
        };
        if gathered.is_leader_only && !recovery.only_starts() {
            self.depth = EvidenceDepth::Full;
            return Ok(None);
        }
        // A supervisor may just have started a member, which is about to join or to fail again.
        let is_stuck = recovery.steps.is_empty() && recovery.refusals.is_empty() && self.done.is_none();
        let is_waiting = diagnosis.members.iter().any(|member| member.state == MemberState::Waiting);
        if is_stuck && is_waiting && !self.options.dry_run && !std::mem::replace(&mut self.has_looked_again, true) {
            etcdsh_base::wait::sleep_cancellable(ctx, START_GRACE).await?;
            return Ok(None);
        }
        if let Some(backup) = &request.backup {
            backups::explain_choice(ctx, backup, diagnosis, &recovery).await;
        }

        self.missing.clone_from(&request.history.missing);
        let round = PlannedRound { input, request, recovery };
        Box::pin(self.warn_of_earlier_changes(&round)).await;
        Box::pin(self.follow_plan(&round)).await
    }

    /// Says what earlier changes have left, before the plan is confirmed or refused.
    async fn warn_of_earlier_changes(&mut self, round: &PlannedRound<'_>) {
        let mut lines = warn_of_newer_copies(round).await;
        if round.input.is_first {
            lines.extend(interrupted::describe_restores(round));
            lines.extend(round.input.unfinished.iter().filter_map(interrupted::suggest_retirement));
        }

        for line in lines {
            round.input.ctx.warn(line.clone());
            if round.recovery.refusals.is_empty() {
                self.advice.push(line);
            }
        }
    }

    async fn follow_plan(&mut self, round: &PlannedRound<'_>) -> Result<Option<ChangeReport>> {
        let PlannedRound { input: RoundInput { ctx, diagnosis, interrupted, .. }, request, recovery } = round;
        let view = &diagnosis.evidence.view;
        let steps = self.check_progress(recovery, diagnosis)?;
        self.loops.remember(diagnosis);

        // After a repair, a loss that is left is a part of the result.
        let is_loss_left = self.done.is_some()
            && matches!(recovery.refusals[..], [RecoveryRefusal::MissingWrites { .. } | RecoveryRefusal::Unmounted(_)]);
        if !recovery.refusals.is_empty() && !is_loss_left {
            if let Some(lost) = diagnosis.evidence.lineage.find_unfinished_rebuild(view)
                && let Some(names) = join_lost(&lost, "and")
            {
                ctx.warn(format!(
                    "cluster {} was rebuilt without {names}, and that recovery is unfinished",
                    view.cluster_id
                ));
            }
            if self.options.dry_run {
                return Ok(Some(report_refusal(round)));
            }
            return Err(PlanRefused {
                operation: ClusterRecover::SPEC.name,
                refusals: recovery.render_refusals(diagnosis, request),
            }
            .into());
        }

        for line in warnings::warn_of_former_members(diagnosis, request).into_iter().chain(round.list_warnings()) {
            if !self.advice.contains(&line) {
                self.advice.push(line);
            }
        }
        if let Some(line) = warnings::warn_of_new_addresses(diagnosis, recovery, request) {
            ctx.warn(line);
        }
        for line in warn_of_old_settings(diagnosis, request) {
            ctx.warn(line);
        }

        // Only the journal of the interrupted run knows which members still have to join.
        let stays_open = !request.joining.is_empty() && !recovery.left_alone.is_empty();
        let closes_interrupted_run = interrupted.is_some() && !stays_open && !self.options.dry_run;
        if steps.is_empty() && !closes_interrupted_run {
            if !self.options.dry_run {
                round.record_choices()?;
            }
            return self.finish(round, report_dry_run(round.to_change_plan(), view, &[])).await.map(Some);
        }
        self.run_steps(round, steps).await
    }

    /// `steps` describes them for the next rounds.
    async fn run_steps(&mut self, round: &PlannedRound<'_>, steps: Vec<String>) -> Result<Option<ChangeReport>> {
        let RoundInput { ctx, diagnosis, is_first, .. } = round.input;
        let view = &diagnosis.evidence.view;
        let is_dry = self.options.dry_run;

        let files = certificates::read_files(round).await?;
        if self.obstacles.is_empty() {
            self.obstacles = certificates::list_obstacles(round, &files, &self.options.allow);
            if !self.obstacles.is_empty() {
                return Ok(None);
            }
        }

        // Another restore or recovery would change the hosts meanwhile.
        let _lock = if round.recovery.new_cluster.is_some() { Some(lock_for_restore(ctx)?) } else { None };
        self.advice.extend(new_cluster::check_leases(round, &self.options.allow).await?);

        let mut plan = round.to_change_plan();
        let logs = diagnosis.evidence.members.iter().filter_map(|member| Some(&member.copy()?.log));
        plan.log_ends = list_log_ends(view, logs);
        let new = new_cluster::add_steps(round, &mut plan, self.args.etcd.clone()).await?;
        complete_plan(&mut plan, view, self.given.clone(), &self.options);
        plan.choose_snapshot_files(false, None, ctx.caller_dirs())?;

        plan.refusals.extend(certificates::refuse_starts(round, &files, |_| true));

        let is_checked = Cell::new(false);
        let after_checks = |plan: &ChangePlan| {
            announce_plan(round, plan, new.is_some(), is_dry)?;
            is_checked.set(true);
            Ok(())
        };
        let kind = if new.is_some() { PlanKind::Rebuild } else { PlanKind::Recovery };
        let submission = PlanSubmission {
            restore: new.as_ref(),
            after_checks: Some(&after_checks),
            ..PlanSubmission::new(kind, &self.options)
        };
        let result = submit_plan(ctx, plan, view, submission).await;
        if !is_checked.get() {
            return result.map(Some);
        }

        self.has_begun_rebuild |= new.is_some() && !is_dry;
        self.depth = EvidenceDepth::Full;
        match result {
            Ok(report) if is_dry => return self.finish(round, report).await.map(Some),
            Ok(report) => {
                if let Some(new) = &new {
                    self.note_new_cluster(round, new);
                }
                self.add_report(report);
                self.plans.push((steps, None));
            }
            // No step has run, or the run has turned back, so the recovery begins again.
            Err(mut error) if is_first && !self.has_dropped_plan && is_refused_as_stale(&error) => {
                error.take_situation();
                ctx.warn(format!("the members are diagnosed again, because {}", error.to_single_line()));
                self.has_dropped_plan = true;
                self.has_begun_rebuild = false;
                self.advice.clear();
                self.missing.clear();
            }
            Err(error) if needs_new_diagnosis(&error, diagnosis, new.is_some()) => {
                ctx.warn(format!("the members are diagnosed again, because {}", error.to_single_line()));
                self.plans.push((steps, Some(error)));
            }
            Err(error) if error.code() == codes::WAIT_TIMEOUT => return Err(error.with_help(CHECK_PEER_LINKS)),
            Err(error) => return Err(error),
        }

        if new.is_some() {
            self.missing.clear();
        }
        Ok(None)
    }

    fn note_new_cluster(&mut self, round: &PlannedRound<'_>, new: &ClusterRestore) {
        let Some((_, members)) = &round.recovery.new_cluster else { return };
        self.built = Some(new.cluster_id);
        self.advice.extend(describe_new_cluster(round, new));
        if new.progress.checks.borrow().iter().all(|check| check.describe_failure().is_none()) {
            self.depth = EvidenceDepth::Compared;
        }

        let mut learners = Vec::new();
        for left_out in round.input.diagnosis.members.iter().filter(|member| !members.contains(&member.at)) {
            if left_out.view.as_ref().is_some_and(|view| view.member.is_learner) {
                learners.push(escape_word(&left_out.name));
            }
            // A source that was left out still has the old cluster, which the next round must not choose over the new
            // one.
            self.args.source.take_if(|source| *source == left_out.name);
        }
        if !learners.is_empty() {
            self.advice.push(format!("the new cluster lacks the learners {}; see `member add`", learners.join(", ")));
        }
    }

    /// Describes the steps of a plan, unless an earlier round has tried them, or there were too many rounds. Each may
    /// archive data.
    fn check_progress(&mut self, recovery: &RecoveryPlan<'_>, diagnosis: &ClusterDiagnosis<'_>) -> Result<Vec<String>> {
        let evidence = diagnosis.evidence;
        let describe = |action: &ChangeAction| match action {
            // A member has a new ID after each replacement.
            ChangeAction::RemoveMember(_) => action.word().to_owned(),
            _ => format!("{} {}", action.word(), action.target_label(&evidence.view)).trim_end().to_owned(),
        };
        let mut steps: Vec<_> = recovery.steps.iter().map(|step| describe(&step.action)).collect();
        if recovery.new_cluster.is_some() {
            steps.push("a new cluster".to_owned());
        }
        if steps.is_empty() {
            return Ok(steps);
        }

        let has_too_many_rounds = self.plans.len() > 2 * evidence.members.len() + 2;
        // Disks that have changed can need the same steps.
        let first_stale = self
            .plans
            .iter()
            .position(|(_, error)| error.as_ref().is_some_and(|error| error.code() == codes::STALE_PLAN));
        let mut tried =
            self.plans.iter_mut().enumerate().filter(|(at, _)| Some(*at) != first_stale).map(|(_, plan)| plan);
        let Some((planned, error)) = tried.rfind(|(planned, _)| has_too_many_rounds || *planned == steps) else {
            return Ok(steps);
        };

        let error = error.take().unwrap_or_else(|| FaultRemains { steps: planned.join(", ") }.into());
        Err(add_next_step(diagnosis, error))
    }
}

/// Says what a checked plan costs, and has a real run confirmed. A run that fails or is killed has no result to say it.
fn announce_plan(round: &PlannedRound<'_>, plan: &ChangePlan, builds_cluster: bool, is_dry_run: bool) -> Result<()> {
    let RoundInput { ctx, diagnosis, is_first, .. } = round.input;
    let view = &diagnosis.evidence.view;
    if is_first && round.request.resets_root_password {
        ctx.warn(PASSWORD_RESET_COST.to_owned());
    }
    if is_dry_run {
        return Ok(());
    }

    let continues_rebuild = is_first && diagnosis.evidence.lineage.find_unfinished_rebuild(view).is_some();
    if (builds_cluster || continues_rebuild)
        && let Some(line) = warn_of_lost(&round.request.left_out)
    {
        ctx.warn(line);
    }
    for line in round.list_warnings() {
        ctx.warn(line);
    }

    confirm_plan(ctx, plan, view)?;
    round.record_choices()
}

/// A run that has left a part of its work has a report.
fn is_refused_as_stale(error: &Error) -> bool {
    error.code() == codes::STALE_PLAN && error.partial_report().is_none()
}

/// Returns true if another round may know more after the steps have failed with this error.
fn needs_new_diagnosis(error: &Error, diagnosis: &ClusterDiagnosis<'_>, is_rebuild: bool) -> bool {
    if REVEALING_CODES.contains(&error.code()) {
        return true;
    }

    // A diverged leader can raise an alarm for another member until it is stopped, and a supervisor can get an empty
    // member started just before its stop.
    if [RefusalCode::CorruptAlarm, RefusalCode::DataInUse].iter().any(|code| error.code() == code.word()) {
        return true;
    }

    error.code() == codes::WAIT_TIMEOUT && !is_rebuild && !list_moved_voters(diagnosis).is_empty()
}

/// Adds what is left to try to the error of steps that another round would only repeat.
fn add_next_step(diagnosis: &ClusterDiagnosis<'_>, error: Error) -> Error {
    if let Some(help) = suggest_for_corrupt_copy(diagnosis.evidence, &error) {
        return error.with_help(&help);
    }

    let mut intact = diagnosis.members.iter().filter(|member| member.state.can_start());
    let Some(failed) = intact.find(|member| error.member().is_none_or(|name| name == member.name)) else {
        return error;
    };

    let supervisor = &failed.details.supervisor;
    if supervisor.failure().is_some_and(|exit| !exit.is_crash()) {
        return error.with_help(&supervisor.suggest_for_loop());
    }
    match suggest_replacement(diagnosis, failed) {
        Some(help) => error.with_help(&help),
        None => error,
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
