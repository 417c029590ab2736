//! One line of etcd's log: in JSON, in the format `console`, or in the text of etcd 3.4. journalctl, `kubectl logs` or
//! a container runtime may have wrapped it.

use chrono::{DateTime, FixedOffset, NaiveDateTime};
use etcdsh_base::units::{UtcTimestamp, escape_word};
use serde::Deserialize;

use super::fields::LogFields;
use super::phrases::Phrases;

etcdsh_base::choice! {
    /// The levels of etcd's log.
    pub enum LogLevel {
        Debug = "debug",
        Info = "info",
        Warn = "warn",
        Error = "error",
        /// The process exits.
        Fatal = "fatal",
    }
}

impl LogLevel {
    /// Reads the word of a level, or the letter that etcd 3.4 has for it.
    pub(crate) fn parse(word: &str) -> Option<Self> {
        match word.to_ascii_lowercase().as_str() {
            "debug" | "d" | "t" => Some(Self::Debug),
            "info" | "i" | "n" => Some(Self::Info),
            "warn" | "warning" | "w" => Some(Self::Warn),
            "error" | "dpanic" | "e" => Some(Self::Error),
            "fatal" | "panic" | "c" => Some(Self::Fatal),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogLine {
    pub time: Option<UtcTimestamp>,
    /// None for what no logger has written, such as a stack trace.
    pub level: Option<LogLevel>,
    pub message: String,
    pub fields: LogFields,
}

impl LogLine {
    /// Parses any line; one in an unknown format is all message. The times of etcd 3.4 name no zone. They are read in
    /// `zone`, unless the wrapping has a time.
    pub fn parse(line: &str, zone: FixedOffset) -> Self {
        if line.contains('\x1b') {
            let plain = strip_ansi_escapes::strip_str(line);
            return Self::parse_labelled(&plain, zone);
        }
        Self::parse_labelled(line, zone)
    }

    /// Other text can look like a label, so one counts only if a line with a time follows it.
    fn parse_labelled(line: &str, zone: FixedOffset) -> Self {
        let whole = Self::parse_wrapped(line, None, zone);
        if whole.time.is_some() {
            return whole;
        }

        let inner = strip_label(line).map(|rest| Self::parse_wrapped(rest, None, zone));
        inner.filter(|inner| inner.time.is_some()).unwrap_or(whole)
    }

    fn parse_wrapped(line: &str, outer_time: Option<UtcTimestamp>, zone: FixedOffset) -> Self {
        let (prefix_time, line) = split_log_prefix(line.trim_end());
        let outer_time = prefix_time.or(outer_time);

        if let Some(parsed) = parse_json(line, zone).or_else(|| parse_console(line)) {
            return LogLine { time: parsed.time.or(outer_time), ..parsed };
        }
        if let Some(parsed) = parse_text(line, zone).or_else(|| parse_raft_text(line, zone)) {
            return LogLine { time: outer_time.or(parsed.time), ..parsed };
        }

        let level = is_go_crash(line).then_some(LogLevel::Fatal);
        LogLine { time: outer_time, level, message: line.to_owned(), fields: LogFields::default() }
    }
}

static GO_CRASHES: Phrases = Phrases::new(&["panic: ", "fatal error: "]);

/// Returns true for the line with which Go's runtime ends a process.
pub(crate) fn is_go_crash(line: &str) -> bool {
    find_go_crash(line) == Some(0)
}

/// Finds the start of such a line behind any prefix, but not in the field of another program's line.
pub(crate) fn find_go_crash(line: &str) -> Option<usize> {
    let start = GO_CRASHES.find_in(line)?;
    if line.split_at(start).0.contains(['"', '=']) { None } else { Some(start) }
}

/// Returns the container that `kubectl logs --prefix` or `docker compose logs` names before a line.
pub(crate) fn find_container(line: &str) -> Option<&str> {
    let (first, rest) = line.split_once(' ')?;
    if let Some(pod) = first.strip_prefix("[pod/") {
        return pod.strip_suffix(']');
    }

    // A single letter is a level of etcd 3.4.
    (first.len() > 1 && rest.trim_start().starts_with('|')).then_some(first)
}

/// Splits off what a container runtime, `--timestamps`, journalctl or syslog puts before a line, and returns its time.
pub(crate) fn split_log_prefix(line: &str) -> (Option<UtcTimestamp>, &str) {
    if line.starts_with('{') {
        return (None, line);
    }

    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    if let Some(time) = parse_zoned_time(first) {
        return (Some(time), strip_stream(rest).or_else(|| strip_sender(rest)).unwrap_or(rest));
    }

    // The traditional time of syslog, such as `Jan  2 03:04:05`, has neither a year nor a zone.
    if first.parse::<chrono::Month>().is_ok()
        && let Some(rest) = rest.trim_start().splitn(3, ' ').nth(2).and_then(strip_sender)
    {
        return (None, rest);
    }
    (None, line)
}

/// Returns true if a container runtime has split a long line, and this is not its last part.
pub(crate) fn is_partial_line(line: &str) -> bool {
    line.split_once(' ').is_some_and(|(_, rest)| rest.starts_with("stderr P ") || rest.starts_with("stdout P "))
}

/// Escapes a name that a client has chosen. In a message, backticks would mark a command.
pub(crate) fn escape_name(name: &str) -> String {
    escape_word(name).replace('`', "\\u{60}")
}

/// Strips the source that `kubectl logs --prefix`, `docker compose logs`, the other formats of journalctl or a log
/// collector put before a line.
pub(crate) fn strip_label(line: &str) -> Option<&str> {
    let (first, rest) = line.split_once(' ')?;
    if first.starts_with("[pod/") {
        return Some(rest);
    }
    if let Some(rest) = rest.trim_start().strip_prefix("| ") {
        return Some(rest);
    }

    match line.find(r#"{"level":"#) {
        Some(start) => line.get(start..),
        None => line.split_once("]: ").map(|(_, rest)| rest),
    }
}

/// Strips `stderr F`: the stream, and whether the line is full or partial.
fn strip_stream(text: &str) -> Option<&str> {
    let tagged = text.strip_prefix("stderr ").or_else(|| text.strip_prefix("stdout "))?;
    Some(tagged.split_once(' ').map_or("", |(_, rest)| rest))
}

/// Strips `HOST PROGRAM[PID]:`.
fn strip_sender(text: &str) -> Option<&str> {
    let mut parts = text.splitn(3, ' ');
    let host = parts.next()?;
    let program = parts.next()?;

    let is_sender = !host.starts_with('{') && (program.ends_with("]:") || program == "etcd:");
    is_sender.then(|| parts.next().unwrap_or_default())
}

fn parse_json(line: &str, zone: FixedOffset) -> Option<LogLine> {
    // An error of the parser costs more than a line that it accepts.
    if !line.trim_start().starts_with('{') {
        return None;
    }

    let fields: LogFields = serde_json::from_str(line).ok()?;
    if fields.get_text("__REALTIME_TIMESTAMP").is_some() {
        return parse_journal_entry(&fields, zone);
    }

    // Docker's logging driver json-file.
    if let Some(inner) = fields.get_text("log")
        && let Some(time) = fields.get_text("time")
    {
        return Some(LogLine::parse_wrapped(inner, parse_zoned_time(time), zone));
    }

    let message = fields.get_text("msg")?.to_owned();
    let level = fields.get_text("level").and_then(LogLevel::parse);
    Some(LogLine { time: parse_json_time(&fields), level, message, fields })
}

/// Parses a line of `journalctl -o json`.
fn parse_journal_entry(entry: &LogFields, zone: FixedOffset) -> Option<LogLine> {
    let microseconds: i64 = entry.get_text("__REALTIME_TIMESTAMP")?.parse().ok()?;
    let time = UtcTimestamp(microseconds.checked_mul(1000)?);
    let text = match entry.get_text("MESSAGE") {
        Some(text) => text.to_owned(),
        // A message with control characters is a list of bytes.
        None => String::from_utf8_lossy(&Vec::deserialize(entry.get_other("MESSAGE")?).ok()?).into_owned(),
    };

    // All output of a unit has one priority. The messages of systemd, and those that etcd 3.4 sends, have their own.
    let priority = match entry.get_text("PRIORITY") {
        _ if entry.get_text("_TRANSPORT") == Some("stdout") => None,
        Some("0" | "1" | "2") => Some(LogLevel::Fatal),
        Some("3") => Some(LogLevel::Error),
        Some("4") => Some(LogLevel::Warn),
        Some("5" | "6") => Some(LogLevel::Info),
        Some("7") => Some(LogLevel::Debug),
        _ => None,
    };

    let parsed = LogLine::parse_wrapped(&text, Some(time), zone);
    Some(LogLine { level: parsed.level.or(priority), ..parsed })
}

/// Parses a line whose parts are separated by tabs: time, level, logger, caller, message, and the fields in JSON.
fn parse_console(line: &str) -> Option<LogLine> {
    let mut parts = line.split('\t');
    let time = parse_zoned_time(parts.next()?);
    let level = LogLevel::parse(parts.next()?)?;

    let last = parts.next_back()?;
    let (message, fields) = match serde_json::from_str(last) {
        Ok(fields) => (parts.next_back()?, fields),
        Err(_) => (last, LogFields::default()),
    };
    Some(LogLine { time, level: Some(level), message: message.to_owned(), fields })
}

/// Parses a line such as `2026-01-02 03:04:05.678901 W | etcdserver: …`.
fn parse_text(line: &str, zone: FixedOffset) -> Option<LogLine> {
    let (head, message) = line.split_once(" | ")?;
    let (time, letter) = head.rsplit_once(' ')?;
    let level = LogLevel::parse(letter)?;

    let time = parse_local_time(time, "%Y-%m-%d %H:%M:%S%.f", zone);
    Some(LogLine { time, level: Some(level), message: message.to_owned(), fields: LogFields::default() })
}

/// Parses a line such as `raft2026/01/02 03:04:05 INFO: …`.
fn parse_raft_text(line: &str, zone: FixedOffset) -> Option<LogLine> {
    let (head, message) = line.strip_prefix("raft")?.split_once(": ")?;
    let (time, word) = head.rsplit_once(' ')?;
    let level = LogLevel::parse(word)?;

    let time = parse_local_time(time, "%Y/%m/%d %H:%M:%S", zone);
    Some(LogLine { time, level: Some(level), message: message.to_owned(), fields: LogFields::default() })
}

/// Until it has read its settings, etcd may log the time as seconds since 1970.
fn parse_json_time(fields: &LogFields) -> Option<UtcTimestamp> {
    let Some(seconds) = fields.get_other("ts") else { return parse_zoned_time(fields.get_text("ts")?) };
    let span = std::time::Duration::try_from_secs_f64(seconds.as_f64()?).ok()?;
    span.as_nanos().try_into().ok().map(UtcTimestamp)
}

pub(crate) fn parse_zoned_time(text: &str) -> Option<UtcTimestamp> {
    // The first parser is much faster, but needs a colon in the zone.
    let time =
        DateTime::parse_from_rfc3339(text).or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M:%S%.f%#z"));
    time.ok()?.timestamp_nanos_opt().map(UtcTimestamp)
}

fn parse_local_time(text: &str, format: &str, zone: FixedOffset) -> Option<UtcTimestamp> {
    let local = NaiveDateTime::parse_from_str(text, format).ok()?;
    local.and_local_timezone(zone).single()?.timestamp_nanos_opt().map(UtcTimestamp)
}

#[cfg(test)]
mod tests {
    use etcdsh_base::units::format_rfc3339;
    use rstest::rstest;

    use super::*;

    fn parse(line: &str) -> LogLine {
        LogLine::parse(line, FixedOffset::east_opt(3600).unwrap())
    }

    #[rstest]
    #[case(r#"{"level":"warn","ts":"2026-01-02T03:04:05.000Z","caller":"a.go:1","msg":"too slow"}"#)]
    #[case(r#"{"level":"warn","ts":"2026-01-02T11:04:05.000000+0800","msg":"too slow"}"#)]
    #[case(r#"{"level":"warn","ts":1767323045.0,"msg":"too slow"}"#)]
    #[case("2026-01-02T03:04:05.000Z\twarn\traft\ta.go:1\ttoo slow\t{\"took\": \"1s\"}")]
    #[case("2026-01-02 04:04:05.000000 W | too slow")]
    #[case("raft2026/01/02 04:04:05 WARN: too slow")]
    #[case("2026-01-02T03:04:05.000000000Z stderr F 2026-01-02 11:04:05.000000 W | too slow")]
    #[case(r#"2026-01-02T03:04:09Z {"level":"warn","ts":"2026-01-02T03:04:05Z","msg":"too slow"}"#)]
    #[case("2026-01-02T05:04:05+02:00 node1 etcd[7]: 2026-01-02 05:04:05.000000 W | too slow")]
    #[case(r#"Jan  2 04:04:05 node1 etcd[7]: {"level":"warn","ts":"2026-01-02T03:04:05Z","msg":"too slow"}"#)]
    #[case(r#"{"log":"2026-01-02 03:04:05.0 W | too slow\n","stream":"stderr","time":"2026-01-02T03:04:05Z"}"#)]
    #[case(r#"{"__REALTIME_TIMESTAMP":"1767323045000000","PRIORITY":"4","MESSAGE":"too slow"}"#)]
    #[case("etcd-1  | 2026-01-02 04:04:05.000000 W | too slow")]
    #[case("[pod/etcd-0/etcd] 2026-01-02 04:04:05.000000 W | too slow")]
    #[case("Fri 2026-01-02 04:04:05 CET node1 etcd[7]: 2026-01-02 04:04:05.000000 W | too slow")]
    #[case(r#"etcd-0 etcd {"level":"warn","ts":"2026-01-02T03:04:05Z","msg":"too slow"}"#)]
    fn all_formats_give_the_same_line(#[case] line: &str) {
        let parsed = parse(line);
        assert_eq!(format_rfc3339(parsed.time.unwrap().0), "2026-01-02T03:04:05Z");
        assert_eq!((parsed.level, parsed.message.as_str()), (Some(LogLevel::Warn), "too slow"));
    }

    #[rstest]
    #[case("panic: tocommit(9) is out of range", Some(LogLevel::Fatal))]
    #[case("\t/go/raft/log.go:237 +0x1a", None)]
    #[case(r#"{"level":"info","ms"#, None)]
    #[case("May be a sentence", None)]
    fn other_lines_are_kept_whole(#[case] line: &str, #[case] level: Option<LogLevel>) {
        assert_eq!(parse(line), LogLine { level, message: line.to_owned(), ..LogLine::default() });
        assert_eq!(parse(&format!("2026-01-02T03:04:05Z stdout F {line}")).message, line);
    }
}
