//! Skips the tests that this host cannot run. The fixture that lacks something calls [`skip`], so a test has nothing to
//! check.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::Command;

use crate::cluster::run_command;

/// The payload with which a skipped test unwinds.
struct Skipped;

/// Ends the calling test, or the enclosing [`unless_skipped`]. `cargo xtask` repeats the reason at the end of its run.
///
/// # Panics
/// `CI` is `true`, where every test has to run.
pub fn skip(reason: &str) -> ! {
    assert!(std::env::var_os("CI").is_none_or(|ci| ci != "true"), "a test cannot be skipped with CI=true: {reason}");

    let line = format!("\nSKIPPED {}: {}\n", std::thread::current().name().unwrap_or("a test"), reason.trim());
    // The test harness hides what `println!` prints in a test that passes.
    std::io::stdout().write_all(line.as_bytes()).expect("the standard output");
    resume_unwind(Box::new(Skipped))
}

/// Runs a test, or a part without which the rest is still worth running. Returns none if it was skipped.
pub fn unless_skipped<T>(part: impl FnOnce() -> T) -> Option<T> {
    match catch_unwind(AssertUnwindSafe(part)) {
        Ok(result) => Some(result),
        Err(payload) if payload.is::<Skipped>() => None,
        Err(panic) => resume_unwind(panic),
    }
}

/// Skips the test unless a shell command succeeds on this host.
pub fn require_success(probe: &str) {
    if run_command(Command::new("sh").args(["-c", probe]), "").is_err() {
        skip(&format!("`{probe}` does not work here"));
    }
}

/// Skips the test unless it can mount a small file system.
pub fn require_mounts() {
    require_success("unshare -rm mount -t tmpfs none /mnt");
}
