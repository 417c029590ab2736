//! Checks the arguments of operations and other etcdsh functions, and the capabilities that the calls need. Core
//! validates each value, or samples of its type, as it does at run time.

use etcdsh_core::args::{BadArgument, DRY_RUN, Kind, ParamList};
use etcdsh_core::catalogue::{CLOSURE_RECORDS, COMMAND_PARAM};
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::frontend::blocking::refuse_multiple_clusters;
use etcdsh_core::frontend::fail_on::list_script_params;
use etcdsh_core::member::MemberRef;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::spec::OperationTarget;
use etcdsh_core::value::{Record, Value};
use rhai::{Expr, Position};

use super::calls::CallSite;
use super::flow::{FlowChecker, TypedExpr};
use super::types::{BOOLEAN, INTEGER, MapType, ScriptType, TextType};
use crate::render::rhai_syntax::WITH_SETTINGS;
use crate::script::capabilities::{MissingCapability, NeededAccess};
use crate::script::functions::{connect_settings, find_parameters, parse_exit_code};
use crate::script::options::{check_declaration, suggest_optional};
use crate::script::patterns::compile_pattern;
use crate::script::quantities::NumberUnit;
use crate::script::script_io::{WEBHOOK, find_io_function};
use crate::script::value::ArgumentClosures;
use crate::script::webhook::WebhookUrl;

/// An argument of a call, by its name.
struct NamedArgument<'a> {
    name: String,
    value: ScriptType,
    /// The value, if it is written in the call.
    expr: Option<&'a Expr>,
    name_pos: Position,
}

/// The arguments of a call, divided into the positional ones and the fields of its map.
struct SplitArguments<'c, 'a> {
    positional: Vec<&'c TypedExpr<'a>>,
    named: Vec<NamedArgument<'a>>,
    /// The names that the map may have; `None` if they are not all known.
    possible_names: Option<Vec<&'c str>>,
}

impl<'a> FlowChecker<'a> {
    pub(super) fn inspect_operation(&mut self, entry: &'static CatalogueEntry, site: &CallSite<'a>) {
        let args = site.args.get(1..).unwrap_or_default();
        let given = self.inspect_arguments(entry.spec.name, list_script_params(entry), args, site.pos);
        self.note_verdict(entry, site);

        let is_multi_cluster = site.args.first().is_some_and(|handle| handle.value == ScriptType::Clusters);
        if is_multi_cluster
            && entry.spec.multi_cluster.is_none()
            && matches!(entry.spec.target, OperationTarget::Cluster | OperationTarget::ClusterOrFile)
        {
            self.report_error(refuse_multiple_clusters(&entry.spec), site.pos);
        }

        for argument in &given {
            if argument.name == "mod_revision"
                && let Some(expr) = argument.expr
            {
                self.inspect_mod_revision(expr);
            }
        }

        let mut switches = Record::new();
        for switch in given.iter().filter(|argument| argument.value == ScriptType::Bool(Some(true))) {
            switches.insert(switch.name.clone(), true);
        }

        let was_conditional = self.is_conditional;
        // A preview calls no closure, and the capability of an undo depends on a run that is not known yet.
        self.is_conditional |=
            is_dry_run(&given) || entry.all_params().any(|param| matches!(param.kind, Kind::Run { .. }));

        for (name, columns) in CLOSURE_RECORDS {
            if let Some(closure) = given.iter().find(|argument| argument.name == *name) {
                let record = ScriptType::from_kind(Kind::Record(columns), site.name);
                let min_params = if *name == COMMAND_PARAM { 0 } else { 1 };
                self.inspect_closure(&closure.value, min_params..=1, site);
                self.call_closure(&closure.value, &[&record], None);
            }
        }

        let dirs = &self.interpreter.session.setup.dirs;
        for needed in
            [entry.required_capability(dirs, &switches)].into_iter().chain(entry.extra_capability(dirs, &switches))
        {
            self.inspect_access(NeededAccess::Capability(needed), site);
        }
        self.is_conditional = was_conditional;
    }

