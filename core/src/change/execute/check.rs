//! Steps that check the cluster and change nothing.

use std::path::Path;
use std::sync::Arc;

use super::run::{Executor, StepEffect};
use crate::change::hash::{self, DataConsistency};
use crate::change::key_selection::KeySelection;
use crate::change::observe::{ObserveDepth, observe_cluster};
use crate::change::plan::{ChangeAction, MemberSelector};
use crate::change::save_snapshot::save_snapshot;
use crate::change::space::{refuse_full_database, refuse_unknown_space, suggest_remedy};
use crate::change::step_errors::{DataMayDiffer, MemberHasAlarm, SnapshotFailed, SpaceNotFreed};
use crate::change::view::{ClusterView, MemberVerdict};
use crate::error::{Error, Result};
use crate::id::{MemberId, Revision};
use crate::kube::object::StoredObjectError;
use crate::kube::stored_value::is_damaged;
use crate::profile::UserCredentials;
use crate::rpc::{AccessChange, Node, RangeQuery, ReadConsistency, find_reader};
use crate::units::{ByteSize, KeyBytes};
use crate::value::to_value;
use crate::wait::{WaitStatus, WaitTimedOut, poll_until};

impl Executor<'_, '_> {
    /// Saves a snapshot. A file under the final name is always complete.
    pub(super) async fn save_snapshot(
        &self,
        path: Option<&Path>,
        except: Option<MemberId>,
        view: &ClusterView,
    ) -> Result<StepEffect> {
        let path = path.ok_or_else(|| Error::internal("the snapshot has no path"))?;
        let saved = self.ctx.run_cancellable(save_snapshot(self.ctx, view, path, except)).await;
        let saved = saved.map_err(|source| SnapshotFailed { source })?;
        let detail = format!("{} from {}, revision {}: {}", saved.size, saved.member, saved.revision, saved.path);
        Ok(StepEffect { detail, result: to_value(&saved).ok(), already: false })
    }

    /// Compares the members' data by hash.
    pub(super) async fn compare_hashes(&self, all: bool) -> Result<StepEffect> {
        let view = self.observe_for_action(&ChangeAction::CompareHashes { all }).await?;
        let report = self
            .ctx
            .run_cancellable(hash::compare_members(self.ctx, self.cluster, &view, None, self.copy_timeout()))
            .await?;
        let reason = format!("{}: {}", report.verdict, report.reason);
        // A member that is down cannot be compared; a voter that serves must be.
        let serves = |row: &hash::HashRow| {
            row.member_id.and_then(|id| view.get(id)).is_some_and(|m| m.is_serving() && !m.member.is_learner)
        };
        let silent = report.members.iter().any(|row| row.hash.is_none() && serves(row));
        if report.verdict == DataConsistency::Divergent
            || silent
            || (all && report.verdict != DataConsistency::Consistent)
        {
            return Err(DataMayDiffer { reason }.into());
        }
        Ok(StepEffect { detail: reason, result: to_value(&report).ok(), already: false })
    }

    /// Waits until a member is healthy.
    pub(super) async fn wait_until_healthy(&mut self, who: &MemberSelector) -> Result<StepEffect> {
        let this = &*self;
        let view = poll_until(this.ctx, "the member is healthy", this.bound, async || {
            let view = this.ctx.run_cancellable(observe_cluster(this.cluster, ObserveDepth::Reads)).await?;
            let member = who.find_member(&view);
            if let Some(member) = member
                && let Some(alarm) = view.list_member_alarms(member).first()
            {
                // The alarm does not clear by itself.
                return Err(MemberHasAlarm { member: member.member.display_name(), alarm: *alarm }.into());
            }
            let verdict = member.map(|m| view.judge_member(m));
            Ok(match verdict {
                Some(MemberVerdict::Healthy) if view.confirmed => WaitStatus::Ready(view),
                Some(verdict) => WaitStatus::NotYet(format!("it is {verdict}; {}", describe_health(&view))),
                None => WaitStatus::NotYet("it is not a member".to_owned()),
            })
        })
        .await?;
        let detail = describe_health(&view);
        self.last_view = view;
        Ok(StepEffect { detail, ..StepEffect::default() })
    }

