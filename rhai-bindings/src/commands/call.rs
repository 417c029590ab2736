//! A call of an operation on the command line.

use std::ffi::OsString;

use clap::{ArgMatches, ValueEnum};
use etcdsh_core::args::{Args, BadArgument, DRY_RUN, Kind, is_dry_run_flag};
use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::catalogue::find_entry;
use etcdsh_core::data_source::{SelectionArgs, selects_multiple_clusters};
use etcdsh_core::file::NewFile;
use etcdsh_core::frontend::blocking::refuse_multiple_clusters;
use etcdsh_core::frontend::standard_streams::StandardStreams;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::ScreenEvents;
use etcdsh_core::output::multi_cluster::choose_shape;
use etcdsh_core::report::{Column, ColumnRole, ReportShape};
use etcdsh_core::spec::OperationEffect;
use etcdsh_core::value::{Record, Value};

use super::grammar::{COLUMNS, EVENTS, FAIL_ON, NO_HEADER, OUTPUT, OUTPUT_FILE, QUIET, SORT_BY};
use super::monitor::CallReadings;
use super::own_command::OwnCommand;
use super::params::{HOST, ParamGroup, read_own_command};
use super::template::CommandTemplate;
use crate::render::result_output::OutputFormat;

/// The lowest verdict that causes a non-zero exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum FailLevel {
    /// Exit with code 3 for a warning, and 4 for an error
    #[default]
    Warning,
    /// Exit with code 4 for an error, and ignore warnings
    Error,
    /// Exit with code 0 regardless of the verdict
    Never,
}

/// The parsed call of an operation.
pub struct CliCall {
    /// Operation.
    pub entry: &'static CatalogueEntry,
    /// Its arguments.
    pub args: Record,
    /// Command lines that are used instead of closures, indexed by `Value::Closure`.
    pub templates: Vec<CommandTemplate>,
    /// The command that is the caller's own work. It is the only closure of its call.
    pub command: Option<OwnCommand>,
    /// Settings that select the cluster or file.
    pub connection: Record,
    /// True if it works on multiple clusters.
    pub is_multi_cluster: bool,
    /// Output format.
    pub output: OutputFormat,
    /// The file that gets the result.
    pub output_file: Option<String>,
    /// Measurements that the call has reported for monitoring systems.
    pub readings: CallReadings,
    pub screen: ScreenEvents,
    /// True if the user has named the format.
    pub has_output: bool,
    /// Columns to sort by, with `-` before a descending one.
    pub sort_by: Vec<String>,
    /// True if progress and errors are written as JSON.
    pub json_events: bool,
    /// The lowest verdict that causes a non-zero exit code.
    pub fail_on: FailLevel,
    /// The columns that the user has chosen.
    pub columns: Option<&'static [Column]>,
    /// True if the column names are omitted.
    pub no_header: bool,
    /// True if only problems are written.
    pub quiet: bool,
    /// The standard streams that are used instead of files.
    pub streams: StandardStreams,
}

impl CliCall {
    /// Returns true if the result is the default human-readable output, which may omit details.
    pub fn is_human_readable(&self, format: OutputFormat) -> bool {
        format == OutputFormat::Table && self.columns.is_none() && !self.no_header && self.sort_by.is_empty()
    }

    /// Returns the shape of the result.
    pub fn result_shape(&self) -> ReportShape {
        choose_shape(self.entry, self.is_multi_cluster)
    }

    /// Checks that the options fit the number of clusters.
    ///
    /// # Errors
    /// The operation works on one cluster only, or the result for one cluster lacks a column.
    pub fn check_selection(&self) -> etcdsh_core::Result<()> {
        if selects_multiple_clusters(&self.connection) && self.entry.spec.multi_cluster.is_none() {
            return Err(refuse_multiple_clusters(&self.entry.spec));
        }

        let chosen = self.columns.unwrap_or_default().iter().map(|column| (COLUMNS, column.name));
        let sorted = self.sort_by.iter().map(|name| (SORT_BY, name.trim_start_matches('-')));
        for (option, name) in chosen.chain(sorted) {
            if self.result_shape().columns().iter().all(|column| column.name != name) {
                let problem = format!("includes the column {name}, which exists only with multiple clusters");
                return Err(BadArgument::invalid(option, problem, "omit the column, or pass `--profiles`").into());
            }
        }
        Ok(())
    }

    /// Returns the command lines of the call as the options with which it is resumed.
    pub(super) fn format_templates(&self) -> String {
        let mut options = Vec::new();
        for param in self.entry.all_params() {
            if let Some(Value::Closure(number)) = self.args.get(param.name)
                && let Some(template) = self.templates.get(*number)
            {
                let name = if param.positional { HOST } else { param.name };
                options.push(format!("--{} {}", name.replace('_', "-"), shell_words::quote(&template.text)));
            }
        }
        options.join(" ")
    }

    /// Returns true if the call may change something.
    pub fn has_effect(&self) -> bool {
        self.entry.spec.effect != OperationEffect::Reads && self.args.get(DRY_RUN).is_none()
    }

