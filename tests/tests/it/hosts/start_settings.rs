//! What a change leaves on a host.

use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::{wait_until, without_tls};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};
use super::machine_faults::{carry_out, find_by_code};

#[test]
fn rejoined_member_leaves_only_its_archive() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Unit);
    fleet.call("member remove", json!({ "member": "infra3", "allow": ["member_healthy"] })).unwrap();
    fleet.stop_by_hand("infra3");

    let join = json!({ "name": "infra3", "start": true });
    let refusal = fleet.call("member add", join.clone()).unwrap_err();
    assert!(refusal.help().unwrap().contains("`member archive infra3`"), "{refusal:?}");
    fleet.call("member archive", json!({ "member": "infra3" })).unwrap();

    let drop_ins = fleet.machine_dir("infra3").join("units/infra3.service/drop_ins");
    let count_files = || std::fs::read_dir(&drop_ins).unwrap().count();
    assert_eq!(count_files(), 2, "a host without data keeps its guard");
    fleet.call("member add", join).unwrap();
    assert_eq!(count_files(), 0);

    let finding = find_by_code(&fleet.call("doctor", json!({ "sample": "500ms" })).unwrap(), "old_data");
    assert!(finding["message"].as_str().unwrap().contains("member.aside-"), "{finding}");
}

/// Writes the drop-in that 0.4.0 left after a replacement of infra1.
const WRITE_OLD_DROP_IN: &str = r#"mkdir -p /run/systemd/system/etcd.service.d; cd /run/systemd/system/etcd.service.d
    grep -E 'NAME|INITIAL' /etc/etcd/etcd.env | sed s/=new/=existing/ >etcdsh-start.env
    printf '[Service]\nEnvironmentFile=%s/etcdsh-start.env\nTimeoutStartSec=0\n' $PWD >'~etcdsh-start.conf'
    systemctl daemon-reload"#;

fn check_no_drop_in(machines: &RealMachines, machine: usize) {
    assert_eq!(machines.run_shell(machine, "systemctl show -P DropInPaths etcd").trim(), "");
    machines.run_shell(machine, "! ls /etc/systemd/system /run/systemd/system | grep etcd.service.d");
}

