//! Sandboxes that exist only during one call. If the call is killed, the sandbox's processes keep running, so the next
//! such call cleans up.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::file::LockedFile;

use super::Sandbox;
use super::error::io_error;
use super::state::{SandboxLock, delete_path, make_dir, rename_path};

/// The suffix of the file that a running call keeps locked.
const ALIVE: &str = ".alive";

/// A sandbox of one call. It does not react to Ctrl-C, so that it is always cleaned up. After a killed call, the next
/// one cleans up.
pub struct EphemeralSandbox {
    sandbox: Sandbox,
    alive: PathBuf,
    /// The lock that protects the sandbox from being cleaned up by another call. It is dropped last.
    _lock: LockedFile,
    ended: bool,
}

impl EphemeralSandbox {
    /// Deletes the sandboxes of killed calls, and chooses an unused name for a new one. Returns the names of the
    /// deleted ones too.
    ///
    /// # Errors
    /// The directory of the sandboxes is not writable.
    pub async fn new(dirs: &CallerDirs) -> Result<(Self, Vec<String>)> {
        make_dir(&dirs.sandbox_dir())?;
        let deleted = delete_leftovers(dirs).await;

        let name = format!("drill-{:08x}", etcdsh_base::random::random_number() & 0xffff_ffff);
        let sandbox = Sandbox::with_name(dirs, &name)?;

        let alive = dirs.sandbox_dir().join(format!(".{name}{ALIVE}"));
        let part = alive.with_extension("part");
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
        let lock = opened.map_err(io_error(format!("write {}", part.display())))?;

        // The file is locked before it gets the name that other calls look for. Without file locks, nothing is cleaned
        // up.
        let _ = lock.try_lock();
        rename_path(&part, &alive)?;
        Ok((EphemeralSandbox { sandbox, alive, _lock: LockedFile(lock), ended: false }, deleted))
    }

    pub fn name(&self) -> &str {
        self.sandbox.name()
    }

    /// Stops the sandbox's processes and deletes its files.
    ///
    /// # Errors
    /// A process could not be stopped, or a file could not be deleted.
    pub async fn stop_and_delete(mut self) -> Result<()> {
        self.ended = true;
        delete_sandbox(&self.sandbox).await?;
        Ok(delete_path(&self.alive)?)
    }
}

impl Drop for EphemeralSandbox {
    fn drop(&mut self) {
        if !self.ended {
            // The call was aborted, and `drop` cannot wait.
            self.sandbox.kill_now();
            let _ = delete_path(&self.sandbox.directory);
            let _ = SandboxLock::delete_lock_file(&self.sandbox.directory);
            let _ = delete_path(&self.alive);
        }
    }
}

async fn delete_sandbox(sandbox: &Sandbox) -> Result<()> {
    sandbox.stop(false).await?;
    Ok(SandboxLock::delete_lock_file(&sandbox.directory)?)
}

/// Deletes the sandboxes of killed calls. The next call retries those that cannot be deleted.
async fn delete_leftovers(dirs: &CallerDirs) -> Vec<String> {
    let mut deleted = Vec::new();
    for entry in std::fs::read_dir(dirs.sandbox_dir()).into_iter().flatten().flatten() {
        let file = entry.file_name().to_string_lossy().into_owned();
        let Some(name) = file.strip_prefix('.').and_then(|name| name.strip_suffix(ALIVE)) else { continue };
        let Ok(sandbox) = Sandbox::with_name(dirs, name) else { continue };

        // A call that still runs holds this lock.
        let Ok(lock) = File::open(entry.path()) else { continue };
        if lock.try_lock().is_err() {
            continue;
        }

        if delete_sandbox(&sandbox).await.is_ok() && delete_path(&entry.path()).is_ok() {
            deleted.push(name.to_owned());
        }
    }
    deleted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn leftovers_of_a_killed_call_are_deleted_by_the_next() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let (living, deleted) = EphemeralSandbox::new(&dirs).await.unwrap();
        assert_eq!(deleted, [""; 0]);
        let (dead, _) = EphemeralSandbox::new(&dirs).await.unwrap();
        for sandbox in [&living.sandbox, &dead.sandbox] {
            std::fs::create_dir_all(sandbox.directory.join("logs")).unwrap();
        }
        let name = dead.name().to_owned();
        let alive = dead.alive.clone();
        // Only the lock is released, as when the process is killed.
        let mut dead = dead;
        dead.ended = true;
        drop(dead);
        assert!(alive.exists());
        let (next, deleted) = EphemeralSandbox::new(&dirs).await.unwrap();
        assert_eq!(deleted, [name]);
        assert!(living.sandbox.directory.exists());
        living.stop_and_delete().await.unwrap();
        drop(next);
        let left = std::fs::read_dir(dirs.sandbox_dir()).unwrap().map(|file| file.unwrap().path());
        assert_eq!(left.collect::<Vec<_>>(), Vec::<PathBuf>::new());
    }
}
