//! An etcd that does not own its data directory, and may write there through its group.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::{require_success, without_tls};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};

const AS_USER: &str = "setpriv --reuid=1001 --regid=1001 --groups=1002";

fn run_shell(directory: &Path, line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).current_dir(directory).status().unwrap().success(), "{line}");
}

/// Nothing in the unit shows the user.
fn start_as_user() -> HostedCluster {
    require_success(&format!("{AS_USER} true"));
    let fleet = HostedCluster::start("3.6", without_tls(1), HostKind::RemoteUnit);
    fleet.stop_by_hand("infra1");

    let home = fleet.cluster.home();
    let data = fleet.data_dir("infra1");
    data.ancestors().filter(|path| path.starts_with(home)).for_each(|path| run_shell(path, "chmod o+x ."));
    run_shell(data, "chown -R 1001:1001 member; chown 0:1002 .; chmod 770 .");

    // The cache may be closed to other users.
    let etcd = home.join("etcd");
    std::fs::copy(fleet.cluster.tools.program("etcd"), &etcd).unwrap();
    run_shell(fleet.machine_dir("infra1"), &format!("sed -i 's|^[^ ]*|{AS_USER} {}|' unit/command", etcd.display()));

    fleet.start_by_hand("infra1");
    fleet.wait_until_healthy();
    fleet
}

#[test]
fn new_data_get_the_user_of_etcd_and_its_access_is_checked() {
    let fleet = start_as_user();
    let data = fleet.data_dir("infra1");
    let file = fleet.cluster.home().join("s.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    let restore = json!({ "file": file, "allow": ["cluster_serves"] });
    let restart = json!({ "allow": ["quorum_at_risk"], "settle": "0s" });

    let faults = [
        ("chown 0 member/snap/db", "rolling-restart", &restart),
        ("chown 0 .; chmod 750 .", "restore cluster", &restore),
    ];
    for (fault, command, args) in faults {
        let pid = fleet.process_id("infra1");
        run_shell(data, fault);
        let refusal = fleet.call(command, args.clone()).unwrap_err();
        assert_eq!((refusal.code(), fleet.process_id("infra1")), ("host_data_dir", pid), "{refusal:?}");

        run_shell(data, refusal.help().unwrap().split('`').nth(1).unwrap());
        assert_eq!(fleet.call(command, args.clone()).unwrap()["ok"], true);
    }

    // The user comes from the process, and then from the data.
    run_shell(data, "chown 0 .; chmod 770 .");
    assert_eq!(fleet.call("restore cluster", restore.clone()).unwrap()["ok"], true);
    fleet.stop_by_hand("infra1");
    assert_eq!(fleet.call("restore cluster", restore).unwrap()["ok"], true);
    assert_eq!(data.join("member").metadata().unwrap().uid(), 1001);

    // A data directory that root writes for another user needs a `chown`.
    run_shell(data, "install -d -o 1001 -g 1001 new");
    let args = json!({ "file": file, "data_dir": data.join("new/data"), "allow": ["member_answers"] });
    let advice = fleet.call("snapshot restore", args).unwrap()["advice"].to_string();
    assert!(advice.contains("`chown -R 1001:1001 "), "{advice}");
}

#[test]
#[ignore = "slow"]
fn machine_is_not_stopped_without_the_files_of_its_next_start() {
    let machines = RealMachines::boot("3.6");
    machines.run_etcdsh("snapshot save s.db").parse_json();
    let changes = ["restore cluster s.db --allow cluster_serves", "rolling-restart"];

    for (machine, file, fault) in [
        (3, "/usr/local/bin/etcd", "true"),
        (3, "/usr/local/bin/etcd", "install -m 644 $FILE.saved $FILE"),
        (1, "/etc/etcd/etcd.env", "true"),
        (1, "/etc/etcd/etcd.env", "iconv -t utf16 $FILE.saved > $FILE"),
        (2, "/etc/etcd/etcd.yaml", "install -m 600 $FILE.saved $FILE"),
    ] {
        machines.run_shell(machine, &format!("FILE={file}; mv $FILE $FILE.saved; {fault}"));
        for change in changes {
            let output = machines.run_etcdsh(change);
            assert!(output.stderr.contains("setting_invalid") && output.stderr.contains(file), "{fault}: {output:?}");
        }
        machines.run_shell(machine, &format!("mv {file}.saved {file}"));
    }

    for change in changes {
        assert_eq!(machines.run_etcdsh(&format!("{change} --dry-run")).parse_json()["ok"], true);
    }
}
