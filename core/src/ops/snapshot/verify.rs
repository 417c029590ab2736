//! `snapshot verify`: checks a snapshot or data directory for corruption.
//!
//! The checks run in this order: pages and rows; etcd's own records; the WAL and the `.snap` files, which etcd assumes
//! to match the database; and the comparison of the history with another store.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use etcdsh_base::codes::{self, ErrorCode};
use etcdsh_base::error::{CallInterrupted, Result};
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::file_source::{find_snapshots, suggest_file};
use etcdsh_observe::hash::{HASH_TIMEOUT, compare_members};
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::{ClusterView, ObserveDepth, observe_cluster};
use etcdsh_storage::format::check::{self, FileCheckReport, check_file};
use etcdsh_storage::format::hashkv::compute_hashkv;
use etcdsh_storage::format::leases::read_leases;
use etcdsh_storage::format::mvcc::StoreRevisionRange;
use etcdsh_storage::format::repair::apply_member_change;
use etcdsh_storage::format::snap::SnapFile;
use etcdsh_storage::format::snapshot_stats::read_snapshot_stats;
use etcdsh_storage::format::storage_error::{FileLocation, SALVAGE_HELP, StorageError, StorageErrorKind};
use etcdsh_storage::format::v2::{V2Store, is_v2_store_used};
use etcdsh_storage::format::wal::{self, WalSummary};
use itertools::Itertools;

use crate::ops::prelude::*;

args! {
    /// Parameters of `snapshot verify`.
    pub struct Args(
        /// The snapshot, a backup location, or the data directory of a stopped member.
        file: PathBuf,
    ) {
        /// Also compare with this file: check which is newer, and whether both have the same history.
        against: Option<PathBuf>,
        /// Also compare with the cluster: check how far the file is behind, and whether both have the same history.
        live: bool,
        /// The WAL directory, if it is not in the data directory.
        wal_dir: Option<PathBuf>,
    }
}

choice! {
    /// The verdict on a snapshot or data directory.
    pub enum SnapshotVerdict {
        /// No problems were found.
        Sound = "sound",
        /// No corruption was found, but there are warnings to read before you use the file.
        Usable = "usable",
        /// No corruption was found, but the history differs from that of the cluster or file that it was compared with.
        Other = "other",
        /// Data is missing or corrupt.
        Damaged = "damaged",
    }
}

choice! {
    /// The severity of a finding.
    pub enum VerifySeverity {
        /// Information only.
        Info = "info",
        /// Read this before you use the file.
        Warning = "warning",
        /// Data is missing or corrupt, or from another cluster.
        Error = "error",
    }
}

record! {
    /// A finding about a file.
    pub struct SnapshotFinding {
        /// The severity: info, warning or error.
        #[role(Verdict)]
        severity: VerifySeverity,
        /// A stable code.
        code: String,
        /// The position in the file; empty for the whole file.
        r#where: String,
        /// The description.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: String,
        /// The recommended action.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: Option<String>,
    }
}

record! {
    /// The result of `snapshot verify`.
    pub struct VerifyReport {
        /// The verdict: `sound` (no problems), `usable` (only warnings), `other` (intact, but not from the cluster or
        /// file that it was compared with) or `damaged` (data is missing or corrupt).
        #[role(Verdict)]
        verdict: SnapshotVerdict,
        /// True if no errors were found, and the comparison with the cluster did not fail.
        #[role(Verdict)]
        ok: bool,
        /// The file.
        path: String,
        /// The size of the data; null if it cannot be determined.
        size: Option<ByteSize>,
        /// The same as data_sha256.
        #[role(Detail)]
        sha256: Option<String>,
        /// The SHA-256 of the whole file, in hex, as sha256sum prints it.
        file_sha256: String,
        /// The SHA-256 of the data, in hex, as appended to a snapshot file.
        data_sha256: Option<String>,
        /// The CRC-32C of the content, as in `etcdutl snapshot status`.
        hash: Option<u32>,
        /// The newest revision in the file.
        revision: Option<Revision>,
        /// The compacted revision; null if the store was never compacted.
        compact_revision: Option<Revision>,
        /// The number of existing keys.
        total_keys: Option<i64>,
        /// The storage version of the data.
        version: String,
        /// The names of the members in the file, or their IDs if they have no names.
        members: Vec<String>,
        /// The findings, most severe first.
        findings: Vec<SnapshotFinding>,
    }
}

pub(crate) struct SnapshotVerify;

