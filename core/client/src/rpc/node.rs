//! Client for one endpoint, with its read-only calls.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use etcd_client::proto::{
    PbAuthRoleGetResponse, PbLeaseLeasesResponse, PbLeaseTimeToLiveResponse, PbMember, PbMemberListResponse,
    PbResponseHeader, PbStatusResponse,
};
use etcd_client::{AlarmAction, AlarmType, DowngradeOptions, GetOptions};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use itertools::Itertools;
use parking_lot::Mutex;
use tonic::body::Body;
use tower::{BoxError, Service};

use super::ClusterContext;
use super::auth::EndpointToken;
use super::call::{
    AuthStatusResponse, LeaseTimeToLiveRequest, MAX_RESPONSE, MAX_SMALL_RESPONSE, MemberListRequest, RoleGetRequest,
};
use super::cluster_choice::ClusterIdentity;
use super::connection::{ChannelService, EndpointChannel};
use super::error::{RpcError, RpcFailure};
use super::rights::ignore_denial;
use super::writer::ClusterWriter;
use super::writer::LeaseLock;
use super::writer::SandboxClient;
use crate::codes;
use crate::endpoint::Endpoint;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::format::schema::{Alarm, AlarmKind, KeyAccess, PermissionRecord, RoleRecord};
use crate::id::{ClusterId, LeaseId, MemberId, Revision};
use crate::member::{ClusterMembership, Member};
use crate::version::Version;

/// Maximum number of members in a valid response.
const MAX_MEMBERS: usize = 1_000;
const MAX_ALARMS: usize = 10_000;
/// Quota that `--quota-backend-bytes=0` selects.
const DEFAULT_QUOTA: i64 = 2 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Confirmed by a quorum; it includes every write acknowledged before.
    Linearizable,
    /// Local data of one member, possibly stale.
    Serializable,
}

/// Quota of a member without a limit.
pub const NO_QUOTA: i64 = i64::MAX;

/// Status of a member.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StatusResponse {
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    /// Server version, for example 3.6.16.
    pub version: String,
    /// Storage version; from 3.6 on.
    pub storage_version: Option<String>,
    /// Size of the database file in bytes.
    pub db_size: i64,
    /// Bytes of the database file in use.
    pub db_in_use: i64,
    /// Space quota in bytes, or [`NO_QUOTA`]; `None` before 3.6, which does not report it.
    pub db_quota: Option<i64>,
    /// Leader known to the member.
    pub leader: Option<MemberId>,
    pub raft_term: i64,
    /// Committed raft index.
    pub raft_index: i64,
    pub raft_applied_index: i64,
    /// The member is a learner.
    pub is_learner: bool,
    pub revision: Revision,
    /// Errors that the member reports.
    pub errors: Vec<String>,
    /// Target version of a downgrade in progress.
    pub downgrade_target: Option<String>,
}

impl StatusResponse {
    /// Returns a status of which only the cluster is known.
    pub fn bare(cluster_id: ClusterId) -> Self {
        StatusResponse {
            cluster_id,
            member_id: MemberId(0),
            leader: None,
            raft_term: 0,
            revision: Revision(0),
            version: String::new(),
            storage_version: None,
            db_size: 0,
            db_in_use: 0,
            db_quota: None,
            raft_index: 0,
            raft_applied_index: 0,
            is_learner: false,
            errors: Vec::new(),
            downgrade_target: None,
        }
    }

    /// Returns whether only the IDs, the term and the revision are known, because the user may not see the status.
    pub fn is_bare(&self) -> bool {
        self.version.is_empty()
    }
}

