//! The settings that `setting set` and `setting unset` are asked to change, and those that they refuse.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_change::actions::change_settings::{FORCE_NEW_CLUSTER, ValueChange};
use etcdsh_host::releases::SettingOrigin;
use etcdsh_host::{
    KnownSetting, SettingEdit, convert_setting_value, find_known_setting, find_similar_setting, is_same_setting,
    mask_setting_value, parse_setting_name,
};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};

use super::peer_urls::{ADVERTISED, LISTENERS};
use crate::ops::prelude::*;

const COMPACTION_MODE: &str = "auto-compaction-mode";
pub(super) const RETENTION: &str = "auto-compaction-retention";

/// Parses words such as `quota-backend-bytes=8GiB`. The values stay as they were typed.
pub(super) fn parse_assignments(words: &[String]) -> Result<Vec<SettingEdit>> {
    let invalid = |problem: String, help: &str| BadArgument::invalid("settings", problem, help);

    let mut edits = Vec::new();
    for word in words {
        // A word without a name is not quoted, because it may be the value of a secret.
        let Some((typed_name, value)) = word.split_once('=') else {
            let help = "write each setting as NAME=VALUE, such as quota-backend-bytes=8GiB";
            return Err(invalid("has a word without =".to_owned(), help).into());
        };

        let name = parse_setting_name(typed_name);
        let label = escape_word(&name);
        check_editable(&name, true)?;
        if find_known_setting(&name).is_none() {
            let help = suggest_name(&name).unwrap_or_else(|| "use the name of a flag of etcd".to_owned());
            return Err(invalid(format!("includes {label}, which is no setting of etcd"), &help).into());
        }

        if value.is_empty() {
            return Err(invalid(format!("has no value for {label}"), "to remove a setting, use `setting unset`").into());
        }
        if mask_setting_value(&name, value) != value {
            return Err(SettingRefused::Secret { name: label }.into());
        }
        let example = fill_placeholders(value, "infra1", "10.0.0.1");
        if example.replace("${", "").contains('{') && find_known_setting(&name).is_some_and(KnownSetting::is_per_member)
        {
            let help = "the placeholders are {name} and {address}";
            return Err(invalid(format!("has an unknown placeholder in {label}"), help).into());
        }
        if let Err(expected) = convert_setting_value(&name, &example, SettingOrigin::Flag) {
            return Err(invalid(format!("has {value:?} for {label}"), &format!("pass {expected}")).into());
        }
        edits.push(SettingEdit { name, value: Some(value.to_owned()) });
    }

    check_each_once("settings", &edits)?;
    Ok(edits)
}

/// Returns the edits with the name and the address of one member. The address is the host of its peer URL.
pub(super) fn expand_for_member(edits: &[SettingEdit], member: &Member) -> Vec<SettingEdit> {
    let url = member.peer_urls.first().and_then(|url| Endpoint::parse(url, false).ok());
    let host = url.as_ref().map(Endpoint::host).unwrap_or_default();
    let address = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };

    let expand = |edit: &SettingEdit| SettingEdit {
        name: edit.name.clone(),
        value: edit.value.as_ref().map(|value| fill_placeholders(value, &member.name, &address)),
    };
    edits.iter().map(expand).collect()
}

fn fill_placeholders(value: &str, name: &str, address: &str) -> String {
    value.replace("{address}", address).replace("{name}", name)
}

/// Parses the names of settings to remove. They need not be known, because a misspelled one can keep a member down.
pub(super) fn parse_removals(words: &[String]) -> Result<Vec<SettingEdit>> {
    let mut edits = Vec::new();
    for word in words {
        let name = parse_setting_name(word);
        if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-') {
            let help = "pass names without values, such as quota-backend-bytes";
            return Err(BadArgument::invalid("names", "has a word that is no name", help).into());
        }

        check_editable(&name, false)?;
        edits.push(SettingEdit { name, value: None });
    }

    check_each_once("names", &edits)?;
    Ok(edits)
}

fn check_each_once(argument: &'static str, edits: &[SettingEdit]) -> Result<(), BadArgument> {
    if edits.is_empty() {
        return Err(BadArgument::invalid(argument, "is empty", "pass at least one setting"));
    }

    for (at, edit) in edits.iter().enumerate() {
        if edits.iter().take(at).any(|earlier| is_same_setting(&earlier.name, &edit.name)) {
            let problem = format!("includes {} twice", escape_word(&edit.name));
            return Err(BadArgument::invalid(argument, problem, "pass each setting once"));
        }
    }
    Ok(())
}

pub(super) fn list_setting_names() -> Vec<String> {
    etcdsh_host::KNOWN_SETTINGS.iter().map(|known| known.name.to_owned()).collect()
}

