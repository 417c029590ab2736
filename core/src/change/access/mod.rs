//! Users, roles, authentication and leases as a change sees them. All of it is pure, except `observe` and `login`.

pub(crate) mod error;
pub(crate) mod guard;
pub(crate) mod lease;
pub(crate) mod login;
pub(crate) mod new_password;
pub(crate) mod observe;

use std::collections::{BTreeMap, BTreeSet};

use crate::change::view::ClusterView;
use crate::error::{Error, Result, find_similar_name};
use crate::format::schema::PermissionRecord;
use crate::rpc::AccessChange;
use error::UnknownName;
use login::LoginCheck;

/// The user and the role that etcd requires before authentication can be enabled.
pub(crate) const ROOT: &str = "root";

/// The users and roles of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessView {
    /// Set if authentication is enabled.
    pub auth_enabled: bool,
    /// The roles of each user.
    pub users: BTreeMap<String, Vec<String>>,
    /// The permissions of each role.
    pub roles: BTreeMap<String, Vec<PermissionRecord>>,
    /// The user of this connection.
    pub caller: Option<String>,
    /// The common name of this connection's certificate, if it has no user.
    pub(crate) certificate: Option<String>,
    /// The storage prefixes of Kubernetes, if the change can take access away.
    pub(crate) kubernetes: BTreeSet<Vec<u8>>,
    /// Whether the caller could log in, if that was checked.
    pub(crate) login: Option<LoginCheck>,
}

impl ClusterView {
    /// Returns the users and roles, which a change of them has observed.
    pub(crate) fn require_access_view(&self) -> Result<&AccessView> {
        self.inputs.access.as_ref().ok_or_else(|| Error::internal("the users and roles were not observed"))
    }
}

impl AccessView {
    /// Returns whether a user has a role.
    pub(crate) fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|roles| roles.iter().any(|known| known == role))
    }

    /// Checks that a user exists.
    pub(crate) fn check_user(&self, user: &str) -> Result<()> {
        check_known("user", user, self.users.keys())
    }

    /// Checks that a role exists. The role root always does, even if it is not stored.
    pub(crate) fn check_role(&self, role: &str) -> Result<()> {
        if role == ROOT { Ok(()) } else { check_known("role", role, self.roles.keys()) }
    }

    /// Returns whether etcd would enable authentication: it is disabled, and the user root has the role root.
    pub(crate) fn is_ready_for_auth(&self) -> bool {
        !self.auth_enabled && self.has_role(ROOT, ROOT)
    }

    /// Returns the users that have a role.
    pub(crate) fn list_users_with(&self, role: &str) -> Vec<&str> {
        self.users.keys().map(String::as_str).filter(|user| self.has_role(user, role)).collect()
    }

    /// Returns why a change has nothing to do, if so.
    pub(crate) fn find_reason_to_skip(&self, change: &AccessChange) -> Option<String> {
        let permission = |role: &str, key: &[u8], end: &[u8]| {
            self.roles.get(role).and_then(|all| all.iter().find(|known| known.covers_exactly(key, end)))
        };
        let reason = match change {
            AccessChange::AddUser { user, .. } if self.users.contains_key(user) => {
                "it already exists; its password was not changed"
            }
            AccessChange::DeleteUser { user } if !self.users.contains_key(user) => "it does not exist",
            AccessChange::GrantUserRole { user, role } if self.has_role(user, role) => "it already has the role",
            AccessChange::RevokeUserRole { user, role } if !self.has_role(user, role) => "it does not have the role",
            AccessChange::AddRole { role } if self.roles.contains_key(role) => "it already exists",
            AccessChange::DeleteRole { role } if !self.roles.contains_key(role) => "it does not exist",
            AccessChange::GrantPermission { role, access, key, range_end }
                if permission(role, &key.0, &range_end.0).is_some_and(|known| known.access == *access) =>
            {
                "it already has the permission"
            }
            AccessChange::RevokePermission { role, key, range_end }
                if permission(role, &key.0, &range_end.0).is_none() =>
            {
                "it does not have the permission"
            }
            AccessChange::EnableAuth if self.auth_enabled => "authentication is already enabled",
            AccessChange::DisableAuth if !self.auth_enabled => "authentication is already disabled",
            _ => return None,
        };
        Some(reason.to_owned())
    }

    /// Applies a change, as etcd does.
    pub(crate) fn apply(&mut self, change: &AccessChange) {
        match change {
            AccessChange::AddUser { user, .. } => drop(self.users.entry(user.clone()).or_default()),
            AccessChange::DeleteUser { user } => drop(self.users.remove(user)),
            AccessChange::SetUserPassword { .. } => {}
            AccessChange::GrantUserRole { user, role } => {
                if let Some(roles) = self.users.get_mut(user) {
                    roles.push(role.clone());
                    roles.sort();
                    roles.dedup();
                }
            }
            AccessChange::RevokeUserRole { user, role } => {
                self.users.entry(user.clone()).and_modify(|roles| roles.retain(|known| known != role));
            }
            AccessChange::AddRole { role } => drop(self.roles.entry(role.clone()).or_default()),
            AccessChange::DeleteRole { role } => {
                self.roles.remove(role);
                self.users.values_mut().for_each(|roles| roles.retain(|known| known != role));
            }
            AccessChange::GrantPermission { role, access, key, range_end } => {
                if let Some(all) = self.roles.get_mut(role) {
                    all.retain(|known| !known.covers_exactly(&key.0, &range_end.0));
                    let (key, range_end) = (key.0.clone(), range_end.0.clone());
                    all.push(PermissionRecord { access: *access, key, range_end });
                }
            }
            AccessChange::RevokePermission { role, key, range_end } => {
                if let Some(all) = self.roles.get_mut(role) {
                    all.retain(|known| !known.covers_exactly(&key.0, &range_end.0));
                }
            }
            AccessChange::EnableAuth => self.auth_enabled = true,
            AccessChange::DisableAuth => self.auth_enabled = false,
        }
    }
}

fn check_known<'n>(kind: &'static str, name: &str, mut known: impl Iterator<Item = &'n String> + Clone) -> Result<()> {
    if known.clone().any(|known| known == name) {
        return Ok(());
    }
    let names: Vec<&str> = known.by_ref().map(String::as_str).collect();
    Err(UnknownName { kind, name: name.to_owned(), suggestion: find_similar_name(name, &names) }.into())
}
