//! Findings about unusual files, and about files that do not match.

mod data_dirs;

use std::path::Path;

use etcdsh_base::id::MemberId;
use etcdsh_observe::diagnosis::finding::new_finding;
use etcdsh_storage::fixtures::{row_key, row_value, write_temp_database};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::bolt::fixture::{self, FixtureRows};
use etcdsh_storage::format::mvcc::{MvccRevision, StoredKeyValue};
use etcdsh_storage::format::schema::ClusterRecords;

use super::comparison::{
    StoreRevisions, mark_other_cluster, report_compacted, report_different, report_not_comparable, report_same_history,
};
use super::*;

fn row(key: &[u8], value: &[u8]) -> (Vec<u8>, Vec<u8>) {
    (key.to_vec(), value.to_vec())
}

fn checked(buckets: &[(&str, FixtureRows)]) -> FileCheckReport {
    let file = write_temp_database(&fixture::with_hash(fixture::database_file(buckets)));
    check_file(&BoltFile::open(&file.path).unwrap()).unwrap()
}

/// Formats findings without their messages and remedies, and marks those without a remedy.
fn format_findings(findings: &[Finding]) -> String {
    let line = |finding: &Finding| {
        let SnapshotFindingRow { severity, code, r#where, remedy, .. } = SnapshotFindingRow::from(finding.clone());
        let position = if r#where.is_empty() { String::new() } else { format!(" ({where})") };
        let remedy = if remedy.is_some() { "" } else { ", no remedy" };
        format!("{severity} {code}{position}{remedy}\n")
    };
    findings.iter().map(line).collect()
}

/// Checks that each message has the expected names and numbers.
#[track_caller]
fn assert_mentions(findings: &[Finding], expected: &[&str]) {
    assert_eq!(findings.len(), expected.len());
    for (finding, expected) in findings.iter().zip(expected) {
        let words: Vec<_> = finding.message.split(|c: char| !c.is_alphanumeric() && c != '.').collect();
        assert!(expected.split_whitespace().all(|word| words.contains(&word)), "{expected}: {}", finding.message);
    }
}

/// The records of a cluster with as many findings as possible.
fn odd() -> Vec<(&'static str, FixtureRows)> {
    let pair = StoredKeyValue { key: b"k", created: 5, modified: 5, version: 1, value: b"v", lease: 0 };
    let member = br#"{"id":2,"peerURLs":["http://b:2380"],"name":"s1"}"#;
    vec![
        ("alarm", vec![row(b"\x08\x02\x10\x01", b""), row(b"\x08\x09\x10\x02", b"")]),
        ("auth", vec![row(b"authEnabled", b"\x01")]),
        ("authUsers", vec![row(b"bob", b"\x0a\x03bob\x1a\x03ops\x1a\x04root")]),
        (
            "cluster",
            vec![row(b"clusterVersion", b"4.0.0"), row(b"downgrade", br#"{"target-version":"3.5.0","enabled":true}"#)],
        ),
        ("key", vec![(row_key(5, 0, false), row_value(&pair))]),
        ("members", vec![row(b"2", member)]),
        ("members_removed", vec![row(b"2", b"removed")]),
        (
            "meta",
            vec![row(b"finishedCompactRev", &row_key(7, 0, false)), row(b"scheduledCompactRev", &row_key(9, 0, false))],
        ),
        ("mine", vec![row(b"x", b"y")]),
    ]
}

#[test]
fn contradicting_records_are_findings() {
    let odd = checked(&odd());
    insta::assert_snapshot!(format_findings(&check_records(&odd)), @"
    info bucket_missing, no remedy
    warning foreign_data
    warning applied_index_missing
    info compaction_unfinished, no remedy
    info newest_change_compacted
    warning alarm_raised
    warning alarm_raised
    warning root_missing
    warning role_missing
    warning member_removed
    warning version_unknown
    warning downgrade_under_way
    ");
    let names =
        ["authRoles lease", "mine", "", "9", "5 9", "nospace s1", "corrupt 9", "", "bob ops", "s1", "4.0.0", "3.5.0"];
    let findings = check_records(&odd);
    assert_mentions(&findings, &names);
    // Each kind of alarm has its own remedy.
    let remedies: Vec<_> = findings
        .iter()
        .filter(|finding| finding.code == "alarm_raised")
        .map(|finding| finding.remedy.clone())
        .collect();
    let commands = ["`space recover`", "`alarm disarm`"];
    assert!(remedies.iter().zip(commands).all(|(remedy, command)| remedy.contains(command)), "{remedies:?}");
    insta::assert_snapshot!(format_findings(&find_missing_leases(3).into_iter().collect::<Vec<_>>()), @"warning lease_missing");
    assert_mentions(find_missing_leases(3).as_slice(), &["3"]);
    assert!(find_missing_leases(0).is_none());
    let empty = checked(&[("meta", vec![])]);
    insta::assert_snapshot!(format_findings(&check_records(&empty)), @"
    info bucket_missing, no remedy
    warning applied_index_missing
    info members_missing
    ");
    let missing = "alarm auth authRoles authUsers cluster lease members removed";
    assert_mentions(&check_records(&empty), &[missing, "", ""]);
}

#[test]
fn promoted_member_is_a_voter_even_if_stored_as_a_learner() {
    // etcd 3.5.16 stores this after `member add --learner` and `member promote`, which kubeadm uses.
    let members = vec![
        row(b"1", br#"{"id":1,"peerURLs":["http://a:2380"],"name":"a"}"#),
        row(b"2", br#"{"id":2,"peerURLs":["http://b:2380"],"isLearner":true}"#),
        row(b"3", br#"{"id":3,"peerURLs":["http://c:2380"],"isLearner":true}"#),
    ];
    let meta = vec![
        row(b"confState", br#"{"voters":[1,2],"learners":[3],"auto_leave":false}"#),
        row(b"consistent_index", &[0, 0, 0, 0, 0, 0, 0, 9]),
    ];
    let checked = checked(&[("key", vec![]), ("members", members), ("meta", meta)]);
    let learners: Vec<_> = checked.records.members.iter().map(|member| member.is_learner).collect();
    assert_eq!(learners, [false, false, true]);
    insta::assert_snapshot!(format_findings(&check_records(&checked)[1..]), @"warning promotion_missing");
    assert_mentions(&check_records(&checked)[1..], &["2"]);
}

#[test]
fn lost_root_page_causes_no_findings_about_buckets() {
    let mut bytes = fixture::database_file(&odd());
    let root = BoltFile::open(&write_temp_database(&bytes).path).unwrap().active_meta().root;
    let page = usize::try_from(root).unwrap() * fixture::PAGE;
    bytes[page..page + fixture::PAGE].fill(0);
    let lost = check_file(&BoltFile::open(&write_temp_database(&bytes).path).unwrap()).unwrap();
    assert!(!lost.is_valid() && check_records(&lost).is_empty(), "{:?}", lost.findings);
}

#[test]
fn most_severe_finding_decides_the_verdict() {
    let report = |findings: Vec<Finding>| {
        let report = build_report(Path::new("/b.db"), checked(&odd()), findings);
        (report.ok, report.verdict, report.revision, report.compact_revision, report.members.concat())
    };
    let build_finding = |severity| new_finding(severity, etcdsh_base::codes::ErrorCode::BEHIND, "x", "");
    let info = build_finding(Severity::Info);
    let warning = build_finding(Severity::Warning);
    let error = build_finding(Severity::Error);
    let verdicts =
        [vec![], vec![info.clone()], vec![info.clone(), warning.clone()], vec![info, error, warning]].map(|all| {
            let (ok, verdict, ..) = report(all);
            (ok, verdict)
        });
    assert_eq!(
        verdicts,
        [
            (true, SnapshotVerdict::Sound),
            (true, SnapshotVerdict::Sound),
            (true, SnapshotVerdict::Usable),
            (false, SnapshotVerdict::Damaged)
        ]
    );
    // A requested comparison that failed is not ok.
    let (ok, verdict, ..) = report(vec![report_not_comparable("the cluster", "no member reported its revision")]);
    assert_eq!(
        (ok, verdict, report(vec![report_compacted("the cluster", 7, None)]).0),
        (false, SnapshotVerdict::Usable, true)
    );
    let unlike = report_different("the cluster", 7, true);
    let warning = build_finding(Severity::Warning);
    let verdicts = [vec![unlike.clone(), warning], vec![unlike, build_finding(Severity::Error)]].map(report);
    let verdicts = verdicts.map(|(ok, verdict, ..)| (ok, verdict));
    assert_eq!(verdicts, [(false, SnapshotVerdict::Other), (false, SnapshotVerdict::Damaged)]);
    let (.., revision, compacted, members) = report(vec![]);
    assert_eq!((revision, compacted, members.as_str()), (Some(Revision(5)), Some(Revision(9)), "s1"));
}

#[test]
fn corruption_has_a_position() {
    let mut buckets = odd();
    buckets[4].1[0].1 = b"\xff".to_vec();
    let mut corrupt = checked(&buckets);
    corrupt.unlisted.insert((Severity::Error, "row_damaged"), 3);
    corrupt.unlisted.insert((Severity::Warning, "freelist_damaged"), 2);
    let findings = std::mem::take(&mut corrupt.findings);
    let findings = convert_findings(findings, &corrupt);
    insta::assert_snapshot!(format_findings(&findings), @"
    error row_damaged (bucket key, element 0)
    warning freelist_damaged, no remedy
    error row_damaged, no remedy
    ");
    assert_mentions(&findings, &["5", "2", "3"]);
}

#[test]
fn members_identify_the_cluster_of_a_file() {
    let checked = checked(&odd());
    let without_members = ClusterRecords::default();
    let is_unrelated = |records, others: &[u64]| {
        VerifiedFile { span: &checked.span, records }.has_no_common_member(others.iter().copied().map(MemberId))
    };
    // Member 2 is stored both as a member and as removed.
    assert_eq!(
        [
            is_unrelated(&checked.records, &[2, 7]),
            is_unrelated(&checked.records, &[7]),
            is_unrelated(&checked.records, &[])
        ],
        [false, true, false]
    );
    let mut left = checked.records.clone();
    left.removed.push(MemberId(7));
    assert_eq!([is_unrelated(&without_members, &[7]), is_unrelated(&left, &[7])], [false, false]);
}

#[test]
fn histories_are_compared() {
    let reach = |newest, compacted| StoreRevisions { newest, compacted };
    assert_eq!(reach(9, Some(3)).find_common(reach(12, None)), (9, Some(3)));
    let last = Some(MvccRevision { main: 4, sub: 0 });
    let span = etcdsh_storage::format::mvcc::StoreRevisionRange { last, finished: Some(2), scheduled: Some(6) };
    assert_eq!((StoreRevisions::from(&span).newest, StoreRevisions::from(&span).compacted), (6, Some(6)));
    let compared = |ours, theirs| report_same_history("/b.db", reach(ours, None), reach(theirs, None), 7);
    let findings = [
        compared(7, 7),
        compared(7, 9),
        compared(9, 7),
        report_different("/b.db", 7, false),
        report_different("/b.db", 7, true),
        report_compacted("the cluster", 7, Some(9)),
        report_compacted("the cluster", 7, None),
        report_not_compared("the cluster"),
        report_not_comparable("the cluster", "no member reported its revision"),
        mark_other_cluster(report_compacted("the cluster", 7, Some(9)), true),
        mark_other_cluster(report_not_comparable("the cluster", "no member reported its revision"), false),
        mark_other_cluster(report_same_history("the cluster", reach(7, None), reach(7, None), 7), true),
        explain_failure(Err(etcdsh_observe::file_source::find_database(Path::new("/proc/self")).unwrap_err())).unwrap(),
    ];
    let about = |error: etcdsh_base::Error, argument: &str| explain_failure(Err(error.for_argument(argument))).is_err();
    let broken = || etcdsh_base::Error::internal("broken");
    assert_eq!(
        [about(broken(), "b"), about(broken(), "file"), about(etcdsh_base::error::CallInterrupted.into(), "b")],
        [false, true, true]
    );
    insta::assert_snapshot!(format_findings(&findings), @"
    info same_history, no remedy
    info behind, no remedy
    warning ahead
    error other_history
    error other_cluster
    info not_comparable
    info not_comparable
    info not_compared, no remedy
    warning not_comparable
    error other_cluster
    warning not_comparable
    info same_history, no remedy
    warning not_comparable
    ");
    assert_mentions(&findings, &["7", "7 2", "7 2", "7", "7", "7 9", "7", "", "", "7 9", "", "7", ""]);
}
