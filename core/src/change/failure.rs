//! The failure of a request to a member, as plain data.

use crate::error::{Error, ErrorInfo, SendState};

/// The failure of a request to a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[error("{message}")]
#[info(code = *code, sent = *sent)]
#[help(help.clone())]
pub struct MemberFailure {
    /// The stable error code.
    pub code: &'static str,
    /// The error with its causes, in one line.
    pub message: String,
    /// The advice for the user.
    pub help: Option<String>,
    /// The stage that the request reached: not sent, sent without a response, or answered.
    pub sent: SendState,
}

/// The response of a member to one request.
pub type MemberAnswer<T> = Result<T, MemberFailure>;

impl MemberFailure {
    /// Builds a failure that is known without a request.
    pub(crate) fn without_request(code: &'static str, message: &str) -> Self {
        MemberFailure { code, message: message.to_owned(), help: None, sent: SendState::Never }
    }
}

impl From<Error> for MemberFailure {
    fn from(error: Error) -> Self {
        let sent = error.send_state().unwrap_or(SendState::Answered);
        MemberFailure { code: error.code(), message: error.to_single_line(), help: error.help(), sent }
    }
}
