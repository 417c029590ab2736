//! Profiles with wrong hosts, such as two that are swapped, and hosts that cannot run an operation. Nothing is changed
//! on them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use etcdsh_core::error::Error;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::host::HostProcessState;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{
    TestCluster, VersionSetup, get_column, get_row, json_to_record, run_on_versions, select_versions, wait_until,
    without_tls,
};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use super::kubelet::KubeletHost;
use super::operations::check_replaced_member;
use super::systemd_unit::{SystemdUnit, etcd_command};
use etcdsh_tests::failures::CaseTable;

/// Swaps the hosts of two members in the profile.
fn swap_hosts(fleet: &HostedCluster) {
    fleet.write_profile(|name| {
        format!("{}peer_urls = [\"{}\"]\n", fleet.host_settings(swapped_member(name)), fleet.peer_url(name))
    });
}

/// Returns the member whose host the profile gives to this one.
fn swapped_member(name: &str) -> &str {
    match name {
        "infra1" => "infra2",
        "infra2" => "infra1",
        right => right,
    }
}

/// Runs an operation that has to be refused. Checks that the members and their processes stay the same.
fn expect_refusal(fleet: &HostedCluster, operation: &str, args: Json) -> Error {
    let serves = |name: &str| get_row(&fleet.call("health", json!({})).unwrap(), name)["verdict"] == "healthy";
    let state = || {
        let ids = fleet.member_ids();
        // A kubelet restarts a member with corrupt data repeatedly, so only healthy ones are compared.
        let pids = ids.keys().filter(|name| serves(name)).map(|name| (name.clone(), fleet.process_id(name)));
        (pids.collect::<BTreeMap<_, _>>(), ids)
    };
    let before = state();
    let error = match fleet.call(operation, args) {
        Err(error) => error,
        Ok(report) => panic!("{operation} was not refused: {report}"),
    };
    assert_eq!(state(), before, "{operation}: {error:?}");
    error
}

/// Returns the codes of all refusals.
fn refusal_codes(error: &Error) -> BTreeSet<String> {
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap_or_else(|| panic!("{error:?}")));
    report.as_array().unwrap().iter().map(|refusal| refusal["code"].as_str().unwrap().to_owned()).collect()
}

fn start_hosted_cluster(setup: &VersionSetup) -> HostedCluster {
    let kind = if setup.index == 0 { HostKind::Unit } else { HostKind::RemotePod };
    HostedCluster::start(setup.version, setup.options.clone(), kind)
}

#[test]
#[ignore = "slow"]
fn no_member_is_replaced_with_swapped_hosts() {
    run_on_versions(select_versions("3.6", &["3.5", "3.6"]), |setup| {
        let fleet = start_hosted_cluster(&setup);
        fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
        swap_hosts(&fleet);
        let up = expect_refusal(&fleet, "member replace", json!({ "member": "infra2", "allow": ["member_healthy"] }));
        assert!(refusal_codes(&up).iter().eq(["data_in_use"]), "{up:?}");
        assert!(["infra1", "infra2"].iter().all(|name| up.to_string().contains(name)), "{up}");

        fleet.corrupt_database("infra2");
        let down = expect_refusal(&fleet, "member replace", json!({ "member": "infra2" }));
        assert!(refusal_codes(&down).iter().eq(["data_in_use"]), "{down:?}");

        // After the member was removed, the process on its host could be mistaken for it.
        let old = fleet.member_ids();
        fleet.cluster.run_etcdctl(&["member", "remove", &old["infra2"]]);
        let error = expect_refusal(&fleet, "member replace", json!({ "member": "infra2" }));
        assert!(refusal_codes(&error).contains("data_in_use"), "{error:?}");
        let args = json!({ "member": "infra2", "allow": ["quorum_at_risk", "no_quorum", "server_would_refuse"] });
        assert_eq!(expect_refusal(&fleet, "member replace", args).code(), "data_in_use");

        fleet.write_profile(|name| fleet.host_settings_with_peer_urls(name));
        let report = fleet.call("member replace", json!({ "member": "infra2" })).unwrap();
        assert_eq!(report["ok"], true, "{report}");
        check_replaced_member(&fleet, "infra2", &old);
    });
}

