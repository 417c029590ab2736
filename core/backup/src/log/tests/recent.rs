//! The comparison of a cluster's last revisions with those of a chain.

use etcdsh_storage::fixtures::row_value;
use etcdsh_storage::format::changes::ChangeEvent;
use etcdsh_storage::format::mvcc::StoredKeyValue;

use super::super::recent::{MAX_RECENT_REVISIONS, QUICK_WINDOW, ReplayedEvents, TipMatch};
use super::*;

/// Replays a store with two events in each revision, of which one revision may be changed. A compaction leaves one
/// event of its own.
fn replay(last: i64, compacted: Option<i64>, changed: Option<i64>) -> ReplayedEvents {
    let mut replayed = ReplayedEvents::new(Revision(last), MAX_RECENT_REVISIONS, compacted.map(Revision));
    for modified in replayed.first_revision().into_iter().flat_map(|first| first.0..=last) {
        for key in [b"a", b"b"].into_iter().skip(usize::from(Some(modified) == compacted)) {
            let value: &[u8] = if Some(modified) == changed { b"other" } else { b"value" };
            let kv = row_value(&StoredKeyValue { key, value, modified, ..StoredKeyValue::default() });
            replayed.add_event(ChangeEvent { is_deletion: false, kv: &kv });
            assert!(!replayed.end_batch(false));
        }
        assert_eq!(replayed.end_batch(true), modified == last);
    }
    replayed
}

#[rstest::rstest]
#[case::same(None, None, TipMatch::Verified)]
#[case::other_last_revision(None, Some(40), TipMatch::Differs)]
#[case::other_first_revision(None, Some(2), TipMatch::Differs)]
#[case::compacted_before(Some(39), None, TipMatch::Verified)]
#[case::other_after_compaction(Some(39), Some(40), TipMatch::Differs)]
#[case::compacted_at_the_end(Some(40), None, TipMatch::Unknown)]
#[case::compacted_later(Some(41), None, TipMatch::Unknown)]
fn a_cluster_is_compared_with_a_spool_and_a_manifest(
    #[case] compacted: Option<i64>,
    #[case] changed: Option<i64>,
    #[case] expected: TipMatch,
) {
    let recent = replay(40, None, None).into_recent();
    let live = replay(40, compacted, changed);
    assert_eq!(live.match_events(&recent), expected);
    assert_eq!(live.match_windows(&recent.list_windows(Revision(40), false)), expected);
}

#[test]
fn an_encrypted_log_has_no_hash_of_a_few_revisions() {
    let list_counts = |last: i64, compacted: Option<i64>, is_encrypted: bool| {
        let windows = replay(last, compacted, None).into_recent().list_windows(Revision(last), is_encrypted);
        windows.iter().map(|window| window.count).collect::<Vec<_>>()
    };
    assert_eq!(list_counts(40, None, false), [1, QUICK_WINDOW, 39]);
    assert_eq!(list_counts(2000, None, true), [QUICK_WINDOW, MAX_RECENT_REVISIONS]);
    assert_eq!(list_counts(40, Some(35), true), [0; 0]);
    assert_eq!(list_counts(5, None, true), [4]);
}
