//! Errors of reading a storage file, with the location of each. A reader returns the first [`StorageError`]; a check
//! continues and collects them.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use itertools::Itertools;

use super::{bolt, changes, mvcc, proto, schema, snap, trailer, wal};
use crate::error::ErrorInfo;

/// Help for corruption that affects only some pages, rows or records, so that the rest may still be useful.
pub const SALVAGE_HELP: &str =
    "use another backup; `keys --db FILE --skip-hash-check` reads the intact keys from this file";

/// The result of reading a storage file.
pub type Result<T, E = StorageError> = std::result::Result<T, E>;

/// A location in a file, as exact as it is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileLocation {
    pub file: Option<PathBuf>,
    /// The bucket, as printable text.
    pub bucket: Option<String>,
    /// The page number.
    pub page: Option<u64>,
    /// The element of that page, counted from zero.
    pub element: Option<u32>,
    /// The offset in the file, in bytes.
    pub offset: Option<u64>,
}

impl FileLocation {
    /// Returns the location of a whole file.
    pub fn for_file(path: &Path) -> Self {
        FileLocation { file: Some(path.to_owned()), ..FileLocation::default() }
    }

    /// Returns the same location with an offset.
    #[must_use]
    pub(crate) fn at_offset(mut self, offset: u64) -> Self {
        self.offset = Some(offset);
        self
    }

    /// Returns the same location within a bucket.
    #[must_use]
    pub fn in_bucket(mut self, name: &[u8]) -> Self {
        self.bucket = Some(escape_name(name));
        self
    }

    /// Describes the position within the file. The text is empty for the file as a whole.
    pub fn describe_position(&self) -> String {
        let page = self.page.map(|page| format!("page {page}"));
        let element = self.element.map(|element| format!("element {element}"));
        let offset = self.offset.map(|offset| format!("byte {offset}"));
        let bucket = self.bucket.as_ref().map(|bucket| format!("bucket {bucket}"));
        [bucket, page, element, offset].into_iter().flatten().join(", ")
    }
}

impl fmt::Display for FileLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let position = self.describe_position();
        match &self.file {
            Some(file) if position.is_empty() => write!(f, "{}", file.display()),
            Some(file) => write!(f, "{}, {position}", file.display()),
            None => f.write_str(&position),
        }
    }
}

/// Shows a name from a file as printable ASCII, escaped and truncated after 64 bytes.
pub fn escape_name(name: &[u8]) -> String {
    const LONGEST: usize = 64;
    let cut = if name.len() >= LONGEST { "…" } else { "" };
    format!("{}{cut}", name.get(..LONGEST).unwrap_or(name).escape_ascii())
}

/// The cause of a storage error, by file format.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = _0.code())]
#[help(_0.help())]
#[non_exhaustive]
pub enum StorageErrorKind {
    #[error(transparent)]
    File(#[from] StorageFileError),
    #[error(transparent)]
    Bolt(#[from] bolt::BoltError),
    #[error(transparent)]
    Trailer(#[from] trailer::SnapshotHashError),
    #[error(transparent)]
    Row(#[from] mvcc::RowError),
    #[error(transparent)]
    Record(#[from] schema::RecordError),
    #[error(transparent)]
    Wal(#[from] wal::WalError),
    #[error(transparent)]
    Snap(#[from] snap::SnapFileError),
    #[error(transparent)]
    Segment(#[from] changes::SegmentError),
    /// A protobuf message is corrupt.
    #[error(transparent)]
    #[info(code = "protobuf_damaged")]
    Proto(#[from] proto::ProtobufError),
}

/// An error that concerns a file as a whole.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
pub enum StorageFileError {
    #[error("cannot read the file")]
    #[info(code = "file_unreadable")]
    #[help(if _0.kind() == ErrorKind::NotFound, "check the path; relative paths are resolved from the current directory")]
    #[help(if _0.kind() == ErrorKind::PermissionDenied, "run the command as root or as the user that runs etcd")]
    Read(#[source] std::io::Error),
    #[error("the file cannot be decrypted because it was modified or truncated")]
    #[info(code = "encryption_damaged")]
    #[help("use another backup, or another copy of this backup")]
    Undecryptable,
    #[error("cannot write the file")]
    #[info(code = crate::file::io_error_code(_0))]
    #[help("no file was saved; free some disk space or use another disk, and try again")]
    Write(#[source] std::io::Error),
    #[error("cannot sort the keys in a temporary file in {}", directory.display())]
    #[info(code = crate::file::io_error_code(source))]
    #[help("set TMPDIR to a writable directory with enough free space, or read fewer keys at a time")]
    Spill { directory: PathBuf, source: std::io::Error },
    #[error("the path is not a regular file")]
    #[info(code = "not_a_file")]
    #[help("pass a snapshot file or the data directory of a stopped member; save piped data to a file first")]
    NotAFile,
    #[error("the file is in use by a running etcd")]
    #[info(code = "file_in_use")]
    #[help("stop the etcd process first, or take a snapshot with `snapshot save`")]
    InUse,
    #[error("the file changed while it was being read")]
    #[info(code = "file_changed")]
    #[help("try again when no process is writing to the file; a copy of a live database is not a backup")]
    Changed,
    #[error("the database has no `key` bucket, in which etcd stores its keys")]
    #[info(code = "store_missing")]
    #[help("the file is not an etcd database; use another file")]
    KeyBucketMissing,
    #[error("no data can be read from the file: the pages that point to the data are corrupt")]
    #[info(code = "nothing_left")]
    #[help("use another backup; `snapshot verify` shows where this file is corrupt")]
    NothingReadable,
    #[error("interrupted")]
    #[info(code = "interrupted")]
    Stopped,
}

/// An error in a storage file, with its location.
#[derive(Debug, ErrorInfo)]
#[info(code = self.error_kind().code())]
#[help(self.error_kind().help())]
pub struct StorageError(Box<(FileLocation, StorageErrorKind)>);

impl StorageError {
    /// Creates an error from a location and a cause.
    pub fn new(location: FileLocation, cause: impl Into<StorageErrorKind>) -> Self {
        StorageError(Box::new((location, cause.into())))
    }

    pub fn file_location(&self) -> &FileLocation {
        &self.0.0
    }

    /// Returns the cause.
    pub fn error_kind(&self) -> &StorageErrorKind {
        &self.0.1
    }

    /// Returns the cause without the location.
    #[cfg(test)]
    pub(crate) fn into_error_kind(self) -> StorageErrorKind {
        self.0.1
    }

    /// Returns whether all rows are present and unchanged, as far as that can be known.
    pub fn is_harmless(&self) -> bool {
        match self.error_kind() {
            StorageErrorKind::Bolt(cause) => cause.is_harmless(),
            StorageErrorKind::Trailer(cause) => cause.is_harmless(),
            StorageErrorKind::Row(cause) => cause.is_harmless(),
            _ => false,
        }
    }

    /// Returns `Ok` for errors that are [`StorageError::is_harmless`].
    pub(super) fn ignore_harmless(self) -> Result<()> {
        if self.is_harmless() { Ok(()) } else { Err(self) }
    }

    /// Returns whether the file can no longer be read, so that continuing would only repeat the error.
    pub(crate) fn stops_reading(&self) -> bool {
        matches!(self.error_kind(), StorageErrorKind::File(_))
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.file_location().to_string();
        let colon = if location.is_empty() { "" } else { ": " };
        write!(f, "{location}{colon}{}", self.error_kind())
    }
}

impl std::error::Error for StorageError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.error_kind().source()
    }
}
