//! Flat rows for spreadsheets: no cell has a list or a record in JSON.
//!
//! The row `{name: m1, db: {size: 5}, peers: [{name: m2}, {name: m3}]}` becomes:
//!
//! ```text
//! name  db.size  peers.name
//! m1    5        m2
//! m1    5        m3
//! ```

use etcdsh_core::args::Kind;
use etcdsh_core::output::display::{ShownColumn, find_columns, format_cell, list_columns};
use etcdsh_core::report::Column;
use etcdsh_core::units::ElapsedTime;
use etcdsh_core::value::{Record, Value, parse_time};

const SECOND: i64 = 1_000_000_000;

/// Returns the flat rows of a row: one for each row of the tables in it, or else one.
pub(super) fn flatten_row(row: Value, columns: Option<&'static [Column]>) -> Vec<Value> {
    let Value::Record(record) = &row else { return vec![row] };
    let columns = columns.map_or_else(|| find_columns(record), list_columns);

    flatten_record("", &columns, &row).into_iter().map(Value::Record).collect()
}

/// Returns the flat rows of a record. The names of their cells begin with `prefix`.
fn flatten_record(prefix: &str, columns: &[ShownColumn], record: &Value) -> Vec<Record> {
    let mut flat = FlatRecord::default();
    flat.add_record(prefix, columns, record);
    flat.into_rows()
}

/// The cells of one record and of everything in it.
#[derive(Default)]
struct FlatRecord {
    /// The cells that all flat rows repeat. Those of nested tables are empty here.
    shared_cells: Record,
    /// The rows of the nested tables, each with only the cells of its own table.
    table_rows: Vec<Record>,
}

impl FlatRecord {
    /// Adds a cell for each column, also if the record is null or lacks the field.
    fn add_record(&mut self, prefix: &str, columns: &[ShownColumn], record: &Value) {
        for column in columns {
            let value = record.as_record().and_then(|record| record.get(&column.name)).unwrap_or(&Value::Null);
            let name = format!("{prefix}{}", column.name);

            match column.kind() {
                Kind::Record(inner) => self.add_record(&format!("{name}."), &list_columns(inner), value),
                Kind::List(&Kind::Record(inner)) => self.add_table(&format!("{name}."), &list_columns(inner), value),
                Kind::Elapsed => self.shared_cells.insert(format!("{name}_ms"), to_milliseconds(value)),
                kind => self.shared_cells.insert(name, to_cell(value, kind)),
            }
        }
    }

    fn add_table(&mut self, prefix: &str, columns: &[ShownColumn], table: &Value) {
        // Empty cells reserve the columns, so that all rows have the same ones, even if this table has no rows.
        self.add_record(prefix, columns, &Value::Null);

        for row in table.as_list().unwrap_or_default() {
            self.table_rows.extend(flatten_record(prefix, columns, row));
        }
    }

    fn into_rows(self) -> Vec<Record> {
        let FlatRecord { shared_cells, table_rows } = self;
        if table_rows.is_empty() {
            return vec![shared_cells];
        }

        table_rows.into_iter().map(|cells| overlay_cells(&shared_cells, cells)).collect()
    }
}

/// Converts a duration to milliseconds with three decimals.
fn to_milliseconds(duration: &Value) -> Value {
    let (Value::Elapsed(nanos) | Value::Int(nanos)) = duration else { return Value::Null };

    let micros = (ElapsedTime(nanos.saturating_abs()).to_duration().as_secs_f64() * 1e6).round();
    let millis = micros / 1e3;
    Value::from(if *nanos < 0 { -millis } else { millis })
}

/// Cuts a time to whole seconds, and writes a list or a record as text.
fn to_cell(value: &Value, kind: Kind) -> Value {
    if kind == Kind::Time {
        return parse_time(value).map_or(Value::Null, |time| Value::Time(time / SECOND * SECOND));
    }

    match value {
        Value::List(_) | Value::Record(_) => format_cell(value, kind, usize::MAX).into(),
        _ => value.clone(),
    }
}

fn overlay_cells(shared: &Record, cells: Record) -> Record {
    let mut row = shared.clone();
    for (name, cell) in cells {
        row.insert(name, cell);
    }
    row
}
