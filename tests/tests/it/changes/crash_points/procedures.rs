//! The procedures that crash, with their preparation and checks.

use std::collections::BTreeMap;

use etcd_client::AlarmType;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, get_row, shared_runner, wait_until};
use serde_json::{Value as Json, json};

/// A procedure, its crash points, and its checks.
pub(super) struct Procedure {
    pub(super) operation: &'static str,
    /// The versions of etcd on which it crashes.
    pub(super) versions: &'static [&'static str],
    /// The least number of events at which it can crash. A full run tries all of them.
    pub(super) min_points: usize,
    /// The crash points of other runs: an event, with or without a step, and its number among such events. The versions
    /// share them in this order, and every other version loses the journals.
    pub(super) points: &'static [(&'static str, usize)],
    /// Prepares the cluster. Returns the arguments of the procedure, and data for `check`.
    pub(super) prepare: fn(&TestCluster) -> (Json, Json),
    /// Checks the result, with the data from the preparation, and cleans up.
    pub(super) check: fn(&TestCluster, &Json),
    /// The error codes that a repetition may return, if the crashed run had already made the change.
    pub(super) repeat_errors: &'static [&'static str],
}

/// The points of a procedure with one step. At `acted` the change is made and not recorded: this is tried with and
/// without the journal.
const ONE_STEP: &[(&str, usize)] = &[("intent", 1), ("acted", 1), ("acted", 1), ("outcome", 1)];

/// Returns the member IDs by name.
pub(super) fn member_ids(cluster: &TestCluster) -> BTreeMap<String, String> {
    let members = cluster.call("member list", json!({})).unwrap();
    let text = |row: &Json, name: &str| row[name].as_str().unwrap_or_default().to_owned();
    members.as_array().unwrap().iter().map(|row| (text(row, "name"), text(row, "member_id"))).collect()
}

/// Returns the members' process IDs by name.
pub(crate) fn process_ids(cluster: &TestCluster) -> Json {
    let rows = cluster.sandbox.member_rows().unwrap();
    rows.iter().map(|row| (row.name.clone(), json!(row.pid))).collect::<serde_json::Map<_, _>>().into()
}

/// Counts the archived data directories of infra2.
pub(super) fn count_archived_dirs(cluster: &TestCluster) -> usize {
    let files = std::fs::read_dir(cluster.sandbox.directory()).unwrap().flatten();
    files.filter(|file| file.file_name().to_string_lossy().contains("infra2.data.aside")).count()
}

/// Checks that a member has the key that was written before it joined.
pub(crate) fn check_old_key(cluster: &TestCluster, name: &str) {
    let value = cluster.run_etcdctl_on(name, &["get", "--print-value-only", "kept"]);
    assert_eq!(value.trim(), "before");
}

pub(super) const REPLACE: Procedure = Procedure {
    operation: "member replace",
    versions: ETCD_VERSIONS,
    min_points: 32,
    // Between removal and addition, addition and start, and start and promotion, each with and without the journal.
    points: &[
        ("acted remove_member", 1),
        ("acted add_member", 1),
        ("outcome remove_member", 1),
        ("outcome add_member", 1),
        ("intent start_member", 1),
        ("step promote_member", 1),
        ("acted start_member", 1),
        ("outcome promote_member", 1),
    ],
    prepare: |cluster| {
        cluster.run_etcdctl(&["put", "kept", "before"]);
        cluster.kill(&["infra2"]);
        (
            json!({ "member": "infra2" }),
            json!({ "id": member_ids(cluster)["infra2"], "asides": count_archived_dirs(cluster) }),
        )
    },
    check: |cluster, before| {
        let id = &member_ids(cluster)["infra2"];
        assert_ne!(before["id"], id.as_str(), "the member has the old ID");
        assert!(
            count_archived_dirs(cluster) as u64 > before["asides"].as_u64().unwrap(),
            "the old data dir was not archived"
        );
        check_old_key(cluster, "infra2");
        let hash = cluster.call("hash", json!({})).unwrap();
        assert_eq!(hash["verdict"], "consistent", "{hash}");
    },
    // Without the journal, the new member is only a healthy member.
    repeat_errors: &["member_healthy"],
};

