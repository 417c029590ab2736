//! Clusters that grow, shrink and move.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::packaged_machines::PackagedMachines;
use etcdsh_tests::{ProgramOutput, TestCluster, TestHome, with_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use crate::changes::procedure_faults::{call_with_events, run_on_other_thread};

const WRITE_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn carry_out(machines: &PackagedMachines, line: &str) -> Json {
    let report = machines.run_etcdsh(line).parse_json();
    assert_eq!(report["ok"], true, "{line}: {report}");
    eprintln!("{line}: {}", report["summary"]);
    report
}

fn expect_failure(machines: &PackagedMachines, line: &str, code: &str) {
    let output = machines.run_etcdsh(line);
    assert!(!output.status.success() && output.stderr.contains(code), "{line}: {output:?}");
    eprintln!("{line}: {}", output.stderr);
}

pub(super) fn format_join(machine: usize) -> String {
    format!("member add infra{machine} --start --ssh root@10.99.0.{machine}")
}

fn read_profile(machines: &PackagedMachines) -> String {
    std::fs::read_to_string(machines.home.caller_dirs().config_file()).unwrap()
}

/// Takes the steps of the guide for a first member on localhost.
pub(super) fn prepare_first_member(machines: &PackagedMachines) {
    machines.write_urls(1);
    machines.run_shell(1, "systemctl restart etcd");
    machines.write_urls(2);
    expect_failure(machines, &format!("{} --endpoints http://10.99.0.1:2379", format_join(2)), "peer_url_local");

    carry_out(machines, "member update infra1 --peer-urls http://10.99.0.1:2380 --endpoints http://10.99.0.1:2379");
    carry_out(machines, "profile init prod --ssh root@10.99.0.1 --force");
}

/// Does some work while a client writes to some machines, and checks that the remaining members have each acknowledged
/// key.
fn check_no_write_lost(machines: &PackagedMachines, written: &[usize], remaining: &[usize], work: impl FnOnce()) {
    let acknowledged = std::thread::scope(|scope| {
        let (running, ended) = channel::<()>();
        let writer = scope.spawn(move || {
            let numbers = (0..).take_while(|_| ended.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout));
            let keys = numbers.map(|number| format!("load/{number}"));
            keys.filter(|key| machines.run_etcdctl(written, &format!("put {key} 1")).status.success())
                .collect::<Vec<_>>()
        });
        work();
        drop(running);
        writer.join().unwrap()
    });

    eprintln!("{} writes were acknowledged", acknowledged.len());
    assert!(!acknowledged.is_empty());
    for &machine in remaining {
        let listing = machines.wait_for_etcdctl(machine, "get load/ --prefix --keys-only");
        let stored: BTreeSet<_> = listing.lines().collect();
        assert_eq!(acknowledged.iter().find(|key| !stored.contains(key.as_str())), None, "machine {machine}");
    }
}

fn check_after_reboots(machines: &PackagedMachines, retired: &[usize], remaining: &[usize]) {
    for &machine in retired {
        machines.reboot(machine);
        assert_eq!(machines.try_shell(machine, "systemctl is-active etcd").stdout.trim(), "inactive");
        machines.run_shell(machine, "cd /var/lib/etcd/default; test ! -e member; ls member.aside-*/snap/db");
        assert!(!machines.try_shell(machine, "systemctl start etcd").status.success(), "an empty cluster has started");
        assert!(!read_profile(machines).contains(&format!("10.99.0.{machine}")), "{}", read_profile(machines));
    }

    for &machine in remaining {
        machines.reboot(machine);
        let members = machines.wait_for_etcdctl(machine, "member list");
        machines.wait_for_etcdctl(machine, "get health");
        assert_eq!(members.lines().count(), remaining.len(), "{members}");
        assert!(members.contains(&format!("infra{machine},")), "{members}");
        assert!(read_profile(machines).contains(&format!("10.99.0.{machine}:2379")), "{}", read_profile(machines));
    }
    assert_eq!(machines.read_result("quorum")["verdict"], "healthy");
}

