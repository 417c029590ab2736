//! Functions that reduce an array or a stream: `last`, `sum`, `min`, `max` and `group_by`.

use std::any::TypeId;
use std::cmp::Ordering;
use std::mem::discriminant;
use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use rhai::{
    Array, Dynamic, Engine, FnPtr, FuncRegistration, ImmutableString, Map, Module, NativeCallContext, RhaiFunc,
};

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::quantities::NumberUnit;
use crate::script::session::ScriptSession;
use crate::script::stream::Rows;
use crate::script::tables::{SortKey, check_column, read_cell};

/// Adds an item, and the value that the column or the closure gives for it, to the result so far.
type FoldFn = fn(&mut Dynamic, Dynamic, Dynamic) -> Result<(), BadArgument>;

/// The name, the result for no items, the type of the result, the help, and whether a column or a closure is needed, or possible.
type Aggregate = (&'static str, fn() -> Dynamic, &'static str, &'static str, &'static [bool], FoldFn);

const AGGREGATES: [Aggregate; 5] = [
    (
        "last",
        || Dynamic::UNIT,
        "any",
        "/// Returns the last item of an array or a stream; `()` if there is none.",
        &[false],
        |last, item, _| {
            *last = item;
            Ok(())
        },
    ),
    (
        "sum",
        || 0_i64.into(),
        "any",
        "/// Adds up numbers, a column, or the results of a closure. `()` counts as 0, and sizes and durations keep their unit.\n///\n\
         /// # Example\n/// ```rhai\n/// format_size(etcd.status().sum(\"db_size\"))\n/// ```",
        &[false, true],
        |sum, _, value| add_number(sum, &value),
    ),
    (
        "min",
        || Dynamic::UNIT,
        "any",
        "/// Returns the smallest item, value of a column, or result of a closure. `()` is skipped, and is the result if nothing is left.\n///\n\
         /// # Example\n/// ```rhai\n/// etcd.status().min(\"raft_index\")\n/// ```",
        &[false, true],
        |smallest, _, value| keep_extreme(smallest, value, Ordering::Less),
    ),
    (
        "max",
        || Dynamic::UNIT,
        "any",
        "/// Returns the largest item, value of a column, or result of a closure. `()` is skipped, and is the result if nothing is left.\n///\n\
         /// # Example\n/// ```rhai\n/// etcd.status().max(\"db_size\")\n/// ```",
        &[false, true],
        |largest, _, value| keep_extreme(largest, value, Ordering::Greater),
    ),
    (
        "group_by",
        || Map::new().into(),
        "map",
        "/// Returns a map from each value of a column, or result of a closure, to an array of its rows.\n///\n\
         /// # Example\n/// ```rhai\n/// etcd.status().group_by(\"version\").keys()\n/// ```",
        &[true],
        |groups, item, value| {
            let Some(mut groups) = groups.write_lock::<Map>() else { return Ok(()) };
            let group = groups.entry(value.to_string().into()).or_insert_with(|| Array::new().into());
            if let Some(mut group) = group.write_lock::<Array>() {
                group.push(item);
            }
            Ok(())
        },
    ),
];

#[expect(clippy::cast_precision_loss, reason = "a sum with a float is a float")]
fn add_number(sum: &mut Dynamic, value: &Dynamic) -> Result<(), BadArgument> {
    let to_float = |it: &Dynamic| it.as_float().or(it.as_int().map(|number| number as f64));
    let refuse = |problem: String| {
        BadArgument::invalid("rows", problem, "pass numbers; convert a string with to_int or to_float")
    };
    *sum = match (sum.as_int(), value.as_int(), to_float(sum), to_float(value)) {
        _ if value.is_unit() => return Ok(()),
        (Ok(old), Ok(new), ..) => {
            let total =
                old.checked_add(new).ok_or_else(|| refuse("has a sum that does not fit in an integer".to_owned()))?;
            NumberUnit::of(sum).or(NumberUnit::of(value)).map_or(total.into(), |unit| unit.to_number(total))
        }
        (.., Ok(old), Ok(new)) => (old + new).into(),
        _ => return Err(refuse(format!("has a value of type {}", value.type_name()))),
    };
    Ok(())
}

