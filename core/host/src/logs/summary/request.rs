//! One slow request. etcd logs it in up to three lines, which share no ID, and of which each has a part of the facts.

use std::hash::{DefaultHasher, Hasher};
use std::net::SocketAddr;
use std::time::Duration;

use etcdsh_base::units::{ElapsedTime, UtcTimestamp};
use etcdsh_base::value::{Value, parse_elapsed};
use itertools::Itertools;
use serde_json::Value as Json;

use super::request_text::{RequestText, parse_leading_number, split_quoted};
use crate::logs::line::{LogLevel, LogLine, parse_zoned_time};

/// Stands for the prefix of a range without bounds.
pub(super) const ALL_KEYS: &str = "(all keys)";
/// Stands for operations without a name.
pub(super) const OTHER_OPERATION: &str = "other";
/// The most directories in a prefix. Under Kubernetes, they reach to the namespace.
const PREFIX_DEPTH: usize = 3;
/// The most bytes of a prefix or a name.
const MAX_NAME_BYTES: usize = 120;
/// At the level debug, etcd logs all requests. This is its limit for slow ones at the other levels.
const SLOW_CALL: Duration = Duration::from_millis(300);
/// The steps of a trace in which a read and a write wait for the quorum, and for earlier writes.
const RAFT_STEPS: [&str; 2] = ["'agreement among raft nodes", "'process raft request'"];
/// The times in a log may be rounded.
const TOLERANCE_NANOSECONDS: i64 = 5_000_000;

/// The lines about a request, in the order in which etcd writes them. The time of each includes that of those before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestStage {
    /// `took too long` has the user.
    #[default]
    Apply,
    /// A trace has the wait for Raft.
    Trace,
    /// `request stats` has the client.
    Call,
}

#[derive(Debug, Default)]
pub(super) struct LoggedRequest {
    pub(super) stage: RequestStage,
    pub(super) operation: String,
    pub(super) prefix: Option<String>,
    key_hash: Option<u64>,
    pub(super) took: Duration,
    start: Option<UtcTimestamp>,
    pub(super) end: Option<UtcTimestamp>,
    pub(super) raft_wait: Option<Duration>,
    pub(super) request_bytes: u64,
    pub(super) response_bytes: u64,
    pub(super) client: Option<String>,
    pub(super) user: Option<String>,
}

impl LoggedRequest {
    pub(super) fn parse(line: &LogLine) -> Option<Self> {
        let mut request = match line.message.as_str() {
            "apply request took too long" => {
                let took = get_duration(line, "took")?;
                parse_apply(get_field(line, "prefix"), get_field(line, "request"), get_field(line, "response"), took)
            }
            "request stats" => parse_call(line)?,
            "trace" => parse_trace(line, get_field(line, "operation"))?,
            // Before 3.7, the operation follows the ID of the trace.
            message if message.starts_with("trace[") => parse_trace(line, message.split_once("] ")?.1)?,
            message => parse_apply_text(message)?,
        };

        // A busy member writes the line some time after the end of the request.
        let latest_start = line.time.map(|end| UtcTimestamp(end.0.saturating_sub(ElapsedTime::from(request.took).0)));
        request.start = request.start.into_iter().chain(latest_start).min();
        request.end = line.time;
        Some(request)
    }

    /// Returns whether an earlier line can be about the same request.
    pub(super) fn can_follow(&self, earlier: &LoggedRequest) -> bool {
        if earlier.stage >= self.stage || self.key_hash.zip(earlier.key_hash).is_some_and(|(own, other)| own != other) {
            return false;
        }

        let starts = self.start.zip(earlier.start);
        let includes_it = starts.is_none_or(|(own, other)| own.0.saturating_sub(other.0) <= TOLERANCE_NANOSECONDS);
        includes_it && self.operation == earlier.operation
    }

