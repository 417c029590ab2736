//! Functions on arrays of maps: choose columns, sort by one, and format a table.

use std::any::TypeId;
use std::cmp::Ordering;
use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use etcdsh_core::error::find_similar_name;
use etcdsh_core::output::display::{TextLayout, format_result};
use etcdsh_core::value::Value;
use itertools::Itertools;
use parking_lot::Mutex;
use rhai::{Array, Dynamic, Engine, FuncRegistration, ImmutableString, Map, Module, NativeCallContext};

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::quantities::read_time;
use crate::script::raw_function::build_raw_function;
use crate::script::session::ScriptSession;
use crate::script::stream::Rows;
use crate::script::value::from_dynamic_with_units;

/// The lists of columns that scripts have chosen. A Rhai map is sorted by name, so its tag names the list with its
/// order.
static COLUMN_ORDERS: Mutex<Vec<Arc<[ImmutableString]>>> = Mutex::new(Vec::new());
/// Tag of the first list.
const FIRST_ORDER_TAG: i32 = 0x6575_0000;

/// Columns that a script has chosen, in its order.
#[derive(Clone)]
pub struct ColumnChoice {
    names: Arc<[ImmutableString]>,
    tag: i32,
}

impl ColumnChoice {
    /// Reads an array of names, or one comma-separated string.
    pub(crate) fn from_argument(columns: Dynamic) -> Result<Self, BadArgument> {
        let names = match columns.clone().into_immutable_string() {
            Ok(text) => Some(text.split(',').map(|name| name.trim().into()).collect()),
            Err(_) => columns.into_typed_array::<ImmutableString>().ok().filter(|names| !names.is_empty()),
        };
        let help = "pass an array: [\"name\", \"verdict\"]";
        let names: Arc<[_]> =
            names.ok_or_else(|| BadArgument::invalid("columns", "contains no column names", help))?.into();

        let mut orders = COLUMN_ORDERS.lock();
        let index = orders.iter().position(|known| *known == names).unwrap_or_else(|| {
            orders.push(Arc::clone(&names));
            orders.len() - 1
        });
        Ok(ColumnChoice { names, tag: i32::try_from(index).map_or(0, |index| FIRST_ORDER_TAG.saturating_add(index)) })
    }

    /// Returns the chosen columns of a map from `select`.
    pub(crate) fn find_order(map: &Dynamic) -> Option<Arc<[ImmutableString]>> {
        let index = usize::try_from(map.tag().checked_sub(FIRST_ORDER_TAG)?).ok()?;
        COLUMN_ORDERS.lock().get(index).cloned()
    }

    /// Returns the rows with only these columns. Each column must be in one of the rows.
    pub(crate) fn select(&self, rows: &[Dynamic]) -> Result<Array, BadArgument> {
        for name in self.names.iter() {
            check_column(rows, name)?;
        }

        let select = |row: &Dynamic| {
            let mut row =
                Dynamic::from_map(self.names.iter().map(|name| (name.into(), read_cell(row, name))).collect());
            row.set_tag(self.tag);
            row
        };
        Ok(rows.iter().map(select).collect())
    }
}

pub(super) fn read_cell(row: &Dynamic, column: &str) -> Dynamic {
    row.read_lock::<Map>().and_then(|row| row.get(column).cloned()).unwrap_or_default()
}

/// Checks that the rows are maps, and that one of them has a column.
pub(super) fn check_column(rows: &[Dynamic], column: &str) -> Result<(), BadArgument> {
    if !rows.iter().all(Dynamic::is_map) {
        return Err(BadArgument::invalid(
            "rows",
            "contains an item that is not a map",
            "pass an array of maps, such as the result of etcd.health()",
        ));
    }

    let mut maps = rows.iter().filter_map(Dynamic::read_lock::<Map>);
    let Some(first) = maps.next() else { return Ok(()) };
    if first.contains_key(column) || maps.any(|row| row.contains_key(column)) {
        return Ok(());
    }

    let known: Vec<_> = first.keys().map(|name| name.as_str()).collect();
    let help = match find_similar_name(column, &known) {
        Some(near) => format!("did you mean {near}?"),
        None => format!("available fields: {}", known.join(", ")),
    };
    Err(BadArgument::invalid("columns", format!("includes the column {column}, which the rows do not have"), help))
}