#[test]
fn no_member_is_restarted_with_swapped_hosts() {
    run_on_versions(select_versions("3.4", &["3.4", "3.7"]), |setup| {
        let fleet = start_hosted_cluster(&setup);
        swap_hosts(&fleet);
        for args in [json!({ "settle": "0s" }), json!({ "settle": "0s", "members": ["infra2"] })] {
            let error = expect_refusal(&fleet, "rolling-restart", args);
            assert_eq!(error.code(), "data_in_use", "{error:?}");
        }
        // Only the units or manifests are swapped, and the data directories are right.
        let data_dir = |name: &str| fleet.data_dir(name).to_string_lossy().into_owned();
        fleet.write_profile(|name| {
            fleet.host_settings(swapped_member(name)).replace(&data_dir(swapped_member(name)), &data_dir(name))
        });
        let error = expect_refusal(&fleet, "rolling-restart", json!({ "settle": "0s" }));
        assert_eq!(error.code(), "host_data_dir", "{error:?}");

        // With `--allow data_in_use` the error says that another member was restarted.
        swap_hosts(&fleet);
        let args = json!({ "settle": "0s", "members": ["infra2"], "allow": ["data_in_use"] });
        let error = fleet.call("rolling-restart", args).unwrap_err();
        assert_eq!(error.code(), "not_restarted", "{error:?}");
        assert!(error.help().unwrap().contains("hosts"), "{error:?}");
        fleet.wait_until_healthy();
    });
}

/// A kubelet that has not noticed the removal of a manifest restarts its pod repeatedly.
#[test]
#[ignore = "slow"]
fn data_is_archived_only_after_the_kubelet_has_stopped_the_pod() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemotePod);
    fleet.write_profile(|name| fleet.host_settings(name).replace("file_check = \"1s\"", "file_check = \"15s\""));
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    let old = fleet.member_ids();
    fleet.corrupt_database("infra2");
    let blind = fleet.machine_dir("infra2").join("blind");
    std::fs::write(&blind, "").unwrap();
    let stopped = std::sync::atomic::AtomicBool::new(false);
    let report = std::thread::scope(|scope| {
        let wake_kubelet = || {
            let parked = fleet.machine_dir("infra2").join("etcdsh-parked/etcd.yaml");
            wait_until("the manifest is removed", || if parked.exists() { Ok(()) } else { Err(String::new()) });
            let start = Instant::now();
            wait_until("some time has passed", || match start.elapsed() {
                span if span > Duration::from_secs(8) => Ok(()),
                span => Err(format!("{span:?}")),
            });
            assert!(!stopped.load(Ordering::SeqCst), "the replacement did not wait for the kubelet");
            std::fs::remove_file(&blind).unwrap();
        };
        let profile = fleet.profile();
        let report = fleet.cluster.caller.call_for_value_with_events(
            &profile,
            "member replace",
            json_to_record(json!({ "member": "infra2" })),
            &|event| {
                if matches!(event, OperationEvent::Intent { step, .. } if step == "stop_member") {
                    scope.spawn(wake_kubelet);
                }
                if matches!(event, OperationEvent::Outcome { step, .. } if step == "stop_member") {
                    stopped.store(true, Ordering::SeqCst);
                }
            },
        );
        etcdsh_tests::value_to_json(&report.unwrap())
    });
    assert_eq!(report["ok"], true, "{report}");
    check_replaced_member(&fleet, "infra2", &old);
    fleet.wait_until_healthy();
}

