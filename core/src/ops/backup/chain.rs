//! Chains: the changes that `backup follow` keeps beside the backups, and the times that they can restore.
//!
//! The names of the files carry all that a listing needs. Each segment names the hash of the note before it, so the segments of a chain
//! form a graph. A joined segment is a shortcut in it, and a second follower makes a branch. A time is restorable if a path leads from a
//! base to it. No file is ever changed, except the head, so each step of the follower may be the last one.

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};

use aws_lc_rs::digest::{Context, SHA256, digest};
use chrono::{DateTime, NaiveDateTime};
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::change::diagnosis::facts::RecoveryWindow;
use crate::codes;
use crate::fetch::fetch_file;
use crate::file::to_hex;
use crate::format::archive::DatabaseFile;
use crate::format::changes::{PastLimit, SegmentFile};
use crate::location::{Location, StoredFile};
use crate::ops::prelude::*;
use crate::text_file::decode_text;

/// The subfolder of the chains. Versions without `backup follow` ignore it.
pub(crate) const CHAIN_FOLDER: &str = "changes";
pub(super) const CHAIN_FORMAT: u32 = 1;
/// The hash before the first segment of a chain.
pub(super) const NO_HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// The number of digits of a hash in a name.
const NAME_HASH_DIGITS: usize = 16;
const NAME_TIME_FORMAT: &str = "%Y%m%dT%H%M%S%3fZ";
pub(super) const MAX_NOTES_SIZE: u64 = 16 << 20;
const NOTE_END: &str = "json";
const PLAIN_END: &str = "pb.gz";
const ENCRYPTED_END: &str = "pb.gz.age";

fn format_name_time(time: UtcTimestamp) -> impl std::fmt::Display {
    DateTime::from_timestamp_nanos(time.0).format(NAME_TIME_FORMAT)
}

fn parse_name_time(text: &str) -> Option<UtcTimestamp> {
    NaiveDateTime::parse_from_str(text, NAME_TIME_FORMAT).ok()?.and_utc().timestamp_nanos_opt().map(UtcTimestamp)
}

fn parse_name_revision(text: &str) -> Option<Revision> {
    text.parse().ok().map(Revision)
}

pub(super) fn shorten_hash(hash: &str) -> &str {
    hash.get(..NAME_HASH_DIGITS).unwrap_or(hash)
}

/// Returns the hash of a line of notes, which the next note names.
pub(super) fn hash_note(line: &str) -> String {
    to_hex(digest(&SHA256, line.trim().as_bytes()).as_ref())
}

/// Returns the SHA-256 of all bytes of a reader.
pub(super) fn hash_bytes(mut input: impl std::io::Read) -> std::io::Result<String> {
    let (mut hash, mut buffer) = (Context::new(&SHA256), vec![0; 1 << 16]);
    loop {
        match input.read(&mut buffer)? {
            0 => return Ok(to_hex(hash.finish().as_ref())),
            length => hash.update(buffer.get(..length).unwrap_or_default()),
        }
    }
}

/// One history of a cluster, without a hole in its revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ChainId {
    pub(crate) cluster_id: ClusterId,
    pub(crate) chain: u32,
}

impl ChainId {
    /// Splits a name into its chain and the rest.
    fn split_name(name: &str) -> Option<(Self, &str)> {
        let (cluster, rest) = name.split_once('-')?;
        let (chain, rest) = rest.split_once('-')?;
        let cluster_id = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        Some((ChainId { cluster_id, chain: chain.parse().ok()? }, rest))
    }
}

impl std::fmt::Display for ChainId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.cluster_id, self.chain)
    }
}

/// Writes times as RFC 3339 text.
pub(super) mod time_text {
    use serde::Deserialize;
    use serde::de::Error;

    use crate::units::{UtcTimestamp, format_rfc3339};

    pub(crate) fn serialize<S: serde::Serializer>(time: &UtcTimestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format_rfc3339(time.0))
    }

    pub(crate) fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<UtcTimestamp, D::Error> {
        let time = chrono::DateTime::parse_from_rfc3339(&String::deserialize(deserializer)?).map_err(Error::custom)?;
        time.timestamp_nanos_opt().map(UtcTimestamp).ok_or_else(|| Error::custom("the time is out of range"))
    }
}

