//! An environment file, as the program reads it that it is meant for: systemd, sh or Docker.

use std::iter::Peekable;
use std::ops::Range;
use std::str::CharIndices;

use super::flag_text::list_nested_flags;
use super::text::{
    Definition, ESCAPED, EnvDialect, QUOTES, Splice, ValueSyntax, append_line, quote_value, slice, split_lines,
};
use crate::releases::SettingOrigin;
use crate::settings::shell::parse_shell_file;
use crate::settings::{find_setting_name, format_unknown_value};

const LINE_ENDS: [char; 2] = ['\n', '\r'];

pub(crate) struct EnvFile<'t> {
    text: &'t str,
    dialect: EnvDialect,
    /// In file order. The last one of a name applies.
    pub(crate) assignments: Vec<EnvAssignment>,
    /// False if a command in it may set further variables.
    pub(crate) is_complete: bool,
}

pub(crate) struct EnvAssignment {
    pub(crate) name: String,
    /// None if it is unknown.
    pub(crate) value: Option<String>,
    /// The value as it is written, with its quotes; none if it must not be replaced.
    pub(crate) written: Option<Range<usize>>,
    /// Its lines, with the last line end; none if they must not be removed.
    pub(crate) lines: Option<Range<usize>>,
    /// False if sh passes it on only with help from the script that reads the file.
    pub(crate) is_exported: bool,
}

impl EnvAssignment {
    pub(crate) fn unknown(name: String) -> Self {
        EnvAssignment { name, value: None, written: None, lines: None, is_exported: true }
    }

    fn known(name: &str, value: String, written: Range<usize>, lines: Range<usize>) -> Self {
        let name = name.to_owned();
        EnvAssignment { name, value: Some(value), written: Some(written), lines: Some(lines), is_exported: true }
    }
}

impl<'t> EnvFile<'t> {
    pub(crate) fn parse(text: &'t str, dialect: EnvDialect) -> Self {
        let (assignments, is_complete) = match dialect {
            EnvDialect::Systemd => (parse_systemd_file(text), true),
            EnvDialect::Shell => parse_shell_file(text),
            EnvDialect::Docker => (parse_docker_file(text), true),
        };
        EnvFile { text, dialect, assignments, is_complete }
    }

    /// Returns all variables, also those with unknown values. The last one of a name applies.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let to_pair = |EnvAssignment { name, value, .. }: &EnvAssignment| {
            (name.clone(), value.clone().unwrap_or_else(|| format_unknown_value(name)))
        };
        self.assignments.iter().map(to_pair).collect()
    }

    /// Returns what the file certainly assigns. Only that may keep a member from being started or replaced.
    pub(crate) fn known_variables(&self) -> Vec<(String, String)> {
        self.assignments.iter().filter_map(|found| Some((found.name.clone(), found.value.clone()?))).collect()
    }

    /// `carriers` are the variables that the command has as words, so that their values may be flags.
    pub(super) fn list_definitions(&self, carriers: &[String]) -> Vec<Definition> {
        let mut definitions = Vec::new();
        for EnvAssignment { name, written, lines, .. } in &self.assignments {
            if carriers.contains(name)
                && let Some(written) = written
            {
                definitions.extend(list_nested_flags(self.text, written.clone(), false));
            }

            let Some(name) = find_setting_name(name) else { continue };
            let first = slice(self.text, written.clone().unwrap_or_default()).chars().next();
            let syntax = match self.dialect {
                EnvDialect::Docker => ValueSyntax::Plain,
                _ => ValueSyntax::Variable(first.filter(|first| QUOTES.contains(first))),
            };
            let definition = Definition::new(name, SettingOrigin::Variable);
            definitions.push(Definition { value: written.clone(), syntax, removal: lines.clone(), ..definition });
        }
        definitions
    }

    /// Returns a line for this file, with `export` if others have that.
    pub(crate) fn format_assignment(&self, name: &str, value: &str) -> String {
        match self.dialect {
            EnvDialect::Docker => format!("{name}={value}"),
            EnvDialect::Shell if self.text.lines().any(|line| line.trim_start().starts_with("export ")) => {
                format!("export {name}={}", quote_value(value))
            }
            _ => format!("{name}={}", quote_value(value)),
        }
    }

    pub(crate) fn append_lines(&self, lines: &str) -> Splice {
        let mut splice = append_line(self.text, lines);
        // sh takes a carriage return as part of the value.
        if self.dialect == EnvDialect::Shell {
            splice.text.retain(|letter| letter != '\r');
        }
        splice
    }
}

