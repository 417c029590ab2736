//! Settings that only some releases of etcd support. They were found by starting a server of each minor version with each setting. A test
//! repeats this.

use super::release;
use crate::version::Version;

/// Settings that a release added or removed.
#[derive(Debug)]
pub struct SettingRange {
    /// Names of the settings, as flags. A star matches the rest of a name. `NAME=VALUE` is a single value of a setting.
    pub names: &'static [&'static str],
    /// Releases that support the settings.
    pub support: ReleaseRange,
    /// Remedy for releases that do not support them.
    pub remedy: &'static str,
    /// URL of the source.
    pub source: &'static str,
}

/// Range of releases.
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

/// Settings whose values are also checked in a config file.
const CHECKED_IN_FILES: [&str; 2] = ["feature-gates", "logger"];

impl SettingRange {
    /// Returns the name in this row that matches a setting with this value.
    fn find_name(&self, name: &str, value: &str) -> Option<&'static str> {
        self.names.iter().copied().find(|row| match row.split_once('=') {
            // The value of `feature-gates` is a list of `GATE=true`.
            Some((own, one)) => own == name && value.split(',').any(|part| part.split('=').next() == Some(one)),
            None => row.strip_suffix('*').map_or(*row == name, |start| name.starts_with(start)),
        })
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

/// Returns the setting if a release does not support it.
pub fn find_unsupported(
    version: Version,
    origin: SettingOrigin,
    name: &str,
    value: &str,
) -> Option<UnsupportedSetting> {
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
        remedy: "use --log-level, --log-outputs and --logger=zap, which 3.4 supports too, and remove the others",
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
        remedy: "remove them; the v2 API and the v2 proxy no longer exist",
        source: UPGRADE_TO_3_6,
    },
    SettingRange {
        names: &["experimental-*", "discovery", "discovery-proxy"],
        support: ReleaseRange::Before(release(3, 7, 0)),
        remedy: "3.6 supports each of them under its new name or in --feature-gates; rename them before the upgrade",
        source: UPGRADE_TO_3_7,
    },
    SettingRange {
        names: &["listen-client-http-urls", "tls-max-version", "tls-min-version"],
        support: ReleaseRange::Since(release(3, 4, 25)),
        remedy: "remove them, or use 3.4.25 or later",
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
        remedy: "remove them",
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
        remedy: "3.5 supports them as --experimental-NAME, and so does 3.6; rename them before the downgrade",
        source: DOWNGRADE_TO_3_5,
    },
    SettingRange {
        names: &["feature-gates"],
        support: ReleaseRange::Since(release(3, 6, 0)),
        remedy: "3.5 has a flag for each gate, such as --experimental-initial-corrupt-check, which 3.6 supports too; use these flags \
                  before the downgrade",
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
        remedy: "remove them",
        source: DOWNGRADE_TO_3_5,
    },
    SettingRange {
        names: &["feature-gates=FastLeaseKeepAlive", "feature-gates=PriorityRequest"],
        support: ReleaseRange::Since(release(3, 7, 0)),
        remedy: "remove these gates",
        source: DOWNGRADE_TO_3_6,
    },
];
