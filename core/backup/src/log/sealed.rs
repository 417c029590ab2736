//! Sealed segments as a spool has them: a data file and a metadata file, whose names have the times, the revisions and
//! a hash of the metadata. Versions without manifests stored the same files in the backup location.

use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::file::to_hex;
use etcdsh_base::text_file::decode_text;

use super::proof::TimeSpan;
use super::recent::RecentWindow;
use super::segment::{SegmentPart, SegmentRange, choose_data_end, parse_data_end};
use super::{parse_stored, time_text};
use crate::prelude::*;

/// The hash before the first segment of a chain.
pub(super) const NO_HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// The number of digits of a hash in a name.
const NAME_HASH_DIGITS: usize = 16;

pub(super) fn shorten_hash(hash: &str) -> &str {
    hash.get(..NAME_HASH_DIGITS).unwrap_or(hash)
}

/// Returns the hash of a line of metadata, which the next one names.
pub(super) fn hash_line(line: &str) -> String {
    to_hex(digest(&SHA256, line.trim().as_bytes()).as_ref())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ChainId {
    pub(crate) cluster_id: ClusterId,
    pub(crate) chain: u32,
}

impl ChainId {
    /// Splits a name into its chain and the rest.
    pub(super) fn split_name(name: &str) -> Option<(Self, &str)> {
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

/// The metadata of a sealed segment: one line of JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentMetadata {
    pub(super) form: u32,
    #[serde(flatten)]
    pub(super) id: ChainId,
    #[serde(with = "time_text")]
    pub(super) from: UtcTimestamp,
    #[serde(with = "time_text")]
    pub(super) to: UtcTimestamp,
    pub(super) after_revision: Revision,
    pub(super) last_revision: Revision,
    pub(super) size: u64,
    /// The SHA-256 of the stored bytes.
    pub(super) sha256: String,
    pub(super) encrypted: bool,
    /// The SHA-256 of the previous metadata.
    pub(super) previous: String,
    /// Leases whose TTL a later segment has, each with the revision of its put.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) open_leases: Vec<(LeaseId, Revision)>,
    /// Missing in segments of earlier versions, which have the next two fields instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) recent: Option<Vec<RecentWindow>>,
    /// The SHA-256 of the events of the last revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_events: Option<String>,
    /// A time without a connection to the cluster. Its events were received at its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pause: Option<TimeSpan>,
}

impl SegmentMetadata {
    fn to_range(&self) -> SegmentRange {
        SegmentRange {
            from: self.from,
            to: self.to,
            after_revision: self.after_revision,
            last_revision: self.last_revision,
        }
    }

    pub(super) fn to_part(&self) -> SegmentPart {
        SegmentPart {
            range: self.to_range(),
            size: self.size,
            sha256: self.sha256.clone(),
            has_open_leases: !self.open_leases.is_empty(),
            pause: self.pause,
        }
    }

    pub(super) fn list_windows(&self) -> Vec<RecentWindow> {
        if let Some(recent) = &self.recent {
            return recent.clone();
        }
        let Some(hash) = &self.last_events else { return Vec::new() };
        vec![RecentWindow { count: 1, hash: shorten_hash(hash).to_owned() }]
    }
}

/// The name of a sealed segment, without its extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SealedName {
    pub(super) id: ChainId,
    pub(super) range: SegmentRange,
    pub(super) previous: String,
    pub(super) hash: String,
    pub(super) size: u64,
    pub(super) is_encrypted: bool,
}

impl SealedName {
    pub(super) fn new(metadata: &SegmentMetadata, hash: &str) -> Self {
        let previous = shorten_hash(&metadata.previous).to_owned();
        let hash = shorten_hash(hash).to_owned();
        let SegmentMetadata { id, size, encrypted: is_encrypted, .. } = *metadata;
        SealedName { id, range: metadata.to_range(), previous, hash, size, is_encrypted }
    }

    /// Parses the name of a data file or a metadata file.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (stem, end) = name.split_once('.')?;
        let (id, rest) = ChainId::split_name(stem)?;
        let fields: Vec<&str> = rest.split('-').collect();
        let (range, &[previous, hash, size]) = SegmentRange::parse(&fields)? else { return None };
        let is_encrypted = if end == "json" { false } else { parse_data_end(end)? };
        Some(SealedName {
            id,
            range,
            previous: previous.to_owned(),
            hash: hash.to_owned(),
            size: size.parse().ok()?,
            is_encrypted,
        })
    }

    fn format_file(&self, end: &str) -> String {
        let SealedName { id, range, previous, hash, size, .. } = self;
        format!("{id}-{range}-{previous}-{hash}-{size}.{end}")
    }

    pub(super) fn data_file(&self) -> String {
        self.format_file(choose_data_end(self.is_encrypted))
    }

    pub(super) fn metadata_file(&self) -> String {
        self.format_file("json")
    }

    /// Parses the metadata file, and checks it against the name. A segment that an earlier version merged has a line
    /// for each part.
    pub(super) fn parse_metadata(&self, bytes: &[u8]) -> Result<Vec<SegmentMetadata>, String> {
        let text = decode_text(bytes).map_err(|error| error.to_string())?;

        let mut parts = Vec::new();
        let mut whole = None::<(SealedName, String)>;
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let metadata: SegmentMetadata = parse_stored(line.as_bytes()).map_err(|problem| problem.to_string())?;
            let hash = hash_line(line);
            let part = SealedName::new(&metadata, &hash);
            whole = Some(match whole {
                None => (part, hash),
                Some((before, last_hash)) if last_hash == metadata.previous => {
                    let range = before.range.extend_to(part.range);
                    let size = before.size.saturating_add(part.size);
                    (SealedName { range, size, hash: part.hash, ..before }, hash)
                }
                Some(_) => return Err("a line does not have the hash of the previous line".to_owned()),
            });
            parts.push(metadata);
        }

        if whole.is_none_or(|(name, _)| name != *self) {
            return Err("the metadata does not match the hash in the file name".to_owned());
        }
        Ok(parts)
    }
}
