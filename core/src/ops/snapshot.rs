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
use etcdsh_observe::snapshot::form::{SnapshotForm, list_profile_keys};
use etcdsh_observe::snapshot::{
    SavedSnapshot, choose_compression, describe_differing, read_compress_flag, save_to_file,
};
use etcdsh_storage::format::snapshot_stats::read_snapshot_stats;

use crate::ops::prelude::*;

args! {
    /// Parameters of `snapshot save`.
    pub struct SaveArgs(
        /// The file to write; .zst in its name compresses it, and .age encrypts it. On the command line, - means standard
        /// output.
        path: PathBuf,
    ) {
        /// The member to read from; by default a healthy follower that agrees with the majority.
        member: Option<MemberRef>,
        /// Replace an existing file.
        force: bool,
        /// Compress standard output with zstd; by default `compress` of the profile.
        compress: bool,
        /// Encrypt to these age public keys, or files of them; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
        /// Save an unencrypted snapshot, although the profile has `encrypt_to`.
        allow_plaintext: bool,
        /// Abort if the member sends no data for this long.
        idle: ElapsedTime = "30s",
    }
}

impl SaveArgs {
    /// Options decide the form of standard output. For a file, they can only agree with its name.
    fn choose_form(&self, ctx: &CallContext<'_>, keys: &[String]) -> Result<SnapshotForm> {
        let has_own_keys = !self.encrypt_to.is_empty();
        if ctx.output.is_some() {
            SnapshotForm::choose(ctx, "path", &self.path, keys, self.allow_plaintext || has_own_keys)?;
            return Ok(SnapshotForm {
                is_compressed: choose_compression(ctx, self.compress),
                is_encrypted: has_own_keys,
            });
        }

        let named = SnapshotForm::from_name(&self.path);
        if read_compress_flag(ctx, self.compress).is_some_and(|compress| compress != named.is_compressed) {
            let help = "the name decides: end it in .zst, or in .zst.age, only if the file is to be compressed";
            return Err(BadArgument::invalid("compress", "contradicts the name of the file", help).into());
        }
        if has_own_keys && !named.is_encrypted {
            let help = "the name decides: end it in .age to encrypt the file";
            return Err(BadArgument::invalid("encrypt_to", "contradicts the name of the file", help).into());
        }
        SnapshotForm::choose(ctx, "path", &self.path, keys, self.allow_plaintext)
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
                  The name decides the form: FILE.zst is compressed, FILE.age is encrypted, and FILE.zst.age is both. \
                  If the profile has `encrypt_to`, a name without .age needs `--allow-plaintext`. The file is readable \
                  only by its owner, because it contains all data of the cluster.",
        search: &["etcdctl", "backup", "dump", "export", "take", "create"],
        capability: Capability::Snapshot,
        examples: &[
            example!("Save a snapshot", path = "backup.db"),
            example!("Save a compressed snapshot", path = "backup.db.zst"),
            example!("Save a snapshot from a specific member", path = "backup.db", member = "infra2"),
        ],
        ..READS
    };
    type Args = SaveArgs;
    type Report = SavedSnapshot;

    async fn run(ctx: &CallContext<'_>, args: SaveArgs) -> Result<SavedSnapshot> {
        let start = Instant::now();
        let keys = if args.encrypt_to.is_empty() { list_profile_keys(ctx) } else { &args.encrypt_to };
        let form = args.choose_form(ctx, keys)?;

        // The file is created first, so that missing space or permissions are reported before a member has to work.
        let (file, path) = match ctx.output {
            Some(stream) => (NewFile::for_stream(stream)?, Path::new("-")),
            None => (NewFile::create(&args.path, args.force)?, args.path.as_path()),
        };
        let file = form.apply(ctx, file, keys)?;

        let view = observe_servers(ctx, ObserveDepth::Reads).await?.require_access()?;
        check_not_replaced(ctx.require_cluster()?, &view)?;
        if let Some(difference) = describe_differing(ctx, &view).await {
            ctx.warn(difference);
        }
        if let Platform::Rancher(product) = ctx.read_platform(&view).await {
            ctx.notify(product.describe_token());
        }

        let source = choose_sender(ctx, &view, args.member.as_ref(), None).await?;
        let (saved, _) = save_to_file(ctx, file, path, source, args.idle, start).await?;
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
