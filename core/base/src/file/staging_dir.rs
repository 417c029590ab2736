//! Temporary directories, in which other directories are created.
//!
//! A staging dir is beside its target, as `.NAME.tmp-NONCE`, and stays locked while its process lives. The next one beside the same
//! target removes those that are no longer locked.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::{FileWriteError, is_random_suffix, random_suffix};
use crate::error::{Error, Result};

/// A temporary directory. Dropping it removes it, unless it was renamed.
pub struct StagingDir {
    path: PathBuf,
    _locked: File,
}

impl StagingDir {
    /// Creates a staging dir beside its target, and removes abandoned ones.
    pub fn create_beside(place: &Path) -> Result<Self> {
        let begin = format!(".{}.tmp-", place.file_name().unwrap_or_default().to_string_lossy());
        let path = place.with_file_name(format!("{begin}{}", random_suffix()));
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            let locked = File::open(&path)?;
            // Some file systems do not support locks.
            let _ = locked.try_lock();
            Ok(locked)
        };
        let failed = |source: io::Error| Error::from(FileWriteError::from_io("create", place, source));
        let locked = create().map_err(failed)?;
        let staged = StagingDir { path, _locked: locked };
        for left in staged.find_abandoned(&begin) {
            let _ = std::fs::remove_dir_all(left);
        }
        Ok(staged)
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns staging dirs whose processes have ended.
    fn find_abandoned(&self, begin: &str) -> Vec<PathBuf> {
        let beside =
            self.path.parent().and_then(|parent| std::fs::read_dir(parent).ok()).into_iter().flatten().flatten();
        let is_left = |entry: &std::fs::DirEntry| {
            let name = entry.file_name();
            name.to_str().and_then(|name| name.strip_prefix(begin)).is_some_and(is_random_suffix)
                && entry.path() != self.path
                && File::open(entry.path()).is_ok_and(|folder| folder.try_lock().is_ok())
        };
        beside.filter(is_left).map(|entry| entry.path()).collect()
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // Errors cannot be reported here.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_staging_dirs_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let names = || {
            let entries = std::fs::read_dir(home.path()).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names
        };
        let place = home.path().join("made");
        let others = [
            ".made.tmp-1234",
            ".made.tmp-000000000000000x",
            ".other.tmp-0000000000000000",
            "made.tmp-0000000000000000",
        ];
        for name in others.iter().chain(&[".made.tmp-0000000000000000"]) {
            std::fs::create_dir(home.path().join(name)).unwrap();
        }
        let mut expected: Vec<_> = others.map(str::to_owned).into();
        let in_use = StagingDir::create_beside(&place).unwrap();
        std::fs::write(in_use.path().join("a"), "").unwrap();
        let next = StagingDir::create_beside(&place).unwrap();
        let name = |staged: &StagingDir| staged.path().file_name().unwrap().to_str().unwrap().to_owned();
        expected.extend([name(&in_use), name(&next)]);
        expected.sort();
        assert_eq!(names(), expected);
        std::fs::rename(next.path(), &place).unwrap();
        drop((in_use, next));
        expected = others.map(str::to_owned).into();
        expected.push("made".to_owned());
        expected.sort();
        assert_eq!(names(), expected);
    }
}
