//! The metadata file beside each snapshot, the names of both, and the listing of a location's snapshots.
//!
//! Compressed or encrypted backups and those in a bucket have a random tag in their names. Versions without encryption
//! ignore such names.

use std::io;

use chrono::{DateTime, NaiveDateTime, Utc};
use etcdsh_base::id::MemberId;
use etcdsh_base::member::Member;
use etcdsh_base::random::random_number;
use etcdsh_base::text_file::decode_text;
use etcdsh_observe::file_source::fetch::{SNAPSHOT_ENDS, strip_snapshot_end};
use etcdsh_storage::format::history_digest::HistoryDigest;

use super::prelude::*;
use crate::acceptance::AcceptanceMarker;
use crate::identity::BackupLineage;

pub(crate) const METADATA_FORMAT: u32 = 1;
/// The maximum size of a metadata file. Usual ones have at most a few thousand bytes.
pub(crate) const MAX_METADATA_SIZE: u64 = 1 << 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMetadata {
    pub form: u32,
    /// The time at which the snapshot was received. It has no newer data.
    #[serde(serialize_with = "write_time", deserialize_with = "read_time")]
    pub time: DateTime<Utc>,
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    pub member: String,
    /// The etcd version of the member that it was read from.
    pub etcd: String,
    /// The etcd version that the data is for.
    pub version: String,
    /// The newest revision in it.
    pub revision: Revision,
    /// The raft index of the last applied entry.
    pub raft_index: Option<u64>,
    pub size: i64,
    /// The SHA-256 of the whole file.
    pub sha256: String,
    /// The CRC-32C of its content, as in `etcdutl snapshot status`.
    pub hash: u32,
    pub total_keys: u64,
    /// True if it was valid when it was saved.
    pub verified: bool,
    /// For an encrypted file, the SHA-256 of the snapshot in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain_sha256: Option<String>,
    /// For a compressed file, the SHA-256 of the snapshot in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncompressed_sha256: Option<String>,
    /// The member list of the cluster. Some versions of etcd store an incomplete one in the snapshot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Member>,
    /// Shows whether a later snapshot continues this one, without reading it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryDigest>,
    /// The time at which the snapshot was requested. It has all older data of its member.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "crate::log::optional_time_text")]
    pub started: Option<UtcTimestamp>,
    /// Missing in backups of earlier versions, and in corrupt ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<BackupLineage>,
    /// True if `backup follow` saved it as a base snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_base: bool,
    /// True if it was valid, but had a gap in its revisions: its member had lost writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_revisions: bool,
    /// True if another voter had the same data when it was saved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    pub path: PathBuf,
    #[serde(rename = "note")]
    pub metadata: BackupMetadata,
}

/// The reasons why a metadata file cannot be used.
#[derive(Debug)]
pub(crate) enum MetadataError {
    Missing,
    /// The file is corrupt, or not a metadata file.
    Invalid(String),
    /// A newer version of etcdsh saved it.
    Newer(u32),
    Archived,
}

impl BackupMetadata {
    /// Returns empty metadata for a planned backup.
    pub fn for_planned_backup(cluster_id: ClusterId, time: DateTime<Utc>) -> Self {
        BackupMetadata {
            form: METADATA_FORMAT,
            time,
            cluster_id,
            member_id: MemberId(0),
            member: String::new(),
            etcd: String::new(),
            version: String::new(),
            revision: Revision(0),
            raft_index: None,
            size: 0,
            sha256: String::new(),
            hash: 0,
            total_keys: 0,
            verified: true,
            plain_sha256: None,
            uncompressed_sha256: None,
            members: Vec::new(),
            history: None,
            started: None,
            lineage: None,
            is_base: false,
            lacks_revisions: false,
            confirmed: false,
        }
    }

    pub fn timestamp(&self) -> UtcTimestamp {
        to_timestamp(self.time)
    }

    pub(crate) fn to_point(&self) -> (UtcTimestamp, Revision) {
        (self.timestamp(), self.revision)
    }

    /// Returns true if this snapshot was complete before another one was requested. Only then a lower revision of that
    /// one is a loss.
    pub(crate) fn precedes(&self, later: &BackupMetadata) -> bool {
        self.timestamp() <= later.started.unwrap_or(later.timestamp())
    }

    pub fn is_encrypted(&self) -> bool {
        self.plain_sha256.is_some()
    }

    pub fn is_compressed(&self) -> bool {
        self.uncompressed_sha256.is_some()
    }

    /// Returns the SHA-256 of the snapshot, however it is stored.
    pub(crate) fn snapshot_sha256(&self) -> &String {
        self.uncompressed_sha256.as_ref().or(self.plain_sha256.as_ref()).unwrap_or(&self.sha256)
    }

    pub(crate) fn to_text(&self) -> serde_json::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }
}