/// A cell in the order of sorting. Cells of different types are sorted by their type.
#[derive(PartialEq, PartialOrd)]
pub(super) enum SortKey {
    Number(f64, i64),
    Time(i64),
    Text(String),
    Empty,
}

impl SortKey {
    #[expect(
        clippy::cast_precision_loss,
        reason = "the integer itself orders those that are rounded to the same float"
    )]
    pub(super) fn new(cell: &Dynamic) -> Self {
        if let Ok(number) = cell.as_int() {
            SortKey::Number(number as f64, number)
        } else if let Ok(number) = cell.as_float()
            && !number.is_nan()
        {
            SortKey::Number(number, 0)
        } else if cell.is_unit() {
            SortKey::Empty
        } else {
            let text = cell.to_string();
            read_time(&text).map_or(SortKey::Text(text), SortKey::Time)
        }
    }
}

/// Sorts rows by a column; by `-COLUMN`, the largest come first. Rows without a value come last.
fn sort_rows(rows: Array, column: &str) -> Result<Array, BadArgument> {
    let is_descending = column.starts_with('-');
    let column = column.strip_prefix('-').unwrap_or(column);
    check_column(&rows, column)?;

    let mut keyed: Vec<_> = rows.into_iter().map(|row| (SortKey::new(&read_cell(&row, column)), row)).collect();
    keyed.sort_by(|(a, _), (b, _)| {
        let order = a.partial_cmp(b).unwrap_or(Ordering::Equal);
        if is_descending && *a != SortKey::Empty && *b != SortKey::Empty { order.reverse() } else { order }
    });
    Ok(keyed.into_iter().map(|(_, row)| row).collect())
}

/// Returns the rows of an array or a stream; a map is one row.
pub(super) fn collect_rows(rows: Dynamic) -> EngineResult<Array> {
    match rows.flatten().try_cast_result::<Rows>() {
        Ok(stream) => stream.take(usize::MAX),
        Err(other) => Ok(other.try_cast_result::<Array>().unwrap_or_else(|row| vec![row])),
    }
}

fn format_table(rows: Array) -> String {
    let rows: Vec<_> = rows.iter().map(from_dynamic_with_units).collect();
    let layout = TextLayout::PLAIN;
    if rows.is_empty() { String::new() } else { format_result(&Value::List(rows), None, layout) }
}

/// Turns a bad argument into an error at the position of the call.
type FailFn<'a> = &'a dyn Fn(BadArgument) -> Box<rhai::EvalAltResult>;
type TableFn = fn(&mut Dynamic, Dynamic, FailFn<'_>) -> EngineResult<Dynamic>;

const SELECT_HELP: &str = "/// Returns rows, or a map, with only these columns. Tables and other output show them in this order.\n///\n\
    /// # Example\n/// ```rhai\n/// etcd.status().select([\"name\", \"db_size\"])\n/// ```";
pub(super) const SORT_HELP: &str = "/// Sorts rows by a column, and returns them. With `-` before the name, the largest come first. Rows without a\n\
    /// value come last. With a closure, it is the same as `sort`.\n///\n/// # Example\n/// ```rhai\n/// etcd.status().sort_by(\"-db_size\")\n/// ```";
const TABLE_HELP: &str = "/// Formats rows as a table, with all columns or with the chosen ones.\n///\n\
    /// # Example\n/// ```rhai\n/// print(table(etcd.health(), [\"name\", \"verdict\", \"latency\"]));\n/// ```";

fn select(rows: &mut Dynamic, columns: Dynamic, fail: FailFn<'_>) -> EngineResult<Dynamic> {
    let choice = ColumnChoice::from_argument(columns).map_err(fail)?;
    if let Some(stream) = rows.read_lock::<Rows>() {
        return Ok(Dynamic::from(stream.select(choice)));
    }

    let mut selected = choice.select(&collect_rows(rows.clone())?).map_err(fail)?;
    Ok(if rows.is_map() { selected.pop().unwrap_or_default() } else { selected.into() })
}

fn sort_by(rows: &mut Dynamic, column: Dynamic, fail: FailFn<'_>) -> EngineResult<Dynamic> {
    let sorted = sort_rows(collect_rows(rows.clone())?, &column.to_string()).map_err(fail)?;

    // Rhai's own `sort_by` changes the array, so a script may expect that too.
    if rows.is_array() && !rows.is_read_only() {
        *rows = sorted.clone().into();
    }
    Ok(sorted.into())
}

fn table(rows: &mut Dynamic, columns: Dynamic, fail: FailFn<'_>) -> EngineResult<Dynamic> {
    let mut rows = collect_rows(rows.clone())?;
    if !columns.is_unit() {
        let choice = ColumnChoice::from_argument(columns).map_err(fail)?;
        rows = choice.select(&rows).map_err(fail)?;
    }
    Ok(format_table(rows).into())
}

/// A function whose first parameter takes rows.
struct TableFunction {
    name: &'static str,
    help: &'static str,
    /// The type of the result, or `None` if it is that of the rows.
    result: Option<&'static str>,
    body: TableFn,
}

const SELECT: TableFunction = TableFunction { name: "select", help: SELECT_HELP, result: None, body: select };
const SORT_BY: TableFunction = TableFunction { name: "sort_by", help: SORT_HELP, result: Some("array"), body: sort_by };
const TABLE: TableFunction = TableFunction { name: "table", help: TABLE_HELP, result: Some("string"), body: table };

/// A parameter as the reference shows it, and its type in the engine.
#[derive(Clone, Copy)]
struct TableParam {
    name: &'static str,
    type_name: &'static str,
    type_id: TypeId,
}

impl TableParam {
    fn new<T: 'static>(name: &'static str, type_name: &'static str) -> Self {
        TableParam { name, type_name, type_id: TypeId::of::<T>() }
    }
}