impl Operation for SnapshotVerify {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot verify",
        summary: "Check a snapshot or data directory for corruption.",
        details: "Checks the SHA-256, all pages and rows, and etcd's own records: revisions, compactions, leases, \
                  users, roles, members, alarms and versions. For a data directory, the WAL and the .snap files are \
                  checked too.\n\n\
                  The file is never modified. A file that is in use by a running etcd is rejected: save a snapshot of \
                  that member instead.",
        search: &["etcdutl", "backup", "check", "corruption", "sha256", "integrity", "bbolt"],
        target: OperationTarget::ClusterIf(&["live"]),
        read_at: &["file", "against"],
        checks_backup: true,
        reads_backup: true,
        input: Some(PipedInput::Backup),
        examples: &[
            example!("Verify a snapshot", file = "backup.db"),
            example!("Check a snapshot, and compare its history with the cluster", file = "backup.db", live = true),
        ],
        value_names: &[("against", "PATH")],
        ..READS
    };
    type Args = Args;
    type Report = VerifyReport;

    async fn run(ctx: &CallContext<'_>, Args { file, against, live, wal_dir }: Args) -> Result<VerifyReport> {
        let directory = file.is_dir().then(|| file.clone());
        if wal_dir.is_some() && directory.is_none() {
            return Err(wal_without_data_dir().into());
        }
        if let Some(other) = &against {
            // A wrong file name is reported before the first file is read.
            file_source::read_file(ctx, "against", other, |_| Ok(())).await?;
        }
        let (checked, mut findings) = file_source::inspect_file(ctx, "file", &file, move |image| {
            let mut checked = check_file(image)?;
            let record_findings = check_records(&checked);
            let mut findings = convert_findings(std::mem::take(&mut checked.findings), &checked);
            findings.extend(record_findings);
            let is_valid = findings.iter().all(|finding| finding.severity != VerifySeverity::Error);
            if is_valid && checked.stats.leased > 0 {
                findings.extend(find_missing_leases(read_leases(image, |_| true)?.orphaned_keys));
            }
            match directory {
                Some(directory) => {
                    for finding in findings.iter_mut().filter(|finding| finding.severity == VerifySeverity::Error) {
                        finding.remedy = Some(file_source::suggest_repair(&directory));
                    }
                    suggest_snapshot(&mut findings, &directory);
                    findings.extend(check_wal_and_snap(&directory, wal_dir.as_deref(), &checked.records)?);
                }
                None => findings.extend(
                    file_source::find_wal(image.path()).and_then(|wal| find_unapplied_entries(&wal, &checked.records)),
                ),
            }
            Ok((checked, findings))
        })
        .await?;
        let is_corrupt = findings.iter().any(|finding| finding.severity == VerifySeverity::Error);
        let own = VerifiedFile { span: &checked.span, records: &checked.records };
        if let Some(other) = &against {
            findings.push(match is_corrupt {
                true => report_not_compared(&other.display().to_string()),
                false => compare_with_file(ctx, &file, own, other).await?,
            });
        }
        if live {
            findings.push(match is_corrupt {
                true => report_not_compared(CLUSTER),
                false => explain_failure(compare_with_cluster(ctx, &file, own).await)?,
            });
        }
        Ok(build_report(&file, checked, findings))
    }

    fn build_screen(report: &VerifyReport, _cluster: &str) -> Option<ResultScreen> {
        let verdict = match report.verdict {
            SnapshotVerdict::Other => "not the expected snapshot",
            verdict => verdict.word(),
        };
        let content = report.total_keys.zip(report.revision);
        let content = content.map(|(keys, revision)| format!(": {} at revision {revision}", format_count(keys, "key")));

        // One damaged page causes many findings, so each code is shown once.
        let counts = report.findings.iter().counts_by(|finding| &finding.code);
        let mut problems = Vec::new();
        for finding in report.findings.iter().unique_by(|finding| &finding.code) {
            let mut text = match counts.get(&finding.code) {
                Some(count @ 2..) => format!("{}, first of {count}: {}", finding.code, finding.message),
                _ => format!("{}: {}", finding.code, finding.message),
            };
            if !finding.r#where.is_empty() {
                text += &format!(" ({})", finding.r#where);
            }
            problems
                .push((ScreenItem::new(&[finding.severity.word()], text), finding.remedy.clone().unwrap_or_default()));
        }

        let screen = ResultScreen::new(format!("{} is {verdict}{}.", report.path, content.unwrap_or_default()));
        Some(screen.with_problems(problems))
    }
}

/// Suggests the newest snapshot in a directory that has no etcd database.
fn suggest_snapshot(findings: &mut [SnapshotFinding], directory: &std::path::Path) {
    if let Some(finding) = findings.iter_mut().find(|finding| finding.code == codes::STORE_MISSING)
        && let Some(snapshot) = find_snapshots(directory).next()
    {
        finding.remedy = Some(suggest_file(&snapshot));
    }
}

/// Returns the error for a WAL directory without a data directory.
fn wal_without_data_dir() -> BadArgument {
    let help = "pass the data directory that the WAL belongs to, or omit the argument";
    BadArgument::invalid("wal_dir", "needs a data directory, not a file", help)
}

