//! Changes of a cluster: observe, plan, approve, execute. Only the first and the last phase communicate with the cluster; the others are
//! pure.

pub mod access;
pub(crate) mod differing_data;
pub mod downgrade;
pub mod etcd_rules;
pub mod execute;
#[cfg(test)]
pub(crate) mod exhaustive;
pub mod failure;
pub mod guard;
pub mod hash;
mod host_access;
pub(crate) mod host_checks;
pub mod journal;
pub mod judge;
pub(crate) mod key_scan;
pub mod key_selection;
pub mod lock;
pub mod observe;
pub(crate) mod observe_keys;
pub(crate) mod offline;
mod offline_start;
pub mod plan;
mod predict;
pub mod record;
pub mod report;
mod resume_state;
pub(crate) mod revision_at_time;
pub mod revision_samples;
pub mod save_snapshot;
mod snapshots;
pub(crate) mod space;
pub(crate) mod step_errors;
pub mod stopped;
pub mod stored_keys;
#[cfg(test)]
mod tests;
pub mod unlisted_servers;
pub mod view;

use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

pub use access::new_password::PasswordRequest;
pub use execute::HostClosures;
pub(crate) use execute::KeysChanged;
pub use observe::{ObserveDepth, observe_cluster, observe_hosts};
pub use plan::{ChangeAction, ChangePlan};
pub use report::ChangeReport;
pub(crate) use snapshots::list_saved_snapshots;
pub use unlisted_servers::observe_servers;
pub use view::{ClusterView, HostAccess};

use crate::args::{Args, BadArgument, Param};
use crate::caller_dirs::CallerDirs;
use crate::card::{Capability, OperationCard};
use crate::change::differing_data::compare_statuses;
use crate::change::report::QuorumReport;
use crate::change::step_errors::{ClusterChanged, SnapshotFileExists};
use crate::change::view::MemberView;
use crate::context::{CallContext, ResumeState};
use crate::error::{Error, Result};
use crate::member::{Member, MemberRef};
use crate::operation::Operation;
use crate::units::ElapsedTime;
use crate::value::{Record, Value};
use crate::wait::{WaitStatus, WaitTimedOut, poll_until};

crate::args! {
    /// The options of all changes.
    pub struct ChangeOptions() {
        /// Show the plan and its refusals, without changing anything.
        dry_run: bool,
        /// Refusals to override, by code.
        allow: Vec<guard::RefusalCode>,
        /// Time limit for each step.
        wait: ElapsedTime = "1min",
    }
}

/// A change of a cluster: a card, arguments, and a pure plan.
pub trait ClusterChange: 'static {
    /// The card: name, help and examples.
    const CARD: OperationCard;
    /// The arguments, without the shared options.
    type Args: Args;

    /// Plans the change. All decisions are made here.
    ///
    /// # Errors
    /// The arguments do not fit the observed cluster.
    fn plan(view: &ClusterView, args: Self::Args) -> Result<ChangePlan>;

    /// Returns the hosts that the change needs; none if it only sends RPCs.
    fn host_requirements(_args: &Self::Args) -> Option<HostRequirements> {
        None
    }

    /// Returns the user who gets a new password, if the change sets one. It is read after the plan is approved, and the plan never has it.
    fn password_request(_args: &Self::Args) -> Option<PasswordRequest> {
        None
    }

    /// Gathers further data for the plan, and completes the arguments.
    fn prepare_args(
        _ctx: &CallContext<'_>,
        _view: &mut ClusterView,
        args: Self::Args,
    ) -> impl Future<Output = Result<Self::Args>> {
        std::future::ready(Ok(args))
    }

    /// Runs the change if no member responds. Most changes cannot.
    fn run_offline(
        _ctx: &CallContext<'_>,
        _args: ChangeArgs<Self::Args>,
        unanswered: Error,
    ) -> impl Future<Output = Result<ChangeReport>> {
        std::future::ready(Err(unanswered))
    }
}

/// The hosts that a change needs.
#[derive(Debug, Clone, Default)]
pub struct HostRequirements {
    /// The closures that replace the profile's drivers.
    pub closures: HostClosures,
    /// Further members, which may no longer be in the member list.
    pub extra_members: Vec<String>,
}

/// The adapter from a change to an operation.
pub struct ChangeOperation<C>(PhantomData<C>);

/// The arguments of a change, with the shared options.
pub struct ChangeArgs<A> {
    pub(crate) args: A,
    /// The arguments as given, for the journal.
    pub(crate) given: Record,
    pub(crate) options: ChangeOptions,
}