/// A time without a connection to the cluster. Its changes arrived at its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowerPause {
    #[serde(with = "time_text")]
    pub(crate) from: UtcTimestamp,
    #[serde(with = "time_text")]
    pub(crate) to: UtcTimestamp,
}

/// The note of a sealed segment: one line of JSON. A joined segment has the lines of its parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentMetadata {
    pub(super) form: u32,
    #[serde(flatten)]
    pub(super) id: ChainId,
    /// It has the changes that arrived after this time.
    #[serde(with = "time_text")]
    pub(super) from: UtcTimestamp,
    #[serde(with = "time_text")]
    pub(super) to: UtcTimestamp,
    /// It has the revisions after this one.
    pub(super) after_revision: Revision,
    pub(super) last_revision: Revision,
    pub(super) size: u64,
    /// The SHA-256 of the stored bytes.
    pub(super) sha256: String,
    pub(super) encrypted: bool,
    /// The SHA-256 of the note before.
    pub(super) previous: String,
    /// The SHA-256 of the events of the last revision. With encryption it is left out, because it would confirm a guessed value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_events: Option<String>,
    /// Leases whose TTL a later segment has, each with the revision of its put.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) open_leases: Vec<(LeaseId, Revision)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pause: Option<FollowerPause>,
}

/// The name of a segment, without its ending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentName {
    pub(crate) id: ChainId,
    pub(crate) from: UtcTimestamp,
    pub(crate) to: UtcTimestamp,
    pub(crate) after_revision: Revision,
    pub(crate) last_revision: Revision,
    pub(super) previous: String,
    pub(super) hash: String,
    pub(crate) size: u64,
    pub(crate) encrypted: bool,
}

impl SegmentName {
    pub(super) fn for_note(note: &SegmentMetadata, hash: &str) -> Self {
        let SegmentMetadata { id, from, to, after_revision, last_revision, size, encrypted, .. } = *note;
        let (previous, hash) = (shorten_hash(&note.previous).to_owned(), shorten_hash(hash).to_owned());
        SegmentName { id, from, to, after_revision, last_revision, previous, hash, size, encrypted }
    }

    /// Returns the name of this segment joined with the next.
    pub(super) fn join_with(self, next: &SegmentName) -> Self {
        let (to, last_revision, hash) = (next.to, next.last_revision, next.hash.clone());
        SegmentName { to, last_revision, hash, size: self.size.saturating_add(next.size), ..self }
    }

    /// Parses the name of a segment's data or notes.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (stem, end) = name.split_once('.')?;
        let (id, rest) = ChainId::split_name(stem)?;
        let fields: Vec<&str> = rest.split('-').collect();
        let [from, to, after, last, previous, hash, size] = *fields.as_slice() else { return None };
        let parsed = SegmentName {
            id,
            from: parse_name_time(from)?,
            to: parse_name_time(to)?,
            after_revision: parse_name_revision(after)?,
            last_revision: parse_name_revision(last)?,
            previous: previous.to_owned(),
            hash: hash.to_owned(),
            size: size.parse().ok()?,
            encrypted: end == ENCRYPTED_END,
        };
        [NOTE_END, PLAIN_END, ENCRYPTED_END].contains(&end).then_some(parsed)
    }

    fn format_file(&self, end: &str) -> String {
        let SegmentName { id, after_revision, last_revision, previous, hash, size, .. } = self;
        let (from, to) = (format_name_time(self.from), format_name_time(self.to));
        format!("{id}-{from}-{to}-{after_revision}-{last_revision}-{previous}-{hash}-{size}.{end}")
    }

    pub(super) fn data_file(&self) -> String {
        self.format_file(if self.encrypted { ENCRYPTED_END } else { PLAIN_END })
    }

    pub(super) fn note_file(&self) -> String {
        self.format_file(NOTE_END)
    }
}

