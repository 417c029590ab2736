//! `tests/stored/1916fea9/` has the state directory that 0.5.0 wrote for a sandbox of three members with etcd 3.6. The
//! cluster was restored once, and then checked and backed up. Three runs were killed afterwards, of which one was
//! abandoned. Each test leaves a cluster as its run did, and gives the journal the IDs and URLs of that cluster.

use etcdsh_core::change::ChangeAction;
use etcdsh_core::id::ClusterId;
use etcdsh_core::observe::local_history::runs::list_runs;
use etcdsh_core::observe::revision_samples::{descends_from, find_last_sample};
use etcdsh_core::observe::state::rebuilds::read_lineage;
use etcdsh_core::rpc::read_remembered_members;
use etcdsh_tests::{TestCaller, TestCluster, get_column, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::stored_files::{check_fields_kept, copy_dir, find_stored};
use super::stored_runs::{install_journal, pair_ids};

const RELEASE: &str = "1916fea9";
/// The cluster before the first restore.
const FORMER_CLUSTER: &str = "9e99785cd863699a";
const CLUSTER: &str = "df5f7695d571e85c";
/// The IDs of the cluster and of its members.
const IDS: [&str; 4] = [CLUSTER, "290ead0498aa3d53", "b0bac9913e3fefe5", "5585e75aba663f29"];
const MEMBERS: [&str; 3] = ["infra1", "infra2", "infra3"];

/// `setting set max-wals=7`, killed after it had edited and restarted infra2, and before it had recorded that.
const SETTING: &str = "20270104T223211Z-setting-set-aca3";
/// `member add infra4 --start`, killed as it began to start the learner, and then abandoned.
const JOIN: &str = "20270104T223221Z-member-add-5786";
/// `snapshot restore plan backup.db --hosts --allow cluster_serves`, killed when all members were stopped.
const RESTORE: &str = "20270104T223221Z-snapshot-restore-plan-c34c";

fn returning_user() -> TestCaller {
    let user = TestCaller::new();
    copy_dir(&find_stored(RELEASE, "state"), &user.dirs.state);
    user
}

fn read_state(cluster: &TestCluster, run: &str) -> Json {
    let runs = cluster.call("change list", json!({})).unwrap();
    runs.as_array().unwrap().iter().find(|row| row["id"] == run).unwrap()["state"].clone()
}

#[test]
fn journals_of_1916fea9_are_read_whole() {
    let user = returning_user();
    let nowhere = user.profile(&[("endpoints", "http://127.0.0.1:1")]).unwrap();
    let listed = user.call(&nowhere, "change list", json!({})).unwrap();
    assert_eq!(get_column(&listed, "id")[..3], [RESTORE, JOIN, SETTING]);
    assert_eq!(get_column(&listed, "state"), ["interrupted", "abandoned", "interrupted", "done", "done", "done"]);
    assert_eq!(get_column(&listed, "done"), [3, 1, 0, 1, 6, 1]);

    for stored in list_runs(&user.dirs.state).iter().flat_map(|run| &run.planned) {
        let action: ChangeAction = serde_json::from_value(stored.clone()).unwrap();
        check_fields_kept(stored, &serde_json::to_value(action).unwrap());
    }
}

#[test]
fn local_history_of_1916fea9_knows_revisions_restores_and_members() {
    let user = returning_user();
    let cluster: ClusterId = CLUSTER.parse().unwrap();
    let former: ClusterId = FORMER_CLUSTER.parse().unwrap();

    assert_eq!(find_last_sample(&user.dirs, cluster).unwrap().1.0, 1_000_000_004);
    assert!(descends_from(&user.dirs, cluster, former));
    let (successor, _) = read_lineage(&user.dirs, vec![former]).find_successor(former).unwrap();
    assert_eq!(successor.cluster, cluster);
    assert_eq!(successor.members, MEMBERS);

    // No call connects to these.
    let endpoints = "http://127.0.0.1:30975,http://127.0.0.1:30949,http://127.0.0.1:30921";
    let known = read_remembered_members(&user.dirs.state, &user.profile(&[("endpoints", endpoints)]).unwrap()).unwrap();
    assert_eq!((known.cluster_id, known.members.len()), (cluster, 3));
}

/// The stored files get the ID of a new cluster, and its revisions, which begin at 1.
#[test]
fn samples_of_1916fea9_are_continued() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let id = cluster.observe().unwrap().cluster_id;
    for kind in ["txt", "usage.jsonl", "visits.jsonl"] {
        let stored = std::fs::read_to_string(find_stored(RELEASE, &format!("state/beacons/{CLUSTER}.{kind}"))).unwrap();
        // A sample must be in the past.
        let text = stored.replace(" 100000000", " ").replace(":100000000", ":").replace("2027-01-04", "2021-01-04");
        cluster.write_file(&format!("state/etcdsh/beacons/{id}.{kind}"), &text.replace(":1799", ":1609"));
    }
    for number in 0..5 {
        cluster.run_etcdctl(&["put", "/app/a", &number.to_string()]);
    }

    // The stored keys below /app/ took 42 bytes.
    let usage = &cluster.call("usage", json!({})).unwrap()[0];
    assert_eq!(usage["growth"], usage["size"].as_i64().unwrap() - 42, "{usage}");

    cluster.call("record", json!({ "path": "recording.json" })).unwrap();
    let recording = std::fs::read_to_string(cluster.home().join("recording.json")).unwrap();
    assert!(recording.contains("2021-01-04T22:32:06"), "the sample of `doctor` is missing");
}

