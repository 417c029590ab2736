//! The end of a recovery, and what its result tells the operator.

use etcdsh_base::args::{Args as _, complete_args};
use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_base::units::quote_argument;
use etcdsh_change::actions::restore_cluster::{ClusterCheck, ClusterRestore};
use etcdsh_change::plan::root_password::{PASSWORD_RESET_COST, advise_on_old_tokens};
use etcdsh_change::recovery::by_hand::{format_steps, list_endpoint_steps, list_steps_by_hand};
use etcdsh_change::recovery::host_advice::{FOLLOW_STEPS, suggest_hosts_or, suggest_new_node};
use etcdsh_change::recovery::planner::NewData;
use etcdsh_change::recovery::refusal::RecoveryRefusal;
use etcdsh_change::recovery::replicas::list_set_faults;
use etcdsh_change::recovery::warnings::{describe_outsiders, warn_of_old_peer_urls, warn_of_other_clusters};
use etcdsh_change::recovery::{advise_on_member, endpoints, needs_repair, suggest_host_steps};
use etcdsh_change::report::PlannedStep;
use etcdsh_change::unfinished::UnfinishedChange;
use etcdsh_change::{ChangeArgs, ChangeOperation, ChangeOptions, ChangeReport, report_dry_run};
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::deleted_database::check_database_exists;
use etcdsh_observe::diagnosis::finding::is_nearly_full;
use etcdsh_observe::local_history::snapshots::find_final_path;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::ClusterEvidence;
use etcdsh_observe::state::facts::ClusterSetup;
use etcdsh_observe::state::gather::EvidenceDepth;
use etcdsh_observe::state::lineage::LostMembers;
use etcdsh_observe::state::rebuilds::record_lost;
use etcdsh_observe::state::states::MemberState::Unknown;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember};
use etcdsh_observe::state::{MemberState, SetFaultKind};

use super::certificates;
use super::peer_links::describe_one_way_links;
use super::root_password::PasswordState;
use super::round::{PlannedRound, RoundInput};
use super::{ClusterRecover, RecoveryRun};
use crate::ops::prelude::*;
use crate::ops::space::{SpaceRecover, list_sizes_and_quotas};

/// A supervisor can start a wiped member before it is stopped. The next round then finds a quorum of intact disks.
const REBUILD_DROPPED: &str = "the cluster was not rebuilt, because the members' data had changed meanwhile. If a member has \
                               rejoined with an empty disk, the cluster may lack later writes";

impl RecoveryRun {
    pub(super) fn add_report(&mut self, report: ChangeReport) {
        let Some(done) = &mut self.done else {
            self.done = Some(report);
            return;
        };

        done.steps.extend(report.steps);
        done.plan.extend(report.plan);
        for (step, number) in done.plan.iter_mut().zip(1..) {
            step.number = number;
        }
        done.changed |= report.changed;
        done.change_id = report.change_id.or(done.change_id.take());
        done.journal = report.journal.or(done.journal.take());
    }

