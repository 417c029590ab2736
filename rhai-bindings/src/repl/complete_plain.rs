//! Completes plain commands with the grammar of the command line.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap_complete::CompletionCandidate;
use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::value::Record;

use super::complete::{CompletionItem, CompletionState};
use super::member_lookup::LookupResult;
use super::plain_line::find_command;
use crate::commands::PROGRAM;
use crate::commands::complete::{list_keys, list_values};
use crate::commands::grammar::build_grammar;
use crate::commands::params::{GrammarOptions, ValueSource};
use crate::syntax::translate_text;

impl CompletionState {
    /// Completes a plain command such as `member replace in`. Returns `None` for Rhai, and `Some(None)` while a member list is
    /// loading.
    #[expect(clippy::option_option, reason = "a line may be another language, or wait for members")]
    pub(super) fn complete_plain_words(self: &Arc<Self>, typed: &str) -> Option<Option<(usize, Vec<CompletionItem>)>> {
        let command = find_command(typed, &self.variable_names()).filter(|_| typed.trim_start().contains(' '))?;
        let start = typed.rfind(' ').map_or(0, |blank| blank + 1);
        let begun = typed.get(start..).unwrap_or_default();
        let before = command.strip_suffix(begun).unwrap_or(command).split_whitespace();
        let words: Vec<OsString> = std::iter::once(PROGRAM).chain(before).chain([begun]).map(OsString::from).collect();
        let (waits, shared) = (Arc::new(AtomicBool::new(false)), Arc::clone(self));
        let is_waiting = Arc::clone(&waits);
        let values: ValueSource = Arc::new(move |kind, begun| match (kind, shared.find_cluster(Some("etcd"))) {
            (Kind::Member, Some((variable, cluster))) => match shared.members.get_or_request(&variable, &cluster) {
                LookupResult::Names(names) => names,
                LookupResult::Pending => {
                    is_waiting.store(true, Ordering::Relaxed);
                    Vec::new()
                }
            },
            (Kind::KeyBytes, Some((_, cluster))) => {
                list_keys(&shared.interpreter.session, cluster.resolve_subject().ok(), begun).unwrap_or_default()
            }
            (kind, _) => list_values(&shared.interpreter.session, kind, &Record::new()),
        });
        let mut grammar = build_grammar(&GrammarOptions { documented: true, values: Some(values) });
        let (at, folder) = (words.len() - 1, &self.interpreter.session.setup.places.cwd);
        let found = clap_complete::engine::complete(&mut grammar, words, at, Some(folder)).unwrap_or_default();
        if waits.load(Ordering::Relaxed) {
            return Some(None);
        }
        let item = |candidate: &CompletionCandidate| {
            let about = candidate.get_help().map(ToString::to_string).unwrap_or_default();
            CompletionItem::new(candidate.get_value().to_string_lossy(), about)
        };
        Some(Some((start, found.iter().map(item).collect())))
    }
}

/// Returns the first words of plain commands.
pub(super) fn operation_words() -> Vec<CompletionItem> {
    let mut words: Vec<CompletionItem> = Vec::new();
    for card in CATALOGUE.iter().map(|entry| &entry.card) {
        let (word, rest) = card.name.split_once(' ').unwrap_or((card.name, ""));
        let about = if rest.is_empty() { translate_text(card.summary) } else { format!("{word} {rest}, …") };
        if !words.iter().any(|known| known.text == word) {
            words.push(CompletionItem::new(word, about));
        }
    }
    words
}
