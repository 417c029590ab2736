//! Users, roles and authentication as a change sees them, and the refusals of changes that would lock a client out.

use std::sync::Arc;

use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::StagingDir;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_client::profile::{SecretText, UserCredentials};
use etcdsh_client::rpc::{
    Cluster, Node, ReadConsistency, covers_range, find_certificate_user, find_reader, prefix_end,
};
use etcdsh_observe::access::{AccessView, LoginCheck, ROOT};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::keys::label_key;
use etcdsh_observe::prediction::predict_access;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::snapshot::save_snapshot;
use etcdsh_observe::view::ClusterView;
use etcdsh_storage::format::schema::{KeyAccess, PermissionRecord, read_password_hash};
use etcdsh_storage::format::store::open_store;
use etcdsh_storage::kube::storage_key::COMPACTION_KEY;
use futures_util::future::try_join;

use crate::ChangePlan;
use crate::actions::ChangeAction;
use crate::plan::keys::find_storage_prefixes;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the user {user:?} already exists")]
#[info(code = "user_exists", argument = "name", sent = SendState::Never)]
#[help(
    "pass `--if-missing` to accept that; to change the user's password, run `user password {}`",
    quote_argument(user)
)]
pub struct UserExists {
    pub user: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the user {user:?} was created without a password, so etcd would ignore a new password")]
#[info(code = "user_without_password", argument = "name", sent = SendState::Never)]
#[help(self.suggest_new_user())]
pub struct UserWithoutPassword {
    pub user: String,
    pub roles: Vec<String>,
    /// True if the user is root or the caller, and so cannot be deleted.
    pub is_needed: bool,
}

impl UserWithoutPassword {
    fn suggest_new_user(&self) -> Option<String> {
        let user = if self.is_needed { "NAME".to_owned() } else { quote_argument(&self.user) };
        let grants: String =
            self.roles.iter().map(|role| format!(", `user grant {user} {}`", quote_argument(role))).collect();
        Some(if self.is_needed {
            format!("add another user with a password: `user add {user}`{grants}")
        } else {
            format!("delete the user and add it again: `user delete {user}`, `user add {user}`{grants}")
        })
    }
}

/// Adds the users and roles to the inputs of a plan.
pub async fn add_access_inputs(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    if ctx.replay().is_some() {
        return add_lockout_inputs(ctx, view).await;
    }

    view.inputs.access = Some(predict_access(ctx, observe_access(ctx.require_cluster()?).await?));
    Ok(())
}

/// Like [`add_access_inputs`], for a change that can lock out Kubernetes API servers.
pub async fn add_lockout_inputs(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    view.inputs.access = Some(predict_access(ctx, observe_lockout(ctx).await?));
    Ok(())
}

/// The name of the following result in a recording.
pub const USERS_AND_ROLES: &str = "users and roles";

pub async fn observe_lockout(ctx: &CallContext<'_>) -> Result<AccessView> {
    if let Some(replay) = ctx.replay() {
        return replay.recall(USERS_AND_ROLES);
    }

    let cluster = ctx.require_cluster()?;
    let access = observe_access(cluster).await?;
    Ok(AccessView { kubernetes: find_storage_prefixes(cluster).await?, ..access })
}

/// Reads all users and roles. With authentication, this needs the root role.
pub async fn observe_access(cluster: &Arc<Cluster>) -> Result<AccessView> {
    observe_some_access(cluster, &|_| true).await
}

/// Reads the users and roles with some names. The view lacks all others.
pub(crate) async fn observe_some_access(cluster: &Cluster, is_wanted: &dyn Fn(&str) -> bool) -> Result<AccessView> {
    let deadline = cluster.call_deadline();
    let ask = |node: Arc<Node>| async move { node.is_auth_enabled(deadline).await };
    let auth_enabled = cluster.read_any(deadline, ask).await?;
    let (users, roles) = try_join(cluster.read_users(is_wanted), cluster.read_roles(is_wanted)).await?;

    Ok(AccessView {
        auth_enabled,
        users: users.into_iter().collect(),
        roles: roles.into_iter().map(|role| (role.name, role.permissions)).collect(),
        caller: cluster.profile().user.as_ref().map(|user| user.name.clone()),
        certificate: find_certificate_user(cluster.profile()),
        ..AccessView::default()
    })
}

impl ChangePlan {
    /// Adds the refusals of all steps that take access away from the caller or from Kubernetes, or the last way to
    /// enable authentication.
    #[must_use]
    pub fn with_access_refusals(mut self, access: &AccessView) -> Self {
        let mut after = access.clone();
        for step in &self.steps {
            if let ChangeAction::Access(change) = &step.action {
                after.apply(change);
            }
        }

        self.refusals.extend(refuse_own_loss(access, &after));
        self.refusals.extend(refuse_root_loss(access, &after));
        self.refusals.extend(refuse_api_server_loss(access, &after));
        self
    }
}

/// Refuses to take the caller's own access away. The caller could then not revert the change.
fn refuse_own_loss(before: &AccessView, after: &AccessView) -> Option<StepRefusal> {
    let caller = match (before.caller.as_deref(), before.certificate.as_deref()) {
        (Some(user), _) => user,
        // etcd itself protects root.
        (None, Some(name)) if before.auth_enabled && name != ROOT => name,
        _ => return None,
    };
    if !before.users.contains_key(caller) {
        return None;
    }

    let lost = if !after.users.contains_key(caller) {
        format!("the change would delete the user {caller}, which this connection uses")
    } else if before.has_role(caller, ROOT) && !after.has_role(caller, ROOT) {
        format!("the change would revoke the root role from the user {caller}, which this connection uses")
    } else {
        return None;
    };
    Some(refusal(RefusalCode::OwnAccess, lost, "use `--user` to connect as another user that has the root role"))
}

/// Refuses to take the root role from the root user. etcd needs both to enable authentication, and protects them only
/// while it is enabled.
fn refuse_root_loss(before: &AccessView, after: &AccessView) -> Option<StepRefusal> {
    if !before.has_role(ROOT, ROOT) || after.has_role(ROOT, ROOT) {
        return None;
    }

    if before.auth_enabled {
        let message =
            "etcd would reject the request: the root user must have the root role while authentication is enabled";
        let remedy = "to make the change anyway, run `auth disable` first";
        return Some(refusal(RefusalCode::ServerWouldRefuse, message, remedy));
    }

    let message = "authentication could no longer be enabled, because etcd requires a root user with the root role";
    Some(refusal(
        RefusalCode::LastRoot,
        message,
        "keep the root user and the root role; they have no effect while authentication is disabled",
    ))
}

/// Refuses to enable authentication if no client could log in as root afterwards.
pub fn refuse_lockout(access: &AccessView) -> Option<StepRefusal> {
    if access.auth_enabled {
        return None;
    }

    if !access.users.contains_key(ROOT) {
        let message = "etcd would reject the request: the root user does not exist";
        let remedy = "run `user add root`, then `user grant root root`";
        return Some(refusal(RefusalCode::ServerWouldRefuse, message, remedy));
    }
    if !access.has_role(ROOT, ROOT) {
        let message = "etcd would reject the request: the root user does not have the root role";
        return Some(refusal(RefusalCode::ServerWouldRefuse, message, "run `user grant root root`"));
    }

    refuse_unverified_login(access)
}

/// Refuses unless the caller is shown to be able to log in with the root role.
fn refuse_unverified_login(access: &AccessView) -> Option<StepRefusal> {
    let caller = access.caller.as_deref().unwrap_or_default();
    let named = escape_word(access.certificate.as_deref().unwrap_or_default());
    let (message, remedy) = match &access.login {
        Some(LoginCheck::Accepted) if access.has_role(caller, ROOT) => return None,
        Some(LoginCheck::Accepted) => {
            (format!("the current user, {caller}, does not have the root role"), "pass `--user root`".to_owned())
        }
        Some(LoginCheck::WrongPassword) => (
            format!("the password given for the user {caller} is incorrect"),
            format!("pass the correct password, or set a new one with `user password {}`", quote_argument(caller)),
        ),
        Some(LoginCheck::NoPassword) => (
            format!("the user {caller} has no password, so it can log in only with a certificate"),
            "connect as another user that has the root role; a certificate is accepted only if every member runs with \
             --client-cert-auth"
            .to_owned(),
        ),
        Some(LoginCheck::Unknown(reason)) => {
            (format!("the password of the user {caller} could not be checked: {reason}"), "try again".to_owned())
        }
        None if access.certificate.as_ref().is_some_and(|name| access.has_role(name, ROOT)) => (
            format!(
                "the client certificate identifies the user {named}, who has the root role, but the members are \
                 not known to accept certificate authentication"
            ),
            "check that every member runs with --client-cert-auth".to_owned(),
        ),
        None => (
            "no user was given for this connection, so logging in as root could not be verified".to_owned(),
            "pass `--user root` with `--password-file`. If root logs in with a certificate, every member must run with \
             --client-cert-auth"
            .to_owned(),
        ),
    };
    Some(refusal(RefusalCode::LoginUnverified, message, remedy))
}

/// Refuses to enable authentication if the caller's certificate certainly gives no access afterwards.
pub fn refuse_certificate(access: &AccessView) -> Option<StepRefusal> {
    let name = access.certificate.as_deref()?;
    if !access.is_ready_for_auth() || access.has_role(name, ROOT) {
        return None;
    }

    let message = format!(
        "this connection would be locked out: its client certificate identifies the user {}, who does not have the \
         root role",
        escape_word(name)
    );
    let remedy = format!("to keep access with this certificate, run {}", list_root_grants(access, name));
    Some(refusal(RefusalCode::OwnAccess, message, remedy))
}

/// Returns the commands that give the root role to the name in a certificate.
fn list_root_grants(access: &AccessView, name: &str) -> String {
    let user = quote_argument(name);
    let add =
        if access.users.contains_key(name) { String::new() } else { format!("`user add {user} --no-password` and ") };
    format!("{add}`user grant {user} root`")
}

/// The common name in the certificate of kubeadm's API servers.
const KUBEADM_USER: &str = "kube-apiserver-etcd-client";

/// Returns the permissions of all roles of a user.
fn list_permissions<'a>(access: &'a AccessView, user: &str) -> Vec<&'a PermissionRecord> {
    access.users.get(user).into_iter().flatten().filter_map(|role| access.roles.get(role)).flatten().collect()
}

