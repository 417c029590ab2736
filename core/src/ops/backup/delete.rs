//! `backup delete`: deletes one backup, or an earlier history.

use etcdsh_backup::deletion::{BackupDeleter, DeletionPlan};
use etcdsh_backup::identity::HistoryId;
use etcdsh_backup::metadata::file_name;
use etcdsh_backup::predicted::record_changes;
use etcdsh_backup::{BackupLocation, BackupRepository};
use etcdsh_base::value::to_value;
use etcdsh_observe::call::context::NotRecorded;
use etcdsh_observe::view::to_i64;

use super::list::{BackupRow, build_invalid_row, build_row};
use crate::ops::prelude::*;

etcdsh_base::code_subset! {
    /// Checks of `backup delete` that the user can override.
    pub enum DeletionRefusalCode {
        WritesMissing = WRITES_MISSING,
    }
}

args! {
    /// Parameters of `backup delete`.
    pub struct Args(
        /// The backup, as `backup list` shows it. With `--history`, the backup location; by default `backups` of the
        /// profile.
        path: Option<PathBuf>,
    ) {
        /// Delete all backups with this history_id, and their change log.
        history: Option<String>,
        /// The number of backups to delete, which the dry run shows. Required with `--history`.
        expect: Option<i64>,
        /// Checks to override: writes_missing.
        allow: Vec<DeletionRefusalCode>,
        /// Show what would be deleted, without deleting it.
        dry_run: bool,
        /// Do not ask, although the profile has confirm = true.
        yes: bool,
    }
}

record! {
    /// The result of `backup delete`.
    pub struct BackupDeleteReport {
        /// The result in a few lines.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// The deleted backups, or those that would be deleted.
        #[role(Detail)]
        removed: Vec<BackupRow>,
        /// The number of files of the change log that were deleted, or would be.
        #[role(Detail)]
        log_files: i64,
        /// True if a file was deleted; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// False in the plan of a dry run that is refused.
        #[role(Verdict)]
        ok: bool,
    }
}

pub(crate) struct BackupDelete;

impl Operation for BackupDelete {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup delete",
        summary: "Delete a backup, or all backups from before a restore.",
        details: "After a restore or a loss of data, the cluster's backups form a new history, and the retention rules \
                  do not delete the earlier history. `--history` deletes the backups and the change log of an earlier \
                  history, except renamed backups. The cluster is not contacted.\n\n\
                  The newest valid backup of a cluster, and a base snapshot that a change log needs, are never \
                  deleted. After a loss of data, the earlier history is the one to restore, so deleting its backups \
                  requires `--allow writes_missing`.",
        search: &["cleanup", "forget", "s3", "bucket", "remove", "old", "purge"],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        examples: &[
            example!("Delete one backup", path = "/backup/etcd/cdf818194e3a8c32-20261127T030000Z.db"),
            example!(
                "Show what an earlier history has",
                path = "/backup/etcd",
                history = "5c1f0e7a9b3d2c48",
                dry_run = true
            ),
            example!("Delete that history", path = "/backup/etcd", history = "5c1f0e7a9b3d2c48", expect = 20),
        ],
        value_names: &[("path", "BACKUP"), ("history", "ID")],
        ..destroys(Capability::Snapshot)
    };
    type Args = Args;
    type Report = BackupDeleteReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<BackupDeleteReport> {
        if ctx.replay().is_some() {
            return Err(NotRecorded("a recording does not contain the backup files".to_owned()).into());
        }

        ctx.bypass_cache();
        delete_requested(ctx, args).await.map_err(|error| error.with_renamed_argument("folder", "path"))
    }
}

