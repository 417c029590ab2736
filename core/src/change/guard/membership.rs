//! Guards for changes of the membership and the leader.

use super::{MAX_LAG, RefusalCode, StepRefusal, refusal};
use crate::change::plan::{ChangeAction, MemberSelector, member_label};
use crate::change::view::{ClusterView, MemberView};
use crate::id::MemberId;
use crate::member::find_local_only;
use crate::rpc::AlarmKind;
use crate::version::Version;

/// The first versions in which a learner stays a learner when its peer URLs are updated. Before, it silently becomes a voter (etcd pull
/// requests 21736 and 21737).
const UPDATE_KEEPS_LEARNERS: &[Version] = &[Version::new(3, 5, 31), Version::new(3, 6, 12)];

pub(super) fn check_add(view: &ClusterView, name: &str, urls: &[String], refusals: &mut Vec<StepRefusal>) {
    check_peer_urls_free(view.members.iter(), urls, refusals);
    check_name_free(view, name, refusals);
    check_peer_url_scheme(view.members.iter(), urls, refusals);
}

pub(super) fn check_name_free(view: &ClusterView, name: &str, refusals: &mut Vec<StepRefusal>) {
    if let Some(twin) = view.members.iter().find(|m| !name.is_empty() && m.member.name == name) {
        let message = format!("the name {name:?} is already used by {}", member_label(view, twin.member.id));
        refusals.push(refusal(RefusalCode::NameInUse, message, "choose another name, or remove the old member first"));
    }
}

fn check_peer_urls_free<'a>(
    others: impl Iterator<Item = &'a MemberView>,
    urls: &[String],
    refusals: &mut Vec<StepRefusal>,
) {
    for other in others {
        for url in other.member.peer_urls.iter().filter(|url| urls.contains(url)) {
            let message = format!("peer URL {url} is already used by {}", other.member.display_name());
            let remedy = format!("use another URL, or remove {} first", other.member.display_name());
            refusals.push(refusal(RefusalCode::PeerUrlInUse, message, remedy));
        }
    }
}

/// Checks that all peer URLs use the same scheme. Members with TLS cannot reach members without it, so the new member would never start.
fn check_peer_url_scheme<'a>(
    others: impl Iterator<Item = &'a MemberView>,
    urls: &[String],
    refusals: &mut Vec<StepRefusal>,
) {
    let scheme = |url: &String| url.split_once("://").map(|(scheme, _)| scheme.to_owned());
    let mut used: Vec<_> = others.flat_map(|m| m.member.peer_urls.iter().filter_map(scheme)).collect();
    used.sort();
    used.dedup();
    let [only] = used.as_slice() else { return };
    if let Some(url) = urls.iter().find(|url| scheme(url).as_ref() != Some(only)) {
        let message = format!("all other peer URLs use {only}, but {url} does not");
        refusals.push(refusal(
            RefusalCode::PeerSchemeDiffers,
            message,
            format!(
                "use an {only} URL; to change the scheme of all members, see From http to https in docs/changes.md"
            ),
        ));
    }
}

/// Checks that members on different machines can reach each other. A new member gets every peer URL in the list, so existing wrong URLs
/// count too.
pub(super) fn check_local_urls(action: &ChangeAction, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let changed = match action {
        ChangeAction::AddMember { .. } => None,
        ChangeAction::UpdatePeerUrls { id, .. } => Some(*id),
        _ => return,
    };
    let next = view.predict_after(action);
    let Some(local) = find_local_only(next.members.iter().map(|m| &m.member)) else { return };
    // Members change their addresses one at a time.
    if changed.is_some_and(|changed| changed != local.id) {
        return;
    }
    let urls = local.peer_urls.join(", ");
    let (message, remedy) = match view.get(local.id).filter(|_| changed.is_none()) {
        Some(there) => {
            let label = there.member.display_name();
            let message = format!("{label} has the peer URL {urls}, which members on other machines cannot reach");
            (message, format!("correct it: `member update {} --peer-urls URL`", there.member.command_name()))
        }
        None => {
            let message = format!("only the member's own machine can reach {urls}, but other members run elsewhere");
            (message, "pass `--peer-urls` that the other members can reach".to_owned())
        }
    };
    refusals.push(refusal(RefusalCode::PeerUrlLocal, message, remedy));
}

