//! Operations on users.

use etcdsh_base::units::quote_argument;
use etcdsh_change::PasswordRequest;
use etcdsh_change::actions::access::SecretFile;
use etcdsh_change::plan::access::{
    UserExists, UserWithoutPassword, add_access_inputs, add_lockout_inputs, lacks_password,
};
use etcdsh_client::rpc::AccessChange;
use etcdsh_observe::access::ROOT;

use super::prelude::*;

/// Checks the name of a new user or role.
pub(crate) fn check_new_name(argument: &str, name: &str) -> Result<(), BadArgument> {
    let problem = if name.is_empty() {
        "is empty"
    } else if name.contains(':') {
        "contains a colon, which separates the user name from the password"
    } else if name.contains(char::is_control) {
        "contains a control character"
    } else {
        return Ok(());
    };
    Err(BadArgument::invalid(argument, problem, "use letters, digits and hyphens"))
}

record! {
    /// A user.
    pub struct UserRow {
        /// User name.
        name: String,
        /// Roles of the user.
        roles: Vec<String>,
        /// True if the user has a password, false if a certificate is needed. Null without `--db`, because a running
        /// cluster does not report it.
        has_password: Option<bool>,
    }
}

impl UserRow {
    fn new(name: &str, roles: &[String], has_password: Option<bool>) -> Self {
        let roles = roles.iter().map(|role| escape_line(role)).collect();
        UserRow { name: escape_line(name), roles, has_password }
    }
}

pub struct UserList;

impl Operation for UserList {
    const SPEC: OperationSpec = OperationSpec {
        name: "user list",
        summary: "List users and their roles.",
        details: "Passwords and their hashes are never shown. Users can exist while authentication is disabled.",
        search: &["etcdctl", "auth", "accounts", "rbac"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "users",
        examples: &[example!("List the users"), example!("List the users in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<UserRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<UserRow>> {
        let cluster = match ctx.read_source()? {
            ReadSource::Cluster(cluster) => cluster,
            ReadSource::File(path) => {
                let records = file_source::read_file(ctx, "db", path, ClusterRecords::read_all).await?;
                let users = records.users.iter();
                return Ok(users.map(|user| UserRow::new(&user.name, &user.roles, Some(user.has_password))).collect());
            }
        };

        let users = cluster.read_users(&|_| true).await?;
        Ok(users.iter().map(|(user, roles)| UserRow::new(user, roles, None)).collect())
    }
}

args! {
    pub struct UserAddArgs(
        /// Name of the user.
        name: String,
    ) {
        /// File that contains the password. By default, the password is read from the terminal or standard input.
        new_password_file: Option<SecretFile>,
        /// Take the password from the pipeline. Nushell needs this for a string, which could be the item of a loop.
        stdin: bool,
        /// Add the user without a password, for authentication with a client certificate.
        no_password: bool,
        /// Do nothing if the user exists. Its password then stays as it is.
        if_missing: bool,
    }
}

pub struct UserAdd;

impl ClusterChange for UserAdd {
    const SPEC: OperationSpec = OperationSpec {
        name: "user add",
        summary: "Add a user.",
        details: "A new user has no permissions until you grant a role with `user grant`. Users have no effect \
                  while authentication is disabled.\n\n\
                  The password is never passed as an argument and is not stored on this host. To resume an \
                  interrupted run, enter the password again.",
        search: &["etcdctl", "auth", "account", "create", "rbac", "new"],
        examples: &[
            example!("Add a user, and enter the password", name = "ann"),
            example!("Add a user, and read the password from a file", name = "ann", new_password_file = "ann.password"),
        ],
        value_names: &[("name", "USER")],
        ..changes(Capability::Auth)
    };
    type Args = UserAddArgs;
    type Inputs = UserAddArgs;

    fn password_request(args: &UserAddArgs) -> Option<PasswordRequest> {
        if args.no_password { None } else { Some(PasswordRequest::new(&args.name, args.new_password_file.as_ref())) }
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: UserAddArgs) -> Result<UserAddArgs> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(
        view: &ClusterView,
        UserAddArgs { name, new_password_file, stdin, no_password, if_missing }: UserAddArgs,
    ) -> Result<ChangePlan> {
        check_new_name("name", &name)?;
        check_stdin(stdin, no_password || new_password_file.is_some())?;
        if no_password && new_password_file.is_some() {
            let problem = "cannot be combined with a password file";
            let help = "pass only one of `--no-password` and `--new-password-file`";
            return Err(BadArgument::invalid("no_password", problem, help).into());
        }

        if view.require_access_view()?.users.contains_key(&name) {
            if if_missing {
                return Ok(ChangePlan::new(Self::SPEC.name, view));
            }
            return Err(UserExists { user: name }.into());
        }

        let reason = if no_password {
            "the user logs in with a certificate whose common name is the user name; this requires \
             --client-cert-auth on every member"
                .to_owned()
        } else {
            format!("the user has no permissions until you run `user grant {} ROLE`", quote_argument(&name))
        };
        let action = AccessChange::AddUser { user: name, no_password };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason))
    }
}

fn check_stdin(stdin: bool, has_other_source: bool) -> Result<(), BadArgument> {
    if stdin && has_other_source {
        let help = "pass only one of `--stdin`, `--new-password-file` and `--no-password`";
        return Err(BadArgument::invalid("stdin", "is a second source of the password", help));
    }
    Ok(())
}

args! {
    pub struct UserPasswordArgs(
        /// Name of the user.
        name: String,
    ) {
        /// File that contains the new password. By default, the password is read from the terminal or standard input.
        new_password_file: Option<SecretFile>,
        /// Take the password from the pipeline. Nushell needs this for a string, which could be the item of a loop.
        stdin: bool,
    }
}

pub struct UserPassword;

impl ClusterChange for UserPassword {
    const SPEC: OperationSpec = OperationSpec {
        name: "user password",
        summary: "Set the password of a user.",
        details: "Clients that use the old password can no longer log in.\n\n\
                  The password is never passed as an argument and is not stored on this host. To resume an \
                  interrupted run, enter the password again.",
        search: &["etcdctl", "passwd", "auth", "change", "reset", "rotate", "credentials"],
        examples: &[
            example!("Enter a new password", name = "ann"),
            example!("Read the new password from a file", name = "ann", new_password_file = "ann.password"),
        ],
        listed_by: &[("name", "user list")],
        value_names: &[("name", "USER")],
        ..changes(Capability::Auth)
    };
    type Args = UserPasswordArgs;
    type Inputs = UserPasswordArgs;

