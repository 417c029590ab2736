//! Hashes that agree, differ, or cannot be compared.

use etcdsh_base::test_errors::extract_data;
use etcdsh_client::rpc::StoreHash;
use rstest::rstest;

use super::*;
use crate::fixtures::{TestMemberState, build_member, build_view, build_voters};

/// Returns a cluster with this number of voters, after a change to its members.
fn cluster(voters: u64, change: impl Fn(&mut Vec<MemberView>)) -> ClusterView {
    let mut members = build_voters(voters);
    change(&mut members);
    build_view(members)
}

fn set_versions(members: &mut [MemberView], versions: &[&str]) {
    for (member, version) in members.iter_mut().zip(versions) {
        if let Some(Ok(status)) = &mut member.status {
            (*version).clone_into(&mut status.version);
        }
    }
}

fn build_hash(id: u64, hash: u32, compacted: i64) -> HashResult {
    let compact_revision = Some(Revision(compacted)).filter(|revision| revision.0 > 0);
    let id = MemberId(id);
    HashResult { id, answer: Ok(StoreHash { member_id: id, hash, hash_revision: Some(Revision(9)), compact_revision }) }
}

/// Removes the hashed revision, which servers before 3.6 do not report.
fn old(mut asked: HashResult) -> HashResult {
    if let Ok(hash) = &mut asked.answer {
        hash.hash_revision = None;
    }
    asked
}

fn build_failure(id: u64, code: &'static str) -> HashResult {
    HashResult { id: MemberId(id), answer: Err(MemberFailure::without_request(code, "no response within 1s")) }
}

/// Returns the verdict, the members with comparable hashes, the minority, the number of errors, and the data in the
/// reason and the errors.
fn compare_all(view: &ClusterView, answers: &[HashResult]) -> String {
    compare_at(view, &[], &[], answers)
}

/// The same with members that lack writes, each with its newest revision, and members that are behind.
fn compare_at(view: &ClusterView, lacking: &[(u64, i64)], behind: &[u64], answers: &[HashResult]) -> String {
    let lacking = lacking.iter().map(|(id, newest)| (MemberId(*id), Revision(*newest))).collect();
    let behind = behind.iter().map(|id| MemberId(*id)).collect();
    let report = compare_hashes(view, Some(&CommonPoint { revision: Revision(9), lacking, behind }), answers);
    let compared: String = report.members.iter().map(|row| if row.comparable { '=' } else { '-' }).collect();
    let errors: Vec<_> = report.members.iter().filter_map(|row| row.error.as_deref()).collect();
    assert_eq!(report.members.len(), view.members.len());
    let minority = &report.minority;
    let count = errors.len();
    let data = extract_data(&format!("{} {}", report.reason, errors.join(" ")));
    format!("{} {compared} {minority:?} {count} ({data})\n", report.verdict)
}

#[rstest]
#[case::equal([Some((7, 5)), Some((7, 5)), Some((7, 5))], &[1, 2, 3], true)]
#[case::different([Some((7, 5)), Some((8, 5)), None], &[1, 2], true)]
#[case::only_another_member_fails([Some((7, 5)), Some((7, 5)), None], &[1, 2], true)]
#[case::only_one_is_required([None, None, None], &[1], true)]
#[case::one_fails([Some((7, 5)), Some((7, 5)), None], &[1, 2, 3], false)]
#[case::all_fail([None, None, None], &[1, 2], false)]
#[case::other_compactions([Some((7, 5)), Some((7, 6)), None], &[1, 2], false)]
fn members_without_comparable_hashes_are_not_compared(
    #[case] hashes: [Option<(u32, i64)>; 3],
    #[case] required: &[u64],
    #[case] is_compared: bool,
) {
    let build = |(id, hash)| match hash {
        Some((hash, compacted)) => build_hash(id, hash, compacted),
        None => build_failure(id, codes::TIMEOUT),
    };
    let answers: Vec<_> = (1..).zip(hashes).map(build).collect();
    let point = CommonPoint { revision: Revision(9), lacking: Vec::new(), behind: Vec::new() };
    let report = compare_hashes(&cluster(3, |_| ()), Some(&point), &answers);

    let required: Vec<_> = required.iter().copied().map(MemberId).collect();
    assert_eq!(report.describe_uncompared(&required).is_none(), is_compared);
}

