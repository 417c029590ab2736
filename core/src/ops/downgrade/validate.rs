//! The operation `downgrade validate`.

use std::sync::Arc;

use crate::change::actions::downgrade::refuse_unsupported_downgrade;
use crate::change::guard::StepRefusal;
use crate::change::judge::facts::gather_ports_and_hosts;
use crate::change::observe::compare_statuses;
use crate::error::Error;
use crate::ops::cluster::upgrade_check::{VersionFinding, check_members};
use crate::ops::downgrade::check_older_settings;
use crate::ops::prelude::*;
use crate::rpc::Node;
use crate::units::escape_word;
use crate::version::{Version, VersionSpec};

args! {
    pub struct Args(
        /// Target version, such as 3.5. Only the minor version of a release counts.
        version: VersionSpec,
    ) {}
}

record! {
    /// Result of checking a downgrade.
    pub struct DowngradeValidation {
        /// True if the cluster would accept the downgrade.
        #[role(Verdict)]
        accepted: bool,
        /// Cluster version; null if the downgrade was not accepted.
        from: Option<String>,
        /// Target version.
        to: String,
        /// Reason for a refusal, in the words of the server if it was queried.
        #[serde(serialize_with = "crate::value::serialize_message")]
        reason: Option<String>,
        /// Remedy for a refusal.
        #[serde(serialize_with = "crate::value::serialize_message")]
        remedy: Option<String>,
        /// Problems that the server does not check, such as unsupported settings; the most severe first.
        #[role(Verdict)]
        findings: Vec<VersionFinding>,
    }
}

pub struct DowngradeValidate;

impl Operation for DowngradeValidate {
    const CARD: OperationCard = OperationCard {
        name: "downgrade validate",
        summary: "Check whether the cluster can be downgraded to a version.",
        details: "Nothing is changed. etcd supports downgrades by one minor version, from 3.6 on. `downgrade enable` \
                  does the same check first. If the profile configures `hosts`, the settings of the members are \
                  checked against those of the older version.",
        search: &["etcdctl", "rollback", "version", "older"],
        examples: &[example!("Check a downgrade to 3.5", version = "3.5")],
        ..READS
    };
    type Args = Args;
    type Report = DowngradeValidation;

    async fn run(ctx: &CallContext<'_>, Args { version }: Args) -> Result<DowngradeValidation> {
        let cluster = ctx.require_cluster()?;
        let mut view = observe_cluster(cluster, ObserveDepth::Reads).await?;
        let to = version.cluster_version();
        if let Some(target) = view.downgrade_target() {
            return Ok(refuse_second_downgrade(target, to));
        }
        if let Some(StepRefusal { message, remedy, .. }) = refuse_unsupported_downgrade(&view) {
            return Ok(build_refusal(to, message, Some(remedy)));
        }
        let voters: Vec<_> = view.voters().filter_map(|m| m.known_status().and(m.endpoint.clone())).collect();
        let (deadline, target) = (cluster.call_deadline(), to.to_string());
        let ask = |node: Arc<Node>| {
            let target = target.clone();
            async move { split_refusal(node.validate_downgrade(&target, deadline).await) }
        };
        let from = match cluster.read_first(&voters, deadline, ask).await? {
            Ok(from) => Some(escape_word(&from)),
            Err(error) => return Ok(build_refusal(to, error.to_string(), error.help())),
        };
        let mut findings = check_older_settings(ctx, &view, to).await?;
        view.inputs.comparison = compare_statuses(cluster, &view).await;
        findings.extend(check_members(&gather_ports_and_hosts(ctx, &view).await?));
        findings.sort_by_key(|finding| finding.severity);
        Ok(DowngradeValidation {
            accepted: true,
            from,
            to: format_minor_version(to),
            reason: None,
            remedy: None,
            findings,
        })
    }
}

/// Turns a refusal by the server into an answer instead of an error.
fn split_refusal(answer: Result<String>) -> Result<Result<String, Error>> {
    match answer {
        Err(error) if matches!(error.code(), "bad_downgrade_target" | "downgrade_in_progress") => Ok(Err(error)),
        answer => answer.map(Ok),
    }
}

fn build_refusal(to: Version, reason: String, remedy: Option<String>) -> DowngradeValidation {
    DowngradeValidation {
        accepted: false,
        from: None,
        to: format_minor_version(to),
        reason: Some(reason),
        remedy,
        findings: Vec::new(),
    }
}

/// Formats a version like the cluster version in the answer of etcd.
fn format_minor_version(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

fn refuse_second_downgrade(target: &str, to: Version) -> DowngradeValidation {
    let reason = format!("a downgrade to {} is in progress", escape_word(target));
    let remedy = "finish it, or cancel it with `downgrade cancel`; `downgrade status` shows its state";
    build_refusal(to, reason, Some(remedy.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_downgrade_is_refused() {
        let answer = refuse_second_downgrade("3.5", Version::new(3, 5, 0));
        assert_eq!((answer.accepted, answer.to.as_str()), (false, "3.5"));
        assert!(answer.reason.unwrap().contains("3.5") && answer.remedy.unwrap().contains("`downgrade cancel`"));
    }
}
