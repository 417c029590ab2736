//! A simple tokenizer for unfinished Rhai code, which also finds the context of the cursor. It never fails, because
//! unfinished input is usually invalid.

use std::ops::Range;

/// Token type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenKind {
    /// A name or a keyword.
    Word,
    /// A number.
    Number,
    /// A string, with its quotes.
    Text,
    /// A comment.
    Comment,
    /// Any other character.
    Mark(char),
}

/// A token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScannedToken {
    /// Type.
    pub(crate) kind: TokenKind,
    /// Position in bytes.
    pub(crate) range: Range<usize>,
    /// True if a string or comment is not closed before the end of the text.
    pub(crate) open: bool,
}

/// Splits a text into tokens, without whitespace.
pub(crate) fn tokenize(text: &str) -> Vec<ScannedToken> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let start = text.len() - rest.len();
        let (kind, TokenExtent { length, open }) = scan_token(rest, first);
        tokens.push(ScannedToken { kind, range: start..start + length, open });
        rest = rest.get(length..).unwrap_or_default().trim_start();
    }
    tokens
}

/// The length of a token in bytes, and whether the text ends before the token is closed.
struct TokenExtent {
    length: usize,
    open: bool,
}

impl TokenExtent {
    fn closed(length: usize) -> Self {
        TokenExtent { length, open: false }
    }
}

/// Scans the token at the start of `rest`, whose first character is `first`.
fn scan_token(rest: &str, first: char) -> (TokenKind, TokenExtent) {
    match first {
        letter if letter.is_alphabetic() || letter == '_' => (TokenKind::Word, measure_word(rest)),
        '0'..='9' => (TokenKind::Number, measure_word(rest)),
        '"' | '`' | '\'' => (TokenKind::Text, measure_string(rest, first)),
        // The comment ends with its line, so it is not open.
        '/' if rest.starts_with("//") => {
            (TokenKind::Comment, TokenExtent::closed(rest.find('\n').unwrap_or(rest.len())))
        }
        '/' if rest.starts_with("/*") => match rest.find("*/") {
            Some(end) => (TokenKind::Comment, TokenExtent::closed(end + 2)),
            None => (TokenKind::Comment, TokenExtent { length: rest.len(), open: true }),
        },
        other => (TokenKind::Mark(other), TokenExtent::closed(other.len_utf8())),
    }
}

fn measure_word(rest: &str) -> TokenExtent {
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
    TokenExtent::closed(end.unwrap_or(rest.len()))
}

/// Measures a string with its quotes.
fn measure_string(rest: &str, quote: char) -> TokenExtent {
    let mut escaped = false;
    for (at, character) in rest.char_indices().skip(1) {
        if escaped {
            escaped = false;
            continue;
        }

        match character {
            '\\' => escaped = true,
            closing if closing == quote => return TokenExtent::closed(at + closing.len_utf8()),
            // Only strings in backticks may span lines.
            '\n' if quote != '`' => return TokenExtent::closed(at),
            _ => {}
        }
    }
    TokenExtent { length: rest.len(), open: true }
}

