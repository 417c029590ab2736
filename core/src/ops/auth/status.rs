//! The operation `auth status`.

use std::sync::Arc;

use crate::ops::prelude::*;
use crate::rpc::Node;
use crate::units::escape_word;

record! {
    /// Authentication of a cluster.
    pub struct AuthReport {
        /// True if authentication is enabled. Otherwise everybody who reaches the members has full access.
        enabled: bool,
        /// User of this connection; null if it has none.
        user: Option<String>,
    }
}

pub struct AuthStatus;

impl Operation for AuthStatus {
    const CARD: OperationCard = OperationCard {
        name: "auth status",
        summary: "Show whether authentication is enabled.",
        details: "`user list` and `role list` show who may do what.",
        search: &["etcdctl", "login", "rbac", "security"],
        examples: &[example!("Check whether users need a password")],
        ..READS
    };
    type Args = NoArgs;
    type Report = AuthReport;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<AuthReport> {
        let cluster = ctx.require_cluster()?;
        let deadline = cluster.call_deadline();
        let ask = |node: Arc<Node>| async move { node.is_auth_enabled(deadline).await };
        let enabled = cluster.read_any(deadline, ask).await?;
        Ok(AuthReport { enabled, user: cluster.profile().user.as_ref().map(|user| escape_word(&user.name)) })
    }
}
