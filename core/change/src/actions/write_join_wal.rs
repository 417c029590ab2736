//! Gives a new learner a WAL with its ID, on a host that cannot pass start settings to etcd.
//!
//! With such a WAL, a member that has run would forget its votes and its log, and nothing proves that a listed member
//! has never run. So only the learner that the same run has just added gets one, and only once. Plans remove any other
//! member that lacks its WAL, and add a new one.

use async_trait::async_trait;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::escape_word;
use etcdsh_base::version::Version;
use etcdsh_host::DataOwner;
use etcdsh_host::releases::TESTED_WITH_JOIN_WAL;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use etcdsh_storage::format::wal::WalMetadata;
use etcdsh_storage::restore::create_join_dir;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, ArchiveData};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::hosts::require_driver;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteJoinWal {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The cluster version on the disks, for a plan that is made while no member responds.
    #[serde(skip)]
    pub stored_version: Option<Version>,
}

impl WriteJoinWal {
    pub const REASON: &str = "its host cannot pass start settings, and etcd needs none if it has a WAL";
}

#[async_trait(?Send)]
impl Action for WriteJoinWal {
    fn traits(&self) -> ActionTraits {
        ActionTraits { is_confirmed_by_response: true, ..ActionTraits::LOCKED }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    fn host_name(&self) -> Option<&str> {
        Some(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, _: &[RefusalCode]) -> Result<()> {
        let mut versions: Vec<_> = view.members.iter().filter_map(MemberView::etcd_version).collect();
        // A cluster has the version 3.0 until all of its members have been seen.
        if versions.is_empty()
            && let Some(stored) = self.stored_version
            && stored.minor > 0
        {
            versions.push(stored);
        }

        let own = require_driver(ctx, &self.name)?.etcd_version(ctx).await?;
        versions.extend(own.as_deref().and_then(Version::parse));

        match find_untested(&versions) {
            Some(version) => Err(JoinWalUntested { member: self.name.clone(), version }.into()),
            None => Ok(()),
        }
    }

    fn predict(&self, view: &mut ClusterView) {
        let Some(member) = view.find_by_peer_urls(&self.peer_urls).map(|listed| listed.member.id) else { return };
        let data = DataOwner::Member { member, cluster: view.cluster_id };
        if let Some(host) = view.hosts_mut().find(|host| host.name == self.name) {
            host.data = data;
        }
    }

    /// What has appeared in the data directory since the plan was made is archived.
    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        ArchiveData { name: self.name.clone(), id: None, other_cluster: None }.refuse(view, refusals);
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let ctx = step.ctx;
        let view = step.view;
        let listed = view
            .find_unstarted(&self.peer_urls, true)
            .filter(|listed| listed.member.is_learner)
            .map(|listed| listed.member.id);

        // An earlier step may have changed the settings that called for a join WAL, which works with any.
        let lacks_wal = |member: MemberId| {
            view.host_data(&self.name)
                .is_some_and(|data| *data != DataOwner::Member { member, cluster: view.cluster_id })
        };
        let member = match step.just_added.take() {
            Some(id) if listed == Some(id) && lacks_wal(id) => id,
            _ => return Err(LearnerMayHaveRun { member: self.name.clone() }.into()),
        };

        // Members that this run has started may be newer than their data.
        self.check_host(ctx, view, &[]).await?;

        let host = require_driver(ctx, &self.name)?;
        let local = StagingDir::create_beside(&ctx.caller_dirs().state.join("join"))?;
        let data_dir = local.path().join("data");
        create_join_dir(&data_dir, WalMetadata { member, cluster: view.cluster_id })?;
        let staged = host.stage_data(ctx, &data_dir).await?;

        let install = async {
            // Ctrl-C must not leave an empty data directory without its guard.
            host.archive_data(&ctx.without_cancellation(), Some(&staged)).await?;
            staged.move_into_place().await?;
            Ok(StepEffect::with_detail(format!("the WAL has the member ID {member}")))
        };
        let installed = install.await;
        staged.delete_staged().await;
        installed
    }
}

/// Names the first version with which a join WAL is not known to work.
fn find_untested(versions: &[Version]) -> Option<String> {
    if versions.is_empty() {
        return Some("an unknown etcd version".to_owned());
    }
    let untested = versions.iter().find(|version| !TESTED_WITH_JOIN_WAL.contains(&version.first_of_minor()))?;
    Some(format!("etcd {}.{}", untested.major, untested.minor))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} can only join with a join WAL, which has not been tested with {version}", escape_word(member))]
#[info(code = "host_start_configuration", member)]
#[help(
    "update etcdsh; or run `member remove` and `member add`, and start the member with an empty data directory and the printed \
     settings"
)]
struct JoinWalUntested {
    member: String,
    version: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the new member {} may have run already, so it cannot get a new WAL", escape_word(member))]
#[info(code = "stale_plan", member)]
#[help("resume the change: if the member lacks its WAL, it is removed, and another learner is added")]
pub(super) struct LearnerMayHaveRun {
    pub(super) member: String,
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for WriteJoinWal {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let peer_urls = vec!["http://10.0.0.2:2380".to_owned()];
            vec![WriteJoinWal { name: "infra2".to_owned(), peer_urls, stored_version: None }]
        }
    }

    #[rstest]
    #[case("3.4.0 3.5.35 3.6.16 3.7.99", None)]
    #[case("3.7.3 3.8.0", Some("etcd 3.8"))]
    #[case("3.3.27", Some("etcd 3.3"))]
    #[case("", Some("an unknown etcd version"))]
    fn every_version_must_be_tested(#[case] versions: &str, #[case] expected: Option<&str>) {
        let versions: Vec<_> = versions.split_whitespace().map(|text| Version::parse(text).unwrap()).collect();
        assert_eq!(find_untested(&versions).as_deref(), expected);
    }
}
