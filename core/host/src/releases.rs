//! Facts about etcd's releases, as tables with pure functions: supported settings, known bugs, and the requirements for
//! upgrading to a minor version. Each row names its source.

use etcdsh_base::codes::ErrorCode;
use etcdsh_base::severity::Severity;
use etcdsh_base::version::Version;

const fn release(major: u32, minor: u32, patch: u32) -> Version {
    Version::new(major, minor, patch)
}

/// Newest minor version that the tables cover.
pub const NEWEST_KNOWN_VERSION: Version = release(3, 7, 0);

/// Returns the version of etcd that the tag of a container image names.
pub(crate) fn parse_image_version(image: &str) -> Option<String> {
    let (_, tag) = image.split('@').next()?.rsplit('/').next()?.split_once(':')?;
    let version = tag.trim_start_matches('v').split(['-', '_']).next()?;
    (Version::parse(version)?.major == 3).then(|| version.to_owned())
}

/// Minor versions that `hosts/join_wal.rs` of the tests shows to join with a join WAL. etcd does not document that.
pub const TESTED_WITH_JOIN_WAL: [Version; 4] = [release(3, 4, 0), release(3, 5, 0), release(3, 6, 0), release(3, 7, 0)];

/// End of support of a minor version.
#[derive(Debug)]
pub struct SupportEnd {
    /// Minor version. Older ones are not supported either.
    pub line: Version,
    /// Month of the last release.
    pub since: &'static str,
    /// URL of the rule for supported versions.
    pub source: &'static str,
}

/// All minor versions without support, the newest first.
static SUPPORT_ENDS: &[SupportEnd] = &[SupportEnd {
    line: release(3, 4, 0),
    since: "June 2026",
    source: "https://etcd.io/docs/v3.6/op-guide/versioning/",
}];

/// Returns the end of support of a release, if it has passed.
pub fn find_end_of_support(version: Version) -> Option<&'static SupportEnd> {
    SUPPORT_ENDS.iter().find(|end| version.first_of_minor() <= end.line)
}

/// First minor version from which `downgrade enable` leads back to the previous one. Servers of 3.5 accept the calls
/// and carry them out, but respond with a timeout and do not report the downgrade in their status.
pub const FIRST_WITH_DOWNGRADE: Version = release(3, 6, 0);
/// First minor version that reports its storage version.
pub const FIRST_WITH_STORAGE_VERSION: Version = release(3, 6, 0);
/// Minor version that changed the WAL entries about users and roles.
pub const CHANGED_AUTH_ENTRIES: Version = release(3, 5, 0);
/// Minor version that does not start with data of the v2 API.
pub const FIRST_WITHOUT_V2_API: Version = release(3, 6, 0);
/// Minor version that cannot read the WAL entries that 3.5 wrote about members and versions.
pub const FIRST_WITHOUT_V2_ENTRIES: Version = release(3, 7, 0);
/// First release that skips those entries; see `server/internal/legacyv2` in its source.
pub const FIRST_SKIPPING_V2_ENTRIES: Version = release(3, 7, 4);

/// Returns true if a release is known to send a snapshot of a database whose file was deleted. Earlier ones open the file
/// again, send empty chunks, and sometimes crash. Source: <https://github.com/etcd-io/bbolt/pull/1057>, which is in
/// bbolt 1.3.12 and 1.4.3.
pub fn can_send_deleted_database(version: Option<Version>) -> bool {
    version.is_some_and(|version| version.has_backport(&[release(3, 5, 23), release(3, 6, 5)]))
}

/// Minimum release that every member has to run before an upgrade to a minor version.
#[derive(Debug)]
pub struct RequiredRelease {
    /// Target minor version.
    pub to: Version,
    pub minimum: Version,
    /// Effect of an older release.
    pub reason: &'static str,
    /// URL of the source.
    pub source: &'static str,
}

