//! Procedures that crash on real clusters. They are resumed with their journal, or repeated without it, and end like
//! uninterrupted ones. Each version of etcd gets some points. `core/src/tests/crash_points.rs` tries all of them on a
//! cluster without servers.

mod member_steps;
mod outside_starts;
pub(crate) mod procedures;

use std::time::{Duration, SystemTime};

use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, TestCluster, VersionSetup, get_column, is_full_run, run_on_versions, select_versions,
    shared_runner, with_tls,
};
use member_steps::{ARCHIVE, RESTART_ONE, START, STOP};
use procedures::{
    ADD, CANCEL_DOWNGRADE, COMPACT, DEFRAG, DELETE, DISARM, ENABLE_DOWNGRADE, MOVE, PROMOTE, Procedure, RELOCATE,
    REMOVE, REPLACE, RESTART, SPACE, UNDELETE, UPDATE, member_ids,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

/// The events at which a program can crash: a step begins, its intent is on disk, it has acted, its outcome is on disk.
const KINDS: [&str; 4] = ["step", "intent", "acted", "outcome"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum RemainingJournal {
    Kept,
    Lost,
}

/// Resumes a crashed procedure, or repeats it without its journal.
fn complete_procedure(cluster: &TestCluster, procedure: &Procedure, args: Json, journal: RemainingJournal) {
    let operation = procedure.operation;
    if journal == RemainingJournal::Kept {
        let runs = cluster.call("change list", json!({})).unwrap();
        let run = &runs[0];
        assert_eq!((&run["operation"], &run["state"]), (&json!(operation), &json!("interrupted")), "{run}");
        let report = cluster.call("change resume", json!({ "id": run["id"] })).unwrap();
        assert_eq!((&report["ok"], &report["operation"]), (&json!(true), &json!(operation)), "{report}");
        let runs = cluster.call("change list", json!({})).unwrap();
        assert_eq!((&runs[0]["state"], &runs[1]["state"]), (&json!("done"), &json!("resumed")), "{runs}");
        return;
    }
    std::fs::remove_dir_all(cluster.dirs.state.join("changes")).unwrap();
    match cluster.call(operation, args) {
        Ok(report) => assert_eq!(report["ok"], true, "{report}"),
        Err(error) => {
            assert!(procedure.repeat_errors.contains(&error.code()), "{error:?}");
            assert!(error.help().is_some_and(|help| !help.is_empty()), "{error:?}");
        }
    }
}

/// Runs a procedure that crashes at one of these events, and completes it. Returns false if it has fewer of them.
fn crash_and_complete(
    cluster: &TestCluster,
    procedure: &Procedure,
    events: &[&str],
    at: usize,
    journal: RemainingJournal,
) -> bool {
    let (args, before) = (procedure.prepare)(cluster);
    let has_crashed = match cluster.run_until_crash("sandbox", events, Some(at), procedure.operation, &args) {
        CrashOutcome::Crashed => true,
        CrashOutcome::Completed { .. } => false,
        CrashOutcome::Failed { error, .. } => panic!("{} at {events:?} {at}: {error}", procedure.operation),
    };
    if has_crashed {
        complete_procedure(cluster, procedure, args, journal);
    }
    (procedure.check)(cluster, &before);
    cluster.wait_until_healthy(3);
    remove_archives(cluster);
    has_crashed
}

/// A full run makes hundreds of archives, each with two WAL files of 64 MB.
fn remove_archives(cluster: &TestCluster) {
    for entry in std::fs::read_dir(cluster.sandbox.directory()).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().contains(".data.aside-") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
}

/// Crashes a procedure at the points of this version, and returns their number.
fn try_crash_points(cluster: &TestCluster, procedure: &Procedure, version: &str, journal: RemainingJournal) -> usize {
    let Some(number) = procedure.versions.iter().position(|known| *known == version) else { return 0 };
    if is_full_run() {
        let crashes = (1..).take_while(|at| crash_and_complete(cluster, procedure, &KINDS, *at, journal)).count();
        assert!(crashes >= procedure.min_points, "{} has only {crashes} crash points", procedure.operation);
        return crashes;
    }
    let share_begin = |number: usize| number * procedure.points.len() / procedure.versions.len();
    let chosen = &procedure.points[share_begin(number)..share_begin(number + 1)];
    for (event, at) in chosen {
        let has_crashed = crash_and_complete(cluster, procedure, &[*event], *at, journal);
        assert!(has_crashed, "{} has no event {event} with the number {at}", procedure.operation);
    }
    chosen.len()
}

/// Returns whether the journals of crashed runs are kept or lost on a version: one after the other, and both in a full
/// run. Core tests both at every point on a cluster without servers.
fn select_journals(version_index: usize) -> &'static [RemainingJournal] {
    match (is_full_run(), version_index % 2) {
        (true, _) => &[RemainingJournal::Kept, RemainingJournal::Lost],
        (false, 0) => &[RemainingJournal::Kept],
        (false, _) => &[RemainingJournal::Lost],
    }
}

/// Procedures share a cluster if they leave it as they found it.
#[rstest]
#[case::replace(&[REPLACE])]
#[case::relocate(&[RELOCATE])]
#[ignore = "slow"]
#[case::grow_and_shrink(&[procedures::JOIN, procedures::RETIRE, procedures::RELOCATE_AND_RETIRE])]
#[case::restart(&[RESTART])]
#[ignore = "slow"]
#[case::settings(&[procedures::SET_SETTING, procedures::UNSET_SETTING])]
#[case::space(&[DEFRAG, SPACE])]
#[case::membership(&[ADD, UPDATE, REMOVE, PROMOTE])]
#[case::keys(&[UNDELETE, DELETE])]
#[case::member_steps(&[STOP, START, RESTART_ONE, ARCHIVE])]
#[case::others(&[COMPACT, DISARM, MOVE, ENABLE_DOWNGRADE, CANCEL_DOWNGRADE])]
fn crashed_procedure_is_completed(#[case] procedures: &[Procedure]) {
    run_on_versions(ETCD_VERSIONS, |setup: VersionSetup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        cluster.wait_until_healthy(3);
        for procedure in procedures.iter().filter(|procedure| procedure.versions.contains(&setup.version)) {
            for &journal in select_journals(setup.index) {
                let crashes = try_crash_points(&cluster, procedure, setup.version, journal);
                eprintln!("{}, journal {journal:?}: {crashes} crashes", procedure.operation);
                assert!(crashes > 0, "{} did not crash", procedure.operation);
            }
        }
    });
}

