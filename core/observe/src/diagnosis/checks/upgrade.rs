//! The checks of a change of the version: its distance, known bugs, health, settings and leftovers of the v2 API.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use etcdsh_base::codes::ErrorCode;
use etcdsh_base::severity::Severity::{self, Error, Info, Warning};
use etcdsh_base::version::{Version, VersionSpec};
use etcdsh_base::{codes, record};
use etcdsh_host::releases::{
    self, FIRST_WITHOUT_V2_API, FIRST_WITHOUT_V2_ENTRIES, GATES_OF_FLAGS, NEWEST_KNOWN_VERSION, RELEASE_BUGS,
    SettingEffect, SettingOrigin, UnsupportedSetting, find_unsupported, removed_settings,
};
use etcdsh_host::{SettingEdit, StartSetting, find_known_setting};
use itertools::Itertools;

use super::run_checks;
use super::tls_files::check_crl_format;
use crate::diagnosis::FindingCode as Code;
use crate::diagnosis::facts::ClusterFacts;
use crate::diagnosis::facts::inspection::{ClusterInspection, V2Leftovers};
use crate::diagnosis::finding::{ClusterFinding, Finding, RefusedPlans, new_finding};
use crate::diagnosis::setting_remedy::{suggest_lines, suggest_settings};
use crate::refusal::{RefusalCode, StepRefusal, refusal};
use crate::view::{ClusterView, MemberView};

record! {
    /// Result of checking an upgrade.
    pub struct UpgradeReport {
        /// True if there are no errors. There may still be findings of severity warning or info.
        #[role(Verdict)]
        ok: bool,
        /// Oldest version of the members; null if no member reports one.
        from: Option<String>,
        /// Target version.
        to: String,
        /// Findings, the most severe first.
        #[role(Verdict)]
        findings: Vec<VersionFindingRow>,
        /// Member and message of the first error; null if there is none.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: Option<String>,
    }
}

/// Checks an upgrade against the facts about the cluster, without side effects.
pub fn check_upgrade(facts: &ClusterFacts, to: VersionSpec, inspection: &ClusterInspection) -> UpgradeReport {
    let view = &facts.view;
    let from = facts.view.oldest_version();
    let mut findings = check_members(facts);
    check_cluster(facts, &mut findings);
    if let Some(from) = from {
        if check_distance(view, from, to, &mut findings) {
            check_minor_upgrade(facts, to, inspection, &mut findings);
        }
        check_known_bugs(facts, to, &mut findings);
        check_revocation_lists(facts, to, &mut findings);
    }

    findings.sort_by_key(|finding| Reverse(finding.severity));
    let first_error = findings.first().filter(|finding| finding.severity == Severity::Error);
    UpgradeReport {
        reason: first_error.map(describe_finding),
        ok: from.is_some() && findings.iter().all(|finding| finding.severity != Severity::Error),
        from: from.map(|version| version.to_string()),
        to: to.to_string(),
        findings: findings.into_iter().map(VersionFindingRow::from).collect(),
    }
}

/// Refuses to restart members with a version if a check of the upgrade finds an error. The guards check the health of
/// the cluster.
pub fn refuse_version(facts: &ClusterFacts, to: VersionSpec, inspection: &ClusterInspection) -> Vec<StepRefusal> {
    let view = &facts.view;
    let minor = to.cluster_version();
    let mut findings = Vec::new();
    let Some(from) = view.oldest_version() else { return Vec::new() };
    let to_refusals = |code, findings: Vec<Finding>| {
        let errors = findings.into_iter().filter(|found| found.severity == Error);
        errors.map(|found| refusal(code, describe_finding(&found), found.remedy)).collect()
    };

    // The cluster keeps its version until the last member is upgraded. After that, only a downgrade lowers it.
    if minor < from.first_of_minor() && view.downgrade_target() != Some(&format_minor_version(minor)) {
        return vec![refuse_older_version(from, to)];
    }

    if minor <= from.first_of_minor() {
        check_settings(facts, minor, inspection, &mut findings);
    } else if check_distance(view, from, to, &mut findings) {
        check_minor_upgrade(facts, to, inspection, &mut findings);
        let is_alarm = |found: &ClusterFinding| [Code::ALARM_RAISED, Code::ORPHAN_ALARM].contains(&found.code);
        findings.extend(run_checks(facts).into_iter().filter(is_alarm).map(convert_finding));
    } else {
        return to_refusals(RefusalCode::VersionSkew, findings);
    }

    check_known_bugs(facts, to, &mut findings);
    check_revocation_lists(facts, to, &mut findings);
    to_refusals(RefusalCode::UpgradeBlocked, findings)
}

