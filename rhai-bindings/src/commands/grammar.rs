//! The grammar of the command line: the commands of `etcdsh` itself, and those of all operations.

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Arg, ArgAction, Command, CommandFactory, ValueEnum, value_parser};
use etcdsh_core::args::{Args, Kind};
use etcdsh_core::catalogue::{CATALOGUE, find_entry};
use etcdsh_core::data_source::{SelectionArgs, list_source_params};
use etcdsh_core::frontend::foreign_words::find_short_flag;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::frontend::topics::{describe_first_word, is_in_catalogue, list_topic_lines};
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::wrap_text;
use etcdsh_core::output::filled_columns::list_filled_columns;
use etcdsh_core::output::multi_cluster::{ClusterColumns, choose_shape};
use etcdsh_core::report::{ReportShape, Row};

use super::call::FailLevel;
use super::help::{
    CONNECTION_HEADING, EXAMPLES_HEADING, OPTIONS_COMMAND, OUTPUT_HEADING, WIDTH, format_heading, wrap_example,
};
use super::params::{GrammarOptions, ParamGroup, build_host_option};
use crate::commands::cli::CliArgs;
use crate::render::cli_syntax::{format_command, translate_text};
use crate::render::result_output::OutputFormat;

/// IDs of the options that all operations have.
pub(super) const OUTPUT: &str = "output";
pub(super) const EVENTS: &str = "events";
/// IDs of the options that select parts of a result.
pub(super) const COLUMNS: &str = "columns";
pub(super) const SORT_BY: &str = "sort-by";
pub(super) const NO_HEADER: &str = "no-header";
pub(super) const QUIET: &str = "quiet";
/// ID of the option of operations whose result is a verdict.
pub(super) const FAIL_ON: &str = "fail-on";
pub(super) const OUTPUT_FILE: &str = "output-file";

/// Builds the grammar of the whole command line.
pub fn build_grammar(options: &GrammarOptions) -> Command {
    build_partial_grammar(options, |_| true)
}

/// Builds the grammar with only those operations whose first word is wanted.
pub(super) fn build_partial_grammar(options: &GrammarOptions, is_wanted: impl Fn(&str) -> bool) -> Command {
    let mut grammar = CliArgs::command();
    for word in first_words("") {
        if is_wanted(word) {
            grammar = grammar.subcommand(build_command(word, word, options));
        }
    }
    grammar.subcommand(build_options_command(options))
}

/// Returns true if words are exactly the name of a command or of a group.
pub fn is_command(words: &str) -> bool {
    is_in_catalogue(words) || list_topic_lines().any(|(name, _)| *name == words)
}

const EXIT_CODES: &str = "  0    Success
  1    The command failed, or `get` found no key
  2    Invalid command, option or value
  3    The result has a warning
  4    The result has an error, such as an unhealthy member or a refused plan
  130  Interrupted by Ctrl-C";

/// Builds the command whose help describes the options that other commands share.
fn build_options_command(options: &GrammarOptions) -> Command {
    let command = Command::new(OPTIONS_COMMAND).about(describe_first_word(OPTIONS_COMMAND));
    if !options.documented {
        return command;
    }

    let connection = list_source_params().map(|param| ParamGroup::Connection.build_argument(None, param, options));
    let program = CliArgs::command();
    let before_command = program.get_arguments().filter(|arg| arg.get_help_heading() != Some(CONNECTION_HEADING));
    let table = ReportShape::Table(ClusterColumns::COLUMNS);
    let arguments = connection.chain(build_output_options()).chain(build_choice_options(table));

    command
        .long_about(
            "These options are shared by many commands. `etcdsh COMMAND --help` names the ones that a command accepts.\n\n\
             Connection options override the ETCDCTL_* variables and the profile.",
        )
        .help_template("{about}\n\n{all-args}{after-help}")
        .disable_help_flag(true)
        .arg(Arg::new("help").short('h').long("help").action(ArgAction::HelpLong).hide(true))
        .args(arguments.chain(build_verdict_options()))
        .args(before_command.map(|arg| arg.clone().help_heading("Options for scripts, before the command")))
        .after_help(format!("{}\n{EXIT_CODES}", format_heading("Exit codes")))
}

/// Returns the words that follow a prefix in the names of operations.
fn first_words(prefix: &str) -> Vec<&'static str> {
    let mut words: Vec<&str> = Vec::new();
    for entry in CATALOGUE {
        let Some(rest) = entry.spec.name.strip_prefix(prefix) else { continue };
        if !prefix.is_empty() && !rest.starts_with(' ') {
            continue;
        }

        let word = rest.trim_start().split(' ').next().unwrap_or_default();
        if !word.is_empty() && !words.contains(&word) {
            words.push(word);
        }
    }
    words
}

/// Builds the command of an operation, or of a group such as `member`. `snapshot restore` is both.
fn build_command(name: &str, word: &'static str, options: &GrammarOptions) -> Command {
    let next = first_words(name);
    let command = Command::new(word).disable_help_subcommand(true);
    let command = match find_entry(name) {
        Some(entry) => add_operation(command, entry, options).subcommand_negates_reqs(!next.is_empty()),
        None => command.about(describe_first_word(name)).subcommand_required(true).arg_required_else_help(true),
    };

    next.into_iter()
        .fold(command, |command, word| command.subcommand(build_command(&format!("{name} {word}"), word, options)))
}

