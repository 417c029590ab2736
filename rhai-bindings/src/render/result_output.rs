//! Writes results: for people as tables, and for programs as JSON, CSV, Markdown or raw bytes. Rows of a stream are
//! written while they arrive.

mod csv_output;
mod markdown;
mod raw;
mod sheet;
mod yaml;

use std::io::{self, Write};

use etcdsh_core::output::display::{self, LiveRows, TextLayout, TextTable, find_columns, list_columns};
use etcdsh_core::report::Column;
use etcdsh_core::value::Value;

use crate::render::json_value::SerializedValue;
use crate::render::language::{CommandLanguage, has_messages};

/// Number of rows of a stream that set the widths of its table.
const SAMPLE_ROWS: usize = 1000;

/// Output format of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable tables that fit the terminal.
    Table,
    /// Tables of unlimited width, with nothing truncated or summarised.
    Wide,
    /// One JSON document.
    Json,
    /// One JSON document per line, for each list item or streamed row.
    Jsonl,
    /// Comma-separated values with a header. Text that looks like a formula is prefixed with an apostrophe.
    Csv,
    /// Flat CSV for spreadsheets: durations in milliseconds, times in whole seconds, and nested tables as rows.
    Sheet,
    /// One YAML document.
    Yaml,
    /// A Markdown table.
    Md,
    /// The bytes of one value, without a trailing newline. With --columns or --keys-only, one line per row.
    Raw,
    /// Prometheus metrics (check commands only).
    Prometheus,
    /// A Nagios or Icinga status line (check commands only). Exit code: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.
    Nagios,
    /// The form of `Raw` with chosen columns.
    #[value(skip)]
    Lines,
}

impl OutputFormat {
    pub fn is_one_document(self) -> bool {
        matches!(self, OutputFormat::Table | OutputFormat::Wide | OutputFormat::Json | OutputFormat::Yaml)
    }

    pub fn is_for_monitoring(self) -> bool {
        matches!(self, OutputFormat::Prometheus | OutputFormat::Nagios)
    }
}

/// A result to write.
pub enum ResultData<E> {
    /// A complete value.
    Value(Value),
    /// Rows that arrive while they are written.
    Rows(Box<dyn Iterator<Item = Result<Value, E>>>),
    /// Rows that arrive when something happens. Each is written at once.
    LiveRows(Box<dyn Iterator<Item = Result<Value, E>>>),
}

/// Error while writing a result.
#[derive(Debug)]
pub enum WriteResultError<E> {
    /// The stream failed.
    Failed(E),
    /// The output could not be written.
    Io(io::Error),
    /// The result does not fit the format.
    Unsuitable(&'static str),
}

impl<E> From<io::Error> for WriteResultError<E> {
    fn from(error: io::Error) -> Self {
        WriteResultError::Io(error)
    }
}

/// A row to write, or the reason why there are no more.
type RowResult<E> = Result<Value, WriteResultError<E>>;

/// Writes one result.
#[derive(Clone, Copy)]
pub struct ResultWriter {
    /// Format.
    pub format: OutputFormat,
    /// Layout of tables.
    pub layout: TextLayout,
    /// Columns of the operation, if they are known.
    pub columns: Option<&'static [Column]>,
    /// Language of the commands in messages.
    pub language: CommandLanguage,
}

impl ResultWriter {
    /// Writes a result.
    ///
    /// # Errors
    /// A stream failed, the output could not be written, or the result does not fit the format.
    pub fn write<E>(self, out: &mut dyn Write, data: ResultData<E>) -> Result<(), WriteResultError<E>> {
        match (self.format, data) {
            (OutputFormat::Wide, data) => {
                let layout = TextLayout { width: None, ..self.layout };
                ResultWriter { format: OutputFormat::Table, layout, ..self }.write(out, data)?;
            }
            (OutputFormat::Yaml, ResultData::Value(value)) => {
                writeln!(out, "{}", yaml::format_yaml(&self.language.translate_value(value)))?;
            }
            // Records with variable fields, such as Kubernetes objects, nest too deeply for tables.
            (OutputFormat::Table, ResultData::Value(value @ Value::Record(_)))
                if self.columns.is_some_and(<[Column]>::is_empty) =>
            {
                let json = serde_json::to_string_pretty(&SerializedValue(&value, self.language)).unwrap_or_default();
                writeln!(out, "{}", etcdsh_core::units::escape_json(&json))?;
            }
            (OutputFormat::Table, ResultData::Value(value)) => {
                let text = display::format_result(&self.language.translate_value(value), self.columns, self.layout);
                if !text.is_empty() {
                    writeln!(out, "{text}")?;
                }
            }
            (OutputFormat::Json, ResultData::Value(value)) => self.write_json(out, &value, b"\n")?,
            (OutputFormat::Csv | OutputFormat::Sheet | OutputFormat::Md, ResultData::Value(Value::List(mut items))) => {
                add_later_columns(&mut items);
                self.write_rows(out, &mut items.into_iter().map(Ok), false)?;
            }
            (_, ResultData::Value(Value::List(items))) => {
                self.write_rows(out, &mut items.into_iter().map(Ok), false)?
            }
            (_, ResultData::Value(value)) => self.write_rows(out, &mut std::iter::once(Ok(value)), false)?,
            (_, ResultData::Rows(mut rows)) => self.write_rows(out, rows.as_mut(), false)?,
            (_, ResultData::LiveRows(mut rows)) => self.write_live_rows(out, rows.as_mut())?,
        }
        Ok(())
    }

