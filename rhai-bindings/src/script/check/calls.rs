//! Calls: whether the function exists and takes these arguments, and what it returns.
//!
//! A call yields a [`StepResult`]: the type of its result, and the new type of its receiver if it changes that.

use std::ops::RangeInclusive;
use std::rc::Rc;

use etcdsh_core::args::{Args, DRY_RUN, Kind};
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::data_source::SelectionArgs;
use etcdsh_core::output::multi_cluster::choose_shape;
use itertools::Itertools;
use rhai::{Expr, FnCallExpr, Ident, Position};

use super::chains::StepResult;
use super::flow::{FlowChecker, TypedExpr, ValueSlot, address_of, suggest_name};
use super::script::{ParsedScript, ScriptFunction};
use super::types::{BOOLEAN, ClosureType, FieldType, INTEGER, MapType, ScriptType, TEXT, TextType};
use crate::render::rhai_syntax::WITH_SETTINGS;
use crate::script::docs::{self, find_operation};
use crate::script::quantities::NumberUnit;
use crate::script::script_io::{RUN, find_io_function};

/// A call with the types of its arguments.
pub(super) struct CallSite<'a> {
    pub(super) name: &'a str,
    /// For a method, they begin with its receiver.
    pub(super) args: Vec<TypedExpr<'a>>,
    pub(super) is_method: bool,
    pub(super) pos: Position,
}

impl CallSite<'_> {
    fn types(&self) -> Vec<&ScriptType> {
        self.args.iter().map(|arg| &arg.value).collect()
    }

    /// Returns the number of arguments in parentheses.
    fn count(&self) -> usize {
        self.args.len() - usize::from(self.is_method)
    }
}

fn describe_count(name: &str, count: usize) -> String {
    format!("{name} does not take {count} {}", if count == 1 { "argument" } else { "arguments" })
}

/// Functions of the script and of its imports.
impl<'a> FlowChecker<'a> {
    /// Walks a call that is not written as a method.
    pub(super) fn walk_call(&mut self, call: &'a FnCallExpr, pos: Position) -> ScriptType {
        // `!in` is a call of `contains` that has kept its token.
        if call.op_token.is_some() && call.name != "contains" {
            return self.walk_operator(call, pos);
        }

        let is_own = self.script.find_functions(&call.name).any(|function| function.params.len() == call.args.len());
        if !is_own
            && call.namespace.path.is_empty()
            && let Some(first) = call.args.first()
        {
            return self.walk_chain_to_call(first, Some((call, pos)), None);
        }

        let args = call.args.iter().map(|expr| TypedExpr { expr, value: self.read_value(expr) }).collect();
        let site = CallSite { name: &call.name, args, is_method: false, pos };
        match call.namespace.path.as_slice() {
            [] => self.call_function(&site).0,
            [module] => self.call_module_function(module, &site),
            _ => ScriptType::Any,
        }
    }

    pub(super) fn call_function(&mut self, site: &CallSite<'a>) -> StepResult {
        let receiver = if site.is_method { site.args.first().map(|receiver| &receiver.value) } else { None };
        if let Some(ScriptType::Map(map)) = receiver
            && let Some(field) = map.fields.get(site.name).filter(|field| matches!(field.value, ScriptType::Closure(_)))
        {
            return self.call_closure(&field.value, site.types().split_first().map_or(&[], |(_, args)| args), receiver);
        }

        let script = self.script;
        let mut own = script.find_functions(site.name).filter(|function| function.params.len() == site.count());
        match own.next() {
            Some(function) if function.is_typed => (ScriptType::Any, Some(ScriptType::Any)),
            Some(function) => self.call_own_function(function, site),
            None if receiver.is_some_and(|receiver| self.may_have_closure(receiver, site.name)) => {
                (ScriptType::Any, None)
            }
            None => self.call_keyword(site).unwrap_or_else(|| self.call_engine_function(site)),
        }
    }

