//! Finds the real programs. `cargo xtask setup` installs them. If one is missing, the test fails and names that command.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::skip::report_skip;

/// The minor versions of etcd that are tested.
pub const ETCD_VERSIONS: &[&str] = &["3.4", "3.5", "3.6", "3.7"];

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
}

fn cache_dir() -> PathBuf {
    let var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = || var("XDG_CACHE_HOME").or_else(|| var("HOME").map(|home| home.join(".cache")));
    let cache = var("ETCDSH_CACHE").or_else(|| base().map(|base| base.join("etcdsh")));
    cache.expect("neither ETCDSH_CACHE nor HOME is set")
}

/// Returns the programs of the newest installed patch release of a minor version, for example `3.6`.
///
/// 3.4 comes from Debian and is not available on every machine. If setup has noted that, the result is none, and a skip is reported.
pub fn find_etcd(minor: &str) -> Option<EtcdPrograms> {
    let directory = cache_dir().join("etcd");
    let names = std::fs::read_dir(&directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let mut found: Vec<(Vec<u32>, String)> = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.starts_with(&format!("{minor}.")) && directory.join(name).join("etcd").exists())
        .map(|name| (name.split('.').filter_map(|part| part.parse().ok()).collect(), name))
        .collect();
    found.sort();
    if let Some((_, version)) = found.pop() {
        return Some(EtcdPrograms { directory: directory.join(&version), version });
    }
    let is_note = |entry: std::fs::DirEntry| {
        entry.file_name().into_string().is_ok_and(|name| name.starts_with(minor) && name.ends_with(".missing"))
    };
    let is_unavailable = std::fs::read_dir(&directory).into_iter().flatten().flatten().any(is_note);
    assert!(is_unavailable, "etcd {minor} is missing: run `cargo xtask setup`");
    report_skip(&format!("etcd {minor} is not available on this machine"));
    None
}

/// Returns a tree of programs, such as a system that test machines boot. If setup has noted that it cannot run here, a skip is reported.
pub(crate) fn find_system(name: &str) -> Option<PathBuf> {
    if let Ok(reason) = std::fs::read_to_string(cache_dir().join(format!("{name}.missing"))) {
        report_skip(&reason);
        return None;
    }
    let directory = cache_dir().join(name);
    assert!(directory.exists(), "the system {name} is missing: run this test with `cargo xtask test`");
    Some(directory)
}

/// Returns the path of the real Nushell, in the version of the nu crates.
pub fn find_nu() -> PathBuf {
    find_nu_release("0.115.1")
}

/// Returns each tested release of Nushell with its path. Those that have to be built are part of the full test only.
pub fn list_nu_releases() -> Vec<(&'static str, PathBuf)> {
    let releases = include_str!("../../nu-plugin/nushell-versions.txt").lines().filter_map(|line| line.split_once(' '));
    let releases = releases.filter(|(_, source)| *source == "npm" || crate::versions::is_full_run());
    releases.map(|(version, _)| (version, find_nu_release(version))).collect()
}

fn find_nu_release(version: &str) -> PathBuf {
    let path = cache_dir().join("nu").join(version).join("nu");
    assert!(path.exists(), "nu {version} is missing: run `cargo xtask setup`");
    path
}

/// Returns the path of `versitygw`, `age`, `age-keygen`, `zstd` or `promtool`.
pub fn find_tool(name: &str) -> PathBuf {
    let path = cache_dir().join("tools").join(name);
    assert!(path.exists(), "{name} is missing: run `cargo xtask setup`");
    path
}

/// Returns the path of a program of this workspace. It was built into the directory above that of the test.
pub fn find_program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a test has a path");
    let directory = test.parent().and_then(Path::parent).expect("a test lies below the target directory");
    let path = directory.join(name);
    assert!(path.exists(), "{} is missing: run `cargo build --workspace --bins`", path.display());
    path
}

/// Returns the variables that save a third of the CPU time of a small etcd. Tests that run alone measure time, and get Go's defaults.
pub(crate) fn list_go_variables() -> Vec<(String, String)> {
    let is_alone = std::env::var_os("RUST_TEST_THREADS").is_some_and(|threads| threads == "1");
    let variables = [("GOGC", "400"), ("GOMAXPROCS", "1")].into_iter().filter(|_| !is_alone);
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns an etcdctl command that uses API version 3.
pub fn etcdctl_command(tools: &EtcdPrograms) -> Command {
    let mut command = Command::new(tools.program("etcdctl"));
    command.envs(list_go_variables());
    if tools.version.starts_with("3.4") {
        command.env("ETCDCTL_API", "3");
    }
    command
}
