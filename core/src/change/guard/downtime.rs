//! Guards for actions that take a member down, and for actions on its host.

use super::membership::check_quorum_not_corrupt;
use super::{RefusalCode, StepRefusal, refusal};
use crate::change::downgrade::{DowngradeStage, derive_progress, refuse_unsupported_downgrade};
use crate::change::judge::checks::REACH_ALL;
use crate::change::plan::member_label;
use crate::change::view::{ClusterView, MemberVerdict, MemberView};
use crate::host::{DataOwner, HostProcessState, HostView};
use crate::id::MemberId;
use crate::rpc::AlarmKind;
use crate::version::Version;

/// The largest allowed lag of the other members, in log entries, when a member is taken down. Members are not asked at the same instant, so
/// under many writes they always appear to lag.
pub(crate) const MAX_OTHERS_LAG: i64 = 1_000;

/// The first versions in which applying a raft snapshot during a defragmentation does not corrupt data (etcd pull requests 20650 and
/// 20653).
const DEFRAG_WHILE_CATCHING_UP: &[Version] = &[Version::new(3, 5, 23), Version::new(3, 6, 5)];
/// The first versions in which a crash during a defragmentation does not corrupt data (etcd pull request 14685). Versions before 3.5 do not
/// have this bug.
const DEFRAG_KEEPS_INDEX: &[Version] = &[Version::new(3, 5, 6), Version::new(3, 6, 0)];

pub(super) fn check_restart(view: &ClusterView, id: MemberId, name: &str, refusals: &mut Vec<StepRefusal>) {
    check_others_available(view, id, refusals);
    check_version_skew(view, refusals);
    if view.get(id).is_some_and(MemberView::is_serving) {
        check_downgrade_ready(view, refusals);
    }
    check_own_host(view, id, name, refusals);
}

/// Checks the host of a member that is started again, whether or not it is stopped first.
pub(super) fn check_own_host(view: &ClusterView, id: MemberId, name: &str, refusals: &mut Vec<StepRefusal>) {
    check_host_identity(view, id, name, refusals);
    check_data_present(view, view.get(id), name, refusals);
}

/// Checks that the other members can serve while this one is down.
fn check_others_available(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    check_no_corrupt_alarm(view, refusals);
    check_others_serve(view, id, refusals);
    check_others_lag(view, id, refusals);
}

pub(super) fn check_stop(view: &ClusterView, id: MemberId, name: &str, refusals: &mut Vec<StepRefusal>) {
    if let Some(last) = view.get(id).filter(|m| view.is_waiting_for_quorum(m))
        && view.voters().all(|m| m.member.id == id || m.known_status().is_none())
    {
        let message = format!("{} is the last member that runs with the data", last.member.display_name());
        refusals.push(refusal(RefusalCode::LastVoter, message, "leave it running, and start the others"));
    }
    check_quorum_not_corrupt(view, id, refusals);
    check_host_identity(view, id, name, refusals);
}

/// Refuses to take a member down while members have different data, because the correct data is not known yet.
fn check_no_corrupt_alarm(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let Some(alarm) = view.alarms.iter().find(|alarm| alarm.kind == AlarmKind::Corrupt) else { return };
    let known = view.get(alarm.member_id);
    let label = known.map_or_else(|| "an unknown member".to_owned(), |m| m.member.display_name_with_id());
    let message = format!("{label} has a CORRUPT alarm, so members have different data");
    let remedy = match known {
        Some(member) => format!("check `hash`, then run `member replace {}` first", member.member.command_name()),
        None => "`hash` shows which member differs; replace it first".to_owned(),
    };
    refusals.push(refusal(RefusalCode::CorruptAlarm, message, remedy));
}

