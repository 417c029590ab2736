//! Downgrades of real clusters.

use std::sync::Mutex;

use etcdsh_core::context::CancelToken;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{TestCluster, UpgradableCluster, get_column, json_to_record, wait_until, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

fn start_ready_cluster(version: &str) -> TestCluster {
    let cluster = TestCluster::start(version, without_tls(3));
    cluster.wait_for_storage_version();
    cluster
}

fn downgrade_status(cluster: &TestCluster) -> Json {
    cluster.call("downgrade status", json!({})).unwrap()
}

fn validate_downgrade(cluster: &TestCluster, version: &str) -> Json {
    cluster.call("downgrade validate", json!({ "version": version })).unwrap()
}

#[rstest]
fn versions_before_3_6_cannot_be_downgraded(#[values("3.4", "3.5")] version: &str) {
    let cluster = start_ready_cluster(version);
    let report = downgrade_status(&cluster);
    assert_eq!((&report["stage"], &report["target"]), (&json!("unknown"), &json!(null)), "{report}");
    let report = validate_downgrade(&cluster, "3.4");
    assert_eq!(report["accepted"], false, "{report}");
    assert!(report["reason"].as_str().unwrap().contains(&cluster.tools.version), "{report}");
    let refused = cluster.call("downgrade enable", json!({ "version": "3.4" })).unwrap_err();
    assert_eq!(refused.code(), "server_would_refuse", "{refused:?}");
    assert!(refused.to_string().contains(&cluster.tools.version), "{refused:?}");
}

#[rstest]
#[case("3.6", "3.5")]
#[case("3.7", "3.6")]
fn a_downgrade_is_enabled_and_cancelled(#[case] version: &str, #[case] older: &str) {
    let cluster = start_ready_cluster(version);
    assert_eq!(downgrade_status(&cluster)["stage"], "inactive");
    let to = format!("{older}.0");
    let good = validate_downgrade(&cluster, older);
    assert_eq!(
        good,
        json!({ "accepted": true, "from": version, "to": older, "reason": null, "remedy": null, "findings": [] })
    );
    let bad = validate_downgrade(&cluster, "3.3.9");
    assert_eq!((&bad["accepted"], &bad["to"]), (&json!(false), &json!("3.3")));
    assert!(bad["reason"].as_str().unwrap().contains("invalid downgrade target version"), "{bad}");
    let error = cluster.call("downgrade validate", json!({ "version": "old" })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("invalid_argument", Some("version")));

    let change = |name: &str, args: Json| {
        let report = cluster.call(name, args).unwrap();
        get_column(&report["steps"], "outcome").into_iter().cloned().collect::<Vec<_>>()
    };
    let refused = cluster.call("downgrade enable", json!({ "version": "3.3" })).unwrap_err();
    assert_eq!(refused.code(), "server_would_refuse", "{refused:?}");
    assert_eq!(change("downgrade cancel", json!({})), ["already"]);
    assert_eq!(change("downgrade enable", json!({ "version": older })), ["done"]);
    assert_eq!(change("downgrade enable", json!({ "version": older })), ["already"]);
    let again = validate_downgrade(&cluster, older);
    assert!(again["accepted"] == false && again["reason"].as_str().unwrap().contains(older), "{again}");
    assert!(again["remedy"].as_str().unwrap().contains("downgrade cancel"), "{again}");
    let report = downgrade_status(&cluster);
    assert_eq!(report["target"], json!(to), "{report}");
    let upgrade = cluster.call("cluster upgrade-check", json!({ "version": version })).unwrap();
    assert!(get_column(&upgrade["findings"], "code").contains(&&json!("downgrade_in_progress")), "{upgrade}");
    wait_until("the data of all members is ready", || {
        let report = downgrade_status(&cluster);
        if report["stage"] == "ready" { Ok(()) } else { Err(report.to_string()) }
    });
    assert_eq!(get_column(&downgrade_status(&cluster)["members"], "storage_version"), vec![&json!(to); 3]);
    assert_eq!(change("downgrade cancel", json!({})), ["done"]);
    wait_until("the downgrade is cancelled", || {
        let report = downgrade_status(&cluster);
        if report["stage"] == "inactive" { Ok(()) } else { Err(report.to_string()) }
    });
}

/// etcd does not check for flags that the older version lacks.
#[rstest]
#[case("3.6", "3.5", "--feature-gates=InitialCorruptCheck=true")]
#[case("3.6", "3.5", "--corrupt-check-time=1h")]
#[case("3.7", "3.6", "--feature-gates=FastLeaseKeepAlive=true")]
fn flags_that_the_older_version_lacks_are_reported(#[case] version: &str, #[case] older: &str, #[case] flag: &str) {
    let options = SandboxOptions { members: 1, flags: vec![flag.to_owned()], ..SandboxOptions::default() };
    let upgradable = UpgradableCluster::start(version, options);
    let cluster = &upgradable.cluster;
    let report = validate_downgrade(cluster, older);
    assert_eq!(
        (&report["accepted"], get_column(&report["findings"], "code")),
        (&json!(true), vec![&json!("unsupported_flag")])
    );
    let warnings = Mutex::new(Vec::new());
    let note = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.lock().unwrap().push(message.clone());
        }
    };
    let args = json_to_record(json!({ "version": older }));
    cluster
        .caller
        .call_for_value_with_closures(&cluster.profile(), "downgrade enable", args, &note, &[], CancelToken::new())
        .unwrap();
    let name = flag.split('=').next().unwrap();
    let warnings = warnings.into_inner().unwrap();
    assert!(warnings.iter().any(|warning| warning.contains(name)), "{warnings:?}");
    wait_until("the data is ready", || match downgrade_status(cluster) {
        status if status["stage"] == "ready" => Ok(()),
        status => Err(status.to_string()),
    });
    assert!(upgradable.restart_with_version("infra1", older).is_err());
}
