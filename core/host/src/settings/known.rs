//! The settings that etcd 3.4 to 3.7 have, with their types and defaults. `releases.rs` says which release has which.

use etcdsh_base::masking::mask_secrets;
use etcdsh_base::version::Version;

use self::NumberUnit::{Bytes, Count, Megabytes, Milliseconds, Seconds};
use self::SettingKind::{Choice, Duration, Gates, List, Retention, Secret, Switch, Text, Urls};
use crate::releases::{SettingOrigin, find_unsupported};

const EXPERIMENTAL: &str = "experimental-";
pub const QUOTA_SETTING: &str = "quota-backend-bytes";
/// The settings that put data at risk. No remedy sets them, and their removal needs no override.
pub(crate) const UNSAFE_SETTINGS: [&str; 2] = ["force-new-cluster", "unsafe-no-fsync"];

/// The form in which etcd takes the value of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingKind {
    Switch,
    Number {
        unit: NumberUnit,
        is_signed: bool,
    },
    /// A duration as Go writes it, and a number of nanoseconds in a config file.
    Duration,
    /// A duration, or a number of hours or revisions.
    Retention,
    Choice(&'static [&'static str]),
    /// Items with commas between them, and a sequence in a config file.
    List,
    /// URLs with commas between them, also in a config file.
    Urls,
    /// Items such as `InitialCorruptCheck=true`, with commas between them.
    Gates,
    Text,
    Secret,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NumberUnit {
    Count,
    Bytes,
    Megabytes,
    Milliseconds,
    Seconds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownSetting {
    /// The name of its flag in the newest release that has it.
    pub name: &'static str,
    pub kind: SettingKind,
    /// True if it changes neither the identity of a member, nor who can reach it.
    pub is_tuning: bool,
    /// The default of a tuning setting in the newest release.
    pub default: Option<&'static str>,
    /// True if older releases have `experimental-` before the name.
    was_experimental: bool,
}

const fn tuning(name: &'static str, kind: SettingKind, default: &'static str) -> KnownSetting {
    KnownSetting { name, kind, is_tuning: true, default: Some(default), was_experimental: false }
}

const fn other(name: &'static str, kind: SettingKind) -> KnownSetting {
    KnownSetting { name, kind, is_tuning: false, default: None, was_experimental: false }
}

const fn renamed(setting: KnownSetting) -> KnownSetting {
    KnownSetting { was_experimental: true, ..setting }
}

const fn signed(unit: NumberUnit) -> SettingKind {
    SettingKind::Number { unit, is_signed: true }
}

const fn unsigned(unit: NumberUnit) -> SettingKind {
    SettingKind::Number { unit, is_signed: false }
}

const LOG_LEVELS: &[&str] = &["debug", "info", "warn", "error", "dpanic", "panic", "fatal"];

/// All settings. A test compares them with real servers.
pub static KNOWN_SETTINGS: &[KnownSetting] = &[
    // Storage and compaction.
    tuning(QUOTA_SETTING, signed(Bytes), "2147483648"),
    tuning("auto-compaction-mode", Choice(&["periodic", "revision"]), "periodic"),
    tuning("auto-compaction-retention", Retention, "0"),
    renamed(tuning("compaction-batch-limit", signed(Count), "1000")),
    renamed(tuning("compaction-sleep-interval", Duration, "10ms")),
    renamed(tuning("bootstrap-defrag-threshold-megabytes", unsigned(Megabytes), "0")),
    tuning("backend-batch-interval", Duration, "100ms"),
    tuning("backend-batch-limit", signed(Count), "10000"),
    tuning("snapshot-count", unsigned(Count), "10000"),
    renamed(tuning("snapshot-catchup-entries", unsigned(Count), "5000")),
    tuning("max-snapshots", unsigned(Count), "5"),
    tuning("max-wals", unsigned(Count), "5"),
    renamed(tuning("corrupt-check-time", Duration, "0s")),
    renamed(tuning("compact-hash-check-time", Duration, "1m")),
    tuning("experimental-compact-hash-check-enabled", Switch, "false"),
    tuning("experimental-initial-corrupt-check", Switch, "false"),
    // Timeouts and limits.
    tuning("heartbeat-interval", unsigned(Milliseconds), "100"),
    tuning("election-timeout", unsigned(Milliseconds), "1000"),
    tuning("initial-election-tick-advance", Switch, "true"),
    tuning("pre-vote", Switch, "true"),
    tuning("raft-read-timeout", Duration, "5s"),
    tuning("raft-write-timeout", Duration, "5s"),
    tuning("grpc-keepalive-interval", Duration, "2h"),
    tuning("grpc-keepalive-min-time", Duration, "5s"),
    tuning("grpc-keepalive-timeout", Duration, "20s"),
    renamed(tuning("watch-progress-notify-interval", Duration, "10m")),
    renamed(tuning("downgrade-check-time", Duration, "5s")),
    tuning("auth-token-ttl", unsigned(Seconds), "300"),
    tuning("max-concurrent-streams", unsigned(Count), "4294967295"),
    tuning("max-learners", unsigned(Count), "1"),
    tuning("max-request-bytes", unsigned(Bytes), "1572864"),
    tuning("max-txn-ops", unsigned(Count), "128"),
    // Logging.
    tuning("logger", Choice(&["zap", "capnslog"]), "zap"),
    tuning("log-level", Choice(LOG_LEVELS), "info"),
    tuning("log-format", Choice(&["json", "console"]), "json"),
    tuning("log-outputs", List, "default"),
    tuning("enable-log-rotation", Switch, "false"),
    KnownSetting { is_tuning: true, ..other("log-rotation-config-json", Text) },
    tuning("metrics", Text, "basic"),
    renamed(tuning("warning-apply-duration", Duration, "100ms")),
    renamed(tuning("warning-unary-request-duration", Duration, "300ms")),
    // The member and its cluster.
    other("name", Text),
    other("config-file", Text),
    other("data-dir", Text),
    other("wal-dir", Text),
    other("advertise-client-urls", Urls),
    other("listen-client-urls", Urls),
    other("listen-client-http-urls", Urls),
    other("listen-metrics-urls", Urls),
    other("listen-peer-urls", Urls),
    other("initial-advertise-peer-urls", Urls),
    other("initial-cluster", Text),
    other("initial-cluster-state", Choice(&["new", "existing"])),
    other("initial-cluster-token", Text),
    other("force-new-cluster", Switch),
    other("strict-reconfig-check", Switch),
    other("discovery", Text),
    other("discovery-cacert", Text),
    other("discovery-cert", Text),
    other("discovery-dial-timeout", Text),
    other("discovery-endpoints", Text),
    other("discovery-fallback", Text),
    other("discovery-insecure-skip-tls-verify", Text),
    other("discovery-insecure-transport", Text),
    other("discovery-keepalive-time", Text),
    other("discovery-keepalive-timeout", Text),
    other("discovery-key", Text),
    other("discovery-password", Secret),
    other("discovery-proxy", Text),
    other("discovery-request-timeout", Text),
    other("discovery-srv", Text),
    other("discovery-srv-name", Text),
    other("discovery-token", Secret),
    other("discovery-user", Secret),
    // Security.
    other("auth-token", Text),
    other("auto-tls", Switch),
    other("bcrypt-cost", unsigned(Count)),
    other("cert-file", Text),
    other("cipher-suites", List),
    other("client-cert-allowed-hostname", List),
    other("client-cert-auth", Switch),
    other("client-cert-file", Text),
    other("client-crl-file", Text),
    other("client-key-file", Text),
    other("cors", Text),
    other("host-whitelist", Text),
    other("key-file", Text),
    other("peer-auto-tls", Switch),
    other("peer-cert-allowed-cn", List),
    other("peer-cert-allowed-hostname", List),
    other("peer-cert-file", Text),
    other("peer-client-cert-auth", Switch),
    other("peer-client-cert-file", Text),
    other("peer-client-key-file", Text),
    other("peer-crl-file", Text),
    other("peer-key-file", Text),
    renamed(other("peer-skip-client-san-verification", Switch)),
    other("peer-trusted-ca-file", Text),
    other("self-signed-cert-validity", unsigned(Count)),
    other("tls-max-version", Choice(&["TLS1.2", "TLS1.3"])),
    other("tls-min-version", Choice(&["TLS1.2", "TLS1.3"])),
    other("trusted-ca-file", Text),
    // Features.
    renamed(other("backend-bbolt-freelist-type", Text)),
    renamed(other("distributed-tracing-address", Text)),
    renamed(other("distributed-tracing-instance-id", Text)),
    renamed(other("distributed-tracing-sampling-rate", signed(Count))),
    renamed(other("distributed-tracing-service-name", Text)),
    renamed(other("enable-distributed-tracing", Switch)),
    other("enable-grpc-gateway", Switch),
    other("enable-pprof", Switch),
    other("experimental-enable-lease-checkpoint", Switch),
    other("experimental-enable-lease-checkpoint-persist", Switch),
    other("experimental-stop-grpc-service-on-defrag", Switch),
    other("experimental-txn-mode-write-with-shared-buffer", Switch),
    other("feature-gates", Gates),
    renamed(other("memory-mlock", Switch)),
    other("socket-reuse-address", Switch),
    other("socket-reuse-port", Switch),
    other("unsafe-no-fsync", Switch),
    other("v2-deprecation", Text),
    // Removed in 3.5 or 3.6.
    other("debug", Switch),
    other("enable-v2", Switch),
    other("experimental-enable-v2v3", Text),
    other("log-output", List),
    other("log-package-levels", Text),
    other("next-cluster-version-compatible", Switch),
    other("proxy", Text),
    other("proxy-dial-timeout", unsigned(Milliseconds)),
    other("proxy-failure-wait", unsigned(Milliseconds)),
    other("proxy-read-timeout", unsigned(Milliseconds)),
    other("proxy-refresh-interval", unsigned(Milliseconds)),
    other("proxy-write-timeout", unsigned(Milliseconds)),
];

/// The defaults of releases before a version.
const OLD_DEFAULTS: [(&str, Version, &str); 3] = [
    ("snapshot-count", Version::new(3, 6, 0), "100000"),
    ("logger", Version::new(3, 5, 0), "capnslog"),
    ("pre-vote", Version::new(3, 5, 0), "false"),
];

/// The flags that all releases accept, although they set nothing.
pub(super) const IDLE_FLAGS: [&str; 16] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "version",
    "vv",
];

