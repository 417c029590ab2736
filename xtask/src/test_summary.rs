//! The end of the log of `cargo xtask test`: the slowest tests, those that did not run, and the failures.

const SLOWEST: usize = 20;

/// Summarizes what the test harness has printed.
pub(crate) fn summarize_run(output: &str) -> String {
    let results = || output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "));
    let read_seconds = |result: &str| result.split_once('<')?.1.strip_suffix("s>")?.parse::<f64>().ok();
    let mut times: Vec<_> = results().filter_map(|(name, result)| Some((read_seconds(result)?, name))).collect();
    times.sort_by(|one, other| other.0.total_cmp(&one.0));
    let slowest = times.iter().take(SLOWEST).map(|(seconds, name)| format!("{seconds:5.0} s  {name}")).collect();
    let (mut ignored, run): (Vec<_>, Vec<_>) = results().partition(|(_, result)| result.starts_with("ignored"));
    // A later stage may run what an earlier one has ignored.
    ignored.retain(|(name, _)| run.iter().all(|(other, _)| other != name));
    let ignored = ignored.iter().map(|(name, reason)| format!("{name}: {reason}"));
    // See `report_skip` in the fixtures.
    let skipped = output.lines().filter_map(|line| line.strip_prefix("SKIPPED ")).map(str::to_owned);
    let mut not_run: Vec<_> = ignored.chain(skipped).collect();
    not_run.sort();
    not_run.dedup();
    let format_section = |(title, lines): (&str, Vec<String>)| {
        (!lines.is_empty()).then(|| format!("{title}:\n  {}\n", lines.join("\n  ")))
    };
    let sections = [("slowest tests", slowest), ("not tested", not_run)].into_iter().filter_map(format_section);
    sections.chain(output.split_once("\nfailures:\n").map(|(_, failures)| summarize_panics(failures))).collect()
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
        let output = "test a ... ignored\ntest a ... ok <9.1s>\nSKIPPED b: no root\nSKIPPED b: no root\ntest b ... ok <10.2s>\ntest c ... ignored, long";
        let expected = "slowest tests:\n     10 s  b\n      9 s  a\nnot tested:\n  b: no root\n  c: ignored, long\n";
        assert_eq!(summarize_run(output), expected);
    }
}
