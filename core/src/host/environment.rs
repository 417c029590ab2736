//! etcd's environment variables, in environment files, in config files, and in the output of `systemctl show`.

use super::env_file::parse_assignments;
use super::flags;

/// Returns the environment variable for a flag of etcd.
pub(super) fn variable_for_flag(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

/// Finds a variable in the `Environment` property that systemd shows: one line of assignments with shell quotes.
pub(super) fn find_in_property(shown: &str, variable: &str) -> Option<String> {
    shell_words::split(shown).ok()?.into_iter().rev().find_map(|word| {
        let (name, value) = word.split_once('=')?;
        (name == variable).then(|| value.to_owned())
    })
}

/// Finds a variable in an environment file. The last one applies.
pub(super) fn find_in_env_file(text: &str, variable: &str) -> Option<String> {
    parse_assignments(text).into_iter().rfind(|found| found.name == variable).map(|found| found.value)
}

/// Expands `$NAME` and `${NAME}` in a command line, as systemd and shells do. Unset variables are kept as they are.
pub(super) fn expand_variables(line: &str, set: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = line.split('$');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |line, part| {
        let end = part.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(part.len());
        let braced = part.strip_prefix('{').and_then(|part| part.split_once('}'));
        let (name, rest) = braced.or_else(|| part.split_at_checked(end)).unwrap_or_default();
        set(name).map_or_else(|| format!("{line}${part}"), |value| format!("{line}{value}{rest}"))
    })
}

/// Converts a config file of etcd into an environment file. Nested settings, such as certificates, are left out.
pub(super) fn config_file_to_env(text: &str) -> String {
    let set = text.lines().filter(|line| !line.starts_with([' ', '#'])).filter_map(|line| line.split_once(':'));
    set.map(|(name, value)| format!("{}={}\n", variable_for_flag(name.trim()), quote_value(parse_scalar(value))))
        .collect()
}

/// Removes the quotes and the comment from a value in a config file.
fn parse_scalar(value: &str) -> &str {
    let value = value.trim();
    let quoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.split_once(quote));
    let plain = || value.split_once(" #").map_or(value, |(value, _)| value.trim_end());
    quoted.map_or_else(plain, |(value, _)| value)
}

/// Sets variables in an environment file, except for settings that are flags on the command line. All other lines stay.
pub(super) fn set_in_env_file(text: &str, variables: &[(&str, String)], command: &[&str]) -> String {
    let mut other = text.to_owned();
    for old in
        parse_assignments(text).into_iter().rev().filter(|old| variables.iter().any(|(name, _)| *name == old.name))
    {
        other.replace_range(old.span, "");
    }
    let kept = other.lines().filter(|line| *line != MARK).map(|line| format!("{line}\n"));
    let left = variables.iter().filter(|(name, _)| !flags::has_flag_for(command, name));
    let set = left.map(|(name, value)| format!("{name}={}\n", quote_value(value)));
    kept.chain([format!("{MARK}\n")]).chain(set).collect()
}

/// Sets what these variables say in a config file of etcd. All other lines stay.
pub(super) fn set_in_config_file(text: &str, variables: &[(&str, String)]) -> String {
    let mut goes = false;
    let other = |line: &&str| {
        // Indented lines belong to the setting above.
        if !line.starts_with(char::is_whitespace) {
            let name = line.split_once(':').map(|(name, _)| variable_for_flag(name.trim()));
            goes = variables.iter().any(|(variable, _)| name.as_deref() == Some(*variable));
        }
        *line != MARK && !goes
    };
    let kept = text.lines().filter(other).map(|line| format!("{line}\n"));
    let set = variables.iter().map(|(variable, value)| {
        let flag = variable.trim_start_matches("ETCD_").to_lowercase().replace('_', "-");
        format!("{flag}: '{}'\n", value.replace('\'', "''"))
    });
    kept.chain([format!("{MARK}\n")]).chain(set).collect()
}

