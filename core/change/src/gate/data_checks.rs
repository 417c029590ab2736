//! Reads the disks and certificates of the members that a plan starts with their data, and refuses harmful starts. The
//! starts of a recovery need no second reading, because its planner derives them from the same diagnosis.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use etcdsh_base::error::Result;
use etcdsh_base::member::Member;
use etcdsh_base::units::escape_word;
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::certificates::gather_tls_files_of;
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::prediction::find_real_view;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::state::evidence::ClusterEvidence;
use etcdsh_observe::state::gather::{gather_about, gather_quickly};
use etcdsh_observe::state::inference::infer_intended;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice};
use etcdsh_observe::view::ClusterView;
use futures_util::future::join;

use super::mount_checks::UnmountedMember;
use crate::plan::hosts::require_driver;
use crate::plan::refusals::refuse_futile_starts;
use crate::recovery::safe_start::{refuse_outdated_quorum, refuse_unchecked, refuse_unfit_data};
use crate::recovery::warnings::warn_of_unstarted_restore;
use crate::{ChangeAction, ChangePlan};

/// What the starts of a plan mean to the operator. Those that complete a quorum are checked in each case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartIntent {
    /// They are a part of a larger change.
    Incidental,
    /// The start is the command itself, so the data are checked even beside a quorum.
    OneMember,
    /// A member that must not start is left out, because the others may still form a quorum.
    AllThatCan,
}

/// Lets a real run read the volumes of pods for these checks. The start of a held pod mounts its volume anyway.
pub(crate) fn open_disks_for_starts(ctx: &CallContext<'_>, view: &ClusterView, plan: &ChangePlan) {
    if !list_checked_starts(view, plan).is_empty() {
        ctx.hosts.may_create.store(true, Ordering::Relaxed);
    }
}

/// Adds the refusals of a plan's starts to it.
pub(crate) async fn check_started_data(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &mut ChangePlan,
    allow: &[RefusalCode],
) -> Result<()> {
    // After the earlier steps of a script's dry run, the disks are not in the predicted state.
    let mut names = list_checked_starts(view, plan);
    if names.is_empty() || ctx.replay().is_some() || find_real_view(ctx, view).is_some() {
        return Ok(());
    }

    let mut do_all_follow = true;
    for name in &names {
        let host = require_driver(ctx, name)?;
        // A dry run may not mount the volume of a pod, so its plan is provisional.
        if host.is_disk_skipped(ctx).await {
            return Ok(());
        }
        do_all_follow &= can_only_follow(ctx, view, &host).await;
    }

    check_certificates(ctx, view, plan, &names).await?;
    if do_all_follow {
        return Ok(());
    }

    let gathered = Box::pin(gather_for_starts(ctx, view, &names)).await;
    ctx.check_cancelled()?;
    let evidence = match gathered {
        Ok(evidence) => evidence,
        Err(error) => {
            plan.refusals.extend(names.iter().map(|name| refuse_unchecked(name, &error.to_single_line())));
            return Ok(());
        }
    };

    let diagnosis = ClusterDiagnosis::new(&evidence, DataChoice::default());
    if let Some(warning) = warn_of_unstarted_restore(&diagnosis) {
        ctx.warn(warning);
    }

    let unfit = list_unfit(&diagnosis, view, plan.start_intent, &names, allow);
    let can_leave_out = plan.start_intent == StartIntent::AllThatCan && unfit.len() < names.len();
    for (name, refused) in unfit {
        names.retain(|other| *other != name);
        if can_leave_out {
            ctx.warn(format!("{} will not be started: {}: {}", escape_word(name), refused.message, refused.remedy));
            plan.steps.retain(|step| step.action.host_name() != Some(name));
        } else {
            plan.refusals.push(refused);
        }
    }

    if !plan.has_step(|traits| traits.runs_together) {
        names.truncate(count_starts_until_quorum(&diagnosis, &names));
    }
    plan.refusals.extend(refuse_outdated_quorum(&diagnosis, &names));
    Ok(())
}

/// Lists the members whose starts need these checks, in the order of the plan.
fn list_checked_starts<'v>(view: &'v ClusterView, plan: &ChangePlan) -> Vec<&'v str> {
    let mut names = Vec::new();
    for action in plan.actions() {
        let is_join = matches!(action, ChangeAction::StartMember(_));
        if !action.traits().starts_process || is_join {
            continue;
        }
        let Some(listed) = view.members.iter().find(|listed| action.host_name() == Some(&listed.member.name)) else {
            continue;
        };
        let Some(host) = view.hosting.find_host(&listed.member.name) else { continue };

        // The guards refuse a member without data.
        let has_data_to_start = !listed.is_serving() && host.view.data != DataOwner::None;
        let may_complete_quorum = host.view.process == HostProcessState::Stopped && !view.accepts_writes();
        if has_data_to_start && (may_complete_quorum || plan.start_intent == StartIntent::OneMember) {
            names.push(listed.member.name.as_str());
        }
    }
    names
}

