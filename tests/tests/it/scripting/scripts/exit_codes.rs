//! The dry run of each runbook ends with the exit code of its real run.

use std::process::Command;

use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{TestCluster, find_etcd, find_program, without_tls};
use rstest::rstest;
use serde_json::json;

use super::upgrade::read_release;
use super::{output_text, run_script, write_shell_script};

struct Runbook {
    name: &'static str,
    /// The word `0` stands for no time, which the languages write differently.
    args: &'static str,
    prepare: fn(&TestCluster),
    /// On a healthy cluster, and with infra2 stopped.
    exit_codes: [i32; 2],
}

const fn runbook(name: &'static str, args: &'static str, prepare: fn(&TestCluster), exit_codes: [i32; 2]) -> Runbook {
    Runbook { name, args, prepare, exit_codes }
}

const RUNBOOKS: &[Runbook] = &[
    runbook("backup", "saved", |_| (), [0, 0]),
    runbook("drill", "saved", save_backup, [0, 0]),
    runbook("enable-tls", "ca --dir PKI --settle 0", |_| (), [0, 1]),
    runbook("migrate-cluster", "plan", prepare_migration, [0, 1]),
    runbook("nospace", "", |_| (), [0, 1]),
    runbook("patch-nodes", "--no-drain --settle 0", write_ssh, [0, 0]),
    runbook("recover-member", "infra2", |_| (), [1, 0]),
    runbook("restore-cluster", "saved --allow cluster_serves", save_backup, [0, 0]),
    runbook("rolling-restart", "--settle 0", |_| (), [0, 0]),
    runbook("rotate-ca", "second --settle 0", enable_tls, [3, 3]),
    runbook("sync-prefix", "sandbox sandbox /", |_| (), [0, 0]),
    runbook("upgrade", "new-etcd RELEASE saved --path INSTALLED --settle 0", install_binary, [0, 1]),
];

/// These change nothing, so their real run is their dry run.
const READING_RUNBOOKS: [&str; 4] = ["doctor", "health", "orphans", "restore-object"];

fn save_backup(cluster: &TestCluster) {
    cluster.call("backup run", json!({ "folder": "saved" })).unwrap();
}

/// The hosts of the members are this one.
fn write_ssh(cluster: &TestCluster) {
    let etcdsh = find_program("etcdsh");
    let script = format!(
        "case $2 in *tee*) cat >/dev/null ;; *reboot) {0} sandbox restart $1 ;; *'systemctl start'*) {0} member start $1 ;; esac",
        etcdsh.display()
    );
    std::fs::create_dir_all(cluster.bin()).unwrap();
    write_shell_script(cluster, "bin/ssh", &script);
}

fn prepare_migration(cluster: &TestCluster) {
    write_ssh(cluster);
    cluster.write_file("plan", &format!("infra3 new1 {}", cluster.find_free_peer_url()));
}

fn enable_tls(cluster: &TestCluster) {
    let output = run_runbook(cluster, "enable-tls.rhai", "ca --dir PKI --settle 0 --close-plain", false);
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Gives the members a binary of their own. A child copies it, so that no thread of the tests holds it open.
fn install_binary(cluster: &TestCluster) {
    for (minor, name) in [("3.5", "etcd"), ("3.6", "new-etcd")] {
        let copied = Command::new("cp").arg(find_etcd(minor).program("etcd")).arg(cluster.home().join(name)).status();
        assert!(copied.unwrap().success());
    }
    for member in ["infra1", "infra2", "infra3"] {
        cluster.call("sandbox restart", json!({ "member": member, "etcd": cluster.home().join("etcd") })).unwrap();
        cluster.wait_until_healthy(3);
    }
}

fn run_runbook(cluster: &TestCluster, file: &str, args: &str, is_dry: bool) -> std::process::Output {
    let fill = |word: &str| match word {
        "0" if file.ends_with(".nu") => "0sec".to_owned(),
        "0" => "0s".to_owned(),
        "PKI" => cluster.home().join("pki").display().to_string(),
        "INSTALLED" => cluster.home().join("etcd").display().to_string(),
        "RELEASE" => read_release(&cluster.home().join("new-etcd")),
        _ => word.to_owned(),
    };
    let args: Vec<_> = args.split_whitespace().map(fill).collect();
    run_script(cluster, file, is_dry, &args.iter().map(String::as_str).collect::<Vec<_>>())
}

fn list_files() -> Vec<String> {
    let files = work_tree_root().join("scripts").read_dir().unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".nu") || name.ends_with(".rhai")).collect()
}

