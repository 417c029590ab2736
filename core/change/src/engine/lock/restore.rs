//! The key of the change lock for a run that replaces the cluster. Only another change delays such a run: any other
//! failure may be the very fault that it repairs.

use etcdsh_base::error::{Error, Result};
use etcdsh_client::rpc::ReadConsistency;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::view::ClusterView;

use super::{
    ChangeLock, LockAttempt, LockEndpoints, LockHolder, LockRequest, find_key_holder, try_acquire, wait_for_lock,
};

impl ChangeLock {
    /// Waits until the lock is free, and takes it if the cluster accepts that. `may_write` is false if the run compares
    /// or keeps the data of the cluster, which the key would become a part of.
    ///
    /// # Errors
    /// Another change still holds the lock.
    pub(in crate::engine) async fn acquire_for_restore(
        ctx: &CallContext<'_>,
        view: &ClusterView,
        request: &LockRequest<'_>,
        may_write: bool,
    ) -> Result<Self> {
        let holder = LockHolder::from_request(request);
        let value = serde_json::to_vec(&holder).map_err(Error::internal)?;
        let voters = LockEndpoints::from_view(ctx, view)?;

        let attempt = async || {
            if let Some(holder) = find_key_holder(ctx, ReadConsistency::Linearizable).await {
                return Ok(LockAttempt::Held(holder));
            }
            if !may_write {
                return Ok(LockAttempt::Acquired(None));
            }

            let attempt = ctx.run_cancellable(try_acquire(&voters, 0, &value)).await;
            attempt.or_else(|_| ctx.check_cancelled().map(|()| LockAttempt::Acquired(None)))
        };

        let lease = wait_for_lock(ctx, request, true, attempt).await?.flatten();
        Ok(ChangeLock::keep_alive(holder, voters, lease))
    }
}
