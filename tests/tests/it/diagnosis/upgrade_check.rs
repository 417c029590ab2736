//! `cluster upgrade-check` on real clusters.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{
    TestCluster, UpgradableCluster, find_etcd, get_column, shared_runner, wait_until, with_tls, without_tls,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

fn check_upgrade(cluster: &TestCluster, version: &str) -> Json {
    cluster.call("cluster upgrade-check", json!({ "version": version })).unwrap()
}

fn list_codes(report: &Json, severity: &str) -> Vec<String> {
    let of = report["findings"].as_array().unwrap().iter().filter(|finding| finding["severity"] == severity);
    of.map(|finding| finding["code"].as_str().unwrap().to_owned()).collect()
}

#[rstest]
#[case("3.4", "3.5", "3.6", &[], &["auth_status_panic"])]
#[case("3.5", "3.6", "3.7", &["check_v2store"], &[])]
#[case("3.6", "3.7", "3.8", &["old_entries_in_wal"], &[])]
fn healthy_cluster_can_be_upgraded(
    #[case] version: &str,
    #[case] next: &str,
    #[case] too_far: &str,
    #[case] unread: &[&str],
    #[case] advice: &[&str],
) {
    let cluster = TestCluster::start(version, without_tls(3));
    cluster.wait_for_storage_version();
    let report = check_upgrade(&cluster, next);
    assert_eq!((&report["ok"], &report["from"]), (&json!(true), &json!(cluster.tools.version)), "{report}");
    // The tested release of 3.4 is old, and has known faults.
    assert_eq!(list_codes(&report, "warning").is_empty(), version != "3.4", "{report}");
    assert_eq!(list_codes(&report, "info"), [advice, &["way_back"]].concat(), "{report}");
    // Without hosts the report names the checks that were not possible.
    let remote = Profile { hosts: None, ..cluster.profile() };
    let report = cluster.call_with_profile(&remote, "cluster upgrade-check", json!({ "version": next })).unwrap();
    let warnings = list_codes(&report, "warning");
    assert_eq!(report["ok"], true, "{report}");
    assert!(warnings == unread || version == "3.4", "{report}");
    assert_eq!(list_codes(&report, "info"), [advice, &["flags_removed", "way_back"]].concat(), "{report}");
    assert_eq!(list_codes(&check_upgrade(&cluster, too_far), "error"), ["skips_minor"]);
    let same = check_upgrade(&cluster, version);
    assert_eq!((&same["ok"], list_codes(&same, "info")), (&json!(true), vec!["already_there".to_owned()]), "{same}");

    cluster.kill_and_wait_for_others("infra2");
    let report = check_upgrade(&cluster, next);
    assert_eq!(
        (&report["ok"], list_codes(&report, "error")),
        (&json!(false), vec!["member_unhealthy".to_owned()]),
        "{report}"
    );
    assert_eq!(report["findings"][0]["member"], "infra2");
}

/// One member has been upgraded.
#[rstest]
#[case("3.4", "3.5")]
#[case("3.5", "3.6")]
#[case("3.6", "3.7")]
fn started_upgrade_can_be_continued(#[case] older: &str, #[case] newer: &str) {
    let newest = find_etcd(newer);
    let program = newest.program("etcd").to_string_lossy().into_owned();
    let only = MemberOptions { etcd: Some(program), ..MemberOptions::default() };
    let only = [("infra1".to_owned(), only)].into_iter().collect();
    let cluster = TestCluster::start(older, SandboxOptions { tls: false, only, ..SandboxOptions::default() });
    let report = check_upgrade(&cluster, newer);
    assert_eq!((&report["ok"], &report["from"]), (&json!(true), &json!(cluster.tools.version)), "{report}");
    assert!(list_codes(&report, "info").contains(&"under_way".to_owned()), "{report}");
    assert_eq!(list_codes(&check_upgrade(&cluster, older), "error"), ["older_version"]);
    // The data of both versions can be compared.
    cluster.run_etcdctl(&["put", "a", "b"]);
    let report = cluster.call("hash", json!({})).unwrap();
    assert_eq!(
        (&report["verdict"], get_column(&report["members"], "comparable")),
        (&json!("consistent"), vec![&json!(true); 3])
    );
}

