//! The manifest of a change log, and its entries.
//!
//! Each entry has the whole state, and is created only if its number is free. So two writers cannot both continue the
//! same entry, and no file is ever replaced. The names count down, so the first name of a listing is the newest entry.

use super::proof::{TimeProof, TimeSpan, add_span};
use super::recent::RecentWindow;
use super::sealed::SegmentMetadata;
use super::{ChangeLogError, FormatProblem, LOG_FORMAT, MAX_JSON_SIZE, optional_time_text, parse_stored, time_text};
use crate::identity::{ClusterOrigin, HistoryId};
use crate::metadata::{BackupFile, file_name};
use crate::prelude::*;
use crate::retention::RetentionRules;

pub(super) const MANIFEST_DIR: &str = "manifest";
/// The name of an entry is this number minus its own.
const LAST_ENTRY: u64 = 999_999_999_999;
/// The number of entries that are tried if the newest ones are corrupt.
const MAX_ENTRIES_READ: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogManifest {
    form: u32,
    pub history_id: HistoryId,
    pub cluster_id: ClusterId,
    pub(crate) origin: ClusterOrigin,
    pub(crate) writer: Option<WriterClaim>,
    /// True if the writer encrypts. It can only make a run refuse.
    pub(crate) is_encrypted: bool,
    /// The retention rules of the writer. They can only make a run keep more.
    pub(crate) keep_seconds: Option<u32>,
    pub(crate) keep_bases: RetentionRules,
    /// In the order in which they began.
    pub chains: Vec<LogChain>,
    /// The segment files that count.
    pub(super) terms: Vec<WriterTerm>,
    pub(super) last_segment: u64,
    /// Segments up to this number are read from their merged copies.
    pub(super) merged_until: u64,
    /// The exceptions: segment files that could not be merged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) unmerged: Vec<String>,
    /// Entries before this one are deleted.
    pub(super) oldest_entry: u64,
    /// The end of the last chain that was taken over from a version without manifests.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "optional_time_text")]
    pub(super) legacy_time: Option<UtcTimestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriterClaim {
    /// The ID of the writer's spool, which stays the same after a restart.
    pub(crate) id: String,
    /// A random name for the time from its claim until it stops or is replaced.
    pub(super) session: String,
    pub(crate) is_stopped: bool,
}

/// The numbers of the segments that one session has committed. Its later uploads do not count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WriterTerm {
    pub(super) session: String,
    pub(super) first: u64,
    pub(super) last: u64,
}

/// Revisions that were recorded without a hole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChain {
    pub(crate) id: u32,
    /// The spool that may continue it. Another one has other times for the same revisions.
    pub(crate) recorder: Option<String>,
    /// The end of its last segment.
    pub revision: Revision,
    #[serde(with = "time_text")]
    pub(crate) time: UtcTimestamp,
    pub(crate) recent: Vec<RecentWindow>,
    /// Leases whose TTL is still to be recorded, each with the revision of its put.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) open_leases: Vec<(LeaseId, Revision)>,
    /// The oldest first.
    pub(crate) bases: Vec<BaseSnapshot>,
    /// The times up to which every event is known to be recorded, the oldest first.
    pub(crate) proven: Vec<TimeSpan>,
    /// True if the cluster is not known to continue it, as after a different hash. What was recorded after its end does
    /// not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_closed: bool,
    /// The end of its segments in the layout without a manifest.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "optional_time_text")]
    pub(super) legacy_until: Option<UtcTimestamp>,
}

/// A snapshot that has the history of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseSnapshot {
    pub(crate) file: String,
    /// It has no data from after this time.
    #[serde(with = "time_text")]
    pub time: UtcTimestamp,
    pub revision: Revision,
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) state: BaseState,
}

/// Hashes of what a base snapshot has and no event reports. Each is empty if it is unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BaseState {
    /// Members, alarms and the etcd version.
    pub(crate) cluster: String,
    /// Users and roles.
    pub(crate) access: String,
    /// The keys that it is encrypted to.
    pub(crate) recipients: String,
}

