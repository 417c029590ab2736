//! Keeps a resumed restore or recovery from discarding writes that were made after its interruption. The plan stores
//! where the Raft logs ended, and the WALs show what has followed.
//!
//! With a restore, the operator gives up all writes until the members stop. If the run is interrupted, the old cluster
//! may go on serving, or be started again. The writes of that time were not given up, so the run must not resume.
//! The task is to find the border between the two in the WAL of each member:
//!
//! ```text
//! index    1      2      3      4         5        6
//! term     2      2      2      3         3        3
//! entry    write  write  write  election  publish  write
//!                      │      │
//!               the plan      the stop, and later a restart
//! ```
//!
//! The plan has stored index 2 and term 2. Write 3 came while the run was preparing. The stop leaves no entry, but a
//! restart does: the member publishes its URLs, in a later term. An election alone proves nothing, because a leader
//! also hands over while it stops. What the log means depends on what the journal says about the stop:
//!
//! | `StopProgress` | the log has a restart, as above | it has none |
//! | --- | --- | --- |
//! | `Done`: the journal has its end | writes after the restart are later: 6 | no write is later |
//! | `Begun`: it has only its beginning, and the WAL ends soon after | writes after the plan are later: 3 and 6 | no write is later |
//! | `Outlasted`: the stop has not begun, or the member went on | writes after the plan are later: 3 and 6 | writes after the plan are later |
//!
//! One later write on one member refuses the resumption, unless it is only to [`OWN_KEYS`], or the `--source` of a
//! recovery has later writes of that cluster too. A WAL that no longer reaches back to the plan counts as having one.
//!
//! Without a WAL to read, a sign of service takes its place: the resumption is refused if the cluster serves now, or was
//! seen serving after the run. That holds for an unreadable WAL, and for the disks of lost members. A host that cannot
//! say whose data it has is skipped here; the gate reads it again before it replaces those data.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::ClusterId;
use etcdsh_base::units::UtcTimestamp;
use etcdsh_base::value::{Value, parse_time};
use etcdsh_host::{DataOwner, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::local_history::runs::{RaftLogEnd, RunRecord};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::revision_samples::find_last_sample;
use etcdsh_observe::serving_pods::open_unless_serving;
use etcdsh_observe::{ClusterView, ObserveDepth, observe_cluster};
use etcdsh_storage::format::wal::{RaftLog, list_unapplied_writes};
use serde::Deserialize;

use super::parse_actions;
use crate::actions::ChangeAction;
use crate::actions::checks::PROBE_KEY;
use crate::actions::recover_cluster::RecoveryStep;
use crate::actions::restore_cluster::connect_any_cluster;
use crate::engine::lock::LOCK_KEY;

/// The keys that etcdsh itself writes. Nothing is lost with them.
pub const OWN_KEYS: [&str; 2] = [LOCK_KEY, PROBE_KEY];
/// A stop whose end the journal lacks counts as the cause of a WAL that ends within this many seconds.
const STOP_SECONDS: i64 = 5;

/// Returns the end of the log of each cluster, from the members that serve and from some WALs.
pub fn list_log_ends<'l>(view: &ClusterView, logs: impl Iterator<Item = &'l RaftLog>) -> Vec<RaftLogEnd> {
    let statuses = view.list_serving_voters().into_iter().filter_map(|voter| voter.known_status());
    let reported = statuses.map(|status| RaftLogEnd {
        cluster: status.cluster_id,
        term: status.raft_term.unsigned_abs(),
        index: status.raft_index.unsigned_abs(),
    });
    let stored = logs.filter_map(|log| {
        Some(RaftLogEnd { cluster: log.owner?.cluster, term: log.last_term, index: log.last_index() })
    });

    let mut ends: Vec<RaftLogEnd> = Vec::new();
    for end in reported.chain(stored) {
        match ends.iter_mut().find(|known| known.cluster == end.cluster) {
            Some(known) => {
                known.term = known.term.max(end.term);
                known.index = known.index.max(end.index);
            }
            None => ends.push(end),
        }
    }
    ends
}

/// Like [`list_log_ends`]. Unless the cluster serves, it reads the WALs of these hosts.
pub async fn read_log_ends(ctx: &CallContext<'_>, view: &ClusterView, hosts: &[&MemberDriver]) -> Vec<RaftLogEnd> {
    let read = async |host: &MemberDriver| RaftLog::read(host.copy_wal_after(ctx, u64::MAX).await.ok()?.path()).ok();
    let hosts = if view.healthy_voters() > 0 { &[] } else { hosts };
    let logs = join_all(hosts.iter().map(|host| read(host))).await;
    list_log_ends(view, logs.iter().flatten())
}

