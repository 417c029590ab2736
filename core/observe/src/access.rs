//! The users and roles of a cluster as data, and the effect of a change on them.

use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::error::{Error, ErrorInfo, Result, SendState, find_similar_name};
use etcdsh_base::units::quote_argument;
use etcdsh_client::rpc::AccessChange;
use etcdsh_storage::format::schema::PermissionRecord;

use crate::view::ClusterView;

/// The users and roles of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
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
    pub certificate: Option<String>,
    /// The storage prefixes of Kubernetes, if the change can take access away.
    pub kubernetes: BTreeSet<Vec<u8>>,
    /// The result of checking the caller's password, or what a predicted step that sets it implies.
    #[serde(skip)]
    pub login: Option<LoginCheck>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginCheck {
    Accepted,
    WrongPassword,
    /// The user has no password.
    NoPassword,
    /// The password could not be checked.
    Unknown(String),
}

/// The user and the role that etcd requires before authentication can be enabled.
pub const ROOT: &str = "root";

impl ClusterView {
    /// Returns the users and roles that were observed for the plan.
    pub fn require_access_view(&self) -> Result<&AccessView> {
        self.inputs.access.as_ref().ok_or_else(|| Error::internal("the users and roles were not observed"))
    }
}

impl AccessView {
    /// Returns whether a user has a role.
    pub fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|roles| roles.iter().any(|known| known == role))
    }

    /// Checks that a user exists.
    pub fn check_user(&self, user: &str) -> Result<()> {
        check_known("user", user, self.users.keys())
    }

    /// Checks that a role exists. The root role always does, even if it is not stored.
    pub fn check_role(&self, role: &str) -> Result<()> {
        if role == ROOT { Ok(()) } else { check_known("role", role, self.roles.keys()) }
    }

    /// Returns whether etcd would enable authentication: it is disabled, and the root user has the root role.
    pub fn is_ready_for_auth(&self) -> bool {
        !self.auth_enabled && self.has_role(ROOT, ROOT)
    }

    /// Returns the users that have a role.
    pub fn list_users_with(&self, role: &str) -> Vec<&str> {
        self.users.keys().map(String::as_str).filter(|user| self.has_role(user, role)).collect()
    }

    /// Returns why a change has nothing to do, if so.
    pub fn find_reason_to_skip(&self, change: &AccessChange) -> Option<String> {
        let find_permission = |role: &str, key: &[u8], end: &[u8]| {
            self.roles.get(role).and_then(|permissions| permissions.iter().find(|known| known.covers_exactly(key, end)))
        };

        let reason = match change {
            AccessChange::AddUser { user, .. } if self.users.contains_key(user) => {
                "the user already exists; the password was not changed"
            }
            AccessChange::DeleteUser { user } if !self.users.contains_key(user) => "the user does not exist",
            AccessChange::GrantUserRole { user, role } if self.has_role(user, role) => "the user already has the role",
            AccessChange::RevokeUserRole { user, role } if !self.has_role(user, role) => {
                "the user does not have the role"
            }
            AccessChange::AddRole { role } if self.roles.contains_key(role) => "the role already exists",
            AccessChange::DeleteRole { role } if !self.roles.contains_key(role) => "the role does not exist",
            // etcd does not show the permissions of this role.
            AccessChange::GrantPermission { role, .. } if role == "root" && self.roles.contains_key(role) => {
                "the role root has full access"
            }
            AccessChange::GrantPermission { role, access, key, range_end }
                if find_permission(role, &key.0, &range_end.0).is_some_and(|known| known.access == *access) =>
            {
                "the role already has the permission"
            }
            AccessChange::RevokePermission { role, key, range_end }
                if find_permission(role, &key.0, &range_end.0).is_none() =>
            {
                "the role does not have the permission"
            }
            AccessChange::EnableAuth if self.auth_enabled => "authentication is already enabled",
            AccessChange::DisableAuth if !self.auth_enabled => "authentication is already disabled",
            _ => return None,
        };
        Some(reason.to_owned())
    }

    /// Applies a change, as etcd does.
    pub fn apply(&mut self, change: &AccessChange) {
        match change {
            AccessChange::AddUser { user, no_password } => {
                if self.caller.as_ref() == Some(user) && !self.users.contains_key(user) {
                    self.login = Some(if *no_password { LoginCheck::NoPassword } else { LoginCheck::Accepted });
                }
                self.users.entry(user.clone()).or_default();
            }
            AccessChange::DeleteUser { user } => {
                self.users.remove(user);
            }
            AccessChange::SetUserPassword { user } => {
                if self.caller.as_ref() == Some(user) {
                    self.login.get_or_insert(LoginCheck::Accepted);
                }
            }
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
            AccessChange::AddRole { role } => {
                self.roles.entry(role.clone()).or_default();
            }
            AccessChange::DeleteRole { role } => {
                self.roles.remove(role);
                for roles in self.users.values_mut() {
                    roles.retain(|known| known != role);
                }
            }
            AccessChange::GrantPermission { role, access, key, range_end } => {
                if let Some(permissions) = self.roles.get_mut(role) {
                    permissions.retain(|known| !known.covers_exactly(&key.0, &range_end.0));
                    let key = key.0.clone();
                    let range_end = range_end.0.clone();
                    permissions.push(PermissionRecord { access: *access, key, range_end });
                }
            }
            AccessChange::RevokePermission { role, key, range_end } => {
                if let Some(permissions) = self.roles.get_mut(role) {
                    permissions.retain(|known| !known.covers_exactly(&key.0, &range_end.0));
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

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("there is no {kind} named {name:?}")]
#[info(
    code = if self.is_user() { "user_not_found" } else { "role_not_found" },
    argument = if self.is_user() { "name" } else { "role" }, sent = SendState::Never
)]
#[help(if let Some(near) = suggestion, "did you mean {near}?")]
#[help(if self.is_user(), "run `user list` to see all users, or `user add {}` to add this user", quote_argument(name))]
#[help("run `role list` to see all roles, or `role add {}` to add this role", quote_argument(name))]
struct UnknownName {
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) suggestion: Option<String>,
}

impl UnknownName {
    fn is_user(&self) -> bool {
        self.kind == "user"
    }
}
