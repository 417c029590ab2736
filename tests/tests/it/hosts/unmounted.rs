//! Data directories whose disks are not mounted.

use std::path::Path;

use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::{get_row, without_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use super::machine_faults::{carry_out, find_by_code, find_command};

/// Gives the machine of a member an fstab of its own.
fn write_fstab(fleet: &HostedCluster, name: &str, point: &Path, options: &str) {
    let machine = fleet.machine_dir(name);
    let point = point.display().to_string().replace(' ', r"\040");
    std::fs::write(machine.join("fstab"), format!("/dev/sdb {point} ext4 {options} 0 2\n")).unwrap();

    let script = "#!/bin/sh\n[ \"$2\" = /etc/fstab ] && set -- \"${0%/*}/fstab\"\nexec /bin/cat \"$@\"\n";
    write_program(&machine.join("cat"), script);
}

fn find_finding<'f>(findings: &'f Json, member: &str) -> &'f Json {
    let is_wanted = |row: &&Json| row["code"] == "member_unhealthy" && row["member"] == member;
    findings.as_array().unwrap().iter().find(is_wanted).unwrap_or_else(|| panic!("{findings:#}"))
}

#[test]
fn link_to_an_unmounted_disk_is_the_cause_and_gets_no_data() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemoteUnit);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    let point = fleet.cluster.home().canonicalize().unwrap().join("data disk");
    write_fstab(&fleet, "infra3", &point, "nofail");

    fleet.stop_by_hand("infra3");
    let data = fleet.data_dir("infra3");
    std::fs::remove_dir_all(data).unwrap();
    std::os::unix::fs::symlink(point.join("etcd"), data).unwrap();

    let mount = format!("mount '{}'", point.display());
    let findings = fleet.call("doctor", json!({})).unwrap();
    let remedy = find_finding(&findings, "infra3")["remedy"].as_str().unwrap();
    assert_eq!(remedy.split('`').nth(1), Some(&*mount), "{remedy}");

    std::fs::create_dir_all(point.join("etcd")).unwrap();
    let infra3 = json!({ "member": "infra3" });
    for (command, args) in [("member start", &infra3), ("member replace", &infra3), ("cluster recover", &json!({}))] {
        let refused = fleet.call(command, args.clone()).unwrap_err();
        assert_eq!(refused.code(), "disk_not_mounted", "{command}: {refused:?}");
        assert_eq!(refused.help().unwrap().split('`').nth(1), Some(&*mount), "{command}");
    }
    assert_eq!(std::fs::read_dir(data).unwrap().count(), 0);

    write_fstab(&fleet, "infra3", &point, "noauto");
    assert_eq!(fleet.call("cluster recover", json!({ "dry_run": true })).unwrap()["ok"], true);
}

#[test]
#[ignore = "slow"]
fn either_directory_of_a_member_with_a_separate_wal_may_be_unmounted() {
    let fleet = HostedCluster::start_with_wal("3.5", without_tls(3), HostKind::RemoteUnit, true);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    let file = fleet.cluster.home().join("s.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    fleet.stop_by_hand("infra3");

    let restore = json!({ "file": file, "allow": ["cluster_serves"] });
    let calls =
        [("member start", json!({ "member": "infra3" })), ("cluster recover", json!({})), ("restore cluster", restore)];
    let aside = fleet.cluster.home().join("aside");
    for point in [fleet.data_dir("infra3"), &fleet.cluster.home().join("wals/infra3")] {
        write_fstab(&fleet, "infra3", point, "defaults");
        std::fs::rename(point, &aside).unwrap();
        for (command, args) in &calls {
            let refused = fleet.call(command, args.clone()).unwrap_err();
            assert_eq!(refused.code(), "disk_not_mounted", "{command} without {point:?}: {refused:?}");
        }
        std::fs::rename(&aside, point).unwrap();
    }

    let start = json!({ "member": "infra3", "allow": ["disk_not_mounted"] });
    assert_eq!(fleet.call("member start", start).unwrap()["ok"], true);
}

#[test]
fn old_data_on_a_mount_point_are_not_started() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemoteUnit);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    let file = fleet.cluster.home().join("s.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    write_fstab(&fleet, "infra3", fleet.data_dir("infra3"), "nofail");

    // A member that serves gets only a warning.
    let findings = fleet.call("doctor", json!({})).unwrap();
    assert_eq!(find_by_code(&findings, "disk_not_mounted")["member"], "infra3");
    fleet.call("restore cluster", json!({ "file": file, "allow": ["cluster_serves"], "dry_run": true })).unwrap();

    ["infra3", "infra2", "infra1"].into_iter().for_each(|name| fleet.stop_by_hand(name));
    let report = fleet.call("cluster recover", json!({})).unwrap();
    assert_eq!((&report["changed"], &report["ok"]), (&json!(true), &json!(false)), "{report}");

    let infra3 = json!({ "member": "infra3" });
    let restore = json!({ "file": file, "allow": ["cluster_serves"] });
    for (command, args) in [("member start", &infra3), ("member replace", &infra3), ("restore cluster", &restore)] {
        assert_eq!(fleet.call(command, args.clone()).unwrap_err().code(), "disk_not_mounted", "{command}");
    }
    assert_eq!(fleet.process_id("infra3"), None);
}