async fn check_certificates(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &mut ChangePlan,
    names: &[&str],
) -> Result<()> {
    // A renewal checks the files that it is going to write.
    if plan.actions().any(|action| matches!(action, ChangeAction::ReplaceCertificate(_))) {
        return Ok(());
    }

    let is_started = |member: &Member| names.contains(&member.name.as_str());
    let facts = gather_tls_files_of(ctx, view, |listed| is_started(&listed.member)).await?;
    plan.refusals.extend(refuse_futile_starts(&facts, is_started, |_| false));
    Ok(())
}

/// Returns true if a member has not failed, and its database has the voters of a serving quorum. It can only follow
/// them, and a copy of the disks would prolong its downtime.
async fn can_only_follow(ctx: &CallContext<'_>, view: &ClusterView, host: &MemberDriver) -> bool {
    if !view.accepts_writes() {
        return false;
    }
    let read_exit = async { host.read_exit_cause(ctx, &host.read_recent_log(ctx).await.ok()?, false).await };
    let (Ok(stored), None) = join(host.read_stored_state(ctx), read_exit).await else { return false };

    let stored_voters = stored.members.iter().filter(|member| !member.is_learner).map(|member| member.id);
    let voters: BTreeSet<_> = view.voters().map(|voter| voter.member.id).collect();
    voters == stored_voters.collect()
}

/// A quick reading leaves out large disks, so a full one follows if a disk that matters is missing.
async fn gather_for_starts(ctx: &CallContext<'_>, view: &ClusterView, names: &[&str]) -> Result<ClusterEvidence> {
    // Without a quorum, the newest writes may be on any disk.
    let matters = |name: &str| {
        let has_data = matches!(view.host_data(name), Some(DataOwner::Member { .. }));
        names.contains(&name) || (has_data && !view.accepts_writes())
    };

    if let Ok(gathered) = gather_quickly(ctx, view).await
        && gathered.evidence.members.iter().all(|member| member.disk.is_ok() || !matters(&member.name))
    {
        return Ok(infer_intended(&gathered.facts, None));
    }
    gather_about(ctx, view, MemberHasher::new(NeededMember::Skip)).await
}

/// Lists the members that must not start with their data, each with its refusal.
fn list_unfit<'n>(
    diagnosis: &ClusterDiagnosis<'_>,
    view: &ClusterView,
    intent: StartIntent,
    names: &[&'n str],
    allow: &[RefusalCode],
) -> Vec<(&'n str, StepRefusal)> {
    let mut unfit = Vec::new();
    for name in names {
        if !allow.contains(&RefusalCode::DiskNotMounted)
            && let Some(member) = diagnosis.get(diagnosis.evidence.find(name))
            && let Some(unmounted) = UnmountedMember::find(member)
        {
            unfit.push((*name, unmounted.refuse()));
            continue;
        }

        // The guards refuse these data too, and a rolling change has an override for that.
        let is_left_to_guards = match view.host_data(name) {
            Some(DataOwner::Member { cluster, .. }) => *cluster != view.cluster_id,
            _ => allow.contains(&RefusalCode::DataMissing),
        };
        if is_left_to_guards && intent != StartIntent::OneMember {
            continue;
        }

        if let Some(refused) = refuse_unfit_data(diagnosis, name)
            && !allow.contains(&refused.code)
        {
            unfit.push((*name, refused));
        }
    }
    unfit
}

/// Counts the starts in turn up to the one that completes the quorum. The later ones find a leader.
fn count_starts_until_quorum(diagnosis: &ClusterDiagnosis<'_>, names: &[&str]) -> usize {
    let mut running =
        diagnosis.members.iter().filter(|member| member.is_voter() && member.may_run() && member.disk.is_ok()).count();

    for (count, name) in (1..).zip(names) {
        if diagnosis.get(diagnosis.evidence.find(name)).is_some_and(|member| member.is_voter()) {
            running += 1;
            if running >= diagnosis.evidence.view.quorum_size() {
                return count;
            }
        }
    }
    names.len()
}
