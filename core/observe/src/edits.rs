//! The edits of many keys. They are kept in a file, so that memory use does not depend on their number.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcdsh_base::error::Result;
use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_base::id::{LeaseId, Revision};
use etcdsh_base::units::KeyBytes;
use etcdsh_client::rpc::{KeyComparison, KeyEdit};
use itertools::Itertools;

use crate::call::context::CallContext;
use crate::keys::{NAMED_KEYS, ObservedKeys};

/// The first bytes of such a file, with the version of its format. Each edit follows as four numbers of eight bytes,
/// little-endian: the lengths of the key and the value (all ones for a deletion), the lease and the revision. Then come
/// the key and the value.
const HEADER: &[u8] = b"etcdsh edits 1\n";
const DELETION: u64 = u64::MAX;

pub struct EditWriter {
    file: BufWriter<File>,
    path: PathBuf,
}

impl EditWriter {
    pub fn create(path: &Path) -> Result<Self> {
        let failed = |source| FileWriteError::from_io("create", path, source);
        let mut file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
        file.write_all(HEADER).map_err(failed)?;
        Ok(EditWriter { file: BufWriter::new(file), path: path.to_owned() })
    }

    /// Creates a file without a name, which is gone when the process ends.
    pub fn create_temporary(ctx: &CallContext<'_>) -> Result<Self> {
        Self::create(&StagingDir::create_beside(&ctx.caller_dirs().state.join("input"))?.path().join("edits"))
    }

    pub fn add_edit(&mut self, KeyEdit { key, value, lease, unchanged }: &KeyEdit) -> Result<()> {
        let length = value.as_ref().map_or(DELETION, |value| value.len() as u64);
        let numbers = [key.len() as u64, length, lease.map_or(0, |lease| lease.0), unchanged.0.cast_unsigned()]
            .map(u64::to_le_bytes);

        for part in [numbers.as_flattened(), key, value.as_deref().unwrap_or_default()] {
            self.file.write_all(part).map_err(|source| FileWriteError::from_io("write to", &self.path, source))?;
        }
        Ok(())
    }

    pub fn finish(self, is_synced: bool) -> Result<EditFile> {
        let failed = |source| FileWriteError::from_io("write to", &self.path, source);
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error).map_err(failed)?;
        if is_synced {
            file.sync_all().map_err(failed)?;
        }
        Ok(EditFile { file: Arc::new(file), path: self.path })
    }
}

#[derive(Debug, Clone)]
pub struct EditFile {
    file: Arc<File>,
    path: PathBuf,
}

impl PartialEq for EditFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for EditFile {}

impl EditFile {
    pub fn open(path: &Path) -> Result<Self> {
        let file = File::open(path).map_err(|source| FileWriteError::from_io("open", path, source))?;
        Ok(EditFile { file: Arc::new(file), path: path.to_owned() })
    }

    /// Starts to read the edits. Readers share their position, so there can be only one at a time.
    pub fn read_edits(&self) -> Result<EditReader<'_>> {
        let failed = |source| FileWriteError::from_io("read", &self.path, source);
        let mut file = BufReader::new(&*self.file);
        file.rewind().map_err(failed)?;

        let mut header = [0; HEADER.len()];
        file.read_exact(&mut header).map_err(failed)?;
        if header != HEADER {
            return Err(failed(io::Error::other("its format is unknown")).into());
        }
        Ok(EditReader { file, path: &self.path })
    }

    /// Returns the edits sorted by key. It holds the keys in memory, but not the values.
    pub fn sort_edits(&self, mut sorted: EditWriter) -> Result<EditFile> {
        let mut reader = self.read_edits()?;
        let mut index = Vec::new();
        let mut offset = HEADER.len();
        while let Some(edit) = reader.read_edit()? {
            let length = 32 + edit.key.len() + edit.value.map_or(0, |value| value.len());
            index.push((edit.key, offset as u64));
            offset += length;
        }

        index.sort_unstable();
        for (_, offset) in index {
            reader
                .file
                .seek(io::SeekFrom::Start(offset))
                .map_err(|source| FileWriteError::from_io("read", &self.path, source))?;
            if let Some(edit) = reader.read_edit()? {
                sorted.add_edit(&edit)?;
            }
        }
        sorted.finish(false)
    }
}

pub struct EditReader<'f> {
    file: BufReader<&'f File>,
    path: &'f Path,
}

