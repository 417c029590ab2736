//! Builds programs with Go. `xtask/etcd` has one module per minor version of etcd, which sets the versions of its programs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::version::ProgramVersion;

/// Finds Go on `PATH`. If it is missing, the error names the versions that need it.
pub(super) fn find_go(settings: &TaskSettings, versions: &[ProgramVersion]) -> Result<PathBuf> {
    settings.find_on_path("go").ok_or_else(|| {
        let command = if cfg!(target_os = "macos") { "brew install go" } else { "sudo snap install go --classic" };
        let versions: Vec<_> = versions.iter().map(ToString::to_string).collect();
        let versions = versions.join(", ");
        Error::new(format!(
            "cannot build etcd {versions}: Go is not on PATH; install it with `{command}`, or set \
             ETCDSH_ETCD_DIR to directories with these versions"
        ))
    })
}

/// Builds etcd, etcdctl and etcdutl from the Go module in `module`, and installs them in `directory`.
pub(super) fn build_etcd(go: &Path, module: &Path, version: ProgramVersion, directory: &Path) -> Result<()> {
    process::run(install_command(go).arg("tool").current_dir(module).env("GOBIN", directory)).map_err(|error| {
        let own = process::read_output(Command::new(go).arg("version")).unwrap_or_default();
        Error::new(format!(
            "cannot build etcd {version}: {error}; found {}; if {}/go.mod requires a newer Go, run \
             `go env -w GOTOOLCHAIN=auto`",
            own.trim(),
            module.display()
        ))
    })?;
    let server = directory.join("server");
    fs::rename(&server, directory.join("etcd")).map_err(Error::io_error("rename", &server))
}

/// Fetches the sources of `PACKAGE@VERSION`. A failure is left to the build, which tries again and reports it.
pub(super) fn download_sources(go: &Path, package: &str) {
    let _ = process::read_output(install_command(go).args(["-n", package]));
}

/// Builds `PACKAGE@VERSION` into `directory` without optimizations, which is faster. The standard library, with its
/// hashes and ciphers, stays optimized.
pub(super) fn build_unoptimized(go: &Path, package: &str, directory: &Path) -> Result<()> {
    process::run(
        install_command(go).args(["-gcflags=github.com/...=-N -l -dwarf=false", package]).env("GOBIN", directory),
    )
}

fn install_command(go: &Path) -> Command {
    let mut install = Command::new(go);
    install
        .args(["install", "-trimpath", "-ldflags=-s -w"])
        .env("CGO_ENABLED", "0")
        // A `go.work` in a parent directory would override the versions of the module.
        .env("GOWORK", "off");
    install
}
