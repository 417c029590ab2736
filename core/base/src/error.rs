//! Error type of core. Each area declares its errors with their text (`#[error]`), code (`#[info]`) and remedy
//! (`#[help]`): see the derive [`macro@ErrorInfo`]. [`Error`] carries any of them to a front end, with context such as
//! the argument or the endpoint.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

pub use etcdsh_derive::ErrorInfo;

use crate::codes;
use crate::masking::mask_secrets;

/// The errors after which a user cannot tell how far a request got.
const NO_RESPONSE_CODES: &[&str] = &[
    codes::CONNECTION_LOST,
    codes::CONNECT_TIMEOUT,
    codes::HANDSHAKE_TIMEOUT,
    codes::INTERRUPTED,
    codes::TIMEOUT,
    codes::UNREACHABLE,
];

/// Result type of core.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Progress of a request. Only a request that was never sent may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendState {
    /// The request was not sent, so a retry is safe.
    Never,
    /// The request was sent and got no response, so it may have been applied.
    Maybe,
    /// The server responded.
    Answered,
}

impl SendState {
    /// Returns the word that scripts see.
    pub fn as_str(self) -> &'static str {
        match self {
            SendState::Never => "never",
            SendState::Maybe => "maybe",
            SendState::Answered => "answered",
        }
    }
}

/// Code, help and context of an area's errors.
pub trait ErrorInfo: std::error::Error + Send + Sync + 'static {
    /// Stable word that scripts branch on; Nushell shows `etcd::CODE`.
    fn code(&self) -> &'static str;

    /// Advice to the user: a sentence fragment or a command.
    fn help(&self) -> Option<String> {
        None
    }

    /// Parameter that the error is about.
    fn argument_name(&self) -> Option<&str> {
        None
    }

    /// Progress of the request that failed.
    fn send_state(&self) -> Option<SendState> {
        None
    }

    /// True if the same call may succeed when it is retried.
    fn is_retryable(&self) -> bool {
        false
    }

    /// Member that the error is about.
    fn member(&self) -> Option<String> {
        None
    }

    /// Endpoint that returned the error.
    fn endpoint(&self) -> Option<String> {
        None
    }

    /// Outcome of a change in words, if more is known than the progress of the request.
    fn outcome_text(&self) -> Option<String> {
        None
    }

    /// Report of the work done before the error, in the operation's own columns.
    fn partial_report(&self) -> Option<crate::value::Value> {
        None
    }
}

/// An error with the context that a front end shows.
pub struct Error(Box<ErrorDetails>);

struct ErrorDetails {
    info: Box<dyn ErrorInfo>,
    argument: Option<String>,
    endpoint: Option<String>,
    advice: Vec<String>,
    has_own_help: bool,
    situation: Option<String>,
    sent: Option<SendState>,
    changes: bool,
    native: Option<NativeError>,
    report: Option<crate::value::Value>,
    refused_plan: Option<crate::value::Value>,
    rewrite: Option<RewriteFn>,
}

/// Changes a message, such as the commands in it.
pub type RewriteFn = Arc<dyn Fn(&str) -> String + Send + Sync>;

/// An error of a front end's own language.
type NativeError = Box<dyn Any + Send + Sync>;

impl<F: ErrorInfo> From<F> for Error {
    fn from(fault: F) -> Self {
        Error(Box::new(ErrorDetails {
            info: Box::new(fault),
            argument: None,
            endpoint: None,
            advice: Vec::new(),
            has_own_help: true,
            situation: None,
            sent: None,
            changes: false,
            native: None,
            report: None,
            refused_plan: None,
            rewrite: None,
        }))
    }
}

impl Error {
    /// Creates an error for a bug in etcdsh.
    pub fn internal(problem: impl fmt::Display) -> Self {
        InternalError(problem.to_string()).into()
    }

    /// Creates an error from a closure's failure. It keeps the front end's own error, which the front end gets back
    /// unchanged.
    pub fn from_closure(message: impl Into<String>, native: impl Any + Send + Sync) -> Self {
        let mut error = Error::from(ClosureFailed(message.into()));
        error.0.native = Some(Box::new(native));
        error
    }

