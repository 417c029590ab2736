//! Saves a snapshot of a cluster, and verifies its checksum.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::change::view::{ClusterView, MemberView};
use crate::context::CallContext;
use crate::error::{ErrorInfo, Result, SendState};
use crate::event::OperationEvent;
use crate::file::{FileWriteError, NewFile, SavedFileInfo};
use crate::id::{MemberId, Revision};
use crate::member::MemberRef;
use crate::record;
use crate::rpc::{AlarmKind, Node};
use crate::units::{ByteSize, ElapsedTime};

record! {
    /// A saved snapshot.
    pub struct SavedSnapshot {
        /// The file.
        path: String,
        /// Its size.
        size: ByteSize,
        /// The same as file_sha256.
        sha256: String,
        /// The SHA-256 of the whole file, in hex, as sha256sum prints it.
        file_sha256: String,
        /// The SHA-256 of the data, in hex, which is also stored at the end of the file.
        data_sha256: String,
        /// The member's revision when the snapshot was requested. The file has this revision or a newer one.
        revision: Revision,
        /// The ID of the member that it was read from, in hex.
        member_id: MemberId,
        /// That member's name.
        member: String,
        /// The storage version if the member reports it (3.6 and later), otherwise the member's etcd version.
        version: String,
        /// The duration.
        took: ElapsedTime,
    }
}

/// Saves a snapshot before a change, to a new file. The member `except` is not used.
///
/// # Errors
/// No member can send a snapshot, or the snapshot is incomplete. No file is left then.
pub(crate) async fn save_snapshot(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    path: &Path,
    except: Option<MemberId>,
) -> Result<SavedSnapshot> {
    let start = Instant::now();
    let chosen = choose_member(view, None, except)?;
    if let Some(folder) = path.parent().filter(|folder| folder.starts_with(&ctx.caller_dirs().state)) {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.map_err(|source| FileWriteError::from_io("create", folder, source))?;
    }
    save_to_file(ctx, NewFile::create(path, false)?, path, chosen, ElapsedTime::from(DEFAULT_IDLE), start).await
}

/// Saves a snapshot to a new file, from a specific member or the best one.
///
/// # Errors
/// No member can send a snapshot, or the snapshot is incomplete. No file is left then.
pub(crate) async fn save_from_member(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    path: &Path,
    wanted: Option<&MemberRef>,
) -> Result<SavedSnapshot> {
    let start = Instant::now();
    let chosen = choose_member(view, wanted, None)?;
    save_to_file(ctx, NewFile::create(path, false)?, path, chosen, ElapsedTime::from(DEFAULT_IDLE), start).await
}

/// The default time for which a member may send nothing.
const DEFAULT_IDLE: Duration = Duration::from_secs(30);

/// Saves a snapshot of a member to a new file. `idle` is the time for which the member may send nothing.
///
/// # Errors
/// The member cannot send a snapshot, or the snapshot is incomplete. No file is left then.
pub(crate) async fn save_to_file(
    ctx: &CallContext<'_>,
    file: NewFile,
    path: &Path,
    (source, revision): (&MemberView, Revision),
    idle: ElapsedTime,
    start: Instant,
) -> Result<SavedSnapshot> {
    let cluster = ctx.require_cluster()?;
    let endpoint =
        source.endpoint.as_ref().ok_or_else(|| MemberNotResponding { member: source.member.display_name() })?;
    let node = cluster.node(endpoint)?;
    let (finished, version) = copy_stream(ctx, &node, file, cluster.call_deadline(), idle.to_duration()).await?;
    let etcd = source.known_status().map(|status| crate::units::escape_word(&status.version)).unwrap_or_default();
    Ok(SavedSnapshot {
        path: path.to_string_lossy().into_owned(),
        size: ByteSize::new(finished.size),
        sha256: finished.sha256.clone(),
        file_sha256: finished.sha256,
        data_sha256: finished.data_sha256,
        revision,
        member_id: source.member.id,
        member: source.member.display_name(),
        version: if version.is_empty() { etcd } else { crate::units::escape_word(&version) },
        took: start.elapsed().into(),
    })
}

/// Chooses the member to read from: a healthy voter without a CORRUPT alarm, with the newest revision. The leader is the last choice,
/// because it has the most work.
///
/// # Errors
/// No member fits, or the wanted one does not respond.
pub(crate) fn choose_member<'v>(
    view: &'v ClusterView,
    wanted: Option<&MemberRef>,
    except: Option<MemberId>,
) -> Result<(&'v MemberView, Revision)> {
    let revision = |m: &MemberView| m.known_status().map(|status| status.revision);
    if let Some(wanted) = wanted {
        let member = view.select_member(wanted)?;
        let revision = revision(member).ok_or_else(|| MemberNotResponding { member: member.member.display_name() })?;
        return Ok((member, revision));
    }
    let leader = view.find_leader().map(|m| m.member.id);
    let fit = |m: &&MemberView| {
        m.is_serving() && Some(m.member.id) != except && !view.has_alarm(m.member.id, AlarmKind::Corrupt)
    };
    // Only a learner responded if there are no voters: it does not know them.
    let has_voters = view.voters().next().is_some();
    let best = view
        .members
        .iter()
        .filter(|m| !has_voters || !m.member.is_learner)
        .filter(fit)
        .filter_map(|m| revision(m).map(|revision| (m, revision)))
        .max_by_key(|(m, revision)| (Some(m.member.id) != leader, *revision));
    Ok(best.ok_or(NoSnapshotSource)?)
}

