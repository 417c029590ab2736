//! Converts any serializable type into a value, and serializes values.

use std::borrow::Cow;

use serde::Serialize;
use serde::ser::{self, Impossible};

use super::{Record, Value};

/// Converts a serializable type into a value.
///
/// # Errors
/// An unsigned number exceeds `i64`, so that front ends would lose digits, or the keys of a map are not text.
pub fn to_value<T: Serialize + ?Sized>(from: &T) -> Result<Value, SerError> {
    from.serialize(ValueSerializer)
}

/// Serializes a column that holds messages from etcdsh: a string, an optional string, or a list. In a value they become
/// [`Value::Message`]; files have ordinary strings. A row declares such a column with
/// `#[serde(serialize_with = "serialize_message")]`.
///
/// # Errors
/// The serializer failed.
pub fn serialize_message<S: ser::Serializer>(text: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_newtype_struct("$message", text)
}

fn mark_message(value: Value) -> Value {
    match value {
        Value::Text(text) => Value::Message(text),
        Value::List(items) => Value::List(items.into_iter().map(mark_message).collect()),
        other => other,
    }
}

/// Error in a serialization. Each one is a bug of an operation, not a mistake of its user.
#[derive(Debug, thiserror::Error)]
pub enum SerError {
    /// An unsigned number that front ends cannot represent exactly.
    #[error("the number {0} does not fit a signed 64-bit integer")]
    TooLarge(u128),
    /// A map with keys that are not text.
    #[error("the keys of a record must be strings")]
    Key,
    /// Error of a `Serialize` implementation.
    #[error("{0}")]
    Custom(String),
}

impl ser::Error for SerError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        SerError::Custom(message.to_string())
    }
}

struct ValueSerializer;

impl ser::Serializer for ValueSerializer {
    type Ok = Value;
    type Error = SerError;
    type SerializeSeq = ListSerializer;
    type SerializeTuple = ListSerializer;
    type SerializeTupleStruct = ListSerializer;
    type SerializeTupleVariant = Impossible<Value, SerError>;
    type SerializeMap = RecordSerializer;
    type SerializeStruct = RecordSerializer;
    type SerializeStructVariant = Impossible<Value, SerError>;

    fn serialize_bool(self, value: bool) -> Result<Value, SerError> {
        Ok(Value::Bool(value))
    }

    fn serialize_i8(self, value: i8) -> Result<Value, SerError> {
        self.serialize_i64(value.into())
    }

    fn serialize_i16(self, value: i16) -> Result<Value, SerError> {
        self.serialize_i64(value.into())
    }

    fn serialize_i32(self, value: i32) -> Result<Value, SerError> {
        self.serialize_i64(value.into())
    }

    fn serialize_i64(self, value: i64) -> Result<Value, SerError> {
        Ok(Value::Int(value))
    }

    fn serialize_u8(self, value: u8) -> Result<Value, SerError> {
        self.serialize_i64(value.into())
    }

    fn serialize_u16(self, value: u16) -> Result<Value, SerError> {
        self.serialize_i64(value.into())
    }

    fn serialize_u32(self, value: u32) -> Result<Value, SerError> {
        self.serialize_i64(value.into())
    }

    fn serialize_u64(self, value: u64) -> Result<Value, SerError> {
        i64::try_from(value).map(Value::Int).map_err(|_| SerError::TooLarge(value.into()))
    }

    fn serialize_f32(self, value: f32) -> Result<Value, SerError> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<Value, SerError> {
        Ok(Value::Float(value))
    }

    fn serialize_char(self, value: char) -> Result<Value, SerError> {
        Ok(Value::Text(value.to_string()))
    }

