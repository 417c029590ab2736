//! `backup run`: saves a verified snapshot to a backup location, and deletes expired ones.

use chrono::Utc;
use etcdsh_backup::acceptance::list_missing_markers;
use etcdsh_backup::attempts::record_attempt;
use etcdsh_backup::catalog::BackupCatalog;
use etcdsh_backup::comparison::{SnapshotSource, expects_comparison};
use etcdsh_backup::copy::BackupCopier;
use etcdsh_backup::directory::{BackupDirError, BackupJob};
use etcdsh_backup::follow::settings::read_rule;
use etcdsh_backup::history_map::{HistoryMap, NewBackup};
use etcdsh_backup::identity::{BackupLineage, ClusterOrigin, EventReader, HistoryFinder, HistoryId, LiveCluster};
use etcdsh_backup::log::copy::{expire_copy, plan_copy_expiry};
use etcdsh_backup::metadata::{BackupFile, BackupMetadata, has_backup_name, to_timestamp};
use etcdsh_backup::predicted::record_changes;
use etcdsh_backup::retention::{RetentionOutcome, RetentionRules, apply_rules, plan_rules};
use etcdsh_backup::target::{BackupTarget, CheckedSnapshot, choose_recipients};
use etcdsh_backup::{BackupLocation, BackupRepository, recorded};
use etcdsh_base::codes;
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::replay::Replay;
use etcdsh_observe::revision_samples::record_revision;
use etcdsh_observe::snapshot::{choose_compression, choose_member, describe_differing};
use etcdsh_storage::format::encryption::Recipients;
use itertools::Itertools;

use super::list::{BackupRow, build_invalid_row, build_row};
use crate::ops::prelude::*;

args! {
    /// Parameters of `backup run`.
    pub struct Args(
        /// Backup location: a directory, which is created if necessary, or s3://BUCKET/PREFIX; by default `backups` of
        /// the profile.
        folder: Option<PathBuf>,
    ) {
        /// Member to read from; by default a healthy follower that agrees with the majority.
        member: Option<MemberRef>,
        /// Keep this number of latest backups. Without any rule, nothing is deleted.
        keep_last: Option<i64>,
        /// Keep all backups from this time before the newest one.
        keep_within: Option<ElapsedTime>,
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
        /// Keep copies of the backup and of the change log in these locations, by the same rules; by default
        /// `backups_also` of the profile.
        also: Vec<PathBuf>,
        /// Compress the backup with zstd; by default `compress` of the profile.
        compress: bool,
        /// Encrypt to these age public keys, or files of them; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
        /// Store an unencrypted backup even if the newest backups in the location are encrypted.
        allow_plaintext: bool,
    }
}

choice! {
    /// The verdict of `backup run`.
    pub enum BackupVerdict {
        /// No older backup shows a loss.
        Done = "done",
        /// An older backup has data that the cluster has lost, the new one lacks revisions, or the members differ.
        Warning = "warning",
    }
}

