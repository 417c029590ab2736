//! Rules: conditions on the state of a member, such as `db_free > 200MB && !is_leader`. A rule is checked completely
//! before any member is contacted.

mod parser;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use etcdsh_base::args::{BadArgument, Kind, Typed};
use etcdsh_base::error::{ErrorInfo, find_similar_name};
use etcdsh_base::units::{ByteSize, escape_line};
use etcdsh_base::version::Version;
use etcdsh_observe::view::{ClusterView, MemberRole, MemberView};
use serde::{Deserialize, Serialize};

use self::parser::parse_rule;

/// A position in a rule, counted in characters from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RulePosition(usize);

/// A condition on the state of a member.
#[derive(Clone)]
pub(crate) struct Rule {
    text: String,
    condition: Arc<RuleExpression>,
}

impl Rule {
    /// Parses a rule.
    ///
    /// # Errors
    /// The rule is invalid. The error contains the position and a suggestion.
    pub(crate) fn parse(text: &str) -> Result<Self, BadArgument> {
        let condition = Arc::new(parse_rule(text)?);
        Ok(Rule { text: text.to_owned(), condition })
    }

    /// Returns whether a member fulfils the rule.
    ///
    /// # Errors
    /// The rule needs a value that the member does not report, or divides by zero.
    pub(crate) fn is_fulfilled(&self, state: &MemberVariables<'_>) -> Result<bool, RuleEvaluationError> {
        Ok(self.condition.evaluate(state)? == RuleValue::Condition(true))
    }
}

enum RuleExpression {
    Value(RuleValue),
    Variable(&'static RuleVariable),
    /// Negation of a number or of a condition.
    Negation(Box<RuleExpression>),
    /// A binary operator with its position.
    Binary(&'static str, Box<RuleExpression>, Box<RuleExpression>, RulePosition),
}

impl RuleExpression {
    fn evaluate(&self, state: &MemberVariables<'_>) -> Result<RuleValue, RuleEvaluationError> {
        match self {
            RuleExpression::Value(value) => Ok(value.clone()),
            RuleExpression::Variable(variable) => {
                let unknown =
                    || RuleEvaluationError::UnknownValue { variable: variable.name, member: state.member_label() };
                variable.read_value(state).ok_or_else(unknown)
            }
            RuleExpression::Negation(part) => Ok(match part.evaluate(state)? {
                RuleValue::Condition(holds) => RuleValue::Condition(!holds),
                RuleValue::Number(number) => RuleValue::Number(-number),
                other => other,
            }),
            RuleExpression::Binary(sign, left, right, position) => {
                let left = left.evaluate(state)?;
                // If the left side decides the result, the right side may be unknown.
                match (*sign, &left) {
                    ("&&", RuleValue::Condition(false)) | ("||", RuleValue::Condition(true)) => return Ok(left),
                    ("&&" | "||", _) => return right.evaluate(state),
                    _ => {}
                }

                let zero =
                    || RuleEvaluationError::DivisionByZero { position: position.0, member: state.member_label() };
                apply_operator(sign, &left, &right.evaluate(state)?).ok_or_else(zero)
            }
        }
    }
}

/// Applies an operator. `None` is a division by zero.
fn apply_operator(sign: &str, left: &RuleValue, right: &RuleValue) -> Option<RuleValue> {
    if let (RuleValue::Number(a), RuleValue::Number(b)) = (left, right) {
        match sign {
            "+" => return Some(RuleValue::Number(a + b)),
            "-" => return Some(RuleValue::Number(a - b)),
            "*" => return Some(RuleValue::Number(a * b)),
            "/" | "%" if *b == 0.0 => return None,
            "/" => return Some(RuleValue::Number(a / b)),
            "%" => return Some(RuleValue::Number(a % b)),
            _ => {}
        }
    }

    let order = match (left, right) {
        (RuleValue::Number(a), RuleValue::Number(b)) => a.partial_cmp(b),
        (RuleValue::Version(a), RuleValue::Version(b)) => Some(a.cmp(b)),
        _ => None,
    };
    let holds = match sign {
        "==" => left == right,
        "!=" => left != right,
        "<" => order.is_some_and(|order| order.is_lt()),
        ">" => order.is_some_and(|order| order.is_gt()),
        "<=" => order.is_some_and(|order| order.is_le()),
        _ => order.is_some_and(|order| order.is_ge()),
    };
    Some(RuleValue::Condition(holds))
}

/// Sizes and indexes are far below 2^53, up to which a float represents every integer.
fn to_float(number: i64) -> f64 {
    number as f64
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rule({:?})", self.text)
    }
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Typed for Rule {
    const KIND: Kind = Kind::Text;
}

impl Serialize for Rule {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Rule {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Rule;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a condition such as \"db_free > 200MB\"")
            }

            fn visit_newtype_struct<D: serde::Deserializer<'de>>(self, inner: D) -> Result<Rule, D::Error> {
                let text = String::deserialize(inner)?;
                Rule::parse(&text).map_err(BadArgument::into_custom)
            }
        }

        // By this name, `args` recognizes the type.
        deserializer.deserialize_newtype_struct("$rule", Visitor)
    }
}

