//! Writes the files of a member that is alone in its cluster, and starts from a Raft snapshot at any index.

use std::fs::{DirBuilder, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use super::{ClusterIdentity, write_error};
use crate::format::bolt::{AppendedRow, BoltChanges, BoltFile, BucketRows, patch_database};
use crate::format::copy::copy_without_hash;
use crate::format::mvcc::{KEY_BUCKET, MvccRevision};
use crate::format::schema::{ConfState, encode_member};
use crate::format::snap::SnapFile;
use crate::format::storage_error::Result;
use crate::format::v2::encode_store;
use crate::format::wal::{HardState, RecordContent, WalMetadata, WalSnapshotRecord, WalWriter};
use crate::id::MemberId;
use crate::restore::read_rows;
use crate::version::Version;

/// What a member gets besides the data of a snapshot.
#[derive(Debug, Clone)]
pub struct NewMemberFiles {
    pub owner: WalMetadata,
    pub identity: ClusterIdentity,
    /// For a new cluster, its first revision. Older ones are marked as compacted, and the alarms are removed.
    pub raised_revision: Option<i64>,
}

impl NewMemberFiles {
    /// Adapts the database in a directory `snap`, and writes the `.snap` file. Returns the first records of the WAL.
    pub(super) fn write_snap_dir(&self, directory: &Path) -> Result<WalWriter> {
        let ClusterIdentity { members, removed, index, term, .. } = &self.identity;

        let image = BoltFile::open(&directory.join("db"))?;
        let mut changes = plan_identity(&image, &self.identity)?;
        if let Some(main) = self.raised_revision {
            let key = MvccRevision { main, sub: 0 }.to_row_key();
            changes.buckets.entry(b"meta".to_vec()).or_default().insert(b"scheduledCompactRev".to_vec(), key.clone());
            changes.buckets.insert(b"alarm".to_vec(), BucketRows::new());
            changes.appended = Some(AppendedRow { bucket: KEY_BUCKET.to_vec(), key, value: Vec::new() });
        }
        patch_file(&image, &changes, image.path())?;

        let conf_state = ConfState { voters: vec![self.owner.member], ..ConfState::default() };
        let store = encode_store(members, removed).into_bytes();
        let snap = SnapFile { term: *term, index: *index, conf_state: conf_state.clone(), store };
        let path = directory.join(snap.file_name());
        create_file(&path)?.write_all(&snap.to_bytes()).map_err(write_error(&path))?;

        let mut wal = WalWriter::default();
        wal.push_record(&RecordContent::Checksum(0));
        wal.push_record(&RecordContent::Metadata(self.owner));
        wal.push_record(&RecordContent::Snapshot(WalSnapshotRecord::default()));
        let snapshot = WalSnapshotRecord { index: *index, term: *term, conf_state: Some(conf_state) };
        wal.push_record(&RecordContent::Snapshot(snapshot));
        wal.push_record(&RecordContent::HardState(HardState { term: *term, vote: 0, commit: *index }));
        Ok(wal)
    }
}

/// Returns the changes that give a database the members, the version and the Raft index of a cluster.
pub(super) fn plan_identity(image: &BoltFile, identity: &ClusterIdentity) -> Result<BoltChanges> {
    let mut changes = BoltChanges::default();
    let mut meta = read_rows(image, b"meta", &mut |_| Ok(()))?;
    meta.insert(b"consistent_index".to_vec(), identity.index.to_be_bytes().to_vec());
    meta.insert(b"term".to_vec(), identity.term.to_be_bytes().to_vec());

    let list_ids = |is_learner: bool| -> Vec<u64> {
        identity.members.iter().filter(|member| member.is_learner == is_learner).map(|member| member.id.0).collect()
    };
    let conf_state = serde_json::json!({ "voters": list_ids(false), "learners": list_ids(true), "auto_leave": false });
    meta.insert(b"confState".to_vec(), conf_state.to_string().into_bytes());

    // A newer etcd may have applied the WAL, and the member's own must still start.
    if let Some(version) = identity.version {
        let mut cluster = read_rows(image, b"cluster", &mut |_| Ok(()))?;
        cluster.insert(b"clusterVersion".to_vec(), version.to_string().into_bytes());
        changes.buckets.insert(b"cluster".to_vec(), cluster);

        meta.insert(b"storageVersion".to_vec(), version.to_string().into_bytes());
        for (key, first_minor) in [("term", 5), ("confState", 5), ("storageVersion", 6)] {
            if version < Version::new(3, first_minor, 0) {
                meta.remove(key.as_bytes());
            }
        }
    }

    let to_key = |id: MemberId| id.to_string().into_bytes();
    let members = identity.members.iter().map(|member| (to_key(member.id), encode_member(member).into_bytes()));
    let removed = identity.removed.iter().map(|id| (to_key(*id), b"removed".to_vec()));
    changes.buckets.insert(b"members".to_vec(), members.collect());
    changes.buckets.insert(b"members_removed".to_vec(), removed.collect());
    changes.buckets.insert(b"meta".to_vec(), meta);
    Ok(changes)
}

/// Appends changes to a file that has the pages of a database, in place of whatever follows them.
pub(super) fn patch_file(image: &BoltFile, changes: &BoltChanges, path: &Path) -> Result<()> {
    let file = File::options().write(true).open(path).map_err(write_error(path))?;
    file.set_len(image.active_meta().data_length()).map_err(write_error(path))?;
    patch_database(image, changes, BufWriter::new(file), path).map(drop)
}

/// Copies a database, with the transaction that is being read as its last one.
pub(super) fn copy_transaction(image: &BoltFile, to: &Path) -> Result<()> {
    copy_without_hash(image, &create_file(to)?, to)?;
    patch_file(image, &BoltChanges::default(), to)
}

pub(super) fn create_file(path: &Path) -> Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path).map_err(write_error(path))
}

pub(super) fn create_dir(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(write_error(path))
}
