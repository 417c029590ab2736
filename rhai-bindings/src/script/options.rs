//! The function `options`, which parses the arguments of a script. Unknown options are refused: if a script ignored a
//! mistyped `--dry-run`, it would make the changes.

use std::sync::Arc;

use etcdsh_core::args::{BadArgument, DRY_RUN, is_dry_run_flag};
use etcdsh_core::data_source::list_source_params;
use etcdsh_core::error::{ErrorInfo, Result, find_similar_name};
use etcdsh_core::frontend::script_dry_run::is_dry_run_forced;
use rhai::{AST, ASTNode, Array, Dynamic, Engine, Expr, FuncRegistration, Map, NativeCallContext, Stmt};

use crate::script::engine::strip_shebang;
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::{ScriptSession, SessionSetup};

/// Suffix of the last argument name if it takes all remaining arguments.
const REST_SUFFIX: &str = "...";

/// Returns the options of `etcdsh run`, which users often write after the script by mistake.
pub fn list_run_options() -> impl Iterator<Item = String> {
    let own = ["allow", "at", "events", "print-result", "quiet", "set", "yes"].map(str::to_owned);
    list_source_params().map(|param| param.name.replace('_', "-")).chain(own)
}

/// Marks the value of the script's own option `dry_run`. A call that gets it acts in the real run, unlike one with `dry_run: true`.
pub(super) const DRY_RUN_TAG: i32 = 0x6574_0000;

/// Marks the `()` of an option that the caller of the script has not set. Any other `()` may come from a failed lookup.
const UNSET_TAG: i32 = 0x6574_0010;

/// Returns whether a value is an option of the script that was not set. As an argument, it means "omitted".
pub(super) fn is_unset_option(value: &Dynamic) -> bool {
    value.is_unit() && value.flatten_clone().tag() == UNSET_TAG
}

/// Says how to pass on an optional value, after `()` was refused for it.
pub(super) fn suggest_optional(name: &str) -> String {
    format!(
        "To pass on an optional flag, read it with let params = options(#{{ {name}: () }}), and pass params.{name} \
         unchanged"
    )
}

/// Registers the function.
pub fn register_options(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let shared = Arc::clone(session);
    let without_words =
        move |ctx: NativeCallContext<'_>, defaults: Map| call_options(&shared, &ctx, Array::new(), defaults);
    build_registration(&["defaults: map", "map"]).register_into_engine(engine, without_words);

    let shared = Arc::clone(session);
    let with_words =
        move |ctx: NativeCallContext<'_>, words: Array, defaults: Map| call_options(&shared, &ctx, words, defaults);
    build_registration(&["words: array", "defaults: map", "map"]).register_into_engine(engine, with_words);
}

/// Describes one form of the function. The last of `params` is the type of its result.
fn build_registration(params: &[&str]) -> FuncRegistration {
    FuncRegistration::new("options")
        .with_params_info(params)
        .with_comments([
            "/// Parses the arguments of the script and returns a map. It has the positional arguments named in `words`, and the\n\
             /// options in `defaults`. All other arguments are refused.\n///\n\
             /// Users pass an option after the script as `--name VALUE` or `--name=VALUE`, or before it as `--set NAME=VALUE`.\n\
             /// On the command line, a `_` in the name may be written `-`. The default sets the type: `true` or `false` for a\n\
             /// switch (`--name` or `--name=false`), an integer, a float, or a string. Use `()` for an optional string;\n\
             /// a call that gets it unchanged omits its option. `--dry-run` works without being declared.\n///\n\
             /// All positional arguments are required. If the last name ends in `...`, it takes all remaining arguments as an\n\
             /// array, which may be empty. The array includes options, except `--dry-run`, which still belongs to the script.\n\
             /// The argument `--` ends the options of the script.\n///\n\
             /// `--help` shows the comments at the top of the script, and each option with its trailing comment.\n///\n\
             /// # Example\n/// ```rhai\n\
             /// let params = options([\"dir\"], #{ keep: 0, wait: \"10min\", label: (), dry_run: false });\n\
             /// if params.dry_run { print(`would write to ${params.dir}`); }\n/// ```",
        ])
        .with_volatility(true)
}

