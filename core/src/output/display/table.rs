//! Tables with one line per row. Columns that do not fit are omitted, starting with the last. Values are truncated,
//! and a key only if nothing else is left to omit. Messages that do not fit are printed below their row, where they can
//! be read and copied.

use etcdsh_base::args::Kind;
use etcdsh_base::report::ColumnRole;
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::value::{Record, Value};
use itertools::Itertools;
use nu_ansi_term::Style;

use super::columns::ShownColumn;
use super::text::{count_columns, cut_text, wrap_text};
use super::{ColourRole, TextLayout, format_cell};

/// Space between two columns.
const GUTTER: usize = 2;
/// Minimum width of a truncated value.
const MIN_VALUE_WIDTH: usize = 24;
/// The same beside a key that leaves less room.
const LEAST_VALUE_WIDTH: usize = 10;
/// Indentation of messages below their row.
pub(super) const INDENT: usize = 4;
/// Maximum width to which values are padded without a terminal. Otherwise one large value would widen every row.
const MAX_PADDED_WIDTH: usize = 80;
/// Width above which a string with spaces, such as a command, moves below its row if the table is too wide.
const MIN_PROSE_WIDTH: usize = 40;

/// A table whose columns and widths are fixed, so that rows can be written while they arrive.
pub struct TextTable {
    columns: Vec<TableColumn>,
    hidden: Vec<String>,
    layout: TextLayout,
}

struct TableColumn {
    column: ShownColumn,
    /// Width in the table; `None` for messages below the row.
    width: Option<usize>,
    /// Width of the longest value, or of the name.
    natural: usize,
    /// Width to which keys and values may be truncated.
    shortest: usize,
}

impl TableColumn {
    fn new(column: ShownColumn, rows: &[&Record], terminal: Option<u16>) -> Self {
        let limit = match terminal {
            // A longer value does not fit.
            Some(width) => usize::from(width) + 1,
            None if column.kind() == Kind::KeyBytes => MAX_PADDED_WIDTH,
            None => usize::MAX,
        };

        let cells = rows.iter().filter_map(|row| row.get(&column.name));
        let widths = cells.map(|value| count_columns(&column.format_value(value, limit)));
        let natural = widths.chain([count_columns(&column.name)]).max().unwrap_or_default().min(limit);
        TableColumn { column, width: Some(natural), natural, shortest: MIN_VALUE_WIDTH }
    }

    /// Reports whether the column has messages, commands or long lists.
    fn is_prose(&self, rows: &[&Record]) -> bool {
        let kind = self.column.kind();
        if matches!(kind, Kind::Message | Kind::List(Kind::Message)) {
            return true;
        }
        if self.natural <= MIN_PROSE_WIDTH {
            return false;
        }

        // The path of a backup and the labels of a metric identify the row, so they must not be hidden.
        if matches!(&*self.column.name, "path" | "labels") {
            return true;
        }
        match kind {
            Kind::List(Kind::Text) => true,
            Kind::Text | Kind::Map => {
                let mut texts = rows.iter().filter_map(|row| row.get(&self.column.name)?.as_text());
                texts.any(|text| text.contains(' '))
            }
            _ => false,
        }
    }

    /// Returns the minimum width of the column. IDs, names and URLs are never truncated.
    fn min_width(&self) -> usize {
        match self.column.kind() {
            Kind::KeyBytes => self.natural.min(self.shortest),
            _ => self.natural,
        }
    }

    fn has_priority(&self) -> bool {
        self.column.role() == ColumnRole::Verdict || self.column.name == "name"
    }

    fn is_key(&self) -> bool {
        matches!(&*self.column.name, "key" | "prefix") && self.column.kind() == Kind::KeyBytes
    }

    fn is_value(&self) -> bool {
        self.column.name == "value"
    }

    fn gives_way_to_key(&self) -> bool {
        self.width.is_some() && !matches!(self.column.kind(), Kind::Choice(_))
    }
}

