//! The operations on a downgrade by one minor version: `downgrade status`, `validate`, `enable` and `cancel`.

use std::cmp::Reverse;

use etcdsh_base::codes;
use etcdsh_base::severity::Severity;
use etcdsh_change::actions::downgrade::{DowngradeProgress, derive_progress, refuse_unsupported_downgrade};
use etcdsh_change::actions::{CancelDowngrade, EnableDowngrade};
use etcdsh_host::releases::FIRST_WITH_DOWNGRADE;
use etcdsh_observe::diagnosis::checks::upgrade::{
    VersionFindingRow, check_members, check_settings, format_minor_version,
};
use etcdsh_observe::diagnosis::facts::inspection::inspect_cluster;
use etcdsh_observe::diagnosis::facts::{gather_for_setting_remedies, gather_ports_and_hosts};
use etcdsh_observe::diagnosis::finding::Finding;
use etcdsh_observe::members::compare_statuses;
use etcdsh_observe::refusal::StepRefusal;

use super::prelude::*;
use super::verdicts::list_problems;

pub(crate) struct DowngradeStatus;

impl Operation for DowngradeStatus {
    const SPEC: OperationSpec = OperationSpec {
        name: "downgrade status",
        summary: "Show the state of a downgrade.",
        details: "After `downgrade enable`, the members prepare their data for the older version. When all members are \
                  ready, restart them with the older version, one at a time.\n\n\
                  Downgrades require etcd 3.6 or later.",
        search: &["etcdctl", "rollback", "version", "storage", "older", "progress"],
        examples: &[example!("Show the state of a downgrade")],
        ..READS
    };
    type Args = NoArgs;
    type Report = DowngradeProgress;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<DowngradeProgress> {
        Ok(derive_progress(&observe_members(ctx, ObserveDepth::Status).await?))
    }
}

args! {
    pub struct DowngradeValidateArgs(
        /// Target version, such as 3.5. A patch number is ignored.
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
        /// Reason for a refusal. If the server was queried, this is its message.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: Option<String>,
        /// Remedy for a refusal.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: Option<String>,
        /// Problems that the server does not check, such as unsupported settings; the most severe first.
        #[role(Verdict)]
        findings: Vec<VersionFindingRow>,
    }
}

pub(crate) struct DowngradeValidate;

impl Operation for DowngradeValidate {
    const SPEC: OperationSpec = OperationSpec {
        name: "downgrade validate",
        summary: "Check whether the cluster can be downgraded.",
        details: "etcd 3.6 and later can be downgraded by one minor version. This command runs the same check as \
                  `downgrade enable`, but changes nothing.\n\n\
                  If the profile configures `hosts`, the command also checks that the older version supports the \
                  settings of each member.",
        search: &["etcdctl", "rollback", "version", "older"],
        examples: &[example!("Check a downgrade to 3.5", version = "3.5")],
        ..READS
    };
    type Args = DowngradeValidateArgs;
    type Report = DowngradeValidation;

    async fn run(
        ctx: &CallContext<'_>,
        DowngradeValidateArgs { version }: DowngradeValidateArgs,
    ) -> Result<DowngradeValidation> {
        let cluster = ctx.require_cluster()?;
        let mut view = observe_cluster(cluster, ObserveDepth::Reads).await?;
        let to = version.cluster_version();

        if let Some(target) = view.downgrade_target() {
            return Ok(refuse_second_downgrade(target, to));
        }
        if let Some(StepRefusal { message, remedy, .. }) = refuse_unsupported_downgrade(&view) {
            return Ok(build_refusal(to, message, Some(remedy)));
        }

        let from = match ask_voters(cluster, &view, to).await? {
            Ok(from) => Some(escape_word(&from)),
            Err(error) => return Ok(build_refusal(to, error.to_string(), error.help())),
        };

        // The server checks neither the settings nor the state of the members.
        let mut findings = check_older_settings(ctx, &view, to).await?;
        view.inputs.comparison = compare_statuses(ctx, &view).await;
        findings.extend(check_members(&gather_ports_and_hosts(ctx, &view).await?));
        findings.sort_by_key(|finding| Reverse(finding.severity));

        Ok(DowngradeValidation {
            accepted: true,
            from,
            to: format_minor_version(to),
            reason: None,
            remedy: None,
            findings: findings.into_iter().map(VersionFindingRow::from).collect(),
        })
    }

    fn build_screen(report: &DowngradeValidation, cluster: &str) -> Option<ResultScreen> {
        let verb = if report.accepted { "accepts" } else { "refuses" };
        let screen = ResultScreen::new(format!("{cluster} {verb} a downgrade to {}.", report.to));
        let screen = screen.with_lines(report.reason.clone()).with_next(report.remedy.clone());
        Some(screen.with_problems(list_problems(report.findings.iter().map(VersionFindingRow::to_finding))))
    }
}

/// Asks the responding voters to validate a downgrade. The inner result is the cluster version, or the refusal.
async fn ask_voters(cluster: &Cluster, view: &ClusterView, to: Version) -> Result<Result<String, Error>> {
    let responding = view.voters().filter(|voter| voter.known_status().is_some());
    let voters: Vec<_> = responding.filter_map(|voter| voter.endpoint.clone()).collect();
    let deadline = cluster.call_deadline();

    let ask = |node: Arc<Node>| async move { split_refusal(node.validate_downgrade(&to.to_string(), deadline).await) };
    cluster.read_first(&voters, deadline, ask).await
}

