//! Calls that change a cluster. Each is sent only once. If its response is lost, only a read shows whether it was
//! applied.

use std::time::{Duration, Instant};

use etcd_client::proto::PbResponseHeader;
use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, AuthClient, CompactionOptions, Compare, CompareOp, DeleteOptions,
    DowngradeOptions, Error as EtcdError, GetOptions, LeaseGrantOptions, MemberAddOptions, Permission, PermissionType,
    PutOptions, RoleRevokePermissionOptions, Txn, TxnOp, TxnOpResponse, TxnResponse, UserAddOptions,
};
use serde::{Deserialize, Serialize};

use super::keys::KeyValue;
use super::node::{Node, read_member};
use super::transaction::KeyComparison;
use crate::error::{Error, Result};
use crate::format::schema::{AlarmKind, KeyAccess};
use crate::id::{LeaseId, MemberId, Revision};
use crate::member::{ClusterMembership, Member};
use crate::profile::SecretText;
use crate::units::KeyBytes;

/// Value that a probing write stores briefly. Only a key with this value is deleted again.
const PROBE_VALUE: &str = "etcdsh probe: this key may be deleted";

/// Calls of a [`Node`] that change the cluster.
pub struct ClusterWriter<'a> {
    pub(super) node: &'a Node,
}

impl ClusterWriter<'_> {
    pub fn endpoint(&self) -> &etcdsh_base::endpoint::Endpoint {
        self.node.endpoint()
    }

    /// Adds a member, and returns it with the new member list.
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        learner: bool,
        deadline: Instant,
    ) -> Result<(Member, ClusterMembership)> {
        let options = if learner { MemberAddOptions::new().with_is_learner() } else { MemberAddOptions::new() };
        let send = || async { self.node.client.cluster_client().member_add(peer_urls, Some(options.clone())).await };
        let answer = self.node.send_change("MemberAdd", deadline, send).await?.0;
        let added =
            answer.member.map(read_member).ok_or_else(|| self.node.invalid_response("the added member is missing"))?;
        Ok((added, self.node.read_membership(answer.header, answer.members, true)?))
    }

    pub async fn remove_member(&self, id: MemberId, deadline: Instant) -> Result<ClusterMembership> {
        let send = || async { self.node.client.cluster_client().member_remove(id.0).await };
        let answer = self.node.send_change("MemberRemove", deadline, send).await?.0;
        Ok(self.node.read_membership(answer.header, answer.members, true)?)
    }

    /// Promotes a learner to a voter.
    pub async fn promote_member(&self, id: MemberId, deadline: Instant) -> Result<ClusterMembership> {
        let send = || async { self.node.client.cluster_client().member_promote(id.0).await };
        let answer = self.node.send_change("MemberPromote", deadline, send).await?.0;
        Ok(self.node.read_membership(answer.header, answer.members, true)?)
    }

    /// Changes the peer URLs of a member.
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: &[String],
        deadline: Instant,
    ) -> Result<ClusterMembership> {
        let send = || async { self.node.client.cluster_client().member_update(id.0, peer_urls).await };
        let answer = self.node.send_change("MemberUpdate", deadline, send).await?.0;
        Ok(self.node.read_membership(answer.header, answer.members, true)?)
    }

    /// Transfers leadership to another member. The call must go to the current leader.
    pub async fn move_leader(&self, to: MemberId, deadline: Instant) -> Result<()> {
        let send = || async { self.node.client.maintenance_client().move_leader(to.0).await };
        // The response has no header.
        Ok(self.node.send_change("MoveLeader", deadline, send).await.map(drop)?)
    }

    /// Defragments the member's database. The member serves no requests meanwhile, and continues even after the client
    /// has disconnected. So after a timeout, the defragmentation may still complete.
    pub async fn defragment_member(&self, deadline: Instant) -> Result<()> {
        let send = || async { self.node.client.maintenance_client().defragment().await };
        // The response has no header.
        Ok(self.node.send_change("Defragment", deadline, send).await.map(drop)?)
    }

    /// Compacts the key history up to a revision, on every member. A physical compaction returns after this member has
    /// also freed the pages.
    ///
    /// # Errors
    /// `compacted` if the revision was compacted before.
    pub async fn compact_store(&self, revision: Revision, physical: bool, deadline: Instant) -> Result<()> {
        let options = if physical { CompactionOptions::new().with_physical() } else { CompactionOptions::new() };
        let send = || async { self.node.client.kv_client().compact(revision.0, Some(options.clone())).await };
        let answer = self.node.send_change("Compact", deadline, send).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }

    /// Disarms an alarm of a member. An inactive alarm is ignored.
    pub async fn disarm_alarm(&self, member: MemberId, kind: AlarmKind, deadline: Instant) -> Result<()> {
        // The kind NONE would disarm every alarm, and the member 0 those of all members.
        let kind = match kind {
            AlarmKind::NoSpace => AlarmType::Nospace,
            AlarmKind::Corrupt => AlarmType::Corrupt,
            AlarmKind::Unknown => return Err(Error::internal("an alarm of an unknown kind cannot be disarmed")),
        };

        let send = || async {
            let mut options = AlarmOptions::new();
            options.with_member(member.0);
            self.node.client.maintenance_client().alarm(AlarmAction::Deactivate, kind, Some(options)).await
        };
        let answer = self.node.send_change("Alarm", deadline, send).await?.0;
        // Servers of 3.4 send no header here.
        if answer.header.is_some() {
            self.node.check_header(answer.header)?;
        }
        Ok(())
    }

    /// Enables a downgrade, which lets members of an older version join and converts the data for them.
    pub async fn enable_downgrade(&self, version: &str, deadline: Instant) -> Result<()> {
        self.send_downgrade(|| DowngradeOptions::Enable(version.to_owned()), deadline).await
    }

    pub async fn cancel_downgrade(&self, deadline: Instant) -> Result<()> {
        self.send_downgrade(|| DowngradeOptions::Cancel, deadline).await
    }

    async fn send_downgrade(&self, action: impl Fn() -> DowngradeOptions + Sync, deadline: Instant) -> Result<()> {
        let send = || async { self.node.client.maintenance_client().downgrade(action()).await };
        let answer = self.node.send_change("Downgrade", deadline, send).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }

    /// Checks that writes are accepted: it puts a key that does not exist, and deletes it again. If the key exists with
    /// another value, it is not changed, and the successful transaction is proof enough. Returns the revision of the
    /// store afterwards.
    ///
    /// # Errors
    /// `nospace` while the quota is exceeded.
    pub async fn probe_write(&self, key: &str, deadline: Instant) -> Result<Revision> {
        let absent = Compare::create_revision(key, CompareOp::Equal, 0);
        let put = Txn::new().when([absent]).and_then([TxnOp::put(key, PROBE_VALUE, None)]);
        self.send_transaction(put, deadline).await?;

        let ours = Compare::value(key, CompareOp::Equal, PROBE_VALUE);
        let delete = Txn::new().when([ours]).and_then([TxnOp::delete(key, None)]);
        Ok(self.send_transaction(delete, deadline).await?.1)
    }

    /// Sends a transaction, and returns the response with the revision of the store.
    pub(super) async fn send_transaction(&self, txn: Txn, deadline: Instant) -> Result<(TxnResponse, Revision)> {
        let answer = self.node.send_txn(txn, deadline).await?;
        let revision = self.node.read_revision(answer.0.header)?;
        Ok((answer, revision))
    }
}

