//! Follows the types of values through statements, variables, closures and functions. All scripts are walked repeatedly
//! until no type changes. Only the findings of the last walk count.

use std::collections::{HashMap, HashSet};

use etcdsh_core::codes::{self, ErrorCode};
use etcdsh_core::data_source::selects_multiple_clusters;
use etcdsh_core::error::{CallInterrupted, Error, find_similar_name};
use etcdsh_core::units::escape_word;
use rhai::{ASTFlags, Expr, FlowControl, Ident, Position, Stmt};

use super::ScriptFinding;
use super::functions::EngineFunctions;
use super::script::{ParsedScript, ScriptFunction};
use super::traps::{TrapState, is_dry_run_exit, mentions_dry_run};
use super::types::{BOOLEAN, ClosureType, FieldOrigin, FieldType, INTEGER, MapType, ScriptType, TEXT, TextType};
use crate::render::rhai_syntax::translate_text;
use crate::script::capabilities::MissingCapability;
use crate::script::engine::Interpreter;
use crate::script::error::describe_error;
use crate::script::predefined::PREDEFINED_VARIABLES;

/// Number of walks after which a type that still grows becomes unknown.
const MAX_WALKS: usize = 40;

/// Fields of a caught error besides those that all errors of core have. Most are of Rhai's own errors.
const MORE_ERROR_FIELDS: &str = "report thrown line position source actual requested expected function index length module property token tokens type variable";

/// A place that holds a value. Variables and functions are named by the address of their declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ValueSlot {
    Variable(usize),
    Parameter(usize, usize),
    This(usize),
    Result(usize),
    /// The maps that the scripts throw.
    Thrown,
}

/// The visible variables. A later one hides an earlier one of the same name.
#[derive(Default)]
struct VariableScope<'a> {
    /// In the order of their declarations.
    names: Vec<&'a str>,
    slots: HashMap<&'a str, Vec<ValueSlot>>,
}

impl<'a> VariableScope<'a> {
    fn len(&self) -> usize {
        self.names.len()
    }

    fn push(&mut self, name: &'a str, slot: ValueSlot) {
        self.names.push(name);
        self.slots.entry(name).or_default().push(slot);
    }

    fn find(&self, name: &str) -> Option<ValueSlot> {
        self.slots.get(name)?.last().copied()
    }

    fn truncate(&mut self, length: usize) {
        for name in self.names.drain(length..) {
            self.slots.entry(name).or_default().pop();
        }
    }
}

pub(super) fn address_of<T>(declaration: &T) -> usize {
    std::ptr::from_ref(declaration).addr()
}

/// An expression with its type.
#[derive(Clone)]
pub(super) struct TypedExpr<'a> {
    pub(super) expr: &'a Expr,
    pub(super) value: ScriptType,
}

pub(super) struct FlowChecker<'a> {
    pub(super) interpreter: &'a Interpreter,
    pub(super) functions: &'a EngineFunctions,
    /// The checked script comes last, after its imports.
    pub(super) scripts: &'a [ParsedScript],
    /// The script that is being walked, and its index.
    pub(super) script: &'a ParsedScript,
    pub(super) script_index: usize,
    /// False in a function that a run of the checked script never calls.
    pub(super) is_running: bool,
    pub(super) called: HashSet<usize>,
    /// True in code that a run reaches only under a condition, or after an error.
    pub(super) is_conditional: bool,
    /// The functions and closures that a run calls without any condition.
    pub(super) always_called: HashSet<usize>,
    slots: HashMap<ValueSlot, ScriptType>,
    scope: VariableScope<'a>,
    /// The function or closure that is being walked.
    function: Option<usize>,
    /// The values of `break` in the loop that is being walked.
    loop_result: ScriptType,
    walks: usize,
    has_grown: bool,
    pub(super) traps: TrapState,
    findings: Vec<ScriptFinding>,
}

/// Finds the mistakes in a script, which is the last one, and in its imports.
pub(super) fn find_mistakes(interpreter: &Interpreter, scripts: &[ParsedScript]) -> Vec<ScriptFinding> {
    let Some(script) = scripts.last() else { return Vec::new() };
    let mut checker = FlowChecker {
        interpreter,
        functions: &EngineFunctions::from_engine(&interpreter.engine),
        scripts,
        script,
        script_index: 0,
        is_running: true,
        called: HashSet::new(),
        is_conditional: false,
        always_called: HashSet::new(),
        slots: HashMap::new(),
        scope: VariableScope::default(),
        function: None,
        loop_result: ScriptType::Never,
        walks: 0,
        has_grown: false,
        traps: TrapState::default(),
        findings: Vec::new(),
    };
    checker.walk_until_stable();

    // A function without a known call may get anything.
    for (slot, value) in &mut checker.slots {
        if matches!(slot, ValueSlot::Parameter(..) | ValueSlot::This(_)) && *value == ScriptType::Never {
            *value = ScriptType::Any;
        }
    }

    checker.walk_until_stable();
    checker.findings
}

