//! The cache directory. Each entry is created in `tmp` and renamed into place, so that an interrupted setup leaves no
//! incomplete entry. A lock allows one setup at a time.
//!
//! ```text
//! nu/0.118.0/nu
//! etcd/3.6.16/{etcd,etcdctl,etcdutl}    one directory per version
//! packaged-etcd/{etcd,etcdctl}          the etcd of this distribution, for `try` and the smoke tests
//! debian-12/                            the root file system of the test hosts
//! kubeadm-1.34/, docker-20.10/          the same for the Kubernetes nodes and the Docker host
//! ansible-2.19.15/                      ansible-core
//! patroni-4.1.6/                        Patroni, and what the host lacks of PostgreSQL
//! versitygw/1.8.0/versitygw
//! cargo-deny/0.19.0/cargo-deny
//! tools/{versitygw,age,age-keygen,promtool,zstd}
//! go/, strace/, fio/, bin/              only if the host lacks them; `bin` has the scripts that start them
//! packagers/, image-base-CPU/           the tools that make packages, and the libraries of the image
//! python/                               more of those tools, and MkDocs
//! debian-11/                            the system in which packages are tested
//! lintian/                              Debian 12 with lintian
//! ```

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};
use crate::setup::print_progress;
use crate::version::ProgramVersion;

/// Returns the directory of a cached nu.
pub(crate) fn nu_dir(cache: &Path, version: ProgramVersion) -> PathBuf {
    cache.join("nu").join(version.to_string())
}

/// Returns the directory of a cached etcd.
pub(crate) fn etcd_dir(cache: &Path, version: ProgramVersion) -> PathBuf {
    cache.join("etcd").join(version.to_string())
}

/// Returns the directory with the scripts that start programs which need variables.
pub(crate) fn wrapper_dir(cache: &Path) -> PathBuf {
    cache.join("bin")
}

/// The cache, locked for writing until it is dropped.
#[derive(Debug)]
pub(crate) struct LockedCache {
    /// The cache directory.
    pub(crate) root: PathBuf,
    _lock: File,
}

impl LockedCache {
    /// Creates the directory if it is missing, waits until no other setup runs, and deletes the remains of interrupted
    /// ones.
    pub(crate) fn open(root: &Path) -> Result<Self> {
        fs::create_dir_all(root).map_err(Error::io_error("create the cache directory", root))?;
        let path = root.join("lock");
        let file = File::create(&path).map_err(Error::io_error("create", &path))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                print_progress("cache", "waiting for another `cargo xtask setup`");
                file.lock().map_err(Error::io_error("lock", &path))?;
            }
            Err(TryLockError::Error(error)) => return Err(Error::io_error("lock", &path)(error)),
        }
        let cache = Self { root: root.to_owned(), _lock: file };
        cache.delete_staging_dirs()?;
        Ok(cache)
    }

    /// Creates an empty temporary directory for a new entry.
    pub(crate) fn create_staging_dir(&self, name: &str) -> Result<PathBuf> {
        let directory = self.root.join("tmp").join(name);
        remove_if_exists(&directory)?;
        fs::create_dir_all(&directory).map_err(Error::io_error("create", &directory))?;
        Ok(directory)
    }

    /// Moves a complete entry to its path, and replaces the old one.
    pub(crate) fn publish_entry(&self, made: &Path, destination: &Path) -> Result<()> {
        if let Some(parent) = destination.parent() {
            fs::create_dir_all(parent).map_err(Error::io_error("create", parent))?;
        }
        remove_if_exists(destination)?;
        fs::rename(made, destination).map_err(Error::io_error("create", destination))
    }

    /// Puts a shell script into [`wrapper_dir`]. In `line`, `$cache` is the cache directory.
    pub(crate) fn publish_wrapper(&self, name: &str, line: &str) -> Result<()> {
        let script = self.create_staging_dir(&format!("wrapper-{name}"))?.join(name);
        fs::write(&script, format!("#!/bin/sh\ncache=${{0%/bin/*}}\n{line}\n"))
            .and_then(|()| fs::set_permissions(&script, PermissionsExt::from_mode(0o755)))
            .map_err(Error::io_error("write", &script))?;
        self.publish_entry(&script, &wrapper_dir(&self.root).join(name))
    }

    /// Deletes all temporary directories.
    pub(crate) fn delete_staging_dirs(&self) -> Result<()> {
        remove_if_exists(&self.root.join("tmp"))
    }

    /// Makes `destination` a link to `target`, unless it already is that link or the target itself. `PATH` and
    /// `ETCDSH_ETCD_DIR` may contain directories of this cache.
    pub(crate) fn link_entry(&self, target: &Path, destination: &Path) -> Result<()> {
        let real = target.canonicalize().map_err(Error::io_error("find", target))?;
        if destination.canonicalize().is_ok_and(|found| found == real) {
            return Ok(());
        }
        // Two threads may link different entries at once.
        let name = format!("link-{}", destination.file_name().unwrap_or_default().display());
        let link = self.create_staging_dir(&name)?.join("link");
        symlink(&real, &link).map_err(Error::io_error("create", &link))?;
        self.publish_entry(&link, destination)
    }
}

/// Returns whether the directory and these files in it exist and are not links.
pub(crate) fn has_own_files(directory: &Path, files: &[&str]) -> bool {
    let own = |file: &&str| directory.join(file).symlink_metadata().is_ok_and(|found| found.is_file());
    !directory.is_symlink() && files.iter().all(own)
}

/// Deletes a file, a link or a directory, if it exists.
pub(crate) fn remove_if_exists(path: &Path) -> Result<()> {
    let Ok(found) = path.symlink_metadata() else {
        return Ok(());
    };
    if found.is_dir() {
        fs::remove_dir_all(path).map_err(Error::io_error("remove", path))
    } else {
        fs::remove_file(path).map_err(Error::io_error("remove", path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_replaced_as_a_whole() {
        let root = std::env::temp_dir().join(format!("xtask-cache-{}", std::process::id()));
        fs::create_dir_all(root.join("tmp/leftover")).unwrap();
        let cache = LockedCache::open(&root).unwrap();
        assert!(!root.join("tmp").exists());

        let destination = etcd_dir(&root, ProgramVersion::new(3, 6, 16));
        let made = cache.create_staging_dir("piece").unwrap();
        fs::write(made.join("etcd"), "").unwrap();
        cache.publish_entry(&made, &destination).unwrap();
        assert!(has_own_files(&destination, &["etcd"]));
        assert!(!has_own_files(&destination, &["etcd", "etcdctl"]));

        let elsewhere = root.join("elsewhere");
        fs::create_dir(&elsewhere).unwrap();
        fs::write(elsewhere.join("etcd"), "").unwrap();
        cache.link_entry(&elsewhere, &destination).unwrap();
        cache.link_entry(&elsewhere, &destination).unwrap();
        assert!(destination.join("etcd").is_file());
        assert!(!has_own_files(&destination, &["etcd"]), "a link does not count as a cached directory");

        let made = cache.create_staging_dir("piece").unwrap();
        cache.publish_entry(&made, &destination).unwrap();
        cache.link_entry(&destination, &destination).unwrap();
        assert!(has_own_files(&destination, &[]), "an entry is never linked to itself");
        assert!(elsewhere.join("etcd").is_file(), "the target of a replaced link is unchanged");
        fs::remove_dir_all(&root).unwrap();
    }
}
