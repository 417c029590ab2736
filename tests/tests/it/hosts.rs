//! Host drivers with real etcd processes: stop, start, restart, and the archive of old data.

mod blocking_host;
mod charts;
mod commands;
mod container_units;
mod cut_off_kubelet;
mod discovery;
mod docker;
mod docker_discovery;
mod docker_driver;
mod etcd_user;
mod growing;
pub(crate) mod hosted_cluster;
mod interrupted;
mod join_wal;
mod kubelet;
pub(crate) mod lifecycle;
mod like;
mod lock;
mod logs_and_programs;
mod machine_faults;
mod machine_interruptions;
mod machine_settings;
mod member_damage;
mod member_steps;
mod old_data;
mod operations;
mod peer_urls;
mod reboots;
mod recovery;
mod restart_loops;
mod restore_on_hosts;
mod restore_with_wal;
mod root_password;
mod setting_files;
mod setting_list;
mod slow_starts;
mod ssh_failures;
mod standins;
mod start_settings;
mod stopped_clusters;
mod supervisors;
mod systemd_unit;
mod tar_programs;
mod unmounted;
mod written_files;
mod wrong_hosts;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::host::{DataOwner, HostProcessState, HostView};
use etcdsh_core::id::{ClusterId, MemberId};
use etcdsh_core::member::StartConfiguration;
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, get_row, run_on_versions, select_versions, wait_until, with_tls, without_tls,
};
use rstest::rstest;
use serde_json::json;

use crate::changes::procedure_faults::{call_with_events, run_on_other_thread};
use blocking_host::BlockingHost;
use kubelet::{KubeletHost, etcd_manifest};
use systemd_unit::SystemdUnit;

/// Adds a member as a learner, and returns its ID and its start configuration.
fn add_learner(cluster: &TestCluster, name: &str, peer_url: &str) -> (MemberId, StartConfiguration) {
    let added = cluster.call("member add", json!({ "name": name, "peer_urls": [peer_url] })).unwrap();
    let initial_cluster = added["start"]["ETCD_INITIAL_CLUSTER"].as_str().unwrap().to_owned();
    let start = StartConfiguration { name: name.to_owned(), initial_cluster, peer_urls: vec![peer_url.to_owned()] };
    assert_eq!(serde_json::to_value(etcdsh_core::value::Value::Record(start.to_record())).unwrap(), added["start"]);
    (added["member_id"].as_str().unwrap().parse().unwrap(), start)
}

fn promote_learner(cluster: &TestCluster, name: &str) {
    // The process runs before the member list has its name.
    wait_until("the member list has the name", || {
        let members = cluster.call("member list", json!({})).map_err(|error| format!("{error:?}"))?;
        let known = members.as_array().unwrap().iter().any(|member| member["name"] == name);
        if known { Ok(()) } else { Err(members.to_string()) }
    });
    cluster.call("member promote", json!({ "member": name, "wait": "1min" })).unwrap();
    cluster.wait_until_member_is_healthy(name);
}

fn cluster_id_of(cluster: &TestCluster) -> ClusterId {
    let quorum = cluster.call("quorum", json!({})).unwrap();
    quorum["cluster_id"].as_str().unwrap().parse().unwrap()
}

fn check_process_and_owner(view: &HostView, process: HostProcessState, member: MemberId, cluster: &TestCluster) {
    assert_eq!(
        (view.process, &view.data),
        (process, &DataOwner::Member { member, cluster: cluster_id_of(cluster) }),
        "{view:?}"
    );
}

