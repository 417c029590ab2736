//! The state of a member by its process, its ports and its log. Everything here is pure.

use etcdsh_host::ExitCause;

use super::MemberState;
use super::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use crate::refusal::MAX_OTHERS_LAG;
use crate::view::shorten_failure;

/// Returns the state of a member whose data are not known to be bad.
pub(super) fn judge_process(all: &ClusterEvidence, member: &MemberEvidence) -> (MemberState, String) {
    let view = member.view.as_ref();
    let failure = view.and_then(|view| Some(shorten_failure(view, &view.first_failure()?.message)));
    let unknown = |reason: String| (MemberState::Unknown, reason);
    if member.is_serving {
        return match view.and_then(|view| all.view.member_lag(view)).filter(|lag| *lag > MAX_OTHERS_LAG) {
            Some(lag) => (MemberState::Lagging, format!("it is {lag} Raft entries behind")),
            None => (MemberState::Healthy, String::new()),
        };
    }
    if view.is_some_and(|view| all.view.is_not_reached(view)) {
        return unknown("it is unreachable from this host, but nothing shows that it has failed".to_owned());
    }
    if member.find_access_failure().is_some() {
        return unknown(format!("it is running, but this host cannot connect to it: {}", failure.unwrap_or_default()));
    }
    let responds = view.is_some_and(|view| view.known_status().is_some()) || member.peer_port == Some(Ok(()));
    let held = member.copy().map(|copy| format!(" ({})", copy.describe())).unwrap_or_default();
    match (member.process, &member.disk, &member.exit) {
        (ProcessFact::Unknown, ..) if !member.has_host && member.is_unstarted() && !responds => {
            let start = if all.view.confirmed { "has never started" } else { "is not known to have started" };
            (MemberState::Unstarted, format!("it was added, but {start}"))
        }
        (ProcessFact::Unknown, ..) if !member.has_host && responds => {
            (MemberState::Waiting, "it is running, but is not a part of a quorum".to_owned())
        }
        (_, Err(why), _) if member.is_unlisted => unknown(format!(
            "it was a member when the cluster was last seen, but is not in the member list on the disks, and cannot be read: {why}"
        )),
        (_, Err(why), _) if member.has_host => unknown(format!("its host or its disk cannot be read: {why}")),
        (_, Err(_), _) if let Some(own) = view.filter(|own| all.view.shares_name(&own.member)) => {
            unknown(format!("it does not serve, and shares the name {} with another member", own.member.display_name()))
        }
        (ProcessFact::Unknown, ..) | (_, Err(_), _) => unknown(format!(
            "{}, and the profile has no host for it",
            failure.as_deref().unwrap_or("it does not respond")
        )),
        (ProcessFact::Running, ..) if all.members.iter().any(|it| it.has_own_quorum && it.may_run()) => {
            (MemberState::Waiting, format!("it is running{held}, and may be serving beside a second leader"))
        }
        (ProcessFact::Running, ..) => {
            (MemberState::Waiting, format!("it is running{held}, but is not a part of a quorum"))
        }
        (ProcessFact::Frozen, ..) => {
            (MemberState::Frozen, format!("its process is frozen, and its data is intact{held}"))
        }
        (_, _, Some((ExitCause::DiskFull, quote))) => (MemberState::DiskFull, format!("its disk is full ({quote})")),
        (_, _, Some((ExitCause::Settings, quote))) => (
            MemberState::CannotStart,
            format!("its last start failed because of its etcd version or its settings ({quote})"),
        ),
        _ => (MemberState::Stopped, format!("it is stopped, and its data is intact{held}")),
    }
}
