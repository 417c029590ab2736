use rstest::rstest;

use super::*;

const MANIFEST: &str = "apiVersion: v1
kind: Pod
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://10.0.0.1:2379 # the clients'
    - --data-dir=/var/lib/etcd
    - \"--initial-cluster=infra1=https://10.0.0.1:2380\"
    - --name=infra1
    image: etcd:3.6
  - name: --name=other
";

/// Returns a pod whose etcd has these further lines in its command.
fn build_pod(lines: &str) -> String {
    format!("spec:\n  containers:\n  - command:\n    - etcd\n{lines}")
}

fn start() -> StartConfiguration {
    StartConfiguration {
        name: "infra4".to_owned(),
        initial_cluster: "infra2=https://10.0.0.2:2380,infra4=https://10.0.0.1:2380".to_owned(),
        peer_urls: vec!["https://10.0.0.1:2380".to_owned()],
    }
}

#[test]
fn version_is_read_from_the_etcd_image() {
    let version = |image: &str| image_version(&build_pod(&format!("    image: {image}\n")));
    for (image, expected) in [
        ("registry.k8s.io/etcd:3.6.16-0", Some("3.6.16")),
        ("\"quay.io/coreos/etcd:v3.5.35\"", Some("3.5.35")),
        ("localhost:5000/etcd:3.7.3@sha256:00", Some("3.7.3")),
        ("my-etcd:1.0.0", None),
        ("etcd:latest", None),
        ("etcd", None),
    ] {
        assert_eq!(version(image).as_deref(), expected, "{image}");
    }
    let beside = "spec:\n  containers:\n  - image: helper:9.9.9\n  - image: etcd:3.6.16\n    command: [etcd]\n";
    assert_eq!(image_version(beside).as_deref(), Some("3.6.16"));
}

#[rstest]
#[case("db_etcd-2_1f-2e/etcd/0.log", false)]
#[case("db_etcd-node1_1f/etcd/0.log", false)]
#[case("kube-system_etcd-2_1f-2e/etcd/0.log", false)]
#[case("kube-system_etcd-events-node1_1f/etcd/0.log", false)]
#[case("kube-system_etcd-node1_5a/metrics/0.log", false)]
#[case("kube-system_etcd-node1_5a/etcd/1.log", true)]
#[case("kube-system_etcd-node1_1f/etcd/0.log", true)]
fn newer_log_counts_only_for_the_same_container(#[case] newer: &str, #[case] is_selected: bool) {
    let manifest =
        "metadata: {name: etcd, namespace: kube-system}\nspec: {containers: [{name: etcd, command: [etcd]}]}";
    let older = "kube-system_etcd-node1_5a/etcd/0.log";
    let found = format!("10.5 {POD_LOGS}/{newer}\n9.5 {POD_LOGS}/{older}\n");
    let expected = format!("{POD_LOGS}/{}", if is_selected { newer } else { older });
    assert_eq!(super::logs::select_pod_logs(manifest, &found).unwrap().last(), Some(&expected));
}

