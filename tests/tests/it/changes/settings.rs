//! `setting set` and `setting unset` on sandboxes.

use etcdsh_tests::load::SteadyClient;
use etcdsh_tests::{CrashOutcome, ProgramOutput, TestCluster, get_column, wait_until, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::crash_points::procedures::{list_quotas, process_ids};
use super::space::{fill_database, start_with_quota};

const MEMBERS: [&str; 3] = ["infra1", "infra2", "infra3"];
const GIB: i64 = 1 << 30;
/// Only etcd can tell that it does not start with this value.
const REJECTED: &str = "log-outputs=/missing/dir/etcd.log";

fn call(cluster: &TestCluster, name: &str, args: Json) -> Json {
    cluster.call(name, args).unwrap_or_else(|error| panic!("{name}: {error:?} {:?}", error.partial_report()))
}

fn to_args(setting: &str) -> Json {
    json!({ "settings": [setting], "settle": "0s" })
}

/// Lists the arguments with which a member runs.
fn read_command_line(cluster: &TestCluster, name: &str) -> Vec<String> {
    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", process_ids(cluster)[name])).unwrap();
    line.split('\0').map(str::to_owned).collect()
}

fn count_members_with(cluster: &TestCluster, prefix: &str) -> usize {
    let has_flag = |name: &&str| read_command_line(cluster, name).iter().any(|word| word.starts_with(prefix));
    MEMBERS.into_iter().filter(has_flag).count()
}

/// Adds a flag for the next start of some members, as an operator does by hand.
fn add_flag_by_hand(cluster: &TestCluster, names: &[&str], flag: &str) {
    let directory = cluster.sandbox.directory();
    let state: Json = serde_json::from_slice(&std::fs::read(directory.join("state.json")).unwrap()).unwrap();
    let shared: Vec<_> = state["flags"].as_array().unwrap().iter().map(|flag| flag.as_str().unwrap()).collect();

    for name in names {
        let path = directory.join(format!("{name}.flags"));
        let flags = std::fs::read_to_string(&path).unwrap_or_else(|_| shared.join("\n") + "\n");
        std::fs::write(path, format!("{flags}{flag}\n")).unwrap();
    }
}

fn check_no_write_lost(cluster: &TestCluster, mut client: SteadyClient) {
    client.wait_for_each_endpoint();
    client.stop();
    let stored = cluster.run_etcdctl(&["get", "--prefix", "/client/", "--keys-only"]);

    let acknowledged: Vec<_> = client.list_puts().into_iter().filter(|put| put.acknowledged_by.is_some()).collect();
    assert!(!acknowledged.is_empty());
    for put in acknowledged {
        assert!(stored.contains(&put.key), "{put:?} is lost");
    }
}

#[test]
fn settings_are_changed_once_and_restored_under_a_writing_client() {
    let cluster = TestCluster::start("3.5", without_tls(3));
    let client = SteadyClient::start(&cluster.profile());
    let settings = ["quota-backend-bytes=4GiB", "auto-compaction-retention=1d"];

    let mut command = cluster.etcdsh_command();
    command.args(["setting", "set"]).args(settings).args(["--dry-run", "--profile", "sandbox", "-o", "json"]);
    let dry = ProgramOutput::run(&mut command).parse_json();
    let diff = dry["diff"].as_str().unwrap();
    assert_eq!(diff.matches("+--quota-backend-bytes=4294967296").count(), 3, "{diff}");
    assert_eq!(count_members_with(&cluster, "--quota"), 0);

    let args = json!({ "settings": settings, "settle": "0s" });
    let report = call(&cluster, "setting set", args.clone());
    assert_eq!(list_quotas(&cluster), [4 * GIB; 3]);
    assert_eq!(count_members_with(&cluster, "--auto-compaction-retention=24h"), 3);
    assert_eq!(report["steps"][0]["result"]["unverified"], json!([]), "{report:#}");

    let processes = process_ids(&cluster);
    assert_eq!(call(&cluster, "setting set", args)["changed"], false);
    assert_eq!(process_ids(&cluster), processes);

    let undone = call(&cluster, "change undo", json!({ "id": report["change_id"] }));
    assert!(undone["summary"].as_str().unwrap().contains("compacted"), "{undone:#}");
    assert_eq!(list_quotas(&cluster), [2 * GIB; 3]);
    assert_eq!(count_members_with(&cluster, "--auto-compaction-retention"), 0);
    check_no_write_lost(&cluster, client);
}

#[rstest]
#[ignore = "slow"]
fn larger_quota_repairs_a_full_cluster(#[values("3.4", "3.7")] version: &str) {
    let cluster = start_with_quota(version, 3);
    fill_database(&cluster, |number| format!("live/{number}"));

    let mut too_small = to_args("quota-backend-bytes=8MiB");
    too_small["allow"] = json!(["setting_refused"]);
    assert_eq!(cluster.call("setting set", too_small).unwrap_err().code(), "setting_refused");

    let report = call(&cluster, "setting set", to_args("quota-backend-bytes=1GiB"));
    let advice = report["summary"].as_str().unwrap().split('`').find(|part| part.starts_with("alarm disarm")).unwrap();
    let mut command = cluster.etcdsh_command();
    let output = ProgramOutput::run(command.args(advice.split(' ')).args(["--profile", "sandbox"]));
    assert!(output.status.success(), "{output:?}");
    cluster.run_etcdctl(&["put", "after", "1"]);

    // The database outgrows the old quota.
    for number in 0..3 {
        cluster.run_etcdctl_with_input(&["put", &format!("more/{number}")], &"x".repeat(1 << 20)).unwrap();
    }
    let error = cluster.call("change undo", json!({ "id": report["change_id"] })).unwrap_err();
    assert_eq!(error.code(), "setting_refused", "{error:?}");
}

#[rstest]
#[ignore = "slow"]
fn value_that_only_etcd_rejects_is_rolled_back(#[values(1, 3)] members: usize) {
    let cluster = TestCluster::start("3.6", without_tls(members));
    let client = SteadyClient::start(&cluster.profile());
    let before = process_ids(&cluster);

    let mut args = to_args(REJECTED);
    if members == 1 {
        args["allow"] = json!(["quorum_at_risk"]);
    }
    let error = cluster.call("setting set", args).unwrap_err();
    assert!(error.to_single_line().contains("/missing/dir/etcd.log"), "{error:?}");
    assert!(error.to_string().contains("log-outputs is unset on infra1"), "{error}");

    let after = process_ids(&cluster);
    assert_eq!(MEMBERS.into_iter().filter(|name| before[name] != after[name]).count(), 1);
    assert!(cluster.observe().unwrap().members.iter().all(|member| member.is_serving()));
    check_no_write_lost(&cluster, client);
}

#[rstest]
#[ignore = "slow"]
#[case::all_by_a_value("3.5", &MEMBERS, "--quota-backend-bytes=8GB")]
#[ignore = "slow"]
#[case::all_by_a_name("3.7", &MEMBERS, "--quota-backend-byte=8589934592")]
#[ignore = "slow"]
#[case::majority("3.6", &["infra2", "infra3"], "--quota-backend-bytes=8GB")]
#[ignore = "slow"]
#[case::one("3.4", &["infra3"], "--quota-backend-bytes=8GB")]
fn typo_that_keeps_members_down_is_repaired(#[case] version: &str, #[case] down: &[&str], #[case] typo: &str) {
    let cluster = TestCluster::start(version, without_tls(3));
    cluster.run_etcdctl(&["put", "kept", "before"]);
    cluster.kill(down);
    add_flag_by_hand(&cluster, down, typo);

    let other = cluster.call("setting set", to_args("max-wals=7")).unwrap_err();
    assert_eq!(other.code(), "setting_invalid", "{other:?}");

    if typo.ends_with("GB") {
        let report = call(&cluster, "setting set", to_args("quota-backend-bytes=8GiB"));
        assert!(report["steps"][0]["target"].as_str().unwrap().starts_with(down[0]), "{report:#}");
        assert_eq!(list_quotas(&cluster), [8 * GIB; 3]);
    } else {
        let report = call(&cluster, "setting unset", json!({ "names": "quota-backend-byte" }));
        assert_eq!(get_column(&report["steps"], "step"), ["start_with_settings"; 3]);
    }
    assert_eq!(cluster.run_etcdctl(&["get", "--print-value-only", "kept"]).trim(), "before");
}

#[test]
#[ignore = "slow"]
fn limit_that_rejects_the_lock_is_taken_back() {
    let cluster = TestCluster::start("3.5", without_tls(3));
    let mut args = to_args("max-request-bytes=10");
    assert_eq!(cluster.call("setting set", args.clone()).unwrap_err().code(), "setting_not_tuning");

    args["allow"] = json!(["setting_not_tuning"]);
    call(&cluster, "setting set", args);
    let rejected = cluster.call("put", json!({ "key": "a", "value": "b" })).unwrap_err();
    assert_eq!(rejected.code(), "invalid_argument", "{rejected:?}");

    call(&cluster, "setting unset", json!({ "names": ["max-request-bytes"], "settle": "0s" }));
    cluster.run_etcdctl(&["put", "a", "b"]);
}

#[test]
#[ignore = "slow"]
fn member_is_restarted_for_a_value_that_only_its_file_has() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let follower = cluster.list_followers().remove(0);
    add_flag_by_hand(&cluster, &[&follower], "--snapshot-count=5000");

    let args = json!({ "settings": "snapshot-count=5000", "members": follower, "settle": "0s" });
    let report = call(&cluster, "setting set", args);
    assert_eq!(get_column(&report["steps"], "step"), ["restart_with_settings"]);
    assert_eq!(count_members_with(&cluster, "--snapshot-count=5000"), 1);
}