impl EditReader<'_> {
    pub fn read_edit(&mut self) -> Result<Option<KeyEdit>> {
        Ok(self.decode_edit().map_err(|source| FileWriteError::from_io("read", self.path, source))?)
    }

    fn decode_edit(&mut self) -> io::Result<Option<KeyEdit>> {
        let file = &mut self.file;
        if file.fill_buf()?.is_empty() {
            return Ok(None);
        }

        let mut numbers = [[0; 8]; 4];
        file.read_exact(numbers.as_flattened_mut())?;
        let [key_length, value_length, lease, unchanged] = numbers.map(u64::from_le_bytes);
        let mut read_bytes = |length: u64| {
            let mut bytes = Vec::with_capacity(length.min(1 << 20).try_into().unwrap_or(0));
            let is_whole = file.by_ref().take(length).read_to_end(&mut bytes)? as u64 == length;
            if is_whole { Ok(bytes) } else { Err(io::Error::from(io::ErrorKind::UnexpectedEof)) }
        };

        let key = read_bytes(key_length)?;
        let value = if value_length == DELETION { None } else { Some(read_bytes(value_length)?) };
        Ok(Some(KeyEdit {
            key,
            value,
            lease: (lease != 0).then_some(LeaseId(lease)),
            unchanged: Revision(unchanged.cast_signed()),
        }))
    }

    /// Reads up to a number of edits, and stops after the one that reaches a number of bytes.
    pub fn read_batch(&mut self, count: usize, mut bytes: usize) -> Result<Vec<KeyEdit>> {
        let mut batch = Vec::new();
        while batch.len() < count
            && bytes > 0
            && let Some(edit) = self.read_edit()?
        {
            bytes = bytes.saturating_sub(edit.key.len() + edit.value.as_ref().map_or(0, Vec::len));
            batch.push(edit);
        }
        Ok(batch)
    }
}

/// A file beside a list of edits, with one byte for each: 1 if the edit may have been applied. It is written before
/// each request, so that the undo of an interrupted run leaves the other keys alone.
pub struct SentMarks(File, PathBuf);

impl SentMarks {
    pub fn create(list: &Path) -> Result<Self> {
        let path = list.with_extension("sent");
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        Ok(SentMarks(file.map_err(|source| FileWriteError::from_io("create", &path, source))?, path))
    }

    pub fn mark(&self, edits: Range<usize>, is_sent: bool) -> Result<()> {
        let written = self.0.write_all_at(&vec![is_sent.into(); edits.len()], edits.start as u64);
        Ok(written.map_err(|source| FileWriteError::from_io("write to", &self.1, source))?)
    }

    /// Returns for each edit whether it may have been applied. Without the file, any may have been.
    pub fn read(list: &Path) -> impl Iterator<Item = bool> + use<> {
        let marks = std::fs::read(list.with_extension("sent")).ok();
        let rest = std::iter::repeat(marks.is_none());
        marks.into_iter().flatten().map(|mark| mark != 0).chain(rest)
    }
}

/// The difference between the keys of a cluster at one revision and what they should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDifference {
    pub edits: EditFile,
    pub created: ObservedKeys,
    pub changed: ObservedKeys,
    pub deleted: ObservedKeys,
    /// True if no key exists among those that are created.
    pub is_range_empty: bool,
    /// Comparisons of other keys, which every transaction includes.
    pub guards: Vec<KeyComparison>,
}

impl KeyDifference {
    pub fn count(&self) -> i64 {
        self.created.count + self.changed.count + self.deleted.count
    }

    pub fn describe(&self) -> String {
        let parts = [("create", &self.created), ("change", &self.changed), ("delete", &self.deleted)];
        parts
            .iter()
            .filter(|(_, keys)| keys.count > 0)
            .map(|(verb, keys)| format!("{verb} {}", keys.describe()))
            .join("; ")
    }
}

/// Collects the edits of a difference, which must be sorted by key.
pub struct DifferenceBuilder {
    writer: EditWriter,
    /// The keys that are created, changed and deleted.
    keys: [ObservedKeys; 3],
}

impl DifferenceBuilder {
    pub fn new(ctx: &CallContext<'_>, revision: Revision) -> Result<Self> {
        let none = || ObservedKeys { revision, count: 0, first: Vec::new(), mod_revision: None, kubernetes: None };
        Ok(DifferenceBuilder { writer: EditWriter::create_temporary(ctx)?, keys: [none(), none(), none()] })
    }

    pub fn add_edit(&mut self, edit: &KeyEdit) -> Result<()> {
        let [created, changed, deleted] = &mut self.keys;
        let keys = match (&edit.value, edit.unchanged) {
            (None, _) => deleted,
            (_, Revision(0)) => created,
            _ => changed,
        };

        keys.count += 1;
        if keys.first.len() < NAMED_KEYS {
            keys.first.push(KeyBytes(edit.key.clone()));
        }
        self.writer.add_edit(edit)
    }

    pub fn finish(self, is_range_empty: bool) -> Result<KeyDifference> {
        let [created, changed, deleted] = self.keys;
        Ok(KeyDifference {
            edits: self.writer.finish(false)?,
            created,
            changed,
            deleted,
            is_range_empty,
            guards: Vec::new(),
        })
    }
}
