//! Decides whether `--reset-root-password` takes a rebuild.

use etcdsh_base::codes;
use etcdsh_change::actions::restore_cluster::connect_any_cluster;
use etcdsh_change::plan::access::observe_access;
use etcdsh_change::plan::root_password::require_root_login;
use etcdsh_client::profile::Profile;
use etcdsh_host::MemberDriver;
use etcdsh_observe::access::AccessView;
use etcdsh_observe::local_history::runs::RunRecord;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::gather::{EvidenceDepth, GatheredEvidence, gather_evidence};
use etcdsh_observe::state::states::DataChoice;
use futures_util::future::join3;

use super::{RecoveryRun, interrupted};
use crate::ops::prelude::*;

/// What the cluster says to the new password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordState {
    /// It works, or the call asks for no reset.
    Settled,
    /// A quorum has rejected it.
    Rejected,
    /// No quorum has responded.
    Unchecked,
}

impl PasswordState {
    pub(super) fn needs_rebuild(self, view: &ClusterView, interrupted: Option<&RunRecord>) -> bool {
        match self {
            Self::Settled => false,
            Self::Rejected => true,
            // A quorum that is seen now has accepted the login.
            Self::Unchecked => !view.has_quorum() && !interrupted.is_some_and(interrupted::has_installed_password),
        }
    }
}

impl RecoveryRun {
    /// Gathers the evidence of a round, from the hosts alone if the new password is rejected.
    pub(super) async fn gather(
        &self,
        ctx: &CallContext<'_>,
        choice: DataChoice<'_>,
    ) -> Result<(GatheredEvidence, PasswordState)> {
        let pinned = ctx.require_cluster()?.profile().cluster_id;
        let password = Box::pin(self.check_root_password(ctx)).await?;

        if password != PasswordState::Rejected {
            let gathered = gather_evidence(ctx, choice, pinned, &self.joining, self.depth).await;
            // A start script that cannot log in either runs etcd only from time to time.
            let is_rejected_now = password == PasswordState::Unchecked
                && self.args.backup.is_none()
                && gathered.as_ref().is_err_and(|error| error.code() == codes::UNAUTHENTICATED);
            if !is_rejected_now {
                return Ok((gathered?, password));
            }
        }

        let gathered = gather_evidence(ctx, choice, pinned, &self.joining, EvidenceDepth::LockedOut).await?;
        Ok((gathered, PasswordState::Rejected))
    }

    /// Tries the new password, and the other ways to act as root.
    ///
    /// # Errors
    /// One of those needs no rebuild, or the call lacks something that a rebuild needs.
    async fn check_root_password(&self, ctx: &CallContext<'_>) -> Result<PasswordState> {
        if !self.args.reset_root_password || self.built.is_some() {
            return Ok(PasswordState::Settled);
        }

        let cluster = connect_any_cluster(ctx)?;
        let tries = join3(try_new_password(ctx, &cluster), observe_access(&cluster), try_certificate(&cluster));
        let (is_accepted, by_login, by_certificate) = ctx.run_cancellable(async { Ok(Box::pin(tries).await) }).await?;

        if is_accepted == Some(true) {
            if self.plans.is_empty() {
                ctx.warn("root already has the password of this login, so it is not reset".to_owned());
            }
            return Ok(PasswordState::Settled);
        }
        if let Ok(access) = by_login
            && is_accepted.is_none()
        {
            return Err(if access.auth_enabled { ResetRefused::IsRoot } else { ResetRefused::AuthDisabled }.into());
        }
        if by_certificate.is_some_and(|access| access.auth_enabled) {
            return Err(ResetRefused::HasRootCertificate.into());
        }

        require_root_login(ctx)?;
        let hosts = MemberDriver::list_in_profile(cluster.profile(), ctx.caller_dirs())?;
        if hosts.is_empty() {
            return Err(ResetRefused::NoHosts.into());
        }
        if is_accepted.is_some() && self.args.backup.is_some() {
            return Err(ResetRefused::WithBackup.into());
        }

        // The rebuild stops all pods, and only their volumes tell its plan.
        if self.options.allow.contains(&RefusalCode::ClusterServes) {
            for host in &hosts {
                ctx.hosts.open_disks.insert(host.member_name());
            }
        }
        Ok(if is_accepted.is_some() { PasswordState::Rejected } else { PasswordState::Unchecked })
    }
}

/// Returns whether the cluster accepts the call's login as root; none if there is no such login, or no answer.
async fn try_new_password(ctx: &CallContext<'_>, cluster: &Arc<Cluster>) -> Option<bool> {
    let root = require_root_login(ctx).ok()?;
    let deadline = cluster.call_deadline();
    cluster.read_any(deadline, |node: Arc<Node>| async move { node.can_log_in(root, deadline).await }).await.ok()
}

/// Reads the users with the client certificate alone, which takes the root role.
async fn try_certificate(cluster: &Cluster) -> Option<AccessView> {
    cluster.profile().tls.cert.as_ref()?;
    let profile = Profile { user: None, token: None, ..cluster.profile().clone() };
    observe_access(&Arc::new(Cluster::new(profile).ok()?)).await.ok()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(argument = "reset_root_password", sent = SendState::Never)]
enum ResetRefused {
    #[error("this login has the root role, so a new password needs no rebuild")]
    #[info(code = "invalid_argument")]
    #[help("run `user password root`")]
    IsRoot,
    #[error("the client certificate has the root role, so a new password needs no rebuild")]
    #[info(code = "invalid_argument")]
    #[help(
        "run `user password root` with the certificate alone: without `--user`, and without a user or a password in \
         the profile"
    )]
    HasRootCertificate,
    #[error("authentication is disabled, so a new password needs no rebuild")]
    #[info(code = "invalid_argument")]
    #[help("run `user password root`")]
    AuthDisabled,
    #[error("a new root password takes a rebuild, which needs access to the members' hosts")]
    #[info(code = "no_host")]
    #[help("add `hosts` to the profile, as in docs/guides/hosts.md")]
    NoHosts,
    #[error("a backup cannot be compared with a cluster that rejects the login")]
    #[info(code = "invalid_argument")]
    #[help("omit `--backup` to keep the members' data, or run `restore cluster FILE --reset-root-password`")]
    WithBackup,
}
