//! The function `parse_json`. Rhai's own version reads large integers as floats, and a rounded id could name another
//! member.

use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use rhai::{Dynamic, Engine, FuncRegistration, NativeCallContext};
use serde_json::Value;

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::ScriptSession;

/// Registers the function.
pub fn register_parse_json(engine: &mut Engine, session: &Arc<ScriptSession>) {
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
