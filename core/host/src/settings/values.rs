//! The values of settings: how etcd parses them, and the conversion of what people type.

use etcdsh_base::value::{Value, parse_elapsed, parse_size};
use itertools::Itertools;

use super::known::{NumberUnit, QUOTA_SETTING, SettingKind, find_known_setting};
use super::yaml::{YamlNode, YamlValue};
use crate::releases::SettingOrigin;
use crate::settings::files::text::QUOTES;

const DEFAULT_QUOTA: u64 = 2 << 30;
const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1000 * MILLISECOND;
/// Go's units in nanoseconds, the largest first. Micro has two more spellings.
const DURATION_UNITS: [(&str, i64); 8] = [
    ("h", 3600 * SECOND),
    ("m", 60 * SECOND),
    ("s", SECOND),
    ("ms", MILLISECOND),
    ("us", 1000),
    ("ns", 1),
    ("\u{b5}s", 1000),
    ("\u{3bc}s", 1000),
];

/// Parses an integer as Go's flags do: with a sign, a prefix for the base, and underscores.
pub(super) fn parse_integer(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_lowercase();
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned.as_str()),
        _ => (10, unsigned.as_str()),
    };
    if unsigned.starts_with('_') || digits.ends_with('_') || digits.contains("__") || digits.contains(['+', '-']) {
        return None;
    }

    let number = i128::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    Some(if text.starts_with('-') { -number } else { number })
}

/// Parses an integer of a flag or of a config file, which may also have it as `8e9`.
pub(super) fn parse_number(text: &str) -> Option<i128> {
    parse_integer(text).or_else(|| parse_float(text)?.to_string().parse().ok())
}

fn parse_float(text: &str) -> Option<f64> {
    text.replace('_', "").parse().ok().filter(|number: &f64| number.is_finite())
}

/// Parses a duration as Go does, into nanoseconds.
pub(super) fn parse_duration(text: &str) -> Option<i64> {
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }

    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut sum: i64 = 0;
    loop {
        let (number, after) = rest.split_at(rest.find(|letter| !is_numeric(letter))?);
        let (unit, more) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (_, factor) = DURATION_UNITS.iter().find(|(name, _)| *name == unit)?;

        #[expect(clippy::cast_precision_loss, reason = "an hour in nanoseconds is exact")]
        let nanoseconds = number.parse::<f64>().ok()? * *factor as f64;
        sum = sum.checked_add(format!("{nanoseconds:.0}").parse().ok()?)?;
        if more.is_empty() {
            return Some(if text.starts_with('-') { -sum } else { sum });
        }
        rest = more;
    }
}

fn format_duration(nanoseconds: i64) -> String {
    let (unit, factor) = DURATION_UNITS.into_iter().find(|(_, factor)| nanoseconds % factor == 0).unwrap_or(("ns", 1));
    format!("{}{unit}", nanoseconds / factor)
}

/// Parses a switch of a flag or variable. A flag needs no value.
fn parse_switch(text: &str) -> Option<bool> {
    match text {
        "" | "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Parses a switch of YAML 1.1.
fn parse_yaml_switch(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "y" | "yes" | "true" | "on" => Some(true),
        "n" | "no" | "false" | "off" => Some(false),
        _ => None,
    }
}

/// Parses a switch in any spelling.
pub(super) fn parse_typed_switch(text: &str) -> Option<bool> {
    parse_switch(text).or_else(|| parse_yaml_switch(text))
}

/// Parses the value of `feature-gates`.
pub fn parse_feature_gates(text: &str) -> Option<Vec<(&str, bool)>> {
    let mut gates = Vec::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let (gate, value) = item.split_once('=').filter(|(_, value)| !value.trim().is_empty())?;
        gates.push((gate.trim(), parse_switch(value.trim())?));
    }
    Some(gates)
}

/// etcd takes the path of a socket, or a host with a port and nothing after it.
fn is_readable_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.trim().split_once(':') else { return false };
    let address = rest.strip_prefix("//").unwrap_or_default();
    if address.split('/').next().unwrap_or_default().contains(['{', '}', ' ']) {
        return false;
    }

    match scheme.to_lowercase().as_str() {
        "unix" | "unixs" => true,
        "http" | "https" => {
            address.rsplit_once(':').is_some_and(|(_, port)| port.chars().all(|at| at.is_ascii_digit()))
        }
        _ => false,
    }
}

