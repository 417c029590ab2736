//! The locks that are files in the state directory. They separate the runs on one host while etcd cannot hold a lock.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::file::{FileWriteError, LockedFile};
use etcdsh_base::id::ClusterId;

use super::ChangeInProgress;

/// The lock file in the state directory.
const LOCK_FILE: &str = "restore.lock";

/// The lock on this host, held until it is dropped. A run never waits for it, because the plan could become stale
/// without a cluster to check it against.
pub struct LocalLock(Vec<LockedFile>);

impl LocalLock {
    /// Excludes all other runs that lock this host. The cluster that a restore replaces may be unknown.
    pub fn for_restore(state: &Path) -> Result<Self> {
        LocalLock(Vec::new()).with_file(state, LOCK_FILE, File::try_lock, RestoreInProgress.into())
    }

    /// Excludes restores, and other changes of the same cluster. After a power failure, many clusters may be started at
    /// once.
    pub(in crate::engine) fn for_change(state: &Path, cluster: ClusterId) -> Result<Self> {
        let lock =
            LocalLock(Vec::new()).with_file(state, LOCK_FILE, File::try_lock_shared, RestoreInProgress.into())?;
        let busy = ChangeInProgress { holder: "a run on this host".to_owned() };
        lock.with_file(state, &format!("change-{cluster}.lock"), File::try_lock, busy.into())
    }

    /// Excludes other runs of `maintain` with this name. Returns none if there is one.
    pub fn for_maintenance(state: &Path, name: &str) -> Option<Self> {
        match LocalLock(Vec::new()).with_file(state, name, File::try_lock, RestoreInProgress.into()) {
            Ok(lock) => Some(lock),
            Err(error) if error.code() == RestoreInProgress::CODE => None,
            // A state directory that cannot be written must not prevent the backup.
            Err(_) => Some(LocalLock(Vec::new())),
        }
    }

    fn with_file(
        mut self,
        state: &Path,
        name: &str,
        try_lock: fn(&File) -> Result<(), TryLockError>,
        busy: Error,
    ) -> Result<Self> {
        let path = state.join(name);
        let failed = |source| FileWriteError::from_io("open", &path, source);
        DirBuilder::new().recursive(true).mode(0o700).create(state).map_err(failed)?;
        let file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(&path).map_err(failed)?;

        // Other errors come from file systems without locks.
        if let Err(TryLockError::WouldBlock) = try_lock(&file) {
            return Err(busy);
        }
        self.0.push(LockedFile(file));
        Ok(self)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("a restore, or a change that runs without the cluster lock, is in progress on this host")]
#[info(code = "restore_in_progress", sent = SendState::Never)]
#[help("wait until the other run has finished; `change list` shows its state")]
struct RestoreInProgress;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_lock_separates_restores_and_changes_of_one_cluster() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path().join("state");
        let lock_restore = || LocalLock::for_restore(&state).map_err(|error| error.code());
        let lock_change = |id| LocalLock::for_change(&state, ClusterId(id)).map_err(|error| error.code());
        let restore = lock_restore().unwrap();
        assert_eq!([lock_restore().err(), lock_change(1).err()], [Some("restore_in_progress"); 2]);
        drop(restore);
        let change = lock_change(1).unwrap();
        let refusals = [lock_restore().err(), lock_change(1).err(), lock_change(2).err()];
        assert_eq!(refusals, [Some("restore_in_progress"), Some("change_under_way"), None]);
        drop(change);
        assert!(lock_restore().is_ok());
    }
}