impl<A> ChangeArgs<A> {
    /// Starts the stopped members that `choose` selects, with their existing data.
    pub(crate) async fn start_stopped(
        self,
        ctx: &CallContext<'_>,
        operation: &'static str,
        choose: impl FnOnce(&ClusterView, A) -> Result<Vec<Member>>,
        is_named: bool,
        unanswered: Error,
    ) -> Result<ChangeReport> {
        let ChangeArgs { args, given, options } = self;
        offline_start::start_stopped(ctx, operation, |view| choose(view, args), is_named, (given, options), unanswered)
            .await
    }
}

impl<A: Args> Args for ChangeArgs<A> {
    const PARAMS: &'static [Param] = A::PARAMS;
    const SHARED_PARAMS: &'static [Param] = ChangeOptions::PARAMS;

    fn read(record: Record) -> Result<Self, BadArgument> {
        let shared = |name: &str| ChangeOptions::PARAMS.iter().any(|param| param.name == name);
        let (options, args) = record.into_iter().partition::<Vec<_>, _>(|(name, _)| shared(name));
        let options = ChangeOptions::read(options.into_iter().collect())?;
        let given: Record = args.into_iter().collect();
        Ok(ChangeArgs { args: A::read(given.clone())?, given, options })
    }

    fn fits(name: &str, value: Value) -> Result<(), BadArgument> {
        ChangeOptions::fits(name, value.clone()).and_then(|()| A::fits(name, value))
    }
}

impl<C: ClusterChange> Operation for ChangeOperation<C> {
    const CARD: OperationCard = C::CARD.for_change();
    type Args = ChangeArgs<C::Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, args: Self::Args) -> Result<ChangeReport> {
        let for_keys = matches!(C::CARD.capability, Capability::Write | Capability::Repair).then(|| ctx.for_keys());
        let ctx = for_keys.as_ref().unwrap_or(ctx);
        let allowed = args.options.allow.clone();
        run_change::<C>(ctx, args).await.map(|report| report.with_summary(&allowed))
    }
}

/// Observes the cluster, plans the change, and carries it out unless it is a dry run.
async fn run_change<C: ClusterChange>(
    ctx: &CallContext<'_>,
    ChangeArgs { args, given, options }: ChangeArgs<C::Args>,
) -> Result<ChangeReport> {
    let view = ctx.run_cancellable(observe_cluster(ctx.require_cluster()?, ObserveDepth::Reads)).await;
    let mut view = match view.and_then(ClusterView::require_access).map_err(Error::mark_not_sent) {
        Ok(view) => view,
        Err(error) => return C::run_offline(ctx, ChangeArgs { args, given, options }, error).await,
    };
    if let Some(other) = ctx.resume_state().filter(|state| state.cluster_id != view.cluster_id) {
        return Err(ClusterChanged { planned: other.cluster_id, found: view.cluster_id }.into());
    }
    revision_samples::record_revision(ctx.caller_dirs(), &view);
    let requirements = C::host_requirements(&args);
    if let Some(HostRequirements { closures, extra_members: names }) = &requirements {
        view.hosting = observe_member_hosts(ctx, &view, *closures, names).await?;
    }
    wait_until_members_serve(ctx, &mut view, requirements.as_ref()).await?;
    add_resume_inputs(&mut view, ctx.resume_state());
    let comparison = ctx.run_cancellable(async { Ok(compare_statuses(ctx.require_cluster()?, &view).await) }).await;
    // Without a majority, no member is known to be worse than another.
    view.inputs.comparison =
        comparison.map_err(Error::mark_not_sent)?.filter(|found| found.differing.len() * 2 < view.voters().count());
    let args = ctx.run_cancellable(C::prepare_args(ctx, &mut view, args)).await.map_err(Error::mark_not_sent)?;
    let password = C::password_request(&args);
    let mut plan = match plan_change::<C>(&view, args, given.clone(), &options, ctx.resume_state(), ctx.caller_dirs()) {
        Err(error) if options.dry_run && error.code() == guard::RefusalCode::NoHost.word() => {
            return report_without_hosts::<C>(ctx, view, given, &options, &error).await;
        }
        plan => plan?,
    };
    let judged = judge::refusals::add_refusals(ctx, &view, &mut plan, options.dry_run);
    ctx.run_cancellable(judged).await.map_err(Error::mark_not_sent)?;
    let closures = requirements.map(|on| on.closures).unwrap_or_default();
    host_checks::check_hosts_ready(ctx, &view, &mut plan, &options.allow).await?;
    if options.dry_run {
        return Ok(report_dry_run(plan, &view, &options.allow));
    }
    // Without a quorum the lock cannot be acquired.
    let needs_lock = view.confirmed && plan.steps.iter().any(|step| step.action.needs_lock());
    let approved = match guard::approve_after_catch_up(plan, &view, &options.allow) {
        // Another change may have taken the member down, so its progress matters more than the refusal.
        Err(refused) if needs_lock && refused.refusals.iter().any(|refusal| refusal.code.is_temporary()) => {
            return Err(lock::find_change_in_progress(ctx, &view).await.unwrap_or_else(|| refused.into()));
        }
        result => result?,
    };
    if let Some(request) = password.filter(|_| !is_done(approved.plan(), &view)) {
        // Nothing else sets it, so it is empty here.
        let _ = ctx.new_password.set(request.read(ctx)?);
    }
    execute::execute_plan(ctx, approved, &view, options.wait.to_duration().max(Duration::from_secs(1)), closures).await
}

