//! Shortens a command reference: the options and columns that many commands share are described once, at its end.

use std::collections::BTreeMap;

/// The number of commands from which an entry counts as shared.
const MIN_USES: usize = 3;

const OPTIONS: &str = "Shared options";
const COLUMNS: &str = "Shared columns";

/// A line of a page. In a list, it includes the lines that continue it.
struct PageItem {
    text: String,
    /// For an option or a column, the section that describes it if it is shared.
    section: Option<&'static str>,
}

/// The section and the name of an option or a column.
type EntryKey<'p> = (&'static str, &'p str);

impl PageItem {
    fn key(&self) -> Option<EntryKey<'_>> {
        // A bullet or a short flag can come before the name.
        let name = self.text.split_whitespace().find(|word| *word != "-" && !word.ends_with(','))?;
        Some((self.section?, name.trim_end_matches(':')))
    }

    /// Returns the text without its alignment, which differs between commands.
    fn description(&self) -> String {
        self.text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// Returns the section for the list that follows a line, in the help of any front end.
fn section_after(line: &str) -> Option<&'static str> {
    let heading = line.strip_suffix(':').or_else(|| line.strip_prefix("### "))?.to_lowercase();
    if heading == "options" || heading == "flags" {
        Some(OPTIONS)
    } else if heading.contains("columns") || heading.ends_with("fields") {
        Some(COLUMNS)
    } else {
        None
    }
}

fn split_items(page: &str) -> Vec<PageItem> {
    let mut items: Vec<PageItem> = Vec::new();
    let mut section = None;
    for line in page.lines() {
        let is_in_list = line.starts_with("  ") || line.starts_with("- ");
        let is_continuation = line.starts_with("       ");

        if !is_in_list {
            if !line.is_empty() {
                section = section_after(line);
            }
            items.push(PageItem { text: line.to_owned(), section: None });
        } else if is_continuation && let Some(item) = items.last_mut() {
            item.text.extend(["\n", line]);
        } else {
            items.push(PageItem { text: line.to_owned(), section });
        }
    }
    items
}

/// Returns the most frequent description of each name, if enough commands have it.
fn find_shared(items: &[PageItem]) -> BTreeMap<EntryKey<'_>, String> {
    let mut uses = BTreeMap::new();
    for item in items {
        if let Some(key) = item.key() {
            *uses.entry((key, item.description())).or_insert(0) += 1;
        }
    }

    let mut frequent: Vec<_> = uses.into_iter().filter(|(_, count)| *count >= MIN_USES).collect();
    frequent.sort_by_key(|(_, count)| *count);
    frequent.into_iter().map(|(entry, _)| entry).collect()
}

/// Replaces the shared options and columns by their names, and appends their descriptions.
pub(super) fn describe_shared_once(page: &str) -> String {
    let items = split_items(page);
    let shared = find_shared(&items);
    let is_shared = |item: &PageItem| item.key().is_some_and(|key| shared.get(&key) == Some(&item.description()));

    let mut shortened = String::new();
    for run in items.chunk_by(|item, next| is_shared(item) && is_shared(next)) {
        let first = &run[0];
        if is_shared(first) {
            let indent = if first.text.starts_with('-') { "- " } else { "  " };
            let names: Vec<_> = run.iter().filter_map(PageItem::key).map(|(_, name)| name).collect();
            for line in names.chunks(6) {
                shortened += &format!("{indent}(shared) {}\n", line.join(", "));
            }
        } else {
            shortened += &format!("{}\n", first.text.trim_end());
        }
    }

    for title in [OPTIONS, COLUMNS] {
        shortened += &format!("\n## {title}\n\n```text\n");
        for (_, description) in shared.iter().filter(|((section, _), _)| *section == title) {
            shortened += &format!("{}\n", description.trim_start_matches("- "));
        }
        shortened += "```\n";
    }
    shortened
}

/// Replaces the columns in a result type of Nushell by the name of the first command that has the same ones.
pub(super) fn describe_types_once(page: &str) -> String {
    let mut first_commands = BTreeMap::new();
    let mut command = "";
    let mut shortened = String::new();
    for line in page.lines() {
        command = line.strip_prefix("## ").unwrap_or(command);

        if let Some((input, output)) = line.split_once(" -> ")
            && output.ends_with('>')
        {
            if let Some(first) = first_commands.get(output) {
                shortened += &format!("{input} -> the result type of `{first}`\n");
                continue;
            }
            first_commands.insert(output, command);
        }
        shortened.extend([line, "\n"]);
    }
    shortened
}

#[test]
fn option_with_its_own_description_stays_in_place() {
    let usual = "Options:\n  -w, --wait  Timeout for\n              each step\n".repeat(MIN_USES);
    let page = describe_shared_once(&format!("{usual}Options:\n      --wait  Time for the lock\n"));

    assert_eq!(page.matches("(shared) --wait\n").count(), MIN_USES);
    assert_eq!(page.matches("each step").count(), 1);
    assert!(page.contains("Options:\n      --wait  Time for the lock\n"), "{page}");
}
