//! `doctor --log` on what real members have logged.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use etcdsh_tests::{
    ETCD_VERSIONS, ProgramOutput, TestCluster, TestHome, get_column, run_on_versions, wait_until, without_tls,
};
use serde_json::{Value as Json, json};

const MEMBERS: [&str; 3] = ["infra1", "infra2", "infra3"];
/// The findings that a busy test host causes.
const LOAD_CODES: [&str; 6] =
    ["disk_stalled", "heartbeats_late", "applies_slow", "proposals_failing", "clock_off", "leader_unstable"];

fn list_logs(cluster: &TestCluster) -> Vec<PathBuf> {
    MEMBERS.iter().map(|name| cluster.member(name).log_path()).collect()
}

#[test]
#[ignore = "slow"]
fn restarts_and_a_replacement_give_no_warning() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        cluster.call("rolling-restart", json!({ "settle": "0s" })).unwrap();
        cluster.call("member replace", json!({ "member": "infra2", "allow": ["member_healthy"] })).unwrap();

        // A member can serve before it has logged the connection to each of its peers.
        wait_until("the logs give no warning", || {
            let rows = cluster.call("doctor", json!({ "log": list_logs(&cluster), "ignore": LOAD_CODES })).unwrap();
            let is_harmless = |row: &Json| row["severity"] == "info" && row["code"] != "not_checked";
            if rows.as_array().unwrap().iter().all(is_harmless) { Ok(()) } else { Err(format!("{rows:#}")) }
        });
    });
}

#[test]
fn exit_of_one_member_comes_before_what_the_others_log_about_it() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.call("sandbox break", json!({ "member": "infra2", "how": "stale-data" })).unwrap();

    let rows = wait_until("the others have lost their peer", || {
        let rows = cluster.call("doctor", json!({ "log": list_logs(&cluster) })).unwrap();
        let has_peer = rows.as_array().unwrap().iter().any(|row| row["code"] == "peer_link_down");
        if has_peer { Ok(rows) } else { Err(format!("{rows:#}")) }
    });

    let evidence = &rows[0]["evidence"];
    assert_eq!([&rows[0]["severity"], &rows[0]["code"]], ["error", "member_unhealthy"]);
    assert!(evidence["file"].as_str().unwrap().contains("infra2") && evidence["time"].is_string(), "{rows:#}");
    assert!(evidence["quote"].as_str().unwrap().contains("tocommit("), "{rows:#}");
}

#[test]
fn gzip_standard_input_and_a_bare_panic_need_no_profile() {
    let home = TestHome::new();
    home.write_file("panic.log", "a remark\npanic: invalid freelist page: 3\n\ngoroutine 1 [running]:\nmain.main()\n");
    home.write_file(
        "slow.log",
        &"2026-01-02 03:04:05.0 W | wal: sync duration of 2s, expected less than 1s\n".repeat(2),
    );
    assert!(Command::new("gzip").arg(home.path().join("panic.log")).status().unwrap().success());

    let run = |line: &str| {
        let input = File::open(home.path().join("panic.log.gz")).unwrap();
        let mut command = home.etcdsh_command();
        ProgramOutput::run(command.current_dir(home.path()).args(line.split(' ')).stdin(input))
    };

    let output = run("doctor -o json --log slow.log -");
    let rows: Json = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(output.status.code(), Some(4));
    assert_eq!(get_column(&rows, "code"), ["member_unhealthy", "disk_stalled", "not_checked"]);
    assert_eq!([&rows[0]["evidence"]["line"], &rows[2]["evidence"]["count"]], [2, 1]);

    assert_eq!(run("doctor --log slow.log").status.code(), Some(3));
    home.write_file("empty.log", "");
    assert_eq!(run("doctor --log empty.log").status.code(), Some(2));
    assert_eq!(run("doctor --log - -").status.code(), Some(2));
    assert!(run("top requests --log -").stdout.contains("doctor --log"));

    let script = format!("etcd doctor --log {:?} | get 0.evidence.count", home.path().join("slow.log"));
    assert_eq!(home.run_nu(&script).stdout.trim(), "2");
}
