//! Members that are declared lost, and are running or come back.

use std::process::Command;

use etcdsh_core::id::ClusterId;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{CrashOutcome, TestCluster, run_command, wait_until, with_tls};
use serde_json::json;

use crate::diagnosis::doctor::replace_certificate;

const LOST: [&str; 2] = ["infra1", "infra2"];

/// Interrupts a rebuild without two members before one of its steps.
fn interrupt_rebuild(step: usize) -> TestCluster {
    let cluster = TestCluster::start("3.5", with_tls(3));
    cluster.put_on_all_members("/key", "v");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    let outcome =
        cluster.run_until_crash("sandbox", &["intent"], Some(step), "cluster recover", &json!({ "lost": LOST }));
    assert_eq!(outcome, CrashOutcome::Crashed);
    cluster
}

fn start_lost(cluster: &TestCluster) {
    for member in LOST {
        cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })).unwrap();
    }
    cluster.run_etcdctl_on("infra1", &["put", "/later", "v"]);
}

/// The same, and starts those two.
fn interrupt_and_return(step: usize) -> TestCluster {
    let cluster = interrupt_rebuild(step);
    start_lost(&cluster);
    cluster
}

fn list_running(cluster: &TestCluster) -> Vec<bool> {
    cluster.sandbox.member_rows().unwrap().iter().map(|row| row.pid.is_some()).collect()
}

#[test]
#[ignore = "slow"]
fn lost_members_are_known_until_a_recovery_has_reported_them() {
    let cluster = interrupt_rebuild(7);
    cluster.call("sandbox break", json!({ "member": "infra3", "how": "restarted" })).unwrap();
    cluster.run_etcdctl_on("infra3", &["put", "/new", "v"]);
    std::fs::remove_dir_all(cluster.caller.dirs.state.join("changes")).unwrap();
    cluster.kill(&["infra3"]);
    start_lost(&cluster);
    hide_processes(&cluster, || {
        let error = cluster.call("cluster recover", json!({ "source": "infra3" })).unwrap_err();
        assert_eq!(error.code(), "member_unknown", "{error:?}");
    });
    cluster.kill(&LOST);
    let summary = |args| cluster.call("cluster recover", args).unwrap()["summary"].to_string();
    let first = summary(json!({ "lost": LOST }));
    assert!(first.contains("single copy") && first.contains("never start infra1 or infra2"), "{first}");
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/new"]), "/new\nv\n");
    let second = summary(json!({}));
    assert!(second.contains("nothing to do") && !second.contains("never start"), "{second}");
}

#[test]
#[ignore = "slow"]
fn repeated_rebuild_checks_the_names_and_kills_frozen_members() {
    let cluster = interrupt_and_return(7);
    LOST.iter().for_each(|name| cluster.pause(name));
    let mistyped = cluster.call("cluster recover", json!({ "lost": ["infra1", "infra2", "infra9"] }));
    assert_eq!(mistyped.unwrap_err().code(), "invalid_argument");
    assert_eq!(cluster.call("cluster recover", json!({ "lost": LOST })).unwrap()["ok"], true);
    assert_eq!(list_running(&cluster), [false, false, true]);
}

#[test]
fn member_that_waits_for_a_quorum_is_not_lost() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    cluster.put_on_all_members("/key", "v");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    cluster.call("sandbox break", json!({ "member": "infra1", "how": "restarted" })).unwrap();
    cluster.wait_for_peer_port("infra1");
    let report = cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(report["summary"].to_string().contains("infra1 (waiting)"), "{report:#}");
    hide_processes(&cluster, || {
        let error = cluster.call("cluster recover", json!({ "lost": LOST })).unwrap_err();
        assert!(error.to_string().contains("the peer port of infra1 responds"), "{error:?}");
    });
}