/// Starts an added member, restarts and stops it, and replaces it with a new one of the same name and peer URL.
fn check_member_lifecycle(cluster: &TestCluster, host: &BlockingHost, name: &str, peer_url: &str) {
    let view = host.inspect_member().unwrap();
    assert_eq!((view.name.as_str(), view.process, view.data), (name, HostProcessState::Stopped, DataOwner::None));
    host.stop().unwrap();
    assert_eq!(host.archive_data().unwrap(), None);
    host.check_preflight(None).unwrap();
    let (first, start) = add_learner(cluster, name, peer_url);
    host.check_preflight(Some(&start)).unwrap();
    host.start(Some(&start)).unwrap();
    promote_learner(cluster, name);
    check_process_and_owner(&host.inspect_member().unwrap(), HostProcessState::Running, first, cluster);
    for refused in [host.archive_data().map(drop), host.start(Some(&start))] {
        let error = refused.unwrap_err();
        assert!(matches!(error.code(), "host_state" | "sandbox_state"), "{error:?}");
    }
    host.start(None).unwrap();
    host.restart().unwrap();
    cluster.wait_until_member_is_healthy(name);
    check_process_and_owner(&host.inspect_member().unwrap(), HostProcessState::Running, first, cluster);

    host.stop().unwrap();
    check_process_and_owner(&host.inspect_member().unwrap(), HostProcessState::Stopped, first, cluster);
    cluster.call("member remove", json!({ "member": name })).unwrap();
    let aside = host.archive_data().unwrap().unwrap();
    for place in aside.split(" and ") {
        assert!(std::fs::read_dir(place).unwrap().next().is_some(), "{place} does not have the old data");
    }
    assert_eq!(host.archive_data().unwrap(), None);
    assert_eq!(host.inspect_member().unwrap().data, DataOwner::None);
    let (second, start) = add_learner(cluster, name, peer_url);
    host.start(Some(&start)).unwrap();
    promote_learner(cluster, name);
    check_process_and_owner(&host.inspect_member().unwrap(), HostProcessState::Running, second, cluster);
    assert_ne!(first, second);
    check_exit_without_data(host);
}

/// A member without its old data ends, and logs the reason that `health` shows.
fn check_exit_without_data(host: &BlockingHost) {
    host.stop().unwrap();
    host.archive_data().unwrap().unwrap();
    // The process may end before the start succeeds, or later.
    let started = host.start(None);
    wait_until("the reason is in the log", || {
        let lines = host.last_log().map_err(|error| format!("{error:?}"))?;
        if lines.iter().any(|line| line.contains("is out of range [lastIndex(0)]")) {
            Ok(())
        } else {
            Err(format!("{lines:?}"))
        }
    });
    if let Err(error) = started {
        assert!(matches!(error.code(), "host_member_ended" | "sandbox_member_ended"), "{error:?}");
    }
    host.stop().unwrap();
    assert_eq!(host.inspect_member().unwrap().process, HostProcessState::Stopped);
}

#[test]
#[ignore = "slow"]
fn a_sandbox_member_is_replaced() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        check_sandbox_host(&TestCluster::start(setup.version, setup.options))
    });
}

fn check_sandbox_host(cluster: &TestCluster) {
    let host = BlockingHost::new(&cluster.profile(), &cluster.dirs, "infra2").unwrap();
    assert!(host.describe_driver().contains("sandbox"), "{}", host.describe_driver());
    assert_eq!(host.peer_urls().unwrap(), [cluster.member("infra2").peer_url()]);
    let infra2 = get_row(&cluster.call("member list", json!({})).unwrap(), "infra2")["member_id"].clone();
    check_process_and_owner(
        &host.inspect_member().unwrap(),
        HostProcessState::Running,
        infra2.as_str().unwrap().parse().unwrap(),
        cluster,
    );
    // A new name with a new peer URL.
    let host = BlockingHost::new(&cluster.profile(), &cluster.dirs, "infra4").unwrap();
    let url = cluster.find_free_peer_url();
    assert_eq!(host.peer_urls(), None);
    check_member_lifecycle(cluster, &host, "infra4", &url);
    assert_eq!(host.peer_urls().unwrap(), [url]);
}

#[test]
fn a_systemd_unit_is_replaced() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(3));
        let unit = SystemdUnit::new(&cluster, &["--wal-dir=$HOME/wal"]);
        let host = unit.blocking_host(&format!("wal_dir = \"{}/wal\"", unit.machine_dir().display()));
        assert!(host.describe_driver().contains("etcd.service"), "{}", host.describe_driver());
        check_member_lifecycle(&cluster, &host, "infra4", &unit.peer_url);
        // A restart in one job also restarts the units that require this one.
        assert_eq!((unit.count_calls("daemon-reload"), unit.count_calls("restart")), (2, 1));
    });
}

