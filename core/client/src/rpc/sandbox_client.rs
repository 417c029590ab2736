//! Unguarded calls for test clusters. Only `sandbox` may use them.

use std::time::Instant;

use super::call::CallKind;
use super::node::Node;
use crate::error::Result;

/// Calls to a [`Node`] of a sandbox.
pub struct SandboxClient<'a> {
    pub(super) node: &'a Node,
}

impl SandboxClient<'_> {
    /// Writes a key.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn put_key(&self, key: &str, value: &str, deadline: Instant) -> Result<()> {
        let ask = || {
            let mut kv = self.node.client.kv_client();
            async move { kv.put(key, value, None).await }
        };
        let answer = self.node.call("Put", CallKind::Change, deadline, ask).await?.0;
        Ok(self.node.check_header(answer.header).map(drop)?)
    }

    /// Creates a user with the role root, and enables authentication.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn enable_auth(&self, user: &str, password: &str, deadline: Instant) -> Result<()> {
        let auth = || self.node.client.auth_client();
        let add = || {
            let mut auth = auth();
            async move { auth.user_add(user, password, None).await }
        };
        self.node.call("UserAdd", CallKind::Change, deadline, add).await?;
        let grant = || {
            let mut auth = auth();
            // The role root always exists and has all permissions.
            async move { auth.user_grant_role(user, "root").await }
        };
        self.node.call("UserGrantRole", CallKind::Change, deadline, grant).await?;
        let enable = || {
            let mut auth = auth();
            async move { auth.auth_enable().await }
        };
        self.node.call("AuthEnable", CallKind::Change, deadline, enable).await?;
        Ok(())
    }
}