/// Findings.
impl FlowChecker<'_> {
    pub(super) fn report(&mut self, code: ErrorCode, problem: String, help: Option<String>, pos: Position) {
        self.add_finding(code.word, problem, help, pos);
    }

    pub(super) fn report_error(&mut self, error: impl Into<Error>, pos: Position) {
        let error = error.into();
        let help = error.help().map(|help| translate_text(&help));
        self.add_finding(error.code(), translate_text(&error.to_string()), help, pos);
    }

    pub(super) fn report_missing(&mut self, missing: MissingCapability, pos: Position) {
        let help = self.interpreter.session.setup.capabilities.suggest_allowing([missing.word.as_str()]);
        let finding = self.add_finding(codes::NOT_ALLOWED, missing.describe(), Some(help), pos);
        finding.missing = Some(missing);
    }

    fn add_finding(
        &mut self,
        code: &'static str,
        problem: String,
        help: Option<String>,
        pos: Position,
    ) -> &mut ScriptFinding {
        let source = self.script.source.clone();
        self.findings.push_mut(ScriptFinding { source, code, problem, help, pos, missing: None })
    }

    /// Reports a value whose type is certain, and not the expected one.
    pub(super) fn expect_type(&mut self, value: &ScriptType, expected: &ScriptType, what: &str, pos: Position) {
        if let Some(found) = value.name()
            && let Some(expected) = expected.name()
            && found != expected
        {
            let help = (expected == "bool").then(|| "use a comparison, such as != () or > 0".to_owned());
            self.report(
                ErrorCode::TYPE_MISMATCH,
                format!("{what} should be of type {expected}, not {found}"),
                help,
                pos,
            );
        }
    }

    /// Reports the use of a result that does not exist, and returns the type to go on with.
    pub(super) fn use_value(&mut self, value: ScriptType, pos: Position) -> ScriptType {
        match value {
            ScriptType::Nothing(Some(function)) => {
                let help = match self.script.find_functions(&function).next() {
                    Some(_) => "end the function with its result, or use return",
                    None if self.functions.changes_in_place(&function) => {
                        "the function modifies its variable in place; call it in a separate statement, then use the variable"
                    }
                    None => "call the function in a separate statement",
                };
                self.report(
                    ErrorCode::NO_RESULT,
                    format!("{function} returns nothing, but its result is used"),
                    Some(help.to_owned()),
                    pos,
                );
                ScriptType::Never
            }
            ScriptType::Nothing(None) => ScriptType::Unit,
            value => value,
        }
    }
}

/// Returns help that names the most similar name.
pub(super) fn suggest_name(name: &str, known: &[&str]) -> Option<String> {
    let same_letters = known.iter().find(|known| known.eq_ignore_ascii_case(name)).map(|known| (*known).to_owned());
    let near = same_letters.or_else(|| find_similar_name(name, known)).filter(|near| near != name);
    near.map(|near| format!("did you mean {}?", escape_word(&near)))
}

/// Variables and functions.
impl<'a> FlowChecker<'a> {
    fn walk_until_stable(&mut self) {
        self.walks = 0;
        loop {
            let reached_before = self.count_reached_functions();
            self.has_grown = false;
            self.walks += 1;
            self.findings.clear();

            for (index, script) in self.scripts.iter().enumerate().rev() {
                self.walk_script(script, index);
            }

            if !self.has_grown && self.count_reached_functions() == reached_before {
                return;
            }
        }
    }

    /// Counts the functions that a run may reach, those that it always reaches, and those that a dry run reaches.
    fn count_reached_functions(&self) -> usize {
        self.called.len() + self.always_called.len() + self.traps.unguarded.len()
    }