    /// Sets the parameter that the error is about, unless it is already set.
    #[must_use]
    pub fn for_argument(mut self, name: impl Into<String>) -> Self {
        self.0.argument.get_or_insert_with(|| name.into());
        self
    }

    /// Renames the parameter, if an inner function has another name for it than the caller.
    #[must_use]
    pub fn with_renamed_argument(mut self, from: &str, to: &str) -> Self {
        if self.argument_name() == Some(from) {
            self.0.argument = Some(to.to_owned());
        }
        self
    }

    /// Sets the endpoint that returned the error, unless it is already set.
    #[must_use]
    pub fn at_endpoint(mut self, endpoint: impl fmt::Display) -> Self {
        self.0.endpoint.get_or_insert_with(|| endpoint.to_string());
        self
    }

    /// Marks the change as not sent, for a check that failed before it.
    #[must_use]
    pub fn mark_not_sent(mut self) -> Self {
        let about_sending = self.0.info.send_state().is_some() || self.code() == CallInterrupted::CODE;
        self.0.sent = if about_sending { Some(SendState::Never) } else { None };
        self
    }

    /// Marks the error as one of a change, so that its outcome is reported.
    #[must_use]
    pub fn mark_as_change(mut self) -> Self {
        self.0.changes = true;
        self
    }

    /// Changes all texts of the error, and the messages in its reports.
    #[must_use]
    pub fn map_messages(mut self, change: RewriteFn) -> Self {
        self.0.report = self.partial_report().map(|report| report.map_messages(&*change));
        self.0.refused_plan = self.0.refused_plan.take().map(|plan| plan.map_messages(&*change));
        self.0.rewrite = Some(change);
        self
    }

    fn rewrite_text(&self, text: String) -> String {
        match &self.0.rewrite {
            Some(change) => change(&text),
            None => text,
        }
    }

