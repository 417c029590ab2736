//! The one process that may change a manifest.
//!
//! A writer continues the last entry that it wrote. If that number is taken, it was replaced. Old entries are deleted,
//! so a writer that was silent for long could find its next number free again. Such an entry does no harm, because
//! readers take the highest number; but the writer must not trust it. So it looks at the newest entry whenever a
//! takeover was possible, and before it deletes anything.

use std::fs::File;

use etcdsh_base::random::random_number;
use etcdsh_storage::format::encryption::Recipients;
use tokio::sync::Mutex;

use super::legacy::BaseMarker;
use super::manifest::{self, BaseSnapshot, LogManifest, MANIFEST_DIR, ManifestEntry, WriterClaim, format_entry_name};
use super::merged::{append_part, send_file};
use super::sealed::{ChainId, SealedName, SegmentMetadata};
use super::segment::{SEGMENT_DIR, SegmentName};
use super::spool::{SENT_DIR, SegmentSpool};
use super::{ChangeLog, ChangeLogError, LOG_DIR, to_json_line};
use crate::identity::{ClusterOrigin, HistoryId};
use crate::prelude::*;

/// The number of segments that one entry adds. A writer that catches up must show progress.
const MAX_SEGMENTS_PER_ENTRY: usize = 16;
/// The most deleted entries that a writer skips: those of more than ten years.
const MAX_SKIPPED_ENTRIES: u64 = 1 << 27;
/// The size of the sent segments that a spool keeps until they are merged.
const MAX_SENT_SIZE: u64 = 256 << 20;

impl BackupLocation {
    /// Returns the interval in which a writer without new events writes an entry. A bucket charges for each.
    pub(crate) fn heartbeat_interval(&self) -> i64 {
        if self.is_bucket() { 12 * SECOND } else { 3 * SECOND }
    }

    /// Returns the time without an entry after which a standby takes over.
    pub(crate) fn takeover_timeout(&self) -> i64 {
        if self.is_bucket() { 20 * SECOND } else { 15 * SECOND }
    }
}

pub(crate) struct LogWriter {
    pub(crate) repository: BackupRepository,
    pub(crate) history_id: HistoryId,
    claim: WriterClaim,
    state: Mutex<WriterState>,
}

struct WriterState {
    entry: ManifestEntry,
    /// The time of the last entry's request; none if its outcome is unknown.
    written: Option<UtcTimestamp>,
    /// The time of the last entry with the proven times. Those of merges and deletions do not extend the recovery
    /// window.
    heartbeat: UtcTimestamp,
}

/// A sealed segment that leaves the spool, because it was sent or cannot be used.
struct FinishedSegment<'n> {
    name: &'n SealedName,
    /// Its name in the location, if that file has the same bytes.
    sent_as: Option<String>,
}

/// How much [`LogWriter::send_spool`] commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendMode {
    /// New segments only.
    Segments,
    /// Also an entry without segments, if the heartbeat interval has passed.
    Heartbeat,
    /// An entry in any case.
    Always,
    /// Everything, and the last entry lets a standby take over at once.
    Stop,
}

impl LogWriter {
    /// Becomes the writer of a log, by writing the entry after the given one.
    ///
    /// # Errors
    /// Another process has written that entry first, or the location failed.
    pub(crate) async fn claim(repository: &BackupRepository, entry: ManifestEntry, id: &str) -> Result<Self> {
        let claim = WriterClaim { id: id.to_owned(), session: format!("{:016x}", random_number()), is_stopped: false };
        let history_id = entry.manifest.history_id;
        let next = entry.manifest.clone();
        let state = Mutex::new(WriterState { entry, written: None, heartbeat: repository.now() });
        let writer = LogWriter { repository: repository.clone(), history_id, claim, state };

        {
            let mut state = writer.state.lock().await;
            writer.write_entry(&mut state, next, false).await?;
            writer.verify_newest(&mut state).await?;
        }
        Ok(writer)
    }

    /// Returns true if the location guarantees that only one of two writers creates an entry.
    pub(crate) async fn is_exclusive(&self) -> Result<bool> {
        self.log_dir().has_conditional_create().await
    }