/// Replaces a running member by one with another name and peer URL, back and forth. The new member votes before the old
/// one is removed.
pub(super) const RELOCATE: Procedure = Procedure {
    operation: "member replace",
    versions: ETCD_VERSIONS,
    min_points: 32,
    // After the addition, the start, the stop and the removal, each with and without the journal.
    points: &[
        ("acted add_member", 1),
        ("acted stop_member", 1),
        ("outcome add_member", 1),
        ("acted start_member", 1),
        ("outcome start_member", 1),
        ("acted remove_member", 1),
        ("acted stop_member", 1),
        ("acted remove_member", 1),
    ],
    prepare: |cluster| {
        cluster.run_etcdctl(&["put", "kept", "before"]);
        let ids = member_ids(cluster);
        let (old, new) = if ids.contains_key("infra2") { ("infra2", "infra4") } else { ("infra4", "infra2") };
        let args = json!({ "member": old, "name": new, "peer_urls": [cluster.find_free_peer_url()] });
        (args, json!({ "old": old, "new": new }))
    },
    check: |cluster, before| {
        let ids = member_ids(cluster);
        let old = before["old"].as_str().unwrap();
        let new = before["new"].as_str().unwrap();
        assert!(!ids.contains_key(old) && ids.contains_key(new), "{ids:?}");
        check_old_key(cluster, new);
        let old = cluster.sandbox.member_rows().unwrap().into_iter().find(|row| row.name == old);
        assert!(old.is_none_or(|row| row.pid.is_none()), "the old member is still running");
    },
    repeat_errors: &[],
};

pub(super) const RELOCATE_AND_RETIRE: Procedure = Procedure {
    points: &[
        ("acted remove_member", 1),
        ("acted remove_member", 1),
        ("acted update_profile", 1),
        ("step disable_at_boot", 1),
    ],
    prepare: |cluster| {
        let (mut args, before) = (RELOCATE.prepare)(cluster);
        args["retire"] = json!(true);
        (args, before)
    },
    check: |cluster, before| {
        (RELOCATE.check)(cluster, before);
        check_retired(cluster, before["old"].as_str().unwrap());
    },
    ..RELOCATE
};

fn check_retired(cluster: &TestCluster, name: &str) {
    assert!(!member_ids(cluster).contains_key(name));
    assert!(!cluster.sandbox.directory().join(format!("{name}.data/member")).exists());
    assert_eq!(cluster.profile().endpoints.len(), 3);
}

pub(super) const JOIN: Procedure = Procedure {
    operation: "member add",
    versions: ETCD_VERSIONS,
    min_points: 28,
    points: &[
        ("acted add_member", 1),
        ("acted start_member", 1),
        ("acted start_member", 1),
        ("acted promote_member", 1),
    ],
    prepare: |cluster| {
        cluster.run_etcdctl(&["put", "kept", "before"]);
        (json!({ "name": "infra5", "peer_urls": [cluster.find_free_peer_url()], "start": true }), Json::Null)
    },
    check: |cluster, _| {
        check_old_key(cluster, "infra5");
        assert_eq!(cluster.call("quorum", json!({})).unwrap()["voters"], 4);
        cluster.call("member remove", json!({ "member": "infra5", "retire": true })).unwrap();
    },
    repeat_errors: &[],
};

pub(super) const RETIRE: Procedure = Procedure {
    operation: "member remove",
    versions: ETCD_VERSIONS,
    min_points: 20,
    points: &[
        ("acted stop_member", 1),
        ("acted remove_member", 1),
        ("acted remove_member", 1),
        ("acted set_data_aside", 1),
    ],
    prepare: |cluster| {
        cluster.call("member add", (JOIN.prepare)(cluster).0).unwrap();
        (json!({ "member": "infra5", "retire": true }), Json::Null)
    },
    check: |cluster, _| check_retired(cluster, "infra5"),
    repeat_errors: &["member_not_found"],
};

