//! The operation `user grant`.

use crate::change::access::{ROOT, add_access_inputs};
use crate::ops::prelude::*;
use crate::rpc::AccessChange;

args! {
    pub struct Args(
        /// Name of the user.
        name: String,
        /// Role to grant. The role root has full access.
        role: String,
    ) {}
}

pub struct UserGrant;

impl ClusterChange for UserGrant {
    const CARD: OperationCard = OperationCard {
        name: "user grant",
        summary: "Grant a role to a user.",
        search: &["etcdctl", "grant-role", "auth", "permission", "rbac", "add"],
        examples: &[example!("Grant a role to a user", name = "ann", role = "reader")],
        listed_by: &[("name", "user list"), ("role", "role list")],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { name, role }: Args) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_user(&name)?;
        access.check_role(&role)?;
        let reason = if role == ROOT { "it then has full access to the cluster" } else { "requested" };
        let action = AccessChange::GrantUserRole { user: name, role };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{approve, view_with_users};
    use super::*;

    #[test]
    fn user_and_role_must_exist() {
        let view = view_with_users(true, "root");
        let grant = |name: &str, role: &str| {
            let args = Args { name: name.to_owned(), role: role.to_owned() };
            approve(&view, UserGrant::plan(&view, args)).map_err(|error| error.code())
        };
        assert_eq!(grant("ann", "reader").unwrap(), "grant_user_role: requested");
        // etcd does not store the role root before somebody adds it.
        assert!(grant("ann", "root").unwrap().contains("full access"));
        assert_eq!([grant("bob", "reader"), grant("ann", "writer")], [Err("user_not_found"), Err("role_not_found")]);
    }
}
