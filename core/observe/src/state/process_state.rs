//! The state of a member by its process, its ports and its log. Everything here is pure.

use etcdsh_host::{DiskSummary, ExitCause};
use itertools::Itertools;

use super::MemberState;
use super::advice::ReasonBasis;
use super::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use crate::refusal::MAX_OTHERS_LAG;
use crate::view::shorten_failure;

/// The end of the reason for a member whose disk only a real change may read.
const DISK_SKIPPED: &str = "its disk was not read";

/// Returns the state of a member whose data are not known to be bad.
pub(super) fn judge_process(
    all: &ClusterEvidence,
    member: &MemberEvidence,
) -> (MemberState, String, Option<ReasonBasis>) {
    if member.is_serving {
        let lag = member.view.as_ref().and_then(|view| all.view.member_lag(view));
        return match lag.filter(|lag| *lag > MAX_OTHERS_LAG) {
            Some(lag) => (MemberState::Lagging, format!("it is {lag} Raft entries behind"), None),
            None => (MemberState::Healthy, String::new(), None),
        };
    }

    if let Some(layout) = all.layout.as_ref().filter(|layout| layout.is_scaled_away(&member.name)) {
        let reason = format!("it has no pod, because {}; {DISK_SKIPPED}", layout.describe_replicas());
        return (MemberState::Unknown, reason, Some(ReasonBasis::ScaledAway));
    }
    if all.is_not_reached(member) {
        let reason = "it is unreachable from this host, but nothing shows that it has failed";
        return (MemberState::Unknown, reason.to_owned(), None);
    }
    if member.access_failure().is_some() {
        let failure = describe_failed_request(member).unwrap_or_default();
        return (MemberState::Unknown, format!("it is running, but this host cannot connect to it: {failure}"), None);
    }

    if let Some(summary) = &member.details.summary
        && let Some((state, reason)) = judge_summary(all, member, summary)
    {
        let reason = format!("{reason}; its database and its WAL were not verified");
        return (state, reason, Some(ReasonBasis::DiskSummary));
    }

    let (state, reason) = judge_host(all, member);
    (state, reason, None)
}

fn describe_failed_request(member: &MemberEvidence) -> Option<String> {
    let view = member.view.as_ref()?;
    Some(shorten_failure(view, &view.first_failure()?.message))
}

/// Returns the state of a member that does not serve, by as much as was read of its host.
fn judge_host(all: &ClusterEvidence, member: &MemberEvidence) -> (MemberState, String) {
    let view = member.view.as_ref();
    let unknown = |reason: String| (MemberState::Unknown, reason);

    let responds = view.is_some_and(|view| view.known_status().is_some()) || member.peer_port == Some(Ok(()));
    if member.details.is_disk_skipped {
        return judge_without_disk(member, responds);
    }

    if member.process == ProcessFact::Unknown && !member.has_host {
        if responds {
            return (MemberState::Waiting, "it is running, but is not a part of a quorum".to_owned());
        }
        if member.is_unstarted() {
            let start = if all.view.confirmed { "has never started" } else { "is not known to have started" };
            return (MemberState::Unstarted, format!("it was added, but {start}"));
        }
    }

    if let Err(why) = &member.disk {
        if member.is_unlisted {
            return unknown(format!(
                "it was a member when the cluster was last seen, but is not in the member list on the disks, and cannot be read: {why}"
            ));
        }
        if member.has_host {
            return unknown(format!("its host or its disk cannot be read: {why}"));
        }
        if let Some(own) = view
            && all.view.shares_name(&own.member)
        {
            return unknown(format!(
                "it does not serve, and shares the name {} with another member",
                own.member.display_name()
            ));
        }
    }
    if member.process == ProcessFact::Unknown || member.disk.is_err() {
        return unknown(format!(
            "{}, and the profile has no host for it",
            describe_failed_request(member).as_deref().unwrap_or("it does not respond")
        ));
    }

    judge_known_process(all, member)
}

/// Returns the state of a member whose process and disk were both read.
fn judge_known_process(all: &ClusterEvidence, member: &MemberEvidence) -> (MemberState, String) {
    let held = member.copy().map(|copy| format!(" ({})", copy.describe())).unwrap_or_default();

    if member.process == ProcessFact::Running {
        if let Some(found) = member.details.obstacles.iter().find(|found| found.allows_start) {
            return (MemberState::Waiting, format!("it is running{held}, but {}", found.problem));
        }
        if member.details.is_locked {
            return (MemberState::Waiting, "it is running, and the cluster rejects the login".to_owned());
        }
        if all.members.iter().any(|other| other.has_own_quorum && other.may_run()) {
            return (MemberState::Waiting, format!("it is running{held}, and may be serving beside a second leader"));
        }
        return (MemberState::Waiting, format!("it is running{held}, but is not a part of a quorum"));
    }
    if member.process == ProcessFact::Frozen {
        return (MemberState::Frozen, format!("its process is frozen, and its data is intact{held}"));
    }
    if let Some(found) = judge_obstacles(member) {
        return found;
    }

    let process = describe_missing_process(member);
    let reason = match &member.details.earlier_failure {
        Some(failure) => format!("its data is intact{held}; its last start failed ({failure}), and is tried again"),
        None => format!("{process}, and its data is intact{held}"),
    };
    (MemberState::Stopped, reason)
}

