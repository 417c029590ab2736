//! The operation `user delete`.

use crate::change::access::add_lockout_inputs;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;

args! {
    pub struct Args(
        /// Name of the user.
        name: String,
    ) {}
}

pub struct UserDelete;

impl ClusterChange for UserDelete {
    const CARD: OperationCard = OperationCard {
        name: "user delete",
        summary: "Delete a user.",
        details: "Programs that use it lose their access at once. The user of this connection is not deleted, and neither is \
                  root, which etcd needs for authentication.",
        search: &["etcdctl", "auth", "account", "remove", "rbac"],
        examples: &[example!("Delete a user", name = "ann")],
        listed_by: &[("name", "user list")],
        ..destroys(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { name }: Args) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_user(&name)?;
        let action = AccessChange::DeleteUser { user: name };
        let plan = ChangePlan::new(Self::CARD.name, view).with_step(action, "requested");
        Ok(plan.with_access_refusals(access))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{approve, view_with_users};
    use super::*;

    #[test]
    fn own_user_and_last_root_are_kept() {
        let delete = |enabled, caller, name: &str| {
            let view = view_with_users(enabled, caller);
            approve(&view, UserDelete::plan(&view, Args { name: name.to_owned() })).map_err(|error| error.code())
        };
        assert_eq!(delete(true, "root", "ann").unwrap(), "delete_user: requested");
        assert_eq!(delete(true, "ann", "ann"), Err("own_access"));
        assert_eq!(delete(true, "ann", "root"), Err("server_would_refuse"));
        assert_eq!(delete(false, "", "root"), Err("last_root"));
        assert_eq!(delete(false, "", "nobody"), Err("user_not_found"));
    }
}
