//! The commands that a restore plan prints work when they are pasted into a shell.

use std::process::{Child, Command, Stdio};

use etcdsh_tests::{ProgramOutput, TestCluster, find_program, find_tool, run_command, wait_until, without_tls};

/// A pasted command that keeps running. It is killed on drop.
struct PastedProcess(Child);

impl Drop for PastedProcess {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn find_printed<'o>(output: &'o ProgramOutput, title: &str) -> Option<&'o str> {
    assert!(output.status.success(), "{output:?}");
    output.stdout.lines().skip_while(|line| !line.starts_with(title)).nth(1).map(str::trim)
}

#[test]
fn printed_commands_restore_and_start_a_member() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directories = [find_program("etcdsh").parent().unwrap().to_owned(), cluster.tools.directory.clone()];
    let paste = |line: &str| -> Command {
        let mut shell = cluster.command("/bin/sh".into());
        shell.env("PATH", std::env::join_paths(&directories).unwrap()).args(["-c", &format!("exec {line}")]);
        shell
    };
    let run = |line: &str| ProgramOutput::run(&mut paste(line));
    run_command(cluster.command(find_tool("age-keygen")).args(["-o", "my key.txt"]), "").unwrap();
    let recipient = run_command(cluster.command(find_tool("age-keygen")).args(["-y", "my key.txt"]), "").unwrap();
    cluster.run_etcdctl(&["put", "kept", "1"]);
    let backup = run(&format!("etcdsh backup run backups --profile sandbox -o json --encrypt-to {}", recipient.trim()));
    let file = backup.parse_json()["saved"]["path"].as_str().unwrap().to_owned();
    let plan = format!("etcdsh snapshot restore plan {file} --identity 'my key.txt'");

    let shown = run(&format!("{plan} --allow member_answers"));
    assert_eq!(find_printed(&shown, "1. Start "), None);
    let restored = run(find_printed(&shown, "1. For ").unwrap());
    assert!(restored.status.success() && cluster.home().join("infra1.etcd/member").is_dir(), "{restored:?}");

    let url = cluster.member("infra1").client_url().to_owned();
    cluster.kill(&["infra1"]);
    let made = run(&format!("{plan} --data-dirs restored"));
    assert_eq!(find_printed(&made, "1. For "), None, "{made:?}");
    let start = find_printed(&made, "1. Start ").unwrap_or_else(|| panic!("{made:?}"));
    let _etcd = PastedProcess(paste(start).stderr(Stdio::null()).spawn().unwrap());
    let get = format!("etcdctl --endpoints {url} get kept --print-value-only");
    assert_eq!(wait_until("the restored member serves", || run_command(&mut paste(&get), "")).trim(), "1");
}