/// Type of an expression in a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpressionType {
    Number,
    Text,
    Version,
    Role,
    Condition,
}

impl fmt::Display for ExpressionType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ExpressionType::Number => "a number",
            ExpressionType::Text => "a string",
            ExpressionType::Version => "a version",
            ExpressionType::Role => "a role",
            ExpressionType::Condition => "a condition",
        })
    }
}

/// A value of an [`ExpressionType`]. A role is stored as text.
#[derive(Debug, Clone, PartialEq)]
enum RuleValue {
    Number(f64),
    Text(String),
    Version(Version),
    Condition(bool),
}

struct RuleVariable {
    /// Name, which is that of the column.
    name: &'static str,
    /// Name in etcd-defrag.
    alias: Option<&'static str>,
    kind: ExpressionType,
    read: fn(&MemberVariables<'_>) -> Option<RuleValue>,
}

const fn define_variable(
    name: &'static str,
    kind: ExpressionType,
    read: fn(&MemberVariables<'_>) -> Option<RuleValue>,
) -> RuleVariable {
    RuleVariable { name, alias: None, kind, read }
}

impl RuleVariable {
    const fn with_alias(self, alias: &'static str) -> Self {
        RuleVariable { alias: Some(alias), ..self }
    }

    /// Returns the value for a member, if it is known.
    fn read_value(&self, state: &MemberVariables<'_>) -> Option<RuleValue> {
        (self.read)(state)
    }
}

static VARIABLES: &[RuleVariable] = &[
    define_variable("db_size", ExpressionType::Number, |state| number_value(state.known_status()?.db_size))
        .with_alias("dbSize"),
    define_variable("db_in_use", ExpressionType::Number, |state| number_value(state.known_status()?.db_in_use))
        .with_alias("dbSizeInUse"),
    define_variable("db_free", ExpressionType::Number, |state| {
        number_value((state.known_status()?.db_size - state.known_status()?.db_in_use).max(0))
    })
    .with_alias("dbSizeFree"),
    define_variable("db_quota", ExpressionType::Number, |state| number_value(state.effective_quota()?))
        .with_alias("dbQuota"),
    define_variable("quota_usage", ExpressionType::Number, |state| {
        let quota = state.effective_quota().filter(|quota| *quota > 0)?;
        Some(RuleValue::Number(to_float(state.known_status()?.db_size) / to_float(quota)))
    })
    .with_alias("dbQuotaUsage"),
    define_variable("lag", ExpressionType::Number, |state| number_value(state.view.member_lag(state.member)?)),
    define_variable("raft_term", ExpressionType::Number, |state| number_value(state.known_status()?.raft_term)),
    define_variable("raft_index", ExpressionType::Number, |state| number_value(state.known_status()?.raft_index)),
    define_variable("raft_applied_index", ExpressionType::Number, |state| {
        number_value(state.known_status()?.raft_applied_index)
    }),
    define_variable("role", ExpressionType::Role, |state| text_value(state.view.member_role(state.member).word())),
    define_variable("is_leader", ExpressionType::Condition, |state| {
        condition_value(state.view.member_role(state.member) == MemberRole::Leader)
    }),
    define_variable("is_learner", ExpressionType::Condition, |state| condition_value(state.member.member.is_learner)),
    define_variable("name", ExpressionType::Text, |state| text_value(&state.member.member.name)),
    define_variable("member_id", ExpressionType::Text, |state| text_value(&state.member.member.id.to_string())),
    define_variable("version", ExpressionType::Version, |state| state.member.etcd_version().map(RuleValue::Version)),
    define_variable("storage_version", ExpressionType::Version, |state| {
        state.known_status()?.storage_version.as_deref().and_then(Version::parse).map(RuleValue::Version)
    }),
];

fn number_value(number: i64) -> Option<RuleValue> {
    Some(RuleValue::Number(to_float(number)))
}

fn text_value(text: &str) -> Option<RuleValue> {
    Some(RuleValue::Text(text.to_owned()))
}

#[expect(clippy::unnecessary_wraps, reason = "the value of a variable may be unknown, and this is the value of one")]
fn condition_value(holds: bool) -> Option<RuleValue> {
    Some(RuleValue::Condition(holds))
}

/// Finds a variable by its name or alias.
fn find_variable(name: &str) -> Option<&'static RuleVariable> {
    VARIABLES.iter().find(|variable| variable.name == name || variable.alias == Some(name))
}

/// Returns all names and aliases.
fn all_names() -> impl Iterator<Item = &'static str> {
    VARIABLES.iter().flat_map(|variable| [Some(variable.name), variable.alias]).flatten()
}

/// Returns the names without aliases.
fn main_names() -> Vec<&'static str> {
    VARIABLES.iter().map(|variable| variable.name).collect()
}

