//! The steps of changes in words. Reports and journals have only the names of their actions.

/// For each action: its name, what it does, and what it has done if that belongs in a summary. `{}` is the target.
const STEP_WORDS: &[(&str, &str, &str)] = &[
    ("add_member", "add {}", "added {}"),
    ("add_role", "add the role {}", "added the role {}"),
    ("add_user", "add the user {}", "added the user {}"),
    ("adopt_peer_urls", "update the peer URLs of {}", "updated the peer URLs of {}"),
    ("apply_transaction", "run a transaction on {}", ""),
    ("await_healthy", "wait until {} is healthy", ""),
    ("cancel_downgrade", "cancel the downgrade", "cancelled the downgrade"),
    ("check_certificates", "compare the served certificates", ""),
    ("check_clients", "check that {} rejects no client", ""),
    ("check_object", "check {}", ""),
    ("check_space", "check the free space", ""),
    ("check_unused", "check that no client has written to {}", ""),
    ("choose_source", "take the data of {}", ""),
    ("compact", "compact the history up to {}", "compacted the history up to {}"),
    ("compare_hashes", "compare the members' data", ""),
    ("compare_members", "compare all members", ""),
    ("copy_data_dirs", "copy the data directories to the hosts", ""),
    ("create_data_dirs", "create the data directories", ""),
    ("defragment", "defragment {}", "defragmented {}"),
    ("delete_keys", "delete {}", "deleted {}"),
    ("delete_role", "delete the role {}", "deleted the role {}"),
    ("delete_user", "delete the user {}", "deleted the user {}"),
    ("disable_at_boot", "keep {} from starting at boot", ""),
    ("disable_auth", "disable authentication", "disabled authentication"),
    ("disarm_alarm", "disarm the alarm of {}", "disarmed the alarm of {}"),
    ("edit_keys", "edit {}", ""),
    ("enable_at_boot", "make {} start at boot", ""),
    ("enable_auth", "enable authentication", "enabled authentication"),
    ("enable_downgrade", "enable the downgrade to {}", "enabled the downgrade to {}"),
    ("fence_members", "stop {}", ""),
    ("grant_lease", "grant the lease {}", "granted the lease {}"),
    ("grant_permission", "grant a permission to the role {}", "granted a permission to the role {}"),
    ("grant_user_role", "grant a role to the user {}", "granted a role to the user {}"),
    ("install_data_dirs", "install the new data directories", "installed new data for {}"),
    ("move_leader", "make {} the leader", "made {} the leader"),
    ("prepare_host", "write the settings and certificates of {}", ""),
    ("promote_member", "promote {}", "promoted {}"),
    ("prove_write", "test a write", ""),
    ("put_files", "write {}", "wrote {}"),
    ("put_key", "write {}", "wrote {}"),
    ("read_disks", "read the disks of {}", ""),
    ("reboot_host", "reboot {}", "rebooted {}"),
    ("reboot_with_hook", "stop, work on and reboot {}", "rebooted {}"),
    ("record_peer_urls", "write the peer URLs of {} into the profile", "updated the profile"),
    ("recover_space", "free space", ""),
    ("reload_ca", "restart {}", "restarted {}"),
    ("remove_member", "remove {}", "removed {}"),
    ("renew_lease", "renew the lease {}", "renewed the lease {}"),
    ("replace_certificate", "replace {}", ""),
    ("restart_member", "restart {}", "restarted {}"),
    ("restart_with_hook", "stop, work on and start {}", "restarted {}"),
    ("restart_with_settings", "edit and restart {}", "restarted {}"),
    ("restore_keys", "undelete {}", "undeleted {}"),
    ("revoke_lease", "revoke the lease {}", "revoked the lease {}"),
    ("revoke_permission", "revoke a permission of the role {}", "revoked a permission of the role {}"),
    ("revoke_user_role", "revoke a role of the user {}", "revoked a role of the user {}"),
    ("run_after", "run the hook after {}", ""),
    ("run_before", "run the hook before {}", ""),
    ("run_program", "run a program on {}", "ran a program on {}"),
    ("save_snapshot", "save a snapshot", ""),
    ("set_data_aside", "archive the data of {}", ""),
    ("set_user_password", "set the password of {}", "set the password of {}"),
    ("start_member", "start {}", "started {}"),
    ("start_members", "start all members", ""),
    ("start_with_data", "start {}", "started {}"),
    ("start_with_settings", "edit and start {}", "started {}"),
    ("stop_member", "stop {}", "stopped {}"),
    ("stop_members", "stop all members", ""),
    ("update_peer_urls", "update the peer URLs of {}", "updated the peer URLs of {}"),
    ("update_profile", "update the profile", ""),
    ("vacate_host", "stop the old etcd on the host of {}, and archive its data", ""),
    ("write_join_wal", "write a join WAL for {}", ""),
];

pub(crate) fn find_words(action: &str) -> Option<(&'static str, &'static str)> {
    STEP_WORDS.iter().find(|(name, ..)| *name == action).map(|(_, doing, done)| (*doing, *done))
}

/// Says what a step does.
pub fn describe_step(action: &str, target: &str) -> String {
    match find_words(action) {
        Some((doing, _)) => doing.replace("{}", shorten_target(target)),
        None => format!("{action} {target}"),
    }
}

/// Omits the ID that follows the name of a member.
pub fn shorten_target(target: &str) -> &str {
    let is_id = |id: &str| id.len() > 8 && id.chars().all(|digit| digit.is_ascii_hexdigit());
    match target.strip_suffix(')').and_then(|rest| rest.rsplit_once(" (")) {
        Some((name, id)) if is_id(id) => name,
        _ => target,
    }
}
