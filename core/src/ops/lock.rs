//! The operation `lock`.

use etcdsh_base::units::ClosureId;
use etcdsh_base::watchdog::run_under_lock;
use etcdsh_change::engine::named_lock::NamedLock;
use etcdsh_observe::call::context::ClosureStop;
use etcdsh_observe::replaced_cluster::check_not_replaced;

use super::prelude::*;

args! {
    pub struct Args(
        /// Name of the lock. Its keys begin with the name and a slash.
        name: String,
        /// What runs while the lock is held.
        command: ClosureId,
    ) {
        /// Time after which the lock of a holder that has died is free. It must outlast an election.
        ttl: ElapsedTime = "60s",
        /// Time limit for getting the lock; by default there is none.
        wait: Option<ElapsedTime>,
        /// Take no lock. The command does not run either, except in the dry run of a script.
        dry_run: bool,
    }
}

record! {
    /// The lock that a closure holds.
    pub struct HeldLock {
        /// The key of this holder.
        key: String,
        /// The revision at which the lock was acquired. Each later holder gets a higher one.
        revision: Revision,
    }
}

record! {
    /// The result of a run under a lock.
    pub struct LockReport {
        /// The key of this holder.
        key: String,
        /// The revision at which the lock was acquired; 0 for a dry run.
        revision: Revision,
        /// The time until the lock was acquired.
        waited: ElapsedTime,
        /// What the closure has returned.
        result: Option<Value>,
        /// True if the lock was acquired; false for a dry run.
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

pub(crate) struct LockOperation;

impl Operation for LockOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "lock",
        summary: "Run a closure while holding a lock.",
        details: "The lock excludes `etcdctl lock` and other clients of etcd's lock API with the same name. If the \
                  lock's key is deleted, or its lease cannot be renewed for three quarters of the TTL, the closure is \
                  stopped as by Ctrl-C, and the call fails with lock_lost. If etcdsh is killed, the closure's \
                  programs are ended too.\n\n\
                  On the command line, your command gets ETCD_LOCK_KEY and ETCD_LOCK_REV and keeps its own output, and \
                  etcdsh exits with its exit code. Put -- before a command with options. It inherits the selected cluster \
                  and the login.",
        search: &["etcdctl", "mutex", "exclusive", "flock", "distributed"],
        examples: &[example!(
            "Wait at most a minute for a lock",
            name = "/locks/nightly",
            command = CLOSURE,
            wait = "1min"
        )],
        ..changes(Capability::Write)
    };
    type Args = Args;
    type Report = LockReport;

    async fn run(ctx: &CallContext<'_>, Args { name, command, ttl, wait, dry_run }: Args) -> Result<LockReport> {
        if name.is_empty() {
            return Err(BadArgument::invalid("name", "is empty", "pass a name such as /locks/nightly").into());
        }
        let ttl = Duration::from_secs(ttl.to_duration().as_secs());
        if ttl < Duration::from_secs(2) {
            return Err(BadArgument::invalid("ttl", "is less than two seconds", "pass a duration such as 60s").into());
        }

        let start = Instant::now();
        let call = |held: HeldLock, is_called: bool| {
            let waited = start.elapsed().into();
            let returned = if is_called { ctx.call_closure(command, &held)? } else { Value::Null };
            let result = if returned == Value::Null { None } else { Some(returned) };
            Ok(LockReport {
                key: held.key,
                revision: held.revision,
                waited,
                result,
                changed: !dry_run,
                would_change: dry_run,
                ok: true,
            })
        };

        if dry_run || ctx.replay().is_some() {
            let is_called = if dry_run { ctx.predicts_result } else { ctx.simulated_runs.is_some() };
            return call(HeldLock { key: format!("{name}/0"), revision: Revision(0) }, is_called);
        }

        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
        check_not_replaced(ctx.require_cluster()?, &view)?;

        let lock = NamedLock::request(ctx, &view, &name, ttl).await?;
        let wait = wait.map_or(Duration::from_secs(u32::MAX.into()), ElapsedTime::to_duration);
        let done = match lock.wait_for_turn(ctx, &name, wait).await {
            Ok(revision) => {
                run_while_held(ctx, &lock, ttl, || call(HeldLock { key: lock.key.clone(), revision }, true))
            }
            Err(error) => Err(error),
        };
        lock.release().await;
        done
    }
}

/// Runs the work, and stops it if the lock is lost. That loss is reported in place of the work's own error.
fn run_while_held(
    ctx: &CallContext<'_>,
    lock: &NamedLock,
    ttl: Duration,
    work: impl FnOnce() -> Result<LockReport>,
) -> Result<LockReport> {
    let watching = ctx.stop_closure.clone().map(|stop| lock.stop_on_loss(stop, ttl));
    let done = run_under_lock(work);
    if let Some(task) = watching {
        task.abort();
    }

    // A program of the closure may have outlived it.
    if let Some(stop) = &ctx.stop_closure
        && (lock.check_held().is_err() || ctx.check_cancelled().is_err())
    {
        stop(ClosureStop::Kill);
    }

    lock.check_held()?;
    let report = done?;
    ctx.check_cancelled()?;
    Ok(report)
}