fn refuse_older_version(from: Version, to: VersionSpec) -> StepRefusal {
    let previous = format_minor_version(Version::new(from.major, from.minor.saturating_sub(1), 0));
    let message =
        format!("etcd {to} does not start in a cluster that runs {from}, unless a downgrade to it is enabled");
    let remedy = if from >= releases::FIRST_WITH_DOWNGRADE {
        format!(
            "downgrade by one minor version at a time: run `downgrade enable {previous}`, and wait until `downgrade status` shows that it is ready"
        )
    } else {
        "this version cannot be downgraded: install the older binary, and restore a snapshot from before the upgrade"
            .to_owned()
    };
    refusal(RefusalCode::VersionSkew, message, remedy)
}

/// Checks the distance between the versions. Returns true if the target is a newer minor version.
fn check_distance(view: &ClusterView, from: Version, to: VersionSpec, findings: &mut Vec<Finding>) -> bool {
    let newest = view.members.iter().filter_map(MemberView::etcd_version).max().unwrap_or(from);
    let policy = "https://etcd.io/docs/latest/upgrades/upgrading-etcd/";

    if newest.first_of_minor() > to.cluster_version() {
        let message = format!("the target version {to} is older than {newest}, which a member already runs");
        let remedy = format!("check a downgrade with `downgrade validate {to}`");
        findings.push(new_finding(Error, ErrorCode::OLDER_VERSION, message, remedy));
        return false;
    }

    if (from.major, from.minor + 1) < (to.version.major, to.version.minor) {
        let next = format!("{}.{}", from.major, from.minor + 1);
        let message = format!("the target version {to} is more than one minor version newer than {from}");
        findings.push(
            new_finding(Error, ErrorCode::SKIPS_MINOR, message, format!("upgrade all members to {next} first"))
                .with_source(policy),
        );
        return false;
    }

    if to.cluster_version() > NEWEST_KNOWN_VERSION {
        let message = format!("this version of etcdsh does not know the upgrade rules for {to}");
        findings.push(new_finding(
            Warning,
            ErrorCode::UNKNOWN_VERSION,
            message,
            "use a newer etcdsh, or read the upgrade guide of etcd",
        ));
    }

    findings.extend(check_progress(view, to));

    if to.exact && newest > to.version {
        let message = format!("the target release {to} is older than {newest}, which a member already runs");
        findings.push(new_finding(
            Warning,
            ErrorCode::OLDER_RELEASE,
            message,
            "choose a newer release of the same minor version",
        ));
    }

    from.first_of_minor() < to.cluster_version()
}

/// Reports how many members run the target version already.
fn check_progress(view: &ClusterView, to: VersionSpec) -> Option<Finding> {
    let has_reached = |version: Version| {
        if to.exact { version == to.version } else { version.first_of_minor() == to.cluster_version() }
    };
    let upgraded = view.members.iter().filter(|member| member.etcd_version().is_some_and(has_reached)).count();

    if upgraded == view.members.len() {
        let message = format!("all members already run {to}");
        return Some(new_finding(Info, ErrorCode::ALREADY_THERE, message, "there is nothing to upgrade"));
    }
    if upgraded == 0 {
        return None;
    }

    let message = format!("the upgrade is in progress: {} of {} members run {to}", upgraded, view.members.len());
    Some(new_finding(Info, ErrorCode::UNDER_WAY, message, "upgrade the other members, one at a time"))
}