/// Without a manifest, the member would end for good as soon as its kubelet works again.
#[test]
fn a_manifest_is_restored_if_the_kubelet_does_not_respond() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemotePod);
    let blind = fleet.machine_dir("infra2").join("blind");
    let pid = fleet.process_id("infra2");
    std::fs::write(&blind, "").unwrap();
    let parked = fleet.machine_dir("infra2").join("etcdsh-parked/etcd.yaml");
    std::fs::write(blind.with_file_name("kubelet_ends"), parked.to_str().unwrap()).unwrap();
    let args = json!({ "members": ["infra2"], "settle": "0s", "wait": "2s" });
    let error = fleet.call("rolling-restart", args).unwrap_err();
    assert_eq!(error.code(), "wait_timeout", "{error:?}");
    assert!(error.help().unwrap().contains("kubelet"), "{error:?}");
    let directories =
        ["manifests", "etcdsh-parked"].map(|place| fleet.machine_dir("infra2").join(place).join("etcd.yaml").exists());
    assert_eq!((directories, fleet.process_id("infra2")), ([true, false], pid));
    std::fs::remove_file(&blind).unwrap();
    fleet.wait_until_healthy();
}

/// A container on the same machine may run another etcd whose data directory has the same path inside the container.
#[test]
fn an_etcd_in_another_container_is_not_the_member() {
    etcdsh_tests::require_mounts();
    let cluster = TestCluster::start("3.6", without_tls(3));
    let kubelet = KubeletHost::new(&cluster);
    let host = kubelet.blocking_host("");
    let home = kubelet.machine_dir();
    let own = home.join("data");
    let other = home.join("other");
    for directory in [&own, &other] {
        std::fs::create_dir_all(directory).unwrap();
    }
    let mut container = Command::new("unshare");
    container.args([
        "--user",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        "mount --bind \"$0\" \"$1\" && shift && exec \"$@\"",
    ]);
    container.args([&other, &own]).args(etcd_command(&cluster, home, &cluster.find_free_peer_url()));
    let mut container = container.stderr(Stdio::null()).spawn().unwrap();
    wait_until("its data dir exists", || if other.join("member/wal").exists() { Ok(()) } else { Err(String::new()) });
    let process_state = host.inspect_member().unwrap().process;
    container.kill().unwrap();
    container.wait().unwrap();
    assert_eq!(process_state, HostProcessState::Stopped);
}

/// Without its WAL, a data directory does not show its member. A WAL directory with those of other members must not be
/// moved.
#[test]
#[ignore = "slow"]
fn a_separate_wal_dir_must_be_in_the_profile() {
    run_on_versions(select_versions("3.5", &["3.5", "3.6"]), |setup| {
        let kind = if setup.index == 0 { HostKind::Unit } else { HostKind::RemotePod };
        let fleet = HostedCluster::start_with_wal(setup.version, setup.options.clone(), kind, true);
        fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
        let without = |name: &str| {
            let entry = fleet.host_settings_with_peer_urls(name);
            entry
                .lines()
                .filter(|line| !line.starts_with("wal_dir"))
                .map(|line| format!("{line}\n"))
                .collect::<String>()
        };
        fleet.write_profile(without);
        let replace = json!({ "member": "infra2" });
        fleet.corrupt_database("infra2");
        for (operation, args) in
            [("member replace", replace.clone()), ("rolling-restart", json!({ "members": ["infra2"], "settle": "0s" }))]
        {
            let error = expect_refusal(&fleet, operation, args);
            assert_eq!(error.code(), "host_data_dir", "{error:?}");
            assert!(error.to_string().contains("wal_dir") && error.help().unwrap().contains("wal_dir"), "{error}");
        }
        fleet.write_profile(|name| without(swapped_member(name)));
        assert_eq!(expect_refusal(&fleet, "member replace", replace.clone()).code(), "host_data_dir");
        let old = fleet.member_ids();
        let wals = fleet.cluster.home().join("wals");
        let all = format!("wal_dir = \"{}\"\n", wals.display());
        fleet.write_profile(|name| without(name) + all.as_str());
        let error = expect_refusal(&fleet, "member replace", replace.clone());
        assert_eq!(error.code(), "host_data_dir", "{error:?}");
        // No WAL directory was moved.
        assert!(wals.join("infra1").is_dir() && wals.join("infra2").is_dir());

        // Moving a symbolic link would leave the data at its target.
        std::fs::rename(wals.join("infra2"), wals.join("real")).unwrap();
        std::os::unix::fs::symlink(wals.join("real"), wals.join("infra2")).unwrap();
        fleet.write_profile(|name| fleet.host_settings_with_peer_urls(name));
        let error = expect_refusal(&fleet, "member replace", replace.clone());
        let names_link = || error.to_string().contains("wals/infra2") && error.help().unwrap().contains("`--host`");
        assert!(names_link() || setup.index > 0, "{error:?}");
        assert_eq!(error.code(), "host_data_dir");
        std::fs::remove_file(wals.join("infra2")).unwrap();
        std::fs::rename(wals.join("real"), wals.join("infra2")).unwrap();
        let report = fleet.call("member replace", replace).unwrap();
        assert_eq!(report["ok"], true, "{report}");
        check_replaced_member(&fleet, "infra2", &old);
        let names: Vec<_> = std::fs::read_dir(&wals).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names.len(), 4, "the old one is kept: {names:?}");
        fleet.wait_until_healthy();
    });
}

