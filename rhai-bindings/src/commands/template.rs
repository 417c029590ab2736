//! Command lines in place of closures: `etcdsh rolling-restart 'ssh {name} systemctl restart etcd'`. No shell runs
//! them, and a replaced field is always part of one word.

use etcdsh_core::args::BadArgument;
use etcdsh_core::change::plan::hosts::{HostTask, RestartTask};
use etcdsh_core::error::Result;
use etcdsh_core::masking::mask_secrets;
use etcdsh_core::profile::{CommandLine, find_shell_operator};
use etcdsh_core::report::Row;
use etcdsh_core::units::escape_word;
use etcdsh_core::value::{Record, Value};
use itertools::Itertools;

use crate::script::program::{ProgramArgs, describe_failure, run_program};
use crate::script::session::ScriptSession;

/// A command line with fields such as `{name}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandTemplate {
    /// The line as it was typed.
    pub text: String,
    line: CommandLine,
}

/// Returns the fields that a command line may have. An operation passes some of them.
fn known_fields() -> Vec<&'static str> {
    let mut names: Vec<_> = RestartTask::COLUMNS.iter().chain(HostTask::COLUMNS).map(|column| column.name).collect();
    names.sort_unstable();
    names.dedup();
    names
}

impl CommandTemplate {
    /// Parses a command line. Unknown fields are refused here, before anything is changed.
    ///
    /// # Errors
    /// Quotation marks do not match, there is no command, a field is unknown, or the line needs a shell.
    pub fn parse(text: &str) -> Result<Self, BadArgument> {
        let line = CommandLine::parse("command", text, &known_fields(), "ssh {name} systemctl restart etcd")?;
        if let Some(operator) = find_shell_operator(text) {
            let problem = format!("contains {operator}, but is not run by a shell");
            let help =
                format!("write it as sh -c \"…\"; to pass {operator} to {}, quote it", escape_word(line.program()));
            return Err(BadArgument::invalid("command", problem, help));
        }
        Ok(CommandTemplate { text: text.to_owned(), line })
    }

    /// Returns the words with the fields of a record.
    fn fill(&self, record: &Record) -> Vec<String> {
        self.line.fill(|field| record.get(field).map(format_field).unwrap_or_default(), &start_variables(record))
    }

    /// Checks that the program exists, before anything is changed.
    ///
    /// # Errors
    /// There is no such program.
    pub fn check_program(&self, session: &ScriptSession) -> std::result::Result<(), BadArgument> {
        let program = self.line.program();
        if program.contains('{') || is_program(program, session) {
            return Ok(());
        }

        let help =
            "pass a command line such as 'ssh {name} systemctl restart etcd'; to select members, use `--members`";
        Err(BadArgument::invalid("command", format!("runs the program {program}, which was not found"), help))
    }

    /// Runs the command for a record of core. Start settings become environment variables. A quiet call shows the
    /// error output only after a failure.
    ///
    /// # Errors
    /// The command cannot be started, or fails.
    pub fn run(&self, session: &ScriptSession, record: Value, is_quiet: bool) -> Result<Value> {
        let record = if let Value::Record(record) = record { record } else { Record::new() };
        let words = self.fill(&record);
        let env = start_variables(&record).into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let args = ProgramArgs {
            words: words.clone(),
            stdin: None,
            cwd: None,
            env: None,
            live: false,
            check: true,
            timeout: None,
            dry_run: false,
        };

        let result = session.driver()?.block_on(run_program(session, args, env, !is_quiet))?;
        let stdout = result.stdout.to_text();
        if !result.success {
            if is_quiet && result.stderr.trim().contains('\n') {
                session.debug(&mask_secrets(result.stderr.trim_end()));
            }
            let cause = find_cause(&result.stderr).or(find_cause(&stdout));
            return Err(describe_failure(&words, result.status, cause.unwrap_or_default()));
        }

        let output = stdout.trim_end();
        Ok(if output.is_empty() { Value::Null } else { Value::from(output) })
    }
}

/// Returns the last line of an output, apart from the notes below an error of etcdsh.
fn find_cause(output: &str) -> Option<&str> {
    output.lines().map(str::trim).rfind(|line| !line.is_empty() && !line.starts_with("= "))
}

pub(crate) fn is_program(program: &str, session: &ScriptSession) -> bool {
    let dirs = &session.setup.dirs;
    program.contains('/') && dirs.absolute_path(program).is_file()
        || dirs.programs.iter().any(|directory| directory.join(program).is_file())
}

fn start_variables(record: &Record) -> Vec<(&str, String)> {
    let start = record.get("start").and_then(Value::as_record).into_iter().flat_map(Record::iter);
    start.map(|(name, value)| (name, format_field(value))).collect()
}

pub(super) fn format_field(value: &Value) -> String {
    match value {
        Value::List(items) => items.iter().map(format_field).join(","),
        Value::Int(number) => number.to_string(),
        other => other.as_text().unwrap_or_default().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn sample_record() -> Record {
        let urls = Value::List(vec![Value::from("https://a:1"), Value::from("https://b:1")]);
        let start = Value::Record([("A", Value::from("x; reboot")), ("B", Value::from("b"))].into_iter().collect());
        [
            ("name", Value::from("x; reboot")),
            ("member_id", Value::from("8e9e")),
            ("client_urls", urls),
            ("start", start),
        ]
        .into_iter()
        .collect()
    }

    #[rstest]
    #[case("ssh {name} restart", &["ssh", "x; reboot", "restart"])]
    #[case("run --id={member_id} '{name} {name}'", &["run", "--id=8e9e", "x; reboot x; reboot"])]
    #[case("a {client_urls} {version}", &["a", "https://a:1,https://b:1", ""])]
    #[case("sudo env {start} run", &["sudo", "env", "A=x; reboot", "B=b", "run"])]
    #[case("ssh h env {start} run", &["ssh", "h", "env", "A='x; reboot'", "B=b", "run"])]
    #[case("ssh h 'env {start} run'", &["ssh", "h", "env A='x; reboot' B=b run"])]
    #[case("ssh -ti {name} -p22 {name} a {name}", &["ssh", "-ti", "x; reboot", "-p22", "x; reboot", "a", "'x; reboot'"])]
    #[case(r#"sudo ssh h "a '{name}' /{name}""#, &["sudo", "ssh", "h", "a 'x; reboot' /'x; reboot'"])]
    #[case("awk '{print $1}' {}", &["awk", "{print $1}", "{}"])]
    fn fields_are_replaced_inside_of_words(#[case] text: &str, #[case] expected: &[&str]) {
        assert_eq!(CommandTemplate::parse(text).unwrap().fill(&sample_record()), expected);
    }

    #[rstest]
    #[case("", "is empty")]
    #[case("ssh 'x", "quotation mark")]
    #[case("ssh {nam}", "{nam}")]
    #[case("drain {name} && backup", "&&")]
    fn mistakes_are_found_before_anything_runs(#[case] text: &str, #[case] expected: &str) {
        assert!(CommandTemplate::parse(text).unwrap_err().to_string().contains(expected));
    }
}
