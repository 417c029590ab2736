//! Stops the etcd that has run on the host of a new member, and archives its data. Packages start one when they are
//! installed.
//!
//! All etcds with default settings have the same member ID and cluster ID, so the IDs alone do not show whose data
//! these are.

use async_trait::async_trait;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::Revision;
use etcdsh_base::screen::format_count;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver, StoredState};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView, same_urls};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, ArchiveData};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::guard::PlanRefused;
use crate::plan::hosts::require_driver;

/// The revision of a store that has never had a key.
const FIRST_REVISION: Revision = Revision(1);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VacateHost {
    pub name: String,
}

#[async_trait(?Send)]
impl Action for VacateHost {
    fn traits(&self) -> ActionTraits {
        ActionTraits { is_confirmed_by_response: true, ..ActionTraits::LOCKED }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    fn stopped_members(&self) -> Vec<&str> {
        vec![&self.name]
    }

    fn is_destructive(&self) -> bool {
        true
    }

    fn predict(&self, view: &mut ClusterView) {
        for host in view.hosts_mut().filter(|host| host.name == self.name) {
            host.process = HostProcessState::Stopped;
            host.data = DataOwner::None;
        }
    }

    async fn check_ready(&self, run: &Executor<'_>, view: &ClusterView) -> Result<()> {
        self.check_unused(run, view).await
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        step.open_gate(&self.name)?.stop().await?;

        // A client may have written to it until now.
        self.check_unused(step, step.view).await?;
        ArchiveData { name: self.name.clone(), id: None, other_cluster: None }.perform(step).await
    }
}

impl VacateHost {
    async fn check_unused(&self, run: &Executor<'_>, view: &ClusterView) -> Result<()> {
        match refuse_used_host(run.ctx, view, &require_driver(run.ctx, &self.name)?).await? {
            Some(refused) if !run.allows(refused.code) => {
                Err(PlanRefused { operation: run.plan().operation, refusals: vec![refused] }.into())
            }
            _ => Ok(()),
        }
    }
}

/// Refuses a host whose etcd has keys or other members.
///
/// # Errors
/// Its data cannot be read, or a member of this cluster may need them. Nothing overrides that.
pub async fn refuse_used_host(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    host: &MemberDriver,
) -> Result<Option<StepRefusal>> {
    let found = host.inspect_member(ctx).await?;
    if found.data == DataOwner::None {
        return Ok(None);
    }

    let place = host.machine_name();
    let unreadable = |source: Error| HostOccupied::Unreadable { place: place.clone(), source };
    let stored = host.read_stored_state(ctx).await.map_err(unreadable)?;
    let mut has_keys = stored.revision > FIRST_REVISION;

    if let DataOwner::Member { member, cluster } = found.data {
        if let Some(owner) = view.get(member)
            && cluster == view.cluster_id
            && !serves_elsewhere(owner, found.process, &stored)
        {
            return Err(HostOccupied::ByMember { place, member: view.member_label(member) }.into());
        }

        // The first keys may be only in the WAL.
        if !has_keys {
            has_keys = !host.list_pending_writes(ctx, stored.applied_index, &[]).await.map_err(unreadable)?.is_empty();
        }
    }

    let content = match stored.members.len() {
        count @ 2.. => format!("has the data of a cluster of {}", format_count(count, "member")),
        _ if has_keys => "has stored keys".to_owned(),
        _ => return Ok(None),
    };
    let message = format!("the etcd on {place} {content}, in {}", escape_word(&host.data_dir()));
    if let DataOwner::Member { member, cluster } = found.data
        && cluster == view.cluster_id
        && view.get(member).is_none()
    {
        let name = quote_argument(host.member_name());
        let stop = if found.process == HostProcessState::Stopped {
            String::new()
        } else {
            format!("`member stop {name}` and ")
        };
        let remedy = format!(
            "these are the data of a removed member: run {stop}`member archive {name}`, and repeat the command"
        );
        return Ok(Some(refusal(RefusalCode::DataInUse, message, remedy)));
    }

    let remedy =
        "check that this is the right host, and that nothing needs its etcd: joining stops it, and archives its data";
    Ok(Some(refusal(RefusalCode::DataInUse, message, remedy)))
}

/// Returns true if a member is shown to serve on another host than this one, whose data have its IDs.
fn serves_elsewhere(owner: &MemberView, process: HostProcessState, stored: &StoredState) -> bool {
    if !owner.is_serving() {
        return false;
    }

    let has_other_urls = stored
        .members
        .iter()
        .any(|own| own.id == owner.member.id && !same_urls(&own.peer_urls, &owner.member.peer_urls));
    let is_own_cluster = stored.members.len() == 1 && has_other_urls;
    process == HostProcessState::Stopped || is_own_cluster
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_data_dir", sent = SendState::Never)]
enum HostOccupied {
    #[error("cannot read the data of the etcd on {place}, so they may be in use")]
    #[help("repair the access to them; if nothing needs them, stop that etcd, and empty its data directory")]
    Unreadable { place: String, source: Error },
    #[error("the etcd on {place} has the IDs of {member}, which is a member of this cluster")]
    #[help("check the host. Only if {member} serves on another one, stop the etcd on {place}, and try again")]
    ByMember { place: String, member: String },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for VacateHost {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![VacateHost { name: "new".to_owned() }]
        }
    }
}
