//! Gives whatever a script catches the fields of an error. A string stays a string, so that it can still be compared.

use std::collections::VecDeque;
use std::sync::Arc;

use etcdsh_core::error::{Error, ErrorInfo};
use parking_lot::Mutex;
use rhai::{Dynamic, Engine, EvalAltResult, Map, NativeCallContext};

use crate::script::error::{EngineResult, describe_error};

/// The number of caught values that keep their fields.
const KEPT_VALUES: usize = 64;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{0}")]
#[info(code = "thrown")]
struct ThrownValue(String);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{0}")]
#[info(code = "script_error")]
struct RhaiError(String);

fn list_fields(error: impl Into<Error>) -> Map {
    let mut fields = describe_error(&error.into(), &str::to_owned);
    fields.remove("error");
    fields
}

/// The values other than maps that were caught last, as text.
#[derive(Default)]
pub(super) struct CaughtValues(Mutex<VecDeque<String>>);

impl CaughtValues {
    /// Adds `message` and `code` to a map that lacks them, or remembers another value.
    pub(super) fn complete_value(&self, value: &mut Dynamic) {
        if let Some(mut map) = value.write_lock::<Map>() {
            if !(map.contains_key("message") && map.contains_key("code")) {
                let text = format!("the script threw {:?}", Dynamic::from_map(map.clone()));
                let is_of_rhai = map.get("error").is_some_and(|kind| kind.to_string().starts_with("Error"));
                let fields = if is_of_rhai { list_fields(RhaiError(text)) } else { list_fields(ThrownValue(text)) };
                for (name, value) in fields.into_iter().filter(|(name, _)| name == "message" || name == "code") {
                    map.entry(name).or_insert(value);
                }
            }
            return;
        }

        let text = format!("{:?}", value.flatten_clone());
        let mut kept = self.0.lock();
        if !kept.contains(&text) {
            kept.truncate(KEPT_VALUES - 1);
            kept.push_front(text);
        }
    }

    /// Registers the fields as properties of the values that were caught.
    pub(super) fn register_fields(self: &Arc<Self>, engine: &mut Engine) {
        for name in list_fields(ThrownValue(String::new())).into_keys() {
            let caught = Arc::clone(self);
            let getter = format!("get${name}");
            engine.register_fn(
                getter,
                move |ctx: NativeCallContext<'_>, value: &mut Dynamic| -> EngineResult<Dynamic> {
                    if caught.0.lock().contains(&format!("{value:?}")) {
                        return Ok(list_fields(ThrownValue(value.to_string())).remove(&name).unwrap_or_default());
                    }

                    let kind = ctx.engine().map_type_name(value.type_name());
                    let problem = format!("Unknown property '{name}' - a getter is not registered for type '{kind}'");
                    Err(EvalAltResult::ErrorDotExpr(problem, ctx.call_position()).into())
                },
            );
        }
    }
}
