//! Decodes a protobuf message into the JSON that an API server shows for it.
//!
//! The message says which fields are stored, and the schema says which of them are shown, also if they are not stored.

use std::borrow::Cow;
use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::json_value::{parse_json, sort_fields};
use super::schema::{FieldKind, FieldSchema, FieldShape, ShownRule, TypeId, load_schema};
use crate::format::proto::{FieldContent, ProtobufError, read_fields};
use crate::value::{Record, Value};

/// The deepest nesting of messages. Kubernetes' own types are nested less than half as deeply.
const MAX_DEPTH: usize = 64;
/// Fields that an object may have in addition to one for each stored byte. Two bytes can stand for a message with many
/// default fields, so a corrupt value could otherwise take a thousand times its size in memory.
const EXTRA_FIELDS: usize = 10_000;

/// Error in a stored object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// A message is corrupt.
    #[error(transparent)]
    Protobuf(#[from] ProtobufError),
    /// A field has another type than its schema.
    #[error("a field has the wrong type")]
    FieldType,
    /// A time is out of range.
    #[error("a timestamp is out of range")]
    Time,
    /// A field or the whole value should be JSON and is not.
    #[error("the JSON is invalid")]
    Json,
    /// The object has more fields than a real one of its size.
    #[error("the object has too many fields for its size")]
    TooManyFields,
    /// The object nests deeper than any real one.
    #[error("the protobuf messages are nested too deeply")]
    TooDeep,
}

type Result<T> = std::result::Result<T, DecodeError>;

/// Decoder for one object.
pub(super) struct MessageDecoder {
    /// Number of fields that the object may still have.
    fields_left: usize,
    /// Fields that the schema does not have.
    unknown: BTreeSet<(TypeId, u32)>,
}

impl MessageDecoder {
    /// Creates a decoder for a value of `size` bytes.
    pub(super) fn new(size: usize) -> Self {
        MessageDecoder { fields_left: size.saturating_add(EXTRA_FIELDS), unknown: BTreeSet::new() }
    }

    /// Returns the number of different fields that were omitted because the schema does not have them.
    pub(super) fn count_unknown_fields(&self) -> usize {
        self.unknown.len()
    }

    /// Decodes a message of a type. Its fields are sorted by name.
    pub(super) fn decode_message(&mut self, id: TypeId, message: &[u8]) -> Result<Record> {
        self.decode_nested(id, message, 0)
    }

    fn decode_nested(&mut self, id: TypeId, message: &[u8], depth: usize) -> Result<Record> {
        if depth > MAX_DEPTH {
            return Err(DecodeError::TooDeep);
        }
        let schema = load_schema().type_of(id).ok_or(DecodeError::TooDeep)?;
        self.count_fields(1)?;

        let mut stored: Vec<Option<Value>> = vec![None; schema.fields.len()];
        for part in read_fields(message) {
            let part = part?;
            if let Some(position) = schema.find_field(part.number)
                && let Some(field) = schema.fields.get(position)
                && let Some(value) = stored.get_mut(position)
            {
                self.add_content(field, value, part.content, depth)?;
            } else {
                self.unknown.insert((id, part.number));
            }
        }

        let mut fields = Vec::with_capacity(stored.len());
        for (field, value) in schema.fields.iter().zip(stored) {
            match self.choose_value(field, value, depth)? {
                Some(Value::Record(inner)) if field.shown == ShownRule::Inline => fields.extend(inner),
                Some(value) => fields.push((Cow::Borrowed(field.name), value)),
                None => {}
            }
        }

        self.count_fields(fields.len())?;
        Ok(if schema.has_inline { sort_fields(fields) } else { fields.into_iter().collect() })
    }

    fn count_fields(&mut self, count: usize) -> Result<()> {
        self.fields_left = self.fields_left.checked_sub(count).ok_or(DecodeError::TooManyFields)?;
        Ok(())
    }

