//! Formats rows that arrive one by one. The widths of later rows are unknown, so columns grow as needed and each row is
//! written immediately.

use etcdsh_base::args::Kind;
use etcdsh_base::report::ColumnRole;
use etcdsh_base::value::{Record, Value};

use super::columns::{ShownColumn, find_columns, list_columns};
use super::table::pad_text;
use super::text::{count_columns, cut_text};
use super::{TextLayout, format_cell};

/// Space between two columns.
const GUTTER: &str = "  ";
/// Maximum width to which keys and values are padded.
const MAX_KEY_WIDTH: usize = 40;

/// Formats rows as lines without a header.
pub struct LiveRows {
    declared: Option<&'static [etcdsh_base::report::Column]>,
    columns: Vec<(ShownColumn, usize)>,
    layout: TextLayout,
}

impl LiveRows {
    /// Creates the formatter. Without declared columns, the first row sets them.
    pub fn new(declared: Option<&'static [etcdsh_base::report::Column]>, layout: TextLayout) -> Self {
        LiveRows { declared, columns: Vec::new(), layout }
    }

    /// Returns the line of a row.
    pub fn format_row(&mut self, row: &Record) -> String {
        if self.columns.is_empty() {
            let columns = match self.declared {
                Some(declared) => list_columns(declared),
                None => find_columns(row),
            };
            let shown = columns.into_iter().filter(|column| column.role() != ColumnRole::Detail);
            self.columns = shown.map(|column| (column, 0)).collect();
        }

        let terminal = self.layout.width.map(usize::from);
        let mut line = String::new();
        for (column, width) in &mut self.columns {
            let value = row.get(&column.name).unwrap_or(&Value::Null);
            let text = format_cell(value, column.kind(), terminal.map_or(usize::MAX, |width| width + 1));
            let limit = if column.kind() == Kind::KeyBytes { MAX_KEY_WIDTH } else { usize::MAX };
            *width = (*width).max(count_columns(&text).min(limit));
            line.push_str(&pad_text(&text, *width, false));
            line.push_str(GUTTER);
        }

        match terminal {
            Some(width) => cut_text(line.trim_end(), width),
            None => line.trim_end().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::find_entry;

    #[test]
    fn columns_grow_and_lines_fit_the_terminal() {
        let columns = find_entry("watch").unwrap().shape.columns();
        let row = |revision: i64, change: &str, key: &str, value: Value| -> Record {
            [("revision", Value::Int(revision)), ("change", change.into()), ("key", key.into()), ("value", value)]
                .into_iter()
                .collect()
        };
        let rows = [
            row(9, "put", "/a", "one".into()),
            row(10, "delete", "/long/key", Value::Null),
            row(11, "put", "/a", "x".repeat(1000).into()),
        ];
        let write = |width: Option<u16>| {
            let mut live = LiveRows::new(Some(columns), TextLayout { width, ..TextLayout::PLAIN });
            rows.iter().map(|row| live.format_row(row)).collect::<Vec<_>>()
        };
        let lines = write(Some(40));
        assert_eq!(lines[..2], ["9  put  /a  one", "10  delete  /long/key"]);
        assert_eq!(lines[2], format!("11  put     /a         {}…", "x".repeat(16)));
        assert!(write(None)[2].ends_with(&"x".repeat(1000)));
    }
}