    /// Reports whether a value may be a map with a closure in a field of this name.
    fn may_have_closure(&self, receiver: &ScriptType, name: &str) -> bool {
        let is_unknown =
            |value: &ScriptType| matches!(value, ScriptType::Any | ScriptType::Never | ScriptType::Closure(_));
        let may_have_field = match receiver {
            ScriptType::Map(map) => map.find_field(name).as_ref().is_some_and(is_unknown),
            other => other.name().is_none(),
        };
        may_have_field && self.scripts.iter().any(|script| script.closure_fields.contains(name))
    }

    fn call_own_function(&mut self, function: &ScriptFunction, site: &CallSite<'a>) -> StepResult {
        if self.is_running {
            self.called.insert(address_of(function));
        }
        if !self.traps.is_guarded {
            self.traps.unguarded.insert(address_of(function));
        }

        let closure =
            ScriptType::Closure(ClosureType { function: address_of(function), params: function.params.len() });
        let types = site.types();
        let (this, args) = types.split_at(usize::from(site.is_method));
        match self.call_closure(&closure, args, this.first().copied()) {
            (ScriptType::Nothing(_), this) => (ScriptType::Nothing(Some(site.name.into())), this),
            result => result,
        }
    }

    /// Passes values to the parameters of a closure, as far as it has some. Returns its result, and `this` afterwards.
    pub(super) fn call_closure(
        &mut self,
        closure: &ScriptType,
        args: &[&ScriptType],
        this: Option<&ScriptType>,
    ) -> StepResult {
        let ScriptType::Closure(ClosureType { function, params }) = *closure else {
            return (closure.derive_unknown(), None);
        };

        if self.is_running && !self.is_conditional {
            self.always_called.insert(function);
        }
        for (index, value) in args.iter().take(params).enumerate() {
            self.store(ValueSlot::Parameter(function, index), value);
        }
        if let Some(this) = this {
            self.store(ValueSlot::This(function), this);
        }

        (self.load(ValueSlot::Result(function)), this.map(|_| self.load(ValueSlot::This(function))))
    }

    /// Reports a closure whose number of parameters is not one that the function can pass.
    pub(super) fn inspect_closure(&mut self, closure: &ScriptType, passed: RangeInclusive<usize>, site: &CallSite<'a>) {
        if let ScriptType::Closure(ClosureType { params, .. }) = closure
            && !passed.contains(params)
        {
            let problem = format!("the closure has {params} parameters, but {} passes {}", site.name, passed.end());
            self.report(ErrorCode::WRONG_NUMBER_OF_ARGUMENTS, problem, None, site.pos);
        }
    }

    /// Finds an imported script, or reports that there is no such import.
    fn find_module(&mut self, alias: &Ident) -> Option<&'a ParsedScript> {
        let mut imports = self.script.imports.iter().filter(|import| import.alias == alias.name.as_str());
        match (imports.next(), imports.next()) {
            (Some(import), None) => self.scripts.get(import.module?),
            // With two imports of the same name, the flow of the script decides which one is used.
            (Some(_), Some(_)) => None,
            (None, _) if alias.name == "global" => None,
            (None, _) => {
                let known: Vec<_> = self.script.imports.iter().map(|import| import.alias.as_str()).collect();
                let problem = format!("there is no module named {}", alias.name);
                self.report(ErrorCode::UNKNOWN_MODULE, problem, suggest_name(&alias.name, &known), alias.pos);
                None
            }
        }
    }

    pub(super) fn read_module_variable(&mut self, alias: &Ident, name: &str) -> ScriptType {
        let (declaration, known, problem): (_, Vec<_>, _) =
            if alias.name == "global" && self.script_index + 1 == self.scripts.len() {
                let known = self.script.variables.iter().map(String::as_str).collect();
                (self.script.find_global(name), known, format!("there is no constant named {name}"))
            } else {
                let Some(module) = self.find_module(alias) else { return ScriptType::Any };
                let own =
                    module.exports.iter().find(|(shown, _)| shown == name).and_then(|(_, own)| module.find_global(own));
                let known = module.exports.iter().map(|(shown, _)| shown.as_str()).collect();
                (own, known, format!("{} exports no variable named {name}", module.source))
            };

        if declaration.is_none() && !known.contains(&name) {
            self.report(ErrorCode::UNKNOWN_VARIABLE, problem, suggest_name(name, &known), alias.pos);
        }
        declaration.map_or(ScriptType::Any, |declaration| self.load(ValueSlot::Variable(address_of(declaration))))
    }

    fn call_module_function(&mut self, alias: &Ident, site: &CallSite<'a>) -> ScriptType {
        let Some(module) = self.find_module(alias) else { return ScriptType::Any };
        let public = || module.functions.iter().filter(|function| !function.is_private && !function.is_closure());
        let named = || public().filter(|function| function.name == site.name);
        if let Some(function) = named().find(|function| function.params.len() == site.count()) {
            return self.call_own_function(function, site).0;
        }

        if let Some(function) = named().next() {
            let problem = describe_count(&format!("{}::{}", alias.name, site.name), site.count());
            self.report(ErrorCode::WRONG_NUMBER_OF_ARGUMENTS, problem, Some(describe_definition(function)), alias.pos);
        } else {
            let known: Vec<_> = public().map(|function| function.name.as_str()).collect();
            let problem = format!("{} has no function named {}", module.source, site.name);
            self.report(ErrorCode::UNKNOWN_FUNCTION, problem, suggest_name(site.name, &known), alias.pos);
        }
        ScriptType::Never
    }
}

