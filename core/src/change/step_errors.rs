//! Errors of steps.

use std::path::PathBuf;

use crate::change::guard::{PlanRefused, RefusalCode};
use crate::error::{Error, ErrorInfo, SendState};
use crate::id::ClusterId;
use crate::rpc::AlarmKind;

/// The response was lost, and reading the cluster did not show the outcome.
#[derive(Debug, thiserror::Error)]
#[error("the response to {step} was lost, and the cluster does not show its effect")]
pub(crate) struct OutcomeUnknown {
    pub(crate) step: &'static str,
    pub(crate) source: Error,
}

impl OutcomeUnknown {
    pub(crate) const CODE: &str = "outcome_unknown";
}

impl ErrorInfo for OutcomeUnknown {
    fn code(&self) -> &'static str {
        Self::CODE
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Maybe)
    }

    fn help(&self) -> Option<String> {
        let help = match self.step {
            "put_key" | "delete_keys" | "restore_keys" => {
                "it may still be applied; check the keys with `keys` before you run it again"
            }
            _ => "it may still be applied; check `status` and `member list` before you run it again",
        };
        Some(help.to_owned())
    }
}

/// The endpoints lead to another cluster than the one in the plan.
#[derive(Debug, thiserror::Error)]
#[error("the plan is for cluster {planned}, but the endpoints now lead to cluster {found}")]
pub(crate) struct ClusterChanged {
    pub(crate) planned: ClusterId,
    pub(crate) found: ClusterId,
}

impl ErrorInfo for ClusterChanged {
    fn code(&self) -> &'static str {
        "cluster_mismatch"
    }

    fn help(&self) -> Option<String> {
        Some("check the endpoints; the other cluster was not changed".to_owned())
    }
}

/// Another run resumed the change while this one waited for the lock.
#[derive(Debug, thiserror::Error)]
#[error("run {run} was already resumed by run {by}")]
pub(crate) struct AlreadyResumed {
    pub(crate) run: String,
    pub(crate) by: String,
}

impl ErrorInfo for AlreadyResumed {
    fn code(&self) -> &'static str {
        "already_resumed"
    }

    fn help(&self) -> Option<String> {
        Some(format!("`change show {0}` shows its steps; if it did not finish, run `change resume {0}`", self.by))
    }
}

/// The snapshot file already exists, and no earlier part of this run wrote it.
#[derive(Debug, thiserror::Error)]
#[error("{} already exists", path.display())]
pub(crate) struct SnapshotFileExists {
    pub(crate) path: PathBuf,
}

impl ErrorInfo for SnapshotFileExists {
    fn code(&self) -> &'static str {
        "file_exists"
    }

    fn argument_name(&self) -> Option<&str> {
        Some("snapshot")
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        Some("choose another file name; the change needs a new snapshot".to_owned())
    }
}

/// The condition for a step was not met in time.
#[derive(Debug, thiserror::Error)]
#[error("{waited}")]
pub(crate) struct StepNotReady {
    pub(crate) waited: Error,
    pub(crate) refused: PlanRefused,
}

impl ErrorInfo for StepNotReady {
    fn code(&self) -> &'static str {
        self.waited.code()
    }

    fn help(&self) -> Option<String> {
        self.refused.help()
    }

    fn is_retryable(&self) -> bool {
        self.waited.is_retryable()
    }
}

/// No healthy voter can handle the request.
#[derive(Debug, thiserror::Error)]
#[error("no healthy voter is available")]
pub(crate) struct NoHealthyVoter;

impl ErrorInfo for NoHealthyVoter {
    fn code(&self) -> &'static str {
        "no_quorum"
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        Some("restart voters first; `health` shows which are down".to_owned())
    }
}

/// No driver or closure can stop and start the member.
#[derive(Debug, thiserror::Error)]
#[error("no host driver is configured for {member}")]
pub(crate) struct NoHostDriver {
    pub(crate) member: String,
}

impl ErrorInfo for NoHostDriver {
    fn code(&self) -> &'static str {
        "no_host"
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        let help = "add it under `hosts` in the profile, or, for a rolling restart or a replacement, pass a closure that stops and \
                    starts it. The `hosts` of a default profile \
                    apply only to its own endpoints; for other endpoints, name the profile with `--profile`";
        Some(help.to_owned())
    }
}

/// A member was to be restarted, but did not go down.
#[derive(Debug, thiserror::Error)]
#[error("{} finished, but {member} was not seen going down", self.restarted_by())]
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

impl ErrorInfo for RestartNotSeen {
    fn code(&self) -> &'static str {
        RefusalCode::NotRestarted.word()
    }

    fn member(&self) -> Option<String> {
        Some(self.member.clone())
    }

    fn help(&self) -> Option<String> {
        let help = match self.host {
            Some(_) => {
                "it restarted another process; correct `hosts` in the profile. `health` shows the state of the members"
            }
            None => {
                "check that the closure restarts the member in its record. If the restart begins later, as with a reboot, pass a \
                 longer `--wait`. To continue although members were not restarted, pass `--allow not_restarted`"
            }
        };
        Some(help.to_owned())
    }
}