    fn serialize_str(self, value: &str) -> Result<Value, SerError> {
        Ok(Value::Text(value.to_owned()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<Value, SerError> {
        Ok(Value::Blob(value.to_vec()))
    }

    fn serialize_none(self) -> Result<Value, SerError> {
        Ok(Value::Null)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Value, SerError> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<Value, SerError> {
        Ok(Value::Null)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Value, SerError> {
        Ok(Value::Null)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<Value, SerError> {
        Ok(Value::Text(variant.to_owned()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Result<Value, SerError> {
        let inner = value.serialize(self)?;
        Ok(match (name, inner) {
            ("$bytes", Value::Int(number)) => Value::Size(number),
            ("$elapsed", Value::Int(number)) => Value::Elapsed(number),
            ("$time", Value::Int(number)) => Value::Time(number),
            ("$message", inner) => mark_message(inner),
            ("$hook", Value::Int(number)) => Value::Closure(usize::try_from(number).unwrap_or(usize::MAX)),
            (_, inner) => inner,
        })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Value, SerError> {
        let mut record = Record::with_capacity(1);
        record.push(variant, value.serialize(self)?);
        Ok(Value::Record(record))
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<ListSerializer, SerError> {
        Ok(ListSerializer(Vec::with_capacity(len.unwrap_or(0))))
    }

    fn serialize_tuple(self, len: usize) -> Result<ListSerializer, SerError> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<ListSerializer, SerError> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self::SerializeTupleVariant, SerError> {
        Err(SerError::Custom(format!("the variant {variant} cannot be represented as a value")))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<RecordSerializer, SerError> {
        Ok(RecordSerializer { record: Record::with_capacity(len.unwrap_or(0)), key: None })
    }

    fn serialize_struct(self, _: &'static str, len: usize) -> Result<RecordSerializer, SerError> {
        self.serialize_map(Some(len))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self::SerializeStructVariant, SerError> {
        Err(SerError::Custom(format!("the variant {variant} cannot be represented as a value")))
    }
}

struct ListSerializer(Vec<Value>);

impl ser::SerializeSeq for ListSerializer {
    type Ok = Value;
    type Error = SerError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerError> {
        self.0.push(value.serialize(ValueSerializer)?);
        Ok(())
    }

    fn end(self) -> Result<Value, SerError> {
        Ok(Value::List(self.0))
    }
}

impl ser::SerializeTuple for ListSerializer {
    type Ok = Value;
    type Error = SerError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerError> {
        ser::SerializeSeq::serialize_element(self, value)
    }

    fn end(self) -> Result<Value, SerError> {
        ser::SerializeSeq::end(self)
    }
}

impl ser::SerializeTupleStruct for ListSerializer {
    type Ok = Value;
    type Error = SerError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerError> {
        ser::SerializeSeq::serialize_element(self, value)
    }

    fn end(self) -> Result<Value, SerError> {
        ser::SerializeSeq::end(self)
    }
}

struct RecordSerializer {
    record: Record,
    key: Option<String>,
}

impl ser::SerializeMap for RecordSerializer {
    type Ok = Value;
    type Error = SerError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), SerError> {
        match key.serialize(ValueSerializer)? {
            Value::Text(text) => self.key = Some(text),
            _ => return Err(SerError::Key),
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerError> {
        let key = self.key.take().ok_or(SerError::Key)?;
        // The keys of a map differ, and a Kubernetes object can have thousands.
        self.record.push(Cow::Owned(key), value.serialize(ValueSerializer)?);
        Ok(())
    }

    fn end(self) -> Result<Value, SerError> {
        Ok(Value::Record(self.record))
    }
}

impl ser::SerializeStruct for RecordSerializer {
    type Ok = Value;
    type Error = SerError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), SerError> {
        self.record.push(name, value.serialize(ValueSerializer)?);
        Ok(())
    }

    fn end(self) -> Result<Value, SerError> {
        Ok(Value::Record(self.record))
    }
}

/// The result of a closure keeps its units when it is serialized again.
impl Serialize for Value {
    fn serialize<S: ser::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use crate::units::{ByteSize, ClosureId, ElapsedTime, UtcTimestamp};
        match self {
            Value::Null => serializer.serialize_none(),
            Value::Bool(value) => serializer.serialize_bool(*value),
            Value::Int(value) => serializer.serialize_i64(*value),
            Value::Float(value) => serializer.serialize_f64(*value),
            Value::Text(value) => serializer.serialize_str(value),
            Value::Message(value) => serialize_message(value, serializer),
            Value::Blob(value) => serializer.serialize_bytes(value),
            Value::Size(value) => ByteSize(*value).serialize(serializer),
            Value::Elapsed(value) => ElapsedTime(*value).serialize(serializer),
            Value::Time(value) if serializer.is_human_readable() => {
                serializer.serialize_str(&crate::units::format_rfc3339(*value))
            }
            Value::Time(value) => UtcTimestamp(*value).serialize(serializer),
            Value::List(value) => value.serialize(serializer),
            Value::Record(value) => value.serialize(serializer),
            Value::Closure(value) => ClosureId(*value as u64).serialize(serializer),
        }
    }
}

impl Serialize for Record {
    fn serialize<S: ser::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use ser::SerializeMap;
        let mut map = serializer.serialize_map(Some(self.len()))?;
        for (name, value) in self.iter() {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}
