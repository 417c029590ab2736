//! Formats commands as command lines of a shell, for examples and texts of core.

use etcdsh_core::args::Kind;
use etcdsh_core::frontend::text_commands::{
    CommandArgument, HOST_CLOSURE, PATCH_CLOSURE, TextCommand, rewrite_commands,
};
use etcdsh_core::message::{MessagePart, split_message};
use etcdsh_core::value::Value;
use itertools::Itertools;

/// Command line in examples, where other languages have a closure.
const EXAMPLE_TEMPLATE: &str = "ssh {name} sudo systemctl restart etcd";

/// Phrases of core about closures, and their CLI equivalents. The bare word is not replaced, because it may be a key or
/// a name.
const CLOSURE_PHRASES: [(&str, &str); 6] = [
    ("pass a closure that stops", "pass `--host` with a command that stops"),
    ("a closure", "a command"),
    ("A closure", "A command"),
    ("he closure", "he command"),
    ("same closure", "same command"),
    ("Closure that", "Command that"),
];

/// Returns a text of core with its commands as command lines. Options without a command need no translation.
pub fn translate_text(text: &str) -> String {
    let text = rewrite_commands(text, |command| command.entry.map(|_| format_command(command)));
    let reword =
        |prose: &str| CLOSURE_PHRASES.iter().fold(prose.to_owned(), |text, (core, own)| text.replace(core, own));

    let parts = split_message(&text).into_iter().map(|part| match part {
        MessagePart::Prose(prose) => reword(prose),
        MessagePart::Code(code) => format!("`{code}`"),
    });
    parts.collect()
}

/// Formats a command as a command line.
pub fn format_command(command: &TextCommand<'_>) -> String {
    let mut words: Vec<String> = command.entry.iter().map(|entry| format!("etcdsh {}", entry.spec.name)).collect();
    let mut program = Vec::new();
    for CommandArgument { param, value, .. } in &command.arguments {
        if param.takes_rest()
            && let Some(items) = value.as_list()
        {
            words.extend(items.iter().map(|item| quote_assignment(&format_value(item))));
            continue;
        }

        // These lists cannot be joined with commas.
        if let (Kind::List(item @ (Kind::Word | Kind::Map | Kind::KeyBytes)), Some(items)) =
            (param.kind, value.as_list())
        {
            let quoted = items.iter().map(|item| shell_words::quote(&format_value(item)).into_owned());
            if *item == Kind::Word {
                program.push("--".to_owned());
                program.extend(quoted);
            } else {
                words.extend(quoted.map(|item| format!("--{} {item}", param.name.replace('_', "-"))));
            }
            continue;
        }

        if !param.positional {
            words.push(format!("--{}", param.name.replace('_', "-")));
        }
        // A switch has no value, and neither has an option that is only named.
        if param.name == etcdsh_core::catalogue::COMMAND_PARAM && matches!(value, Value::Closure(_)) {
            words.push("./job.sh".to_owned());
        } else if !matches!(value, Value::Bool(true) | Value::Null) {
            words.push(shell_words::quote(&format_value(value)).into_owned());
        }
    }

    words.extend(program);
    words.join(" ")
}

/// Quotes a word for a shell. After the name of a command, `=` needs no quotes.
fn quote_assignment(word: &str) -> String {
    word.split('=').map(shell_words::quote).join("=")
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Int(number) => number.to_string(),
        Value::List(items) => items.iter().map(format_value).join(","),
        Value::Closure(HOST_CLOSURE) => "ssh {name} sudo env {start} member.sh {task}".to_owned(),
        Value::Closure(PATCH_CLOSURE) => "etcdsh member exec {name} -- /usr/local/sbin/patch-host".to_owned(),
        Value::Closure(_) => EXAMPLE_TEMPLATE.to_owned(),
        _ => value.as_text().unwrap_or_default().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcdsh_core::catalogue::CATALOGUE;
    use rstest::rstest;

    #[rstest]
    #[case("`health` shows them", "`etcdsh health` shows them")]
    #[case("`rolling-restart --members a,b`", "`etcdsh rolling-restart --members a,b`")]
    #[case("`snapshot restore plan 'b c.db' --live`", "`etcdsh snapshot restore plan 'b c.db' --live`")]
    #[case("`member replace`", "`etcdsh member replace`")]
    #[case("pass `--wait 5m` or `--live`", "pass `--wait 5m` or `--live`")]
    #[case("see `hosts` in the profile", "see `hosts` in the profile")]
    fn commands_in_texts_are_command_lines(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(translate_text(text), expected);
    }

    /// Checks the string literals of core's operations and changes, and so their errors, refusals and findings.
    #[test]
    fn messages_have_no_words_of_other_languages() {
        let core = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../core");
        let mut paths = [
            "src/ops",
            "change/src",
            "host/src",
            "observe/src/access.rs",
            "observe/src/snapshot.rs",
            "observe/src/local_history",
            "client/src",
        ]
        .map(|directory| core.join(directory))
        .to_vec();
        let mut reworded = 0;
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let source =
                String::from_utf8_lossy(&std::fs::read(&path).unwrap()).replace("\\\"", "").replace("'\"'", "");
            let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim);
            let code: String =
                code.filter(|line| !line.starts_with("//")).map(|line| line.trim_end_matches('\\')).collect();
            for text in code.split('"').skip(1).step_by(2) {
                let plain = translate_text(text);
                let has_call =
                    CATALOGUE.iter().any(|entry| plain.contains(&format!("etcd.{}(", entry.spec.to_identifier())));
                assert!(!plain.contains(" closure") && !plain.contains("#{") && !has_call, "{path:?}: {plain}");
                reworded += usize::from(text.contains(" closure"));
            }
        }
        assert!(reworded > 5, "{reworded}");
    }

    #[test]
    fn words_with_special_characters_are_quoted() {
        let command = TextCommand::parse("alarm disarm 'x; reboot'").unwrap();
        assert_eq!(format_command(&command), "etcdsh alarm disarm 'x; reboot'");
    }
}