    /// Returns why a complete result does not fit the format.
    pub fn find_problem<E>(self, data: &ResultData<E>) -> Option<&'static str> {
        let ResultData::Value(value) = data else { return None };
        match self.write::<E>(&mut io::sink(), ResultData::Value(value.clone())) {
            Err(WriteResultError::Unsuitable(problem)) => Some(problem),
            _ => None,
        }
    }

    fn write_rows<E>(
        self,
        out: &mut dyn Write,
        rows: &mut dyn Iterator<Item = Result<Value, E>>,
        is_live: bool,
    ) -> Result<(), WriteResultError<E>> {
        let needs_translation = self.columns.is_none_or(has_messages);
        let rows = rows.map(|row| {
            let row = row.map_err(WriteResultError::Failed)?;
            Ok(if needs_translation { self.language.translate_value(row) } else { row })
        });

        match self.format {
            OutputFormat::Table | OutputFormat::Wide => self.write_table(out, rows),
            OutputFormat::Yaml => {
                let mut rows = rows.peekable();
                if rows.peek().is_none() {
                    writeln!(out, "[]")?;
                }
                for row in rows {
                    writeln!(out, "{}", yaml::format_yaml(&Value::List(vec![row?])))?;
                }
                Ok(())
            }
            OutputFormat::Sheet => {
                let flat = rows.flat_map(|row| match row {
                    Ok(row) => sheet::flatten_row(row, self.fixed_columns()).into_iter().map(Ok).collect(),
                    failed => vec![failed],
                });
                csv_output::write_csv(out, None, flat, is_live)
            }
            OutputFormat::Lines => raw::write_lines(out, rows),
            OutputFormat::Json => self.write_json_list(out, rows),
            OutputFormat::Jsonl => {
                for row in rows {
                    self.write_json(out, &row?, b"\n")?;
                }
                Ok(())
            }
            OutputFormat::Csv => csv_output::write_csv(out, self.fixed_columns(), rows, is_live),
            OutputFormat::Md => markdown::write_markdown(out, self.fixed_columns(), rows),
            OutputFormat::Raw => raw::write_raw(out, rows),
            OutputFormat::Prometheus | OutputFormat::Nagios => Err(WriteResultError::Unsuitable(
                "this output format requires a check command, such as `etcdsh doctor`",
            )),
        }
    }

