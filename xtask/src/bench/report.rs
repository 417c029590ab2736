//! The results of a benchmark, as a table.

use std::fmt::Write;
use std::time::Duration;

use super::measure::PairedTimes;

/// The result of one measurement.
#[derive(Debug, Default)]
struct BenchRow {
    what: String,
    ours: String,
    theirs: String,
    ratio: String,
    bound: String,
    met: Option<bool>,
}

/// The results of all measurements.
#[derive(Debug, Default)]
pub(super) struct BenchReport(Vec<BenchRow>);

impl BenchReport {
    /// Adds two compared times; the bound is for their ratio.
    pub(super) fn add_comparison(&mut self, what: String, pair: PairedTimes, bound: Option<f64>) {
        self.add_row(BenchRow {
            what,
            ours: format_time(pair.ours),
            theirs: format_time(pair.theirs),
            ratio: format!("{:.2}", pair.ratio),
            bound: bound.map_or_else(String::new, |bound| format!("{bound:.2}")),
            met: bound.map(|bound| pair.ratio <= bound),
        });
    }

    /// Adds a time with a bound.
    pub(super) fn add_time(&mut self, what: String, ours: Duration, bound: Duration) {
        self.add_row(BenchRow {
            what,
            ours: format_time(ours),
            bound: format_time(bound),
            met: Some(ours <= bound),
            ..BenchRow::default()
        });
    }

    pub(super) fn add_time_without_bound(&mut self, what: String, ours: Duration) {
        self.add_row(BenchRow { what, ours: format_time(ours), ..BenchRow::default() });
    }

    /// Adds the peak memory of two commands, if the system reports it; the bound is for the first.
    pub(super) fn add_memory(&mut self, what: String, ours: Option<u64>, theirs: Option<u64>, bound: u64) {
        let ratio = ours.zip(theirs).map(|(ours, theirs)| bytes_to_f64(ours) / bytes_to_f64(theirs));
        self.add_row(BenchRow {
            what,
            ours: format_memory(ours),
            theirs: format_memory(theirs),
            ratio: ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            bound: format_memory(Some(bound)),
            met: ours.map(|ours| ours < bound),
        });
    }

    fn add_row(&mut self, row: BenchRow) {
        eprintln!("  {}: {} {}", row.what, row.ours, bound_verdict(row.met));
        self.0.push(row);
    }

    /// Returns the number of missed bounds.
    pub(super) fn count_missed_bounds(&self) -> usize {
        self.0.iter().filter(|row| row.met == Some(false)).count()
    }

    /// Returns the results as a table.
    pub(super) fn format_table(&self) -> String {
        let mut text = String::new();
        let head = ["what", "ours", "theirs", "ratio", "bound", ""].map(str::to_owned);
        let rows = self.0.iter().map(|row| {
            let verdict = bound_verdict(row.met).to_owned();
            [&row.what, &row.ours, &row.theirs, &row.ratio, &row.bound, &verdict].map(Clone::clone)
        });
        for [what, ours, theirs, ratio, bound, verdict] in std::iter::once(head).chain(rows) {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{what:<48} {ours:>10} {theirs:>10} {ratio:>6} {bound:>8}  {verdict}");
        }
        text
    }
}

fn bound_verdict(met: Option<bool>) -> &'static str {
    match met {
        Some(true) => "ok",
        Some(false) => "MISSED",
        None => "",
    }
}

fn format_time(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    if seconds < 1.0 { format!("{:.2} ms", seconds * 1000.0) } else { format!("{seconds:.2} s") }
}

fn format_memory(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "unknown".to_owned(), |bytes| format!("{:.1} MB", bytes_to_f64(bytes) / 1e6))
}

#[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^53, and are shown with one decimal")]
fn bytes_to_f64(bytes: u64) -> f64 {
    bytes as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_marks_met_and_missed_bounds() {
        let mut report = BenchReport::default();
        let ms = Duration::from_millis;
        report.add_comparison("even".to_owned(), PairedTimes { ours: ms(10), theirs: ms(10), ratio: 1.0 }, Some(1.0));
        report.add_comparison(
            "slow".to_owned(),
            PairedTimes { ours: ms(1200), theirs: ms(1000), ratio: 1.2 },
            Some(1.1),
        );
        report.add_comparison("free".to_owned(), PairedTimes { ours: ms(9), theirs: ms(1), ratio: 9.0 }, None);
        report.add_memory("much".to_owned(), Some(64_000_000), Some(128_000_000), 64_000_000);
        report.add_memory("unreported".to_owned(), None, None, 1);
        report.add_time("soon".to_owned(), ms(3), ms(3));
        assert_eq!(report.count_missed_bounds(), 2);
        let table = report.format_table();
        let words = |line: usize| table.lines().nth(line).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(1), "even 10.00 ms 10.00 ms 1.00 1.00 ok");
        assert_eq!(words(2), "slow 1.20 s 1.00 s 1.20 1.10 MISSED");
        assert_eq!(words(3), "free 9.00 ms 1.00 ms 9.00");
        assert_eq!(words(4), "much 64.0 MB 128.0 MB 0.50 64.0 MB MISSED");
        assert_eq!(words(5), "unreported unknown unknown 0.0 MB");
        assert_eq!(words(6), "soon 3.00 ms 3.00 ms ok");
    }
}