/// Returns whether etcd can parse the value of a flag or a variable.
pub(super) fn is_readable_value(name: &str, text: &str) -> bool {
    let Some(known) = find_known_setting(name) else { return true };
    match known.kind {
        SettingKind::Switch => parse_switch(text).is_some(),
        SettingKind::Number { is_signed, .. } => {
            let has_bad_sign = !is_signed && text.starts_with('+');
            !has_bad_sign && parse_integer(text).is_some_and(|number| is_in_range(known.name, is_signed, number))
        }
        SettingKind::Duration => parse_duration(text).is_some(),
        _ if text.is_empty() => true,
        SettingKind::Retention => text.parse::<i64>().is_ok_and(|number| number >= 0) || parse_duration(text).is_some(),
        SettingKind::Choice(choices) => choices.contains(&text),
        SettingKind::Urls => text.split(',').all(is_readable_url),
        SettingKind::Gates => parse_feature_gates(text).is_some(),
        SettingKind::List | SettingKind::Text | SettingKind::Secret => true,
    }
}

/// Returns whether etcd can parse a value of a config file. It converts nothing: neither "5" to a number, nor 5 to a text.
pub(super) fn is_readable_node(name: &str, node: &YamlNode) -> bool {
    let Some(known) = find_known_setting(name) else { return true };
    match (known.kind, &node.value) {
        (_, YamlValue::Null) | (SettingKind::List, YamlValue::List(_)) => true,
        (SettingKind::Switch, YamlValue::Plain(text)) => parse_yaml_switch(text).is_some(),
        (SettingKind::Number { is_signed, .. }, YamlValue::Plain(text)) => {
            parse_number(text).is_some_and(|number| is_in_range(known.name, is_signed, number))
        }
        (SettingKind::Duration, YamlValue::Plain(text)) => parse_number(text).is_some(),
        (SettingKind::Switch | SettingKind::Number { .. } | SettingKind::Duration | SettingKind::List, _) => false,
        (_, YamlValue::Plain(text)) => {
            let is_number = parse_integer(text).is_some() || parse_float(text).is_some();
            !is_number && parse_yaml_switch(text).is_none() && is_readable_value(name, text)
        }
        (_, YamlValue::Text(text)) => is_readable_value(name, text),
        (_, YamlValue::List(_) | YamlValue::Table(_)) => false,
    }
}

fn is_in_range(name: &str, is_signed: bool, number: i128) -> bool {
    if name == "max-concurrent-streams" {
        u32::try_from(number).is_ok()
    } else if is_signed {
        i64::try_from(number).is_ok()
    } else {
        u64::try_from(number).is_ok()
    }
}

/// Describes the values that etcd parses.
pub(super) fn describe_readable_form(kind: SettingKind, origin: SettingOrigin) -> String {
    let is_in_file = origin == SettingOrigin::File;
    match kind {
        SettingKind::Number { .. } if is_in_file => "a whole number without a unit or quotes".to_owned(),
        SettingKind::Number { .. } => "a whole number without a unit".to_owned(),
        SettingKind::Duration if is_in_file => "a number of nanoseconds".to_owned(),
        SettingKind::Retention if is_in_file => "a duration such as '24h', or a number in quotes".to_owned(),
        SettingKind::Switch if is_in_file => "true or false, without quotes".to_owned(),
        SettingKind::Text | SettingKind::Secret if is_in_file => "a text in quotes".to_owned(),
        SettingKind::List => "a list such as [stderr]".to_owned(),
        _ => describe_typed_form(kind),
    }
}

/// Describes the values that people may type.
fn describe_typed_form(kind: SettingKind) -> String {
    let form = match kind {
        SettingKind::Switch => "true or false",
        SettingKind::Number { unit: NumberUnit::Count, .. } => "a whole number",
        SettingKind::Number { unit: NumberUnit::Bytes, .. } => "a size such as 10MiB or 8GiB",
        SettingKind::Number { unit: NumberUnit::Megabytes, .. } => "a number of megabytes, or a size such as 1GiB",
        SettingKind::Number { unit: NumberUnit::Milliseconds, .. } => "a number of milliseconds, such as 500 or 5s",
        SettingKind::Number { unit: NumberUnit::Seconds, .. } => "a number of seconds, such as 300 or 5m",
        SettingKind::Duration => "a duration such as 500ms, 10s, 5m or 1h",
        SettingKind::Retention => "a duration such as 30m or 24h, or a number of revisions",
        SettingKind::Choice(choices) => return format!("one of {}", choices.join(", ")),
        SettingKind::Urls => "URLs such as https://10.0.0.1:2379, with commas between them",
        SettingKind::Gates => "items such as InitialCorruptCheck=true, with commas between them",
        SettingKind::List | SettingKind::Text | SettingKind::Secret => "one line of text",
    };
    form.to_owned()
}

