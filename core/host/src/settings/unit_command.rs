//! What etcd gets from the command of a unit. That command may come from the unit's files, or from `systemctl show`.

use super::command_line::{WordSource, list_other_words};
use super::own_flags::find_own_words;
use super::{EtcdSettings, etcd_command, file_name, split_assignments};
use crate::releases::SettingOrigin;
use crate::settings::files::split_command;
use crate::settings::files::text::QUOTES;

/// Returns the position of etcd in a command that runs it without a shell or a wrapper, other than `env NAME=VALUE`.
pub(crate) fn find_direct_program(line: &[&str]) -> Option<usize> {
    let mut at = 0;
    if file_name(line.first()?) == "env" {
        at = 1 + line.iter().skip(1).take_while(|word| word.contains('=') && !word.starts_with('-')).count();
    }
    (file_name(line.get(at)?) == "etcd").then_some(at)
}

pub(crate) struct UnitStart {
    /// With the values of the variables.
    pub(crate) words: Vec<String>,
    pub(crate) settings: EtcdSettings,
}

/// Reads the words of a command. The last variable of a name applies.
pub(crate) fn read_unit_command(line: &[&str], source: WordSource, variables: &[(String, String)]) -> UnitStart {
    match find_direct_program(line) {
        Some(program) if source == WordSource::Exact => read_direct_command(line, program, variables),
        _ => read_wrapped_command(line, variables),
    }
}

fn read_direct_command(line: &[&str], program: usize, variables: &[(String, String)]) -> UnitStart {
    let mut words: Vec<_> = line.iter().flat_map(|word| expand_word(word, variables)).collect();

    // A variable that the unit does not set is probably empty, unless a flag needs it as its value.
    let others = list_other_words(&Vec::from_iter(words.iter().map(String::as_str)), WordSource::Exact);
    for at in others.into_iter().rev() {
        if words.get(at).is_some_and(|word| word.starts_with('$')) {
            words.remove(at);
        }
    }

    let texts: Vec<_> = words.iter().map(String::as_str).collect();
    let (before, command) = texts.split_at(program.min(texts.len()));

    let variables = [variables, &split_assignments(before.iter().copied())].concat();
    let mut settings = EtcdSettings::from_parts(command, &variables, None);

    // systemd sets some variables itself, such as STATE_DIRECTORY.
    settings.has_exact_flags &= !command.iter().any(|word| word.starts_with('$') || word.contains("${"));
    UnitStart { words, settings }
}

/// Expands a word as systemd does. `$NAME` counts only as a whole word, and its value is split. `${NAME}` is replaced
/// anywhere. Either stays if the unit does not set it.
fn expand_word(word: &str, variables: &[(String, String)]) -> Vec<String> {
    let find_value = |name: &str| variables.iter().rfind(|(known, _)| known == name).map(|(_, value)| value.as_str());

    if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
        return find_value(name).map_or_else(|| vec![word.to_owned()], split_command);
    }

    let mut expanded = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        expanded += before;
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        if let Some((value, after)) = braced.and_then(|(name, after)| Some((find_value(name)?, after))) {
            expanded += value;
            rest = after;
        } else {
            expanded.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    vec![expanded + rest]
}

/// Reads a command whose words a shell, a wrapper or a container engine gets first.
fn read_wrapped_command(line: &[&str], variables: &[(String, String)]) -> UnitStart {
    let expanded = expand_variables(&line.join(" "), variables);
    let words: Vec<_> = expanded.split_whitespace().collect();
    let command = etcd_command(&words);

    // As in `sh -c 'ETCD_NAME=a exec etcd'`.
    let mut variables = variables.to_vec();
    if find_own_words(command).is_some() {
        let before = command.iter().take_while(|word| file_name(word) != "etcd" || word.contains('='));
        let assigned = split_assignments(before.map(|word| word.trim_end_matches(';')));
        variables.extend(assigned.into_iter().map(|(name, value)| (name, value.trim_matches(QUOTES).to_owned())));
    }
    let mut settings = EtcdSettings::new(command, &variables).with_last_flags();

    // A container does not inherit the unit's variables, so those that fill its flags conflict with nothing.
    let is_container = command.len() < words.len();
    if is_container && !expanded.contains("--env-file") {
        let variables = settings.all.iter().filter(|setting| setting.origin == SettingOrigin::Variable);
        settings.foreign_flags.extend(variables.map(|setting| setting.name.clone()));
    }
    settings.has_wrapper |= command.is_empty();

    // A shell passes on the variables that it inherits, unless it assigns them again.
    let may_assign = |word: &&str| [".", "source"].contains(word) || word.starts_with("ETCD_");
    settings.has_exact_variables = !is_container && find_own_words(command).is_some() && !words.iter().any(may_assign);
    UnitStart { words: words.into_iter().map(str::to_owned).collect(), settings }
}

/// Expands `$NAME` and `${NAME}` in a command line, as a shell does. Unset variables are kept as they are.
pub(crate) fn expand_variables(line: &str, variables: &[(String, String)]) -> String {
    let mut parts = line.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();

    for part in parts {
        let end = part.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(part.len());
        let braced = part.strip_prefix('{').and_then(|part| part.split_once('}'));
        let (name, rest) = braced.or_else(|| part.split_at_checked(end)).unwrap_or_default();
        match variables.iter().rfind(|(known, _)| known == name) {
            Some((_, value)) if !value.is_empty() => expanded.extend([value.as_str(), rest]),
            _ => expanded.extend(["$", part]),
        }
    }
    expanded
}
