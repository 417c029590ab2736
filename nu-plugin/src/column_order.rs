//! Orders the columns of a result so that Nushell draws one line for each row.
//!
//! A plugin cannot render its own tables. Nushell fills a line from the left and wraps the first column that does not
//! fit into the remaining width, even if that is one character. The plugin controls only the column order: short
//! columns come first, long and empty ones last, and columns are reordered where that saves lines or keeps a problem
//! visible. Names, types and values are unchanged.

use etcdsh_core::args::{Column, ColumnRole, Kind};
use etcdsh_core::result_level::ResultLevel;
use nu_protocol::{Config, Record, Value};

/// Minimum width of a string that counts as long.
const LONG_TEXT: usize = 41;
/// Width at which measuring stops. A value may be megabytes long.
const MAX_MEASURED: usize = 600;
/// Number of rows that are measured.
const MEASURED_ROWS: usize = 1000;
/// Maximum number of columns for which the wider search is fast enough.
const FEW_COLUMNS: usize = 7;
/// Minimum terminal width at which Nushell expands nested values by default.
const EXPANDS_FROM: usize = 100;
/// Width that a column takes besides its text: two spaces and a border.
const FRAME: usize = 3;
/// Width of the column `...`, which stands for the hidden ones.
const ELLIPSIS: usize = 3 + FRAME;
/// Minimum width of a wrapped column in a table that is not expanded.
const MIN_WRAPPED: usize = 5 + FRAME;

// Costs of an order. An extra line in a row is worse than a hidden message. Hiding the column that identifies the row
// is worst.
const HIDDEN_SUBJECT: usize = 1_000_000;
const FURTHER_LINE: usize = 1000;
const FURTHER_LINE_OF_PROBLEM: usize = 400;
const HIDDEN_PROBLEM: usize = 300;
const FURTHER_LINE_OF_HEADER: usize = 250;
const HIDDEN_CAUSE: usize = 200;
const HIDDEN_FIRST_VALUE: usize = 40;
const SHOWN_EMPTY: usize = 10;

/// A table style of Nushell, with the available width.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum TableStyle {
    /// As `table`: a nested value is named by its type.
    Folded(usize),
    /// As `table --expand`.
    Expanded(usize),
}

impl TableStyle {
    /// Returns the style for a terminal of this width, or the common styles if there is no terminal.
    pub fn list_for_terminal(width: Option<usize>) -> Vec<TableStyle> {
        match width {
            Some(width) if width < EXPANDS_FROM => vec![TableStyle::Folded(width)],
            Some(width) => vec![TableStyle::Expanded(width)],
            None => vec![TableStyle::Folded(80), TableStyle::Folded(120), TableStyle::Expanded(120)],
        }
    }

    /// Returns the style of a table in a record. A folded table is shown only on its own, after `get`.
    fn nest(self, name_width: usize) -> TableStyle {
        match self {
            TableStyle::Expanded(width) => TableStyle::Expanded(width.saturating_sub(name_width + 2 * FRAME + 1)),
            folded @ TableStyle::Folded(_) => folded,
        }
    }
}

/// Orders the columns of a table, or the fields of a record and of the tables in it.
pub fn arrange_result(value: &mut Value, columns: &'static [Column], styles: &[TableStyle]) {
    match value {
        Value::List { vals, .. } => {
            let order = ColumnOrder::choose(vals, columns, styles);
            for row in vals.to_mut() {
                order.apply(row);
            }
        }
        Value::Record { val, .. } => {
            let record = val.to_mut();
            let name_width = columns.iter().map(|column| column.name.len()).max().unwrap_or_default();
            let nested: Vec<_> = styles.iter().map(|style| style.nest(name_width)).collect();

            for column in columns {
                if let (Kind::Record(inner) | Kind::List(&Kind::Record(inner)), Some(field)) =
                    (column.kind, record.get_mut(column.name))
                {
                    arrange_result(field, inner, &nested);
                }
            }

            ColumnOrder::for_record(record, columns).apply(value);
        }
        _ => {}
    }
}

