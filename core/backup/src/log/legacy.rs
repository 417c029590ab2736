//! Change logs of versions without a manifest. All their files are directly in `changes/`, and their names have to tell
//! what counts.
//!
//! Each segment names the hash of the one before it. Merged segments are shortcuts, and a second writer made a branch.
//! This module picks the line that ends last, and describes it as a chain of a manifest. The first writer of this
//! version stores that manifest, and continues the chain. The files stay as they are until they expire.

use super::manifest::{BaseSnapshot, BaseState, ChainPoint, LogChain, LogManifest, ManifestEntry, WriterClaim};
use super::proof::TimeSpan;
use super::sealed::{ChainId, SealedName, shorten_hash};
use super::segment::{LogFile, LogSegment, PartIndex, SegmentListing, format_name_time, parse_name_time};
use super::{MAX_JSON_SIZE, parse_stored, time_text};
use crate::identity::HistoryId;
use crate::prelude::*;

/// An empty file whose name says that a snapshot is a base snapshot of a chain. Writers still create it, because it
/// keeps the `backup run` of an earlier version from deleting the snapshot.
#[derive(Clone)]
pub(crate) struct BaseMarker {
    pub(crate) id: ChainId,
    pub(crate) base: BaseSnapshot,
}

impl BaseMarker {
    fn parse(name: &str) -> Option<Self> {
        let (id, rest) = ChainId::split_name(name.strip_suffix(".base")?)?;
        let fields: Vec<&str> = rest.splitn(4, '-').collect();
        let [time, revision, size, file] = *fields.as_slice() else { return None };
        let time = parse_name_time(time)?;
        let revision = Revision(revision.parse().ok()?);
        let size = size.parse().ok()?;
        Some(BaseMarker {
            id,
            base: BaseSnapshot { file: file.to_owned(), time, revision, size, state: BaseState::default() },
        })
    }

    pub(super) fn to_name(&self) -> String {
        let BaseSnapshot { file, time, revision, size, .. } = &self.base;
        format!("{}-{}-{revision}-{size}-{file}.base", self.id, format_name_time(*time))
    }
}

/// Parses the name of an empty file that marks where a chain's hash differed from the cluster's.
fn parse_end(name: &str) -> Option<(ChainId, ChainPoint)> {
    let (id, rest) = ChainId::split_name(name.strip_suffix(".end")?)?;
    let (time, revision) = rest.split_once('-')?;
    Some((id, ChainPoint { chain: id.chain, time: parse_name_time(time)?, revision: Revision(revision.parse().ok()?) }))
}

/// The file in which a writer stated that nothing had changed between a segment and a time.
#[derive(Deserialize)]
pub(super) struct LegacyHead {
    #[serde(flatten)]
    id: ChainId,
    /// The hash of the segment's metadata.
    pub(super) hash: String,
    #[serde(with = "time_text")]
    pub(super) time: UtcTimestamp,
    follower: String,
    stopped: bool,
}

pub(super) struct LegacyFiles {
    directory: Location,
    /// The complete segments of each chain.
    segments: BTreeMap<ChainId, Vec<(SealedName, StoredFile)>>,
    files: Vec<(SealedName, String)>,
    heads: Vec<StoredFile>,
    ends: Vec<(ChainId, ChainPoint)>,
    pub(super) markers: Vec<BaseMarker>,
}

impl LegacyFiles {
    pub(super) fn parse(directory: &Location, files: &[StoredFile]) -> Self {
        let mut legacy = LegacyFiles {
            directory: directory.clone(),
            segments: BTreeMap::new(),
            files: Vec::new(),
            heads: files.iter().filter(|file| file.name.ends_with(".head")).cloned().collect(),
            ends: files.iter().filter_map(|file| parse_end(&file.name)).collect(),
            markers: files.iter().filter_map(|file| BaseMarker::parse(&file.name)).collect(),
        };
        legacy.markers.sort_by_key(|marker| (marker.base.time, marker.base.revision));

        let names: BTreeSet<&str> = files.iter().map(|file| &*file.name).collect();
        for (name, file) in files.iter().filter_map(|file| Some((SealedName::parse(&file.name)?, file))) {
            if file.name == name.data_file() && file.size == name.size && names.contains(&*name.metadata_file()) {
                legacy.segments.entry(name.id).or_default().push((name.clone(), file.clone()));
            }
            legacy.files.push((name, file.name.clone()));
        }
        legacy
    }

