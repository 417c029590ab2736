//! Operations on users.

pub mod add;
pub mod delete;
pub mod grant;
pub mod list;
pub mod password;
pub mod revoke;

use crate::args::BadArgument;

/// Checks the name of a new user or role.
pub(crate) fn check_new_name(argument: &str, name: &str) -> Result<(), BadArgument> {
    let problem = match name {
        "" => "is empty",
        _ if name.contains(':') => "contains a colon, which separates a user from the password",
        _ if name.contains(char::is_control) => "contains a control character",
        _ => return Ok(()),
    };
    Err(BadArgument::invalid(argument, problem, "use letters, digits and hyphens"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::change::access::AccessView;
    use crate::change::exhaustive::{build_view, build_voters};
    use crate::change::guard::approve_plan;
    use crate::change::{ChangePlan, ClusterView};
    use crate::error::{Error, Result};
    use crate::format::schema::{KeyAccess, PermissionRecord};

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
}
