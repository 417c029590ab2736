//! Values that pass through the plugin, as those of `etcd with` do, and whose form differs between releases of Nushell:
//! closures, ranges, cell paths, dates with a time zone, and metadata. The plugin keeps the bytes that Nushell has
//! sent, and sends the same bytes back.
//!
//! A closure is the only value with room for those bytes. Its first capture has them. For any other value, a second
//! capture has a stand-in of the same type, which commands read:
//!
//! ```text
//! 1..3  becomes  Closure {captures: [the bytes of 1..3, 0..0]}
//! ```

use nu_plugin_protocol::{EngineCall, PipelineDataHeader, PluginCallResponse, PluginOutput, StreamData};
use nu_protocol::engine::Closure;
use nu_protocol::{BlockId, PipelineMetadata, Span, Value, VarId, record};
use rmpv::Value as Tree;

use super::translate::{Result, change_at, find, from_tree, parse_tree, to_tree, write_tree};

/// The custom field of metadata that has its original bytes.
const SEALED_FIELD: &str = "etcdsh_sealed";

fn capture_bytes(original: &Tree, stand_in: Option<Value>) -> Result<Closure> {
    let values = [Value::binary(write_tree(original)?, Span::unknown())].into_iter().chain(stand_in);
    Ok(Closure { block_id: BlockId::new(0), captures: values.map(|value| (VarId::new(0), value)).collect() })
}

/// Seals the content of a closure, which calls to the engine send without the value around it.
pub(super) fn seal_closure(closure: &mut Tree) -> Result<()> {
    *closure = to_tree(&capture_bytes(closure, None)?)?;
    Ok(())
}

/// Seals a value. Its stand-in has the given content.
pub(super) fn seal_value(value: &mut Tree, content: &Tree) -> Result<()> {
    let mut stand_in = value.clone();
    change_at(&mut stand_in, "*.val", &mut |original| {
        original.clone_from(content);
        Ok(())
    })?;

    let stand_in: Value = from_tree(&stand_in)?;
    let span = stand_in.span();
    *value = to_tree(&Value::closure(capture_bytes(value, Some(stand_in))?, span))?;
    Ok(())
}

pub(super) fn seal_metadata(metadata: &mut Tree) -> Result<()> {
    if !metadata.is_nil() {
        let custom = record! { SEALED_FIELD => Value::binary(write_tree(metadata)?, Span::unknown()) };
        *metadata = to_tree(&PipelineMetadata { custom, ..PipelineMetadata::default() })?;
    }
    Ok(())
}

/// Returns the stand-in of a sealed value, and any other value as it is.
pub fn open_value(value: Value) -> Value {
    match &value {
        Value::Closure { val, .. } if let Some((_, stand_in)) = val.captures.get(1) => stand_in.clone(),
        _ => value,
    }
}

/// Returns whether a message may have a sealed part. Results of operations have none, and must not be slowed down.
pub(super) fn has_sealed_part(message: &PluginOutput) -> bool {
    let is_sealed = |metadata: &Option<PipelineMetadata>| {
        metadata.as_ref().is_some_and(|metadata| metadata.custom.contains(SEALED_FIELD))
    };

    match message {
        PluginOutput::EngineCall { call, .. } => {
            matches!(call, EngineCall::CallDecl { .. } | EngineCall::EvalClosure { .. } | EngineCall::AddEnvVar(..))
        }
        PluginOutput::Data(_, StreamData::List(row)) => has_closure(row),
        PluginOutput::CallResponse(_, PluginCallResponse::PipelineData(header)) => match header {
            PipelineDataHeader::Empty => false,
            PipelineDataHeader::Value(value, metadata) => is_sealed(metadata) || has_closure(value),
            PipelineDataHeader::ListStream(stream) => is_sealed(&stream.metadata),
            PipelineDataHeader::ByteStream(stream) => is_sealed(&stream.metadata),
        },
        _ => false,
    }
}

fn has_closure(value: &Value) -> bool {
    match value {
        Value::Record { val, .. } => val.values().any(has_closure),
        Value::List { vals, .. } => vals.iter().any(has_closure),
        _ => matches!(value, Value::Closure { .. }),
    }
}

/// Encodes a message with each sealed part in the form in which Nushell has sent it.
///
/// # Errors
/// The message cannot be encoded.
pub(super) fn unseal_message(message: &PluginOutput) -> Result<Vec<u8>> {
    let mut tree = to_tree(message)?;
    unseal(&mut tree)?;
    write_tree(&tree)
}

fn unseal(tree: &mut Tree) -> Result<()> {
    let carrier = find(tree, "Closure.val").filter(|closure| find(closure, "captures.1").is_some());
    let capture = find(carrier.unwrap_or(tree), "captures.0.1");
    let sealed = capture.or_else(|| find(find(tree, "custom")?, SEALED_FIELD));

    match sealed.and_then(|sealed| find(sealed, "Binary.val")?.as_slice()) {
        Some(bytes) => *tree = parse_tree(bytes)?,
        None => change_at(tree, "*", &mut unseal)?,
    }
    Ok(())
}
