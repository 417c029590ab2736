//! The array functions that compare items with a closure. Rhai's own ignore its errors, and leave the items as they
//! are.

use rhai::{Array, Dynamic, Engine, FnPtr, FuncRegistration, NativeCallContext};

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
            if !is_before(&order)? {
                break;
            }
            sorted.extend(later.next());
        }
        sorted.push(item);
    }

    sorted.extend(later);
    Ok(sorted)
}

/// Reads the answer of a sort's closure: whether its first argument comes first.
fn is_before(order: &Dynamic) -> EngineResult<bool> {
    if let Ok(answer) = order.as_bool() {
        Ok(answer)
    } else if let Ok(number) = order.as_int() {
        Ok(number < 0)
    } else if let Ok(number) = order.as_float() {
        Ok(number < 0.0)
    } else if order.is_unit() {
        // A closure may return nothing for equal items.
        Ok(false)
    } else {
        Err("the closure of a sort must return a number or a bool".into())
    }
}

fn remove_repeats(ctx: NativeCallContext<'_>, items: &mut Array, comparer: FnPtr) -> EngineResult<()> {
    let mut kept = Array::new();
    for item in items.iter() {
        let is_repeat = match kept.last() {
            Some(last) => comparer.call_raw(&ctx, None, [last.clone(), item.clone()])?.as_bool() == Ok(true),
            None => false,
        };
        if !is_repeat {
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
        let sort = |ctx: NativeCallContext<'_>, items: &mut Array, comparer: FnPtr| -> EngineResult<()> {
            *items = sort_items(&ctx, items.clone(), &comparer)?;
            Ok(())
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
