//! Chains of fields, indices and methods, such as `rows[0].name.len()`, and assignments to them.

use etcdsh_core::codes::ErrorCode;
use rhai::{ASTFlags, Expr, FnCallExpr, Position, Stmt};

use super::calls::CallSite;
use super::flow::{FlowChecker, TypedExpr, ValueSlot, suggest_name};
use super::types::{FieldOrigin, INTEGER, MapType, ScriptType, TEXT};
use crate::script::docs::{call_usage, find_operation};

/// The methods that only change their receiver, and those that read a stream to its end.
const CHANGING_METHODS: [&str; 10] =
    ["push", "append", "insert", "set", "clear", "mixin", "sort", "reverse", "trim", "replace"];
const TAKING_METHODS: [&str; 11] =
    ["len", "to_array", "sum", "min", "max", "last", "group_by", "sort_by", "table", "to_json", "to_csv"];

/// One step of a chain.
#[derive(Clone, Copy)]
enum ChainLink<'a> {
    Field(&'a str, Position),
    Method(&'a FnCallExpr, Position),
    Index(&'a Expr),
}

/// The value that is stored at the end of a chain, with the operator of `+=` and similar assignments.
pub(super) struct ChainAssignment<'a> {
    target: &'a Expr,
    operator: Option<&'a str>,
    value: TypedExpr<'a>,
}

/// The result of a step, and the new type of its receiver if the step changes it.
pub(super) type StepResult = (ScriptType, Option<ScriptType>);

/// Returns the first expression of a chain, and adds its links. Rhai nests chains to the right: `a.b().c()` is
/// `a.(b().c())`, and `a[0].b` is `a[0.b]`.
fn split_chain<'a>(expr: &'a Expr, links: &mut Vec<ChainLink<'a>>) -> &'a Expr {
    let (Expr::Dot(pair, ..) | Expr::Index(pair, ..)) = expr else { return expr };
    let root = split_chain(&pair.lhs, links);

    let mut outer = expr;
    while let Expr::Dot(pair, flags, _) | Expr::Index(pair, flags, _) = outer {
        let is_index = matches!(outer, Expr::Index(..));
        let (link, is_last) = match &pair.rhs {
            Expr::Dot(inner, ..) | Expr::Index(inner, ..) if !(is_index && flags.intersects(ASTFlags::BREAK)) => {
                (&inner.lhs, false)
            }
            last => (last, true),
        };
        links.push(match link {
            Expr::Property(property, pos) if !is_index => ChainLink::Field(&property.2, *pos),
            Expr::MethodCall(call, pos) if !is_index => ChainLink::Method(call, *pos),
            index => ChainLink::Index(index),
        });

        if is_last {
            break;
        }
        outer = &pair.rhs;
    }
    root
}

/// Reports whether a backslash in the arguments of a call may be meant for a program or a pattern.
fn has_own_escapes(call: &FnCallExpr) -> bool {
    call.name == "run" || call.name.starts_with("regex_")
}

/// Returns the position of the last field or method of an expression.
pub(super) fn find_last_position(expr: &Expr) -> Position {
    let mut links = Vec::new();
    split_chain(expr, &mut links);
    match links.last() {
        Some(ChainLink::Field(_, pos) | ChainLink::Method(_, pos)) => *pos,
        _ => expr.position(),
    }
}

/// Reports whether a statement is a chain that ends with `map` or `filter`.
pub(super) fn ends_with_map(statement: &Stmt) -> bool {
    let mut links = Vec::new();
    if let Stmt::Expr(expr) = statement {
        split_chain(expr, &mut links);
    }
    matches!(links.last(), Some(ChainLink::Method(call, _)) if matches!(call.name.as_str(), "map" | "filter"))
}

impl<'a> FlowChecker<'a> {
    pub(super) fn walk_assignment(&mut self, target: &'a Expr, operator: Option<&'a str>, value: TypedExpr<'a>) {
        self.walk_chain(target, Some(&ChainAssignment { target, operator, value }));
    }

    pub(super) fn walk_chain(&mut self, expr: &'a Expr, assignment: Option<&ChainAssignment<'a>>) -> ScriptType {
        self.walk_chain_to_call(expr, None, assignment)
    }

    /// Walks a chain. `call` is a function whose first argument it is, and which may change it like a method.
    pub(super) fn walk_chain_to_call(
        &mut self,
        expr: &'a Expr,
        call: Option<(&'a FnCallExpr, Position)>,
        assignment: Option<&ChainAssignment<'a>>,
    ) -> ScriptType {
        let mut links = Vec::new();
        let root = split_chain(expr, &mut links);
        if let Some((call, pos)) = call {
            links.push(ChainLink::Method(call, pos));
        }

        let slot = self.find_slot(root).filter(|slot| !matches!(slot, ValueSlot::This(_)));
        let was_read = slot.is_some_and(|slot| self.traps.read.contains(&slot));

        let had_own_escapes = self.traps.has_own_escapes;
        self.traps.has_own_escapes |= call.is_some_and(|(call, _)| has_own_escapes(call));
        let receiver = TypedExpr { expr, value: self.read_value(root) };
        self.traps.has_own_escapes = had_own_escapes;

        let is_stream = matches!(receiver.value, ScriptType::Rows(_));
        let (result, changed) = self.follow_links(receiver, &links, call.is_some(), assignment);
        if let Some(slot) = self.find_slot(root)
            && let Some(changed) = changed
        {
            self.store(slot, &changed);
        }

        // Note what the chain has done to its variable, for the warnings about later uses.
        let Some(slot) = slot else { return result };
        let names = links.iter().map(|link| match link {
            ChainLink::Method(call, _) => call.name.as_str(),
            ChainLink::Field("len", _) => "len",
            _ => "",
        });
        let is_changed = match names.clone().rfind(|name| !name.is_empty()) {
            Some(method) => CHANGING_METHODS.contains(&method) && matches!(result, ScriptType::Nothing(_)),
            None => assignment.is_some() && !links.is_empty(),
        };
        let first = names.into_iter().find(|name| !matches!(*name, "map" | "filter" | "select"));
        if is_stream {
            if first.is_some_and(|method| TAKING_METHODS.contains(&method)) {
                self.traps.taken.push(slot);
            }
        } else if is_changed {
            self.note_change(slot, was_read, root.position());
        }
        result
    }

    fn follow_links(
        &mut self,
        receiver: TypedExpr<'a>,
        links: &[ChainLink<'a>],
        ends_with_function: bool,
        assignment: Option<&ChainAssignment<'a>>,
    ) -> StepResult {
        let Some((link, rest)) = links.split_first() else {
            let stored = assignment.map(|ChainAssignment { target, operator, value }| match operator {
                Some(operator) => self.apply_in_place(operator, &TypedExpr { expr: target, ..receiver.clone() }, value),
                None => value.value.clone(),
            });
            return (receiver.value, stored);
        };

        let is_replaced = rest.is_empty() && assignment.is_some_and(|assignment| assignment.operator.is_none());
        let expr = receiver.expr;
        let value = receiver.value.clone();
        let (name, part, pos) = match *link {
            ChainLink::Method(call, pos) => {
                let is_method = !(ends_with_function && rest.is_empty());
                let args = call.args.iter().skip(usize::from(!is_method));
                let was_guarded = self.traps.is_guarded;
                let had_own_escapes = self.traps.has_own_escapes;
                // A dry run calls no closure of a change.
                self.traps.is_guarded |= find_operation(&call.name).is_some();
                self.traps.has_own_escapes |= has_own_escapes(call);

                let args = args.map(|expr| TypedExpr { expr, value: self.read_value(expr) });
                let site =
                    CallSite { name: &call.name, args: [receiver].into_iter().chain(args).collect(), is_method, pos };
                self.traps.is_guarded = was_guarded;
                let (result, changed) = self.call_function(&site);
                self.traps.has_own_escapes = had_own_escapes;

                let value = if rest.is_empty() { result } else { self.use_value(result, pos) };
                return (self.follow_links(TypedExpr { expr, value }, rest, ends_with_function, assignment).0, changed);
            }
            ChainLink::Field(name, pos) if is_replaced => (Some(name.to_owned()), ScriptType::Never, pos),
            ChainLink::Field(name, pos) => (Some(name.to_owned()), self.read_field(&value, name, pos), pos),
            ChainLink::Index(index) => {
                let key = self.read_value(index);
                let pos = index.start_position();
                let part = if is_replaced { ScriptType::Never } else { self.read_index(&value, &key, pos) };
                // The name may still become known.
                if key == ScriptType::Never {
                    return (
                        self.follow_links(TypedExpr { expr, value: part }, rest, ends_with_function, assignment).0,
                        None,
                    );
                }
                (key.as_literal().map(str::to_owned), part, pos)
            }
        };

        let (result, changed) =
            self.follow_links(TypedExpr { expr, value: part }, rest, ends_with_function, assignment);
        let changed = changed.map(|part| match &value {
            // A mistake in the name must not create the field.
            ScriptType::Map(map)
                if !is_replaced && name.as_ref().is_some_and(|name| map.find_field(name).is_none()) =>
            {
                value.clone()
            }
            ScriptType::Map(map) => map.with_field(name.as_deref(), &part, self.added_at(pos)).into(),
            ScriptType::List(item) => ScriptType::list_of(item.join(&part)),
            other => other.without_value(),
        });
        (result, changed)
    }

    pub(super) fn added_at(&self, pos: Position) -> FieldOrigin {
        FieldOrigin { script: self.script_index, pos, is_added: true }
    }

    fn read_index(&mut self, value: &ScriptType, key: &ScriptType, pos: Position) -> ScriptType {
        match (value, key.as_literal()) {
            (ScriptType::Map(_), Some(name)) => self.read_field(value, name, pos),
            (ScriptType::Map(map), None) if !map.is_caught => {
                self.expect_type(key, &TEXT, "the index of a map", pos);
                if *key == ScriptType::Never { ScriptType::Never } else { map.values().cloned().collect() }
            }
            (ScriptType::List(item), _) => {
                self.expect_type(key, &INTEGER, "the index of an array", pos);
                (**item).clone()
            }
            (
                ScriptType::Rows(_)
                | ScriptType::Cluster
                | ScriptType::Clusters
                | ScriptType::Bool(_)
                | ScriptType::Float(_),
                _,
            ) => {
                let help =
                    matches!(value, ScriptType::Rows(_)).then(|| "use .first(), .take(n) or .to_array()".to_owned());
                self.report(
                    ErrorCode::TYPE_MISMATCH,
                    format!("cannot index a value of type {}", value.name().unwrap_or_default()),
                    help,
                    pos,
                );
                ScriptType::Never
            }
            _ => value.derive_unknown(),
        }
    }

    pub(super) fn read_field(&mut self, value: &ScriptType, name: &str, pos: Position) -> ScriptType {
        if let ScriptType::Map(map) = value {
            self.inspect_run_result(map, name, pos);
            return map.find_field(name).unwrap_or_else(|| self.report_unknown_field(map, name, pos));
        }

        let Some(kind) = value.name() else { return value.derive_unknown() };
        if let Some(result) = self.functions.find_result(&format!("get${name}"), &[value]) {
            return result;
        }

        let help = if matches!(value, ScriptType::Cluster | ScriptType::Clusters)
            && let Some(entry) = find_operation(name)
        {
            Some(format!("{name} is a function: {}", call_usage(entry)))
        } else if self.functions.find_result(name, &[value]).is_some() {
            Some(format!("{name} is a function: {name}()"))
        } else if name.starts_with("len") || name == "count" {
            Some("did you mean len?".to_owned())
        } else if let ScriptType::List(item) | ScriptType::Rows(item) = value
            && matches!(**item, ScriptType::Map(_))
        {
            Some(format!("use a loop, and read .{name} of each item"))
        } else {
            None
        };

        self.report(ErrorCode::UNKNOWN_FIELD, format!("{kind} has no field named {name}"), help, pos);
        ScriptType::Never
    }

    pub(super) fn report_unknown_field(&mut self, map: &MapType, name: &str, pos: Position) -> ScriptType {
        // The thrown value may be a string.
        let is_of_text = map.is_caught && self.functions.find_result(&format!("get${name}"), &[&TEXT]).is_some();
        if is_of_text || self.script.tested_names.contains(name) {
            return ScriptType::Never;
        }

        let known: Vec<_> = map.fields.keys().map(String::as_str).collect();
        let help = if let Some(suggestion) = suggest_name(name, &known) {
            Some(suggestion)
        } else if name == "len" {
            Some("len is a function: len()".to_owned())
        } else if known.is_empty() {
            None
        } else {
            Some(format!("available fields: {}", known.join(", ")))
        };

        let owner = if map.is_caught {
            "an error".to_owned()
        } else if let Some(function) = &map.function {
            format!("the record from {function}")
        } else {
            "the map".to_owned()
        };

        self.report(ErrorCode::UNKNOWN_FIELD, format!("{owner} has no field named {name}"), help, pos);
        ScriptType::Never
    }
}
