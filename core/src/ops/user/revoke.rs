//! The operation `user revoke`.

use crate::change::access::add_lockout_inputs;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;

args! {
    pub struct Args(
        /// Name of the user.
        name: String,
        /// Role to revoke.
        role: String,
    ) {}
}

pub struct UserRevoke;

impl ClusterChange for UserRevoke {
    const CARD: OperationCard = OperationCard {
        name: "user revoke",
        summary: "Revoke a role from a user.",
        details: "The user keeps the permissions of its other roles.",
        search: &["etcdctl", "revoke-role", "auth", "permission", "rbac", "remove"],
        examples: &[example!("Revoke a role from a user", name = "ann", role = "reader")],
        listed_by: &[("name", "user list"), ("role", "role list")],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { name, role }: Args) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_user(&name)?;
        access.check_role(&role)?;
        let action = AccessChange::RevokeUserRole { user: name, role };
        let plan = ChangePlan::new(Self::CARD.name, view).with_step(action, "requested");
        Ok(plan.with_access_refusals(access))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{approve, view_with_users};
    use super::*;

    #[test]
    fn own_role_root_is_kept() {
        let revoke = |enabled, caller, name: &str, role: &str| {
            let view = view_with_users(enabled, caller);
            let args = Args { name: name.to_owned(), role: role.to_owned() };
            approve(&view, UserRevoke::plan(&view, args)).map_err(|error| error.code())
        };
        assert_eq!(revoke(true, "root", "ann", "reader").unwrap(), "revoke_user_role: requested");
        assert_eq!(revoke(true, "root", "root", "root"), Err("own_access"));
        assert_eq!(revoke(false, "", "root", "root"), Err("last_root"));
    }
}