/// Parses the arguments of the script, and tells the session whether they ask for a dry run.
fn call_options(
    session: &Arc<ScriptSession>,
    ctx: &NativeCallContext<'_>,
    words: Array,
    defaults: Map,
) -> EngineResult<Map> {
    let is_declared = declares_dry_run(&defaults);
    let parsed = parse_arguments(&session.setup, words, defaults);
    let mut parsed = parsed.map_err(|error| to_engine_error(error, session, Some(ctx)))?;

    let is_on = |value: &Dynamic| !matches!(value.to_string().as_str(), "" | "false" | "0");
    session.declare_dry_run(parsed.iter().any(|(name, value)| is_dry_run_flag(&flag_name(name)) && is_on(value)));
    if !is_declared {
        parsed.remove(DRY_RUN);
    }

    for (name, value) in &mut parsed {
        if value.is_unit() {
            value.set_tag(UNSET_TAG);
        }
        if is_dry_run_flag(&flag_name(name)) {
            if is_dry_run_forced(&session.setup.dirs) {
                *value = true.into();
            }
            value.set_tag(DRY_RUN_TAG);
        }
    }
    Ok(parsed)
}

fn declares_dry_run(defaults: &Map) -> bool {
    defaults.keys().any(|name| is_dry_run_flag(&flag_name(name)))
}

/// Options and arguments that a script declares.
struct DeclaredOptions {
    options: Vec<ScriptOption>,
    /// Names of the positional arguments.
    words: Vec<String>,
    /// Name of the list of remaining arguments, if declared.
    rest: Option<String>,
}

/// One option.
struct ScriptOption {
    /// Name in the script.
    name: String,
    takes: OptionType,
    /// Value from the command line, or the default.
    value: Dynamic,
    is_set: bool,
}

/// Type of an option's value.
#[derive(Clone, Copy, PartialEq)]
enum OptionType {
    Switch,
    Int,
    Float,
    Text,
}