fn build_report(file: &std::path::Path, checked: FileCheckReport, mut findings: Vec<SnapshotFinding>) -> VerifyReport {
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let others = [codes::OTHER_CLUSTER, codes::OTHER_HISTORY];
    let is_corrupt =
        |finding: &SnapshotFinding| finding.severity == VerifySeverity::Error && !others.contains(&&*finding.code);
    let verdict = match findings.first().map(|finding| finding.severity) {
        _ if findings.iter().any(is_corrupt) => SnapshotVerdict::Damaged,
        Some(VerifySeverity::Error) => SnapshotVerdict::Other,
        Some(VerifySeverity::Warning) => SnapshotVerdict::Usable,
        Some(VerifySeverity::Info) | None => SnapshotVerdict::Sound,
    };
    let has_failed_comparison = findings.iter().any(is_failed_comparison);
    let FileCheckReport { stats, file_sha256, records, span, .. } = checked;
    let members = records.members.iter();
    VerifyReport {
        ok: matches!(verdict, SnapshotVerdict::Sound | SnapshotVerdict::Usable) && !has_failed_comparison,
        verdict,
        path: file.to_string_lossy().into_owned(),
        size: Some(ByteSize::new(stats.size)),
        hash: Some(stats.hash),
        revision: Some(Revision(stats.revision)),
        compact_revision: span.compacted_revision().map(Revision),
        total_keys: stats.keys.try_into().ok(),
        file_sha256,
        data_sha256: Some(stats.sha256.clone()),
        sha256: Some(stats.sha256),
        version: escape_word(records.applied.detect_storage_version()),
        members: members.map(Member::display_name).collect(),
        findings,
    }
}

/// Converts the findings of pages and rows. Frequent ones are only counted after the first few.
fn convert_findings(file_findings: Vec<check::FileFinding>, checked: &FileCheckReport) -> Vec<SnapshotFinding> {
    let convert_severity = |severity| match severity {
        check::CorruptionSeverity::Warning => VerifySeverity::Warning,
        check::CorruptionSeverity::Error => VerifySeverity::Error,
    };
    let findings = file_findings
        .into_iter()
        .map(|check::FileFinding { severity, problem }| finding_from_problem(convert_severity(severity), &problem));
    let more = checked.unlisted.iter().map(|((severity, code), count)| SnapshotFinding {
        severity: convert_severity(*severity),
        code: (*code).to_owned(),
        r#where: String::new(),
        message: format!("{count} more findings of this kind"),
        remedy: None,
    });
    findings.chain(more).collect()
}

fn finding_from_problem(severity: VerifySeverity, problem: &StorageError) -> SnapshotFinding {
    let cause = std::error::Error::source(problem).map(|cause| format!(": {cause}")).unwrap_or_default();
    let remedy = problem.help().or_else(|| (severity == VerifySeverity::Error).then(|| SALVAGE_HELP.to_owned()));
    SnapshotFinding {
        severity,
        code: problem.code().to_owned(),
        r#where: problem.file_location().describe_position(),
        message: format!("{}{cause}", problem.error_kind()),
        remedy,
    }
}

/// Creates a finding about the whole file.
fn new_finding(severity: VerifySeverity, code: ErrorCode, message: String, remedy: &str) -> SnapshotFinding {
    let remedy = Some(remedy.to_owned()).filter(|remedy| !remedy.is_empty());
    SnapshotFinding { severity, code: code.word.to_owned(), r#where: String::new(), message, remedy }
}

/// The buckets that etcd creates when it starts.
const ETCD_BUCKETS: [&str; 10] =
    ["alarm", "auth", "authRoles", "authUsers", "cluster", "key", "lease", "members", "members_removed", "meta"];
/// The newest supported storage version.
const NEWEST_SUPPORTED: Version = Version::new(3, 7, 0);

/// Checks the records of a file.
fn check_records(checked: &FileCheckReport) -> Vec<SnapshotFinding> {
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

fn check_buckets(checked: &FileCheckReport) -> Vec<SnapshotFinding> {
    let has = |name: &str| checked.buckets.iter().any(|(found, _)| found == name.as_bytes());
    let mut found = Vec::new();
    let missing: Vec<_> = ETCD_BUCKETS.into_iter().filter(|name| *name != "key" && !has(name)).collect();
    if !missing.is_empty() {
        let message = format!("the buckets {} are missing; etcd creates them when it starts", missing.join(", "));
        found.push(new_finding(VerifySeverity::Info, ErrorCode::BUCKET_MISSING, message, ""));
    }
    for (name, _) in
        checked.buckets.iter().filter(|(name, _)| !ETCD_BUCKETS.iter().any(|known| known.as_bytes() == name))
    {
        let message =
            format!("the bucket {} does not belong to etcd", etcdsh_storage::format::storage_error::escape_name(name));
        let remedy = "find out which program changed the file, and use another backup if it was not etcd";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::FOREIGN_DATA, message, remedy));
    }
    if checked.records.applied.consistent_index.is_none() {
        let message = "the database has no applied index".to_owned();
        let remedy = "restore the file with `snapshot restore`, which writes a new applied index";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::APPLIED_INDEX_MISSING, message, remedy));
    }
    found
}

fn check_compactions(checked: &FileCheckReport) -> Vec<SnapshotFinding> {
    let span = &checked.span;
    let mut found = Vec::new();
    if let Some(scheduled) = span.scheduled.filter(|scheduled| Some(*scheduled) > span.finished) {
        let message = format!("a compaction to revision {scheduled} had not finished; etcd resumes it when it starts");
        found.push(new_finding(VerifySeverity::Info, ErrorCode::COMPACTION_UNFINISHED, message, ""));
    }
    let newest = span.last.map_or(0, |rev| rev.main);
    if let Some(compacted) = span.compacted_revision().filter(|compacted| *compacted > newest) {
        let message = format!("the newest stored revision is {newest}, but the compacted revision is {compacted}");
        let remedy = "no action is needed: this is normal if the last writes were deletions. A revision bump must \
                      start from the compacted revision, as it does in `snapshot restore`";
        found.push(new_finding(VerifySeverity::Info, ErrorCode::NEWEST_CHANGE_COMPACTED, message, remedy));
    }
    found
}

