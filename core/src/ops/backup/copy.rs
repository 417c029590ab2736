//! `backup copy`: copies the backups that another folder or store lacks.

use super::bucket::clear_uploads;
use super::directory::{BackupFile, has_backup_name, metadata_path, read_backups, read_backups_if_any};
use super::list::{BackupRow, SAVED_CORRUPT, build_row, is_backup_gone};
use super::target::{BackupTarget, CheckedSnapshot, choose_recipients};
use crate::caller_dirs::is_bucket_url;
use crate::codes;
use crate::context::NotRecorded;
use crate::fetch::fetch_file;
use crate::format::encryption::Recipients;
use crate::ops::prelude::*;

args! {
    /// Parameters of `backup copy`.
    pub struct Args(
        /// The folder or s3://BUCKET/PREFIX that has the backups.
        from: PathBuf,
        /// The folder or s3://BUCKET/PREFIX that gets the copies.
        to: PathBuf,
    ) {
        /// Encrypt plain backups to these public keys of age, or files of them; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
        /// Show which backups would be copied, without copying any.
        dry_run: bool,
    }
}

record! {
    /// The result of `backup copy`.
    pub struct BackupCopyReport {
        /// The result in a few lines.
        #[serde(serialize_with = "crate::value::serialize_message")]
        summary: String,
        /// The new copies, newest first; for a dry run, the backups that would be copied.
        #[role(Detail)]
        copied: Vec<BackupRow>,
        /// The number of backups that were there already.
        #[role(Detail)]
        present: i64,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
    }
}

pub(crate) struct BackupCopy;

impl Operation for BackupCopy {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup copy",
        summary: "Copy the backups that another folder or store lacks.",
        details: "It copies the valid backups of all clusters, the newest first, and deletes none. Each copy is checked against the \
                  SHA-256 in its note before it counts. An encrypted backup is copied as it is, so no key is needed. A backup that has \
                  changed is left out; the others are copied, and the command fails. To continue an interrupted copy, run it again.",
        search: &["s3", "sync", "upload", "download", "mirror", "offsite", "encrypt"],
        target: OperationTarget::Settings(&[]),
        examples: &[
            example!("Copy the backups of a folder to a store", from = "/backup/etcd", to = "s3://bucket/prod"),
            example!("Show what a folder lacks", from = "s3://bucket/prod", to = "/backup/etcd", dry_run = true),
        ],
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = BackupCopyReport;

    async fn run(ctx: &CallContext<'_>, Args { from, to, encrypt_to, dry_run }: Args) -> Result<BackupCopyReport> {
        let start = Instant::now();
        if ctx.replay().is_some() {
            return Err(NotRecorded("a recording has no files of backups to copy".to_owned()).into());
        }
        if from == to {
            return Err(BadArgument::invalid("to", "is the same as from", "name another folder or address").into());
        }
        let recipients = choose_recipients(ctx, &encrypt_to)?;
        let rename = |name| move |error: Error| error.with_renamed_argument("folder", name);
        let all = ctx.run_cancellable(list_sources(ctx, &from)).await.map_err(rename("from"))?;
        let known = ctx.run_cancellable(read_backups_if_any(ctx, &to)).await.map_err(rename("to"))?.backups;
        let (present, missing): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|backup| known.iter().any(|copy| is_copy_of(copy, backup)));
        let copied =
            if dry_run { missing } else { copy_all(ctx, &missing, &to, &recipients).await.map_err(rename("to"))? };
        let verb = if dry_run { "would copy" } else { "saved" };
        let mut lines: Vec<_> = copied.iter().map(|backup| format!("{verb} {}", backup.path.display())).collect();
        let done = if dry_run { "to copy" } else { "copied" };
        lines.push(format!("backups {done}: {}; already there: {}", copied.len(), present.len()));
        Ok(BackupCopyReport {
            summary: lines.join("\n"),
            copied: copied.iter().map(build_row).collect(),
            present: present.len().try_into().unwrap_or(i64::MAX),
            took: start.elapsed().into(),
        })
    }
}