    fn password_request(args: &UserPasswordArgs) -> Option<PasswordRequest> {
        Some(PasswordRequest::new(&args.name, args.new_password_file.as_ref()))
    }

    async fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: UserPasswordArgs,
    ) -> Result<UserPasswordArgs> {
        check_stdin(args.stdin, args.new_password_file.is_some())?;
        add_access_inputs(ctx, view).await?;

        let access = view.require_access_view()?;
        if let Some(roles) = access.users.get(&args.name)
            && lacks_password(ctx, view, &args.name).await?
        {
            let is_needed = args.name == ROOT || access.certificate.as_ref() == Some(&args.name);
            return Err(UserWithoutPassword { user: args.name, roles: roles.clone(), is_needed }.into());
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, UserPasswordArgs { name, .. }: UserPasswordArgs) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_user(&name)?;

        let reason = match access.caller.as_deref() {
            Some(caller) if caller == name => {
                "this connection logs in as the same user, so update the password in your profile afterwards"
            }
            _ => "clients that use the old password can no longer log in",
        };
        let action = AccessChange::SetUserPassword { user: name };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason))
    }
}

args! {
    pub struct UserDeleteArgs(
        /// Name of the user.
        name: String,
    ) {
        /// Do nothing if the user does not exist.
        if_exists: bool,
    }
}

pub struct UserDelete;

impl ClusterChange for UserDelete {
    const SPEC: OperationSpec = OperationSpec {
        name: "user delete",
        summary: "Delete a user.",
        details: "Clients that authenticate as the user lose access immediately.\n\n\
                  The command refuses to delete the user of this connection, or the user root, which etcd requires \
                  for authentication.",
        search: &["etcdctl", "auth", "account", "remove", "rbac"],
        examples: &[example!("Delete a user", name = "ann")],
        listed_by: &[("name", "user list")],
        value_names: &[("name", "USER")],
        ..destroys(Capability::Auth)
    };
    type Args = UserDeleteArgs;
    type Inputs = UserDeleteArgs;

