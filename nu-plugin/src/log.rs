//! Logging, off by default. `ETCDSH_LOG=debug` logs to standard error, or to the file in `ETCDSH_LOG_FILE`. Both
//! variables are read when Nushell starts the plugin. Run `plugin stop etcd` to apply a change.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Mutex;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;

/// Starts logging if one of the variables is set.
pub fn start_logging() {
    let file = read_env("ETCDSH_LOG_FILE");
    let Some(level) = read_env("ETCDSH_LOG").or_else(|| file.is_some().then(|| "debug".to_owned())) else { return };
    let Ok(level) = level.parse::<LevelFilter>() else {
        print_problem("ETCDSH_LOG should be error, warn, info, debug or trace; logging is off");
        return;
    };
    let writer = match file.filter(|path| path != "-") {
        None => BoxMakeWriter::new(std::io::stderr),
        Some(path) => match OpenOptions::new().create(true).append(true).mode(0o600).open(&path) {
            Ok(file) => BoxMakeWriter::new(Mutex::new(file)),
            Err(error) => {
                print_problem(&format!("cannot write to {path}: {error}; logging is off"));
                return;
            }
        },
    };
    let layer = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(writer);
    tracing_subscriber::registry().with(layer.with_filter(own_targets(level))).init();
}

/// Limits logging to the crates of etcdsh. Libraries log headers at fine levels, and one header contains the auth
/// token.
fn own_targets(level: LevelFilter) -> Targets {
    Targets::new().with_target("etcdsh_", level).with_target("nu_plugin_etcd", level)
}

fn print_problem(problem: &str) {
    let _ = writeln!(std::io::stderr(), "nu_plugin_etcd: {problem}");
}

#[expect(clippy::disallowed_methods, reason = "logging and the terminal use the environment of the process")]
pub(crate) fn read_env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn libraries_are_not_logged() {
        let filter = own_targets(LevelFilter::TRACE);
        assert!(filter.would_enable("etcdsh_client::rpc", &Level::TRACE));
        for library in ["h2::codec", "hyper", "tonic", "etcd_client", "rustls"] {
            assert!(!filter.would_enable(library, &Level::ERROR), "{library}");
        }
    }
}
