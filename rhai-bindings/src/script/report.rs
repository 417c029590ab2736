//! Error reports for scripts: message, source line, help and call stack.

use std::fmt::Write as _;

use etcdsh_core::catalogue::find_entry;
use etcdsh_core::error::{Error, find_similar_name};
use etcdsh_core::frontend::suggestions::suggest_operation;
use etcdsh_core::output::display::ColourRole;
use etcdsh_core::severity::Severity;
use etcdsh_core::units::escape_text;
use itertools::Itertools;
use nu_ansi_term::Style;
use rhai::{Dynamic, Engine, EvalAltResult, ImmutableString, LexError, Map, ParseError, ParseErrorType, Position};
use serde_json::Value as Json;

use crate::render::json_value::SerializedValue;
use crate::render::language::CommandLanguage;
use crate::script::check::ScriptFinding;
use crate::script::command_hint::suggest_rhai_call;
use crate::script::docs;
use crate::script::engine::{Interpreter, MAX_CALL_LEVELS, ScriptFailure};
use crate::script::error::{ETCD_ERROR, describe_error};
use crate::script::field_help::{MapFields, suggest_field};
use crate::script::parsing::parse_script;
use crate::script::predefined::PREDEFINED_VARIABLES;
use crate::script::source::{SourceTexts, mask_script_line};
use crate::script::stop_reason::StopReason;
use crate::script::value::from_dynamic;

/// Limit for reported calls.
const MAX_FRAMES: usize = 8;

/// Description of a failure.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FailureReport {
    headline: String,
    is_warning: bool,
    place: Option<SourcePosition>,
    /// Labelled lines below the source line.
    notes: Vec<(&'static str, String)>,
    /// Fields of the thrown map, for JSON output.
    thrown_fields: serde_json::Map<String, Json>,
}

/// Fields of a thrown map that JSON output includes, besides message and position.
const JSON_FIELDS: &[&str] =
    &["code", "hint", "member", "endpoint", "sent", "retryable", "outcome", "argument", "causes", "report"];

#[derive(Debug, Clone, PartialEq, Eq)]
struct SourcePosition {
    source: String,
    line: usize,
    /// Column in characters, from one. Some errors have only a line.
    column: Option<usize>,
}

impl SourcePosition {
    fn new(source: &str, position: Position) -> Option<SourcePosition> {
        Some(SourcePosition { source: source.to_owned(), line: position.line()?, column: position.position() })
    }
}

impl std::fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.source, self.line)?;
        if let Some(column) = self.column {
            write!(f, ":{column}")?;
        }
        Ok(())
    }
}

impl FailureReport {
    /// Creates a report without a script position.
    pub fn from_message(problem: &str) -> Self {
        FailureReport { headline: problem.to_owned(), ..FailureReport::default() }
    }

    /// Creates the report of an error of core.
    pub fn from_core_error(error: &Error, translate: &dyn Fn(&str) -> String) -> Self {
        let mut report = FailureReport::default();
        describe_thrown_map(&mut report, &describe_error(error, translate));
        report
    }

    /// Adds advice.
    #[must_use]
    pub fn with_help(mut self, help: impl Into<String>) -> Self {
        self.notes.push(("help", help.into()));
        self
    }

    /// Returns the fields for JSON output. Missing fields are null.
    pub fn json_fields(&self) -> serde_json::Map<String, Json> {
        let mut fields: serde_json::Map<_, _> = JSON_FIELDS
            .iter()
            .map(|name| ((*name).to_owned(), self.thrown_fields.get(*name).cloned().unwrap_or_default()))
            .collect();

        let mut set = |name: &str, value: Json| drop(fields.insert(name.to_owned(), value));
        if !self.thrown_fields.contains_key("hint") {
            set("hint", self.notes.iter().find(|(label, _)| *label == "help").map(|(_, help)| help.as_str()).into());
        }
        set("message", self.headline.as_str().into());
        set("source", self.place.as_ref().map(|place| place.source.as_str()).into());
        set("line", self.place.as_ref().map(|place| place.line).into());
        set("position", self.place.as_ref().and_then(|place| place.column).into());
        fields
    }
}

