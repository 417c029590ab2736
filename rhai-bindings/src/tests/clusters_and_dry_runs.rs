//! Tests that a script uses the cluster it names, and that a dry run changes nothing.

use std::sync::Arc;

use etcdsh_core::data_source::DataSource;
use etcdsh_core::spec::Capability;
use etcdsh_core::value::Value;
use rhai::Scope;
use rstest::rstest;

use super::{catch_script, error_report, interpreter, script_value, setup};
use crate::script::capabilities::GrantedCapabilities;
use crate::script::cluster::Cluster;
use crate::script::engine::{Interpreter, run_on_deep_stack};
use crate::script::session::{ScriptSession, SessionSetup};
use crate::terminal::interrupt::InterruptState;

#[rstest]
#[case("#{ dry_run: true }", "0")]
#[case("#{ dry_run: false }", "\"not_allowed\"")]
#[case("#{ dry_run: () }", "\"invalid_argument\"")]
#[case("#{ dry_run: \"true\" }", "\"not_allowed\"")]
#[case("#{ dry_run: 1 }", "\"not_allowed\"")]
fn a_dry_run_needs_no_capability(#[case] options: &str, #[case] expected: &str) {
    let call = format!("caught = etcd.test_guarded({options}).number");
    assert_eq!(script_value(&catch_script(&call, "error.code")), expected);
}

#[rstest]
#[case("caught = etcd.test_guarded().number", "0")]
#[case("run([\"/absent\"], #{ dry_run: false })", "\"command_failed\"")]
#[case("run([\"true\"]).status", "\"missing_dry_run\"")]
#[case("options(#{}); caught = etcd.test_guarded().number", "0")]
#[case("caught = etcd.test_echo(\"a\").text", "\"a\"")]
#[case("let given = options(#{ dry_run: false }); caught = etcd.test_guarded(given).number", "0")]
#[case("if args[0] == \"--dry-run\" { caught = etcd.test_guarded().number }", "0")]
#[case("options(#{ dry_run: false }); caught = etcd.test_guarded(#{ dry_run: () }).number", "\"invalid_argument\"")]
#[case("options(#{ dry_run: false }); caught = etcd.test_guarded(#{ dry_run: false }).number", "1")]
fn every_script_has_a_dry_run(#[case] call: &str, #[case] expected: &str) {
    let script = catch_script(call, "error.code");
    let done = run_on_deep_stack(move || {
        let args = vec!["--dry-run".to_owned()];
        let setup = SessionSetup {
            args,
            ..setup(GrantedCapabilities::read_only_and(&[Capability::Maintain, Capability::Exec]), Arc::default())
        };
        super::test_interpreter(setup, |_| {}).run("test", &script).map(|value| format!("{value:?}"))
    });
    assert_eq!(done.unwrap().unwrap(), expected);
}

/// Defines another cluster.
const OTHER: &str = "let etcd = connect(#{ endpoints: [\"other:1\"] });";

#[rstest]
#[case("fn f() { etcd.to_string() }", "f()", "\"ambiguous_cluster\"")]
#[case("fn f() { [1].map(|x| etcd.to_string()) }", "f()", "\"ambiguous_cluster\"")]
#[case("fn f(etcd) { etcd.to_string() }", "f(etcd)", "\"cluster at http://other:1\"")]
#[case("", "[1].map(|x| etcd.to_string())[0]", "\"cluster at http://other:1\"")]
fn functions_refuse_an_ambiguous_cluster(#[case] function: &str, #[case] call: &str, #[case] expected: &str) {
    let script = format!("{function} {OTHER} {}", catch_script(&format!("caught = {call}"), "error.code"));
    assert_eq!(script_value(&script), expected);
    let alone = catch_script("caught = f()", "error.code");
    let script = format!("fn f() {{ etcd.to_string() }} {{ {OTHER} }} {alone}");
    assert_eq!(script_value(&script), "\"cluster at http://127.0.0.1:2379\"", "a variable exists only in its block");
}

