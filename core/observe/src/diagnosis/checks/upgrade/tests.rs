//! All rules, each with a cluster that triggers it.

use etcdsh_base::id::MemberId;
use etcdsh_client::rpc::{Alarm, AlarmKind, StatusResponse};
use etcdsh_host::StartSetting;
use etcdsh_host::releases::SettingOrigin;
use rstest::rstest;

use super::*;
use crate::diagnosis::facts::inspection::MemberInspection;
use crate::fixtures::{TestMemberState, build_member, build_view, build_voters};

/// Returns a cluster of healthy members with these versions.
fn build_cluster(versions: &[&str]) -> ClusterView {
    let mut members = build_voters(versions.len() as u64);
    for (member, version) in members.iter_mut().zip(versions) {
        edit_status(member, |status| {
            (*version).clone_into(&mut status.version);
            let version = Version::parse(version).unwrap();
            status.storage_version = (version >= etcdsh_host::releases::FIRST_WITH_STORAGE_VERSION)
                .then(|| version.first_of_minor().to_string());
        });
    }
    build_view(members)
}

fn edit_status(member: &mut MemberView, change: impl FnOnce(&mut StatusResponse)) {
    if let Some(Ok(status)) = &mut member.status {
        change(status);
    }
}

fn parse_target(version: &str) -> VersionSpec {
    VersionSpec::parse(version).unwrap()
}

/// Returns the facts for members without a configured host.
fn build_uninspected(view: &ClusterView, to: Version) -> ClusterInspection {
    let why = || "no `hosts`".to_owned();
    let left = view.members.iter().filter(|m| m.etcd_version().is_some_and(|version| version.first_of_minor() != to));
    let has_leftovers =
        [etcdsh_host::releases::FIRST_WITHOUT_V2_API, etcdsh_host::releases::FIRST_WITHOUT_V2_ENTRIES].contains(&to);
    let member = |m: &MemberView| MemberInspection {
        id: m.member.id,
        settings: Err(why()),
        flags: Vec::new(),
        leftovers: has_leftovers.then(|| Err(why())),
    };
    ClusterInspection {
        auth: (to == etcdsh_host::releases::CHANGED_AUTH_ENTRIES).then_some(Ok(false)),
        members: left.map(member).collect(),
    }
}

/// Returns the codes of the findings with their members. Errors are marked with an exclamation mark.
fn list_findings(view: &ClusterView, target: &str, inspection: &ClusterInspection) -> Vec<String> {
    let report = check_upgrade(&ClusterFacts::from_view(view), parse_target(target), inspection);
    let marked = |finding: &VersionFindingRow| {
        let mark = if finding.severity == Severity::Error { "!" } else { "" };
        let member = finding.member.as_ref().map_or_else(String::new, |member| format!(" {member}"));
        format!("{mark}{}{member}", finding.code)
    };
    let codes: Vec<_> = report.findings.iter().map(marked).collect();
    assert_eq!(report.ok, report.from.is_some() && codes.iter().all(|code| !code.starts_with('!')));
    codes
}

/// Returns each code once, without members.
fn list_codes(versions: &[&str], target: &str) -> Vec<String> {
    let view = build_cluster(versions);
    let mut codes = list_findings(&view, target, &build_uninspected(&view, parse_target(target).cluster_version()));
    codes.iter_mut().for_each(|code| code.truncate(code.find(' ').unwrap_or(code.len())));
    codes.dedup();
    codes
}