/// Context of the cursor. `start` is the position where the completed word begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CursorContext<'a> {
    /// Inside a string. `argument` is set if the string is an argument.
    Text { start: usize, argument: Option<ArgumentContext<'a>> },
    /// After the dot that follows a method call, or one item of its result.
    CallResult { start: usize, function: &'a str, item: bool },
    /// After another dot.
    Method { start: usize, receiver: Option<&'a str> },
    /// At a key in the map of named arguments.
    Option { start: usize, function: &'a str },
    /// At a name.
    Word { start: usize, argument: Option<ArgumentContext<'a>> },
    /// No completion is possible.
    Nowhere,
}

/// An argument of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ArgumentContext<'a> {
    /// Variable before the dot, for a method.
    pub(crate) receiver: Option<&'a str>,
    /// Name of the function.
    pub(crate) function: &'a str,
    /// Position or name of the argument.
    pub(crate) which: ArgumentKey<'a>,
}

/// Position or name of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArgumentKey<'a> {
    /// Position, counted from zero.
    Position(usize),
    /// Name in the map of named arguments.
    Named(&'a str),
}

/// An open bracket.
struct OpenBracket<'a> {
    bracket: char,
    /// Name before a parenthesis, and the name before its dot.
    function: Option<&'a str>,
    receiver: Option<&'a str>,
    commas: usize,
    /// In a map, the key of the current value.
    key: Option<&'a str>,
    is_map: bool,
}

/// Returns the context at the end of a text.
pub(crate) fn cursor_context(text: &str) -> CursorContext<'_> {
    let mut tokens = tokenize(text);
    let end = text.len();
    let (start, in_text) = match tokens.last() {
        Some(ScannedToken { kind: TokenKind::Comment, range, .. }) if range.end == end => {
            return CursorContext::Nowhere;
        }
        Some(ScannedToken { kind: TokenKind::Number, range, .. }) if range.end == end => return CursorContext::Nowhere,
        Some(ScannedToken { kind: TokenKind::Text, range, open: true }) => (range.start + 1, true),
        Some(ScannedToken { kind: TokenKind::Word, range, .. }) if range.end == end => (range.start, false),
        _ => (end, false),
    };

    // The word being completed is not part of its own context.
    if in_text || start < end {
        tokens.pop();
    }

    let frames = open_brackets(text, &tokens);
    if in_text {
        return CursorContext::Text { start, argument: find_argument(&frames) };
    }

    if let [chain @ .., ScannedToken { kind: TokenKind::Mark('.'), .. }] = tokens.as_slice()
        && let Some(context) = find_result_access(text, chain, start)
    {
        return context;
    }

    if let [.., before, ScannedToken { kind: TokenKind::Mark('.'), .. }] = tokens.as_slice() {
        // `a?.b` accesses a member too.
        let before = if before.kind == TokenKind::Mark('?') { tokens.iter().rev().nth(2) } else { Some(before) };
        let is_field = tokens.iter().rev().nth(2).is_some_and(|token| token.kind == TokenKind::Mark('.'));
        let receiver = match before {
            Some(token) if token.kind == TokenKind::Word && !is_field => text.get(token.range.clone()),
            _ => None,
        };
        return CursorContext::Method { start, receiver };
    }

    match frames.as_slice() {
        [.., OpenBracket { function: Some(function), .. }, OpenBracket { is_map: true, key: None, .. }] => {
            CursorContext::Option { start, function }
        }
        _ => CursorContext::Word { start, argument: find_argument(&frames) },
    }
}

/// Returns the context after a chain that ends with a method call, or with one item of its result.
fn find_result_access<'a>(text: &'a str, chain: &[ScannedToken], start: usize) -> Option<CursorContext<'a>> {
    let chain = match chain {
        [before @ .., ScannedToken { kind: TokenKind::Mark('?'), .. }] => before,
        all => all,
    };
    let (call, item) = match chain.last()?.kind {
        TokenKind::Mark(']') => (before_brackets(chain)?, true),
        _ => (chain, false),
    };
    if call.last()?.kind != TokenKind::Mark(')') {
        return None;
    }

    match before_brackets(call)? {
        [.., ScannedToken { kind: TokenKind::Mark('.'), .. }, ScannedToken { kind: TokenKind::Word, range, .. }] => {
            let function = text.get(range.clone())?;
            Some(CursorContext::CallResult { start, function, item })
        }
        _ => None,
    }
}

/// Returns the tokens before the brackets at the end of a text.
pub(crate) fn before_brackets(tokens: &[ScannedToken]) -> Option<&[ScannedToken]> {
    let mut open = 0_usize;
    for (at, token) in tokens.iter().enumerate().rev() {
        match token.kind {
            TokenKind::Mark(')' | ']' | '}') => open += 1,
            TokenKind::Mark('(' | '[' | '{') => open = open.checked_sub(1)?,
            _ => {}
        }
        if open == 0 {
            return tokens.get(..at);
        }
    }
    None
}

/// Returns the brackets that are still open after the last token, the outermost first.
fn open_brackets<'a>(text: &'a str, tokens: &[ScannedToken]) -> Vec<OpenBracket<'a>> {
    let mut frames: Vec<OpenBracket<'a>> = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let back = |steps: usize| at.checked_sub(steps).and_then(|at| tokens.get(at));
        let has_mark_at = |steps, mark| back(steps).is_some_and(|token| token.kind == TokenKind::Mark(mark));
        let word_at = |steps| match back(steps) {
            Some(token) if token.kind == TokenKind::Word => text.get(token.range.clone()),
            _ => None,
        };
        let word = word_at(1);

        match token.kind {
            TokenKind::Mark(bracket @ ('(' | '[' | '{')) => frames.push(OpenBracket {
                bracket,
                function: if bracket == '(' { word } else { None },
                receiver: if has_mark_at(2, '.') { word_at(3) } else { None },
                commas: 0,
                key: None,
                is_map: bracket == '{' && has_mark_at(1, '#'),
            }),
            TokenKind::Mark(')' | ']' | '}') => drop(frames.pop()),
            TokenKind::Mark(',') => {
                if let Some(frame) = frames.last_mut() {
                    frame.commas += 1;
                    frame.key = None;
                }
            }
            TokenKind::Mark(':') => {
                if let Some(frame) = frames.last_mut().filter(|frame| frame.is_map) {
                    frame.key = word;
                }
            }
            _ => {}
        }
    }
    frames
}

