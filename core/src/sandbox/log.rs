//! Reads the end of a member's log, and finds the line that tells why the member exited.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use serde_json::Value as Json;

/// The number of bytes that are read from the end of a log: enough to include the lines before a long stack trace.
const MAX_READ_BYTES: u64 = 256 * 1024;

/// Returns the lines of a log from an offset on, at most the last 256 KiB. Returns none if the log cannot be read.
pub(super) fn read_log_lines(path: &Path, from: u64) -> Vec<String> {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(path)?;
        let end = file.metadata()?.len();
        file.seek(SeekFrom::Start(from.max(end.saturating_sub(MAX_READ_BYTES))))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().unwrap_or_default().lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

/// The messages that etcd's two loggers write at its start.
const START_MESSAGES: [&str; 2] = ["starting an etcd server", "etcdmain: etcd Version:"];
/// The same after a signal to stop.
const STOP_MESSAGES: [&str; 2] = ["received signal; shutting down", "signal, shutting down"];
/// Errors that are printed without a level.
const FLAG_ERRORS: [&str; 2] = ["\" for flag -", "error verifying flags"];

/// Returns the messages of the last log lines. After a fatal error or panic, they end with the line that names the cause, without
/// the stack trace.
pub(crate) fn last_messages(lines: &[String], count: usize) -> Vec<String> {
    let lines = select_last_process(lines);
    let why = find_fatal_line(lines);
    let shown = lines.get(..why.map_or(lines.len(), |place| place + 1)).unwrap_or_default();
    shown.iter().skip(shown.len().saturating_sub(count)).map(|line| log_message(line)).collect()
}

/// Returns the message of the last line that is an error. A process that was told to stop has none: it logs each closed port as one.
pub(crate) fn find_last_error(lines: &[String]) -> Option<String> {
    let lines = select_last_process(lines);
    let is_stopped = lines.iter().any(|line| STOP_MESSAGES.iter().any(|mark| line.contains(mark)));
    let is_error = |line: &&String| {
        log_level(line).as_deref() == Some("error") || FLAG_ERRORS.iter().any(|mark| line.contains(mark))
    };
    let fatal = find_fatal_line(lines).and_then(|at| lines.get(at));
    fatal.or_else(|| lines.iter().rfind(is_error).filter(|_| !is_stopped)).map(|line| log_message(line))
}

/// Leaves out the lines of earlier processes, which do not tell why this one exited.
fn select_last_process(lines: &[String]) -> &[String] {
    let start = lines.iter().rposition(|line| START_MESSAGES.iter().any(|mark| line.contains(mark)));
    lines.get(start.unwrap_or_default()..).unwrap_or_default()
}

/// etcd often logs a fatal error and then panics with less detail. An unexpected panic has no log line.
fn find_fatal_line(lines: &[String]) -> Option<usize> {
    let logged = lines.iter().rposition(|line| {
        let is_fatal = matches!(log_level(line).as_deref(), Some("fatal" | "panic"));
        (is_fatal && !line.contains("execute job failed")) || line.contains("failed to verify flags")
    });
    let is_crash = |line: &String| {
        ["panic: ", "fatal error: ", "flag provided but not defined"].iter().any(|mark| line.starts_with(mark))
    };
    logged.or_else(|| lines.iter().rposition(is_crash))
}

/// Reads the level of a line in JSON, in the format `console`, or of the logger of 3.4.
fn log_level(line: &str) -> Option<String> {
    if let Ok(json) = serde_json::from_str::<Json>(line) {
        return json.get("level")?.as_str().map(str::to_owned);
    }
    match line.split_once(" | ").and_then(|(head, _)| head.rsplit(' ').next()) {
        Some("C") => Some("fatal".to_owned()),
        Some("E") => Some("error".to_owned()),
        _ => line.split('\t').nth(1).map(str::to_lowercase),
    }
}

/// Returns the message and error of a JSON log line, or the line itself if it is not JSON.
fn log_message(line: &str) -> String {
    let json: Json = serde_json::from_str(line).unwrap_or_default();
    let text = |field: &str| json.get(field).and_then(Json::as_str);
    // The line about a flag whose variable is set too has the variable in a field of its own.
    match (text("msg"), text("error").or_else(|| text("environment-variable"))) {
        (Some(message), Some(error)) => format!("{message}: {error}"),
        (Some(message), None) => message.to_owned(),
        (None, _) => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cause_of_an_earlier_exit_is_ignored() {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        let died = "{\"level\":\"panic\",\"msg\":\"tocommit(9) is out of range\"}";
        let starts = "{\"level\":\"info\",\"msg\":\"starting an etcd server\"}";
        let closed = "{\"level\":\"info\",\"msg\":\"closed etcd server\"}";
        assert_eq!(super::last_messages(&lines(&format!("{starts}\n{died}")), 1), ["tocommit(9) is out of range"]);
        assert_eq!(
            super::last_messages(&lines(&format!("{starts}\n{died}\n{starts}\n{closed}")), 1),
            ["closed etcd server"]
        );
    }

    use super::*;

    #[rstest::rstest]
    #[case(r#"{"level":"fatal","msg":"a","error":"b"}|{"level":"error","msg":"c"}"#, Some("a: b"))]
    #[case(r#"{"level":"error","msg":"a"}|{"level":"error","msg":"b"}|{"level":"info","msg":"c"}"#, Some("b"))]
    #[case(r#"{"level":"warn","msg":"failed to verify flags","error":"a"}"#, Some("failed to verify flags: a"))]
    #[case("panic: failed to open database|goroutine 1", Some("panic: failed to open database"))]
    #[case("flag provided but not defined: -a|Usage:", Some("flag provided but not defined: -a"))]
    #[case("12:00\tFATAL\ta|b", Some("12:00\tFATAL\ta"))]
    #[case(r#"received signal; shutting down|{"level":"error","msg":"closed"}"#, None)]
    #[case("panic: old|starting an etcd server", None)]
    fn last_error_is_found(#[case] log: &str, #[case] expected: Option<&str>) {
        assert_eq!(find_last_error(&log.split('|').map(str::to_owned).collect::<Vec<_>>()).as_deref(), expected);
    }
    use rstest::rstest;

    #[rstest]
    #[case(&["{\"level\":\"info\",\"msg\":\"a\"}", "b"], &["a", "b"])]
    #[case(&["one", "{\"level\":\"fatal\",\"msg\":\"discovery failed\",\"error\":\"no such member\"}", "trailing"],
        &["one", "discovery failed: no such member"])]
    #[case(&["{\"level\":\"panic\",\"msg\":\"x\"}", "panic: y", "goroutine 1 [running]:", "main.main()"], &["x"])]
    #[case(&["one", "panic: nil map", "goroutine 1 [running]:", "main.main()"], &["one", "panic: nil map"])]
    #[case(&[], &[])]
    fn messages_end_with_the_cause(#[case] log: &[&str], #[case] expected: &[&str]) {
        let log: Vec<String> = log.iter().map(|line| (*line).to_owned()).collect();
        assert_eq!(last_messages(&log, 2), expected);
    }

    #[test]
    fn log_is_read_from_an_offset() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "old\n\nnew 1\nnew 2\n").unwrap();
        assert_eq!(read_log_lines(file.path(), 4), ["new 1", "new 2"]);
        assert_eq!(read_log_lines(Path::new("/does/not/exist"), 0), [""; 0]);
    }
}
