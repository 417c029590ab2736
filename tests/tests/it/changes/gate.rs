//! What all commands share that stop and start members: the wait after a start, and the lock of a restore.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{CrashOutcome, TestCluster, find_free_port, without_tls};
use rstest::rstest;
use serde_json::json;

use super::hooks::run_shell;

const RESTORE: &str = "restore cluster saved.db --allow cluster_serves";

fn start_with_snapshot(options: SandboxOptions) -> TestCluster {
    let cluster = TestCluster::start("3.6", options);
    cluster.run_etcdctl(&["put", "kept", "1"]);
    cluster.call("snapshot save", json!({ "path": cluster.home().join("saved.db") })).unwrap();
    cluster
}

/// Writes the profile `looping`, whose supervisor keeps restarting an etcd that no client reaches.
fn write_looping_profile(cluster: &TestCluster) {
    let member = cluster.observe().unwrap().members.remove(0).member;
    let peer_url = &member.peer_urls[0];
    let client_url = &member.client_urls[0];
    let other_url = format!("http://127.0.0.1:{}", find_free_port());
    let etcd = cluster.tools.program("etcd").display().to_string();
    let data_dir = cluster.member("infra1").data_dir().display().to_string();
    let home = cluster.home().display();

    cluster.write_file(
        "supervisor",
        &format!(
            "cd {home}; touch running
             while [ -e running ]; do
                 {etcd} --name infra1 --data-dir {data_dir} --listen-peer-urls {peer_url} \
                     --listen-client-urls {other_url} --advertise-client-urls {client_url} &
                 sleep 4; kill -KILL $!; wait
             done >/dev/null 2>&1 &"
        ),
    );
    cluster.write_config(&format!(
        "[profiles.looping]
         endpoints = ['{client_url}']
         [profiles.looping.hosts]
         driver = 'command'
         start = 'sh {home}/supervisor'
         stop = 'rm -f {home}/running'
         state = 'test -e {home}/running'
         members.infra1.data_dir = '{data_dir}'"
    ));
}

#[rstest]
#[case::start("member start infra1")]
#[case::rolling_restart("rolling-restart")]
#[case::recovery("cluster recover")]
#[case::restore(RESTORE)]
fn start_notices_a_crash_loop(#[case] command: &str) {
    let cluster = start_with_snapshot(without_tls(1));
    write_looping_profile(&cluster);
    cluster.kill(&["infra1"]);

    // The test would hang if only the time limit ended the wait.
    let output = run_shell(&cluster, &format!("$E {command} --profile looping --wait 1hr"));
    assert!(!output.status.success(), "{output:?}");

    // A recovery goes on after the failed start, so only its journal has the code.
    let found = run_shell(&cluster, "rm -f running; grep -r --include='*.jsonl' member_ended .");
    assert!(found.status.success(), "{output:?}");
}

#[test]
fn start_notices_a_rejected_login() {
    let cluster = start_with_snapshot(SandboxOptions { auth: true, ..without_tls(1) });

    for command in ["member start infra1", "rolling-restart", "cluster recover", RESTORE] {
        cluster.kill(&["infra1"]);
        let output = run_shell(&cluster, &format!("$E {command} --user root:wrong --wait 1hr"));

        assert!(output.stderr.contains("unauthenticated"), "{command}: {output:?}");
        assert!(cluster.run_etcdctl(&["get", "kept"]).contains("kept"), "{command}");
    }
}

#[test]
fn restore_respects_shares_and_takes_the_lock() {
    let cluster = start_with_snapshot(without_tls(1));
    let count_later_keys = |script: &str| {
        cluster.run_etcdctl(&["put", "later", "1"]);
        let output = run_shell(&cluster, &format!("$E change lock work -- {script}"));
        (cluster.run_etcdctl(&["get", "later"]).matches("later").count(), output)
    };

    let outsider = format!("env -u ETCDSH_CHANGE_LOCK $E {RESTORE}");
    let (left, output) = count_later_keys(&format!("{outsider} --wait 2s"));
    assert!(left == 1 && output.stderr.contains("change_under_way"), "{output:?}");

    for script in [format!("{outsider},change_under_way"), format!("$E {RESTORE}")] {
        let (left, output) = count_later_keys(&script);
        assert!(left == 0 && output.status.success(), "{output:?}");
    }

    let args = json!({ "file": cluster.home().join("saved.db"), "allow": ["cluster_serves"] });
    let outcome = cluster.run_until_crash("sandbox", &["intent stop_members"], Some(1), "restore cluster", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);
    assert!(cluster.run_etcdctl(&["get", "etcdsh/change"]).contains("restore cluster"));
}

#[test]
#[ignore = "slow"]
fn recovery_does_not_wait_for_a_member_that_fails_beside_its_starts() {
    let cluster = TestCluster::start("3.6", without_tls(5));
    let followers = cluster.list_followers();
    cluster.kill(&[&followers[0], &followers[1]]);

    // The test would hang if only the time limit ended the wait.
    let args = json!({ "wait": "1hr" });
    let call = cluster.run_until_pause("sandbox", "intent start_with_data", "cluster recover", &args);
    cluster.kill(&[&followers[2]]);

    let result = call.finish();
    assert_eq!(result["report"]["after"]["healthy_voters"], 5, "{result:#}");
}
