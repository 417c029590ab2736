//! Enables and cancels a downgrade, and reports its stage.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::escape_word;
use etcdsh_base::version::Version;
use etcdsh_base::{choice, record};
use etcdsh_host::releases::FIRST_WITH_DOWNGRADE;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableDowngrade {
    /// The target version, such as 3.5.
    pub version: String,
}

#[async_trait(?Send)]
impl Action for EnableDowngrade {
    fn traits(&self) -> ActionTraits {
        ActionTraits::AGREED
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.version)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if view.downgrade_target()? == self.version {
            Some(format!("a downgrade to {} is already in progress", self.version))
        } else {
            None
        }
    }

    fn simulate(&self, view: &mut ClusterView) {
        for status in view.statuses_mut() {
            status.downgrade_target = Some(self.version.clone());
        }
    }

    fn affects_members(&self, _view: &ClusterView) -> bool {
        true
    }

    /// A downgrade is by one minor version, from 3.6 or later. An older server would apply the request and respond with
    /// a timeout.
    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        let (Some(oldest), Some(wanted)) = (view.oldest_version(), Version::parse(&self.version)) else { return };

        let unreachable = view.join_names(|listed| listed.member.has_started() && listed.etcd_version().is_none());
        if !unreachable.is_empty() {
            let message =
                format!("the version of {unreachable} is unknown, and all members must be downgraded together");
            let remedy = "make all members healthy first; `health` shows the cause";
            refusals.push(refusal(RefusalCode::OthersUnhealthy, message, remedy));
        }

        if let Some(unsupported) = refuse_unsupported_downgrade(view) {
            refusals.push(unsupported);
        } else if (oldest.major, oldest.minor) != (wanted.major, wanted.minor.saturating_add(1)) {
            let message =
                format!("etcd {oldest} can only be downgraded to {}.{}", oldest.major, oldest.minor.saturating_sub(1));
            refusals.push(refusal(RefusalCode::ServerWouldRefuse, message, "downgrade by one minor version at a time"));
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        step.send(async |writer, deadline| writer.enable_downgrade(&self.version, deadline).await).await?;
        Ok(StepEffect::default())
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.wait_until_shown(|view| view.downgrade_target().is_some()).await
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelDowngrade;

#[async_trait(?Send)]
impl Action for CancelDowngrade {
    fn traits(&self) -> ActionTraits {
        ActionTraits::AGREED
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if view.downgrade_target().is_none() { Some("no downgrade is in progress".to_owned()) } else { None }
    }

    fn simulate(&self, view: &mut ClusterView) {
        for status in view.statuses_mut() {
            status.downgrade_target = None;
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        step.send(async |writer, deadline| writer.cancel_downgrade(deadline).await).await?;
        Ok(StepEffect::default())
    }
}

choice! {
    /// Stage of a downgrade.
    pub enum DowngradeStage {
        /// No member reports a downgrade.
        Inactive = "inactive",
        /// The downgrade is enabled, and the data of some members is not ready for the older version yet.
        Preparing = "preparing",
        /// The data of all members is ready, so the members can be restarted with the older version.
        Ready = "ready",
        /// No member can report a downgrade, because none runs 3.6 or later.
        Unknown = "unknown",
    }
}

record! {
    /// The downgrade state of a member.
    pub struct DowngradeMember {
        /// Member ID in hex.
        member_id: MemberId,
        /// Member name; null until the first start.
        name: Option<String>,
        /// Version of etcd.
        version: Option<String>,
        /// Storage version; reported by etcd 3.6 and later.
        storage_version: Option<String>,
        /// Target version of the downgrade, as the member reports it.
        target: Option<String>,
        /// Error if the member did not respond.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
    }
}

record! {
    /// The state of a downgrade.
    pub struct DowngradeProgress {
        /// Stage: inactive, preparing, ready or unknown.
        stage: DowngradeStage,
        /// Target version.
        target: Option<String>,
        /// Explanation and next step.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: String,
        /// State of each member.
        members: Vec<DowngradeMember>,
    }
}

/// Derives the stage from the status of the members, without side effects.
pub fn derive_progress(view: &ClusterView) -> DowngradeProgress {
    let target = view.statuses().find_map(|status| status.downgrade_target.as_deref());
    let is_supported =
        view.members.iter().filter_map(MemberView::etcd_version).any(|version| version >= FIRST_WITH_DOWNGRADE);
    let (stage, reason) = match target.and_then(Version::parse) {
        Some(target) => describe_active_downgrade(view, target),
        None if !is_supported => {
            (DowngradeStage::Unknown, "only etcd 3.6 and later support downgrades and report their status".to_owned())
        }
        None => (DowngradeStage::Inactive, "no member reports a downgrade".to_owned()),
    };

    let members = view.members.iter().map(build_member_row).collect();
    DowngradeProgress { stage, target: target.map(escape_word), reason, members }
}

fn to_minor(version: Version) -> (u32, u32) {
    (version.major, version.minor)
}

fn storage_version(member: &MemberView) -> Option<Version> {
    Version::parse(member.known_status()?.storage_version.as_deref()?)
}

fn describe_active_downgrade(view: &ClusterView, target: Version) -> (DowngradeStage, String) {
    let fits_target = |version: Version| to_minor(version) <= to_minor(target);
    let is_older = |member: &MemberView| member.etcd_version().is_some_and(fits_target);
    let is_ready = |member: &MemberView| is_older(member) || storage_version(member).is_some_and(fits_target);

    let (major, minor) = to_minor(target);
    let target = format!("{major}.{minor}");
    let far =
        view.join_names(|member| member.etcd_version().is_some_and(|version| to_minor(version) > (major, minor + 1)));
    if !far.is_empty() {
        let reason = format!(
            "{far} is more than one minor version above {target} and could not join members that run {target}; run \
             `downgrade cancel`"
        );
        return (DowngradeStage::Preparing, reason);
    }

    let waiting = view.join_names(|member| !is_ready(member));
    if !waiting.is_empty() {
        let reason = format!(
            "the data of {waiting} may not be ready for etcd {target} yet; do not restart members with that version \
             until it is"
        );
        return (DowngradeStage::Preparing, reason);
    }

    let left = view.join_names(|member| !is_older(member));
    let all = view.members.len();
    let done = view.members.iter().filter(|member| is_older(member)).count();
    let reason = if done == 0 {
        format!(
            "the data of all members is ready for etcd {target}; restart the members with that version, one \
             at a time"
        )
    } else if left.is_empty() {
        format!("all members run {target}; the cluster will complete the downgrade automatically within seconds")
    } else {
        format!("{done} of {all} members run {target}; restart the remaining members with that version: {left}")
    };
    (DowngradeStage::Ready, reason)
}

fn build_member_row(member: &MemberView) -> DowngradeMember {
    let status = member.known_status();
    let escape = |text: &Option<String>| text.as_deref().map(escape_word);
    DowngradeMember {
        member_id: member.member.id,
        name: member.member.has_started().then(|| member.member.display_name()),
        version: status.map(|status| escape_word(&status.version)),
        storage_version: status.and_then(|status| escape(&status.storage_version)),
        target: status.and_then(|status| escape(&status.downgrade_target)),
        error: member.first_failure().map(|failure| etcdsh_observe::view::shorten_failure(member, &failure.message)),
    }
}

/// Refuses a downgrade that etcd would wrongly accept. Servers before 3.6 would carry out the call. Newer servers check
/// only the cluster version, which is that of the oldest member, and would prepare the data of all members.
pub fn refuse_unsupported_downgrade(view: &ClusterView) -> Option<StepRefusal> {
    let oldest = view.oldest_version()?;
    let newest = view.members.iter().filter_map(MemberView::etcd_version).max()?;

    if oldest < FIRST_WITH_DOWNGRADE {
        let message = format!("downgrades require etcd 3.6 or later, but a member runs {oldest}");
        let remedy = match oldest.minor {
            5 => DOWNGRADE_3_5_HELP,
            _ => "restore a snapshot that was saved by the older version",
        };
        return Some(refusal(RefusalCode::ServerWouldRefuse, message, remedy));
    }

    if (newest.major, newest.minor) > (oldest.major, oldest.minor) {
        let message = format!(
            "members run etcd {oldest} and {newest}, but a downgrade requires the same minor version on all members"
        );
        let remedy = "finish the upgrade first, or restart the newer members with the older version";
        return Some(refusal(RefusalCode::VersionSkew, message, remedy));
    }
    None
}

/// Help for a downgrade from 3.5. Source: etcd's `downgrade_3_5.md`.
const DOWNGRADE_3_5_HELP: &str = "restore a snapshot that was saved by the older version; or, if no users are \
     defined, replace the members one at a time with members that run 3.4.32 or later with \
     --next-cluster-version-compatible, as described in https://etcd.io/docs/v3.5/downgrades/downgrade_3_5/";

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use etcdsh_base::test_errors::extract_data;
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};
    use etcdsh_observe::view::ClusterView;

    use super::*;
    use super::{DowngradeProgress, DowngradeStage, derive_progress};
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for EnableDowngrade {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![EnableDowngrade { version: "3.5".to_owned() }]
        }
    }

    impl ActionSamples for CancelDowngrade {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![CancelDowngrade]
        }
    }

    /// Returns three members, each with its version, storage version and downgrade target.
    fn cluster(members: [(&str, Option<&str>, Option<&str>); 3]) -> ClusterView {
        let view = |(id, (version, storage, target)): (u64, (&str, Option<&str>, Option<&str>))| {
            let mut view = build_member(id, TestMemberState::Healthy, false, Some(1), 0);
            if let Some(Ok(status)) = &mut view.status {
                version.clone_into(&mut status.version);
                (status.storage_version, status.downgrade_target) = (storage.map(Into::into), target.map(Into::into));
            }
            view
        };
        build_view((1..).zip(members).map(view).collect())
    }

    #[test]
    fn stages() {
        let new = Some("3.6.0");
        let old = Some("3.5.0");
        let down = Some("3.5.0");
        let mut unreachable = cluster([("3.6.16", old, down); 3]);
        unreachable.members[2] = build_member(3, TestMemberState::Down, false, None, 0);
        let views = [
            cluster([("3.6.16", new, None); 3]),
            cluster([("3.5.35", None, None); 3]),
            cluster([("3.6.16", new, down); 3]),
            cluster([("3.6.16", old, down), ("3.6.16", new, down), ("3.6.16", old, down)]),
            unreachable,
            // An upgrade was in progress.
            cluster([("3.6.16", old, down), ("3.7.3", old, down), ("3.6.16", old, down)]),
            cluster([("3.6.16", old, down); 3]),
            cluster([("3.5.35", None, None), ("3.6.16", old, down), ("3.6.16", old, down)]),
            cluster([("3.6.16", old, None), ("3.5.35", None, down), ("3.5.35", None, None)]),
            cluster([("3.5.35", None, down), ("3.5.35", None, None), ("3.5.35", None, None)]),
        ];
        let mut reasons = BTreeSet::new();
        let stages = views.map(|view| {
            let DowngradeProgress { stage, target, reason, members } = derive_progress(&view);
            assert_eq!(
                (members.len(), target.is_some()),
                (3, !matches!(stage, DowngradeStage::Inactive | DowngradeStage::Unknown))
            );
            let data = extract_data(&reason);
            assert!(reasons.insert(reason), "another case has this reason too: {stage} ({data})");
            format!("{stage} {target:?} ({data})\n")
        });
        insta::assert_snapshot!(stages.concat(), @r#"
    inactive None ()
    unknown None (3.6)
    preparing Some("3.5.0") (3.5 infra1 infra2 infra3)
    preparing Some("3.5.0") (3.5 infra2)
    preparing Some("3.5.0") (3.5 infra3)
    preparing Some("3.5.0") (3.5 `downgrade cancel` infra2)
    ready Some("3.5.0") (3.5)
    ready Some("3.5.0") (1 3 3.5 infra2 infra3)
    ready Some("3.5.0") (2 3 3.5 infra1)
    ready Some("3.5.0") (3.5)
    "#);
    }

    #[test]
    fn unsupported_downgrades_are_refused() {
        let code = |versions: [&str; 3]| {
            let refused = super::refuse_unsupported_downgrade(&cluster(versions.map(|version| (version, None, None))));
            refused.map(|found| found.code.word())
        };
        assert_eq!([["3.6.16"; 3], ["3.7.2", "3.7.3", "3.7.3"]].map(code), [None, None]);
        assert_eq!([["3.4.23"; 3], ["3.5.35"; 3]].map(code), [Some("server_would_refuse"); 2]);
        assert_eq!(code(["3.6.16", "3.7.3", "3.6.16"]), Some("version_skew"));
    }
}
