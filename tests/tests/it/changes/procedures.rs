//! Procedures in Nushell and Rhai: with the sandbox driver, with closures, with authentication, and with mixed
//! versions.

use std::collections::BTreeMap;
use std::process::Command;

use etcdsh_core::context::CancelToken;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_core::value::Value;
use etcdsh_tests::{TestCluster, find_etcd, get_column, shared_runner, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use crate::front_ends::parity::names_operation;

/// Evaluates an expression in Rhai, and returns its value.
fn run_rhai(cluster: &TestCluster, expression: &str) -> Json {
    let mut command: Command = cluster.etcdsh_command();
    let output = command.args(["eval", "--profile", "sandbox", "-o", "json", expression]).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{expression}: {}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {}", text(&output.stdout)))
}

/// Runs a pipeline in Nushell, and returns its value.
fn run_nu(cluster: &TestCluster, pipeline: &str) -> Json {
    cluster.run_nu(&format!("$env.ETCDSH_PROFILE = 'sandbox'; {pipeline} | to json --raw")).parse_json()
}

fn list_process_ids(cluster: &TestCluster) -> BTreeMap<String, Option<i64>> {
    cluster.sandbox.member_rows().unwrap().into_iter().map(|row| (row.name, row.pid)).collect()
}

fn describe_steps(report: &Json) -> String {
    let steps = report["steps"].as_array().unwrap().iter();
    steps
        .map(|step| format!("{} {}", step["step"].as_str().unwrap(), step["outcome"].as_str().unwrap()))
        .collect::<Vec<_>>()
        .join(", ")
}

#[rstest]
fn replace_recovers_a_member_with_stale_data_in_one_call(#[values("nu", "rhai")] front_end: &str) {
    let cluster = TestCluster::start("3.6", SandboxOptions { auth: true, ..SandboxOptions::default() });
    cluster.wait_until_healthy(3);
    let broken = cluster.call("sandbox break", json!({ "member": "infra2", "how": "stale-data" })).unwrap();
    assert_eq!(broken["exit_code"], 2, "{broken}");
    let can = cluster.call("can", json!({ "action": "replace", "member": "infra2" })).unwrap();
    let dry = cluster.call("member replace", json!({ "member": "infra2", "dry_run": true })).unwrap();
    assert_eq!((&can["allowed"], get_column(&can["plan"], "step")), (&json!(true), get_column(&dry["plan"], "step")));
    let report = match front_end {
        "nu" => run_nu(&cluster, "etcd member replace infra2"),
        _ => run_rhai(&cluster, "etcd.member_replace(\"infra2\")"),
    };
    let expected = "save_snapshot done, stop_member already, remove_member done, set_data_aside done, add_member done, start_member done, \
                    promote_member done, compare_hashes done, await_healthy done";
    assert_eq!(describe_steps(&report), expected, "{report}");
    assert_eq!(report["start"]["ETCD_INITIAL_CLUSTER_STATE"], "existing");
    let snapshot = report["steps"][0]["result"]["path"].as_str().unwrap();
    assert!(std::fs::metadata(snapshot).unwrap().len() > 10_000);
    let aside = report["steps"][3]["result"]["data_dir_aside"].as_str().unwrap();
    assert!(std::path::Path::new(aside).join("member/wal").is_dir(), "{aside}");
    cluster.wait_until_healthy(3);
    let again = cluster.call("member replace", json!({ "member": "infra2" })).unwrap_err();
    assert_eq!(again.code(), "member_healthy");
}

#[rstest]
#[ignore = "slow"]
fn closure_restarts_members(#[values("nu", "rhai", "rhai with its options first")] front_end: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.wait_until_healthy(3);
    let leader = cluster.wait_for_leader();
    let before = list_process_ids(&cluster);
    let report = match front_end {
        "nu" => run_nu(&cluster, "etcd rolling-restart {|m| etcd sandbox restart $m.name | ignore } --settle 1sec"),
        "rhai" => run_rhai(&cluster, "etcd.rolling_restart(|m| etcd.sandbox_restart(m.name), #{ settle: \"1s\" })"),
        _ => run_rhai(&cluster, "rolling_restart(etcd, #{ settle: \"1s\" }, |m| etcd.sandbox_restart(m.name))"),
    };
    let steps = report["steps"].as_array().unwrap();
    let restarted: Vec<_> = steps.iter().filter(|step| step["step"] == "restart_member").collect();
    assert!(restarted.iter().all(|step| step["outcome"] == "done"), "{report}");
    assert!(restarted[2]["target"].as_str().unwrap().starts_with(&leader), "the leader comes last: {report}");
    assert_eq!(steps.len(), 4, "{report}");
    let after = list_process_ids(&cluster);
    assert!(before.iter().all(|(name, process)| after[name] != *process), "{before:?} {after:?}");
    // The run is complete, so it cannot be resumed.
    let run = &cluster.call("change list", json!({})).unwrap()[0];
    assert_eq!(cluster.call("change resume", json!({ "id": run["id"] })).unwrap_err().code(), "run_over");
    // Every member was seen going down: the detail differs for one that stays up, which has to be allowed.
    cluster.wait_until_healthy(3);
    let options = "#{ members: [\"infra1\"], wait: \"2s\", settle: \"0s\", allow: [\"not_restarted\"] }";
    let stays_up = run_rhai(&cluster, &format!("etcd.rolling_restart(|m| (), {options})"));
    let stays_up = stays_up["steps"].as_array().unwrap().last().unwrap();
    let downtime = |step: &Json| step["detail"].as_str().unwrap().split(';').next().unwrap().to_owned();
    assert_eq!((&stays_up["step"], &stays_up["outcome"]), (&json!("restart_member"), &json!("done")), "{stays_up}");
    assert!(restarted.iter().all(|step| downtime(step) == downtime(restarted[0])), "{report}");
    assert_ne!(downtime(restarted[0]), downtime(stays_up), "{report}");
}

#[rstest]
#[ignore = "slow"]
fn failing_closure_stops_the_run(#[values("nu", "rhai")] front_end: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.wait_until_healthy(3);
    let before = list_process_ids(&cluster);
    let (code, message) = if front_end == "nu" {
        let caught = cluster.catch_nu_error(
            "etcd rolling-restart --profile sandbox {|m| error make {msg: 'not this one', code: 'my::veto'} }",
        );
        let help = caught.details["help"].as_str().unwrap();
        assert!(help.contains("rolling-restart") && help.contains(" 0 of "), "{help}");
        assert!(names_operation(help, "change resume") && help.contains("closure"), "{help}");
        (caught.code, caught.details["msg"].as_str().unwrap().to_owned())
    } else {
        let script = "let said = (); try { etcd.rolling_restart(|m| throw #{ code: \"veto\", message: \"not this one\" }) } \
                      catch (e) { said = [e.code, e.message, e.hint, e.report.steps[0].outcome]; } said";
        let thrown = run_rhai(&cluster, script);
        let hint = thrown[2].as_str().unwrap();
        assert!(names_operation(hint, "change resume") && hint.contains("closure"), "{thrown}");
        assert_eq!(thrown[3], "failed", "{thrown}");
        // A thrown value that is no map is wrapped in one.
        let script = "let said = (); try { etcd.rolling_restart(|m| throw \"no\") } catch (e) { said = [e.thrown, e.code]; } said";
        assert_eq!(run_rhai(&cluster, script), json!(["no", "closure_failed"]));
        (thrown[0].as_str().unwrap().to_owned(), thrown[1].as_str().unwrap().to_owned())
    };
    assert_eq!(
        (code.as_str(), message.as_str()),
        (if front_end == "nu" { "my::veto" } else { "veto" }, "not this one")
    );
    assert_eq!(list_process_ids(&cluster), before, "no member was restarted");
    let run = &cluster.call("change list", json!({})).unwrap()[0];
    assert_eq!((&run["state"], &run["done"]), (&json!("stopped"), &json!(0)));
    let error = cluster.call("change resume", json!({ "id": run["id"] })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("missing_argument", Some("closure")));
    let id = run["id"].as_str().unwrap();
    let report = match front_end {
        "nu" => run_nu(&cluster, &format!("etcd change resume {id} {{|m| etcd sandbox restart $m.name | ignore }}")),
        _ => run_rhai(&cluster, &format!("etcd.change_resume(\"{id}\", |m| etcd.sandbox_restart(m.name))")),
    };
    assert_eq!(report["ok"], true, "{report}");
}

/// A member that did not come up after its restart is restarted again by `change resume`.
#[test]
fn resume_repeats_a_restart_that_failed() {
    let cluster = TestCluster::start("3.7", with_tls(3));
    cluster.wait_until_healthy(3);
    let down = std::cell::Cell::new(true);
    let calls = std::cell::RefCell::new(Vec::new());
    let restart = |member: Value| {
        let name = etcdsh_tests::value_to_json(&member)["name"].as_str().unwrap().to_owned();
        calls.borrow_mut().push(name.clone());
        if down.get() {
            cluster.kill(&[&name]);
        } else {
            cluster.call("sandbox restart", json!({ "member": name }))?;
        }
        Ok(Value::Null)
    };
    let run = |operation: &str, args: Json| {
        let mut args = etcdsh_tests::json_to_record(args);
        args.insert(if operation == "change resume" { "closure" } else { "restart" }, Value::Closure(0));
        cluster.caller.call_for_value_with_closures(
            &cluster.profile(),
            operation,
            args,
            &|_| {},
            &[Box::new(&restart)],
            CancelToken::new(),
        )
    };
    let error = run("rolling-restart", json!({ "wait": "3s", "settle": "0s" })).unwrap_err();
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap());
    let step = &report["steps"][0];
    assert_eq!((&step["outcome"], error.code()), (&json!("unseen"), "wait_timeout"), "{report}");
    assert!(error.help().is_some_and(|help| help.contains("change resume")), "{error:?}");
    // The operator starts it again, and its restart is still open.
    let first = calls.borrow()[0].clone();
    cluster.call("sandbox restart", json!({ "member": first })).unwrap();
    cluster.wait_until_healthy(3);
    down.set(false);
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].clone();
    run("change resume", json!({ "id": id })).unwrap();
    let calls = calls.borrow();
    assert_eq!((calls.len(), &calls[0]), (4, &calls[1]), "{calls:?}");
}

