//! Formats values and commands as Nushell source code, for examples, completions and texts of core.

use std::borrow::Cow;

use etcdsh_core::args::Kind;
use etcdsh_core::frontend::text_commands::{
    CommandArgument, HOST_CLOSURE, PATCH_CLOSURE, RESTART_CLOSURE, TextCommand, rewrite_commands,
};
use etcdsh_core::value::Value;

/// Returns the flag name of a parameter, without dashes.
pub fn to_flag_name(name: &str) -> String {
    name.replace('_', "-")
}

/// Quotes a string for Nushell if needed. Names come from servers: completing a member called `x; rm -rf ~` must not
/// insert a command.
pub fn quote_word(text: &str) -> Cow<'_, str> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/' | ':' | '@' | '=' | '%');
    if text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/') && text.chars().all(plain) {
        return Cow::Borrowed(text);
    }

    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            c if c.is_control() => quoted.extend(c.escape_unicode()),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    Cow::Owned(quoted)
}

/// Returns a text of core with its commands in Nushell's syntax.
pub fn translate_text(text: &str) -> String {
    rewrite_commands(text, |command| Some(format_command(command)))
}

/// Formats a command as a Nushell command line.
pub fn format_command(command: &TextCommand<'_>) -> String {
    let mut words = Vec::new();
    if let Some(entry) = command.entry {
        words.push(format!("etcd {}", entry.spec.name));
    }

    for CommandArgument { param, value, .. } in &command.arguments {
        if param.takes_rest()
            && let Some(items) = value.as_list()
        {
            words.extend(items.iter().map(|item| format_value(param.kind, item)));
            continue;
        }

        if !param.positional {
            words.push(format!("--{}", to_flag_name(param.name)));
        }
        // A switch has no value, and neither has an option that is only named.
        if !matches!(value, Value::Bool(true) | Value::Null) {
            words.push(format_value(param.kind, value));
        }
    }

    words.join(" ")
}

fn format_value(kind: Kind, value: &Value) -> String {
    match value {
        Value::Int(number) => number.to_string(),
        Value::List(items) => {
            let items: Vec<_> = items.iter().map(|item| format_value(kind, item)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Closure(HOST_CLOSURE) => "{|it| with-env $it.start { ^./member.sh $it.task $it.name } }".to_owned(),
        Value::Closure(RESTART_CLOSURE) => "{|m| ^ssh $m.name sudo systemctl restart etcd }".to_owned(),
        Value::Closure(PATCH_CLOSURE) => "{|m| etcd member exec $m.name [/usr/local/sbin/patch-host] }".to_owned(),
        Value::Closure(_) => "{ ^./job.sh }".to_owned(),
        _ => format_text(kind, value.as_text().unwrap_or_default()),
    }
}

fn format_text(kind: Kind, text: &str) -> String {
    match kind.parse_literal(text) {
        Value::Elapsed(nanoseconds) => format_duration(nanoseconds),
        // Nushell reads sizes in the same format, unquoted.
        Value::Size(_) => text.to_owned(),
        _ => quote_word(text).into_owned(),
    }
}

/// Formats a duration in the largest unit that needs no fraction.
fn format_duration(nanoseconds: i64) -> String {
    const UNITS: &[(i64, &str)] = &[
        (86_400_000_000_000, "day"),
        (3_600_000_000_000, "hr"),
        (60_000_000_000, "min"),
        (1_000_000_000, "sec"),
        (1_000_000, "ms"),
        (1_000, "us"),
    ];

    if nanoseconds == 0 {
        return "0sec".to_owned();
    }

    let fits = UNITS.iter().find(|(size, _)| nanoseconds % size == 0);
    let (size, unit) = fits.copied().unwrap_or((1, "ns"));
    format!("{}{unit}", nanoseconds / size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("infra1", "infra1")]
    #[case("http://10.0.0.1:2379", "http://10.0.0.1:2379")]
    #[case("/registry/pods", "/registry/pods")]
    #[case("8e9e05c52164694d", "8e9e05c52164694d")]
    #[case("", "\"\"")]
    #[case("-x", "\"-x\"")]
    #[case("x; rm -rf ~", "\"x; rm -rf ~\"")]
    #[case("a\"b\\c", "\"a\\\"b\\\\c\"")]
    #[case("$x", "\"$x\"")]
    #[case("a\u{1b}b\nc", "\"a\\u{1b}b\\nc\"")]
    fn special_characters_are_quoted(#[case] text: &str, #[case] source: &str) {
        assert_eq!(quote_word(text), source);
    }

    #[test]
    fn an_example_has_each_argument_once() {
        // The connection settings have a `key` too.
        let get = etcdsh_core::catalogue::find_entry("get").unwrap();
        let command = TextCommand::from_example(get, &get.spec.examples[0]);
        assert_eq!(format_command(&command), "etcd get /config/limit");
    }

    #[rstest]
    #[case("30s", "30sec")]
    #[case("1.5h", "90min")]
    #[case("250ms", "250ms")]
    #[case("2d", "2day")]
    #[case("0s", "0sec")]
    fn durations_use_nushell_units(#[case] text: &str, #[case] source: &str) {
        assert_eq!(format_value(Kind::Elapsed, &Value::from(text)), source);
    }

    #[rstest]
    #[case("`health` shows them", "`etcd health` shows them")]
    #[case("run `member replace infra2`", "run `etcd member replace infra2`")]
    #[case("run `snapshot restore plan 'b c.db' --live`", "run `etcd snapshot restore plan \"b c.db\" --live`")]
    #[case("`rolling-restart --members infra2,infra3`", "`etcd rolling-restart --members [infra2, infra3]`")]
    #[case("`change resume 2026 --profile prod`", "`etcd change resume 2026 --profile prod`")]
    #[case("pass `--wait 5m` or `--quota 8GiB`", "pass `--wait 5min` or `--quota 8GiB`")]
    #[case("pass `--allow newer_data` and `--db`", "pass `--allow newer_data` and `--db`")]
    #[case("`etcd member replace` and `table --expand`", "`etcd member replace` and `table --expand`")]
    fn commands_in_texts_use_nushell_syntax(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(translate_text(text), expected);
    }
}
