//! Known bugs of released versions. They matter to clusters that run, leave or enter these versions.

use super::{ReleaseSeverity, release};
use crate::version::Version;

/// A bug of some releases.
#[derive(Debug)]
pub struct ReleaseBug {
    /// Stable code.
    pub code: &'static str,
    /// First release with the bug.
    pub since: Version,
    /// First release without the bug, for each minor version.
    pub fixed: &'static [Version],
    /// Effect of the bug.
    pub description: &'static str,
    /// Remedy for a member that runs an affected release.
    pub remedy: &'static str,
    /// Severity for a member that runs an affected release, and for an upgrade to one.
    pub severity: ReleaseSeverity,
    /// True if it matters only with authentication enabled.
    pub needs_auth: bool,
    /// URL of the source.
    pub source: &'static str,
}

impl ReleaseBug {
    /// Returns whether a release has the bug.
    pub fn affects_release(&self, version: Version) -> bool {
        version >= self.since && !version.has_backport(self.fixed)
    }

    /// Returns the first release of the same minor version without the bug, if there is one.
    pub fn first_fix_for(&self, version: Version) -> Option<Version> {
        self.fixed.iter().copied().find(|fixed| fixed.first_of_minor() == version.first_of_minor())
    }
}

/// All known bugs.
pub static RELEASE_BUGS: &[ReleaseBug] = &[
    ReleaseBug {
        code: "data_inconsistency",
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 3)],
        description: "a member that is killed under load can lose writes that the other members have",
        remedy: "compare the data of all members with `hash` before you continue",
        severity: ReleaseSeverity::Error,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/13908",
    },
    ReleaseBug {
        code: "defrag_crash_inconsistency",
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 6)],
        description: "a crash during a defragmentation can leave a member with different data",
        remedy: "do not defragment the member, and compare the data of all members with `hash`",
        severity: ReleaseSeverity::Error,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/14733",
    },
    ReleaseBug {
        code: "defrag_snapshot_corruption",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 38), release(3, 5, 23), release(3, 6, 5)],
        description: "defragmenting a member while it catches up from a snapshot can corrupt its data",
        remedy: "do not defragment a member that is catching up",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/issues/20650",
    },
    ReleaseBug {
        code: "update_promotes_learner",
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 31), release(3, 6, 12)],
        description: "updating the peer URLs of a learner promotes it to a voter",
        remedy: "do not update a learner; remove it and add it again",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/21736",
    },
    ReleaseBug {
        code: "unguarded_maintenance",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 42), release(3, 5, 28), release(3, 6, 9)],
        description: "with authentication enabled, users without permissions can call the maintenance and membership APIs (CVE-2026-33413)",
        remedy: "allow only trusted machines to reach the client port",
        severity: ReleaseSeverity::Warning,
        needs_auth: true,
        source: "https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.6.md",
    },
    ReleaseBug {
        code: "auth_start_panic",
        since: release(3, 5, 3),
        fixed: &[release(3, 5, 4)],
        description: "with authentication enabled, a member can panic at start",
        remedy: "upgrade it to 3.5.4 or later",
        severity: ReleaseSeverity::Warning,
        needs_auth: true,
        source: "https://github.com/etcd-io/etcd/pull/13946",
    },
    ReleaseBug {
        code: "learner_promotion_panic",
        since: release(3, 6, 0),
        fixed: &[release(3, 6, 4)],
        description: "a member can fail to start if its WAL contains the promotion of a learner, for example after an upgrade from 3.5",
        remedy: "upgrade it to 3.6.4 or later",
        severity: ReleaseSeverity::Error,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/20387",
    },
    ReleaseBug {
        code: "v2_check_too_strict",
        since: release(3, 6, 0),
        fixed: &[release(3, 6, 3)],
        description: "a member does not start if authentication of the v2 API was ever used, even without any v2 user left",
        remedy: "upgrade it to 3.6.3 or later",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/20370",
    },
    ReleaseBug {
        code: "revision_decrease",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 32), release(3, 5, 14)],
        description: "the revision can decrease after a crash during a compaction",
        remedy: "compare the data of all members with `hash` after a crash",
        severity: ReleaseSeverity::Error,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/17865",
    },
    ReleaseBug {
        code: "permissions_differ",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 22), release(3, 5, 6)],
        description: "with authentication enabled, the permissions on a member that caught up from a snapshot can differ from the others",
        remedy: "restart a member after it has caught up from a snapshot",
        severity: ReleaseSeverity::Warning,
        needs_auth: true,
        source: "https://github.com/etcd-io/etcd/pull/14648",
    },
    ReleaseBug {
        code: "old_leader_revokes_leases",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 31), release(3, 5, 13)],
        description: "a member that is no longer the leader can revoke leases that clients keep alive",
        remedy: "watch the lease holders after an election",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/17425",
    },
    ReleaseBug {
        code: "watch_misses_events",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 36), release(3, 5, 18)],
        description: "watchers can miss events around a compaction",
        remedy: "let clients read their keys again after a compaction",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/19249",
    },
    ReleaseBug {
        code: "lost_lease_renewed",
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 38), release(3, 5, 23), release(3, 6, 5)],
        description: "a client can be told that its lease is renewed although it no longer exists",
        remedy: "let clients check that their leased keys exist",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/pull/20615",
    },
    ReleaseBug {
        code: "watch_shows_later_keys",
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 33), release(3, 6, 14), release(3, 7, 1)],
        description: "with authentication enabled, a watch on one key can show all later keys",
        remedy: "give watch permissions only to trusted users",
        severity: ReleaseSeverity::Warning,
        needs_auth: true,
        source: "https://github.com/etcd-io/etcd/security/advisories/GHSA-xg4h-6gfc-h4m8",
    },
    ReleaseBug {
        code: "unfinished_handshakes",
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 33), release(3, 6, 14), release(3, 7, 1)],
        description: "unfinished TLS handshakes can use up the resources of a member",
        remedy: "allow only trusted machines to reach the client port",
        severity: ReleaseSeverity::Info,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/security/advisories/GHSA-6vch-q96h-7gc3",
    },
    ReleaseBug {
        code: "received_snapshot_lost",
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 35), release(3, 6, 15), release(3, 7, 2)],
        description: "a member that has just received a snapshot may not start after a power cut",
        remedy: "replace a member whose log says \"failed to find database snapshot file\"",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/issues/22340",
    },
    ReleaseBug {
        code: "raft_messages_reversed",
        since: release(3, 7, 0),
        fixed: &[release(3, 7, 3)],
        description: "a member sends raft messages in reverse order",
        remedy: "upgrade it to 3.7.3 or later",
        severity: ReleaseSeverity::Warning,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/compare/v3.7.2...v3.7.3",
    },
    ReleaseBug {
        code: "future_read_inconsistency",
        since: release(3, 4, 0),
        fixed: &[release(3, 7, 0)],
        description: "a transaction that reads a revision of the future makes the members differ",
        remedy: "`doctor` shows members with different data",
        severity: ReleaseSeverity::Info,
        needs_auth: false,
        source: "https://github.com/etcd-io/etcd/issues/18667",
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("update_promotes_learner", "3.4.23 3.4.45 3.5.30", "3.5.31 3.7.0")]
    #[case("watch_shows_later_keys", "3.4.23 3.4.45 3.7.0", "3.5.33 3.7.1")]
    #[case("unfinished_handshakes", "3.4.0 3.4.45 3.6.13", "3.6.14")]
    #[case("received_snapshot_lost", "3.4.45 3.5.34 3.6.14 3.7.1", "3.5.35 3.6.15 3.7.2")]
    #[case("raft_messages_reversed", "3.7.0 3.7.2", "3.6.16 3.7.3")]
    fn bugs_have_their_releases(#[case] code: &str, #[case] with: &str, #[case] without: &str) {
        let bug = RELEASE_BUGS.iter().find(|bug| bug.code == code).unwrap();
        let is_affected = |version| bug.affects_release(Version::parse(version).unwrap());
        assert!(with.split(' ').all(is_affected) && !without.split(' ').any(is_affected));
    }
}
