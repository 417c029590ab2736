//! One member in a view: its responses, its role and its health.

use std::time::Duration;

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::member::Member;
use etcdsh_base::version::Version;
use etcdsh_client::rpc::{Alarm, StatusResponse};

/// A member and its responses.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct MemberView {
    /// The member, as in the member list.
    pub member: Member,
    /// The endpoint that was asked; none if the member has never started.
    pub endpoint: Option<Endpoint>,
    /// Its status; `None` if it could not be asked.
    pub status: Option<MemberResponse<StatusResponse>>,
    /// The result of a serializable read; `None` if it was not tried.
    pub serializable: Option<MemberResponse<()>>,
    /// The result of a linearizable read; `None` if it was not tried. Learners serve none.
    pub linearizable: Option<MemberResponse<()>>,
    /// The duration of the slowest response.
    pub latency: Option<Duration>,
    /// The evidence of the other members, if it does not respond.
    pub evidence: PeerEvidence,
}

impl MemberView {
    /// Returns a member that was not asked.
    pub fn unasked(member: Member) -> Self {
        MemberView {
            member,
            endpoint: None,
            status: None,
            serializable: None,
            linearizable: None,
            latency: None,
            evidence: PeerEvidence::None,
        }
    }

    /// Returns the status, if it is known.
    pub fn known_status(&self) -> Option<&StatusResponse> {
        self.status.as_ref().and_then(|status| status.as_ref().ok())
    }

    /// Returns its first failed response.
    pub fn first_failure(&self) -> Option<&MemberFailure> {
        let status = self.status.as_ref().and_then(|answer| answer.as_ref().err());
        let reads = [&self.serializable, &self.linearizable];
        status.or_else(|| reads.into_iter().find_map(|answer| answer.as_ref().and_then(|result| result.as_ref().err())))
    }

    /// Returns the size of its database and its quota. The given quota is used if the server does not report one, as
    /// before 3.6.
    pub fn size_and_quota(&self, quota: Option<i64>) -> Option<(i64, i64)> {
        let status = self.known_status()?;
        let quota = status.db_quota.or(quota)?;
        Some((status.db_size, quota))
    }

    pub fn etcd_version(&self) -> Option<Version> {
        self.known_status().and_then(|status| Version::parse(&status.version))
    }

    /// Returns whether it serves all requests of its role: linearizable reads for a voter, serializable reads for a
    /// learner.
    pub fn is_serving(&self) -> bool {
        let is_ok = |answer: &Option<MemberResponse<()>>| matches!(answer, Some(Ok(())));
        let reads = if self.member.is_learner { is_ok(&self.serializable) } else { is_ok(&self.linearizable) };
        self.known_status().is_some_and(|status| status.leader.is_some()) && reads
    }

    pub(super) fn assess_with_alarms(&self, alarms: &[Alarm]) -> MemberVerdict {
        match self.status.as_ref() {
            None => MemberVerdict::Unstarted,
            Some(Err(failure)) => match failure.code {
                codes::UNREACHABLE | codes::DNS => MemberVerdict::Down,
                codes::FORWARD_FAILED => MemberVerdict::NotReached,
                codes::TIMEOUT | codes::HANDSHAKE_TIMEOUT | codes::CONNECT_TIMEOUT => MemberVerdict::Unresponsive,
                _ => MemberVerdict::Degraded,
            },
            Some(Ok(_)) if self.is_serving() && alarms.iter().all(|alarm| alarm.member_id != self.member.id) => {
                MemberVerdict::Healthy
            }
            Some(Ok(_)) => MemberVerdict::Degraded,
        }
    }
}

/// The evidence that an unreachable member is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerEvidence {
    /// Nothing shows that it runs.
    None,
    /// It may run: the cluster has a quorum, and its links cannot be read.
    Possible,
    /// A member of the quorum has a link to it.
    Linked,
}

/// The failure of a request to a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo, serde::Serialize, serde::Deserialize)]
#[error("{message}")]
#[info(code = *code, sent = *sent)]
#[help(help.clone())]
pub struct MemberFailure {
    #[serde(deserialize_with = "read_code")]
    pub code: CodeWord,
    /// The error with its causes, in one line.
    pub message: String,
    /// The advice for the user.
    pub help: Option<String>,
    /// The stage that the request reached: not sent, sent without a response, or answered.
    pub sent: SendState,
}

/// With a plain reference, serde would borrow from the file.
type CodeWord = &'static str;

/// Codes are static. A recording has a few, which stay in memory.
fn read_code<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<CodeWord, D::Error> {
    <String as serde::Deserialize>::deserialize(deserializer).map(|code| &*code.leak())
}

/// The response of a member to one request.
pub type MemberResponse<T> = Result<T, MemberFailure>;

impl MemberFailure {
    /// Builds a failure that is known without a request.
    pub fn without_request(code: &'static str, message: &str) -> Self {
        MemberFailure { code, message: message.to_owned(), help: None, sent: SendState::Never }
    }

    pub(crate) fn rejects_user(&self) -> bool {
        matches!(self.code, codes::UNAUTHENTICATED | codes::PERMISSION_DENIED)
    }
}

/// Shortens the message of a failure for the row of its member: without the member's endpoint, and the number of a
/// system error.
pub fn shorten_failure(member: &MemberView, message: &str) -> String {
    let own = member.endpoint.as_ref().and_then(|endpoint| message.strip_prefix(&format!("{endpoint}: ")));
    let cause = own.unwrap_or(message);

    if let Some((before, rest)) = cause.split_once(" (os error ")
        && let Some((_, after)) = rest.split_once(')')
    {
        return format!("{before}{after}");
    }
    cause.to_owned()
}

impl From<Error> for MemberFailure {
    fn from(error: Error) -> Self {
        let sent = error.send_state().unwrap_or(SendState::Answered);
        MemberFailure { code: error.code(), message: error.to_single_line(), help: error.help(), sent }
    }
}

etcdsh_base::choice! {
    /// The role of a member.
    pub enum MemberRole {
        /// The member is the leader.
        Leader = "leader",
        /// The member is a voter other than the leader.
        Follower = "follower",
        /// The member is a learner.
        Learner = "learner",
        /// The member has never started.
        Unstarted = "unstarted",
        /// The member's role is unknown.
        Unknown = "unknown",
    }
}

etcdsh_base::choice! {
    /// The health of a member.
    pub enum MemberVerdict {
        /// The member serves all requests of its role, knows its leader, and has no alarm.
        Healthy = "healthy",
        /// The member responds, but fails requests, has no leader, or has an alarm.
        Degraded = "degraded",
        /// The member is running, but does not respond in time.
        Unresponsive = "unresponsive",
        /// Nothing is listening at the member's endpoint.
        Down = "down",
        /// The member is in the member list, but has never started.
        Unstarted = "unstarted",
        /// The member is not reachable from this host, but nothing shows that it has failed.
        NotReached = "not_reached",
    }
}
