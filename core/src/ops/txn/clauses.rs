//! The comparisons and puts of `txn`. Each is a record, the same in JSON, or a short text for the command line.

use std::marker::PhantomData;

use etcdsh_base::args::{Kind, Typed, from_record};
use etcdsh_client::rpc::{ComparedField, ComparisonOperator, KeyComparison};
use etcdsh_observe::keys::label_key;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::ops::prelude::*;

pub(crate) trait ClauseFields: DeserializeOwned {
    /// The help for a text in another form.
    const FORM: &'static str;

    /// Returns the fields that a short text stands for.
    fn parse_text(text: &str) -> Option<Record>;

    /// Returns the problem and, in a second line, the right form, if a short text probably means something else. It
    /// quotes no value, which may be a secret.
    fn find_misreading(&self, text: &str) -> Option<String>;
}

#[derive(Debug, Clone)]
pub(crate) struct TxnClause<F> {
    pub(super) fields: F,
}

impl<F> Typed for TxnClause<F> {
    const KIND: Kind = Kind::Map;
}

impl<'de, F: ClauseFields> Deserialize<'de> for TxnClause<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ClauseVisitor(PhantomData))
    }
}

struct ClauseVisitor<F>(PhantomData<F>);

impl<'de, F: ClauseFields> Visitor<'de> for ClauseVisitor<F> {
    type Value = TxnClause<F>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a record or a string")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
        let fields = F::deserialize(MapAccessDeserializer::new(fields)).map_err(reject_record)?;
        Ok(TxnClause { fields })
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        if text.trim_start().starts_with('{') {
            return Ok(TxnClause { fields: serde_json::from_str(text).map_err(reject_record)? });
        }

        let fields = F::parse_text(text).and_then(|record| from_record(record).ok());
        let fields: F = fields.ok_or_else(|| E::custom(format_args!("has an unknown form\n{}", F::FORM)))?;
        match fields.find_misreading(text) {
            Some(problem) => Err(E::custom(problem)),
            None => Ok(TxnClause { fields }),
        }
    }
}

fn reject_record<E: de::Error>(cause: impl std::fmt::Display) -> E {
    E::custom(format_args!("has an invalid record ({cause})"))
}

/// Unknown fields are refused, because a misspelled one would weaken the condition.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ComparisonFields {
    key: KeyBytes,
    #[serde(default)]
    op: ComparisonOperator,
    value: Option<KeyBytes>,
    mod_revision: Option<i64>,
    create_revision: Option<i64>,
    version: Option<i64>,
    size: Option<IgnoredAny>,
    lease: Option<IgnoredAny>,
}

impl ClauseFields for ComparisonFields {
    const FORM: &'static str = "write value(KEY) = TEXT or mod(KEY) > NUMBER; the fields are value, mod, create and \
                                version, and the operators =, !=, < and >";

    fn parse_text(text: &str) -> Option<Record> {
        let (field, rest) = text.split_once('(')?;
        let (key, rest) = rest.split_once(')')?;
        let (operator, operand) = ["==", "!=", "=", "<", ">"]
            .into_iter()
            .find_map(|operator| Some((operator, rest.trim_start().strip_prefix(operator)?)))?;

        // etcd has neither <= nor >=, and no patterns.
        if operand.starts_with(['=', '>', '~']) {
            return None;
        }

        let operand = unquote(operand)?;
        let compared = match field.trim() {
            "value" | "val" => ("value", Value::Text(operand)),
            "mod_revision" | "mod" => ("mod_revision", Value::Int(operand.parse().ok()?)),
            "create_revision" | "create" => ("create_revision", Value::Int(operand.parse().ok()?)),
            "version" | "ver" => ("version", Value::Int(operand.parse().ok()?)),
            _ => return None,
        };
        Some(Record::from_iter([("key", Value::Text(unquote(key)?)), ("op", Value::from(operator)), compared]))
    }

    fn find_misreading(&self, text: &str) -> Option<String> {
        let (_, rest) = text.split_once(')')?;
        let operand = rest.trim_start_matches([' ', '=', '!', '<', '>']).trim();
        let key = label_key(&self.key.0);
        if operand.is_empty() {
            return Some(format!("compares {key} with nothing\nfor an empty value, write two double quotes"));
        }

        let signs = ["&&", "||", "value(", "val(", "mod(", "create(", "version(", "ver(", "revision("];
        if operand.starts_with('"') || !signs.iter().any(|sign| operand.contains(sign)) {
            return None;
        }
        Some(format!(
            "would compare {key} with all the text after the first operator\npass each comparison separately, as in \
             `--compare 'value(/a) = 1' --compare 'value(/b) = 2'`, or put the value in double quotes"
        ))
    }
}

