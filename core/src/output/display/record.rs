//! Formats records: a summary, a line for each field, and then the nested tables.

use etcdsh_base::args::Kind;
use etcdsh_base::report::{Column, ColumnRole};
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::units::escape_text;
use etcdsh_base::value::{Record, Value};
use itertools::Itertools;
use nu_ansi_term::Style;

use super::columns::ShownColumn;
use super::table::{INDENT, level_style, pad_text};
use super::text::{count_columns, wrap_text};
use super::{TextLayout, format_cell, format_result, format_rows, to_records};

/// Name of the column that summarises the result. The verdict is not repeated below it.
const SUMMARY: &str = "summary";

/// Formats a record.
pub(super) fn format_record(record: &Record, columns: &[ShownColumn], layout: TextLayout) -> String {
    let summary = record.get(SUMMARY).and_then(Value::as_text).filter(|text| !text.is_empty());

    let mut fields = Vec::new();
    let mut tables = Vec::new();
    let mut is_previous_empty = true;
    for column in columns.iter().filter(|column| column.name != SUMMARY) {
        let value = record.get(&column.name).filter(|value| !is_empty(value));
        let is_shown = match column.role() {
            ColumnRole::Detail => continue,
            // Such a column stands in for the one before it.
            ColumnRole::Fallback => is_previous_empty,
            ColumnRole::Verdict => {
                let is_in_summary = matches!(value, Some(Value::Bool(_))) || value == Some(&"done".into());
                summary.is_none() || !is_in_summary
            }
            ColumnRole::Plain | ColumnRole::Exact | ColumnRole::Trend => true,
        };
        is_previous_empty = value.is_none();

        if is_shown && let Some(value) = value {
            if has_rows(value) {
                tables.push((column, value));
            } else {
                fields.push((column, value));
            }
        }
    }

    let mut parts = Vec::new();
    if let Some(text) = summary {
        parts.push(format_summary(text, record, columns, layout));
    }
    if let Some(width) = fields.iter().map(|(column, _)| count_columns(&column.name)).max() {
        parts.push(fields.into_iter().map(|(column, value)| format_field(column, value, width, layout)).join("\n"));
    }
    for (column, value) in tables {
        let title = paint_name(&format!("{}:", column.name), layout);
        parts.push(format!("{title}\n{}", format_table(column, value, layout)));
    }
    parts.join("\n\n")
}

fn format_summary(text: &str, record: &Record, columns: &[ShownColumn], layout: TextLayout) -> String {
    let declared: Vec<Column> = columns.iter().filter_map(|column| column.declared).copied().collect();
    let result_level = ResultLevel::of_result(&declared, &Value::Record(record.clone()));
    let text = wrap_text(&escape_text(text), layout.width, 0);

    // Only the first sentence is the result; start settings may follow.
    let (result, rest) = text.split_once('\n').unwrap_or((&text, ""));
    let result = match result_level {
        Some(level) if layout.colour => level_style(level).paint(result).to_string(),
        _ => result.to_owned(),
    };
    if rest.is_empty() { result } else { format!("{result}\n{rest}") }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::List(items) => items.is_empty(),
        Value::Record(record) => record.is_empty(),
        _ => false,
    }
}

/// Reports whether a value is shown as a table: a list of records, or one record.
fn has_rows(value: &Value) -> bool {
    matches!(value, Value::Record(_)) || value.as_list().is_some_and(|items| to_records(items).is_some())
}

fn format_table(column: &ShownColumn, value: &Value, layout: TextLayout) -> String {
    let columns = match column.kind() {
        Kind::Record(columns) | Kind::List(&Kind::Record(columns)) => Some(columns),
        _ => None,
    };

    match value {
        // A record with tables of its own does not fit into one row.
        Value::Record(record) if record.iter().any(|(_, value)| has_rows(value)) => {
            format_result(value, columns, layout)
        }
        Value::Record(record) => format_rows(&[record], columns, layout),
        other => format_result(other, columns, layout),
    }
}

/// Formats a field as its name and value. Continuation lines of a message are indented. Other strings, such as values
/// or commands, are not, so that they can be copied.
fn format_field(column: &ShownColumn, value: &Value, width: usize, layout: TextLayout) -> String {
    let name = paint_name(&pad_text(&column.name, width, false), layout);
    let indent = width + 2;
    let text = match value {
        Value::Text(text) | Value::Message(text) if column.kind() != Kind::Time => escape_text(text),
        Value::List(items) => {
            format_items(column.kind(), items, layout.width.map(|width| usize::from(width).saturating_sub(indent)))
        }
        other => format_cell(other, column.kind(), usize::MAX),
    };
    if matches!(column.kind(), Kind::KeyBytes | Kind::Text) && text.contains('\n') {
        return format!("{}\n{}", name.trim_end(), text.strip_suffix('\n').unwrap_or(&text));
    }

    let text = if matches!(column.kind(), Kind::Message | Kind::List(Kind::Message)) {
        // The name takes a part of the first line.
        wrap_text(&format!("{}{text}", " ".repeat(indent)), layout.width, indent).trim_start().to_owned()
    } else {
        wrap_text(&text, None, indent)
    };

    // A checksum or URL that does not fit beside the name may fit below it.
    let columns = count_columns(&text);
    let terminal = layout.width.map_or(usize::MAX, usize::from);
    let is_below = !text.contains(['\n', ' ']) && columns + indent > terminal && columns + INDENT <= terminal;
    let start = if is_below { format!("{}\n{}", name.trim_end(), " ".repeat(INDENT)) } else { format!("{name}  ") };

    if layout.colour
        && let Some(declared) = column.declared
        && let Some(level) = ResultLevel::of_cell(declared, value)
    {
        return format!("{start}{}", level_style(level).paint(&text));
    }
    format!("{start}{text}")
}

/// Formats a list: in one line if it fits, or else with a line for each item. Messages always have their own lines.
fn format_items(kind: Kind, items: &[Value], width: Option<usize>) -> String {
    let item = if let Kind::List(item) = kind { *item } else { Kind::Map };
    let items: Vec<_> = items.iter().map(|value| format_cell(value, item, usize::MAX)).collect();

    let line = items.join(", ");
    let is_long = width.is_some_and(|width| count_columns(&line) > width);
    if is_long || item == Kind::Message { items.join("\n") } else { line }
}

fn paint_name(name: &str, layout: TextLayout) -> String {
    if layout.colour { Style::new().bold().paint(name).to_string() } else { name.to_owned() }
}