/// The keys that a user may read and write, of those that API servers need.
struct ApiServerAccess {
    objects: bool,
    compaction_key: bool,
}

fn rate_api_server_access(access: &AccessView, user: &str, prefix: &[u8]) -> ApiServerAccess {
    let directory = [prefix, b"/"].concat();
    let permissions = list_permissions(access, user);
    let covers = |key: &[u8], end: &[u8]| {
        access.has_role(user, ROOT) || covers_range(&permissions, KeyAccess::ReadWrite, key, end)
    };
    ApiServerAccess {
        objects: covers(&directory, &prefix_end(&directory)),
        compaction_key: covers(COMPACTION_KEY, &[]),
    }
}

/// Returns the users that seem to be API servers: etcd does not tell who its clients are. They have a name that
/// distributions use, or a permission that was made for the storage prefix.
fn list_api_servers<'a>(access: &'a AccessView, prefix: &[u8]) -> Vec<&'a str> {
    let is_for_prefix = |permission: &&PermissionRecord| {
        permission.access != KeyAccess::Read && permission.key.strip_suffix(b"/").unwrap_or(&permission.key) == prefix
    };
    let is_named = |user: &&str| user.contains("apiserver") || ["etcd-client", "kubernetes"].contains(user);
    let users = access.users.keys().map(String::as_str);
    users.filter(|user| is_named(user) || list_permissions(access, user).iter().any(is_for_prefix)).collect()
}