/// etcd with a configuration file ignores variables and other flags. Guides for Patroni set it up like this.
#[test]
#[ignore = "slow"]
fn a_unit_with_a_configuration_file_is_replaced() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    let command = unit.read_file("command");
    let (program, flags) = command.split_once(' ').unwrap();
    let lines = flags.split_whitespace().map(|flag| flag.trim_start_matches('-').replacen('=', ": ", 1) + "\n");
    let old = "name: infra4\ninitial-cluster: >-\n  infra4=http://127.0.0.1:1,\n  infra5=http://127.0.0.1:2\n";
    let settings = unit.machine_dir().join("etcd.yml");
    std::fs::write(&settings, old.to_owned() + lines.collect::<String>().as_str()).unwrap();
    unit.write_file("command", &format!("{program} --data-dir=/none --config-file={}", settings.display()));
    check_member_lifecycle(&cluster, &unit.blocking_host(""), "infra4", &unit.peer_url);
}

#[test]
fn a_static_pod_is_replaced() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(3));
        let kubelet = KubeletHost::new(&cluster);
        let host = kubelet.blocking_host("");
        check_member_lifecycle(&cluster, &host, "infra4", &kubelet.peer_url);
    });
}

#[test]
fn only_a_large_database_extends_the_startup_probe() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let kubelet = KubeletHost::new(&cluster);
    let manifest = kubelet.machine_dir().join("etcdsh-parked/etcd.yaml");
    let read = || std::fs::read_to_string(&manifest).unwrap();
    std::fs::write(&manifest, read() + "    startupProbe:\n      failureThreshold: 24\n").unwrap();
    for (db_size, threshold) in [(20_000_000, 24), (2_000_000_000, 8640)] {
        kubelet.blocking_host("").allow_time_to_join(db_size).unwrap();
        assert!(read().ends_with(&format!("failureThreshold: {threshold}\n")), "{}", read());
    }
}

/// After the usual restore of a kubeadm cluster, only `hostPath` has changed. The profile may name the directory of the
/// machine or that of the container, which exists on the machine too and is empty.
#[rstest]
#[case::on_the_machine("data")]
#[case::in_the_container("inside")]
#[ignore = "slow"]
fn a_static_pod_with_another_data_dir_in_the_container_is_replaced(#[case] directory: &str) {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let kubelet = KubeletHost::new(&cluster);
    kubelet.mount_data_at("inside");
    let host = kubelet.blocking_host(&format!("data_dir = \"{}/{directory}\"", kubelet.machine_dir().display()));
    check_member_lifecycle(&cluster, &host, "infra4", &kubelet.peer_url);
    assert_eq!(host.data_dir(), format!("{}/data", kubelet.machine_dir().display()));
    assert!(file_names_in(&kubelet.machine_dir().join("inside")).is_empty());
}

/// A shell would change each of these words without quotes.
const ODD: &str = "a 'b' \"c\" $HOME `d` *;é\\";

#[rstest]
#[case::unit("systemd")]
#[case::pod("static_pod")]
#[ignore = "slow"]
fn a_member_on_another_machine_is_replaced(#[case] kind: &str) {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        check_remote_host(&TestCluster::start(setup.version, without_tls(3)), kind)
    });
}

