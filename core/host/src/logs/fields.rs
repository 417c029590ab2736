//! The fields of a structured line. A log has millions of lines, so all texts of one share a single allocation.

use std::borrow::Cow;
use std::ops::Range;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};

/// Enough for the lines about slow requests.
const USUAL_BYTES: usize = 512;
const USUAL_FIELDS: usize = 14;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogFields {
    texts: String,
    /// Each has the position of its name in `texts`.
    entries: Vec<(Range<usize>, FieldValue)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum FieldValue {
    Text(Range<usize>),
    Other(Json),
}

impl LogFields {
    pub fn get_text(&self, name: &str) -> Option<&str> {
        match self.find_value(name)? {
            FieldValue::Text(range) => self.texts.get(range.clone()),
            FieldValue::Other(_) => None,
        }
    }

    /// Returns a field unless it is text.
    pub(crate) fn get_other(&self, name: &str) -> Option<&Json> {
        match self.find_value(name)? {
            FieldValue::Text(_) => None,
            FieldValue::Other(value) => Some(value),
        }
    }

    pub(crate) fn add_text(&mut self, name: &str, text: &str) {
        let entry = (self.store(name), FieldValue::Text(self.store(text)));
        self.entries.push(entry);
    }

    /// Returns all fields but those that [`LogLine`](super::line::LogLine) has by itself.
    pub fn into_others(self) -> Map<String, Json> {
        let copy = |range: Range<usize>| self.texts.get(range).unwrap_or_default().to_owned();
        let fields = self.entries.into_iter().map(|(name, value)| match value {
            FieldValue::Text(range) => (copy(name), Json::String(copy(range))),
            FieldValue::Other(value) => (copy(name), value),
        });
        fields.filter(|(name, _)| !matches!(name.as_str(), "msg" | "level" | "ts")).collect()
    }

    fn find_value(&self, name: &str) -> Option<&FieldValue> {
        let has_name = |range: &Range<usize>| self.texts.as_bytes().get(range.clone()) == Some(name.as_bytes());
        self.entries.iter().rfind(|(range, _)| has_name(range)).map(|(_, value)| value)
    }

    fn store(&mut self, text: &str) -> Range<usize> {
        let start = self.texts.len();
        self.texts.push_str(text);
        start..self.texts.len()
    }
}

/// A name or a value, which is copied only if it has an escape sequence.
#[derive(Deserialize)]
struct ParsedText<'l>(#[serde(borrow)] Cow<'l, str>);

#[derive(Deserialize)]
#[serde(untagged)]
enum ParsedValue<'l> {
    Text(#[serde(borrow)] Cow<'l, str>),
    Other(Json),
}

impl<'de> Deserialize<'de> for LogFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = LogFields;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<LogFields, A::Error> {
        let mut fields =
            LogFields { texts: String::with_capacity(USUAL_BYTES), entries: Vec::with_capacity(USUAL_FIELDS) };

        while let Some((ParsedText(name), value)) = object.next_entry()? {
            match value {
                ParsedValue::Text(text) => fields.add_text(&name, &text),
                ParsedValue::Other(value) => {
                    let name = fields.store(&name);
                    fields.entries.push((name, FieldValue::Other(value)));
                }
            }
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_those_of_the_json() {
        let text = r#"{"a":"x","b\n":"\"ü\"","id":18446744073709551615,"steps":["s"],"none":null,"a":"last"}"#;
        let fields: LogFields = serde_json::from_str(text).unwrap();

        assert_eq!((fields.get_text("a"), fields.get_text("id")), (Some("last"), None));
        assert_eq!(fields.get_other("id").and_then(Json::as_u64), Some(u64::MAX));
        assert_eq!(fields.into_others(), serde_json::from_str::<Map<_, _>>(text).unwrap());
    }
}
