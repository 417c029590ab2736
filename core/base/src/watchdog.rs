//! A shell that ends processes when its input ends, which it also does when etcdsh is killed.

use std::cell::Cell;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use itertools::Itertools;
use rustix::process::{Pid, Signal, kill_process};

use crate::program::ProgramEnvironment;

/// Each line replaces the list of IDs. The whole group gets these signals if a program prompts in the background.
const READ_IDS: &str = r#"trap '' HUP TTIN TTOU; while read -r line; do ids=$line; done; [ -n "$ids" ] || exit"#;
const KILL_AT_ONCE: &str = "kill -s KILL -- $ids";
/// Also ends the descendants. They get one second, because the lease of a lock lasts at least that much longer.
const END_TREES: &str = r#"list() { for id; do echo "$id"; list $(cat /proc/"$id"/task/*/children); done; }
ids=$(list $ids); kill -s TERM -- $ids; sleep 1; kill -s KILL -- $(list $ids)"#;

thread_local! {
    static IS_UNDER_LOCK: Cell<bool> = const { Cell::new(false) };
}

/// Runs work under a lock that others get if this process is killed. Its programs must not run on then.
pub fn run_under_lock<T>(work: impl FnOnce() -> T) -> T {
    let outer = IS_UNDER_LOCK.replace(true);
    let result = work();
    IS_UNDER_LOCK.set(outer);
    result
}

/// Ends the programs of [`run_under_lock`] if this process is killed. Dropping it leaves them alone.
pub struct LockWatchdog(ProcessWatchdog);

impl LockWatchdog {
    /// Starts one, if this thread runs under a lock, and the host has a shell.
    pub fn start() -> Option<Self> {
        if IS_UNDER_LOCK.get() { ProcessWatchdog::start_script(END_TREES).ok().map(LockWatchdog) } else { None }
    }

    /// Replaces the list of processes.
    pub fn watch_processes(&mut self, ids: &[i32]) {
        self.0.watch_processes(ids);
    }
}

impl Drop for LockWatchdog {
    fn drop(&mut self) {
        self.0.watch_processes(&[]);
    }
}

/// Kills the processes that it was last given, when it is dropped.
pub(crate) struct ProcessWatchdog(Child);

impl ProcessWatchdog {
    pub(crate) fn start() -> io::Result<Self> {
        Self::start_script(KILL_AT_ONCE)
    }

    fn start_script(ending: &str) -> io::Result<Self> {
        let mut command = ProgramEnvironment::empty().command("/bin/sh");
        command.args(["-c", &format!("{READ_IDS}\n{ending}")]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        // In a group of its own, it does not get Ctrl-C.
        command.process_group(0).spawn().map(ProcessWatchdog)
    }

    /// Makes a command run in the watchdog's process group, which is thus watched before the program starts.
    pub(crate) fn take_into_group(&mut self, command: &mut Command) {
        let group = Pid::from_child(&self.0).as_raw_nonzero().get();
        command.process_group(group);
        self.watch_processes(&[-group]);
    }

    pub(crate) fn watch_processes(&mut self, ids: &[i32]) {
        if let Some(input) = &mut self.0.stdin {
            let _ = input.write_all(format!("{}\n", ids.iter().join(" ")).as_bytes());
        }
    }
}

impl Drop for ProcessWatchdog {
    fn drop(&mut self) {
        // It may have been suspended before it could ignore that.
        let _ = kill_process(Pid::from_child(&self.0), Signal::CONT);

        // This closes its input first.
        let _ = self.0.wait();
    }
}
