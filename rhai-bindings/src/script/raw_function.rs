//! Functions that read their arguments themselves, because their number or types are known only at run time.

use std::sync::Arc;

use rhai::{Dynamic, EvalAltResult, NativeCallContext, RhaiFunc};

/// Returns a function that gets the context of its call, and that the optimizer never evaluates in advance.
pub(super) fn build_raw_function<F>(call: F) -> RhaiFunc
where
    F: Fn(Option<NativeCallContext<'_>>, &mut [&mut Dynamic]) -> Result<Dynamic, Box<EvalAltResult>>,
    F: Send + Sync + 'static,
{
    // "Pure" in Rhai means that the receiver is not changed. So a constant works too.
    RhaiFunc::Method { func: Arc::new(call), has_context: true, is_pure: true, const_compat: false, is_volatile: true }
}