impl Node {
    async fn send_txn(&self, txn: Txn, deadline: Instant) -> Result<TxnResponse> {
        Ok(self.send_change("Txn", deadline, || async { self.client.kv_client().txn(txn.clone()).await }).await?)
    }

    async fn send_lease_revoke(&self, id: LeaseId, deadline: Instant) -> Result<Option<PbResponseHeader>> {
        let send = || async { self.client.lease_client().revoke(id.0.cast_signed()).await };
        Ok(self.send_change("LeaseRevoke", deadline, send).await?.0.header)
    }
}

// Calls that write keys. Each compares the keys with the state that the caller knows, in the same transaction.

/// Result of creating several keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CreatedKeys {
    /// All were created, at this revision.
    All(Revision),
    /// Some exist, so none was created. There is one entry for each key, in order: true if it exists.
    Existing(Vec<bool>),
    /// The range of the keys is not empty, so none was created.
    RangeInUse,
}

/// A write or a deletion of one key. Its `Debug` hides the value, which may be a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyEdit {
    pub key: Vec<u8>,
    /// None to delete the key.
    pub value: Option<Vec<u8>>,
    pub lease: Option<LeaseId>,
    /// The revision of the key's last change, or 0 if it does not exist.
    pub unchanged: Revision,
}

impl KeyEdit {
    fn to_operation(&self) -> TxnOp {
        let Some(value) = &self.value else { return TxnOp::delete(&self.key[..], None) };
        let options = self.lease.map(|lease| PutOptions::new().with_lease(lease.0.cast_signed()));
        TxnOp::put(&self.key[..], &value[..], options)
    }
}

