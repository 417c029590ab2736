//! Read-only calls for users, roles and leases.

use std::time::Instant;

use etcd_client::proto::{PbAuthRoleGetResponse, PbLeaseLeasesResponse, PbLeaseTimeToLiveResponse};

use super::call::CallKind;
use super::node::Node;
use super::range::LARGEST_ANSWER;
use super::raw::{self, LeaseLeasesRequest, LeaseTimeToLiveRequest, RoleGetRequest};
use crate::error::Result;
use crate::format::schema::{KeyAccess, PermissionRecord, RoleRecord};
use crate::id::LeaseId;

/// Lease that has not expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveLease {
    /// Lease ID.
    pub id: LeaseId,
    /// Granted TTL in seconds.
    pub granted: i64,
    /// Remaining TTL in seconds.
    pub remaining: i64,
    /// Number of attached keys.
    pub keys: u64,
}

impl Node {
    /// Returns the IDs of all leases.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn lease_ids(&self, deadline: Instant) -> Result<Vec<LeaseId>> {
        // etcd-client limits its own call, here and below, to responses of 4 MiB.
        let ask = || {
            let path = "/etcdserverpb.Lease/LeaseLeases";
            raw::call_unary_with_limit(LARGEST_ANSWER, self.channel_service(), path, LeaseLeasesRequest {})
        };
        let answer: PbLeaseLeasesResponse = self.call("LeaseLeases", CallKind::Read, deadline, ask).await?;
        Ok(answer.leases.iter().map(|lease| LeaseId(lease.id.cast_unsigned())).collect())
    }

    /// Returns a lease with its remaining TTL, or `None` if it has expired. The leader answers.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn lease_status(&self, id: LeaseId, deadline: Instant) -> Result<Option<LiveLease>> {
        let answer = self.ask_lease(id, true, deadline).await?;
        let (granted, remaining, keys) = (answer.granted_ttl, answer.ttl, answer.keys.len() as u64);
        // etcd reports a TTL of -1 for a lease that does not exist.
        Ok((remaining >= 0).then_some(LiveLease { id, granted, remaining, keys }))
    }

    /// Returns the keys that are attached to a lease, or `None` if it does not exist.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn lease_keys(&self, id: LeaseId, deadline: Instant) -> Result<Option<Vec<Vec<u8>>>> {
        let answer = self.ask_lease(id, true, deadline).await?;
        Ok((answer.ttl >= 0).then_some(answer.keys))
    }

    /// Returns whether a lease exists. This needs no permission for its keys.
    pub async fn has_lease(&self, id: LeaseId, deadline: Instant) -> Result<bool> {
        Ok(self.ask_lease(id, false, deadline).await?.ttl >= 0)
    }

    pub(super) async fn ask_lease(
        &self,
        id: LeaseId,
        keys: bool,
        deadline: Instant,
    ) -> Result<PbLeaseTimeToLiveResponse> {
        let ask = || {
            let request = LeaseTimeToLiveRequest { id: id.0.cast_signed(), keys };
            raw::call_unary_with_limit(
                LARGEST_ANSWER,
                self.channel_service(),
                "/etcdserverpb.Lease/LeaseTimeToLive",
                request,
            )
        };
        Ok(self.call("LeaseTimeToLive", CallKind::Read, deadline, ask).await?)
    }

    /// Returns the names of all users.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn user_names(&self, deadline: Instant) -> Result<Vec<String>> {
        let ask = || {
            let mut auth = self.client.auth_client();
            async move { auth.user_list().await }
        };
        Ok(self.call("UserList", CallKind::Read, deadline, ask).await?.users().to_vec())
    }

    /// Returns the roles of a user.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn user_roles(&self, user: &str, deadline: Instant) -> Result<Vec<String>> {
        let ask = || {
            let mut auth = self.client.auth_client();
            async move { auth.user_get(user).await }
        };
        Ok(self.call("UserGet", CallKind::Read, deadline, ask).await?.roles().to_vec())
    }

    /// Returns the names of all roles.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn role_names(&self, deadline: Instant) -> Result<Vec<String>> {
        let ask = || {
            let mut auth = self.client.auth_client();
            async move { auth.role_list().await }
        };
        Ok(self.call("RoleList", CallKind::Read, deadline, ask).await?.roles().to_vec())
    }

    /// Returns the permissions of a role.
    ///
    /// # Errors
    /// The call failed, or the response has an unknown permission type.
    pub async fn role_permissions(&self, name: &str, deadline: Instant) -> Result<RoleRecord> {
        // etcd-client's own call casts unchecked numbers into an enum.
        let ask = || {
            let request = RoleGetRequest { role: name.to_owned() };
            raw::call_unary(self.channel_service(), "/etcdserverpb.Auth/RoleGet", request)
        };
        let answer: PbAuthRoleGetResponse = self.call("RoleGet", CallKind::Read, deadline, ask).await?;
        let mut role = RoleRecord { name: name.to_owned(), permissions: Vec::new() };
        for permission in answer.perm {
            let access = u64::try_from(permission.perm_type).ok().and_then(KeyAccess::from_number);
            let access = access
                .ok_or_else(|| self.invalid_response(format!("unknown permission type {}", permission.perm_type)))?;
            role.permissions.push(PermissionRecord { access, key: permission.key, range_end: permission.range_end });
        }
        Ok(role)
    }
}
