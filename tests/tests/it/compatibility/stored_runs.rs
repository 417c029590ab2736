//! `tests/stored/3c01bba5/` has the journals of three runs that were killed on sandboxes with etcd 3.6, and the snapshot
//! of the last one. Each test leaves a cluster as its run did, and gives the journal the IDs and URLs of that cluster.

use etcdsh_core::change::ChangeAction;
use etcdsh_core::observe::local_history::runs::list_runs;
use etcdsh_tests::{ProgramOutput, TestCluster, get_column, without_tls};
use serde_json::json;

use super::stored_files::{check_fields_kept, find_stored};
use crate::changes::procedure_faults::list_process_ids;

/// `rolling-restart` with all three hooks, killed in the hook after its second member.
const RESTART: &str = "20270102T194927Z-rolling-restart-9aae";
/// `member add infra2 --start` beside one member, killed as it began to start the learner.
const JOIN: &str = "20270102T194935Z-member-add-ed52";
/// `restore cluster backup.db --allow cluster_serves` of one member, killed as it began to install the data.
const RESTORE: &str = "20270102T194939Z-restore-cluster-7911";

pub(super) fn install_journal(cluster: &TestCluster, release: &str, run: &str, replacements: &[(&str, String)]) {
    let mut journal = std::fs::read_to_string(find_stored(release, &format!("state/changes/{run}.jsonl"))).unwrap();
    for (stored, own) in replacements {
        assert!(journal.contains(stored), "{stored}");
        journal = journal.replace(stored, own);
    }
    cluster.write_file(&format!("state/etcdsh/changes/{run}.jsonl"), &journal);
}

/// Pairs the stored IDs of a cluster, and of infra1 and its further members, with those of this cluster.
pub(super) fn pair_ids(cluster: &TestCluster, stored: &[&'static str]) -> Vec<(&'static str, String)> {
    let mut view = cluster.observe().unwrap();
    view.members.sort_by_key(|listed| listed.member.name.clone());

    let members = view.members.iter().map(|listed| listed.member.id.to_string());
    stored.iter().copied().zip([view.cluster_id.to_string()].into_iter().chain(members)).collect()
}

#[test]
fn steps_of_3c01bba5_are_read_whole() {
    let runs = list_runs(&find_stored("3c01bba5", "state"));
    let counts: Vec<_> = runs.iter().map(|run| (run.id.as_str(), run.planned.len(), run.steps.len())).collect();
    assert_eq!(counts, [(RESTORE, 6, 4), (JOIN, 7, 2), (RESTART, 10, 6)]);

    for stored in runs.iter().flat_map(|run| &run.planned) {
        let action: ChangeAction = serde_json::from_value(stored.clone()).unwrap();
        check_fields_kept(stored, &serde_json::to_value(action).unwrap());
    }
}

#[test]
fn interrupted_restart_of_3c01bba5_is_resumed_with_its_hooks() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.wait_until_healthy(3);
    // The member whose last hook is missing would otherwise come last.
    cluster.call("leader move", json!({ "member": "infra3" })).unwrap();
    let ids = pair_ids(&cluster, &["63bbb2a5f014321f", "f9a664be2844c070", "3e99ca8d1e16bfba", "77eba51b4dda8b89"]);
    install_journal(&cluster, "3c01bba5", RESTART, &ids);
    let processes = list_process_ids(&cluster);

    let error = cluster.call("change resume", json!({ "id": RESTART })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("missing_argument", Some("before")));

    cluster.write_file("hook", "echo $@ >> log");
    let mut resume = cluster.etcdsh_command();
    resume.args(["change", "resume", RESTART, "--profile", "sandbox", "-o", "json"]);
    resume.args(["before", "while-stopped", "after"].map(|hook| format!("--{hook}=sh hook {hook} {{name}}")));
    assert_eq!(ProgramOutput::run(&mut resume).parse_json()["ok"], true);

    let log = std::fs::read_to_string(cluster.home().join("log")).unwrap();
    assert_eq!(log, "after infra3\nbefore infra1\nwhile-stopped infra1\nafter infra1\n");
    for (name, process) in list_process_ids(&cluster) {
        assert_eq!(process != processes[&name], name == "infra1", "{name}");
    }
}

#[test]
fn interrupted_join_of_3c01bba5_is_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let url = cluster.find_free_peer_url();
    let mut replacements = pair_ids(&cluster, &["d9e8246271de4cae", "9d65612751e135d7"]);
    replacements.push(("https://127.0.0.1:32002", url.clone()));
    install_journal(&cluster, "3c01bba5", JOIN, &replacements);
    cluster.run_etcdctl(&["put", "/saved", "1"]);
    cluster.run_etcdctl(&["member", "add", "infra2", "--learner", "--peer-urls", &url]);

    let report = cluster.call("change resume", json!({ "id": JOIN })).unwrap();
    assert!(report["ok"] == true && report["after"]["healthy_voters"] == 2, "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra2", &["get", "/saved"]), "/saved\n1\n");
}

/// The disk is empty, as after the old data were archived.
#[test]
fn interrupted_restore_of_3c01bba5_is_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let file = find_stored("3c01bba5", "backup.db");
    let url = cluster.member("infra1").peer_url().to_owned();
    let token = "etcdsh-bc4859d6217b9341-1000000000-4eeec801";
    let args = json!({ "file": file, "initial_cluster": [format!("infra1={url}")], "initial_cluster_token": token });
    let new_id = cluster.call("snapshot restore plan", args).unwrap()["cluster_id"].as_str().unwrap().to_owned();

    let mut replacements = pair_ids(&cluster, &["5478e34f176dd40d", "193d306646e04ac6"]);
    replacements.extend([
        ("97536617dd3824af", new_id.clone()),
        ("https://127.0.0.1:23762", url),
        ("/home/operator/backup.db", file.display().to_string()),
    ]);
    install_journal(&cluster, "3c01bba5", RESTORE, &replacements);
    cluster.kill(&["infra1"]);
    std::fs::remove_dir_all(cluster.member("infra1").data_dir().join("member")).unwrap();

    let report = cluster.call("change resume", json!({ "id": RESTORE })).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    assert_eq!(cluster.run_etcdctl(&["get", "--prefix", "/"]), "/saved\n1\n");

    // Both follow from the stored token.
    let view = cluster.observe().unwrap();
    assert_eq!((view.cluster_id.to_string(), view.newest_revision().unwrap().0), (new_id, 1_000_000_002));
    let runs = cluster.call("change list", json!({})).unwrap();
    assert!(get_column(&runs, "state").contains(&&json!("resumed")), "{runs}");
}
