//! Check of the password with which somebody logs in after authentication is enabled.
//!
//! While it is disabled, etcd checks no password. So the hash of the password is read from a snapshot. This changes nothing, unlike a trial
//! with authentication enabled, which could end without anybody who may disable it again.

use crate::change::save_snapshot::save_snapshot;
use crate::change::view::{ClusterView, MemberView};
use crate::context::CallContext;
use crate::error::{Error, Result};
use crate::event::OperationEvent;
use crate::file::StagingDir;
use crate::format::schema::read_password_hash;
use crate::format::store::open_store;
use crate::profile::{SecretText, UserCredentials};
use crate::rpc::{ReadConsistency, find_reader};

/// Result of the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LoginCheck {
    /// The password is right.
    Accepted,
    /// The password is wrong.
    WrongPassword,
    /// The user has no password.
    NoPassword,
    /// It could not be checked.
    Unknown(String),
}

/// Checks the password of this connection's user.
pub(crate) async fn check_login(ctx: &CallContext<'_>, view: &ClusterView, user: &UserCredentials) -> LoginCheck {
    match compare_hash(ctx, view, user).await {
        Ok(checked) => checked,
        Err(error) => LoginCheck::Unknown(error.to_single_line()),
    }
}

/// The largest database that is read only to see whether a user has a password.
const MAX_READ_BYTES: i64 = 100_000_000;

/// Returns whether a user is known to have been added without a password.
pub(crate) async fn lacks_password(ctx: &CallContext<'_>, view: &ClusterView, name: &str) -> Result<bool> {
    if view.require_access_view()?.auth_enabled {
        let cluster = ctx.require_cluster()?;
        let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
        return Ok(node.lacks_password(name, cluster.call_deadline()).await);
    }
    if view.members.iter().filter_map(MemberView::known_status).all(|status| status.db_size <= MAX_READ_BYTES) {
        let user = UserCredentials { name: name.to_owned(), password: SecretText::new(String::new()) };
        if let Ok(login) = compare_hash(ctx, view, &user).await {
            return Ok(login == LoginCheck::NoPassword);
        }
    }
    let message = "it was not checked whether the user was added without a password; etcd then ignores a new one";
    ctx.send_event(&OperationEvent::Warning { message: message.to_owned() });
    Ok(false)
}

async fn compare_hash(ctx: &CallContext<'_>, view: &ClusterView, user: &UserCredentials) -> Result<LoginCheck> {
    let folder = StagingDir::create_beside(&ctx.caller_dirs().state.join("login-check"))?;
    let file = folder.path().join("snapshot.db");
    save_snapshot(ctx, view, &file, None).await?;
    let user = user.clone();
    let compare = move || -> Result<LoginCheck> {
        let store = open_store(&file, std::sync::Arc::default())?;
        let Some(hash) = read_password_hash(&store, &user.name)? else { return Ok(LoginCheck::NoPassword) };
        let is_right = bcrypt::verify(user.password.expose_secret(), &hash).map_err(Error::internal)?;
        Ok(if is_right { LoginCheck::Accepted } else { LoginCheck::WrongPassword })
    };
    let checked = tokio::task::spawn_blocking(compare).await.map_err(Error::internal)?;
    drop(folder);
    checked
}
