//! Formats single values in one line.

use etcdsh_base::args::Kind;
use etcdsh_base::units::{ByteSize, ElapsedTime, escape_text, format_minutes};
use etcdsh_base::value::{Record, Value, parse_time};
use itertools::Itertools;

/// Formats a value in one line. Only the first `limit` characters are read, so that very large values are cheap.
pub fn format_cell(value: &Value, kind: Kind, limit: usize) -> String {
    match (value, kind) {
        (Value::Null | Value::Closure(_), _) => String::new(),
        // Rhai has no types for sizes, durations and times.
        (Value::Size(bytes), _) | (Value::Int(bytes), Kind::Size) => ByteSize(*bytes).to_string(),
        (Value::Elapsed(span), _) | (Value::Int(span), Kind::Elapsed) => ElapsedTime(*span).to_words(),
        (Value::Time(time), _) => format_minutes(*time),
        (Value::Text(text), Kind::Time) => match parse_time(value) {
            Some(time) => format_minutes(time),
            None => escape_line(text, limit),
        },
        (Value::Float(share), Kind::Share) => format_share(*share),
        (Value::Float(number), _) => format_float(*number),
        (Value::Bool(flag), _) => flag.to_string(),
        (Value::Int(number), _) => number.to_string(),
        (Value::Text(text) | Value::Message(text), _) => escape_line(text, limit),
        (Value::Blob(bytes), _) => bytes.get(..limit.min(bytes.len())).unwrap_or_default().escape_ascii().to_string(),
        (Value::List(items), _) => {
            let item = if let Kind::List(item) = kind { *item } else { Kind::Map };
            items.iter().map(|value| format_cell(value, item, limit)).join(", ")
        }
        (Value::Record(record), _) => format_fields(record, limit),
    }
}

fn escape_line(text: &str, limit: usize) -> String {
    let shown = match text.char_indices().nth(limit) {
        Some((end, _)) => text.get(..end).unwrap_or(text),
        None => text,
    };
    escape_text(shown).replace('\n', "\\n").replace('\t', "\\t")
}

/// Formats a record as `name=value` words.
fn format_fields(record: &Record, limit: usize) -> String {
    let fields = record.iter().filter(|(_, value)| **value != Value::Null);
    let word = |(name, value): (&str, &Value)| format!("{name}={}", format_cell(value, Kind::Map, limit));
    fields.map(word).join(" ")
}

/// Formats a share: `37 %`, `0.4 %`.
fn format_share(share: f64) -> String {
    let percent = share * 100.0;
    match percent {
        0.0 | 10.0.. => format!("{percent:.0} %"),
        ..0.1 => "< 0.1 %".to_owned(),
        _ => format!("{percent:.1} %"),
    }
}

fn format_float(number: f64) -> String {
    let text = format!("{number:.3}");
    let short = text.trim_end_matches('0').trim_end_matches('.');
    // A number that would become 0 keeps its digits.
    if short.trim_start_matches('-') == "0" && number != 0.0 { number.to_string() } else { short.to_owned() }
}
