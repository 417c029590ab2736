//! The plugin on each tested release of Nushell, and on a mock of a later one.

use std::io::{BufReader, Read, Write};
use std::process::{Child, ChildStdout, Stdio};

use etcdsh_tests::{ProgramOutput, TestCluster, find_program, list_nu_releases, with_tls};
use serde_json::{Value, json};

/// Each field checks one part of the protocol, and must be true.
const CONFORMANCE: &str = r#"
$env.ETCDSH_PROFILE = 'sandbox'
def code [action: closure] { try { do $action; '' } catch {|error| $error.debug } }
let range = 1..3; let path = $.a.b
0x[00 ff] | etcd put /binary | ignore
1..1500 | each {|n| {key: $'/many/($n)', value: x} } | etcd import | ignore
etcd snapshot save --profile sandbox piped.db | ignore
'from a file' | save --force value.txt
open value.txt | etcd put /text | ignore
{
    types: (etcd status | first | [$in.db_size $in.latency $in.name] | each { describe } | $in == [filesize duration string])
    binary: ((etcd get /binary).value == 0x[00 ff])
    partial: (code { do -c { ^sh -c 'echo part; exit 1' } | etcd put /text } | is-not-empty)
    discarded: (null | etcd defrag -n | get ok)
    file: ((etcd get /text).value == 'from a file')
    stream: (etcd keys -p /many/ | length | $in == 1500)
    row: ((etcd keys | where key in [/binary /text]) == (etcd keys -p /binary | append (etcd keys -p /text)))
    bytes: (open --raw piped.db | etcd get /text | $in == null)
    rows: (etcd keys -p /many/ | etcd delete --expect 1500 | get ok)
    members: (etcd member list | where name == infra2 | etcd defrag -n | get plan.target | str join | $in =~ '^infra2 [^i]*$')
    closure: ((etcd lock /lock {|held| ls | ignore; ($range | math sum) + ({a: {b: 1}} | get $path) }).result == 7)
    range: (code { 1..3 | etcd defrag -n } | str contains etcd::invalid_argument)
    error: (code { etcd member remove infra9 } | str contains etcd::member_not_found)
    null_profile: (code { etcd health --profile $env.UNSET? } | str contains etcd::invalid_argument)
    null_condition: (code { etcd put /text new --mod-revision $env.UNSET? } | str contains etcd::invalid_argument)
    null_target: (code { '/text' | etcd delete --prefix $env.UNSET? --dry-run } | str contains etcd::invalid_argument)
    null_members: (code { etcd defrag -n --members $env.UNSET? } | str contains etcd::invalid_argument)
    null_in_restore: (code { etcd restore cluster piped.db -n --profile $env.UNSET? } | str contains 'profile is null')
    block: ([$range $path] | etcd with { $in } | $in == [$range $path])
    password: (code { 'secret' | etcd user add alice } | str contains etcd::invalid_input)
    null_option: (etcd keys -p /text --limit $env.UNSET? | length | $in == 1)
    variable: (code { with-env {ETCDSH_PROFILE: {a: 1}} { etcd health } } | str contains etcd::invalid_config)
    config: (do { $env.config.plugins.etcd = {profiles: {own: {endpoints: ['127.0.0.1:1']}}}; code { etcd get a -P own } | str contains etcd::unreachable })
    environment: (do {
        $env.ENV_CONVERSIONS = {PARTS: {to_string: {|parts| $parts | str join + }}}; $env.PARTS = [a b]; $env.RANGE = 1..2; $env.LATE = 7
        $env.VISUAL = 'printf %s "$PARTS $LATE" >'; etcd put /edited old | ignore; etcd edit /edited | ignore
        (etcd get /edited).value == 'a+b 7'
    })
    parallel: ([/binary /text] | par-each {|key| (etcd get $key).key } | length | $in == 2)
} | to json --raw
"#;

#[test]
fn every_tested_release_runs_the_plugin_and_parses_the_scripts() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.write_file("empty.nu", "");
    let scripts =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts")).unwrap().map(|it| it.unwrap().path());
    let scripts: Vec<_> = scripts.filter(|path| path.extension().is_some_and(|end| end == "nu")).collect();
    assert!(!scripts.is_empty());
    // A follower needs no step that moves the leadership.
    cluster.call("leader move", json!({ "member": "infra1" })).unwrap();
    for (version, nu) in list_nu_releases() {
        let run = |script: &str| {
            let mut command = cluster.command(nu.clone());
            command.args(["--no-std-lib", "--config", "empty.nu", "--env-config", "empty.nu", "--plugin-config"]);
            let output = ProgramOutput::run(
                command.arg(cluster.path().join(format!("{version}.msgpackz"))).args(["-c", script]),
            );
            assert!(output.status.success(), "{version}: {script}: {output:?}");
            output
        };
        run(&format!("rm --force piped.db; plugin add {}", find_program("nu_plugin_etcd").display()));
        cluster.run_etcdctl(&["del", "/text"]);
        let checks = run(CONFORMANCE).parse_json();
        assert!(checks.as_object().unwrap().values().all(|passed| passed == true), "{version}: {checks:#}");
        for script in &scripts {
            assert_eq!(
                run(&format!("nu-check --debug {}", script.display())).stdout.trim(),
                "true",
                "{version}: {script:?}"
            );
        }
    }
}

