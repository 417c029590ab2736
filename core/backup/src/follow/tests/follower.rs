//! A simulated `backup follow`. It calls the real parts in the order of `follow.rs` and `follow/housekeeping.rs`, and
//! rests where those sleep.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use etcdsh_storage::format::changes::PastLimit;

use super::cluster::SharedSite;
use super::host::ModelHost;
use super::watch::ModelWatch;
use crate::follow::expiry::{clean_location, clean_log};
use crate::follow::ownership::{ClaimOutcome, LogClaimer};
use crate::follow::settings::FollowSettings;
use crate::identity::LiveHistory;
use crate::log::ChangeLogError;
use crate::log::manifest::{BaseSnapshot, BaseState};
use crate::log::sealed::ChainId;
use crate::log::spool::{ChainPosition, SegmentSpool};
use crate::log::writer::{LogWriter, SendMode};
use crate::prelude::*;

const PASS_INTERVAL: i64 = 10 * SECOND;

/// What the main task of a process shares with the steps.
pub(super) struct ModelFollower {
    pub(super) name: String,
    pub(super) host: ModelHost,
    pub(super) site: SharedSite,
    pub(super) spool: Arc<SegmentSpool>,
    pub(super) settings: RefCell<FollowSettings>,
    pub(super) watch: RefCell<Option<ModelWatch>>,
    pub(super) lag: Cell<i64>,
    pub(super) is_stopping: Cell<bool>,
}

impl ModelFollower {
    pub(super) fn record_events(&self) {
        if let Some(watch) = &mut *self.watch.borrow_mut() {
            watch.record_events(&self.settings.borrow().keys, self.lag.get(), self.host.journal.now());
        }
    }

    fn settings(&self) -> FollowSettings {
        self.settings.borrow().clone()
    }

    /// Returns the chain that is being recorded, if the watch has caught up with a time.
    fn find_confirmed_chain(&self, time: UtcTimestamp) -> Option<ChainId> {
        self.watch.borrow().as_ref().filter(|watch| watch.confirmed >= Some(time))?.chain
    }

    fn find_recorded_chain(&self) -> Option<ChainId> {
        self.find_confirmed_chain(UtcTimestamp(self.host.journal.now().0 - 5 * SECOND))
    }

    fn report(&self, line: impl std::fmt::Display) {
        self.host.journal.add_line(format!("  {}: {line}", self.name));
    }

    /// Returns the errors that end a session, and lets the others be tried again.
    fn filter_failure<T>(&self, result: Result<T>) -> Result<Option<T>> {
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        self.report(error.to_single_line());
        match error.code() {
            codes::WRITER_REPLACED | codes::ENCRYPTION_REQUIRED => Err(error),
            codes::STORE_DENIED | codes::CHAIN_CHANGED | codes::BACKUP_IN_PROGRESS => Ok(None),
            _ => panic!("{} has failed: {}", self.name, error.to_single_line()),
        }
    }
}

/// The main task of a process.
pub(super) struct FollowerTask {
    process: Rc<ModelFollower>,
    claimer: LogClaimer,
    writer: Option<Arc<LogWriter>>,
    last_pass: Option<(ChainId, UtcTimestamp)>,
}

impl FollowerTask {
    pub(super) async fn run(process: Rc<ModelFollower>) {
        let mut resumed = process.spool.recover().unwrap();
        if resumed.as_ref().is_some_and(|it| !it.recipients.is_empty()) && process.settings().must_check_plaintext() {
            return;
        }
        let claimer = LogClaimer::new(&process.host.repository);
        let mut task = FollowerTask { process, claimer, writer: None, last_pass: None };
        while task.run_session(resumed.take()).await.is_err_and(|error| error.code() == codes::WRITER_REPLACED) {}
    }

    async fn run_session(&mut self, mut resumed: Option<ChainPosition>) -> Result<()> {
        let process = Rc::clone(&self.process);
        (self.writer, self.last_pass) = (None, None);
        while resumed.is_none() && process.filter_failure(self.take_over().await)? != Some(true) {
            process.host.gate.rest().await;
            if process.is_stopping.get() {
                return Ok(());
            }
        }
        process.watch.replace(Some(ModelWatch::new(&process.site, &process.spool)));
        process.record_events();
        let end = self.keep_log(&mut resumed).await;
        process.watch.take().unwrap().disconnect(process.host.journal.now());
        match (&end, &self.writer) {
            (Err(error), _) if error.code() == codes::WRITER_REPLACED => self.claimer.was_replaced = resumed.is_none(),
            (Err(_), Some(writer)) => drop(writer.release().await),
            (Ok(()), Some(writer)) => {
                process.spool.recover().unwrap();
                drop(writer.send_spool(&process.spool, &process.settings().recipients, SendMode::Stop).await);
            }
            (_, None) => {}
        }
        end
    }

