//! Disks whose member lists allow two quorums, or do not fit their hosts.

use std::io::Write;
use std::process::{Command, Stdio};

use etcdsh_tests::{TestCluster, get_column, run_command, wait_until, with_tls};
use rstest::rstest;
use serde_json::json;

use super::faults::wait_until_stored;
use super::own_clusters::make_unreadable;

const NAMES: [&str; 3] = ["infra1", "infra2", "infra3"];

fn check_voters_have(cluster: &TestCluster, names: [&str; 3], keys: &[&str]) {
    assert_eq!(get_column(&cluster.call("health", json!({})).unwrap(), "state"), ["healthy"; 3]);
    for name in names {
        let found = cluster.run_etcdctl_on(name, &["get", "/key", "--prefix", "--keys-only"]);
        assert_eq!(found.split_whitespace().collect::<Vec<_>>(), keys, "{name}");
    }
}

fn add_voters(cluster: &TestCluster, names: &[&str]) {
    for name in names {
        let added = cluster.call("member add", json!({ "name": name, "peer_urls": [cluster.find_free_peer_url()] }));
        let start = &added.unwrap()["start"]["ETCD_INITIAL_CLUSTER"];
        cluster.call("sandbox join", json!({ "member": name, "initial_cluster": start })).unwrap();
        cluster.call("member promote", json!({ "member": name })).unwrap();
    }
}

fn list_with_dead_peer_url(cluster: &TestCluster, name: &str) {
    let members = cluster.run_etcdctl_on("infra2", &["member", "list"]);
    let id = members.lines().find(|line| line.contains(name)).unwrap().split(',').next().unwrap();
    cluster.run_etcdctl_on("infra2", &["member", "update", id, "--peer-urls", &cluster.find_free_peer_url()]);
}

/// Grows a cluster from one member to three, and gives infra1 its disk from before. It is stopped afterwards.
fn grow_and_revert(version: &str) -> TestCluster {
    let cluster = TestCluster::start(version, with_tls(1));
    let data = cluster.member("infra1").data_dir();
    let old = cluster.home().join("old");
    cluster.run_etcdctl(&["put", "/key/1", "v"]);
    cluster.pause("infra1");
    run_command(Command::new("cp").arg("-a").arg(&data).arg(&old), "").unwrap();
    cluster.resume("infra1");
    add_voters(&cluster, &NAMES[1..]);
    cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
    cluster.run_etcdctl_on("infra2", &["put", "/key/2", "v"]);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(old, data).unwrap();
    cluster
}

/// Takes the last member out of the sandbox, so that the profile has no host for it.
fn forget_last_host(cluster: &TestCluster) {
    let path = cluster.sandbox.directory().join("state.json");
    let mut state: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    state["members"].as_array_mut().unwrap().pop();
    std::fs::write(&path, state.to_string()).unwrap();
}

#[rstest]
#[case::start_beside_an_unreadable_host(2, true)]
#[case::start_without_the_host(2, false)]
#[case::rebuild_without_the_host(1, false)]
#[ignore = "slow"]
fn member_that_has_joined_after_the_disks_were_copied_must_be_declared_lost(
    #[case] copies: usize,
    #[case] has_host: bool,
) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let data = |name| cluster.member(name).data_dir().join("member");
    let old = |name| cluster.home().join(name);
    cluster.run_etcdctl(&["put", "/key/1", "v"]);
    for name in &NAMES[..copies] {
        cluster.run_etcdctl_on(name, &["get", "/key/1"]);
        cluster.pause(name);
        run_command(Command::new("cp").arg("-a").arg(data(name)).arg(old(name)), "").unwrap();
        cluster.resume(name);
    }
    add_voters(&cluster, &["infra4"]);
    let profile = etcdsh_core::profile::Profile { cluster_id: None, ..cluster.profile() };
    let call = |name, args| cluster.call_with_profile(&profile, name, args);
    assert_eq!(get_column(&call("health", json!({})).unwrap(), "name").len(), 4);
    cluster.kill(&["infra1", "infra2", "infra3", "infra4"]);
    NAMES.iter().for_each(|name| std::fs::remove_dir_all(data(name)).unwrap());
    NAMES[..copies].iter().for_each(|name| std::fs::rename(old(name), data(name)).unwrap());
    if has_host {
        make_unreadable(&cluster, &["infra4"])
    } else {
        forget_last_host(&cluster)
    }
    let findings = call("doctor", json!({})).unwrap().to_string();
    assert!(findings.contains("shows the way back") && !findings.contains("repairs the cluster"), "{findings}");
    let refusal = call("cluster recover", json!({})).unwrap_err();
    assert!(refusal.code() == "member_unknown" && refusal.help().unwrap().contains("--lost infra4"), "{refusal:?}");
    let report = call("cluster recover", json!({ "lost": ["infra4"] })).unwrap();
    assert!(report["ok"] == true && report["summary"].to_string().contains("never start infra4"), "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/key/1"]), "/key/1\nv\n");
}

