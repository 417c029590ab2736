//! Checks that every database is well below its quota.

use async_trait::async_trait;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::units::ByteSize;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until};
use etcdsh_observe::diagnosis::checks::REACH_ALL;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, gather_for_setting_remedies};
use etcdsh_observe::diagnosis::finding::is_nearly_full;
use etcdsh_observe::diagnosis::setting_remedy::suggest_higher_quota;
use etcdsh_observe::members::{ObserveDepth, observe_cluster};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::keys::find_kubernetes_use;

/// The longest time that members need to report their new sizes after a defragmentation.
const SIZE_REPORT_DELAY: std::time::Duration = std::time::Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckSpace {
    /// The quota, if the servers do not report it.
    pub quota: Option<i64>,
}

#[async_trait(?Send)]
impl Action for CheckSpace {
    fn traits(&self) -> ActionTraits {
        ActionTraits::READ
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let what = "every database is below 90 % of its quota";
        let quota = self.quota;
        let mut is_unknown = false;
        let mut sizes = None;
        let waited = poll_until(step.ctx, what, step.timeout.min(SIZE_REPORT_DELAY), async || {
            let view = step.ctx.run_cancellable(observe_cluster(step.cluster, ObserveDepth::Status)).await?;
            is_unknown = refuse_unknown_space(&view, quota).is_some();
            let fullest = find_fullest(&view, quota);
            sizes = fullest.and_then(|fullest| Some((fullest.member.known_status()?.db_in_use, fullest.quota)));

            if let Some(refusal) = refuse_full_database(&view, quota) {
                return Ok(WaitStatus::NotYet(refusal.message));
            }
            let Some(QuotaUse { member, size, quota }) = fullest else { return Ok(WaitStatus::NotYet(String::new())) };

            let name = member.member.display_name();
            let size = ByteSize(size);
            let quota = ByteSize(quota);
            Ok(WaitStatus::Ready(format!("{name} is closest to its quota and uses {size} of {quota}")))
        });

        match waited.await {
            // A member that is down may have free space, so the error stays a timeout.
            Err(source) if source.code() == WaitTimedOut::CODE && !is_unknown => {
                let (in_use, quota) = sizes.unwrap_or_default();
                let view = step.last_view.borrow().clone();
                let facts = Box::pin(gather_for_setting_remedies(step.ctx, &view)).await;
                let remedy = explain_full_database(&facts, in_use, quota);
                Err(SpaceNotFreed { remedy, source }.into())
            }
            waited => waited.map(StepEffect::with_detail),
        }
    }
}

/// A member with both sizes of [`MemberView::size_and_quota`].
#[derive(Clone, Copy)]
struct QuotaUse<'v> {
    member: &'v MemberView,
    size: i64,
    quota: i64,
}

/// Returns the member that is closest to its quota.
fn find_fullest(view: &ClusterView, given_quota: Option<i64>) -> Option<QuotaUse<'_>> {
    let all = view.members.iter().filter_map(|member| {
        let (size, quota) = member.size_and_quota(given_quota)?;
        Some(QuotaUse { member, size, quota })
    });

    // Compares the shares of the quotas without a division.
    all.max_by(|one, other| {
        (i128::from(one.size) * i128::from(other.quota)).cmp(&(i128::from(other.size) * i128::from(one.quota)))
    })
}

/// Refuses to disarm a NOSPACE alarm while a database is nearly full or its free space is unknown.
pub fn refuse_full_database(view: &ClusterView, quota: Option<i64>) -> Option<StepRefusal> {
    let fullest = find_fullest(view, quota).filter(|fullest| is_nearly_full(fullest.size, fullest.quota));
    let Some(QuotaUse { member, size, quota }) = fullest else { return refuse_unknown_space(view, quota) };

    let message =
        format!("{} uses {} of its quota of {}", member.member.display_name(), ByteSize(size), ByteSize(quota));
    let remedy = "compact and defragment first; `space recover` does both and disarms the alarm".to_owned();
    Some(StepRefusal { code: RefusalCode::SpaceNotFree, message, remedy })
}