#[test]
#[ignore = "slow"]
fn members_are_restarted_although_another_host_is_unreachable() {
    let mut fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemoteUnit);
    fleet.add_spare_machine("infra4");
    fleet.write_profile(|name| fleet.host_settings(name).replace("infra2.test", "away.test"));
    let unreached = "ssh: connect to host away.test port 22: Connection refused";
    let error = expect_refusal(&fleet, "rolling-restart", json!({ "settle": "0s" }));
    assert_eq!(error.code(), "host_unreachable", "{error:?}");
    assert!(error.to_string().contains("root@away.test") && error.to_string().contains(unreached), "{error}");
    let before = fleet.process_ids();
    let report = fleet.run_nu("etcd rolling-restart --profile prod --settle 0sec --members [infra1 infra3]");
    assert_eq!(report["ok"], true, "{report}");
    let after = fleet.process_ids();
    let same: Vec<_> =
        before.iter().filter(|(name, pid)| after.get(*name) == Some(pid)).map(|(name, _)| name).collect();
    assert_eq!(same, ["infra2"]);
    fleet.wait_until_healthy();

    // The machine has failed, and its member too.
    fleet.kill("infra2");
    let error = expect_refusal(&fleet, "member replace", json!({ "member": "infra2" }));
    assert!(error.to_single_line().contains(unreached), "{error:?}");
    assert!(error.help().unwrap().contains("replace"), "{error:?}");

    // With `--allow process_unknown` it is replaced on another machine.
    let mut elsewhere = json!({ "member": "infra2", "name": "infra4", "peer_urls": [fleet.peer_url("infra4")] });
    let error = expect_refusal(&fleet, "member replace", elsewhere.clone());
    assert!(refusal_codes(&error).iter().eq(["process_unknown"]), "{error:?}");
    assert!(error.to_string().contains(unreached), "{error}");
    elsewhere["allow"] = json!(["process_unknown"]);
    let report = fleet.call("member replace", elsewhere).unwrap();
    assert!(!get_column(&report["steps"], "step").contains(&&json!("stop_member")), "{report}");
    fleet.wait_until_healthy();
    assert!(fleet.member_ids().into_keys().eq(["infra1", "infra3", "infra4"]), "{:?}", fleet.member_ids());
}