#[test]
#[ignore = "slow"]
fn forced_cluster_is_unset_and_never_restored() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.kill_and_wait_for_others("infra3");
    add_flag_by_hand(&cluster, &["infra3"], "--force-new-cluster");

    let report = call(&cluster, "setting unset", json!({ "names": "force-new-cluster", "settle": "0s" }));
    assert_eq!(report["after"]["healthy_voters"], 3, "{report:#}");

    let error = cluster.call("change undo", json!({ "id": report["change_id"] })).unwrap_err();
    assert_eq!(error.code(), "setting_refused", "{error:?}");
}

#[test]
#[ignore = "slow"]
fn file_that_was_edited_since_is_neither_resumed_nor_undone() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let events = ["outcome restart_with_settings"];
    let outcome = cluster.run_until_crash("sandbox", &events, Some(1), "setting set", &to_args("max-wals=7"));
    assert_eq!(outcome, CrashOutcome::Crashed);
    let run = call(&cluster, "change list", json!({}))[0]["id"].take();

    add_flag_by_hand(&cluster, &MEMBERS, "--max-snapshots=7");
    let processes = process_ids(&cluster);
    for operation in ["change resume", "change undo"] {
        let error = cluster.call(operation, json!({ "id": run })).unwrap_err();
        assert_eq!(error.code(), "disk_changed", "{error:?}");
    }
    assert_eq!(process_ids(&cluster), processes);
}