impl std::fmt::Debug for KeyEdit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyEdit({})", String::from_utf8_lossy(&self.key))
    }
}

impl ClusterWriter<'_> {
    /// Applies edits that are sorted by key, if none of the keys has changed. Returns the revision, or nothing if one
    /// has. With `needs_empty_range`, the condition is that no key exists from the first to the last one, which a
    /// server checks faster.
    pub async fn edit_keys(
        &self,
        edits: &[KeyEdit],
        guards: &[KeyComparison],
        needs_empty_range: bool,
        deadline: Instant,
    ) -> Result<Option<Revision>> {
        let mut conditions = if needs_empty_range
            && let Some(first) = edits.first()
            && let Some(last) = edits.last()
        {
            let end = [&last.key[..], &[0]].concat();
            vec![Compare::create_revision(&first.key[..], CompareOp::Equal, 0).with_range(end)]
        } else {
            edits.iter().map(|edit| Compare::mod_revision(&edit.key[..], CompareOp::Equal, edit.unchanged.0)).collect()
        };
        conditions.extend(guards.iter().map(KeyComparison::to_compare));

        let operations: Vec<_> = edits.iter().map(KeyEdit::to_operation).collect();
        let txn = Txn::new().when(conditions).and_then(operations);
        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        Ok(answer.succeeded().then_some(revision))
    }

    /// Writes a key if it was last changed at the revision `unchanged`, or does not exist if that is 0. Returns the
    /// revision of the write, or nothing if the key was changed.
    pub async fn put_key(
        &self,
        key: &[u8],
        value: &[u8],
        lease: Option<LeaseId>,
        unchanged: Revision,
        deadline: Instant,
    ) -> Result<Option<Revision>> {
        let options = lease.map(|lease| PutOptions::new().with_lease(lease.0.cast_signed()));
        let txn = Txn::new()
            .when([Compare::mod_revision(key, CompareOp::Equal, unchanged.0)])
            .and_then([TxnOp::put(key, value, options)]);
        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        Ok(answer.succeeded().then_some(revision))
    }

    /// Deletes keys, each alone or up to the end of its range, if none of them was written after the revision `newest`.
    /// Returns their number and the revision of the deletion, or nothing if one was written.
    pub async fn delete_keys(
        &self,
        ranges: &[(Vec<u8>, Vec<u8>)],
        newest: Revision,
        deadline: Instant,
    ) -> Result<Option<(i64, Revision)>> {
        let mut conditions = Vec::with_capacity(ranges.len());
        let mut deletions = Vec::with_capacity(ranges.len());
        for (key, end) in ranges {
            let unwritten = Compare::mod_revision(&key[..], CompareOp::Less, newest.0.saturating_add(1));
            if end.is_empty() {
                conditions.push(unwritten);
                deletions.push(TxnOp::delete(&key[..], None));
            } else {
                conditions.push(unwritten.with_range(&end[..]));
                deletions.push(TxnOp::delete(&key[..], Some(DeleteOptions::new().with_range(&end[..]))));
            }
        }

        let txn = Txn::new().when(conditions).and_then(deletions);
        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        if !answer.succeeded() {
            return Ok(None);
        }

        let counts = answer.op_responses().into_iter().filter_map(|response| match response {
            TxnOpResponse::Delete(deleted) => Some(deleted.deleted()),
            _ => None,
        });
        let deleted = counts
            .reduce(i64::saturating_add)
            .ok_or_else(|| self.node.invalid_response("the number of deleted keys is missing"))?;
        Ok(Some((self.node.check_not_negative("number of deleted keys", deleted)?, revision)))
    }

    /// Creates keys with their values and leases, if none of them exists. With `needs_empty_range`, no other key may
    /// exist between them either: a server compares one range faster than each key, but it loads all keys in that
    /// range.
    pub async fn create_keys(
        &self,
        items: &[KeyValue],
        needs_empty_range: bool,
        deadline: Instant,
    ) -> Result<CreatedKeys> {
        let absent = |key: &[u8]| Compare::create_revision(key, CompareOp::Equal, 0);
        let count = |item: &KeyValue| TxnOp::get(item.key.as_slice(), Some(GetOptions::new().with_count_only()));
        let keys = || items.iter().map(|item| item.key.as_slice());
        let puts: Vec<_> = items.iter().map(build_put).collect();
        let txn = if needs_empty_range
            && let Some(first) = keys().min()
            && let Some(last) = keys().max()
        {
            let end = [last, &[0]].concat();
            Txn::new().when([absent(first).with_range(end)]).and_then(puts)
        } else {
            let conditions: Vec<_> = keys().map(absent).collect();
            let counts: Vec<_> = items.iter().map(count).collect();
            Txn::new().when(conditions).and_then(puts).or_else(counts)
        };

        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        if answer.succeeded() {
            return Ok(CreatedKeys::All(revision));
        }
        if needs_empty_range {
            return Ok(CreatedKeys::RangeInUse);
        }

        let existing = answer.op_responses().into_iter().map(|response| match response {
            TxnOpResponse::Get(found) => found.count() > 0,
            _ => false,
        });
        let existing: Vec<bool> = existing.collect();
        // Otherwise the caller would try the same keys endlessly.
        if existing.len() != items.len() || !existing.contains(&true) {
            return Err(self
                .node
                .invalid_response("the transaction to create the keys failed, although none of them exists")
                .into());
        }
        Ok(CreatedKeys::Existing(existing))
    }
}

