//! Client for one endpoint, with its read-only calls.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use etcd_client::proto::{PbMember, PbMemberListResponse, PbResponseHeader, PbStatusResponse};
use etcd_client::{AlarmAction, AlarmType, DowngradeOptions, GetOptions};
use futures_util::FutureExt;
use tonic::body::Body;
use tower::{BoxError, Service};

use super::call::CallKind;
use super::cluster::ClusterContext;
use super::error::{RpcError, RpcFailure};
use super::identity::ClusterIdentity;
use super::lease_lock::LeaseLock;
use super::link::{ChannelService, EndpointChannel};
use super::raw::{self, MemberListRequest};
use super::rights::ignore_denial;
use super::sandbox_client::SandboxClient;
use super::token::EndpointToken;
use super::types::{NO_QUOTA, ReadConsistency, StatusResponse, StoreHash};
use super::writer::ClusterWriter;
use crate::endpoint::Endpoint;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::format::schema::{Alarm, AlarmKind};
use crate::id::{ClusterId, MemberId, Revision};
use crate::member::{ClusterMembership, Member};
use crate::version::Version;

/// Maximum number of members in a valid response.
const MAX_MEMBERS: usize = 1_000;
const MAX_ALARMS: usize = 10_000;
/// Quota that `--quota-backend-bytes=0` selects.
const DEFAULT_QUOTA: i64 = 2 << 30;

/// Client for one endpoint.
pub struct Node {
    pub(super) link: Arc<EndpointChannel>,
    pub(super) client: etcd_client::Client,
    pub(super) token: Arc<EndpointToken>,
    /// Weak, because the cluster owns its nodes.
    pub(super) cluster: Weak<ClusterContext>,
    identity: Arc<ClusterIdentity>,
    /// The server supports linearizable member lists; set with the first one.
    lists_linearizably: OnceLock<bool>,
    /// ID of the member that responded last; 0 before the first response.
    member: AtomicU64,
    /// Start times of the calls that wait for their first response.
    open_calls: Mutex<Vec<Weak<Instant>>>,
}

impl Node {
    pub(super) fn new(endpoint: Endpoint, cluster: &Arc<ClusterContext>) -> Result<Self> {
        let token = Arc::new(EndpointToken::new(&cluster.token));
        let link = Arc::new(EndpointChannel::new(endpoint, Arc::clone(&cluster.dialer), Arc::clone(&token))?);
        let client = create_client(ChannelService(Arc::clone(&link)), None)?;
        let (identity, cluster) = (Arc::clone(&cluster.identity), Arc::downgrade(cluster));
        Ok(Node {
            link,
            client,
            token,
            cluster,
            identity,
            lists_linearizably: OnceLock::new(),
            member: AtomicU64::new(0),
            open_calls: Mutex::default(),
        })
    }

