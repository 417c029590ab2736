//! Refusals of changes that would lock somebody out.

use super::login::LoginCheck;
use super::{AccessView, ROOT};
use crate::change::guard::{RefusalCode, StepRefusal};
use crate::change::key_selection::label_key;
use crate::change::plan::{ChangeAction, ChangePlan};
use crate::change::view::ClusterView;
use crate::format::schema::{KeyAccess, PermissionRecord};
use crate::kube::storage_key::COMPACTION_KEY;
use crate::rpc::{covers_range, prefix_end};
use crate::units::{escape_word, quote_argument};

fn refuse(code: RefusalCode, message: impl Into<String>, remedy: impl Into<String>) -> StepRefusal {
    StepRefusal { code, message: message.into(), remedy: remedy.into() }
}

impl ChangePlan {
    /// Adds the refusals of all steps that take access away from the caller or from Kubernetes, or the last way to enable authentication.
    #[must_use]
    pub(crate) fn with_access_objections(mut self, access: &AccessView) -> Self {
        let mut after = access.clone();
        for step in &self.steps {
            if let ChangeAction::Access(change) = &step.action {
                after.apply(change);
            }
        }
        self.objections.extend(refuse_own_loss(access, &after));
        self.objections.extend(refuse_root_loss(access, &after));
        self.objections.extend(refuse_api_server_loss(access, &after));
        self
    }
}

/// Refuses to take the caller's own access away. The caller could then not take the change back.
fn refuse_own_loss(before: &AccessView, after: &AccessView) -> Option<StepRefusal> {
    // etcd itself protects root.
    let by_certificate = before.certificate.as_deref().filter(|name| before.auth_enabled && *name != ROOT);
    let caller = before.caller.as_deref().or(by_certificate).filter(|caller| before.users.contains_key(*caller))?;
    let lost = match (after.users.contains_key(caller), before.has_role(caller, ROOT), after.has_role(caller, ROOT)) {
        (false, ..) => format!("this connection uses the user {caller}, which would be deleted"),
        (true, true, false) => format!("this connection uses the user {caller}, which would lose the role root"),
        _ => return None,
    };
    Some(refuse(RefusalCode::OwnAccess, lost, "connect as another user with the role root, with `--user`"))
}

/// Refuses to take the role root from the user root. etcd needs both to enable authentication, and protects them only while it is enabled.
fn refuse_root_loss(before: &AccessView, after: &AccessView) -> Option<StepRefusal> {
    if !before.has_role(ROOT, ROOT) || after.has_role(ROOT, ROOT) {
        return None;
    }
    if before.auth_enabled {
        let message = "etcd would reject it: the user root needs the role root while authentication is enabled";
        return Some(refuse(
            RefusalCode::ServerWouldRefuse,
            message,
            "to change them anyway, run `auth disable` first",
        ));
    }
    let message = "authentication could not be enabled any more: it needs the user root with the role root";
    Some(refuse(RefusalCode::LastRoot, message, "keep them; without authentication, nobody has to log in as root"))
}

/// Refuses to enable authentication if nobody could log in as root afterwards.
pub(crate) fn refuse_lockout(access: &AccessView) -> Option<StepRefusal> {
    if access.auth_enabled {
        return None;
    }
    if !access.users.contains_key(ROOT) {
        let message = "etcd would reject it: there is no user root";
        return Some(refuse(
            RefusalCode::ServerWouldRefuse,
            message,
            "run `user add root`, then `user grant root root`",
        ));
    }
    if !access.has_role(ROOT, ROOT) {
        let message = "etcd would reject it: the user root does not have the role root";
        return Some(refuse(RefusalCode::ServerWouldRefuse, message, "run `user grant root root`"));
    }
    let caller = access.caller.as_deref().unwrap_or_default();
    let named = escape_word(access.certificate.as_deref().unwrap_or_default());
    let (message, remedy) = match &access.login {
        Some(LoginCheck::Accepted) if access.has_role(caller, ROOT) => return None,
        Some(LoginCheck::Accepted) => {
            (format!("the user {caller} of this connection does not have the role root"), "pass `--user root`".to_owned())
        }
        Some(LoginCheck::WrongPassword) => (
            format!("the password of this connection is not the one of the user {caller}"),
            format!("pass the right one, or set a new one with `user password {}`", quote_argument(caller)),
        ),
        Some(LoginCheck::NoPassword) => (
            format!("the user {caller} has no password, so it can log in only with a certificate"),
            "pass another user with the role root; a certificate is accepted only if every member runs with --client-cert-auth"
                .to_owned(),
        ),
        Some(LoginCheck::Unknown(reason)) => {
            (format!("the password of the user {caller} could not be checked: {reason}"), "try again".to_owned())
        }
        None if access.certificate.as_ref().is_some_and(|name| access.has_role(name, ROOT)) => (
            format!("the certificate of this connection names the user {named}, who has the role root; whether the members accept it is unknown"),
            "check that every member runs with --client-cert-auth".to_owned(),
        ),
        None => (
            "this connection has no user, so nobody is known to be able to log in as root".to_owned(),
            "pass `--user root` with `--password-file`. If root logs in with a certificate, every member must run with \
             --client-cert-auth"
                .to_owned(),
        ),
    };
    Some(refuse(RefusalCode::LoginUnverified, message, remedy))
}

