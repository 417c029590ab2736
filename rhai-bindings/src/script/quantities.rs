//! Sizes, durations and times in operators. In a script, a size is a number of bytes, a duration a number of
//! nanoseconds, and a time a string. A number from a result keeps its unit in its Rhai tag, so that it is never
//! mistaken for another quantity.

use std::any::TypeId;
use std::cmp::Ordering;
use std::sync::Arc;

use etcdsh_core::args::Kind;
use etcdsh_core::error::{ErrorInfo, Result};
use etcdsh_core::units::{ByteSize, ElapsedTime, format_rfc3339};
use etcdsh_core::value::{Value, parse_time};
use rhai::{
    Dynamic, Engine, EvalAltResult, FLOAT, FuncRegistration, INT, ImmutableString, Module, NativeCallContext, Position,
    RhaiFunc,
};

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::ScriptSession;

const SECOND: INT = 1_000_000_000;
/// The year 1973 in nanoseconds. A smaller number is not meant as such a time.
const EARLIEST_TIME: INT = 100_000_000 * SECOND;
/// A division by this number or a larger one converts a quantity into another unit.
const UNIT_STEP: INT = 1000;

/// The unit of an integer. The values are tags that no script would choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NumberUnit {
    /// A size in bytes.
    Bytes = 0x6574_0001,
    /// A duration in nanoseconds, from a result.
    Nanoseconds,
    /// A time minus a time, in nanoseconds. Unlike a duration in a result, it refuses numbers that may be seconds.
    TimeDifference,
}

impl NumberUnit {
    /// Returns the unit of a value.
    pub fn of(value: &Dynamic) -> Option<Self> {
        [Self::Bytes, Self::Nanoseconds, Self::TimeDifference].into_iter().find(|unit| *unit as i32 == value.tag())
    }

    /// Creates a number with this unit.
    pub fn to_number(self, number: INT) -> Dynamic {
        let mut value = Dynamic::from_int(number);
        value.set_tag(self as i32);
        value
    }

    /// Creates the value of core for a number with this unit.
    pub fn to_value(self, number: INT) -> Value {
        if self == Self::Bytes { Value::Size(number) } else { Value::Elapsed(number) }
    }

    fn noun(self) -> &'static str {
        if self == Self::Bytes { "size" } else { "duration" }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "type_mismatch")]
enum QuantityError {
    #[error("cannot compare or combine a number with the string {0:?}, which is not a size, duration or time")]
    #[help(if _0.trim().parse::<f64>().is_ok(), "add a unit, or convert the string with .to_int() or .to_float()")]
    #[help("write a size as \"2GB\", a duration as \"90s\", \"5min\", \"24h\" or \"7d\", and a time as \"2026-12-20\"")]
    NoQuantity(String),
    #[error("cannot compare or combine a {expected} with {text:?}, which is a {found}")]
    #[help("write a size as \"2GB\", and a duration as \"90s\"")]
    OtherQuantity { expected: &'static str, text: String, found: &'static str },
    #[error("cannot compare or combine a time with {0:?}, which is a duration")]
    #[help("subtract two times to get a duration: now() - time > \"24h\"")]
    DurationForTime(String),
    #[error("{0:?} is ambiguous: the unit can mean minutes or megabytes")]
    #[help("use min for minutes, or MB for megabytes")]
    Ambiguous(String),
    #[error("cannot compare or combine a {0} with the number {1}, which has no unit")]
    #[help("use a string with a unit, such as \"{_1}s\"; numeric durations and times are in nanoseconds")]
    NoUnit(&'static str, String),
    #[error("cannot compare or combine a size with a duration")]
    #[help("compare a size with \"2GB\", and a duration with \"90s\"")]
    SizeAndDuration,
    #[error("the string {0:?} is not a valid {1}")]
    #[info(code = "invalid_argument")]
    #[help(
        "write a number as \"42\" or \"1.5\", a size as \"2GB\", and a duration as \"90s\", \"5min\", \"24h\" or \"7d\""
    )]
    Unreadable(String, &'static str),
    #[error("the time is not between the years 1678 and 2262")]
    #[info(code = "invalid_argument")]
    TimeOutOfRange,
}

/// Shortens a string for a message.
fn quote(text: &str) -> String {
    text.chars().take(40).collect()
}