/// Error in the arguments of a script.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_argument")]
enum ScriptOptionError {
    #[error("there is no option {option}")]
    #[info(argument = option.as_str())]
    #[help(if *is_of_run, "{option} is an option of `etcdsh run`; put it before the script: etcdsh run {option} … FILE")]
    #[help(if let Some(near) = near, "did you mean {near}?")]
    #[help("usage: {usage}")]
    Unknown { option: String, is_of_run: bool, near: Option<String>, usage: String },
    #[error("the option {option} should be {expected}, not {found:?}")]
    #[info(argument = option.as_str())]
    Value { option: String, expected: &'static str, found: String },
    #[error("the option {option} needs a value")]
    #[info(argument = option.as_str())]
    #[help("use {option} VALUE or {option}=VALUE")]
    NoValue { option: String },
    #[error("the option {option} is given twice")]
    #[info(argument = option.as_str())]
    #[help("pass the option only once, either after the script or with --set")]
    Twice { option: String },
    #[error("the argument {word} is missing")]
    #[info(argument = word.as_str())]
    #[help("usage: {usage}")]
    Missing { word: String, usage: String },
    #[error("unexpected argument {word:?}")]
    #[info(argument = word.as_str())]
    #[help("usage: {usage}")]
    TooMany { word: String, usage: String },
}

/// Checks the arguments of a call of `options`.
///
/// # Errors
/// A default has a type that no option can have, or a name is used twice.
pub(crate) fn check_declaration(arguments: &[Dynamic]) -> Result<(), BadArgument> {
    if let Some((words, defaults)) = read_declaration(arguments) {
        DeclaredOptions::from_script(words, defaults)?;
    }
    Ok(())
}

fn read_declaration(arguments: &[Dynamic]) -> Option<(Array, Map)> {
    match arguments {
        [defaults] => Some((Array::new(), defaults.clone().try_cast()?)),
        [words, defaults] => Some((words.clone().try_cast()?, defaults.clone().try_cast()?)),
        _ => None,
    }
}

/// Finds the words and defaults that a script passes to `options`, if they are written in the call or in a variable
/// before it.
fn find_declaration(script: &AST) -> Option<(Array, Map)> {
    let mut found = None;
    script.walk(&mut |path: &[ASTNode<'_>]| {
        if let Some(ASTNode::Expr(Expr::FnCall(call, _)) | ASTNode::Stmt(Stmt::FnCall(call, _))) = path.last()
            && call.name == "options"
        {
            let values: Option<Vec<_>> = call.args.iter().map(|argument| resolve_literal(script, argument)).collect();
            found = values.and_then(|values| read_declaration(&values));
        }
        found.is_none()
    });
    found
}

/// Returns the value of an argument that is a literal, or a top-level variable that is declared with one.
fn resolve_literal(script: &AST, argument: &Expr) -> Option<Dynamic> {
    if let Expr::Variable(variable, ..) = argument {
        for statement in script.statements() {
            let Stmt::Var(declaration, ..) = statement else { continue };
            let (declared, value, ..) = &**declaration;
            if declared.name == variable.1 {
                return value.get_literal_value(None);
            }
        }
    }

    argument.get_literal_value(None)
}

/// Returns the help of a script, if its arguments ask for it and the script has no use of its own for that word.
/// Nothing is run.
pub fn find_script_help(setup: &SessionSetup, script: &AST, text: &str) -> Option<String> {
    let word =
        setup.args.iter().take_while(|word| *word != "--").find(|word| matches!(word.as_str(), "--help" | "-h"))?;

    let declaration = find_declaration(script);
    let is_scripts_word = match declaration.clone() {
        Some((words, defaults)) => defaults.contains_key("help") || parse_arguments(setup, words, defaults).is_ok(),
        None => text.contains(&format!("\"{word}\"")),
    };
    if is_scripts_word {
        return None;
    }

    let name = script.source().unwrap_or_default();
    let usage = match declaration.and_then(|(words, defaults)| DeclaredOptions::from_script(words, defaults).ok()) {
        Some(declared) => declared.describe(name, text),
        None => format!("Usage: {name} [ARGS...]"),
    };
    Some(format!("{}\n\n{usage}", read_head_comment(text)).trim().to_owned())
}

/// Returns the text of the comment at the top of a script. A `///` ends it, because that documents a function.
fn read_head_comment(text: &str) -> String {
    let mut head = Vec::new();
    for line in strip_shebang(text).lines().map(str::trim).skip_while(|line| line.is_empty()) {
        if line.starts_with("///") {
            break;
        }

        let Some(comment) = line.strip_prefix("//!").or_else(|| line.strip_prefix("//")) else { break };
        head.push(comment.strip_prefix(' ').unwrap_or(comment));
    }
    head.join("\n")
}

fn parse_arguments(setup: &SessionSetup, words: Array, defaults: Map) -> Result<Map> {
    let mut declared = DeclaredOptions::from_script(words, defaults)?;
    for (name, value) in &setup.opts {
        declared.find_option(name)?.set_value(value)?;
    }

    let mut positional: Vec<&str> = Vec::new();
    let mut words = setup.args.iter().map(String::as_str);
    let mut have_options_ended = false;
    while let Some(word) = words.next() {
        if have_options_ended {
            positional.push(word);
            continue;
        }

        let in_rest = declared.rest.is_some() && positional.len() > declared.words.len();
        if word == "--" {
            have_options_ended = true;
            // After the first word of a command, `--` belongs to the command.
            if in_rest {
                positional.push(word);
            }
            continue;
        }

        let Some(name) = declared.read_option_name(word, in_rest)? else {
            positional.push(word);
            continue;
        };

        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };
        let option = declared.find_option(name)?;
        let value = match value {
            Some(value) => value,
            None if option.takes == OptionType::Switch => "true",
            // A following option is not taken as the value, because the value was probably forgotten.
            None => match words.next().filter(|value| !value.starts_with("--")) {
                Some(value) => value,
                None => return Err(ScriptOptionError::NoValue { option: flag_name(name) }.into()),
            },
        };
        option.set_value(value)?;
    }

    declared.assign_arguments(&positional)
}

