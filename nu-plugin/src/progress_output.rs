//! Progress output on the terminal. It goes to standard error, because Nushell uses standard output. Without a
//! terminal, only warnings and the log of changes are written.

use std::io::{IsTerminal, Write};

use etcdsh_core::event::OperationEvent;
use etcdsh_core::progress::ProgressDisplay;
use parking_lot::{Mutex, MutexGuard};

use crate::log::read_env;
use crate::syntax::translate_text;

/// Terminal width if the terminal does not report one.
const DEFAULT_WIDTH: usize = 80;

/// Progress of one call. The progress line is erased when this is dropped.
pub struct ProgressOutput(Option<Mutex<ProgressDisplay>>);

impl ProgressOutput {
    /// Creates the output, with a progress line if standard error is a terminal.
    pub fn new() -> Self {
        let erasable = read_env("TERM").is_none_or(|term| term != "dumb");
        ProgressOutput(std::io::stderr().is_terminal().then(|| Mutex::new(ProgressDisplay::new(erasable))))
    }

    pub fn show_event(&self, event: &OperationEvent) {
        let event = event.map_messages(translate_text);
        match self.lock_progress() {
            Some(mut progress) => {
                write_stderr(&progress.render_event(&event, read_terminal_width().unwrap_or(DEFAULT_WIDTH)))
            }
            None if matches!(event, OperationEvent::Warning { .. } | OperationEvent::Notice { .. }) => {
                write_stderr(&format!("{}\n", event.to_line()))
            }
            None => {}
        }
    }

    /// Shows an event of a change. Its steps and summaries are also written without a terminal.
    pub fn log_event(&self, event: &OperationEvent) {
        if self.0.is_none() && matches!(event, OperationEvent::Step { of: 2.., .. } | OperationEvent::Summary { .. }) {
            write_stderr(&format!("{}\n", event.map_messages(translate_text).to_line()));
        } else {
            self.show_event(event);
        }
    }

    /// Erases the progress line before something else prints.
    pub fn clear_line(&self) {
        if let Some(mut progress) = self.lock_progress() {
            write_stderr(progress.erase_line());
        }
    }

    fn lock_progress(&self) -> Option<MutexGuard<'_, ProgressDisplay>> {
        self.0.as_ref().map(|progress| progress.lock())
    }
}

impl Default for ProgressOutput {
    fn default() -> Self {
        ProgressOutput::new()
    }
}

impl Drop for ProgressOutput {
    fn drop(&mut self) {
        self.clear_line();
    }
}

pub(crate) fn write_stderr(text: &str) {
    // Progress output is optional, so write errors are ignored.
    let _ = std::io::stderr().write_all(text.as_bytes());
}

pub(crate) fn read_terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(std::io::stderr());
    size.map(|size| usize::from(size.ws_col)).ok().filter(|width| *width > 0)
}
