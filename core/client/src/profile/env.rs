//! Connection settings from environment variables.

use super::{ProfileError, user};
use crate::args::BadArgument;
use crate::error::Result;
use crate::value::{Record, Value};

/// Variable with the user's password.
pub const PASSWORD: &str = "ETCDCTL_PASSWORD";

/// Supported variables and the settings that they set.
const VARIABLES: &[(&str, &str)] = &[
    ("ETCDCTL_ENDPOINTS", "endpoints"),
    ("ETCDCTL_DISCOVERY_SRV", "discovery_srv"),
    ("ETCDCTL_DISCOVERY_SRV_NAME", "discovery_srv_name"),
    ("ETCDCTL_CACERT", "cacert"),
    ("ETCDCTL_CERT", "cert"),
    ("ETCDCTL_KEY", "key"),
    ("ETCDCTL_USER", "user"),
    (PASSWORD, "password"),
    ("ETCDCTL_AUTH_JWT_TOKEN", user::TOKEN),
    ("ETCDCTL_COMMAND_TIMEOUT", "timeout"),
    ("ETCDCTL_DIAL_TIMEOUT", "connect_timeout"),
];

/// Switches of etcdctl that have no setting here. They apply to the endpoints of every layer, as in etcdctl.
#[derive(Debug, Clone, Copy)]
pub(super) struct TransportSwitches {
    /// Endpoints without a scheme use TLS, even without certificate settings.
    pub(super) tls_by_default: bool,
    /// `ETCDCTL_INSECURE_SKIP_TLS_VERIFY` is set.
    pub(super) skips_verify: bool,
    /// DNS discovery accepts endpoints without TLS.
    pub(super) insecure_discovery: bool,
}

impl Default for TransportSwitches {
    fn default() -> Self {
        TransportSwitches { tls_by_default: false, skips_verify: false, insecure_discovery: true }
    }
}

/// Reads the settings and switches from the environment.
///
/// # Errors
/// A switch is neither on nor off.
pub(super) fn read_environment(env: &dyn Fn(&str) -> Option<String>) -> Result<(Record, TransportSwitches)> {
    let set = |variable: &str| env(variable).filter(|value| !value.is_empty());
    // Endpoints are often exported for etcdctl. If a profile is set too, only the profile counts.
    if let Some(profile) = set("ETCDSH_PROFILE") {
        return Ok(([("profile", Value::Text(profile))].into_iter().collect(), TransportSwitches::default()));
    }
    let is_on =
        |variable: &'static str, default: bool| set(variable).map_or(Ok(default), |text| parse_bool(variable, &text));
    let switches = TransportSwitches {
        tls_by_default: !is_on("ETCDCTL_INSECURE_TRANSPORT", true)?,
        skips_verify: is_on("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", false)?,
        insecure_discovery: is_on("ETCDCTL_INSECURE_DISCOVERY", true)?,
    };
    let settings = VARIABLES.iter().filter_map(|(variable, setting)| Some((*setting, Value::Text(set(variable)?))));
    Ok((settings.collect(), switches))
}

/// Parses a switch like Go's `strconv.ParseBool`.
fn parse_bool(variable: &str, text: &str) -> Result<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => {
            let source = BadArgument::Invalid {
                name: None,
                problem: format!("is {text:?}, not true or false"),
                help: Some("set it to true or false, or unset it".to_owned()),
            };
            Err(ProfileError::InvalidLayer { place: format!("the variable {variable}"), source }.into())
        }
    }
}

/// Returns the variable that sets a setting.
pub(super) fn find_variable(setting: Option<&str>) -> Option<&'static str> {
    let of = VARIABLES.iter().chain([&("ETCDSH_PROFILE", "profile")]);
    of.filter(|(_, known)| Some(*known) == setting).map(|(variable, _)| *variable).next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("1", Some(true))]
    #[case("True", Some(true))]
    #[case("f", Some(false))]
    #[case("FALSE", Some(false))]
    #[case("yes", None)]
    fn switches_are_parsed_as_in_go(#[case] text: &str, #[case] expected: Option<bool>) {
        let env = |name: &str| (name == "ETCDCTL_INSECURE_SKIP_TLS_VERIFY").then(|| text.to_owned());
        assert_eq!(read_environment(&env).ok().map(|(_, switches)| switches.skips_verify), expected);
    }
}
