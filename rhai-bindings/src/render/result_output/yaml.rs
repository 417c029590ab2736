//! YAML with the same content as the JSON output. The serializer of serde-saphyr is not used, because it prints
//! characters such as U+202E unescaped, with which a key or a value could disguise the text on a terminal.

use etcdsh_core::value::Value;

use crate::render::json_value::SerializedValue;
use crate::render::language::CommandLanguage;

/// Words that YAML 1.1, which kubectl reads, does not parse as strings.
const RESERVED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// Formats a value, without a trailing newline.
pub(super) fn format_yaml(value: &Value) -> String {
    let indented = |value: &Value| format_yaml(value).replace('\n', "\n  ");
    let lines: Vec<String> = match value {
        Value::Text(text) | Value::Message(text) => return quote_text(text),
        Value::List(items) if !items.is_empty() => items.iter().map(|item| format!("- {}", indented(item))).collect(),
        Value::Record(fields) if !fields.is_empty() => {
            let format_field = |(name, field): (&str, &Value)| match field {
                Value::List(items) if !items.is_empty() => format!("{}:\n{}", quote_text(name), format_yaml(field)),
                Value::Record(inner) if !inner.is_empty() => format!("{}:\n  {}", quote_text(name), indented(field)),
                _ => format!("{}: {}", quote_text(name), format_yaml(field)),
            };
            fields.iter().map(format_field).collect()
        }
        _ => return serde_json::to_string(&SerializedValue(value, CommandLanguage::Cli)).unwrap_or_default(),
    };
    lines.join("\n")
}

fn quote_text(text: &str) -> String {
    if text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text))
    {
        return text.to_owned();
    }

    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            plain if plain.is_alphanumeric() || matches!(plain, ' '..='~') => quoted.push(plain),
            _ => quoted.push_str(&format!("\\U{:08x}", u32::from(character))),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_at_every_depth() {
        let texts = ["plain", "No", "1e3", "", "a: \"b\"\n", "\u{202e}"].map(Value::from).to_vec();
        let inner = Value::Record([("on", Value::List(texts)), ("none", Value::List(vec![]))].into_iter().collect());
        let outer = Value::Record([("a", inner), ("b", Value::Int(1))].into_iter().collect());
        insta::assert_snapshot!(format_yaml(&Value::List(vec![outer])), @r#"
        - a:
            "on":
            - plain
            - "No"
            - "1e3"
            - ""
            - "a: \"b\"\n"
            - "\U0000202e"
            none: []
          b: 1
        "#);
    }
}
