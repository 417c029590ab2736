//! The functions for files and directories.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use etcdsh_core::args;
use etcdsh_core::args::{Args, BadArgument};
use etcdsh_core::error::{Error, ErrorInfo, Result};
use etcdsh_core::frontend::predicted_files::{PredictedFile, find_file, list_predicted};
use etcdsh_core::text_file::{decode_text, read_text_up_to};
use etcdsh_core::units::{ByteSize, KeyBytes, UtcTimestamp};
use etcdsh_core::value::{Record, Value, to_value};
use rustix::io::Errno;

use super::IoCall;
use crate::script::session::ScriptSession;

/// Limit for a file that a script reads.
const MAX_FILE_MIB: u64 = 64;

args! {
    /// Arguments of `read_file` and `file_exists`.
    pub struct FilePathArgs(
        /// Path of the file.
        path: PathBuf,
    ) {}
}

args! {
    /// Arguments of `write_file`.
    pub struct WriteFileArgs(
        /// Path of the file. Its directory must exist.
        path: PathBuf,
        /// Content to write.
        content: KeyBytes,
    ) {
        /// Append the content to the file.
        append: bool,
        /// Permissions in octal, such as 644. By default, an existing file keeps its mode and a new file gets 600.
        mode: Option<String>,
        /// Print what would be written instead of writing it. Defaults to true in a dry run of the script.
        dry_run: bool,
    }
}

args! {
    /// Arguments of `delete_file`.
    pub struct DeleteFileArgs(
        /// Path of the file.
        path: PathBuf,
    ) {
        /// Do nothing if the file does not exist.
        if_exists: bool,
        /// Print the path instead of deleting the file. Defaults to true in a dry run of the script.
        dry_run: bool,
    }
}

args! {
    /// Arguments of `list_dir`.
    pub struct ListDirArgs(
        /// Path of the directory.
        path: PathBuf,
    ) {}
}

args! {
    /// Arguments of `create_dir`.
    pub struct CreateDirArgs(
        /// Path of the directory.
        path: PathBuf,
    ) {
        /// Permissions of the new directories in octal, which the umask reduces; by default 700.
        mode: Option<String>,
        /// Print the path instead of creating the directory. Defaults to true in a dry run of the script.
        dry_run: bool,
    }
}