#[test]
#[ignore = "slow"]
fn cluster_grows_from_localhost_to_five_and_shrinks_to_three() {
    let machines = &PackagedMachines::boot("3.6", 5);
    prepare_first_member(machines);

    expect_failure(machines, &format_join(3), "host_start_configuration");
    expect_failure(machines, &format_join(9), "host_unreachable");
    let onto_member =
        "member add infra9 --start --ssh root@10.99.0.1 --peer-urls http://10.99.0.9:2380 --allow data_in_use";
    expect_failure(machines, onto_member, "host_data_dir");

    // The etcd of machine 2 still runs, that of 3 has never run, that of 4 has a key, and that of 5 has cluster flags.
    (3..=5).for_each(|machine| machines.write_urls(machine));
    machines.run_shell(3, "systemctl disable --now etcd; rm -r /var/lib/etcd/default");
    machines.run_shell(4, "systemctl restart etcd");
    machines.wait_for_etcdctl(4, "put own 1");
    let add_flag = "sed -i '/^ExecStart/s/$/ --initial-cluster-state=new/' /etc/systemd/system/etcd.service";
    machines.run_shell(5, &format!("{add_flag}; systemctl disable --now etcd"));

    let script = r#"options(#{ dry_run: true });
        etcd.member_add("infra2", #{ start: true, ssh: "root@10.99.0.2" });
        etcd.member_exec("infra2", ["true"]).changed"#;
    let dry_run = ProgramOutput::run(machines.etcdsh_command().args(["eval", script]));
    assert_eq!(dry_run.parse_json(), false);

    check_no_write_lost(machines, &[1, 2, 3, 5], &[3, 4, 5], || {
        carry_out(machines, &format_join(2));
        carry_out(machines, "member add infra3 --start --ssh ops@10.99.0.3");
        assert_eq!(carry_out(machines, &format_join(2))["changed"], false);

        expect_failure(machines, &format_join(4), "data_in_use");
        carry_out(machines, &format!("{} --allow data_in_use", format_join(4)));
        assert_eq!(carry_out(machines, &format_join(5))["after"]["healthy_voters"], 5);

        carry_out(machines, "member remove infra1 --retire");
        carry_out(machines, "member remove infra2 --retire");
        check_after_reboots(machines, &[1, 2], &[3, 4, 5]);
    });
}

#[test]
#[ignore = "slow"]
fn member_moves_and_its_old_host_is_retired() {
    let machines = &PackagedMachines::boot("3.5", 4);
    prepare_first_member(machines);
    (3..=4).for_each(|machine| machines.write_urls(machine));
    carry_out(machines, &format_join(2));
    carry_out(machines, &format_join(3));

    machines.run_shell(4, "systemctl disable --now etcd; rm -r /var/lib/etcd/default");
    let host = "[profiles.prod.hosts.members.infra4]\nhost = 'root@10.99.0.4'\ndriver = 'systemd'\nunit = 'etcd'\n\
                data_dir = '/var/lib/etcd/default'\n";
    machines.home.write_config(&format!("{}\n{host}", read_profile(machines)));

    check_no_write_lost(machines, &[1, 2, 3, 4], &[2, 3, 4], || {
        carry_out(machines, "member replace infra1 --name infra4 --peer-urls http://10.99.0.4:2380 --retire");
        check_after_reboots(machines, &[1], &[2, 3, 4]);
    });

    machines.cut_power(2);
    expect_failure(machines, "member remove infra2 --retire", "process_unknown");
    carry_out(machines, "member remove infra2 --retire --allow process_unknown");
    assert_eq!(carry_out(machines, "member remove infra3 --retire --allow member_healthy")["after"]["voters"], 1);
    assert_eq!(read_profile(machines).matches(":2379").count(), 1, "{}", read_profile(machines));
}

#[test]
fn script_sees_the_profile_that_its_changes_write() {
    let mut fleet = HostedCluster::start("3.6", SandboxOptions::default(), HostKind::Unit);
    fleet.add_spare_machine("infra4");
    let file = fleet.cluster.dirs.config_file();
    let before = fleet.profile().endpoints;

    let processes = fleet.process_ids();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o400)).unwrap();
    let join = fleet.call("member add", json!({ "name": "infra4", "start": true }));
    let retire = fleet.call("member remove", json!({ "member": "infra2", "retire": true }));
    assert_eq!([join.unwrap_err().code(), retire.unwrap_err().code()], ["invalid_config"; 2]);
    assert_eq!((fleet.process_ids(), fleet.member_ids().len()), (processes, 3));

    // With the old profile, the last call would find the host of infra2, and plan its retirement.
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    let last_plan = fleet.run_rhai(
        r#"etcd.member_add("infra4", #{ start: true });
           etcd.member_remove("infra2", #{ retire: true });
           etcd.member_remove("infra2", #{ retire: true, if_exists: true }).plan"#,
    );
    assert_eq!(last_plan, json!([]));

    let after = fleet.profile().endpoints;
    assert_eq!((after.len(), &after[0], &after[1]), (3, &before[0], &before[2]));
    assert!(fleet.process_id("infra2").is_none() && !fleet.data_dir("infra2").join("member").exists());
    fleet.wait_until_healthy();
}

#[test]
fn promotion_waits_for_a_learner_that_starts_later() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster.call("member add", json!({ "name": "infra2", "peer_urls": [cluster.find_free_peer_url()] })).unwrap();

    let early = cluster.call("member promote", json!({ "member": "infra2", "if_exists": true, "wait": "1s" }));
    assert_eq!(early.unwrap_err().code(), "learner_lagging");

    let start = std::sync::Once::new();
    let start_learner = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Waiting { .. }) {
            start.call_once(|| {
                run_on_other_thread(|| drop(cluster.call("member start", json!({ "member": "infra2" })).unwrap()))
            });
        }
    };
    let report = call_with_events(&cluster, "member promote", json!({ "member": "infra2" }), &start_learner).unwrap();
    assert_eq!(report["after"]["healthy_voters"], 2, "{report}");
}

