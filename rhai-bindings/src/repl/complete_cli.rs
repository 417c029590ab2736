//! Completes CLI commands with the grammar of the command line, and the commands of the shell.

use std::ffi::OsString;
use std::sync::Arc;

use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::frontend::topics::{COMMON_TASKS, describe_first_word, is_in_catalogue, list_topic_lines};
use etcdsh_core::output::display::ColourRole;
use etcdsh_core::units::escape_word;
use itertools::Itertools;
use parking_lot::Mutex;

use super::cli_line::{CliWord, WordsEnd, quote_word, scan_words, split_name};
use super::complete::{Completion, CompletionItem, CompletionState, ValueCompletion};
use super::dot_commands::{DOT_COMMANDS, find_dot_command, list_choices};
use crate::commands::PROGRAM;
use crate::commands::complete::typed_settings;
use crate::commands::grammar::build_grammar;
use crate::commands::params::{GrammarOptions, ValueSource};
use crate::render::result_output::OutputFormat;
use crate::script::variables::list_visible_variables;

impl CompletionState {
    /// Completes a CLI command such as `member replace in`.
    pub(super) fn complete_command(&self, command: &str) -> Option<Completion> {
        let (mut words, end) = scan_words(command, None);
        let begun = match end {
            WordsEnd::Operator(at) => return Some(self.complete_path(command.split_at(at).1)),
            WordsEnd::Invalid(_) => return Some(Completion::default()),
            WordsEnd::Space => CliWord::default(),
            WordsEnd::Word | WordsEnd::Unfinished(_) => words.pop().unwrap_or_default(),
        };
        let typed = if end == WordsEnd::Space { "" } else { command.get(begun.start..).unwrap_or_default() };
        if let Some(completion) = self.complete_variable(typed) {
            return Some(completion);
        }

        let texts = words.iter().chain([&begun]).map(|word| String::from_utf8_lossy(&word.bytes).into_owned());
        let words: Vec<OsString> = std::iter::once(PROGRAM.to_owned()).chain(texts).map(OsString::from).collect();

        // The grammar only tells which parameter is asked for, because its suggestions cannot hold arbitrary bytes.
        let asked = Arc::new(Mutex::new(None));
        let recorded = Arc::clone(&asked);
        let values: ValueSource = Arc::new(move |wanted, item| {
            recorded.lock().get_or_insert((wanted, item.len()));
            Vec::new()
        });
        let mut grammar = build_grammar(&GrammarOptions { documented: true, values: Some(values) });

        let options = typed_settings(&words);
        let at = words.len() - 1;
        let lossy_length = words.last().map_or(0, |word| word.len());
        let found =
            clap_complete::engine::complete(&mut grammar, words, at, Some(&self.interpreter.session.setup.dirs.cwd));

        let mut items: Vec<_> = found.unwrap_or_default().into_iter().map(quote_candidate).collect();

        let asked = asked.lock().take();
        let is_option_name = begun.bytes.starts_with(b"-") && !begun.bytes.contains(&b'=');
        if !is_option_name && let Some((wanted, item_length)) = asked {
            // In `--members=m1,m`, the item is the last `m`, and the text before it stays.
            let (option, item) =
                begun.bytes.split_at_checked(lossy_length.saturating_sub(item_length)).unwrap_or_default();
            let found = self.list_values(ValueCompletion { wanted, receiver: Some("etcd"), options, begun: item })?;
            // A value that begins with a dash would be read as an option.
            let write = |value: &[u8]| {
                if option.is_empty() && value.starts_with(b"-") {
                    return None;
                }
                Some(quote_word(&[option, value].concat()))
            };
            let values = CompletionItem::from_found(found, item, typed, write);

            // Options are suggested only after a dash.
            if !values.is_empty() || wanted.kind == Kind::KeyBytes {
                items = values;
            }
        }

        Some(Completion { length: typed.len(), items })
    }