/// Parses a time, in nanoseconds since 1970.
pub(crate) fn read_time(text: &str) -> Option<INT> {
    // Every string operator calls this, so most strings must be rejected quickly.
    let may_be_time = text.len() < 40 && matches!(text.as_bytes(), [b'0'..=b'9', _, _, _, b'-', ..]);
    if may_be_time { parse_time(&Value::from(text)) } else { None }
}

/// Parses a size or a duration that is written with its unit.
fn read_with_unit(kind: Kind, text: &str) -> Option<INT> {
    if !text.starts_with(|c: char| c.is_ascii_digit()) || !text.ends_with(char::is_alphabetic) {
        return None;
    }

    match kind.parse_literal(text) {
        Value::Size(number) | Value::Elapsed(number) => Some(number),
        _ => None,
    }
}

fn read_duration(text: &str) -> Option<INT> {
    read_with_unit(Kind::Elapsed, text)
}

/// Returns the number that a string means next to a number with this unit, and the unit of that number.
fn read_quantity(text: &str, unit: Option<NumberUnit>) -> Result<(INT, NumberUnit), QuantityError> {
    let other =
        |unit: NumberUnit, found| QuantityError::OtherQuantity { expected: unit.noun(), text: quote(text), found };

    match (unit, read_with_unit(Kind::Size, text), read_duration(text)) {
        (None, Some(_), Some(_)) => Err(QuantityError::Ambiguous(quote(text))),
        (None | Some(NumberUnit::Bytes), Some(size), _) => Ok((size, NumberUnit::Bytes)),
        (Some(NumberUnit::Bytes), None, Some(_)) => Err(other(NumberUnit::Bytes, "duration")),
        (unit, _, Some(span)) => Ok((span, unit.unwrap_or(NumberUnit::Nanoseconds))),
        (Some(unit), Some(_), None) => Err(other(unit, "size")),
        (Some(unit), None, None) if read_time(text).is_some() => Err(other(unit, "time")),
        (_, None, None) => Err(QuantityError::NoQuantity(quote(text))),
    }
}

fn to_float(number: &Dynamic) -> FLOAT {
    number.as_float().unwrap_or_else(|_| number.as_int().unwrap_or_default() as FLOAT)
}

fn order_numbers(left: &Dynamic, right: &Dynamic) -> Option<Ordering> {
    match (left.as_int(), right.as_int()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => {
            // Rhai takes floats that differ only by their rounding as equal.
            let a = to_float(left);
            let b = to_float(right);
            let scale = if a * b == 0.0 { 1.0 } else { a.abs().max(b.abs()) };
            if (a - b).abs() / scale <= FLOAT::EPSILON { Some(Ordering::Equal) } else { a.partial_cmp(&b) }
        }
    }
}

/// Checks that two numbers can be compared or added, and returns their common unit.
fn merge_units(left: &Dynamic, right: &Dynamic) -> Result<Option<NumberUnit>, QuantityError> {
    if left.tag() == 0 && right.tag() == 0 {
        return Ok(None);
    }

    let (low, high) = if NumberUnit::of(left) < NumberUnit::of(right) { (left, right) } else { (right, left) };
    match (NumberUnit::of(low), NumberUnit::of(high)) {
        // As seconds, a larger number would be over 30 years, so it is assumed to be in nanoseconds.
        (None, Some(NumberUnit::TimeDifference)) if to_float(low) != 0.0 && to_float(low).abs() < 1e9 => {
            Err(QuantityError::NoUnit("time difference", low.to_string()))
        }
        (Some(NumberUnit::Bytes), Some(NumberUnit::TimeDifference)) => Err(QuantityError::SizeAndDuration),
        (_, unit) => Ok(unit),
    }
}

fn order_number_and_text(number: &Dynamic, text: &str) -> Result<Option<Ordering>, QuantityError> {
    let other = match (NumberUnit::of(number), read_time(text)) {
        (None, Some(time))
            if number.as_int() == Ok(0) || order_numbers(number, &EARLIEST_TIME.into()) > Some(Ordering::Less) =>
        {
            time
        }
        (None, Some(_)) => {
            return Err(QuantityError::OtherQuantity { expected: "number", text: quote(text), found: "time" });
        }
        (unit, _) => read_quantity(text, unit)?.0,
    };
    Ok(order_numbers(number, &other.into()))
}