impl Interpreter {
    /// Describes a failure. Returns `None` if the script ended itself.
    pub fn describe_failure(&self, failure: ScriptFailure) -> Option<FailureReport> {
        let locate =
            |place: Option<(String, Position)>| place.and_then(|(source, at)| SourcePosition::new(&source, at));

        match failure {
            ScriptFailure::Syntax { source, error } => Some(FailureReport {
                headline: error.err_type().to_string(),
                place: SourcePosition::new(&source, error.position()),
                notes: self.suggest_syntax(&source, &error).into_iter().map(|help| ("help", help)).collect(),
                ..FailureReport::default()
            }),
            ScriptFailure::Thrown { source, error, maps } => {
                let field = match error.unwrap_inner() {
                    EvalAltResult::ErrorPropertyNotFound(field, _) => Some(field.clone()),
                    _ => None,
                };
                let mut report = describe_thrown_error(self, source, *error);
                if let Some(field) = field
                    && let Some(help) = self.suggest_field(&report, &field, &maps)
                {
                    report.notes.insert(0, ("help", help));
                }
                Some(report)
            }
            ScriptFailure::Stopped(StopReason::Interrupted(map), place) => {
                let mut report = FailureReport { place: locate(place), ..FailureReport::from_message("interrupted") };
                if let Some(map) = map {
                    describe_thrown_map(&mut report, &map);
                }
                Some(report)
            }
            ScriptFailure::Stopped(StopReason::OutputFailed(reason), _) => {
                Some(FailureReport::from_message(&format!("cannot write the output: {reason}")))
            }
            ScriptFailure::Stopped(StopReason::MemoryExceeded, place) => Some(FailureReport {
                place: locate(place),
                headline: "the script was stopped because it used too much memory".to_owned(),
                notes: vec![("help", "process rows in a loop, and keep only the data that you need".to_owned())],
                ..FailureReport::default()
            }),
            ScriptFailure::Stopped(StopReason::Exit(_) | StopReason::OutputClosed, _) => None,
        }
    }

    /// Suggests what to write in place of the syntax of other languages.
    pub(super) fn suggest_syntax(&self, source: &str, error: &ParseError) -> Option<String> {
        let line = error.position().line();
        let column = error.position().position().unwrap_or(1);
        let text = line.and_then(|line| self.sources.find_line(source, line)).unwrap_or_default();
        let offset = text.char_indices().nth(column.saturating_sub(1)).map_or(text.len(), |(at, _)| at);
        let (before, rest) = text.split_at(offset);

        let reserved = if let ParseErrorType::Reserved(word) = error.err_type() { Some(word.as_str()) } else { None };
        let help = if matches!(reserved, Some("null" | "nil")) {
            "the missing value is written ()"
        } else if reserved == Some("var") {
            "declare a variable with let"
        } else if rest.starts_with("finally") || before.trim_end().ends_with("finally") {
            "there is no finally; call defer(|| …) before the code that needs the cleanup"
        } else if rest.starts_with(':') && !before.contains("#{") {
            "a map begins with #{, as in #{ prefix: \"/a\" }"
        } else {
            return suggest_rhai_call(before, rest).or_else(|| wrong_character_help(error.err_type()));
        };
        Some(help.to_owned())
    }

    /// Suggests a field in place of a missing one.
    fn suggest_field(&self, report: &FailureReport, field: &str, maps: &[MapFields]) -> Option<String> {
        let place = report.place.as_ref()?;
        let line = self.sources.find_line(&place.source, place.line)?;
        let before: String = line.chars().take(place.column?.saturating_sub(1)).collect();
        suggest_field(field, &before, &self.read_source(&place.source), maps)
    }

    fn read_source(&self, source: &str) -> String {
        (1..).map_while(|line| self.sources.find_line(source, line)).join("\n")
    }