/// The double quotes of etcdctl are optional.
fn unquote(text: &str) -> Option<String> {
    let text = text.trim();
    if text.starts_with(['"', '\'']) { serde_json::from_str(text).ok() } else { Some(text.to_owned()) }
}

impl ComparisonFields {
    pub(super) fn to_comparisons(&self) -> Result<Vec<KeyComparison>> {
        let compare = |field| KeyComparison { key: self.key.0.clone(), operator: self.op, field };

        // In a whole row of `get`, the mod_revision stands for all other fields.
        if let (Some(revision), Some(_), Some(_)) = (self.mod_revision, self.create_revision, self.version) {
            return Ok(vec![compare(ComparedField::ModRevision(revision))]);
        }

        let fields = [
            self.value.clone().map(|value| ComparedField::Value(value.0)),
            self.mod_revision.map(ComparedField::ModRevision),
            self.create_revision.map(ComparedField::CreateRevision),
            self.version.map(ComparedField::Version),
        ];
        let comparisons: Vec<_> = fields.into_iter().flatten().map(compare).collect();

        if self.key.0.is_empty() || comparisons.is_empty() || self.size.is_some() || self.lease.is_some() {
            let help =
                "pass a key with its value, mod_revision, create_revision or version; a missing key has version 0";
            return Err(BadArgument::invalid("compare", "has an item that cannot be compared", help).into());
        }
        Ok(comparisons)
    }
}

/// The other fields of a row of `get` are accepted, and have no effect.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PutFields {
    pub(super) key: KeyBytes,
    pub(super) value: KeyBytes,
    pub(super) lease: Option<LeaseId>,
    #[serde(rename = "size")]
    _size: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
    #[serde(rename = "mod_revision")]
    _mod_revision: Option<IgnoredAny>,
    #[serde(rename = "create_revision")]
    _create_revision: Option<IgnoredAny>,
}

impl ClauseFields for PutFields {
    const FORM: &'static str = "write KEY=VALUE, or a record with key and value";

    fn parse_text(text: &str) -> Option<Record> {
        let (key, value) = text.split_once('=')?;
        Some(Record::from_iter([("key", Value::from(key)), ("value", Value::from(value))]))
    }

    fn find_misreading(&self, text: &str) -> Option<String> {
        let (key, _) = text.split_once('=')?;
        if key.trim() == key {
            return None;
        }
        Some(format!(
            "has the key \"{}\", which begins or ends with a space\nwrite KEY=VALUE without spaces; for such a key, \
             pass a record with key and value",
            escape_word(key)
        ))
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::args::from_value;
    use rstest::rstest;

    use super::*;

    fn parse(text: &str) -> Result<Vec<KeyComparison>> {
        from_value::<TxnClause<ComparisonFields>>(text.into())?.fields.to_comparisons()
    }

    #[rstest]
    #[case(r#"value("/a") = " x,\n""#, ComparisonOperator::Equal, ComparedField::Value(b" x,\n".into()))]
    #[case("value(/a)!=f(x) = 1", ComparisonOperator::NotEqual, ComparedField::Value(b"f(x) = 1".into()))]
    #[case(r#"value(/a) = "a && b""#, ComparisonOperator::Equal, ComparedField::Value(b"a && b".into()))]
    #[case(r#"mod("/a") > "7""#, ComparisonOperator::Greater, ComparedField::ModRevision(7))]
    #[case("create(/a) == 0", ComparisonOperator::Equal, ComparedField::CreateRevision(0))]
    #[case(r#"{"key":"/a","op":"<","version":3}"#, ComparisonOperator::Less, ComparedField::Version(3))]
    fn comparison_is_read(#[case] text: &str, #[case] operator: ComparisonOperator, #[case] field: ComparedField) {
        assert_eq!(parse(text).unwrap(), [KeyComparison { key: b"/a".into(), operator, field }]);
    }

    #[rstest]
    #[case("value(/a) >= 1")]
    #[case("value('/a') = 1")]
    #[case("value(/a) != 1 && value(/b) = 9")]
    #[case("value(/a) != 1 and ver(/b) = 9")]
    #[case("value(/a) != ")]
    #[case("mod(/a) = x")]
    #[case("mod() = 1")]
    #[case(r#"{"key":"/a","mod_revision":null}"#)]
    #[case(r#"{"key":"/a","value":"1","operator":"!="}"#)]
    #[case(r#"{"key":"/a","value":"1","lease":"7"}"#)]
    fn doubtful_comparison_is_refused(#[case] text: &str) {
        assert_eq!(parse(text).unwrap_err().code(), "invalid_argument");
    }
}
