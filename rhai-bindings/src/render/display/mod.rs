//! Formats human-readable results: tables with one line per row, records with their tables below, and colours for
//! problems. Only this module decides what fits on a terminal; JSON output is always complete.

mod cell;
mod columns;
mod live_rows;
mod palette;
mod record;
mod table;
mod text;

pub(crate) use cell::format_cell;
pub(crate) use columns::{ShownColumn, find_columns, list_columns, record_types};
pub(crate) use live_rows::LiveRows;
pub(crate) use palette::{ColourRole, parse_style};
pub(crate) use table::TextTable;
pub(crate) use text::{cut_text, wrap_text};

use etcdsh_core::args::Kind;
use etcdsh_core::report::Column;
use etcdsh_core::units::{escape_json, escape_text};
use etcdsh_core::value::{Record, Value};

use crate::render::json_value::SerializedValue;
use crate::render::language::CommandLanguage;

/// Layout of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextLayout {
    /// Width of the terminal in characters; `None` if the output is not a terminal. Then nothing is cut or wrapped.
    pub width: Option<u16>,
    /// Limit for rows.
    pub rows: usize,
    /// True for colours.
    pub colour: bool,
}

/// Formats a result. `columns` are those of the operation; without them, the catalogue's record types are searched for
/// the fields. If the operation declares none, its records have variable fields, such as a Kubernetes object. They nest
/// too deeply for tables, and are shown as JSON.
pub fn format_result(value: &Value, columns: Option<&'static [Column]>, layout: TextLayout) -> String {
    match value {
        Value::Null => String::new(),
        Value::Record(_) if columns.is_some_and(<[Column]>::is_empty) => escape_json(
            &serde_json::to_string_pretty(&SerializedValue(value, CommandLanguage::Cli)).unwrap_or_default(),
        ),
        Value::Record(record) if !record.is_empty() => {
            record::format_record(record, &columns.map_or_else(|| find_columns(record), list_columns), layout)
        }
        Value::List(items) => match to_records(items) {
            Some(rows) => format_rows(&rows, columns, layout),
            None => format!("[{}]", items.iter().map(format_item).collect::<Vec<_>>().join(", ")),
        },
        value => format_scalar(value),
    }
}

/// Formats a list of records. If there is a limit for rows, a last line shows how many are omitted.
fn format_rows(rows: &[&Record], columns: Option<&'static [Column]>, layout: TextLayout) -> String {
    let columns = columns.map_or_else(|| columns::merge_columns(rows), list_columns);
    let shown = rows.get(..layout.rows.min(rows.len())).unwrap_or_default();
    let table = TextTable::new(columns, shown, layout);
    let mut lines = vec![table.header()];
    lines.extend(shown.iter().map(|row| table.format_row(row)));
    lines.extend(table.footer());
    if rows.len() > shown.len() {
        lines.push(format!("{} of {} rows shown", shown.len(), rows.len()));
    }
    lines.join("\n")
}

/// Returns the records of a list, if it has nothing else.
fn to_records(items: &[Value]) -> Option<Vec<&Record>> {
    let rows: Option<Vec<_>> = items.iter().map(Value::as_record).collect();
    rows.filter(|rows| !rows.is_empty())
}

/// Formats an item of a list without records. Quotes show where a string ends.
fn format_item(value: &Value) -> String {
    match value {
        Value::Text(text) => format!("{text:?}"),
        other => format_cell(other, Kind::Map, usize::MAX),
    }
}

/// Formats a scalar result. Text keeps its line breaks.
fn format_scalar(value: &Value) -> String {
    match value {
        Value::Text(text) | Value::Message(text) => escape_text(text),
        other => format_cell(other, Kind::Map, usize::MAX),
    }
}

#[cfg(test)]
mod tests;