    /// Returns whether a compaction was applied: the revision before it is then no longer readable.
    pub(super) async fn is_compacted(&self, action: &ChangeAction, view: &ClusterView) -> bool {
        let ChangeAction::Compact { revision, .. } = action else { return false };
        let query = RangeQuery {
            key: vec![0],
            end: Vec::new(),
            revision: revision.0 - 1,
            limit: 1,
            keys_only: true,
            count_only: true,
            // One member that has applied the compaction proves that a quorum agreed on it.
            consistency: ReadConsistency::Serializable,
        };
        for endpoint in view.voters().filter(|m| m.is_serving()).filter_map(|m| m.endpoint.as_ref()) {
            let Ok(node) = self.cluster.node(endpoint) else { continue };
            if let Err(error) = self.ctx.run_cancellable(node.read_range(&query, self.cluster.call_deadline())).await
                && error.code() == "compacted"
            {
                return true;
            }
        }
        false
    }

    /// Returns whether a new password was applied: the user can log in with it. This is only known while authentication is enabled.
    pub(super) async fn is_password_set(&self, action: &ChangeAction, view: &ClusterView) -> bool {
        let ChangeAction::Access(AccessChange::SetUserPassword { user }) = action else { return false };
        let is_enabled = view.inputs.access.as_ref().is_some_and(|access| access.auth_enabled);
        let Some(password) = self.ctx.new_password.get().filter(|_| is_enabled) else { return false };
        let user = UserCredentials { name: user.clone(), password: password.clone() };
        let deadline = self.cluster.call_deadline();
        let ask = |node: Arc<Node>| {
            let user = &user;
            async move { node.can_log_in(user, deadline).await }
        };
        self.ctx.run_cancellable(self.cluster.read_any(deadline, ask)).await.unwrap_or(false)
    }

    /// Checks that API servers can read the object at a key, if there is one.
    pub(super) async fn check_object(&self, key: &KeyBytes, kind: &str) -> Result<StepEffect> {
        let query = KeySelection::Key(key.clone()).to_query(Revision(0), false);
        let deadline = self.cluster.call_deadline();
        let node = find_reader(self.cluster, ReadConsistency::Linearizable).await?;
        let page = self.ctx.run_cancellable(node.read_range(&query, deadline)).await?;
        if page.items.iter().any(|item| is_damaged(&item.value)) {
            return Err(StoredObjectError::NotAnObject.into());
        }
        let detail = format!("`kubectl get {kind} --all-namespaces` has to work now");
        Ok(StepEffect { detail, ..StepEffect::default() })
    }

    /// Checks that every database is well below its quota. Servers report their sizes with a delay.
    pub(super) async fn check_space(&self, quota: Option<i64>) -> Result<StepEffect> {
        let what = "every database is below 90 % of its quota";
        let mut is_unknown = false;
        let fullest = poll_until(self.ctx, what, self.bound.min(SIZE_REPORT_DELAY), async || {
            let view = self.ctx.run_cancellable(observe_cluster(self.cluster, ObserveDepth::Status)).await?;
            is_unknown = refuse_unknown_space(&view, quota).is_some();
            Ok(match (refuse_full_database(&view, quota), view.find_fullest(quota)) {
                (None, Some((member, size, quota))) => {
                    let (name, size, quota) = (member.member.display_name(), ByteSize(size), ByteSize(quota));
                    WaitStatus::Ready(format!("the fullest member, {name}, uses {size} of {quota}"))
                }
                (refusal, _) => WaitStatus::NotYet(refusal.map(|refusal| refusal.message).unwrap_or_default()),
            })
        });
        let fullest = fullest.await;
        // A member that is down may have free space, so the error stays a timeout.
        let detail = fullest.map_err(|source| match source.code() {
            WaitTimedOut::CODE if !is_unknown => {
                let remedy = self.last_view.inputs.remedy.clone().unwrap_or_else(|| suggest_remedy(None));
                SpaceNotFreed { remedy, source }.into()
            }
            _ => source,
        })?;
        Ok(StepEffect { detail, ..StepEffect::default() })
    }
}

pub(super) fn describe_health(view: &ClusterView) -> String {
    format!("{} of {} voters healthy", view.working_voters(), view.voters().count())
}

/// The longest time that members need to report their new sizes after a defragmentation.
const SIZE_REPORT_DELAY: std::time::Duration = std::time::Duration::from_secs(5);
