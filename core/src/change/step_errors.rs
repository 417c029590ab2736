//! Errors of steps.

use std::path::PathBuf;

use crate::change::guard::{PlanRefused, RefusalCode};
use crate::error::{Error, ErrorInfo, SendState};
use crate::id::ClusterId;
use crate::rpc::AlarmKind;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the response to {step} was lost, and the cluster does not show its effect")]
#[info(code = "outcome_unknown", sent = SendState::Maybe)]
#[help(
    if ["put_key", "delete_keys", "restore_keys"].contains(step),
    "it may still be applied; check the keys with `keys` before you run it again"
)]
#[help("it may still be applied; check `status` and `member list` before you run it again")]
pub(crate) struct OutcomeUnknown {
    pub(crate) step: &'static str,
    pub(crate) source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the plan is for cluster {planned}, but the endpoints now lead to cluster {found}")]
#[info(code = "cluster_mismatch")]
#[help("check the endpoints; the other cluster was not changed")]
pub(crate) struct ClusterChanged {
    pub(crate) planned: ClusterId,
    pub(crate) found: ClusterId,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {run} was already resumed by run {by}")]
#[info(code = "already_resumed")]
#[help("`change show {by}` shows its steps; if it did not finish, run `change resume {by}`")]
pub(crate) struct AlreadyResumed {
    pub(crate) run: String,
    pub(crate) by: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} already exists", path.display())]
#[info(code = "file_exists", argument = "snapshot", sent = SendState::Never)]
#[help("choose another file name; the change needs a new snapshot")]
pub(crate) struct SnapshotFileExists {
    pub(crate) path: PathBuf,
}

/// The condition for a step was not met in time.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{waited}")]
#[info(code = waited.code(), retryable = waited.is_retryable())]
#[help(refused.help())]
pub(crate) struct StepNotReady {
    pub(crate) waited: Error,
    pub(crate) refused: PlanRefused,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no healthy voter is available")]
#[info(code = "no_quorum", sent = SendState::Never)]
#[help("restart voters first; `health` shows which are down")]
pub(crate) struct NoHealthyVoter;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no host driver is configured for {member}")]
#[info(code = "no_host", sent = SendState::Never)]
#[help(
    "add it under `hosts` in the profile, or, for a rolling restart or a replacement, pass a closure that stops and starts it. \
     The `hosts` of a default profile apply only to its own endpoints; for other endpoints, name the profile with `--profile`"
)]
pub(crate) struct NoHostDriver {
    pub(crate) member: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} finished, but {member} was not seen going down", self.restarted_by())]
#[info(code = RefusalCode::NotRestarted.word(), member)]
#[help(if host.is_some(), "it restarted another process; correct `hosts` in the profile. `health` shows the state of the members")]
#[help(
    "check that the closure restarts the member in its record. If the restart begins later, as with a reboot, pass a longer \
     `--wait`. To continue although members were not restarted, pass `--allow not_restarted`"
)]
pub(crate) struct RestartNotSeen {
    pub(crate) member: String,
    /// The driver of its host; none if a closure restarted it.
    pub(crate) host: Option<String>,
    pub(crate) source: Error,
}

impl RestartNotSeen {
    fn restarted_by(&self) -> String {
        self.host.as_ref().map_or_else(|| "the closure".to_owned(), |host| format!("the restart by {host}"))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} runs etcd {found} after its restart, not {expected}")]
#[info(code = "unexpected_version", member)]
#[help("make the unit, manifest or script of {member} start etcd {expected}")]
pub(crate) struct VersionUnexpected {
    pub(crate) member: String,
    pub(crate) found: crate::version::Version,
    pub(crate) expected: crate::version::VersionSpec,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the closure finished, but {member} does not serve")]
#[info(code = "not_started", member)]
#[help(
    "its log shows the cause. Old data or an old process on its host can prevent the start. The closure does not get these \
     tasks again, so archive the data and stop the process yourself, then resume the run"
)]
pub(crate) struct StartNotSeen {
    pub(crate) member: String,
    pub(crate) source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} exited instead of serving ({host}){}", self.last_log_line())]
#[info(code = "member_ended", member)]
#[help("fix the cause shown in its log")]
pub(crate) struct MemberExited {
    pub(crate) member: String,
    pub(crate) host: String,
    pub(crate) log: Vec<String>,
}

impl MemberExited {
    fn last_log_line(&self) -> String {
        self.log.last().map_or_else(String::new, |line| format!(": {line}"))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("members may have different data: {reason}")]
#[info(code = "data_differ")]
#[help("`hash` shows the result for each member; replace a member that differs, and restart one that does not respond")]
pub(crate) struct DataMayDiffer {
    pub(crate) reason: String,
}

/// The server accepts no more learners. Only the server knows its limit, so this error follows the request. It has the code of a refusal
/// before the request.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the server accepts no more learners")]
#[info(code = RefusalCode::ServerWouldRefuse.word(), endpoint = source.endpoint(), sent = source.send_state())]
#[help("{remedy}")]
pub(crate) struct TooManyLearners {
    pub(crate) remedy: String,
    pub(crate) source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the database is still too full after compaction and defragmentation")]
#[info(code = "space_not_free")]
#[help("current keys fill it: {remedy}")]
pub(crate) struct SpaceNotFreed {
    /// The advice for freeing space.
    pub(crate) remedy: String,
    pub(crate) source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot could not be saved, so nothing was changed")]
#[info(code = "no_snapshot", sent = SendState::Never)]
#[help("{help}to continue without a snapshot, pass `--allow no_snapshot`", help = source.help_before("; "))]
pub(crate) struct SnapshotFailed {
    pub(crate) source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} has a {} alarm", alarm.word().to_uppercase())]
#[info(code = "member_alarmed")]
#[help(if let AlarmKind::NoSpace = alarm, "its database exceeds the quota; free space with `space recover`")]
#[help("`hash` shows which members differ; replace them with `member replace MEMBER`")]
pub(crate) struct MemberHasAlarm {
    pub(crate) member: String,
    pub(crate) alarm: AlarmKind,
}