#[rstest]
#[case(&["3.4.23"; 3], "3.5", &["defrag_snapshot_corruption", "update_promotes_learner", "unguarded_maintenance", "revision_decrease", "old_leader_revokes_leases", "watch_misses_events", "lost_lease_renewed", "watch_shows_later_keys", "received_snapshot_lost", "nested_put_unchecked", "auth_status_panic", "flags_removed", "way_back"])]
#[case(&["3.4.23"; 3], "3.5.2", &["!data_inconsistency", "!defrag_crash_inconsistency", "!revision_decrease", "defrag_snapshot_corruption", "update_promotes_learner", "unguarded_maintenance", "revision_decrease", "permissions_differ", "old_leader_revokes_leases", "watch_misses_events", "lost_lease_renewed", "watch_shows_later_keys", "received_snapshot_lost", "partial_transaction", "stale_read", "nested_put_unchecked", "auth_status_panic", "flags_removed", "way_back", "unfinished_handshakes", "revocation_list_ignored"])]
#[case(&["3.4.23"; 3], "3.6", &["!skips_minor", "defrag_snapshot_corruption", "update_promotes_learner", "unguarded_maintenance", "revision_decrease", "old_leader_revokes_leases", "watch_misses_events", "lost_lease_renewed", "watch_shows_later_keys", "received_snapshot_lost", "nested_put_unchecked"])]
#[case(&["3.5.35"; 3], "3.6", &["check_v2store", "flags_removed", "way_back"])]
#[case(&["3.5.35"; 3], "3.6.16", &["check_v2store", "flags_removed", "way_back"])]
#[case(&["3.5.35"; 3], "3.6.4", &["check_v2store", "defrag_snapshot_corruption", "update_promotes_learner", "unguarded_maintenance", "lost_lease_renewed", "watch_shows_later_keys", "received_snapshot_lost", "stale_read", "nested_put_unchecked", "flags_removed", "way_back", "unfinished_handshakes", "revocation_list_ignored"])]
#[case(&["3.5.35"; 3], "3.6.3", &["!learner_promotion_panic", "check_v2store", "defrag_snapshot_corruption", "update_promotes_learner", "unguarded_maintenance", "lost_lease_renewed", "watch_shows_later_keys", "received_snapshot_lost", "stale_read", "nested_put_unchecked", "flags_removed", "way_back", "unfinished_handshakes", "revocation_list_ignored"])]
#[case(&["3.5.32"; 3], "3.6", &["check_v2store", "watch_shows_later_keys", "received_snapshot_lost", "flags_removed", "way_back"])]
#[case(&["3.5.35", "3.5.31", "3.5.35"], "3.6", &["!patch_too_old", "check_v2store", "watch_shows_later_keys", "received_snapshot_lost", "flags_removed", "way_back"])]
#[case(&["3.5.35"; 3], "3.7", &["!skips_minor"])]
#[case(&["3.6.16"; 3], "3.7", &["old_entries_in_wal", "flags_removed", "way_back"])]
#[case(&["3.6.10", "3.6.16", "3.6.16"], "3.7", &["!patch_too_old", "old_entries_in_wal", "update_promotes_learner", "watch_shows_later_keys", "received_snapshot_lost", "nested_put_unchecked", "flags_removed", "way_back"])]
#[case(&["3.6.16"; 3], "3.6", &["already_there"])]
#[case(&["3.6.16"; 3], "3.6.16", &["already_there"])]
#[case(&["3.6.14", "3.6.16", "3.6.14"], "3.6.16", &["received_snapshot_lost", "under_way"])]
#[case(&["3.6.14"; 3], "3.6.16", &["received_snapshot_lost"])]
#[case(&["3.6.16"; 3], "3.6.14", &["older_release", "received_snapshot_lost"])]
#[case(&["3.6.16"; 3], "3.5", &["!older_version"])]
#[case(&["3.5.35", "3.6.16", "3.5.35"], "3.6", &["check_v2store", "under_way", "flags_removed", "way_back"])]
#[case(&["3.5.35", "3.6.16", "3.5.35"], "3.7", &["!skips_minor"])]
#[case(&["3.5.35", "3.6.16", "3.5.35"], "3.5", &["!older_version"])]
#[case(&["3.7.3"; 3], "3.8", &["unknown_version", "way_back"])]
#[case(&["3.7.3"; 3], "4.0", &["!skips_minor"])]
#[case(&["3.5.1"; 3], "3.5.35", &["data_inconsistency", "defrag_crash_inconsistency", "defrag_snapshot_corruption", "update_promotes_learner", "unguarded_maintenance", "revision_decrease", "permissions_differ", "old_leader_revokes_leases", "watch_misses_events", "lost_lease_renewed", "watch_shows_later_keys", "received_snapshot_lost", "partial_transaction", "stale_read", "nested_put_unchecked"])]
#[case(&["3.6.16"], "3.7", &["no_tolerance", "old_entries_in_wal", "flags_removed", "way_back"])]
#[case(&["3.6.16"; 2], "3.7", &["no_tolerance", "old_entries_in_wal", "flags_removed", "way_back"])]
fn findings_by_versions(#[case] versions: &[&str], #[case] target: &str, #[case] expected: &[&str]) {
    assert_eq!(list_codes(versions, target), expected);
}

