//! Ctrl-C during an evaluation. The first signal cancels a token that all waiting functions watch. The engine checks it
//! between operations. [`crate::terminal::signals`] describes further signals.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use etcdsh_core::context::CancelToken;

/// Interrupt state of the running evaluation.
#[derive(Debug, Default)]
pub struct InterruptState {
    /// Tokens cancelled by the first and by the second signal.
    tokens: Mutex<[CancelToken; 2]>,
    running: AtomicBool,
    cancelled: AtomicBool,
    presses: AtomicUsize,
    /// True while deferred closures run. They ignore the first interrupt.
    is_cleaning: AtomicBool,
}

impl InterruptState {
    /// Starts an evaluation that is not interrupted. Dropping the guard ends it.
    pub fn begin_evaluation(&self) -> EvaluationGuard<'_> {
        *self.lock_tokens() = Default::default();
        self.cancelled.store(false, Ordering::Relaxed);
        self.presses.store(0, Ordering::Relaxed);
        self.resume_evaluation()
    }

    /// Resumes an evaluation, to read its remaining rows.
    pub fn resume_evaluation(&self) -> EvaluationGuard<'_> {
        self.running.store(true, Ordering::Relaxed);
        EvaluationGuard(self)
    }

    /// Reports whether an evaluation is running.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }

    /// Records an interrupt, and returns the number of those that this evaluation heeds.
    pub fn record_interrupt(&self) -> usize {
        let tokens = self.lock_tokens();
        self.presses.fetch_add(1, Ordering::Relaxed);
        self.apply_presses(&*tokens)
    }

    fn apply_presses(&self, tokens: &[CancelToken]) -> usize {
        let presses = self.presses.load(Ordering::Relaxed).saturating_sub(self.is_cleaning().into());
        self.cancelled.store(presses > 0, Ordering::Relaxed);
        tokens.iter().take(presses).for_each(CancelToken::cancel);
        presses
    }

    /// Starts the cleanup of an evaluation. Dropping the guard ends it.
    pub fn begin_cleanup(&self) -> CleanupGuard<'_> {
        self.set_cleaning(true);
        CleanupGuard(self)
    }

    fn set_cleaning(&self, is_cleaning: bool) {
        let mut tokens = self.lock_tokens();
        // A stream that the script returns still watches the old ones.
        if self.is_cancelled() {
            *tokens = Default::default();
        }
        self.is_cleaning.store(is_cleaning, Ordering::Relaxed);
        self.apply_presses(&*tokens);
    }

    pub fn is_cleaning(&self) -> bool {
        self.is_cleaning.load(Ordering::Relaxed)
    }

    /// Reports whether the evaluation was interrupted.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Returns the token that the first interrupt cancels.
    pub fn stop_token(&self) -> CancelToken {
        let [stop, _] = &*self.lock_tokens();
        stop.clone()
    }

    /// Returns the token that the second interrupt cancels. It ends an orderly shutdown.
    pub fn kill_token(&self) -> CancelToken {
        let [_, abandoned] = &*self.lock_tokens();
        abandoned.clone()
    }

    fn lock_tokens(&self) -> MutexGuard<'_, [CancelToken; 2]> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guard of a running evaluation.
pub struct EvaluationGuard<'a>(&'a InterruptState);

impl Drop for EvaluationGuard<'_> {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Relaxed);
    }
}

/// Guard of a running cleanup.
pub struct CleanupGuard<'a>(&'a InterruptState);

impl Drop for CleanupGuard<'_> {
    fn drop(&mut self) {
        self.0.set_cleaning(false);
    }
}