#[test]
fn shell_functions_use_the_cluster_in_the_prompt() {
    let seen = run_on_deep_stack(|| {
        let (interpreter, _) = interpreter(GrantedCapabilities::all());
        let mut scope = Scope::new();
        let lines = [
            "fn f() { etcd.to_string() } f()",
            "let etcd = connect(#{ endpoints: [\"a:1\"] }); 1",
            "fn f() { etcd.to_string() } f()",
            "fn f() { etcd.to_string() } etcd = connect(#{ endpoints: [\"b:1\"] }); \
             let code = (); try { f() } catch (error) { code = error.code } code",
            "fn f() { etcd.to_string() } f()",
            "const etcd = open_db(\"/c.db\"); 1",
            "fn f() { etcd.to_string() } f()",
            "let etcd = 5; etcd",
        ];
        lines.map(|line| {
            let script = interpreter.compile("test", line).unwrap();
            let value = interpreter.evaluate(&mut scope, &script).unwrap();
            let prompt = interpreter.refresh_etcd(&scope);
            let name = prompt.read_lock::<Cluster>().map(|cluster| cluster.short_name().unwrap());
            format!("{value} {}", name.unwrap_or_default())
        })
    });
    let expected = [
        "cluster at http://127.0.0.1:2379 127.0.0.1:2379",
        "1 a:1",
        "cluster at http://a:1 a:1",
        "ambiguous_cluster b:1",
        "cluster at http://b:1 b:1",
        "1 c.db",
        "file /c.db c.db",
        "5 ",
    ];
    assert_eq!(seen.unwrap(), expected);
}

#[rstest]
#[case("etcd", &[("timeout", "9s")], "http://start:1")]
#[case("etcd", &[("endpoints", "b:1")], "http://b:1")]
#[case("connect(#{ endpoints: [\"a:1\"] })", &[], "http://a:1")]
#[case("connect(#{ endpoints: [\"a:1\"] })", &[("timeout", "9s")], "http://a:1")]
#[case("connect(#{ endpoints: [\"a:1\"], cacert: \"/ca\" })", &[("endpoints", "b:1")], "https://b:1")]
#[case("open_db(\"/c.db\")", &[("endpoints", "b:1")], "http://b:1")]
#[case("open_db(\"/c.db\")", &[("skip_hash_check", "true")], "/c.db")]
#[case("connect(#{ endpoints: [\"a:1\"] })", &[("db", "/c.db")], "/c.db")]
fn options_of_a_command_keep_its_cluster(
    #[case] cluster: &str,
    #[case] options: &[(&'static str, &str)],
    #[case] expected: &str,
) {
    let value = |text: &str| if text == "true" { Value::Bool(true) } else { Value::from(text) };
    let options = options.iter().map(|(name, text)| (*name, value(text))).collect();
    let script = cluster.to_owned();
    let source = run_on_deep_stack(move || {
        let flags = [("endpoints", Value::from("start:1"))].into_iter().collect();
        let setup = SessionSetup { flags, ..setup(GrantedCapabilities::all(), Arc::default()) };
        let interpreter = Interpreter::new(ScriptSession::new(setup, Arc::new(InterruptState::default())));
        let cluster = interpreter.run("test", &script).unwrap().cast::<Cluster>();
        cluster.resolve_with_options(options).unwrap()
    });
    let found = match source.unwrap() {
        DataSource::Cluster(profile) => profile.endpoints.iter().map(ToString::to_string).collect(),
        DataSource::File(file) => file.path.display().to_string(),
        DataSource::Recording(path) => path.display().to_string(),
        DataSource::Clusters(selected) => selected.iter().map(|one| one.name.as_str()).collect(),
    };
    assert_eq!(found, expected);
}

#[rstest]
#[case("let row = #{ name: 1, path: 2 }; row.nmae", "help: did you mean name?")]
#[case("let row = #{ name: 1, path: 2 }; row.size", "name, path")]
#[case("let f = |row| row.verdct; f.call(#{ a: 1 }); etcd.health()", "help: did you mean verdict?")]
fn a_missing_field_suggests_existing_fields(#[case] script: &str, #[case] help: &str) {
    let shown = error_report(script);
    assert!(shown.contains(help), "{shown}");
}

#[test]
fn a_missing_field_is_not_suggested() {
    let shown = error_report("let f = |map| map.role; f.call(#{ a: 1 }); etcd.status()");
    assert!(shown.contains("there is no field named role") && !shown.contains("mean role?"), "{shown}");
}

/// Any other operation would change a cluster or a backup in the dry run of a script.
#[test]
fn only_operations_on_local_files_lack_a_dry_run() {
    let local =
        ["report", "record", "snapshot save", "snapshot restore", "snapshot drill", "backup extract", "disk test"];
    for entry in etcdsh_core::catalogue::CATALOGUE.iter().filter(|entry| entry.spec.capability != Capability::Read) {
        let name = entry.spec.name;
        assert!(entry.has_dry_run() || local.contains(&name) || name.starts_with("sandbox "), "{name}");
    }
}