#[test]
#[ignore = "slow"]
fn resumed_rebuild_starts_no_cluster_beside_members_that_have_come_back() {
    let cluster = interrupt_and_return(7);
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    assert_eq!(cluster.call("change resume", json!({ "id": id })).unwrap_err().code(), "invalid_argument");
    hide_processes(&cluster, || assert!(cluster.call("cluster recover", json!({})).is_err()));
    cluster.kill(&LOST);
    let both = cluster.call("cluster recover", json!({ "source": "infra1", "lost": LOST }));
    assert_eq!(both.unwrap_err().code(), "invalid_argument");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "histories_differ");
    assert_eq!(cluster.sandbox.member_rows().unwrap()[2].pid, None);
    cluster.call("cluster recover", json!({ "source": "infra1" })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/later"]), "/later\nv\n");
}

#[test]
fn abandoned_rebuild_does_not_warn_of_healthy_voters() {
    let cluster = interrupt_and_return(2);
    let report = cluster.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == true && !report["summary"].to_string().contains("never start"), "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/later"]), "/later\nv\n");
}

/// Makes the sandbox forget two processes, so that only their endpoints show them.
fn hide_processes(cluster: &TestCluster, work: impl FnOnce()) {
    let path = cluster.sandbox.directory().join("state.json");
    let saved = std::fs::read(&path).unwrap();
    let mut state: serde_json::Value = serde_json::from_slice(&saved).unwrap();
    (0..2).for_each(|at| drop(state["members"][at]["process"].take()));
    std::fs::write(&path, state.to_string()).unwrap();
    work();
    std::fs::write(&path, saved).unwrap();
}

#[test]
fn endpoint_with_a_bad_certificate_may_be_a_lost_member() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.kill(&["infra3"]);
    LOST.iter().for_each(|name| replace_certificate(cluster.sandbox.directory(), name, -1, "127.0.0.1"));
    hide_processes(&cluster, || {
        let error = cluster.call("cluster recover", json!({ "lost": LOST })).unwrap_err();
        assert!(error.code() == "member_unknown" && error.to_string().contains("expired"), "{error:?}");
    });
}

#[test]
fn endpoint_that_rejects_the_password_may_be_a_lost_member() {
    let cluster = TestCluster::start("3.6", SandboxOptions { auth: true, ..SandboxOptions::default() });
    let mut change = cluster.etcdctl_for_profile(&cluster.profile());
    change.args(["user", "passwd", "root", "--interactive=false"]);
    run_command(&mut change, "new\n").unwrap();
    cluster.kill(&["infra3"]);
    wait_until("the other two have a leader", || match cluster.call("member list", json!({})) {
        Err(error) if error.code() == "unauthenticated" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    hide_processes(&cluster, || {
        assert_eq!(cluster.call("cluster recover", json!({ "lost": LOST })).unwrap_err().code(), "member_unknown");
    });
}

#[test]
#[ignore = "slow"]
fn frozen_members_are_killed_if_they_are_lost() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl_on("infra3", &["put", "/key", "v"]);
    LOST.iter().for_each(|name| cluster.pause(name));
    assert_eq!(cluster.call("cluster recover", json!({ "lost": LOST })).unwrap()["ok"], true);
    assert_eq!(list_running(&cluster), [false, false, true]);
}

/// Rebuilds the cluster on the third member, which then gets the key `/new`.
fn rebuild_alone(version: &str) -> TestCluster {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.put_on_all_members("/key", "v");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    cluster.call("cluster recover", json!({ "lost": LOST })).unwrap();
    cluster.run_etcdctl_on("infra3", &["put", "/new", "v"]);
    cluster
}

#[test]
#[ignore = "slow"]
fn replaced_cluster_is_started_only_on_request() {
    let cluster = rebuild_alone("3.5");
    cluster.kill(&["infra3"]);
    let data = cluster.member("infra3").data_dir().join("member");
    let away = cluster.sandbox.directory().join("away");
    std::fs::rename(&data, &away).unwrap();
    for args in [json!({}), json!({ "lost": ["infra3"] })] {
        let error = cluster.call("cluster recover", args).unwrap_err();
        assert!(error.code() == "histories_differ" && error.help().unwrap().contains("--source infra"), "{error:?}");
    }
    assert_eq!(list_running(&cluster), [false; 3]);
    let back = json!({ "source": "infra1", "lost": ["infra3"] });
    assert_eq!(
        cluster.run_until_crash("sandbox", &["outcome"], Some(1), "cluster recover", &back),
        CrashOutcome::Crashed
    );
    cluster.run_etcdctl_on("infra1", &["put", "/back", "v"]);
    cluster.kill(&LOST);
    std::fs::rename(&away, &data).unwrap();
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "histories_differ");
    cluster.call("cluster recover", back).unwrap();
    cluster.kill(&LOST);
    let profile = Profile { hosts: None, cluster_id: None, ..cluster.profile() };
    let steps = cluster.call_with_profile(&profile, "cluster recover", json!({ "dry_run": true })).unwrap().to_string();
    assert!(steps.contains("infra1") && !steps.contains("only infra3"), "{steps}");
    cluster.call("cluster recover", json!({})).unwrap();
    assert_eq!(list_running(&cluster), [true, true, false]);
    assert_eq!(cluster.run_etcdctl_on("infra2", &["get", "/back"]), "/back\nv\n");
}

