//! Takes the start settings out of a member's own environment file or config file, once the member has joined.
//!
//! No record is needed, so this also works after earlier releases: a comment marks the settings, and the newest copy
//! without that comment has the former values.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::start_values::{MARK, remove_mark};
use super::{
    CLUSTER_STATE, EtcdSettings, PEER_URLS, START_FLAGS, set_in_config_file, set_in_env_file, variable_for_flag,
};
use crate::machine::HostMachine;
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::EnvDialect;

/// The start settings that were made permanent.
#[derive(Debug, PartialEq, Eq)]
pub struct KeptSettings {
    pub file: String,
    /// Each as `NAME=VALUE`.
    pub settings: Vec<String>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum SettingsFormat {
    Variables(EnvDialect),
    ConfigFile,
}

/// Flags with their values.
type FlagValues = Vec<(&'static str, String)>;

impl SettingsFormat {
    fn parse(self, text: &str) -> EtcdSettings {
        match self {
            Self::Variables(dialect) => EtcdSettings::new(&[], &EnvFile::parse(text, dialect).known_variables()),
            Self::ConfigFile => EtcdSettings::parse_config_file(text).unwrap_or_default(),
        }
    }

    /// Moves these settings to the end of a file, below the mark.
    fn set(self, text: &str, values: &FlagValues) -> String {
        let names: Vec<_> = values.iter().map(|(flag, _)| variable_for_flag(flag)).collect();
        let variables: Vec<_> = names.iter().zip(values).map(|(name, (_, value))| (&**name, value.clone())).collect();
        match self {
            Self::Variables(dialect) => set_in_env_file(text, dialect, &variables, &[]),
            Self::ConfigFile => set_in_config_file(text, &variables),
        }
    }

    fn describe(self, flag: &str, value: &str) -> String {
        match self {
            Self::Variables(_) => format!("{}={value}", variable_for_flag(flag)),
            Self::ConfigFile => format!("{flag}={value}"),
        }
    }
}

/// Replaces the comment above the written settings, so that no later cleanup takes them for temporary ones.
pub(crate) fn mark_as_kept(text: &str) -> String {
    text.replace(MARK, "# Kept by etcdsh, so that etcd starts as this member, and never as a new cluster.")
}

struct CleanedFile {
    text: String,
    kept: FlagValues,
    /// True if someone else has changed the file since its original.
    was_edited: bool,
}

/// Gives the marked settings their values in the `original` file again, except those that the member needs.
fn clean_text(format: SettingsFormat, current: &str, original: &str) -> CleanedFile {
    let marked = format.parse(current.split_once(MARK).unwrap_or_default().1);
    let written: FlagValues =
        START_FLAGS.into_iter().filter_map(|flag| Some((flag, marked.get(flag)?.to_owned()))).collect();
    let own = format.parse(original);

    // etcd publishes its name at each start. The member list only fits the name and the URLs that it was written with.
    let mut kept = written.clone();
    kept.retain(|(flag, value)| own.get(flag) != Some(value.as_str()));
    if !kept.iter().any(|(flag, _)| ["name", PEER_URLS].contains(flag)) {
        kept.retain(|(flag, _)| *flag == CLUSTER_STATE);
    }

    let was_edited = format.set(original, &written) != current;
    let mut text = original.to_owned();
    if was_edited {
        let former = written.iter().filter_map(|(flag, _)| Some((*flag, own.get(flag)?.to_owned()))).collect();
        let moved = format.set(current, &written);
        let other_lines = moved.split_once(MARK).unwrap_or_default().0;
        text = remove_mark(&format.set(other_lines, &former));
    }

    if !kept.is_empty() {
        text = mark_as_kept(&format.set(&text, &kept));
    }
    CleanedFile { text, kept, was_edited }
}

/// Cleans a file that has start settings, and deletes the copies of it that have nothing of their own.
pub(crate) async fn clean_file(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    file: &str,
    format: SettingsFormat,
) -> Result<Option<KeptSettings>> {
    // A restart needs no permission to read the file.
    let current = machine.read_text(ctx, file).await.unwrap_or_default();
    if !current.contains(MARK) {
        return Ok(None);
    }

    let mut original = String::new();
    let mut original_path = String::new();
    for copy in machine.list_copies(ctx, file).await?.into_iter().rev() {
        let text = machine.read_text(ctx, &copy).await?;
        if !text.contains(MARK) {
            original = text;
            original_path = copy;
            break;
        }
    }

    let cleaned = clean_text(format, &current, &original);
    machine.replace_file(file, Some(&current), &cleaned.text).await?;

    let copies = machine.list_copies(ctx, file).await?;
    if let Some(last) = copies.last() {
        // With a new time, the next restart would announce edits. Nothing else depends on it.
        let _ = machine.run_action(&["touch", "-r", last, "--", file]).await;
    }
    for copy in &copies {
        let is_intermediate = *copy > original_path && !cleaned.was_edited;
        if is_intermediate || (*copy == original_path && cleaned.text == original) {
            machine.run_action(&["rm", "-f", "--", copy]).await?;
        }
    }

    if cleaned.kept.is_empty() {
        return Ok(None);
    }
    let settings = cleaned.kept.iter().map(|(flag, value)| format.describe(flag, value)).collect();
    Ok(Some(KeptSettings { file: file.to_owned(), settings }))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::SettingsFormat::ConfigFile;
    use super::*;

    const ENV: SettingsFormat = SettingsFormat::Variables(EnvDialect::Systemd);
    const VARIABLES: &str = "ETCD_NAME=\"a\"\r\nETCD_INITIAL_CLUSTER_STATE=existing\r\n# ours\r\n\
                             ETCD_INITIAL_ADVERTISE_PEER_URLS=http://a:1\r\nETCD_INITIAL_CLUSTER=b=http://b:1,a=http://a:1";
    const CONFIG: &str = "name: a\ninitial-cluster: >-\n  b=http://b:1,a=http://a:1\ninitial-cluster-state: existing\n\
                          initial-advertise-peer-urls: http://a:1\ndata-dir: /d\n";

    fn write_start_settings(format: SettingsFormat, text: &str) -> String {
        let values = ["a", "a=http://a:1,b=http://b:1", "http://a:1", "existing"].map(str::to_owned);
        let guarded = format.set(text, &vec![(CLUSTER_STATE, "existing".to_owned())]);
        format.set(&guarded, &START_FLAGS.into_iter().zip(values).collect())
    }

    #[rstest]
    #[case(ENV, VARIABLES)]
    #[case(ConfigFile, CONFIG)]
    fn sufficient_file_gets_its_old_bytes_back(#[case] format: SettingsFormat, #[case] original: &str) {
        assert_eq!(clean_text(format, &write_start_settings(format, original), original).text, original);
    }

    #[rstest]
    #[case(ENV, VARIABLES.replace("existing", "new"), &[CLUSTER_STATE])]
    #[case(ConfigFile, CONFIG.replace("existing", "new"), &[CLUSTER_STATE])]
    #[case(ENV, VARIABLES.replace("\"a\"", "old"), &["name", "initial-cluster"])]
    #[case(ENV, VARIABLES.replace("//a", "//old"), &["initial-cluster", PEER_URLS])]
    #[case(ENV, String::new(), &START_FLAGS)]
    fn needed_settings_stay(#[case] format: SettingsFormat, #[case] original: String, #[case] expected: &[&str]) {
        let cleaned = clean_text(format, &write_start_settings(format, &original), &original);
        assert_eq!(cleaned.kept.iter().map(|(flag, _)| *flag).collect::<Vec<_>>(), expected);

        let settings = format.parse(&cleaned.text);
        let found = ["name", PEER_URLS, CLUSTER_STATE].map(|flag| settings.get(flag).unwrap());
        assert_eq!(found, ["a", "http://a:1", "existing"]);
        assert!(!cleaned.text.contains(MARK));
    }

    #[rstest]
    fn later_edits_stay(#[values(VARIABLES, "")] original: &str) {
        let edited = write_start_settings(ENV, VARIABLES).replace("//a", "//new") + "ETCD_MAX_WALS=9\n";
        let text = clean_text(ENV, &edited, original).text;

        let settings = ENV.parse(&text);
        let found = ["name", PEER_URLS, "initial-cluster", "max-wals"].map(|flag| settings.get(flag).unwrap());
        assert_eq!(found, ["a", "http://new:1", "a=http://new:1,b=http://b:1", "9"]);
        assert!(text.starts_with("# ours\r\n") && !text.contains(MARK), "{text}");
    }
}