/// Returns the type of `sum`, `min`, `max` or `group_by` over a column of rows.
fn describe_aggregate(function: &str, row: &ScriptType, column: &ScriptType) -> ScriptType {
    if function == "group_by" {
        return ScriptType::open_map(ScriptType::list_of(row.clone()));
    }

    if let ScriptType::Map(fields) = row
        && let Some(name) = column.as_literal()
        && let Some(cell @ ScriptType::Int(..)) = fields.find_field(name)
    {
        return cell.without_value();
    }
    ScriptType::Any
}

/// Reports whether a name resembles a field of a result, without being a part or an extension of it.
fn is_misspelt_field(map: &MapType, name: &str) -> bool {
    let fields = map.fields.keys().map(String::as_str);
    let known: Vec<_> = fields.filter(|known| !known.contains(name) && !name.contains(known)).collect();
    map.function.is_some() && suggest_name(name, &known).is_some()
}

fn is_selection(setting: &str) -> bool {
    SelectionArgs::PARAMS.iter().any(|param| param.name == setting)
}

fn describe_definition(function: &ScriptFunction) -> String {
    format!(
        "the function is defined as {}({}); number of parameters: {}",
        function.name,
        function.params.join(", "),
        function.params.len()
    )
}

/// What a method of arrays or streams gives to its closure.
struct ClosureInput<'t> {
    /// The arguments, of which the closure may take fewer. An integer at the end is the index of the item.
    passed: Vec<&'t ScriptType>,
    this: Option<&'t ScriptType>,
}

impl<'t> ClosureInput<'t> {
    fn for_method(method: &str, closure: &ScriptType, item: &'t ScriptType, accumulator: &'t ScriptType) -> Self {
        let has_params = !matches!(closure, ScriptType::Closure(ClosureType { params: 0, .. }));
        let (passed, this) = match method {
            "for_each" => (vec![&INTEGER], Some(item)),
            "reduce" | "reduce_rev" => (vec![accumulator, item, &INTEGER], None),
            "sort" | "sort_by" | "order" | "order_by" | "dedup" => (vec![item, item], None),
            "map" | "filter" | "find" | "find_map" | "some" | "all" | "retain" | "drain" | "index_of" => {
                (vec![item, &INTEGER], if has_params { None } else { Some(item) })
            }
            "sum" | "min" | "max" | "group_by" => (vec![item], None),
            _ => (Vec::new(), None),
        };
        ClosureInput { passed, this }
    }
}

