//! Calls that change a cluster. Each is sent only once. If its response is lost, only a read shows whether it was applied.

use std::time::Instant;

use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, CompactionOptions, Compare, CompareOp, DowngradeOptions, MemberAddOptions,
    Txn, TxnOp, TxnResponse,
};

use super::call::CallKind;
use super::node::{Node, read_member};
use crate::error::{Error, Result};
use crate::format::schema::AlarmKind;
use crate::id::{MemberId, Revision};
use crate::member::{ClusterMembership, Member};

/// Value that a probing write stores briefly. Only a key with this value is deleted again.
const PROBE_VALUE: &str = "etcdsh probe: this key may be deleted";

/// Calls of a [`Node`] that change the cluster.
pub struct ClusterWriter<'a> {
    pub(super) node: &'a Node,
}

impl ClusterWriter<'_> {
    /// Adds a member, and returns it with the new member list.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        learner: bool,
        deadline: Instant,
    ) -> Result<(Member, ClusterMembership)> {
        let ask = || {
            let mut cluster = self.node.client.cluster_client();
            let options = MemberAddOptions::new();
            let options = if learner { options.with_is_learner() } else { options };
            async move { cluster.member_add(peer_urls, Some(options)).await }
        };
        let answer = self.node.call("MemberAdd", CallKind::Change, deadline, ask).await?.0;
        let added =
            answer.member.map(read_member).ok_or_else(|| self.node.invalid_response("the added member is missing"))?;
        Ok((added, self.node.read_membership(answer.header, answer.members, true)?))
    }

    /// Removes a member.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn remove_member(&self, id: MemberId, deadline: Instant) -> Result<ClusterMembership> {
        let ask = || {
            let mut cluster = self.node.client.cluster_client();
            async move { cluster.member_remove(id.0).await }
        };
        let answer = self.node.call("MemberRemove", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.read_membership(answer.header, answer.members, true)?)
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn promote_member(&self, id: MemberId, deadline: Instant) -> Result<ClusterMembership> {
        let ask = || {
            let mut cluster = self.node.client.cluster_client();
            async move { cluster.member_promote(id.0).await }
        };
        let answer = self.node.call("MemberPromote", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.read_membership(answer.header, answer.members, true)?)
    }

    /// Changes the peer URLs of a member.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: &[String],
        deadline: Instant,
    ) -> Result<ClusterMembership> {
        let ask = || {
            let mut cluster = self.node.client.cluster_client();
            async move { cluster.member_update(id.0, peer_urls).await }
        };
        let answer = self.node.call("MemberUpdate", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.read_membership(answer.header, answer.members, true)?)
    }

    /// Transfers leadership to another member. The call must go to the current leader.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn move_leader(&self, to: MemberId, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut maintenance = self.node.client.maintenance_client();
            async move { maintenance.move_leader(to.0).await }
        };
        // The response has no header.
        self.node.call("MoveLeader", CallKind::Change, deadline, ask).await?;
        Ok(())
    }

    /// Defragments the member's database. The member serves no requests meanwhile, and continues even after the client has
    /// disconnected. So after a timeout, the defragmentation may still complete.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn defragment_member(&self, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut maintenance = self.node.client.maintenance_client();
            async move { maintenance.defragment().await }
        };
        // The response has no header.
        self.node.call("Defragment", CallKind::Change, deadline, ask).await?;
        Ok(())
    }

    /// Compacts the key history up to a revision, on every member. A physical compaction returns after this member has also
    /// freed the pages.
    ///
    /// # Errors
    /// The server refused, or its response was lost; `compacted` if the revision was compacted before.
    pub async fn compact_store(&self, revision: Revision, physical: bool, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut kv = self.node.client.kv_client();
            let options = CompactionOptions::new();
            let options = if physical { options.with_physical() } else { options };
            async move { kv.compact(revision.0, Some(options)).await }
        };
        let answer = self.node.call("Compact", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }

    /// Disarms an alarm of a member. An inactive alarm is ignored.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn disarm_alarm(&self, member: MemberId, kind: AlarmKind, deadline: Instant) -> Result<()> {
        // The kind NONE would disarm every alarm, and the member 0 those of all members.
        let kind = match kind {
            AlarmKind::NoSpace => AlarmType::Nospace,
            AlarmKind::Corrupt => AlarmType::Corrupt,
            AlarmKind::Unknown => return Err(Error::internal("an alarm of an unknown kind cannot be disarmed")),
        };
        let ask = || {
            let mut maintenance = self.node.client.maintenance_client();
            let mut options = AlarmOptions::new();
            options.with_member(member.0);
            async move { maintenance.alarm(AlarmAction::Deactivate, kind, Some(options)).await }
        };
        let answer = self.node.call("Alarm", CallKind::Change, deadline, ask).await?.0;
        // Servers of 3.4 send no header here.
        if answer.header.is_some() {
            self.node.check_header(answer.header)?;
        }
        Ok(())
    }

    /// Enables a downgrade, which lets members of an older version join and converts the data for them.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn enable_downgrade(&self, version: &str, deadline: Instant) -> Result<()> {
        self.send_downgrade(|| DowngradeOptions::Enable(version.to_owned()), deadline).await
    }

    /// Cancels a downgrade in progress.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn cancel_downgrade(&self, deadline: Instant) -> Result<()> {
        self.send_downgrade(|| DowngradeOptions::Cancel, deadline).await
    }

    async fn send_downgrade(&self, what: impl Fn() -> DowngradeOptions, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut maintenance = self.node.client.maintenance_client();
            let what = what();
            async move { maintenance.downgrade(what).await }
        };
        let answer = self.node.call("Downgrade", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }

    /// Checks that writes are accepted: it puts a key that does not exist, and deletes it again. If the key exists with another
    /// value, it is not changed, and the successful transaction is proof enough. Returns the revision of the store afterwards.
    ///
    /// # Errors
    /// The server refused, or its response was lost; `nospace` while the quota is exceeded.
    pub async fn probe_write(&self, key: &str, deadline: Instant) -> Result<Revision> {
        let absent = Compare::create_revision(key, CompareOp::Equal, 0);
        let put = Txn::new().when([absent]).and_then([TxnOp::put(key, PROBE_VALUE, None)]);
        self.run_transaction(put, deadline).await?;
        let ours = Compare::value(key, CompareOp::Equal, PROBE_VALUE);
        let delete = Txn::new().when([ours]).and_then([TxnOp::delete(key, None)]);
        self.run_transaction(delete, deadline).await
    }

    async fn run_transaction(&self, txn: Txn, deadline: Instant) -> Result<Revision> {
        Ok(self.send_transaction(txn, deadline).await?.1)
    }

    /// Sends a transaction, and returns the response with the revision of the store.
    pub(super) async fn send_transaction(&self, txn: Txn, deadline: Instant) -> Result<(TxnResponse, Revision)> {
        let ask = || {
            let mut kv = self.node.client.kv_client();
            let txn = txn.clone();
            async move { kv.txn(txn).await }
        };
        let answer = self.node.call("Txn", CallKind::Change, deadline, ask).await?;
        let header = self.node.check_header(answer.0.header)?;
        Ok((answer, Revision(self.node.check_not_negative("revision", header.revision)?)))
    }
}