pub(super) fn check_remove(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    let is_voter = view.get(id).is_some_and(|m| !m.member.is_learner);
    if is_voter && view.voters().count() == 1 {
        let message = "it is the only voter, and a cluster cannot run without voters";
        refusals.push(refusal(
            RefusalCode::LastVoter,
            message,
            "to end a cluster, stop its process and keep its data dir",
        ));
    }
    check_quorum_not_corrupt(view, id, refusals);
}

/// Checks that the quorum does not depend on a member with corrupt data after this voter is gone.
pub(super) fn check_quorum_not_corrupt(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    let corrupt = view.voters().find(|m| m.member.id != id && view.has_alarm(m.member.id, AlarmKind::Corrupt));
    if let Some(corrupt) = corrupt {
        let label = member_label(view, corrupt.member.id);
        let message = format!("{label} has a CORRUPT alarm, and the quorum would depend on it");
        refusals.push(refusal(RefusalCode::CorruptAlarm, message, format!("replace {label} first")));
    }
}

pub(super) fn check_promote(view: &ClusterView, selector: &MemberSelector, refusals: &mut Vec<StepRefusal>) {
    let Some(learner) = selector.find_member(view) else { return };
    match view.member_lag(learner) {
        Some(lag) if lag <= MAX_LAG => {}
        Some(lag) => {
            let message = format!("it is {lag} log entries behind; at most {MAX_LAG} are allowed for a promotion");
            refusals.push(refusal(
                RefusalCode::LearnerLagging,
                message,
                "wait until it has caught up; `status` shows its lag",
            ));
        }
        None => {
            let message = "it does not respond, so its lag is unknown";
            refusals.push(refusal(RefusalCode::LearnerLagging, message, "start it, and wait until it has caught up"));
        }
    }
}

pub(super) fn check_update(view: &ClusterView, id: MemberId, urls: &[String], refusals: &mut Vec<StepRefusal>) {
    let others = || view.members.iter().filter(|m| m.member.id != id);
    check_peer_urls_free(others(), urls, refusals);
    check_peer_url_scheme(others(), urls, refusals);
    let is_learner = view.get(id).is_some_and(|m| m.member.is_learner);
    if let Some(version) = view.oldest_version()
        && is_learner
        && !version.has_backport(UPDATE_KEEPS_LEARNERS)
    {
        let message = format!("etcd {version} turns a learner into a voter when its peer URLs are updated");
        let remedy = "remove the learner and add it with its new URLs, or upgrade etcd first";
        refusals.push(refusal(RefusalCode::UpdatePromotesLearner, message, remedy));
    }
}

pub(super) fn check_transfer(view: &ClusterView, to: MemberId, refusals: &mut Vec<StepRefusal>) {
    let Some(target) = view.get(to) else { return };
    let mut bad = |message: String| {
        let remedy = "choose a healthy follower that has caught up, or omit the member to use the best one";
        refusals.push(refusal(RefusalCode::BadTransferee, message, remedy));
    };
    if target.member.is_learner {
        return bad("it is a learner and cannot lead".to_owned());
    }
    if !target.is_serving() {
        return bad("it does not serve linearizable reads".to_owned());
    }
    match view.member_lag(target) {
        Some(lag) if lag > MAX_LAG => bad(format!("it is {lag} log entries behind")),
        _ => {}
    }
    if view.has_different_data(to) {
        bad("its data differs from the majority".to_owned());
    } else if view.is_unfit_to_lead(to) {
        refusals.push(refusal(RefusalCode::BadTransferee, "it has an alarm", "`alarm list` shows it"));
    }
}