    /// Frees the space of a full database, and reports what is still wrong.
    pub(super) async fn finish(&mut self, round: &PlannedRound<'_>, mut last: ChangeReport) -> Result<ChangeReport> {
        let PlannedRound { input: RoundInput { ctx, diagnosis, .. }, request, recovery } = round;
        let view = &diagnosis.evidence.view;
        let problems = self.list_problems(round).await;

        let is_rebuilt =
            recovery.new_cluster.is_none() && diagnosis.evidence.lineage.find_unfinished_rebuild(view).is_some();
        if is_rebuilt && self.built != Some(view.cluster_id) {
            let origin = "an interrupted run has built a new cluster from a single copy, which may lack later writes";
            self.advice.push(origin.to_owned());
            self.advice.extend(describe_new_ids(request.pinned, view.cluster_id, None));
        } else if self.has_begun_rebuild && self.built.is_none() {
            self.advice.push(REBUILD_DROPPED.to_owned());
        }
        self.free_space(round, is_rebuilt, &mut last).await?;

        let cluster = ctx.name_source();
        let healthy = last.describe_voters();
        let has_changed = self.done.is_some();
        let (headline, mut report) = match self.done.take() {
            Some(done) => {
                let done = ChangeReport { after: last.after, ok: true, ..done };
                (self.describe_work(&cluster, &done, problems.is_empty()), done)
            }
            None if last.plan.is_empty() && !problems.is_empty() => {
                (format!("The recovery of {cluster} has changed nothing: {healthy}."), last)
            }
            None if last.plan.is_empty() => (format!("On {cluster}, there is nothing to do: {healthy}."), last),
            None => (last.clone().with_summary(&cluster).summary, last),
        };

        // A round that has failed has no report.
        report.changed |= self.plans.iter().any(|(_, error)| error.is_some());
        report.cluster_id = view.cluster_id;
        report.ok &= problems.is_empty();
        if is_rebuilt && view.has_quorum() && !self.options.dry_run {
            record_lost(ctx.caller_dirs(), view.cluster_id, None)?;
        }

        let mut lines = vec![headline];
        if self.options.dry_run {
            lines.extend(describe_states(diagnosis, &recovery.left_alone));
        }
        lines.extend(warn_of_other_clusters(diagnosis, request));
        lines.extend(list_outsiders(round));
        lines.extend(warn_of_old_peer_urls(diagnosis));
        lines.extend(describe_unfinished(round, |change| change.replacements.is_empty()));
        if problems.is_empty() && recovery.steps.is_empty() && round.input.unfinished.is_empty() {
            lines.extend(describe_learners(diagnosis));
        }
        lines.extend(problems);

        lines.append(&mut self.advice);
        // An interrupted run may have set the password.
        if self.args.reset_root_password {
            lines.extend(Box::pin(advise_on_old_tokens(ctx, !self.options.dry_run)).await);
        }
        lines.extend(report.list_kept_files());
        lines.extend(warn_of_lost(&request.left_out));
        lines.extend(describe_new_nodes(round));
        if has_changed && let Some(advice) = etcdsh_change::plan::hosts::advise_on_kubernetes(ctx) {
            lines.push(advice);
        }
        Ok(ChangeReport { summary: lines.join("\n"), ..report })
    }

    /// Says in one sentence what the rounds have done.
    fn describe_work(&self, cluster: &str, done: &ChangeReport, is_complete: bool) -> String {
        let took = ElapsedTime::from(self.start.elapsed()).to_words();
        let healthy = done.describe_voters();
        if let Some(choice) = done.steps.iter().rfind(|step| step.step == "choose_source") {
            return format!("Rebuilt {cluster} from the data of {} in {took}: {healthy}.", choice.target);
        }

        let serves = done.after.healthy_voters > 0;
        let verb = match (is_complete, serves) {
            (true, _) => "Recovered",
            (false, true) => "Partly recovered",
            (false, false) => "Did not recover",
        };
        let effects = done.describe_effects().map(|effects| effects + "; ").unwrap_or_default();
        format!("{verb} {cluster} in {took}: {effects}{healthy}.")
    }

