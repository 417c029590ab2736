//! Saves a snapshot and verifies its checksum. Without a given file, it gets a unique name in the state directory,
//! where the newest ones of a cluster are kept.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use chrono::NaiveDateTime;
use serde::{Deserialize, Serialize};

use crate::caller_dirs::CallerDirs;
use crate::change::ChangePlan;
use crate::change::actions::{Action, ActionTraits, ChangeAction};
use crate::change::engine::journal::{FILE_TIME_FORMAT, RunState, format_file_time, list_runs};
use crate::change::engine::{Executor, RunningStep, StepEffect};
use crate::change::report::ChangeReport;
use crate::context::{CallContext, ResumeState};
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::event::OperationEvent;
use crate::file::{FileWriteError, NewFile, SavedFileInfo};
use crate::id::{ClusterId, MemberId, Revision};
use crate::member::MemberRef;
use crate::observe::refusal::RefusalCode;
use crate::observe::view::{ClusterView, MemberView};
use crate::random::random_number;
use crate::rpc::{AlarmKind, Node};
use crate::units::{ByteSize, ElapsedTime, escape_word};
use crate::value::to_value;
use crate::{codes, record};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveSnapshot {
    pub path: Option<PathBuf>,
    /// The member that is about to be replaced, which is not used as the source.
    pub except: Option<MemberId>,
}

#[async_trait(?Send)]
impl Action for SaveSnapshot {
    fn traits(&self) -> ActionTraits {
        ActionTraits { leaves_no_trace: true, ..ActionTraits::READ }
    }

    /// A file under the final name is always complete, even if the journal has no outcome for it. A file that no
    /// earlier run began was written by something else.
    fn was_done_by(&self, resumed: &ResumeState) -> Option<bool> {
        self.path.as_ref().map(|path| path.exists() && resumed.may_have_saved(path))
    }

    fn is_waived(&self, _view: &ClusterView, allow: &[RefusalCode]) -> bool {
        allow.contains(&RefusalCode::NoSnapshot)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let path = self.path.as_ref().ok_or_else(|| Error::internal("the snapshot has no path"))?;
        let saved = step.ctx.run_cancellable(save_snapshot(step.ctx, step.view, path, self.except)).await;
        let saved = saved.map_err(|source| SnapshotFailed { source })?;
        let detail = format!("{} from {}, revision {}: {}", saved.size, saved.member, saved.revision, saved.path);
        Ok(StepEffect { detail, result: to_value(&saved).ok(), already: false })
    }

    fn finish(&self, run: &Executor<'_>, _after: &ClusterView, report: &mut ChangeReport) {
        if report.ok {
            delete_old_snapshots(&run.ctx.caller_dirs().state, report.cluster_id);
        }
    }
}

impl ChangePlan {
    /// Gives each snapshot a new file, unless an interrupted run began it. An existing file may be unverified. A resumed run gets the file
    /// as an argument, or from the interrupted plan if the operation has no parameter for it.
    pub(crate) fn choose_snapshot_files(
        &mut self,
        has_parameter: bool,
        resumed: Option<&ResumeState>,
        dirs: &CallerDirs,
    ) -> Result<()> {
        for step in &mut self.steps {
            let ChangeAction::SaveSnapshot(SaveSnapshot { path, .. }) = &mut step.action else { continue };
            if has_parameter && path.is_none() {
                let file = path.insert(new_snapshot_path(&dirs.state, self.cluster_id));
                self.resume_args.insert("snapshot", file.to_string_lossy().into_owned());
            }
            let planned = || resumed.and_then(ResumeState::find_planned_snapshot);
            let path = path
                .get_or_insert_with(|| planned().unwrap_or_else(|| new_snapshot_path(&dirs.state, self.cluster_id)));
            if path.symlink_metadata().is_ok() && !resumed.is_some_and(|state| state.may_have_saved(path)) {
                return Err(SnapshotFileExists { path: path.clone() }.into());
            }
        }
        Ok(())
    }
}

impl ResumeState {
    fn find_planned_snapshot(&self) -> Option<PathBuf> {
        self.planned.iter().find_map(|step| find_snapshot_file(ChangeAction::deserialize(step).ok()?))
    }

    /// Returns whether a snapshot may have been saved to this file: the last attempt succeeded, or its outcome is unknown.
    pub(crate) fn may_have_saved(&self, file: &Path) -> bool {
        let last =
            self.list_begun().find_map(|(action, outcome)| (find_snapshot_file(action)? == file).then_some(outcome));
        matches!(last, Some(None | Some("done" | "already")))
    }
}

fn find_snapshot_file(action: ChangeAction) -> Option<PathBuf> {
    if let ChangeAction::SaveSnapshot(save) = action { save.path } else { None }
}