/// Column names in display order. An empty list keeps the original order.
pub struct ColumnOrder(Vec<&'static str>);

impl ColumnOrder {
    /// Chooses the order for a table that begins with these rows.
    pub fn choose(rows: &[Value], columns: &'static [Column], styles: &[TableStyle]) -> Self {
        let records: Vec<&Record> = rows.iter().take(MEASURED_ROWS).filter_map(|row| row.as_record().ok()).collect();
        if records.is_empty() {
            return ColumnOrder(Vec::new());
        }

        let measured = measure_columns(&records, columns);
        let index_width = (rows.len() - 1).to_string().len();
        let rate = |order: &[&MeasuredColumn]| rate_order(order, index_width, styles);

        let mut order = improve_order(measured.iter().collect(), &rate);
        // From the natural order, the search can miss that several columns have to make room for the problem.
        if rate(&order) >= HIDDEN_PROBLEM {
            let mut by_need = order.clone();
            by_need.sort_by_key(|column| (column.hidden_cost < HIDDEN_CAUSE, column.index));
            order = std::cmp::min_by_key(order, improve_order(by_need, &rate), |order| rate(order));
        }

        ColumnOrder(order.iter().map(|column| column.name).collect())
    }

    /// Orders the fields of a record. In a loop they become columns, of which only the first are drawn, so the answer
    /// comes first and tables last. The important tables end the record, because the last lines stay on the screen.
    fn for_record(record: &Record, columns: &'static [Column]) -> Self {
        let mut follows_empty = true;
        let mut ranked = Vec::new();
        for column in columns {
            let is_empty = record.get(column.name).is_none_or(is_empty);
            let is_needless_fallback = column.role == ColumnRole::Fallback && !follows_empty;
            let is_detail = column.role == ColumnRole::Detail || is_needless_fallback;
            follows_empty = is_empty;
            ranked.push((FieldRank::of(column, is_empty, is_detail), column));
        }

        ranked.sort_by_key(|(rank, _)| *rank);
        ColumnOrder(ranked.iter().map(|(_, column)| column.name).collect())
    }

    /// Puts the fields of a row into this order.
    pub fn apply(&self, row: &mut Value) {
        let Value::Record { val, .. } = row else { return };
        if self.0.is_empty() || val.columns().map(String::as_str).eq(self.0.iter().copied()) {
            return;
        }

        let mut fields: Vec<_> = std::mem::take(val.to_mut()).into_iter().collect();
        fields.sort_by_cached_key(|(name, _)| self.0.iter().position(|known| known == name));
        *val.to_mut() = fields.into_iter().collect();
    }
}

/// Groups of the fields of a record, in the order in which they are shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FieldRank {
    Verdict,
    Answer,
    Plain,
    Empty,
    DetailTable,
    Table,
}

impl FieldRank {
    fn of(column: &Column, is_empty: bool, is_detail: bool) -> Self {
        let is_table = matches!(column.kind, Kind::Record(_) | Kind::List(Kind::Record(_)));

        if column.role == ColumnRole::Verdict && !is_table && !is_empty {
            FieldRank::Verdict
        } else if is_answer(column) {
            FieldRank::Answer
        } else if is_empty {
            FieldRank::Empty
        } else if !is_table {
            FieldRank::Plain
        } else if is_detail {
            FieldRank::DetailTable
        } else {
            FieldRank::Table
        }
    }
}

/// Groups of columns, in their natural order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ColumnGroup {
    Short,
    Detail,
    Long,
    Empty,
}

struct MeasuredColumn {
    name: &'static str,
    group: ColumnGroup,
    /// Position in the natural order.
    index: usize,
    folded: CellSize,
    expanded: CellSize,
    /// True for the first column with messages.
    is_problem: bool,
    /// True for long text that is not the subject, the problem or the remedy.
    is_bulk: bool,
    hidden_cost: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct CellSize {
    width: usize,
    lines: usize,
}

impl CellSize {
    fn cover(self, other: CellSize) -> CellSize {
        CellSize { width: self.width.max(other.width), lines: self.lines.max(other.lines) }
    }
}

/// Returns whether these are the columns of `doctor`, whose code and remedy matter most.
pub fn is_findings_table(columns: &[Column]) -> bool {
    ["severity", "code", "member", "message", "remedy", "evidence"]
        .iter()
        .all(|name| columns.iter().any(|column| column.name == *name))
}

/// Returns whether a column says by itself how a call has ended.
pub fn is_answer(column: &Column) -> bool {
    let is_single_verdict = column.role == ColumnRole::Verdict && !matches!(column.kind, Kind::List(_));
    column.name == "summary" || is_single_verdict
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Nothing { .. } => true,
        Value::Binary { .. } => false,
        other => other.is_empty(),
    }
}