pub(super) fn suggest_name(unknown: &str) -> Option<String> {
    find_similar_setting(unknown).map(|known| format!("did you mean {known}?"))
}

/// Checks that an edit and a restart are the right way to change a setting.
pub(super) fn check_editable(name: &str, gets_value: bool) -> Result<()> {
    let label = escape_word(name);

    // The edit would also reach a name with or without `experimental-`.
    let refused = match find_known_setting(name).map_or(name, |known| known.name) {
        "name" => SettingRefused::Name,
        "data-dir" | "wal-dir" => SettingRefused::Directory { name: label },
        LISTENERS | ADVERTISED if !gets_value => SettingRefused::PeerUrls { name: label },
        "config-file" => SettingRefused::ConfigFile,
        FORCE_NEW_CLUSTER if gets_value => SettingRefused::ForceNewCluster,
        "initial-cluster" | "initial-cluster-state" | "initial-cluster-token" => {
            SettingRefused::Bootstrap { name: label }
        }
        _ => return Ok(()),
    };
    Err(refused.into())
}

/// Checks that a retention which stays also keeps its meaning: 24 hours must not become 24 revisions.
pub(super) fn check_retention_meaning(values: &[ValueChange], retention: Option<&str>) -> Result<(), BadArgument> {
    let Some(mode) = values.iter().find(|value| value.name == COMPACTION_MODE) else { return Ok(()) };
    let Some(retention) = retention.filter(|retention| *retention != "0") else { return Ok(()) };

    let counts_revisions = |mode: &Option<String>| mode.as_deref() == Some("revision");
    let has_new_retention = values.iter().any(|value| value.name == RETENTION);
    if has_new_retention || counts_revisions(&mode.old) == counts_revisions(&mode.new) {
        return Ok(());
    }

    let problem = format!("would give the {RETENTION} of {} another unit", escape_word(retention));
    let help = format!("change {RETENTION} together with {COMPACTION_MODE}");
    Err(BadArgument::invalid(if mode.new.is_some() { "settings" } else { "names" }, problem, help))
}

/// Refuses the settings that are not for tuning, and the values that are too low.
pub(super) fn refuse_others(edits: &[SettingEdit]) -> Option<StepRefusal> {
    let describe = |edit: &SettingEdit| match edit.find_missed_minimum() {
        Some(least) => format!("{} is below {least}", escape_word(&edit.name)),
        None => format!("{} is not a setting for tuning", escape_word(&edit.name)),
    };
    let reasons: Vec<_> = edits.iter().filter(|edit| edit.needs_override()).map(describe).collect();
    if reasons.is_empty() {
        return None;
    }

    let remedy = if edits.iter().any(|edit| edit.find_missed_minimum().is_some()) {
        "check the unit: etcd counts milliseconds and bytes, so write 5s or 10MiB. With such a value, an idle cluster \
         looks healthy, but writes fail"
    } else {
        "check that your clients accept the value, because a member may serve etcdsh and still lock them out"
    };
    Some(refusal(RefusalCode::SettingNotTuning, reasons.join(", and "), remedy))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "setting_refused", sent = SendState::Never)]
