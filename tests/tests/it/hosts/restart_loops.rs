//! Members in a plain restart loop, which has no count of restarts and no pause between them.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{get_column, get_row, run_command, wait_until, without_tls};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};

const MEMBER: &str = "infra3";
/// Runs its arguments again and again, until it is stopped or deleted.
const LOOP: &str = r#"#!/bin/sh
trap 'kill $child; wait; exit' TERM
while [ -f "$0" ]; do
    (set -a; . "$(dirname "$0")/fault.env"; exec "$@") &
    child=$!
    wait $child
done
"#;

/// A cluster in which one member runs in that loop.
struct LoopedCluster(HostedCluster);

impl LoopedCluster {
    fn start() -> Self {
        let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Script);
        fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
        fleet.stop_by_hand(MEMBER);

        let script = fleet.script(MEMBER);
        let supervisor = script.with_file_name("etcd-loop");
        let text = std::fs::read_to_string(&script).unwrap();
        let launch = text.lines().find(|line| line.ends_with('&')).unwrap();
        write_program(&supervisor, LOOP);
        write_program(&script, &text.replace(launch, &format!("'{}' {launch}", supervisor.display())));

        let looped = LoopedCluster(fleet);
        looped.set_fault("");
        looped.0.start_by_hand(MEMBER);
        looped.0.wait_until_healthy();
        looped
    }

    /// Sets further variables for the next starts.
    fn set_fault(&self, variables: &str) {
        std::fs::write(self.0.script(MEMBER).with_file_name("fault.env"), variables).unwrap();
    }

    fn count_in_log(&self, text: &str) -> usize {
        std::fs::read_to_string(self.0.log_file(MEMBER)).unwrap().matches(text).count()
    }

    /// Starts the stopped member, and waits until its log has a text this many more times.
    fn start_until_logged(&self, text: &str, times: usize) {
        let wanted = self.count_in_log(text) + times;
        self.0.start_by_hand(MEMBER);
        wait_until(text, || if self.count_in_log(text) >= wanted { Ok(()) } else { Err(String::new()) });
    }

    /// Gives the member an old copy of its data. Only a leader that knows its later entries makes it panic.
    fn roll_back(&self) {
        let fleet = &self.0;
        let data = fleet.data_dir(MEMBER).join("member");
        let old = fleet.cluster.home().join("old");

        fleet.stop_by_hand(MEMBER);
        run_command(Command::new("cp").args(["-a", "--"]).args([&data, &old]), "").unwrap();
        fleet.start_by_hand(MEMBER);
        fleet.wait_until_healthy();

        fleet.call("leader move", json!({ "member": "infra1" })).unwrap();
        fleet.cluster.run_etcdctl(&["put", "newer", "than the copy"]);
        fleet.cluster.run_etcdctl_on(MEMBER, &["get", "newer"]);
        fleet.stop_by_hand(MEMBER);

        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&old, &data).unwrap();
        self.start_until_logged("panic: tocommit(", 2);
    }

    fn check_one_recovery_repairs(&self) {
        let fleet = &self.0;
        self.roll_back();
        let old = fleet.member_ids();

        let health = fleet.call("health", json!({})).unwrap();
        assert_eq!(get_row(&health, MEMBER)["state"], "stale_data", "{health:#}");

        let report = fleet.call("cluster recover", json!({})).unwrap();
        assert!(report["ok"] == true && get_column(&report["steps"], "step")[0] == "fence_members", "{report:#}");
        assert_ne!(fleet.member_ids()[MEMBER], old[MEMBER]);
        assert_eq!(fleet.cluster.run_etcdctl_on(MEMBER, &["get", "kept", "--print-value-only"]), "before\n");
    }
}

/// A killed loop would leave its etcd behind.
impl Drop for LoopedCluster {
    fn drop(&mut self) {
        if self.0.process_id(MEMBER).is_some() {
            self.0.stop_by_hand(MEMBER);
        }
    }
}

/// Ends the busy loops, also after a failed assertion.
struct BusyFlag<'f>(&'f AtomicBool);

impl Drop for BusyFlag<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

#[test]
fn rolled_back_member_in_a_loop_is_replaced() {
    LoopedCluster::start().check_one_recovery_repairs();
}

#[test]
#[ignore = "slow"]
fn rolled_back_member_in_a_loop_is_replaced_ten_times_on_a_busy_host() {
    let looped = LoopedCluster::start();
    let is_busy = AtomicBool::new(true);

    std::thread::scope(|scope| {
        let _flag = BusyFlag(&is_busy);
        for _ in 0..2 {
            scope.spawn(|| {
                while is_busy.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }

        for _ in 0..10 {
            looped.check_one_recovery_repairs();
        }
    });
}

#[test]
#[ignore = "slow"]
fn loop_is_recognized_if_the_log_takes_longer_than_a_process_is_watched() {
    let looped = LoopedCluster::start();
    let fleet = &looped.0;
    looped.roll_back();

    let log = fleet.log_file(MEMBER).display().to_string();
    let slow_log = format!("log_command = \"sh -c 'sleep 12; tail -n 1000 \\\"$0\\\"' '{log}'\"");
    fleet.write_profile(|name| fleet.host_settings(name).replace(&format!("log = \"{log}\""), &slow_log));

    let report = fleet.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert_eq!(report["plan"][0]["step"], "fence_members", "{report:#}");
}

#[test]
#[ignore = "slow"]
fn member_in_a_loop_is_no_running_voter_until_it_is_repaired() {
    let looped = LoopedCluster::start();
    let fleet = &looped.0;
    fleet.member_names().for_each(|name| fleet.stop_by_hand(name));

    // No plan knows this cause.
    looped.set_fault("ETCD_AUTH_TOKEN=jwt,pub-key=/none,priv-key=/none,sign-method=RS256");
    looped.start_until_logged("starting an etcd server", 3);
    let health = fleet.call("health", json!({})).unwrap();
    let row = get_row(&health, MEMBER);
    let error = row["error"].as_str().unwrap();
    assert_ne!(row["state"], "waiting", "{row:#}");
    assert!(["keeps restarting", " times, last ", "auth"].iter().all(|part| error.contains(part)), "{error}");

    // The log still ends with those failures, because the member cannot serve alone.
    fleet.stop_by_hand(MEMBER);
    looped.set_fault("");
    looped.start_until_logged("serving peer traffic", 1);
    let health = fleet.call("health", json!({})).unwrap();
    let row = get_row(&health, MEMBER);
    assert!(row["state"] == "waiting" && !row["error"].to_string().contains("auth"), "{row:#}");

    let report = fleet.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == true && get_column(&report["steps"], "step") == ["start_with_data"], "{report:#}");
}
