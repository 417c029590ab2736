//! Changes users, roles or authentication. `plan/access.rs` has the refusals, which check a plan as a whole.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use etcdsh_base::args::{Kind, Typed};
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::text_file::read_secret;
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::{SecretText, UserCredentials};
use etcdsh_client::rpc::{AccessChange, Cluster, Node};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::ClusterView;

use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, RunningStep, StepEffect, assess_shown};
use crate::plan::access::observe_some_access;
use crate::report::ChangeReport;

#[async_trait(?Send)]
impl Action for AccessChange {
    fn traits(&self) -> ActionTraits {
        // After a new password, this connection may not be able to log in any more.
        let is_password = matches!(self, AccessChange::SetUserPassword { .. });
        ActionTraits { leaves_no_trace: is_password, is_confirmed_by_response: is_password, ..ActionTraits::AGREED }
    }

    fn is_destructive(&self) -> bool {
        *self == AccessChange::DisableAuth
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(self.target_name())
    }

    async fn observe_inputs(&self, cluster: &Arc<Cluster>, view: &mut ClusterView) -> Result<()> {
        // A step only asks whether it is done, which depends on its own user or role.
        view.inputs.access = Some(observe_some_access(cluster, &|name| name == self.target_name()).await?);
        Ok(())
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        view.inputs.access.as_ref()?.find_reason_to_skip(self)
    }

    fn predict(&self, view: &mut ClusterView) {
        if let Some(access) = &mut view.inputs.access {
            access.apply(self);
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let password = step.ctx.new_password.get();
        step.send(async |writer, deadline| {
            // A member may advertise another endpoint than those of the profile.
            if password.is_some() {
                step.cluster.check_new_password(writer.endpoint())?;
            }
            writer.change_access(self, password, deadline).await
        })
        .await?;

        // Whether the next request needs a token may have changed.
        step.cluster.drop_token();
        Ok(StepEffect::default())
    }

    async fn resolve_lost_response(&self, step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        step.wait_for_lost_effect(lost, async |view| is_password_set(self, step, view).await).await?;
        Ok(StepEffect::default())
    }

    fn describe_result(&self, run: &Executor<'_>, _report: &ChangeReport) -> Option<String> {
        let profile = run.ctx.require_settings().ok()?;
        let is_user_given = profile.settings.iter().any(|setting| setting.name == "user" && setting.is_given());
        if *self != AccessChange::EnableAuth || !is_user_given || profile.name.is_none() {
            return None;
        }

        let user = etcdsh_base::units::quote_argument(&profile.user.as_ref()?.name);
        Some(format!("Later calls need this login too; `profile set user={user} password_file=FILE` stores it."))
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        // Only a cluster with authentication refuses a user.
        let may_lock_out = *self == AccessChange::EnableAuth && step.allows(RefusalCode::LoginUnverified);
        let lockout: &[&str] = if may_lock_out { &[codes::UNAUTHENTICATED, codes::PERMISSION_DENIED] } else { &[] };

        let assess = |view: &ClusterView| Ok(assess_shown(view, self.find_done_reason(view).is_some()));
        match step.wait_until_confirmed(step.timeout, lockout, assess).await {
            Err(source) if lockout.contains(&source.code()) => Err(CallerLockedOut { source }.into()),
            confirmed => confirmed,
        }
    }
}

/// Returns whether the user can log in with a new password. This is only known while authentication is enabled.
async fn is_password_set(change: &AccessChange, run: &Executor<'_>, view: &ClusterView) -> bool {
    let AccessChange::SetUserPassword { user } = change else { return false };
    let Some(password) = run.ctx.new_password.get() else { return false };
    if !view.inputs.access.as_ref().is_some_and(|access| access.auth_enabled) {
        return false;
    }

    let user = &UserCredentials { name: user.clone(), password: password.clone() };
    let deadline = run.cluster.call_deadline();
    let ask = |node: Arc<Node>| async move { node.can_log_in(user, deadline).await };
    run.ctx.run_cancellable(run.cluster.read_any(deadline, ask)).await.unwrap_or(false)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("authentication is now enabled, and this connection no longer has access")]
#[info(code = "locked_out")]
#[help("log in as root; if its password is lost, see docs/guides/users.md")]
struct CallerLockedOut {
    pub(crate) source: Error,
}

/// etcd hashes passwords with bcrypt, which uses at most 72 bytes. Old versions accept a longer password, and then also
/// every other one that begins with the same bytes.
const MAX_PASSWORD_BYTES: usize = 72;

/// A file with a new password. Without it, the front end reads the password itself: from its input, or from the
/// terminal without an echo.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct SecretFile(pub PathBuf);

impl Typed for SecretFile {
    const KIND: Kind = Kind::SecretFile;
}

/// Source of a new password.
#[derive(Debug, Clone)]
pub struct PasswordRequest {
    /// The user whose password is set.
    pub(crate) user: String,
    /// The file; if there is none, the front end reads the password.
    pub(crate) file: Option<PathBuf>,
}

impl PasswordRequest {
    pub fn new(user: &str, file: Option<&SecretFile>) -> Self {
        PasswordRequest { user: user.to_owned(), file: file.map(|file| file.0.clone()) }
    }

