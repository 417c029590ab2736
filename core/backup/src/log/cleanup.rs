//! Keeps a change log small: merges segments, and deletes what has expired.
//!
//! Each step first takes something out of the manifest, and then deletes its files, so it can be interrupted anywhere.
//! The cost of a pass does not grow with the files that an object lock keeps. The manifest alone never makes a file
//! expire: its time must be before the period that this process was told to keep.

use std::io::Cursor;

use etcdsh_storage::format::encryption::Recipients;

use super::legacy::BaseMarker;
use super::manifest::{LogChain, LogManifest, MANIFEST_DIR, format_entry_name};
use super::merged::{MERGED_DIR, MERGED_SIZE, MergedName, MergedWriter};
use super::sealed::ChainId;
use super::segment::{LogSegment, PartIndex, SEGMENT_DIR, SegmentName, SegmentRange};
use super::spool::{SENT_DIR, SegmentSpool};
use super::writer::LogWriter;
use super::{ChangeLog, ChangeLogs, LOG_DIR};
use crate::check::has_stored_sum;
use crate::deletion::FileGroup;
use crate::identity::HistoryId;
use crate::metadata::{BackupFile, file_name};
use crate::prelude::*;

/// The default of `--keep-changes`, unless the manifest has a longer one.
pub(crate) const DEFAULT_KEEP_CHANGES: ElapsedTime = ElapsedTime(7 * 24 * HOUR);
/// The size above which a segment is not merged.
const MAX_PART_SIZE: u64 = 16 << 20;
/// The number of manifest entries that stay, and the number that is deleted with one request.
const KEPT_ENTRIES: u64 = 32;
const DELETED_ENTRIES: std::ops::RangeInclusive<u64> = 128..=1000;
/// The number of files whose object lock is checked together, and the number of refusals in a row that end a pass.
const DELETE_BATCH: usize = 100;
const MAX_REFUSED_BATCHES: usize = 3;
const LISTED_SEGMENTS: usize = 1000;

impl LogManifest {
    /// Returns the period to keep. Without a setting, it is no shorter than that of the last writer.
    pub(crate) fn choose_keep_changes(&self, given: Option<ElapsedTime>) -> ElapsedTime {
        let recorded = self.keep_seconds.map_or(0, |seconds| i64::from(seconds) * SECOND);
        given.unwrap_or(ElapsedTime(recorded).max(DEFAULT_KEEP_CHANGES))
    }
}

/// What a change log no longer needs.
#[derive(Default)]
pub struct LogExpiry {
    chains: Vec<u32>,
    /// The base snapshots that it releases. Retention rules decide about their files.
    pub(crate) bases: Vec<BaseMarker>,
    /// The names of files in each directory, the oldest first.
    files: Vec<(Location, Vec<String>)>,
    /// Nothing after this time expires.
    horizon: Option<UtcTimestamp>,
}