fn write_time<S: serde::Serializer>(time: &DateTime<Utc>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&time.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true))
}

fn read_time<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<DateTime<Utc>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let time = DateTime::parse_from_rfc3339(&text).map_err(serde::de::Error::custom)?;
    Ok(time.to_utc())
}

pub(crate) fn metadata_path(path: &Path) -> PathBuf {
    match strip_snapshot_end(&file_name(path)) {
        Some(stem) => path.with_file_name(format!("{stem}.json")),
        None => path.with_extension("json"),
    }
}

pub(crate) fn choose_snapshot_end(is_compressed: bool, is_encrypted: bool) -> &'static str {
    match (is_compressed, is_encrypted) {
        (false, false) => "db",
        (false, true) => "db.age",
        (true, false) => "db.zst",
        (true, true) => "db.zst.age",
    }
}

pub(crate) fn parse_metadata(bytes: &[u8]) -> Result<BackupMetadata, MetadataError> {
    #[derive(Deserialize)]
    struct MetadataFormat {
        form: u32,
    }

    let to_invalid = |error: &dyn std::fmt::Display| MetadataError::Invalid(error.to_string());
    let text = decode_text(bytes).map_err(|error| to_invalid(&error))?;
    match serde_json::from_str::<MetadataFormat>(&text) {
        Ok(MetadataFormat { form }) if form > METADATA_FORMAT => Err(MetadataError::Newer(form)),
        Ok(_) => serde_json::from_str(&text).map_err(|error| to_invalid(&error)),
        Err(error) => Err(to_invalid(&error)),
    }
}

/// The time format in backup names, in UTC.
pub(crate) const NAME_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The length of the random tag in a name.
const TAG_DIGITS: usize = 8;

/// An invalid backup: it has a backup's name, but is incomplete or unreadable. It is never deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidBackup {
    pub path: PathBuf,
    /// The cluster ID in its name.
    pub cluster_id: Option<ClusterId>,
    pub problem: String,
    /// True if it is in an archive storage class, and may well be valid.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_archived: bool,
    /// True if the snapshot and its metadata file both exist. One of them alone is what an interrupted run or deletion
    /// leaves.
    #[serde(skip)]
    pub has_both_files: bool,
}

/// The snapshots of a location, the newest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SnapshotListing {
    pub backups: Vec<BackupFile>,
    pub invalid: Vec<InvalidBackup>,
    #[serde(skip)]
    pub incomplete: Vec<IncompleteUpload>,
    #[serde(skip)]
    pub accepted: Vec<AcceptanceMarker>,
}

/// A snapshot in a bucket whose metadata file is not written yet, or is already deleted.
#[derive(Debug)]
pub struct IncompleteUpload {
    pub path: PathBuf,
    /// True if no run works on it any more. It is also among the invalid backups then.
    pub is_abandoned: bool,
}

impl SnapshotListing {
    pub(crate) fn sort(mut self) -> Self {
        let order = |backup: &BackupFile| (backup.metadata.time, backup_number(&backup.path));
        self.backups.sort_by(|a, b| (order(b), &b.path).cmp(&(order(a), &a.path)));
        self.invalid.sort_by(|a, b| b.path.cmp(&a.path));
        self
    }
}

/// Returns true if a file ends like the snapshot of a backup.
pub(crate) fn is_snapshot_name(path: &Path) -> bool {
    strip_snapshot_end(&file_name(path)).is_some()
}

/// Reports a file that has the name of a backup, but is not one.
pub(crate) fn find_invalid_name(path: &Path, problem: &str) -> Option<InvalidBackup> {
    let name = BackupFileName::from_path(path)?;
    Some(InvalidBackup {
        path: path.to_owned(),
        cluster_id: Some(name.cluster_id),
        problem: problem.to_owned(),
        is_archived: false,
        has_both_files: false,
    })
}

pub(crate) fn report_archived(path: &Path, cluster_id: Option<ClusterId>) -> InvalidBackup {
    let problem = "it is in an archive storage class; restore its objects before you read it".to_owned();
    InvalidBackup { path: path.to_owned(), cluster_id, problem, is_archived: true, has_both_files: true }
}

