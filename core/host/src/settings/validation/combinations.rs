//! The listeners, and the combinations of settings, with which etcd exits.

use std::net::IpAddr;

use etcdsh_base::units::escape_word;
use etcdsh_base::version::Version;

use super::{GATES, SettingProblem};
use crate::releases::SettingOrigin;
use crate::settings::known::is_setting_of;
use crate::settings::values::parse_feature_gates;
use crate::settings::{DISCOVERY_FLAGS, EtcdSettings, INITIAL_CLUSTER, StartSetting};

/// The listeners, each with the prefix of the settings that name its certificate.
const LISTENERS: [(&str, &str); 4] = [
    ("listen-peer-urls", "peer-"),
    ("listen-client-urls", ""),
    ("listen-client-http-urls", ""),
    ("listen-metrics-urls", ""),
];

impl EtcdSettings {
    pub(super) fn check_combinations(&self, version: Version) -> Vec<SettingProblem> {
        let mut problems = Vec::new();
        for (name, prefix) in LISTENERS {
            if let Some(setting) = self.find_certain(name, version) {
                problems.extend(check_listen_hosts(setting).or_else(|| self.check_certificate(setting, prefix)));
            }
        }

        problems.extend(self.check_tls_versions(version));
        problems.extend(self.check_checkpoints(version));
        problems.extend(self.check_discovery(version));
        problems
    }

    /// Finds a setting that this release gets as it is written.
    fn find_certain(&self, name: &str, version: Version) -> Option<&StartSetting> {
        let setting = self.find_setting(name).filter(|setting| is_setting_of(version, &setting.name))?;
        let is_foreign = setting.origin == SettingOrigin::Flag && self.foreign_flags.contains(&setting.name);
        (self.is_final(setting) && !is_foreign).then_some(setting)
    }

    /// Returns whether etcd gets no other settings than these.
    fn shows_all(&self) -> bool {
        self.is_complete() && !self.may_be_hidden()
    }

    fn check_certificate(&self, listener: &StartSetting, prefix: &str) -> Option<SettingProblem> {
        if !listener.value.contains("https://") || !self.shows_all() || self.get(&format!("{prefix}auto-tls")).is_some()
        {
            return None;
        }

        let names = ["cert-file", "key-file"].map(|name| format!("{prefix}{name}"));
        let missing = names.iter().find(|name| self.get(name).is_none())?;
        let problem = format!("its setting {} has https, but {missing} is not set", listener.written_name());
        Some(SettingProblem::fatal(listener, problem, format!("set {}, or use http", names.join(" and "))))
    }

    fn check_tls_versions(&self, version: Version) -> Option<SettingProblem> {
        let minimum = self.find_certain("tls-min-version", version).filter(|setting| setting.value == "TLS1.3")?;

        let has_lower_maximum = self.get("tls-max-version") == Some("TLS1.2");
        let has_suites = self.literal_value("cipher-suites").is_some();
        let other = if has_lower_maximum { "tls-max-version" } else { has_suites.then_some("cipher-suites")? };
        let problem = format!("its setting {} is TLS1.3, which does not go with its {other}", minimum.written_name());
        Some(SettingProblem::fatal(minimum, problem, format!("remove {other}, or allow TLS1.2")))
    }

    fn check_checkpoints(&self, version: Version) -> Option<SettingProblem> {
        let gates = self.find_certain(GATES, version);
        let find_enabled = |switch: &str, gate: &str| {
            let by_gate =
                gates.filter(|it| parse_feature_gates(&it.value).is_some_and(|all| all.contains(&(gate, true))));
            by_gate.or(self.find_certain(switch, version).filter(|setting| self.is_on(&setting.name)))
        };

        let persist = find_enabled("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist")?;
        let has_checkpoints = find_enabled("experimental-enable-lease-checkpoint", "LeaseCheckpoint").is_some();
        if has_checkpoints
            || !self.shows_all()
            || self.get(GATES).is_some_and(|gates| gates.contains(['$', '%']) || gates.contains("AllAlpha"))
        {
            return None;
        }

        let problem =
            format!("its setting {} persists checkpoints of leases, which are not enabled", persist.written_name());
        Some(SettingProblem::fatal(persist, problem, "also enable LeaseCheckpoint, or its flag".to_owned()))
    }

    fn check_discovery(&self, version: Version) -> Option<SettingProblem> {
        let discovery = DISCOVERY_FLAGS.iter().find_map(|name| self.find_certain(name, version))?;
        let members = self.find_certain(INITIAL_CLUSTER, version)?;
        if discovery.value.is_empty() || members.value.is_empty() || members.value.ends_with("=http://localhost:2380") {
            return None;
        }

        let problem = format!("it has both {} and {}", discovery.written_name(), members.written_name());
        Some(SettingProblem::fatal(discovery, problem, "remove one of the two".to_owned()))
    }
}

/// etcd binds only to an IP address or to localhost.
fn check_listen_hosts(setting: &StartSetting) -> Option<SettingProblem> {
    let addresses = setting.value.split(',').map(str::trim).filter(|url| url.starts_with("http"));
    let mut hosts = addresses.filter_map(|url| Some(url.split_once("://")?.1.rsplit_once(':')?.0));
    let host = hosts.find(|host| *host != "localhost" && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err())?;

    let found = if host.is_empty() {
        "a URL without a host".to_owned()
    } else {
        format!("the host name {}", escape_word(host))
    };
    let problem = format!("its setting {} has {found}, but etcd listens only at IP addresses", setting.written_name());
    Some(SettingProblem::fatal(setting, problem, "write an address of the host there, or 0.0.0.0".to_owned()))
}
