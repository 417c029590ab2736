//! Every check on facts about a healthy cluster of three, with one fault each.

mod causes;
mod evidence;
mod harmless;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::severity::Severity::{self, Error, Info, Warning};
use etcdsh_base::units::UtcTimestamp;
use etcdsh_client::rpc::{Alarm, AlarmKind, PresentedCertificates, StatusResponse};
use etcdsh_host::{DiskFacts, ExitTimes, MachineFacts, ProcessEnding, ProcessExit, SupervisorReport};
use rstest::rstest;

use super::FindingCode;
use super::checks::run_checks;
use super::facts::{BackupFacts, BackupStatus, ClusterFacts, MemberFacts, PeerPort};
use super::samples::{DoctorSample, SampledMember};
use crate::fixtures::facts::*;
use crate::fixtures::{TestMemberState, build_member, build_view, build_voters};
use crate::view::{ClusterView, MemberView};

fn find_status(facts: &mut ClusterFacts) -> &mut BackupStatus {
    let BackupFacts::Listed { status, .. } = &mut facts.backups else { panic!("no backups") };
    status
}

/// Adds spans of the recovery window by the ages of their ends.
fn set_spans(facts: &mut ClusterFacts, ages: &[(i64, i64)]) {
    let spans = ages.iter().map(|(from, to)| (UtcTimestamp(now().0 - from), UtcTimestamp(now().0 - to))).collect();
    let BackupFacts::Listed { restorable, .. } = &mut facts.backups else { panic!("no backups") };
    *restorable = Some(super::facts::RecoveryWindow { spans, was_stopped: false, listed: now() });
}

fn codes(facts: &ClusterFacts) -> Vec<(Severity, FindingCode)> {
    let mut codes: Vec<_> = run_checks(facts).into_iter().map(|finding| (finding.severity, finding.code)).collect();
    codes.sort_by_key(|(severity, code)| (Reverse(*severity), *code));
    codes.dedup();
    codes
}

#[test]
fn healthy_cluster_has_no_finding() {
    assert_eq!(codes(&healthy()), []);
}

fn change_status(facts: &mut ClusterFacts, id: u64, change: impl Fn(&mut StatusResponse)) {
    change_member(facts, id, |member| {
        if let Some(Ok(status)) = &mut member.status {
            change(status);
        }
    });
}

fn set_metrics(facts: &mut ClusterFacts, first: &[(&str, f64)], later: &[(&str, f64)]) {
    facts.members[1].metrics = sample_twice(2, first, later);
}

fn set_voters(facts: &mut ClusterFacts, members: Vec<MemberView>) {
    facts.members = members.iter().map(|member| MemberFacts::unknown(member.member.id, "")).collect();
    let view = ClusterView { confirmed: facts.view.confirmed, ..build_view(members) };
    (facts.view, facts.later) = (view.clone(), Some(view));
}

fn raise_alarm(facts: &mut ClusterFacts, id: u64, kind: AlarmKind) {
    for view in [Some(&mut facts.view), facts.later.as_mut()].into_iter().flatten() {
        view.alarms = vec![Alarm { member_id: MemberId(id), kind }];
    }
}

fn add_earlier_run(facts: &mut ClusterFacts, hours: i64, db_in_use: i64) {
    let member =
        SampledMember { db_in_use, started: None, fsync: Vec::new(), commit: Vec::new(), round_trips: BTreeMap::new() };
    let members = [("2".to_owned(), member)].into();
    facts.earlier_runs.push(DoctorSample { form: 1, time: now().0 - hours * HOUR, revision: 1, term: 1, members });
}