    /// Adds a stored field to the value of those before it.
    fn add_content(
        &mut self,
        field: &FieldSchema,
        value: &mut Option<Value>,
        content: FieldContent<'_>,
        depth: usize,
    ) -> Result<()> {
        match field.shape {
            FieldShape::Single => *value = Some(self.decode_single(field.kind, content, depth)?),
            FieldShape::List => {
                let item = self.decode_single(field.kind, content, depth)?;
                match value {
                    Some(Value::List(items)) => items.push(item),
                    _ => *value = Some(Value::List(vec![item])),
                }
            }
            FieldShape::Map | FieldShape::MapOfLists => {
                let (name, item) = self.decode_entry(field, content, depth)?;
                match value {
                    Some(Value::Record(entries)) => entries.push(name, item),
                    _ => *value = Some(Value::Record([(name, item)].into_iter().collect())),
                }
            }
        }
        Ok(())
    }

    /// Decodes an entry of a map: a message with its name and value.
    fn decode_entry(
        &mut self,
        field: &FieldSchema,
        content: FieldContent<'_>,
        depth: usize,
    ) -> Result<(String, Value)> {
        let mut name = String::new();
        let mut value = None;
        for part in read_fields(expect_bytes(content)?) {
            let part = part?;
            match part.number {
                1 => name = decode_text(expect_bytes(part.content)?),
                2 if field.shape == FieldShape::MapOfLists => {
                    let mut items = Vec::new();
                    for item in read_fields(expect_bytes(part.content)?) {
                        items.push(self.decode_single(field.kind, item?.content, depth)?);
                    }
                    value = Some(Value::List(items));
                }
                2 => value = Some(self.decode_single(field.kind, part.content, depth)?),
                _ => {}
            }
        }

        let value = if let Some(value) = value {
            value
        } else if field.shape == FieldShape::MapOfLists {
            Value::List(Vec::new())
        } else if matches!(field.kind, FieldKind::Int | FieldKind::Bool) {
            self.default_value(field.kind, depth)?
        } else {
            self.decode_single(field.kind, FieldContent::Bytes(&[]), depth)?
        };
        Ok((name, value))
    }

    /// Returns what the API server shows for a field, or none if it omits the field.
    fn choose_value(&mut self, field: &FieldSchema, stored: Option<Value>, depth: usize) -> Result<Option<Value>> {
        let Some(value) = stored else { return self.choose_missing_value(field, depth) };
        if field.shown == ShownRule::UnlessEmpty && is_empty(&value) {
            return Ok(None);
        }

        Ok(Some(match (field.shape, value) {
            (FieldShape::Map | FieldShape::MapOfLists, Value::Record(entries)) => {
                Value::Record(sort_fields(entries.into_iter().collect()))
            }
            (_, value) => value,
        }))
    }

    /// Does the same for a field that is not stored.
    fn choose_missing_value(&mut self, field: &FieldSchema, depth: usize) -> Result<Option<Value>> {
        if field.kind == FieldKind::Bytes {
            return Ok(None);
        }

        match field.shown {
            ShownRule::IfStored | ShownRule::UnlessEmpty => Ok(None),
            ShownRule::Always | ShownRule::Inline if field.shape == FieldShape::Single => {
                self.default_value(field.kind, depth).map(Some)
            }
            ShownRule::Always | ShownRule::Inline | ShownRule::NullIfNotStored => Ok(Some(Value::Null)),
        }
    }

    /// Returns the zero value of a Go type as JSON.
    fn default_value(&mut self, kind: FieldKind, depth: usize) -> Result<Value> {
        Ok(match kind {
            FieldKind::Text => Value::Text(String::new()),
            FieldKind::Bool => Value::Bool(false),
            FieldKind::Int | FieldKind::IntOrText => Value::Int(0),
            FieldKind::Quantity => Value::from("0"),
            FieldKind::Message(id) => Value::Record(self.decode_nested(id, &[], depth + 1)?),
            FieldKind::Bytes | FieldKind::Time | FieldKind::MicroTime | FieldKind::RawJson => Value::Null,
        })
    }