/// All minimum releases.
pub static REQUIRED_RELEASES: &[RequiredRelease] = &[
    RequiredRelease {
        to: release(3, 6, 0),
        minimum: release(3, 5, 32),
        reason: "older releases can bring back removed members, turn voters into learners, or prevent 3.6 from starting",
        source: "https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/",
    },
    RequiredRelease {
        to: release(3, 7, 0),
        minimum: release(3, 6, 11),
        reason: "older releases may be incompatible with 3.7",
        source: "https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/",
    },
];

/// Further advice for upgrading to a minor version.
#[derive(Debug)]
pub struct StepAdvice {
    /// Target minor version.
    pub to: Version,
    /// Stable code.
    pub code: ErrorCode,
    pub severity: Severity,
    pub message: &'static str,
    pub remedy: &'static str,
    /// URL of the source.
    pub source: &'static str,
}

/// All advice.
pub static STEP_ADVICE: &[StepAdvice] = &[
    // Observed with 3.4.23 and 3.5.35: `etcdctl auth status` is a raft proposal that 3.4 does not know.
    StepAdvice {
        to: release(3, 5, 0),
        code: ErrorCode::AUTH_STATUS_PANIC,
        severity: Severity::Info,
        message: "while some members run 3.5, `etcdctl auth status` makes 3.4 members panic; afterwards those \
                  members can only start with 3.5",
        remedy: "do not run `etcdctl auth status` before all members run 3.5",
        source: "https://github.com/etcd-io/etcd/blob/v3.4.23/etcdserver/apply.go#L173",
    },
];

// Known bugs of released versions. They matter to clusters that run, leave or enter these versions.

