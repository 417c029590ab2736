//! Segments in a backup location: their names, how they are listed, and how they are fetched.
//!
//! A writer sends each sealed segment as one file into `segments/`, with all that a reader needs in its name. The names
//! begin with a number, so a listing can skip those that were merged, even if an object lock keeps them. A file in
//! `merged/` has the bytes of many parts, and an index beside it.

use aws_lc_rs::digest::{Context, SHA256};
use chrono::{DateTime, NaiveDateTime};
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::file::to_hex;
use etcdsh_observe::file_source::fetch::fetch_object;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::changes::SegmentFile;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::manifest::LogManifest;
use super::merged::{MERGED_DIR, MergedName};
use super::proof::TimeSpan;
use super::sealed::{SealedName, SegmentMetadata};
use super::{ChangeLogError, MAX_JSON_SIZE, time_text};
use crate::prelude::*;

pub(super) const SEGMENT_DIR: &str = "segments";
const NAME_TIME_FORMAT: &str = "%Y%m%dT%H%M%S%3fZ";
const PARALLEL_FETCHES: usize = 8;
/// The number of fetched copies that stay open, which keeps them in the cache. Later ones are the last that it removes.
const MAX_HELD_FILES: usize = 300;

pub(super) fn format_name_time(time: UtcTimestamp) -> impl std::fmt::Display {
    DateTime::from_timestamp_nanos(time.0).format(NAME_TIME_FORMAT)
}

pub(super) fn parse_name_time(text: &str) -> Option<UtcTimestamp> {
    let time = NaiveDateTime::parse_from_str(text, NAME_TIME_FORMAT).ok()?.and_utc();
    time.timestamp_nanos_opt().filter(|time| *time >= 0).map(UtcTimestamp)
}

pub(super) fn choose_data_end(is_encrypted: bool) -> &'static str {
    if is_encrypted { "pb.gz.age" } else { "pb.gz" }
}

/// Returns whether the extension of a segment is that of an encrypted one.
pub(super) fn parse_data_end(end: &str) -> Option<bool> {
    [false, true].into_iter().find(|is_encrypted| choose_data_end(*is_encrypted) == end)
}

/// Returns the SHA-256 of all bytes of a reader.
pub(super) fn hash_bytes(mut input: impl std::io::Read) -> std::io::Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];
    loop {
        match input.read(&mut buffer)? {
            0 => return Ok(to_hex(hash.finish().as_ref())),
            length => hash.update(buffer.get(..length).unwrap_or_default()),
        }
    }
}

/// The events of a segment: those that were received after `from` up to `to`, and their revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentRange {
    #[serde(with = "time_text")]
    pub from: UtcTimestamp,
    #[serde(with = "time_text")]
    pub to: UtcTimestamp,
    pub after_revision: Revision,
    pub(crate) last_revision: Revision,
}

impl SegmentRange {
    /// Parses the first four fields of a name, and returns the others.
    pub(super) fn parse<'f, 'n>(fields: &'f [&'n str]) -> Option<(Self, &'f [&'n str])> {
        let [from, to, after, last, rest @ ..] = fields else { return None };
        let after_revision = Revision(after.parse().ok()?);
        let last_revision = Revision(last.parse().ok()?);
        Some((
            SegmentRange { from: parse_name_time(from)?, to: parse_name_time(to)?, after_revision, last_revision },
            rest,
        ))
    }

    pub(super) fn start(&self) -> (Revision, UtcTimestamp) {
        (self.after_revision, self.from)
    }

    pub(super) fn end(&self) -> (Revision, UtcTimestamp) {
        (self.last_revision, self.to)
    }

    pub(super) fn extend_to(self, next: SegmentRange) -> Self {
        SegmentRange { to: next.to, last_revision: next.last_revision, ..self }
    }
}

impl std::fmt::Display for SegmentRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let from = format_name_time(self.from);
        let to = format_name_time(self.to);
        write!(f, "{from}-{to}-{}-{}", self.after_revision, self.last_revision)
    }
}

/// The bytes that were sealed at one time. Each part is compressed and encrypted on its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentPart {
    #[serde(flatten)]
    pub(super) range: SegmentRange,
    pub(super) size: u64,
    pub(super) sha256: String,
    /// True if the next part has the TTL of a lease that this one uses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_open_leases: bool,
    /// Only versions without proofs recorded pauses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pause: Option<TimeSpan>,
}

/// The name of a file in `segments/`.
pub(super) struct SegmentName {
    pub(super) number: u64,
    pub(super) session: String,
    pub(super) chain: u32,
    pub(super) part: SegmentPart,
    pub(super) is_encrypted: bool,
}

impl SegmentName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (stem, end) = name.split_once('.')?;
        let fields: Vec<&str> = stem.split('-').collect();
        let [number, session, chain, rest @ ..] = fields.as_slice() else { return None };
        let (range, &[size, sha256, leases]) = SegmentRange::parse(rest)? else { return None };
        let size = size.parse().ok()?;
        let sha256 = sha256.to_owned();
        Some(SegmentName {
            number: number.parse().ok()?,
            session: (*session).to_owned(),
            chain: chain.parse().ok()?,
            part: SegmentPart { range, size, sha256, has_open_leases: leases == "L", pause: None },
            is_encrypted: parse_data_end(end)?,
        })
    }
}