fn check_remote_host(cluster: &TestCluster, kind: &str) {
    let remote_host = "host = \"root@member.test\"";
    let home = if kind == "systemd" {
        let unit = SystemdUnit::new(cluster, &[]);
        // This is the only environment file of the unit.
        let own = unit.machine_dir().join("unit/etcd.default");
        let text = std::fs::read_to_string(&own).unwrap() + "ETCD_QUOTA_BACKEND_BYTES=4294967296\n";
        // Configuration management may replace the file with a link.
        let managed = unit.machine_dir().join("managed.default");
        std::fs::write(&managed, &text).unwrap();
        std::fs::remove_file(&own).unwrap();
        std::os::unix::fs::symlink(&managed, &own).unwrap();
        let host = unit.blocking_host(&format!("{remote_host}\nenv_file = \"{}\"", own.display()));
        let described = host.describe_driver();
        assert!(described.contains("etcd.service") && described.contains("root@member.test"), "{described}");
        check_member_lifecycle(cluster, &host, "infra4", &unit.peer_url);
        assert_eq!(std::fs::read_link(&own).unwrap(), managed);
        let now = std::fs::read_to_string(&managed).unwrap();
        assert!(now.contains("ETCD_QUOTA_BACKEND_BYTES=4294967296\n") && now.contains("ETCD_NAME=infra4\n"), "{now}");
        let kept = std::fs::read_dir(unit.machine_dir()).unwrap().map(|entry| entry.unwrap().path());
        let before: Vec<_> = kept.filter(|path| path.to_string_lossy().contains("managed.default.before-")).collect();
        assert!(before.iter().any(|path| std::fs::read_to_string(path).unwrap() == text), "{before:?}");
        unit.machine_dir().to_owned()
    } else {
        let kubelet = KubeletHost::new(cluster);
        check_member_lifecycle(cluster, &kubelet.blocking_host(remote_host), "infra4", &kubelet.peer_url);
        kubelet.machine_dir().to_owned()
    };
    let calls = std::fs::read_to_string(home.join("ssh.calls")).unwrap();
    assert!(
        calls.lines().count() > 20 && calls.lines().all(|call| call.contains("-- root@member.test env LC_ALL=C '"))
    );
}

#[test]
fn special_characters_in_paths_reach_another_machine() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    let log = unit.machine_dir().join(ODD);
    std::fs::write(&log, "{\"level\":\"fatal\",\"msg\":\"told\"}\n").unwrap();
    let toml = serde_json::to_string(&log).unwrap();
    let host = unit.blocking_host(&format!("host = \"root@member.test\"\nlog = {toml}"));
    assert_eq!(host.last_log().unwrap(), ["told"]);
}

/// A crash between the two moves of a manifest leaves it in the parking directory. If it was recreated meanwhile, it is
/// in both directories.
#[test]
#[ignore = "slow"]
fn a_parked_manifest_is_found() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let kubelet = KubeletHost::new(&cluster);
    let host = kubelet.blocking_host("");
    let home = kubelet.machine_dir();
    let placed = home.join("manifests/etcd.yaml");
    let parked = home.join("etcdsh-parked/etcd.yaml");
    assert_eq!(host.inspect_member().unwrap().process, HostProcessState::Stopped);
    let (_, start) = add_learner(&cluster, "infra4", &kubelet.peer_url);
    host.start(Some(&start)).unwrap();
    promote_learner(&cluster, "infra4");
    let before: Vec<_> = file_names_in(&home.join("etcdsh-parked"));
    assert!(before.iter().any(|name| name.starts_with("etcd.yaml.before-")), "{before:?}");
    assert!(placed.exists() && !parked.exists());
    std::fs::write(&parked, "an older one").unwrap();
    host.stop().unwrap();
    assert!(!placed.exists() && std::fs::read_to_string(&parked).unwrap().contains("--initial-cluster-state=existing"));
    let after: Vec<_> = file_names_in(&home.join("etcdsh-parked"));
    assert!(after.iter().any(|name| name.starts_with("etcd.yaml.older-")), "{after:?}");
    host.stop().unwrap();
    host.start(None).unwrap();
    cluster.wait_until_member_is_healthy("infra4");
}

