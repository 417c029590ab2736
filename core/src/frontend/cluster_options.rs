//! Repeats the options that selected a cluster in the commands that a call suggests. Without them, a pasted command
//! would go to the default cluster.

use etcdsh_base::event::OperationEvent;
use etcdsh_base::screen::ResultScreen;
use etcdsh_base::units::quote_argument;
use etcdsh_base::value::{Record, Value};
use itertools::Itertools;

use super::text_commands::{TextCommand, rewrite_code};

/// The settings that reach a cluster. `cluster_id` is not among them, because a recovery can change the ID.
const REPEATED_SETTINGS: [&str; 12] = [
    "profile",
    "endpoints",
    "discovery_srv",
    "discovery_srv_name",
    "cacert",
    "cert",
    "key",
    "server_name",
    "tls_pin",
    "user",
    "password_file",
    "allow_plaintext_credentials",
];

/// The settings that a command can have without naming a cluster or a file.
const NEUTRAL_SETTINGS: [&str; 3] = ["cluster_id", "timeout", "connect_timeout"];

/// Options in the syntax of the command line, each after a space.
#[derive(Debug, Clone, Default)]
pub struct ClusterOptions(String);

impl ClusterOptions {
    pub fn for_profile(name: &str) -> Self {
        ClusterOptions(format!(" --profile {}", quote_argument(name)))
    }

    /// Takes the options from the connection settings that were passed to a call.
    pub fn from_settings(settings: &Record) -> Self {
        let mut options = String::new();

        for name in REPEATED_SETTINGS {
            let flag = name.replace('_', "-");
            let text = match settings.get(name) {
                Some(Value::Bool(true)) => {
                    options += &format!(" --{flag}");
                    continue;
                }
                Some(Value::List(items)) => items.iter().filter_map(Value::as_text).join(","),
                Some(value) => value.as_text().unwrap_or_default().to_owned(),
                None => continue,
            };

            let has_password = match name {
                "user" => text.contains(':'),
                "endpoints" => text.contains('@'),
                _ => false,
            };
            if !text.is_empty() && !has_password {
                options += &format!(" --{flag} {}", quote_argument(&text));
            }
        }

        ClusterOptions(options)
    }

    /// Adds the options to each command of a text that needs a cluster and names none.
    pub fn add_to_text(&self, text: &str) -> String {
        rewrite_code(text, &|line| {
            if !lacks_cluster(line) {
                return None;
            }

            // What follows `--` belongs to another program.
            let (own, foreign) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
            Some(format!("{own}{}{foreign}", self.0))
        })
    }

    /// Adds the options to the next step of a screen. Repeated in each remedy, they would bury the findings.
    pub fn add_to_screen(&self, mut screen: ResultScreen) -> ResultScreen {
        screen.next = screen.next.map(|next| self.add_to_text(&next));
        screen
    }

    pub fn add_to_event(&self, event: OperationEvent) -> OperationEvent {
        match event {
            OperationEvent::Screen(screen) => OperationEvent::Screen(self.add_to_screen(screen)),
            other => other,
        }
    }
}

fn lacks_cluster(line: &str) -> bool {
    let Some(TextCommand { entry: Some(entry), arguments }) = TextCommand::parse(line) else { return false };

    let names_source =
        arguments.iter().any(|argument| argument.selects_source && !NEUTRAL_SETTINGS.contains(&argument.param.name));
    // Such a text explains an option, and cannot be pasted.
    let is_incomplete = arguments.iter().any(|argument| argument.value == Value::Null);

    entry.spec.target.needs_source(&Record::new()) && !names_source && !is_incomplete
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("cluster recover --dry-run", true)]
    #[case("health --timeout 30s", true)]
    #[case("health --endpoints c:1", false)]
    #[case("change list", false)]
    #[case("systemctl start etcd", false)]
    fn command_without_a_cluster_gets_the_options_but_no_password(#[case] command: &str, #[case] is_completed: bool) {
        let mut settings = Record::new();
        settings.insert("endpoints", Value::List(vec!["a:1".into(), "b:1".into()]));
        settings.insert("cacert", "my ca.pem");
        settings.insert("user", "root:secret");

        let text = ClusterOptions::from_settings(&settings).add_to_text(&format!("`{command}`"));

        let mut expected: Vec<_> = command.split(' ').collect();
        if is_completed {
            expected.extend(["--endpoints", "a:1,b:1", "--cacert", "my ca.pem"]);
        }
        assert_eq!(shell_words::split(text.trim_matches('`')).unwrap(), expected);
    }
}