    /// Returns the endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        self.link.endpoint()
    }

    /// Returns the name and ID of the member at this endpoint, if known.
    pub(super) fn member_label(&self) -> Option<String> {
        let answered = Some(MemberId(self.member.load(Ordering::Relaxed))).filter(|id| id.0 != 0);
        let listed = self.cluster.upgrade().and_then(|cluster| cluster.find_member_label(answered, self.endpoint()));
        listed.or_else(|| answered.map(|id| id.to_string()))
    }

    /// Counts a call as open until the result is dropped.
    pub(super) fn note_open_call(&self) -> Arc<Instant> {
        let (start, mut calls) =
            (Arc::new(Instant::now()), self.open_calls.lock().unwrap_or_else(PoisonError::into_inner));
        calls.retain(|call| call.strong_count() > 0);
        calls.push(Arc::downgrade(&start));
        start
    }

    /// Reports whether a call has waited for this long.
    pub(super) fn is_late(&self, span: Duration) -> bool {
        let calls = self.open_calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.iter().filter_map(Weak::upgrade).any(|start| start.elapsed() >= span)
    }

    /// Returns the member's status.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn member_status(&self, deadline: Instant) -> Result<StatusResponse> {
        let ask = || {
            let mut maintenance = self.client.maintenance_client();
            async move { maintenance.status().await }
        };
        let answer = self.call("Status", CallKind::Read, deadline, ask).await?.0;
        self.read_status(answer).map_err(Into::into)
    }

    fn read_status(&self, answer: PbStatusResponse) -> Result<StatusResponse, RpcError> {
        let header = self.check_header(answer.header)?;
        let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let db_quota = read_quota(&answer.version, answer.db_size_quota);
        Ok(StatusResponse {
            cluster_id: ClusterId(header.cluster_id),
            member_id: MemberId(header.member_id),
            version: answer.version,
            storage_version: non_empty(answer.storage_version),
            db_size: self.check_not_negative("db size", answer.db_size)?,
            db_in_use: self.check_not_negative("db size in use", answer.db_size_in_use)?,
            db_quota,
            // kine has a single member with the ID 0, which no etcd member has.
            leader: Some(MemberId(answer.leader)).filter(|leader| leader.0 != 0 || header.member_id == 0),
            raft_term: self.to_signed("raft term", answer.raft_term)?,
            raft_index: self.to_signed("raft index", answer.raft_index)?,
            raft_applied_index: self.to_signed("raft applied index", answer.raft_applied_index)?,
            is_learner: answer.is_learner,
            revision: Revision(self.check_not_negative("revision", header.revision)?),
            errors: answer.errors,
            downgrade_target: answer.downgrade_info.filter(|info| info.enabled).map(|info| info.target_version),
        })
    }

    /// Returns the member list.
    ///
    /// # Errors
    /// The call failed or timed out. A linearizable list requires a quorum.
    pub async fn list_members(&self, consistency: ReadConsistency, deadline: Instant) -> Result<ClusterMembership> {
        let linearizable = consistency == ReadConsistency::Linearizable;
        if linearizable && !self.supports_linearizable_list(deadline).await? {
            // The server would ignore `linearizable` and return its local list. After a linearizable read, that list is up to date.
            self.probe_read(consistency, deadline).await?;
        }
        let answer = self.request_members(linearizable, deadline).await?;
        self.read_membership(answer.header, answer.members, linearizable).map_err(Into::into)
    }

    /// Returns the local member list of a server of any cluster, without selecting that cluster.
    pub async fn list_unchecked_members(&self, deadline: Instant) -> Result<ClusterMembership> {
        let answer = self.request_members(false, deadline).await?;
        let Some(header) = answer.header.filter(|_| answer.members.len() <= MAX_MEMBERS) else {
            return Err(self.invalid_response("the member list is not that of a member").into());
        };
        let mut members: Vec<_> = answer.members.into_iter().map(read_member).collect();
        members.sort_by_key(|member| member.id);
        Ok(ClusterMembership { cluster_id: ClusterId(header.cluster_id), members, linearizable: false })
    }

    pub(super) async fn request_members(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<PbMemberListResponse, RpcError> {
        let ask = || {
            let request = MemberListRequest { linearizable };
            raw::call_unary(self.channel_service(), "/etcdserverpb.Cluster/MemberList", request)
        };
        self.call("MemberList", CallKind::Read, deadline, ask).await
    }

    /// Returns true from 3.5 on. The response itself does not show whether a list is linearizable.
    async fn supports_linearizable_list(&self, deadline: Instant) -> Result<bool> {
        match self.lists_linearizably.get() {
            Some(known) => Ok(*known),
            None => {
                let Some(StatusResponse { version, .. }) = ignore_denial(self.member_status(deadline).await)? else {
                    return Ok(false);
                };
                let old = ["3.0.", "3.1.", "3.2.", "3.3.", "3.4."].iter().any(|old| version.starts_with(old));
                Ok(*self.lists_linearizably.get_or_init(|| !old))
            }
        }
    }

    pub(super) fn read_membership(
        &self,
        header: Option<PbResponseHeader>,
        members: Vec<PbMember>,
        linearizable: bool,
    ) -> Result<ClusterMembership, RpcError> {
        // A gRPC proxy returns the proxies instead of the members, without a header and without IDs.
        if header.is_none() && !members.is_empty() && members.iter().all(|member| member.id == 0) {
            return Err(RpcError::new(self.endpoint(), SendState::Answered, RpcFailure::GrpcProxy));
        }
        let header = self.check_header(header)?;
        if members.is_empty() || members.len() > MAX_MEMBERS {
            return Err(self.invalid_response(format!("{} members", members.len())));
        }
        let mut members: Vec<Member> = members.into_iter().map(read_member).collect();
        members.sort_by_key(|member| member.id);
        if let Some(twice) = members.iter().zip(members.iter().skip(1)).find(|(a, b)| a.id == b.id) {
            return Err(self.invalid_response(format!("two members have the ID {}", twice.0.id)));
        }
        Ok(ClusterMembership { cluster_id: ClusterId(header.cluster_id), members, linearizable })
    }

    /// Returns the active alarms.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn list_alarms(&self, deadline: Instant) -> Result<Vec<Alarm>> {
        let ask = || {
            let mut maintenance = self.client.maintenance_client();
            async move { maintenance.alarm(AlarmAction::Get, AlarmType::None, None).await }
        };
        // `.alarms()` casts unchecked numbers into an enum, and an unknown one would be undefined behaviour.
        let answer = self.call("Alarm", CallKind::Read, deadline, ask).await?.0;
        // Servers of 3.4 send no header here.
        if answer.header.is_some() {
            self.check_header(answer.header)?;
        }
        if answer.alarms.len() > MAX_ALARMS {
            return Err(self.invalid_response(format!("{} alarms", answer.alarms.len())).into());
        }
        let read = |alarm: etcd_client::proto::PbAlarmMember| {
            let kind = match alarm.alarm {
                0 => return None,
                1 => AlarmKind::NoSpace,
                2 => AlarmKind::Corrupt,
                _ => AlarmKind::Unknown,
            };
            Some(Alarm { member_id: MemberId(alarm.member_id), kind })
        };
        Ok(answer.alarms.into_iter().filter_map(read).collect())
    }

    /// Checks that the member serves reads. `permission_denied` counts as success, because only a working member returns it.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn probe_read(&self, consistency: ReadConsistency, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut kv = self.client.kv_client();
            let options = GetOptions::new().with_keys_only();
            let options =
                if consistency == ReadConsistency::Serializable { options.with_serializable() } else { options };
            async move { kv.get("health", Some(options)).await }
        };
        match self.call("Range", CallKind::Read, deadline, ask).await {
            Ok(answer) => Ok(self.check_header(answer.0.header).map(|_| ())?),
            Err(error) if error.code() == "permission_denied" => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns true if authentication is enabled. It authenticates without a name and reads the error. `AuthStatus` must not be
    /// called: it is a raft proposal that members of 3.4 do not know, so they panic when they apply it, and do not start again.
    ///
    /// # Errors
    /// The call failed or timed out, as it does without a quorum.
    pub async fn is_auth_enabled(&self, deadline: Instant) -> Result<bool> {
        let ask = || {
            let mut auth = self.client.auth_client();
            async move { auth.authenticate(String::new(), String::new()).await }
        };
        match self.call("Authenticate", CallKind::Read, deadline, ask).await {
            Err(error) if error.code() == "auth_not_enabled" => Ok(false),
            Err(error) if error.code() == "unauthenticated" => Ok(true),
            answer => Ok(answer.map(|_| true)?),
        }
    }

    /// Returns the hash of the store at a revision.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn hash_store(&self, revision: Revision, deadline: Instant) -> Result<StoreHash> {
        let ask = || {
            let mut maintenance = self.client.maintenance_client();
            async move { maintenance.hash_kv(revision.0).await }
        };
        let answer = self.call("HashKV", CallKind::Read, deadline, ask).await?.0;
        let header = self.check_header(answer.header)?;
        let positive = |revision: i64| Some(Revision(revision)).filter(|revision| revision.0 > 0);
        Ok(StoreHash {
            member_id: MemberId(header.member_id),
            hash: answer.hash,
            hash_revision: positive(answer.hash_revision),
            compact_revision: positive(answer.compact_revision),
        })
    }

    /// Checks whether the cluster can be downgraded to a version, and returns the cluster version. It changes nothing.
    ///
    /// # Errors
    /// The server refuses the version, or the call failed or timed out; `unsupported` before 3.5.
    pub async fn validate_downgrade(&self, version: &str, deadline: Instant) -> Result<String> {
        let ask = || {
            let mut maintenance = self.client.maintenance_client();
            let what = DowngradeOptions::Validate(version.to_owned());
            async move { maintenance.downgrade(what).await }
        };
        let answer = self.call("Downgrade", CallKind::Read, deadline, ask).await?.0;
        self.check_header(answer.header)?;
        Ok(answer.version)
    }

    /// Returns the calls that change the cluster. Only `change/engine/step.rs` may use them.
    pub fn cluster_writer(&self) -> ClusterWriter<'_> {
        ClusterWriter { node: self }
    }

    /// Returns the calls for locks. Only `change/engine/lock.rs` may use them.
    pub fn lease_lock(&self) -> LeaseLock<'_> {
        LeaseLock { node: self }
    }

    /// Returns the calls for test clusters. Only `sandbox` may use them.
    pub fn sandbox_client(&self) -> SandboxClient<'_> {
        SandboxClient { node: self }
    }

    pub(super) fn channel_service(&self) -> ChannelService {
        ChannelService(Arc::clone(&self.link))
    }

    /// Checks that a response has a header, and that it comes from the cluster in use.
    pub(super) fn check_header(&self, header: Option<PbResponseHeader>) -> Result<PbResponseHeader, RpcError> {
        let header = header.ok_or_else(|| self.invalid_response("the header is missing"))?;
        self.identity.check_cluster_id(self.endpoint(), ClusterId(header.cluster_id))?;
        self.member.store(header.member_id, Ordering::Relaxed);
        Ok(header)
    }

    pub(super) fn to_signed(&self, what: &str, number: u64) -> Result<i64, RpcError> {
        i64::try_from(number).map_err(|_| self.invalid_response(format!("{what} is {number}")))
    }

    pub(super) fn check_not_negative(&self, what: &str, number: i64) -> Result<i64, RpcError> {
        if number >= 0 { Ok(number) } else { Err(self.invalid_response(format!("{what} is {number}"))) }
    }

    pub(super) fn invalid_response(&self, problem: impl Into<String>) -> RpcError {
        RpcError::invalid_response(self.endpoint(), problem)
    }
}

