//! States of healthy clusters that resemble a fault.

use super::*;

#[rstest]
#[case::one_long_pause_of_a_member(|f: &mut ClusterFacts| {
    let name = |part: &str| format!("etcd_network_peer_round_trip_time_seconds_{part}");
    let count = name("count{To=\"3\"}");
    let sum = name("sum{To=\"3\"}");
    let fast = name("bucket{To=\"3\",le=\"0.0008\"}");
    let slow = name("bucket{To=\"3\",le=\"+Inf\"}");
    let paused = [(sum.as_str(), 20.0), (&count, 100.0), (&fast, 90.0), (&slow, 100.0)];
    set_metrics(f, &paused, &paused);
})]
#[case::stale_metric_of_the_link_to_the_leader(|f: &mut ClusterFacts| {
    let stale = [("etcd_network_active_peers{Local=\"2\",Remote=\"1\"}", 0.0)];
    set_metrics(f, &stale, &stale);
})]
#[case::terms_without_a_leader(|f: &mut ClusterFacts| {
    f.terms = vec![(now().0 - HOUR / 3, 2)];
    change_status(f, 1, |s| s.raft_term = 90);
})]
#[case::few_pages_in_swap(|f: &mut ClusterFacts| {
    f.members[1].machine = Some(Ok(MachineFacts { in_swap: Some(1 << 20), ..MachineFacts::default() }));
})]
#[case::disk_for_the_wal_alone(|f: &mut ClusterFacts| {
    change_status(f, 2, |s| (s.db_size, s.db_in_use) = (GIB, GIB));
    let disk = |mount: &str, gigabytes: i64| DiskFacts {
        mount: mount.to_owned(),
        size: gigabytes * GIB,
        available: gigabytes * GIB / 2,
    };
    let disks = vec![disk("/var/lib/etcd", 100), disk("/wal", 1)];
    f.members[1].machine = Some(Ok(MachineFacts { disks, ..MachineFacts::default() }));
})]
#[case::data_loaded_long_ago(|f: &mut ClusterFacts| {
    change_status(f, 2, |s| s.db_in_use = GIB);
    add_earlier_run(f, 50, GIB / 10);
    add_earlier_run(f, 24, GIB);
})]
fn harmless_state_is_not_reported(#[case] state: Fault) {
    let mut facts = healthy();
    state(&mut facts);
    assert_eq!(codes(&facts), []);
}

/// Many entries with few flushes do not mean that fsync is off. They leave the speed of the disk unknown.
#[rstest]
#[case::many_entries_in_one_flush(1001.0, None)]
#[case::member_catches_up(1000.0, Some(500))]
fn few_flushes_are_harmless(#[case] flushes: f64, #[case] applied_index: Option<i64>) {
    let mut facts = healthy();
    let later = [count_writes(flushes, flushes, flushes), vec![("etcd_server_proposals_applied_total", 9000.0)]];
    set_metrics(&mut facts, &count_writes(1000.0, 1000.0, 1000.0), &later.concat());
    if let (Some(Ok(status)), Some(index)) = (&mut facts.view.members[1].status, applied_index) {
        status.raft_applied_index = index;
    }
    assert_eq!(codes(&facts), [(Info, FindingCode::NOT_CHECKED)]);
}

/// Over weeks, growth that began yesterday would seem slow.
#[test]
fn growth_is_measured_over_the_last_day() {
    let mut facts = healthy();
    change_status(&mut facts, 2, |status| status.db_in_use = GIB);
    add_earlier_run(&mut facts, 24 * 60, GIB / 2);
    add_earlier_run(&mut facts, 24, GIB / 2);
    assert_eq!(codes(&facts), [(Warning, FindingCode::DB_FULL_SOON)]);
}

/// The second sample has a short time limit, which a busy member may miss.
#[test]
fn slow_response_does_not_hide_the_missing_tolerance() {
    let mut facts = healthy();
    let down = TestMemberState::Down;
    let cut = TestMemberState::Cut;
    set_voters(
        &mut facts,
        vec![
            build_member(1, TestMemberState::Healthy, false, Some(1), 0),
            build_member(2, TestMemberState::Healthy, false, Some(1), 0),
            build_member(3, down, false, Some(1), 0),
        ],
    );
    facts.later.as_mut().unwrap().members[1] = build_member(2, cut, false, Some(1), 0);
    assert!(codes(&facts).contains(&(Warning, FindingCode::NO_TOLERANCE)));
}

/// A state that only one of the samples shows is not reported.
#[test]
fn transient_states_are_not_reported() {
    let mut restarting = healthy();
    restarting.view.members[1] = MemberView {
        member: restarting.view.members[1].member.clone(),
        ..build_member(2, TestMemberState::Down, false, Some(1), 0)
    };
    assert_eq!(codes(&restarting), []);
    let mut writing = healthy();
    if let Some(Ok(status)) = &mut writing.view.members[1].status {
        status.revision = Revision(999);
    }
    assert_eq!(codes(&writing), []);
}

/// A leader with a slow disk transfers the leadership only to a member with a faster one.
#[rstest]
#[case(&[1], true)]
#[case(&[1, 2, 3], false)]
fn leadership_moves_only_to_a_faster_disk(#[case] slow: &[u64], #[case] moves: bool) {
    let mut facts = healthy();
    for id in slow {
        let later = metrics(*id, &[("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"}", 1030.0)]);
        let known = facts.members.iter_mut().find(|known| known.id == MemberId(*id)).unwrap();
        known.metrics = [Ok(metrics(*id, &[])), Ok(later)];
    }
    let of_leader = |finding: &&super::super::finding::ClusterFinding| finding.member.as_deref() == Some("infra1");
    let found = run_checks(&facts);
    assert_eq!(found.iter().find(of_leader).unwrap().remedy.contains("`leader move"), moves, "{found:#?}");
}

#[rstest]
#[case([true, false], Info)]
#[case([false, true], Info)]
#[case([true, true], Warning)]
fn blocked_repair_is_a_warning_only_if_a_member_stays_down(#[case] outages: [bool; 2], #[case] severity: Severity) {
    use etcdsh_host::statefulset::{RepairObstacle, RepairReadiness};

    let mut facts = healthy();
    let obstacle = RepairObstacle { message: "the quota is full".to_owned(), remedy: "raise it".to_owned() };
    facts.readiness = Some(RepairReadiness { obstacles: vec![obstacle], unchecked: None });
    for (view, is_down) in [&mut facts.view, facts.later.as_mut().unwrap()].into_iter().zip(outages) {
        if is_down {
            view.members[1] = build_member(2, TestMemberState::Down, false, Some(1), 0);
        }
    }

    assert!(codes(&facts).contains(&(severity, FindingCode::REPAIR_BLOCKED)));
}