    /// Checks a call of a function of etcdsh that is not an operation. Other calls are ignored.
    pub(super) fn inspect_own_arguments(&mut self, site: &CallSite<'a>) {
        let literals: Option<Vec<_>> = site.args.iter().map(|arg| arg.expr.get_literal_value(None)).collect();
        let first_pos = site.args.first().map_or(site.pos, |first| first.expr.start_position());

        match (site.name, literals.as_deref(), site.args.as_slice()) {
            ("exit", Some([code]), _) => {
                if let Err(problem) = parse_exit_code(code) {
                    self.report(ErrorCode::INVALID_ARGUMENT, problem, None, first_pos);
                }
            }
            ("exit", _, [code]) => self.expect_type(&code.value, &INTEGER, "the exit code", first_pos),
            ("options", Some(declaration), _) => {
                if let Err(bad) = check_declaration(declaration) {
                    self.report_error(bad, site.pos);
                }
            }
            ("connect", _, [which]) if !matches!(which.value, ScriptType::Map(_)) => {
                // The type is wrong only if all of its samples are refused.
                let refusals: Option<Vec<_>> =
                    list_samples(&which.value).into_iter().map(|which| connect_settings(which).err()).collect();
                if let Some(mut refusals) = refusals
                    && let Some(bad) = refusals.pop()
                {
                    self.report_error(bad, first_pos);
                }
            }
            ("to_int" | "to_float" | "parse_int" | "parse_size" | "parse_duration", Some([text]), _)
                if text.is_string() =>
            {
                self.inspect_conversion(site.name, text, first_pos);
            }
            (name, _, [_, pattern, ..]) if name.starts_with("regex_") => {
                if let Some(text) = pattern.value.as_literal()
                    && let Err(bad) = compile_pattern(text)
                {
                    self.report_error(bad, pattern.expr.start_position());
                }
            }
            _ => self.inspect_declared_function(site),
        }
    }

    /// Checks a call of a function that declares its parameters as an operation does.
    fn inspect_declared_function(&mut self, site: &CallSite<'a>) {
        let Some((function, params)) = find_parameters(site.name) else { return };
        let receivers = usize::from(function == WITH_SETTINGS);
        let given = self.inspect_arguments(function, params, site.args.get(receivers..).unwrap_or_default(), site.pos);

        if let Some(condition) = given.iter().find(|argument| matches!(argument.value, ScriptType::Closure(_))) {
            self.inspect_closure(&condition.value, 0..=0, site);
            let result = self.call_closure(&condition.value, &[], None).0;
            let result = self.use_value(result, site.pos);
            self.expect_type(&result, &BOOLEAN, &format!("the result of the closure passed to {function}"), site.pos);
        }

        if let Some(io_function) = find_io_function(function)
            && !is_dry_run(&given)
        {
            if function == WEBHOOK {
                self.inspect_webhook(site);
            } else {
                self.inspect_access(NeededAccess::Capability(io_function.capability), site);
            }
        }
    }

    fn inspect_access(&mut self, needed: NeededAccess<'_>, site: &CallSite<'a>) {
        if self.is_running
            && let Some(word) = self.interpreter.session.setup.capabilities.find_missing(needed)
        {
            let missing =
                MissingCapability { function: site.name.to_owned(), word, is_conditional: self.is_conditional };
            self.report_missing(missing, site.pos);
        }
    }

    fn inspect_webhook(&mut self, site: &CallSite<'a>) {
        let url = site.args.first().and_then(|url| url.value.as_literal()).filter(|url| !url.is_empty());
        match url.map(WebhookUrl::parse).transpose() {
            Ok(url) => self.inspect_access(NeededAccess::Webhook(url.as_ref()), site),
            Err(bad) => self.report_error(bad, site.pos),
        }
    }