/// Creates a client of etcd-client that sends its requests through a service.
pub(super) fn create_client<S>(service: S, options: Option<etcd_client::ConnectOptions>) -> Result<etcd_client::Client>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = BoxError> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    let channel = etcd_client::Channel::Custom(tower::util::BoxCloneSyncService::new(service));
    // Without a user, creating a client does not wait.
    let client = etcd_client::Client::from_channel(channel, options).now_or_never();
    client.and_then(std::result::Result::ok).ok_or_else(|| Error::internal("etcd-client returned no client"))
}

/// Converts the quota that a server reports. Servers before 3.6 report none, a negative quota means unlimited, and 3.6.0 to 3.6.5
/// report 0 for the default.
fn read_quota(version: &str, reported: i64) -> Option<i64> {
    match reported {
        ..0 => Some(NO_QUOTA),
        0 => Version::parse(version).filter(|version| *version >= Version::new(3, 6, 0)).map(|_| DEFAULT_QUOTA),
        quota => Some(quota),
    }
}

pub(super) fn read_member(member: PbMember) -> Member {
    Member {
        id: MemberId(member.id),
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("3.5.35", 0, None)]
    #[case("3.6.0", 0, Some(DEFAULT_QUOTA))]
    #[case("3.6.5", 0, Some(DEFAULT_QUOTA))]
    #[case("3.6.6", DEFAULT_QUOTA, Some(DEFAULT_QUOTA))]
    #[case("3.6.16", 800_000_000, Some(800_000_000))]
    #[case("3.6.0", -1, Some(NO_QUOTA))]
    #[case("3.7.3", -1, Some(NO_QUOTA))]
    fn reported_quotas_are_converted(#[case] version: &str, #[case] reported: i64, #[case] quota: Option<i64>) {
        assert_eq!(read_quota(version, reported), quota);
    }
}
