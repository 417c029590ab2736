//! The operation `leader move`.

use etcdsh_change::actions::MoveLeader;

use super::prelude::*;

args! {
    pub struct Args(
        /// New leader: member name, ID in hex, or URL; by default the healthy follower with the smallest lag.
        member: Option<MemberRef>,
    ) {}
}

pub(crate) struct LeaderMove;

impl ClusterChange for LeaderMove {
    const SPEC: OperationSpec = OperationSpec {
        name: "leader move",
        summary: "Transfer leadership to another voter.",
        details: "The command finds the current leader itself. If the chosen member is already the leader, nothing \
                  is changed.\n\n\
                  The transfer is refused if the chosen member is a learner, lags behind, or does not serve \
                  linearizable reads.",
        search: &["etcdctl", "transfer", "election", "handover", "switch", "switchover", "failover", "change"],
        input: Some(PipedInput::Members),
        examples: &[
            example!("Transfer leadership to the best follower"),
            example!("Transfer leadership to a specific member", member = "infra2"),
        ],
        ..changes(Capability::Maintain)
    };
    type Args = Args;
    type Inputs = Args;

    async fn read_inputs(_: &CallContext<'_>, _: &mut ClusterView, args: Self::Args) -> Result<Self::Args> {
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { member }: Args) -> Result<ChangePlan> {
        let (new_leader, reason) = match &member {
            Some(member) => (view.select_member(member)?, ChangePlan::REQUESTED.to_owned()),
            None => {
                let Some(best) = view.choose_transferee() else {
                    let problem = "is missing, and there is no healthy follower to choose";
                    let help = "run `health` to see which voters serve linearizable reads";
                    return Err(BadArgument::invalid("member", problem, help).into());
                };
                let lag = view.member_lag(best).unwrap_or_default();
                (best, format!("the new leader is the healthy follower with the smallest lag ({lag} entries)"))
            }
        };

        let to = new_leader.member.id;
        let plan = ChangePlan::new(Self::SPEC.name, view).with_resume_argument("member", to.to_string());
        Ok(plan.with_step(MoveLeader { to, from: None }, reason))
    }
}
