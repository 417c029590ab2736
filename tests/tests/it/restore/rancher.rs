//! Plain etcd with the keys of k3s or the paths of RKE2. Neither platform runs.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{TestCluster, without_tls};
use serde_json::json;

/// Returns all output, without its line breaks.
fn run_line(cluster: &TestCluster, line: &str) -> String {
    let output = cluster.run_etcdsh(line);
    format!("{} {}", output.stdout, output.stderr).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check_order(text: &str, parts: &[&str]) {
    let positions: Vec<_> = parts.iter().map(|part| text.find(part)).collect();
    assert!(positions.is_sorted() && !positions.contains(&None), "{positions:?} in {text}");
}

#[test]
fn keys_of_k3s_bring_its_token_and_its_procedures() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let url = cluster.member("infra1").client_url().to_string();
    let run_on_cluster = |line: &str| run_line(&cluster, &format!("{line} --endpoints {url}"));
    assert!(!run_on_cluster("backup run plain").contains("token"));

    cluster.run_etcdctl(&["put", "k3s/apiaddresses", "[]"]);
    for line in ["backup run backups --compress", "snapshot save saved.db"] {
        let output = run_on_cluster(line);
        assert!(output.contains("/var/lib/rancher/k3s/server/token"), "{output}");
    }

    let plan = run_line(&cluster, "snapshot restore plan backups");
    assert!(plan.contains("k3s server --cluster-reset") && !plan.contains("--data-dir"), "{plan}");
    let extract = plan.split('`').find_map(|part| part.strip_prefix("etcdsh backup extract ")).unwrap();
    let extracted = run_line(&cluster, &format!("backup extract {}", extract.replace('\'', "")));
    let plan = run_line(&cluster, "snapshot restore plan snapshot.db");
    assert!(plan.contains("2. copy "), "{extracted}\n{plan}");
    let reset = "k3s server --cluster-reset";
    check_order(
        &plan,
        &["50-rancher.yaml", "config.yaml.d until", "systemctl stop k3s", reset, "newer than datastore"],
    );

    let refusal = run_on_cluster("member remove infra3");
    check_order(&refusal, &["--server https://", "systemctl stop k3s", "--allow process_runs"]);
    assert_eq!(cluster.observe().unwrap().members.len(), 3);

    cluster.kill_and_wait_for_others("infra3");
    let steps = run_on_cluster("cluster recover --dry-run");
    check_order(
        &steps,
        &["50-rancher.yaml", "--server https://", "systemctl stop k3s", "member remove", "/db/etcd.old-"],
    );
    assert!(!steps.contains("member add"), "{steps}");

    let removal = run_on_cluster("member remove infra3");
    assert_eq!(cluster.observe().unwrap().members.len(), 2, "{removal}");
}

#[test]
fn replacement_and_restore_on_rke2_need_an_override() {
    let cluster = TestCluster::start("3.6", SandboxOptions { tls: true, ..SandboxOptions::default() });
    let mut profile = cluster.profile();
    let ca_file = cluster.home().join("rke2/server/tls/etcd/server-ca.crt");
    std::fs::create_dir_all(ca_file.parent().unwrap()).unwrap();
    std::fs::copy(profile.tls.cacert.replace(ca_file.clone()).unwrap(), &ca_file).unwrap();
    cluster.call("snapshot save", json!({ "path": "saved.db" })).unwrap();

    for (operation, mut args) in [
        ("member replace", json!({ "member": "infra3", "allow": ["member_healthy"] })),
        ("restore cluster", json!({ "file": "saved.db", "allow": ["cluster_serves"] })),
    ] {
        let error = cluster.call_with_profile(&profile, operation, args.clone()).unwrap_err();
        assert_eq!(error.code(), "platform_untested", "{error}");
        if operation == "member replace" {
            let order =
                ["50-rancher.yaml", "--server https://", "stop rke2-server", "member remove", "start rke2-server"];
            check_order(&error.help().unwrap(), &order);
        }

        args["allow"].as_array_mut().unwrap().push(json!("platform_untested"));
        args["dry_run"] = json!(true);
        let report = cluster.call_with_profile(&profile, operation, args).unwrap();
        assert_eq!(report["ok"], true, "{report}");
    }

    // No `hosts` would help on k3s.
    std::fs::rename(cluster.home().join("rke2"), cluster.home().join("k3s")).unwrap();
    profile.tls.cacert = Some(cluster.home().join("k3s/server/tls/etcd/server-ca.crt"));
    profile.hosts = None;
    let error = cluster.call_with_profile(&profile, "rolling-restart", json!({})).unwrap_err();
    let help = error.help().unwrap();
    assert_eq!(error.code(), "no_host");
    assert!(help.contains("`systemctl restart k3s`") && !help.contains("profile init"), "{help}");
}
