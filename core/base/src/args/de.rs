//! Deserialization of values. Units are converted here, by the name of the newtype. So both front ends accept `"30s"`,
//! `30` and a duration, and an error names its argument.

use serde::de::{self, DeserializeOwned, IntoDeserializer, value::StrDeserializer};

use super::BadArgument;
use crate::units::UtcTimestamp;
use crate::value::{Record, Value, parse_elapsed, parse_size, parse_time, parse_time_of_day};

/// Reads a value as `T`.
///
/// # Errors
/// The value has another type than expected. The error contains both.
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, BadArgument> {
    T::deserialize(ValueDeserializer(value))
}

/// Reads named arguments as `T`.
///
/// # Errors
/// A value has another type than expected. The error names the argument.
pub fn from_record<T: DeserializeOwned>(record: Record) -> Result<T, BadArgument> {
    from_value(Value::Record(record))
}

/// Parses a relative time: a duration means that long ago, and a time of day means its most recent occurrence. A bare
/// number is not accepted.
fn parse_time_ago(value: &Value) -> Option<i64> {
    match value {
        Value::Text(text) if text.contains(':') => parse_time_of_day(text, UtcTimestamp::now().0),
        Value::Text(_) | Value::Elapsed(_) => UtcTimestamp::now().0.checked_sub(parse_elapsed(value)?),
        _ => None,
    }
}

struct ValueDeserializer(Value);

impl ValueDeserializer {
    fn type_error(&self, expected: impl Into<String>) -> BadArgument {
        BadArgument::Type { name: None, expected: expected.into(), found: describe_value(&self.0) }
    }
}

fn describe_value(value: &Value) -> String {
    match value {
        Value::Text(text) if text.chars().count() <= 40 => format!("the string {text:?}"),
        Value::Int(number) => format!("the integer {number}"),
        other => other.type_name().to_owned(),
    }
}

impl BadArgument {
    /// Converts the error for a `Deserialize` implementation. serde only passes on a string, so the help is its second
    /// line.
    pub fn into_custom<E: de::Error>(self) -> E {
        match self {
            BadArgument::Invalid { problem, help: Some(help), .. } => E::custom(format_args!("{problem}\n{help}")),
            other => E::custom(other),
        }
    }
}

impl de::Error for BadArgument {
    /// Creates an error from a problem, which may be followed by help in a second line.
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        let message = message.to_string();
        let (problem, help) = match message.split_once('\n') {
            Some((problem, help)) => (problem.to_owned(), Some(help.to_owned())),
            None => (message, None),
        };
        BadArgument::Invalid { name: None, problem, help }
    }

    fn unknown_variant(found: &str, expected: &'static [&'static str]) -> Self {
        BadArgument::Choice {
            name: None,
            found: found.to_owned(),
            expected: expected.iter().map(|&word| word.to_owned()).collect(),
        }
    }

    fn invalid_type(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        BadArgument::Type { name: None, expected: expected.to_string(), found: found.to_string() }
    }
}

macro_rules! forward {
    ($($method:ident)*) => {
        $(fn $method<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
            match self.0 {
                Value::Int(number) => visitor.visit_i64(number),
                _ => Err(self.type_error("an integer")),
            }
        })*
    };
}

impl<'de> de::Deserializer<'de> for ValueDeserializer {
    type Error = BadArgument;

