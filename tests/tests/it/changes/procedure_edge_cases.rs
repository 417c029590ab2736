//! Edge cases of procedures: CORRUPT alarms, existing files, lost data, closures without effect, and orphaned alarms.

use std::cell::Cell;

use etcd_client::AlarmType;
use etcdsh_core::context::CancelToken;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::value::Value;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, TestCluster, get_column, json_to_record, run_on_versions, select_versions,
    shared_runner, value_to_json as to_json, wait_until, with_tls,
};
use serde_json::{Value as Json, json};

use crate::changes::crash_points::procedures::check_old_key;
use crate::changes::procedure_faults::list_member_ids;

/// Returns the ID of the newest run.
fn newest_run(cluster: &TestCluster) -> Json {
    cluster.call("change list", json!({})).unwrap()[0]["id"].clone()
}

/// A cluster with a CORRUPT alarm refuses every write, including the lock of a change. The replacement works without
/// the lock; other procedures that take members down are refused.
#[test]
fn corrupt_member_is_replaced() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        let old = list_member_ids(&cluster)["infra2"].clone();
        cluster.raise_alarm(AlarmType::Corrupt, "infra2");
        for operation in ["rolling-restart", "defrag"] {
            let refused = cluster.call(operation, json!({})).unwrap_err();
            assert_eq!(refused.code(), "corrupt_alarm", "{refused:?}");
        }
        let report = cluster.call("member replace", json!({ "member": "infra2" })).unwrap();
        assert!(get_column(&report["steps"], "step").contains(&&json!("disarm_alarm")), "{report}");
        assert_ne!(list_member_ids(&cluster)["infra2"], old);
        cluster.wait_until_healthy(3);
        cluster.run_etcdctl(&["put", "taken", "again"]);
    });
}

/// An existing file is never overwritten or used as the snapshot of this run, even after `change resume`.
#[test]
fn existing_file_is_not_used_as_snapshot() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.kill_and_wait_for_others("infra2");
    cluster.write_file("yesterday.db", "yesterday");
    let file = cluster.path().join("yesterday.db");
    let args = json!({ "member": "infra2", "snapshot": file });
    for dry_run in [true, false] {
        let mut args = args.clone();
        args["dry_run"] = json!(dry_run);
        let refused = cluster.call("member replace", args).unwrap_err();
        assert_eq!((refused.code(), refused.argument_name()), ("file_exists", Some("snapshot")), "{refused:?}");
    }
    // The snapshot fails, a file appears at its path, and the run is resumed.
    std::fs::remove_file(&file).unwrap();
    let new_path = file.parent().unwrap().join("late/yesterday.db");
    let failed = cluster.call("member replace", json!({ "member": "infra2", "snapshot": new_path })).unwrap_err();
    assert_eq!(failed.code(), "no_snapshot", "{failed:?}");
    std::fs::create_dir(new_path.parent().unwrap()).unwrap();
    std::fs::write(&new_path, "yesterday").unwrap();
    let refused = cluster.call("change resume", json!({ "id": newest_run(&cluster) })).unwrap_err();
    assert_eq!((refused.code(), refused.argument_name()), ("file_exists", Some("snapshot")), "{refused:?}");
    std::fs::remove_file(&new_path).unwrap();
    assert_eq!(cluster.call("change resume", json!({ "id": newest_run(&cluster) })).unwrap()["ok"], true);
    assert!(std::fs::metadata(&new_path).unwrap().len() > 10_000, "the snapshot was saved there");
    cluster.wait_until_healthy(3);
}