/// The parts of the names of other programs' variables that may hold a secret.
const SECRET_WORDS: [&str; 6] = ["pass", "pwd", "secret", "token", "key", "credential"];

impl KnownSetting {
    /// Lists the names that it has had, the newest first.
    pub fn list_names(&self) -> Vec<String> {
        let mut names = vec![self.name.to_owned()];
        if self.was_experimental {
            names.push(format!("{EXPERIMENTAL}{}", self.name));
        }
        names
    }

    /// Returns the name that a release takes; none if it lacks the setting.
    pub fn name_in(&self, version: Version) -> Option<String> {
        self.list_names().into_iter().find(|name| is_setting_of(version, name))
    }

    /// Returns the default of a tuning setting in a release; none if that lacks the setting.
    pub fn default_in(&self, version: Version) -> Option<&'static str> {
        self.name_in(version)?;
        let old = OLD_DEFAULTS.iter().find(|(name, end, _)| *name == self.name && version < *end);
        old.map(|(_, _, default)| *default).or(self.default)
    }

    /// Returns the metric that shows the running value.
    pub fn metric(&self) -> Option<&'static str> {
        (self.name == QUOTA_SETTING).then_some("etcd_server_quota_backend_bytes")
    }

    /// Returns false if a change needs another procedure than an edit and a restart.
    pub fn is_editable(&self) -> bool {
        let is_identity = ["name", "config-file", "data-dir", "wal-dir"].contains(&self.name);
        !is_identity && !self.name.ends_with("-peer-urls") && !self.name.starts_with("initial-cluster")
    }

    /// Returns whether the members of a cluster have their own values: names, addresses, paths, and what only the
    /// first start reads.
    pub fn is_per_member(&self) -> bool {
        let is_bootstrap = self.name.starts_with("initial-cluster") || self.name.starts_with("discovery");
        let endings = ["-urls", "-dir", "-file", "-instance-id"];
        self.name == "name" || is_bootstrap || endings.iter().any(|ending| self.name.ends_with(ending))
    }
}

