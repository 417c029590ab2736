//! `setting list`, and the validation of settings in `doctor` and `rolling-restart`.

use etcdsh_tests::{ProgramOutput, TestCluster, add_flags, get_column, without_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};

#[track_caller]
fn find_setting<'r>(rows: &'r Json, member: &str, name: &str) -> &'r Json {
    let found = rows.as_array().unwrap().iter().find(|row| row["member"] == member && row["name"] == name);
    found.unwrap_or_else(|| panic!("{member} has no {name}: {rows:#}"))
}

fn list_findings(fleet: &HostedCluster) -> Vec<String> {
    let rows = fleet.call("doctor", json!({ "sample": "500ms" })).unwrap();
    let rows = rows.as_array().unwrap().iter().filter(|row| row["code"].as_str().unwrap().starts_with("setting_"));
    rows.map(|row| format!("{} {}", row["member"].as_str().unwrap(), row["code"].as_str().unwrap())).collect()
}

#[test]
fn edits_of_an_environment_file_are_listed_and_validated() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Script);
    let find_file = |name: &str| fleet.script(name).with_file_name(format!("{name}.env"));
    fleet.write_profile(|name| format!("{}env_file = {:?}\n", fleet.host_settings(name), find_file(name)));
    let append = |name: &str, lines: &str| {
        std::fs::write(find_file(name), std::fs::read_to_string(find_file(name)).unwrap() + lines).unwrap();
    };

    append("infra1", "ETCD_MAX_WALS=7\nETCD_ROOT_PASSWORD=hunter2\n");
    fleet.call("member restart", json!({ "member": "infra1" })).unwrap();
    append("infra2", "ETCD_LOG_LEVEL=warn\nETCD_QUOTA_BACKEND_BYTE=8589934592\n");

    let rows = fleet.call("setting list", json!({})).unwrap();
    let wals = find_setting(&rows, "infra1", "max-wals");
    assert!(wals["running"] == "7" && wals["differs"] == true && wals["pending"] == false, "{wals}");
    let level = find_setting(&rows, "infra2", "log-level");
    assert!(level["running"] == "info" && level["next"] == "warn" && level["pending"] == true, "{level}");
    assert!(level["origin"] == "variable" && level["file"] == json!(find_file("infra2")), "{level}");
    assert_eq!(find_setting(&rows, "infra1", "ETCD_ROOT_PASSWORD")["running"], "***");
    assert_eq!(find_setting(&rows, "infra1", "name")["differs"], false);

    let mut command = fleet.cluster.etcdsh_command();
    let screen = ProgramOutput::run(command.args(["setting", "list", "--profile", "prod", "-o", "table"])).stdout;
    println!("{screen}");
    let labels: Vec<_> = screen.lines().filter_map(|line| line.split_once("  ")).map(|(label, _)| label).collect();
    let labels: Vec<_> = labels.into_iter().filter(|label| !label.is_empty()).take(4).collect();
    assert_eq!(labels, ["differs", "pending", "problem", "value"], "{screen}");

    // The misspelled variable is neither refused nor reported as applied.
    let report = fleet.call("rolling-restart", json!({ "dry_run": true })).unwrap();
    let plan = report["plan"].to_string();
    assert!(report["ok"] == true && plan.contains("log-level = warn") && !plan.contains("quota"), "{report:#}");

    append("infra3", "ETCD_AUTO_COMPACTION_RETENTION=1d\n");
    let refused = fleet.call("rolling-restart", json!({ "dry_run": true })).unwrap();
    assert_eq!(get_column(&refused["refusals"], "code"), ["setting_invalid"]);
    assert_eq!(list_findings(&fleet), ["infra3 setting_invalid", "infra2 setting_ignored"]);

    let file = fleet.cluster.home().join("s.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    let restore = json!({ "file": file, "allow": ["cluster_serves"] });
    assert_eq!(fleet.call("restore cluster", restore).unwrap_err().code(), "setting_invalid");

    fleet.member_names().for_each(|name| fleet.kill(name));
    let rows = fleet.call("setting list", json!({ "pattern": "ETCD_AUTO_COMPACTION_RETENTION" })).unwrap();
    let retention = find_setting(&rows, "infra3", "auto-compaction-retention");
    assert!(retention["running"].is_null() && retention["next"] == "1d" && retention["problem"].is_string(), "{rows}");
}

#[test]
fn without_hosts_the_ports_show_the_flags_and_the_quota() {
    let cluster = TestCluster::start("3.5", add_flags(without_tls(1), &["--max-wals=7"]));
    let mut profile = cluster.profile();
    profile.hosts = None;

    let rows = cluster.call_with_profile(&profile, "setting list", json!({})).unwrap();

    assert_eq!(find_setting(&rows, "infra1", "max-wals")["running"], "7");
    assert_eq!(find_setting(&rows, "infra1", "quota-backend-bytes")["running"], "2147483648");
    assert!(rows.as_array().unwrap().iter().all(|row| row["next"].is_null() && row["pending"].is_null()), "{rows}");
}
