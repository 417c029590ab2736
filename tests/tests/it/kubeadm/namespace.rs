//! A deleted namespace comes back with the commands that `kube export` prints.

use serde_json::json;

use super::*;

const APPLICATION: &str = include_str!("../../../machines/shop.yaml");

/// Returns the objects outside the namespace. The spare volumes stand in for a provisioner.
fn format_cluster_objects() -> String {
    let volumes = [
        ("disk-a", "disks", "Retain"),
        ("disk-b", "disks", "Retain"),
        ("tmp-a", "scratch", "Delete"),
        ("tmp-b", "scratch", "Delete"),
    ];
    let mut items = Vec::from(volumes.map(|(name, class, policy)| {
        let spec = json!({
            "storageClassName": class, "persistentVolumeReclaimPolicy": policy, "capacity": { "storage": "1Gi" },
            "accessModes": ["ReadWriteOnce"], "hostPath": { "path": format!("/tmp/{name}"), "type": "DirectoryOrCreate" },
        });
        json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name }, "spec": spec })
    }));

    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    items.push(json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": { "name": "coupons.example.com" },
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": { "plural": "coupons", "kind": "Coupon" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    }));
    json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string()
}

#[test]
#[ignore = "slow"]
fn deleted_namespace_comes_back_with_its_data() {
    let outage = KubeadmOutage::boot(1);
    let cluster = &outage.cluster;
    let kubectl = |line: &str| cluster.wait_for_kubectl(1, line);
    let write = |name: &str, text: &str| {
        cluster.run_shell(1, &format!("printf %s {} > /root/{name}", shell_words::quote(text)));
    };

    write("cluster.json", &format_cluster_objects());
    write(
        "shop.yaml",
        &APPLICATION.replace("IMAGE", cluster.run_shell(1, "ctr -n k8s.io images list -q | grep -m 1 /pause:").trim()),
    );
    kubectl("apply -f /root/cluster.json -f /root/shop.yaml");
    kubectl("-n shop wait job/migrate --for condition=Complete");
    kubectl("-n shop wait deployments --all --for condition=Available");
    kubectl("-n shop exec db-0 -- busybox sh -c 'echo orders > /data/table'");
    outage.run_etcdsh("backup run");

    kubectl("delete namespace shop --ignore-not-found --timeout 5m");
    kubectl("create configmap later --from-literal a=b || kubectl get configmap later");
    kubectl("get pv -o name | grep -c tmp- | grep -x 1");
    let restore = outage.try_etcdsh("restore cluster backups --dry-run").stdout;
    assert!(restore.contains("shop/cache") && !restore.contains("data-db-0"), "{restore}");
    outage.run_etcdsh("backup run");

    let export = outage.try_etcdsh("kube export --namespace shop --db backups --search-backups");
    assert!(export.stderr.contains("coupons.example.com") && export.stderr.contains("probably lost"));
    write("export.json", &export.stdout);
    let errors = kubectl("create -f /root/export.json 2>&1 | grep -v ' created$'");
    assert!(errors.lines().count() == 1 && errors.contains("persistentvolumes \"disk-"), "{errors}");
    cluster.wait_for_shell(1, export.stderr.split('`').find(|part| part.starts_with("kubectl patch pv")).unwrap());

    assert_eq!(kubectl("-n shop exec db-0 -- busybox cat /data/table"), "orders");
    assert_eq!(kubectl("-n shop exec deployment/web -- busybox sh -c 'echo $password'"), "secret");
    assert_eq!(kubectl("-n shop get coupon winter -o jsonpath={.spec.percent}"), "10");
    kubectl("-n shop get networkpolicy/closed service/web cronjob/report");
    kubectl("get configmap later");

    kubectl("-n shop wait job/migrate --for condition=Suspended");
    let applied = kubectl("apply -f /root/shop.yaml 2>&1; echo status $?");
    assert!(applied.ends_with("status 0"), "{applied}");
    kubectl("-n shop get pods -l job-name=migrate | grep SchedulingGated");
    assert_eq!(cluster.run_shell(1, "cat /var/lib/shop/runs").trim(), "run");
    assert_eq!(
        kubectl("-n shop get pvc,pods -o jsonpath='{.items[*].status.phase}'"),
        "Pending Bound Pending Running Pending Running"
    );
}
