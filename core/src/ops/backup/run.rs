//! `backup run`: saves a verified snapshot to a folder or a store, and deletes expired ones.

use std::collections::BTreeSet;

use chrono::Utc;

use super::attempts::record_attempt;
use super::directory::{BackupFile, BackupDirError, BackupMetadata, choose_dir, has_backup_name};
use super::list::{BackupRow, build_invalid_row, build_row};
use super::retention::{RetentionOutcome, RetentionRules, apply_rules, plan_rules};
use super::target::{BackupTarget, CheckedSnapshot, choose_recipients};
use crate::change::actions::save_snapshot::choose_member;
use crate::change::replay::Replay;
use crate::change::revision_samples::record_revision;
use crate::codes;
use crate::format::encryption::Recipients;
use crate::ops::prelude::*;

args! {
    /// Parameters of `backup run`.
    pub struct Args(
        /// The folder, which is created if it does not exist, or s3://BUCKET/PREFIX; by default `backups` of the profile.
        directory: Option<PathBuf>,
    ) {
        /// The member to read from; by default the healthy follower with the newest revision.
        member: Option<MemberRef>,
        /// Keep this number of latest backups. Without a number to keep, nothing is deleted.
        keep_last: Option<i64>,
        /// Keep the last backup of each hour, for this number of hours.
        keep_hourly: Option<i64>,
        /// Keep the last backup of each day, for this number of days.
        keep_daily: Option<i64>,
        /// Keep the last backup of each week, for this number of weeks.
        keep_weekly: Option<i64>,
        /// Keep the last backup of each month, for this number of months.
        keep_monthly: Option<i64>,
        /// Show which backups would be deleted, without saving or deleting any.
        dry_run: bool,
        /// Keep copies in these folders or stores, by the same rules; by default `backups_also` of the profile.
        also: Vec<PathBuf>,
        /// Encrypt to these public keys of age, or files of them; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
    }
}

choice! {
    /// The verdict of `backup run`.
    pub enum BackupVerdict {
        /// No older backup shows a loss.
        Done = "done",
        /// An older backup has data that the cluster has lost.
        Warning = "warning",
    }
}

record! {
    /// The result of `backup run`.
    pub struct BackupReport {
        /// The result in a few lines.
        #[serde(serialize_with = "crate::value::serialize_message")]
        summary: String,
        /// Done, or warning if an older backup has a higher revision, or an expired one another history: the cluster has lost data.
        #[role(Verdict)]
        verdict: BackupVerdict,
        /// The new backup; null for a dry run.
        #[role(Detail)]
        saved: Option<BackupRow>,
        /// The deleted backups, or those that would be deleted, also in the places of `--also`.
        #[role(Detail)]
        removed: Vec<BackupRow>,
        /// The remaining backups of the cluster, newest first.
        #[role(Detail)]
        kept: Vec<BackupRow>,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
        /// The copies of the new backup, one for each place of `--also`.
        #[role(Detail)]
        copies: Vec<BackupRow>,
    }
}

pub(crate) struct BackupRun;

impl Operation for BackupRun {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup run",
        summary: "Save a verified snapshot to a folder or S3 and delete expired ones.",
        details: "The file name has the cluster ID and the time. A JSON file with the same name describes the backup. Older backups are \
                  deleted only if the new one is valid. Only backups of this cluster with their original name and JSON file are \
                  deleted. The newest valid one and the one with the highest revision are always kept. A backup with another history, or one that is damaged by now, is kept \
                  with a warning; a dry run does not check this. It may be from this cluster before it lost data, or from another cluster \
                  with the same id: clusters that were started with etcd's defaults share one, and need a folder each. Hours, days, weeks \
                  (from Monday) and months are in UTC, and only those with a backup count. If the cluster lost data in such a period, the \
                  backup with the highest revision is kept too. The newest damaged backup is kept while it is among the latest. Only one \
                  `backup run` at a time uses a folder for the same cluster. It also removes what a killed run has left. In a store, a \
                  backup counts when its JSON file is there; none is deleted under object lock, or while the clocks differ by over five \
                  minutes. If one place of several fails, the others get the backup, and the command fails.",
        search: &["snapshot", "retention", "prune", "rotate", "schedule", "cron", "s3", "bucket", "encrypt", "age"],
        multi_cluster: on_multiple_clusters(ClusterPace::Limited, &["folder", "also"]),
        examples: &[
            example!(
                "Save a backup, and keep one for each of the last 7 days",
                directory = "/backup/etcd",
                keep_last = 3,
                keep_daily = 7
            ),
            example!("Show which backups would be deleted", directory = "/backup/etcd", keep_last = 3, dry_run = true),
            example!(
                "Save an encrypted backup to a store, and a copy to a folder",
                directory = "s3://bucket/prod",
                also = &["/backup/etcd"],
                encrypt_to = &["/etc/etcdsh/recipients.txt"]
            ),
        ],
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = BackupReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<BackupReport> {
        let start = Instant::now();
        let rules = RetentionRules::parse([
            args.keep_last,
            args.keep_hourly,
            args.keep_daily,
            args.keep_weekly,
            args.keep_monthly,
        ])?;
        let directory = choose_dir(ctx, args.directory.clone())?;
        if let Some(replay) = ctx.replay() {
            let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
            args.member.iter().try_for_each(|member| view.select_member(member).map(drop))?;
            return replay_run(replay, &directory, rules, args.dry_run);
        }
        let (dirs, recipients) = (list_places(ctx, directory, &args.also)?, choose_recipients(ctx, &args.encrypt_to)?);
        let attempted = dirs.first().filter(|_| !args.dry_run);
        let record =
            |error: Option<&Error>| attempted.iter().for_each(|it| record_attempt(ctx.caller_dirs(), it, error));
        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await;
        let view = view.and_then(ClusterView::require_access).inspect_err(|error| record(Some(error)))?;
        record_revision(ctx.caller_dirs(), &view);
        let job = BackupJob { view: &view, member: args.member.as_ref(), rules, recipients };
        let (saved, outcomes) = match args.dry_run {
            true => (Vec::new(), job.plan(ctx, &dirs).await?),
            false => job.save(ctx, &dirs).await.inspect_err(|error| record(Some(error)))?,
        };
        record(None);
        let kept = outcomes
            .first()
            .into_iter()
            .flat_map(|first| first.kept.iter().map(build_row).chain(first.invalid.iter().map(build_invalid_row)));
        let has_lost = outcomes.iter().any(|outcome| outcome.has_lost);
        let report = BackupReport {
            summary: String::new(),
            verdict: if has_lost { BackupVerdict::Warning } else { BackupVerdict::Done },
            saved: saved.first().map(build_row),
            removed: outcomes.iter().flat_map(|outcome| &outcome.removed).map(build_row).collect(),
            kept: kept.collect(),
            took: start.elapsed().into(),
            copies: saved.iter().skip(1).map(build_row).collect(),
        };
        let locked = outcomes.iter().map(|outcome| outcome.locked).sum();
        Ok(BackupReport { summary: summarize_run(&report, locked), ..report })
    }
}

