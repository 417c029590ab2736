//! Saves a snapshot of a member to a file, and verifies its checksum.

pub mod form;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::{FileWriteError, NewFile, SavedFileInfo};
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::member::MemberRef;
use etcdsh_base::units::{ByteSize, ElapsedTime, escape_word};
use etcdsh_base::{codes, record};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{AlarmKind, Node};
use futures_util::future::LocalBoxFuture;

use self::form::{SnapshotForm, list_profile_keys};
use crate::call::context::CallContext;
use crate::deleted_database::{check_can_send, choose_sender};
use crate::members::{compare_statuses, find_lasting_difference};
use crate::view::{ClusterView, MemberView};

record! {
    /// A saved snapshot.
    pub struct SavedSnapshot {
        /// Path of the snapshot file.
        path: String,
        /// Size of the file.
        size: ByteSize,
        /// The SHA-256 of the whole file, in hex, as sha256sum prints it.
        file_sha256: String,
        /// The SHA-256 of the data, in hex, which is also stored at the end of the file.
        data_sha256: String,
        /// The member's revision when the snapshot was requested. The file has this revision or a newer one.
        revision: Revision,
        /// The ID of the member that sent the snapshot, in hex.
        member_id: MemberId,
        /// The name of the member that sent the snapshot.
        member: String,
        /// The storage version if the member reports it (3.6 and later), otherwise the member's etcd version.
        version: String,
        /// Time taken to save the snapshot.
        took: ElapsedTime,
    }
}

/// Saves a snapshot before a change, to a new file in the form of its name. The member `except` is not used.
///
/// # Errors
/// No member can send a snapshot, or the snapshot is incomplete. No file is left then.
pub async fn save_snapshot(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    path: &Path,
    except: Option<MemberId>,
) -> Result<SavedSnapshot> {
    let start = Instant::now();
    let chosen = choose_sender(ctx, view, None, except).await?;
    if let Some(directory) = path.parent().filter(|directory| directory.starts_with(&ctx.caller_dirs().state)) {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.map_err(|source| FileWriteError::from_io("create", directory, source))?;
    }

    let file = SnapshotForm::from_name(path).apply(ctx, NewFile::create(path, false)?, list_profile_keys(ctx))?;
    let idle = ctx.limits().at_least(DEFAULT_IDLE);
    let (saved, _) = save_to_file(ctx, file, path, chosen, idle.into(), start).await?;
    Ok(saved)
}

/// Saves a snapshot to a new file, from a specific member or the best one.
///
/// # Errors
/// No member can send a snapshot, or the snapshot is incomplete. No file is left then.
pub async fn save_from_member(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    file: NewFile,
    wanted: Option<&MemberRef>,
) -> Result<(SavedSnapshot, SavedFileInfo)> {
    let start = Instant::now();
    let path = file.path().to_owned();
    let chosen = choose_sender(ctx, view, wanted, None).await?;
    save_to_file(ctx, file, &path, chosen, ctx.limits().at_least(DEFAULT_IDLE).into(), start).await
}

/// The default time for which a member may send nothing.
pub(crate) const DEFAULT_IDLE: DefaultLimit = DefaultLimit::from_secs(30);

