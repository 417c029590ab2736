//! `backup follow`: saves a base, and then every change of a cluster.
//!
//! Three parts run side by side, and none waits for another. The [`watcher`] writes changes into the [`spool`] on the local disk. The
//! [`sender`] moves sealed segments from there to the address. The [`keeper`] saves bases, compares hashes, folds, joins and deletes.

mod keeper;
mod sender;
mod spool;
mod watcher;

use std::sync::Mutex;

use tokio::sync::mpsc::unbounded_channel;
use tokio::task::block_in_place;

use super::chain::{CHAIN_FOLDER, ChainHead, ChainListing};
use super::directory::choose_dir;
use super::retention::RetentionRules;
use super::target::choose_recipients;
use crate::codes;
use crate::context::CancelToken;
use crate::location::Location;
use crate::ops::prelude::*;
use crate::wait::{MAX_PAUSE, sleep};
use keeper::{ChainKeeper, KeeperRules};
use sender::{SegmentSender, send_segments};
use spool::{ChainPosition, SpoolFolder, choose_spool_path, list_spool_paths};
use watcher::{FollowShared, RepeatedFailure, record_changes};

args! {
    /// Parameters of `backup follow`.
    pub struct Args(
        /// The folder, or an address such as s3://bucket/prefix; by default `backups` of the profile.
        directory: Option<PathBuf>,
    ) {
        /// Encrypt to this public key of age, or to those in this file; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
        /// End after this time; by default only with Ctrl-C or SIGTERM.
        duration: Option<ElapsedTime>,
        /// Keep every second for this time.
        keep_changes: ElapsedTime = "7d",
        /// Of the backups that no second needs, keep this number of latest ones. Without a number to keep, none is deleted.
        keep_last: Option<i64>,
        /// Keep the last backup of each hour, for this number of hours.
        keep_hourly: Option<i64>,
        /// Keep the last backup of each day, for this number of days.
        keep_daily: Option<i64>,
        /// Keep the last backup of each week, for this number of weeks.
        keep_weekly: Option<i64>,
        /// Keep the last backup of each month, for this number of months.
        keep_monthly: Option<i64>,
        /// Fold the changes into a new base after this time.
        fold_every: ElapsedTime = "1d",
        /// Join the segments of each past period of this length.
        join_every: ElapsedTime = "1h",
        /// Save a new base instead of catching up with more revisions than this.
        max_lag: i64 = 20000,
    }
}

record! {
    /// The result of `backup follow`.
    pub struct FollowReport {
        /// The result in a few lines.
        #[serde(serialize_with = "crate::value::serialize_message")]
        summary: String,
        /// The first time since the last gap that can be restored; null if there is none.
        #[role(Detail)]
        restorable_from: Option<UtcTimestamp>,
        /// The last time that can be restored.
        #[role(Detail)]
        restorable_to: Option<UtcTimestamp>,
        /// The number of revisions that this run has received.
        #[role(Detail)]
        revisions: i64,
        /// The number of bases that it has saved or folded.
        #[role(Detail)]
        bases: i64,
        /// The number of times that it could not continue a chain.
        #[role(Detail)]
        gaps: i64,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
    }
}

/// The time after which a follower without a sign of life is replaced.
const TAKEOVER_AGE: Duration = Duration::from_secs(15);
/// The time that a stopped follower tries to send its last changes.
const LAST_SEND_TIME: Duration = Duration::from_secs(20);

pub(crate) struct BackupFollow;

