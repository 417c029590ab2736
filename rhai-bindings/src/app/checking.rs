//! `etcdsh check`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use etcdsh_core::codes;
use etcdsh_core::frontend::foreign_words::find_advice;
use etcdsh_core::report::Row;
use etcdsh_core::severity::Severity;
use etcdsh_core::units::escape_text;
use etcdsh_core::value::{Record, to_value};

use super::scripts::{list_scripts, read_script};
use super::{CommandRunner, EXIT_FAILURE, EXIT_USAGE};
use crate::commands::cli::AllowFlag;
use crate::render::cli_syntax::translate_text;
use crate::render::language::CommandLanguage;
use crate::render::result_output::{OutputFormat, ResultData, ResultWriter, WriteResultError};
use crate::script::capabilities::GrantedCapabilities;
use crate::script::check::{self, ScriptFinding};
use crate::script::engine::Interpreter;
use crate::script::session::ScriptSession;

etcdsh_core::record! {
    /// A finding of `check`.
    pub struct FindingRow {
        /// `error` or `warning`.
        severity: String,
        /// The script.
        source: String,
        /// The line, from 1.
        line: Option<i64>,
        /// The column, from 1.
        position: Option<i64>,
        /// The kind of mistake.
        code: String,
        /// What is wrong.
        message: String,
        /// What to do.
        hint: Option<String>,
    }
}

impl FindingRow {
    fn new(finding: ScriptFinding, severity: Severity) -> Self {
        let ScriptFinding { source, code, problem, help, pos, .. } = finding;
        let [line, position] = [pos.line(), pos.position()].map(|number| i64::try_from(number?).ok());
        let severity = severity.to_string();
        FindingRow { severity, source, line, position, code: code.to_owned(), message: problem, hint: help }
    }
}

impl CommandRunner {
    /// Checks scripts. Without `--allow`, a capability that is missing from the `#!` line is only a warning.
    pub(super) fn check_files(
        &self,
        paths: &[PathBuf],
        connection: &Record,
        allow: &AllowFlag,
        format: Option<OutputFormat>,
    ) -> Result<i32, String> {
        let mut files = Vec::new();
        for path in paths {
            list_scripts(path, &mut files).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        }
        if files.is_empty() {
            return Err("no scripts found; their names end in .rhai".to_owned());
        }

        let mut seen = Vec::new();
        let mut rows = Vec::new();
        let mut worst = 0;
        for file in &files {
            let (source, text) = match read_script(&file.to_string_lossy()) {
                Ok(found) => found,
                Err(problem) => {
                    worst = EXIT_USAGE;
                    let advice = find_advice(&["check".to_owned(), file.display().to_string()]);
                    let _ = self.output.write_message(&format!("error: {}", advice.map_or(problem, translate_text)));
                    continue;
                }
            };

            let granted = if allow.is_empty() { AllowFlag::from_shebang(&text) } else { Some(allow.clone()) };
            let capabilities = granted.map_or_else(GrantedCapabilities::all, |granted| granted.to_capabilities());
            let session =
                ScriptSession::new(self.session_setup(connection.clone(), capabilities), Arc::clone(&self.interrupt));
            let interpreter = Interpreter::with_setup(session, check::keep_all_code);

            for finding in check::lint_script(&interpreter, &source, &text) {
                let is_of_shebang = allow.is_empty() && finding.code == codes::NOT_ALLOWED;
                let severity = if is_of_shebang { Severity::Warning } else { finding.severity() };
                let row = FindingRow::new(finding.clone(), severity);
                if severity == Severity::Error {
                    worst = worst.max(if finding.code == codes::SYNTAX { EXIT_USAGE } else { EXIT_FAILURE });
                }

                // A module is also checked with each script that imports it.
                if seen.contains(&finding) {
                    continue;
                }
                seen.push(finding.clone());

                let text = if is_of_shebang {
                    let line = row.line.unwrap_or_default();
                    let help = row.hint.as_deref().unwrap_or_default();
                    escape_text(&format!(
                        "warning: {}:{line}: according to the #! line, {}; {help}",
                        row.source, row.message
                    ))
                } else {
                    interpreter.format_report(&interpreter.describe_finding(finding), self.output.has_coloured_errors())
                };
                if format.is_none() {
                    let _ = self.output.write_message(&text);
                }
                rows.push(row);
            }
        }

        if format.is_none() && worst == 0 && rows.is_empty() {
            let scripts = if files.len() == 1 { "1 script".to_owned() } else { format!("{} scripts", files.len()) };
            let _ = self.output.write_message(&format!("No mistakes found in {scripts}"));
        }

        let Some(format) = format else { return Ok(worst) };
        let layout = self.output.text_layout(usize::MAX);
        let columns = Some(FindingRow::COLUMNS);
        let data = ResultData::<()>::Value(to_value(&rows).map_err(|error| error.to_string())?);
        let writer = ResultWriter { format, layout, columns, language: CommandLanguage::Rhai };

        match writer.write(&mut io::stdout().lock(), data) {
            Err(WriteResultError::Io(error)) => Ok(self.report_write_error(&error)),
            Err(WriteResultError::Unsuitable(problem)) => Err(problem.to_owned()),
            Ok(()) | Err(WriteResultError::Failed(())) => Ok(worst),
        }
    }
}
