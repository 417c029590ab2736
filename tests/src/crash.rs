//! Runs operations that crash at a chosen event, with the program `crash_at`.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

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

impl TestHome {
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
