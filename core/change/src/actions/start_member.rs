//! Starts an added member, or a stopped one with its data.

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::member::{StartConfiguration, check_member_name};
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_base::wait::WaitTimedOut;
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::write_join_wal::LearnerMayHaveRun;
use crate::actions::{Action, ActionTraits, RemoveMember};
use crate::engine::{Executor, RunningStep, StepEffect, assess_serving};
use crate::gate::host_checks::{PlannedStart, check_startable};
use crate::gate::wait::StartWait;
use crate::plan::hosts::{ClosureCall, HostClosures, check_data_present, find_foreign_data, require_driver};

const LOST_HOST_ADVICE: &str = "if the host is permanently lost, replace the member on another host: \
     `member replace MEMBER --name NEW_NAME --peer-urls URL`";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMember {
    pub name: String,
    /// The peer URLs, which identify the member in the member list.
    pub peer_urls: Vec<String>,
}

#[async_trait(?Send)]
impl Action for StartMember {
    fn traits(&self) -> ActionTraits {
        ActionTraits { starts_process: true, needs_log_entries: true, ..ActionTraits::LOCKED }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    fn host_name(&self) -> Option<&str> {
        Some(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let Some(host) = find_driver(ctx, &self.name)? else { return Ok(()) };

        // A new member gets the leader's whole file.
        let size = view.leader().and_then(MemberView::known_status).map_or(0, |status| status.db_size.unsigned_abs());
        let db_size = if has_joined(view, &self.name, &self.peer_urls) { None } else { Some(size) };

        let advise = |error: Error| {
            if error.code() == codes::HOST_UNREACHABLE { error.with_help(LOST_HOST_ADVICE) } else { error }
        };
        check_startable(ctx, &host, PlannedStart::Join { db_size }, allow).await.map_err(advise)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        let member = view.find_by_peer_urls(&self.peer_urls)?;
        if member.member.has_started() && member.known_status().is_some() {
            Some("the member is already running".to_owned())
        } else {
            None
        }
    }

    /// The member counts as caught up, because its promotion waits for that.
    fn predict(&self, view: &mut ClusterView) {
        let Some(id) = view.find_by_peer_urls(&self.peer_urls).map(|listed| listed.member.id) else { return };
        view.mark_serving(id);
        if let Some(member) = view.get_mut(id) {
            member.member.name.clone_from(&self.name);
        }

        let data = DataOwner::Member { member: id, cluster: view.cluster_id };
        if let Some(host) = view.hosts_mut().find(|host| host.name == self.name) {
            host.process = HostProcessState::Running;
            host.data = data;
        }
    }

    fn only_starts(&self, _view: &ClusterView) -> bool {
        true
    }

    /// A member must start with its own data, or with none if it has never had any.
    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        let Some(host) = view.hosting.find_host(&self.name).map(|host| &host.view) else { return };
        let listed = view.find_by_peer_urls(&self.peer_urls);
        check_data_present(view, listed, &self.name, refusals);

        if let Some(foreign) = find_foreign_data(view, host) {
            refusals.push(foreign);
        } else if let DataOwner::Member { member, cluster } = &host.data
            && listed.is_some_and(|listed| listed.member.id != *member)
        {
            let message =
                format!("the data directory of {} belongs to member {member} of cluster {cluster}", self.name);
            refusals.push(refusal(
                RefusalCode::DataInUse,
                message,
                "move the existing data out of the data directory first",
            ));
        }
    }

    /// Prevents the host from bootstrapping a new cluster. This comes before all steps: its data directory may be empty
    /// already.
    async fn prepare(&self, run: &Executor<'_>) -> Result<()> {
        if run.closures.has_closure() {
            Ok(())
        } else {
            require_driver(run.ctx, &self.name)?.set_join_guard(run.ctx).await
        }
    }

    fn find_closure(&self, closures: HostClosures, view: &ClusterView) -> Option<ClosureCall> {
        let id = view.find_by_peer_urls(&self.peer_urls).map(|listed| listed.member.id);
        let start = id.and_then(|id| build_start_config(&self.name, id, view));
        ClosureCall::for_host(closures, "start", &self.name, id, start.map(|start| Value::Record(start.to_record())))
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        if let Some(effect) = step.call_closure(self)? {
            return Ok(effect);
        }

        let name = &self.name;
        let view = step.view;
        let id = view.find_by_peer_urls(&self.peer_urls).map(|listed| listed.member.id);
        if id.is_some_and(|id| view.hosting.lacks_join_wal(name, id)) {
            return Err(LearnerMayHaveRun { member: name.clone() }.into());
        }

        // A member that has its data reads nothing else. A member that may have none needs the start settings, or it
        // would create its own cluster.
        let is_stopped = view.process_state(name) != Some(HostProcessState::Running);
        let has_data = matches!(view.host_data(name), Some(DataOwner::Member { .. }));
        let start = match id {
            Some(id) if is_stopped && !has_data => build_start_config(name, id, view),
            _ => None,
        };

        let gate = step.open_gate(name)?;
        let starts_on_join_wal = is_stopped && view.hosting.joins_by_wal(name);
        if start.is_some() || starts_on_join_wal {
            let leader = view.leader().and_then(MemberView::known_status);
            gate.host.allow_time_to_join(step.ctx, leader.map(|status| status.db_size.unsigned_abs())).await?;
        }
        gate.start_joining(start.as_ref()).await?;
        Ok(StepEffect { result: start.map(|start| Value::Record(start.to_record())), ..StepEffect::default() })
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        // A new member serves only after it has copied all data.
        let confirmed = step.await_started(StartWait::for_step(step, step.copy_timeout()), |view| {
            Ok(assess_serving(view, view.find_by_peer_urls(&self.peer_urls), |listed| listed.member.has_started()))
        });
        confirmed.await.map_err(|source| {
            if step.closures.has_closure() && source.code() == WaitTimedOut::CODE {
                StartNotSeen { member: self.name.clone(), source }.into()
            } else {
                source
            }
        })
    }

    /// A resumed run starts the new member with the data that it has.
    fn advise_after_stop(&self, run: &Executor<'_>, after: &ClusterView, code: &str) -> Option<String> {
        let id = after.find_by_peer_urls(&self.peer_urls).filter(|member| !member.is_serving())?.member.id;
        // The run may have stopped before it removed the old member, and a recovery replaces a corrupt one itself.
        let is_old = run.plan().actions().any(|action| *action == RemoveMember { id }.into());
        let is_recovery = run.plan().operation == "cluster recover";
        let has_failed =
            [codes::MEMBER_ENDED, codes::HOST_MEMBER_ENDED, codes::SANDBOX_MEMBER_ENDED, codes::WAIT_TIMEOUT]
                .contains(&code);
        if !has_failed || is_old || is_recovery || run.closures.has_closure() {
            return None;
        }

        Some(format!(
            "if the new member's data is corrupt, for example after a power failure, run \
             `member remove {id}` first"
        ))
    }
}

/// Returns whether the data on a host belongs to the learner that an interrupted replacement added.
fn has_joined(view: &ClusterView, name: &str, peer_urls: &[String]) -> bool {
    let learner =
        view.find_by_peer_urls(peer_urls).filter(|listed| listed.member.is_learner).map(|listed| listed.member.id);
    matches!(view.host_data(name), Some(DataOwner::Member { member, .. }) if learner == Some(*member))
}

/// Returns the start settings of an added member. etcd compares the initial cluster with the membership list, so every
/// member must be in it with all its peer URLs, the added one under its new name. The other names must only be unique.
/// A member that has never started has no name, two may share one, and a name may contain separators. In these cases
/// the ID replaces the name.
pub(crate) fn build_start_config(name: &str, id: MemberId, view: &ClusterView) -> Option<StartConfiguration> {
    let added = view.get(id)?;

    let mut entries = Vec::new();
    for member in view.members.iter().map(|listed| &listed.member) {
        let is_duplicate = member.name == name
            || view.members.iter().any(|other| other.member.id != member.id && other.member.name == member.name);
        let entry_name = if member.id == id {
            name.to_owned()
        } else if !is_duplicate && let Ok(valid) = check_member_name(member.name.clone()) {
            valid
        } else {
            member.id.to_string()
        };
        entries.extend(member.peer_urls.iter().map(|url| format!("{entry_name}={url}")));
    }

    let peer_urls = added.member.peer_urls.clone();
    Some(StartConfiguration { name: name.to_owned(), initial_cluster: entries.join(","), peer_urls })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the closure finished, but {member} is not serving requests")]
#[info(code = "not_started", member)]
#[help(
    "check the member's log. If an old etcd process or data directory is in the way, stop the process, move the \
     directory aside, and then resume the run; resuming does not repeat this cleanup"
)]
pub struct StartNotSeen {
    pub member: String,
    pub source: Error,
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for StartMember {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            let start = |m: &MemberView| StartMember { name: "new".to_owned(), peer_urls: m.member.peer_urls.clone() };
            view.members.iter().map(start).collect()
        }
    }

    #[test]
    fn duplicate_or_invalid_names_are_replaced_by_ids() {
        let names = ["infra1", "infra1", "old,x=y", "infra4", "", "fünf"];
        let members = names.iter().zip(1..).map(|(name, id)| {
            let state = if name.is_empty() { TestMemberState::Unstarted } else { TestMemberState::Healthy };
            let mut view = build_member(id, state, false, Some(1), 0);
            (*name).clone_into(&mut view.member.name);
            view
        });
        let view = build_view(members.collect());
        let cluster = |name: &str, id: u64| build_start_config(name, MemberId(id), &view).unwrap().initial_cluster;
        insta::assert_snapshot!(cluster("infra5", 5).replace(',', "\n"), @"
        1=http://10.0.0.1:2380
        2=http://10.0.0.2:2380
        3=http://10.0.0.3:2380
        infra4=http://10.0.0.4:2380
        infra5=http://10.0.0.5:2380
        fünf=http://10.0.0.6:2380
        ");
        assert!(cluster("infra4", 5).contains(",4=") && cluster("infra4", 5).contains(",infra4="));
    }
}