    /// Returns the stable word that scripts branch on.
    pub fn code(&self) -> &'static str {
        self.0.info.code()
    }

    /// Appends help that only the caller of the failed function can give.
    #[must_use]
    pub fn with_help(mut self, advice: &str) -> Self {
        self.0.advice.push(advice.to_owned());
        self
    }

    /// Drops the error's own help, which could only guess at a cause that is known by now.
    #[must_use]
    pub fn without_own_help(mut self) -> Self {
        self.0.has_own_help = false;
        self
    }

    /// Returns the error of an area, if it has this type.
    pub fn downcast_ref<F: ErrorInfo>(&self) -> Option<&F> {
        let info: &dyn std::error::Error = &*self.0.info;
        info.downcast_ref()
    }

    /// Sets the state that the failure has left, such as a stopped member. The message begins with it.
    #[must_use]
    pub fn with_situation(mut self, situation: Option<String>) -> Self {
        self.0.situation = situation;
        self
    }

    pub fn take_situation(&mut self) -> Option<String> {
        self.0.situation.take()
    }

    /// Puts the situation before a message, once. That of a closure may come from an inner change, and have it already.
    pub fn prefix_situation(&self, message: &str) -> String {
        match self.0.situation.clone().map(|situation| self.rewrite_text(situation)) {
            Some(situation) if !message.starts_with(&situation) => format!("{situation}; {message}"),
            _ => message.to_owned(),
        }
    }

    pub fn has_situation(&self) -> bool {
        self.0.situation.is_some()
    }

    /// Returns the advice to the user.
    pub fn help(&self) -> Option<String> {
        let advice = self.0.advice.iter().cloned();
        let own = if self.0.has_own_help { self.0.info.help() } else { None };
        let help: Vec<String> = own.into_iter().chain(advice).collect();
        if help.is_empty() { None } else { Some(self.rewrite_text(help.join("; "))) }
    }

    /// Returns the advice and a separator, to stand before more advice. Without advice, the string is empty.
    pub fn help_before(&self, separator: &str) -> String {
        self.help().map(|help| help + separator).unwrap_or_default()
    }

    /// Returns the parameter that the error is about.
    pub fn argument_name(&self) -> Option<&str> {
        self.0.argument.as_deref().or_else(|| self.0.info.argument_name())
    }

    /// Returns the member that the error is about.
    pub fn member(&self) -> Option<String> {
        self.0.info.member()
    }

    /// Returns the endpoint that returned the error.
    pub fn endpoint(&self) -> Option<String> {
        self.0.endpoint.clone().or_else(|| self.0.info.endpoint())
    }

    /// Returns the progress of the failed request, if there was one.
    pub fn send_state(&self) -> Option<SendState> {
        self.0.sent.or_else(|| self.0.info.send_state())
    }

    /// Returns the outcome of a change, if the error does not make it clear. Reading operations have none: they can be
    /// repeated.
    pub fn outcome_text(&self) -> Option<String> {
        let outcome = self.0.info.outcome_text().map(|text| self.rewrite_text(text));
        if !self.0.changes {
            return outcome;
        }

        // A refusal is not about any request, so it leaves no doubt about one.
        let is_about_request = self.endpoint().is_some() || NO_RESPONSE_CODES.contains(&self.code());
        let sent = match self.send_state() {
            Some(SendState::Never) if is_about_request => "the request was not sent, so it was not applied",
            Some(SendState::Maybe) => "the request was sent but got no response, so it may have been applied",
            Some(SendState::Never | SendState::Answered) | None => return outcome,
        };
        match outcome {
            Some(outcome) => Some(format!("{outcome}\n{sent}")),
            None => Some(sent.to_owned()),
        }
    }

    /// Returns true if the same call may succeed when it is retried.
    pub fn is_retryable(&self) -> bool {
        self.0.info.is_retryable()
    }

    /// Returns the report of the work done before the error.
    pub fn partial_report(&self) -> Option<crate::value::Value> {
        self.0.report.clone().or_else(|| self.0.info.partial_report())
    }

    /// Attaches the rows that are known in spite of the error.
    pub fn with_rows(mut self, rows: Option<crate::value::Value>) -> Self {
        self.0.report = rows;
        self
    }

    /// Adds the plan of the dry run that this error refuses.
    #[must_use]
    pub fn with_refused_plan(mut self, plan: Option<crate::value::Value>) -> Self {
        self.0.refused_plan = plan;
        self
    }

    /// Returns the plan of the dry run that this error refuses.
    pub fn refused_plan(&self) -> Option<&crate::value::Value> {
        self.0.refused_plan.as_ref()
    }

    /// Returns the messages of the causes, outermost first, without the error itself.
    pub fn cause_messages(&self) -> Vec<String> {
        let mut causes = Vec::new();
        let mut next = self.0.info.source();
        while let Some(cause) = next {
            causes.push(crate::units::escape_text(&mask_secrets(&self.rewrite_text(cause.to_string()))));
            next = cause.source();
        }
        causes
    }

    /// Returns the message and all causes in one line, for the error column of a row.
    pub fn to_single_line(&self) -> String {
        let mut line = self.to_string();
        for cause in self.cause_messages() {
            // Transport errors often repeat the message of their cause.
            if !line.contains(&cause) {
                line.push_str(": ");
                line.push_str(&cause);
            }
        }
        line
    }

    /// Removes and returns the front end's own error.
    pub fn take_native(&mut self) -> Option<NativeError> {
        self.0.native.take()
    }

    pub fn has_native(&self) -> bool {
        self.0.native.is_some()
    }

    /// Attaches a front end's own error to this one, which describes the work that it stopped.
    pub fn with_native(mut self, native: Option<NativeError>) -> Self {
        self.0.native = native;
        self
    }

    /// Splits off the front end's own error, if it has this type.
    pub fn split_native<N: Any>(mut self) -> (Option<N>, Error) {
        let Some(native) = self.0.native.take() else { return (None, self) };
        match native.downcast::<N>() {
            Ok(native) => (Some(*native), self),
            Err(other) => {
                self.0.native = Some(other);
                (None, self)
            }
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.prefix_situation(&self.rewrite_text(self.0.info.to_string()));
        // The text may come from a server, and must not send control characters to the terminal.
        f.write_str(&crate::units::escape_text(&mask_secrets(&message)))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}]", self.to_single_line(), self.code())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.info.source()
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("internal error: {0}")]
#[info(code = "internal")]
#[help("this is a bug in etcdsh; report it with the command that caused it")]
struct InternalError(String);