/// Turns a refusal by the server into a result instead of an error.
fn split_refusal(response: Result<String>) -> Result<Result<String, Error>> {
    match response {
        Err(error) if matches!(error.code(), codes::BAD_DOWNGRADE_TARGET | codes::DOWNGRADE_IN_PROGRESS) => {
            Ok(Err(error))
        }
        response => response.map(Ok),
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

fn refuse_second_downgrade(target: &str, to: Version) -> DowngradeValidation {
    let reason = format!("a downgrade to {} is in progress", escape_word(target));
    let remedy = "finish the downgrade, or cancel it with `downgrade cancel`; `downgrade status` shows its state";
    build_refusal(to, reason, Some(remedy.to_owned()))
}

args! {
    pub struct DowngradeEnableArgs(
        /// Target version, such as 3.5. A patch number is ignored.
        version: VersionSpec,
    ) {}
}

pub(crate) struct DowngradeEnable;

impl ClusterChange for DowngradeEnable {
    const SPEC: OperationSpec = OperationSpec {
        name: "downgrade enable",
        summary: "Start a downgrade by one minor version.",
        details: "The members first prepare their data for the older version. When `downgrade status` reports that \
                  all members are ready, restart them with the older version, one at a time, for example by passing \
                  a closure to `rolling-restart`.\n\n\
                  To stop the downgrade, run `downgrade cancel`. Downgrades require etcd 3.6 or later.",
        search: &["etcdctl", "rollback", "version", "older"],
        examples: &[
            example!("Check whether the downgrade would be allowed", version = "3.5", dry_run = true),
            example!("Start a downgrade to 3.5", version = "3.5"),
        ],
        ..changes(Capability::Maintain)
    };
    type Args = DowngradeEnableArgs;
    type Inputs = DowngradeEnableArgs;

    /// Warns about settings that prevent a member from starting with the older version.
    async fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: DowngradeEnableArgs,
    ) -> Result<DowngradeEnableArgs> {
        let to = args.version.cluster_version();
        let is_next =
            view.oldest_version().is_some_and(|from| from >= FIRST_WITH_DOWNGRADE && from.minor == to.minor + 1);
        if !is_next || view.downgrade_target().is_some() {
            return Ok(args);
        }

        let findings = check_older_settings(ctx, view, to).await?;
        // A finding for information is about settings that could not be checked.
        let (unchecked, problems): (Vec<&Finding>, Vec<&Finding>) =
            findings.iter().partition(|finding| finding.severity == Severity::Info);
        for finding in problems {
            let member = finding.member.as_deref().unwrap_or_default();
            ctx.send_event(&OperationEvent::Warning {
                message: format!("{member}: {}; {}", finding.message, finding.remedy),
            });
        }

        if !unchecked.is_empty() {
            let message = format!(
                "some settings could not be checked; `downgrade validate {}` lists those that the older version does not support",
                args.version
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, DowngradeEnableArgs { version }: DowngradeEnableArgs) -> Result<ChangePlan> {
        let line = version.cluster_version();
        let version = format!("{}.{}", line.major, line.minor);
        Ok(ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("version", version.clone())
            .with_step(EnableDowngrade { version }, ChangePlan::REQUESTED))
    }
}

pub(crate) struct DowngradeCancel;

impl ClusterChange for DowngradeCancel {
    const SPEC: OperationSpec = OperationSpec {
        name: "downgrade cancel",
        summary: "Cancel a downgrade in progress.",
        details: "Members that still run the newer version stay on that version. If no downgrade is in progress, \
                  nothing is changed.",
        search: &["etcdctl", "rollback", "version", "abort"],
        examples: &[example!("Cancel a downgrade")],
        ..changes(Capability::Maintain)
    };
    type Args = NoArgs;
    type Inputs = NoArgs;

    async fn read_inputs(_: &CallContext<'_>, _: &mut ClusterView, args: Self::Args) -> Result<Self::Args> {
        Ok(args)
    }

    fn plan(view: &ClusterView, NoArgs {}: NoArgs) -> Result<ChangePlan> {
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(CancelDowngrade, ChangePlan::REQUESTED))
    }
}

/// Checks the settings of the members against an older version. etcd does not check them, and a member with unsupported
/// settings does not start.
async fn check_older_settings(ctx: &CallContext<'_>, view: &ClusterView, to: Version) -> Result<Vec<Finding>> {
    let inspection = inspect_cluster(ctx, view, to).await?;
    let mut findings = Vec::new();
    check_settings(&gather_for_setting_remedies(ctx, view).await, to, &inspection, &mut findings);
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_downgrade_is_refused() {
        let response = refuse_second_downgrade("3.5", Version::new(3, 5, 0));
        assert_eq!((response.accepted, response.to.as_str()), (false, "3.5"));
        assert!(response.reason.unwrap().contains("3.5") && response.remedy.unwrap().contains("`downgrade cancel`"));
    }
}