enum SettingRefused {
    #[error("name cannot be changed, because the profile and the hosts know a member by it")]
    #[help("give the member another name with `member replace MEMBER --name NAME`")]
    Name,
    #[error("{name} cannot be changed, because the member would start without its data")]
    #[help(
        "stop one member with `member stop MEMBER`, move the directory, edit the setting and the profile, and run \
         `member start MEMBER`"
    )]
    Directory { name: String },
    #[error("{name} cannot be removed, because the other members could not reach its default")]
    #[help("give it another value with `setting set`, which also updates the member list")]
    PeerUrls { name: String },
    #[error("{name} cannot be changed, because etcd reads it only while a member has no data")]
    #[help("change the members with `member add`, `member remove` or `member replace`")]
    Bootstrap { name: String },
    #[error("config-file cannot be changed, because it replaces all settings, including the name and the directories")]
    #[help("edit the files by hand, and run `rolling-restart`")]
    ConfigFile,
    #[error("force-new-cluster cannot be set, because each member would remove all others at its start")]
    #[help("to rebuild a cluster that has lost its quorum, run `cluster recover`")]
    ForceNewCluster,
    #[error("the value of {name} has a secret, which the journal of the change would store")]
    #[help("edit the files by hand, and run `rolling-restart`")]
    Secret { name: String },
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn split_words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    fn classify(parsed: Result<Vec<SettingEdit>>) -> &'static str {
        match parsed {
            Ok(edits) => refuse_others(&edits).map_or("ok", |refused| refused.code.word()),
            Err(error) => error.code(),
        }
    }

    #[rstest]
    #[case("quota-backend-bytes=8GiB ETCD_AUTO_COMPACTION_RETENTION=1d", "ok")]
    #[case("cipher-suites=a,b", "setting_not_tuning")]
    #[case("max-request-bytes=10MiB max-txn-ops=128", "ok")]
    #[case("max-request-bytes=10", "setting_not_tuning")]
    #[case("max-txn-ops=0", "setting_not_tuning")]
    #[case("max-concurrent-streams=1", "setting_not_tuning")]
    #[case("heartbeat-interval=1s election-timeout=5s", "ok")]
    #[case("heartbeat-interval=50 election-timeout=500", "ok")]
    #[case("heartbeat-interval=1 election-timeout=5", "setting_not_tuning")]
    #[case("heartbeat-interval=10 election-timeout=50", "setting_not_tuning")]
    #[case("name=other", "setting_refused")]
    #[case("ETCD_DATA_DIR=/data", "setting_refused")]
    #[case("experimental-data-dir=/data", "setting_refused")]
    #[case("experimental-force-new-cluster=true", "setting_refused")]
    #[case("initial-corrupt-check=true", "ok")]
    #[case("wal_dir=/wal", "setting_refused")]
    #[case("listen-peer-urls=https://{address}:2380 cert-file=/pki/{name}.crt", "setting_not_tuning")]
    #[case("listen-client-urls=https://{host}:2389", "invalid_argument")]
    #[case("initial-cluster-state=existing", "setting_refused")]
    #[case("force-new-cluster=true", "setting_refused")]
    #[case("discovery-password=hunter2", "setting_refused")]
    #[case("quota-backend-byte=8GiB", "invalid_argument")]
    #[case("quota-backend-bytes=large", "invalid_argument")]
    #[case("quota-backend-bytes=", "invalid_argument")]
    #[case("quota-backend-bytes 8GiB", "invalid_argument")]
    #[case("max-wals=1 ETCD_MAX_WALS=2", "invalid_argument")]
    #[case("", "invalid_argument")]
    fn only_tuning_settings_are_set_freely(#[case] line: &str, #[case] expected: &str) {
        assert_eq!(classify(parse_assignments(&split_words(line))), expected);
    }

    #[rstest]
    #[case("quota-backend-bytes force-new-cluster", "ok")]
    #[case("quota-backend-byte", "ok")]
    #[case("initial-cluster-stat", "ok")]
    #[case("client-cert-auth", "setting_not_tuning")]
    #[case("ETCD_ROOT_PASSWORD", "setting_not_tuning")]
    #[case("data-dir", "setting_refused")]
    #[case("listen-peer-urls", "setting_refused")]
    #[case("initial-cluster", "setting_refused")]
    #[case("max-wals=1", "invalid_argument")]
    fn typos_and_a_forced_cluster_are_unset_freely(#[case] line: &str, #[case] expected: &str) {
        assert_eq!(classify(parse_removals(&split_words(line))), expected);
    }

    #[rstest]
    #[case("http://10.0.0.2:2380", "https://10.0.0.2:2379/m2")]
    #[case("http://[fd00::2]:2380", "https://[fd00::2]:2379/m2")]
    fn placeholders_get_the_values_of_the_member(#[case] peer_url: &str, #[case] expected: &str) {
        let peer_urls = vec![peer_url.to_owned()];
        let member = Member { id: MemberId(2), name: "m2".into(), peer_urls, client_urls: vec![], is_learner: false };

        let edits = expand_for_member(&[SettingEdit::new("a", Some("https://{address}:2379/{name}"))], &member);
        assert_eq!(edits[0].value.as_deref(), Some(expected));
    }

    #[test]
    fn remedies_know_which_settings_are_refused() {
        for known in etcdsh_host::KNOWN_SETTINGS {
            assert_eq!(check_editable(known.name, false).is_ok(), known.is_editable(), "{}", known.name);
        }
    }

    #[rstest]
    #[case::hours_become_revisions(None, Some("revision"), Some("24"), false)]
    #[case::revisions_become_hours(Some("revision"), None, Some("1000"), false)]
    #[case::same_unit(None, Some("periodic"), Some("24"), true)]
    #[case::no_compaction(None, Some("revision"), Some("0"), true)]
    fn mode_alone_does_not_change_the_unit_of_the_retention(
        #[case] old: Option<&str>,
        #[case] new: Option<&str>,
        #[case] retention: Option<&str>,
        #[case] is_accepted: bool,
    ) {
        let mode = ValueChange { name: COMPACTION_MODE.into(), old: old.map(Into::into), new: new.map(Into::into) };
        let both = [mode.clone(), ValueChange { name: RETENTION.into(), old: None, new: None }];

        assert_eq!(check_retention_meaning(&[mode], retention).is_ok(), is_accepted);
        assert!(check_retention_meaning(&both, retention).is_ok());
    }
}
