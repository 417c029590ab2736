//! Converts values between core and Nushell.

use etcdsh_core::args::{BadArgument, CLOSURE_RESULT};
use etcdsh_core::error::{Error, Result};
use etcdsh_core::value::{Record, Value};
use nu_protocol::engine::Closure;
use nu_protocol::{IntoSpanned, Span, Spanned, Value as NuValue};

use crate::syntax::translate_text;
use crate::wire::open_value;

/// Converts a value of core into a Nushell value.
pub fn to_nu(value: Value, span: Span) -> NuValue {
    match value {
        // Core never returns a callback.
        Value::Null | Value::Closure(_) => NuValue::nothing(span),
        Value::Bool(flag) => NuValue::bool(flag, span),
        Value::Int(number) => NuValue::int(number, span),
        Value::Float(number) => NuValue::float(number, span),
        Value::Text(text) => NuValue::string(text, span),
        Value::Message(text) => NuValue::string(translate_text(&text), span),
        Value::Blob(bytes) => NuValue::binary(bytes, span),
        Value::Size(bytes) => NuValue::filesize(bytes, span),
        Value::Elapsed(nanoseconds) => NuValue::duration(nanoseconds, span),
        Value::Time(nanoseconds) => {
            NuValue::date(chrono::DateTime::from_timestamp_nanos(nanoseconds).fixed_offset(), span)
        }
        Value::List(items) => NuValue::list(items.into_iter().map(|item| to_nu(item, span)).collect(), span),
        Value::Record(fields) => {
            let fields = fields.into_iter().map(|(name, value)| (name.into_owned(), to_nu(value, span)));
            NuValue::record(fields.collect(), span)
        }
    }
}

/// Converts Nushell values into values of core, and collects their closures.
#[derive(Default)]
pub struct NuValueReader {
    /// Collected closures, indexed by `Value::Closure`.
    pub closures: Vec<Spanned<Closure>>,
    /// Name of the value in error messages, if it is not an argument.
    value_name: Option<&'static str>,
}

impl NuValueReader {
    /// Converts one value.
    ///
    /// # Errors
    /// The type is unsupported, or the value is a Nushell error.
    pub fn read_value(&mut self, value: NuValue) -> Result<Value> {
        let span = value.span();
        Ok(match open_value(value) {
            NuValue::Nothing { .. } => Value::Null,
            NuValue::Bool { val, .. } => Value::Bool(val),
            NuValue::Int { val, .. } => Value::Int(val),
            NuValue::Float { val, .. } => Value::Float(val),
            NuValue::String { val, .. } | NuValue::Glob { val, .. } => Value::Text(val),
            NuValue::Binary { val, .. } => Value::Blob(val.into_owned()),
            NuValue::Filesize { val, .. } => Value::Size(val.get()),
            NuValue::Duration { val, .. } => Value::Elapsed(val),
            NuValue::Date { val, .. } => Value::Time(
                val.timestamp_nanos_opt()
                    .ok_or_else(|| unsupported_type(self.value_name, "a date outside the supported range"))?,
            ),
            NuValue::List { vals, .. } => {
                Value::List(vals.into_iter().map(|item| self.read_value(item)).collect::<Result<_>>()?)
            }
            NuValue::Record { val, .. } => Value::Record(self.read_record(val.into_owned())?),
            NuValue::Closure { val, .. } => {
                self.closures.push((*val).into_spanned(span));
                Value::Closure(self.closures.len() - 1)
            }
            NuValue::Error { error, .. } => return Err(Error::from_closure(error.to_string(), *error)),
            other => return Err(unsupported_type(self.value_name, &other.get_type().to_string())),
        })
    }

    /// Converts the result of a closure.
    ///
    /// # Errors
    /// The type is unsupported.
    pub fn read_result(mut self, value: NuValue) -> Result<Value> {
        self.value_name = Some(CLOSURE_RESULT);
        self.read_value(value)
    }

    /// Converts a record.
    ///
    /// # Errors
    /// The type of a field is unsupported.
    pub fn read_record(&mut self, record: nu_protocol::Record) -> Result<Record> {
        record.into_iter().map(|(name, value)| Ok((name, self.read_value(value)?))).collect()
    }
}

fn unsupported_type(of: Option<&str>, found: &str) -> Error {
    BadArgument::Type {
        name: of.map(str::to_owned),
        expected: "a value of a supported type".to_owned(),
        found: found.to_owned(),
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn nested() -> Value {
        let inner: Record = [("a", Value::Int(1)), ("b", Value::Null)].into_iter().collect();
        Value::List(vec![Value::Record(inner), Value::Text("é".to_owned())])
    }

    #[rstest]
    #[case(Value::Null)]
    #[case(Value::Bool(true))]
    #[case(Value::Int(i64::MIN))]
    #[case(Value::Float(0.5))]
    #[case(Value::Text("x".to_owned()))]
    #[case(Value::Blob(vec![0, 255]))]
    #[case(Value::Size(20_480))]
    #[case(Value::Elapsed(1_500_000_000))]
    #[case(Value::Time(1_700_000_000_123_456_789))]
    #[case(nested())]
    fn values_are_unchanged_after_a_round_trip(#[case] value: Value) {
        let nu = to_nu(value.clone(), Span::test_data());
        assert_eq!(NuValueReader::default().read_value(nu).unwrap(), value);
    }

    #[test]
    fn only_messages_have_commands_in_nushell_syntax() {
        let text = "see `health`".to_owned();
        let converted = [Value::Text(text.clone()), Value::Message(text.clone())].map(|v| to_nu(v, Span::test_data()));
        assert_eq!(converted, [NuValue::test_string(text), NuValue::test_string("see `etcd health`")]);
    }

    #[test]
    fn closures_are_numbered() {
        let closure = || NuValue::test_closure(Closure { block_id: nu_protocol::BlockId::new(7), captures: vec![] });
        let mut reader = NuValueReader::default();
        assert_eq!(reader.read_value(closure()).unwrap(), Value::Closure(0));
        assert_eq!(reader.read_value(closure()).unwrap(), Value::Closure(1));
        assert_eq!(reader.closures.len(), 2);
    }

    #[test]
    fn unsupported_types_are_refused() {
        let error = NuValueReader::default()
            .read_value(NuValue::test_cell_path(nu_protocol::ast::CellPath { members: vec![] }));
        let error = error.unwrap_err();
        assert_eq!(error.code(), "invalid_argument");
        assert!(error.to_string().contains("cell-path"), "{error}");
    }

    #[test]
    fn nushell_errors_are_unchanged() {
        let native = nu_protocol::ShellError::NushellFailed { msg: "boom".to_owned() };
        let error = NuValueReader::default().read_value(NuValue::error(native.clone(), Span::test_data())).unwrap_err();
        assert_eq!(error.split_native::<nu_protocol::ShellError>().0.unwrap(), native);
    }
}
