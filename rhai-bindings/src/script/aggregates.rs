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
use crate::script::raw_function::build_raw_function;
use crate::script::session::ScriptSession;
use crate::script::stream::Rows;
use crate::script::tables::{SortKey, check_column, read_cell};

/// A function that folds the items into one result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Last,
    Sum,
    Min,
    Max,
    GroupBy,
}

/// A parameter as the reference shows it, and its type.
type Parameter = (&'static str, TypeId);

impl Aggregate {
    const ALL: [Aggregate; 5] = [Aggregate::Last, Aggregate::Sum, Aggregate::Min, Aggregate::Max, Aggregate::GroupBy];

    fn name(self) -> &'static str {
        match self {
            Aggregate::Last => "last",
            Aggregate::Sum => "sum",
            Aggregate::Min => "min",
            Aggregate::Max => "max",
            Aggregate::GroupBy => "group_by",
        }
    }

    fn help(self) -> &'static str {
        match self {
            Aggregate::Last => "/// Returns the last item of an array or a stream; `()` if there is none.",
            Aggregate::Sum => {
                "/// Adds up numbers, a column, or the results of a closure. `()` counts as 0, and sizes and durations \
                 keep their unit.\n///\n\
                 /// # Example\n/// ```rhai\n/// format_size(etcd.status().sum(\"db_size\"))\n/// ```"
            }
            Aggregate::Min => {
                "/// Returns the smallest item, value of a column, or result of a closure. `()` is skipped, and is the \
                 result if nothing is left.\n///\n\
                 /// # Example\n/// ```rhai\n/// etcd.status().min(\"raft_index\")\n/// ```"
            }
            Aggregate::Max => {
                "/// Returns the largest item, value of a column, or result of a closure. `()` is skipped, and is the \
                 result if nothing is left.\n///\n\
                 /// # Example\n/// ```rhai\n/// etcd.status().max(\"db_size\")\n/// ```"
            }
            Aggregate::GroupBy => {
                "/// Returns a map from each value of a column, or result of a closure, to an array of its rows.\n///\n\
                 /// # Example\n/// ```rhai\n/// etcd.status().group_by(\"version\").keys()\n/// ```"
            }
        }
    }

    /// Returns the parameters of each form of the function, all of which begin with `rows`.
    fn list_forms(self, rows: Parameter) -> Vec<Vec<Parameter>> {
        let column = ("column: string", TypeId::of::<ImmutableString>());
        let closure = ("value: closure", TypeId::of::<FnPtr>());

        match self {
            Aggregate::Last => vec![vec![rows]],
            Aggregate::GroupBy => vec![vec![rows, column], vec![rows, closure]],
            Aggregate::Sum | Aggregate::Min | Aggregate::Max => {
                vec![vec![rows], vec![rows, column], vec![rows, closure]]
            }
        }
    }

    fn result_type(self) -> &'static str {
        if self == Aggregate::GroupBy { "map" } else { "any" }
    }

    /// Returns the result for no items.
    fn empty_result(self) -> Dynamic {
        match self {
            Aggregate::Last | Aggregate::Min | Aggregate::Max => Dynamic::UNIT,
            Aggregate::Sum => 0_i64.into(),
            Aggregate::GroupBy => Map::new().into(),
        }
    }

    /// Adds an item, and the value that the column or the closure gives for it, to the result so far.
    fn add_item(self, result: &mut Dynamic, item: Dynamic, value: Dynamic) -> Result<(), BadArgument> {
        match self {
            Aggregate::Last => *result = item,
            Aggregate::Sum => add_number(result, &value)?,
            Aggregate::Min => keep_extreme(result, value, Ordering::Less)?,
            Aggregate::Max => keep_extreme(result, value, Ordering::Greater)?,
            Aggregate::GroupBy => add_to_group(result, item, &value),
        }
        Ok(())
    }
}

fn add_to_group(groups: &mut Dynamic, item: Dynamic, name: &Dynamic) {
    let Some(mut groups) = groups.write_lock::<Map>() else { return };

    let group = groups.entry(name.to_string().into()).or_insert_with(|| Array::new().into());
    if let Some(mut items) = group.write_lock::<Array>() {
        items.push(item);
    }
}

#[expect(clippy::cast_precision_loss, reason = "a sum with a float is a float")]
fn to_float(value: &Dynamic) -> Option<f64> {
    match value.as_int() {
        Ok(number) => Some(number as f64),
        Err(_) => value.as_float().ok(),
    }
}