fn build_put(item: &KeyValue) -> TxnOp {
    let options = item.lease.map(|lease| PutOptions::new().with_lease(lease.0.cast_signed()));
    TxnOp::put(item.key.as_slice(), item.value.as_slice(), options)
}

/// A change of users, roles or authentication. It never has a password, because it is stored in the journal.
///
/// A user without a password logs in with a certificate only. A grant replaces the access that the role has to the same
/// keys, and a revocation names exactly the keys of its grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum AccessChange {
    AddUser { user: String, no_password: bool },
    DeleteUser { user: String },
    SetUserPassword { user: String },
    GrantUserRole { user: String, role: String },
    RevokeUserRole { user: String, role: String },
    AddRole { role: String },
    DeleteRole { role: String },
    GrantPermission { role: String, access: KeyAccess, key: KeyBytes, range_end: KeyBytes },
    RevokePermission { role: String, key: KeyBytes, range_end: KeyBytes },
    EnableAuth,
    DisableAuth,
}

impl AccessChange {
    pub fn word(&self) -> &'static str {
        self.names().0
    }

    /// Returns the word of the action and the name of its RPC.
    fn names(&self) -> (&'static str, &'static str) {
        match self {
            AccessChange::AddUser { .. } => ("add_user", "UserAdd"),
            AccessChange::DeleteUser { .. } => ("delete_user", "UserDelete"),
            AccessChange::SetUserPassword { .. } => ("set_user_password", "UserChangePassword"),
            AccessChange::GrantUserRole { .. } => ("grant_user_role", "UserGrantRole"),
            AccessChange::RevokeUserRole { .. } => ("revoke_user_role", "UserRevokeRole"),
            AccessChange::AddRole { .. } => ("add_role", "RoleAdd"),
            AccessChange::DeleteRole { .. } => ("delete_role", "RoleDelete"),
            AccessChange::GrantPermission { .. } => ("grant_permission", "RoleGrantPermission"),
            AccessChange::RevokePermission { .. } => ("revoke_permission", "RoleRevokePermission"),
            AccessChange::EnableAuth => ("enable_auth", "AuthEnable"),
            AccessChange::DisableAuth => ("disable_auth", "AuthDisable"),
        }
    }

    /// Returns the user or role that changes.
    pub fn target_name(&self) -> &str {
        match self {
            AccessChange::AddUser { user, .. }
            | AccessChange::DeleteUser { user }
            | AccessChange::SetUserPassword { user }
            | AccessChange::GrantUserRole { user, .. }
            | AccessChange::RevokeUserRole { user, .. } => user,
            AccessChange::AddRole { role }
            | AccessChange::DeleteRole { role }
            | AccessChange::GrantPermission { role, .. }
            | AccessChange::RevokePermission { role, .. } => role,
            AccessChange::EnableAuth | AccessChange::DisableAuth => "",
        }
    }

    async fn send_with(&self, mut auth: AuthClient, password: &str) -> Result<Option<PbResponseHeader>, EtcdError> {
        Ok(match self {
            AccessChange::AddUser { user, no_password } => {
                let options = if *no_password { UserAddOptions::new().with_no_pwd() } else { UserAddOptions::new() };
                auth.user_add(user, password, Some(options)).await?.0.header
            }
            AccessChange::DeleteUser { user } => auth.user_delete(user).await?.0.header,
            AccessChange::SetUserPassword { user } => auth.user_change_password(user, password).await?.0.header,
            AccessChange::GrantUserRole { user, role } => auth.user_grant_role(user, role).await?.0.header,
            AccessChange::RevokeUserRole { user, role } => auth.user_revoke_role(user, role).await?.0.header,
            AccessChange::AddRole { role } => auth.role_add(role).await?.0.header,
            AccessChange::DeleteRole { role } => auth.role_delete(role).await?.0.header,
            AccessChange::GrantPermission { role, access, key, range_end } => {
                let kind = match access {
                    KeyAccess::Read => PermissionType::Read,
                    KeyAccess::Write => PermissionType::Write,
                    KeyAccess::ReadWrite => PermissionType::Readwrite,
                };
                let permission = Permission::new(kind, key.0.clone()).with_range_end(range_end.0.clone());
                auth.role_grant_permission(role, permission).await?.0.header
            }
            AccessChange::RevokePermission { role, key, range_end } => {
                let options = RoleRevokePermissionOptions::new().with_range_end(range_end.0.clone());
                auth.role_revoke_permission(role, key.0.clone(), Some(options)).await?.0.header
            }
            AccessChange::EnableAuth => auth.auth_enable().await?.0.header,
            AccessChange::DisableAuth => auth.auth_disable().await?.0.header,
        })
    }
}

