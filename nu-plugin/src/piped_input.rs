//! Converts the pipeline input of a command for core, which decides what to do with it.

use etcdsh_core::error::Result;
use etcdsh_core::frontend::piped_input::PipedData;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::spec::PipedInput;
use etcdsh_core::value::{Record, Value};
use nu_plugin::EngineInterface;
use nu_protocol::{PipelineData, Span, Value as NuValue};

use crate::settings::wrap_shell_error;
use crate::value::NuValueReader;
use crate::wire::open_value;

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

/// Drops the item that a loop passes to the first command of its closure, unless the call asks for a program's input
/// or a password with `--stdin`. Only the source shows whether the user has piped the item.
pub fn drop_loop_item(
    engine: &EngineInterface,
    entry: &CatalogueEntry,
    args: &Record,
    head: Span,
    input: PipelineData,
) -> PipelineData {
    let is_item = matches!(input, PipelineData::Value(NuValue::String { .. } | NuValue::Binary { .. }, _));
    let needs_switch = entry.spec.input == Some(PipedInput::Stream) || entry.asks_for_secret();
    let is_unasked = needs_switch && !entry.is_switched_on(args, "stdin");
    if is_item && is_unasked && !follows_pipe(engine, head) { PipelineData::Empty } else { input }
}

fn follows_pipe(engine: &EngineInterface, head: Span) -> bool {
    const LONGEST_PARAMETERS: usize = 200;

    let read_byte = |at| engine.get_span_contents(Span::new(at, at + 1)).ok()?.first().copied();
    let mut before = (0..head.start).rev().map_while(read_byte).filter(|byte| !byte.is_ascii_whitespace());
    if before.next() != Some(b'|') {
        return false;
    }

    // That may also be the end of the parameters of a closure, as in `{|item| …`.
    before.take(LONGEST_PARAMETERS).skip_while(|byte| *byte != b'|').nth(1) != Some(b'{')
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
        PipelineData::Value(value, _) => match open_value(value) {
            NuValue::Error { error, .. } => return Err(wrap_shell_error(*error)),
            null @ NuValue::Nothing { .. } if is_computed(engine, null.span()) => PipedData::NoItem,
            NuValue::List { vals, .. } => PipedData::List(Box::new(vals.into_iter().map(read))),
            // No command takes these numbers, so the one item is an error.
            range @ NuValue::Range { .. } => PipedData::List(Box::new(std::iter::once(read(range)))),
            // The closure of `rolling-restart` must be able to move the leadership away from its member.
            record @ NuValue::Record { .. } if is_closure_input(record.span()) => PipedData::Item(Value::Null),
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
