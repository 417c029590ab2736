//! Follows a log line by line, and keeps its errors until a later line shows that they are over. Its memory is bounded.

use std::collections::{BTreeMap, BTreeSet};

use chrono::FixedOffset;
use etcdsh_base::id::MemberId;
use etcdsh_base::masking::mask_secrets;
use etcdsh_base::units::UtcTimestamp;

use super::message::LogMessage;
use super::writer::{LineWriter, LogPlace};
use super::{LogErrors, LoggedError};
use crate::logs::line::LogLevel;
use crate::logs::phrases::Phrases;
use crate::logs::signatures::{
    ANY_NUMBER, ExitCause, LogSignature, READY_MESSAGES, START_MESSAGES, STOP_MESSAGES, SignatureKind,
    find_panic_package, find_signature, is_flag_error, matches_any,
};
use crate::process::quote_log_line;

static STARTS: Phrases = Phrases::new(&START_MESSAGES);
static READY_SIGNS: Phrases = Phrases::new(&READY_MESSAGES);
static STOPS: Phrases = Phrases::new(&STOP_MESSAGES);
static REMOVALS: Phrases = Phrases::new(&["removed remote peer", "removed peer "]);
/// Further signs of a new process: its first lines, and one that remains with `--log-level warn`.
static FIRST_MESSAGES: Phrases = Phrases::new(&[
    "etcd Version: ",
    "configuring peer listeners",
    "Starting etcd setup",
    "simple token is not cryptographically",
]);
/// Errors that healthy members log, at a start or a stop.
static HARMLESS: Phrases = Phrases::new(&[
    "missing term information",
    "use of closed network connection",
    "erver closed",
    "grpc: the server has been stopped",
    "etcdserver: server stopped",
    "forgot to set Type=notify",
    "failed to notify systemd",
    "Validation on configuration change failed: membership: ID",
]);
/// The words by which a line without a level is taken for the reason of the exit that follows it.
static ERROR_WORDS: Phrases =
    Phrases::new(&["error", "failed", "cannot", "could not", "invalid", "denied", "no such", "unexpected"]);
/// The words by which a line of k3s or RKE2 is about etcd.
static ETCD_WORDS: Phrases =
    Phrases::new(&["etcd", "ETCD", "data store", "from the cluster", "cluster-reset", "duplicate node name"]);

/// The probes of a peer report its old state for some seconds after it is back.
const PROBE_SECONDS: i64 = 15;
/// The time for which the lines after a fatal one belong to the same exit.
const EXIT_SECONDS: i64 = 2;
/// etcd logs the reason for which it does not reach a peer more often than this.
const REPLACED_SECONDS: i64 = 30;
const SHUTDOWN_SECONDS: i64 = 30;
/// The time within which the members of a cluster are stopped together.
const CLUSTER_STOP_SECONDS: i64 = 60;
/// An outage of a peer that is shorter is a restart, and an error that is older is no longer repeated.
const LONG_SECONDS: i64 = 300;
/// The period for which [`LogSignature::tolerated`] holds.
const BURST_SECONDS: i64 = 900;
/// An excerpt has at most this many lines.
const EXCERPT_LINES: u64 = 200;
/// The number of lines after a crash in which its first goroutine is expected.
const TRACE_LINES: u32 = 30;
const MAX_ENTRIES: usize = 200;
const MAX_TEXT_BYTES: usize = 4000;

/// The lines of one error and one peer. Until the end, the quote is the plain text.
struct ErrorEntry {
    error: LoggedError,
    /// What tells errors without a signature apart.
    words: String,
    peer: Option<MemberId>,
    first_clock: Option<i64>,
    last_clock: Option<i64>,
    /// The start and the number of lines of the current period.
    burst: (Option<i64>, u64),
    tolerated: u64,
    is_frequent: bool,
}

#[derive(Clone, Copy)]
enum PeerState {
    /// It has been connected since this time.
    Active(Option<i64>),
    Removed,
}

/// An exit whose further lines, such as a stack trace, may still explain it.
struct PendingExit {
    entry: ErrorEntry,
    is_cut: bool,
    trace_lines: u32,
    /// What its stack shows, in case no line explains it.
    package: Option<&'static LogSignature>,
    is_panic: bool,
}