    async fn list_problems(&self, round: &PlannedRound<'_>) -> Vec<String> {
        let PlannedRound { input: RoundInput { ctx, diagnosis, .. }, request, recovery } = round;

        // Before the steps, the refusals have these faults.
        let faults = if recovery.steps.is_empty() { certificates::list_faults(round).await } else { Vec::new() };
        let has_cause = faults.iter().any(|found| found.refusal.is_some());
        let mut problems = certificates::describe_faults(faults, diagnosis.evidence.view.members.len());
        if recovery.left_alone.is_empty() {
            for line in problems.drain(..) {
                ctx.warn(line);
            }
        }

        let left_alone: Vec<_> = recovery.left_alone.iter().filter_map(|at| diagnosis.get(Some(*at))).collect();
        let is_any_blocked = left_alone.iter().any(|member| needs_repair(member));
        let host_steps = suggest_host_steps(diagnosis, request).filter(|_| is_any_blocked);
        for member in left_alone {
            // A known fault replaces the guesses about the network.
            if has_cause && member.state == MemberState::Waiting {
                continue;
            }
            let problem = format!("{} is not repaired, because {}", member.name, member.reason);
            if host_steps.is_some() && needs_repair(member) {
                problems.push(problem);
            } else {
                problems.push(format!("{problem}: {}", advise_on_member(diagnosis, member, request)));
            }
        }
        problems.extend(host_steps.map(|steps| format!("Next: {steps}")));

        problems.extend(describe_unfinished(round, |change| !change.replacements.is_empty()));
        problems.extend(describe_steps_by_hand(round));
        problems.extend(endpoints::warn_of_other_servers(ctx, diagnosis.evidence).await);
        problems.extend(self.loops.list_problems(ctx, diagnosis).await);
        problems.extend(warn_of_deleted_databases(ctx, diagnosis).await);
        if recovery.steps.is_empty() && !has_cause {
            problems.extend(describe_one_way_links(&round.input).await);
        }

        for member in diagnosis.members.iter().filter(|member| member.state.is_serving()) {
            if let Some(view) = &member.view
                && let Some(problem) = round.input.gathered.hasher.find_corruption(view.member.id)
            {
                problems.push(format!(
                    "{} serves, but its database is corrupt ({problem}): stop it, and run `cluster recover`",
                    member.name
                ));
            }
        }

        if keeps_alarm(round, AlarmKind::Corrupt) && recovery.steps.is_empty() {
            problems.push(
                "the CORRUPT alarm stays, because the members are not shown to have the same data; see `hash`"
                    .to_owned(),
            );
        } else if recovery.steps.is_empty() && self.depth != EvidenceDepth::Compared {
            problems.extend(warn_of_uncompared(diagnosis.evidence));
        }

        if request.has_open_loss()
            && recovery.new_cluster.is_none()
            && let Some(best) = diagnosis.get(diagnosis.best)
        {
            let loss = RecoveryRefusal::MissingWrites { best }.render(diagnosis, request);
            problems.push(format!("{}; {}", loss.message, loss.remedy));
        }
        problems
    }

    /// Runs `space recover` if the quota is full.
    async fn free_space(&mut self, round: &PlannedRound<'_>, is_rebuilt: bool, last: &mut ChangeReport) -> Result<()> {
        let ctx = round.input.ctx;
        let view = &round.input.gathered.evidence.view;

        // A new cluster has none of the old one's alarms.
        let quota = if is_rebuilt && !self.options.dry_run { find_full_quota(ctx, view).await } else { None };
        let has_alarm = keeps_alarm(round, AlarmKind::NoSpace);
        let is_full = has_alarm || quota.is_some();

        if has_alarm && self.options.dry_run {
            let number = etcdsh_observe::view::to_i64(last.plan.len() + 1);
            let reason = "the quota is full; `space recover` follows";
            last.would_change = true;
            last.plan.push(PlannedStep {
                number,
                step: "recover_space".to_owned(),
                target: String::new(),
                reason: reason.to_owned(),
            });
        } else if is_full && view.has_quorum() {
            let space = match self.run_space_recover(ctx, quota).await {
                // The lock was the first write to the new cluster, and has raised the alarm after the plan was made.
                Err(error) if error.code() == codes::NOSPACE && is_rebuilt => {
                    self.run_space_recover(ctx, quota).await?
                }
                space => space?,
            };
            last.after = space.after.clone();
            self.add_report(space);
        }
        Ok(())
    }

    async fn run_space_recover(&self, ctx: &CallContext<'_>, quota: Option<i64>) -> Result<ChangeReport> {
        let mut given = Record::new();
        given.insert("wait", Value::Elapsed(self.options.wait.0));
        if let Some(quota) = quota {
            given.insert("quota", Value::Size(quota));
        }

        let params = [<SpaceRecover as ClusterChange>::Args::PARAMS, ChangeOptions::PARAMS];
        let mut args: ChangeArgs<_> = ChangeArgs::read(complete_args(&params, given, &|path| PathBuf::from(path))?)?;
        args.options.allow.clone_from(&self.options.allow);
        Box::pin(ChangeOperation::<SpaceRecover>::run(&ctx.for_part(), args)).await
    }
}