    /// Describes a mistake found by `check`.
    pub fn describe_finding(&self, finding: ScriptFinding) -> FailureReport {
        let is_warning = finding.severity() == Severity::Warning;
        let mut notes = vec![("code", finding.code.to_owned())];
        if let Some(help) = finding.help {
            notes.push(("help", help));
        }

        let place = SourcePosition::new(&finding.source, finding.pos);
        FailureReport { headline: finding.problem, is_warning, place, notes, ..FailureReport::default() }
    }

    /// Formats a report with its source line.
    pub fn format_report(&self, report: &FailureReport, colour: bool) -> String {
        format_report(report, &self.sources, colour)
    }
}

/// Formats a report. The line of its position comes from the texts of compiled scripts.
pub fn format_report(report: &FailureReport, sources: &SourceTexts, colour: bool) -> String {
    let paint = |style: Style, text: &str| if colour { style.paint(text).to_string() } else { text.to_owned() };
    let (role, label) =
        if report.is_warning { (ColourRole::Warning, "warning:") } else { (ColourRole::Error, "error:") };
    let accent = role.style();
    let dim = ColourRole::Comment.style();

    let mut text = format!("{} {}", paint(accent, label), escape_text(&report.headline));
    let width = report.place.as_ref().map_or(0, |place| place.line.to_string().len());
    let margin = " ".repeat(width);

    if let Some(place) = &report.place {
        let _ = write!(text, "\n{margin}{} {}", paint(dim, "-->"), escape_text(&place.to_string()));
        if let Some(written) = sources.find_line(&place.source, place.line) {
            let line = crate::script::webhook::hide_secrets(mask_script_line(&written));
            // A mask has another length than its secret.
            let shift = |column: usize| {
                let before: String = written.chars().take(column.saturating_sub(1)).collect();
                mask_script_line(&before).chars().count() + 1
            };

            let bar = paint(dim, "|");
            let _ =
                write!(text, "\n{margin} {bar}\n{} {bar} {}", paint(dim, &place.line.to_string()), escape_text(&line));
            if let Some(marks) = place.column.map(|column| underline_word(&line, shift(column))) {
                let _ = write!(text, "\n{margin} {bar} {}", paint(accent, &marks));
            }
        }
    }

    for (label, note) in &report.notes {
        let note = escape_text(note).replace('\n', &format!("\n{margin}   {}", " ".repeat(label.len() + 2)));
        let _ = write!(text, "\n{margin} {} {}: {note}", paint(dim, "="), paint(Style::new().bold(), label));
    }
    text
}

/// Returns help for strings without quotes, as in a shell, and for characters pasted from documents and web pages.
pub fn wrong_character_help(error: &ParseErrorType) -> Option<String> {
    let help = match error {
        ParseErrorType::BadInput(LexError::MalformedChar(_)) => "put strings and paths in double quotes",
        ParseErrorType::Reserved(symbol) if symbol == "~" => "put strings and paths in double quotes",
        ParseErrorType::BadInput(LexError::UnexpectedInput(text)) if text.contains(TYPOGRAPHIC_QUOTES) => {
            "use straight double quotes (\")"
        }
        ParseErrorType::BadInput(LexError::UnexpectedInput(text)) if text.contains(char::is_whitespace) => {
            "the script contains a special space character, perhaps copied from a web page; replace it with an ordinary space"
        }
        _ => return None,
    };
    Some(help.to_owned())
}

/// Typographic quotes, as pasted from documents and web pages.
const TYPOGRAPHIC_QUOTES: [char; 7] = ['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}', '\u{ab}', '\u{bb}'];

/// Returns the markers below the word at a column.
fn underline_word(line: &str, column: usize) -> String {
    let start = column.saturating_sub(1);
    let blanks: String = line.chars().take(start).map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
    let word = line.chars().skip(start).take_while(|c| c.is_alphanumeric() || *c == '_').count();
    format!("{blanks}{}", "^".repeat(word.max(1)))
}

