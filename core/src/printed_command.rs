//! Parses the commands that messages quote, for the front ends and the HTML report. The report is an operation, and
//! cannot import the catalogue, so that is an argument here.

pub(crate) mod completion;

use std::sync::OnceLock;

use etcdsh_base::args::{Kind, Param};
use etcdsh_base::value::Value;
use etcdsh_observe::call::data_source::list_source_params;
use etcdsh_observe::call::operation::CatalogueEntry;

/// A command in a text or an example.
pub struct TextCommand<'e> {
    /// Operation; `None` for options that stand alone.
    pub entry: Option<&'e CatalogueEntry>,
    /// Arguments, positional ones first.
    pub arguments: Vec<CommandArgument>,
}

/// An argument of a command in a text.
pub struct CommandArgument {
    /// Parameter.
    pub param: &'static Param,
    /// True if it selects the cluster or file, and is not passed to the operation itself.
    pub selects_source: bool,
    /// Value. Sizes and durations are text, as in the command line. Null if the text only names the option.
    pub value: Value,
}

#[derive(Clone, Copy)]
pub(crate) struct KnownParam {
    pub(crate) param: &'static Param,
    /// As in [`CommandArgument`].
    selects_source: bool,
}

impl KnownParam {
    pub(crate) fn with_value(self, value: Value) -> CommandArgument {
        CommandArgument { param: self.param, selects_source: self.selects_source, value }
    }
}

impl TextCommand<'static> {
    /// Parses a command in CLI syntax. Returns none for any other text.
    pub(crate) fn parse_with(catalogue: &'static [CatalogueEntry], line: &str) -> Option<Self> {
        let words = shell_words::split(line).ok()?;
        let matching = catalogue.iter().filter(|entry| begins_with_name(&words, entry.spec.name));
        // `snapshot restore plan` also begins with `snapshot restore`.
        let entry = matching.max_by_key(|entry| entry.spec.name.len());
        let (params, name_length) = match entry {
            Some(entry) => (&list_params(entry)[..], entry.spec.name.split(' ').count()),
            None if words.first()?.starts_with("--") => (list_options(catalogue), 0),
            None => return None,
        };

        let arguments = parse_arguments(words.get(name_length..)?, params)?;
        Some(TextCommand { entry, arguments })
    }
}

fn begins_with_name(words: &[String], name: &str) -> bool {
    let mut words = words.iter();
    name.split(' ').all(|part| words.next().is_some_and(|word| word == part))
}

/// Returns the parameters of a command: those of the operation, then those that select the cluster or file.
pub(crate) fn list_params(entry: &CatalogueEntry) -> Vec<KnownParam> {
    let own = entry.all_params().map(|param| KnownParam { param, selects_source: false });
    let source = entry.spec.source_params().map(|param| KnownParam { param, selects_source: true });
    own.chain(source).collect()
}

/// Returns the options of all commands. The help quotes hundreds of them, so the one catalogue is read only once.
fn list_options(catalogue: &[CatalogueEntry]) -> &'static [KnownParam] {
    static OPTIONS: OnceLock<Vec<KnownParam>> = OnceLock::new();

    OPTIONS.get_or_init(|| {
        let own = catalogue.iter().flat_map(|entry| entry.all_params());
        let own = own.map(|param| KnownParam { param, selects_source: false });
        let source = list_source_params().map(|param| KnownParam { param, selects_source: true });
        own.chain(source).filter(|known| !known.param.positional).collect()
    })
}

/// Parses the words after the name of a command. Returns none if one of them does not fit the parameters.
fn parse_arguments(words: &[String], params: &[KnownParam]) -> Option<Vec<CommandArgument>> {
    let mut positional = params.iter().filter(|known| known.param.positional);
    let mut arguments = Vec::new();
    let mut words = words.iter().peekable();

    while let Some(word) = words.next() {
        let argument = match word.strip_prefix("--") {
            None => {
                let known = *positional.next()?;
                if known.param.takes_rest() {
                    let rest = std::iter::from_fn(|| words.next_if(|next| !next.starts_with("--")));
                    let items = std::iter::once(word).chain(rest).map(|item| Value::from(item.as_str()));
                    known.with_value(Value::List(items.collect()))
                } else {
                    known.with_value(parse_value(known.param.kind, word))
                }
            }
            // All words after `--` are the command of another program.
            Some("") => {
                let known = *positional.next().filter(|known| known.param.kind == Kind::List(&Kind::Word))?;
                known.with_value(Value::List(words.by_ref().map(|word| Value::from(word.as_str())).collect()))
            }
            Some(option) => {
                let known = find_option(&option.replace('-', "_"), params)?;
                let value = match (known.param.kind, words.next_if(|next| !next.starts_with("--"))) {
                    (Kind::Bool, None) => Value::Bool(true),
                    (Kind::Bool, Some(_)) => return None,
                    (_, None) => Value::Null,
                    (kind, Some(text)) => parse_value(kind, text),
                };
                known.with_value(value)
            }
        };
        arguments.push(argument);
    }
    Some(arguments)
}

/// Finds an option by its name. Options of several commands may share it, and then one with a value is preferred to a
/// switch.
fn find_option(name: &str, params: &[KnownParam]) -> Option<KnownParam> {
    let named = || params.iter().filter(|known| !known.param.positional && known.param.name == name);
    named().find(|known| known.param.kind != Kind::Bool).or_else(|| named().next()).copied()
}

/// Parses a word of a command line as far as languages write it differently. A placeholder such as `MEMBER` is text.
pub fn parse_value(kind: Kind, text: &str) -> Value {
    match kind {
        Kind::Int => kind.parse_literal(text),
        // A comma can be part of a key, of a program's argument, and of a record.
        Kind::List(item) if text.contains(',') && !matches!(item, Kind::KeyBytes | Kind::Word | Kind::Map) => {
            Value::List(text.split(',').map(|text| parse_value(*item, text)).collect())
        }
        Kind::List(item) => parse_value(*item, text),
        _ => Value::from(text),
    }
}
