//! The operation `role delete`.

use crate::change::access::add_lockout_inputs;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;
use crate::units::escape_word;

args! {
    pub struct Args(
        /// Name of the role.
        role: String,
    ) {}
}

pub struct RoleDelete;

impl ClusterChange for RoleDelete {
    const CARD: OperationCard = OperationCard {
        name: "role delete",
        summary: "Delete a role.",
        details: "All users that have it lose its permissions. The plan names them.",
        search: &["etcdctl", "auth", "remove", "rbac"],
        examples: &[
            example!("Show which users would lose the role", role = "reader", dry_run = true),
            example!("Delete a role", role = "reader"),
        ],
        listed_by: &[("role", "role list")],
        ..destroys(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { role }: Args) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_role(&role)?;
        let users: Vec<String> = access.list_users_with(&role).into_iter().map(escape_word).collect();
        let reason = match users.is_empty() {
            true => "no user has it".to_owned(),
            false => format!("these users lose it: {}", users.join(", ")),
        };
        let action = AccessChange::DeleteRole { role };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason).with_access_refusals(access))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::user::tests::{approve, view_with_users};

    #[test]
    fn plan_names_the_users_and_root_stays() {
        let delete = |enabled, role: &str| {
            let view = view_with_users(enabled, "");
            approve(&view, RoleDelete::plan(&view, Args { role: role.to_owned() })).map_err(|error| error.code())
        };
        assert_eq!(delete(true, "reader").unwrap(), "delete_role: these users lose it: ann");
        assert_eq!(delete(true, "root"), Err("server_would_refuse"));
        assert_eq!(delete(false, "root"), Err("last_root"));
        assert_eq!(delete(false, "writer"), Err("role_not_found"));
    }
}
