//! The results of a benchmark, as Markdown.

use super::measure::{CommandCost, find_median};
use crate::error::{Error, Result};

/// The section of one subject.
#[derive(Debug)]
pub(super) struct BenchTable {
    pub(super) markdown: String,
    /// The rows for the summary of the page.
    pub(super) headlines: String,
}

impl BenchTable {
    /// Creates a table for comparisons and single figures.
    pub(super) fn new(title: &str, setup: &str) -> Self {
        Self::with_columns(title, setup, &["", "etcdsh", "compared with", "ratio", "target"])
    }

    pub(super) fn with_columns(title: &str, setup: &str, columns: &[&str]) -> Self {
        let rule = " --- |".repeat(columns.len());
        Self {
            markdown: format!("## {title}\n\n{setup}\n\n{}|{rule}\n", format_row(columns)),
            headlines: String::new(),
        }
    }

    pub(super) fn add_row(&mut self, cells: &[impl AsRef<str>]) {
        let row = format_row(cells);
        eprint!("  {row}");
        self.markdown += &row;
    }

    /// Adds the times and the memory of two commands. The target is for the ratio of their times.
    pub(super) fn add_comparison(&mut self, what: &str, other: &str, costs: [&CommandCost; 2], target: Option<f64>) {
        let [ours, theirs] =
            costs.map(|cost| format!("{}, {}", format_time(cost.median_time()), format_memory(cost.memory)));
        let [ratio, target] = format_with_target(compute_time_ratio(costs), target, format_ratio);
        self.add_row(&[what, &ours, &format!("{other}: {theirs}"), &ratio, &target]);
    }

    /// Adds the ratios of two commands to the summary.
    pub(super) fn add_headline(&mut self, what: &str, other: &str, costs: [&CommandCost; 2]) {
        let [time, memory] = [compute_time_ratio(costs), costs[0].memory / costs[1].memory].map(format_ratio);
        self.headlines += &format_row(&[what, other, &time, &memory]);
    }

    pub(super) fn add_figure(&mut self, what: &str, value: f64, target: Option<f64>, format: fn(f64) -> String) {
        let [value, target] = format_with_target(value, target, format);
        self.add_row(&[what, &value, "", "", &target]);
    }

    pub(super) fn add_time(&mut self, what: &str, seconds: f64, target: Option<f64>) {
        self.add_figure(what, seconds, target, format_time);
    }

    pub(super) fn add_memory(&mut self, what: &str, megabytes: f64, target: f64) {
        self.add_figure(&format!("{what}: memory"), megabytes, Some(target), format_memory);
    }

    pub(super) fn count_missed_targets(&self) -> usize {
        self.markdown.matches("| **").count()
    }
}

fn compute_time_ratio([ours, theirs]: [&CommandCost; 2]) -> f64 {
    find_median(ours.times.iter().zip(&theirs.times).map(|(ours, theirs)| ours / theirs))
}

pub(super) fn format_summary(headlines: &str) -> String {
    let setup = "Each figure is that of etcdsh divided by that of the other tool, on etcd 3.6.";
    let table = BenchTable::with_columns("Summary", setup, &["etcdsh", "compared with", "time", "memory"]);
    format!("{}{headlines}\n", table.markdown)
}

/// Updates the rows of the summary that another page repeats. A row is recognised by its first two cells.
pub(super) fn replace_headlines(page: &str, headlines: &str) -> String {
    let is_same = |row: &str, line: &str| row.split(" | ").take(2).eq(line.split(" | ").take(2));
    let update = |line| headlines.split_inclusive('\n').find(|row| is_same(row, line)).unwrap_or(line);
    page.split_inclusive('\n').map(update).collect()
}

/// Returns the megabytes that a command may use to read a file or a change log.
pub(super) fn compute_memory_target(keys: u32) -> f64 {
    64.0 + 24.0 * f64::from(keys) / 1e6
}

/// Returns the cells of a value and of its target. The value is in bold unless it meets the target.
pub(super) fn format_with_target(value: f64, target: Option<f64>, format: fn(f64) -> String) -> [String; 2] {
    let mark = if target.is_none_or(|target| value <= target) { "" } else { "**" };
    [format!("{mark}{}{mark}", format(value)), target.map(format).unwrap_or_default()]
}

fn format_row(cells: &[impl AsRef<str>]) -> String {
    let cells: Vec<_> = cells.iter().map(|cell| cell.as_ref().replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | ")).replace("  ", " ")
}

pub(super) fn format_time(seconds: f64) -> String {
    match seconds {
        ..0.1 => format!("{:.1} ms", seconds * 1000.0),
        0.1..1.0 => format!("{:.0} ms", seconds * 1000.0),
        _ => format!("{seconds:.2} s"),
    }
}

pub(super) fn format_memory(megabytes: f64) -> String {
    format!("{megabytes:.0} MB")
}

pub(super) fn format_ratio(ratio: f64) -> String {
    format!("{ratio:.2}")
}

pub(super) fn format_count(count: u32) -> String {
    if count < 1000 { count.to_string() } else { format!("{},{:03}", format_count(count / 1000), count % 1000) }
}

/// Replaces the sections of the page from "Summary" up to "Notes".
pub(super) fn replace_results(page: &str, results: &str) -> Result<String> {
    let missing = || Error::new("the page needs the headings `## Summary` and `## Notes`, in this order");
    let (head, rest) = page.split_once("## Summary").ok_or_else(missing)?;
    let (_, notes) = rest.split_once("## Notes").ok_or_else(missing)?;
    Ok(format!("{head}{results}## Notes{notes}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_medians_and_marks_missed_targets() {
        let costs = [[1.2, 90.0, 1.1], [1.0, 1.0, 1.0]].map(|times| {
            let mut cost = CommandCost::default();
            (cost.times, cost.memory) = (times.into(), 5.0);
            cost
        });
        let mut table = BenchTable::new("Title", &format_count(1_002_000));
        table.add_comparison("slow", "cat", costs.each_ref(), Some(1.1));
        table.add_time("a | b", 0.003, Some(0.003));
        table.add_time("free", 0.5, None);
        table.add_memory("unknown", f64::NAN, compute_memory_target(5_000_000));
        let expected = "## Title\n\n1,002,000\n\n\
            | | etcdsh | compared with | ratio | target |\n\
            | --- | --- | --- | --- | --- |\n\
            | slow | 1.20 s, 5 MB | cat: 1.00 s, 5 MB | **1.20** | 1.10 |\n\
            | a \\| b | 3.0 ms | | | 3.0 ms |\n\
            | free | 500 ms | | | |\n\
            | unknown: memory | **NaN MB** | | | 184 MB |\n";
        assert_eq!((table.markdown.as_str(), table.count_missed_targets()), (expected, 2));
        table.add_headline("slow", "cat", costs.each_ref());
        let page = replace_headlines("text\n| slow | cat | 9 | 9 |\n| slow | dd | 9 | 9 |\n", &table.headlines);
        assert_eq!(page, "text\n| slow | cat | 1.20 | 1.00 |\n| slow | dd | 9 | 9 |\n");
    }
}
