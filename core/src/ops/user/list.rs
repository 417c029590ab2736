//! The operation `user list`.

use futures_util::future::try_join_all;

use crate::format::schema::ClusterRecords;
use crate::offline;
use crate::ops::prelude::*;
use crate::units::escape_word;

record! {
    /// A user.
    pub struct UserRow {
        /// User name.
        name: String,
        /// Roles of the user.
        roles: Vec<String>,
        /// True if the user has a password, false if a certificate is needed. Null for a cluster, which does not report it.
        has_password: Option<bool>,
    }
}

impl UserRow {
    fn new(name: &str, roles: &[String], has_password: Option<bool>) -> Self {
        let roles = roles.iter().map(|role| escape_word(role)).collect();
        UserRow { name: escape_word(name), roles, has_password }
    }
}

pub struct UserList;

impl Operation for UserList {
    const CARD: OperationCard = OperationCard {
        name: "user list",
        summary: "List users and their roles.",
        details: "Passwords and their hashes are never shown. Users can exist while authentication is disabled.",
        search: &["etcdctl", "auth", "accounts", "rbac"],
        target: OperationTarget::ClusterOrFile,
        examples: &[example!("List the users"), example!("List the users in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<UserRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<UserRow>> {
        let cluster = match ctx.read_source()? {
            ReadSource::Cluster(cluster) => cluster,
            ReadSource::File(path) => {
                let records = offline::read_file(ctx, "db", path, ClusterRecords::read_all).await?;
                let users = records.users.iter();
                return Ok(users.map(|user| UserRow::new(&user.name, &user.roles, Some(user.has_password))).collect());
            }
        };
        let deadline = cluster.call_deadline();
        let read = |node: std::sync::Arc<crate::rpc::Node>| async move {
            let users = node.user_names(deadline).await?;
            let roles = users.iter().map(|user| node.user_roles(user, deadline));
            let roles = try_join_all(roles).await?;
            Ok(users.iter().zip(roles).map(|(user, roles)| UserRow::new(user, &roles, None)).collect())
        };
        cluster.read_any(deadline, read).await
    }
}
