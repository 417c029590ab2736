//! Searches the commands, the error codes, the manual and the runbooks.

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::frontend::suggestions::suggest_operation;
use etcdsh_core::frontend::topics::{COMMON_TASKS, is_in_catalogue, list_topic_lines};
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::{TextLayout, cut_text, wrap_text};
use etcdsh_core::spec::Capability;
use itertools::Itertools;

use super::pages::{PAGES, PageSection};
use super::ranking::{IN_KEYWORDS, IN_NAME, IN_SUMMARY, IN_TEXT, SearchItem, SearchQuery};
use super::runbooks::Runbook;
use crate::commands::help::WIDTH;
use crate::render::markdown_page::bold_text;

/// With these limits, the results fit one screen.
const MAX_COMMANDS: usize = 6;
const MAX_SECTIONS: usize = 4;
const MAX_RUNBOOKS: usize = 2;
const MAX_CODES: usize = 3;

/// A name that `help` takes, and its description.
type FoundLine = (String, &'static str);

pub(super) struct SearchResults {
    pub(super) commands: Vec<FoundLine>,
    pub(super) sections: Vec<FoundLine>,
    pub(super) codes: Vec<FoundLine>,
}

impl SearchResults {
    pub(super) fn search(question: &str) -> Self {
        let query = SearchQuery::new(question);

        // A misspelled name has no word in common with its command.
        let meant = suggest_operation(question).map(|spec| (spec.name.to_owned(), spec.summary));
        let ranked = query.rank(list_commands());
        let commands = meant.into_iter().chain(ranked).unique_by(|(name, _)| name.clone());

        let sections = PAGES.iter().flat_map(|page| page.list_sections()).map(index_section);
        // There are hundreds of codes, and some have any word.
        let codes = ErrorCode::all().filter(|code| query.is_mostly_in(code.word)).map(index_code);

        let runbooks =
            Runbook::list().filter(|runbook| query.is_mostly_in(&format!("{} {}", runbook.name, runbook.procedure)));
        let runbooks = query.rank(runbooks.map(index_runbook).collect()).into_iter().take(MAX_RUNBOOKS).collect_vec();
        let sections = query.rank(sections.collect()).into_iter().take(MAX_SECTIONS - runbooks.len() / 2);

        SearchResults {
            commands: commands.take(MAX_COMMANDS).collect(),
            sections: sections.chain(runbooks).collect(),
            codes: query.rank(codes.collect()).into_iter().take(MAX_CODES).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.sections.is_empty() && self.codes.is_empty()
    }

    /// Formats the results in three lists. `title` is that of the commands.
    pub(super) fn format(&self, title: &str, layout: TextLayout) -> String {
        let width = layout.width.unwrap_or(WIDTH);
        // The help of a code has its whole meaning, so one line is enough here.
        let lists = [
            (title, format_lines(&self.commands, |line, indent| wrap_text(line, Some(width), indent))),
            ("Manual", format_lines(&self.sections, |line, indent| wrap_text(line, Some(width), indent))),
            ("Error codes", format_lines(&self.codes, |line, _| cut_text(line, width.into()))),
        ];

        let filled = lists.iter().filter(|(_, lines)| !lines.is_empty());
        filled.map(|(title, lines)| format!("{}\n{lines}", bold_text(&format!("{title}:"), layout))).join("\n\n")
    }
}

/// Formats names and their descriptions in two columns. `fit` gets each line, and where its description begins.
pub(super) fn format_lines(lines: &[FoundLine], fit: impl Fn(&str, usize) -> String) -> String {
    let described = lines.iter().filter(|(_, about)| !about.is_empty());
    let width = described.map(|(name, _)| name.len()).max().unwrap_or_default();

    let format_line = |(name, about): &FoundLine| {
        let line = format!("  {name:width$}  {}", about.trim_end_matches('.'));
        fit(line.trim_end(), width + 4)
    };
    lines.iter().map(format_line).join("\n")
}

fn list_commands() -> Vec<SearchItem<FoundLine>> {
    let mut items: Vec<_> = CATALOGUE.iter().map(index_operation).collect();
    for (name, about) in list_topic_lines().filter(|(name, _)| !is_in_catalogue(name)) {
        let texts = vec![(IN_NAME, (*name).to_owned()), (IN_SUMMARY, (*about).to_owned())];
        items.push(SearchItem { found: ((*name).to_owned(), *about), texts, importance: 0.8 });
    }
    items
}

fn index_operation(entry: &'static CatalogueEntry) -> SearchItem<FoundLine> {
    let spec = &entry.spec;
    let lines = COMMON_TASKS.iter().chain(list_topic_lines()).filter(|(name, _)| *name == spec.name);
    let summaries = lines.map(|(_, about)| *about).chain([spec.summary]).join(" ");
    let examples = spec.examples.iter().map(|example| example.about).join(" ");
    let options = entry.all_params().map(|param| param.name).join(" ");

    let is_common = COMMON_TASKS.iter().any(|(name, _)| *name == spec.name);
    let importance = match spec.capability {
        // Most words of these commands also describe faults of real clusters.
        Capability::Sandbox => 0.6,
        _ if is_common => 1.15,
        _ => 1.0,
    };

    let texts = vec![
        (IN_NAME, spec.name.to_owned()),
        (IN_KEYWORDS, spec.search.join(" ")),
        (IN_SUMMARY, summaries),
        (2.0 * IN_TEXT, format!("{examples} {options}")),
        (IN_TEXT, spec.details.to_owned()),
    ];
    SearchItem { found: (spec.name.to_owned(), spec.summary), texts, importance }
}

fn index_section(section: PageSection) -> SearchItem<FoundLine> {
    let page = section.page;
    let of_page = format!("{} {}", page.file_name(), page.title());
    // An anchor already has the words of its heading.
    let (about, page_weight) = if section.is_first() { (page.title(), IN_NAME) } else { ("", IN_TEXT) };

    SearchItem {
        found: (section.name(), about),
        importance: if page.is_reference() { 0.8 } else { 1.0 },
        texts: vec![(page_weight, of_page), (IN_TEXT, section.own_text().to_owned()), (IN_KEYWORDS, section.heading)],
    }
}

fn index_runbook(runbook: Runbook) -> SearchItem<FoundLine> {
    let texts = vec![(IN_NAME, runbook.name.to_owned()), (IN_SUMMARY, runbook.procedure.to_owned())];
    SearchItem { found: (format!("scripts/{}", runbook.name), runbook.procedure), texts, importance: 1.0 }
}

fn index_code(code: &'static ErrorCode) -> SearchItem<FoundLine> {
    let texts = vec![(IN_NAME, code.word.to_owned()), (IN_SUMMARY, code.meaning.to_owned())];
    SearchItem { found: (code.word.to_owned(), code.meaning), texts, importance: 1.0 }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("database space exceeded", "space recover")]
    #[case("lost quorum", "cluster recover")]
    #[case("I deleted a key by mistake", "undelete")]
    #[case("the certificates have expired", "cert renew")]
    #[case("which keys take the most space", "usage")]
    #[case("replace a dead node", "member replace")]
    #[case("move the leadership", "leader move")]
    #[case("change a password", "user password")]
    #[case("raise the quota", "setting set")]
    #[case("nightly backups", "maintain")]
    #[case("two nodes are gone", "cluster recover")]
    #[case("split brain", "cluster recover")]
    #[case("the disk was swapped", "member replace")]
    #[case("the leader keeps changing", "doctor")]
    #[case("slow", "top")]
    #[case("helth", "health")]
    #[case("bash completion", "completion")]
    fn command_for_a_task_is_among_the_first_three(#[case] question: &str, #[case] command: &str) {
        let found = SearchResults::search(question).commands;
        assert!(found.iter().take(3).any(|(name, _)| name == command), "{found:?}");
    }

    #[rstest]
    #[case("tocommit is out of range", "troubleshooting#tocommit--is-out-of-range")]
    #[case("CrashLoopBackOff", "troubleshooting#etcd-keeps-restarting")]
    #[case("leader changing", "troubleshooting#the-leader-keeps-changing")]
    #[case("patroni", "guides/patroni")]
    fn section_about_a_symptom_is_found(#[case] question: &str, #[case] section: &str) {
        let found = SearchResults::search(question).sections;
        assert!(found.iter().any(|(name, _)| name == section), "{found:?}");
    }

    #[rstest]
    fn words_without_a_subject_find_nothing(#[values("xyzzy", "how do I", "?!")] question: &str) {
        assert!(SearchResults::search(question).is_empty());
    }
}
