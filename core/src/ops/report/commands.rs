//! Completes the commands in messages, so that the reader of a report can paste them into a shell. An operation cannot
//! import the catalogue, so the tests compare the lists in this file with it.

use etcdsh_base::units::quote_argument;
use etcdsh_client::profile::Profile;

/// The first words of the commands that findings and remedies quote.
const FIRST_WORDS: &str = "alarm backup cert change cluster compact defrag disk doctor downgrade hash health history keys \
                           leader lease maintain member profile quorum restore rolling-restart snapshot space status top \
                           undelete usage";
/// The commands among them that take no connection settings.
const OFFLINE_COMMANDS: [&str; 7] =
    ["change list", "change show", "disk test", "profile use", "snapshot drill", "snapshot restore", "snapshot status"];
/// The settings that select a cluster and are not secret.
const SHOWN_SETTINGS: [&str; 8] =
    ["endpoints", "discovery_srv", "discovery_srv_name", "cacert", "cert", "key", "server_name", "tls_pin"];

/// Returns the options that select the cluster of a profile, each after a space.
pub(super) fn format_cluster_options(profile: &Profile) -> String {
    let mut options = String::new();
    if let Some(name) = &profile.name {
        options += &format!(" --profile {}", quote_argument(name));
    }

    for setting in &profile.settings {
        if setting.is_transient() && SHOWN_SETTINGS.contains(&setting.name.as_str()) {
            let value =
                if setting.name == "endpoints" { setting.value.replace(", ", ",") } else { setting.value.clone() };
            options += &format!(" --{} {}", setting.name.replace('_', "-"), quote_argument(&value));
        }
    }
    options
}

/// Adds the binary and the options of the cluster to a command. Any other text is returned unchanged.
pub(super) fn complete_command(text: &str, cluster_options: &str) -> String {
    if !FIRST_WORDS.split(' ').any(|word| text.split(' ').next() == Some(word)) {
        return text.to_owned();
    }

    let is_offline =
        OFFLINE_COMMANDS.iter().any(|name| text.starts_with(name)) && !text.starts_with("snapshot restore plan");
    let has_source = text.split(' ').any(|word| ["--profile", "--endpoints", "--db"].contains(&word));
    format!("etcdsh {text}{}", if is_offline || has_source { "" } else { cluster_options })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::CATALOGUE;
    use crate::frontend::text_commands::TextCommand;

    #[test]
    fn only_commands_that_take_a_profile_get_one() {
        let mut wrong = Vec::new();
        for entry in CATALOGUE.iter() {
            let completed = complete_command(entry.spec.name, " --profile a");
            let takes_profile = entry.spec.source_params().any(|param| param.name == "profile");
            if completed.starts_with("etcdsh ") && completed.ends_with(" --profile a") != takes_profile {
                wrong.push(completed);
            }
        }
        assert_eq!(wrong, [""; 0], "update OFFLINE_COMMANDS");
        for text in ["backups", "--allow newer_data", "systemctl daemon-reload"] {
            assert_eq!(complete_command(text, " --profile a"), text);
        }
        assert_eq!(complete_command("health --endpoints b", " --profile a"), "etcdsh health --endpoints b");
    }

    #[test]
    fn all_commands_in_findings_are_completed() {
        let checks = concat!(env!("CARGO_MANIFEST_DIR"), "/observe/src/diagnosis/checks");
        for file in std::fs::read_dir(checks).unwrap() {
            let source = std::fs::read_to_string(file.unwrap().path()).unwrap_or_default();
            for text in source.split('`').skip(1).step_by(2) {
                if let Some(entry) = TextCommand::parse(text).and_then(|command| command.entry) {
                    let name = entry.spec.name;
                    assert!(complete_command(name, "").starts_with("etcdsh "), "add {name} to FIRST_WORDS");
                }
            }
        }
    }
}