#[rstest]
#[case::unused("3.6", false)]
#[case::written("3.7", true)]
#[ignore = "slow"]
fn two_quorums_are_an_error_and_are_joined(#[case] version: &str, #[case] is_written: bool) {
    let cluster = grow_and_revert(version);
    // In a partition, infra1 elects itself before it hears of the other leader.
    list_with_dead_peer_url(&cluster, "infra1");
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    wait_until("`health` fails", || match cluster.call("health", json!({})) {
        Err(error) if error.code() == "cluster_mismatch" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    if is_written {
        cluster.run_etcdctl_on("infra1", &["put", "/key/other", "v"]);
        let refusal = cluster.call("cluster recover", json!({})).unwrap_err();
        assert!(["writes_missing", "histories_differ"].contains(&refusal.code()), "{refusal:?}");
    }
    let report = cluster.call("cluster recover", json!({ "source": is_written.then_some("infra2") })).unwrap();
    assert!(!get_column(&report["steps"], "step").contains(&&json!("choose_source")), "{report:#}");
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

/// Stops infra1, writes a key to the others if one is given, kills them, and starts infra1 once with
/// `--force-new-cluster`.
fn force_beside_later_write(key: Option<&str>) -> TestCluster {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let pid = cluster.sandbox.member_rows().unwrap()[0].pid.unwrap();
    let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);
    cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
    if let Some(key) = key {
        cluster.run_etcdctl_on("infra2", &["put", key, "v"]);
    }
    cluster.kill(&NAMES[1..]);
    let mut etcd = Command::new(cluster.tools.program("etcd"));
    etcd.args(arguments.split_terminator('\0').skip(1)).arg("--force-new-cluster").stderr(Stdio::null());
    let mut etcd = etcd.spawn().unwrap();
    let members = cluster.run_etcdctl_on("infra1", &["member", "list"]);
    etcd.kill().unwrap();
    etcd.wait().unwrap();
    assert_eq!(members.lines().count(), 1);
    cluster
}

#[rstest]
fn write_that_a_forced_new_cluster_lacks_is_kept(#[values(false, true)] is_serving: bool) {
    let cluster = force_beside_later_write(Some("/key/2"));
    if is_serving {
        cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
        assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "writes_missing");
    }
    cluster.call("cluster recover", json!({ "source": is_serving.then_some("infra2") })).unwrap();
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

#[test]
fn steps_by_hand_do_not_restart_a_forced_member_beside_the_quorum() {
    let cluster = force_beside_later_write(Some("/key/2"));
    for member in &NAMES[1..] {
        cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })).unwrap();
    }
    cluster.run_etcdctl_on("infra2", &["put", "/key/3", "v"]);
    let profile = etcdsh_core::profile::Profile { hosts: None, ..cluster.profile() };
    let steps = cluster.call_with_profile(&profile, "cluster recover", json!({ "dry_run": true })).unwrap()["summary"]
        .to_string();
    let guard = steps.find("its `members` lack one of").expect(&steps);
    assert!(guard < steps.find("systemctl restart").unwrap(), "{steps}");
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
    #[case] members: [&str; 3],
    #[case] key: &str,
    #[case] killed: &[&str],
) {
    let cluster = force_beside_later_write(Some("/key/old"));
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    add_voters(&cluster, &["infra4", "infra5"]);
    cluster.run_etcdctl_on("infra4", &["put", "/key/new", "v"]);
    cluster.kill(killed);
    let refusal = cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(["writes_missing", "histories_differ"].contains(&refusal.code()), "{refusal:?}");
    let report = cluster.call("cluster recover", json!({ "source": source })).unwrap();
    assert!(!get_column(&report["steps"], "step").contains(&&json!("choose_source")), "{report:#}");
    let warnings: Vec<_> =
        report["summary"].as_str().unwrap().lines().filter(|it| it.contains("never start")).collect();
    assert!(matches!(warnings[..], [line] if !line.contains(source)), "{report:#}");
    check_voters_have(&cluster, members, &["/key/1", key]);
}