pub(crate) struct ErrorScanner {
    zone: FixedOffset,
    current: Vec<ErrorEntry>,
    earlier: Vec<ErrorEntry>,
    exit: Option<PendingExit>,
    stop: Option<ErrorEntry>,
    peers: BTreeMap<MemberId, PeerState>,
    /// The last line without a level.
    plain_line: Option<String>,
    time: Option<UtcTimestamp>,
    clock: Option<i64>,
    line: u64,
    line_count: u64,
    lines_until_ready: u64,
    has_logger: bool,
    /// None once a line is known to be from an etcd server.
    missing_server: Option<LogPlace>,
    /// True if the last line was that of a client.
    follows_client: bool,
    /// False with `--log-level warn`, where no start ever seems to succeed.
    logs_starts: bool,
    has_start: bool,
    is_ready: bool,
    is_stopped: bool,
    has_exited: bool,
}

impl ErrorScanner {
    pub(crate) fn new(zone: FixedOffset) -> Self {
        ErrorScanner {
            zone,
            current: Vec::new(),
            earlier: Vec::new(),
            exit: None,
            stop: None,
            peers: BTreeMap::new(),
            plain_line: None,
            time: None,
            clock: None,
            line: 0,
            line_count: 0,
            lines_until_ready: 0,
            has_logger: false,
            missing_server: Some(LogPlace::default()),
            follows_client: false,
            logs_starts: false,
            has_start: false,
            is_ready: false,
            is_stopped: false,
            has_exited: false,
        }
    }

    pub(crate) fn add_line(&mut self, number: u64, raw: &str) {
        if raw.trim().is_empty() {
            return;
        }

        let message = LogMessage::parse(raw, self.zone);
        self.line = number;
        self.line_count += 1;
        let is_of_distribution = message.writer == LineWriter::Distribution;
        self.has_logger |= message.level.is_some() && !message.is_go_crash && !is_of_distribution;
        self.missing_server.take_if(|_| message.writer == LineWriter::Server);
        if let Some(place) = &mut self.missing_server {
            place.add_line(raw);
        }
        self.time = message.time.or(self.time);
        self.clock = message.clock.or(self.clock);
        let is_unrelated = is_of_distribution && !ETCD_WORDS.is_in(&message.text);
        if message.level == Some(LogLevel::Debug) || message.text.starts_with("trace[") || is_unrelated {
            return;
        }

        if self.exit.as_ref().is_some_and(|exit| self.has_passed(exit.entry.last_clock, EXIT_SECONDS)) {
            self.close_exit();
        }
        if !self.follow_process(&message) && !self.continue_exit(&message) && !self.follow_peer(&message) {
            self.add_message(&message);
        }
        self.follows_client = message.writer == LineWriter::Client;
        self.plain_line = message.level.is_none().then_some(message.text);
    }

    /// Returns true if etcd's logger has written any of the lines.
    pub(crate) fn has_logger(&self) -> bool {
        self.has_logger
    }

    pub(crate) fn finish(mut self) -> LogErrors {
        self.close_exit();
        self.drop_explained_peer_errors();

        let mut found = LogErrors::default();
        for mut entry in std::mem::take(&mut self.current) {
            // An alarm lasts without being logged again.
            let kind = entry.error.kind();
            entry.error.is_stale =
                kind != Some(SignatureKind::Storage) && self.has_passed(entry.last_clock, LONG_SECONDS);

            // Each replacement causes a few lines about membership.
            let is_common = entry.tolerated == ANY_NUMBER || kind == Some(SignatureKind::Membership);
            if entry.is_frequent || self.stands_out(&entry, is_common) {
                add_error(&mut found.current, entry);
            } else if !is_common || (kind.is_none() && !self.is_ready) {
                add_error(&mut found.occasional, entry);
            }
        }
        for entry in self.earlier {
            add_error(&mut found.earlier, entry);
        }

        for errors in [&mut found.current, &mut found.occasional, &mut found.earlier] {
            errors.sort_by_cached_key(LoggedError::rank);
        }
        found.missing_server = self.missing_server.filter(|_| !self.has_start);
        found.stop = self.stop.filter(|_| self.is_stopped).map(ErrorEntry::into_error);

        self.peers.retain(|_, state| matches!(state, PeerState::Removed));
        found.removed_peers = self.peers.into_keys().collect();
        found
    }