/// Replaces the value so far by one that is on the wanted side of it.
fn keep_extreme(extreme: &mut Dynamic, value: Dynamic, wanted: Ordering) -> Result<(), BadArgument> {
    if value.is_unit() || value.as_float().is_ok_and(f64::is_nan) {
        return Ok(());
    }

    let new = SortKey::new(&value);
    let old = SortKey::new(extreme);
    let has_order = value.is_int() || value.is_float() || value.is_string();
    if !has_order || !extreme.is_unit() && discriminant(&new) != discriminant(&old) {
        let help = "pass only numbers, only times or only strings; for rows, name a column: rows.max(\"db_size\")";
        return Err(BadArgument::invalid("rows", "has values that cannot be compared", help));
    }

    if extreme.is_unit() || new.partial_cmp(&old) == Some(wanted) {
        *extreme = value;
    }
    Ok(())
}

fn fold_items(
    ctx: &NativeCallContext<'_>,
    session: &ScriptSession,
    (mut result, fold): (Dynamic, FoldFn),
    (rows, key): (Dynamic, Dynamic),
) -> EngineResult<Dynamic> {
    let fail = |bad: BadArgument| to_engine_error(bad.into(), session, Some(ctx));
    let closure = key.clone().try_cast::<FnPtr>();
    let column = key.into_immutable_string().ok();
    let check = |rows: &[Dynamic]| column.iter().try_for_each(|column| check_column(rows, column)).map_err(fail);
    let items: Box<dyn Iterator<Item = EngineResult<Dynamic>>> = match rows.try_cast_result::<Rows>() {
        Ok(stream) => {
            Box::new(stream.into_iter().map(|row| row.and_then(|row| check(std::slice::from_ref(&row)).map(|()| row))))
        }
        Err(array) => {
            let items = array.try_cast::<Array>().unwrap_or_default();
            check(&items)?;
            Box::new(items.into_iter().map(Ok))
        }
    };
    for item in items {
        let item = item?;
        let value = match (&closure, &column) {
            (Some(closure), _) => closure.call_within_context(ctx, (item.clone(),))?,
            (_, Some(column)) => read_cell(&item, column),
            _ => item.clone(),
        };
        fold(&mut result, item, value).map_err(fail)?;
    }
    Ok(result)
}

/// Registers the functions.
pub fn register_aggregates(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let mut module = Module::new();
    let keys = [
        None,
        Some(("column: string", TypeId::of::<ImmutableString>())),
        Some(("value: closure", TypeId::of::<FnPtr>())),
    ];
    for (name, start, result, help, has_key, fold) in AGGREGATES {
        for rows in [("rows: array", TypeId::of::<Array>()), ("rows: Rows", TypeId::of::<Rows>())] {
            for key in keys.into_iter().filter(|key| has_key.contains(&key.is_some())) {
                let session = Arc::clone(session);
                let call = move |ctx: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| {
                    let (Some(ctx), Some(rows)) = (ctx, args.first()) else { return Ok(Dynamic::UNIT) };
                    if let Some(items) = rows.read_lock::<Array>().filter(|_| name == "last") {
                        return Ok(items.last().cloned().unwrap_or_default());
                    }
                    let key = args.get(1).map_or(Dynamic::UNIT, |key| key.flatten_clone());
                    fold_items(&ctx, &session, (start(), fold), (rows.flatten_clone(), key))
                };
                let call =
                    RhaiFunc::Method { func: Arc::new(call), has_context: true, is_pure: true, is_volatile: true };
                let (names, types): (Vec<_>, Vec<_>) = [rows].into_iter().chain(key).unzip();
                FuncRegistration::new(name)
                    .in_global_namespace()
                    .with_params_info(names.into_iter().chain([result]))
                    .with_comments([help])
                    .set_into_module_raw(&mut module, types, call);
            }
        }
    }
    engine.register_global_module(module.into());
}
