//! Runs a test on several versions of etcd in parallel, because most of its time is waiting.

use std::sync::{Condvar, Mutex, PoisonError};

use etcdsh_core::sandbox::SandboxOptions;

use crate::programs::{find_etcd, find_only_etcd};
use crate::skip::unless_skipped;

/// The version and options of one of the clusters on which a test runs.
pub struct VersionSetup {
    /// The minor version of etcd.
    pub version: &'static str,
    /// The options of the cluster. Some versions have TLS, some have authentication.
    pub options: SandboxOptions,
    /// Its place among the tested versions, from 0.
    pub index: usize,
    /// The number of tested versions.
    pub count: usize,
}

impl VersionSetup {
    /// Returns the numbers from 1 on that this version tests, if the versions share them.
    pub fn own_numbers(&self) -> impl Iterator<Item = usize> + use<> {
        (1 + self.index..).step_by(self.count)
    }
}

/// Returns the versions for a long test that hardly depends on the version: this one, or all of `versions` with
/// `cargo xtask test --full`. Each test names another version, so that all are tested. If this host cannot have the
/// version, all are returned too.
pub fn select_versions(version: &str, versions: &'static [&'static str]) -> &'static [&'static str] {
    let position = versions.iter().position(|known| *known == version);
    match position {
        Some(index) if !is_full_run() && is_available(version) => &versions[index..=index],
        _ => versions,
    }
}

fn is_available(version: &str) -> bool {
    unless_skipped(|| find_etcd(version)).is_some()
}

/// Checks whether all tests run on all versions, and procedures crash at all points. That takes more than an hour.
pub fn is_full_run() -> bool {
    std::env::var_os("ETCDSH_FULL_TEST").is_some()
}

/// Runs a test on each of these versions, in parallel threads. A version that this host cannot have is skipped.
///
/// # Panics
/// The test failed on one of them.
pub fn run_on_versions(versions: &[&'static str], test: impl Fn(VersionSetup) + Sync) {
    assert!(!versions.is_empty(), "the test has no version");
    let installed: Vec<&'static str> = match find_only_etcd() {
        Some(etcd) => vec![etcd.minor().to_owned().leak()],
        None => versions.iter().copied().filter(|version| is_available(version)).collect(),
    };

    let new_setup = |number: usize, version: &'static str| {
        let (tls, auth) = match version {
            "3.4" => (true, false),
            "3.6" => (false, false),
            _ => (true, true),
        };
        VersionSetup {
            version,
            options: SandboxOptions { tls, auth, ..SandboxOptions::default() },
            index: number,
            count: installed.len(),
        }
    };
    std::thread::scope(|scope| {
        let start = |(number, version): (usize, &&'static str)| {
            let setup = new_setup(number, version);
            let test = &test;
            let name = format!("{} on etcd {version}", std::thread::current().name().unwrap_or("a test"));
            let thread = std::thread::Builder::new().name(name);
            let run = move || {
                let _slot = TestSlot::wait_for_one();
                unless_skipped(|| test(setup));
            };
            thread.spawn_scoped(scope, run).expect("a thread")
        };
        let threads: Vec<_> = installed.iter().enumerate().map(start).collect();
        let panics: Vec<_> = threads.into_iter().filter_map(|thread| thread.join().err()).collect();
        if let Some(first) = panics.into_iter().next() {
            std::panic::resume_unwind(first);
        }
    });
}

/// The right to run a test on one version. Each test has up to four of them, and all at once would be too many
/// clusters.
struct TestSlot;

/// The slots that are taken, in all tests of this process.
static TAKEN_SLOTS: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());

impl TestSlot {
    /// Waits until fewer tests run on a version than the process has test threads.
    fn wait_for_one() -> Self {
        let threads = std::env::var("RUST_TEST_THREADS").ok().and_then(|text| text.parse().ok());
        let limit = threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(4, usize::from)).max(4);
        let (taken, changed) = &TAKEN_SLOTS;
        let taken = taken.lock().unwrap_or_else(PoisonError::into_inner);
        *changed.wait_while(taken, |taken| *taken >= limit).unwrap_or_else(PoisonError::into_inner) += 1;
        TestSlot
    }
}

impl Drop for TestSlot {
    fn drop(&mut self) {
        let (taken, changed) = &TAKEN_SLOTS;
        *taken.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        changed.notify_one();
    }
}