/// A segment whose data and notes both exist.
#[derive(Clone)]
pub(crate) struct StoredSegment {
    pub(crate) name: SegmentName,
    pub(super) location: Location,
}

impl StoredSegment {
    fn report_broken(&self, problem: impl Into<String>) -> Error {
        ChainError::Broken { path: self.location.address().join(self.name.note_file()), problem: problem.into() }.into()
    }

    /// Reads the notes, each with its line, and checks them against each other and against the name.
    pub(super) async fn read_notes(&self) -> Result<Vec<(SegmentMetadata, String)>> {
        let bytes = self.location.read(&self.name.note_file(), MAX_NOTES_SIZE).await?;
        let bytes = bytes.ok_or_else(|| ChainError::Moved { path: self.location.address().to_owned() })?;
        let text = decode_text(&bytes).map_err(|error| self.report_broken(error.to_string()))?;
        let (mut notes, mut whole) = (Vec::new(), None::<(SegmentName, String)>);
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let note: SegmentMetadata = parse_stored(line).map_err(|problem| self.report_broken(problem))?;
            let hash = hash_note(line);
            let part = SegmentName::for_note(&note, &hash);
            whole = Some(match whole {
                None => (part, hash),
                Some((before, last_hash)) if last_hash == note.previous => (before.join_with(&part), hash),
                Some(_) => return Err(self.report_broken("a note does not have the hash of the note before it")),
            });
            notes.push((note, line.to_owned()));
        }
        if whole.is_none_or(|(name, _)| name != self.name) {
            return Err(self.report_broken("its notes do not have the hash in its name"));
        }
        Ok(notes)
    }

    /// Checks the data against the notes. It needs no key.
    async fn check_data(&self, ctx: &CallContext<'_>) -> Result<()> {
        let fetched = fetch_stored_segments(ctx, std::slice::from_ref(self)).await?;
        let check = move || {
            let Some(first) = fetched.files.first() else { return Ok(true) };
            let file = std::fs::File::open(&first.path)?;
            fetched.files.iter().try_fold(true, |is_valid, part| {
                let found = hash_bytes(std::io::Read::take(&file, part.length.unwrap_or_default()))?;
                Ok::<_, std::io::Error>(is_valid && part.sha256 == Some(found))
            })
        };
        match tokio::task::spawn_blocking(check).await.map_err(Error::internal)? {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.report_broken("the segment does not have the SHA-256 of its note")),
            Err(error) => Err(self.report_broken(format!("the segment cannot be read: {error}"))),
        }
    }
}

/// Parses JSON with a format number.
pub(super) fn parse_stored<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    #[derive(Deserialize)]
    struct StoredFormat {
        form: u32,
    }
    match serde_json::from_str(text).map_err(|error| error.to_string())? {
        StoredFormat { form } if form > CHAIN_FORMAT => {
            Err(format!("it has format {form}, but this etcdsh supports only {CHAIN_FORMAT}"))
        }
        _ => serde_json::from_str(text).map_err(|error| error.to_string()),
    }
}

/// A backup that has the history of a chain. An empty file with this name says so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChainBase {
    pub(crate) id: ChainId,
    pub(crate) time: UtcTimestamp,
    pub(crate) revision: Revision,
    pub(crate) size: u64,
    /// The file name of the backup.
    pub(crate) backup: String,
}

impl ChainBase {
    fn parse(name: &str) -> Option<Self> {
        let (id, rest) = ChainId::split_name(name.strip_suffix(".base")?)?;
        let fields: Vec<&str> = rest.splitn(4, '-').collect();
        let [time, revision, size, backup] = *fields.as_slice() else { return None };
        let (time, revision) = (parse_name_time(time)?, parse_name_revision(revision)?);
        Some(ChainBase { id, time, revision, size: size.parse().ok()?, backup: backup.to_owned() })
    }

    pub(super) fn marker_file(&self) -> String {
        format!("{}-{}-{}-{}-{}.base", self.id, format_name_time(self.time), self.revision, self.size, self.backup)
    }
}

