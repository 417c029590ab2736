//! `snapshot save`: saves a snapshot and verifies its checksum.

use std::path::PathBuf;
use std::time::Instant;

use crate::change::actions::save_snapshot::{SavedSnapshot, choose_member, save_to_file};
use crate::change::observe_servers;
use crate::event::OperationEvent;
use crate::file::NewFile;
use crate::member::MemberRef;
use crate::ops::prelude::*;
use crate::units::ElapsedTime;

args! {
    /// Parameters of `snapshot save`.
    pub struct Args(
        /// The file to write. A relative path starts in the current folder. In a plain command, - is standard output.
        path: PathBuf,
    ) {
        /// The member to read from; by default the healthy follower with the newest revision.
        member: Option<MemberRef>,
        /// Replace an existing file.
        force: bool,
        /// Abort if the member sends nothing for this time.
        idle: ElapsedTime = "30s",
    }
}

pub struct SnapshotSave;

impl Operation for SnapshotSave {
    const CARD: OperationCard = OperationCard {
        name: "snapshot save",
        summary: "Save a snapshot and verify its checksum.",
        details: "The file gets its name only after its SHA-256 is verified and it is flushed to disk, so a file with that name is always \
                  complete. Only its owner can read it, because it contains all data of the cluster. An existing file is replaced only \
                  with `--force`.",
        search: &["etcdctl", "backup", "dump", "export"],
        capability: Capability::Snapshot,
        examples: &[
            example!("Save a snapshot", path = "backup.db"),
            example!("Save a snapshot from a specific member", path = "backup.db", member = "infra2"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = SavedSnapshot;

    async fn run(ctx: &CallContext<'_>, Args { path, member, force, idle }: Args) -> Result<SavedSnapshot> {
        let start = Instant::now();
        // The file is created first, so that missing space or permissions are reported before a member has to work.
        let (file, path) = match ctx.output {
            Some(stream) => (NewFile::for_stream(stream)?, PathBuf::from("-")),
            None => (NewFile::create(&path, force)?, path),
        };
        if path
            .extension()
            .is_some_and(|end| ["gz", "tgz", "zst", "zip", "xz", "bz2"].iter().any(|packed| end == *packed))
        {
            let message =
                "the file is not compressed, despite its name; for that, run `etcdsh snapshot save - | gzip > FILE`";
            ctx.send_event(&OperationEvent::Warning { message: message.to_owned() });
        }
        let view = observe_servers(ctx.require_cluster()?, ObserveDepth::Reads).await?.require_access()?;
        save_to_file(ctx, file, &path, choose_member(&view, member.as_ref(), None)?, idle, start).await
    }
}