/// A bug of some releases.
#[derive(Debug)]
pub struct ReleaseBug {
    /// Stable code.
    pub code: ErrorCode,
    /// First release with the bug.
    pub since: Version,
    /// First release without the bug, for each minor version.
    pub fixed: &'static [Version],
    /// Effect of the bug.
    pub description: &'static str,
    /// Remedy for a member that runs an affected release.
    pub remedy: &'static str,
    /// Severity for an upgrade from or to an affected release. A warning has a rare trigger.
    pub severity: Severity,
    /// True if it matters only with authentication enabled.
    pub needs_auth: bool,
    /// The access control that clients can bypass with it.
    pub bypasses: Option<AccessControl>,
    /// URL of the source.
    pub source: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessControl {
    Permissions,
    RevocationList,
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
        code: ErrorCode::DATA_INCONSISTENCY,
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 3)],
        description: "a member that is killed under load can lose writes that the other members have",
        remedy: "compare the data of all members with `hash` before you continue",
        severity: Severity::Error,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/13908",
    },
    ReleaseBug {
        code: ErrorCode::DEFRAG_CRASH_INCONSISTENCY,
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 6)],
        description: "a crash during a defragmentation can leave a member with different data",
        remedy: "do not defragment the member, and compare the data of all members with `hash`",
        severity: Severity::Error,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/14733",
    },
    ReleaseBug {
        code: ErrorCode::DEFRAG_SNAPSHOT_CORRUPTION,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 38), release(3, 5, 23), release(3, 6, 5)],
        description: "defragmenting a member while it catches up from a snapshot can corrupt its data",
        remedy: "do not defragment a member that is catching up",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/issues/20650",
    },
    ReleaseBug {
        code: ErrorCode::UPDATE_PROMOTES_LEARNER,
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 31), release(3, 6, 12)],
        description: "updating the peer URLs of a learner promotes it to a voter",
        remedy: "do not update a learner; remove it and add it again",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/21736",
    },
    ReleaseBug {
        code: ErrorCode::UNGUARDED_MAINTENANCE,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 42), release(3, 5, 28), release(3, 6, 9)],
        description: "with authentication enabled, users without permissions can call the maintenance and membership APIs (CVE-2026-33413)",
        remedy: "restrict access to the client port to trusted hosts",
        severity: Severity::Warning,
        needs_auth: true,
        bypasses: Some(AccessControl::Permissions),
        source: "https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.6.md",
    },
    ReleaseBug {
        code: ErrorCode::AUTH_START_PANIC,
        since: release(3, 5, 3),
        fixed: &[release(3, 5, 4)],
        description: "with authentication enabled, a member can panic on startup",
        remedy: "upgrade the member to 3.5.4 or later",
        severity: Severity::Warning,
        needs_auth: true,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/13946",
    },
    ReleaseBug {
        code: ErrorCode::LEARNER_PROMOTION_PANIC,
        since: release(3, 6, 0),
        fixed: &[release(3, 6, 4)],
        description: "a member can fail to start if its WAL contains the promotion of a learner, for example after an upgrade from 3.5",
        remedy: "upgrade the member to 3.6.4 or later",
        severity: Severity::Error,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/20387",
    },
    ReleaseBug {
        code: ErrorCode::V2_CHECK_TOO_STRICT,
        since: release(3, 6, 0),
        fixed: &[release(3, 6, 3)],
        description: "a member does not start if v2 API authentication was ever used, even if no v2 user remains",
        remedy: "upgrade the member to 3.6.3 or later",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/20370",
    },
    ReleaseBug {
        code: ErrorCode::REVISION_DECREASE,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 32), release(3, 5, 14)],
        description: "the revision can decrease after a crash during a compaction",
        remedy: "compare the data of all members with `hash` after a crash",
        severity: Severity::Error,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/17865",
    },
    ReleaseBug {
        code: ErrorCode::PERMISSIONS_DIFFER,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 22), release(3, 5, 6)],
        description: "with authentication enabled, the permissions on a member that caught up from a snapshot can \
                      differ from those on the other members",
        remedy: "restart a member after it has caught up from a snapshot",
        severity: Severity::Warning,
        needs_auth: true,
        bypasses: Some(AccessControl::Permissions),
        source: "https://github.com/etcd-io/etcd/pull/14648",
    },
    ReleaseBug {
        code: ErrorCode::OLD_LEADER_REVOKES_LEASES,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 31), release(3, 5, 13)],
        description: "a member that is no longer the leader can revoke leases that clients keep alive",
        remedy: "check that clients still hold their leases after a leader election",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/17425",
    },
    ReleaseBug {
        code: ErrorCode::WATCH_MISSES_EVENTS,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 36), release(3, 5, 18)],
        description: "watchers can miss events around a compaction",
        remedy: "make clients re-read their keys after a compaction",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/19249",
    },
    ReleaseBug {
        code: ErrorCode::LOST_LEASE_RENEWED,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 38), release(3, 5, 23), release(3, 6, 5)],
        description: "a client can be told that its lease was renewed although the lease no longer exists",
        remedy: "make clients check that their leased keys still exist",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/pull/20615",
    },
    ReleaseBug {
        code: ErrorCode::WATCH_SHOWS_LATER_KEYS,
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 33), release(3, 6, 14), release(3, 7, 1)],
        description: "with authentication enabled, a watch on one key can expose all keys that sort after it",
        remedy: "give watch permissions only to trusted users",
        severity: Severity::Warning,
        needs_auth: true,
        bypasses: Some(AccessControl::Permissions),
        source: "https://github.com/etcd-io/etcd/security/advisories/GHSA-xg4h-6gfc-h4m8",
    },
    ReleaseBug {
        code: ErrorCode::UNFINISHED_HANDSHAKES,
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 33), release(3, 6, 14), release(3, 7, 1)],
        description: "unfinished TLS handshakes can exhaust the resources of a member",
        remedy: "restrict access to the client port to trusted hosts",
        severity: Severity::Info,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/security/advisories/GHSA-6vch-q96h-7gc3",
    },
    ReleaseBug {
        code: ErrorCode::RECEIVED_SNAPSHOT_LOST,
        since: release(3, 4, 0),
        fixed: &[release(3, 5, 35), release(3, 6, 15), release(3, 7, 2)],
        description: "a member that has just received a snapshot may not start after a power failure",
        remedy: "replace a member whose log says \"failed to find database snapshot file\"",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/issues/22340",
    },
    ReleaseBug {
        code: ErrorCode::RAFT_MESSAGES_REVERSED,
        since: release(3, 7, 0),
        fixed: &[release(3, 7, 3)],
        description: "a member sends raft messages in reverse order",
        remedy: "upgrade the member to 3.7.3 or later",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/compare/v3.7.2...v3.7.3",
    },
    ReleaseBug {
        code: ErrorCode::PARTIAL_TRANSACTION,
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 17)],
        description: "a transaction that fails on a member can stay partially applied there",
        remedy: "compare the data of all members with `hash` after a crash",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.5.md",
    },
    ReleaseBug {
        code: ErrorCode::STALE_READ,
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 28), release(3, 6, 9)],
        description: "a linearizable read can return outdated data",
        remedy: "make writes that depend on a read conditional on its revision",
        severity: Severity::Warning,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.6.md",
    },
    ReleaseBug {
        code: ErrorCode::NESTED_PUT_UNCHECKED,
        since: release(3, 4, 0),
        fixed: &[release(3, 4, 44), release(3, 5, 30), release(3, 6, 11)],
        description: "with authentication enabled, a put in a transaction can read a value or attach a lease without permission (CVE-2026-44283)",
        remedy: "give write permissions only to trusted users",
        severity: Severity::Warning,
        needs_auth: true,
        bypasses: Some(AccessControl::Permissions),
        source: "https://github.com/etcd-io/etcd/security/advisories/GHSA-x35m-3gp4-4fh5",
    },
    ReleaseBug {
        code: ErrorCode::REVOCATION_LIST_IGNORED,
        since: release(3, 5, 0),
        fixed: &[release(3, 5, 32), release(3, 6, 13)],
        description: "with --listen-client-http-urls, gRPC clients with a revoked certificate are accepted",
        remedy: "restrict access to the client port to trusted hosts",
        severity: Severity::Info,
        needs_auth: false,
        bypasses: Some(AccessControl::RevocationList),
        source: "https://github.com/etcd-io/etcd/security/advisories/GHSA-3wh4-j44w-pg92",
    },
    ReleaseBug {
        code: ErrorCode::FUTURE_READ_INCONSISTENCY,
        since: release(3, 4, 0),
        fixed: &[release(3, 7, 0)],
        description: "a transaction that reads a future revision makes the members' data diverge",
        remedy: "run `doctor` to detect members with different data",
        severity: Severity::Info,
        needs_auth: false,
        bypasses: None,
        source: "https://github.com/etcd-io/etcd/issues/18667",
    },
];

