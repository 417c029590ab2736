//! The pages of the manual. They are in the binary, because a broken node has no browser.

use etcdsh_core::codes::ErrorCode;
use pulldown_cmark::{Event, HeadingLevel, Tag, TagEnd};

use crate::render::markdown_page::parse_markdown;

/// The pages in this directory are named without it. Elsewhere, names such as `backup` are also commands.
const FIRST_DIRECTORY: &str = "getting-started/";

macro_rules! include_pages {
    ($($path:literal,)*) => {
        &[$(ManualPage { path: $path, text: include_str!(concat!("../../../../docs/", $path, ".md")) }),*]
    };
}

/// All pages for operators, except those that repeat the help, and the benchmarks.
pub(super) const PAGES: &[ManualPage] = include_pages![
    "getting-started/concepts",
    "getting-started/discovery",
    "getting-started/etcdctl",
    "getting-started/install",
    "getting-started/troubleshooting",
    "getting-started/tutorial",
    "guides/ansible",
    "guides/backup",
    "guides/certificates",
    "guides/changes",
    "guides/clusters",
    "guides/composing",
    "guides/data",
    "guides/data-dir-repair",
    "guides/docker",
    "guides/histories",
    "guides/hosts",
    "guides/https",
    "guides/k3s",
    "guides/kubernetes",
    "guides/members",
    "guides/moving",
    "guides/nushell",
    "guides/object-storage",
    "guides/patching",
    "guides/patroni",
    "guides/point-in-time-recovery",
    "guides/recipes",
    "guides/recovery",
    "guides/report",
    "guides/restore",
    "guides/scheduled-maintenance",
    "guides/scripts",
    "guides/settings",
    "guides/shell",
    "guides/slow",
    "guides/statefulset",
    "guides/statefulset-settings",
    "guides/testing",
    "guides/upgrade",
    "guides/users",
    "guides/watch",
    "reference/backups",
    "reference/changes",
    "reference/commands",
    "reference/configuration",
    "reference/continuous-backup",
    "reference/doctor",
    "reference/glossary",
    "reference/hosts",
    "reference/keys",
    "reference/kubernetes",
    "reference/monitoring",
    "reference/object-storage",
    "reference/recovery",
    "reference/restore",
    "reference/scripts",
    "reference/stability",
    "reference/start-failures",
    "reference/top",
];

pub(super) struct ManualPage {
    /// The path below `docs`, without its extension.
    path: &'static str,
    text: &'static str,
}

/// A heading and its text. The first section of a page has its title.
pub(super) struct PageSection {
    pub(super) page: &'static ManualPage,
    pub(super) heading: String,
    level: HeadingLevel,
    start: usize,
    /// Where the next heading of any level begins.
    end: usize,
}

impl ManualPage {
    /// Finds a page by its path, or by its file's name.
    pub(super) fn find(name: &str) -> Option<&'static ManualPage> {
        // Messages name a page by its file.
        let name = name.trim_start_matches("docs/");
        let name = name.trim_end_matches(".md");
        PAGES.iter().find(|page| page.path == name || page.file_name() == name)
    }

    /// Returns the name that `help` takes.
    pub(super) fn name(&self) -> &'static str {
        self.path.trim_start_matches(FIRST_DIRECTORY)
    }

    pub(super) fn file_name(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn title(&self) -> &'static str {
        self.text.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    pub(super) fn is_reference(&self) -> bool {
        self.path.starts_with("reference/")
    }

    pub(super) fn list_sections(&'static self) -> Vec<PageSection> {
        let mut sections: Vec<PageSection> = Vec::new();
        let mut is_in_heading = false;
        for (event, range) in parse_markdown(self.text).into_offset_iter() {
            match (event, sections.last_mut()) {
                (Event::Start(Tag::Heading { level, .. }), previous) => {
                    if let Some(previous) = previous {
                        previous.end = range.start;
                    }

                    let end = self.text.len();
                    sections.push(PageSection { page: self, heading: String::new(), level, start: range.start, end });
                    is_in_heading = true;
                }
                (Event::End(TagEnd::Heading(_)), _) => is_in_heading = false,
                (Event::Text(text) | Event::Code(text), Some(section)) if is_in_heading => {
                    section.heading.push_str(&text)
                }
                _ => {}
            }
        }
        sections
    }

    /// Returns the Markdown of the section with this anchor, with its subsections; without one, that of the page.
    pub(super) fn find_text(&'static self, anchor: Option<&str>) -> Option<&'static str> {
        let Some(anchor) = anchor else { return Some(self.text) };

        let mut sections = self.list_sections().into_iter();
        let wanted = sections.find(|section| section.anchor() == anchor)?;
        let end = sections.find(|later| later.level <= wanted.level).map_or(self.text.len(), |later| later.start);
        self.text.get(wanted.start..end)
    }

    /// Returns the name with which `help` shows the destination of a link on this page. An address stays as it is.
    pub(super) fn name_link(&self, destination: &str) -> Option<String> {
        if destination.contains("://") {
            return Some(destination.to_owned());
        }

        let (file, anchor) = destination.split_at(destination.find('#').unwrap_or(destination.len()));
        let (directory, _) = self.path.split_once('/')?;
        let path = match file.strip_prefix("../") {
            Some(path) => path.to_owned(),
            None if file.is_empty() => self.path.to_owned(),
            None => format!("{directory}/{file}"),
        };

        if path == "reference/errors.md" {
            return ErrorCode::find(anchor.trim_start_matches('#')).map(|code| code.word.to_owned());
        }
        Some(format!("{}{anchor}", ManualPage::find(&path)?.name()))
    }
}

impl PageSection {
    /// Returns the name that `help` takes.
    pub(super) fn name(&self) -> String {
        if self.is_first() { self.page.name().to_owned() } else { format!("{}#{}", self.page.name(), self.anchor()) }
    }

    pub(super) fn is_first(&self) -> bool {
        self.start == 0
    }

    /// Returns the Markdown without the subsections.
    pub(super) fn own_text(&self) -> &'static str {
        self.page.text.get(self.start..self.end).unwrap_or_default()
    }

    /// Returns the anchor that the links of the manual use.
    fn anchor(&self) -> String {
        let kept = self.heading.to_lowercase().replace(' ', "-");
        kept.chars().filter(|character| character.is_alphanumeric() || "-_".contains(*character)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn binary_has_all_pages_for_operators() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");

        let mut missing = Vec::new();
        for directory in ["getting-started", "guides", "reference"] {
            for file in std::fs::read_dir(docs.join(directory)).unwrap() {
                let path = format!("{directory}/{}", file.unwrap().file_name().display());
                if path.ends_with(".md") && ManualPage::find(&path).is_none() {
                    missing.push(path);
                }
            }
        }

        missing.sort();
        assert_eq!(
            missing,
            ["benchmarks", "cli", "errors", "nushell", "rhai"].map(|name| format!("reference/{name}.md"))
        );
    }

    #[test]
    fn help_finds_every_section_that_a_link_names() {
        let mut checked = 0;
        for page in PAGES {
            for event in parse_markdown(page.text) {
                let Event::Start(Tag::Link { dest_url, .. }) = event else { continue };
                let Some(name) = page.name_link(&dest_url).filter(|name| !name.contains("://")) else { continue };
                let Some((target, anchor)) = name.split_once('#') else { continue };

                assert!(ManualPage::find(target).unwrap().find_text(Some(anchor)).is_some(), "{}: {name}", page.path);
                checked += 1;
            }
        }

        assert!(checked > 100, "{checked}");
    }
}
