//! Errors in rules, with help.

use super::RulePosition;
use super::variables::{self, ExpressionType};
use crate::args::BadArgument;
use crate::error::{ErrorInfo, find_similar_name};
use crate::units::escape_word;

/// An error in a rule, with its position.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct RuleError {
    kind: RuleErrorKind,
    position: RulePosition,
}

/// Kind of an error in a rule.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(super) enum RuleErrorKind {
    #[error("is empty")]
    Empty,
    #[error("is longer than {0} characters")]
    TooLong(usize),
    #[error("is nested more than {0} levels deep")]
    TooDeep(usize),
    #[error("has an unclosed quote")]
    OpenQuote,
    #[error("has a single `=`")]
    SingleEquals,
    #[error("has a single `{0}`")]
    SingleSign(char),
    #[error("has the unexpected character {0:?}")]
    UnexpectedCharacter(char),
    #[error("has the invalid number {0:?}")]
    InvalidNumber(String),
    #[error("uses the unknown variable {0:?}")]
    UnknownVariable(String),
    #[error("ends where a value is expected")]
    UnexpectedEnd,
    #[error("has '{0}' where a value is expected")]
    ValueExpected(String),
    #[error("has '{0}' where an operator is expected")]
    OperatorExpected(String),
    #[error("has an unclosed parenthesis")]
    OpenParenthesis,
    #[error("uses `{sign}` with {found}, but it takes {takes}")]
    OperandType { sign: &'static str, found: ExpressionType, takes: &'static str },
    #[error("compares {0} with {1}")]
    IncomparableTypes(ExpressionType, ExpressionType),
    #[error("compares a version with {0:?}, which is not a version")]
    InvalidVersion(String),
    #[error("compares a role with {0:?}, which is not a role")]
    InvalidRole(String),
    #[error("divides by zero")]
    DivisionByZero,
    #[error("is {0} instead of a condition")]
    NotACondition(ExpressionType),
}

impl RuleErrorKind {
    /// Adds the position.
    pub(super) fn at_position(self, place: RulePosition) -> RuleError {
        RuleError { kind: self, position: place }
    }

    fn help(&self) -> String {
        let help = match self {
            RuleErrorKind::Empty => "write a condition such as db_free > 200MB, or omit it",
            RuleErrorKind::TooLong(_) | RuleErrorKind::TooDeep(_) => "write a shorter condition",
            RuleErrorKind::OpenQuote => "close the quote; variables need no quotes",
            RuleErrorKind::SingleEquals => "use == to compare",
            RuleErrorKind::SingleSign('&') => "use && for and",
            RuleErrorKind::SingleSign(_) => "use || for or",
            RuleErrorKind::UnexpectedCharacter(_) => {
                "the operators are + - * / % == != < > <= >= && || ! and parentheses"
            }
            RuleErrorKind::InvalidNumber(_) => "write a number such as 200, 0.5, 200MB or 1GiB",
            RuleErrorKind::UnknownVariable(name) => return suggest_name(name),
            RuleErrorKind::UnexpectedEnd | RuleErrorKind::ValueExpected(_) => {
                "add a number, a quoted text or a variable"
            }
            RuleErrorKind::OperatorExpected(word) if find_operator(word).is_some() => return suggest_name(word),
            RuleErrorKind::OperatorExpected(_) => "join conditions with && or ||, and quote texts",
            RuleErrorKind::OpenParenthesis => "close it with )",
            RuleErrorKind::OperandType { .. } => "add and compare numbers, and join conditions with && and ||",
            RuleErrorKind::IncomparableTypes(..) => "compare numbers with numbers, and texts with texts",
            RuleErrorKind::InvalidVersion(_) => "write a version such as \"3.5.6\"",
            RuleErrorKind::InvalidRole(_) => "the roles are leader, follower, learner, unstarted and unknown",
            RuleErrorKind::DivisionByZero => "use another divisor",
            RuleErrorKind::NotACondition(_) => "compare the value, for example db_free > 200MB",
        };
        help.to_owned()
    }
}

/// Returns the operator for a word that other languages use.
fn find_operator(word: &str) -> Option<&'static str> {
    match word.to_ascii_lowercase().as_str() {
        "and" => Some("&&"),
        "or" => Some("||"),
        "not" => Some("!"),
        _ => None,
    }
}

/// Suggests a variable or an operator for an unknown name.
fn suggest_name(name: &str) -> String {
    if let Some(sign) = find_operator(name) {
        return format!("use {sign} for {name}");
    }
    let names: Vec<_> = variables::all_names().collect();
    match find_similar_name(name, &names) {
        Some(near) => format!("did you mean {near}?"),
        None => format!("use one of the variables {}; quote texts", variables::main_names().join(", ")),
    }
}

impl From<RuleError> for BadArgument {
    fn from(RuleError { kind: wrong, position: place }: RuleError) -> Self {
        let place = match wrong {
            RuleErrorKind::Empty | RuleErrorKind::TooLong(_) | RuleErrorKind::NotACondition(_) => String::new(),
            _ => format!(", at character {}", place.0),
        };
        let (problem, help) = (escape_word(&wrong.to_string()), wrong.help());
        BadArgument::Invalid { name: None, problem: format!("{problem}{place}"), help: Some(help) }
    }
}

/// Reason why a rule cannot be evaluated for a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(argument = "rule")]
pub enum RuleEvaluationError {
    #[error("the rule needs {variable}, which is unknown for {member}")]
    #[info(code = "rule_value_unknown", member)]
    #[help(
        if variables::needs_quota(variable),
        "members report their quota since 3.6; for older ones, pass the value of their --quota-backend-bytes, for example `--quota 8GiB`"
    )]
    #[help(if *variable == "storage_version", "members report it since 3.6; use the variable version")]
    #[help("`status` shows the values that each member reports")]
    UnknownValue { variable: &'static str, member: String },
    #[error("the rule divides by zero at character {place} for {member}")]
    #[info(code = "rule_divides_by_zero", member)]
    #[help("check for zero first, for example db_size > 0 && …")]
    DivisionByZero { place: usize, member: String },
}
