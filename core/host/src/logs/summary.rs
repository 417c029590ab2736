//! The slow requests, disk stalls and elections in a member's log. A summary is small, however long the log is.

mod file;
mod groups;
mod request;
mod request_text;

use std::time::Duration;

use chrono::FixedOffset;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::UtcTimestamp;
use serde::{Deserialize, Serialize};

pub use self::file::{SavedLog, read_saved_log, summarize_log_file};
use self::groups::RequestGroups;
use self::request::{LoggedRequest, parse_go_duration};
use crate::logs::line::{LogLevel, LogLine, find_go_crash, is_partial_line, split_log_prefix};
use crate::logs::phrases::Phrases;
use crate::logs::signatures::is_flag_error;

/// The number of events of each kind that a summary lists.
const MAX_EVENTS: usize = 100;
/// Parsing takes most of the time, so only lines with one of these texts are parsed.
static MARKERS: Phrases = Phrases::new(&[
    "took too long",
    "trace",
    "request stats",
    "slow fdatasync",
    "sync duration of",
    "raft.node: ",
    "MsgTimeoutNow",
    "newRaft ",
    " became inactive",
]);
/// The number of lines at each end of a text that are searched for a time.
const EDGE_LINES: usize = 500;
/// The number of bytes that are kept of each end of a very long line.
const LINE_END_BYTES: usize = 64 << 10;
/// A transfer of leadership that takes longer has failed, and does not explain the next election.
const TRANSFER_NANOSECONDS: i64 = 5_000_000_000;

/// What a log shows of a period. Times are those of the member's host, and texts are escaped for terminals.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogSummary {
    /// The start of the period that was read, which may be later than the wanted one.
    pub from: Option<UtcTimestamp>,
    pub to: Option<UtcTimestamp>,
    /// True if the log has more lines of the wanted period than were read.
    pub is_cut_short: bool,
    /// The number of lines that have lost their end, as in a pager, and may have reported a slow request.
    #[serde(skip)]
    pub truncated_lines: u64,
    /// The number of lines in no known format.
    #[serde(skip)]
    pub unread_lines: u64,
    /// True if a line shows that etcd has ended itself.
    #[serde(skip)]
    pub has_exit: bool,
    /// False if no line shows that the log has the level info, at which etcd logs elections.
    pub has_info_lines: bool,
    pub slow_count: u64,
    /// The heaviest first: by their bytes, and then by the time in which they did not wait for Raft.
    pub requests: Vec<SlowRequests>,
    pub stall_count: u64,
    /// The last ones, the oldest first.
    pub stalls: Vec<DiskStall>,
    /// The last ones, the oldest first.
    pub elections: Vec<LoggedElection>,
    /// The last ones, the oldest first.
    pub disconnects: Vec<PeerDisconnect>,
}

/// The slow requests with one operation and key prefix.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequests {
    /// A word such as `range`, `put`, `delete`, `txn` or `lease_grant`.
    pub operation: String,
    pub prefix: Option<String>,
    pub count: u64,
    pub longest: Duration,
    pub total_time: Duration,
    /// The share of their time in which those with a trace waited for Raft. Near 1, something else has delayed them.
    pub raft_wait: Option<f64>,
    pub largest_response: u64,
    /// The sum of all responses.
    pub response_bytes: u64,
    pub largest_request: u64,
    /// The most frequent address.
    pub client: Option<String>,
    /// The most frequent user.
    pub user: Option<String>,
    pub last: Option<UtcTimestamp>,
}

/// A sync of the WAL that took more than a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStall {
    /// Its end.
    pub time: UtcTimestamp,
    pub took: Duration,
}

/// The moment at which a member learned of the leader of a new term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedElection {
    pub time: UtcTimestamp,
    pub term: u64,
    pub leader: MemberId,
    /// True if the old leader has handed over. Only its log and that of the new leader show this.
    pub is_transfer: bool,
    /// True for the first leader that a process saw, which may have been elected long before.
    pub is_at_start: bool,
}

/// The moment at which a member lost its connection to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerDisconnect {
    pub time: UtcTimestamp,
    pub peer: MemberId,
}

impl SlowRequests {
    /// Returns true for ranges, and for transactions that return more than they send.
    pub fn is_read(&self) -> bool {
        self.operation == "range" || (self.operation == "txn" && self.largest_response > self.largest_request)
    }

    /// Returns the time since the last one.
    pub fn age(&self, now: UtcTimestamp) -> Option<Duration> {
        let nanoseconds = now.0.saturating_sub(self.last?.0);
        Some(Duration::from_nanos(nanoseconds.try_into().unwrap_or(0)))
    }

    /// Returns true if the last one is recent enough to describe the present.
    pub fn is_current(&self, now: UtcTimestamp) -> bool {
        self.age(now).is_some_and(|age| age <= Duration::from_secs(120))
    }

    /// Returns words for a message, such as `range /app/pods/`.
    pub fn label(&self) -> String {
        match &self.prefix {
            Some(prefix) => format!("{} {prefix}", self.operation),
            None => self.operation.clone(),
        }
    }

