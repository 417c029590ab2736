//! The profile and the backups say what the cluster should be. Each test reads one kind of fact; `tests/scenarios` has
//! the decisions.

use etcdsh_core::profile::Profile;
use etcdsh_tests::{TestCluster, find_free_port, find_tool, get_column, run_command, without_tls};
use serde_json::{Value as Json, json};

use super::cases::{break_cluster, list_steps};
use super::faults::Fault::{CorruptDatabase, Killed, Stale, Wiped};
use super::faults::{parse_command_in, parse_first_command, wait_until_stored};

const NAMES: [&str; 3] = ["infra1", "infra2", "infra3"];

/// Deletes the data of some members. The first member starts again, and a client writes there.
fn wipe_and_write(cluster: &TestCluster, names: &[&str], writes: usize) {
    cluster.kill(names);
    for name in names {
        std::fs::remove_dir_all(cluster.member(name).data_dir().join("member")).unwrap();
    }
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    for _ in 0..writes {
        cluster.run_etcdctl_on("infra1", &["put", "/new", "v"]);
    }
}

/// Writes `/old`, and returns a profile with a backup that has it.
fn write_and_back_up(cluster: &TestCluster) -> Profile {
    let backups = cluster.home().join("backups");
    cluster.wait_for_storage_version();
    cluster.run_etcdctl(&["put", "/old", "first"]);
    cluster.run_etcdctl(&["put", "/old", "v"]);
    cluster.call("backup run", json!({ "folder": backups })).unwrap();
    Profile { backups: Some(backups), cluster_id: None, ..cluster.profile() }
}

fn check_cluster(cluster: &TestCluster, members: usize, keys: &str) {
    assert_eq!(cluster.run_etcdctl_on("infra1", &["member", "list"]).matches(", started").count(), members);
    assert_eq!(cluster.run_etcdctl_on(NAMES[members - 1], &["get", "--prefix", "/"]), keys);
}

fn passes_checks(cluster: &TestCluster, profile: &Profile) -> bool {
    let call = |name| cluster.call_with_profile(profile, name, json!({})).unwrap();
    let is_healthy = get_column(&call("health"), "verdict").iter().all(|verdict| *verdict == "healthy");
    assert_eq!(call("quorum")["healthy"], is_healthy);
    is_healthy
}

/// Runs a recovery that is refused, and then the first command that it prints.
fn follow_refusal(cluster: &TestCluster, profile: &Profile, code: &str) -> Json {
    let refusal = cluster.call_with_profile(profile, "cluster recover", json!({})).unwrap_err();
    assert_eq!(refusal.code(), code, "{refusal:?}");
    let report = cluster.call_with_profile(profile, "cluster recover", parse_first_command(&refusal)).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    report
}

#[test]
fn wiped_first_member_does_not_displace_the_member_list() {
    let cluster = TestCluster::grow("3.5", without_tls(3));
    let profile = cluster.profile();
    cluster.run_etcdctl_on("infra3", &["put", "/old", "v"]);
    cluster.kill(&NAMES);
    wipe_and_write(&cluster, &NAMES[..2], 1);
    assert!(!passes_checks(&cluster, &profile));
    follow_refusal(&cluster, &profile, "histories_differ");
    check_cluster(&cluster, 3, "/old\nv\n");
}

#[test]
fn cached_list_and_backup_each_show_the_members_of_a_wiped_cluster() {
    let cluster = TestCluster::grow("3.6", without_tls(3));
    let pinned = Profile { cluster_id: Some(cluster.observe().unwrap().cluster_id), ..write_and_back_up(&cluster) };
    let without_backups = Profile { backups: None, ..pinned.clone() };
    assert!(passes_checks(&cluster, &without_backups));
    wipe_and_write(&cluster, &NAMES, 1);
    assert!(!passes_checks(&cluster, &without_backups));
    std::fs::remove_dir_all(cluster.dirs.state.join("members")).unwrap();
    assert!(passes_checks(&cluster, &without_backups) && !passes_checks(&cluster, &pinned));
    follow_refusal(&cluster, &pinned, "histories_differ");
    check_cluster(&cluster, 3, "/old\nv\n");
}

#[test]
fn wiped_only_member_needs_a_choice_once() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let profile = write_and_back_up(&cluster);
    let recover = |args| cluster.call_with_profile(&profile, "cluster recover", args);
    // It passes the revision of the backup.
    wipe_and_write(&cluster, &NAMES[..1], 4);
    let help = recover(json!({})).unwrap_err().help().unwrap();
    recover(parse_command_in(help.split_once("--source infra1`").unwrap().1)).unwrap();
    check_cluster(&cluster, 1, "/old\nv\n");
    assert_eq!(recover(json!({})).unwrap()["plan"], json!([]));

    wipe_and_write(&cluster, &NAMES[..1], 1);
    // The record of the restore is enough to show it.
    let without_backups = Profile { backups: None, ..profile.clone() };
    assert!(!passes_checks(&cluster, &without_backups));
    for profile in [&profile, &without_backups] {
        let refusal = cluster.call_with_profile(profile, "cluster recover", json!({})).unwrap_err();
        assert!(refusal.help().unwrap().contains("--source infra1"), "{refusal:?}");
    }
    recover(json!({ "source": "infra1" })).unwrap();
    assert!(passes_checks(&cluster, &profile));
    cluster.kill(&NAMES[..1]);
    assert_eq!(recover(json!({})).unwrap()["ok"], true);
    check_cluster(&cluster, 1, "/new\nv\n");
}

