//! The operation `user password`.

use crate::change::PasswordRequest;
use crate::change::access::{ROOT, UserWithoutPassword, add_access_inputs, lacks_password};
use crate::change::actions::access::SecretFile;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;

args! {
    pub struct Args(
        /// Name of the user.
        name: String,
    ) {
        /// File with the new password. Without it, the password is read from the terminal or the standard input.
        new_password_file: Option<SecretFile>,
    }
}

pub struct UserPassword;

impl ClusterChange for UserPassword {
    const CARD: OperationCard = OperationCard {
        name: "user password",
        summary: "Set the password of a user.",
        details: "Programs that use the old password cannot log in any more. The password is never an argument, and is not \
                  stored on this machine. To resume an interrupted run, enter it again.",
        search: &["etcdctl", "passwd", "auth", "change", "reset", "rotate"],
        examples: &[
            example!("Enter a new password", name = "ann"),
            example!("Set the password in a file", name = "ann", new_password_file = "ann.password"),
        ],
        listed_by: &[("name", "user list")],
        ..changes(Capability::Auth)
    };
    type Args = Args;

    fn password_request(args: &Args) -> Option<PasswordRequest> {
        Some(PasswordRequest::new(&args.name, args.new_password_file.as_ref()))
    }

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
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

    fn plan(view: &ClusterView, Args { name, .. }: Args) -> Result<ChangePlan> {
        let access = view.require_access_view()?;
        access.check_user(&name)?;
        let reason = match access.caller.as_deref() {
            Some(caller) if caller == name => {
                "this connection uses the user: change the password in its profile afterwards"
            }
            _ => "programs that use the old password cannot log in any more",
        };
        let action = AccessChange::SetUserPassword { user: name };
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{approve, view_with_users};
    use super::*;

    #[test]
    fn user_must_exist_and_own_password_is_noted() {
        let view = view_with_users(true, "root");
        let set = |name: &str| {
            approve(&view, UserPassword::plan(&view, Args { name: name.to_owned(), new_password_file: None }))
        };
        assert!(set("root").unwrap().contains("profile"));
        assert!(!set("ann").unwrap().contains("profile"));
        let error = set("bob").unwrap_err();
        assert!(error.code() == "user_not_found" && error.help().unwrap().contains("`user list`"), "{error:?}");
    }
}