pub(super) const RESTART: Procedure = Procedure {
    operation: "rolling-restart",
    versions: ETCD_VERSIONS,
    min_points: 16,
    // At `acted` the restarted member does not serve yet. `interrupted.rs` tests a crash between stop and start.
    points: &[
        ("acted restart_member", 1),
        ("outcome restart_member", 1),
        ("intent restart_member", 2),
        ("acted restart_member", 2),
        ("step move_leader", 1),
        ("outcome move_leader", 1),
        ("acted restart_member", 3),
        ("step restart_member", 3),
    ],
    prepare: |cluster| (json!({ "settle": "0s" }), process_ids(cluster)),
    check: |cluster, before| {
        let now = process_ids(cluster);
        for (name, process) in before.as_object().unwrap() {
            assert_ne!(process, &now[name], "{name} was not restarted");
        }
    },
    repeat_errors: &[],
};

/// Each run sets a quota that no member has.
pub(super) const SET_SETTING: Procedure = Procedure {
    operation: "setting set",
    points: &[
        ("acted restart_with_settings", 1),
        ("intent restart_with_settings", 2),
        ("outcome move_leader", 1),
        ("acted restart_with_settings", 3),
    ],
    prepare: |cluster| {
        let quota = list_quotas(cluster)[0].as_i64().unwrap() + 1;
        (json!({ "settings": [format!("quota-backend-bytes={quota}")], "settle": "0s" }), json!(quota))
    },
    check: |cluster, quota| assert_eq!(list_quotas(cluster), vec![quota.clone(); 3]),
    ..RESTART
};

pub(super) const UNSET_SETTING: Procedure = Procedure {
    operation: "setting unset",
    prepare: |cluster| {
        cluster.call("setting set", (SET_SETTING.prepare)(cluster).0).unwrap();
        (json!({ "names": ["quota-backend-bytes"], "settle": "0s" }), json!(2_i64 << 30))
    },
    ..SET_SETTING
};

/// Returns the quotas that the members run with.
pub(crate) fn list_quotas(cluster: &TestCluster) -> Vec<Json> {
    let rows = cluster.call("status", json!({})).unwrap();
    rows.as_array().unwrap().iter().map(|row| row["db_quota"].clone()).collect()
}

pub(super) const DEFRAG: Procedure = Procedure {
    operation: "defrag",
    versions: ETCD_VERSIONS,
    min_points: 16,
    points: &[
        ("acted defragment", 1),
        ("outcome defragment", 1),
        ("intent defragment", 2),
        ("acted defragment", 2),
        ("step move_leader", 1),
        ("outcome move_leader", 1),
        ("acted defragment", 3),
        ("step defragment", 3),
    ],
    prepare: |cluster| {
        for _ in 0..3 {
            cluster.put_hundred(&"x".repeat(9_000));
        }
        cluster.call("compact", json!({ "keep": 0, "physical": true })).unwrap();
        (json!({}), Json::Null)
    },
    check: |cluster, _| {
        for row in cluster.call("status", json!({})).unwrap().as_array().unwrap() {
            let free = row["db_size"].as_i64().unwrap() - row["db_in_use"].as_i64().unwrap();
            assert!(free < 1_000_000, "{row}");
        }
    },
    repeat_errors: &[],
};

pub(super) const SPACE: Procedure = Procedure {
    operation: "space recover",
    versions: ETCD_VERSIONS,
    min_points: 36,
    points: &[
        ("acted compact", 1),
        ("outcome save_snapshot", 1),
        ("intent defragment", 2),
        ("acted defragment", 3),
        ("step check_space", 1),
        ("intent disarm_alarm", 1),
        ("acted disarm_alarm", 1),
        ("intent prove_write", 1),
    ],
    prepare: |cluster| {
        cluster.run_etcdctl(&["put", "kept", "older"]);
        cluster.run_etcdctl(&["put", "kept", "newest"]);
        cluster.raise_alarm(AlarmType::Nospace, "infra2");
        (json!({ "quota": "2GiB" }), Json::Null)
    },
    check: |cluster, _| {
        assert_eq!(cluster.run_etcdctl(&["get", "--print-value-only", "kept"]).trim(), "newest");
        assert_eq!(cluster.run_etcdctl(&["alarm", "list"]), "");
    },
    repeat_errors: &[],
};

