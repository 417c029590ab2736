//! A shell that kills processes when its input ends, which it also does when etcdsh is killed.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use itertools::Itertools;
use rustix::process::{Pid, Signal, kill_process};

use crate::program::ProgramEnvironment;

/// Each line replaces the list of IDs. The whole group gets these signals if a program prompts in the background.
const SCRIPT: &str =
    r#"trap '' HUP TTIN TTOU; while read -r line; do ids=$line; done; [ -z "$ids" ] || kill -s KILL -- $ids"#;

/// Kills the processes that it was last given, when it is dropped.
pub(super) struct ProcessWatchdog(Child);

impl ProcessWatchdog {
    pub(super) fn start() -> io::Result<Self> {
        let mut command = ProgramEnvironment::empty().command("/bin/sh");
        command.args(["-c", SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        // In a group of its own, it does not get Ctrl-C.
        command.process_group(0).spawn().map(ProcessWatchdog)
    }

    /// Makes a command run in the watchdog's process group, which is thus watched before the program starts.
    pub(super) fn take_into_group(&mut self, command: &mut Command) {
        let group = Pid::from_child(&self.0).as_raw_nonzero().get();
        command.process_group(group);
        self.watch_processes(&[-group]);
    }

    pub(super) fn watch_processes(&mut self, ids: &[i32]) {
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