    /// Returns the time in which they did not wait for Raft.
    pub fn own_seconds(&self) -> f64 {
        self.total_time.as_secs_f64() * (1.0 - self.raft_wait.unwrap_or(0.0))
    }

    /// Returns what groups are ranked by. Bytes come first, because most slow requests have only waited for others.
    pub fn weight(&self) -> (u64, Duration) {
        const NEGLIGIBLE_BYTES: u64 = 50_000;

        let is_large = self.largest_response.max(self.largest_request) >= NEGLIGIBLE_BYTES;
        let bytes = self.largest_request.saturating_mul(self.count).saturating_add(self.response_bytes);
        (if is_large { bytes } else { 0 }, Duration::try_from_secs_f64(self.own_seconds()).unwrap_or_default())
    }
}

/// Builds a summary from the parts of a log, in their order.
pub(crate) struct LogSummarizer {
    since: Option<UtcTimestamp>,
    zone: FixedOffset,
    summary: LogSummary,
    groups: RequestGroups,
    /// The start of a line that a container runtime has split.
    partial_line: Vec<u8>,
    last_transfer: Option<UtcTimestamp>,
    last_term: Option<u64>,
    is_starting: bool,
    /// True in the stack trace or the usage that follows an exit.
    is_after_exit: bool,
    line_count: u64,
}

impl LogSummarizer {
    /// With `since`, earlier lines and those without a time are ignored.
    pub(crate) fn new(since: Option<UtcTimestamp>, zone: FixedOffset) -> Self {
        LogSummarizer {
            since,
            zone,
            summary: LogSummary::default(),
            groups: RequestGroups::default(),
            partial_line: Vec::new(),
            last_transfer: None,
            last_term: None,
            is_starting: false,
            is_after_exit: false,
            line_count: 0,
        }
    }

    /// Adds whole lines.
    pub(crate) fn add_text(&mut self, text: &str) {
        self.add_text_and_pass_on(text, &mut |_, _| {});
    }

    /// Adds whole lines, and passes each on with its number. Those that a container runtime has split are joined.
    fn add_text_and_pass_on(&mut self, text: &str, take: &mut dyn FnMut(u64, &str)) {
        self.extend_period(find_first_time(text.lines(), self.zone));
        self.extend_period(find_first_time(text.lines().rev(), self.zone));

        for line in text.lines() {
            self.line_count += 1;
            let is_partial = is_partial_line(line);
            if !is_partial && self.partial_line.is_empty() {
                self.add_line(line);
                take(self.line_count, line);
                continue;
            }

            let part = if self.partial_line.is_empty() { line } else { split_log_prefix(line).1 };
            self.partial_line.extend_from_slice(part.as_bytes());
            shorten_line(&mut self.partial_line);
            if !is_partial {
                let whole = std::mem::take(&mut self.partial_line);
                let whole = String::from_utf8_lossy(&whole);
                self.add_line(&whole);
                take(self.line_count, &whole);
            }
        }
    }

    pub(crate) fn finish(self) -> LogSummary {
        let requests = self.groups.finish();
        let slow_count = requests.iter().map(|group| group.count).sum();
        LogSummary { slow_count, requests, ..self.summary }
    }

    fn extend_period(&mut self, time: Option<UtcTimestamp>) {
        let Some(time) = time else { return };
        let time = self.since.map_or(time, |since| since.max(time));
        self.summary.from = Some(self.summary.from.map_or(time, |from| from.min(time)));
        self.summary.to = self.summary.to.max(Some(time));
    }

