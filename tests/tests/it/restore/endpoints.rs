//! Restores on hosts whose profile does not match the new cluster, or reaches only a part of it.

use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::{TestCluster, without_tls};
use serde_json::{Value as Json, json};

use crate::files::offline::save_snapshot;
use etcdsh_tests::failures::error_text;

#[test]
fn profile_with_the_old_cluster_id_is_to_be_corrected() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let profile = Profile { cluster_id: Some(cluster.observe().unwrap().cluster_id), ..cluster.profile() };
    let restored = |token: Option<&Json>| {
        let args = json!({ "file": file, "initial_cluster_token": token });
        let made = cluster.call_with_profile(&profile, "restore cluster", args);
        let made = made.unwrap_or_else(|error| panic!("{}", error_text(&error)));
        let id = made["cluster_id"].as_str().unwrap();
        assert!(made["ok"] == true && made["advice"].to_string().contains(id), "{made}");
        made
    };
    cluster.kill(&["infra1"]);
    let made = restored(None);
    assert_eq!(restored(Some(&made["token"]))["members"][0]["outcome"], "already");
}

/// Only one of three members is reachable, as through a tunnel.
#[test]
#[ignore = "slow"]
fn restore_succeeds_with_one_reachable_member() {
    let away =
        MemberOptions { advertise_client_url: Some("http://127.0.0.1:1".to_owned()), ..MemberOptions::default() };
    let only = ["infra2", "infra3"].map(|name| (name.to_owned(), away.clone())).into();
    let cluster = TestCluster::start("3.6", SandboxOptions { tls: false, only, ..SandboxOptions::default() });
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    let args = json!({ "file": file, "wait": "20s" });
    let made = cluster.call_with_profile(&cluster.profile_of_members(&["infra1"]), "restore cluster", args);
    let made = made.unwrap_or_else(|error| panic!("{}", error_text(&error)));
    let members = &made["checks"][1];
    assert_eq!((&members["check"], &members["ok"]), (&json!("members"), &Json::Null), "{made}");
    let found = members["found"].as_str().unwrap().split(|c: char| !c.is_ascii_digit());
    assert!(found.filter(|word| !word.is_empty()).eq(["3", "1"]), "{made}");
    assert_eq!((&made["ok"], &made["checks"][4]["ok"]), (&json!(true), &Json::Null), "{made}");
}

/// The member got another peer URL after the snapshot. With the old one the other members would not find it.
#[test]
fn changed_peer_url_is_refused() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let file = save_snapshot(&cluster, "backup.db");
    let moved = cluster.find_free_peer_url();
    cluster.call("member update", json!({ "member": "infra1", "peer_urls": [moved] })).unwrap();
    let args = json!({ "file": file, "dry_run": true, "allow": ["cluster_serves"] });
    let error = cluster.call("restore cluster", args).unwrap_err();
    let facts = (error.argument_name(), error.to_string().contains(&moved));
    assert_eq!(facts, (Some("initial_cluster"), true), "{}", error_text(&error));
}
