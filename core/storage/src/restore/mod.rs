//! Creates the data dir of one member of a new cluster from a snapshot, like `etcdutl snapshot restore`. The snapshot is read
//! once and never written to. The data dir is created completely or not at all.
//!
//! In reading order: the options ([`RestoreSpec`]), the members and their IDs ([`NewCluster`]), the changes to the database
//! (`database`), the WAL and the `.snap` file (`raft`), and the files on disk (`data_dir_builder`).
//!
//! Differences from etcdutl: a damaged file or a full disk leaves nothing behind. A bump counts from the revision of the store
//! and not from its newest row (etcd issue 17780). The URLs of a member are compared as text. If the SHA-256 is not checked,
//! the pages are, and so is that no revision is missing.

mod cluster;
mod data_dir_builder;
mod database;
mod error;
mod peer_url;
mod raft;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

pub use cluster::NewCluster;
pub use database::raise_revision;
pub use error::RestoreError;
pub use raft::WAL_SIZE;

use crate::args::BadArgument;
use crate::error::Result;
use crate::format::bolt::{BoltFile, BoltWriter, patch_database, rewrite_database};
use crate::format::read_ahead::{ReadGate, hash_during};
use crate::format::snapshot_stats::check_completeness;
use crate::format::storage_error::Result as FileResult;
use crate::format::store::check_store;
use crate::format::{copy, trailer};
use crate::id::{ClusterId, MemberId};
use crate::member::Member;
use crate::version::Version;
use data_dir_builder::{DataDirBuilder, io_error};
use database::{RestoreChanges, plan_changes};

/// The term of all entries in the new WAL, the same as in etcdutl.
const RESTORED_TERM: u64 = 1;
/// The bytes written to the database at once.
const BUFFER_SIZE: usize = 1 << 20;
/// The etcd versions that a database can be restored for.
const TARGET_VERSIONS: [Version; 3] = [Version::new(3, 5, 0), Version::new(3, 6, 0), Version::new(3, 7, 0)];

/// The options of a restore. The names are those of etcdutl's flags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSpec {
    /// The name of the member.
    pub name: String,
    /// Name and peer URL of each member. A member with several URLs has several items.
    pub initial_cluster: Vec<(String, String)>,
    /// The token from which the IDs of the cluster and its members are derived.
    pub initial_cluster_token: String,
    /// The peer URLs of the member, the same as in `initial_cluster`.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The data dir to create. It may exist if it is empty.
    pub data_dir: PathBuf,
    /// A WAL dir outside the data dir. It must not exist.
    pub wal_dir: Option<PathBuf>,
    /// The number to add to the revision, so that clients never see an old revision with other content.
    pub bump_revision: Option<u64>,
    /// Marks all older revisions as compacted, so that watchers resync. As in etcdutl, it is required with a bump, and not
    /// allowed without.
    pub mark_compacted: bool,
    /// The etcd version to restore for, if it differs from that of the snapshot.
    pub target_version: Option<Version>,
    /// Rewrites all rows of the database instead of copying its pages. This takes longer, and removes free pages.
    pub rewrite: bool,
    /// The alarms to keep.
    pub kept_alarms: KeptAlarms,
    /// Disables authentication, for a temporary cluster whose user does not know the passwords.
    pub without_auth: bool,
    /// Accepts a file with a missing or wrong SHA-256, such as a member's own database.
    pub skip_hash_check: bool,
}

/// The alarms that a restored database keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeptAlarms {
    /// All alarms, as in etcdutl, including those of old members.
    #[default]
    All,
    /// Alarms of members of the new cluster only.
    Known,
    /// No alarms.
    None,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredMember {
    /// The ID of the member.
    pub member: MemberId,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// All members of the cluster, in the order of their IDs.
    pub members: Vec<Member>,
    /// The number of members in the old cluster.
    pub members_before: usize,
    /// The revision of the snapshot.
    pub revision_before: i64,
    /// The revision of the restored database.
    pub revision: i64,
    /// The SHA-256 of the data that was read, in hex.
    pub sha256: String,
    /// The number of alarms that were kept.
    pub alarms_kept: usize,
    /// The number of alarms that were removed.
    pub alarms_dropped: usize,
    /// The snapshot has a `NOSPACE` alarm.
    pub was_full: bool,
    /// The data dir.
    pub data_dir: PathBuf,
    /// The WAL dir.
    pub wal_dir: PathBuf,
    /// The database.
    pub db: PathBuf,
    /// The size of the database in bytes.
    pub size: u64,
}