#[test]
fn verdicts() {
    let down = |members: &mut Vec<MemberView>| members[2] = build_member(3, TestMemberState::Down, false, None, 0);
    let learner =
        |members: &mut Vec<MemberView>| members.push(build_member(4, TestMemberState::Healthy, true, Some(1), 0));
    let unstarted =
        |members: &mut Vec<MemberView>| members[2] = build_member(3, TestMemberState::Unstarted, false, None, 0);
    let mixed = |members: &mut Vec<MemberView>| set_versions(members, &["3.5.15", "3.5.35", "3.5.35"]);
    let three = cluster(3, |_| ());
    let all = [
        compare_all(&three, &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_hash(3, 7, 5)]),
        compare_all(&three, &[old(build_hash(1, 7, 5)), build_hash(2, 7, 5), old(build_hash(3, 7, 5))]),
        compare_all(&cluster(1, |_| ()), &[build_hash(1, 7, 0)]),
        compare_all(&cluster(3, learner), &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_hash(3, 7, 5)]),
        compare_all(&three, &[build_hash(1, 8, 5), build_hash(2, 7, 5), build_hash(3, 7, 5)]),
        compare_all(
            &cluster(5, |_| ()),
            &[build_hash(1, 8, 5), build_hash(2, 7, 5), build_hash(3, 7, 5), build_hash(4, 9, 5), build_hash(5, 7, 5)],
        ),
        compare_all(&cluster(2, |_| ()), &[build_hash(1, 8, 5), build_hash(2, 7, 5)]),
        compare_all(&three, &[build_hash(1, 8, 5), build_hash(2, 7, 5), build_failure(3, "timeout")]),
        compare_all(&three, &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_failure(3, "timeout")]),
        compare_all(&cluster(3, down), &[build_hash(1, 7, 5), build_hash(2, 7, 5)]),
        compare_all(&cluster(3, unstarted), &[build_hash(1, 7, 5), build_hash(2, 7, 5)]),
        compare_all(&three, &[build_hash(1, 7, 5), build_failure(2, "timeout"), build_failure(3, "timeout")]),
        compare_all(&three, &[build_failure(1, "timeout"), build_failure(2, "timeout"), build_failure(3, "timeout")]),
        compare_all(&three, &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_hash(3, 8, 0)]),
        compare_all(&three, &[build_hash(1, 8, 5), build_hash(2, 7, 5), build_hash(3, 7, 6)]),
        compare_all(&cluster(3, mixed), &[build_hash(1, 8, 5), build_hash(2, 7, 5), build_hash(3, 7, 5)]),
        compare_all(&cluster(3, mixed), &[build_hash(1, 8, 5), build_hash(2, 7, 5), build_hash(3, 9, 5)]),
        compare_all(&cluster(3, mixed), &[build_hash(1, 8, 0), build_hash(2, 7, 0), build_hash(3, 7, 0)]),
    ];
    insta::assert_snapshot!(all.concat(), @r#"
    consistent === [] 0 (3)
    consistent === [] 0 (3)
    consistent - [] 0 ()
    consistent ===- [] 1 (3 infra4)
    divergent === ["infra1"] 0 (infra1 infra2 infra3)
    divergent ===== ["infra1", "infra4"] 0 (infra1 infra2 infra3 infra4 infra5)
    divergent == [] 0 (infra1 infra2)
    divergent ==- [] 1 (1s infra1 infra2)
    not_comparable ==- [] 1 (1s infra1 infra2 infra3)
    not_comparable ==- [] 1 (infra1 infra2 infra3)
    not_comparable ==- [] 1 (3 infra1 infra2)
    not_comparable --- [] 2 (1s infra1 infra2 infra3)
    not_comparable --- [] 3 (1s infra1 infra2 infra3)
    not_comparable ==- [] 0 (5 infra1 infra2 infra3)
    divergent ==- [] 0 (infra1 infra2)
    not_comparable === [] 0 (infra1 infra2 infra3)
    divergent === [] 0 (infra1 infra2 infra3)
    divergent === ["infra1"] 0 (infra1 infra2 infra3)
    "#);
    // Compacted to the newest revision: nothing can be compared before the next write.
    let edge = [
        compare_all(&three, &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_hash(3, 8, 9)]),
        compare_all(
            &three,
            &[build_failure(1, "compacted"), build_failure(2, "compacted"), build_failure(3, "compacted")],
        ),
    ];
    insta::assert_snapshot!(edge.concat(), @"
    not_comparable ==- [] 0 (9)
    not_comparable --- [] 3 (1s 9)
    ");
    insta::assert_snapshot!(compare_all(&cluster(1, |members| members[0].status = None), &[]), @"not_comparable - [] 1 (infra1)");
}