/// Checks all pairs of a running and a target version against etcd's policy.
#[test]
fn only_supported_upgrades_are_accepted() {
    let releases = |minor: u32| (0..36).map(move |patch| Version::new(3, minor, patch));
    for from in (4..=7).flat_map(releases) {
        for line in 3..=8 {
            let target = VersionSpec { version: Version::new(3, line, 0), exact: false };
            let view = build_cluster(&[from.to_string().as_str(); 3]);
            let good = check_upgrade(
                &ClusterFacts::from_view(&view),
                target,
                &build_uninspected(&view, target.cluster_version()),
            )
            .ok;
            let gate = match line {
                6 if from.minor == 5 => from.patch >= 32,
                7 if from.minor == 6 => from.patch >= 11,
                _ => true,
            };
            let expected = (from.minor == line || from.minor + 1 == line) && gate;
            assert_eq!(good, expected, "{from} to {target}");
        }
    }
}

#[rstest]
#[case(Ok(true), &["!auth_enabled", "auth_status_panic", "way_back"])]
#[case(Ok(false), &["auth_status_panic", "way_back"])]
#[case(Err("timeout".to_owned()), &["auth_enabled", "auth_status_panic", "way_back"])]
fn authentication_prevents_a_rolling_upgrade_to_3_5(
    #[case] auth: std::result::Result<bool, String>,
    #[case] expected: &[&str],
) {
    let inspection = ClusterInspection { auth: Some(auth), members: Vec::new() };
    let found = list_findings(&build_cluster(&["3.4.45"; 3]), "3.5", &inspection);
    let (of_members, of_cluster): (Vec<_>, Vec<_>) = found.into_iter().partition(|code| code.contains(' '));
    assert_eq!(of_cluster, expected);
    // The last release of 3.4 still has these bugs.
    let bugs = ["update_promotes_learner", "watch_shows_later_keys", "received_snapshot_lost"];
    assert_eq!(of_members, bugs.map(|code| [1, 2, 3].map(|number| format!("{code} infra{number}"))).concat());
}

#[rstest]
#[case("3.5.35", "3.6", (0, 0, 4), &["way_back"])]
#[case("3.5.35", "3.6", (0, 2, 6), &["!v2_data infra1", "way_back"])]
#[case("3.5.35", "3.6", (3, 0, 0), &["!v2_data infra1", "way_back"])]
#[case("3.6.16", "3.7", (0, 0, 4), &["!old_entries_in_wal infra1", "way_back"])]
#[case("3.6.16", "3.7.3", (0, 0, 4), &["!old_entries_in_wal infra1", "way_back"])]
#[case("3.6.16", "3.7.4", (0, 0, 4), &["way_back"])]
#[case("3.6.16", "3.7", (3, 0, 0), &["way_back"])]
fn leftovers_of_the_v2_api_are_reported(
    #[case] from: &str,
    #[case] target: &str,
    #[case] (stored, requests, entries): (u64, usize, usize),
    #[case] expected: &[&str],
) {
    let leftovers = Some(Ok(V2Leftovers { stored, requests, entries }));
    let first = MemberInspection { id: MemberId(1), settings: Ok(Vec::new()), flags: Vec::new(), leftovers };
    let others = [2, 3].map(|id| MemberInspection {
        id: MemberId(id),
        settings: Ok(Vec::new()),
        flags: Vec::new(),
        leftovers: Some(Ok(V2Leftovers::default())),
    });
    let inspection = ClusterInspection { auth: None, members: [first].into_iter().chain(others).collect() };
    assert_eq!(list_findings(&build_cluster(&[from; 3]), target, &inspection), expected);
}

