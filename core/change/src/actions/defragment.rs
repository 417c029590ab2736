//! Defragments a member's database. The member serves no requests meanwhile.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{ByteSize, ElapsedTime};
use etcdsh_base::value::Value;
use etcdsh_base::version::Version;
use etcdsh_base::wait::{WaitStatus, await_response, poll_until};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::checks::{REACH_ALL, add_wal_space};
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{MAX_OTHERS_LAG, RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, MemberDowntime, ServerRejection, find_reason_to_skip};
use crate::engine::{Executor, RunningStep, StepEffect, assess_serving};
use crate::plan::guard::{PlanRefused, check_no_version_change, check_others_available};
use crate::plan::hosts::to_refusal;

/// The first versions in which applying a raft snapshot during a defragmentation does not corrupt data (etcd pull
/// requests 20650 and 20653).
const DEFRAG_WHILE_CATCHING_UP: &[Version] = &[Version::new(3, 5, 23), Version::new(3, 6, 5)];
/// The first versions in which a crash during a defragmentation does not corrupt data (etcd pull request 14685).
/// Versions before 3.5 do not have this bug.
const DEFRAG_KEEPS_INDEX: &[Version] = &[Version::new(3, 5, 6), Version::new(3, 6, 0)];

/// Smaller databases are copied in a fraction of a second, so they are never skipped.
const MIN_SKIPPED_SIZE: i64 = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefragmentMember {
    pub id: MemberId,
    /// Set to skip a database with almost no free space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_if_free: bool,
}

impl DefragmentMember {
    pub fn new(id: MemberId) -> Self {
        DefragmentMember { id, only_if_free: false }
    }
}

#[async_trait(?Send)]
impl Action for DefragmentMember {
    fn traits(&self) -> ActionTraits {
        let downtime = MemberDowntime::Temporary;
        let quorum_risk = ("defragmenting the member", None);
        ActionTraits { leaves_no_trace: true, downtime, quorum_risk, ..ActionTraits::LOCKED }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let is_skipped = find_reason_to_skip(view, &self.clone().into()).is_some();
        if is_skipped { Ok(()) } else { check_room_to_defragment(ctx, view, self.id, allow).await }
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if self.only_if_free { find_skip_reason(view.get(self.id)?) } else { None }
    }