    /// Walks the top level of a script, and then its functions.
    fn walk_script(&mut self, script: &'a ParsedScript, index: usize) {
        self.script = script;
        self.script_index = index;
        self.is_running = true;
        self.traps.is_guarded = false;

        self.walk_block(&script.statements);
        if let Some(last) = script.statements.last() {
            self.inspect_last_statement(last);
        }

        // If the checked script has nothing but functions, all of them count as called.
        let is_imported = index + 1 < self.scripts.len();
        let are_all_called = !is_imported && script.statements.is_empty();
        for function in script.functions.iter().filter(|function| !function.is_closure()) {
            self.is_running = are_all_called || self.called.contains(&address_of(function));
            self.traps.is_guarded = !self.traps.unguarded.contains(&address_of(function));
            self.walk_function(function, 0);
        }
    }

    pub(super) fn load(&self, slot: ValueSlot) -> ScriptType {
        self.slots.get(&slot).cloned().unwrap_or_default()
    }

    /// Widens the type of a slot so that it includes a value.
    pub(super) fn store(&mut self, slot: ValueSlot, value: &ScriptType) {
        let stored = self.slots.entry(slot).or_default();
        let joined = stored.join(value);
        if joined != *stored {
            *stored = if self.walks > MAX_WALKS || joined.is_too_large() { ScriptType::Any } else { joined };
            self.has_grown = true;
        }
    }

    fn declare(&mut self, name: &'a str, declaration: usize, value: &ScriptType) {
        // With `f!()`, a function may change any variable.
        self.store(ValueSlot::Variable(declaration), if self.script.shares_scope { &ScriptType::Any } else { value });
        self.scope.push(name, ValueSlot::Variable(declaration));
    }

    pub(super) fn has_variable(&self, name: &str) -> bool {
        self.scope.find(name).is_some()
    }

    /// Returns the slot of a variable or of `this`.
    pub(super) fn find_slot(&self, expr: &Expr) -> Option<ValueSlot> {
        match expr {
            Expr::Variable(variable, ..) if variable.2.is_empty() => self.scope.find(&variable.1),
            Expr::ThisPtr(_) => self.function.map(ValueSlot::This),
            _ => None,
        }
    }

    fn read_unscoped(&mut self, name: &str, pos: Position) -> ScriptType {
        match name {
            "etcd" if selects_multiple_clusters(&self.interpreter.session.setup.flags) => ScriptType::Clusters,
            "etcd" => ScriptType::Cluster,
            "args" => ScriptType::list_of(TEXT),
            "opts" => ScriptType::open_map(TEXT),
            "script_path" => TEXT,
            _ => self.read_undefined(name, pos),
        }
    }

    /// Reads a name that is neither in scope nor predefined, and reports it unless it may exist at run time.
    fn read_undefined(&mut self, name: &str, pos: Position) -> ScriptType {
        if self.script.find_functions(name).next().is_some() {
            return self.point_to_function(name);
        }
        if self.script.tested_names.contains(name) || (self.script.shares_scope && self.function.is_some()) {
            return ScriptType::Any;
        }

        let visible = PREDEFINED_VARIABLES.iter().map(|(name, _)| *name).chain(self.scope.names.iter().copied());
        let mut known: Vec<_> = visible.collect();
        known.sort_unstable();
        known.dedup();

        let help = if let Some(Stmt::Var(_, flags, _)) = self.script.find_global(name)
            && flags.intersects(ASTFlags::CONSTANT)
            && self.function.is_some()
        {
            Some(format!("a function sees only its parameters; write global::{name}"))
        } else if self.script.variables.contains(name) {
            Some("the variable is defined outside this scope; a function sees only its parameters".to_owned())
        } else {
            suggest_name(name, &known)
        };
        self.report(ErrorCode::UNKNOWN_VARIABLE, format!("there is no variable named {name}"), help, pos);
        ScriptType::Never
    }

    /// Returns the type of a pointer to a function of the script.
    pub(super) fn point_to_function(&mut self, name: &str) -> ScriptType {
        let functions: Vec<_> = self.script.find_functions(name).collect();
        if self.is_running {
            self.called.extend(functions.iter().map(|function| address_of(*function)));
        }

        match functions.as_slice() {
            [only] => ScriptType::Closure(ClosureType { function: address_of(*only), params: only.params.len() }),
            _ => ScriptType::Any,
        }
    }

