//! Checks operators and `switch`. The engine applies an operator to samples of the types, so `check` has no rules of
//! its own for sizes, durations and times. A word that is compared with a column or a code must be one that can occur.

use etcdsh_core::codes::ErrorCode;
use rhai::{Array, Dynamic, EvalAltResult, Expr, FnCallExpr, INT, Map, Position, Scope, Stmt, SwitchCasesCollection};

use super::calls::{list_written_items, merge_maps};
use super::flow::{FlowChecker, TypedExpr, ValueSlot, suggest_name};
use super::types::{BOOLEAN, INTEGER, ScriptType, TEXT, TextType};
use crate::script::quantities::{NumberUnit, read_time};

/// Limit for the words that a help lists.
const MAX_LISTED_WORDS: usize = 12;

/// The sample of a time.
const TIME: &str = "2026-01-01T00:00:00Z";

/// Why an operator or a conversion fails on samples.
struct SampleFailure {
    /// The message of the error. There is none if no function takes these types.
    problem: Option<String>,
    help: Option<String>,
}

/// Returns values that represent a type; none if the type is not certain.
fn list_samples(value: &ScriptType) -> Vec<Dynamic> {
    const NUMBER: INT = 1_000_000_000;

    if value.name().is_none() {
        return Vec::new();
    }

    match value {
        ScriptType::Bool(_) => vec![true.into()],
        ScriptType::Int(number, Some(unit)) => vec![unit.to_number(number.unwrap_or(NUMBER))],
        ScriptType::Int(Some(number), None) => vec![(*number).into()],
        ScriptType::Int(None, None) => {
            vec![
                NUMBER.into(),
                (NUMBER * NUMBER).into(),
                NumberUnit::Bytes.to_number(NUMBER),
                NumberUnit::Nanoseconds.to_number(NUMBER),
            ]
        }
        ScriptType::Float(number) => vec![number.unwrap_or(1e18).into()],
        ScriptType::Text(TextType::Literals(texts)) => texts.iter().cloned().map(Dynamic::from).collect(),
        ScriptType::Text(TextType::Time) => vec![TIME.into()],
        ScriptType::Text(TextType::Unknown | TextType::KeyBytes) => ["a", "1s", "1kB", TIME].map(Dynamic::from).into(),
        ScriptType::Text(_) => vec!["a".into()],
        ScriptType::Char => vec!['a'.into()],
        ScriptType::List(_) => vec![Array::new().into()],
        ScriptType::Map(_) => vec![Map::new().into()],
        _ => Vec::new(),
    }
}

/// Returns the group of types whose values can be equal, or be ordered.
fn find_group(value: &ScriptType) -> Option<&'static str> {
    value.name().map(|name| match name {
        "int" | "float" => "number",
        "string" | "char" | "blob" => "text",
        other => other,
    })
}

impl<'a> FlowChecker<'a> {
    pub(super) fn walk_operator(&mut self, call: &'a FnCallExpr, pos: Position) -> ScriptType {
        // A comparison with `()` may take the result of a function that returns nothing.
        let tests_for_unit = matches!(call.name.as_str(), "==" | "!=") && call.args.iter().any(Expr::is_unit);
        let mut args = Vec::new();
        for expr in call.args.iter() {
            let value = if tests_for_unit { self.walk_expression(expr) } else { self.read_value(expr) };
            args.push(TypedExpr { expr, value });
        }

        if let [left, right] = args.as_slice() {
            self.inspect_numbers(&call.name, left, right, pos);
        }

        match (call.name.as_str(), args.as_slice()) {
            ("!", [condition]) => {
                self.expect_type(&condition.value, &BOOLEAN, "a condition", condition.expr.start_position());
                BOOLEAN
            }
            (_, [number]) if find_group(&number.value) == Some("number") => match number.value {
                ScriptType::Int(..) => INTEGER,
                _ => ScriptType::Float(None),
            },
            (".." | "..=", [from, to]) => {
                for end in [from, to] {
                    self.expect_type(&end.value, &INTEGER, "a range bound", pos);
                }
                ScriptType::Range
            }
            ("==" | "!=", [left, right]) => {
                self.inspect_equality(left, right, pos);
                BOOLEAN
            }
            ("<" | "<=" | ">" | ">=", [left, right]) => {
                let groups = [find_group(&left.value), find_group(&right.value)];
                if groups.iter().all(|group| matches!(group, Some("number" | "text"))) {
                    self.apply_operator(&call.name, left, right, pos);
                } else if groups.iter().all(Option::is_some) && groups.first() != groups.last() {
                    self.report_never_equal(left, right, "cannot be compared with", pos);
                }
                BOOLEAN
            }
            (operator, [left, right]) => self.apply_operator(operator, left, right, pos),
            (_, args) => args.iter().map(|arg| arg.value.derive_unknown()).collect(),
        }
    }

