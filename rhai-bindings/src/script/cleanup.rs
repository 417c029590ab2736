//! The function `defer`, whose closures run when the script has ended, however it has.

use std::sync::Arc;

use parking_lot::Mutex;
use rhai::{Dynamic, Engine, FnPtr, FuncRegistration, NativeCallContext};

use crate::script::error::EngineResult;
use crate::script::stream::{FinishedEngine, keep_closure};

type DeferredCall = Box<dyn Fn() -> EngineResult<Dynamic> + Send + Sync>;

/// The closures that have not run yet.
#[derive(Default)]
pub(super) struct DeferredCalls(Mutex<Vec<DeferredCall>>);

impl DeferredCalls {
    pub(super) fn register(self: &Arc<Self>, engine: &mut Engine, finished: &FinishedEngine) {
        let calls = Arc::clone(self);
        let finished = Arc::clone(finished);

        FuncRegistration::new("defer")
            .with_params_info(["cleanup: closure", "()"])
            .with_comments([
                "/// Calls a closure when the script ends: at its end, or after an error, `exit`, Ctrl-C or SIGTERM. The last closure\n\
                 /// runs first, and one that fails does not stop the others. A second Ctrl-C skips them.\n///\n\
                 /// # Example\n/// ```rhai\n/// defer(|| print(\"this is printed last\"));\n/// ```",
            ])
            .with_volatility(true)
            .register_into_engine(engine, move |ctx: NativeCallContext<'_>, cleanup: FnPtr| {
                let call = keep_closure(&finished, &ctx, cleanup);
                calls.0.lock().push(Box::new(move || call(Vec::new())));
            });
    }

    /// Takes the closure that was deferred last.
    pub(super) fn pop(&self) -> Option<DeferredCall> {
        self.0.lock().pop()
    }
}
