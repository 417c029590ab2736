//! `etcdsh check`.

use rstest::rstest;

use super::{ScriptDir, directory, run_to_end};

/// Checks that there is one error for each of these names and codes, in this order.
fn check_errors(err: &str, expected: &[(&str, &str)]) {
    let errors: Vec<_> = err.lines().filter(|line| line.starts_with("error: ")).collect();
    let codes: Vec<_> = err.lines().filter_map(|line| line.trim_start().strip_prefix("= code: ")).collect();
    assert_eq!(codes, expected.iter().map(|(_, code)| *code).collect::<Vec<_>>(), "{err}");
    assert_eq!(errors.len(), expected.len(), "{err}");
    for (error, (name, _)) in errors.iter().zip(expected) {
        assert!(error.split(|c: char| !c.is_alphanumeric()).any(|word| word == *name), "{name}: {error}");
    }
}

#[rstest]
fn mistakes_are_found_without_running(directory: ScriptDir) {
    directory.write("good.rhai", "let f = |a| a + 1; fn g(x) { x + args.len() } print(f.call(g(1))); for m in etcd.health() { print(m.name) } etcd.keys(#{ prefix: \"/\" });");
    directory
        .write("bad.rhai", "print(\"ran\");\nlet x = etcd.helth();\nfoo(x);\netcd.keys(#{ prefx: 1 });\nprint(y);\n");
    let (code, out, err) = run_to_end(&mut directory.command(&["check", "good.rhai"]));
    assert_eq!((code, out.as_str(), err.as_str()), (0, "", "No mistakes found in 1 script\n"));
    let (code, out, err) = run_to_end(&mut directory.command(&["check", "good.rhai", "bad.rhai"]));
    assert_eq!((code, out.as_str()), (1, ""));
    let expected = [
        ("helth", "unknown_function"),
        ("foo", "unknown_function"),
        ("prefx", "invalid_argument"),
        ("y", "unknown_variable"),
    ];
    check_errors(&err, &expected);
    let first = err.lines().skip(1).take(5).collect::<Vec<_>>().join("\n");
    let expected =
        " --> bad.rhai:2:14\n  |\n2 | let x = etcd.helth();\n  |              ^^^^^\n  = code: unknown_function";
    assert_eq!(first, expected);
    directory.write("no.rhai", "let = 1;");
    let (code, _, err) = run_to_end(&mut directory.command(&["check", "missing.rhai", "no.rhai"]));
    assert!(err.lines().next().unwrap().contains("missing.rhai"), "{err}");
    assert!(code == 2 && err.contains("no.rhai:1:4") && err.contains("= code: syntax"), "{err}");
}

#[rstest]
fn imported_files_are_checked_too(directory: ScriptDir) {
    directory.write(
        "sub/main.rhai",
        "import \"lib/a\" as a;\na::hi(1);\nlet n = a::LIMIT;\na::hello();\nimport \"gone\" as g;\n",
    );
    directory.write(
        "sub/lib/a.rhai",
        "import \"b\" as b;\nexport const LIMIT = 1;\nfn hi(x) { b::ho(x) }\nprivate fn own() {}\n",
    );
    directory.write("sub/lib/b.rhai", "import \"a\" as a;\nfn ho(x) { absent(x) }\n");
    let (code, _, err) = run_to_end(&mut directory.command(&["check", "sub/main.rhai"]));
    assert_eq!(code, 1);
    let expected = [
        ("hello", "unknown_function"),
        ("gone", "cannot_import"),
        ("a", "cannot_import"),
        ("absent", "unknown_function"),
    ];
    check_errors(&err, &expected);
    assert!(err.lines().next().unwrap().contains("sub/lib/a.rhai"), "{err}");
    let positions: Vec<_> = err.lines().filter_map(|line| line.strip_prefix(" --> ")).collect();
    assert_eq!(positions, ["sub/main.rhai:4:1", "sub/main.rhai:5:8", "sub/lib/b.rhai:1:8", "sub/lib/b.rhai:2:12"]);
}

#[rstest]
fn runbook_scripts_have_no_mistakes(directory: ScriptDir) {
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts");
    for script in std::fs::read_dir(scripts).unwrap().map(|entry| entry.unwrap().path()) {
        if script.extension().is_some_and(|extension| extension == "rhai") {
            assert_eq!(
                run_to_end(&mut directory.command(&["check", script.to_str().unwrap()])),
                (0, String::new(), "No mistakes found in 1 script\n".to_owned())
            );
        }
    }
}
