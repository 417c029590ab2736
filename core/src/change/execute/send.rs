//! Requests to etcd servers. No other code sends changing RPCs to existing clusters.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::keys::{KeysChanged, report_write};
use super::run::{CONNECTION_SETTLE_TIME, Executor, StepEffect};
use crate::change::guard::suggest_fewer_learners;
use crate::change::key_selection::KeySelection;
use crate::change::plan::{ChangeAction, member_label};
use crate::change::step_errors::{NoHealthyVoter, TooManyLearners};
use crate::change::view::{ClusterView, MemberView};
use crate::error::{Error, Result, SendState};
use crate::id::MemberId;
use crate::rpc::{CreatedKeys, KeyValue, Node};
use crate::units::ByteSize;
use crate::value::{Record, Value};
use crate::wait::{WaitStatus, await_response, poll_until, sleep_cancellable};

/// The key that is written and deleted to test whether the cluster accepts writes.
const PROBE_KEY: &str = "etcdsh/probe";

impl Executor<'_, '_> {
    /// Sends the RPC of an action. Leadership transfers must go to the leader, and a defragmentation to its member. Other requests prefer
    /// the leader, which knows best which members are connected, but never go to the member that they affect.
    pub(super) async fn send_action(&mut self, action: &ChangeAction, view: &ClusterView) -> Result<StepEffect> {
        let start = Instant::now();
        loop {
            match self.send_once(action, view).await {
                // The server responded without applying the request, so a retry is safe.
                Err(error)
                    if is_temporary_refusal(action, error.code())
                        && start.elapsed() < self.bound.min(CONNECTION_SETTLE_TIME) =>
                {
                    sleep_cancellable(self.ctx, Duration::from_millis(500)).await?;
                }
                other => return other,
            }
        }
    }

    async fn send_once(&mut self, action: &ChangeAction, view: &ClusterView) -> Result<StepEffect> {
        let mut last = None;
        for node in self.select_nodes(action, view)? {
            self.last_endpoint = Some(node.endpoint().clone());
            match self.send_to(&node, action, view).await {
                // Only a request that was never sent may go to another endpoint.
                Err(error) if error.send_state() == Some(SendState::Never) => last = Some(error),
                other => return other,
            }
        }
        Err(last.unwrap_or_else(|| NoHealthyVoter.into()))
    }

    pub(super) fn select_nodes(&self, action: &ChangeAction, view: &ClusterView) -> Result<Vec<Arc<Node>>> {
        let leader = view.find_leader().map(|m| m.member.id);
        let is_leader = |m: &&MemberView| Some(m.member.id) == leader;
        let fit = |m: &&MemberView| match action {
            ChangeAction::MoveLeader { .. } => is_leader(m),
            ChangeAction::Defragment { id, .. } => m.member.id == *id,
            ChangeAction::DisarmAlarm { .. } => m.is_serving(),
            _ => m.is_serving() && Some(m.member.id) != action.target_member(),
        };
        let mut members: Vec<&MemberView> = view.voters().filter(fit).collect();
        // Only the last voter itself can handle a change of itself.
        if members.is_empty() && !matches!(action, ChangeAction::Defragment { .. }) {
            members = view.voters().filter(|m| m.is_serving()).collect();
        }
        members.sort_by_key(|m| Some(m.member.id) != leader);
        members.iter().filter_map(|m| m.endpoint.as_ref()).map(|endpoint| self.cluster.node(endpoint)).collect()
    }