/// Members of 3.4 and 3.5 cannot read each other's authentication data.
#[test]
fn authentication_forbids_a_rolling_upgrade_to_3_5() {
    let options = SandboxOptions { members: 1, tls: false, auth: true, ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.4", options.clone());
    let report = check_upgrade(&cluster, "3.5");
    assert_eq!(
        (&report["ok"], list_codes(&report, "error")),
        (&json!(false), vec!["auth_enabled".to_owned()]),
        "{report}"
    );
    let cluster = TestCluster::start("3.5", options);
    assert_eq!(list_codes(&check_upgrade(&cluster, "3.6"), "error"), Vec::<String>::new());
}

/// Starts a member of 3.4 with the v2 API, writes a v2 key, and upgrades the member to 3.5, which disables the API.
fn start_with_v2_key(flags: &[&str]) -> UpgradableCluster {
    let flags = flags.iter().map(ToString::to_string).collect();
    let options = SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() };
    let upgradable = UpgradableCluster::start("3.4", options);
    let cluster = &upgradable.cluster;
    let script = cluster.home().join("etcd-with-v2");
    let program = cluster.tools.program("etcd");
    write_program(&script, &format!("#!/bin/sh\nexec {} \"$@\" --enable-v2\n", program.display()));
    upgradable.set_etcd("infra1", &script);
    shared_runner().block_on(cluster.member("infra1").restart(Duration::from_secs(60))).map(drop).unwrap();
    let address = cluster.member("infra1").client_url().trim_start_matches("http://").to_owned();
    let mut stream = TcpStream::connect(&address).unwrap();
    let request = "PUT /v2/keys/foo HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\
                   Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 9\r\n\r\nvalue=bar";
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");
    upgradable.restart_with_version("infra1", "3.5").unwrap();
    upgradable
}

/// Data of the v2 API keep 3.6 from starting, whether they are in the WAL or in the store.
#[rstest]
#[case::in_the_log(&[])]
#[case::in_the_store(&["--snapshot-count=1"])]
fn v2_data_prevent_the_upgrade_to_3_6(#[case] flags: &[&str]) {
    let upgradable = start_with_v2_key(flags);
    let cluster = &upgradable.cluster;
    cluster.run_etcdctl(&["put", "a", "b"]);
    let report = check_upgrade(cluster, "3.6");
    assert_eq!((&report["ok"], list_codes(&report, "error")), (&json!(false), vec!["v2_data".to_owned()]), "{report}");
    assert!(upgradable.restart_with_version("infra1", "3.6").is_err());
}

/// A flag that the next version does not support is an error.
#[rstest]
#[case("3.5", "3.6", "--enable-v2=false")]
#[case("3.5", "3.6", "--v2-deprecation=not-yet")]
#[case("3.6", "3.7", "--experimental-corrupt-check-time=1h")]
fn unsupported_flags_prevent_the_upgrade(#[case] version: &str, #[case] next: &str, #[case] flag: &str) {
    let upgradable = UpgradableCluster::start(
        version,
        SandboxOptions { members: 1, flags: vec![flag.to_owned()], ..SandboxOptions::default() },
    );
    let report = check_upgrade(&upgradable.cluster, next);
    let errors = list_codes(&report, "error");
    assert_eq!((&report["ok"], errors), (&json!(false), vec!["unsupported_flag".to_owned()]), "{report}");
    assert_eq!(report["findings"][0]["member"], "infra1");
    // Without hosts, the flag is on the command line that etcd publishes.
    let cluster = &upgradable.cluster;
    let args = json!({ "version": next });
    let remote = Profile { hosts: None, ..cluster.profile() };
    let report = cluster.call_with_profile(&remote, "cluster upgrade-check", args).unwrap();
    assert_eq!(list_codes(&report, "error"), ["unsupported_flag"], "{report}");
    let plan = cluster.call("rolling-restart", json!({ "expect_version": next, "dry_run": true })).unwrap();
    let name = flag.split('=').next().unwrap();
    let first = &plan["refusals"][0];
    assert!(first["code"] == "upgrade_blocked" && first["message"].as_str().unwrap().contains(name), "{plan}");
    assert!(upgradable.restart_with_version("infra1", next).is_err());
}

