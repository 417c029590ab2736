//! Processes that outlive the command that started them. A process is identified by its ID and its start time, so that a reused
//! process ID is never signalled.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions, kill_process, waitid, waitpid};
use serde::{Deserialize, Serialize};

use super::error::{SandboxError, io_error};

/// A process that may have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessHandle {
    pub(super) pid: i32,
    started: String,
}

/// The condition of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessCondition {
    Running,
    Paused,
    /// The process ended. The exit code is known only to its parent.
    Ended(Option<i64>),
}

impl ProcessHandle {
    /// Starts a program with an empty environment and its output in a file. A detached process gets its own session, so that
    /// Ctrl-C, a closed terminal, or the end of its parent do not stop it.
    ///
    /// The program runs only after `record` has saved the handle. If this process dies before, no later command could stop it.
    pub(super) fn spawn(
        program: &Path,
        args: &[String],
        log: &File,
        detached: bool,
        record: impl FnOnce(Self) -> Result<(), SandboxError>,
    ) -> Result<Self, SandboxError> {
        let what = || format!("start {}", program.display());
        let start = |mut command: Command| {
            let output = (log.try_clone()?, log.try_clone()?);
            command.args(["-c", r#"read -r _ && exec "$0" "$@" </dev/null"#]).arg(program).args(args);
            command.env_clear().stdin(Stdio::piped()).stdout(output.0).stderr(output.1).spawn()
        };
        let mut direct = Command::new("/bin/sh");
        let child = if detached {
            let mut in_session = Command::new("setsid");
            in_session.arg("/bin/sh");
            // setsid(1) replaces itself by the program. Without setsid, the process gets its own process group.
            start(in_session).or_else(|_| {
                std::os::unix::process::CommandExt::process_group(&mut direct, 0);
                start(direct)
            })
        } else {
            start(direct)
        };
        let mut child = child.map_err(io_error(what()))?;
        let pid = Pid::from_child(&child);
        // A child that has ended stays in the process table until it is waited for, so it is always found here.
        let started = read_process_stat(pid).map(|stat| stat.started).unwrap_or_default();
        let process = ProcessHandle { pid: pid.as_raw_nonzero().get(), started };
        record(process.clone())?;
        child.stdin.iter_mut().try_for_each(|input| input.write_all(b"\n")).map_err(io_error(what()))?;
        Ok(process)
    }

    /// Returns the current process.
    pub(crate) fn current() -> Self {
        let pid = rustix::process::getpid();
        let started = read_process_stat(pid).map(|stat| stat.started).unwrap_or_default();
        ProcessHandle { pid: pid.as_raw_nonzero().get(), started }
    }

    /// Returns the condition of the process.
    pub(crate) fn condition(&self) -> ProcessCondition {
        let Some(pid) = Pid::from_raw(self.pid) else { return ProcessCondition::Ended(None) };
        let stat = read_process_stat(pid).filter(|stat| stat.started == self.started);
        match stat.map(|stat| stat.state) {
            Some('T' | 't') => ProcessCondition::Paused,
            Some('Z' | 'X' | 'x') | None => ProcessCondition::Ended(self.exit_code(pid)),
            Some(_) => ProcessCondition::Running,
        }
    }

    /// Reads the exit code, and leaves the child waitable.
    fn exit_code(&self, pid: Pid) -> Option<i64> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(pid), options).ok().flatten()?;
        // After a signal, the code is 128 plus the signal's number, as in a shell.
        let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal));
        code.map(i64::from)
    }

    /// Sends a signal, unless the process has ended.
    pub(super) fn send_signal(&self, signal: Signal) -> Result<(), SandboxError> {
        let pid = Pid::from_raw(self.pid).filter(|_| !matches!(self.condition(), ProcessCondition::Ended(_)));
        match pid.map(|pid| kill_process(pid, signal)) {
            None | Some(Ok(()) | Err(rustix::io::Errno::SRCH)) => Ok(()),
            Some(Err(error)) => Err(io_error(format!("signal the process {}", self.pid))(error.into())),
        }
    }

    /// Removes the process from the process table, if it is an ended child.
    pub(super) fn reap_child(&self) {
        if let (Some(pid), ProcessCondition::Ended(_)) = (Pid::from_raw(self.pid), self.condition()) {
            // This fails for the child of another process, which reaps it itself.
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }

    /// Kills the process, for use in `drop`. Only the end of a child is waited for.
    pub(super) fn kill_now(&self) {
        let Some(pid) = Pid::from_raw(self.pid) else { return };
        if !matches!(self.condition(), ProcessCondition::Ended(_)) && kill_process(pid, Signal::KILL).is_ok() {
            // This fails if the process is not a child. It is killed in any case.
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
    }
}

struct ProcessStat {
    state: char,
    started: String,
}

/// Reads the state and the start time of a process.
#[cfg(target_os = "linux")]
fn read_process_stat(pid: Pid) -> Option<ProcessStat> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The second field is the program's name in parentheses and may contain anything. State, number of threads and start time
    // are the third, 20th and 22nd field.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let threads = fields.nth(16)?;
    let ticks = fields.nth(1)?;
    // The main thread may have ended before the others, which still have the files and ports open.
    let state = if state == 'Z' && threads.parse().unwrap_or(1) > 1 { 'R' } else { state };
    // The start time is in ticks since boot, so the boot ID is needed too.
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    Some(ProcessStat { state, started: format!("{}/{ticks}", boot.trim()) })
}

/// Reads the state and the start time of a process.
#[cfg(not(target_os = "linux"))]
fn read_process_stat(pid: Pid) -> Option<ProcessStat> {
    let number = pid.as_raw_nonzero().to_string();
    let output = Command::new("ps").args(["-o", "state=", "-o", "lstart=", "-p", &number]).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let (state, started) = text.trim().split_once(char::is_whitespace)?;
    Some(ProcessStat { state: state.chars().next()?, started: started.trim().to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sleeper() -> ProcessHandle {
        let log = tempfile::tempfile().unwrap();
        ProcessHandle::spawn(Path::new("/bin/sleep"), &["100".to_owned()], &log, true, |_| Ok(())).unwrap()
    }

    #[test]
    fn program_does_not_run_if_its_handle_is_not_saved() {
        let (log, mut handle) = (tempfile::tempfile().unwrap(), None);
        let fail = |process| {
            handle = Some(process);
            Err(io_error("save")(std::io::Error::other("full")))
        };
        ProcessHandle::spawn(Path::new("/bin/echo"), &[], &log, true, fail).unwrap_err();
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
}