#[rstest]
#[case::no_quorum(Error, FindingCode::NO_QUORUM, |f: &mut ClusterFacts| {
    f.view.confirmed = false;
    let down = |id| build_member(id, TestMemberState::Down, false, None, 0);
    set_voters(f, vec![down(1), down(2), build_member(3, TestMemberState::Cut, false, None, 0)]);
})]
#[case::member_unhealthy(Error, FindingCode::MEMBER_UNHEALTHY, |f: &mut ClusterFacts| {
    change_member(f, 2, |m| *m = build_member(2, TestMemberState::Down, false, Some(1), 0));
})]
#[case::no_tolerance(Warning, FindingCode::NO_TOLERANCE, |f: &mut ClusterFacts| set_voters(f, build_voters(2)))]
#[case::member_unstarted(Error, FindingCode::MEMBER_UNSTARTED, |f: &mut ClusterFacts| {
    change_member(f, 2, |m| *m = build_member(2, TestMemberState::Unstarted, false, Some(1), 0));
})]
#[case::learner_pending(Warning, FindingCode::LEARNER_PENDING, |f: &mut ClusterFacts| change_member(f, 2, |m| m.member.is_learner = true))]
#[case::member_lagging(Warning, FindingCode::MEMBER_LAGGING, |f: &mut ClusterFacts| change_status(f, 2, |s| s.raft_applied_index = 500))]
#[case::even_voters(Info, FindingCode::EVEN_VOTERS, |f: &mut ClusterFacts| set_voters(f, build_voters(4)))]
#[case::voters_on_one_host(Warning, FindingCode::VOTERS_ON_ONE_HOST, |f: &mut ClusterFacts| {
    change_member(f, 2, |m| m.member.peer_urls = vec!["https://10.0.0.1:3380".to_owned()]);
})]
#[case::url_only_local(Warning, FindingCode::URL_ONLY_LOCAL, |f: &mut ClusterFacts| {
    change_member(f, 2, |m| m.member.peer_urls = vec!["https://localhost:2380".to_owned()]);
})]
#[case::client_url_shared(Warning, FindingCode::CLIENT_URL_SHARED, |f: &mut ClusterFacts| {
    for id in [1, 2] {
        change_member(f, id, |m| m.member.client_urls = vec!["https://10.0.0.1:2379".to_owned()]);
    }
})]
#[case::member_lists_differ(Error, FindingCode::MEMBER_LISTS_DIFFER, |f: &mut ClusterFacts| {
    f.members[1].lists = [1, 2].map(|_| Some(vec![MemberId(1), MemberId(2)]));
})]
#[case::data_differs(Error, FindingCode::DATA_DIFFERS, |f: &mut ClusterFacts| change_status(f, 2, |s| s.revision = Revision(999)))]
#[case::corruption_checks_off(Info, FindingCode::CORRUPTION_CHECKS_OFF, |f: &mut ClusterFacts| {
    let off = [("etcd_server_feature_enabled{name=\"CompactHashCheck\",stage=\"BETA\"}", 0.0)];
    set_metrics(f, &off, &off);
})]
#[case::server_cert_expiring(Error, FindingCode::SERVER_CERT_EXPIRING, |f: &mut ClusterFacts| {
    f.members[1].client_port = Some(Ok(presented("10.0.0.2", 5)));
})]
#[case::server_cert_expires_later(Warning, FindingCode::SERVER_CERT_EXPIRING, |f: &mut ClusterFacts| {
    f.members[1].client_port = Some(Ok(presented("10.0.0.2", 20)));
})]
#[case::peer_cert_expired(Error, FindingCode::PEER_CERT_EXPIRING, |f: &mut ClusterFacts| {
    f.members[1].peer_port = Some(PeerPort::Tls(presented("10.0.0.2", -1)));
})]
#[case::client_cert_expiring(Error, FindingCode::CLIENT_CERT_EXPIRING, |f: &mut ClusterFacts| f.own_certificates = presented("me", 3).chain)]
#[case::peer_cert_name(Error, FindingCode::CERT_NAME_MISMATCH, |f: &mut ClusterFacts| f.members[1].peer_port = Some(PeerPort::Tls(presented("a.b", 400))))]
#[case::client_cert_name(Warning, FindingCode::CERT_NAME_MISMATCH, |f: &mut ClusterFacts| {
    f.members[1].client_port = Some(Ok(presented("a.b", 400)));
})]
#[case::authority_expiring(Error, FindingCode::AUTHORITY_EXPIRING, |f: &mut ClusterFacts| {
    // A self-signed certificate is its own CA.
    f.authorities = presented("ca", 20).chain;
})]
#[case::alarm_raised(Error, FindingCode::ALARM_RAISED, |f: &mut ClusterFacts| raise_alarm(f, 2, AlarmKind::NoSpace))]
#[case::orphan_alarm(Error, FindingCode::ORPHAN_ALARM, |f: &mut ClusterFacts| raise_alarm(f, 0xd, AlarmKind::NoSpace))]
#[case::db_near_quota(Error, FindingCode::DB_NEAR_QUOTA, |f: &mut ClusterFacts| change_status(f, 2, |s| s.db_size = 2 * GIB / 100 * 86))]
#[case::db_at_three_quarters(Warning, FindingCode::DB_NEAR_QUOTA, |f: &mut ClusterFacts| {
    change_status(f, 2, |s| s.db_size = 2 * GIB / 100 * 76);
})]
#[case::db_full_soon(Warning, FindingCode::DB_FULL_SOON, |f: &mut ClusterFacts| {
    change_status(f, 2, |s| s.db_in_use = GIB);
    add_earlier_run(f, 26, GIB - 210 * (1 << 20));
})]
#[case::db_fragmented(Info, FindingCode::DB_FRAGMENTED, |f: &mut ClusterFacts| {
    change_status(f, 2, |s| (s.db_size, s.db_in_use) = (200 << 20, 100 << 20));
})]
#[case::history_not_compacted(Warning, FindingCode::HISTORY_NOT_COMPACTED, |f: &mut ClusterFacts| {
    let never = [("etcd_debugging_mvcc_compact_revision", -1.0), ("etcd_debugging_mvcc_current_revision", 3e5)];
    f.members[0].metrics = [Ok(metrics(1, &never)), Ok(metrics(1, &never))];
})]
#[case::disk_slow(Error, FindingCode::DISK_SLOW, |f: &mut ClusterFacts| {
    set_metrics(f, &[], &[("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"}", 1030.0)]);
})]
#[case::disk_was_slow(Warning, FindingCode::DISK_SLOW, |f: &mut ClusterFacts| {
    let total = [("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"}", 1100.0)];
    set_metrics(f, &total, &total);
})]
#[case::heartbeats_late(Warning, FindingCode::HEARTBEATS_LATE, |f: &mut ClusterFacts| {
    set_metrics(f, &[], &[("etcd_server_heartbeat_send_failures_total", 27.0)]);
})]
#[case::applies_slow(Info, FindingCode::APPLIES_SLOW, |f: &mut ClusterFacts| set_metrics(f, &[], &[("etcd_server_slow_apply_total", 9.0)]))]
#[case::entries_waiting(Error, FindingCode::APPLIES_SLOW, |f: &mut ClusterFacts| {
    change_status(f, 2, |s| (s.raft_index, s.raft_applied_index) = (9000, 1000));
})]
#[case::proposals_failing(Warning, FindingCode::PROPOSALS_FAILING, |f: &mut ClusterFacts| {
    set_metrics(f, &[], &[("etcd_server_proposals_failed_total", 1.0)]);
})]
#[case::requests_failing(Error, FindingCode::REQUESTS_FAILING, |f: &mut ClusterFacts| {
    let handled = |code: &str| format!("grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"Put\",grpc_type=\"unary\"}}");
    let good = handled("OK");
    let bad = handled("ResourceExhausted");
    set_metrics(f, &[(&good, 100.0), (&bad, 0.0)], &[(&good, 290.0), (&bad, 10.0)]);
})]
#[case::clients_near_limit(Warning, FindingCode::CLIENTS_NEAR_LIMIT, |f: &mut ClusterFacts| {
    set_metrics(f, &[], &[("process_open_fds", 750.0)]);
})]
#[case::cpu_full(Warning, FindingCode::CPU_FULL, |f: &mut ClusterFacts| set_metrics(f, &[], &[("process_cpu_seconds_total", 1007.0)]))]
#[case::memory_short(Warning, FindingCode::MEMORY_SHORT, |f: &mut ClusterFacts| {
    f.members[1].machine = Some(Ok(MachineFacts { in_swap: Some(100 << 20), ..MachineFacts::default() }));
})]
#[case::restart_loop(Error, FindingCode::RESTART_LOOP, |f: &mut ClusterFacts| {
    let times = ExitTimes { lifetime: f.window, elapsed: f.window };
    let last_exit = Some(ProcessExit::new(ProcessEnding::OutOfMemory, Some(times), &[]));
    f.members[1].supervisor = Some(Ok(SupervisorReport { restarts: Some(5), last_exit, ..SupervisorReport::default() }));
})]
#[case::supervisor_down(Error, FindingCode::SUPERVISOR_DOWN, |f: &mut ClusterFacts| {
    f.members[1].supervisor = Some(Ok(SupervisorReport { is_running: Some(false), ..SupervisorReport::default() }));
})]
#[case::pod_not_ready(Warning, FindingCode::POD_NOT_READY, |f: &mut ClusterFacts| {
    let readiness = Some(etcdsh_host::PodReadiness::NotReady);
    f.members[1].supervisor = Some(Ok(SupervisorReport { readiness, ..SupervisorReport::default() }));
})]
#[case::no_start_at_boot(Warning, FindingCode::NO_START_AT_BOOT, |f: &mut ClusterFacts| {
    let unit = Some("etcd.service".to_owned());
    f.members[1].supervisor = Some(Ok(SupervisorReport { unit, starts_at_boot: Some(false), ..SupervisorReport::default() }));
})]
#[case::database_deleted(Error, FindingCode::DATABASE_DELETED, |f: &mut ClusterFacts| {
    f.members[1].machine = Some(Ok(MachineFacts { is_database_deleted: true, ..MachineFacts::default() }));
})]
#[case::disk_not_mounted(Warning, FindingCode::DISK_NOT_MOUNTED, |f: &mut ClusterFacts| {
    let unmounted = Some(etcdsh_host::UnmountedDisk::default());
    f.members[1].machine = Some(Ok(MachineFacts { unmounted, ..MachineFacts::default() }));
})]
#[case::disk_almost_full(Error, FindingCode::DISK_ALMOST_FULL, |f: &mut ClusterFacts| {
    let disks = vec![DiskFacts { mount: "/".to_owned(), size: 100 * GIB, available: 1 << 20 }];
    f.members[1].machine = Some(Ok(MachineFacts { disks, ..MachineFacts::default() }));
})]
#[case::peer_link_down(Warning, FindingCode::PEER_LINK_DOWN, |f: &mut ClusterFacts| {
    let lost = [("etcd_network_active_peers{Local=\"2\",Remote=\"3\"}", 0.0)];
    set_metrics(f, &lost, &lost);
})]
#[case::one_way_link(Error, FindingCode::PEER_LINK_DOWN, |f: &mut ClusterFacts| {
    f.one_way_followers = vec![f.members[1].id];
})]
#[case::peer_slow(Warning, FindingCode::PEER_SLOW, |f: &mut ClusterFacts| {
    let slow = [
        ("etcd_network_peer_round_trip_time_seconds_sum{To=\"3\"}", 20.0),
        ("etcd_network_peer_round_trip_time_seconds_count{To=\"3\"}", 100.0),
    ];
    set_metrics(f, &slow, &slow);
})]
#[case::leader_unstable(Warning, FindingCode::LEADER_UNSTABLE, |f: &mut ClusterFacts| {
    f.terms = vec![(now().0 - HOUR / 3, 2)];
    change_status(f, 1, |s| s.raft_term = 9);
    let changes = [("etcd_server_leader_changes_seen_total", 8.0)];
    set_metrics(f, &changes, &changes);
})]
#[case::clock_off(Warning, FindingCode::CLOCK_OFF, |f: &mut ClusterFacts| f.members[1].clock_offset = Some((75.0, 75.2)))]
#[case::versions_differ(Warning, FindingCode::VERSIONS_DIFFER, |f: &mut ClusterFacts| change_status(f, 2, |s| s.version = "3.7.3".to_owned()))]
#[case::version_faulty(Error, FindingCode::VERSION_FAULTY, |f: &mut ClusterFacts| {
    (1..=3).for_each(|id| change_status(f, id, |s| s.version = "3.5.2".to_owned()));
})]
#[case::version_unsupported(Warning, FindingCode::VERSION_UNSUPPORTED, |f: &mut ClusterFacts| {
    (1..=3).for_each(|id| change_status(f, id, |s| s.version = "3.4.45".to_owned()));
})]
#[case::upgrade_blocked(Info, FindingCode::UPGRADE_BLOCKED, |f: &mut ClusterFacts| {
    (1..=3).for_each(|id| change_status(f, id, |s| s.version = "3.5.19".to_owned()));
    f.upgrade_obstacles = crate::diagnosis::checks::upgrade::list_upgrade_obstacles(&f.view);
})]
#[case::downgrade_in_progress(Warning, FindingCode::DOWNGRADE_IN_PROGRESS, |f: &mut ClusterFacts| {
    change_status(f, 2, |s| s.downgrade_target = Some("3.5.0".to_owned()));
})]
#[case::settings_differ(Warning, FindingCode::SETTINGS_DIFFER, |f: &mut ClusterFacts| set_flag(f, "heartbeat-interval", "500"))]
#[case::setting_invalid(Error, FindingCode::SETTING_INVALID, |f: &mut ClusterFacts| {
    f.members[1].setting_problems = etcdsh_host::EtcdSettings::from_parts(&["--max-wals=x"], &[], None).list_problems(None);
})]
#[case::setting_ignored(Warning, FindingCode::SETTING_IGNORED, |f: &mut ClusterFacts| {
    let variables = [("ETCD_MAX_WAL".to_owned(), "3".to_owned())];
    f.members[1].setting_problems = etcdsh_host::EtcdSettings::from_parts(&[], &variables, None).list_problems(None);
})]
#[case::settings_unfit(Info, FindingCode::SETTINGS_UNFIT, |f: &mut ClusterFacts| set_flag(f, "max-request-bytes", "20971520"))]
#[case::timeout_in_seconds(Warning, FindingCode::SETTINGS_UNFIT, |f: &mut ClusterFacts| {
    set_flag(f, "election-timeout", "5");
    f.members[0].settings = f.members[1].settings.clone();
    f.members[2].settings = f.members[1].settings.clone();
})]
#[case::fsync_off(Error, FindingCode::FSYNC_OFF, |f: &mut ClusterFacts| set_flag(f, "unsafe-no-fsync", ""))]
#[case::fsync_seen_off(Error, FindingCode::FSYNC_OFF, |f: &mut ClusterFacts| {
    set_metrics(f, &count_writes(1000.0, 1000.0, 1000.0), &[("etcd_server_proposals_applied_total", 5500.0)]);
})]
#[case::force_new_cluster(Error, FindingCode::FORCE_NEW_CLUSTER, |f: &mut ClusterFacts| set_flag(f, "force-new-cluster", "true"))]
#[case::client_port_open(Warning, FindingCode::CLIENT_PORT_OPEN, |f: &mut ClusterFacts| {
    f.is_auth_enabled = Some(false);
    f.members[1].client_port = Some(Ok(PresentedCertificates { asks_for_certificate: false, ..presented("10.0.0.2", 400) }));
})]
#[case::traffic_unencrypted(Warning, FindingCode::TRAFFIC_UNENCRYPTED, |f: &mut ClusterFacts| {
    change_member(f, 2, |m| m.member.client_urls = vec!["http://10.0.0.2:2379".to_owned()]);
})]
#[case::backup_old(Error, FindingCode::BACKUP_OLD, |f: &mut ClusterFacts| {
    f.backups = list_backups(&[(3 * DAY, 5)]);
})]
#[case::last_backup_failed(Warning, FindingCode::LAST_BACKUP_FAILED, |f: &mut ClusterFacts| find_status(f).last_failure = Some(now()))]
#[case::backup_corrupt(Warning, FindingCode::BACKUP_CORRUPT, |f: &mut ClusterFacts| find_status(f).damage.push("x".to_owned()))]
#[case::backup_lacks_revisions(Warning, FindingCode::BACKUP_LACKS_REVISIONS, |f: &mut ClusterFacts| find_status(f).gaps = Some("x".to_owned()))]
#[case::backup_copy_missing(Warning, FindingCode::BACKUP_COPY_MISSING, |f: &mut ClusterFacts| {
    find_status(f).missing_copies.push(("/c".to_owned(), "x".to_owned()));
})]
#[case::backup_unencrypted(Warning, FindingCode::BACKUP_UNENCRYPTED, |f: &mut ClusterFacts| find_status(f).unencrypted.push("x".to_owned()))]
#[case::short_gap(Info, FindingCode::CHANGES_GAP, |f: &mut ClusterFacts| set_spans(f, &[(DAY / 2, DAY / 4), (DAY / 4 - 1, 0)]))]
#[case::follower_stopped(Warning, FindingCode::FOLLOWER_STOPPED, |f: &mut ClusterFacts| set_spans(f, &[(DAY, DAY / 24)]))]
#[case::follower_in_future(Warning, FindingCode::FOLLOWER_STOPPED, |f: &mut ClusterFacts| set_spans(f, &[(DAY, -DAY)]))]
#[case::new_gap(Warning, FindingCode::CHANGES_GAP, |f: &mut ClusterFacts| set_spans(f, &[(2 * DAY, DAY), (DAY / 2, 0)]))]
#[case::old_gap(Info, FindingCode::CHANGES_GAP, |f: &mut ClusterFacts| set_spans(f, &[(4 * DAY, 3 * DAY), (2 * DAY, 0)]))]
#[case::no_backup(Error, FindingCode::BACKUP_OLD, |f: &mut ClusterFacts| {
    f.backups = list_backups(&[]);
})]
#[case::values_large(Info, FindingCode::VALUES_LARGE, |f: &mut ClusterFacts| {
    let sizes = [("etcd_mvcc_put_total", 200.0), ("etcd_debugging_mvcc_total_put_size_in_bytes", 4e7)];
    set_metrics(f, &sizes, &sizes);
})]
#[case::many_watchers(Info, FindingCode::MANY_WATCHERS_OR_LEASES, |f: &mut ClusterFacts| {
    let many = [("etcd_debugging_mvcc_watcher_total", 20_000.0)];
    set_metrics(f, &many, &many);
})]
#[case::store_was_reset(Error, FindingCode::REVISION_LOST, |f: &mut ClusterFacts| f.backups = list_backups(&[(HOUR, 1001)]))]
#[case::loss_overtaken(Error, FindingCode::REVISION_LOST, |f: &mut ClusterFacts| f.backups = list_backups(&[(HOUR, 1), (DAY, 6)]))]
#[case::host_unreadable(Warning, FindingCode::HOST_UNREADABLE, |f: &mut ClusterFacts| f.members[1].machine = Some(Err(String::new())))]
#[case::upgrade_unfinished(Info, FindingCode::UPGRADE_UNFINISHED, |f: &mut ClusterFacts| {
    change_status(f, 2, |s| s.storage_version = Some("3.5.0".to_owned()));
})]
#[case::only_member_advertises_any_address(Warning, FindingCode::URL_ONLY_LOCAL, |f: &mut ClusterFacts| {
    set_voters(f, build_voters(1));
    change_member(f, 1, |m| m.member.client_urls = vec!["http://0.0.0.0:2379".to_owned()]);
})]
#[case::not_checked(Info, FindingCode::NOT_CHECKED, |f: &mut ClusterFacts| f.backups = BackupFacts::NoLocation)]
fn fault_is_found(#[case] severity: Severity, #[case] code: FindingCode, #[case] fault: Fault) {
    let mut facts = healthy();
    fault(&mut facts);
    let found = codes(&facts);
    assert!(found.contains(&(severity, code)), "{found:?}");
}

