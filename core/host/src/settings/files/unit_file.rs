//! The flags and variables in the text of a systemd unit and its drop-ins.

use std::ops::Range;

use super::flag_text::{LineWord, list_flags, list_nested_flags, split_words, strip_quotes, widen_by_gap};
use super::text::{
    Definition, FileFormat, QUOTES, SettingsFile, Splice, ValueSyntax, append_line, insert_lines, slice, split_lines,
};
use crate::releases::SettingOrigin;
use crate::settings::own_flags::find_own_program;
use crate::settings::unit_command::find_direct_program;
use crate::settings::{etcd_command, file_name, find_setting_name, variable_for_flag};

const ENVIRONMENT: &str = "Environment";
const VARIABLE_SYNTAX: ValueSyntax = ValueSyntax::Word { prefix: "", is_unit: true };

/// A line `Key=value` of the section `[Service]`, with its continuation lines.
struct UnitDirective<'t> {
    key: &'t str,
    value: Range<usize>,
    lines: Range<usize>,
}

fn list_directives(text: &str) -> Vec<UnitDirective<'_>> {
    let mut directives = Vec::new();
    let mut section = "";
    let mut lines = split_lines(text).into_iter().filter(|line| !line.text.trim_start().starts_with(['#', ';']));

    while let Some(first) = lines.next() {
        let mut last = first;
        while is_continued(last.text)
            && let Some(next) = lines.next()
        {
            last = next;
        }

        if first.text.trim_start().starts_with('[') {
            section = first.text.trim();
        } else if section == "[Service]"
            && let Some((key, rest)) = first.text.split_once('=')
        {
            let value = first.end() - rest.len()..last.start + last.text.trim_end().len();
            directives.push(UnitDirective { key: key.trim(), value, lines: first.start..last.next });
        }
    }
    directives
}

/// A backslash continues a line unless it is escaped, or a space follows it.
fn is_continued(line: &str) -> bool {
    (line.len() - line.trim_end_matches('\\').len()) % 2 == 1
}

/// Returns the words of a directive. Specifiers such as `%H` stay.
fn parse_words(text: &str, directive: &UnitDirective<'_>) -> Vec<String> {
    split_words(text, directive.value.clone()).into_iter().map(|word| word.text.replace("%%", "%")).collect()
}

/// Adds the entries of `Environment=` to those of earlier files. An empty one clears them.
pub(super) fn read_environment(text: &str, entries: &mut Vec<String>) {
    for directive in list_directives(text).iter().filter(|directive| directive.key == ENVIRONMENT) {
        let words = parse_words(text, directive);
        if words.is_empty() {
            entries.clear();
        }
        entries.extend(words);
    }
}

/// The `ExecStart` that applies.
pub(crate) struct UnitCommand {
    /// The index of its file.
    pub(super) file: usize,
    /// As it is written.
    pub(super) text: String,
    pub(crate) words: Vec<String>,
    pub(super) flags: Vec<Definition>,
    /// The variables that are words of it, such as `$DAEMON_ARGS`.
    pub(super) carriers: Vec<String>,
}

pub(crate) fn find_command(files: &[SettingsFile]) -> Option<UnitCommand> {
    let mut units = files.iter().enumerate().rev().filter(|(_, file)| file.format == FileFormat::Unit);
    let (file, text, directive) = units.find_map(|(at, file)| {
        let directive = list_directives(&file.text).into_iter().rfind(|directive| directive.key == "ExecStart")?;
        Some((at, file.text.as_str(), directive))
    })?;

    // The program may have a prefix, such as `-` for a failure that is ignored.
    let mut words = parse_words(text, &directive);
    if let Some(program) = words.first_mut() {
        *program = program.trim_start_matches(['-', '+', '!']).to_owned();
    }

    let mut arguments = find_arguments(text, split_words(text, directive.value.clone()));
    let flags = list_flags(text, &arguments, true);
    arguments.retain(|word| word.text.starts_with('$'));
    let carriers = arguments.iter().map(|word| word.text.trim_matches(['$', '{', '}']).to_owned()).collect();
    Some(UnitCommand { file, text: slice(text, directive.value.clone()).to_owned(), words, flags, carriers })
}

