//! Checks etcd's own records in a database: buckets, compactions, alarms, users, members, versions and leases.

use std::collections::BTreeSet;

use etcdsh_base::codes::ErrorCode;
use etcdsh_base::severity::Severity;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::diagnosis::finding::{Finding, new_finding};
use etcdsh_storage::format::check::FileCheckReport;
use itertools::Itertools;

use crate::ops::prelude::*;

/// The buckets that etcd creates when it starts.
const ETCD_BUCKETS: [&str; 10] =
    ["alarm", "auth", "authRoles", "authUsers", "cluster", "key", "lease", "members", "members_removed", "meta"];
/// The newest supported storage version.
const NEWEST_SUPPORTED: Version = Version::new(3, 7, 0);

/// Checks the records of a file.
pub(super) fn check_records(checked: &FileCheckReport) -> Vec<Finding> {
    // Without the root page, the buckets are unknown.
    if checked.buckets.is_empty() && !checked.is_valid() {
        return Vec::new();
    }

    let records = &checked.records;
    let parts = [
        check_buckets(checked),
        check_compactions(checked),
        check_alarms(records),
        check_users(records),
        check_members(records),
        check_versions(records),
    ];
    parts.concat()
}

fn check_buckets(checked: &FileCheckReport) -> Vec<Finding> {
    let has = |name: &str| checked.buckets.iter().any(|(found, _)| found == name.as_bytes());
    let mut found = Vec::new();
    let missing: Vec<_> = ETCD_BUCKETS.into_iter().filter(|name| *name != "key" && !has(name)).collect();
    if !missing.is_empty() {
        let message = format!("the buckets {} are missing; etcd creates them when it starts", missing.join(", "));
        found.push(new_finding(Severity::Info, ErrorCode::BUCKET_MISSING, message, ""));
    }

    for (name, _) in &checked.buckets {
        if ETCD_BUCKETS.iter().any(|known| known.as_bytes() == name) {
            continue;
        }
        let message =
            format!("the bucket {} does not belong to etcd", etcdsh_storage::format::storage_error::escape_name(name));
        let remedy = "find out which program changed the file, and use another backup if it was not etcd";
        found.push(new_finding(Severity::Warning, ErrorCode::FOREIGN_DATA, message, remedy));
    }

    if checked.records.applied.consistent_index.is_none() {
        let message = "the database has no applied index".to_owned();
        let remedy = "restore the file with `snapshot restore`, which writes a new applied index";
        found.push(new_finding(Severity::Warning, ErrorCode::APPLIED_INDEX_MISSING, message, remedy));
    }
    found
}

fn check_compactions(checked: &FileCheckReport) -> Vec<Finding> {
    let span = &checked.span;
    let mut found = Vec::new();
    if let Some(scheduled) = span.scheduled
        && Some(scheduled) > span.finished
    {
        let message = format!("a compaction to revision {scheduled} had not finished; etcd resumes it when it starts");
        found.push(new_finding(Severity::Info, ErrorCode::COMPACTION_UNFINISHED, message, ""));
    }

    let newest = span.last.map_or(0, |rev| rev.main);
    if let Some(compacted) = span.compacted_revision()
        && compacted > newest
    {
        let message = format!("the newest stored revision is {newest}, but the compacted revision is {compacted}");
        let remedy = "no action is needed: this is normal if the last writes were deletions. A revision bump must \
                      start from the compacted revision, as it does in `snapshot restore`";
        found.push(new_finding(Severity::Info, ErrorCode::NEWEST_CHANGE_COMPACTED, message, remedy));
    }
    found
}

fn check_alarms(records: &ClusterRecords) -> Vec<Finding> {
    let mut found = Vec::new();
    for alarm in &records.alarms {
        let member = match records.members.iter().find(|member| member.id == alarm.member_id) {
            Some(member) => member.display_name(),
            None => format!("{}, which is not a member,", alarm.member_id),
        };

        let kind = alarm.kind;
        let message = format!("{member} has an active {kind} alarm, which a restored cluster inherits");
        let remedy = match kind {
            // Disarming alone does not help: the next write raises the alarm again.
            AlarmKind::NoSpace => {
                "run `space recover` on the restored cluster, even if you restore without alarms: its database still exceeds the quota"
            }
            _ => "restore with `snapshot restore --scrub-alarms`, or run `alarm disarm` afterwards",
        };
        found.push(new_finding(Severity::Warning, ErrorCode::ALARM_RAISED, message, remedy));
    }
    found
}