/// The new member keeps its data, so nothing has to be compared with the quorum.
#[test]
fn replacement_is_resumed_while_the_new_database_is_written() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let (args, before) = (REPLACE.prepare)(&cluster);
    let outcome = cluster.run_until_crash("sandbox", &["step promote_member"], Some(1), REPLACE.operation, &args);
    assert_eq!(outcome, CrashOutcome::Crashed);
    cluster.kill(&["infra2"]);
    let database = std::fs::File::open(cluster.member("infra2").data_dir().join("member/snap/db")).unwrap();
    std::thread::scope(|scope| {
        let resumed = scope.spawn(|| complete_procedure(&cluster, &REPLACE, args, RemainingJournal::Kept));
        while !resumed.is_finished() {
            database.set_modified(SystemTime::now()).unwrap();
            shared_runner().block_on(etcdsh_core::wait::sleep(Duration::from_millis(1)));
        }
    });
    (REPLACE.check)(&cluster, &before);
}

/// See etcd issues 10254, 20269 and 21178. A member that lost its data panics if it is started with its old ID. It has
/// to be removed and added again, also if it has just been replaced.
#[test]
#[ignore = "slow"]
fn replaced_member_that_loses_its_data_gets_a_new_id() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        check_replacement_that_loses_its_data(setup.version)
    });
}

fn check_replacement_that_loses_its_data(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.kill(&["infra2"]);
    cluster.call("member replace", json!({ "member": "infra2" })).unwrap();
    let old_id = member_ids(&cluster)["infra2"].clone();
    let member = cluster.member("infra2");
    shared_runner().block_on(member.stop()).unwrap();
    shared_runner().block_on(member.archive_data()).unwrap();
    let report = cluster.call("member replace", json!({ "member": "infra2" })).unwrap();
    let steps = get_column(&report["steps"], "step");
    assert!(steps.contains(&&json!("remove_member")) && steps.contains(&&json!("add_member")), "{report}");
    assert_ne!(member_ids(&cluster)["infra2"], old_id);
    cluster.wait_until_healthy(3);
}

/// A run crashes after it has started a member that does not serve yet. A new run without the journal has to wait for
/// that member.
#[test]
#[ignore = "slow"]
fn new_run_waits_for_a_member_that_is_starting() {
    let directory = tempfile::tempdir().unwrap();
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup: VersionSetup| {
        let etcd = etcdsh_tests::find_etcd(setup.version).program("etcd");
        let slow_etcd = directory.path().join(setup.version);
        let script =
            format!("#!/bin/sh\ncase \"$1\" in --version) ;; *) sleep 2;; esac\nexec '{}' \"$@\"\n", etcd.display());
        write_program(&slow_etcd, &script);
        let only = MemberOptions { etcd: Some(slow_etcd.to_string_lossy().into_owned()), ..MemberOptions::default() };
        let only = ["infra1", "infra2", "infra3"].map(|name| (name.to_owned(), only.clone())).into();
        let cluster = TestCluster::start(setup.version, SandboxOptions { only, ..setup.options });
        cluster.wait_until_healthy(3);
        let member = cluster.list_followers().remove(1);
        let args = json!({ "members": [member], "settle": "0s" });
        assert_eq!(
            cluster.run_until_crash("sandbox", &["acted"], Some(1), "rolling-restart", &args),
            CrashOutcome::Crashed
        );
        std::fs::remove_dir_all(cluster.dirs.state.join("changes")).unwrap();
        let report = cluster.call("rolling-restart", json!({ "settle": "0s" })).unwrap();
        assert_eq!((&report["ok"], report["steps"].as_array().unwrap().len()), (&json!(true), 4), "{report}");
    });
}
