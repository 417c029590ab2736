//! Members that custom commands stop and start: with the script of the manual, and with careless ones.

use std::path::Path;

use etcdsh_core::error::Error;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{CrashOutcome, get_row, wait_until, without_tls};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};
use super::operations::{check_replaced_member, check_rolling_restart};

const MANUAL: &str = include_str!("../../../../docs/guides/hosts.md");
/// Like the real one, it passes no variables on.
const SUDO: &str = "#!/bin/sh\nshift 2\nexec env -i \"PATH=$PATH\" LC_ALL=C \"$@\"\n";

/// Writes the script of the manual with paths in this directory, and the variables for a command line of etcd.
pub(super) fn write_member_script(directory: &Path, name: &str, words: &[String], data_dir: &Path) {
    let (_, script) = MANUAL.split_once("```sh\n#!").unwrap();
    let own = directory.display();
    let script = format!("#!{}", script.split_once("```").unwrap().0)
        .replace("/run/etcd-$2.pid", &format!("'{own}/pid'"))
        .replace("/etc/etcd", &own.to_string())
        .replace("/var/log/etcd.log", &format!("'{own}/etcd.log'"))
        .replace("/usr/local/bin/etcd", &words[0]);
    let to_variable = |word: &String| {
        let (flag, value) = word.strip_prefix("--")?.split_once('=')?;
        let value = if flag == "data-dir" { data_dir.to_str()? } else { value };
        let variable = format!("ETCD_{}='{value}'\n", flag.to_uppercase().replace('-', "_"));
        (!["initial-cluster", "initial-cluster-state"].contains(&flag)).then_some(variable)
    };
    let variables: String = words.iter().filter_map(to_variable).collect();
    std::fs::create_dir_all(directory).unwrap();
    std::fs::write(directory.join(format!("{name}.env")), variables + "ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=1s\n")
        .unwrap();
    write_program(&directory.join("etcd-member"), &script);
}

fn start_cluster(version: &str, kind: HostKind) -> HostedCluster {
    let fleet = HostedCluster::start(version, without_tls(3), kind);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    fleet
}

#[track_caller]
fn check_error(error: Error, code: &str, cause: &str) {
    assert!(error.code() == code && format!("{error:?}").contains(cause), "{code}, {cause}: {error:?}");
}

fn read_environment(fleet: &HostedCluster, name: &str) -> String {
    std::fs::read_to_string(format!("/proc/{}/environ", fleet.process_id(name).unwrap())).unwrap()
}

#[test]
#[ignore = "slow"]
fn script_of_the_manual_gets_everything_that_a_unit_has() {
    let fleet = start_cluster("3.6", HostKind::Script);
    check_rolling_restart(&fleet);
    let upgrade = fleet.call("cluster upgrade-check", json!({ "version": "3.7" })).unwrap().to_string();
    assert!(upgrade.to_lowercase().replace('_', "-").contains("experimental-warning-apply-duration"), "{upgrade}");
    fleet.call("defrag", json!({ "members": ["infra1"], "restart": true })).unwrap();
    assert!(read_environment(&fleet, "infra1").contains("ETCD_BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES=1"));

    // A machine that has lost its data directory boots.
    let old = fleet.member_ids();
    fleet.kill("infra2");
    std::fs::remove_dir_all(fleet.data_dir("infra2")).unwrap();
    fleet.start_by_hand("infra2");
    wait_until("it has exited", || fleet.process_id("infra2").map_or(Ok(()), |id| Err(format!("{id} runs"))));
    let health = fleet.call("health", json!({})).unwrap();
    assert!(get_row(&health, "infra2")["error"].to_string().contains("in the member's log"), "{health:#}");
    fleet.call("member replace", json!({ "member": "infra2" })).unwrap();
    check_replaced_member(&fleet, "infra2", &old);

    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    fleet.member_names().for_each(|name| fleet.kill(name));
    let started = fleet.call("rolling-restart", json!({})).unwrap();
    assert_eq!(started["after"]["verdict"], "healthy", "{started}");

    fleet.cluster.run_etcdctl(&["put", "kept", "lost"]);
    fleet.corrupt_database("infra1");
    fleet.corrupt_database("infra2");
    let restored = fleet.call("restore cluster", json!({ "file": file, "allow": ["newer_data"] })).unwrap();
    assert_eq!(restored["ok"], true, "{restored}");
    assert_eq!(fleet.cluster.run_etcdctl(&["get", "kept", "--print-value-only"]), "before\n");
}

