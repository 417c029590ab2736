//! Ctrl-C during an evaluation. The first signal cancels a token that all waiting functions watch. The engine checks it
//! between operations. [`crate::terminal::signals`] describes further signals.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use etcdsh_core::context::{CancelToken, ClosureStop, StopFn};
use parking_lot::Mutex;

/// Interrupt state of the running evaluation.
#[derive(Debug, Default)]
pub struct InterruptState {
    /// Tokens cancelled by the first and by the second signal.
    tokens: Mutex<[CancelToken; 2]>,
    running: AtomicBool,
    cancelled: AtomicBool,
    presses: AtomicUsize,
    is_from_terminal: AtomicBool,
    /// True while deferred closures run. They ignore the first interrupt.
    is_cleaning: AtomicBool,
    /// The tokens of the closures that an operation can stop, the innermost last.
    scopes: Mutex<Vec<[CancelToken; 2]>>,
    is_scope_stopped: AtomicBool,
}

impl InterruptState {
    /// Starts an evaluation that is not interrupted. Dropping the guard ends it.
    pub fn begin_evaluation(&self) -> EvaluationGuard<'_> {
        *self.tokens.lock() = Default::default();
        self.cancelled.store(false, Ordering::Relaxed);
        self.presses.store(0, Ordering::Relaxed);
        self.is_from_terminal.store(false, Ordering::Relaxed);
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

    /// Reports whether this evaluation has had an interrupt, also one that its cleanup ignores.
    pub fn has_interrupt(&self) -> bool {
        self.presses.load(Ordering::Relaxed) > 0
    }

    /// Notes that the next interrupt is a Ctrl-C on the terminal, which reaches the whole process group.
    pub fn mark_from_terminal(&self) {
        self.is_from_terminal.store(true, Ordering::Relaxed);
    }

    pub fn is_from_terminal(&self) -> bool {
        self.is_from_terminal.load(Ordering::Relaxed)
    }

    /// Records an interrupt, and returns the number of those that this evaluation heeds.
    pub fn record_interrupt(&self) -> usize {
        let tokens = self.tokens.lock();
        self.presses.fetch_add(1, Ordering::Relaxed);
        self.apply_presses(&*tokens)
    }

    fn apply_presses(&self, tokens: &[CancelToken]) -> usize {
        let presses = self.presses.load(Ordering::Relaxed).saturating_sub(self.is_cleaning().into());
        self.cancelled.store(presses > 0, Ordering::Relaxed);
        for token in tokens.iter().take(presses) {
            token.cancel();
        }
        presses
    }

    /// Starts the cleanup of an evaluation. Dropping the guard ends it.
    pub fn begin_cleanup(&self) -> CleanupGuard<'_> {
        self.set_cleaning(true);
        CleanupGuard(self)
    }

    fn set_cleaning(&self, is_cleaning: bool) {
        let mut tokens = self.tokens.lock();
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

    /// Starts a call whose operation can interrupt its closure. The rest of the evaluation goes on after the guard is
    /// dropped.
    pub fn begin_scope(self: &Arc<Self>) -> (ScopeGuard<'_>, StopFn) {
        let tokens = self.innermost_tokens().map(|token| token.child_token());
        let [stop, kill] = tokens.clone();
        self.change_scopes(|scopes| scopes.push(tokens));

        let state = Arc::clone(self);
        let stop_closure =
            move |how| state.change_scopes(|_| if how == ClosureStop::Kill { kill.cancel() } else { stop.cancel() });
        (ScopeGuard(self), Arc::new(stop_closure))
    }

    fn change_scopes(&self, change: impl FnOnce(&mut Vec<[CancelToken; 2]>)) {
        let mut scopes = self.scopes.lock();
        change(&mut scopes);
        self.is_scope_stopped.store(scopes.last().is_some_and(|[stop, _]| stop.is_cancelled()), Ordering::Relaxed);
    }

    fn innermost_tokens(&self) -> [CancelToken; 2] {
        let innermost = self.scopes.lock().last().cloned();
        innermost.unwrap_or_else(|| self.tokens.lock().clone())
    }

    /// Reports whether the evaluation, or its running closure, was interrupted.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed) || self.is_scope_stopped.load(Ordering::Relaxed)
    }

    /// Returns the token that the first interrupt cancels.
    pub fn stop_token(&self) -> CancelToken {
        let [stop, _] = self.innermost_tokens();
        stop
    }

    /// Returns the token that the second interrupt cancels. It ends an orderly shutdown.
    pub fn kill_token(&self) -> CancelToken {
        let [_, abandoned] = self.innermost_tokens();
        abandoned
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

/// Guard of a call whose closure can be stopped.
pub struct ScopeGuard<'a>(&'a InterruptState);

impl Drop for ScopeGuard<'_> {
    fn drop(&mut self) {
        self.0.change_scopes(|scopes| drop(scopes.pop()));
    }
}