fn check_alarms(records: &ClusterRecords) -> Vec<SnapshotFinding> {
    let findings = records.alarms.iter().map(|alarm| {
        let member = records.members.iter().find(|member| member.id == alarm.member_id);
        let member = member.map_or_else(|| format!("{}, which is not a member,", alarm.member_id), Member::display_name);
        let kind = alarm.kind;
        let message = format!(
            "{member} has an active {kind} alarm, which a restored cluster inherits"
        );
        let remedy = match kind {
            // Disarming alone does not help: the next write raises the alarm again.
            AlarmKind::NoSpace => {
                "run `space recover` on the restored cluster, even if you restore without alarms: its database still exceeds the quota"
            }
            _ => "restore with `snapshot restore --scrub-alarms`, or run `alarm disarm` afterwards",
        };
        new_finding(VerifySeverity::Warning, ErrorCode::ALARM_RAISED, message, remedy)
    });
    findings.collect()
}

fn check_users(records: &ClusterRecords) -> Vec<SnapshotFinding> {
    let mut found = Vec::new();
    let root = records.users.iter().find(|user| user.name == "root");
    if records.auth_enabled == Some(true) && !root.is_some_and(|root| root.roles.iter().any(|role| role == "root")) {
        let message = "authentication is enabled, but there is no root user with the root role to manage it".to_owned();
        let remedy = "use another backup, or log in as a user with the permissions that you need";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::ROOT_MISSING, message, remedy));
    }
    let is_known_role = |role: &&String| *role == "root" || records.roles.iter().any(|known| known.name == **role);
    for user in &records.users {
        let missing: Vec<_> =
            user.roles.iter().filter(|role| !is_known_role(role)).map(|role| escape_word(role)).collect();
        if !missing.is_empty() {
            let message =
                format!("user {} has roles that do not exist: {}", escape_word(&user.name), missing.join(", "));
            let remedy = "after a restore, grant existing roles to the user";
            found.push(new_finding(VerifySeverity::Warning, ErrorCode::ROLE_MISSING, message, remedy));
        }
    }
    found
}

fn check_members(records: &ClusterRecords) -> Vec<SnapshotFinding> {
    let mut found = Vec::new();
    if records.members.is_empty() {
        let message = "the database lists no members".to_owned();
        found.push(new_finding(
            VerifySeverity::Info,
            ErrorCode::MEMBERS_MISSING,
            message,
            "no action is needed: `snapshot restore` always creates new members",
        ));
    }
    if !records.promoted.is_empty() {
        let labels =
            records.members.iter().filter(|member| records.promoted.contains(&member.id)).map(Member::display_name);
        let message = format!(
            "these voters are stored as learners because of a bug in etcd 3.5 before 3.5.20: {}",
            labels.collect::<Vec<_>>().join(", ")
        );
        let remedy = "upgrade all members to the newest 3.5 release, which corrects the stored roles, before you \
                      upgrade to 3.6. `snapshot restore` is not affected";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::PROMOTION_MISSING, message, remedy));
    }
    let removed: BTreeSet<&MemberId> = records.removed.iter().collect();
    for member in records.members.iter().filter(|member| removed.contains(&member.id)) {
        let message = format!("{} is listed both as a current and as a removed member", member.display_name());
        let remedy = "do not start a member with this data. `snapshot restore` is not affected: it creates new members";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::MEMBER_REMOVED, message, remedy));
    }
    found
}

fn check_versions(records: &ClusterRecords) -> Vec<SnapshotFinding> {
    let mut found = Vec::new();
    let newest = |text: &&String| {
        Version::parse(text)
            .is_none_or(|version| (version.major, version.minor) > (NEWEST_SUPPORTED.major, NEWEST_SUPPORTED.minor))
    };
    for version in [&records.applied.storage_version, &records.cluster_version].into_iter().flatten().filter(newest) {
        let message = format!(
            "the data is for etcd {}, but this etcdsh supports etcd up to {}.{}",
            escape_word(version),
            NEWEST_SUPPORTED.major,
            NEWEST_SUPPORTED.minor
        );
        let remedy = "upgrade etcdsh: this version may miss problems";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::VERSION_UNKNOWN, message, remedy));
    }
    if let Some(downgrade) = records.downgrade.as_ref().filter(|downgrade| downgrade.enabled) {
        let message = format!("a downgrade to {} was in progress", escape_word(&downgrade.target_version));
        let remedy = "a restored cluster continues the downgrade; to stop it, run `downgrade cancel`";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::DOWNGRADE_UNDER_WAY, message, remedy));
    }
    found
}

/// Reports keys with missing leases.
fn find_missing_leases(count: u64) -> Option<SnapshotFinding> {
    let message = format!("{count} keys have a lease that does not exist, so they would never expire");
    let remedy = "etcd itself does not create such data. List the keys with `keys --db FILE`, and delete expired ones after a restore";
    (count > 0).then(|| new_finding(VerifySeverity::Warning, ErrorCode::LEASE_MISSING, message, remedy))
}

