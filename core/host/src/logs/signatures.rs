//! The known messages of etcd's log, each with its cause and its remedy. A signature is a row of data.

mod exits;
mod faults;
mod panics;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use aho_corasick::AhoCorasick;
use etcdsh_base::codes;

pub(crate) use self::panics::find_panic_package;
use super::phrases::Phrases;

/// The messages that etcd's two loggers write at its start.
pub(crate) const START_MESSAGES: [&str; 2] = ["starting an etcd server", "etcdmain: etcd Version:"];
/// The same once it has found a quorum. With `--logger zap`, etcd 3.4 logs only the second.
pub(crate) const READY_MESSAGES: [&str; 2] = ["ready to serve client requests", "published local member to cluster"];
/// The same after a signal to stop.
pub(crate) const STOP_MESSAGES: [&str; 2] = ["received signal; shutting down", "signal, shutting down"];

/// What a signature is about. An earlier kind can produce the messages of a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SignatureKind {
    /// Its host or its settings keep etcd from running.
    Exit,
    /// Its files are lost, outdated or corrupt.
    LostData,
    /// An alarm.
    Storage,
    Membership,
    PeerCertificate,
    PeerNetwork,
    SlowDisk,
    Clock,
    Client,
    /// A consequence of another fault.
    Symptom,
}

/// One cause, and the messages that show it. In a pattern, `…` stands for any text.
#[derive(Debug, PartialEq, Eq)]
pub struct LogSignature {
    /// Patterns that show the cause in any line.
    pub patterns: &'static [&'static str],
    /// Patterns that show it only in the line with which etcd ends.
    pub exit_patterns: &'static [&'static str],
    /// Unless this is empty, the message must also have one of these patterns.
    context: &'static [&'static str],
    /// A clause about the member.
    pub cause: &'static str,
    pub remedy: &'static str,
    pub ends_process: bool,
    pub kind: SignatureKind,
    /// The existing code under which `doctor --log` reports it.
    pub code: &'static str,
    /// The number of lines that a healthy member can log in 15 minutes.
    pub(crate) tolerated: u64,
    /// Patterns of the lines which show that the fault is over.
    pub(crate) resolved_by: &'static [&'static str],
    /// What plans conclude from `exit_patterns`. They may discard data for it, so a new row has none. The index of
    /// `LostEntries` is a placeholder, which `find_exit_cause` replaces.
    pub(crate) exit_cause: Option<ExitCause>,
}

/// The value of `tolerated` for a message that counts only in an excerpt that was chosen for it.
pub(crate) const ANY_NUMBER: u64 = u64::MAX;

/// The remaining fields of a row about a fault with which etcd keeps running.
const FAULT: LogSignature = LogSignature {
    patterns: &[],
    exit_patterns: &[],
    context: &[],
    cause: "",
    remedy: "",
    ends_process: false,
    kind: SignatureKind::Symptom,
    code: codes::MEMBER_UNHEALTHY,
    tolerated: 0,
    resolved_by: &[],
    exit_cause: None,
};

/// Lists the rows in the order in which they are tried. Within a kind, that is also their rank.
pub fn list_signatures() -> impl Iterator<Item = &'static LogSignature> {
    exits::EXITS.iter().chain(faults::FAULTS)
}

/// Finds the row for the message of a line and its error. `is_exit` is true if etcd has ended with that line.
pub fn find_signature(message: &str, is_exit: bool) -> Option<&'static LogSignature> {
    let matches = list_candidates(message).filter(|candidate| {
        let context = candidate.row.context;
        (is_exit || !candidate.needs_exit)
            && matches_pattern(message, candidate.pattern)
            && (context.is_empty() || matches_any(message, context))
    });
    matches.min_by_key(|candidate| candidate.rank).map(|candidate| candidate.row)
}

/// A pattern with its row.
struct RowPattern {
    pattern: &'static str,
    needs_exit: bool,
    row: &'static LogSignature,
    rank: usize,
}