/// Checks the rules for an upgrade to a minor version.
fn check_minor_upgrade(
    facts: &ClusterFacts,
    target: VersionSpec,
    inspection: &ClusterInspection,
    findings: &mut Vec<Finding>,
) {
    let view = &facts.view;
    let to = target.cluster_version();
    for required in releases::REQUIRED_RELEASES.iter().filter(|required| required.to == to) {
        for member in &view.members {
            let Some(version) = member.etcd_version().filter(|version| *version < required.minimum) else { continue };
            let message = format!(
                "the member runs {version}, but needs {} or later first: {}",
                required.minimum, required.reason
            );
            let remedy = format!("upgrade the member to {} or a later patch release first", required.minimum);
            findings.push(
                new_finding(Error, ErrorCode::PATCH_TOO_OLD, message, remedy)
                    .for_member(member)
                    .with_source(required.source),
            );
        }
    }

    for advice in releases::STEP_ADVICE.iter().filter(|advice| advice.to == to) {
        let finding = new_finding(advice.severity, advice.code, advice.message, advice.remedy);
        findings.push(finding.with_source(advice.source));
    }

    findings.extend(inspection.auth.as_ref().and_then(check_auth));
    // A target without a patch number may stand for any release of its minor version.
    if target.version < releases::FIRST_SKIPPING_V2_ENTRIES {
        check_leftovers(facts, to, inspection, findings);
    }
    check_settings(facts, to, inspection, findings);

    let rollback = if to >= releases::FIRST_WITH_DOWNGRADE { "a downgrade" } else { "restoring a snapshot" };
    let message = format!(
        "members can be rolled back to the old version until the last one is upgraded; after that, a \
                 rollback requires {rollback}"
    );
    findings.push(new_finding(Info, ErrorCode::WAY_BACK, message, "save a snapshot first"));
}

/// Checks that authentication is off for an upgrade to 3.5. Members of 3.4 and 3.5 cannot read each other's raft
/// entries about users. Changes of users during the upgrade would make the members differ permanently.
fn check_auth(auth: &std::result::Result<bool, String>) -> Option<Finding> {
    let (severity, message) = match auth {
        Ok(false) => return None,
        Ok(true) => {
            (Severity::Error, "authentication is enabled, which prevents a rolling upgrade from 3.4 to 3.5".to_owned())
        }
        Err(why) => (
            Severity::Warning,
            format!(
                "cannot check whether authentication is enabled, which would prevent a rolling upgrade from 3.4 \
                     to 3.5: {why}"
            ),
        ),
    };

    let remedy = "stop all members and start them with 3.5; or disable authentication until all members run 3.5, and do not change \
                  users or roles meanwhile";
    Some(
        new_finding(severity, ErrorCode::AUTH_ENABLED, message, remedy)
            .with_source("https://etcd.io/docs/v3.5/upgrades/upgrade_3_5/"),
    )
}

/// Reports the revocation lists that a member reads now, but not with the target version.
fn check_revocation_lists(facts: &ClusterFacts, to: VersionSpec, findings: &mut Vec<Finding>) {
    for (member, known) in facts.each_member() {
        let find_error = |version| check_crl_format(known, version).filter(|found| found.severity == Error);
        if find_error(member.etcd_version()).is_none() {
            findings.extend(find_error(Some(to.version)).map(|found| convert_finding(found).for_member(member)));
        }
    }
}

/// Reports known bugs of the running releases and of the target release.
fn check_known_bugs(facts: &ClusterFacts, to: VersionSpec, findings: &mut Vec<Finding>) {
    let view = &facts.view;
    for bug in RELEASE_BUGS.iter().filter(|bug| !bug.needs_auth || facts.is_auth_enabled != Some(false)) {
        // Minor bugs do not matter for the decision to upgrade.
        let is_relevant = bug.severity != Severity::Info;
        if is_relevant {
            for member in &view.members {
                let Some(version) = member.etcd_version().filter(|version| bug.affects_release(*version)) else {
                    continue;
                };
                let message = format!("the member runs {version}, in which {}", bug.description);
                // A bug in the running release must not block the upgrade away from that release.
                let severity = bug.severity.min(Severity::Warning);
                let finding = new_finding(severity, bug.code, message, bug.remedy);
                findings.push(finding.for_member(member).with_source(bug.source));
            }
        }

        // Without a fixed release of that minor version there is nothing to choose.
        let has_choice = bug.first_fix_for(to.version).is_some();
        if to.exact && has_choice && bug.affects_release(to.version) {
            let message = format!("in etcd {to}, {}", bug.description);
            let fixed = bug.fixed.iter().map(ToString::to_string).join(", ");
            let remedy = format!("choose a release with the fix: {fixed} or later");
            findings.push(new_finding(bug.severity, bug.code, message, remedy).with_source(bug.source));
        }
    }
}