#[test]
fn unsupported_settings_are_reported() {
    let setting =
        |name: &str, value: &str, origin| StartSetting { name: name.to_owned(), value: value.to_owned(), origin };
    let settings = vec![
        setting("name", "infra1", SettingOrigin::Flag),
        setting("enable-v2", "", SettingOrigin::Flag),
        setting("discovery-fallback", "proxy", SettingOrigin::Variable),
        setting("experimental-enable-v2v3", "/v2", SettingOrigin::Variable),
        // 3.5 does not support this one either.
        setting("debug", "true", SettingOrigin::Variable),
        setting("proxy", "off", SettingOrigin::Variable),
    ];
    let member = MemberInspection { id: MemberId(1), settings: Ok(settings), flags: Vec::new(), leftovers: None };
    let view = build_cluster(&["3.5.35"; 3]);
    let inspection = ClusterInspection { auth: None, members: vec![member] };
    let report = check_upgrade(&ClusterFacts::from_view(&view), parse_target("3.6"), &inspection);
    let shown: Vec<_> =
        report.findings.iter().map(|finding| (finding.code.as_str(), finding.message.as_str())).collect();
    let names = |code: &str| shown.iter().find(|(found, _)| *found == code).map(|(_, message)| *message).unwrap();
    assert!(names("unsupported_flag").contains("--enable-v2, ETCD_DISCOVERY_FALLBACK=proxy"), "{shown:?}");
    assert!(names("ignored_setting").contains("ETCD_EXPERIMENTAL_ENABLE_V2V3"), "{shown:?}");
    assert!(!names("ignored_setting").contains("ETCD_PROXY"), "{shown:?}");
    assert!(!report.ok && shown.len() == 3, "{shown:?}");
}

#[test]
fn findings_by_member_state() {
    let mut view = build_cluster(&["3.6.16"; 5]);
    view.members[0] = build_member(1, TestMemberState::Cut, false, Some(2), 0);
    view.members[1] = build_member(2, TestMemberState::Down, false, None, 0);
    view.members[2] = build_member(3, TestMemberState::Unstarted, false, None, 0);
    view.members[3].member.is_learner = true;
    edit_status(&mut view.members[4], |status| {
        status.raft_applied_index = 0;
        status.downgrade_target = Some("3.5.0".to_owned());
        status.storage_version = Some("3.5.0".to_owned());
    });
    view.alarms = vec![
        Alarm { member_id: MemberId(5), kind: AlarmKind::NoSpace },
        Alarm { member_id: MemberId(0xdead), kind: AlarmKind::Corrupt },
    ];
    let expected = [
        "!member_unhealthy infra1",
        "!member_unhealthy infra2",
        "!member_unstarted 3",
        "!learner_pending infra4",
        "!no_quorum",
        "!alarm_raised infra5",
        "!alarm_raised dead",
        "!downgrade_in_progress infra5",
        "member_lagging infra5",
        "storage_version_behind infra1",
        "way_back",
    ];
    assert_eq!(list_findings(&view, "3.7", &ClusterInspection::default()), expected);
    let mut lagging = build_cluster(&["3.6.16"; 3]);
    edit_status(&mut lagging.members[1], |status| (status.raft_applied_index, status.storage_version) = (0, None));
    let expected = ["member_lagging infra2", "storage_version_behind infra2"];
    assert_eq!(list_findings(&lagging, "3.6.17", &ClusterInspection::default()), expected);
    let mut gone = build_cluster(&["3.6.16"; 3]);
    gone.members.iter_mut().for_each(|m| *m = build_member(m.member.id.0, TestMemberState::Down, false, None, 0));
    let report = check_upgrade(&ClusterFacts::from_view(&gone), parse_target("3.7"), &ClusterInspection::default());
    assert_eq!((report.ok, report.from), (false, None));
}