/// Lets the leader log writes that are never acknowledged, and kills it. Its peers then put `/key/2`. Returns their
/// names.
fn depose_leader(cluster: &TestCluster, names: [&'static str; 3]) -> Vec<&'static str> {
    let leader = cluster.wait_for_leader();
    let peers: Vec<_> = names.into_iter().filter(|name| *name != leader).collect();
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
        cluster.call("sandbox break", json!({ "member": name, "how": "restarted" })).unwrap();
    }
    cluster.run_etcdctl_on(peers[0], &["put", "/key/2", "v"]);
    peers
}

#[rstest]
#[case("3.4", false)]
#[case("3.4", true)]
#[case("3.6", false)]
#[ignore = "slow"]
fn database_without_its_wal_beats_the_longer_log_of_a_deposed_leader(
    #[case] version: &str,
    #[case] is_log_alone: bool,
) {
    let cluster = TestCluster::start(version, with_tls(3));
    let peers = depose_leader(&cluster, NAMES);
    if let Some(leader) = NAMES.iter().find(|name| is_log_alone && !peers.contains(name)) {
        std::fs::write(cluster.member(leader).data_dir().join("member/snap/db"), [0xa5; 32 << 10]).unwrap();
    }
    for name in peers {
        cluster.call("sandbox stop", json!({ "member": name })).unwrap();
        std::fs::remove_dir_all(cluster.member(name).data_dir().join("member/wal")).unwrap();
    }
    cluster.call("cluster recover", json!({})).unwrap();
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

/// infra2 has no quorum of its own, so the cluster of infra1 is rebuilt from its data, and infra2 keeps the old
/// cluster.
#[rstest]
#[ignore = "slow"]
fn rebuild_from_a_former_member_is_not_undone(#[values(false, true)] is_killed: bool) {
    let cluster = force_beside_later_write(Some("/key/2"));
    std::fs::remove_dir_all(cluster.member("infra3").data_dir().join("member")).unwrap();
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    cluster.run_etcdctl_on("infra1", &["put", "/key/new", "v"]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "writes_missing");
    // After a stop, both databases have the last write, so they differ at one revision.
    match is_killed {
        true => cluster.kill(&["infra1"]),
        false => drop(cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap()),
    }
    let refusal = cluster.call("cluster recover", json!({})).unwrap_err();
    assert_eq!(refusal.code(), "histories_differ", "{refusal:?}");
    assert!(
        ["--source infra1", "--source infra2"].iter().all(|it| refusal.help().unwrap().contains(it)),
        "{refusal:?}"
    );
    let report = cluster.call("cluster recover", json!({ "source": "infra2" })).unwrap();
    let steps = get_column(&report["steps"], "step");
    assert_eq!(steps.iter().filter(|step| ***step == "fence_members").count(), 1, "{report:#}");
    assert!(report["summary"].to_string().contains(&cluster.observe().unwrap().cluster_id.to_string()), "{report:#}");
    cluster.run_etcdctl_on("infra1", &["put", "/key/3", "v"]);
    if is_killed {
        // Without its WAL, the new cluster is rebuilt in turn.
        wait_until_stored(&cluster, &["infra1"], "/key/3");
        cluster.kill(&["infra1"]);
        std::fs::remove_dir_all(cluster.member("infra1").data_dir().join("member/wal")).unwrap();
        assert!(cluster.call("cluster recover", json!({})).unwrap()["steps"].to_string().contains("choose_source"));
    }
    cluster.call("cluster recover", json!({ "source": "infra2" })).unwrap();
    let found = cluster.run_etcdctl_on("infra1", &["get", "/key", "--prefix", "--keys-only"]);
    assert_eq!(found.split_whitespace().collect::<Vec<_>>(), ["/key/1", "/key/2", "/key/3"]);
}

/// The process on infra1 gives its name to the member infra3, so the list has no name for that host.
#[test]
#[ignore = "slow"]
fn swapped_data_directories_are_explained() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let data = |name: &str| cluster.member(name).data_dir().join("member");
    let swap = || {
        let paths = [cluster.home().join("moved"), data("infra1"), data("infra3"), cluster.home().join("moved")];
        paths.windows(2).for_each(|pair| std::fs::rename(&pair[1], &pair[0]).unwrap());
    };
    let restart =
        |name: &str| drop(cluster.call("sandbox break", json!({ "member": name, "how": "restarted" })).unwrap());
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);
    cluster.kill(&["infra1", "infra3"]);
    swap();
    restart("infra1");
    wait_until("two members have one name", || {
        let members = cluster.run_etcdctl_on("infra2", &["member", "list"]);
        (members.matches("infra1").count() == 2).then_some(()).ok_or(members)
    });
    let summary = cluster.call("cluster recover", json!({})).unwrap()["summary"].to_string();
    assert!(summary.contains("a swapped one back, restart etcd") && !summary.contains("member replace"), "{summary}");
    cluster.kill(&["infra1"]);
    swap();
    NAMES.into_iter().for_each(restart);
    cluster.run_etcdctl_on("infra3", &["put", "/key/2", "v"]);
    cluster.call("cluster recover", json!({})).unwrap();
    check_voters_have(&cluster, NAMES, &["/key/1", "/key/2"]);
}