    /// Walks a function. A closure sees the variables around it, so its first parameters, which capture them, are
    /// skipped.
    fn walk_function(&mut self, function: &'a ScriptFunction, captured: usize) -> ScriptType {
        let id = address_of(function);
        let variables = self.scope.len();
        let params = function.params.get(captured..).unwrap_or_default();
        for (index, name) in params.iter().enumerate() {
            self.slots.entry(ValueSlot::Parameter(id, index)).or_default();
            self.scope.push(name, ValueSlot::Parameter(id, index));
        }
        self.slots.entry(ValueSlot::This(id)).or_default();

        let outer = self.function.replace(id);
        let was_conditional = std::mem::replace(&mut self.is_conditional, !self.always_called.contains(&id));
        let result = self.walk_block(&function.body);
        self.is_conditional = was_conditional;
        self.store(ValueSlot::Result(id), &result);
        for (index, name) in params.iter().enumerate() {
            self.inspect_copy(name, ValueSlot::Parameter(id, index));
        }

        self.function = outer;
        self.scope.truncate(variables);
        ScriptType::Closure(ClosureType { function: id, params: params.len() })
    }

    fn walk_closure(&mut self, pointer: &Expr, captured: usize) -> Option<ScriptType> {
        let Expr::DynamicConstant(pointer, _) = pointer else { return None };
        let name = pointer.read_lock::<rhai::FnPtr>()?.fn_name().to_owned();
        let function = self.script.find_functions(&name).find(|function| function.is_closure());
        Some(self.walk_function(function?, captured))
    }
}

/// Statements and expressions.
impl<'a> FlowChecker<'a> {
    fn walk_block(&mut self, statements: &'a [Stmt]) -> ScriptType {
        // This is how Rhai writes a closure that captures variables.
        if let [Stmt::Share(captured), Stmt::Expr(curry)] = statements
            && let Expr::FnCall(curry, _) = &**curry
            && let Some(closure) = curry.args.first().and_then(|pointer| self.walk_closure(pointer, captured.len()))
        {
            return closure;
        }

        let variables = self.scope.len();
        let mut result = ScriptType::Nothing(None);
        let was_guarded = self.traps.is_guarded;
        let taken = self.traps.taken.len();

        for (index, statement) in statements.iter().enumerate() {
            result = self.walk_statement(statement);
            self.traps.is_guarded |= is_dry_run_exit(statement);

            // The value of the last statement is that of the block.
            if index + 1 == statements.len() {
                break;
            }

            self.inspect_unused(statement, 0);
            if matches!(result, ScriptType::Rows(_)) && super::chains::ends_with_map(statement) {
                let help = "use a for loop, or read the result with .to_array()".to_owned();
                self.report(
                    ErrorCode::UNUSED_RESULT,
                    "this closure never runs, because nothing reads the rows".to_owned(),
                    Some(help),
                    statement.position(),
                );
            }
        }

        for statement in statements {
            self.inspect_unread(statement, ValueSlot::Variable(address_of(statement)));
        }

        self.traps.is_guarded = was_guarded;
        self.traps.taken.truncate(taken);
        self.scope.truncate(variables);
        result
    }

    fn walk_statement(&mut self, statement: &'a Stmt) -> ScriptType {
        match statement {
            Stmt::Expr(expr) => return self.walk_expression(expr),
            Stmt::FnCall(call, pos) => return self.walk_call(call, *pos),
            Stmt::Block(block) => return self.walk_block(block.statements()),
            Stmt::Switch(parts, pos) => return self.walk_switch(&parts.0, &parts.1, *pos),
            Stmt::If(flow, _) => return self.walk_if(flow),
            Stmt::While(flow, _) | Stmt::Do(flow, ..) => {
                self.walk_condition(&flow.expr);
                return self.walk_loop(flow);
            }
            Stmt::For(parts, _) => return self.walk_for(&parts.0, parts.1.as_ref(), &parts.2),
            Stmt::TryCatch(flow, _) => return self.walk_try(flow),
            Stmt::Var(var, ..) => self.walk_declaration(&var.0.name, address_of(statement), &var.1),
            Stmt::Assignment(parts) => {
                let (assignment, sides) = &**parts;
                let value = TypedExpr { expr: &sides.rhs, value: self.read_value(&sides.rhs) };
                if let Some(slot) = self.find_slot(&sides.lhs) {
                    self.note_assignment(slot, &sides.rhs);
                }

                // For `+=`, this is `+`.
                let operator = assignment.get_op_assignment_info().map(|info| info.5);
                self.walk_assignment(&sides.lhs, operator, value);
            }
            Stmt::BreakLoop(value, ..) => {
                let value = value.as_ref().map(|value| self.walk_expression(value)).unwrap_or_default();
                self.loop_result = self.loop_result.join(&value);
                return ScriptType::Never;
            }
            Stmt::Return(value, flags, _) => {
                let value = value.as_ref().map_or(ScriptType::Nothing(None), |value| self.walk_expression(value));
                let is_throw = flags.intersects(ASTFlags::BREAK);
                if is_throw {
                    if matches!(&value, ScriptType::Map(map) if !map.is_caught) {
                        self.store(ValueSlot::Thrown, &value);
                    }
                } else if let Some(function) = self.function {
                    self.store(ValueSlot::Result(function), &value);
                }
                return ScriptType::Never;
            }
            Stmt::Import(import, _) => drop(self.read_value(&import.0)),
            _ => {}
        }
        ScriptType::Nothing(None)
    }

