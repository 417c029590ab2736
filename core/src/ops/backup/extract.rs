//! The operation `backup extract`.

use std::io::Read;

use super::directory::choose_dir;
use super::moment::{find_route, repeat_if_moved, write_route};
use crate::data_source::split_point_in_time;
use crate::file::{FileWriteError, NewFile};
use crate::format::archive::DatabaseFile;
use crate::format::changes::{PastCompaction, PastLimit};
use crate::ops::keys::check_revision;
use crate::ops::prelude::*;
use crate::units::format_with_local_time;

args! {
    /// Parameters of `backup extract`.
    pub struct Args(
        /// The folder or s3:// address of `backup follow`. Leave it out to use `backups` of the profile.
        directory: Option<PathBuf>,
        /// The file to write. In a plain command, - is standard output.
        file: Option<PathBuf>,
    ) {
        /// The time: a date and time, a time of day in UTC such as 14:05, or a duration before now; by default the newest.
        at: Option<UtcTimestamp>,
        /// The revision, in place of a time.
        revision: Option<i64>,
        /// Drop the history, and keep only the keys of that time.
        compact: bool,
        /// Replace an existing file.
        force: bool,
    }
}

record! {
    /// A snapshot of a past second.
    pub struct ExtractedSnapshot {
        /// The file.
        path: String,
        /// The time of its data, in UTC and in local time.
        moment: String,
        /// That time. For `--revision`, it is when the follower received the revision.
        #[role(Detail)]
        time: UtcTimestamp,
        /// The revision of its data.
        revision: Revision,
        /// The ID of the cluster, in hex.
        cluster_id: ClusterId,
        /// The backup that the changes were applied to.
        base: String,
        /// The number of applied changes.
        changes: i64,
        /// The size of the file.
        size: ByteSize,
        /// The SHA-256 of the data, in hex; the file has it at its end.
        #[role(Detail)]
        data_sha256: String,
        /// The things that the file may not have exactly as they were.
        #[serde(serialize_with = "crate::value::serialize_message")]
        advice: Vec<String>,
        /// The duration.
        took: ElapsedTime,
    }
}

pub(crate) struct BackupExtract;

impl Operation for BackupExtract {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup extract",
        summary: "Write a snapshot of any past second of a followed cluster.",
        details: "It applies the changes that `backup follow` has stored to the last base before that time. No etcd is started, and the \
                  cluster is not contacted. The file is an ordinary snapshot with its SHA-256, so etcdutl and other tools accept it. \
                  It is not encrypted, and only its owner can read it. Users, roles, members and alarms are those of the base. A time \
                  that is not restorable is refused; `backup list` shows the times that are.",
        search: &["point in time", "pitr", "restore", "snapshot", "past", "segments"],
        capability: Capability::Snapshot,
        target: OperationTarget::Settings(&["file"]),
        reads_backup: true,
        examples: &[
            example!("Write the state of 14:05 UTC", directory = "/backup/etcd", file = "past.db", at = "14:05"),
            example!(
                "Write the state of a revision, without history",
                directory = "/backup/etcd",
                file = "past.db",
                revision = 1200,
                compact = true
            ),
        ],
        ..READS
    };
    type Args = Args;
    type Report = ExtractedSnapshot;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ExtractedSnapshot> {
        let start = Instant::now();
        let (location, path, limit) = args.resolve(ctx)?;
        // The file is created first, so that an existing one is reported before any download.
        let mut file = match ctx.output {
            Some(stream) => NewFile::for_stream(stream)?,
            None => NewFile::create(&path, args.force).map_err(|error| error.with_renamed_argument("path", "file"))?,
        };
        let _part_file = file.part_file_guard();
        let compaction = if args.compact { PastCompaction::All } else { PastCompaction::Keep };
        let write = async || {
            let ((_, route), directory) =
                (find_route(ctx, &location, limit).await?, ctx.caller_dirs().state.join("unpacked"));
            let whole =
                ctx.output.map(|_| DatabaseFile::create_temporary(&path, &directory, route.is_encrypted())).transpose()?;
            let to = whole.as_ref().map_or(file.part_path(), DatabaseFile::data_path);
            Ok((write_route(ctx, &route, to, compaction).await?, route, whole))
        };
        let ((snapshot, advice), route, whole) = repeat_if_moved(write).await?;
        let size = snapshot.size;
        let finish = move || match whole {
            Some(whole) => send_file(&whole, file, size),
            None => file.finish(),
        };
        tokio::task::spawn_blocking(finish).await.map_err(Error::internal)??;
        let time = match route.limit {
            PastLimit::Time(time) => time,
            PastLimit::Revision(_) | PastLimit::End => snapshot.time.unwrap_or(route.base.time),
        };
        Ok(ExtractedSnapshot {
            path: if ctx.output.is_some() { "-".to_owned() } else { path.to_string_lossy().into_owned() },
            moment: format_with_local_time(time.0),
            time,
            revision: Revision(snapshot.revision),
            cluster_id: route.cluster_id,
            base: route.base_address.to_string_lossy().into_owned(),
            changes: snapshot.changes.try_into().unwrap_or(i64::MAX),
            size: ByteSize::new(snapshot.size),
            data_sha256: snapshot.sha256,
            advice,
            took: start.elapsed().into(),
        })
    }
}

impl Args {
    /// Returns the address, the file and the limit. A single path is the file.
    fn resolve(&self, ctx: &CallContext<'_>) -> Result<(PathBuf, PathBuf, PastLimit)> {
        let missing =
            BadArgument::invalid("file", "is missing", "give the file to write, after the folder of the backups");
        let (location, file) = match (self.directory.clone(), self.file.clone()) {
            (Some(file), None) if !file.is_dir() && !crate::caller_dirs::is_bucket_url(&file) => (None, file),
            (_, None) => return Err(missing.into()),
            (location, Some(file)) => (location, file),
        };
        if crate::caller_dirs::is_bucket_url(&file) {
            return Err(BadArgument::invalid("file", "is in an object store", "give a file on this machine").into());
        }
        let location = choose_dir(ctx, location)?;
        let (location, named) =
            split_point_in_time(&location).map_or((location, None), |(location, time)| (location, Some(time)));
        let limit = match (self.at, named, self.revision) {
            (Some(time), None, None) | (None, Some(time), None) => PastLimit::Time(time),
            (None, None, Some(_)) => PastLimit::Revision(check_revision(self.revision)?),
            (None, None, None) => PastLimit::End,
            _ => {
                let problem = "cannot be combined with revision, or with another time";
                return Err(BadArgument::invalid("at", problem, "pass only one of them").into());
            }
        };
        Ok((location, file, limit))
    }
}

/// Copies a snapshot to a stream. Its first pages are written last, so it cannot go there directly.
fn send_file(whole: &DatabaseFile, mut stream: NewFile, size: u64) -> Result<()> {
    let failed = |source| FileWriteError::from_io("read", whole.data_path(), source);
    let (mut file, mut buffer) = (std::fs::File::open(whole.data_path()).map_err(failed)?, vec![0; 1 << 20]);
    while let read @ 1.. = file.read(&mut buffer).map_err(failed)? {
        stream.write(buffer.get(..read).unwrap_or_default())?;
    }
    stream.finish_snapshot(size).map(drop)
}
