//! Changes of a cluster: observe, plan, approve, execute. Only the first and the last phase communicate with the
//! cluster; the others are pure. A plan consists of [`actions`]; [`submit_plan`] checks it, and has
//! [`engine`] execute it.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

pub mod actions;
pub mod engine;
pub mod gate;
pub mod plan;
pub mod recovery;
pub mod report;
pub mod simulate;
#[cfg(test)]
mod tests;
pub mod unfinished;

use std::marker::PhantomData;
use std::time::Duration;

use etcdsh_base::args::{Args, BadArgument, Param};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::Member;
use etcdsh_base::screen::ResultScreen;
use etcdsh_base::units::ElapsedTime;
use etcdsh_base::value::{Record, Value};
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::Cluster;
use etcdsh_observe::call::context::{CallContext, ResumeState};
use etcdsh_observe::call::operation::Operation;
use etcdsh_observe::call::spec::{Capability, OperationSpec};
use etcdsh_observe::edits::KeyDifference;
use etcdsh_observe::keys::NewValue;
use etcdsh_observe::local_history::runs::RaftLogEnd;
use etcdsh_observe::members::compare_statuses;
use etcdsh_observe::prediction::assume_started;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::unreachable_cluster::find_other_members;
use etcdsh_observe::{ClusterView, HostAccess, ObserveDepth, observe_members};
use futures_util::future::LocalBoxFuture;
use serde::Serialize;

use crate::actions::ActionTraits;
use crate::actions::restart_hook::HOOK_PARAMS;
use crate::engine::submit::check_identity;
use crate::gate::data_checks::StartIntent;
use crate::gate::stale_plan::ServingQuorum;
use crate::plan::hosts::observe_member_hosts;

pub use actions::ChangeAction;
pub use actions::access::PasswordRequest;
pub use engine::submit::{PlanKind, PlanSubmission, submit_plan};
pub use plan::hosts::HostClosures;
pub use report::ChangeReport;
pub use simulate::dry_run::report_dry_run;
pub use simulate::predicted_steps::{PredictedKeys, has_predicted_write};

etcdsh_base::args! {
    /// The options of all changes.
    pub struct ChangeOptions() {
        /// Show the plan and any refusals without changing anything.
        dry_run: bool,
        /// Override the safety checks with these codes.
        allow: Vec<RefusalCode>,
        /// Timeout for each step.
        wait: ElapsedTime = "1min",
        /// Do not ask, although the profile has confirm = true.
        yes: bool,
    }
}