/// A value is the rest of its line, with any quotes.
fn parse_docker_file(text: &str) -> Vec<EnvAssignment> {
    let lines = split_lines(text).into_iter().filter(|line| !line.text.trim_start().starts_with('#'));
    let assignments = lines.filter_map(|line| {
        let (name, value) = line.text.trim_start().split_once('=')?;
        Some(EnvAssignment::known(name, value.to_owned(), line.end() - value.len()..line.end(), line.start..line.next))
    });
    assignments.collect()
}

/// Unlike in a shell, ` #` and `;` are part of a value, and nothing is expanded.
fn parse_systemd_file(text: &str) -> Vec<EnvAssignment> {
    let mut letters = text.char_indices().peekable();
    let mut assignments = Vec::new();
    // Up to systemd 253, a comment that ends with a backslash continues. So the line that begins here is unknown.
    let mut after_open_comment = None;

    while let Some((start, first)) = letters.next() {
        if first.is_ascii_whitespace() {
            continue;
        }
        let line_start = slice(text, 0..start).trim_end_matches([' ', '\t']).len();

        let is_comment = ['#', ';'].contains(&first);
        let mut head = String::from(first);
        while (is_comment || !head.ends_with('='))
            && let Some((_, next)) = letters.next_if(|(_, next)| !LINE_ENDS.contains(next))
        {
            head.push(next);
        }

        if is_comment {
            after_open_comment = head.ends_with('\\').then_some(start + head.len() + 1);
            continue;
        }
        let Some(name) = head.strip_suffix('=').map(str::trim_end) else { continue };

        let value = parse_systemd_value(&mut letters);
        let end = letters.peek().map_or(text.len(), |(at, _)| *at);
        let rest = slice(text, start + head.len()..end).trim_start_matches([' ', '\t']);
        let written = end - rest.len()..end - rest.len() + rest.trim_end().len();

        assignments.push(if after_open_comment == Some(line_start) {
            EnvAssignment::unknown(name.to_owned())
        } else {
            EnvAssignment::known(name, value, written, line_start..end)
        });
    }
    assignments
}

/// Reads a value up to the end of its line. Quotes are special only before the first unquoted character.
fn parse_systemd_value(letters: &mut Peekable<CharIndices<'_>>) -> String {
    let mut value = String::new();
    let mut kept_length = 0;
    let mut is_bare = false;

    while let Some((_, next)) = letters.next() {
        match next {
            '\r' => {
                letters.next_if(|(_, next)| *next == '\n');
                break;
            }
            '\n' => break,
            '\'' if !is_bare => value.extend(letters.by_ref().map(|(_, next)| next).take_while(|next| *next != '\'')),
            '"' if !is_bare => parse_double_quoted(letters, &mut value),
            '\\' => {
                is_bare = true;
                if let Some((_, escaped)) = letters.next()
                    && !LINE_ENDS.contains(&escaped)
                {
                    value.push(escaped);
                }
            }
            next if next.is_ascii_whitespace() => {
                // Spaces inside a value are kept, trailing ones are not.
                if is_bare {
                    value.push(next);
                }
                continue;
            }
            next => {
                is_bare = true;
                value.push(next);
            }
        }
        kept_length = value.len();
    }

    value.truncate(kept_length);
    value
}

fn parse_double_quoted(letters: &mut Peekable<CharIndices<'_>>, value: &mut String) {
    while let Some((_, next)) = letters.next() {
        match next {
            '"' => return,
            '\\' => match letters.next() {
                Some((_, next)) if ESCAPED.contains(&next) => value.push(next),
                Some((_, '\n')) | None => {}
                Some((_, next)) => value.extend(['\\', next]),
            },
            next => value.push(next),
        }
    }
}
