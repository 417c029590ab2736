//! The errors in a log that still count at its end, with causes before their consequences. Live members and saved logs
//! are judged by these same rules.

mod message;
mod scanner;
#[cfg(test)]
mod tests;
mod writer;

use chrono::FixedOffset;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{ElapsedTime, UtcTimestamp};

pub(crate) use self::scanner::ErrorScanner;
pub use self::writer::LogPlace;
use crate::logs::signatures::{LogSignature, SignatureKind, list_signatures};

/// The lines of a log that have one signature, or else the same message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoggedError {
    pub signature: Option<&'static LogSignature>,
    /// The message of the last line: shortened, masked and escaped.
    pub quote: String,
    pub count: u64,
    pub first: Option<UtcTimestamp>,
    /// The time of the last line. One without a time, such as a panic, gets that of the line before it.
    pub last: Option<UtcTimestamp>,
    pub has_own_time: bool,
    /// The time of the last line as syslog writes it, without a year and a zone.
    pub syslog_time: Option<String>,
    /// The number of the last line, from 1.
    pub line: u64,
    /// True if the process has ended with it.
    pub is_exit: bool,
    /// True if a client has logged it, which sees only the effects of a fault.
    pub is_of_client: bool,
    /// True if the log goes on for minutes without it.
    pub is_stale: bool,
    pub peers: Vec<MemberId>,
}

/// What a whole log shows. Each list begins with the error that best explains the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogErrors {
    pub current: Vec<LoggedError>,
    /// The errors that a healthy member logs as often.
    pub occasional: Vec<LoggedError>,
    /// The errors that are over, except the brief ones of any restart.
    pub earlier: Vec<LoggedError>,
    /// The signals to stop, if the log ends with a stop.
    pub stop: Option<LoggedError>,
    /// The peers that have been removed since the last start.
    pub removed_peers: Vec<MemberId>,
    /// Where etcd's log is, if none of these lines is from an etcd server.
    pub missing_server: Option<LogPlace>,
}

impl LoggedError {
    /// Returns its count, and with `now` also its age. Only the end of a member's log is read, so there may be more.
    pub(crate) fn describe_count(&self, now: Option<UtcTimestamp>) -> String {
        let mut figures = if self.count == 1 { "once".to_owned() } else { format!("at least {} times", self.count) };
        if self.has_own_time
            && let Some((now, last)) = now.zip(self.last)
        {
            let seconds = (now.0.saturating_sub(last.0) / 1_000_000_000).max(1);
            let age = ElapsedTime(seconds * 1_000_000_000).to_words();
            figures += &format!(", {}{age} ago", if self.count == 1 { "" } else { "last " });
        }
        figures
    }

    /// Returns its cause, its quote and those figures.
    pub fn describe(&self, now: Option<UtcTimestamp>) -> String {
        let figures = self.describe_count(now);
        match self.signature {
            Some(signature) => format!("{} ({}; {figures})", signature.cause, self.quote),
            None => format!("{} ({figures})", self.quote),
        }
    }

    pub fn remedy(&self) -> Option<&'static str> {
        self.signature.map(|signature| signature.remedy)
    }

    pub fn kind(&self) -> Option<SignatureKind> {
        self.signature.map(|signature| signature.kind)
    }

    /// Returns a key by which an error sorts before those that it can cause.
    pub fn rank(&self) -> impl Ord + use<> {
        // The number orders what comes after the rows of a kind.
        let class = match (self.kind(), self.is_exit) {
            (Some(SignatureKind::Symptom), true) => Some((SignatureKind::PeerNetwork, 1)),
            (_, true) => None,
            (Some(kind), false) => Some((kind, 0)),
            (None, false) => Some((SignatureKind::Clock, 1)),
        };

        let row = list_signatures().position(|row| self.signature.is_some_and(|own| std::ptr::eq(own, row)));
        (self.is_of_client, self.is_stale, class, row.unwrap_or(usize::MAX), std::cmp::Reverse(self.line))
    }
}

/// Lists the errors that still count after these lines, the decisive one first. The times of etcd 3.4 are read in
/// `zone`.
pub fn list_errors(lines: &[String], zone: FixedOffset) -> Vec<LoggedError> {
    let mut scanner = ErrorScanner::new(zone);
    for (number, line) in (1..).zip(lines) {
        scanner.add_line(number, line);
    }
    scanner.finish().current
}

/// Finds the error that best explains why a member does not serve, or has no peers.
pub fn find_decisive_error(lines: &[String], zone: FixedOffset) -> Option<LoggedError> {
    list_errors(lines, zone).into_iter().next()
}
