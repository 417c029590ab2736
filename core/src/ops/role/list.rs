//! The operation `role list`.

use futures_util::future::try_join_all;

use crate::format::schema::{self, ClusterRecords, KeyAccess};
use crate::offline;
use crate::ops::prelude::*;
use crate::units::{KeyBytes, escape_word};

choice! {
    /// Keys that a permission covers.
    pub enum PermissionScope {
        /// A single key.
        Key = "key",
        /// All keys with this prefix.
        Prefix = "prefix",
        /// The key and all keys after it.
        From = "from",
        /// The keys from the first up to the second, without the second.
        Range = "range",
    }
}

record! {
    /// A permission of a role.
    pub struct RolePermission {
        /// Access: read, write or readwrite.
        access: KeyAccess,
        /// Covered keys: the key alone (key), keys with this prefix (prefix), keys from it on (from), or keys up to range_end (range).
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
    /// Adds the permission of the role root, which servers before 3.6 and files leave out (rootPerm in auth/store.go).
    fn new(mut role: schema::RoleRecord) -> Self {
        let all = schema::PermissionRecord { access: KeyAccess::ReadWrite, key: Vec::new(), range_end: vec![0] };
        if role.name == "root" && !role.permissions.contains(&all) {
            role.permissions.push(all);
        }
        RoleRow {
            name: escape_word(&role.name),
            permissions: role.permissions.into_iter().map(to_role_permission).collect(),
        }
    }
}

fn to_role_permission(record: schema::PermissionRecord) -> RolePermission {
    let schema::PermissionRecord { access, key, range_end } = record;
    let scope = match range_end.as_slice() {
        [] => PermissionScope::Key,
        [0] => PermissionScope::From,
        end if !key.is_empty() && crate::rpc::prefix_end(&key) == end => PermissionScope::Prefix,
        _ => PermissionScope::Range,
    };
    let range_end = (scope == PermissionScope::Range).then_some(KeyBytes(range_end));
    RolePermission { access, scope, key: KeyBytes(key), range_end }
}

pub struct RoleList;

impl Operation for RoleList {
    const CARD: OperationCard = OperationCard {
        name: "role list",
        summary: "List roles and their permissions.",
        details: "The role root has full access. It is shown so even if etcd stores no permission for it.",
        search: &["etcdctl", "auth", "permissions", "rbac"],
        target: OperationTarget::ClusterOrFile,
        examples: &[example!("List the roles"), example!("List the roles in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<RoleRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<RoleRow>> {
        let roles = match ctx.read_source()? {
            ReadSource::File(path) => offline::read_file(ctx, "db", path, ClusterRecords::read_all).await?.roles,
            ReadSource::Cluster(cluster) => {
                let deadline = cluster.call_deadline();
                let read = |node: std::sync::Arc<crate::rpc::Node>| async move {
                    let names = node.role_names(deadline).await?;
                    try_join_all(names.iter().map(|name| node.role_permissions(name, deadline))).await
                };
                cluster.read_any(deadline, read).await?
            }
        };
        Ok(roles.into_iter().map(RoleRow::new).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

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
}
