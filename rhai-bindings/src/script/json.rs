//! Conversions from and to text: `parse_json`, `to_json` and `to_csv`. Rhai's own `parse_json` reads large integers as
//! floats, and a rounded ID could name another member.

use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use etcdsh_core::output::display::TextLayout;
use etcdsh_core::value::Value as CoreValue;
use rhai::{Dynamic, Engine, FuncRegistration, Map, NativeCallContext};
use serde_json::Value;

use crate::render::json_value::SerializedValue;
use crate::render::language::CommandLanguage;
use crate::render::result_output::{OutputFormat, ResultData, ResultWriter};
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::ScriptSession;
use crate::script::stream::Rows;
use crate::script::tables::collect_rows;
use crate::script::value::from_dynamic;

/// Converts a value for output. A stream is read to its end.
fn read_value(value: Dynamic) -> EngineResult<CoreValue> {
    Ok(from_dynamic(&if value.is::<Rows>() { collect_rows(value)?.into() } else { value }))
}

fn format_json(value: Dynamic) -> EngineResult<String> {
    let text = serde_json::to_string(&SerializedValue(&read_value(value)?, CommandLanguage::Rhai));
    text.map_err(|error| error.to_string().into())
}

fn format_csv(value: Dynamic) -> EngineResult<String> {
    let layout = TextLayout::PLAIN;
    let writer = ResultWriter { format: OutputFormat::Csv, layout, columns: None, language: CommandLanguage::Rhai };

    let mut text = Vec::new();
    writer
        .write::<()>(&mut text, ResultData::Value(read_value(value)?))
        .map_err(|_| "the value cannot be written as CSV")?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Registers the functions.
pub fn register_conversions(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let describe = |name: &str, format: &str| {
        FuncRegistration::new(name).with_params_info(["value: any", "string"]).with_volatility(true).with_comments([format!(
            "/// Returns a value or a stream as a string, like `-o {format}`.\n///\n/// # Example\n/// ```rhai\n/// etcd.health().{name}()\n/// ```"
        )])
    };

    describe("to_csv", "csv").register_into_engine(engine, format_csv);
    describe("to_json", "json").register_into_engine(engine, format_json);
    // Rhai has its own for maps, which writes some characters in a way that is not JSON.
    describe("to_json", "json").register_into_engine(engine, |map: Map| format_json(map.into()));

    let session = Arc::clone(session);
    FuncRegistration::new("parse_json")
        .with_params_info(["json: string", "any"])
        .with_comments([
            "/// Parses JSON. An integer that does not fit in 64 signed bits, such as an ID in etcd's JSON, becomes a string.\n///\n\
             /// # Example\n/// ```rhai\n/// parse_json(\"{ \\\"members\\\": [\\\"infra1\\\"] }\").members\n/// ```",
        ])
        .register_into_engine(engine, move |ctx: NativeCallContext<'_>, json: &str| -> EngineResult<Dynamic> {
            serde_json::from_str(json).map(json_to_dynamic).map_err(|error| {
                let bad = BadArgument::invalid("json", format!("is not valid JSON: {error}"), "pass one complete JSON document");
                to_engine_error(bad.into(), &session, Some(&ctx))
            })
        });
}

fn json_to_dynamic(json: Value) -> Dynamic {
    match json {
        Value::Null => Dynamic::UNIT,
        Value::Bool(flag) => flag.into(),
        Value::Number(number) => match (number.as_i64(), number.as_u64(), number.as_f64()) {
            (Some(whole), ..) => whole.into(),
            (None, Some(large), _) => large.to_string().into(),
            (None, None, Some(float)) => float.into(),
            (None, None, None) => number.to_string().into(),
        },
        Value::String(text) => text.into(),
        Value::Array(items) => Dynamic::from_array(items.into_iter().map(json_to_dynamic).collect()),
        Value::Object(fields) => {
            Dynamic::from_map(fields.into_iter().map(|(name, value)| (name.into(), json_to_dynamic(value))).collect())
        }
    }
}
