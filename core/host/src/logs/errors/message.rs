//! Reduces a line to the text that signatures are matched with. People paste lines that a pager has cut, or that have
//! unknown prefixes, so this reads more leniently than [`LogLine`].

use chrono::{FixedOffset, NaiveDateTime};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::UtcTimestamp;

use super::writer::{LineWriter, find_writer, parse_logrus};
use crate::logs::fields::LogFields;
use crate::logs::line::{LogLevel, LogLine, find_go_crash, parse_zoned_time, strip_label};

/// The fields that complete the message of a structured line.
const DETAILS: [&str; 7] = ["error", "environment-variable", "alarm", "reason", "output", "panic", "took"];
const PEER_FIELDS: [&str; 5] =
    ["remote-peer-id", "peer-id", "remote-member-id", "removed-remote-peer-id", "remote-peer-id-from"];
/// The length of a time such as `Jan  2 03:04:05`.
const SYSLOG_TIME_LENGTH: usize = 15;

pub(super) struct LogMessage {
    pub(super) text: String,
    /// None if no logger has written it, or if the journal has taken the level away, as it does with etcd 3.4.
    pub(super) level: Option<LogLevel>,
    pub(super) time: Option<UtcTimestamp>,
    /// The time of syslog, which has neither a year nor a zone.
    pub(super) syslog_time: Option<String>,
    /// Seconds that can be compared with those of other lines.
    pub(super) clock: Option<i64>,
    pub(super) writer: LineWriter,
    pub(super) is_go_crash: bool,
    /// The stack trace in a structured line.
    pub(super) trace: Option<String>,
    /// True for a structured line without its end.
    pub(super) is_cut: bool,
    peer: Option<MemberId>,
}

impl LogMessage {
    pub(super) fn parse(raw: &str, zone: FixedOffset) -> Self {
        let mut line = LogLine::parse(raw, zone);
        let mut is_cut = false;
        if line.level.is_none() {
            if let Some(salvaged) = salvage_json(&line) {
                is_cut = !raw.trim_end().ends_with('}');
                line = salvaged;
            } else {
                line = salvage_text(line, zone);
            }
        }

        let mut writer = find_writer(raw, &line);
        if line.level.is_none()
            && writer == LineWriter::Unknown
            && let Some((level, message)) = parse_logrus(&line.message)
        {
            (writer, line.level, line.message) = (LineWriter::Distribution, Some(level), message);
        }

        let get_field = |name: &&str| line.fields.get_text(name).filter(|text| !text.is_empty());
        let mut text = remove_request(&line.message);
        for detail in DETAILS.iter().filter_map(get_field) {
            text.extend([": ", detail]);
        }

        let syslog = parse_syslog_time(raw);
        let own_clock = line.time.map(|time| time.0 / 1_000_000_000);
        LogMessage {
            is_go_crash: line.level == Some(LogLevel::Fatal) && find_go_crash(&text) == Some(0),
            writer,
            trace: get_field(&"stacktrace").map(str::to_owned),
            level: line.level,
            time: line.time,
            syslog_time: syslog.map(|(text, _)| text.to_owned()),
            // In a journal, the lines of systemd have only this time.
            clock: syslog.map(|(_, seconds)| seconds).or(own_clock),
            is_cut,
            peer: PEER_FIELDS.iter().find_map(get_field).and_then(|id| id.parse().ok()),
            text,
        }
    }

    /// Finds the peer that the line is about. In text, that is the first ID.
    pub(super) fn find_peer(&self) -> Option<MemberId> {
        if self.peer.is_some() || self.text.contains("mismatch") {
            return self.peer;
        }

        let is_id = |word: &&str| (12..=16).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.text.split([' ', ':']).find(is_id)?.parse().ok()
    }
}

fn parse_syslog_time(raw: &str) -> Option<(&str, i64)> {
    let text = raw.get(..SYSLOG_TIME_LENGTH).filter(|text| text.starts_with(char::is_alphabetic))?;
    // Any leap year will do.
    let time = NaiveDateTime::parse_from_str(&format!("2000 {text}"), "%Y %b %e %H:%M:%S").ok()?;
    Some((text, time.and_utc().timestamp()))
}

/// Removes the request from a sentence of etcd 3.4. Its keys are a client's text, which must not match a signature.
fn remove_request(message: &str) -> String {
    let Some((before, request)) = message.split_once("request \"") else { return message.to_owned() };
    let end = request.rfind("\" took ").and_then(|end| request.get(end + 1..));
    format!("{before}request{}", end.unwrap_or_default())
}

/// Reads the fields of JSON that is cut, or that has text around it. Some collectors rename them.
fn salvage_json(line: &LogLine) -> Option<LogLine> {
    let json = &line.message;
    let message = find_json_text(json, "msg").or_else(|| find_json_text(json, "message"));
    let level = find_json_text(json, "level").or_else(|| find_json_text(json, "severity"));
    if message.is_none() && level.is_none() {
        return None;
    }

    let mut fields = LogFields::default();
    for name in DETAILS.iter().chain(&PEER_FIELDS) {
        if let Some(text) = find_json_text(json, name) {
            fields.add_text(name, &text);
        }
    }

    let time = find_json_text(json, "ts").or_else(|| find_json_text(json, "timestamp"));
    Some(LogLine {
        time: time.as_deref().and_then(parse_zoned_time).or(line.time),
        level: level.as_deref().and_then(LogLevel::parse),
        message: message.unwrap_or_else(|| "(the message is cut off)".to_owned()),
        fields,
    })
}

/// Finds the text of a field, as far as it goes.
fn find_json_text(json: &str, name: &str) -> Option<String> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    let mut letters = rest.trim_start().strip_prefix('"')?.chars();

    let mut text = String::new();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => break,
            '\\' => text.extend(letters.next().map(|escaped| if "nt".contains(escaped) { ' ' } else { escaped })),
            _ => text.push(letter),
        }
    }
    Some(text)
}

/// Finds a level in a line without a time, behind an unknown prefix, or with spaces in place of its tabs.
fn salvage_text(line: LogLine, zone: FixedOffset) -> LogLine {
    let text = strip_label(&line.message).filter(|_| line.message.get(1..4) != Some(" | "));
    let text = text.unwrap_or(&line.message).trim();

    let (level, message) = if let Some(start) = find_go_crash(text) {
        (Some(LogLevel::Fatal), text.split_at(start).1)
    } else if text.get(1..4) == Some(" | ") {
        let completed = LogLine::parse(&format!("- {text}"), zone);
        return LogLine { time: line.time, ..completed };
    } else if line.time.is_some()
        && let Some((word, rest)) = text.split_once(' ')
        && rest.contains(".go:")
        && let Some(level) = LogLevel::parse(word)
    {
        (Some(level), rest.trim_start())
    } else {
        (None, text)
    };
    LogLine { time: line.time, level, message: message.to_owned(), fields: LogFields::default() }
}
