//! The product compares error codes through the constants of `codes`, so that a misspelled code does not compile.

use etcdsh_tests::pages::{read_product_sources, work_tree_root};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

const CONSTANTS_FILE: &str = "core/base/src/codes.rs";

/// Returns the tokens as text, without test items and attributes.
fn flatten_tokens(stream: TokenStream, words: &mut Vec<String>) {
    let mut tokens = stream.into_iter();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Punct(mark) if mark.as_char() == '#' => {
                if matches!(tokens.next(), Some(TokenTree::Group(group)) if group.stream().to_string() == "cfg (test)")
                {
                    tokens.find(|token| token.to_string().starts_with(['{', ';']));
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
    let sources = read_product_sources().into_iter().filter(|(path, _)| !path.starts_with("rhai-bindings/src/repl"));
    let mut found = Vec::new();
    for (path, text) in sources {
        found.extend(find_literal_comparisons(&text).iter().map(|place| format!("{}: {place}", path.display())));
    }
    assert!(found.is_empty(), "use a constant of {CONSTANTS_FILE}:\n{}", found.join("\n"));
}

#[test]
fn each_constant_is_a_declared_code() {
    let read = |name| std::fs::read_to_string(work_tree_root().join(name)).unwrap();
    let constants = read(CONSTANTS_FILE);
    let page = read("docs/reference/errors.md");
    let constants: Vec<_> = constants.lines().filter_map(|line| line.strip_prefix("pub const ")).collect();
    assert!(!constants.is_empty());
    for constant in constants {
        let code = constant.split('"').nth(1).unwrap();
        assert!(
            constant.starts_with(&format!("{}: ", code.to_uppercase())),
            "{constant} has another name than its code"
        );
        assert!(page.contains(&format!("\n## `{code}`\n")), "no error has the code {code}");
    }
}