    /// Finds the map of named arguments in a call. Returns `None` if it is a whole result, which is reported.
    fn split_arguments<'c>(
        &mut self,
        params: ParamList,
        args: &'c [TypedExpr<'a>],
        pos: Position,
    ) -> Option<SplitArguments<'c, 'a>> {
        let declared: Vec<_> = params.positional_params().collect();
        let takes_map =
            |at: usize| declared.get(at).is_some_and(|param| matches!(param.kind, Kind::Map | Kind::Record(_)));
        let is_member_row = |at: usize, value: &ScriptType| {
            declared.get(at).is_some_and(|param| param.kind == Kind::Member)
                && matches!(value, ScriptType::Map(row) if row.fields.contains_key(MemberRef::ID_COLUMN))
        };

        let mut positional: Vec<_> = args.iter().collect();

        // The map may come before or after a closure.
        let map_at = args
            .iter()
            .enumerate()
            .rposition(|(at, arg)| arg.value.name() == Some("map") && !takes_map(at) && !is_member_row(at, &arg.value));
        if let Some(TypedExpr { expr, value: ScriptType::Map(map) }) = map_at.map(|at| positional.remove(at)) {
            if let Some(source) = map.function.as_deref().filter(|source| *source != "options") {
                let problem = format!("a whole record from {source} is passed as the named arguments");
                self.report(
                    ErrorCode::TYPE_MISMATCH,
                    problem,
                    Some("pass one of its fields, such as .name".to_owned()),
                    expr.start_position(),
                );
                return None;
            }

            let named = self.list_named_arguments(map, expr, pos);
            let possible_names = match map.others {
                None => Some(map.fields.keys().map(String::as_str).collect()),
                Some(_) => None,
            };
            return Some(SplitArguments { positional, named, possible_names });
        }

        // A value of an unknown type may be the map of named arguments, or a positional argument.
        let unknown_at = args.iter().enumerate().rposition(|(at, arg)| arg.value.name().is_none() && !takes_map(at));
        if let Some(at) = unknown_at
            && args.len() > declared.len()
        {
            positional.remove(at);
        }

        let possible_names = if unknown_at.is_some() { None } else { Some(Vec::new()) };
        Some(SplitArguments { positional, named: Vec::new(), possible_names })
    }

    /// Checks positional arguments and one map of named arguments, and returns those whose names are known.
    fn inspect_arguments(
        &mut self,
        function: &'static str,
        params: ParamList,
        args: &[TypedExpr<'a>],
        pos: Position,
    ) -> Vec<NamedArgument<'a>> {
        let Some(SplitArguments { positional, named, possible_names }) = self.split_arguments(params, args, pos) else {
            return Vec::new();
        };

        // Only the number and the names of the arguments are checked here.
        let names: Record = named.iter().map(|argument| (argument.name.clone(), Value::Null)).collect();
        if let Err(bad) = params.merge_args(function, vec![Value::Null; positional.len()], names) {
            self.report_error(bad, pos);
            return named;
        }

        let declared = params.positional_params();
        let by_position = declared.zip(positional).map(|(param, TypedExpr { expr, value })| NamedArgument {
            name: param.name.to_owned(),
            value: value.clone(),
            expr: Some(expr),
            name_pos: expr.start_position(),
        });
        let given: Vec<_> = by_position.chain(named).collect();

        let mut problems = Vec::new();
        for argument in &given {
            if let Err(bad) = self.check_with_items(params, argument) {
                problems.push((bad, argument));
            }
        }

        let has_unknown = problems.iter().any(|(bad, _)| matches!(bad, BadArgument::Unknown { .. }));
        for (bad, argument) in problems {
            let problem_pos = match argument.expr {
                Some(expr) if !matches!(bad, BadArgument::Unknown { .. }) => expr.start_position(),
                _ => argument.name_pos,
            };
            self.report_error(bad, problem_pos);
        }

        // An unknown name may be a misspelling of the missing one.
        if !has_unknown && let Some(mut names) = possible_names {
            names.extend(given.iter().map(|argument| argument.name.as_str()));
            if let Some(missing) = params.find_missing(&names) {
                self.report_error(missing, pos);
            }
        }
        given
    }

    /// Checks an argument. The items of a written array are checked one by one, because they may have different types.
    fn check_with_items(&mut self, params: ParamList, argument: &NamedArgument<'a>) -> Result<(), BadArgument> {
        check_argument(params, argument)?;
        let Some(Expr::Array(items, _)) = argument.expr else { return Ok(()) };

        for item in items {
            let value = ScriptType::list_of(self.walk_expression(item));
            check_argument(params, &NamedArgument { name: argument.name.clone(), value, expr: None, ..*argument })?;
        }
        Ok(())
    }

    /// Returns the fields that a map is sure to have at a call.
    fn list_named_arguments(&self, map: &MapType, expr: &'a Expr, call: Position) -> Vec<NamedArgument<'a>> {
        let written = self.script.constant_fields.list_fields(expr);

        let mut named = Vec::new();
        for (name, field) in &map.fields {
            let Some(origin) = field.origin else { continue };
            let is_here = origin.script == self.script_index;
            let is_before_call = is_here && origin.pos < call;
            if origin.is_added && !is_before_call {
                continue;
            }

            named.push(NamedArgument {
                name: name.clone(),
                value: field.value.clone(),
                expr: written.iter().find(|(known, _)| known.name == name.as_str()).map(|(_, value)| value),
                name_pos: if is_here { origin.pos } else { call },
            });
        }
        named
    }
}

