//! Concurrent changes: a second operator, a killed run that still holds the lock, and members that are removed during a
//! run.

use std::cell::{Cell, RefCell};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use etcdsh_core::context::CancelToken;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::value::Value;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, TestCaller, TestCluster, get_column, json_to_record, run_on_versions, select_versions,
    value_to_json as to_json, wait_until, wait_until_within, without_tls,
};
use serde_json::json;

use crate::changes::procedure_faults::{
    call_with_events, list_member_ids, list_process_ids, resume_newest_run, run_on_other_thread,
};
use etcdsh_tests::failures::error_text;

/// Returns the home and the profile of another user of the same cluster.
fn make_other_user(cluster: &TestCluster) -> (TestCaller, Profile) {
    let caller = TestCaller::new();
    let profile = Profile { hosts: None, ..cluster.profile() };
    (caller, profile)
}

#[test]
fn second_change_waits_for_the_first() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        run_second_operator(&TestCluster::start(setup.version, setup.options))
    });
}

/// Runs `meanwhile` while the closure of a rolling restart waits, with the member up or down. The restart continues on
/// a message, and must succeed.
fn run_during_restart(cluster: &TestCluster, down: bool, meanwhile: impl FnOnce(&mpsc::Sender<()>)) {
    let follower = cluster.list_followers().remove(0);
    let (began, has_begun) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let first = scope.spawn(move || {
            let hold = |member: Value| {
                let name = to_json(&member)["name"].as_str().unwrap().to_owned();
                if down {
                    cluster.kill(&[&name]);
                }
                began.send(()).unwrap();
                resumed.recv_timeout(Duration::from_secs(120)).unwrap();
                if down {
                    cluster.call("sandbox restart", json!({ "member": name }))?;
                }
                Ok(Value::Null)
            };
            // No downtime is seen of a member that stays up.
            let allow: &[&str] = if down { &[] } else { &["not_restarted"] };
            let mut args = json_to_record(json!({ "members": [follower], "settle": "1s", "allow": allow }));
            args.insert("restart", Value::Closure(0));
            let caller = &cluster.caller;
            let profile = cluster.profile();
            let cancel = CancelToken::new();
            caller.call_for_value_with_closures(&profile, "rolling-restart", args, &|_| {}, &[Box::new(hold)], cancel)
        });
        has_begun.recv_timeout(Duration::from_secs(60)).unwrap();
        meanwhile(&resume);
        assert_eq!(to_json(&first.join().unwrap().unwrap())["ok"], true);
    });
}

fn run_second_operator(cluster: &TestCluster) {
    run_during_restart(cluster, false, |go_on| {
        let (caller, profile) = make_other_user(cluster);
        let waited = RefCell::new(String::new());
        let start = Instant::now();
        let error =
            caller.call_for_value_with_events(&profile, "defrag", json_to_record(json!({ "wait": "3s" })), &|event| {
                if let OperationEvent::Waiting { status, .. } = event {
                    waited.replace(status.clone());
                }
            });
        let error = error.unwrap_err();
        // The holder of the lock is known to be alive, so the call ends after `wait`.
        assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());
        assert_eq!(error.code(), "change_under_way", "{}", error_text(&error));
        // Both name the operation and the run that hold the lock.
        let runs = cluster.call("change list", json!({})).unwrap();
        for part in ["rolling-restart", runs[0]["id"].as_str().unwrap()] {
            assert!(error.to_string().contains(part) && waited.borrow().contains(part), "{part}: {error} {waited:?}");
        }
        assert_eq!(error.send_state().map(etcdsh_core::error::SendState::as_str), Some("never"));
        // Changes of the membership are refused too, although the member that is being restarted still serves.
        for (operation, peer_urls) in
            [("member remove", json!([])), ("member update", json!([cluster.find_free_peer_url()]))]
        {
            let mut args = json!({ "member": cluster.wait_for_leader(), "wait": "3s", "allow": ["quorum_at_risk"] });
            if operation == "member update" {
                args["peer_urls"] = peer_urls;
            } else {
                args["allow"] = json!(["quorum_at_risk", "member_healthy"]);
            }
            let error = caller.call(&profile, operation, args).unwrap_err();
            assert_eq!(error.code(), "change_under_way", "{operation}: {}", error_text(&error));
        }
        // It starts during the first change, and waits for its end.
        let has_waited = Cell::new(false);
        let report = caller.call_for_value_with_events(&profile, "defrag", json_to_record(json!({})), &|event| {
            if let (OperationEvent::Waiting { .. }, false) = (event, has_waited.get()) {
                has_waited.set(true);
                go_on.send(()).unwrap();
            }
        });
        assert!(has_waited.get(), "it did not wait");
        assert_eq!(to_json(&report.unwrap())["ok"], true);
    });
    assert_eq!(cluster.run_etcdctl(&["get", "etcdsh/change"]), "", "the lock was released");
}

