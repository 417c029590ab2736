//! `help WORD`: the help of a command, the meaning of a code, a page of the manual, or else what a search finds.

mod pages;
mod ranking;
mod runbooks;
mod search;

use std::ffi::OsString;

use etcdsh_core::codes::ErrorCode;
use etcdsh_core::frontend::topics::list_topic_lines;
use etcdsh_core::output::display::{TextLayout, wrap_text};
use itertools::Itertools;

use super::PROGRAM;
use super::grammar::is_command;
use super::help::WIDTH;
use super::parse::parse_words;
use crate::render::markdown_page::{bold_text, format_page};
use pages::{ManualPage, PAGES};
use runbooks::Runbook;
use search::{SearchResults, format_lines};

/// The topics that list all commands, and all pages.
const ALL_COMMANDS: &str = "commands";
const ALL_PAGES: &str = "manual";

/// Longer lines are hard to read.
const MAX_WIDTH: u16 = 100;
/// The limit for a question, in bytes. It leaves room for a line of etcd's log.
const MAX_QUESTION: usize = 1000;

/// Returns the help for some words.
///
/// # Errors
/// Nothing fits them.
pub fn explain_words(words: &str, layout: TextLayout) -> Result<String, String> {
    if words.len() > MAX_QUESTION {
        return Err(format!("the question is longer than {MAX_QUESTION} bytes; pass a few words of it"));
    }

    let layout = TextLayout { width: Some(layout.width.map_or(WIDTH, |width| width.min(MAX_WIDTH))), ..layout };
    let words = words.split_whitespace().join(" ");
    match words.as_str() {
        "" | ALL_COMMANDS => return Ok(format_command_help("", layout)),
        ALL_PAGES | "guides" => return Ok(list_pages(layout)),
        _ => {}
    }

    let mut found = SearchResults::search(&words);
    if let Some(code) = ErrorCode::find(words.trim_start_matches("etcd::"))
        && !is_command(&words)
    {
        // Codes such as `tls` and `timeout` are also ordinary words.
        found.codes.clear();
        let related = if found.is_empty() { String::new() } else { format_results(&found, "Commands", layout) };
        return Ok(format!("{}\n\n{related}", format_code(code, layout).trim_end()).trim_end().to_owned());
    }

    if is_command(&words) {
        found.commands.retain(|(name, _)| !format!("{name} ").starts_with(&format!("{words} ")));
        found.codes.clear();
        let related = if found.is_empty() { String::new() } else { format_results(&found, "Related commands", layout) };
        return Ok(format!("{}\n\n{related}", format_command_help(&words, layout)).trim_end().to_owned());
    }

    if let Some(runbook) =
        Runbook::list().find(|runbook| words.strip_prefix("scripts/").unwrap_or(&words) == runbook.name)
        && words.contains(['-', '/'])
    {
        return Ok(format_page(&runbook.describe(), layout, &|_| None));
    }

    // Someone who types `certificates` wants the commands too, and finds the guide below them.
    if let Some(page) = find_named_page(&words, found.commands.is_empty(), layout) {
        return page;
    }

    if found.is_empty() {
        return Err(format!(
            "there is no help for {words}; `{PROGRAM} help` lists the commands, and `{PROGRAM} help {ALL_PAGES}` the pages"
        ));
    }
    Ok(format_results(&found, "Commands", layout))
}

/// Returns the meaning and the remedy of a code.
pub fn format_code(code: &ErrorCode, layout: TextLayout) -> String {
    format_page(&format!("# The code {}\n\n{}", code.word, code.explanation()), layout, &|_| None)
}

/// Lists what `help` can show without a search, for completion.
pub fn list_help_names() -> Vec<String> {
    let first_words = list_topic_lines().filter_map(|(name, _)| name.split(' ').next());
    let names = first_words.chain([ALL_COMMANDS, ALL_PAGES]).chain(PAGES.iter().map(ManualPage::name));
    names.unique().map(str::to_owned).collect()
}