/// Refuses to enable authentication if Kubernetes API servers could not log in. They have certificates, and no
/// passwords.
pub fn refuse_api_server_lockout(view: &ClusterView, access: &AccessView) -> Option<StepRefusal> {
    if access.auth_enabled {
        return None;
    }

    let has_tls =
        view.members.iter().flat_map(|listed| &listed.member.client_urls).any(|url| !url.starts_with("http://"));
    let has_user = |prefix: &[u8]| {
        list_api_servers(access, prefix).iter().any(|user| {
            let granted = rate_api_server_access(access, user, prefix);
            granted.objects && granted.compaction_key
        })
    };
    let prefix = access.kubernetes.iter().find(|prefix| !has_tls || !has_user(prefix))?;

    let user = list_api_servers(access, prefix).first().copied().unwrap_or(KUBEADM_USER);
    let keys = label_key(prefix);
    let commands = list_root_grants(access, user);
    if has_tls {
        let message = format!(
            "Kubernetes API servers use this cluster and would stop working, because they have no etcd user \
             with access to {keys}/ and compact_rev_key"
        );
        let remedy = format!(
            "first grant access to the common name in the API servers' --etcd-certfile; if that name is {}, \
             run {commands}",
            escape_word(user)
        );
        return Some(refusal(RefusalCode::KubernetesAccess, message, remedy));
    }

    let message = format!(
        "Kubernetes API servers use {keys}/ in this cluster and would stop working, because they cannot \
         log in without TLS"
    );
    let remedy = "start the members with https client URLs and --client-cert-auth, and add a user for the name in the \
                  API servers' certificate first";
    Some(refusal(RefusalCode::KubernetesAccess, message, remedy))
}

