//! The operation `role grant`.

use super::key_range::{KeyRangeArgs, describe_permission, describe_range};
use crate::change::access::add_lockout_inputs;
use crate::format::schema::KeyAccess;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;
use crate::units::KeyBytes;

args! {
    pub struct Args(
        /// Name of the role.
        role: String,
        /// Key that the permission covers.
        key: Option<KeyBytes>,
    ) {
        /// Access: read, write or readwrite.
        access: KeyAccess,
        /// Cover all keys with this prefix.
        prefix: Option<KeyBytes>,
        /// Cover this key and all keys after it.
        from: Option<KeyBytes>,
        /// Cover the keys from the given key up to this one, without this one.
        range_end: Option<KeyBytes>,
        /// Cover all keys.
        all: bool,
    }
}

pub struct RoleGrant;

impl ClusterChange for RoleGrant {
    const CARD: OperationCard = OperationCard {
        name: "role grant",
        summary: "Grant a role access to keys.",
        details: "It replaces the access that the role has to exactly the same keys. Users with several roles have the \
                  permissions of all of them.",
        search: &["etcdctl", "grant-permission", "auth", "permission", "rbac", "add"],
        examples: &[
            example!("Let a role read all keys with a prefix", role = "reader", access = "read", prefix = "/config/"),
            example!("Let a role read and write all keys", role = "writer", access = "readwrite", all = true),
        ],
        listed_by: &[("role", "role list")],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        let Args { role, key, access, prefix, from, range_end, all } = args;
        let (key, range_end) = KeyRangeArgs { key, range_end, prefix, from, all }.to_range()?;
        let known = view.require_access_view()?;
        known.check_role(&role)?;
        let replaced =
            known.roles.get(&role).into_iter().flatten().find(|had| had.covers_exactly(&key.0, &range_end.0));
        let mut reason = format!("{access} access to {}", describe_range(&key.0, &range_end.0));
        if let Some(had) = replaced.filter(|had| had.access != access) {
            reason.push_str(&format!(", instead of {}", describe_permission(had)));
        }
        let action = AccessChange::GrantPermission { role, access, key, range_end };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason).with_access_refusals(known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::user::tests::{approve, view_with_users};

    #[test]
    fn plan_names_the_keys_and_the_replaced_access() {
        let view = view_with_users(true, "root");
        let grant = |access, prefix: &str| {
            let (key, from, range_end, all) = (None, None, None, false);
            let prefix = Some(KeyBytes(prefix.into()));
            let args = Args { role: "reader".to_owned(), key, access, prefix, from, range_end, all };
            approve(&view, RoleGrant::plan(&view, args)).unwrap()
        };
        assert_eq!(grant(KeyAccess::Write, "/b/"), "grant_permission: write access to all keys with the prefix /b/");
        assert!(grant(KeyAccess::Write, "/a/").ends_with("instead of read access to all keys with the prefix /a/"));
    }
}
