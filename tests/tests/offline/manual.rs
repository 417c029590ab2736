//! The structure of the manual and the syntax of its examples. `xtask/src/package/links.rs` checks its links.

use std::ffi::OsString;

use etcdsh::commands::parse::parse_words;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_tests::pages::{list_blocks, read_page, read_product_sources, work_tree_root};

const INDEX: &str = "docs/README.md";
const GENERATED: [&str; 3] = ["docs/reference/errors.md", "docs/reference/nushell.md", "docs/reference/rhai.md"];

fn list_names(directory: &str) -> Vec<String> {
    let entries = std::fs::read_dir(work_tree_root().join(directory)).unwrap();
    entries.map(|entry| format!("{directory}/{}", entry.unwrap().file_name().display())).collect()
}

fn list_pages() -> Vec<String> {
    let groups = list_names("docs").into_iter().filter(|name| name != INDEX);
    groups.flat_map(|group| list_names(&group)).filter(|name| name.ends_with(".md")).collect()
}

fn list_written_pages() -> impl Iterator<Item = String> {
    list_pages().into_iter().filter(|name| !GENERATED.contains(&name.as_str())).chain(["README.md".to_owned()])
}

#[test]
fn index_links_to_the_whole_manual() {
    let index = read_page(INDEX);
    let mut missing = list_pages();
    missing.retain(|name| !index.contains(&format!("]({})", name.trim_start_matches("docs/"))));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn paths_in_messages_and_scripts_exist() {
    let scripts = list_names("scripts").into_iter().filter(|name| name.contains('.')).map(|name| read_page(&name));
    let sources = read_product_sources().into_iter().map(|(_, text)| text);
    for text in sources.chain(scripts).chain([read_page("packaging/config.toml")]) {
        for rest in text.split("docs/").skip(1) {
            if let Some((name, _)) = rest.split_whitespace().next().and_then(|word| word.split_once(".md")) {
                assert!(work_tree_root().join(format!("docs/{name}.md")).exists(), "docs/{name}.md does not exist");
            }
        }
    }
}

/// In bash, `etcd health` calls the server's binary.
#[test]
fn only_passages_on_nushell_call_etcd() {
    let mut found = Vec::new();
    for name in list_written_pages().filter(|name| !name.ends_with("/nushell.md")) {
        let page = read_page(&name);
        let sections = page.split("\n##").filter(|section| !section.lines().next().unwrap().contains("Nushell"));
        for line in sections.flat_map(str::lines) {
            let calls = |command: &str| {
                line.starts_with(&format!("etcd {command}")) || line.contains(&format!("`etcd {command}"))
            };
            let is_call = line == "```nushell" || CATALOGUE.iter().any(|entry| calls(entry.spec.name));
            if is_call && !line.contains("Nushell") {
                found.push(format!("{name}: {line}"));
            }
        }
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn commands_in_blocks_and_in_the_etcdctl_table_are_valid() {
    let table = read_page("docs/getting-started/etcdctl.md");
    let mut lines: Vec<_> = table.split('`').map(str::to_owned).collect();
    for page in list_written_pages().map(|name| read_page(&name).replace("\\\n", "")) {
        let blocks = list_blocks(&page).filter(|(language, _)| *language == "sh");
        lines.extend(blocks.flat_map(|(_, text)| text.lines()).map(|line| line.trim_start_matches("sudo ").to_owned()));
    }
    lines.retain(|line| line.starts_with("etcdsh "));
    assert!(lines.len() > 150);
    let find_error = |line: &String| {
        let words = shell_words::split(line).unwrap().into_iter();
        let words = words.take_while(|word| !word.starts_with(['|', '>', '<', '&']) && !word.starts_with("2>"));
        let error = parse_words(&words.map(OsString::from).collect::<Vec<_>>()).err()?;
        error.use_stderr().then(|| format!("{line}\n{error}"))
    };
    let errors: Vec<_> = lines.iter().filter_map(find_error).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
