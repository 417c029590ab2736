//! A restore says which locks and leaders come back, and what it drops.

use std::io::{Read, Write};
use std::process::Stdio;

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::failures::error_text;
use etcdsh_tests::patroni::LEADER_KEY;
use etcdsh_tests::{TestCluster, get_column, with_tls, without_tls};
use serde_json::{Value as Json, json};

fn put_leased(cluster: &TestCluster, keys: &[&str], value: &str) {
    let granted = cluster.run_etcdctl(&["lease", "grant", "3600"]);
    for key in keys {
        cluster.run_etcdctl(&["put", key, value, "--lease", granted.split(' ').nth(1).unwrap()]);
    }
}

fn save_backup(cluster: &TestCluster) {
    cluster.call("backup run", json!({ "folder": "backups", "compress": true })).unwrap();
}

fn plan_restore(cluster: &TestCluster) -> etcdsh_core::error::Result<Json> {
    cluster.call(
        "restore cluster",
        json!({ "file": "backups", "dry_run": true, "allow": ["cluster_serves", "newer_data"] }),
    )
}

#[test]
fn former_leader_of_patroni_comes_back_only_with_an_override() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    put_leased(&cluster, &[LEADER_KEY, "/locks/a", "/locks/b", "/locks/same"], "pg1");
    save_backup(&cluster);
    cluster.run_etcdctl(&["del", "/locks/a"]);
    put_leased(&cluster, &["/locks/b"], "other");
    let plan = plan_restore(&cluster).unwrap();
    let examples = ["/locks/a", "/locks/b"];
    let locks = json!({ "prefix": "/locks/", "keys": 2, "revived": 1, "changed": 1, "examples": examples });
    assert_eq!(json!([plan["ok"], plan["changed"], plan["leased_keys"]]), json!([true, false, [locks]]));
    assert!(!plan["advice"].to_string().contains("patronictl"), "{plan}");

    put_leased(&cluster, &[LEADER_KEY], "pg2");
    let while_serving = plan_restore(&cluster).unwrap_err();
    cluster.kill(&["infra1"]);
    for error in [while_serving, plan_restore(&cluster).unwrap_err()] {
        assert_eq!(error.code(), "leader_differs");
        assert!(["pg1", "pg2", "patronictl pause"].iter().all(|part| error_text(&error).contains(part)), "{error:?}");
    }

    let args = json!({ "file": "backups", "allow": ["newer_data", "leader_differs"] });
    let result = cluster.call("restore cluster", args).unwrap();
    assert_eq!(get_column(&result["leased_keys"], "prefix"), ["/locks/", "/service/demo/"]);
    assert_eq!(result["changed"], true);
    assert_eq!(cluster.run_etcdctl(&["get", LEADER_KEY, "--print-value-only"]).trim(), "pg1");
}

#[test]
fn unknown_leader_of_patroni_is_refused_beforehand() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    put_leased(&cluster, &[LEADER_KEY], "pg1");
    save_backup(&cluster);
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");

    let made = cluster.home().join("made");
    let peer_urls = [cluster.find_free_peer_url()];
    let alone = json!({ "file": "backups", "data_dir": made, "initial_advertise_peer_urls": peer_urls });
    let calls = [
        ("restore cluster", json!({ "file": "backups" })),
        ("snapshot restore plan", json!({ "file": "backups", "data_dirs": made })),
        ("snapshot restore", alone),
        ("cluster recover", json!({ "backup": "backups" })),
    ];
    for (operation, args) in calls {
        let error = cluster.call(operation, args).unwrap_err();
        assert!(error.code() == "leader_differs" && error_text(&error).contains("patronictl pause"), "{error:?}");
        assert!(!made.exists(), "{operation}");
    }

    let args = json!({ "file": "backups", "dry_run": true, "allow": ["leader_differs"] });
    let plan = cluster.call("restore cluster", args).unwrap();
    assert_eq!(json!([plan["leased_keys"][0]["keys"], plan["leased_keys"][0]["revived"]]), json!([1, null]));

    let recovered =
        cluster.call("cluster recover", json!({ "backup": "backups", "allow": ["leader_differs"] })).unwrap();
    assert!(recovered["ok"] == true && recovered.to_string().contains("/service/demo/"), "{recovered}");
}

#[test]
fn v2_data_are_mentioned_only_if_they_exist() {
    let options =
        SandboxOptions { members: 1, tls: false, flags: vec!["--enable-v2".to_owned()], ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.5", options);
    save_backup(&cluster);
    let mentions_v2 = || plan_restore(&cluster).unwrap()["advice"].to_string().contains("v2 API");
    assert!(!mentions_v2());
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", cluster.profile().endpoints[0].port())).unwrap();
    stream.write_all(b"PUT /v2/keys/k?value=v HTTP/1.0\r\nContent-Length: 0\r\n\r\n").unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
    assert!(mentions_v2());
}

/// Each member would wait for its watcher, and the sandbox would give up waiting for the last one.
#[test]
fn watchers_do_not_hold_up_the_stop_of_all_members() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/k", "v"]);
    save_backup(&cluster);
    let watchers = ["infra1", "infra2", "infra3"].map(|name| {
        let mut etcdctl = cluster.etcdctl_for_profile(&cluster.profile_of_members(&[name]));
        etcdctl.args(["watch", "/k", "--rev=1"]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut watcher = etcdctl.spawn().unwrap();
        watcher.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        watcher
    });
    let result = cluster.call("restore cluster", json!({ "file": "backups", "allow": ["cluster_serves"] }));
    for mut watcher in watchers {
        watcher.kill().and_then(|()| watcher.wait()).unwrap();
    }
    assert_eq!(result.unwrap()["ok"], true);
}
