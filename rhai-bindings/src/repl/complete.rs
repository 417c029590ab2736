//! Completes the word at the cursor: functions, options, variables, fields, and the values of parameters.

use std::any::TypeId;
use std::sync::{Arc, OnceLock};

use etcdsh_core::args::{Kind, Param};
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::spec::OperationTarget;
use etcdsh_core::units::{escape_json, escape_line};
use etcdsh_core::value::Record;
use parking_lot::Mutex;
use reedline::{Completer, CompletionResult, CompletionStatus, Span, Suggestion};
use rhai::{AST, Scope};

use super::complete_cli::operation_words;
use super::fields::{ShapeFinder, ValueShape};
use super::input::{Destination, InputParser, ShellInput};
use super::lookup::{ClusterLookup, FoundNames, LookupQuery, LookupTarget};
use crate::commands::complete::list_values;
use crate::commands::params::{SuggestedValue, WantedValue};
use crate::render::rhai_syntax::WITH_SETTINGS;
use crate::render::rhai_syntax::translate_text;
use crate::script::cluster::Cluster;
use crate::script::docs;
use crate::script::engine::Interpreter;
use crate::script::functions::find_parameters;
use crate::script::predefined::PREDEFINED_VARIABLES;
use crate::script::tokens::{ArgumentContext, ArgumentKey, CursorContext, cursor_context};
use crate::script::variables::list_visible_variables;

const KEYWORDS: &[&str] = &[
    "as", "break", "catch", "const", "continue", "do", "else", "export", "false", "fn", "for", "if", "import", "in",
    "let", "loop", "private", "return", "switch", "this", "throw", "true", "try", "until", "while",
];

/// Functions without a receiver.
const GLOBAL_FUNCTIONS: &[&str] = &[
    "connect",
    "debug",
    "exit",
    "now",
    "parse_json",
    "print",
    "range",
    "run",
    "sleep",
    "timestamp",
    "type_of",
    "ask",
    "confirm",
    "file_exists",
    "read_file",
    "write_file",
    "delete_file",
    "list_dir",
    "create_dir",
    "table",
    "wait_until",
    "webhook",
];

/// What the shell has defined so far.
#[derive(Default)]
struct ShellSnapshot {
    variables: Vec<ShellVariable>,
    functions: Vec<SuggestedValue>,
    /// After an input, variables may hold other clusters, and clusters may have other members and keys.
    lookup: Arc<ClusterLookup>,
}

struct ShellVariable {
    name: String,
    about: String,
    shape: ValueShape,
    cluster: Option<Cluster>,
}

/// State shared by the editor and the shell.
pub(super) struct CompletionState {
    pub(super) interpreter: Arc<Interpreter>,
    snapshot: Mutex<ShellSnapshot>,
    /// Functions by receiver type, collected on first use.
    methods: OnceLock<Vec<(TypeId, SuggestedValue)>>,
}

/// The completer of the line editor.
pub(super) struct ShellCompleter {
    shared: Arc<CompletionState>,
    /// True while completions depend on a response from the cluster.
    waiting: bool,
}

impl ShellCompleter {
    /// Creates the completer.
    pub(super) fn new(shared: Arc<CompletionState>) -> Self {
        ShellCompleter { shared, waiting: false }
    }
}

impl Completer for ShellCompleter {
    fn complete(&mut self, line: &str, pos: usize) -> CompletionResult {
        let typed = line.get(..pos).unwrap_or(line);
        let found = self.shared.complete_block(typed);
        self.waiting = found.is_none();
        let Some(Completion { length, items }) = found else { return CompletionResult::Pending };

        let span = Span { start: typed.len().saturating_sub(length), end: typed.len() };
        let to_suggestion = |item: CompletionItem| Suggestion {
            value: item.text,
            display_override: item.label,
            description: Some(escape_line(&item.about)).filter(|about| !about.is_empty()),
            span,
            ..Suggestion::default()
        };
        CompletionResult::fresh(items.into_iter().map(to_suggestion).collect::<Vec<_>>())
    }