/// The end of a chain at some point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainPoint {
    pub(crate) chain: u32,
    pub(crate) time: UtcTimestamp,
    pub(crate) revision: Revision,
}

impl BaseSnapshot {
    pub(crate) fn new(backup: &BackupFile, state: BaseState) -> Self {
        let BackupFile { path, metadata } = backup;
        let time = UtcTimestamp((metadata.timestamp().0 + MILLISECOND - 1) / MILLISECOND * MILLISECOND);
        BaseSnapshot {
            file: file_name(path),
            time,
            revision: metadata.revision,
            size: metadata.size.unsigned_abs(),
            state,
        }
    }
}

impl LogManifest {
    pub(crate) fn new(history_id: HistoryId, cluster_id: ClusterId) -> Self {
        LogManifest {
            form: LOG_FORMAT,
            history_id,
            cluster_id,
            origin: ClusterOrigin::default(),
            writer: None,
            is_encrypted: false,
            keep_seconds: None,
            keep_bases: RetentionRules::default(),
            chains: Vec::new(),
            terms: Vec::new(),
            last_segment: 0,
            merged_until: 0,
            unmerged: Vec::new(),
            oldest_entry: 1,
            legacy_time: None,
        }
    }

    pub(crate) fn find_chain(&self, id: u32) -> Option<&LogChain> {
        self.chains.iter().find(|chain| chain.id == id)
    }

    pub(crate) fn find_chain_mut(&mut self, id: u32) -> Option<&mut LogChain> {
        self.chains.iter_mut().find(|chain| chain.id == id)
    }

    /// Returns the last time that the log knows anything of.
    pub(crate) fn last_time(&self) -> Option<UtcTimestamp> {
        self.chains.last().map(LogChain::last_time)
    }

    /// Makes the next segment of a session count, and returns its number.
    pub(super) fn add_segment(&mut self, session: &str) -> u64 {
        self.last_segment += 1;
        match self.terms.last_mut().filter(|term| term.session == session) {
            Some(term) => term.last = self.last_segment,
            None => self.terms.push(WriterTerm {
                session: session.to_owned(),
                first: self.last_segment,
                last: self.last_segment,
            }),
        }
        self.last_segment
    }

    pub(super) fn has_segment(&self, number: u64, session: &str) -> bool {
        self.terms.iter().any(|term| term.session == session && (term.first..=term.last).contains(&number))
    }
}

impl LogChain {
    pub(super) fn new(ChainPoint { chain: id, time, revision }: ChainPoint) -> Self {
        LogChain {
            id,
            recorder: None,
            revision,
            time,
            recent: Vec::new(),
            open_leases: Vec::new(),
            bases: Vec::new(),
            proven: Vec::new(),
            is_closed: false,
            legacy_until: None,
        }
    }

    pub(crate) fn last_time(&self) -> UtcTimestamp {
        self.proven.last().map_or(self.time, |span| span.to.max(self.time))
    }

    /// Returns true if a spool may continue this chain.
    pub(crate) fn is_open_to(&self, spool: &str) -> bool {
        !self.is_closed && self.recorder.as_ref().is_none_or(|recorder| recorder == spool)
    }

    /// Appends a segment of its recorder. Returns false if the chain already has it.
    pub(super) fn append_segment(&mut self, segment: &SegmentMetadata) -> bool {
        if segment.after_revision < self.revision || (segment.last_revision, segment.to) <= (self.revision, self.time) {
            return false;
        }

        self.revision = segment.last_revision;
        self.time = segment.to;
        self.recent = segment.list_windows();
        self.open_leases = segment.open_leases.clone();
        if segment.recent.is_none() {
            // Versions without proofs recorded only their pauses.
            let from = segment.pause.map_or(segment.from, |pause| pause.to);
            add_span(&mut self.proven, TimeSpan { from, to: segment.to });
        }
        true
    }

