//! Calls that change users, roles, authentication and leases.

use std::time::Instant;

use etcd_client::proto::PbResponseHeader;
use etcd_client::{
    AuthClient, Error as EtcdError, Permission, PermissionType, RoleRevokePermissionOptions, UserAddOptions,
};
use serde::{Deserialize, Serialize};

use super::call::CallKind;
use super::writer::ClusterWriter;
use crate::error::{Error, Result};
use crate::format::schema::KeyAccess;
use crate::id::LeaseId;
use crate::profile::SecretText;
use crate::units::KeyBytes;

/// A change of users, roles or authentication. It never has a password, because it is stored in the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum AccessChange {
    /// Add a user.
    AddUser {
        /// Name of the user.
        user: String,
        /// True if the user logs in with a certificate only.
        no_password: bool,
    },
    /// Delete a user.
    DeleteUser {
        /// Name of the user.
        user: String,
    },
    /// Set the password of a user.
    SetUserPassword {
        /// Name of the user.
        user: String,
    },
    /// Grant a role to a user.
    GrantUserRole {
        /// Name of the user.
        user: String,
        /// Name of the role.
        role: String,
    },
    /// Revoke a role from a user.
    RevokeUserRole {
        /// Name of the user.
        user: String,
        /// Name of the role.
        role: String,
    },
    /// Add a role.
    AddRole {
        /// Name of the role.
        role: String,
    },
    /// Delete a role, also from all users that have it.
    DeleteRole {
        /// Name of the role.
        role: String,
    },
    /// Grant a permission to a role. It replaces the access that the role has to the same keys.
    GrantPermission {
        /// Name of the role.
        role: String,
        /// Access to the keys.
        access: KeyAccess,
        /// Key, or first key of a range.
        key: KeyBytes,
        /// End of the range, as in [`PermissionRecord`].
        range_end: KeyBytes,
    },
    /// Revoke the permission for exactly these keys from a role.
    RevokePermission {
        /// Name of the role.
        role: String,
        /// Key, or first key of a range.
        key: KeyBytes,
        /// End of the range, as in [`PermissionRecord`].
        range_end: KeyBytes,
    },
    /// Enable authentication.
    EnableAuth,
    /// Disable authentication.
    DisableAuth,
}