/// Refuses to take access from a user that Kubernetes API servers may log in as.
fn refuse_api_server_loss(before: &AccessView, after: &AccessView) -> Option<StepRefusal> {
    if !before.auth_enabled {
        return None;
    }

    for prefix in &before.kubernetes {
        let has_objects = |user: &&str| rate_api_server_access(before, user, prefix).objects;
        let mut users: Vec<&str> = list_api_servers(before, prefix).into_iter().filter(has_objects).collect();
        if users.is_empty() {
            users = before.users.keys().map(String::as_str).filter(has_objects).collect();
        }

        users.retain(|user| {
            let old = rate_api_server_access(before, user, prefix);
            let new = rate_api_server_access(after, user, prefix);
            let loses_compaction_key = old.compaction_key && !new.compaction_key;
            !new.objects || loses_compaction_key
        });
        if users.is_empty() {
            continue;
        }

        let names = escape_word(&users.join(", "));
        let keys = label_key(prefix);
        let message = format!(
            "Kubernetes API servers may log in as {names}, who would lose access to {keys}/ or compact_rev_key"
        );
        let remedy = "check that no API server has this user as the common name in its --etcd-certfile, or first \
             grant the same access through another role";
        return Some(refusal(RefusalCode::KubernetesAccess, message, remedy));
    }
    None
}

// While authentication is disabled, etcd checks no password. So the hash of the password is read from a snapshot. This
// changes nothing, unlike a trial with authentication enabled, which could leave no user who may disable it again.

/// Checks the password of this connection's user.
pub async fn check_login(ctx: &CallContext<'_>, view: &ClusterView, user: &UserCredentials) -> LoginCheck {
    // The store lacks what the earlier steps of a script's dry run have set.
    if let Some(predicted) = view.inputs.access.as_ref().and_then(|access| access.login.clone()) {
        if predicted == LoginCheck::Accepted {
            let name = escape_word(&user.name);
            ctx.warn(format!("an earlier step sets the password of {name}, so only the real run checks the login"));
        }
        return predicted;
    }

    match compare_hash(ctx, view, user).await {
        Ok(checked) => checked,
        Err(error) => LoginCheck::Unknown(error.to_single_line()),
    }
}

/// The largest database that is read only to see whether a user has a password.
const MAX_READ_BYTES: i64 = 100_000_000;

/// Returns whether a user is known to have been added without a password.
pub async fn lacks_password(ctx: &CallContext<'_>, view: &ClusterView, name: &str) -> Result<bool> {
    if view.require_access_view()?.auth_enabled {
        let cluster = ctx.require_cluster()?;
        let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
        return Ok(node.lacks_password(name, cluster.call_deadline()).await);
    }

    if view.statuses().all(|status| status.db_size <= MAX_READ_BYTES) {
        let user = UserCredentials { name: name.to_owned(), password: SecretText::new(String::new()) };
        if let Ok(login) = compare_hash(ctx, view, &user).await {
            return Ok(login == LoginCheck::NoPassword);
        }
    }

    let message = "could not check whether the user was created without a password; in that case, etcd ignores the \
         new password";
    ctx.send_event(&OperationEvent::Warning { message: message.to_owned() });
    Ok(false)
}

async fn compare_hash(ctx: &CallContext<'_>, view: &ClusterView, user: &UserCredentials) -> Result<LoginCheck> {
    let directory = StagingDir::create_beside(&ctx.caller_dirs().state.join("login-check"))?;
    let file = directory.path().join("snapshot.db");
    save_snapshot(ctx, view, &file, None).await?;

    let user = user.clone();
    let compare = move || -> Result<LoginCheck> {
        let store = open_store(&file, std::sync::Arc::default())?;
        let Some(hash) = read_password_hash(&store, &user.name)? else { return Ok(LoginCheck::NoPassword) };
        let is_right = bcrypt::verify(user.password.expose_secret(), &hash).map_err(Error::internal)?;
        Ok(if is_right { LoginCheck::Accepted } else { LoginCheck::WrongPassword })
    };
    let checked = spawn_blocking(compare).await?;
    drop(directory);
    checked
}
