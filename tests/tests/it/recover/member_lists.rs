//! Disks whose member lists allow two quorums, or do not fit their hosts.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use etcdsh_core::error::Error;
use etcdsh_core::profile::Profile;
use etcdsh_tests::{TestCluster, get_column, run_command, wait_until, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::faults::wait_until_stored;
use super::own_clusters::make_unreadable;

const NAMES: [&str; 3] = ["infra1", "infra2", "infra3"];

/// Returns the directory with the database and the WAL of a member.
fn member_dir(cluster: &TestCluster, name: &str) -> PathBuf {
    cluster.member(name).data_dir().join("member")
}

fn copy_directory(from: &Path, to: &Path) {
    run_command(Command::new("cp").arg("-a").arg(from).arg(to), "").unwrap();
}

fn stop_member(cluster: &TestCluster, name: &str) {
    cluster.call("sandbox stop", json!({ "member": name })).unwrap();
}

fn restart_member(cluster: &TestCluster, name: &str) {
    cluster.call("sandbox restart", json!({ "member": name })).unwrap();
}

/// Starts a member that cannot serve yet, because it has no quorum.
fn restart_without_waiting(cluster: &TestCluster, name: &str) {
    cluster.call("sandbox break", json!({ "member": name, "how": "restarted" })).unwrap();
}

/// Runs a recovery that has to succeed, and returns its report.
fn recover(cluster: &TestCluster, source: Option<&str>) -> Json {
    cluster.call("cluster recover", json!({ "source": source })).unwrap()
}

/// Runs a recovery without options that has to be refused.
fn expect_refusal(cluster: &TestCluster) -> Error {
    cluster.call("cluster recover", json!({})).unwrap_err()
}

/// Checks that the operator has to choose between the writes of two sides.
fn check_choice_is_needed(cluster: &TestCluster) {
    let refusal = expect_refusal(cluster);
    assert!(["writes_missing", "histories_differ"].contains(&refusal.code()), "{refusal:?}");
}

fn count_steps(report: &Json, name: &str) -> usize {
    get_column(&report["steps"], "step").into_iter().filter(|step| **step == name).count()
}

/// Returns whether a recovery has built a new cluster.
fn is_rebuild(report: &Json) -> bool {
    count_steps(report, "choose_source") > 0
}

fn check_member_has(cluster: &TestCluster, name: &str, keys: &[&str]) {
    let found = cluster.run_etcdctl_on(name, &["get", "/key", "--prefix", "--keys-only"]);
    assert_eq!(found.split_whitespace().collect::<Vec<_>>(), keys, "{name}");
}

fn check_voters_have(cluster: &TestCluster, names: [&str; 3], keys: &[&str]) {
    let health = cluster.call("health", json!({})).unwrap();
    assert_eq!(get_column(&health, "state"), ["healthy"; 3]);

    for name in names {
        check_member_has(cluster, name, keys);
    }
}

fn add_voters(cluster: &TestCluster, names: &[&str]) {
    for name in names {
        let peer_url = cluster.find_free_peer_url();
        let added = cluster.call("member add", json!({ "name": name, "peer_urls": [peer_url] })).unwrap();

        let initial_cluster = &added["start"]["ETCD_INITIAL_CLUSTER"];
        cluster.join(name, initial_cluster);
        cluster.call("member promote", json!({ "member": name })).unwrap();
    }
}

/// Gives a member a peer URL in the member list at which nothing listens.
fn list_with_dead_peer_url(cluster: &TestCluster, name: &str) {
    let members = cluster.run_etcdctl_on("infra2", &["member", "list"]);
    let line = members.lines().find(|line| line.contains(name)).unwrap();
    let id = line.split(',').next().unwrap();

    cluster.run_etcdctl_on("infra2", &["member", "update", id, "--peer-urls", &cluster.find_free_peer_url()]);
}

/// Grows a cluster from one member to three, and gives infra1 its disk from before. It is stopped afterwards, and has
/// `/key/1`; the others also have `/key/2`.
fn grow_and_revert(version: &str) -> TestCluster {
    let cluster = TestCluster::start(version, with_tls(1));
    cluster.run_etcdctl(&["put", "/key/1", "v"]);

    let data_dir = cluster.member("infra1").data_dir();
    let old_disk = cluster.home().join("old");
    cluster.pause("infra1");
    copy_directory(&data_dir, &old_disk);
    cluster.resume("infra1");

    add_voters(&cluster, &["infra2", "infra3"]);
    stop_member(&cluster, "infra1");
    cluster.run_etcdctl_on("infra2", &["put", "/key/2", "v"]);

    std::fs::remove_dir_all(&data_dir).unwrap();
    std::fs::rename(old_disk, data_dir).unwrap();
    cluster
}

/// Takes the last member out of the sandbox, so that the profile has no host for it.
fn forget_last_host(cluster: &TestCluster) {
    let path = cluster.sandbox.directory().join("state.json");
    let mut state: Json = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    state["members"].as_array_mut().unwrap().pop();
    std::fs::write(&path, state.to_string()).unwrap();
}

/// Two old disks of three can start a quorum; one needs a rebuild. Neither knows of infra4.
#[rstest]
#[case::start_beside_an_unreadable_host(&["infra1", "infra2"], true)]
#[case::start_without_the_host(&["infra1", "infra2"], false)]
#[case::rebuild_without_the_host(&["infra1"], false)]
#[ignore = "slow"]
fn member_that_has_joined_after_the_disks_were_copied_must_be_declared_lost(
    #[case] copied: &[&str],
    #[case] has_host: bool,
) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/key/1", "v"]);
    for name in copied {
        // The read waits until this member has the write.
        cluster.run_etcdctl_on(name, &["get", "/key/1"]);
        cluster.pause(name);
        copy_directory(&member_dir(&cluster, name), &cluster.home().join(name));
        cluster.resume(name);
    }

    // `health` caches the member list with infra4.
    add_voters(&cluster, &["infra4"]);
    let profile = Profile { cluster_id: None, ..cluster.profile() };
    let call = |name: &str, args: Json| cluster.call_with_profile(&profile, name, args);
    assert_eq!(get_column(&call("health", json!({})).unwrap(), "name").len(), 4);

    // Only the old disks are left.
    cluster.kill(&["infra1", "infra2", "infra3", "infra4"]);
    for name in NAMES {
        std::fs::remove_dir_all(member_dir(&cluster, name)).unwrap();
    }
    for name in copied {
        std::fs::rename(cluster.home().join(name), member_dir(&cluster, name)).unwrap();
    }
    if has_host {
        make_unreadable(&cluster, &["infra4"]);
    } else {
        forget_last_host(&cluster);
    }

    let findings = call("doctor", json!({})).unwrap().to_string();
    assert!(findings.contains("shows the way back"), "{findings}");
    assert!(!findings.contains("repairs the cluster"), "{findings}");

    let refusal = call("cluster recover", json!({})).unwrap_err();
    assert_eq!(refusal.code(), "member_unknown", "{refusal:?}");
    assert!(refusal.help().unwrap().contains("--lost infra4"), "{refusal:?}");

    let report = call("cluster recover", json!({ "lost": ["infra4"] })).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    assert!(report["summary"].to_string().contains("never start infra4"), "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/key/1"]), "/key/1\nv\n");
}