/// The point after which a chain does not count, because its hash differed from the cluster's. An empty file with this name says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChainEnd {
    #[serde(flatten)]
    pub(super) id: ChainId,
    #[serde(with = "time_text")]
    pub(super) time: UtcTimestamp,
    pub(super) revision: Revision,
}

impl ChainEnd {
    fn parse(name: &str) -> Option<Self> {
        let (id, rest) = ChainId::split_name(name.strip_suffix(".end")?)?;
        let (time, revision) = rest.split_once('-')?;
        Some(ChainEnd { id, time: parse_name_time(time)?, revision: parse_name_revision(revision)? })
    }

    pub(super) fn marker_file(&self) -> String {
        format!("{}-{}-{}.end", self.id, format_name_time(self.time), self.revision)
    }
}

/// The sign of life of a cluster's follower. It says that nothing has changed between a segment and a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChainHead {
    pub(super) form: u32,
    #[serde(flatten)]
    pub(super) id: ChainId,
    /// The hash of the last note.
    pub(super) hash: String,
    #[serde(with = "time_text")]
    pub(super) time: UtcTimestamp,
    /// The machine and folder of the follower, as a random name.
    pub(super) follower: String,
    pub(super) stopped: bool,
}

impl ChainHead {
    pub(super) fn format_file(cluster: ClusterId) -> String {
        format!("{cluster}.head")
    }

    /// Reads a head. One that is damaged counts as missing: the segments are restorable without it.
    pub(super) async fn read(folder: &Location, name: &str) -> Result<Option<Self>> {
        let bytes = folder.read(name, MAX_NOTES_SIZE).await?.unwrap_or_default();
        Ok(decode_text(&bytes).ok().and_then(|text| parse_stored(&text).ok()))
    }
}

/// A time in which each second can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RestorableSpan {
    pub(crate) cluster_id: ClusterId,
    pub(crate) chain: u32,
    pub(crate) from: UtcTimestamp,
    pub(crate) to: UtcTimestamp,
    pub(crate) first_revision: Revision,
    pub(crate) last_revision: Revision,
}

/// The chains at an address.
pub(crate) struct ChainListing {
    address: PathBuf,
    /// Sorted by their end.
    pub(super) segments: Vec<StoredSegment>,
    /// The bases whose backup exists, oldest first.
    pub(super) bases: Vec<ChainBase>,
    /// The markers whose backup is missing or has another size.
    pub(super) lost_bases: Vec<ChainBase>,
    pub(super) ends: Vec<ChainEnd>,
    pub(super) heads: Vec<ChainHead>,
    /// Data without notes, and notes without data.
    pub(super) incomplete: Vec<StoredFile>,
    /// Oldest first.
    pub(crate) spans: Vec<RestorableSpan>,
}

/// The segments that a base leads to, each with the one before it, as positions in the listing.
pub(super) type ReachedSegments = BTreeMap<usize, Option<usize>>;

impl ChainListing {
    /// Lists the chains at an address.
    ///
    /// # Errors
    /// The folder or store cannot be read.
    pub(crate) async fn read(location: &Location) -> Result<Self> {
        Self::read_dirs(location, &[]).await
    }

    pub(super) async fn read_dirs(location: &Location, unsent: &[Location]) -> Result<Self> {
        let mut listing = ChainListing {
            address: location.address().to_owned(),
            segments: Vec::new(),
            bases: Vec::new(),
            lost_bases: Vec::new(),
            ends: Vec::new(),
            heads: Vec::new(),
            incomplete: Vec::new(),
            spans: Vec::new(),
        };
        // A follower moves segments from its disk to the store, so this order misses none.
        for folder in unsent.iter().chain([&location.join(CHAIN_FOLDER)]) {
            listing.add_dir(folder).await?;
        }
        if !listing.bases.is_empty() {
            let backups = location.list().await?.files;
            let sizes: HashMap<&str, u64> = backups.iter().map(|file| (&*file.name, file.size)).collect();
            let exists = |base: &ChainBase| sizes.get(&*base.backup) == Some(&base.size);
            (listing.bases, listing.lost_bases) = std::mem::take(&mut listing.bases).into_iter().partition(exists);
        }
        listing.segments.sort_by_key(|segment| (segment.name.to.0, segment.name.last_revision));
        listing.bases.sort_by_key(|base| (base.time.0, base.revision));
        listing.spans = listing.compute_spans();
        Ok(listing)
    }

