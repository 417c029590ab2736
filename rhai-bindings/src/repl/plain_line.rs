//! Plain words at the prompt, such as `member list`, beside Rhai.

use std::ffi::OsString;
use std::sync::Arc;

use clap::error::ErrorKind;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::error::{Error, ErrorInfo};
use etcdsh_core::report::OperationOutput;
use etcdsh_core::value::Value;
use rhai::{Dynamic, Scope};

use super::{InteractiveShell, MAX_STREAM_ROWS};
use crate::cluster::Cluster;
use crate::commands::PROGRAM;
use crate::commands::call::{PlainCall, check_dry_run};
use crate::commands::execute::{PlainFailure, PlainRunner};
use crate::commands::parse::parse_words;
use crate::display::format_result;
use crate::language::CommandLanguage;
use crate::plain_syntax::translate_text;
use crate::value::to_dynamic;

/// Returns the command in a line of plain words. A line also is Rhai if it uses the first word as a function or a variable.
pub(crate) fn find_command<'l>(line: &'l str, scope: &Scope<'_>) -> Option<&'l str> {
    let line = line.trim();
    // Commands in texts begin with the program, and those of Nushell with `etcd`.
    let stripped = [PROGRAM, "etcd"].iter().find_map(|program| line.strip_prefix(program)?.strip_prefix(' '));
    let command = stripped.unwrap_or(line).trim_start();
    let (word, rest) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
    let is_operation = CATALOGUE.iter().any(|entry| entry.card.name.split(' ').next() == Some(word));
    let is_rhai = scope.contains(word) || rest.trim_start().starts_with(['=', '(', '.', '[', ';']);
    (is_operation && !is_rhai).then_some(command)
}

/// Splits a line as a shell does, except that an object or array in JSON is one word and keeps its quotes.
fn split_line(line: &str) -> Result<Vec<String>, &'static str> {
    for (at, _) in line.match_indices(['{', '[']) {
        let (before, rest) = line.split_at(at);
        let begins_word = before.strip_suffix(char::is_whitespace).is_some_and(|before| !before.ends_with('\\'));
        let Some(words) = shell_words::split(before).ok().filter(|_| begins_word) else { continue };
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<serde::de::IgnoredAny>();
        let is_json = matches!(values.next(), Some(Ok(_)));
        let (json, after) = rest.split_at(values.byte_offset());
        if is_json && after.chars().next().is_none_or(char::is_whitespace) {
            return Ok([words, vec![json.to_owned()], split_line(after)?].concat());
        }
        if rest.split_whitespace().next().is_some_and(|word| word.contains('"')) {
            return Err(
                "a word begins like JSON but is none, and would lose its quotes; correct it, or put it in single quotes",
            );
        }
    }
    shell_words::split(line).map_err(|_| "a quotation mark has no partner")
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the variable `etcd` is not a cluster")]
#[info(code = "ambiguous_cluster")]
#[help("choose a cluster with .use PROFILE")]
struct EtcdNotCluster;

impl InteractiveShell {
    /// Runs a plain command on the cluster in `etcd`, or on the one that its own options select.
    pub(super) fn run_command(&mut self, command: &str) {
        let Some(call) = self.parse_command(command) else { return };
        let session = Arc::clone(&self.interpreter.session);
        let output = Arc::clone(&self.output);
        let (runner, running) = (
            PlainRunner { session: &session, output: &output, has_input: false },
            session.interrupt.begin_evaluation(),
        );
        let subject = || match self.interpreter.refresh_etcd(&self.scope).read_lock::<Cluster>() {
            Some(cluster) => cluster.resolve_with_options(call.connection.clone()),
            None => Err(EtcdNotCluster.into()),
        };
        let done = runner.run(&call, subject).map_err(PlainFailure::Operation);
        let done = match done {
            Ok(answer) if call.is_for_people() && !call.quiet && !answer.is_live() => {
                self.show_answer(&call, answer).map_err(PlainFailure::Operation)
            }
            other => other.and_then(|answer| runner.write(&call, answer)).map(drop),
        };
        drop(running);
        self.output.erase_progress();
        match done {
            Ok(()) => {}
            Err(PlainFailure::Operation(error)) => {
                if let Some(plan) = error.refused_plan() {
                    let _ = runner.write(&call, OperationOutput::Value(plan.clone()));
                }
                runner.report_error(&call, &error);
            }
            Err(PlainFailure::Output(error)) => self.report_problem(&format!("cannot write the output: {error}")),
            Err(PlainFailure::Unsuitable(problem)) => self.report_problem(problem),
        }
    }

