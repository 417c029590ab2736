//! Lock on a key with a lease. It is held as long as the lease is kept alive. Only `change/engine/lock.rs` uses it.

use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, DeleteOptions, PutOptions, Txn, TxnOp, TxnOpResponse};

use super::call::CallKind;
use super::node::Node;
use crate::error::Result;
use crate::id::{LeaseId, Revision};

/// Lock calls of a [`Node`].
pub struct LeaseLock<'a> {
    pub(super) node: &'a Node,
}

/// Current holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseLockHolder {
    /// Value that the holder wrote.
    pub value: Vec<u8>,
    /// Revision of that write.
    pub revision: Revision,
}

impl LeaseLock<'_> {
    /// Grants a lease.
    ///
    /// # Errors
    /// The server refused, or its response was lost. In that case the lease expires on its own.
    pub async fn grant_lease(&self, ttl: Duration, deadline: Instant) -> Result<LeaseId> {
        let ttl = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let ask = || {
            let mut lease = self.node.client.lease_client();
            async move { lease.grant(ttl, None).await }
        };
        let answer = self.node.call("LeaseGrant", CallKind::Change, deadline, ask).await?.0;
        self.node.check_header(answer.header)?;
        Ok(LeaseId(answer.id.cast_unsigned()))
    }

    /// Takes the lock by writing its key with a lease. Returns the holder if the key exists already.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn try_acquire(
        &self,
        key: &str,
        value: &[u8],
        lease: LeaseId,
        deadline: Instant,
    ) -> Result<Option<LeaseLockHolder>> {
        let ask = || {
            let mut kv = self.node.client.kv_client();
            let options = PutOptions::new().with_lease(lease.0.cast_signed());
            let txn = Txn::new()
                .when([Compare::create_revision(key, CompareOp::Equal, 0)])
                .and_then([TxnOp::put(key, value, Some(options))])
                .or_else([TxnOp::get(key, None)]);
            async move { kv.txn(txn).await }
        };
        let answer = self.node.call("Txn", CallKind::Change, deadline, ask).await?;
        if answer.succeeded() {
            return Ok(None);
        }
        let held = answer.op_responses().into_iter().find_map(|response| match response {
            TxnOpResponse::Get(found) => found.kvs().first().map(|kv| (kv.value().to_vec(), kv.mod_revision())),
            _ => None,
        });
        let (value, revision) =
            held.ok_or_else(|| self.node.invalid_response("the key exists but was not returned"))?;
        Ok(Some(LeaseLockHolder { value, revision: Revision(revision) }))
    }

    /// Deletes the key of a dead holder, unless it was written again since.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn delete_stale_lock(&self, key: &str, holder: &LeaseLockHolder, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut kv = self.node.client.kv_client();
            let txn = Txn::new()
                .when([Compare::mod_revision(key, CompareOp::Equal, holder.revision.0)])
                .and_then([TxnOp::delete(key, Some(DeleteOptions::new()))]);
            async move { kv.txn(txn).await }
        };
        self.node.call("Txn", CallKind::Change, deadline, ask).await?;
        Ok(())
    }

    /// Sends a write whose condition is never true. It goes through raft, and changes no key and no revision.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn append_entry(&self, key: &str, deadline: Instant) -> Result<()> {
        self.delete_stale_lock(key, &LeaseLockHolder { value: Vec::new(), revision: Revision(-1) }, deadline).await
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// The lease has expired, or there was no response.
    pub async fn renew_lease(&self, lease: LeaseId, deadline: Instant) -> Result<()> {
        let id = lease.0.cast_signed();
        let ask = || {
            let mut leases = self.node.client.lease_client();
            async move {
                let (mut keeper, mut answers) = leases.keep_alive(id).await?;
                keeper.keep_alive().await?;
                answers.message().await
            }
        };
        let answer = self.node.call("LeaseKeepAlive", CallKind::Read, deadline, ask).await?;
        match answer {
            Some(answer) if answer.ttl() > 0 => Ok(()),
            _ => Err(self.node.invalid_response("the lease has expired").into()),
        }
    }

    /// Revokes a lease and releases its lock.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn revoke_lease(&self, lease: LeaseId, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut leases = self.node.client.lease_client();
            async move { leases.revoke(lease.0.cast_signed()).await }
        };
        self.node.call("LeaseRevoke", CallKind::Change, deadline, ask).await?;
        Ok(())
    }
}