fn add_operation(command: Command, entry: &'static CatalogueEntry, options: &GrammarOptions) -> Command {
    let own = entry.all_params().map(|param| {
        let arg = ParamGroup::Operation.build_argument(Some(&entry.spec), param, options);

        // A shell expands a pattern into several words, which are unambiguous if the command takes no others.
        let takes_words = param.kind == Kind::List(&Kind::Path) && entry.positional_params().next().is_none();
        let arg = if takes_words { arg.num_args(1..) } else { arg };
        arg.short(find_short_flag(entry, param))
    });
    let source = entry.spec.target.source_params();
    let source = source
        .map(|param| ParamGroup::Connection.build_argument(None, param, options).short(find_short_flag(entry, param)));
    // Commands for one cluster take these options too, to explain why they refuse them.
    let selection =
        SelectionArgs::PARAMS.iter().map(|param| ParamGroup::Connection.build_argument(None, param, options));
    let source = source.chain(selection.map(|option| option.hide(entry.spec.multi_cluster.is_none())));

    let mut command = command
        .args(own)
        .args(entry.all_params().find_map(build_host_option))
        .args(build_output_options())
        .args(build_choice_options(choose_shape(entry, true)));
    if entry.has_verdict() {
        command = command.args(build_verdict_options());
    }
    command = command.args(source);

    let about = entry.spec.summary.trim_end_matches('.');
    if !options.documented {
        return command.about(about);
    }

    let details = translate_text(entry.spec.details);
    let about = translate_text(about);
    let long = if details.is_empty() { about.clone() } else { format!("{about}.\n\n{details}") };
    let command = command.about(about).long_about(format!("{long}\n\n{}", describe_examples(entry)));
    if entry.shape.columns().is_empty() { command } else { command.after_long_help(describe_columns(entry)) }
}

fn build_verdict_options() -> [Arg; 2] {
    let file = Arg::new(OUTPUT_FILE)
        .long(OUTPUT_FILE)
        .value_name("FILE")
        .value_hint(clap::ValueHint::FilePath)
        .help("Write the result to this file, replacing it atomically")
        .help_heading(OUTPUT_HEADING);
    let level = Arg::new(FAIL_ON)
        .long(FAIL_ON)
        .value_name("LEVEL")
        .value_parser(value_parser!(FailLevel))
        .default_value("warning")
        .help("Lowest severity that causes a non-zero exit code")
        .help_heading(OUTPUT_HEADING);
    [level, file]
}

fn build_output_options() -> [Arg; 2] {
    let output = Arg::new(OUTPUT)
        .short('o')
        .long("output")
        .value_name("FORMAT")
        .value_parser(value_parser!(OutputFormat))
        .default_value("table")
        .help("Output format")
        .help_heading(OUTPUT_HEADING);
    let events = Arg::new(EVENTS)
        .long("events")
        .action(ArgAction::SetTrue)
        .help("Write progress and errors to standard error as JSON, one object per line")
        .help_heading(OUTPUT_HEADING);
    [output, events]
}

/// Builds the options that select parts of a result.
fn build_choice_options(shape: ReportShape) -> Vec<Arg> {
    let option =
        |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help).help_heading(OUTPUT_HEADING);

    let mut options = Vec::new();
    if !shape.columns().is_empty() {
        let names = PossibleValuesParser::new(shape.columns().iter().map(|column| column.name));
        let columns = option(COLUMNS, "Print only these columns, in this order").value_name("NAME,…");
        options.push(columns.value_delimiter(',').value_parser(names).hide_possible_values(true));
        options.push(option(NO_HEADER, "Omit the header row of a table or CSV").action(ArgAction::SetTrue));
    }

    if let ReportShape::Table(columns @ [_, ..]) | ReportShape::Stream(columns) = shape {
        let descending = columns.iter().map(|column| PossibleValue::new(format!("-{}", column.name)).hide(true));
        let names = PossibleValuesParser::new(columns.iter().map(|column| column.name.into()).chain(descending));
        let sort =
            option(SORT_BY, "Sort the rows by these columns; -NAME sorts in descending order").value_name("NAME,…");
        options
            .push(sort.value_delimiter(',').allow_hyphen_values(true).value_parser(names).hide_possible_values(true));
    }

    if !matches!(shape, ReportShape::Stream(_)) {
        options
            .push(option(QUIET, "Print only warnings, errors and failed checks").short('q').action(ArgAction::SetTrue));
    }

    options
}

fn describe_examples(entry: &CatalogueEntry) -> String {
    let mut examples = Vec::new();
    for example in entry.spec.examples {
        let command = format_command(&TextCommand::from_example(entry, example));
        let about = wrap_text(&translate_text(example.about), Some(WIDTH - 4), 0).replace('\n', "\n  # ");
        examples.push(format!("  # {about}\n{}", wrap_example(&command)));
    }
    format!("{}\n{}", format_heading(EXAMPLES_HEADING), examples.join("\n\n"))
}

fn describe_columns(entry: &CatalogueEntry) -> String {
    let columns = list_filled_columns(entry);
    let width = columns.iter().map(|column| column.name.len()).max().unwrap_or_default();

    let mut text = format_heading("Columns");
    for column in columns {
        let line = format!("  {:width$}  {}", column.name, translate_text(column.doc.trim()));
        text += &format!("\n{}", wrap_text(&line, Some(WIDTH), width + 4));
    }
    text
}

/// Returns the words of all output formats.
pub fn output_formats() -> impl Iterator<Item = String> {
    OutputFormat::value_variants().iter().filter_map(|format| Some(format.to_possible_value()?.get_name().to_owned()))
}
