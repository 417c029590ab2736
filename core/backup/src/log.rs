//! The change log of a history: every event of a cluster, as segments that continue base snapshots.
//!
//! A log lives in `changes/HISTORY/`. Its `manifest` names the one `writer`, the chains of revisions with their base
//! snapshots, and the times that are proven. Whatever the manifest does not name does not count, so a writer can be
//! killed or replaced at any point. A `route` leads from a base snapshot through [`segment`]s to a time or revision.
//! Events wait in a local `spool` until they are sent. `legacy` describes the logs of versions without a manifest in
//! the same terms.

pub(crate) mod cleanup;
pub mod copy;
mod legacy;
pub(crate) mod manifest;
mod merged;
pub(crate) mod proof;
pub(crate) mod recent;
mod route;
pub(crate) mod sealed;
pub mod segment;
pub(crate) mod spool;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use etcdsh_base::concurrent::try_join_all;
use serde::de::DeserializeOwned;

use super::prelude::*;
use crate::identity::HistoryId;
use crate::metadata::BackupFileName;
use legacy::LegacyFiles;
use manifest::{LogManifest, ManifestEntry};
pub use route::RecoveryRoute;
use segment::{LogFile, LogSegment, SegmentListing};

/// The subdirectory of a location that has the change logs.
pub const LOG_DIR: &str = "changes";
const LOG_FORMAT: u32 = 1;
/// The maximum size of a manifest entry or of the description of a segment.
const MAX_JSON_SIZE: u64 = 16 << 20;

/// A manifest, with the files that exist of what it names.
#[derive(Clone)]
pub struct ChangeLog {
    pub manifest: LogManifest,
    /// The number of the manifest entry, and the time at which the location received it.
    pub(crate) entry: (u64, UtcTimestamp),
    location: PathBuf,
    /// The segments of each chain, in order.
    lines: BTreeMap<u32, Vec<LogSegment>>,
    /// The files that can expire, including those that no chain uses.
    files: Vec<LogFile>,
    /// The highest revision of the files that the manifest should have named by now.
    stored_revision: Option<Revision>,
    /// The ranges of revisions after the end of a chain whose segments are incomplete.
    lost_ends: BTreeSet<(Revision, Revision)>,
    /// The names and sizes of the location's snapshots.
    snapshots: Arc<BTreeMap<String, u64>>,
}

/// The change logs of a location.
#[derive(Default)]
pub struct ChangeLogs {
    pub logs: Vec<ChangeLog>,
    /// What cannot be read. Nothing that it may refer to is deleted.
    pub problems: Vec<String>,
    /// True if one of the problems is a manifest that is missing or cannot be read.
    pub(crate) lacks_manifest: bool,
    /// The empty files that mark snapshots as base snapshots, also for versions without manifests.
    pub(crate) markers: Vec<legacy::BaseMarker>,
}

impl BackupRepository {
    fn open_log_dir(&self, history: HistoryId) -> Location {
        self.files.join(LOG_DIR).join(&history.to_string())
    }

    async fn list_sizes(&self) -> Result<Arc<BTreeMap<String, u64>>> {
        Ok(Arc::new(self.files.list().await?.files.into_iter().map(|file| (file.name, file.size)).collect()))
    }
}

/// Reads all change logs of a location.
///
/// # Errors
/// The location cannot be listed.
pub(crate) async fn read_logs(repository: &BackupRepository) -> Result<ChangeLogs> {
    let directory = repository.files.join(LOG_DIR);
    let listing = directory.list().await?;
    let parse = |name: &String| name.parse().ok().map(HistoryId).filter(|id| id.to_string() == *name);
    let histories: Vec<_> = listing.directories.iter().filter_map(parse).collect();
    let newest_entries = try_join_all(histories.iter().map(|id| manifest::read_newest(repository, *id))).await?;

    let mut entries = Vec::new();
    let mut problems = Vec::new();
    for (id, newest) in histories.iter().zip(newest_entries) {
        if newest.entry.is_none() && newest.problems.is_empty() {
            problems.extend(describe_lost_manifest(&repository.open_log_dir(*id)).await?);
        }
        entries.extend(newest.entry);
        problems.extend(newest.problems.iter().map(Error::to_single_line));
    }

    let legacy = LegacyFiles::parse(&directory, &listing.files);
    legacy.add_chains(&mut entries).await?;
    let snapshots = if entries.is_empty() { Arc::default() } else { repository.list_sizes().await? };
    let logs =
        entries.into_iter().map(|entry| ChangeLog::list_files(repository, entry, &legacy, Arc::clone(&snapshots)));
    let logs = try_join_all(logs).await?;

    let lacks_manifest = !problems.is_empty();
    let archived =
        logs.iter().flat_map(|log| log.lines.values().flatten()).filter(|segment| segment.file.is_archived).count();
    if archived > 0 {
        problems.push(format!(
            "segments of the change log in an archive storage class: {archived}; restore the objects before you read those times"
        ));
    }
    Ok(ChangeLogs { logs, problems, lacks_manifest, markers: legacy.markers })
}

