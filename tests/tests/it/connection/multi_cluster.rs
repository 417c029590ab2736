//! `--profiles` and `--label`: one call on many clusters, in all front ends.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant};

use etcdsh_core::profile::Profile;
use etcdsh_tests::failures::file_names;
use etcdsh_tests::ports::StubServer;
use etcdsh_tests::{
    ProgramOutput, TestCluster, TestHome, UnresponsiveServer, find_program, is_full_run, wait_until_within, with_tls,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::TcpSocket;

fn describe_endpoints(name: &str, endpoints: &[String]) -> String {
    format!("[profiles.{name}]\nendpoints = {endpoints:?}\n")
}

fn describe_profile(name: &str, Profile { endpoints, tls, .. }: &Profile) -> String {
    let files = [("cacert", &tls.cacert), ("cert", &tls.cert), ("key", &tls.key)];
    let files = files.map(|(setting, path)| format!("{setting} = {:?}\n", path.as_ref().unwrap()));
    let profile = describe_endpoints(name, &endpoints.iter().map(ToString::to_string).collect::<Vec<_>>());
    etcdsh_tests::add_long_timeout(&profile) + &files.concat()
}

/// Returns a port that refuses connections, and that no other test can take.
fn reserve_dead_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = format!("http://{}", socket.local_addr().unwrap());
    (socket, endpoint)
}

fn run(home: &TestHome, line: &str) -> (i32, ProgramOutput) {
    run_words(home, &line.split(' ').collect::<Vec<_>>())
}

fn run_words(home: &TestHome, words: &[&str]) -> (i32, ProgramOutput) {
    // Variables of etcdctl must not lead a profile elsewhere.
    let mut command = home.etcdsh_command();
    let output = ProgramOutput::run(command.env("ETCDCTL_ENDPOINTS", "unix://missing.sock").args(words));
    (output.status.code().unwrap(), output)
}