/// A change of a cluster: a spec, arguments, and a pure plan.
pub trait ClusterChange: 'static {
    /// The name, help and examples.
    const SPEC: OperationSpec;
    /// True if it may mount the volume of a pod, although its capability replaces no data.
    const OPENS_DISKS: bool = false;
    /// The refusals that `--allow` does not override.
    const FINAL_REFUSALS: &'static [RefusalCode] = &[];
    /// The arguments, without the shared options.
    type Args: Args;
    /// What the plan is made from: the arguments, and all that was read for this change alone. Such a type has no
    /// default, so a check that was not made cannot pass as one that found nothing.
    type Inputs;
    /// True if it waits for a member that was added to start.
    const AWAITS_NEW_MEMBER: bool = false;

    /// Completes the arguments, and reads what only this change needs. What its steps need too goes into the view.
    fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: Self::Args,
    ) -> impl Future<Output = Result<Self::Inputs>>;

    /// Plans the change. All decisions are made here.
    ///
    /// # Errors
    /// The arguments do not fit the observed cluster.
    fn plan(view: &ClusterView, inputs: Self::Inputs) -> Result<ChangePlan>;

    /// Returns the hosts that the change needs; none if it only sends RPCs.
    fn host_requirements(_args: &Self::Args) -> Option<HostRequirements> {
        None
    }

    /// Returns the user who gets a new password, if the change sets one. It is read after the plan is approved, and the
    /// plan never has it.
    fn password_request(_args: &Self::Args) -> Option<PasswordRequest> {
        None
    }

    /// Runs before the cluster is observed, and without the lock. Returns the profile for the change, if that needs a
    /// host which the call's own profile lacks.
    fn prepare_call(
        _ctx: &CallContext<'_>,
        _args: &Self::Args,
        _options: &ChangeOptions,
    ) -> impl Future<Output = Result<Option<Profile>>> {
        std::future::ready(Ok(None))
    }

    /// Runs the change if no member responds. Most changes cannot.
    fn run_unreachable(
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

/// The plan of a change: complete steps, based on one view of the cluster. The plan that a user reads is the plan that
/// runs.
#[derive(Debug, Clone, Serialize)]
pub struct ChangePlan {
    pub operation: &'static str,
    pub cluster_id: ClusterId,
    /// The members at the time of planning. If they change, the plan is stale.
    pub members: Vec<MemberId>,
    /// The quorum that served at that time. Any other one makes the plan stale too.
    #[serde(skip)]
    pub expected_quorum: Option<ServingQuorum>,
    #[serde(skip)]
    pub start_intent: StartIntent,
    /// Where the logs ended at that time, if the plan may discard data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub log_ends: Vec<RaftLogEnd>,
    pub steps: Vec<PlanStep>,
    /// The arguments for planning again after an interruption, with all decisions made. They differ from the given ones
    /// if the cluster can no longer resolve those, such as the name of a removed member.
    #[serde(rename = "again")]
    pub resume_args: Record,
    /// Set if a closure acts on the hosts.
    pub by_closure: bool,
    /// The refusals of the change as a whole. Each step may be safe although the change is a mistake, such as the
    /// replacement of a healthy member.
    #[serde(skip)]
    pub refusals: Vec<StepRefusal>,
    /// Set if the checks of the whole plan are repeated after each restart.
    #[serde(skip)]
    pub repeats_checks: bool,
    /// Set if the caller has not asked for a removal, so that nothing but a learner that has never started may go.
    #[serde(skip)]
    pub removes_only_unstarted: bool,
    /// The value that the plan writes to a key.
    #[serde(skip)]
    pub new_value: Option<NewValue>,
    /// The edits that the plan applies.
    #[serde(skip)]
    pub difference: Option<KeyDifference>,
    /// The old and new values, for a dry run.
    #[serde(skip)]
    pub diff: Option<String>,
    /// The parts of the job that the plan leaves out, each with its reason.
    #[serde(skip)]
    pub left_out: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlanStep {
    #[serde(flatten)]
    pub action: ChangeAction,
    pub reason: String,
}

impl PlanStep {
    fn describe(&self, view: &ClusterView) -> String {
        let name_target = || format!("{} {}", self.action.word(), self.action.target_label(view)).trim_end().to_owned();
        self.action.announce().unwrap_or_else(name_target)
    }

    fn describe_in_words(&self, view: &ClusterView) -> String {
        self.action
            .announce()
            .unwrap_or_else(|| report::step_words::describe_step(self.action.word(), &self.action.target_label(view)))
    }
}

impl ChangePlan {
    /// The reason of a step that is the command itself. Screens omit it.
    pub const REQUESTED: &str = "requested";

    /// Creates an empty plan for the observed cluster.
    pub fn new(operation: &'static str, view: &ClusterView) -> Self {
        ChangePlan {
            operation,
            cluster_id: view.cluster_id,
            members: view.members.iter().map(|listed| listed.member.id).collect(),
            expected_quorum: ServingQuorum::find(view),
            start_intent: StartIntent::Incidental,
            log_ends: Vec::new(),
            steps: Vec::new(),
            resume_args: Record::new(),
            by_closure: false,
            refusals: Vec::new(),
            repeats_checks: false,
            removes_only_unstarted: false,
            new_value: None,
            difference: None,
            diff: None,
            left_out: Vec::new(),
        }
    }

    #[must_use]
    pub fn with_step(mut self, action: impl Into<ChangeAction>, reason: impl Into<String>) -> Self {
        self.steps.push(PlanStep { action: action.into(), reason: reason.into() });
        self
    }

    /// Stores an argument for planning again.
    #[must_use]
    pub fn with_resume_argument(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.resume_args.insert(name, value);
        self
    }

    pub(crate) fn actions(&self) -> impl DoubleEndedIterator<Item = &ChangeAction> {
        self.steps.iter().map(|step| &step.action)
    }

    fn only_writes_keys(&self) -> bool {
        self.actions().all(|action| action.traits().writes_keys)
    }

    fn has_step(&self, is_wanted: impl Fn(ActionTraits) -> bool) -> bool {
        self.actions().any(|action| is_wanted(action.traits()))
    }
}

/// The adapter from a change to an operation.
pub struct ChangeOperation<C>(PhantomData<C>);

/// The arguments of a change, with the shared options.
pub struct ChangeArgs<A> {
    pub args: A,
    /// The arguments as given, for the journal.
    pub given: Record,
    pub options: ChangeOptions,
}

impl<A> ChangeArgs<A> {
    /// Runs a change while no member responds, with the member list on the disks.
    pub async fn run_by_hosts<C: ClusterChange<Args = A>>(
        self,
        ctx: &CallContext<'_>,
        unanswered: Error,
    ) -> Result<ChangeReport> {
        let ChangeArgs { args, given, options } = self;
        let Some(mut view) = actions::start_without_quorum::read_stopped_cluster(ctx, &unanswered).await? else {
            return Err(unanswered);
        };

        let inputs = ctx.run_cancellable(C::read_inputs(ctx, &mut view, args)).await.map_err(Error::mark_not_sent)?;
        let mut plan = C::plan(&view, inputs)?;
        complete_plan(&mut plan, &view, given, &options);

        submit_plan(ctx, plan, &view, PlanSubmission::new(PlanKind::HostsOnly, &options)).await
    }

    /// Starts the stopped members that `choose` selects, with their existing data.
    pub async fn start_stopped(
        self,
        ctx: &CallContext<'_>,
        operation: &'static str,
        choose: impl FnOnce(&ClusterView, A) -> Result<Vec<Member>>,
        is_named: bool,
        unanswered: Error,
    ) -> Result<ChangeReport> {
        let ChangeArgs { args, given, options } = self;
        actions::start_without_quorum::start_stopped(
            ctx,
            operation,
            |view| choose(view, args),
            is_named,
            given,
            options,
            unanswered,
        )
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
        ChangeOptions::fits(name, value.clone())?;
        A::fits(name, value)
    }
}

impl<C: ClusterChange> Operation for ChangeOperation<C> {
    const SPEC: OperationSpec = C::SPEC.for_change();
    type Args = ChangeArgs<C::Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, mut args: Self::Args) -> Result<ChangeReport> {
        args.options.allow.retain(|code| !C::FINAL_REFUSALS.contains(code));
        if C::OPENS_DISKS && !args.options.dry_run {
            ctx.hosts.may_create.store(true, std::sync::atomic::Ordering::Relaxed);
        }

        let prepared = ctx.run_cancellable(Box::pin(C::prepare_call(ctx, &args.args, &args.options))).await;
        let profile = prepared.map_err(Error::mark_not_sent)?;

        let is_dry_run = args.options.dry_run;
        let change: RunChange = Box::new(|ctx| Box::pin(run_change::<C>(ctx, args)));
        run_in_context(ctx, C::SPEC.name, C::SPEC.capability, profile, is_dry_run, change).await
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }

    fn check_report(ctx: &CallContext<'_>, report: &ChangeReport) -> Result<()> {
        report.check_complete(ctx)
    }
}

/// A change with its arguments. Its type is hidden, so that [`run_in_context`] is compiled once.
type RunChange = Box<dyn for<'c> FnOnce(&'c CallContext<'c>) -> LocalBoxFuture<'c, Result<ChangeReport>>>;

/// Runs a change with the profile and the connection that it needs, and adds the summary to its report.
fn run_in_context<'a>(
    ctx: &'a CallContext<'_>,
    name: &'static str,
    capability: Capability,
    profile: Option<Profile>,
    is_dry_run: bool,
    change: RunChange,
) -> LocalBoxFuture<'a, Result<ChangeReport>> {
    Box::pin(async move {
        let extended = match profile {
            Some(profile) => Some(connect_with(ctx, profile).await?),
            None => None,
        };
        let ctx = extended.as_ref().unwrap_or(ctx);

        let is_for_keys = matches!(capability, Capability::Write | Capability::Repair);
        let for_keys = if is_for_keys { Some(ctx.for_keys()) } else { None };
        let ctx = for_keys.as_ref().unwrap_or(ctx);

        match change(ctx).await {
            Err(error) if is_dry_run && may_follow_from_dry_run(ctx, &error) => {
                report_unchecked(ctx, name, &error.to_single_line()).await
            }
            done => done.map(|report| report.with_summary(&ctx.name_source())),
        }
    })
}