/// Returns the folder and the places of its copies, each once.
fn list_places(ctx: &CallContext<'_>, directory: PathBuf, also: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut dirs = vec![directory];
    for place in if also.is_empty() { &ctx.require_settings()?.backups_also } else { also } {
        if !dirs.contains(place) {
            dirs.push(place.clone());
        }
    }
    Ok(dirs)
}

/// The settings that all places of a run share.
struct BackupJob<'j> {
    view: &'j ClusterView,
    member: Option<&'j MemberRef>,
    rules: RetentionRules,
    recipients: Recipients,
}

/// The snapshot of a run, and the backups that have it so far.
#[derive(Default)]
struct SavedBackups {
    snapshot: Option<CheckedSnapshot>,
    backups: Vec<BackupFile>,
}

impl BackupJob<'_> {
    async fn plan(&self, ctx: &CallContext<'_>, dirs: &[PathBuf]) -> Result<Vec<RetentionOutcome>> {
        let (planned, mut outcomes) = (plan_backup(self.view, self.member)?, Vec::new());
        for place in dirs {
            let protected = ctx.run_cancellable(self.list_protected(ctx, place)).await?;
            outcomes.push(ctx.run_cancellable(plan_rules(ctx, place, &planned, self.rules, &protected)).await?);
        }
        Ok(outcomes)
    }

    /// Saves the backup in each place. A place that fails does not keep it from the others.
    async fn save(&self, ctx: &CallContext<'_>, dirs: &[PathBuf]) -> Result<(Vec<BackupFile>, Vec<RetentionOutcome>)> {
        if dirs.len() > 1 {
            // Otherwise each place would report that no member can send a snapshot.
            choose_member(self.view, self.member, None)?;
        }
        let (mut saved, mut outcomes, mut failure) = (SavedBackups::default(), Vec::new(), None);
        for (number, place) in dirs.iter().enumerate() {
            match self.save_in(ctx, place, &mut saved).await {
                Ok(outcome) => outcomes.push(outcome),
                Err(error) if error.code() == codes::BACKUP_UNSOUND || ctx.cancel_token().is_cancelled() => {
                    return Err(error);
                }
                Err(error) if failure.is_some() => {
                    let message = format!("the backup in {} failed too: {}", place.display(), error.to_single_line());
                    ctx.send_event(&OperationEvent::Warning { message });
                }
                Err(error) if number > 0 => failure = Some((place, error.with_renamed_argument("folder", "also"))),
                Err(error) => failure = Some((place, error)),
            }
        }
        match failure {
            None => Ok((saved.backups, outcomes)),
            Some((_, error)) if saved.backups.is_empty() => Err(error),
            Some((place, source)) => {
                let has_backup = saved.backups.iter().any(|backup| backup.path.parent() == Some(place));
                let paths: Vec<_> = saved.backups.iter().map(|backup| backup.path.to_string_lossy()).collect();
                Err(BackupIncomplete { saved: paths.join(" and "), place: place.clone(), has_backup, source }.into())
            }
        }
    }

    async fn save_in(&self, ctx: &CallContext<'_>, place: &Path, saved: &mut SavedBackups) -> Result<RetentionOutcome> {
        let target = BackupTarget::open(ctx, place, self.view.cluster_id, &self.recipients)?;
        let (backup, snapshot) = match &mut saved.snapshot {
            Some(snapshot) => (target.add_snapshot(ctx, snapshot).await?, &*snapshot),
            none => {
                let (backup, snapshot) = target.save_from_cluster(ctx, self.view, self.member).await?;
                (backup, &*none.insert(snapshot))
            }
        };
        saved.backups.push(backup.clone());
        let outcome = async {
            let protected = ctx.run_cancellable(self.list_protected(ctx, place)).await?;
            apply_rules(ctx, &target, (&backup, snapshot), self.rules, &protected).await
        };
        let outcome = outcome.await;
        if backup.metadata.verified {
            outcome
        } else {
            Err(BackupDirError::SnapshotCorrupt { path: backup.path }.into())
        }
    }

    /// Lists the names of the backups that must not expire.
    async fn list_protected(&self, ctx: &CallContext<'_>, place: &Path) -> Result<BTreeSet<String>> {
        super::chain::list_protected_bases(&ctx.open_location(place)?).await
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "saved {saved}, but {} {}",
    if *has_backup { "could not list and delete the older backups in" } else { "there is no copy in" },
    place.display()
)]
#[info(code = source.code(), argument = source.argument_name())]
#[help(if *has_backup, "{help}the new backup is valid, and the next run deletes the expired ones", help = source.help_before("; "))]
#[help("{help}`backup copy` then adds the missing copy", help = source.help_before("; "))]
struct BackupIncomplete {
    saved: String,
    place: PathBuf,
    /// True if the place has the new backup.
    has_backup: bool,
    source: Error,
}

