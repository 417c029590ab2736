//! Logging of the plugin. Its variables are read when Nushell starts the plugin; run `plugin stop etcd` to apply a
//! change.

use std::io::Write;

/// Starts logging if it is configured. Invalid settings must not keep the plugin from loading.
pub fn start_logging() {
    if let Err(problem) = etcdsh_core::frontend::logging::start_logging(read_env) {
        let _ = writeln!(std::io::stderr(), "nu_plugin_etcd: {problem}; logging is off");
    }
}

#[expect(clippy::disallowed_methods, reason = "logging and the terminal use the environment of the process")]
pub(crate) fn read_env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