record! {
    /// The result of `backup run`.
    pub struct BackupReport {
        /// The result in a few lines.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// Done, or warning if the cluster seems to have lost data: an older backup has a higher revision or a
        /// different history, the new one lacks revisions, or the members differ.
        #[role(Verdict)]
        verdict: BackupVerdict,
        /// The new backup. A dry run has null, or in a script, the predicted backup.
        #[role(Detail)]
        saved: Option<BackupRow>,
        /// The deleted backups, or those that would be deleted, also in the locations of `--also`.
        #[role(Detail)]
        removed: Vec<BackupRow>,
        /// The remaining backups of the cluster, newest first.
        #[role(Detail)]
        kept: Vec<BackupRow>,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
        /// The copies of the new backup, one for each location of `--also`.
        #[role(Detail)]
        copies: Vec<BackupRow>,
        /// True if a backup was saved; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// True; a run or a dry run that is refused is an error.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct BackupRun;

impl Operation for BackupRun {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup run",
        summary: "Save a verified backup, and delete expired ones.",
        details: "The backup is a snapshot in a directory or a bucket. Its name has the cluster ID and the time, and a \
                  JSON metadata file with the same name describes the backup. Only one `backup run` at a time uses a \
                  directory for the same cluster. The files of an interrupted run are removed. If one of several \
                  locations fails, the others get the backup, and the command fails.\n\n\
                  The snapshot is compared with another voter, if the quorum can spare that one. If they differ, the \
                  backup is saved from the majority, if there is one, and the exit code is 3.\n\n\
                  Older backups are deleted only if no members are found to differ, and the new backup is valid and \
                  continues their history. The newest valid backup, the newest that passed the comparison, the one \
                  with the highest revision, renamed backups, and base snapshots that a change log needs are always \
                  kept. A backup from before a loss of data, or one that \
                  cannot be read, is kept with a warning. In a bucket, nothing is deleted under an object lock, or \
                  while the clocks of this host and the server differ by more than five minutes.\n\n\
                  Hours, days, weeks (from Monday) and months are in UTC. Periods without a backup are not counted. If \
                  the cluster lost data during a period that is kept, the backup with the highest revision of that \
                  period is kept too. The newest corrupt backup is kept for analysis, until newer backups displace it.",
        search: &[
            "snapshot",
            "retention",
            "prune",
            "rotate",
            "schedule",
            "cron",
            "s3",
            "bucket",
            "encrypt",
            "age",
            "create",
            "take",
        ],
        multi_cluster: on_multiple_clusters(ClusterPace::Limited, &["folder", "also"]),
        examples: &[
            example!(
                "Save a compressed backup, and keep one for each of the last 7 days",
                folder = "/backup/etcd",
                compress = true,
                keep_last = 3,
                keep_daily = 7
            ),
            example!("Show which backups would be deleted", folder = "/backup/etcd", keep_last = 3, dry_run = true),
            example!(
                "Save an encrypted backup to a bucket, and a copy to a directory",
                folder = "s3://bucket/prod",
                also = &["/backup/etcd"],
                encrypt_to = &["/etc/etcdsh/recipients.txt"]
            ),
        ],
        value_names: &[("folder", "LOCATION"), ("also", "LOCATION,…")],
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
        ])?
        .with_period(args.keep_within)?;
        let location = BackupLocation::choose(ctx, args.folder.clone())?;

        if let Some(replay) = ctx.replay() {
            let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
            if let Some(member) = &args.member {
                view.select_member(member)?;
            }
            return replay_run(ctx, replay, location.path(), rules, args.dry_run);
        }

        let locations = list_locations(ctx, location, &args.also)?;
        let recipients = choose_recipients(ctx, &args.encrypt_to)?;
        let record = |error: Option<&Error>| {
            if !args.dry_run
                && let Some(first) = locations.first()
            {
                record_attempt(ctx.caller_dirs(), first.path(), error);
            }
        };

        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await;
        let view = view.and_then(ClusterView::require_access).inspect_err(|error| record(Some(error)))?;
        check_not_replaced(ctx.require_cluster()?, &view).inspect_err(|error| record(Some(error)))?;
        record_revision(ctx.caller_dirs(), &view);

        // The rules of a run for another location must not expire the copies of the profile's backups.
        let profile = ctx.require_settings()?;
        let mut only_pruned = None;
        if args.also.is_empty() && profile.backups.is_some() {
            only_pruned = locations.first().filter(|first| !first.is_of_profile(profile));
        }

        let difference = describe_differing(ctx, &view).await;
        if let Some(difference) = &difference {
            ctx.warn(format!("no backup is deleted, because {difference}"));
        }

        let job = SnapshotJob {
            view: &view,
            source: SnapshotSource::new(&view, args.member.as_ref()),
            rules: if difference.is_some() { RetentionRules::default() } else { rules },
            compress: choose_compression(ctx, args.compress),
            only_pruned,
            recipients,
            allow_plaintext: args.allow_plaintext,
        };
        let (saved, outcomes) = if args.dry_run {
            job.plan(ctx, &locations).await?
        } else {
            let saved = job.save(ctx, &locations).await;
            if let Some(difference) = job.source.difference() {
                ctx.warn(format!("no backup is deleted, because {difference}"));
            }
            saved.inspect_err(|error| record(Some(error)))?
        };
        record(None);