/// etcd takes the ID of the member whose name it has.
#[test]
fn wiped_host_with_the_name_of_another_member_does_not_act_as_that() {
    let fleet = start_cluster("3.6", HostKind::Script);
    let old = fleet.member_ids();
    let path = fleet.script("infra3");
    let valid = std::fs::read_to_string(&path).unwrap();
    let inner = path.with_file_name("inner");
    let launch = valid.lines().find(|line| line.ends_with('&')).unwrap();
    let misnamed = format!("ETCD_NAME=infra1 {}", launch.trim_start());
    let recover = || fleet.call("cluster recover", json!({}));
    let code = "host_start_configuration";
    fleet.kill("infra3");
    std::fs::remove_dir_all(fleet.data_dir("infra3").join("member")).unwrap();
    write_program(&path, &valid.replace(launch, &misnamed));
    check_error(recover().unwrap_err(), code, "the name infra1, so it would act");
    assert_eq!(fleet.member_ids(), old);

    write_program(&inner, &format!("#!/bin/sh\nETCD_NAME=infra1 exec {}\n", launch.trim_end_matches('&')));
    write_program(&path, &valid.replace(launch, &format!("'{}' &", inner.display())));
    check_error(recover().unwrap_err(), code, "killed");
    assert_eq!(fleet.process_id("infra3"), None);
    write_program(&path, &valid);
    let report = recover().unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    check_replaced_member(&fleet, "infra3", &old);
}

/// The profile has no peer URLs, and the settings of a stopped member cannot be read.
#[test]
#[ignore = "slow"]
fn rebuild_keeps_the_member_whose_replacement_has_failed() {
    let fleet = start_cluster("3.6", HostKind::Script);
    let wipe = |name: &str| {
        fleet.kill(name);
        std::fs::remove_dir_all(fleet.data_dir(name).join("member")).unwrap();
    };
    let path = fleet.script("infra3");
    let valid = std::fs::read_to_string(&path).unwrap();
    wipe("infra3");
    write_program(&path, &valid.replace("set -a", "exit 9"));
    fleet.call("cluster recover", json!({})).unwrap_err();
    write_program(&path, &valid);
    wipe("infra2");

    let state = &fleet.cluster.caller.dirs.state;
    let aside = fleet.cluster.home().join("journals");
    std::fs::rename(state.join("changes"), &aside).unwrap();
    let refusal = fleet.call("cluster recover", json!({})).unwrap_err();
    assert!(refusal.help().unwrap().contains("Set `peer_urls = [\"http://127."), "{refusal:?}");
    std::fs::rename(&aside, state.join("changes")).unwrap();

    let outcome = fleet.cluster.run_until_crash("prod", &["intent"], Some(2), "cluster recover", &json!({}));
    assert_eq!(outcome, CrashOutcome::Crashed);
    let report = fleet.call("cluster recover", json!({})).unwrap();
    assert_eq!(report["after"]["healthy_voters"], 3, "{report:#}");
    assert_eq!(fleet.cluster.run_etcdctl_on("infra3", &["get", "kept", "--print-value-only"]), "before\n");
}

