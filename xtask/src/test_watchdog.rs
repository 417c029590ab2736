//! Ends a run of tests that has stopped making progress, and names the tests that hang. The test harness has no time limit of its own.

use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::process::{check_status, start_error};

/// Runs `cargo test`, and passes on its output. It fails if there is none for too long.
pub(crate) fn run_tests(cargo: &mut Command, longest_silence: Duration) -> Result<()> {
    let mut child = cargo.stdout(Stdio::piped()).spawn().map_err(|error| start_error(cargo, &error))?;
    let ((sender, chunks), pipe) = (mpsc::channel(), child.stdout.take());
    std::thread::spawn(move || {
        let (mut pipe, mut buffer) = (pipe?, [0; 8192]);
        while let Ok(length @ 1..) = pipe.read(&mut buffer) {
            sender.send(buffer.get(..length)?.to_vec()).ok()?;
        }
        Some(())
    });
    let mut output = Vec::new();
    loop {
        match chunks.recv_timeout(longest_silence) {
            Ok(chunk) => {
                let _ = io::stdout().write_all(&chunk).and_then(|()| io::stdout().flush());
                output.extend(chunk);
            }
            Err(RecvTimeoutError::Disconnected) => {
                let status = child.wait().map_err(|error| start_error(cargo, &error))?;
                if !status.success() {
                    eprintln!("\n{}", summarize_panics(&String::from_utf8_lossy(&output)));
                }
                return check_status(cargo, status);
            }
            Err(RecvTimeoutError::Timeout) => break,
        }
    }
    let id = child.id().to_string();
    eprintln!("\n{}", list_descendants(&id));
    // cargo would leave the test binary running.
    let _ = Command::new("pkill").args(["-KILL", "-P", &id]).status();
    let _ = child.kill().and_then(|()| child.wait());
    let output = String::from_utf8_lossy(&output);
    let failed = output.lines().filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    let (unfinished, failed) = (list_unfinished(&output).join(", "), failed.collect::<Vec<_>>().join(", "));
    Err(Error::new(format!(
        "no test has ended for {longest_silence:?}\nstill running: {unfinished}\nfailed before: {failed}"
    )))
}

/// Repeats the beginning of each panic. The logs that a failed test prints would push it out of the end of a CI log.
fn summarize_panics(output: &str) -> String {
    let summarize = |panic: &str| {
        let message = panic.split("\n\n").next().unwrap_or(panic).split_whitespace().collect::<Vec<_>>().join(" ");
        format!("failed at {}\n", message.chars().take(700).collect::<String>())
    };
    output.split(" panicked at ").skip(1).map(summarize).collect()
}

fn list_unfinished(output: &str) -> Vec<&str> {
    let lines = || output.lines().filter_map(|line| line.strip_prefix("test "));
    // A test that runs alone is named before it starts.
    let slow = lines()
        .filter_map(|line| line.split_once(" has been running").map(|(name, _)| name).or(line.strip_suffix(" ... ")));
    slow.filter(|name| {
        !lines()
            .any(|line| line.split_once(" ... ").is_some_and(|(ended, result)| ended == *name && !result.is_empty()))
    })
    .collect()
}

/// Describes the processes below one, which show what a test waits for.
fn list_descendants(id: &str) -> String {
    let table = crate::process::read_output(Command::new("ps").args(["-e", "-o", "pid=,ppid=,stat=,etime=,args="]))
        .unwrap_or_default();
    let (mut parents, mut text) = (vec![id], String::new());
    while let Some(parent) = parents.pop() {
        for line in table.lines().filter(|line| line.split_whitespace().nth(1) == Some(parent)) {
            parents.extend(line.split_whitespace().next());
            text.extend(line.chars().take(200).chain(['\n']));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_are_repeated_without_the_logs() {
        let output = "log\nthread 'a' panicked at a.rs:1:2:\n[\n    1,\n]\n\nlog\nthread 'b' panicked at b.rs:3:4:\nno";
        assert_eq!(summarize_panics(output), "failed at a.rs:1:2: [ 1, ]\nfailed at b.rs:3:4: no\n");
    }

    #[test]
    fn hanging_tests_are_named() {
        let run = |script: &str, limit| run_tests(Command::new("sh").args(["-c", script]), Duration::from_secs(limit));
        assert_eq!(run("exit 7", 600).unwrap_err().code, 7);
        assert!(run("exec sleep 600", 1).unwrap_err().message.starts_with("no test has ended for 1s"));
        let output = "test a has been running for over 60 seconds\ntest b has been running for over 60 seconds\ntest a ... ok\ntest c ... ";
        assert_eq!(list_unfinished(output), ["b", "c"]);
    }
}