    async fn add_dir(&mut self, folder: &Location) -> Result<()> {
        let files = folder.list().await?.files;
        let sizes: HashMap<&str, u64> = files.iter().map(|file| (&*file.name, file.size)).collect();
        for file in &files {
            self.bases.extend(ChainBase::parse(&file.name));
            self.ends.extend(ChainEnd::parse(&file.name));
            if file.name.ends_with(".head") {
                self.heads.extend(ChainHead::read(folder, &file.name).await?);
            }
            let Some(name) = SegmentName::parse(&file.name) else { continue };
            let has_file = |end| sizes.contains_key(&*name.format_file(end));
            if file.name.ends_with(NOTE_END) && (has_file(PLAIN_END) || has_file(ENCRYPTED_END)) {
                continue;
            }
            if !file.name.ends_with(NOTE_END) && file.size == name.size && has_file(NOTE_END) {
                self.segments.push(StoredSegment { name, location: folder.clone() });
            } else {
                self.incomplete.push(file.clone());
            }
        }
        Ok(())
    }

    /// Reads all segments, and leaves out the damaged ones and the bases that are not sound. Returns the damage.
    pub(super) async fn drop_damaged(
        &mut self,
        ctx: &CallContext<'_>,
        is_valid: impl Fn(&ChainBase) -> bool,
    ) -> Result<Vec<Error>> {
        let checks = stream::iter(&self.segments).map(|segment| segment.check_data(ctx));
        let results: Vec<Result<()>> = checks.buffered(PARALLEL_FETCHES).collect().await;
        let mut damage = Vec::new();
        for (segment, result) in std::mem::take(&mut self.segments).into_iter().zip(results) {
            match result {
                Err(error) if error.code() == codes::CHAIN_BROKEN => damage.push(error),
                // The follower has joined it meanwhile.
                Err(_) if segment.location.find(&segment.name.data_file()).await?.is_none() => {
                    self.segments.push(segment)
                }
                result => result.map(|()| self.segments.push(segment))?,
            }
        }
        self.bases.retain(is_valid);
        self.spans = self.compute_spans();
        Ok(damage)
    }

    /// Returns the times that a backup restores together with the changes after it.
    pub(super) fn find_backup_span(&self, backup: &str) -> Option<RestorableSpan> {
        let base = self.bases.iter().find(|base| base.backup == backup)?;
        self.compute_span(base, &self.reach_segments(base))
    }

    pub(super) fn find_end(&self, id: ChainId) -> Option<&ChainEnd> {
        self.ends.iter().filter(|end| end.id == id).min_by_key(|end| end.time.0)
    }

    /// Finds the segments that continue a base, on the paths with the fewest files.
    pub(super) fn reach_segments(&self, base: &ChainBase) -> ReachedSegments {
        let (mut reached, mut queue) = (ReachedSegments::new(), VecDeque::new());
        let mut following = HashMap::<&str, Vec<(usize, &SegmentName)>>::new();
        let names = self.segments.iter().map(|segment| &segment.name).enumerate();
        for (at, name) in names.filter(|(_, name)| name.id == base.id && name.last_revision >= base.revision) {
            following.entry(&name.previous).or_default().push((at, name));
            if name.after_revision <= base.revision {
                reached.insert(at, None);
                queue.push_back((at, name));
            }
        }
        while let Some((before, name)) = queue.pop_front() {
            for (at, next) in following.remove(&*name.hash).unwrap_or_default() {
                reached.entry(at).or_insert(Some(before));
                queue.push_back((at, next));
            }
        }
        reached
    }