impl DeclaredOptions {
    fn from_script(words: Array, mut defaults: Map) -> Result<Self, BadArgument> {
        // Every script has a dry run.
        if !declares_dry_run(&defaults) {
            defaults.insert(DRY_RUN.into(), false.into());
        }

        let options = defaults.into_iter().map(|(name, default)| ScriptOption::from_default(&name, default));
        let options = options.collect::<Result<Vec<_>, _>>()?;

        let mut names = Vec::new();
        for word in words {
            let kind = word.type_name();
            let name = word.into_string().map_err(|_| BadArgument::Type {
                name: Some("words".to_owned()),
                expected: "an array of strings".to_owned(),
                found: format!("an array with a value of type {kind}"),
            })?;

            if names.iter().any(|known: &String| known.ends_with(REST_SUFFIX)) {
                let help = format!("only the last name may end in {REST_SUFFIX}");
                return Err(BadArgument::invalid(
                    "words",
                    format!("has {name:?} after a name that ends in {REST_SUFFIX}"),
                    help,
                ));
            }
            if names.contains(&name) || options.iter().any(|option| option.has_name(name.trim_end_matches(REST_SUFFIX)))
            {
                let help = "use a different name for each option and argument";
                return Err(BadArgument::invalid(
                    "words",
                    format!("has the name {name:?}, which is already used"),
                    help,
                ));
            }

            names.push(name);
        }

        let rest =
            names.pop_if(|name| name.ends_with(REST_SUFFIX)).map(|name| name.trim_end_matches(REST_SUFFIX).to_owned());
        Ok(DeclaredOptions { options, words: names, rest })
    }

    /// Returns a word without its dashes if it is meant as an option of the script, and `None` if it is an argument.
    fn read_option_name<'w>(&self, word: &'w str, in_rest: bool) -> Result<Option<&'w str>, ScriptOptionError> {
        let name = word.strip_prefix("--");
        if is_dry_run_flag(word) {
            return self.resolve_dry_run(word, name, in_rest);
        }

        // After the first word of a command, options belong to the command.
        if in_rest {
            return Ok(None);
        }
        if name.is_none() && word.starts_with('-') && word != "-" {
            return Err(self.unknown_option(word.to_owned()));
        }
        Ok(name)
    }

    /// Returns the option name if a `--dry-run` belongs to the script, and `None` if it belongs to a command. A
    /// spelling that the script does not know is refused, so that a requested dry run never makes changes.
    fn resolve_dry_run<'w>(
        &self,
        word: &str,
        name: Option<&'w str>,
        in_rest: bool,
    ) -> Result<Option<&'w str>, ScriptOptionError> {
        let bare = |name: &str| name.split('=').next().unwrap_or_default().to_owned();
        let option = name.and_then(|name| self.options.iter().find(|option| option.has_name(&bare(name))));

        match option {
            // The script already does a dry run, so this one belongs to the command.
            Some(option) if in_rest && option.is_set && option.value.as_bool() == Ok(true) => Ok(None),
            Some(_) => Ok(name),
            None => Err(self.unknown_option(word.to_owned())),
        }
    }

    fn find_option(&mut self, name: &str) -> Result<&mut ScriptOption, ScriptOptionError> {
        let unknown = self.unknown_option(format!("--{name}"));
        self.options.iter_mut().find(|option| option.has_name(name)).ok_or(unknown)
    }

    fn unknown_option(&self, option: String) -> ScriptOptionError {
        let known: Vec<&str> = self.options.iter().map(|option| option.name.as_str()).collect();
        let near =
            find_similar_name(&option.trim_start_matches('-').replace('-', "_"), &known).map(|near| flag_name(&near));
        let is_of_run = list_run_options().any(|name| name == option.trim_start_matches('-'));
        ScriptOptionError::Unknown { option, is_of_run, near, usage: self.usage_line() }
    }

    /// Returns the usage line of the script.
    fn usage_line(&self) -> String {
        let mut parts: Vec<String> = self.words.iter().map(|word| placeholder_name(word)).collect();
        parts.extend(self.options.iter().map(|option| format!("[{}]", option.usage())));
        parts.extend(self.rest.iter().map(|rest| format!("[{}{REST_SUFFIX}]", placeholder_name(rest))));
        parts.join(" ")
    }

    /// Returns the usage line, and each option with its default and its trailing comment from the script.
    fn describe(&self, script: &str, text: &str) -> String {
        let mut words: String = self.words.iter().map(|word| format!(" {}", placeholder_name(word))).collect();
        words += " [OPTIONS]";
        if let Some(rest) = &self.rest {
            words += &format!(" [{}{REST_SUFFIX}]", placeholder_name(rest));
        }
        let mut lines = vec![format!("Usage: {script}{words}"), "\nOptions:".to_owned()];

        let flags: Vec<_> = self.options.iter().map(ScriptOption::usage).collect();
        let width = flags.iter().map(String::len).max().unwrap_or_default();
        for (option, flag) in self.options.iter().zip(flags) {
            let line = text.lines().find(|line| line.trim_start().starts_with(&format!("{}:", option.name)));
            let mut notes = Vec::new();
            if let Some(line) = line
                && let Some((_, comment)) = line.rsplit_once(" // ")
            {
                notes.push(comment.trim().to_owned());
            }

            let value = option.value.to_string();
            if !matches!(value.as_str(), "" | "false") {
                notes.push(format!("[default: {value}]"));
            }
            lines.push(format!("  {flag:width$}  {}", notes.join(" ")).trim_end().to_owned());
        }
        lines.join("\n")
    }

    /// Assigns the positional arguments to their names.
    fn assign_arguments(self, positional: &[&str]) -> Result<Map> {
        if let Some(word) = self.words.get(positional.len()) {
            return Err(ScriptOptionError::Missing { word: placeholder_name(word), usage: self.usage_line() }.into());
        }

        let (named, rest) = positional.split_at(self.words.len());
        if self.rest.is_none()
            && let Some(word) = rest.first()
        {
            return Err(ScriptOptionError::TooMany { word: (*word).to_owned(), usage: self.usage_line() }.into());
        }

        let named =
            self.words.iter().zip(named).map(|(name, word)| (name.as_str().into(), Dynamic::from((*word).to_owned())));
        let mut map: Map = named.collect();
        if let Some(name) = self.rest {
            let rest = rest.iter().map(|word| Dynamic::from((*word).to_owned()));
            map.insert(name.into(), Dynamic::from_array(rest.collect()));
        }
        map.extend(self.options.into_iter().map(|option| (option.name.into(), option.value)));
        Ok(map)
    }
}