record! {
    /// A saved snapshot.
    pub struct SavedSnapshot {
        /// Path of the snapshot file.
        path: String,
        /// Size of the file.
        size: ByteSize,
        /// The same as file_sha256.
        sha256: String,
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
    if let Some(directory) = path.parent().filter(|directory| directory.starts_with(&ctx.caller_dirs().state)) {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.map_err(|source| FileWriteError::from_io("create", directory, source))?;
    }
    Ok(save_to_file(ctx, NewFile::create(path, false)?, path, chosen, ElapsedTime::from(DEFAULT_IDLE), start).await?.0)
}

/// Saves a snapshot to a new file, from a specific member or the best one.
///
/// # Errors
/// No member can send a snapshot, or the snapshot is incomplete. No file is left then.
pub(crate) async fn save_from_member(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    file: NewFile,
    wanted: Option<&MemberRef>,
) -> Result<(SavedSnapshot, SavedFileInfo)> {
    let (start, path) = (Instant::now(), file.path().to_owned());
    let chosen = choose_member(view, wanted, None)?;
    save_to_file(ctx, file, &path, chosen, ElapsedTime::from(DEFAULT_IDLE), start).await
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
    source: &MemberView,
    idle: ElapsedTime,
    start: Instant,
) -> Result<(SavedSnapshot, SavedFileInfo)> {
    let cluster = ctx.require_cluster()?;
    let endpoint =
        source.endpoint.as_ref().ok_or_else(|| MemberNotResponding { member: source.member.display_name() })?;
    let node = cluster.node(endpoint)?;
    // The status in the view may be from before the member had applied the last acknowledged write.
    let status = cluster.ask_status(&node, cluster.call_deadline()).await?;
    let (finished, version) = copy_stream(ctx, &node, file, cluster.call_deadline(), idle.to_duration()).await?;
    let saved = SavedSnapshot {
        path: path.to_string_lossy().into_owned(),
        size: ByteSize::new(finished.size),
        sha256: finished.sha256.clone(),
        file_sha256: finished.sha256.clone(),
        data_sha256: finished.data_sha256.clone(),
        revision: status.revision,
        member_id: source.member.id,
        member: source.member.display_name(),
        version: escape_word(if version.is_empty() { &status.version } else { &version }),
        took: start.elapsed().into(),
    };
    Ok((saved, finished))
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
) -> Result<&'v MemberView> {
    let find_revision = |m: &MemberView| m.known_status().map(|status| status.revision);
    if let Some(wanted) = wanted {
        let member = view.select_member(wanted)?;
        find_revision(member).ok_or_else(|| MemberNotResponding { member: member.member.display_name() })?;
        return Ok(member);
    }
    let leader = view.find_leader().map(|m| m.member.id);
    let is_fit = |m: &&MemberView| {
        m.is_serving() && Some(m.member.id) != except && !view.has_alarm(m.member.id, AlarmKind::Corrupt)
    };
    // Only a learner responded if there are no voters: it does not know them.
    let has_voters = view.voters().next().is_some();
    let fit = view.members.iter().filter(|m| !has_voters || !m.member.is_learner).filter(is_fit);
    let known = fit.filter_map(|m| Some((m, find_revision(m)?)));
    let best = known.max_by_key(|(m, revision)| (Some(m.member.id) != leader, *revision));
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
    let writer = tokio::task::spawn_blocking(move || {
        while let Some(chunk) = chunks.blocking_recv() {
            file.write(&chunk)?;
        }
        Ok::<_, Error>(file)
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
            let (done, total) = (ByteSize::new(done), Some(ByteSize::new(total)));
            ctx.send_event(&OperationEvent::Progress { what: "snapshot".to_owned(), done, total });
        }
        next = stream.next().await.map_err(|source| SnapshotInterrupted::add_progress(done, total, source))?;
    }
    drop(sender);
    let file = writer.await.map_err(Error::internal)??;
    let finished = tokio::task::spawn_blocking(move || file.finish_snapshot(total)).await;
    Ok((finished.map_err(Error::internal)??, version))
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

/// The number of snapshots that are kept for each cluster.
const KEPT_SNAPSHOTS: usize = 5;

fn snapshot_dir(state: &Path) -> PathBuf {
    state.join("snapshots")
}

/// Returns the path of a new snapshot. The random part separates runs that start within the same second.
pub(crate) fn new_snapshot_path(state: &Path, cluster: ClusterId) -> PathBuf {
    snapshot_dir(state).join(format!("{cluster}-{}-{:04x}.db", format_file_time(), random_number() & 0xffff))
}

/// Lists the saved snapshots of a cluster, each with its time in nanoseconds.
pub(crate) fn list_saved_snapshots(state: &Path, cluster: ClusterId) -> Vec<(i64, PathBuf)> {
    let files = std::fs::read_dir(snapshot_dir(state)).into_iter().flatten().flatten().map(|file| file.path());
    let parse_time = |path: &Path| {
        let name = path.file_name()?.to_str().filter(|name| has_generated_name(name, cluster))?;
        let time = name.strip_prefix(&format!("{cluster}-"))?.split('-').next()?;
        NaiveDateTime::parse_from_str(time, FILE_TIME_FORMAT).ok()?.and_utc().timestamp_nanos_opt()
    };
    files.filter_map(|path| Some((parse_time(&path)?, path))).collect()
}

/// Deletes old snapshots of a cluster. Those of unfinished runs are kept, but only the newest of them: a user who repeats a change instead
/// of resuming it leaves one for each attempt.
fn delete_old_snapshots(state: &Path, cluster: ClusterId) {
    let files = std::fs::read_dir(snapshot_dir(state)).into_iter().flatten().flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    // The names contain the time after the cluster ID, so they sort by age.
    let mut ours: Vec<String> = names.filter(|name| has_generated_name(name, cluster)).collect();
    ours.sort();
    ours.truncate(ours.len().saturating_sub(KEPT_SNAPSHOTS));
    if ours.is_empty() {
        return;
    }
    let runs = list_runs(state).into_iter().filter(|run| run.cluster_id == cluster);
    let unfinished = runs.filter(|run| run.state.is_resumable() || run.state == RunState::Running);
    let needed: Vec<String> = unfinished
        .filter_map(|run| {
            let planned = run.planned.iter().find_map(|step| step.get("path"));
            run.resume_args.get("snapshot").or(planned)?.as_str().map(str::to_owned)
        })
        .take(KEPT_SNAPSHOTS)
        .collect();
    for name in ours.into_iter().filter(|name| !needed.iter().any(|path| Path::new(path).ends_with(name))) {
        // The next change tries again to delete it.
        let _ = std::fs::remove_file(snapshot_dir(state).join(name));
    }
}

/// Returns whether a file has a generated name. Files of the user do not.
fn has_generated_name(name: &str, cluster: ClusterId) -> bool {
    let rest = name.strip_prefix(&format!("{cluster}-")).and_then(|rest| rest.strip_suffix(".db"));
    rest.and_then(|rest| rest.split_once('-')).is_some_and(|(time, number)| {
        let hex = number.len() == 4 && number.chars().all(|digit| digit.is_ascii_hexdigit());
        hex && NaiveDateTime::parse_from_str(time, FILE_TIME_FORMAT).is_ok()
    })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} already exists", path.display())]
#[info(code = "file_exists", argument = "snapshot", sent = SendState::Never)]
#[help("choose another file name; the change needs a new snapshot")]
pub(crate) struct SnapshotFileExists {
    pub(crate) path: PathBuf,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot could not be saved, so nothing was changed")]
#[info(code = "no_snapshot", sent = SendState::Never)]
#[help("{help}to continue without a snapshot, pass `--allow no_snapshot`", help = source.help_before("; "))]
pub(crate) struct SnapshotFailed {
    pub(crate) source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::engine::journal::journal_dir;
    use crate::change::exhaustive::ActionSamples;
    use crate::change::exhaustive::{TestMemberState, build_member, build_view};
    use crate::tests::summarize_errors;

