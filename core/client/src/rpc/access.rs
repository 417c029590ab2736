//! Reads users and roles. etcd has one request for their names, and one for each of them.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::{Cluster, Node};
use crate::error::Result;
use crate::format::schema::RoleRecord;

/// The most requests at a time, if there is one for each item of a list.
pub const PARALLEL_REQUESTS: usize = 64;

impl Cluster {
    /// Returns the wanted users, each with its roles.
    ///
    /// # Errors
    /// A request failed.
    pub async fn read_users(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<(String, Vec<String>)>> {
        let deadline = self.call_deadline();
        let names = self.read_any(deadline, |node: Arc<Node>| async move { node.user_names(deadline).await }).await?;

        let reads = names.iter().filter(|name| is_wanted(name)).map(|name| {
            let deadline = self.call_deadline();
            self.read_any(
                deadline,
                move |node| async move { Ok((name.clone(), node.user_roles(name, deadline).await?)) },
            )
        });
        stream::iter(reads).buffered(PARALLEL_REQUESTS).try_collect().await
    }

    /// Returns the wanted roles.
    ///
    /// # Errors
    /// A request failed.
    pub async fn read_roles(&self, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<RoleRecord>> {
        let deadline = self.call_deadline();
        let names = self.read_any(deadline, |node: Arc<Node>| async move { node.role_names(deadline).await }).await?;

        let reads = names.iter().filter(|name| is_wanted(name)).map(|name| {
            let deadline = self.call_deadline();
            self.read_any(deadline, move |node| async move { node.role_permissions(name, deadline).await })
        });
        stream::iter(reads).buffered(PARALLEL_REQUESTS).try_collect().await
    }
}