/// Describes the changes that are still unfinished when the recovery has no steps left. Restores have their own line.
fn describe_unfinished(round: &PlannedRound<'_>, is_wanted: impl Fn(&UnfinishedChange) -> bool) -> Vec<String> {
    if !round.recovery.steps.is_empty() {
        return Vec::new();
    }

    let view = &round.input.gathered.evidence.view;
    let is_given_up =
        |change: &UnfinishedChange| change.members.iter().all(|(name, _)| round.request.lost.contains(name));
    let left = round
        .input
        .unfinished
        .iter()
        .filter(|change| is_wanted(change) && !change.run.is_restore() && !is_given_up(change));
    left.map(|change| format!("{}; {}", change.describe(), change.suggest_ending(view))).collect()
}

fn describe_learners(diagnosis: &ClusterDiagnosis<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for learner in diagnosis.members.iter().filter(|member| member.is_serving && !member.is_voter()) {
        let name = &learner.name;
        let argument = quote_argument(name);
        lines.push(format!(
            "{name} is a learner, whose data were not compared. If it should vote, run `member promote {argument}`, \
             and at once `cluster recover`, which compares them"
        ));
    }
    lines
}

/// Describes the hosts that stay outside the cluster, and in a StatefulSet also the claims.
fn list_outsiders(round: &PlannedRound<'_>) -> Vec<String> {
    // That host is leaving, and must not be invited back.
    if round.input.unfinished.iter().any(|change| change.has_unretired_host()) {
        return Vec::new();
    }

    let diagnosis = round.input.diagnosis;
    if diagnosis.evidence.layout.is_none() || !round.recovery.steps.is_empty() {
        return Vec::from_iter(describe_outsiders(diagnosis, &round.recovery, round.request));
    }

    let faults = list_set_faults(diagnosis).into_iter().filter(|fault| fault.kind != SetFaultKind::SecondCluster);
    faults.map(|fault| fault.describe()).collect()
}

fn keeps_alarm(round: &PlannedRound<'_>, kind: AlarmKind) -> bool {
    round.recovery.new_cluster.is_none()
        && round.input.gathered.evidence.view.alarms.iter().any(|alarm| alarm.kind == kind)
}

/// Names the serving voters that could be compared with none of the others.
fn warn_of_uncompared(evidence: &ClusterEvidence) -> Option<String> {
    let serving = || evidence.members.iter().enumerate().filter(|(_, member)| member.is_serving && member.is_voter());
    let is_compared = |at| serving().any(|(other, _)| other != at && evidence.is_same(at, other).is_some());
    let names: Vec<_> = serving().filter(|(at, _)| !is_compared(*at)).map(|(_, member)| &*member.name).collect();
    if serving().count() < 2 || names.is_empty() {
        return None;
    }
    Some(format!("the data of {} could not be compared with the others; `hash` shows why", names.join(" and ")))
}

/// Names the serving members whose data end with their processes. Their disks are not read otherwise.
async fn warn_of_deleted_databases(ctx: &CallContext<'_>, diagnosis: &ClusterDiagnosis<'_>) -> Vec<String> {
    let check = async |member: &DiagnosedMember<'_>| {
        let error = check_database_exists(ctx, member.view.as_ref()?).await.err()?;
        Some(format!("{}: {}", error.to_single_line(), error.help()?))
    };
    let serving = diagnosis.members.iter().filter(|member| member.state.is_serving());
    join_all(serving.map(check)).await.into_iter().flatten().collect()
}

/// Returns the quota of a member if the next writes may exceed it.
async fn find_full_quota(ctx: &CallContext<'_>, view: &ClusterView) -> Option<i64> {
    let sizes = list_sizes_and_quotas(ctx, view).await.into_iter();
    sizes.filter(|(size, quota)| is_nearly_full(*size, *quota)).map(|(_, quota)| quota).min()
}