/// Converts what people type, such as `8GiB` or `1d`, to what etcd parses. For a config file, the result is a whole
/// value of YAML.
///
/// # Errors
/// The value does not fit the setting. The error describes the values that do.
pub fn convert_setting_value(name: &str, typed: &str, origin: SettingOrigin) -> Result<String, String> {
    let kind = find_known_setting(name).map_or(SettingKind::Text, |known| known.kind);
    let converted = convert_for_flag(kind, typed).filter(|value| is_readable_value(name, value));
    let value = converted.ok_or_else(|| describe_typed_form(kind))?;
    Ok(if origin == SettingOrigin::File { format_yaml_value(name, &value) } else { value })
}

/// Writes the value of a flag as a config file needs it.
pub(crate) fn format_yaml_value(name: &str, value: &str) -> String {
    let quote = |text: &str| format!("'{}'", text.replace('\'', "''"));
    match find_known_setting(name).map(|known| known.kind) {
        Some(SettingKind::Switch | SettingKind::Number { .. }) => value.to_owned(),
        Some(SettingKind::Duration) => parse_duration(value).map_or(value.to_owned(), |time| time.to_string()),
        Some(SettingKind::List) => format!("[{}]", value.split(',').map(quote).join(", ")),
        _ => quote(value),
    }
}

fn convert_for_flag(kind: SettingKind, typed: &str) -> Option<String> {
    let text = typed.trim();
    match kind {
        SettingKind::Text | SettingKind::Secret => (!typed.contains(char::is_control)).then(|| typed.to_owned()),
        _ if text.is_empty() || text.contains(char::is_control) => None,
        SettingKind::List | SettingKind::Urls | SettingKind::Gates => Some(text.split(',').map(str::trim).join(",")),
        SettingKind::Switch => parse_typed_switch(text).map(|is_on| is_on.to_string()),
        SettingKind::Choice(choices) => {
            choices.iter().find(|choice| choice.eq_ignore_ascii_case(text)).map(|choice| (*choice).to_owned())
        }
        SettingKind::Number { unit, .. } => convert_number(unit, text).map(|number| number.to_string()),
        SettingKind::Retention if text.parse::<u64>().is_ok() => Some(text.to_owned()),
        SettingKind::Duration | SettingKind::Retention => match parse_duration(text) {
            Some(nanoseconds) => (nanoseconds >= 0).then(|| text.to_owned()),
            None => parse_typed_duration(text).map(format_duration),
        },
    }
}

fn convert_number(unit: NumberUnit, text: &str) -> Option<i128> {
    // A typed 010 is meant as a decimal number.
    if let Some(number) = text.parse().ok().or_else(|| parse_integer(text)) {
        return Some(number);
    }

    let count_units = |amount: i64, unit: i64| (amount % unit == 0).then_some(amount / unit);
    let parse_bytes = || parse_size(&Value::from(text)).filter(|_| text.ends_with(char::is_alphabetic));
    let number = match unit {
        NumberUnit::Count => return None,
        NumberUnit::Bytes => parse_bytes()?,
        NumberUnit::Megabytes => return Some(parse_bytes()?.unsigned_abs().div_ceil(1 << 20).into()),
        NumberUnit::Milliseconds => count_units(parse_typed_duration(text)?, MILLISECOND)?,
        NumberUnit::Seconds => count_units(parse_typed_duration(text)?, SECOND)?,
    };
    Some(number.into())
}

/// Parses a duration that ends with a unit. A number alone could mean any.
fn parse_typed_duration(text: &str) -> Option<i64> {
    if text.ends_with(char::is_alphabetic) { parse_elapsed(&Value::from(text)) } else { None }
}

/// Returns whether two values mean the same to etcd, such as `24h` and `1440m`.
pub fn is_same_value(name: &str, one: &str, other: &str) -> bool {
    normalize_setting_value(name, one) == normalize_setting_value(name, other)
}