    /// Returns true if an error matters in this log, although a healthy member can log it as often.
    fn stands_out(&self, entry: &ErrorEntry, is_common: bool) -> bool {
        // A short excerpt was probably chosen for the error that it repeats.
        let is_short = self.line_count <= EXCERPT_LINES;
        let fills_log = is_short && entry.error.count * 10 >= self.line_count - self.lines_until_ready;

        match (self.has_start, self.is_ready) {
            (false, _) => fills_log,
            (true, true) => fills_log && !is_common && entry.error.count >= 3,
            (true, false) => self.logs_starts && !self.is_stopped && entry.tolerated != ANY_NUMBER,
        }
    }

    /// Keeps one network error for each peer: the most specific one, unless another has taken its place.
    fn drop_explained_peer_errors(&mut self) {
        let is_network = |entry: &ErrorEntry| entry.error.kind() == Some(SignatureKind::PeerNetwork);
        let peers: BTreeSet<_> = self.current.iter().filter_map(|entry| entry.peer).collect();

        for peer in peers {
            let of_peer = || self.current.iter().filter(|entry| entry.peer == Some(peer));
            let newest = of_peer().filter_map(|entry| entry.last_clock).max();
            let is_recent = |entry: &&ErrorEntry| {
                entry.last_clock.zip(newest).is_none_or(|(last, newest)| newest - last <= REPLACED_SECONDS)
            };

            let causes = of_peer().filter(|entry| entry.is_frequent).filter(is_recent);
            let Some(best) = causes.min_by_key(|entry| entry.error.rank()).map(|entry| entry.error.line) else {
                continue;
            };
            self.current.retain(|entry| entry.peer != Some(peer) || !is_network(entry) || entry.error.line == best);
        }
    }

    fn has_passed(&self, since: Option<i64>, seconds: i64) -> bool {
        self.clock.zip(since).is_some_and(|(now, since)| now - since > seconds)
    }

    /// Notes a start, a successful start or a stop. Returns false for any other line.
    fn follow_process(&mut self, message: &LogMessage) -> bool {
        let text = &message.text;
        if STARTS.is_in(text) || FIRST_MESSAGES.is_in(text) {
            self.close_exit();
            self.peers.clear();
            self.logs_starts |= message.level != Some(LogLevel::Warn);
            self.has_start = true;
            self.has_exited = false;
            self.is_ready = false;
            self.is_stopped = false;
        } else if READY_SIGNS.is_in(text) {
            self.close_exit();
            self.has_start = true;
            self.has_exited = false;
            self.is_ready = true;
            self.lines_until_ready = self.line_count;
            self.is_stopped = false;

            // A log can be in reverse order.
            let now = self.clock;
            self.resolve(|entry| now.is_none() || entry.last_clock <= now);
        } else if STOPS.is_in(text) {
            self.add_stop(message);
        } else {
            return false;
        }
        true
    }

    fn add_stop(&mut self, message: &LogMessage) {
        let mut stop = self.build_entry(message, None);
        stop.error.count += self.stop.as_ref().map_or(0, |earlier| earlier.error.count);
        self.stop = Some(stop);
        self.is_stopped = true;

        // The peers of a member that has served may just have been stopped before it.
        if self.is_ready
            && let Some(now) = self.clock
        {
            let is_recent = |entry: &ErrorEntry| entry.first_clock >= Some(now - CLUSTER_STOP_SECONDS);
            self.resolve(|entry| entry.is_part_of_restarts() && is_recent(entry));
        }
    }

