//! Command-line arguments. The connection flags are generated from the settings of core.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches, Parser, Subcommand};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use etcdsh_core::data_source::list_source_params;
use etcdsh_core::error::find_similar_name;
use etcdsh_core::spec::Capability;
use etcdsh_core::value::Record;

use crate::commands::help::OUTPUT_HEADING;
use crate::commands::manual::list_help_names;
use crate::commands::params::{GrammarOptions, ParamGroup};
use crate::render::result_output::OutputFormat;
use crate::script::capabilities::GrantedCapabilities;
use crate::script::cluster::merge_settings;
use crate::script::webhook::WebhookUrl;

/// Maintain etcd clusters: health, membership, restarts, backups and restores.
///
/// Run an operation, such as `etcdsh health` or `etcdsh member replace infra2 --dry-run`. Without a command, start the
/// interactive shell, or run the Rhai script on standard input.
#[derive(Debug, Parser)]
#[command(name = "etcdsh", version = env!("VERSION_WITH_COMMIT"), disable_help_subcommand = true)]
pub struct CliArgs {
    /// Connection flags.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// Read the data as of this time; --db must be the location of a continuous backup.
    #[arg(long, value_name = "TIME", id = "db-at")]
    pub at: Option<String>,
    /// Capabilities of a script.
    #[command(flatten)]
    pub allow: AllowFlag,
    /// The command to run.
    #[command(subcommand)]
    pub command: Option<CliCommand>,
}

