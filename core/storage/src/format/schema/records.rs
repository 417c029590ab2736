//! All small records of a file, collected while the file is read.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::alarm::{self, Alarm};
use super::applied::AppliedState;
use super::auth::{self, RoleRecord, UserRecord};
use super::lease::LeaseRecord;
use super::member;
use super::record_error::{RecordError, parse_json, parse_member_key, parse_text, parse_u64};
use crate::format::bolt::{BoltFile, BoltRow, PageSet, TreeWalk};
use crate::format::read_ahead::run_with_read_ahead;
use crate::format::storage_error::{Result, StorageError};
use crate::format::{mvcc, trailer};
use crate::id::MemberId;
use crate::member::Member;

/// Size limit of the records in bytes, including the lists in them. A hundred thousand users take less.
pub const MAX_RECORD_BYTES: usize = 16 << 20;

/// Records of a file. Leases are only counted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterRecords {
    /// Records of the bucket `meta`.
    pub applied: AppliedState,
    /// Cluster version.
    pub cluster_version: Option<String>,
    /// Downgrade in progress.
    pub downgrade: Option<DowngradeInfo>,
    /// Members.
    pub members: Vec<Member>,
    /// Voters that the file lists as learners. Before 3.5.20, etcd 3.5 does not store the promotion of a learner, nor the name of an added
    /// one.
    pub promoted: Vec<MemberId>,
    /// Removed members.
    pub removed: Vec<MemberId>,
    /// Alarms.
    pub alarms: Vec<Alarm>,
    /// True if authentication is enabled.
    pub auth_enabled: Option<bool>,
    /// Auth revision.
    pub auth_revision: Option<u64>,
    /// Users.
    pub users: Vec<UserRecord>,
    /// Roles.
    pub roles: Vec<RoleRecord>,
    /// Number of leases.
    pub leases: u64,
    record_bytes: usize,
}

/// Downgrade of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct DowngradeInfo {
    /// Target version.
    #[serde(rename = "target-version")]
    pub target_version: String,
    /// True if the downgrade is in progress.
    pub enabled: bool,
}

impl ClusterRecords {
    /// Adds a row of any bucket except `key`.
    ///
    /// # Errors
    /// The row is not what etcd writes.
    pub fn add_row(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), RecordError> {
        if bucket == LeaseRecord::BUCKET {
            LeaseRecord::parse(key, value)?;
            self.leases += 1;
            return Ok(());
        }
        // Two bytes of a row can take fifty bytes as an element of a list.
        let lists = match bucket {
            b"authUsers" | b"authRoles" => auth::list_overhead(bucket, value),
            _ => value.iter().filter(|byte| **byte == b',').count().saturating_mul(size_of::<String>()),
        };
        self.record_bytes =
            self.record_bytes.saturating_add(key.len()).saturating_add(value.len()).saturating_add(lists);
        if self.record_bytes > MAX_RECORD_BYTES {
            return Err(RecordError::TooMany(MAX_RECORD_BYTES));
        }
        match (bucket, key) {
            (b"meta", _) => {
                self.applied.add_row(key, value)?;
                if key == b"confState" {
                    self.apply_promotions();
                }
            }
            (b"cluster", b"clusterVersion") => self.cluster_version = Some(parse_text("the cluster version", value)?),
            (b"cluster", b"downgrade") => self.downgrade = Some(parse_json("the downgrade", value)?),
            (b"members", _) => self.members.push(member::parse_member(key, value)?),
            (b"members_removed", _) => self.removed.push(parse_member_key(key)?),
            (b"alarm", _) => self.alarms.push(alarm::parse_alarm(key)?),
            (b"auth", b"authEnabled") => self.auth_enabled = Some(parse_auth_enabled(value)?),
            (b"auth", b"authRevision") => self.auth_revision = Some(parse_u64("the auth revision", value)?),
            (b"authUsers", _) => self.users.push(UserRecord::parse(key, value)?),
            (b"authRoles", _) => self.roles.push(RoleRecord::parse(key, value)?),
            _ => {}
        }
        Ok(())
    }

    /// Reads the records of a file. A snapshot is read as a whole, to check its SHA-256. A member's database has none, so reading all of it
    /// would prove nothing.
    ///
    /// # Errors
    /// The SHA-256 is wrong, or a page or a record is damaged.
    pub fn read_all(image: &BoltFile) -> Result<Self> {
        let read = || ClusterRecords::read_buckets(image, |bucket| bucket != mvcc::KEY_BUCKET);
        match trailer::locate_hash(image) {
            Err(problem) if problem.is_harmless() => read(),
            _ => run_with_read_ahead(image, |_| read()),
        }
    }

    /// Reads the records of some buckets.
    ///
    /// # Errors
    /// A page or a record is damaged.
    pub(in crate::format) fn read_buckets(image: &BoltFile, wanted: impl Fn(&[u8]) -> bool) -> Result<Self> {
        let mut records = ClusterRecords::default();
        let mut visited = PageSet::new(image.active_meta().pages);
        for bucket in image.read_buckets()?.iter().filter(|bucket| wanted(&bucket.name)) {
            let mut walk = TreeWalk::new(image, bucket, &mut visited, None);
            while let Some(row) = walk.next_row()? {
                records
                    .add_bucket_row(image, &bucket.name, &row)
                    .or_else(|problem| image.read_control().skip_or_fail(problem))?;
            }
        }
        Ok(records)
    }

    /// Turns learners into voters if raft lists them as voters (etcd issue 19557). Buckets are read in the order of their names, so all
    /// members are known here.
    fn apply_promotions(&mut self) {
        let voters: BTreeSet<MemberId> =
            self.applied.conf_state.iter().flat_map(|state| &state.voters).copied().collect();
        for member in self.members.iter_mut().filter(|member| member.is_learner && voters.contains(&member.id)) {
            member.is_learner = false;
            self.promoted.push(member.id);
        }
    }

    /// Adds a row. An error contains its location.
    pub fn add_bucket_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()> {
        let place = |flaw| StorageError::new(image.row_location(bucket, row), flaw);
        self.add_row(bucket, row.key, row.value).map_err(place)
    }
}

fn parse_auth_enabled(value: &[u8]) -> Result<bool, RecordError> {
    match value {
        [0] => Ok(false),
        [1] => Ok(true),
        [found] => Err(RecordError::Unknown { what: "the auth status", found: u64::from(*found) }),
        _ => Err(RecordError::Length { what: "the auth status", length: value.len(), expected: 1 }),
    }
}
