//! The follower's folder on its own machine: the open segment, the position in the chain, and sealed segments that were not sent yet.
//!
//! Sealing reads only what is on the disk, so it is also the recovery from a kill, a lost connection or a full disk. It writes the data,
//! then the note, then the position. If it is cut off before the last, it is repeated, and leaves at most a harmless branch.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};

use aws_lc_rs::digest::{Context, SHA256, digest};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

use super::super::chain::{
    CHAIN_FORMAT, ChainHead, ChainId, ChainListing, FollowerPause, NO_HASH, SegmentMetadata, SegmentName, hash_bytes,
    hash_note, parse_stored, shorten_hash, time_text,
};
use crate::file::{LockedFile, io_error_code, sync_dir, to_hex};
use crate::format::changes::{ChangeEvent, ChangeWriter, SegmentFile};
use crate::format::encryption::Recipients;
use crate::ops::prelude::*;
use crate::random::random_number;

const POSITION_FILE: &str = "position.json";
const HEAD_FILE: &str = "local.head";
const PART_FILE: &str = "unfinished.part";

/// The end of the last sealed segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChainPosition {
    pub(super) form: u32,
    #[serde(flatten)]
    pub(super) id: ChainId,
    pub(super) hash: String,
    #[serde(with = "time_text")]
    pub(super) time: UtcTimestamp,
    pub(super) revision: Revision,
    pub(super) last_events: Option<String>,
    pub(super) open_leases: Vec<(LeaseId, Revision)>,
    /// The pause before the open segment.
    pub(super) pause: Option<FollowerPause>,
    /// The keys to which the open segment is encrypted, whichever process seals it.
    pub(super) recipients: Vec<String>,
}

impl ChainPosition {
    pub(super) fn start_chain(cluster_id: ClusterId, revision: Revision, time: UtcTimestamp) -> Self {
        let id = ChainId { cluster_id, chain: u32::try_from(random_number() % 900_000_000).unwrap_or(0) + 100_000_000 };
        let (hash, open_leases, recipients) = (NO_HASH.to_owned(), Vec::new(), Vec::new());
        let (form, last_events, pause) = (CHAIN_FORMAT, None, None);
        ChainPosition { form, id, hash, time, revision, last_events, open_leases, pause, recipients }
    }

    pub(super) fn after_note(note: SegmentMetadata, line: &str) -> Self {
        let SegmentMetadata { form, id, to: time, last_revision: revision, last_events, open_leases, .. } = note;
        let (hash, pause, recipients) = (hash_note(line), None, Vec::new());
        ChainPosition { form, id, hash, time, revision, last_events, open_leases, pause, recipients }
    }
}

/// The SHA-256 of the events of one revision.
pub(super) struct EventDigest(Context);

impl EventDigest {
    pub(super) fn new() -> Self {
        EventDigest(Context::new(&SHA256))
    }

    pub(super) fn add_event(&mut self, event: ChangeEvent<'_>) {
        self.0.update(&[u8::from(event.is_deletion)]);
        self.0.update(&(event.kv.len() as u64).to_be_bytes());
        self.0.update(event.kv);
    }

    pub(super) fn finish(self) -> String {
        to_hex(self.0.finish().as_ref())
    }
}

/// A folder of a follower, locked until it is dropped.
pub(super) struct SpoolFolder {
    path: PathBuf,
    /// The name of the follower in the head. It stays the same after a restart.
    pub(super) follower: String,
    _lock: LockedFile,
}

fn hash_name(bytes: &[u8]) -> String {
    shorten_hash(&to_hex(digest(&SHA256, bytes).as_ref())).to_owned()
}

/// Returns the folder that has the folders of all followers of an address.
fn find_address_dir(ctx: &CallContext<'_>, address: &Path) -> PathBuf {
    let address: PathBuf = address.components().collect();
    ctx.caller_dirs().state.join("follow").join(hash_name(address.as_os_str().as_bytes()))
}

