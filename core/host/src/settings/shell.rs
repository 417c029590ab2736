//! The assignments in an environment file that sh reads.
//!
//! A value is known only if it is a fixed word in a command that always runs, and that does nothing but assign:
//!
//! | text | reading |
//! | --- | --- |
//! | `export A='x y' # why` | `A` is `x y`, and can be changed or removed |
//! | `A=1; B=2`, `export A=1 B=2` | both are known and can be changed, but not removed |
//! | `A=1`, and anywhere `$A` | `A` is known, but an edit would change something else too |
//! | `A=$(nproc)`, `A=x y`, `unset A`, `[ -f x ] && A=1`, or `A=1` inside `if` | `A` is unknown |
//! | `. other.env`, `eval …`, or the call of a function | all variables before that are unknown |

use std::iter::Peekable;
use std::ops::Range;
use std::str::CharIndices;

use crate::settings::files::env_file::EnvAssignment;
use crate::settings::files::text::{slice, widen_to_lines};

const OPERATORS: [char; 6] = ['\n', ';', '&', '|', '(', ')'];
/// The reserved words that another command may follow.
const LEADING_WORDS: [&str; 9] = ["if", "then", "elif", "else", "while", "until", "do", "!", "{"];

type Letters<'t> = Peekable<CharIndices<'t>>;

struct ShellWord {
    span: Range<usize>,
    /// Without quotes; none if sh expands it.
    text: Option<String>,
}

/// The words between two operators.
struct ShellCommand {
    words: Vec<ShellWord>,
    /// False if it depends on a condition, or runs in a subshell.
    always_runs: bool,
    is_function_head: bool,
}

/// Returns the assignments in file order, and whether no command can set further variables.
pub(crate) fn parse_shell_file(text: &str) -> (Vec<EnvAssignment>, bool) {
    let mut assignments: Vec<EnvAssignment> = Vec::new();
    let mut referenced = Vec::new();
    let mut exported = Vec::new();
    let mut functions = Vec::new();
    let mut exports_all = false;
    let mut is_complete = true;

    for command in split_commands(text) {
        let written: Vec<_> = command.words.iter().map(|word| slice(text, word.span.clone())).collect();
        let (references, mentions): (Vec<_>, Vec<_>) =
            written.iter().flat_map(|word| list_names(word)).partition(|(_, is_reference)| *is_reference);
        referenced.extend(references.into_iter().map(|(name, _)| name));

        if written.first() == Some(&"export") {
            exported.extend(mentions.iter().map(|(name, _)| *name));
        }
        exports_all |= enables_allexport(&written);

        if let Some(found) = parse_assignments(text, &command) {
            assignments.extend(found);
            continue;
        }

        let mut unknown: Vec<_> = mentions.into_iter().map(|(name, _)| name.to_owned()).collect();
        if command.is_function_head {
            functions.extend(written.last().copied());
        } else if may_assign_anything(&written, &functions) {
            is_complete = false;
            unknown.extend(assignments.iter().map(|earlier| earlier.name.clone()));
        }
        assignments.extend(unknown.into_iter().filter(|name| name.starts_with("ETCD_")).map(EnvAssignment::unknown));
    }

    for assignment in &mut assignments {
        assignment.is_exported = exports_all || exported.contains(&assignment.name.as_str());
        if referenced.contains(&assignment.name.as_str()) {
            assignment.written = None;
            assignment.lines = None;
        }
    }
    (assignments, is_complete)
}

/// Returns whether some words have `set -a`, with which sh exports each variable that it assigns.
pub(crate) fn enables_allexport(words: &[&str]) -> bool {
    let is_option = |word: &&str| word.starts_with("allexport") || (word.starts_with('-') && word.contains('a'));
    let mut after_set = words.split(|word| *word == "set").skip(1);
    after_set.any(|arguments| arguments.iter().take(2).any(is_option))
}

fn find_program<'w>(words: &[&'w str]) -> &'w str {
    words.iter().copied().find(|word| !LEADING_WORDS.contains(word)).unwrap_or_default()
}

/// Recognizes the commands that run other text, including `export $(cat other.env)`.
fn may_assign_anything(words: &[&str], functions: &[&str]) -> bool {
    match find_program(words) {
        "." | "source" | "eval" => true,
        "export" => words.iter().any(|word| word.trim_start_matches('"').starts_with(['$', '`'])),
        program => functions.contains(&program),
    }
}

/// Parses `[export] NAME=WORD…`. Returns none for any other command.
fn parse_assignments(text: &str, command: &ShellCommand) -> Option<Vec<EnvAssignment>> {
    let (first, rest) = command.words.split_first().filter(|_| command.always_runs)?;
    let is_export = slice(text, first.span.clone()) == "export";
    let words = if is_export { rest } else { command.words.as_slice() };

    let mut assignments = Vec::new();
    for word in words {
        let written = slice(text, word.span.clone());
        if is_export && is_name(written) {
            continue;
        }

        let (name, _) = written.split_once('=').filter(|(name, _)| is_name(name))?;
        let Some((_, value)) = word.text.as_ref().and_then(|text| text.split_once('=')) else {
            assignments.push(EnvAssignment::unknown(name.to_owned()));
            continue;
        };

        let lines = widen_to_lines(text, first.span.start..word.span.end);
        let before = slice(text, lines.start..first.span.start).trim();
        let after = slice(text, word.span.end..lines.end).trim_start_matches([' ', '\t', ';']).trim();
        let is_alone = words.len() == 1 && before.is_empty() && (after.is_empty() || after.starts_with('#'));
        assignments.push(EnvAssignment {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            written: Some(word.span.start + name.len() + 1..word.span.end),
            lines: is_alone.then_some(lines),
            is_exported: false,
        });
    }
    Some(assignments)
}