/// infra1 serves alone from its old disk, beside the quorum of the others. A write to it makes a choice necessary.
#[rstest]
#[case::unused("3.6", false)]
#[case::written("3.7", true)]
#[ignore = "slow"]
fn two_quorums_are_an_error_and_are_joined(#[case] version: &str, #[case] is_written: bool) {
    let cluster = grow_and_revert(version);

    // In a partition, infra1 elects itself before it hears of the other leader.
    list_with_dead_peer_url(&cluster, "infra1");
    restart_member(&cluster, "infra1");
    wait_until("`health` fails", || match cluster.call("health", json!({})) {
        Err(error) if error.code() == "cluster_mismatch" => Ok(()),
        other => Err(format!("{other:?}")),
    });

    let mut source = None;
    if is_written {
        cluster.run_etcdctl_on("infra1", &["put", "/key/other", "v"]);
        check_choice_is_needed(&cluster);
        source = Some("infra2");
    }

    let report = recover(&cluster, source);
    assert!(!is_rebuild(&report), "{report:#}");
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

/// Puts `/key/1`, stops infra1, and writes another key to the others. Then kills them, and starts infra1 once with
/// `--force-new-cluster`. All members are stopped afterwards.
fn force_beside_later_write(later_key: &str) -> TestCluster {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let pid = cluster.sandbox.member_rows().unwrap()[0].pid.unwrap();
    let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();

    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);
    stop_member(&cluster, "infra1");
    cluster.run_etcdctl_on("infra2", &["put", later_key, "v"]);
    cluster.kill(&["infra2", "infra3"]);

    let mut etcd = Command::new(cluster.tools.program("etcd"));
    etcd.args(command_line.split_terminator('\0').skip(1)).arg("--force-new-cluster").stderr(Stdio::null());
    let mut etcd = etcd.spawn().unwrap();
    let members = cluster.run_etcdctl_on("infra1", &["member", "list"]);
    etcd.kill().unwrap();
    etcd.wait().unwrap();

    assert_eq!(members.lines().count(), 1);
    cluster
}

