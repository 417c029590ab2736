//! The rules for codes that the compiler cannot check.

use std::collections::BTreeSet;

use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::{CATALOGUE, find_entry};
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_tests::pages::read_product_sources;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

const DECLARATIONS: &str = "core/base/src/codes";

/// Returns the tokens as text, without test items, and without attributes other than those of errors.
fn flatten_tokens(stream: TokenStream, words: &mut Vec<String>) {
    let mut tokens = stream.into_iter();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Punct(mark) if mark.as_char() == '#' => {
                let Some(TokenTree::Group(attribute)) = tokens.next() else { continue };
                let text = attribute.stream().to_string();
                if text == "cfg (test)" {
                    tokens.find(|token| token.to_string().starts_with(['{', ';']));
                } else if text.starts_with("info") || text.starts_with("help") {
                    flatten_tokens(attribute.stream(), words);
                }
            }
            TokenTree::Group(group) => {
                let is_block = group.delimiter() == Delimiter::Brace;
                words.push(if is_block { "{" } else { "(" }.to_owned());
                flatten_tokens(group.stream(), words);
                words.push(if is_block { "}" } else { ")" }.to_owned());
            }
            other => words.push(other.to_string()),
        }
    }
}

/// Returns the places where a value named `code` is compared with a string literal.
fn find_literal_comparisons(source: &str) -> Vec<String> {
    const LITERAL: &str = "\"";
    let mut words = Vec::new();
    flatten_tokens(source.parse().unwrap(), &mut words);
    let shapes: Vec<&str> = words.iter().map(|word| if word.starts_with('"') { LITERAL } else { word }).collect();
    let mut found = Vec::new();
    for (index, _) in shapes.iter().enumerate().filter(|(_, word)| **word == "code") {
        let before = &shapes[index.saturating_sub(8)..index];
        let after = shapes[index + 1..].strip_prefix(&["(", ")"]).unwrap_or(&shapes[index + 1..]);
        let is_compared = match after {
            ["=" | "!", "=", LITERAL, ..] | [".", "starts_with" | "ends_with" | "contains", "(", LITERAL, ..] => true,
            [",", LITERAL, ..] => before.contains(&"matches"),
            ["{", arms @ ..] => {
                let arms = arms.split(|word| *word == "}").next().unwrap_or_default();
                before.contains(&"match") && arms.windows(2).any(|pair| matches!(pair, [LITERAL, "=" | "|" | "if"]))
            }
            _ => before.windows(4).any(|words| words == [LITERAL, ")", ".", "contains"]),
        };
        if is_compared {
            found.push(words[index.saturating_sub(4)..words.len().min(index + 8)].join(" "));
        }
    }
    found
}

#[test]
fn each_form_of_comparison_is_found() {
    for comparison in [
        r#"error.code() == "timeout""#,
        r#"failure.code != "timeout""#,
        r#"matches!(error.code(), "timeout" | "dns")"#,
        r#"match error.code() { codes::DNS => 1, "timeout" => 2, _ => 3 }"#,
        r#"["timeout", "dns"].contains(&error.code())"#,
        r#"code.starts_with("tls_")"#,
    ] {
        assert_eq!(find_literal_comparisons(comparison).len(), 1, "{comparison}");
    }
    assert_eq!(find_literal_comparisons(r#"error.code() == codes::DNS; refuse(code, "why")"#), [""; 0]);
}

#[test]
fn no_code_is_compared_with_a_literal() {
    // In the shell, `code` is the source text of a script.
    let sources = read_product_sources()
        .into_iter()
        .filter(|(path, _)| !path.with_extension("").starts_with("rhai-bindings/src/repl"));
    let mut found = Vec::new();
    for (path, text) in sources {
        found.extend(find_literal_comparisons(&text).iter().map(|place| format!("{}: {place}", path.display())));
    }
    assert!(found.is_empty(), "use a constant of {DECLARATIONS}:\n{}", found.join("\n"));
}

#[test]
fn each_code_is_used() {
    let mut tokens = Vec::new();
    for (path, text) in read_product_sources() {
        if !path.starts_with(DECLARATIONS) {
            flatten_tokens(text.parse().unwrap(), &mut tokens);
        }
    }
    let tokens = BTreeSet::from_iter(tokens);

    let is_used = |word: &str| tokens.contains(&word.to_uppercase()) || tokens.contains(&format!("{word:?}"));
    let unused: Vec<_> = ErrorCode::all().map(|code| code.word).filter(|word| !is_used(word)).collect();
    assert_eq!(unused, [""; 0]);
}

#[test]
fn each_constant_has_the_name_of_its_code() {
    let sources = read_product_sources().into_iter().filter(|(path, _)| path.starts_with(DECLARATIONS));
    let declarations: String = sources.map(|(_, text)| text).collect();

    for ErrorCode { word, .. } in ErrorCode::all() {
        assert!(declarations.contains(&format!(" {} = {word:?}", word.to_uppercase())), "{word}");
        assert_eq!(ErrorCode::all().filter(|other| other.word == *word).count(), 1, "{word}");
    }
}

#[test]
fn meanings_and_remedies_are_whole_sentences() {
    for code in ErrorCode::all() {
        for text in [code.meaning, code.remedy] {
            let is_sentence = text.starts_with(char::is_uppercase) && text.ends_with('.');
            assert!(is_sentence && !text.contains('…'), "{}: {text}", code.word);
        }
    }
}

/// Returns the words that `allow` accepts.
fn accepted_overrides(entry: &CatalogueEntry) -> &'static [&'static str] {
    match entry.all_params().find(|param| param.name == "allow").map(|param| param.kind) {
        Some(Kind::List(Kind::Choice(words))) => words,
        _ => &[],
    }
}

#[test]
fn declared_overrides_are_accepted() {
    for code in ErrorCode::all() {
        for command in code.overriding_commands() {
            let accepted = find_entry(command).map(accepted_overrides).unwrap_or_default();
            assert!(accepted.contains(&code.word), "`{command}` does not accept `--allow {}`", code.word);
        }
    }
}

#[test]
fn each_command_with_allow_has_an_override() {
    for entry in CATALOGUE.iter().filter(|entry| !accepted_overrides(entry).is_empty()) {
        let command = entry.spec.name;
        let has_override = ErrorCode::all().any(|code| code.is_overridable_on(command));
        assert!(has_override, "add `{command}` to its groups in {DECLARATIONS}/commands.rs");
    }
}