/// RKE2 sets the flags in a configuration file. The data directory is read from there, and a start configuration is
/// written there.
#[test]
#[ignore = "slow"]
fn a_static_pod_with_a_configuration_file_is_replaced() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let kubelet = KubeletHost::new(&cluster);
    let host = kubelet.blocking_host("");
    let home = kubelet.machine_dir();
    let parked = home.join("etcdsh-parked/etcd.yaml");
    let file = home.join("etcd.yml");
    let flags = std::fs::read_to_string(&parked).unwrap();
    let flags = flags.lines().filter_map(|line| line.trim().strip_prefix("- --")?.split_once('='));
    let set = flags.chain([("initial-advertise-peer-urls", kubelet.peer_url.as_str())]);
    std::fs::write(&file, set.map(|(flag, value)| format!("{flag}: '{value}'\n")).collect::<String>()).unwrap();
    let etcd = cluster.tools.program("etcd").display().to_string();
    std::fs::write(&parked, etcd_manifest(&[etcd.clone(), format!("--config-file={}", file.display())])).unwrap();
    host.check_profile_dirs().unwrap();
    check_member_lifecycle(&cluster, &host, "infra4", &kubelet.peer_url);
    // Without a known data directory, the process could not be found.
    std::fs::write(&parked, etcd_manifest(&[etcd])).unwrap();
    let error = host.check_profile_dirs().unwrap_err();
    assert_eq!(error.code(), "host_not_found", "{error:?}");
    let text = error.to_string();
    assert!(text.contains(home.join("manifests/etcd.yaml").to_str().unwrap()) && text.contains("data-dir"), "{text}");
}

/// From 3.6 on, a new member that has received a snapshot serves only after the next write.
#[test]
#[ignore = "slow"]
fn a_member_of_an_idle_cluster_is_replaced() {
    let cluster = TestCluster::start("3.7", without_tls(3));
    // The leader keeps 5,000 entries, so it has to send a snapshot.
    std::thread::scope(|scope| (0..22).for_each(|_| drop(scope.spawn(|| cluster.put_repeatedly("key", 250)))));
    let args = json!({ "member": "infra2", "allow": ["member_healthy"] });
    // Whether the member hangs depends on a race. So it is held until the log has grown by more than it can have
    // proposed itself.
    let read_index = || {
        let status = run_on_other_thread(|| cluster.run_etcdctl_on("infra1", &["endpoint", "status", "-w", "json"]));
        status.parse::<serde_json::Value>().unwrap()[0]["Status"]["raftIndex"].as_i64().unwrap()
    };
    let paused_at = std::cell::Cell::new(None);
    let hold = |event: &OperationEvent| match event {
        OperationEvent::Acted { step, .. } if step == "start_member" => {
            run_on_other_thread(|| cluster.pause("infra2"));
            paused_at.set(Some(read_index()));
        }
        OperationEvent::Waiting { .. } if paused_at.get().is_some_and(|index| read_index() > index + 3) => {
            run_on_other_thread(|| cluster.resume("infra2"));
            paused_at.set(None);
        }
        _ => {}
    };
    let report = call_with_events(&cluster, "member replace", args, &hold).unwrap();
    // Only the lock was written and deleted.
    assert_eq!(report["after"]["revision"], report["before"]["revision"].as_i64().unwrap() + 2, "{report}");
}

fn file_names_in(directory: &std::path::Path) -> Vec<String> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[rstest]
#[case("3.4", "stale-data", "tocommit(")]
#[case("3.7", "stale-data", "tocommit(")]
#[case("3.5", "wiped", "has already been bootstrapped")]
#[ignore = "slow"]
fn health_names_why_a_member_is_down(#[case] version: &str, #[case] how: &str, #[case] why: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.call("sandbox break", json!({ "member": "infra2", "how": how })).unwrap();
    let health = cluster.call("health", json!({})).unwrap();
    let infra2 = get_row(&health, "infra2");
    let error = infra2["error"].as_str().unwrap();
    assert!(infra2["verdict"] == "down" && error.contains(why), "{error}");
    // A member that lost all its data has the last index 0 and another cause.
    assert!(error.contains("`cluster recover`, which replaces") && !error.contains("lastIndex(0)"), "{error}");
    assert!(get_row(&health, "infra1")["error"].is_null() && get_row(&health, "infra3")["error"].is_null(), "{health}");
}

#[test]
fn members_without_a_host_in_the_profile_have_no_driver() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    assert!(BlockingHost::new(&unit.write_profile(""), &unit.dirs, "infra1").is_none());
}