/// Saves a snapshot of a member to a new file. `idle` is the time for which the member may send nothing.
///
/// # Errors
/// The member cannot send a snapshot, or the snapshot is incomplete. No file is left then.
pub fn save_to_file<'a>(
    ctx: &'a CallContext<'_>,
    file: NewFile,
    path: &'a Path,
    source: &'a MemberView,
    idle: ElapsedTime,
    start: Instant,
) -> LocalBoxFuture<'a, Result<(SavedSnapshot, SavedFileInfo)>> {
    Box::pin(async move {
        let cluster = ctx.require_cluster()?;
        let endpoint =
            source.endpoint.as_ref().ok_or_else(|| MemberNotResponding { member: source.member.display_name() })?;
        let node = cluster.node(endpoint)?;
        check_can_send(ctx, source).await?;

        // The status in the view may be from before the member had applied the last acknowledged write.
        let status = cluster.ask_status(&node, cluster.call_deadline()).await?;
        let (finished, version) = copy_stream(ctx, &node, file, cluster.call_deadline(), idle.to_duration()).await?;

        let saved = SavedSnapshot {
            path: path.to_string_lossy().into_owned(),
            size: ByteSize::new(finished.size),
            file_sha256: finished.sha256.clone(),
            data_sha256: finished.data_sha256.clone(),
            revision: status.revision,
            member_id: source.member.id,
            member: source.member.display_name(),
            version: escape_word(if version.is_empty() { &status.version } else { &version }),
            took: start.elapsed().into(),
        };
        Ok((saved, finished))
    })
}

/// Returns the flag `--compress` if the caller has set it, to true or to false.
pub fn read_compress_flag(ctx: &CallContext<'_>, flag: bool) -> Option<bool> {
    (flag || ctx.was_given("compress")).then_some(flag)
}

/// Returns true if a call compresses its snapshots, by its flag or else by the setting.
pub fn choose_compression(ctx: &CallContext<'_>, flag: bool) -> bool {
    read_compress_flag(ctx, flag).unwrap_or_else(|| ctx.require_settings().is_ok_and(|profile| profile.compress))
}

/// Names the members that have another revision than the majority after the same entries.
pub async fn describe_differing(ctx: &CallContext<'_>, view: &ClusterView) -> Option<String> {
    let differing = compare_statuses(ctx, view).await?.differing;
    let names: Vec<_> =
        differing.iter().filter_map(|id| view.get(*id)).map(|member| member.member.display_name()).collect();
    Some(format!(
        "no majority has the same data as {}; `hash` compares the members, and `cluster recover` repairs them",
        names.join(" or ")
    ))
}

/// Lists the members that one sample shows to differ. That is no proof, but enough to prefer the others.
pub fn list_suspects(view: &ClusterView) -> Vec<MemberId> {
    find_lasting_difference(view, view)
}

/// Chooses the member to read from: a healthy voter without a CORRUPT alarm that agrees with the majority. The
/// leader is the last choice, because it has the most work. Among the others, the newest revision decides.
///
/// # Errors
/// No member fits, or the wanted one does not respond.
pub fn choose_member<'v>(
    view: &'v ClusterView,
    wanted: Option<&MemberRef>,
    except: Option<MemberId>,
) -> Result<&'v MemberView> {
    let find_revision = |member: &MemberView| member.known_status().map(|status| status.revision);
    if let Some(wanted) = wanted {
        let member = view.select_member(wanted)?;
        if member.known_status().is_none() {
            return Err(MemberNotResponding { member: member.member.display_name() }.into());
        }
        return Ok(member);
    }

    let leader = view.leader().map(|member| member.member.id);
    let is_fit = |member: &&MemberView| {
        member.is_serving() && Some(member.member.id) != except && !view.has_alarm(member.member.id, AlarmKind::Corrupt)
    };
    // Only a learner responded if there are no voters: it does not know them.
    let has_voters = view.voters().next().is_some();
    let fit = view.members.iter().filter(|member| !has_voters || !member.member.is_learner).filter(is_fit);
    let known = fit.filter_map(|member| Some((member, find_revision(member)?)));

    let suspects = list_suspects(view);
    let best = known.max_by_key(|(member, revision)| {
        let id = member.member.id;
        (!view.has_different_data(id), !suspects.contains(&id), Some(id) != leader, *revision)
    });
    Ok(best.ok_or(NoSnapshotSource)?.0)
}

