//! etcd's own rules for membership changes, used to predict its response. They come from `server/etcdserver/server.go` and
//! `server/etcdserver/api/membership/cluster.go`. They apply with `--strict-reconfig-check`, which is on by default.
//!
//! A member is "started" once it has published its name. It is "connected" if the member that gets the request has had a connection to it
//! for five seconds. Here, a member that responds to us, or is only out of our reach, counts as connected.

use crate::change::plan::ChangeAction;
use crate::change::view::{ClusterView, MemberView, PeerEvidence, quorum_of};
use crate::id::MemberId;
use crate::version::Version;

/// The first versions in which a member can be added while another one is down, if a quorum of the new size is connected. Before, every
/// voter must be connected (etcd pull requests 21667 and 21669).
const ADD_NEEDS_ONLY_A_QUORUM: &[Version] = &[Version::new(3, 5, 30), Version::new(3, 6, 11)];

/// The number of learners that a server accepts by default; see `--max-learners`.
pub(crate) const MAX_LEARNERS: usize = 1;
const TOO_MANY_LEARNERS: &str = "etcdserver: too many learner members in cluster";
/// The first version with `--max-learners`.
const HAS_MAX_LEARNERS: Version = Version::new(3, 6, 0);

/// The share of the leader's log that a learner needs for its promotion.
const PROMOTION_LOG_SHARE: f64 = 0.9;

/// Checks whether the server would accept an action, and apply it in time.
///
/// # Errors
/// The predicted response, in etcd's words.
pub fn check_accepted(action: &ChangeAction, view: &ClusterView) -> Result<(), String> {
    match action {
        ChangeAction::AddMember { peer_urls, learner, .. } => check_add(view, peer_urls, *learner)?,
        ChangeAction::RemoveMember { id } => check_remove(view, *id)?,
        ChangeAction::PromoteMember { who } => check_promote(view, who.find_member(view))?,
        ChangeAction::UpdatePeerUrls { id, peer_urls } => {
            require_member(view, *id)?;
            let others = view.members.iter().filter(|m| m.member.id != *id);
            check_urls_free(others, peer_urls)?;
        }
        ChangeAction::MoveLeader { to, .. } => return check_transfer(view, *to),
        ChangeAction::Defragment { id, .. } if view.get(*id).is_some_and(|m| m.member.is_learner) => {
            return Err("etcdserver: rpc not supported for learner".to_owned());
        }
        // etcd has no membership rule for the other actions.
        _ => return Ok(()),
    }
    // An accepted change is proposed, and times out without a quorum.
    if view.working_voters() < view.quorum_size() {
        return Err("etcdserver: request timed out".to_owned());
    }
    Ok(())
}

/// Returns whether a rejection depends on a setting that servers do not report. Then only a request shows the real response.
pub fn depends_on_settings(answer: &str, view: &ClusterView) -> bool {
    answer == TOO_MANY_LEARNERS && view.oldest_version().is_some_and(|version| version >= HAS_MAX_LEARNERS)
}

fn is_connected(member: &&MemberView) -> bool {
    member.known_status().is_some() || member.evidence != PeerEvidence::None
}

fn has_started(member: &&MemberView) -> bool {
    member.member.has_started()
}

fn require_member(view: &ClusterView, id: MemberId) -> Result<&MemberView, String> {
    view.get(id).ok_or_else(|| "etcdserver: member not found".to_owned())
}

fn check_urls_free<'a>(mut others: impl Iterator<Item = &'a MemberView>, urls: &[String]) -> Result<(), String> {
    match others.any(|m| m.member.peer_urls.iter().any(|url| urls.contains(url))) {
        true => Err("etcdserver: Peer URLs already exists".to_owned()),
        false => Ok(()),
    }
}

const NOT_ENOUGH_STARTED: &str = "etcdserver: re-configuration failed due to not enough started members";
const UNHEALTHY_CLUSTER: &str = "etcdserver: unhealthy cluster";

fn check_add(view: &ClusterView, urls: &[String], learner: bool) -> Result<(), String> {
    let voters = view.voters().count();
    let needed = quorum_of(voters + 1);
    let started = view.voters().filter(has_started).count();
    // A cluster of one can always grow, since there is no other voter.
    if !learner && voters > 1 && started < needed {
        return Err(NOT_ENOUGH_STARTED.to_owned());
    }
    let connected = view.voters().filter(is_connected).count();
    let by_quorum = view.oldest_version().is_none_or(|version| version.has_backport(ADD_NEEDS_ONLY_A_QUORUM));
    let enough = if by_quorum { voters == 1 || connected >= needed } else { connected == voters };
    if !enough {
        return Err(UNHEALTHY_CLUSTER.to_owned());
    }
    if learner && view.learners().count() >= MAX_LEARNERS {
        return Err(TOO_MANY_LEARNERS.to_owned());
    }
    check_urls_free(view.members.iter(), urls)
}

fn check_remove(view: &ClusterView, id: MemberId) -> Result<(), String> {
    let target = require_member(view, id)?;
    if target.member.is_learner {
        return Ok(());
    }
    let rest: Vec<_> = view.voters().filter(|m| m.member.id != id).collect();
    let needed = quorum_of(rest.len());
    if rest.iter().copied().filter(has_started).count() < needed {
        return Err(NOT_ENOUGH_STARTED.to_owned());
    }
    // A voter that is down is not part of the working quorum, so its removal cannot break it.
    if is_connected(&target) && rest.iter().copied().filter(is_connected).count() < needed {
        return Err(UNHEALTHY_CLUSTER.to_owned());
    }
    Ok(())
}

fn check_transfer(view: &ClusterView, to: MemberId) -> Result<(), String> {
    let target = view.get(to).filter(|m| !m.member.is_learner);
    let target = target.ok_or("etcdserver: bad leader transferee")?;
    view.find_leader().ok_or("etcdserver: no leader")?;
    // The server does not check whether the member responds; the leader waits for it to take over.
    target.known_status().ok_or("etcdserver: request timed out, leader transfer took too long")?;
    Ok(())
}

/// Predicts the promotion of a learner. The leader uses its own record of the learner's log. It keeps the record of a learner that has
/// died, so it may promote that one. Only the leader sees this record, so here the answer is no.
fn check_promote(view: &ClusterView, target: Option<&MemberView>) -> Result<(), String> {
    let target = target.ok_or("etcdserver: member not found")?;
    if !target.member.is_learner {
        return Err("etcdserver: can only promote a learner member".to_owned());
    }
    let leader = view.find_leader().and_then(MemberView::known_status).map(|status| status.raft_index);
    let learner = target.known_status().map(|status| status.raft_applied_index);
    let ready = match (leader, learner) {
        #[expect(clippy::cast_precision_loss, reason = "the server compares in floats too")]
        (Some(leader), Some(learner)) => learner as f64 >= leader as f64 * PROMOTION_LOG_SHARE,
        _ => false,
    };
    if !ready {
        return Err("etcdserver: can only promote a learner member which is in sync with leader".to_owned());
    }
    let started = view.voters().filter(has_started).count() + 1;
    if started < quorum_of(view.voters().count() + 1) {
        return Err(NOT_ENOUGH_STARTED.to_owned());
    }
    Ok(())
}