    /// Completes `$name` and `$name[0].field` at the end of a word.
    fn complete_variable(&self, word: &str) -> Option<Completion> {
        let (before, path) = word.rsplit_once('$')?;
        if before.ends_with('\\') || before.contains('\'') {
            return None;
        }

        let path = path.strip_prefix('{').unwrap_or(path);
        if split_name(path).1.is_empty() {
            let variables = self.variable_names();
            return Some(Completion::fitting(
                path,
                list_visible_variables(&variables).map(|(name, ..)| CompletionItem::new(name, "")),
            ));
        }

        let (receiver, field) = path.split_at(path.rfind('.')? + 1);
        let fields = self.find_shape(receiver, |finder| finder.find_receiver())?.list_fields();
        Some(Completion::fitting(field, fields.into_iter().map(|(name, about)| CompletionItem::new(name, about))))
    }

    /// Completes the last word of a text as a path.
    pub(super) fn complete_path(&self, text: &str) -> Completion {
        let (mut words, end) = scan_words(text, None);
        let begun = match end {
            WordsEnd::Operator(at) => return self.complete_path(text.split_at(at + 1).1),
            WordsEnd::Space => CliWord { start: text.len(), ..CliWord::default() },
            _ => words.pop().unwrap_or_default(),
        };

        let path = String::from_utf8_lossy(&begun.bytes);
        let files = self.list_files(&path).into_iter().filter(|file| file.starts_with(&*path));
        let write = |file: String| CompletionItem::new(quote_word(file.as_bytes()).replacen("\\~/", "~/", 1), "");
        Completion { length: text.len() - begun.start, items: files.map(write).collect() }
    }

    /// Completes a command of the shell.
    pub(super) fn complete_dot_command(&self, typed: &str) -> Option<Completion> {
        let Some((name, rest)) = typed.split_once(' ') else {
            return Some(Completion::fitting(
                typed,
                DOT_COMMANDS.iter().map(|(name, _, about)| CompletionItem::new(*name, *about)),
            ));
        };

        let rest = rest.trim_start();
        let words = match (find_dot_command(name).map_or("", |(name, ..)| name), rest.split_once(' ')) {
            (".time", _) => return self.complete_input(rest),
            (".every" | ".bind", Some((_, line))) => return self.complete_input(line),
            (".run" | ".edit", _) => return Some(self.complete_path(rest)),
            (".help", _) if rest.starts_with('.') => return self.complete_dot_command(rest),
            (".help", _) => CATALOGUE.iter().map(|entry| entry.spec.name.to_owned()).collect(),
            (".use", _) => {
                self.list_local_values(Kind::Profile).into_iter().map(|(name, _)| escape_word(&name)).collect()
            }
            (".format", _) => list_choices::<OutputFormat>(),
            (".colour", _) => ColourRole::ALL.iter().map(ToString::to_string).collect(),
            (".keys", _) => vec!["emacs".to_owned(), "vi".to_owned()],
            _ => Vec::new(),
        };

        Some(Completion::fitting(rest, words.into_iter().map(|word| CompletionItem::new(word, ""))))
    }
}

/// Quotes a suggestion of the grammar as one word. A leading `~` stays as it is.
fn quote_candidate(candidate: clap_complete::CompletionCandidate) -> CompletionItem {
    let value = candidate.get_value().as_encoded_bytes();
    let word = match value.strip_prefix(b"~") {
        Some(rest) => format!("~{}", quote_word(rest)),
        None => quote_word(value),
    };
    CompletionItem::new(word, candidate.get_help().map(ToString::to_string).unwrap_or_default())
}

/// Returns the first words of CLI commands, in the order of the help.
pub(super) fn operation_words() -> Vec<CompletionItem> {
    let names = COMMON_TASKS.iter().chain(list_topic_lines()).map(|(name, _)| *name);
    let words = names.filter(|name| is_in_catalogue(name)).filter_map(|name| name.split(' ').next());

    words.chain(["help"]).unique().map(|word| CompletionItem::new(word, describe_first_word(word))).collect()
}