    /// Checks that the endpoints of the profile may get the password, before the user is asked for it.
    pub(crate) fn check_endpoints(ctx: &CallContext<'_>) -> Result<()> {
        let Some(cluster) = &ctx.cluster else { return Ok(()) };
        cluster.profile().endpoints.iter().try_for_each(|endpoint| cluster.check_new_password(endpoint))
    }

    pub(crate) fn read(&self, ctx: &CallContext<'_>) -> Result<SecretText> {
        let secret = match &self.file {
            Some(file) => read_password_file(file)?,
            None => ctx.read_secret(&format!("New password for user {}", escape_word(&self.user)))?,
        };
        if let Some(problem) = check_password(secret.expose_secret()) {
            return Err(InvalidPassword { problem, file: self.file.clone() }.into());
        }

        if secret.expose_secret().trim() != secret.expose_secret() {
            let message =
                "the new password begins or ends with whitespace, which is kept as part of the password".to_owned();
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(secret)
    }
}

fn read_password_file(file: &Path) -> Result<SecretText> {
    let unreadable = |source| PasswordFileUnreadable { path: file.to_owned(), source };
    Ok(SecretText::new(read_secret(file).map_err(unreadable)?))
}

/// Returns what is wrong with a new password.
pub(crate) fn check_password(password: &str) -> Option<&'static str> {
    if password.is_empty() {
        Some("is empty")
    } else if password.contains(['\n', '\0']) {
        Some("has more than one line")
    } else if password.len() > MAX_PASSWORD_BYTES {
        Some("is longer than etcd's limit of 72 bytes")
    } else {
        None
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the new password {problem}")]
#[info(code = "invalid_password", argument = file.as_ref().map(|_| "new_password_file"), sent = SendState::Never)]
#[help(
    "enter the password at the prompt, send one line to standard input, or pass a one-line file with \
     `--new-password-file`; for a user who logs in with a certificate, pass `--no-password`"
)]
struct InvalidPassword {
    problem: &'static str,
    file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot read the new password from {}", path.display())]
#[info(code = "unreadable", argument = "new_password_file", sent = SendState::Never)]
struct PasswordFileUnreadable {
    path: PathBuf,
    source: std::io::Error,
}

#[cfg(test)]
mod tests {
    use etcdsh_client::rpc::AccessChange;
    use rstest::rstest;

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for AccessChange {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![AccessChange::AddRole { role: "reader".to_owned() }, AccessChange::EnableAuth]
        }
    }

    #[rstest]
    #[case("p", true)]
    #[case(" with blanks ", true)]
    #[case("", false)]
    #[case("a\nb", false)]
    #[case("0123456789012345678901234567890123456789012345678901234567890123456789ab", true)]
    #[case("0123456789012345678901234567890123456789012345678901234567890123456789abc", false)]
    fn unusable_passwords_are_refused(#[case] password: &str, #[case] is_valid: bool) {
        assert_eq!(check_password(password).is_none(), is_valid);
    }
}