#[test]
#[ignore = "slow"]
fn careless_scripts_found_no_cluster_over_ssh_and_sudo() {
    let fleet = start_cluster("3.5", HostKind::RemoteScript);
    fleet.member_names().for_each(|name| write_program(&fleet.machine_dir(name).join("sudo"), SUDO));
    let old = fleet.member_ids();
    let pids = fleet.process_ids();
    let path = fleet.script("infra2");
    let valid = std::fs::read_to_string(&path).unwrap();
    let launch = valid.lines().find(|line| line.ends_with('&')).unwrap();
    let etcd = launch.split_whitespace().next().unwrap();
    let write_script = |line: &str| write_program(&path, &valid.replace(launch, line));
    // Without `state` and `log`, the process and the output of `start` tell.
    let write_profile = |edit: &dyn Fn(&str) -> String| {
        fleet.write_profile(|name| {
            let settings = edit(&fleet.host_settings(name));
            let kept = settings.lines().filter(|line| !line.starts_with("state") && !line.starts_with("log"));
            kept.chain(["sudo = true\n"]).collect::<Vec<_>>().join("\n")
        });
    };
    let replace = || fleet.call("member replace", json!({ "member": "infra2", "allow": ["member_healthy"] }));

    write_profile(&|settings| settings.replace("*ü", "typo"));
    check_error(replace().unwrap_err(), "host_data_dir", "*ü");
    write_profile(&|settings| settings.replace("etcd-member' start", "missing' start"));
    check_error(replace().unwrap_err(), "host_not_found", "missing");
    write_profile(&|settings| settings.replace("root@infra2", "root@infra3").replace("infra2 $", "infra3 $"));
    check_error(replace().unwrap_err(), "data_in_use", "infra3");
    write_profile(&str::to_owned);
    write_script(&format!("{etcd} --initial-cluster infra2=http://127.0.0.1:1 &"));
    check_error(replace().unwrap_err(), "host_start_configuration", "--initial-cluster=infra2");
    write_program(&path, &valid.replace('\n', "\r\n"));
    check_error(replace().unwrap_err(), "host_failed", "CRLF");
    assert_eq!((fleet.member_ids(), fleet.process_ids()), (old.clone(), pids));

    // The text of the script does not show what a second one does.
    let inner = path.with_file_name("inner");
    let resume = || {
        let run = fleet.call("change list", json!({})).unwrap()[0]["id"].clone();
        fleet.call("change resume", json!({ "id": run }))
    };
    write_script(&format!("{} &", inner.display()));
    write_program(&inner, &format!("#!/bin/sh\nunset ETCD_INITIAL_CLUSTER ETCD_INITIAL_CLUSTER_STATE\nexec {etcd}\n"));
    check_error(replace().unwrap_err(), "host_start_configuration", "killed");
    assert_eq!(fleet.process_id("infra2"), None);
    // After a reboot the same script cannot start etcd.
    fleet.start_by_hand("infra2");
    wait_until("it has exited", || {
        let pid = std::fs::read_to_string(path.with_file_name("pid")).unwrap();
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
        if line.is_empty() { Ok(()) } else { Err(line) }
    });
    assert!(fleet.data_dir("infra2").join("member").is_file());
    write_program(&inner, &format!("#!/bin/sh\nexec {etcd} --name infra2\n"));
    check_error(resume().unwrap_err(), "host_member_ended", "ETCD_NAME");

    // This etcd keeps the output of the script open, and has a flag for one of the variables.
    let env_file = path.with_file_name("infra2.env");
    std::fs::write(&env_file, std::fs::read_to_string(&env_file).unwrap().replace("ETCD_NAME", "UNUSED")).unwrap();
    write_script(&format!("{etcd} --name \"$2\" &"));
    assert_eq!(resume().unwrap()["ok"], true);
    check_replaced_member(&fleet, "infra2", &old);
    assert!(read_environment(&fleet, "infra2").contains("ETCD_INITIAL_CLUSTER=infra"));

    // This one becomes etcd, and only a file reaches it.
    write_script(&format!("echo $$ >\"$pidfile\"; exec {etcd} --name \"$2\""));
    write_profile(&|settings| format!("{settings}env_file = \"{}\"\n", env_file.display()));
    let old = fleet.member_ids();
    replace().unwrap();
    check_replaced_member(&fleet, "infra2", &old);
    assert!(std::fs::read_to_string(&env_file).unwrap().contains("ETCD_INITIAL_CLUSTER_STATE=existing"));
}

#[test]
fn restarts_stop_at_the_first_member_with_a_bad_peer_setting() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Script);
    for name in fleet.member_names() {
        let url = fleet.peer_url(name).replace("http:", "https:");
        let script = std::fs::read_to_string(fleet.script(name)).unwrap();
        let settings = format!(":-existing}} ETCD_LISTEN_PEER_URLS={url} ETCD_PEER_AUTO_TLS=true");
        write_program(&fleet.script(name), &script.replace(":-existing}", &settings));
    }
    let before = fleet.process_ids();

    let error = fleet.call("rolling-restart", json!({ "settle": "0s" })).unwrap_err();

    assert_eq!(error.code(), "peer_scheme_differs", "{error:?}");
    assert_eq!(fleet.process_ids().iter().filter(|(name, pid)| before[*name] != **pid).count(), 1);

    // After the last member of a run, the same fault is a warning.
    let first = fleet.member_names().find(|name| fleet.process_id(name) != Some(before[*name])).unwrap();
    let script = std::fs::read_to_string(fleet.script(first)).unwrap();
    write_program(&fleet.script(first), &script.replace("PEER_URLS=https:", "PEER_URLS=http:"));
    fleet.stop_by_hand(first);
    fleet.start_by_hand(first);
    fleet.wait_until_healthy();
    write_program(&fleet.script(first), &script);

    let mut etcdsh = fleet.cluster.etcdsh_command();
    let output = etcdsh_tests::ProgramOutput::run(etcdsh.args([
        "rolling-restart",
        "--profile=prod",
        "--settle=0s",
        "-m",
        first,
    ]));
    assert!(output.status.success() && output.stderr.contains("member update"), "{output:?}");
}
