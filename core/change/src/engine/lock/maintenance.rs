//! The lock that lets only one run of `maintain` work on a cluster, from any host.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::error::Result;
use etcdsh_base::id::LeaseId;
use etcdsh_base::wait::{WaitStatus, poll_until, sleep};
use etcdsh_client::rpc::Node;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::view::ClusterView;
use tokio::task::JoinHandle;

use super::{LockEndpoints, revoke_lease};
use crate::engine::NoHealthyVoter;

/// The ID of the lease that a run of `maintain` holds: "etcdshmt" in ASCII.
const MAINTENANCE_LEASE: LeaseId = LeaseId(0x6574_6364_7368_6d74);
/// Its lifetime after its holder has died, and the interval between its renewals.
const MAINTENANCE_TTL: Duration = Duration::from_secs(15);
const MAINTENANCE_RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// The lock of `maintain`: a lease with a fixed ID, which etcd grants only once. It has no key, so it needs no right to
/// write, adds no revision, and leaves no key in the backup that its holder saves.
pub struct MaintenanceLock {
    voters: LockEndpoints,
    renewing: JoinHandle<()>,
}

impl MaintenanceLock {
    /// Acquires the lock, or returns none if an active run holds it. Only an active run renews or revokes its lease, so
    /// this waits for the lease of a killed run to expire.
    ///
    /// # Errors
    /// The cluster cannot hold the lock.
    pub async fn acquire(ctx: &CallContext<'_>, view: &ClusterView) -> Result<Option<Self>> {
        let voters = LockEndpoints::from_view(ctx, view)?;
        let node = voters.nodes_for_attempt(0).into_iter().next().ok_or(NoHealthyVoter)?;
        let deadline = || voters.cluster.call_deadline();

        let margin = 2 * MAINTENANCE_RENEW_INTERVAL;
        // When the other lease ends unless it is renewed or revoked. A later or an earlier end shows an active run.
        let mut expiry: Option<Instant> = None;
        let check = async || {
            let asked = Instant::now();
            if let Some(lease) = node.lease_status(MAINTENANCE_LEASE, deadline()).await? {
                let left = Duration::from_secs(lease.remaining.unsigned_abs());
                let was_renewed = expiry.is_some_and(|end| left > margin && asked + left > end + margin);
                if was_renewed {
                    return Ok(WaitStatus::Ready(false));
                }

                expiry.get_or_insert(Instant::now() + left);
            } else {
                let was_revoked = expiry.is_some_and(|end| Instant::now() + margin < end);
                if was_revoked {
                    return Ok(WaitStatus::Ready(false));
                }

                match node.lease_lock().grant_lease_with_id(MAINTENANCE_LEASE, MAINTENANCE_TTL, deadline()).await {
                    Ok(_) => return Ok(WaitStatus::Ready(true)),
                    Err(_) if node.has_lease(MAINTENANCE_LEASE, deadline()).await? => expiry = None,
                    Err(error) => return Err(error),
                }
            }
            Ok(WaitStatus::NotYet("another run of maintain holds the lock".to_owned()))
        };
        let is_acquired =
            poll_until(ctx, "the maintenance lock is renewed or expires", 4 * MAINTENANCE_TTL, check).await?;
        if !is_acquired {
            return Ok(None);
        }

        let renewing = tokio::spawn(renew_maintenance_lease(voters.clone()));
        Ok(Some(MaintenanceLock { voters, renewing }))
    }

    pub async fn release(self) {
        if !self.renewing.is_finished() {
            revoke_lease(&self.voters, MAINTENANCE_LEASE).await;
        }
    }
}

impl Drop for MaintenanceLock {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}

/// Renews the lease until it may have expired. From then on, a lease with this ID may be that of another run.
async fn renew_maintenance_lease(voters: LockEndpoints) {
    let voters = &voters;
    let mut renewed = Instant::now();

    loop {
        sleep(MAINTENANCE_RENEW_INTERVAL).await;
        let expiry = renewed + MAINTENANCE_TTL;
        if Instant::now() >= expiry {
            return;
        }

        let renew = |node: Arc<Node>| async move {
            let asked = Instant::now();
            let deadline = expiry.min(voters.renewal_deadline(MAINTENANCE_TTL));
            node.lease_lock().renew_lease(MAINTENANCE_LEASE, deadline).await.map(|()| asked)
        };
        if let Some(asked) = voters.ask_any(renew).await {
            renewed = asked;
        }
    }
}