/// Functions of the engine.
impl<'a> FlowChecker<'a> {
    /// Handles the functions that have special rules in the engine.
    fn call_keyword(&mut self, site: &CallSite<'a>) -> Option<StepResult> {
        let result = match (site.name, site.types().as_slice()) {
            ("print" | "debug", [] | [_]) => ScriptType::Nothing(Some(site.name.into())),
            ("is_def_fn" | "is_def_var" | "is_shared", _) => BOOLEAN,
            // The script expects several types here, and tells them apart.
            ("type_of", [value]) => return Some((TEXT, value.name().map(|_| ScriptType::Any))),
            ("Fn", [name]) => match name.as_literal() {
                Some(name) if self.script.find_functions(name).next().is_none() && !self.functions.has_name(name) => {
                    self.report_unknown_function(&CallSite { name, args: Vec::new(), is_method: false, pos: site.pos })
                }
                name => name.map_or(ScriptType::Any, |name| self.point_to_function(name)),
            },
            ("call", [closure @ ScriptType::Closure(ClosureType { params, .. }), args @ ..]) => {
                if *params != args.len() {
                    let help = format!("number of parameters in the closure's definition: {params}");
                    self.report(
                        ErrorCode::WRONG_NUMBER_OF_ARGUMENTS,
                        describe_count("the closure", args.len()),
                        Some(help),
                        site.pos,
                    );
                }

                match self.call_closure(closure, args, None).0 {
                    ScriptType::Nothing(_) => ScriptType::Nothing(Some("the closure".into())),
                    result => result,
                }
            }
            ("call", [this, closure @ ScriptType::Closure(_), args @ ..]) if this.name().is_some() => {
                return Some(self.call_closure(closure, args, Some(this)));
            }
            ("call" | "curry", [first, ..]) => first.derive_unknown(),
            _ => return None,
        };
        Some((result, None))
    }

    fn call_engine_function(&mut self, site: &CallSite<'a>) -> StepResult {
        let types = site.types();
        let Some(result) = self.functions.find_result(site.name, &types) else {
            return (self.report_wrong_call(site), None);
        };

        let first = types.first().copied().unwrap_or(&ScriptType::Any);
        let operation = find_operation(site.name);
        let is_on_cluster = matches!(first, ScriptType::Cluster | ScriptType::Clusters);
        if let Some(entry) = operation
            && (is_on_cluster || self.functions.takes_only_cluster(site.name, types.len()))
        {
            self.inspect_operation(entry, site);
            return (ScriptType::from_shape(choose_shape(entry, *first == ScriptType::Clusters), site.name), None);
        }

        if operation.is_none() {
            self.inspect_own_arguments(site);
        }

        if let Some(function) = find_io_function(site.name) {
            let result = match function.result {
                Some(Kind::Text) => TEXT,
                Some(kind) if site.name == RUN => self.note_run(site, ScriptType::from_kind(kind, site.name)),
                Some(kind) => ScriptType::from_kind(kind, site.name),
                None => result,
            };
            return (result, None);
        }

        if let Some(refined) = self.refine_result(site, &result) {
            return refined;
        }

        let is_changed = matches!(result, ScriptType::Nothing(_)) && self.functions.changes_in_place(site.name);
        if is_changed || site.name == "pop" { (result, Some(first.without_value())) } else { (result, None) }
    }

    /// Returns a more exact result than the declared one, for the functions whose result depends on their arguments.
    fn refine_result(&mut self, site: &CallSite<'a>, result: &ScriptType) -> Option<StepResult> {
        match (site.name, site.types().as_slice()) {
            ("connect", [ScriptType::Map(settings)]) if settings.fields.keys().any(|name| is_selection(name)) => {
                Some((ScriptType::Clusters, None))
            }
            (WITH_SETTINGS, [ScriptType::Clusters, _]) => Some((ScriptType::Clusters, None)),
            ("exit", _) => Some((ScriptType::Never, None)),
            ("now", _) => Some((ScriptType::Text(TextType::Time), None)),
            ("parse_size", _) => Some((ScriptType::Int(None, Some(NumberUnit::Bytes)), None)),
            ("parse_duration", _) => Some((ScriptType::Int(None, Some(NumberUnit::Nanoseconds)), None)),
            ("defer", [closure]) => {
                self.inspect_closure(closure, 0..=0, site);
                self.call_closure(closure, &[], None);
                None
            }
            ("regex_find_all", _) => Some((ScriptType::list_of(TEXT), None)),
            (
                "sum" | "min" | "max" | "group_by",
                [rows @ (ScriptType::List(item) | ScriptType::Rows(item)), column @ ScriptType::Text(_)],
            ) => {
                self.choose_columns(site, rows, column);
                Some((describe_aggregate(site.name, item, column), None))
            }
            ("options", _) => Some((self.describe_options(site), None)),
            ("split" | "split_rev", [ScriptType::Text(text), ..]) if *text != TextType::KeyBytes => {
                Some((ScriptType::list_of(TEXT), None))
            }
            ("select" | "sort_by" | "table", [rows, columns]) if !matches!(columns, ScriptType::Closure(_)) => {
                Some((self.choose_columns(site, rows, columns).unwrap_or(result.clone()), None))
            }
            (_, [ScriptType::List(item) | ScriptType::Rows(item), args @ ..]) => {
                self.call_on_items(site, item, args, result)
            }
            (_, [ScriptType::Map(map), args @ ..]) if !map.is_caught => self.call_on_map(site, map, args),
            // The result may depend on a type that is not known yet.
            (_, [ScriptType::Never, ..])
                if result.name().is_none_or(|name| name == "array") && !matches!(result, ScriptType::Nothing(_)) =>
            {
                Some((ScriptType::Never, None))
            }
            _ => None,
        }
    }

