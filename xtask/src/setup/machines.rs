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
const DOCKER_PACKAGES: &str = "systemd,systemd-sysv,dbus,openssh-server,procps,iproute2,docker.io,docker-compose";

pub(super) fn install(settings: &TaskSettings, cache: &LockedCache) -> Result<()> {
    install_system(settings, cache, "debian-12", PACKAGES)
}

pub(crate) fn install_docker(settings: &TaskSettings) -> Result<()> {
    let cache = LockedCache::open(&settings.cache)?;
    install_system(settings, &cache, "docker-20.10", DOCKER_PACKAGES)?;
    cache.delete_staging_dirs()
}

/// Builds a root file system, or records for the tests why test hosts cannot run here.
fn install_system(settings: &TaskSettings, cache: &LockedCache, name: &str, packages: &str) -> Result<()> {
    let destination = cache.root.join(name);
    let reason_file = destination.with_added_extension("missing");
    if !can_boot(settings) {
        let reason = "the test hosts require Debian or Ubuntu, root and loop devices";
        print_progress("test hosts", &format!("NOT TESTED: {reason}"));
        return fs::write(&reason_file, reason).map_err(Error::io_error("write", &reason_file));
    }
    remove_if_exists(&reason_file)?;
    if destination.exists() {
        return Ok(());
    }
    print_progress("test hosts", &format!("building Debian 12 with {packages}"));
    build_debian(settings, cache, "bookworm", packages, &destination)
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

/// Returns whether this host can run test hosts, once it has their packages.
pub(super) fn can_boot(settings: &TaskSettings) -> bool {
    let has_namespaces = process::read_output(Command::new("unshare").args(["--mount", "--net", "true"])).is_ok();
    has_namespaces && Path::new("/dev/loop-control").exists() && settings.find_on_path("apt-get").is_some()
}
