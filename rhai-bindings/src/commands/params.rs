//! Parameters of core as arguments of the command line.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use clap::builder::ValueParser;
use clap::{Arg, ArgAction, ArgMatches};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate, PathCompleter};
use etcdsh_core::args::{BadArgument, Kind, Param};
use etcdsh_core::catalogue::COMMAND_PARAM;
use etcdsh_core::codes::is_word_offered;
use etcdsh_core::frontend::text_commands::parse_value;
use etcdsh_core::spec::OperationSpec;
use etcdsh_core::value::{Record, Value};

use super::help::CONNECTION_HEADING;
use super::own_command::OwnCommand;
use crate::render::cli_syntax::translate_text;

/// A suggested value and its description.
pub type SuggestedValue = (String, String);

/// Suggests the values of a kind, such as the members of the cluster. It also receives the text typed so far.
pub type ValueSource = Arc<dyn Fn(WantedValue, &str) -> Vec<SuggestedValue> + Send + Sync>;

/// The type of value that a parameter, or each of its items, accepts.
#[derive(Debug, Clone, Copy)]
pub struct WantedValue {
    /// Type of the value.
    pub kind: Kind,
    /// The operation that lists the possible values, if there is one.
    pub listed_by: Option<&'static str>,
    /// The names of the operation and of its parameter, if the value is for one.
    pub target: Option<(&'static str, &'static str)>,
}

impl WantedValue {
    /// Returns what a parameter takes, unless nothing can be suggested for it.
    pub fn for_param(spec: Option<&OperationSpec>, param: &Param) -> Option<Self> {
        let kind = if let Kind::List(item) = param.kind { *item } else { param.kind };
        if kind == Kind::Bool || param.name == "value" {
            return None;
        }

        let listed = spec.and_then(|spec| spec.listed_by.iter().find(|(name, _)| *name == param.name));
        let target = spec.map(|spec| (spec.name, param.name));
        Some(WantedValue { kind, listed_by: listed.map(|(_, operation)| *operation), target })
    }

    /// Returns the words that its operation suggests without a cluster, if it has any.
    pub fn list_suggested(self) -> Option<Vec<SuggestedValue>> {
        let (operation, param) = self.target?;
        let words = etcdsh_core::catalogue::find_entry(operation)?.spec.list_suggested(param)?;
        Some(words.into_iter().map(|word| (word, String::new())).collect())
    }

    /// Suggests those of the accepted words that have an effect.
    pub fn suggest_words(self, words: &[&str]) -> Vec<SuggestedValue> {
        let is_offered = |word: &str| self.target.is_none_or(|(command, param)| is_word_offered(command, param, word));
        words.iter().filter(|word| is_offered(word)).map(|word| ((*word).to_owned(), String::new())).collect()
    }
}

/// Parts of the grammar that only help and completion need. Building them takes longer than many commands run.
#[derive(Clone, Default)]
pub struct GrammarOptions {
    /// True if the arguments have their help texts.
    pub documented: bool,
    /// Source of suggested values.
    pub values: Option<ValueSource>,
}

/// A group of parameters. An operation and its connection may have parameters of the same name, as
/// `get KEY --key FILE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParamGroup {
    /// Parameters of the operation.
    Operation,
    /// Settings that select the cluster or file.
    Connection,
}

impl ParamGroup {
    fn argument_id(self, param: &Param) -> String {
        let group = match self {
            ParamGroup::Operation => "operation",
            ParamGroup::Connection => "connection",
        };
        format!("{group}.{}", param.name)
    }

    /// Builds the argument of a parameter.
    pub fn build_argument(self, spec: Option<&OperationSpec>, param: &'static Param, options: &GrammarOptions) -> Arg {
        let arg = Arg::new(self.argument_id(param)).value_name(choose_value_name(self, spec, param));
        let arg = if param.positional { arg } else { arg.long(param.name.replace('_', "-")).short(param.short_flag()) };
        let arg = match param.kind {
            Kind::Bool => arg.action(ArgAction::SetTrue),
            Kind::Closure if param.name == COMMAND_PARAM => arg.num_args(1..).value_parser(ValueParser::os_string()),
            Kind::List(Kind::Word) => arg.num_args(1..).last(true).value_parser(ValueParser::os_string()),
            Kind::List(_) => arg.action(ArgAction::Append).value_parser(ValueParser::os_string()),
            _ => arg.action(ArgAction::Set).value_parser(ValueParser::os_string()),
        };

        let arg = match self {
            ParamGroup::Operation => arg.required(param.required),
            ParamGroup::Connection => arg.help_heading(CONNECTION_HEADING),
        };

        let arg = if options.documented { arg.help(describe(param)) } else { arg };
        match (&options.values, WantedValue::for_param(spec, param)) {
            (Some(values), Some(wanted)) => add_completer(arg, param.kind, wanted, values),
            _ => arg,
        }
    }

