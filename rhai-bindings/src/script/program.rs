//! Runs a program, for the function `run` and for the commands of changes.
//! The program is an array of words and never passes through a shell.

use std::process::Stdio;
use std::time::Duration;

use etcdsh_core::args;
use etcdsh_core::args::BadArgument;
use etcdsh_core::error::{CallInterrupted, Error, ErrorInfo, Result};
use etcdsh_core::masking::{mask_command, mask_secrets};
use etcdsh_core::process_tree::TERMINATION_GRACE;
use etcdsh_core::program::{OutputBytes, quote_output_end};
use etcdsh_core::units::{ByteSize, ElapsedTime, KeyBytes};
use etcdsh_core::value::Value;
use etcdsh_core::watchdog::LockWatchdog;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::script::memory::default_memory_limit;
use crate::script::session::ScriptSession;
use crate::script::webhook::AnyValue;

args! {
    /// Arguments of `run`.
    pub struct ProgramArgs(
        /// The program and its arguments.
        words: Vec<String>,
    ) {
        /// Text or bytes for standard input.
        stdin: Option<KeyBytes>,
        /// Working directory.
        cwd: Option<std::path::PathBuf>,
        /// Additional environment variables.
        env: Option<AnyValue>,
        /// Also show the program's output while it runs.
        live: bool,
        /// Throw `command_failed` unless the exit code is 0. With false, the result has the exit code.
        check: bool = true,
        /// Time limit.
        timeout: Option<ElapsedTime>,
        /// Print the command instead of running it. With false, the program also runs in a dry run of the script.
        dry_run: bool,
    }
}