/// Returns why a start configuration cannot be written into a config file, and a help text. `set` is the file's content, converted into an
/// environment file.
pub(super) fn find_config_file_problem(file: &str, set: &str, member: &str) -> Option<(String, &'static str)> {
    // A line cannot be added to other formats, such as JSON.
    if find_in_env_file(set, "ETCD_NAME").is_none() {
        let why = format!("its config file {file} is unreadable, or has no line like `name: {member}`");
        return Some((why, "make sure that the config file exists and has one setting per line"));
    }
    let is_set = |flag: &&str| find_in_env_file(set, &variable_for_flag(flag)).is_some_and(|value| !value.is_empty());
    let flag = flags::DISCOVERY_FLAGS.into_iter().find(is_set)?;
    let why =
        format!("its config file {file} sets {flag}, which etcd does not accept together with an initial cluster");
    Some((why, "remove it: etcd uses it only to start a new cluster"))
}

/// Finds in a start script or container command line what may override the unit's variables: files that it reads, or own settings.
pub(super) fn find_own_settings(script: &str) -> Option<&str> {
    const OWN: [&str; 9] = [
        "docker run",
        "podman run",
        "docker",
        "podman",
        "nerdctl",
        "env-file",
        "ETCD_INITIAL_CLUSTER",
        "--initial-cluster",
        "--config-file",
    ];
    let mut lines = script.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    lines.find_map(|line| {
        let reads = [". ", "source "].iter().any(|word| line.starts_with(word));
        if reads { Some(line) } else { OWN.into_iter().find(|word| line.contains(word)) }
    })
}

/// The comment above the settings that etcdsh writes.
const MARK: &str = "# Written by etcdsh; etcd reads it only while it has no data.";

/// Finds flags in the values of an environment that would override etcd's variables.
pub(super) fn find_hidden_flag(text: &str) -> Option<&str> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let words =
        lines.flat_map(|line| line.split(|letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'')));
    let mut words = words.flat_map(|word| [Some(word), word.split_once('=').map(|(_, value)| value)]).flatten();
    words.find(|word| {
        let plain = word.trim_start_matches('-').split('=').next().unwrap_or_default();
        let mut flags = flags::START_FLAGS.iter().map(|(flag, _)| *flag).chain(flags::DISCOVERY_FLAGS);
        let is_flag = plain == flags::CONFIG_FILE || flags.any(|flag| flag == plain);
        (word.starts_with('-') && is_flag) || word.starts_with("ETCD_CONFIG_FILE=")
    })
}