// Settings that only some releases of etcd support. They were found by starting a server of each minor version with
// each setting. A test repeats this.

/// Settings that a release added or removed.
#[derive(Debug)]
pub struct SettingRange {
    /// Names of the settings, as flags. A star matches the rest of a name. `NAME=VALUE` is a single value of a setting.
    pub names: &'static [&'static str],
    pub support: ReleaseRange,
    /// Remedy for releases that do not support them.
    pub remedy: &'static str,
    /// URL of the source.
    pub source: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseRange {
    /// This release and all later ones.
    Since(Version),
    /// All releases before this one.
    Before(Version),
}

impl ReleaseRange {
    fn includes(self, version: Version) -> bool {
        match self {
            ReleaseRange::Since(first) => version >= first,
            ReleaseRange::Before(end) => version < end,
        }
    }
}

/// Source of a setting of a member's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingOrigin {
    /// Command line.
    Flag,
    /// Environment.
    Variable,
    /// Config file.
    File,
}

/// Effect of a setting that a release does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingEffect {
    /// The server does not start.
    Refused,
    /// The server starts, and the setting has no effect.
    Ignored,
}

/// The switches that etcd 3.6 replaces with feature gates.
pub const GATES_OF_FLAGS: [(&str, &str); 6] = [
    ("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    ("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    ("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    ("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    ("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
];

/// The feature gates that replace no switch.
pub(crate) const OTHER_GATES: [&str; 5] =
    ["AllAlpha", "AllBeta", "FastLeaseKeepAlive", "PriorityRequest", "SetMemberLocalAddr"];

/// The settings that came with patch releases, according to etcd's tags, with the first release of each minor version.
/// [`SETTINGS`] leaves that out, because the target of an upgrade is a minor version.
const BACKPORTED_SETTINGS: [(&[&str], &[Version]); 6] = [
    (&["next-cluster-version-compatible"], &[release(3, 4, 32)]),
    (&["max-concurrent-streams"], &[release(3, 4, 20), release(3, 5, 5)]),
    (&["experimental-compact-hash-check-enabled", "experimental-compact-hash-check-time"], &[release(3, 5, 5)]),
    (&["listen-client-http-urls", "tls-max-version", "tls-min-version"], &[release(3, 5, 8)]),
    (&["experimental-snapshot-catchup-entries", "experimental-stop-grpc-service-on-defrag"], &[release(3, 5, 14)]),
    (&["experimental-compaction-sleep-interval"], &[release(3, 5, 16)]),
];

/// Returns true if only later patch releases of this minor version have a setting.
pub fn predates_setting(version: Version, name: &str) -> bool {
    let mut firsts = BACKPORTED_SETTINGS.iter().filter(|(names, _)| names.contains(&name)).flat_map(|(_, all)| *all);
    firsts.any(|first| (first.first_of_minor()..*first).contains(&version))
}

/// Settings whose values are also checked in a config file.
const CHECKED_IN_FILES: [&str; 2] = ["feature-gates", "logger"];

impl SettingRange {
    /// Returns the name in this row that matches a setting with this value.
    fn find_name(&self, name: &str, value: &str) -> Option<&'static str> {
        self.names.iter().copied().find(|pattern| matches_setting(pattern, name, value))
    }
}

/// Returns whether a setting matches one of [`SettingRange::names`].
fn matches_setting(pattern: &str, name: &str, value: &str) -> bool {
    if let Some((wanted_name, wanted_value)) = pattern.split_once('=') {
        // The value of `feature-gates` is a list of `GATE=true`.
        return wanted_name == name && value.split(',').any(|part| part.split('=').next() == Some(wanted_value));
    }

    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name,
    }
}

/// Returns the settings that one release supports and another one does not.
pub fn removed_settings(from: Version, to: Version) -> impl Iterator<Item = &'static SettingRange> {
    SETTINGS.iter().filter(move |row| row.support.includes(from) && !row.support.includes(to))
}