/// Returns one spelling, as that of a flag, for all values that mean the same. One that etcd cannot parse stays as it
/// is.
pub fn normalize_setting_value(name: &str, text: &str) -> String {
    let normalized = match find_known_setting(name).map(|known| known.kind) {
        Some(SettingKind::Number { .. }) if name == QUOTA_SETTING && parse_number(text) == Some(0) => {
            Some(DEFAULT_QUOTA.to_string())
        }
        Some(SettingKind::Number { .. }) => parse_number(text).map(|number| number.to_string()),
        Some(SettingKind::Switch) => parse_typed_switch(text).map(|on| on.to_string()),
        Some(SettingKind::Duration) => {
            parse_duration(text).or_else(|| parse_number(text)?.try_into().ok()).map(normalize_duration)
        }
        Some(SettingKind::Retention) => parse_duration(text).map(normalize_duration),
        Some(SettingKind::List) => {
            // The journals of 0.5.0 have the lists of config files as they were written.
            Some(text.trim_matches(['[', ']']).split(',').map(|item| item.trim().trim_matches(QUOTES)).join(","))
        }
        _ => None,
    };
    normalized.unwrap_or_else(|| text.to_owned())
}

fn normalize_duration(nanoseconds: i64) -> String {
    if nanoseconds == 0 { "0".to_owned() } else { format_duration(nanoseconds) }
}

/// Returns the quota in bytes that this value of `quota-backend-bytes` gives; none if it turns the quota off, or if etcd
/// cannot parse it.
pub fn resolve_quota(value: Option<&str>) -> Option<u64> {
    match value {
        Some(value) => normalize_setting_value(QUOTA_SETTING, value).parse().ok(),
        None => Some(DEFAULT_QUOTA),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("quota-backend-bytes", "8GiB", "8589934592", "8589934592")]
    #[case("quota-backend-bytes", "-1", "-1", "-1")]
    #[case("max-wals", "010", "10", "10")]
    #[case("heartbeat-interval", "0.5s", "500", "500")]
    #[case("auth-token-ttl", "5m", "300", "300")]
    #[case("bootstrap-defrag-threshold-megabytes", "1GiB", "1024", "1024")]
    #[case("auto-compaction-retention", "1d", "24h", "'24h'")]
    #[case("auto-compaction-retention", "1000", "1000", "'1000'")]
    #[case("experimental-corrupt-check-time", "90min", "90m", "5400000000000")]
    #[case("log-level", "WARN", "warn", "'warn'")]
    #[case("log-outputs", "stderr, /a.log", "stderr,/a.log", "['stderr', '/a.log']")]
    #[case("pre-vote", "off", "false", "false")]
    fn typed_values_are_converted(#[case] name: &str, #[case] typed: &str, #[case] flag: &str, #[case] yaml: &str) {
        assert_eq!(convert_setting_value(name, typed, SettingOrigin::Variable).unwrap(), flag);
        assert_eq!(convert_setting_value(name, typed, SettingOrigin::File).unwrap(), yaml);

        let read = crate::EtcdSettings::from_parts(&[], &[], Some(("/c", &format!("{name}: {yaml}"))));
        assert!(is_same_value(name, flag, read.get(name).unwrap()));
        assert!(is_readable_node(name, &crate::settings::yaml::YamlFile::parse(yaml).root));
    }

    #[rstest]
    #[case("quota-backend-bytes", "1.5")]
    #[case("quota-backend-bytes", "")]
    #[case("max-wals", "-1")]
    #[case("max-concurrent-streams", "4294967296")]
    #[case("heartbeat-interval", "1500us")]
    #[case("grpc-keepalive-timeout", "20")]
    #[case("auto-compaction-retention", "-1h")]
    #[case("log-level", "loud")]
    #[case("listen-client-urls", "https://{host}:2389")]
    #[case("advertise-client-urls", "10.0.0.1:2379")]
    #[case("feature-gates", "InitialCorruptCheck")]
    #[case("metrics", "basic\nname: x")]
    fn unclear_values_are_not_converted(#[case] name: &str, #[case] typed: &str) {
        assert!(convert_setting_value(name, typed, SettingOrigin::Flag).is_err());
    }

    #[test]
    fn values_are_compared_as_etcd_reads_them() {
        assert!(is_same_value("auto-compaction-retention", "24h", "1440m"));
        assert!(!is_same_value("auto-compaction-retention", "24h", "1d"));
        assert!(!is_same_value(QUOTA_SETTING, "8GB", "8000000000"));

        let quotas = [None, Some("0"), Some("8e9"), Some("-1")].map(resolve_quota);
        assert_eq!(quotas, [Some(2 << 30), Some(2 << 30), Some(8_000_000_000), None]);
    }
}