impl ScriptOption {
    fn from_default(name: &str, default: Dynamic) -> Result<Self, BadArgument> {
        let value = default.flatten();
        let takes = if value.is_bool() {
            OptionType::Switch
        } else if value.is_int() {
            OptionType::Int
        } else if value.is_float() {
            OptionType::Float
        } else if value.is_string() || value.is_unit() {
            OptionType::Text
        } else {
            let expected = "true, false, a number, a string or ()".to_owned();
            let found = format!("a value of type {}", value.type_name());
            return Err(BadArgument::Type { name: Some(name.to_owned()), expected, found });
        };

        Ok(ScriptOption { name: name.to_owned(), takes, value, is_set: false })
    }

    fn usage(&self) -> String {
        match self.takes {
            OptionType::Switch => flag_name(&self.name),
            OptionType::Int | OptionType::Float | OptionType::Text => {
                format!("{} {}", flag_name(&self.name), placeholder_name(&self.name))
            }
        }
    }

    fn has_name(&self, name: &str) -> bool {
        flag_name(&self.name) == flag_name(name)
    }

    /// Parses and stores the value from the command line.
    fn set_value(&mut self, text: &str) -> Result<(), ScriptOptionError> {
        let option = flag_name(&self.name);
        if std::mem::replace(&mut self.is_set, true) {
            return Err(ScriptOptionError::Twice { option });
        }

        let value = match self.takes {
            OptionType::Switch => text.parse::<bool>().map_err(|_| "true or false").map(Dynamic::from),
            OptionType::Int => text.parse::<i64>().map_err(|_| "an integer").map(Dynamic::from),
            OptionType::Float => {
                text.parse::<f64>().ok().filter(|number| number.is_finite()).ok_or("a number").map(Dynamic::from)
            }
            OptionType::Text => Ok(Dynamic::from(text.to_owned())),
        };
        self.value = value.map_err(|expected| ScriptOptionError::Value { option, expected, found: text.to_owned() })?;
        Ok(())
    }
}

/// Returns the command-line form of an option name.
fn flag_name(name: &str) -> String {
    format!("--{}", name.replace('_', "-"))
}

/// Returns the placeholder for a value in the usage line.
fn placeholder_name(name: &str) -> String {
    name.replace('_', "-").to_uppercase()
}