    pub(super) fn merge_with(self, earlier: LoggedRequest) -> Self {
        LoggedRequest {
            prefix: earlier.prefix.or(self.prefix),
            key_hash: earlier.key_hash.or(self.key_hash),
            took: self.took.max(earlier.took),
            raft_wait: self.raft_wait.or(earlier.raft_wait),
            request_bytes: self.request_bytes.max(earlier.request_bytes),
            response_bytes: self.response_bytes.max(earlier.response_bytes),
            user: earlier.user,
            ..self
        }
    }

    fn new(stage: RequestStage, operation: &str, took: Duration) -> Self {
        LoggedRequest { stage, operation: name_operation(operation), took, ..LoggedRequest::default() }
    }

    fn with_key(self, key: Option<&[u8]>, range_end: &[u8]) -> Self {
        let has_keys = matches!(self.operation.as_str(), "range" | "put" | "delete" | "txn");
        let Some(key) = key.filter(|_| has_keys) else { return self };

        // A trace has lost the bytes of a key that are not UTF-8.
        let ascii: Vec<u8> = key.iter().copied().filter(u8::is_ascii).take(4 * MAX_NAME_BYTES).collect();
        let mut hasher = DefaultHasher::new();
        hasher.write(&ascii);
        LoggedRequest { prefix: Some(choose_prefix(key, range_end)), key_hash: Some(hasher.finish()), ..self }
    }
}

/// `kind` is empty for a write, and otherwise ends in words such as `read-only range `.
fn parse_apply(kind: &str, request: &str, response: &str, took: Duration) -> LoggedRequest {
    let text = RequestText::parse(request);
    let operation = match kind.split_once("read-only ") {
        Some((_, operation)) => operation.trim(),
        None => text.operation.unwrap_or(OTHER_OPERATION),
    };

    LoggedRequest {
        request_bytes: text.value_bytes,
        response_bytes: response.rsplit_once("size:").map_or(0, |(_, size)| parse_leading_number(size)),
        user: text.user.as_deref().map(to_short_text),
        ..LoggedRequest::new(RequestStage::Apply, operation, took).with_key(text.key.as_deref(), &text.range_end)
    }
}

/// Parses the sentence of etcd 3.4: `read-only range request "…" with result "…" took too long (1.2s) to execute`.
fn parse_apply_text(message: &str) -> Option<LoggedRequest> {
    let (subject, end) = message.rsplit_once(" took too long (")?;
    let took = parse_go_duration(end.split_once(')')?.0)?;
    let (kind, quoted) = subject.split_once("request ")?;
    let (request, response) = split_quoted(quoted)?;
    Some(parse_apply(kind, &String::from_utf8_lossy(&request), response, took))
}

fn parse_trace(line: &LogLine, operation: &str) -> Option<LoggedRequest> {
    // This loop of the member serves all waiting reads.
    if operation == "linearizableReadLoop" {
        return None;
    }

    let took = get_duration(line, "duration")?;
    let mut raft_wait = Duration::ZERO;
    for step in line.fields.get_other("steps").and_then(Json::as_array).into_iter().flatten().filter_map(Json::as_str) {
        if RAFT_STEPS.iter().any(|name| step.contains(name))
            && let Some((_, duration)) = step.rsplit_once("(duration: ")
        {
            raft_wait = raft_wait.saturating_add(parse_go_duration(duration.trim_end_matches(')')).unwrap_or_default());
        }
    }

    // The details have no quotes: `{range_begin:/a; range_end:/b; …}` or `{key:/a; req_size:24; …}`.
    let detail = get_field(line, "detail");
    let from_key = detail.strip_prefix("{range_begin:").or_else(|| detail.strip_prefix("{key:")).unwrap_or_default();
    let range = from_key.split_once("; range_end:");
    let put = from_key.rsplit_once("; req_size:");
    let key = range.or(put).map(|(key, _)| key.as_bytes());
    let range_end = range.and_then(|(_, rest)| rest.split("; ").next()).unwrap_or_default();

    Some(LoggedRequest {
        start: parse_zoned_time(get_field(line, "start")),
        raft_wait: Some(raft_wait.min(took)),
        request_bytes: put.map_or(0, |(_, size)| parse_leading_number(size)),
        ..LoggedRequest::new(RequestStage::Trace, operation, took).with_key(key, range_end.as_bytes())
    })
}