    fn decode_single(&mut self, kind: FieldKind, content: FieldContent<'_>, depth: usize) -> Result<Value> {
        match (kind, content) {
            (FieldKind::Bool, FieldContent::Number(number)) => return Ok(Value::Bool(number != 0)),
            (FieldKind::Int, FieldContent::Number(number)) => return Ok(Value::Int(number.cast_signed())),
            _ => {}
        }

        let bytes = expect_bytes(content)?;
        Ok(match kind {
            FieldKind::Text => Value::Text(decode_text(bytes)),
            FieldKind::Bytes => Value::Text(BASE64_STANDARD.encode(bytes)),
            FieldKind::Message(id) => Value::Record(self.decode_nested(id, bytes, depth + 1)?),
            FieldKind::Time => decode_time(bytes, chrono::SecondsFormat::Secs)?,
            FieldKind::MicroTime => decode_time(bytes, chrono::SecondsFormat::Micros)?,
            FieldKind::Quantity => match find_bytes(bytes, 1)? {
                Some(number) => Value::Text(decode_text(number)),
                None => Value::from("0"),
            },
            FieldKind::IntOrText => match find_number(bytes, 1)? {
                Some(1) => Value::Text(find_bytes(bytes, 3)?.map(decode_text).unwrap_or_default()),
                _ => Value::Int(find_number(bytes, 2)?.unwrap_or_default()),
            },
            FieldKind::RawJson => match find_bytes(bytes, 1)? {
                None | Some([]) => Value::Null,
                Some(json) => parse_json(json).map_err(|_| DecodeError::Json)?,
            },
            FieldKind::Bool | FieldKind::Int => return Err(DecodeError::FieldType),
        })
    }
}

/// Returns whether Go's `omitempty` omits a value.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Int(0) => true,
        Value::Text(text) => text.is_empty(),
        Value::List(items) => items.is_empty(),
        Value::Record(fields) => fields.is_empty(),
        _ => false,
    }
}

fn expect_bytes(content: FieldContent<'_>) -> Result<&[u8]> {
    if let FieldContent::Bytes(bytes) = content { Ok(bytes) } else { Err(DecodeError::FieldType) }
}

/// Go replaces what is not UTF-8 in the same way.
pub(super) fn decode_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns a field with bytes of a small message.
pub(super) fn find_bytes(message: &[u8], number: u32) -> Result<Option<&[u8]>> {
    let mut last = None;
    for field in read_fields(message) {
        let field = field?;
        if field.number == number {
            last = Some(field.as_bytes()?);
        }
    }
    Ok(last)
}

/// Returns a number field of a small message.
pub(super) fn find_number(message: &[u8], number: u32) -> Result<Option<i64>> {
    let mut last = None;
    for field in read_fields(message) {
        let field = field?;
        if field.number == number {
            last = Some(field.as_i64()?);
        }
    }
    Ok(last)
}

