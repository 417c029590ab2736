//! Commands in texts. Core writes them in backticks in CLI syntax, such as `member replace infra2 --wait 5m`. Options
//! may stand alone. A front end writes them in its own language, with the code that also writes the examples of the
//! operations.

use etcdsh_base::args::{Kind, Param};
use etcdsh_base::value::Value;
use etcdsh_observe::call::data_source::list_source_params;
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::{ExampleValue, OperationExample};

use crate::catalogue::CATALOGUE;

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
struct KnownParam {
    param: &'static Param,
    /// As in [`CommandArgument`].
    selects_source: bool,
}

impl KnownParam {
    fn with_value(self, value: Value) -> CommandArgument {
        CommandArgument { param: self.param, selects_source: self.selects_source, value }
    }
}

impl<'e> TextCommand<'e> {
    pub fn from_example(entry: &'e CatalogueEntry, example: &OperationExample) -> Self {
        // An operation and the connection may have parameters of the same name, so each value is used once.
        let mut samples = example.args.to_vec();
        let mut arguments = Vec::new();
        for known in list_params(entry) {
            if let Some(at) = samples.iter().position(|(name, _)| *name == known.param.name) {
                let (_, sample) = samples.remove(at);
                arguments.push(known.with_value(convert_sample(sample)));
            }
        }

        TextCommand { entry: Some(entry), arguments }
    }
}

impl TextCommand<'static> {
    /// Parses a command in CLI syntax. Returns none for any other text.
    pub fn parse(line: &str) -> Option<Self> {
        let words = shell_words::split(line).ok()?;
        let matching = CATALOGUE.iter().filter(|entry| begins_with_name(&words, entry.spec.name));
        // `snapshot restore plan` also begins with `snapshot restore`.
        let entry = matching.max_by_key(|entry| entry.spec.name.len());
        let (params, name_length) = match entry {
            Some(entry) => (list_params(entry), entry.spec.name.split(' ').count()),
            None => (list_options(), 0),
        };

        let arguments = parse_arguments(words.get(name_length..)?, &params)?;
        if entry.is_none() && arguments.is_empty() {
            return None;
        }
        Some(TextCommand { entry, arguments })
    }
}

/// Rewrites the commands in a text. `write` returns none for a command that stays as it is.
pub fn rewrite_commands(text: &str, write: impl Fn(&TextCommand<'_>) -> Option<String>) -> String {
    rewrite_code(text, &|code| write(&TextCommand::parse(code)?))
}

/// Rewrites what a text has in backticks.
pub(super) fn rewrite_code(text: &str, write: &dyn Fn(&str) -> Option<String>) -> String {
    let mut rewritten = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, code, after)) = split_at_code(rest) {
        let command = write(code);
        rewritten.extend([before, "`", command.as_deref().unwrap_or(code), "`"]);
        rest = after;
    }
    rewritten.push_str(rest);
    rewritten
}

/// Splits a text into the parts before, in and after its first pair of backticks. A backtick within a word or after
/// a quote opens no pair, because it belongs to a path or a name.
fn split_at_code(text: &str) -> Option<(&str, &str, &str)> {
    let mut splits = text.match_indices('`').map(|(at, _)| text.split_at(at));
    let (before, rest) =
        splits.find(|(before, _)| before.is_empty() || before.ends_with([' ', '\n', '\t', '(', '[']))?;
    let (code, after) = rest.strip_prefix('`')?.split_once('`')?;
    Some((before, code, after))
}

fn begins_with_name(words: &[String], name: &str) -> bool {
    let mut words = words.iter();
    name.split(' ').all(|part| words.next().is_some_and(|word| word == part))
}

/// Returns the parameters of a command: those of the operation, then those that select the cluster or file.
fn list_params(entry: &CatalogueEntry) -> Vec<KnownParam> {
    let own = entry.all_params().map(|param| KnownParam { param, selects_source: false });
    let source = entry.spec.source_params().map(|param| KnownParam { param, selects_source: true });
    own.chain(source).collect()
}

