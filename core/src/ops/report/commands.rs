//! Completes the commands in messages, so that the reader of a report can paste them into a shell.

use etcdsh_client::profile::{Profile, SettingTexts};
use etcdsh_observe::call::operation::CatalogueEntry;

use crate::printed_command::completion::add_options;

pub(super) struct ReportCommands {
    catalogue: &'static [CatalogueEntry],
    /// The options that select the cluster.
    options: SettingTexts,
}

impl ReportCommands {
    /// The reader has neither the default profile nor the variables of the author, so both become options.
    pub(super) fn new(catalogue: &'static [CatalogueEntry], profile: &Profile) -> Self {
        let mut options = profile.list_options();
        options.extend(profile.name.clone().map(|name| ("profile".to_owned(), name)));
        ReportCommands { catalogue, options }
    }

    /// Adds the binary and the options of the cluster to a command. Any other text is returned unchanged.
    pub(super) fn complete(&self, code: &str) -> String {
        match add_options(self.catalogue, code, &self.options) {
            Some(command) => format!("etcdsh {command}"),
            None => code.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::caller_dirs::CallerDirs;
    use etcdsh_base::value::{Record, Value};
    use etcdsh_client::profile::{SettingLayers, resolve_profile};
    use rstest::rstest;

    use super::*;
    use crate::catalogue::CATALOGUE;

    #[rstest]
    #[case("user list", "etcdsh user list --endpoints http://a:1 --user root")]
    #[case("member exec m -- df", "etcdsh member exec m --endpoints http://a:1 --user root -- df")]
    #[case("health --endpoints b", "etcdsh health --endpoints b")]
    #[case("change list", "etcdsh change list")]
    #[case("--allow newer_data", "--allow newer_data")]
    #[case("systemctl daemon-reload", "systemctl daemon-reload")]
    fn commands_get_the_cluster_and_the_user_but_no_password(#[case] code: &str, #[case] expected: &str) {
        let flags = Record::from_iter([("endpoints", Value::from("a:1")), ("user", Value::from("root:secret"))]);
        let dirs = CallerDirs::from_env("/nowhere".into(), |_| None);
        let profile = resolve_profile(SettingLayers { flags, env: &|_| None, shell: None }, &dirs).unwrap();

        assert_eq!(ReportCommands::new(CATALOGUE, &profile).complete(code), expected);
    }
}
