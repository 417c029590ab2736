//! Ends a run of tests that has stopped making progress, and names the tests that hang. The test harness has no time
//! limit of its own.

use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::process::{check_status, start_error};

/// Runs `cargo test`, and passes on its output, which is also added to `log`. It fails if there is none for too long.
pub(crate) fn run_tests(cargo: &mut Command, longest_silence: Duration, log: &mut String) -> Result<()> {
    let mut child = cargo.stdout(Stdio::piped()).spawn().map_err(|error| start_error(cargo, &error))?;
    let ((sender, chunks), pipe) = (mpsc::channel(), child.stdout.take());
    std::thread::spawn(move || {
        let mut pipe = pipe?;
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = pipe.read(&mut buffer) {
            sender.send(buffer.get(..length)?.to_vec()).ok()?;
        }
        Some(())
    });
    let mut output = Vec::new();
    let end = loop {
        // Until the first output, cargo is compiling.
        let limit = if output.is_empty() { Duration::MAX } else { longest_silence };
        match chunks.recv_timeout(limit) {
            Ok(chunk) => {
                let _ = io::stdout().write_all(&chunk).and_then(|()| io::stdout().flush());
                output.extend(chunk);
            }
            Err(end) => break end,
        }
    };
    let output = String::from_utf8_lossy(&output);
    log.push_str(&output);
    if end == RecvTimeoutError::Disconnected {
        let status = child.wait().map_err(|error| start_error(cargo, &error))?;
        // The command line has up to a hundred filters.
        return check_status(cargo, status)
            .map_err(|error| Error { message: format!("cargo failed with {status}"), ..error });
    }
    let id = child.id().to_string();
    eprintln!("\n{}", list_descendants(&id));
    // cargo would leave the test binary running.
    let _ = Command::new("pkill").args(["-KILL", "-P", &id]).status();
    let _ = child.kill().and_then(|()| child.wait());
    let failed = output.lines().filter_map(|line| Some(line.strip_prefix("test ")?.split_once(" ... FAILED")?.0));
    let unfinished = list_unfinished(&output).join(", ");
    let failed = failed.collect::<Vec<_>>().join(", ");
    Err(Error::new(format!(
        "no test has ended for {longest_silence:?}\nstill running: {unfinished}\nfailed before: {failed}"
    )))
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
    let mut parents = vec![id];
    let mut text = String::new();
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
    fn hanging_tests_are_named() {
        let run = |script: &str, limit| {
            run_tests(Command::new("sh").args(["-c", script]), Duration::from_secs(limit), &mut String::new())
        };
        assert_eq!(run("exit 7", 600).unwrap_err().code, 7);
        assert!(run("echo; exec sleep 600", 1).unwrap_err().message.starts_with("no test has ended for 1s"));
        let output = "test a has been running for over 60 seconds\ntest b has been running for over 60 seconds\ntest a ... ok\ntest c ... ";
        assert_eq!(list_unfinished(output), ["b", "c"]);
    }
}