    /// Returns the time up to which a segment is the last change.
    pub(super) fn find_last_time(&self, name: &SegmentName) -> UtcTimestamp {
        let heads = self.heads.iter().filter(|head| head.id == name.id && shorten_hash(&head.hash) == name.hash);
        UtcTimestamp(heads.map(|head| head.time.0).fold(name.to.0, i64::max))
    }

    fn compute_span(&self, base: &ChainBase, reached: &ReachedSegments) -> Option<RestorableSpan> {
        let (mut to, mut last_revision) = (base.time.0, base.revision);
        for segment in reached.keys().filter_map(|at| self.segments.get(*at)) {
            to = to.max(self.find_last_time(&segment.name).0);
            last_revision = last_revision.max(segment.name.last_revision);
        }
        if let Some(end) = self.find_end(base.id) {
            (to, last_revision) = (to.min(end.time.0), last_revision.min(end.revision.max(base.revision)));
        }
        let (ChainId { cluster_id, chain }, from, to) = (base.id, base.time, UtcTimestamp(to));
        let span = RestorableSpan { cluster_id, chain, from, to, first_revision: base.revision, last_revision };
        (from.0 <= to.0).then_some(span)
    }

    fn compute_spans(&self) -> Vec<RestorableSpan> {
        let mut spans: Vec<RestorableSpan> = Vec::new();
        for span in self.bases.iter().filter_map(|base| self.compute_span(base, &self.reach_segments(base))) {
            let is_same = |old: &&mut RestorableSpan| (old.cluster_id, old.chain) == (span.cluster_id, span.chain);
            match spans.iter_mut().rfind(is_same) {
                Some(old) if span.from.0 <= old.to.0 => {
                    (old.to.0, old.last_revision) =
                        (old.to.0.max(span.to.0), old.last_revision.max(span.last_revision));
                }
                _ => spans.push(span),
            }
        }
        spans
    }

    /// Lists the clusters that have a restorable time.
    pub(crate) fn list_clusters(&self) -> BTreeSet<ClusterId> {
        self.spans.iter().map(|span| span.cluster_id).collect()
    }

    /// Returns the highest revision that a follower has seen, also if it cannot be restored.
    pub(crate) fn highest_revision(&self, cluster: ClusterId) -> Option<Revision> {
        let segments = self.segments.iter().map(|segment| (segment.name.id, segment.name.last_revision));
        let all = segments.chain(self.bases.iter().map(|base| (base.id, base.revision)));
        all.filter(|(id, _)| id.cluster_id == cluster).map(|(_, revision)| revision).max()
    }

    /// Finds the newest base that serves a time or revision, and the segments from there.
    pub(crate) fn find_route(&self, limit: PastLimit, cluster: Option<ClusterId>) -> Option<ChainRoute> {
        let is_wanted = |id: ClusterId| cluster.is_none_or(|cluster| cluster == id);
        let limit = match limit {
            PastLimit::End => {
                // After a jump of the clock, the newest changes do not have the latest time.
                let is_head = |id: ChainId| is_wanted(id.cluster_id) && self.heads.iter().any(|head| head.id == id);
                let mut current = self.bases.iter().rev().filter(|base| is_head(base.id));
                if let Some(route) = current.find_map(|base| self.find_route_from(base, limit)) {
                    return Some(route);
                }
                let spans = self.spans.iter().filter(|span| is_wanted(span.cluster_id));
                PastLimit::Time(UtcTimestamp(spans.map(|span| span.to.0).max()?))
            }
            limit => limit,
        };
        let mut bases = self.bases.iter().rev().filter(|base| is_wanted(base.id.cluster_id));
        bases.find_map(|base| self.find_route_from(base, limit))
    }

    /// Finds the oldest base of a span, and the segments from there to its end, or as far as that base leads.
    pub(crate) fn find_whole_route(&self, span: &RestorableSpan) -> Option<ChainRoute> {
        let id = ChainId { cluster_id: span.cluster_id, chain: span.chain };
        let base = self.bases.iter().find(|base| base.id == id && base.time == span.from)?;
        self.find_route_from(base, PastLimit::End)
    }

