//! Tests of `check` on mistakes that only the types of values show.

use std::path::Path;

use etcdsh_core::catalogue::HAND_WRITTEN;
use etcdsh_core::codes::ErrorCode;
use etcdsh_core::spec::Capability;

use super::setup;
use crate::script::capabilities::GrantedCapabilities;
use crate::script::check::{keep_all_code, lint_script};
use crate::script::docs;
use crate::script::engine::{Interpreter, run_on_deep_stack};
use crate::script::session::ScriptSession;
use crate::script::webhook::WebhookUrl;

/// Returns the findings of each script, as `line code: problem; help`.
fn lint_all(capabilities: GrantedCapabilities, scripts: Vec<String>) -> Vec<Vec<String>> {
    let lint = move || {
        let interpreter = Interpreter::with_setup(
            ScriptSession::new(setup(capabilities, Default::default()), Default::default()),
            keep_all_code,
        );
        let findings = scripts.iter().map(|script| lint_script(&interpreter, "test", script).into_iter());
        let describe = |found: crate::script::check::ScriptFinding| {
            format!(
                "{} {}: {}; {}",
                found.pos.line().unwrap(),
                found.code,
                found.problem,
                found.help.unwrap_or_default()
            )
        };
        findings.map(|findings| findings.map(describe).collect()).collect()
    };
    run_on_deep_stack(lint).unwrap()
}

/// Scripts are separated by blank lines. A line with a mistake ends with `//~ CODE TEXT`, where the text is part of the
/// finding.
#[test]
fn planted_mistakes_are_found_and_nothing_else() {
    let scripts: Vec<_> = include_str!("check_cases.rhai").split("\n\n").map(str::to_owned).collect();
    let address = WebhookUrl::parse_capability("hooks.example.com").unwrap();
    let capabilities =
        GrantedCapabilities::read_only_and(&[Capability::Maintain, Capability::Exec]).with_webhooks(vec![address]);
    let mut wrong = Vec::new();
    for (script, found) in scripts.iter().zip(lint_all(capabilities, scripts.clone())) {
        let planted = script
            .lines()
            .zip(1..)
            .filter_map(|(line, number)| Some((number, line.split_once("//~ ")?.1.split_once(' ')?)));
        let planted: Vec<_> = planted.collect();
        let fits = |(found, (line, (code, text))): (&String, &(usize, (&str, &str)))| {
            found.starts_with(&format!("{line} {code}: ")) && found.contains(text)
        };
        if found.len() != planted.len() || !found.iter().zip(&planted).all(fits) {
            wrong.push(format!("{script}\n=> {found:#?}"));
        }
    }
    assert!(scripts.len() > 50 && wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn examples_of_functions_and_pages_have_no_mistakes() {
    let engine =
        Interpreter::new(ScriptSession::new(setup(GrantedCapabilities::all(), Default::default()), Default::default()))
            .engine;
    let functions = HAND_WRITTEN.iter().filter_map(|(name, _)| name.strip_prefix("rhai: "));
    let mut pages: Vec<_> =
        functions.flat_map(|name| docs::function_docs(&engine, name, false)).map(|(_, page)| page).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let files = std::fs::read_dir(root.join("docs"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .flat_map(|group| std::fs::read_dir(group).unwrap())
        .map(|entry| entry.unwrap().path())
        .chain([root.join("README.md")]);
    // The examples of scripts.md build on each other, and have a test of their own. The reference has signatures.
    pages.extend(
        files
            .filter(|file| !file.ends_with("scripts.md") && !file.ends_with("reference/rhai.md"))
            .map(|file| std::fs::read_to_string(file).unwrap()),
    );
    let blocks =
        pages.iter().flat_map(|page| page.split("```rhai\n").skip(1)).filter_map(|rest| rest.split("```").next());
    let blocks: Vec<_> = blocks.filter(|block| !block.contains("import ")).map(str::to_owned).collect();
    assert!(blocks.len() > 20);
    for (block, found) in blocks.iter().zip(lint_all(GrantedCapabilities::all(), blocks.clone())) {
        assert_eq!(found, [""; 0], "{block}");
    }
}

#[test]
fn check_knows_every_declared_code() {
    let compare =
        |word| format!("try {{ print(etcd.health()); }} catch (error) {{ print(error.code == {word:?}); }}\n");
    let declared = ErrorCode::all().map(|code| compare(code.word)).collect();

    let found = lint_all(GrantedCapabilities::all(), vec![declared, compare("no_qourum")]);
    assert_eq!(found[0], [""; 0]);
    assert!(found[1][0].contains("unknown_code"), "{found:?}");
}
