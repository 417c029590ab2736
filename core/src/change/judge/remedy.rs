//! Remedies held against the state: a command that another fault would refuse says what has to come first.

use crate::change::space::is_nearly_full;
use crate::change::view::{ClusterView, MemberView};
use crate::rpc::AlarmKind;

/// Adds its condition to each command in a remedy that cannot work yet.
pub(crate) fn add_conditions(view: &ClusterView, remedy: &str) -> String {
    // A refusal may come from a finding, which has them already.
    if remedy.contains("` (once ") {
        return remedy.to_owned();
    }
    let complete = |(number, part): (usize, &str)| match number % 2 {
        0 => part.to_owned(),
        _ => format!(
            "`{part}`{}",
            find_condition(view, part).map(|first| format!(" (once {first})")).unwrap_or_default()
        ),
    };
    remedy.split('`').enumerate().map(complete).collect()
}

fn find_condition(view: &ClusterView, command: &str) -> Option<&'static str> {
    let is = |names: &[&str]| names.iter().any(|name| command.starts_with(name));
    let others = || view.voters().filter(|m| !command.split(' ').any(|word| word == m.member.command_name()));
    let is_full = |m: &MemberView| m.size_and_quota(None).is_some_and(|(size, quota)| is_nearly_full(size, quota));
    let stops_each = is(&["defrag", "space recover"]) || command == "rolling-restart";
    let (replaces, removes) = (is(&["member replace "]), is(&["member remove "]));
    let affects_members = stops_each || replaces || removes || is(&["member promote ", "member update "]);
    let needs_others = (replaces || is(&["member update "])) && view.voters().count() > 2;
    let conditions = [
        (
            (affects_members || is(&["alarm disarm", "compact", "downgrade cancel"])) && !view.accepts_writes(),
            "there is a quorum",
        ),
        (affects_members && view.downgrade_target().is_some(), "the downgrade is over"),
        (stops_each && !view.voters().all(MemberView::is_serving), "all voters serve this machine"),
        (
            needs_others && others().filter(|m| m.is_serving()).count() < view.quorum_size(),
            "the other voters serve this machine",
        ),
        (
            (stops_each || replaces || removes)
                && !command.contains("MEMBER")
                && others().any(|m| view.has_alarm(m.member.id, AlarmKind::Corrupt)),
            "the corrupt member is replaced",
        ),
        (
            replaces && others().count() < view.voters().count() && view.learners().next().is_some(),
            "no learner is left",
        ),
        (is(&["space recover"]) && view.learners().any(is_full), "no learner is left"),
    ];
    conditions.into_iter().find_map(|(applies, condition)| applies.then_some(condition))
}