    async fn send_to(&mut self, node: &Node, action: &ChangeAction, view: &ClusterView) -> Result<StepEffect> {
        let deadline = self.cluster.call_deadline();
        let writer = node.cluster_writer();
        match action {
            ChangeAction::AddMember { peer_urls, learner, .. } => {
                let added = writer.add_member(peer_urls, *learner, deadline).await;
                let (member, _) = added.map_err(|source| match source.code() {
                    "too_many_learners" => TooManyLearners { source, remedy: suggest_fewer_learners(view) }.into(),
                    _ => source,
                })?;
                self.added = Some(member.id);
            }
            ChangeAction::RemoveMember { id } => drop(writer.remove_member(*id, deadline).await?),
            ChangeAction::PromoteMember { who } => {
                let id = who.find_member(view).map(|m| m.member.id).ok_or(NoHealthyVoter)?;
                writer.promote_member(id, deadline).await?;
            }
            ChangeAction::UpdatePeerUrls { id, peer_urls } => {
                drop(writer.update_member(*id, peer_urls, deadline).await?)
            }
            ChangeAction::MoveLeader { to, .. } => writer.move_leader(*to, deadline).await?,
            ChangeAction::Defragment { id, .. } => {
                let start = Instant::now();
                let (what, status) = describe_defragmentation(*id, view);
                // The duration depends on the disk, so only a lost connection ends it.
                await_response(self.ctx, &what, &status, writer.defragment_member(start + self.copy_timeout())).await?;
                return Ok(self.measure_freed_space(*id, view, start.elapsed()).await);
            }
            ChangeAction::Compact { revision, physical } => {
                let what = format!("the history before revision {revision} is compacted");
                let compacted = writer.compact_store(*revision, *physical, Instant::now() + self.copy_timeout());
                let effect = match await_response(self.ctx, &what, "members are freeing the space", compacted).await {
                    Err(error) if error.code() == "compacted" => {
                        let detail = "it was already compacted".to_owned();
                        StepEffect { detail, already: true, result: None }
                    }
                    done => done.map(|()| StepEffect::default())?,
                };
                return Ok(self.wait_until_all_compacted(action, view, effect).await);
            }
            ChangeAction::DisarmAlarm { id, kind } => writer.disarm_alarm(*id, *kind, deadline).await?,
            ChangeAction::ProveWrite => {
                let revision = writer.probe_write(PROBE_KEY, deadline).await?;
                return Ok(StepEffect {
                    detail: format!("a test write succeeded at revision {revision}"),
                    ..StepEffect::default()
                });
            }
            ChangeAction::PutKey { key, unchanged, .. } => {
                let new = self.new_value()?;
                let written = writer.put_key(&key.0, &new.value, new.lease, *unchanged, deadline).await?;
                let revision = written.ok_or_else(|| KeysChanged { keys: KeySelection::Key(key.clone()) })?;
                return Ok(report_write(1, "written", revision));
            }
            ChangeAction::DeleteKeys { keys, revision } => {
                let deleted =
                    writer.delete_keys(&keys.list_ranges(), *revision, Instant::now() + self.copy_timeout()).await?;
                let (count, revision) = deleted.ok_or_else(|| KeysChanged { keys: keys.clone() })?;
                return Ok(report_write(count, "deleted", revision));
            }
            ChangeAction::EnableDowngrade { version } => writer.enable_downgrade(version, deadline).await?,
            ChangeAction::CancelDowngrade => writer.cancel_downgrade(deadline).await?,
            ChangeAction::RevokeLease { id } => match writer.revoke_lease(*id, deadline).await {
                Err(error) if error.code() == "lease_not_found" => {
                    return Ok(StepEffect { detail: "it had expired".to_owned(), already: true, result: None });
                }
                revoked => revoked?,
            },
            ChangeAction::Access(change) => {
                writer.change_access(change, self.ctx.new_password.get(), deadline).await?;
                // Whether the next request needs a token may have changed.
                self.cluster.drop_token();
            }
            other => return Err(Error::internal(format!("{} is not sent to a server", other.word()))),
        }
        Ok(StepEffect::default())
    }

    /// Waits until every member has finished a physical compaction. The response only covers the member that was asked. So each member gets
    /// the same request, and reports it as already compacted once all its earlier compactions are finished (etcd
    /// `server/storage/mvcc/kvstore.go`, `updateCompactRev`). A defragmentation before that frees less space.
    pub(super) async fn wait_until_all_compacted(
        &self,
        action: &ChangeAction,
        view: &ClusterView,
        effect: StepEffect,
    ) -> StepEffect {
        let &ChangeAction::Compact { revision, physical: true } = action else { return effect };
        let deadline = Instant::now() + self.copy_timeout();
        let asked = view.voters().map(async |m| {
            let label = || Some(m.member.display_name());
            let Some(Ok(node)) = m.endpoint.as_ref().filter(|_| m.is_serving()).map(|at| self.cluster.node(at)) else {
                return label();
            };
            let answer = node.cluster_writer().compact_store(revision, true, deadline).await;
            answer.err().filter(|error| error.code() != "compacted").and_then(|_| label())
        });
        let answers =
            await_response(self.ctx, "every member has freed the space", "members are freeing it", join_all(asked));
        let late = match self.ctx.run_cancellable(async { Ok(answers.await) }).await {
            Ok(answers) => answers.into_iter().flatten().collect::<Vec<_>>().join(", "),
            Err(_) => "every member".to_owned(),
        };
        let summary = if late.is_empty() {
            "every member has freed its space".to_owned()
        } else {
            format!("the space may not be free yet on: {late}")
        };
        let detail = if effect.detail.is_empty() { summary } else { format!("{}; {summary}", effect.detail) };
        StepEffect { detail, ..effect }
    }

