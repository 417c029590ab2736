//! Waits for a condition.

use std::cell::Cell;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The usual timeout. It is long, because two cores may run many clusters at once.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest and the longest pause between two checks. The pauses grow with the time that has passed, and with the time
/// that a check takes. So neither a long wait nor one that starts programs takes the CPUs from other tests.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// Repeats a check until it succeeds, and returns its result. `condition` completes the sentence "waited until …".
///
/// # Panics
/// The usual timeout has passed. The message has the last error of the check.
pub fn wait_until<T>(condition: &str, check: impl FnMut() -> Result<T, String>) -> T {
    wait_until_within(TIMEOUT, condition, check)
}

/// Like [`wait_until`], with another timeout.
///
/// # Panics
/// The timeout has passed. The message has the last error of the check.
pub fn wait_until_within<T>(timeout: Duration, condition: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        let checked = Instant::now();
        match check() {
            Ok(result) => return result,
            Err(last) => assert!(start.elapsed() < timeout, "waited {timeout:?} until {condition}; last error: {last}"),
        }
        let [shortest, longest] = PAUSES;
        std::thread::sleep((start.elapsed() / 10).max(checked.elapsed() * 4).clamp(shortest, longest));
    }
}

/// Delays the first cluster of a test while the CPUs are overloaded. Most tests wait, so several run on each core; if busy ones meet,
/// members miss their heartbeats and requests time out.
pub(crate) fn wait_for_cpus() {
    const LONGEST_DELAY: Duration = Duration::from_secs(20);
    const RUNNABLE_PER_CORE: usize = 3;
    const SAMPLES: usize = 10;
    static QUEUE: Mutex<()> = Mutex::new(());
    thread_local!(static HAS_WAITED: Cell<bool> = const { Cell::new(false) });
    if HAS_WAITED.replace(true) {
        return;
    }
    let (start, _turn) = (Instant::now(), QUEUE.lock());
    let count_runnable = |_| {
        std::thread::sleep(PAUSES[0]);
        let load = std::fs::read_to_string("/proc/loadavg").ok()?;
        load.split([' ', '/']).nth(3)?.parse::<usize>().ok()
    };
    let limit = std::thread::available_parallelism().map_or(1, usize::from) * RUNNABLE_PER_CORE * SAMPLES;
    while start.elapsed() < LONGEST_DELAY && (0..SAMPLES).filter_map(count_runnable).sum::<usize>() > limit {}
}