/// Checks that the process on a host is the expected member. The data dir identifies it; without data, the name of the process does.
fn check_host_identity(view: &ClusterView, id: MemberId, name: &str, refusals: &mut Vec<StepRefusal>) {
    let Some(host) = view.hosting.find_host(name).map(|host| &host.view) else { return };
    if let Some(foreign) = find_foreign_data(view, host) {
        refusals.push(foreign);
        return;
    }
    let message = match (&host.data, &host.configured_name) {
        (DataOwner::Member { member, .. }, _) => {
            let Some(found) = view.get(*member) else { return };
            // The expected id may be unknown, and is then zero. No real id is zero.
            let other = *member != id && id != MemberId(0);
            if !other && (found.member.name == name || !found.member.has_started()) {
                return;
            }
            format!(
                "the host of {name} runs {}, not {}",
                member_label(view, *member),
                if other { id.to_string() } else { name.to_owned() }
            )
        }
        _ if host.process != HostProcessState::Running => return,
        (_, Some(called)) if called == name => return,
        (_, Some(called)) => {
            format!("the process on the host of {name} is named {}", crate::units::escape_word(called))
        }
        (data, None) => {
            let why = match data {
                DataOwner::Unknown(why) => why,
                _ => "the data dir in the profile has no data",
            };
            format!("cannot identify the process on the host of {name}: {why}")
        }
    };
    // The code differs from that of a stale plan: a user who allows a stale plan does not mean to stop another member.
    let remedy = "correct the host and directories in the profile; if the member was replaced meanwhile, run it again";
    refusals.push(refusal(RefusalCode::DataInUse, message, remedy));
}

/// Returns a refusal if the host has data of another cluster.
fn find_foreign_data(view: &ClusterView, host: &HostView) -> Option<StepRefusal> {
    let DataOwner::Member { cluster, .. } = &host.data else { return None };
    let message = format!("the data dir of {} belongs to another cluster, {cluster}", host.name);
    let remedy = "check the host, the data dir and the endpoints in the profile. If they are right, this machine has founded a cluster of \
                  its own: a replacement with `--allow data_in_use` keeps its data under another name";
    (*cluster != view.cluster_id).then(|| refusal(RefusalCode::DataInUse, message, remedy))
}

pub(super) fn check_defragment(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    check_others_available(view, id, refusals);
    let Some(target) = view.get(id) else { return };
    if view.is_not_reached(target) {
        let message = format!("{} cannot be defragmented from here", target.member.display_name());
        refusals.push(refusal(RefusalCode::NotServing, message, REACH_ALL));
    } else if !target.is_serving() {
        let message = format!("{} does not serve, so it cannot be defragmented", target.member.display_name());
        refusals.push(refusal(RefusalCode::NotServing, message, "make it healthy first; `health` shows the cause"));
    }
    let Some(version) = target.etcd_version() else { return };
    let is_3_5_or_later = version >= Version::new(3, 5, 0);
    if is_3_5_or_later && !version.has_backport(DEFRAG_KEEPS_INDEX) {
        let message = format!("etcd {version} can lose entries if it exits during a defragmentation");
        refusals.push(refusal(RefusalCode::KnownCorruption, message, "upgrade it to 3.5.6 or newer first"));
    }
    let behind = view.members.iter().find(|m| is_catching_up(view, m));
    if let (true, false, Some(behind)) = (is_3_5_or_later, version.has_backport(DEFRAG_WHILE_CATCHING_UP), behind) {
        let label = member_label(view, behind.member.id);
        let message =
            format!("{label} is catching up, and etcd {version} can corrupt data received during a defragmentation");
        refusals.push(refusal(
            RefusalCode::KnownCorruption,
            message,
            "wait until it has caught up, or upgrade to 3.5.23 or 3.6.5",
        ));
    }
}

fn is_catching_up(view: &ClusterView, member: &MemberView) -> bool {
    view.member_lag(member).is_none_or(|lag| lag > MAX_OTHERS_LAG)
}

/// Checks that all other voters serve. A member that does not serve itself can be restarted while others do not either.
fn check_others_serve(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    if view.get(id).is_some_and(|m| !m.is_serving()) {
        return;
    }
    let sick = view.voters().filter(|m| m.member.id != id && !m.is_serving()).map(|m| m.member.display_name());
    let sick = sick.collect::<Vec<_>>().join(", ");
    if !sick.is_empty() {
        let message = format!("another voter does not serve: {sick}");
        refusals.push(refusal(RefusalCode::OthersUnhealthy, message, suggest_healthy_voters(view, Some(id))));
    }
}

