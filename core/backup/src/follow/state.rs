//! What the tasks of `backup follow` share.

use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::MemberId;
use etcdsh_client::rpc::Cluster;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::UnboundedSender;

use super::settings::FollowSettings;
use crate::log::manifest::ChainPoint;
use crate::log::sealed::ChainId;
use crate::log::writer::LogWriter;
use crate::prelude::*;

/// Connections whose events were not compared with the cluster's hash yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingCheck {
    /// The end of the chain before the first of them.
    pub(super) since: ChainPoint,
    /// The revision that the cluster had at the last one.
    pub(super) needed: Revision,
    /// True if nothing else shows that the cluster continues the chain.
    pub(super) is_required: bool,
}

impl PendingCheck {
    pub(super) fn extend_to(self, next: PendingCheck) -> Self {
        // Without a key, earlier connections stay unchecked for good. They are not in doubt.
        let since = if next.is_required && !self.is_required { next.since } else { self.since };
        PendingCheck { since, needed: next.needed, is_required: self.is_required || next.is_required }
    }
}

#[derive(Default)]
pub(super) struct FollowState {
    /// The chain that is being recorded.
    pub(super) chain: Option<ChainId>,
    /// The disk has all events of the cluster up to this time.
    pub(super) confirmed: Option<UtcTimestamp>,
    pub(super) watched: Option<MemberId>,
    pub(super) unchecked: Option<PendingCheck>,
    /// A chain whose hash differs from the cluster's.
    pub(super) rejected: Option<ChainId>,
    pub(super) writer: Option<Arc<LogWriter>>,
    /// The chain is known to be in no manifest.
    pub(super) lacks_base: bool,
    pub(super) is_saving_base: bool,
    pub(super) unsent: ByteSize,
    pub(super) revisions: i64,
    pub(super) bases: i64,
    pub(super) gaps: i64,
    /// The last failure that was tried again.
    pub(super) last_failure: Option<String>,
    /// The error with which the watch last ended, if waiting does not resolve it.
    pub(super) lasting_failure: Option<Error>,
}

impl FollowState {
    pub(super) fn forget_chain(&mut self) {
        self.chain = None;
        self.confirmed = None;
        self.unchecked = None;
    }

    /// Returns true if the watch keeps up with the cluster.
    pub(super) fn is_recording(&self) -> bool {
        self.watched.is_some() && self.confirmed.is_some_and(|time| (UtcTimestamp::now().0 - time.0).abs() < 5 * SECOND)
    }
}

pub(super) struct FollowShared {
    pub(super) cluster: Arc<Cluster>,
    pub(super) max_lag: i64,
    pub(super) events: UnboundedSender<OperationEvent>,
    pub(super) settings: Mutex<Arc<FollowSettings>>,
    pub(super) state: Mutex<FollowState>,
}

impl FollowShared {
    pub(super) fn lock_state(&self) -> MutexGuard<'_, FollowState> {
        self.state.lock()
    }

    pub(super) fn settings(&self) -> Arc<FollowSettings> {
        Arc::clone(&self.settings.lock())
    }

    pub(super) fn set_settings(&self, settings: FollowSettings) {
        *self.settings.lock() = Arc::new(settings);
    }

    pub(super) fn writer(&self) -> Option<Arc<LogWriter>> {
        self.lock_state().writer.clone()
    }

    pub(super) fn warn(&self, message: String) {
        let _ = self.events.send(OperationEvent::Warning { message });
    }

    pub(super) fn inform(&self, message: String) {
        let _ = self.events.send(OperationEvent::Summary { message });
    }
}

/// Reports a failure that is tried again: at once, and then once a minute.
#[derive(Default)]
pub(super) struct RepeatedFailure(Option<(Instant, &'static str)>);

impl RepeatedFailure {
    pub(super) fn report(&mut self, shared: &FollowShared, effect: &str, error: &Error) {
        if self.0.is_none_or(|(time, code)| code != error.code() || time.elapsed() > Duration::from_secs(60)) {
            self.0 = Some((Instant::now(), error.code()));
            shared.lock_state().last_failure = Some(error.to_single_line());
            shared.warn(format!("{effect}: {}", error.to_single_line()));
        }
    }

    /// Returns true if there was a failure.
    pub(super) fn clear(&mut self) -> bool {
        self.0.take().is_some()
    }
}