/// Afterwards the only list with the last write has two members named infra1, and no quorum could correct that.
#[test]
#[ignore = "slow"]
fn copied_data_directory_with_the_last_write_can_be_the_source() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    let data = |name: &str| cluster.member(name).data_dir().join("member");
    cluster.kill(&["infra1", "infra3"]);
    std::fs::remove_dir_all(data("infra1")).unwrap();
    run_command(Command::new("cp").arg("-a").arg(data("infra3")).arg(data("infra1")), "").unwrap();
    cluster.call("sandbox break", json!({ "member": "infra1", "how": "restarted" })).unwrap();
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);
    wait_until_stored(&cluster, &["infra1"], "/key/1");
    cluster.kill(&NAMES[..2]);
    std::fs::remove_dir_all(data("infra2")).unwrap();
    let help = cluster.call("cluster recover", json!({})).unwrap_err().help().unwrap();
    assert!(help.contains("--source infra1") && !help.contains("--lost"), "{help}");
    cluster.call("cluster recover", json!({ "source": "infra1" })).unwrap();
    check_voters_have(&cluster, NAMES, &["/key/1"]);
}

#[test]
#[ignore = "slow"]
fn rebuild_takes_the_peer_urls_of_the_profile() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    list_with_dead_peer_url(&cluster, "infra3");
    cluster.run_etcdctl_on("infra1", &["put", "/key/1", "v"]);
    cluster.kill(&NAMES);
    NAMES[1..].iter().for_each(|name| std::fs::remove_dir_all(cluster.member(name).data_dir().join("member")).unwrap());
    cluster.call("cluster recover", json!({})).unwrap();
    check_voters_have(&cluster, NAMES, &["/key/1"]);
    assert!(cluster.run_etcdctl(&["member", "list"]).contains(cluster.member("infra3").peer_url()));
}
