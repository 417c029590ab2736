//! A shell that kills processes when its input ends, which it also does when etcdsh is killed.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use itertools::Itertools;
use rustix::process::Pid;

use crate::program::ProgramEnvironment;

/// Each line replaces the list of IDs.
const SCRIPT: &str = r#"while read -r line; do ids=$line; done; [ -z "$ids" ] || kill -s KILL -- $ids"#;

/// Kills the processes that it was last given, when it is dropped.
pub(super) struct ProcessWatchdog(Child);

impl ProcessWatchdog {
    pub(super) fn start() -> io::Result<Self> {
        let mut command = ProgramEnvironment::empty().command("/bin/sh");
        command.args(["-c", SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        // In a group of its own, it gets no signal from the terminal.
        command.process_group(0).spawn().map(ProcessWatchdog)
    }

    pub(super) fn watch_group(&mut self, group: Pid) {
        self.watch_processes(&[-group.as_raw_nonzero().get()]);
    }

    pub(super) fn watch_processes(&mut self, ids: &[i32]) {
        if let Some(input) = &mut self.0.stdin {
            let _ = input.write_all(format!("{}\n", ids.iter().join(" ")).as_bytes());
        }
    }
}

impl Drop for ProcessWatchdog {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}
