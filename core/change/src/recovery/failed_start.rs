//! The repair of a member whose last start has failed.

use etcdsh_base::units::quote_argument;
use etcdsh_observe::state::states::DiagnosedMember;

/// Suggests the repair of a member that cannot start. Only a recovery knows in which order the members may start.
pub(super) fn suggest_repair(member: &DiagnosedMember<'_>) -> String {
    let obstacle = member.exit.as_ref().and_then(|(cause, _)| cause.find_obstacle());
    let mut repair = obstacle.map_or("remove the cause that its log shows", |it| it.repair).to_owned();
    if let Some(access) = &member.details.access {
        let user = quote_argument(access.user.as_deref().unwrap_or("USER"));
        let paths = access.directories.iter().map(|path| quote_argument(path)).collect::<Vec<_>>().join(" ");
        repair += &format!(": `chown -RH {user} {paths} && chmod -R u+rwX {paths}`");
    }
    format!("on {}, {repair}; then run `cluster recover`", member.name)
}
