//! Adds the options that select a cluster and its login to printed commands. Without them, a pasted command would go to
//! the default cluster.

use etcdsh_base::args::{Args, Kind};
use etcdsh_base::message::rewrite_code;
use etcdsh_base::units::quote_argument;
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::{ConnectionSettings, SettingTexts};
use etcdsh_observe::call::operation::CatalogueEntry;

use super::{CommandArgument, TextCommand};

/// The settings with which a command names what it works on.
const NAMING_SETTINGS: [&str; 7] = ["profile", "profiles", "label", "endpoints", "discovery_srv", "db", "replay"];

/// Completes all commands of a message.
pub(crate) fn complete_message(catalogue: &'static [CatalogueEntry], text: &str, options: &SettingTexts) -> String {
    rewrite_code(text, &|line| add_options(catalogue, line, options))
}

/// Adds options to a command that needs a cluster and names no other. Returns none if the line is no command.
pub(crate) fn add_options(catalogue: &'static [CatalogueEntry], line: &str, options: &SettingTexts) -> Option<String> {
    let TextCommand { entry, arguments } = TextCommand::parse_with(catalogue, line)?;
    let target = entry?.spec.target;

    let args: Record = arguments.iter().map(|argument| (argument.param.name, argument.value.clone())).collect();
    let uses_cluster = target.needs_source(&Record::new()) || target.needs_source(&args);
    let settings: Vec<_> = arguments.iter().filter(|argument| argument.selects_source).collect();
    let names_other = |CommandArgument { param, value, .. }: &&CommandArgument| {
        NAMING_SETTINGS.contains(&param.name)
            && value.as_text().is_none_or(|text| options.get(param.name).is_none_or(|own| own != text))
    };
    // Such a text explains an option, and cannot be pasted.
    let is_incomplete = arguments.iter().any(|argument| argument.value == Value::Null);
    if !uses_cluster || settings.iter().any(names_other) || is_incomplete {
        return Some(line.to_owned());
    }

    // What follows `--` belongs to another program.
    let (own, foreign) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
    let mut completed = own.to_owned();
    for param in ConnectionSettings::PARAMS {
        if let Some(text) = options.get(param.name)
            && settings.iter().all(|setting| setting.param.name != param.name)
        {
            completed += &format!(" --{}", param.name.replace('_', "-"));
            if param.kind != Kind::Bool {
                completed += &format!(" {}", quote_argument(text));
            }
        }
    }
    Some(completed + foreign)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::catalogue::CATALOGUE;

    #[rstest]
    #[case("cluster recover --dry-run", " --profile dev --cacert 'my ca.pem'")]
    #[case("health --timeout 30s", " --profile dev --cacert 'my ca.pem'")]
    #[case("health --cacert FILE", " --profile dev")]
    #[case("change resume 2026 --profile dev", " --cacert 'my ca.pem'")]
    #[case("change resume 2026 --profile prod", "")]
    #[case("health --endpoints c:1", "")]
    #[case("keys --db b.db", "")]
    #[case("change list", "")]
    #[case("snapshot restore plan b.db", "")]
    #[case("snapshot restore plan b.db --live", " --profile dev --cacert 'my ca.pem'")]
    #[case("systemctl start etcd", "")]
    fn command_gets_the_options_that_it_lacks(#[case] command: &str, #[case] added: &str) {
        let options = [("profile", "dev"), ("cacert", "my ca.pem")].map(|(name, text)| (name.into(), text.into()));

        let text = complete_message(CATALOGUE, &format!("`{command}`"), &options.into());

        assert_eq!(shell_words::split(text.trim_matches('`')), shell_words::split(&format!("{command}{added}")));
    }
}
