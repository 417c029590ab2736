//! Errors about users and roles.

use crate::error::{Error, ErrorInfo, SendState};
use crate::units::quote_argument;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("there is no {kind} named {name:?}")]
#[info(
    code = if *kind == "user" { "user_not_found" } else { "role_not_found" },
    argument = if *kind == "user" { "name" } else { "role" }, sent = SendState::Never
)]
#[help(if let Some(near) = suggestion, "did you mean {near}?")]
#[help(if *kind == "user", "`user list` shows all; `user add {}` adds it", quote_argument(name))]
#[help("`role list` shows all; `role add {}` adds it", quote_argument(name))]
pub(crate) struct UnknownName {
    /// `user` or `role`.
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) suggestion: Option<String>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the user {user:?} already exists")]
#[info(code = "user_exists", argument = "name", sent = SendState::Never)]
#[help("to change its password, run `user password {}`", quote_argument(user))]
pub(crate) struct UserExists {
    pub(crate) user: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the user {user:?} was added without a password, and etcd would ignore a new one")]
#[info(code = "user_without_password", argument = "name", sent = SendState::Never)]
#[help(self.suggest_new_user())]
pub(crate) struct UserWithoutPassword {
    pub(crate) user: String,
    pub(crate) roles: Vec<String>,
    /// It is root or the caller, and cannot be deleted.
    pub(crate) is_needed: bool,
}

impl UserWithoutPassword {
    fn suggest_new_user(&self) -> Option<String> {
        let user = if self.is_needed { "NAME".to_owned() } else { quote_argument(&self.user) };
        let grants: String =
            self.roles.iter().map(|role| format!(", `user grant {user} {}`", quote_argument(role))).collect();
        Some(match self.is_needed {
            true => format!("add another user with a password: `user add {user}`{grants}"),
            false => format!("delete it and add it again: `user delete {user}`, `user add {user}`{grants}"),
        })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("authentication is enabled, and this connection has no access any more")]
#[info(code = "locked_out")]
#[help(
    "log in as root. If nobody can, stop the members and restore from a data dir with --scrub-auth, which keeps all keys"
)]
pub(crate) struct CallerLockedOut {
    pub(crate) source: Error,
}