    /// Returns the type of a variable after `+=` or a similar assignment.
    pub(super) fn apply_in_place(
        &mut self,
        operator: &str,
        target: &TypedExpr<'a>,
        value: &TypedExpr<'a>,
    ) -> ScriptType {
        match (operator, &target.value, &value.value) {
            ("+", ScriptType::List(_), ScriptType::List(_)) => value.value.clone(),
            ("+", ScriptType::List(_), item) => ScriptType::list_of(item.clone()),
            _ => self.apply_operator(operator, target, value, value.expr.start_position()),
        }
    }

    fn apply_operator(
        &mut self,
        operator: &str,
        left: &TypedExpr<'a>,
        right: &TypedExpr<'a>,
        pos: Position,
    ) -> ScriptType {
        let left = &left.value;
        let right = &right.value;
        match (operator, left, right) {
            ("+", ScriptType::List(_), ScriptType::List(_)) => left.join(right),
            ("+", ScriptType::Map(map), ScriptType::Map(_)) => merge_maps(map, right),
            (_, ScriptType::Never, _) | (_, _, ScriptType::Never) => ScriptType::Never,
            ("+", ScriptType::Text(TextType::Name | TextType::Choice(_)), _) => TEXT,
            ("+", ScriptType::Text(TextType::KeyBytes), _) | ("+", _, ScriptType::Text(TextType::KeyBytes)) => {
                ScriptType::Any
            }
            _ => self.apply_to_samples(operator, left, right, pos),
        }
    }

    /// Returns the type that an operator yields for samples of two types. It is a mistake only if all samples fail.
    fn apply_to_samples(&mut self, operator: &str, left: &ScriptType, right: &ScriptType, pos: Position) -> ScriptType {
        let lefts = list_samples(left);
        let rights = list_samples(right);
        if lefts.is_empty() || rights.is_empty() {
            return ScriptType::Any;
        }

        let is_exact = left.is_literal() && right.is_literal() && lefts.len() * rights.len() == 1;
        let expression = format!("a {operator} b");
        let mut result = ScriptType::Never;
        let mut failure = None;
        let mut has_worked = false;
        // Among many literals, some show what the operator does.
        for (a, b) in lefts.iter().take(4).flat_map(|a| rights.iter().take(4).map(move |b| (a, b))) {
            match self.evaluate_sample(&expression, a, b) {
                Ok(value) => {
                    has_worked = true;
                    result = result.join(&value.map(|value| describe_sample(&value, is_exact)).unwrap_or_default());
                }
                Err(problem) => failure = failure.or(Some(problem)),
            }
        }

        if !has_worked && let Some(SampleFailure { problem, help }) = failure {
            self.report(ErrorCode::TYPE_MISMATCH, reword_problem(problem, operator, left, right), help, pos);
        }
        result
    }

    /// Evaluates an expression of `a` and `b`. An overflow or a division by zero says nothing about their types, and
    /// has no value.
    fn evaluate_sample(&self, expression: &str, a: &Dynamic, b: &Dynamic) -> Result<Option<Dynamic>, SampleFailure> {
        let mut scope = Scope::new();
        scope.push_dynamic("a", a.clone()).push_dynamic("b", b.clone());

        match self.interpreter.engine.eval_expression_with_scope(&mut scope, expression).map_err(|error| *error) {
            Ok(value) => Ok(Some(value)),
            Err(EvalAltResult::ErrorFunctionNotFound(..)) => Err(SampleFailure { problem: None, help: None }),
            Err(EvalAltResult::ErrorRuntime(error, _)) => {
                let error = error.try_cast::<Map>().unwrap_or_default();
                let text = |name: &str| error.get(name).filter(|text| text.is_string()).map(ToString::to_string);
                let problem = text("message").filter(|message| !message.is_empty());
                Err(SampleFailure { problem, help: text("hint") })
            }
            Err(_) => Ok(None),
        }
    }