/// Reports a log that has segments and no manifest, as after an interrupted copy.
async fn describe_lost_manifest(log_dir: &Location) -> Result<Option<String>> {
    for name in [segment::SEGMENT_DIR, merged::MERGED_DIR] {
        if !log_dir.join(name).list_after(None, 1).await?.is_empty() {
            return Ok(Some(format!(
                "the change log in {} has no manifest, so its segments cannot be used",
                log_dir.address().display()
            )));
        }
    }
    Ok(None)
}

impl ChangeLog {
    /// Lists the files of one log.
    async fn read(repository: &BackupRepository, entry: ManifestEntry) -> Result<Self> {
        let directory = repository.files.join(LOG_DIR);
        let has_legacy = entry.manifest.chains.iter().any(|chain| chain.legacy_until.is_some());
        let files = if has_legacy { directory.list().await?.files } else { Vec::new() };
        Self::list_files(repository, entry, &LegacyFiles::parse(&directory, &files), repository.list_sizes().await?)
            .await
    }

    async fn list_files(
        repository: &BackupRepository,
        ManifestEntry { number, modified, manifest }: ManifestEntry,
        legacy: &LegacyFiles,
        snapshots: Arc<BTreeMap<String, u64>>,
    ) -> Result<Self> {
        let mut listing = SegmentListing::default();
        if number > 0 {
            listing.add_log_dir(&repository.open_log_dir(manifest.history_id), &manifest).await?;
        }
        legacy.add_segments(&manifest, &mut listing);

        // A writer commits a segment soon after it has sent it.
        let committed = UtcTimestamp(repository.now().0 - repository.location.heartbeat_interval());
        let is_due = |(chain, _, modified): &&(u32, Revision, UtcTimestamp)| {
            *modified < committed && manifest.find_chain(*chain).is_none_or(|chain| !chain.is_closed)
        };
        let stored_revision = listing.ends.iter().filter(is_due).map(|(_, revision, _)| *revision).max();

        let mut log = ChangeLog {
            manifest,
            entry: (number, modified),
            location: repository.location.path().to_owned(),
            lines: BTreeMap::new(),
            files: listing.files,
            stored_revision,
            lost_ends: listing.lost_ends,
            snapshots,
        };
        log.add_segments(listing.segments);
        Ok(log)
    }

    /// Puts segments into the lines of their chains. Segments of a chain may overlap, but never contradict each other.
    fn add_segments(&mut self, segments: Vec<LogSegment>) {
        for segment in segments {
            let is_named =
                |chain: &manifest::LogChain| segment.range.from < chain.time || segment.range.to <= chain.time;
            if self.manifest.find_chain(segment.chain).is_some_and(is_named) {
                self.lines.entry(segment.chain).or_default().push(segment);
            }
        }

        for line in self.lines.values_mut() {
            line.sort_by_key(|segment| (segment.range.start(), std::cmp::Reverse(segment.range.end()), segment.number));
            line.dedup_by(|next, kept| next.range.end() <= kept.range.end());
        }
    }

    fn list_segments(&self, chain: u32) -> &[LogSegment] {
        self.lines.get(&chain).map_or(&[], Vec::as_slice)
    }

    /// Returns true if the names of the location's snapshots show that the newest one of the cluster may be encrypted.
    pub(crate) fn ends_with_encrypted_snapshot(&self) -> bool {
        let names = self.snapshots.keys().filter_map(|name| BackupFileName::parse(name));
        let own = names.filter(|name| name.cluster_id == self.manifest.cluster_id && name.end == name.snapshot_end());
        own.map(|name| (name.time, name.end.ends_with(".age"))).max().is_some_and(|(_, is_encrypted)| is_encrypted)
    }