    fn simulate(&self, view: &mut ClusterView) {
        for status in view.statuses_mut().filter(|status| status.member_id == self.id) {
            status.db_size = status.db_in_use;
        }
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        check_no_version_change(view, refusals);
        check_others_available(view, self.id, refusals);

        let Some(target) = view.get(self.id) else { return };
        if view.is_not_reached(target) {
            let message = format!(
                "{} cannot be defragmented, because it is not reachable from this host",
                target.member.display_name()
            );
            refusals.push(refusal(RefusalCode::NotServing, message, REACH_ALL));
        } else if !target.is_serving() {
            let message =
                format!("{} is not serving requests, so it cannot be defragmented", target.member.display_name());
            refusals.push(refusal(
                RefusalCode::NotServing,
                message,
                "make the member healthy first; `health` shows the cause",
            ));
        }

        let Some(version) = target.etcd_version().filter(|version| *version >= Version::new(3, 5, 0)) else { return };
        if !version.has_backport(DEFRAG_KEEPS_INDEX) {
            let message = format!("etcd {version} can lose entries if it exits during a defragmentation");
            refusals.push(refusal(RefusalCode::KnownCorruption, message, "upgrade etcd to 3.5.6 or later first"));
        }

        let behind = view.members.iter().find(|member| view.member_lag(member).is_none_or(|lag| lag > MAX_OTHERS_LAG));
        if let Some(behind) = behind
            && !version.has_backport(DEFRAG_WHILE_CATCHING_UP)
        {
            let label = view.member_label(behind.member.id);
            let message = format!(
                "{label} is catching up, and etcd {version} can corrupt data received during a defragmentation"
            );
            let remedy = "wait until the member has caught up, or upgrade etcd to 3.5.23 or 3.6.5";
            refusals.push(refusal(RefusalCode::KnownCorruption, message, remedy));
        }
    }

    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        let is_learner = view.get(self.id).is_some_and(|listed| listed.member.is_learner);
        if is_learner { Err(ServerRejection::NotSupportedForLearner) } else { Ok(()) }
    }

    async fn check_ready(&self, run: &Executor<'_>, view: &ClusterView) -> Result<()> {
        let has_room = check_room_to_defragment(run.ctx, view, self.id, run.approved.allowed_codes()).await;
        has_room.map_err(|error| match to_refusal(&error) {
            Some(refusal) => PlanRefused { operation: run.plan().operation, refusals: vec![refusal] }.into(),
            None => error.mark_not_sent(),
        })
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let member = step.view.get(self.id).filter(|listed| !listed.member.is_learner);
        let what = format!("{} is defragmented", step.view.member_label(self.id));
        let size = member
            .and_then(MemberView::known_status)
            .map(|status| format!("{} of {} are in use; ", ByteSize(status.db_in_use), ByteSize(status.db_size)));
        let status = format!("{}the member serves no requests until it has finished", size.unwrap_or_default());

        let took = step.send_to(member.as_slice(), async |writer, _| {
            let start = Instant::now();
            // The duration depends on the disk, so only a lost connection ends it.
            await_response(step.ctx, &what, &status, writer.defragment_member(start + step.copy_timeout())).await?;
            Ok(start.elapsed())
        });
        let took = took.await.map_err(|error| explain_failure(step.view.member_label(self.id), error))?;
        Ok(measure_freed_space(step, self.id, took).await)
    }

    /// The member continues the defragmentation, and serves no requests until it is finished. It also serves again
    /// after a failure, so only a smaller database proves the success.
    async fn resolve_lost_response(&self, step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        let start = Instant::now();
        let what = "the member is healthy again after its defragmentation";
        let status = "the response was lost, and the member is not serving requests yet";
        if wait_until_defragmented(step, self.id, what, status).await.is_err() {
            return Err(step.give_up(lost));
        }

        let is_smaller = async || {
            let now = step.observe().await?;
            Ok(match (read_size(step.view, self.id), read_size(&now, self.id)) {
                (Some(before), Some(after)) if after < before => Some(()),
                _ => None,
            })
        };
        step.wait_for_outcome(lost, is_smaller).await?;

        let effect = measure_freed_space(step, self.id, start.elapsed()).await;
        let detail = format!("the response was lost, but the database is smaller; {}", effect.detail);
        Ok(StepEffect { detail, ..effect })
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.wait_until_confirmed(step.timeout, &[], |view| Ok(assess_serving(view, view.get(self.id), |_| true))).await
    }
}

/// Returns a reason to skip a member whose database has less than 1 % free space. Defragmentation blocks the member
/// while the part in use is copied, and the next writes would reuse the free part anyway.
pub fn find_skip_reason(member: &MemberView) -> Option<String> {
    let status = member.known_status()?;
    let free = (status.db_size - status.db_in_use).max(0);
    if status.db_size < MIN_SKIPPED_SIZE || free >= status.db_size / 100 {
        return None;
    }

    let free_size = ByteSize(free);
    let size = ByteSize(status.db_size);
    Some(format!(
        "only {free_size} of {size} can be freed; to defragment the member anyway, select it with `--members`"
    ))
}

