//! The hooks of `rolling-restart`, and what it says about restarts that did not happen.

use etcdsh_tests::{ProgramOutput, TestCluster, find_program, without_tls};
use serde_json::json;

use super::procedure_faults::list_process_ids;

/// Runs a shell script in which `$E` is etcdsh, with the sandbox as its cluster.
pub(super) fn run_shell(cluster: &TestCluster, script: &str) -> ProgramOutput {
    let mut command = cluster.command("/bin/sh".into());
    command.env("ETCDSH_PROFILE", "sandbox").env("E", find_program("etcdsh"));
    ProgramOutput::run(command.args(["-ec", script]))
}

pub(super) fn read_file(cluster: &TestCluster, name: &str) -> String {
    std::fs::read_to_string(cluster.home().join(name)).unwrap()
}

#[test]
fn failed_hook_leaves_its_member_stopped_until_the_run_is_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.wait_until_healthy(3);
    let follower = cluster.list_followers().remove(0);
    let processes = list_process_ids(&cluster);

    cluster.write_file("before", &format!("if [ $1 = {follower} ]; then echo before >> log; else echo skip; fi"));
    cluster.write_file("work", "echo work >> log; test -e repaired");
    cluster.write_file("after", "$E defrag --members $1 && echo after >> log");
    let hooks = "--before 'sh before {name}' --while-stopped 'sh work' --after 'sh after {name}'";

    let failed = run_shell(&cluster, &format!("$E rolling-restart -q --settle 0s {hooks}"));
    assert!(failed.stderr.starts_with(&format!("error: {follower} is left stopped")), "{failed:?}");
    assert!(failed.stderr.contains(hooks), "{failed:?}");

    let run = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    let error = cluster.call("change resume", json!({ "id": run })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("missing_argument", Some("before")));

    let report = run_shell(&cluster, &format!("touch repaired; $E change resume {run} {hooks} -o json")).parse_json();
    assert_eq!(read_file(&cluster, "log"), "before\nwork\nwork\nafter\n");
    assert_eq!(report["after"]["leader"], report["before"]["leader"]);
    for (name, process) in list_process_ids(&cluster) {
        assert_eq!(process != processes[&name], name == follower, "{report:#}");
    }

    let skipped = run_shell(&cluster, "$E rolling-restart --before 'echo skip' --while-stopped false");
    assert!(skipped.status.success() && skipped.stderr.contains("step 1 of"), "{skipped:?}");
    assert!(!skipped.stderr.contains("step 2 of"), "{skipped:?}");

    let only_step = run_shell(&cluster, &format!("$E rolling-restart -m {follower} --while-stopped false"));
    assert!(only_step.stderr.contains("change resume"), "{only_step:?}");
}

#[test]
fn restart_that_was_not_seen_is_not_claimed() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.wait_until_healthy(3);
    let follower = cluster.list_followers().remove(0);

    let line = format!("$E rolling-restart -m {follower} true --allow not_restarted --settle 0s --wait 2s");
    let allowed = run_shell(&cluster, &line);
    assert!(allowed.stdout.starts_with("Restarted no member"), "{allowed:?}");

    cluster.write_file("remote", "echo Permission denied >&2; exit 255");
    let script = r#"etcd.rolling_restart(|m| { run(["sh", "remote"], #{ check: false }); }, #{ wait: "2s" })"#;
    let failed = run_shell(&cluster, &format!("$E eval '{script}'"));
    assert!(["not_restarted", "255", "denied"].iter().all(|word| failed.stderr.contains(word)), "{failed:?}");

    let skipped = cluster.run_nu("etcd rolling-restart --profile sandbox --before {|m| false } | to json").parse_json();
    assert!(skipped["ok"] == true && skipped["changed"] == false, "{skipped:#}");
}

#[test]
#[ignore = "slow"]
fn guards_run_again_after_a_hook() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.wait_until_healthy(3);

    let script =
        r#"etcd.rolling_restart(#{ members: ["infra1"], wait: "5s", before: |m| etcd.member_stop("infra2") })"#;
    let refused = run_shell(&cluster, &format!("$E eval '{script}'"));
    assert!(refused.stderr.contains("infra2 is left stopped"), "{refused:?}");
    cluster.wait_until_serving(&["infra1", "infra3"]);

    let script = r#"etcd.rolling_restart(#{ members: ["infra2"], while_stopped: |m| run(["mv", "DIR", "moved"]) })"#;
    let data_dir = cluster.member("infra2").data_dir();
    let refused = run_shell(&cluster, &format!("$E eval '{}'", script.replace("DIR", data_dir.to_str().unwrap())));
    assert!(refused.stderr.contains("data_missing") && !data_dir.exists(), "{refused:?}");
}

#[test]
fn hook_shows_its_mistakes_but_no_password() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.write_file("drain", "echo the cause >&2; echo \"$@\" >&2; exit 1");
    let line = "$E rolling-restart --allow quorum_at_risk --before 'sh drain --user root:hunter2'";

    let chained = run_shell(&cluster, &line.replace("hunter2", "hunter2 && backup"));
    assert!(chained.status.code() == Some(2) && chained.stderr.contains("sh -c"), "{chained:?}");
    assert!(!chained.stderr.contains("hunter2") && !chained.stderr.contains("the cause"), "{chained:?}");
    for option in ["", "--quiet"] {
        let shown = run_shell(&cluster, &format!("{line} {option}")).stderr;
        assert!(shown.matches("the cause").count() == 1 && !shown.contains("hunter2"), "{shown}");
    }

    let journals = run_shell(&cluster, "$E member exec infra1 -- true --password hunter2; cat state/etcdsh/changes/*");
    assert!(journals.stdout.contains("root:***") && !journals.stdout.contains("hunter2"), "{journals:?}");
}