/// The first version that does not use `.snap` files.
const NO_SNAP_FILES_SINCE: Version = Version::new(3, 7, 0);

/// The remedy for a member that cannot start, even if its database is readable.
const DOES_NOT_START: &str = "etcd cannot start with this data: run `data-dir repair DATA_DIR`, or `member replace` if other members have a quorum";

/// The remedy for a database that is ahead of its WAL.
const FILES_DIFFER: &str = "the database and the WAL do not match, for example because only one of them was restored: run \
                            `data-dir repair DATA_DIR`, or `member replace` if other members have a quorum";

/// Checks the WAL and the `.snap` files of a data directory.
///
/// # Errors
/// The WAL cannot be read at all. Other problems are findings.
fn check_wal_and_snap(
    directory: &Path,
    wal_dir: Option<&Path>,
    records: &ClusterRecords,
) -> Result<Vec<SnapshotFinding>, StorageError> {
    let nested = directory.join("member");
    let member = if nested.is_dir() { nested } else { directory.to_owned() };
    let wal_dir = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);
    let mut found = Vec::new();
    let (snap, broken) = newest_snap(&member.join("snap"));
    found.extend(broken);
    let summary = match wal::summarize_wal(&wal_dir) {
        Ok(summary) => summary,
        Err(problem) if problem.code() == codes::NO_LOG || !wal_dir.exists() => {
            let message = format!("there is no WAL in {}", wal_dir.display());
            let remedy = "pass the WAL directory with `--wal-dir`. Without its WAL a member cannot start, and its \
                          database may lack the latest writes";
            found.push(new_finding(VerifySeverity::Warning, ErrorCode::LOG_MISSING, message, remedy));
            return Ok(found);
        }
        Err(problem) => return Err(problem),
    };
    if let Some(problem) = &summary.read_error {
        found.push(match problem.error_kind() {
            StorageErrorKind::Wal(wal::WalError::Torn) => finding_from_problem(VerifySeverity::Info, problem),
            StorageErrorKind::Wal(wal::WalError::Truncated) => finding_from_problem(VerifySeverity::Warning, problem),
            _ => SnapshotFinding {
                remedy: Some(DOES_NOT_START.to_owned()),
                ..finding_from_problem(VerifySeverity::Error, problem)
            },
        });
    }
    found.extend(check_positions(records, &summary, snap.as_ref(), &member.join("snap")));
    found.extend(check_same_cluster(records, &summary, &wal_dir)?);
    found.extend(find_unapplied_entries(&wal_dir, records));
    if records
        .applied
        .storage_version
        .as_deref()
        .and_then(Version::parse)
        .is_none_or(|version| version < NO_SNAP_FILES_SINCE)
    {
        found.extend(check_first_entry(&summary, snap.as_ref()));
        found.extend(check_v2_store(records, &summary, snap.as_ref(), &wal_dir)?);
    }
    Ok(found)
}

/// Reads the newest readable `.snap` file, and reports corrupt ones.
fn newest_snap(directory: &Path) -> (Option<SnapFile>, Vec<SnapshotFinding>) {
    let (snap, corrupt) = SnapFile::find_newest(directory);
    let finding = |(file, problem): (PathBuf, StorageError)| SnapshotFinding {
        r#where: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        remedy: Some("etcd uses the previous .snap file, and needs all WAL entries since that file".to_owned()),
        ..finding_from_problem(VerifySeverity::Warning, &problem)
    };
    (snap, corrupt.into_iter().map(finding).collect())
}

/// Returns true if the WAL ends with an incomplete entry, as after a crash.
fn is_torn(problem: &StorageError) -> bool {
    matches!(problem.error_kind(), StorageErrorKind::Wal(wal::WalError::Torn | wal::WalError::Truncated))
}

/// Reports WAL entries that the database may lack. An unreadable WAL is reported elsewhere.
fn find_unapplied_entries(wal_dir: &Path, records: &ClusterRecords) -> Option<SnapshotFinding> {
    let count = wal::count_unapplied_writes(wal_dir, records.applied.consistent_index.unwrap_or(0))
        .ok()
        .filter(|count| *count > 0)?;
    Some(new_finding(
        VerifySeverity::Warning,
        ErrorCode::LOG_AHEAD,
        file_source::describe_unapplied(count),
        file_source::UNAPPLIED_HELP,
    ))
}

