//! Runs each recipe of the manual twice.

use std::os::unix::fs::PermissionsExt;

use etcdsh_tests::pages::{list_blocks, read_page};
use etcdsh_tests::{TestCluster, with_tls};
use rstest::rstest;
use serde_json::Value as Json;

use super::{add_etcdsh_to_path, read_stdout};

const CONFIG: &str =
    r#"{"ttl": 30, "id": 17250000000000000001, "postgresql": {"parameters": {"max_connections": 100}}}"#;

fn prepare_cluster() -> TestCluster {
    let cluster = TestCluster::start("3.6", with_tls(3));
    add_etcdsh_to_path(&cluster);
    cluster.write_file("bin/start-member", "#!/bin/sh\netcdsh member start $ETCD_NAME");
    std::fs::set_permissions(cluster.bin().join("start-member"), PermissionsExt::from_mode(0o700)).unwrap();
    cluster.write_file("app.password", "secret\n");
    let events: String = (0..12).map(|number| format!("put /registry/events/a/{number} e\n")).collect();
    cluster
        .run_etcdctl_with_input(&["txn"], &format!("\n{events}put /registry/pods/a/b p\nput /app/a hello\n\n\n"))
        .unwrap();
    cluster.run_etcdctl(&["put", "/service/main/config", CONFIG]);
    cluster.write_file("dump.json", &cluster.run_etcdctl(&["get", "--prefix", "/app/", "-w", "json"]));
    cluster.run_etcdctl(&["del", "/app/a"]);
    cluster
}

#[rstest]
fn second_run_succeeds_and_changes_nothing(#[values("nushell", "rhai")] language: &str) {
    let cluster = prepare_cluster();
    let page = read_page("docs/guides/recipes.md").replace("https://10.0.0.4:2380", &cluster.find_free_peer_url());
    let recipes: Vec<_> = list_blocks(&page).filter(|(known, _)| *known == language).collect();
    assert_eq!(recipes.len(), 8);
    let etcdctl = |line: &str| cluster.run_etcdctl_on("infra1", &line.split(' ').collect::<Vec<_>>());
    let run_all = || {
        for (_, text) in &recipes {
            let mut command = cluster.nu_command("nu_plugin_etcd", text);
            if language == "rhai" {
                cluster.write_file("recipe.rhai", text);
                let allowed = text.lines().next().unwrap().rsplit(' ').next().unwrap();
                command = cluster.etcdsh_command();
                command.args(["run", "--allow", allowed, "recipe.rhai"]);
            }
            read_stdout(command.env("ETCDSH_PROFILE", "sandbox"));
        }
        let mut keys: Json = serde_json::from_str(&etcdctl("get --prefix / -w json")).unwrap();
        (keys["kvs"].take(), ["member list", "auth status", "lease list"].map(etcdctl))
    };
    assert_eq!(run_all(), run_all());
    let members = etcdctl("member list");
    assert!(members.contains("infra4") && !members.contains("infra2") && !members.contains("true"), "{members}");
    assert_eq!(
        etcdctl("get --prefix / --print-value-only"),
        format!("up\nhello\np\n{}\n", CONFIG.replace("100", "200"))
    );
    assert!(etcdctl("user get app --detail").contains("/app/"));
    assert!(cluster.home().join("backups").read_dir().unwrap().next().is_some());
}