/// Measures the columns, and returns them in their natural order.
fn measure_columns(rows: &[&Record], columns: &'static [Column]) -> Vec<MeasuredColumn> {
    let config = Config::default();
    let has_remedy =
        is_findings_table(columns) && rows.iter().any(|row| row.get("remedy").is_some_and(|remedy| !is_empty(remedy)));

    let mut has_problem = false;
    let mut measured = Vec::new();
    for (position, column) in columns.iter().enumerate() {
        let cells = || rows.iter().filter_map(|row| row.get(column.name));
        let folded = cells().map(|cell| measure_folded(cell, &config)).fold(CellSize::default(), CellSize::cover);
        let expanded = cells().map(|cell| measure_expanded(cell, &config)).fold(CellSize::default(), CellSize::cover);
        let group = if cells().all(is_empty) {
            ColumnGroup::Empty
        } else if expanded.width >= LONG_TEXT || expanded.lines > 1 {
            ColumnGroup::Long
        } else if column.role == ColumnRole::Detail {
            ColumnGroup::Detail
        } else {
            ColumnGroup::Short
        };

        // The first column with messages is the problem. In findings, the remedy matters more than the message.
        let has_messages = column.kind == Kind::Message && group != ColumnGroup::Empty;
        let yields_to_remedy = column.name == "message" && has_remedy;
        let is_problem = has_messages && !yields_to_remedy && !has_problem;
        has_problem |= is_problem;

        let hidden_cost =
            if group == ColumnGroup::Empty { 0 } else { rate_hiding(column, position, rows, is_problem, has_remedy) };
        let is_bulk = group == ColumnGroup::Long && hidden_cost < HIDDEN_CAUSE && column.kind != Kind::Message;
        measured.push(MeasuredColumn {
            name: column.name,
            group,
            index: position,
            folded,
            expanded,
            is_problem,
            is_bulk,
            hidden_cost,
        });
    }

    measured.sort_by_key(|column| column.group);
    for (index, column) in measured.iter_mut().enumerate() {
        column.index = index;
    }
    measured
}

/// Returns the cost of hiding a column that is not empty.
fn rate_hiding(column: &Column, position: usize, rows: &[&Record], is_problem: bool, has_remedy: bool) -> usize {
    match column.name {
        "code" | "remedy" if has_remedy => return HIDDEN_SUBJECT,
        "message" if has_remedy => return HIDDEN_PROBLEM,
        "code" => return HIDDEN_CAUSE,
        // A finding is useless without its message.
        "name" | "member" | "target" | "key" | "message" => return HIDDEN_SUBJECT,
        "error" if is_problem => return HIDDEN_SUBJECT,
        _ => {}
    }

    let cells = || rows.iter().filter_map(|row| row.get(column.name));
    let is_bad = |cell: &Value| cell.as_str().is_ok_and(|word| ResultLevel::of_word(word) > Some(ResultLevel::Good));

    if position == 0 || column.role == ColumnRole::Verdict {
        HIDDEN_SUBJECT
    } else if is_problem {
        HIDDEN_PROBLEM
    } else if column.name == "reachable" && cells().any(|cell| cell.is_false()) {
        HIDDEN_CAUSE
    } else if column.role == ColumnRole::Detail {
        1
    } else if matches!(column.kind, Kind::Choice(_)) && cells().any(is_bad) {
        HIDDEN_CAUSE
    } else {
        HIDDEN_FIRST_VALUE.saturating_sub(2 * position).max(2)
    }
}

/// Measures a cell in which a list or a record is only named by its type.
fn measure_folded(value: &Value, config: &Config) -> CellSize {
    match value {
        Value::String { val, .. } => measure_text(val),
        Value::Binary { val, .. } if val.len() > MAX_MEASURED => CellSize { width: MAX_MEASURED, lines: 1 },
        Value::Float { val, .. } => measure_text(&format!("{val:.2}")),
        other => measure_text(&other.to_abbreviated_string(config)),
    }
}

/// Measures a cell in which a list or a record is drawn as a nested table.
fn measure_expanded(value: &Value, config: &Config) -> CellSize {
    match value {
        // The label of an item is its index.
        Value::List { vals, .. } if !vals.is_empty() => measure_nested(vals.iter().map(|item| (1, item)), config),
        Value::Record { val, .. } if !val.is_empty() => {
            measure_nested(val.iter().map(|(name, field)| (name.len(), field)), config)
        }
        other => measure_folded(other, config),
    }
}