    pub(super) fn find_route_from(&self, base: &ChainBase, limit: PastLimit) -> Option<ChainRoute> {
        let reached = self.reach_segments(base);
        let span = self.compute_span(base, &reached)?;
        let limit = if matches!(limit, PastLimit::End) { PastLimit::Time(span.to) } else { limit };
        let (is_within, time, revision) = match limit {
            PastLimit::Revision(revision) => {
                ((span.first_revision.0..=span.last_revision.0).contains(&revision), i64::MIN, revision)
            }
            PastLimit::Time(time) => ((span.from.0..=span.to.0).contains(&time.0), time.0, 0),
            PastLimit::End => (false, 0, 0),
        };
        if !is_within {
            return None;
        }
        // Of the segments that have the limit, the one that begins first is a joined one. Its parts are about to be deleted.
        let all = reached.keys().filter_map(|at| Some((*at, &self.segments.get(*at)?.name)));
        let enough = all.filter(|(_, name)| self.find_last_time(name).0 >= time && name.last_revision.0 >= revision);
        let mut at = enough.min_by_key(|(_, name)| (name.from.0, -name.to.0)).map(|(at, _)| at);
        let mut segments = Vec::new();
        while let Some(position) = at {
            segments.extend(self.segments.get(position).cloned());
            at = reached.get(&position).copied().flatten();
        }
        segments.reverse();
        let later = segments.last().map(|last| self.list_following(last)).unwrap_or_default();
        let base_address = self.address.join(&base.backup);
        Some(ChainRoute { cluster_id: base.id.cluster_id, base: base.clone(), base_address, segments, later, limit })
    }

    /// Lists the first segments after one.
    fn list_following(&self, first: &StoredSegment) -> Vec<StoredSegment> {
        let find_next = |last: &&StoredSegment| {
            self.segments.iter().rfind(|next| next.name.id == last.name.id && next.name.previous == last.name.hash)
        };
        std::iter::successors(Some(first), find_next).skip(1).take(MAX_LATER_SEGMENTS).cloned().collect()
    }

    /// Returns the restorable times of a cluster; none if no follower has written for it.
    pub(crate) fn summarize_cluster(&self, cluster_id: ClusterId) -> Option<RecoveryWindow> {
        let head = self.heads.iter().find(|head| head.id.cluster_id == cluster_id);
        let mut spans: Vec<(UtcTimestamp, UtcTimestamp)> = Vec::new();
        for span in self.spans.iter().filter(|span| span.cluster_id == cluster_id) {
            match spans.last_mut() {
                Some((_, to)) if span.from.0 <= to.0 => to.0 = to.0.max(span.to.0),
                _ => spans.push((span.from, span.to)),
            }
        }
        let has_segments = self.segments.iter().any(|segment| segment.name.id.cluster_id == cluster_id);
        let times =
            RecoveryWindow { spans, was_stopped: head.is_some_and(|head| head.stopped), listed: UtcTimestamp::now() };
        (has_segments || !times.spans.is_empty()).then_some(times)
    }

