//! Finds what would override a start configuration in a unit or in its start script. Everything here is pure.

use super::unit_state::{ENVIRONMENT, UnitState};
use crate::StartConfiguration;
use crate::settings::{
    CLUSTER_STATE, CONFIG_FILE, DISCOVERY_FLAGS, START_FLAGS, etcd_command, find_fixed_variable, find_flag,
    split_script, variable_for_flag,
};

/// Returns the first flag on a command line that contradicts the start configuration, with its value. Without a
/// configuration, only the name and the cluster state are known.
pub(super) fn find_conflict(
    words: &[&str],
    member: &str,
    with: Option<&StartConfiguration>,
) -> Option<(&'static str, String)> {
    for flag in START_FLAGS {
        let Some(value) = find_flag(words, flag) else { continue };
        let is_same = match (with, flag) {
            (Some(with), _) => with.to_variables().contains(&(&variable_for_flag(flag), value.clone())),
            (None, "name") => value == member,
            (None, CLUSTER_STATE) => value == "existing",
            // The member may be added with the URLs that it has now.
            (None, _) => flag == "initial-advertise-peer-urls" && !value.contains('$'),
        };
        if !is_same {
            return Some((flag, value));
        }
    }
    None
}

/// Returns what would override the environment file with the start configuration.
pub(super) fn find_override(state: &UnitState, script: &str, env_file: Option<&str>) -> Option<String> {
    if let Some(own) = env_file {
        if state.env_files().last() != Some(&own) && !script.contains(own) {
            return Some(format!("{own} is not the last environment file that the unit reads"));
        }
        if let Some(word) = find_file_override(script) {
            return Some(format!("the start command runs etcd with {word}, which overrides {own}"));
        }
    } else if let Some(word) = find_own_settings(script) {
        return Some(format!("the start command contains `{word}`, which may override the unit's environment"));
    }

    let in_files = state.env_texts.iter().map(|(file, text)| (file.as_str(), text.as_str()));
    [(ENVIRONMENT, state.get(ENVIRONMENT))].into_iter().chain(in_files).find_map(|(origin, text)| {
        Some(format!("{origin} contains {}, which overrides the environment", find_hidden_flag(text)?))
    })
}

/// Finds a setting in a script or a container's command line that overrides or conflicts with the variables of an
/// environment file. A value that is itself a variable may come from that file, and is accepted. The flags of a command
/// line without a script are checked elsewhere.
pub(super) fn find_file_override(script: &str) -> Option<String> {
    let words = split_script(script);
    let is_fixed = |value: &String| script.starts_with("#!") && !value.is_empty() && !value.contains('$');

    for flag in START_FLAGS {
        if let Some(value) = find_flag(etcd_command(&words), flag).filter(is_fixed) {
            return Some(format!("--{flag}={value}"));
        }

        // The name stays the same in any case.
        let variable = variable_for_flag(flag);
        if flag != "name"
            && let Some(value) = find_fixed_variable(&words, &variable)
        {
            return Some(format!("{variable}={value}"));
        }
    }
    None
}

/// Finds in a start script or container command line what may override the unit's variables: files that it reads, or
/// settings of its own.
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
        let reads_file = [". ", "source "].iter().any(|word| line.starts_with(word));
        if reads_file { Some(line) } else { OWN.into_iter().find(|word| line.contains(word)) }
    })
}

/// Finds flags in the values of an environment that would override etcd's variables.
pub(super) fn find_hidden_flag(text: &str) -> Option<&str> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let words =
        lines.flat_map(|line| line.split(|letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'')));

    for word in words {
        if overrides_variables(word) {
            return Some(word);
        }
        if let Some((_, value)) = word.split_once('=')
            && overrides_variables(value)
        {
            return Some(value);
        }
    }
    None
}

fn overrides_variables(word: &str) -> bool {
    let bare = word.trim_start_matches('-').split('=').next().unwrap_or_default();
    let is_flag = bare == CONFIG_FILE || START_FLAGS.contains(&bare) || DISCOVERY_FLAGS.contains(&bare);
    (word.starts_with('-') && is_flag) || word.starts_with("ETCD_CONFIG_FILE=")
}
