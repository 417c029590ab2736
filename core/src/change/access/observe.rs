//! Observation of users, roles and leases, for the changes that need them.

use std::sync::Arc;

use futures_util::future::{try_join, try_join_all};

use super::AccessView;
use super::lease::LeaseView;
use crate::change::observe::{ObserveDepth, observe_cluster};
use crate::change::observe_keys::find_storage_prefixes;
use crate::change::plan::ChangeAction;
use crate::change::view::ClusterView;
use crate::context::CallContext;
use crate::error::{Error, Result};
use crate::id::LeaseId;
use crate::rpc::{Cluster, Node, find_certificate_user};

/// Observes a cluster, with the users, roles or leases that an action changes.
pub(crate) async fn observe_for(cluster: &Arc<Cluster>, action: &ChangeAction) -> Result<ClusterView> {
    let mut view = observe_cluster(cluster, ObserveDepth::Reads).await?;
    match action {
        ChangeAction::Access(_) => view.inputs.access = Some(observe_access(cluster).await?),
        ChangeAction::RevokeLease { id } => view.inputs.lease = Some(observe_lease(cluster, *id).await?),
        _ => {}
    }
    Ok(view)
}

/// Adds the users and roles to the inputs of a plan.
pub(crate) async fn add_access_inputs(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    view.inputs.access = Some(observe_access(ctx.require_cluster()?).await?);
    Ok(())
}

/// Like [`add_access_inputs`], for a change that can lock API servers of Kubernetes out.
pub(crate) async fn add_lockout_inputs(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    let cluster = ctx.require_cluster()?;
    let access = observe_access(cluster).await?;
    view.inputs.access = Some(AccessView { kubernetes: find_storage_prefixes(cluster).await?, ..access });
    Ok(())
}

/// Reads all users and roles. With authentication, this needs the role root.
pub(crate) async fn observe_access(cluster: &Arc<Cluster>) -> Result<AccessView> {
    let deadline = cluster.call_deadline();
    let ask = |node: Arc<Node>| async move {
        let auth_enabled = node.is_auth_enabled(deadline).await?;
        let users = async {
            let names = node.user_names(deadline).await?;
            let roles = try_join_all(names.iter().map(|name| node.user_roles(name, deadline))).await?;
            Ok::<_, Error>(names.into_iter().zip(roles).collect())
        };
        let roles = async {
            let names = node.role_names(deadline).await?;
            let roles = try_join_all(names.iter().map(|name| node.role_permissions(name, deadline))).await?;
            Ok::<_, Error>(roles.into_iter().map(|role| (role.name, role.permissions)).collect())
        };
        let (users, roles) = try_join(users, roles).await?;
        Ok(AccessView { auth_enabled, users, roles, ..AccessView::default() })
    };
    let caller = cluster.profile().user.as_ref().map(|user| user.name.clone());
    Ok(AccessView {
        caller,
        certificate: find_certificate_user(cluster.profile()),
        ..cluster.read_any(deadline, ask).await?
    })
}

/// Reads a lease and the names of its keys.
pub(crate) async fn observe_lease(cluster: &Arc<Cluster>, id: LeaseId) -> Result<LeaseView> {
    let deadline = cluster.call_deadline();
    let keys = cluster.read_any(deadline, |node: Arc<Node>| async move { node.lease_keys(id, deadline).await }).await?;
    Ok(LeaseView { id, keys })
}
