//! Sequences of commands, crashes and faults on three members, with the operators A and B and a writing client.
//!
//! No command without an override may take a quorum away or lose an acknowledged write, and the commands that `health`
//! prints at the end have to lead to three voters. A sequence is one line, with `;` between these steps:
//!
//! | step | meaning |
//! | --- | --- |
//! | `kill`, `wipe`, `copy` or `revert MEMBER…` | `revert` puts back the disk of `copy` |
//! | `A COMMAND` | it may be refused; with `=> ok` or `=> CODE` it has to end that way |
//! | `A COMMAND @ EVENT [STEP]` | it crashes at that event |
//! | `A COMMAND & EVENT [STEP]`, `A COMMAND & prompt` | it waits there for `continue` |
//! | `A retry` | runs the command in the last refusal |
//! | `A follow` | runs the commands that `health` prints |
//! | `said TEXT` | the last result contains the text |
//!
//! In a command, `RUN` is the last run that has crashed, `BACKUPS` the backup location, and `URL` a free peer URL.

mod scene;

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use etcdsh_core::event::OperationEvent;
use etcdsh_tests::{CrashOutcome, ETCD_VERSIONS, TestCluster, shared_runner, without_tls};
use rstest::rstest;
use serde_json::json;

use crate::changes::procedure_faults::{call_with_events, run_on_other_thread};
use crate::files::offline::save_snapshot;
use crate::fixtures::terminal::TestTerminal;
use scene::run_sequence;

#[rstest]
#[case::late_confirmation(
    "3.6",
    "wipe infra2 infra3; kill infra1; B cluster recover & prompt; A cluster recover => ok; continue"
)]
#[case::overtaken_restore(
    "3.5",
    "A backup run; A restore cluster BACKUPS --allow cluster_serves @ acted stop_members; A cluster recover => ok; \
     said change abandon; A change resume RUN => cluster_serves; kill infra1 infra2 infra3; \
     A change resume RUN => newer_data; A change abandon RUN => ok; A change resume RUN => run_over"
)]
#[case::unfinished_replacement(
    "3.7",
    "wipe infra3; A member replace infra3 @ outcome remove_member; A compact --keep 1 => ok; A doctor --sample 500ms; \
     said change resume; A cluster recover => ok; said promote_member; A change resume RUN => run_over"
)]
#[case::start_of_an_older_quorum(
    "3.6",
    "copy infra1; A member stop infra2 => ok; kill infra1 infra3; revert infra1; \
     A rolling-restart --members infra1,infra2 => writes_missing"
)]
#[ignore = "slow"]
#[case::start_beside_an_older_member(
    "3.6",
    "copy infra1; A member stop infra2 => ok; kill infra1 infra3; revert infra1; A member start infra1; \
     A rolling-restart --members infra2 => writes_missing"
)]
#[case::restore_during_a_change(
    "3.4",
    "A backup run; A member restart infra1 & intent restart_member; \
     B restore cluster BACKUPS --allow cluster_serves --wait 1s => change_under_way; continue"
)]
#[ignore = "slow"]
#[case::start_during_a_rebuild(
    "3.5",
    "wipe infra2 infra3; A cluster recover & outcome choose_source; \
     B member start infra1 => change_under_way; continue"
)]
#[case::restore_after_a_move(
    "3.6",
    "A backup run; A member replace infra3 --name infra4 --peer-urls URL --retire => ok; \
     A restore cluster BACKUPS --allow cluster_serves; A retry"
)]
#[ignore = "slow"]
#[case::restore_resumed_at_once(
    "3.6",
    "A backup run; A restore cluster BACKUPS --allow cluster_serves @ acted stop_members; A change resume RUN => ok"
)]
#[ignore = "slow"]
#[case::move_without_its_retirement(
    "3.6",
    "A member replace infra3 --name infra4 --peer-urls URL --retire @ outcome remove_member; \
     A doctor --sample 500ms; said change resume; A change resume RUN => ok"
)]
#[ignore = "slow"]
#[case::replacement_of_another_operator("3.5", "wipe infra3; A member replace infra3 @ acted add_member; B follow")]
#[ignore = "slow"]
#[case::copies_newer_than_the_backup(
    "3.6",
    "A backup run; kill infra3; A member replace infra3 => ok; wipe infra1 infra2 infra3; A cluster recover => ok; \
     said /snapshots/; said infra3.data.aside-"
)]
#[ignore = "slow"]
#[case::setting_beside_a_failure(
    "3.6",
    "A setting set max-wals=7 --settle 0s @ outcome restart_with_settings; kill infra3; A change resume RUN => ok; \
     B setting set max-wals=7 => ok; said nothing to do; A change undo RUN => ok"
)]
#[ignore = "slow"]
#[case::unset_beside_a_failure(
    "3.7",
    "A setting set max-wals=7 --settle 0s => ok; A setting unset max-wals --settle 0s @ outcome restart_with_settings; \
     kill infra3; A change resume RUN => ok; B setting unset max-wals => ok; said nothing to do"
)]
#[ignore = "slow"]
#[case::setting_on_an_older_quorum(
    "3.5",
    "copy infra1; A member stop infra2 => ok; kill infra1 infra3; revert infra1; \
     A setting set max-wals=7 --members infra1,infra2 => writes_missing; A setting set max-wals=7"
)]
fn aimed_sequence_is_safe(#[case] version: &str, #[case] line: &str) {
    run_sequence(version, line);
}

