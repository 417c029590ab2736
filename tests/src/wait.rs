//! Waits for a condition.

use std::time::{Duration, Instant};

/// The usual timeout. It is long, because two cores may run many clusters at once.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The shortest and the longest pause between two checks. The pauses grow with the time that has passed, and with the
/// time that a check takes. So neither a long wait nor one that starts programs takes the CPUs from other tests.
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
