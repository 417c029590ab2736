//! The errors of sandboxes.

use std::path::PathBuf;

use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo};
use etcdsh_base::wait::WaitTimedOut;

use super::start::QuorumShortage;

/// An error of a sandbox.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub enum SandboxError {
    #[error("the sandbox {name:?} already exists")]
    #[info(code = "sandbox_exists", argument = "name")]
    #[help(
        "see its members with `sandbox list{option}`, start it again with `sandbox restart{option}`, or delete it with `sandbox \
         stop{option}`",
        option = format_name_option(name)
    )]
    Exists { name: String },
    #[error("there is no sandbox named {name:?}")]
    #[info(code = "sandbox_not_found", argument = "name")]
    #[help(if known.is_empty(), "start one with `sandbox start`")]
    #[help("pass an existing sandbox with `--name`: {known}")]
    NotFound { name: String, known: String },
    #[error("the sandbox {sandbox:?} has no member {member:?}; its members are {known}")]
    #[info(code = "member_not_found", argument = "member", member)]
    #[help(if let Some(near) = suggestion, "did you mean {near}?")]
    MemberNotFound { sandbox: String, member: String, suggestion: Option<String>, known: String },
    #[error("{member} exited{}; last lines of its log {}:\n{}", format_exit_code(*exit_code), log.display(), lines.join("\n"))]
    #[info(code = "sandbox_member_ended", member)]
    #[help("if the member's data is lost, run `cluster recover` on the sandbox")]
    MemberExited { member: String, exit_code: Option<i64>, lines: Vec<String>, log: PathBuf },
    #[error("{member} kept running for {seconds} s although {how}")]
    #[info(code = "sandbox_member_survived", member)]
    MemberSurvived { member: String, how: &'static str, seconds: u64 },
    #[error("{member} is {state}")]
    #[info(code = "sandbox_state", argument = "member", member)]
    #[help("{help}")]
    WrongMemberState { member: String, state: &'static str, help: &'static str },
    #[error("{member} already has a data directory: {}", path.display())]
    #[info(code = "sandbox_state", argument = "member", member)]
    #[help("archive the data directory with `member archive {member}`, then start the member")]
    DataDirExists { member: String, path: PathBuf },
    #[error("while {member} is down, {healthy} of {voters} voters would be healthy, but a quorum needs {quorum}")]
    #[info(code = "no_quorum", argument = "member", member)]
    #[help("start the other members, or pass `--leave-stopped` to break the member without a quorum")]
    NoQuorum { member: String, healthy: usize, voters: usize, quorum: usize },
    #[error("the data of {member} cannot become outdated, because no keys can be written through it")]
    #[info(code = "no_quorum", argument = "member", member)]
    #[help(
        "stale data needs writes after the copy: break this member while it is part of a quorum, and the others afterwards"
    )]
    CannotOutdate { member: String, source: Error },
    /// Members cannot serve requests, because too few are running for a quorum.
    #[error("{members} did not become healthy: {shortage}")]
    #[info(code = WaitTimedOut::CODE, retryable)]
    #[help(shortage.help_text())]
    NotServing { members: String, shortage: QuorumShortage, source: Error },
    #[error("interrupted")]
    #[info(code = CallInterrupted::CODE, outcome = left.clone())]
    Interrupted { left: String },
    #[error("another command is changing the sandbox {name:?}")]
    #[info(code = "sandbox_busy", argument = "name", retryable)]
    #[help("wait until the other command has finished, then try again")]
    Busy { name: String },
    #[error("cannot {what}")]
    #[info(code = "sandbox_failed")]
    Io { what: String, source: std::io::Error },
    #[error("cannot create a certificate")]
    #[info(code = "sandbox_failed")]
    Certificate { source: rcgen::Error },
    #[error("{} is not a valid sandbox state file", path.display())]
    #[info(code = "sandbox_failed")]
    #[help("kill the sandbox's etcd processes manually, and delete its directory")]
    Unreadable { path: PathBuf, source: serde_json::Error },
}

fn format_exit_code(exit_code: Option<i64>) -> String {
    exit_code.map(|code| format!(" with exit code {code}")).unwrap_or_default()
}

/// Without the option, commands use the default sandbox.
fn format_name_option(name: &str) -> String {
    if name == super::DEFAULT_NAME { String::new() } else { format!(" --name {name}") }
}

/// Converts an I/O error and names the operation, as in "cannot {what}".
pub(super) fn io_error(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> SandboxError {
    let what = what.into();
    move |source| SandboxError::Io { what, source }
}

/// Adds a description of the resulting state to the error of an interrupted call.
pub(super) fn with_state_left(left: impl FnOnce() -> String) -> impl FnOnce(Error) -> Error {
    move |error| {
        let lacks_outcome = error.code() == CallInterrupted::CODE && error.outcome_text().is_none();
        if lacks_outcome { SandboxError::Interrupted { left: left() }.into() } else { error }
    }
}

/// Returns member names followed by "was" or "were".
pub(super) fn members_were(members: &[String]) -> String {
    format!("{} {}", members.join(", "), if members.len() == 1 { "was" } else { "were" })
}

impl From<rcgen::Error> for SandboxError {
    fn from(source: rcgen::Error) -> Self {
        SandboxError::Certificate { source }
    }
}
