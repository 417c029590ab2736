//! Merged segments: many parts in one file, so that a week of changes has hundreds of files instead of a hundred
//! thousand.
//!
//! The parts keep their bytes, so merging needs no private key. A merged file is made only of committed parts, so it
//! counts whoever wrote it. Its index is written last.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::file::FileWriteError;
use etcdsh_storage::format::encryption::Recipients;

use super::segment::{SegmentPart, SegmentRange, choose_data_end, hash_bytes, parse_data_end};
use super::{LOG_FORMAT, parse_stored, to_json_line};
use crate::identity::compute_short_hash;
use crate::prelude::*;
use crate::work_file::create_unnamed_file;

pub(super) const MERGED_DIR: &str = "merged";
/// The size at which a merged file is full.
pub(super) const MERGED_SIZE: u64 = 64 << 20;
const MAX_MERGED_PARTS: usize = 2000;
/// The size up to which a file is sent with one request.
const SMALL_FILE: u64 = 5 << 20;

/// The name of a merged file, without its extension.
#[derive(Clone)]
pub(super) struct MergedName {
    pub(super) chain: u32,
    pub(super) range: SegmentRange,
    pub(super) size: u64,
    index_hash: String,
    pub(super) is_encrypted: bool,
}

#[derive(Serialize, Deserialize)]
struct MergedIndex {
    form: u32,
    parts: Vec<SegmentPart>,
}

impl MergedIndex {
    /// Returns a hash that does not depend on how the file was saved.
    fn compute_hash(&self) -> String {
        compute_short_hash(serde_json::to_string(self).unwrap_or_default())
    }
}

impl MergedName {
    /// Parses the name of a data file or an index.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (stem, end) = name.split_once('.')?;
        let fields: Vec<&str> = stem.split('-').collect();
        let (chain, rest) = fields.split_first()?;
        let (range, &[size, hash]) = SegmentRange::parse(rest)? else { return None };
        let is_encrypted = if end == "json" { false } else { parse_data_end(end)? };
        Some(MergedName {
            chain: chain.parse().ok()?,
            range,
            size: size.parse().ok()?,
            index_hash: hash.to_owned(),
            is_encrypted,
        })
    }

    fn format_file(&self, end: &str) -> String {
        format!("{}-{}-{}-{}.{end}", self.chain, self.range, self.size, self.index_hash)
    }

    pub(super) fn data_file(&self) -> String {
        self.format_file(choose_data_end(self.is_encrypted))
    }

    pub(super) fn index_file(&self) -> String {
        self.format_file("json")
    }

    pub(super) fn parse_index(&self, bytes: &[u8]) -> Result<Vec<SegmentPart>, String> {
        let index: MergedIndex = parse_stored(bytes).map_err(|problem| format!("cannot read its index: {problem}"))?;
        if index.compute_hash() != self.index_hash {
            return Err("its index does not match the hash in the file name".to_owned());
        }
        Ok(index.parts)
    }
}

/// Sends a local file under a name that stands for its content. An earlier attempt may have sent it.
pub(super) async fn send_file(directory: &Location, name: &str, mut file: &File, shown: &Path) -> Result<()> {
    let failed = |source| Error::from(FileWriteError::from_io("read", shown, source));
    file.rewind().map_err(failed)?;
    let read_chunk = || {
        let mut chunk = Vec::new();
        file.take(SMALL_FILE).read_to_end(&mut chunk).map(|_| chunk).map_err(failed)
    };

    let mut chunk = read_chunk()?;
    if (chunk.len() as u64) < SMALL_FILE {
        if directory.create(name, chunk).await? {
            return Ok(());
        }
        // A file with other bytes is corrupt.
        return replace_file(directory, name, file, shown).await;
    }

    let size = file.metadata().map_err(failed)?.len();
    if directory.find(name).await?.is_some_and(|stored| stored.size == size) {
        return Ok(());
    }

    let mut upload = directory.start_upload(name).await?;
    while !chunk.is_empty() {
        upload.write(&chunk).await?;
        chunk = read_chunk()?;
    }
    upload.finish().await.map(drop)
}

async fn replace_file(directory: &Location, name: &str, mut file: &File, shown: &Path) -> Result<()> {
    let mut bytes = Vec::new();
    let read = file.rewind().and_then(|()| file.read_to_end(&mut bytes));
    read.map_err(|source| FileWriteError::from_io("read", shown, source))?;
    directory.replace(name, bytes).await
}

