//! The directory of a writer on its own host: the open segment, the position in the chain, the proven times, and sealed
//! segments that were not sent yet.
//!
//! Sealing reads only what is on the disk, so it is also the recovery from a kill, a lost connection or a full disk. It
//! writes the data, then the metadata, then the position. If it is interrupted before the last, it is repeated.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::file::{LockedFile, io_error_code, sync_dir};
use etcdsh_base::random::random_number;
use etcdsh_storage::format::changes::{ChangeWriter, SegmentFile};
use etcdsh_storage::format::encryption::Recipients;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::legacy::LegacyHead;
use super::manifest::{ChainPoint, LogChain, LogManifest};
use super::proof::{TimeProof, TimeSpan};
use super::recent::{EventDigest, RecentEvents};
use super::sealed::{ChainId, NO_HASH, SealedName, SegmentMetadata, hash_line, shorten_hash};
use super::segment::{LogSegment, hash_bytes};
use super::{ChangeLog, LOG_FORMAT, parse_stored, time_text, to_json_line};
use crate::catalog::UnsentEvents;
use crate::identity::compute_short_hash;
use crate::prelude::*;

const LOCK_FILE: &str = "lock";
const POSITION_FILE: &str = "position.json";
/// The file in which versions without proofs kept the time of their last probe.
const LEGACY_HEAD_FILE: &str = "local.head";
const PART_FILE: &str = "unfinished.part";
const PROOF_END: &str = ".proof";
/// The subdirectory with copies of sent segments, so that they are not downloaded to be merged.
pub(super) const SENT_DIR: &str = "sent";

/// The end of the last sealed segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainPosition {
    form: u32,
    #[serde(flatten)]
    pub(crate) id: ChainId,
    hash: String,
    #[serde(with = "time_text")]
    pub(crate) time: UtcTimestamp,
    pub(crate) revision: Revision,
    pub(crate) open_leases: Vec<(LeaseId, Revision)>,
    /// The keys to which the open segment is encrypted, whichever process seals it.
    pub(crate) recipients: Vec<String>,
    /// Missing in spools of earlier versions, which have the next two fields instead.
    #[serde(default)]
    pub(crate) recent: Option<RecentEvents>,
    #[serde(default)]
    last_events: Option<String>,
    #[serde(default)]
    pause: Option<TimeSpan>,
}

impl ChainPosition {
    pub(crate) fn start_chain(
        cluster_id: ClusterId,
        revision: Revision,
        time: UtcTimestamp,
        recent: RecentEvents,
    ) -> Self {
        let id = ChainId { cluster_id, chain: u32::try_from(random_number() % 900_000_000).unwrap_or(0) + 100_000_000 };
        ChainPosition {
            form: LOG_FORMAT,
            id,
            hash: NO_HASH.to_owned(),
            time,
            revision,
            open_leases: Vec::new(),
            recipients: Vec::new(),
            recent: Some(recent),
            last_events: None,
            pause: None,
        }
    }

    pub(crate) fn after_chain(cluster_id: ClusterId, chain: &LogChain, recent: RecentEvents) -> Self {
        let start = Self::start_chain(cluster_id, chain.revision, chain.time, recent);
        ChainPosition { id: ChainId { cluster_id, chain: chain.id }, open_leases: chain.open_leases.clone(), ..start }
    }

    pub(crate) fn to_point(&self) -> ChainPoint {
        ChainPoint { chain: self.id.chain, time: self.time, revision: self.revision }
    }
}

/// The directory of a spool. Only the process with its lock changes it.
pub(crate) struct SegmentSpool {
    path: PathBuf,
    /// The name of the writer in manifests. It stays the same after a restart.
    pub(crate) id: String,
    lock: Option<LockedFile>,
}

/// Returns the directories with the spools for a location. Earlier versions named them by the path as it was spelled.
fn list_location_dirs(dirs: &CallerDirs, location: &BackupLocation) -> [PathBuf; 2] {
    let find_dir = |path: PathBuf| dirs.state.join("follow").join(compute_short_hash(path.as_os_str().as_bytes()));
    [location.resolve(), location.path().components().collect()].map(find_dir)
}