    /// Walks code that a run may skip.
    pub(super) fn walk_conditionally<T>(&mut self, walk: impl FnOnce(&mut Self) -> T) -> T {
        let was_conditional = std::mem::replace(&mut self.is_conditional, true);
        let result = walk(self);
        self.is_conditional = was_conditional;
        result
    }

    /// Walks the operands of `&&`, `||` or `??`, of which a run evaluates only the first for certain.
    fn walk_operands<T>(&mut self, operands: &'a [Expr], walk: fn(&mut Self, &'a Expr) -> T) -> Vec<T> {
        let mut operands = operands.iter();
        let mut results = Vec::from_iter(operands.next().map(|first| walk(self, first)));
        self.walk_conditionally(|checker| results.extend(operands.map(|later| walk(checker, later))));
        results
    }

    fn walk_if(&mut self, flow: &'a FlowControl) -> ScriptType {
        self.walk_condition(&flow.expr);

        let was_guarded = self.traps.is_guarded;
        self.traps.is_guarded |= mentions_dry_run(&flow.expr);
        let result = self.walk_conditionally(|checker| {
            checker.walk_block(flow.body.statements()).join(&checker.walk_block(flow.branch.statements()))
        });
        self.traps.is_guarded = was_guarded;
        result
    }

    /// Walks `let name = initial`.
    fn walk_declaration(&mut self, name: &'a str, declaration: usize, initial: &'a Expr) {
        // A closure in a variable may be one of a change, which a dry run does not call.
        let was_guarded = self.traps.is_guarded;
        self.traps.is_guarded |= matches!(initial, Expr::Stmt(_) | Expr::DynamicConstant(..));
        let value = self.read_value(initial);
        self.traps.is_guarded = was_guarded;

        self.note_assignment(ValueSlot::Variable(declaration), initial);
        // Elsewhere `exit` may stand for a value, as in `found ?? exit(1)`.
        if matches!(initial, Expr::FnCall(call, _) if call.name == "exit" && value == ScriptType::Never) {
            self.use_value(ScriptType::Nothing(Some("exit".into())), initial.position());
        }
        self.declare(name, declaration, &value);
    }

    fn walk_loop(&mut self, flow: &'a FlowControl) -> ScriptType {
        let outer = std::mem::replace(&mut self.loop_result, ScriptType::Nothing(None));
        self.traps.loops += 1;
        self.walk_block(flow.body.statements());
        if let Some(last) = flow.body.statements().last() {
            self.inspect_unused(last, 0);
        }

        self.traps.loops -= 1;
        std::mem::replace(&mut self.loop_result, outer)
    }

    fn walk_for(&mut self, variable: &'a Ident, counter: Option<&'a Ident>, flow: &'a FlowControl) -> ScriptType {
        let item = match self.read_value(&flow.expr) {
            ScriptType::List(item) | ScriptType::Rows(item) => (*item).clone(),
            ScriptType::Range | ScriptType::Blob => INTEGER,
            ScriptType::Text(_) => ScriptType::Any,
            other => {
                if let Some(found) = other.name() {
                    let help = if found == "map" {
                        "loop over a field of the map, or over .keys() or .values()"
                    } else {
                        "loop over an array or a range"
                    };
                    self.report(
                        ErrorCode::TYPE_MISMATCH,
                        format!("cannot loop over a value of type {found}"),
                        Some(help.to_owned()),
                        flow.expr.start_position(),
                    );
                }
                other.derive_unknown()
            }
        };

        if let Some(slot) = self.find_slot(&flow.expr)
            && matches!(self.load(slot), ScriptType::Rows(_))
        {
            self.traps.taken.push(slot);
        }

        let variables = self.scope.len();
        self.declare(&variable.name, address_of(variable), &item);
        if let Some(counter) = counter {
            self.declare(&counter.name, address_of(counter), &INTEGER);
        }
        let result = self.walk_loop(flow);

        self.inspect_copy(&variable.name, ValueSlot::Variable(address_of(variable)));
        self.scope.truncate(variables);
        result
    }

    fn walk_try(&mut self, flow: &'a FlowControl) -> ScriptType {
        let tried = self.walk_block(flow.body.statements());
        let variables = self.scope.len();
        if let Expr::Variable(variable, ..) = &flow.expr {
            self.declare(&variable.1, address_of(&flow.expr), &self.describe_caught());
        }

        let result = tried.join(&self.walk_conditionally(|checker| checker.walk_block(flow.branch.statements())));
        self.scope.truncate(variables);
        result
    }

    /// Returns the type of the variable of `catch`.
    fn describe_caught(&self) -> ScriptType {
        let mut caught = match self.load(ValueSlot::Thrown) {
            ScriptType::Map(thrown) => thrown.without_field(None),
            _ => MapType::default(),
        };

        let sample_error = describe_error(&CallInterrupted.into(), &str::to_owned);
        let of_core =
            sample_error.iter().map(|(name, sample)| (name.as_str(), ScriptType::from_value(sample).without_value()));
        for (name, value) in of_core.chain(MORE_ERROR_FIELDS.split(' ').map(|name| (name, ScriptType::Any))) {
            let field = caught.fields.entry(name.to_owned()).or_default();
            field.value = match (name, value) {
                // Comparisons know the codes that the script throws itself.
                ("code", _) => ScriptType::Text(TextType::ErrorCode),
                ("sent", _) => field.value.join(&ScriptType::Text(TextType::Choice(&["never", "maybe", "answered"]))),
                (_, ScriptType::Unit) => field.value.join(&TEXT),
                (_, value) => field.value.join(&value),
            };
        }

        MapType { is_caught: true, ..caught }.into()
    }

    pub(super) fn walk_condition(&mut self, condition: &'a Expr) {
        let value = self.read_value(condition);
        self.expect_type(&value, &BOOLEAN, "a condition", condition.start_position());
    }

    /// Walks an expression whose value is used.
    pub(super) fn read_value(&mut self, expr: &'a Expr) -> ScriptType {
        let value = self.walk_expression(expr);
        self.use_value(value, super::chains::find_last_position(expr))
    }

    pub(super) fn walk_expression(&mut self, expr: &'a Expr) -> ScriptType {
        match expr {
            Expr::Variable(variable, _, pos) => match (self.find_slot(expr), variable.2.path.as_slice()) {
                (Some(slot), _) => {
                    self.note_read(slot, *pos);
                    self.load(slot)
                }
                (None, []) => self.read_unscoped(&variable.1, *pos),
                (None, [module]) => self.read_module_variable(module, &variable.1),
                _ => ScriptType::Any,
            },
            Expr::ThisPtr(_) => self.find_slot(expr).map_or(ScriptType::Any, |slot| self.load(slot)),
            Expr::Stmt(block) => self.walk_block(block.statements()),
            Expr::FnCall(call, pos) => self.walk_call(call, *pos),
            Expr::Dot(..) | Expr::Index(..) => self.walk_chain(expr, None),
            Expr::Array(items, _) => ScriptType::list_of(items.iter().map(|item| self.read_value(item)).collect()),
            Expr::Map(..) => {
                let mut map = MapType::default();
                for (name, value) in self.script.constant_fields.list_fields(expr) {
                    let origin = Some(FieldOrigin { script: self.script_index, pos: name.pos, is_added: false });
                    map.fields.insert(name.name.to_string(), FieldType { value: self.read_value(value), origin });
                }
                map.into()
            }
            Expr::StringConstant(text, pos) => {
                self.inspect_quotes(text, *pos);
                ScriptType::from_literal(text)
            }
            Expr::InterpolatedString(parts, pos) => {
                let mut written = String::new();
                for part in parts {
                    match part {
                        Expr::StringConstant(text, _) => written += text,
                        _ => drop(self.read_value(part)),
                    }
                }
                self.inspect_quotes(&written, *pos);
                TEXT
            }
            Expr::And(conditions, _) | Expr::Or(conditions, _) => {
                self.walk_operands(conditions, Self::walk_condition);
                BOOLEAN
            }
            Expr::Coalesce(values, _) => self.walk_operands(values, Self::walk_expression).into_iter().collect(),
            _ => self.walk_closure(expr, 0).unwrap_or_else(|| {
                expr.get_literal_value(None).map_or(ScriptType::Any, |value| ScriptType::from_value(&value))
            }),
        }
    }
}
