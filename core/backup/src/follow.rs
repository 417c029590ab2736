//! The process behind `backup follow`: it saves a base snapshot, and then every event of a cluster.
//!
//! Three tasks run side by side, and none waits for another. The `watch` passes events to the `recorder`, which writes
//! them into the spool on the local disk. The sender moves sealed segments from there into the change log.
//! `housekeeping` saves base snapshots, compares hashes, merges and deletes. `ownership` decides which log that is, and
//! makes a second process wait as a standby.

mod cluster_state;
mod continuity;
mod expiry;
mod hash_check;
mod housekeeping;
mod leases;
mod mounted_files;
mod ownership;
mod recorder;
pub mod settings;
mod state;
#[cfg(test)]
mod tests;
mod watch;

use etcdsh_base::wait::{MAX_PAUSE, sleep};
use etcdsh_observe::call::context::CancelToken;
use etcdsh_observe::diagnosis::facts::RecoveryWindow;
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::{ObserveDepth, observe_members};
use parking_lot::Mutex;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::block_in_place;

use super::prelude::*;
use crate::catalog::PlaintextRefused;
use crate::identity::{EventReader, HistoryId, LiveCluster, find_live_log};
use crate::log::spool::{ChainPosition, SegmentSpool, choose_spool_path, list_spool_paths};
use crate::log::writer::{LogWriter, SendMode};
use housekeeping::Housekeeper;
use mounted_files::{MountedFiles, POD_VARIABLE};
use ownership::ClaimOutcome;
use settings::{FollowOptions, FollowSettings, reread_profile};
use state::{FollowShared, RepeatedFailure};

/// The time for which a stopped process tries to send its last events.
const LAST_SEND_TIME: Duration = Duration::from_secs(20);
const SEND_PAUSE: Duration = Duration::from_millis(250);
/// The longest pause after a location has refused a request.
const MAX_REFUSAL_PAUSE: Duration = Duration::from_secs(5);
/// The interval in which the profile and the files of keys are read again.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two readings of the Secrets.
const RENEWAL_PAUSE: Duration = Duration::from_secs(3);
/// The interval in which a standby checks that the log it waits for is still that of its cluster.
const STANDBY_REVIEW: Duration = Duration::from_secs(900);

/// What a run has done.
#[derive(Default)]
pub struct FollowOutcome {
    /// None if the location could not be read at the end.
    pub window: Option<RecoveryWindow>,
    pub revisions: i64,
    pub bases: i64,
    pub gaps: i64,
}

/// Records the events of the call's cluster until the call is interrupted or its duration is over.
///
/// # Errors
/// The first start fails, the last events cannot be sent, or nothing can be restored at the end.
pub async fn follow_cluster(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    options: &FollowOptions,
) -> Result<FollowOutcome> {
    let cluster = Arc::clone(ctx.require_cluster()?);
    let (events, mut received) = unbounded_channel();
    let settings = Mutex::new(Arc::new(FollowSettings::new(ctx, options, cluster.profile(), &repository.location)?));
    let shared =
        Arc::new(FollowShared { cluster, max_lag: options.max_lag, events, settings, state: Mutex::default() });
    let end = options.duration.and_then(|duration| Instant::now().checked_add(duration.to_duration()));
    let keeper = Housekeeper::new(ctx, &shared, repository, end);
    let mut run = FollowRun { ctx, shared: &shared, repository, end, keeper, history: None };

    let done = {
        let mut work = Box::pin(run.run_sessions());
        let mut reload = Box::pin(reload_settings(ctx, &shared, options, repository));
        let mut renewal = Box::pin(renew_rejected_credentials(&shared));
        loop {
            tokio::select! {
                biased;
                Some(event) = received.recv() => ctx.send_event(&event),
                done = &mut work => break done,
                error = &mut reload => break Err(error),
                never = &mut renewal => match never {},
            }
        }
    };
    while let Ok(event) = received.try_recv() {
        ctx.send_event(&event);
    }

    done?;
    run.build_outcome().await
}