/// Checks the name and size of a snapshot against its metadata. Returns none for a file of another tool.
pub(crate) fn assess_backup(
    path: &Path,
    metadata: Result<BackupMetadata, MetadataError>,
    size: io::Result<u64>,
) -> Result<Option<BackupFile>, InvalidBackup> {
    let has_end = |end: &str| file_name(path).ends_with(&format!(".{end}"));
    let is_described =
        |metadata: &BackupMetadata| has_end(choose_snapshot_end(metadata.is_compressed(), metadata.is_encrypted()));
    // A user may have compressed or encrypted a plain backup beside it.
    let name = BackupFileName::from_path(path).filter(|name| name.is_tagged || has_end("db"));
    let cluster_id = name.map(|name| name.cluster_id);
    let has_both_files = !matches!(metadata, Err(MetadataError::Missing));
    let invalid = |problem: String| InvalidBackup {
        path: path.to_owned(),
        cluster_id,
        problem,
        is_archived: false,
        has_both_files,
    };

    let metadata = match (metadata, cluster_id) {
        (Ok(metadata), None) if !is_described(&metadata) => return Ok(None),
        (Ok(metadata), Some(_)) if !is_described(&metadata) => {
            return Err(invalid("the metadata file describes another snapshot".to_owned()));
        }
        (Ok(metadata), _) => metadata,
        (Err(MetadataError::Newer(form)), _) => {
            return Err(invalid(format!(
                "the metadata has format version {form}, but this etcdsh supports only version {METADATA_FORMAT}"
            )));
        }
        // The file belongs to another tool.
        (Err(_), None) => return Ok(None),
        (Err(MetadataError::Archived), Some(_)) => return Err(report_archived(path, cluster_id)),
        (Err(MetadataError::Missing), Some(_)) => return Err(invalid("the metadata file is missing".to_owned())),
        (Err(MetadataError::Invalid(reason)), Some(_)) => {
            return Err(invalid(format!("cannot read the metadata file: {reason}")));
        }
    };

    match size {
        Ok(size) if i64::try_from(size) != Ok(metadata.size) => {
            Err(invalid(format!("the snapshot has {size} bytes, but the metadata file says {}", metadata.size)))
        }
        Ok(_) => Ok(Some(BackupFile { path: path.to_owned(), metadata })),
        Err(error) => Err(invalid(format!("cannot read the snapshot: {error}"))),
    }
}

/// The parsed name of a backup's file: cluster ID, time, a tag or a number if a second has several backups, and the
/// extension.
#[derive(Clone, Copy)]
pub(crate) struct BackupFileName<'n> {
    pub(crate) cluster_id: ClusterId,
    pub(crate) time: DateTime<Utc>,
    pub(crate) is_tagged: bool,
    pub(crate) stem: &'n str,
    /// Its number within the second, from 1.
    pub(crate) number: u32,
    pub(crate) end: &'n str,
}

impl<'n> BackupFileName<'n> {
    pub(crate) fn from_path(path: &'n Path) -> Option<Self> {
        Self::parse(path.file_name()?.to_str()?)
    }

    pub(crate) fn parse(name: &'n str) -> Option<Self> {
        let (stem, end) = name.split_once('.')?;
        let (cluster, when) = stem.split_once('-')?;
        let is_hex = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if !is_hex(cluster) {
            return None;
        }
        let cluster_id = ClusterId(u64::from_str_radix(cluster, 16).ok()?);

        let tagged = when.split_once('-').filter(|(_, tag)| tag.len() == TAG_DIGITS && is_hex(tag));
        let (time, number) = match tagged {
            Some((time, _)) => (time, "1"),
            None => when.split_once('_').unwrap_or((when, "1")),
        };
        let time = NaiveDateTime::parse_from_str(time, NAME_TIME_FORMAT).ok()?.and_utc();
        Some(BackupFileName { cluster_id, time, is_tagged: tagged.is_some(), stem, number: number.parse().ok()?, end })
    }

    /// Returns the extension of the snapshot that this file belongs to.
    pub(crate) fn snapshot_end(&self) -> &'static str {
        SNAPSHOT_ENDS.into_iter().find(|end| self.end.starts_with(end)).unwrap_or("db")
    }

    /// Returns true for files of a backup that is being saved or deleted.
    pub(crate) fn is_begun(&self) -> bool {
        let end = self.end.strip_prefix(self.snapshot_end()).unwrap_or_default();
        end == ".maker"
            || end.strip_prefix(".unfinished").is_some_and(|rest| rest.is_empty() || rest.ends_with(".part"))
    }
}

/// Returns true if a file has a name from `backup run`. Renamed backups are never deleted.
pub fn has_backup_name(path: &Path) -> bool {
    BackupFileName::from_path(path).is_some()
}

/// Returns the number of a backup within its second.
fn backup_number(path: &Path) -> u32 {
    BackupFileName::from_path(path).map_or(1, |name| name.number)
}

/// Returns a name that no other run chooses.
pub(crate) fn choose_tagged_name(cluster_id: ClusterId, time: DateTime<Utc>, end: &str) -> String {
    format!("{cluster_id}-{}-{:0TAG_DIGITS$x}.{end}", time.format(NAME_TIME_FORMAT), random_number() >> 32)
}

pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub fn to_timestamp(time: DateTime<Utc>) -> UtcTimestamp {
    UtcTimestamp(time.timestamp_nanos_opt().unwrap_or_default())
}
