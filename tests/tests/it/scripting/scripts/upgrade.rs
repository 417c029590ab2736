//! The runbook `upgrade`, which replaces the binary that the members run.

use std::path::Path;
use std::process::{Command, Stdio};

use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{ProgramOutput, TestCluster, find_etcd, find_nu, find_program, get_column, wait_until, with_tls};
use rstest::rstest;
use serde_json::json;

use super::{output_text, run_script};

pub(super) fn read_release(etcd: &Path) -> String {
    let output = ProgramOutput::run(Command::new(etcd).arg("--version"));
    output.stdout.lines().find_map(|line| line.strip_prefix("etcd Version: ")).unwrap().to_owned()
}

#[test]
fn both_languages_take_the_same_steps_on_a_host() {
    let [nu, rhai] = ["upgrade.nu", "upgrade.rhai"].map(|name| {
        let text = std::fs::read_to_string(work_tree_root().join("scripts").join(name)).unwrap();
        text[text.find("set -e").unwrap()..text.find("esac").unwrap()].to_owned()
    });
    assert_eq!(nu, rhai);
}

#[rstest]
#[case::nushell("upgrade.nu", "0sec")]
#[case::rhai("upgrade.rhai", "0s")]
fn upgrade_script_tries_the_binary_first_and_keeps_the_old_one(#[case] name: &str, #[case] settle: &str) {
    let [old, new] = ["3.5", "3.6"].map(|minor| find_etcd(minor).program("etcd"));
    let [old_release, new_release] = [&old, &new].map(|etcd| read_release(etcd));

    // The member gets a binary of its own. A child copies it, so that no thread of the tests holds it open.
    let cluster = TestCluster::start("3.5", with_tls(1));
    let installed = cluster.home().join("etcd");
    assert!(Command::new("cp").arg(&old).arg(&installed).status().unwrap().success());

    let upgrade = |dry: bool, binary: &Path| {
        let [binary, path] = [binary, &installed].map(|path| path.to_str().unwrap());
        let args = [binary, &new_release, "saved", "--path", path, "--downtime", "--settle", settle];
        let output = run_script(&cluster, name, dry, &args);
        (output.status.success(), output_text(&output))
    };
    let expect_failure = |binary: &Path, word: &str| {
        let (is_done, text) = upgrade(false, binary);
        assert!(!is_done && text.contains(word), "{text}");
    };
    expect_failure(&new, "no process runs");

    cluster.call("sandbox restart", json!({ "member": "infra1", "etcd": installed })).unwrap();
    cluster.wait_for_leader();
    let before = cluster.call("sandbox list", json!({})).unwrap();

    expect_failure(&old, &format!("is etcd {old_release}"));
    let (is_done, text) = upgrade(true, &new);
    assert!(is_done && text.contains("upgrade infra1"), "{text}");
    assert_eq!(cluster.call("sandbox list", json!({})).unwrap(), before, "no member was restarted");
    assert!(!cluster.home().join("etcd.new").exists() && !cluster.home().join("saved").exists());

    for _ in 0..2 {
        let (is_done, text) = upgrade(false, &new);
        assert!(is_done, "{text}");
    }
    assert_eq!(cluster.call("status", json!({})).unwrap()[0]["version"], new_release);
    assert_eq!(read_release(&cluster.home().join(format!("etcd.{old_release}"))), old_release);
    assert_eq!(cluster.call("backup list", json!({ "folder": "saved" })).unwrap().as_array().unwrap().len(), 1);
}