    /// Notes that a peer is connected or removed, which ends its errors. Returns false for any other line.
    fn follow_peer(&mut self, message: &LogMessage) -> bool {
        let state = if message.text.contains("became active") {
            PeerState::Active(self.clock)
        } else if REMOVALS.is_in(&message.text) {
            PeerState::Removed
        } else {
            return false;
        };

        let Some(peer) = message.find_peer() else { return true };
        if self.peers.len() >= MAX_ENTRIES {
            self.peers.pop_first();
        }
        self.peers.insert(peer, state);

        // A rejected handshake names no peer. If it was that of another one, it is logged again within seconds.
        let is_handshake =
            |entry: &ErrorEntry| entry.peer.is_none() && entry.error.kind() == Some(SignatureKind::PeerCertificate);
        self.resolve(|entry| entry.peer == Some(peer) || is_handshake(entry));
        true
    }

    /// Returns true if the line belongs to the last exit. It then explains that exit, if the first line did not.
    fn continue_exit(&mut self, message: &LogMessage) -> bool {
        let Some(exit) = &mut self.exit else { return false };
        let is_repetition = message.is_go_crash || message.text.starts_with("execute job failed");
        if !is_repetition && (message.level.is_some() || is_flag_error(&message.text)) {
            return false;
        }

        // A consequence may be logged before its cause.
        let error = &mut exit.entry.error;
        if error.kind() == Some(SignatureKind::Symptom) {
            return false;
        }

        // What follows is usually a trace or the usage, whose words prove nothing.
        exit.trace_lines += 1;
        exit.is_panic |= message.is_go_crash;
        if error.signature.is_some() || exit.trace_lines > TRACE_LINES {
            return true;
        }

        exit.package = exit.package.or_else(|| find_panic_package(&message.text));
        if std::mem::take(&mut exit.is_cut) && !is_repetition && message.clock.is_none() {
            // A terminal has wrapped the line.
            error.quote += message.text.split("\",\"stacktrace").next().unwrap_or_default();
            error.signature = find_signature(&error.quote, true);
            return true;
        }

        // The functions of a trace complete a message such as `index out of range`.
        let with_function = format!("{} {}", error.quote.trim_start_matches("panic: "), message.text);
        let is_cause = |row: &&LogSignature| row.ends_process && row.kind != SignatureKind::Symptom;
        if let Some(row) = find_signature(&message.text, is_repetition).filter(is_cause) {
            error.signature = Some(row);
            error.quote = shorten(&message.text);
        } else if let Some(row) = find_signature(&with_function, false).filter(is_cause) {
            error.signature = Some(row);
        }
        true
    }

    fn add_message(&mut self, message: &LogMessage) {
        let text = &message.text;
        let ends = |entry: &ErrorEntry| entry.error.signature.is_some_and(|row| matches_any(text, row.resolved_by));
        self.resolve(ends);

        let is_of_script = message.level.is_none() && (text.starts_with("Error: ") || text.contains("ERROR ==> "));
        let is_fatal = message.level == Some(LogLevel::Fatal) || is_flag_error(text) || is_of_script;
        let signature = find_signature(text, is_fatal);
        if signature.is_some_and(|row| matches_any(text, row.resolved_by)) {
            return;
        }

        // etcdctl prints its error after the warning of the client library.
        let is_of_etcdctl = is_of_script && self.follows_client && !self.has_start && signature.is_none();
        let is_bystander = message.writer == LineWriter::Distribution && signature.is_none();
        if message.writer == LineWriter::Client || is_of_etcdctl || is_bystander {
            return self.add_client_error(message, signature);
        }

        // The level of a supervisor's line says nothing about etcd's process.
        let is_of_unit = text.contains(".service: ") && signature.is_some_and(LogSignature::is_obstacle);
        let has_no_level = message.level.is_none() || message.writer == LineWriter::Distribution;
        let is_exit = is_fatal || is_of_unit || (has_no_level && signature.is_some_and(|row| row.ends_process));
        let has_cause = signature.is_some_and(|row| row.kind != SignatureKind::Symptom);
        let stop_clock = self.stop.as_ref().and_then(|stop| stop.last_clock);
        let is_shutting_down = self.is_stopped && !self.has_passed(stop_clock, SHUTDOWN_SECONDS);
        if is_shutting_down && !is_of_script && !(is_exit && has_cause) {
            return;
        }

        if is_exit {
            self.add_exit(message, signature);
        } else if signature.is_some() {
            self.add_fault(message, signature);
        } else if !HARMLESS.is_in(text) {
            let is_failure = message.level == Some(LogLevel::Warn) && ERROR_WORDS.is_in(text);
            if is_failure || message.level == Some(LogLevel::Error) {
                self.add_fault(message, None);
            }
        }
    }