/// Appends a part to a file, encrypted if there are recipients. Returns its new description, or none if it does not
/// match its hash.
pub(super) fn append_part(
    mut output: &File,
    part: &SegmentPart,
    mut input: impl Read + Seek,
    recipients: &Recipients,
) -> io::Result<Option<SegmentPart>> {
    let source_start = input.stream_position()?;
    let start = output.seek(SeekFrom::End(0))?;
    if hash_bytes(input.by_ref().take(part.size))? != part.sha256 {
        return Ok(None);
    }

    input.seek(SeekFrom::Start(source_start))?;
    if recipients.is_empty() {
        io::copy(&mut input.take(part.size), &mut output)?;
        return Ok(Some(part.clone()));
    }

    let mut encrypted = recipients.encrypt(output)?;
    io::copy(&mut input.take(part.size), &mut encrypted)?;
    encrypted.finish()?.flush()?;

    let size = output.stream_position()? - start;
    output.seek(SeekFrom::Start(start))?;
    Ok(Some(SegmentPart { size, sha256: hash_bytes(output)?, ..part.clone() }))
}

/// A merged file that still takes parts.
struct OpenFile {
    name: MergedName,
    parts: Vec<SegmentPart>,
    file: File,
}

impl OpenFile {
    fn can_take(&self, chain: u32, is_encrypted: bool, part: &SegmentPart) -> bool {
        let is_next = self.name.chain == chain && self.name.range.last_revision == part.range.after_revision;
        let has_room = self.name.size < MERGED_SIZE && self.parts.len() < MAX_MERGED_PARTS;
        is_next && has_room && self.name.is_encrypted == is_encrypted
    }
}

/// Collects parts in a local file, and sends it whenever it is full or the next part does not continue it.
pub(super) struct MergedWriter<'m> {
    directory: Location,
    dirs: &'m CallerDirs,
    /// The keys for parts that are not encrypted yet.
    recipients: &'m Recipients,
    open: Option<OpenFile>,
    /// The files that were sent.
    pub(super) written: Vec<PathBuf>,
}

impl<'m> MergedWriter<'m> {
    pub(super) fn new(log_dir: &Location, dirs: &'m CallerDirs, recipients: &'m Recipients) -> Self {
        MergedWriter { directory: log_dir.join(MERGED_DIR), dirs, recipients, open: None, written: Vec::new() }
    }

    /// Adds a part. Returns false if its bytes do not match its hash.
    pub(super) async fn add_part(
        &mut self,
        chain: u32,
        is_input_encrypted: bool,
        part: &SegmentPart,
        input: impl Read + Seek,
    ) -> Result<bool> {
        let no_keys = Recipients::default();
        let recipients = if is_input_encrypted { &no_keys } else { self.recipients };
        let is_encrypted = is_input_encrypted || !recipients.is_empty();
        let is_continued = self.open.as_ref().is_some_and(|open| open.can_take(chain, is_encrypted, part));
        if !is_continued {
            self.flush().await?;
        }

        let OpenFile { name, parts, file } = match &mut self.open {
            Some(open) => open,
            none => {
                let name = MergedName { chain, range: part.range, size: 0, index_hash: String::new(), is_encrypted };
                none.insert(OpenFile { name, parts: Vec::new(), file: create_unnamed_file(self.dirs)? })
            }
        };

        let appended = append_part(file, part, input, recipients)
            .map_err(|source| FileWriteError::from_io("write to", &self.dirs.state, source))?;
        let Some(part) = appended else {
            if parts.is_empty() {
                self.open = None;
            }
            return Ok(false);
        };

        name.range = name.range.extend_to(part.range);
        name.size += part.size;
        parts.push(part);
        Ok(true)
    }

    /// Sends the parts that were collected.
    pub(super) async fn flush(&mut self) -> Result<()> {
        let Some(OpenFile { name, parts, file }) = self.open.take() else { return Ok(()) };
        let index = MergedIndex { form: LOG_FORMAT, parts };
        let name = MergedName { index_hash: index.compute_hash(), ..name };
        send_file(&self.directory, &name.data_file(), &file, &self.dirs.state).await?;

        let text = to_json_line(&index)?;
        if !self.directory.create(&name.index_file(), text.clone()).await? {
            self.directory.replace(&name.index_file(), text).await?;
        }
        self.written.push(self.directory.address().join(name.data_file()));
        Ok(())
    }
}