        let mut report = build_report(if args.dry_run { &[] } else { &saved }, &outcomes, start);
        report.would_change = args.dry_run;
        if difference.is_some() || job.source.difference().is_some() {
            report.verdict = BackupVerdict::Warning;
        }
        if args.dry_run && ctx.predicts_result {
            let mut rows = saved.iter().map(build_row);
            report.saved = rows.next();
            report.copies = rows.collect();
        }
        Ok(report)
    }

    fn build_screen(report: &BackupReport, cluster: &str) -> Option<ResultScreen> {
        let mut screen = ResultScreen::from_summary(&report.summary);
        let caution = if report.verdict == BackupVerdict::Done { "" } else { ", with a warning" };
        screen.answer = format!("Backup of {cluster}{caution}: {}", screen.answer);
        Some(screen)
    }
}

fn build_report(saved: &[BackupFile], outcomes: &[RetentionOutcome], start: Instant) -> BackupReport {
    let mut kept = Vec::new();
    if let Some(first) = outcomes.first() {
        kept.extend(first.kept.iter().map(build_row));
        kept.extend(first.invalid.iter().map(build_invalid_row));
    }

    let has_lost = outcomes.iter().any(|outcome| outcome.has_lost);
    let report = BackupReport {
        summary: String::new(),
        verdict: if has_lost { BackupVerdict::Warning } else { BackupVerdict::Done },
        saved: saved.first().map(build_row),
        removed: outcomes.iter().flat_map(|outcome| &outcome.removed).map(build_row).collect(),
        kept,
        took: start.elapsed().into(),
        copies: saved.iter().skip(1).map(build_row).collect(),
        changed: !saved.is_empty(),
        would_change: false,
        ok: true,
    };

    let locked = outcomes.iter().map(|outcome| outcome.locked).sum();
    BackupReport { summary: summarize_run(&report, locked), ..report }
}

/// Returns the location and those of its copies, each once.
fn list_locations(ctx: &CallContext<'_>, first: BackupLocation, also: &[PathBuf]) -> Result<Vec<BackupLocation>> {
    let copies = if also.is_empty() { &ctx.require_settings()?.backups_also } else { also };

    let mut locations = vec![first];
    for location in copies.iter().map(BackupLocation::parse) {
        if !locations.contains(&location) {
            locations.push(location);
        }
    }
    Ok(locations)
}

/// The settings that all locations of a run share.
struct SnapshotJob<'j> {
    view: &'j ClusterView,
    source: SnapshotSource<'j>,
    rules: RetentionRules,
    /// The one location to which the rules apply, if they do not apply to all.
    only_pruned: Option<&'j BackupLocation>,
    recipients: Recipients,
    compress: bool,
    allow_plaintext: bool,
}

/// The snapshot of a run, and the backups that have it so far.
#[derive(Default)]
struct SavedBackups {
    snapshot: Option<CheckedSnapshot>,
    backups: Vec<BackupFile>,
    first: Option<FirstLocation>,
}

/// The location that got the snapshot first. The others get copies from it.
struct FirstLocation {
    repository: BackupRepository,
    catalog: BackupCatalog,
    /// The new backup there.
    backup: BackupFile,
}

