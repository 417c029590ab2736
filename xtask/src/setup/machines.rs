//! Builds the Debian that the test machines boot, with systemd, sshd and sudo. Nothing is installed on this machine.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{debian, print_progress};
use crate::cache::{LockedCache, remove_if_exists};
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

const PACKAGES: &str = "systemd,systemd-sysv,systemd-container,dbus,openssh-server,sudo,procps";
/// The programs that build and run the machines.
const PROGRAMS: [&str; 7] = ["apt-get", "unshare", "nsenter", "ip", "mkfs.ext4", "pgrep", "ssh"];

/// Builds the system, or notes for the tests why machines cannot run here.
pub(super) fn install(settings: &TaskSettings, cache: &LockedCache) -> Result<()> {
    let (place, note) = (cache.root.join("debian-12"), cache.root.join("debian-12.missing"));
    if let Some(reason) = find_obstacle(settings) {
        report_unavailable(settings);
        return fs::write(&note, reason).map_err(Error::io_error("write", &note));
    }
    remove_if_exists(&note)?;
    if place.exists() {
        return Ok(());
    }
    print_progress("machines", "building Debian 12 with systemd, sshd and sudo");
    build_debian(settings, cache, "bookworm", PACKAGES, &place)
}

/// Builds the smallest system of a release, with further packages, which are separated by commas.
pub(crate) fn build_debian(
    settings: &TaskSettings,
    cache: &LockedCache,
    release: &str,
    packages: &str,
    place: &Path,
) -> Result<()> {
    let stage = cache.create_staging_dir("debian")?;
    let builder = debian::unpack_packages(settings, &["mmdebstrap".to_owned()], &stage)?.join("usr/bin/mmdebstrap");
    let made = stage.join("made");
    // In a namespace, an interrupted build leaves no mounts in a folder that is deleted later.
    let mut build = Command::new("unshare");
    build
        .arg("--mount")
        .arg(builder)
        .args(["--quiet", "--variant=minbase", &format!("--include={packages}"), release])
        .arg(&made);
    process::read_output(&mut build)?;
    cache.publish_entry(&made, place)
}

/// Says so if the tests on real machines cannot run.
pub(crate) fn report_unavailable(settings: &TaskSettings) {
    if let Some(reason) = find_obstacle(settings) {
        print_progress("machines", &format!("NOT TESTED: {reason}"));
    }
}

fn find_obstacle(settings: &TaskSettings) -> Option<String> {
    let has_namespaces = process::read_output(Command::new("unshare").args(["--mount", "--net", "true"])).is_ok();
    if !has_namespaces || !Path::new("/dev/loop-control").exists() {
        return Some("real machines need Linux, root and loop devices".to_owned());
    }
    let missing = PROGRAMS.into_iter().find(|name| settings.find_on_path(name).is_none())?;
    Some(format!("real machines need {missing}, which is not on PATH"))
}
