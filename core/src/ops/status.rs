//! The operation `status`.

use crate::change::judge::describe_failure;
use crate::change::judge::facts::{ClusterFacts, add_quotas};
use crate::change::observe_servers;
use crate::change::unreachable_cluster::add_known_rows;
use crate::change::view::{ClusterView, MemberRole, MemberView};
use crate::endpoint::Endpoint;
use crate::id::MemberId;
use crate::ops::prelude::*;
use crate::rpc::AlarmKind;
use crate::units::{ByteSize, ElapsedTime, ShareOfWhole};

record! {
    /// The status that a member reports.
    pub struct StatusRow {
        /// Member name; null until the first start.
        name: Option<String>,
        /// Role: leader, follower, learner, unstarted or unknown.
        role: MemberRole,
        /// Reason for a missing answer, or an error that the member reports.
        #[serde(serialize_with = "crate::value::serialize_message")]
        error: Option<String>,
        /// Number of raft entries that the member has yet to apply, compared with the newest entry of any member.
        lag: Option<i64>,
        /// Size of the database file.
        db_size: Option<ByteSize>,
        /// Share of the quota that the database file takes, from 0 to 1; null if the quota is unknown.
        quota_usage: Option<ShareOfWhole>,
        /// Part of the database file that is not in use. It is reused for new data, or released by `defrag`.
        db_free: Option<ByteSize>,
        /// Version of etcd.
        version: Option<String>,
        /// Active alarms of the member: nospace, corrupt.
        alarms: Vec<AlarmKind>,
        /// Duration of the answer.
        latency: Option<ElapsedTime>,
        /// Part of the database file in use.
        db_in_use: Option<ByteSize>,
        /// Database quota, beyond which writes are refused; null if there is none, or if it is unknown.
        db_quota: Option<ByteSize>,
        /// Storage version; reported by etcd 3.6 and later.
        storage_version: Option<String>,
        /// Raft term.
        raft_term: Option<i64>,
        /// Last committed raft index that the member knows.
        raft_index: Option<i64>,
        /// Last raft index that the member has applied.
        raft_applied_index: Option<i64>,
        /// Endpoint that was queried.
        endpoint: Option<Endpoint>,
        /// Member ID in hex.
        member_id: MemberId,
    }
}

pub struct StatusOperation;

impl Operation for StatusOperation {
    const CARD: OperationCard = OperationCard {
        name: "status",
        summary: "Show version, database size and raft state of each member.",
        details: "Members that do not answer are listed first, with an error. If the endpoints reach only a learner or \
                  a gRPC proxy, only the member behind them is listed, without a name.",
        search: &["etcdctl", "endpoint", "raft", "leader", "dbsize", "lag", "version"],
        examples: &[example!("Show the status of every member")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<StatusRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<StatusRow>> {
        let cluster = ctx.require_cluster()?;
        let observed = observe_servers(cluster, ObserveDepth::Status).await;
        let view =
            observed.map_err(|error| add_known_rows(cluster, error, |view, m| build_status_row(view, m, None)))?;
        let mut facts = ClusterFacts::from_view(&view);
        add_quotas(cluster, &mut facts).await;
        let build_row = |(m, known)| build_status_row(&view, m, facts.size_and_quota(m, known).map(|(_, quota)| quota));
        let mut rows: Vec<_> = facts.each_member().map(build_row).collect();
        rows.sort_by_key(|row| row.error.is_none());
        Ok(rows)
    }
}

fn build_status_row(view: &ClusterView, member: &MemberView, quota: Option<i64>) -> StatusRow {
    let status = member.known_status();
    let complaint =
        status.and_then(|status| status.errors.iter().find(|e| crate::change::observe::parse_alarm(e).is_none()));
    StatusRow {
        member_id: member.member.id,
        name: member.member.has_started().then(|| member.member.display_name()),
        role: view.member_role(member),
        endpoint: member.endpoint.clone(),
        version: status.map(|s| crate::units::escape_word(&s.version)),
        storage_version: status.and_then(|s| s.storage_version.as_deref()).map(crate::units::escape_word),
        db_size: status.map(|s| ByteSize(s.db_size)),
        db_in_use: status.map(|s| ByteSize(s.db_in_use)),
        db_free: status.map(|s| ByteSize((s.db_size - s.db_in_use).max(0))),
        db_quota: quota.map(ByteSize),
        quota_usage: status.and_then(|s| ShareOfWhole::of(s.db_size, quota?)),
        raft_term: status.map(|s| s.raft_term),
        raft_index: status.map(|s| s.raft_index),
        raft_applied_index: status.map(|s| s.raft_applied_index),
        lag: view.member_lag(member),
        alarms: view.list_member_alarms(member),
        latency: member.latency.map(ElapsedTime::from),
        error: describe_failure(view, member).or_else(|| complaint.map(|text| crate::units::escape_word(text))),
    }
}
