//! The words of a command line as systemd splits them, and the flags among them. The line may continue over several
//! lines, and have comments between them.

use std::ops::Range;

use super::text::{Definition, QUOTES, Splice, ValueSyntax, slice};
use crate::releases::SettingOrigin;
use crate::settings::command_line::{self, WordSource};
use crate::settings::variable_for_flag;

#[derive(Debug, Clone)]
pub(super) struct LineWord {
    pub(super) span: Range<usize>,
    /// Without quotes and escapes.
    pub(super) text: String,
}

/// Returns the length of a backslash at the end of a line, with that line end and the comment lines below it.
fn measure_continuation(rest: &str) -> Option<usize> {
    let mut lines = rest.split_inclusive('\n');
    let first = lines.next().filter(|first| first.trim_end_matches(['\r', '\n']) == "\\")?;
    let comments = lines.take_while(|line| line.trim_start().starts_with(['#', ';']));
    Some(first.len() + comments.map(str::len).sum::<usize>())
}

pub(super) fn split_words(text: &str, within: Range<usize>) -> Vec<LineWord> {
    let mut words: Vec<LineWord> = Vec::new();
    let mut quote = None;
    let mut at = within.start;

    while let Some(mut letter) = slice(text, at..within.end).chars().next() {
        let start = at;
        at += letter.len_utf8();
        if letter == '\\'
            && let Some(length) = measure_continuation(slice(text, start..text.len()))
        {
            letter = ' ';
            at = within.end.min(start + length);
        }
        if quote.is_none() && letter.is_ascii_whitespace() {
            continue;
        }

        let mut word =
            words.pop_if(|last| last.span.end == start).unwrap_or(LineWord { span: start..at, text: String::new() });
        if quote == Some(letter) {
            quote = None;
        } else if quote.is_none() && QUOTES.contains(&letter) {
            quote = Some(letter);
        } else if letter == '\\'
            && let Some(escaped) = slice(text, at..within.end).chars().next()
        {
            at += escaped.len_utf8();
            match escaped {
                '"' | '\'' | '\\' => word.text.push(escaped),
                's' => word.text.push(' '),
                _ => word.text.extend(['\\', escaped]),
            }
        } else {
            word.text.push(letter);
        }
        word.span.end = at;
        words.push(word);
    }
    words
}

/// Returns a range without the quotes around all of it.
pub(super) fn strip_quotes(text: &str, range: Range<usize>) -> Range<usize> {
    let written = slice(text, range.clone());
    let is_around = |quote: &char| written.strip_prefix(*quote).is_some_and(|rest| rest.ends_with(*quote));
    if QUOTES.iter().any(is_around) { range.start + 1..range.end - 1 } else { range }
}

/// Lists the flags among some words of a unit, or of another file.
pub(super) fn list_flags(text: &str, words: &[LineWord], is_unit: bool) -> Vec<Definition> {
    let texts: Vec<_> = words.iter().map(|word| word.text.as_str()).collect();

    let mut definitions = Vec::new();
    for flag in command_line::list_flags(&texts, WordSource::Exact) {
        // The variable is the definition of a flag that only repeats it.
        if flag.value.is_some_and(|value| value.contains('$') && value.contains(&variable_for_flag(flag.name))) {
            continue;
        }

        let (Some(first), Some(last)) = (words.get(flag.words.start), words.get(flag.words.end - 1)) else { continue };
        let whole = first.span.start..last.span.end;
        let inner = strip_quotes(text, whole.clone());
        let name_end = slice(text, inner.clone()).find(flag.name).map(|at| inner.start + at + flag.name.len());
        // The range would take the closing quote of a name with its own quotes, as in `'--max-wals' 3`.
        let is_name_quoted = slice(text, inner.clone()).starts_with(QUOTES);
        definitions.push(Definition {
            value: name_end.filter(|_| !is_name_quoted).map(|start| start..inner.end),
            syntax: ValueSyntax::Word { prefix: "=", is_unit },
            removal: Some(widen_by_gap(text, words, whole)),
            ..Definition::new(flag.name.to_owned(), SettingOrigin::Flag)
        });
    }
    definitions
}

/// Lists the flags in the value of a variable.
pub(super) fn list_nested_flags(text: &str, value: Range<usize>, is_unit: bool) -> Vec<Definition> {
    let words = split_words(text, strip_quotes(text, value));
    list_flags(text, &words, is_unit).into_iter().map(|flag| Definition { is_nested: true, ..flag }).collect()
}

/// Adds the space before a word to its range, or else the space after it. Comments stay.
pub(super) fn widen_by_gap(text: &str, words: &[LineWord], whole: Range<usize>) -> Range<usize> {
    let is_blank = |gap: &Range<usize>| slice(text, gap.clone()).chars().all(|at| at.is_whitespace() || at == '\\');

    let before = words.iter().rfind(|word| word.span.end <= whole.start).map(|word| word.span.end..whole.start);
    if let Some(gap) = before.filter(is_blank) {
        return gap.start..whole.end;
    }
    let after = words.iter().find(|word| word.span.start >= whole.end).map(|word| whole.end..word.span.start);
    whole.start..after.filter(is_blank).map_or(whole.end, |gap| gap.end)
}

/// Adds a flag after the one that has this range, on a line of its own if that has one.
pub(super) fn add_flag(text: &str, last: Range<usize>, name: &str, value: &str) -> Result<Splice, String> {
    let removed = slice(text, last.clone());
    let gap = removed.split(['-', '"', '\'']).next().filter(|gap| !gap.is_empty()).unwrap_or(" ");

    let at = last.start + removed.trim_end_matches([' ', '\t', '\r', '\n', '\\']).len();
    let value = ValueSyntax::Word { prefix: "=", is_unit: true }.format_value(value)?;
    Ok(Splice { range: at..at, text: format!("{gap}--{name}{value}") })
}