/// Checks that the positions of database, WAL and `.snap` file match.
fn check_positions(
    records: &ClusterRecords,
    log: &WalSummary,
    snap: Option<&SnapFile>,
    directory: &Path,
) -> Vec<SnapshotFinding> {
    let mut found = Vec::new();
    let applied = records.applied.consistent_index.unwrap_or(0);
    let last = log.last.max(log.find_valid_snapshot().map(|snapshot| snapshot.index)).unwrap_or(0);
    // The end of a corrupt WAL is unknown.
    let is_whole = log.read_error.as_ref().is_none_or(is_torn);
    if applied > last && is_whole {
        let message = format!("the database has applied entry {applied}, but the WAL ends with entry {last}");
        found.push(new_finding(VerifySeverity::Error, ErrorCode::LOG_BEHIND, message, FILES_DIFFER));
    }
    let behind = snap.filter(|snap| snap.index > applied);
    if let Some(snap) = behind.filter(|snap| !directory.join(format!("{:016x}.snap.db", snap.index)).exists()) {
        let message =
            format!("the .snap file is at entry {}, but the database has only applied entry {applied}", snap.index);
        found.push(new_finding(VerifySeverity::Error, ErrorCode::DATABASE_BEHIND, message, DOES_NOT_START));
    }
    if let Some(term) = records.applied.term.filter(|term| is_whole && *term > log.hard_state.term) {
        let message = format!("the database has raft term {term}, but the WAL has term {}", log.hard_state.term);
        found.push(new_finding(VerifySeverity::Error, ErrorCode::LOG_BEHIND, message, FILES_DIFFER));
    }
    found
}

/// Checks that the database knows the member that wrote the WAL.
fn check_same_cluster(
    records: &ClusterRecords,
    log: &WalSummary,
    wal_dir: &Path,
) -> Result<Option<SnapshotFinding>, StorageError> {
    let is_known = |id: MemberId| records.members.iter().any(|member| member.id == id) || records.removed.contains(&id);
    // A restore by etcd 3.4 leaves the old members in the database until the new ones have run.
    let has_run = log.last > log.find_valid_snapshot().map(|snapshot| snapshot.index);
    let Some(own) = log.metadata.map(|metadata| metadata.member).filter(|own| !is_known(*own)) else { return Ok(None) };
    if records.members.is_empty() || !has_run {
        return Ok(None);
    }
    // A member that joins applies the additions of earlier members before its own.
    let changes = wal::collect_entries(wal_dir, 0, |entry| entry.decode_change().ok().flatten())?;
    if changes.first().is_some_and(|(index, change)| *index == 1 && is_known(change.member)) {
        return Ok(None);
    }
    let members: Vec<_> = records.members.iter().map(|member| member.id.to_string()).collect();
    let message = format!(
        "the WAL belongs to member {own}, but the database belongs to another cluster, with the members {}",
        members.join(", ")
    );
    let remedy = "the database and the WAL do not match, for example because only member/snap/db was copied: use the \
                  whole data directory of a restore, or replace the member with `member replace`";
    Ok(Some(new_finding(VerifySeverity::Error, ErrorCode::LOG_FOREIGN, message, remedy)))
}

/// Checks that the WAL has the entry at which an etcd with `.snap` files starts to read.
fn check_first_entry(log: &WalSummary, snap: Option<&SnapFile>) -> Option<SnapshotFinding> {
    let needed = snap.map_or(0, |snap| snap.index);
    let first = log.segments.first()?.index;
    let reason = snap.map_or("there is no .snap file", |_| "the newest .snap file ends at that entry");
    let message =
        format!("the WAL starts with entry {first}, but etcd needs all entries starting at {needed}: {reason}");
    (first > needed).then(|| new_finding(VerifySeverity::Error, ErrorCode::LOG_INCOMPLETE, message, DOES_NOT_START))
}

/// Compares the members of the database with those of the v2 store, which etcd up to 3.5 uses. Also looks for v2 data, with which etcd 3.6
/// does not start.
fn check_v2_store(
    records: &ClusterRecords,
    log: &WalSummary,
    snap: Option<&SnapFile>,
    wal_dir: &Path,
) -> Result<Vec<SnapshotFinding>, StorageError> {
    let mut found = Vec::new();
    let parse =
        |snap: &SnapFile| V2Store::parse(&snap.store).map_err(|flaw| StorageError::new(FileLocation::default(), flaw));
    let store = match snap.map(parse).transpose() {
        Ok(store) => store,
        Err(problem) => return Ok(vec![finding_from_problem(VerifySeverity::Warning, &problem)]),
    };
    let after = snap.map_or(0, |snap| snap.index);
    if is_v2_store_used(store.as_ref(), after, wal_dir)? {
        let message = "the v2 store or the WAL has keys or users of the v2 API".to_owned();
        let remedy = "etcd 3.6 does not start with v2 data: remove the v2 data before an upgrade, or restore from a \
                      snapshot, which contains none";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::OLD_STORE_USED, message, remedy));
    }
    // Without a .snap file, the WAL has all member changes if it starts with the first entry.
    let whole = snap.is_some() || log.first == Some(1);
    if !whole {
        return Ok(found);
    }
    let stored: BTreeSet<MemberId> = records.members.iter().map(|member| member.id).collect();
    let mut members: BTreeMap<_, _> =
        store.into_iter().flat_map(|store| store.members).map(|member| (member.id, member)).collect();
    let upto = records.applied.consistent_index.unwrap_or(0);
    // If an entry was overwritten, its last version counts. A corrupt end of the WAL is already reported.
    for (index, change) in wal::collect_entries(wal_dir, after, |entry| entry.decode_change().ok().flatten())? {
        // etcd 3.4 saves its members immediately, but the applied index only with the next write of a key.
        if index > upto && stored.iter().eq(members.keys()) {
            break;
        }
        apply_member_change(&mut members, change, &stored);
    }
    let expected = members.into_keys().collect();
    if stored != expected {
        let list = |ids: &BTreeSet<MemberId>| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let message = format!(
            "the database lists the members {}, but the raft configuration lists {}",
            list(&stored),
            list(&expected)
        );
        let remedy = "etcd up to 3.5 reads the members from the raft configuration, and 3.6 reads them from the \
                      database, so an upgrade would bring back removed members. Replace this member with \
                      `member replace` before an upgrade, or restore from a snapshot";
        found.push(new_finding(VerifySeverity::Warning, ErrorCode::MEMBERS_DIFFER, message, remedy));
    }
    Ok(found)
}