/// Lists the folders of all followers of an address on this machine.
pub(super) fn list_spool_paths(ctx: &CallContext<'_>, address: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(find_address_dir(ctx, address)).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// Returns the folder for the call's cluster. Its endpoints name it, because its ID is unknown while it is down.
pub(super) fn choose_spool_path(ctx: &CallContext<'_>, address: &Path) -> Result<PathBuf> {
    let mut endpoints: Vec<String> = ctx.require_cluster()?.seed_endpoints().iter().map(ToString::to_string).collect();
    endpoints.sort();
    Ok(find_address_dir(ctx, address).join(hash_name(endpoints.join(",").as_bytes())))
}

fn open_private(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    options.read(true).write(true).create(true).mode(0o600).open(path)
}

impl SpoolFolder {
    /// Creates and locks a folder. Returns none if another process has the lock.
    pub(super) fn acquire(path: &Path) -> Result<Option<Self>> {
        let acquire = || {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            let mut lock = open_private(&path.join("lock"), OpenOptions::new().truncate(false))?;
            if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
                return Ok(None);
            }
            let mut follower = String::new();
            if lock.read_to_string(&mut follower)? == 0 {
                follower = format!("{:016x}", random_number());
                lock.write_all(follower.as_bytes())?;
            }
            Ok(Some(SpoolFolder { path: path.to_owned(), follower, _lock: LockedFile(lock) }))
        };
        acquire().map_err(|source| SpoolError::Io { path: path.to_owned(), source }.into())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn explain(&self, source: io::Error) -> Error {
        SpoolError::Io { path: self.path.clone(), source }.into()
    }

    fn read_stored<T: serde::de::DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.path.join(name);
        match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.explain(error)),
            Ok(bytes) => parse_stored(&String::from_utf8_lossy(&bytes))
                .map(Some)
                .map_err(|problem| SpoolError::Unreadable { path, problem }.into()),
        }
    }

    fn write_file(&self, name: &str, text: &str, is_durable: bool) -> Result<()> {
        let write = || {
            let mut file = open_private(&self.path.join(PART_FILE), OpenOptions::new().truncate(true))?;
            file.write_all(format!("{text}\n").as_bytes())?;
            if is_durable {
                file.sync_all()?;
            }
            std::fs::rename(self.path.join(PART_FILE), self.path.join(name))?;
            if is_durable { sync_dir(&self.path) } else { Ok(()) }
        };
        write().map_err(|source| self.explain(source))
    }

    pub(super) fn read_position(&self) -> Result<Option<ChainPosition>> {
        self.read_stored(POSITION_FILE)
    }

    pub(super) fn write_position(&self, position: &ChainPosition) -> Result<()> {
        self.write_file(POSITION_FILE, &serde_json::to_string(position).map_err(Error::internal)?, true)
    }

    /// Forgets the chain, so that a new one begins.
    pub(super) fn remove_position(&self) -> Result<()> {
        self.remove_file(POSITION_FILE)
    }

    /// Reads the head. It is not flushed, so a power cut may have damaged it.
    pub(super) fn find_head(&self) -> Option<ChainHead> {
        self.read_stored(HEAD_FILE).ok().flatten()
    }

    /// Notes that nothing has changed between a position and a time.
    pub(super) fn write_head(&self, position: &ChainPosition, time: UtcTimestamp) -> Result<()> {
        let (id, hash, follower) = (position.id, position.hash.clone(), self.follower.clone());
        let head = ChainHead { form: CHAIN_FORMAT, id, hash, time, follower, stopped: false };
        self.write_file(HEAD_FILE, &serde_json::to_string(&head).map_err(Error::internal)?, false)
    }

    fn open_segment_path(&self, position: &ChainPosition) -> PathBuf {
        self.path.join(format!("{}.open", shorten_hash(&position.hash)))
    }

    /// Starts the segment after a position. The one before must be sealed.
    pub(super) fn create_segment(&self, position: &ChainPosition) -> Result<ChangeWriter<BufWriter<File>>> {
        let file = open_private(&self.open_segment_path(position), OpenOptions::new().truncate(true));
        let file = file.and_then(|file| sync_dir(&self.path).map(|()| file));
        Ok(ChangeWriter::new(BufWriter::with_capacity(1 << 16, file.map_err(|source| self.explain(source))?)))
    }

    pub(super) fn remove_file(&self, name: &str) -> Result<()> {
        match std::fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.explain(error)),
            _ => Ok(()),
        }
    }

    fn list_names(&self) -> Result<Vec<String>> {
        let names = std::fs::read_dir(&self.path).and_then(|entries| {
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<_>>()
        });
        names.map_err(|source| self.explain(source))
    }

    /// Lists the sealed segments that were not sent, oldest first.
    pub(super) fn list_sealed(&self) -> Result<Vec<SegmentName>> {
        let is_sealed = |file: &String| {
            SegmentName::parse(file)
                .filter(|name| name.data_file() == *file && self.path.join(name.note_file()).exists())
        };
        let mut sealed: Vec<SegmentName> = self.list_names()?.iter().filter_map(is_sealed).collect();
        sealed.sort_by_key(|name| (name.to, name.from));
        Ok(sealed)
    }

    /// Seals what an earlier connection or process has left, and returns the position after it.
    pub(super) fn recover(&self) -> Result<Option<ChainPosition>> {
        let mut position = self.read_position()?;
        if let Some(position) = &mut position {
            let head = self.find_head().filter(|head| head.hash == position.hash);
            let time = head.map_or(position.time, |head| head.time);
            if time > position.time || self.open_segment_path(position).metadata().is_ok_and(|meta| meta.len() > 0) {
                *position = self.seal_segment(position, time)?;
            }
        }
        let sealed = self.list_sealed()?;
        for file in self.list_names()? {
            let is_half = |name: SegmentName| !sealed.iter().any(|sealed| sealed.hash == name.hash);
            if file.ends_with(".open") || SegmentName::parse(&file).is_some_and(is_half) {
                self.remove_file(&file)?;
            }
        }
        Ok(position)
    }

    /// Seals the whole revisions of the open segment, which is complete up to a time. Returns the position after it.
    pub(super) fn seal_segment(&self, before: &ChainPosition, time: UtcTimestamp) -> Result<ChainPosition> {
        let open = self.open_segment_path(before);
        let file = open_private(&open, OpenOptions::new().truncate(false)).map_err(|source| self.explain(source))?;
        let length = SegmentFile::new(&open).summarize()?.complete_length;
        let mut after = scan_segment(&SegmentFile { length: Some(length), ..SegmentFile::new(&open) }, before)?;
        after.time = after.time.max(time);
        let keys: Vec<&str> = before.recipients.iter().map(String::as_str).collect();
        let (recipients, part) = (Recipients::parse(&keys)?, self.path.join(PART_FILE));
        let packed = pack_segment(file.take(length), after.time, &recipients, &part);
        let (size, sha256) = packed.map_err(|source| self.explain(source))?;
        let note = SegmentMetadata {
            form: CHAIN_FORMAT,
            id: before.id,
            from: before.time,
            to: after.time,
            after_revision: before.revision,
            last_revision: after.revision,
            size,
            sha256,
            encrypted: !recipients.is_empty(),
            previous: before.hash.clone(),
            last_events: after.last_events.clone().filter(|_| recipients.is_empty()),
            open_leases: after.open_leases.clone(),
            pause: before.pause,
        };
        let line = serde_json::to_string(&note).map_err(Error::internal)?;
        after.hash = hash_note(&line);
        let name = SegmentName::for_note(&note, &after.hash);
        std::fs::rename(&part, self.path.join(name.data_file())).map_err(|source| self.explain(source))?;
        self.write_file(&name.note_file(), &line, true)?;
        self.write_position(&after)?;
        std::fs::remove_file(&open).map_err(|source| self.explain(source))?;
        self.write_head(&after, after.time)?;
        Ok(after)
    }
}