    /// Reads the given arguments. Closures are added to `templates`, which their values refer to.
    ///
    /// # Errors
    /// A value is not UTF-8.
    pub fn read_arguments(
        self,
        matches: &ArgMatches,
        params: impl Iterator<Item = &'static Param>,
        templates: &mut Vec<String>,
    ) -> Result<Record, BadArgument> {
        let mut given = Record::new();
        for param in params {
            let id = self.argument_id(param);
            if param.kind == Kind::Bool {
                if matches.get_flag(&id) {
                    given.insert(param.name, true);
                }
                continue;
            }

            let mut texts = matches.get_many::<OsString>(&id);
            if texts.is_none() && param.positional && param.kind == Kind::Closure {
                texts = matches.try_get_many(HOST).ok().flatten();
            }
            let Some(texts) = texts else { continue };

            let values = texts.map(|text| read_value(param, text, templates)).collect::<Result<Vec<_>, _>>()?;
            let is_list = matches!(param.kind, Kind::List(_));
            let value = if is_list { flatten(values) } else { values.into_iter().next_back().unwrap_or_default() };
            given.insert(param.name, value);
        }

        Ok(given)
    }
}

/// Reads the command that is the caller's own work, if the operation takes one.
pub(super) fn read_own_command(
    matches: &ArgMatches,
    mut params: impl Iterator<Item = &'static Param>,
) -> Option<OwnCommand> {
    let id = ParamGroup::Operation.argument_id(params.find(|param| param.name == COMMAND_PARAM)?);
    OwnCommand::from_words(matches.get_many::<OsString>(&id)?.cloned())
}

/// The option that takes the command line in every operation that has one.
pub(super) const HOST: &str = "host";

/// Builds that option for an operation that takes its command line by position.
pub(super) fn build_host_option(param: &Param) -> Option<Arg> {
    if !param.positional || param.kind != Kind::Closure || param.name == COMMAND_PARAM {
        return None;
    }

    let option = Arg::new(HOST).long(HOST).value_name("COMMAND").value_parser(ValueParser::os_string());
    Some(option.conflicts_with(ParamGroup::Operation.argument_id(param)).help("Same as the COMMAND argument"))
}

/// Returns the values of a repeated option as one list. Each may be a list itself: `--members infra1,infra2`.
fn flatten(values: Vec<Value>) -> Value {
    let items = values.into_iter().flat_map(|value| match value {
        Value::List(items) => items,
        other => vec![other],
    });
    Value::List(items.collect())
}

fn read_value(param: &Param, text: &OsStr, templates: &mut Vec<String>) -> Result<Value, BadArgument> {
    match (param.kind, text.to_str()) {
        (Kind::Closure, _) if param.name == COMMAND_PARAM => Ok(Value::Closure(0)),
        (Kind::Closure, Some(text)) => {
            templates.push(text.to_owned());
            Ok(Value::Closure(templates.len() - 1))
        }
        (_, Some(text)) if param.takes_rest() => Ok(Value::from(text)),
        (kind, Some(text)) => Ok(parse_value(kind, text)),
        // Keys may have any bytes.
        (Kind::KeyBytes | Kind::List(Kind::KeyBytes), None) => Ok(Value::Blob(text.as_bytes().to_vec())),
        (_, None) => Err(BadArgument::invalid(param.name, "is not valid UTF-8", "pass a value or file name in UTF-8")),
    }
}