/// The disk has 1,000 fast writes behind it, which say nothing about its speed now.
#[rstest]
#[case::ten_of_300_ms(1000.0, 1010.0, 1010.0, Warning, FindingCode::DISK_SLOW)]
#[case::four_of_a_second(1000.0, 1000.0, 1004.0, Error, FindingCode::DISK_SLOW)]
#[case::one_of_seconds(1000.0, 1000.0, 1001.0, Warning, FindingCode::DISK_SLOW)]
#[case::two_of_300_ms(1000.0, 1002.0, 1002.0, Info, FindingCode::NOT_CHECKED)]
#[case::one_hiccup(1009.0, 1009.0, 1010.0, Info, FindingCode::NOT_CHECKED)]
#[case::none(1000.0, 1000.0, 1000.0, Info, FindingCode::NOT_CHECKED)]
fn few_writes_show_a_slow_disk_or_nothing(
    #[case] fast: f64,
    #[case] up_to_512: f64,
    #[case] all: f64,
    #[case] severity: Severity,
    #[case] code: FindingCode,
) {
    let mut facts = healthy();
    set_metrics(&mut facts, &count_writes(1000.0, 1000.0, 1000.0), &count_writes(fast, up_to_512, all));
    assert_eq!(codes(&facts), [(severity, code)]);
}

