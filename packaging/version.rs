//! The build script of both binaries. It sets `VERSION_WITH_COMMIT`, which `--version` prints.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=ETCDSH_COMMIT");
    let given = std::env::var_os("ETCDSH_COMMIT").unwrap_or_default();
    let commit = match given.to_string_lossy().trim() {
        "" => read_commit(),
        given => Some(given.to_owned()),
    };
    let suffix = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=VERSION_WITH_COMMIT={}{suffix}", env!("CARGO_PKG_VERSION"));
}

/// Returns the commit of the checkout, and tells cargo which files change with it.
fn read_commit() -> Option<String> {
    let commit = run_git(&["rev-parse", "--short=8", "HEAD"])?;
    let branch = run_git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "reftable", &branch] {
        let path = run_git(&["rev-parse", "--git-path", name])?;
        // Cargo treats a missing file as always changed. A packed branch has no file until its next commit, so its
        // directory is watched instead.
        let mut candidates = Path::new(&path).ancestors().take(name.split('/').count());
        if let Some(existing) = candidates.find(|path| path.exists()) {
            println!("cargo::rerun-if-changed={}", existing.display());
        }
    }
    Some(commit)
}

/// Names the repository, because git would otherwise find one that merely contains a copy of the sources.
fn run_git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../.git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
