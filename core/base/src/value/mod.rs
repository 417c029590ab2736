//! The common value tree. Reports are converted into a [`Value`] once, in [`ser`]. Arguments are read from one, in [`crate::args`]. A
//! front end only converts between `Value` and its own language.

mod quantities;
mod ser;

pub use quantities::parse_time;
pub use quantities::{parse_elapsed, parse_size};
pub use ser::{serialize_message, to_value};

use std::borrow::Cow;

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
    /// A sentence of etcdsh. A front end writes the commands in it in its own language.
    Message(String),
    /// Binary data.
    Blob(Vec<u8>),
    /// A size in bytes.
    Size(i64),
    /// A duration in nanoseconds.
    Elapsed(i64),
    /// A point in time, in nanoseconds since 1970-01-01 UTC.
    Time(i64),
    /// A list of values.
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
            Value::Text(_) | Value::Message(_) => "text",
            Value::Blob(_) => "binary data",
            Value::Size(_) => "a size",
            Value::Elapsed(_) => "a duration",
            Value::Time(_) => "a time",
            Value::List(_) => "a list",
            Value::Record(_) => "a record",
            Value::Closure(_) => "a closure",
        }
    }

    /// Returns the text of a text or message.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Message(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the fields of a record value.
    pub fn as_record(&self) -> Option<&Record> {
        match self {
            Value::Record(record) => Some(record),
            _ => None,
        }
    }

    /// Returns the fields of a record value for changes.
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

    /// Returns the items of a list value for changes.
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
    pub fn push(&mut self, name: impl Into<Cow<'static, str>>, value: Value) {
        self.0.push((name.into(), value));
    }

    /// Returns the value of a field.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the value of a field for changes.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        self.0.iter_mut().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the record in a field for changes.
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

    /// Returns whether the record is empty.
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
