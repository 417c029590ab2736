//! Builds the Debian root file system that the test hosts boot, with systemd, sshd and sudo. Nothing is installed on
//! this host.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{debian, prerequisites, print_progress};
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

const PACKAGES: &str = "systemd,systemd-sysv,systemd-container,dbus,openssh-server,sudo,procps";
const DOCKER_PACKAGES: &str = "systemd,systemd-sysv,dbus,openssh-server,procps,iproute2,docker.io,docker-compose";

pub(super) fn install(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    install_system(settings, cache, "debian-12", PACKAGES)
}

pub(super) fn install_docker(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    install_system(settings, cache, "docker-20.10", DOCKER_PACKAGES)
}

fn install_system(settings: &TaskSettings, cache: &LockedCache, name: &str, packages: &str) -> Result<PathBuf> {
    if !can_boot(settings) {
        return Err(Error::unavailable("the test hosts require Debian or Ubuntu, root and loop devices"));
    }
    prerequisites::check_test_hosts(settings)?;

    let destination = cache.root.join(name);
    if !destination.exists() {
        print_progress("test hosts", &format!("building Debian 12 with {packages}"));
        build_debian(settings, cache, "bookworm", packages, &destination)?;
    }
    Ok(destination)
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
