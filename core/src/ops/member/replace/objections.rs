//! Refusals of a replacement as a whole.

use super::MemberReplacement;
use crate::change::ClusterView;
use crate::change::guard::{RefusalCode, StepRefusal};
use crate::change::view::{MemberVerdict, same_urls};
use crate::host::DataOwner;

impl MemberReplacement<'_> {
    /// Refuses to replace a healthy member, unless it moves to other peer URLs.
    pub(super) fn refuse_healthy_member(&self, view: &ClusterView) -> Option<StepRefusal> {
        let old = self.old.filter(|old| same_urls(&old.member.peer_urls, &self.peer_urls))?;
        let id = old.member.id;
        let healthy = view.judge_member(old) == MemberVerdict::Healthy && !view.has_different_data(id);
        let data = match &view.inputs.comparison {
            Some(comparison) => comparison.reason.as_str(),
            None => "its data was not compared; run `hash` to compare them",
        };
        healthy.then(|| StepRefusal {
            code: RefusalCode::MemberHealthy,
            message: format!("{} is healthy: {data}", view.member_label(id)),
            remedy: "run `health` and `hash` to find the member to replace".to_owned(),
        })
    }

    /// Refuses to replace an unknown member if the number of voters is odd. No voter seems to be missing then, and a mistyped name would
    /// make the number even. If the number is even, an interrupted replacement may have removed the member: the cluster keeps no trace.
    pub(super) fn refuse_unknown_member(&self, view: &ClusterView) -> Option<StepRefusal> {
        let (voters, selector) = (view.voters().count(), self.unknown.as_ref()?);
        (voters % 2 == 1).then(|| StepRefusal {
            code: RefusalCode::NotAMember,
            message: format!(
                "{} is not a member, and {} voters tolerate no more failures than {voters}",
                crate::units::escape_word(selector),
                voters + 1
            ),
            remedy: "check the name with `member list`. To resume an interrupted replacement, use `change resume`. To add a \
                     member, use `member add`"
                .to_owned(),
        })
    }

    /// Refuses to replace a learner by a voter if the number of voters is odd, because no voter seems to be missing then.
    pub(super) fn refuse_learner(&self, view: &ClusterView) -> Option<StepRefusal> {
        let (voters, target) = (view.voters().count(), self.old.or(self.new)?);
        let is_extra_learner = target.member.is_learner && voters % 2 == 1;
        is_extra_learner.then(|| StepRefusal {
            code: RefusalCode::NotAVoter,
            message: format!(
                "{} is a learner, its replacement would be a voter, and {} voters tolerate no more failures than {voters}",
                view.member_label(target.member.id),
                voters + 1
            ),
            remedy: "to replace it by a learner, use `member remove` and `member add`. To make it a voter, use `member promote`"
                .to_owned(),
        })
    }

    /// Refuses to remove a member without stopping it if the state of its process is unknown.
    pub(super) fn refuse_unknown_process(&self, view: &ClusterView) -> Option<StepRefusal> {
        let old = self.old.filter(|old| old.member.name != self.name)?;
        let host =
            view.hosting.find_host(&old.member.name).filter(|_| !view.hosting.knows_process(&old.member.name))?;
        let why = match &host.view.data {
            DataOwner::Unknown(why) => why.as_str(),
            _ => "its host does not report it",
        };
        Some(StepRefusal {
            code: RefusalCode::ProcessUnknown,
            message: format!("it is unknown whether the process of {} runs: {why}", old.member.display_name()),
            remedy:
                "make its host reachable, or make sure that the process is stopped and pass `--allow process_unknown`"
                    .to_owned(),
        })
    }
}