    /// Checks a string literal in a call such as `parse_duration("1d")`.
    pub(super) fn inspect_conversion(&mut self, function: &str, text: &Dynamic, pos: Position) {
        if let Err(SampleFailure { problem, help }) = self.evaluate_sample(&format!("{function}(a)"), text, text) {
            self.report(ErrorCode::INVALID_ARGUMENT, problem.unwrap_or_default(), help, pos);
        }
    }

    fn inspect_equality(&mut self, left: &TypedExpr<'a>, right: &TypedExpr<'a>, pos: Position) {
        self.inspect_word(&left.value, &right.value, right.expr.start_position());
        self.inspect_word(&right.value, &left.value, left.expr.start_position());

        // A variable or parameter with a written value may be meant for several types.
        let is_written = |side: &TypedExpr<'_>| side.value.is_literal() && !matches!(side.expr, Expr::Dot(..));
        if let Some(left_group) = find_group(&left.value)
            && let Some(right_group) = find_group(&right.value)
            && left_group != right_group
            && !(is_written(left) && is_written(right))
        {
            self.report_never_equal(left, right, "is never equal to", pos);
        }
    }

    fn report_never_equal(&mut self, left: &TypedExpr<'a>, right: &TypedExpr<'a>, verb: &str, pos: Position) {
        let left = left.value.name().unwrap_or_default();
        let right = right.value.name().unwrap_or_default();
        let has = |names: &[&str]| names.contains(&left) || names.contains(&right);
        let has_number = has(&["int", "float"]);
        let has_string = has(&["string"]);

        let help = if has_number && has_string {
            Some(
                "== does not convert types: use < or >, or convert the string with to_int, parse_size or parse_duration",
            )
        } else if has_number && has(&["array", "Rows"]) {
            Some("compare the number of items with .len()")
        } else if has_string && has(&["bool"]) {
            Some("write true or false without quotes")
        } else {
            None
        };

        self.report(
            ErrorCode::TYPE_MISMATCH,
            format!("a value of type {left} {verb} a value of type {right}"),
            help.map(str::to_owned),
            pos,
        );
    }

    /// Checks `value in list`.
    pub(super) fn inspect_membership(&mut self, value: &TypedExpr<'a>, list: &TypedExpr<'a>, item: &ScriptType) {
        self.inspect_word(item, &value.value, value.expr.start_position());

        let ScriptType::Text(TextType::Literals(words)) = item else { return };
        let items = list_written_items(list.expr);
        for word in words.iter() {
            let written =
                items.iter().find(|item| matches!(item, Expr::StringConstant(text, _) if text == word.as_str()));
            self.inspect_word(
                &value.value,
                &ScriptType::from_literal(word),
                written.unwrap_or(&list.expr).start_position(),
            );
        }
    }

    /// Reports a string literal that is not a possible value of a column or a code.
    fn inspect_word(&mut self, subject: &ScriptType, word: &ScriptType, pos: Position) {
        let Some(word) = word.as_literal().filter(|word| !word.is_empty()) else { return };
        let own_codes = match self.load(ValueSlot::Thrown) {
            ScriptType::Map(thrown) => thrown.find_field("code").unwrap_or_default(),
            _ => ScriptType::Never,
        };

        let mut known = match subject {
            ScriptType::Text(TextType::Choice(words)) => words.to_vec(),
            ScriptType::Text(TextType::ErrorCode) => ErrorCode::all().map(|code| code.word).collect(),
            _ => return,
        };
        let is_code = *subject == ScriptType::Text(TextType::ErrorCode);
        if is_code {
            match &own_codes {
                ScriptType::Text(TextType::Literals(codes)) => known.extend(codes.iter().map(String::as_str)),
                ScriptType::Text(TextType::ErrorCode | TextType::Choice(_)) | ScriptType::Never => {}
                // The script throws codes that it computes.
                _ => return,
            }
        }

        if known.contains(&word) {
            return;
        }

        let help = suggest_name(word, &known).unwrap_or_else(|| match known.len() {
            ..=MAX_LISTED_WORDS => format!("possible values: {}", known.join(", ")),
            _ => "see docs/reference/errors.md for all codes".to_owned(),
        });
        if is_code {
            self.report(ErrorCode::UNKNOWN_CODE, format!("there is no error code {word:?}"), Some(help), pos);
        } else {
            self.report(ErrorCode::UNKNOWN_WORD, format!("this value can never be {word:?}"), Some(help), pos);
        }
    }

