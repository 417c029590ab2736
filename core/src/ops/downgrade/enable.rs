//! The operation `downgrade enable`.

use crate::change::actions::EnableDowngrade;
use crate::event::OperationEvent;
use crate::ops::downgrade::check_older_settings;
use crate::ops::prelude::*;
use crate::releases::ReleaseSeverity;
use crate::releases::upgrade_steps::FIRST_WITH_DOWNGRADE;
use crate::version::VersionSpec;

args! {
    pub struct Args(
        /// Target version, such as 3.5. Only the minor version of a release counts.
        version: VersionSpec,
    ) {}
}

pub struct DowngradeEnable;

impl ClusterChange for DowngradeEnable {
    const CARD: OperationCard = OperationCard {
        name: "downgrade enable",
        summary: "Start a downgrade by one minor version.",
        details: "etcd supports this from 3.6 on. The members first prepare their data for the older version. When \
                  `downgrade status` reports that all members are ready, restart them with the older version, one at \
                  a time. `rolling-restart` with a closure can do that. To stop the downgrade, use `downgrade \
                  cancel`.",
        search: &["etcdctl", "rollback", "version", "older"],
        examples: &[
            example!("Check whether the downgrade would be allowed", version = "3.5", dry_run = true),
            example!("Start a downgrade to 3.5", version = "3.5"),
        ],
        ..changes(Capability::Maintain)
    };
    type Args = Args;

    /// Warns about settings that prevent a member from starting with the older version.
    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        let to = args.version.cluster_version();
        let is_next =
            view.oldest_version().is_some_and(|from| from >= FIRST_WITH_DOWNGRADE && from.minor == to.minor + 1);
        if !is_next || view.downgrade_target().is_some() {
            return Ok(args);
        }
        let findings = check_older_settings(ctx, view, to).await?;
        let is_checked = |severity: ReleaseSeverity| severity != ReleaseSeverity::Info;
        for finding in findings.iter().filter(|finding| is_checked(finding.severity)) {
            let member = finding.member.as_deref().unwrap_or_default();
            ctx.send_event(&OperationEvent::Warning {
                message: format!("{member}: {}; {}", finding.message, finding.remedy),
            });
        }
        if findings.iter().any(|finding| !is_checked(finding.severity)) {
            let message = format!(
                "some settings could not be checked; `downgrade validate {}` lists those that the older version does not support",
                args.version
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { version }: Args) -> Result<ChangePlan> {
        let line = version.cluster_version();
        let version = format!("{}.{}", line.major, line.minor);
        Ok(ChangePlan::new(Self::CARD.name, view)
            .with_resume_argument("version", version.clone())
            .with_step(EnableDowngrade { version }, "requested"))
    }
}