impl AccessChange {
    /// Returns the word of the action.
    pub fn word(&self) -> &'static str {
        match self {
            AccessChange::AddUser { .. } => "add_user",
            AccessChange::DeleteUser { .. } => "delete_user",
            AccessChange::SetUserPassword { .. } => "set_user_password",
            AccessChange::GrantUserRole { .. } => "grant_user_role",
            AccessChange::RevokeUserRole { .. } => "revoke_user_role",
            AccessChange::AddRole { .. } => "add_role",
            AccessChange::DeleteRole { .. } => "delete_role",
            AccessChange::GrantPermission { .. } => "grant_permission",
            AccessChange::RevokePermission { .. } => "revoke_permission",
            AccessChange::EnableAuth => "enable_auth",
            AccessChange::DisableAuth => "disable_auth",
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
}

impl ClusterWriter<'_> {
    /// Changes users, roles or authentication. Only a new or changed user with a password needs `password`.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn change_access(
        &self,
        change: &AccessChange,
        password: Option<&SecretText>,
        deadline: Instant,
    ) -> Result<()> {
        let password = || {
            let password = password.ok_or_else(|| Error::internal("the change has no password"));
            password.map(|password| password.expose_secret().to_owned())
        };
        match change {
            AccessChange::AddUser { user, no_password } => {
                let (options, password) = match no_password {
                    true => (UserAddOptions::new().with_no_pwd(), String::new()),
                    false => (UserAddOptions::new(), password()?),
                };
                let ask = |mut auth: AuthClient| {
                    let (options, password) = (options.clone(), password.clone());
                    async move { Ok(auth.user_add(user.as_str(), password, Some(options)).await?.0.header) }
                };
                self.call_auth("UserAdd", deadline, ask).await
            }
            AccessChange::SetUserPassword { user } => {
                let password = password()?;
                let ask = |mut auth: AuthClient| {
                    let password = password.clone();
                    async move { Ok(auth.user_change_password(user.as_str(), password).await?.0.header) }
                };
                self.call_auth("UserChangePassword", deadline, ask).await
            }
            AccessChange::DeleteUser { user } => {
                let ask = |mut auth: AuthClient| async move { Ok(auth.user_delete(user.as_str()).await?.0.header) };
                self.call_auth("UserDelete", deadline, ask).await
            }
            AccessChange::GrantUserRole { user, role } => {
                let ask = |mut auth: AuthClient| async move {
                    Ok(auth.user_grant_role(user.as_str(), role.as_str()).await?.0.header)
                };
                self.call_auth("UserGrantRole", deadline, ask).await
            }
            AccessChange::RevokeUserRole { user, role } => {
                let ask = |mut auth: AuthClient| async move {
                    Ok(auth.user_revoke_role(user.as_str(), role.as_str()).await?.0.header)
                };
                self.call_auth("UserRevokeRole", deadline, ask).await
            }
            AccessChange::EnableAuth => {
                let ask = |mut auth: AuthClient| async move { Ok(auth.auth_enable().await?.0.header) };
                self.call_auth("AuthEnable", deadline, ask).await
            }
            AccessChange::DisableAuth => {
                let ask = |mut auth: AuthClient| async move { Ok(auth.auth_disable().await?.0.header) };
                self.call_auth("AuthDisable", deadline, ask).await
            }
            _ => self.change_role(change, deadline).await,
        }
    }

    async fn change_role(&self, change: &AccessChange, deadline: Instant) -> Result<()> {
        match change {
            AccessChange::AddRole { role } => {
                let ask = |mut auth: AuthClient| async move { Ok(auth.role_add(role.as_str()).await?.0.header) };
                self.call_auth("RoleAdd", deadline, ask).await
            }
            AccessChange::DeleteRole { role } => {
                let ask = |mut auth: AuthClient| async move { Ok(auth.role_delete(role.as_str()).await?.0.header) };
                self.call_auth("RoleDelete", deadline, ask).await
            }
            AccessChange::GrantPermission { role, access, key, range_end } => {
                let kind = match access {
                    KeyAccess::Read => PermissionType::Read,
                    KeyAccess::Write => PermissionType::Write,
                    KeyAccess::ReadWrite => PermissionType::Readwrite,
                };
                let permission = Permission::new(kind, key.0.clone()).with_range_end(range_end.0.clone());
                let ask = |mut auth: AuthClient| {
                    let permission = permission.clone();
                    async move { Ok(auth.role_grant_permission(role.as_str(), permission).await?.0.header) }
                };
                self.call_auth("RoleGrantPermission", deadline, ask).await
            }
            AccessChange::RevokePermission { role, key, range_end } => {
                let options = RoleRevokePermissionOptions::new().with_range_end(range_end.0.clone());
                let ask = |mut auth: AuthClient| {
                    let options = options.clone();
                    async move {
                        Ok(auth.role_revoke_permission(role.as_str(), key.0.clone(), Some(options)).await?.0.header)
                    }
                };
                self.call_auth("RoleRevokePermission", deadline, ask).await
            }
            other => Err(Error::internal(format!("{} does not change a role", other.word()))),
        }
    }

    async fn call_auth<F>(&self, method: &'static str, deadline: Instant, ask: impl Fn(AuthClient) -> F) -> Result<()>
    where
        F: Future<Output = Result<Option<PbResponseHeader>, EtcdError>>,
    {
        let once = || ask(self.node.client.auth_client());
        let header = self.node.call(method, CallKind::Change, deadline, once).await?;
        Ok(self.node.check_header(header).map(drop)?)
    }

    /// Revokes a lease, which deletes all keys that are attached to it.
    ///
    /// # Errors
    /// The server refused, or its response was lost; `lease_not_found` if the lease does not exist.
    pub async fn revoke_lease(&self, id: LeaseId, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut leases = self.node.client.lease_client();
            async move { leases.revoke(id.0.cast_signed()).await }
        };
        let answer = self.node.call("LeaseRevoke", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }
}