#[test]
#[ignore = "slow"]
fn backup_of_a_rebuilt_cluster_replaces_the_old_data() {
    let cluster = rebuild_alone("3.6");
    let backup = cluster.sandbox.directory().join("backup.db");
    cluster.run_etcdctl_on("infra3", &["snapshot", "save", backup.to_str().unwrap()]);
    cluster.kill(&["infra3"]);
    std::fs::remove_dir_all(cluster.member("infra3").data_dir().join("member")).unwrap();
    let refused = cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(refused.help().unwrap().contains("--backup LOCATION --allow writes_missing"), "{refused:?}");
    cluster.call("cluster recover", json!({ "backup": backup, "allow": ["writes_missing"] })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/new"]), "/new\nv\n");
}

#[test]
fn commands_choose_the_rebuilt_cluster_when_lost_members_return() {
    let cluster = rebuild_alone("3.6");
    start_lost(&cluster);
    let old = cluster.run_etcdctl_on("infra1", &["get", "/key", "-w", "json"]).parse::<serde_json::Value>().unwrap();
    let old = ClusterId(old["header"]["cluster_id"].as_u64().unwrap());

    assert_eq!(cluster.call("keys", json!({ "prefix": "/new" })).unwrap()[0]["key"], "/new");
    cluster.call("put", json!({ "key": "/where", "value": "new" })).unwrap();
    assert_eq!(cluster.call("quorum", json!({})).unwrap()["healthy"], false);

    let put = json!({ "key": "/where", "value": "old" });
    let backups = json!({ "folder": cluster.home().join("backups") });
    let snapshot = json!({ "path": cluster.home().join("old.db") });
    for profile in [Profile { cluster_id: Some(old), ..cluster.profile() }, cluster.profile_of_members(&LOST)] {
        for (operation, args) in [("put", &put), ("backup run", &backups), ("snapshot save", &snapshot)] {
            let error = cluster.call_with_profile(&profile, operation, args.clone()).unwrap_err();
            assert_eq!(error.code(), "cluster_replaced", "{operation}: {error:?}");
        }
    }
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/where"]), "");

    let chosen = cluster.caller.profile(&[("profile", "sandbox"), ("cluster_id", &old.to_string())]).unwrap();
    cluster.call_with_profile(&chosen, "put", put).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/where"]), "/where\nold\n");
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/where"]), "/where\nnew\n");
}

#[test]
fn no_quorum_is_started_beside_a_cluster_that_the_hosts_do_not_show() {
    let cluster = rebuild_alone("3.6");
    cluster.kill(&["infra3"]);
    start_lost(&cluster);
    hide_processes(&cluster, || {
        let error = cluster.call("cluster recover", json!({ "source": "infra3" })).unwrap_err();
        assert!(error.code() == "member_unknown" && error.to_string().contains("serves cluster"), "{error:?}");
    });
}

#[test]
#[ignore = "slow"]
fn rebuilt_member_with_a_corrupt_database_keeps_the_writes_of_its_wal() {
    let cluster = rebuild_alone("3.6");
    let backup = cluster.sandbox.directory().join("backup.db");
    cluster.run_etcdctl_on("infra3", &["snapshot", "save", backup.to_str().unwrap()]);
    cluster.run_etcdctl_on("infra3", &["put", "/last", "v"]);
    cluster.kill(&["infra3"]);
    std::fs::write(cluster.member("infra3").data_dir().join("member/snap/db"), [0xa5; 32 << 10]).unwrap();
    let advice = cluster.call("doctor", json!({})).unwrap().to_string();
    assert!(advice.contains("cluster recover") && !advice.contains("--source"), "{advice}");
    assert_eq!(cluster.call("cluster recover", json!({ "backup": backup })).unwrap()["ok"], true);
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/last"]), "/last\nv\n");
}

#[test]
fn advice_without_hosts_starts_no_lost_member() {
    let cluster = rebuild_alone("3.6");
    let profile = Profile { hosts: None, cluster_id: None, ..cluster.profile() };
    let call = |name, args| cluster.call_with_profile(&profile, name, args).unwrap();
    let plan = || call("cluster recover", json!({ "dry_run": true }));
    let id = cluster.call("cluster recover", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let expected =
        format!("Unless it shows the `cluster_id` {id}, or if you have removed those members, never start them");
    assert!(plan().to_string().contains(&expected), "{}", plan());
    cluster.kill(&["infra3"]);
    assert!(plan().to_string().contains(&expected), "{}", plan());
    assert!(call("doctor", json!({})).to_string().contains("cluster recover --dry-run"));

    start_lost(&cluster);
    call("member list", json!({}));
    cluster.kill(&LOST);
    let advice = plan().to_string();
    assert!(advice.contains("on infra3 has replaced") && !advice.contains("systemctl start"), "{advice}");
}

#[test]
#[ignore = "slow"]
fn old_disk_beside_corrupt_databases_is_not_the_only_choice() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    let directory = cluster.sandbox.directory();
    let backup = cluster.sandbox.directory().join("backup.db");
    let data = |name| cluster.member(name).data_dir().join("member");
    let corrupt = || LOST.map(|name| std::fs::write(data(name).join("snap/db"), [0xa5; 32 << 10]).unwrap());
    cluster.put_on_all_members("/key", "v");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    assert!(Command::new("cp").arg("-a").arg(data("infra3")).arg(directory.join("old")).status().unwrap().success());
    corrupt();
    let id = cluster.call("cluster recover", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    cluster.run_etcdctl_on("infra1", &["snapshot", "save", backup.to_str().unwrap()]);
    cluster.put_on_all_members("/new", "v");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    corrupt();
    std::fs::remove_dir_all(data("infra3")).unwrap();
    std::fs::rename(directory.join("old"), data("infra3")).unwrap();
    let profile = Profile { hosts: None, cluster_id: None, ..cluster.profile() };
    let steps = cluster.call_with_profile(&profile, "cluster recover", json!({ "dry_run": true })).unwrap().to_string();
    assert!(steps.contains(&format!("stop here if a disk has another `cluster_id` than {id}")), "{steps}");
    let database = data("infra2").join("snap/db");
    let away = directory.join("away");
    std::fs::rename(&database, &away).unwrap();
    std::fs::create_dir(&database).unwrap();
    let unread = cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(unread.code() == "member_unknown" && unread.to_string().contains("infra2"), "{unread:?}");
    std::fs::remove_dir(&database).and_then(|()| std::fs::rename(&away, &database)).unwrap();
    let refused = cluster.call("cluster recover", json!({ "backup": backup })).unwrap_err();
    assert!(refused.help().unwrap().contains(&format!("--lost infra3 --backup {}`.", backup.display())), "{refused:?}");
    cluster.call("cluster recover", json!({ "backup": backup, "lost": ["infra3"] })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/new"]), "/new\nv\n");
}