    fn deserialize_any<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(flag),
            Value::Int(number) | Value::Size(number) | Value::Elapsed(number) | Value::Time(number) => {
                visitor.visit_i64(number)
            }
            Value::Float(number) => visitor.visit_f64(number),
            Value::Text(text) | Value::Message(text) => visitor.visit_string(text),
            Value::Blob(bytes) => visitor.visit_byte_buf(bytes),
            Value::Closure(id) => visitor.visit_u64(id as u64),
            Value::List(items) => visitor.visit_seq(ListAccess(items.into_iter())),
            Value::Record(record) => visitor.visit_map(RecordAccess { fields: record.into_iter(), value: None }),
        }
    }

    forward! { deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
    deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 }

    fn deserialize_f64<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Float(number) => visitor.visit_f64(number),
            Value::Int(number) => visitor.visit_i64(number),
            _ => Err(self.type_error("a number")),
        }
    }

    fn deserialize_bool<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Bool(flag) => visitor.visit_bool(flag),
            _ => Err(self.type_error("true or false")),
        }
    }

    fn deserialize_str<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Text(text) | Value::Message(text) => visitor.visit_string(text),
            _ => Err(self.type_error("a string")),
        }
    }

    fn deserialize_string<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: de::Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, BadArgument> {
        let coerced = match name {
            "$bytes" => {
                parse_size(&self.0).ok_or_else(|| self.type_error("a size such as 512, \"10MB\" or \"1MiB\""))?
            }
            "$elapsed" if matches!(self.0, Value::Elapsed(span) if span < 0) => {
                let expected = "a duration such as \"30s\"".to_owned();
                let found = "a negative duration".to_owned();
                return Err(BadArgument::Type { name: None, expected, found });
            }
            "$elapsed" => parse_elapsed(&self.0)
                .ok_or_else(|| self.type_error("a duration such as \"250ms\", \"30s\" or \"5min\""))?,
            "$time" => parse_time(&self.0).or_else(|| parse_time_ago(&self.0)).ok_or_else(|| {
                self.type_error(
                    "a time such as \"2024-05-06T07:08:09Z\" or \"14:05\", or a duration before now such as \"10min\"",
                )
            })?,
            "$hook" => match self.0 {
                Value::Closure(id) => i64::try_from(id).unwrap_or(i64::MAX),
                _ => return Err(self.type_error("a closure")),
            },
            "$rule" if self.0.as_text().is_none() => {
                return Err(self.type_error("a condition such as \"db_free > 200MB\""));
            }
            _ => return visitor.visit_newtype_struct(self),
        };

        visitor.visit_newtype_struct(ValueDeserializer(Value::Int(coerced)))
    }

    fn deserialize_seq<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::List(items) => visitor.visit_seq(ListAccess(items.into_iter())),
            // A missing list is empty, unless `Option` distinguishes the two.
            Value::Null => visitor.visit_seq(ListAccess(Vec::new().into_iter())),
            // A single value is accepted as a list with one element.
            single => visitor.visit_seq(ListAccess(vec![single].into_iter())),
        }
    }

    fn deserialize_map<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Record(record) => visitor.visit_map(RecordAccess { fields: record.into_iter(), value: None }),
            _ => Err(self.type_error("a record")),
        }
    }

    fn deserialize_struct<V: de::Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, BadArgument> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: de::Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, BadArgument> {
        match self.0 {
            Value::Text(ref word) => {
                let word: StrDeserializer<'_, BadArgument> = word.as_str().into_deserializer();
                visitor.visit_enum(word)
            }
            _ => Err(self.type_error("a string")),
        }
    }

    serde::forward_to_deserialize_any! {
        i128 u128 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct ListAccess(std::vec::IntoIter<Value>);

impl<'de> de::SeqAccess<'de> for ListAccess {
    type Error = BadArgument;

    fn next_element_seed<T: de::DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, BadArgument> {
        self.0.next().map(|value| seed.deserialize(ValueDeserializer(value))).transpose()
    }
}

struct RecordAccess {
    fields: <Record as IntoIterator>::IntoIter,
    value: Option<(String, Value)>,
}

impl<'de> de::MapAccess<'de> for RecordAccess {
    type Error = BadArgument;

    fn next_key_seed<K: de::DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, BadArgument> {
        let Some((name, value)) = self.fields.next() else { return Ok(None) };
        let name = name.into_owned();
        let key = seed.deserialize(ValueDeserializer(Value::Text(name.clone())))?;
        self.value = Some((name, value));
        Ok(Some(key))
    }

    fn next_value_seed<V: de::DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, BadArgument> {
        let (name, value) = self.value.take().unwrap_or_default();
        seed.deserialize(ValueDeserializer(value)).map_err(|error| error.for_argument(&name))
    }
}