impl TextTable {
    /// Chooses the columns and their widths for these rows. Later rows may be wider.
    pub fn new(columns: Vec<ShownColumn>, rows: &[&Record], layout: TextLayout) -> Self {
        let shown = columns.into_iter().filter(|column| is_shown(column, rows));
        let columns = shown.map(|column| TableColumn::new(column, rows, layout.width)).collect();

        let mut table = TextTable { columns, hidden: Vec::new(), layout };
        if let Some(width) = layout.width {
            table.fit_to_width(usize::from(width), rows);
        }
        table
    }

    /// Returns the width of the table, if each column has this width.
    fn sum_widths(&self, width: impl Fn(&TableColumn) -> usize) -> usize {
        let inline = || self.columns.iter().filter(|column| column.width.is_some());
        inline().map(width).sum::<usize>() + inline().count().saturating_sub(1) * GUTTER
    }

    fn fit_to_width(&mut self, width: usize, rows: &[&Record]) {
        if self.sum_widths(|column| column.natural) <= width {
            return;
        }

        for column in &mut self.columns {
            if column.is_prose(rows) {
                column.width = None;
            }
        }

        if !self.layout.has_chosen_columns {
            self.make_room_for_key(width);
        }
        while self.sum_widths(TableColumn::min_width) > width {
            let is_removable = |at: &usize| {
                self.columns.get(*at).is_some_and(|column| column.width.is_some() && !column.has_priority())
            };
            // The first column identifies the row.
            let Some(last) = (1..self.columns.len()).rev().find(is_removable) else { break };
            self.hidden.insert(0, self.columns.remove(last).column.name);
        }

        // The remaining room goes to the truncated columns, from left to right.
        let mut spare = width.saturating_sub(self.sum_widths(TableColumn::min_width));
        for column in self.columns.iter_mut().filter(|column| column.width.is_some()) {
            let more = spare.min(column.natural - column.min_width());
            column.width = Some(column.min_width() + more);
            spare -= more;
        }
    }

    /// Omits columns until the key or prefix that identifies the rows fits: first the counters, and the value last.
    fn make_room_for_key(&mut self, width: usize) {
        let Some(key) = self.columns.iter().take(2).position(TableColumn::is_key) else { return };
        self.set_shortest(key, width);

        while let Some(excess @ 1..) = self.sum_widths(TableColumn::min_width).checked_sub(width) {
            let later = self.columns.iter().enumerate().skip(key + 1);
            let removable = later.filter(|(_, column)| column.gives_way_to_key());
            match removable.max_by_key(|(at, column)| (!column.is_value(), *at)) {
                Some((at, column)) if column.is_value() && column.min_width() > LEAST_VALUE_WIDTH => {
                    self.set_shortest(at, LEAST_VALUE_WIDTH);
                }
                Some((at, _)) => self.hidden.insert(0, self.columns.remove(at).column.name),
                None => {
                    let whole = self.columns.get(key).map_or(0, TableColumn::min_width);
                    self.set_shortest(key, whole.saturating_sub(excess).max(MIN_VALUE_WIDTH));
                    return;
                }
            }
        }
    }

    fn set_shortest(&mut self, at: usize, shortest: usize) {
        if let Some(column) = self.columns.get_mut(at) {
            column.shortest = shortest;
        }
    }

    /// Returns the line with the names of the columns.
    pub fn header(&self) -> String {
        let style = if self.layout.colour { Some(Style::new().bold()) } else { None };

        let mut cells = Vec::new();
        for TableColumn { column, width, .. } in &self.columns {
            if let Some(width) = *width {
                cells.push((pad_text(&column.name, width, is_right_aligned(column.kind())), style));
            }
        }
        join_cells(cells)
    }

