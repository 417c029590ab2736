//! Settings that remain valid if endpoints of a more local layer override their own, possibly with another cluster's.

use super::monitoring::{BACKUPS, METRICS};
use crate::endpoint::Endpoint;
use crate::value::{Record, Value};

/// Settings that imply a cluster with TLS.
const TLS_SETTINGS: [&str; 5] = ["cacert", "cert", "key", "server_name", "tls_pin"];

/// Settings that apply only to the endpoints in the same layer.
const ENDPOINT_SETTINGS: [&str; 4] = ["hosts", "allow_plaintext_credentials", BACKUPS, METRICS];

/// Returns the settings that also apply to endpoints of a more local layer. `hosts`, `backups` and the like never do.
/// The others usually do, because users select a single member of the same cluster this way. If the endpoints have no TLS but
/// the settings imply TLS, they belong to another cluster, and only the timeouts remain.
pub(super) fn settings_for_endpoints(endpoints: &Value, settings: Record) -> Record {
    let endpoints = endpoints.as_list().unwrap_or(std::slice::from_ref(endpoints)).iter().filter_map(Value::as_text);
    let endpoints: Vec<String> = endpoints.map(str::to_owned).collect();
    let endpoints = Endpoint::parse_list(&endpoints, true).unwrap_or_default();
    let is_other_cluster = !endpoints.is_empty()
        && endpoints.iter().all(|endpoint| !endpoint.uses_tls())
        && TLS_SETTINGS.iter().any(|name| settings.get(name).is_some());
    let applies =
        |name: &str| if is_other_cluster { name.ends_with("timeout") } else { !ENDPOINT_SETTINGS.contains(&name) };
    settings.into_iter().filter(|(name, _)| applies(name)).collect()
}

#[cfg(test)]
mod tests {
    use crate::caller_dirs::CallerDirs;
    use crate::profile::{Profile, SettingLayers, resolve_profile};
    use crate::value::{Record, Value};

    #[test]
    fn endpoints_without_tls_drop_the_settings_of_a_tls_cluster() {
        let profile = [
            ("endpoints", "https://prod:1"),
            ("cacert", "/ca.pem"),
            ("cluster_id", "abc"),
            ("user", "root:secret"),
            ("timeout", "7s"),
        ];
        let of_prod = |endpoints: Value| -> Profile {
            let fields = profile.map(|(name, value)| (name, Value::from(value)));
            let profiles: Record = [("prod", Value::Record(fields.into_iter().collect()))].into_iter().collect();
            let shell = [("profile", Value::from("prod")), ("profiles", Value::Record(profiles))].into_iter().collect();
            let flags = [("endpoints", endpoints)].into_iter().collect();
            let places = CallerDirs::from_env("/none".into(), |_| None);
            resolve_profile(SettingLayers { flags, env: &|_| None, shell: Some(shell) }, &places).unwrap()
        };
        for plain in [
            Value::from("http://dev:1,http://dev:2"),
            Value::from("HTTP://dev:1;http://dev:2"),
            Value::List(vec!["http://dev:1".into()]),
        ] {
            let dev = of_prod(plain);
            assert_eq!((dev.tls.is_set(), dev.user, dev.cluster_id, dev.timeout.as_secs()), (false, None, None, 7));
        }
        // These select a single member of the same cluster.
        for member in ["https://prod2:1", "prod2:1", "http://prod2:1,https://prod2:2"] {
            let prod = of_prod(member.into());
            assert!(prod.tls.is_set() && prod.user.is_some() && prod.cluster_id.is_some(), "{member}");
        }
    }
}
