//! JSON strings as Go writes them: Go also escapes characters that have a meaning in HTML or for old browsers. Files
//! that must equal etcd's byte for byte need this.
//!
//! | character | written as |
//! | --------- | --- |
//! | `"` `\` | with a backslash before |
//! | newline, carriage return, tab | `\n` `\r` `\t` |
//! | other control characters below U+0020 | `\u00` and two hex digits |
//! | `<` `>` `&` | `\u003c` `\u003e` `\u0026` |
//! | U+2028, U+2029 | `\u2028` `\u2029` |
//!
//! Since Go 1.22, two control characters have a short form too. Names and URLs of members cannot contain them. Source:
//! Go's `encoding/json/encode.go`.

use std::fmt::Write;

use itertools::Itertools;

pub(crate) fn format_string(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    json.push('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => json.extend(['\\', letter]),
            '\n' => json.push_str("\\n"),
            '\r' => json.push_str("\\r"),
            '\t' => json.push_str("\\t"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..' ' => {
                let _ = write!(json, "\\u{:04x}", u32::from(letter));
            }
            _ => json.push(letter),
        }
    }
    json.push('"');
    json
}

/// Formats a list of strings.
pub(crate) fn format_strings(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| format_string(text)).join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_in_go() {
        let text = "a \"b\" \\ <c>&d \n\r\t\u{1}\u{7f} \u{2028}\u{2029} \u{e4}\u{1f600}";
        assert_eq!(
            format_string(text),
            "\"a \\\"b\\\" \\\\ \\u003cc\\u003e\\u0026d \\n\\r\\t\\u0001\u{7f} \\u2028\\u2029 \u{e4}\u{1f600}\""
        );
        assert_eq!(serde_json::from_str::<String>(&format_string(text)).unwrap(), text);
        assert_eq!(format_strings(&["a".to_owned(), "&".to_owned()]), r#"["a","\u0026"]"#);
    }
}