/// Commands of the binary, besides the operations.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Run a Rhai script.
    ///
    /// A script can only read from clusters, unless --allow gives it more capabilities. Options go before FILE.
    /// Everything after FILE is passed to the script.
    Run {
        /// Connection flags.
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Capabilities of the script.
        #[command(flatten)]
        allow: AllowFlag,
        /// Set a script option. The script also finds it in `opts`.
        #[arg(long = "set", value_name = "NAME=VALUE", value_parser = assignment)]
        set: Vec<(String, String)>,
        /// Print the value of the last expression.
        #[arg(long)]
        print_result: bool,
        /// Do not ask before destructive changes, although the profile has confirm = true.
        #[arg(long)]
        yes: bool,
        /// Hide the progress and the summaries of operations. Warnings, errors and what the script prints are still
        /// shown.
        #[arg(short, long, help_heading = OUTPUT_HEADING)]
        quiet: bool,
        /// Write progress and errors to standard error as JSON, one object per line. An error has the fields of the
        /// thrown map.
        #[arg(long, help_heading = OUTPUT_HEADING)]
        events: bool,
        /// Script file, or `-` for standard input, followed by the arguments of the script.
        // This must be one list. Between two positional arguments, clap would look for its own options.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_names = ["FILE", "ARGS"])]
        script: Vec<String>,
    },
    /// Evaluate a Rhai expression and print its value.
    Eval {
        /// Connection flags.
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table", help_heading = OUTPUT_HEADING)]
        output: OutputFormat,
        /// Write progress and errors to standard error as JSON, one object per line. An error has the fields of the
        /// thrown map.
        #[arg(long, help_heading = OUTPUT_HEADING)]
        events: bool,
        /// Expression or statements to evaluate.
        #[arg(value_name = "EXPRESSION")]
        expr: String,
    },
    /// Check Rhai scripts for mistakes without running them.
    ///
    /// The check finds unknown names, fields, options and codes, and values of the wrong type. It also warns about
    /// code that is probably wrong, which does not change the exit code.
    ///
    /// With --allow, it also reports calls that need a capability that is not listed. `--allow read` reports every call
    /// that needs more than read access.
    Check {
        /// Connection flags.
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Capabilities of the scripts.
        #[command(flatten)]
        allow: AllowFlag,
        /// Print the findings to standard output in this format, such as json.
        #[arg(short, long, value_enum, value_name = "FORMAT", help_heading = OUTPUT_HEADING)]
        output: Option<OutputFormat>,
        /// Script files, or directories that contain them.
        #[arg(required = true, value_name = "PATH")]
        files: Vec<PathBuf>,
    },
    /// Run the tests of Rhai scripts against a recording or a sandbox.
    ///
    /// A test is a function whose name begins with `test_`. Each test has its own state and cannot reach a real
    /// cluster. External commands, webhooks and file writes are recorded instead of executed.
    ///
    /// The exit code is 1 if a test fails.
    Test {
        /// Connection flags.
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Additional capabilities of tests on a sandbox.
        #[command(flatten)]
        allow: AllowFlag,
        /// Test selection and target.
        #[command(flatten)]
        options: TestOptions,
    },
    /// Search the commands, the error codes and the manual.
    ///
    /// The name of a command, of a code or of a page shows its help. Any other words are searched for. `help manual`
    /// lists the pages.
    Help {
        /// A name, a task in your own words, or a message of etcd.
        #[arg(value_name = "WORD", allow_hyphen_values = true, add = ArgValueCandidates::new(list_help_candidates))]
        words: Vec<String>,
    },
    /// Print the reference of all Rhai functions, or the help of a function or an error code.
    Docs {
        /// Function, operation, topic or error code, such as `defer`, `member add` or `no_quorum`.
        #[arg(value_name = "NAME", conflicts_with = "format")]
        name: Vec<String>,
        /// Connection flags.
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(long, value_enum, default_value = "markdown")]
        format: ReferenceFormat,
    },
    /// Print the completion script for bash, zsh, fish or nushell.
    ///
    /// To enable completion in bash, run `source <(etcdsh completion bash)`.
    Completion {
        /// Shell to generate the script for.
        shell: CompletionShell,
    },
    /// Write the manual pages of all commands into a directory, such as ~/.local/share/man/man1.
    Man {
        /// Target directory. It is created if it does not exist.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

impl CliCommand {
    /// Reports whether progress and errors are written as JSON.
    pub fn has_json_events(&self) -> bool {
        matches!(self, CliCommand::Run { events: true, .. } | CliCommand::Eval { events: true, .. })
    }

    /// Takes the connection flags that follow the command.
    pub fn take_connection(&mut self) -> Record {
        match self {
            CliCommand::Run { connection, .. }
            | CliCommand::Eval { connection, .. }
            | CliCommand::Check { connection, .. }
            | CliCommand::Test { connection, .. }
            | CliCommand::Docs { connection, .. } => std::mem::take(&mut connection.0),
            CliCommand::Help { .. } | CliCommand::Completion { .. } | CliCommand::Man { .. } => Record::new(),
        }
    }
}

#[derive(Debug, Args)]
pub struct TestOptions {
    /// Script files, or directories that contain them.
    #[arg(default_value = ".", value_name = "PATH")]
    pub files: Vec<PathBuf>,
    /// Run only the tests whose name contains this string.
    #[arg(long, value_name = "STRING")]
    pub filter: Option<String>,
    /// Start a new cluster of three real members for each test.
    #[arg(long)]
    pub sandbox: bool,
    /// etcd version or binary for the sandbox.
    #[arg(long, requires = "sandbox", value_name = "VERSION|PATH")]
    pub etcd: Option<String>,
    /// Also show the output of passing tests.
    #[arg(long)]
    pub show_output: bool,
}

/// A shell with completion.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum CompletionShell {
    Bash,
    Zsh,
    Fish,
    Nushell,
}

impl CompletionShell {
    /// Returns the name of the shell.
    pub fn name(self) -> &'static str {
        match self {
            CompletionShell::Bash => "bash",
            CompletionShell::Zsh => "zsh",
            CompletionShell::Fish => "fish",
            CompletionShell::Nushell => "nushell",
        }
    }
}

/// Format of the reference.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum ReferenceFormat {
    /// The reference as Markdown.
    Markdown,
    /// Metadata of all functions as JSON, for editors.
    Json,
}

fn list_help_candidates() -> Vec<CompletionCandidate> {
    list_help_names().into_iter().map(CompletionCandidate::new).collect()
}

fn assignment(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("use NAME=VALUE")?;
    if name.is_empty() { Err("the name is missing".to_owned()) } else { Ok((name.to_owned(), value.to_owned())) }
}

/// The connection flags.
#[derive(Debug, Clone, Default)]
pub struct ConnectionFlags(pub Record);

