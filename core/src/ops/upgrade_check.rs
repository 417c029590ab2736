//! The operation `cluster upgrade-check`.

use etcdsh_host::releases::NEWEST_KNOWN_VERSION;
use etcdsh_observe::diagnosis::checks::upgrade::{UpgradeReport, VersionFindingRow, check_upgrade};
use etcdsh_observe::diagnosis::facts::gather_ports_and_hosts;
use etcdsh_observe::diagnosis::facts::inspection::{ClusterInspection, inspect_cluster};
use etcdsh_observe::members::compare_statuses;

use super::prelude::*;
use super::verdicts::list_problems;

args! {
    pub struct Args(
        /// Target version: a minor version such as 3.6, or a release such as 3.6.16; by default the next minor version.
        version: Option<VersionSpec>,
    ) {}
}

pub(crate) struct UpgradeCheck;

impl Operation for UpgradeCheck {
    const SPEC: OperationSpec = OperationSpec {
        name: "cluster upgrade-check",
        summary: "Check whether etcd can be upgraded to a version.",
        details: "etcd supports upgrades by one minor version at a time, and some upgrades require a minimum patch \
                  release of the old version. The rules come from etcd's upgrade guides and changelogs, and each \
                  finding names its source. Nothing is changed.\n\n\
                  If the profile configures `hosts`, the command also checks the settings of each member and looks \
                  for leftover data of the v2 API. Otherwise, it checks the flags on each member's command line, and \
                  the findings state what could not be checked.",
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        search: &["preflight", "version", "compatible", "minor", "skew", "release", "ready"],
        read_only_hosts: HostReading::Always,
        examples: &[
            example!("Check an upgrade to the next minor version"),
            example!("Check an upgrade to a specific release", version = "3.6.16"),
        ],
        omitted_by_null: &["version"],
        ..READS
    };
    type Args = Args;
    type Report = UpgradeReport;

    async fn run(ctx: &CallContext<'_>, Args { version }: Args) -> Result<UpgradeReport> {
        let cluster = ctx.require_cluster()?;
        let mut view = observe_cluster(cluster, ObserveDepth::Reads).await?.require_access()?;
        view.inputs.comparison = compare_statuses(ctx, &view).await;

        let version = version.unwrap_or_else(|| {
            let from = view.oldest_version().unwrap_or(NEWEST_KNOWN_VERSION);
            VersionSpec { version: Version::new(from.major, from.minor.saturating_add(1), 0), exact: false }
        });

        let is_new_minor = view.oldest_version().is_some_and(|from| from.first_of_minor() < version.cluster_version());
        let inspection = if is_new_minor {
            inspect_cluster(ctx, &view, version.cluster_version()).await?
        } else {
            ClusterInspection::default()
        };

        Ok(check_upgrade(&gather_ports_and_hosts(ctx, &view).await?, version, &inspection))
    }

    fn build_screen(report: &UpgradeReport, cluster: &str) -> Option<ResultScreen> {
        let verb = if report.ok { "can" } else { "cannot" };
        let from = report.from.as_ref().map(|from| format!(" from {from}")).unwrap_or_default();
        let screen = ResultScreen::new(format!("{cluster} {verb} be upgraded{from} to {}.", report.to));
        Some(screen.with_problems(list_problems(report.findings.iter().map(VersionFindingRow::to_finding))))
    }
}