const UNMOUNT: &str = "systemctl stop --no-block etcd; pkill -9 -x etcd || true; systemctl stop etcd
    umount /var/lib/etcd; chown etcd: /var/lib/etcd";

/// Makes the data directories bind mounts: by a mount unit on the second machine, and by fstab on the others.
fn declare_disks(machines: &RealMachines) {
    for machine in MACHINES {
        let entry = match machine {
            2 => {
                "printf '%s\\n' [Mount] What=/disk Where=/var/lib/etcd Options=bind >/etc/systemd/system/var-lib-etcd.mount"
            }
            _ => "echo '/disk /var/lib/etcd none bind,nofail 0 0' >>/etc/fstab",
        };
        let script =
            format!("mkdir /disk; mount --bind --make-private /var/lib/etcd /disk; {entry}; systemctl daemon-reload");
        machines.run_shell(machine, &script);
    }
}

fn expect_refusal(machines: &RealMachines, line: &str) {
    let list_files = || MACHINES.map(|machine| machines.run_shell(machine, "ls -A /var/lib/etcd"));
    let before = list_files();

    let output = machines.run_etcdsh(line);
    assert!(!output.status.success() && output.stderr.contains("disk_not_mounted"), "{line}: {output:?}");
    assert_eq!(list_files(), before, "{line}");
    eprintln!("{line}: {}", output.stderr);
}

#[test]
#[ignore = "slow"]
fn unmounted_disks_of_machines_are_mounted_or_given_up() {
    let machines = RealMachines::boot("3.6");
    declare_disks(&machines);
    machines.run_etcdsh("snapshot save s.db").parse_json();
    carry_out(&machines, "put later write");

    // Without the refusals, the older snapshot would take the place of all three disks.
    for machine in MACHINES {
        machines.run_shell(machine, UNMOUNT);
    }
    for line in ["cluster recover --backup s.db", "restore cluster s.db", "member start infra1", "rolling-restart"] {
        expect_refusal(&machines, line);
    }

    let findings = machines.read_result("doctor");
    for (machine, program) in MACHINES.into_iter().zip(["mount", "systemctl", "mount"]) {
        let remedy = &find_finding(&findings, &format!("infra{machine}"))["remedy"];
        assert!(remedy.as_str().unwrap().split('`').nth(1).unwrap().starts_with(program), "{remedy}");
        if machine != 3 {
            machines.run_shell(machine, find_command(remedy, program));
        }
    }

    // The quorum comes back without the third member.
    let report = machines.read_result("cluster recover");
    assert_eq!((&report["changed"], &report["ok"]), (&json!(true), &json!(false)), "{report}");
    assert_eq!(machines.run_etcdctl(1, "get later --print-value-only").stdout, "write\n");

    // A start by systemd leaves files on the mount point.
    machines.try_shell(3, "systemctl start etcd; systemctl stop etcd");
    machines.run_shell(3, "test -d /var/lib/etcd/member");
    for line in ["cluster recover", "member replace infra3", "member start infra3"] {
        expect_refusal(&machines, line);
    }
    assert_eq!(get_row(&machines.read_result("health"), "infra3")["state"], "no_data");

    let lost = machines.run_etcdsh("cluster recover --allow disk_not_mounted");
    assert!(lost.status.success() && lost.stderr.contains("/var/lib/etcd is not mounted"), "{lost:?}");
    machines.wait_for_one_cluster();

    machines.run_shell(1, UNMOUNT);
    carry_out(&machines, "restore cluster s.db --allow cluster_serves,newer_data,disk_not_mounted");

    machines.run_shell(2, &format!("{UNMOUNT}; sed -i s/=bind/=bind,noauto/ /etc/systemd/system/var-lib-etcd.mount"));
    machines.run_shell(2, "systemctl daemon-reload");
    let warned = machines.run_etcdsh("member replace infra2");
    assert!(warned.status.success() && warned.stderr.contains("noauto"), "{warned:?}");
}