fn order_texts(left: &str, right: &str) -> Result<Ordering, QuantityError> {
    match (read_time(left), read_time(right), left, right) {
        (Some(left), Some(right), ..) => Ok(left.cmp(&right)),
        (Some(_), None, _, text) | (None, Some(_), text, _) if read_duration(text).is_some() => {
            Err(QuantityError::DurationForTime(quote(text)))
        }
        _ => Ok(order_with_units(left, right).unwrap_or_else(|| left.cmp(right))),
    }
}

/// Orders two durations or two sizes by their values.
fn order_with_units(left: &str, right: &str) -> Option<Ordering> {
    let order = |kind| Some(read_with_unit(kind, left)?.cmp(&read_with_unit(kind, right)?));
    order(Kind::Elapsed).or_else(|| order(Kind::Size))
}

/// Orders two values, each of which is a number or a string.
fn order_values(left: &Dynamic, right: &Dynamic) -> Result<Option<Ordering>, QuantityError> {
    match (left.read_lock::<ImmutableString>(), right.read_lock::<ImmutableString>()) {
        (Some(left), Some(right)) => order_texts(&left, &right).map(Some),
        (None, Some(text)) => order_number_and_text(left, &text),
        (Some(text), None) => Ok(order_number_and_text(right, &text)?.map(Ordering::reverse)),
        (None, None) => merge_units(left, right).map(|_| order_numbers(left, right)),
    }
}

/// Reason why an operator has no result.
enum OperatorError {
    Quantity(QuantityError),
    Arithmetic(String),
}

impl From<QuantityError> for OperatorError {
    fn from(error: QuantityError) -> Self {
        OperatorError::Quantity(error)
    }
}

/// Calculates with two integers, with Rhai's own errors. The result keeps the unit if it is still the same quantity.
fn calculate(operator: &str, left: &Dynamic, right: &Dynamic) -> Result<Dynamic, OperatorError> {
    let a = left.as_int().unwrap_or_default();
    let b = right.as_int().unwrap_or_default();

    let (result, problem, unit) = match operator {
        "+" => (a.checked_add(b), "Addition overflow", merge_units(left, right)?),
        "-" => (a.checked_sub(b), "Subtraction overflow", merge_units(left, right)?),
        "*" => (a.checked_mul(b), "Multiplication overflow", NumberUnit::of(left).xor(NumberUnit::of(right))),
        "/" => {
            let keeps_unit = NumberUnit::of(right).is_none() && b.saturating_abs() < UNIT_STEP;
            let unit = if keeps_unit { NumberUnit::of(left) } else { None };
            (a.checked_div(b), if b == 0 { "Division by zero" } else { "Division overflow" }, unit)
        }
        "max" => (Some(a.max(b)), "", merge_units(left, right)?),
        _ => (Some(a.min(b)), "", merge_units(left, right)?),
    };

    let result = result.ok_or_else(|| OperatorError::Arithmetic(format!("{problem}: {a} {operator} {b}")))?;
    Ok(unit.map_or_else(|| result.into(), |unit| unit.to_number(result)))
}

/// Adds a duration to a time, or subtracts it. Returns nothing if the other value is not meant as a duration.
fn move_time(time: INT, operator: &str, other: &Dynamic, is_date: bool) -> Result<Option<Dynamic>, QuantityError> {
    let span = match (other.read_lock::<ImmutableString>(), NumberUnit::of(other)) {
        (Some(text), _) => match read_duration(&text) {
            Some(span) => span,
            None if !is_date && has_number_and_word(&text) => {
                return Err(QuantityError::Unreadable(quote(&text), "duration"));
            }
            None => return Ok(None),
        },
        (None, Some(NumberUnit::Nanoseconds | NumberUnit::TimeDifference)) => other.as_int().unwrap_or_default(),
        // A date and a number are a usual name for a file.
        (None, _) if is_date && operator == "+" => return Ok(None),
        (None, _) => return Err(QuantityError::NoUnit("time", other.to_string())),
    };

    let moved = if operator == "+" { time.checked_add(span) } else { time.checked_sub(span) };
    Ok(Some(format_rfc3339(moved.ok_or(QuantityError::TimeOutOfRange)?).into()))
}

/// Reports whether a string looks like a duration with a unit that does not exist, such as `2 weeks`.
fn has_number_and_word(text: &str) -> bool {
    let word = text.trim_start_matches(|c: char| c.is_ascii_digit());
    word.len() < text.len() && !word.trim().is_empty() && word.trim_start().chars().all(char::is_alphabetic)
}

