//! What is said of a run that has stopped all members and has not finished, and whether that advice works.

use etcdsh_core::context::CancelToken;
use etcdsh_core::error::Error;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{CrashOutcome, TestCluster, add_flags, json_to_record, without_tls};
use serde_json::json;

use super::hooks::run_shell;

/// Returns the first command in a message that begins with these words.
fn find_command<'m>(message: &'m str, words: &str) -> &'m str {
    let mut commands = message.split('`').map(|part| part.trim_start_matches("etcdsh "));
    commands.find(|command| command.starts_with(words)).unwrap_or_else(|| panic!("no {words} in {message}"))
}

fn start_locked_out() -> TestCluster {
    let options = add_flags(SandboxOptions { auth: true, ..without_tls(1) }, &["--bcrypt-cost=4"]);
    let cluster = TestCluster::start("3.6", options);
    cluster.run_etcdctl(&["put", "kept", "1"]);
    cluster.run_etcdctl_with_input(&["user", "passwd", "root", "--interactive=false"], "lost").unwrap();
    cluster
}

/// Runs a password reset with a fault that begins when the member is stopped and its data are taken.
fn reset_with_fault(cluster: &TestCluster, fault: impl Fn(&CancelToken)) -> Error {
    let cancel = CancelToken::new();
    let events = |event: &OperationEvent| match event {
        OperationEvent::Intent { step, .. } if step == "create_data_dirs" => fault(&cancel),
        _ => {}
    };

    let args = json_to_record(json!({ "reset_root_password": true, "allow": ["cluster_serves"] }));
    let profile = cluster.profile();
    cluster
        .caller
        .call_for_value_with_closures(&profile, "cluster recover", args, &events, &[], cancel.clone())
        .unwrap_err()
}

fn serves_with_lost_password(cluster: &TestCluster) -> bool {
    run_shell(cluster, "$E get kept --user root:lost").status.success()
}

#[test]
fn interrupted_reset_names_the_stopped_member_and_outlasts_its_start() {
    let cluster = start_locked_out();

    let error = reset_with_fault(&cluster, CancelToken::cancel);
    assert!(error.to_single_line().starts_with("infra1 is left stopped"), "{error:?}");
    let help = error.help().unwrap();

    // The profile has the new password, which the old data reject.
    let started = run_shell(&cluster, &format!("$E {}", find_command(&help, "cluster recover")));
    assert!(started.stderr.contains("have been started"), "{started:?}");
    assert!(serves_with_lost_password(&cluster));

    let resumed = run_shell(&cluster, &format!("$E {}", find_command(&help, "change resume")));
    assert!(resumed.status.success(), "{resumed:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "kept"]), "kept\n1\n");
}

#[test]
fn failed_reset_starts_the_cluster_again() {
    let cluster = start_locked_out();

    let error = reset_with_fault(&cluster, |_| std::fs::remove_dir_all(cluster.dirs.state.join("snapshots")).unwrap());

    assert!(serves_with_lost_password(&cluster), "{error:?}");
    assert_eq!(cluster.call("change list", json!({})).unwrap()[0]["state"], "undone");
}

#[test]
fn abandoned_restore_is_announced_and_has_a_way_back() {
    let cluster = TestCluster::start("3.5", without_tls(1));
    let file = cluster.home().join("saved.db");
    cluster.call("snapshot save", json!({ "path": file })).unwrap();
    cluster.run_etcdctl(&["put", "later", "1"]);
    let args = json!({ "file": file, "allow": ["cluster_serves"] });
    let outcome = cluster.run_until_crash("sandbox", &["intent start_members"], Some(1), "restore cluster", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);

    let run = json!({ "id": cluster.call("change list", json!({})).unwrap()[0]["id"] });
    let leaves = cluster.call("change abandon", run).unwrap()["leaves"].to_string();
    for command in ["cluster recover", "member start infra1", "rolling-restart"] {
        let preview = run_shell(&cluster, &format!("$E {command} --dry-run"));
        assert!(preview.stderr.contains("restore cluster ARCHIVE"), "{command}: {preview:?}");
    }

    let back = run_shell(&cluster, &format!("$E {}", find_command(&leaves, "restore cluster")));
    assert!(back.status.success(), "{back:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "later"]), "later\n1\n");
}