/// Returns the argument that the innermost open bracket contains.
fn find_argument<'a>(frames: &[OpenBracket<'a>]) -> Option<ArgumentContext<'a>> {
    // Items of a list are completed like the list itself.
    let frames = match frames {
        [outer @ .., OpenBracket { bracket: '[', .. }] => outer,
        all => all,
    };

    match frames {
        [
            ..,
            OpenBracket { function: Some(function), receiver, .. },
            OpenBracket { is_map: true, key: Some(key), .. },
        ] => Some(ArgumentContext { receiver: *receiver, function, which: ArgumentKey::Named(key) }),
        [.., OpenBracket { function: Some(function), receiver, commas, .. }] => {
            Some(ArgumentContext { receiver: *receiver, function, which: ArgumentKey::Position(*commas) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn named<'a>(function: &'a str, name: &'a str) -> Option<ArgumentContext<'a>> {
        Some(ArgumentContext { receiver: Some("etcd"), function, which: ArgumentKey::Named(name) })
    }

    fn placed(function: &str, index: usize) -> Option<ArgumentContext<'_>> {
        Some(ArgumentContext { receiver: Some("etcd"), function, which: ArgumentKey::Position(index) })
    }

    #[rstest]
    #[case("et", CursorContext::Word { start: 0, argument: None })]
    #[case("etcd.", CursorContext::Method { start: 5, receiver: Some("etcd") })]
    #[case("let a = etcd.mem", CursorContext::Method { start: 13, receiver: Some("etcd") })]
    #[case("a.b.", CursorContext::Method { start: 4, receiver: None })]
    #[case("f().", CursorContext::Method { start: 4, receiver: None })]
    #[case("etcd.quorum().", CursorContext::CallResult { start: 14, function: "quorum", item: false })]
    #[case("etcd.get((1), #{ a: [2] })?.va", CursorContext::CallResult { start: 28, function: "get", item: false })]
    #[case("print(c.health()[a(0)].na", CursorContext::CallResult { start: 23, function: "health", item: true })]
    #[case("a.b()[0][1].", CursorContext::Method { start: 12, receiver: None })]
    #[case(").", CursorContext::Method { start: 2, receiver: None })]
    #[case("etcd.member_remove(\"in", CursorContext::Text { start: 20, argument: placed("member_remove", 0) })]
    #[case("etcd.can(\"remove\", ", CursorContext::Word { start: 19, argument: placed("can", 1) })]
    #[case("etcd.keys(\"\", #{ pre", CursorContext::Option { start: 17, function: "keys" })]
    #[case("etcd.keys(#{ prefix: \"/a\", ", CursorContext::Option { start: 27, function: "keys" })]
    #[case("etcd.x(#{ member: \"", CursorContext::Text { start: 19, argument: named("x", "member") })]
    #[case("etcd.x(#{ members: [\"a\", \"", CursorContext::Text { start: 26, argument: named("x", "members") })]
    #[case("connect(\"", CursorContext::Text { start: 9, argument: Some(ArgumentContext { receiver: None, function: "connect", which: ArgumentKey::Position(0) }) })]
    #[case("// etcd.", CursorContext::Nowhere)]
    #[case("\"etcd.", CursorContext::Text { start: 1, argument: None })]
    #[case("\"a\\\"b", CursorContext::Text { start: 1, argument: None })]
    #[case("12", CursorContext::Nowhere)]
    #[case("if x { et", CursorContext::Word { start: 7, argument: None })]
    #[case("é.", CursorContext::Method { start: 3, receiver: Some("é") })]
    fn cursor_context_follows_the_text(#[case] text: &str, #[case] expected: CursorContext<'_>) {
        assert_eq!(cursor_context(text), expected);
    }

    #[test]
    fn any_text_is_tokenized() {
        let text = "let é = etcd.keys(\"a\\\", #{ prefix: `x ${\"y\"}\n` /* */ }); // \u{1f600}\n'c' 0x1f \\ \u{0}";
        for (end, _) in text.char_indices() {
            let part = text.get(..end).unwrap();
            let _ = cursor_context(part);
            let pieces = tokenize(part);
            assert!(pieces.iter().all(|piece| part.get(piece.range.clone()).is_some()), "{part:?}");
        }
    }
}
