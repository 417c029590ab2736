//! Helpers to read Rust tokens, and texts in them.

use proc_macro2::{Delimiter, Group, TokenTree};

/// The attributes of an item or variant that say something about an error.
#[derive(Default)]
pub(super) struct ItemAttributes {
    /// The doc comment in one line.
    pub(super) doc: String,
    /// The arguments of `#[error]`.
    pub(super) message: Option<Vec<TokenTree>>,
    /// The value of `code` in `#[info]`.
    pub(super) code: Option<Vec<TokenTree>>,
    /// The arguments of each `#[help]`, without its condition.
    pub(super) remedies: Vec<Vec<TokenTree>>,
    pub(super) is_test: bool,
}

impl ItemAttributes {
    /// Reads the attributes from an index on, and moves the index behind them.
    pub(super) fn read(tokens: &[TokenTree], index: &mut usize) -> Self {
        let mut attributes = ItemAttributes::default();
        while name_at(tokens, *index) == "#" {
            *index += if name_at(tokens, *index + 1) == "!" { 3 } else { 2 };
            let Some(TokenTree::Group(attribute)) = tokens.get(*index - 1) else { continue };
            let content = inner_tokens(attribute);
            match (name_at(&content, 0).as_str(), content.last()) {
                ("doc", Some(line)) => {
                    let line = string_value(line).unwrap_or_default();
                    attributes.doc = join_words(&format!("{} {line}", attributes.doc));
                }
                ("error", Some(TokenTree::Group(arguments))) => attributes.message = Some(inner_tokens(arguments)),
                ("info", Some(TokenTree::Group(arguments))) => {
                    let values = inner_tokens(arguments);
                    let code = split_tokens(&values, ',').find(|value| name_at(value, 0) == "code");
                    attributes.code = code.map(|code| code[2..].to_vec()).or(attributes.code);
                }
                ("help", Some(TokenTree::Group(arguments))) => {
                    let help = inner_tokens(arguments);
                    let start = if name_at(&help, 0) == "if" { find_mark(&help, ',') + 1 } else { 0 };
                    attributes.remedies.push(help[start..].to_vec());
                }
                _ => attributes.is_test |= attribute.stream().to_string() == "cfg (test)",
            }
        }
        attributes
    }
}

pub(super) fn inner_tokens(group: &Group) -> Vec<TokenTree> {
    group.stream().into_iter().collect()
}

pub(super) fn is_block(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

pub(super) fn is_mark(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(found) if found.as_char() == mark)
}

/// Returns the index of the first such mark, or the number of tokens.
pub(super) fn find_mark(tokens: &[TokenTree], mark: char) -> usize {
    tokens.iter().position(|token| is_mark(token, mark)).unwrap_or(tokens.len())
}

pub(super) fn split_tokens(tokens: &[TokenTree], mark: char) -> impl Iterator<Item = &[TokenTree]> {
    tokens.split(move |token| is_mark(token, mark)).filter(|part| !part.is_empty())
}

/// Returns the name or mark at an index, or an empty text.
pub(super) fn name_at(tokens: &[TokenTree], index: usize) -> String {
    match tokens.get(index) {
        Some(TokenTree::Ident(name)) => name.to_string(),
        Some(TokenTree::Punct(mark)) => mark.to_string(),
        _ => String::new(),
    }
}

pub(super) fn last_name(tokens: &[TokenTree]) -> String {
    name_at(tokens, tokens.len().saturating_sub(1))
}

/// Returns the value of a string literal that is not empty.
pub(super) fn string_value(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else { return None };
    let Ok(syn::Lit::Str(text)) = syn::parse_str(&literal.to_string()) else { return None };
    Some(text.value()).filter(|text| !text.is_empty())
}

pub(super) fn is_code(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| matches!(letter, 'a'..='z' | '0'..='9' | '_'))
}

pub(super) fn is_sentence(text: &str) -> bool {
    text.contains(' ')
}

pub(super) fn has_words(text: &str) -> bool {
    text.contains(char::is_lowercase)
}

pub(super) fn join_words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Replaces the placeholders of a template by their names in capitals, or by `…`. One that touches a word is an optional part, and is left
/// out.
pub(super) fn fill_placeholders(template: &str) -> String {
    let template = template.replace("{{", "\u{1}").replace("}}", "\u{2}");
    let mut parts = template.split('{');
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (placeholder, after) = part.split_once('}').unwrap_or((part, ""));
        let is_optional = filled.ends_with(|letter: char| letter.is_alphanumeric() || letter == ')')
            || after.starts_with(char::is_alphabetic);
        let name = placeholder.split(':').next().filter(|name| has_words(name));
        if !is_optional {
            filled += &name.map_or_else(|| "…".to_owned(), |name| name.to_uppercase().replace('_', " "));
        }
        filled += after;
    }
    join_words(&filled.replace('\u{1}', "{").replace('\u{2}', "}"))
}