    pub(super) fn log_dir(&self) -> Location {
        self.repository.open_log_dir(self.history_id)
    }

    fn report_replaced(&self) -> Error {
        ChangeLogError::Replaced { path: self.repository.location.path().to_owned() }.into()
    }

    /// Checks that no other writer has followed, and finds out whether an entry with an unknown outcome was written.
    async fn verify_newest(&self, state: &mut WriterState) -> Result<()> {
        let entries = manifest::list_entries(&self.repository, self.history_id).await?;
        let is_own_number = entries.first().is_none_or(|(number, _)| *number == state.entry.number);
        // Without conditional writes, another process may have replaced the entry.
        if is_own_number && self.is_exclusive().await? {
            return Ok(());
        }

        let Some(newest) = manifest::read_newest(&self.repository, self.history_id).await?.entry else {
            // A later entry that cannot be read may be from a newer version.
            let is_followed = entries.first().is_some_and(|(number, _)| *number > state.entry.number);
            return if is_followed { Err(self.report_replaced()) } else { Ok(()) };
        };
        if newest.manifest.writer.as_ref().is_none_or(|writer| writer.session != self.claim.session) {
            return Err(self.report_replaced());
        }

        // If the newest entries were deleted or are corrupt, the next one has their state again.
        if newest.number > state.entry.number {
            state.entry = newest;
        }
        Ok(())
    }