/// Adds or subtracts two values of which at least one is a string. Returns `None` for ordinary strings.
fn combine_quantities(operator: &str, left: &Dynamic, right: &Dynamic) -> Result<Option<Dynamic>, OperatorError> {
    let left_text = left.read_lock::<ImmutableString>();
    let right_text = right.read_lock::<ImmutableString>();
    let left_time = left_text.as_deref().and_then(|text| read_time(text));
    let right_time = right_text.as_deref().and_then(|text| read_time(text));

    match (left_time, right_time) {
        (Some(later), Some(earlier)) if operator == "-" => {
            let difference = later.checked_sub(earlier).ok_or(QuantityError::TimeOutOfRange)?;
            return Ok(Some(NumberUnit::TimeDifference.to_number(difference)));
        }
        (Some(time), None) => {
            let is_date = left_text.as_deref().is_some_and(|text| !text.contains(':'));
            return Ok(move_time(time, operator, right, is_date)?);
        }
        // Other values before a time are a label.
        (None, Some(time)) if operator == "+" => return Ok(move_time(time, operator, left, true)?),
        _ => {}
    }

    match (left_text.as_deref(), right_text.as_deref()) {
        (None, Some(text)) => {
            let Some(right) = read_operand(text, operator, left)? else { return Ok(None) };
            calculate(operator, left, &right).map(Some)
        }
        (Some(text), None) => {
            let Some(left) = read_operand(text, operator, right)? else { return Ok(None) };
            calculate(operator, &left, right).map(Some)
        }
        _ => Ok(None),
    }
}

/// Returns the quantity that a string means next to a number, or `None` if the two are to be concatenated.
fn read_operand(text: &str, operator: &str, number: &Dynamic) -> Result<Option<Dynamic>, QuantityError> {
    let number_unit = NumberUnit::of(number);
    let quantity = read_quantity(text, number_unit);
    if operator == "+" && (number_unit.is_none() || quantity.is_err()) {
        return Ok(None);
    }

    let (amount, unit) = quantity?;
    Ok(Some(unit.to_number(amount)))
}

/// Changes the left value by `+`, `-`, `*` or `/`. A string grows in place.
fn apply_operator(operator: &str, left: &mut Dynamic, right: &Dynamic) -> Result<(), OperatorError> {
    if left.is_int() && right.is_int() {
        *left = calculate(operator, left, right)?;
    } else if let Some(result) = combine_quantities(operator, left, right)? {
        *left = result;
    } else {
        let mut text = into_text(std::mem::take(left));
        match operator {
            "+" => text += into_text(right.clone()),
            _ => text -= into_text(right.clone()),
        }
        *left = text.into();
    }
    Ok(())
}

/// Converts a string or an integer into a string, without copying a string.
fn into_text(value: Dynamic) -> ImmutableString {
    if value.is_string() { value.into_immutable_string().unwrap_or_default() } else { value.to_string().into() }
}

/// Registers the operators, and the functions that convert between strings and numbers.
pub fn register_quantities(engine: &mut Engine, session: &Arc<ScriptSession>) {
    // With fast operators, Rhai does not ask for a replacement of its own operators.
    engine.set_fast_operators(false);

    let int = TypeId::of::<INT>();
    let float = TypeId::of::<FLOAT>();
    let text = TypeId::of::<ImmutableString>();
    let mut operators = OperatorModule { module: Module::new(), session };

    let comparisons = [
        ("<", Ordering::is_lt as fn(Ordering) -> bool),
        ("<=", Ordering::is_le),
        (">", Ordering::is_gt),
        (">=", Ordering::is_ge),
    ];
    for (name, holds) in comparisons {
        for types in [int, float, text].into_iter().flat_map(|left| [[left, int], [left, float], [left, text]]) {
            if types == [float, float] {
                continue;
            }
            operators.add(name, types, move |left, right| Ok(order_values(left, right)?.is_some_and(holds).into()));
        }
    }

    for name in ["+", "-", "*", "/"] {
        let mut forms = vec![[int, int]];
        if matches!(name, "+" | "-") {
            forms.extend([[text, text], [text, int], [int, text]]);
        }

        for types in forms {
            operators.add(name, types, move |left, right| {
                let mut result = left.clone();
                apply_operator(name, &mut result, right)?;
                Ok(result)
            });
            operators.add(&format!("{name}="), types, move |left, right| {
                apply_operator(name, left, right)?;
                Ok(Dynamic::UNIT)
            });
        }
    }

    for name in ["max", "min"] {
        operators.add(name, [int, int], move |left, right| calculate(name, left, right));
    }

    engine.register_global_module(operators.module.into());
    register_conversions(engine, session);
}

