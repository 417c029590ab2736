//! Logging, which is off by default. `ETCDSH_LOG` sets the level. The log goes to standard error, or to the file in
//! `ETCDSH_LOG_FILE`.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Mutex;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;

/// Starts logging if one of the variables is set. A front end reads them through `read_env`.
///
/// # Errors
/// The level is invalid, or the file cannot be opened.
pub fn start_logging(read_env: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    let read_env = |name| read_env(name).filter(|value| !value.is_empty());
    let file = read_env("ETCDSH_LOG_FILE");
    let level = match read_env("ETCDSH_LOG") {
        Some(level) => {
            level.parse().map_err(|_| format!("ETCDSH_LOG must be error, warn, info, debug or trace, not {level:?}"))?
        }
        None if file.is_some() => LevelFilter::DEBUG,
        None => return Ok(()),
    };

    let writer = match file.filter(|path| path != "-") {
        None => BoxMakeWriter::new(std::io::stderr),
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
            // `MakeWriter` is implemented for std's mutex, not for that of parking_lot.
            BoxMakeWriter::new(Mutex::new(file.map_err(|error| format!("cannot open the log file {path}: {error}"))?))
        }
    };

    let layer = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(writer);
    let subscriber = tracing_subscriber::registry().with(layer.with_filter(select_own_crates(level)));
    subscriber.try_init().map_err(|error| format!("cannot start logging: {error}"))
}

/// Libraries log HTTP headers at verbose levels, and one header contains the auth token.
fn select_own_crates(level: LevelFilter) -> Targets {
    Targets::new().with_target("etcdsh", level).with_target("nu_plugin_etcd", level)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn libraries_are_not_logged() {
        let filter = select_own_crates(LevelFilter::TRACE);
        for own in ["etcdsh::app", "etcdsh_client::rpc", "nu_plugin_etcd::call"] {
            assert!(filter.would_enable(own, &Level::TRACE), "{own}");
        }
        for library in ["h2::codec", "hyper", "tonic", "etcd_client", "rustls"] {
            assert!(!filter.would_enable(library, &Level::ERROR), "{library}");
        }
    }
}
