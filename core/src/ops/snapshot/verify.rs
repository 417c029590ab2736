//! `snapshot verify`: checks a snapshot or data directory for corruption.
//!
//! The checks run in this order: pages and rows; etcd's own records; the WAL and the `.snap` files, which etcd assumes
//! to match the database; and the comparison of the history with another store.

mod comparison;
mod data_dir;
mod records;
#[cfg(test)]
mod tests;

use etcdsh_base::codes;
use etcdsh_base::severity::Severity;
use etcdsh_observe::diagnosis::finding::Finding;
use etcdsh_observe::file_source::{find_snapshots, suggest_file};
use etcdsh_storage::format::check::{self, FileCheckReport, check_file};
use etcdsh_storage::format::leases::read_leases;
use etcdsh_storage::format::storage_error::{SALVAGE_HELP, StorageError};
use itertools::Itertools;

use self::comparison::{
    CLUSTER, VerifiedFile, compare_with_cluster, compare_with_file, explain_failure, is_failed_comparison,
    report_not_compared,
};
use self::data_dir::{check_wal_and_snap, find_unapplied_entries};
use self::records::{check_records, find_missing_leases};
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

record! {
    /// A finding about a file.
    pub struct SnapshotFindingRow {
        /// The severity: info, warning or error.
        #[role(Verdict)]
        severity: Severity,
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

impl From<Finding> for SnapshotFindingRow {
    fn from(finding: Finding) -> Self {
        let Finding { severity, code, position, message, remedy, .. } = finding;
        let remedy = if remedy.is_empty() { None } else { Some(remedy) };
        SnapshotFindingRow { severity, code: code.to_owned(), r#where: position, message, remedy }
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
        findings: Vec<SnapshotFindingRow>,
    }
}

pub(crate) struct SnapshotVerify;

impl Operation for SnapshotVerify {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot verify",
        summary: "Check a snapshot or data directory for corruption.",
        details: "The command checks the SHA-256, all pages and rows, and etcd's own records: revisions, compactions, \
                  leases, users, roles, members, alarms and versions. For a data directory, the WAL and the .snap \
                  files are checked too.\n\n\
                  The file is never modified. A file that is in use by a running etcd is rejected: save a snapshot of \
                  that member instead.",
        search: &[
            "etcdutl",
            "backup",
            "check",
            "corruption",
            "sha256",
            "integrity",
            "bbolt",
            "valid",
            "validate",
            "intact",
        ],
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
            check_store(image, directory.as_deref(), wal_dir.as_deref())
        })
        .await?;

        let is_corrupt = findings.iter().any(|finding| finding.severity == Severity::Error);
        let own = VerifiedFile { span: &checked.span, records: &checked.records };
        if let Some(other) = &against {
            if is_corrupt {
                findings.push(report_not_compared(&other.display().to_string()));
            } else {
                findings.push(compare_with_file(ctx, &file, own, other).await?);
            }
        }
        if live {
            if is_corrupt {
                findings.push(report_not_compared(CLUSTER));
            } else {
                findings.push(explain_failure(compare_with_cluster(ctx, &file, own).await)?);
            }
        }
        Ok(build_report(&file, checked, findings))
    }

    fn build_screen(report: &VerifyReport, _cluster: &str) -> Option<ResultScreen> {
        let verdict = match report.verdict {
            SnapshotVerdict::Other => "not the expected snapshot",
            verdict => verdict.word(),
        };
        let content = match (report.total_keys, report.revision) {
            (Some(keys), Some(revision)) => format!(": {} at revision {revision}", format_count(keys, "key")),
            _ => String::new(),
        };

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
            let item = ScreenItem::new(&[finding.severity.word()], text);
            problems.push((item, finding.remedy.clone().unwrap_or_default()));
        }

        let screen = ResultScreen::new(format!("{} is {verdict}{content}.", report.path));
        Some(screen.with_problems(problems))
    }
}