/// Reports the dry run of a change that lacks a host driver: the plan that it would have with one, and the refusal.
async fn report_without_hosts<C: ClusterChange>(
    ctx: &CallContext<'_>,
    mut view: ClusterView,
    given: Record,
    options: &ChangeOptions,
    lack: &Error,
) -> Result<ChangeReport> {
    view.hosting = HostAccess::Closure;
    let args = ctx.run_cancellable(C::prepare_args(ctx, &mut view, C::Args::read(given.clone())?)).await?;
    let plan = plan_change::<C>(&view, args, given, options, ctx.resume_state(), ctx.caller_dirs())?;
    let mut report = report_dry_run(plan, &view, &options.allow);
    let (message, remedy) = (lack.to_string(), lack.help().unwrap_or_default());
    report.refusals.insert(0, guard::StepRefusal { code: guard::RefusalCode::NoHost, message, remedy });
    Ok(ChangeReport { ok: false, ..report })
}

/// Returns whether the cluster shows that all steps are done.
fn is_done(plan: &ChangePlan, view: &ClusterView) -> bool {
    plan.steps.iter().all(|step| view.find_reason_to_skip(&step.action).is_some())
}

/// Adds what the interrupted run did to the inputs of planning.
pub(crate) fn add_resume_inputs(view: &mut ClusterView, resumed: Option<&ResumeState>) {
    view.inputs.taken_down = resumed.and_then(|state| state.find_stopped_member(view));
    view.inputs.removed = resumed.map(ResumeState::list_removed).unwrap_or_default();
}

/// Plans a change, or returns the plan of the interrupted run if all of it is done.
pub(crate) fn plan_change<C: ClusterChange>(
    view: &ClusterView,
    args: C::Args,
    given: Record,
    options: &ChangeOptions,
    resumed: Option<&ResumeState>,
    dirs: &CallerDirs,
) -> Result<ChangePlan> {
    let completed = resumed.and_then(|state| state.find_completed_plan(C::CARD.name, view));
    let mut plan = completed.map_or_else(|| C::plan(view, args), Ok)?;
    // A member that the interrupted run has restarted may stay the leader.
    let is_finished = |action: &&ChangeAction| {
        matches!(action, ChangeAction::RestartMember { .. })
            && resumed.is_some_and(|state| state.find_completion(action).is_some())
    };
    let restarted: Vec<_> =
        plan.steps.iter().map(|step| &step.action).filter(is_finished).map(ChangeAction::target_member).collect();
    plan.steps
        .retain(|step| !matches!(step.action, ChangeAction::MoveLeader { from, .. } if restarted.contains(&from)));
    // An operation without a parameter for the file finds it in the interrupted plan.
    if !C::Args::PARAMS.iter().any(|param| param.name == "snapshot") {
        let saved = resumed.and_then(ResumeState::find_planned_snapshot);
        let file = || saved.clone().unwrap_or_else(|| snapshots::new_snapshot_path(&dirs.state, view.cluster_id));
        plan.steps.iter_mut().for_each(|step| step.action.set_snapshot_path(file));
    }
    complete_plan(&mut plan, view, given, options, dirs);
    check_snapshot_path_free(&plan, resumed)?;
    Ok(plan)
}

/// Waits up to five seconds for members that are still starting or have no leader. An interrupted run may have just started them. After
/// that, the members are judged as they are.
async fn wait_until_members_serve(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    requirements: Option<&HostRequirements>,
) -> Result<()> {
    let waited = poll_until(ctx, "the running members serve", STARTUP_TIMEOUT, async || {
        let starting = view.list_starting();
        if starting.is_empty() {
            return Ok(WaitStatus::Ready(()));
        }
        let mut observed = ctx
            .run_cancellable(observe_cluster(ctx.require_cluster()?, ObserveDepth::Reads))
            .await?
            .require_access()?;
        if let Some(HostRequirements { closures, extra_members: names }) = requirements {
            observed.hosting = observe_member_hosts(ctx, &observed, *closures, names).await?;
        }
        *view = observed;
        Ok(WaitStatus::NotYet(format!("waiting for {}", starting.join(", "))))
    });
    match waited.await {
        Err(error) if error.code() != WaitTimedOut::CODE => Err(error.mark_not_sent()),
        _ => Ok(()),
    }
}