/// A restarted member runs another version than the user expects.
#[derive(Debug, thiserror::Error)]
#[error("{member} runs etcd {found} after its restart, not {expected}")]
pub(crate) struct VersionUnexpected {
    pub(crate) member: String,
    pub(crate) found: crate::version::Version,
    pub(crate) expected: crate::version::VersionSpec,
}

impl ErrorInfo for VersionUnexpected {
    fn code(&self) -> &'static str {
        "unexpected_version"
    }

    fn member(&self) -> Option<String> {
        Some(self.member.clone())
    }

    fn help(&self) -> Option<String> {
        Some(format!("make the unit, manifest or script of {} start etcd {}", self.member, self.expected))
    }
}

/// A closure was to start a member, which then did not serve.
#[derive(Debug, thiserror::Error)]
#[error("the closure finished, but {member} does not serve")]
pub(crate) struct StartNotSeen {
    pub(crate) member: String,
    pub(crate) source: Error,
}

impl ErrorInfo for StartNotSeen {
    fn code(&self) -> &'static str {
        "not_started"
    }

    fn member(&self) -> Option<String> {
        Some(self.member.clone())
    }

    fn help(&self) -> Option<String> {
        let help = "its log shows the cause. Old data or an old process on its host can prevent the start. The closure does not get \
                    these tasks again, so archive the data and stop the process yourself, then resume the run";
        Some(help.to_owned())
    }
}

/// The process of a member exited during its start.
#[derive(Debug, thiserror::Error)]
#[error("{member} exited instead of serving ({host}){}", self.last_log_line())]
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

impl ErrorInfo for MemberExited {
    fn code(&self) -> &'static str {
        "member_ended"
    }

    fn member(&self) -> Option<String> {
        Some(self.member.clone())
    }

    fn help(&self) -> Option<String> {
        Some("fix the cause shown in its log".to_owned())
    }
}

/// The members may have different data.
#[derive(Debug, thiserror::Error)]
#[error("members may have different data: {reason}")]
pub(crate) struct DataMayDiffer {
    pub(crate) reason: String,
}

impl ErrorInfo for DataMayDiffer {
    fn code(&self) -> &'static str {
        "data_differ"
    }

    fn help(&self) -> Option<String> {
        Some(
            "`hash` shows the result for each member; replace a member that differs, and restart one that does not respond".to_owned(),
        )
    }
}

/// The server accepts no more learners. Only the server knows its limit, so this error follows the request. It has the code of a refusal
/// before the request.
#[derive(Debug, thiserror::Error)]
#[error("the server accepts no more learners")]
pub(crate) struct TooManyLearners {
    pub(crate) remedy: String,
    pub(crate) source: Error,
}

impl ErrorInfo for TooManyLearners {
    fn code(&self) -> &'static str {
        RefusalCode::ServerWouldRefuse.word()
    }

    fn help(&self) -> Option<String> {
        Some(self.remedy.clone())
    }

    fn send_state(&self) -> Option<SendState> {
        self.source.send_state()
    }

    fn endpoint(&self) -> Option<String> {
        self.source.endpoint()
    }
}

/// Compaction and defragmentation did not free enough space.
#[derive(Debug, thiserror::Error)]
#[error("the database is still too full after compaction and defragmentation")]
pub(crate) struct SpaceNotFreed {
    /// The advice for freeing space.
    pub(crate) remedy: String,
    pub(crate) source: Error,
}

impl SpaceNotFreed {
    pub(crate) const CODE: &str = "space_not_free";
}

impl ErrorInfo for SpaceNotFreed {
    fn code(&self) -> &'static str {
        Self::CODE
    }

    fn help(&self) -> Option<String> {
        Some(format!("current keys fill it: {}", self.remedy))
    }
}

/// The snapshot before the change failed.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot could not be saved, so nothing was changed")]
pub(crate) struct SnapshotFailed {
    pub(crate) source: Error,
}

impl ErrorInfo for SnapshotFailed {
    fn code(&self) -> &'static str {
        "no_snapshot"
    }

    fn send_state(&self) -> Option<SendState> {
        Some(SendState::Never)
    }

    fn help(&self) -> Option<String> {
        let help = self.source.help().map(|help| format!("{help}; ")).unwrap_or_default();
        Some(format!("{help}to continue without a snapshot, pass `--allow no_snapshot`"))
    }
}

/// A member that should be healthy has an alarm.
#[derive(Debug, thiserror::Error)]
#[error("{member} has a {} alarm", alarm.word().to_uppercase())]
pub(crate) struct MemberHasAlarm {
    pub(crate) member: String,
    pub(crate) alarm: AlarmKind,
}

impl ErrorInfo for MemberHasAlarm {
    fn code(&self) -> &'static str {
        "member_alarmed"
    }

    fn help(&self) -> Option<String> {
        Some(match self.alarm {
            AlarmKind::NoSpace => "its database exceeds the quota; free space with `space recover`".to_owned(),
            _ => "`hash` shows which members differ; replace them with `member replace MEMBER`".to_owned(),
        })
    }
}
