//! Warnings about code that runs without an error, and probably does not do what was meant.

use std::collections::{HashMap, HashSet};

use etcdsh_core::args::{DRY_RUN, Kind};
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::codes::{self, ErrorCode};
use rhai::{ASTFlags, Expr, FnCallExpr, Position, Stmt};

use super::calls::CallSite;
use super::flow::{FlowChecker, TypedExpr, ValueSlot};
use super::types::{MapType, ScriptType, TextType};
use crate::script::quantities::NumberUnit;

pub(super) const WARNING_CODES: [&str; 8] = [
    codes::WRONG_SCALE,
    codes::WRONG_VALUE,
    codes::INTEGER_DIVISION,
    codes::WRONG_QUOTES,
    codes::IGNORED_RESULT,
    codes::MISSING_DRY_RUN,
    codes::LOST_CHANGE,
    codes::STRING_AS_NUMBER,
];

/// The number of functions through which an unused result is followed.
const MAX_CALL_DEPTH: usize = 4;

/// What a walk has seen so far.
#[derive(Default)]
pub(super) struct TrapState {
    /// The expressions and variables that hold the quotient of two integers.
    quotients: HashSet<Position>,
    quotient_slots: HashSet<ValueSlot>,
    /// True if the script has the option `dry_run`.
    pub(super) has_dry_run: bool,
    /// True in code that a dry run may not reach.
    pub(super) is_guarded: bool,
    /// The functions that a dry run reaches.
    pub(super) unguarded: HashSet<usize>,
    /// True in the arguments of a function that has escape sequences of its own.
    pub(super) has_own_escapes: bool,
    pub(super) loops: usize,
    /// The calls that only return their verdict, by script and position, with the name of the function.
    pub(super) verdicts: HashMap<(usize, Position), String>,
    /// The calls of `run`, by script and position.
    runs: HashMap<(usize, Position), RunCall>,
    /// The variables that were read, and those whose last use has changed a part of them.
    pub(super) read: HashSet<ValueSlot>,
    changed: HashMap<ValueSlot, Position>,
    /// The streams that were certainly read to their end.
    pub(super) taken: Vec<ValueSlot>,
}

/// What is certain about a call of `run`.
#[derive(Clone, Copy)]
struct RunCall {
    /// True if it lacks the option `check`, and so throws if the program fails.
    throws: bool,
    /// True if a dry run reaches it, and skips the program.
    is_skipped: bool,
}

/// Reports whether a condition depends on the dry run, by the names in it.
pub(super) fn mentions_dry_run(condition: &Expr) -> bool {
    format!("{condition:?}").to_lowercase().contains("dry")
}

/// Returns the call of a function without a module that a statement consists of.
fn find_call(statement: &Stmt) -> Option<(&FnCallExpr, Position)> {
    let found = match statement {
        Stmt::FnCall(call, pos) => (&**call, *pos),
        Stmt::Expr(expr) if let Expr::FnCall(call, pos) = &**expr => (&**call, *pos),
        _ => return None,
    };
    Some(found).filter(|(call, _)| call.namespace.is_empty())
}

/// Returns the name of the field or method at the end of an expression.
fn find_last_name(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Dot(chain, ..) | Expr::Index(chain, ..) => find_last_name(&chain.rhs),
        Expr::Property(property, _) => Some(&property.2),
        Expr::MethodCall(call, _) => Some(&call.name),
        _ => None,
    }
}

fn is_ordering(operator: &str) -> bool {
    matches!(operator, "<" | "<=" | ">" | ">=")
}

/// Reports whether an operand must have a fraction: it is compared with one, or multiplied to get a percentage.
fn needs_fraction(operator: &str, operand: &Expr, other: &ScriptType) -> bool {
    if operator == "*" {
        let is_hundred = matches!(other, ScriptType::Int(Some(100), _) | ScriptType::Float(Some(100.0)));
        // Rounding down to a multiple divides by a number that is written too.
        let is_rounding = matches!(operand, Expr::FnCall(call, _) if call.args.last().is_some_and(Expr::is_constant));
        return is_hundred && !is_rounding;
    }

    let is_comparison = is_ordering(operator) || operator == "==";
    let is_fraction = matches!(*other, ScriptType::Float(number) if number.is_none_or(|number| number.fract() != 0.0));
    is_comparison && is_fraction
}