fn find_runbook(file: &str) -> Option<&'static Runbook> {
    RUNBOOKS.iter().find(|runbook| file.split('.').next() == Some(runbook.name))
}

fn compare_runs(file: &str, has_stopped_member: bool) {
    let runbook = find_runbook(file).unwrap();
    let version = if runbook.name == "upgrade" { "3.5" } else { "3.6" };
    let cluster = TestCluster::start(version, without_tls(3));
    (runbook.prepare)(&cluster);
    if has_stopped_member {
        assert!(cluster.run_etcdsh("member stop infra2 --profile sandbox").status.success());
    }

    let [dry, real] = [true, false].map(|is_dry| run_runbook(&cluster, file, runbook.args, is_dry));

    let expected = Some(runbook.exit_codes[usize::from(has_stopped_member)]);
    let outputs = format!("{file}, dry run:\n{}\nreal run:\n{}", output_text(&dry), output_text(&real));
    assert_eq!([dry.status.code(), real.status.code()], [expected; 2], "{outputs}");
}

#[test]
fn every_runbook_is_compared_or_only_reads() {
    for file in list_files() {
        let only_reads = READING_RUNBOOKS.iter().any(|name| file.starts_with(name));
        assert_ne!(find_runbook(&file).is_some(), only_reads, "{file}");
    }
}

#[rstest]
fn dry_run_predicts_the_exit_code(
    #[values("backup.nu", "nospace.nu", "recover-member.rhai")] file: &str,
    #[values(false, true)] has_stopped_member: bool,
) {
    compare_runs(file, has_stopped_member);
}

#[rstest]
#[ignore = "slow"]
fn dry_run_of_each_runbook_predicts_the_exit_code(
    #[values(".nu", ".rhai")] language: &str,
    #[values(false, true)] has_stopped_member: bool,
) {
    for file in list_files().iter().filter(|file| file.ends_with(language) && find_runbook(file).is_some()) {
        compare_runs(file, has_stopped_member);
    }
}

#[test]
fn dry_run_predicts_what_its_command_line_lacks() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let endpoint = &cluster.profile().endpoints[0];
    cluster.write_config(&format!("[profiles.careful]\nendpoints = [\"{endpoint}\"]\nconfirm = true\n"));
    cluster.run_etcdctl(&["role", "add", "old"]);
    let steps = r#"etcd.put("/a", "1"); if params.drop { etcd.role_delete("old", #{ dry_run: params.dry_run }); }"#;
    cluster.write_file("s.rhai", &format!("let params = options(#{{ drop: true, dry_run: false }}); {steps}"));

    for (options, expected) in [
        ("-P sandbox", 0),
        ("-P sandbox --allow write", 1),
        ("-P sandbox --allow write,auth", 0),
        ("-P careful --allow write,auth", 1),
        ("-P careful --allow write,auth --yes", 0),
    ] {
        let output = cluster.run_etcdsh(&format!("run {options} s.rhai --dry-run"));
        assert_eq!(output.status.code(), Some(expected), "{options}: {output:?}");
    }
}

#[test]
fn parallel_steps_of_a_dry_run_see_each_other() {
    let cluster = TestCluster::start("3.6", without_tls(3));

    let stops = "[infra2 infra3] | par-each {|name| etcd member stop $name } | collect";
    let output = cluster.run_nu(&format!("etcd with -P sandbox --dry-run {{ {stops} }}"));

    assert!(!output.status.success() && output.stderr.contains("quorum"), "{output:?}");
}
