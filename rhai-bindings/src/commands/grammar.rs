//! The grammar of the command line: the commands of `etcdsh` itself, and those of all operations.

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Arg, ArgAction, Command, CommandFactory, ValueEnum, value_parser};
use etcdsh_core::args::Args;
use etcdsh_core::catalogue::{CATALOGUE, find_entry};
use etcdsh_core::data_source::SelectionArgs;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::report::{ColumnRole, ReportShape};
use etcdsh_core::text_commands::TextCommand;

use super::call::FailLevel;
use super::params::{GrammarOptions, ParamGroup, build_host_option};
use crate::commands::cli::CliArgs;
use crate::render::cli_syntax::{format_command, translate_text};
use crate::render::result_output::OutputFormat;

/// IDs of the options that all operations have.
pub(super) const OUTPUT: &str = "output";
pub(super) const EVENTS: &str = "events";
/// IDs of the options that leave out parts of a result.
pub(super) const COLUMNS: &str = "columns";
pub(super) const SORT_BY: &str = "sort-by";
pub(super) const NO_HEADER: &str = "no-header";
pub(super) const QUIET: &str = "quiet";
/// ID of the option of operations whose result is a verdict.
pub(super) const FAIL_ON: &str = "fail-on";
pub(super) const OUTPUT_FILE: &str = "output-file";

/// Builds the grammar of the whole command line.
pub fn build_grammar(options: &GrammarOptions) -> Command {
    first_words("")
        .into_iter()
        .fold(CliArgs::command(), |grammar, word| grammar.subcommand(build_command(word, word, options)))
}

/// Returns the words that follow a prefix in the names of operations.
fn first_words(prefix: &str) -> Vec<&'static str> {
    let mut words: Vec<&str> = Vec::new();
    for entry in CATALOGUE {
        let rest = entry.spec.name.strip_prefix(prefix).filter(|rest| prefix.is_empty() || rest.starts_with(' '));
        let word = rest.and_then(|rest| rest.trim_start().split(' ').next()).filter(|word| !word.is_empty());
        words.extend(word.filter(|word| !words.contains(word)));
    }
    words
}

/// Builds the command of an operation, or of a group such as `member`. `snapshot restore` is both.
fn build_command(name: &str, word: &'static str, options: &GrammarOptions) -> Command {
    let next = first_words(name);
    let command = Command::new(word).disable_help_subcommand(true);
    let command = match find_entry(name) {
        Some(entry) => add_operation(command, entry, options).subcommand_negates_reqs(!next.is_empty()),
        None => command.about(next.join(", ")).subcommand_required(true).arg_required_else_help(true),
    };
    next.into_iter()
        .fold(command, |command, word| command.subcommand(build_command(&format!("{name} {word}"), word, options)))
}

fn add_operation(command: Command, entry: &'static CatalogueEntry, options: &GrammarOptions) -> Command {
    let own = entry.all_params().map(|param| ParamGroup::Operation.build_argument(Some(&entry.spec), param, options));
    let source = entry.spec.target.source_params();
    let source = source.map(|param| ParamGroup::Connection.build_argument(None, param, options));
    // Commands for one cluster take these options too, to explain why they refuse them.
    let selection =
        SelectionArgs::PARAMS.iter().map(|param| ParamGroup::Connection.build_argument(None, param, options));
    let source = source.chain(selection.map(|option| option.hide(entry.spec.many.is_none())));
    let fail_on = has_verdict(entry).then(build_verdict_options).into_iter().flatten();
    let command = command.args(own).args(entry.all_params().find_map(build_host_option));
    let command = command
        .args(build_output_options())
        .args(build_choice_options(entry.choose_shape(true)))
        .args(fail_on)
        .args(source);
    let about = entry.spec.summary.trim_end_matches('.');
    if !options.documented {
        return command.about(about);
    }
    let details = translate_text(entry.spec.details);
    let about = translate_text(about);
    let long = if details.is_empty() { about.clone() } else { format!("{about}.\n\n{details}") };
    command.about(about).long_about(long).after_long_help(describe_result(entry))
}

/// Returns whether an operation judges.
pub(super) fn has_verdict(entry: &CatalogueEntry) -> bool {
    entry.shape.columns().iter().any(|column| column.role == ColumnRole::Verdict)
}

fn build_verdict_options() -> [Arg; 2] {
    let file = Arg::new(OUTPUT_FILE)
        .long(OUTPUT_FILE)
        .value_name("FILE")
        .value_hint(clap::ValueHint::FilePath)
        .help("Write the result to this file, which is replaced in one step")
        .help_heading("Output");
    let level = Arg::new(FAIL_ON)
        .long(FAIL_ON)
        .value_name("LEVEL")
        .value_parser(value_parser!(FailLevel))
        .default_value("warning")
        .help("Verdict from which on the exit code is 3 or 4")
        .help_heading("Output");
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
        .help_heading("Output");
    let events = Arg::new(EVENTS)
        .long("events")
        .action(ArgAction::SetTrue)
        .help("Write progress and errors to standard error as JSON, one object per line")
        .help_heading("Output");
    [output, events]
}

/// Builds the options that leave out parts of a result.
fn build_choice_options(shape: ReportShape) -> Vec<Arg> {
    let option = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help).help_heading("Output");
    let mut options = Vec::new();
    if !shape.columns().is_empty() {
        let names = PossibleValuesParser::new(shape.columns().iter().map(|column| column.name));
        let columns = option(COLUMNS, "Write only these columns, in this order").value_name("NAME,…");
        options.push(columns.value_delimiter(',').value_parser(names).hide_possible_values(true));
        options
            .push(option(NO_HEADER, "Leave out the names of the columns in a table or CSV").action(ArgAction::SetTrue));
    }
    if let ReportShape::Table(columns) | ReportShape::Stream(columns) = shape {
        let descending = columns.iter().map(|column| PossibleValue::new(format!("-{}", column.name)).hide(true));
        let names = PossibleValuesParser::new(columns.iter().map(|column| column.name.into()).chain(descending));
        let sort =
            option(SORT_BY, "Sort the rows by these columns; with -NAME, the largest come first").value_name("NAME,…");
        options
            .push(sort.value_delimiter(',').allow_hyphen_values(true).value_parser(names).hide_possible_values(true));
    }
    if !matches!(shape, ReportShape::Stream(_)) {
        options.push(option(QUIET, "Write nothing unless something is wrong").short('q').action(ArgAction::SetTrue));
    }
    options
}

/// Describes examples and columns, for the long help and the manual page.
fn describe_result(entry: &CatalogueEntry) -> String {
    let examples = entry.spec.examples.iter().map(|example| {
        format!(
            "  {}\n      {}",
            translate_text(example.about),
            format_command(&TextCommand::from_example(entry, example))
        )
    });
    let columns = entry.shape.columns();
    let width = columns.iter().map(|column| column.name.len()).max().unwrap_or_default();
    let columns =
        columns.iter().map(|column| format!("  {:width$}  {}", column.name, translate_text(column.doc.trim())));
    let (examples, columns) = (examples.collect::<Vec<_>>().join("\n"), columns.collect::<Vec<_>>().join("\n"));
    format!("Examples:\n{examples}\n\nColumns, for -o json, jsonl and csv:\n{columns}")
}

/// Returns the words of all output formats.
pub fn output_formats() -> impl Iterator<Item = String> {
    OutputFormat::value_variants().iter().filter_map(|format| Some(format.to_possible_value()?.get_name().to_owned()))
}
