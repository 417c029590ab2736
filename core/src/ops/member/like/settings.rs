//! The settings of a new member, which follow from those of its model. Everything here is pure.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_host::{SettingKind, StartSetting, find_known_setting, normalize_setting_value};
use itertools::Itertools;

use super::LikeError;
use super::renaming::Renaming;
use crate::ops::prelude::*;

/// These say how the model has started, or where its host keeps things.
const UNCOPIED: [&str; 5] = ["name", "force-new-cluster", "config-file", "data-dir", "wal-dir"];

/// A setting of the model, in the syntax of a flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CopiedSetting {
    pub(super) name: String,
    pub(super) old: String,
    pub(super) new: String,
}

/// Returns whether a setting of etcd is taken over.
fn is_copied(name: &str) -> bool {
    // This one is about every start.
    let is_for_bootstrap = name.starts_with("initial-") && name != "initial-election-tick-advance";
    !UNCOPIED.contains(&name) && !is_for_bootstrap && !name.starts_with("discovery")
}

/// Returns the settings to copy, sorted by name. Variables that etcd does not know belong to other programs.
pub(super) fn copy_settings(model: &[StartSetting], renaming: &Renaming) -> Result<Vec<CopiedSetting>, LikeError> {
    let member = || escape_word(&renaming.model.name);
    let mut copied = Vec::new();

    for setting in model.iter().filter(|setting| is_copied(&setting.name)) {
        let Some(known) = find_known_setting(&setting.name) else { continue };
        let name = setting.name.clone();
        let old = format_as_flag(setting, known.kind);
        if old.is_empty() {
            continue;
        }
        if old.contains('$') {
            return Err(LikeError::Unresolved { member: member(), name });
        }

        let new = if name.ends_with("-urls") {
            let urls: Option<Vec<_>> = old.split(',').map(|url| rename_url(&name, url.trim(), renaming)).collect();
            let Some(urls) = urls else { return Err(LikeError::NoAddress { member: member(), name }) };
            urls.iter().unique().join(",")
        } else if name.ends_with("-file") || name == "log-outputs" || name == "auth-token" {
            old.split(',').map(|part| rename_path(part, renaming)).join(",")
        } else {
            old.clone()
        };
        copied.push(CopiedSetting { name, old, new });
    }

    if copied.iter().all(|setting| setting.name != "listen-peer-urls") {
        return Err(LikeError::NoSettings { member: member() });
    }
    copied.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(copied)
}

/// A config file has durations in nanoseconds. A boolean flag needs no value.
fn format_as_flag(setting: &StartSetting, kind: SettingKind) -> String {
    let StartSetting { name, value, .. } = setting;
    let has_other_form = matches!(kind, SettingKind::Duration | SettingKind::Switch);
    if has_other_form { normalize_setting_value(name, value) } else { value.clone() }
}

fn rename_url(setting: &str, text: &str, renaming: &Renaming) -> Option<String> {
    let url = Endpoint::parse(text, false).ok()?;
    if url.socket_path().is_some() {
        return Some(rename_path(text, renaming));
    }

    let is_listened = setting.starts_with("listen-");
    let renamed = if is_listened { renaming.rename_listen_url(&url) } else { renaming.rename_advertised_url(&url) };
    Some(renamed?.to_string())
}

/// Renames what follows the first slash, so that the name of an option stays.
fn rename_path(text: &str, renaming: &Renaming) -> String {
    let (before, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    format!("{before}{}", renaming.rename_words(path))
}

#[cfg(test)]
mod tests {
    use etcdsh_host::parse_command_line;

    use super::super::renaming::tests::build_renaming;
    use super::*;

    fn copy(model: &[StartSetting]) -> Result<String, LikeError> {
        let copied = copy_settings(model, &build_renaming("https://10.0.0.1:2380", "https://10.0.0.2:2380"))?;
        Ok(copied.iter().map(|setting| format!("{}={}", setting.name, setting.new)).join("\n"))
    }

    fn parse(line: &str) -> Vec<StartSetting> {
        parse_command_line(line.replace(' ', "\0").as_bytes())
    }

    #[test]
    fn only_lasting_settings_are_copied_with_the_new_names() {
        let model = parse(
            "--name=m1 --data-dir=/m1 --initial-cluster=m1=https://10.0.0.1:2380 --initial-cluster-token=t \
             --initial-cluster-state=new --initial-advertise-peer-urls=https://10.0.0.1:2380 --force-new-cluster \
             --discovery-srv=lan --image-tag=3 --listen-peer-urls=https://10.0.0.1:2380 --client-cert-auth \
             --listen-client-urls=https://192.168.5.1:2379,https://127.0.0.1:2379,unix:///run/m1.sock \
             --advertise-client-urls=https://db-1.lan:2379,https://lb.lan:2379 --listen-metrics-urls=http://10.0.0.1:2381 \
             --key-file=/pki/m1.key --peer-cert-allowed-cn=m1 --auth-token=jwt,pub-key=/pki/m1.pub --max-wals=7",
        );
        insta::assert_snapshot!(copy(&model).unwrap(), @"
        advertise-client-urls=https://db-2.lan:2379,https://10.0.0.2:2379
        auth-token=jwt,pub-key=/pki/m2.pub
        client-cert-auth=true
        key-file=/pki/m2.key
        listen-client-urls=https://192.168.5.2:2379,https://127.0.0.1:2379,unix:///run/m2.sock
        listen-metrics-urls=http://10.0.0.2:2381
        listen-peer-urls=https://10.0.0.2:2380
        max-wals=7
        peer-cert-allowed-cn=m1
        ");
    }

    #[test]
    fn values_of_a_config_file_become_those_of_flags() {
        let text = "listen-peer-urls: http://0.0.0.0:2380\nlog-outputs: [stderr, /log/m1]\ncipher-suites: []\n\
                    grpc-keepalive-timeout: 5000000000\n";
        let model = etcdsh_host::EtcdSettings::from_parts(&[], &[], Some(("/etcd.yml", text))).list_definitions();

        insta::assert_snapshot!(copy(&model).unwrap(), @"
        grpc-keepalive-timeout=5s
        listen-peer-urls=http://0.0.0.0:2380
        log-outputs=stderr,/log/m2
        ");
    }

    #[test]
    fn incomplete_settings_are_refused() {
        assert!(matches!(copy(&parse("--max-wals=7")), Err(LikeError::NoSettings { .. })));
        assert!(matches!(copy(&parse("--listen-peer-urls=${URL}")), Err(LikeError::Unresolved { .. })));
    }
}