/// Describes each member that is not healthy, except those at some positions.
fn describe_states(diagnosis: &ClusterDiagnosis<'_>, except: &[usize]) -> Vec<String> {
    let shown = diagnosis
        .members
        .iter()
        .filter(|member| member.may_be_member() && !member.reason.is_empty() && !except.contains(&member.at));
    let mut lines: Vec<_> =
        shown.map(|member| format!("{} ({}): {}", member.name, member.state, member.reason)).collect();

    let is_all_read = diagnosis.members.iter().all(|member| !member.may_be_member() || member.disk.is_ok());
    // Revisions do not tell it: a deposed leader can have the most writes, none of which was acknowledged.
    if let Some(best) = diagnosis.get(diagnosis.best)
        && !best.is_serving
        && diagnosis.conflict.is_none()
        && is_all_read
        && !best.copy.is_some_and(DataCopy::is_blank)
    {
        lines.push(format!("the best copy of the data is on {}", best.name));
    }
    lines
}

fn describe_steps_by_hand(round: &PlannedRound<'_>) -> Option<String> {
    let diagnosis = round.input.diagnosis;
    format_steps(diagnosis.evidence.setup.platform, &list_steps_by_hand(diagnosis, &round.recovery, round.request))
}

/// Says how other hosts take the places of the lost ones.
fn describe_new_nodes(round: &PlannedRound<'_>) -> Option<String> {
    let names = join_lost(&round.request.left_out, "and")?;
    Some(format!("to replace {names} after the recovery, {}", suggest_new_node(&round.input.diagnosis.evidence.setup)?))
}

pub(super) fn report_refusal(round: &PlannedRound<'_>) -> ChangeReport {
    let PlannedRound { input: RoundInput { ctx, diagnosis, .. }, request, recovery } = round;
    let mut lines = describe_states(diagnosis, &[]);
    lines.extend(describe_steps_by_hand(round));

    let refusals = recovery.refusals.iter().map(|refusal| refusal.render_without_steps(diagnosis, request)).collect();
    refuse_report(ctx, report_dry_run(round.to_change_plan(), &diagnosis.evidence.view, &[]), refusals, &lines)
}

/// Returns the result of a dry run whose plan depends on disks that only the real run may read.
pub(super) fn report_unread_disks(
    ctx: &CallContext<'_>,
    diagnosis: &ClusterDiagnosis<'_>,
    resets_password: bool,
) -> Option<ChangeReport> {
    let view = &diagnosis.evidence.view;
    let skipped = diagnosis.members.iter().filter(|member| member.details.is_disk_skipped);
    let needed = skipped.filter(|member| member.state == Unknown || !view.has_quorum());
    let names: Vec<_> = needed.map(|member| escape_word(&member.name)).collect();
    if names.is_empty() {
        return None;
    }

    let reason = if resets_password {
        PASSWORD_RESET_COST
    } else if view.has_quorum() {
        "a member with intact data is then started, and any other is replaced"
    } else {
        "the members are then started if enough have intact data; otherwise the cluster is rebuilt from the best copy"
    };
    let step =
        PlannedStep { number: 1, step: "read_disks".to_owned(), target: names.join(", "), reason: reason.to_owned() };

    let report = report_dry_run(ChangePlan::new(ClusterRecover::SPEC.name, view), view, &[]);
    let mut lines = vec![format!("Dry run on {}: the recovery depends on the disks.", ctx.name_source())];
    lines.extend(describe_states(diagnosis, &[]));
    Some(ChangeReport { plan: vec![step], would_change: true, summary: lines.join("\n"), ..report })
}

fn refuse_report(
    ctx: &CallContext<'_>,
    report: ChangeReport,
    refusals: Vec<StepRefusal>,
    lines: &[String],
) -> ChangeReport {
    let report = ChangeReport { ok: false, refusals, ..report }.with_summary(&ctx.name_source());
    ChangeReport { summary: [std::slice::from_ref(&report.summary), lines].concat().join("\n"), ..report }
}