/// A closure returned an error.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{0}")]
#[info(code = "closure_failed")]
struct ClosureFailed(String);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("interrupted")]
#[info(code = "interrupted")]
pub struct CallInterrupted;

/// Finds the known name that is most similar, if it is similar enough and no other is equally similar. For infra4, none
/// of infra1, infra2 and infra3 is suggested.
pub fn find_similar_name(name: &str, known: &[&str]) -> Option<String> {
    let likeness = |known: &&str| strsim::jaro_winkler(name, known);
    let near = known.iter().filter(|known| is_similar(name, known));
    let nearest = near.max_by(|one, other| likeness(one).total_cmp(&likeness(other)))?;

    let has_rival = known.iter().any(|other| other != nearest && likeness(other) >= likeness(nearest));
    if has_rival { None } else { Some((*nearest).to_owned()) }
}

/// Returns true if a name may be a misspelling of another: one letter in four may differ, or one may be the start of
/// the other.
fn is_similar(name: &str, known: &str) -> bool {
    let length = |text: &str| text.chars().count();
    let is_begun = length(name) > 1 && known.starts_with(name);
    let is_longer = length(known) > 3 && name.starts_with(known);
    is_begun || is_longer || strsim::osa_distance(name, known) <= length(name).max(length(known)) / 4
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[derive(Debug, thiserror::Error, ErrorInfo)]
    #[error("it failed")]
    #[info(code = "invalid_argument", argument = "name")]
    #[help("the usual remedy")]
    enum DeclaredError {
        #[info(sent = SendState::Never, retryable, member)]
        #[help(if let Some(near) = near, "did you mean {near}?")]
        Named { member: String, near: Option<&'static str> },
        #[info(code = if *_0 > 1 { "too_large" } else { "last_voter" }, argument = None)]
        #[help(if *_0 > 1, "remove {}", _0 - 1)]
        Counted(u8),
    }

    #[test]
    fn variant_takes_from_its_enum_what_it_does_not_declare() {
        let named = |near| Error::from(DeclaredError::Named { member: "infra1".to_owned(), near });
        let error = named(None);
        assert_eq!(
            (error.code(), error.argument_name(), error.is_retryable()),
            ("invalid_argument", Some("name"), true)
        );
        assert_eq!((error.send_state(), error.member().as_deref()), (Some(SendState::Never), Some("infra1")));
        assert_eq!(error.help().unwrap(), "the usual remedy");
        assert_eq!(named(Some("infra2")).help().unwrap(), "did you mean infra2?");
    }

    #[test]
    fn variant_with_its_own_code_has_only_its_own_remedies() {
        let one = Error::from(DeclaredError::Counted(1));
        let many = Error::from(DeclaredError::Counted(3));
        assert_eq!((one.code(), one.help(), one.argument_name()), ("last_voter", None, None));
        assert_eq!((many.code(), many.help().as_deref()), ("too_large", Some("remove 2")));
        assert_eq!((many.send_state(), many.member(), many.is_retryable()), (None, None, false));
    }

    #[rstest]
    #[case("infra4", &["infra1", "infra2", "infra3"], None)]
    #[case("infra4", &["infra1"], Some("infra1"))]
    #[case("infar1", &["infra1", "infra2"], Some("infra1"))]
    #[case("lerner", &["learner", "leader", "learner"], Some("learner"))]
    #[case("x", &["learner"], None)]
    #[case("ca", &["cacert", "cert"], Some("cacert"))]
    #[case("set", &["get"], None)]
    #[case("lease_revoke", &["lease_list", "leader_move"], None)]
    fn only_one_clearly_similar_name_is_suggested(
        #[case] name: &str,
        #[case] known: &[&str],
        #[case] expected: Option<&str>,
    ) {
        assert_eq!(find_similar_name(name, known).as_deref(), expected);
    }
}
