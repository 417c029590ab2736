//! `snapshot verify`: checks a snapshot or data dir for corruption.

mod compare;
mod records;
#[cfg(test)]
mod tests;
mod wal_checks;

use std::path::PathBuf;

use crate::error::ErrorInfo;
use crate::format::check::{self, FileCheckReport, check_file};
use crate::format::leases::read_leases;
use crate::format::storage_error::{SALVAGE_HELP, StorageError};
use crate::id::Revision;
use crate::member::Member;
use crate::offline;
use crate::offline::snapshot_folder::{find_snapshots, suggest_file};
use crate::ops::prelude::*;
use crate::units::{ByteSize, escape_word};

args! {
    /// Parameters of `snapshot verify`.
    pub struct Args(
        /// The snapshot, or the data dir of a stopped member.
        file: PathBuf,
    ) {
        /// Also compare it with this file: which one is newer, and if both have the same history.
        against: Option<PathBuf>,
        /// Also compare it with the cluster: how far it is behind, and if both have the same history.
        live: bool,
        /// The WAL dir, if it is not in the data dir.
        wal_dir: Option<PathBuf>,
    }
}

choice! {
    /// The verdict on a snapshot or data dir.
    pub enum SnapshotVerdict {
        /// No problems were found.
        Sound = "sound",
        /// No damage was found, but the findings have warnings to read before it is used.
        Usable = "usable",
        /// No damage was found, but the data has another history than the cluster or file that they were compared with.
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
        #[serde(serialize_with = "crate::value::serialize_message")]
        message: String,
        /// The recommended action.
        #[serde(serialize_with = "crate::value::serialize_message")]
        remedy: Option<String>,
    }
}

record! {
    /// The result of `snapshot verify`.
    pub struct VerifyReport {
        /// The verdict: sound, usable, other or damaged.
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
        /// The SHA-256 of the data, in hex, which a snapshot also has at its end.
        data_sha256: Option<String>,
        /// The CRC-32C of its content, as in `etcdutl snapshot status`.
        hash: Option<u32>,
        /// The newest revision in it.
        revision: Option<Revision>,
        /// The compacted revision; null if it was never compacted.
        compact_revision: Option<Revision>,
        /// The number of existing keys.
        total_keys: Option<i64>,
        /// The etcd version that the data is for.
        version: String,
        /// The names of the members in it, or their IDs if they have no names.
        members: Vec<String>,
        /// The findings, most severe first.
        findings: Vec<SnapshotFinding>,
    }
}

pub struct SnapshotVerify;

impl Operation for SnapshotVerify {
    const CARD: OperationCard = OperationCard {
        name: "snapshot verify",
        summary: "Check a snapshot or data dir for corruption.",
        details: "Checks the SHA-256, all pages and rows, and etcd's own records: revisions, compactions, leases, users, roles, members, \
                  alarms and versions. For a data dir, the WAL and the .snap files are checked too. The file is never changed. A file in \
                  use by a running etcd is refused: save a snapshot of that member instead.",
        search: &["etcdutl", "backup", "check", "corruption", "sha256", "integrity", "bbolt"],
        target: OperationTarget::ClusterIf(&["live"]),
        examples: &[
            example!("Verify a snapshot", file = "backup.db"),
            example!("Check a snapshot, and compare its history with the cluster", file = "backup.db", live = true),
        ],
        ..READS
    };
    type Args = Args;
    type Report = VerifyReport;

    async fn run(ctx: &CallContext<'_>, Args { file, against, live, wal_dir }: Args) -> Result<VerifyReport> {
        let folder = file.is_dir().then(|| file.clone());
        if wal_dir.is_some() && folder.is_none() {
            return Err(wal_without_data_dir().into());
        }
        if let Some(other) = &against {
            // A wrong file name is reported before the first file is read.
            offline::read_file(ctx, "against", other, |_| Ok(())).await?;
        }
        let (checked, mut findings) = offline::inspect_file(ctx, "file", &file, move |image| {
            let mut checked = check_file(image)?;
            let surprising = records::check_records(&checked);
            let mut findings = convert_findings(std::mem::take(&mut checked.findings), &checked);
            findings.extend(surprising);
            let sound = findings.iter().all(|finding| finding.severity != VerifySeverity::Error);
            if sound && checked.figures.as_ref().is_some_and(|figures| figures.leased > 0) {
                findings.extend(records::find_missing_leases(read_leases(image, |_| true)?.orphaned_keys));
            }
            match folder {
                Some(folder) => {
                    suggest_snapshot(&mut findings, &folder);
                    findings.extend(wal_checks::check_wal_and_snap(&folder, wal_dir.as_deref(), &checked.records)?);
                }
                None => findings.extend(
                    offline::find_wal(image.path())
                        .and_then(|wal| wal_checks::find_unapplied_entries(&wal, &checked.records)),
                ),
            }
            Ok((checked, findings))
        })
        .await?;
        let damaged = findings.iter().any(|finding| finding.severity == VerifySeverity::Error);
        let damaged = damaged || checked.figures.is_none();
        let own = compare::VerifiedFile { span: &checked.span, records: &checked.records };
        if let Some(other) = &against {
            findings.push(match damaged {
                true => compare::report_not_compared(&other.display().to_string()),
                false => compare::compare_with_file(ctx, &file, own, other).await?,
            });
        }
        if live {
            findings.push(match damaged {
                true => compare::report_not_compared(compare::CLUSTER),
                false => compare::explain_failure(compare::compare_with_cluster(ctx, &file, own).await)?,
            });
        }
        Ok(build_report(&file, checked, findings))
    }
}

