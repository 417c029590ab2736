//! `snapshot save` and `snapshot status`. The other operations on snapshots have their own files.

pub mod diff;
pub mod drill;
pub mod restore;
pub mod verify;

use etcdsh_base::file::NewFile;
use etcdsh_host::platform::Platform;
use etcdsh_observe::deleted_database::choose_sender;
use etcdsh_observe::observe_servers;
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::snapshot::{SavedSnapshot, choose_compression, describe_differing, save_to_file};
use etcdsh_storage::format::snapshot_stats::read_snapshot_stats;

use crate::ops::prelude::*;

args! {
    /// Parameters of `snapshot save`.
    pub struct SaveArgs(
        /// The file to write. A relative path is resolved against the current directory. On the command line, - means
        /// standard output.
        path: PathBuf,
    ) {
        /// The member to read from; by default a healthy follower that agrees with the majority.
        member: Option<MemberRef>,
        /// Replace an existing file.
        force: bool,
        /// Compress the snapshot with zstd; by default `compress` of the profile.
        compress: bool,
        /// Abort if the member sends no data for this long.
        idle: ElapsedTime = "30s",
    }
}

pub(crate) struct SnapshotSave;

impl Operation for SnapshotSave {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot save",
        summary: "Save a snapshot to a file, and verify its checksum.",
        details: "The snapshot is written to a temporary file, and renamed only after its SHA-256 is verified and it \
                  is flushed to disk, so the target file is always complete. An existing file is replaced only with \
                  `--force`.\n\n\
                  The file is readable only by its owner, because it contains all data of the cluster.",
        search: &["etcdctl", "backup", "dump", "export", "take", "create"],
        capability: Capability::Snapshot,
        examples: &[
            example!("Save a snapshot", path = "backup.db"),
            example!("Save a compressed snapshot", path = "backup.db.zst", compress = true),
            example!("Save a snapshot from a specific member", path = "backup.db", member = "infra2"),
        ],
        ..READS
    };
    type Args = SaveArgs;
    type Report = SavedSnapshot;

    async fn run(
        ctx: &CallContext<'_>,
        SaveArgs { path, member, force, compress, idle }: SaveArgs,
    ) -> Result<SavedSnapshot> {
        let start = Instant::now();

        // The file is created first, so that missing space or permissions are reported before a member has to work.
        let (file, path) = match ctx.output {
            Some(stream) => (NewFile::for_stream(stream)?, PathBuf::from("-")),
            None => (NewFile::create(&path, force)?, path),
        };
        let compress = choose_compression(ctx, compress);
        let file = if compress { file.with_compression()? } else { file };

        let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if !compress && ["gz", "tgz", "zst", "zip", "xz", "bz2"].contains(&extension) {
            let remedy = "`snapshot save FILE --compress` writes it with zstd";
            ctx.warn(format!("the file is not compressed, despite its extension; {remedy}"));
        } else if compress && extension != "zst" && ctx.output.is_none() {
            ctx.warn("the file is compressed with zstd, despite its extension; unpack it for etcdutl".to_owned());
        }

        let view = observe_servers(ctx, ObserveDepth::Reads).await?.require_access()?;
        check_not_replaced(ctx.require_cluster()?, &view)?;
        if let Some(difference) = describe_differing(ctx, &view).await {
            ctx.warn(difference);
        }
        if let Platform::Rancher(product) = ctx.read_platform(&view).await {
            ctx.notify(product.describe_token());
        }

        let source = choose_sender(ctx, &view, member.as_ref(), None).await?;
        let (saved, _) = save_to_file(ctx, file, &path, source, idle, start).await?;
        Ok(saved)
    }

    fn build_screen(report: &Self::Report, cluster: &str) -> Option<ResultScreen> {
        let figures = format!("{}, revision {}, from {}", report.size, report.revision, report.member);
        let answer = format!("Saved a snapshot of {cluster} to {}: {figures}.", report.path);
        Some(ResultScreen::new(answer).with_lines([format!("SHA-256: {}", report.file_sha256)]))
    }
}

args! {
    /// Parameters of `snapshot status`.
    pub struct StatusArgs(
        /// The snapshot, a backup location, or the data directory of a stopped member.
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
        /// The CRC-32C of the content, as in `etcdutl snapshot status`.
        hash: u32,
        /// The newest revision in the snapshot.
        revision: Revision,
        /// The number of existing keys: "total keys" of etcdutl 3.6 and later.
        total_keys: i64,
        /// The number of stored key versions, including deletions.
        total_revisions: i64,
        /// The number of rows in all buckets: "total keys" of etcdutl up to 3.5.
        total_rows: i64,
        /// The storage version of the data. Before etcd 3.6 it is not recorded, and is inferred from the content.
        version: String,
    }
}

pub(crate) struct SnapshotStatus;

impl Operation for SnapshotStatus {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot status",
        summary: "Show the hash, revision, key count and size of a snapshot.",
        details: "Shows the same values as `etcdutl snapshot status`.\n\n\
                  The SHA-256 at the end of the file is verified, and a corrupt file is rejected. To list all \
                  problems in a file, run `snapshot verify`.",
        search: &["etcdutl", "backup", "hash", "revision", "size", "inspect"],
        target: OperationTarget::Nothing,
        read_at: &["file"],
        reads_backup: true,
        examples: &[example!("Show the status of a snapshot", file = "backup.db")],
        ..READS
    };
    type Args = StatusArgs;
    type Report = SnapshotSummary;

    async fn run(ctx: &CallContext<'_>, StatusArgs { file }: StatusArgs) -> Result<SnapshotSummary> {
        file_source::warn_of_unapplied(ctx, &file).await;
        let (stats, records) = file_source::read_file(ctx, "file", &file, read_snapshot_stats).await?;
        Ok(SnapshotSummary {
            path: file.to_string_lossy().into_owned(),
            size: ByteSize::new(stats.size),
            hash: stats.hash,
            revision: Revision(stats.revision),
            total_keys: stats.keys.try_into().unwrap_or(i64::MAX),
            total_revisions: stats.changes.try_into().unwrap_or(i64::MAX),
            total_rows: stats.rows.try_into().unwrap_or(i64::MAX),
            version: etcdsh_base::units::escape_word(records.applied.detect_storage_version()),
        })
    }
}