/// Returns the name of the flag for a name as people write it, such as `--max-wals` or `ETCD_MAX_WALS`.
pub fn parse_setting_name(typed: &str) -> String {
    let name = typed.trim().trim_start_matches('-').to_lowercase().replace('_', "-");
    name.strip_prefix("etcd-").unwrap_or(&name).to_owned()
}

/// Returns whether two names are equal but for `experimental-`.
pub fn is_same_setting(one: &str, other: &str) -> bool {
    one.trim_start_matches(EXPERIMENTAL) == other.trim_start_matches(EXPERIMENTAL)
}

/// Finds a setting by its name, with or without `experimental-`.
pub fn find_known_setting(name: &str) -> Option<&'static KnownSetting> {
    KNOWN_SETTINGS.iter().find(|known| is_same_setting(known.name, name))
}

/// Finds a setting by a name that some release takes.
pub fn find_exact_setting(name: &str) -> Option<&'static KnownSetting> {
    find_known_setting(name).filter(|known| known.name == name || known.was_experimental)
}

/// Returns whether a release takes this name.
pub(crate) fn is_setting_of(version: Version, name: &str) -> bool {
    find_exact_setting(name).is_some() && find_unsupported(version, SettingOrigin::Flag, name, "").is_none()
}

/// Finds the setting that an unknown name was probably meant to be. Installers and Kubernetes set many variables that
/// begin like those of etcd, so the name must be close.
pub fn find_similar_setting(name: &str) -> Option<&'static str> {
    let name = parse_setting_name(name);
    let name = name.trim_start_matches(EXPERIMENTAL);

    let rated = KNOWN_SETTINGS.iter().filter_map(|known| {
        let real = known.name.trim_start_matches(EXPERIMENTAL);
        let distance = strsim::osa_distance(name, real);

        // The names of the other settings are closer to each other, and to those of installers.
        let letters_per_mistake = if known.is_tuning { 5 } else { 8 };
        let is_close = distance <= (name.len() / letters_per_mistake).clamp(1, 4);
        (is_close || (known.is_tuning && has_similar_words(name, real))).then_some((distance, known.name))
    });
    rated.min().map(|(_, name)| name)
}