/// Returns the position after the records of a segment, but for its hash.
fn scan_segment(file: &SegmentFile, before: &ChainPosition) -> Result<ChainPosition> {
    let mut after = ChainPosition { pause: None, ..before.clone() };
    let (mut leases, mut events) = (BTreeMap::from_iter(before.open_leases.clone()), None);
    let mut reader = file.open()?;
    while let Some(record) = reader.next_record()? {
        after.time = after.time.max(record.time);
        if let Some(answer) = record.lease {
            leases.remove(&LeaseId(answer.id.cast_unsigned()));
        }
        if let Some(revision) = record.revision.filter(|revision| *revision != after.revision.0) {
            (after.revision, events) = (Revision(revision), Some(EventDigest::new()));
        }
        for event in record.events() {
            events.iter_mut().for_each(|events| events.add_event(event));
            let lease = event.parse().lease;
            if lease != 0 {
                leases.entry(LeaseId(lease.cast_unsigned())).or_insert(after.revision);
            }
        }
    }
    after.last_events = events.map(EventDigest::finish).or(after.last_events);
    after.open_leases = leases.into_iter().collect();
    Ok(after)
}

/// Compresses and encrypts records into a file, and returns its size and SHA-256.
fn pack_segment(
    mut records: impl Read,
    time: UtcTimestamp,
    recipients: &Recipients,
    path: &Path,
) -> io::Result<(u64, String)> {
    let mut compress = |output: &mut dyn Write| {
        let mut gzip = GzEncoder::new(output, Compression::fast());
        io::copy(&mut records, &mut gzip)?;
        ChangeWriter::new(&mut gzip).write_mark(time)?;
        gzip.finish().map(drop)
    };
    let mut file = open_private(path, OpenOptions::new().truncate(true))?;
    if recipients.is_empty() {
        compress(&mut file)?;
    } else {
        let mut encrypted = recipients.encrypt(&mut file)?;
        compress(&mut encrypted)?;
        encrypted.finish()?;
    }
    file.sync_all()?;
    Ok((file.metadata()?.len(), hash_bytes(File::open(path)?)?))
}