/// The value names of options that several commands share. A spec names the values of its own parameters.
const VALUE_NAMES: &[(&str, &[&str])] = &[
    ("CODE,…", &["allow", "ignore"]),
    ("DIR", &["wal_dir"]),
    ("DOMAIN", &["discovery_srv"]),
    ("ID", &["cluster_id"]),
    ("LOCATION", &["backups"]),
    ("NAME", &["server_name", "discovery_srv_name"]),
    ("NAME=URL,…", &["initial_cluster"]),
    ("NAME=VALUE,…", &["label"]),
    ("PATH", &["db", "snapshot"]),
    ("RECIPIENT,…", &["encrypt_to"]),
    ("REVISION", &["revision"]),
    ("SHA256", &["tls_pin"]),
    ("TOKEN", &["initial_cluster_token"]),
    ("URL,…", &["endpoints", "peer_urls"]),
    ("VERSION", &["target_version"]),
    ("VERSION|PATH", &["etcd"]),
];

fn choose_value_name(group: ParamGroup, spec: Option<&OperationSpec>, param: &Param) -> String {
    if let Some((_, name)) = spec.and_then(|spec| spec.value_names.iter().find(|(name, _)| *name == param.name)) {
        return (*name).to_owned();
    }

    let own_name = param.name.replace('_', "-").to_uppercase();
    if param.kind == Kind::Closure {
        return "COMMAND".to_owned();
    }
    if param.positional {
        return own_name;
    }
    if param.name == "user" && group == ParamGroup::Connection {
        return "USER[:PASSWORD]".to_owned();
    }
    if let Some((name, _)) = VALUE_NAMES.iter().find(|(_, params)| params.contains(&param.name)) {
        return (*name).to_owned();
    }

    let name = match param.kind {
        Kind::Path | Kind::SecretFile => "FILE",
        Kind::Elapsed => "DURATION",
        Kind::Size => "SIZE",
        Kind::Time => "TIME",
        Kind::Int => "NUMBER",
        Kind::Member | Kind::SandboxMember => "MEMBER",
        Kind::List(Kind::Member) => "MEMBER,…",
        Kind::Profile | Kind::Sandbox => "NAME",
        Kind::List(Kind::Profile) => "PATTERN,…",
        Kind::KeyBytes if param.name == "prefix" => "PREFIX",
        Kind::KeyBytes | Kind::List(Kind::KeyBytes) => "KEY",
        Kind::Choice(words) => return words.join("|"),
        Kind::List(_) => return format!("{},…", own_name.trim_end_matches('S')),
        _ => &own_name,
    };
    name.to_owned()
}

/// Returns the help text of a parameter.
fn describe(param: &Param) -> String {
    let mut text = translate_text(param.trimmed_doc()).trim_end_matches('.').to_owned();
    if param.kind == Kind::Closure && param.name != COMMAND_PARAM {
        text.push_str(
            ". The command runs without a shell, and placeholders such as {name} and {member_id} are replaced",
        );
    }
    match param.default {
        Some(default) => format!("{text} [default: {default}]"),
        None => text,
    }
}

fn add_completer(arg: Arg, kind: Kind, wanted: WantedValue, values: &ValueSource) -> Arg {
    if matches!(kind, Kind::Path | Kind::SecretFile | Kind::List(Kind::Path)) {
        return arg.add(ArgValueCompleter::new(PathCompleter::any()));
    }

    let values = Arc::clone(values);
    arg.add(ArgValueCompleter::new(move |begun: &OsStr| complete_list(kind, wanted, begun, &values)))
}

/// Completes a value, or the last item of a list such as `infra1,in`.
fn complete_list(kind: Kind, wanted: WantedValue, begun: &OsStr, values: &ValueSource) -> Vec<CompletionCandidate> {
    let Some(begun) = begun.to_str() else { return Vec::new() };
    // A comma can be part of a key.
    let is_list = matches!(kind, Kind::List(item) if *item != Kind::KeyBytes);
    let item_start = match begun.rfind(',') {
        Some(comma) if is_list => comma + 1,
        _ => 0,
    };
    let (before, item) = begun.split_at(item_start);

    let suggested = match wanted.kind {
        Kind::Choice(words) => wanted.suggest_words(words),
        _ => wanted.list_suggested().unwrap_or_else(|| values(wanted, item)),
    };

    let fitting = suggested.into_iter().filter(|(value, _)| value.starts_with(item));
    let candidate = |(value, about): SuggestedValue| {
        let about = Some(about).filter(|about| !about.is_empty());
        CompletionCandidate::new(format!("{before}{value}")).help(about.map(Into::into))
    };
    fitting.map(candidate).collect()
}
