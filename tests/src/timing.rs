//! The time limits of tests. They are long, so that no result depends on the load of the host.

use std::time::Duration;

/// The timeout of each request of etcdsh and etcdctl, unless the test is about its expiry.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether the calling test measures time. Such tests run alone, and with the defaults of etcdsh, etcd and Go.
pub fn is_timed_test() -> bool {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    name.contains("under_load") || name.contains("by_the_clock")
}

/// Returns the flags with which a leader survives a stall of some seconds. A single member cannot lose its leadership,
/// and would only start later.
pub(crate) fn list_election_flags(members: usize) -> Vec<String> {
    if members == 1 || is_timed_test() {
        return Vec::new();
    }
    vec!["--heartbeat-interval=300".to_owned(), "--election-timeout=3000".to_owned()]
}

pub(crate) fn list_etcdctl_timeouts() -> [String; 2] {
    ["command", "dial"].map(|kind| format!("--{kind}-timeout={}s", LONG_TIMEOUT.as_secs()))
}

/// Returns the line of `config.toml` that sets the long timeout.
pub(crate) fn format_timeout_setting() -> String {
    if is_timed_test() { String::new() } else { format!("timeout = \"{}s\"\n", LONG_TIMEOUT.as_secs()) }
}

/// Gives each profile in the text of a `config.toml` the long timeout.
pub fn add_long_timeout(config: &str) -> String {
    config.replace("\nendpoints = ", &format!("\n{}endpoints = ", format_timeout_setting()))
}