/// Adds a backup to a recording, and deletes the expired ones there.
fn replay_run(replay: &Replay, directory: &Path, rules: RetentionRules, dry_run: bool) -> Result<BackupReport> {
    let (mut contents, now) = replay.read_backups()?;
    let newest = replay.predict_backup(directory, now);
    contents.backups.retain(|backup| backup.path != newest.path);
    contents.backups.insert(contents.backups.partition_point(|backup| backup.metadata.time > now), newest.clone());
    let is_own = |backup: &&BackupFile| backup.metadata.cluster_id == newest.metadata.cluster_id;
    let own: Vec<_> = contents.backups.iter().filter(is_own).filter(|it| has_backup_name(&it.path)).cloned().collect();
    let removed: Vec<_> = rules.select_expired(&own, now).into_iter().filter(|backup| **backup != newest).collect();
    contents.backups.retain(|backup| !removed.contains(&backup));
    if !dry_run {
        replay.replace_backups(directory, &contents, now);
    }
    let kept = contents.backups.iter().filter(is_own).filter(|backup| !dry_run || **backup != newest);
    let report = BackupReport {
        summary: "replay of backup run: no file was saved or deleted".to_owned(),
        verdict: BackupVerdict::Done,
        saved: (!dry_run).then(|| build_row(&newest)),
        removed: removed.into_iter().map(build_row).collect(),
        kept: kept.map(build_row).collect(),
        took: ElapsedTime(0),
        copies: Vec::new(),
    };
    Ok(if dry_run { BackupReport { summary: summarize_run(&report, 0), ..report } } else { report })
}

fn summarize_run(report: &BackupReport, locked: usize) -> String {
    let mut lines = vec![report.saved.as_ref().map_or_else(
        || "dry run: nothing was saved or deleted".to_owned(),
        |saved| {
            let (size, revision) = (saved.size.unwrap_or(ByteSize(0)), saved.revision.unwrap_or(Revision(0)));
            let (member, took) = (saved.member.as_deref().unwrap_or_default(), report.took.to_words());
            format!("saved {}\n{size}, revision {revision}, from {member}, in {took}", saved.path)
        },
    )];
    lines.extend(report.copies.iter().map(|row| format!("copied to {}", row.path)));
    let verb = if report.saved.is_some() { "deleted" } else { "would delete" };
    lines.extend(report.removed.iter().map(|row| format!("{verb} {}", row.path)));
    lines.extend(report.kept.iter().filter_map(|row| Some(format!("{}: {}", row.path, row.error.as_ref()?))));
    lines.extend((locked > 0).then(|| format!("expired, but under object lock: {locked}")));
    lines.push(format!("backups kept: {}", report.kept.iter().filter(|row| row.error.is_none()).count()));
    lines.join("\n")
}

/// Returns the backup that a run would save, with the fields that the retention rules need.
fn plan_backup(view: &ClusterView, member: Option<&MemberRef>) -> Result<BackupFile> {
    let revision = match member {
        Some(member) => view.select_member(member)?.known_status().map(|status| status.revision),
        None => view.newest_revision(),
    };
    let nothing = BackupMetadata::for_planned_backup(view.cluster_id, Utc::now());
    Ok(BackupFile {
        path: PathBuf::new(),
        metadata: BackupMetadata { revision: revision.unwrap_or(nothing.revision), ..nothing },
    })
}