/// Hash of a member's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreHash {
    pub member_id: MemberId,
    /// Hash of all changes from the compacted revision to the requested one.
    pub hash: u32,
    /// Revision of the hash; from 3.6 on.
    pub hash_revision: Option<Revision>,
    /// Compacted revision. Hashes are comparable only between stores with the same one.
    pub compact_revision: Option<Revision>,
}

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

        Ok(Node {
            link,
            client,
            token,
            cluster: Arc::downgrade(cluster),
            identity: Arc::clone(&cluster.identity),
            lists_linearizably: OnceLock::new(),
            member: AtomicU64::new(0),
            open_calls: Mutex::default(),
        })
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.link.endpoint
    }

    /// Returns the name and ID of the member at this endpoint, if known.
    pub(super) fn member_label(&self) -> Option<String> {
        let answered = Some(MemberId(self.member.load(Ordering::Relaxed))).filter(|id| id.0 != 0);
        if let Some(cluster) = self.cluster.upgrade()
            && let Some(label) = cluster.find_member_label(answered, self.endpoint())
        {
            return Some(label);
        }
        answered.map(|id| id.to_string())
    }

    /// Counts a call as open until the result is dropped.
    pub(super) fn track_open_call(&self) -> Arc<Instant> {
        let start = Arc::new(Instant::now());
        let mut calls = self.open_calls.lock();
        calls.retain(|call| call.strong_count() > 0);
        calls.push(Arc::downgrade(&start));
        start
    }

    /// Reports whether a call has waited for this long.
    pub(super) fn is_late(&self, span: Duration) -> bool {
        let calls = self.open_calls.lock();
        calls.iter().filter_map(Weak::upgrade).any(|start| start.elapsed() >= span)
    }

    pub fn member_status(&self, deadline: Instant) -> BoxFuture<'_, Result<StatusResponse>> {
        Box::pin(async move { Ok(self.read_status(self.request_status(deadline).await?)?) })
    }

    /// Keeps the present connection open, and returns a function that tells whether it has ended since. Calls hide that
    /// by reconnecting.
    pub fn watch_connection(&self) -> impl Fn() -> bool + use<> {
        let connection = self.link.reusable_connection(Instant::now());
        move || connection.as_ref().is_some_and(|connection| connection.requests.is_closed())
    }

    pub(super) async fn request_status(&self, deadline: Instant) -> Result<PbStatusResponse, RpcError> {
        let ask = || async { self.client.maintenance_client().status().await };
        Ok(self.send_read("Status", deadline, ask).await?.0)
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
            // The server would ignore `linearizable` and return its local list. After a linearizable read, that list is
            // up to date.
            self.probe_read(consistency, deadline).await?;
        }

        let answer = self.request_members(linearizable, deadline).await?;
        self.read_membership(answer.header, answer.members, linearizable).map_err(Into::into)
    }

    /// Returns the local member list of a server of any cluster, without selecting that cluster.
    pub async fn list_unchecked_members(&self, deadline: Instant) -> Result<ClusterMembership> {
        let answer = self.request_members(false, deadline).await?;
        self.check_not_proxy(answer.header.as_ref(), &answer.members)?;
        let header = match answer.header {
            Some(header) if answer.members.len() <= MAX_MEMBERS => header,
            _ => return Err(self.invalid_response("the member list did not come from an etcd member").into()),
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
        self.send_raw_read(
            "/etcdserverpb.Cluster/MemberList",
            MemberListRequest { linearizable },
            MAX_SMALL_RESPONSE,
            deadline,
        )
        .await
    }

    /// Returns true from 3.5 on. The response itself does not show whether a list is linearizable.
    async fn supports_linearizable_list(&self, deadline: Instant) -> Result<bool> {
        if let Some(known) = self.lists_linearizably.get() {
            return Ok(*known);
        }

        let Some(status) = ignore_denial(self.member_status(deadline).await)? else { return Ok(false) };
        let is_old = ["3.0.", "3.1.", "3.2.", "3.3.", "3.4."].iter().any(|old| status.version.starts_with(old));
        Ok(*self.lists_linearizably.get_or_init(|| !is_old))
    }

    /// A gRPC proxy returns the proxies instead of the members, without a header and without IDs.
    fn check_not_proxy(&self, header: Option<&PbResponseHeader>, members: &[PbMember]) -> Result<(), RpcError> {
        if header.is_none() && !members.is_empty() && members.iter().all(|member| member.id == 0) {
            return Err(RpcError::new(self.endpoint(), SendState::Answered, RpcFailure::GrpcProxy));
        }
        Ok(())
    }

    pub(super) fn read_membership(
        &self,
        header: Option<PbResponseHeader>,
        members: Vec<PbMember>,
        linearizable: bool,
    ) -> Result<ClusterMembership, RpcError> {
        self.check_not_proxy(header.as_ref(), &members)?;
        let header = self.check_header(header)?;
        if members.is_empty() || members.len() > MAX_MEMBERS {
            return Err(self.invalid_response(format!("the member list has {} members", members.len())));
        }

        let mut members: Vec<Member> = members.into_iter().map(read_member).collect();
        members.sort_by_key(|member| member.id);
        if let Some((twice, _)) = members.iter().tuple_windows().find(|(member, next)| member.id == next.id) {
            return Err(self.invalid_response(format!("two members have the ID {}", twice.id)));
        }
        Ok(ClusterMembership { cluster_id: ClusterId(header.cluster_id), members, linearizable })
    }

    pub async fn list_alarms(&self, deadline: Instant) -> Result<Vec<Alarm>> {
        let ask = || async { self.client.maintenance_client().alarm(AlarmAction::Get, AlarmType::None, None).await };
        // `.alarms()` casts unchecked numbers into an enum, and an unknown one would be undefined behaviour.
        let answer = self.send_read("Alarm", deadline, ask).await?.0;

        // Servers of 3.4 send no header here.
        if answer.header.is_some() {
            self.check_header(answer.header)?;
        }
        if answer.alarms.len() > MAX_ALARMS {
            return Err(self.invalid_response(format!("the alarm list has {} alarms", answer.alarms.len())).into());
        }

        let mut alarms = Vec::new();
        for alarm in answer.alarms {
            let kind = match alarm.alarm {
                0 => continue,
                1 => AlarmKind::NoSpace,
                2 => AlarmKind::Corrupt,
                _ => AlarmKind::Unknown,
            };
            alarms.push(Alarm { member_id: MemberId(alarm.member_id), kind });
        }
        Ok(alarms)
    }

    /// Checks that the member serves reads. `permission_denied` counts as success, because only a working member
    /// returns it.
    pub fn probe_read(&self, consistency: ReadConsistency, deadline: Instant) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut options = GetOptions::new().with_keys_only();
            if consistency == ReadConsistency::Serializable {
                options = options.with_serializable();
            }

            let ask = || async { self.client.kv_client().get("health", Some(options.clone())).await };
            match self.send_read("Range", deadline, ask).await {
                Ok(answer) => Ok(self.check_header(answer.0.header).map(drop)?),
                Err(error) if error.code() == codes::PERMISSION_DENIED => Ok(()),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Returns true if authentication is enabled. It authenticates without a name and reads the error. `AuthStatus` is
    /// not always safe: it is a raft proposal that members of 3.4 do not know, so they panic when they apply it, and do
    /// not start again. Do not call this periodically: etcd counts each call as a failed request, which triggers its
    /// standard alerts.
    ///
    /// # Errors
    /// The call failed or timed out, as it does without a quorum.
    pub async fn is_auth_enabled(&self, deadline: Instant) -> Result<bool> {
        let ask = || async { self.client.auth_client().authenticate(String::new(), String::new()).await };
        match self.send_read("Authenticate", deadline, ask).await {
            Err(error) if error.code() == codes::AUTH_NOT_ENABLED => Ok(false),
            Err(error) if error.code() == codes::UNAUTHENTICATED => Ok(true),
            Err(error) => Err(error.into()),
            Ok(_) => Ok(true),
        }
    }

    /// Returns whether authentication is enabled, and the revision of users and roles. Unlike
    /// [`Node::is_auth_enabled`], it does not count as a failed request in etcd's metrics.
    ///
    /// Call it only if all members and the cluster version are 3.5 or newer: it sends `AuthStatus`, which crashes
    /// members of 3.4 permanently.
    ///
    /// # Errors
    /// The call failed or timed out, as it does without a quorum. With authentication enabled, etcd may require the
    /// root role.
    pub async fn read_auth_status(&self, deadline: Instant) -> Result<(bool, u64)> {
        let path = "/etcdserverpb.Auth/AuthStatus";
        let answer: AuthStatusResponse = self.send_raw_read(path, (), MAX_SMALL_RESPONSE, deadline).await?;
        self.check_header(answer.header)?;
        Ok((answer.enabled, answer.auth_revision))
    }

    /// Returns the hash of the store at a revision.
    pub async fn hash_store(&self, revision: Revision, deadline: Instant) -> Result<StoreHash> {
        let ask = || async { self.client.maintenance_client().hash_kv(revision.0).await };
        let answer = self.send_read("HashKV", deadline, ask).await?.0;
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
        let ask = || async {
            self.client.maintenance_client().downgrade(DowngradeOptions::Validate(version.to_owned())).await
        };
        let answer = self.send_read("Downgrade", deadline, ask).await?.0;
        self.check_header(answer.header)?;
        Ok(answer.version)
    }

    /// Returns the calls that change the cluster. Only the change engine may use them.
    pub fn cluster_writer(&self) -> ClusterWriter<'_> {
        ClusterWriter { node: self }
    }

    /// Returns the calls for locks. Only the change lock may use them.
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
        self.identity.store_revision(header.revision);
        self.member.store(header.member_id, Ordering::Relaxed);
        Ok(header)
    }

    /// Checks the header of a response, and returns the revision in it.
    pub(super) fn read_revision(&self, header: Option<PbResponseHeader>) -> Result<Revision, RpcError> {
        self.check_not_negative("revision", self.check_header(header)?.revision).map(Revision)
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

/// Converts the quota that a server reports. Servers before 3.6 report none, a negative quota means unlimited, and
/// 3.6.0 to 3.6.5 report 0 for the default.
fn read_quota(version: &str, reported: i64) -> Option<i64> {
    match reported {
        ..0 => Some(NO_QUOTA),
        0 if Version::parse(version).is_some_and(|version| version >= Version::new(3, 6, 0)) => Some(DEFAULT_QUOTA),
        0 => None,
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

/// Lease that has not expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveLease {
    pub id: LeaseId,
    /// Granted TTL in seconds.
    pub granted: i64,
    /// Remaining TTL in seconds.
    pub remaining: i64,
    /// Number of attached keys.
    pub keys: u64,
}

impl Node {
    pub async fn lease_ids(&self, deadline: Instant) -> Result<Vec<LeaseId>> {
        let answer: PbLeaseLeasesResponse =
            self.send_raw_read("/etcdserverpb.Lease/LeaseLeases", (), MAX_RESPONSE, deadline).await?;
        Ok(answer.leases.iter().map(|lease| LeaseId(lease.id.cast_unsigned())).collect())
    }

    /// Returns a lease with its remaining TTL, or `None` if it has expired. The leader serves this request.
    pub async fn lease_status(&self, id: LeaseId, deadline: Instant) -> Result<Option<LiveLease>> {
        let answer = self.ask_lease(id, true, deadline).await?;
        // etcd reports a TTL of -1 for a lease that does not exist.
        if answer.ttl < 0 {
            return Ok(None);
        }
        Ok(Some(LiveLease { id, granted: answer.granted_ttl, remaining: answer.ttl, keys: answer.keys.len() as u64 }))
    }

    /// Returns the keys that are attached to a lease, or `None` if it does not exist.
    pub async fn lease_keys(&self, id: LeaseId, deadline: Instant) -> Result<Option<Vec<Vec<u8>>>> {
        let answer = self.ask_lease(id, true, deadline).await?;
        Ok(if answer.ttl < 0 { None } else { Some(answer.keys) })
    }

    /// Returns the granted TTL of a lease in seconds, or 0 if it does not exist.
    pub async fn read_granted_ttl(&self, id: LeaseId, deadline: Instant) -> Result<i64> {
        Ok(self.ask_lease(id, false, deadline).await?.granted_ttl)
    }

    /// Returns whether a lease exists. This needs no permission for its keys.
    pub async fn has_lease(&self, id: LeaseId, deadline: Instant) -> Result<bool> {
        Ok(self.ask_lease(id, false, deadline).await?.ttl >= 0)
    }

    pub(super) async fn ask_lease(
        &self,
        id: LeaseId,
        keys: bool,
        deadline: Instant,
    ) -> Result<PbLeaseTimeToLiveResponse> {
        let request = LeaseTimeToLiveRequest { id: id.0.cast_signed(), keys };
        Ok(self.send_raw_read("/etcdserverpb.Lease/LeaseTimeToLive", request, MAX_RESPONSE, deadline).await?)
    }

    pub async fn user_names(&self, deadline: Instant) -> Result<Vec<String>> {
        let ask = || async { self.client.auth_client().user_list().await };
        Ok(self.send_read("UserList", deadline, ask).await?.users().to_vec())
    }

    pub async fn user_roles(&self, user: &str, deadline: Instant) -> Result<Vec<String>> {
        let ask = || async { self.client.auth_client().user_get(user).await };
        Ok(self.send_read("UserGet", deadline, ask).await?.roles().to_vec())
    }

    pub async fn role_names(&self, deadline: Instant) -> Result<Vec<String>> {
        let ask = || async { self.client.auth_client().role_list().await };
        Ok(self.send_read("RoleList", deadline, ask).await?.roles().to_vec())
    }

    /// Returns the permissions of a role.
    ///
    /// # Errors
    /// The call failed, or the response has an unknown permission type.
    pub async fn role_permissions(&self, name: &str, deadline: Instant) -> Result<RoleRecord> {
        // etcd-client's own call casts unchecked numbers into an enum.
        let request = RoleGetRequest { role: name.to_owned() };
        let answer: PbAuthRoleGetResponse =
            self.send_raw_read("/etcdserverpb.Auth/RoleGet", request, MAX_SMALL_RESPONSE, deadline).await?;

        let mut role = RoleRecord { name: name.to_owned(), permissions: Vec::new() };
        for permission in answer.perm {
            let access = u64::try_from(permission.perm_type).ok().and_then(KeyAccess::from_number);
            let access = access
                .ok_or_else(|| self.invalid_response(format!("unknown permission type {}", permission.perm_type)))?;
            role.permissions.push(PermissionRecord { access, key: permission.key, range_end: permission.range_end });
        }
        Ok(role)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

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