/// Refuses to enable authentication if the caller's certificate certainly gives no access afterwards.
pub(crate) fn refuse_certificate(access: &AccessView) -> Option<StepRefusal> {
    let name =
        access.certificate.as_deref().filter(|name| access.is_ready_for_auth() && !access.has_role(name, ROOT))?;
    let message = format!(
        "this connection would be locked out: its certificate names {}, who lacks the role root",
        escape_word(name)
    );
    Some(refuse(
        RefusalCode::OwnAccess,
        message,
        format!("if it is to keep its access, run {}", list_root_grants(access, name)),
    ))
}

/// Returns the commands that give the role root to the name in a certificate.
fn list_root_grants(access: &AccessView, name: &str) -> String {
    let user = quote_argument(name);
    let add =
        if access.users.contains_key(name) { String::new() } else { format!("`user add {user} --no-password` and ") };
    format!("{add}`user grant {user} root`")
}

/// The common name in the certificate of kubeadm's API servers.
const KUBEADM_USER: &str = "kube-apiserver-etcd-client";

impl AccessView {
    /// Returns the permissions of all roles of a user.
    fn list_permissions(&self, user: &str) -> Vec<&PermissionRecord> {
        self.users.get(user).into_iter().flatten().filter_map(|role| self.roles.get(role)).flatten().collect()
    }

    /// Returns whether a user has each access that API servers need: to their objects, and to the key for compactions.
    fn rate_api_server_access(&self, user: &str, prefix: &[u8]) -> [bool; 2] {
        let (folder, permissions) = ([prefix, b"/"].concat(), self.list_permissions(user));
        [(&folder[..], &prefix_end(&folder)[..]), (COMPACTION_KEY, &[])]
            .map(|(key, end)| self.has_role(user, ROOT) || covers_range(&permissions, KeyAccess::ReadWrite, key, end))
    }

    /// Returns the users that seem to be API servers: etcd does not tell who its clients are. They have a name that distributions use, or
    /// a permission that was made for the storage prefix.
    fn list_api_servers(&self, prefix: &[u8]) -> Vec<&str> {
        let is_for_prefix =
            |p: &&PermissionRecord| p.access != KeyAccess::Read && p.key.strip_suffix(b"/").unwrap_or(&p.key) == prefix;
        let is_named = |user: &&str| user.contains("apiserver") || ["etcd-client", "kubernetes"].contains(user);
        let users = self.users.keys().map(String::as_str);
        users.filter(|user| is_named(user) || self.list_permissions(user).iter().any(is_for_prefix)).collect()
    }
}

/// Refuses to enable authentication if API servers of Kubernetes could not log in. They have certificates, and no passwords.
pub(crate) fn refuse_api_server_lockout(view: &ClusterView, access: &AccessView) -> Option<StepRefusal> {
    let has_tls = view.members.iter().flat_map(|m| &m.member.client_urls).any(|url| !url.starts_with("http://"));
    let has_user = |prefix| {
        access.list_api_servers(prefix).iter().any(|user| access.rate_api_server_access(user, prefix) == [true; 2])
    };
    let prefix =
        access.kubernetes.iter().filter(|_| !access.auth_enabled).find(|prefix| !has_tls || !has_user(prefix))?;
    let user = access.list_api_servers(prefix).first().copied().unwrap_or(KUBEADM_USER);
    let (keys, commands) = (label_key(prefix), list_root_grants(access, user));
    let (message, remedy) = match has_tls {
        true => (
            format!("API servers of Kubernetes use this etcd, and no user for them has {keys}/ and compact_rev_key: all would stop"),
            format!("give access to the common name in their --etcd-certfile first; if that is {}, run {commands}", escape_word(user)),
        ),
        false => (
            format!("API servers of Kubernetes use {keys}/ in this etcd, and cannot log in without TLS: all would stop"),
            "start the members with https client URLs and --client-cert-auth, and add a user for the name in the API servers' \
             certificate first".to_owned(),
        ),
    };
    Some(refuse(RefusalCode::KubernetesAccess, message, remedy))
}

/// Refuses to take access from a user that API servers of Kubernetes may log in as.
fn refuse_api_server_loss(before: &AccessView, after: &AccessView) -> Option<StepRefusal> {
    before.kubernetes.iter().filter(|_| before.auth_enabled).find_map(|prefix| {
        let has_objects = |user: &&str| matches!(before.rate_api_server_access(user, prefix), [true, _]);
        let mut users: Vec<&str> = before.list_api_servers(prefix).into_iter().filter(has_objects).collect();
        if users.is_empty() {
            users = before.users.keys().map(String::as_str).filter(has_objects).collect();
        }
        users.retain(|user| after.rate_api_server_access(user, prefix) < before.rate_api_server_access(user, prefix));
        let (names, keys) = (escape_word(&users.join(", ")), label_key(prefix));
        let message = format!("API servers of Kubernetes may log in as {names}, who would lose access to {keys}/ or compact_rev_key");
        let remedy = "check that no API server has this common name in its --etcd-certfile, or give the user that access by another role first";
        (!users.is_empty()).then(|| refuse(RefusalCode::KubernetesAccess, message, remedy))
    })
}