/// Lists the patterns whose beginning is in a message. One search for each pattern would take minutes for a large log.
fn list_candidates(message: &str) -> impl Iterator<Item = &'static RowPattern> {
    static PATTERNS: LazyLock<Vec<RowPattern>> = LazyLock::new(|| {
        let mut all = Vec::new();
        for (rank, row) in list_signatures().enumerate() {
            for (patterns, needs_exit) in [(row.patterns, false), (row.exit_patterns, true)] {
                all.extend(patterns.iter().map(|pattern| RowPattern { pattern, needs_exit, row, rank }));
            }
        }
        all
    });
    static BEGINNINGS: LazyLock<Option<AhoCorasick>> =
        LazyLock::new(|| AhoCorasick::new(PATTERNS.iter().filter_map(|known| known.pattern.split('…').next())).ok());

    let found = BEGINNINGS.iter().flat_map(move |beginnings| beginnings.find_overlapping_iter(message));
    found.filter_map(|beginning| PATTERNS.get(beginning.pattern().as_usize()))
}

/// Finds what plans may conclude from the message with which etcd has ended. Rows that only explain have no say in it.
pub(crate) fn match_exit_cause(message: &str) -> Option<ExitCause> {
    list_signatures().filter(|row| matches_any(message, row.exit_patterns)).find_map(|row| row.exit_cause)
}

pub(crate) fn matches_any(message: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|pattern| matches_pattern(message, pattern))
}

fn matches_pattern(message: &str, pattern: &str) -> bool {
    if pattern.is_ascii() {
        return message.contains(pattern);
    }

    let mut rest = message;
    for part in pattern.split('…') {
        // This test is much faster than the search for a position.
        if !rest.contains(part) {
            return false;
        }
        rest = rest.split_once(part).map_or("", |(_, after)| after);
    }
    true
}

/// etcd exits after these errors, although their level does not say so.
pub(crate) fn is_flag_error(line: &str) -> bool {
    static MESSAGES: Phrases = Phrases::new(&["failed to verify flags", "error verifying flags"]);

    let beginnings = ["flag provided but not defined", "invalid value \"", "invalid boolean value \""];
    beginnings.iter().any(|beginning| line.starts_with(beginning)) || MESSAGES.is_in(line)
}

/// A reason for which etcd exits, and would exit again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitCause {
    /// The leader asked it to commit entries that it had confirmed, and its log ended at this index.
    LostEntries(u64),
    /// Its database is older than its Raft snapshot.
    OldDatabase,
    /// Its WAL begins after a Raft snapshot whose file is missing. etcd 3.7 does not need that.
    LostSnapshot,
    /// Its database lacks a member that its WAL has, as after a power failure right after it has joined.
    LostMember,
    /// Its check at the start found other data than on the other members.
    OtherData,
    DiskFull,
    /// Its flags, its variables or its config file.
    Settings,
    /// Its name, its peer URLs and its `--initial-cluster` do not fit each other.
    InitialCluster,
    /// Its supervisor cannot run the program.
    Program,
    /// Its user may not use the data directory or the WAL directory.
    Permissions,
    ReadOnlyDisk,
    DiskFailure,
    PortInUse,
    /// Its host does not have an address that it should listen on.
    AddressGone,
    /// A certificate, a key or a CA file is missing, unreadable or invalid.
    Certificate,
    /// Its data were written by a newer etcd.
    OldVersion,
    /// etcd 3.6 refuses data of the v2 API.
    V2Data,
    FileLimit,
    /// A check of the files decides, unless they were too large for one.
    CorruptDatabase,
    CorruptWal,
}

impl ExitCause {
    /// Returns its row; none if the cause is in the member's data.
    pub(crate) fn find_obstacle(self) -> Option<&'static LogSignature> {
        list_signatures().find(|row| row.exit_cause == Some(self) && row.is_obstacle())
    }

    pub fn is_in_data(self) -> bool {
        self.find_obstacle().is_none()
    }

    /// Returns true if a wrong name or URL can lead to it.
    pub(crate) fn is_about_settings(self) -> bool {
        matches!(self, Self::Settings | Self::PortInUse | Self::AddressGone)
    }
}

impl LogSignature {
    /// Returns true if etcd would end the same way with any data, and whatever start settings a recovery gives it.
    pub(crate) fn is_obstacle(&self) -> bool {
        self.ends_process && self.kind == SignatureKind::Exit
    }
}
