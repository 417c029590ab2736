//! Finds the real programs. `cargo xtask setup` installs each one when a test first asks for it. If this host cannot
//! have it, the test is skipped.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, PoisonError};

use crate::skip::{require_success, skip, unless_skipped};
use crate::timing::{is_timed_test, list_etcdctl_timeouts};

/// The minor versions of etcd that are tested.
pub const ETCD_VERSIONS: &[&str] = &["3.4", "3.5", "3.6", "3.7"];

/// The exit code of `cargo xtask setup NAME` for a program that this host cannot have.
const UNAVAILABLE: i32 = 77;

/// The programs of one etcd version.
#[derive(Debug, Clone)]
pub struct EtcdPrograms {
    pub directory: PathBuf,
    /// Their version, for example 3.6.16.
    pub version: String,
}

impl EtcdPrograms {
    /// Returns the path of a program.
    pub fn program(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the value of `ETCDSH_ETCD_DIR` with which etcdsh finds this version, and the others in the cache.
    pub fn search_path(&self) -> OsString {
        std::env::join_paths(self.directory.ancestors().take(2)).expect("paths without a colon")
    }

    /// Returns the minor version, for example 3.6.
    pub fn minor(&self) -> &str {
        self.version.rsplit_once('.').expect("a version has three numbers").0
    }
}

/// Returns the path of a program, or of a tree of them, by its name in `xtask/src/setup/on_demand.rs`.
pub fn find_tool(name: &str) -> PathBuf {
    let output = run_once(Command::new(find_program("xtask")).args(["setup", name]));
    let printed = String::from_utf8_lossy(&output.stdout);
    let answer = printed.lines().last().unwrap_or_default();

    match output.status.code() {
        Some(0) => answer.into(),
        Some(UNAVAILABLE) => skip(answer),
        _ => panic!("`cargo xtask setup {name}` failed; its error is further up"),
    }
}

/// Runs a command, unless this process has run it before. Its standard error shows the progress of an installation.
fn run_once(command: &mut Command) -> Output {
    static OUTPUTS: Mutex<BTreeMap<String, Output>> = Mutex::new(BTreeMap::new());
    let mut outputs = OUTPUTS.lock().unwrap_or_else(PoisonError::into_inner);
    let line = format!("{command:?}");
    let run = || command.stderr(Stdio::inherit()).output().unwrap_or_else(|error| panic!("{line}: {error}"));
    outputs.entry(line.clone()).or_insert_with(run).clone()
}

/// Returns the programs of a minor version, for example `3.6`, or else those of `find_only_etcd`.
pub fn find_etcd(minor: &str) -> EtcdPrograms {
    find_only_etcd().unwrap_or_else(|| inspect_etcd(find_tool(&format!("etcd-{minor}"))))
}

/// Returns the etcd that takes the place of every version. The smoke tests get it from `cargo xtask test`.
pub(crate) fn find_only_etcd() -> Option<EtcdPrograms> {
    std::env::var_os("ETCDSH_TEST_ETCD").map(|directory| inspect_etcd(directory.into()))
}

fn inspect_etcd(directory: PathBuf) -> EtcdPrograms {
    let output = run_once(Command::new(directory.join("etcd")).arg("--version"));
    let printed = String::from_utf8_lossy(&output.stdout);
    let version = printed.lines().find_map(|line| line.strip_prefix("etcd Version: ")).expect("a version");
    EtcdPrograms { directory, version: version.to_owned() }
}

/// Returns the programs of each tested version, and reports a skip for those that this host cannot have.
pub fn list_etcd_releases() -> Vec<EtcdPrograms> {
    ETCD_VERSIONS.iter().filter_map(|minor| unless_skipped(|| find_etcd(minor))).collect()
}

/// Returns the path of the real Nushell, in the newest tested release.
pub fn find_nu() -> PathBuf {
    find_tool("nu")
}

/// Returns each tested release of Nushell with its path. Those that have to be built are part of the full test only.
pub fn list_nu_releases() -> Vec<(&'static str, PathBuf)> {
    let releases = include_str!("../../nu-plugin/nushell-versions.txt").lines().filter_map(|line| line.split_once(' '));
    let releases = releases.filter(|(_, source)| *source == "npm" || crate::versions::is_full_run());
    releases.map(|(version, _)| (version, find_tool(&format!("nu-{version}")))).collect()
}

/// Returns the path of strace. Some containers forbid tracing.
pub fn find_strace() -> PathBuf {
    let strace = find_tool("strace");
    require_success(&format!("'{}' -o /dev/null true", strace.display()));
    strace
}

/// Returns the path of a program of this workspace. It was built into a directory above that of the test.
pub fn find_program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a test has a path");
    let program = test.ancestors().map(|directory| directory.join(name)).find(|path| path.is_file());
    program.unwrap_or_else(|| panic!("{name} is missing: run `cargo build --workspace --bins`"))
}

/// Returns the variables that save a third of the CPU time of a small etcd.
pub(crate) fn list_go_variables() -> Vec<(String, String)> {
    if is_timed_test() {
        return Vec::new();
    }
    [("GOGC", "400"), ("GOMAXPROCS", "1")].map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// Returns an etcdctl command that uses API version 3 and the long timeout. A later flag overrides the timeout.
pub fn etcdctl_command(tools: &EtcdPrograms) -> Command {
    let mut command = Command::new(tools.program("etcdctl"));
    command.envs(list_go_variables());
    command.args(list_etcdctl_timeouts());
    if tools.version.starts_with("3.4") {
        command.env("ETCDCTL_API", "3");
    }
    command
}
