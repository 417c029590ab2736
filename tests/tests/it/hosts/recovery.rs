//! `cluster recover` with systemd units, static pods and real machines.

use etcdsh_core::profile::{HostsConfig, Profile};
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::get_column;
use etcdsh_tests::machines::{MACHINES, RealMachines};
use rstest::rstest;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};

#[rstest]
#[case::pods("3.6", HostKind::Pod)]
#[ignore = "slow"]
#[case::remote_pods("3.5", HostKind::RemotePod)]
#[ignore = "slow"]
#[case::remote_units("3.7", HostKind::RemoteUnit)]
#[ignore = "slow"]
#[case::remote_scripts("3.4", HostKind::RemoteScript)]
fn members_are_replaced_and_rebuilt_on_their_hosts_by_the_clock(#[case] version: &str, #[case] kind: HostKind) {
    let fleet = HostedCluster::start(version, SandboxOptions::default(), kind);
    // These pods have no images in which the binary could be found.
    let etcd = matches!(kind, HostKind::Pod | HostKind::RemotePod).then(|| fleet.cluster.tools.program("etcd"));
    let signal =
        |name: &str, signal| kill_process(Pid::from_raw(fleet.process_id(name).unwrap()).unwrap(), signal).unwrap();
    // A kubelet or systemd starts the member again, without its data.
    let wipe = |name: &str| {
        std::fs::remove_dir_all(fleet.data_dir(name).join("member")).unwrap();
        fleet.kill(name);
    };
    // A recovery kills the frozen member. If its kubelet restarted it at once, the plan would depend on who is faster.
    std::fs::write(fleet.machine_dir("infra1").join("backs_off"), "").unwrap();
    for (key, wiped, step) in
        [("first", &["infra3"][..], "add_member"), ("last", &["infra2", "infra3"], "choose_source")]
    {
        fleet.cluster.run_etcdctl_on("infra1", &["put", key, "v"]);
        wiped.iter().chain(&["infra1"]).for_each(|name| signal(name, Signal::STOP));
        wiped.iter().for_each(|name| wipe(name));
        let report = fleet.call("cluster recover", json!({ "etcd": etcd })).unwrap();
        assert!(report["ok"] == true && get_column(&report["steps"], "step").contains(&&json!(step)), "{report:#}");
        for name in fleet.member_names() {
            assert_eq!(fleet.cluster.run_etcdctl_on(name, &["get", key, "--print-value-only"]), "v\n");
        }
    }
}

#[test]
fn advice_fits_a_node_without_its_manifest_or_its_entry() {
    let fleet = HostedCluster::start("3.6", SandboxOptions::default(), HostKind::Pod);
    fleet.stop_by_hand("infra3");
    fleet.cluster.wait_until_serving(&["infra1", "infra2"]);
    let read_advice = |profile: &Profile| {
        let report = fleet.cluster.call_with_profile(profile, "cluster recover", json!({ "dry_run": true }));
        report.unwrap()["summary"].to_string()
    };

    let mut profile = fleet.profile();
    let advice = read_advice(&profile);
    assert!(advice.contains("--lost infra3") && advice.contains("`kubeadm join`"), "{advice}");
    assert!(!advice.contains("member remove"), "{advice}");

    let Some(HostsConfig::Members(hosts)) = &mut profile.hosts else { unreachable!() };
    hosts.remove("infra3");
    let advice = read_advice(&profile);
    assert!(advice.contains("profile init prod --force") && advice.contains("`systemctl restart kubelet`"), "{advice}");
}

#[test]
fn real_machines_are_recovered_and_an_unreachable_one_must_be_declared_lost() {
    let machines = RealMachines::boot("3.6");
    let read = |machine, key: &str| machines.run_etcdctl(machine, &format!("get {key} --print-value-only")).stdout;
    // Without its first settings, systemd restarts a wiped member as a cluster of its own.
    machines.remove_initial_cluster();
    assert!(machines.run_etcdctl(3, "put first v").status.success());
    machines.run_shell(3, "pkill -STOP -x etcd");
    machines.run_shell(1, "systemctl stop etcd; rm -r /var/lib/etcd/member; systemctl start --no-block etcd");
    machines.run_shell(
        2,
        "systemctl stop etcd; dd if=/dev/urandom of=/var/lib/etcd/member/snap/db bs=16k count=1 conv=notrunc",
    );
    machines.run_shell(2, "systemctl start --no-block etcd");
    // Each observation waits for the member that hangs, and later for the machines that are off.
    let run_impatiently = |line: &str| machines.run_etcdsh(&format!("{line} --timeout 10s"));
    let report = run_impatiently("cluster recover").parse_json();
    assert_eq!((&report["ok"], machines.wait_for_one_cluster().len()), (&json!(true), 3), "{report:#}");
    assert_eq!(MACHINES.map(|machine| read(machine, "first")), ["v\n"; 3]);

    assert!(machines.run_etcdctl(1, "put last v").status.success());
    assert_eq!(read(2, "last"), "v\n");
    [1, 3].into_iter().for_each(|machine| machines.cut_power(machine));
    let refused = run_impatiently("cluster recover");
    let override_line = "cluster recover --lost infra1,infra3";
    assert!(!refused.status.success() && refused.stderr.contains(override_line), "{refused:?}");
    assert_eq!(run_impatiently(override_line).parse_json()["ok"], true);
    machines.power_on(1);
    assert_eq!((read(2, "last"), machines.run_etcdctl(2, "member list").stdout.lines().count()), ("v\n".to_owned(), 1));
}
