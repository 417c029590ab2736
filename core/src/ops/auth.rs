//! Operations on authentication.

use etcdsh_change::plan::access::{
    add_access_inputs, add_lockout_inputs, check_login, refuse_api_server_lockout, refuse_certificate, refuse_lockout,
};
use etcdsh_client::rpc::AccessChange;

use super::prelude::*;

record! {
    /// Authentication status of a cluster.
    pub struct AuthReport {
        /// True if authentication is enabled. If it is disabled, any client that can connect has full access.
        enabled: bool,
        /// User of this connection; null if no user is configured.
        user: Option<String>,
    }
}

pub(crate) struct AuthStatus;

impl Operation for AuthStatus {
    const SPEC: OperationSpec = OperationSpec {
        name: "auth status",
        summary: "Show whether authentication is enabled.",
        details: "To see the users and their permissions, run `user list` and `role list`.",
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
        Ok(AuthReport { enabled, user: cluster.profile().user.as_ref().map(|user| escape_line(&user.name)) })
    }

    fn build_screen(report: &AuthReport, cluster: &str) -> Option<ResultScreen> {
        let state = if report.enabled { "enabled" } else { "disabled" };
        let user = report.user.as_ref().map(|user| format!("; your user is {}", escape_word(user))).unwrap_or_default();
        Some(ResultScreen::new(format!("Authentication is {state} on {cluster}{user}.")))
    }
}

pub struct AuthEnable;

impl ClusterChange for AuthEnable {
    const SPEC: OperationSpec = OperationSpec {
        name: "auth enable",
        summary: "Enable authentication, if root can log in.",
        details: "Once authentication is enabled, every client must authenticate as a user. If Kubernetes uses the \
                  cluster, its API servers need a user too.\n\n\
                  To prevent a lockout, the command checks that the user root exists and has the role root, that \
                  the user of this connection has the role root, and that the password is correct. etcd does not \
                  check passwords while authentication is disabled, so the password is verified against a snapshot, \
                  which reads the whole database once.\n\n\
                  A login with a client certificate cannot be verified and requires `--allow login_unverified`.",
        search: &["etcdctl", "login", "rbac", "security", "on", "secure", "protect"],
        examples: &[
            example!(
                "Check whether authentication can be enabled",
                dry_run = true,
                user = "root",
                password_file = "root.password"
            ),
            example!("Enable authentication", user = "root", password_file = "root.password"),
        ],
        ..changes(Capability::Auth)
    };
    type Args = NoArgs;
    type Inputs = NoArgs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: NoArgs) -> Result<NoArgs> {
        add_lockout_inputs(ctx, view).await?;

        let user = ctx.require_cluster()?.profile().user.as_ref();
        let is_relevant = view.require_access_view()?.is_ready_for_auth();
        if is_relevant && let Some(user) = user {
            let login = check_login(ctx, view, user).await;
            if let Some(access) = &mut view.inputs.access {
                access.login = Some(login);
            }
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, NoArgs {}: NoArgs) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        let reason = format!("every client must then authenticate as an existing user; users: {}", access.users.len());
        let mut plan = ChangePlan::new(Self::SPEC.name, view).with_step(AccessChange::EnableAuth, reason);

        plan.refusals.extend(refuse_lockout(access));
        plan.refusals.extend(refuse_certificate(access));
        plan.refusals.extend(refuse_api_server_lockout(view, access));
        Ok(plan)
    }
}

pub struct AuthDisable;

impl ClusterChange for AuthDisable {
    const SPEC: OperationSpec = OperationSpec {
        name: "auth disable",
        summary: "Disable authentication.",
        details: "Any client that can connect to a member can then read and write all keys, and change members and \
                  users.\n\n\
                  Users and roles are kept, and apply again after the next `auth enable`.",
        search: &["etcdctl", "login", "rbac", "security", "off"],
        examples: &[example!("Show who would get full access", dry_run = true), example!("Disable authentication")],
        ..changes(Capability::Auth)
    };
    type Args = NoArgs;
    type Inputs = NoArgs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: NoArgs) -> Result<NoArgs> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, NoArgs {}: NoArgs) -> Result<ChangePlan> {
        let urls: Vec<&str> =
            view.members.iter().flat_map(|member| &member.member.client_urls).map(String::as_str).collect();
        let has_only_tls = urls.iter().all(|url| url.starts_with("https://"));
        let who = if has_only_tls { "any client with a trusted certificate" } else { "any client" };

        let reason = format!("{who} that can reach {} will have full access to all keys and members", urls.join(", "));
        let action = AccessChange::DisableAuth;
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason))
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::error::Error;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::access::LoginCheck;

    use super::*;
    use crate::ops::user::tests::{approve, view_with_users};

    fn enable(caller: &str, login: Option<LoginCheck>, change: impl Fn(&mut ClusterView)) -> Result<String> {
        let mut view = view_with_users(false, caller);
        view.inputs.access.as_mut().unwrap().login = login;
        change(&mut view);
        approve(&view, AuthEnable::plan(&view, NoArgs {}))
    }

    #[test]
    fn lockout_is_refused() {
        let keep = |_: &mut ClusterView| {};
        let remove_root = |view: &mut ClusterView| drop(view.inputs.access.as_mut().unwrap().users.remove("root"));
        let remove_role =
            |view: &mut ClusterView| view.inputs.access.as_mut().unwrap().users.get_mut("root").unwrap().clear();
        assert!(enable("root", Some(LoginCheck::Accepted), keep).unwrap().starts_with("enable_auth"));
        let errors: [Error; 7] = [
            enable("root", None, remove_root).unwrap_err(),
            enable("root", None, remove_role).unwrap_err(),
            enable("root", Some(LoginCheck::WrongPassword), keep).unwrap_err(),
            enable("root", Some(LoginCheck::NoPassword), keep).unwrap_err(),
            enable("root", Some(LoginCheck::Unknown("disk 1 is full".to_owned())), keep).unwrap_err(),
            enable("ann", Some(LoginCheck::Accepted), keep).unwrap_err(),
            enable("", None, keep).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r"
        server_would_refuse:
          help: `--allow server_would_refuse` `user add root` `user grant root root`
        server_would_refuse:
          help: `--allow server_would_refuse` `user grant root root`
        login_unverified:
          help: `--allow login_unverified` `user password root`
        login_unverified:
          help: `--allow login_unverified`
        login_unverified: 1
          help: `--allow login_unverified`
        login_unverified:
          help: `--allow login_unverified` `--user root`
        login_unverified:
          help: `--allow login_unverified` `--password-file` `--user root`
        ");
    }

    #[test]
    fn plan_names_who_gains_access() {
        let view = view_with_users(true, "root");
        let step = approve(&view, AuthDisable::plan(&view, NoArgs {})).unwrap();
        assert!(step.starts_with("disable_auth: any client that can reach http://10.0.0.1:2379, "), "{step}");
    }
}