#[test]
#[ignore = "slow"]
fn machine_keeps_only_the_start_settings_that_it_needs() {
    let machines = &RealMachines::boot("3.6");
    machines.run_shell(2, "sed -i 's/state: new/state: existing/' /etc/etcd/etcd.yaml");
    for machine in MACHINES {
        let read_files = || machines.run_shell(machine, "cd /etc/etcd; stat -c '%n %U %a' *; sha256sum *");
        let before = read_files();
        carry_out(machines, &format!("member replace infra{machine} --allow member_healthy"));

        assert_eq!(read_files(), before);
        check_no_drop_in(machines, machine);
        assert_eq!(machines.run_shell(machine, "journalctl -u etcd | grep -c 'starting an etcd server'").trim(), "2");
    }
    assert_eq!(find_by_code(&machines.read_result("doctor --sample 500ms"), "old_data")["severity"], "info");

    // This unit has the name of its host, and would bootstrap a cluster of its own.
    machines.run_shell(1, WRITE_OLD_DROP_IN);
    machines.run_shell(1, "sed -i.own '/INITIAL_CLUSTER/d; s/NAME=infra1/NAME=host/' /etc/etcd/etcd.env; sync");
    let output = machines.run_etcdsh("rolling-restart --members infra1 --settle 0s");
    assert!(output.status.success() && output.stderr.contains("etcdsh-member.env"), "{output:?}");

    machines.run_shell(1, "systemctl stop etcd; mv /var/lib/etcd/member /var/lib/etcd/away");
    machines.reboot(1);
    wait_until("etcd has failed to join", || {
        let log = machines.try_shell(1, "journalctl -b -u etcd | grep 'cannot fetch cluster info'");
        if log.status.success() { Ok(()) } else { Err(format!("{log:?}")) }
    });
    machines.run_shell(1, r#"journalctl -b -u etcd | grep '"name":"infra1"'"#);

    machines.run_shell(1, "systemctl stop etcd; cd /var/lib/etcd; rm -rf member; mv away member");
    machines.run_shell(1, "mv /etc/etcd/etcd.env.own /etc/etcd/etcd.env");
    carry_out(machines, "member start infra1");
    check_no_drop_in(machines, 1);
    machines.wait_for_one_cluster();
}

#[test]
#[ignore = "slow"]
fn machine_with_an_old_peer_url_is_named_and_an_old_drop_in_blocks_nothing() {
    let machines = &RealMachines::boot("3.6");
    assert!(machines.run_etcdctl(1, "put key kept").status.success());
    machines.run_shell(1, WRITE_OLD_DROP_IN);

    let mut profile = std::fs::read_to_string(machines.home.path().join("config/etcdsh/config.toml")).unwrap();
    let files = ["/etc/etcd/etcd.env", "/etc/etcd/etcd.yaml", "/etc/systemd/system/etcd.service"];
    for (machine, file) in MACHINES.into_iter().zip(files) {
        // The advertised URL in the config file is forgotten.
        machines.run_shell(machine, &format!("systemctl stop etcd; sed -i '/^initial-adv/!s/:2380/:2390/g' {file}"));
        let host = format!("@10.99.0.{machine}\"");
        profile = profile.replace(&host, &format!("{host}, peer_urls = [\"https://10.99.0.{machine}:2390\"]"));
    }
    machines.home.write_file("config/etcdsh/config.toml", &profile);
    for machine in MACHINES {
        machines.run_shell(machine, "systemctl daemon-reload; systemctl start --no-block etcd");
    }

    let recover = "cluster recover --allow addresses_changed";
    let output = machines.run_etcdsh(recover);
    let text = format!("{}{}", output.stdout, output.stderr);
    assert!(text.contains("initial-advertise-peer-urls in /etc/etcd/etcd.yaml"), "{text}");

    machines.run_shell(2, "sed -i s/:2380/:2390/ /etc/etcd/etcd.yaml");
    carry_out(machines, recover);
    machines.wait_for_one_cluster();
    assert_eq!(machines.run_etcdctl(2, "get key").stdout, "key\nkept\n");
    check_no_drop_in(machines, 1);
}

#[test]
#[ignore = "slow"]
fn machines_with_new_peer_urls_get_a_profile_and_forgotten_settings_are_named() {
    let machines = &RealMachines::boot("3.6");
    let init = "profile init lab --ssh root@10.99.0.1 --copy-key --force";
    let read_profile = || std::fs::read_to_string(machines.home.caller_dirs().config_file()).unwrap();

    // A member that listens at its listed URL has not moved, whatever it advertised at its first start.
    machines.run_shell(1, "sed -i '/ADVERTISE_PEER/s/:2380/:2370/' /etc/etcd/etcd.env; systemctl restart etcd");
    machines.wait_for_one_cluster();
    machines.read_result(init);
    assert!(read_profile().contains("10.99.0.1:2380") && !read_profile().contains(":2370"), "{}", read_profile());

    let files = ["/etc/etcd/etcd.env", "/etc/etcd/etcd.yaml", "/etc/systemd/system/etcd.service"];
    for (machine, file) in MACHINES.into_iter().zip(files) {
        let edit = format!("sed -i '/initial.cluster/I!s/:23[78]0/:2390/' {file}");
        machines.run_shell(machine, &format!("systemctl stop etcd; {edit}; systemctl daemon-reload"));
    }
    let report = machines.read_result(init);
    assert!(report["summary"].as_str().unwrap().contains("cluster recover"), "{report}");
    assert!(read_profile().matches(":2390").count() == 3 && !read_profile().contains(":2380"), "{}", read_profile());

    let recover = "cluster recover --allow addresses_changed";
    let output = machines.run_etcdsh(&format!("{recover} --dry-run"));
    let names = ["ETCD_INITIAL_CLUSTER", "initial-cluster", "--initial-cluster"];
    for ((machine, file), name) in MACHINES.into_iter().zip(files).zip(names) {
        let is_named = |line: &str| [&format!("infra{machine}"), file, name].iter().all(|word| line.contains(word));
        assert!(output.stderr.lines().any(is_named), "{output:?}");
    }

    carry_out(machines, recover);
    machines.wait_for_one_cluster();
}
