//! Commands that only group subcommands, such as `etcd member`. They print their help.

use etcdsh_core::change::ChangeReport;
use etcdsh_core::codes;
use etcdsh_core::error::find_similar_name;
use etcdsh_core::frontend::suggestions::suggest_operation;
use etcdsh_core::frontend::topics::{COMMON_TASKS, TOPICS, describe_first_word, format_topic_lines, is_in_catalogue};
use etcdsh_core::report::Row;
use itertools::Itertools;
use nu_plugin::{DynamicCompletionCall, EngineInterface, EvaluatedCall, PluginCommand};
use nu_protocol::engine::ArgType;
use nu_protocol::{DynamicSuggestion, LabeledError, PipelineData, Signature, SyntaxShape, Type, Value as NuValue};

use crate::error::qualify_code;
use crate::{EtcdPlugin, signature};

/// The group of all commands.
const ROOT: &str = "etcd";

/// Introduction in the help of `etcd`.
const GETTING_STARTED: &str = "\
To try the commands, start a local test cluster with `etcd sandbox start` and check it with `etcd health --profile sandbox`.

To use your own cluster, pass `--endpoints` and, for TLS, `--cacert`, `--cert` and `--key`. Or store them as a profile in \
`$env.config.plugins.etcd` or `config.toml`. Settings are read in this order: flags, ETCDCTL_* variables, \
`$env.config.plugins.etcd`, `config.toml`.

All commands that change a cluster accept `--dry-run`, and `etcd with --dry-run` checks a whole block. To run the etcd server itself, use `^etcd`.

In a table, long and empty columns come last; Nushell's select command shows hidden ones, and sets their order. Nushell \
abbreviates the tables inside a record; `table --expand` shows them.";

/// A command that only groups subcommands.
pub struct GroupCommand {
    name: String,
    description: String,
    extra: String,
    subcommands: Vec<String>,
}

impl GroupCommand {
    /// Creates the group command `name`. `commands` are the names of all commands.
    pub fn new<'a>(name: String, commands: impl Iterator<Item = &'a str>) -> Self {
        let prefix = format!("{name} ");
        let next = commands.filter_map(|command| command.strip_prefix(&prefix)?.split(' ').next());
        let mut next: Vec<String> = next.map(str::to_owned).collect();
        next.sort();
        next.dedup();

        let (description, extra) = match name.split_once(' ') {
            Some((_, group)) => (format!("{}.", describe_first_word(group)), String::new()),
            None => ("Check, repair, back up and maintain etcd clusters.".to_owned(), describe_root()),
        };
        GroupCommand { name, description, extra, subcommands: next }
    }

    /// Reports an unknown subcommand and suggests a similar one. Nushell itself would only report an extra argument.
    fn unknown_command_error(&self, word: &NuValue, more: &[NuValue]) -> LabeledError {
        let name = &self.name;
        let span = word.span();
        let word = word.coerce_str().unwrap_or_default();
        let next: Vec<&str> = self.subcommands.iter().map(String::as_str).collect();
        let words = name.split(' ').skip(1).chain([word.as_ref()]).join(" ");

        // The next word is part of the command, as in `endpoint status`, or its first argument.
        let longer = more.first().and_then(|next| next.as_str().ok()).map(|next| format!("{words} {next}"));
        let spec = longer.and_then(|longer| suggest_operation(&longer)).or_else(|| suggest_operation(&words));
        let help = match (spec, find_similar_name(&word, &next)) {
            (Some(spec), _) => format!("did you mean `etcd {}`?", spec.name),
            (None, Some(near)) => format!("did you mean `{name} {near}`?"),
            (None, None) => format!("run `{name} --help` to list the commands"),
        };

        LabeledError::new(format!("there is no command `{name} {word}`"))
            .with_code(qualify_code(codes::UNKNOWN_COMMAND))
            .with_label("not a command", span)
            .with_help(help)
    }
}

fn list_common_tasks() -> String {
    format!("Common tasks:\n{}", format_topic_lines(COMMON_TASKS, |name| format!("{ROOT} {name}")))
}

/// Returns what `etcd` alone prints. Nushell's own help lists all commands, and fills several screens.
fn format_overview() -> String {
    let more = "More help:
  help etcd health       Describe a command
  help --find WORD       Search the commands
  help etcd              List all commands, and how to select a cluster
  ^etcdsh help WORD      Search the error codes and the manual too";
    format!("{}\n\n{more}", list_common_tasks())
}

fn describe_root() -> String {
    let mut topics = String::from("Commands by topic:");
    for topic in TOPICS {
        let names = topic.lines.iter().map(|(name, _)| *name).filter(|name| is_in_catalogue(name)).join(", ");
        topics += &format!("\n  {}: {names}", topic.title);
    }

    let report = signature::describe_columns("The report of a change has these fields:", ChangeReport::COLUMNS);
    [list_common_tasks(), topics, GETTING_STARTED.to_owned(), report].join("\n\n")
}

impl PluginCommand for GroupCommand {
    type Plugin = EtcdPlugin;

    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> Signature {
        Signature::build(&self.name)
            .category(signature::command_category())
            .input_output_type(Type::Nothing, Type::String)
            .rest("command", SyntaxShape::String, "One of the subcommands.")
            .allows_unknown_args()
    }

    fn description(&self) -> &str {
        &self.description
    }

    fn extra_description(&self) -> &str {
        &self.extra
    }

    fn search_terms(&self) -> Vec<&str> {
        // A search term that is part of the name adds no matches.
        ["etcdctl", "cluster", "raft"].into_iter().filter(|term| !self.name().contains(term)).collect()
    }

    fn run(
        &self,
        _plugin: &EtcdPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        _input: PipelineData,
    ) -> Result<PipelineData, LabeledError> {
        match call.positional.split_first() {
            Some((word, more)) => Err(self.unknown_command_error(word, more)),
            None if self.name == ROOT => Ok(PipelineData::value(NuValue::string(format_overview(), call.head), None)),
            None => Ok(PipelineData::value(NuValue::string(engine.get_help()?, call.head), None)),
        }
    }

    #[expect(deprecated, reason = "Nushell marks its completion hook as experimental in this way")]
    fn get_dynamic_completion(
        &self,
        _plugin: &EtcdPlugin,
        _engine: &EngineInterface,
        _call: DynamicCompletionCall,
        _argument: ArgType<'_>,
        _experimental: nu_protocol::engine::ExperimentalMarker,
    ) -> Option<Vec<DynamicSuggestion>> {
        // Nushell completes subcommands itself. With `None`, it would also offer files.
        Some(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_word_has_the_introduction() {
        let new = |name: &str| GroupCommand::new(name.to_owned(), ["etcd member list"].into_iter());
        let member = new("etcd member");
        let etcd = new("etcd");

        assert_eq!((member.subcommands, etcd.subcommands), (vec!["list".to_owned()], vec!["member".to_owned()]));
        assert!(etcd.extra.contains(GETTING_STARTED) && member.extra.is_empty(), "{}", member.extra);
    }

    #[test]
    fn overview_fits_one_screen() {
        let overview = format_overview();

        assert!(overview.lines().count() <= 22, "{overview}");
        assert_eq!(overview.lines().find(|line| line.chars().count() > 80), None);
    }
}