/// The side of Nushell in the plugin protocol.
struct FutureNushell {
    plugin: Child,
    output: BufReader<ChildStdout>,
    calls: u64,
}

const SPAN: fn() -> Value = || json!({"start": 0, "end": 0});

fn text(value: &str) -> Value {
    json!({"String": {"val": value, "span": SPAN()}})
}

impl FutureNushell {
    fn start(cluster: &TestCluster, version: &str) -> Self {
        let mut command = cluster.command(find_program("nu_plugin_etcd"));
        let mut plugin =
            command.arg("--stdio").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut nushell = FutureNushell { output: BufReader::new(plugin.stdout.take().unwrap()), plugin, calls: 0 };
        nushell.output.read_exact(&mut [0; 8]).unwrap();
        nushell.send(&json!({"Hello": {"protocol": "nu-plugin", "version": version, "features": []}}));
        assert_eq!(nushell.receive()["Hello"]["version"], version);
        nushell
    }

    fn send(&mut self, message: &Value) {
        self.plugin.stdin.as_mut().unwrap().write_all(&rmp_serde::to_vec(message).unwrap()).unwrap();
    }

    fn receive(&mut self) -> Value {
        rmp_serde::from_read(&mut self.output).unwrap()
    }

    /// Sends a call and further messages, answers the plugin's requests, and returns its response.
    fn call(&mut self, cluster: &TestCluster, (call, more): (Value, &[Value]), profile: &Value) -> String {
        self.calls += 1;
        self.send(&json!({"Call": [self.calls, call]}));
        more.iter().for_each(|message| self.send(message));
        loop {
            let message = self.receive();
            if let Some(response) = message.get("CallResponse") {
                return response[1].to_string();
            }
            let Some(request) = message.get("EngineCall") else { continue };
            let value = match request["call"]["GetEnvVar"].as_str().or(request["call"].as_str()).unwrap() {
                "GetCurrentDir" => Some(text(cluster.path().to_str().unwrap())),
                "XDG_STATE_HOME" => Some(text(cluster.path().join("state").to_str().unwrap())),
                "ETCDSH_PROFILE" => Some(profile.clone()),
                _ => None,
            };
            let data = value.map_or(json!("Empty"), |value| json!({"Value": [value, null]}));
            self.send(&json!({"EngineCallResponse": [request["id"], {"PipelineData": data}]}));
        }
    }
}

#[test]
fn unknown_messages_fail_their_own_call_and_write_nothing() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let mut nushell = FutureNushell::start(&cluster, "0.900.0");
    let sandbox = text("sandbox");
    let put = json!({"Run": {"name": "etcd put", "call": {"head": SPAN(), "positional": [text("/k"), text("v")], "named": []}, "input": "Empty"}});
    let change = |edit: &dyn Fn(&mut Value)| {
        let mut call = put.clone();
        edit(&mut call["Run"]);
        call
    };
    let new_type = json!({"Quaternion": {"val": 1, "span": SPAN()}});
    let stream = json!({"ListStream": {"id": 7, "span": SPAN(), "metadata": null}});
    let row = json!({"Record": {"val": {"key": text("/k"), "value": text("v")}, "span": SPAN()}});
    let rows = [json!({"Data": [7, {"List": row}]}), json!({"Data": [7, {"List": new_type}]}), json!({"End": 7})];
    let import = change(&|run| {
        (run["name"], run["input"], run["call"]["positional"]) = (json!("etcd import"), stream.clone(), json!([]))
    });
    let cases: [(Value, &[Value], &Value); 6] = [
        (change(&|run| run["call"]["switches"] = json!(["dry-run"])), &[], &sandbox),
        (change(&|run| run["call"]["positional"][1] = new_type.clone()), &[], &sandbox),
        (json!({"Rehearse": put["Run"]}), &[json!({"Weather": 1})], &sandbox),
        (put.clone(), &[], &new_type),
        (import, &rows, &sandbox),
        (change(&|run| (run["input"], run["mode"]) = (stream.clone(), json!("dry"))), &rows, &sandbox),
    ];
    for (call, more, profile) in cases {
        let response = nushell.call(&cluster, (call.clone(), more), profile);
        assert!(response.starts_with("{\"Error\"") && response.contains("0.900.0"), "{call}: {response}");
        assert_eq!(cluster.run_etcdctl(&["get", "/k"]).trim(), "", "{call}");
    }
    for _ in 0..2 {
        let response = nushell.call(&cluster, (put.clone(), &[]), &sandbox);
        assert!(response.contains("1 key written"), "{response}");
    }
    nushell.send(&json!("Goodbye"));
    let errors = String::from_utf8(nushell.plugin.wait_with_output().unwrap().stderr).unwrap();
    assert_eq!((errors.matches("was not tested").count(), errors.matches("Weather").count()), (1, 1), "{errors}");

    let mut old = FutureNushell::start(&cluster, "0.100.0");
    assert!(old.call(&cluster, (put, &[]), &sandbox).contains("needs Nushell 0.101"));
    old.plugin.wait().unwrap();
}