/// The closure succeeds without starting the member.
#[test]
fn member_not_started_by_the_closure_is_an_error() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.wait_until_healthy(3);
    cluster.kill_and_wait_for_others("infra3");
    let mut args = etcdsh_tests::json_to_record(json!({ "member": "infra3", "wait": "20s" }));
    args.insert("host", Value::Closure(0));
    let does_nothing = |_| Ok(Value::Null);
    let profile = cluster.profile();
    let error = cluster.caller.call_for_value_with_closures(
        &profile,
        "member replace",
        args,
        &|_| {},
        &[Box::new(does_nothing)],
        CancelToken::new(),
    );
    let error = error.unwrap_err();
    assert_eq!((error.code(), error.member().as_deref()), ("not_started", Some("infra3")), "{error:?}");
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap());
    let started = report["steps"].as_array().unwrap().iter().find(|step| step["step"] == "start_member").unwrap();
    assert_eq!(started["outcome"], "unseen", "{report}");
    // The run is resumed with a closure that starts the member.
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].as_str().unwrap().to_owned();
    shared_runner().block_on(cluster.member("infra3").archive_data()).unwrap();
    let report = run_rhai(
        &cluster,
        &format!(
            "etcd.change_resume(\"{id}\", |todo| if todo.task == \"start\" {{ etcd.member_start(todo.name, #{{ allow: [\"change_under_way\"] }}) }})"
        ),
    );
    assert_eq!(report["ok"], true, "{report}");
    cluster.wait_until_healthy(3);
}