pub(super) const COMPACT: Procedure = Procedure {
    operation: "compact",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        for value in ["older", "newest"] {
            cluster.run_etcdctl(&["put", "kept", value]);
        }
        let revision = cluster.call("quorum", json!({})).unwrap()["revision"].clone();
        (json!({ "revision": revision }), revision)
    },
    check: |cluster, before| {
        let at = |revision: i64| {
            let revision = format!("--rev={revision}");
            cluster.run_etcdctl_with_input(&["get", "--print-value-only", &revision, "kept"], "")
        };
        let revision = before.as_i64().unwrap();
        assert_eq!(at(revision).unwrap().trim(), "newest");
        let older = at(revision - 1).unwrap_err();
        assert!(older.contains("required revision has been compacted"), "{older}");
    },
    repeat_errors: &[],
};

pub(super) const DISARM: Procedure = Procedure {
    operation: "alarm disarm",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        cluster.raise_alarm(AlarmType::Nospace, "infra2");
        assert!(cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE"), "the alarm was not raised");
        (json!({ "quota": "2GiB" }), Json::Null)
    },
    check: |cluster, _| assert_eq!(cluster.run_etcdctl(&["alarm", "list"]), ""),
    repeat_errors: &[],
};

/// Adds a learner without starting it, and returns its ID.
fn add_unstarted_learner(cluster: &TestCluster) -> String {
    let known: Vec<String> = member_ids(cluster).into_values().collect();
    let url = cluster.find_free_peer_url();
    let add = ["member", "add", "infra4", "--learner", "--peer-urls", &url];
    // For some seconds after its start, etcd refuses new members.
    wait_until("a member can be added", || cluster.run_etcdctl_with_input(&add, ""));
    member_ids(cluster).into_values().find(|id| !known.contains(id)).unwrap()
}

/// Returns the member IDs by peer URL.
fn ids_by_peer_url(cluster: &TestCluster) -> BTreeMap<String, String> {
    let members = cluster.call("member list", json!({})).unwrap();
    let text = |value: &Json| value.as_str().unwrap().to_owned();
    members.as_array().unwrap().iter().map(|row| (text(&row["peer_urls"][0]), text(&row["member_id"]))).collect()
}

pub(super) const ADD: Procedure = Procedure {
    operation: "member add",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        // This returns only when the cluster accepts new members.
        cluster.run_etcdctl(&["member", "remove", &add_unstarted_learner(cluster)]);
        let url = cluster.find_free_peer_url();
        (json!({ "name": "infra4", "peer_urls": [url] }), json!(url))
    },
    check: |cluster, before| {
        let members = ids_by_peer_url(cluster);
        assert_eq!(members.len(), 4, "{members:?}");
        cluster.run_etcdctl(&["member", "remove", &members[before.as_str().unwrap()]]);
    },
    repeat_errors: &[],
};

pub(super) const UPDATE: Procedure = Procedure {
    operation: "member update",
    // Refused on 3.4, where an update makes a learner a voter.
    versions: &["3.5", "3.6", "3.7"],
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        let id = add_unstarted_learner(cluster);
        let url = cluster.find_free_peer_url();
        (json!({ "member": id, "peer_urls": [url] }), json!({ "id": id, "url": url }))
    },
    check: |cluster, before| {
        let id = before["id"].as_str().unwrap();
        assert_eq!(ids_by_peer_url(cluster)[before["url"].as_str().unwrap()], id);
        cluster.run_etcdctl(&["member", "remove", id]);
    },
    repeat_errors: &[],
};

pub(super) const REMOVE: Procedure = Procedure {
    operation: "member remove",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        let id = add_unstarted_learner(cluster);
        (json!({ "member": id }), json!(id))
    },
    check: |cluster, before| {
        let ids = member_ids(cluster);
        assert!(ids.len() == 3 && ids.values().all(|id| before != id.as_str()), "{ids:?}");
    },
    // Without the journal, a removed member looks like one that never existed.
    repeat_errors: &["member_not_found"],
};