record! {
    /// A finding about an upgrade or downgrade.
    pub struct VersionFindingRow {
        /// Severity: error, warning or info.
        #[role(Verdict)]
        severity: Severity,
        /// Stable code of the finding.
        code: String,
        /// Affected member; null if it concerns all members.
        member: Option<String>,
        /// Description.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: String,
        /// Remedy.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: String,
        /// Source of the rule, as a URL; null for general rules.
        source: Option<String>,
    }
}

impl From<Finding> for VersionFindingRow {
    fn from(finding: Finding) -> Self {
        let Finding { severity, code, member, message, remedy, source, .. } = finding;
        VersionFindingRow {
            severity,
            code: code.to_owned(),
            member,
            message,
            remedy,
            source: source.map(str::to_owned),
        }
    }
}

impl VersionFindingRow {
    pub fn to_finding(&self) -> Finding<&str> {
        Finding {
            member: self.member.clone(),
            ..Finding::new(self.severity, self.code.as_str(), &self.message, &self.remedy)
        }
    }
}

fn describe_finding(finding: &Finding) -> String {
    match &finding.member {
        Some(member) => format!("{member}: {}", finding.message),
        None => finding.message.clone(),
    }
}

/// Returns the findings about individual members and the connections to them.
pub fn check_members(facts: &ClusterFacts) -> Vec<Finding> {
    let classify = |found: ClusterFinding| {
        let blocks_restart =
            found.refusal.is_some_and(|(_, plans)| plans == RefusedPlans::OwnStart || facts.members.len() > 1);
        let (severity, code) = match found.code {
            Code::MEMBER_UNHEALTHY | Code::MEMBER_UNSTARTED | Code::LEARNER_PENDING | Code::MEMBER_NOT_REACHED => {
                (Error, found.code)
            }
            Code::DATA_DIFFERS | Code::MEMBER_WAITING => (Error, Code::MEMBER_UNHEALTHY),
            code if blocks_restart => (found.severity, code),
            Code::AUTHORITY_NOT_LOADED | Code::CERT_REJECTED => (found.severity, found.code),
            Code::MEMBER_LAGGING | Code::HOST_UNREADABLE => (Warning, found.code),
            _ => return None,
        };
        Some(Finding { severity, code: code.word(), ..convert_finding(found) })
    };
    run_checks(facts).into_iter().filter_map(classify).collect()
}

/// Adds the findings about quorum, alarms, downgrades and storage versions.
fn check_cluster(facts: &ClusterFacts, findings: &mut Vec<Finding>) {
    if facts.view.voters().count() == 1 {
        let message = "the cluster is unavailable while its only voter restarts";
        let remedy = "plan for the downtime, or add members before the upgrade";
        findings.push(new_finding(Warning, ErrorCode::NO_TOLERANCE, message, remedy));
    }

    let mut all = run_checks(facts);
    all.sort_by_key(|found| found.code);
    for (code, found) in all.into_iter().map(|found| (found.code, convert_finding(found))) {
        match code {
            Code::NO_QUORUM | Code::NO_TOLERANCE | Code::ALARM_RAISED => findings.push(found),
            Code::ORPHAN_ALARM => findings.push(Finding { code: codes::ALARM_RAISED, ..found }),
            Code::DOWNGRADE_IN_PROGRESS => {
                let members = facts.view.members.iter();
                let affected = members
                    .filter(|member| member.known_status().is_some_and(|status| status.downgrade_target.is_some()));
                findings.extend(affected.map(|member| Finding { severity: Error, ..found.clone() }.for_member(member)));
            }
            Code::UPGRADE_UNFINISHED => {
                let message = format!("the last upgrade is not finished: {}", found.message);
                let behind = new_finding(Warning, ErrorCode::STORAGE_VERSION_BEHIND, message, found.remedy);
                findings.push(Finding { member: found.member, ..behind });
            }
            _ => {}
        }
    }
}

fn convert_finding(found: ClusterFinding) -> Finding {
    let member = found.member.or_else(|| found.member_id.map(|id| id.to_string()));
    Finding { member, ..Finding::new(found.severity, found.code.word(), found.message, found.remedy) }
}

