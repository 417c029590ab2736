//! Converts results of core into Nushell pipelines.

use std::time::{Duration, Instant};

use etcdsh_core::args::Kind;
use etcdsh_core::error::Result;
use etcdsh_core::frontend::standard_streams::StandardStreams;
use etcdsh_core::report::{Column, OperationOutput, ReportShape};
use etcdsh_core::stream::ValueStream;
use nu_plugin::EngineInterface;
use nu_protocol::{HandlerGuard, LabeledError, ListStream, PipelineData, PipelineMetadata, Span, Value as NuValue};

use crate::call::ArgumentSpans;
use crate::columns::{ColumnOrder, arrange_result};
use crate::error::to_labeled_error;
use crate::interruption::ShellInterrupt;
use crate::value::to_nu;
use crate::wire::NushellVersion;

/// Limits for buffering the first rows of a stream, to see whether it ends soon.
const MAX_BUFFERED_ROWS: usize = 1000;
const MAX_BUFFERING_TIME: Duration = Duration::from_millis(50);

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
    let rest = RemainingRows { stream, spans: spans.clone(), _held: held };
    let rest = ShellInterrupt::new(engine, nushell, spans.head_span()).end_at_error(rest, spans.head_span());
    let rows = rows.into_iter().chain(rest).map(move |mut row| {
        order.apply(&mut row);
        row
    });
    Ok(PipelineData::list_stream(ListStream::new(rows, spans.head_span(), engine.signals().clone()), metadata))
}

/// Replaces fields of a record.
pub(crate) fn replace_fields<'n>(result: &mut PipelineData, fields: impl IntoIterator<Item = (&'n str, NuValue)>) {
    if let PipelineData::Value(NuValue::Record { val, .. }, _) = result {
        for (name, value) in fields {
            val.to_mut().insert(name, value);
        }
    }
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
    _held: (HandlerGuard, StandardStreams),
}

impl Iterator for RemainingRows {
    type Item = Result<NuValue, Box<LabeledError>>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.stream.next()? {
            Ok(row) => Ok(to_nu(row, self.spans.head_span())),
            Err(error) => Err(Box::new(to_labeled_error(error, &self.spans))),
        })
    }
}