/// The range of revisions in a store.
#[derive(Clone, Copy)]
struct StoreRevisions {
    newest: i64,
    compacted: Option<i64>,
}

impl From<&StoreRevisionRange> for StoreRevisions {
    fn from(span: &StoreRevisionRange) -> Self {
        StoreRevisions { newest: span.newest_revision(), compacted: span.compacted_revision() }
    }
}

impl StoreRevisions {
    /// Returns the newest common revision, and the higher compacted revision.
    fn find_common(self, other: StoreRevisions) -> (i64, Option<i64>) {
        (self.newest.min(other.newest), self.compacted.max(other.compacted))
    }
}

/// The name of the cluster in messages.
const CLUSTER: &str = "the cluster";

/// The file to verify.
#[derive(Clone, Copy)]
struct VerifiedFile<'f> {
    span: &'f StoreRevisionRange,
    records: &'f ClusterRecords,
}

impl VerifiedFile<'_> {
    /// Returns true if none of these members is or was in the file's cluster. It is false if one side has no members.
    fn has_no_common_member(self, others: impl IntoIterator<Item = MemberId>) -> bool {
        let own: Vec<_> = self.records.members.iter().map(|member| member.id).collect();
        let others: Vec<_> = others.into_iter().collect();
        let is_known_member = |id: &MemberId| own.contains(id) || self.records.removed.contains(id);
        !own.is_empty() && !others.is_empty() && !others.iter().any(is_known_member)
    }
}

/// Compares a file with another.
async fn compare_with_file(
    ctx: &CallContext<'_>,
    file: &Path,
    own: VerifiedFile<'_>,
    other: &Path,
) -> Result<SnapshotFinding> {
    let (theirs, records) = file_source::read_file(ctx, "against", other, |image| {
        let (stats, records) = read_snapshot_stats(image)?;
        Ok((stats.revision_range(&records), records))
    })
    .await?;
    let replaced = own.records.members.iter().any(|member| records.removed.contains(&member.id));
    let is_unrelated = !replaced && own.has_no_common_member(records.members.iter().map(|member| member.id));
    let ours = StoreRevisions::from(own.span);
    let theirs = StoreRevisions::from(&theirs);
    let (revision, compacted) = ours.find_common(theirs);
    let name = other.display().to_string();
    if compacted.is_some_and(|compacted| compacted > revision) {
        return Ok(mark_other_cluster(report_compacted(&name, revision, compacted), is_unrelated));
    }
    let hash = move |image: &etcdsh_storage::format::bolt::BoltFile| compute_hashkv(image, Some(revision), compacted);
    let own = file_source::read_file(ctx, "file", file, hash).await?;
    let other = file_source::read_file(ctx, "against", other, hash).await?;
    Ok(if own.hash == other.hash {
        report_same_history(&name, ours, theirs, revision)
    } else {
        report_different(&name, revision, is_unrelated)
    })
}

/// Compares a file with the cluster.
async fn compare_with_cluster(ctx: &CallContext<'_>, file: &Path, own: VerifiedFile<'_>) -> Result<SnapshotFinding> {
    let view = observe_cluster(ctx.require_cluster()?, ObserveDepth::Status).await?;
    let is_unrelated = own.has_no_common_member(view.members.iter().map(|member| member.member.id));
    let found = compare_with_view(ctx, file, own, &view, is_unrelated).await?;
    Ok(mark_other_cluster(found, is_unrelated))
}

async fn compare_with_view(
    ctx: &CallContext<'_>,
    file: &Path,
    own: VerifiedFile<'_>,
    view: &ClusterView,
    is_unrelated: bool,
) -> Result<SnapshotFinding> {
    let newest = view.common_revision().map_or(0, |revision| revision.0);
    let ours = StoreRevisions::from(own.span);
    let revision = ours.newest.min(newest);
    let name = CLUSTER;
    if revision <= 0 {
        return Ok(report_not_comparable(name, "no member reported its revision"));
    }
    let hasher = MemberHasher::new(NeededMember::UseSnapshot);
    let limit = ctx.limits().at_least(HASH_TIMEOUT);
    let report =
        match compare_members(ctx, ctx.require_cluster()?, view, Some(Revision(revision)), limit, &hasher).await {
            Err(error) if error.code() == codes::COMPACTED => return Ok(report_compacted(name, revision, None)),
            report => report?,
        };
    let mut hashes =
        report.members.iter().filter_map(|row| Some((row.hash?, row.compact_revision.map(|revision| revision.0))));
    let Some((hash, compacted)) = hashes.next() else { return Ok(report_not_comparable(name, &report.reason)) };
    let theirs = StoreRevisions { newest, compacted };
    match compacted {
        // At its compacted revision, a member returns a hash for the previous compaction, which is unknown.
        Some(compacted) if compacted >= revision => return Ok(report_compacted(name, revision, Some(compacted))),
        // Right after a compaction to the newest revision, members report the previous compaction, which the file no longer has.
        _ if ours.compacted.is_some_and(|own| own >= revision) => {
            return Ok(report_compacted(name, revision, ours.compacted));
        }
        _ if ours.compacted > compacted => {
            return Ok(report_not_comparable(name, "the file is compacted further than the cluster"));
        }
        _ => {}
    }
    let own = file_source::read_file(ctx, "file", file, move |image| compute_hashkv(image, Some(revision), compacted))
        .await?;
    Ok(if own.hash == hash {
        report_same_history(name, ours, theirs, revision)
    } else {
        report_different(name, revision, is_unrelated)
    })
}

