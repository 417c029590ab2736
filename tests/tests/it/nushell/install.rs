//! Installation, version, help and log of the Nushell plugin.

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_tests::{ProgramOutput, TestHome, find_nu, find_program};
use serde_json::json;

#[test]
fn plugin_add_registers_the_commands() {
    let home = TestHome::new();
    home.write_file("empty.nu", "");
    let run = |script: &str| {
        let mut command = home.command(find_nu());
        command.args(["--no-std-lib", "--config", "empty.nu", "--env-config", "empty.nu", "--plugin-config"]);
        ProgramOutput::run(command.arg(home.path().join("plugins.msgpackz")).args(["--commands", script]))
    };
    let added = run(&format!("plugin add {}", find_program("nu_plugin_etcd").display()));
    assert!(added.status.success(), "{added:?}");
    let listed = run("plugin list | select name version commands | to json --raw").parse_json();
    assert_eq!((&listed[0]["name"], &listed[0]["version"]), (&json!("etcd"), &json!(env!("CARGO_PKG_VERSION"))));
    let commands = listed[0]["commands"].as_array().unwrap();
    assert!(commands.len() > CATALOGUE.len(), "{listed}");
    let used = run("etcd member | str contains 'etcd member add'");
    assert_eq!(used.stdout.trim(), "true", "{used:?}");
}

#[test]
fn version_option_prints_the_version_and_the_commit() {
    let has_commit = etcdsh_tests::pages::work_tree_root().join(".git").exists();
    let [cli, plugin] = ["etcdsh", "nu_plugin_etcd"].map(|name| {
        let output = ProgramOutput::run(TestHome::new().command(find_program(name)).arg("--version"));
        assert!(output.status.success(), "{output:?}");
        let start = format!("{name} {}", env!("CARGO_PKG_VERSION"));
        output.stdout.strip_prefix(start.as_str()).unwrap().to_owned()
    });
    assert_eq!(cli, plugin);
    assert!((cli.starts_with(" (") && cli.ends_with(")\n")) || (!has_commit && cli == "\n"), "{cli:?}");
}

#[test]
fn every_operation_is_a_command_in_category_etcd() {
    let script = "help commands | where category == etcd | get name | to json --raw";
    let listed = TestHome::new().run_nu(script).parse_json();
    for entry in CATALOGUE {
        let name = format!("etcd {}", entry.spec.name);
        assert!(listed.as_array().unwrap().contains(&json!(name)), "{name}");
    }
}

#[test]
fn every_example_is_valid_nushell() {
    let home = TestHome::new();
    let script = "help commands | where category == etcd | each {|command| scope commands | where name == $command.name \
                  | get 0.examples | get example } | flatten | to json --raw";
    let examples = home.run_nu(script).parse_json();
    let examples: Vec<_> = examples.as_array().unwrap().iter().map(|example| example.as_str().unwrap()).collect();
    assert!(examples.len() >= CATALOGUE.len(), "{examples:?}");
    // Nushell parses and checks a definition without running it.
    let definitions: Vec<_> =
        examples.iter().enumerate().map(|(number, example)| format!("def unused{number} [] {{ {example} }}")).collect();
    let output = home.run_nu(&definitions.join("\n"));
    assert!(output.status.success(), "{output:?}");
    assert!(!home.run_nu("def unused [] { etcd member add --no-such-flag }").status.success());
}

#[test]
fn stopped_plugin_starts_again() {
    let home = TestHome::new();
    let script = "etcd sandbox list; let first = plugin list | get 0.pid; plugin stop etcd; etcd sandbox list; \
                  let second = plugin list | get 0.pid; $first != null and $second != null and $first != $second";
    assert_eq!(home.run_nu(script).stdout.trim(), "true");
}

#[test]
fn log_goes_to_the_log_file_only() {
    let home = TestHome::new();
    let log = home.path().join("log");
    let mut command =
        home.nu_command("nu_plugin_etcd", "try { etcd member list --endpoints 127.0.0.1:1 --user root:hunter2 }; 1");
    let output = ProgramOutput::run(command.env("ETCDSH_LOG", "trace").env("ETCDSH_LOG_FILE", &log));
    assert_eq!((output.stdout.trim(), output.stderr.as_str()), ("1", ""));
    let log = std::fs::read_to_string(log).unwrap();
    assert!(!log.is_empty() && !log.contains("hunter2"), "{log}");
}

#[test]
fn invalid_log_level_is_only_a_warning() {
    let home = TestHome::new();
    let output = ProgramOutput::run(
        home.nu_command("nu_plugin_etcd", "etcd sandbox list | to json --raw").env("ETCDSH_LOG", "loud"),
    );
    assert_eq!(output.parse_json(), json!([]));
    assert!(output.stderr.contains("ETCDSH_LOG"), "{}", output.stderr);
}