etcdsh_core::record! {
    /// Result of a program.
    pub struct ProgramResult {
        /// True if the exit code is 0.
        success: bool,
        /// Exit code; null if a signal ended the program.
        status: Option<i64>,
        /// Standard output: a string, or a blob if it is not UTF-8.
        stdout: OutputBytes,
        /// Standard error, as text.
        stderr: String,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum RunProgramError {
    #[error("no program to run")]
    #[info(code = "invalid_argument")]
    #[help("pass an array: run([\"systemctl\", \"stop\", \"etcd\"])")]
    Empty,
    #[error("cannot start {program}")]
    #[info(code = "command_failed")]
    #[help("check that the program and its working directory exist")]
    Start { program: String, source: std::io::Error },
    #[error("cannot get the result of {program}")]
    #[info(code = "command_failed")]
    Lost { program: String, source: std::io::Error },
    #[error("{program} did not exit within {limit}")]
    #[info(code = "command_timeout")]
    Timeout { program: String, limit: ElapsedTime },
}

/// Checks the result of a program, which may be real or simulated.
///
/// # Errors
/// The program has failed.
pub(crate) fn check_success(words: &[String], result: &Value) -> Result<()> {
    let field = |name: &str| result.as_record()?.get(name);
    if field("success") == Some(&Value::Bool(true)) && field("status") == Some(&Value::Int(0)) {
        return Ok(());
    }

    let status = if let Some(Value::Int(status)) = field("status") { Some(*status) } else { None };
    let outputs = ["stderr", "stdout"].into_iter().filter_map(|name| field(name)?.as_text());
    let output = outputs.map(quote_output_end).find(|output| !output.is_empty()).unwrap_or_default();
    let help = "to handle the failure in the script, pass #{ check: false } to run, and test .success";
    Err(describe_failure(words, status, output).with_help(help))
}

pub(crate) fn describe_failure(words: &[String], status: Option<i64>, output: &str) -> Error {
    CommandFailed { command: mask_command(words), status, output: output.to_owned() }.into()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the command {command:?} failed{}{}", describe_status(*status), describe_output(output))]
#[info(code = "command_failed")]
struct CommandFailed {
    command: String,
    status: Option<i64>,
    output: String,
}

fn describe_status(status: Option<i64>) -> String {
    status.map_or_else(|| " (terminated by a signal)".to_owned(), |status| format!(" with exit code {status}"))
}

fn describe_output(output: &str) -> String {
    if output.is_empty() { String::new() } else { format!(": {output}") }
}

/// Reads the argument `env`.
pub(super) fn list_variables(env: Option<&Value>) -> Result<Vec<(String, String)>, BadArgument> {
    let help = "pass a map from names to strings or numbers: #{ LANG: \"C\" }";
    let variables = match env {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(env) => env.as_record().ok_or_else(|| BadArgument::invalid("env", "is not a map", help))?,
    };

    let mut listed = Vec::new();
    for (name, value) in variables.iter() {
        let text = match value {
            Value::Text(text) => Some(text.clone()),
            Value::Int(number) | Value::Elapsed(number) => Some(number.to_string()),
            Value::Bool(flag) => Some(flag.to_string()),
            _ => None,
        };
        match text {
            Some(text) if !name.is_empty() && !name.contains('=') => listed.push((name.to_owned(), text)),
            _ => return Err(BadArgument::invalid("env", format!("has an invalid entry, {name:?}"), help)),
        }
    }
    Ok(listed)
}

/// Runs a program with additional environment variables, and waits for it.
///
/// # Errors
/// It cannot be started, or was stopped.
pub(crate) async fn run_program(
    session: &ScriptSession,
    options: ProgramArgs,
    env: Vec<(String, String)>,
    shows_errors: bool,
) -> Result<ProgramResult> {
    let (program, arguments) = options.words.split_first().ok_or(RunProgramError::Empty)?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .envs(session.list_program_variables())
        .envs(env)
        .current_dir(options.cwd.as_ref().unwrap_or(&session.setup.dirs.cwd))
        .stdin(if options.stdin.is_some() { Stdio::piped() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // With a process group of its own, the program gets signals only from etcdsh, and its child processes end with
        // it.
        .process_group(0)
        .kill_on_drop(true);

    let mut watchdog = LockWatchdog::start();
    let child = command.spawn().map_err(|source| RunProgramError::Start { program: program.clone(), source })?;
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    let group = id.and_then(Pid::from_raw);
    if let Some(watchdog) = &mut watchdog {
        watchdog.watch_processes(id.as_slice());
    }

    let show_output = |line: &str| {
        if options.live {
            session.print(line);
        }
    };
    let show_error = |line: &str| {
        if shows_errors {
            session.debug(&mask_secrets(line));
        }
    };

    let limit = options.timeout.map(ElapsedTime::to_duration);
    let stop = session.interrupt.stop_token();
    let abandon = session.interrupt.kill_token();
    let mut work = std::pin::pin!(wait_for_exit(child, options.stdin, show_output, show_error));
    let ended = tokio::select! {
        done = &mut work => {
            let result = to_program_result(program, done).inspect_err(|_| signal_process_group(group, Signal::KILL))?;
            session.failed_run.record(&options.words, &result);
            return Ok(result);
        }
        () = stop.cancelled() => CallInterrupted.into(),
        limit = wait_until_elapsed(limit) => Error::from(RunProgramError::Timeout { program: program.clone(), limit }),
    };

    // The program was interrupted or is too slow. Its processes get some time to end before they are killed.
    signal_process_group(group, Signal::TERM);
    let all_ended = async {
        let _ = work.await;
        while group.is_some_and(|group| test_kill_process_group(group).is_ok()) {
            wait_until_elapsed(Some(Duration::from_millis(20))).await;
        }
    };
    tokio::select! {
        () = all_ended => {}
        () = abandon.cancelled() => signal_process_group(group, Signal::KILL),
        _ = wait_until_elapsed(Some(TERMINATION_GRACE)) => signal_process_group(group, Signal::KILL),
    }
    Err(ended)
}

/// Waits until a time limit passes; without a limit, it never returns.
async fn wait_until_elapsed(limit: Option<Duration>) -> ElapsedTime {
    let never = std::future::pending::<()>();
    match limit {
        Some(limit) => drop(tokio::time::timeout(limit, never).await),
        None => never.await,
    }
    limit.unwrap_or_default().into()
}

/// Writes the input and waits until the program exits.
async fn wait_for_exit(
    mut child: Child,
    input: Option<KeyBytes>,
    show_output: impl Fn(&str),
    show_error: impl Fn(&str),
) -> std::io::Result<std::process::Output> {
    if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
        // This needs its own task, because a program may write output before it has read all input. It may also ignore
        // its input, so write errors are ignored.
        tokio::spawn(async move { stdin.write_all(&input.0).await });
    }

    let stdout = read_lines(child.stdout.take(), show_output);
    let stderr = read_lines(child.stderr.take(), show_error);
    let (status, stdout, stderr) = tokio::try_join!(child.wait(), stdout, stderr)?;
    Ok(std::process::Output { status, stdout, stderr })
}

/// Reads all output of a program, and passes on each line when it is complete.
async fn read_lines(pipe: Option<impl AsyncRead + Unpin>, show: impl Fn(&str)) -> std::io::Result<Vec<u8>> {
    const LONGEST_LINE: u64 = 1 << 16;

    let Some(mut pipe) = pipe.map(BufReader::new) else { return Ok(Vec::new()) };
    // The output is copied on its way into the script. An allocation that fails would abort the process, without the
    // script's cleanup.
    let limit = default_memory_limit() / 4;

    let mut all = Vec::new();
    while let length @ 1.. = (&mut pipe).take(LONGEST_LINE).read_until(b'\n', &mut all).await? {
        if all.len() as u64 > limit {
            let limit = ByteSize::new(limit);
            return Err(std::io::Error::other(format!("its output exceeds {limit}; let the program write to a file")));
        }
        show(String::from_utf8_lossy(all.get(all.len() - length..).unwrap_or_default()).trim_end_matches(['\r', '\n']));
    }
    Ok(all)
}

fn to_program_result(program: &str, done: std::io::Result<std::process::Output>) -> Result<ProgramResult> {
    let output = done.map_err(|source| RunProgramError::Lost { program: program.to_owned(), source })?;
    Ok(ProgramResult {
        success: output.status.success(),
        status: output.status.code().map(i64::from),
        stdout: OutputBytes(output.stdout),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

fn signal_process_group(group: Option<Pid>, signal: Signal) {
    if let Some(group) = group {
        // The program may have exited already.
        let _ = kill_process_group(group, signal);
    }
}