/// Measures a nested table, given the width of the label and the value of each row.
fn measure_nested<'v>(rows: impl Iterator<Item = (usize, &'v Value)>, config: &Config) -> CellSize {
    // The upper and the lower border take a line each.
    let mut size = CellSize { width: 0, lines: 2 };
    for (label_width, value) in rows.take(MEASURED_ROWS) {
        let cell = measure_expanded(value, config);
        size.width = size.width.max(label_width + cell.width + 2 * FRAME + 1);
        size.lines += cell.lines;
    }
    size
}

fn measure_text(text: &str) -> CellSize {
    let start = text.get(..text.floor_char_boundary(MAX_MEASURED)).unwrap_or(text);
    let width = start.lines().map(|line| line.chars().count()).max().unwrap_or_default();
    CellSize { width, lines: start.lines().count().max(1) }
}

/// Moves columns for as long as that lowers the cost.
fn improve_order<'c>(
    mut order: Vec<&'c MeasuredColumn>,
    rate: &impl Fn(&[&MeasuredColumn]) -> usize,
) -> Vec<&'c MeasuredColumn> {
    while let Some(better) = find_better_order(&order, rate) {
        order = better;
    }
    order
}

/// Returns the best neighbouring order, if it is an improvement. If lines still wrap, two moves are tried at once: any
/// two if there are few columns, and otherwise the first move puts a short column behind the other short ones.
fn find_better_order<'c>(
    order: &[&'c MeasuredColumn],
    rate: &impl Fn(&[&MeasuredColumn]) -> usize,
) -> Option<Vec<&'c MeasuredColumn>> {
    let cost = rate(order);
    let find_best = |start: &[&'c MeasuredColumn]| {
        let rated = list_similar_orders(start).map(|other| (rate(&other), other));
        rated.filter(|(lower, _)| *lower < cost).min_by_key(|(lower, _)| *lower)
    };

    if let Some((_, better)) = find_best(order) {
        return Some(better);
    }
    if cost < FURTHER_LINE_OF_HEADER {
        return None;
    }

    let short_end = order.iter().rposition(|column| column.group < ColumnGroup::Long).map_or(0, |last| last + 1);
    let demote_column = |index: usize| {
        let mut start = order.to_vec();
        start.get_mut(index..short_end)?.rotate_left(1);
        Some(start)
    };
    let starts: Vec<_> = if order.len() <= FEW_COLUMNS {
        list_similar_orders(order).collect()
    } else {
        (1..short_end).filter_map(demote_column).collect()
    };

    let (_, better) = starts.iter().filter_map(|start| find_best(start)).min_by_key(|(lower, _)| *lower)?;
    Some(better)
}

/// Returns the orders in which one column has moved or two are swapped. Empty and bulk columns never come before a
/// short one.
fn list_similar_orders<'c>(order: &[&'c MeasuredColumn]) -> impl Iterator<Item = Vec<&'c MeasuredColumn>> {
    let pairs = (0..order.len()).flat_map(|from| (0..order.len()).map(move |to| (from, to)));
    let orders = pairs.flat_map(|(from, to)| {
        let mut moved = order.to_vec();
        let mut swapped = order.to_vec();
        let column = moved.remove(from);
        moved.insert(to, column);
        swapped.swap(from, to);
        [moved, swapped]
    });

    orders.filter(|order| {
        let mut from_first_empty = order.iter().skip_while(|column| column.group != ColumnGroup::Empty);
        let mut from_first_bulk = order.iter().skip_while(|column| !column.is_bulk);
        from_first_empty.all(|column| column.group >= ColumnGroup::Long)
            && from_first_bulk.all(|column| column.group != ColumnGroup::Short)
    })
}

/// Returns the cost of an order: its distance from the natural one, and what the styles wrap and hide.
fn rate_order(order: &[&MeasuredColumn], index_width: usize, styles: &[TableStyle]) -> usize {
    let distance: usize = order.iter().enumerate().map(|(index, column)| index.abs_diff(column.index)).sum();
    // The first column identifies the row.
    let moved_first = if order.first().is_some_and(|first| first.index != 0) { HIDDEN_FIRST_VALUE } else { 0 };
    let layout_cost: usize = styles.iter().map(|style| rate_layout(order, index_width, *style)).sum();

    distance / 2 + moved_first + layout_cost
}