/// Suggests how to make the voters other than `except` healthy. All refusals with this cause have the same remedy, so that the help of an
/// error has it once.
pub(super) fn suggest_healthy_voters(view: &ClusterView, except: Option<MemberId>) -> String {
    let sick: Vec<_> = view.voters().filter(|m| Some(m.member.id) != except && !m.is_serving()).collect();
    // A restart does not help against a certificate or a network.
    let stopped = sick.iter().filter(|m| view.judge_member(m) == MemberVerdict::Down);
    let (empty, stopped): (Vec<&MemberView>, Vec<_>) =
        stopped.partition(|m| view.host_data(&m.member.name) == Some(&DataOwner::None));
    let names = stopped.iter().map(|m| m.member.command_name()).collect::<Vec<_>>().join(",");
    if !names.is_empty() {
        format!(
            "make the other voters healthy first: `health` shows the cause, `rolling-restart --members {names}` restarts them, and \
             `member remove` removes lost ones"
        )
    } else if let Some(empty) = empty.first() {
        format!("replace the voter without data first, with `member replace {}`", empty.member.command_name())
    } else if sick.iter().any(|m| view.is_not_reached(m)) {
        REACH_ALL.to_owned()
    } else if sick.iter().any(|m| m.member.has_started()) {
        "make the other voters healthy first; `doctor` shows the cause".to_owned()
    } else {
        "start the other voters first, or remove them with `member remove`; `health` shows them".to_owned()
    }
}

fn check_others_lag(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    let others = view.members.iter().filter(|m| m.member.id != id);
    let behind = others.filter_map(|m| view.member_lag(m).map(|lag| (m, lag))).find(|(_, lag)| *lag > MAX_OTHERS_LAG);
    if let Some((behind, lag)) = behind {
        let label = behind.member.display_name();
        let message =
            format!("{label} is {lag} log entries behind; at most {MAX_OTHERS_LAG} are safe while a member is down");
        refusals.push(refusal(
            RefusalCode::OthersLagging,
            message,
            "wait until it has caught up; `status` shows its lag",
        ));
    }
}

fn check_version_skew(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let minors = || view.members.iter().filter_map(MemberView::etcd_version).map(|v| (v.major, v.minor));
    if let (Some(oldest), Some(newest)) = (minors().min(), minors().max())
        && (oldest.0 != newest.0 || newest.1 - oldest.1 > 1)
    {
        let message = format!("members run etcd {}.{} and {}.{}", oldest.0, oldest.1, newest.0, newest.1);
        let remedy = "etcd supports two adjacent minor versions in a cluster; upgrade the oldest member first";
        refusals.push(refusal(RefusalCode::VersionSkew, message, remedy));
    }
}

/// Checks that the data is ready for the older version, because a restart during a downgrade may start it.
fn check_downgrade_ready(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let progress = derive_progress(view);
    if progress.stage == DowngradeStage::Preparing {
        refusals.push(refusal(
            RefusalCode::VersionSkew,
            progress.reason,
            "wait until `downgrade status` shows that it is ready",
        ));
    }
}

/// Refuses changes during a version change, except those that it needs.
pub(super) fn check_no_version_change(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    check_version_skew(view, refusals);
    if let Some(version) = view.downgrade_target() {
        let message = format!("a downgrade to {} is in progress", crate::units::escape_word(version));
        refusals.push(refusal(RefusalCode::VersionSkew, message, "finish it, or cancel it with `downgrade cancel`"));
    }
}