impl SnapshotJob<'_> {
    /// Reads a location, and checks that the backup may be added to it.
    async fn inspect_location(&self, ctx: &CallContext<'_>, repository: &BackupRepository) -> Result<BackupCatalog> {
        let catalog = match ctx.run_cancellable(repository.read_catalog_if_any()).await {
            // Credentials that may only write still save a backup. The retention rules report the missing permission.
            Err(error) if error.code() == codes::STORE_DENIED => BackupCatalog::empty(&repository.location),
            catalog => catalog?,
        };

        if self.recipients.is_empty() && !self.allow_plaintext {
            catalog.check_plaintext(self.view.cluster_id)?;
        }
        Ok(catalog)
    }

    /// Returns the backup that a location would get.
    fn predict_backup(&self, planned: &BackupFile, location: &BackupLocation) -> BackupFile {
        let mut metadata = planned.metadata.clone();
        metadata.size = self.view.statuses().map(|status| status.db_size).max().unwrap_or_default();
        let name = format!("{}-{}.db", metadata.cluster_id, metadata.time.format("%Y%m%dT%H%M%SZ"));
        BackupFile { path: location.path().join(name), metadata }
    }

    /// Returns the backups that the locations would get, and what the rules would do.
    async fn plan(
        &self,
        ctx: &CallContext<'_>,
        locations: &[BackupLocation],
    ) -> Result<(Vec<BackupFile>, Vec<RetentionOutcome>)> {
        let planned = plan_backup(self.view, self.source.member())?;
        let mut backups = Vec::new();
        let mut outcomes = Vec::new();
        let mut first = None;
        for location in locations {
            let repository = BackupRepository::open(ctx, location)?;
            let mut catalog = ctx.run_cancellable(repository.read_predicted_catalog(ctx, true)).await?;
            if self.recipients.is_empty() && !self.allow_plaintext {
                catalog.check_plaintext(self.view.cluster_id)?;
            }

            if let Some(first) = &first {
                let markers = list_missing_markers(first, &catalog, &HistoryMap::default());
                catalog.snapshots.accepted.extend(markers);
                self.plan_copy_expiry(ctx, first, &catalog, &planned)?;
            } else if locations.len() > 1 {
                first = Some(repository.read_catalog_if_any().await?);
            }

            let rules = self.choose_rules(&repository.location);
            let outcome = ctx.run_cancellable(plan_rules(ctx, (&repository, catalog), planned.clone(), rules)).await?;

            let backup = self.predict_backup(&planned, location);
            record_changes(ctx, location, Some(backup.clone()), outcome.removed.iter().map(|old| &old.path));
            backups.push(backup);
            outcomes.push(outcome);
        }
        Ok((backups, outcomes))
    }

    fn choose_rules(&self, location: &BackupLocation) -> RetentionRules {
        let is_pruned = self.only_pruned.is_none_or(|only| only == location);
        if is_pruned && self.source.difference().is_none() { self.rules } else { RetentionRules::default() }
    }

    /// Reports the files that have expired in the copy of the cluster's change log.
    fn plan_copy_expiry(
        &self,
        ctx: &CallContext<'_>,
        from: &BackupCatalog,
        to: &BackupCatalog,
        planned: &BackupFile,
    ) -> Result<()> {
        let [source, copy] = [from, to].map(|catalog| catalog.find_log(catalog.guess_history(planned)?));
        if let Some(log) = copy
            && let Some(source) = source
            && self.choose_rules(&to.location).is_set()
        {
            let keep = read_rule(&ctx.require_settings()?.maintain, "keep_changes")?;
            for path in plan_copy_expiry((log, Some(source)), keep, UtcTimestamp::now()).list_paths() {
                ctx.inform(format!("would delete the expired file {}", path.display()));
            }
        }
        Ok(())
    }

    /// Saves the backup in each location. One that fails does not keep it from the others.
    async fn save(
        &self,
        ctx: &CallContext<'_>,
        locations: &[BackupLocation],
    ) -> Result<(Vec<BackupFile>, Vec<RetentionOutcome>)> {
        if locations.len() > 1 {
            // Otherwise each location would report that no member can send a snapshot.
            choose_member(self.view, self.source.member(), None)?;
        }

        let mut saved = SavedBackups::default();
        let mut outcomes = Vec::new();
        let mut failure = None;
        for (number, location) in locations.iter().enumerate() {
            match Box::pin(self.save_in(ctx, location, &mut saved)).await {
                Ok(outcome) => outcomes.push(outcome),
                Err(error) if error.code() == codes::BACKUP_UNSOUND || ctx.cancel_token().is_cancelled() => {
                    return Err(error);
                }
                Err(error) if failure.is_some() => {
                    ctx.warn(format!("the backup in {location} failed too: {}", error.to_single_line()))
                }
                Err(error) if number > 0 => failure = Some((location, error.with_renamed_argument("folder", "also"))),
                Err(error) => failure = Some((location, error)),
            }
        }

        let Some((location, source)) = failure else { return Ok((saved.backups, outcomes)) };
        if saved.backups.is_empty() {
            return Err(source);
        }

        let has_backup = saved.backups.iter().any(|backup| backup.path.parent() == Some(location.path()));
        let paths = saved.backups.iter().map(|backup| backup.path.to_string_lossy()).join(" and ");
        Err(BackupIncomplete { saved: paths, location: location.clone(), has_backup, source }.into())
    }

    async fn save_in(
        &self,
        ctx: &CallContext<'_>,
        location: &BackupLocation,
        saved: &mut SavedBackups,
    ) -> Result<RetentionOutcome> {
        let repository = BackupRepository::open(ctx, location)?;
        let target = BackupTarget::open(ctx, &repository, self.view.cluster_id, &self.recipients, BackupJob::Snapshot)?
            .with_compression(self.compress);
        let mut catalog = self.inspect_location(ctx, &repository).await?;

        let mut histories = HistoryMap::default();
        let live = LiveCluster::new(ctx.require_cluster()?, self.view, EventReader::Backup);
        let (backup, snapshot) = match (&mut saved.snapshot, &saved.first) {
            // An earlier location has the snapshot already, so this one gets a copy.
            (Some(snapshot), Some(first)) => {
                let new = NewBackup { backup: &first.backup, content: snapshot.path(), live: &live };
                histories = HistoryMap::build(ctx, (&first.catalog, &catalog), Some(new)).await;
                repository.write_markers(&list_missing_markers(&first.catalog, &catalog, &histories)).await?;
                snapshot.metadata.lineage.clone_from(&first.backup.metadata.lineage);
                histories.apply_to_backup(&mut snapshot.metadata);
                (target.add_snapshot(ctx, snapshot).await?, &*snapshot)
            }
            (slot, _) => {
                let finder = HistoryFinder { catalog: &catalog, live: &live, recorded: None };
                let (backup, snapshot) = target.save_from_cluster(ctx, &self.source, &finder).await?;
                catalog.snapshots.backups.insert(0, backup.clone());
                saved.first = Some(FirstLocation { repository: repository.clone(), catalog, backup: backup.clone() });
                (backup, &*slot.insert(snapshot))
            }
        };
        saved.backups.push(backup.clone());

        let outcome =
            apply_rules(ctx, &target, (&backup, snapshot), &live, self.choose_rules(&repository.location)).await;
        if !backup.metadata.verified {
            return Err(BackupDirError::SnapshotCorrupt { path: backup.path }.into());
        }
        drop(target);

        // The change log is copied even if the retention rules have failed.
        if let Some(FirstLocation { repository: from, catalog: source, backup: first }) = &saved.first
            && from.location != *location
        {
            let unused = source.logs.logs.iter().flat_map(|log| log.list_unused());
            for problem in source.logs.problems.iter().cloned().chain(unused) {
                ctx.warn(format!("the copy in {location} may be incomplete: {problem}"));
            }

            if source.find_log(first.history_id()).is_some() {
                let copier =
                    BackupCopier { from, to: &repository, recipients: &self.recipients, histories: &histories };
                self.copy_log(ctx, &copier, first.history_id()).await?;
            }
        }
        outcome
    }

    /// Brings the copy of a change log up to date. If there are retention rules, its old part expires.
    async fn copy_log(&self, ctx: &CallContext<'_>, copier: &BackupCopier<'_>, history: HistoryId) -> Result<()> {
        let in_copy = copier.histories.get(history);
        let copied = copier.copy_log(ctx, in_copy).await;

        if self.choose_rules(&copier.to.location).is_set() {
            let keep = read_rule(&ctx.require_settings()?.maintain, "keep_changes")?;
            let logs = copier.to.list_logs().await?.logs;
            let sources = copier.from.list_logs().await?.logs;
            let source = sources.iter().find(|log| log.manifest.history_id == history);
            for log in logs.iter().filter(|log| log.manifest.history_id == in_copy) {
                ctx.run_cancellable(expire_copy(ctx, copier.to, (log, source), keep)).await?;
            }
        }
        copied.map(drop)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "saved {saved}, but {} {}",
    if *has_backup { "could not update the older backups in" } else { "there is no copy in" },
    location
)]
#[info(code = source.code(), argument = source.argument_name())]
#[help(if *has_backup, "{help}the new backup is valid, and the next run tries again", help = source.help_before("; "))]
#[help("{help}`backup copy` then adds the missing copy", help = source.help_before("; "))]
struct BackupIncomplete {
    saved: String,
    location: BackupLocation,
    /// True if the location has the new backup.
    has_backup: bool,
    source: Error,
}

