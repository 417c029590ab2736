//! `profile init`, `doctor` and dry runs name the same obstacles to a repair.

use etcdsh_tests::TestHome;
use serde_json::{Value as Json, json};

use super::{StandInSet, build_container, check_contains};

const RESTORE: &str = "restore cluster saved.db --allow cluster_serves";

fn start_with_backup(count: usize) -> StandInSet {
    let set = StandInSet::start(TestHome::new(), count, &[], &[]);
    set.write_set(build_container(""));
    assert_eq!(set.init_profile("")["ok"], true);
    assert!(set.run_etcdsh("snapshot save saved.db").status.success());
    set
}

fn list_findings(set: &StandInSet, code: &str) -> Vec<Json> {
    let mut findings: Vec<Json> = serde_json::from_str(&set.run_etcdsh("doctor -o json").stdout).unwrap();
    findings.retain(|finding| finding["code"] == code);
    findings
}

fn write_patch(set: &StandInSet, line: &str) {
    let config = set.read_config();
    let others: Vec<_> = config.lines().filter(|line| !line.starts_with("access_patch")).collect();
    let patched = others.join("\n").replace("driver =", &format!("{line}\ndriver ="));
    set.home.write_file("config/etcdsh/config.toml", &patched);
}

#[track_caller]
fn check_refusal(set: &StandInSet, line: &str, texts: &[&str]) {
    let output = set.run_etcdsh(line);
    assert!(!output.status.success());
    check_contains(&output.stderr, texts);
}

#[test]
fn quota_admits_a_replacement_but_no_restore() {
    let set = start_with_backup(3);
    let status = json!({ "hard": { "limits.cpu": "3" }, "used": { "limits.cpu": "1125m" } });
    set.write_objects("resourcequotas", json!([{ "metadata": { "name": "budget" }, "status": status }]));
    let shortage = ["budget", "limits.cpu", "1875m"];

    assert!(set.run_etcdsh("member replace etcd-1 --allow member_healthy --dry-run").status.success());
    check_refusal(&set, &format!("{RESTORE} --dry-run"), &shortage);

    let report = set.init_profile("");
    assert_eq!(report["ok"], true);
    check_contains(&report.to_string(), &shortage);

    let findings = list_findings(&set, "repair_blocked");
    assert_eq!(findings.len(), 1);
    assert_eq!(findings[0]["severity"], "info");
    check_contains(&findings[0].to_string(), &shortage);

    // The patch outlasts a new profile.
    write_patch(&set, r#"access_patch.spec.containers = [{ resources.limits.cpu = "625m" }]"#);
    set.init_profile("");
    assert!(set.run_etcdsh(&format!("{RESTORE} --dry-run")).status.success());
    assert!(list_findings(&set, "repair_blocked").is_empty());

    let calls = std::fs::read_to_string(set.home.path().join("api/calls")).unwrap();
    let mut writes =
        calls.lines().filter(|call| ["create", "patch", "delete"].iter().any(|verb| call.starts_with(verb)));
    assert!(writes.all(|call| call.contains("--dry-run=server")), "{calls}");
}

#[test]
fn all_obstacles_are_listed_and_a_lost_request_is_none() {
    let set = start_with_backup(1);
    set.home.write_file("api/deny-create", "Unable to connect to the server: EOF");
    assert!(list_findings(&set, "repair_blocked").is_empty());
    check_contains(&json!(list_findings(&set, "not_checked")).to_string(), &["EOF"]);
    let untried = set.run_etcdsh(&format!("{RESTORE} --dry-run"));
    assert!(untried.status.success());
    check_contains(&untried.stderr, &["EOF"]);

    set.home.write_file("api/deny-create", "Error from server (Forbidden): needs-owner");
    for line in [format!("{RESTORE} --dry-run").as_str(), RESTORE] {
        check_refusal(&set, line, &["access_failed", "needs-owner", "access_patch"]);
    }

    let claim = json!({ "metadata": { "name": "data-etcd-0" }, "spec": { "accessModes": ["ReadWriteOncePod"] } });
    set.write_objects("pvc", json!([claim]));
    set.write_set(build_container("; rm lock"));
    set.home.write_file("api/deny-patch", "Error from server (Forbidden): fixed-images");
    let causes = ["needs-owner", "ReadWriteOncePod", "script", "fixed-images"];
    check_contains(&set.init_profile("").to_string(), &causes);
    assert_eq!(list_findings(&set, "repair_blocked").len(), causes.len());
}

#[test]
fn volume_that_may_not_be_shared_is_only_a_warning() {
    let set = start_with_backup(1);
    let annotations = json!({ "volume.kubernetes.io/storage-provisioner": "zfs.csi.openebs.io" });
    let metadata = json!({ "name": "data-etcd-0", "annotations": annotations });
    set.write_objects("pvc", json!([{ "metadata": metadata, "spec": { "storageClassName": "local-pool" } }]));

    for shared in ["no", "yes"] {
        set.write_objects("storageclasses", json!([{ "parameters": { "shared": shared } }]));
        let output = set.run_etcdsh(&format!("{RESTORE} --dry-run"));
        assert!(output.status.success());
        assert_eq!(output.stderr.contains("local-pool"), shared == "no");
    }
}

#[test]
fn patch_cannot_make_the_access_pod_unsafe() {
    let set = start_with_backup(1);
    let service =
        json!({ "kind": "Service", "metadata": { "name": "front" }, "spec": { "selector": { "tier": "db" } } });
    set.write_objects("services", json!([service]));

    for (patch, named) in [
        (".metadata.labels.app = 'etcd'", "StatefulSet etcd"),
        (".metadata.labels.tier = 'db'", "Service front"),
        (".metadata.labels.'etcdsh.io/access-for' = 'other'", "access-for"),
        (".metadata.namespace = 'other'", "metadata.namespace"),
        (".spec.nodeName = 'other'", "spec.nodeName"),
        (".spec.volumes = []", "spec.volumes"),
        (".spec.securityContext.seLinuxOptions.level = 's0:c1'", "seLinuxOptions"),
        (".spec.containers = [{ securityContext.runAsUser = 0 }]", "runAsUser"),
        (".spec.containers = [{ image = 'etcd' }]", "0.image"),
        (".spec.containers = [{}, {}]", "spec.containers"),
        (r#" = '{"spec": {"securityContext": null}}'"#, "spec.securityContext"),
        (" = '{'", "JSON"),
        (" = 1", "table"),
    ] {
        write_patch(&set, &format!("access_patch{patch}"));
        check_refusal(&set, RESTORE, &["access_patch", named]);
    }
}
