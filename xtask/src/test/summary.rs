//! The end of the log of a test run: the slowest tests, those that did not run, and the failures.

use std::collections::{BTreeMap, BTreeSet};

const SLOWEST: usize = 10;

/// Summarizes what the test harness has printed.
pub(super) fn summarize_run(output: &str) -> String {
    let mut summary = summarize_times(output) + &summarize_skips(output);

    let slow = list_results(output).filter(|(_, result)| result.starts_with("ignored, slow")).count();
    if slow > 0 {
        summary += &format!("slow tests, which only `cargo xtask test --full` runs: {slow}\n");
    }

    if let Some((_, failures)) = output.split_once("\nfailures:\n") {
        summary += &summarize_panics(failures);
    }
    summary
}

/// Returns whether a test has run whose name contains this text.
pub(super) fn has_run(output: &str, filter: &str) -> bool {
    list_results(output).any(|(name, result)| name.contains(filter) && !result.starts_with("ignored"))
}

/// Returns the name of each test with its result, such as `ok <1.2s>`.
fn list_results(output: &str) -> impl Iterator<Item = (&str, &str)> {
    output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "))
}

fn summarize_times(output: &str) -> String {
    let read_seconds = |result: &str| result.split_once('<')?.1.strip_suffix("s>")?.parse::<f64>().ok();
    let mut times: Vec<_> =
        list_results(output).filter_map(|(name, result)| Some((read_seconds(result)?, name))).collect();
    if times.is_empty() {
        return String::new();
    }

    times.sort_by(|one, other| other.0.total_cmp(&one.0));
    let mut summary = "slowest tests:\n".to_owned();
    for (seconds, name) in times.iter().take(SLOWEST) {
        summary += &format!("{seconds:5.0} s  {name}\n");
    }
    summary
}

/// Groups the lines that `skip` of the fixtures prints by their reason.
fn summarize_skips(output: &str) -> String {
    let mut skips: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (test, reason) in output.lines().filter_map(|line| line.strip_prefix("SKIPPED ")?.split_once(": ")) {
        skips.entry(reason).or_default().insert(test);
    }

    let mut summary = String::new();
    for (reason, tests) in skips {
        summary += &format!("SKIPPED, wholly or in part: {reason}\n");
        for test in tests {
            summary += &format!("  {test}\n");
        }
    }
    summary
}

/// Repeats the beginning of each panic. The logs that a failed test prints would push it out of the end of a CI log.
fn summarize_panics(output: &str) -> String {
    let summarize = |panic: &str| {
        let message = panic.split("\n\n").next().unwrap_or(panic).split_whitespace().collect::<Vec<_>>().join(" ");
        format!("failed at {}\n", message.chars().take(700).collect::<String>())
    };
    output.split(" panicked at ").skip(1).map(summarize).collect()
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
    fn slow_and_skipped_tests_are_listed() {
        let output = "test a ... ok <9.1s>\nSKIPPED m::b: no root\nSKIPPED a: no root\nSKIPPED m::b: no root\n\
                      test m::b ... ok <10.2s>\ntest c ... ignored, slow";
        let expected = "slowest tests:\n   10 s  m::b\n    9 s  a\nSKIPPED, wholly or in part: no root\n  a\n  m::b\n\
                        slow tests, which only `cargo xtask test --full` runs: 1\n";
        assert_eq!(summarize_run(output), expected);
        assert_eq!(["b", "c", "d"].map(|name| has_run(output, name)), [true, false, false]);
    }
}