/// Adds a backup to a recording, and deletes the expired ones there.
fn replay_run(
    ctx: &CallContext<'_>,
    replay: &Replay,
    directory: &Path,
    rules: RetentionRules,
    dry_run: bool,
) -> Result<BackupReport> {
    let (mut contents, now) = recorded::read_backups(replay)?;
    let newest = recorded::predict_backup(replay, directory, now);
    contents.backups.retain(|backup| backup.path != newest.path);
    contents.backups.insert(contents.backups.partition_point(|backup| backup.metadata.time > now), newest.clone());

    let is_own = |backup: &&BackupFile| backup.metadata.cluster_id == newest.metadata.cluster_id;
    let own: Vec<_> =
        contents.backups.iter().filter(is_own).filter(|backup| has_backup_name(&backup.path)).cloned().collect();
    let removed: Vec<_> =
        rules.select_expired(&own, to_timestamp(now)).into_iter().filter(|backup| **backup != newest).collect();
    contents.backups.retain(|backup| !removed.contains(&backup));
    if !dry_run {
        recorded::replace_backups(replay, directory, &contents, now);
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
        changed: !dry_run,
        would_change: dry_run,
        ok: true,
    };

    let summary = if dry_run { summarize_run(&report, 0) } else { report.summary.clone() };
    let shows_backup = !dry_run || ctx.predicts_result;
    Ok(BackupReport { summary, saved: shows_backup.then(|| build_row(&newest)), ..report })
}

