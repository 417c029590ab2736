//! A temporary data directory, in which etcd applies the requests of a WAL to a database.
//!
//! The last request raises a CORRUPT alarm. From then on etcd rejects every write, so no lease expires while it runs.
//! The alarm in the database also proves that etcd has applied and saved all requests.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::member_files::{copy_transaction, create_dir, create_file, patch_file, plan_identity};
use super::{ClusterIdentity, NewMemberFiles, write_error};
use crate::error::{Error, Result};
use crate::file::{check_free_space, sync_dir};
use crate::format::bolt::{BoltChanges, BoltFile};
use crate::format::check::check_file;
use crate::format::proto::MessageWriter;
use crate::format::read_ahead::ReadControl;
use crate::format::schema::read_alarm;
use crate::format::snapshot_stats::read_applied_state;
use crate::format::store::open_store;
use crate::format::wal::{
    EntryKind, HardState, RecordContent, WalEntry, WalMetadata, WalScan, is_store_request, request_name,
};
use crate::id::{ClusterId, MemberId};
use crate::member::Member;
use crate::restore::{FIRST_WAL_NAME, read_rows};
use crate::severity::Severity;

/// The only member of the temporary cluster.
const COPY_ID: MemberId = MemberId(1);

/// A directory that has the data directory `data`.
#[derive(Debug, Clone)]
pub struct ReplayDir(PathBuf);

/// What a verified snapshot has.
#[derive(Debug, Clone, Copy)]
pub struct SavedDatabase {
    pub revision: i64,
    pub keys: u64,
}

impl ReplayDir {
    /// Puts a database into an empty directory. It is moved there if it is a temporary file on the same disk.
    ///
    /// # Errors
    /// The database cannot be read, or the directory cannot be written.
    pub fn create(directory: &Path, base: &BoltFile, is_temporary: bool) -> Result<Self> {
        let replay = ReplayDir(directory.to_owned());
        create_dir(&replay.locate("snap"))?;

        let database = replay.database();
        if !is_temporary || std::fs::rename(base.path(), &database).is_err() {
            check_free_space(&create_file(&database)?, directory, base.active_meta().data_length())?;
            copy_transaction(base, &database)?;
        }
        Ok(replay)
    }

    pub fn database(&self) -> PathBuf {
        self.locate("snap/db")
    }

    fn locate(&self, path: &str) -> PathBuf {
        self.0.join("data/member").join(path)
    }

    /// Writes a WAL in which the requests of some entries are committed, and returns their number.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn write_requests(&self, from: &WalScan, entries: &RangeInclusive<u64>) -> Result<u64> {
        let applied = read_applied_state(&BoltFile::open(&self.database())?)?.consistent_index.unwrap_or(0);

        // A member without peers never uses its peer URL.
        let peer_urls = vec!["http://127.0.0.1:1".to_owned()];
        let member =
            Member { id: COPY_ID, name: "copy".to_owned(), peer_urls, client_urls: Vec::new(), is_learner: false };
        let identity = ClusterIdentity { members: vec![member], index: 1, term: 1, ..ClusterIdentity::default() };
        let owner = WalMetadata { member: COPY_ID, cluster: ClusterId(1) };
        let mut wal = NewMemberFiles { owner, identity, raised_revision: None }.write_snap_dir(&self.locate("snap"))?;

        create_dir(&self.locate("wal"))?;
        let path = self.locate("wal").join(FIRST_WAL_NAME);
        let mut file = BufWriter::new(create_file(&path)?);
        let mut index = 1;
        let mut append = |data: &[u8]| {
            index += 1;
            wal.push_record(&RecordContent::Entry(WalEntry { kind: EntryKind::Normal, term: 1, index, data }));
            file.write_all(&wal.take_bytes()).map_err(write_error(&path))
        };

        from.for_each_entry(entries.start().saturating_sub(1), &mut |entry| {
            // Applied entries are repeated for rows of keys that were lost. The users and roles already have them.
            let is_repeated = entry.index <= applied && request_name(entry.data).starts_with("auth");
            if entries.contains(&entry.index) && is_store_request(entry) && !is_repeated {
                append(entry.data)?;
            }
            Ok(())
        })?;

        append(&encode_last_request())?;
        wal.push_record(&RecordContent::HardState(HardState { term: 1, vote: 0, commit: index }));
        file.write_all(&wal.take_bytes()).map_err(write_error(&path))?;
        file.flush().map_err(write_error(&path))?;
        Ok(index - 1)
    }

    /// Checks that etcd has applied all requests, and removes the alarm that shows it.
    ///
    /// # Errors
    /// Requests are missing, or the database cannot be read or written.
    pub fn confirm_applied(&self) -> Result<()> {
        let image = BoltFile::open(&self.database())?;
        let mut alarms = read_rows(&image, b"alarm", &mut |_| Ok(()))?;
        let count = alarms.len();
        alarms.retain(|key, _| !read_alarm(key).is_ok_and(|alarm| alarm.member_id == COPY_ID));
        if alarms.len() == count {
            return Err(Error::internal("etcd has not applied all writes of the WAL"));
        }

        let changes = BoltChanges { buckets: [(b"alarm".to_vec(), alarms)].into(), appended: None };
        Ok(patch_file(&image, &changes, image.path())?)
    }

    /// Verifies the database, and makes it a snapshot. The same read computes its SHA-256.
    ///
    /// # Errors
    /// The database is corrupt, or a file cannot be read or written.
    pub fn save_snapshot(
        &self,
        identity: Option<&ClusterIdentity>,
        to: &Path,
        control: Arc<ReadControl>,
    ) -> Result<SavedDatabase> {
        let path = self.database();
        let image = BoltFile::open(&path)?;
        let changes = match identity {
            Some(identity) => plan_identity(&image, identity)?,
            None => BoltChanges::default(),
        };
        patch_file(&image, &changes, &path)?;

        let checked = check_file(&open_store(&path, control)?)?;
        if let Some(found) = checked.findings.into_iter().find(|finding| finding.severity == Severity::Error) {
            return Err(found.problem.into());
        }

        let digits = &checked.stats.sha256;
        let parse_byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let sha256: Vec<u8> = (0..digits.len()).step_by(2).filter_map(parse_byte).collect();
        append_hash_and_move(&path, &sha256, to).map_err(write_error(to))?;
        Ok(SavedDatabase { revision: checked.span.newest_revision(), keys: checked.stats.keys })
    }
}

/// Completes a snapshot, and stores it durably at a path that may be on another disk.
fn append_hash_and_move(path: &Path, sha256: &[u8], to: &Path) -> std::io::Result<()> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(sha256)?;
    file.sync_all()?;

    if std::fs::rename(path, to).is_err() {
        std::fs::copy(path, to)?;
        File::open(to)?.sync_all()?;
    }
    to.parent().map_or(Ok(()), sync_dir)
}

/// Encodes the request that raises the alarm. Source: etcd's `AlarmRequest` and `InternalRaftRequest`.
fn encode_last_request() -> Vec<u8> {
    const ACTIVATE: u64 = 1;
    const CORRUPT: u64 = 2;
    let alarm = MessageWriter::default().with_number(1, ACTIVATE).with_number(2, COPY_ID.0).with_number(3, CORRUPT);
    let header = MessageWriter::default().with_number(1, 1);
    MessageWriter::default().with_bytes(10, &alarm.into_bytes()).with_bytes(100, &header.into_bytes()).into_bytes()
}
