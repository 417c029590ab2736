//! `snapshot status`: hash, revision and counts of a snapshot, as in etcdutl.

use std::path::PathBuf;

use crate::format::snapshot_stats::read_snapshot_stats;
use crate::id::Revision;
use crate::offline;
use crate::ops::prelude::*;
use crate::units::ByteSize;

args! {
    /// Parameters of `snapshot status`.
    pub struct Args(
        /// The snapshot, or the data dir of a stopped member.
        file: PathBuf,
    ) {}
}

record! {
    /// Hash, revision and counts of a snapshot.
    pub struct SnapshotSummary {
        /// The file.
        path: String,
        /// The size of the data, without the SHA-256 at the end or preallocated space.
        size: ByteSize,
        /// The CRC-32C of its content, as in `etcdutl snapshot status`.
        hash: u32,
        /// The newest revision in it.
        revision: Revision,
        /// The number of existing keys: "total keys" of etcdutl 3.6 and later.
        total_keys: i64,
        /// The number of stored key versions, including deletions.
        total_revisions: i64,
        /// The number of rows in all buckets: "total keys" of etcdutl up to 3.5.
        total_rows: i64,
        /// The etcd version that the data is for. Data from before 3.6 do not state it, so it is derived from their content.
        version: String,
    }
}

pub struct SnapshotStatus;

impl Operation for SnapshotStatus {
    const CARD: OperationCard = OperationCard {
        name: "snapshot status",
        summary: "Show hash, revision, key count and size of a snapshot.",
        details: "The values are those of `etcdutl snapshot status`. The SHA-256 at the end of the file is verified, and a damaged file \
                  is refused. To list everything that is wrong with it, run `snapshot verify`.",
        search: &["etcdutl", "backup", "hash", "revision", "size"],
        target: OperationTarget::Nothing,
        examples: &[example!("Show the status of a snapshot", file = "backup.db")],
        ..READS
    };
    type Args = Args;
    type Report = SnapshotSummary;

    async fn run(ctx: &CallContext<'_>, Args { file }: Args) -> Result<SnapshotSummary> {
        offline::warn_of_unapplied(ctx, &file).await;
        let (figures, records) = offline::read_file(ctx, "file", &file, read_snapshot_stats).await?;
        Ok(SnapshotSummary {
            path: file.to_string_lossy().into_owned(),
            size: ByteSize::new(figures.size),
            hash: figures.hash,
            revision: Revision(figures.revision),
            total_keys: figures.keys.try_into().unwrap_or(i64::MAX),
            total_revisions: figures.changes.try_into().unwrap_or(i64::MAX),
            total_rows: figures.rows.try_into().unwrap_or(i64::MAX),
            version: crate::units::escape_word(records.applied.detect_storage_version()),
        })
    }
}
