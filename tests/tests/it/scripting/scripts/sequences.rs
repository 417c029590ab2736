//! Scripts of several steps: their dry run, their checks, and their log.

use etcdsh_tests::{ProgramOutput, TestCluster, with_tls};
use serde_json::json;

const REPLACEMENT: &str = r#"
    let old = etcd.member_list().find(|member| member.name == "infra2");
    etcd.member_stop(old);
    etcd.member_remove(old);
    etcd.member_archive(old);
    etcd.member_add(old.name, #{ peer_urls: old.peer_urls });
    etcd.member_start(old.name);
    print(etcd.quorum().learners);
    etcd.member_promote(old.name);
    etcd.health(#{ fail_on: "warning" });
    print(etcd.member_stop("infra3").after.healthy_voters);"#;

const OWN_START: &str = r#"
    let old = etcd.member_list().find(|member| member.name == "infra2");
    etcd.member_remove("infra2", #{ dry_run: true, allow: "member_healthy" });
    etcd.member_remove("infra2", #{ dry_run: params.dry_run, allow: "member_healthy" });
    etcd.member_add("infra2", #{ peer_urls: old.peer_urls });
    run(["start-member"]);
    print(etcd.member_promote("infra2").after.healthy_voters);"#;

const KEYS_AND_ROLES: &str = r#"
    etcd.put("/a/1", "x");
    etcd.txn(#{ put: [#{ key: "/a/2", value: "x" }] });
    etcd.delete("/a/1");
    print(etcd.delete(#{ prefix: "/a/", expect: 1 }).ok);
    etcd.role_add("reader");
    print(etcd.role_delete("reader").plan.len());"#;

const TWO_STOPS: &str = r#"
    etcd.member_stop("infra1");
    try { etcd.member_stop("infra2"); } catch (error) { print(error.code == "quorum_at_risk"); }
    etcd.member_start("infra1");
    print(etcd.member_stop("infra2").ok);"#;

fn run_rhai(cluster: &TestCluster, script: &str, args: &[&str]) -> ProgramOutput {
    cluster.write_file("steps.rhai", &format!("let params = options(#{{ dry_run: false }});\n{script}"));

    let mut command = cluster.etcdsh_command();
    ProgramOutput::run(command.args(["run", "--profile", "sandbox", "steps.rhai"]).args(args))
}

#[test]
fn dry_run_plans_each_step_on_the_result_of_the_earlier_ones() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let members = cluster.run_etcdctl(&["member", "list"]);

    let locked = format!("etcd.change_lock(\"new disk\", || {{ {REPLACEMENT} }});");
    for (script, expected) in [(locked.as_str(), "1\n2\n"), (OWN_START, "3\n"), (KEYS_AND_ROLES, "true\n1\n")] {
        let output = run_rhai(&cluster, script, &["--dry-run"]);
        assert!(output.status.success() && output.stdout == expected, "{script}: {output:?}");
        assert!(!output.stderr.contains("refused") && !output.stderr.contains("not checked"), "{output:?}");
    }

    let output = run_rhai(&cluster, r#"etcd.member_exec("infra2", ["df", "-h"]);"#, &["--dry-run"]);
    assert!(output.stderr.contains("infra2") && output.stderr.contains("df -h"), "{output:?}");

    let script = r#"print(etcd.member_exec("infra2", ["echo", "read"], #{ read_only: true }).stdout);"#;
    assert!(run_rhai(&cluster, script, &["--dry-run"]).stderr.contains("--allow exec"));
    assert_eq!(cluster.run_etcdsh("run -P sandbox --allow exec steps.rhai --dry-run").stdout, "read\n\n");
    let output = run_rhai(&cluster, r#"etcd.member_exec("infra2", ["true"]).success;"#, &["--dry-run"]);
    assert!(output.status.code() == Some(1) && output.stderr.contains("missing_dry_run"), "{output:?}");

    let output = run_rhai(&cluster, TWO_STOPS, &["--dry-run"]);
    assert_eq!(output.stdout, "true\ntrue\n", "{output:?}");

    assert_eq!(cluster.run_etcdctl(&["member", "list"]), members);
    assert!(run_rhai(&cluster, r#"etcd.health(#{ fail_on: "warning" });"#, &[]).status.success());
}

#[test]
fn dry_run_of_an_import_sees_the_earlier_writes() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster.run_etcdctl(&["put", "/a", "1"]);

    for (earlier, would_change) in [
        (r#"etcd.put("/b", "2")"#, false),
        (r#"etcd.put("/a", "2")"#, true),
        (r#"etcd.delete("/a")"#, true),
        (r#"etcd.delete(#{ prefix: "/a", expect: 1 })"#, true),
    ] {
        let script = format!(r#"{earlier}; print(etcd.import_keys([#{{ key: "/a", value: "1" }}]).would_change);"#);
        let output = run_rhai(&cluster, &script, &["--dry-run"]);
        assert_eq!(output.stdout, format!("{would_change}\n"), "{earlier}: {output:?}");
    }
}

#[test]
fn scripts_log_changes_and_fail_on_a_verdict() {
    let cluster = TestCluster::start("3.6", with_tls(3));

    let output = cluster.run_nu("etcd put /a 1 -P sandbox; etcd defrag -n -P sandbox -m infra1,infra2 | get ok");
    assert_eq!(output.stdout.trim(), "true", "{output:?}");
    assert!(output.stderr.starts_with("put: Wrote /a"), "{output:?}");
    let mut later: Vec<_> = output.stderr.lines().skip(1).map(|line| line.split_whitespace().next().unwrap()).collect();
    // The number of steps depends on the leader.
    later.retain(|word| !["3.", "4."].contains(word));
    assert_eq!(later, ["Undo", "Dry", "Plan:", "1.", "2."], "{output:?}");

    let output = cluster.run_nu("etcd put /ab 1 -P sandbox; etcd delete --prefix /a -n -P sandbox | get ok");
    assert!(output.stderr.contains("2 keys: /a, /ab"), "{output:?}");

    cluster.kill_and_wait_for_others("infra3");

    let script = r#"print(etcd.can("restart", "infra1").allowed);
        try { etcd.can("restart", "infra1", #{ fail_on: "error" }); } catch (error) { print([error.code, error.report.allowed]); }
        etcd.health(#{ fail_on: "error" });"#;
    let output = run_rhai(&cluster, script, &[]);
    assert_eq!(output.stdout, "false\n[\"bad_verdict\", false]\n", "{output:?}");
    assert!(output.status.code() == Some(1) && output.stderr.contains("infra3"), "{output:?}");

    assert_eq!(cluster.catch_nu_error("etcd health -P sandbox --fail-on error").code, "etcd::bad_verdict");
    let script =
        "[infra1] | each {|name| etcd can restart $name -P sandbox --fail-on never } | columns | first | to json";
    assert_eq!(cluster.run_nu(script).parse_json(), json!("allowed"));

    let output = cluster.run_nu("etcd member remove infra3 --retire -P sandbox | ignore");
    assert!(output.stderr.contains("Endpoints for clients"), "{output:?}");
}