/// Returns a cluster whose infra2 runs with the file that the stored run has written.
fn install_setting_run() -> TestCluster {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let directory = cluster.sandbox.directory();
    let mut replacements = pair_ids(&cluster, &IDS);
    replacements.push(("/tmp/operator/.local/state/etcdsh/sandbox/sandbox", directory.display().to_string()));

    std::fs::copy(find_stored(RELEASE, "infra2.flags"), directory.join("infra2.flags")).unwrap();
    cluster.call("member restart", json!({ "member": "infra2" })).unwrap();
    cluster.wait_until_healthy(3);

    install_journal(&cluster, RELEASE, SETTING, &replacements);
    assert_eq!(list_members_with_setting(&cluster), ["infra2"]);
    cluster
}

fn list_members_with_setting(cluster: &TestCluster) -> Vec<String> {
    let mut rows = cluster.sandbox.member_rows().unwrap();
    rows.retain(|row| {
        std::fs::read_to_string(format!("/proc/{}/cmdline", row.pid.unwrap())).unwrap().contains("--max-wals=7")
    });
    rows.into_iter().map(|row| row.name).collect()
}

#[rstest]
#[case::resumed("change resume", &MEMBERS)]
#[case::undone("change undo", &[])]
fn interrupted_setting_of_1916fea9_is(#[case] operation: &str, #[case] expected: &[&str]) {
    let cluster = install_setting_run();

    let report = cluster.call(operation, json!({ "id": SETTING })).unwrap();
    assert_eq!((&report["ok"], &report["after"]["healthy_voters"]), (&json!(true), &json!(3)), "{report:#}");
    assert_eq!(list_members_with_setting(&cluster), expected);
}

#[test]
fn abandoned_join_of_1916fea9_stays_abandoned() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let url = cluster.find_free_peer_url();
    let mut replacements = pair_ids(&cluster, &IDS);
    replacements.push(("http://127.0.0.1:18399", url.clone()));
    cluster.call("member add", json!({ "name": "infra4", "peer_urls": [url] })).unwrap();
    install_journal(&cluster, RELEASE, JOIN, &replacements);

    let health = cluster.run_etcdsh("health --profile sandbox");
    assert!(health.stdout.contains("unstarted") && !format!("{health:?}").contains(JOIN), "{health:?}");
    assert_eq!(cluster.call("change resume", json!({ "id": JOIN })).unwrap_err().code(), "run_over");
    assert_eq!(read_state(&cluster, JOIN), "abandoned");
}

/// Stops a cluster, and returns the ID that the stored restore gives its successor.
fn install_restore_run(cluster: &TestCluster) -> String {
    let file = find_stored(RELEASE, "backup.db");
    let urls = MEMBERS.map(|name| cluster.member(name).peer_url().to_owned());
    let members: Vec<_> = MEMBERS.iter().zip(&urls).map(|(name, url)| format!("{name}={url}")).collect();
    let token = "etcdsh-f1d9fc867408f23a-1000000000-da81957d";
    let args = json!({ "file": file, "initial_cluster": members, "initial_cluster_token": token });
    let new_id = cluster.call("snapshot restore plan", args).unwrap()["cluster_id"].as_str().unwrap().to_owned();

    let term = cluster.observe().unwrap().statuses().map(|status| status.raft_term).max().unwrap();
    let mut replacements = pair_ids(cluster, &IDS);
    replacements.extend([
        ("e3fe855ee19f4004", new_id.clone()),
        ("/tmp/operator/backup.db", file.display().to_string()),
        // The stored snapshot has the members of the stored cluster.
        ("[\"cluster_serves\"]", "[\"cluster_serves\",\"other_cluster\"]".to_owned()),
        ("\"term\":2,", format!("\"term\":{term},")),
    ]);
    let stored_members = ["1=http://127.0.0.1:30972", "2=http://127.0.0.1:30961", "3=http://127.0.0.1:30928"];
    replacements.extend(stored_members.into_iter().zip(members.iter().map(|member| member.replace("infra", ""))));
    install_journal(cluster, RELEASE, RESTORE, &replacements);

    cluster.put_on_all_members("/old", "1");
    cluster.kill(&MEMBERS);
    new_id
}

#[test]
fn interrupted_restore_of_1916fea9_is_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let new_id = install_restore_run(&cluster);

    let report = cluster.call("change resume", json!({ "id": RESTORE })).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    assert_eq!(cluster.run_etcdctl(&["get", "--prefix", "/"]), "/app/a\n1\n/saved\n1\n");

    let view = cluster.observe().unwrap();
    assert_eq!((view.cluster_id.to_string(), view.newest_revision().unwrap().0), (new_id, 2_000_000_003));
    assert_eq!(read_state(&cluster, RESTORE), "resumed");
}

/// According to the journal, the Raft log ended at index 23.
#[test]
fn interrupted_restore_of_1916fea9_keeps_later_writes() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    install_restore_run(&cluster);

    cluster.call("sandbox restart", json!({})).unwrap();
    for number in 0..24 {
        cluster.run_etcdctl(&["put", "/later", &number.to_string()]);
    }
    cluster.kill(&MEMBERS);

    let error = cluster.call("change resume", json!({ "id": RESTORE })).unwrap_err();
    assert_eq!(error.code(), "newer_data", "{error:?}");
    cluster.call("sandbox restart", json!({})).unwrap();
    assert_eq!(cluster.run_etcdctl(&["get", "/later"]), "/later\n23\n");
}
