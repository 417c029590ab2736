//! The operation `backup extract`.

use std::io::Read;

use etcdsh_backup::BackupLocation;
use etcdsh_backup::catalog::BackupCatalog;
use etcdsh_backup::log::RecoveryRoute;
use etcdsh_backup::point_in_time::{read_catalog_of, read_state, refuse_parent_location, repeat_if_moved, write_route};
use etcdsh_backup::selection::StateQuery;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::file::{FileWriteError, NewFile};
use etcdsh_base::units::format_with_local_time;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::snapshot::form::{SnapshotForm, list_profile_keys};
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::changes::{PastCompaction, PastLimit};

use crate::ops::keys::check_revision;
use crate::ops::prelude::*;

args! {
    /// Parameters of `backup extract`.
    pub struct Args(
        /// Backup location: a directory or s3://BUCKET/PREFIX. Omit it to use `backups` of the profile.
        folder: Option<PathBuf>,
        /// File to write; .zst in its name compresses it, and .age encrypts it. On the command line, - is standard output.
        file: Option<PathBuf>,
    ) {
        /// Point in time: a date and time, a time of day in UTC such as 14:05, or a duration before now; by default the
        /// newest state.
        at: Option<UtcTimestamp>,
        /// Revision, in place of a time.
        revision: Option<i64>,
        /// Drop the history, and keep only the keys of that time.
        compact: bool,
        /// Replace an existing file.
        force: bool,
        /// Write an unencrypted snapshot, although the profile has `encrypt_to`.
        allow_plaintext: bool,
    }
}

record! {
    /// A snapshot of a point in time.
    pub struct ExtractedSnapshot {
        /// The file.
        path: String,
        /// The time of its data, in UTC and in local time.
        moment: String,
        /// That time. For `--revision`, it is when `backup follow` received the revision.
        #[role(Detail)]
        time: UtcTimestamp,
        /// The revision of its data.
        revision: Revision,
        /// The ID of the cluster, in hex.
        cluster_id: ClusterId,
        /// The base snapshot that the events were applied to.
        base: String,
        /// The number of applied events.
        changes: i64,
        /// The size of the file.
        size: ByteSize,
        /// The SHA-256 of the data, in hex; the file has it at its end.
        #[role(Detail)]
        data_sha256: String,
        /// The things that the file may not have exactly as they were.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        advice: Vec<String>,
        /// The duration.
        took: ElapsedTime,
    }
}

pub(crate) struct BackupExtract;

