//! Observes the cluster again after the confirmation and the lock, either of which can take a long time. Steps on
//! hosts depend on this, because they run without an observation of their own.

use std::collections::BTreeSet;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::escape_word;
use etcdsh_host::DataOwner;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::ClusterView;
use futures_util::future::join;

use crate::ChangePlan;
use crate::actions::predict_after;
use crate::engine::Executor;
use crate::plan::guard::PlanRefused;
use crate::plan::hosts::require_driver;

/// A quorum that was seen serving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServingQuorum {
    cluster_id: ClusterId,
    voters: BTreeSet<MemberId>,
}

impl ServingQuorum {
    /// One voter that serves a linearizable read proves a quorum, even if this host cannot reach the others.
    pub fn find(view: &ClusterView) -> Option<Self> {
        if view.healthy_voters() == 0 {
            return None;
        }
        Some(ServingQuorum {
            cluster_id: view.cluster_id,
            voters: view.voters().map(|voter| voter.member.id).collect(),
        })
    }
}

impl Executor<'_> {
    /// Checks the stops on hosts. A cluster that does not respond never keeps a repair from running.
    pub(crate) async fn check_stops_current(&self, before: &ClusterView) -> Result<()> {
        let plan = self.plan();
        let stopped = list_stops_on_hosts(plan);
        if stopped.is_empty() || self.allows(RefusalCode::StalePlan) {
            return Ok(());
        }

        let (observed, on_disk) = join(self.observe_members(), self.find_new_owner(before, &stopped)).await;
        self.ctx.check_cancelled().map_err(Error::mark_not_sent)?;
        let in_cluster = observed.ok().and_then(|now| find_outdating_change(plan, before, &now));
        if let Some(change) = on_disk.or(in_cluster) {
            return Err(self.refuse_as_stale(change));
        }

        match self.restore {
            Some(restore) => self.check_unwritten(restore).await.map_err(Error::mark_not_sent),
            None => Ok(()),
        }
    }

    /// Checks only that no other run has replaced the cluster on the hosts.
    pub(crate) async fn check_owners_unchanged(&self, before: &ClusterView) -> Result<()> {
        match self.find_new_owner(before, &list_stops_on_hosts(self.plan())).await {
            Some(change) if !self.allows(RefusalCode::StalePlan) => Err(self.refuse_as_stale(change)),
            _ => Ok(()),
        }
    }

    pub(super) fn refuse_as_stale(&self, change: String) -> Error {
        // The operator has confirmed this plan, and not the one that takes its place.
        if let Some(confirmation) = self.ctx.confirmation {
            confirmation.is_given.set(false);
        }
        PlanOutdated { change }.into()
    }

    /// Describes a disk with a cluster that the plan does not know. That cluster may reject the login, or not run yet.
    async fn find_new_owner(&self, before: &ClusterView, names: &BTreeSet<&str>) -> Option<String> {
        let mut known = vec![before.cluster_id];
        if let Some(restore) = self.restore {
            known.push(restore.cluster_id);
            known.extend(&restore.replaces);
        }

        let check = async |name: &&str| {
            let owner = require_driver(self.ctx, name).ok()?.read_owner(self.ctx).await.ok()?;
            let DataOwner::Member { cluster, .. } = owner else { return None };
            if known.contains(&cluster) || before.host_data(name) == Some(&owner) {
                return None;
            }
            Some(format!("{} has become a member of cluster {cluster}", escape_word(name)))
        };
        join_all(names.iter().map(check)).await.into_iter().flatten().next()
    }

    /// Checks that the membership did not change while the run waited for the lock.
    pub(crate) async fn check_members_unchanged(&self) -> Result<()> {
        if !self.lock.has_asked_cluster() || self.restore.is_some() || self.allows(RefusalCode::StalePlan) {
            return Ok(());
        }

        let view = self.observe_members().await.map_err(Error::mark_not_sent)?;
        let now: BTreeSet<_> = view.members.iter().map(|listed| listed.member.id).collect();
        if now != self.plan().members.iter().copied().collect() {
            return Err(PlanRefused::stale_plan(self.plan().operation).into());
        }
        Ok(())
    }
}

fn list_stops_on_hosts(plan: &ChangePlan) -> BTreeSet<&str> {
    plan.actions().filter(|action| action.traits().is_on_hosts).flat_map(|action| action.stopped_members()).collect()
}

/// Describes a change of the cluster because of which a plan must stop no member.
pub(crate) fn find_outdating_change(plan: &ChangePlan, before: &ClusterView, now: &ClusterView) -> Option<String> {
    let serving = ServingQuorum::find(now)?;
    let Some(expected) = &plan.expected_quorum else {
        return Some(format!("cluster {} has gained a quorum", serving.cluster_id));
    };

    if serving.cluster_id != expected.cluster_id {
        return Some(format!("cluster {} has replaced cluster {}", serving.cluster_id, expected.cluster_id));
    }
    if serving.voters != expected.voters {
        return Some("the voters have changed".to_owned());
    }
    if before.has_quorum() && ends_quorum(plan, now) && !ends_quorum(plan, before) {
        return Some("the quorum has come to depend on a member that the plan stops".to_owned());
    }
    None
}

fn ends_quorum(plan: &ChangePlan, view: &ClusterView) -> bool {
    let mut predicted = view.clone();
    for action in plan.actions() {
        predicted = predict_after(&predicted, action);
        if !action.stopped_members().is_empty() && !predicted.has_quorum() {
            return true;
        }
    }
    false
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the plan is outdated: {change}")]
#[info(code = "stale_plan", sent = SendState::Never)]
#[help("check `health`, and run the command again if it is still needed")]
struct PlanOutdated {
    change: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the members' disks have changed since the plan was made")]
#[info(code = "stale_plan")]
#[help("run the command again")]
pub(crate) struct DisksChanged;