#[rstest]
#[case(&["3.6.16"; 3], None, "3.7", &[])]
#[case(&["3.6.16"; 3], None, "3.6.14", &[])]
#[case(&["3.6.16"; 3], None, "3.8", &["version_skew"])]
#[case(&["3.6.16"; 3], None, "3.5", &["version_skew"])]
#[case(&["3.6.16"; 3], Some("3.5.0"), "3.5", &[])]
#[case(&["3.6.16"; 3], Some("3.5.0"), "3.4", &["version_skew"])]
#[case(&["3.6.16", "3.6.16", "3.5.35"], None, "3.5", &[])]
#[case(&["3.6.16", "3.6.16", "3.5.35"], None, "3.7", &["version_skew"])]
#[case(&["3.5.35", "3.5.35", "3.5.19"], None, "3.6", &["upgrade_blocked"])]
#[case(&["3.5.35"; 3], None, "3.5.2", &["upgrade_blocked"])]
fn restarts_with_a_version_that_cannot_work_are_refused(
    #[case] versions: &[&str],
    #[case] downgrade: Option<&str>,
    #[case] target: &str,
    #[case] expected: &[&str],
) {
    let mut view = build_cluster(versions);
    view.statuses_mut().for_each(|status| status.downgrade_target = downgrade.map(str::to_owned));
    let refusals = refuse_version(&ClusterFacts::from_view(&view), parse_target(target), &ClusterInspection::default());
    let mut codes: Vec<_> = refusals.iter().map(|refusal| refusal.code.word()).collect();
    codes.dedup();
    assert_eq!(codes, expected, "{refusals:?}");
}

#[test]
fn upgrade_of_a_full_cluster_is_refused() {
    let alarms = vec![Alarm { member_id: MemberId(2), kind: AlarmKind::NoSpace }];
    let facts = ClusterFacts::from_view(&ClusterView { alarms, ..build_cluster(&["3.6.16"; 3]) });
    let refusals = refuse_version(&facts, parse_target("3.7"), &ClusterInspection::default());
    assert!(matches!(&refusals[..], [only] if only.message.contains("NOSPACE")), "{refusals:?}");
}

#[rstest]
#[case("experimental-corrupt-check-time", "1h", 7, "`setting set corrupt-check-time=1h`")]
#[case(
    "experimental-initial-corrupt-check",
    "true",
    7,
    "`setting set feature-gates=InitialCorruptCheck=true --allow setting_not_tuning`"
)]
#[case("corrupt-check-time", "1h", 5, "`setting unset corrupt-check-time`")]
#[case("feature-gates", "InitialCorruptCheck=true", 5, "`setting unset feature-gates --allow setting_not_tuning`")]
fn unsupported_setting_gets_its_command(#[case] name: &str, #[case] value: &str, #[case] to: u8, #[case] end: &str) {
    let settings = [StartSetting { name: name.to_owned(), value: value.to_owned(), origin: SettingOrigin::Flag }];
    let to = Version::new(3, to.into(), 0);

    let groups = group_unsupported(&settings, Version::new(3, 6, 16), to);
    let finding = build_setting_finding(&crate::fixtures::facts::healthy(), &groups[0], &[], to);
    assert!(finding.remedy.ends_with(end), "{}", finding.remedy);
}