impl ClusterWriter<'_> {
    /// Changes users, roles or authentication. Only a new or changed user with a password needs `password`.
    pub async fn change_access(
        &self,
        change: &AccessChange,
        password: Option<&SecretText>,
        deadline: Instant,
    ) -> Result<()> {
        let needs_password =
            matches!(change, AccessChange::AddUser { no_password: false, .. } | AccessChange::SetUserPassword { .. });
        let password = if needs_password {
            password.ok_or_else(|| Error::internal("the change has no password"))?.expose_secret()
        } else {
            ""
        };

        let send = || change.send_with(self.node.client.auth_client(), password);
        let header = self.node.send_change(change.names().1, deadline, send).await?;
        Ok(self.node.check_header(header).map(drop)?)
    }

    pub async fn grant_lease(&self, id: LeaseId, ttl: Duration, deadline: Instant) -> Result<()> {
        LeaseLock { node: self.node }.grant_lease_with_id(id, ttl, deadline).await.map(drop)
    }

    /// Restarts the time to live of a lease.
    pub async fn renew_lease(&self, id: LeaseId, deadline: Instant) -> Result<()> {
        LeaseLock { node: self.node }.renew_lease(id, deadline).await
    }

    /// Revokes a lease, which deletes all keys that are attached to it.
    ///
    /// # Errors
    /// `lease_not_found` if the lease does not exist.
    pub async fn revoke_lease(&self, id: LeaseId, deadline: Instant) -> Result<()> {
        Ok(self.node.check_header(self.node.send_lease_revoke(id, deadline).await?).map(drop)?)
    }
}

