//! `backup follow`: saves a base snapshot, and then every event of a cluster.

use etcdsh_backup::follow::settings::{FollowOptions, check_period};
use etcdsh_backup::follow::{follow_cluster, plan_follow};
use etcdsh_backup::retention::RetentionRules;
use etcdsh_backup::{BackupLocation, BackupRepository};
use etcdsh_observe::snapshot::read_compress_flag;

use crate::ops::prelude::*;

args! {
    /// Parameters of `backup follow`.
    pub struct Args(
        /// Backup location: a directory or s3://BUCKET/PREFIX; by default `backups` of the profile.
        folder: Option<PathBuf>,
    ) {
        /// Encrypt to these age public keys, or files of them; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
        /// Store unencrypted data even if the newest backups in the location are encrypted.
        allow_plaintext: bool,
        /// Compress the base snapshots with zstd; by default `compress` of the profile.
        compress: bool,
        /// Stop after this time; by default it runs until Ctrl-C or SIGTERM.
        duration: Option<ElapsedTime>,
        /// Length of the recovery window. `keep_changes` of the profile replaces the default, and so does a longer
        /// period of an earlier run.
        keep_changes: ElapsedTime = "7d",
        /// Of the base snapshots from before the recovery window, keep this number of latest ones. Without any rule,
        /// none is deleted.
        keep_last: Option<i64>,
        /// Keep all base snapshots from this time before the newest one.
        keep_within: Option<ElapsedTime>,
        /// Keep the last base snapshot of each hour, for this number of hours.
        keep_hourly: Option<i64>,
        /// Keep the last base snapshot of each day, for this number of days.
        keep_daily: Option<i64>,
        /// Keep the last base snapshot of each week, for this number of weeks.
        keep_weekly: Option<i64>,
        /// Keep the last base snapshot of each month, for this number of months.
        keep_monthly: Option<i64>,
        /// Interval between base snapshots; by default `base_every` of the profile, or else 1d.
        base_every: Option<ElapsedTime>,
        /// Merge the segments of each past period of this length into one file; by default 1h.
        merge_every: Option<ElapsedTime>,
        /// Save a new base snapshot instead of catching up with more revisions than this.
        max_lag: i64 = 20000,
        /// Show which files would be deleted now, without recording or deleting anything.
        dry_run: bool,
    }
}

record! {
    /// The result of `backup follow`.
    pub struct FollowReport {
        /// The result in a few lines.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// Start of the recovery window after the last gap; null if there is none.
        #[role(Detail)]
        restorable_from: Option<UtcTimestamp>,
        /// End of the recovery window.
        #[role(Detail)]
        restorable_to: Option<UtcTimestamp>,
        /// Number of revisions that this run has received.
        #[role(Detail)]
        revisions: i64,
        /// Number of base snapshots that it has saved.
        #[role(Detail)]
        bases: i64,
        /// Number of times that it could not continue after the last recorded revision.
        #[role(Detail)]
        gaps: i64,
        /// For a dry run, the files that would be deleted.
        #[role(Detail)]
        expired: Vec<String>,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
        /// True if it has stored a revision or a base snapshot; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// True; a run or a dry run that fails is an error.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct BackupFollow;

impl Operation for BackupFollow {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup follow",
        summary: "Back up continuously, for point-in-time recovery.",
        details: "The command saves a base snapshot, and then records every event in a change log. It runs until \
                  Ctrl-C or SIGTERM, and a later run continues where it stopped. Events reach the local disk within a \
                  second, and the backup location within ten. The command keeps running through failures of members, \
                  of the location and of the disk.\n\n\
                  If the command was not keeping up with the cluster for a time, that time is a gap, whose revisions \
                  can still be restored with `--revision`. If the cluster was restored, or has compacted events that \
                  were not received, a new base snapshot is saved. `backup list` shows the recovery window.\n\n\
                  The command deletes only its own segments and base snapshots, and logs each deletion. Changes of \
                  `encrypt_to` and of the retention rules in the profile take effect without a restart. A second \
                  process on another host waits as a standby, and takes over when the first one records nothing.",
        search: &["pitr", "continuous", "incremental", "delta", "stream", "rpo"],
        examples: &[
            example!(
                "Keep every point in time for a week, and a daily snapshot for 30 days",
                folder = "/backup/etcd",
                keep_daily = 30
            ),
            example!("Record the events of the next ten minutes", folder = "/backup/etcd", duration = "10min"),
            example!(
                "Show what a shorter period would delete",
                folder = "/backup/etcd",
                keep_changes = "2d",
                dry_run = true
            ),
        ],
        runs_until_stopped: true,
        value_names: &[("folder", "LOCATION")],
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = FollowReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<FollowReport> {
        let start = Instant::now();
        let options = parse_options(ctx, &args)?;
        etcdsh_base::allocator::return_freed_memory();

        ctx.require_cluster()?;
        let repository = BackupRepository::open(ctx, &BackupLocation::choose(ctx, args.folder)?)?;
        let (outcome, expired) = if args.dry_run {
            ctx.run_cancellable(plan_follow(ctx, &repository, &options)).await?
        } else {
            (Box::pin(follow_cluster(ctx, &repository, &options)).await?, Vec::new())
        };

        let expired: Vec<_> = expired.iter().map(|path| path.to_string_lossy().into_owned()).collect();
        let mut lines: Vec<_> = outcome.window.iter().map(ToString::to_string).collect();
        lines.extend(expired.iter().map(|path| format!("would delete {path}")));
        if args.dry_run {
            lines.push(format!("dry run: nothing was recorded or deleted; expired files: {}", expired.len()));
        } else {
            lines.push(format!("revisions received: {}, base snapshots saved: {}", outcome.revisions, outcome.bases));
        }

        let (restorable_from, restorable_to) = outcome.window.and_then(|window| window.spans.last().copied()).unzip();
        Ok(FollowReport {
            summary: lines.join("\n"),
            restorable_from,
            restorable_to,
            revisions: outcome.revisions,
            bases: outcome.bases,
            gaps: outcome.gaps,
            changed: !args.dry_run && outcome.revisions + outcome.bases > 0,
            would_change: args.dry_run,
            ok: true,
            expired,
            took: start.elapsed().into(),
        })
    }
}

fn parse_options(ctx: &CallContext<'_>, args: &Args) -> Result<FollowOptions, BadArgument> {
    if args.max_lag < 1 {
        return Err(BadArgument::invalid("max_lag", "is less than 1", "pass a number of revisions, such as 20000"));
    }

    let if_given = |name, value: ElapsedTime| ctx.was_given(name).then_some(value);
    let keep_changes = check_period("keep_changes", if_given("keep_changes", args.keep_changes))?;

    let counts = [args.keep_last, args.keep_hourly, args.keep_daily, args.keep_weekly, args.keep_monthly];
    let rules = RetentionRules::parse(counts)?.with_period(args.keep_within)?;
    let has_rule = counts.iter().any(Option::is_some) || args.keep_within.is_some();

    Ok(FollowOptions {
        encrypt_to: args.encrypt_to.clone(),
        allow_plaintext: args.allow_plaintext,
        compress: read_compress_flag(ctx, args.compress),
        keep_changes,
        keep_bases: has_rule.then_some(rules),
        base_every: check_period("base_every", args.base_every)?,
        merge_every: check_period("merge_every", args.merge_every)?,
        max_lag: args.max_lag,
        duration: check_period("duration", args.duration)?,
    })
}