    /// Reads the head of a cluster. One that cannot be read counts as missing: the segments can be restored without it.
    async fn read_head(&self, cluster: ClusterId) -> Result<Option<(LegacyHead, UtcTimestamp)>> {
        let Some(file) = self.heads.iter().find(|file| file.name == format!("{cluster}.head")) else { return Ok(None) };
        let bytes = match self.directory.read(&file.name, MAX_JSON_SIZE).await {
            Err(error) if matches!(error.code(), codes::TOO_LARGE | codes::OBJECT_ARCHIVED) => None,
            bytes => bytes?,
        };
        Ok(bytes.and_then(|bytes| parse_stored(&bytes).ok()).map(|head| (head, file.modified)))
    }

    /// Adds the chains that no manifest has taken over. They belong to the history with the ID of their cluster.
    pub(super) async fn add_chains(&self, entries: &mut Vec<ManifestEntry>) -> Result<()> {
        for cluster in self.segments.keys().map(|id| id.cluster_id).collect::<BTreeSet<_>>() {
            let known = entries.iter().position(|entry| entry.manifest.history_id == HistoryId(cluster));
            let mut entry = match known {
                Some(at) => entries.swap_remove(at),
                None => ManifestEntry {
                    number: 0,
                    modified: UtcTimestamp(0),
                    manifest: LogManifest::new(HistoryId(cluster), cluster),
                },
            };

            let is_new = |(id, segments): &(&ChainId, &Vec<(SealedName, StoredFile)>)| {
                let is_later = segments.iter().any(|(name, _)| Some(name.range.to) > entry.manifest.legacy_time);
                id.cluster_id == cluster && is_later && entry.manifest.find_chain(id.chain).is_none()
            };
            let new: Vec<ChainId> = self.segments.iter().filter(is_new).map(|(id, _)| *id).collect();
            if !new.is_empty() {
                self.add_cluster_chains(&mut entry, &new).await?;
            }
            entries.push(entry);
        }
        Ok(())
    }

    async fn add_cluster_chains(&self, entry: &mut ManifestEntry, ids: &[ChainId]) -> Result<()> {
        let (head, modified) = self.read_head(entry.manifest.cluster_id).await?.unzip();
        let mut chains: Vec<_> = ids.iter().filter_map(|id| self.build_chain(*id, head.as_ref())).collect();
        // After a jump of the clock, the newest chain does not have the latest time.
        chains.sort_by_key(|(chain, _)| (chain.recorder.is_some(), chain.last_time()));

        if let Some((chain, tip)) = chains.last_mut()
            && !chain.is_closed
            && let PartIndex::Sealed(name) = &tip.index
        {
            let last = match tip.read_sealed(name).await {
                Err(error)
                    if matches!(error.code(), codes::CHAIN_BROKEN | codes::CHAIN_CHANGED | codes::OBJECT_ARCHIVED) =>
                {
                    None
                }
                parts => parts?.pop(),
            };
            (chain.recent, chain.open_leases) =
                last.map(|last| (last.list_windows(), last.open_leases)).unwrap_or_default();
        }

        let manifest = &mut entry.manifest;
        if entry.number == 0 {
            manifest.is_encrypted = chains.last().is_some_and(|(_, tip)| tip.is_encrypted);
            manifest.writer =
                head.map(|head| WriterClaim { id: head.follower, session: String::new(), is_stopped: head.stopped });
            entry.modified = modified.unwrap_or(entry.modified);
        }

        let ends = ids.iter().filter_map(|id| self.segments.get(id)).flatten().map(|(name, _)| name.range.to);
        manifest.legacy_time = manifest.legacy_time.max(ends.max());
        let first = chains.first().map(|(chain, _)| chain.time);
        let at = manifest.chains.partition_point(|chain| Some(chain.last_time()) < first);
        manifest.chains.splice(at..at, chains.into_iter().map(|(chain, _)| chain));
        Ok(())
    }