/// Checks that resuming a run discards no later writes. `allow` has the overrides of this call, without those of the
/// run.
///
/// # Errors
/// A member has such writes, or may have them.
pub async fn check_no_later_writes(ctx: &CallContext<'_>, run: &RunRecord, allow: &[RefusalCode]) -> Result<()> {
    // The disks of lost members cannot be read, so any sign of a later quorum has to count.
    let is_overridden = allow.contains(&RefusalCode::NewerData) || allow.contains(&RefusalCode::ClusterServes);
    if run.awaits_rebuild_without_lost() && !is_overridden && was_seen_serving_after(ctx, run, run.cluster_id) {
        return Err(WrittenSinceRun { cluster_id: run.cluster_id, run: run.id.clone(), is_serving: false }.into());
    }

    let source = run.resume_args.get("source").and_then(|name| name.as_str());
    let discards_data = run.is_restore() || source.is_some() || prefers_backup(run);
    if !discards_data || allow.contains(&RefusalCode::ClusterServes) {
        return Ok(());
    }

    let cluster = connect_any_cluster(ctx)?;
    let view = ctx.run_cancellable(observe_cluster(&cluster, ObserveDepth::Reads)).await.ok();
    let serving = view.filter(|view| view.healthy_voters() > 0);

    let mut hosts = MemberDriver::list_in_profile(cluster.profile(), ctx.caller_dirs())?;
    hosts.retain(|host| !run.has_declared_lost(host.member_name()));
    let found = join_all(hosts.iter().map(|host| find_written_cluster(ctx, run, host, serving.as_ref()))).await;
    ctx.check_cancelled().map_err(Error::mark_not_sent)?;

    // A recovery keeps the writes that its source has received too.
    let kept = hosts.iter().zip(&found).find(|(host, _)| Some(host.member_name()) == source);
    let kept = kept.and_then(|(_, cluster)| *cluster);
    let Some(cluster_id) = found.into_iter().flatten().find(|cluster| Some(*cluster) != kept) else { return Ok(()) };

    let is_serving = serving.is_some_and(|view| view.cluster_id == cluster_id);
    if !is_serving && allow.contains(&RefusalCode::NewerData) {
        return Ok(());
    }
    Err(WrittenSinceRun { cluster_id, run: run.id.clone(), is_serving }.into())
}

/// Returns true for a recovery that was allowed to put a backup in the place of other data.
fn prefers_backup(run: &RunRecord) -> bool {
    parse_actions(&run.planned).iter().any(|action| match action {
        ChangeAction::Recovery(RecoveryStep::ChooseSource { request, .. }) => {
            request.backup.is_some() && (request.allows_serving || request.allows_dropped_log)
        }
        _ => false,
    })
}

/// Returns the cluster of a host if it is from before the run, and may have received writes after it.
async fn find_written_cluster(
    ctx: &CallContext<'_>,
    run: &RunRecord,
    host: &MemberDriver,
    serving: Option<&ClusterView>,
) -> Option<ClusterId> {
    let owner = match open_unless_serving(ctx, host).await {
        Some(owner) => owner,
        None => host.read_owner(ctx).await.ok()?,
    };
    let DataOwner::Member { cluster, .. } = owner else { return None };
    let end = run.log_ends.iter().find(|end| end.cluster == cluster);
    let is_old = if run.builds_cluster() { run.list_replaced().contains(&cluster) } else { end.is_some() };
    if !is_old {
        return None;
    }

    let has_served =
        serving.is_some_and(|view| view.cluster_id == cluster) || was_seen_serving_after(ctx, run, cluster);

    // Older journals have no log ends, and the WAL of a serving pod cannot be read.
    let mut has_writes = has_served;
    if let Some(end) = end
        && let Ok(found) = read_later_writes(ctx, host, end, find_stop(ctx, run, host, has_served).await).await
    {
        has_writes = found;
    }
    has_writes.then_some(cluster)
}

fn was_seen_serving_after(ctx: &CallContext<'_>, run: &RunRecord, cluster: ClusterId) -> bool {
    let last_entry = parse_time(&Value::from(run.steps.last().map_or(&run.started, |step| &step.time).as_str()));
    let last_seen = find_last_sample(ctx.caller_dirs(), cluster).map(|(time, _)| time.0);
    last_seen > last_entry
}

/// How far a run has come with the stop of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopProgress {
    /// The run has not begun the stop, or the member has gone on after it began.
    Outlasted,
    /// The journal has only its beginning, but it seems to have worked: the WAL ends within [`STOP_SECONDS`] of it, and
    /// the cluster was not seen serving since.
    Begun,
    /// The journal has its end.
    Done,
}