/// Reports a step of a script's dry run whose input an earlier step may have created.
pub async fn report_unchecked(ctx: &CallContext<'_>, name: &'static str, problem: &str) -> Result<ChangeReport> {
    let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?;
    let summary =
        format!("{name} was not checked, because it may depend on a change that this dry run has not made: {problem}");
    Ok(ChangeReport { summary, would_change: true, ..report_dry_run(ChangePlan::new(name, &view), &view, &[]) })
}

/// Returns whether an error may be due to an effect of a script that its dry run cannot predict.
fn may_follow_from_dry_run(ctx: &CallContext<'_>, error: &Error) -> bool {
    if error.code() == codes::KEYS_CHANGED {
        return simulate::predicted_steps::follows_writes(ctx);
    }
    ctx.follows_dry_run && (error.code() == codes::LEASE_NOT_FOUND || error.argument_name() == Some("lease"))
}

/// Observes the cluster, plans the change, and carries it out. This is compiled for each change, so what does not
/// depend on `C` is in other functions.
async fn run_change<C: ClusterChange>(
    ctx: &CallContext<'_>,
    ChangeArgs { args, given, options }: ChangeArgs<C::Args>,
) -> Result<ChangeReport> {
    let mut view = match observe_with_access(ctx).await {
        Ok(view) => view,
        Err(error) => return C::run_unreachable(ctx, ChangeArgs { args, given, options }, error).await,
    };

    if C::AWAITS_NEW_MEMBER {
        assume_started(ctx, &mut view, |added| !added.member.has_started());
    }
    let requirements = C::host_requirements(&args);
    complete_view(ctx, &mut view, requirements.as_ref()).await?;

    let password = C::password_request(&args);
    let inputs = ctx.run_cancellable(C::read_inputs(ctx, &mut view, args)).await.map_err(Error::mark_not_sent)?;
    let planned = plan_change::<C>(&view, inputs, given.clone(), &options, ctx.resume_state(), ctx.caller_dirs());
    let plan = match planned.map_err(|error| plan::own_procedure::explain_missing_driver(ctx, error)) {
        Err(error) if options.dry_run && error.code() == RefusalCode::NoHost.word() => {
            return report_without_hosts::<C>(ctx, view, given, &options, &error).await;
        }
        plan => plan?,
    };

    let closures = requirements.unwrap_or_default().closures;
    let submission = PlanSubmission { closures, password, ..PlanSubmission::new(PlanKind::Ordinary, &options) };
    submit_plan(ctx, plan, &view, submission).await
}