/// Reports settings that the target version does not support. If the settings of a member are unknown, all removed
/// settings are listed.
pub fn check_settings(facts: &ClusterFacts, to: Version, inspection: &ClusterInspection, findings: &mut Vec<Finding>) {
    let mut unread = Vec::new();
    let mut groups = Vec::new();
    for member in &facts.view.members {
        let Some(from) = member.etcd_version() else { continue };
        let Some(inspected) = inspection.find(member) else { continue };

        let settings = inspected.settings.as_ref().unwrap_or(&inspected.flags);
        groups.extend(group_unsupported(settings, from, to).into_iter().map(|group| (member, group)));
        if let Err(why) = &inspected.settings {
            let part = if inspected.flags.is_empty() { "" } else { "only its command line was read: " };
            unread.push((format!("{} ({part}{why})", member.member.display_name()), from));
        }
    }

    for (member, group) in &groups {
        // The edits of one member would overwrite the other values of another.
        let alike = groups.iter().filter(|(_, other)| other.edits == group.edits).map(|(member, _)| *member);
        findings.push(build_setting_finding(facts, group, &alike.collect_vec(), to).for_member(member));
    }

    let Some(from) = unread.iter().map(|(.., from)| *from).min() else { return };
    let unread = unread.iter().map(|(label, _)| label).join(", ");
    for row in removed_settings(from, to) {
        let names = row.names.iter().map(|name| format!("--{name}")).join(", ");
        let line = format_minor_version(to);
        let message = format!(
            "etcd {line} does not start with any of {names}; these members could not be fully checked: {unread}"
        );
        findings
            .push(new_finding(Severity::Info, ErrorCode::FLAGS_REMOVED, message, row.remedy).with_source(row.source));
    }
}

/// The unsupported settings of a member that have the same table row and effect.
struct UnsupportedGroup<'s> {
    found: UnsupportedSetting,
    settings: Vec<&'s StartSetting>,
    /// What replaces them.
    edits: Vec<SettingEdit>,
}

fn group_unsupported(settings: &[StartSetting], from: Version, to: Version) -> Vec<UnsupportedGroup<'_>> {
    let mut unsupported: Vec<(UnsupportedSetting, Vec<&StartSetting>)> = Vec::new();
    for setting in settings {
        let find = |version| find_unsupported(version, setting.origin, &setting.name, &setting.value);
        let Some(found) = find(to) else { continue };
        // A setting without effect in the current version does not matter.
        if find(from).is_some() {
            continue;
        }

        match unsupported
            .iter_mut()
            .find(|(known, _)| known.effect == found.effect && std::ptr::eq(known.row, found.row))
        {
            Some((_, same)) => same.push(setting),
            None => unsupported.push((found, vec![setting])),
        }
    }

    let mut groups = Vec::new();
    for (found, same) in unsupported {
        let mut edits: Vec<_> = same.iter().flat_map(|setting| list_setting_edits(setting, found, from, to)).collect();
        edits.extend(find_gate_edit(&same, settings, [from, to]));
        groups.push(UnsupportedGroup { found, settings: same, edits });
    }
    groups
}

/// Returns the edit that keeps the effect of removed switches, if both releases have feature gates. Its value replaces
/// the member's whole list.
fn find_gate_edit(removed: &[&StartSetting], all: &[StartSetting], versions: [Version; 2]) -> Option<SettingEdit> {
    const GATES: &str = "feature-gates";

    let to_gate = |setting: &&StartSetting| {
        let (_, gate) = GATES_OF_FLAGS.into_iter().find(|(flag, _)| *flag == setting.name)?;
        Some(format!("{gate}={}", setting.convert_for(&setting.name)?))
    };
    let added = removed.iter().filter_map(to_gate).join(",");
    let lacks_gates = |version| find_unsupported(version, SettingOrigin::Flag, GATES, &added).is_some();
    if added.is_empty() || versions.into_iter().any(lacks_gates) {
        return None;
    }

    let kept = all.iter().filter(|setting| setting.name == GATES).filter_map(|setting| setting.convert_for(GATES));
    Some(SettingEdit::new(GATES, Some(&kept.chain([added]).join(","))))
}

