//! One unreachable endpoint says nothing about its cluster. Each command here is a process of its own, which knows only
//! the state directory.

use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::proxy::FaultProxy;
use etcdsh_tests::{
    ETCD_VERSIONS, ProgramOutput, TestCluster, find_free_port, find_program, run_on_versions, select_versions,
    without_tls,
};
use serde_json::{Value, json};

#[test]
fn cluster_is_maintained_while_its_only_endpoint_is_unreachable() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { auth: true, ..setup.options });
        let name = cluster.list_followers().remove(0);
        let url = cluster.member(&name).client_url().to_owned();
        let whole = std::fs::read_to_string(cluster.dirs.sandbox_dir().join("sandbox/profile.toml")).unwrap();
        let (settings, hosts) = whole.split_once("[hosts]").unwrap();
        let settings: Vec<_> = settings.lines().filter(|line| !line.starts_with("endpoints")).collect();
        let mut settings = format!("endpoints = [\"{url}\"]\n{}", settings.join("\n"));
        for name in ["cacert", "cert", "key", "password_file"] {
            let start = format!("\n{name} = \"");
            settings = settings.replace(&start, &format!("{start}{}/sandbox/", cluster.dirs.sandbox_dir().display()));
        }
        let config =
            format!("[profiles.one]\n{settings}\n[profiles.hosted]\n{settings}\n[profiles.hosted.hosts]{hosts}");
        cluster.write_file("config/etcdsh/config.toml", &config);
        cluster.run_etcdsh("--profile one put a 1 -o json").parse_json();

        cluster.pause(&name);
        assert_eq!(cluster.run_etcdsh("--profile one get a -o json").parse_json()["value"], "1");
        cluster.kill(&[&name]);
        let written = cluster.run_etcdsh("--profile one put b 2");
        assert!(written.status.success() && written.stderr.contains(&url), "{written:?}");
        let count_healthy = |profile: &str| {
            let rows = cluster.run_etcdsh(&format!("--profile {profile} health --fail-on never -o json")).parse_json();
            rows.as_array().unwrap().iter().filter(|row| row["verdict"] == "healthy").count()
        };
        assert_eq!(count_healthy("one"), 2);
        let findings = cluster.run_etcdsh("--profile one doctor --sample 500ms --fail-on never -o json").parse_json();
        assert!(findings.as_array().unwrap().iter().all(|row| row["code"] != "no_quorum"), "{findings}");

        std::fs::remove_dir_all(cluster.dirs.state.join("members")).unwrap();
        assert_eq!(cluster.run_etcdsh("--profile one get a").status.code(), Some(1));
        assert_eq!(count_healthy("hosted"), 2);

        // The replacement stops where the member at the endpoint has left the list.
        let program = find_program("etcdsh");
        let run_with_host = |words: &[&str], start: &str| {
            let tasks = format!("stop) ;; start) {start};; *) $0 sandbox break {name} --how wiped --leave-stopped;;");
            let host = format!("sh -c 'case {{task}} in {tasks} esac' {}", program.display());
            ProgramOutput::run(cluster.command(program.clone()).args(["--profile", "one"]).args(words).arg(host))
        };
        let stopped = run_with_host(&["member", "replace", &name, "--host"], "exit 1");
        assert!(stopped.stderr.contains("change resume"), "{stopped:?}");
        let runs = cluster.run_etcdsh("change list -o json").parse_json();
        let join = format!("$0 member start {name} --profile sandbox --allow change_under_way");
        let resumed = run_with_host(&["change", "resume", runs[0]["id"].as_str().unwrap()], &join);
        assert!(resumed.status.success(), "{resumed:?}");
        cluster.wait_until_healthy(3);
    });
}

#[test]
fn remembered_members_never_lead_to_another_cluster() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let other = TestCluster::start("3.6", without_tls(1));
    let read_id = |of: &TestCluster| of.call("quorum", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let port_of = |profile: Profile| profile.endpoints[0].port();
    let forward = FaultProxy::start_to(port_of(cluster.profile()));
    let open = format!("--endpoints 127.0.0.1:{} member list -o json", forward.port);
    let pinned = format!("{open} --cluster-id {}", read_id(&cluster));
    let count = |line: &str| cluster.run_etcdsh(line).parse_json().as_array().unwrap().len();
    assert_eq!([count(&open), count(&pinned)], [3, 3]);
    forward.set_target(find_free_port());
    assert_eq!((cluster.run_etcdsh(&open).status.code(), count(&pinned)), (Some(1), 3));
    forward.set_target(port_of(other.profile()));
    assert_eq!((count(&open), cluster.run_etcdsh(&pinned).status.code()), (1, Some(1)));

    // After a restore, the recorded member list has the same addresses and another cluster ID.
    let name = cluster.list_followers().remove(0);
    let directory = cluster.dirs.state.join("members");
    std::fs::remove_dir_all(&directory).unwrap();
    let direct = format!("--endpoints {} member list -o json", cluster.member(&name).client_url());
    assert_eq!(count(&direct), 3);
    let file = std::fs::read_dir(&directory).unwrap().next().unwrap().unwrap().path();
    let current = std::fs::read_to_string(&file).unwrap();
    let mut outdated: Value = serde_json::from_str(&current).unwrap();
    outdated["cluster_id"] = json!(read_id(&other));
    for text in [outdated.to_string(), "{".to_owned()] {
        std::fs::write(&file, text).unwrap();
        assert_eq!((count(&direct), std::fs::read_to_string(&file).unwrap()), (3, current.clone()));
    }
    cluster.kill(&[&name]);
    assert_eq!(count(&direct), 3);
    std::fs::write(&file, outdated.to_string()).unwrap();
    assert_eq!(cluster.run_etcdsh(&direct).status.code(), Some(1));
}