/// A member is down because of another change. The error names that change, not the member.
#[test]
fn change_during_a_restart_names_the_other_change() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let cluster = &TestCluster::start(setup.version, setup.options);
        run_during_restart(cluster, true, |go_on| {
            let (caller, profile) = make_other_user(cluster);
            let error = caller.call(&profile, "defrag", json!({})).unwrap_err();
            assert_eq!(error.code(), "change_under_way", "{}", error_text(&error));
            go_on.send(()).unwrap();
        });
        // The lock is free again.
        cluster.kill(&["infra2"]);
        let error = cluster.call("defrag", json!({ "members": ["infra1"] })).unwrap_err();
        assert_eq!(error.code(), "others_unhealthy", "{}", error_text(&error));
    });
}

/// Both replace the same broken member. The second plan was made before the first replacement ended.
#[test]
fn second_replacement_of_a_member_is_refused_as_stale() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = &TestCluster::start(setup.version, setup.options);
        cluster.call("sandbox break", json!({ "member": "infra2", "how": "stale-data" })).unwrap();
        let old = list_member_ids(cluster);
        let (planned, waits) = mpsc::channel();
        std::thread::scope(|scope| {
            let (go, goes) = mpsc::channel::<()>();
            let first = scope.spawn(move || {
                let has_lock = Cell::new(false);
                let hold = |event: &OperationEvent| {
                    if matches!(event, OperationEvent::Step { .. }) && !has_lock.replace(true) {
                        planned.send(()).unwrap();
                        goes.recv_timeout(Duration::from_secs(60)).unwrap();
                    }
                };
                call_with_events(cluster, "member replace", json!({ "member": "infra2" }), &hold)
            });
            waits.recv_timeout(Duration::from_secs(60)).unwrap();
            let has_waited = Cell::new(false);
            // It waits for the lock, so its plan is made.
            let second = call_with_events(cluster, "member replace", json!({ "member": "infra2" }), &|event| {
                if matches!(event, OperationEvent::Waiting { status, .. } if status.contains("member replace"))
                    && !has_waited.replace(true)
                {
                    go.send(()).unwrap();
                }
            });
            assert!(has_waited.get(), "it did not wait: {second:?}");
            assert_eq!(first.join().unwrap().unwrap()["ok"], true);
            let error = second.unwrap_err();
            assert_eq!(error.code(), "stale_plan", "{}", error_text(&error));
        });
        // The new member is still there.
        cluster.wait_until_healthy(3);
        let new = list_member_ids(cluster);
        assert!(new.len() == 3 && new["infra2"] != old["infra2"], "{new:?}");
    });
}

#[test]
fn lock_of_a_killed_run_is_taken_over() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        take_over_lock(&TestCluster::start(setup.version, setup.options))
    });
}

fn take_over_lock(cluster: &TestCluster) {
    // A kill between the stop and the start of a member would leave the member down.
    let args = json!({ "settle": "1s" });
    let outcome = cluster.run_until_crash("sandbox", &["outcome restart_member"], Some(1), "rolling-restart", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);
    assert!(cluster.run_etcdctl(&["get", "etcdsh/change"]).contains("rolling-restart"), "the lock outlives its holder");
    cluster.wait_until_healthy(3);
    let (caller, profile) = make_other_user(cluster);
    let start = Instant::now();
    let first = Cell::new(None);
    let report = caller.call_for_value_with_events(&profile, "defrag", json_to_record(json!({})), &|event| {
        if let (OperationEvent::Step { .. }, None) = (event, first.get()) {
            first.set(Some(start.elapsed()));
        }
    });
    assert_eq!(to_json(&report.unwrap())["ok"], true);
    let first = first.get().expect("a step began");
    eprintln!("the lock was taken over within {first:?}");
    assert!(first < Duration::from_secs(20), "the lock was not taken over before it expired: {first:?}");
    // The killed run is listed as interrupted, and can be resumed.
    resume_newest_run(cluster);
}

