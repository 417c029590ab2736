//! Converts results of core into Nushell pipelines.

use std::io::Write;
use std::time::{Duration, Instant};

use etcdsh_core::args::Kind;
use etcdsh_core::error::Result;
use etcdsh_core::frontend::standard_streams::StandardStreams;
use etcdsh_core::report::{Column, OperationOutput, ReportShape};
use etcdsh_core::stream::ValueStream;
use nu_plugin::EngineInterface;
use nu_protocol::{
    HandlerGuard, LabeledError, ListStream, PipelineData, PipelineMetadata, Signals, Span, Value as NuValue,
};
use rustix::process::{Signal, getppid, kill_process};

use crate::call::ArgumentSpans;
use crate::columns::{ColumnOrder, arrange_result};
use crate::error::to_labeled_error;
use crate::prompt::find_last_input;
use crate::value::to_nu;
use crate::wire::NushellVersion;

/// Limits for buffering the first rows of a stream, to see whether it ends soon.
const MAX_BUFFERED_ROWS: usize = 1000;
const MAX_BUFFERING_TIME: Duration = Duration::from_millis(50);
/// Nushell lets a stream run 100 rows ahead of its reader, and twice as far if that reader is a plugin.
const ERROR_REPETITIONS: usize = 250;
const MAX_INTERRUPT_TIME: Duration = Duration::from_secs(10);

/// Converts a result into a pipeline.
///
/// A stream that ends soon becomes a list. Many Nushell commands ignore an error inside a stream, so a short
/// result fails the command itself.
///
/// # Errors
/// A short stream failed.
pub fn to_pipeline(
    result: OperationOutput,
    shape: ReportShape,
    engine: &EngineInterface,
    nushell: &NushellVersion,
    spans: &ArgumentSpans,
    held: (HandlerGuard, StandardStreams),
) -> Result<PipelineData> {
    let metadata = table_metadata(shape, spans.head_span());
    let to_complete = |mut value| {
        arrange_result(&mut value, shape.columns());
        Ok(PipelineData::value(value, metadata.clone()))
    };

    let mut stream = match result {
        OperationOutput::Value(value) => return to_complete(to_nu(value, spans.head_span())),
        OperationOutput::Stream(stream) => stream,
    };

    // The first row of a live stream may take arbitrarily long.
    let BufferedRows { rows, ended } =
        if stream.is_live() { BufferedRows::default() } else { buffer_rows(&mut stream, spans.head_span())? };
    if ended {
        return to_complete(NuValue::list(rows, spans.head_span()));
    }

    let order = ColumnOrder::for_table(shape.columns());
    let is_interrupt_enough =
        nushell.ends_script_on_interrupt() || find_last_input(engine, spans.head_span()).is_some();
    let stop = if is_interrupt_enough { Signal::INT } else { Signal::TERM };
    let rest = RemainingRows {
        stream,
        spans: spans.clone(),
        signals: engine.signals().clone(),
        stop,
        failure: None,
        _held: held,
    };
    let rows = rows.into_iter().chain(rest).map(move |mut row| {
        order.apply(&mut row);
        row
    });
    Ok(PipelineData::list_stream(ListStream::new(rows, spans.head_span(), engine.signals().clone()), metadata))
}

/// Returns the columns that a wide table keeps: `cluster`, `name`, `error`, and columns with a fixed set of words, such
/// as verdicts.
fn table_metadata(shape: ReportShape, span: Span) -> Option<PipelineMetadata> {
    if matches!(shape, ReportShape::Record(_)) {
        return None;
    }

    let has_priority = |column: &&Column| {
        matches!(column.name, "cluster" | "name" | "error") || matches!(column.kind, Kind::Choice(_))
    };
    let columns: Vec<_> = shape.columns().iter().filter(has_priority).map(|column| column.name).collect();
    if columns.is_empty() {
        return None;
    }

    Some(PipelineMetadata::default().with_table_width_priority_columns(span, columns))
}

#[derive(Default)]
struct BufferedRows {
    rows: Vec<NuValue>,
    ended: bool,
}

fn buffer_rows(stream: &mut ValueStream, span: Span) -> Result<BufferedRows> {
    let begin = Instant::now();
    let mut rows = Vec::new();
    while rows.len() < MAX_BUFFERED_ROWS && (stream.ready_rows() > 0 || begin.elapsed() < MAX_BUFFERING_TIME) {
        match stream.next() {
            Some(row) => rows.push(to_nu(row?, span)),
            None => return Ok(BufferedRows { rows, ended: true }),
        }
    }

    Ok(BufferedRows { rows, ended: false })
}

/// The rows after the buffered ones. Dropping it stops the producer first, and then ends the handling of Ctrl-C and
/// deletes the copy of a piped file.
struct RemainingRows {
    stream: ValueStream,
    spans: ArgumentSpans,
    signals: Signals,
    /// Ends the pipeline or script.
    stop: Signal,
    failure: Option<StreamFailure>,
    _held: (HandlerGuard, StandardStreams),
}

impl Iterator for RemainingRows {
    type Item = NuValue;

    fn next(&mut self) -> Option<NuValue> {
        let span = self.spans.head_span();
        if self.failure.is_none() {
            match self.stream.next()? {
                Ok(row) => return Some(to_nu(row, span)),
                Err(error) => {
                    self.failure = Some(StreamFailure { error: to_labeled_error(error, &self.spans), sent: 0 })
                }
            }
        }

        let failure = self.failure.as_mut()?;
        if failure.sent == ERROR_REPETITIONS {
            interrupt_shell(&failure.error, self.stop, &self.signals);
            return None;
        }
        failure.sent += 1;
        Some(NuValue::error(failure.error.clone().into(), span))
    }
}

/// The error of a stream, which a plugin can send only as a row. A command that raises it drops the stream, so it is
/// repeated until Nushell has either done that, or has evidently read past it.
struct StreamFailure {
    error: LabeledError,
    sent: usize,
}

/// Ends the pipeline or script as Ctrl-C does, so that it does not go on with a part of the rows.
fn interrupt_shell(error: &LabeledError, stop: Signal, signals: &Signals) {
    // Nushell would show only that it was interrupted.
    let help = error.help.as_ref().map(|help| format!("\n  help: {help}")).unwrap_or_default();
    let _ = writeln!(std::io::stderr(), "error: rows are missing, so the pipeline is interrupted: {}{help}", error.msg);
    let Some(shell) = getppid() else { return };
    let _ = kill_process(shell, stop);

    // If the stream ended first, the script could go on until the signal arrives.
    let start = Instant::now();
    while !signals.interrupted() && start.elapsed() < MAX_INTERRUPT_TIME {
        std::thread::park_timeout(Duration::from_millis(5));
    }
}
