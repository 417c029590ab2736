//! Compares "Coming from etcdctl" with the real programs, and with what etcdsh suggests for their commands.

use std::collections::BTreeSet;
use std::path::Path;

use etcdsh_core::frontend::foreign_words::{WordTranslation, translate_words};
use etcdsh_tests::pages::read_page;
use etcdsh_tests::{TestHome, list_etcd_releases};

use super::read_stdout;

/// These words also begin commands of etcdsh that are not operations, so they have no translation.
const OWN_WORDS: [&str; 4] = ["backup", "completion", "help", "options"];

/// Lists the commands through the program's shell completion, because the layout of its help differs between versions.
fn list_commands(program: &Path) -> Vec<String> {
    let home = TestHome::new();
    let complete = |words: &[&str]| -> Vec<String> {
        let output = read_stdout(home.command(program.to_owned()).arg("__complete").args(words).arg(""));
        let names = output.lines().filter_map(|line| Some(line.split_once('\t')?.0));
        names.filter(|name| !name.starts_with('-')).map(str::to_owned).collect()
    };
    let mut commands = Vec::new();
    for first in complete(&[]) {
        let seconds = if OWN_WORDS.contains(&first.as_str()) { Vec::new() } else { complete(&[&first]) };
        commands.extend(seconds.iter().map(|second| format!("{first} {second}")));
        if seconds.is_empty() {
            commands.push(first);
        }
    }
    assert!(commands.len() > 3, "{program:?}: {commands:?}");
    commands
}

#[test]
fn each_command_of_etcdctl_and_etcdutl_has_a_row_that_agrees_with_the_suggestion() {
    let page = read_page("docs/getting-started/etcdctl.md");
    let mut wrong = Vec::new();
    for program in ["etcdctl", "etcdutl"] {
        let section = page.split("\n## ").find(|section| section.starts_with(program)).unwrap();
        let tools = list_etcd_releases().into_iter().filter(|tools| (program, tools.minor()) != ("etcdutl", "3.4"));
        let commands: BTreeSet<_> = tools.flat_map(|tools| list_commands(&tools.program(program))).collect();
        for command in commands {
            let mut rows = section.lines().filter_map(|line| line.split_once(" | "));
            let Some((_, ours)) = rows.find(|(theirs, _)| theirs.contains(&format!("`{command}`"))) else {
                wrong.push(format!("{program} {command} has no row"));
                continue;
            };
            let translation = translate_words(&command.split(' ').map(str::to_owned).collect::<Vec<_>>());
            let agrees = match &translation {
                Some(WordTranslation::Accepted(_)) => ours.contains(&format!("`etcdsh {command}")),
                Some(WordTranslation::Suggested(name, _)) => ours.contains(&format!("`etcdsh {name}")),
                Some(WordTranslation::Advice(advice)) => {
                    ours.starts_with("none") || advice.split('`').nth(1).is_some_and(|name| ours.contains(name))
                }
                None => OWN_WORDS.contains(&command.as_str()),
            };
            if !agrees {
                wrong.push(format!("{program} {command}: {translation:?}, but the page says {ours}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