#[test]
fn rebuild_waits_for_the_key_of_a_newer_backup() {
    let cluster = TestCluster::start("3.7", without_tls(3));
    let run_keygen = |option| run_command(cluster.command(find_tool("age-keygen")).args([option, "key"]), "");
    let recipient = run_keygen("-o").and_then(|_| run_keygen("-y")).unwrap();
    let backups = cluster.home().join("backups");
    let profile = Profile { backups: Some(backups.clone()), ..cluster.profile() };
    cluster.wait_for_storage_version();
    cluster.run_etcdctl_on("infra3", &["put", "/old", "v"]);
    cluster.call("sandbox stop", json!({ "member": "infra3" })).unwrap();
    cluster.run_etcdctl_on("infra1", &["put", "/new", "v"]);
    cluster.call("backup run", json!({ "folder": backups, "encrypt_to": [recipient.trim()] })).unwrap();
    cluster.kill(&NAMES[..2]);
    for name in &NAMES[..2] {
        std::fs::remove_dir_all(cluster.member(name).data_dir().join("member")).unwrap();
    }
    let refusal = cluster.call_with_profile(&profile, "cluster recover", json!({})).unwrap_err();
    assert_eq!(parse_first_command(&refusal), json!({ "identity": "KEY_FILE" }), "{refusal:?}");
    cluster.call_with_profile(&profile, "cluster recover", json!({ "identity": cluster.home().join("key") })).unwrap();
    check_cluster(&cluster, 3, "/new\nv\n/old\nv\n");
}

#[test]
fn removed_members_are_named_and_rejoin() {
    let cluster = TestCluster::grow("3.6", without_tls(3));
    let profile = cluster.profile();
    cluster.run_etcdctl(&["put", "/old", "v"]);
    for name in ["infra3", "infra2"] {
        cluster.call("member remove", json!({ "member": name, "allow": ["member_healthy"] })).unwrap();
        cluster.kill(&[name]);
    }
    assert!(passes_checks(&cluster, &profile));
    let report = cluster.call_with_profile(&profile, "cluster recover", json!({})).unwrap();
    let rejoin = parse_command_in(report["summary"].as_str().unwrap());
    assert!(report["ok"] == true && rejoin == json!({ "rejoin": ["infra2", "infra3"] }), "{report:#}");
    assert_eq!(cluster.call_with_profile(&profile, "cluster recover", rejoin).unwrap()["ok"], true);
    check_cluster(&cluster, 3, "/old\nv\n");
}

#[test]
fn new_addresses_of_all_members_need_one_command() {
    let cluster = TestCluster::start("3.5", without_tls(3));
    cluster.put_on_all_members("/old", "v");
    cluster.kill(&NAMES);
    let path = cluster.sandbox.directory().join("state.json");
    let mut state: Json = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    for member in state["members"].as_array_mut().unwrap() {
        member["peer_port"] = json!(find_free_port());
    }
    std::fs::write(&path, state.to_string()).unwrap();
    for name in NAMES {
        cluster.call("sandbox break", json!({ "member": name, "how": "restarted" })).unwrap();
    }
    follow_refusal(&cluster, &cluster.profile(), "addresses_changed");
    check_cluster(&cluster, 3, "/old\nv\n");
}

#[test]
fn voter_that_never_ran_needs_one_command() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "/old", "v"]);
    cluster.run_etcdctl(&["member", "add", "second", "--peer-urls", &cluster.find_free_peer_url()]);
    cluster.wait_for_lost_leader("infra1");
    let findings = cluster.call("doctor", json!({})).unwrap().to_string();
    assert!(findings.contains("cluster recover --lost"), "{findings}");
    follow_refusal(&cluster, &cluster.profile(), "member_unknown");
    check_cluster(&cluster, 1, "/old\nv\n");
}

#[test]
fn damaged_databases_are_repaired_without_a_backup() {
    let broken = break_cluster("3.6", &[CorruptDatabase, CorruptDatabase, Wiped]);
    let report = broken.cluster.call("cluster recover", json!({})).unwrap();
    assert!(broken.read_healthy_keys().contains_key("/key/last"), "{report:#}");
}

#[test]
fn unreadable_backups_prevent_a_rebuild_but_no_start() {
    let broken = break_cluster("3.5", &[Killed, Stale, Wiped]);
    let cluster = &broken.cluster;
    let backups = cluster.home().join("loop");
    std::os::unix::fs::symlink("loop", &backups).unwrap();
    let profile = Profile { backups: Some(backups), ..cluster.profile() };
    let dry = cluster.call_with_profile(&profile, "cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(dry["refusals"] == json!([]) && list_steps(&dry).contains(&"add_member"), "{dry:#}");
    std::fs::remove_dir_all(cluster.member("infra2").data_dir().join("member")).unwrap();
    follow_refusal(cluster, &profile, "check_failed");
    broken.check_recovered();
}

#[test]
fn restore_finds_another_history_at_a_lower_revision() {
    let cluster = TestCluster::start("3.5", without_tls(1));
    let file = write_and_back_up(&cluster).backups;
    wipe_and_write(&cluster, &NAMES[..1], 1);
    wait_until_stored(&cluster, &NAMES[..1], "/new");
    cluster.kill(&NAMES[..1]);
    assert_eq!(cluster.call("restore cluster", json!({ "file": file })).unwrap_err().code(), "newer_data");
    cluster.call("restore cluster", json!({ "file": file, "allow": ["newer_data"] })).unwrap();
    check_cluster(&cluster, 1, "/old\nv\n");
}
