//! Signal handling. During an evaluation, the first signal cancels it: reads are dropped, changes stop at the next safe
//! point, and programs get SIGTERM. The second signal kills programs and prints a notice. The third exits at once.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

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
        match self.terminate.load(Ordering::Relaxed) {
            0 => None,
            signal => Some(128 + signal),
        }
    }
}

/// The `si_code` of a signal from the terminal, on Linux.
const SI_KERNEL: i32 = 0x80;
/// The time in which a parent, such as `timeout` or a shell, passes on a signal that this process has got too.
const FORWARDING_TIME: Duration = Duration::from_secs(1);
/// `timeout` signals its child, and at once its whole process group.
const DUPLICATE_TIME: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
struct SignalArrival {
    signal: i32,
    is_from_kernel: bool,
    at: Instant,
}

impl SignalArrival {
    /// Returns whether the signal is a new request to stop, and not a consequence of the previous one.
    fn counts_after(self, previous: &mut Option<SignalArrival>) -> bool {
        let Some(last) = previous.replace(self) else { return true };
        let elapsed = self.at.duration_since(last.at);
        if elapsed >= FORWARDING_TIME {
            return self.signal == SIGINT || self.signal == last.signal;
        }

        let is_repeated = [self.signal, last.signal] == [SIGINT; 2]
            && self.is_from_kernel == last.is_from_kernel
            && (self.is_from_kernel || elapsed >= DUPLICATE_TIME);
        if !is_repeated {
            *previous = Some(last);
        }
        is_repeated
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
    let mut signals = SignalsInfo::<WithRawSiginfo>::new([SIGINT, SIGTERM])?;
    if !ignores_hangup() {
        signals.add_signal(SIGHUP)?;
    }

    let received = Arc::new(ReceivedSignals { last: AtomicI32::new(SIGINT), ..ReceivedSignals::default() });
    let shared = Arc::clone(&received);
    let handle = move || {
        let mut previous = None;
        for info in signals.forever() {
            let signal = info.si_signo;
            let arrival = SignalArrival { signal, is_from_kernel: info.si_code == SI_KERNEL, at: Instant::now() };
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
            // A signal from before this evaluation does not count.
            if !interrupt.has_interrupt() {
                previous = None;
            }
            if !arrival.counts_after(&mut previous) {
                continue;
            }

            if signal == SIGINT && arrival.is_from_kernel {
                interrupt.mark_from_terminal();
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

pub fn print_notice(text: &str) {
    // Write errors are ignored, because they could not be reported.
    let _ = writeln!(io::stderr().lock(), "\n{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_signals_do_not_count() {
        let count = |signals: &[(i32, bool, u64)]| {
            let start = Instant::now();
            let mut previous = None;
            let counts = |&&(signal, is_from_kernel, millis): &&(i32, bool, u64)| {
                SignalArrival { signal, is_from_kernel, at: start + Duration::from_millis(millis) }
                    .counts_after(&mut previous)
            };
            signals.iter().filter(counts).count()
        };
        assert_eq!(count(&[(SIGINT, true, 0), (SIGINT, false, 1), (SIGINT, false, 2), (SIGTERM, false, 5000)]), 1);
        assert_eq!(count(&[(SIGINT, false, 0), (SIGINT, false, 5), (SIGINT, false, 200)]), 2);
        assert_eq!(count(&[(SIGHUP, false, 0), (SIGHUP, true, 1)]), 1);
        assert_eq!(count(&[(SIGINT, true, 0), (SIGINT, false, 1), (SIGINT, true, 100)]), 2);
        assert_eq!(count(&[(SIGTERM, false, 0), (SIGTERM, false, 1), (SIGTERM, false, 2000)]), 2);
    }
}
