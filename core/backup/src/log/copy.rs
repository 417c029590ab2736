//! Copies a change log to another location. The copy has merged segments only, and a manifest of its own, which has no
//! writer between two runs.

use std::io::{Seek, SeekFrom};

use etcdsh_storage::format::encryption::Recipients;

use super::ChangeLog;
use super::cleanup::{LogExpiry, expire_idle_log};
use super::manifest::{BaseSnapshot, BaseState, LogChain, LogManifest, ManifestEntry};
use super::merged::MergedWriter;
use super::proof::add_span;
use super::sealed::ChainId;
use super::segment::{LogSegment, SegmentRange};
use super::writer::LogWriter;
use crate::catalog::BackupCatalog;
use crate::metadata::{BackupFile, file_name};
use crate::prelude::*;

/// The writer ID of a copy.
const COPY_WRITER: &str = "copy";

/// New chains have IDs below this number.
const CHAIN_ID_STEP: u32 = 1_000_000_001;

/// What one location lacks of the change log of another.
pub struct LogCopy<'c> {
    source: &'c ChangeLog,
    known: Option<&'c ChangeLog>,
    /// The chains as the copy will have them.
    chains: Vec<LogChain>,
    /// Each with the chain that it has in the copy.
    pub segments: Vec<(u32, &'c LogSegment)>,
}

impl ChangeLog {
    /// Returns true if this log and its copy have both continued a chain, each from an earlier point of the other. A
    /// copy takes whole parts, so otherwise the shorter one ends where a part of the longer one does.
    pub(crate) async fn has_forked_from(&self, ctx: &CallContext<'_>, copy: &ChangeLog) -> bool {
        for own in self.manifest.chains.iter().filter(|chain| !chain.is_closed) {
            let Some(other) = copy.manifest.find_chain(own.id) else { continue };
            // A chain that a writer has continued there is kept apart by its ID.
            if other.is_closed || other.recorder.is_some() {
                continue;
            }

            let (log, short, long) = if other.time <= own.time { (self, other, own) } else { (copy, own, other) };
            if short.revision > long.revision {
                return true;
            }

            let has_end = |segment: &&LogSegment| {
                segment.range.after_revision < short.revision && short.revision <= segment.range.last_revision
            };
            let Some(segment) = log.list_segments(own.id).iter().find(has_end) else { continue };
            let is_end = |range: SegmentRange| range.last_revision == short.revision && range.to <= short.time;
            if !is_end(segment.range)
                && segment.fetch(ctx).await.is_ok_and(|(parts, _)| !parts.iter().any(|part| is_end(part.range)))
            {
                return true;
            }
        }
        false
    }

    /// Returns true if the segments of a chain have all of a range.
    fn has_range(&self, chain: u32, range: SegmentRange) -> bool {
        let line = self.list_segments(chain);
        let mut reached = range.start();
        for segment in line.iter().skip(line.partition_point(|segment| segment.range.end() <= range.start())) {
            if reached >= range.end() || segment.range.after_revision > reached.0 {
                break;
            }
            reached = segment.range.end();
        }
        reached >= range.end()
    }
}

impl<'c> LogCopy<'c> {
    /// Compares a log with another location, which already has the copies of its base snapshots.
    pub fn plan(source: &'c ChangeLog, from: &BackupCatalog, to: &'c BackupCatalog) -> Self {
        let known = to.logs.logs.iter().find(|log| log.manifest.history_id == source.manifest.history_id);
        let mut chains = Vec::new();
        let mut segments = Vec::new();
        for chain in &source.manifest.chains {
            let find = |id: u32| known.and_then(|log| log.manifest.find_chain(id));
            let Some(id) = choose_copy_id(chain, known) else { continue };

            // No second chain is needed if a writer there has recorded at least as far, and no file is missing.
            let has_later = |old: &LogChain| id != chain.id && !old.is_closed && old.last_time() >= chain.last_time();
            if find(chain.id).is_some_and(has_later) && known.is_some_and(|log| log.list_missing().is_empty()) {
                continue;
            }

            chains.push(LogChain { id, ..merge_chain(chain, find(id), |base| find_base_copy(base, from, to)) });
            let is_missing = |segment: &&LogSegment| !known.is_some_and(|log| log.has_range(id, segment.range));
            segments.extend(source.list_segments(chain.id).iter().filter(is_missing).map(|segment| (id, segment)));
        }
        LogCopy { source, known, chains, segments }
    }

