//! Users with access to only some keys: what their permissions cover, why a request was denied, and fallbacks for the
//! calls that some releases restrict to root.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::try_join_all;

use super::Cluster;
use super::keys::{NO_RANGE_END, prefix_end};
use super::node::Node;
use super::node::ReadConsistency;
use super::node::StatusResponse;
use crate::codes;
use crate::endpoint::Endpoint;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::format::schema::{KeyAccess, PermissionRecord, RoleRecord};
use crate::id::{ClusterId, LeaseId, MemberId, Revision};
use crate::member::{ClusterMembership, Member};
use crate::profile::Profile;
use crate::units::{printable_text, quote_argument};

/// Converts a `permission_denied` error into `None`.
pub fn ignore_denial<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Err(error) if error.code() == codes::PERMISSION_DENIED => Ok(None),
        answer => answer.map(Some),
    }
}

/// Returns the common name of the client certificate, if a server would take it for the user.
pub fn find_certificate_user(profile: &Profile) -> Option<String> {
    if profile.user.is_some() || profile.token.is_some() || !profile.endpoints.iter().any(Endpoint::uses_tls) {
        return None;
    }
    profile.tls.read_own_certificates().first()?.common_name()
}

/// Returns whether permissions together give an access to a key, or to all keys from it up to `end`.
pub fn covers_range(permissions: &[&PermissionRecord], access: KeyAccess, key: &[u8], end: &[u8]) -> bool {
    if access == KeyAccess::ReadWrite {
        return [KeyAccess::Read, KeyAccess::Write].into_iter().all(|part| covers_range(permissions, part, key, end));
    }

    let exclusive_end = |key: &[u8], end: &[u8]| if end.is_empty() { [key, &[0]].concat() } else { end.to_vec() };
    let mut fitting: Vec<_> =
        permissions.iter().filter(|permission| [access, KeyAccess::ReadWrite].contains(&permission.access)).collect();
    fitting.sort_by_key(|permission| &permission.key);

    let mut reached = key.max(&[0]).to_vec();
    for permission in fitting {
        if permission.key > reached {
            break;
        }
        if permission.range_end == NO_RANGE_END {
            return true;
        }
        reached = reached.max(exclusive_end(&permission.key, &permission.range_end));
    }
    end != NO_RANGE_END && reached >= exclusive_end(key, end)
}

impl Cluster {
    /// Returns the status of a member. 3.4.42 and later, 3.5.28 to 3.5.31 and 3.6.9 to 3.6.11 give it only to root. A
    /// client [for keys](Self::for_keys) then gets the IDs, the term and the revision.
    pub async fn ask_status(&self, node: &Node, deadline: Instant) -> Result<StatusResponse> {
        match node.member_status(deadline).await {
            Err(error) if self.is_for_keys && error.code() == codes::PERMISSION_DENIED => {
                node.read_bare_status(deadline).await
            }
            answer => answer,
        }
    }

    /// Returns the member list of a member. The first of those releases restrict it to root too. A client for keys then
    /// knows only the member that responds, whose linearizable read proves a quorum.
    pub(super) async fn ask_members(
        &self,
        node: Arc<Node>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ClusterMembership> {
        match node.list_members(consistency, deadline).await {
            Err(error) if self.is_for_keys && error.code() == codes::PERMISSION_DENIED => {}
            answer => return answer,
        }

        node.probe_read(consistency, deadline).await?;
        let StatusResponse { cluster_id, member_id: id, .. } = node.read_bare_status(deadline).await?;
        let client_urls = vec![node.endpoint().to_string()];
        let member = Member { id, name: id.to_string(), peer_urls: Vec::new(), client_urls, is_learner: false };
        Ok(ClusterMembership {
            cluster_id,
            members: vec![member],
            linearizable: consistency == ReadConsistency::Linearizable,
        })
    }
}

impl Node {
    /// Reads the status fields that the header of any response contains. Every user may ask for a lease that does not
    /// exist.
    async fn read_bare_status(&self, deadline: Instant) -> Result<StatusResponse> {
        let header = self.check_header(self.ask_lease(LeaseId(0), false, deadline).await?.header)?;
        Ok(StatusResponse {
            member_id: MemberId(header.member_id),
            // A leader has responded, but the header does not name it. No member has this ID.
            leader: Some(MemberId(0)),
            raft_term: self.to_signed("raft term", header.raft_term)?,
            revision: Revision(self.check_not_negative("revision", header.revision)?),
            ..StatusResponse::bare(ClusterId(header.cluster_id))
        })
    }

