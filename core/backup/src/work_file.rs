//! Local files for data on their way to a backup location. They have no name, so that no kill leaves them behind.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::file::FileWriteError;
use etcdsh_base::memory::read_free_memory;
use etcdsh_storage::format::archive::DatabaseFile;

use super::prelude::*;

/// Creates a file that has no name. It is removed with its last handle.
pub(crate) fn create_unnamed_file_in(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    tempfile::tempfile_in(directory)
}

/// Creates a file without a name in the state directory.
///
/// # Errors
/// The state directory cannot be written.
pub(crate) fn create_unnamed_file(dirs: &CallerDirs) -> Result<File> {
    Ok(create_unnamed_file_in(&dirs.state).map_err(|error| FileWriteError::from_io("write to", &dirs.state, error))?)
}

/// Explains why the state directory is used, if writing to it failed.
pub(crate) fn explain_work_file(ctx: &CallContext<'_>, source: Error) -> Error {
    match source.code() {
        codes::DISK_FULL | codes::FILE_FAILED => {
            WorkFileFailed { directory: ctx.caller_dirs().state.clone(), source }.into()
        }
        _ => source,
    }
}

/// Creates the file for a plain snapshot, and opens it. Without /proc it needs a name, and a later call removes it
/// after a kill.
pub(crate) fn create_work_file(ctx: &CallContext<'_>, in_memory: bool) -> Result<(DatabaseFile, File)> {
    let state = &ctx.caller_dirs().state;
    let work = if in_memory {
        DatabaseFile::create_in_memory(state)?
    } else {
        let unnamed = create_unnamed_file(ctx.caller_dirs()).map_err(|error| explain_work_file(ctx, error))?;
        let handles = Path::new(if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" });
        let path = handles.join(unnamed.as_raw_fd().to_string());
        if path.exists() {
            DatabaseFile::from_copy(state, path, unnamed)
        } else {
            DatabaseFile::create_temporary(state, &state.join("unpacked"), false)?
        }
    };

    let file = OpenOptions::new().read(true).write(true).open(work.data_path());
    Ok((work, file.map_err(|source| FileWriteError::from_io("write to", state, source))?))
}

/// Returns true if a file takes at most a quarter of the free memory. The host may be that of a member.
pub(crate) fn fits_in_memory(size: i64) -> bool {
    read_free_memory().is_some_and(|free| ByteSize(size) <= ByteSize::new(free / 4))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot store the snapshot in {} while it is checked and uploaded", directory.display())]
#[info(code = source.code())]
#[help(
    "no backup was saved; free enough space there for one snapshot, or set XDG_STATE_HOME to a writable directory on a larger disk"
)]
struct WorkFileFailed {
    directory: PathBuf,
    source: Error,
}