    pub fn has_plaintext(&self) -> bool {
        self.segments.iter().any(|(_, segment)| !segment.is_encrypted)
    }

    /// Copies the segments, and then writes the manifest. Returns the problems of the segments that were left out.
    ///
    /// # Errors
    /// A location failed, or `backup follow` writes the same history to the target.
    pub(crate) async fn run(
        &self,
        ctx: &CallContext<'_>,
        to: &BackupRepository,
        recipients: &Recipients,
    ) -> Result<Vec<Error>> {
        let source = &self.source.manifest;
        let mut entry = self.known.map(ChangeLog::to_entry).unwrap_or_else(|| ManifestEntry {
            number: 0,
            modified: UtcTimestamp(0),
            manifest: LogManifest::new(source.history_id, source.cluster_id),
        });
        let is_active =
            entry.manifest.writer.as_ref().is_some_and(|writer| !writer.is_stopped && writer.id != COPY_WRITER);
        if is_active && to.files.read_clock().await?.0 - entry.modified.0 <= to.location.takeover_timeout() {
            return Err(LogInUse { location: to.location.clone() }.into());
        }

        // Segments without a manifest would look like a loss.
        if entry.number == 0 && !self.segments.is_empty() {
            entry.manifest.origin = source.origin.clone();
            entry = LogWriter::claim(to, entry, COPY_WRITER).await?.last_entry().await;
        }
        let problems = self.copy_segments(ctx, to, recipients).await?;

        let before = entry.manifest.clone();
        for chain in &self.chains {
            entry.manifest.chains.retain(|old| old.id != chain.id);
            entry.manifest.chains.push(chain.clone());
        }
        entry.manifest.chains.sort_by_key(LogChain::last_time);
        let manifest = &mut entry.manifest;
        manifest.origin = source.origin.clone();
        manifest.is_encrypted = source.is_encrypted || !recipients.is_empty();
        manifest.keep_seconds = manifest.keep_seconds.max(source.keep_seconds);
        manifest.keep_bases = source.keep_bases;

        if *manifest != before {
            let writer = LogWriter::claim(to, entry, COPY_WRITER).await?;
            for chain in &self.chains {
                let is_new = |base: &&BaseSnapshot| !self.known.is_some_and(|log| log.has_base_named(&base.file));
                for base in chain.bases.iter().filter(is_new) {
                    writer.mark_base(ChainId { cluster_id: source.cluster_id, chain: chain.id }, base).await?;
                }
            }
            writer.release().await?;
        }
        Ok(problems)
    }

    async fn copy_segments(
        &self,
        ctx: &CallContext<'_>,
        to: &BackupRepository,
        recipients: &Recipients,
    ) -> Result<Vec<Error>> {
        let log_dir = to.open_log_dir(self.source.manifest.history_id);
        let mut merged = MergedWriter::new(&log_dir, ctx.caller_dirs(), recipients);
        let mut problems = Vec::new();
        for &(chain, segment) in &self.segments {
            let (parts, fetched) = match segment.fetch(ctx).await {
                Err(error) if matches!(error.code(), codes::CHAIN_BROKEN | codes::OBJECT_ARCHIVED) => {
                    problems.push(error);
                    continue;
                }
                fetched => fetched?,
            };

            let moved = |_| super::ChangeLogError::Moved { path: segment.directory.address().to_owned() };
            let mut file = std::fs::File::open(fetched.data_path()).map_err(moved)?;
            let mut offset = 0;
            let mut is_valid = true;
            for part in &parts {
                file.seek(SeekFrom::Start(offset)).map_err(moved)?;
                offset += part.size;
                if !self.known.is_some_and(|log| log.has_range(chain, part.range)) {
                    is_valid &= merged.add_part(chain, segment.is_encrypted, part, &file).await?;
                }
            }
            if !is_valid {
                problems.push(segment.report_corrupt("the segment does not match its SHA-256"));
            }
        }

        merged.flush().await?;
        Ok(problems)
    }
}

