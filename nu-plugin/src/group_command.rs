//! Commands that only group subcommands, such as `etcd member`. They print their help.

use etcdsh_core::catalogue::suggest_operation;
use etcdsh_core::codes;
use etcdsh_core::error::find_similar_name;
use itertools::Itertools;
use nu_plugin::{DynamicCompletionCall, EngineInterface, EvaluatedCall, PluginCommand};
use nu_protocol::engine::ArgType;
use nu_protocol::{DynamicSuggestion, LabeledError, PipelineData, Signature, SyntaxShape, Type, Value as NuValue};

use crate::error::qualify_code;
use crate::{EtcdPlugin, signature};

/// Introduction in the help of `etcd`.
const GETTING_STARTED: &str = "\
To try the commands, start a local test cluster with `etcd sandbox start` and check it with `etcd health --profile sandbox`.

To use your own cluster, pass `--endpoints` and, for TLS, `--cacert`, `--cert` and `--key`. Or store them as a profile in \
`$env.config.plugins.etcd` or `config.toml`. Settings are read in this order: flags, ETCDCTL_* variables, \
`$env.config.plugins.etcd`, `config.toml`.

All commands that change a cluster accept `--dry-run`. To run the etcd server itself, use `^etcd`.";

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

        let help = "You must use one of the following subcommands. Using this command as-is will only produce this help message.";
        let extra = if name.contains(' ') { help.to_owned() } else { format!("{GETTING_STARTED}\n\n{help}") };
        GroupCommand { description: format!("List the `{name}` commands."), name, extra, subcommands: next }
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
        assert!(member.description.contains("`etcd member`"), "{}", member.description);
        assert_eq!((member.subcommands, etcd.subcommands), (vec!["list".to_owned()], vec!["member".to_owned()]));
        assert!(etcd.extra.starts_with(GETTING_STARTED) && !member.extra.contains(GETTING_STARTED));
        assert!(!member.extra.is_empty() && etcd.extra.ends_with(&member.extra), "{}", member.extra);
    }
}
