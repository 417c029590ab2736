//! New backups are compared with another voter.

use std::path::Path;

use etcdsh_tests::s3::S3Server;
use etcdsh_tests::{ProgramOutput, TestCluster, get_column, record_rpc_calls, shared_runner, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::fixtures::*;

const RUN: &str = "--profile sandbox backup run backups --keep-last 1 -o json";

fn save_backup(cluster: &TestCluster) -> Json {
    let report = cluster.call("backup run", json!({ "folder": "backups", "keep_last": 1 })).unwrap();
    assert_eq!(report["verdict"], "done", "{report:#}");
    report
}

fn compact_all(cluster: &TestCluster) {
    let revision = parse_state(&cluster.run_etcdctl(&["get", "/k", "-w", "json"])).revision;
    cluster.run_etcdctl(&["compact", "--physical", &revision.to_string()]);
}

/// Starts a cluster with a backup. Then the member that has sent it gets a changed value, which a compaction hides from
/// the comparison with that backup. Returns the name of the member too.
fn start_with_changed_value(voters: usize) -> (TestCluster, String) {
    let cluster = TestCluster::start("3.6", without_tls(voters));
    cluster.run_etcdctl(&["put", "/k", "RIGHT"]);
    let name = save_backup(&cluster)["saved"]["member"].as_str().unwrap().to_owned();

    cluster.kill(&[&name]);
    let member = cluster.member(&name);
    let path = member.data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    while let Some(at) = memchr::memmem::find(&bytes, b"RIGHT") {
        bytes[at..at + 5].copy_from_slice(b"WRONG");
    }
    std::fs::write(path, bytes).unwrap();
    shared_runner().block_on(member.restart(LONG_WAIT)).unwrap();
    cluster.wait_until_healthy(voters);

    cluster.run_etcdctl(&["put", "/other", "1"]);
    compact_all(&cluster);
    cluster.run_etcdctl(&["put", "/other", "2"]);
    cluster.wait_until_healthy(voters);
    (cluster, name)
}

fn read_value(cluster: &TestCluster, backup: &Json) -> Json {
    let path = Path::new(backup["path"].as_str().unwrap());
    cluster.caller.call_on_file(path, "get", json!({ "key": "/k" })).unwrap()["value"].clone()
}

/// Checks that a run has reported a difference, and deleted nothing. Returns its backup.
fn check_difference(output: &ProgramOutput, name: &str) -> Json {
    let report: Json = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!((output.status.code(), &report["removed"]), (Some(3), &json!([])), "{output:?}");
    assert!(output.stderr.contains(&format!("the data of {name} differs from the majority")), "{output:?}");
    report["saved"].clone()
}

#[rstest]
fn backup_is_saved_from_the_majority_if_its_member_has_a_changed_value(#[values(3, 5)] voters: usize) {
    let (cluster, name) = start_with_changed_value(voters);

    for options in ["", " --compress"] {
        let saved = check_difference(&cluster.run_etcdsh(&format!("{RUN}{options}")), &name);
        assert_eq!((read_value(&cluster, &saved), &saved["confirmed"]), (json!("RIGHT"), &json!(true)));
    }
    assert_eq!(
        list_files(cluster.home().join("backups"))
            .iter()
            .filter(|path| !path.to_str().unwrap().ends_with(".lock"))
            .count(),
        6
    );

    let saved = check_difference(&cluster.run_etcdsh(&format!("{RUN} --member {name}")), &name);
    assert_eq!((read_value(&cluster, &saved), &saved["confirmed"]), (json!("RIGHT"), &json!(true)));

    let server = S3Server::start();
    let key = AgeKeyPair::generate(&cluster, "key.txt");
    let mut command = cluster.etcdsh_command();
    command.args(RUN.replace("backups", BUCKET_LOCATION).split(' ')).args(["--encrypt-to", &key.recipient]);
    let saved = check_difference(&ProgramOutput::run(command.envs(server.variables())), &name);
    assert!(saved["member"] != name && saved["confirmed"] == true, "{saved}");
    assert_eq!((server.list_names(BUCKET_LOCATION).len(), server.count_uploads("bucket")), (2, 0));
}

#[test]
fn base_snapshot_is_saved_from_the_majority() {
    let (cluster, name) = start_with_changed_value(3);
    let mut command = cluster.etcdsh_command();
    let follow = BackgroundProcess::spawn(command.args(["--profile", "sandbox", "backup", "follow", "bases"]));
    follow.wait_for(BASE_SAVED, 1);
    let log = follow.stop();

    assert!(log.contains("nothing is deleted") && log.contains(&format!("the data of {name} differs")), "{log}");
    let bases = cluster.call("backup list", json!({ "folder": "bases" })).unwrap();
    assert_eq!((read_value(&cluster, &bases[0]), &bases[0]["confirmed"]), (json!("RIGHT"), &json!(true)));
}

#[rstest]
fn equal_members_confirm_a_backup_that_stays_while_none_can_be_spared(#[values("3.4", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, without_tls(3));
    let check_confirmed = |state: &str| assert_eq!(save_backup(&cluster)["saved"]["confirmed"], true, "{state}");

    check_confirmed("empty");
    cluster.run_etcdctl(&["put", "/k", "1"]);
    compact_all(&cluster);
    check_confirmed("compacted to the newest revision");
    cluster.run_etcdctl(&["del", "/k"]);
    check_confirmed("without keys");
    std::thread::scope(|scope| {
        let backups = scope.spawn(|| (0..3).for_each(|_| check_confirmed("busy")));
        cluster.put_together(|number| vec![("/k".to_owned(), number.to_string())], |_| !backups.is_finished());
    });
    let confirmed = save_backup(&cluster);
    assert_eq!(get_column(&confirmed["kept"], "confirmed"), [true]);

    cluster.kill_and_wait_for_others(&cluster.list_followers()[0]);
    let leader = cluster.member(&cluster.wait_for_leader());
    for _ in 0..2 {
        let (report, calls) = record_rpc_calls(leader.client_url(), || save_backup(&cluster));
        assert!(!calls.is_empty() && !calls.iter().any(|call| call.to_lowercase().contains("hash")), "{calls:?}");
        assert_eq!(get_column(&report["kept"], "confirmed"), [false, true]);
        assert_eq!(report["kept"][1]["path"], confirmed["saved"]["path"]);
    }

    let planned = cluster.call("backup run", json!({ "folder": "backups", "keep_last": 1, "dry_run": true })).unwrap();
    assert_eq!(get_column(&planned["removed"], "confirmed"), [false]);
}