/// The calls and imports that lead to an error.
struct CallStack {
    /// A description of each, the outermost first.
    frames: Vec<String>,
    /// The position of the innermost one.
    caller: Option<SourcePosition>,
    /// The script in which the error occurred.
    source: String,
}

/// Separates an error from its call stack. Rhai wraps it once for each call or import that it passes.
fn unwind_error(source: String, mut error: EvalAltResult) -> (EvalAltResult, CallStack) {
    let mut stack = CallStack { frames: Vec::new(), caller: None, source };
    loop {
        match error {
            EvalAltResult::ErrorInFunctionCall(name, function_source, inner, position) => {
                let name = if name.starts_with("anon$") { "a closure" } else { &name };
                if let Some(place) = SourcePosition::new(&stack.source, position) {
                    stack.frames.push(format!("{name}, called at {place}"));
                    stack.caller = Some(place);
                }
                if !function_source.is_empty() {
                    stack.source = function_source;
                }
                error = *inner;
            }
            EvalAltResult::ErrorInModule(module, inner, position) => {
                if let Some(place) = SourcePosition::new(&stack.source, position) {
                    stack.frames.push(format!("{module}, imported at {place}"));
                    stack.caller = Some(place);
                }
                stack.source = module;
                error = *inner;
            }
            innermost => return (innermost, stack),
        }
    }
}

fn describe_thrown_error(interpreter: &Interpreter, script: String, error: EvalAltResult) -> FailureReport {
    let (mut inner, CallStack { frames, caller, source }) = unwind_error(script, error);

    // Rhai names only the method that holds the lock, so the variable is looked up in the source.
    if let EvalAltResult::ErrorDataRace(what, Position::NONE) = &inner
        && let Some(method) = what.split('\'').nth(1)
        && let Ok((_, tokens)) = parse_script(&interpreter.engine, &interpreter.read_source(&source))
        && let Some((name, position)) = tokens.find_locked(method)
    {
        inner = EvalAltResult::ErrorDataRace(name.to_owned(), position);
    }

    let mut report =
        FailureReport { place: SourcePosition::new(&source, inner.position()).or(caller), ..FailureReport::default() };
    let in_function = !frames.is_empty();
    describe_engine_error(&mut report, &interpreter.engine, &mut inner, in_function);

    let more = frames.len().saturating_sub(MAX_FRAMES);
    report.notes.extend(frames.into_iter().rev().take(MAX_FRAMES).map(|frame| ("in", frame)));
    if more > 0 {
        report.notes.push(("in", format!("{more} more calls")));
    }
    report
}

fn describe_engine_error(report: &mut FailureReport, engine: &Engine, error: &mut EvalAltResult, in_function: bool) {
    match error {
        EvalAltResult::ErrorRuntime(value, _) => describe_thrown_value(report, value),
        EvalAltResult::ErrorParsing(kind, _) => report.headline = kind.to_string(),
        EvalAltResult::ErrorFunctionNotFound(signature, _) => describe_missing_function(report, engine, signature),
        EvalAltResult::ErrorVariableNotFound(name, _) => {
            report.headline = format!("there is no variable named {name}");
            if let Some(help) = suggest_variable(name, in_function) {
                report.notes.push(("help", help));
            }
        }
        EvalAltResult::ErrorPropertyNotFound(name, _) => {
            report.headline = format!("there is no field named {name}");
        }
        EvalAltResult::ErrorAssignmentToConstant(name, _)
            if PREDEFINED_VARIABLES.iter().any(|(predefined, _)| predefined == name) =>
        {
            report.headline = format!("{name} is predefined and cannot be assigned to");
            report.notes.push(("help", format!("define your own variable: let {name} = …")));
        }
        EvalAltResult::ErrorModuleNotFound(path, _) => {
            report.headline = crate::script::resolver::missing_module_message(path)
        }
        EvalAltResult::ErrorDotExpr(problem, _) => describe_missing_field(report, problem),
        EvalAltResult::ErrorStackOverflow(_) => {
            report.headline = format!("function calls are more than {MAX_CALL_LEVELS} levels deep");
        }
        EvalAltResult::ErrorDataRace(name, _) => {
            let name = if name.is_empty() || name.contains(' ') { "VARIABLE" } else { name };
            report.headline = format!("a closure uses {name} while a method of {name} is running");
            report.notes.push(("help", suggest_copy(name)));
        }
        other => {
            other.clear_position();
            report.headline = other.to_string();
        }
    }
}