    /// Measures the space that a defragmentation freed.
    pub(super) async fn measure_freed_space(&self, id: MemberId, before: &ClusterView, took: Duration) -> StepEffect {
        let size = |view: &ClusterView| view.get(id).and_then(MemberView::known_status).map(|status| status.db_size);
        let after = self.observe_for_action(&ChangeAction::defragment(id)).await.ok();
        let (Some(before), Some(after)) = (size(before), after.as_ref().and_then(size)) else {
            return StepEffect::default();
        };
        let mut result = Record::new();
        result.insert("db_size_before", Value::Size(before));
        result.insert("db_size_after", Value::Size(after));
        result.insert("freed", Value::Size(before - after));
        result.insert("stalled", Value::Elapsed(crate::units::ElapsedTime::from(took).0));
        let detail = format!("{} freed, {} left", ByteSize(before - after), ByteSize(after));
        StepEffect { detail, result: Some(Value::Record(result)), already: false }
    }

    /// Waits until a member serves after the response to its defragmentation was lost. The member continues the defragmentation, and serves
    /// no requests until it is finished.
    pub(super) async fn wait_until_defragmented(
        &mut self,
        id: MemberId,
        lost: Error,
        before: &ClusterView,
    ) -> Result<StepEffect> {
        let (this, start) = (&*self, Instant::now());
        let serves = poll_until(
            self.ctx,
            "the member serves again after its defragmentation",
            self.copy_timeout(),
            async || {
                let view = this.observe_for_action(&ChangeAction::defragment(id)).await;
                Ok(match view.as_ref().map(|view| view.get(id).is_some_and(MemberView::is_serving)) {
                    Ok(true) => WaitStatus::Ready(()),
                    _ => WaitStatus::NotYet("the response was lost, and the member does not serve yet".to_owned()),
                })
            },
        );
        if serves.await.is_err() {
            let step = ChangeAction::defragment(id).word();
            return Err(crate::change::step_errors::OutcomeUnknown { step, source: lost }.into());
        }
        let effect = self.measure_freed_space(id, before, start.elapsed()).await;
        Ok(StepEffect {
            detail: format!("the response was lost, but the member serves again; {}", effect.detail),
            ..effect
        })
    }
}

/// Creates keys, if none of them exists, or if no key exists between them either.
pub(super) async fn create_keys_on(
    node: &Node,
    items: &[KeyValue],
    needs_empty_range: bool,
    deadline: Instant,
) -> Result<CreatedKeys> {
    node.cluster_writer().create_keys(items, needs_empty_range, deadline).await
}

/// Describes a running defragmentation, and the amount of data to copy.
fn describe_defragmentation(id: MemberId, view: &ClusterView) -> (String, String) {
    let what = format!("{} is defragmented", member_label(view, id));
    let size = view.get(id).and_then(MemberView::known_status).map(|status| (status.db_size, status.db_in_use));
    let size = size.map(|(size, used)| format!("{} of {} are in use; ", ByteSize(used), ByteSize(size)));
    (what, format!("{}it serves no requests until then", size.unwrap_or_default()))
}

/// Returns whether a refusal of the server is temporary. After a change the server refuses the next one for some seconds, until all
/// connections have settled. It also derives a new member's ID from its peer URLs and the current second. So a member that is added, removed
/// and added again within one second gets the removed id, which is rejected.
fn is_temporary_refusal(action: &ChangeAction, code: &str) -> bool {
    match code {
        "unhealthy_cluster" | "not_enough_started_members" | "learner_not_ready" => true,
        "member_not_found" => matches!(action, ChangeAction::AddMember { .. }),
        _ => false,
    }
}
