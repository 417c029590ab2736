//! Checks of the database space: what is free, and what is left of the quota.

use crate::change::guard::{RefusalCode, StepRefusal, find_kubernetes_use};
use crate::change::judge::checks::REACH_ALL;
use crate::change::view::{ClusterView, MemberView};
use crate::units::ByteSize;

impl ClusterView {
    /// Returns the member that is closest to its quota, with both sizes as in [`MemberView::size_and_quota`].
    pub fn find_fullest(&self, quota: Option<i64>) -> Option<(&MemberView, i64, i64)> {
        let all = self.members.iter().filter_map(|m| m.size_and_quota(quota).map(|(size, quota)| (m, size, quota)));
        all.max_by(|(_, a, of_a), (_, b, of_b)| {
            (i128::from(*a) * i128::from(*of_b)).cmp(&(i128::from(*b) * i128::from(*of_a)))
        })
    }
}

/// Returns true from 90 % of the quota on, where the next writes may exceed it.
pub(crate) fn is_nearly_full(size: i64, quota: i64) -> bool {
    size.saturating_mul(10) >= quota.saturating_mul(9)
}

/// Refuses to disarm a NOSPACE alarm while a database is nearly full or its free space is unknown.
pub(crate) fn refuse_full_database(view: &ClusterView, quota: Option<i64>) -> Option<StepRefusal> {
    let fullest = view.find_fullest(quota).filter(|(_, size, quota)| is_nearly_full(*size, *quota));
    let Some((member, size, quota)) = fullest else { return refuse_unknown_space(view, quota) };
    let message =
        format!("{} uses {} of its quota of {}", member.member.display_name(), ByteSize(size), ByteSize(quota));
    let remedy = "compact and defragment first; `space recover` does both and disarms the alarm".to_owned();
    Some(StepRefusal { code: RefusalCode::SpaceNotFree, message, remedy })
}

/// Refuses to continue while members do not report their database size or quota.
pub(crate) fn refuse_unknown_space(view: &ClusterView, quota: Option<i64>) -> Option<StepRefusal> {
    let started = || view.members.iter().filter(|m| m.member.has_started());
    let silent: Vec<_> = started().filter(|m| m.known_status().is_none()).map(|m| m.member.display_name()).collect();
    let no_quota = |m: &&MemberView| m.known_status().is_some() && m.size_and_quota(quota).is_none();
    let unlimited: Vec<_> = started().filter(no_quota).map(|m| m.member.display_name()).collect();
    let (message, remedy) = if !silent.is_empty() {
        let message =
            format!("the free space of these members is unknown, because they do not respond: {}", silent.join(", "));
        (
            message,
            if silent == view.list_not_reached() {
                REACH_ALL
            } else {
                "make them healthy first; `health` shows the cause"
            },
        )
    } else if !unlimited.is_empty() {
        let message = format!(
            "the free space of these members is unknown, because they do not report a quota: {}",
            unlimited.join(", ")
        );
        (message, "pass `--quota` with the value of their --quota-backend-bytes, which is 2 GiB by default")
    } else {
        return None;
    };
    Some(StepRefusal { code: RefusalCode::SpaceNotFree, message, remedy: remedy.to_owned() })
}

/// Smaller databases are copied in a fraction of a second, so they are never skipped.
const MIN_SKIPPED_SIZE: i64 = 16 << 20;

/// Returns a reason to skip a member whose database has less than 1 % free space. Defragmentation blocks the member while the part in use
/// is copied, and the next writes would reuse the free part anyway.
pub(crate) fn find_skip_reason(member: &MemberView) -> Option<String> {
    let status = member.known_status().filter(|status| status.db_size >= MIN_SKIPPED_SIZE)?;
    let free = (status.db_size - status.db_in_use).max(0);
    let (free_size, size) = (ByteSize(free), ByteSize(status.db_size));
    (free < status.db_size / 100)
        .then(|| format!("only {free_size} of {size} are free; to defragment it anyway, name it with `--members`"))
}

/// Suggests how to free space, and names the largest prefix. Kubernetes objects must be deleted through the Kubernetes API server, which
/// would not notice a deletion in etcd.
pub(crate) fn suggest_remedy(largest: Option<(&str, ByteSize)>) -> String {
    let raise = "raise --quota-backend-bytes on all members; then run the command again";
    match largest {
        Some((prefix, size)) if find_kubernetes_use(prefix.as_bytes()).is_some() => format!(
            "delete objects with kubectl, never in etcd itself (the largest prefix is {prefix:?} with {size}); or {raise}"
        ),
        Some((prefix, size)) => {
            format!("delete keys (the largest prefix is {prefix:?} with {size}), or {raise}")
        }
        None => format!("delete keys, or {raise}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_objects_are_deleted_through_its_api_server() {
        let remedies =
            [Some(("/registry/events/", ByteSize(1_200_000_000))), Some(("load/one/", ByteSize(5_000))), None]
                .map(suggest_remedy);
        assert_eq!(remedies.each_ref().map(|text| text.contains("kubectl")), [true, false, false]);
        // OpenShift has prefixes of its own.
        for prefix in ["/kubernetes.io/events/", "/openshift.io/builds/"] {
            assert!(suggest_remedy(Some((prefix, ByteSize(1)))).contains("kubectl"), "{prefix}");
        }
        let data = remedies.each_ref().map(|text| crate::tests::extract_data(text));
        assert_eq!(data, ["\"/registry/events/\" 1.2", "\"load/one/\" 5.0", ""]);
    }
}