/// Says what to do if no endpoint responds, and neither hosts nor an earlier call tell the members.
///
/// # Errors
/// It is no dry run.
pub(super) fn report_silence(ctx: &CallContext<'_>, error: Error, run: &RecoveryRun) -> Result<ChangeReport> {
    let setup = ClusterSetup::of_call(ctx, &[]);
    if !run.options.dry_run {
        let help = suggest_hosts_or(&setup, "follow the steps of `cluster recover --dry-run`");
        return Err(error.with_help(&format!("start no member yet: {help}")));
    }
    if run.args.source.is_some() || run.args.backup.is_some() || !run.args.lost.is_empty() {
        ctx.warn("no member is known, so the steps do not consider `--source`, `--lost` or `--backup`".to_owned());
    }

    let urls: Vec<_> = ctx.require_cluster()?.profile().endpoints.iter().map(ToString::to_string).collect();
    let message = format!("no member responds, and no disk can be read without `hosts`: {}", error.to_single_line());
    let remedy = format!("check the endpoints with `profile show`. Then {}", suggest_hosts_or(&setup, FOLLOW_STEPS));

    let view = ClusterView::without_members(UNKNOWN_CLUSTER);
    let report = report_dry_run(ChangePlan::new(ClusterRecover::SPEC.name, &view), &view, &[]);
    let steps = format_steps(setup.platform, &list_endpoint_steps(setup.platform, None, &urls, None));
    Ok(refuse_report(ctx, report, vec![refusal(RefusalCode::NoHost, message, remedy)], steps.as_slice()))
}

/// Tells the operator what has changed with a rebuild or a restore.
pub(super) fn describe_new_cluster(round: &PlannedRound<'_>, new: &ClusterRestore) -> Vec<String> {
    let PlannedRound { input, request, recovery } = round;
    let path = find_final_path(&new.file);
    let file = path.display();
    let origin = match &recovery.new_cluster {
        Some((NewData::Backup(backup), _)) if backup.installed_over.is_none() && backup.later_log.is_none() => {
            format!(
                "the cluster was restored from {file}, and lacks all writes after its revision {}, including changes of users and \
                 `auth enable`",
                backup.revision
            )
        }
        // The quorum that has rejected the login was stopped, and had every acknowledged write.
        _ if input.password == PasswordState::Rejected => format!("the data with the old password are saved in {file}"),
        _ => format!("a single copy may lack later writes; it is saved in {file}"),
    };

    let mut lines = Vec::new();
    if request.resets_root_password {
        lines.push("root now has the password of this login".to_owned());
    }
    lines.push(origin);
    lines.extend(describe_new_ids(request.pinned, new.cluster_id, Some(new.revision.get())));
    lines.extend(new.progress.checks.borrow().iter().filter_map(ClusterCheck::describe_failure));
    lines
}

fn describe_new_ids(pinned: Option<ClusterId>, id: ClusterId, revision: Option<Revision>) -> Vec<String> {
    let revision = revision.map_or("a raised revision".to_owned(), |revision| format!("revision {revision}"));
    let mut lines = vec![format!(
        "the cluster has the new ID {id}, new member IDs, and {revision}; restart clients that cache data or have logged in"
    )];
    if let Some(old) = pinned
        && old != id
    {
        lines.push(format!(
            "change `cluster_id` in the profile from {old} to {id}: otherwise etcdsh refuses to work with the new \
             cluster"
        ));
    }
    lines
}

pub(super) fn join_lost(lost: &LostMembers, word: &str) -> Option<String> {
    let names: Vec<_> = lost.keys().map(String::as_str).collect();
    let (last, others) = names.split_last()?;
    Some(if others.is_empty() { (*last).to_owned() } else { format!("{} {word} {last}", others.join(", ")) })
}

pub(super) fn warn_of_lost(lost: &LostMembers) -> Option<String> {
    let names = join_lost(lost, "or")?;
    Some(format!("never start {names} on the old data: it could serve outdated data, or form a second cluster"))
}