etcdsh_core::record! {
    /// An entry of a directory.
    pub struct ListedFile {
        /// Name within the directory.
        name: String,
        /// Absolute path.
        path: String,
        /// True for a directory.
        is_dir: bool,
        /// Size of the file.
        size: ByteSize,
        /// Time of the last change of its content.
        modified: UtcTimestamp,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum FileCallError {
    #[error("cannot read {}", path.display())]
    #[info(code = "unreadable")]
    #[help(if source.kind() == io::ErrorKind::NotFound, "check the path, or test it first with file_exists(path)")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("cannot write {}", path.display())]
    #[info(code = "unwritable")]
    #[help("check that the directory exists and is writable, and that the disk has free space")]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("cannot delete {}", path.display())]
    #[info(code = "unwritable")]
    #[help(if source.kind() == io::ErrorKind::NotFound, "check the path, or pass `if_exists: true`")]
    #[help("pass the path of a file in a writable directory")]
    Undeletable { path: PathBuf, source: io::Error },
    #[error("cannot create the directory {}", path.display())]
    #[info(code = "unwritable")]
    #[help("check that its parent is a writable directory, and that no file has its name")]
    NoDirectory { path: PathBuf, source: io::Error },
}

impl IoCall<'_> {
    /// Changes files. A dry run and a simulation only predict what would then be at their paths.
    fn change_files(
        &self,
        args: &Record,
        effect: &str,
        paths: &[&Path],
        predict: &dyn Fn() -> PredictedFile,
        work: &dyn Fn() -> Result<(), FileCallError>,
    ) -> Result<Value> {
        let session = self.session;
        if self.skip_effect(effect) {
            // In a real run, this was only a preview.
            if session.is_dry_run() {
                for path in paths {
                    session.dry_run.files.insert(path, predict());
                }
            }
            return Ok(Value::Null);
        }

        let result = self.execute(args, || work().map(|()| Value::Null).map_err(Error::from))?;
        for path in paths {
            if let Some(simulation) = session.simulation() {
                simulation.files.insert(path, predict());
            }
            session.dry_run.files.remove(path);
        }
        Ok(result)
    }
}

pub(super) fn file_exists(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let FilePathArgs { path } = FilePathArgs::read(args.clone())?;

    call.execute(&args, || match find_file(&call.session.view_files(), &path) {
        PredictedFile::OnDisk(actual) => match actual.try_exists() {
            Err(source) if source.kind() != io::ErrorKind::NotADirectory => {
                Err(FileCallError::Unreadable { path, source }.into())
            }
            exists => Ok(Value::Bool(exists.unwrap_or(false))),
        },
        predicted => Ok(Value::Bool(predicted != PredictedFile::Absent)),
    })
}

pub(super) fn read_file(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let FilePathArgs { path } = FilePathArgs::read(args.clone())?;

    call.execute(&args, || match read_content(call.session, &path) {
        Ok(text) => Ok(Value::Text(text)),
        Err(source) => Err(FileCallError::Unreadable { path, source }.into()),
    })
}

fn read_content(session: &ScriptSession, path: &Path) -> io::Result<String> {
    match find_file(&session.view_files(), path) {
        PredictedFile::Absent => Err(Errno::NOENT.into()),
        PredictedFile::Directory => Err(Errno::ISDIR.into()),
        PredictedFile::Content(content) => decode_text(&content),
        PredictedFile::OnDisk(actual) => read_limited(&actual),
    }
}

fn read_limited(path: &Path) -> io::Result<String> {
    // Ctrl-C could not end the wait for a pipe or a device.
    check_regular_file(&path.metadata()?)?;
    read_text_up_to(path, MAX_FILE_MIB)
}

fn check_regular_file(file: &std::fs::Metadata) -> io::Result<()> {
    if file.is_file() { Ok(()) } else { Err(io::Error::other("the path is a directory, a pipe or a device")) }
}

fn parse_mode(mode: String) -> Result<u32, BadArgument> {
    let bits = u32::from_str_radix(&mode, 8).ok().filter(|bits| *bits <= 0o777);
    bits.ok_or_else(|| BadArgument::invalid("mode", "is not three octal digits", "pass a string such as \"644\""))
}

pub(super) fn write_file(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let WriteFileArgs { path, content, append, mode, .. } = WriteFileArgs::read(args.clone())?;
    let mode = mode.map(parse_mode).transpose()?;

    // A dry run goes on without the directory, because a program that it has skipped may create it.
    let has_directory = path.parent().is_none_or(|directory| match find_file(&call.session.view_files(), directory) {
        PredictedFile::OnDisk(actual) => actual.is_dir(),
        predicted => predicted == PredictedFile::Directory,
    });
    let effect = if has_directory {
        format!("write {} to {}", ByteSize::new(content.0.len() as u64), path.display())
    } else {
        format!("fail to write {}: its directory does not exist", path.display())
    };

    let predict = || {
        let mut whole = match (append, find_file(&call.session.view_files(), &path)) {
            (true, PredictedFile::Content(earlier)) => earlier,
            (true, PredictedFile::OnDisk(actual)) => read_limited(&actual).unwrap_or_default().into_bytes(),
            _ => Vec::new(),
        };
        whole.extend_from_slice(&content.0);
        PredictedFile::Content(whole)
    };
    call.change_files(&args, &effect, &[&path], &predict, &|| {
        write_content(&path, &content.0, append, mode)
            .map_err(|source| FileCallError::Unwritable { path: path.clone(), source })
    })
}

/// Appends to a file, or replaces it by a new one with the same owner and permissions.
fn write_content(path: &Path, content: &[u8], append: bool, mode: Option<u32>) -> io::Result<()> {
    // Such a link leads to an open file of this process, such as its output.
    if path.read_link().is_ok_and(|target| target.starts_with("/proc")) {
        return Err(io::Error::other("the path is a stream such as standard output; use print or debug instead"));
    }

    let old = path.metadata().ok();
    if let Some(old) = &old {
        check_regular_file(old)?;
    }

    let write = |mut file: &File, mode: Option<u32>| -> io::Result<()> {
        if let Some(mode) = mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(content)?;
        file.sync_all()
    };
    if append {
        return write(&OpenOptions::new().append(true).create(true).mode(0o600).open(path)?, mode);
    }

    // A link stays, and its target is replaced.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let part = path.with_file_name(format!(".etcdsh-{}-{}.part", std::process::id(), UtcTimestamp::now().0));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
    if let Some(old) = &old {
        // Only root may give a file to another user.
        let _ = std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid()));
    }

    let mode = mode.or(old.map(|old| old.mode() & 0o777));
    let written = write(&file, mode).and_then(|()| std::fs::rename(&part, path));
    if written.is_err() {
        let _ = std::fs::remove_file(&part);
    }
    written
}

