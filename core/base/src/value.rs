//! The common value tree. Reports are converted into a [`Value`] once, by [`to_value`]. Arguments are read from one, in [`args`](mod@crate::args). A
//! front end only converts between `Value` and its own language.

use std::borrow::Cow;

use serde::Serialize;
use serde::ser::{self, Impossible};

/// A parameter or result of an operation, in a form that every front end can represent.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Value {
    /// No value: missing or unknown.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer. An unsigned number that does not fit is an error, never a float.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// UTF-8 text.
    Text(String),
    /// A message from etcdsh. A front end translates the commands in it into its own syntax.
    Message(String),
    /// Binary data.
    Blob(Vec<u8>),
    /// A size in bytes.
    Size(i64),
    /// A duration in nanoseconds.
    Elapsed(i64),
    /// A point in time, in nanoseconds since 1970-01-01 UTC.
    Time(i64),
    List(Vec<Value>),
    /// Named values in a fixed order.
    Record(Record),
    /// A closure of the caller, by its number in the call.
    Closure(usize),
}

impl Value {
    /// Returns the name of the value's type for an error message.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "nothing",
            Value::Bool(_) => "a boolean",
            Value::Int(_) => "an integer",
            Value::Float(_) => "a float",
            Value::Text(_) | Value::Message(_) => "a string",
            Value::Blob(_) => "binary data",
            Value::Size(_) => "a size",
            Value::Elapsed(_) => "a duration",
            Value::Time(_) => "a time",
            Value::List(_) => "a list",
            Value::Record(_) => "a record",
            Value::Closure(_) => "a closure",
        }
    }

    /// Returns the content of a string or a message.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Message(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the value with changed messages, at any depth.
    #[must_use]
    pub fn map_messages(self, change: &dyn Fn(&str) -> String) -> Value {
        match self {
            Value::Message(text) => Value::Message(change(&text)),
            Value::List(items) => Value::List(items.into_iter().map(|item| item.map_messages(change)).collect()),
            Value::Record(fields) => {
                Value::Record(fields.into_iter().map(|(name, value)| (name, value.map_messages(change))).collect())
            }
            other => other,
        }
    }

    /// Returns the fields of a record value.
    pub fn as_record(&self) -> Option<&Record> {
        match self {
            Value::Record(record) => Some(record),
            _ => None,
        }
    }

    /// Returns the fields of a record value, mutably.
    pub fn as_record_mut(&mut self) -> Option<&mut Record> {
        match self {
            Value::Record(record) => Some(record),
            _ => None,
        }
    }

    /// Returns the items of a list value.
    pub fn as_list(&self) -> Option<&[Value]> {
        match self {
            Value::List(items) => Some(items),
            _ => None,
        }
    }

    /// Returns the items of a list value, mutably.
    pub fn as_list_mut(&mut self) -> Option<&mut [Value]> {
        match self {
            Value::List(items) => Some(items),
            _ => None,
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::Text(text)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Value::Bool(flag)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Value::Float(number)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Value::Int(number)
    }
}

/// Named values in a fixed order. Records are short, so a linear search by name is enough.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Record(Vec<(Cow<'static, str>, Value)>);

impl Record {
    /// Returns an empty record.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an empty record with room for `fields` fields.
    pub fn with_capacity(fields: usize) -> Self {
        Record(Vec::with_capacity(fields))
    }

    /// Adds a field, or replaces the one of that name.
    pub fn insert(&mut self, name: impl Into<Cow<'static, str>>, value: impl Into<Value>) {
        let name = name.into();
        match self.0.iter_mut().find(|(known, _)| *known == name) {
            Some((_, old)) => *old = value.into(),
            None => self.0.push((name, value.into())),
        }
    }

    /// Adds a field whose name is not in the record yet.
    #[inline]
    pub fn push(&mut self, name: impl Into<Cow<'static, str>>, value: Value) {
        self.0.push((name.into(), value));
    }

