//! `member replace` and `rolling-restart` that crash after the stop of a member, on hosts of every kind. They are
//! resumed with the journal, or repeated with or without peer URLs in the profile.

use etcdsh_core::event::OperationEvent;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, VersionSetup, json_to_record, run_on_versions, select_versions, without_tls,
};
use serde_json::{Value as Json, json};

use super::blocking_host::BlockingHost;
use super::hosted_cluster::{HostKind, HostedCluster};
use super::operations::check_replaced_member;

/// The information left for the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemainingState {
    /// The journal of the run.
    Journal,
    /// A profile with the member's peer URLs.
    Profile,
    /// Only the settings on the member's host, which have its peer URLs too.
    HostSettings,
}

/// The steps after which the program crashes, and the information left then.
const CASES: [(&str, RemainingState); 8] = [
    ("set_data_aside", RemainingState::Journal),
    ("add_member", RemainingState::Profile),
    ("start_member", RemainingState::Journal),
    ("set_data_aside", RemainingState::HostSettings),
    ("add_member", RemainingState::Journal),
    ("set_data_aside", RemainingState::Profile),
    ("start_member", RemainingState::HostSettings),
    ("add_member", RemainingState::HostSettings),
];

#[test]
#[ignore = "slow"]
fn a_crashed_replacement_is_completed() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup: VersionSetup| {
        let fleet = HostedCluster::start_for_version(&setup, 2);
        fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
        let cases = setup.own_numbers().map_while(|number| CASES.get(number - 1));
        for ((point, left), member) in cases.zip(fleet.member_names()) {
            crash_and_complete(&fleet, member, point, *left);
        }
    });
}

/// A crash between stop and start leaves a member down. A new restart stops no other member, and a resumed one starts
/// this member first.
#[test]
fn a_crashed_restart_is_resumed() {
    run_on_versions(select_versions("3.7", &["3.4", "3.7"]), |setup| {
        let fleet = HostedCluster::start_for_version(&setup, 1);
        let before = fleet.process_ids();
        let leader = fleet.cluster.wait_for_leader();
        let followers = fleet.cluster.list_followers();
        let first = &followers[0];
        let args = json!({ "settle": "0s", "members": followers });
        let ended = fleet.cluster.run_until_crash("prod", &["intent"], Some(1), "rolling-restart", &args);
        assert_eq!(ended, CrashOutcome::Crashed);
        // Stop the member, as the program could have done after the intent.
        BlockingHost::new(&fleet.profile(), &fleet.cluster.dirs, first).unwrap().stop().unwrap();
        let error = fleet.call("rolling-restart", json!({ "members": [leader] })).unwrap_err();
        assert_eq!(error.code(), "others_unhealthy", "{error:?}");
        assert_eq!((fleet.process_id(first), fleet.process_id(&leader)), (None, before.get(&leader).copied()));
        let report = resume_change(&fleet, "rolling-restart");
        assert_eq!(report["ok"], true, "{report}");
        assert!(report["steps"][0]["target"].as_str().unwrap().starts_with(first), "{report}");
        let after = fleet.process_ids();
        assert!(followers.iter().all(|name| after[name] != before[name]), "{before:?} {after:?}");
        assert_eq!(after[&leader], before[&leader]);
        fleet.wait_until_healthy();
    });
}

/// If the host of a new member cannot be checked, the member is not started. With its old manifest it could start a
/// cluster of its own.
#[test]
#[ignore = "slow"]
fn a_new_member_is_not_started_without_a_start_configuration() {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemotePod);
    fleet.corrupt_database("infra2");
    let machine = fleet.machine_dir("infra2");
    let caller = &fleet.cluster.caller;
    let parked = machine.join("etcdsh-parked/etcd.yaml");
    let away = machine.join("manifests/.etcd.yaml");
    let report = caller.call_for_value_with_events(
        &fleet.profile(),
        "member replace",
        json_to_record(json!({ "member": "infra2" })),
        &|event| {
            if matches!(event, OperationEvent::Acted { step, .. } if step == "add_member") {
                std::fs::rename(&parked, &away).unwrap();
                std::os::unix::fs::symlink(".etcd.yaml", &parked).unwrap();
            }
        },
    );
    assert_eq!((report.unwrap_err().code(), fleet.process_id("infra2")), ("host_failed", None));
    assert!(std::fs::symlink_metadata(&parked).is_ok(), "the manifest is in the directory of the kubelet");
    std::fs::rename(&away, &parked).unwrap();
    let run = fleet.call("change list", json!({})).unwrap()[0]["id"].clone();
    assert_eq!(fleet.call("change resume", json!({ "id": run })).unwrap()["ok"], true);
    fleet.wait_until_healthy();
}

fn crash_and_complete(fleet: &HostedCluster, name: &str, point: &str, left: RemainingState) {
    fleet.write_profile(|name| match left {
        RemainingState::Profile => fleet.host_settings_with_peer_urls(name),
        _ => fleet.host_settings(name),
    });
    fleet.corrupt_database(name);
    let old = fleet.member_ids();
    let args = json!({ "member": name });
    let ended = fleet.cluster.run_until_crash("prod", &[&format!("outcome {point}")], Some(1), "member replace", &args);
    assert_eq!(ended, CrashOutcome::Crashed, "after {point}");
    check_state_after_crash(fleet, name, point);
    let report = match left {
        RemainingState::Journal => resume_change(fleet, "member replace"),
        RemainingState::Profile | RemainingState::HostSettings => replace_without_journal(fleet, &args),
    };
    assert_eq!(report["ok"], true, "{point}, {left:?}: {report}");
    check_replaced_member(fleet, name, &old);
    let kept = old_data_dirs(fleet, name);
    assert!(kept.len() == 1 && fleet.data_dir(name).join(&kept[0]).join("snap/db").is_file(), "{kept:?}");
}

/// Checks the members, the process and the old data after a crash.
fn check_state_after_crash(fleet: &HostedCluster, name: &str, point: &str) {
    let members = fleet.call("member list", json!({})).unwrap();
    let members = members.as_array().unwrap().iter().map(|row| row["is_learner"] == true).collect::<Vec<_>>();
    let learners = members.iter().filter(|learner| **learner).count();
    let found = (members.len(), learners, fleet.process_id(name).is_some(), old_data_dirs(fleet, name).len());
    let expected = match point {
        "set_data_aside" => (2, 0, false, 1),
        "add_member" => (3, 1, false, 1),
        _ => (3, 1, true, 1),
    };
    let log = || std::fs::read_to_string(fleet.log_file(name)).unwrap_or_default();
    assert_eq!(found, expected, "members, learners, a process, old data after {point}\n{}", log());
}

/// Returns the names of the directories with old data.
fn old_data_dirs(fleet: &HostedCluster, name: &str) -> Vec<String> {
    let files = std::fs::read_dir(fleet.data_dir(name)).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("member.aside-")).collect()
}

fn resume_change(fleet: &HostedCluster, operation: &str) -> Json {
    let runs = fleet.call("change list", json!({})).unwrap();
    let run = &runs[0];
    assert_eq!((&run["operation"], &run["state"]), (&json!(operation), &json!("interrupted")), "{run}");
    fleet.call("change resume", json!({ "id": run["id"] })).unwrap()
}

/// Replaces a member without the journal.
fn replace_without_journal(fleet: &HostedCluster, args: &Json) -> Json {
    let journals = fleet.cluster.dirs.state.join("changes");
    if journals.exists() {
        std::fs::remove_dir_all(journals).unwrap();
    }
    fleet.call("member replace", args.clone()).unwrap()
}