/// Quotes a value for an environment file, but only if needed: docker takes quotes as part of the value.
fn quote_value(value: &str) -> String {
    if value.chars().all(|letter| letter.is_ascii_alphanumeric() || ".,:/=@%+-_[]".contains(letter)) {
        return value.to_owned();
    }
    let escape = |letter| if matches!(letter, '"' | '\\' | '$' | '`') { vec!['\\', letter] } else { vec![letter] };
    format!("\"{}\"", value.chars().flat_map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::StartConfiguration;
    use rstest::rstest;

    #[rstest]
    #[case("ETCD_NAME=a\nETCD_DATA_DIR=\"/var/lib/etcd\"\n", Some("/var/lib/etcd"))]
    #[case("ETCD_DATA_DIR=/x\n ETCD_DATA_DIR = '/y'\n", Some("/y"))]
    #[case("ETCD_DATA_DIR=/my data/etcd \n", Some("/my data/etcd"))]
    #[case("# ETCD_DATA_DIR=/x\nMY_ETCD_DATA_DIR=/y", None)]
    fn variable_is_found_in_env_file(#[case] text: &str, #[case] dir: Option<&str>) {
        assert_eq!(find_in_env_file(text, &variable_for_flag("data-dir")).as_deref(), dir);
    }

    #[rstest]
    #[case("ETCD_NAME=a ETCD_DATA_DIR=/x ETCD_DEBUG=true", Some("/x"))]
    #[case("\"ETCD_DATA_DIR=/my data\" ETCD_NAME=a", Some("/my data"))]
    #[case("MY_ETCD_DATA_DIR=/y", None)]
    fn variable_is_found_in_systemd_property(#[case] shown: &str, #[case] dir: Option<&str>) {
        assert_eq!(find_in_property(shown, "ETCD_DATA_DIR").as_deref(), dir);
    }

    #[rstest]
    #[case("ETCD_NAME=a\nETCD_INITIAL_CLUSTER=\"a=http://a:1\"\nETCD_INITIAL_CLUSTER_STATE=new", None)]
    #[case("# DAEMON_ARGS=\"--initial-cluster=a\"\n", None)]
    #[case("DAEMON_ARGS=\"--initial-cluster-token=x\"", None)]
    #[case("DAEMON_ARGS=\"--data-dir /x --initial-cluster a=b\"", Some("--initial-cluster"))]
    #[case("DAEMON_ARGS=\"--name=a\"", Some("--name=a"))]
    #[case("DAEMON_ARGS=--config-file=/x", Some("--config-file=/x"))]
    #[case("DAEMON_ARGS=\"--discovery-srv a.test\"", Some("--discovery-srv"))]
    #[case("ETCD_NAME=a ETCD_CONFIG_FILE=/x", Some("ETCD_CONFIG_FILE=/x"))]
    fn flag_inside_a_variable_is_found(#[case] text: &str, #[case] found: Option<&str>) {
        assert_eq!(find_hidden_flag(text), found);
    }

    fn start() -> StartConfiguration {
        StartConfiguration {
            name: "a".to_owned(),
            initial_cluster: "a=http://a:1,b=http://b:1".to_owned(),
            peer_urls: vec!["http://a:1".to_owned()],
        }
    }

    #[test]
    fn multi_line_value_is_replaced_as_a_whole() {
        let text = "ETCD_INITIAL_CLUSTER=\"a=http://a:1,\\\nb=http://b:1\"\nETCD_LISTEN_CLIENT_URLS=c,\\\nd\n";
        let set = set_in_env_file(text, &start().to_variables(), &["etcd"]);
        assert!(set.starts_with(&format!("ETCD_LISTEN_CLIENT_URLS=c,\\\nd\n{MARK}\n")), "{set}");
    }

    #[test]
    fn start_configuration_is_set_in_config_file() {
        let text = "# ours\nname: 'old'\ninitial-cluster: >-\n  a=http://a:1,\n  b=http://c:1\ndata-dir: /x\nclient-transport-security:\n  cert-file: /c\ninitial-cluster-state: new\n";
        let once = set_in_config_file(text, &start().to_variables());
        insta::assert_snapshot!(once, @"
        # ours
        data-dir: /x
        client-transport-security:
          cert-file: /c
        # Written by etcdsh; etcd reads it only while it has no data.
        name: 'a'
        initial-cluster: 'a=http://a:1,b=http://b:1'
        initial-advertise-peer-urls: 'http://a:1'
        initial-cluster-state: 'existing'
        ");
        assert_eq!(set_in_config_file(&once, &start().to_variables()), once);
    }

    #[rstest]
    #[case("#!/bin/sh\n. /etc/etcd.env\nexec etcd\n", Some(". /etc/etcd.env"))]
    #[case("#!/bin/sh\ndocker run --env-file=/etc/etcd.env etcd\n", Some("docker run"))]
    #[case("#!/bin/sh\n# no --initial-cluster\nexec /usr/bin/etcd \"$@\"\n", None)]
    fn script_with_own_settings_is_found(#[case] script: &str, #[case] found: Option<&str>) {
        assert_eq!(find_own_settings(script), found);
    }

    #[test]
    fn other_variables_stay() {
        let set_beside = |text: &str, command: &[&str]| set_in_env_file(text, &start().to_variables(), command);
        let set = |text: &str| set_beside(text, &["etcd"]);
        let once = set("# ours\nETCD_DATA_DIR=/x\nETCD_NAME=old\nETCD_QUOTA_BACKEND_BYTES=8\n");
        insta::assert_snapshot!(once, @"
        # ours
        ETCD_DATA_DIR=/x
        ETCD_QUOTA_BACKEND_BYTES=8
        # Written by etcdsh; etcd reads it only while it has no data.
        ETCD_NAME=a
        ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1
        ETCD_INITIAL_ADVERTISE_PEER_URLS=http://a:1
        ETCD_INITIAL_CLUSTER_STATE=existing
        ");
        assert_eq!(set(&once), once);
        // etcd refuses to start with both a flag and its variable.
        let beside = set_beside(&once, &["etcd", "--name", "a", "--initial-advertise-peer-urls=http://a:1"]);
        assert!(
            !beside.contains("ETCD_NAME") && !beside.contains("ADVERTISE") && beside.contains("CLUSTER="),
            "{beside}"
        );
        insta::assert_snapshot!(set(""), @"
        # Written by etcdsh; etcd reads it only while it has no data.
        ETCD_NAME=a
        ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1
        ETCD_INITIAL_ADVERTISE_PEER_URLS=http://a:1
        ETCD_INITIAL_CLUSTER_STATE=existing
        ");
    }
}
