//! A script or a block that ends early lists its changes, and prints commands that bring its members back.

use std::process::Stdio;
use std::time::Duration;

use etcdsh_tests::{ProgramOutput, TestCluster, wait_until, without_tls};
use rstest::rstest;
use rustix::process::{Pid, Signal, kill_process};

/// Runs the commands that the warnings name, which must make the cluster whole again.
fn follow_warnings(cluster: &TestCluster, output: &ProgramOutput, state: &str) {
    let warnings: Vec<_> = output.stderr.lines().filter(|line| line.contains(" is still ")).collect();
    assert!(!output.status.success() && warnings.len() == 1, "{output:?}");
    assert!(warnings[0].contains(&format!("infra2 of sandbox is still {state}")), "{output:?}");

    for command in warnings[0].split('`').skip(1).step_by(2) {
        let done = match command.strip_prefix("etcdsh ") {
            Some(words) => cluster.run_etcdsh(words),
            None => cluster.run_nu(command),
        };
        assert!(done.status.success(), "{command}: {done:?}");
    }
    cluster.wait_until_healthy(3);
}

fn run_rhai(cluster: &TestCluster, script: &str) -> ProgramOutput {
    cluster.write_file("s.rhai", script);
    cluster.run_etcdsh("run --profile sandbox --allow all s.rhai")
}

#[test]
fn script_names_each_member_that_it_leaves_out_of_service() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let stop = r#"let old = etcd.member_list().find(|member| member.name == "infra2"); etcd.member_stop(old);"#;
    let remove = format!("{stop} etcd.member_remove(old); etcd.member_archive(old);");
    let add = format!("{remove} etcd.member_add(old.name, #{{ peer_urls: old.peer_urls }});");

    let output = run_rhai(&cluster, &format!(r#"etcd.put("/a", "1"); {stop} etcd.member_exec(old, ["false"]);"#));
    assert!(output.stderr.contains("after 3 changes") && output.stderr.contains(": write /a"), "{output:?}");
    follow_warnings(&cluster, &output, "stopped");

    follow_warnings(&cluster, &run_rhai(&cluster, &format!("{remove} exit(3);")), "removed");
    follow_warnings(&cluster, &run_rhai(&cluster, &format!("{add} throw 1;")), "a learner");

    let output = run_rhai(&cluster, &format!("{stop} defer(|| etcd.member_start(old)); throw 1;"));
    assert!(output.stderr.contains("after 2 changes") && !output.stderr.contains("is still"), "{output:?}");
}

#[rstest]
#[case::rhai(r#"etcd.member_stop("infra2"); try { throw 1; etcd.member_start("infra2"); } catch { }"#)]
#[case::nushell("etcd with -P sandbox { etcd member stop infra2; try { ^false; etcd member start infra2 } }")]
fn stopped_member_is_named_after_a_caught_error(#[case] script: &str) {
    let cluster = TestCluster::start("3.6", without_tls(3));

    let output = if script.starts_with("etcd.") { run_rhai(&cluster, script) } else { cluster.run_nu(script) };

    assert!(output.status.success() && !output.stderr.contains("ended early"), "{output:?}");
    assert_eq!(output.stderr.matches("infra2 of sandbox may still be stopped").count(), 1, "{output:?}");
}

#[test]
fn unset_value_in_a_string_widens_no_change() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "/app/a", "1"]);
    let delete = |prefix: &str| {
        let values = r#"let params = options(#{ tenant: () }); let tenant = env("TENANT");"#;
        run_rhai(
            &cluster,
            &format!(
                "{values} let p = {prefix}; try {{ etcd.keys(#{{ prefix: p }}); }} catch {{ }} etcd.delete(#{{ prefix: p }});"
            ),
        )
    };

    for prefix in [
        "`/app/${tenant}`",
        "`/app/${params.tenant}`",
        r#""/app/" + tenant"#,
        r#"tenant + "/app/""#,
        r#""/app/"; p += tenant"#,
        r#"["/app", tenant].join("/")"#,
    ] {
        let output = delete(prefix);
        assert!(output.status.code() == Some(1) && output.stderr.contains("is not set"), "{prefix}: {output:?}");
    }
    assert_eq!(cluster.run_etcdctl(&["get", "/app/a"]), "/app/a\n1\n");
    assert!(delete(r#"`/app/${tenant ?? "a"}${()}`; print(`${tenant}`)"#).status.success());
    assert_eq!(cluster.run_etcdctl(&["get", "/app/a"]), "");
}

#[rstest]
#[case::with_fails("etcd with -P sandbox { etcd member stop infra2; error make {msg: failed} }", false)]
#[case::lock_is_interrupted(
    "etcd change lock work -P sandbox { etcd member stop infra2; touch stopped; sleep 5min }",
    true
)]
#[case::rhai_is_interrupted(r#"etcd.member_stop("infra2"); write_file("stopped", ""); sleep(300);"#, true)]
fn stopped_member_is_named_after_an_error_or_ctrl_c(#[case] script: &str, #[case] is_interrupted: bool) {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let mut command = cluster.nu_command("nu_plugin_etcd", script);
    if script.starts_with("etcd.") {
        command = cluster.etcdsh_command();
        command.args(["eval", "--profile", "sandbox", script]);
    }

    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    if is_interrupted {
        wait_until("the member is stopped", || cluster.home().join("stopped").metadata().map_err(|e| e.to_string()));
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    }

    follow_warnings(&cluster, &ProgramOutput::wait_with_timeout(child, Duration::from_secs(120)), "stopped");
}
