//! Builds the root file system of the Kubernetes nodes: Debian with containerd, and the programs of Kubernetes from
//! conda-forge.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::{machines, prerequisites, print_progress};
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

/// The version has to work with Debian's containerd, and with etcd 3.6.
const SYSTEM: &str = "kubeadm-1.34";
const CONDA_PACKAGES: [&str; 3] = ["kubernetes-client=1.34.3", "kubernetes-node=1.34.3", "kubernetes-server=1.34.3"];
const PROGRAMS: [&str; 6] =
    ["kubeadm", "kubectl", "kubelet", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const DEBIAN_PACKAGES: &str = "systemd,systemd-sysv,dbus,openssh-server,procps,iproute2,iptables,containerd,runc,\
                               containernetworking-plugins,busybox-static";

pub(super) fn install(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    let destination = cache.root.join(SYSTEM);
    let is_available = destination.exists() || settings.find_on_path("micromamba").is_some();
    if !is_available || !machines::can_boot(settings) {
        return Err(Error::unavailable(
            "the Kubernetes nodes require micromamba, Debian or Ubuntu, root and loop devices",
        ));
    }
    prerequisites::check_test_hosts(settings)?;
    if destination.exists() {
        return Ok(destination);
    }
    print_progress("kubeadm", "building Debian 12 with containerd and Kubernetes");
    let stage = cache.create_staging_dir("kubeadm")?;
    let mut download = Command::new("micromamba");
    download.args(["create", "--quiet", "--yes", "--no-deps", "--override-channels", "--channel", "conda-forge"]);
    download.arg("--root-prefix").arg(stage.join("mamba")).arg("--prefix").arg(stage.join("programs"));
    process::read_output(download.args(CONDA_PACKAGES))?;
    let made = stage.join("made");
    machines::build_debian(settings, cache, "bookworm", DEBIAN_PACKAGES, &made)?;
    for name in PROGRAMS {
        let program = stage.join("programs/bin").join(name);
        fs::copy(&program, made.join("usr/local/bin").join(name)).map_err(Error::io_error("copy", &program))?;
    }
    cache.publish_entry(&made, &destination)?;
    Ok(destination)
}