impl ChainListing {
    /// Lists the chains at an address, with the segments that followers on this machine have not sent.
    ///
    /// # Errors
    /// The folder or store cannot be read.
    pub(crate) async fn read_with_unsent(ctx: &CallContext<'_>, address: &Path) -> Result<Self> {
        let mut unsent = Vec::new();
        for path in list_spool_paths(ctx, address) {
            match SpoolFolder::acquire(&path).and_then(|spool| spool.map(|spool| spool.recover()).transpose()) {
                // A running follower is about to send and delete a single segment.
                Ok(None) if count_notes(&path) < 2 => continue,
                Ok(_) => {}
                Err(error) => ctx.send_event(&OperationEvent::Warning {
                    message: format!("the last changes on this machine cannot be used: {}", error.to_single_line()),
                }),
            }
            unsent.push(ctx.open_location(&path)?);
        }
        Self::read_dirs(&ctx.open_location(address)?, &unsent).await
    }
}

fn count_notes(path: &Path) -> usize {
    let names = std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let is_note = |file: &str| SegmentName::parse(file).is_some_and(|name| name.note_file() == file);
    names.filter(|file| file.to_str().is_some_and(is_note)).count()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum SpoolError {
    #[error("cannot keep changes in {}", path.display())]
    #[info(code = io_error_code(source))]
    #[help("changes wait in the state folder until they are sent: give it free space, and the right to write")]
    Io { path: PathBuf, source: io::Error },
    #[error("{} cannot be read: {problem}", path.display())]
    #[info(code = "chain_broken")]
    #[help("delete this file. `backup follow` then continues after the last changes that it has sent")]
    Unreadable { path: PathBuf, problem: String },
}