#[test]
fn logged_error_replaces_the_guesses_about_a_link() {
    let mut facts = healthy();
    let logged =
        super::facts::forwarding::PeerError { description: "no such host".to_owned(), remedy: "fix it".to_owned() };
    facts.one_way_followers = vec![facts.members[1].id];
    facts.members[1].peer_error = Some(logged);

    let link = run_checks(&facts).into_iter().find(|finding| finding.code == FindingCode::PEER_LINK_DOWN).unwrap();
    assert!(link.message.ends_with("no such host") && link.remedy.ends_with("fix it"), "{link:?}");
}

#[test]
fn host_without_its_container_has_the_remedy_of_the_driver() {
    let mut facts = healthy();
    facts.members[1].machine = Some(Err("the container does not exist".to_owned()));
    facts.members[1].missing_etcd_remedy = Some("create it".to_owned());

    let found = run_checks(&facts).into_iter().find(|finding| finding.code == FindingCode::HOST_UNREADABLE).unwrap();
    assert_eq!(found.remedy, "create it");
}

/// An expired certificate is named as the cause of a lost link.
#[test]
fn cause_of_a_lost_link_is_named() {
    let mut facts = healthy();
    facts.members[2].peer_port = Some(PeerPort::Tls(presented("10.0.0.3", -1)));
    let lost = [("etcd_network_active_peers{Local=\"2\",Remote=\"3\"}", 0.0)];
    set_metrics(&mut facts, &lost, &lost);
    let link = run_checks(&facts).into_iter().find(|finding| finding.code == FindingCode::PEER_LINK_DOWN).unwrap();
    assert!(link.message.contains("infra3") && link.message.contains("certificate"), "{}", link.message);
}

