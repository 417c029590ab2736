//! The changes to the database of a restored member. All other buckets are unchanged: keys, leases, users and roles.
//!
//! | bucket | change |
//! | ------ | --- |
//! | `members` | the new members as JSON, with their IDs in hex as keys |
//! | `members_removed` | empty |
//! | `meta` | `consistent_index` is the number of members, `term` is 1, because the new WAL has only their entries |
//! | with a bump | a row with an empty value in `key`, and its revision as `scheduledCompactRev` in `meta` |
//! | for another version | `storageVersion` in `meta`, `clusterVersion` in `cluster`, and no `downgrade` there |
//! | without authentication | `authEnabled` in `auth` is off; users and roles are unchanged |
//! | without alarms | `alarm` has only the alarms to keep |
//!
//! Source: etcd's `etcdutl/snapshot/v3_snapshot.go` and `server/storage/schema`.

use super::{KeptAlarms, NewCluster, RESTORED_TERM, RestoreError, RestoreSpec};
use crate::error::Result;
use crate::format::bolt::{AppendedRow, BoltChanges, BoltFile, BoltRow, BucketRows, PageSet, TreeWalk};
use crate::format::mvcc::{self, MvccRevision};
use crate::format::schema::{AlarmKind, ClusterRecords, MAX_RECORD_BYTES, RecordError, read_alarm};
use crate::format::snapshot_stats::read_revision_range;
use crate::format::storage_error::StorageError;
use crate::member::Member;
use crate::version::Version;

/// The newest version whose databases have no `storageVersion`.
const LAST_UNMARKED_VERSION: Version = Version::new(3, 5, 0);

/// The highest revision of a restored store. etcd panics when the revision overflows.
const MAX_REVISION: i64 = i64::MAX - 1_000_000_000_000;

/// The changes to the database, and their effects.
#[derive(Debug)]
pub(super) struct RestoreChanges {
    pub(super) changes: BoltChanges,
    pub(super) revision_before: i64,
    pub(super) revision_after: i64,
    pub(super) alarms_kept: usize,
    pub(super) alarms_dropped: usize,
    pub(super) was_full: bool,
    pub(super) members_before: usize,
}

/// Reads a database, and returns the changes for the new cluster.
pub(super) fn plan_changes(image: &BoltFile, cluster: &NewCluster, spec: &RestoreSpec) -> Result<RestoreChanges> {
    let mut records = ClusterRecords::default();
    let mut meta = read_rows(image, b"meta", &mut |row| records.add_bucket_row(image, b"meta", row))?;
    let before = read_revision_range(image, &records.applied)?.newest_revision();
    let mut changes = BoltChanges::default();
    let after = match spec.bump_revision {
        Some(bump) => raise_revision(before, bump)?,
        None => before,
    };
    if after > before {
        let key = MvccRevision { main: after, sub: 0 }.to_row_key();
        meta.insert(b"scheduledCompactRev".to_vec(), key.clone());
        changes.appended = Some(AppendedRow { bucket: mvcc::KEY_BUCKET.to_vec(), key, value: Vec::new() });
    }
    let members = cluster.members.len() as u64;
    meta.insert(b"consistent_index".to_vec(), members.to_be_bytes().to_vec());
    meta.insert(b"term".to_vec(), RESTORED_TERM.to_be_bytes().to_vec());
    if let Some(version) = spec.target_version {
        let text = version.to_string().into_bytes();
        let mut rest = read_rows(image, b"cluster", &mut |_| Ok(()))?;
        rest.insert(b"clusterVersion".to_vec(), text.clone());
        rest.remove(&b"downgrade"[..]);
        changes.buckets.insert(b"cluster".to_vec(), rest);
        if version == LAST_UNMARKED_VERSION {
            meta.remove(&b"storageVersion"[..]);
        } else {
            meta.insert(b"storageVersion".to_vec(), text);
        }
    }
    if spec.without_auth {
        let mut auth = read_rows(image, b"auth", &mut |_| Ok(()))?;
        auth.insert(b"authEnabled".to_vec(), vec![0]);
        changes.buckets.insert(b"auth".to_vec(), auth);
    }
    let alarms = read_rows(image, b"alarm", &mut |_| Ok(()))?;
    let was_full = alarms.keys().any(|key| read_alarm(key).is_ok_and(|alarm| alarm.kind == AlarmKind::NoSpace));
    let is_kept = |key: &[u8]| match spec.kept_alarms {
        KeptAlarms::All => true,
        KeptAlarms::Known => {
            read_alarm(key).is_ok_and(|alarm| cluster.members.iter().any(|member| member.id == alarm.member_id))
        }
        KeptAlarms::None => false,
    };
    let (kept, dropped): (BucketRows, BucketRows) = alarms.into_iter().partition(|(key, _)| is_kept(key));
    let (alarms_kept, alarms_dropped) = (kept.len(), dropped.len());
    if alarms_dropped > 0 {
        changes.buckets.insert(b"alarm".to_vec(), kept);
    }
    let member = |member: &Member| {
        (member.id.to_string().into_bytes(), crate::format::schema::encode_member(member).into_bytes())
    };
    let members_before = read_rows(image, b"members", &mut |_| Ok(()))?.len();
    changes.buckets.insert(b"members".to_vec(), cluster.members.iter().map(member).collect());
    changes.buckets.insert(b"members_removed".to_vec(), BucketRows::new());
    changes.buckets.insert(b"meta".to_vec(), meta);
    Ok(RestoreChanges {
        changes,
        revision_before: before,
        revision_after: after,
        alarms_kept,
        alarms_dropped,
        was_full,
        members_before,
    })
}

/// Adds a bump to a revision. etcd counts from the newest row instead. If that row was compacted, it may be lower than the
/// revision of the store.
///
/// # Errors
/// The result exceeds the highest revision.
pub fn raise_revision(revision: i64, bump: u64) -> Result<i64, RestoreError> {
    let above = i64::try_from(bump).ok().and_then(|bump| revision.checked_add(bump));
    above.filter(|above| *above <= MAX_REVISION).ok_or(RestoreError::BumpTooHigh { revision, bump })
}

/// Reads all rows of a small bucket. A missing bucket is empty.
fn read_rows(
    image: &BoltFile,
    name: &[u8],
    take: &mut dyn FnMut(&BoltRow<'_>) -> Result<(), StorageError>,
) -> Result<BucketRows, StorageError> {
    let Some(bucket) = image.find_bucket(name)? else { return Ok(BucketRows::new()) };
    let mut seen = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(image, &bucket, &mut seen, None);
    let (mut rows, mut bytes) = (BucketRows::new(), 0_usize);
    while let Some(row) = walk.next_row()? {
        bytes = bytes.saturating_add(row.key.len()).saturating_add(row.value.len());
        if bytes > MAX_RECORD_BYTES {
            return Err(StorageError::new(image.row_location(name, &row), RecordError::TooMany(MAX_RECORD_BYTES)));
        }
        take(&row)?;
        rows.insert(row.key.to_vec(), row.value.to_vec());
    }
    Ok(rows)
}