    fn start_writing(&mut self, writer: LogWriter) -> Arc<LogWriter> {
        self.process.report(format!("writes history {}", writer.history_id));
        Arc::clone(self.writer.insert(Arc::new(writer)))
    }

    /// Returns true if this process may record.
    async fn take_over(&mut self) -> Result<bool> {
        let process = Rc::clone(&self.process);
        let settings = self.process.settings();
        self.claimer.deliver(&process.spool, &settings).await?;
        match self.claimer.take_over(&process.spool, &process.site.connect(), &settings).await? {
            ClaimOutcome::Claimed(writer) => drop(self.start_writing(*writer)),
            ClaimOutcome::NoLog => process.report("finds no log"),
            ClaimOutcome::Busy(history) => {
                while !process.is_stopping.get() && self.claimer.is_still_busy(history, &process.spool.id).await? {
                    process.host.gate.rest().await;
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn keep_log(&mut self, resumed: &mut Option<ChainPosition>) -> Result<()> {
        let process = Rc::clone(&self.process);
        while !process.is_stopping.get() {
            if let Some(position) = resumed.as_ref() {
                let claimed = self.claimer.resume(&process.spool, position, &process.settings()).await;
                if let Some(writer) = process.filter_failure(claimed)? {
                    self.start_writing(writer.ok_or_else(report_replaced)?);
                    *resumed = None;
                }
            } else {
                self.send_segments().await?;
                let now = process.host.journal.now();
                let is_due =
                    |id: &ChainId| self.last_pass.is_none_or(|it| it.0 != *id || now.0 - it.1.0 > PASS_INTERVAL);
                if let Some(id) = process.find_recorded_chain().filter(is_due) {
                    self.last_pass = process.filter_failure(self.run_pass(id).await)?.map(|()| (id, now));
                }
            }
            process.host.gate.rest().await;
        }
        Ok(())
    }

    async fn send_segments(&self) -> Result<()> {
        let (process, Some(writer)) = (&self.process, &self.writer) else { return Ok(()) };
        let mode = if process.find_recorded_chain().is_some() { SendMode::Heartbeat } else { SendMode::Segments };
        process.filter_failure(writer.send_spool(&process.spool, &process.settings().recipients, mode).await).map(drop)
    }

    async fn run_pass(&mut self, id: ChainId) -> Result<()> {
        let Some(writer) = self.writer.clone() else { return self.save_base(id).await };
        let log = writer.read_log().await?;
        let Some(chain) = log.manifest.find_chain(id.chain) else { return self.save_base(id).await };
        let process = Rc::clone(&self.process);
        let settings = self.process.settings();
        writer.commit(|manifest| settings.record_in(manifest)).await?;
        let is_current = log.find_chain_route(chain, PastLimit::End).is_some_and(|route| {
            route.revision >= chain.revision
                && route.base.state.recipients == settings.hash_recipients()
                && process.host.journal.now().0 - route.base.time.0 < settings.base_every.0
        });
        let based = if is_current { Ok(()) } else { self.save_base(id).await };
        let ctx = process.host.build_context();
        let cleaned = clean_log(&ctx, &writer, &process.spool, log, &settings).await;
        if !is_current || matches!(cleaned, Ok(true)) {
            clean_location(&ctx, &writer, &process.spool, &mut self.claimer, &settings).await?;
        }
        based.and(cleaned.map(drop))
    }

    async fn save_base(&mut self, id: ChainId) -> Result<()> {
        let process = Rc::clone(&self.process);
        let settings = self.process.settings();
        let (_, backup, _) = process.host.save_snapshot(&process.site, &settings, Some(id)).await?;
        let saved = UtcTimestamp(process.host.journal.now().0 + MILLISECOND);
        while process.find_confirmed_chain(saved) != Some(id) {
            if process.is_stopping.get() || process.watch.borrow().as_ref().unwrap().chain != Some(id) {
                return Ok(());
            }
            process.host.gate.rest().await;
            self.send_segments().await?;
        }
        let writer = match self.writer.clone() {
            Some(writer) if writer.history_id == backup.history_id() => writer,
            old => {
                if let Some(old) = old {
                    let sent = old.send_spool(&process.spool, &settings.recipients, SendMode::Stop).await;
                    sent.or_else(|error| if error.code() == codes::WRITER_REPLACED { Ok(()) } else { Err(error) })?;
                }
                self.writer = None;
                let claimed = self.claimer.claim_history(&backup, &process.spool, &settings).await?;
                self.start_writing(claimed.ok_or_else(report_replaced)?)
            }
        };
        let state = BaseState { recipients: settings.hash_recipients(), ..BaseState::default() };
        let base = BaseSnapshot::new(&backup, state);
        let live = process.site.connect();
        writer.register_base(&process.spool, (id, &base), live.origin(), &settings.recipients).await
    }
}

fn report_replaced() -> Error {
    ChangeLogError::Replaced { path: "the location".into() }.into()
}