    /// Describes a chain, and returns it with its last segment. All of its time counts as proven, as it did; a read
    /// warns of a pause.
    fn build_chain(&self, id: ChainId, head: Option<&LegacyHead>) -> Option<(LogChain, LogSegment)> {
        let segments = self.segments.get(&id)?;
        let head = head.filter(|head| head.id == id);
        let last_time = |name: &SealedName| match head {
            Some(head) if shorten_hash(&head.hash) == name.hash => head.time.max(name.range.to),
            _ => name.range.to,
        };
        let (tip, file) = segments.iter().max_by_key(|(name, _)| (last_time(name), name.range.end(), name.size))?;
        let from = segments.iter().map(|(name, _)| name.range.from).min()?;

        let mut chain = LogChain {
            recorder: head.map(|head| head.follower.clone()),
            bases: self.markers.iter().filter(|marker| marker.id == id).map(|marker| marker.base.clone()).collect(),
            proven: vec![TimeSpan { from, to: last_time(tip) }],
            legacy_until: Some(tip.range.to),
            ..LogChain::new(ChainPoint { chain: id.chain, time: tip.range.to, revision: tip.range.last_revision })
        };
        for (_, end) in self.ends.iter().filter(|(ended, _)| *ended == id) {
            chain.close_at(*end);
        }
        Some((chain, LogSegment::from_sealed(tip, &self.directory, file)))
    }

    /// Returns true if a segment continues a base snapshot, in a chain that was not found to be invalid.
    fn is_needed(&self, name: &SealedName) -> bool {
        self.markers.iter().any(|marker| marker.id == name.id && marker.base.revision < name.range.last_revision)
            && self.ends.iter().all(|(id, _)| *id != name.id)
    }

    /// Returns true if a complete segment of the same chain reaches as far.
    fn has_segment(&self, name: &SealedName) -> bool {
        let segments = self.segments.get(&name.id).into_iter().flatten();
        segments.rev().any(|(other, _)| other.range.last_revision >= name.range.last_revision)
    }

    /// Adds the segments of a manifest's chains: one line for each, from its end backwards.
    pub(super) fn add_segments(&self, manifest: &LogManifest, listing: &mut SegmentListing) {
        if manifest.history_id != HistoryId(manifest.cluster_id) {
            return;
        }

        for (name, file) in self.files.iter().filter(|(name, _)| name.id.cluster_id == manifest.cluster_id) {
            let chain = name.id.chain;
            let range = name.range;
            listing.files.push(LogFile { chain, range, directory: self.directory.clone(), name: file.clone() });

            // Without a manifest, only what is left of its files shows that a chain went further.
            let is_beyond =
                range.last_revision > manifest.find_chain(chain).map_or(range.after_revision, |known| known.revision);
            if is_beyond && self.is_needed(name) && !self.has_segment(name) {
                listing.lost_ends.insert((Revision(range.after_revision.0.saturating_add(1)), range.last_revision));
            }
        }

        let own = self
            .segments
            .iter()
            .filter(|(id, _)| id.cluster_id == manifest.cluster_id)
            .flat_map(|(_, segments)| segments);
        let later = own.filter(|(name, _)| Some(name.range.to) > manifest.legacy_time);
        listing.ends.extend(later.map(|(name, file)| (name.id.chain, name.range.last_revision, file.modified)));

        for chain in &manifest.chains {
            if let Some(until) = chain.legacy_until {
                self.add_line(ChainId { cluster_id: manifest.cluster_id, chain: chain.id }, until, listing);
            }
        }
    }

    /// Adds the segments of a chain up to a time. It follows their hashes backwards, and goes on before a hole.
    fn add_line(&self, id: ChainId, until: UtcTimestamp, listing: &mut SegmentListing) {
        let mut segments: Vec<_> =
            self.segments.get(&id).into_iter().flatten().filter(|(name, _)| name.range.to <= until).collect();
        segments.sort_by_key(|(name, _)| (name.range.to, name.range.last_revision, name.size));

        // Of the segments with the same end, the last one is merged.
        let by_hash: BTreeMap<&str, usize> =
            segments.iter().enumerate().map(|(at, (name, _))| (&*name.hash, at)).collect();
        let mut next = segments.len().checked_sub(1);
        while let Some(at) = next
            && let Some((name, file)) = segments.get(at)
        {
            listing.segments.push(LogSegment::from_sealed(name, &self.directory, file));
            next = match by_hash.get(&*name.previous) {
                Some(&previous) if previous < at => Some(previous),
                _ => segments.iter().take(at).rposition(|(other, _)| other.range.end() <= name.range.start()),
            };
        }
    }
}