impl TableFunction {
    /// Registers the form of the function that has these parameters.
    fn register(&self, module: &mut Module, session: &Arc<ScriptSession>, rows: TableParam, others: &[TableParam]) {
        let session = Arc::clone(session);
        let body = self.body;
        let call = move |ctx: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| -> EngineResult<Dynamic> {
            let Some((rows, rest)) = args.split_first_mut() else { return Ok(Dynamic::UNIT) };
            let argument = rest.first().map_or(Dynamic::UNIT, |argument| argument.flatten_clone());
            body(rows, argument, &|bad| to_engine_error(bad.into(), &session, ctx.as_ref()))
        };
        let function = build_raw_function(call);

        let mut signature = Vec::new();
        let mut types = Vec::new();
        for param in std::iter::once(&rows).chain(others) {
            signature.push(format!("{}: {}", param.name, param.type_name));
            types.push(param.type_id);
        }
        signature.push(self.result.unwrap_or(rows.type_name).to_owned());

        FuncRegistration::new(self.name)
            .in_global_namespace()
            .with_params_info(signature)
            .with_comments([self.help])
            .set_into_module_raw(module, types, function);
    }
}

/// Registers the functions.
pub fn register_tables(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let array = TableParam::new::<Array>("rows", "array");
    let stream = TableParam::new::<Rows>("rows", "Rows");
    let map = TableParam::new::<Map>("rows", "map");
    let columns = TableParam::new::<Array>("columns", "array");
    let column = TableParam::new::<ImmutableString>("column", "string");

    let mut module = Module::new();
    for rows in [array, stream, map] {
        SELECT.register(&mut module, session, rows, &[columns]);
        SELECT.register(&mut module, session, rows, &[column]);
        TABLE.register(&mut module, session, rows, &[]);
        TABLE.register(&mut module, session, rows, &[columns]);
        TABLE.register(&mut module, session, rows, &[column]);
    }
    for rows in [array, stream] {
        SORT_BY.register(&mut module, session, rows, &[column]);
    }

    engine.register_global_module(module.into());
    register_array_functions(engine);
}

fn register_array_functions(engine: &mut Engine) {
    super::comparers::register_comparers(engine);

    FuncRegistration::new("first")
        .with_params_info(["items: array", "any"])
        .with_comments(["/// Returns the first item of an array, or the next row of a stream; `()` if there is none."])
        .register_into_engine(engine, |items: &mut Array| items.first().cloned().unwrap_or_default());
    FuncRegistration::new("join")
        .with_params_info(["items: array", "separator: string", "string"])
        .with_comments(["/// Joins the items into one string, with a separator between them."])
        .register_into_engine(engine, |items: &mut Array, separator: &str| {
            items.iter().map(super::unset::to_marked_text).join(separator)
        });
}
