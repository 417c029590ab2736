//! `cargo xtask setup`: installs the programs that the tests need into the cache.

pub(crate) mod cargo_tools;
mod debian;
pub(crate) mod etcd;
pub(crate) mod go;
pub(crate) mod kubeadm;
pub(crate) mod machines;
pub(crate) mod nu;
pub(crate) mod packagers;
pub(crate) mod patroni;
mod prerequisites;
mod tools;

use std::path::Path;
use std::time::Instant;

use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::settings::TaskSettings;

/// The programs that a task needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetupScope {
    /// Nushell, every tested etcd version, the other tools of tests and of packages and, on Linux, strace and the root
    /// file system of the test hosts.
    Test,
    /// The same, Patroni, Docker, and the releases of Nushell that have to be built.
    Full,
}

/// Checks the host, and installs missing programs. Continues after most failures, so that one run reports them all.
pub(crate) fn run(settings: &TaskSettings, scope: SetupScope) -> Result<()> {
    let started = Instant::now();
    prerequisites::check(settings)?;
    let cache = LockedCache::open(&settings.cache)?;
    let go = go::install(settings, &cache)?;
    let steps = install_for_tests(settings, &cache, &go, scope == SetupScope::Full);
    cache.delete_staging_dirs()?;
    combine_errors(steps)?;
    drop(cache);
    if scope == SetupScope::Full {
        patroni::install(settings)?;
        machines::install_docker(settings)?;
    }
    let directory = settings.cache.display();
    print_progress("setup", &format!("done in {}: {directory}", format_elapsed(started)));
    Ok(())
}

/// Downloads in a second thread, while Go keeps the CPUs busy.
fn install_for_tests(settings: &TaskSettings, cache: &LockedCache, go: &Path, is_full: bool) -> Vec<Result<()>> {
    std::thread::scope(|scope| {
        let downloads = scope.spawn(|| {
            combine_errors([
                tools::download(settings, cache, go),
                nu::install(settings, cache),
                nu::install_others(settings, cache, is_full),
                packagers::install_for_tests(settings, cache),
                machines::install(settings, cache),
                cargo_tools::CARGO_DENY.install(settings, cache).map(drop),
            ])
        });
        let mut steps = vec![etcd::install_matrix(settings, cache), tools::build(cache, go)];
        steps.push(downloads.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        steps
    })
}

/// Combines the errors of all steps in one error.
fn combine_errors(steps: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let problems: Vec<String> = steps.into_iter().filter_map(|step| step.err().map(|error| error.message)).collect();
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::new(problems.join("\nerror: ")))
}

/// Prints a line about the progress of one program.
pub(crate) fn print_progress(program: &str, message: &str) {
    eprintln!("{program:<12} {message}");
}

/// Formats the time since `started`.
pub(crate) fn format_elapsed(started: Instant) -> String {
    format!("{:.1} s", started.elapsed().as_secs_f64())
}
