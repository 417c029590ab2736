//! Tests of the tools that detect lost writes. They have to notice the faults of a cluster, and reject a wrong log.

use std::time::Duration;

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::load::{AvailabilitySampler, FLOOR, LoadWriter, WriteLog, WriteOutcome, check_writes};
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, run_command, run_on_versions, select_versions, wait_until};

/// The rate of the writer, which is above the floor to allow for a busy machine.
const RATE: u32 = 400;

/// Changes a log at its last acknowledged write.
fn change_log(log: &WriteLog, change: impl FnOnce(&mut WriteLog, usize)) -> WriteLog {
    let mut log = log.clone();
    let at = log.writes.iter().rposition(|write| write.revision().is_some()).unwrap();
    change(&mut log, at);
    log
}

#[test]
fn a_killed_leader_under_load_loses_no_writes() {
    let cluster = TestCluster::start("3.6", SandboxOptions { tls: false, ..SandboxOptions::default() }).unwrap();
    let (sampler, writer) = (AvailabilitySampler::start(&cluster), LoadWriter::start(&cluster, RATE));
    let victim = cluster.wait_for_leader();
    cluster.kill(&[&victim]);
    writer.wait_for_writes();
    cluster.call("sandbox restart", serde_json::json!({ "member": victim })).unwrap();
    writer.wait_for_writes();
    wait_until("the members are healthy", || match cluster.call("quorum", serde_json::json!({})) {
        Ok(quorum) if quorum["verdict"] == "healthy" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    wait_until("the writer has its rate again", || match writer.rate() {
        rate if rate > FLOOR * 1.05 => Ok(()),
        rate => Err(format!("{rate:.0} acknowledged writes per second")),
    });
    let (log, samples) = (writer.stop(), sampler.stop());
    eprintln!(
        "{} of {} writes acknowledged, {:.0} per second, longest gap {:?}; without quorum for {:?} at most, {} leaders, \
         samples {:?}, longest pause {:?}, outages {:?}",
        log.acknowledged_writes().count(),
        log.writes.len(),
        log.rate(),
        log.longest_gap(),
        samples.longest_without_quorum,
        samples.leaders,
        samples.looks,
        samples.longest_pause,
        samples.outages,
    );
    log.assert_enough_load();
    // The writer lost its leader, and no other member was down.
    assert!(log.longest_gap() > Duration::from_millis(300), "{:?}", log.longest_gap());
    assert!(log.writes.iter().any(|write| !matches!(write.outcome, WriteOutcome::Ok { .. })));
    assert!(samples.unavailable_time(&victim) > Duration::from_millis(300), "{:?}", samples.outages);
    assert_eq!((samples.most_unavailable, samples.most_defragmenting), (1, 0), "{:?}", samples.outages);
    samples.assert_limits(Duration::from_secs(20));
    assert!(samples.leaders >= 2, "{}", samples.leaders);
    assert!(samples.longest_without_quorum > Duration::from_millis(300), "{:?}", samples.longest_without_quorum);
    let checked = check_writes(&cluster, &log).unwrap();
    assert_eq!((checked.acknowledged, checked.members), (log.acknowledged_writes().count(), 3));

    // Each difference between the log and the cluster is found.
    let found = |log: WriteLog| check_writes(&cluster, &log).unwrap_err();
    let never_written = change_log(&log, |log, at| log.writes[at].value.push_str("-other"));
    assert!(found(never_written).contains("-other\" was acknowledged at revision"));
    let lost = change_log(&log, |log, at| log.writes[at].key.push_str("-other"));
    assert!(found(lost).contains("-other is missing"));
    let back_in_time = change_log(&log, |log, at| log.writes[at].outcome = WriteOutcome::Ok { revision: 2 });
    assert!(found(back_in_time).contains("was acknowledged earlier"));
    let refused = change_log(&log, |log, at| log.writes[at].outcome = WriteOutcome::Fail("no".to_owned()));
    assert!(found(refused).contains("was refused (no), but is in the store"));
    let forgotten = change_log(&log, |log, at| drop(log.writes.remove(at)));
    assert!(found(forgotten).contains("which the writer never sent"));
    let alarmed = change_log(&log, |log, _| log.alarms = "memberID:1 alarm:NOSPACE\n".to_owned());
    assert!(found(alarmed).contains("the alarms were"));
}

#[test]
fn a_lost_quorum_is_detected_under_load() {
    let cluster =
        TestCluster::start("3.6", SandboxOptions { tls: false, auth: true, ..SandboxOptions::default() }).unwrap();
    let (sampler, writer) = (AvailabilitySampler::start(&cluster), LoadWriter::start(&cluster, RATE));
    let followers = cluster.list_followers();
    cluster.kill(&[&followers[0], &followers[1]]);
    wait_until("there is no quorum", || {
        let quorum = cluster.call("quorum", serde_json::json!({})).map_err(|error| format!("{error:?}"))?;
        if quorum["verdict"] == "no_quorum" { Ok(()) } else { Err(quorum.to_string()) }
    });
    for follower in &followers {
        cluster.call("sandbox restart", serde_json::json!({ "member": follower })).unwrap();
    }
    writer.wait_for_writes();
    let (log, samples) = (writer.stop(), sampler.stop());
    assert_eq!(samples.most_unavailable, 2, "{:?}", samples.outages);
    assert!(samples.longest_without_quorum > Duration::from_millis(300), "{:?}", samples.longest_without_quorum);
    check_writes(&cluster, &log).unwrap();
}

#[test]
fn defragmentations_are_detected() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| detect_defragmentations(setup.version));
}

fn detect_defragmentations(version: &str) {
    let Some(cluster) = TestCluster::start_three(version) else { return };
    let value = "x".repeat(1 << 20);
    for number in 0..40 {
        cluster.run_etcdctl_with_input(&["put", &format!("big/{number}")], &value).unwrap();
    }
    let (sampler, writer) = (AvailabilitySampler::start(&cluster), LoadWriter::start(&cluster, RATE));
    // All members defragment at the same time, which `defrag` never does.
    std::thread::scope(|scope| {
        for name in ["infra1", "infra2", "infra3"] {
            let cluster = &cluster;
            scope.spawn(move || {
                for _ in 0..3 {
                    run_command(
                        cluster
                            .etcdctl_for_profile(&cluster.profile_of_members(&[name]))
                            .args(["--command-timeout=60s", "defrag"]),
                        "",
                    )
                    .unwrap();
                }
            });
        }
    });
    writer.wait_for_writes();
    let (log, samples) = (writer.stop(), sampler.stop());
    assert!((2..=3).contains(&samples.most_defragmenting), "{:?}", samples.defragmentations);
    check_writes(&cluster, &log).unwrap();
}
