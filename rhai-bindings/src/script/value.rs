//! Converts values between core and Rhai.

use etcdsh_core::args::BadArgument;
use etcdsh_core::output::display::find_columns;
use etcdsh_core::units::format_rfc3339;
use etcdsh_core::value::{Record, Value};
use etcdsh_core::{Error, Result};
use rhai::{Array, Blob, Dynamic, FLOAT, FnPtr, INT, ImmutableString, Map};

use crate::render::rhai_syntax::translate_text;
use crate::script::cluster::Cluster;
use crate::script::options::is_unset_option;
use crate::script::quantities::NumberUnit;
use crate::script::skipped::SkippedResult;
use crate::script::stream::Rows;
use crate::script::tables::ColumnChoice;

/// Converts a value of core. Sizes become bytes, durations become nanoseconds, and times become RFC 3339 text.
pub fn to_dynamic(value: Value) -> Dynamic {
    match value {
        // Core never returns a callback.
        Value::Null | Value::Closure(_) => Dynamic::UNIT,
        Value::Bool(flag) => flag.into(),
        Value::Int(number) => number.into(),
        Value::Size(number) => NumberUnit::Bytes.to_number(number),
        Value::Elapsed(number) => NumberUnit::Nanoseconds.to_number(number),
        Value::Float(number) => number.into(),
        Value::Text(text) => text.into(),
        Value::Message(text) => translate_text(&text).into(),
        Value::Time(nanoseconds) => format_rfc3339(nanoseconds).into(),
        Value::Blob(bytes) => Dynamic::from_blob(bytes),
        Value::List(items) => Dynamic::from_array(items.into_iter().map(to_dynamic).collect()),
        Value::Record(fields) => Dynamic::from_map(to_map(fields)),
    }
}

/// Converts a record into a map. Rhai maps are sorted by key.
pub fn to_map(fields: Record) -> Map {
    fields.into_iter().map(|(name, value)| (name.as_ref().into(), to_dynamic(value))).collect()
}

/// Converts a value of a script for output. Fields get the column order of the catalogue. A value that is not data
/// becomes its description.
pub fn from_dynamic(value: &Dynamic) -> Value {
    convert_dynamic(value, false)
}

/// Converts a value like [`from_dynamic`], but sizes and durations keep their units.
pub fn from_dynamic_with_units(value: &Dynamic) -> Value {
    convert_dynamic(value, true)
}

fn convert_dynamic(value: &Dynamic, with_units: bool) -> Value {
    if value.is_unit() {
        Value::Null
    } else if let Some(skipped) = value.read_lock::<SkippedResult>() {
        convert_dynamic(&to_dynamic(skipped.report.clone()), with_units)
    } else if let Ok(flag) = value.as_bool() {
        Value::Bool(flag)
    } else if let Ok(number) = value.as_int() {
        match NumberUnit::of(value) {
            Some(unit) if with_units => unit.to_value(number),
            _ => Value::Int(number),
        }
    } else if let Ok(number) = value.as_float() {
        Value::Float(number)
    } else if let Some(text) = value.read_lock::<ImmutableString>() {
        Value::Text(text.to_string())
    } else if let Some(items) = value.read_lock::<Array>() {
        Value::List(items.iter().map(|item| convert_dynamic(item, with_units)).collect())
    } else if let Some(bytes) = value.read_lock::<Blob>() {
        Value::Blob(bytes.clone())
    } else if let Some(map) = value.read_lock::<Map>() {
        let chosen = ColumnChoice::find_order(value);
        let with_units = with_units || chosen.is_some();
        let mut fields: Record =
            map.iter().map(|(name, value)| (name.to_string(), convert_dynamic(value, with_units))).collect();

        let names: Vec<String> = match chosen {
            Some(names) => names.iter().map(ToString::to_string).collect(),
            None => find_columns(&fields).into_iter().map(|column| column.name).collect(),
        };
        let ordered: Vec<_> =
            names.into_iter().filter_map(|name| fields.remove(&name).map(|value| (name.into(), value))).collect();
        Value::Record(ordered.into_iter().chain(fields).collect())
    } else if let Some(cluster) = value.read_lock::<Cluster>() {
        Value::Text(cluster.to_string())
    } else if value.is_fnptr() {
        Value::from("a closure")
    } else {
        Value::Text(format!("{value:?}"))
    }
}

/// Closures in the arguments of one call, indexed by `Value::Closure`.
#[derive(Default)]
pub struct ArgumentClosures(Vec<FnPtr>);

impl ArgumentClosures {
    /// Returns the closures.
    pub fn into_inner(self) -> Vec<FnPtr> {
        self.0
    }

    /// Converts an argument. A closure becomes its index.
    ///
    /// # Errors
    /// The value is neither data nor a closure.
    pub fn read_argument(&mut self, argument: &str, value: Dynamic) -> Result<Value> {
        let value = value.flatten();
        let kind = value.type_name();

        if value.is_unit() {
            Ok(Value::Null)
        } else if let Some(skipped) = value.read_lock::<SkippedResult>() {
            Ok(skipped.report.clone())
        } else if let Ok(flag) = value.as_bool() {
            Ok(Value::Bool(flag))
        } else if let Ok(number) = value.as_int() {
            // A number without a unit would be read as seconds.
            let is_duration = NumberUnit::of(&value).is_some_and(|unit| unit != NumberUnit::Bytes);
            Ok(if is_duration { Value::Elapsed(number) } else { Value::Int(number) })
        } else if let Ok(number) = value.as_float() {
            Ok(Value::Float(number))
        } else if let Ok(character) = value.as_char() {
            Ok(Value::Text(character.to_string()))
        } else if let Some(text) = value.read_lock::<ImmutableString>() {
            Ok(Value::Text(text.to_string()))
        } else if let Some(bytes) = value.read_lock::<Blob>() {
            Ok(Value::Blob(bytes.clone()))
        } else if let Some(callback) = value.read_lock::<FnPtr>() {
            self.0.push(callback.clone());
            Ok(Value::Closure(self.0.len() - 1))
        } else if let Some(rows) = value.read_lock::<Rows>().filter(|rows| !rows.is_live()).map(|rows| rows.clone()) {
            let rows = rows.into_values().collect::<Result<_, _>>();
            rows.map(Value::List).map_err(|thrown| Error::from_closure(thrown.to_string(), thrown))
        } else if value.is_array() {
            let items = value.cast::<Array>().into_iter();
            items.map(|item| self.read_argument(argument, item)).collect::<Result<_>>().map(Value::List)
        } else if value.is_map() {
            self.read_fields(value.cast::<Map>()).map(Value::Record)
        } else {
            let name = Some(argument.to_owned());
            let expected = "a data value or a closure".to_owned();
            Err(BadArgument::Type { name, expected, found: format!("a value of type {kind}") }.into())
        }
    }

    /// Converts a map of named arguments, without those that `options` has left unset.
    ///
    /// # Errors
    /// A value is neither data nor a closure.
    pub fn read_options(&mut self, mut map: Map) -> Result<Record> {
        map.retain(|_, value| !is_unset_option(value));
        self.read_fields(map)
    }

    fn read_fields(&mut self, map: Map) -> Result<Record> {
        map.into_iter()
            .map(|(name, value)| {
                let value = self.read_argument(&name, value)?;
                Ok((name.to_string(), value))
            })
            .collect()
    }
}

const _: () = {
    // The bindings rely on i64 and f64. Other features of rhai would change these types without an error.
    const fn assert_number_types(_: INT, _: FLOAT) {}
    assert_number_types(0_i64, 0_f64);
};
