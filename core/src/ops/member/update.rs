//! The operation `member update`.

use crate::change::actions::UpdatePeerUrls;
use crate::endpoint::parse_peer_urls;
use crate::member::MemberRef;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Member name, ID in hex, or URL.
        member: MemberRef,
    ) {
        /// New peer URLs. Required.
        peer_urls: Vec<String>,
    }
}

pub struct MemberUpdate;

impl ClusterChange for MemberUpdate {
    const CARD: OperationCard = OperationCard {
        name: "member update",
        summary: "Change a member's peer URLs.",
        details: "The member must also listen on the new URLs: change its own configuration too. The checks assume \
                  that the member may drop out. The other voters, if there are any, must have a quorum without it.",
        search: &["etcdctl", "address", "rename", "host"],
        examples: &[example!(
            "Show what a new peer URL would do",
            member = "infra2",
            peer_urls = &["https://10.0.0.5:2380"],
            dry_run = true
        )],
        ..changes(Capability::Membership)
    };
    type Args = Args;

    fn plan(view: &ClusterView, Args { member, peer_urls: given }: Args) -> Result<ChangePlan> {
        let id = view.select_member(&member)?.member.id;
        let action = UpdatePeerUrls { id, peer_urls: parse_peer_urls(&given)? };
        Ok(ChangePlan::new(Self::CARD.name, view)
            .with_resume_argument("member", id.to_string())
            .with_step(action, "requested"))
    }
}