/// Returns the cost of the lines that one style wraps, and of the columns that it hides.
fn rate_layout(order: &[&MeasuredColumn], index_width: usize, style: TableStyle) -> usize {
    let (widths, expands) = match style {
        TableStyle::Folded(width) => (fit_folded(order, width.saturating_sub(1 + index_width + FRAME)), false),
        TableStyle::Expanded(width) => (fit_expanded(order, width.saturating_sub(1 + index_width + FRAME)), true),
    };

    let mut wrap_cost = 0;
    let mut header_cost = 0;
    for (column, width) in order.iter().zip(&widths) {
        let size = if expands { column.expanded } else { column.folded };
        let count_lines = |natural: usize| natural.div_ceil((*width).max(1)).max(1);
        let line_cost = if column.is_problem { FURTHER_LINE_OF_PROBLEM } else { FURTHER_LINE };

        wrap_cost += (size.lines * count_lines(size.width)).saturating_sub(1) * line_cost;
        header_cost += (count_lines(column.name.len()) - 1) * FURTHER_LINE_OF_HEADER;
        header_cost += usize::from(column.group == ColumnGroup::Empty) * SHOWN_EMPTY;
    }

    // Rows that take several lines anyway have no reason to hide the problem.
    let rate_hidden = |column: &&MeasuredColumn| {
        if column.is_problem && wrap_cost > 0 { HIDDEN_SUBJECT } else { column.hidden_cost }
    };
    wrap_cost + header_cost + order.iter().skip(widths.len()).map(rate_hidden).sum::<usize>()
}

/// Predicts the widths of the columns that `table` shows in this width.
fn fit_folded(order: &[&MeasuredColumn], mut room: usize) -> Vec<usize> {
    let mut natural = order.iter().map(|column| column.folded.width.max(column.name.len())).peekable();
    let mut widths = Vec::new();
    while let Some(width) = natural.next_if(|width| width + FRAME <= room) {
        room -= width + FRAME;
        widths.push(width);
    }

    // The first of the remaining columns is wrapped, if there is enough room for it and for what follows.
    match natural.collect::<Vec<_>>()[..] {
        [] => {}
        [_] if room >= MIN_WRAPPED => widths.push(room - FRAME),
        [_, last] if room >= MIN_WRAPPED + last + FRAME => widths.extend([room - last - 2 * FRAME, last]),
        [_, _, ..] if room >= MIN_WRAPPED + ELLIPSIS => widths.push(room - ELLIPSIS - FRAME),
        // The last column is narrowed to fit the ellipsis, or dropped if it would become too narrow.
        _ => {
            if room < ELLIPSIS
                && let Some(last) = widths.pop()
            {
                let narrowed = (last + room).saturating_sub(ELLIPSIS);
                if narrowed + FRAME >= MIN_WRAPPED {
                    widths.push(narrowed);
                }
            }
        }
    }

    widths
}