/// Returns the words from etcd's program on. That comes first, so that a flag has a word before it.
fn find_arguments(text: &str, mut words: Vec<LineWord>) -> Vec<LineWord> {
    let texts: Vec<_> = words.iter().map(|word| word.text.as_str()).collect();
    let is_etcd = |word: &str| file_name(word) == "etcd" && !word.contains('=');

    // The script of `sh -c` is one word.
    let script = texts.iter().position(|word| word.contains(' ') && word.split(' ').any(is_etcd));
    let start = match (find_direct_program(&texts), script.and_then(|at| words.get(at))) {
        (Some(program), _) => program,
        (None, None) => texts.len() - etcd_command(&texts).len(),
        (None, Some(script)) => {
            let within = strip_quotes(text, script.span.clone());
            let inner = split_words(text, within.clone());
            let inner_texts: Vec<_> = inner.iter().map(|word| word.text.as_str()).collect();
            let Some(program) = find_own_program(&inner_texts).and_then(|at| inner.get(at)) else { return Vec::new() };

            let length = slice(text, program.span.start..within.end).find([';', '&', '|', '<', '>']);
            words = split_words(text, program.span.start..length.map_or(within.end, |end| program.span.start + end));
            0
        }
    };

    let mut arguments = words.split_off(start);
    // The program is no flag, even with the prefix `-`.
    if let Some(program) = arguments.first_mut() {
        program.text.clear();
    }
    arguments
}

/// Lists etcd's variables in `Environment=`, and the flags in the values of the `carriers`.
pub(super) fn list_variables(text: &str, carriers: &[String]) -> Vec<Definition> {
    let mut definitions = Vec::new();
    for directive in list_directives(text).into_iter().filter(|directive| directive.key == ENVIRONMENT) {
        let words = split_words(text, directive.value);
        for LineWord { span, .. } in &words {
            let Some((name, rest)) = slice(text, span.clone()).split_once('=') else { continue };
            let name = name.trim_start_matches(QUOTES);
            let start = span.end - rest.trim_start_matches(QUOTES).len();
            let value = start..start + rest.trim_matches(QUOTES).len();

            if carriers.iter().any(|carrier| carrier == name) {
                definitions.extend(list_nested_flags(text, value.clone(), true));
            }
            if let Some(name) = find_setting_name(name) {
                let is_alone = words.len() == 1;
                let removal = if is_alone { directive.lines.clone() } else { widen_by_gap(text, &words, span.clone()) };
                definitions.push(Definition {
                    value: Some(value),
                    syntax: VARIABLE_SYNTAX,
                    removal: Some(removal),
                    ..Definition::new(name, SettingOrigin::Variable)
                });
            }
        }
    }
    definitions
}

pub(super) fn add_variable(text: &str, name: &str, value: &str) -> Result<Splice, String> {
    let line = format!("{ENVIRONMENT}={}={}", variable_for_flag(name), VARIABLE_SYNTAX.format_value(value)?);
    Ok(match list_directives(text).into_iter().rfind(|directive| directive.key == ENVIRONMENT) {
        Some(last) => insert_lines(text, last.lines.end, &line),
        None => add_directive(text, &line),
    })
}

/// Adds lines at the end of the section `[Service]`.
pub(super) fn add_directive(text: &str, lines: &str) -> Splice {
    match list_directives(text).pop() {
        Some(last) => insert_lines(text, last.lines.end, lines),
        None if text.trim_end().ends_with("[Service]") => append_line(text, lines),
        None => append_line(text, &format!("[Service]\n{lines}")),
    }
}