#[rstest]
fn closure_replaces_the_host_driver(#[values("nu", "rhai")] front_end: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.wait_until_healthy(3);
    cluster.kill_and_wait_for_others("infra3");
    let report = match front_end {
        "nu" => run_nu(
            &cluster,
            "etcd member replace infra3 --host {|todo| with-env $todo.start {
                match $todo.task {
                    stop => (etcd sandbox stop $todo.name)
                    set_data_aside => (etcd sandbox break $todo.name --how wiped --leave-stopped)
                    start => (etcd member start $env.ETCD_NAME --allow change_under_way)
                }
            } }",
        ),
        _ => run_rhai(
            &cluster,
            "etcd.member_replace(\"infra3\", #{ host: |todo| switch todo.task {
                \"stop\" => etcd.sandbox_stop(todo.name),
                \"set_data_aside\" => etcd.sandbox_break(todo.name, #{ how: \"wiped\", leave_stopped: true }),
                \"start\" => etcd.member_start(todo.start.ETCD_NAME, #{ allow: [\"change_under_way\"] }),
            } })",
        ),
    };
    assert_eq!(report["ok"], true, "{report}");
    assert!(describe_steps(&report).contains("stop_member done"), "{report}");
    cluster.wait_until_healthy(3);
}

#[rstest]
fn replace_moves_a_member_to_another_address(#[values("3.4", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.wait_until_healthy(3);
    let leader = cluster.wait_for_leader();
    let args = json!({ "member": leader, "name": "infra4", "peer_urls": [cluster.find_free_peer_url()] });
    let report = cluster.call("member replace", args).unwrap();
    let expected = "save_snapshot done, add_member done, start_member done, promote_member done, move_leader done, stop_member done, \
                    remove_member done, compare_hashes done, await_healthy done";
    assert_eq!(describe_steps(&report), expected, "{report}");
    cluster.wait_until_healthy(3);
    let names =
        get_column(&cluster.call("member list", json!({})).unwrap(), "name").into_iter().cloned().collect::<Vec<_>>();
    assert!(names.contains(&json!("infra4")) && !names.contains(&json!(leader)), "{names:?}");
}