fn add_number(sum: &mut Dynamic, value: &Dynamic) -> Result<(), BadArgument> {
    if value.is_unit() {
        return Ok(());
    }

    let refuse = |problem: String| {
        BadArgument::invalid("rows", problem, "pass numbers; convert a string with to_int or to_float")
    };

    if let Ok(old) = sum.as_int()
        && let Ok(new) = value.as_int()
    {
        let total =
            old.checked_add(new).ok_or_else(|| refuse("has a sum that does not fit in an integer".to_owned()))?;
        *sum = match NumberUnit::of(sum).or(NumberUnit::of(value)) {
            Some(unit) => unit.to_number(total),
            None => total.into(),
        };
        return Ok(());
    }

    let (Some(old), Some(new)) = (to_float(sum), to_float(value)) else {
        return Err(refuse(format!("has a value of type {}", value.type_name())));
    };
    *sum = (old + new).into();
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
    let is_other_kind = !extreme.is_unit() && discriminant(&new) != discriminant(&old);
    if !has_order || is_other_kind {
        let help = "pass only numbers, only times or only strings; for rows, name a column: rows.max(\"db_size\")";
        return Err(BadArgument::invalid("rows", "has values that cannot be compared", help));
    }

    if extreme.is_unit() || new.partial_cmp(&old) == Some(wanted) {
        *extreme = value;
    }
    Ok(())
}

/// Folds an array or a stream. `key` is the name of a column, a closure, or `()` for the items themselves.
fn fold_items(
    ctx: &NativeCallContext<'_>,
    session: &ScriptSession,
    aggregate: Aggregate,
    rows: Dynamic,
    key: Dynamic,
) -> EngineResult<Dynamic> {
    let fail = |bad: BadArgument| to_engine_error(bad.into(), session, Some(ctx));
    let closure = key.clone().try_cast::<FnPtr>();
    let column = key.into_immutable_string().ok();
    let check = |rows: &[Dynamic]| match &column {
        Some(column) => check_column(rows, column).map_err(fail),
        None => Ok(()),
    };

    // An array is checked for the column as a whole, and a stream row by row.
    let items: Box<dyn Iterator<Item = EngineResult<Dynamic>>> = match rows.try_cast_result::<Rows>() {
        Ok(stream) => Box::new(stream.into_iter().map(|row| -> EngineResult<Dynamic> {
            let row = row?;
            check(std::slice::from_ref(&row))?;
            Ok(row)
        })),
        Err(array) => {
            let items = array.try_cast::<Array>().unwrap_or_default();
            check(&items)?;
            Box::new(items.into_iter().map(Ok))
        }
    };

    let mut result = aggregate.empty_result();
    for item in items {
        let item = item?;
        let value = if let Some(closure) = &closure {
            closure.call_within_context(ctx, (item.clone(),))?
        } else if let Some(column) = &column {
            read_cell(&item, column)
        } else {
            item.clone()
        };
        aggregate.add_item(&mut result, item, value).map_err(fail)?;
    }
    Ok(result)
}

fn build_function(aggregate: Aggregate, session: Arc<ScriptSession>) -> RhaiFunc {
    let call = move |ctx: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| {
        let (Some(ctx), Some(rows)) = (ctx, args.first()) else { return Ok(Dynamic::UNIT) };

        // Folding would copy the whole array.
        if aggregate == Aggregate::Last
            && let Some(items) = rows.read_lock::<Array>()
        {
            return Ok(items.last().cloned().unwrap_or_default());
        }

        let key = args.get(1).map_or(Dynamic::UNIT, |key| key.flatten_clone());
        fold_items(&ctx, &session, aggregate, rows.flatten_clone(), key)
    };

    build_raw_function(call)
}

/// Registers the functions.
pub fn register_aggregates(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let mut module = Module::new();
    for aggregate in Aggregate::ALL {
        for rows in [("rows: array", TypeId::of::<Array>()), ("rows: Rows", TypeId::of::<Rows>())] {
            for parameters in aggregate.list_forms(rows) {
                let (names, types): (Vec<_>, Vec<_>) = parameters.into_iter().unzip();
                FuncRegistration::new(aggregate.name())
                    .in_global_namespace()
                    .with_params_info(names.into_iter().chain([aggregate.result_type()]))
                    .with_comments([aggregate.help()])
                    .set_into_module_raw(&mut module, types, build_function(aggregate, Arc::clone(session)));
            }
        }
    }

    engine.register_global_module(module.into());
}
