//! The operation `member add`.

use crate::change::actions::AddMember;
use crate::endpoint::parse_peer_urls;
use crate::member::check_member_name;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Name of the new member.
        name: String,
    ) {
        /// Peer URLs of the new member, for example https://10.0.0.4:2380. Required.
        peer_urls: Vec<String>,
        /// Add the member as a voter at once, instead of a learner to promote later.
        voter: bool,
    }
}

pub struct MemberAdd;

impl ClusterChange for MemberAdd {
    const CARD: OperationCard = OperationCard {
        name: "member add",
        summary: "Add a member as a learner.",
        details: "The command only adds the member to the membership list. Start the member next, with an empty data \
                  dir and the settings that the report returns in the column start: ETCD_NAME, ETCD_INITIAL_CLUSTER, \
                  ETCD_INITIAL_ADVERTISE_PEER_URLS and ETCD_INITIAL_CLUSTER_STATE. A learner has no vote and cannot \
                  cost the cluster its quorum. Promote it with `member promote` when it has caught up. Adding the \
                  same peer URLs again before the member has started changes nothing and returns the same settings.",
        search: &["etcdctl", "join", "grow", "scale"],
        examples: &[
            example!(
                "Show what adding a learner would do",
                name = "infra4",
                peer_urls = &["https://10.0.0.4:2380"],
                dry_run = true
            ),
            example!("Add a learner", name = "infra4", peer_urls = &["https://10.0.0.4:2380"]),
        ],
        ..changes(Capability::Membership)
    };
    type Args = Args;

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        let Args { name, peer_urls: given, voter } = args;
        let name = check_member_name(name)?;
        let reason = if voter {
            "`--voter` was given"
        } else {
            "a learner has no vote and cannot cost the cluster its quorum while it catches up"
        };
        let peer_urls = parse_peer_urls(&given)?;
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(AddMember { name, peer_urls, learner: !voter }, reason))
    }
}
