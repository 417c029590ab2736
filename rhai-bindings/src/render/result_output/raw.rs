//! The bytes of one value, for files and other programs.

use std::io::Write;

use etcdsh_core::value::Value;

use super::{RowResult, WriteResultError};

/// Field whose bytes are written, if the result is a record.
const VALUE_FIELD: &str = "value";
/// Field with the output of a program, which has its own line breaks.
const OUTPUT_FIELD: &str = "stdout";

/// Writes the value of the only row. Several binary values in one output could not be told apart.
pub(super) fn write_raw<E>(
    out: &mut dyn Write,
    mut rows: impl Iterator<Item = RowResult<E>>,
) -> Result<(), WriteResultError<E>> {
    let Some(row) = rows.next().transpose()? else { return Ok(()) };
    if rows.next().transpose()?.is_some() {
        return Err(WriteResultError::Unsuitable(
            "the raw format writes a single value, but the result has several; use jsonl, or --columns for one line per row",
        ));
    }

    let value = match &row {
        Value::Record(record) => record.get(VALUE_FIELD).ok_or(WriteResultError::Unsuitable(
            "the raw format writes the value of a key, but the result has no value; use json or --columns",
        ))?,
        other => other,
    };
    write_value(out, value)
}

/// Writes a line for each row, with tabs between its cells and commas in its lists.
pub(super) fn write_lines<E>(
    out: &mut dyn Write,
    rows: impl Iterator<Item = RowResult<E>>,
) -> Result<(), WriteResultError<E>> {
    for row in rows {
        let row = match row? {
            Value::Record(row) => row,
            other => [(VALUE_FIELD, other)].into_iter().collect(),
        };
        if row.len() == 1
            && let Some(output) = row.get(OUTPUT_FIELD)
        {
            write_value(out, output)?;
            continue;
        }

        let mut line = Vec::new();
        for (at, (_, cell)) in row.iter().enumerate() {
            if at > 0 {
                line.push(b'\t');
            }
            for (at, item) in cell.as_list().unwrap_or(std::slice::from_ref(cell)).iter().enumerate() {
                if at > 0 {
                    line.push(b',');
                }
                write_value(&mut line, item)?;
            }
        }

        // The next program would read the second line of a key as another key.
        if (row.len() > 1 || row.get(VALUE_FIELD).is_none())
            && line.iter().any(|byte| matches!(byte, b'\n' | b'\r' | 0))
        {
            return Err(WriteResultError::Unsuitable(
                "a row contains a newline or a NUL byte, so it cannot be written as one line; use jsonl",
            ));
        }

        line.push(b'\n');
        out.write_all(&line)?;
    }
    Ok(())
}

fn write_value<E>(out: &mut dyn Write, value: &Value) -> Result<(), WriteResultError<E>> {
    match value {
        Value::Null | Value::Closure(_) => {}
        Value::Blob(bytes) => out.write_all(bytes)?,
        Value::Text(text) | Value::Message(text) => out.write_all(text.as_bytes())?,
        Value::Bool(flag) => write!(out, "{flag}")?,
        Value::Int(number) | Value::Size(number) | Value::Elapsed(number) => write!(out, "{number}")?,
        Value::Float(number) => write!(out, "{number}")?,
        Value::Time(time) => out.write_all(etcdsh_core::units::format_rfc3339(*time).as_bytes())?,
        Value::List(_) | Value::Record(_) => {
            return Err(WriteResultError::Unsuitable(
                "the raw format writes only strings and bytes; use json for lists and records",
            ));
        }
    }
    Ok(())
}
