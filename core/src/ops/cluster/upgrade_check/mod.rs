//! The operation `cluster upgrade-check`.

mod finding;
mod health;
mod inspect;
mod settings;
#[cfg(test)]
mod tests;
mod v2;

pub use finding::VersionFinding;
pub(crate) use health::check_members;
pub(crate) use inspect::{ClusterInspection, inspect_cluster};
pub(crate) use settings::check_settings;

use crate::change::judge::facts::{ClusterFacts, gather_ports_and_hosts};
use crate::change::observe::compare_statuses;
use crate::change::view::{ClusterView, MemberView};
use crate::ops::prelude::*;
pub use crate::releases::ReleaseSeverity;
use crate::releases::release_bugs::RELEASE_BUGS;
use crate::releases::{NEWEST_KNOWN_VERSION, upgrade_steps};
use crate::version::{Version, VersionSpec};

args! {
    pub struct Args(
        /// Target version: a minor version such as 3.6, or a release such as 3.6.16; by default the next minor version.
        version: Option<VersionSpec>,
    ) {}
}

record! {
    /// Result of checking an upgrade.
    pub struct UpgradeReport {
        /// True if there are no errors. There may be warnings and notes.
        #[role(Verdict)]
        ok: bool,
        /// Oldest version of the members; null if no member reports one.
        from: Option<String>,
        /// Target version.
        to: String,
        /// Findings, the most severe first.
        #[role(Verdict)]
        findings: Vec<VersionFinding>,
    }
}

pub struct UpgradeCheck;