/// Copies the stream to the file. A separate thread hashes and writes while the next chunks arrive.
async fn copy_stream(
    ctx: &CallContext<'_>,
    node: &Arc<Node>,
    file: NewFile,
    deadline: Instant,
    idle: Duration,
) -> Result<(SavedFileInfo, String)> {
    let mut stream = node.request_snapshot(deadline, idle).await?;
    let _leftover = file.part_file_guard();
    let (sender, mut chunks) = tokio::sync::mpsc::channel::<Vec<u8>>(CHUNKS_AHEAD);
    let mut file = file;
    let mut next = stream.next().await?;
    // The announced size does not include the SHA-256 that follows the data.
    let data = next.as_ref().map_or(0, |first| first.remaining.saturating_add(first.blob.len() as u64));
    let total = data.saturating_add(SHA256_BYTES);
    file.check_free_space(total)?;
    let writer = tokio::task::spawn_blocking(move || {
        while let Some(chunk) = chunks.blocking_recv() {
            file.write(&chunk)?;
        }
        Ok::<_, crate::Error>(file)
    });
    let mut version = String::new();
    let (mut done, mut reported) = (0_u64, 0_u64);
    while let Some(chunk) = next {
        done = done.saturating_add(chunk.blob.len() as u64);
        version.clone_from(&chunk.version);
        if sender.send(chunk.blob).await.is_err() {
            break; // The writer failed. Its error is read below.
        }
        if done - reported >= PROGRESS_INTERVAL {
            reported = done;
            let what = "snapshot".to_owned();
            ctx.send_event(&OperationEvent::Progress {
                what,
                done: ByteSize::new(done),
                total: Some(ByteSize::new(total)),
            });
        }
        next = stream.next().await.map_err(|source| SnapshotInterrupted::add_progress(done, total, source))?;
    }
    drop(sender);
    let file = writer.await.map_err(crate::Error::internal)??;
    let finished = tokio::task::spawn_blocking(move || file.finish_snapshot(total)).await;
    Ok((finished.map_err(crate::Error::internal)??, version))
}

/// The length of the SHA-256 after the announced data.
const SHA256_BYTES: u64 = 32;
/// The maximum number of chunks of 32 kB between network and disk.
const CHUNKS_AHEAD: usize = 64;
/// The number of bytes between two progress reports.
const PROGRESS_INTERVAL: u64 = 8 << 20;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot ended after {done} of {total} bytes")]
#[info(
    code = if *stalled { "snapshot_stalled" } else { "snapshot_cut" }, endpoint = source.endpoint(),
    sent = source.send_state(), retryable
)]
#[help(if *stalled, "no file was saved. Use another member, or wait longer for a slow one with `snapshot save FILE --idle 5m`")]
#[help("no file was saved. Try again, with another member if it fails again")]
struct SnapshotInterrupted {
    done: u64,
    total: u64,
    stalled: bool,
    source: crate::Error,
}

impl SnapshotInterrupted {
    /// Adds the progress to connection errors. Errors of the server are not changed.
    fn add_progress(done: u64, total: u64, source: crate::Error) -> crate::Error {
        let stalled = source.code() == "timeout";
        if stalled || source.code() == "connection_lost" {
            SnapshotInterrupted { done, total, stalled, source }.into()
        } else {
            source
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot save a snapshot from {member}: it does not respond")]
#[info(code = "member_unfit", argument = "member")]
#[help("run the command without `--member` to use the best member, or check all members with `health`")]
struct MemberNotResponding {
    member: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no healthy voter can send a snapshot")]
#[info(code = "no_quorum")]
#[help("`snapshot save FILE --member MEMBER` reads from a member that still responds; it may lack the newest writes")]
struct NoSnapshotSource;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::{TestMemberState, build_member, build_view};
    use crate::tests::summarize_errors;

    #[test]
    fn silent_member_is_not_chosen() {
        let members = vec![
            build_member(1, TestMemberState::Down, false, None, 0),
            build_member(2, TestMemberState::Cut, false, None, 0),
        ];
        let view = ClusterView { confirmed: false, ..build_view(members) };
        let chosen = |wanted: Option<&str>| {
            let wanted = wanted.map(|name| MemberRef(name.to_owned()));
            choose_member(&view, wanted.as_ref(), None).map(|(member, _)| member.member.display_name())
        };
        assert_eq!(chosen(Some("infra2")).unwrap(), "infra2");
        let errors = [chosen(Some("infra1")), chosen(None)].map(Result::unwrap_err);
        insta::assert_snapshot!(summarize_errors(errors), @"
        member_unfit (member): infra1
          help: `--member` `health`
        no_quorum:
          help: `snapshot save FILE --member MEMBER`
        ");
    }
}
