//! Quantities with a unit. Each serializes as a named newtype, so that a front end can show a size as a size, while
//! JSON has the plain number. The modules `value` and `args` recognize these names.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename = "$bytes")]
pub struct ByteSize(pub i64);

/// A share of a whole, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename = "$share")]
pub struct ShareOfWhole(pub f64);

/// A duration in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename = "$elapsed")]
pub struct ElapsedTime(pub i64);

/// A point in time, in nanoseconds since 1970-01-01 UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename = "$time")]
pub struct UtcTimestamp(pub i64);

/// Number of a closure of the caller; `CallContext::call_closure` runs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "$hook")]
pub struct ClosureId(pub u64);

/// A key or value of the store. It is shown as text if it is printable, and as bytes otherwise. Users can pass either.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct KeyBytes(pub Vec<u8>);

/// A value in a result. Unlike a key, it is also text if its lines end in CRLF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueBytes(pub Vec<u8>);

impl ShareOfWhole {
    /// Calculates a share; returns `None` unless the whole is positive.
    #[expect(clippy::cast_precision_loss, reason = "a share needs no more digits")]
    pub fn of(part: i64, whole: i64) -> Option<Self> {
        if whole <= 0 {
            return None;
        }
        Some(ShareOfWhole(part as f64 / whole as f64))
    }
}

impl ByteSize {
    /// Creates a size from an unsigned count, limited to the largest signed number.
    pub fn new(bytes: u64) -> Self {
        ByteSize(i64::try_from(bytes).unwrap_or(i64::MAX))
    }
}

impl std::fmt::Display for ByteSize {
    /// Shows the size in the largest fitting unit, with one decimal.
    #[expect(clippy::cast_precision_loss, reason = "it is rounded anyway")]
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)];
        match units.into_iter().find(|(_, unit)| self.0.unsigned_abs() as f64 >= *unit) {
            Some((name, unit)) => write!(f, "{:.1} {name}", self.0 as f64 / unit),
            None => write!(f, "{} B", self.0),
        }
    }
}

impl ElapsedTime {
    /// Converts to a `Duration`; a negative value becomes zero.
    pub fn to_duration(self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0).unwrap_or(0))
    }

    /// Returns the duration as people say it: `12.3 ms`, `9.1 s`, `2 min 5 s`, `3 h 10 min`, `4 d 2 h`.
    pub fn to_words(self) -> String {
        const LARGE_UNITS: [(i64, &str, i64, &str); 3] =
            [(86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s")];

        let seconds = self.0 / 1_000_000_000;
        if let Some((unit, name, rest_unit, rest_name)) =
            LARGE_UNITS.into_iter().find(|(unit, ..)| seconds.abs() >= *unit)
        {
            let rest = seconds.abs() % unit / rest_unit;
            let remainder = if rest > 0 { format!(" {rest} {rest_name}") } else { String::new() };
            return format!("{} {name}{remainder}", seconds / unit);
        }

        let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "µs")];
        let Some((unit, name)) = units.into_iter().find(|(unit, _)| self.0.saturating_abs() >= *unit) else {
            return format!("{} ns", self.0);
        };
        // Computed in tenths, because a float would round twice.
        match (self.0 % unit * 10 / unit).abs() {
            0 => format!("{} {name}", self.0 / unit),
            tenths => format!("{}.{tenths} {name}", self.0 / unit),
        }
    }
}

impl From<Duration> for ElapsedTime {
    /// Rounds down to microseconds. Measurements are not more precise, and a table would show all digits.
    fn from(span: Duration) -> Self {
        ElapsedTime(i64::try_from(span.as_micros()).unwrap_or(i64::MAX).saturating_mul(1000))
    }
}

impl std::fmt::Display for ElapsedTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.to_duration())
    }
}

impl UtcTimestamp {
    /// Returns the current time.
    pub fn now() -> Self {
        UtcTimestamp(chrono::Utc::now().timestamp_nanos_opt().unwrap_or(i64::MAX))
    }
}

/// Formats a point in time as RFC 3339 in UTC.
pub fn format_rfc3339(nanoseconds: i64) -> String {
    chrono::DateTime::from_timestamp_nanos(nanoseconds).to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true)
}

/// Formats a point in time for people, to the minute: `2026-12-20 21:07 UTC`.
pub fn format_minutes(nanoseconds: i64) -> String {
    chrono::DateTime::from_timestamp_nanos(nanoseconds).format("%Y-%m-%d %H:%M UTC").to_string()
}

/// Formats a point in time for people, to the second: `2026-12-20 21:07:12 UTC`.
pub fn format_seconds(nanoseconds: i64) -> String {
    chrono::DateTime::from_timestamp_nanos(nanoseconds).format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Formats a point in time in UTC, and in the time zone of this host if that differs.
pub fn format_with_local_time(nanoseconds: i64) -> String {
    let local = chrono::DateTime::from_timestamp_nanos(nanoseconds).with_timezone(&chrono::Local);
    if local.offset().local_minus_utc() == 0 {
        return format_seconds(nanoseconds);
    }
    format!("{} (local time {})", format_seconds(nanoseconds), local.format("%Y-%m-%d %H:%M:%S %:z"))
}

impl Serialize for KeyBytes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match printable_text(&self.0) {
            Some(text) => serializer.serialize_str(text),
            None => serializer.serialize_bytes(&self.0),
        }
    }
}

impl Serialize for ValueBytes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match decode_value(&self.0) {
            Some(text) => serializer.serialize_str(text),
            None => serializer.serialize_bytes(&self.0),
        }
    }
}