// Lock on a key with a lease. It is held as long as the lease is kept alive.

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
        self.grant_lease_with_id(LeaseId(0), ttl, deadline).await
    }

    /// Grants a lease with an ID, or with any for 0.
    ///
    /// # Errors
    /// The server refused, its response was lost, or the lease exists.
    pub async fn grant_lease_with_id(&self, id: LeaseId, ttl: Duration, deadline: Instant) -> Result<LeaseId> {
        let ttl = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let options = || Some(LeaseGrantOptions::new().with_id(id.0.cast_signed()));
        let send = || async { self.node.client.lease_client().grant(ttl, options()).await };
        let answer = self.node.send_change("LeaseGrant", deadline, send).await?.0;
        self.node.check_header(answer.header)?;
        Ok(LeaseId(answer.id.cast_unsigned()))
    }

    /// Takes the lock by writing its key with a lease. Returns the holder if the key exists already.
    pub async fn try_acquire(
        &self,
        key: &str,
        value: &[u8],
        lease: LeaseId,
        deadline: Instant,
    ) -> Result<Option<LeaseLockHolder>> {
        let options = PutOptions::new().with_lease(lease.0.cast_signed());
        let txn = Txn::new()
            .when([Compare::create_revision(key, CompareOp::Equal, 0)])
            .and_then([TxnOp::put(key, value, Some(options))])
            .or_else([TxnOp::get(key, None)]);
        let answer = self.node.send_txn(txn, deadline).await?;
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
    pub async fn delete_stale_lock(&self, key: &str, holder: &LeaseLockHolder, deadline: Instant) -> Result<()> {
        let txn = Txn::new()
            .when([Compare::mod_revision(key, CompareOp::Equal, holder.revision.0)])
            .and_then([TxnOp::delete(key, None)]);
        self.node.send_txn(txn, deadline).await.map(drop)
    }

    /// Sends a write whose condition is never true. It goes through raft, and changes no key and no revision.
    pub async fn append_entry(&self, key: &str, deadline: Instant) -> Result<()> {
        self.delete_stale_lock(key, &LeaseLockHolder { value: Vec::new(), revision: Revision(-1) }, deadline).await
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// The lease has expired, or there was no response.
    pub async fn renew_lease(&self, lease: LeaseId, deadline: Instant) -> Result<()> {
        let send = || async {
            let (mut keeper, mut answers) = self.node.client.lease_client().keep_alive(lease.0.cast_signed()).await?;
            keeper.keep_alive().await?;
            answers.message().await
        };
        let answer = self.node.send_read("LeaseKeepAlive", deadline, send).await?;
        match answer {
            Some(answer) if answer.ttl() > 0 => Ok(()),
            _ => Err(self.node.invalid_response("the lease has expired").into()),
        }
    }

    /// Revokes a lease and releases its lock.
    pub async fn revoke_lease(&self, lease: LeaseId, deadline: Instant) -> Result<()> {
        self.node.send_lease_revoke(lease, deadline).await.map(drop)
    }
}

// Unguarded calls for test clusters. Only `sandbox` may use them.

/// Calls to a [`Node`] of a sandbox.
pub struct SandboxClient<'a> {
    pub(super) node: &'a Node,
}

impl SandboxClient<'_> {
    pub async fn put_key(&self, key: &str, value: &str, deadline: Instant) -> Result<()> {
        let send = || async { self.node.client.kv_client().put(key, value, None).await };
        let answer = self.node.send_change("Put", deadline, send).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }

    /// Creates a user with the role root, and enables authentication.
    pub async fn enable_auth(&self, user: &str, password: &str, deadline: Instant) -> Result<()> {
        let auth = || self.node.client.auth_client();
        self.node.send_change("UserAdd", deadline, || async { auth().user_add(user, password, None).await }).await?;
        // The role root always exists and has all permissions.
        let grant = || async { auth().user_grant_role(user, "root").await };
        self.node.send_change("UserGrantRole", deadline, grant).await?;
        self.node.send_change("AuthEnable", deadline, || async { auth().auth_enable().await }).await?;
        Ok(())
    }
}