impl Operation for BackupFollow {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup follow",
        summary: "Save a backup and then every change, so that any second can be restored.",
        details: "It runs until Ctrl-C or SIGTERM, and a later run continues where it ended. Changes reach this machine's disk within a \
                  second, and the folder or store within ten. It goes on through failures of members, of the store and of the disk. If \
                  the cluster was restored, or has compacted changes that were not received, it reports a gap and saves a new base. \
                  `backup list` shows the times that can be restored. Bases are ordinary backups; the changes are in the subfolder \
                  `changes`. A follower on a second machine waits, and takes over when the first one stops.",
        search: &["point in time", "pitr", "continuous", "incremental", "delta", "stream"],
        examples: &[
            example!(
                "Keep every second of a week, and then a backup of each day",
                directory = "/backup/etcd",
                keep_daily = 30
            ),
            example!("Record the changes of the next ten minutes", directory = "/backup/etcd", duration = "10min"),
        ],
        runs_until_stopped: true,
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = FollowReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<FollowReport> {
        let (start, rules) = (Instant::now(), parse_rules(&args)?);
        crate::allocator::return_freed_memory();
        let cluster = Arc::clone(ctx.require_cluster()?);
        let location = choose_dir(ctx, args.directory)?;
        let (location, recipients) = (ctx.open_location(&location)?, choose_recipients(ctx, &args.encrypt_to)?);
        let spool = ctx.run_cancellable(lock_spool(ctx, &location)).await?;
        let (events, mut received) = unbounded_channel();
        let (keys, state) = (recipients.list_keys(), Mutex::default());
        let shared = Arc::new(FollowShared { cluster, spool, recipients: keys, max_lag: args.max_lag, events, state });
        let end = args.duration.and_then(|duration| start.checked_add(duration.to_duration()));
        let keeper = ChainKeeper::new(ctx, &shared, &location, &recipients, rules, end);
        let follower = ClusterFollower { ctx, shared: &shared, location: &location, end };
        let mut work = Box::pin(follower.follow_cluster(keeper));
        let done = loop {
            tokio::select! {
                Some(event) = received.recv() => ctx.send_event(&event),
                done = &mut work => break done,
            }
        };
        std::iter::from_fn(|| received.try_recv().ok()).for_each(|event| ctx.send_event(&event));
        done?;
        follower.build_report(start).await
    }
}

fn parse_rules(args: &Args) -> Result<KeeperRules> {
    let check_time = |name: &str, time: ElapsedTime| match time.to_duration() {
        time if time >= Duration::from_secs(1) => Ok(time),
        _ => Err(BadArgument::invalid(name, "is less than a second", "pass a time such as 1h")),
    };
    if args.max_lag < 1 {
        return Err(
            BadArgument::invalid("max_lag", "is less than 1", "pass a number of revisions, such as 20000").into()
        );
    }
    args.duration.iter().try_for_each(|duration| check_time("duration", *duration).map(drop))?;
    let counts = [args.keep_last, args.keep_hourly, args.keep_daily, args.keep_weekly, args.keep_monthly];
    Ok(KeeperRules {
        backups: RetentionRules::parse(counts)?,
        keep_changes: check_time("keep_changes", args.keep_changes)?.into(),
        fold_every: check_time("fold_every", args.fold_every)?.into(),
        join_every: check_time("join_every", args.join_every)?.into(),
    })
}

/// Locks the follower's folder. A restore on this machine may have the lock for a moment.
async fn lock_spool(ctx: &CallContext<'_>, location: &Path) -> Result<SpoolFolder> {
    let path = choose_spool_path(ctx, location)?;
    for _ in 0..20 {
        if let Some(spool) = SpoolFolder::acquire(&path)? {
            return Ok(spool);
        }
        sleep(MAX_PAUSE).await;
    }
    Err(FollowError::InProgress { location: location.to_owned() }.into())
}

struct ClusterFollower<'f> {
    ctx: &'f CallContext<'f>,
    shared: &'f Arc<FollowShared>,
    location: &'f Location,
    end: Option<Instant>,
}