    /// Returns what a function of arrays or streams makes of the type of their items.
    fn call_on_items(
        &mut self,
        site: &CallSite<'a>,
        item: &ScriptType,
        args: &[&ScriptType],
        result: &ScriptType,
    ) -> Option<StepResult> {
        let is_stream = matches!(site.args.first()?.value, ScriptType::Rows(_));
        let collect =
            |item: ScriptType| if is_stream { ScriptType::Rows(Rc::new(item)) } else { ScriptType::list_of(item) };

        let mut closure_result = ScriptType::Any;
        let mut changed_item = None;
        if let Some(closure) = args.first().filter(|first| first.name().is_none_or(|name| name == "closure")) {
            // The accumulator of `reduce` holds the initial value, or an earlier result of the closure.
            let initial = args.get(1).copied().unwrap_or(&ScriptType::Unit);
            let accumulator = self.call_closure(closure, &[], None).0.join(initial);

            let ClosureInput { passed, this } = ClosureInput::for_method(site.name, closure, item, &accumulator);
            if !passed.is_empty() {
                self.inspect_closure(closure, 0..=passed.len(), site);
            }
            (closure_result, changed_item) = self.call_closure(closure, &passed, this);

            match site.name {
                "reduce" | "reduce_rev" => return Some((accumulator, None)),
                "map" => closure_result = self.use_value(closure_result, site.pos),
                "filter" | "find" | "some" | "all" | "retain" | "drain"
                    if matches!(closure, ScriptType::Closure(_)) =>
                {
                    closure_result = self.use_value(closure_result, site.pos);
                    self.expect_type(
                        &closure_result,
                        &BOOLEAN,
                        &format!("the result of the closure passed to {}", site.name),
                        site.pos,
                    );
                }
                _ => {}
            }
        }

        let result = match (site.name, args) {
            ("map", _) => collect(closure_result),
            ("filter", _) => collect(item.clone()),
            ("group_by", _) => ScriptType::open_map(ScriptType::list_of(item.clone())),
            ("get" | "first" | "last" | "pop" | "shift" | "remove" | "find", _) => item.clone(),
            ("to_array" | "extract" | "split" | "drain" | "retain" | "order" | "order_by" | "order_desc", _)
            | ("take", [_]) => ScriptType::list_of(item.clone()),
            ("contains", [_]) => {
                self.inspect_membership(site.args.get(1)?, site.args.first()?, item);
                BOOLEAN
            }
            ("push" | "insert" | "set" | "pad", [.., added]) => {
                return Some((result.clone(), Some(collect((*added).clone()))));
            }
            ("append" | "splice", [.., added]) => return Some((result.clone(), Some((*added).clone()))),
            _ => result.clone(),
        };
        Some((result, changed_item.map(collect)))
    }

