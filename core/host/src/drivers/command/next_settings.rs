//! The settings with which the start command would run etcd: those of the process, with what the environment file and
//! the start script say now. Everything here is pure.

use itertools::Itertools;

use crate::releases::SettingOrigin;
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::EnvDialect;
use crate::settings::own_flags::find_own_words;
use crate::settings::scripts::split_words;
use crate::settings::{EtcdSettings, StartSetting, etcd_command, find_flag, format_unknown_value, variable_for_flag};

/// etcdsh passes none of these to a start. If the process has one from elsewhere than the environment file, more variables
/// may come from there.
const LASTING_VARIABLES: [&str; 3] = ["data-dir", "listen-client-urls", "advertise-client-urls"];

/// Predicts the flags and variables of the next start. `env_text` is none if the profile names no environment file.
pub(super) fn predict_next_start(process: &EtcdSettings, script: &str, env_text: Option<&str>) -> EtcdSettings {
    let script = script.replace("\\\n", " ");
    let words = split_words(&script);
    let command = find_etcd_command(&script);

    // A flag that the script builds from a variable is assumed to keep its value.
    let mut next = EtcdSettings::new(command.as_deref().unwrap_or_default(), &[]).with_last_flags();
    next.all.retain(|flag| !flag.value.contains(['$', '`', '{']));
    let has_more_flags = command.as_ref().is_none_or(|command| has_expanded_flags(command));
    for flag in process.all.iter().filter(|setting| setting.origin == SettingOrigin::Flag) {
        let is_in_script = find_flag(&words, &flag.name).is_some();
        if (is_in_script || has_more_flags) && next.all.iter().all(|own| own.name != flag.name) {
            next.all.push(flag.clone());
            next.foreign_flags.extend((!is_in_script).then(|| flag.name.clone()));
        }
    }

    // The script may set, convert or remove a variable that it names.
    let is_named = |setting: &StartSetting| script.contains(&variable_for_flag(&setting.name));
    let file = EnvFile::parse(env_text.unwrap_or_default(), EnvDialect::in_script(&script));
    let in_file = EtcdSettings::new(&[], &file.variables()).all;
    let (named, passed): (Vec<_>, Vec<_>) = in_file.into_iter().partition(is_named);
    let variables = process.all.iter().filter(|setting| setting.origin == SettingOrigin::Variable);
    let variables = variables.chain(&process.disabled_variables);
    let others = variables.filter(|own| passed.iter().all(|other| other.name != own.name)).cloned().collect_vec();

    let has_other_source = env_text.is_none()
        || !file.is_complete
        || others.iter().any(|setting| LASTING_VARIABLES.contains(&setting.name.as_str()) && !is_named(setting));
    next.all.extend(passed);
    next.all.extend(others.into_iter().filter(|setting| has_other_source || is_named(setting)));

    for setting in &mut next.all {
        if named.iter().find(|other| other.name == setting.name).is_some_and(|other| other.value != setting.value) {
            setting.value = format_unknown_value(&variable_for_flag(&setting.name));
        }
    }

    let is_assumed = command.is_none() && env_text.is_none();
    let hides_variables = process.hides_variables || (!file.is_complete && process.all.is_empty());
    EtcdSettings { is_assumed, hides_variables, has_wrapper: false, ..next }
}

/// Returns the command of a script that runs etcd, unless it has several.
fn find_etcd_command(script: &str) -> Option<Vec<&str>> {
    let commands = script.lines().filter_map(|line| {
        let words = split_words(line);
        let own = find_own_words(etcd_command(&words))?;
        let is_start = own.iter().any(|word| word.starts_with("--")) && !own.contains(&"--version");
        is_start.then(|| [&["etcd"][..], own].concat())
    });
    commands.exactly_one().ok()
}

/// Returns whether a command has a word such as `$FLAGS`.
fn has_expanded_flags(command: &[&str]) -> bool {
    let is_value = |previous: &str| previous.starts_with('-') && !previous.contains('=');
    let may_be_switch = |word: &str| word.contains(['@', '*']) || word.to_lowercase().contains("flag");
    let mut pairs = command.iter().tuple_windows();
    pairs.any(|(previous, word)| word.starts_with(['$', '`']) && (!is_value(previous) || may_be_switch(word)))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const SCRIPT: &str = "set -a; . /e.env\nexec /bin/etcd --name $1 \\\n  --max-wals=4 >>log 2>&1 &";

    #[rstest]
    #[case::edited(SCRIPT, "export ETCD_LOG_LEVEL='warn' # less\r\n", "--max-wals=4 --name=a ETCD_LOG_LEVEL=warn")]
    #[case::both(SCRIPT, "ETCD_MAX_WALS=4", "--max-wals=4 --name=a ETCD_MAX_WALS=4 !")]
    #[case::moved("/bin/etcd --name $1", "ETCD_MAX_WALS=4", "--name=a ETCD_MAX_WALS=4")]
    #[case::converted(
        "/bin/etcd --name=a --max-wals=$ETCD_MAX_WALS",
        "ETCD_MAX_WALS=4k",
        "--name=a --max-wals=$ETCD_MAX_WALS"
    )]
    #[case::unseen("systemctl start etcd", "ETCD_MAX_WALS=4", "--name=a --max-wals=3 ETCD_MAX_WALS=4")]
    fn the_files_replace_what_the_process_has(#[case] script: &str, #[case] env_text: &str, #[case] expected: &str) {
        let variables = [("ETCD_LOG_LEVEL".to_owned(), "info".to_owned())];
        let process = EtcdSettings::new(&["etcd", "--name=a", "--max-wals=3"], &variables);

        let next = predict_next_start(&process, script, Some(env_text));

        let settings = next.all.iter().map(|setting| format!("{}={}", setting.written_name(), setting.value));
        let problems = next.list_problems(None).into_iter().map(|_| "!".to_owned());
        assert_eq!(settings.chain(problems).join(" "), expected);
    }
}