/// Returns a value as text if its lines are printable. A CR that does not end a line could overwrite it on a terminal.
pub fn decode_value(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let is_printable = text.lines().all(|line| printable_text(line.as_bytes()).is_some());
    is_printable.then_some(text)
}

impl<'de> Deserialize<'de> for KeyBytes {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct KeyBytesVisitor;
        impl<'v> serde::de::Visitor<'v> for KeyBytesVisitor {
            type Value = KeyBytes;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a string or binary data")
            }

            fn visit_str<E>(self, text: &str) -> Result<KeyBytes, E> {
                Ok(KeyBytes(text.as_bytes().to_vec()))
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<KeyBytes, E> {
                Ok(KeyBytes(bytes.to_vec()))
            }

            // JSON has no bytes, so a journal has a list of numbers.
            fn visit_seq<A: serde::de::SeqAccess<'v>>(self, mut list: A) -> Result<KeyBytes, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = list.next_element()? {
                    bytes.push(byte);
                }
                Ok(KeyBytes(bytes))
            }
        }

        deserializer.deserialize_any(KeyBytesVisitor)
    }
}

/// Returns bytes as text if they are safe to print: UTF-8 without control characters other than tab and line feed, and
/// without characters that reorder text. Other keys stay bytes, so that they can neither control the terminal nor look
/// like another key.
pub fn printable_text(bytes: &[u8]) -> Option<&str> {
    // Most keys are plain ASCII and need no decoding, which matters for a million keys.
    let is_printable_ascii = |byte: &u8| matches!(byte, 0x20..=0x7e | b'\t' | b'\n');
    let text = std::str::from_utf8(bytes).ok()?;
    let is_printable = bytes.iter().all(is_printable_ascii) || !text.chars().any(is_unsafe_to_print);
    is_printable.then_some(text)
}

/// Escapes characters that are unsafe to print. Tabs and line feeds stay.
pub fn escape_text(text: &str) -> String {
    escape_if(text, is_unsafe_to_print)
}

/// Escapes a word from a user or a server, such as a name, a URL or a version, so that in a message it can look neither
/// like several words nor like a command.
pub fn escape_word(text: &str) -> String {
    escape_line(text).replace('`', "\\u{60}")
}

/// Escapes unsafe characters, line feeds and tabs.
pub fn escape_line(text: &str) -> String {
    escape_if(text, |character| character.is_control() || is_unsafe_to_print(character))
}

/// Quotes a word for a command in a message, which front ends parse again. A word that cannot be part of such a command
/// becomes a placeholder.
pub fn quote_argument(word: &str) -> String {
    if is_quotable(word) { shell_words::quote(word).into_owned() } else { "…".to_owned() }
}

/// Returns true if a word means the same bytes after it was printed in a command. A backtick would end the command, a
/// terminal drops or interprets control characters, wrapping turns a no-break space into a space, and U+FFFD stands for
/// bytes that were not UTF-8.
pub fn is_quotable(word: &str) -> bool {
    let is_lost = |character: char| character.is_control() || is_unsafe_to_print(character);
    !word.contains(['`', '\u{a0}', char::REPLACEMENT_CHARACTER]) && !word.contains(is_lost)
}

/// Escapes characters that are unsafe to print in JSON's own form, so that the JSON keeps its meaning.
pub fn escape_json(json: &str) -> String {
    let mut clean = String::with_capacity(json.len());
    for character in json.chars() {
        if is_unsafe_to_print(character) {
            for unit in character.encode_utf16(&mut [0; 2]) {
                clean.push_str(&format!("\\u{unit:04x}"));
            }
        } else {
            clean.push(character);
        }
    }
    clean
}

fn escape_if(text: &str, escaped: impl Fn(char) -> bool) -> String {
    let mut clean = String::with_capacity(text.len());
    for character in text.chars() {
        if escaped(character) {
            clean.extend(character.escape_default());
        } else {
            clean.push(character);
        }
    }
    clean
}

fn is_unsafe_to_print(character: char) -> bool {
    (character.is_control() && !matches!(character, '\t' | '\n'))
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(b"/registry/pods/a", true)]
    #[case("é\ttab\n".as_bytes(), true)]
    #[case(b"\x1b[2J", false)]
    #[case("\u{9b}2J".as_bytes(), false)]
    #[case("abc\u{202e}def".as_bytes(), false)]
    #[case(b"\xff\xfe", false)]
    #[case(b"\r", false)]
    #[case(b"\x7f", false)]
    fn only_printable_bytes_are_text(#[case] bytes: &[u8], #[case] is_text: bool) {
        assert_eq!(printable_text(bytes).is_some(), is_text);
    }

    #[test]
    fn value_may_have_cr_only_at_the_end_of_a_line() {
        let is_text = |text: &str| decode_value(text.as_bytes()).is_some();
        assert_eq!(["a\r\nb\r\n", "a\rb", "a\r", "a\r\r\n"].map(is_text), [true, false, false, false]);
    }

    #[test]
    fn argument_keeps_its_bytes_or_is_a_placeholder() {
        let words = ["/a b", "/t/\x1b[31m", "a\u{a0}b", "a`b", "a\u{202e}b", "/lossy/\u{fffd}"];
        assert_eq!(words.map(quote_argument), ["'/a b'", "…", "…", "…", "…", "…"]);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_text("a\x1b[2Jb\u{202e}\n"), "a\\u{1b}[2Jb\\u{202e}\n");
        assert_eq!(escape_word("a\x1b[2Jb\u{202e}\n\t"), "a\\u{1b}[2Jb\\u{202e}\\n\\t");
    }
}
