//! The new password of a user. It comes from a file, or from the front end, which reads it from its standard input or terminal. It is
//! never an argument, because arguments stand in histories, process lists and journals.

use std::path::{Path, PathBuf};

use crate::args::{Kind, Typed};
use crate::context::CallContext;
use crate::error::{ErrorInfo, Result, SendState};
use crate::event::OperationEvent;
use crate::profile::SecretText;
use crate::text_file::read_secret;

/// bcrypt, with which etcd stores passwords, uses no more. Old versions accept a longer password, and then also every other one that begins
/// with the same bytes.
const MAX_PASSWORD_BYTES: usize = 72;

/// A file with a new password. Without it, the front end reads the password itself: from its input, or from the terminal without an echo.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct SecretFile(pub PathBuf);

impl Typed for SecretFile {
    const KIND: Kind = Kind::SecretFile;
}

/// Source of a new password.
#[derive(Debug, Clone)]
pub struct PasswordRequest {
    /// The user who gets it.
    pub(crate) user: String,
    /// The file; if there is none, the front end reads the password.
    pub(crate) file: Option<PathBuf>,
}

impl PasswordRequest {
    pub(crate) fn new(user: &str, file: Option<&SecretFile>) -> Self {
        PasswordRequest { user: user.to_owned(), file: file.map(|file| file.0.clone()) }
    }

    /// Reads the password.
    pub(crate) fn read(&self, ctx: &CallContext<'_>) -> Result<SecretText> {
        let secret = match &self.file {
            Some(file) => read_password_file(file)?,
            None => ctx.read_secret(&format!("New password of the user {}", crate::units::escape_word(&self.user)))?,
        };
        match check_password(secret.expose_secret()) {
            Some(problem) => Err(InvalidPassword { problem, file: self.file.clone() }.into()),
            None => {
                if secret.expose_secret().trim() != secret.expose_secret() {
                    let message = "the new password begins or ends with white space, which is part of it".to_owned();
                    ctx.send_event(&OperationEvent::Warning { message });
                }
                Ok(secret)
            }
        }
    }
}

fn read_password_file(file: &Path) -> Result<SecretText> {
    let unreadable = |source| PasswordFileUnreadable { path: file.to_owned(), source };
    Ok(SecretText::new(read_secret(file).map_err(unreadable)?))
}

/// Returns what is wrong with a new password.
fn check_password(password: &str) -> Option<&'static str> {
    match password {
        "" => Some("is empty"),
        _ if password.contains(['\n', '\0']) => Some("has more than one line"),
        _ if password.len() > MAX_PASSWORD_BYTES => Some("is longer than 72 bytes, the most that etcd can check"),
        _ => None,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the new password {problem}")]
#[info(code = "invalid_password", argument = file.as_ref().map(|_| "new_password_file"), sent = SendState::Never)]
#[help(
    "enter it, send one line to the standard input, or pass a file with one line as `--new-password-file`; for a user who logs \
     in with a certificate, pass `--no-password`"
)]
struct InvalidPassword {
    problem: &'static str,
    file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot read the new password from {}", path.display())]
#[info(code = "unreadable", argument = "new_password_file", sent = SendState::Never)]
struct PasswordFileUnreadable {
    path: PathBuf,
    source: std::io::Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("p", true)]
    #[case(" with blanks ", true)]
    #[case("", false)]
    #[case("a\nb", false)]
    #[case("0123456789012345678901234567890123456789012345678901234567890123456789ab", true)]
    #[case("0123456789012345678901234567890123456789012345678901234567890123456789abc", false)]
    fn unusable_passwords_are_refused(#[case] password: &str, #[case] is_valid: bool) {
        assert_eq!(check_password(password).is_none(), is_valid);
    }
}
