//! The codes for recoveries and restores.

use super::Override::Offered;
use super::commands::{REPLACEMENTS, RESTORES, ROLLING_STARTS, STARTS};
use super::declare_codes;

declare_codes! {
    "Recoveries and restores";

    ADDRESSES_CHANGED = "addresses_changed" {
        meaning: "The members have new addresses, but look for each other at their old peer URLs.",
        remedy: "Give the hosts their old addresses, or override this to rebuild the cluster at the new ones, with all \
            its data.",
        allow: Offered(&[&["cluster recover"]]),
    }
    BACKUP_ENCRYPTED = "backup_encrypted" {
        meaning: "A WAL has later writes for an encrypted backup, and they can be applied only to a decrypted copy on \
            disk.",
        remedy: "Override this to keep those writes. The resulting snapshot stays in the state directory, unencrypted \
            unless the profile has `encrypt_to`.",
        allow: Offered(&[&["cluster recover"]]),
    }
    CHECK_FAILED = "check_failed" {
        meaning: "A check that protects data cannot run, because a disk, a record or the backups cannot be read, or the \
            members cannot be compared.",
        remedy: "Repair what the message names, and repeat the command. An override can lose writes that the check \
            would have found.",
        allow: Offered(&[ROLLING_STARTS, REPLACEMENTS, STARTS, &["member stop", "member archive", "member remove"]]),
    }
    CLAIMS_REMAIN = "claims_remain" {
        meaning: "Members that the new cluster leaves out have volume claims, on which their pods could form a second \
            cluster.",
        remedy: "Bring those pods back, for example by scaling the StatefulSet back. Override this only if the volumes \
            are gone for good.",
        allow: Offered(&[RESTORES, &["cluster recover"]]),
    }
    CLUSTER_HAS_RUN = "cluster_has_run" {
        meaning: "The restored cluster has already run, so members that are restored now could outvote its newer \
            writes.",
        remedy: "Replace the remaining members with `member replace`. If the quorum is lost for good, restore all \
            members without `--initial-cluster-token`.",
    }
    CLUSTER_SERVES = "cluster_serves" {
        meaning: "The cluster that a restore or a rebuild would replace may still be serving clients.",
        remedy: "Check it with `health`; a single member needs only `member replace`. Override this only if its latest \
            writes may be lost.",
        allow: Offered(&[RESTORES, &["cluster recover"]]),
    }
    DATA_DIFFER = "data_differ" {
        meaning: "The comparison of the members during a change did not show that they have the same data.",
        remedy: "Run `hash` for the result of each member, and `cluster recover --dry-run` for the repair.",
    }
    DATA_DIFFERS = "data_differs" {
        meaning: "Members have different data at the same revision.",
        remedy: "Run `cluster recover`. If no majority agrees, list the keys with `hash --keys`, and pass the member \
            with the right data as `--source`.",
        allow: Offered(&[&["member replace"]]),
    }
    FAULT_REMAINS = "fault_remains" {
        meaning: "The fault has come back after the steps that should have repaired it.",
        remedy: "Run `doctor`, and check the members' logs and disks. If a replaced member differs again, compare the \
            keys with `hash --keys`.",
    }
    HISTORIES_DIFFER = "histories_differ" {
        meaning: "Members have different histories or belong to different clusters, and their writes cannot be \
            merged.",
        remedy: "Compare the copies with `cluster recover --dry-run`, and pass the member whose data you keep as \
            `--source`.",
        allow: Offered(&[ROLLING_STARTS, STARTS, &["member replace", "member archive", "member remove"]]),
    }
    LEADER_DIFFERS = "leader_differs" {
        meaning: "The restore would give Patroni's leader key to a node that is not known to lead now, so PostgreSQL \
            could lose committed rows.",
        remedy: "Stop Patroni as the message describes, and then override this.",
        allow: Offered(&[RESTORES, &["snapshot restore", "cluster recover"]]),
    }
    MEMBER_ANSWERS = "member_answers" {
        meaning: "A peer URL of the restored cluster is already in use.",
        remedy: "Stop the old members first. Override this only if the URL belongs to a member that is already \
            restored, or to another program.",
        allow: Offered(&[RESTORES, &["snapshot restore", "cluster recover"]]),
    }
    MEMBER_UNKNOWN = "member_unknown" {
        meaning: "A member that cannot be read or stopped may still be serving, or may have newer data.",
        remedy: "Make its host and its files accessible. If it is gone for good, pass it to `cluster recover` as \
            `--lost`, and never start it on its old data.",
        allow: Offered(&[ROLLING_STARTS, STARTS]),
    }
    NEWER_DATA = "newer_data" {
        meaning: "A member's disk has, or may have, writes that the snapshot lacks.",
        remedy: "Run `cluster recover`, which keeps the newer data. Override this only to give them up.",
        allow: Offered(&[RESTORES]),
    }
    NO_COPY = "no_copy" {
        meaning: "No disk has a valid or completely repairable database, and no backup is known.",
        remedy: "Pass a snapshot or a backup location to `cluster recover` as `--backup`. Without any, `data-dir \
            repair` can save the keys that are still readable.",
    }
    NOT_ONLY_MEMBER = "not_only_member" {
        meaning: "A repair in place is only for a cluster of one member, but this cluster has more.",
        remedy: "If the others have a quorum, use `member replace`. Otherwise omit `--in-place`, and restore all \
            members from the result.",
    }
    NOTHING_LEFT = "nothing_left" {
        meaning: "The database is so corrupt that no key can be read.",
        remedy: "Use `member replace` if other members have a quorum, or restore another backup.",
    }
    OTHER_CLUSTER = "other_cluster" {
        meaning: "A snapshot, or the data directory of a member, seems to be from a different cluster.",
        remedy: "Check the profile. Restore such a snapshot only if it has the data that this cluster should have. For \
            a member, run `cluster recover --dry-run`.",
        allow: Offered(&[ROLLING_STARTS, RESTORES]),
    }
    RESTORE_IN_PROGRESS = "restore_in_progress" {
        meaning: "Another restore, or a change without the cluster's lock, is running on this host.",
        remedy: "Wait until it has finished; `change list` shows its state.",
    }
    V2_DATA = "v2_data" {
        meaning: "A member has data of the v2 API, which a repair or a rebuild does not keep, and with which etcd 3.6 \
            does not start.",
        remedy: "Before an upgrade, remove the data through the v2 API. In a repair, override this to leave them in \
            the archived files.",
        allow: Offered(&[&["cluster recover", "data-dir repair"]]),
    }
    WRITES_MISSING = "writes_missing" {
        meaning: "The command would give up writes that only another disk, a WAL or a backup may have.",
        remedy: "Keep them with the source or the backup that the message names; `wal list` and `snapshot diff` show \
            them. Override this only to go on without them.",
        allow: Offered(&[ROLLING_STARTS, RESTORES, REPLACEMENTS, STARTS, &["snapshot restore", "data-dir repair", "backup delete", "member archive", "member remove"]]),
    }
}