/// Predicts the widths of the columns that `table --expand` shows in this width.
fn fit_expanded(order: &[&MeasuredColumn], mut room: usize) -> Vec<usize> {
    let mut widths = Vec::new();
    for (index, column) in order.iter().enumerate() {
        if room <= FRAME {
            // Columns are dropped until the ellipsis fits.
            while room < ELLIPSIS - 1
                && let Some(width) = widths.pop()
            {
                room += width + FRAME;
            }
            break;
        }

        let reserved = match order.len() - index {
            1 => 0,
            2 => FRAME + 1,
            _ => ELLIPSIS,
        };
        let max_width = if room - FRAME > reserved { room - FRAME - reserved } else { room - FRAME };
        let width = column.expanded.width.max(column.name.len()).min(max_width);

        room -= width + FRAME;
        widths.push(width);
    }

    widths
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcdsh_core::catalogue::find_entry;

    fn columns_of(operation: &str) -> &'static [Column] {
        find_entry(operation).unwrap().shape.columns()
    }

    /// Returns a record with all columns: the given ones have a value, and the others are null.
    fn build_row(columns: &[Column], given: &[(&str, Value)]) -> Value {
        let find = |name| given.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone());
        let cells = columns.iter().map(|c| (c.name.to_owned(), find(c.name).unwrap_or_else(Value::test_nothing)));
        Value::test_record(cells.collect())
    }

    fn list_names(row: &Value) -> Vec<&str> {
        row.as_record().unwrap().columns().map(String::as_str).collect()
    }

    #[test]
    fn long_and_empty_columns_come_last_and_no_value_changes() {
        let columns = columns_of("keys");
        let given = [
            ("key", Value::test_string("/a")),
            ("value", Value::test_string("é".repeat(1_000_000))),
            ("version", Value::test_int(1)),
        ];
        let before = build_row(columns, &given);
        let mut table = Value::test_list(vec![before.clone()]);
        arrange_result(&mut table, columns, &TableStyle::list_for_terminal(None));
        let row = &table.as_list().unwrap()[0];
        assert_eq!(list_names(row)[..2], ["key", "version"]);
        assert_eq!(list_names(row).len(), columns.len());
        assert!(columns.iter().all(|c| row.get_data_by_key(c.name) == before.get_data_by_key(c.name)));
    }

    #[test]
    fn the_answer_of_a_dry_run_comes_first_and_its_plan_last() {
        let columns = columns_of("defrag");
        let record = || Value::test_record([("voters".to_owned(), Value::test_int(3))].into_iter().collect());
        let given = [("plan", Value::test_list(vec![record()])), ("before", record()), ("after", record())];
        let mut report = build_row(columns, &given);
        arrange_result(&mut report, columns, &[TableStyle::Expanded(120)]);
        let names = list_names(&report);
        assert!(names.starts_with(&["ok", "summary"]) && names.ends_with(&["before", "after", "plan"]), "{names:?}");
    }

    #[test]
    fn refusals_show_their_message_and_no_narrow_text() {
        let refusals = columns_of("can").iter().find(|column| column.name == "refusals").unwrap();
        let Kind::List(&Kind::Record(columns)) = refusals.kind else { panic!("{refusals:?}") };
        for length in (20..160).step_by(3) {
            let text = |name, length| (name, Value::test_string("x".repeat(length)));
            let flags = ["waits", "ends_checks"].map(|name| (name, Value::test_bool(false)));
            let row = build_row(
                columns,
                &[&[text("code", 16), text("message", length), text("remedy", 160)][..], &flags].concat(),
            );
            let measured = measure_columns(&[row.as_record().unwrap()], columns);
            let ColumnOrder(names) = ColumnOrder::choose(&[row], columns, &[TableStyle::Expanded(98)]);
            let order: Vec<_> = names.iter().map(|name| measured.iter().find(|c| c.name == *name).unwrap()).collect();
            let shown: Vec<_> = order.iter().zip(fit_expanded(&order, 93)).collect();
            assert!(shown.iter().any(|(column, _)| column.name == "message"), "{length}: {names:?}");
            assert!(
                shown.iter().all(|(column, width)| column.expanded.width.div_ceil(*width) <= 7),
                "{length}: {names:?}"
            );
        }
    }

    #[test]
    fn cause_of_a_stopped_member_is_shown_whatever_the_latency() {
        let (columns, text) = (columns_of("health"), |name, text| (name, Value::test_string(text)));
        for nanoseconds in [0, 1_000, 900_900, 9_999_999, 19_999_999, 199_999_999, 1_999_999_999] {
            let both = [
                text("member_id", "8e9e05c52164694d"),
                text("name", "infra1"),
                text("endpoint", "https://127.0.0.1:12345"),
            ];
            let up = [
                text("verdict", "healthy"),
                text("state", "healthy"),
                text("role", "follower"),
                ("latency", Value::test_duration(nanoseconds)),
            ];
            let down = [
                text("verdict", "down"),
                text("state", "stopped"),
                text("role", "unknown"),
                text("error", "connection refused"),
            ];
            let rows = [(up, true), (down, false)].map(|(own, is_up)| {
                build_row(columns, &[&both[..], &own, &[("reachable", Value::test_bool(is_up))]].concat())
            });
            let measured = measure_columns(&rows.each_ref().map(|row| row.as_record().unwrap()), columns);
            let ColumnOrder(names) = ColumnOrder::choose(&rows, columns, &TableStyle::list_for_terminal(None));
            let order: Vec<_> = names.iter().map(|name| measured.iter().find(|c| c.name == *name).unwrap()).collect();
            assert!(names[..fit_folded(&order, 75).len()].contains(&"error"), "{nanoseconds}: {names:?}");
        }
    }

    #[test]
    fn a_very_narrow_terminal_is_not_an_error() {
        let columns = columns_of("health");
        let rows = [build_row(columns, &[("name", Value::test_string("infra1"))])];
        for style in (0..30).flat_map(|width| [TableStyle::Folded(width), TableStyle::Expanded(width)]) {
            assert_eq!(ColumnOrder::choose(&rows, columns, &[style]).0.len(), columns.len());
        }
    }
}
