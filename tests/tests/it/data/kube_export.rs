//! `kube export` from each source, and what a restore says about deleted volumes.

use etcdsh_tests::{TestCluster, without_tls};
use serde_json::{Value as Json, json};

use crate::backup::point_in_time::PastUser;
use crate::data::kube::{encode_object, put_objects, put_value};
use crate::data::rights::CliUser;

fn put_json(cluster: &TestCluster, path: &str, kind: &str, mut object: Json) {
    (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
    object["metadata"]["name"] = path.rsplit('/').next().into();
    put_value(cluster, &format!("/registry/{path}"), object.to_string().as_bytes());
}

fn start_with_namespace() -> TestCluster {
    let cluster = TestCluster::start("3.6", without_tls(1));
    put_objects(&cluster);
    put_value(&cluster, "/registry/events/prod/e", &encode_object("v1", "Event", &[(1, "e")], b""));
    put_json(&cluster, "namespaces/prod", "Namespace", json!({}));

    for (name, namespace, policy) in
        [("kept", "prod", "Retain"), ("gone", "prod", "Delete"), ("other", "default", "Retain")]
    {
        let spec =
            json!({ "persistentVolumeReclaimPolicy": policy, "claimRef": { "namespace": namespace, "name": name } });
        put_json(&cluster, &format!("persistentvolumes/{name}"), "PersistentVolume", json!({ "spec": spec }));
        let claim = format!("persistentvolumeclaims/{namespace}/{name}");
        put_json(&cluster, &claim, "PersistentVolumeClaim", json!({ "spec": { "volumeName": name } }));
    }
    cluster
}

fn list_names(items: &Json) -> String {
    let name =
        |item: &Json| format!("{}/{}", item["kind"].as_str().unwrap(), item["metadata"]["name"].as_str().unwrap());
    items.as_array().unwrap().iter().map(name).collect::<Vec<_>>().join(" ")
}

#[test]
fn cluster_and_snapshot_give_the_same_list_in_each_front_end() {
    let cluster = &start_with_namespace();
    let user = CliUser(cluster, "");
    user.run("snapshot save all.db");

    let refusal = user.fail("kube export --namespace prod", "object_encrypted");
    assert!(refusal["message"].as_str().unwrap().contains("Secret/token"), "{refusal}");
    user.fail("kube export --namespace none --db all.db", "key_not_found");

    let output = cluster.run_etcdsh("kube export --namespace prod --skip-unreadable -P sandbox");
    let list = output.parse_json();
    let expected = "Namespace/prod PersistentVolume/kept ConfigMap/app PersistentVolumeClaim/gone PersistentVolumeClaim/kept \
                    Database/main ReplicaSet/web Pod/kept Pod/orphan";
    assert_eq!((&list["kind"], &*list_names(&list["items"])), (&json!("List"), expected));
    for part in ["Secret/token", "Event (1)", "databases.example.com", "gone is probably lost", "patch pv kept "] {
        assert!(output.stderr.contains(part), "{part}: {}", output.stderr);
    }

    assert_eq!(user.run("kube export --namespace prod --skip-unreadable --db all.db"), list);
    let in_nu = cluster.run_nu("etcd kube export --namespace prod --skip-unreadable --db all.db | to json");
    assert_eq!(in_nu.parse_json(), list["items"]);
    let in_rhai = user.run(r#"eval 'etcd.kube_export(#{ namespace: "prod", skip_unreadable: true })'"#);
    assert_eq!(in_rhai, list["items"]);
}

#[test]
fn search_finds_the_moment_before_the_deletion_began() {
    let cluster = &start_with_namespace();
    let (user, past) = (CliUser(cluster, ""), PastUser { cluster, variables: Vec::new() });
    let terminating = json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z" } });
    let export = |name: &str| {
        list_names(
            &user.run(&format!("kube export --namespace {name} --db log --search-backups --skip-unreadable"))["items"],
        )
    };

    let follower = past.follow("log", "");
    put_json(cluster, "namespaces/brief", "Namespace", json!({}));
    for name in ["prod", "brief"] {
        put_json(cluster, &format!("configmaps/{name}/late"), "ConfigMap", json!({}));
        put_json(cluster, &format!("namespaces/{name}"), "Namespace", terminating.clone());
        cluster.run_etcdctl(&["del", &format!("/registry/configmaps/{name}/late")]);
        put_json(cluster, &format!("namespaces/{name}"), "Namespace", terminating.clone());
    }
    cluster.run_etcdctl(&["del", "/registry/namespaces/brief"]);
    past.stop_follower("log", follower);

    assert!(export("prod").contains("ConfigMap/app ConfigMap/late"));
    assert_eq!(export("brief"), "Namespace/brief ConfigMap/late");
    user.fail("kube export --namespace none --db log --search-backups", "key_not_found");

    user.fail("kube export --namespace prod --skip-unreadable", "key_not_found");
    user.run("kube export --namespace prod --skip-unreadable --allow-terminating");
}

#[test]
fn dry_run_of_a_restore_names_the_claims_without_a_volume() {
    let cluster = &start_with_namespace();
    CliUser(cluster, "").run("snapshot save all.db");
    cluster.run_etcdctl(&["del", "/registry/persistentvolumes/gone"]);
    let plan = |more: &str| cluster.run_etcdsh(&format!("restore cluster all.db -P sandbox --dry-run{more}")).stdout;

    for output in [plan(""), plan(" --allow cluster_serves,newer_data")] {
        assert_eq!(output.matches("prod/gone").count(), 1, "{output:?}");
        assert!(!output.contains("prod/kept"), "{output:?}");
    }
    assert!(plan(" --allow cluster_serves,newer_data").contains("kube-controller-manager"));

    // This is another Kubernetes cluster.
    put_json(cluster, "namespaces/kube-system", "Namespace", json!({ "metadata": { "uid": "new" } }));
    assert!(!plan("").contains("prod/gone"));
}
