//! The flags on a command line, as Go's package `flag` reads them: with one dash or two, and as `--name=value` or
//! `--name value`. A switch never takes the next word.

use std::ops::Range;

use super::StartSetting;
use super::known::{SettingKind, find_exact_setting};
use super::values::parse_typed_switch;
use crate::releases::SettingOrigin;
use crate::settings::files::text::QUOTES;

/// How much is known about the words of a command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WordSource {
    /// They are the arguments that etcd gets.
    Exact,
    /// They are pieces of a script or of a wrapper's command. They may still have quotes, or belong to other programs.
    Script,
}

pub(crate) struct CommandFlag<'w> {
    pub(crate) name: &'w str,
    /// None without `=` and without a word for it.
    pub(crate) value: Option<&'w str>,
    /// The positions of its one or two words. The second one of a switch is a mistake.
    pub(crate) words: Range<usize>,
}

/// A command line with which etcd exits, whatever its values are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommandMistake {
    /// As in `--pre-vote true`.
    SwitchWithWord {
        name: String,
        is_on: bool,
    },
    /// A word that is no flag, and the name of the flag before it.
    StrayWord {
        word: String,
        after: Option<String>,
    },
    NoValue {
        name: String,
    },
}

fn find_kind(name: &str) -> Option<SettingKind> {
    find_exact_setting(name).map(|known| known.kind)
}

/// Lists the flags. Go stops at the first other word, but the flags after that still show what was meant.
pub(crate) fn list_flags<'w>(words: &[&'w str], source: WordSource) -> Vec<CommandFlag<'w>> {
    let mut flags = Vec::new();
    let mut rest = words.iter().copied().enumerate().peekable();
    while let Some((at, word)) = rest.next() {
        let bare = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        let Some(bare) = bare.filter(|bare| !bare.is_empty()) else { continue };
        if let Some((name, value)) = bare.split_once('=') {
            flags.push(CommandFlag { name, value: Some(value), words: at..at + 1 });
            continue;
        }

        let kind = find_kind(bare);
        let next = rest.next_if(|(_, next)| match kind {
            Some(SettingKind::Switch) => !next.is_empty() && parse_typed_switch(next).is_some(),
            Some(_) if source == WordSource::Exact || next.parse::<i64>().is_ok() => true,
            _ => !next.starts_with('-'),
        });
        let value = next.filter(|_| kind != Some(SettingKind::Switch)).map(|(_, next)| next);
        flags.push(CommandFlag { name: bare, value, words: at..next.map_or(at, |(next_at, _)| next_at) + 1 });
    }
    flags
}

/// Returns the flags in their order. One without a value gets an empty one.
pub(super) fn parse_flags(words: &[&str], source: WordSource) -> Vec<StartSetting> {
    let to_setting = |flag: CommandFlag<'_>| {
        let value = flag.value.unwrap_or_default();
        let value = if source == WordSource::Script { value.trim_matches(QUOTES) } else { value };
        StartSetting { name: flag.name.to_owned(), value: value.to_owned(), origin: SettingOrigin::Flag }
    };
    list_flags(words, source).into_iter().map(to_setting).collect()
}

/// Parses the flags of a command line whose words end with a zero byte.
pub fn parse_command_line(line: &[u8]) -> Vec<StartSetting> {
    parse_flags(&String::from_utf8_lossy(line).split('\0').collect::<Vec<_>>(), WordSource::Exact)
}

pub(crate) fn find_flag(words: &[&str], flag: &str) -> Option<String> {
    let mut flags = parse_flags(words, WordSource::Script).into_iter();
    flags.find(|setting| setting.name == flag).map(|setting| setting.value)
}

/// Lists the positions of the words that belong to no flag.
pub(crate) fn list_other_words(words: &[&str], source: WordSource) -> Vec<usize> {
    let flags = list_flags(words, source);
    (0..words.len()).filter(|at| flags.iter().all(|flag| !flag.words.contains(at))).collect()
}

/// Finds a mistake in the words after the program. In a script, other words may be redirections or expand to nothing.
pub(super) fn find_mistake(arguments: &[&str], source: WordSource) -> Option<CommandMistake> {
    let flags = list_flags(arguments, source);
    for CommandFlag { name, value, words } in &flags {
        if let (None, Some([_, word])) = (value, arguments.get(words.clone())) {
            let is_on = parse_typed_switch(word) == Some(true);
            return Some(CommandMistake::SwitchWithWord { name: (*name).to_owned(), is_on });
        }

        let lacks_value = match find_kind(name) {
            Some(SettingKind::Switch) => *value == Some(""),
            Some(SettingKind::Number { .. } | SettingKind::Duration) => value.is_none_or(str::is_empty),
            Some(_) => value.is_none() && source == WordSource::Exact,
            None => false,
        };
        // In a script, the value may be on the next line.
        if lacks_value && (source == WordSource::Exact || value.is_some()) {
            return Some(CommandMistake::NoValue { name: (*name).to_owned() });
        }
    }

    if source == WordSource::Script {
        return None;
    }

    // Go accepts `--` as the end of the flags.
    let arguments = arguments.strip_suffix(&["--"]).unwrap_or(arguments);
    let at = *list_other_words(arguments, source).first()?;
    let after = flags.iter().rfind(|flag| flag.words.end <= at).map(|flag| flag.name.to_owned());
    Some(CommandMistake::StrayWord { word: (*arguments.get(at)?).to_owned(), after })
}
