//! Members that are down after a reboot of their machines, with their data intact. `rolling-restart` starts them, with
//! or without a quorum.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, get_column, run_on_versions, select_versions, without_tls};
use serde_json::json;

use crate::changes::procedure_faults::{call_with_events, list_process_ids};
use etcdsh_tests::failures::error_text;

#[test]
fn two_of_three_stopped_members_are_started() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        // Without a quorum, a cluster with authentication accepts no login.
        let cluster = TestCluster::start(setup.version, SandboxOptions { auth: false, ..setup.options });
        cluster.wait_until_healthy(3);
        cluster.run_etcdctl(&["put", "kept", "before"]);
        let before = list_process_ids(&cluster);
        cluster.kill(&["infra1", "infra3"]);
        cluster.use_default_timeouts();
        // A running member is not restarted.
        let error = cluster.call("rolling-restart", json!({ "members": ["infra2"] })).unwrap_err();
        assert_eq!(error.code(), "no_quorum", "{}", error_text(&error));
        let help = error.help().unwrap();
        assert!(help.contains("`cluster recover --dry-run`"), "{help}");
        let left = json!({ "path": cluster.home().join("left.db"), "member": "infra2" });
        assert_eq!(cluster.call("snapshot save", left).unwrap()["member"], "infra2");

        let start = Instant::now();
        let warnings = RefCell::new(Vec::new());
        let events = |event: &OperationEvent| {
            if let OperationEvent::Warning { message } = event {
                warnings.borrow_mut().push(message.clone());
            }
        };
        let args = json!({ "members": ["infra1", "infra3"], "settle": "0s" });
        let report = call_with_events(&cluster, "rolling-restart", args, &events)
            .unwrap_or_else(|e| panic!("{}", error_text(&e)));
        assert_eq!((&report["ok"], &report["after"]["verdict"]), (&json!(true), &json!("healthy")), "{report}");
        assert_eq!(*warnings.borrow(), [""; 0], "the hosts hold the lock without a quorum");
        assert!(start.elapsed() < Duration::from_secs(60), "{:?}", start.elapsed());
        assert_eq!(list_process_ids(&cluster)["infra2"], before["infra2"]);
        assert!(cluster.run_etcdctl(&["get", "kept"]).contains("before"));
    });
}

/// One of five runs. The first started member cannot serve until others run too.
#[test]
#[ignore = "slow"]
fn four_of_five_stopped_members_are_started() {
    let cluster = TestCluster::start("3.6", without_tls(5));
    cluster.wait_until_healthy(5);
    cluster.kill(&["infra1", "infra2", "infra4", "infra5"]);
    let members = json!(["infra1", "infra2", "infra4", "infra5"]);
    let report = cluster.call("rolling-restart", json!({ "members": members, "settle": "0s" }));
    let report = report.unwrap_or_else(|error| panic!("{} {:?}", error_text(&error), error.partial_report()));
    assert_eq!(report["after"]["verdict"], "healthy", "{report}");
}

#[test]
fn two_of_five_stopped_members_are_started_in_one_or_two_calls() {
    let cluster = TestCluster::start("3.6", without_tls(5));
    cluster.wait_until_healthy(5);
    let before = list_process_ids(&cluster);
    for calls in [vec![json!(["infra4"]), json!(["infra5"])], vec![json!(["infra5", "infra4"])]] {
        cluster.kill(&["infra4", "infra5"]);
        for members in calls {
            let report = cluster.call("rolling-restart", json!({ "members": members, "settle": "0s" })).unwrap();
            assert_eq!(get_column(&report["steps"], "step").len(), members.as_array().unwrap().len(), "{report}");
        }
        cluster.wait_until_healthy(5);
    }
    let same = list_process_ids(&cluster).into_iter().filter(|(name, pid)| before[name] == *pid);
    assert!(same.map(|(name, _)| name).eq(["infra1", "infra2", "infra3"]));
}
