//! The JSON form of values, which all output formats for programs share.

use etcdsh_core::units::format_rfc3339;
use etcdsh_core::value::Value;
use serde::ser::{Serialize, Serializer};

use crate::render::language::CommandLanguage;

/// Serializes a value of core as JSON: sizes as bytes, durations as nanoseconds, and times as RFC 3339 text, as scripts
/// see them.
pub struct SerializedValue<'a>(pub &'a Value, pub CommandLanguage);

impl Serialize for SerializedValue<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> std::result::Result<S::Ok, S::Error> {
        match self.0 {
            Value::Null | Value::Closure(_) => to.serialize_unit(),
            Value::Bool(flag) => to.serialize_bool(*flag),
            Value::Int(number) | Value::Size(number) | Value::Elapsed(number) => to.serialize_i64(*number),
            // Go writes a whole number beyond 64 bits in digits, up to 21 of them.
            Value::Float(number) => {
                if (9e18..1e21).contains(&number.abs())
                    && let Ok(digits) = number.to_string().parse()
                {
                    to.serialize_i128(digits)
                } else {
                    to.serialize_f64(*number)
                }
            }
            Value::Text(text) => to.serialize_str(text),
            Value::Message(text) => to.serialize_str(&self.1.translate(text)),
            Value::Time(nanoseconds) => to.serialize_str(&format_rfc3339(*nanoseconds)),
            Value::Blob(bytes) => to.collect_seq(bytes),
            Value::List(items) => to.collect_seq(items.iter().map(|item| SerializedValue(item, self.1))),
            Value::Record(fields) => {
                to.collect_map(fields.iter().map(|(name, value)| (name, SerializedValue(value, self.1))))
            }
        }
    }
}
