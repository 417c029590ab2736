//! Builds the Debian root file system that the test hosts boot, with systemd, sshd and sudo. Nothing is installed on
//! this host.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{debian, print_progress};
use crate::cache::{LockedCache, remove_if_exists};
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

const PACKAGES: &str = "systemd,systemd-sysv,systemd-container,dbus,openssh-server,sudo,procps";
/// The programs that build and run the test hosts.
const PROGRAMS: [&str; 7] = ["apt-get", "unshare", "nsenter", "ip", "mkfs.ext4", "pgrep", "ssh"];

/// Builds the root file system, or records for the tests why test hosts cannot run here.
pub(super) fn install(settings: &TaskSettings, cache: &LockedCache) -> Result<()> {
    let (destination, reason_file) = (cache.root.join("debian-12"), cache.root.join("debian-12.missing"));
    if let Some(reason) = find_missing_prerequisite(settings) {
        report_unavailable(settings);
        return fs::write(&reason_file, reason).map_err(Error::io_error("write", &reason_file));
    }
    remove_if_exists(&reason_file)?;
    if destination.exists() {
        return Ok(());
    }
    print_progress("test hosts", "building Debian 12 with systemd, sshd and sudo");
    build_debian(settings, cache, "bookworm", PACKAGES, &destination)
}

/// Builds the smallest system of a release, with further packages, which are separated by commas.
pub(crate) fn build_debian(
    settings: &TaskSettings,
    cache: &LockedCache,
    release: &str,
    packages: &str,
    destination: &Path,
) -> Result<()> {
    let stage = cache.create_staging_dir("debian")?;
    let builder = debian::unpack_packages(settings, &["mmdebstrap".to_owned()], &stage)?.join("usr/bin/mmdebstrap");
    let made = stage.join("made");
    // In a namespace, an interrupted build leaves no mounts in a directory that is deleted later.
    let mut build = Command::new("unshare");
    build
        .arg("--mount")
        .arg(builder)
        .args(["--quiet", "--variant=minbase", &format!("--include={packages}"), release])
        .arg(&made);
    process::read_output(&mut build)?;
    cache.publish_entry(&made, destination)
}

/// Prints a message if the tests that need test hosts cannot run.
fn report_unavailable(settings: &TaskSettings) {
    if let Some(reason) = find_missing_prerequisite(settings) {
        print_progress("test hosts", &format!("NOT TESTED: {reason}"));
    }
}

fn find_missing_prerequisite(settings: &TaskSettings) -> Option<String> {
    let has_namespaces = process::read_output(Command::new("unshare").args(["--mount", "--net", "true"])).is_ok();
    if !has_namespaces || !Path::new("/dev/loop-control").exists() {
        return Some("the test hosts require Linux, root and loop devices".to_owned());
    }
    let missing = PROGRAMS.into_iter().find(|name| settings.find_on_path(name).is_none())?;
    Some(format!("the test hosts require {missing}, which is not on PATH"))
}
