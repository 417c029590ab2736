//! Parser of rules. It finds every error that can be found without a cluster.

use etcdsh_base::value::{Value, parse_size};
use etcdsh_base::version::Version;
use etcdsh_observe::view::MemberRole;

use super::{
    ExpressionType, RuleError, RuleErrorKind, RuleExpression, RulePosition, RuleValue, find_variable, to_float,
};

#[derive(Debug, Clone, PartialEq)]
enum RuleToken {
    /// A number, or a size in bytes.
    Number(f64),
    /// A quoted string.
    Text(String),
    /// A variable, `true` or `false`.
    Name(String),
    /// An operator or a parenthesis.
    Sign(&'static str),
}

impl RuleToken {
    /// Formats the token for an error message.
    fn display_text(&self) -> String {
        match self {
            RuleToken::Number(number) => number.to_string(),
            RuleToken::Text(text) => format!("{text:?}"),
            RuleToken::Name(name) => name.clone(),
            RuleToken::Sign(sign) => (*sign).to_owned(),
        }
    }
}

/// Longer operators precede those that they begin with.
const OPERATORS: [&str; 15] = ["==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "!", "("];

/// Splits a rule into tokens.
fn tokenize(text: &str) -> Result<Vec<(RuleToken, RulePosition)>, RuleError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut position = RulePosition(1);

    loop {
        let blank = rest.chars().take_while(|letter| letter.is_whitespace()).count();
        let begin = rest.trim_start();
        position.0 += blank;
        if begin.is_empty() {
            return Ok(tokens);
        }

        let (token, after) = read_token(begin).map_err(|error| error.at_position(position))?;
        let length = begin.len() - after.len();
        tokens.push((token, position));
        position.0 += begin.get(..length).unwrap_or_default().chars().count();
        rest = after;
    }
}

/// Reads the first token, and returns it with the remaining text.
fn read_token(text: &str) -> Result<(RuleToken, &str), RuleErrorKind> {
    let first = text.chars().next().unwrap_or_default();
    if let Some(quoted) = text.strip_prefix(['"', '\'']) {
        let (inside, rest) = quoted.split_once(first).ok_or(RuleErrorKind::OpenQuote)?;
        return Ok((RuleToken::Text(inside.to_owned()), rest));
    }
    if first.is_ascii_digit() || first == '.' {
        let (number, rest) = split_while(text, |letter| letter.is_ascii_alphanumeric() || letter == '.');
        return Ok((RuleToken::Number(read_number(number)?), rest));
    }
    if first.is_alphabetic() || first == '_' {
        let (name, rest) = split_while(text, |letter| letter.is_alphanumeric() || letter == '_');
        return Ok((RuleToken::Name(name.to_owned()), rest));
    }

    for sign in OPERATORS.into_iter().chain([")"]) {
        if let Some(rest) = text.strip_prefix(sign) {
            return Ok((RuleToken::Sign(sign), rest));
        }
    }

    match first {
        '=' => Err(RuleErrorKind::SingleEquals),
        '&' | '|' => Err(RuleErrorKind::SingleSign(first)),
        _ => Err(RuleErrorKind::UnexpectedCharacter(first)),
    }
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|letter| !belongs(letter)).unwrap_or(text.len()))
}

/// Reads a number with an optional fraction, or a size such as `200MB`.
fn read_number(text: &str) -> Result<f64, RuleErrorKind> {
    let has_unit = text.contains(|letter: char| letter.is_ascii_alphabetic());
    if !has_unit && let Ok(number) = text.parse() {
        return Ok(number);
    }
    parse_size(&Value::from(text)).map(to_float).ok_or_else(|| RuleErrorKind::InvalidNumber(text.to_owned()))
}

const MAX_RULE_LENGTH: usize = 2_000;
const MAX_RULE_DEPTH: usize = 50;

pub(super) fn parse_rule(text: &str) -> Result<RuleExpression, RuleError> {
    if text.chars().count() > MAX_RULE_LENGTH {
        return Err(RuleErrorKind::TooLong(MAX_RULE_LENGTH).at_position(RulePosition(1)));
    }
    let tokens = tokenize(text)?;
    if tokens.is_empty() {
        return Err(RuleErrorKind::Empty.at_position(RulePosition(1)));
    }

    let end = RulePosition(text.chars().count() + 1);
    let mut parser = RuleParser { tokens: tokens.into_iter().peekable(), end, depth: 0 };
    let TypedExpression { expression, kind } = parser.parse_expression(0)?;

    if let Some((token, position)) = parser.tokens.next() {
        return Err(RuleErrorKind::OperatorExpected(token.display_text()).at_position(position));
    }
    if kind != ExpressionType::Condition {
        return Err(RuleErrorKind::NotACondition(kind).at_position(RulePosition(1)));
    }
    Ok(expression)
}