#[test]
fn unsuitable_hosts_are_reported_before_any_change() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    let mut table = CaseTable::default();
    let away = unit.blocking_host("host = \"root@away.test\"").inspect_member().unwrap_err();
    table.add_error("unreachable", &away, "ssh: connect to host away.test port 22: Connection refused");
    table.add_error("no unit", &unit.blocking_host("unit = \"other\"").inspect_member().unwrap_err(), "other.service");
    let host = unit.blocking_host("join = \"settings\"");
    unit.write_file("refuse", "");
    table.add_error("denied", &host.start(None).unwrap_err(), "Failed to start etcd.service: Access denied");
    std::fs::remove_file(unit.machine_dir().join("unit/refuse")).unwrap();
    let command = unit.read_file("command");
    for (flag, data) in [
        ("--initial-cluster=a=http://a:1", "--initial-cluster=a=http://a:1"),
        ("--name other", "--name=other"),
        ("--config-file=/etc/etcd.yml", "/etc/etcd.yml"),
    ] {
        unit.write_file("command", &format!("{command} {flag}"));
        table.add_error(flag, &host.check_preflight(None).unwrap_err(), data);
    }
    unit.write_file("command", &command.replace("/data ", "/elsewhere "));
    table.add_error("another data dir", &host.check_preflight(None).unwrap_err(), "machine/elsewhere");
    let script = unit.machine_dir().join("start-etcd");
    write_program(&script, "#!/bin/sh\n. /etc/etcd.env\nexec etcd \"$@\"\n");
    let (_, flags) = command.split_once(' ').unwrap();
    unit.write_file("command", &format!("{} {flags}", script.display()));
    table.add_error("a script", &host.check_preflight(None).unwrap_err(), "/etc/etcd.env");
    unit.write_file("command", &format!("{command} --name=infra4"));
    host.check_preflight(None).unwrap();
    let hidden = unit.machine_dir().join("unit/etcd.default");
    std::fs::write(&hidden, "DAEMON_ARGS=\"--initial-cluster-state=new\"\n").unwrap();
    table.add_error("flags in a variable", &host.check_preflight(None).unwrap_err(), "--initial-cluster-state=new");
    std::fs::write(&hidden, "ETCD_DISCOVERY_SRV=a.test\n").unwrap();
    table.add_error("discovery", &host.check_preflight(None).unwrap_err(), "a.test");
    let own =
        unit.blocking_host(&format!("join = \"settings\"\nenv_file = \"{}/join.env\"", unit.machine_dir().display()));
    std::fs::write(&hidden, "").unwrap();
    table.add_error("an unused env_file", &own.check_preflight(None).unwrap_err(), "join.env");
    unit.write_file("environment_files", &format!("{}\n{}/join.env\n", hidden.display(), unit.machine_dir().display()));
    own.check_preflight(None).unwrap();
    assert_eq!((unit.count_calls("start"), unit.count_calls("stop")), (1, 0));

    let kubelet = KubeletHost::new(&cluster);
    let pod = kubelet.blocking_host("");
    let parked = kubelet.machine_dir().join("etcdsh-parked/etcd.yaml");
    let manifest = std::fs::read_to_string(&parked).unwrap();
    let copy = kubelet.machine_dir().join("manifests/etcd.yaml.bak");
    std::fs::write(&copy, &manifest).unwrap();
    table.add_error("a copy of the manifest", &pod.check_preflight(None).unwrap_err(), "manifests/etcd.yaml.bak");
    assert_eq!(pod.check_profile_dirs().unwrap_err().code(), "host_copy");
    std::fs::rename(&copy, copy.with_file_name(".etcd.yaml.bak")).unwrap();
    pod.check_profile_dirs().unwrap();
    std::fs::write(&parked, manifest.replace("/data", "/elsewhere")).unwrap();
    table.add_error("another data dir of a pod", &pod.check_preflight(None).unwrap_err(), "node/elsewhere");
    std::fs::write(&parked, manifest.replace("--initial-cluster=", "--initial-cluster\n    - ")).unwrap();
    pod.check_preflight(None).unwrap();
    std::fs::rename(&parked, kubelet.machine_dir().join("manifests/.etcd.yaml")).unwrap();
    table.add_error("no manifest", &pod.inspect_member().unwrap_err(), "manifests/etcd.yaml");
    let placed = kubelet.machine_dir().join("manifests/etcd.yaml");
    std::os::unix::fs::symlink(".etcd.yaml", placed).unwrap();
    table.add_error("a relative link", &pod.check_preflight(None).unwrap_err(), ".etcd.yaml");
    insta::assert_snapshot!(table, @"
    unreachable: host_unreachable
    no unit: host_not_found
    denied: host_failed
    --initial-cluster=a=http://a:1: host_start_configuration
    --name other: host_start_configuration, like --initial-cluster=a=http://a:1
    --config-file=/etc/etcd.yml: host_start_configuration
    another data dir: host_data_dir
    a script: host_start_configuration
    flags in a variable: host_start_configuration
    discovery: host_start_configuration
    an unused env_file: host_start_configuration
    a copy of the manifest: host_copy
    another data dir of a pod: host_data_dir
    no manifest: host_not_found
    a relative link: host_start_configuration
    ");
}