/// Returns the help for a variable that does not exist.
fn suggest_variable(name: &str, in_function: bool) -> Option<String> {
    let predefined: Vec<_> = PREDEFINED_VARIABLES.iter().map(|(name, _)| *name).collect();
    if let Some(near) = find_similar_name(name, &predefined) {
        return Some(format!("did you mean {near}?"));
    }
    if let Some(entry) = suggest_operation(name).and_then(|spec| find_entry(spec.name)) {
        return Some(format!("did you mean the operation {}?", docs::call_usage(entry)));
    }
    if in_function {
        return Some("a function sees only its parameters; pass the value, or use a closure".to_owned());
    }
    None
}

/// Shows how to call a method whose closure uses the receiver.
pub(super) fn suggest_copy(name: &str) -> String {
    format!(
        "let the closure use a copy, made before with let copy = {name}; a closure that calls itself must write call({name}, …)"
    )
}

fn describe_thrown_value(report: &mut FailureReport, value: &Dynamic) {
    if let Some(map) = value.read_lock::<Map>() {
        describe_thrown_map(report, &map);
    } else if let Some(text) = value.read_lock::<ImmutableString>() {
        report.headline = text.to_string();
    } else if value.is_unit() {
        report.headline = "the script threw an error without a value".to_owned();
    } else {
        report.headline = format!("the script threw {value:?}");
    }
}