    fn poll_completion(&mut self) -> CompletionStatus {
        if !self.waiting {
            CompletionStatus::Idle
        } else if self.shared.snapshot.lock().lookup.is_waiting() {
            CompletionStatus::Pending
        } else {
            self.waiting = false;
            CompletionStatus::Ready
        }
    }
}

/// Texts that can replace the end of a line.
#[derive(Default)]
pub(super) struct Completion {
    /// Length of that end.
    pub(super) length: usize,
    pub(super) items: Vec<CompletionItem>,
}

impl Completion {
    /// Keeps the items that begin with what is typed, in any case.
    pub(super) fn fitting(begun: &str, items: impl IntoIterator<Item = CompletionItem>) -> Self {
        let lower = begun.to_lowercase();
        let fits = |item: &CompletionItem| item.text.trim_start_matches('"').to_lowercase().starts_with(&lower);
        Completion { length: begun.len(), items: items.into_iter().filter(fits).collect() }
    }
}

pub(super) struct CompletionItem {
    pub(super) text: String,
    /// What the menu shows in place of the text.
    label: Option<String>,
    about: String,
}

impl CompletionItem {
    pub(super) fn new(text: impl Into<String>, about: impl Into<String>) -> Self {
        CompletionItem { text: text.into(), label: None, about: about.into() }
    }

    /// Returns the values that begin with `begun`, which was written as `typed`. `write` quotes a value, if that is
    /// possible.
    pub(super) fn from_found(
        found: FoundNames,
        begun: &[u8],
        typed: &str,
        write: impl Fn(&[u8]) -> Option<String>,
    ) -> Vec<Self> {
        let fitting = found.names.into_iter().filter(|(name, _)| name.starts_with(begun));
        let mut items: Vec<_> =
            fitting.filter_map(|(name, about)| Some(CompletionItem::new(write(&name)?, about))).collect();

        if found.is_partial && !items.is_empty() {
            // It also keeps the editor from inserting what only the known values have in common.
            items.push(CompletionItem {
                text: typed.to_owned(),
                label: Some("…".to_owned()),
                about: "more values not shown".to_owned(),
            });
        }
        items
    }
}

/// A request for the values of a parameter.
pub(super) struct ValueCompletion<'v> {
    pub(super) wanted: WantedValue,
    /// The variable with the cluster.
    pub(super) receiver: Option<&'v str>,
    /// The connection options of a command.
    pub(super) options: Record,
    pub(super) begun: &'v [u8],
}

fn to_items(words: Vec<SuggestedValue>) -> impl Iterator<Item = CompletionItem> {
    words.into_iter().map(|(text, about)| CompletionItem::new(text, about))
}

fn operation_item(entry: &CatalogueEntry) -> CompletionItem {
    let summary = translate_text(entry.spec.summary);
    CompletionItem::new(entry.spec.to_identifier(), format!("{summary}  {}", docs::call_usage(entry)))
}

fn option_item(param: &Param) -> CompletionItem {
    let default = param.default.map(|default| format!(" (default {default})")).unwrap_or_default();
    CompletionItem::new(
        format!("{}: ", param.name),
        format!("{}: {}{default}", docs::parameter_type(param.kind), translate_text(param.trimmed_doc())),
    )
}

impl CompletionState {
    pub(super) fn new(interpreter: Arc<Interpreter>) -> Arc<Self> {
        Arc::new(CompletionState { interpreter, snapshot: Mutex::default(), methods: OnceLock::new() })
    }

    /// Stores the variables and functions that exist after an input.
    pub(super) fn update_snapshot(&self, scope: &Scope<'_>, functions: &AST) {
        let mut variables: Vec<ShellVariable> = Vec::new();
        for (name, _, value) in list_visible_variables(scope) {
            variables.push(ShellVariable {
                name: name.to_owned(),
                about: self.interpreter.engine.map_type_name(value.type_name()).to_owned(),
                shape: ValueShape::of_value(value),
                cluster: value.read_lock::<Cluster>().map(|cluster| cluster.clone()),
            });
        }

        let named = functions.iter_functions().filter(|function| !function.name.contains('$'));
        let functions = named.map(|function| (function.name.to_owned(), function.to_string())).collect();
        *self.snapshot.lock() = ShellSnapshot { variables, functions, lookup: Arc::default() };
    }