/// Refuses to continue while members do not report their database size or quota.
pub fn refuse_unknown_space(view: &ClusterView, quota: Option<i64>) -> Option<StepRefusal> {
    let is_unresponsive = |listed: &MemberView| listed.member.has_started() && listed.known_status().is_none();
    let unresponsive = view.join_names(is_unresponsive);
    let unlimited = view.join_names(|listed| listed.member.has_started() && listed.size_and_quota(quota).is_none());
    let (cause, remedy) = if !unresponsive.is_empty() {
        let is_not_reached = view.members.iter().all(|listed| is_unresponsive(listed) == view.is_not_reached(listed));
        let remedy =
            if is_not_reached { REACH_ALL } else { "bring the members back online first; `health` shows the cause" };
        (format!("no response from {unresponsive}"), remedy)
    } else if !unlimited.is_empty() {
        let remedy = "pass `--quota` with the value of the members' --quota-backend-bytes, which is 2 GiB by default";
        (format!("no quota is reported by {unlimited}"), remedy)
    } else {
        return None;
    };

    let message = format!("cannot determine the free database space: {cause}");
    Some(refusal(RefusalCode::SpaceNotFree, message, remedy))
}

/// Suggests how to free space, and names the largest prefix. Kubernetes objects must be deleted through the Kubernetes
/// API server, which would not notice a deletion in etcd.
pub fn suggest_deletion(largest: Option<(&str, ByteSize)>) -> String {
    match largest {
        Some((prefix, size)) if find_kubernetes_use(prefix.as_bytes()).is_some() => {
            format!(
                "delete objects with kubectl, never directly in etcd (the largest prefix is {prefix:?} with {size})"
            )
        }
        Some((prefix, size)) => format!("delete keys (the largest prefix is {prefix:?} with {size})"),
        None => "delete keys".to_owned(),
    }
}

/// Suggests a deletion or a higher quota, for a database that its current keys fill.
pub fn suggest_remedy(deletion: Option<String>, facts: &ClusterFacts) -> String {
    let deletion = deletion.unwrap_or_else(|| suggest_deletion(None));
    format!("{deletion}, or {}; then run the command again", suggest_higher_quota(facts))
}

/// Says what fills a database, given its size in use and its quota. Deleting keys is advised only if they do.
fn explain_full_database(facts: &ClusterFacts, in_use: i64, quota: i64) -> String {
    let inputs = &facts.view.inputs;
    let used = ByteSize(in_use);
    if !is_nearly_full(in_use, quota) {
        return format!(
            "only {used} of the database is in use, and the rest is free pages: release them with `defrag`"
        );
    }

    let delete = inputs.remedy.clone().unwrap_or_else(|| suggest_remedy(None, facts));
    match inputs.live {
        // Pages may be half empty, so keys take up to twice their size.
        Some(live) if live < in_use / 2 => format!(
            "current keys account for only {} of the {used} in use: keep fewer old revisions with `space recover --keep 0`, or \
             {}",
            ByteSize(live),
            suggest_higher_quota(facts)
        ),
        Some(_) => format!("the space is used by current keys: {delete}"),
        None => format!(
            "{used} is used by current keys and the revisions that were kept; if `usage` shows that the keys fill it, {delete}"
        ),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the database is still too full after compaction and defragmentation")]
#[info(code = "space_not_free")]
#[help("{remedy}")]
pub struct SpaceNotFreed {
    /// What uses the space, and how to free it.
    pub remedy: String,
    pub source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for CheckSpace {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![CheckSpace { quota: Some(1 << 30) }]
        }
    }

    #[test]
    fn keys_are_blamed_only_if_they_fill_the_database() {
        let explain = |live, in_use| {
            let mut facts = etcdsh_observe::fixtures::facts::healthy();
            facts.view.inputs.live = live;
            explain_full_database(&facts, in_use, 1000)
        };
        let advice = [explain(Some(400), 450), explain(Some(400), 950), explain(Some(800), 950), explain(None, 950)];
        assert_eq!(advice.each_ref().map(|text| text.contains("delete keys")), [false, false, true, true]);
        let commands = ["`defrag`", "`space recover --keep 0`", "current keys:", "if `usage`"];
        assert!(advice.iter().zip(commands).all(|(text, command)| text.contains(command)), "{advice:?}");
    }

    #[test]
    fn kubernetes_objects_are_deleted_through_its_api_server() {
        let remedies =
            [Some(("/registry/events/", ByteSize(1_200_000_000))), Some(("load/one/", ByteSize(5_000))), None]
                .map(suggest_deletion);
        assert_eq!(remedies.each_ref().map(|text| text.contains("kubectl")), [true, false, false]);
        // OpenShift has prefixes of its own.
        for prefix in ["/kubernetes.io/events/", "/openshift.io/builds/"] {
            assert!(suggest_deletion(Some((prefix, ByteSize(1)))).contains("kubectl"), "{prefix}");
        }
        let data = remedies.each_ref().map(|text| etcdsh_base::test_errors::extract_data(text));
        assert_eq!(data, ["\"/registry/events/\" 1.2", "\"load/one/\" 5.0", ""]);
    }
}
