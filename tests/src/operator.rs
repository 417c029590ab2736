//! The operator's machine beside those that a script of `tests/machines` boots. Machine N has the address 10.99.0.N.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value as Json;

use crate::pages::work_tree_root;
use crate::{ProgramOutput, TestHome, find_program, wait_until};

/// All machines end when this is dropped, or with the process of the test.
pub struct OperatorMachine {
    script: PathBuf,
    server: Child,
    /// A process in the namespaces of this machine.
    pid: String,
    /// The operator's home.
    pub home: TestHome,
}

impl OperatorMachine {
    pub(crate) fn start(script: &str, home: TestHome, args: &[OsString]) -> Self {
        let script = work_tree_root().join("tests/machines").join(script);
        let mut command = Command::new(&script);
        command.arg("serve").arg(home.path()).args(args);
        // In its own process group it does not get the tests' Ctrl-C, and cleans up.
        let mut server = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash");
        let first_line = BufReader::new(server.stdout.take().expect("a pipe")).lines().next();
        let pid = first_line.expect("the machines boot").expect("a process id");
        OperatorMachine { script, server, pid, home }
    }

    /// Returns a command that runs on the operator's machine.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        self.command_with_home(&self.home, program)
    }

    /// Returns a command of another user of the operator's machine.
    pub(crate) fn command_with_home(&self, home: &TestHome, program: impl AsRef<Path>) -> Command {
        let mut command = home.command("nsenter".into());
        command.args(["-t", &self.pid, "-m", "-n", "-p", "env", "-C"]).arg(home.path()).arg(program.as_ref());
        command
    }

    /// Returns a command that runs `etcdsh` on the operator's machine.
    pub fn etcdsh_command(&self) -> Command {
        self.command(find_program("etcdsh"))
    }

    /// Runs a CLI command of etcdsh, with its result in JSON.
    pub fn run_etcdsh(&self, line: &str) -> ProgramOutput {
        ProgramOutput::run(self.etcdsh_command().args(line.split_whitespace()).args(["-o", "json"]))
    }

    /// Returns the result of a CLI command, whatever its exit code says about the cluster.
    pub fn read_result(&self, line: &str) -> Json {
        let output = self.run_etcdsh(line);
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    /// Runs a shell line as root on a machine.
    pub fn try_shell(&self, machine: usize, line: &str) -> ProgramOutput {
        let host = format!("root@10.99.0.{machine}");
        ProgramOutput::run(self.command("ssh").args(["-o", "BatchMode=yes", "-o", "ConnectTimeout=30", &host, line]))
    }

    /// Runs a shell line that has to succeed, and returns its output.
    pub fn run_shell(&self, machine: usize, line: &str) -> String {
        let output = self.try_shell(machine, &format!("set -e; {line}"));
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout.trim().to_owned()
    }

    /// Cuts the power of a machine. With `machines.sh`, what it has not synced to its disks is lost.
    pub fn cut_power(&self, machine: usize) {
        self.switch_power("cut", machine);
    }

    /// Boots a machine.
    pub fn power_on(&self, machine: usize) {
        self.switch_power("on", machine);
        self.wait_for_sshd(machine);
    }

    pub(crate) fn switch_power(&self, verb: &str, machine: usize) {
        let output =
            ProgramOutput::run(self.command(&self.script).arg(verb).arg(self.home.path()).arg(machine.to_string()));
        assert!(output.status.success(), "{verb} {machine}: {output:?}");
    }

    pub(crate) fn wait_for_sshd(&self, machine: usize) {
        wait_until("users can log in", || {
            let output = self.try_shell(machine, "test ! -e /run/nologin");
            if output.status.success() { Ok(()) } else { Err(format!("{output:?} {}", self.read_console_end(machine))) }
        });
    }

    /// Returns the last lines on the console of a machine, which show why it is down.
    pub(crate) fn read_console_end(&self, machine: usize) -> String {
        let console = std::fs::read(self.home.path().join(format!("machines/{machine}/console"))).unwrap_or_default();
        let console = String::from_utf8_lossy(&console);
        let lines: Vec<_> = console.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for OperatorMachine {
    fn drop(&mut self) {
        // This closes the script's standard input first.
        let _ = self.server.wait();
    }
}
