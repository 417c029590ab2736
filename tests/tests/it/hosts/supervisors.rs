//! Restart loops, units that are not enabled, and missing kubelets.

use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::{get_column, get_row, wait_until, without_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use super::machine_faults::{carry_out, find_by_code, find_command};

#[test]
fn nothing_is_started_or_stopped_without_a_kubelet() {
    let options = without_tls(3);
    let fleet = HostedCluster::start("3.6", options, HostKind::RemotePod);
    let machine = fleet.machine_dir("infra2");
    std::fs::write(machine.join("backs_off"), "").unwrap();
    std::fs::write(machine.join("kubelet_ends"), "/").unwrap();

    let findings = fleet.call("doctor", json!({ "sample": "500ms" })).unwrap();
    assert_eq!(find_by_code(&findings, "supervisor_down")["member"], "infra2");
    assert_eq!(fleet.call("rolling-restart", json!({})).unwrap_err().code(), "host_supervisor_down");

    fleet.cluster.call("leader move", json!({ "member": "infra1" })).unwrap();
    fleet.kill("infra2");
    let report = fleet.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == false && report["changed"] == false, "{report:#}");
    assert_eq!(find_command(&report["summary"], "systemctl"), "systemctl start kubelet.service");

    // A kubelet would let this member bootstrap a cluster.
    std::fs::remove_dir_all(fleet.data_dir("infra2").join("member")).unwrap();
    let error = fleet.call("cluster recover", json!({})).unwrap_err();
    assert!(error.code() == "host_supervisor_down" && error.help().unwrap().contains("etcdsh-parked"), "{error:?}");
}

#[track_caller]
fn check_no_findings(machines: &RealMachines) {
    machines.wait_for_one_cluster();
    let findings = machines.read_result("doctor --sample 500ms");
    let codes = get_column(&findings, "code");
    assert!(!codes.iter().any(|code| *code == "restart_loop" || *code == "no_start_at_boot"), "{findings:#}");
}

fn wait_for_shell(machines: &RealMachines, line: &str) {
    wait_until(line, || {
        let output = machines.try_shell(3, line);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

fn set_restart_pause(machines: &RealMachines, pause: &str) {
    let text = format!("[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\nRestartSec={pause}");
    let file = "/etc/systemd/system/etcd.service.d/restart.conf";
    machines.run_shell(3, &format!("echo '{text}' | install -D -m 644 /dev/stdin {file}; systemctl daemon-reload"));
}

/// Ends the third member, and waits until systemd has brought it back.
fn end_member(machines: &RealMachines, signal: &str) {
    let pid = machines.run_shell(3, "systemctl show --value -p MainPID etcd");
    machines.run_shell(3, &format!("kill -s {signal} {pid}"));
    wait_for_shell(machines, &format!("test ! -e /proc/{} && systemctl is-active etcd", pid.trim()));
    machines.wait_for_one_cluster();
}

#[track_caller]
fn check_text(text: &Json, parts: &[&str]) {
    println!("{text}");
    assert!(parts.iter().all(|part| text.as_str().unwrap().contains(part)), "{text}");
}

#[test]
#[ignore = "slow"]
fn machine_in_a_restart_loop_is_not_recovered() {
    let machines = RealMachines::boot("3.6");
    set_restart_pause(&machines, "100ms");
    for _ in 0..4 {
        machines.run_shell(3, "systemctl restart etcd");
    }
    check_no_findings(&machines);

    end_member(&machines, "KILL");
    end_member(&machines, "KILL");
    for signal in ["TERM", "KILL"] {
        end_member(&machines, signal);
        let finding = find_by_code(&machines.read_result("doctor --sample 500ms"), "restart_loop");
        check_text(&finding["message"], &[signal, "last log line"]);
    }
    machines.read_result("can restart infra3");
    assert_eq!(machines.read_result("cluster recover")["ok"], false);

    // The start of a recovery sets systemd's count back.
    set_restart_pause(&machines, "5min");
    machines.run_shell(3, "systemctl kill -s KILL etcd");
    wait_for_shell(&machines, "systemctl show -p SubState etcd | grep auto-restart");
    check_text(&get_row(&machines.read_result("health"), "infra3")["error"], &["restart loop", "SIGKILL"]);
    let report = machines.read_result("cluster recover");
    check_text(&report["summary"], &["restart loop"]);
    assert!(report["ok"] == false && report["changed"] == true, "{report:#}");
    check_no_findings(&machines);

    // A loop of failed starts ends with its repair.
    set_restart_pause(&machines, "1s");
    machines.run_shell(3, "systemctl stop etcd; chmod 0 /var/lib/etcd/member; systemctl start --no-block etcd");
    wait_for_shell(&machines, "test $(systemctl show --value -p NRestarts etcd) -ge 3");
    machines.run_shell(3, "chmod 700 /var/lib/etcd/member");
    check_no_findings(&machines);
    carry_out(&machines, "cluster recover");
}

#[test]
#[ignore = "slow"]
fn machine_with_a_disabled_unit_is_named() {
    let machines = RealMachines::boot("3.5");
    machines.run_shell(2, "systemctl disable etcd");

    let finding = find_by_code(&machines.read_result("doctor --sample 500ms"), "no_start_at_boot");
    assert_eq!(finding["member"], "infra2");

    machines.run_shell(2, find_command(&finding["remedy"], "systemctl"));
    machines.reboot(2);
    check_no_findings(&machines);
}