/// Suggests the newest snapshot in a folder that has no etcd database.
fn suggest_snapshot(findings: &mut [SnapshotFinding], folder: &std::path::Path) {
    if let Some(finding) = findings.iter_mut().find(|finding| finding.code == "store_missing")
        && let Some(snapshot) = find_snapshots(folder).next()
    {
        finding.remedy = Some(suggest_file(&snapshot));
    }
}

/// Returns the error for a WAL dir without a data dir.
fn wal_without_data_dir() -> BadArgument {
    let help = "leave it out, or pass the data dir that the WAL belongs to";
    BadArgument::invalid("wal_dir", "needs a data dir, not a file", help)
}

fn build_report(file: &std::path::Path, checked: FileCheckReport, mut findings: Vec<SnapshotFinding>) -> VerifyReport {
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let others = [compare::OTHER_CLUSTER, compare::OTHER_HISTORY];
    let is_damaged =
        |finding: &SnapshotFinding| finding.severity == VerifySeverity::Error && !others.contains(&&*finding.code);
    let verdict = match findings.first().map(|finding| finding.severity) {
        _ if findings.iter().any(is_damaged) => SnapshotVerdict::Damaged,
        Some(VerifySeverity::Error) => SnapshotVerdict::Other,
        Some(VerifySeverity::Warning) => SnapshotVerdict::Usable,
        Some(VerifySeverity::Info) | None => SnapshotVerdict::Sound,
    };
    let has_failed_comparison = findings.iter().any(compare::is_failed_comparison);
    let FileCheckReport { figures, file_sha256, records, span, .. } = checked;
    let members = records.members.iter();
    VerifyReport {
        ok: matches!(verdict, SnapshotVerdict::Sound | SnapshotVerdict::Usable) && !has_failed_comparison,
        verdict,
        path: file.to_string_lossy().into_owned(),
        size: figures.as_ref().map(|figures| ByteSize::new(figures.size)),
        hash: figures.as_ref().map(|figures| figures.hash),
        revision: figures.as_ref().map(|figures| Revision(figures.revision)),
        compact_revision: span.compacted_revision().map(Revision),
        total_keys: figures.as_ref().and_then(|figures| figures.keys.try_into().ok()),
        file_sha256,
        data_sha256: figures.as_ref().map(|figures| figures.sha256.clone()),
        sha256: figures.map(|figures| figures.sha256),
        version: escape_word(records.applied.detect_storage_version()),
        members: members.map(Member::display_name).collect(),
        findings,
    }
}

/// Converts the findings of pages and rows. Frequent ones are only counted after the first few.
fn convert_findings(file_findings: Vec<check::FileFinding>, checked: &FileCheckReport) -> Vec<SnapshotFinding> {
    let grave = |severity| match severity {
        check::DamageSeverity::Warning => VerifySeverity::Warning,
        check::DamageSeverity::Error => VerifySeverity::Error,
    };
    let findings = file_findings
        .into_iter()
        .map(|check::FileFinding { severity, problem }| finding_from_problem(grave(severity), &problem));
    let more = checked.unlisted.iter().map(|((severity, code), count)| SnapshotFinding {
        severity: grave(*severity),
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
fn new_finding(severity: VerifySeverity, code: &str, message: String, remedy: &str) -> SnapshotFinding {
    let remedy = Some(remedy.to_owned()).filter(|remedy| !remedy.is_empty());
    SnapshotFinding { severity, code: code.to_owned(), r#where: String::new(), message, remedy }
}