/// Lists the edits that replace a setting. A new name is set only if both releases take it.
fn list_setting_edits(
    setting: &StartSetting,
    found: UnsupportedSetting,
    from: Version,
    to: Version,
) -> Vec<SettingEdit> {
    let StartSetting { name, value, .. } = setting;
    let mut edits = vec![SettingEdit::new(name, found.find_supported_parts(name, value).as_deref())];

    if let Some(known) = find_known_setting(name)
        && let Some(new) = known.name_in(to).filter(|new| new != name)
        && known.name_in(from).as_ref() == Some(&new)
        && let Some(value) = setting.convert_for(&new)
    {
        edits.push(SettingEdit { name: new, value: Some(value) });
    }
    edits
}

fn build_setting_finding(
    facts: &ClusterFacts,
    group: &UnsupportedGroup<'_>,
    members: &[&MemberView],
    to: Version,
) -> Finding {
    let UnsupportedGroup { found: UnsupportedSetting { effect, row, .. }, settings, edits } = group;
    let format_name = |setting: &&StartSetting| {
        let own = find_unsupported(to, setting.origin, &setting.name, &setting.value);
        format_setting(setting, own.and_then(|own| own.value))
    };
    let names = settings.iter().map(format_name).join(", ");

    let edits: Vec<_> = edits.iter().map(|edit| (edit.name.as_str(), edit.value.as_deref())).unique().collect();
    let purpose = if edits.iter().all(|(_, value)| value.is_none()) { "removal" } else { "edits" };
    let remedy = format!("{}. For the {purpose}, {}", row.remedy, suggest_settings(facts, members, &edits));

    let to = format_minor_version(to);
    let finding = match effect {
        SettingEffect::Refused => {
            let message = format!("the member uses {names}, which prevents etcd {to} from starting");
            new_finding(Severity::Error, ErrorCode::UNSUPPORTED_FLAG, message, remedy)
        }
        SettingEffect::Ignored => {
            let message = format!("the member uses {names}, which has no effect in etcd {to}");
            new_finding(Severity::Warning, ErrorCode::IGNORED_SETTING, message, remedy)
        }
    };
    finding.with_source(row.source)
}

/// Formats a setting as a flag, variable or config entry. Only an unsupported value is included, because others may be
/// secret.
fn format_setting(setting: &StartSetting, value: Option<&str>) -> String {
    let value = value.map(|value| format!("={value}")).unwrap_or_default();
    match setting.origin {
        SettingOrigin::Flag => format!("--{}{value}", setting.name),
        SettingOrigin::Variable => format!("ETCD_{}{value}", setting.name.to_uppercase().replace('-', "_")),
        SettingOrigin::File => format!("{}{value} in its config file", setting.name),
    }
}