impl Operation for UpgradeCheck {
    const CARD: OperationCard = OperationCard {
        name: "cluster upgrade-check",
        summary: "Check whether the cluster can be upgraded to a version.",
        details: "Nothing is changed. etcd supports upgrades by one minor version at a time, and some need a minimum \
                  patch release of the old version. The rules come from the upgrade guides and changelogs of etcd, \
                  and each finding names its source. If the profile configures `hosts`, the settings of the members \
                  and their leftovers of the v2 API are checked too. Otherwise the findings say what was not \
                  checked.",
        search: &["preflight", "version", "compatible", "minor", "skew", "release"],
        examples: &[
            example!("Check before the next minor version"),
            example!("Check before a certain release", version = "3.6.16"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = UpgradeReport;

    async fn run(ctx: &CallContext<'_>, Args { version }: Args) -> Result<UpgradeReport> {
        let cluster = ctx.require_cluster()?;
        let mut view = observe_cluster(cluster, ObserveDepth::Reads).await?.require_access()?;
        view.inputs.comparison = compare_statuses(cluster, &view).await;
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
}

/// Checks an upgrade against the facts about the cluster, without side effects.
pub(crate) fn check_upgrade(facts: &ClusterFacts, to: VersionSpec, inspection: &ClusterInspection) -> UpgradeReport {
    let (view, from) = (&facts.view, facts.view.oldest_version());
    let mut findings = check_members(facts);
    health::check_cluster(facts, &mut findings);
    if let Some(from) = from {
        if check_distance(view, from, to, &mut findings) {
            check_minor_upgrade(view, to.cluster_version(), inspection, &mut findings);
        }
        check_faults(facts, to, &mut findings);
    }
    findings.sort_by_key(|finding| finding.severity);
    UpgradeReport {
        ok: from.is_some() && findings.iter().all(|finding| finding.severity != ReleaseSeverity::Error),
        from: from.map(|version| version.to_string()),
        to: to.to_string(),
        findings,
    }
}

/// Checks the distance between the versions. Returns true if the target is a newer minor version.
fn check_distance(view: &ClusterView, from: Version, to: VersionSpec, findings: &mut Vec<VersionFinding>) -> bool {
    use ReleaseSeverity::{Error, Info, Warning};
    let versions = || view.members.iter().filter_map(MemberView::etcd_version);
    let newest = versions().max().unwrap_or(from);
    let policy = "https://etcd.io/docs/latest/upgrades/upgrading-etcd/";
    if newest.first_of_minor() > to.cluster_version() {
        let message = format!("{to} is older than {newest}, which a member runs");
        let remedy = format!("check a downgrade with `downgrade validate {to}`");
        findings.push(VersionFinding::new(Error, "older_version", message, remedy));
        return false;
    }
    if (from.major, from.minor + 1) < (to.version.major, to.version.minor) {
        let next = format!("{}.{}", from.major, from.minor + 1);
        let message = format!("{to} is more than one minor version above {from}");
        findings.push(
            VersionFinding::new(Error, "skips_minor", message, format!("upgrade all members to {next} first"))
                .with_source(policy),
        );
        return false;
    }
    if to.cluster_version() > NEWEST_KNOWN_VERSION {
        let message = format!("this version of etcdsh does not know the rules for {to}");
        findings.push(VersionFinding::new(
            Warning,
            "unknown_version",
            message,
            "use a newer etcdsh, or read the upgrade guide of etcd",
        ));
    }
    let reached = |version: Version| {
        if to.exact { version == to.version } else { version.first_of_minor() == to.cluster_version() }
    };
    let upgraded: Vec<_> = view
        .members
        .iter()
        .filter(|m| m.etcd_version().is_some_and(reached))
        .map(|m| m.member.display_name())
        .collect();
    if upgraded.len() == view.members.len() {
        let message = format!("all members already run {to}");
        findings.push(VersionFinding::new(Info, "already_there", message, "there is nothing to upgrade"));
    } else if !upgraded.is_empty() {
        let message =
            format!("the upgrade is in progress: {} of {} members run {to}", upgraded.len(), view.members.len());
        findings.push(VersionFinding::new(Info, "under_way", message, "upgrade the other members, one at a time"));
    }
    if to.exact && newest > to.version {
        let message = format!("{to} is an older release than {newest}, which a member runs");
        findings.push(VersionFinding::new(
            Warning,
            "older_release",
            message,
            "choose a newer release of the same minor version",
        ));
    }
    from.first_of_minor() < to.cluster_version()
}

/// Checks the rules for an upgrade to a minor version.
fn check_minor_upgrade(
    view: &ClusterView,
    to: Version,
    inspection: &ClusterInspection,
    findings: &mut Vec<VersionFinding>,
) {
    use ReleaseSeverity::{Error, Info};
    for required in upgrade_steps::REQUIRED_RELEASES.iter().filter(|required| required.to == to) {
        for member in &view.members {
            let Some(version) = member.etcd_version().filter(|version| *version < required.minimum) else { continue };
            let message =
                format!("it runs {version}, but needs {} or later first: {}", required.minimum, required.reason);
            let remedy = format!("upgrade it to {} or a later patch release first", required.minimum);
            findings.push(
                VersionFinding::new(Error, "patch_too_old", message, remedy)
                    .for_member(member)
                    .with_source(required.source),
            );
        }
    }
    for advice in upgrade_steps::STEP_ADVICE.iter().filter(|advice| advice.to == to) {
        let finding = VersionFinding::new(advice.severity, advice.code, advice.message, advice.remedy);
        findings.push(finding.with_source(advice.source));
    }
    findings.extend(inspection.auth.as_ref().and_then(check_auth));
    v2::check_leftovers(view, to, inspection, findings);
    check_settings(view, to, inspection, findings);
    let back = if to >= upgrade_steps::FIRST_WITH_DOWNGRADE {
        "a downgrade leads back"
    } else {
        "a restored snapshot leads back"
    };
    let message =
        format!("until the last member is upgraded, the others can return to the old version; afterwards only {back}");
    findings.push(VersionFinding::new(Info, "way_back", message, "save a snapshot first"));
}

/// Checks that authentication is off for an upgrade to 3.5. Members of 3.4 and 3.5 cannot read each other's raft entries about users.
/// Changes of users during the upgrade would make the members differ permanently.
fn check_auth(auth: &std::result::Result<bool, String>) -> Option<VersionFinding> {
    let (severity, message) = match auth {
        Ok(false) => return None,
        Ok(true) => (
            ReleaseSeverity::Error,
            "authentication is enabled, which prevents a rolling upgrade from 3.4 to 3.5".to_owned(),
        ),
        Err(why) => (
            ReleaseSeverity::Warning,
            format!("authentication would prevent a rolling upgrade from 3.4 to 3.5; not checked: {why}"),
        ),
    };
    let remedy = "stop all members and start them with 3.5; or disable authentication until all members run 3.5, and do not change \
                  users or roles meanwhile";
    Some(
        VersionFinding::new(severity, "auth_enabled", message, remedy)
            .with_source("https://etcd.io/docs/v3.5/upgrades/upgrade_3_5/"),
    )
}

/// Reports known bugs of the running releases and of the target release.
fn check_faults(facts: &ClusterFacts, to: VersionSpec, findings: &mut Vec<VersionFinding>) {
    let view = &facts.view;
    for fault in RELEASE_BUGS.iter().filter(|fault| !fault.needs_auth || facts.is_auth_enabled != Some(false)) {
        // Minor faults do not matter for the decision to upgrade.
        let is_relevant = fault.severity != ReleaseSeverity::Info;
        for member in view.members.iter().filter(|_| is_relevant) {
            let Some(version) = member.etcd_version().filter(|version| fault.affects_release(*version)) else {
                continue;
            };
            let message = format!("it runs {version}, in which {}", fault.description);
            // A member that runs it already does not stand in the way of leaving it.
            let severity = fault.severity.max(ReleaseSeverity::Warning);
            let finding = VersionFinding::new(severity, fault.code, message, fault.remedy);
            findings.push(finding.for_member(member).with_source(fault.source));
        }
        // Without a repaired release of that minor version there is nothing to choose.
        let has_choice = fault.first_fix_for(to.version).is_some();
        if to.exact && has_choice && fault.affects_release(to.version) {
            let message = format!("in {to}, {}", fault.description);
            let fixed = fault.fixed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let remedy = format!("choose a release with the fix: {fixed} or later");
            findings.push(VersionFinding::new(fault.severity, fault.code, message, remedy).with_source(fault.source));
        }
    }
}
