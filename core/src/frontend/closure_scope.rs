//! Keeps the closures of a call, and the programs that they start, on the cluster of that call.

use std::cell::RefCell;

use etcdsh_base::caller_dirs::SelectionVariables;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::program::VariableMap;
use etcdsh_base::units::escape_word;
use etcdsh_change::engine::shared_lock::find_lock_variable;
use etcdsh_client::profile::Profile;

thread_local! {
    /// The cluster of the call whose closure is running on this thread.
    static OUTER_CALL: RefCell<Option<(Profile, SelectionVariables)>> = const { RefCell::new(None) };
}

/// Runs a closure of the caller inside the selection of its call, if that has a cluster.
pub(super) fn run_inside<T>(selection: Option<(&Profile, &SelectionVariables)>, closure: impl FnOnce() -> T) -> T {
    let Some((profile, variables)) = selection else { return closure() };

    let outer = OUTER_CALL.replace(Some((profile.clone(), variables.clone())));
    let result = closure();
    OUTER_CALL.set(outer);
    result
}

/// Lists the environment variables for the commands and programs of the running closure, if there is one.
pub fn list_closure_variables() -> Option<VariableMap> {
    let (_, SelectionVariables(mut variables)) = OUTER_CALL.with_borrow(Clone::clone)?;
    variables.extend(find_lock_variable());
    Some(variables)
}

/// Checks that a call inside a closure names its cluster, or has that of the closure. The handle of a script does not
/// read the variables again.
pub(super) fn check_default_cluster(profile: &Profile) -> Result<()> {
    let name = |profile: &Profile| escape_word(&profile.display_name());
    OUTER_CALL.with_borrow(|call| match call {
        Some((outer, _)) if !profile.is_named() && !outer.is_same_cluster(profile) => {
            Err(OtherDefaultCluster { outer: name(outer), default: name(profile) }.into())
        }
        _ => Ok(()),
    })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("this call runs inside one on {outer}, but names no cluster, and its default is {default}")]
#[info(code = "profile_required", sent = SendState::Never)]
#[help("use the handle of the outer call, or name the other cluster: connect({default:?})")]
struct OtherDefaultCluster {
    outer: String,
    default: String,
}