#[test]
fn resume_on_another_cluster_is_refused() {
    let mine = TestCluster::start("3.6", without_tls(3));
    let other = TestCluster::start("3.6", without_tls(3));
    let crashed = mine.run_until_crash("sandbox", &["step"], Some(2), "rolling-restart", &json!({ "settle": "1s" }));
    assert_eq!(crashed, CrashOutcome::Crashed);
    let id = mine.call("change list", json!({})).unwrap()[0]["id"].clone();
    let before = (
        other.call("member list", json!({})).unwrap(),
        list_process_ids(&other),
        other.observe().unwrap().newest_revision(),
    );
    let profile = Profile { hosts: mine.profile().hosts, ..other.profile() };
    let error = mine.caller.call(&profile, "change resume", json!({ "id": id })).unwrap_err();
    assert_eq!(error.code(), "cluster_mismatch", "{}", error_text(&error));
    assert!(error.help().is_some(), "{}", error_text(&error));
    let after = (
        other.call("member list", json!({})).unwrap(),
        list_process_ids(&other),
        other.observe().unwrap().newest_revision(),
    );
    assert_eq!(before, after);
    resume_newest_run(&mine);
}

#[test]
fn concurrent_resumes_run_once() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let crashed = cluster.run_until_crash("sandbox", &["step"], Some(2), "rolling-restart", &json!({ "settle": "1s" }));
    assert_eq!(crashed, CrashOutcome::Crashed);
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].clone();
    let resume = || cluster.call("change resume", json!({ "id": id }));
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(resume);
        let second = scope.spawn(resume);
        (first.join().unwrap(), second.join().unwrap())
    });
    let refused = match (first, second) {
        (Ok(report), Err(error)) | (Err(error), Ok(report)) => {
            assert_eq!(report["ok"], true, "{report}");
            error
        }
        other => panic!("{other:?}"),
    };
    assert!(["already_resumed", "run_running", "run_over"].contains(&refused.code()), "{}", error_text(&refused));
    let runs = cluster.call("change list", json!({})).unwrap();
    let show = |run: &serde_json::Value| cluster.call("change show", json!({ "id": run["id"] })).unwrap();
    let restarts = runs.as_array().unwrap().iter().map(show).map(|run| {
        let steps = run["steps"].as_array().unwrap().clone();
        steps.iter().filter(|step| step["step"] == "restart_member" && step["outcome"] == "done").count()
    });
    assert_eq!(restarts.sum::<usize>(), 3, "{runs}");
    cluster.wait_until_healthy(3);
}

#[test]
fn step_for_a_removed_member_is_refused() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        remove_planned_member(&TestCluster::start(setup.version, SandboxOptions { members: 4, ..setup.options }))
    });
}

fn remove_planned_member(cluster: &TestCluster) {
    for operation in ["rolling-restart", "defrag"] {
        let members = list_member_ids(cluster);
        let before = list_process_ids(cluster);
        let target = cluster.list_followers().into_iter().find(|name| members.contains_key(name)).unwrap();
        let id = members[&target].clone();
        let is_removed = Cell::new(false);
        let remove = |event: &OperationEvent| {
            if let (OperationEvent::Step { .. }, false) = (event, is_removed.get()) {
                is_removed.set(true);
                run_on_other_thread(|| {
                    wait_until("the member is removed", || {
                        match cluster.run_etcdctl_with_input(&["member", "remove", &id], "") {
                            // The answer to the one before was lost.
                            Err(error) if error.contains("member not found") => Ok(()),
                            other => other.map(drop),
                        }
                    });
                });
            }
        };
        let error = call_with_events(cluster, operation, json!({ "members": [target] }), &remove).unwrap_err();
        assert!(is_removed.get());
        assert_eq!(error.code(), "stale_plan", "{}", error_text(&error));
        assert!(error.help().unwrap().contains("stale_plan"), "{error:?}");
        let cause = &error.cause_messages()[0];
        assert!(cause.contains(operation) && cause.contains(&id), "{error:?}");
        let report = to_json(&error.partial_report().unwrap());
        assert_eq!(get_column(&report["steps"], "outcome"), ["failed"], "{report}");
        let mut after = list_process_ids(cluster);
        // The removed member ends by itself, and is not started again.
        after.insert(target.clone(), before[&target]);
        assert_eq!(before, after);
        etcdsh_tests::shared_runner().block_on(cluster.member(&target).archive_data()).ok();
        if operation == "rolling-restart" {
            wait_until_within(Duration::from_secs(60), "the rest is healthy", || {
                cluster.check_all_healthy(&cluster.profile(), 3)
            });
        }
    }
}
