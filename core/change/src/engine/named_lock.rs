//! The lock of `etcdctl lock` and of etcd's concurrency package. Each contender creates the key `NAME/LEASE`, and the
//! oldest key holds the lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::{LeaseId, Revision};
use etcdsh_base::units::KeyBytes;
use etcdsh_base::wait::{WaitStatus, poll_until, sleep};
use etcdsh_client::rpc::Node;
use etcdsh_observe::call::context::{CallContext, CancelToken, ClosureStop, StopFn};
use etcdsh_observe::keys::{KeySelection, label_key};
use etcdsh_observe::view::ClusterView;
use tokio::task::JoinHandle;

use super::NoHealthyVoter;
use super::lock::{LockEndpoints, revoke_lease};

/// The longest time between two checks that the lock is still held.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct NamedLock {
    voters: LockEndpoints,
    lease: LeaseId,
    pub key: String,
    /// Cancelled once the lock may be lost.
    lost: CancelToken,
    renewing: JoinHandle<()>,
}

impl NamedLock {
    /// Joins the queue of a lock.
    ///
    /// # Errors
    /// The cluster does not accept the lease or the key.
    pub async fn request(ctx: &CallContext<'_>, view: &ClusterView, name: &str, ttl: Duration) -> Result<Self> {
        let voters = LockEndpoints::from_view(ctx, view)?;
        let asked = Instant::now();
        let node = voters.nodes_for_attempt(0).into_iter().next().ok_or(NoHealthyVoter)?;
        let lease = node.lease_lock().grant_lease(ttl, voters.cluster.call_deadline()).await?;

        let key = format!("{name}/{:x}", lease.0);
        let lost = CancelToken::new();
        if let Err(error) = node.lease_lock().try_acquire(&key, b"", lease, voters.cluster.call_deadline()).await {
            revoke_lease(&voters, lease).await;
            return Err(error);
        }

        let renewing = tokio::spawn(keep_alive(voters.clone(), lease, key.clone(), asked, ttl, lost.clone()));
        Ok(NamedLock { voters, lease, key, lost, renewing })
    }

    /// Waits until no older key is left, and returns the revision of that moment.
    ///
    /// # Errors
    /// The time has passed, the place in the queue is lost, or the call was interrupted.
    pub async fn wait_for_turn(&self, ctx: &CallContext<'_>, name: &str, timeout: Duration) -> Result<Revision> {
        let query = KeySelection::Prefix(KeyBytes(format!("{name}/").into())).to_query(Revision(0), true);
        let cluster = &self.voters.cluster;
        let read = |node: Arc<Node>| {
            let query = &query;
            async move { node.read_range(query, cluster.call_deadline()).await }
        };

        poll_until(ctx, "the lock is free", timeout, async || {
            self.check_held()?;
            let page = match ctx.run_cancellable(cluster.read_any(cluster.call_deadline(), read)).await {
                Err(error) if error.is_retryable() => return Ok(WaitStatus::NotYet(error.to_single_line())),
                page => page?,
            };
            Ok(match page.items.iter().min_by_key(|item| item.create_revision) {
                Some(oldest) if oldest.key == self.key.as_bytes() => WaitStatus::Ready(page.revision),
                oldest => WaitStatus::NotYet(format!("{} holds it", label_key(oldest.map_or(&[], |item| &item.key)))),
            })
        })
        .await
    }

    /// Interrupts a closure as soon as the lock may be lost, and kills its programs before the lease can expire.
    /// Aborting the returned task ends that.
    pub fn stop_on_loss(&self, stop: StopFn, ttl: Duration) -> JoinHandle<()> {
        let lost = self.lost.clone();
        tokio::spawn(async move {
            lost.cancelled().await;
            stop(ClosureStop::Interrupt);
            sleep(ttl / 8).await;
            stop(ClosureStop::Kill);
        })
    }

    /// # Errors
    /// Another client may have got the lock.
    pub fn check_held(&self) -> Result<()> {
        if self.lost.is_cancelled() { Err(LockLost { key: label_key(self.key.as_bytes()) }.into()) } else { Ok(()) }
    }

    /// Releases the lock. If no member responds, it expires with its lease.
    pub async fn release(self) {
        self.renewing.abort();
        revoke_lease(&self.voters, self.lease).await;
    }
}

impl Drop for NamedLock {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}

enum LockRenewal {
    RenewedAt(Instant),
    KeyDeleted,
}

/// Renews the lease, until the key is gone or a quarter of the TTL is left. That is the time for the holder to stop.
async fn keep_alive(
    voters: LockEndpoints,
    lease: LeaseId,
    key: String,
    mut renewed: Instant,
    ttl: Duration,
    lost: CancelToken,
) {
    let voters = &voters;
    let query = &KeySelection::Key(KeyBytes(key.into())).to_probe(Revision(0));

    loop {
        let limit = renewed + ttl * 3 / 4;
        sleep(CHECK_INTERVAL.min(ttl / 8).min(limit.saturating_duration_since(Instant::now()))).await;
        if Instant::now() >= limit {
            break;
        }

        let renew = |node: Arc<Node>| async move {
            let asked = Instant::now();
            let deadline = limit.min(voters.renewal_deadline(ttl));
            let renewal = node.lease_lock().renew_lease(lease, deadline).await;
            // A leader that is cut off still renews leases, but serves no linearizable read.
            if node.read_range(query, deadline).await?.count == 0 {
                return Ok(LockRenewal::KeyDeleted);
            }
            renewal.map(|()| LockRenewal::RenewedAt(asked))
        };
        match voters.ask_any(renew).await {
            Some(LockRenewal::RenewedAt(asked)) => renewed = asked,
            Some(LockRenewal::KeyDeleted) => break,
            None => {}
        }
    }
    lost.cancel();
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the lock is lost: {key} was deleted, or its lease could not be renewed")]
#[info(code = "lock_lost")]
#[help("what ran under the lock was stopped, and may be incomplete; `health` shows whether the cluster has a quorum")]
struct LockLost {
    key: String,
}