    pub(crate) fn to_entry(&self) -> ManifestEntry {
        ManifestEntry { number: self.entry.0, modified: self.entry.1, manifest: self.manifest.clone() }
    }

    /// Reads all segments, and drops the corrupt ones and the base snapshots that are not valid. Returns the problems.
    ///
    /// # Errors
    /// A file cannot be fetched.
    pub async fn drop_corrupt(&mut self, ctx: &CallContext<'_>, is_valid: impl Fn(&str) -> bool) -> Result<Vec<Error>> {
        Arc::make_mut(&mut self.snapshots).retain(|name, _| is_valid(name));

        let mut problems = Vec::new();
        for line in self.lines.values_mut() {
            let found = segment::check_segments(ctx, line).await?;
            for (segment, problem) in std::mem::take(line).into_iter().zip(found) {
                match problem {
                    Some(problem) => problems.push(problem),
                    None => line.push(segment),
                }
            }
        }
        Ok(problems)
    }
}

/// Parses JSON with a format version.
fn parse_stored<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatProblem> {
    #[derive(Deserialize)]
    struct StoredFormat {
        form: u32,
    }

    let invalid = |error: &dyn std::fmt::Display| FormatProblem::Invalid(error.to_string());
    let text = etcdsh_base::text_file::decode_text(bytes).map_err(|error| invalid(&error))?;
    match serde_json::from_str(&text).map_err(|error| invalid(&error))? {
        StoredFormat { form } if form > LOG_FORMAT => Err(FormatProblem::Newer(form)),
        _ => serde_json::from_str(&text).map_err(|error| invalid(&error)),
    }
}

fn to_json_line(value: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_string(value).map_err(Error::internal)? + "\n")
}

#[derive(Debug, thiserror::Error)]
enum FormatProblem {
    #[error("the file has format version {0}, but this etcdsh supports only version {LOG_FORMAT}")]
    Newer(u32),
    #[error("{0}")]
    Invalid(String),
}

/// Writes times as RFC 3339 text.
pub(crate) mod time_text {
    use etcdsh_base::units::{UtcTimestamp, format_rfc3339};
    use serde::Deserialize;
    use serde::de::Error;

    pub(crate) fn serialize<S: serde::Serializer>(time: &UtcTimestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format_rfc3339(time.0))
    }

    pub(crate) fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<UtcTimestamp, D::Error> {
        let time = chrono::DateTime::parse_from_rfc3339(&String::deserialize(deserializer)?).map_err(Error::custom)?;
        // Without times before 1970, no difference of two overflows.
        let nanoseconds = time.timestamp_nanos_opt().filter(|time| *time >= 0);
        nanoseconds.map(UtcTimestamp).ok_or_else(|| Error::custom("the time is out of range"))
    }
}

/// Like [`time_text`], for an optional time.
pub(crate) mod optional_time_text {
    use serde::{Deserialize, Serialize};

    use etcdsh_base::units::UtcTimestamp;

    #[derive(Serialize, Deserialize)]
    struct TimeText(#[serde(with = "super::time_text")] UtcTimestamp);

    #[expect(clippy::ref_option, reason = "serde passes a reference")]
    pub(crate) fn serialize<S: serde::Serializer>(
        time: &Option<UtcTimestamp>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        time.map(TimeText).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<UtcTimestamp>, D::Error> {
        Ok(Option::<TimeText>::deserialize(deserializer)?.map(|time| time.0))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(crate) enum ChangeLogError {
    #[error("the change log is corrupt at {}: {problem}", path.display())]
    #[info(code = "chain_broken")]
    #[help("choose a time before that file or after the next base snapshot, or put back the original file")]
    Corrupt { path: PathBuf, problem: String },
    #[error("cannot read the manifest entry {}: {problem}", path.display())]
    #[info(code = "chain_broken")]
    #[help("put back the original file, or use the etcdsh version that wrote it")]
    UnreadableEntry { path: PathBuf, problem: String },
    #[error("a segment in {} was merged or deleted while it was read", path.display())]
    #[info(code = "chain_changed", retryable)]
    #[help("run the command again")]
    Moved { path: PathBuf },
    #[error("another `backup follow` has taken over the change log in {}", path.display())]
    #[info(code = "writer_replaced", retryable)]
    #[help("only one process writes a change log; the others wait as standbys")]
    Replaced { path: PathBuf },
}