/// Converts a failed comparison with the cluster to a finding, so that the other findings are still reported.
///
/// # Errors
/// The user pressed Ctrl-C, or the file itself cannot be read any more.
fn explain_failure(compared: Result<SnapshotFinding>) -> Result<SnapshotFinding> {
    compared.or_else(|error| match (error.code(), error.argument_name()) {
        (CallInterrupted::CODE, _) | (_, Some("file")) => Err(error),
        _ => Ok(SnapshotFinding { remedy: error.help(), ..report_not_comparable(CLUSTER, &error.to_single_line()) }),
    })
}

/// Returns true if a requested comparison failed for a reason that may be temporary.
fn is_failed_comparison(finding: &SnapshotFinding) -> bool {
    finding.code == codes::NOT_COMPARABLE && finding.severity == VerifySeverity::Warning
}

/// Replaces the finding of an impossible comparison if the members show that the clusters differ.
fn mark_other_cluster(found: SnapshotFinding, is_unrelated: bool) -> SnapshotFinding {
    if !is_unrelated || found.code != codes::NOT_COMPARABLE {
        return found;
    }
    let message = format!(
        "the two sides have no members in common: either they are different clusters, one was restored from a \
         snapshot of the other, or all members were replaced; {}",
        found.message
    );
    new_finding(
        VerifySeverity::Error,
        ErrorCode::OTHER_CLUSTER,
        message,
        "this file seems to be from a different cluster; restore it only if it is from the cluster that you want to recover",
    )
}

/// Reports that a corrupt file was not compared.
fn report_not_compared(name: &str) -> SnapshotFinding {
    let message = format!("the file was not compared with {name}, because the file is corrupt");
    new_finding(VerifySeverity::Info, ErrorCode::NOT_COMPARED, message, "")
}

/// Reports different data at the same revision.
fn report_different(name: &str, revision: i64, is_unrelated: bool) -> SnapshotFinding {
    let (code, reason) = match is_unrelated {
        true => (ErrorCode::OTHER_CLUSTER, "the two sides have no members in common, so they are different clusters"),
        false => (ErrorCode::OTHER_HISTORY, "the two sides are different clusters, or their histories have diverged"),
    };
    let remedy = "do not restore this file over the other cluster. To see the differences, run `snapshot diff`";
    new_finding(
        VerifySeverity::Error,
        code,
        format!("the data differs from {name} at revision {revision}: {reason}"),
        remedy,
    )
}

/// Reports the same history, and which side is newer.
fn report_same_history(name: &str, ours: StoreRevisions, theirs: StoreRevisions, revision: i64) -> SnapshotFinding {
    let behind = theirs.newest - ours.newest;
    let ahead = ours.newest - theirs.newest;
    let history = format!("the history is the same as in {name} up to revision {revision}");
    match (behind, ahead) {
        (1.., _) => {
            let message = format!("{history}, and the file is {behind} revisions behind");
            new_finding(VerifySeverity::Info, ErrorCode::BEHIND, message, "")
        }
        (_, 1..) => {
            let message = format!("{history}, and the file is {ahead} revisions ahead");
            new_finding(
                VerifySeverity::Warning,
                ErrorCode::AHEAD,
                message,
                "this file has writes that are missing from the file or cluster that it was compared with; find out why before you rely on that one",
            )
        }
        _ => new_finding(
            VerifySeverity::Info,
            ErrorCode::SAME_HISTORY,
            format!("{history}, which is the newest revision of both"),
            "",
        ),
    }
}

fn report_compacted(name: &str, revision: i64, compacted: Option<i64>) -> SnapshotFinding {
    let to = compacted.map_or_else(String::new, |compacted| format!(" to revision {compacted}"));
    let message =
        format!("cannot compare with {name}: the newest common revision is {revision}, and one side is compacted{to}");
    new_finding(VerifySeverity::Info, ErrorCode::NOT_COMPARABLE, message, "use a newer snapshot for the comparison")
}

fn report_not_comparable(name: &str, reason: &str) -> SnapshotFinding {
    new_finding(
        VerifySeverity::Warning,
        ErrorCode::NOT_COMPARABLE,
        format!("cannot compare with {name}: {reason}"),
        "check the members with `health`",
    )
}
