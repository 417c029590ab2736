//! Comma-separated values, for spreadsheets.

use std::io::{self, Write};

use etcdsh_core::report::Column;
use etcdsh_core::units::format_rfc3339;
use etcdsh_core::value::Value;
use itertools::Itertools;

use super::{RowResult, WriteResultError, column_names, list_cells};

/// Writes rows with a header. Live rows do not wait in the buffer.
pub(super) fn write_csv<E>(
    out: &mut dyn Write,
    columns: Option<&'static [Column]>,
    rows: impl Iterator<Item = RowResult<E>>,
    is_live: bool,
) -> Result<(), WriteResultError<E>> {
    let mut rows = rows.peekable();
    let first = match rows.peek() {
        Some(Ok(row)) => Some(row),
        _ => None,
    };
    let names = column_names(columns, first);

    let mut csv = csv::Writer::from_writer(out);
    if !names.is_empty() {
        csv.write_record(names.iter().map(|name| protect_text(name))).map_err(to_io_error)?;
    }

    for row in rows {
        let row = row?;
        csv.write_record(list_cells(&names, &row).into_iter().map(format_cell)).map_err(to_io_error)?;
        if is_live {
            csv.flush()?;
        }
    }
    Ok(csv.flush()?)
}

fn to_io_error(error: csv::Error) -> io::Error {
    match error.into_kind() {
        csv::ErrorKind::Io(error) => error,
        other => io::Error::other(format!("{other:?}")),
    }
}

fn format_cell(value: &Value) -> String {
    match value {
        Value::Text(text) | Value::Message(text) => protect_text(text),
        Value::List(_) | Value::Record(_) => protect_text(&format_value(value)),
        _ => format_value(value),
    }
}

/// Formats a value in the units of JSON output: bytes, nanoseconds, and times in RFC 3339. A list is `a, b`, a record
/// `x=1 y.z=2`, and a list of records `x=1; x=2`.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null | Value::Closure(_) => String::new(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) | Value::Size(number) | Value::Elapsed(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Time(time) => format_rfc3339(*time),
        Value::Text(text) | Value::Message(text) => text.clone(),
        // With a prefix, a spreadsheet does not read the digits as a number.
        Value::Blob(bytes) => format!("0x{}", etcdsh_core::file::to_hex(bytes)),
        Value::List(items) => {
            let separator = if items.iter().any(is_nested) { "; " } else { ", " };
            items.iter().map(format_value).join(separator)
        }
        Value::Record(record) => record.iter().flat_map(|(name, field)| list_fields(name, field)).join(" "),
    }
}

fn is_nested(value: &Value) -> bool {
    matches!(value, Value::List(_) | Value::Record(_))
}

/// Returns `path=value` for each value in a field. Null and empty lists have none.
fn list_fields(path: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::Record(record) => {
            record.iter().flat_map(|(name, field)| list_fields(&format!("{path}.{name}"), field)).collect()
        }
        Value::List(items) if items.is_empty() || items.iter().any(is_nested) => {
            items.iter().enumerate().flat_map(|(index, item)| list_fields(&format!("{path}.{index}"), item)).collect()
        }
        _ => vec![format!("{path}={}", format_value(value))],
    }
}

/// Puts an apostrophe before text that a spreadsheet would interpret as a formula. With a separator other than the
/// comma, a formula can also begin after a semicolon, a tab or a newline.
///
/// An apostrophe in such a place is doubled, so that a program gets the text back by removing one from each place.
fn protect_text(text: &str) -> String {
    if is_plain_number(text) {
        return text.to_owned();
    }

    let mut safe = String::with_capacity(text.len());
    let mut begins_cell = true;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let is_list_item = character == '-' && !safe.is_empty() && characters.peek() == Some(&' ');
        if begins_cell && !is_list_item && matches!(character, '\'' | '=' | '+' | '-' | '@' | '＝' | '＋' | '－' | '＠')
        {
            safe.push('\'');
        }

        begins_cell = match character {
            ';' | '\t' | '\n' | '\r' => true,
            _ => begins_cell && character.is_whitespace(),
        };
        safe.push(character);
    }

    // Some spreadsheets strip leading spaces before they look for a formula, and others a tab or a newline.
    if safe.starts_with(['\t', '\r', '\n']) { format!("'{safe}") } else { safe }
}

/// Returns true for a decimal number with an optional sign and exponent.
fn is_plain_number(text: &str) -> bool {
    // Rust also parses words, such as -inf.
    text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte)) && text.parse::<f64>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("=1+1", "'=1+1")]
    #[case("+1", "+1")]
    #[case("-1.5e3", "-1.5e3")]
    #[case("-1+1", "'-1+1")]
    #[case("-inf", "'-inf")]
    #[case("-e1", "'-e1")]
    #[case("'-1", "''-1")]
    #[case("a;'=1", "a;''=1")]
    #[case("it's", "it's")]
    #[case("- item", "'- item")]
    #[case("@SUM(A1)", "'@SUM(A1)")]
    #[case("  =1", "  '=1")]
    #[case("\t=1", "'\t'=1")]
    #[case("\r@a", "'\r'@a")]
    #[case("＝1", "'＝1")]
    #[case("a;=1", "a;'=1")]
    #[case("a\n=cmd", "a\n'=cmd")]
    // Lists in YAML stay readable.
    #[case("a:\n- b\n- c=1", "a:\n- b\n- c=1")]
    #[case("/registry/a-b=c", "/registry/a-b=c")]
    #[case("", "")]
    fn no_text_becomes_a_formula(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(protect_text(text), expected);
    }

    #[test]
    fn blobs_are_hexadecimal() {
        assert_eq!(format_cell(&Value::Blob(vec![0, 255])), "0x00ff");
    }

    #[test]
    fn lists_and_records_are_safe_text() {
        let list = |items: &[&str]| Value::List(items.iter().map(|item| Value::from(*item)).collect());
        let record = |fields: Vec<(&'static str, Value)>| Value::Record(fields.into_iter().collect());
        assert_eq!(format_cell(&list(&[])), "");
        assert_eq!(format_cell(&list(&["nospace", "corrupt"])), "nospace, corrupt");
        assert_eq!(format_cell(&list(&["=1+1", "a;@b"])), "'=1+1, a;'@b");
        let member =
            |name: &str| record(vec![("name", name.into()), ("size", Value::Size(1500)), ("error", Value::Null)]);
        let members = Value::List(vec![member("a"), member("b")]);
        assert_eq!(format_cell(&members), "name=a size=1500; name=b size=1500");
        let nested =
            record(vec![("=x", record(vec![("urls", list(&["u", "v"])), ("none", list(&[]))])), ("all", members)]);
        assert_eq!(format_cell(&nested), "'=x.urls=u, v all.0.name=a all.0.size=1500 all.1.name=b all.1.size=1500");
    }
}