impl std::fmt::Display for SegmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let SegmentName {
            number, session, chain, part: SegmentPart { range, size, sha256, has_open_leases, .. }, ..
        } = self;
        let leases = if *has_open_leases { "L" } else { "N" };
        let end = choose_data_end(self.is_encrypted);
        write!(f, "{number:012}-{session}-{chain}-{range}-{size}-{sha256}-{leases}.{end}")
    }
}

/// Where the parts of a segment are described.
#[derive(Clone)]
pub(super) enum PartIndex {
    Single(SegmentPart),
    Merged(MergedName),
    Sealed(SealedName),
}

/// A file with one or more parts of a chain.
#[derive(Clone)]
pub struct LogSegment {
    pub(super) chain: u32,
    pub range: SegmentRange,
    pub(super) is_encrypted: bool,
    /// Its number, if it is in `segments/`.
    pub(super) number: Option<u64>,
    pub(super) directory: Location,
    pub(crate) file: StoredFile,
    pub(super) index: PartIndex,
}

/// A file of a segment, which may be incomplete or unused.
#[derive(Clone)]
pub(super) struct LogFile {
    pub(super) chain: u32,
    pub(super) range: SegmentRange,
    pub(super) directory: Location,
    pub(super) name: String,
}

#[derive(Default)]
pub(super) struct SegmentListing {
    pub(super) segments: Vec<LogSegment>,
    pub(super) files: Vec<LogFile>,
    /// The chain and last revision of each file, whether or not the manifest names it, and the time at which it was
    /// written.
    pub(super) ends: Vec<(u32, Revision, UtcTimestamp)>,
    /// The revisions at the end of a chain of an earlier version whose segment lacks a file or has the wrong size.
    pub(super) lost_ends: BTreeSet<(Revision, Revision)>,
}

impl SegmentListing {
    /// Lists the segments that a manifest names. A merge writes its file before it deletes the parts, so this order
    /// misses none.
    pub(super) async fn add_log_dir(&mut self, log_dir: &Location, manifest: &LogManifest) -> Result<()> {
        self.add_single_files(&log_dir.join(SEGMENT_DIR), manifest).await?;
        self.add_merged_files(&log_dir.join(MERGED_DIR)).await
    }

    async fn add_single_files(&mut self, directory: &Location, manifest: &LogManifest) -> Result<()> {
        let mut files = directory.list_after(Some(&format!("{:012}", manifest.merged_until + 1)), usize::MAX).await?;
        for name in manifest.unmerged.iter().filter(|name| !name.contains('/')) {
            files.extend(directory.find(name).await?);
        }

        for file in files {
            let Some(name) = SegmentName::parse(&file.name) else { continue };
            let chain = name.chain;
            let range = name.part.range;
            self.ends.push((chain, range.last_revision, file.modified));
            if !manifest.has_segment(name.number, &name.session) && !manifest.unmerged.contains(&file.name) {
                continue;
            }

            self.files.push(LogFile { chain, range, directory: directory.clone(), name: file.name.clone() });
            if file.size == name.part.size {
                self.segments.push(LogSegment {
                    chain,
                    range,
                    is_encrypted: name.is_encrypted,
                    number: Some(name.number),
                    directory: directory.clone(),
                    file,
                    index: PartIndex::Single(name.part),
                });
            }
        }
        Ok(())
    }

    async fn add_merged_files(&mut self, directory: &Location) -> Result<()> {
        let files = directory.list().await?.files;
        let names: BTreeSet<&str> = files.iter().map(|file| &*file.name).collect();

        for file in &files {
            let Some(name) = MergedName::parse(&file.name) else { continue };
            let MergedName { chain, range, is_encrypted, .. } = name;
            self.files.push(LogFile { chain, range, directory: directory.clone(), name: file.name.clone() });
            self.ends.push((chain, range.last_revision, file.modified));
            if file.name == name.data_file() && file.size == name.size && names.contains(&*name.index_file()) {
                self.segments.push(LogSegment {
                    chain,
                    range,
                    is_encrypted,
                    number: None,
                    directory: directory.clone(),
                    file: file.clone(),
                    index: PartIndex::Merged(name),
                });
            }
        }
        Ok(())
    }
}

