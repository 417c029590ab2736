//! Tests that this host cannot run.

use std::io::Write;
use std::process::Command;

use crate::cluster::run_command;

/// Reports that the calling test, or a part of it, is skipped. `cargo xtask test` repeats the line at its end.
///
/// # Panics
/// `CI` is `true`. No reason is expected there.
pub fn report_skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none_or(|ci| ci != "true"), "a test cannot be skipped in CI: {reason}");
    let line = format!("\nSKIPPED {}: {}\n", std::thread::current().name().unwrap_or("a test"), reason.trim());
    // The test harness hides what `println!` prints in a test that passes.
    std::io::stdout().write_all(line.as_bytes()).expect("the standard output");
}

/// Returns true if a command succeeds on this host, and otherwise reports a skip.
pub fn probe_or_skip(probe: &str) -> bool {
    let result = run_command(Command::new("sh").args(["-c", probe]), "");
    result.map_err(|_| report_skip(&format!("`{probe}` does not work here"))).is_ok()
}

/// Returns true if a test can mount a small file system, and otherwise reports a skip.
pub fn can_mount_or_skip() -> bool {
    probe_or_skip("unshare -rm mount -t tmpfs none /mnt")
}