/// Creates a data dir. [`BoltFile::read_control`] shows the progress of reading, and can stop it.
///
/// # Errors
/// The options contradict each other; the file is damaged; the data dir is not empty; a disk fails or is full; or the restore
/// was stopped. In each case, nothing is left on disk.
pub fn restore_data_dir(image: &BoltFile, spec: &RestoreSpec) -> Result<RestoredMember> {
    let cluster = plan_cluster(spec)?;
    check_store(image)?;
    check_has_hash(image, spec.skip_hash_check)?;
    let difference = plan_changes(image, &cluster, spec).or_else(|error| {
        // A wrong SHA-256 explains all other errors.
        if !spec.skip_hash_check {
            let (sum, ()) = hash_during(image, trailer::hashed_length(image), |_| ());
            trailer::check_hash(image, &sum?)?;
        }
        Err(error)
    })?;
    let builder = DataDirBuilder::prepare(&spec.data_dir, spec.wal_dir.as_deref(), image.active_meta().data_length())?;
    let db = builder.snap_dir().join("db");
    let (sum, size) = builder.write_file(&db, |file| {
        let sum = write_database(image, &difference, spec, file, &db)?;
        let size = file.metadata().map_err(io_error("read", &db, "data_dir"))?.len();
        Ok((sum, size))
    })?;
    image.check_unchanged()?;
    let wal = builder.wal_dir().join(raft::FIRST_WAL_NAME);
    builder.write_file(&wal, |file| write_wal(file, &cluster).map_err(io_error("write", &wal, "data_dir")))?;
    let snap = raft::new_snap_file(&cluster);
    let path = builder.snap_dir().join(snap.file_name());
    builder
        .write_file(&path, |mut file| file.write_all(&snap.to_bytes()).map_err(io_error("write", &path, "data_dir")))?;
    builder.finish_data_dir()?;
    let member = spec.data_dir.join("member");
    Ok(RestoredMember {
        member: cluster.local,
        cluster: cluster.id,
        members: cluster.members,
        members_before: difference.members_before,
        revision_before: difference.revision_before,
        revision: difference.revision_after,
        sha256: trailer::to_hex(&sum),
        alarms_kept: difference.alarms_kept,
        alarms_dropped: difference.alarms_dropped,
        was_full: difference.was_full,
        data_dir: spec.data_dir.clone(),
        wal_dir: spec.wal_dir.clone().unwrap_or_else(|| member.join("wal")),
        db: member.join("snap/db"),
        size,
    })
}

/// Checks that a disk has room for the data dirs of several members with a database of this size.
///
/// # Errors
/// The disk has too little free space.
pub fn check_free_space(folder: &Path, members: usize, size: u64) -> Result<()> {
    let failed = |source| crate::file::FileWriteError::from_io("open", folder, source);
    let needed = size.saturating_add(WAL_SIZE).saturating_mul(members as u64);
    crate::file::check_free_space(&File::open(folder).map_err(failed)?, folder, needed)
}

/// Checks that a file has a SHA-256 at its end, unless `skip_hash_check` is set.
///
/// # Errors
/// The file has none.
pub fn check_has_hash(image: &BoltFile, skip_hash_check: bool) -> Result<()> {
    match trailer::locate_hash(image) {
        Err(problem) if !skip_hash_check => {
            // A member's own file has no SHA-256, and may be accepted. A file that was cut or extended must not be.
            let harmless = problem.is_harmless();
            let error = crate::Error::from(problem);
            let advice = "pass `--skip-hash-check` to use it anyway";
            Err(if harmless { error.with_help(advice).for_argument("skip_hash_check") } else { error })
        }
        _ => Ok(()),
    }
}

/// Checks the options without reading any file, and returns the new cluster.
///
/// # Errors
/// An option is invalid, or contradicts another one.
pub fn plan_cluster(spec: &RestoreSpec) -> Result<NewCluster> {
    let cluster = NewCluster::from_settings(
        &spec.name,
        &spec.initial_cluster,
        &spec.initial_cluster_token,
        &spec.initial_advertise_peer_urls,
    )?;
    let both = "pass `--bump-revision` with a number above 0 and `--mark-compacted`, or neither";
    let invalid = |name, problem: &str| Err(BadArgument::invalid(name, problem, both).into());
    match (spec.bump_revision, spec.mark_compacted) {
        (Some(0), _) => return invalid("bump_revision", "is 0, which changes nothing"),
        (Some(_), false) => {
            return invalid("mark_compacted", "is missing: with a new revision, watchers have to resync");
        }
        (None, true) => return invalid("mark_compacted", "requires `--bump-revision`"),
        (Some(_), true) | (None, false) => {}
    }
    if let Some(version) = spec.target_version.filter(|version| !TARGET_VERSIONS.contains(version)) {
        let problem =
            format!("is {version}, but only {} are supported", TARGET_VERSIONS.map(|v| v.to_string()).join(", "));
        let help = "for etcd 3.4, pass `--target-version 3.5`";
        return Err(BadArgument::invalid("target_version", problem, help).into());
    }
    Ok(cluster)
}

/// Writes the database, and returns the verified SHA-256 of the data that was read. If the SHA-256 is not checked, pages and
/// revisions are. etcd would not start with damaged pages, but it would start without half of the keys.
fn write_database(
    image: &BoltFile,
    difference: &RestoreChanges,
    spec: &RestoreSpec,
    file: &File,
    path: &Path,
) -> Result<[u8; 32]> {
    let (changes, skip) = (&difference.changes, spec.skip_hash_check);
    let to = || BufWriter::with_capacity(BUFFER_SIZE, file);
    let rewrite_all = |gate: &ReadGate| -> FileResult<()> {
        if skip {
            check_completeness(image, gate)?;
        }
        let out = BoltWriter::new(to(), path, image.active_meta().page_size)?;
        rewrite_database(image, Some(gate), changes, out).map(|_| ())
    };
    let length = trailer::hashed_length(image);
    let (sum, done) = match (spec.rewrite, skip) {
        (true, _) => hash_during(image, length, rewrite_all),
        (false, true) => hash_during(image, length, |gate: &ReadGate| check_completeness(image, gate)),
        (false, false) => (copy::copy_with_hash(image, file, path), Ok(())),
    };
    let sum = sum?;
    // A wrong SHA-256 explains all other errors.
    if !skip {
        trailer::check_hash(image, &sum)?;
    }
    done?;
    if !spec.rewrite {
        if skip {
            copy::copy_without_hash(image, file, path)?;
        }
        patch_database(image, changes, to(), path)?;
    }
    Ok(sum)
}

fn write_wal(mut file: &File, cluster: &NewCluster) -> std::io::Result<()> {
    // A file system without this call allocates the space on use.
    let _ = rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, WAL_SIZE);
    file.set_len(WAL_SIZE)?;
    file.write_all(&raft::encode_wal(cluster))
}
