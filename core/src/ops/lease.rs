//! The operations `lease list`, `lease grant`, `lease renew` and `lease revoke`.

use etcdsh_change::actions::revoke_lease::{LeaseNotFound, describe_loss, observe_lease, refuse_if_needed};
use etcdsh_change::actions::{GrantLease, RenewLease, RevokeLease};
use etcdsh_client::rpc::LiveLease;
use etcdsh_storage::format::leases::{LeaseKeyCount, read_leases};
use futures_util::StreamExt;
use futures_util::stream::iter;

use super::prelude::*;

/// Limit for parallel queries, because the leader handles all of them.
const MAX_PARALLEL_QUERIES: usize = 32;
const ROWS_PER_PAGE: usize = 256;

record! {
    /// A lease.
    pub struct LeaseRow {
        /// Lease ID in hex.
        lease_id: LeaseId,
        /// Granted TTL.
        ttl: ElapsedTime,
        /// Remaining TTL. With `--db`, the last value that a leader persisted; null if there is none.
        remaining: Option<ElapsedTime>,
        /// Number of keys that are attached to the lease.
        keys: i64,
    }
}

fn seconds_to_elapsed(count: i64) -> ElapsedTime {
    ElapsedTime(count.saturating_mul(1_000_000_000))
}

impl From<LiveLease> for LeaseRow {
    fn from(lease: LiveLease) -> Self {
        LeaseRow {
            lease_id: lease.id,
            ttl: seconds_to_elapsed(lease.granted),
            remaining: Some(seconds_to_elapsed(lease.remaining)),
            keys: lease.keys.try_into().unwrap_or(i64::MAX),
        }
    }
}

impl From<LeaseKeyCount> for LeaseRow {
    fn from(LeaseKeyCount { lease, keys }: LeaseKeyCount) -> Self {
        let remaining = if lease.remaining > 0 { Some(seconds_to_elapsed(lease.remaining)) } else { None };
        LeaseRow {
            lease_id: lease.id,
            ttl: seconds_to_elapsed(lease.ttl),
            remaining,
            keys: keys.try_into().unwrap_or(i64::MAX),
        }
    }
}

pub(crate) struct LeaseList;

impl Operation for LeaseList {
    const SPEC: OperationSpec = OperationSpec {
        name: "lease list",
        summary: "List leases with remaining TTL and key count.",
        details: "Each lease is queried separately, and leases that expire in the meantime are omitted.\n\n\
                  A database file does not record when its leases expire, because their TTLs restart whenever a new \
                  leader is elected.",
        search: &["etcdctl", "ttl", "timetolive", "expire"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "leases",
        examples: &[example!("List the leases"), example!("List the leases in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = RowStream<LeaseRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<RowStream<LeaseRow>> {
        let cluster = match ctx.read_source()? {
            ReadSource::Cluster(cluster) => Arc::clone(cluster),
            ReadSource::File(path) => {
                let read = |image: &_, send_page: file_source::RowHandler<'_, LeaseRow>| {
                    read_leases(image, |part| send_page(part.into_iter().map(LeaseRow::from).collect()))?;
                    Ok(())
                };
                return file_source::stream_rows(ctx, "db", path, read).await;
            }
        };

        ctx.stream_rows(move |pages| async move {
            let deadline = cluster.call_deadline();
            let listing =
                cluster.read_any(deadline, async |node| node.lease_ids(deadline).await.map(|ids| (node, ids)));
            let (node, mut ids) = listing.await?;
            ids.sort();

            let ask = |id| {
                let node = Arc::clone(&node);
                let deadline = cluster.call_deadline();
                async move { node.lease_status(id, deadline).await }
            };
            let mut responses =
                std::pin::pin!(iter(ids).map(ask).buffered(MAX_PARALLEL_QUERIES).ready_chunks(ROWS_PER_PAGE));
            while let Some(part) = responses.next().await {
                let part = part.into_iter().collect::<Result<Vec<Option<LiveLease>>>>()?;
                pages.send_page(part.into_iter().flatten().map(LeaseRow::from).collect()).await?;
            }
            Ok(())
        })
        .await
    }
}

args! {
    pub struct GrantArgs(
        /// Time to live: a duration, or a number of seconds. etcd raises one that is shorter than about two seconds.
        ttl: ElapsedTime,
    ) {
        /// Lease ID in hex; by default a random one.
        id: Option<LeaseId>,
    }
}

pub(super) fn check_ttl(ttl: ElapsedTime) -> Result<()> {
    if ttl.to_duration() < Duration::from_secs(1) {
        return Err(BadArgument::invalid("ttl", "is less than a second", "pass a duration such as 60s").into());
    }
    Ok(())
}

pub(super) fn choose_lease_id() -> LeaseId {
    // etcd reads an ID as a signed number, and chooses one itself for 0.
    LeaseId((etcdsh_base::random::random_number() >> 1).max(1))
}

pub(super) fn add_grant(plan: ChangePlan, id: LeaseId, ttl: ElapsedTime) -> ChangePlan {
    let action = GrantLease { id, seconds: ttl.to_duration().as_secs() };
    plan.with_step(action, format!("it expires after {}", ttl.to_words()))
}

pub(crate) struct LeaseGrant;

impl ClusterChange for LeaseGrant {
    const SPEC: OperationSpec = OperationSpec {
        name: "lease grant",
        summary: "Create a lease, for keys that expire.",
        details: "The column `lease_id` has the ID for `put --lease`. When the lease expires, its keys are deleted; \
                  `lease renew` restarts its time to live.",
        search: &["etcdctl", "ttl", "expire", "create", "temporary"],
        examples: &[example!("Create a lease for ten minutes", ttl = "10min")],
        raw_column: Some("lease_id"),
        ..changes(Capability::Write)
    };
    type Args = GrantArgs;
    type Inputs = GrantArgs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: GrantArgs) -> Result<GrantArgs> {
        check_ttl(args.ttl)?;

        let id = args.id.unwrap_or_else(choose_lease_id);
        let lease = view.inputs.lease.insert(observe_lease(ctx.require_cluster()?, id).await?);
        let is_taken = lease.keys.is_some() && ctx.resume_state().is_none();
        if id.0 == 0 || is_taken {
            let help = "omit it, or pass one that `lease list` does not show";
            return Err(BadArgument::invalid("id", "is not available", help).into());
        }
        Ok(GrantArgs { id: Some(id), ..args })
    }

    fn plan(view: &ClusterView, GrantArgs { ttl, id }: GrantArgs) -> Result<ChangePlan> {
        let id = id.ok_or_else(|| Error::internal("the lease has no ID"))?;
        let plan = ChangePlan::new(Self::SPEC.name, view).with_resume_argument("id", id.to_string());
        Ok(add_grant(plan, id, ttl))
    }
}

args! {
    pub struct RenewArgs(
        /// Lease ID in hex, as `lease list` shows it.
        lease: LeaseId,
    ) {}
}

pub(crate) struct LeaseRenew;

impl ClusterChange for LeaseRenew {
    const SPEC: OperationSpec = OperationSpec {
        name: "lease renew",
        summary: "Restart the time to live of a lease.",
        details: "The lease is renewed once. Its keys are not written, so watchers get no event. A lease that has \
                  expired cannot be renewed.",
        search: &["etcdctl", "ttl", "heartbeat", "keep", "alive", "keepalive", "refresh", "extend"],
        examples: &[example!("Renew a lease", lease = "694d5765fc71500b")],
        value_names: &[("lease", "LEASE-ID")],
        ..changes(Capability::Write)
    };
    type Args = RenewArgs;
    type Inputs = RenewArgs;