fn is_name_letter(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| !first.is_ascii_digit()) && word.chars().all(is_name_letter)
}

/// Lists all that may be names of variables in a word, each with whether it is only read.
fn list_names(word: &str) -> Vec<(&str, bool)> {
    let mut names = Vec::new();
    let mut start = 0;
    for part in word.split_inclusive(|letter| !is_name_letter(letter)) {
        let name = part.trim_end_matches(|letter| !is_name_letter(letter));
        let before = slice(word, 0..start);
        let after = slice(word, start + name.len()..word.len());
        start += part.len();

        // `${NAME:=default}` assigns.
        let is_assigned = after.starts_with('=') || after.starts_with(":=");
        let is_expanded = before.ends_with('$') || before.ends_with("${") || before.contains("$((");
        if is_name(name) {
            names.push((name, before.ends_with('$') || (is_expanded && !is_assigned)));
        }
    }
    names
}

fn split_commands(text: &str) -> Vec<ShellCommand> {
    let mut letters = text.char_indices().peekable();
    let mut commands = Vec::new();
    // The words that have opened the compound commands around this one.
    let mut open = Vec::new();
    let mut follows_condition = false;
    let mut may_have_ended = false;

    while letters.peek().is_some() {
        let words = read_words(text, &mut letters);
        let operator = letters.next().map_or('\n', |(_, letter)| letter);
        let is_doubled = ['&', '|'].contains(&operator) && letters.next_if(|(_, next)| *next == operator).is_some();
        let is_subshell = ['&', '|'].contains(&operator) && !is_doubled;

        let written: Vec<_> = words.iter().map(|word| slice(text, word.span.clone())).collect();
        let always_runs = open.is_empty() && !follows_condition && !may_have_ended && !is_subshell;
        track_compounds(&mut open, &written, operator);

        // The lines of a here-document are no commands, and their end is not looked for.
        may_have_ended |= matches!(find_program(&written), "return" | "exit");
        may_have_ended |= written.iter().any(|word| word.starts_with("<<"));

        // After `&&`, the command may be on the next line.
        if !words.is_empty() || operator != '\n' {
            follows_condition = is_doubled || operator == '|';
        }
        commands.push(ShellCommand { words, always_runs, is_function_head: operator == '(' });
    }
    commands
}

fn track_compounds<'t>(open: &mut Vec<&'t str>, words: &[&'t str], operator: char) {
    for &word in words {
        match word {
            "if" | "case" | "for" | "while" | "until" | "{" => open.push(word),
            "fi" | "esac" | "done" | "}" => drop(open.pop()),
            _ => {}
        }
        if !LEADING_WORDS.contains(&word) && words.first() != Some(&"function") {
            break;
        }
    }

    // A pattern of `case` has a closing parenthesis only.
    if operator == '(' {
        open.push("(");
    } else if operator == ')' && open.last() == Some(&"(") {
        open.pop();
    }
}

/// Reads up to the next operator, and skips a comment.
fn read_words(text: &str, letters: &mut Letters<'_>) -> Vec<ShellWord> {
    let mut words = Vec::new();
    while let Some(&(start, letter)) = letters.peek().filter(|(_, letter)| !OPERATORS.contains(letter)) {
        if letter == '#' {
            while letters.next_if(|(_, next)| *next != '\n').is_some() {}
        } else if letter == ' ' || letter == '\t' {
            letters.next();
        } else if slice(text, start..text.len()).starts_with("\\\n") {
            letters.nth(1);
        } else {
            let literal = read_word(letters);
            let end = letters.peek().map_or(text.len(), |(at, _)| *at);
            words.push(ShellWord { span: start..end, text: literal });
        }
    }
    words
}

/// Returns the text of a word, unless it is expanded or has an open quote.
fn read_word(letters: &mut Letters<'_>) -> Option<String> {
    let mut word = String::new();
    let mut is_fixed = true;
    let mut quote = None;

    let is_end = |letter: char| OPERATORS.contains(&letter) || letter == ' ' || letter == '\t';
    while let Some((_, letter)) = letters.next_if(|(_, next)| quote.is_some() || !is_end(*next)) {
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (Some('\''), _) => word.push(letter),
            (None, '\'' | '"') => quote = Some(letter),
            (_, '\\') => match letters.next() {
                Some((_, '\n')) => {}
                Some((_, next)) if quote.is_none() || "\"\\`$".contains(next) => word.push(next),
                Some((_, next)) => word.extend(['\\', next]),
                None => is_fixed = false,
            },
            (_, '$' | '`') => {
                is_fixed = false;
                skip_expansion(letters, letter);
            }
            // Only some shells expand braces. The reader of a file with CRLF is probably no shell.
            (None, '~' | '<' | '>' | '{' | '\r') => is_fixed = false,
            _ => word.push(letter),
        }
    }
    (is_fixed && quote.is_none()).then_some(word)
}

/// Skips the rest of `$(…)`, `${…}` or a command in backticks, which may have spaces and operators.
fn skip_expansion(letters: &mut Letters<'_>, first: char) {
    let mut awaited = match letters.next_if(|(_, next)| first == '$' && ['(', '{'].contains(next)) {
        Some((_, '(')) => vec![')'],
        Some(_) => vec!['}'],
        None if first == '`' => vec!['`'],
        None => return,
    };

    while let Some(&closing) = awaited.last()
        && let Some((_, letter)) = letters.next()
    {
        match letter {
            _ if letter == closing => drop(awaited.pop()),
            _ if closing == '\'' => {}
            '\\' => drop(letters.next()),
            '$' => skip_expansion(letters, letter),
            _ if closing == '"' => {}
            '\'' | '"' => awaited.push(letter),
            '(' if closing == ')' => awaited.push(')'),
            _ => {}
        }
    }
}
