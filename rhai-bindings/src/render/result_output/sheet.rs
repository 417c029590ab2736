//! Flat rows for spreadsheets: no cell has a list or a record in JSON.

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

    let mut shared = Record::new();
    let mut inner = Vec::new();
    add_cells(&mut shared, &mut inner, "", &columns, &row);
    if inner.is_empty() {
        return vec![Value::Record(shared)];
    }

    let merge = |cells: Record| Value::Record(overlay_cells(&shared, cells));
    inner.into_iter().map(merge).collect()
}

fn add_cells(cells: &mut Record, rows: &mut Vec<Record>, prefix: &str, columns: &[ShownColumn], record: &Value) {
    for column in columns {
        let value = record.as_record().and_then(|record| record.get(&column.name)).unwrap_or(&Value::Null);
        let name = format!("{prefix}{}", column.name);

        match (column.kind(), value) {
            (Kind::Record(inner), _) => add_cells(cells, rows, &format!("{name}."), &list_columns(inner), value),
            (Kind::List(&Kind::Record(inner)), _) => {
                let prefix = format!("{name}.");
                let inner = list_columns(inner);
                add_cells(cells, rows, &prefix, &inner, &Value::Null);

                for item in value.as_list().unwrap_or_default() {
                    let mut own = Record::new();
                    let mut deeper = Vec::new();
                    add_cells(&mut own, &mut deeper, &prefix, &inner, item);
                    if deeper.is_empty() {
                        deeper.push(Record::new());
                    }
                    rows.extend(deeper.into_iter().map(|row| overlay_cells(&own, row)));
                }
            }
            (Kind::Elapsed, Value::Elapsed(span) | Value::Int(span)) => {
                let micros = (ElapsedTime(span.saturating_abs()).to_duration().as_secs_f64() * 1e6).round();
                cells.insert(format!("{name}_ms"), if *span < 0 { -micros } else { micros } / 1e3);
            }
            (Kind::Elapsed, _) => cells.insert(format!("{name}_ms"), Value::Null),
            (Kind::Time, _) => {
                cells.insert(name, parse_time(value).map_or(Value::Null, |time| Value::Time(time / SECOND * SECOND)));
            }
            (kind, Value::List(_) | Value::Record(_)) => cells.insert(name, format_cell(value, kind, usize::MAX)),
            _ => cells.insert(name, value.clone()),
        }
    }
}

fn overlay_cells(shared: &Record, cells: Record) -> Record {
    let mut row = shared.clone();
    for (name, cell) in cells {
        row.insert(name, cell);
    }
    row
}