    fn call_on_map(&mut self, site: &CallSite<'a>, map: &MapType, args: &[&ScriptType]) -> Option<StepResult> {
        let nothing = ScriptType::Nothing(Some(site.name.into()));
        Some(match (site.name, args) {
            (_, [ScriptType::Never, ..]) if !matches!(site.name, "contains" | "set" | "mixin" | "fill_with") => {
                (ScriptType::Never, None)
            }
            ("keys", []) => (ScriptType::list_of(TEXT), None),
            ("values", []) => (ScriptType::list_of(map.values().cloned().collect()), None),
            ("get" | "remove", [key]) => {
                let name = key.as_literal();
                let field: Option<ScriptType> = match name {
                    Some(name) => map.find_field(name),
                    None => Some(map.values().cloned().collect()),
                };

                // A script may ask for a field that only other results have, so only a misspelling is certain.
                if field.is_none()
                    && let Some(name) = name
                    && is_misspelt_field(map, name)
                {
                    self.report_unknown_field(map, name, site.pos);
                }

                let changed = if site.name == "remove" { Some(map.without_field(name).into()) } else { None };
                (field.unwrap_or(ScriptType::Unit), changed)
            }
            ("set", [ScriptType::Never, _]) => (nothing, None),
            ("set", [key, value]) => {
                (nothing, Some(map.with_field(key.as_literal(), value, self.added_at(site.pos)).into()))
            }
            ("mixin" | "fill_with", [other]) => (nothing, Some(merge_maps(map, other))),
            ("clear", []) => (nothing, Some(map.without_field(None).into())),
            ("retain" | "drain" | "filter" | "map", [_]) => (ScriptType::Any, Some(ScriptType::Any)),
            _ => return None,
        })
    }

    /// Checks the names for `select`, `sort_by` or `table`, and returns the result, if it has rows.
    fn choose_columns(&mut self, site: &CallSite<'a>, rows: &ScriptType, columns: &ScriptType) -> Option<ScriptType> {
        let row = if let ScriptType::List(item) | ScriptType::Rows(item) = rows { item } else { rows };
        let mut chosen = MapType::default();
        let names = if let ScriptType::List(names) = columns { names } else { columns };
        if let (ScriptType::Text(TextType::Literals(names)), ScriptType::Map(_)) = (names, row) {
            for name in names.iter().flat_map(|names| names.split(',')).map(|name| name.trim().trim_start_matches('-'))
            {
                let value = self.read_field(row, name, site.args.get(1)?.expr.start_position());
                chosen.fields.insert(name.to_owned(), FieldType { value, origin: None });
            }
        }

        let chosen = if chosen.fields.is_empty() { row.clone() } else { chosen.into() };
        match (site.name, rows) {
            ("table", _) => None,
            (_, ScriptType::Never) => Some(ScriptType::Never),
            ("sort_by", ScriptType::List(_) | ScriptType::Rows(_)) if columns.name().is_some() => {
                Some(ScriptType::list_of(row.clone()))
            }
            ("select", ScriptType::List(_)) => Some(ScriptType::list_of(chosen)),
            ("select", ScriptType::Rows(_)) => Some(ScriptType::Rows(Rc::new(chosen))),
            ("select", _) => Some(chosen),
            _ => Some(columns.derive_unknown()),
        }
    }

    /// Returns the result of `options`, whose fields the script names.
    fn describe_options(&mut self, site: &CallSite<'a>) -> ScriptType {
        let types = site.types();
        let Some((ScriptType::Map(defaults), words)) = types.split_last() else {
            return types.last().map_or(ScriptType::Any, |defaults| defaults.derive_unknown());
        };

        self.traps.has_dry_run |= defaults.fields.contains_key(DRY_RUN);
        let mut options = MapType { function: Some("options".into()), ..(**defaults).clone() };
        for field in options.fields.values_mut() {
            field.value = match &field.value {
                ScriptType::Unit | ScriptType::Text(_) => TEXT,
                ScriptType::Bool(_) => BOOLEAN,
                // The default is kept, because it shows whether the number is meant as seconds.
                other => other.clone(),
            };
        }

        let origin = self.added_at(site.pos);
        match words {
            [] => {}
            [ScriptType::List(names)] if **names == ScriptType::Never => {}
            [ScriptType::List(names)] if let ScriptType::Text(TextType::Literals(names)) = &**names => {
                for name in names.iter() {
                    options = match name.strip_suffix("...") {
                        Some(list_name) => options.with_field(Some(list_name), &ScriptType::list_of(TEXT), origin),
                        None => options.with_field(Some(name.as_str()), &TEXT, origin),
                    };
                }
            }
            [other] => return other.derive_unknown(),
            _ => return ScriptType::Any,
        }
        options.into()
    }
}