    fn parse_command(&self, command: &str) -> Option<PlainCall> {
        let words = split_line(command).inspect_err(|problem| self.report_problem(problem)).ok()?;
        let typed: Vec<OsString> = std::iter::once(PROGRAM.to_owned()).chain(words).map(OsString::from).collect();
        let call = match parse_words(&typed) {
            Ok(matches) => PlainCall::from_matches(&matches),
            Err(error) => {
                let text = if self.output.has_coloured_errors() {
                    error.render().ansi().to_string()
                } else {
                    error.render().to_string()
                };
                if matches!(error.kind(), ErrorKind::DisplayHelp) {
                    self.show_text(&text);
                } else {
                    let _ = self.output.write_message(text.trim_end());
                }
                return None;
            }
        };
        match call.and_then(|call| check_dry_run(&typed).map(|()| call)) {
            Ok(call) => call,
            Err(error) => {
                self.report_error(&error.into());
                None
            }
        }
    }

    /// Shows a result as text, and keeps it as `ans`.
    fn show_answer(&mut self, call: &PlainCall, answer: OperationOutput) -> Result<(), Error> {
        let (value, is_cut) = match answer {
            OperationOutput::Value(value) => (value, false),
            OperationOutput::Stream(rows) => {
                let rows = rows.take(MAX_STREAM_ROWS).collect::<Result<Vec<_>, _>>()?;
                let is_cut = rows.len() == MAX_STREAM_ROWS;
                (Value::List(rows), is_cut)
            }
        };
        let shown = CommandLanguage::Plain.translate_value((call.entry.condense)(value.clone()));
        let mut text = match &shown {
            // The sentence has already been shown.
            Value::List(rows) if rows.is_empty() && self.output.take_summary() => String::new(),
            Value::Null => "nothing found".to_owned(),
            Value::List(rows) if rows.is_empty() => "nothing found".to_owned(),
            shown => format_result(shown, Some(call.entry.shape.columns()), self.output.text_layout(usize::MAX)),
        };
        if is_cut {
            text.push_str(&format!("\nonly the first {MAX_STREAM_ROWS} rows; -o jsonl writes all"));
        }
        self.show_text(&text);
        self.scope.set_or_push("ans", to_dynamic(value));
        Ok(())
    }

    fn report_error(&self, error: &Error) {
        self.output.write_core_error(error, &translate_text);
    }

    pub(super) fn report_problem(&self, problem: &str) {
        let _ = self.output.write_message(&format!("error: {problem}"));
    }

    /// Switches `etcd` to the cluster of a profile. Without a name, the profiles are listed.
    pub(super) fn use_cluster(&mut self, name: &str) {
        let session = &self.interpreter.session;
        if name.is_empty() {
            let names = etcdsh_core::profile::profile_names(None, &session.setup.places);
            match names {
                Ok(names) if names.is_empty() => self.print_text("there are no profiles; see docs/configuration.md"),
                Ok(names) => {
                    let mark = |name: &String| format!("{} {name}", if *name == self.prompted { "*" } else { " " });
                    self.print_text(&names.iter().map(mark).collect::<Vec<_>>().join("\n"));
                }
                Err(error) => self.report_error(&error),
            }
            return;
        }
        match Cluster::from_script(session, [("profile", Value::from(name))].into_iter().collect()) {
            Ok(cluster) => {
                self.scope.set_or_push("etcd", Dynamic::from(cluster));
                self.update_completion();
            }
            Err(error) => self.report_error(&error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(r#"put /x {"host":"10.0.0.5"}"#, Some(r#"put|/x|{"host":"10.0.0.5"}"#))]
    #[case(r#"put 'a b' [{"a": "it's"}, 1] --dry-run"#, Some(r#"put|a b|[{"a": "it's"}, 1]|--dry-run"#))]
    #[case(r#"put a 'x {"b":1} y' {name}"#, Some(r#"put|a|x {"b":1} y|{name}"#))]
    #[case(r#"put a {"b":1"#, None)]
    fn json_keeps_its_quotes(#[case] line: &str, #[case] expected: Option<&str>) {
        assert_eq!(split_line(line).ok().map(|words| words.join("|")).as_deref(), expected);
    }

    #[rstest]
    #[case("health", Some("health"))]
    #[case(" member replace infra2 --dry-run ", Some("member replace infra2 --dry-run"))]
    #[case("etcdsh member list", Some("member list"))]
    #[case("etcd keys --prefix /a", Some("keys --prefix /a"))]
    #[case("get /a", Some("get /a"))]
    #[case("keys = 5", None)]
    #[case("keys.len()", None)]
    #[case("health()", None)]
    #[case("usage", None)]
    #[case("etcd.health()", None)]
    #[case("etcd", None)]
    #[case("let a = 1", None)]
    #[case("print(1)", None)]
    fn plain_words_are_told_from_rhai(#[case] line: &str, #[case] expected: Option<&str>) {
        let mut scope = Scope::new();
        scope.push("usage", 1_i64);
        assert_eq!(find_command(line, &scope), expected);
    }
}
