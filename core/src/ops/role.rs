//! Operations on roles.

use etcdsh_change::plan::access::{add_access_inputs, add_lockout_inputs};
use etcdsh_client::rpc::{AccessChange, prefix_end};
use etcdsh_storage::format::schema::{self, KeyAccess, PermissionRecord};

use super::prelude::*;
use super::user::check_new_name;

choice! {
    /// Keys that a permission covers.
    pub enum PermissionScope {
        /// A single key.
        Key = "key",
        /// All keys with this prefix.
        Prefix = "prefix",
        /// The key and all keys after it.
        From = "from",
        /// The keys from the first key up to, but not including, the end of the range.
        Range = "range",
    }
}

record! {
    /// A permission of a role.
    pub struct RolePermission {
        /// Access: read, write or readwrite.
        access: KeyAccess,
        /// Keys that the permission covers: a single key (key), all keys with the prefix (prefix), the key and all keys
        /// after it (from), or the keys before range_end (range).
        scope: PermissionScope,
        /// Key, prefix, or first key of the range.
        key: KeyBytes,
        /// First key after the range; null unless the scope is range.
        range_end: Option<KeyBytes>,
    }
}

record! {
    /// A role.
    pub struct RoleRow {
        /// Role name.
        name: String,
        /// Permissions of the role.
        permissions: Vec<RolePermission>,
    }
}

impl RoleRow {
    /// Adds the permission of the role root, which servers before 3.6 and files omit (rootPerm in auth/store.go).
    fn new(mut role: schema::RoleRecord) -> Self {
        let all = schema::PermissionRecord { access: KeyAccess::ReadWrite, key: Vec::new(), range_end: vec![0] };
        if role.name == "root" && !role.permissions.contains(&all) {
            role.permissions.push(all);
        }

        RoleRow {
            name: escape_line(&role.name),
            permissions: role.permissions.into_iter().map(to_role_permission).collect(),
        }
    }
}

fn to_role_permission(record: schema::PermissionRecord) -> RolePermission {
    let schema::PermissionRecord { access, key, range_end } = record;
    let scope = match range_end.as_slice() {
        [] => PermissionScope::Key,
        [0] => PermissionScope::From,
        end if !key.is_empty() && etcdsh_client::rpc::prefix_end(&key) == end => PermissionScope::Prefix,
        _ => PermissionScope::Range,
    };

    let range_end = if scope == PermissionScope::Range { Some(KeyBytes(range_end)) } else { None };
    RolePermission { access, scope, key: KeyBytes(key), range_end }
}

pub struct RoleList;

impl Operation for RoleList {
    const SPEC: OperationSpec = OperationSpec {
        name: "role list",
        summary: "List roles and their permissions.",
        details: "The role root always has full access, and is listed that way even if etcd stores no permission \
                  for it.",
        search: &["etcdctl", "auth", "permissions", "rbac", "access"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "roles",
        examples: &[example!("List the roles"), example!("List the roles in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<RoleRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<RoleRow>> {
        let roles = match ctx.read_source()? {
            ReadSource::File(path) => file_source::read_file(ctx, "db", path, ClusterRecords::read_all).await?.roles,
            ReadSource::Cluster(cluster) => cluster.read_roles(&|_| true).await?,
        };
        Ok(roles.into_iter().map(RoleRow::new).collect())
    }
}

args! {
    pub struct RoleAddArgs(
        /// Name of the role.
        role: String,
    ) {
        /// Do nothing if the role exists. That is no error without this option either.
        if_missing: bool,
    }
}

pub struct RoleAdd;

impl ClusterChange for RoleAdd {
    const SPEC: OperationSpec = OperationSpec {
        name: "role add",
        summary: "Add a role.",
        details: "A new role has no permissions. Add them with `role grant`.",
        search: &["etcdctl", "auth", "create", "rbac"],
        examples: &[example!("Add a role", role = "reader")],
        ..changes(Capability::Auth)
    };
    type Args = RoleAddArgs;
    type Inputs = RoleAddArgs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: RoleAddArgs) -> Result<RoleAddArgs> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, RoleAddArgs { role, if_missing }: RoleAddArgs) -> Result<ChangePlan> {
        check_new_name("role", &role)?;
        if if_missing && view.require_access_view()?.roles.contains_key(&role) {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }

        let action = AccessChange::AddRole { role };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, ChangePlan::REQUESTED))
    }
}

args! {
    pub struct RoleDeleteArgs(
        /// Name of the role.
        role: String,
    ) {
        /// Do nothing if the role does not exist.
        if_exists: bool,
    }
}

pub struct RoleDelete;