/// A setting that a release does not support.
#[derive(Debug, Clone, Copy)]
pub struct UnsupportedSetting {
    /// Effect of the setting on the release.
    pub effect: SettingEffect,
    /// Unsupported value. `None` if the whole setting is unsupported.
    pub value: Option<&'static str>,
    /// Matching row of the table.
    pub row: &'static SettingRange,
}

impl UnsupportedSetting {
    /// Returns the parts of a value that the release supports; none if the whole setting has to go.
    pub fn find_supported_parts(&self, name: &str, value: &str) -> Option<String> {
        let parts: Vec<_> = value.split(',').filter(|part| self.row.find_name(name, part).is_none()).collect();
        if parts.is_empty() { None } else { Some(parts.join(",")) }
    }
}

/// Returns the setting if a release does not support it.
pub fn find_unsupported(
    version: Version,
    origin: SettingOrigin,
    name: &str,
    value: &str,
) -> Option<UnsupportedSetting> {
    // Installers write this default, which is also what a release without the proxy does.
    if (name, value) == ("proxy", "off") && origin != SettingOrigin::Flag {
        return None;
    }

    let rows = SETTINGS.iter().filter(|row| !row.support.includes(version));
    let (row, found) = rows.filter_map(|row| Some((row, row.find_name(name, value)?))).next()?;
    let value = found.split_once('=').map(|(_, value)| value);

    let effect = match (value, origin) {
        (_, SettingOrigin::Flag) | (Some(_), SettingOrigin::Variable) => SettingEffect::Refused,
        (Some(_), SettingOrigin::File) if CHECKED_IN_FILES.contains(&name) => SettingEffect::Refused,
        // The server uses its default, which would also be the remedy.
        (Some(_), SettingOrigin::File) => return None,
        (None, _) => SettingEffect::Ignored,
    };
    Some(UnsupportedSetting { effect, value, row })
}