#[test]
fn only_start_flags_are_changed() {
    insta::assert_snapshot!(set_start_flags(MANIFEST, &start().to_variables()), @r#"
        apiVersion: v1
        kind: Pod
        spec:
          containers:
          - command:
            - etcd
            - --advertise-client-urls=https://10.0.0.1:2379 # the clients'
            - --data-dir=/var/lib/etcd
            - --initial-advertise-peer-urls=https://10.0.0.1:2380
            - --initial-cluster-state=existing
            - "--initial-cluster=infra2=https://10.0.0.2:2380,infra4=https://10.0.0.1:2380"
            - --name=infra4
            image: etcd:3.6
          - name: --name=other
        "#);
    let once = set_start_flags(MANIFEST, &start().to_variables());
    assert_eq!(set_start_flags(&once, &start().to_variables()), once);
    assert!(once.ends_with('\n'));
    assert_eq!(parse_settings(&once).get("data-dir"), Some("/var/lib/etcd"));
}

#[test]
fn other_containers_keep_their_flags() {
    let pod = "spec:
  hostNetwork: true
  initContainers:
  - args:
    - --name=etcd-disk
    - --data-dir=/scratch
  containers:
  - name: sidecar
    args:
    - --data-dir=/var/lib/backup
  - command: [\"/usr/local/bin/etcd\"]
    args:
    - \"--data-dir=/var/lib/etcd\" # on the fast disk
    - --name=infra1 # as its host
    # a remark
  - name: after
    args:
    - --name=after
    - --data-dir=/after
  volumes:
  - --name=volume
";
    let settings = parse_settings(pod);
    let value_of = |flag| settings.get(flag).unwrap();
    assert_eq!((value_of("data-dir"), value_of("name"), find_manifest_problem(pod)), ("/var/lib/etcd", "infra1", None));
    insta::assert_snapshot!(set_start_flags(pod, &start().to_variables()), @r#"
        spec:
          hostNetwork: true
          initContainers:
          - args:
            - --name=etcd-disk
            - --data-dir=/scratch
          containers:
          - name: sidecar
            args:
            - --data-dir=/var/lib/backup
          - command: ["/usr/local/bin/etcd"]
            args:
            - "--data-dir=/var/lib/etcd" # on the fast disk
            - --initial-cluster=infra2=https://10.0.0.2:2380,infra4=https://10.0.0.1:2380
            - --initial-advertise-peer-urls=https://10.0.0.1:2380
            - --initial-cluster-state=existing
            - --name=infra4 # as its host
            # a remark
          - name: after
            args:
            - --name=after
            - --data-dir=/after
          volumes:
          - --name=volume
        "#);
}

#[test]
fn startup_probe_is_extended() {
    let pod = |probes: &str| {
        format!(
            "spec:\n  containers:\n  - command:\n    - etcd\n{probes}    name: etcd\n  - name: after\n    startupProbe:\n      periodSeconds: 1\n"
        )
    };
    let probe = |name: &str, count: &str| {
        format!("    {name}:\n{count}      httpGet:\n        port: 2381\n      periodSeconds: 10\n")
    };
    let few = "      failureThreshold: 24\n";
    let many = "      failureThreshold: 8640\n";
    let live = probe("livenessProbe", few);
    let patient_probe = probe("startupProbe", many);
    for (before, after) in [
        (live.clone() + &probe("startupProbe", few), live.clone() + &patient_probe),
        (probe("startupProbe", ""), patient_probe.clone()),
        (live.clone(), live + &patient_probe),
        (String::new(), String::new()),
    ] {
        assert_eq!(extend_startup_probe(&pod(&before)), pod(&after));
        assert_eq!(extend_startup_probe(&pod(&after)), pod(&after));
    }
}

#[test]
fn unsupported_manifest_is_refused() {
    assert_eq!(find_manifest_problem(MANIFEST), None);
    let bad = ["    - --discovery-srv=a.test\n    - --data-dir=/x\n", "    args: [--data-dir=/x]\n", ""].map(build_pod);
    let find_problem = |manifest: &str| parse_settings(manifest).find_start_problem("a").map(|(why, _)| why);
    let problems = bad.map(|manifest| find_problem(&manifest).or(find_manifest_problem(&manifest)).unwrap());
    for (problem, flag) in problems.iter().zip(["--discovery-srv", "--data-dir=", "--data-dir="]) {
        assert!(problem.contains(flag), "{problem}");
    }
}

fn manifest(mounts: &str, volumes: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - name: sidecar\n    image: x\n    volumeMounts:\n    - {{mountPath: /data, name: other}}\n  \
             - command:\n    - etcd\n    - --data-dir=/data\n    volumeMounts:\n{mounts}  volumes:\n{volumes}"
    )
}

#[test]
fn container_path_is_mapped_to_host_path() {
    let text = manifest(
        "    - mountPath: /data\n      name: disk\n    - {mountPath: /data/member/wal, name: fast, subPath: wals/a}\n    \
             - mountPath: /certs/\n      name: certs\n      readOnly: true\n    - {mountPath: /data/tmp, name: scratch}\n    \
             - {mountPath: /expr, name: disk, subPathExpr: $(POD)}\n",
        "  - hostPath:\n      path: /srv/etcd\n      type: DirectoryOrCreate\n    name: disk\n  - {name: fast, hostPath: {path: /fast/}}\n  \
             - {name: certs, hostPath: {path: /etc/pki, type: Directory}}\n  - name: scratch\n    emptyDir: {}\n  - {name: other, hostPath: {path: /other}}\n",
    );
    let mounts = EtcdMounts::parse_manifest(&text).unwrap();
    let on_host = |inside: &str| mounts.host_path(inside).unwrap_or_else(|| "-".to_owned());
    let found =
        ["/data", "/data/", "/data/member", "/data/member/wal", "/certs/ca.crt", "/data/tmp/x", "/data2", "/expr"]
            .map(on_host);
    let expected = ["/srv/etcd", "/srv/etcd", "/srv/etcd/member", "/fast/wals/a", "/etc/pki/ca.crt", "-", "-", "-"];
    assert_eq!(found, expected);
    assert!(!mounts.is_required("/srv/etcd") && mounts.is_required("/etc/pki/"));
}

#[test]
fn paths_without_mounts_are_host_paths() {
    let text = "kind: Pod\nspec:\n  containers:\n  - command: [etcd, --data-dir=/data]\n  volumes:\n";
    assert_eq!(EtcdMounts::parse_manifest(text).unwrap().host_path("/data").as_deref(), Some("/data"));
    assert!(EtcdMounts::parse_manifest("spec:\n  containers:\n - command: [").is_err());
}

#[test]
fn force_new_cluster_is_found_in_a_manifest() {
    let forces_new_cluster =
        |flag: &str| parse_settings(&build_pod(&format!("    - --data-dir=/d\n    - {flag}\n"))).forces_new_cluster();
    assert!(forces_new_cluster("--force-new-cluster") && forces_new_cluster("--force-new-cluster=true"));
    assert!(!forces_new_cluster("--force-new-cluster=false") && !forces_new_cluster("--name=a"));
}

#[rstest]
#[case("2026-01-02T03:04:05.678Z stderr F {\"msg\":\"a b\"}", "{\"msg\":\"a b\"}")]
#[case("{\"msg\":\"a b\"}", "{\"msg\":\"a b\"}")]
#[case("panic: tocommit(9) is out of range", "panic: tocommit(9) is out of range")]
fn runtime_prefix_is_removed_from_log_lines(#[case] line: &str, #[case] expected: &str) {
    assert_eq!(crate::logs::line::split_log_prefix(line).1, expected);
}
