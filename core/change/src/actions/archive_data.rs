//! Archives the data directory of a removed member: renames it, and deletes nothing.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_base::value::Value;
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::actions::Action;
use crate::engine::{RunningStep, StepEffect};
use crate::plan::hosts::{ClosureCall, HostClosures, find_foreign_data, require_driver};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveData {
    pub name: String,
    /// The expected owner of the data.
    pub id: Option<MemberId>,
    /// The other cluster that the data is expected to belong to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_cluster: Option<ClusterId>,
}

#[async_trait(?Send)]
impl Action for ArchiveData {
    fn target_member(&self) -> Option<MemberId> {
        self.id
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    fn host_name(&self) -> Option<&str> {
        Some(&self.name)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if *view.host_data(&self.name)? == DataOwner::None {
            Some("the member has no data to archive".to_owned())
        } else {
            None
        }
    }

    fn predict(&self, view: &mut ClusterView) {
        for host in view.hosts_mut().filter(|host| host.name == self.name) {
            host.data = DataOwner::None;
        }
    }

    /// The data must belong to no current member. A started member that loses its data cannot rejoin (etcd issues
    /// 10254, 20269 and 21178). So the ID in the data directory decides, not the earlier steps.
    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        let name = self.name.as_str();
        let Some(host) = view.hosting.find_host(name).map(|host| &host.view) else { return };
        if host.process == HostProcessState::Running {
            let message = format!("{name} is still running and using its data directory");
            let remedy = format!("run `member stop {}` first", quote_argument(name));
            refusals.push(refusal(RefusalCode::ProcessRuns, message, remedy));
        }

        if let Some(foreign) = find_foreign_data(view, host) {
            let is_expected =
                matches!(host.data, DataOwner::Member { cluster, .. } if Some(cluster) == self.other_cluster);
            if !is_expected {
                refusals.push(foreign);
            }
            return;
        }

        let (message, remedy) = match &host.data {
            DataOwner::Member { member, .. } if view.get(*member).is_some() => {
                let message = format!(
                    "the data directory of {name} belongs to {}, which is still a member of the cluster",
                    view.member_label(*member)
                );
                let is_own =
                    view.get(*member).is_some_and(|owner| owner.member.name == name || !owner.member.has_started());
                let remedy = if is_own {
                    "first remove the member that the data belongs to; a member that has started cannot rejoin without its \
                     data"
                } else {
                    "correct the host and data directory in the profile; the other member still needs this data"
                };
                (message, remedy)
            }
            // The data of a removed member can always be archived.
            DataOwner::Unknown(why) if host.process == HostProcessState::Unknown || is_still_listed(view, name) => (
                format!("cannot determine which member owns the data directory of {name}: {why}"),
                "check the member's data directory",
            ),
            _ => return,
        };
        refusals.push(refusal(RefusalCode::DataInUse, message, remedy));
    }

    fn find_closure(&self, closures: HostClosures, _view: &ClusterView) -> Option<ClosureCall> {
        ClosureCall::for_host(closures, Self::WORD, &self.name, self.id, None)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        if let Some(effect) = step.call_closure(self)? {
            return Ok(effect);
        }

        // A plan that starts a new member has set the guard already.
        let host = require_driver(step.ctx, &self.name)?;
        if !step.plan().has_step(|traits| traits.starts_process) {
            host.set_join_guard(step.ctx).await?;
        }

        let (detail, path) = match host.archive_data(step.ctx, None).await? {
            Some(path) => (format!("the old data was archived in {path}"), Value::from(path.to_string())),
            None => ("there was no data to archive".to_owned(), Value::Null),
        };
        Ok(StepEffect::with_fields(detail, [("data_dir_aside", path)]))
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.wait_until_shown(|_| true).await
    }
}

/// Returns whether the member list has this name, or a started member with the peer URLs of this host.
fn is_still_listed(view: &ClusterView, name: &str) -> bool {
    let urls = view.hosting.find_host(name).and_then(|host| host.peer_urls.as_ref());
    view.members.iter().any(|listed| listed.member.name == name)
        || urls.is_some_and(|urls| view.find_by_peer_urls(urls).is_some_and(|listed| listed.member.has_started()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for ArchiveData {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![ArchiveData { name: "infra2".to_owned(), id: Some(MemberId(2)), other_cluster: None }]
        }
    }
}