    async fn read_inputs(ctx: &CallContext<'_>, _view: &mut ClusterView, args: RenewArgs) -> Result<RenewArgs> {
        let lease = observe_lease(ctx.require_cluster()?, args.lease).await?;
        if lease.keys.is_none() {
            return Err(LeaseNotFound(args.lease).into());
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, args: RenewArgs) -> Result<ChangePlan> {
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(RenewLease { id: args.lease }, ChangePlan::REQUESTED))
    }
}

args! {
    pub struct Args(
        /// Lease ID in hex, as `lease list` shows it.
        lease: LeaseId,
    ) {
        /// Do nothing if the lease does not exist.
        if_exists: bool,
    }
}

pub(crate) struct LeaseRevoke;

impl ClusterChange for LeaseRevoke {
    const SPEC: OperationSpec = OperationSpec {
        name: "lease revoke",
        summary: "Revoke a lease, and delete its keys.",
        details: "The plan shows how many keys will be deleted and lists the first few.\n\n\
                  The command refuses to revoke a lease that belongs to a Kubernetes API server or holds the lock \
                  of a running change.",
        search: &["etcdctl", "expire", "delete", "release", "lock"],
        examples: &[
            example!("Show which keys would be deleted", lease = "694d5765fc71500b", dry_run = true),
            example!("Revoke a lease", lease = "694d5765fc71500b"),
        ],
        value_names: &[("lease", "LEASE-ID")],
        ..destroys(Capability::Write)
    };
    type Args = Args;
    type Inputs = Args;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        view.inputs.lease = Some(observe_lease(ctx.require_cluster()?, args.lease).await?);
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { lease: id, if_exists }: Args) -> Result<ChangePlan> {
        let lease = view.inputs.lease.as_ref().ok_or_else(|| Error::internal("the lease was not observed"))?;
        if lease.keys.is_none() {
            if if_exists {
                return Ok(ChangePlan::new(Self::SPEC.name, view));
            }
            return Err(LeaseNotFound(id).into());
        }

        let mut plan = ChangePlan::new(Self::SPEC.name, view).with_step(RevokeLease { id }, describe_loss(lease));
        plan.refusals.extend(refuse_if_needed(lease));
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::fixtures::{build_view, build_voters};
    use etcdsh_observe::inputs::LeaseView;

    use super::*;
    use crate::ops::user::tests::approve;

    #[test]
    fn plan_names_the_keys_of_an_existing_lease() {
        let revoke = |keys: Option<&[&str]>| {
            let keys = keys.map(|keys| keys.iter().map(|key| key.as_bytes().to_vec()).collect());
            let mut view = build_view(build_voters(3));
            view.inputs.lease = Some(LeaseView { id: LeaseId(7), keys });
            approve(&view, LeaseRevoke::plan(&view, Args { lease: LeaseId(7), if_exists: false }))
                .map_err(|error| error.code())
        };
        assert_eq!(revoke(Some(&["/a", "/b"])).unwrap(), "revoke_lease: 2 keys are deleted with the lease: /a, /b");
        assert_eq!(revoke(Some(&["/registry/events/x"])), Err("lease_in_use"));
        assert_eq!(revoke(None), Err("lease_not_found"));
    }
}
