//! A process on this host. It is identified by its ID and its start time, so that a reused process ID is never taken
//! for it.

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde::{Deserialize, Serialize};

/// A process that may have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessHandle {
    pub(crate) pid: i32,
    pub(crate) started: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessCondition {
    Running,
    Paused,
    /// The process ended. The exit code is known only to its parent.
    Ended(Option<i64>),
}

impl ProcessHandle {
    pub(crate) fn new(pid: Pid) -> Self {
        let started = read_process_stat(pid).map(|stat| stat.started).unwrap_or_default();
        ProcessHandle { pid: pid.as_raw_nonzero().get(), started }
    }

    pub fn current() -> Self {
        Self::new(rustix::process::getpid())
    }

    pub fn condition(&self) -> ProcessCondition {
        let Some(pid) = Pid::from_raw(self.pid) else { return ProcessCondition::Ended(None) };
        let stat = read_process_stat(pid).filter(|stat| stat.started == self.started);
        match stat.map(|stat| stat.state) {
            Some('T' | 't') => ProcessCondition::Paused,
            Some('Z' | 'X' | 'x') | None => ProcessCondition::Ended(self.exit_code(pid)),
            Some(_) => ProcessCondition::Running,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.condition(), ProcessCondition::Ended(_))
    }

    /// Reads the exit code, and leaves the child waitable.
    fn exit_code(&self, pid: Pid) -> Option<i64> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(pid), options).ok().flatten()?;
        // After a signal, the code is 128 plus the signal's number, as in a shell.
        let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal));
        code.map(i64::from)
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
    // The second field is the program's name in parentheses and may contain anything. State, number of threads and
    // start time are the third, 20th and 22nd field.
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
    let output = etcdsh_base::program::ProgramEnvironment::empty()
        .command("ps")
        .args(["-o", "state=", "-o", "lstart=", "-p", &number])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let (state, started) = text.trim().split_once(char::is_whitespace)?;
    Some(ProcessStat { state: state.chars().next()?, started: started.trim().to_owned() })
}