/// Checks that a member's disk has room for the copy of its database. A defragmentation needs no host access, so an
/// unreachable host only causes a warning.
pub(super) async fn check_room_to_defragment(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    id: MemberId,
    allow: &[RefusalCode],
) -> Result<()> {
    if allow.contains(&RefusalCode::DiskFull) {
        return Ok(());
    }
    let Some(member) = view.get(id) else { return Ok(()) };
    let (Some(status), Ok(Some(host))) = (member.known_status(), find_driver(ctx, &member.member.name)) else {
        return Ok(());
    };

    match host.check_free_space(ctx, status.db_in_use.unsigned_abs(), 0).await {
        Err(error) if error.code() != RefusalCode::DiskFull.word() => {
            ctx.check_cancelled()?;
            let unknown = format!("cannot determine the free disk space of {}: {error}", member.member.display_name());
            let message = describe_small_claim(ctx, member).unwrap_or(unknown);
            ctx.send_event(&OperationEvent::Warning { message });
            Ok(())
        }
        checked => checked,
    }
}

/// Describes a claim that cannot hold the copy. That is no refusal, because not every volume enforces its size.
fn describe_small_claim(ctx: &CallContext<'_>, member: &MemberView) -> Option<String> {
    let claim = ctx.cluster.as_ref()?.profile().layout()?.data_claims.get(&member.member.name)?;
    let status = member.known_status()?;
    let needed = add_wal_space(claim, status.db_size.saturating_add(status.db_in_use));
    if needed <= claim.size {
        return None;
    }

    Some(format!(
        "the defragmentation of {} can fill its volume: it needs up to {}, but the claim {} has {}",
        member.member.display_name(),
        ByteSize(needed),
        claim.name,
        ByteSize(claim.size)
    ))
}

async fn wait_until_defragmented(run: &Executor<'_>, id: MemberId, what: &str, status: &str) -> Result<()> {
    let serves = poll_until(run.ctx, what, run.copy_timeout(), async || {
        let serves = run.observe().await.is_ok_and(|view| view.get(id).is_some_and(MemberView::is_serving));
        Ok(if serves { WaitStatus::Ready(()) } else { WaitStatus::NotYet(status.to_owned()) })
    });
    serves.await
}

fn read_size(view: &ClusterView, id: MemberId) -> Option<i64> {
    view.get(id).and_then(MemberView::known_status).map(|status| status.db_size)
}

pub(super) async fn measure_freed_space(step: &RunningStep<'_>, id: MemberId, took: Duration) -> StepEffect {
    let Some(member) = step.view.get(id) else { return StepEffect::default() };
    let Some(before) = read_size(step.view, id) else { return StepEffect::default() };
    let Some(now) = step.read_member_status(member).await else { return StepEffect::default() };
    let after = now.db_size;

    let fields = [
        ("db_size_before", Value::Size(before)),
        ("db_size_after", Value::Size(after)),
        ("freed", Value::Size(before - after)),
        ("stalled", Value::Elapsed(ElapsedTime::from(took).0)),
    ];
    StepEffect::with_fields(
        format!("{} freed; the database size is now {}", ByteSize(before - after), ByteSize(after)),
        fields,
    )
}

/// Adds the remedy to an error that etcd met while it copied its database.
fn explain_failure(member: String, source: Error) -> Error {
    if source.code() != codes::SERVER || source.send_state() != Some(SendState::Answered) {
        return source;
    }
    let is_disk_full = source.to_string().contains("no space left on device");
    DefragmentationFailed { member, is_disk_full, source }.into()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("etcd could not defragment {member}")]
#[info(code = if *is_disk_full { codes::DISK_FULL } else { codes::SERVER }, sent = SendState::Answered)]
#[help(
    if *is_disk_full,
    "the member's disk needs room for a copy of the data in use: delete the incomplete copy member/snap/db.tmp.* from its data \
     directory, if etcd left one, and free more space on that disk or enlarge it"
)]
#[help(
    "see the member's log; delete the incomplete copy member/snap/db.tmp.* from its data directory, if etcd left one"
)]
struct DefragmentationFailed {
    member: String,
    is_disk_full: bool,
    source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for DefragmentMember {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            view.members.iter().map(|m| DefragmentMember::new(m.member.id)).collect()
        }
    }
}
