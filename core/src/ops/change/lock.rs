//! The operation `change lock`.

use etcdsh_base::random::random_number;
use etcdsh_base::units::ClosureId;
use etcdsh_change::engine::left_stopped::LeftStopped;
use etcdsh_change::engine::lock::LockRequest;
use etcdsh_change::engine::observe_at_end;
use etcdsh_change::engine::shared_lock::RunLock;
use etcdsh_change::simulate::preview::warn_of_running_change;
use etcdsh_observe::call::context::ClosureStop;
use etcdsh_observe::replaced_cluster::check_not_replaced;

use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Name of the procedure, which other operators see.
        name: String,
        /// What runs while the lock is held.
        command: ClosureId,
    ) {
        /// Time limit for getting the lock.
        wait: ElapsedTime = "1min",
        /// Take no lock. The command does not run either, except in the dry run of a script.
        dry_run: bool,
    }
}

record! {
    /// The result of a procedure under the change lock.
    pub struct ChangeLockReport {
        /// The name of the procedure.
        label: String,
        /// What the closure has returned.
        result: Option<Value>,
        /// True if the closure has run under the lock; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// True; a run or a dry run that fails is an error.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct ChangeLockOperation;

impl Operation for ChangeLockOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "change lock",
        summary: "Run a closure while holding the change lock.",
        details: "While the closure runs, no other operator's change can stop members or change the membership, and \
                  `can` refuses such changes. The changes that the closure makes share the lock, also through other \
                  etcdsh processes, and run one at a time.\n\n\
                  If the lock is lost, further changes fail with lock_lost, except the start of a member that the \
                  closure has stopped. The closure is not interrupted, so that it can still start that member.\n\n\
                  On the command line, put -- before your command. Your command keeps its own output, and etcdsh exits \
                  with its exit code. It inherits the selected cluster and the login.",
        search: &["procedure", "runbook"],
        examples: &[example!("Keep other changes out during a procedure", name = "new disk", command = CLOSURE)],
        // The parameter `label` selects clusters.
        value_names: &[("name", "LABEL")],
        ..changes(Capability::Maintain)
    };
    type Args = Args;
    type Report = ChangeLockReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ChangeLockReport> {
        if args.name.trim().is_empty() {
            return Err(BadArgument::invalid("name", "is empty", "pass a name such as \"new disk\"").into());
        }
        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;

        let result = if args.dry_run || ctx.replay().is_some() {
            warn_of_running_change(ctx, &view).await;
            let is_called = if args.dry_run { ctx.predicts_result } else { ctx.simulated_runs.is_some() };
            if is_called { ctx.call_closure(args.command, &Record::new())? } else { Value::Null }
        } else {
            check_not_replaced(ctx.require_cluster()?, &view)?;
            let mut lock = RunLock::join(ctx, view.cluster_id).await?;
            let done = run_locked(ctx, &view, &mut lock, &args).await;
            lock.release().await;
            done?
        };

        let result = Some(result).filter(|result| *result != Value::Null);
        Ok(ChangeLockReport { label: args.name, result, changed: !args.dry_run, would_change: args.dry_run, ok: true })
    }

    fn build_screen(report: &ChangeLockReport, cluster: &str) -> Option<ResultScreen> {
        let label = &report.label;
        Some(ResultScreen::new(if report.changed {
            format!("Finished {label:?} on {cluster}.")
        } else {
            format!("Dry run: {label:?} would hold the change lock of {cluster}.")
        }))
    }
}

async fn run_locked(ctx: &CallContext<'_>, view: &ClusterView, lock: &mut RunLock, args: &Args) -> Result<Value> {
    let request = LockRequest {
        run: &format!("{:016x}", random_number()),
        operation: ChangeLockOperation::SPEC.name,
        label: Some(&args.name),
        takes_members_down: true,
        needs_write_permission: true,
        ignores_holder: false,
        timeout: args.wait.to_duration(),
    };
    lock.check_held(ctx, view).await?;
    lock.acquire(ctx, view, &request).await?;
    lock.open_scope(ctx, request.run)?;

    let mut done = lock.share(|| ctx.call_closure(args.command, &Record::new()));
    if let Err(interrupted) = ctx.check_cancelled() {
        // A program of the closure may have outlived it.
        if let Some(stop) = &ctx.stop_closure {
            stop(ClosureStop::Kill);
        }
        done = done.and(Err(interrupted));
    }

    let after = observe_at_end(ctx).await;
    if done.is_ok()
        && let Some(after) = &after
    {
        done = lock.check_held(ctx, after).await.and(done);
    }

    let Some(left) = LeftStopped::find(&lock.read_stops(), after.as_ref()) else { return done };
    if done.is_ok() {
        ctx.warn(left.message.clone());
    }
    done.map_err(|error| left.add_to(error))
}
