//! `setting set` and `setting unset` on real machines: with an environment file, a config file, and flags in a unit.

use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::wait_until;
use serde_json::Value as Json;

use super::machine_faults::carry_out;
use super::machine_interruptions::check_writes_during;

const FILES: [&str; 3] = ["/etc/etcd/etcd.env", "/etc/etcd/etcd.yaml", "/etc/systemd/system/etcd.service"];
const SET: &str = "setting set quota-backend-bytes=4GiB auto-compaction-retention=1d --settle 1s";

/// Runs a shell line on each machine, with its file of settings in `$file`.
fn run_on_files(machines: &RealMachines, line: &str) -> [String; 3] {
    MACHINES.map(|machine| machines.run_shell(machine, &format!("file={}; {line}", FILES[machine - 1])))
}

/// Checks the values that each etcd has logged at its last start.
fn check_running(machines: &RealMachines, quota: u64, retention: &str) {
    machines.wait_for_one_cluster();
    for line in run_on_files(machines, "journalctl -b -o cat -u etcd | grep 'starting an etcd server' | tail -n 1") {
        let start: Json = serde_json::from_str(&line).unwrap();
        assert!(start["quota-backend-bytes"] == quota && start["auto-compaction-retention"] == retention, "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn machine_settings_take_effect_and_survive_a_power_cut() {
    let machines = &RealMachines::boot("3.6");
    machines.run_shell(1, "cd /etc/etcd; mv etcd.env /srv; ln -s /srv/etcd.env .; chmod 440 /srv/etcd.env");
    machines.run_shell(2, "sed -i '1i # ours' /etc/etcd/etcd.yaml; sed -i 's/$/\\r/' /etc/etcd/etcd.yaml");
    let read_access = || run_on_files(machines, "sync; stat -c %F $file; stat -L -c '%U %G %a' $file");
    let read_checksums = || run_on_files(machines, "sha256sum $file");
    let before = (read_access(), read_checksums());

    let dry = machines.read_result(&format!("{SET} --dry-run"));
    let diff = dry["diff"].as_str().unwrap();
    assert!(FILES.iter().all(|file| diff.contains(file)) && !diff.contains("\n-E"), "{diff}");
    assert_eq!(read_checksums(), before.1);

    let report = check_writes_during(machines, &Json::Null, || carry_out(machines, SET));
    check_running(machines, 4 << 30, "24h0m0s");
    assert_eq!(read_access(), before.0);
    assert_eq!(machines.read_result(SET)["changed"], false);

    for machine in MACHINES {
        machines.cut_power(machine);
        machines.power_on(machine);
    }
    check_running(machines, 4 << 30, "24h0m0s");

    let undo = format!("change undo {}", report["change_id"].as_str().unwrap());
    machines.run_shell(2, "echo '# later' >> /etc/etcd/etcd.yaml");
    let refused = machines.run_etcdsh(&undo);
    assert!(refused.stderr.contains("disk_changed"), "{refused:?}");

    machines.run_shell(2, "truncate -s -8 /etc/etcd/etcd.yaml");
    carry_out(machines, &undo);
    assert_eq!((read_access(), read_checksums()), before);
}

#[test]
#[ignore = "slow"]
fn machines_get_their_old_settings_back_and_a_typo_is_repaired() {
    let machines = &RealMachines::boot("3.6");
    let before = run_on_files(machines, "sha256sum $file");

    check_writes_during(machines, &Json::Null, || {
        for machine in MACHINES {
            let line = format!("setting set log-outputs=/missing/etcd.log --members infra{machine}");
            let output = machines.run_etcdsh(&line);
            assert!(!output.status.success() && output.stderr.contains("/missing/etcd.log"), "{output:?}");
            machines.run_shell(machine, "systemctl is-active etcd");
        }
    });
    assert_eq!(run_on_files(machines, "sha256sum $file"), before);

    // The unit of infra3 becomes that of a package, which must stay as it is.
    assert!(machines.run_etcdctl(1, "put key kept").status.success());
    machines.run_shell(1, "echo ETCD_QUOTA_BACKEND_BYTES=4GiB >> /etc/etcd/etcd.env");
    machines.run_shell(2, "echo 'quota-backend-bytes: 4GiB' >> /etc/etcd/etcd.yaml");
    machines.run_shell(3, &format!("sed -i 's/--name/--quota-backend-bytes=4GiB &/' {}", FILES[2]));
    machines.run_shell(3, &format!("mv {} /lib/systemd/system; systemctl reenable etcd", FILES[2]));
    run_on_files(machines, "systemctl daemon-reload; systemctl restart --no-block etcd");
    for machine in MACHINES {
        wait_until("the unit has failed", || {
            let state = machines.try_shell(machine, "systemctl is-failed etcd");
            if state.status.success() { Ok(()) } else { Err(state.stdout) }
        });
    }

    carry_out(machines, SET);
    check_running(machines, 4 << 30, "24h0m0s");
    assert_eq!(machines.run_etcdctl(3, "get key").stdout, "key\nkept\n");
    machines.run_shell(3, "grep 4GiB /lib/systemd/system/etcd.service");

    check_writes_during(machines, &Json::Null, || {
        carry_out(machines, "setting unset auto-compaction-retention --settle 1s")
    });
    check_running(machines, 4 << 30, "0s");
}

#[test]
#[ignore = "slow"]
fn machine_is_not_restarted_for_a_variable_that_its_script_overrides() {
    let machines = RealMachines::boot("3.6");
    machines.run_shell(1, "echo 'export ETCD_MAX_WALS=$((1+2))' > /etc/etcd/own.env");
    machines.run_shell(1, "(cat /etc/etcd/own.env; echo exec /usr/local/bin/etcd) > /etc/etcd/start.sh");

    for command in ["/bin/sh /etc/etcd/start.sh", r#"/bin/sh -c ". /etc/etcd/own.env; exec /usr/local/bin/etcd""#] {
        let edit = format!("sed -i 's|^ExecStart=.*|ExecStart={command}|' {}", FILES[2]);
        machines.run_shell(1, &format!("{edit}; systemctl daemon-reload; systemctl restart etcd"));
        machines.wait_for_one_cluster();

        let refused = machines.run_etcdsh("setting set max-wals=7 --members infra1 --dry-run");
        assert!(refused.stderr.contains("cannot be edited") && refused.stderr.contains("start command"), "{refused:?}");
        let other = machines.run_etcdsh("setting set max-snapshots=7 --members infra1 --dry-run");
        assert_eq!(other.parse_json()["ok"], true, "{command}");
    }
}
