//! The scripts for Kubernetes objects.

use etcdsh_tests::{ProgramOutput, TestCluster, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::{output_text, run_script};
use crate::data::kube::put_objects;
use crate::files::offline::save_snapshot;

fn start_with_objects() -> TestCluster {
    let options = without_tls(1);
    let cluster = TestCluster::start("3.6", options);
    put_objects(&cluster);
    cluster
}

#[rstest]
fn restore_object_script_prints_a_manifest(#[values("nu", "rhai")] language: &str) {
    let cluster = start_with_objects();
    let name = format!("restore-object.{language}");
    let directory = cluster.home().join("backups");
    let directory = directory.to_str().unwrap();
    cluster.call("backup run", json!({ "folder": directory })).unwrap();
    // The newest backup does not have the object any more.
    cluster.run_etcdctl(&["del", "/registry/configmaps/prod/app"]);
    // The definition of a custom resource takes its objects with it.
    cluster.run_etcdctl(&["del", "--prefix", "/registry/apiextensions.k8s.io/"]);
    cluster.run_etcdctl(&["del", "--prefix", "/registry/example.com/"]);
    cluster.call("backup run", json!({ "folder": directory })).unwrap();
    let file = save_snapshot(&cluster, "newest.db");
    let words = ["configmap", "app", "--namespace", "prod"];
    let output = run_script(&cluster, &name, false, &[&[directory][..], &words].concat());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let output = ProgramOutput { status: output.status, stdout: text(&output.stdout), stderr: text(&output.stderr) };
    let manifest = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "data": { "level": "info" }, "metadata": { "name": "app", "namespace": "prod" },
    });
    assert_eq!(output.parse_json(), manifest);
    let output = run_script(&cluster, &name, false, &[directory, "database", "main", "--namespace", "prod"]);
    assert!(output.status.success(), "{}", output_text(&output));
    assert_eq!(serde_json::from_slice::<Json>(&output.stdout).unwrap()["spec"]["size"], 3);
    let output = run_script(&cluster, &name, false, &[&[file.to_str().unwrap()][..], &words].concat());
    assert!(!output.status.success() && output.stdout.is_empty(), "{}", output_text(&output));
    assert!(output_text(&output).contains("no configmap named app"), "{}", output_text(&output));
}

#[rstest]
fn orphans_script_lists_objects_without_owner(#[values("nu", "rhai")] language: &str) {
    let cluster = start_with_objects();
    let file = save_snapshot(&cluster, "all.db");
    for words in [&[][..], &["--db", file.to_str().unwrap()]] {
        let output = run_script(&cluster, &format!("orphans.{language}"), false, words);
        assert!(output.status.success(), "{}", output_text(&output));
        assert_eq!(String::from_utf8_lossy(&output.stdout), "Pod prod/orphan, owner ReplicaSet/web\n");
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(notes.contains("1 objects are encrypted") && notes.contains("orphans: 1 of 9"), "{notes}");
    }
}
