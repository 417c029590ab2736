//! The codes for scheduled maintenance.

use super::declare_codes;

declare_codes! {
    "Scheduled maintenance";

    BACKUP_FAILED = "backup_failed" {
        meaning: "The backup of a maintenance run has failed, or was skipped although there is no recent one.",
        remedy: "Correct the cause in the message, and save a backup with `backup run`.",
    }
    BACKUP_WARNING = "backup_warning" {
        meaning: "A maintenance run has saved its backup with a warning, for example because the earlier backups are \
            gone.",
        remedy: "Check that the location is mounted, and check its backups with `backup list`.",
    }
    DEFRAG_FAILED = "defrag_failed" {
        meaning: "The defragmentation of a maintenance run has failed.",
        remedy: "Check the members with `health`, and see with `defrag --dry-run` what is in the way.",
    }
    DOCTOR_FAILED = "doctor_failed" {
        meaning: "A maintenance run could not check the cluster.",
        remedy: "Run `doctor` with the same profile and as the same user, and correct the cause.",
    }
    DRILL_FAILED = "drill_failed" {
        meaning: "The test of a backup has failed, so a restore from it may fail too.",
        remedy: "Check the file with `snapshot verify`. If it is valid, repeat `snapshot drill` with another `--etcd` \
            or a longer `--wait`.",
    }
    INSTALL_FAILED = "install_failed" {
        meaning: "The scheduled job or the service could not be installed.",
        remedy: "Correct the cause that the message names, and run the command again.",
    }
    RULE_DIVIDES_BY_ZERO = "rule_divides_by_zero" {
        meaning: "The rule divides by a value that is zero for a member.",
        remedy: "Check for zero first, for example with `db_size > 0 &&` before the division.",
    }
    RULE_VALUE_UNKNOWN = "rule_value_unknown" {
        meaning: "The rule needs a value that a member does not report.",
        remedy: "Use the values that `status` shows. Before etcd 3.6, pass the quota with `--quota`.",
    }
    STATE_NOT_SAVED = "state_not_saved" {
        meaning: "A maintenance run cannot store the known problems, so the next one reports them again.",
        remedy: "Set XDG_STATE_HOME to a persistent directory with free space.",
    }
}