/// Returns a map after the fields of another value were added.
pub(super) fn merge_maps(map: &MapType, other: &ScriptType) -> ScriptType {
    match other {
        ScriptType::Map(other) => map.join(other).into(),
        ScriptType::Never => map.clone().into(),
        _ => MapType { others: Some(ScriptType::Any), ..map.clone() }.into(),
    }
}

/// Calls that no function takes.
impl FlowChecker<'_> {
    fn report_wrong_call(&mut self, site: &CallSite<'_>) -> ScriptType {
        let name = site.name;
        let types = site.types();
        let receiver = types.get(..usize::from(site.is_method)).unwrap_or_default();
        let arities = self.functions.list_arities(name, receiver);
        let own = self.script.find_functions(name).next();
        if own.is_none() && arities.is_empty() {
            return self.report_unknown_function(site);
        }

        let is_on_cluster = receiver.iter().all(|value| value.name().is_none_or(|name| name == "Cluster"));
        let ours = docs::function_docs(&self.interpreter.engine, name, false);
        let help = if let Some(function) = own {
            describe_definition(function)
        } else if is_on_cluster && let Some(entry) = find_operation(name) {
            docs::call_usage(entry)
        } else if site.is_method || ours.is_empty() {
            self.functions.describe_signatures(name, receiver)
        } else {
            // The signatures of etcdsh's own functions include parameter names.
            ours.into_iter().map(|(form, _)| form).join(", or ")
        };

        if arities.contains(&types.len()) {
            let names: Vec<_> = types.iter().skip(receiver.len()).map(|value| value.name().unwrap_or("?")).collect();
            self.report(
                ErrorCode::TYPE_MISMATCH,
                format!("{name} does not accept the argument types ({})", names.join(", ")),
                Some(help),
                site.pos,
            );
        } else {
            self.report(ErrorCode::WRONG_NUMBER_OF_ARGUMENTS, describe_count(name, site.count()), Some(help), site.pos);
        }
        ScriptType::Never
    }

    fn report_unknown_function(&mut self, site: &CallSite<'_>) -> ScriptType {
        let name = site.name;
        let types = site.types();
        let receiver = types.get(..usize::from(site.is_method)).unwrap_or_default();

        let own = self.script.functions.iter().filter(|function| !function.is_closure());
        let mut known = self.functions.list_names(receiver);
        known.extend(own.map(|function| function.name.as_str()));
        let near = suggest_name(name, &known);
        let as_array = !self.functions.list_arities(name, &[&ScriptType::list_of(ScriptType::Any)]).is_empty();

        let (problem, help) = match (receiver, receiver.first().and_then(|value| value.name())) {
            ([ScriptType::Cluster | ScriptType::Clusters], _) => {
                let operation = docs::find_similar_operation(name).map(|near| format!("did you mean {near}?"));
                (format!("there is no operation named {name}"), operation.or(near))
            }
            ([ScriptType::Rows(_)], _) if as_array => (
                format!("Rows has no function named {name}"),
                Some(format!("convert the rows to an array first: .to_array().{name}(…)")),
            ),
            ([ScriptType::Map(map)], _) if map.fields.contains_key(name) => (
                format!("map has no function named {name}"),
                Some(format!("{name} is a field: write .{name} without parentheses")),
            ),
            (_, Some(kind)) if self.functions.has_name(name) => (format!("{kind} has no function named {name}"), near),
            _ => (format!("there is no function named {name}"), near),
        };

        self.report(ErrorCode::UNKNOWN_FUNCTION, problem, help, site.pos);
        ScriptType::Never
    }
}

/// Returns the items of an array that is written in the script, or else the expression itself.
pub(super) fn list_written_items(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Array(items, _) => items.iter().collect(),
        other => vec![other],
    }
}
