//! The operation `lease revoke`.

use crate::change::actions::RevokeLease;
use crate::change::actions::revoke_lease::{LeaseNotFound, observe_lease};
use crate::error::Error;
use crate::id::LeaseId;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Lease ID in hex, as `lease list` shows it.
        lease: LeaseId,
    ) {}
}

pub struct LeaseRevoke;

impl ClusterChange for LeaseRevoke {
    const CARD: OperationCard = OperationCard {
        name: "lease revoke",
        summary: "Revoke a lease, and delete the keys that are attached to it.",
        details: "The plan says how many keys are deleted, and names the first ones. The leases of a Kubernetes API server and of \
                  a running change are not revoked.",
        search: &["etcdctl", "expire", "delete", "release", "lock"],
        examples: &[
            example!("Show which keys would be deleted", lease = "694d5765fc71500b", dry_run = true),
            example!("Revoke a lease", lease = "694d5765fc71500b"),
        ],
        ..destroys(Capability::Write)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        view.inputs.lease = Some(observe_lease(ctx.require_cluster()?, args.lease).await?);
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { lease: id }: Args) -> Result<ChangePlan> {
        let lease = view.inputs.lease.as_ref().ok_or_else(|| Error::internal("the lease was not observed"))?;
        if lease.keys.is_none() {
            return Err(LeaseNotFound(id).into());
        }
        let plan = ChangePlan::new(Self::CARD.name, view);
        let mut plan = plan.with_step(RevokeLease { id }, lease.describe_loss());
        plan.refusals.extend(lease.refuse_if_needed());
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::actions::revoke_lease::LeaseView;
    use crate::change::exhaustive::{build_view, build_voters};
    use crate::ops::user::tests::approve;

    #[test]
    fn plan_names_the_keys_of_an_existing_lease() {
        let revoke = |keys: Option<&[&str]>| {
            let keys = keys.map(|keys| keys.iter().map(|key| key.as_bytes().to_vec()).collect());
            let mut view = build_view(build_voters(3));
            view.inputs.lease = Some(LeaseView { id: LeaseId(7), keys });
            approve(&view, LeaseRevoke::plan(&view, Args { lease: LeaseId(7) })).map_err(|error| error.code())
        };
        assert_eq!(revoke(Some(&["/a", "/b"])).unwrap(), "revoke_lease: 2 keys are deleted with it: /a, /b");
        assert_eq!(revoke(Some(&["/registry/events/x"])), Err("lease_in_use"));
        assert_eq!(revoke(None), Err("lease_not_found"));
    }
}