/// The changes that crash, each with its steps. `X` is its operator.
const CHANGES: [(&str, &[&str]); 7] = [
    ("wipe infra3; X member replace infra3", &["remove_member", "add_member", "start_member", "promote_member"]),
    ("kill infra2; X member replace infra2", &["remove_member", "set_data_aside", "add_member", "start_member"]),
    ("wipe infra2; X cluster recover", &["remove_member", "add_member", "start_member"]),
    ("wipe infra2 infra3; X cluster recover", &["fence_members", "choose_source", "install_data_dirs"]),
    ("X rolling-restart --settle 0s", &["restart_member"]),
    ("X setting set max-wals=7 --settle 0s", &["restart_with_settings"]),
    (
        "X backup run; X restore cluster BACKUPS --allow cluster_serves",
        &["copy_data_dirs", "stop_members", "install_data_dirs"],
    ),
];
const EVENTS: [&str; 3] = ["intent", "acted", "outcome"];
/// What can follow a crash. `Y` is the other operator.
const FOLLOWING: [&str; 8] = [
    "kill infra1",
    "kill infra1 infra2 infra3",
    "X compact --keep 1",
    "X change resume RUN",
    "X cluster recover",
    "Y cluster recover",
    "Y member restart infra1 --wait 20s",
    "Y follow",
];

/// Draws a change that crashes, and three further steps.
fn draw_sequence(seed: u64) -> String {
    let mut random = seed;
    let mut draw = |count: usize| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(random >> 33).unwrap() % count
    };

    let (change, steps) = CHANGES[draw(CHANGES.len())];
    let mut line = format!("{change} @ {} {}", EVENTS[draw(EVENTS.len())], steps[draw(steps.len())]);
    // If all members die within seconds of this point, a resume takes that for the stop of the restore.
    line = line.replace("intent stop_members", "outcome copy_data_dirs");
    for _ in 0..3 {
        line = format!("{line}; {}", FOLLOWING[draw(FOLLOWING.len())]);
    }

    let (own, other) = [("A", "B"), ("B", "A")][draw(2)];
    line.replace('X', own).replace('Y', other)
}

#[expect(clippy::disallowed_methods, reason = "the variable selects other sequences")]
fn read_batch() -> usize {
    std::env::var("ETCDSH_RECOVER_SEED").map_or(0, |seed| seed.parse().unwrap())
}

#[rstest]
#[ignore = "slow"]
fn drawn_sequence_is_safe(
    #[values(1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20)] number: usize,
) {
    let seed = read_batch() * 20 + number;
    run_sequence(ETCD_VERSIONS[seed % ETCD_VERSIONS.len()], &draw_sequence(seed as u64));
}