    /// Checks before a change that its result can be written.
    ///
    /// # Errors
    /// The result does not fit the format, or the output file cannot be created.
    pub fn check_output(&self, dirs: &CallerDirs) -> etcdsh_core::Result<()> {
        // A broken file for monitoring must not prevent a scheduled backup.
        if !self.has_effect() || self.command.is_some() || self.output.is_for_monitoring() {
            return Ok(());
        }

        if let Some(path) = &self.output_file {
            NewFile::create(&dirs.absolute_path(path), true)
                .map_err(|error| error.with_renamed_argument("path", "output_file"))?;
        }

        if self.output != OutputFormat::Raw || self.quiet {
            return Ok(());
        }

        let is_nested =
            |column: &&Column| matches!(column.kind, Kind::Record(_) | Kind::List(Kind::Record(_)) | Kind::Map);
        let problem = match self.columns {
            None if self.result_shape().columns().iter().any(|column| column.name == "value") => return Ok(()),
            None => format!("is raw, but `{}` returns no single value", self.entry.spec.name),
            Some(columns) => match columns.iter().find(is_nested) {
                Some(column) => format!("is raw, but the column {} has records", column.name),
                None => return Ok(()),
            },
        };
        Err(BadArgument::invalid(OUTPUT, problem, "use -o json, or choose plain values with --columns").into())
    }

    /// Reads the call of an operation. Returns `None` for a command of `etcdsh` itself.
    ///
    /// # Errors
    /// An argument is invalid.
    pub fn from_matches(matches: &ArgMatches) -> Result<Option<Self>, BadArgument> {
        let Some((name, matches)) = find_operation_matches(matches) else { return Ok(None) };
        let Some(entry) = find_entry(&name) else { return Ok(None) };

        let mut templates = Vec::new();
        let args = ParamGroup::Operation.read_arguments(matches, entry.all_params(), &mut templates)?;
        let source = entry.spec.target.source_params().chain(SelectionArgs::PARAMS);
        let connection = ParamGroup::Connection.read_arguments(matches, source, &mut Vec::new())?;

        let output = matches.get_one::<OutputFormat>(OUTPUT).copied().unwrap_or(OutputFormat::Table);
        if output.is_for_monitoring() && !entry.has_verdict() {
            let problem = format!("is a monitoring format, but `{name}` is not a check command");
            return Err(BadArgument::invalid(OUTPUT, problem, "use this format with `doctor`, `health` or `maintain`"));
        }

        let is_on = |id: &str| matches!(matches.try_get_one(id), Ok(Some(true)));
        let columns = read_chosen_columns(matches, entry, &args, output);
        Ok(Some(CliCall {
            entry,
            args,
            templates: templates.iter().map(|text| CommandTemplate::parse(text)).collect::<Result<_, _>>()?,
            command: read_own_command(matches, entry.all_params()),
            is_multi_cluster: selects_multiple_clusters(&connection),
            connection,
            output,
            output_file: matches.try_get_one(OUTPUT_FILE).ok().flatten().filter(|path: &&String| *path != "-").cloned(),
            readings: CallReadings::default(),
            screen: ScreenEvents::default(),
            has_output: matches.value_source(OUTPUT) == Some(clap::parser::ValueSource::CommandLine),
            sort_by: matches.try_get_many(SORT_BY).ok().flatten().into_iter().flatten().cloned().collect(),
            columns,
            no_header: is_on(NO_HEADER),
            quiet: is_on(QUIET),
            streams: StandardStreams::default(),
            json_events: matches.get_flag(EVENTS),
            // Only operations with a verdict have this option.
            fail_on: matches.try_get_one(FAIL_ON).ok().flatten().copied().unwrap_or_default(),
        }))
    }
}

/// Returns the columns of `--columns`, or the one that the raw format implies.
fn read_chosen_columns(
    matches: &ArgMatches,
    entry: &'static CatalogueEntry,
    args: &Record,
    output: OutputFormat,
) -> Option<&'static [Column]> {
    let names: Vec<&str> = if let Ok(Some(names)) = matches.try_get_many::<String>(COLUMNS) {
        names.map(String::as_str).collect()
    } else if output != OutputFormat::Raw {
        return None;
    } else if args.get("keys_only").is_some() {
        vec!["key"]
    } else {
        vec![entry.spec.raw_column?]
    };

    let columns = choose_shape(entry, true).columns();
    let mut chosen = Vec::new();
    for name in names {
        let Some(column) = columns.iter().find(|column| column.name == name) else { continue };
        chosen.push(match column.role {
            ColumnRole::Exact => *column,
            _ => Column { role: ColumnRole::Plain, ..*column },
        });
    }

    // Columns are static. A call leaks a few, once.
    if chosen.is_empty() { None } else { Some(&*chosen.leak()) }
}

/// Returns the name of the called operation and its arguments.
fn find_operation_matches(matches: &ArgMatches) -> Option<(String, &ArgMatches)> {
    let (word, mut matches) = matches.subcommand()?;
    let mut name = word.to_owned();
    while let Some((word, inner)) = matches.subcommand() {
        name = format!("{name} {word}");
        matches = inner;
    }
    Some((name, matches))
}

/// Refuses a misspelled `--dry-run`, such as one with a long dash pasted from a document. It would be read as a name.
///
/// # Errors
/// There is such a word.
pub fn check_dry_run(words: &[OsString]) -> Result<(), BadArgument> {
    let before_end = words.iter().take_while(|word| *word != "--").filter_map(|word| word.to_str());
    match before_end.filter(|word| is_dry_run_flag(word)).find(|word| *word != "--dry-run") {
        Some(word) => Err(BadArgument::Unknown {
            name: word.to_owned(),
            suggestion: Some("--dry-run".to_owned()),
            known: Vec::new(),
        }),
        None => Ok(()),
    }
}
