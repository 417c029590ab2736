//! The etcd processes of a sandbox, and their logs. They outlive the command that started them.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use etcdsh_base::program::ProgramEnvironment;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::error::{SandboxError, io_error};
use crate::local::process::ProcessHandle;

impl ProcessHandle {
    /// Starts a program with only these variables, and its output in a file. It gets its own process group. A
    /// detached process also gets its own session, so that a closed terminal does not stop it.
    ///
    /// The program runs only after `record` has saved the handle. If this process dies before, no later command could
    /// stop it.
    pub(super) fn spawn(
        program: &Path,
        args: &[String],
        environment: &[(String, String)],
        log: &File,
        detached: bool,
        record: impl FnOnce(Self) -> Result<(), SandboxError>,
    ) -> Result<Self, SandboxError> {
        let what = || format!("start {}", program.display());
        let start = |mut command: Command| {
            let stdout = log.try_clone()?;
            let stderr = log.try_clone()?;
            command.args(["-c", r#"read -r _ && exec "$0" "$@" </dev/null"#]).arg(program).args(args);
            command.envs(environment.iter().cloned());
            command.stdin(Stdio::piped()).stdout(stdout).stderr(stderr).spawn()
        };

        // In a group that others leave, a paused process can get SIGHUP from the kernel.
        let mut direct = ProgramEnvironment::empty().command("/bin/sh");
        std::os::unix::process::CommandExt::process_group(&mut direct, 0);

        let spawned = if detached {
            let mut in_session = ProgramEnvironment::empty().command("setsid");
            in_session.arg("/bin/sh");
            // setsid(1) replaces itself by the program. macOS does not have it.
            start(in_session).or_else(|_| start(direct))
        } else {
            start(direct)
        };
        let mut child = spawned.map_err(io_error(what()))?;

        // A child that has ended stays in the process table until it is waited for, so it is always found here.
        let process = ProcessHandle::new(Pid::from_child(&child));
        record(process.clone())?;

        // The shell waits for this line before it runs the program.
        if let Some(input) = &mut child.stdin {
            input.write_all(b"\n").map_err(io_error(what()))?;
        }
        Ok(process)
    }

    /// Sends a signal, unless the process has ended.
    pub(super) fn send_signal(&self, signal: Signal) -> Result<(), SandboxError> {
        let Some(pid) = Pid::from_raw(self.pid) else { return Ok(()) };
        if self.has_ended() {
            return Ok(());
        }

        match kill_process(pid, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(io_error(format!("send a signal to process {}", self.pid))(error.into())),
        }
    }

    /// Removes the process from the process table, if it is an ended child.
    pub(super) fn reap_child(&self) {
        if let Some(pid) = Pid::from_raw(self.pid)
            && self.has_ended()
        {
            // This fails for the child of another process, which reaps it itself.
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }

    /// Kills the process, for use in `drop`. Only the end of a child is waited for.
    pub(super) fn kill_now(&self) {
        let Some(pid) = Pid::from_raw(self.pid) else { return };
        if !self.has_ended() && kill_process(pid, Signal::KILL).is_ok() {
            // This fails if the process is not a child. It is killed in any case.
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
    }
}

/// The number of bytes that are read from the end of a log: enough to include the lines before a long stack trace.
const MAX_READ_BYTES: u64 = 256 * 1024;

/// Returns the lines of a log from an offset on, at most the last 256 KiB. Returns none if the log cannot be read.
pub(super) fn read_log_lines(path: &Path, from: u64) -> Vec<String> {
    let text = read_log_text(path, from).unwrap_or_default();
    text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

fn read_log_text(path: &Path, from: u64) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let end = file.metadata()?.len();
    file.seek(SeekFrom::Start(from.max(end.saturating_sub(MAX_READ_BYTES))))?;

    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::process::ProcessCondition;

    fn sleeper() -> ProcessHandle {
        let log = tempfile::tempfile().unwrap();
        ProcessHandle::spawn(Path::new("/bin/sleep"), &["100".to_owned()], &[], &log, true, |_| Ok(())).unwrap()
    }

    #[test]
    fn program_does_not_run_if_its_handle_is_not_saved() {
        let log = tempfile::tempfile().unwrap();
        let mut handle = None;
        let fail = |process| {
            handle = Some(process);
            Err(io_error("save")(std::io::Error::other("full")))
        };
        ProcessHandle::spawn(Path::new("/bin/echo"), &[], &[], &log, true, fail).unwrap_err();
        rustix::process::waitpid(Pid::from_raw(handle.unwrap().pid), rustix::process::WaitOptions::empty()).unwrap();
        assert_eq!(log.metadata().unwrap().len(), 0);
    }

    #[test]
    fn condition_follows_signals() {
        let process = sleeper();
        assert_eq!(process.condition(), ProcessCondition::Running);
        process.send_signal(Signal::STOP).unwrap();
        while process.condition() == ProcessCondition::Running {
            std::thread::yield_now();
        }
        assert_eq!(process.condition(), ProcessCondition::Paused);
        process.send_signal(Signal::KILL).unwrap();
        while !matches!(process.condition(), ProcessCondition::Ended(_)) {
            std::thread::yield_now();
        }
        assert_eq!(process.condition(), ProcessCondition::Ended(Some(137)));
        process.reap_child();
        assert_eq!(process.condition(), ProcessCondition::Ended(None));
    }

    #[test]
    fn reused_process_id_is_not_signalled() {
        let process = sleeper();
        let stranger = ProcessHandle { started: "another time".to_owned(), ..process.clone() };
        assert_eq!(stranger.condition(), ProcessCondition::Ended(None));
        stranger.send_signal(Signal::KILL).unwrap();
        stranger.kill_now();
        assert_eq!(process.condition(), ProcessCondition::Running);
        process.kill_now();
        assert_eq!(process.condition(), ProcessCondition::Ended(None));
    }

    #[test]
    fn log_is_read_from_an_offset() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "old\n\nnew 1\nnew 2\n").unwrap();
        assert_eq!(read_log_lines(file.path(), 4), ["new 1", "new 2"]);
        assert_eq!(read_log_lines(Path::new("/does/not/exist"), 0), [""; 0]);
    }
}