    fn add_client_error(&mut self, message: &LogMessage, signature: Option<&'static LogSignature>) {
        if message.level != Some(LogLevel::Info) {
            let mut entry = self.build_entry(message, signature.filter(|row| !row.ends_process));
            entry.error.is_of_client = true;
            add_entry(&mut self.current, entry);
        }
    }

    fn add_exit(&mut self, message: &LogMessage, signature: Option<&'static LogSignature>) {
        // The supervisor's line says less than the one that etcd has written before.
        let is_consequence = signature.is_some_and(|row| row.kind == SignatureKind::Symptom);
        let is_status = signature.is_some_and(|row| row.exit_cause == Some(ExitCause::Program)) && self.exit.is_some();
        if is_status || (is_consequence && self.has_exited) {
            return;
        }

        self.close_exit();
        let mut entry = self.build_entry(message, signature);
        entry.error.is_exit = true;
        entry.is_frequent = true;

        // Only its supervisor shows that the line before was the last one of etcd.
        if is_consequence
            && message.text.contains("process exited, code=exited")
            && let Some(last) = &self.plain_line
            && !last.contains(".service")
            && ERROR_WORDS.is_in(last)
            && find_signature(last, false).is_none()
        {
            entry.error.signature = find_signature(last, true);
            entry.error.quote = shorten(last);
        }

        self.is_stopped = false;
        self.has_exited = true;
        let package = message.trace.as_deref().and_then(find_panic_package);
        self.exit =
            Some(PendingExit { entry, is_cut: message.is_cut, trace_lines: 0, package, is_panic: message.is_go_crash });
    }

    /// Makes the pending exit the one that counts.
    fn close_exit(&mut self) {
        let Some(PendingExit { mut entry, package, is_panic, .. }) = self.exit.take() else { return };
        entry.error.signature = entry.error.signature.or(package.filter(|_| is_panic));
        entry.words = list_words(&entry.error.quote);

        // etcd often logs the error once more before it exits.
        let signature = entry.error.signature;
        self.current.retain(|other| other.error.is_exit || signature.is_none() || other.error.signature != signature);

        self.resolve(|other| other.error.is_exit && !other.is_like(&entry));
        add_entry(&mut self.current, entry);
    }

    fn add_fault(&mut self, message: &LogMessage, signature: Option<&'static LogSignature>) {
        let mut entry = self.build_entry(message, signature);
        let kind = entry.error.kind();
        if matches!(kind, Some(SignatureKind::Membership | SignatureKind::PeerCertificate | SignatureKind::PeerNetwork))
        {
            entry.peer = message.find_peer();
        }

        if let Some(peer) = entry.peer {
            match self.peers.get(&peer).copied() {
                Some(PeerState::Active(_)) if message.text.contains("became inactive") => {
                    self.peers.remove(&peer);
                }
                Some(PeerState::Active(since)) if !self.has_passed(since, PROBE_SECONDS) => return,
                Some(PeerState::Removed) if kind == Some(SignatureKind::PeerNetwork) => return,
                _ => {}
            }
        }
        add_entry(&mut self.current, entry);
    }

    fn build_entry(&self, message: &LogMessage, signature: Option<&'static LogSignature>) -> ErrorEntry {
        let tolerated = match signature {
            Some(row) => row.tolerated,
            None if message.level == Some(LogLevel::Error) => 0,
            None => ANY_NUMBER,
        };

        let error = LoggedError {
            signature,
            quote: shorten(&message.text),
            count: 1,
            first: self.time,
            last: self.time,
            has_own_time: message.time.is_some(),
            syslog_time: message.syslog_time.clone(),
            line: self.line,
            ..LoggedError::default()
        };
        ErrorEntry {
            error,
            words: list_words(&message.text),
            peer: None,
            first_clock: self.clock,
            last_clock: self.clock,
            burst: (self.clock, 1),
            tolerated,
            is_frequent: tolerated == 0,
        }
    }