/// A restore discards later writes, so one member's backup is not enough to advise it.
#[rstest]
#[case::cluster_is_behind(&[(HOUR, 1001)], true)]
#[case::only_a_backup_is_behind(&[(HOUR, 23), (DAY, 24)], false)]
fn only_the_revision_of_the_cluster_proves_a_loss(#[case] backups: &[(i64, i64)], #[case] is_proven: bool) {
    let facts = ClusterFacts { backups: list_backups(backups), ..healthy() };
    let lost = run_checks(&facts).into_iter().find(|finding| finding.code == FindingCode::REVISION_LOST).unwrap();
    assert_eq!(lost.message.starts_with("the cluster has lost data"), is_proven, "{}", lost.message);
    assert_eq!(lost.remedy.starts_with("first compare the members"), !is_proven, "{}", lost.remedy);
}

/// Tries all orders of two complete backups and one with a gap, below and above the cluster's revision.
#[test]
fn no_remedy_names_a_backup_that_lacks_revisions() {
    let mut reported = 0;
    let mut facts = healthy();
    for case in 0..6 * 6 * 6 * 3 * 4 {
        let revisions = [case % 6, case / 6 % 6, case / 36 % 6].map(|at| [1, 2, 3, 1001, 1002, 1003][at]);
        let gap = case / 216 % 3;
        let earlier = case / 648;
        facts.backups = list_backups(&[(HOUR, revisions[0]), (2 * HOUR, revisions[1]), (3 * HOUR, revisions[2])]);
        let BackupFacts::Listed { valid, status, .. } = &mut facts.backups else { unreachable!() };
        (valid[gap].path, valid[gap].lacks_revisions) = ("/b/gap.db".to_owned(), true);
        status.fullest = valid.iter().max_by_key(|backup| backup.revision).cloned();
        status.abandoned.extend(valid.get(earlier).cloned());
        status.complete = valid.iter().filter(|backup| !backup.lacks_revisions).cloned().collect();
        let complete = status.complete.clone();
        for lost in run_checks(&facts).iter().filter(|finding| finding.code == FindingCode::REVISION_LOST) {
            assert!(!lost.remedy.contains("gap.db"), "{lost:?}");
            if lost.message.contains("gap.db") {
                assert!(complete.iter().all(|backup| lost.remedy.contains(&backup.path)), "{lost:?}");
                reported += 1;
            }
        }
    }
    assert!(reported > 0);
}

