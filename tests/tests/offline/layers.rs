//! The modules of core and of the `etcdsh` binary form layers. A module is a top-level file or directory of the crate.
//! None imports another that imports it.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{TokenStream, TokenTree};

use etcdsh_tests::pages::{is_test_file, read_sources};

/// The modules that each module imports, with the files that do so.
type Imports = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

/// Adds the names that follow `crate::` outside of tests.
fn add_names(code: TokenStream, names: &mut BTreeSet<String>) {
    let mut tokens = code.into_iter().peekable();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Punct(mark) if mark.as_char() == '#' => {
                let attribute = tokens.next();
                if matches!(attribute, Some(TokenTree::Group(group)) if group.stream().to_string() == "cfg (test)") {
                    // The item ends with its block or a semicolon.
                    tokens.find(|token| token.to_string().starts_with(['{', ';']));
                }
            }
            TokenTree::Ident(word) if word == "crate" => {
                while tokens.next_if(|token| token.to_string() == ":").is_some() {}
                let path = match tokens.next() {
                    // use crate::{args, change::view}
                    Some(TokenTree::Group(group)) => group.stream(),
                    Some(name) => name.into(),
                    // pub(crate)
                    None => continue,
                };
                let mut is_first = true;
                for token in path {
                    if is_first {
                        names.insert(token.to_string());
                    }
                    is_first = token.to_string() == ",";
                }
            }
            TokenTree::Group(group) => add_names(group.stream(), names),
            _ => {}
        }
    }
}

/// Reads the sources of a crate.
fn read_imports(sources: &str) -> Imports {
    let mut imports = Imports::new();
    for (path, text) in read_sources(sources).into_iter().filter(|(path, _)| !is_test_file(path)) {
        let module =
            path.iter().nth(sources.split('/').count()).unwrap().to_str().unwrap().trim_end_matches(".rs").to_owned();
        let mut names = BTreeSet::new();
        add_names(text.parse().unwrap(), &mut names);
        for imported in names {
            if imported != module {
                let files = imports.entry(module.clone()).or_default().entry(imported).or_default();
                files.insert(path.display().to_string());
            }
        }
    }
    imports
}

/// Returns whether a module imports another one, directly or through others.
fn reaches(imports: &Imports, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        if module == to {
            return true;
        }
        if seen.insert(module) {
            next.extend(imports.get(module).into_iter().flat_map(BTreeMap::keys).map(String::as_str));
        }
    }
    false
}

#[test]
fn modules_of_core_form_no_import_cycle() {
    let imports = read_imports("core/src");
    assert!(reaches(&imports, "frontend", "ops"), "the imports were not found");
    let mut cycle = Vec::new();
    for (module, imported) in &imports {
        for (other, files) in imported.iter().filter(|(other, _)| reaches(&imports, other, module)) {
            cycle.push(format!("{module} imports {other} in {files:?}"));
        }
    }
    assert!(cycle.is_empty(), "cut one of these imports:\n{}", cycle.join("\n"));
}

#[rstest::rstest]
#[case("core/host/src", &["local", "logs/last_messages", "logs/line", "logs/signatures", "releases", "sandbox"], &[])]
#[case("core/observe/src", &["call", "file_source", "local_history"], &["replay in core/observe/src/call/context.rs"])]
fn lowest_modules_of_a_crate_import_no_others(
    #[case] sources: &str,
    #[case] lowest: &[&str],
    #[case] exceptions: &[&str],
) {
    let is_lowest_module = |name: &str| lowest.iter().any(|path| path.split('/').next() == Some(name));
    let is_lowest_file = |file: &&String| lowest.iter().any(|path| file.starts_with(&format!("{sources}/{path}")));
    let imports = read_imports(sources);
    assert!(imports.values().flat_map(BTreeMap::keys).any(|name| is_lowest_module(name)), "the imports were not found");

    let mut found = Vec::new();
    for (other, files) in imports.values().flatten().filter(|(other, _)| !is_lowest_module(other)) {
        found.extend(files.iter().filter(is_lowest_file).map(|file| format!("{other} in {file}")));
    }
    assert_eq!(found, exceptions);
}

#[test]
fn only_its_driver_imports_the_sandbox() {
    let imports = read_imports("core/host/src");
    let importers: Vec<_> = imports.values().filter_map(|imported| imported.get("sandbox")).flatten().collect();
    assert_eq!(importers, ["core/host/src/drivers/sandbox.rs"]);

    for sources in ["core/observe/src", "core/change/src", "core/backup/src"] {
        for (path, text) in read_sources(sources) {
            assert!(!text.contains("etcdsh_host::sandbox"), "{}", path.display());
        }
    }
}

#[test]
fn modules_of_the_binary_import_only_lower_layers() {
    const LAYERS: [&str; 6] = ["terminal", "render", "script", "commands", "repl", "app"];
    let find_layer = |module: &str| LAYERS.iter().position(|layer| *layer == module);
    let imports = read_imports("rhai-bindings/src");
    assert!(reaches(&imports, "app", "terminal"), "the imports were not found");
    for (module, imported) in &imports {
        for (other, files) in imported {
            let is_lower = matches!((find_layer(other), find_layer(module)), (Some(lower), Some(own)) if lower < own);
            assert!(is_lower, "{module} imports {other} in {files:?}, but the layers are {LAYERS:?}");
        }
    }
}