async fn find_stop(ctx: &CallContext<'_>, run: &RunRecord, host: &MemberDriver, has_served: bool) -> StopProgress {
    let stops_host = |action: ChangeAction| action.stopped_members().contains(&host.member_name());
    let Some(stop) = run.steps.iter().find(|step| ChangeAction::deserialize(&step.action).is_ok_and(stops_host)) else {
        return StopProgress::Outlasted;
    };
    if stop.outcome.as_deref() == Some("done") {
        return StopProgress::Done;
    }

    let stopped_at = parse_time(&Value::from(stop.time.as_str())).unwrap_or_default();
    let stop_age = UtcTimestamp::now().0.saturating_sub(stopped_at) / 1_000_000_000;
    let has_ended_wal = !has_served && host.read_wal_age(ctx).await >= Some(stop_age - STOP_SECONDS);
    if has_ended_wal { StopProgress::Begun } else { StopProgress::Outlasted }
}

async fn read_later_writes(
    ctx: &CallContext<'_>,
    host: &MemberDriver,
    end: &RaftLogEnd,
    stop: StopProgress,
) -> Result<bool> {
    let wal = host.copy_wal_after(ctx, end.index).await?;
    let log = RaftLog::read(wal.path())?;
    if log.start > end.index {
        return Ok(true);
    }

    let Some(last_given_up) = find_last_given_up(&log, end, stop) else { return Ok(false) };
    Ok(list_unapplied_writes(wal.path(), last_given_up, &OWN_KEYS)?.contains(&true))
}

/// Returns the last index that the operator has given up with the run; none if that is true of the whole log. Clients
/// write until the members stop, so the end of the log at the time of the plan is only a lower bound.
fn find_last_given_up(log: &RaftLog, end: &RaftLogEnd, stop: StopProgress) -> Option<u64> {
    // Each entry is paired with the index before it.
    let mut later_terms = (log.start..).zip(&log.entries).filter(|(_, entry)| entry.term > end.term);
    // An election can replace entries that were not committed, so an entry of a later term is new at any index.
    let planned = later_terms.clone().next().map_or(end.index, |(before, _)| before.min(end.index));
    // A member publishes its URLs after each start. An election causes only an empty entry, whose checksum is 0.
    let restart = later_terms.find(|(_, entry)| !entry.is_write && entry.checksum != 0).map(|(before, _)| before);

    match stop {
        StopProgress::Done => restart,
        StopProgress::Begun if restart.is_none() => None,
        StopProgress::Begun | StopProgress::Outlasted => Some(planned),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cluster {cluster_id} has been in use since run {run}, so resuming could discard later writes")]
#[info(code = if *is_serving { "cluster_serves" } else { "newer_data" }, sent = SendState::Never)]
#[help(self.suggest_choice())]
struct WrittenSinceRun {
    cluster_id: ClusterId,
    run: String,
    is_serving: bool,
}

impl WrittenSinceRun {
    fn suggest_choice(&self) -> String {
        let run = &self.run;
        let code = if self.is_serving { RefusalCode::ClusterServes } else { RefusalCode::NewerData }.word();
        format!(
            "to keep them, run `change abandon {run}`, and `cluster recover` if members are down. To discard them too, \
             add `--allow {code}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_storage::format::wal::LogEntry;
    use rstest::rstest;

    use super::StopProgress::{Begun, Done, Outlasted};
    use super::*;

    /// An entry is a write, an election, or the start of a member. The plan has seen two.
    #[rstest]
    #[case::serves_on("wwww", Outlasted, Some(2))]
    #[case::written_until_the_stop("wwww", Begun, None)]
    #[case::leader_hands_over("wwwew", Done, None)]
    #[case::started_again("wwwesw", Done, Some(4))]
    #[case::started_after_a_partial_stop("wwwesw", Begun, Some(2))]
    #[case::tail_is_replaced("wesw", Outlasted, Some(1))]
    fn writes_until_the_stop_are_given_up(#[case] kinds: &str, #[case] stop: StopProgress, #[case] last: Option<u64>) {
        let mut log = RaftLog { last_term: 2, ..RaftLog::default() };
        for kind in kinds.chars() {
            log.last_term += u64::from(kind == 'e');
            log.entries.push(LogEntry { term: log.last_term, checksum: u32::from(kind != 'e'), is_write: kind == 'w' });
        }

        let end = RaftLogEnd { cluster: ClusterId(1), term: 2, index: 2 };
        assert_eq!(find_last_given_up(&log, &end, stop), last);
    }
}