#[test]
fn kubeadm_gets_its_own_steps() {
    let home = TestHome::new();
    home.write_config(&format!(
        "endpoints = 'unix://{}/absent'\n[hosts.members.cp1]\ndriver = 'static_pod'\nmanifest = '/absent/etcd.yaml'\ndata_dir = '/absent'\n",
        home.path().display()
    ));

    for (line, step) in [("member add cp2 --start", "kubeadm join"), ("member remove cp1 --retire", "kubeadm reset")] {
        let output = home.run_etcdsh(line);
        assert!(output.stderr.contains("managed_by_platform") && output.stderr.contains(step), "{output:?}");
    }
}

#[test]
#[ignore = "slow"]
fn machine_with_an_older_etcd_is_refused() {
    let machines = &PackagedMachines::boot("3.6", 2);
    prepare_first_member(machines);

    let older = etcdsh_tests::find_etcd("3.5").program("etcd");
    let copy = "ssh root@10.99.0.2 'mkdir /etc/older && cat >/etc/older/etcd && chmod 755 /etc/older/etcd' <\"$0\"";
    let copied = ProgramOutput::run(machines.command("/bin/sh").args(["-c", copy]).arg(older));
    assert!(copied.status.success(), "{copied:?}");
    let select = "sed -i 's|^ExecStart=[^ ]*|ExecStart=/etc/older/etcd|' /etc/systemd/system/etcd.service";
    machines.run_shell(2, &format!("systemctl stop etcd; {select}; systemctl daemon-reload"));

    expect_failure(machines, &format_join(2), "version_skew");
    assert_eq!(machines.read_result("member list").as_array().unwrap().len(), 1);
}
