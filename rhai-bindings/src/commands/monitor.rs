//! Writes results of CLI commands for monitoring systems, and to a file that is replaced atomically.

use std::ffi::OsString;
use std::io::{self, Write};

use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::{Error, Result};
use etcdsh_core::file::NewFile;
use etcdsh_core::output::display::TextLayout;
use etcdsh_core::output::monitoring::{MonitorReport, NagiosState, UNNAMED_CLUSTER, has_news};
use etcdsh_core::reading::ClusterReading;
use etcdsh_core::result_level::ResultLevel;
use etcdsh_core::units::UtcTimestamp;
use etcdsh_core::value::Value;
use parking_lot::Mutex;

use super::call::{CliCall, FailLevel};
use super::execute::{CliFailure, CliRunner, OutputMode};
use crate::render::result_output::{OutputFormat, ResultData};

/// Measurements that a call reports about its clusters in addition to its result.
#[derive(Default)]
pub struct CallReadings {
    readings: Mutex<Vec<ClusterReading>>,
    cluster: Mutex<Option<String>>,
}

impl CallReadings {
    pub(super) fn add_reading(&self, reading: &ClusterReading) {
        self.readings.lock().push(reading.clone());
    }

    pub(super) fn record_source(&self, source: &DataSource) {
        if let DataSource::Cluster(profile) = source {
            *self.cluster.lock() = Some(profile.display_name());
        }
    }
}

impl CliRunner<'_> {
    /// Writes a result in a format for monitoring, or into the output file. Returns the exit code.
    pub(super) fn write_monitored(
        &self,
        call: &CliCall,
        value: Value,
        layout: TextLayout,
        out: &mut dyn Write,
    ) -> std::result::Result<i32, CliFailure> {
        let mut text = Vec::new();
        let code = if call.output.is_for_monitoring() {
            // These formats cannot represent one-time notices, so those go to the log.
            if has_news(&value).is_some() {
                let for_log = TextLayout { width: None, colour: false, ..layout };
                let data = ResultData::Value(value.clone());
                let mode = OutputMode { format: OutputFormat::Table, is_quiet: call.quiet };
                self.write_formatted(call, mode, data, for_log, &mut io::stderr())?;
            }

            let (code, formatted) = self.format_outcome(call, Ok(&value));
            text = formatted.into_bytes();
            code.unwrap_or_else(|| call.choose_exit_code(&value))
        } else {
            let for_file = TextLayout { width: None, colour: false, ..layout };
            let mode = OutputMode { format: call.output, is_quiet: false };
            self.write_formatted(call, mode, ResultData::Value(value), for_file, &mut text)?
        };

        self.deliver_text(call, &text, out)?;
        Ok(code)
    }

    /// Tells a monitoring system that a call has failed. Returns the exit code, if that system has its own.
    pub fn write_monitored_failure(&self, call: &CliCall, error: &Error) -> Option<i32> {
        if !call.output.is_for_monitoring() {
            return None;
        }

        let (code, text) = self.format_outcome(call, Err(error));
        if let Err(CliFailure::File(error)) = self.deliver_text(call, text.as_bytes(), &mut io::stdout()) {
            self.report_error(call, &error);
        }
        code
    }

    fn format_outcome(&self, call: &CliCall, outcome: Result<&Value, &Error>) -> (Option<i32>, String) {
        let readings = std::mem::take(&mut *call.readings.readings.lock());
        let named = call.connection.get("profile").and_then(Value::as_text).map(str::to_owned);
        let cluster = (readings.first().map(|reading| reading.cluster.clone()))
            .or_else(|| call.readings.cluster.lock().take())
            .or(named)
            .or_else(|| (self.session.setup.env)("ETCDSH_PROFILE"))
            .unwrap_or_else(|| UNNAMED_CLUSTER.to_owned());

        let mut report = MonitorReport::new(call.entry, readings, UtcTimestamp::now());
        match outcome {
            Ok(table) if call.is_multi_cluster => report.add_clusters(table),
            Ok(value) => report.add_result(&cluster, value),
            Err(error) => report.add_failure(&cluster, error.code(), &error.to_single_line()),
        }

        if call.output == OutputFormat::Prometheus {
            return (None, report.format_prometheus());
        }

        let (state, line) = report.format_nagios(match call.fail_on {
            FailLevel::Warning => Some(ResultLevel::Warning),
            FailLevel::Error => Some(ResultLevel::Error),
            FailLevel::Never => None,
        });
        (Some(state.exit_code()), line)
    }

    fn deliver_text(&self, call: &CliCall, text: &[u8], out: &mut dyn Write) -> Result<(), CliFailure> {
        self.output.erase_progress();
        let Some(path) = &call.output_file else {
            return out.write_all(text).and_then(|()| out.flush()).map_err(CliFailure::Output);
        };

        let replace = || {
            let mut file = NewFile::create(&self.session.setup.dirs.absolute_path(path), true)?;
            if call.output.is_for_monitoring() {
                file.allow_reading()?;
            }
            file.write(text)?;
            file.finish()
        };
        replace().map_err(|error| CliFailure::File(error.with_renamed_argument("path", "output_file")))
    }
}

/// Writes a Nagios status line if an invalid command line asks for that format, and returns its exit code.
pub fn report_misuse(words: &[OsString], problem: &str) -> Option<i32> {
    let is_option = |word: &OsString| word == "-o" || word == "--output";
    let is_asked = words
        .windows(2)
        .any(|pair| matches!(pair, [option, value] if is_option(option) && value == "nagios"))
        || words.iter().any(|word| ["-onagios", "-o=nagios", "--output=nagios"].iter().any(|joined| word == joined));
    if !is_asked {
        return None;
    }

    let problem = problem.lines().next().unwrap_or_default().trim_start_matches("error: ");
    let _ = writeln!(io::stdout(), "{}", NagiosState::Unknown.format_line(problem));
    Some(NagiosState::Unknown.exit_code())
}