impl ClusterFollower<'_> {
    /// Follows the cluster, and waits while another follower does.
    ///
    /// The first start fails on any error, because its settings may be wrong. A later one records at once, and waits for whatever is down.
    async fn follow_cluster(&self, mut keeper: ChainKeeper<'_>) -> Result<()> {
        let (mut is_first, mut must_wait) = (self.shared.spool.read_position()?.is_none(), false);
        let mut failure = RepeatedFailure::default();
        loop {
            let mut replaced = None;
            if is_first || must_wait {
                match self.ctx.run_cancellable(self.take_over()).await {
                    _ if self.ctx.cancel_token().is_cancelled() => return Ok(()),
                    Ok(Some(head)) => replaced = head,
                    Ok(None) => return Ok(()),
                    Err(error) if is_first || self.has_ended() => return Err(error),
                    Err(error) => {
                        failure.report(self.shared, "cannot take over from the other follower", &error);
                        sleep(Duration::from_secs(1)).await;
                        continue;
                    }
                }
            }
            if !self.run_session(&mut keeper, replaced, is_first).await? {
                return Ok(());
            }
            (is_first, must_wait) = (false, true);
        }
    }

    fn has_ended(&self) -> bool {
        self.end.is_some_and(|end| Instant::now() >= end)
    }

    /// Waits until no other follower is active, and adopts the end of its chain. Returns the head that was found; nothing if the time is up.
    async fn take_over(&self) -> Result<Option<Option<ChainHead>>> {
        let (directory, spool) = (self.location.join(CHAIN_FOLDER), &self.shared.spool);
        block_in_place(|| spool.recover())?;
        send_segments(spool, &directory).await?;
        for path in list_spool_paths(self.ctx, self.location.location()) {
            if let Some(other) = SpoolFolder::acquire(&path)? {
                block_in_place(|| other.recover())?;
                send_segments(&other, &directory).await?;
            }
        }
        let cluster_id = observe_members(self.ctx, ObserveDepth::Reads).await?.require_access()?.cluster_id;
        let (name, mut has_warned) = (ChainHead::format_file(cluster_id), false);
        let head = loop {
            let head = ChainHead::read(&directory, &name).await?;
            let is_other = head.as_ref().is_some_and(|head| !head.stopped && head.follower != spool.follower);
            let Some(file) = directory.find(&name).await?.filter(|_| is_other) else { break head };
            if (directory.read_clock().await?.0 - file.modified.0).abs() > ElapsedTime::from(TAKEOVER_AGE).0 {
                break head;
            }
            if self.has_ended() {
                return Ok(None);
            }
            if !std::mem::replace(&mut has_warned, true) {
                let (location, age) = (self.location.location().display(), TAKEOVER_AGE.as_secs());
                let takeover = format!("this one takes over when that one stops, or is silent for {age} seconds");
                self.shared.warn(format!("another `backup follow` writes to {location}; {takeover}"));
            }
            sleep(Duration::from_secs(1)).await;
        };
        match &head {
            Some(head) => self.adopt_chain(head).await?,
            None => spool.remove_position()?,
        }
        Ok(Some(head))
    }

    /// Continues after the last segment of a head's chain, if the next connection can be checked against it.
    async fn adopt_chain(&self, head: &ChainHead) -> Result<()> {
        let (listing, spool) = (ChainListing::read(self.location).await?, &self.shared.spool);
        let base = listing.bases.iter().rfind(|base| base.id == head.id && listing.find_end(head.id).is_none());
        let reached = base.map(|base| listing.reach_segments(base)).unwrap_or_default();
        let all_metadata = match reached.keys().next_back().and_then(|at| listing.segments.get(*at)) {
            Some(segment) => segment.read_notes().await,
            None => Ok(Vec::new()),
        };
        let last = match all_metadata {
            Err(error) if error.code() == codes::CHAIN_BROKEN => None,
            all_metadata => all_metadata?.pop().filter(|(metadata, _)| !metadata.encrypted),
        };
        let Some((metadata, line)) = last else {
            let reason = "the last changes of the other follower are encrypted or incomplete";
            self.shared.warn(format!("there is a gap, and a new base is saved: {reason}"));
            self.shared.lock_state().gaps += 1;
            return spool.remove_position();
        };
        let position =
            ChainPosition { recipients: self.shared.recipients.clone(), ..ChainPosition::after_note(metadata, &line) };
        spool.write_position(&position)?;
        spool.write_head(&position, if head.hash == position.hash { head.time } else { position.time })
    }

    /// Records and sends changes. Returns true if another follower has taken over.
    async fn run_session(
        &self,
        keeper: &mut ChainKeeper<'_>,
        replaced: Option<ChainHead>,
        is_first: bool,
    ) -> Result<bool> {
        let directory = self.location.join(CHAIN_FOLDER);
        let (stop, stop_sending) = (CancelToken::new(), CancelToken::new());
        let _stop_all = (stop.clone().drop_guard(), stop_sending.clone().drop_guard());
        let sender = SegmentSender::new(Arc::clone(self.shared), directory, replaced);
        let mut watching = tokio::spawn(record_changes(Arc::clone(self.shared), stop.clone()));
        let mut sending = tokio::spawn(sender.send_until_stopped(stop_sending.clone()));
        let kept = tokio::select! {
            () = self.ctx.cancel_token().cancelled() => Ok(()),
            kept = keeper.keep_chains(is_first) => kept,
            ended = &mut watching => return Err(Error::internal(format!("the watch has ended: {ended:?}"))),
            sender = &mut sending => {
                stop.cancel();
                watching.await.and(sender).map_err(Error::internal)?;
                let mut state = self.shared.lock_state();
                (state.chain, state.confirmed, state.unchecked) = (None, None, None);
                return Ok(true);
            }
        };
        stop.cancel();
        watching.await.map_err(Error::internal)?;
        stop_sending.cancel();
        let sender = sending.await.map_err(Error::internal)?;
        let sealed = block_in_place(|| self.shared.spool.recover());
        let sent = tokio::time::timeout(LAST_SEND_TIME, sender.send_last()).await;
        kept?;
        let path = self.shared.spool.path().to_owned();
        match sent {
            Ok(Ok(())) => sealed.map(|_| false),
            sent => Err(FollowError::Unsent { path, source: sent.ok().and_then(Result::err) }.into()),
        }
    }

    async fn build_report(&self, start: Instant) -> Result<FollowReport> {
        let cluster_id = self.shared.spool.read_position()?.map(|position| position.id.cluster_id);
        let cluster_id = cluster_id.or(self.shared.cluster.cluster_id());
        // All changes were sent, so a store that fails now is no error.
        let listing = tokio::time::timeout(LAST_SEND_TIME, ChainListing::read(self.location)).await;
        let listing = listing.ok().and_then(Result::ok);
        let times = listing.zip(cluster_id).and_then(|(listing, cluster_id)| listing.summarize_cluster(cluster_id));
        let (last, state) = (times.as_ref().and_then(|times| times.spans.last().copied()), self.shared.lock_state());
        let counts = format!("revisions received: {}, bases saved: {}", state.revisions, state.bases);
        Ok(FollowReport {
            summary: times.map(|times| format!("{times}\n")).unwrap_or_default() + &counts,
            restorable_from: last.map(|(from, _)| from),
            restorable_to: last.map(|(_, to)| to),
            revisions: state.revisions,
            bases: state.bases,
            gaps: state.gaps,
            took: start.elapsed().into(),
        })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum FollowError {
    #[error("another `backup follow` on this machine already writes this cluster's changes to {}", location.display())]
    #[info(code = "backup_in_progress", argument = "folder", retryable)]
    #[help("one is enough for a machine. A follower on another machine waits, and takes over when this one stops")]
    InProgress { location: PathBuf },
    #[error("the last changes were not sent, and wait in {}", path.display())]
    #[info(code = "changes_unsent", retryable)]
    #[help("run `backup follow` on this machine again, which sends them even if the cluster is down")]
    Unsent { path: PathBuf, source: Option<Error> },
}