struct RuleParser {
    tokens: std::iter::Peekable<std::vec::IntoIter<(RuleToken, RulePosition)>>,
    end: RulePosition,
    depth: usize,
}

fn operator_precedence(sign: &str) -> Option<u8> {
    Some(match sign {
        "||" => 1,
        "&&" => 2,
        "==" | "!=" => 3,
        "<" | ">" | "<=" | ">=" => 4,
        "+" | "-" => 5,
        "*" | "/" | "%" => 6,
        _ => return None,
    })
}

/// Precedence of a unary operator, which is higher than that of any binary one.
const UNARY_PRECEDENCE: u8 = 7;

struct TypedExpression {
    expression: RuleExpression,
    kind: ExpressionType,
}

impl TypedExpression {
    fn from_literal(value: RuleValue) -> Self {
        let kind = match &value {
            RuleValue::Number(_) => ExpressionType::Number,
            RuleValue::Text(_) => ExpressionType::Text,
            RuleValue::Version(_) => ExpressionType::Version,
            RuleValue::Condition(_) => ExpressionType::Condition,
        };
        TypedExpression { expression: RuleExpression::Value(value), kind }
    }

    /// Checks the type of an operand. `takes` is the required type in the words of the error message.
    fn require_type(&self, kind: ExpressionType, sign: &'static str, takes: &'static str) -> Result<(), RuleErrorKind> {
        if self.kind == kind { Ok(()) } else { Err(RuleErrorKind::OperandType { sign, found: self.kind, takes }) }
    }
}

impl RuleParser {
    /// Parses operands and operators of at least this precedence.
    fn parse_expression(&mut self, least: u8) -> Result<TypedExpression, RuleError> {
        let mut left = self.parse_operand()?;
        while let Some((sign, precedence)) = self.peek_operator()
            && precedence >= least
        {
            let position = self.tokens.next().map_or(self.end, |(_, position)| position);
            let mut right = self.parse_expression(precedence + 1)?;
            let kind = check_operator(sign, &mut left, &mut right).map_err(|error| error.at_position(position))?;
            let expression =
                RuleExpression::Binary(sign, Box::new(left.expression), Box::new(right.expression), position);
            left = TypedExpression { expression, kind };
        }
        Ok(left)
    }

    /// Returns the next operator without consuming it.
    fn peek_operator(&mut self) -> Option<(&'static str, u8)> {
        match self.tokens.peek() {
            Some((RuleToken::Sign(sign), _)) => operator_precedence(sign).map(|precedence| (*sign, precedence)),
            _ => None,
        }
    }

    fn parse_operand(&mut self) -> Result<TypedExpression, RuleError> {
        self.depth += 1;
        let Some((token, position)) = self.tokens.next() else {
            return Err(RuleErrorKind::UnexpectedEnd.at_position(self.end));
        };
        if self.depth > MAX_RULE_DEPTH {
            return Err(RuleErrorKind::TooDeep(MAX_RULE_DEPTH).at_position(position));
        }

        let operand = match token {
            RuleToken::Number(number) => TypedExpression::from_literal(RuleValue::Number(number)),
            RuleToken::Text(text) => TypedExpression::from_literal(RuleValue::Text(text)),
            RuleToken::Name(name) => parse_name(name).map_err(|error| error.at_position(position))?,
            RuleToken::Sign("(") => self.parse_parentheses(position)?,
            RuleToken::Sign(sign @ ("-" | "!")) => self.parse_negation(sign, position)?,
            sign @ RuleToken::Sign(_) => {
                return Err(RuleErrorKind::ValueExpected(sign.display_text()).at_position(position));
            }
        };

        self.depth -= 1;
        Ok(operand)
    }

    fn parse_negation(&mut self, sign: &'static str, position: RulePosition) -> Result<TypedExpression, RuleError> {
        let operand = self.parse_expression(UNARY_PRECEDENCE)?;
        let (kind, takes) =
            if sign == "-" { (ExpressionType::Number, NUMBER) } else { (ExpressionType::Condition, CONDITION) };
        operand.require_type(kind, sign, takes).map_err(|error| error.at_position(position))?;

        Ok(TypedExpression { expression: RuleExpression::Negation(Box::new(operand.expression)), kind })
    }