/// Lists the files that a run would delete now, and returns them with the recovery window.
///
/// # Errors
/// The cluster or the location cannot be read, or a run would be refused.
pub async fn plan_follow(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    options: &FollowOptions,
) -> Result<(FollowOutcome, Vec<PathBuf>)> {
    let cluster = ctx.require_cluster()?;
    let view = observe_members(ctx, ObserveDepth::Reads).await?.require_access()?;
    check_not_replaced(cluster, &view)?;

    let settings = FollowSettings::new(ctx, options, cluster.profile(), &repository.location)?;
    let catalog = repository.read_catalog_if_any().await?;
    settings.check_plaintext(&catalog, view.cluster_id)?;

    let live = LiveCluster::new(cluster, &view, EventReader::Check);
    let Some((log, _)) = find_live_log(&live, catalog.logs.logs.iter()).await else {
        return Ok(Default::default());
    };

    let outcome = FollowOutcome { window: Some(log.summarize(repository.now())), ..FollowOutcome::default() };
    Ok((outcome, expiry::list_expired(ctx, &catalog, log.manifest.history_id, &settings)))
}

/// Applies changes of the profile and of the files of keys. Encryption is never turned off this way. It returns only if
/// a pod has to restart to see a file; the next process sends the spool.
async fn reload_settings(
    ctx: &CallContext<'_>,
    shared: &FollowShared,
    options: &FollowOptions,
    repository: &BackupRepository,
) -> Error {
    let first = shared.cluster.profile();
    let mut failure = RepeatedFailure::default();
    // Settings from Nushell's configuration are in no file.
    let is_stored = reread_profile(ctx, first).is_ok_and(|stored| {
        (&stored.name, &stored.encrypt_to, &stored.maintain, &stored.backups, stored.compress)
            == (&first.name, &first.encrypt_to, &first.maintain, &first.backups, first.compress)
    });
    let mut mounted = MountedFiles::list(first, options);
    let mut stale = RepeatedFailure::default();

    loop {
        sleep(SETTINGS_INTERVAL).await;
        match mounted.check_current() {
            Err(error) if ctx.caller_dirs().variables.read(POD_VARIABLE).is_some() => return error,
            Err(error) => stale.report(shared, "the changed settings are not applied", &error),
            Ok(()) => {}
        }

        let old = shared.settings();
        let profile = if is_stored { reread_profile(ctx, first) } else { Ok(first.clone()) };
        let reloaded =
            match profile.and_then(|profile| FollowSettings::new(ctx, options, &profile, &repository.location)) {
                Ok(new) if new.must_check_plaintext() && !old.keys.is_empty() => {
                    Err(PlaintextRefused { location: repository.location.clone() }.into())
                }
                reloaded => reloaded,
            };
        match reloaded {
            Err(error) => failure.report(shared, "the changed settings are not applied", &error),
            Ok(new) => {
                failure.clear();
                if new.keys != old.keys {
                    shared.inform(format!("the recipients have changed; public keys now: {}", new.keys.len()));
                }
                if !new.has_same_rules(&old) {
                    shared.inform("the retention rules in the profile have changed".to_owned());
                }
                shared.set_settings(new);
            }
        }
    }
}

/// Reads the Secrets again as long as the cluster rejects their content. The watch retries by itself.
async fn renew_rejected_credentials(shared: &FollowShared) -> std::convert::Infallible {
    let mut failure = RepeatedFailure::default();
    loop {
        sleep(RENEWAL_PAUSE).await;
        if shared.cluster.take_rejection()
            && let Err(error) = shared.cluster.renew_credentials().await
        {
            failure.report(shared, "the Secrets of the profile cannot be read again", &error);
        }
    }
}

/// Sends segments and heartbeats until the writer is replaced.
async fn send_until_replaced(shared: &FollowShared, spool: &SegmentSpool) {
    let mut failure = RepeatedFailure::default();
    let mut pause = SEND_PAUSE;
    loop {
        let (writer, is_progressing) = {
            let state = shared.lock_state();
            let can_be_restored_soon = !state.lacks_base || state.is_saving_base;
            (state.writer.clone(), state.is_recording() && can_be_restored_soon)
        };
        // A writer that makes no progress sends no heartbeat, so that a standby can take over.
        let mode = if is_progressing { SendMode::Heartbeat } else { SendMode::Segments };
        let sent = match &writer {
            Some(writer) => writer.send_spool(spool, &shared.settings().recipients, mode).await,
            None => Ok(()),
        };

        pause = match sent {
            Err(error) if error.code() == codes::WRITER_REPLACED => return,
            Err(error) => {
                failure.report(shared, "events are kept on this host until they can be sent", &error);
                (pause * 2).min(if error.is_retryable() { SEND_PAUSE * 2 } else { MAX_REFUSAL_PAUSE })
            }
            Ok(()) => {
                if failure.clear() {
                    shared.inform("the waiting events were sent".to_owned());
                }
                SEND_PAUSE
            }
        };

        let unsent = spool.measure_unsent().unwrap_or_default();
        shared.lock_state().unsent = unsent;
        sleep(pause).await;
    }
}

