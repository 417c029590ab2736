//! Finds members with different data by their status alone: the same Raft entry has led them to different revisions.

use std::time::Duration;

use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::wait::sleep;

use super::{ObserveDepth, observe_members};
use crate::call::context::CallContext;
use crate::view::{ClusterView, DataComparison};

/// Time between two samples of the members' revisions.
const SECOND_SAMPLE_DELAY: Duration = Duration::from_millis(200);

/// Compares the members' data, as far as their status shows it. A second sample is taken only if the first one shows a
/// difference.
pub async fn compare_statuses(ctx: &CallContext<'_>, view: &ClusterView) -> Option<DataComparison> {
    find_different_data(view)?;

    let later = if let Some(replay) = ctx.replay() {
        replay.lock().facts.newest_view().clone()
    } else {
        sleep(SECOND_SAMPLE_DELAY).await;
        match observe_members(ctx, ObserveDepth::Status).await {
            Ok(later) => later,
            Err(error) => {
                ctx.warn(format!(
                    "the members' data may differ, but a second sample failed: {}",
                    error.to_single_line()
                ));
                return None;
            }
        }
    };

    let differing = find_lasting_difference(view, &later);
    if differing.is_empty() {
        return None;
    }
    let reason = "the member's data differs from that of the other members; run `hash` to compare the data, and \
         `doctor` for details"
        .to_owned();
    Some(DataComparison { differing, reason, ..DataComparison::default() })
}

/// Returns the members that have applied the same entry but differ in their revision. A single sample may catch a
/// member between two steps, so a second sample has to confirm the difference.
pub(crate) fn find_different_data(view: &ClusterView) -> Option<Vec<(MemberId, Revision)>> {
    let known: Vec<_> = view.statuses().filter(|status| !status.is_bare()).collect();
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
    let mut offsets = Vec::new();
    for (id, revision) in &group {
        for (_, other) in &group {
            if revision != other {
                offsets.push((*id, revision.0 - other.0));
            }
        }
    }
    offsets
}

/// Returns the members whose revision no majority of those at the same entry has.
fn list_minority(view: &ClusterView) -> Vec<MemberId> {
    let group = find_different_data(view).unwrap_or_default();
    let count = |revision: Revision| group.iter().filter(|(_, other)| *other == revision).count();
    let is_minority = |(_, revision): &&(MemberId, Revision)| count(*revision) * 2 <= group.len();
    group.iter().filter(is_minority).map(|(id, _)| *id).collect()
}

/// Returns the members that differ from the majority, or all if there is none. Both samples must agree on the member,
/// and on the number of revisions: it stays the same, unless the members were only read between two steps.
pub(crate) fn find_lasting_difference(first: &ClusterView, later: &ClusterView) -> Vec<MemberId> {
    let before = list_minority(first);
    let offsets = list_offsets(first);
    let is_lasting = |id: &MemberId| {
        before.contains(id) && list_offsets(later).iter().any(|now| now.0 == *id && offsets.contains(now))
    };
    list_minority(later).into_iter().filter(is_lasting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{build_view, build_voters};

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
        // Under load, both samples may catch the same member between two steps.
        assert_eq!(find_lasting_difference(&differing, &view([(12, 6), (12, 5), (12, 5)])), []);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 2), (12, 5), (12, 5)])), []);
    }
}