/// Lists the valid backups, and warns about the others.
async fn list_sources(ctx: &CallContext<'_>, from: &Path) -> Result<Vec<BackupFile>> {
    let contents = read_backups(ctx, from).await?;
    let (valid, corrupt): (Vec<_>, Vec<_>) = contents.backups.into_iter().partition(|backup| backup.metadata.verified);
    if !super::chain::list_protected_bases(&ctx.open_location(from)?).await?.is_empty() {
        let message = "the changes from `backup follow` are not copied, only their bases".to_owned();
        ctx.send_event(&OperationEvent::Warning { message });
    }
    let invalid = contents.invalid.iter().map(|invalid| (&invalid.path, &*invalid.problem));
    for (path, problem) in invalid.chain(corrupt.iter().map(|backup| (&backup.path, SAVED_CORRUPT))) {
        ctx.send_event(&OperationEvent::Warning { message: format!("{} is not copied: {problem}", path.display()) });
    }
    if valid.is_empty() { Err(BackupCopyError::NoBackups { from: from.to_owned() }.into()) } else { Ok(valid) }
}

/// Returns whether two backups have the same snapshot. A renamed backup never expires, so its copy needs its name too.
fn is_copy_of(copy: &BackupFile, backup: &BackupFile) -> bool {
    let identify = |BackupFile { metadata, .. }: &BackupFile| {
        (metadata.cluster_id, metadata.time, metadata.plain_sha256.as_ref().unwrap_or(&metadata.sha256).clone())
    };
    let has_name = || metadata_path(&copy.path).file_name() == metadata_path(&backup.path).file_name();
    identify(copy) == identify(backup) && (has_backup_name(&backup.path) || has_name())
}

async fn copy_all(
    ctx: &CallContext<'_>,
    missing: &[BackupFile],
    to: &Path,
    recipients: &Recipients,
) -> Result<Vec<BackupFile>> {
    let (mut copied, mut failures) = (Vec::new(), Vec::new());
    for backup in missing {
        let target = BackupTarget::open(ctx, to, backup.metadata.cluster_id, recipients)?;
        match copy_backup(ctx, backup, &target).await {
            Ok(copy) => copied.push(copy),
            Err(error) if ctx.cancel_token().is_cancelled() => return Err(error),
            // It has expired meanwhile.
            Err(_) if is_backup_gone(ctx, &backup.path).await => {}
            Err(error) if matches!(error.code(), codes::BACKUP_CHANGED | codes::FILE_EXISTS) => {
                let message = format!("{} is not copied: {}", backup.path.display(), error.to_single_line());
                ctx.send_event(&OperationEvent::Warning { message });
                failures.push((backup.path.clone(), error));
            }
            Err(error) => {
                failures.insert(0, (backup.path.clone(), error));
                break;
            }
        }
    }
    if let Some((path, source)) = failures.into_iter().next() {
        return Err(BackupCopyError::NotCopied { path, copied: copied.len(), missing: missing.len(), source }.into());
    }
    if is_bucket_url(to) {
        clear_uploads(ctx, &ctx.open_location(to)?).await;
    }
    Ok(copied)
}

async fn copy_backup(ctx: &CallContext<'_>, backup: &BackupFile, target: &BackupTarget) -> Result<BackupFile> {
    let fetched = fetch_file(ctx, &backup.path).await?;
    target.add_snapshot(ctx, &CheckedSnapshot::from_backup(backup, fetched.data_path())).await
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum BackupCopyError {
    #[error("{} has no valid backup to copy", from.display())]
    #[info(code = "no_backup", argument = "from")]
    #[help("pass the folder or address that `backup run` writes to")]
    NoBackups { from: PathBuf },
    #[error("cannot copy {}; {copied} of {missing} missing backups were copied", path.display())]
    #[info(code = source.code())]
    #[help("{help}a new `backup copy` skips those that were copied", help = source.help_before("; "))]
    NotCopied { path: PathBuf, copied: usize, missing: usize, source: Error },
}
