//! Runs child processes. They stay in the process group of xtask, so that Ctrl-C reaches them too.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus};

use crate::error::{Error, Result};
use crate::version::ProgramVersion;

/// Runs a program and waits until it exits. It inherits stdout and stderr.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command.status().map_err(|error| start_error(command, &error))?;
    check_status(command, status)
}

/// Fails if a program failed.
pub(crate) fn check_status(command: &Command, status: ExitStatus) -> Result<()> {
    if status.success() {
        return Ok(());
    }
    Err(Error { message: format!("`{}` failed with {status}", command_line(command)), code: exit_code(status) })
}

/// Runs a program and returns its stdout. If it fails, the error has the last line of its stderr.
pub(crate) fn read_output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| start_error(command, &error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let reason = stderr.lines().rfind(|line| !line.trim().is_empty());
    Err(Error {
        message: format!(
            "`{}` failed with {}: {}",
            command_line(command),
            output.status,
            reason.unwrap_or("no message on stderr")
        ),
        code: exit_code(output.status),
    })
}

/// Returns the version that a program prints for `--version`.
pub(crate) fn read_version(program: &Path) -> Result<ProgramVersion> {
    let text = read_output(Command::new(program).arg("--version"))?;
    ProgramVersion::find_in(&text).ok_or_else(|| Error::new(format!("{} did not print a version", program.display())))
}

/// Returns the command line for a message. It is not quoted for a shell.
pub(crate) fn command_line(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let name = program.file_name().unwrap_or(program.as_os_str());
    std::iter::once(name).chain(command.get_args()).map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Creates the error of a program that did not start.
pub(crate) fn start_error(command: &Command, error: &io::Error) -> Error {
    Error::new(format!("cannot start {}: {error}", command.get_program().display()))
}

/// Returns the exit code as a shell reports it: 128 plus the number for a signal.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_has_exit_code_and_last_stderr_line() {
        let sh = |script| read_output(Command::new("sh").args(["-c", script]));
        assert_eq!(sh("echo out; echo err >&2").unwrap(), "out\n");
        let error = sh("echo first >&2; echo last >&2; exit 7").unwrap_err();
        assert_eq!(error.code, 7);
        assert!(error.message.ends_with(": last"), "{error}");
        assert_eq!(sh("kill -TERM $$").unwrap_err().code, 143);
    }

    #[test]
    fn missing_program_is_named() {
        let error = run(&mut Command::new("/nowhere/tool")).unwrap_err();
        assert!(error.message.contains("/nowhere/tool"), "{error}");
    }
}