impl Args for ConnectionFlags {
    fn augment_args(command: Command) -> Command {
        let options = GrammarOptions { documented: true, values: None };
        let params = list_source_params();
        command.args(params.map(|param| ParamGroup::Connection.build_argument(None, param, &options)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ConnectionFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut connection = ConnectionFlags::default();
        connection.update_from_arg_matches(matches)?;
        Ok(connection)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let params = list_source_params();
        let given = ParamGroup::Connection.read_arguments(matches, params, &mut Vec::new());
        let given = given.map_err(|error| clap::Error::raw(ErrorKind::InvalidUtf8, format!("{error}\n")))?;
        self.0 = merge_settings(std::mem::take(&mut self.0), given);
        Ok(())
    }
}

/// The flag `--allow`.
#[derive(Debug, Clone, Default, Args)]
pub struct AllowFlag {
    /// Capabilities of the script in addition to read access: snapshot, maintain, write, repair, membership, auth,
    /// certificates, restore, sandbox, exec, files, env, or all. Each webhook host needs its own webhook=HOST. The
    /// interactive shell and `eval` have all capabilities.
    #[arg(long, value_delimiter = ',', value_name = "CAPABILITY,…", value_parser = capability)]
    allow: Vec<AllowValue>,
}

#[derive(Debug, Clone)]
enum AllowValue {
    All,
    One(Capability),
    Webhook(WebhookUrl),
}

fn capability(text: &str) -> Result<AllowValue, String> {
    if text == "all" {
        return Ok(AllowValue::All);
    }

    if let Some(address) = text.strip_prefix("webhook") {
        let address = address.strip_prefix('=').and_then(|address| WebhookUrl::parse_capability(address).ok());
        let help = "specify the target: webhook=HOST for HTTPS requests to a host, or webhook=URL for all URLs with that prefix";
        return address.map(AllowValue::Webhook).ok_or_else(|| help.to_owned());
    }

    if let Some(capability) = Capability::ALL.iter().find(|capability| capability.word() == text) {
        return Ok(AllowValue::One(*capability));
    }

    let words: Vec<_> =
        Capability::ALL.iter().map(|capability| capability.word()).chain(["all", "webhook=HOST"]).collect();
    let near = find_similar_name(text, &words).map_or_else(String::new, |near| format!("did you mean {near}? "));
    Err(format!("{near}use one of {}", words.join(", ")))
}

impl AllowFlag {
    /// Reads the capabilities in the first line of a script, if that line runs etcdsh.
    pub fn from_shebang(script: &str) -> Option<Self> {
        let (_, options) = script.lines().next()?.strip_prefix("#!")?.split_once("etcdsh ")?;
        let lists =
            options.split("--allow").skip(1).filter_map(|rest| rest.trim_start_matches('=').split_whitespace().next());
        let words = lists.flat_map(|list| list.trim_matches(['"', '\'']).split(','));
        Some(AllowFlag { allow: words.filter_map(|word| capability(word).ok()).collect() })
    }

    /// Reports whether no capability was granted.
    pub fn is_empty(&self) -> bool {
        self.allow.is_empty()
    }

    /// Adds the capabilities of another `--allow`.
    pub fn merge_with(mut self, other: AllowFlag) -> Self {
        self.allow.extend(other.allow);
        self
    }

    /// Returns the granted capabilities.
    pub fn to_capabilities(&self) -> GrantedCapabilities {
        let mut granted = Vec::new();
        let mut webhooks = Vec::new();
        for value in &self.allow {
            match value {
                AllowValue::All => granted.extend(Capability::ALL),
                AllowValue::Webhook(address) => webhooks.push(address.clone()),
                AllowValue::One(capability) => granted.push(*capability),
            }
        }

        GrantedCapabilities::read_only_and(&granted).with_webhooks(webhooks)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::script::options::list_run_options;

    #[test]
    fn scripts_know_the_options_of_run() {
        let command = CliArgs::command();
        let arguments = command.get_arguments().chain(command.find_subcommand("run").unwrap().get_arguments());
        let names: std::collections::BTreeSet<_> =
            arguments.filter_map(|it| it.get_long().map(str::to_owned)).collect();
        assert_eq!(names, list_run_options().collect());
    }
}