#[rstest]
#[ignore = "slow"]
fn procedures_work_with_mixed_versions(
    #[values(("3.4", "3.5"), ("3.5", "3.6"), ("3.6", "3.7"))] versions: (&str, &str),
) {
    let newer = find_etcd(versions.1);
    let newer = newer.program("etcd").to_string_lossy().into_owned();
    let only = [("infra3".to_owned(), MemberOptions { etcd: Some(newer), ..MemberOptions::default() })];
    let options = SandboxOptions { only: only.into_iter().collect(), ..SandboxOptions::default() };
    let cluster = TestCluster::start(versions.0, options);
    cluster.wait_until_healthy(3);
    for member in ["infra1", "infra3"] {
        cluster.kill(&[member]);
        let report = cluster.call("member replace", json!({ "member": member })).unwrap();
        assert_eq!(report["ok"], true, "{report}");
    }
    let restarted = cluster.call("rolling-restart", json!({ "settle": "0s" })).unwrap();
    assert_eq!(restarted["ok"], true, "{restarted}");
    assert_eq!(cluster.call("defrag", json!({})).unwrap()["ok"], true);
    cluster.wait_until_healthy(3);
}

#[rstest]
#[ignore = "slow"]
fn every_version_can_be_restarted_and_defragmented(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, SandboxOptions { auth: true, ..SandboxOptions::default() });
    cluster.wait_until_healthy(3);
    let before = list_process_ids(&cluster);
    let can = cluster.call("can", json!({ "action": "restart", "member": "infra2" })).unwrap();
    // Leadership is transferred first if the member leads.
    assert_eq!(
        (&can["allowed"], get_column(&can["plan"], "step").pop()),
        (&json!(true), Some(&json!("restart_member")))
    );
    let report = cluster.call("rolling-restart", json!({ "settle": "1s", "members": ["infra1", "infra3"] })).unwrap();
    assert_eq!(report["ok"], true, "{report}");
    let after = list_process_ids(&cluster);
    let same: Vec<_> =
        before.iter().filter(|(name, process)| after[*name] == **process).map(|(name, _)| name.as_str()).collect();
    assert_eq!(same, ["infra2"]);
    let report = cluster.call("defrag", json!({ "rule": "db_size > 0" })).unwrap();
    assert!(report["steps"].as_array().unwrap().iter().any(|step| step["result"]["freed"].is_i64()), "{report}");
    // One member is down, so no other is taken down.
    cluster.kill_and_wait_for_others("infra2");
    for operation in ["rolling-restart", "defrag"] {
        let error = cluster.call(operation, json!({ "members": ["infra1"] })).unwrap_err();
        assert_eq!(error.code(), "others_unhealthy", "{error:?}");
    }
    // A restart of all members starts that one first.
    let report = cluster.call("rolling-restart", json!({ "settle": "0s" })).unwrap();
    assert!(report["ok"] == true && report["steps"][0]["target"].as_str().unwrap().starts_with("infra2"), "{report}");
    let last = list_process_ids(&cluster);
    assert!(after.iter().all(|(name, process)| last[name] != *process), "{after:?} {last:?}");
}

/// One call replaces a member, however its data was lost.
#[rstest]
fn replace_recovers_every_kind_of_broken_member(#[values("wiped", "bad-disk", "lost-wal")] how: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.wait_until_healthy(3);
    if how == "lost-wal" {
        let member = cluster.member("infra2");
        cluster.kill(&["infra2"]);
        std::fs::rename(member.data_dir().join("member/wal"), cluster.home().join("lost")).unwrap();
    } else {
        cluster.call("sandbox break", json!({ "member": "infra2", "how": how })).unwrap();
    }
    let report = cluster.call("member replace", json!({ "member": "infra2" })).unwrap();
    assert_eq!(report["ok"], true, "{report}");
    cluster.wait_until_healthy(3);
}