/// Returns the options of all commands.
fn list_options() -> Vec<KnownParam> {
    let own =
        CATALOGUE.iter().flat_map(|entry| entry.all_params()).map(|param| KnownParam { param, selects_source: false });
    let source = list_source_params().map(|param| KnownParam { param, selects_source: true });
    own.chain(source).filter(|known| !known.param.positional).collect()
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
                known.with_value(parse_value(known.param.kind, word))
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

/// The numbers that the closures of examples have as values.
pub const HOST_CLOSURE: usize = 1;
pub const RESTART_CLOSURE: usize = 2;
pub const PATCH_CLOSURE: usize = 3;

fn convert_sample(sample: ExampleValue) -> Value {
    match sample {
        ExampleValue::Text(text) => Value::from(text),
        ExampleValue::Int(number) => Value::Int(number),
        ExampleValue::On => Value::Bool(true),
        ExampleValue::List(texts) => Value::List(texts.iter().map(|text| Value::from(*text)).collect()),
        ExampleValue::Closure => Value::Closure(0),
        ExampleValue::RestartClosure => Value::Closure(RESTART_CLOSURE),
        ExampleValue::PatchClosure => Value::Closure(PATCH_CLOSURE),
        ExampleValue::HostClosure => Value::Closure(HOST_CLOSURE),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Writes the parsed parts of a command, each in brackets.
    fn mark_parts(command: &TextCommand<'_>) -> Option<String> {
        let mut parts = vec![format!("[{}]", command.entry.map_or("", |entry| entry.spec.name))];
        for CommandArgument { param, selects_source, value } in &command.arguments {
            let source = if *selects_source { "source " } else { "" };
            parts.push(format!("[{source}{}={}]", param.name, serde_json::to_string(value).unwrap()));
        }
        Some(parts.concat())
    }

    #[rstest]
    #[case("health", "[health]")]
    #[case("member replace infra2", "[member replace][member=\"infra2\"]")]
    #[case("member replace MEMBER --name …", "[member replace][member=\"MEMBER\"][name=\"…\"]")]
    #[case("snapshot restore b.db", "[snapshot restore][file=\"b.db\"]")]
    #[case(
        "snapshot restore plan 'b c.db' --hosts --allow newer_data",
        "[snapshot restore plan][file=\"b c.db\"][hosts=true][allow=\"newer_data\"]"
    )]
    #[case("rolling-restart --members infra2,infra3", "[rolling-restart][members=[\"infra2\",\"infra3\"]]")]
    #[case("compact --keep 1000", "[compact][keep=1000]")]
    #[case("sandbox stop --keep", "[sandbox stop][keep=true]")]
    #[case("get key --key client.key", "[get][key=\"key\"][source key=\"client.key\"]")]
    #[case("change resume 2026 --profile prod", "[change resume][id=\"2026\"][source profile=\"prod\"]")]
    #[case("--wait 5m", "[][wait=\"5m\"]")]
    #[case("--skip-hash-check --endpoints", "[][skip_hash_check=true][source endpoints=null]")]
    #[case("--keep", "[][keep=null]")]
    fn commands_are_parsed(#[case] line: &str, #[case] expected: &str) {
        assert_eq!(rewrite_commands(&format!("run `{line}`."), mark_parts), format!("run `{expected}`."));
    }

    #[rstest]
    #[case("health shows it")]
    #[case("run `etcd member replace infra2` or `etcd.member_replace(\"infra2\")`")]
    #[case("run `member replace infra2 infra3`, `member replace --no-such-option` or `member`")]
    #[case("pass `--max-learners 2`, `--hosts yes` or `infra2 --wait 5m`")]
    #[case("set `hosts`, `` or `it's`")]
    #[case("neither /tmp/`health`.db nor the role \"`health`\" exists")]
    #[case("one ` only, health")]
    fn other_text_is_unchanged(#[case] text: &str) {
        assert_eq!(rewrite_commands(text, mark_parts), text);
    }

    #[test]
    fn all_commands_in_a_text_are_rewritten() {
        let text = "`health` shows them; see `hosts`, then run `hash`";
        assert_eq!(rewrite_commands(text, |_| Some("x".to_owned())), "`x` shows them; see `hosts`, then run `x`");
        assert_eq!(rewrite_commands(text, |_| None), text);
    }

    #[test]
    fn examples_have_their_values_once_and_in_order() {
        let get = crate::catalogue::find_entry("get").unwrap();
        let example = OperationExample {
            about: "",
            args: &[
                ("db", ExampleValue::Text("b.db")),
                ("serializable", ExampleValue::On),
                ("key", ExampleValue::Text("a")),
            ],
        };
        let command = mark_parts(&TextCommand::from_example(get, &example)).unwrap();
        assert_eq!(command, "[get][key=\"a\"][serializable=true][source db=\"b.db\"]");
    }
}
