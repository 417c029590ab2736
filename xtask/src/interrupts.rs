//! Handles Ctrl-C while a cluster runs. The child process receives the signal too and exits; then xtask stops the
//! cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::error::{Error, Result};

/// The last signal that asked xtask to exit.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedSignal(Arc<AtomicUsize>);

impl ReceivedSignal {
    /// From now on, records SIGHUP, SIGINT and SIGTERM instead of exiting.
    pub(crate) fn record_signals() -> Result<Self> {
        let last = Arc::new(AtomicUsize::new(0));
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            let number = usize::try_from(signal).unwrap_or_default();
            signal_hook::flag::register_usize(signal, Arc::clone(&last), number)
                .map_err(|error| Error::new(format!("cannot handle signals: {error}")))?;
        }
        Ok(Self(last))
    }

    /// Fails if a signal was received.
    pub(crate) fn check_not_interrupted(&self) -> Result<()> {
        match u8::try_from(self.0.load(Ordering::Relaxed)) {
            Ok(0) => Ok(()),
            signal => Err(Error { message: "interrupted".to_owned(), code: 128 + signal.unwrap_or_default() }),
        }
    }
}