    async fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: UserDeleteArgs,
    ) -> Result<UserDeleteArgs> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, UserDeleteArgs { name, if_exists }: UserDeleteArgs) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        if if_exists && !access.users.contains_key(&name) {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }
        access.check_user(&name)?;

        let action = AccessChange::DeleteUser { user: name };
        let plan = ChangePlan::new(Self::SPEC.name, view).with_step(action, ChangePlan::REQUESTED);
        Ok(plan.with_access_refusals(access))
    }
}

args! {
    pub struct UserGrantArgs(
        /// Name of the user.
        name: String,
        /// Role to grant. The role root has full access.
        role: String,
    ) {}
}

pub(crate) struct UserGrant;

impl ClusterChange for UserGrant {
    const SPEC: OperationSpec = OperationSpec {
        name: "user grant",
        summary: "Grant a role to a user.",
        search: &["etcdctl", "grant-role", "auth", "permission", "rbac", "add", "assign", "access"],
        examples: &[example!("Grant a role to a user", name = "ann", role = "reader")],
        listed_by: &[("name", "user list"), ("role", "role list")],
        value_names: &[("name", "USER")],
        ..changes(Capability::Auth)
    };
    type Args = UserGrantArgs;
    type Inputs = UserGrantArgs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: UserGrantArgs) -> Result<UserGrantArgs> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, UserGrantArgs { name, role }: UserGrantArgs) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_user(&name)?;
        access.check_role(&role)?;

        let reason = format!(
            "the role is {}{}",
            escape_word(&role),
            if role == ROOT { ", with full access to the cluster" } else { "" }
        );
        let action = AccessChange::GrantUserRole { user: name, role };
        Ok(ChangePlan::new(Self::SPEC.name, view).with_step(action, reason))
    }
}

args! {
    pub struct UserRevokeArgs(
        /// Name of the user.
        name: String,
        /// Role to revoke.
        role: String,
    ) {
        /// Do nothing if the user or the role does not exist.
        if_exists: bool,
    }
}

pub(crate) struct UserRevoke;

impl ClusterChange for UserRevoke {
    const SPEC: OperationSpec = OperationSpec {
        name: "user revoke",
        summary: "Revoke a role from a user.",
        details: "The user keeps the permissions of its other roles.",
        search: &["etcdctl", "revoke-role", "auth", "permission", "rbac", "remove", "access"],
        examples: &[example!("Revoke a role from a user", name = "ann", role = "reader")],
        listed_by: &[("name", "user list"), ("role", "role list")],
        value_names: &[("name", "USER")],
        ..changes(Capability::Auth)
    };
    type Args = UserRevokeArgs;
    type Inputs = UserRevokeArgs;

    async fn read_inputs(
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
        args: UserRevokeArgs,
    ) -> Result<UserRevokeArgs> {
        add_lockout_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, UserRevokeArgs { name, role, if_exists }: UserRevokeArgs) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        if if_exists && !access.has_role(&name, &role) {
            return Ok(ChangePlan::new(Self::SPEC.name, view));
        }
        access.check_user(&name)?;
        access.check_role(&role)?;

        let reason = format!("the role was {}", escape_word(&role));
        let action = AccessChange::RevokeUserRole { user: name, role };
        let plan = ChangePlan::new(Self::SPEC.name, view).with_step(action, reason);
        Ok(plan.with_access_refusals(access))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use etcdsh_base::error::{Error, Result};
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_change::ChangePlan;
    use etcdsh_change::plan::guard::approve_plan;
    use etcdsh_observe::ClusterView;
    use etcdsh_observe::access::AccessView;
    use etcdsh_observe::fixtures::{build_view, build_voters};
    use etcdsh_storage::format::schema::{KeyAccess, PermissionRecord};

    use super::*;

    /// Builds a cluster with the users root and ann, and the role reader, which ann has.
    pub(crate) fn view_with_users(auth_enabled: bool, caller: &str) -> ClusterView {
        let permission = PermissionRecord { access: KeyAccess::Read, key: b"/a/".to_vec(), range_end: b"/a0".to_vec() };
        let roles = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let access = AccessView {
            auth_enabled,
            users: [("ann".to_owned(), roles(&["reader"])), ("root".to_owned(), roles(&["root"]))].into(),
            roles: [("reader".to_owned(), vec![permission])].into(),
            caller: Some(caller.to_owned()).filter(|caller| !caller.is_empty()),
            ..AccessView::default()
        };
        let mut view = build_view(build_voters(3));
        view.inputs.access = Some(access);
        view
    }

