//! Gets programs from Debian packages. They are downloaded and unpacked, not installed, so root is not needed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::version::ProgramVersion;

/// Unpacks etcd and etcdctl into a folder in `stage`, and returns that folder.
pub(super) fn unpack_etcd(settings: &TaskSettings, version: ProgramVersion, stage: &Path) -> Result<PathBuf> {
    // Any Debian revision of the version will do.
    let names = ["etcd-server", "etcd-client"].map(|name| format!("{name}={version}-*"));
    let (root, made) = (unpack_packages(settings, &names, stage)?, stage.join("made"));
    fs::create_dir(&made).map_err(Error::io_error("create", &made))?;
    for name in ["etcd", "etcdctl"] {
        let program = root.join("usr/bin").join(name);
        fs::rename(&program, made.join(name)).map_err(Error::io_error("move", &program))?;
    }
    Ok(made)
}

/// Unpacks packages into a folder in `stage`, and returns that folder.
pub(super) fn unpack_packages(settings: &TaskSettings, names: &[String], stage: &Path) -> Result<PathBuf> {
    let tool = |name| {
        let missing = || Error::new(format!("{name} is not on PATH; it is needed to get Debian 12 packages"));
        settings.find_on_path(name).ok_or_else(missing)
    };
    let (apt, dpkg) = (tool("apt-get")?, tool("dpkg")?);
    let [packages, root] = ["packages", "root"].map(|name| stage.join(name));
    for folder in [&packages, &root] {
        fs::create_dir(folder).map_err(Error::io_error("create", folder))?;
    }
    if download_packages(&apt, names, &packages, &[]).is_err() {
        // The package lists of the machine may be empty or old. Updating them needs root, so use temporary lists.
        let lists = update_temporary_lists(&apt, stage)?;
        download_packages(&apt, names, &packages, &lists)?;
    }
    for entry in fs::read_dir(&packages).map_err(Error::io_error("read", &packages))? {
        let package = entry.map_err(Error::io_error("read", &packages))?.path();
        process::read_output(Command::new(&dpkg).arg("-x").arg(&package).arg(&root))?;
    }
    Ok(root)
}

fn download_packages(apt: &Path, names: &[String], packages: &Path, lists: &[String]) -> Result<()> {
    let mut download = Command::new(apt);
    download.args(lists).args(["-qq", "download"]).args(names).current_dir(packages);
    process::read_output(&mut download).map(drop)
}

fn update_temporary_lists(apt: &Path, stage: &Path) -> Result<Vec<String>> {
    let [state, cache] = ["lists", "cache"].map(|name| stage.join(name));
    for folder in [state.join("partial"), cache.join("archives/partial")] {
        fs::create_dir_all(&folder).map_err(Error::io_error("create", &folder))?;
    }
    let user = process::read_output(Command::new("id").arg("-un"))?;
    let options = vec![
        format!("-oDir::State::Lists={}", state.display()),
        format!("-oDir::Cache={}", cache.display()),
        // When run as root, apt downloads as another user by default, which cannot write to this folder.
        format!("-oAPT::Sandbox::User={}", user.trim()),
    ];
    process::read_output(Command::new(apt).args(&options).args(["-qq", "update"]))?;
    Ok(options)
}