    /// Ends some errors, and remembers those that are worth telling.
    fn resolve(&mut self, is_over: impl Fn(&ErrorEntry) -> bool) {
        for entry in self.current.extract_if(.., |entry| is_over(entry)) {
            let span = entry.last_clock.zip(entry.first_clock).map_or(0, |(last, first)| last - first);
            if entry.is_frequent && (span > LONG_SECONDS || !entry.is_part_of_restarts()) {
                add_entry(&mut self.earlier, entry);
            }
        }
    }
}

impl ErrorEntry {
    fn is_like(&self, other: &ErrorEntry) -> bool {
        let is_same_error = match (self.error.signature, other.error.signature) {
            (Some(own), Some(row)) => std::ptr::eq(own, row),
            (None, None) => self.words == other.words,
            _ => false,
        };
        let is_same_writer = self.error.is_of_client == other.error.is_of_client;
        is_same_error && is_same_writer && self.peer == other.peer && self.error.is_exit == other.error.is_exit
    }

    /// Returns true if the planned restart of any member can cause it.
    fn is_part_of_restarts(&self) -> bool {
        !self.error.is_exit && matches!(self.error.kind(), Some(SignatureKind::PeerNetwork | SignatureKind::Symptom))
    }

    fn into_error(self) -> LoggedError {
        let quote = quote_log_line(&remove_middle(&mask_secrets(&self.error.quote)));
        LoggedError { quote, peers: Vec::from_iter(self.peer), ..self.error }
    }
}

/// Adds a later entry, which continues one that is like it.
fn add_entry(entries: &mut Vec<ErrorEntry>, mut new: ErrorEntry) {
    if let Some(position) = entries.iter().position(|entry| entry.is_like(&new)) {
        let old = entries.remove(position);
        new.error.count += old.error.count;
        new.error.first = old.error.first.or(new.error.first);
        new.first_clock = old.first_clock.or(new.first_clock);

        let is_new_period = new.last_clock.zip(old.burst.0).is_some_and(|(now, start)| now - start > BURST_SECONDS);
        if !is_new_period {
            new.burst = (old.burst.0, old.burst.1 + 1);
        }
        new.is_frequent |= old.is_frequent || new.burst.1 > new.tolerated;
    }

    if entries.len() >= MAX_ENTRIES {
        let oldest_unknown = entries.iter().position(|entry| entry.error.signature.is_none() && !entry.error.is_exit);
        entries.remove(oldest_unknown.unwrap_or(0));
    }
    entries.push(new);
}

/// Adds an entry to the result, where the peers with the same error are one item.
fn add_error(errors: &mut Vec<LoggedError>, entry: ErrorEntry) {
    let mut new = entry.into_error();
    let is_same = |old: &LoggedError| {
        (old.signature, old.is_exit, old.is_of_client) == (new.signature, new.is_exit, new.is_of_client)
    };
    if new.signature.is_some()
        && let Some(position) = errors.iter().position(is_same)
    {
        let old = errors.remove(position);
        new.count += old.count;
        new.first = [old.first, new.first].into_iter().flatten().min();
        new.peers.extend(old.peers);
        new.peers.sort();
    }
    errors.push(new);
}

/// Returns the first words of a message, without its IDs, addresses and figures.
fn list_words(text: &str) -> String {
    text.split(' ').filter(|word| !word.contains(|letter: char| letter.is_ascii_digit())).take(8).collect()
}

fn shorten(text: &str) -> String {
    text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES)).0.to_owned()
}

/// Go wraps errors in each other, so the end of a long one says as much as its start.
fn remove_middle(text: &str) -> String {
    const KEPT_BYTES: usize = 150;
    if text.len() <= 2 * KEPT_BYTES + 50 {
        return text.to_owned();
    }

    let (start, _) = text.split_at(text.floor_char_boundary(KEPT_BYTES));
    let (_, end) = text.split_at(text.floor_char_boundary(text.len() - KEPT_BYTES));
    format!("{start} … {end}")
}