    pub(super) fn walk_switch(
        &mut self,
        subject: &'a Expr,
        cases: &'a SwitchCasesCollection,
        pos: Position,
    ) -> ScriptType {
        let value = self.read_value(subject);
        let is_other_type = find_group(&value).is_some_and(|group| group != "text") && !value.is_literal();
        if is_other_type || matches!(value, ScriptType::Text(TextType::Choice(_) | TextType::ErrorCode)) {
            for (word, at) in self.find_case_words(cases, pos) {
                let word = ScriptType::from_literal(&word);
                self.inspect_word(&value, &word, at);
                self.expect_type(&word, &value, "this case", at);
            }
        }

        let mut result = if cases.def_case.is_some() { ScriptType::Never } else { ScriptType::Nothing(None) };
        self.walk_conditionally(|checker| {
            for case in &cases.expressions {
                checker.walk_condition(&case.lhs);
                result = result.join(&checker.walk_expression(&case.rhs));
            }
        });
        result
    }

    /// Finds the strings in the cases of a `switch`. The syntax tree has only their hashes, so the source is searched
    /// for strings with these hashes.
    fn find_case_words(&self, cases: &SwitchCasesCollection, switch: Position) -> Vec<(String, Position)> {
        let last_line = cases.expressions.iter().filter_map(|case| case.rhs.start_position().line()).max();
        let (Some(first_line), Some(last_line)) = (switch.line(), last_line) else { return Vec::new() };

        let mut words: Vec<(String, Position)> = Vec::new();
        for number in first_line..=last_line {
            let line = self.interpreter.sources.find_line(&self.script.source, number).unwrap_or_default();
            for (start, _) in line.match_indices('"') {
                let (before, after) = line.split_at(start);
                let Some((word, rest)) = after.get(1..).and_then(|after| after.split_once('"')) else { continue };
                let ends_case = rest.trim().is_empty()
                    || ["=>", "|", "if ", "//"].iter().any(|end| rest.trim_start().starts_with(end));
                if ends_case && words.iter().all(|(known, _)| known != word) && self.is_case(word, cases) {
                    let short = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
                    words.push((word.to_owned(), Position::new(short(number), short(before.chars().count() + 1))));
                }
            }
        }
        words
    }

    /// Reports whether a string is one of the cases. Compiling a `switch` with only this case yields its hash.
    fn is_case(&self, word: &str, cases: &SwitchCasesCollection) -> bool {
        let Ok(sample) = self.interpreter.engine.compile(format!("switch 0 {{ {word:?} => 0 }}")) else { return false };
        let [Stmt::Switch(switch, _)] = sample.statements() else { return false };
        switch.1.cases.keys().all(|hash| cases.cases.contains_key(hash))
    }
}

/// Turns the problem of an operator with samples into one about the types of its operands.
fn reword_problem(problem: Option<String>, operator: &str, left: &ScriptType, right: &ScriptType) -> String {
    let Some(problem) = problem else {
        return format!(
            "the operator {operator} does not accept the types ({}, {})",
            left.name().unwrap_or_default(),
            right.name().unwrap_or_default()
        );
    };

    // The message would quote the sample of a string that is not written in the script.
    let sampled_text = [left, right]
        .into_iter()
        .find(|value| matches!(value, ScriptType::Text(text) if !matches!(text, TextType::Literals(_))));
    match sampled_text {
        Some(ScriptType::Text(TextType::Time)) if problem.contains(TIME.split_at(10).0) => {
            "cannot compare or combine a time with this number; use another time, or a duration such as \"90s\""
                .to_owned()
        }
        Some(_) if problem.contains("\"a\"") => {
            "cannot compare or combine a number with a string that is not a size, duration or time".to_owned()
        }
        _ => problem,
    }
}

/// Returns the type of the result of an operator. Its value only counts if the operands were the real ones.
fn describe_sample(value: &Dynamic, is_exact: bool) -> ScriptType {
    match ScriptType::from_value(value) {
        ScriptType::Text(_) if read_time(&value.to_string()).is_some() => ScriptType::Text(TextType::Time),
        known @ (ScriptType::Int(..) | ScriptType::Float(_)) if is_exact => known,
        other => other.without_value(),
    }
}