const UPGRADE_TO_3_5: &str = "https://etcd.io/docs/v3.5/upgrades/upgrade_3_5/";
const UPGRADE_TO_3_6: &str = "https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/";
const UPGRADE_TO_3_7: &str = "https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/";
const DOWNGRADE_TO_3_4: &str = "https://etcd.io/docs/v3.5/downgrades/downgrade_3_5/";
const DOWNGRADE_TO_3_5: &str = "https://etcd.io/docs/v3.6/downgrades/downgrade_3_6/";
const DOWNGRADE_TO_3_6: &str = "https://etcd.io/docs/v3.7/downgrades/downgrade_3_7/";

/// All rows. The first match counts, so a row about single values follows the row about the whole setting.
pub static SETTINGS: &[SettingRange] = &[
    SettingRange {
        names: &[
            "debug",
            "log-output",
            "log-package-levels",
            "logger=capnslog",
            "experimental-backend-bbolt-freelist-type",
            "next-cluster-version-compatible",
        ],
        support: ReleaseRange::Before(release(3, 5, 0)),
        remedy: "use --log-level, --log-outputs and --logger=zap, which 3.4 supports too, and remove the other flags",
        source: UPGRADE_TO_3_5,
    },
    SettingRange {
        names: &[
            "enable-v2",
            "experimental-enable-v2v3",
            "v2-deprecation=not-yet",
            "discovery-fallback=proxy",
            "proxy",
            "proxy-dial-timeout",
            "proxy-failure-wait",
            "proxy-read-timeout",
            "proxy-refresh-interval",
            "proxy-write-timeout",
        ],
        support: ReleaseRange::Before(release(3, 6, 0)),
        remedy: "remove these flags; the v2 API and the v2 proxy no longer exist",
        source: UPGRADE_TO_3_6,
    },
    SettingRange {
        names: &["experimental-*", "discovery", "discovery-proxy"],
        support: ReleaseRange::Before(release(3, 7, 0)),
        remedy: "replace these flags before the upgrade: in 3.6, an experimental flag has a new name or a feature gate, and \
                 v3 discovery replaces v2 discovery",
        source: UPGRADE_TO_3_7,
    },
    SettingRange {
        names: &["listen-client-http-urls", "tls-max-version", "tls-min-version"],
        support: ReleaseRange::Since(release(3, 4, 25)),
        remedy: "remove these flags, or use 3.4.25 or later",
        source: "https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.4.md",
    },
    SettingRange {
        names: &[
            "backend-bbolt-freelist-type",
            "client-cert-file",
            "client-key-file",
            "enable-log-rotation",
            "experimental-bootstrap-defrag-threshold-megabytes",
            "experimental-compact-hash-check-enabled",
            "experimental-compact-hash-check-time",
            "experimental-compaction-sleep-interval",
            "experimental-distributed-tracing-*",
            "experimental-downgrade-check-time",
            "experimental-enable-distributed-tracing",
            "experimental-memory-mlock",
            "experimental-snapshot-catchup-entries",
            "experimental-stop-grpc-service-on-defrag",
            "experimental-txn-mode-write-with-shared-buffer",
            "log-rotation-config-json",
            "peer-client-cert-file",
            "peer-client-key-file",
            "raft-read-timeout",
            "raft-write-timeout",
            "self-signed-cert-validity",
            "socket-reuse-address",
            "socket-reuse-port",
            "v2-deprecation",
        ],
        support: ReleaseRange::Since(release(3, 5, 0)),
        remedy: "remove these flags",
        source: DOWNGRADE_TO_3_4,
    },
    SettingRange {
        names: &[
            "bootstrap-defrag-threshold-megabytes",
            "compact-hash-check-time",
            "compaction-batch-limit",
            "compaction-sleep-interval",
            "corrupt-check-time",
            "distributed-tracing-*",
            "downgrade-check-time",
            "enable-distributed-tracing",
            "memory-mlock",
            "peer-skip-client-san-verification",
            "snapshot-catchup-entries",
            "warning-apply-duration",
            "watch-progress-notify-interval",
        ],
        support: ReleaseRange::Since(release(3, 6, 0)),
        remedy: "rename these flags to --experimental-NAME before the downgrade; both 3.5 and 3.6 support that form",
        source: DOWNGRADE_TO_3_5,
    },
    SettingRange {
        names: &["feature-gates"],
        support: ReleaseRange::Since(release(3, 6, 0)),
        remedy: "3.5 has a flag for each feature gate, such as --experimental-initial-corrupt-check, which 3.6 \
                 supports too; use these flags before the downgrade",
        source: DOWNGRADE_TO_3_5,
    },
    SettingRange {
        names: &[
            "discovery-cacert",
            "discovery-cert",
            "discovery-dial-timeout",
            "discovery-endpoints",
            "discovery-insecure-*",
            "discovery-keepalive-*",
            "discovery-key",
            "discovery-password",
            "discovery-request-timeout",
            "discovery-token",
            "discovery-user",
            "experimental-warning-unary-request-duration",
            "log-format",
            "max-learners",
            "warning-unary-request-duration",
        ],
        support: ReleaseRange::Since(release(3, 6, 0)),
        remedy: "remove these flags",
        source: DOWNGRADE_TO_3_5,
    },
    SettingRange {
        names: &["feature-gates=FastLeaseKeepAlive", "feature-gates=PriorityRequest"],
        support: ReleaseRange::Since(release(3, 7, 0)),
        remedy: "remove these feature gates",
        source: DOWNGRADE_TO_3_6,
    },
];

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    // Known bugs of released versions. They matter to clusters that run, leave or enter these versions.

    #[rstest]
    #[case("unknown 3.4.23 3.4.45 3.5.22 3.6.4", false)]
    #[case("3.5.23 3.6.5 3.7.0", true)]
    fn only_repaired_releases_send_a_deleted_database(#[case] versions: &str, #[case] can_send: bool) {
        for version in versions.split(' ') {
            assert_eq!(can_send_deleted_database(Version::parse(version)), can_send, "{version}");
        }
    }

    #[rstest]
    #[case("update_promotes_learner", "3.4.23 3.4.45 3.5.30", "3.5.31 3.7.0")]
    #[case("watch_shows_later_keys", "3.4.23 3.4.45 3.7.0", "3.5.33 3.7.1")]
    #[case("unfinished_handshakes", "3.4.0 3.4.45 3.6.13", "3.6.14")]
    #[case("received_snapshot_lost", "3.4.45 3.5.34 3.6.14 3.7.1", "3.5.35 3.6.15 3.7.2")]
    #[case("raft_messages_reversed", "3.7.0 3.7.2", "3.6.16 3.7.3")]
    fn bugs_have_their_releases(#[case] code: &str, #[case] with: &str, #[case] without: &str) {
        let bug = RELEASE_BUGS.iter().find(|bug| bug.code.word == code).unwrap();
        let is_affected = |version| bug.affects_release(Version::parse(version).unwrap());
        assert!(with.split(' ').all(is_affected) && !without.split(' ').any(is_affected));
    }
}
