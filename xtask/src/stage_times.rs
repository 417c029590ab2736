//! The wall time and the CPU time of each stage of a run.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use crate::error::{Error, Result};

/// The unit of `/proc/stat` on x86-64 and ARM.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Debug, PartialEq)]
struct StageTime {
    title: String,
    wall_seconds: f64,
    /// Only Linux reports it.
    cpu_seconds: Option<f64>,
}

/// The stages that have ended.
#[derive(Debug)]
pub(crate) struct StageTimes {
    stages: Vec<StageTime>,
    /// The file through which several tasks share one table.
    shared_file: Option<PathBuf>,
}

impl StageTimes {
    /// Begins with the stages that earlier tasks have written to the file.
    pub(crate) fn open(shared_file: Option<PathBuf>) -> Result<Self> {
        let mut stages = Vec::new();
        if let Some(file) = shared_file.as_ref().filter(|file| file.exists()) {
            let text = fs::read_to_string(file).map_err(Error::io_error("read", file))?;
            stages.extend(text.lines().filter_map(StageTime::parse));
        }
        Ok(Self { stages, shared_file })
    }

    /// Runs a stage, and records its times even if it fails.
    pub(crate) fn measure(&mut self, title: &str, stage: impl FnOnce() -> Result<()>) -> Result<()> {
        let started = Instant::now();
        let cpu_before = read_cpu_seconds();

        let result = stage();

        self.stages.push(StageTime {
            title: title.to_owned(),
            wall_seconds: started.elapsed().as_secs_f64(),
            cpu_seconds: read_cpu_seconds().zip(cpu_before).map(|(after, before)| after - before),
        });
        result.and(self.save())
    }

    fn save(&self) -> Result<()> {
        let Some(file) = &self.shared_file else {
            return Ok(());
        };
        let text: String = self.stages.iter().map(StageTime::format_line).collect();
        fs::write(file, text).map_err(Error::io_error("write", file))
    }

    pub(crate) fn format_table(&self) -> String {
        let total = StageTime {
            title: "total".to_owned(),
            wall_seconds: self.stages.iter().map(|stage| stage.wall_seconds).sum(),
            cpu_seconds: self.stages.iter().map(|stage| stage.cpu_seconds).sum(),
        };

        let mut table = "   wall      CPU  stage (minutes:seconds; CPU time of the whole host)\n".to_owned();
        for stage in self.stages.iter().chain([&total]) {
            let cpu = stage.cpu_seconds.map_or("unknown".to_owned(), format_minutes);
            table += &format!("{:>7}  {cpu:>7}  {}\n", format_minutes(stage.wall_seconds), stage.title);
        }
        table
    }
}

impl StageTime {
    fn format_line(&self) -> String {
        let cpu = self.cpu_seconds.map(|seconds| seconds.to_string()).unwrap_or_default();
        format!("{}\t{}\t{cpu}\n", self.title, self.wall_seconds)
    }

    fn parse(line: &str) -> Option<Self> {
        let (title, times) = line.split_once('\t')?;
        let (wall, cpu) = times.split_once('\t')?;
        Some(Self { title: title.to_owned(), wall_seconds: wall.parse().ok()?, cpu_seconds: cpu.parse().ok() })
    }
}

fn format_minutes(seconds: f64) -> String {
    let seconds = seconds.round();
    format!("{}:{:02}", (seconds / 60.0).floor(), seconds % 60.0)
}

/// Returns how long the CPUs of the host have been busy. The times of our child processes would lack the daemons that
/// tests start, such as the members of a sandbox, because no parent waits for those.
fn read_cpu_seconds() -> Option<f64> {
    parse_busy_seconds(&fs::read_to_string("/proc/stat").ok()?)
}

fn parse_busy_seconds(stat: &str) -> Option<f64> {
    let fields = stat.lines().next()?.split_whitespace().skip(1);
    let ticks: Vec<f64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [user, nice, system, _idle, _waiting_for_io, interrupts, soft_interrupts, ..] = ticks.as_slice() else {
        return None;
    };
    Some((user + nice + system + interrupts + soft_interrupts) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_and_stolen_time_is_not_counted() {
        let stat = "cpu  100 200 300 9000 9000 400 500 9000 0 0\ncpu0 1 2 3 4 5 6 7 8 0 0\n";
        assert_eq!(parse_busy_seconds(stat), Some(15.0));
    }

    #[test]
    fn later_task_continues_the_table_with_the_failed_stages() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("times");

        let mut first = StageTimes::open(Some(file.clone())).unwrap();
        first.measure("build", || Ok(())).unwrap();
        assert_eq!(first.measure("smoke tests", || Err(Error::new("failed"))).unwrap_err().message, "failed");

        let second = StageTimes::open(Some(file)).unwrap();
        assert_eq!(second.stages.len(), 2);
        assert_eq!(second.stages, first.stages);
    }

    #[test]
    fn table_ends_with_the_total() {
        let format_rows = |lines: &str| {
            let stages = lines.lines().filter_map(StageTime::parse).collect();
            let table = StageTimes { stages, shared_file: None }.format_table();
            table.lines().skip(1).map(str::to_owned).collect::<Vec<_>>()
        };

        let expected = ["   1:00     1:59  build", "  61:05   120:00  tests", "  62:05   121:59  total"];
        assert_eq!(format_rows("build\t59.7\t119\ntests\t3665\t7200\n"), expected);
        assert_eq!(format_rows("build\t5\t\n"), ["   0:05  unknown  build", "   0:05  unknown  total"]);
    }
}
