//! The end of a log: the last messages of its last process, and the one with which etcd has ended itself.

use chrono::{Offset, Utc};
use etcdsh_base::masking::mask_secrets;
use serde_json::Value as Json;

use crate::logs::line::{LogLevel, LogLine, is_go_crash};
use crate::logs::signatures::{START_MESSAGES, STOP_MESSAGES, is_flag_error};

/// Returns the messages of the last log lines. After a fatal error or panic, they end with the line that names the
/// cause, without the stack trace.
pub(crate) fn last_messages(lines: &[String], count: usize) -> Vec<String> {
    let lines = select_last_process(lines);
    let shown = match find_fatal_line(lines) {
        Some(fatal) => lines.get(..=fatal).unwrap_or_default(),
        None => lines,
    };
    shown.iter().skip(shown.len().saturating_sub(count)).map(|line| log_message(line)).collect()
}

/// Returns true if the last process was told to stop.
pub(crate) fn has_stop_message(lines: &[String]) -> bool {
    select_last_process(lines).iter().any(|line| STOP_MESSAGES.iter().any(|mark| line.contains(mark)))
}

/// Returns the message with which etcd has ended itself. The last line of a killed process can be any warning.
pub(crate) fn find_exit_message(lines: &[String]) -> Option<String> {
    let lines = select_last_process(lines);
    lines.get(find_fatal_line(lines)?).map(|line| log_message(line))
}

/// Skips the lines of earlier processes, which do not tell why this one exited.
fn select_last_process(lines: &[String]) -> &[String] {
    let start = lines.iter().rposition(|line| START_MESSAGES.iter().any(|mark| line.contains(mark)));
    lines.get(start.unwrap_or_default()..).unwrap_or_default()
}

/// etcd often logs a fatal error and then panics with less detail. An unexpected panic has no log line.
fn find_fatal_line(lines: &[String]) -> Option<usize> {
    let logged = lines.iter().rposition(|line| {
        let is_fatal = log_level(line) == Some(LogLevel::Fatal);
        (is_fatal && !line.contains("execute job failed")) || is_flag_error(line)
    });
    logged.or_else(|| lines.iter().rposition(|line| is_go_crash(line)))
}

/// Reads the level of a line that a logger has written.
fn log_level(line: &str) -> Option<LogLevel> {
    if is_go_crash(line) { None } else { LogLine::parse(line, Utc.fix()).level }
}

/// Returns the message and error of a JSON log line, or the line itself if it is not JSON.
fn log_message(line: &str) -> String {
    let json: Json = serde_json::from_str(line).unwrap_or_default();
    let text = |field: &str| json.get(field).and_then(Json::as_str);
    let Some(message) = text("msg") else { return mask_secrets(line) };

    // The line about a flag whose variable is set too has the variable in a field of its own.
    match text("error").or_else(|| text("environment-variable")) {
        Some(error) => mask_secrets(&format!("{message}: {error}")),
        None => mask_secrets(message),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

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

    #[rstest::rstest]
    #[case(r#"{"level":"fatal","msg":"a","error":"b"}|{"level":"error","msg":"c"}"#, Some("a: b"))]
    #[case(r#"{"level":"warn","msg":"failed to verify flags","error":"a"}"#, Some("failed to verify flags: a"))]
    #[case("panic: failed to open database|goroutine 1", Some("panic: failed to open database"))]
    #[case("flag provided but not defined: -a|Usage:", Some("flag provided but not defined: -a"))]
    #[case("12:00\tFATAL\ta|b", Some("12:00\tFATAL\ta"))]
    #[case(r#"received signal; shutting down|{"level":"error","msg":"closed"}"#, None)]
    #[case("panic: old|starting an etcd server", None)]
    fn exit_message_is_found(#[case] log: &str, #[case] expected: Option<&str>) {
        assert_eq!(find_exit_message(&log.split('|').map(str::to_owned).collect::<Vec<_>>()).as_deref(), expected);
    }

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
}
