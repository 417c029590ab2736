//! `tests/stored/c63ae7b/recovery/` has the state directory of three runs of `cluster recover` on etcd 3.6. The first
//! one rebuilt the cluster. The second one had `--source infra1 --lost infra3`, and was killed as it began to install
//! the new data directories. The third one resumed it, and was killed at the same step. The members had the ports 1 to
//! 6, on which no test listens.

use etcdsh_core::change::ChangeAction;
use etcdsh_core::observe::local_history::runs::list_selectable;
use etcdsh_tests::{TestCluster, get_column, without_tls};
use serde_json::json;

use super::stored_files::{check_fields_kept, copy_dir, find_stored};

/// The state directory that the journals name.
const STORED_STATE_DIR: &str = "/home/operator/.local/state/etcdsh";

/// A resumed run ignores a step that it cannot read, and most fields of the request have a default.
#[test]
fn steps_of_c63ae7b_are_read_whole() {
    let runs: Vec<_> = list_selectable(&find_stored("c63ae7b", "recovery/state"), false).collect();
    let counts: Vec<_> = runs.iter().map(|run| (run.planned.len(), run.steps.len())).collect();
    assert_eq!(counts, [(8, 6), (8, 6), (8, 8)]);
    assert_eq!(runs[0].planned[1]["request"]["backup"]["installed_over"]["lost"], json!(["infra3"]));
    for stored in runs.iter().flat_map(|run| &run.planned) {
        let action: ChangeAction = serde_json::from_value(stored.clone()).unwrap();
        check_fields_kept(stored, &serde_json::to_value(action).unwrap());
    }
}

/// The disks are empty, as after the old data were archived. So only the journal leads to the data.
#[test]
fn interrupted_recovery_of_c63ae7b_is_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    for name in ["infra1", "infra2", "infra3"] {
        cluster.kill(&[name]);
        std::fs::remove_dir_all(cluster.member(name).data_dir().join("member")).unwrap();
    }
    let state = &cluster.dirs.state;
    copy_dir(&find_stored("c63ae7b", "recovery/state"), state);
    for journal in std::fs::read_dir(state.join("changes")).unwrap().flatten() {
        let text = std::fs::read_to_string(journal.path()).unwrap();
        std::fs::write(journal.path(), text.replace(STORED_STATE_DIR, state.to_str().unwrap())).unwrap();
    }
    let runs = cluster.call("change list", json!({})).unwrap();
    assert_eq!(get_column(&runs, "state"), ["interrupted", "interrupted", "done"], "{runs}");

    let report = cluster.call("change resume", json!({ "id": runs[0]["id"] })).unwrap();
    assert_eq!((&report["ok"], &report["after"]["healthy_voters"]), (&json!(true), &json!(2)), "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra2", &["get", "--prefix", "/"]), "/first\n1\n/second\n2\n/third\n3\n");
    // This is the first revision of the cluster that the third run had begun to install.
    assert!(cluster.observe().unwrap().newest_revision().unwrap().0 > 3_000_000_004);
    let runs = cluster.call("change list", json!({})).unwrap();
    assert_eq!(get_column(&runs, "state").iter().filter(|state| ***state == "resumed").count(), 2, "{runs}");
}
