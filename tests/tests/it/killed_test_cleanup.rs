//! Clusters of a killed test binary end, and leave no files.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{TestCluster, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// This variable is set for the process that the test kills.
const VICTIM: &str = "ETCDSH_TEST_VICTIM";

#[test]
fn a_cluster_ends_with_its_test_binary() {
    if std::env::var_os(VICTIM).is_some() {
        let cluster =
            TestCluster::start("3.6", SandboxOptions { members: 1, tls: false, ..SandboxOptions::default() }).unwrap();
        let pid = cluster.member("infra1").to_row().unwrap().pid.unwrap();
        println!("cluster {pid} {}", cluster.home().display());
        loop {
            std::thread::park();
        }
    }
    let itself = std::env::current_exe().unwrap();
    let mut test = Command::new(itself)
        .args(["--exact", "killed_test_cleanup::a_cluster_ends_with_its_test_binary", "--nocapture"])
        .env(VICTIM, "yes")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(test.stdout.take().unwrap()).lines().map(Result::unwrap);
    let line = lines.into_iter().find_map(|line| Some(line.split_once("cluster ")?.1.to_owned())).unwrap();
    let (pid, home) = line.split_once(' ').unwrap();
    // A zombie process has no command line.
    let runs = || std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty());
    assert!(runs(), "{line}");
    kill_process(Pid::from_child(&test), Signal::KILL).unwrap();
    test.wait().unwrap();
    wait_until("the cluster has ended", || {
        let left = Path::new(home).exists();
        if runs() || left { Err(format!("{pid} runs: {}, its directory is there: {left}", runs())) } else { Ok(()) }
    });
}