/// The longest wait for starting members. A small database opens within a second, and an election takes as long. While a large one opens,
/// observing the member already waits for a response.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Observes the hosts of all named members and of these further ones.
pub(crate) async fn observe_member_hosts(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    closures: HostClosures,
    names: &[String],
) -> Result<HostAccess> {
    if closures.has_closure() {
        return Ok(HostAccess::Closure);
    }
    let members = view.members.iter().map(|m| &m.member.name).filter(|name| !name.is_empty());
    let mut all: Vec<String> = members.chain(names).cloned().collect();
    all.sort();
    all.dedup();
    // ssh would wait for a machine without power. It is asked if its member is named, or needed for a quorum.
    let is_named = |m: &MemberView| {
        names
            .iter()
            .any(|name| view.select_member(&MemberRef(name.clone())).is_ok_and(|named| named.member.id == m.member.id))
    };
    let silent = view.members.iter().filter(|m| view.has_quorum() && view.is_machine_silent(m) && !is_named(m));
    let silent: Vec<&str> = silent.map(|m| m.member.name.as_str()).collect();
    ctx.run_cancellable(observe::observe_hosts_except(ctx, &all, &silent)).await
}

/// Completes a plan with the path and need of the snapshot, and with the arguments for a resumed run.
fn complete_plan(plan: &mut ChangePlan, view: &ClusterView, given: Record, options: &ChangeOptions, dirs: &CallerDirs) {
    if options.allow.contains(&guard::RefusalCode::ProcessUnknown) {
        let is_unknown = |name: &str| !view.hosting.knows_process(name);
        plan.steps.retain(|step| !matches!(&step.action, ChangeAction::StopMember { name, .. } if is_unknown(name)));
    }
    // A plain number would be read as seconds.
    plan.again.insert("wait", format!("{}ns", options.wait.0));
    if options.allow.contains(&guard::RefusalCode::NoSnapshot) {
        plan.steps.retain(|step| !matches!(step.action, ChangeAction::SaveSnapshot { .. }));
    }
    for step in &mut plan.steps {
        if let ChangeAction::SaveSnapshot { path: path @ None, .. } = &mut step.action {
            let new_path = snapshots::new_snapshot_path(&dirs.state, plan.cluster_id);
            plan.again.insert("snapshot", new_path.to_string_lossy().into_owned());
            *path = Some(new_path);
        }
    }
    for (name, value) in given {
        // A closure cannot be stored, and a default needs no storing.
        match value {
            Value::Closure(_) => plan.by_closure = true,
            Value::Null => {}
            Value::Elapsed(span) if plan.again.get(&name).is_none() => plan.again.insert(name, format!("{span}ns")),
            value if plan.again.get(&name).is_none() => plan.again.insert(name, value),
            _ => {}
        }
    }
}

/// Checks that the snapshot file does not exist yet. An existing one may be unverified.
fn check_snapshot_path_free(plan: &ChangePlan, resumed: Option<&ResumeState>) -> Result<()> {
    let is_ours = |path: &Path| resumed.is_some_and(|state| state.may_have_saved(path));
    let files = plan.steps.iter().filter_map(|step| match &step.action {
        ChangeAction::SaveSnapshot { path, .. } => path.as_ref(),
        _ => None,
    });
    match files.into_iter().find(|path| path.symlink_metadata().is_ok() && !is_ours(path)) {
        Some(path) => Err(SnapshotFileExists { path: path.clone() }.into()),
        None => Ok(()),
    }
}

/// Builds the report of a dry run: the plan, its refusals, and the predicted quorum.
fn report_dry_run(plan: ChangePlan, view: &ClusterView, allow: &[guard::RefusalCode]) -> ChangeReport {
    let report = ChangeReport::new(&plan, view, None);
    let after = plan.steps.iter().fold(view.clone(), |predicted, step| predicted.predict_after(&step.action));
    let refusals = guard::approve_plan(plan, view, allow).err().map(|refused| refused.refusals).unwrap_or_default();
    ChangeReport { ok: refusals.is_empty(), refusals, after: QuorumReport::from_view(&after), ..report }
}