    /// Returns the line of a row, and its messages that do not fit into the line.
    pub fn format_row(&self, row: &Record) -> String {
        let null = Value::Null;
        let mut cells = Vec::new();
        let mut below = Vec::new();
        for TableColumn { column, width, .. } in &self.columns {
            let value = row.get(&column.name).unwrap_or(&null);
            let Some(width) = *width else {
                below.extend(self.format_prose(column, value));
                continue;
            };

            let is_cut = self.layout.width.is_some() && column.kind() == Kind::KeyBytes;
            let text = if is_cut {
                cut_text(&column.format_value(value, width + 1), width)
            } else {
                column.format_value(value, usize::MAX)
            };
            cells.push((pad_text(&text, width, is_right_aligned(column.kind())), self.choose_style(column, value)));
        }

        std::iter::once(join_cells(cells)).chain(below).join("\n")
    }

    /// Formats a message below a row, or one line for each item of a list. Other strings may be commands, so they are
    /// not wrapped and can be copied.
    fn format_prose(&self, column: &ShownColumn, value: &Value) -> Option<String> {
        if *value == Value::Null || value.as_record().is_some_and(Record::is_empty) {
            return None;
        }

        let text = match value {
            Value::List(items) => items.iter().map(|item| format_cell(item, Kind::Message, usize::MAX)).join("\n"),
            other => format_cell(other, column.kind(), usize::MAX),
        };

        let line = format!("{}{}: {text}", " ".repeat(INDENT), column.name);
        let is_sentence = matches!(column.kind(), Kind::Message | Kind::List(_));
        let width = if is_sentence { self.layout.width } else { None };
        Some(wrap_text(&line, width, 2 * INDENT))
    }

    /// Returns the names of the columns that are omitted.
    pub fn footer(&self) -> Option<String> {
        let names = self.hidden.join(", ");
        if names.is_empty() {
            return None;
        }

        let wide = self.layout.suggest_wide();
        Some(wrap_text(&format!("not shown: {names}{wide}"), self.layout.width, INDENT))
    }

    fn choose_style(&self, column: &ShownColumn, value: &Value) -> Option<Style> {
        if !self.layout.colour {
            return None;
        }
        ResultLevel::of_cell(column.declared?, value).map(level_style)
    }
}

/// Returns false for a detail, and for a declared column that is empty in all rows.
fn is_shown(column: &ShownColumn, rows: &[&Record]) -> bool {
    if column.role() == ColumnRole::Detail {
        return false;
    }
    // A script has chosen its own columns.
    if column.declared.is_none() {
        return true;
    }

    let is_empty = |value: &Value| *value == Value::Null || value.as_list().is_some_and(<[Value]>::is_empty);
    rows.iter().any(|row| row.get(&column.name).is_some_and(|value| !is_empty(value)))
}

/// Returns the colour of a result level.
pub(super) fn level_style(result_level: ResultLevel) -> Style {
    match result_level {
        ResultLevel::Good => ColourRole::Good.style(),
        ResultLevel::Warning => ColourRole::Warning.style(),
        ResultLevel::Error => ColourRole::Error.style(),
    }
}

fn is_right_aligned(kind: Kind) -> bool {
    matches!(kind, Kind::Int | Kind::Float | Kind::Share | Kind::Size | Kind::Elapsed)
}

pub(super) fn pad_text(text: &str, width: usize, is_right_aligned: bool) -> String {
    let blanks = " ".repeat(width.saturating_sub(count_columns(text)));
    if is_right_aligned { format!("{blanks}{text}") } else { format!("{text}{blanks}") }
}

/// Joins padded cells. A line has no trailing spaces.
fn join_cells(mut cells: Vec<(String, Option<Style>)>) -> String {
    while cells.last().is_some_and(|(text, _)| text.trim_end().is_empty()) {
        cells.pop();
    }
    if let Some((last, _)) = cells.last_mut() {
        last.truncate(last.trim_end().len());
    }

    let mut painted = cells.into_iter().map(|(text, style)| match style {
        Some(style) => {
            let word = text.trim();
            let start = text.len() - text.trim_start().len();
            format!("{}{}{}", " ".repeat(start), style.paint(word), " ".repeat(text.len() - start - word.len()))
        }
        None => text,
    });
    painted.join(&" ".repeat(GUTTER))
}