fn parse_call(line: &LogLine) -> Option<LoggedRequest> {
    // The other services have locks and campaigns, which are meant to wait.
    let (_, method) = get_field(line, "response type").strip_prefix("/etcdserverpb.")?.split_once('/')?;
    let took = get_duration(line, "time spent")?;
    if line.level == Some(LogLevel::Debug) && took < SLOW_CALL {
        return None;
    }

    let text = RequestText::parse(get_field(line, "request content"));
    let get_size = |name: &str| line.fields.get_other(name).and_then(Json::as_u64).unwrap_or(0);
    let remote = get_field(line, "remote").parse::<SocketAddr>().ok();

    Some(LoggedRequest {
        start: parse_zoned_time(get_field(line, "start time")),
        request_bytes: get_size("request size"),
        response_bytes: get_size("response size"),
        client: remote.map(|address| address.ip().to_canonical().to_string()),
        ..LoggedRequest::new(RequestStage::Call, method, took).with_key(text.key.as_deref(), &text.range_end)
    })
}

/// Returns one word for the names that an operation has in the three lines, such as `DeleteRange` and `delete_range`.
fn name_operation(logged: &str) -> String {
    let mut name = String::new();
    let mut follows_lowercase = false;
    for letter in logged.chars().take(MAX_NAME_BYTES) {
        if follows_lowercase && letter.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '_' });
        follows_lowercase = letter.is_ascii_lowercase();
    }

    match name.as_str() {
        "delete_range" => "delete".to_owned(),
        "range_streaming" => "range".to_owned(),
        "transaction" => "txn".to_owned(),
        "compact" => "compaction".to_owned(),
        _ if name.starts_with("user_") || name.starts_with("role_") => format!("auth_{name}"),
        _ => name,
    }
}

/// Returns the prefix that a range lists, or else the directory of its key. A key without one stands for itself.
fn choose_prefix(key: &[u8], range_end: &[u8]) -> String {
    if key == b"\0" && range_end == b"\0" {
        return ALL_KEYS.to_owned();
    }

    // The later pages of a list start at any key, but have the same end: the prefix with its last byte increased.
    let mut listed = None;
    if let Some((last, start)) = range_end.split_last()
        && key.starts_with(start)
        && key.get(start.len()) == Some(&last.wrapping_sub(1))
    {
        listed = key.get(..range_end.len());
    }

    let mut prefix = to_short_text(listed.unwrap_or(key));
    let deepest = list_directory_ends(&prefix).take(PREFIX_DEPTH).enumerate().last();
    if let Some((index, end)) = deepest
        && (index == PREFIX_DEPTH - 1 || listed.is_none())
    {
        prefix.truncate(end);
    }
    prefix
}

/// Lists the lengths of a key's directories. Keys without slashes often have colons in their place.
pub(super) fn list_directory_ends(key: &str) -> impl DoubleEndedIterator<Item = usize> {
    let separator = if key.contains('/') { b'/' } else { b':' };
    key.bytes().positions(move |byte| byte == separator).map(|at| at + 1).filter(|end| *end > 1)
}

fn to_short_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..MAX_NAME_BYTES).unwrap_or(bytes)).into_owned()
}

fn get_field<'l>(line: &'l LogLine, name: &str) -> &'l str {
    line.fields.get_text(name).unwrap_or_default()
}

/// A program that embeds etcd may log durations as seconds.
pub(super) fn get_duration(line: &LogLine, name: &str) -> Option<Duration> {
    match line.fields.get_text(name) {
        Some(text) => parse_go_duration(text),
        None => Duration::try_from_secs_f64(line.fields.get_other(name)?.as_f64()?).ok(),
    }
}

pub(super) fn parse_go_duration(text: &str) -> Option<Duration> {
    parse_elapsed(&Value::from(text.to_owned())).map(|nanoseconds| ElapsedTime(nanoseconds).to_duration())
}
