//! Tells etcd's flags from those of the shells, wrappers and other programs on the same command line.

use super::command_line::{WordSource, parse_flags};
use super::file_name;

/// Returns the position of the program etcd.
pub(crate) fn find_own_program(words: &[&str]) -> Option<usize> {
    let is_value = |at: usize| {
        let previous = at.checked_sub(1).and_then(|at| words.get(at)).copied().unwrap_or_default();
        previous.len() > 2 && previous.starts_with('-') && !previous.contains('=')
    };
    let is_program = |word: &str| !word.contains('=') && file_name(word.trim_matches(['"', '\''])) == "etcd";
    words.iter().enumerate().rposition(|(at, word)| is_program(word) && !is_value(at))
}

/// Returns the words after the program etcd, up to the end of its command; none if no word is that program.
pub(crate) fn find_own_words<'l, 'w>(words: &'l [&'w str]) -> Option<&'l [&'w str]> {
    let arguments = words.get(find_own_program(words)? + 1..)?;
    let end = arguments.iter().position(|word| word.contains(['|', '&', ';']));
    arguments.get(..end.unwrap_or(arguments.len()))
}

/// Lists the names of the flags that may belong to another program.
pub(super) fn list_foreign_flags(words: &[&str]) -> Vec<String> {
    let has_no_program = words.first().is_none_or(|word| word.starts_with('-'));
    let own_words = if has_no_program { words } else { find_own_words(words).unwrap_or_default() };
    let own = parse_flags(own_words, WordSource::Script);

    // Short options and negative numbers are no flags of etcd.
    let is_own = |name: &str| {
        name.len() > 3 && name.starts_with(char::is_alphabetic) && own.iter().any(|flag| flag.name == name)
    };
    parse_flags(words, WordSource::Script).into_iter().map(|flag| flag.name).filter(|name| !is_own(name)).collect()
}