#[test]
fn members_without_the_newest_writes_differ() {
    let two = cluster(2, |_| ());
    let three = cluster(3, |_| ());
    let five = cluster(5, |_| ());
    let all = [
        compare_at(&two, &[(2, 8)], &[], &[build_hash(1, 7, 5), build_hash(2, 6, 5)]),
        compare_at(&three, &[(2, 8)], &[], &[build_hash(1, 7, 5), build_hash(2, 6, 5), build_hash(3, 7, 5)]),
        compare_at(&three, &[(2, 8)], &[], &[build_hash(1, 7, 5), build_failure(2, "timeout"), build_hash(3, 7, 5)]),
        // The majority lacks writes that a single member has.
        compare_at(&three, &[(2, 8), (3, 8)], &[], &[build_hash(1, 7, 5), build_hash(2, 6, 5), build_hash(3, 6, 5)]),
        // Members that lack writes were queried at different times, so different revisions alone prove no difference.
        compare_at(
            &five,
            &[(2, 7), (3, 8), (4, 8), (5, 8)],
            &[],
            &[build_hash(1, 7, 5), build_hash(2, 4, 5), build_hash(3, 6, 5), build_hash(4, 6, 5), build_hash(5, 6, 5)],
        ),
        compare_at(&three, &[(2, 8)], &[3], &[build_hash(1, 7, 5), build_hash(2, 6, 5), build_hash(3, 7, 5)]),
        compare_at(&three, &[], &[3], &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_hash(3, 7, 5)]),
        compare_at(&three, &[], &[3], &[build_hash(1, 7, 5), build_hash(2, 7, 5), build_hash(3, 8, 5)]),
    ];
    insta::assert_snapshot!(all.concat(), @r#"
    divergent -- [] 1 (8 9 infra2)
    divergent =-= ["infra2"] 1 (8 9 infra2)
    divergent =-= ["infra2"] 1 (8 9 infra2)
    divergent --- ["infra1"] 2 (8 9 infra1 infra2 infra3)
    divergent ----- ["infra1"] 4 (7 8 9 infra1 infra2 infra3 infra4 infra5)
    divergent =-= ["infra2"] 1 (8 9 infra2)
    not_comparable === [] 0 (9 infra3)
    divergent === ["infra3"] 0 (infra1 infra2 infra3)
    "#);
}

#[test]
fn hash_of_another_member_is_rejected() {
    let hash = build_hash(2, 7, 5).answer.unwrap();
    assert_eq!(check_responding_member(MemberId(2), hash), Ok(hash));
    let refused = check_responding_member(MemberId(3), hash).unwrap_err();
    assert_eq!((refused.code, refused.message.as_str()), ("wrong_member", "member 2 responded instead"));
}

#[test]
fn common_revision_is_the_oldest_of_all_voters() {
    let view = cluster(3, |members| {
        members.push(build_member(4, TestMemberState::Healthy, true, Some(1), 0));
        for (member, revision) in members.iter_mut().zip([12, 10, 11, 3]) {
            if let Some(Ok(status)) = &mut member.status {
                status.revision = Revision(revision);
            }
        }
    });
    assert_eq!(view.common_revision(), Some(Revision(10)));
    let unreachable = cluster(3, |members| members.iter_mut().for_each(|member| member.status = None));
    assert_eq!(unreachable.common_revision(), None);
}

#[rstest]
#[case(&[build_hash(1, 7, 5), build_hash(2, 7, 5)], false, false)]
#[case(&[build_hash(1, 7, 5), build_hash(2, 8, 5)], false, false)]
#[case(&[build_hash(1, 7, 5), old(build_hash(2, 7, 5))], false, false)]
#[case(&[build_hash(1, 7, 5), build_hash(2, 7, 6)], true, true)]
#[case(&[build_hash(1, 7, 5), build_failure(2, "future_revision")], true, true)]
#[case(&[build_hash(1, 7, 5), build_failure(2, "compacted")], true, true)]
#[case(&[build_failure(1, "compacted"), build_failure(2, "compacted")], true, false)]
#[case(&[build_hash(1, 7, 5), build_failure(2, "timeout")], false, false)]
fn temporary_differences_are_retried(
    #[case] answers: &[HashResult],
    #[case] by_itself: bool,
    #[case] with_revision: bool,
) {
    assert_eq!(
        (should_retry(answers, Revision(9), false), should_retry(answers, Revision(9), true)),
        (by_itself, with_revision)
    );
}

#[rstest]
#[case(&[build_failure(1, "compacted"), build_failure(2, "compacted")], None, Some("compacted"))]
#[case(&[build_failure(1, "permission_denied"), build_failure(2, "permission_denied")], Some("permission_denied"), Some("permission_denied"))]
#[case(&[build_failure(1, "timeout"), build_failure(2, "timeout")], None, None)]
#[case(&[build_failure(1, "compacted"), build_hash(2, 7, 5)], None, None)]
#[case(&[], None, None)]
fn common_error_about_the_request_is_returned(
    #[case] answers: &[HashResult],
    #[case] by_itself: Option<&str>,
    #[case] with_revision: Option<&str>,
) {
    let code = |given| find_common_error(answers, given).map(|failure| failure.code);
    assert_eq!((code(false), code(true)), (by_itself, with_revision));
}
