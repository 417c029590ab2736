//! Detection of members with different data, from their status alone. Members that have applied the same raft entry must have the same
//! revision.

use std::sync::Arc;
use std::time::Duration;

use crate::change::observe::{ObserveDepth, observe_cluster};
use crate::change::view::{ClusterView, DataComparison, MemberView};
use crate::id::{MemberId, Revision};
use crate::rpc::Cluster;
use crate::wait::sleep;

/// Time between two looks at the members' revisions.
const SECOND_LOOK_DELAY: Duration = Duration::from_millis(200);

/// Compares the members' data, as far as their status shows it. A second look follows only if the first one shows a difference.
pub(crate) async fn compare_statuses(cluster: &Arc<Cluster>, view: &ClusterView) -> Option<DataComparison> {
    find_different_data(view)?;
    sleep(SECOND_LOOK_DELAY).await;
    let later = observe_cluster(cluster, ObserveDepth::Status).await.ok()?;
    let differing = find_lasting_difference(view, &later);
    let reason = "its data differs from the other members'; `hash` compares them, and `doctor` tells more".to_owned();
    (!differing.is_empty()).then_some(DataComparison { differing, reason })
}

/// Returns the members that have applied the same entry but differ in their revision. A single look may catch a member between two steps, so
/// only what a second look confirms is certain.
pub(crate) fn find_different_data(view: &ClusterView) -> Option<Vec<(MemberId, Revision)>> {
    let known: Vec<_> = view.members.iter().filter_map(MemberView::known_status).filter(|s| !s.is_bare()).collect();
    let group = known.iter().find_map(|status| {
        let alike: Vec<_> =
            known.iter().filter(|other| other.raft_applied_index == status.raft_applied_index).collect();
        alike.iter().any(|other| other.revision != status.revision).then_some(alike)
    })?;
    Some(group.into_iter().map(|status| (status.member_id, status.revision)).collect())
}

/// Returns by how many revisions members differ from others that have applied the same entry.
fn list_offsets(view: &ClusterView) -> Vec<(MemberId, i64)> {
    let group = find_different_data(view).unwrap_or_default();
    let compare = |(id, revision): &(MemberId, Revision)| {
        let (id, revision) = (*id, revision.0);
        group.iter().map(move |(_, other)| (id, revision - other.0)).filter(|(_, offset)| *offset != 0)
    };
    group.iter().flat_map(compare).collect()
}

/// Returns the members that differ from the majority, or all if there is none. Both looks must agree on the member, and on the number of
/// revisions: it stays the same, unless the members were only read between two steps.
pub(crate) fn find_lasting_difference(first: &ClusterView, later: &ClusterView) -> Vec<MemberId> {
    let minority = |view: &ClusterView| -> Vec<MemberId> {
        let group = find_different_data(view).unwrap_or_default();
        let count = |revision: Revision| group.iter().filter(|(_, other)| *other == revision).count();
        let is_minority = |(_, revision): &&(MemberId, Revision)| count(*revision) * 2 <= group.len();
        group.iter().filter(is_minority).map(|(id, _)| *id).collect()
    };
    let (before, offsets) = (minority(first), list_offsets(first));
    let is_lasting = |id: &MemberId| {
        before.contains(id) && list_offsets(later).iter().any(|now| now.0 == *id && offsets.contains(now))
    };
    minority(later).into_iter().filter(is_lasting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::{build_view, build_voters};

    fn view(states: [(i64, i64); 3]) -> ClusterView {
        let mut voters = build_voters(3);
        for (voter, (index, revision)) in voters.iter_mut().zip(states) {
            if let Some(Ok(status)) = &mut voter.status {
                (status.raft_applied_index, status.revision) = (index, Revision(revision));
            }
        }
        build_view(voters)
    }

    #[test]
    fn members_at_the_same_entry_have_the_same_revision() {
        assert_eq!(find_different_data(&view([(10, 3), (10, 3), (9, 2)])), None);
        let differing = view([(10, 2), (10, 3), (10, 3)]);
        assert_eq!(find_different_data(&differing).unwrap().len(), 3);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 3), (12, 4), (12, 4)])), [MemberId(1)]);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 4), (12, 4), (12, 4)])), []);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 4), (12, 5), (11, 4)])).len(), 1);
        // Under load, both looks may catch the same member between two steps.
        assert_eq!(find_lasting_difference(&differing, &view([(12, 6), (12, 5), (12, 5)])), []);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 2), (12, 5), (12, 5)])), []);
    }
}
