//! Groups of commands that take the same kind of step, and so have the same overrides.

use super::CommandGroup;

/// This command continues any other, so it has all overrides.
pub(super) const RESUME: &str = "change resume";

/// The commands whose plans pass the guards.
pub(super) const CHANGES: CommandGroup = &[
    "alarm disarm",
    "auth disable",
    "auth enable",
    "cert issue",
    "cert renew",
    "change undo",
    "cluster recover",
    "compact",
    "defrag",
    "delete",
    "downgrade cancel",
    "downgrade enable",
    "edit",
    "import",
    "kube repair",
    "leader move",
    "lease grant",
    "lease renew",
    "lease revoke",
    "member add",
    "member archive",
    "member promote",
    "member put-file",
    "member remove",
    "member replace",
    "member restart",
    "member start",
    "member stop",
    "member update",
    "put",
    "role add",
    "role delete",
    "role grant",
    "role revoke",
    "rolling-restart",
    "setting set",
    "setting unset",
    "space recover",
    "txn",
    "undelete",
    "user add",
    "user delete",
    "user grant",
    "user password",
    "user revoke",
];

/// The commands that change the member list.
pub(super) const MEMBERSHIP: CommandGroup =
    &["cluster recover", "member add", "member promote", "member remove", "member replace", "member update"];

/// The commands that add a member.
pub(super) const JOINS: CommandGroup = &["cluster recover", "member add", "member replace"];

/// The commands that remove a member.
pub(super) const REMOVALS: CommandGroup = &["cluster recover", "member remove", "member replace"];

/// The commands that archive a member's data, and give it new ones.
pub(super) const REPLACEMENTS: CommandGroup = &["cluster recover", "member replace"];

/// The commands during which a member does not serve for a while.
pub(super) const DOWNTIME: CommandGroup = &[
    "cert renew",
    "change undo",
    "cluster recover",
    "defrag",
    "member restart",
    "rolling-restart",
    "setting set",
    "setting unset",
    "space recover",
];

/// The commands that can restart a member. `change undo` does so for a CA or a setting.
pub(super) const RESTARTS: CommandGroup = &[
    "cert renew",
    "change undo",
    "cluster recover",
    "defrag",
    "member restart",
    "rolling-restart",
    "setting set",
    "setting unset",
];

/// Those of them that may be made to start any data. For `STARTS`, a refusal of the data is final.
pub(super) const ROLLING_RESTARTS: CommandGroup =
    &["cert renew", "change undo", "cluster recover", "defrag", "rolling-restart", "setting set", "setting unset"];

/// The commands that start one stopped member, after a check of its data.
pub(super) const STARTS: CommandGroup = &["member restart", "member start"];

/// The other commands that start stopped members, which may complete a quorum.
pub(super) const ROLLING_STARTS: CommandGroup =
    &["cert renew", "change undo", "defrag", "rolling-restart", "setting set", "setting unset"];

/// The commands that stop a serving member of a StatefulSet, outside a recovery.
pub(super) const MAINTENANCE_STOPS: CommandGroup =
    &["defrag", "member replace", "member restart", "member stop", "rolling-restart"];

/// The commands that defragment a running member.
pub(super) const DEFRAGMENTATIONS: CommandGroup = &["cluster recover", "defrag", "space recover"];

/// The commands that restore all members from a snapshot.
pub(super) const RESTORES: CommandGroup = &["restore cluster", "snapshot restore plan"];