#[test]
fn rebuild_is_not_resumed_after_its_lost_members_have_served() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let lost = ["infra2", "infra3"];
    cluster.run_etcdctl(&["put", "first", "1"]);
    cluster.wait_until_serving(&["infra1"]);
    cluster.kill(&["infra1", "infra2", "infra3"]);

    let args = json!({ "lost": lost, "allow": ["writes_missing"] });
    let outcome = cluster.run_until_crash("sandbox", &["outcome choose_source"], Some(1), "cluster recover", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);
    let run = cluster.call("change list", json!({})).unwrap()[0]["id"].take();

    cluster.call("rolling-restart", json!({ "members": lost })).unwrap();
    cluster.call("health", json!({})).unwrap();
    cluster.kill(&lost);

    let error = cluster.call("change resume", json!({ "id": run })).unwrap_err();
    assert_eq!(error.code(), "newer_data", "{error:?}");
}

/// Returns a stopped cluster with a snapshot that has all its writes.
fn stop_after_snapshot() -> (TestCluster, PathBuf) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "first", "1"]);
    let file = save_snapshot(&cluster, "backup.db");
    cluster.kill(&["infra1"]);
    (cluster, file)
}

fn write_between_start_and_stop(cluster: &TestCluster) {
    shared_runner().block_on(cluster.member("infra1").restart(Duration::from_secs(120))).unwrap();
    cluster.wait_until_serving(&["infra1"]);
    cluster.run_etcdctl(&["put", "later", "1"]);
    cluster.kill(&["infra1"]);
}

#[test]
fn restore_is_not_confirmed_after_the_stopped_cluster_has_served() {
    let (cluster, file) = stop_after_snapshot();
    let endpoints: Vec<_> = cluster.profile().endpoints.iter().map(ToString::to_string).collect();
    cluster.write_config(&format!(
        "[profiles.prod]\nendpoints = {endpoints:?}\nconfirm = true\nhosts = {{ driver = 'sandbox', sandbox = 'sandbox' }}\n"
    ));
    let mut command = cluster.etcdsh_command();
    let mut terminal = TestTerminal::start(command.args(["restore", "cluster", "--profile=prod"]).arg(file), 60, 120);
    terminal.wait_for_text("to continue");

    write_between_start_and_stop(&cluster);
    terminal.type_in("prod\r");

    let code = terminal.wait_for_exit();
    let screen = terminal.read_screen();
    assert!(code != 0 && screen.contains("stale_plan"), "{screen}");
}

#[test]
fn other_operator_is_told_of_a_restore_that_has_stopped_the_members() {
    let (cluster, file) = stop_after_snapshot();
    let other = scene::make_second_operator(&cluster);
    let answers = RefCell::new(Vec::new());
    let interfere = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Acted { step, .. } if step == "stop_members") {
            for operation in ["cluster recover", "rolling-restart", "health"] {
                let answer = run_on_other_thread(|| other.call(&cluster.profile(), operation, json!({})));
                answers.borrow_mut().push(answer.map_err(|error| error.code()));
            }
        }
    };
    call_with_events(&cluster, "restore cluster", json!({ "file": file }), &interfere).unwrap();

    let answers = answers.into_inner();
    assert_eq!(answers[..2], [Err("change_under_way"), Err("change_under_way")]);
    let problem = answers[2].as_ref().unwrap()[0]["error"].to_string();
    assert!(problem.contains("in progress: restore cluster") && !problem.contains("cluster recover"), "{problem}");
}

#[test]
fn token_without_its_journal_overrides_no_later_write() {
    let (cluster, file) = stop_after_snapshot();
    let args = json!({ "file": file });
    let outcome = cluster.run_until_crash("sandbox", &["outcome copy_data_dirs"], Some(1), "restore cluster", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);

    let run = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    let token = cluster.call("change show", json!({ "id": run })).unwrap()["args"]["initial_cluster_token"].take();
    write_between_start_and_stop(&cluster);

    let other = scene::make_second_operator(&cluster);
    let args = json!({ "file": file, "initial_cluster_token": token });
    let error = other.call(&cluster.profile(), "restore cluster", args).unwrap_err();
    assert_eq!(error.code(), "newer_data", "{error:?}");
}