async fn delete_requested(ctx: &CallContext<'_>, args: Args) -> Result<BackupDeleteReport> {
    let invalid = |_| BadArgument::invalid("history", "is not an ID in hex", "pass a history_id from `backup list`");
    let history = args.history.as_ref().map(|id| id.parse().map(HistoryId).map_err(invalid)).transpose()?;
    let location = match (&args.path, history) {
        (path, Some(_)) => BackupLocation::choose(ctx, path.clone())?,
        (Some(path), None) if !path.is_dir() && path.extension().is_some() => BackupLocation::of_file(path),
        _ => {
            let help = "pass the path of one backup from `backup list`, or a backup location with `--history`";
            return Err(BadArgument::invalid("path", "names no backup", help).into());
        }
    };

    let repository = BackupRepository::open(ctx, &location)?;
    let catalog = ctx.run_cancellable(repository.read_predicted_catalog(ctx, false)).await?;
    let allows_loss = args.allow.contains(&DeletionRefusalCode::WritesMissing);
    let deleter = BackupDeleter { repository: &repository, catalog: &catalog, allows_loss };
    let mut plan = match history {
        Some(id) => ctx.run_cancellable(deleter.plan_history(ctx, id)).await?,
        None => {
            let name = file_name(&args.path.clone().unwrap_or_default());
            ctx.run_cancellable(deleter.plan_backup(ctx, &name)).await?
        }
    };

    let count = to_i64(plan.backups.len() + usize::from(plan.invalid.is_some()));
    let is_expected = match args.expect {
        Some(expected) => expected == count,
        None => history.is_none() || args.dry_run,
    };
    if plan.refusal.is_none() && !is_expected {
        plan.refusal = Some(UnexpectedBackupCount { count }.into());
    }

    let report = build_report(&plan, &args, &location);
    if let Some(confirmation) = ctx.confirmation
        && (!args.dry_run || (ctx.is_predicted_step() && confirmation.is_impossible()))
        && plan.refusal.is_none()
        && (report.changed || report.would_change)
    {
        let planned = ResultScreen::new("This is the plan of backup delete:");
        confirmation.obtain(&planned.with_lines(list_deletions(&plan, &report.removed, "delete")))?;
    }
    if !args.dry_run {
        deleter.delete(ctx, plan).await?;
        return Ok(report);
    }

    match plan.refusal {
        Some(refusal) => Err(refusal.with_refused_plan(to_value(&BackupDeleteReport { ok: false, ..report }).ok())),
        None => {
            let backups = plan.backups.iter().map(|backup| &backup.path);
            record_changes(ctx, &location, None, backups.chain(plan.invalid.iter().map(|invalid| &invalid.path)));
            Ok(report)
        }
    }
}

fn build_report(plan: &DeletionPlan, args: &Args, location: &BackupLocation) -> BackupDeleteReport {
    let removed: Vec<_> =
        plan.backups.iter().map(build_row).chain(plan.invalid.iter().map(build_invalid_row)).collect();

    let verb = if args.dry_run { "would delete" } else { "deleted" };
    let what = format!("{} in {}", format_count(removed.len(), "backup"), location.to_argument());
    let answer = if !args.dry_run {
        format!("Deleted {what}.")
    } else if plan.refusal.is_none() {
        format!("Dry run: {what} would be deleted.")
    } else {
        format!("Dry run: the deletion of {what} would be refused.")
    };

    let mut lines = vec![answer];
    lines.extend(list_deletions(plan, &removed, verb));
    if args.dry_run && args.history.is_some() && args.expect.is_none() && plan.refusal.is_none() {
        lines.push(format!("to delete this history, replace `--dry-run` with `--expect {}`", removed.len()));
    }

    let has_work = removed.len() + plan.log_files > 0;
    BackupDeleteReport {
        summary: lines.join("\n"),
        removed,
        log_files: to_i64(plan.log_files),
        changed: !args.dry_run && has_work,
        would_change: args.dry_run && has_work,
        ok: true,
    }
}

fn list_deletions(plan: &DeletionPlan, removed: &[BackupRow], verb: &str) -> Vec<String> {
    let mut lines: Vec<_> =
        removed.iter().map(|row| format!("{verb} {}", escape_word(&file_name(Path::new(&row.path))))).collect();
    if plan.log_files > 0 {
        lines.push(format!("{verb} the change log; files: {}", plan.log_files));
    }
    for path in &plan.kept {
        lines.push(format!("the renamed backup {} stays", escape_word(&path.to_string_lossy())));
    }
    lines
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("`--expect` must confirm the number of backups to delete, which is {count}")]
#[info(code = "unexpected_count", argument = "expect", sent = SendState::Never)]
#[help("check them with `--dry-run`, and then pass `--expect {count}`")]
struct UnexpectedBackupCount {
    count: i64,
}
