//! JSON merge patches (RFC 7396), applied to the text, so that everything else keeps its order, digits, escapes and
//! white space.

use etcdsh_base::args::{Kind, Typed};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value as Json;

use crate::ops::prelude::*;

/// A patch in JSON. A script may also pass a record.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(from = "Json")]
pub(crate) struct MergePatch(String);

impl Typed for MergePatch {
    const KIND: Kind = Kind::Map;
}

impl From<Json> for MergePatch {
    fn from(given: Json) -> Self {
        MergePatch(if let Json::String(text) = given { text } else { given.to_string() })
    }
}

impl MergePatch {
    /// Returns the patched document, or none if it is not an object. The RFC would replace all of it then.
    ///
    /// # Errors
    /// The patch is not an object.
    pub(super) fn apply(&self, document: &str) -> Result<Option<String>> {
        let refuse = |problem: String| BadArgument::invalid("merge", problem, "pass an object with the fields to set");
        // This also limits the depth of the recursion.
        serde_json::from_str::<Json>(&self.0).map_err(|error| refuse(format!("is not valid JSON: {error}")))?;
        let patch = ObjectText::parse(&self.0).ok_or_else(|| refuse("is not a JSON object".to_owned()))?;

        Ok(ObjectText::parse(document).map(|object| object.merge(patch)))
    }
}

pub(super) fn is_json_object(text: &str) -> bool {
    let text = text.trim_start_matches(super::BOM);
    text.trim_start().starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// An object, as the parts of its text.
struct ObjectText<'t> {
    /// Up to and including the opening brace.
    start: &'t str,
    fields: Vec<FieldText<'t>>,
    /// Everything after the last value.
    end: &'t str,
}

struct FieldText<'t> {
    /// The comma and the white space before the name.
    separator: String,
    name: String,
    quoted_name: &'t str,
    /// The colon and the white space around it.
    colon: &'t str,
    value: String,
}

/// Takes a JSON value from the start of a text. Also returns it as it is written.
fn take_value<'t, T: DeserializeOwned>(rest: &mut &'t str) -> Option<(T, &'t str)> {
    let mut values = serde_json::Deserializer::from_str(rest).into_iter();
    let value = values.next()?.ok()?;
    let (text, after) = rest.split_at_checked(values.byte_offset())?;
    *rest = after;
    Some((value, text))
}

fn take_punctuation<'t>(rest: &mut &'t str) -> &'t str {
    let (text, after) = rest.split_at(rest.len() - rest.trim_start_matches([',', ':', ' ', '\t', '\r', '\n']).len());
    *rest = after;
    text
}

impl<'t> ObjectText<'t> {
    fn parse(text: &'t str) -> Option<Self> {
        if !is_json_object(text) {
            return None;
        }

        let (start, mut rest) = text.split_at(text.find('{')? + 1);
        let mut fields = Vec::new();
        while !rest.trim_start().starts_with('}') {
            let separator = take_punctuation(&mut rest).to_owned();
            let (name, quoted_name) = take_value(&mut rest)?;
            let colon = take_punctuation(&mut rest);
            let (IgnoredAny, value) = take_value(&mut rest)?;
            fields.push(FieldText { separator, name, quoted_name, colon, value: value.to_owned() });
        }
        Some(ObjectText { start, fields, end: rest })
    }

    fn merge(mut self, patch: ObjectText<'t>) -> String {
        let indent = self.fields.first().map(|first| first.separator.clone()).unwrap_or_default();
        // A new field is laid out like the existing ones.
        let separator = match self.fields.get(1) {
            Some(second) => second.separator.clone(),
            None => format!(",{indent}"),
        };
        let colon = self.fields.first().map_or(":", |first| first.colon);

        for new in patch.fields {
            if new.value == "null" {
                self.fields.retain(|old| old.name != new.name);
            } else if self.fields.iter().all(|old| old.name != new.name) {
                let value = merge_value("", &new.value);
                self.fields.push(FieldText { separator: separator.clone(), colon, value, ..new });
            } else {
                for old in self.fields.iter_mut().filter(|old| old.name == new.name) {
                    old.value = merge_value(&old.value, &new.value);
                }
            }
        }

        let mut text = self.start.to_owned();
        for (position, field) in self.fields.iter().enumerate() {
            let before = if position == 0 { &indent } else { &field.separator };
            text.extend([before.as_str(), field.quoted_name, field.colon, &field.value]);
        }
        text + self.end
    }
}

fn merge_value(old: &str, new: &str) -> String {
    let Some(patch) = ObjectText::parse(new) else { return new.to_owned() };
    ObjectText::parse(old).unwrap_or(ObjectText { start: "{", fields: Vec::new(), end: "}" }).merge(patch)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(
        r#"{"z":17250000000000000001,"f":1.10,"a":1}"#,
        r#"{"a":2}"#,
        r#"{"z":17250000000000000001,"f":1.10,"a":2}"#
    )]
    #[case("{\r\n  \"a\": 1\r\n}\r\n", r#"{"b":[null]}"#, "{\r\n  \"a\": 1,\r\n  \"b\": [null]\r\n}\r\n")]
    #[case(r#"{"a": 1, "b": "},", "c": 3}"#, r#"{"a":null,"c":null,"x":null}"#, r#"{"b": "},"}"#)]
    #[case(r#"{"a":{"y":1,"x":2},"b":1}"#, r#"{"a":{"x":3},"b":{"c":null}}"#, r#"{"a":{"y":1,"x":3},"b":{}}"#)]
    #[case(r#"{"\u0061":1 ,"a":2}"#, r#"{"a":3}"#, r#"{"\u0061":3 ,"a":3}"#)]
    #[case("{}", r#"{"b":123456789012345678901234,"a":1}"#, r#"{"b":123456789012345678901234,"a":1}"#)]
    fn only_the_patched_fields_change(#[case] old: &str, #[case] patch: &str, #[case] new: &str) {
        for document in [old, new] {
            assert_eq!(MergePatch(patch.to_owned()).apply(document).unwrap().unwrap(), new);
        }
    }

    #[rstest]
    fn only_objects_are_merged(#[values("", "null", "[1]", "{", "{} {}")] other: &str) {
        assert!(MergePatch(other.to_owned()).apply("{}").is_err());
        assert_eq!(MergePatch("{}".to_owned()).apply(other).unwrap(), None);
    }
}