/// Gives the members the binary's path, the unit and the file of variables of Debian's package.
fn use_debian_layout(machines: &RealMachines) {
    let unit = "[Service] Type=notify User=etcd Environment=DAEMON_ARGS= EnvironmentFile=-/etc/default/%p \
                'ExecStart=/usr/bin/etcd $DAEMON_ARGS' Restart=on-abnormal";
    let variables = machines.run_shell(1, "grep -v -e ETCD_NAME -e ETCD_INITIAL_CLUSTER /etc/etcd/etcd.env");

    for machine in MACHINES {
        let own = variables.replace("10.99.0.1:", &format!("10.99.0.{machine}:"));
        let script = format!(
            "systemctl stop etcd; mv /usr/local/bin/etcd /usr/bin; set -f
             printf '%s\\n' ETCD_NAME=infra{machine} '{own}' >/etc/default/etcd
             printf '%s\\n' {unit} >/etc/systemd/system/etcd.service
             systemctl daemon-reload; systemctl start etcd"
        );
        machines.run_shell(machine, &script);
        machines.wait_for_one_cluster();
    }
}

#[test]
#[ignore = "slow"]
fn machines_with_debians_package_are_upgraded_despite_an_interruption() {
    let machines = &RealMachines::boot("3.4");
    use_debian_layout(machines);
    assert!(machines.run_etcdctl(1, "put key kept").status.success());

    let new = find_etcd("3.5").program("etcd");
    let [old_release, new_release] = [&find_etcd("3.4").program("etcd"), &new].map(|etcd| read_release(etcd));
    let scripts = work_tree_root().join("scripts");
    let in_rhai = |binary: &Path| {
        let mut command = machines.command("sh");
        command.args(["-c", "echo $$ >pid; exec \"$@\"", "sh"]).arg(find_program("etcdsh"));
        command.args(["run", "--allow", "snapshot,maintain,exec"]).arg(scripts.join("upgrade.rhai"));
        command.arg(binary).args([&new_release, "saved", "--settle", "10min"]);
        command
    };
    let list_processes = || MACHINES.map(|machine| machines.run_shell(machine, "systemctl show -p MainPID etcd"));
    let list_versions = || json!(get_column(&machines.read_result("status"), "version"));

    // The last host cannot take the binary, and then none can run it.
    let before = list_processes();
    machines.run_shell(3, "mkdir /usr/bin/etcd.new");
    assert!(!ProgramOutput::run(&mut in_rhai(&new)).status.success());
    machines.run_shell(3, "rmdir /usr/bin/etcd.new");

    let cut = machines.home.path().join("cut");
    std::fs::write(&cut, &std::fs::read(&new).unwrap()[..100_000]).unwrap();
    let output = ProgramOutput::run(&mut in_rhai(&cut));
    assert!(!output.status.success() && output.stderr.contains("does not run"), "{output:?}");
    assert_eq!(list_processes(), before);

    let mut interrupted = in_rhai(&new).stdout(Stdio::null()).spawn().unwrap();
    wait_until("one member is upgraded", || {
        let versions = machines.run_etcdsh("status").stdout;
        if versions.contains(&format!("\"{new_release}\"")) { Ok(()) } else { Err(versions) }
    });
    assert!(machines.command("sh").args(["-c", "kill -KILL $(cat pid)"]).status().unwrap().success());
    interrupted.wait().unwrap();
    machines.wait_for_one_cluster();
    assert_eq!(list_versions().to_string().matches(&old_release).count(), 2);

    let plugin = format!("[{}]", find_program("nu_plugin_etcd").display());
    let mut in_nushell = machines.command(find_nu());
    in_nushell.args(["-n", "--no-std-lib", "--plugins", &plugin]).arg(scripts.join("upgrade.nu"));
    let output = ProgramOutput::run(in_nushell.arg(&new).args([&new_release, "saved", "--settle", "0sec"]));
    assert!(output.status.success(), "{output:?}");

    assert_eq!(list_versions(), json!([&new_release, &new_release, &new_release]));
    for machine in MACHINES {
        assert_eq!(machines.run_shell(machine, "cd /usr/bin; echo etcd*"), format!("etcd etcd.{old_release}"));
        assert!(machines.run_shell(machine, &format!("etcd.{old_release} --version")).contains(&old_release));
        assert_eq!(machines.run_etcdctl(machine, "get key").stdout, "key\nkept\n");
    }
}
