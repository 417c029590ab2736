//! `change lock`, and the changes that share the lock.

use etcdsh_tests::{TestCluster, find_program, get_column, without_tls};
use serde_json::json;

use super::hooks::{read_file, run_shell};

#[test]
fn changes_inside_share_the_lock_and_take_turns() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.wait_until_healthy(3);

    // Each turn fails if the other one is running.
    cluster.write_file("turn", "mkdir held; $E defrag -m infra1; rmdir held");
    cluster.write_file(
        "procedure",
        "$E can restart infra3
         $E change lock one -- sh -e turn &
         $E change lock two -- sh -e turn
         wait $!
         unset ETCDSH_CHANGE_LOCK
         $E can restart infra3 > can && exit 1
         $E health > health
         $E defrag --dry-run 2> dry-run
         exit 7",
    );
    // Without the profile, the commands inside would use this endpoint.
    let elsewhere = format!("unix://{}/absent", cluster.home().display());
    let output = run_shell(
        &cluster,
        &format!(
            "unset ETCDSH_PROFILE; ETCDCTL_ENDPOINTS={elsewhere} $E change lock --profile sandbox new-disk -- sh -e procedure"
        ),
    );
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    for name in ["can", "health", "dry-run"] {
        assert!(read_file(&cluster, name).contains("new-disk"), "{name}: {}", read_file(&cluster, name));
    }

    let etcdsh = find_program("etcdsh").display().to_string();
    let child = format!(r#"run(["{etcdsh}", "defrag", "-m", "infra1"]).success"#);
    let script = format!(r#"etcd.change_lock("a", || etcd.defrag(#{{ members: ["infra1"] }}).ok && {child}).result"#);
    assert_eq!(run_shell(&cluster, &format!("$E eval '{script}'")).parse_json(), true);

    let closure = format!("{{ ^{etcdsh} defrag -m infra1 | ignore; (etcd defrag --members [infra1]).ok }}");
    let script = format!(
        "$env.ETCDCTL_ENDPOINTS = '{elsewhere}'
         (etcd change lock --profile sandbox a {closure}).result and $env.ETCDSH_PROFILE? == null"
    );
    assert_eq!(cluster.run_nu(&script).parse_json(), true);

    let runs = cluster.call("change list", json!({})).unwrap();
    assert_eq!(get_column(&runs, "state").iter().filter(|state| **state == "done").count(), 6, "{runs:#}");
    assert_eq!(cluster.run_etcdctl(&["get", "etcdsh/change"]), "");
}

#[test]
fn lost_lock_allows_only_the_start_of_a_stopped_member() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.wait_until_healthy(3);

    let script = r#"etcd.change_lock("a", || {
        etcd.member_stop("infra2");
        etcd.member_exec("infra2", ["true"]);
        etcd.lease_revoke(etcd.get("etcdsh/change").lease, #{ allow: ["lease_in_use"] });
        try { etcd.put("/a", "1"); } catch (error) { print(error.code); }
        assert_throws("lock_lost", || etcd.member_exec("infra2", ["true"]));
        print(etcd.member_start("infra2").changed);
        etcd.member_stop("infra3");
    })"#;
    let output = run_shell(&cluster, &format!("$E eval '{script}'"));
    assert!(output.stdout == "lock_lost\ntrue\n" && output.stderr.contains("lock_lost"), "{output:?}");
    cluster.wait_until_healthy(3);
}

#[test]
fn commands_inside_never_fall_back_to_another_cluster() {
    let default = TestCluster::start("3.6", without_tls(1));
    let locked = TestCluster::start("3.6", without_tls(1));
    let url = locked.profile().endpoints[0].to_string();
    let etcdsh = find_program("etcdsh").display().to_string();

    let output = run_shell(&default, &format!("$E change lock --endpoints {url} a -- $E put /cli 1"));
    assert!(output.status.success(), "{output:?}");
    // Endpoints have no hosts, and those of the default cluster must not take their place.
    let output =
        run_shell(&default, &format!("$E change lock --endpoints {url} a -- $E member exec infra1 -- touch ran"));
    assert!(!output.status.success() && !default.home().join("ran").exists(), "{output:?}");

    for function in ["change_lock", "lock"] {
        let script = format!(
            r#"connect(#{{ endpoints: ["{url}"] }}).{function}("a", || {{
                assert_throws("profile_required", || etcd.put("/a", "1"));
                run(["{etcdsh}", "put", "/rhai", "1"]).success
            }}).result"#
        );
        assert_eq!(run_shell(&default, &format!("$E eval '{script}'")).parse_json(), true);
    }

    let script =
        format!("$env.ETCDSH_PROFILE = 'sandbox'; (etcd change lock --endpoints {url} a {{ etcd put /nu 1 }}).ok");
    assert_eq!(default.run_nu(&script).parse_json(), true);

    let list_keys = |cluster: &TestCluster| cluster.run_etcdctl(&["get", "/", "--prefix", "--keys-only"]);
    assert_eq!(Vec::from_iter(list_keys(&locked).split_whitespace()), ["/cli", "/nu", "/rhai"]);
    assert_eq!(list_keys(&default), "");

    // A command may name any cluster, and its default may be that of the run.
    let own_url = default.profile().endpoints[0].to_string();
    let script = format!(
        "$E change lock --endpoints {url} a -- $E put /a 1 -P sandbox; $E change lock --endpoints {own_url} a -- $E get /a"
    );
    let output = run_shell(&default, &script);
    assert!(output.status.success(), "{output:?}");
}