impl ClusterChange for RoleDelete {
    const SPEC: OperationSpec = OperationSpec {
        name: "role delete",
        summary: "Delete a role.",
        details: "All users who have the role lose its permissions. The plan lists these users.",
        search: &["etcdctl", "auth", "remove", "rbac"],
        examples: &[
            example!("Show which users would lose the role", role = "reader", dry_run = true),
            example!("Delete a role", role = "reader"),
        ],
        listed_by: &[("role", "role list")],
        ..destroys(Capability::Auth)
    };
    type Args = RoleDeleteArgs;
    type Inputs = RoleDeleteArgs;

    async fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: RoleDeleteArgs,
    ) -> Result<RoleDeleteArgs> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, RoleDeleteArgs { role, if_exists }: RoleDeleteArgs) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        if if_exists && !access.roles.contains_key(&role) {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }
        access.check_role(&role)?;

        let users: Vec<String> = access.list_users_with(&role).into_iter().map(escape_word).collect();
        let reason = if users.is_empty() {
            "no user has the role".to_owned()
        } else {
            format!("these users lose the role: {}", users.join(", "))
        };
        let action = AccessChange::DeleteRole { role };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason).with_access_refusals(access))
    }
}

args! {
    pub struct RoleGrantArgs(
        /// Name of the role.
        role: String,
        /// Key that the permission covers.
        key: Option<KeyBytes>,
    ) {
        /// Access: read, write or readwrite.
        access: KeyAccess,
        /// Grant access to all keys with this prefix.
        prefix: Option<KeyBytes>,
        /// Grant access to this key and all keys after it.
        from: Option<KeyBytes>,
        /// Grant access to the range from the given key up to, but not including, this key.
        range_end: Option<KeyBytes>,
        /// Grant access to all keys.
        all: bool,
    }
}

pub struct RoleGrant;

impl ClusterChange for RoleGrant {
    const SPEC: OperationSpec = OperationSpec {
        name: "role grant",
        summary: "Grant a role access to keys.",
        details: "If the role already has a permission for exactly the same keys, that permission is replaced. A \
                  user with several roles has the permissions of all of them.",
        search: &["etcdctl", "grant-permission", "auth", "permission", "rbac", "add", "allow", "prefix", "readonly"],
        examples: &[
            example!("Let a role read all keys with a prefix", role = "reader", access = "read", prefix = "/config/"),
            example!("Let a role read and write all keys", role = "writer", access = "readwrite", all = true),
        ],
        listed_by: &[("role", "role list")],
        ..changes(Capability::Auth)
    };
    type Args = RoleGrantArgs;
    type Inputs = RoleGrantArgs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: RoleGrantArgs) -> Result<RoleGrantArgs> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, args: RoleGrantArgs) -> Result<ChangePlan> {
        let RoleGrantArgs { role, key, access, prefix, from, range_end, all } = args;
        let (key, range_end) = KeyRangeArgs { key, range_end, prefix, from, all }.to_range()?;
        let known = view.require_access_view()?;
        known.check_role(&role)?;

        let replaced =
            known.roles.get(&role).into_iter().flatten().find(|old| old.covers_exactly(&key.0, &range_end.0));
        let mut reason = format!("{access} access to {}", describe_range(&key.0, &range_end.0));
        if let Some(old) = replaced
            && old.access != access
        {
            reason.push_str(&format!(", instead of {}", describe_permission(old)));
        }

        let action = AccessChange::GrantPermission { role, access, key, range_end };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason).with_access_refusals(known))
    }
}

args! {
    pub struct RoleRevokeArgs(
        /// Name of the role.
        role: String,
        /// Key that the permission covers.
        key: Option<KeyBytes>,
    ) {
        /// Revoke the permission for all keys with this prefix.
        prefix: Option<KeyBytes>,
        /// Revoke the permission for this key and all keys after it.
        from: Option<KeyBytes>,
        /// Revoke the permission for the range from the given key up to, but not including, this key.
        range_end: Option<KeyBytes>,
        /// Revoke the permission for all keys. Permissions for specific keys or ranges are kept.
        all: bool,
        /// Do nothing if the role or the permission does not exist.
        if_exists: bool,
    }
}

pub(crate) struct RoleRevoke;

impl ClusterChange for RoleRevoke {
    const SPEC: OperationSpec = OperationSpec {
        name: "role revoke",
        summary: "Revoke a role's access to keys.",
        details: "The command revokes a single permission, which must match one that `role list` shows. Other \
                  permissions of the role may still cover the same keys.",
        search: &["etcdctl", "revoke-permission", "auth", "permission", "rbac", "remove", "deny"],
        examples: &[example!("Revoke access to all keys with a prefix", role = "reader", prefix = "/config/")],
        listed_by: &[("role", "role list")],
        ..changes(Capability::Auth)
    };
    type Args = RoleRevokeArgs;
    type Inputs = RoleRevokeArgs;

