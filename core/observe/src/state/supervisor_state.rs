//! What the report of a supervisor adds to the state of a member. Everything here is pure.

use super::MemberState;
use super::evidence::MemberEvidence;

/// Completes the state of a member whose data are not known to be bad.
pub(super) fn add_supervisor(member: &MemberEvidence, (state, reason): (MemberState, String)) -> (MemberState, String) {
    let supervisor = &member.details.supervisor;
    // An obstacle quotes the last error itself.
    let is_explained = state.is_blocked() && !supervisor.is_down();
    let problem = if is_explained { supervisor.problem.clone() } else { supervisor.describe_problem() };
    let Some(problem) = problem.filter(|problem| !reason.contains(problem)) else { return (state, reason) };

    let state = if supervisor.is_down() && state.can_start() { MemberState::CannotStart } else { state };
    (state, format!("{problem}; {reason}"))
}