/// Checks that the data to archive belongs to no current member. A started member that loses its data cannot rejoin (etcd issues 10254,
/// 20269 and 21178). So the ID in the data dir decides, not the earlier steps.
pub(super) fn check_archive_data(view: &ClusterView, name: &str, refusals: &mut Vec<StepRefusal>) {
    let Some(host) = view.hosting.find_host(name).map(|host| &host.view) else { return };
    if host.process == HostProcessState::Running {
        let message = format!("{name} is still running and uses its data");
        refusals.push(refusal(RefusalCode::ProcessRuns, message, "stop it first"));
    }
    if let Some(foreign) = find_foreign_data(view, host) {
        refusals.push(foreign);
        return;
    }
    let (message, remedy) = match &host.data {
        DataOwner::Member { member, .. } if view.get(*member).is_some() => {
            let message =
                format!("the data dir of {name} belongs to {}, which is a member", member_label(view, *member));
            let own = view.get(*member).is_some_and(|m| m.member.name == name || !m.member.has_started());
            let remedy = if own {
                "remove that member first; a started member cannot rejoin without its data"
            } else {
                "correct the host and data dir in the profile; that member needs its data"
            };
            (message, remedy)
        }
        // The data of a removed member can always be archived.
        DataOwner::Unknown(why) if host.process == HostProcessState::Unknown || is_still_listed(view, name) => {
            (format!("cannot identify the data of {name}: {why}"), "check its data dir")
        }
        _ => return,
    };
    refusals.push(refusal(RefusalCode::DataInUse, message, remedy));
}

/// Returns whether the member list has this name, or a started member with the peer URLs of this host.
fn is_still_listed(view: &ClusterView, name: &str) -> bool {
    let urls = view.hosting.find_host(name).and_then(|host| host.peer_urls.as_ref());
    view.members.iter().any(|m| m.member.name == name)
        || urls.is_some_and(|urls| view.find_by_peer_urls(urls).is_some_and(|m| m.member.has_started()))
}

/// Checks that a started member still has its data. Without it the member cannot rejoin (etcd issues 10254, 20269 and 21178): its log is
/// empty, but the leader continues after the last entry that the member acknowledged.
fn check_data_present(view: &ClusterView, member: Option<&MemberView>, name: &str, refusals: &mut Vec<StepRefusal>) {
    let Some(member) = member.filter(|m| m.member.has_started() && !m.is_serving()) else { return };
    if view.host_data(name) == Some(&DataOwner::None) {
        let label = member.member.display_name();
        let message = format!("{label} has started before, but its data dir has no data, so it cannot rejoin");
        let remedy = format!(
            "run `member replace {}`; if its data is elsewhere, correct `data_dir` in the profile",
            member.member.command_name()
        );
        refusals.push(refusal(RefusalCode::DataMissing, message, remedy));
    }
}

/// Checks that a member starts with its own data, or with none if it has never had any.
pub(super) fn check_start(view: &ClusterView, name: &str, peer_urls: &[String], refusals: &mut Vec<StepRefusal>) {
    let Some(host) = view.hosting.find_host(name).map(|host| &host.view) else { return };
    let there = view.find_by_peer_urls(peer_urls);
    check_data_present(view, there, name, refusals);
    if let Some(foreign) = find_foreign_data(view, host) {
        refusals.push(foreign);
    } else if let DataOwner::Member { member, cluster } = &host.data
        && there.is_some_and(|m| m.member.id != *member)
    {
        let message = format!("the data dir of {name} belongs to member {member} of cluster {cluster}");
        refusals.push(refusal(RefusalCode::DataInUse, message, "move that data away first"));
    }
}

/// Checks that a downgrade is by one minor version, from 3.6 or later. An older server would apply the request and respond with a timeout.
pub(super) fn check_downgrade(view: &ClusterView, wanted: &str, refusals: &mut Vec<StepRefusal>) {
    let (Some(oldest), Some(wanted)) = (view.oldest_version(), Version::parse(wanted)) else { return };
    let silent: Vec<_> = view
        .members
        .iter()
        .filter(|m| m.member.has_started() && m.etcd_version().is_none())
        .map(|m| m.member.display_name())
        .collect();
    if !silent.is_empty() {
        let message =
            format!("the version of {} is unknown, and all members must be downgraded together", silent.join(", "));
        refusals.push(refusal(
            RefusalCode::OthersUnhealthy,
            message,
            "make it healthy first; `health` shows the cause",
        ));
    }
    if let Some(objection) = refuse_unsupported_downgrade(view) {
        refusals.push(objection);
    } else if (oldest.major, oldest.minor) != (wanted.major, wanted.minor.saturating_add(1)) {
        let message =
            format!("etcd {oldest} can only be downgraded to {}.{}", oldest.major, oldest.minor.saturating_sub(1));
        refusals.push(refusal(RefusalCode::ServerWouldRefuse, message, "downgrade by one minor version at a time"));
    }
}