/// The new member has joined, and its data is lost before the run is resumed: etcd issues 10254, 20269 and 21178.
#[test]
fn resume_replaces_member_whose_data_were_lost() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        cluster.kill(&["infra2"]);
        // Step 5 follows the removal, the renaming of the data directory and the adding.
        let ended =
            cluster.run_until_crash("sandbox", &["acted"], Some(5), "member replace", &json!({ "member": "infra2" }));
        assert!(matches!(ended, CrashOutcome::Crashed), "{ended:?}");
        wait_until("the new member has published its name", || match list_member_ids(&cluster).get("infra2") {
            Some(_) => Ok(()),
            None => Err("it has not".to_owned()),
        });
        let joined = list_member_ids(&cluster)["infra2"].clone();
        let member = cluster.member("infra2");
        shared_runner().block_on(member.stop()).unwrap();
        shared_runner().block_on(member.archive_data()).unwrap();
        let restart = json!({ "members": ["infra2"] });
        assert_eq!(cluster.call("rolling-restart", restart).unwrap_err().code(), "data_missing");
        let report = cluster.call("change resume", json!({ "id": newest_run(&cluster) })).unwrap();
        let steps = get_column(&report["steps"], "step");
        assert!(steps.contains(&&json!("remove_member")) && steps.contains(&&json!("add_member")), "{report}");
        assert_ne!(list_member_ids(&cluster)["infra2"], joined);
        cluster.wait_until_healthy(3);
    });
}

/// A closure that restarts no member stops the run before the next member.
#[test]
fn closure_without_restart_stops_the_run() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    let called = Cell::new(0);
    let nothing = |_: Value| {
        called.set(called.get() + 1);
        Ok(Value::Null)
    };
    let mut args = json_to_record(json!({ "wait": "2s" }));
    args.insert("restart", Value::Closure(0));
    let run = |args| {
        let caller = &cluster.caller;
        let profile = cluster.profile();
        caller.call_for_value_with_closures(
            &profile,
            "rolling-restart",
            args,
            &|_| {},
            &[Box::new(nothing)],
            CancelToken::new(),
        )
    };
    let error = run(args.clone()).unwrap_err();
    assert_eq!((error.code(), called.get()), ("not_restarted", 1), "{error:?}");
    args.insert("allow", Value::List(vec![Value::from("not_restarted")]));
    args.insert("settle", Value::from("0s"));
    assert_eq!(to_json(&run(args).unwrap())["ok"], true);
    assert_eq!(called.get(), 4);
}

/// The only member of a cluster gets another name and peer URL.
#[test]
fn only_member_gets_new_name_and_peer_url() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        cluster.run_etcdctl(&["put", "kept", "before"]);
        let args = json!({ "member": "infra1", "name": "infra2", "peer_urls": [cluster.find_free_peer_url()] });
        let report = cluster.call("member replace", args).unwrap();
        assert_eq!(report["after"]["verdict"], "healthy", "{report}");
        assert_eq!(list_member_ids(&cluster).into_keys().collect::<Vec<_>>(), ["infra2"]);
        check_old_key(&cluster, "infra2");
    });
}

/// The alarm of a removed member still blocks writes. `member remove` disarms the alarms of the member.
#[test]
fn alarm_of_removed_member_is_reported() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    let old = list_member_ids(&cluster)["infra2"].clone();
    cluster.raise_alarm(AlarmType::Nospace, "infra2");
    // etcdctl leaves the alarm.
    cluster.remove_with_etcdctl(&old);
    assert_eq!(cluster.call("quorum", json!({})).unwrap()["verdict"], "degraded");
    let rows = cluster.call("health", json!({})).unwrap();
    assert_eq!(get_column(&rows, "verdict"), [&json!("degraded"); 2], "{rows}");
    assert!(rows[0]["error"].as_str().unwrap().contains(&old), "{rows}");
    cluster.call("alarm disarm", json!({ "member": old, "quota": "2GiB" })).unwrap();
    assert_eq!(cluster.call("quorum", json!({})).unwrap()["verdict"], "healthy");
    cluster.raise_alarm(AlarmType::Nospace, "infra3");
    let report = cluster.call("member remove", json!({ "member": "infra3", "allow": ["member_healthy"] })).unwrap();
    assert_eq!(get_column(&report["steps"], "step").last(), Some(&&json!("disarm_alarm")), "{report}");
    assert_eq!(cluster.call("quorum", json!({})).unwrap()["verdict"], "healthy");
}