    async fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: RoleRevokeArgs,
    ) -> Result<RoleRevokeArgs> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(
        view: &ClusterView,
        RoleRevokeArgs { role, key, prefix, from, range_end, all, if_exists }: RoleRevokeArgs,
    ) -> Result<ChangePlan> {
        let (key, range_end) = KeyRangeArgs { key, range_end, prefix, from, all }.to_range()?;
        let access = view.require_access_view()?;
        let known = access.roles.get(&role).map(Vec::as_slice).unwrap_or_default();

        let Some(permission) = known.iter().find(|known| known.covers_exactly(&key.0, &range_end.0)) else {
            if if_exists {
                return Ok(ChangePlan::new(Self::SPEC.name, view));
            }
            access.check_role(&role)?;
            let known = known.iter().map(describe_permission).collect();
            return Err(PermissionNotFound { role, keys: describe_range(&key.0, &range_end.0), known }.into());
        };

        let reason = describe_permission(permission);
        // etcd compares the stored bytes.
        let key = KeyBytes(permission.key.clone());
        let range_end = KeyBytes(permission.range_end.clone());
        let action = AccessChange::RevokePermission { role, key, range_end };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason).with_access_refusals(access))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the role {role} has no permission that is defined for {keys}")]
#[info(code = "permission_not_found", argument = "key", sent = SendState::Never)]
#[help(if known.is_empty(), "the role has no permissions at all")]
#[help("the role has these permissions: {}", known.join("; "))]
struct PermissionNotFound {
    role: String,
    keys: String,
    known: Vec<String>,
}

// The keys of a permission, as arguments and in words. The scopes are those of `role list`.

/// End of a range without an end, and the first key of the store.
const ZERO_KEY: [u8; 1] = [0];

/// The arguments that select the keys of a permission. Only one selection may be given.
struct KeyRangeArgs {
    key: Option<KeyBytes>,
    range_end: Option<KeyBytes>,
    prefix: Option<KeyBytes>,
    from: Option<KeyBytes>,
    all: bool,
}

impl KeyRangeArgs {
    /// Returns the first key and the end of the range, as etcd stores them.
    fn to_range(&self) -> Result<(KeyBytes, KeyBytes), BadArgument> {
        let given = [self.key.is_some(), self.prefix.is_some(), self.from.is_some(), self.all];
        let help = "pass a key, `--prefix`, `--from` or `--all`";
        if given.iter().filter(|given| **given).count() > 1 {
            return Err(BadArgument::invalid("key", "conflicts with another way to select keys", help));
        }

        if let Some(key) = &self.key {
            if key.0.is_empty() {
                return Err(BadArgument::invalid("key", "is empty", help));
            }
            if self.range_end.as_ref().is_some_and(|end| end <= key) {
                let problem = "must be greater than the first key of the range";
                return Err(BadArgument::invalid("range_end", problem, "pass the first key after the range"));
            }
            return Ok((key.clone(), self.range_end.clone().unwrap_or_default()));
        }
        if self.range_end.is_some() {
            let problem = "requires the first key of the range";
            return Err(BadArgument::invalid("range_end", problem, "also pass the key at which the range starts"));
        }

        // An unset variable must not select all keys.
        for (argument, given) in [("prefix", &self.prefix), ("from", &self.from)] {
            if given.as_ref().is_some_and(|key| key.0.is_empty()) {
                return Err(BadArgument::invalid(argument, "is empty", "to select all keys, pass `--all`"));
            }
        }

        if let Some(prefix) = &self.prefix {
            Ok((prefix.clone(), KeyBytes(prefix_end(&prefix.0))))
        } else if let Some(from) = &self.from {
            Ok((from.clone(), KeyBytes(ZERO_KEY.into())))
        } else if self.all {
            Ok((KeyBytes(ZERO_KEY.into()), KeyBytes(ZERO_KEY.into())))
        } else {
            Err(BadArgument::invalid("key", "is missing", help))
        }
    }
}

/// Describes the keys of a permission.
fn describe_range(key: &[u8], range_end: &[u8]) -> String {
    let text = |key: &[u8]| escape_word(&String::from_utf8_lossy(key));
    match (key, range_end) {
        ([] | [0], [0]) => "all keys".to_owned(),
        (key, []) => format!("the key {}", text(key)),
        (key, [0]) => format!("all keys from {} onward", text(key)),
        (key, end) if prefix_end(key) == end => format!("all keys with the prefix {}", text(key)),
        (key, end) => format!("the keys from {} up to {}", text(key), text(end)),
    }
}