fn needs_quota(name: &str) -> bool {
    matches!(name, "db_quota" | "quota_usage")
}

/// The state of a member, as rules see it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberVariables<'a> {
    view: &'a ClusterView,
    member: &'a MemberView,
    quota: Option<ByteSize>,
}

impl<'a> MemberVariables<'a> {
    /// Takes the observed state of a member. The quota applies if the member does not report its own.
    pub(crate) fn new(view: &'a ClusterView, member: &'a MemberView, quota: Option<ByteSize>) -> Self {
        MemberVariables { view, member, quota }
    }

    /// Returns the member's name for an error message.
    fn member_label(&self) -> String {
        self.member.member.display_name()
    }

    fn known_status(&self) -> Option<&etcdsh_client::rpc::StatusResponse> {
        self.member.known_status()
    }

    fn effective_quota(&self) -> Option<i64> {
        self.known_status()?.db_quota.or_else(|| self.quota.map(|quota| quota.0))
    }
}

/// An error in a rule, with its position.
#[derive(Debug, Clone, PartialEq)]
struct RuleError {
    kind: RuleErrorKind,
    position: RulePosition,
}

/// Kind of an error in a rule.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
enum RuleErrorKind {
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
    #[error("uses `{sign}` with {found}, but that operator takes {takes}")]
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
    fn at_position(self, position: RulePosition) -> RuleError {
        RuleError { kind: self, position }
    }

    fn help(&self) -> String {
        let help = match self {
            RuleErrorKind::Empty => "write a condition such as db_free > 200MB, or omit the rule",
            RuleErrorKind::TooLong(_) | RuleErrorKind::TooDeep(_) => "write a shorter condition",
            RuleErrorKind::OpenQuote => "close the quote; variables need no quotes",
            RuleErrorKind::SingleEquals => "use == to compare",
            RuleErrorKind::SingleSign('&') => "use && for a logical AND",
            RuleErrorKind::SingleSign(_) => "use || for a logical OR",
            RuleErrorKind::UnexpectedCharacter(_) => {
                "the operators are + - * / % == != < > <= >= && || ! and parentheses"
            }
            RuleErrorKind::InvalidNumber(_) => "write a number such as 200, 0.5, 200MB or 1GiB",
            RuleErrorKind::UnknownVariable(name) => return suggest_name(name),
            RuleErrorKind::UnexpectedEnd | RuleErrorKind::ValueExpected(_) => {
                "add a number, a quoted string or a variable"
            }
            RuleErrorKind::OperatorExpected(word) if find_operator(word).is_some() => return suggest_name(word),
            RuleErrorKind::OperatorExpected(_) => "join conditions with && or ||, and put strings in quotes",
            RuleErrorKind::OpenParenthesis => "add the closing )",
            RuleErrorKind::OperandType { .. } => {
                "use arithmetic and ordering operators on numbers, and && and || on conditions"
            }
            RuleErrorKind::IncomparableTypes(..) => "compare numbers with numbers, and strings with strings",
            RuleErrorKind::InvalidVersion(_) => "write a version such as \"3.5.6\"",
            RuleErrorKind::InvalidRole(_) => "the roles are leader, follower, learner, unstarted and unknown",
            RuleErrorKind::DivisionByZero => "use a divisor other than zero",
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
        return format!("use {sign} instead of {name}");
    }

    let names: Vec<_> = all_names().collect();
    match find_similar_name(name, &names) {
        Some(near) => format!("did you mean {near}?"),
        None => format!("use one of the variables {}; put strings in quotes", main_names().join(", ")),
    }
}

impl From<RuleError> for BadArgument {
    fn from(RuleError { kind: error, position }: RuleError) -> Self {
        let position = match error {
            RuleErrorKind::Empty | RuleErrorKind::TooLong(_) | RuleErrorKind::NotACondition(_) => String::new(),
            _ => format!(", at character {}", position.0),
        };
        let problem = escape_line(&error.to_string());
        let help = error.help();
        BadArgument::Invalid { name: None, problem: format!("{problem}{position}"), help: Some(help) }
    }
}

/// Reason why a rule cannot be evaluated for a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(argument = "rule")]
pub(crate) enum RuleEvaluationError {
    #[error("the rule needs {variable}, which is unknown for {member}")]
    #[info(code = "rule_value_unknown", member)]
    #[help(
        if needs_quota(variable),
        "members report their quota since 3.6; for older members, pass the value of their --quota-backend-bytes, for \
         example `--quota 8GiB`"
    )]
    #[help(if *variable == "storage_version", "members report their storage version since 3.6; for older members, use the version variable")]
    #[help("`status` shows the values that each member reports")]
    UnknownValue { variable: &'static str, member: String },
    #[error("the rule divides by zero at character {position} for {member}")]
    #[info(code = "rule_divides_by_zero", member)]
    #[help("check for zero first, for example db_size > 0 && …")]
    DivisionByZero { position: usize, member: String },
}