    /// Locks the state, and verifies it if a takeover was possible since the last entry.
    async fn lock_current(&self) -> Result<tokio::sync::MutexGuard<'_, WriterState>> {
        let mut state = self.state.lock().await;
        let limit = self.repository.location.takeover_timeout() - 2 * SECOND;
        if state.written.is_none_or(|written| (self.repository.now().0 - written.0).abs() > limit) {
            self.verify_newest(&mut state).await?;
        }
        Ok(state)
    }

    /// Writes the next entry. With `is_stopped`, it lets another process take over at once.
    async fn write_entry(&self, state: &mut WriterState, mut manifest: LogManifest, is_stopped: bool) -> Result<()> {
        manifest.writer = Some(WriterClaim { is_stopped, ..self.claim.clone() });
        let directory = self.log_dir().join(MANIFEST_DIR);
        let text = to_json_line(&manifest)?;
        let mut number = state.entry.number + 1;
        let now = self.repository.now();

        state.written = None;
        while !directory.create(&format_entry_name(number), text.clone()).await? {
            // A request that had timed out may have arrived after all.
            let known = state.entry.number;
            self.verify_newest(state).await?;
            // Some servers count a deleted object in a versioned bucket as existing. All writers skip the same numbers.
            let is_deleted = state.entry.number == known && directory.find(&format_entry_name(number)).await?.is_none();
            if !is_deleted || number - known > MAX_SKIPPED_ENTRIES {
                return Err(ChangeLogError::Moved { path: self.repository.location.path().to_owned() }.into());
            }
            number += number - known;
        }

        state.entry = ManifestEntry { number, modified: now, manifest };
        state.written = Some(now);
        Ok(())
    }

    /// Writes an entry with a change, unless that changes nothing.
    ///
    /// # Errors
    /// The writer was replaced, or the location failed. The change may have been made then.
    pub(crate) async fn commit(&self, change: impl FnOnce(&mut LogManifest)) -> Result<()> {
        let mut state = self.lock_current().await?;
        let mut next = state.entry.manifest.clone();
        change(&mut next);
        if next == state.entry.manifest { Ok(()) } else { self.write_entry(&mut state, next, false).await }
    }

    /// Lets another process take over at once.
    ///
    /// # Errors
    /// The writer was replaced, or the location failed.
    pub(crate) async fn release(&self) -> Result<()> {
        let mut state = self.lock_current().await?;
        let next = state.entry.manifest.clone();
        self.write_entry(&mut state, next, true).await
    }

    /// Returns the last entry that it wrote, without a request.
    pub(crate) async fn last_entry(&self) -> ManifestEntry {
        self.state.lock().await.entry.clone()
    }

    /// Returns the last entry, after a check that it is the newest. Whatever it no longer names can be deleted: every
    /// later entry descends from it.
    pub(super) async fn verify_entry(&self) -> Result<ManifestEntry> {
        let mut state = self.state.lock().await;
        self.verify_newest(&mut state).await?;
        Ok(state.entry.clone())
    }

    /// Lists the files of the log.
    ///
    /// # Errors
    /// The writer was replaced, or the location failed.
    pub(crate) async fn read_log(&self) -> Result<ChangeLog> {
        ChangeLog::read(&self.repository, self.verify_entry().await?).await
    }

    /// Adds a base snapshot to a chain of a spool, and sends what has waited for it. A chain enters the manifest with
    /// its first one.
    ///
    /// # Errors
    /// The writer was replaced, or the location or the spool failed.
    pub(crate) async fn register_base(
        &self,
        spool: &SegmentSpool,
        (id, base): (ChainId, &BaseSnapshot),
        origin: &ClusterOrigin,
        recipients: &Recipients,
    ) -> Result<()> {
        let start = spool.find_chain_start(id)?;
        self.commit(|manifest| {
            manifest.origin = origin.clone();
            if manifest.find_chain(id.chain).is_none()
                && let Some(start) = start
            {
                manifest.chains.push(start);
            }
            if let Some(chain) = manifest.find_chain_mut(id.chain)
                && chain.is_open_to(&spool.id)
                && !chain.bases.contains(base)
            {
                chain.bases.push(base.clone());
            }
        })
        .await?;

        self.send_spool(spool, recipients, SendMode::Always).await?;
        self.mark_base(id, base).await
    }

    /// Creates the marker of a base snapshot.
    pub(crate) async fn mark_base(&self, id: ChainId, base: &BaseSnapshot) -> Result<()> {
        let name = BaseMarker { id, base: base.clone() }.to_name();
        self.repository.files.join(LOG_DIR).create(&name, Vec::new()).await.map(drop)
    }

    /// Sends the sealed segments of a spool, and commits them with their proven times. Segments that are not encrypted
    /// yet are encrypted to the recipients.
    ///
    /// # Errors
    /// The writer was replaced, or the location or the spool failed.
    pub(crate) async fn send_spool(&self, spool: &SegmentSpool, recipients: &Recipients, mode: SendMode) -> Result<()> {
        while self.send_some(spool, recipients, mode).await? {}
        Ok(())
    }

    /// Returns true if an entry is written even without new segments.
    fn is_entry_due(&self, state: &WriterState, mode: SendMode) -> bool {
        match mode {
            SendMode::Segments => false,
            SendMode::Heartbeat => {
                let age = (self.repository.now().0 - state.heartbeat.0).abs();
                state.written.is_none() || age >= self.repository.location.heartbeat_interval()
            }
            SendMode::Always | SendMode::Stop => true,
        }
    }

    /// Writes at most one entry. Returns true if more segments wait.
    async fn send_some(&self, spool: &SegmentSpool, recipients: &Recipients, mode: SendMode) -> Result<bool> {
        // The recorder goes on meanwhile. In this order, no proof lacks its segments, and a chain that is not current
        // has ended.
        let before = spool.read_position()?;
        let proofs = spool.list_proofs()?;
        let sealed = spool.list_sealed()?;
        let current: Vec<u32> =
            before.into_iter().chain(spool.read_position()?).map(|position| position.id.chain).collect();

        let is_due = {
            let state = self.state.lock().await;
            let awaits_base = |name: &SealedName| {
                current.contains(&name.id.chain) && state.entry.manifest.find_chain(name.id.chain).is_none()
            };
            let is_due = self.is_entry_due(&state, mode);
            if !is_due && sealed.iter().all(awaits_base) {
                return Ok(false);
            }
            is_due
        };

        let mut state = self.lock_current().await?;
        let mut next = state.entry.manifest.clone();
        // No process without keys may continue these segments, even if no encrypted base snapshot follows.
        next.is_encrypted |= !recipients.is_empty();

        let mut finished = Vec::new();
        let mut has_more = false;
        let start = self.repository.now();
        for name in &sealed {
            let is_slow = self.repository.now().0 - start.0 > 3 * SECOND;
            let is_entry_full = is_slow || finished.len() >= MAX_SEGMENTS_PER_ENTRY;
            if !finished.is_empty() && is_entry_full {
                has_more = true;
                break;
            }

            let Some(chain) = next.find_chain_mut(name.id.chain) else {
                // A chain that has ended without a base snapshot restores nothing.
                if !current.contains(&name.id.chain) {
                    finished.push(FinishedSegment { name, sent_as: None });
                }
                continue;
            };
            if let Some(metadata) = spool.read_sealed(name)?
                && chain.is_open_to(&spool.id)
                && chain.append_segment(&metadata)
            {
                chain.recorder = Some(spool.id.clone());
                let number = next.add_segment(&self.claim.session);
                let sent_as = self.send_segment(spool, name, &metadata, number, recipients).await?;
                finished.push(FinishedSegment { name, sent_as });
            } else {
                finished.push(FinishedSegment { name, sent_as: None });
            }
        }

        for (id, proof) in &proofs {
            if let Some(chain) = next.find_chain_mut(*id)
                && chain.is_open_to(&spool.id)
            {
                chain.add_proof(proof);
            }
        }

        if is_due || next.last_segment != state.entry.manifest.last_segment {
            let is_stopped = mode == SendMode::Stop && !has_more;
            self.write_entry(&mut state, next, is_stopped).await?;
            state.heartbeat = state.entry.modified;
            if !has_more {
                for (ended, _) in proofs.iter().filter(|(id, _)| !current.contains(id)) {
                    spool.remove_proof(*ended)?;
                }
            }
        }

        // A sent segment leaves the spool only after an entry has it.
        for FinishedSegment { name, sent_as } in finished {
            if let Some(sent) = sent_as
                && self.repository.location.is_bucket()
            {
                keep_copy(spool, name, &sent);
            }
            spool.remove_sealed(name)?;
        }
        Ok(has_more)
    }

    /// Uploads a segment. Returns its name there, if it has the bytes of the spool's file.
    async fn send_segment(
        &self,
        spool: &SegmentSpool,
        sealed: &SealedName,
        metadata: &SegmentMetadata,
        number: u64,
        recipients: &Recipients,
    ) -> Result<Option<String>> {
        let path = spool.path().join(sealed.data_file());
        let mut part = metadata.to_part();
        let mut file = File::open(&path).map_err(|source| spool.explain(source))?;

        let must_encrypt = !sealed.is_encrypted && !recipients.is_empty();
        if must_encrypt {
            let encrypted =
                crate::work_file::create_unnamed_file_in(spool.path()).map_err(|source| spool.explain(source))?;
            let appended = append_part(&encrypted, &part, &file, recipients).map_err(|source| spool.explain(source))?;
            // A corrupt segment is left out, so that a new base snapshot follows.
            let Some(encrypted_part) = appended else { return Ok(None) };
            file = encrypted;
            part = encrypted_part;
        }

        let session = self.claim.session.clone();
        let is_encrypted = sealed.is_encrypted || must_encrypt;
        let name = SegmentName { number, session, chain: sealed.id.chain, part, is_encrypted }.to_string();
        send_file(&self.log_dir().join(SEGMENT_DIR), &name, &file, &path).await?;
        Ok(if must_encrypt { None } else { Some(name) })
    }
}

/// Keeps a sent segment for its merge, if there is room. Without the copy, the merge downloads it.
fn keep_copy(spool: &SegmentSpool, sealed: &SealedName, name: &str) {
    let directory = spool.path().join(SENT_DIR);
    let copies = std::fs::read_dir(&directory).into_iter().flatten().flatten();
    let size: u64 = copies.filter_map(|copy| Some(SegmentName::parse(copy.file_name().to_str()?)?.part.size)).sum();
    if size + sealed.size <= MAX_SENT_SIZE {
        let _ = std::fs::create_dir(&directory);
        let _ = std::fs::hard_link(spool.path().join(sealed.data_file()), directory.join(name));
    }
}