/// The reference page explains every code.
#[test]
fn every_code_is_documented() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/doctor.md")).unwrap();
    let missing: Vec<_> =
        FindingCode::list_all().filter(|code| !page.contains(&format!("| `{}` |", code.word()))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn samples_of_10ea7a7_are_read() {
    let mut dirs = etcdsh_base::caller_dirs::CallerDirs::from_env("/".into(), |_| None);
    dirs.state = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/stored/10ea7a7/state").into();
    let now = super::samples::ClusterCounters { time: i64::MAX, revision: 3, term: 2 };
    let earlier_runs = super::samples::read_doctor_samples(&dirs, "a8851d0ee819d26f".parse().unwrap(), now);
    let member = &earlier_runs[0].members["299c956c570afa7"];
    assert_eq!((earlier_runs[0].members.len(), member.db_in_use, member.fsync[0]), (3, 16384, (0.001, 6.0)));
}

/// The first three are the releases of kubeadm 1.34, Debian 13 and RKE2.
#[rstest]
#[case("3.6.5", false, Info)]
#[case("3.5.16", false, Info)]
#[case("3.6.14", true, Info)]
#[case("3.6.5", true, Warning)]
#[case("3.5.13", false, Error)]
fn rare_bugs_warn_only_if_they_bypass_permissions(
    #[case] version: &str,
    #[case] has_auth: bool,
    #[case] severity: Severity,
) {
    let mut facts = ClusterFacts::from_view(&build_view(build_voters(3)));
    facts.is_auth_enabled = Some(has_auth);
    facts.view.statuses_mut().for_each(|status| version.clone_into(&mut status.version));
    assert!(codes(&facts).contains(&(severity, FindingCode::VERSION_FAULTY)), "{:?}", codes(&facts));
}