/// Copies the stream to the file. A separate thread hashes and writes while the next chunks arrive.
async fn copy_stream(
    ctx: &CallContext<'_>,
    node: &Arc<Node>,
    mut file: NewFile,
    deadline: Instant,
    idle: Duration,
) -> Result<(SavedFileInfo, String)> {
    let mut stream = node.request_snapshot(deadline, idle).await?;
    let _leftover = file.part_file_guard();
    let (sender, mut chunks) = tokio::sync::mpsc::channel::<Vec<u8>>(CHUNKS_AHEAD);
    let mut next = stream.next().await?;

    // The announced size does not include the SHA-256 that follows the data.
    let data = next.as_ref().map_or(0, |first| first.remaining.saturating_add(first.blob.len() as u64));
    let total = data.saturating_add(SHA256_BYTES);
    file.check_free_space(total)?;

    let writer = spawn_blocking(move || {
        while let Some(chunk) = chunks.blocking_recv() {
            file.write(&chunk)?;
        }
        Ok::<_, Error>(file)
    });

    let mut version = String::new();
    let mut done = 0_u64;
    let mut reported = 0_u64;
    while let Some(chunk) = next {
        done = done.saturating_add(chunk.blob.len() as u64);
        version.clone_from(&chunk.version);
        if sender.send(chunk.blob).await.is_err() {
            break; // The writer failed. Its error is read below.
        }
        if done - reported >= PROGRESS_INTERVAL {
            reported = done;
            let done = ByteSize::new(done);
            let total = Some(ByteSize::new(total));
            ctx.send_event(&OperationEvent::Progress { what: "snapshot".to_owned(), done, total });
        }
        next = stream.next().await.map_err(|source| SnapshotInterrupted::add_progress(done, total, source))?;
    }

    drop(sender);
    let file = writer.await??;
    let finished = spawn_blocking(move || file.finish_snapshot(total)).await;
    Ok((finished??, version))
}

/// The length of the SHA-256 after the announced data.
const SHA256_BYTES: u64 = 32;
/// The maximum number of chunks of 32 kB between network and disk.
const CHUNKS_AHEAD: usize = 16;
/// The number of bytes between two progress reports.
const PROGRESS_INTERVAL: u64 = 8 << 20;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot transfer stopped after {done} of {total} bytes")]
#[info(
    code = if *stalled { "snapshot_stalled" } else { "snapshot_cut" }, endpoint = source.endpoint(),
    sent = source.send_state(), retryable
)]
#[help(if *stalled, "no file was saved. Use another member, or wait longer for a slow one with `snapshot save FILE --idle 5m`")]
#[help("no file was saved. Try again; if the transfer fails again, use another member")]
struct SnapshotInterrupted {
    done: u64,
    total: u64,
    stalled: bool,
    source: Error,
}

impl SnapshotInterrupted {
    /// Adds the progress to connection errors. Errors of the server are not changed.
    fn add_progress(done: u64, total: u64, source: Error) -> Error {
        let stalled = source.code() == codes::TIMEOUT;
        if stalled || source.code() == codes::CONNECTION_LOST {
            SnapshotInterrupted { done, total, stalled, source }.into()
        } else {
            source
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot save a snapshot from {member}: the member does not respond")]
#[info(code = "member_unfit", argument = "member")]
#[help("run the command without `--member` to have a member chosen automatically, or check all members with `health`")]
struct MemberNotResponding {
    member: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no healthy voter can send a snapshot")]
#[info(code = "no_quorum")]
#[help(
    "`snapshot save FILE --member MEMBER` reads from a member that still responds, but that snapshot may lack the \
     newest writes"
)]
struct NoSnapshotSource;

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;

    use super::*;
    use crate::fixtures::{TestMemberState, build_member, build_view};

    #[test]
    fn unresponsive_member_is_not_chosen() {
        let members = vec![
            build_member(1, TestMemberState::Down, false, None, 0),
            build_member(2, TestMemberState::Cut, false, None, 0),
        ];
        let view = ClusterView { confirmed: false, ..build_view(members) };
        let chosen = |wanted: Option<&str>| {
            let wanted = wanted.map(|name| MemberRef(name.to_owned()));
            choose_member(&view, wanted.as_ref(), None).map(|member| member.member.display_name())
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