    impl ActionSamples for SaveSnapshot {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![SaveSnapshot { path: Some("/backup.db".into()), except: Some(MemberId(2)) }]
        }
    }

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

    #[test]
    fn newest_and_needed_snapshots_are_kept() {
        let home = tempfile::tempdir().unwrap();
        let (state, cluster) = (home.path(), ClusterId(0xa));
        std::fs::create_dir_all(snapshot_dir(state)).unwrap();
        let name = |day: u32| format!("a-202611{day:02}T031500Z-00ff.db");
        let others = ["a.db", "a-20261101T031500Z-00ff.db.mine", "a-before-0001.db", "ab-20261101T031500Z-00ff.db"];
        let put = |name: &str| std::fs::write(snapshot_dir(state).join(name), "").unwrap();
        (1..=9).map(name).for_each(|name| put(&name));
        others.iter().for_each(|name| put(name));
        // The first run stopped, and the second one finished.
        std::fs::create_dir_all(journal_dir(state)).unwrap();
        for (day, end) in [(1, r#"{"entry":"end","ok":false,"code":"x"}"#), (2, r#"{"entry":"end","ok":true}"#)] {
            let path = snapshot_dir(state).join(name(day));
            let again = format!(r#""again":{{"snapshot":{path:?}}}"#);
            let plan = format!(r#"{{"operation":"member replace","cluster_id":"a","steps":[],{again}}}"#);
            let text = format!("{{\"time\":\"t\",\"entry\":\"plan\",\"plan\":{plan}}}\n{end}\n");
            std::fs::write(journal_dir(state).join(format!("{day}.jsonl")), text).unwrap();
        }
        delete_old_snapshots(state, cluster);
        let left = std::fs::read_dir(snapshot_dir(state)).unwrap().map(|file| file.unwrap().file_name());
        let mut left: Vec<_> = left.map(|name| name.into_string().unwrap()).collect();
        let mut expected: Vec<_> = [1, 5, 6, 7, 8, 9].map(name).into_iter().chain(others.map(str::to_owned)).collect();
        left.sort();
        expected.sort();
        assert_eq!(left, expected);
        let new = new_snapshot_path(state, cluster);
        assert!(has_generated_name(&new.file_name().unwrap().to_string_lossy(), cluster), "{new:?}");
    }
}