pub(super) const PROMOTE: Procedure = Procedure {
    operation: "member promote",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        cluster.kill(&["infra2"]);
        cluster.run_etcdctl(&["member", "remove", &member_ids(cluster)["infra2"]]);
        let member = cluster.member("infra2");
        shared_runner().block_on(member.archive_data()).unwrap();
        let add = ["member", "add", "infra2", "--learner", "--peer-urls", member.peer_url()];
        let added = wait_until("the member is added", || cluster.run_etcdctl_with_input(&add, ""));
        let start = added.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=")).unwrap();
        cluster.join("infra2", &json!(start.trim_matches('"')));
        (json!({ "member": "infra2" }), Json::Null)
    },
    check: |cluster, _| {
        let members = cluster.call("member list", json!({})).unwrap();
        assert_eq!(get_row(&members, "infra2")["is_learner"], false);
    },
    repeat_errors: &["invalid_argument"],
};

pub(super) const MOVE: Procedure = Procedure {
    operation: "leader move",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        let follower = cluster.list_followers().remove(0);
        (json!({ "member": follower }), json!(follower))
    },
    check: |cluster, before| assert_eq!(before, cluster.wait_for_leader().as_str()),
    repeat_errors: &[],
};

/// Returns the minor version before that of the cluster.
fn previous_version(cluster: &TestCluster) -> &'static str {
    if cluster.tools.version.starts_with("3.6") { "3.5" } else { "3.6" }
}

/// Waits until `downgrade status` reports a stage.
fn wait_for_downgrade_stage(cluster: &TestCluster, stage: &str) {
    wait_until(stage, || {
        let report = cluster.call("downgrade status", json!({})).map_err(|error| format!("{error:?}"))?;
        if report["stage"] == stage { Ok(()) } else { Err(report.to_string()) }
    });
}

pub(super) const ENABLE_DOWNGRADE: Procedure = Procedure {
    operation: "downgrade enable",
    versions: &["3.6", "3.7"],
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        cluster.wait_for_storage_version();
        (json!({ "version": previous_version(cluster) }), Json::Null)
    },
    check: |cluster, _| {
        wait_for_downgrade_stage(cluster, "ready");
        cluster.call("downgrade cancel", json!({})).unwrap();
        wait_for_downgrade_stage(cluster, "inactive");
    },
    repeat_errors: &[],
};

pub(super) const CANCEL_DOWNGRADE: Procedure = Procedure {
    operation: "downgrade cancel",
    versions: &["3.6", "3.7"],
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        cluster.wait_for_storage_version();
        cluster.call("downgrade enable", json!({ "version": previous_version(cluster) })).unwrap();
        wait_for_downgrade_stage(cluster, "ready");
        (json!({}), Json::Null)
    },
    check: |cluster, _| wait_for_downgrade_stage(cluster, "inactive"),
    repeat_errors: &[],
};

/// Restores 400 keys in four transactions.
pub(super) const UNDELETE: Procedure = Procedure {
    operation: "undelete",
    versions: ETCD_VERSIONS,
    min_points: 4,
    points: ONE_STEP,
    prepare: |cluster| {
        for hundred in 0..4 {
            let puts: String = (0..100).map(|number| format!("put /app/{hundred}{number:02} {number}\n")).collect();
            cluster.run_etcdctl_with_input(&["txn"], &format!("\n{puts}\n\n")).unwrap();
        }
        let before = cluster.run_etcdctl(&["get", "--prefix", "/app/"]);
        cluster.run_etcdctl(&["del", "--prefix", "/app/"]);
        (json!({ "prefix": "/app/" }), json!(before))
    },
    check: |cluster, before| assert_eq!(json!(cluster.run_etcdctl(&["get", "--prefix", "/app/"])), *before),
    repeat_errors: &[],
};

/// Deletes keys after a snapshot.
pub(super) const DELETE: Procedure = Procedure {
    operation: "delete",
    versions: ETCD_VERSIONS,
    min_points: 8,
    points: &[
        ("acted delete_keys", 1),
        ("acted save_snapshot", 1),
        ("outcome delete_keys", 1),
        ("acted delete_keys", 1),
    ],
    prepare: |cluster| {
        cluster.run_etcdctl_with_input(&["txn"], "\nput /gone/1 a\nput /gone/2 b\n\n\n").unwrap();
        (json!({ "prefix": "/gone/", "snapshot_first": true }), Json::Null)
    },
    check: |cluster, _| assert_eq!(cluster.run_etcdctl(&["get", "--prefix", "/gone/"]), ""),
    repeat_errors: &[],
};