    /// Notes levels, exits and unknown formats, mostly by their looks, which is much faster than parsing.
    fn classify_line(&mut self, text: &str) {
        static INFO_MARKS: Phrases = Phrases::new(&["info", "INFO", " I | ", "PRIORITY"]);
        static FATAL_MARKS: Phrases = Phrases::new(&[r#""level":"fatal""#, r#""level":"panic""#, " C | ", "\tfatal\t"]);
        static LOGGER_MARKS: Phrases = Phrases::new(&[r#""level"#, " | ", ".go:", "raft20"]);
        // The lines of the journal, of Docker, of gRPC and of Bitnami's scripts.
        static OTHER_MARKS: Phrases =
            Phrases::new(&["]: ", "__REALTIME_TIMESTAMP", r#"{"log":"#, "WARNING", "==>", "-- Boot", " begin"]);

        // etcd logs its variables before it applies its level.
        if !self.summary.has_info_lines && INFO_MARKS.is_in(text) && !text.contains("environment variable") {
            self.summary.has_info_lines =
                LogLine::parse(text, self.zone).level == Some(LogLevel::Info) && !text.contains("\"systemd\"");
        }

        if FATAL_MARKS.is_in(text) || find_go_crash(text).is_some() || is_flag_error(text) {
            self.summary.has_exit = true;
            self.is_after_exit = true;
        } else if LOGGER_MARKS.is_in(text) {
            self.is_after_exit = self.is_after_exit && !text.contains(r#""ts":"#) && !text.contains(" I | ");
        } else if !self.is_after_exit && !text.trim().is_empty() && !OTHER_MARKS.is_in(text) {
            self.summary.unread_lines += u64::from(split_log_prefix(text).1 == text);
        }
    }

    fn add_line(&mut self, text: &str) {
        self.classify_line(text);
        if is_truncated(text, self.zone) {
            self.summary.truncated_lines += 1;
            return;
        }
        if !MARKERS.is_in(text) {
            return;
        }

        let line = LogLine::parse(text, self.zone);
        let is_wanted = line.time >= self.since;
        self.extend_period(line.time);

        if let Some(request) = LoggedRequest::parse(&line) {
            if is_wanted {
                self.groups.add_request(request);
            }
        } else if is_wanted && let Some(took) = parse_stall(&line) {
            self.summary.stall_count += 1;
            if let Some(time) = line.time {
                push_event(&mut self.summary.stalls, DiskStall { time, took });
            }
        } else if is_wanted && let Some(disconnect) = parse_disconnect(&line) {
            push_event(&mut self.summary.disconnects, disconnect);
        } else if let Some(election) = self.follow_raft(&line)
            && is_wanted
        {
            push_event(&mut self.summary.elections, election);
        }
    }

    /// Notes what explains the next election, and returns the election that a line reports.
    fn follow_raft(&mut self, line: &LogLine) -> Option<LoggedElection> {
        if line.message.contains("newRaft ") {
            self.is_starting = true;
        }
        if line.message.contains("MsgTimeoutNow") {
            self.last_transfer = line.time;
        }

        let (leader, term) = parse_new_leader(&line.message)?;
        let is_at_start = std::mem::take(&mut self.is_starting);
        // A member that was cut off or restarted finds the same leader again.
        if self.last_term.replace(term) == Some(term) {
            return None;
        }

        let time = line.time?;
        let transfer = self.last_transfer.take();
        let is_transfer = transfer.is_some_and(|start| time.0.saturating_sub(start.0) <= TRANSFER_NANOSECONDS);
        Some(LoggedElection { time, term, leader, is_transfer, is_at_start })
    }
}

pub(crate) fn find_first_time<'l>(lines: impl Iterator<Item = &'l str>, zone: FixedOffset) -> Option<UtcTimestamp> {
    lines.take(EDGE_LINES).find_map(|line| LogLine::parse(line, zone).time)
}

/// Recognizes the start of a line in JSON, or of the sentence of etcd 3.4 about a slow request, without its end.
fn is_truncated(line: &str, zone: FixedOffset) -> bool {
    const SENTENCE_STARTS: [&str; 2] = ["etcdserver: request \"", "etcdserver: read-only range "];

    if line.trim_end().ends_with('}') {
        return false;
    }
    if line.contains(r#"{"level":"#) {
        return LogLine::parse(line, zone).level.is_none();
    }
    SENTENCE_STARTS.iter().any(|start| line.contains(start)) && !line.contains(") to execute")
}

/// Removes the middle of a very long line. That lies in the text of a request, so the line can still be parsed, as
/// long as no escape sequence is cut in two.
fn shorten_line(line: &mut Vec<u8>) {
    if line.len() <= 3 * LINE_END_BYTES {
        return;
    }

    let tail = line.len() - LINE_END_BYTES;
    let start = line.iter().take(LINE_END_BYTES).rposition(u8::is_ascii_alphanumeric).unwrap_or(0) + 1;
    let end = tail + line.iter().skip(tail).position(u8::is_ascii_alphanumeric).unwrap_or(0);
    line.drain(start..end);
}

fn push_event<T>(events: &mut Vec<T>, event: T) {
    if events.len() == MAX_EVENTS {
        events.remove(0);
    }
    events.push(event);
}

fn parse_stall(line: &LogLine) -> Option<Duration> {
    if line.message == "slow fdatasync" {
        return request::get_duration(line, "took");
    }

    let (_, rest) = line.message.split_once("sync duration of ")?;
    parse_go_duration(rest.split_once(',')?.0)
}

/// Parses `peer became inactive`. The text format of etcd 3.4 has the ID after the first word.
fn parse_disconnect(line: &LogLine) -> Option<PeerDisconnect> {
    let (subject, _) = line.message.split_once(" became inactive")?;
    let peer = match line.fields.get_text("peer-id") {
        Some(id) => id,
        None => subject.rsplit_once("peer ")?.1,
    };
    Some(PeerDisconnect { time: line.time?, peer: peer.parse().ok()? })
}

/// Parses `raft.node: A elected leader B at term 3` and `raft.node: A changed leader from B to C at term 3`.
fn parse_new_leader(message: &str) -> Option<(MemberId, u64)> {
    let (_, event) = message.split_once("raft.node: ")?;
    let (change, term) = event.split_once(" at term ")?;
    let (_, leader) = change.split_once(" elected leader ").or_else(|| change.split_once(" to "))?;
    Some((leader.parse().ok()?, term.parse().ok()?))
}

#[cfg(test)]
mod tests;