#[rstest]
fn write_that_a_forced_new_cluster_lacks_is_kept(#[values(false, true)] is_serving: bool) {
    let cluster = force_beside_later_write("/key/2");

    // Only the operator may give up a cluster that is serving.
    let mut source = None;
    if is_serving {
        restart_member(&cluster, "infra1");
        assert_eq!(expect_refusal(&cluster).code(), "writes_missing");
        source = Some("infra2");
    }

    recover(&cluster, source);
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

#[test]
fn steps_by_hand_do_not_restart_a_forced_member_beside_the_quorum() {
    let cluster = force_beside_later_write("/key/2");
    restart_without_waiting(&cluster, "infra2");
    restart_without_waiting(&cluster, "infra3");
    cluster.run_etcdctl_on("infra2", &["put", "/key/3", "v"]);

    // The steps ask for a look at the member list on the disk before they restart anything.
    let without_hosts = Profile { hosts: None, ..cluster.profile() };
    let report = cluster.call_with_profile(&without_hosts, "cluster recover", json!({ "dry_run": true })).unwrap();
    let steps = report["summary"].to_string();
    let list_check_at = steps.find("its `members` lack one of").expect(&steps);
    let restart_at = steps.find("systemctl restart").expect(&steps);
    assert!(list_check_at < restart_at, "{steps}");

    // That look shows the forced list.
    let disk = cluster.call("snapshot verify", json!({ "file": cluster.member("infra1").data_dir() })).unwrap();
    assert_eq!(disk["members"], json!(["infra1"]), "{disk:#}");
}

/// infra1 is forced, and gets two new peers. Both lists have three members, and each side has a write of its own.
#[rstest]
#[case::old_side_beside_the_serving_one("infra2", ["infra1", "infra2", "infra3"], "/key/old", &[])]
#[case::new_side("infra4", ["infra1", "infra4", "infra5"], "/key/new", &["infra1", "infra4", "infra5"])]
#[ignore = "slow"]
fn source_chooses_between_two_lists(
    #[case] source: &str,
    #[case] kept_members: [&str; 3],
    #[case] kept_key: &str,
    #[case] killed: &[&str],
) {
    let cluster = force_beside_later_write("/key/old");
    restart_member(&cluster, "infra1");
    add_voters(&cluster, &["infra4", "infra5"]);
    cluster.run_etcdctl_on("infra4", &["put", "/key/new", "v"]);
    cluster.kill(killed);

    check_choice_is_needed(&cluster);
    let report = recover(&cluster, Some(source));
    assert!(!is_rebuild(&report), "{report:#}");

    // One line warns of the members of the other side.
    let summary = report["summary"].as_str().unwrap();
    let warnings: Vec<_> = summary.lines().filter(|line| line.contains("never start")).collect();
    assert_eq!(warnings.len(), 1, "{report:#}");
    assert!(!warnings[0].contains(source), "{report:#}");

    check_voters_have(&cluster, kept_members, &["/key/1", kept_key]);
}

/// Lets the leader log writes that are never acknowledged, and kills it. Its peers then put `/key/2`. Returns the name
/// of that leader.
fn depose_leader(cluster: &TestCluster) -> String {
    let leader = cluster.wait_for_leader();
    let peers: Vec<_> = NAMES.into_iter().filter(|name| *name != leader).collect();

    // The clients are started first, because a leader without peers resigns after a second.
    let mut etcdctl = cluster.etcdctl_for_profile(&cluster.profile_of_members(&[&leader]));
    etcdctl.arg("txn").stdin(Stdio::piped()).stderr(Stdio::null());
    let mut clients = [(); 5].map(|()| etcdctl.spawn().unwrap());
    cluster.run_etcdctl_on(&leader, &["put", "/key/1", "v"]);

    cluster.kill(&peers);
    for client in &mut clients {
        client.stdin.take().unwrap().write_all(b"\nput /key/unacknowledged v\n\n\n").unwrap();
    }
    wait_until("the leader has resigned", || match cluster.observe().map(|view| view.leader().is_none()) {
        Ok(true) => Ok(()),
        other => Err(format!("{other:?}")),
    });

    for client in &mut clients {
        client.kill().and_then(|()| client.wait()).unwrap();
    }
    cluster.kill(&[&leader]);

    for name in &peers {
        restart_without_waiting(cluster, name);
    }
    cluster.run_etcdctl_on(peers[0], &["put", "/key/2", "v"]);
    leader
}

#[rstest]
#[case("3.4", false)]
#[case("3.4", true)]
#[case("3.6", false)]
#[ignore = "slow"]
fn database_without_its_wal_beats_the_longer_log_of_a_deposed_leader(
    #[case] version: &str,
    #[case] is_leader_corrupt: bool,
) {
    let cluster = TestCluster::start(version, with_tls(3));
    let leader = depose_leader(&cluster);
    if is_leader_corrupt {
        std::fs::write(member_dir(&cluster, &leader).join("snap/db"), [0xa5; 32 << 10]).unwrap();
    }

    for peer in NAMES.into_iter().filter(|name| *name != leader) {
        stop_member(&cluster, peer);
        std::fs::remove_dir_all(member_dir(&cluster, peer).join("wal")).unwrap();
    }

    recover(&cluster, None);
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

/// infra2 has no quorum of its own, so the cluster of infra1 is rebuilt from its data, and infra2 keeps the old
/// cluster.
#[rstest]
#[ignore = "slow"]
fn rebuild_from_a_former_member_is_not_undone(#[values(false, true)] is_killed: bool) {
    // Only infra2 has `/key/2`, and only the forced infra1 has `/key/new`.
    let cluster = force_beside_later_write("/key/2");
    std::fs::remove_dir_all(member_dir(&cluster, "infra3")).unwrap();
    restart_member(&cluster, "infra1");
    cluster.run_etcdctl_on("infra1", &["put", "/key/new", "v"]);
    assert_eq!(expect_refusal(&cluster).code(), "writes_missing");

    // After a stop, both databases have the last write, so they differ at one revision.
    if is_killed {
        cluster.kill(&["infra1"]);
    } else {
        stop_member(&cluster, "infra1");
    }
    let refusal = expect_refusal(&cluster);
    assert_eq!(refusal.code(), "histories_differ", "{refusal:?}");
    let help = refusal.help().unwrap();
    assert!(help.contains("--source infra1"), "{refusal:?}");
    assert!(help.contains("--source infra2"), "{refusal:?}");

    let report = recover(&cluster, Some("infra2"));
    let new_id = cluster.observe().unwrap().cluster_id.to_string();
    assert_eq!(count_steps(&report, "fence_members"), 1, "{report:#}");
    assert!(report["summary"].to_string().contains(&new_id), "{report:#}");

    cluster.run_etcdctl_on("infra1", &["put", "/key/3", "v"]);
    if is_killed {
        // Without its WAL, the new cluster is rebuilt in turn.
        wait_until_stored(&cluster, &["infra1"], "/key/3");
        cluster.kill(&["infra1"]);
        std::fs::remove_dir_all(member_dir(&cluster, "infra1").join("wal")).unwrap();

        let report = recover(&cluster, None);
        assert!(is_rebuild(&report), "{report:#}");
    }

    // Repeating the command must not go back to the disk of infra2, which lacks `/key/3`.
    recover(&cluster, Some("infra2"));
    check_member_has(&cluster, "infra1", &["/key/1", "/key/2", "/key/3"]);
}

fn swap_data(cluster: &TestCluster, one: &str, other: &str) {
    let parked = cluster.home().join("moved");
    std::fs::rename(member_dir(cluster, one), &parked).unwrap();
    std::fs::rename(member_dir(cluster, other), member_dir(cluster, one)).unwrap();
    std::fs::rename(&parked, member_dir(cluster, other)).unwrap();
}

/// The process on infra1 gives its name to the member infra3, so the list has no name for that host.
#[test]
#[ignore = "slow"]
fn swapped_data_directories_are_explained() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);

    cluster.kill(&["infra1", "infra3"]);
    swap_data(&cluster, "infra1", "infra3");
    restart_without_waiting(&cluster, "infra1");
    wait_until("two members have one name", || {
        let members = cluster.run_etcdctl_on("infra2", &["member", "list"]);
        if members.matches("infra1").count() == 2 { Ok(()) } else { Err(members) }
    });

    let summary = recover(&cluster, None)["summary"].to_string();
    assert!(summary.contains("a swapped one back, restart etcd"), "{summary}");
    assert!(!summary.contains("member replace"), "{summary}");

    // The operator follows that advice.
    cluster.kill(&["infra1"]);
    swap_data(&cluster, "infra1", "infra3");
    for name in NAMES {
        restart_without_waiting(&cluster, name);
    }
    cluster.run_etcdctl_on("infra3", &["put", "/key/2", "v"]);

    recover(&cluster, None);
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

/// Afterwards the only list with the last write has two members named infra1, and no quorum could correct that.
#[test]
#[ignore = "slow"]
fn copied_data_directory_with_the_last_write_can_be_the_source() {
    // infra1 runs on a copy of the data of infra3, and forms a quorum with infra2.
    let cluster = TestCluster::start("3.5", with_tls(3));
    cluster.kill(&["infra1", "infra3"]);
    std::fs::remove_dir_all(member_dir(&cluster, "infra1")).unwrap();
    copy_directory(&member_dir(&cluster, "infra3"), &member_dir(&cluster, "infra1"));
    restart_without_waiting(&cluster, "infra1");

    // The write survives only on infra1.
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);
    wait_until_stored(&cluster, &["infra1"], "/key/1");
    cluster.kill(&["infra1", "infra2"]);
    std::fs::remove_dir_all(member_dir(&cluster, "infra2")).unwrap();

    let help = expect_refusal(&cluster).help().unwrap();
    assert!(help.contains("--source infra1"), "{help}");
    assert!(!help.contains("--lost"), "{help}");

    recover(&cluster, Some("infra1"));
    check_voters_have(&cluster, NAMES, &["/key/1"]);
}

#[test]
#[ignore = "slow"]
fn rebuild_takes_the_peer_urls_of_the_profile() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    list_with_dead_peer_url(&cluster, "infra3");
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);

    cluster.kill(&NAMES);
    for name in ["infra2", "infra3"] {
        std::fs::remove_dir_all(member_dir(&cluster, name)).unwrap();
    }

    recover(&cluster, None);
    check_voters_have(&cluster, NAMES, &["/key/1"]);
    let members = cluster.run_etcdctl(&["member", "list"]);
    assert!(members.contains(cluster.member("infra3").peer_url()), "{members}");
}