fn parse_rows(output: &ProgramOutput) -> Vec<Value> {
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn list_states(rows: &[Value]) -> Value {
    let states: BTreeMap<_, _> =
        rows.iter().map(|row| (row["cluster"].as_str().unwrap(), &row["cluster_state"])).collect();
    json!(states)
}

#[test]
fn every_cluster_has_a_row_in_every_front_end() {
    let (home, one, three, (_port, dead)) = (
        TestHome::new(),
        TestCluster::start("3.6", with_tls(1)),
        TestCluster::start("3.6", with_tls(3)),
        reserve_dead_port(),
    );
    let prod = "labels = { env = \"prod\" }\n";
    let config = [
        describe_profile("prod-1", &one.profile()) + prod,
        describe_endpoints("prod-2", std::slice::from_ref(&dead)) + prod,
        describe_profile("prod-3", &three.profile()) + prod,
        describe_endpoints("prod-4", std::slice::from_ref(&dead)) + "timeout = \"soon\"\n" + prod,
        describe_endpoints("prod-5", std::slice::from_ref(&dead)) + prod,
        describe_profile("twin", &one.profile()) + "labels = { env = \"test\" }\n",
    ];
    home.write_file("config/etcdsh/config.toml", &config.concat());
    let mut states = json!({
        "prod-1": "fine", "prod-2": "unreachable", "prod-3": "fine", "prod-4": "failed", "prod-5": "unreachable"
    });
    for command in ["health", "status", "quorum", "usage", "backup run backups"] {
        let (code, output) = run(&home, &format!("{command} --label env=prod -o json"));
        assert_eq!((code, list_states(&parse_rows(&output))), (1, states.clone()), "{command}: {output:?}");
    }
    check_backups(&home);
    check_defrag(&home);
    check_monitoring(&home);
    let script = "connect(#{ profiles: \"prod-*\" }).quorum().filter(|row| row.voters == 3).map(|row| row.cluster)";
    assert_eq!(run_words(&home, &["eval", "-o", "json", script]).1.parse_json(), json!(["prod-3"]));
    let script = "etcd quorum --profiles [prod-1 'prod-[2-5]'] | where cluster_state != fine | select cluster error_code | to json";
    let failures = [("prod-2", "unreachable"), ("prod-4", "invalid_config"), ("prod-5", "unreachable")];
    let failures = failures.map(|(cluster, code)| json!({ "cluster": cluster, "error_code": code }));
    assert_eq!(home.run_nu(script).parse_json(), json!(failures));
    for format in ["wide", "jsonl", "csv", "sheet", "yaml", "md", "raw --columns cluster"] {
        let (_, output) = run(&home, &format!("--profiles prod-* status -o {format}"));
        assert!((1..=5).all(|number| output.stdout.contains(&format!("prod-{number}"))), "{format}: {output:?}");
    }
    let (code, output) = run(&home, "health --profiles prod-1,prod-3 --quiet");
    assert_eq!((code, output.stdout.as_str(), output.stderr.as_str()), (0, "", ""));

    three.kill_and_wait_for_others("infra3");
    states["prod-3"] = "error".into();
    let (code, output) = run(&home, "health --profiles prod-*");
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!((code, lines[0]), (4, "5 clusters: 1 fine, 1 error, 2 unreachable, 1 failed"), "{output:?}");
    assert_eq!(lines.iter().filter(|line| line.contains("prod-2, prod-5")).count(), 1, "{output:?}");
    let (code, output) = run(&home, "doctor --profiles prod-* --sample 500ms -o json");
    let rows = parse_rows(&output);
    assert_eq!(
        (code, &list_states(&rows)["prod-2"], &list_states(&rows)["prod-3"]),
        (4, &states["prod-2"], &states["prod-3"])
    );
    let is_sick = |row: &&Value| row["cluster"] == "prod-3" && row["code"] == "member_unhealthy";
    let remedy = rows.iter().find(is_sick).unwrap()["remedy"].as_str().unwrap();
    assert!(remedy.contains("--profile prod-3`"), "{remedy}");
    let (code, output) = run(&home, "cluster upgrade-check --profiles prod-3");
    assert!(code == 4 && output.stdout.contains("infra3"), "{output:?}");
}

/// Checks that each profile has its own directory, also if two have the same cluster ID.
fn check_backups(home: &TestHome) {
    let (code, output) = run(home, "backup run backups --profiles prod-1,twin --keep-last 1");
    assert!(code == 0 && output.stderr.contains("prod-1, twin have the same cluster ID"), "{output:?}");
    assert!(output.stderr.contains("warning: twin: "), "{output:?}");
    let mut directories = file_names(&home.path().join("backups"));
    directories.sort();
    assert_eq!(directories, ["prod-1", "prod-3", "twin"]);
    let rows = parse_rows(&run(home, "backup list backups --profiles prod-1,prod-3,twin --check -o json").1);
    let is_own =
        |row: &Value| row["path"].as_str().unwrap().contains(&format!("/{}/", row["cluster"].as_str().unwrap()));
    assert!(rows.len() == 3 && rows.iter().all(|row| is_own(row) && row["verified"] == true), "{rows:?}");

    // A script tries all clusters, and then fails.
    let script = r#"try { connect(#{ profiles: "prod-[1-3]" }).backup_run("more"); }
        catch (error) { print(error.message); print(error.report.map(|row| row.cluster_state)); }"#;
    let printed = run_words(home, &["eval", script]).1.stdout;
    assert!(printed.contains("prod-2: ") && printed.contains(r#"["fine", "unreachable", "fine"]"#), "{printed}");
    let error = home.catch_nu_error("etcd backup run more --profiles 'prod-[1-3]'");
    assert_eq!(error.details["inner"][0]["code"], "etcd::unreachable", "{error:?}");
    assert!(error.details["msg"].as_str().unwrap().contains("prod-2: "), "{error:?}");
}

/// Checks that monitoring systems learn of each cluster, and that `maintain` reports a problem once.
fn check_monitoring(home: &TestHome) {
    let (_, output) = run(home, "doctor --profiles prod-[124] --sample 500ms -o prometheus");
    for (cluster, success) in [("prod-1", 1), ("prod-2", 1), ("prod-4", 0)] {
        let line = format!("etcdsh_last_run_success{{cluster=\"{cluster}\",operation=\"doctor\"}} {success}\n");
        assert!(output.stdout.contains(&line), "{line}{output:?}");
    }
    let (code, output) = run(home, "health --profiles prod-[12] -o nagios");
    assert!(code == 2 && output.stdout.contains("1 of 2 clusters are fine; prod-2: "), "{output:?}");
    let (code, output) = run(home, "maintain --profiles prod-[25] --backups backups --quiet");
    assert!(code == 4 && output.stdout.starts_with("2 clusters: 2 unreachable\n"), "{output:?}");
    assert!(output.stdout.contains("backup_failed (new)"), "{output:?}");
    let (code, output) = run(home, "maintain --profiles prod-[25] --backups backups --quiet");
    assert_eq!((code, output.stdout.as_str()), (4, ""));
}

/// Checks that `defrag` ends at the first failure, and that a script needs its capability.
fn check_defrag(home: &TestHome) {
    let count_runs = || parse_rows(&run(home, "change list -o json").1).len();
    let (code, output) = run(home, "defrag --profiles prod-[1-3] --dry-run -o json");
    let expected = json!({ "prod-1": "fine", "prod-2": "unreachable", "prod-3": "fine" });
    assert_eq!((code, list_states(&parse_rows(&output)), count_runs()), (1, expected, 0));
    let (code, output) = run(home, "defrag --profiles prod-[1-3] --members infra1 -o json");
    let expected = json!({ "prod-1": "fine", "prod-2": "unreachable", "prod-3": "skipped" });
    assert_eq!((code, list_states(&parse_rows(&output)), count_runs()), (1, expected, 1));
    assert!(
        output.stdout.contains("Defragmented infra1 on prod-1") && output.stderr.contains("cluster prod-2"),
        "{output:?}"
    );
    let script = "try { etcd.defrag(); } catch (e) { print(e.code); }";
    home.write_file("defrag.rhai", script);
    assert_eq!(run(home, "run --profiles prod-[2-3] defrag.rhai").1.stdout, "not_allowed\n");
    assert_eq!(run(home, "run --profiles prod-[2-3] --allow maintain defrag.rhai").1.stdout, "unreachable\n");
    assert_eq!(count_runs(), 1);
}

#[test]
fn wrong_selections_are_refused_before_any_connection() {
    let home = TestHome::new();
    let server = StubServer::start_unresponsive();
    let endpoint = [format!("http://127.0.0.1:{}", server.port)];
    home.write_file(
        "config/etcdsh/config.toml",
        &(describe_endpoints("prod", &endpoint) + "labels = { env = \"prod\" }"),
    );
    home.write_file("three.json", include_str!("../../../replay/three.json"));
    for (line, expected) in [
        ("health --profiles prod,stage-*", "\"stage-*\", which matches no profile"),
        ("health --profiles prd", "did you mean prod?"),
        ("health --profiles prod[", "invalid pattern"),
        ("defrag --profiles=", "is empty"),
        ("health --label env=test", "the defined labels are env=prod"),
        ("health --label prod", "NAME=VALUE"),
        ("health --profiles all --profile prod", "cannot be combined"),
        ("usage --profiles all --db a.db", "cannot be combined"),
        ("health --profiles all --replay three.json", "cannot be combined"),
        ("health --profiles all --timeout soon", "timeout"),
        ("doctor --profiles all --sample 1ms", "sample"),
        ("health --profile prod --columns cluster", "--profiles"),
        ("member remove infra1 --profiles all", "only these commands support multiple clusters: status, health"),
        ("maintain --profiles all --install --cronjob", "one cluster at a time"),
        ("--label env=prod sandbox list", "works on one cluster at a time"),
    ] {
        let (code, output) = run(&home, line);
        assert!(code == 2 && output.stderr.contains(expected), "{line}: {output:?}");
    }
    for (flags, script, expected) in [
        (&[][..], "connect(#{ profiles: \"all\" }).compact(#{ keep: 1 })", "works on one cluster at a time"),
        (&[], "etcd.health(#{ profiles: \"all\" })", "connect(#{ profiles:"),
        (&[], "connect(#{ profiles: [] }).defrag()", "profiles is empty"),
        (&["--replay", "three.json"], "connect(#{ label: \"env=prod\" }).health()", "not_recorded"),
    ] {
        let (code, output) = run_words(&home, &[&["eval", script], flags].concat());
        assert!(code != 0 && output.stderr.contains(expected), "{script}: {output:?}");
    }
    assert_eq!(server.accepted_count(), 0);
}

#[test]
fn ctrl_c_ends_the_calls_on_all_clusters() {
    for command in [&["health"][..], &["backup", "run", "backups"], &["defrag"]] {
        let home = TestHome::new();
        let server = UnresponsiveServer::new();
        let describe = |name| describe_endpoints(name, std::slice::from_ref(&server.endpoint));
        home.write_file("config/etcdsh/config.toml", &["a", "b"].map(describe).concat());
        let mut program = home.etcdsh_command();
        program.args(command).args(["--profiles", "all", "--timeout", "10min", "--connect-timeout", "10min"]);
        let child = program.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        server.wait_for_client();
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        let output = ProgramOutput::wait_with_timeout(child, Duration::from_secs(30));
        assert_eq!(output.status.code(), Some(130), "{command:?}: {output:?}");
    }
}

/// Runs a command with 1,024 open files at most. Returns its rows, its duration, and its largest memory in bytes.
#[cfg(target_os = "linux")]
fn measure_command(home: &TestHome, line: &str) -> (Vec<Value>, Duration, u64) {
    let script = format!("ulimit -n 1024 && exec \"$0\" {line} --profiles all -o json > rows.json 2> errors.txt");
    let start = Instant::now();
    let mut memory = 0;
    let mut code = 0;
    let mut child = home.command("sh".into()).args(["-c", &script]).arg(find_program("etcdsh")).spawn().unwrap();
    wait_until_within(Duration::from_secs(120), "the command has ended", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let read = |name: &str| {
            let kilobytes =
                status.lines().find_map(|line| line.strip_prefix(name)?.trim_end_matches("kB").trim().parse().ok());
            kilobytes.unwrap_or(0_u64) * 1024
        };
        (memory, code) = (read("VmHWM:").max(memory), read("RssFile:").max(code));
        child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    // The code of an unoptimized build alone takes over 50 MB. That of a release build counts.
    let memory = if cfg!(debug_assertions) { memory - code } else { memory };
    let took = start.elapsed();
    let read = |name| std::fs::read_to_string(home.path().join(name)).unwrap();
    (serde_json::from_str(&read("rows.json")).unwrap_or_else(|_| panic!("{}", read("errors.txt"))), took, memory)
}

/// With `--full`, the 20 clusters that answer are different ones, and more commands are measured.
#[test]
#[cfg(target_os = "linux")]
fn hundred_profiles_take_ten_seconds_and_100_mb_by_the_clock() {
    let home = TestHome::new();
    let frozen = TestCluster::start("3.6", with_tls(3));
    let mut live = vec![TestCluster::start("3.6", with_tls(3))];
    live.extend((1..if is_full_run() { 20 } else { 1 }).map(|_| TestCluster::start("3.6", with_tls(1))));
    let dead: Vec<_> = (0..3).map(|_| reserve_dead_port()).collect();
    let unresponsive: Vec<_> = (0..12).map(|_| StubServer::start_unresponsive()).collect();
    let unresponsive: Vec<_> = unresponsive.iter().map(|server| format!("http://127.0.0.1:{}", server.port)).collect();
    let describe = |number: usize| match number % 5 {
        0 => describe_profile(&format!("live-{number}"), &live[number / 5 % live.len()].profile()),
        1 => describe_endpoints(&format!("dead-{number}"), &dead.iter().map(|it| it.1.clone()).collect::<Vec<_>>()),
        // The slowest kind: the members that an earlier run recorded are tried too.
        2 => describe_profile(&format!("frozen-{number}"), &frozen.profile_of_members(&["infra1"])),
        _ => describe_endpoints(&format!("silent-{number}"), &unresponsive[number % 10..][..3]),
    };
    home.write_file("config/etcdsh/config.toml", &(0..100).map(describe).collect::<String>());
    assert_eq!(run(&home, "health --profile frozen-2").0, 0);
    ["infra1", "infra2", "infra3"].iter().for_each(|member| frozen.pause(member));
    let more = ["status", "quorum", "usage", "cluster upgrade-check", "backup run backups"];
    for line in ["health", "doctor"].iter().chain(more.iter().filter(|_| is_full_run())) {
        let (rows, took, memory) = measure_command(&home, line);
        eprintln!("{line} on 100 profiles: {took:.1?}, {} MB", memory / 1_000_000);
        let states = list_states(&rows);
        assert_eq!(states.as_object().unwrap().len(), 100);
        for (name, state) in states.as_object().unwrap() {
            let expected = if name.starts_with("live") { &["fine", "warning"][..] } else { &["unreachable"] };
            let own: Vec<_> = rows.iter().filter(|row| row["cluster"] == **name).collect();
            assert!(expected.contains(&state.as_str().unwrap()), "{line}: {own:?}");
        }
        assert!(
            took < Duration::from_secs(10) && (1..100_000_000).contains(&memory),
            "{line}: {took:?}, {memory} bytes"
        );
    }
}