fn summarize_run(report: &BackupReport, locked: usize) -> String {
    let headline = match &report.saved {
        None => "dry run: nothing was saved or deleted".to_owned(),
        Some(saved) => {
            let size = saved.size.unwrap_or(ByteSize(0));
            let revision = saved.revision.unwrap_or(Revision(0));
            let member = saved.member.as_deref().unwrap_or_default();
            let took = report.took.to_words();
            format!("saved {}\n{size}, revision {revision}, from {member}, in {took}", saved.path)
        }
    };

    let mut lines = vec![headline];
    lines.extend(report.copies.iter().map(|row| format!("copied to {}", row.path)));
    let verb = if report.saved.is_some() { "deleted" } else { "would delete" };
    lines.extend(report.removed.iter().map(|row| format!("{verb} {}", row.path)));

    for row in &report.kept {
        if let Some(error) = &row.error {
            lines.push(format!("{}: {error}", row.path));
        }
    }
    if locked > 0 {
        lines.push(format!("expired, but under object lock: {locked}"));
    }
    lines.push(format!("backups kept: {}", report.kept.iter().filter(|row| row.error.is_none()).count()));
    lines.join("\n")
}

/// Returns the backup that a run would save, with the fields that the retention rules need.
fn plan_backup(view: &ClusterView, member: Option<&MemberRef>) -> Result<BackupFile> {
    let revision = match member {
        Some(member) => view.select_member(member)?.known_status().map(|status| status.revision),
        None => view.newest_revision(),
    };

    let blank = BackupMetadata::for_planned_backup(view.cluster_id, Utc::now());
    let history_id = HistoryId(view.cluster_id);
    let origin = ClusterOrigin::of_view(view);
    let lineage =
        BackupLineage { history_id, since: blank.timestamp(), previous: None, restored_from: Vec::new(), origin };
    Ok(BackupFile {
        path: PathBuf::new(),
        metadata: BackupMetadata {
            revision: revision.unwrap_or(blank.revision),
            lineage: Some(lineage),
            confirmed: expects_comparison(view),
            ..blank
        },
    })
}