/// Lists the spools for a location on this host.
pub(crate) fn list_spool_paths(dirs: &CallerDirs, location: &BackupLocation) -> Vec<PathBuf> {
    let entries =
        BTreeSet::from(list_location_dirs(dirs, location)).into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// Returns the spool of a cluster. Its endpoints name it, because its ID is unknown while it is down.
pub(crate) fn choose_spool_path(dirs: &CallerDirs, location: &BackupLocation, mut endpoints: Vec<String>) -> PathBuf {
    endpoints.sort();
    let [resolved, spelled] =
        list_location_dirs(dirs, location).map(|directory| directory.join(compute_short_hash(endpoints.join(","))));
    if spelled.exists() { spelled } else { resolved }
}

fn open_private(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    options.read(true).write(true).create(true).mode(0o600).open(path)
}

impl SegmentSpool {
    /// Creates and locks a spool. Returns none if another process has the lock.
    pub(crate) fn acquire(path: &Path) -> Result<Option<Self>> {
        let acquire = || {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            let mut lock = open_private(&path.join(LOCK_FILE), OpenOptions::new().truncate(false))?;
            if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
                return Ok(None);
            }

            let mut id = String::new();
            if lock.read_to_string(&mut id)? == 0 {
                id = format!("{:016x}", random_number());
                lock.write_all(id.as_bytes())?;
                lock.sync_all()?;
            }
            Ok(Some(SegmentSpool { path: path.to_owned(), id, lock: Some(LockedFile(lock)) }))
        };
        acquire().map_err(|source| SpoolError::Io { path: path.to_owned(), source }.into())
    }

    /// Returns true if the directory was deleted since it was locked.
    pub(crate) fn is_deleted(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.0.metadata().is_ok_and(|meta| meta.nlink() == 0))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn explain(&self, source: io::Error) -> Error {
        SpoolError::Io { path: self.path.clone(), source }.into()
    }

    fn read_file(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match std::fs::read(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => bytes.map(Some).map_err(|source| self.explain(source)),
        }
    }

    fn write_file(&self, name: &str, text: &str, is_durable: bool) -> Result<()> {
        let write = || {
            let mut file = open_private(&self.path.join(PART_FILE), OpenOptions::new().truncate(true))?;
            file.write_all(text.as_bytes())?;
            if is_durable {
                file.sync_all()?;
            }
            std::fs::rename(self.path.join(PART_FILE), self.path.join(name))?;
            if is_durable { sync_dir(&self.path) } else { Ok(()) }
        };
        write().map_err(|source| self.explain(source))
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

    pub(crate) fn read_position(&self) -> Result<Option<ChainPosition>> {
        let Some(bytes) = self.read_file(POSITION_FILE)? else { return Ok(None) };
        let position = parse_stored(&bytes).map_err(|problem| SpoolError::Unreadable {
            path: self.path.join(POSITION_FILE),
            problem: problem.to_string(),
        })?;
        Ok(Some(position))
    }

    pub(crate) fn write_position(&self, position: &ChainPosition) -> Result<()> {
        self.write_file(POSITION_FILE, &to_json_line(position)?, true)
    }

    /// Ends the chain, so that a new one begins. Its sealed segments are still sent.
    pub(crate) fn remove_position(&self) -> Result<()> {
        self.remove_file(POSITION_FILE)
    }

    /// Removes all of a chain that was not sent.
    pub(crate) fn discard_chain(&self, chain: u32) -> Result<()> {
        if self.read_position()?.is_some_and(|position| position.id.chain == chain) {
            self.remove_position()?;
        }
        self.remove_proof(chain)?;
        for name in self.list_sealed()?.iter().filter(|name| name.id.chain == chain) {
            self.remove_sealed(name)?;
        }
        Ok(())
    }

    /// Reads the proof of a chain. It is not flushed, so a power failure may have destroyed it.
    pub(crate) fn find_proof(&self, chain: u32) -> Option<TimeProof> {
        parse_stored(&self.read_file(&format!("{chain}{PROOF_END}")).ok()??).ok()
    }

    pub(crate) fn write_proof(&self, chain: u32, proof: &TimeProof) -> Result<()> {
        self.write_file(&format!("{chain}{PROOF_END}"), &to_json_line(proof)?, false)
    }

    pub(super) fn remove_proof(&self, chain: u32) -> Result<()> {
        self.remove_file(&format!("{chain}{PROOF_END}"))
    }

    pub(super) fn list_proofs(&self) -> Result<Vec<(u32, TimeProof)>> {
        let chains = self.list_names()?.into_iter().filter_map(|name| name.strip_suffix(PROOF_END)?.parse().ok());
        Ok(chains.filter_map(|chain| Some((chain, self.find_proof(chain)?))).collect())
    }

    fn open_segment_path(&self, position: &ChainPosition) -> PathBuf {
        self.path.join(format!("{}.open", shorten_hash(&position.hash)))
    }

    /// Starts the segment after a position. The one before must be sealed.
    pub(crate) fn create_segment(&self, position: &ChainPosition) -> Result<ChangeWriter<BufWriter<File>>> {
        let path = self.open_segment_path(position);
        let file = open_private(&path, OpenOptions::new().truncate(true)).map_err(|source| self.explain(source))?;
        sync_dir(&self.path).map_err(|source| self.explain(source))?;
        Ok(ChangeWriter::new(BufWriter::with_capacity(1 << 16, file)))
    }

    /// Begins or takes over a chain. Its events up to the time `proven` are in a manifest, or in a future base
    /// snapshot.
    pub(crate) fn start_at(&self, position: &ChainPosition, proven: UtcTimestamp) -> Result<()> {
        self.remove_position()?;
        self.create_segment(position)?;
        self.write_position(position)?;
        self.write_proof(position.id.chain, &TimeProof::new(position.revision, position.time, proven))
    }

    /// Lists the sealed segments that were not sent, the oldest first.
    pub(super) fn list_sealed(&self) -> Result<Vec<SealedName>> {
        let names: BTreeSet<String> = self.list_names()?.into_iter().collect();
        let parse_complete = |file: &String| {
            SealedName::parse(file).filter(|name| name.data_file() == *file && names.contains(&name.metadata_file()))
        };
        let mut sealed: Vec<SealedName> = names.iter().filter_map(parse_complete).collect();
        sealed.sort_by_key(|name| (name.range.to, name.range.start()));
        Ok(sealed)
    }

    /// Returns the size of the segments that wait to be sent.
    pub(crate) fn measure_unsent(&self) -> Result<ByteSize> {
        Ok(ByteSize::new(self.list_sealed()?.iter().map(|name| name.size).sum()))
    }

    /// Reads the metadata of a sealed segment. Returns none if it was sent meanwhile, or is corrupt.
    pub(super) fn read_sealed(&self, name: &SealedName) -> Result<Option<SegmentMetadata>> {
        Ok(self.read_file(&name.metadata_file())?.and_then(|bytes| name.parse_metadata(&bytes).ok()?.pop()))
    }

    pub(super) fn remove_sealed(&self, name: &SealedName) -> Result<()> {
        self.remove_file(&name.metadata_file())?;
        self.remove_file(&name.data_file())
    }

    /// Describes a chain as it was before its first segment that was not sent.
    pub(super) fn find_chain_start(&self, id: ChainId) -> Result<Option<LogChain>> {
        let position = self.read_position()?.filter(|position| position.id == id);
        let chain = match (self.list_sealed()?.iter().find(|name| name.id == id), position) {
            (Some(first), _) => LogChain::new(ChainPoint {
                chain: id.chain,
                time: first.range.from,
                revision: first.range.after_revision,
            }),
            (None, Some(position)) => {
                let is_encrypted = !position.recipients.is_empty();
                let recent = position
                    .recent
                    .iter()
                    .flat_map(|recent| recent.list_windows(position.revision, is_encrypted))
                    .collect();
                LogChain { recent, ..LogChain::new(position.to_point()) }
            }
            (None, None) => return Ok(None),
        };
        Ok(Some(LogChain { recorder: Some(self.id.clone()), ..chain }))
    }

    /// Returns true if the spool has events or proven times that a manifest lacks and can take.
    pub(crate) fn has_unsent_for(&self, manifest: &LogManifest) -> Result<bool> {
        Ok(self.preview_unsent(&mut manifest.clone())?.is_some())
    }

    /// Changes a manifest as sending would. Returns the segments that would be sent, or none if nothing changes.
    fn preview_unsent(&self, manifest: &mut LogManifest) -> Result<Option<Vec<SealedName>>> {
        let before = manifest.chains.clone();
        let proofs = self.list_proofs()?;

        let mut appended = Vec::new();
        for name in self.list_sealed()? {
            if let Some(chain) = manifest.find_chain_mut(name.id.chain)
                && chain.is_open_to(&self.id)
                && let Some(metadata) = self.read_sealed(&name)?
                && chain.append_segment(&metadata)
            {
                appended.push(name);
            }
        }

        for (id, proof) in proofs {
            if let Some(chain) = manifest.find_chain_mut(id)
                && chain.is_open_to(&self.id)
            {
                chain.add_proof(&proof);
            }
        }

        Ok(if manifest.chains == before { None } else { Some(appended) })
    }

    /// Seals what an earlier connection or process has left, and returns the position after it.
    pub(crate) fn recover(&self) -> Result<Option<ChainPosition>> {
        let position = self.read_position()?.map(|position| self.recover_chain(position)).transpose()?;

        // Remove open segments, and sealed ones that lack their data or their metadata.
        let sealed = self.list_sealed()?;
        for file in self.list_names()? {
            let is_incomplete = |name: SealedName| !sealed.iter().any(|sealed| sealed.hash == name.hash);
            if file.ends_with(".open") || SealedName::parse(&file).is_some_and(is_incomplete) {
                self.remove_file(&file)?;
            }
        }
        Ok(position)
    }

    fn recover_chain(&self, mut position: ChainPosition) -> Result<ChainPosition> {
        let head = self.read_file(LEGACY_HEAD_FILE)?.and_then(|bytes| parse_stored::<LegacyHead>(&bytes).ok());
        let last_probe = match head {
            Some(head) if head.hash == position.hash => head.time,
            _ => position.time,
        };
        position = self.seal_segment(&position, last_probe)?;

        let chain = position.id.chain;
        let revision = position.revision;
        let time = position.time;
        let mut proof = self.find_proof(chain).map(|proof| proof.cut_at(revision, time));
        if position.recent.is_none() {
            // The spool is from an earlier version, and gets the current form.
            let mut recent = RecentEvents::default();
            if let Some(hash) = position.last_events.take() {
                recent.push(shorten_hash(&hash).to_owned());
            }
            position.recent = Some(recent);
            self.write_position(&position)?;
            self.remove_file(LEGACY_HEAD_FILE)?;
            proof = Some(TimeProof::new(revision, time, time));
        }

        if proof != self.find_proof(chain)
            && let Some(proof) = &proof
        {
            self.write_proof(chain, proof)?;
        }
        Ok(position)
    }

    /// Seals the whole revisions of the open segment, so that it ends at a time or later. Returns the position after
    /// it.
    pub(crate) fn seal_segment(&self, before: &ChainPosition, time: UtcTimestamp) -> Result<ChainPosition> {
        let open = self.open_segment_path(before);
        let file = open_private(&open, OpenOptions::new().truncate(false)).map_err(|source| self.explain(source))?;
        let length = SegmentFile::new(&open).summarize()?.complete_length;
        if length == 0 && time <= before.time {
            return Ok(before.clone());
        }

        let mut after = scan_segment(&SegmentFile { length: Some(length), ..SegmentFile::new(&open) }, before)?;
        after.time = after.time.max(time);
        let recipients = Recipients::parse(&before.recipients)?;
        let part = self.path.join(PART_FILE);
        let packed = pack_segment(file.take(length), after.time, &recipients, &part);
        let (size, sha256) = packed.map_err(|source| self.explain(source))?;

        let metadata = SegmentMetadata {
            form: LOG_FORMAT,
            id: before.id,
            from: before.time,
            to: after.time,
            after_revision: before.revision,
            last_revision: after.revision,
            size,
            sha256,
            encrypted: !recipients.is_empty(),
            previous: before.hash.clone(),
            open_leases: after.open_leases.clone(),
            recent: after.recent.as_ref().map(|recent| recent.list_windows(after.revision, !recipients.is_empty())),
            last_events: if recipients.is_empty() { after.last_events.clone() } else { None },
            pause: before.pause,
        };
        let line = to_json_line(&metadata)?;
        after.hash = hash_line(&line);
        let name = SealedName::new(&metadata, &after.hash);

        // The position moves only after the data and the metadata are stored, so an interrupted seal is repeated.
        std::fs::rename(&part, self.path.join(name.data_file())).map_err(|source| self.explain(source))?;
        self.write_file(&name.metadata_file(), &line, true)?;
        self.write_position(&after)?;
        std::fs::remove_file(&open).map_err(|source| self.explain(source))?;
        Ok(after)
    }
}

/// Returns the position after the records of a segment, except for its hash.
fn scan_segment(file: &SegmentFile, before: &ChainPosition) -> Result<ChainPosition> {
    let mut after = ChainPosition { pause: None, ..before.clone() };
    let mut leases = BTreeMap::from_iter(before.open_leases.clone());
    let mut events = EventDigest::new();
    let mut reader = file.open()?;

    while let Some(record) = reader.next_record()? {
        after.time = after.time.max(record.time);
        if let Some(answer) = record.lease {
            leases.remove(&LeaseId(answer.id.cast_unsigned()));
        }

        let Some(revision) = record.revision.map(Revision) else { continue };
        for event in record.events() {
            events.add_event(event);
            let lease = event.parse().lease;
            if lease != 0 {
                leases.entry(LeaseId(lease.cast_unsigned())).or_insert(revision);
            }
        }
        if !record.is_fragment {
            let hash = std::mem::replace(&mut events, EventDigest::new()).finish();
            match &mut after.recent {
                Some(recent) => recent.push(hash),
                None => after.last_events = Some(hash),
            }
            after.revision = revision;
        }
    }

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

impl ChangeLog {
    /// Adds what a spool on this host has not sent. The spool of a running writer is only read.
    ///
    /// # Errors
    /// The spool cannot be read.
    pub(crate) async fn add_unsent(&mut self, ctx: &CallContext<'_>, path: &Path, which: UnsentEvents) -> Result<()> {
        let spool = match SegmentSpool::acquire(path)? {
            Some(spool) => {
                spool.recover()?;
                spool
            }
            None => {
                let id = std::fs::read_to_string(path.join(LOCK_FILE)).unwrap_or_default();
                SegmentSpool { path: path.to_owned(), id, lock: None }
            }
        };

        let mut manifest = self.manifest.clone();
        let Some(appended) = spool.preview_unsent(&mut manifest)? else { return Ok(()) };
        let is_overdue = |name: &SealedName| UtcTimestamp::now().0 - name.range.to.0 > 10 * SECOND;
        let has_running_writer = spool.lock.is_none();
        if which == UnsentEvents::Overdue && has_running_writer && !appended.first().is_some_and(is_overdue) {
            return Ok(());
        }

        let directory = ctx.open_location(path)?;
        let files: BTreeMap<_, _> =
            directory.list().await?.files.into_iter().map(|file| (file.name.clone(), file)).collect();
        let find = |name: &SealedName| Some(LogSegment::from_sealed(name, &directory, files.get(&name.data_file())?));
        let Some(segments) = appended.iter().map(find).collect::<Option<Vec<_>>>() else { return Ok(()) };

        // A running writer may have sent some since the manifest was read. Then the manifest is nearly current.
        let is_continued = |name: &SealedName| {
            let is_end = |chain: &LogChain| chain.revision == name.range.after_revision;
            self.manifest.find_chain(name.id.chain).is_some_and(is_end)
        };
        if !has_running_writer || appended.first().is_none_or(is_continued) {
            self.manifest = manifest;
            self.add_segments(segments);
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum SpoolError {
    #[error("cannot store events in {}", path.display())]
    #[info(code = io_error_code(source))]
    #[help("events wait in the state directory until they are sent; it must be writable and have free space")]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot read {}: {problem}", path.display())]
    #[info(code = "chain_broken")]
    #[help("delete this file; `backup follow` then continues after the last events that it has sent")]
    Unreadable { path: PathBuf, problem: String },
}
