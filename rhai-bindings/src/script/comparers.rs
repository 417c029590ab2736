//! The array functions that compare items with a closure. Rhai's own ignore its errors, and leave the items as they are.

use rhai::{Array, Engine, FnPtr, FuncRegistration, NativeCallContext};

use crate::script::error::EngineResult;

/// A merge sort, because that of the standard library cannot stop at an error.
fn sort_items(ctx: &NativeCallContext<'_>, mut items: Array, comparer: &FnPtr) -> EngineResult<Array> {
    if items.len() < 2 {
        return Ok(items);
    }
    let mut sorted = Array::with_capacity(items.len());
    let mut later = sort_items(ctx, items.split_off(items.len() / 2), comparer)?.into_iter().peekable();
    for item in sort_items(ctx, items, comparer)? {
        while let Some(other) = later.peek() {
            let order = comparer.call_raw(ctx, None, [other.clone(), item.clone()])?;
            let is_before = order.as_bool().or(order.as_int().map(|it| it < 0)).or(order.as_float().map(|it| it < 0.0));
            // A closure may return nothing for equal items.
            if order.is_unit() || !is_before.map_err(|_| "the closure of a sort must return a number or a bool")? {
                break;
            }
            sorted.extend(later.next());
        }
        sorted.push(item);
    }
    sorted.extend(later);
    Ok(sorted)
}

fn remove_repeats(ctx: NativeCallContext<'_>, items: &mut Array, comparer: FnPtr) -> EngineResult<()> {
    let mut kept = Array::new();
    for item in items.iter() {
        let is_same =
            kept.last().map(|last| comparer.call_raw(&ctx, None, [last.clone(), item.clone()])).transpose()?;
        if is_same.is_none_or(|is_same| is_same.as_bool() != Ok(true)) {
            kept.push(item.clone());
        }
    }
    *items = kept;
    Ok(())
}

pub(super) fn register_comparers(engine: &mut Engine) {
    const ORDER: &str = "The closure returns true or a negative number if its first argument comes first.";
    let describe = |name: &str, result: &str, help: String| {
        let params = ["items: array", "comparer: Fn", result];
        FuncRegistration::new(name).with_params_info(params).with_comments([help]).with_purity(result != "()")
    };
    // The reference shows one text for all forms of a function.
    for (name, help) in
        [("sort", format!("/// Sorts an array. {ORDER}")), ("sort_by", super::tables::SORT_HELP.to_owned())]
    {
        let sort = |ctx: NativeCallContext<'_>, items: &mut Array, comparer: FnPtr| {
            sort_items(&ctx, items.clone(), &comparer).map(|sorted| *items = sorted)
        };
        describe(name, "()", help).register_into_engine(engine, sort);
    }
    for name in ["order", "order_by"] {
        let order =
            |ctx: NativeCallContext<'_>, items: &mut Array, comparer: FnPtr| sort_items(&ctx, items.clone(), &comparer);
        describe(name, "array", format!("/// Returns a sorted copy of an array. {ORDER}"))
            .register_into_engine(engine, order);
    }
    let help = "/// Removes each item that the closure finds equal to the one before it.".to_owned();
    describe("dedup", "()", help).register_into_engine(engine, remove_repeats);
}
