//! The result of a program or a webhook that a dry run has skipped. Reading what only the real run knows is an error,
//! because any invented value could send the script down the wrong path.

use std::sync::Arc;

use etcdsh_core::error::ErrorInfo;
use etcdsh_core::frontend::script_dry_run::ResultSkipped;
use etcdsh_core::value::Value;
use rhai::{Dynamic, Engine, EvalAltResult, ImmutableString, NativeCallContext};

use crate::script::error::{EngineResult, fault_to_engine_error};
use crate::script::session::ScriptSession;
use crate::script::value::to_dynamic;

#[derive(Debug, Clone)]
pub(super) struct SkippedResult {
    /// The report of an operation, or null for `run` and `webhook`, which have none.
    pub(super) report: Value,
    /// The fields of that report which only the real run knows.
    pub(super) unknown: &'static [&'static str],
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the dry run has skipped this call, so it has no result")]
#[info(code = "missing_dry_run")]
#[help("if the call only reads, pass #{{ dry_run: false }} to it; otherwise use its result only in a real run")]
struct CallSkipped;

impl SkippedResult {
    pub(super) fn register(engine: &mut Engine, session: &Arc<ScriptSession>) {
        let session = Arc::clone(session);
        let read =
            move |ctx: NativeCallContext<'_>, result: &mut Self, name: ImmutableString| -> EngineResult<Dynamic> {
                let Some(report) = result.report.as_record() else {
                    return Err(fault_to_engine_error(CallSkipped, &session, &ctx));
                };
                if result.unknown.contains(&name.as_str()) {
                    return Err(fault_to_engine_error(ResultSkipped(name.into()), &session, &ctx));
                }

                let field = report.get(&name).cloned().map(to_dynamic);
                field.ok_or_else(|| EvalAltResult::ErrorPropertyNotFound(name.into(), ctx.call_position()).into())
            };

        // Rhai also calls the indexer for a property that has no getter. Other uses show the name of the type.
        engine.register_fn("index$get$", read);
        engine.register_type_with_name::<Self>("result that the dry run has skipped");
    }
}