pub(super) fn delete_file(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let DeleteFileArgs { path, if_exists, .. } = DeleteFileArgs::read(args.clone())?;
    let explain = |source| FileCallError::Undeletable { path: path.clone(), source };
    let delete = || match std::fs::remove_file(&path) {
        Err(error) if if_exists && error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted.map_err(explain),
    };

    // A dry run goes on without the file, because a program that it has skipped may create it.
    let effect = match describe_file(call.session, &path) {
        Ok(file) if file.is_dir => return Err(explain(Errno::ISDIR.into()).into()),
        Ok(_) => format!("delete {}", path.display()),
        Err(error) if if_exists && error.kind() == io::ErrorKind::NotFound => {
            format!("delete nothing, because {} does not exist", path.display())
        }
        Err(error) => format!("fail to delete {}: {error}", path.display()),
    };
    let result = call.change_files(&args, &effect, &[&path], &|| PredictedFile::Absent, &delete)?;

    // A snapshot that this dry run has saved would be in the way of the real run.
    if call.session.dry_run.outputs.has_created(&path) && path.is_file() {
        delete()?;
    }
    Ok(result)
}

pub(super) fn create_dir(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let CreateDirArgs { path, mode, .. } = CreateDirArgs::read(args.clone())?;
    let mode = mode.map(parse_mode).transpose()?.unwrap_or(0o700);
    let explain = |source| FileCallError::NoDirectory { path: path.clone(), source };

    let mut missing = Vec::new();
    for directory in path.ancestors() {
        match describe_file(call.session, directory) {
            Ok(file) if file.is_dir || directory.is_dir() => break,
            Ok(_) => return Err(explain(Errno::NOTDIR.into()).into()),
            Err(_) => missing.push(directory),
        }
    }

    let verb = if missing.is_empty() { "keep" } else { "create" };
    let effect = format!("{verb} the directory {}", path.display());
    call.change_files(&args, &effect, &missing, &|| PredictedFile::Directory, &|| {
        DirBuilder::new().recursive(true).mode(mode).create(&path).map_err(explain)
    })
}

pub(super) fn list_dir(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let ListDirArgs { path } = ListDirArgs::read(args.clone())?;

    call.execute(&args, || match read_entries(call.session, &path) {
        Ok(files) => to_value(&files).map_err(Error::internal),
        Err(source) => Err(FileCallError::Unreadable { path, source }.into()),
    })
}

fn read_entries(session: &ScriptSession, directory: &Path) -> io::Result<Vec<ListedFile>> {
    let mut paths = list_predicted(&session.view_files(), directory);
    match find_file(&session.view_files(), directory) {
        PredictedFile::Absent => return Err(Errno::NOENT.into()),
        PredictedFile::Content(_) => return Err(Errno::NOTDIR.into()),
        PredictedFile::Directory => {}
        PredictedFile::OnDisk(actual) => {
            for entry in actual.read_dir()? {
                paths.insert(entry?.path());
            }
        }
    }

    let mut files = Vec::new();
    for path in paths {
        match describe_file(session, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => files.push(file?),
        }
    }
    Ok(files)
}

fn describe_file(session: &ScriptSession, path: &Path) -> io::Result<ListedFile> {
    let (is_dir, size, modified) = match find_file(&session.view_files(), path) {
        PredictedFile::Absent => return Err(Errno::NOENT.into()),
        PredictedFile::Directory => (true, 0, session.now()),
        PredictedFile::Content(content) => (false, content.len() as u64, session.now()),
        PredictedFile::OnDisk(actual) => {
            let file = actual.symlink_metadata()?;
            let modified = file.mtime().saturating_mul(1_000_000_000).saturating_add(file.mtime_nsec());
            (file.is_dir(), file.len(), UtcTimestamp(modified))
        }
    };

    Ok(ListedFile {
        name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        path: PathBuf::from_iter(path.components()).to_string_lossy().into_owned(),
        is_dir,
        size: ByteSize::new(size),
        modified,
    })
}
