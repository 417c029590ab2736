//! The operation `member promote`.

use crate::change::actions::PromoteMember;
use crate::member::MemberRef;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Learner to promote: name, ID in hex, or URL.
        member: MemberRef,
    ) {}
}

pub struct MemberPromote;

impl ClusterChange for MemberPromote {
    const CARD: OperationCard = OperationCard {
        name: "member promote",
        summary: "Promote a learner to a voter.",
        details: "The learner may be at most 100 raft entries behind. The command waits for that, for as long as \
                  `--wait` says. `can`, and the command with `--dry-run`, report the lag instead. etcd itself \
                  promotes a learner that has nine tenths of the leader's log, which can leave millions of entries \
                  missing. A learner that does not answer is refused. A member that is already a voter is refused \
                  too, because that is usually a mistake.",
        search: &["etcdctl", "voter", "learner", "vote"],
        examples: &[example!("Promote a learner", member = "infra4")],
        ..changes(Capability::Membership)
    };
    type Args = Args;

    fn plan(view: &ClusterView, Args { member }: Args) -> Result<ChangePlan> {
        let target = view.select_member(&member)?;
        if !target.member.is_learner {
            let problem = format!("names {}, which is already a voter", target.member.display_name());
            return Err(BadArgument::invalid("member", problem, "run `member list` to find the learners").into());
        }
        Ok(ChangePlan::new(Self::CARD.name, view)
            .with_resume_argument("member", target.member.id.to_string())
            .with_step(PromoteMember { who: target.member.id.into() }, "requested"))
    }
}