fn check_users(records: &ClusterRecords) -> Vec<Finding> {
    let mut found = Vec::new();
    let root = records.users.iter().find(|user| user.name == "root");
    if records.auth_enabled == Some(true) && !root.is_some_and(|root| root.roles.iter().any(|role| role == "root")) {
        let message = "authentication is enabled, but there is no root user with the root role to manage it".to_owned();
        let remedy = "use another backup, or log in as a user with the permissions that you need";
        found.push(new_finding(Severity::Warning, ErrorCode::ROOT_MISSING, message, remedy));
    }

    let is_known_role = |role: &&String| *role == "root" || records.roles.iter().any(|known| known.name == **role);
    for user in &records.users {
        let missing: Vec<_> =
            user.roles.iter().filter(|role| !is_known_role(role)).map(|role| escape_word(role)).collect();
        if !missing.is_empty() {
            let message =
                format!("user {} has roles that do not exist: {}", escape_word(&user.name), missing.join(", "));
            let remedy = "after a restore, grant existing roles to the user";
            found.push(new_finding(Severity::Warning, ErrorCode::ROLE_MISSING, message, remedy));
        }
    }
    found
}

fn check_members(records: &ClusterRecords) -> Vec<Finding> {
    let mut found = Vec::new();
    if records.members.is_empty() {
        let message = "the database lists no members".to_owned();
        found.push(new_finding(
            Severity::Info,
            ErrorCode::MEMBERS_MISSING,
            message,
            "no action is needed: `snapshot restore` always creates new members",
        ));
    }

    if !records.promoted.is_empty() {
        let promoted = records.members.iter().filter(|member| records.promoted.contains(&member.id));
        let message = format!(
            "these voters are stored as learners because of a bug in etcd 3.5 before 3.5.20: {}",
            promoted.map(Member::display_name).join(", ")
        );
        let remedy = "upgrade all members to the newest 3.5 release, which corrects the stored roles, before you \
                      upgrade to 3.6. `snapshot restore` is not affected";
        found.push(new_finding(Severity::Warning, ErrorCode::PROMOTION_MISSING, message, remedy));
    }

    let removed: BTreeSet<&MemberId> = records.removed.iter().collect();
    for member in records.members.iter().filter(|member| removed.contains(&member.id)) {
        let message = format!("{} is listed both as a current and as a removed member", member.display_name());
        let remedy = "do not start a member with this data. `snapshot restore` is not affected: it creates new members";
        found.push(new_finding(Severity::Warning, ErrorCode::MEMBER_REMOVED, message, remedy));
    }
    found
}

fn check_versions(records: &ClusterRecords) -> Vec<Finding> {
    let mut found = Vec::new();
    let is_unsupported = |text: &&String| {
        Version::parse(text)
            .is_none_or(|version| (version.major, version.minor) > (NEWEST_SUPPORTED.major, NEWEST_SUPPORTED.minor))
    };
    for version in
        [&records.applied.storage_version, &records.cluster_version].into_iter().flatten().filter(is_unsupported)
    {
        let message = format!(
            "the data is for etcd {}, but this etcdsh supports etcd up to {}.{}",
            escape_word(version),
            NEWEST_SUPPORTED.major,
            NEWEST_SUPPORTED.minor
        );
        let remedy = "upgrade etcdsh: this version may miss problems";
        found.push(new_finding(Severity::Warning, ErrorCode::VERSION_UNKNOWN, message, remedy));
    }

    if let Some(downgrade) = &records.downgrade
        && downgrade.enabled
    {
        let message = format!("a downgrade to {} was in progress", escape_word(&downgrade.target_version));
        let remedy = "a restored cluster continues the downgrade; to stop it, run `downgrade cancel`";
        found.push(new_finding(Severity::Warning, ErrorCode::DOWNGRADE_UNDER_WAY, message, remedy));
    }
    found
}

/// Reports keys with missing leases.
pub(super) fn find_missing_leases(count: u64) -> Option<Finding> {
    if count == 0 {
        return None;
    }

    let message = format!("{count} keys have a lease that does not exist, so they would never expire");
    let remedy = "etcd itself does not create such data. List the keys with `keys --db FILE`, and delete expired ones after a restore";
    Some(new_finding(Severity::Warning, ErrorCode::LEASE_MISSING, message, remedy))
}
