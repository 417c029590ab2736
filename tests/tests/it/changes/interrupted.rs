//! Ctrl-C during a step on a host. A stopped member is started again first.

use std::cell::RefCell;

use etcdsh_core::context::CancelToken;
use etcdsh_core::event::OperationEvent;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, TestCluster, get_column, json_to_record, run_on_versions, select_versions,
    value_to_json as to_json, wait_until,
};
use serde_json::json;

use crate::changes::procedure_faults::{list_member_ids, list_process_ids, resume_newest_run};
use etcdsh_tests::failures::error_text;

/// Cancels an operation at the start of this step. Returns the text of its error, and the warnings.
fn interrupt_at_step(cluster: &TestCluster, step: &str, name: &str, args: serde_json::Value) -> (String, Vec<String>) {
    let cancel = CancelToken::new();
    let warnings = RefCell::new(Vec::new());
    let events = |event: &OperationEvent| match event {
        OperationEvent::Intent { step: begun, .. } if begun == step => cancel.cancel(),
        OperationEvent::Warning { message } => warnings.borrow_mut().push(message.clone()),
        _ => {}
    };
    let caller = &cluster.caller;
    let ended = caller.call_for_value_with_closures(
        &cluster.profile(),
        name,
        json_to_record(args),
        &events,
        &[],
        cancel.clone(),
    );
    let error = ended.unwrap_err();
    assert_eq!(error.code(), "interrupted", "{}", error_text(&error));
    let report = to_json(&error.partial_report().unwrap());
    assert!(!get_column(&report["steps"], "outcome").is_empty(), "{report}");
    (error_text(&error), warnings.into_inner())
}

#[test]
fn an_interrupted_restart_starts_the_member_first() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        let before = list_process_ids(&cluster);
        let (message, warnings) =
            interrupt_at_step(&cluster, "restart_member", "rolling-restart", json!({ "settle": "1s" }));
        let after = list_process_ids(&cluster);
        let restarted: Vec<&String> =
            after.iter().filter(|(name, pid)| before[*name] != **pid).map(|(n, _)| n).collect();
        let [restarted] = restarted.as_slice() else { panic!("{before:?} {after:?}") };
        assert!(matches!(&warnings[..], [only] if only.contains(restarted.as_str())), "{warnings:?}");
        assert!(message.contains("change resume "), "{message}");
        // The member starts without a resume.
        cluster.wait_until_healthy(3);
        resume_newest_run(&cluster);
        cluster.wait_until_healthy(3);
        let last = list_process_ids(&cluster);
        assert!(last.iter().all(|(name, pid)| before[name] != *pid), "{before:?} {last:?}");
    });
}

/// The member to replace is down during these steps, and may stay so until the change is resumed.
#[test]
fn an_interrupted_replacement_is_resumed() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        for step in ["stop_member", "set_data_aside", "start_member"] {
            let old = list_member_ids(&cluster);
            if step == "stop_member" {
                // The member does not respond, but its process exists.
                cluster.pause("infra2");
            } else {
                cluster.use_long_timeout();
                cluster.call("sandbox break", json!({ "member": "infra2", "how": "stale-data" })).unwrap();
            }
            // If it was the leader, no user can log in until the others have elected one.
            cluster.wait_until_serving(&["infra1", "infra3"]);

            let (message, _) = interrupt_at_step(&cluster, step, "member replace", json!({ "member": "infra2" }));
            assert!(message.contains("change resume "), "{message}");

            // A member that shuts down closes its client port first, and is then only unreachable.
            if step == "stop_member" {
                wait_until("infra2 has ended", || match cluster.member("infra2").to_row().unwrap().state.word() {
                    "running" => Err("it is running".to_owned()),
                    _ => Ok(()),
                });
            }

            resume_newest_run(&cluster);
            cluster.wait_until_healthy(3);
            assert_ne!(list_member_ids(&cluster)["infra2"], old["infra2"]);
        }
    });
}

/// A driver stops and starts a member within one step. The program is killed in between.
#[test]
fn a_resumed_restart_starts_the_stopped_member_first() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        let before = list_process_ids(&cluster);
        let args = json!({ "settle": "1s" });
        assert_eq!(
            cluster.run_until_crash("sandbox", &["intent"], Some(1), "rolling-restart", &args),
            CrashOutcome::Crashed
        );
        let runs = cluster.call("change list", json!({})).unwrap();
        let shown = cluster.call("change show", json!({ "id": runs[0]["id"] })).unwrap();
        let name = shown["steps"][0]["action"]["name"].as_str().unwrap().to_owned();
        cluster.kill(&[&name]);
        // A new restart that leaves this member out stops no other member.
        let others: Vec<_> = before.keys().filter(|other| **other != name).collect();
        let error = cluster.call("rolling-restart", json!({ "members": others })).unwrap_err();
        assert_eq!(error.code(), "others_unhealthy", "{}", error_text(&error));
        resume_newest_run(&cluster);
        cluster.wait_until_healthy(3);
        let after = list_process_ids(&cluster);
        assert!(after.iter().all(|(name, pid)| before[name] != *pid), "{before:?} {after:?}");
    });
}