/// A member that ran 3.5 starts with 3.7.3 only after a second start under 3.6. The tested release needs none.
#[rstest]
#[case::at_once(false)]
#[case::restarted(true)]
fn old_wal_entries_prevent_the_upgrade_to_3_7(#[case] once_more: bool) {
    let upgradable = UpgradableCluster::start("3.5", with_tls(1));
    let cluster = &upgradable.cluster;
    cluster.run_etcdctl(&["put", "key", "value"]);
    for _ in 0..=usize::from(once_more) {
        upgradable.restart_with_version("infra1", "3.6").unwrap();
        cluster.wait_for_storage_version_of("3.6");
    }
    let report = check_upgrade(cluster, "3.7");
    assert_eq!(list_codes(&report, "error").contains(&"old_entries_in_wal".to_owned()), !once_more, "{report}");
    assert_eq!(report["ok"], once_more, "{report}");

    let report = check_upgrade(cluster, &find_etcd("3.7").version);
    assert_eq!(report["ok"], true, "{report}");
    upgradable.restart_with_version("infra1", "3.7").unwrap();
}

/// etcd accepts this downgrade, because the cluster version is that of the oldest member.
#[test]
fn downgrade_during_an_upgrade_is_refused() {
    let upgradable = UpgradableCluster::start("3.6", SandboxOptions::default());
    let cluster = &upgradable.cluster;
    upgradable.restart_with_version("infra1", "3.7").unwrap();
    let error = cluster.call("downgrade enable", json!({ "version": "3.5" })).unwrap_err();
    assert_eq!(error.code(), "version_skew", "{error:?}");
    assert_eq!(cluster.call("downgrade validate", json!({ "version": "3.5" })).unwrap()["accepted"], false);
    // After `etcdctl downgrade enable`, a rolling restart is refused.
    cluster.run_etcdctl(&["downgrade", "enable", "3.5"]);
    let status =
        wait_until("the members report the downgrade", || match cluster.call("downgrade status", json!({})).unwrap() {
            status if status["stage"] == "inactive" => Err(status.to_string()),
            status => Ok(status),
        });
    assert_eq!(status["stage"], "preparing", "{status}");
    let error = cluster.call("rolling-restart", json!({})).unwrap_err();
    assert_eq!(error.code(), "version_skew", "{error:?}");
    cluster.call("downgrade cancel", json!({})).unwrap();
}

#[test]
fn restart_with_an_older_version_needs_a_downgrade() {
    let upgradable = UpgradableCluster::start("3.6", SandboxOptions::default());
    let cluster = &upgradable.cluster;
    let restart = |version: &str| {
        cluster.call("rolling-restart", json!({ "expect_version": version, "members": ["infra1"], "settle": "0s" }))
    };
    upgradable.set_etcd("infra1", &find_etcd("3.5").program("etcd"));
    assert_eq!(restart("3.8").unwrap_err().code(), "version_skew");
    let refused = restart("3.5").unwrap_err();
    assert_eq!(refused.code(), "version_skew");
    assert!(refused.help().unwrap().contains("`downgrade enable 3.5`"), "{refused:?}");
    cluster.call("downgrade enable", json!({ "version": "3.5" })).unwrap();
    wait_until("the downgrade is ready", || match cluster.call("downgrade status", json!({})).unwrap() {
        status if status["stage"] == "ready" => Ok(()),
        status => Err(status.to_string()),
    });
    assert_eq!(restart("3.5").unwrap()["ok"], true);
}
