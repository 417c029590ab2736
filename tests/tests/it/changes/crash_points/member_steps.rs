//! The steps on a member's host that crash.

use etcdsh_tests::TestCluster;
use serde_json::{Value as Json, json};

use super::procedures::{Procedure, check_old_key, count_archived_dirs, process_ids};

fn call_for_infra2(cluster: &TestCluster, operation: &str) {
    cluster.call(operation, json!({ "member": "infra2" })).unwrap();
}

pub(super) const STOP: Procedure = Procedure {
    operation: "member stop",
    versions: &["3.4", "3.5"],
    min_points: 4,
    points: &[("acted stop_member", 1), ("intent stop_member", 1)],
    prepare: |cluster| (json!({ "member": "infra2" }), process_ids(cluster)),
    check: |cluster, _| {
        assert_eq!(process_ids(cluster)["infra2"], Json::Null);
        call_for_infra2(cluster, "member start");
    },
    repeat_errors: &[],
};

pub(super) const START: Procedure = Procedure {
    operation: "member start",
    versions: &["3.6", "3.7"],
    points: &[("acted start_member", 1), ("intent start_member", 1)],
    prepare: |cluster| {
        cluster.run_etcdctl(&["put", "kept", "before"]);
        call_for_infra2(cluster, "member stop");
        (json!({ "member": "infra2" }), Json::Null)
    },
    check: |cluster, _| check_old_key(cluster, "infra2"),
    ..STOP
};

pub(super) const RESTART_ONE: Procedure = Procedure {
    operation: "member restart",
    points: &[("intent restart_member", 1), ("acted restart_member", 1)],
    check: |cluster, before| assert_ne!(process_ids(cluster)["infra2"], before["infra2"]),
    ..STOP
};

pub(super) const ARCHIVE: Procedure = Procedure {
    operation: "member archive",
    versions: &["3.6"],
    points: &[("acted set_data_aside", 1)],
    prepare: |cluster| {
        call_for_infra2(cluster, "member stop");
        call_for_infra2(cluster, "member remove");
        (json!({ "member": "infra2" }), json!(count_archived_dirs(cluster) + 1))
    },
    check: |cluster, archives| {
        assert_eq!(*archives, count_archived_dirs(cluster));

        let peer_url = cluster.member("infra2").peer_url().to_owned();
        cluster.call("member add", json!({ "name": "infra2", "peer_urls": [peer_url] })).unwrap();
        call_for_infra2(cluster, "member start");
        call_for_infra2(cluster, "member promote");
    },
    ..STOP
};