#[test]
fn undo_waits_for_the_end_of_a_run_and_leaves_unwritten_files_alone() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let followers = cluster.list_followers();
    let args = json!({ "settings": ["max-wals=7"], "members": followers, "settle": "0s" });
    let running = cluster.run_until_pause("sandbox", "outcome restart_with_settings", "setting set", &args);
    let run = json!({ "id": call(&cluster, "change list", json!({}))[0]["id"] });
    assert_eq!(cluster.call("change undo", run.clone()).unwrap_err().code(), "run_running");

    let is_untouched = |name: &&String| !read_command_line(&cluster, name).contains(&"--max-wals=7".to_owned());
    let second = followers.iter().find(is_untouched).unwrap();
    add_flag_by_hand(&cluster, &[second], "--max-snapshots=7");
    assert_eq!(running.finish()["error"]["code"], "disk_changed");

    let preview = json!({ "id": run["id"], "dry_run": true });
    assert_eq!(call(&cluster, "change resume", preview.clone())["ok"], true);
    let leaves = call(&cluster, "change abandon", preview)["leaves"].to_string();
    assert!(leaves.contains("change undo"), "{leaves}");

    let process = process_ids(&cluster)[second].clone();
    call(&cluster, "change undo", run.clone());
    assert_eq!((count_members_with(&cluster, "--max-wals"), &process_ids(&cluster)[second]), (0, &process));
    assert_eq!(call(&cluster, "change show", run.clone())["state"], "undone");
    assert_eq!(cluster.call("change resume", run).unwrap_err().code(), "run_over");
}

#[test]
#[ignore = "slow"]
fn change_that_waited_for_the_lock_checks_all_files_before_its_first_restart() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let followers = cluster.list_followers();
    let args = json!({ "settings": ["max-wals=7"], "members": followers[1], "settle": "0s" });
    let first = cluster.run_until_pause("sandbox", "intent restart_with_settings", "setting set", &args);

    let error = std::thread::scope(|scope| {
        let args = json!({ "settings": ["max-wals=8"], "members": followers, "settle": "0s", "wait": "10min" });
        let second = scope.spawn(|| cluster.call("setting set", args));
        wait_until("the second run has its plan", || {
            let runs = call(&cluster, "change list", json!({}));
            if runs[1].is_null() { Err(runs.to_string()) } else { Ok(()) }
        });

        assert_eq!(first.finish()["report"]["ok"], true);
        second.join().unwrap().unwrap_err()
    });
    assert_eq!(error.code(), "disk_changed", "{error:?}");
    assert_eq!(count_members_with(&cluster, "--max-wals=8"), 0);
}

/// The crash leaves a stopped member with the new file, so only the journal knows the old one.
#[test]
#[ignore = "slow"]
fn resumed_run_rolls_back_the_edit_of_the_interrupted_one() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let follower = cluster.list_followers().remove(0);
    let args = json!({ "settings": [REJECTED], "members": follower, "settle": "0s" });
    let outcome = cluster.run_until_crash("sandbox", &["warning"], Some(1), "setting set", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);
    assert_eq!(process_ids(&cluster)[&follower], Json::Null);

    let run = call(&cluster, "change list", json!({}))[0]["id"].take();
    let error = cluster.call("change resume", json!({ "id": run })).unwrap_err();
    assert!(error.to_single_line().contains("/missing/dir/etcd.log"), "{error:?}");
    assert_eq!(count_members_with(&cluster, "--log-outputs=/missing"), 0);
}
