//! Checks the links of the manual.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::files::PackedFile;
use super::read_text;
use crate::error::{Error, Result};

/// Checks that each relative link leads to one of the files or their directories, and each anchor to a heading.
pub(super) fn check_links(files: &[PackedFile]) -> Result<()> {
    let mut pages = BTreeMap::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        let prose: String = read_text(&file.source)?.split("\n```").step_by(2).collect();
        pages.insert(PathBuf::from(&file.path), prose);
    }
    let mut broken = Vec::new();
    for (page, prose) in &pages {
        let links = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("https://")) {
            let exists = if let Some((path, anchor)) = link.split_once('#') {
                pages.get(&resolve_link(page, path)).is_some_and(|target| has_anchor(target, anchor))
            } else {
                let target = resolve_link(page, link);
                files.iter().any(|file| Path::new(&file.path).starts_with(&target))
            };
            if !exists {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    if broken.is_empty() {
        return Ok(());
    }
    Err(Error::new(format!("these links lead to no packaged file or heading:\n{}", broken.join("\n"))))
}

fn resolve_link(page: &Path, link: &str) -> PathBuf {
    let mut target = page.to_owned();
    if !link.is_empty() {
        for part in [".."].into_iter().chain(link.split('/')) {
            if part == ".." {
                target.pop();
            } else {
                target.push(part);
            }
        }
    }
    target
}

/// Derives the anchors from the headings as GitHub does.
fn has_anchor(prose: &str, anchor: &str) -> bool {
    prose.lines().filter(|line| line.starts_with('#')).any(|heading| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).eq(anchor.chars())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::files::{expand_sources, list_checkout_sources};

    #[test]
    fn links_of_the_manual_work_in_the_packages_and_in_the_checkout() {
        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mut files = expand_sources(list_checkout_sources(checkout)).unwrap();
        check_links(&files).unwrap();
        for file in &mut files {
            file.path = file.source.display().to_string();
        }
        check_links(&files).unwrap();
    }

    #[test]
    fn missing_files_and_headings_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let accepts = |link: &str| {
            let source = directory.path().join("a.md");
            std::fs::write(&source, format!("# Use `--at`\n```sh\n# comment\n```\n[text]({link})\n")).unwrap();
            check_links(&[PackedFile { path: "share/docs/a.md".to_owned(), source }]).is_ok()
        };
        assert_eq!(["a.md", "../docs", "#use---at", "../docs/a.md#use---at"].map(accepts), [true; 4]);
        assert_eq!(["b.md", "../a.md", "#comment", "a.md#use-at"].map(accepts), [false; 4]);
    }
}
