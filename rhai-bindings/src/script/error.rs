//! Converts errors of core into maps that scripts can catch. They have the form of Rhai's own error maps.

use etcdsh_core::Error;
use etcdsh_core::codes;
use etcdsh_core::error::ErrorInfo;
use rhai::{Dynamic, EvalAltResult, Map, NativeCallContext, Position};

use crate::render::language::CommandLanguage;
use crate::script::session::ScriptSession;
use crate::script::stop_reason::StopReason;
use crate::script::value::to_dynamic;

/// Value of `error` in these maps. In Rhai's own maps, it is the name of the error, such as `ErrorVariableNotFound`.
pub const ETCD_ERROR: &str = "EtcdError";

/// Result of an engine function.
pub type EngineResult<T> = Result<T, Box<EvalAltResult>>;

/// Converts an error of core into an engine error. An error thrown by a closure is returned unchanged. If it
/// interrupted a change, the state of the change is added.
pub fn to_engine_error(
    error: Error,
    session: &ScriptSession,
    ctx: Option<&NativeCallContext<'_>>,
) -> Box<EvalAltResult> {
    let (native, error) = error.split_native::<Box<EvalAltResult>>();
    if let Some(own) = native {
        let has_state = error.partial_report().is_some() || error.has_situation();
        if !has_state || StopReason::find_in_error(&own).is_some() {
            return own;
        }
        return with_change_report(&own, &error, to_error_map(&error, ctx));
    }

    if error.code() == codes::INTERRUPTED && session.interrupt.is_cancelled() {
        let has_report = error.partial_report().is_some() || error.outcome_text().is_some() || error.has_situation();
        return StopReason::Interrupted(has_report.then(|| to_error_map(&error, ctx))).into_error();
    }

    Box::new(EvalAltResult::ErrorRuntime(Dynamic::from_map(to_error_map(&error, ctx)), Position::NONE))
}

/// Adds the state of the interrupted change to an error thrown by a closure.
fn with_change_report(own: &EvalAltResult, error: &Error, mut report: Map) -> Box<EvalAltResult> {
    let thrown = match own.unwrap_inner() {
        EvalAltResult::ErrorRuntime(thrown, _) => thrown.clone(),
        other => other.to_string().into(),
    };

    let map = match thrown.clone().try_cast::<Map>() {
        Some(mut map) => {
            if error.has_situation()
                && let Some(message) = map.get_mut("message")
            {
                *message = error.prefix_situation(&message.to_string()).into();
            }
            for (name, value) in report {
                map.entry(name).or_insert(value);
            }
            map
        }
        None => {
            report.insert("thrown".into(), thrown);
            report
        }
    };

    Box::new(EvalAltResult::ErrorRuntime(Dynamic::from_map(map), Position::NONE))
}

/// Converts an error of these bindings into an engine error.
pub fn fault_to_engine_error(
    problem: impl ErrorInfo,
    session: &ScriptSession,
    ctx: &NativeCallContext<'_>,
) -> Box<EvalAltResult> {
    to_engine_error(problem.into(), session, Some(ctx))
}

/// Converts an error into a map. The map contains the position, because `throw;` in a script replaces that of the
/// engine.
fn to_error_map(error: &Error, ctx: Option<&NativeCallContext<'_>>) -> Map {
    let mut map = describe_error(error, &|text| CommandLanguage::Rhai.translate(text));

    if let Some(ctx) = ctx
        && let Some(line) = ctx.call_position().line()
        && let Some(column) = ctx.call_position().position()
    {
        map.insert("line".into(), to_int(line));
        map.insert("position".into(), to_int(column));
        if let Some(source) = ctx.call_source() {
            map.insert("source".into(), source.into());
        }
    }
    map
}

/// Converts an error into a map, without a position.
pub fn describe_error(error: &Error, translate: &dyn Fn(&str) -> String) -> Map {
    let optional = |text: Option<String>| text.map_or(Dynamic::UNIT, Dynamic::from);
    let message = |text: String| translate(&text);

    let mut map = Map::new();
    let mut set = |name: &str, value: Dynamic| drop(map.insert(name.into(), value));
    set("error", ETCD_ERROR.into());
    set("code", error.code().into());
    set("message", message(error.to_string()).into());
    set("member", optional(error.member()));
    set("endpoint", optional(error.endpoint()));
    set("sent", error.send_state().map_or(Dynamic::UNIT, |sent| sent.as_str().into()));
    set("outcome", optional(error.outcome_text().map(message)));
    set("retryable", error.is_retryable().into());
    set("hint", optional(error.help().map(message)));
    set("argument", optional(error.argument_name().map(str::to_owned)));
    set("causes", Dynamic::from_array(error.cause_messages().into_iter().map(message).map(Dynamic::from).collect()));
    if let Some(report) = error.partial_report() {
        set("report", to_dynamic(report));
    }
    map
}

fn to_int(number: usize) -> Dynamic {
    i64::try_from(number).unwrap_or(i64::MAX).into()
}