/// Finds what has expired in the copy of a change log. Nothing has, if a `backup follow` writes it.
pub fn plan_copy_expiry(
    (log, source): (&ChangeLog, Option<&ChangeLog>),
    keep: Option<ElapsedTime>,
    now: UtcTimestamp,
) -> LogExpiry {
    if log.manifest.writer.as_ref().is_none_or(|writer| writer.id != COPY_WRITER) {
        return LogExpiry::default();
    }

    // What the source still has would be copied again.
    let oldest =
        source.iter().flat_map(|log| &log.manifest.chains).flat_map(|chain| &chain.bases).map(|base| base.time).min();
    let in_source = ElapsedTime(oldest.map_or(0, |oldest| now.0 - oldest.0));
    log.plan_expiry(log.manifest.choose_keep_changes(keep).max(in_source), now)
}

/// Deletes what has expired in the copy of a change log.
///
/// # Errors
/// The location failed, or the oldest base snapshot that would remain is corrupt.
pub async fn expire_copy(
    ctx: &CallContext<'_>,
    to: &BackupRepository,
    (log, source): (&ChangeLog, Option<&ChangeLog>),
    keep: Option<ElapsedTime>,
) -> Result<()> {
    expire_idle_log(ctx, to, log, &plan_copy_expiry((log, source), keep, to.now()), COPY_WRITER).await
}

/// Chooses the ID of a chain in the copy of its log. A writer that has continued the copy has other times for the same
/// revisions, so the source goes on under another ID then.
fn choose_copy_id(chain: &LogChain, copy: Option<&ChangeLog>) -> Option<u32> {
    let mut id = chain.id;
    for _ in 0..1000 {
        let Some(old) = copy.and_then(|log| log.manifest.find_chain(id)) else { return Some(id) };
        let was_closed_there = old.is_closed && !chain.is_closed;
        if !was_closed_there && old.recorder.is_none() {
            return Some(id);
        }
        id = id.wrapping_add(CHAIN_ID_STEP);
    }
    None
}

/// Finds the copy of a base snapshot, which has another name if it was encrypted on the way.
fn find_base_copy(base: &BaseSnapshot, from: &BackupCatalog, to: &BackupCatalog) -> Option<BaseSnapshot> {
    let original = from.snapshots.backups.iter().find(|backup| file_name(&backup.path) == base.file)?;
    let copy: &BackupFile = to
        .snapshots
        .backups
        .iter()
        .find(|copy| copy.is_copy_of(original) && copy.history_id() == original.history_id())?;
    Some(BaseSnapshot { time: base.time, ..BaseSnapshot::new(copy, BaseState::default()) })
}

/// Returns a chain with what its copy has from earlier runs: the source may have expired that since.
fn merge_chain(
    source: &LogChain,
    old: Option<&LogChain>,
    find_copy: impl Fn(&BaseSnapshot) -> Option<BaseSnapshot>,
) -> LogChain {
    let newer = match old {
        Some(old) if !source.is_closed && (old.revision, old.time) > (source.revision, source.time) => old,
        _ => source,
    };
    let mut chain = LogChain { recorder: None, legacy_until: old.and_then(|old| old.legacy_until), ..newer.clone() };

    chain.bases =
        source.bases.iter().filter_map(find_copy).chain(old.into_iter().flat_map(|old| old.bases.clone())).collect();
    chain.bases.sort_by(|a, b| (a.time, &a.file).cmp(&(b.time, &b.file)));
    chain.bases.dedup_by(|a, b| a.file == b.file);

    let mut spans: Vec<_> = source.proven.iter().chain(old.into_iter().flat_map(|old| &old.proven)).copied().collect();
    spans.sort();
    chain.proven.clear();
    for span in spans {
        add_span(&mut chain.proven, span);
    }

    if source.is_closed {
        chain.close_at(super::manifest::ChainPoint {
            chain: chain.id,
            time: source.last_time(),
            revision: source.revision,
        });
    }
    chain
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("a running `backup follow` writes the change log of this cluster in {location}")]
#[info(code = "backup_in_progress", retryable)]
#[help("copy to a location that no `backup follow` writes to")]
struct LogInUse {
    location: BackupLocation,
}
