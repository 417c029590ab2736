//! MessagePack encoding of plugin messages.

use std::io::{BufRead, Write};

use nu_plugin_core::{Encoder, PluginEncoder};
use nu_plugin_protocol::{PluginOutput, StreamData};
use nu_protocol::{ShellError, Value};
use rmp_serde::config::BytesMode;
use rmp_serde::encode::Error;
use serde::Serialize;

/// Writes Nushell's MessagePack format, with binary values encoded as bytes. Nushell's own serializer encodes them as
/// arrays of numbers, which takes four times as long to send. Its reader accepts both.
pub(super) fn encode_message(message: &impl Serialize, writer: &mut impl Write) -> Result<(), Error> {
    message.serialize(&mut rmp_serde::Serializer::new(writer).with_struct_map().with_bytes(BytesMode::ForceIterables))
}

/// Like [`encode_message`], but a plain row has arrays in place of the maps with `val`, `span`, `start` and `end`.
/// Nushell spends most of its time on reading those names. Each tested release accepts both forms.
pub(super) fn encode_compactly(message: &PluginOutput, writer: &mut impl Write) -> Result<(), Error> {
    match message {
        PluginOutput::Data(_, StreamData::List(row)) if is_plain(row) => {
            message.serialize(&mut rmp_serde::Serializer::new(writer).with_bytes(BytesMode::ForceIterables))
        }
        _ => encode_message(message, writer),
    }
}

/// Returns true if a value has only the types in the rows of `keys`, whose fields have the same order in each release.
fn is_plain(value: &Value) -> bool {
    match value {
        Value::Record { val, .. } => val.values().all(is_plain),
        Value::String { .. } | Value::Binary { .. } | Value::Int { .. } | Value::Filesize { .. } => true,
        _ => value.is_nothing(),
    }
}

/// Names the encoding in the help that `nu-plugin` prints. Its own serializer would add two unused decoders of all
/// messages to the binary.
#[derive(Clone)]
pub(super) struct EncodingName;

impl PluginEncoder for EncodingName {
    fn name(&self) -> &str {
        "msgpack"
    }
}

impl<T> Encoder<T> for EncodingName {
    fn encode(&self, _message: &T, _writer: &mut impl Write) -> Result<(), ShellError> {
        Err(ShellError::PluginFailedToEncode { msg: "no connection".to_owned() })
    }

    fn decode(&self, _reader: &mut impl BufRead) -> Result<Option<T>, ShellError> {
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nu_plugin::MsgPackSerializer;
    use nu_protocol::Span;

    #[test]
    fn nushell_decodes_binary_values() {
        let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
        let row =
            Value::list(vec![Value::binary(bytes, Span::test_data()), Value::test_string("a")], Span::test_data());
        let data = |row: &Value| PluginOutput::Data(0, StreamData::List(row.clone()));
        let mut written = Vec::new();
        encode_message(&data(&row), &mut written).unwrap();
        assert!(written.len() < 101_000, "{}", written.len());
        let read: Option<PluginOutput> = MsgPackSerializer.decode(&mut written.as_slice()).unwrap();
        let Some(PluginOutput::Data(0, StreamData::List(read))) = read else { panic!("{read:?}") };
        assert_eq!(read, row);
    }
}