impl LogExpiry {
    pub fn list_paths(&self) -> impl Iterator<Item = PathBuf> {
        self.files.iter().flat_map(|(directory, names)| names.iter().map(|name| directory.address().join(name)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chains.is_empty() && self.bases.is_empty() && self.files.is_empty()
    }

    fn apply_to(&self, manifest: &mut LogManifest) {
        manifest.chains.retain(|chain| !self.chains.contains(&chain.id));
        for chain in &mut manifest.chains {
            chain.bases.retain(|base| self.bases.iter().all(|released| released.base != *base));
            if let Some(first) = chain.bases.iter().map(|base| base.time).min().min(self.horizon) {
                chain.proven.retain(|span| span.to >= first);
            }
        }

        let Some(horizon) = self.horizon else { return };
        let is_kept = |name: &String| {
            SegmentName::parse(name)
                .is_none_or(|segment| !is_expired(manifest, segment.chain, segment.part.range, horizon))
        };
        manifest.unmerged = manifest.unmerged.iter().filter(|name| is_kept(name)).cloned().collect();
    }
}

/// The beginning of the period to keep.
struct LogHorizon {
    /// The position of its chain in the manifest.
    first_kept_chain: usize,
    time: UtcTimestamp,
}

impl ChangeLog {
    /// Finds the chain and the time at which the period to keep begins. Only proven times count, so a wrong clock or a
    /// long pause deletes nothing.
    fn find_horizon(&self, keep: ElapsedTime, now: UtcTimestamp) -> Option<LogHorizon> {
        let mut remaining = keep.0;
        for (position, chain) in self.manifest.chains.iter().enumerate().rev() {
            // Without a base snapshot, these times replace no older ones.
            let Some(first) = chain.bases.iter().find(|base| self.has_base(base)) else { continue };
            for span in chain.proven.iter().rev().filter_map(|span| span.clip(first.time, now)) {
                let length = span.to.0 - span.from.0;
                if length >= remaining {
                    let time = UtcTimestamp((span.to.0 - remaining).min(now.0.saturating_sub(keep.0)));
                    return Some(LogHorizon { first_kept_chain: position, time });
                }
                remaining -= length;
            }
        }
        None
    }

    /// Finds what is not needed to restore the last `keep` of proven time.
    pub(crate) fn plan_expiry(&self, keep: ElapsedTime, now: UtcTimestamp) -> LogExpiry {
        self.find_horizon(keep, now).map(|horizon| self.plan_expiry_before(horizon)).unwrap_or_default()
    }

    /// Finds what the log of a replaced cluster does not need: times from before `keep`, except for its last state.
    pub(crate) fn plan_final_expiry(&self, keep: ElapsedTime, now: UtcTimestamp) -> LogExpiry {
        let time = UtcTimestamp(now.0.saturating_sub(keep.0));
        let is_old = |chain: &LogChain| chain.bases.iter().any(|base| self.has_base(base) && base.time <= time);
        match self.manifest.chains.iter().rposition(is_old) {
            Some(first_kept_chain) => self.plan_expiry_before(LogHorizon { first_kept_chain, time }),
            None => LogExpiry::default(),
        }
    }

    /// Finds the base snapshot that takes the place of those that an expiry releases.
    fn find_successor(&self, expiry: &LogExpiry) -> Option<&str> {
        if expiry.bases.is_empty() {
            return None;
        }

        let mut bases = self.manifest.chains.iter().flat_map(|chain| &chain.bases);
        let kept =
            bases.find(|base| self.has_base(base) && expiry.bases.iter().all(|released| released.base != **base));
        kept.map(|base| base.file.as_str())
    }

    fn plan_expiry_before(&self, start: LogHorizon) -> LogExpiry {
        let horizon = start.time;
        let mut expiry = LogExpiry { horizon: Some(horizon), ..LogExpiry::default() };
        for (chain_position, chain) in self.manifest.chains.iter().enumerate() {
            let is_chain_expired = chain_position < start.first_kept_chain && chain.last_time() <= horizon;
            if is_chain_expired {
                expiry.chains.push(chain.id);
            }

            // The newest base snapshot before the horizon serves the horizon.
            let serving = chain.bases.iter().rposition(|base| base.time <= horizon && self.has_base(base)).unwrap_or(0);

            let id = ChainId { cluster_id: self.manifest.cluster_id, chain: chain.id };
            for (position, base) in chain.bases.iter().enumerate() {
                let is_useless = is_chain_expired || position < serving || !self.has_base(base);
                if base.time <= horizon && is_useless {
                    expiry.bases.push(BaseMarker { id, base: base.clone() });
                }
            }
        }

        // A file expires if the manifest does not need it without those chains and base snapshots.
        let mut kept = self.manifest.clone();
        expiry.apply_to(&mut kept);
        let mut files: Vec<_> =
            self.files.iter().filter(|file| is_expired(&kept, file.chain, file.range, horizon)).collect();
        files.sort_by_key(|file| (file.directory.address(), file.range.to, &file.name));
        for of_directory in files.chunk_by(|a, b| a.directory.address() == b.directory.address()) {
            let Some(first) = of_directory.first() else { continue };
            let names = of_directory.iter().map(|file| file.name.clone()).collect();
            expiry.files.push((first.directory.clone(), names));
        }
        expiry
    }

    /// Lists the segments that are due to be merged: those of past periods, or all if they would fill a file.
    fn list_due(&self, period: ElapsedTime, now: UtcTimestamp) -> Vec<&LogSegment> {
        let mut due: Vec<_> =
            self.lines.values().flatten().filter(|segment| segment.number > Some(self.manifest.merged_until)).collect();
        due.sort_by_key(|segment| segment.number);

        if due.iter().map(|segment| segment.file.size).sum::<u64>() >= MERGED_SIZE {
            return due;
        }

        // The last segment of a period may still be on its way.
        let current = (now.0 - (period.0 / 2).min(30 * SECOND)) / period.0.max(1);
        let last_past = due.iter().rposition(|segment| segment.range.to.0 / period.0.max(1) < current);
        due.truncate(last_past.map_or(0, |at| at + 1));
        due
    }

    /// Returns true if a merged file has a range of a chain.
    fn is_merged(&self, chain: u32, range: SegmentRange) -> bool {
        let line = self.list_segments(chain);
        let covering = line.get(line.partition_point(|segment| segment.range.end() < range.end()));
        covering.is_some_and(|segment| {
            matches!(segment.index, PartIndex::Merged(_)) && segment.range.start() <= range.start()
        })
    }
}

/// Returns true if no base snapshot of a manifest needs a range that ends before the horizon.
fn is_expired(manifest: &LogManifest, chain: u32, range: SegmentRange, horizon: UtcTimestamp) -> bool {
    // A base snapshot has the revision of its start and the time of its end, so it may need segments from before its
    // time.
    let is_needed = |chain: &LogChain| {
        chain.bases.is_empty()
            || chain.bases.iter().any(|base| range.last_revision > base.revision || range.to >= base.time)
    };
    range.to <= horizon && !manifest.find_chain(chain).is_some_and(is_needed)
}

/// Deletes files that were written in this order, and adds them to `deleted`, also if others fail. Files under an
/// object lock are tried again later.
async fn delete_oldest<'n>(directory: &Location, names: &'n [String], deleted: &mut Vec<&'n String>) -> Result<()> {
    let mut refused = 0;
    let mut result = Ok(());
    for batch in names.chunks(DELETE_BATCH) {
        match directory.delete_all(batch).await {
            Ok(()) => {
                deleted.extend(batch);
                refused = 0;
                continue;
            }
            Err(error) if error.code() == codes::OBJECT_LOCKED => {}
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => result = result.and(Err(error)),
        }

        refused += 1;
        if refused == MAX_REFUSED_BATCHES {
            break;
        }
    }
    result
}

/// Reads the base snapshot that an expiry relies on. If it is corrupt, the older ones are still needed.
async fn check_successor(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    log: &ChangeLog,
    expiry: &LogExpiry,
) -> Result<()> {
    let Some(name) = log.find_successor(expiry) else { return Ok(()) };
    let catalog = repository.read_catalog().await?;
    match catalog.snapshots.backups.iter().find(|backup| file_name(&backup.path) == name) {
        Some(backup) if has_stored_sum(ctx, backup).await? => Ok(()),
        _ => Err(SuccessorCorrupt { path: repository.location.path().join(name) }.into()),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the base snapshot {} is corrupt, so the older ones are kept", path.display())]
#[info(code = "chain_broken")]
#[help("put the file back from a copy, or run `backup delete {}`", quote_argument(&path.to_string_lossy()))]
struct SuccessorCorrupt {
    path: PathBuf,
}

/// Becomes the writer of a log that has none, for as long as it takes to delete what has expired.
///
/// # Errors
/// As for [`LogWriter::clean_log`].
pub(crate) async fn expire_idle_log(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    log: &ChangeLog,
    expiry: &LogExpiry,
    writer_id: &str,
) -> Result<()> {
    if expiry.is_empty() {
        return Ok(());
    }

    let writer = LogWriter::claim(repository, log.to_entry(), writer_id).await?;
    let cleaned = writer.clean_log(ctx, log, expiry).await;
    writer.release().await?;
    cleaned
}

impl LogWriter {
    /// Deletes what has expired, and the segments that were merged.
    ///
    /// # Errors
    /// The writer was replaced, the location failed, or the oldest base snapshot that would remain is corrupt.
    pub(crate) async fn clean_log(&self, ctx: &CallContext<'_>, log: &ChangeLog, expiry: &LogExpiry) -> Result<()> {
        check_successor(ctx, &self.repository, log, expiry).await?;

        let expired = self.expire(ctx, expiry).await;
        let deleted = self.delete_merged(ctx, log, expiry).await;
        expired.and(deleted)
    }

    /// Takes what has expired out of the manifest, and deletes it.
    pub(super) async fn expire(&self, ctx: &CallContext<'_>, expiry: &LogExpiry) -> Result<()> {
        if expiry.is_empty() {
            return Ok(());
        }

        self.commit(|manifest| expiry.apply_to(manifest)).await?;
        self.verify_entry().await?;

        let mut result = self.repository.delete_markers(&expiry.bases).await;
        for (directory, names) in &expiry.files {
            let mut deleted = Vec::new();
            result = result.and(delete_oldest(directory, names, &mut deleted).await);
            for name in deleted {
                ctx.inform(format!("deleted the expired file {}", directory.address().join(name).display()));
            }
        }
        result
    }

    /// Merges the segments of each past period into one file. Returns true if it did.
    ///
    /// # Errors
    /// The writer was replaced, or the location or the state directory failed.
    pub(crate) async fn merge_segments(
        &self,
        ctx: &CallContext<'_>,
        log: &ChangeLog,
        spool: &SegmentSpool,
        period: ElapsedTime,
    ) -> Result<bool> {
        let due = log.list_due(period, self.repository.now());
        let Some(last) = due.last().and_then(|segment| segment.number) else { return Ok(false) };

        // Segments that are encrypted stay so, and a merge encrypts no others.
        let no_keys = Recipients::default();
        let copies = spool.path().join(SENT_DIR);
        let mut merged = MergedWriter::new(&self.log_dir(), ctx.caller_dirs(), &no_keys);
        let mut unmerged = Vec::new();
        let period_number = |segment: &LogSegment| segment.range.to.0 / period.0.max(1);
        for of_period in due.chunk_by(|segment, next| period_number(segment) == period_number(next)) {
            for segment in of_period {
                if !merge_segment(&mut merged, segment, &copies).await? {
                    unmerged.push(segment.file.name.clone());
                }
            }
            merged.flush().await?;
        }

        // The manifest changes only after the merged files are stored. `delete_merged` removes their segments later.
        self.commit(|manifest| {
            manifest.merged_until = manifest.merged_until.max(last);
            manifest.terms.retain(|term| term.last > last);
            manifest.unmerged.extend(unmerged);
        })
        .await?;

        remove_sent_copies(&copies, &log.manifest, last);

        for path in &merged.written {
            ctx.inform(format!("merged segments into {}", path.display()));
        }
        Ok(true)
    }

    /// Deletes the oldest segments that were merged, those of replaced writers once they have expired, and old manifest
    /// entries.
    pub(super) async fn delete_merged(&self, ctx: &CallContext<'_>, log: &ChangeLog, expiry: &LogExpiry) -> Result<()> {
        let manifest = &log.manifest;
        if manifest.merged_until == 0 {
            return self.delete_old_entries(log).await;
        }

        let is_unused = |file: &String| {
            let Some(SegmentName { number, chain, part, .. }) = SegmentName::parse(file) else { return false };
            let has_expired = expiry.horizon.is_some_and(|horizon| is_expired(manifest, chain, part.range, horizon));
            number <= manifest.merged_until && (has_expired || log.is_merged(chain, part.range))
        };

        let directory = self.log_dir().join(SEGMENT_DIR);
        let mut after = None;
        loop {
            let files = directory.list_after(after.as_deref(), LISTED_SEGMENTS).await?;
            after = files.get(LISTED_SEGMENTS - 1).map(|last| last.name.clone());
            let names = files.into_iter().map(|file| file.name).filter(is_unused).collect::<Vec<_>>();

            let mut deleted = Vec::new();
            let result = delete_oldest(&directory, &names, &mut deleted).await;
            if !deleted.is_empty() {
                ctx.inform(format!("deleted merged segments in {}: {}", directory.address().display(), deleted.len()));
            }

            let is_last_page = after.is_none();
            let is_stuck = deleted.is_empty() || deleted.len() < names.len();
            if is_last_page || is_stuck {
                return result.and(self.delete_old_entries(log).await);
            }
        }
    }

    async fn delete_old_entries(&self, log: &ChangeLog) -> Result<()> {
        let first = log.manifest.oldest_entry;
        let count = log.entry.0.saturating_sub(KEPT_ENTRIES).saturating_sub(first).min(*DELETED_ENTRIES.end());
        if !DELETED_ENTRIES.contains(&count) {
            return Ok(());
        }

        let names: Vec<_> = (first..first + count).map(format_entry_name).collect();
        match self.log_dir().join(MANIFEST_DIR).delete_all(&names).await {
            Err(error) if error.code() == codes::OBJECT_LOCKED => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.commit(|manifest| manifest.oldest_entry = first + count).await,
        }
    }

    /// Removes the unfinished uploads of killed writers. A failure does no harm.
    pub(crate) async fn clear_uploads(&self) {
        let _ = self.log_dir().join(MERGED_DIR).clear_stale_uploads(&|name| MergedName::parse(name).is_some()).await;
        if !self.repository.location.is_bucket() {
            let _ =
                self.log_dir().join(SEGMENT_DIR).clear_stale_uploads(&|name| SegmentName::parse(name).is_some()).await;
            let _ = self.log_dir().join(MANIFEST_DIR).clear_stale_uploads(&|name| name.ends_with(".json")).await;
        }
    }
}

/// Removes the local copies of sent segments that no later merge needs. A failure does no harm.
fn remove_sent_copies(directory: &Path, manifest: &LogManifest, merged_until: u64) {
    for copy in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = SegmentName::parse(&copy.file_name().to_string_lossy());
        if name.is_none_or(|name| name.number <= merged_until || manifest.find_chain(name.chain).is_none()) {
            let _ = std::fs::remove_file(copy.path());
        }
    }
}

/// Adds a segment to a merged file. Returns false if it is too large, corrupt or archived, and has to stay as it is.
async fn merge_segment(merged: &mut MergedWriter<'_>, segment: &LogSegment, copies: &Path) -> Result<bool> {
    let PartIndex::Single(part) = &segment.index else { return Ok(false) };
    if part.size > MAX_PART_SIZE {
        return Ok(false);
    }

    if let Ok(copy) = std::fs::File::open(copies.join(&segment.file.name))
        && merged.add_part(segment.chain, segment.is_encrypted, part, copy).await?
    {
        return Ok(true);
    }

    match segment.directory.read(&segment.file.name, part.size).await {
        Err(error) if matches!(error.code(), codes::OBJECT_ARCHIVED | codes::TOO_LARGE) => Ok(false),
        Err(error) => Err(error),
        Ok(None) => Ok(true),
        Ok(Some(bytes)) => merged.add_part(segment.chain, segment.is_encrypted, part, Cursor::new(bytes)).await,
    }
}

impl ChangeLogs {
    /// Lists the markers of a history's old base snapshots that its log has released. An interruption or an object lock
    /// has left them.
    pub(crate) fn list_stale_markers(
        &self,
        log: &ChangeLog,
        bases: &[BackupFile],
        keep: Option<ElapsedTime>,
        now: UtcTimestamp,
    ) -> Vec<BaseMarker> {
        let manifest = &log.manifest;
        let is_own = |marker: &BaseMarker| {
            let is_legacy =
                manifest.history_id.0 == marker.id.cluster_id && Some(marker.base.time) <= manifest.legacy_time;
            is_legacy
                || manifest.find_chain(marker.id.chain).is_some()
                || bases.iter().any(|base| file_name(&base.path) == marker.base.file)
        };
        let is_old = |marker: &BaseMarker| now.0 - marker.base.time.0 > manifest.choose_keep_changes(keep).0;
        let is_used = |marker: &BaseMarker| self.logs.iter().any(|log| log.has_base_named(&marker.base.file));
        self.markers.iter().filter(|marker| is_own(marker) && is_old(marker) && !is_used(marker)).cloned().collect()
    }
}

impl BackupRepository {
    /// Lists all files of the change log of a history, with the markers of its base snapshots. The manifest comes last,
    /// so that a log that is partly deleted is still listed.
    pub(crate) async fn list_log_files(
        &self,
        logs: &ChangeLogs,
        history: HistoryId,
        backups: &[BackupFile],
    ) -> Result<Vec<FileGroup>> {
        let log = logs.logs.iter().find(|log| log.manifest.history_id == history);
        let top = self.files.join(LOG_DIR);
        let legacy = log.iter().flat_map(|log| &log.files).filter(|file| file.directory.address() == top.address());
        let mut names: Vec<_> = legacy.map(|file| file.name.clone()).collect();
        for marker in &logs.markers {
            if log.is_some_and(|log| log.has_base_named(&marker.base.file))
                || backups.iter().any(|backup| file_name(&backup.path) == marker.base.file)
            {
                names.push(marker.to_name());
            }
        }

        let mut groups = vec![FileGroup { directory: top, names }];
        for name in [MERGED_DIR, SEGMENT_DIR, MANIFEST_DIR] {
            let directory = self.open_log_dir(history).join(name);
            let mut files = directory.list().await?.files;
            files.sort_by_key(|file| (file.modified, std::cmp::Reverse(file.name.clone())));
            groups.push(FileGroup { directory, names: files.into_iter().map(|file| file.name).collect() });
        }
        Ok(groups)
    }

    /// Removes the directories of a change log, as far as they are empty.
    pub(crate) fn remove_log_dirs(&self, history: HistoryId) {
        if !self.location.is_bucket() {
            let directory = self.open_log_dir(history);
            for name in [MERGED_DIR, SEGMENT_DIR, MANIFEST_DIR, ""] {
                let _ = std::fs::remove_dir(directory.address().join(name));
            }
        }
    }

    /// Deletes the markers of base snapshots that no manifest names any more. Locked ones are tried again later.
    pub(crate) async fn delete_markers(&self, markers: &[BaseMarker]) -> Result<()> {
        for marker in markers {
            match self.files.join(LOG_DIR).delete(&marker.to_name()).await {
                Err(error) if error.code() == codes::OBJECT_LOCKED => {}
                deleted => deleted?,
            }
        }
        Ok(())
    }
}