    /// Completes the last input of a text. Like the functions below, it returns `None` while a response is pending.
    fn complete_block(&self, mut typed: &str) -> Option<Completion> {
        let parser = InputParser { engine: &self.interpreter.engine, scope: &self.variable_names() };
        loop {
            match parser.split_first(typed) {
                (first, rest) if first.len() < typed.len() => typed = rest,
                _ => return self.complete_input(typed),
            }
        }
    }

    pub(super) fn complete_input(&self, typed: &str) -> Option<Completion> {
        let typed = typed.trim_start();
        if typed.starts_with('.') {
            return self.complete_dot_command(typed);
        }
        if let Some(topic) = typed.strip_prefix('?') {
            return Some(Completion::fitting(topic, CATALOGUE.iter().map(operation_item)));
        }

        let parser = InputParser { engine: &self.interpreter.engine, scope: &self.variable_names() };
        match parser.parse(typed) {
            ShellInput::Help(_) | ShellInput::CommandHelp(_) if typed.contains(' ') => self.complete_command(typed),
            ShellInput::Program(_) => Some(self.complete_path(typed.split_at(1).1)),
            ShellInput::Rhai(code, Destination::Pipe(_) | Destination::File { .. }) => {
                Some(self.complete_path(typed.split_at(code.len()).1))
            }
            ShellInput::Command(command, _) => match typed.rfind(command).map(|at| typed.split_at(at).1) {
                Some(command) if command.contains([' ', '|', '>']) => self.complete_command(command),
                _ => self.complete_rhai(typed),
            },
            _ => self.complete_rhai(typed),
        }
    }

    fn complete_rhai(&self, typed: &str) -> Option<Completion> {
        let (start, items) = match cursor_context(typed) {
            CursorContext::Nowhere => return Some(Completion::default()),
            CursorContext::Text { start, argument } => {
                let (before, content) = typed.split_at(start);
                return self.complete_text(before, content, argument);
            }
            CursorContext::CallResult { start, .. } => (start, self.list_members(typed.split_at(start).0, None)),
            CursorContext::Method { start, receiver } => (start, self.list_members(typed.split_at(start).0, receiver)),
            CursorContext::Option { start, function } => (start, named_parameters(function).map(option_item).collect()),
            CursorContext::Word { start, argument } => (start, self.list_words(typed.split_at(start).0, argument)?),
        };

        Some(Completion::fitting(typed.split_at(start).1, items))
    }

    /// Returns what can stand in the place of a name: the quoted values of an argument, visible names, and commands.
    fn list_words(&self, before: &str, argument: Option<ArgumentContext<'_>>) -> Option<Vec<CompletionItem>> {
        let mut items = Vec::new();
        // A path or a key is completed part by part, inside its quotes.
        if let Some(argument) = argument
            && let Some(wanted) = find_wanted(argument)
            && wanted.kind != Kind::KeyBytes
        {
            let receiver = argument.receiver;
            let found = self.list_values(ValueCompletion { wanted, receiver, options: Record::new(), begun: b"" })?;
            items = CompletionItem::from_found(found, b"", "", |value| Some(format!("\"{}\"", escape_string(value)?)));
        }

        // A line usually begins with a command, and an assigned value with a name.
        match before.trim_end().chars().last() {
            None => items.extend(operation_words().into_iter().chain(self.visible_names())),
            Some('=') => items.extend(self.visible_names().into_iter().chain(operation_words())),
            Some(_) => items.extend(self.visible_names()),
        }
        Some(items)
    }

