//! The operation `role revoke`.

use super::key_range::{KeyRangeArgs, describe_permission, describe_range};
use crate::change::access::add_lockout_inputs;
use crate::error::{ErrorInfo, SendState};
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
        /// Revoke the permission for all keys with this prefix.
        prefix: Option<KeyBytes>,
        /// Revoke the permission for this key and all keys after it.
        from: Option<KeyBytes>,
        /// Revoke the permission for the keys from the given key up to this one.
        range_end: Option<KeyBytes>,
        /// Revoke the permission for all keys. The permissions for some keys stay.
        all: bool,
    }
}

pub struct RoleRevoke;

impl ClusterChange for RoleRevoke {
    const CARD: OperationCard = OperationCard {
        name: "role revoke",
        summary: "Revoke a role's access to keys.",
        details: "It revokes one permission as `role list` shows it. Other permissions of the role may cover the same keys.",
        search: &["etcdctl", "revoke-permission", "auth", "permission", "rbac", "remove"],
        examples: &[example!("Revoke the access to all keys with a prefix", role = "reader", prefix = "/config/")],
        listed_by: &[("role", "role list")],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { role, key, prefix, from, range_end, all }: Args) -> Result<ChangePlan> {
        let (key, range_end) = KeyRangeArgs { key, range_end, prefix, from, all }.to_range()?;
        let access = view.require_access_view()?;
        access.check_role(&role)?;
        let known = access.roles.get(&role).map(Vec::as_slice).unwrap_or_default();
        let Some(permission) = known.iter().find(|known| known.covers_exactly(&key.0, &range_end.0)) else {
            let known = known.iter().map(describe_permission).collect();
            return Err(PermissionNotFound { role, keys: describe_range(&key.0, &range_end.0), known }.into());
        };
        let reason = describe_permission(permission);
        // etcd compares the stored bytes.
        let (key, range_end) = (KeyBytes(permission.key.clone()), KeyBytes(permission.range_end.clone()));
        let action = AccessChange::RevokePermission { role, key, range_end };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason).with_access_refusals(access))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the role {role} has no permission for {keys}")]
#[info(code = "permission_not_found", argument = "key", sent = SendState::Never)]
#[help(if known.is_empty(), "it has no permissions at all")]
#[help("it has: {}", known.join("; "))]
struct PermissionNotFound {
    role: String,
    keys: String,
    known: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::user::tests::{approve, view_with_users};

    #[test]
    fn only_an_existing_permission_is_revoked() {
        let view = view_with_users(true, "root");
        let revoke = |prefix: &str| {
            let (key, from, range_end, all) = (None, None, None, false);
            let prefix = Some(KeyBytes(prefix.into()));
            approve(
                &view,
                RoleRevoke::plan(&view, Args { role: "reader".to_owned(), key, prefix, from, range_end, all }),
            )
        };
        assert_eq!(revoke("/a/").unwrap(), "revoke_permission: read access to all keys with the prefix /a/");
        // Without the last slash it is another permission.
        let error = revoke("/a").unwrap_err();
        assert_eq!(error.code(), "permission_not_found");
        assert!(error.help().unwrap().contains("/a/"), "{error:?}");
    }
}
