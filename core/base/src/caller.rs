//! The part of a call's context that every layer needs: the caller's directories, Ctrl-C, and the receiver of events.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::caller_dirs::CallerDirs;
use crate::error::{CallInterrupted, Result};
use crate::event::OperationEvent;
use crate::wait::WaitingCall;

/// The caller of an operation. The full context of a call dereferences to it.
#[derive(Clone)]
pub struct CallerContext<'a> {
    pub dirs: &'a CallerDirs,
    pub cancel: CancellationToken,
    pub events: &'a dyn Fn(&OperationEvent),
    pub hosts: Arc<HostUse>,
}

/// What the host drivers of one call share.
#[derive(Default)]
pub struct HostUse {
    /// True if they may create what they need to reach a disk. Checks and dry runs may not.
    pub may_create: AtomicBool,
    /// True once a disk was not read for that reason.
    pub has_skipped_disk: AtomicBool,
    /// The members whose disks they may reach although etcd runs there, because it does not serve or the plan stops it.
    pub open_disks: SharedNames,
    /// The members that the plan keeps, and stops while a quorum could remove them.
    pub removable: SharedNames,
    /// The codes in `--allow`.
    pub overrides: SharedNames,
    /// The warnings that were sent, and `change_under_way` once the call has named another running change.
    pub warnings: SharedNames,
    /// Their own state, of a type that only they know.
    pub state: OnceLock<Arc<dyn Any + Send + Sync>>,
    /// The same for their transfers of files.
    pub transfers: OnceLock<Box<dyn Any + Send + Sync>>,
    /// The same for the locks on the hosts.
    pub locks: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl HostUse {
    pub fn may_create(&self) -> bool {
        self.may_create.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
pub struct SharedNames(Mutex<BTreeSet<String>>);

impl SharedNames {
    pub fn contains(&self, name: &str) -> bool {
        self.0.lock().contains(name)
    }

    pub fn insert(&self, name: &str) {
        self.0.lock().insert(name.to_owned());
    }

    pub fn replace(&self, names: Vec<String>) {
        *self.0.lock() = names.into_iter().collect();
    }
}

impl<'a> CallerContext<'a> {
    pub fn new(dirs: &'a CallerDirs, events: &'a dyn Fn(&OperationEvent), cancel: &CancellationToken) -> Self {
        CallerContext { dirs, cancel: cancel.clone(), events, hosts: Arc::default() }
    }

    /// Returns a context that ignores Ctrl-C, for work that must not stop halfway.
    #[must_use]
    pub fn without_cancellation(&self) -> Self {
        CallerContext { cancel: CancellationToken::new(), ..self.clone() }
    }

    /// Returns the caller's directories.
    pub fn caller_dirs(&self) -> &CallerDirs {
        self.dirs
    }

    /// Returns the token that Ctrl-C cancels. A changing operation checks it between its steps.
    pub fn cancel_token(&self) -> &CancellationToken {
        &self.cancel
    }

    /// Checks that the user has not pressed Ctrl-C.
    ///
    /// # Errors
    /// The call was interrupted.
    pub fn check_cancelled(&self) -> Result<()> {
        if self.cancel.is_cancelled() { Err(CallInterrupted.into()) } else { Ok(()) }
    }

    /// Runs work that Ctrl-C may drop at any time, such as the checks before a change.
    ///
    /// # Errors
    /// The work failed, or the call was interrupted.
    pub async fn run_cancellable<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            () = self.cancel.cancelled() => Err(CallInterrupted.into()),
            done = work => done,
        }
    }

    /// Sends an event to the caller.
    pub fn send_event(&self, event: &OperationEvent) {
        (self.events)(event);
    }

    pub fn warn(&self, message: String) {
        self.send_event(&OperationEvent::Warning { message });
    }

    /// Sends a warning, unless the call has sent it before.
    pub fn warn_once(&self, message: String) {
        if !self.hosts.warnings.contains(&message) {
            self.hosts.warnings.insert(&message);
            self.warn(message);
        }
    }

    /// Sends the result for people.
    pub fn show(&self, screen: crate::screen::ResultScreen) {
        self.send_event(&OperationEvent::Screen(screen));
    }

    /// Sends a line that is neither a warning nor part of the result.
    pub fn inform(&self, message: String) {
        self.send_event(&OperationEvent::Summary { message });
    }

    /// Sends a line that is shown beside the screen of the result, and is no warning.
    pub fn notify(&self, message: String) {
        self.send_event(&OperationEvent::Notice { message });
    }
}

impl WaitingCall for CallerContext<'_> {
    fn cancel_token(&self) -> &CancellationToken {
        &self.cancel
    }

    fn send_event(&self, event: &OperationEvent) {
        (self.events)(event);
    }
}