    /// Returns the step of an approved plan with its reason, or the error.
    pub(crate) fn approve(view: &ClusterView, plan: Result<ChangePlan>) -> Result<String> {
        let plan = plan?;
        let steps = plan.steps.iter().map(|step| format!("{}: {}", step.action.word(), step.reason));
        let steps = steps.collect::<Vec<_>>().join("\n");
        approve_plan(plan, view, &[]).map(|_| steps).map_err(Error::from)
    }

    #[test]
    fn names_that_cannot_log_in_are_refused() {
        for name in ["", "a:b", "a\nb"] {
            assert!(check_new_name("name", name).is_err(), "{name:?}");
        }
        assert!(check_new_name("name", "ann@example.org").is_ok());
    }

    #[test]
    fn only_a_new_user_is_added() {
        let view = view_with_users(true, "root");
        let add = |name: &str, file: Option<&str>, no_password| {
            let new_password_file = file.map(|file| SecretFile(file.into()));
            approve(
                &view,
                UserAdd::plan(
                    &view,
                    UserAddArgs {
                        name: name.to_owned(),
                        new_password_file,
                        stdin: false,
                        no_password,
                        if_missing: false,
                    },
                ),
            )
        };
        assert_eq!(
            add("bob", None, false).unwrap(),
            "add_user: the user has no permissions until you run `user grant bob ROLE`"
        );
        assert!(add("bob", None, true).unwrap().contains("certificate"));
        let errors = [add("ann", None, false).unwrap_err(), add("bob", Some("p"), true).unwrap_err()];
        insta::assert_snapshot!(summarize_errors(errors), @r#"
        user_exists (name): "ann"
          help: `--if-missing` `user password ann`
        invalid_argument (no_password):
          help: `--new-password-file` `--no-password`
        "#);
    }

    #[test]
    fn user_must_exist_and_own_password_gets_a_reminder() {
        let view = view_with_users(true, "root");
        let change_password = |name: &str| {
            approve(
                &view,
                UserPassword::plan(
                    &view,
                    UserPasswordArgs { name: name.to_owned(), stdin: false, new_password_file: None },
                ),
            )
        };
        assert!(change_password("root").unwrap().contains("profile"));
        assert!(!change_password("ann").unwrap().contains("profile"));
        let error = change_password("bob").unwrap_err();
        assert!(error.code() == "user_not_found" && error.help().unwrap().contains("`user list`"), "{error:?}");
    }

    #[test]
    fn own_user_and_last_root_are_kept() {
        let delete = |enabled, caller, name: &str| {
            let view = view_with_users(enabled, caller);
            approve(&view, UserDelete::plan(&view, UserDeleteArgs { name: name.to_owned(), if_exists: false }))
                .map_err(|error| error.code())
        };
        assert_eq!(delete(true, "root", "ann").unwrap(), "delete_user: requested");
        assert_eq!(delete(true, "ann", "ann"), Err("own_access"));
        assert_eq!(delete(true, "ann", "root"), Err("server_would_refuse"));
        assert_eq!(delete(false, "", "root"), Err("last_root"));
        assert_eq!(delete(false, "", "nobody"), Err("user_not_found"));
    }

    #[test]
    fn user_and_role_must_exist() {
        let view = view_with_users(true, "root");
        let grant = |name: &str, role: &str| {
            let args = UserGrantArgs { name: name.to_owned(), role: role.to_owned() };
            approve(&view, UserGrant::plan(&view, args)).map_err(|error| error.code())
        };
        assert_eq!(grant("ann", "reader").unwrap(), "grant_user_role: the role is reader");
        // etcd does not store the role root until it is added explicitly.
        assert!(grant("ann", "root").unwrap().contains("full access"));
        assert_eq!([grant("bob", "reader"), grant("ann", "writer")], [Err("user_not_found"), Err("role_not_found")]);
    }

    #[test]
    fn own_role_root_is_kept() {
        let revoke = |enabled, caller, name: &str, role: &str| {
            let view = view_with_users(enabled, caller);
            let args = UserRevokeArgs { name: name.to_owned(), role: role.to_owned(), if_exists: false };
            approve(&view, UserRevoke::plan(&view, args)).map_err(|error| error.code())
        };
        assert_eq!(revoke(true, "root", "ann", "reader").unwrap(), "revoke_user_role: the role was reader");
        assert_eq!(revoke(true, "root", "root", "root"), Err("own_access"));
        assert_eq!(revoke(false, "", "root", "root"), Err("last_root"));
    }
}