fn format_command_help(command: &str, layout: TextLayout) -> String {
    let words = [PROGRAM].into_iter().chain(command.split_whitespace()).chain(["--help"]);
    let Err(help) = parse_words(&words.map(OsString::from).collect_vec()) else { return String::new() };

    let text = if layout.colour { help.render().ansi().to_string() } else { help.render().to_string() };
    text.trim_end().to_owned()
}

fn format_results(found: &SearchResults, title: &str, layout: TextLayout) -> String {
    format!("{}\n\n`{PROGRAM} help NAME` shows any of these.", found.format(title, layout))
}

/// Returns the page or section with this name. If `takes_file_name` is set, a guide needs no directory.
fn find_named_page(words: &str, takes_file_name: bool, layout: TextLayout) -> Option<Result<String, String>> {
    let (name, anchor) = match words.split_once('#') {
        Some((name, anchor)) => (name, Some(anchor)),
        None => (words, None),
    };
    let page = ManualPage::find(name)?;
    let is_only_a_word = anchor.is_none() && name == page.file_name() && name != page.name();
    if is_only_a_word && !takes_file_name {
        return None;
    }

    let Some(markdown) = page.find_text(anchor) else {
        let sections = page.list_sections().iter().map(|section| format!("\n  {}", section.name())).join("");
        return Some(Err(format!("the page {} has no such section; it has:{sections}", page.name())));
    };

    let text = format_page(markdown, layout, &|destination| page.name_link(destination));
    let about_links = format!("`{PROGRAM} help NAME` shows what a [NAME] in brackets refers to.");
    Some(Ok(if markdown.contains("](") { format!("{text}\n\n{about_links}") } else { text }))
}

fn list_pages(layout: TextLayout) -> String {
    let lines = PAGES.iter().map(|page| (page.name().to_owned(), page.title())).collect_vec();
    let list = format_lines(&lines, |line, indent| wrap_text(line, layout.width, indent));
    format!("{}\n{list}\n\n`{PROGRAM} help NAME` shows a page.", bold_text("The manual:", layout))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::all_commands("", "Repair:")]
    #[case::command("member replace", "Usage: etcdsh member replace")]
    #[case::related_command("delete", "\n  undelete ")]
    #[case::guide_of_a_group("backup", "\n  guides/backup ")]
    #[case::code("no_quorum", "What to do:")]
    #[case::code_that_is_a_word("tls", "\n  guides/https")]
    #[case::runbook("migrate", "\n  scripts/migrate-cluster ")]
    #[case::named_runbook("rotate-ca", "nu scripts/rotate-ca.nu")]
    #[case::code_of_nushell("etcd::no_quorum", "What to do:")]
    #[case::all_pages("manual", "\n  guides/docker ")]
    #[case::page("troubleshooting", "These commands work while the cluster is down")]
    #[case::page_of_a_message("docs/guides/hosts.md", "driver")]
    #[case::section("troubleshooting#no-leader", "[guides/recovery#after-a-rebuild]")]
    #[case::word_of_a_guide("certificates", "\n  cert renew ")]
    fn words_lead_to_their_help(#[case] words: &str, #[case] expected: &str) {
        let help = explain_words(words, TextLayout::PLAIN).unwrap();
        assert!(help.contains(expected), "{help}");
    }

    #[rstest]
    #[case("xyzzy", "`etcdsh help manual`")]
    #[case("troubleshooting#nothing", "troubleshooting#no-leader")]
    #[case(&"word ".repeat(300), "a few words")]
    fn error_says_what_to_try(#[case] words: &str, #[case] expected: &str) {
        let problem = explain_words(words, TextLayout::PLAIN).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    }

    #[rstest]
    fn results_fit_one_screen(#[values("disk is full", "member", "quorum lost", "certificate expired")] words: &str) {
        let results = format_results(&SearchResults::search(words), "Commands", TextLayout::PLAIN);

        assert!(results.lines().count() <= 24, "{results}");
        assert_eq!(results.lines().find(|line| line.chars().count() > 80), None);
    }
}
