//! The common value tree. Reports are converted into a [`Value`] once, by [`to_value`]. Arguments are read from one, in
//! [`args`](mod@crate::args). A front end only converts between `Value` and its own language.

mod parse;
mod ser;

use std::borrow::Cow;

pub(crate) use parse::parse_time_of_day;
pub use parse::{parse_elapsed, parse_size, parse_time};
pub use ser::{SerError, serialize_message, to_value};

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

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde::Serialize;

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
