//! The flags on etcd's command line, and their conflicts with a start configuration. A flag overrides an environment variable, and a
//! config file replaces both.

use super::StartConfiguration;

/// The flags of a start configuration, each with its environment variable.
pub(super) const START_FLAGS: [(&str, &str); 4] = [
    ("name", "ETCD_NAME"),
    ("initial-cluster", "ETCD_INITIAL_CLUSTER"),
    ("initial-advertise-peer-urls", "ETCD_INITIAL_ADVERTISE_PEER_URLS"),
    ("initial-cluster-state", "ETCD_INITIAL_CLUSTER_STATE"),
];

/// Returns the variable with which an etcd without data joins a cluster or exits, and never founds one.
pub(super) fn join_only_variable() -> [(&'static str, String); 1] {
    [("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned())]
}

/// The flag that makes etcd ignore all other flags and variables.
pub(super) const CONFIG_FILE: &str = "config-file";

/// The discovery flags of a new cluster. etcd refuses to start with one of them and an initial cluster.
pub(super) const DISCOVERY_FLAGS: [&str; 3] = ["discovery", "discovery-srv", "discovery-endpoints"];

/// Returns the value of a flag on a command line. Go accepts one dash or two, and `--flag=value` or `--flag value`. Quotes are removed: a
/// unit that starts etcd with a shell, as on RHEL, has them in the command line.
pub(super) fn flag_value<'w>(words: &[&'w str], flag: &str) -> Option<&'w str> {
    let found = words.iter().enumerate().find_map(|(at, word)| {
        let plain = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
        match plain.split_once('=') {
            Some((name, value)) => (name == flag).then_some(value),
            None => (plain == flag).then(|| words.get(at + 1).copied().unwrap_or_default()),
        }
    });
    found.map(|value| value.trim_matches(['"', '\'']))
}

/// The settings of etcd that apply, from its command line, environment or config file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EtcdConfig {
    /// The member's name.
    pub(super) name: Option<String>,
    /// The data dir.
    pub(super) data_dir: Option<String>,
    /// The WAL dir, if it is set.
    pub(super) wal_dir: Option<String>,
    /// True if `--force-new-cluster` is set.
    pub(super) force_new_cluster: bool,
}

impl EtcdConfig {
    /// Reads the settings with a function that looks up a flag. A value with an unresolved variable or specifier counts as unset.
    pub(super) fn from_lookup(find_value: impl Fn(&str) -> Option<String>) -> Self {
        let plain = |flag: &str| find_value(flag).filter(|value| !value.is_empty() && !value.contains(['$', '%']));
        // A boolean flag needs no value.
        let on = |value: String| !matches!(value.to_lowercase().as_str(), "false" | "f" | "0");
        let force_new_cluster = find_value("force-new-cluster").is_some_and(on);
        // The working directory, and so a relative path, is unknown.
        let dir = |flag: &str| plain(flag).filter(|dir| dir.starts_with('/'));
        EtcdConfig { name: plain("name"), data_dir: dir("data-dir"), wal_dir: dir("wal-dir"), force_new_cluster }
    }
}

/// Tells whether a command line has the flag for this variable. The variable must not be set then: etcd refuses to start with both, even
/// if they are equal.
pub(super) fn has_flag_for(words: &[&str], variable: &str) -> bool {
    START_FLAGS.iter().any(|(flag, own)| *own == variable && flag_value(words, flag).is_some())
}

/// Returns the first flag on a command line that contradicts the start configuration, with its value. Without a configuration, only the
/// name and the cluster state are known.
pub(super) fn find_conflict<'w>(
    words: &[&'w str],
    member: &str,
    with: Option<&StartConfiguration>,
) -> Option<(&'static str, &'w str)> {
    START_FLAGS.into_iter().find_map(|(flag, variable)| {
        let value = flag_value(words, flag)?;
        let wanted = with.and_then(|with| with.to_variables().into_iter().find(|(name, _)| *name == variable));
        let same = match (wanted, variable) {
            (Some((_, wanted)), _) => wanted == value,
            (None, "ETCD_NAME") => value == member,
            (None, "ETCD_INITIAL_CLUSTER_STATE") => value == "existing",
            // The member may be added with the URLs that it has now.
            (None, "ETCD_INITIAL_ADVERTISE_PEER_URLS") => true,
            (None, _) => false,
        };
        (!same).then_some((flag, value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("etcd --name=a", Some("a"))]
    #[case("etcd -name=a", Some("a"))]
    #[case("etcd --name a --data-dir /x", Some("a"))]
    #[case("etcd --name", Some(""))]
    #[case("etcd --names=a name=a", None)]
    fn flag_value_is_found(#[case] line: &str, #[case] found: Option<&str>) {
        assert_eq!(flag_value(&line.split(' ').collect::<Vec<_>>(), "name"), found);
    }

    #[rstest]
    #[case("etcd --data-dir=/x", None)]
    #[case("etcd --name=infra1 --initial-cluster-state=existing", None)]
    #[case("etcd --initial-cluster=$ETCD_INITIAL_CLUSTER", Some(("initial-cluster", "$ETCD_INITIAL_CLUSTER")))]
    #[case("etcd --name=infra2", Some(("name", "infra2")))]
    #[case("etcd --initial-cluster-state new", Some(("initial-cluster-state", "new")))]
    #[case("etcd --initial-cluster=infra1=http://a:1", Some(("initial-cluster", "infra1=http://a:1")))]
    fn conflicting_flag_is_found_without_configuration(
        #[case] line: &str,
        #[case] found: Option<(&'static str, &'static str)>,
    ) {
        assert_eq!(find_conflict(&line.split(' ').collect::<Vec<_>>(), "infra1", None), found);
    }

    #[rstest]
    #[case("etcd --initial-cluster=infra1=http://a:1 --initial-advertise-peer-urls=http://a:1", None)]
    #[case("etcd --initial-advertise-peer-urls=http://b:1", Some(("initial-advertise-peer-urls", "http://b:1")))]
    fn equal_flags_do_not_conflict(#[case] line: &str, #[case] found: Option<(&'static str, &'static str)>) {
        let with = StartConfiguration {
            name: "infra1".to_owned(),
            initial_cluster: "infra1=http://a:1".to_owned(),
            peer_urls: vec!["http://a:1".to_owned()],
        };
        assert_eq!(find_conflict(&line.split(' ').collect::<Vec<_>>(), "infra1", Some(&with)), found);
    }
}