    /// Completes the content of a string: the value of a parameter, or a column of the rows that have this method.
    fn complete_text(&self, before: &str, typed: &str, argument: Option<ArgumentContext<'_>>) -> Option<Completion> {
        if let Some(row) = self.find_shape(before, |finder| finder.find_rows()) {
            return Some(Completion::fitting(typed.trim_start_matches('-'), to_items(row.list_fields())));
        }

        if !before.ends_with('"') {
            return Some(Completion::default());
        }
        let Ok(begun) = serde_json::from_str::<String>(&format!("\"{typed}\"")) else {
            return Some(Completion::default());
        };
        let Some(wanted) = argument.and_then(find_wanted) else {
            return Some(Completion::default());
        };

        let receiver = argument.and_then(|argument| argument.receiver);
        let begun = begun.as_bytes();
        let found = self.list_values(ValueCompletion { wanted, receiver, options: Record::new(), begun })?;
        Some(Completion { length: typed.len(), items: CompletionItem::from_found(found, begun, typed, escape_string) })
    }

    /// Returns the possible values of a parameter.
    pub(super) fn list_values(&self, request: ValueCompletion<'_>) -> Option<FoundNames> {
        let ValueCompletion { wanted, receiver, options, begun } = request;
        let from_list = |values: Vec<SuggestedValue>| {
            let names = values.into_iter().map(|(name, about)| (name.into_bytes(), about));
            Some(FoundNames { names: names.collect(), is_partial: false })
        };

        if let Some(words) = wanted.list_suggested() {
            return from_list(words);
        }
        let query = match (wanted.listed_by, wanted.kind) {
            (Some(operation), _) => LookupQuery::Listed(operation),
            (_, Kind::Member) => LookupQuery::Members,
            (_, Kind::KeyBytes) => LookupQuery::Keys(begun.to_vec()),
            (_, Kind::Choice(words)) => {
                return from_list(wanted.suggest_words(words));
            }
            (_, Kind::Path | Kind::SecretFile) => {
                let files = self.list_files(&String::from_utf8_lossy(begun));
                return from_list(files.into_iter().map(|path| (path, String::new())).collect());
            }
            (_, kind) => return from_list(self.list_local_values(kind)),
        };

        let Some(variable) = receiver else { return from_list(Vec::new()) };
        let Some(cluster) = self.find_cluster(receiver) else { return from_list(Vec::new()) };
        let lookup = Arc::clone(&self.snapshot.lock().lookup);
        lookup.find_response(LookupTarget { variable, cluster, options }, query)
    }

    /// Returns the values of a kind that need no cluster.
    pub(super) fn list_local_values(&self, kind: Kind) -> Vec<SuggestedValue> {
        list_values(&self.interpreter.session, kind, &Record::new())
    }

    /// Returns the files in the directory of a partly typed path. Hidden files are listed only after a typed dot.
    pub(super) fn list_files(&self, begun: &str) -> Vec<String> {
        let (directory, begun_name) = begun.split_at(begun.rfind('/').map_or(0, |slash| slash + 1));
        let listed = std::fs::read_dir(self.interpreter.session.setup.dirs.absolute_path(directory));
        let Ok(entries) = listed else { return Vec::new() };

        let mut paths = Vec::new();
        for entry in entries.flatten() {
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name.starts_with('.') && !begun_name.starts_with('.') {
                continue;
            }

            let end = if entry.path().is_dir() { "/" } else { "" };
            paths.push(format!("{directory}{name}{end}"));
        }

        paths.sort();
        paths
    }

