//! Converts the pipeline input of a command for core, which decides what to do with it.

use etcdsh_core::error::Result;
use etcdsh_core::frontend::piped_input::PipedData;
use etcdsh_core::value::Value;
use nu_plugin::EngineInterface;
use nu_protocol::{PipelineData, Span, Value as NuValue};

use crate::settings::wrap_shell_error;
use crate::value::NuValueReader;

/// Marks the input that the plugin itself gives a closure, with an empty span. A variable that holds it has a span of
/// its own.
pub fn mark_closure_input(input: NuValue) -> NuValue {
    let end = input.span().end;
    input.with_span(Span::new(end, end))
}

fn is_closure_input(span: Span) -> bool {
    span.start == span.end && span.end > 0
}

/// Tells a null that a command has returned from the one in `null | …`, and from one that Nushell itself passes.
fn is_computed(engine: &EngineInterface, null: Span) -> bool {
    // A span that goes beyond its file has no contents.
    let is_piped = |length| {
        let after = engine.get_span_contents(Span::new(null.end, null.end + length));
        after.is_ok_and(|source| source.trim_ascii_start().starts_with(b"|"))
    };

    match engine.get_span_contents(null).as_deref() {
        Ok(b"null") => ![2, 8, 16, 64].into_iter().any(is_piped),
        Ok(source) => !source.is_empty() && !source.starts_with(b"job spawn"),
        Err(_) => true,
    }
}

/// Converts the input without reading a stream, which may never end.
///
/// # Errors
/// The input is an error.
pub fn convert_input(engine: &EngineInterface, input: PipelineData) -> Result<PipedData> {
    let read = |item| NuValueReader::default().read_value(item);
    Ok(match input {
        PipelineData::Empty => PipedData::Item(Value::Null),
        PipelineData::ListStream(items, _) => PipedData::List(Box::new(items.into_iter().map(read))),
        PipelineData::ByteStream(bytes, _) => match bytes.reader() {
            Some(reader) => PipedData::Bytes(Box::new(reader)),
            None => PipedData::Item(Value::Null),
        },
        PipelineData::Value(value, _) => match value {
            NuValue::Error { error, .. } => return Err(wrap_shell_error(*error)),
            NuValue::Nothing { .. } if is_computed(engine, value.span()) => PipedData::NoItem,
            NuValue::List { vals, .. } => PipedData::List(Box::new(vals.into_iter().map(read))),
            // No command takes these numbers, so the one item is an error.
            NuValue::Range { .. } => PipedData::List(Box::new(std::iter::once(read(value)))),
            // The closure of `rolling-restart` must be able to move the leadership away from its member.
            NuValue::Record { .. } if is_closure_input(value.span()) => PipedData::Item(Value::Null),
            // The item of a loop can have any type.
            NuValue::Record { val, .. } => {
                let fields =
                    val.into_owned().into_iter().map(|(name, field)| (name, read(field).unwrap_or(Value::Null)));
                PipedData::Item(Value::Record(fields.collect()))
            }
            item => PipedData::Item(read(item).unwrap_or(Value::Null)),
        },
    })
}
