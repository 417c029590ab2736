//! JSON of Kubernetes objects as values.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer;
use serde::de::{Deserialize, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use crate::value::{Record, Value};

/// Parses JSON. The fields of records are sorted by name, as kubectl prints them.
///
/// A whole number beyond 64 bits becomes a float, as in the API server. It is never an ID.
///
/// # Errors
/// The text is not JSON, or nests too deeply.
pub fn parse_json(text: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice::<JsonValue>(text).map(|JsonValue(value)| value)
}

/// Converts an object in YAML to JSON. Like API servers, it takes the first document, and the last of two equal fields.
pub(super) fn convert_yaml(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = crate::text_file::decode_text(bytes).ok()?;
    let mut options = serde_saphyr::Options::default();
    options.duplicate_keys = serde_saphyr::DuplicateKeyPolicy::LastWins;
    let object: serde_json::Value = serde_saphyr::read_with_options(&mut text.as_bytes(), options).next()?.ok()?;

    if !object.get("apiVersion")?.is_string() || !object.get("kind")?.is_string() {
        return None;
    }
    Some(object.to_string().into_bytes())
}

/// Sorts the fields of a record by name. Of fields with the same name, the last one stays.
pub(super) fn sort_fields(mut fields: Vec<(Cow<'static, str>, Value)>) -> Record {
    if !fields.is_sorted_by(|(one, _), (other, _)| one < other) {
        fields.sort_by(|(one, _), (other, _)| one.cmp(other));
        fields.dedup_by(|later, earlier| {
            let is_same = later.0 == earlier.0;
            if is_same {
                std::mem::swap(later, earlier);
            }
            is_same
        });
    }
    fields.into_iter().collect()
}

struct JsonValue(Value);

impl<'de> Deserialize<'de> for JsonValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        JsonVisitor.deserialize(deserializer).map(JsonValue)
    }
}

struct JsonVisitor;

impl<'de> DeserializeSeed<'de> for JsonVisitor {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(Value::Bool(flag))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Int(number))
    }

    #[expect(clippy::cast_precision_loss, reason = "the API server rounds such numbers too")]
    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(i64::try_from(number).map_or(Value::Float(number as f64), Value::Int))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Float(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<Value, E> {
        Ok(Value::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(JsonVisitor)? {
            list.push(item);
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(name) = entries.next_key::<String>()? {
            fields.push((Cow::Owned(name), entries.next_value_seed(JsonVisitor)?));
        }
        Ok(Value::Record(sort_fields(fields)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_meaning() {
        let text = r#"{"b":[1,-2,2.5,"x\n",null,true,{}],"a":18446744073709551615,"c":1,"c":2}"#;
        let value = parse_json(text.as_bytes()).unwrap();
        assert_eq!(
            serde_json::to_string(&value).unwrap(),
            r#"{"a":1.8446744073709552e+19,"b":[1,-2,2.5,"x\n",null,true,{}],"c":2}"#
        );
    }

    #[test]
    fn deep_or_broken_json_is_refused() {
        assert!(parse_json("[".repeat(100_000).as_bytes()).is_err());
        assert!(["", "{", "{}x", "\u{1}"].iter().all(|text| parse_json(text.as_bytes()).is_err()));
    }
}