impl LogSegment {
    pub(super) fn from_sealed(name: &SealedName, directory: &Location, file: &StoredFile) -> Self {
        LogSegment {
            chain: name.id.chain,
            range: name.range,
            is_encrypted: name.is_encrypted,
            number: None,
            directory: directory.clone(),
            file: file.clone(),
            index: PartIndex::Sealed(name.clone()),
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.directory.address().join(&self.file.name)
    }

    pub(super) fn report_corrupt(&self, problem: impl Into<String>) -> Error {
        ChangeLogError::Corrupt { path: self.path(), problem: problem.into() }.into()
    }

    async fn read_json(&self, name: &str) -> Result<Vec<u8>> {
        let bytes = self.directory.read(name, MAX_JSON_SIZE).await?;
        Ok(bytes.ok_or_else(|| ChangeLogError::Moved { path: self.directory.address().to_owned() })?)
    }

    pub(super) async fn read_sealed(&self, name: &SealedName) -> Result<Vec<SegmentMetadata>> {
        name.parse_metadata(&self.read_json(&name.metadata_file()).await?)
            .map_err(|problem| self.report_corrupt(problem))
    }

    /// Fetches the file, and reads the description of its parts.
    pub(super) async fn fetch(&self, ctx: &CallContext<'_>) -> Result<(Vec<SegmentPart>, DatabaseFile)> {
        let parts = match &self.index {
            PartIndex::Single(part) => vec![part.clone()],
            PartIndex::Sealed(name) => self.read_sealed(name).await?.iter().map(SegmentMetadata::to_part).collect(),
            PartIndex::Merged(name) => name
                .parse_index(&self.read_json(&name.index_file()).await?)
                .map_err(|problem| self.report_corrupt(problem))?,
        };
        Ok((parts, fetch_object(ctx, &self.directory, &self.file).await?))
    }

    /// Checks the bytes against their hashes. It needs no key.
    async fn check_data(&self, ctx: &CallContext<'_>) -> Result<()> {
        let (parts, fetched) = self.fetch(ctx).await?;
        let check = move || -> std::io::Result<bool> {
            let file = std::fs::File::open(fetched.data_path())?;
            for part in &parts {
                if hash_bytes(std::io::Read::take(&file, part.size))? != part.sha256 {
                    return Ok(false);
                }
            }
            Ok(true)
        };

        match spawn_blocking(check).await? {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.report_corrupt("the segment does not match its SHA-256")),
            Err(error) => Err(self.report_corrupt(format!("cannot read the segment: {error}"))),
        }
    }
}

/// Reads segments, and returns the problem of each.
pub(super) async fn check_segments(ctx: &CallContext<'_>, segments: &[LogSegment]) -> Result<Vec<Option<Error>>> {
    let check = async |segment: &LogSegment| match segment.check_data(ctx).await {
        Ok(()) => Ok(None),
        // The writer has merged it meanwhile.
        Err(_) if segment.directory.find(&segment.file.name).await?.is_none() => Ok(None),
        Err(error) if matches!(error.code(), codes::CHAIN_BROKEN | codes::OBJECT_ARCHIVED) => Ok(Some(error)),
        Err(error) => Err(error),
    };
    stream::iter(segments).map(check).buffered(PARALLEL_FETCHES).try_collect().await
}

/// Segments that follow each other, as local files. Their hashes are checked when they are read.
#[derive(Default)]
pub struct FetchedSegments {
    pub files: Vec<SegmentFile>,
    pub(crate) pauses: Vec<TimeSpan>,
    fetched: Vec<DatabaseFile>,
    pub(super) last_part: Option<SegmentPart>,
    /// The revision and the time of the base snapshot that they continue.
    base: Option<(Revision, UtcTimestamp)>,
}

impl FetchedSegments {
    /// Fetches segments in the order of their chain.
    ///
    /// # Errors
    /// A file cannot be read, or its description is corrupt.
    pub async fn fetch(ctx: &CallContext<'_>, segments: &[LogSegment]) -> Result<Self> {
        let mut fetched = FetchedSegments::default();
        fetched.add_segments(ctx, segments).await?;
        Ok(fetched)
    }

    /// Leaves out the parts from before a base snapshot. They may be encrypted to earlier keys.
    pub(super) fn after_base(revision: Revision, time: UtcTimestamp) -> Self {
        FetchedSegments { base: Some((revision, time)), ..FetchedSegments::default() }
    }

    pub(super) async fn add_segments(&mut self, ctx: &CallContext<'_>, segments: &[LogSegment]) -> Result<()> {
        let identities = ctx.load_identities()?;
        let fetches = stream::iter(segments).map(|segment| segment.fetch(ctx)).buffered(PARALLEL_FETCHES);
        let mut fetches = fetches.zip(stream::iter(segments));
        while let Some((fetched, segment)) = fetches.next().await {
            let (parts, file) = fetched?;
            let mut end = 0_u64;
            for part in parts {
                let offset = end;
                end = offset.saturating_add(part.size);
                if self
                    .base
                    .is_some_and(|(revision, time)| part.range.last_revision <= revision && part.range.to < time)
                {
                    continue;
                }
                // Merged files can have parts in common.
                if self.last_part.as_ref().is_some_and(|last| part.range.end() < last.range.end() || part == *last) {
                    continue;
                }

                self.pauses.extend(part.pause);
                self.files.push(SegmentFile {
                    shown_path: segment.path(),
                    sha256: Some(part.sha256.clone()),
                    offset,
                    length: Some(part.size),
                    identities: identities.clone(),
                    ..SegmentFile::new(file.data_path())
                });
                self.last_part = Some(part);
            }

            if self.fetched.len() < MAX_HELD_FILES {
                self.fetched.push(file);
            }
        }
        Ok(())
    }
}
