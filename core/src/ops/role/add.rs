//! The operation `role add`.

use crate::change::access::add_access_inputs;
use crate::ops::prelude::*;
use crate::ops::user::check_new_name;
use crate::rpc::AccessChange;

args! {
    pub struct Args(
        /// Name of the role.
        role: String,
    ) {}
}

pub struct RoleAdd;

impl ClusterChange for RoleAdd {
    const CARD: OperationCard = OperationCard {
        name: "role add",
        summary: "Add a role.",
        details: "It has no permissions at first; `role grant` adds them.",
        search: &["etcdctl", "auth", "create", "rbac"],
        examples: &[example!("Add a role", role = "reader")],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { role }: Args) -> Result<ChangePlan> {
        check_new_name("role", &role)?;
        let action = AccessChange::AddRole { role };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, "requested"))
    }
}