/// Describes a thrown map. It comes from core or Rhai, or a script built it in the same form.
fn describe_thrown_map(report: &mut FailureReport, map: &Map) {
    let text = |name: &str| map.get(name).and_then(|value| value.clone().into_string().ok());
    let count = |name: &str| map.get(name).and_then(|value| usize::try_from(value.as_int().ok()?).ok());

    report.headline =
        text("message").unwrap_or_else(|| format!("the script threw {:?}", Dynamic::from_map(map.clone())));
    if let (Some(source), Some(line)) = (text("source"), count("line")) {
        report.place = Some(SourcePosition { source, line, column: count("position") });
    }

    let fields = JSON_FIELDS.iter().filter_map(|name| Some(((*name).to_owned(), to_json(map.get(*name)?))));
    report.thrown_fields = fields.collect();

    let is_of_core = text("error").is_some_and(|kind| kind == ETCD_ERROR);
    let shown_fields: &[&'static str] =
        if is_of_core { &["code", "member", "endpoint", "hint", "outcome"] } else { &["hint"] };
    for &name in shown_fields {
        if let Some(note) = text(name) {
            let label = if name == "hint" { "help" } else { name };
            report.notes.push((label, note));
        }
    }

    let causes = map.get("causes").and_then(|causes| causes.clone().into_typed_array::<String>().ok());
    report.notes.extend(causes.unwrap_or_default().into_iter().map(|cause| ("cause", cause)));
}

/// Converts a value to JSON. A number that JSON cannot express becomes null.
fn to_json(value: &Dynamic) -> Json {
    let text = serde_json::to_string(&SerializedValue(&from_dynamic(value), CommandLanguage::Rhai));
    text.and_then(|text| serde_json::from_str(&text)).unwrap_or_default()
}

/// Describes a call that no function takes. Rhai writes its signature as in `get (Cluster, i64)`.
fn describe_missing_function(report: &mut FailureReport, engine: &Engine, signature: &str) {
    let (name, arguments) = signature.split_once(" (").unwrap_or((signature, ""));
    let arguments = arguments.strip_suffix(')').unwrap_or(arguments);
    let on_cluster = arguments.starts_with("Cluster");
    if name.starts_with("anon$") {
        report.headline = "a closure was called with the wrong number of arguments".to_owned();
        return;
    }

    let arguments = arguments.split(", ").map(script_type_name).filter(|kind| *kind != "Cluster").join(", ");
    let on_missing_value = !on_cluster && (arguments == "()" || arguments.starts_with("(), "));
    if on_missing_value && name.starts_with(char::is_alphabetic) {
        report.headline = format!("{name} was called on (), which stands for a missing value");
        report.notes.push(("help", "test for it with != () first".to_owned()));
        return;
    }

    if name.starts_with(|first: char| first.is_ascii_punctuation() && first != '_') {
        report.headline = match name {
            "!" => format!("expected true or false, found {arguments}"),
            _ => format!("the operator {name} does not accept {}", arguments.replace(", ", " and ")),
        };
        if arguments.contains("()") {
            report.notes.push(("help", "() stands for a missing value; test for it with == ()".to_owned()));
        }
        return;
    }

    if let Some(entry) = docs::find_operation(name) {
        report.headline = format!("{name} does not accept the argument types ({arguments})");
        report.notes.push(("help", docs::call_usage(entry)));
        return;
    }

    let known = function_names(engine);
    if known.iter().any(|known| known == name) {
        report.headline = format!("{name} does not accept the argument types ({arguments})");
        let forms: Vec<_> = docs::function_docs(engine, name, false).into_iter().map(|(form, _)| form).collect();
        let help = if arguments.starts_with("Rows") {
            // Rows are streamed, but array functions need all of them.
            format!("use a loop, or convert the rows to an array first: .to_array().{name}(…)")
        } else {
            forms.join(", or ")
        };
        if !help.is_empty() {
            report.notes.push(("help", help));
        }
        return;
    }

    // Rhai's `sort` puts a sentence in the place of the name.
    report.headline = if name.contains(' ') { name.to_owned() } else { format!("there is no function named {name}") };
    let known: Vec<_> = known.iter().map(String::as_str).collect();
    let near = if on_cluster { docs::find_similar_operation(name) } else { find_similar_name(name, &known) };
    if let Some(near) = near {
        report.notes.push(("help", format!("did you mean {near}?")));
    }
}

/// Returns the name that scripts use for an engine type.
fn script_type_name(engines: &str) -> &str {
    match engines {
        "&str | ImmutableString | String" => "string",
        "i64" => "int",
        "f64" => "float",
        other => other,
    }
}

/// Describes access to a field of a value without fields. The engine's error has field name and type only in its text.
fn describe_missing_field(report: &mut FailureReport, problem: &str) {
    let quoted: Vec<&str> = problem.split('\'').collect();
    let [_, name, _, kind, _] = quoted.as_slice() else {
        report.headline = problem.to_owned();
        return;
    };

    let kind = script_type_name(kind);
    report.headline = format!("{kind} has no field named {name}");

    let help = match (kind, docs::find_operation(name)) {
        ("Cluster", Some(entry)) => format!("{name} is a function: {}", docs::call_usage(entry)),
        ("()", _) => format!("the value is missing; test for it with != (), or write ?.{name}"),
        ("array" | "Rows", _) => format!("use a loop, and read .{name} of each item"),
        _ => return,
    };
    report.notes.push(("help", help));
}

/// Returns the names of all functions that scripts can call.
pub fn function_names(engine: &Engine) -> Vec<String> {
    let named = |name: &str| name.starts_with(|c: char| c.is_alphabetic() || c == '_') && !name.contains('$');
    let mut names =
        engine.collect_fn_metadata(None, |info| Some(info.metadata.name.to_string()).filter(|name| named(name)), true);

    names.sort();
    names.dedup();
    names
}