    /// Describes the restorable times in a line for each cluster; none if no follower has written here.
    pub(crate) fn describe_spans(&self) -> Option<String> {
        let mut clusters = self.list_clusters();
        clusters.extend(self.segments.iter().map(|segment| segment.name.id.cluster_id));
        let describe = |cluster: &ClusterId| {
            let text = self.summarize_cluster(*cluster)?.to_string();
            Some(if clusters.len() > 1 { format!("cluster {cluster}: {text}") } else { text })
        };
        let lines: Vec<String> = clusters.iter().filter_map(describe).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

/// Lists the file names of the backups that chains need. The retention rules must keep them.
///
/// # Errors
/// The folder or store cannot be read.
pub(crate) async fn list_protected_bases(location: &Location) -> Result<BTreeSet<String>> {
    let files = location.join(CHAIN_FOLDER).list().await?.files;
    Ok(files.iter().filter_map(|file| ChainBase::parse(&file.name)).map(|base| base.backup).collect())
}

/// The number of segments after a route in which the TTLs of its leases are searched.
const MAX_LATER_SEGMENTS: usize = 20;
const PARALLEL_FETCHES: usize = 8;
/// The number of fetched copies that stay open, which keeps them in the cache. Later ones are the last that it removes.
const MAX_HELD_FILES: usize = 300;

/// A base, and the segments that lead from it to a time or revision.
pub(crate) struct ChainRoute {
    pub(crate) cluster_id: ClusterId,
    pub(crate) base: ChainBase,
    pub(crate) base_address: PathBuf,
    pub(crate) segments: Vec<StoredSegment>,
    /// The end of the route. The last segment may go beyond it, also beyond the end of the chain.
    pub(crate) limit: PastLimit,
    pub(super) later: Vec<StoredSegment>,
}

/// The segments of a route as local files.
#[derive(Default)]
pub(crate) struct FetchedSegments {
    pub(crate) files: Vec<SegmentFile>,
    pub(crate) pauses: Vec<FollowerPause>,
    fetched: Vec<DatabaseFile>,
    last_note: Option<(SegmentMetadata, String)>,
}

impl ChainRoute {
    /// Fetches the segments, and the later ones that have the TTLs of their leases.
    ///
    /// # Errors
    /// A file cannot be read, or was changed.
    pub(crate) async fn fetch_segments(&self, ctx: &CallContext<'_>) -> Result<FetchedSegments> {
        let mut fetched = fetch_stored_segments(ctx, &self.segments).await?;
        let Some(last) = self.segments.last() else { return Ok(fetched) };
        for segment in &self.later {
            let mut open = fetched.last_note.iter().flat_map(|(note, _)| &note.open_leases);
            if !open.any(|(_, revision)| *revision <= last.name.last_revision) {
                break;
            }
            fetched.add_segments(ctx, std::slice::from_ref(segment)).await?;
        }
        Ok(fetched)
    }
}

/// Checks the hashes of the notes, and fetches segments that follow each other. Their own hashes are checked when they are read.
///
/// # Errors
/// A file cannot be read, or was changed.
pub(crate) async fn fetch_stored_segments(ctx: &CallContext<'_>, all: &[StoredSegment]) -> Result<FetchedSegments> {
    let mut fetched = FetchedSegments::default();
    fetched.add_segments(ctx, all).await.map(|()| fetched)
}

impl FetchedSegments {
    async fn add_segments(&mut self, ctx: &CallContext<'_>, segments: &[StoredSegment]) -> Result<()> {
        let identities = ctx.load_identities()?;
        let fetch = async |segment: &StoredSegment| {
            let address = segment.location.address().join(segment.name.data_file());
            Ok::<_, Error>((segment.read_notes().await?, fetch_file(ctx, &address).await?, address))
        };
        let mut answers = stream::iter(segments).map(fetch).buffered(PARALLEL_FETCHES).zip(stream::iter(segments));
        while let Some((answer, segment)) = answers.next().await {
            let ((notes, file, address), mut offset) = (answer?, 0);
            for (note, line) in notes {
                if self.last_note.as_ref().is_some_and(|(_, before)| hash_note(before) != note.previous) {
                    return Err(segment.report_broken("a note does not have the hash of the note before it"));
                }
                self.pauses.extend(note.pause);
                self.files.push(SegmentFile {
                    shown_path: address.clone(),
                    sha256: Some(note.sha256.clone()),
                    offset,
                    length: Some(note.size),
                    identities: identities.clone(),
                    ..SegmentFile::new(file.data_path())
                });
                (offset, self.last_note) = (offset.saturating_add(note.size), Some((note, line)));
            }
            if self.fetched.len() < MAX_HELD_FILES {
                self.fetched.push(file);
            }
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(super) enum ChainError {
    #[error("the chain of changes is broken at {}: {problem}", path.display())]
    #[info(code = "chain_broken")]
    #[help("choose a time before that file or after the next base, or put back the original file")]
    Broken { path: PathBuf, problem: String },
    #[error("a segment in {} was joined or deleted while it was read", path.display())]
    #[info(code = "chain_changed", retryable)]
    #[help("run the command again")]
    Moved { path: PathBuf },
}
