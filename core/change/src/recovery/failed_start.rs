//! The repair of a member whose last start has failed.

use etcdsh_base::units::quote_argument;
use etcdsh_observe::state::read_host::START_SPACE;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};

/// Suggests the repair of a member that cannot start.
pub(super) fn suggest_repair(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> String {
    let (name, argument) = (&member.name, quote_argument(&member.name));
    let correct = format!("correct the settings of {name}, or install the etcd version that it ran before");
    let start = |member: &DiagnosedMember<'_>| format!("`rolling-restart --members {}`", quote_argument(&member.name));
    match member.state {
        MemberState::DiskFull => format!(
            "free at least {} MB on the disk of {name}, and run `cluster recover` again",
            START_SPACE / 1_000_000
        ),
        _ if member.copy.is_none() => format!("{correct}, and replace its data with `member replace {argument}`"),
        _ => match diagnosis.find_stopped_ahead(member) {
            None => format!("{correct}, and start it with {}", start(member)),
            Some(ahead) if !ahead.state.needs_new_data() => format!(
                "{correct}, but start it only when {0} is running, because a quorum without {0} would discard newer writes: first {1}{2}, \
                 then {3}",
                ahead.name,
                if ahead.state == MemberState::Frozen { "kill its frozen process and run " } else { "" },
                start(ahead),
                start(member)
            ),
            Some(ahead) => format!(
                "{correct}. A quorum would discard the newer writes of {}, so stop etcd on all other members before you start it with {}, \
                 and then run `cluster recover --dry-run`",
                ahead.name,
                start(member)
            ),
        },
    }
}