struct OperatorModule<'a> {
    module: Module,
    session: &'a Arc<ScriptSession>,
}

impl OperatorModule<'_> {
    /// Adds a function of two values. It gets them with their tags, which a typed function would lose.
    fn add(
        &mut self,
        name: &str,
        types: [TypeId; 2],
        operator: impl Fn(&mut Dynamic, &Dynamic) -> Result<Dynamic, OperatorError> + Send + Sync + 'static,
    ) {
        let session = Arc::clone(self.session);
        let call = move |_: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| -> EngineResult<Dynamic> {
            let [left, right] = args else { return Ok(Dynamic::UNIT) };
            operator(left, right).map_err(|error| match error {
                OperatorError::Quantity(error) => to_engine_error(error.into(), &session, None),
                OperatorError::Arithmetic(problem) => EvalAltResult::ErrorArithmetic(problem, Position::NONE).into(),
            })
        };
        let call = RhaiFunc::Method {
            func: Arc::new(call),
            has_context: false,
            is_pure: true,
            const_compat: false,
            is_volatile: false,
        };

        let mut function = FuncRegistration::new(name).in_global_namespace();
        if name.starts_with(char::is_alphabetic) {
            function = function.with_params_info(["a: int", "b: int", "int"]).with_comments([
                "/// `max` returns the larger number, and `min` the smaller one. A size or duration keeps its unit.",
            ]);
        }
        function.set_into_module_raw(&mut self.module, types, call);
    }
}

fn register_conversions(engine: &mut Engine, session: &Arc<ScriptSession>) {
    type ParseFn = fn(&str) -> Option<Dynamic>;
    let parsers: [(&str, &'static str, &str, &str, ParseFn); 4] = [
        ("to_int", "integer", "int", "`\" 42\\n\".to_int()` is 42", |text| text.parse::<INT>().ok().map(Dynamic::from)),
        ("to_float", "number", "float", "`\"1.5\".to_float()` is 1.5", |text| {
            // A histogram ends with +Inf. Rhai compares infinity wrongly, so the largest number stands for it.
            let number = if text == "+Inf" { FLOAT::MAX } else { text.parse::<FLOAT>().ok()? };
            number.is_finite().then(|| Dynamic::from(number))
        }),
        ("parse_size", "size", "int", "`parse_size(\"2kB\")` is 2000 bytes", |text| {
            let size = read_with_unit(Kind::Size, text).or_else(|| text.parse().ok());
            size.map(|size| NumberUnit::Bytes.to_number(size))
        }),
        ("parse_duration", "duration", "int", "`parse_duration(\"1ms\")` is 1000000 nanoseconds", |text| {
            read_duration(text).map(|span| NumberUnit::Nanoseconds.to_number(span))
        }),
    ];

    for (name, what, result, example, parse) in parsers {
        let session = Arc::clone(session);
        FuncRegistration::new(name)
            .with_params_info(["text: string", result])
            .with_comments([format!(
                "/// Parses a string as a number: {example}. Leading and trailing whitespace is ignored."
            )])
            .register_into_engine(engine, move |ctx: NativeCallContext<'_>, text: &str| -> EngineResult<Dynamic> {
                let unreadable = || QuantityError::Unreadable(quote(text), what).into();
                parse(text.trim()).ok_or_else(|| to_engine_error(unreadable(), &session, Some(&ctx)))
            });
    }

    FuncRegistration::new("format_size")
        .with_params_info(["bytes: int", "string"])
        .with_comments(["/// Formats a size in human-readable units: `450.6 kB`."])
        .register_into_engine(engine, |bytes: INT| ByteSize(bytes).to_string());
    FuncRegistration::new("format_duration")
        .with_params_info(["nanoseconds: int", "string"])
        .with_comments(["/// Formats a duration in human-readable units: `4.8 ms`, `3 h 10 min`."])
        .register_into_engine(engine, |span: INT| {
            format!("{}{}", if span < 0 { "-" } else { "" }, ElapsedTime(span.saturating_abs()).to_words())
        });
}