impl Operation for BackupExtract {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup extract",
        summary: "Write a snapshot file of any point in time from a backup.",
        details: "The command needs a continuous backup: it applies the events that `backup follow` has recorded to \
                  the last base snapshot before the chosen time. Without `--at` or `--revision`, it writes the newest \
                  state of the location, which may be a snapshot from `backup run`. No etcd is started, and the \
                  cluster is not contacted.\n\n\
                  Unless its name ends in .zst or .age, the file is an ordinary snapshot with its SHA-256, so etcdutl \
                  and other tools accept it. Only its owner can read it. Users, roles, members and alarms are those of \
                  the base snapshot. A time outside the recovery window is refused; `backup list` shows that window.",
        search: &["pitr", "restore", "snapshot", "past", "segments", "decrypt"],
        capability: Capability::Snapshot,
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        reads_backup: true,
        examples: &[
            example!("Write the state of 14:05 UTC", folder = "/backup/etcd", file = "past.db", at = "14:05"),
            example!(
                "Write the state of a revision, without history",
                folder = "/backup/etcd",
                file = "past.db",
                revision = 1200,
                compact = true
            ),
        ],
        value_names: &[("folder", "LOCATION")],
        ..READS
    };
    type Args = Args;
    type Report = ExtractedSnapshot;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ExtractedSnapshot> {
        let start = Instant::now();
        let (location, path, limit) = args.resolve(ctx)?;
        let keys = list_profile_keys(ctx);
        let form = SnapshotForm::choose(ctx, "file", &path, keys, args.allow_plaintext)?;

        // The file is created first, so that an existing one is reported before any download.
        let file = match ctx.output {
            Some(stream) => NewFile::for_stream(stream)?,
            None => NewFile::create(&path, args.force).map_err(|error| error.with_renamed_argument("path", "file"))?,
        };
        let mut file = form.apply(ctx, file, keys)?;
        let _part_file = file.part_file_guard();

        let compaction = if args.compact { PastCompaction::All } else { PastCompaction::Keep };
        let write_from = async |_: &BackupCatalog, route: RecoveryRoute| {
            let directory = ctx.caller_dirs().state.join("unpacked");
            let whole = if ctx.output.is_some() || form != SnapshotForm::default() {
                Some(DatabaseFile::create_temporary(&path, &directory, route.is_encrypted() || form.is_encrypted)?)
            } else {
                None
            };
            let to = whole.clone().unwrap_or_else(|| DatabaseFile::from(&file.part_path()));
            let written = write_route(ctx, &route, &to, compaction, !route.is_snapshot()).await?;
            Ok((written, route, whole))
        };

        let write = async || {
            let (mut catalog, base) = read_catalog_of(ctx, &location).await?;
            if catalog.list_histories().is_empty() {
                refuse_parent_location(ctx, &catalog).await?;
            }
            let query = StateQuery { limit, base: base.as_deref(), history: None, takes_later: false };
            read_state(ctx, &mut catalog, &query, &write_from).await
        };
        let ((snapshot, advice), route, whole) = repeat_if_moved(write).await?;

        let size = snapshot.size;
        let finish = move || match whole {
            Some(whole) => send_file(&whole, file, size),
            None => file.finish().map(|()| size),
        };
        let file_size = spawn_blocking(finish).await??;

        let time = match limit {
            PastLimit::Revision(_) => snapshot.time.unwrap_or(route.dated),
            _ => route.dated,
        };
        Ok(ExtractedSnapshot {
            path: if ctx.output.is_some() { "-".to_owned() } else { path.to_string_lossy().into_owned() },
            moment: format_with_local_time(time.0),
            time,
            revision: Revision(snapshot.revision),
            cluster_id: route.cluster_id,
            base: route.base_path.to_string_lossy().into_owned(),
            changes: snapshot.changes.try_into().unwrap_or(i64::MAX),
            size: ByteSize::new(file_size),
            data_sha256: snapshot.sha256,
            advice,
            took: start.elapsed().into(),
        })
    }
}

impl Args {
    /// Returns the location, the file and the limit. A single path is the file.
    fn resolve(&self, ctx: &CallContext<'_>) -> Result<(PathBuf, PathBuf, PastLimit)> {
        let missing = BadArgument::invalid("file", "is missing", "give the file to write, after the backup location");
        let (location, file) = match (self.folder.clone(), self.file.clone()) {
            (Some(file), None) if !file.is_dir() && !etcdsh_base::caller_dirs::is_bucket_url(&file) => (None, file),
            (_, None) => return Err(missing.into()),
            (location, Some(file)) => (location, file),
        };
        if etcdsh_base::caller_dirs::is_bucket_url(&file) {
            return Err(BadArgument::invalid("file", "is in object storage", "give a file on this host").into());
        }

        let location = BackupLocation::choose(ctx, location)?.path().to_owned();
        let (location, named) = split_point_in_time(&location).unwrap_or((location, PastLimit::End));
        let limit = match (self.at, named, self.revision) {
            (None, named, None) => named,
            (Some(time), PastLimit::End, None) => PastLimit::Time(time),
            (None, PastLimit::End, Some(_)) => PastLimit::Revision(check_revision(self.revision)?),
            _ => {
                let problem = "cannot be combined with revision, or with another time";
                return Err(BadArgument::invalid("at", problem, "pass only one of them").into());
            }
        };
        Ok((location, file, limit))
    }
}

/// Copies a snapshot to a stream or an encoded file, and returns the size there. Its first pages are written last, so it
/// cannot go there directly.
fn send_file(whole: &DatabaseFile, mut stream: NewFile, size: u64) -> Result<u64> {
    let failed = |source| FileWriteError::from_io("read", whole.storage_path(), source);
    let mut file = whole.open_data()?;
    let mut buffer = vec![0; 1 << 20];
    while let read @ 1.. = file.read(&mut buffer).map_err(failed)? {
        stream.write(buffer.get(..read).unwrap_or_default())?;
    }
    Ok(stream.finish_snapshot(size)?.size)
}
