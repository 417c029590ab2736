//! The codes for known bugs in releases of etcd.

use super::Override::Offered;
use super::declare_codes;

declare_codes! {
    "Known bugs in releases of etcd";

    AUTH_START_PANIC = "auth_start_panic" {
        meaning: "With authentication enabled, a member can panic on startup.",
        remedy: "Upgrade the member to 3.5.4 or later.",
    }
    AUTH_STATUS_PANIC = "auth_status_panic" {
        meaning: "While some members run 3.5, `etcdctl auth status` makes those with 3.4 panic.",
        remedy: "Do not run it before all members run 3.5. A member that has panicked starts only with 3.5.",
    }
    DATA_INCONSISTENCY = "data_inconsistency" {
        meaning: "A member that is killed under load can lose writes that the others have.",
        remedy: "Compare the members with `hash`, and upgrade to a release with the fix.",
    }
    DEFRAG_CRASH_INCONSISTENCY = "defrag_crash_inconsistency" {
        meaning: "A crash during a defragmentation can leave a member with different data.",
        remedy: "Upgrade to a release with the fix. Until then, do not defragment, and compare the members with \
            `hash`.",
    }
    DEFRAG_SNAPSHOT_CORRUPTION = "defrag_snapshot_corruption" {
        meaning: "Defragmenting a member while it catches up from a snapshot can corrupt its data.",
        remedy: "Upgrade to a release with the fix. Until then, do not defragment a member that is catching up.",
    }
    FUTURE_READ_INCONSISTENCY = "future_read_inconsistency" {
        meaning: "A transaction that reads a future revision makes the members' data diverge.",
        remedy: "Upgrade to a release with the fix. Until then, run `doctor` to detect members with different data.",
    }
    LEARNER_PROMOTION_PANIC = "learner_promotion_panic" {
        meaning: "A member can fail to start if its WAL contains the promotion of a learner.",
        remedy: "Upgrade the member to 3.6.4 or later.",
    }
    LOST_LEASE_RENEWED = "lost_lease_renewed" {
        meaning: "A client can be told that its lease was renewed although the lease no longer exists.",
        remedy: "Upgrade to a release with the fix. Until then, make clients check that their leased keys still \
            exist.",
    }
    NESTED_PUT_UNCHECKED = "nested_put_unchecked" {
        meaning: "A put in a transaction can read a value or attach a lease without permission (CVE-2026-44283).",
        remedy: "Upgrade to a release with the fix. Until then, give write permissions only to trusted users.",
    }
    OLD_LEADER_REVOKES_LEASES = "old_leader_revokes_leases" {
        meaning: "A former leader can revoke leases that clients keep alive.",
        remedy: "Upgrade to a release with the fix. Until then, check after an election that clients still hold their \
            leases.",
    }
    PARTIAL_TRANSACTION = "partial_transaction" {
        meaning: "A transaction that fails on a member can stay partially applied there.",
        remedy: "Upgrade to a release with the fix. Until then, compare the members with `hash` after a crash.",
    }
    PERMISSIONS_DIFFER = "permissions_differ" {
        meaning: "A member that has caught up from a snapshot can apply other permissions than the rest.",
        remedy: "Upgrade to a release with the fix. Until then, restart a member after it has caught up from a \
            snapshot.",
    }
    RAFT_MESSAGES_REVERSED = "raft_messages_reversed" {
        meaning: "A member sends Raft messages in reverse order.",
        remedy: "Upgrade the member to 3.7.3 or later.",
    }
    RECEIVED_SNAPSHOT_LOST = "received_snapshot_lost" {
        meaning: "A member that has just received a snapshot may not start after a power failure.",
        remedy: "Upgrade to a release with the fix. Until then, replace a member that cannot find its database \
            snapshot file.",
    }
    REVISION_DECREASE = "revision_decrease" {
        meaning: "The revision can decrease after a crash during a compaction.",
        remedy: "Upgrade to a release with the fix. Until then, compare the members with `hash` after a crash.",
    }
    REVOCATION_LIST_IGNORED = "revocation_list_ignored" {
        meaning: "With --listen-client-http-urls, gRPC clients with a revoked certificate are accepted.",
        remedy: "Upgrade to a release with the fix. Until then, restrict the client port to trusted hosts.",
    }
    STALE_READ = "stale_read" {
        meaning: "A linearizable read can return outdated data.",
        remedy: "Upgrade to a release with the fix. Until then, make writes that depend on a read conditional on its \
            revision.",
    }
    UNFINISHED_HANDSHAKES = "unfinished_handshakes" {
        meaning: "Unfinished TLS handshakes can exhaust the resources of a member.",
        remedy: "Upgrade to a release with the fix. Until then, restrict the client port to trusted hosts.",
    }
    UNGUARDED_MAINTENANCE = "unguarded_maintenance" {
        meaning: "Users without permissions can call the maintenance and membership APIs (CVE-2026-33413).",
        remedy: "Upgrade to a release with the fix. Until then, restrict the client port to trusted hosts.",
    }
    UPDATE_PROMOTES_LEARNER = "update_promotes_learner" {
        meaning: "Updating the peer URLs of a learner turns it into a voter.",
        remedy: "Remove the learner and add it with its new URLs, or upgrade etcd first.",
        allow: Offered(&[&["member update", "cluster recover"]]),
    }
    V2_CHECK_TOO_STRICT = "v2_check_too_strict" {
        meaning: "A member does not start if authentication of the v2 API was ever used.",
        remedy: "Upgrade the member to 3.6.3 or later.",
    }
    WATCH_MISSES_EVENTS = "watch_misses_events" {
        meaning: "Watchers can miss events around a compaction.",
        remedy: "Upgrade to a release with the fix. Until then, make clients read their keys again after a \
            compaction.",
    }
    WATCH_SHOWS_LATER_KEYS = "watch_shows_later_keys" {
        meaning: "A user who may watch one key can see all keys that sort after it.",
        remedy: "Upgrade to a release with the fix. Until then, give watch permissions only to trusted users.",
    }
}
