//! Signal handling. During an evaluation, the first signal cancels it: reads are dropped, changes stop at the next safe
//! point, and programs get SIGTERM. The second signal kills programs and prints a notice. The third exits at once.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::terminal::interrupt::InterruptState;
use crate::terminal::typeahead::{discard_input, restore_terminal};

/// Exits the process. Only `main` may do so, and passes this function.
pub type ExitFn = fn(i32) -> !;

/// Signals received so far.
#[derive(Debug, Default)]
pub struct ReceivedSignals {
    last: AtomicI32,
    terminate: AtomicI32,
    count: AtomicUsize,
}

impl ReceivedSignals {
    /// Returns the exit code for the last signal.
    pub fn exit_code(&self) -> i32 {
        128 + self.last.load(Ordering::Relaxed)
    }

    /// Returns the number of signals so far, also of those between two evaluations.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the exit code if a signal asked the whole process to end, not only the evaluation.
    pub fn termination_exit_code(&self) -> Option<i32> {
        Some(self.terminate.load(Ordering::Relaxed)).filter(|signal| *signal != 0).map(|signal| 128 + signal)
    }
}

/// Handles signals on a separate thread. At the prompt, Ctrl-C between evaluations is ignored.
///
/// # Errors
/// The handler could not be installed.
pub fn handle_signals(
    interrupt: Arc<InterruptState>,
    at_prompt: bool,
    exit_process: ExitFn,
) -> io::Result<Arc<ReceivedSignals>> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    if !ignores_hangup() {
        signals.add_signal(SIGHUP)?;
    }
    let received = Arc::new(ReceivedSignals { last: AtomicI32::new(SIGINT), ..ReceivedSignals::default() });
    let shared = Arc::clone(&received);
    let handle = move || {
        for signal in signals.forever() {
            shared.count.fetch_add(1, Ordering::Relaxed);
            shared.last.store(signal, Ordering::Relaxed);
            if signal != SIGINT {
                shared.terminate.store(signal, Ordering::Relaxed);
            }
            if !interrupt.is_running() {
                if at_prompt && signal == SIGINT {
                    continue;
                }
                restore_terminal();
                exit_process(128 + signal);
            }
            if at_prompt && signal == SIGINT {
                discard_input();
            }
            match interrupt.record_interrupt() {
                0 => print_notice("the cleanup is running; interrupt again to skip it"),
                1 => {}
                2 => print_notice(
                    "still stopping; interrupt again to exit at once, which leaves the outcome of the operation unknown",
                ),
                _ => {
                    restore_terminal();
                    exit_process(128 + signal);
                }
            }
        }
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(handle)?;
    Ok(received)
}

/// Reports whether the process ignores SIGHUP, as under nohup(1). A signal handler would undo that. Without `/proc`,
/// SIGHUP is handled.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}

fn print_notice(text: &str) {
    // Write errors are ignored, because they could not be reported.
    let _ = writeln!(io::stderr().lock(), "\n{text}");
}
