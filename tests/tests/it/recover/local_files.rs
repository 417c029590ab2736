//! Obstacles on the host that runs the recovery, which say nothing about the members.

use etcdsh_tests::{ProgramOutput, TestCluster, find_program, find_tool, run_command, with_tls};
use serde_json::json;

use super::cases::break_cluster;
use super::faults::Fault::*;

/// Runs a line in a shell in which `etcdsh` uses the cluster's profile.
fn run_line(cluster: &TestCluster, line: &str) -> ProgramOutput {
    let script = format!("etcdsh() {{ \"$0\" --profile sandbox \"$@\"; }}; {line}");
    ProgramOutput::run(cluster.command("/bin/sh".into()).args(["-c", &script]).arg(find_program("etcdsh")))
}

#[test]
fn full_state_directory_is_not_blamed_on_the_only_copy() {
    let broken = break_cluster("3.5", &[Wiped, Wiped, Killed]);
    // The limit is in blocks of 512 bytes. Without the trap the system would kill the process.
    let full = run_line(&broken.cluster, "trap '' XFSZ; ulimit -f 16; etcdsh cluster recover");
    assert!(full.stderr.contains("code: disk_full") && full.stderr.contains("state directory"), "{full:?}");
    assert!(!full.stderr.contains("--lost"), "{full:?}");
    broken.recover(json!({})).unwrap();
    broken.check_recovered();
}

#[test]
fn advice_for_an_encrypted_backup_keeps_the_writes_of_a_wal() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let run_keygen = |option| run_command(cluster.command(find_tool("age-keygen")).args([option, "my key"]), "");
    let recipient = run_keygen("-o").and_then(|_| run_keygen("-y")).unwrap();
    cluster.run_etcdctl(&["put", "/base", "v"]);
    let saved = run_line(&cluster, &format!("etcdsh backup run backups --encrypt-to {recipient}"));
    assert!(saved.status.success(), "{saved:?}");
    cluster.run_etcdctl(&["put", "/late", "v"]);
    cluster.call("sandbox break", json!({ "member": "infra1", "how": "bad-disk", "leave_stopped": true })).unwrap();

    let refused = run_line(&cluster, "etcdsh cluster recover --backup backups --identity 'my key'");
    assert!(refused.stderr.contains("code: backup_encrypted"), "{refused:?}");
    let advised = refused.stderr.split('`').find(|part| part.starts_with("etcdsh ")).unwrap();
    let recovered = run_line(&cluster, advised);
    assert!(recovered.status.success(), "{advised}: {recovered:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "/late"]), "/late\nv\n");
}

#[test]
fn replacement_does_not_go_on_without_its_check_of_the_disk() {
    let broken = break_cluster("3.6", &[Nothing, Nothing, Killed]);
    let plan = |more| {
        run_line(&broken.cluster, &format!("trap '' XFSZ; ulimit -f 16; etcdsh member replace infra3 --dry-run {more}"))
    };
    let refused = plan("");
    assert!(!refused.status.success() && refused.stdout.contains("check_failed"), "{refused:?}");
    assert!(plan("--allow check_failed").status.success());
}
