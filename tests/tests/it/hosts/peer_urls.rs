//! A member gets another peer URL. Its settings, the member list and the profile each have one.

use etcdsh_tests::{ProgramOutput, get_column, get_row, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};

const MOVED: &str = "infra3";

/// Writes a profile that has the members' first peer URLs, and the files with their settings.
fn write_first_profile(fleet: &HostedCluster) {
    let env_file = |name: &str| fleet.script(name).with_file_name(format!("{name}.env"));
    fleet
        .write_profile(|name| format!("{}env_file = {:?}\n", fleet.host_settings_with_peer_urls(name), env_file(name)));
}

/// Returns a cluster with a stopped member, and the new peer URL in that member's settings.
fn start_with_edited_settings() -> (HostedCluster, String) {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::Script);
    write_first_profile(&fleet);
    fleet.call("member stop", json!({ "member": MOVED })).unwrap();

    let url = fleet.cluster.find_free_peer_url();
    let file = fleet.script(MOVED).with_file_name(format!("{MOVED}.env"));
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(fleet.peer_url(MOVED), &url)).unwrap();
    (fleet, url)
}

fn read_listed_urls(fleet: &HostedCluster) -> Json {
    get_row(&fleet.call("member list", json!({})).unwrap(), MOVED)["peer_urls"].clone()
}

fn read_profile_urls(fleet: &HostedCluster) -> Json {
    json!(fleet.profile().list_peer_urls()[MOVED])
}

#[test]
fn update_edits_the_profile_and_doctor_reports_an_outdated_one() {
    let (fleet, url) = start_with_edited_settings();
    let update = |dry_run: bool| {
        fleet.call("member update", json!({ "member": MOVED, "peer_urls": [url], "dry_run": dry_run })).unwrap()
    };

    assert_eq!(get_column(&update(true)["plan"], "step"), ["update_peer_urls", "record_peer_urls"]);
    assert_eq!(read_profile_urls(&fleet), json!([fleet.peer_url(MOVED)]));
    assert_eq!(update(false)["member_id"], fleet.member_ids()[MOVED]);
    assert_eq!(read_profile_urls(&fleet), json!([url]));
    assert_eq!(update(false)["changed"], false);

    // Another operator still has the old profile, and follows the remedy.
    fleet.start_by_hand(MOVED);
    fleet.wait_until_healthy();
    write_first_profile(&fleet);
    let findings = fleet.call("doctor", json!({})).unwrap();
    let finding = findings.as_array().unwrap().iter().find(|finding| finding["code"] == "profile_outdated").unwrap();
    let remedy = finding["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
    let follow = || ProgramOutput::run(fleet.cluster.etcdsh_command().args(remedy.split(' ')).arg("--profile=prod"));

    let config = fleet.cluster.dirs.config.join("config.toml");
    let writable = config.metadata().unwrap().permissions();
    std::fs::set_permissions(&config, std::os::unix::fs::PermissionsExt::from_mode(0o400)).unwrap();
    let output = follow();
    assert!(output.status.success() && output.stderr.contains("read-only"), "{output:?}");

    std::fs::set_permissions(&config, writable).unwrap();
    assert!(follow().status.success());
    assert_eq!(read_profile_urls(&fleet), json!([url]));
}

#[rstest]
#[case::rejoin("cluster recover", json!({ "rejoin": [MOVED] }), true)]
#[ignore = "slow"]
#[case::replacement_of_removed("member replace", json!({ "member": MOVED }), true)]
#[ignore = "slow"]
#[case::addition("member add", json!({ "name": MOVED, "start": true }), true)]
#[case::replacement("member replace", json!({ "member": MOVED }), false)]
#[ignore = "slow"]
#[case::recovery("cluster recover", json!({}), false)]
fn join_takes_the_peer_url_of_the_settings(#[case] operation: &str, #[case] args: Json, #[case] is_removed: bool) {
    let (fleet, url) = start_with_edited_settings();
    if is_removed {
        fleet.call("member remove", json!({ "member": MOVED })).unwrap();
    }
    std::fs::remove_dir_all(fleet.data_dir(MOVED).join("member")).unwrap();

    let report = fleet.call(operation, args).unwrap();
    assert_eq!((&report["ok"], &report["after"]["healthy_voters"]), (&json!(true), &json!(3)), "{report:#}");
    assert_eq!(read_listed_urls(&fleet), json!([url]));
    assert!(!report.to_string().contains("member update"), "{report:#}");
    if operation != "cluster recover" {
        assert_eq!(read_profile_urls(&fleet), json!([url]));
    }
}