    fn parse_parentheses(&mut self, open: RulePosition) -> Result<TypedExpression, RuleError> {
        let inner = self.parse_expression(0)?;
        match self.tokens.next() {
            Some((RuleToken::Sign(")"), _)) => Ok(inner),
            Some((token, position)) => Err(RuleErrorKind::OperatorExpected(token.display_text()).at_position(position)),
            None => Err(RuleErrorKind::OpenParenthesis.at_position(open)),
        }
    }
}

const NUMBER: &str = "a number";
const NUMBERS: &str = "numbers";
const CONDITION: &str = "a condition";
const CONDITIONS: &str = "conditions";

fn parse_name(name: String) -> Result<TypedExpression, RuleErrorKind> {
    match name.as_str() {
        "true" => Ok(TypedExpression::from_literal(RuleValue::Condition(true))),
        "false" => Ok(TypedExpression::from_literal(RuleValue::Condition(false))),
        _ => match find_variable(&name) {
            Some(variable) => {
                Ok(TypedExpression { expression: RuleExpression::Variable(variable), kind: variable.kind })
            }
            None => Err(RuleErrorKind::UnknownVariable(name)),
        },
    }
}

/// Checks the operand types of an operator, and returns the type of its result.
fn check_operator(
    sign: &'static str,
    left: &mut TypedExpression,
    right: &mut TypedExpression,
) -> Result<ExpressionType, RuleErrorKind> {
    match sign {
        "&&" | "||" => {
            left.require_type(ExpressionType::Condition, sign, CONDITIONS)?;
            right.require_type(ExpressionType::Condition, sign, CONDITIONS)?;
            Ok(ExpressionType::Condition)
        }
        "==" | "!=" => {
            make_comparable(left, right)?;
            Ok(ExpressionType::Condition)
        }
        "<" | ">" | "<=" | ">=" => {
            make_comparable(left, right)?;
            if !matches!(left.kind, ExpressionType::Number | ExpressionType::Version) {
                return Err(RuleErrorKind::OperandType { sign, found: left.kind, takes: "numbers or versions" });
            }
            Ok(ExpressionType::Condition)
        }
        _ => {
            left.require_type(ExpressionType::Number, sign, NUMBERS)?;
            right.require_type(ExpressionType::Number, sign, NUMBERS)?;
            if matches!(sign, "/" | "%")
                && let RuleExpression::Value(RuleValue::Number(divisor)) = &right.expression
                && *divisor == 0.0
            {
                return Err(RuleErrorKind::DivisionByZero);
            }
            Ok(ExpressionType::Number)
        }
    }
}

/// Checks that two operands can be compared. A string beside a version becomes one; beside a role, it must name one.
fn make_comparable(left: &mut TypedExpression, right: &mut TypedExpression) -> Result<(), RuleErrorKind> {
    match (left.kind, right.kind) {
        (ExpressionType::Version, ExpressionType::Text) => convert_to_version(right),
        (ExpressionType::Text, ExpressionType::Version) => convert_to_version(left),
        (ExpressionType::Role, ExpressionType::Text) => check_role(right),
        (ExpressionType::Text, ExpressionType::Role) => check_role(left),
        (left_kind, right_kind) if left_kind == right_kind => Ok(()),
        (left_kind, right_kind) => Err(RuleErrorKind::IncomparableTypes(left_kind, right_kind)),
    }
}

fn convert_to_version(operand: &mut TypedExpression) -> Result<(), RuleErrorKind> {
    let RuleExpression::Value(RuleValue::Text(text)) = &operand.expression else {
        return Err(RuleErrorKind::IncomparableTypes(ExpressionType::Version, ExpressionType::Text));
    };

    let version = Version::parse(text).ok_or_else(|| RuleErrorKind::InvalidVersion(text.clone()))?;
    *operand = TypedExpression::from_literal(RuleValue::Version(version));
    Ok(())
}

fn check_role(operand: &TypedExpression) -> Result<(), RuleErrorKind> {
    if let RuleExpression::Value(RuleValue::Text(text)) = &operand.expression
        && MemberRole::ALL.iter().all(|role| role.word() != text.as_str())
    {
        return Err(RuleErrorKind::InvalidRole(text.clone()));
    }
    Ok(())
}
