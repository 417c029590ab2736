//! Starts the user's editor for a front end.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use rustix::process::Pid;

/// Opens a file in the editor, and waits until that exits.
///
/// # Errors
/// There is no editor, or it has failed.
pub fn run_editor(dirs: &CallerDirs, path: &Path, process_group: Option<Pid>) -> Result<()> {
    let chosen = ["VISUAL", "EDITOR"].into_iter().find_map(|name| dirs.variables.read(name));
    dirs.variables.check_reads()?;

    // The standard streams may be pipes, or carry the plugin's protocol.
    let terminal = File::options().read(true).write(true).open("/dev/tty").ok();
    if chosen.is_none() && terminal.is_none() {
        return Err(EditorFailed::NoTerminal.into());
    }

    let editor = chosen.unwrap_or_else(|| "vi".to_owned());
    let cause = match run_in_shell(&editor, dirs, path, process_group, terminal) {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(EditorFailed::Ended { editor, cause }.into())
}

fn run_in_shell(
    editor: &str,
    dirs: &CallerDirs,
    path: &Path,
    process_group: Option<Pid>,
    terminal: Option<File>,
) -> io::Result<ExitStatus> {
    let mut command = dirs.environment().command("/bin/sh");
    command.args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path).current_dir(&dirs.cwd);
    command.envs(super::closure_scope::list_closure_variables().unwrap_or_default());
    command.env("PATH", std::env::join_paths(&dirs.programs).map_err(io::Error::other)?);
    if let Some(group) = process_group {
        command.process_group(group.as_raw_nonzero().get());
    }

    match terminal {
        Some(terminal) => command.stdin(terminal.try_clone()?).stdout(terminal).status(),
        None => command.stdin(Stdio::null()).stdout(io::stderr()).status(),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "editor_failed", sent = SendState::Never)]
enum EditorFailed {
    #[error("there is no terminal for an editor")]
    #[help("pass `--merge`, or set EDITOR to a program that needs no terminal")]
    NoTerminal,
    #[error("the editor {editor:?} failed ({cause})")]
    #[help("VISUAL or EDITOR chooses the editor")]
    Ended { editor: String, cause: String },
}