/// Returns whether two names have the same words in any order, but for one that is missing or added.
fn has_similar_words(name: &str, real: &str) -> bool {
    let words: Vec<_> = name.split('-').collect();
    let real_words: Vec<_> = real.split('-').collect();
    let shared = words.iter().filter(|word| real_words.contains(word)).count();
    shared >= 2 && words.len() + real_words.len() <= 2 * shared + 1
}

/// Masks the value of a secret, and the passwords in other values.
pub fn mask_setting_value(name: &str, value: &str) -> String {
    let is_secret = match find_known_setting(name) {
        Some(known) => known.kind == Secret,
        None => {
            let name = name.to_lowercase();
            (name.ends_with("user") && value.contains(':')) || SECRET_WORDS.iter().any(|word| name.contains(word))
        }
    };
    if is_secret && !value.is_empty() { "***".to_owned() } else { mask_secrets(value) }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("ETCD_QUOTA_BACKEND_BYTE", "quota-backend-bytes")]
    #[case("ETCD_BACKEND_QUOTA_BYTES", "quota-backend-bytes")]
    #[case("ETCD_quota_backend_bytes", "quota-backend-bytes")]
    #[case("ETCD_AUTO_COMPACT_RETENTION", "auto-compaction-retention")]
    #[case("ETCD_COMPACTION_RETENTION", "auto-compaction-retention")]
    #[case("ETCD_HEARTBEAT_INTERVAL_MS", "heartbeat-interval")]
    #[case("ETCD_LOGLEVEL", "log-level")]
    #[case("ETCD_LISTEN_CLIENT_URL", "listen-client-urls")]
    #[case("ETCD_EXPERIMENTAL_MAX_WALS", "max-wals")]
    fn typos_resemble_their_setting(#[case] typo: &str, #[case] meant: &str) {
        assert_eq!(find_similar_setting(typo), Some(meant));
    }

    #[test]
    fn variables_of_installers_resemble_nothing() {
        let names = "ROOT_PASSWORD ON_K8S CLUSTER_DOMAIN CONF_FILE CONF_DIR BASE_DIR BIN_DIR TMP_DIR VOLUME_DIR LOG_DIR \
                     DAEMON_USER SNAPSHOT_DIR SNAPSHOTS_DIR SNAPSHOT_HISTORY_LIMIT START_FROM_SNAPSHOT DISASTER_RECOVERY \
                     INITIAL_CLUSTER_SIZE PORT PORT_2379_TCP SERVICE_HOST SERVICE_PORT METRICS_PORT METRICS_SERVICE_HOST \
                     VERSION IMAGE_TAG OPTS USER SSL_DIR CA_FILE PEER_CA_FILE UNSUPPORTED_ARCH ENDPOINTS PEER_URLS";
        for name in names.split_whitespace() {
            assert_eq!(find_similar_setting(&format!("ETCD_{name}")), None, "{name}");
        }
    }

    #[test]
    fn names_and_defaults_follow_the_release() {
        let releases = [4, 5, 6, 7].map(|minor| Version::new(3, minor, 23));
        let list_names = |name: &str| releases.map(|version| find_known_setting(name).unwrap().name_in(version));

        let old = Some("experimental-compaction-sleep-interval".to_owned());
        let new = Some("compaction-sleep-interval".to_owned());
        assert_eq!(list_names("compaction-sleep-interval"), [None, old, new.clone(), new]);
        assert_eq!(list_names("initial-corrupt-check").map(|name| name.is_some()), [true, true, true, false]);

        let defaults = releases.map(|version| find_known_setting("snapshot-count").unwrap().default_in(version));
        assert_eq!(defaults.map(Option::unwrap), ["100000", "100000", "10000", "10000"]);
    }

    #[rstest]
    #[case("root-password", "two words", "***")]
    #[case("discovery-password", "x", "***")]
    #[case("s3-secret-access-key", "x", "***")]
    #[case("discovery-proxy", "http://me:x@proxy:80", "http://me:***@proxy:80")]
    #[case("key-file", "/etc/etcd/server.key", "/etc/etcd/server.key")]
    #[case("auth-token", "simple", "simple")]
    fn secrets_are_masked(#[case] name: &str, #[case] value: &str, #[case] shown: &str) {
        assert_eq!(mask_setting_value(name, value), shown);
    }
}
