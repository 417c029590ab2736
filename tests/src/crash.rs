//! Runs operations that crash or wait at a chosen event, with the program `crash_at`.

use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::Value as Json;

use crate::home::{ProgramOutput, TestHome};
use crate::programs::find_program;

/// The result of an operation in its own process.
#[derive(Debug, Clone, PartialEq)]
pub enum CrashOutcome {
    /// It crashed at the chosen event.
    Crashed,
    /// It succeeded before the chosen event.
    Completed {
        report: Json,
        /// The kinds of the counted events, in their order.
        event_kinds: Vec<String>,
    },
    /// It returned an error before the chosen event.
    Failed {
        /// The error: `code`, `message`, `causes`, `help`, `sent`, `report`.
        error: Json,
        /// The kinds of the counted events, in their order.
        event_kinds: Vec<String>,
    },
}

/// An operation that waits at an event, in its own process.
pub struct PausedCall {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl PausedCall {
    /// Lets the operation go on, without waiting for it.
    pub fn release(&mut self) {
        if let Some(mut input) = self.child.stdin.take() {
            writeln!(input).expect("the operation waits for a line");
        }
    }

    /// Lets the operation go on to its end, and returns its `report` or its `error`.
    pub fn finish(mut self) -> Json {
        self.release();
        let last = self.lines.by_ref().last().expect("a result").expect("text");
        self.child.wait().expect("a child");
        serde_json::from_str(&last).expect("JSON")
    }

    /// Ends the operation with `kill -9`.
    pub fn kill(mut self) {
        self.child.wait().expect("a child");
    }
}

impl TestHome {
    /// Starts an operation, and returns when it waits at the first event of a kind, such as `intent stop_members`.
    ///
    /// # Panics
    /// The operation has ended before that event.
    pub fn run_until_pause(&self, profile: &str, kind: &str, operation: &str, args: &Json) -> PausedCall {
        let mut command = self.command(find_program("crash_at"));
        command.args(["--profile", profile, "--kinds", kind, "--at", "1", "--then", "wait"]);
        command.arg(operation).arg(args.to_string());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("crash_at");

        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let first: Json = lines.next().expect("a line").expect("text").parse().expect("JSON");
        assert!(first.get("event").is_some(), "{operation} has not reached {kind}: {first:#}");
        PausedCall { child, lines }
    }

    /// Runs an operation in its own process, which crashes at the event with this number. Only events of these kinds
    /// are counted, from 1. Without a number it does not crash. A kind may name a step: `outcome remove_member`.
    ///
    /// # Panics
    /// The process ended in another way.
    pub fn run_until_crash(
        &self,
        profile: &str,
        kinds: &[&str],
        at: Option<usize>,
        operation: &str,
        args: &Json,
    ) -> CrashOutcome {
        let mut command = self.crash_command(profile, kinds, at, operation, args);
        let output = ProgramOutput::run(&mut command);
        if output.status.signal() == Some(6) && at.is_some() {
            assert_eq!(output.stderr, "", "a crash prints nothing");
            return CrashOutcome::Crashed;
        }
        let mut result: Json =
            serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let kinds = result["events"].as_array().expect("a list of event kinds").iter();
        let kinds = kinds.map(|kind| kind.as_str().expect("a kind").to_owned()).collect();
        match (result["report"].take(), result["error"].take()) {
            (report, Json::Null) => CrashOutcome::Completed { report, event_kinds: kinds },
            (_, error) => CrashOutcome::Failed { error, event_kinds: kinds },
        }
    }

    /// Returns the command that [`run_until_crash`](Self::run_until_crash) runs.
    pub fn crash_command(
        &self,
        profile: &str,
        kinds: &[&str],
        at: Option<usize>,
        operation: &str,
        args: &Json,
    ) -> Command {
        let mut command = self.command(find_program("crash_at"));
        command.args(["--profile", profile, "--kinds", &kinds.join(",")]);
        if let Some(at) = at {
            command.arg("--at").arg(at.to_string());
        }
        command.arg(operation).arg(args.to_string());
        command
    }
}