    /// Names the user, its roles and the missing permission, if that is the reason for an error.
    pub async fn explain_denial(&self, error: Error, access: KeyAccess, key: &[u8], end: &[u8]) -> Error {
        if error.code() != codes::PERMISSION_DENIED {
            return error;
        }

        let Some((user, roles)) = Box::pin(self.read_own_roles()).await else { return error };
        let permissions: Vec<_> = roles.iter().flat_map(|role| &role.permissions).collect();
        if covers_range(&permissions, access, key, end) {
            return error;
        }

        let verb = if covers_range(&permissions, KeyAccess::Read, key, end) { "write" } else { "read" };
        // A grant replaces the access to exactly the same keys.
        let replaces = permissions.iter().any(|permission| permission.covers_exactly(key, end));
        let access = if replaces { KeyAccess::ReadWrite } else { access };
        let roles = roles.iter().map(|role| role.name.clone()).collect();
        Error::from(KeysDenied { user, roles, verb, access, keys: format_range(key, end) }).at_endpoint(self.endpoint())
    }

    /// Returns the permissions of the user, if they are known to limit its access.
    pub async fn read_own_permissions(&self, deadline: Instant) -> Option<Vec<PermissionRecord>> {
        let (_, roles) = self.read_own_roles().await?;
        let is_enabled = ignore_denial(self.is_auth_enabled(deadline).await).ok()?.unwrap_or(true);
        if !is_enabled || roles.iter().any(|role| role.name == "root") {
            return None;
        }
        Some(roles.into_iter().flat_map(|role| role.permissions).collect())
    }

    /// Every user may read its own roles.
    async fn read_own_roles(&self) -> Option<(String, Vec<RoleRecord>)> {
        let cluster = self.cluster.upgrade()?;
        let profile = &cluster.profile;
        let deadline = Instant::now() + cluster.profile.limits.for_request();
        let user = match &profile.user {
            Some(user) => user.name.clone(),
            None => find_certificate_user(profile)?,
        };

        let names = self.user_roles(&user, deadline).await.ok()?;
        let roles = try_join_all(names.iter().map(|name| self.role_permissions(name, deadline))).await.ok()?;
        Some((user, roles))
    }
}

/// Returns keys in words, and as arguments of `role grant`.
fn format_range(key: &[u8], end: &[u8]) -> (String, String) {
    let quote =
        |key| printable_text(key).filter(|text| !text.contains('`')).map_or_else(|| "KEY".to_owned(), quote_argument);
    let first = quote(key);
    match (key, end) {
        ([] | [0], [0]) => ("all keys".to_owned(), "--all".to_owned()),
        (_, []) => (first.clone(), first),
        (_, [0]) => (format!("all keys starting from {first}"), format!("--from {first}")),
        _ if prefix_end(key) == end => (format!("all keys with the prefix {first}"), format!("--prefix {first}")),
        _ => (format!("all keys from {first} up to {}", quote(end)), format!("{first} --range-end {}", quote(end))),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("permission denied: the user {user} ({}) may not {verb} {}", self.list_roles(), keys.0)]
#[info(code = "permission_denied", sent = SendState::Answered)]
#[help(self.suggest_grant())]
struct KeysDenied {
    user: String,
    roles: Vec<String>,
    verb: &'static str,
    access: KeyAccess,
    keys: (String, String),
}

impl KeysDenied {
    fn list_roles(&self) -> String {
        match self.roles.as_slice() {
            [] => "no role".to_owned(),
            [role] => format!("role {role}"),
            roles => format!("roles {}", roles.join(", ")),
        }
    }

    fn suggest_grant(&self) -> String {
        let user = quote_argument(&self.user);
        let access = self.access;
        let keys = &self.keys.1;
        match self.roles.first().map(|role| quote_argument(role)) {
            Some(role) => format!(
                "as root, run `role grant {role} --access {access} {keys}`; the permission applies to all users with that role"
            ),
            None => format!(
                "as root, run `role add {user}`, `role grant {user} --access {access} {keys}` and `user grant {user} {user}`"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_cover_a_range_together() {
        use KeyAccess::{Read, ReadWrite, Write};
        let all = [(Read, "c", "e"), (ReadWrite, "a", "c"), (Write, "c", ""), (Read, "x", "\0")]
            .map(|(access, key, end)| PermissionRecord { access, key: key.into(), range_end: end.into() });
        let covers =
            |(access, key, end): (_, &str, &str)| covers_range(&all.each_ref(), access, key.as_bytes(), end.as_bytes());
        assert_eq!([(Read, "a", "e"), (ReadWrite, "c", ""), (Read, "y", "\0")].map(covers), [true; 3]);
        assert_eq!(
            [(Read, "e", ""), (ReadWrite, "a", "d"), (Read, "a", "\0"), (Read, "", "\0")].map(covers),
            [false; 4]
        );
    }
}
