//! Texts of compiled scripts, for error messages.

use std::collections::HashMap;
use std::sync::Arc;

use etcdsh_core::masking::{mask_secrets, mask_value, mask_words};
use etcdsh_core::value::Value;
use parking_lot::Mutex;

/// Script texts by source name.
#[derive(Debug, Default)]
pub struct SourceTexts(Mutex<HashMap<String, Arc<str>>>);

impl SourceTexts {
    /// Stores a text.
    pub fn store_text(&self, source: &str, text: &str) {
        self.0.lock().insert(source.to_owned(), text.into());
    }

    /// Returns a line, counted from one.
    pub fn find_line(&self, source: &str, line: usize) -> Option<String> {
        let texts = self.0.lock();
        texts.get(source)?.lines().nth(line.checked_sub(1)?).map(str::to_owned)
    }
}

/// Masks the passwords and tokens in a line of a script, or in its beginning.
pub(super) fn mask_script_line(line: &str) -> String {
    let parts = split_at_strings(line);
    // The strings may be the words of a program.
    let words = mask_words(&parts.iter().map(|(_, string)| string).collect::<Vec<_>>());

    let mut masked = String::new();
    for ((code, _), word) in parts.into_iter().zip(words) {
        masked += code;
        masked += mask_value(find_assigned_name(code), Value::Text(word)).as_text().unwrap_or_default();
    }
    // Comments can have secrets too.
    mask_secrets(&masked)
}

/// Splits a line into pairs of code and the string that follows it. The quotation marks belong to the code.
fn split_at_strings(line: &str) -> Vec<(&str, &str)> {
    let mut parts = Vec::new();
    let mut rest = line;
    let mut closing = 0;

    while let Some((at, quote)) = rest.char_indices().skip(closing).find(|(_, letter)| matches!(letter, '"' | '`')) {
        let (code, from_string) = rest.split_at(at + 1);
        let mut is_escaped = false;
        let end = from_string.find(|letter| {
            let is_end = letter == quote && !is_escaped;
            is_escaped = quote == '"' && letter == '\\' && !is_escaped;
            is_end
        });

        let (string, after) = from_string.split_at(end.unwrap_or(from_string.len()));
        parts.push((code, string));
        rest = after;
        closing = 1;
    }

    parts.push((rest, ""));
    parts
}

/// Returns the field or variable that gets the string at the end of some code.
fn find_assigned_name(code: &str) -> &str {
    let before = code.trim_end_matches(['"', '`', ' ']).strip_suffix([':', '=']).unwrap_or_default();
    match before.trim_end().rsplit(|letter: char| !letter.is_alphanumeric() && letter != '_').next() {
        // The setting has the same form as the option.
        Some("user") => "--user",
        name => name.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(r#"connect(#{ user: "root", password: "%", password_file: "a" }).get("/a");"#)]
    #[case(r#"let root = etcd.with_settings(#{ user: "root:%" }); let api_token = `%`;"#)]
    #[case(r#"run(["etcdctl", "--password", "%", "--user", "root:%"]); // PASSWORD=%"#)]
    #[case(r#"connect(#{ password: "%"#)]
    fn secrets_in_a_line_are_masked(#[case] line: &str) {
        assert_eq!(mask_script_line(&line.replace('%', r#"hün\"ter2"#)), line.replace('%', "***"));
    }
}