/// Decodes a message with seconds and nanoseconds. An empty message is null.
fn decode_time(message: &[u8], precision: chrono::SecondsFormat) -> Result<Value> {
    if message.is_empty() {
        return Ok(Value::Null);
    }

    let seconds = find_number(message, 1)?.unwrap_or(0);
    let nanoseconds = u32::try_from(find_number(message, 2)?.unwrap_or(0)).map_err(|_| DecodeError::Time)?;
    let time = chrono::DateTime::from_timestamp(seconds, nanoseconds).ok_or(DecodeError::Time)?;
    Ok(Value::Text(time.to_rfc3339_opts(precision, true)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::proto::MessageWriter;
    use rstest::rstest;

    fn message() -> MessageWriter {
        MessageWriter::default()
    }

    fn decode(version: &str, kind: &str, bytes: &[u8]) -> Result<serde_json::Value> {
        let id = load_schema().find_kind(version, kind).unwrap();
        let record = MessageDecoder::new(bytes.len()).decode_message(id, bytes)?;
        Ok(serde_json::to_value(Value::Record(record)).unwrap())
    }

    fn entry(name: &str, value: &[u8]) -> Vec<u8> {
        message().with_bytes(1, name.as_bytes()).with_bytes(2, value).into_bytes()
    }

    #[test]
    fn unstored_fields_are_shown_as_by_the_api_server() {
        let decoded = decode("v1", "Pod", &[]).unwrap();
        assert_eq!(decoded, serde_json::json!({ "metadata": {}, "spec": { "containers": null }, "status": {} }));
        // `rules` has no `omitempty`.
        assert_eq!(decode("rbac.authorization.k8s.io/v1", "Role", &[]).unwrap()["rules"], serde_json::Value::Null);
    }

    #[test]
    fn maps_and_bytes_are_sorted_and_encoded() {
        let secret = message()
            .with_bytes(2, &entry("z", b"\xff\x00"))
            .with_bytes(2, &entry("a", b""))
            .with_bytes(2, &message().with_bytes(1, b"none").into_bytes())
            .with_bytes(3, b"Opaque")
            .into_bytes();
        assert_eq!(
            serde_json::to_string(&decode("v1", "Secret", &secret).unwrap()).unwrap(),
            r#"{"data":{"a":"","none":"","z":"/wA="},"metadata":{},"type":"Opaque"}"#
        );
    }

    #[test]
    fn special_types_have_their_json_form() {
        let time = message().with_number(1, 1_766_266_694).with_number(2, 123_456_789).into_bytes();
        let lease = message().with_bytes(2, &message().with_bytes(3, &time).with_number(2, 40).into_bytes());
        let lease = decode("coordination.k8s.io/v1", "Lease", &lease.into_bytes()).unwrap();
        assert_eq!(
            lease["spec"],
            serde_json::json!({ "acquireTime": "2025-12-20T21:38:14.123456Z", "leaseDurationSeconds": 40 })
        );
        let port = |target: MessageWriter| {
            let port = message().with_number(3, 80).with_bytes(4, &target.into_bytes()).into_bytes();
            let service = message().with_bytes(2, &message().with_bytes(1, &port).into_bytes()).into_bytes();
            decode("v1", "Service", &service).unwrap()["spec"]["ports"][0]["targetPort"].clone()
        };
        assert_eq!(port(message().with_number(1, 0).with_number(2, 8080).with_bytes(3, b"")), 8080);
        assert_eq!(port(message().with_number(1, 1).with_number(2, 0).with_bytes(3, b"http")), "http");
    }

    #[test]
    fn unknown_fields_are_counted_once() {
        let metadata = message().with_number(99, 1).with_number(99, 2).into_bytes();
        let pod = message().with_bytes(1, &metadata).with_bytes(77, b"new").into_bytes();
        let mut decoder = MessageDecoder::new(pod.len());
        decoder.decode_message(load_schema().find_kind("v1", "Pod").unwrap(), &pod).unwrap();
        assert_eq!(decoder.count_unknown_fields(), 2);
    }

    #[test]
    fn small_value_cannot_become_a_large_object() {
        // Each empty container takes two bytes and has several default fields.
        let spec: Vec<u8> = [0x12, 0].repeat(100_000);
        let pod = message().with_bytes(2, &spec).into_bytes();
        assert_eq!(decode("v1", "Pod", &pod), Err(DecodeError::TooManyFields));
    }

    #[rstest]
    #[case(b"\x0a\x05a", DecodeError::Protobuf(ProtobufError::Truncated))]
    #[case(b"\x08\x01", DecodeError::FieldType)]
    #[case(b"\x0a\x02\x3a\x00", DecodeError::FieldType)]
    #[case(b"\x0a\x08\x42\x06\x10\xff\xff\xff\xff\x7f", DecodeError::Time)]
    fn corrupt_messages_are_refused(#[case] bytes: &[u8], #[case] expected: DecodeError) {
        assert_eq!(decode("v1", "Pod", bytes), Err(expected));
    }
}