    /// Adds the later times that its recorder has proven, as far as the chain has their events. Earlier times never
    /// change.
    pub(super) fn add_proof(&mut self, proof: &TimeProof) {
        let known = self.proven.last().map_or(UtcTimestamp(0), |span| span.to);
        for span in proof.list_spans_until(self.revision, self.time).filter(|span| span.to > known) {
            add_span(&mut self.proven, TimeSpan { from: span.from.max(known), ..span });
        }
    }

    /// Withdraws what was recorded after a point.
    pub(crate) fn close_at(&mut self, end: ChainPoint) {
        self.is_closed = true;
        self.recent = Vec::new();
        self.revision = self.revision.min(end.revision);
        self.time = self.time.min(end.time);

        self.bases.retain(|base| base.time <= end.time);
        self.proven.retain(|span| span.from <= end.time);
        for span in &mut self.proven {
            span.to = span.to.min(end.time);
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ManifestEntry {
    /// 0 if the manifest is not stored yet.
    pub(crate) number: u64,
    /// The time at which it was written, by the clock of the location.
    pub(crate) modified: UtcTimestamp,
    pub(crate) manifest: LogManifest,
}

#[derive(Default)]
pub(crate) struct NewestEntry {
    /// The newest manifest that can be read, under the highest number that is taken.
    pub(crate) entry: Option<ManifestEntry>,
    pub(crate) problems: Vec<Error>,
}

pub(super) fn format_entry_name(number: u64) -> String {
    format!("{:012}.json", LAST_ENTRY.saturating_sub(number))
}

fn parse_entry_name(name: &str) -> Option<u64> {
    let number = LAST_ENTRY.checked_sub(name.strip_suffix(".json")?.parse().ok()?)?;
    if name.starts_with('9') && format_entry_name(number) == name { Some(number) } else { None }
}

/// Lists the newest entries of a manifest with their numbers, the newest first. It takes one request.
pub(super) async fn list_entries(repository: &BackupRepository, history: HistoryId) -> Result<Vec<(u64, StoredFile)>> {
    let directory = repository.open_log_dir(history).join(MANIFEST_DIR);
    let mut after = "9".to_owned();
    loop {
        let files = directory.list_after(Some(&after), MAX_ENTRIES_READ).await?;
        let Some(last) = files.last() else { return Ok(Vec::new()) };
        after.clone_from(&last.name);

        let entries: Vec<_> =
            files.into_iter().filter_map(|file| Some((parse_entry_name(&file.name)?, file))).collect();
        if !entries.is_empty() {
            return Ok(entries);
        }
    }
}

/// Reads the newest entry of a manifest. If it is corrupt, an earlier one takes its place: each is true, only shorter.
///
/// # Errors
/// The location cannot be read.
pub(crate) async fn read_newest(repository: &BackupRepository, history: HistoryId) -> Result<NewestEntry> {
    let directory = repository.open_log_dir(history).join(MANIFEST_DIR);
    let mut newest = NewestEntry::default();
    let entries = list_entries(repository, history).await?;
    let Some((number, modified)) = entries.first().map(|(number, file)| (*number, file.modified)) else {
        return Ok(newest);
    };

    for (_, file) in &entries {
        let parsed = match directory.read(&file.name, MAX_JSON_SIZE).await {
            Ok(Some(bytes)) => parse_stored::<LogManifest>(&bytes),
            Ok(None) => Err(FormatProblem::Invalid("it was deleted while it was read".to_owned())),
            Err(error) if matches!(error.code(), codes::TOO_LARGE | codes::OBJECT_ARCHIVED) => {
                Err(FormatProblem::Invalid(error.to_single_line()))
            }
            Err(error) => return Err(error),
        };
        let problem = match parsed {
            Ok(manifest) if manifest.history_id == history => {
                newest.entry = Some(ManifestEntry { number, modified, manifest });
                break;
            }
            Ok(manifest) => FormatProblem::Invalid(format!("it belongs to history {}", manifest.history_id)),
            Err(problem) => problem,
        };

        let path = directory.address().join(&file.name);
        newest.problems.push(ChangeLogError::UnreadableEntry { path, problem: problem.to_string() }.into());
        if matches!(problem, FormatProblem::Newer(_)) {
            break;
        }
    }
    Ok(newest)
}