/// Returns the problem and the help if an operator gets a result of an operation and a literal that cannot be meant.
fn find_wrong_literal(
    operator: &str,
    result: &TypedExpr<'_>,
    literal: &ScriptType,
) -> Option<(ErrorCode, &'static str, &'static str)> {
    let name = find_last_name(result.expr)?;
    let is_order = is_ordering(operator);
    let is_share = || {
        CATALOGUE
            .iter()
            .flat_map(|entry| entry.shape.columns())
            .any(|column| column.name == name && column.kind == Kind::Share)
    };
    let is_above_one = matches!(literal, ScriptType::Int(Some(2..), None) | ScriptType::Float(Some(2.0..)));

    match (&result.value, literal) {
        (ScriptType::Float(None), _) if is_order && is_above_one && is_share() => {
            Some((ErrorCode::WRONG_SCALE, "this column is a fraction from 0 to 1", "write 0.8 for 80 %"))
        }
        (ScriptType::Int(None, Some(NumberUnit::Nanoseconds)), ScriptType::Int(Some(1..100_000), None)) if is_order => {
            Some((
                ErrorCode::WRONG_SCALE,
                "a duration is compared with this number of nanoseconds",
                "write a duration such as \"30s\" or \"30d\"",
            ))
        }
        (ScriptType::Int(None, Some(NumberUnit::Bytes)), ScriptType::Int(Some(2..=16), None)) if is_order => Some((
            ErrorCode::WRONG_SCALE,
            "a size is compared with this number of bytes",
            "write a size such as \"2GB\"",
        )),
        (ScriptType::Text(TextType::Name), _)
            if ["error", "lease", "leader"].contains(&name)
                && matches!(operator, "==" | "!=")
                && literal.as_literal() == Some("") =>
        {
            Some((
                ErrorCode::WRONG_VALUE,
                "this column is never an empty string",
                "compare it with (), the missing value",
            ))
        }
        (_, ScriptType::Int(Some(0), None)) if operator == "..=" && name == "len" => Some((
            ErrorCode::WRONG_VALUE,
            "this range includes the length, which is not an index",
            "write .. instead of ..=",
        )),
        _ => None,
    }
}

/// Reports whether a statement leaves its block, depending on the dry run.
pub(super) fn is_dry_run_exit(statement: &Stmt) -> bool {
    let Stmt::If(flow, _) = statement else { return false };
    let leaves = |last: &Stmt| {
        matches!(last, Stmt::Return(..) | Stmt::BreakLoop(..))
            || find_call(last).is_some_and(|(call, _)| call.name == "exit")
    };
    flow.body.statements().last().is_some_and(leaves) && mentions_dry_run(&flow.expr)
}

impl<'a> FlowChecker<'a> {
    fn is_quotient(&self, expr: &Expr) -> bool {
        matches!(expr, Expr::FnCall(_, pos) if self.traps.quotients.contains(pos))
            || self.find_slot(expr).is_some_and(|slot| self.traps.quotient_slots.contains(&slot))
    }