/// Observes the members and their hosts. If no member responds, the hosts give the member list.
///
/// # Errors
/// No member responds, and stopped members do not explain that.
pub async fn observe_cluster_or_hosts(ctx: &CallContext<'_>) -> Result<ClusterView> {
    match observe_with_access(ctx).await {
        Ok(mut view) => {
            complete_view(ctx, &mut view, Some(&HostRequirements::default())).await?;
            Ok(view)
        }
        Err(error) => actions::start_without_quorum::read_stopped_cluster(ctx, &error).await?.ok_or(error),
    }
}

fn observe_with_access<'a>(ctx: &'a CallContext<'_>) -> LocalBoxFuture<'a, Result<ClusterView>> {
    Box::pin(async move {
        let observed = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await;
        observed.and_then(ClusterView::require_access).map_err(Error::mark_not_sent)
    })
}

/// Returns the context of the same call with another profile.
async fn connect_with<'c>(ctx: &'c CallContext<'_>, profile: Profile) -> Result<CallContext<'c>> {
    if let Some(prediction) = ctx.prediction {
        prediction.record_hosts(&profile);
    }

    let mut connected = ctx.with_cluster(Cluster::new(profile)?.into());
    connected.resume_state.clone_from(&ctx.resume_state);

    ctx.run_cancellable(find_other_members(&connected)).await?;
    Ok(connected)
}