/// The reason why a time as writer has ended.
enum SessionEnd {
    Finished,
    /// Another process has the log, or has continued it.
    Replaced,
    SpoolDeleted,
}

struct FollowRun<'f> {
    ctx: &'f CallContext<'f>,
    shared: &'f Arc<FollowShared>,
    repository: &'f BackupRepository,
    end: Option<Instant>,
    keeper: Housekeeper<'f>,
    /// The history that was last written or waited for.
    history: Option<HistoryId>,
}

impl FollowRun<'_> {
    fn has_ended(&self) -> bool {
        self.ctx.cancel_token().is_cancelled() || self.end.is_some_and(|end| Instant::now() >= end)
    }

    /// Locks the spool. A restore on this host may have the lock for a moment.
    async fn lock_spool(&self) -> Result<Arc<SegmentSpool>> {
        let endpoints = self.shared.cluster.seed_endpoints().iter().map(ToString::to_string).collect();
        let path = choose_spool_path(self.ctx.caller_dirs(), &self.repository.location, endpoints);
        for _ in 0..20 {
            if let Some(spool) = SegmentSpool::acquire(&path)? {
                return Ok(Arc::new(spool));
            }
            self.ctx.check_cancelled()?;
            sleep(MAX_PAUSE).await;
        }
        Err(FollowError::InProgress { location: self.repository.location.clone() }.into())
    }

    /// Records, and waits while another process does.
    ///
    /// The first start fails on any error, because its settings may be wrong. A later one records at once, and waits
    /// for whatever is down.
    async fn run_sessions(&mut self) -> Result<()> {
        let mut spool = self.lock_spool().await?;
        let mut resumed = block_in_place(|| spool.recover().or_else(|_| spool.read_position()))?;
        let was_encrypted = resumed.as_ref().is_some_and(|position| !position.recipients.is_empty());
        if was_encrypted && self.shared.settings().must_check_plaintext() {
            return Err(PlaintextRefused { location: self.repository.location.clone() }.into());
        }

        let mut is_first = resumed.is_none();
        loop {
            if resumed.is_none() && !self.wait_for_log(&spool, is_first).await? {
                return Ok(());
            }
            match self.run_session(&spool, resumed.take()).await? {
                SessionEnd::Finished => return Ok(()),
                SessionEnd::Replaced => {}
                SessionEnd::SpoolDeleted => {
                    self.shared.warn(format!("{} was deleted, and is created again", spool.path().display()));
                    spool = self.lock_spool().await?;
                }
            }
            is_first = false;
        }
    }

    /// Waits until this process may record. Returns false if the run has ended.
    async fn wait_for_log(&mut self, spool: &SegmentSpool, mut is_first: bool) -> Result<bool> {
        let ctx = self.ctx;
        let mut failure = RepeatedFailure::default();
        let mut has_warned = false;
        loop {
            let outcome = ctx.run_cancellable(self.take_over(spool)).await;
            if ctx.cancel_token().is_cancelled() {
                return Ok(false);
            }

            match outcome {
                Ok(ClaimOutcome::Claimed(writer)) => {
                    self.start_writing(*writer).await;
                    return Ok(true);
                }
                Ok(ClaimOutcome::NoLog) => return Ok(true),
                Ok(ClaimOutcome::Busy(history)) => {
                    self.history = Some(history);
                    is_first = false;
                    if !has_warned {
                        has_warned = true;
                        let location = &self.repository.location;
                        let timeout = self.repository.location.takeover_timeout() / SECOND;
                        self.shared.warn(format!(
                            "another `backup follow` writes this cluster's change log in {location}; this one is a standby, and takes \
                             over when the other stops or records nothing for {timeout} seconds"
                        ));
                    }
                    ctx.cancel_token().run_until_cancelled(self.wait_while_busy(history, &spool.id)).await;
                }
                // Two standbys have tried at the same time.
                Err(error) if error.code() == codes::WRITER_REPLACED => {}
                Err(error) if is_first || error.code() == codes::ENCRYPTION_REQUIRED => return Err(error),
                Err(error) => {
                    failure.report(self.shared, "cannot take over the change log", &error);
                    sleep(Duration::from_secs(1)).await;
                }
            }

            if self.has_ended() {
                return Ok(false);
            }
        }
    }

    async fn take_over(&mut self, spool: &SegmentSpool) -> Result<ClaimOutcome> {
        let settings = self.shared.settings();
        let claimer = &mut self.keeper.claimer;
        claimer.deliver(spool, &settings).await?;
        for path in list_spool_paths(self.ctx.caller_dirs(), &self.repository.location) {
            // The spool of a process with other endpoints. Its failure must not stop this one.
            if let Ok(Some(other)) = SegmentSpool::acquire(&path)
                && let Err(error) = claimer.deliver(&other, &settings).await
            {
                self.shared.warn(format!("the events in {} were not sent: {}", path.display(), error.to_single_line()));
            }
        }

        let view = observe_members(self.ctx, ObserveDepth::Reads).await?.require_access()?;
        check_not_replaced(&self.shared.cluster, &view)?;
        claimer.take_over(spool, &LiveCluster::new(&self.shared.cluster, &view, EventReader::Recorder), &settings).await
    }

    async fn wait_while_busy(&mut self, history: HistoryId, id: &str) {
        let start = Instant::now();
        let pause_seconds = if self.repository.location.is_bucket() { 10 } else { 1 };
        while start.elapsed() < STANDBY_REVIEW {
            for _ in 0..pause_seconds {
                sleep(Duration::from_secs(1)).await;
                if self.has_ended() {
                    return;
                }
            }
            if !self.keeper.claimer.is_still_busy(history, id).await.unwrap_or(true) {
                return;
            }
        }
    }

    async fn start_writing(&mut self, writer: LogWriter) {
        let has_base = writer.last_entry().await.manifest.chains.iter().any(|chain| !chain.bases.is_empty());
        if has_base {
            self.keeper.is_unproven = false;
        }
        self.history = Some(writer.history_id);
        self.shared.lock_state().writer = Some(Arc::new(writer));
    }

    /// Claims the log that the spool was recording when the last process ended. Returns false if it is no longer this
    /// spool's.
    async fn resume(&mut self, spool: &SegmentSpool, position: &ChainPosition) -> Result<bool> {
        let Some(writer) = self.keeper.claimer.resume(spool, position, &self.shared.settings()).await? else {
            return Ok(false);
        };
        self.start_writing(writer).await;
        Ok(true)
    }

    /// Does the work of the main task while the others record and send.
    async fn keep_log(&mut self, spool: &SegmentSpool, resumed: &mut Option<ChainPosition>) -> Result<SessionEnd> {
        let mut failure = RepeatedFailure::default();
        while let Some(position) = resumed.as_ref() {
            match self.resume(spool, position).await {
                Ok(true) => *resumed = None,
                Ok(false) => return Ok(SessionEnd::Replaced),
                Err(error) if error.code() == codes::ENCRYPTION_REQUIRED => return Err(error),
                Err(_) if self.has_ended() => return Ok(SessionEnd::Finished),
                Err(error) => {
                    failure.report(self.shared, "events are kept on this host until they can be sent", &error);
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }

        match self.keeper.run(spool).await {
            Err(error) if error.code() == codes::WRITER_REPLACED => Ok(SessionEnd::Replaced),
            kept => kept.map(|()| SessionEnd::Finished),
        }
    }

    /// Records and sends events. With a position, it records before it has claimed the log.
    async fn run_session(
        &mut self,
        spool: &Arc<SegmentSpool>,
        mut resumed: Option<ChainPosition>,
    ) -> Result<SessionEnd> {
        let ctx = self.ctx;
        let shared = self.shared;

        let stop_watching = CancelToken::new();
        let stop_sending = CancelToken::new();
        let _stop_all = (stop_watching.clone().drop_guard(), stop_sending.clone().drop_guard());
        let mut watching =
            tokio::spawn(watch::record_changes(Arc::clone(shared), Arc::clone(spool), stop_watching.clone()));
        let mut sending = tokio::spawn({
            let shared = Arc::clone(shared);
            let spool = Arc::clone(spool);
            let token = stop_sending.clone();
            async move { token.run_until_cancelled(send_until_replaced(&shared, &spool)).await }
        });

        let is_deleted = async {
            while !spool.is_deleted() {
                sleep(Duration::from_secs(1)).await;
            }
        };
        let end = tokio::select! {
            () = ctx.cancel_token().cancelled() => Ok(SessionEnd::Finished),
            end = self.keep_log(spool, &mut resumed) => end,
            () = is_deleted => Ok(SessionEnd::SpoolDeleted),
            ended = &mut watching => return Err(Error::internal(format!("the watch has ended: {ended:?}"))),
            ended = &mut sending => ended.map(|_| SessionEnd::Replaced).map_err(Error::internal),
        };

        stop_watching.cancel();
        watching.await.map_err(Error::internal)?;
        stop_sending.cancel();
        if !sending.is_finished() {
            sending.await.map_err(Error::internal)?;
        }

        let last_sent = match &end {
            Ok(SessionEnd::Finished) => self.send_last(spool, resumed.as_ref()).await,
            Ok(SessionEnd::Replaced) => {
                self.keeper.claimer.was_replaced = resumed.is_none();
                Ok(())
            }
            Ok(SessionEnd::SpoolDeleted) | Err(_) => {
                if let Some(writer) = shared.writer() {
                    let _ = tokio::time::timeout(LAST_SEND_TIME, writer.release()).await;
                }
                Ok(())
            }
        };

        let mut state = shared.lock_state();
        if let Some(writer) = state.writer.take() {
            self.history = Some(writer.history_id);
        }
        state.forget_chain();
        state.lacks_base = false;
        state.is_saving_base = false;
        last_sent?;
        end
    }

    /// Sends the rest, and marks the writer as stopped, so that a standby takes over at once.
    async fn send_last(&mut self, spool: &SegmentSpool, resumed: Option<&ChainPosition>) -> Result<()> {
        let sealed = block_in_place(|| spool.recover());
        let send = async {
            if let Some(position) = resumed {
                self.resume(spool, position).await?;
            }
            let Some(writer) = self.shared.writer() else { return Ok(()) };
            writer.send_spool(spool, &self.shared.settings().recipients, SendMode::Stop).await
        };
        let source = match tokio::time::timeout(LAST_SEND_TIME, send).await {
            Ok(Ok(())) => return sealed.map(drop),
            // The other writer reads the same events from the cluster.
            Ok(Err(error)) if error.code() == codes::WRITER_REPLACED => return Ok(()),
            Ok(Err(error)) => Some(error),
            Err(_elapsed) => None,
        };

        if spool.measure_unsent().is_ok_and(|size| size.0 == 0) {
            let cause = source.map(|error| format!(": {}", error.to_single_line())).unwrap_or_default();
            self.shared.warn(format!("all events were sent, but the last manifest entry was not written{cause}"));
            return sealed.map(drop);
        }
        Err(FollowError::Unsent { path: spool.path().to_owned(), source }.into())
    }

    async fn build_outcome(&self) -> Result<FollowOutcome> {
        // All events were sent, so a location that fails now is no error.
        let logs = tokio::time::timeout(LAST_SEND_TIME, self.repository.list_logs()).await.ok().and_then(Result::ok);
        let own = logs.iter().flat_map(|logs| &logs.logs).find(|log| Some(log.manifest.history_id) == self.history);
        let is_restorable = match &logs {
            Some(_) => own.is_some_and(|log| !log.list_last_routes().is_empty()),
            None => !self.keeper.is_unproven,
        };

        let mut state = self.shared.lock_state();
        if !is_restorable {
            let cause =
                state.last_failure.as_ref().map(|cause| format!("; the last failure was: {cause}")).unwrap_or_default();
            return Err(FollowError::NothingSaved { location: self.repository.location.clone(), cause }.into());
        }
        if let Some(source) = state.lasting_failure.take() {
            return Err(FollowError::NotRecording { source }.into());
        }

        let window = own.map(|log| log.summarize(self.repository.now()));
        Ok(FollowOutcome { window, revisions: state.revisions, bases: state.bases, gaps: state.gaps })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum FollowError {
    #[error("another `backup follow` on this host already writes this cluster's change log in {location}")]
    #[info(code = "backup_in_progress", argument = "folder", retryable)]
    #[help("one process per host is enough; on another host, `backup follow` waits as a standby")]
    InProgress { location: BackupLocation },
    #[error("the continuous backup stopped while it was unable to record events")]
    #[info(code = source.code())]
    #[help("{help}earlier events can still be restored", help = source.help_before("; "))]
    NotRecording { source: Error },
    #[error("the last events were not sent, and are kept in {}", path.display())]
    #[info(code = "changes_unsent", retryable)]
    #[help("run `backup follow` on this host again; it sends them even if the cluster is down")]
    Unsent { path: PathBuf, source: Option<Error> },
    #[error(
        "the continuous backup ended without a base snapshot in {location}, so nothing can be restored from it{cause}"
    )]
    #[info(code = "not_restorable")]
    #[help("resolve the failure, and let `backup follow` run until it reports a base snapshot")]
    NothingSaved { location: BackupLocation, cause: String },
}