    /// Checks an operator with two operands.
    pub(super) fn inspect_numbers(
        &mut self,
        operator: &str,
        left: &TypedExpr<'a>,
        right: &TypedExpr<'a>,
        pos: Position,
    ) {
        if let ("/", ScriptType::Int(..), ScriptType::Int(..)) = (operator, &left.value, &right.value) {
            self.traps.quotients.insert(pos);
        } else if operator == "/" {
            self.traps.quotients.remove(&pos);
        }

        for (one, other) in [(left, right), (right, left)] {
            if let Some((code, problem, help)) = find_wrong_literal(operator, one, &other.value) {
                self.report(code, problem.to_owned(), Some(help.to_owned()), pos);
            }

            if needs_fraction(operator, one.expr, &other.value) && self.is_quotient(one.expr) {
                let help = "convert one operand of the division with .to_float()".to_owned();
                self.report(
                    ErrorCode::INTEGER_DIVISION,
                    "dividing two integers drops the fraction".to_owned(),
                    Some(help),
                    pos,
                );
            }

            let is_number = matches!(other.value, ScriptType::Int(_, None) | ScriptType::Float(_));
            if is_ordering(operator) && is_number && one.value == ScriptType::Text(TextType::KeyBytes) {
                let help = "convert it first with .to_int() or .to_float()".to_owned();
                self.report(
                    ErrorCode::STRING_AS_NUMBER,
                    "keys and values are strings, and this one is compared with a number".to_owned(),
                    Some(help),
                    pos,
                );
            }
        }
    }

    pub(super) fn inspect_mod_revision(&mut self, value: &Expr) {
        if let Some(name @ ("version" | "create_revision")) = find_last_name(value) {
            let help = "pass the mod_revision of the row that was read".to_owned();
            self.report(
                ErrorCode::WRONG_VALUE,
                format!("{name} is not the revision of the last change"),
                Some(help),
                value.start_position(),
            );
        }
    }

    /// Records a new value of a variable.
    pub(super) fn note_assignment(&mut self, slot: ValueSlot, value: &Expr) {
        self.traps.taken.retain(|taken| *taken != slot);
        if self.is_quotient(value) {
            self.traps.quotient_slots.insert(slot);
        } else {
            self.traps.quotient_slots.remove(&slot);
        }
    }

    fn find_character(&self, pos: Position) -> Option<char> {
        let line = self.interpreter.sources.find_line(&self.script.source, pos.line()?)?;
        line.chars().nth(pos.position()?.checked_sub(1)?)
    }

    /// Reports whether the text after a `${` is meant as Rhai: it begins with a variable of the script or with a call.
    fn is_interpolation(&self, text: &str) -> bool {
        let name = text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        let rest = text.get(name.len()..).unwrap_or_default();

        let is_variable = self.has_variable(name) || name == "etcd";
        let is_call = !name.is_empty() && rest.starts_with('(');
        rest.contains('}') && (is_variable || is_call)
    }

    /// Checks a string, or a part of one between its `${}`.
    pub(super) fn inspect_quotes(&mut self, text: &str, start: Position) {
        if !text.contains(['$', '\\']) {
            return;
        }

        let quote = self.find_character(start);
        let has_escape = text.contains("\\n") || text.contains("\\t");

        let (problem, help) = match quote {
            Some('"') if text.split("${").skip(1).any(|after| self.is_interpolation(after)) => {
                ("${…} stays as it is between double quotes", "write the string between backticks")
            }
            Some('`') if !self.traps.has_own_escapes && has_escape && !text.contains(['"', '[']) => {
                ("\\n and \\t stay as they are between backticks", "add them in double quotes: `…` + \"\\n\"")
            }
            _ => return,
        };
        self.report(ErrorCode::WRONG_QUOTES, problem.to_owned(), Some(help.to_owned()), start);
    }

    /// Checks a statement whose value is not used.
    pub(super) fn inspect_unused(&mut self, statement: &'a Stmt, depth: usize) {
        let call = find_call(statement);
        // The value of a function, a branch or a block is that of its last statement, which is then unused too.
        let last: Vec<&Stmt> = match (statement, call) {
            (Stmt::Expr(expr), None) => return self.inspect_unread_verdict(expr),
            (_, Some((call, _))) if depth < MAX_CALL_DEPTH => {
                self.script.find_functions(&call.name).filter_map(|function| function.body.last()).collect()
            }
            (Stmt::If(flow, _) | Stmt::TryCatch(flow, _), _) => {
                [&flow.body, &flow.branch].into_iter().filter_map(|block| block.statements().last()).collect()
            }
            (Stmt::Block(block), _) => block.statements().last().into_iter().collect(),
            _ => return,
        };

        for inner in last {
            self.inspect_unused(inner, depth + usize::from(call.is_some()));
        }
    }