/// Adds what every plan needs to the view: the hosts, the interrupted run, and the comparison of the members.
fn complete_view<'a>(
    ctx: &'a CallContext<'_>,
    view: &'a mut ClusterView,
    requirements: Option<&'a HostRequirements>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        check_identity(ctx, view)?;
        etcdsh_observe::revision_samples::record_revision(ctx.caller_dirs(), view);

        if let Some(HostRequirements { closures, extra_members: names }) = requirements {
            view.hosting = observe_member_hosts(ctx, view, *closures, names).await?;
        }
        wait_until_members_healthy(ctx, view, requirements).await?;
        add_resume_inputs(view, ctx.resume_state());
        view.inputs.profile_peer_urls = ctx.require_settings().map(Profile::list_peer_urls).unwrap_or_default();

        let comparison = ctx.run_cancellable(async { Ok(compare_statuses(ctx, view).await) }).await;
        // Without a majority, no member is known to be worse than another.
        view.inputs.comparison =
            comparison.map_err(Error::mark_not_sent)?.filter(|found| found.differing.len() * 2 < view.voters().count());
        Ok(())
    })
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
    let inputs = ctx.run_cancellable(C::read_inputs(ctx, &mut view, C::Args::read(given.clone())?)).await?;
    let plan = plan_change::<C>(&view, inputs, given, options, ctx.resume_state(), ctx.caller_dirs())?;

    let mut report = report_dry_run(plan, &view, &options.allow);
    let message = lack.to_string();
    let remedy = lack.help().unwrap_or_default();
    report.refusals.insert(0, StepRefusal { code: RefusalCode::NoHost, message, remedy });
    Ok(ChangeReport { ok: false, ..report })
}

/// Adds what the interrupted run did to the inputs of planning.
pub fn add_resume_inputs(view: &mut ClusterView, resumed: Option<&ResumeState>) {
    view.inputs.taken_down = resumed.and_then(|state| plan::resume::find_stopped_member(state, view));
    view.inputs.retiring = resumed.and_then(plan::resume::find_retiring);
    view.inputs.removed = resumed.map(plan::resume::list_removed).unwrap_or_default();
}

/// Waits up to five seconds for members that are still starting or have no leader. An interrupted run may have just
/// started them. After that, the members are assessed as they are.
async fn wait_until_members_healthy(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    requirements: Option<&HostRequirements>,
) -> Result<()> {
    let start = std::time::Instant::now();
    poll_until(ctx, "the running members are healthy", STARTUP_TIMEOUT, async || {
        let starting = view.list_starting();
        if starting.is_empty() || ctx.replay().is_some() || start.elapsed() >= STARTUP_TIMEOUT {
            return Ok(WaitStatus::Ready(()));
        }

        let mut observed = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
        if let Some(HostRequirements { closures, extra_members: names }) = requirements {
            observed.hosting = observe_member_hosts(ctx, &observed, *closures, names).await?;
        }
        *view = observed;
        Ok(WaitStatus::NotYet(format!("waiting for {}", starting.join(", "))))
    })
    .await
    .map_err(|error| error.mark_not_sent())
}

/// The longest wait for starting members. A small database opens within a second, and an election takes as long. While
/// a large one opens, observing the member already waits for a response.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Plans a change, or returns the plan of the interrupted run if all of it is done.
pub fn plan_change<C: ClusterChange>(
    view: &ClusterView,
    inputs: C::Inputs,
    given: Record,
    options: &ChangeOptions,
    resumed: Option<&ResumeState>,
    dirs: &CallerDirs,
) -> Result<ChangePlan> {
    let completed = resumed.and_then(|state| plan::resume::find_completed_plan(state, C::SPEC.name, view));
    let mut plan = match completed {
        Some(plan) => plan,
        None => C::plan(view, inputs)?,
    };
    if let Some(resumed) = resumed {
        plan.skip_needless_transfers(resumed);
        plan::resume::finish_begun_member_first(&mut plan, resumed, view);
    }

    complete_plan(&mut plan, view, given, options);
    plan.choose_snapshot_files(C::Args::PARAMS.iter().any(|param| param.name == "snapshot"), resumed, dirs)?;
    Ok(plan)
}

/// Removes the steps that the user waives, and stores the arguments for a resumed run.
pub fn complete_plan(plan: &mut ChangePlan, view: &ClusterView, given: Record, options: &ChangeOptions) {
    plan.steps.retain(|step| !step.action.is_waived(view, &options.allow));

    // A number without a unit would be read as seconds.
    plan.resume_args.insert("wait", format!("{}ns", options.wait.0));
    for (name, value) in given {
        let is_set_by_plan = plan.resume_args.get(&name).is_some();
        // A closure cannot be stored, and a default needs no storing.
        match value {
            Value::Closure(_) if HOOK_PARAMS.contains(&&*name) => plan.resume_args.insert(name, true),
            Value::Closure(_) => plan.by_closure = true,
            Value::Null => {}
            _ if is_set_by_plan => {}
            Value::Elapsed(span) => plan.resume_args.insert(name, format!("{span}ns")),
            value => plan.resume_args.insert(name, value),
        }
    }
}