/// Checks a database, and the other files of its data directory.
fn check_store(
    image: &BoltFile,
    directory: Option<&Path>,
    wal_dir: Option<&Path>,
) -> Result<(FileCheckReport, Vec<Finding>), StorageError> {
    let mut checked = check_file(image)?;
    let record_findings = check_records(&checked);
    let mut findings = convert_findings(std::mem::take(&mut checked.findings), &checked);
    findings.extend(record_findings);

    let is_valid = findings.iter().all(|finding| finding.severity != Severity::Error);
    if is_valid && checked.stats.leased > 0 {
        findings.extend(find_missing_leases(read_leases(image, |_| true)?.orphaned_keys));
    }

    if let Some(directory) = directory {
        for finding in findings.iter_mut().filter(|finding| finding.severity == Severity::Error) {
            finding.remedy = file_source::suggest_repair(directory);
        }
        suggest_snapshot(&mut findings, directory);
        findings.extend(check_wal_and_snap(directory, wal_dir, &checked.records)?);
    } else if let Some(wal) = file_source::find_wal(image.path()) {
        findings.extend(find_unapplied_entries(&wal, &checked.records));
    }
    Ok((checked, findings))
}

/// Suggests the newest snapshot in a directory that has no etcd database.
fn suggest_snapshot(findings: &mut [Finding], directory: &std::path::Path) {
    if let Some(finding) = findings.iter_mut().find(|finding| finding.code == codes::STORE_MISSING)
        && let Some(snapshot) = find_snapshots(directory).next()
    {
        finding.remedy = suggest_file(&snapshot);
    }
}

/// Returns the error for a WAL directory without a data directory.
fn wal_without_data_dir() -> BadArgument {
    let help = "pass the data directory that the WAL belongs to, or omit the argument";
    BadArgument::invalid("wal_dir", "needs a data directory, not a file", help)
}

fn build_report(file: &std::path::Path, checked: FileCheckReport, mut findings: Vec<Finding>) -> VerifyReport {
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let others = [codes::OTHER_CLUSTER, codes::OTHER_HISTORY];
    let is_corrupt = |finding: &Finding| finding.severity == Severity::Error && !others.contains(&finding.code);
    let verdict = match findings.first().map(|finding| finding.severity) {
        Some(Severity::Error) if findings.iter().any(is_corrupt) => SnapshotVerdict::Damaged,
        Some(Severity::Error) => SnapshotVerdict::Other,
        Some(Severity::Warning) => SnapshotVerdict::Usable,
        Some(Severity::Info) | None => SnapshotVerdict::Sound,
    };

    let has_failed_comparison = findings.iter().any(is_failed_comparison);
    let FileCheckReport { stats, file_sha256, records, span, .. } = checked;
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
        data_sha256: Some(stats.sha256),
        version: escape_word(records.applied.detect_storage_version()),
        members: records.members.iter().map(Member::display_name).collect(),
        findings: findings.into_iter().map(SnapshotFindingRow::from).collect(),
    }
}

/// Converts the findings of pages and rows. Frequent ones are only counted after the first few.
fn convert_findings(file_findings: Vec<check::FileFinding>, checked: &FileCheckReport) -> Vec<Finding> {
    let findings = file_findings
        .into_iter()
        .map(|check::FileFinding { severity, problem }| finding_from_problem(severity, &problem));
    let more = checked.unlisted.iter().map(|((severity, code), count)| {
        Finding::new(*severity, *code, format!("{count} more findings of this kind"), "")
    });
    findings.chain(more).collect()
}

fn finding_from_problem(severity: Severity, problem: &StorageError) -> Finding {
    let cause = std::error::Error::source(problem).map(|cause| format!(": {cause}")).unwrap_or_default();
    let message = format!("{}{cause}", problem.error_kind());
    let remedy = match problem.help() {
        Some(help) => help,
        None if severity == Severity::Error => SALVAGE_HELP.to_owned(),
        None => String::new(),
    };

    Finding {
        position: problem.file_location().describe_position(),
        ..Finding::new(severity, problem.code(), message, remedy)
    }
}