/// Formats a version as etcd writes a cluster version in its responses.
pub fn format_minor_version(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Checks the leftovers of the v2 API against the target version.
fn check_leftovers(facts: &ClusterFacts, to: Version, inspection: &ClusterInspection, findings: &mut Vec<Finding>) {
    let mut unread = Vec::new();
    for member in &facts.view.members {
        match inspection.find(member).and_then(|inspected| inspected.leftovers.as_ref()) {
            None => {}
            Some(Err(why)) => unread.push(format!("{} ({why})", member.member.display_name())),
            Some(Ok(left)) if to == FIRST_WITHOUT_V2_API => {
                findings.extend(find_user_data(facts, *left).map(|finding| finding.for_member(member)))
            }
            Some(Ok(left)) => findings.extend(find_etcd_entries(*left).map(|finding| finding.for_member(member))),
        }
    }
    if unread.is_empty() {
        return;
    }

    let unread = unread.join(", ");
    let finding = if to == FIRST_WITHOUT_V2_API {
        let message = format!(
            "etcd 3.6 does not start if a member has data of the v2 API, which was enabled by default up to 3.3; \
             these members could not be checked: {unread}"
        );
        let remedy = "on each member's host, run `snapshot verify DATA_DIR`, or \
                      `etcdutl check v2store --data-dir DATA_DIR` from etcd 3.5.32 or later; or write `hosts` with \
                      `profile init`";
        new_finding(Severity::Warning, ErrorCode::CHECK_V2STORE, message, remedy).with_source(V2_STORE)
    } else {
        let message = format!(
            "etcd 3.7 panics on WAL entries written by 3.5, unless 3.6 has written a Raft snapshot after them; \
             these members could not be checked: {unread}"
        );
        let remedy = "when all members run 3.6, restart each member once more with 3.6, and check that member/snap \
                      has a .snap file newer than the first start with 3.6; clusters created with 3.6 have no such \
                      entries";
        new_finding(Severity::Warning, ErrorCode::OLD_ENTRIES_IN_WAL, message, remedy).with_source(V2_ENTRIES)
    };
    findings.push(finding);
}

const V2_STORE: &str = "https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/#v2-store";
// Observed with 3.5.35, 3.6.16 and 3.7.3: a member that is upgraded from one to the next within a few entries exits
// with `panic: unmarshal should never fail`. A restart with 3.6 prevents that, because it writes a snapshot.
const V2_ENTRIES: &str = "https://github.com/etcd-io/etcd/blob/v3.6.14/server/etcdserver/server.go#L1978";

/// Reports v2 keys, users and roles. 3.6 does not start with them in the v2 store, and panics on v2 requests in the
/// WAL.
fn find_user_data(facts: &ClusterFacts, left: V2Leftovers) -> Option<Finding> {
    let suggest = |name, value| suggest_settings(facts, &[], &[(name, value)]);
    let snapshot_count = facts.members.iter().find_map(|known| known.setting(&["snapshot-count"]));

    let (message, remedy) = match left {
        V2Leftovers { requests: 1.., .. } => (
            format!(
                "the member's WAL contains {} requests of the v2 API, on which etcd {FIRST_WITHOUT_V2_API} panics",
                left.requests
            ),
            format!(
                "while it runs 3.5, {}; once member/snap has a new .snap file, {}; then check again",
                suggest("snapshot-count", Some("1")),
                suggest("snapshot-count", snapshot_count)
            ),
        ),
        V2Leftovers { stored: 1.., .. } => (
            format!(
                "the member's v2 store contains {} keys, users or roles, which prevent etcd {FIRST_WITHOUT_V2_API} \
                 from starting",
                left.stored
            ),
            // `setting set` would restart 3.5 with a value that is meant for 3.6.
            format!(
                "delete the v2 data through the v2 API (if that is off, {}) and check again; or, to ignore the data, \
                 install 3.6.13 or later, and then {}",
                suggest("enable-v2", Some("true")),
                suggest_lines(facts, &[], &[("v2-deprecation", Some("write-only-skip-check"))])
            ),
        ),
        _ => return None,
    };
    Some(new_finding(Severity::Error, ErrorCode::V2_DATA, message, remedy).with_source(V2_STORE))
}

/// Reports entries that etcd itself wrote in the v2 format, on which 3.7 panics.
fn find_etcd_entries(left: V2Leftovers) -> Option<Finding> {
    if left.entries == 0 {
        return None;
    }

    let message = format!(
        "the member's WAL contains {} entries written by 3.5, on which etcd {FIRST_WITHOUT_V2_ENTRIES} panics",
        left.entries
    );
    let remedy = "when all members run 3.6, restart the member once more with 3.6, which writes a Raft snapshot, and check \
         again";
    Some(new_finding(Severity::Error, ErrorCode::OLD_ENTRIES_IN_WAL, message, remedy).with_source(V2_ENTRIES))
}

/// Lists the requirements for an upgrade to the next minor version that the cluster does not meet.
pub fn list_upgrade_obstacles(view: &ClusterView) -> Vec<String> {
    let Some(oldest) = view.oldest_version() else { return Vec::new() };
    let next = Version::new(oldest.major, oldest.minor + 1, 0);
    if next > NEWEST_KNOWN_VERSION
        || view.members.iter().filter_map(MemberView::etcd_version).any(|version| version >= next)
    {
        return Vec::new();
    }

    let report = check_upgrade(
        &ClusterFacts::from_view(view),
        VersionSpec { version: next, exact: false },
        &ClusterInspection::default(),
    );
    report.findings.into_iter().filter(|found| found.code == codes::PATCH_TOO_OLD).map(|found| found.message).collect()
}
