//! Errors about users and roles.

use crate::error::{Error, ErrorInfo, SendState};
use crate::units::quote_argument;

/// No user or role has this name.
#[derive(Debug, thiserror::Error)]
#[error("there is no {kind} named {name:?}")]
pub(crate) struct UnknownName {
    /// `user` or `role`.
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) suggestion: Option<String>,
}

impl ErrorInfo for UnknownName {
    fn code(&self) -> &'static str {
        if self.kind == "user" { "user_not_found" } else { "role_not_found" }
    }

    fn argument_name(&self) -> Option<&str> {
        Some(if self.kind == "user" { "name" } else { "role" })
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        Some(match (&self.suggestion, self.kind) {
            (Some(near), _) => format!("did you mean {near}?"),
            (None, "user") => format!("`user list` shows all; `user add {}` adds it", quote_argument(&self.name)),
            (None, _) => format!("`role list` shows all; `role add {}` adds it", quote_argument(&self.name)),
        })
    }
}

/// The user exists already, with a password that may be another one.
#[derive(Debug, thiserror::Error)]
#[error("the user {user:?} already exists")]
pub(crate) struct UserExists {
    pub(crate) user: String,
}

impl ErrorInfo for UserExists {
    fn code(&self) -> &'static str {
        "user_exists"
    }

    fn argument_name(&self) -> Option<&str> {
        Some("name")
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        Some(format!("to change its password, run `user password {}`", quote_argument(&self.user)))
    }
}

/// etcd never accepts a password of a user who was added without one.
#[derive(Debug, thiserror::Error)]
#[error("the user {user:?} was added without a password, and etcd would ignore a new one")]
pub(crate) struct UserWithoutPassword {
    pub(crate) user: String,
    pub(crate) roles: Vec<String>,
    /// It is root or the caller, and cannot be deleted.
    pub(crate) is_needed: bool,
}

impl ErrorInfo for UserWithoutPassword {
    fn code(&self) -> &'static str {
        "user_without_password"
    }

    fn argument_name(&self) -> Option<&str> {
        Some("name")
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        let user = if self.is_needed { "NAME".to_owned() } else { quote_argument(&self.user) };
        let grants: String =
            self.roles.iter().map(|role| format!(", `user grant {user} {}`", quote_argument(role))).collect();
        Some(match self.is_needed {
            true => format!("add another user with a password: `user add {user}`{grants}"),
            false => format!("delete it and add it again: `user delete {user}`, `user add {user}`{grants}"),
        })
    }
}

/// The cluster refuses the connection that has enabled authentication.
#[derive(Debug, thiserror::Error)]
#[error("authentication is enabled, and this connection has no access any more")]
pub(crate) struct CallerLockedOut {
    pub(crate) source: Error,
}

impl ErrorInfo for CallerLockedOut {
    fn code(&self) -> &'static str {
        "locked_out"
    }

    fn help(&self) -> Option<String> {
        Some("log in as root. If nobody can, stop the members and restore from a data dir with --scrub-auth, which keeps all keys".to_owned())
    }
}
