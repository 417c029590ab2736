//! The operation `user add`.

use super::check_new_name;
use crate::change::PasswordRequest;
use crate::change::access::{UserExists, add_access_inputs};
use crate::change::actions::access::SecretFile;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;
use crate::units::quote_argument;

args! {
    pub struct Args(
        /// Name of the user.
        name: String,
    ) {
        /// File with the password. Without it, the password is read from the terminal or the standard input.
        new_password_file: Option<SecretFile>,
        /// Add the user without a password, for a login with a client certificate.
        no_password: bool,
    }
}

pub struct UserAdd;

impl ClusterChange for UserAdd {
    const CARD: OperationCard = OperationCard {
        name: "user add",
        summary: "Add a user.",
        details: "The password is never an argument, and is not stored on this machine. To resume an interrupted run, enter it \
                  again. The user may do nothing until it has a role. While authentication is disabled, users have no effect.",
        search: &["etcdctl", "auth", "account", "create", "rbac"],
        examples: &[
            example!("Add a user, and enter the password", name = "ann"),
            example!("Add a user with the password in a file", name = "ann", new_password_file = "ann.password"),
        ],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    fn password_request(args: &Args) -> Option<PasswordRequest> {
        (!args.no_password).then(|| PasswordRequest::new(&args.name, args.new_password_file.as_ref()))
    }

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, Args { name, new_password_file, no_password }: Args) -> Result<ChangePlan> {
        check_new_name("name", &name)?;
        if no_password && new_password_file.is_some() {
            let problem = "is combined with a file that has a password";
            return Err(BadArgument::invalid("no_password", problem, "pass only one of them").into());
        }
        if view.require_access_view()?.users.contains_key(&name) {
            return Err(UserExists { user: name }.into());
        }
        let reason = match no_password {
            true => "it logs in with a certificate whose common name is the user, if every member runs with --client-cert-auth"
                .to_owned(),
            false => format!("it may do nothing before `user grant {} ROLE`", quote_argument(&name)),
        };
        let action = AccessChange::AddUser { user: name, no_password };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{approve, view_with_users};
    use super::*;
    use crate::tests::summarize_errors;

    #[test]
    fn only_a_new_user_is_added() {
        let view = view_with_users(true, "root");
        let add = |name: &str, file: Option<&str>, no_password| {
            let new_password_file = file.map(|file| SecretFile(file.into()));
            approve(&view, UserAdd::plan(&view, Args { name: name.to_owned(), new_password_file, no_password }))
        };
        assert_eq!(add("bob", None, false).unwrap(), "add_user: it may do nothing before `user grant bob ROLE`");
        assert!(add("bob", None, true).unwrap().contains("certificate"));
        let errors = [add("ann", None, false).unwrap_err(), add("bob", Some("p"), true).unwrap_err()];
        insta::assert_snapshot!(summarize_errors(errors), @r#"
        user_exists (name): "ann"
          help: `user password ann`
        invalid_argument (no_password):
          help:
        "#);
    }
}
