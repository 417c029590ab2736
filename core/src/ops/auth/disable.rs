//! The operation `auth disable`.

use crate::change::access::add_access_inputs;
use crate::ops::prelude::*;
use crate::rpc::AccessChange;

pub struct AuthDisable;

impl ClusterChange for AuthDisable {
    const CARD: OperationCard = OperationCard {
        name: "auth disable",
        summary: "Disable authentication.",
        details: "Everybody who can connect to a member then reads and writes all keys, and changes members and users. Users \
                  and roles are kept for the next `auth enable`.",
        search: &["etcdctl", "login", "rbac", "security", "off"],
        examples: &[example!("Show what it opens", dry_run = true), example!("Disable authentication")],
        ..changes(Capability::Auth)
    };
    type Args = NoArgs;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, args: NoArgs) -> Result<NoArgs> {
        add_access_inputs(ctx, view).await?;
        Ok(args)
    }

    fn plan(view: &ClusterView, NoArgs {}: NoArgs) -> Result<ChangePlan> {
        let urls: Vec<&str> = view.members.iter().flat_map(|m| &m.member.client_urls).map(String::as_str).collect();
        let who = match urls.iter().all(|url| url.starts_with("https://")) {
            true => "everybody with a certificate that the members accept",
            false => "everybody",
        };
        let reason = format!("{who} who reaches {} then has full access to all keys and members", urls.join(", "));
        let action = AccessChange::DisableAuth;
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(action, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::user::tests::{approve, view_with_users};

    #[test]
    fn plan_names_what_it_opens() {
        let view = view_with_users(true, "root");
        let step = approve(&view, AuthDisable::plan(&view, NoArgs {})).unwrap();
        assert!(step.starts_with("disable_auth: everybody who reaches http://10.0.0.1:2379, "), "{step}");
    }
}