    /// Returns a scope with the names of all variables.
    pub(super) fn variable_names(&self) -> Scope<'static> {
        let mut scope = Scope::new();
        for variable in &self.snapshot.lock().variables {
            scope.push(variable.name.clone(), ());
        }
        scope
    }

    /// Returns the cluster in a variable.
    fn find_cluster(&self, receiver: Option<&str>) -> Option<Cluster> {
        match self.snapshot.lock().variables.iter().find(|variable| Some(variable.name.as_str()) == receiver) {
            Some(variable) => variable.cluster.clone(),
            None if receiver == Some("etcd") => self.interpreter.current_cluster(),
            None => None,
        }
    }

    pub(super) fn find_shape(
        &self,
        text: &str,
        find: fn(&ShapeFinder<'_>) -> Option<ValueShape>,
    ) -> Option<ValueShape> {
        let snapshot = self.snapshot.lock();
        let find_variable =
            |name: &str| Some(snapshot.variables.iter().find(|variable| variable.name == name)?.shape.clone());
        find(&ShapeFinder { text, find_variable: &find_variable })
    }

    /// Returns what can follow the dot at the end of a text: operations of a cluster, or else fields and methods.
    fn list_members(&self, text: &str, receiver: Option<&str>) -> Vec<CompletionItem> {
        if let Some(cluster) = self.find_cluster(receiver) {
            let is_file = matches!(cluster.resolve_source(), Ok(DataSource::File(_)));
            let fits = |entry: &&CatalogueEntry| !is_file || entry.spec.target == OperationTarget::ClusterOrFile;
            let mut items: Vec<_> = CATALOGUE.iter().filter(fits).map(operation_item).collect();
            if !is_file {
                items.push(CompletionItem::new(WITH_SETTINGS, "Use the same cluster with another login or timeout."));
            }
            return items;
        }

        let Some(shape) = self.find_shape(text, |finder| finder.find_receiver()) else { return Vec::new() };
        let mut members = shape.list_fields();
        // The methods of maps would bury the fields of a row.
        if members.is_empty() || receiver.is_some_and(|name| self.variable_names().contains(name)) {
            let methods = self.methods.get_or_init(|| collect_methods(&self.interpreter));
            members.extend(
                methods.iter().filter(|(kind, _)| *kind == shape.method_type()).map(|(_, method)| method.clone()),
            );
        }
        to_items(members).collect()
    }

    fn visible_names(&self) -> Vec<CompletionItem> {
        let snapshot = self.snapshot.lock();
        let variables = snapshot.variables.iter().map(|variable| CompletionItem::new(&variable.name, &variable.about));
        let mut words: Vec<_> = variables.chain(to_items(snapshot.functions.clone())).collect();

        words.extend(PREDEFINED_VARIABLES.iter().map(|(name, about)| CompletionItem::new(*name, *about)));
        words.extend(GLOBAL_FUNCTIONS.iter().map(|name| CompletionItem::new(*name, "function")));
        words.extend(KEYWORDS.iter().map(|name| CompletionItem::new(*name, "keyword")));
        words
    }
}

fn named_parameters(function: &str) -> impl Iterator<Item = &'static Param> + use<> {
    find_parameters(function).into_iter().flat_map(|(_, takes)| takes.all_params()).filter(|param| !param.positional)
}

fn find_wanted(argument: ArgumentContext<'_>) -> Option<WantedValue> {
    let (_, takes) = find_parameters(argument.function)?;
    let param = match argument.which {
        ArgumentKey::Position(0) if argument.function == "connect" => {
            return Some(WantedValue { kind: Kind::Profile, listed_by: None, target: None });
        }
        ArgumentKey::Position(index) => takes.positional_params().nth(index),
        ArgumentKey::Named(name) => takes.all_params().find(|param| param.name == name),
    };

    WantedValue::for_param(docs::find_operation(argument.function).map(|entry| &entry.spec), param?)
}

/// Writes a value as the content of a string of Rhai, if it is text.
fn escape_string(value: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(value).ok()?.replace('\\', "\\\\").replace('"', "\\\"");
    Some(escape_json(&text.replace('\n', "\\n").replace('\t', "\\t")))
}

fn collect_methods(interpreter: &Interpreter) -> Vec<(TypeId, SuggestedValue)> {
    let mut methods = interpreter.engine.collect_fn_metadata(
        None,
        |info| {
            let found = info.metadata;
            if !found.name.starts_with(char::is_alphabetic) || found.name.contains('$') {
                return None;
            }

            let about = found.comments.first().and_then(|comment| comment.lines().next()).unwrap_or_default();
            let about = about.trim_start_matches('/').trim().to_owned();
            Some((*found.param_types.first()?, (found.name.to_string(), about)))
        },
        true,
    );

    methods.sort_by(|(_, a), (_, b)| a.cmp(b));
    methods.dedup_by(|(a_kind, a), (b_kind, b)| a_kind == b_kind && a.0 == b.0);
    methods
}