fn describe_missing_process(member: &MemberEvidence) -> &'static str {
    if member.details.keeps_restarting { "it keeps restarting" } else { "it is stopped" }
}

/// Returns the state of a member without a process, if it would not get one. The same problem is named only once.
pub(super) fn judge_obstacles(member: &MemberEvidence) -> Option<(MemberState, String)> {
    let obstacles = member.details.obstacles.iter().filter(|found| !found.allows_start).collect_vec();
    if obstacles.is_empty() || !matches!(member.process, ProcessFact::Stopped | ProcessFact::Restarting) {
        return None;
    }

    let is_full = obstacles.iter().all(|found| found.cause == Some(ExitCause::DiskFull));
    let reason = obstacles.iter().map(|found| &found.problem).unique().join("; ");
    Some((if is_full { MemberState::DiskFull } else { MemberState::CannotStart }, reason))
}

/// Returns the state of a member of whose disk only a summary was read; none if that is too little.
fn judge_summary(
    all: &ClusterEvidence,
    member: &MemberEvidence,
    summary: &DiskSummary,
) -> Option<(MemberState, String)> {
    if member.process == ProcessFact::Unknown {
        return None;
    }

    let owner = member.owner.map(|owner| owner.member);
    let is_own = owner.is_some() && owner == member.view.as_ref().map(|view| view.member.id);
    // A member that has bootstrapped alone has the same cluster ID, and lacks the others too.
    let has_most_hosts = all.view.members.len() * 2 > all.members.len();
    let is_removed = all.view.confirmed && has_most_hosts && owner.is_some_and(|id| all.view.get(id).is_none());

    if is_removed {
        return Some((MemberState::Removed, "it has the data of a member that was removed".to_owned()));
    }

    // Pages that a process writes while they are read look corrupt.
    match member.process {
        ProcessFact::Running if is_own => {
            return Some((MemberState::Waiting, "it is running, but is not a part of a quorum".to_owned()));
        }
        ProcessFact::Frozen if is_own => return Some((MemberState::Frozen, "its process is frozen".to_owned())),
        ProcessFact::Running | ProcessFact::Frozen => return None,
        _ => {}
    }

    let revision = match &summary.revision {
        Ok(revision) => revision,
        Err(problem) => return Some((MemberState::CorruptDatabase, problem.clone())),
    };
    if !summary.has_wal {
        return Some((MemberState::CorruptWal, "its WAL is missing".to_owned()));
    }
    if is_own && member.exit.is_none() && judge_obstacles(member).is_none() {
        return Some((MemberState::Stopped, format!("{} at revision {revision}", describe_missing_process(member))));
    }
    judge_log(member)
}

/// Returns the state that the last exit of a member suggests.
fn judge_log(member: &MemberEvidence) -> Option<(MemberState, String)> {
    if let Some(found) = judge_obstacles(member) {
        return Some(found);
    }

    let (cause, quote) = member.exit.as_ref().filter(|(cause, _)| cause.is_in_data())?;
    let (state, shown) = match cause {
        ExitCause::CorruptDatabase => (MemberState::CorruptDatabase, "a corrupt database"),
        ExitCause::CorruptWal | ExitCause::LostSnapshot => (MemberState::CorruptWal, "a corrupt WAL"),
        ExitCause::OtherData => (MemberState::Diverged, "that its data differs"),
        _ => (MemberState::StaleData, "outdated data"),
    };
    Some((state, format!("its log shows {shown} ({quote})")))
}

/// Returns the state of a member by its ports and its log alone.
fn judge_without_disk(member: &MemberEvidence, responds: bool) -> (MemberState, String) {
    let (state, reason) = match judge_log(member) {
        Some((state, reason)) => (state, Some(reason)),
        None if responds => (MemberState::Waiting, Some("it is running, but is not a part of a quorum".to_owned())),
        None => (MemberState::Unknown, None),
    };
    (state, reason.into_iter().chain([DISK_SKIPPED.to_owned()]).join("; "))
}
