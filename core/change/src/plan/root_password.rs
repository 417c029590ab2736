//! The password of `--reset-root-password`. It is that of the call's login, so it is no argument that a journal would
//! store, and the last step of a rebuild or a restore proves that it works.

use std::sync::Arc;

use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::UserCredentials;
use etcdsh_client::rpc::Node;
use etcdsh_observe::access::ROOT;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::spec::Capability;

use crate::actions::access::check_password;
use crate::actions::restore_cluster::connect_any_cluster;

/// The name of the switch.
pub const RESET_ROOT_PASSWORD: &str = "reset_root_password";

pub const PASSWORD_RESET_COST: &str = "a new root password takes a rebuild: the cluster is down until its database is \
    copied to this host and back, and gets a new cluster ID, new member IDs and a raised revision";

/// The default of etcd's `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

/// Returns the capability that a script needs for the switch, if these arguments have it.
pub fn find_reset_capability(args: &Record) -> Option<Capability> {
    (args.get(RESET_ROOT_PASSWORD) == Some(&Value::Bool(true))).then_some(Capability::Auth)
}

/// Returns the login of a call as root.
///
/// # Errors
/// The call has no such login, or etcd could not use its password.
pub fn require_root_login<'c>(ctx: &'c CallContext<'_>) -> Result<&'c UserCredentials> {
    let login = ctx.require_settings()?.user.as_ref();
    let root = login.filter(|user| user.name == ROOT).ok_or(NewPasswordError::Missing)?;
    match check_password(root.password.expose_secret()) {
        Some(problem) => Err(NewPasswordError::Invalid { problem }.into()),
        None => Ok(root),
    }
}

/// Returns the hash of that password, as etcd stores it.
///
/// # Errors
/// As for [`require_root_login`].
pub fn hash_root_password(ctx: &CallContext<'_>) -> Result<String> {
    let password = require_root_login(ctx)?.password.expose_secret();
    let hash = bcrypt::hash_with_result(password, BCRYPT_COST).map_err(Error::internal)?;
    Ok(hash.format_for_version(bcrypt::Version::TwoA))
}

/// Returns the advice on root's old tokens, unless the cluster is shown to use simple tokens, which end with their
/// members. The cluster is asked only if it runs with the new password.
pub async fn advise_on_old_tokens(ctx: &CallContext<'_>, has_new_password: bool) -> Option<String> {
    let uses_jwt = if has_new_password { ask_for_jwt(ctx).await.ok() } else { None };
    match uses_jwt {
        Some(false) => None,
        _ => Some(describe_old_tokens(uses_jwt.is_some())),
    }
}

async fn ask_for_jwt(ctx: &CallContext<'_>) -> Result<bool> {
    let root = require_root_login(ctx)?;
    let cluster = connect_any_cluster(ctx)?;
    let deadline = cluster.call_deadline();
    cluster.read_any(deadline, |node: Arc<Node>| async move { node.issues_jwt(root, deadline).await }).await
}

/// Says that a reset does not end a JWT: etcd's check for administrators ignores the auth revision in it.
pub fn describe_old_tokens(is_jwt_known: bool) -> String {
    let condition = if is_jwt_known { "etcd issues JWTs, so" } else { "if etcd issues JWTs," };
    format!(
        "{condition} root's old ones keep the rights of an administrator until they expire: change the signing key in the \
         setting auth-token on all members, and run `rolling-restart`"
    )
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(argument = RESET_ROOT_PASSWORD, sent = SendState::Never)]
enum NewPasswordError {
    #[error("root would get the password of this login, but the login is not root's")]
    #[info(code = "missing_argument")]
    #[help("add `--user root`, and enter the new password or pass it with `--password-file`")]
    Missing,
    #[error("root would get the password of this login, which {problem}")]
    #[info(code = "invalid_password")]
    #[help("add `--user root`, and enter another password or pass it with `--password-file`")]
    Invalid { problem: &'static str },
}