    /// Returns the columns, unless the fields of the result are variable.
    fn fixed_columns(self) -> Option<&'static [Column]> {
        self.columns.filter(|columns| !columns.is_empty())
    }

    /// Writes each row as soon as it arrives. A list in JSON and a table in Markdown have the same form as without a
    /// stream.
    fn write_live_rows<E>(
        self,
        out: &mut dyn Write,
        rows: &mut dyn Iterator<Item = Result<Value, E>>,
    ) -> Result<(), WriteResultError<E>> {
        let mut out = FlushingWriter(out);
        if self.format != OutputFormat::Table {
            return self.write_rows(&mut out, rows, true);
        }

        let mut lines = LiveRows::new(self.columns, self.layout);
        for row in rows {
            match row.map_err(WriteResultError::Failed)? {
                Value::Record(record) => writeln!(out, "{}", lines.format_row(&record))?,
                other => writeln!(out, "{}", display::format_result(&other, None, self.layout))?,
            }
        }
        Ok(())
    }

    fn write_json(self, out: &mut dyn Write, value: &Value, end: &[u8]) -> io::Result<()> {
        // The serializer writes token by token, and each write to `out` is an indirect call.
        let mut json = Vec::with_capacity(1024);
        serde_json::to_writer(&mut json, &SerializedValue(value, self.language))?;
        out.write_all(&json)?;
        out.write_all(end)
    }

    /// Writes rows as one JSON array, without keeping them.
    fn write_json_list<E>(
        self,
        out: &mut dyn Write,
        rows: impl Iterator<Item = RowResult<E>>,
    ) -> Result<(), WriteResultError<E>> {
        out.write_all(b"[")?;
        for (number, row) in rows.enumerate() {
            out.write_all(if number == 0 { b"" } else { b"," })?;
            self.write_json(out, &row?, b"")?;
        }
        Ok(out.write_all(b"]\n")?)
    }

    /// Writes rows as a table. The first ones set its columns and widths, so that the others need not be kept.
    fn write_table<E>(
        self,
        out: &mut dyn Write,
        mut rows: impl Iterator<Item = RowResult<E>>,
    ) -> Result<(), WriteResultError<E>> {
        let mut sample = Vec::new();
        let mut failed = None;
        for row in rows.by_ref().take(SAMPLE_ROWS) {
            match row {
                Ok(row) => sample.push(row),
                Err(error) => failed = Some(error),
            }
        }

        let records: Vec<_> = sample.iter().filter_map(Value::as_record).collect();
        let first = match records.first() {
            Some(first) if records.len() == sample.len() => first,
            // `map` can turn rows into other values.
            _ => {
                for value in sample.iter().cloned().map(Ok).chain(failed.map(Err)).chain(rows) {
                    writeln!(out, "{}", display::format_result(&value?, None, self.layout))?;
                }
                return Ok(());
            }
        };

        let columns = self.columns.map_or_else(|| find_columns(first), list_columns);
        let table = TextTable::new(columns, &records, self.layout);
        writeln!(out, "{}", table.header())?;
        for record in &records {
            writeln!(out, "{}", table.format_row(record))?;
        }
        if let Some(error) = failed {
            return Err(error);
        }

        for row in rows {
            match row? {
                Value::Record(record) => writeln!(out, "{}", table.format_row(&record))?,
                other => writeln!(out, "{}", display::format_result(&other, None, self.layout))?,
            }
        }

        if let Some(footer) = table.footer() {
            writeln!(out, "{footer}")?;
        }
        Ok(())
    }
}

/// Flushes after each line and after each JSON row.
struct FlushingWriter<'w>(&'w mut dyn Write);

impl Write for FlushingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        if matches!(bytes.get(..written), Some([.., b'\n' | b'}'])) {
            self.0.flush()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Returns the names of the columns: those of the operation, or else the fields of the first row. A value without
/// fields has one column.
fn column_names(columns: Option<&'static [Column]>, first: Option<&Value>) -> Vec<String> {
    match (columns, first) {
        (Some(columns), _) => columns.iter().map(|column| column.name.to_owned()).collect(),
        (None, Some(Value::Record(record))) => find_columns(record).into_iter().map(|column| column.name).collect(),
        (None, Some(_)) => vec!["value".to_owned()],
        (None, None) => Vec::new(),
    }
}

/// Gives the first row, which decides the header, the columns that only later rows have.
fn add_later_columns(rows: &mut [Value]) {
    let [Value::Record(first), later @ ..] = rows else { return };
    for (name, _) in later.iter().filter_map(Value::as_record).flat_map(|row| row.iter()) {
        if first.get(name).is_none() {
            first.insert(name.to_owned(), Value::Null);
        }
    }
}

/// Returns the cells of a row. Other values than records have one cell.
fn list_cells<'v>(names: &[String], row: &'v Value) -> Vec<&'v Value> {
    match row {
        Value::Record(record) => names.iter().map(|name| record.get(name).unwrap_or(&Value::Null)).collect(),
        other => vec![other],
    }
}

#[cfg(test)]
mod tests;
