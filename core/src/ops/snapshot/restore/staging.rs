//! Creation of data dirs in a staging dir.

use std::path::{Path, PathBuf};

use super::hosts::run_in_parallel;
use crate::caller_dirs::CallerDirs;
use crate::context::CallContext;
use crate::error::Result;
use crate::file::StagingDir;
use crate::format::bolt::BoltFile;
use crate::format::storage_error::{StorageError, StorageFileError};
use crate::offline;
use crate::restore::{RestoreSpec, check_free_space, restore_data_dir};

/// The snapshot that data dirs are created from.
#[derive(Debug, Clone, Copy)]
pub(super) struct RestoreSource<'s> {
    pub(super) file: &'s Path,
    /// The SHA-256 of the checked data, in hex.
    pub(super) sha256: &'s str,
}

impl RestoreSource<'_> {
    /// Creates data dirs in parallel, each under its own name. The file is read once per member, so its hash is compared each time: members
    /// would differ if the file were replaced in between.
    pub(super) async fn create_data_dirs(
        self,
        ctx: &CallContext<'_>,
        specs: impl Iterator<Item = &RestoreSpec>,
        folder: &Path,
    ) -> Result<()> {
        let make = async |spec: &RestoreSpec| {
            let spec = RestoreSpec { data_dir: data_dir_in(folder, spec), ..spec.clone() };
            let checked = self.sha256.to_owned();
            let make = move |image: &BoltFile| match restore_data_dir(image, &spec)?.sha256 == checked {
                true => Ok(()),
                false => Err(StorageError::new(image.file_location(), StorageFileError::Changed).into()),
            };
            offline::create_from_file(ctx, "file", self.file, make).await
        };
        run_in_parallel(specs, make).await.map(drop)
    }
}

/// Returns the path of a member's data dir in a folder.
pub(super) fn data_dir_in(folder: &Path, spec: &RestoreSpec) -> PathBuf {
    folder.join(spec.data_dir.file_name().unwrap_or_default())
}

/// Creates a staging dir for a restore on hosts, with enough space for all members.
pub(super) fn create_staging_dir(places: &CallerDirs, members: usize, size: u64) -> Result<StagingDir> {
    let folder = places.state.join("restore");
    let staged = StagingDir::create_beside(&folder.join("made"))?;
    let has_room = check_free_space(&folder, members, size).map_err(|error| {
        error
            .for_argument("hosts")
            .with_help("all data dirs are created in that folder first. It may be a link to a folder on another disk")
    });
    has_room.map(|()| staged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::OperationRunner;
    use crate::context::CancelToken;
    use etcdsh_storage::fixtures::{default_spec, small_snapshot};

    #[test]
    fn replaced_snapshot_is_refused() {
        let (checked, newer) = (small_snapshot(100), small_snapshot(200));
        let home = tempfile::tempdir().unwrap();
        let places = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let image = BoltFile::open(&checked.path).unwrap();
        let sha256 = restore_data_dir(&image, &default_spec(&home.path().join("first"))).unwrap().sha256;
        let create_data_dir = |name: &str| {
            let (source, spec) =
                (RestoreSource { file: &checked.path, sha256: &sha256 }, default_spec(&home.path().join(name)));
            let ctx = CallContext::without_cluster(&places, &|_| {}, &CancelToken::new());
            OperationRunner::new().unwrap().block_on(source.create_data_dirs(&ctx, [&spec].into_iter(), home.path()))
        };
        create_data_dir("second").unwrap();
        std::fs::rename(&newer.path, &checked.path).unwrap();
        let error = create_data_dir("third").unwrap_err();
        assert_eq!((error.code(), error.argument_name()), ("file_changed", Some("file")), "{error}");
    }

    #[test]
    fn staging_dir_may_be_on_another_disk() {
        let home = tempfile::tempdir().unwrap();
        let places = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let disk = home.path().join("disk");
        std::fs::create_dir_all(&places.state).unwrap();
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, places.state.join("restore")).unwrap();
        let staged = create_staging_dir(&places, 3, 1).unwrap();
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 1);
        drop(staged);
        let Err(error) = create_staging_dir(&places, 3, u64::MAX) else { panic!("there is room") };
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 0);
        assert_eq!((error.code(), error.argument_name()), ("disk_full", Some("hosts")));
        assert!(error.help().unwrap().contains(" link "), "{error:?}");
    }
}