fn is_dry_run(given: &[NamedArgument<'_>]) -> bool {
    given.iter().any(|argument| argument.name == DRY_RUN && argument.value == ScriptType::Bool(Some(true)))
}

fn check_argument(params: ParamList, argument: &NamedArgument<'_>) -> Result<(), BadArgument> {
    let name = argument.name.as_str();
    let check = |value: Value| {
        params.remove_nulls(&mut Record::from_iter([(name.to_owned(), value.clone())]), suggest_optional)?;
        params.check_arg(name, Some(value))
    };
    params.check_arg(name, None)?;

    if let Some(written) = argument.expr.and_then(|expr| expr.get_literal_value(None)) {
        return ArgumentClosures::default().read_argument(name, written).map_or(Ok(()), check);
    }

    let kind = params.all_params().find(|param| param.name == name).map(|param| param.kind);
    let found = match (&argument.value, kind) {
        (ScriptType::Int(_, Some(NumberUnit::Bytes)), Some(Kind::Elapsed)) => Some(("a duration", "a size")),
        (ScriptType::Int(_, Some(NumberUnit::Nanoseconds | NumberUnit::TimeDifference)), Some(Kind::Size)) => {
            Some(("a size", "a duration"))
        }
        (ScriptType::Rows(_), Some(Kind::List(_) | Kind::Path)) => None,
        (ScriptType::Cluster | ScriptType::Clusters | ScriptType::Rows(_) | ScriptType::Range, _) => {
            argument.value.name().map(|found| ("a data value", found))
        }
        _ => None,
    };
    if let Some((expected, found)) = found {
        return Err(BadArgument::Type {
            name: Some(name.to_owned()),
            expected: expected.to_owned(),
            found: found.to_owned(),
        });
    }

    match &argument.value {
        // An empty string is a placeholder for a value that is set later.
        ScriptType::Text(TextType::Literals(texts)) if !texts.contains("") => {
            texts.iter().map(|text| check(text.as_str().into())).reduce(Result::or).unwrap_or(Ok(()))
        }
        ScriptType::List(item) if let ScriptType::Text(TextType::Literals(texts)) = &**item => {
            check(Value::List(texts.iter().map(|text| text.as_str().into()).collect()))
        }
        value => {
            // A sample shows a wrong type, but not a wrong value.
            let check_type = |sample| match check(sample) {
                Err(BadArgument::Type { name, expected, .. }) => {
                    Err(BadArgument::Type { name, expected, found: describe_type(value) })
                }
                _ => Ok(()),
            };
            list_samples(value).into_iter().map(check_type).reduce(Result::or).unwrap_or(Ok(()))
        }
    }
}

fn describe_type(value: &ScriptType) -> String {
    match value {
        ScriptType::List(item) if let Some(item) = item.name() => format!("an array with items of type {item}"),
        _ => format!("a value of type {}", value.name().unwrap_or_default()),
    }
}

/// Returns values that represent a type; none if the type is not certain.
fn list_samples(value: &ScriptType) -> Vec<Value> {
    if value.name().is_none() {
        return Vec::new();
    }

    match value {
        ScriptType::Bool(_) => vec![Value::Bool(true)],
        ScriptType::Int(_, Some(NumberUnit::Bytes)) => vec![Value::Int(1)],
        ScriptType::Int(Some(_), None) => vec![Value::Int(1)],
        ScriptType::Int(..) => vec![Value::Int(1), Value::Elapsed(1)],
        ScriptType::Float(_) => vec![Value::Float(1.0)],
        ScriptType::Text(TextType::Time) => vec!["2026-01-01".into()],
        ScriptType::Text(TextType::Name | TextType::Choice(_) | TextType::ErrorCode) => vec!["a".into(), "1".into()],
        ScriptType::Text(_) | ScriptType::Char => ["a", "1", "1s", "2026-01-01"].map(Value::from).into(),
        ScriptType::Blob => vec![Value::Blob(vec![1])],
        ScriptType::Closure(_) => vec![Value::Closure(0)],
        ScriptType::Map(_) => vec![Value::Record(Record::new())],
        ScriptType::List(item) if item.name().is_none() => vec![Value::List(Vec::new())],
        ScriptType::List(item) => list_samples(item).into_iter().map(|item| Value::List(vec![item])).collect(),
        _ => Vec::new(),
    }
}
