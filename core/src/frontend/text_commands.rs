//! Commands in texts. Core writes them in backticks in CLI syntax, such as `member replace infra2 --wait 5m`. Options
//! may stand alone. A front end writes them in its own language, with the code that also writes the examples of the
//! operations.

use etcdsh_base::message::rewrite_code;
use etcdsh_base::value::Value;
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::{ExampleValue, OperationExample};

use crate::catalogue::CATALOGUE;
use crate::printed_command::list_params;
pub use crate::printed_command::{CommandArgument, TextCommand, parse_value};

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
        TextCommand::parse_with(CATALOGUE, line)
    }
}

/// Rewrites the commands in a text. `write` returns none for a command that stays as it is.
pub fn rewrite_commands(text: &str, write: impl Fn(&TextCommand<'_>) -> Option<String>) -> String {
    rewrite_code(text, &|code| write(&TextCommand::parse(code)?))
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
        "snapshot restore plan 'b c.db' --live --allow newer_data",
        "[snapshot restore plan][file=\"b c.db\"][live=true][allow=\"newer_data\"]"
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
    #[case("pass `--max-learners 2`, `--live yes` or `infra2 --wait 5m`")]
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