    /// Checks the declarations of a block at its end.
    pub(super) fn inspect_unread(&mut self, statement: &Stmt, slot: ValueSlot) {
        let Stmt::Var(var, flags, _) = statement else { return };
        if var.0.name.starts_with('_')
            || flags.intersects(ASTFlags::EXPORTED | ASTFlags::CONSTANT)
            || self.traps.read.contains(&slot)
        {
            return;
        }

        self.inspect_unread_verdict(&var.1);
    }

    /// Remembers the options of a call of `run`, and marks the fields of its result with the place of the call.
    pub(super) fn note_run(&mut self, site: &CallSite<'a>, result: ScriptType) -> ScriptType {
        let find_option = |name| match site.args.get(1).map(|options| &options.value) {
            Some(ScriptType::Map(options)) => options.find_field(name),
            other => other.map(|_| ScriptType::Any),
        };
        let may_be_dry = match find_option(DRY_RUN) {
            None => self.traps.has_dry_run,
            Some(given) => matches!(given, ScriptType::Bool(None | Some(true))),
        };
        let is_skipped = may_be_dry && self.is_running && !self.traps.is_guarded;
        let call = RunCall { throws: find_option("check").is_none(), is_skipped };
        self.traps.runs.insert((self.script_index, site.pos), call);

        let ScriptType::Map(result) = result else { return result };
        let mut result = (*result).clone();
        for field in result.fields.values_mut() {
            field.origin = Some(self.added_at(site.pos));
        }
        result.into()
    }

    /// Checks that a field is read, if it belongs to the result of `run`.
    pub(super) fn inspect_run_result(&mut self, result: &MapType, name: &str, pos: Position) {
        let Some(origin) = result.fields.get(name).and_then(|field| field.origin) else { return };
        let Some(&call) = self.traps.runs.get(&(origin.script, origin.pos)) else { return };

        if call.throws && matches!(name, "success" | "status") {
            let problem = format!("{name} never shows a failure here, because run throws if the program fails");
            let help = "pass #{ check: false } to run, or remove the test".to_owned();
            self.report(ErrorCode::WRONG_VALUE, problem, Some(help), pos);
        }

        if call.is_skipped && !self.traps.is_guarded {
            let problem = "a dry run skips this program, and then cannot read its result".to_owned();
            let help = "if the program only reads, pass #{ dry_run: false } to run; otherwise use its result only in a \
                        real run";
            self.report(ErrorCode::MISSING_DRY_RUN, problem, Some(help.to_owned()), pos);
        }
    }

    /// Records that a variable is read.
    pub(super) fn note_read(&mut self, slot: ValueSlot, pos: Position) {
        self.traps.read.insert(slot);
        self.traps.changed.remove(&slot);

        if self.traps.taken.contains(&slot) {
            let help = "a stream can be read only once; keep its rows with .to_array()".to_owned();
            self.report(
                ErrorCode::STREAM_TAKEN,
                "the rows of this stream were already read".to_owned(),
                Some(help),
                pos,
            );
        }
    }

    /// Records that a part of a variable is changed. In a loop, an earlier read may see that.
    pub(super) fn note_change(&mut self, slot: ValueSlot, was_read: bool, pos: Position) {
        if !was_read {
            self.traps.read.remove(&slot);
        }
        if !was_read || self.traps.loops == 0 {
            self.traps.changed.insert(slot, pos);
        }
    }

    /// Checks a parameter or the variable of a loop at the end of its scope.
    pub(super) fn inspect_copy(&mut self, name: &str, slot: ValueSlot) {
        self.traps.read.remove(&slot);
        if let Some(pos) = self.traps.changed.remove(&slot) {
            let help = match slot {
                ValueSlot::Parameter(..) => "a function gets copies of its arguments; return the new value",
                _ => "a loop gets copies of the items; assign to the array by index, or build a new one with map",
            };
            self.report(
                ErrorCode::LOST_CHANGE,
                format!("this changes only a copy: {name}"),
                Some(help.to_owned()),
                pos,
            );
        }
    }
}