fn describe_permission(permission: &PermissionRecord) -> String {
    format!("{} access to {}", permission.access, describe_range(&permission.key, &permission.range_end))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::ops::user::tests::{approve, view_with_users};

    #[rstest]
    #[case(b"a", b"", PermissionScope::Key)]
    #[case(b"a", b"b", PermissionScope::Prefix)]
    #[case(b"/a/", b"/a0", PermissionScope::Prefix)]
    #[case(b"a", b"\0", PermissionScope::From)]
    #[case(b"", b"\0", PermissionScope::From)]
    #[case(b"a", b"c", PermissionScope::Range)]
    fn range_end_determines_the_scope(#[case] key: &[u8], #[case] end: &[u8], #[case] scope: PermissionScope) {
        let record = schema::PermissionRecord { access: KeyAccess::Read, key: key.to_vec(), range_end: end.to_vec() };
        let row = to_role_permission(record);
        assert_eq!((row.scope, row.range_end.is_some()), (scope, scope == PermissionScope::Range));
    }

    #[test]
    fn plan_names_the_users_and_root_stays() {
        let delete = |enabled, role: &str| {
            let view = view_with_users(enabled, "");
            approve(&view, RoleDelete::plan(&view, RoleDeleteArgs { role: role.to_owned(), if_exists: false }))
                .map_err(|error| error.code())
        };
        assert_eq!(delete(true, "reader").unwrap(), "delete_role: these users lose the role: ann");
        assert_eq!(delete(true, "root"), Err("server_would_refuse"));
        assert_eq!(delete(false, "root"), Err("last_root"));
        assert_eq!(delete(false, "writer"), Err("role_not_found"));
    }

    #[test]
    fn plan_names_the_keys_and_the_replaced_access() {
        let view = view_with_users(true, "root");
        let grant = |access, prefix: &str| {
            let key = None;
            let from = None;
            let range_end = None;
            let all = false;
            let prefix = Some(KeyBytes(prefix.into()));
            let args = RoleGrantArgs { role: "reader".to_owned(), key, access, prefix, from, range_end, all };
            approve(&view, RoleGrant::plan(&view, args)).unwrap()
        };
        assert_eq!(grant(KeyAccess::Write, "/b/"), "grant_permission: write access to all keys with the prefix /b/");
        assert!(grant(KeyAccess::Write, "/a/").ends_with("instead of read access to all keys with the prefix /a/"));
    }

    #[test]
    fn only_an_existing_permission_is_revoked() {
        let view = view_with_users(true, "root");
        let revoke = |prefix: &str| {
            let key = None;
            let from = None;
            let range_end = None;
            let all = false;
            let prefix = Some(KeyBytes(prefix.into()));
            approve(
                &view,
                RoleRevoke::plan(
                    &view,
                    RoleRevokeArgs { role: "reader".to_owned(), key, prefix, from, range_end, all, if_exists: false },
                ),
            )
        };
        assert_eq!(revoke("/a/").unwrap(), "revoke_permission: read access to all keys with the prefix /a/");
        // Without the last slash it is another permission.
        let error = revoke("/a").unwrap_err();
        assert_eq!(error.code(), "permission_not_found");
        assert!(error.help().unwrap().contains("/a/"), "{error:?}");
    }

    // The keys of a permission, as arguments and in words. The scopes are those of `role list`.

    fn range(given: [Option<&str>; 4], all: bool) -> Result<String, String> {
        let [key, range_end, prefix, from] = given.map(|text| text.map(|text| KeyBytes(text.into())));
        let range = KeyRangeArgs { key, range_end, prefix, from, all }.to_range();
        range.map(|(key, end)| describe_range(&key.0, &end.0)).map_err(|error| error.to_string())
    }

    #[rstest]
    #[case([Some("/a"), None, None, None], false, "the key /a")]
    #[case([Some("/a"), Some("/c"), None, None], false, "the keys from /a up to /c")]
    #[case([None, None, Some("/a/"), None], false, "all keys with the prefix /a/")]
    #[case([None, None, None, Some("/a")], false, "all keys from /a onward")]
    #[case([None, None, None, None], true, "all keys")]
    fn one_argument_selects_the_keys(#[case] given: [Option<&str>; 4], #[case] all: bool, #[case] expected: &str) {
        assert_eq!(range(given, all).unwrap(), expected);
    }

    #[rstest]
    #[case([None, None, None, None], false)]
    #[case([Some(""), None, None, None], false)]
    #[case([None, None, Some(""), None], false)]
    #[case([None, None, None, Some("")], false)]
    #[case([Some("/a"), None, None, None], true)]
    #[case([Some("/c"), Some("/a"), None, None], false)]
    #[case([None, Some("/a"), None, None], false)]
    #[case([None, None, Some("/a"), Some("/a")], false)]
    fn invalid_key_selections_are_refused(#[case] given: [Option<&str>; 4], #[case] all: bool) {
        assert!(range(given, all).is_err());
    }
}