    /// Returns the value of a field.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the value of a field, mutably.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        self.0.iter_mut().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the record in a field, mutably.
    pub fn get_record_mut(&mut self, name: &str) -> Option<&mut Record> {
        self.get_mut(name)?.as_record_mut()
    }

    /// Removes a field and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        let at = self.0.iter().position(|(known, _)| known == name)?;
        Some(self.0.remove(at).1)
    }

    /// Iterates over the fields in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, value)| (name.as_ref(), value))
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl IntoIterator for Record {
    type Item = (Cow<'static, str>, Value);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<N: Into<Cow<'static, str>>> FromIterator<(N, Value)> for Record {
    fn from_iter<I: IntoIterator<Item = (N, Value)>>(fields: I) -> Self {
        Record(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }
}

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

/// Parses a size: a number of bytes, or text such as `10MB`, `1MiB`, `512`.
pub fn parse_size(value: &Value) -> Option<i64> {
    match value {
        Value::Int(bytes) | Value::Size(bytes) => Some(*bytes).filter(|bytes| *bytes >= 0),
        Value::Text(text) => {
            let (number, unit) = split_unit(text)?;
            let factor = match unit.to_ascii_lowercase().as_str() {
                "" | "b" => 1.0,
                "k" | "kb" => 1e3,
                "m" | "mb" => 1e6,
                "g" | "gb" => 1e9,
                "t" | "tb" => 1e12,
                "ki" | "kib" => 1024.0,
                "mi" | "mib" => 1024.0 * 1024.0,
                "gi" | "gib" => 1024.0 * 1024.0 * 1024.0,
                "ti" | "tib" => 1024.0 * 1024.0 * 1024.0 * 1024.0,
                _ => return None,
            };
            round_to_integer(number * factor)
        }
        _ => None,
    }
}

/// Parses a duration: a number of seconds, or text such as `250ms`, `30s`, `5min`, `1h`, or `1m30s` as in Go.
pub fn parse_elapsed(value: &Value) -> Option<i64> {
    match value {
        Value::Elapsed(nanoseconds) => Some(*nanoseconds).filter(|span| *span >= 0),
        Value::Int(seconds) => seconds.checked_mul(1_000_000_000).filter(|span| *span >= 0),
        // A float of more than a hundred days is a number of nanoseconds by mistake.
        Value::Float(seconds) => round_to_integer(seconds * 1e9).filter(|span| *span <= 1 << 53),
        Value::Text(text) => {
            let mut sum = 0.0;
            let mut rest = text.as_str();
            loop {
                let (number, after_number) = split_unit(rest)?;
                let end = after_number.find(is_part_of_number).unwrap_or(after_number.len());
                let (unit, more) = after_number.split_at(end);
                sum += number * unit_nanoseconds(unit.trim_end())?;
                if more.is_empty() {
                    return round_to_integer(sum);
                }
                rest = more;
            }
        }
        _ => None,
    }
}

fn unit_nanoseconds(unit: &str) -> Option<f64> {
    Some(match unit {
        "ns" => 1.0,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1e3,
        "ms" => 1e6,
        "s" | "sec" => 1e9,
        "m" | "min" => 60e9,
        "h" | "hr" => 3600e9,
        "d" | "day" => 86400e9,
        _ => return None,
    })
}

/// Parses a point in time: a time value, or text in RFC 3339. The zone, the seconds and the time of day may be omitted;
/// the default is UTC and zero.
pub fn parse_time(value: &Value) -> Option<i64> {
    match value {
        Value::Time(nanoseconds) => Some(*nanoseconds),
        Value::Text(text) => {
            // Messages write the zone as a word.
            let text = text.strip_suffix(" UTC").unwrap_or(text);
            let completions = ["", "Z", ":00Z", "T00:00:00Z"].map(|end| format!("{text}{end}"));
            let time = completions.iter().find_map(|text| chrono::DateTime::parse_from_rfc3339(text).ok())?;
            time.timestamp_nanos_opt()
        }
        _ => None,
    }
}

/// Parses a time of day such as `14:05` or `14:05:30+02:00`, and returns the last such time up to `now`. The default zone is UTC.
pub(crate) fn parse_time_of_day(text: &str, now: i64) -> Option<i64> {
    const DAY: i64 = 86_400_000_000_000;

    let text = text.trim();
    let zone_start = text.find([' ', 'Z', '+', '-']).unwrap_or(text.len());
    let (clock, zone) = text.split_at(zone_start);
    let zero = if clock.find(':') == Some(1) { "0" } else { "" };
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };

    let first = parse_time(&Value::Text(format!("1970-01-01T{zero}{clock}{seconds}{zone}")))?;
    let since_last = now.checked_sub(first)?.rem_euclid(DAY);
    now.checked_sub(since_last)
}

fn is_part_of_number(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

fn split_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|letter| !is_part_of_number(letter)).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    Some((number.parse().ok()?, unit.trim()))
}

fn round_to_integer(number: f64) -> Option<i64> {
    // As nanoseconds, this is more than a hundred years.
    if !(0.0..=4e18).contains(&number) {
        return None;
    }
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked above")]
    Some(number.round() as i64)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::units::{ByteSize, ElapsedTime, KeyBytes, UtcTimestamp};

    #[derive(Serialize)]
    #[serde(rename_all = "snake_case")]
    enum UnitWord {
        TwoWords,
    }

    #[test]
    fn time_of_day_is_the_last_one_before_now() {
        let at = |text: &str| parse_time(&text.into());
        let parse = |text| parse_time_of_day(text, at("2026-11-27 14:05:10 UTC").unwrap());
        assert_eq!(["14:05", "14:05Z", "14:05 UTC", "16:05+02:00"].map(parse), [at("2026-11-27T14:05"); 4]);
        assert_eq!(["14:05:11", "9:30"].map(parse), [at("2026-11-26T14:05:11"), at("2026-11-27T09:30")]);
        assert_eq!(["24:00", "14:60", "14:", ":", "14:05 CET", "2:05pm"].map(parse), [None; 6]);
    }

    #[test]
    fn units_and_column_order_are_kept() {
        #[derive(Serialize)]
        struct Row {
            zulu: ByteSize,
            alpha: ElapsedTime,
            when: UtcTimestamp,
            word: UnitWord,
            none: Option<i64>,
            raw: KeyBytes,
        }
        let row = Row {
            zulu: ByteSize(7),
            alpha: ElapsedTime(8),
            when: UtcTimestamp(9),
            word: UnitWord::TwoWords,
            none: None,
            raw: KeyBytes(vec![0xff]),
        };
        let Value::Record(record) = to_value(&row).unwrap() else { panic!("not a record") };
        let fields: Vec<_> = record.into_iter().map(|(name, value)| (name.into_owned(), value)).collect();
        assert_eq!(
            fields,
            [
                ("zulu".to_owned(), Value::Size(7)),
                ("alpha".to_owned(), Value::Elapsed(8)),
                ("when".to_owned(), Value::Time(9)),
                ("word".to_owned(), Value::Text("two_words".to_owned())),
                ("none".to_owned(), Value::Null),
                ("raw".to_owned(), Value::Blob(vec![0xff])),
            ]
        );
    }

    #[test]
    fn messages_are_marked_in_values_only() {
        #[derive(Serialize)]
        struct Row {
            #[serde(serialize_with = "serialize_message")]
            remedy: Option<String>,
            #[serde(serialize_with = "serialize_message")]
            advice: Vec<String>,
            #[serde(serialize_with = "serialize_message")]
            none: Option<String>,
            key: String,
        }
        let text = |text: &str| text.to_owned();
        let row = Row { remedy: Some(text("a")), advice: vec![text("b")], none: None, key: text("c") };
        let value = to_value(&row).unwrap();
        let message = |text: &str| Value::Message(text.to_owned());
        let expected = [
            ("remedy", message("a")),
            ("advice", Value::List(vec![message("b")])),
            ("none", Value::Null),
            ("key", Value::from("c")),
        ];
        assert_eq!(value, Value::Record(expected.into_iter().collect()));
        // A value stays the same if it is part of another one.
        assert_eq!(to_value(&value).unwrap(), value);
        let json = r#"{"remedy":"a","advice":["b"],"none":null,"key":"c"}"#;
        assert_eq!([serde_json::to_string(&row).unwrap(), serde_json::to_string(&value).unwrap()], [json, json]);
    }

    #[test]
    fn unsigned_number_that_does_not_fit_is_an_error() {
        assert_eq!(
            to_value(&u64::MAX).unwrap_err().to_string(),
            format!("the number {} does not fit a signed 64-bit integer", u64::MAX)
        );
        assert_eq!(to_value(&(i64::MAX as u64)).unwrap(), Value::Int(i64::MAX));
    }

    #[test]
    fn json_has_plain_numbers_and_rfc_3339_times() {
        let record: Record =
            [("size", Value::Size(5)), ("at", Value::Time(0)), ("took", Value::Elapsed(3))].into_iter().collect();
        assert_eq!(
            serde_json::to_string(&Value::Record(record)).unwrap(),
            r#"{"size":5,"at":"1970-01-01T00:00:00Z","took":3}"#
        );
    }

    #[rstest]
    #[case("30s", Some(30_000_000_000))]
    #[case("250ms", Some(250_000_000))]
    #[case("5min", Some(300_000_000_000))]
    #[case("5m", Some(300_000_000_000))]
    #[case("1.5h", Some(5_400_000_000_000))]
    #[case("1m30s", Some(90_000_000_000))]
    #[case("1h0m.5s", Some(3_600_500_000_000))]
    #[case("1min 30sec", Some(90_000_000_000))]
    #[case("3\u{3bc}s", Some(3_000))]
    #[case("365d", Some(31_536_000_000_000_000))]
    #[case("1m30", None)]
    #[case("1m-30s", None)]
    #[case("30", None)]
    #[case("s", None)]
    #[case("-5s", None)]
    #[case("1 fortnight", None)]
    #[case("99999999999d", None)]
    fn duration_is_parsed(#[case] text: &str, #[case] expected: Option<i64>) {
        assert_eq!(parse_elapsed(&text.into()), expected);
    }

    #[rstest]
    #[case(Value::Int(2), Some(2_000_000_000))]
    #[case(Value::Int(-1), None)]
    #[case(Value::Int(i64::MAX), None)]
    #[case(Value::Elapsed(-1), None)]
    #[case(Value::Float(0.25), Some(250_000_000))]
    #[case(Value::Float(-0.25), None)]
    #[case(Value::Float(f64::NAN), None)]
    #[case(Value::Float(f64::INFINITY), None)]
    fn negative_or_infinite_duration_is_refused(#[case] given: Value, #[case] expected: Option<i64>) {
        assert_eq!(parse_elapsed(&given), expected);
    }

    #[rstest]
    #[case("1970-01-01T00:00:01Z", Some(1_000_000_000))]
    #[case("1970-01-01T01:00:00.5+01:00", Some(500_000_000))]
    #[case("1970-01-02", Some(86_400_000_000_000))]
    #[case("1970-01-01T00:00:01", Some(1_000_000_000))]
    #[case("1970-01-01T00:01", Some(60_000_000_000))]
    #[case("1970-01-01 00:01", Some(60_000_000_000))]
    #[case("yesterday", None)]
    fn time_is_parsed(#[case] text: &str, #[case] expected: Option<i64>) {
        assert_eq!(parse_time(&text.into()), expected);
    }

    #[rstest]
    #[case("1MiB", Some(1_048_576))]
    #[case("10 MB", Some(10_000_000))]
    #[case("512", Some(512))]
    #[case("1TB", Some(1_000_000_000_000))]
    #[case("1PB", None)]
    #[case("", None)]
    fn size_is_parsed(#[case] text: &str, #[case] expected: Option<i64>) {
        assert_eq!(parse_size(&text.into()), expected);
    }

    #[test]
    fn negative_size_is_refused() {
        assert_eq!((parse_size(&Value::Int(-1)), parse_size(&Value::Int(1))), (None, Some(1)));
    }
}
