//! Measures commands: time compared with another command, peak memory, and time to the first output.

use std::fs;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::process;

/// Interval for reading the memory of a command. The kernel keeps the peak, so only growth after the last reading is missed.
const MEMORY_READ_INTERVAL: Duration = Duration::from_millis(2);

/// The times of two commands that ran in pairs.
#[derive(Debug, Clone, Copy)]
pub(super) struct PairedTimes {
    /// The median time of the first command.
    pub(super) ours: Duration,
    /// The median time of the second command.
    pub(super) theirs: Duration,
    /// The median of the time ratios, first to second, of all pairs.
    pub(super) ratio: f64,
}

/// Runs two commands alternately, so that other load affects both. The first pair is a warm-up and does not count.
pub(super) fn compare_times(pairs: usize, mut ours: Command, mut theirs: Command) -> Result<PairedTimes> {
    let mut times = Vec::new();
    for _ in 0..=pairs {
        times.push((run_time(&mut ours)?, run_time(&mut theirs)?));
    }
    let times = times.get(1..).unwrap_or_default();
    let ratios = times.iter().map(|(ours, theirs)| ours.as_secs_f64() / theirs.as_secs_f64()).collect();
    Ok(PairedTimes {
        ours: median(times.iter().map(|(ours, _)| *ours).collect(), Duration::cmp),
        theirs: median(times.iter().map(|(_, theirs)| *theirs).collect(), Duration::cmp),
        ratio: median(ratios, f64::total_cmp),
    })
}

/// Returns the median time of a command.
pub(super) fn median_time(runs: usize, mut command: Command) -> Result<Duration> {
    let times = (0..runs).map(|_| run_time(&mut command)).collect::<Result<Vec<_>>>()?;
    Ok(median(times, Duration::cmp))
}

/// Returns the peak memory of a command in bytes; none if the system does not report it.
pub(super) fn peak_memory(mut command: Command) -> Result<Option<u64>> {
    let mut child = start_without_stdin(command.stdout(Stdio::null()))?;
    let status = format!("/proc/{}/status", child.id());
    let (waits, ended) = mpsc::channel::<()>();
    let waiter = thread::spawn(move || {
        let status = child.wait();
        drop(waits);
        status
    });
    let mut peak = None;
    while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(MEMORY_READ_INTERVAL) {
        peak = peak.max(read_peak_memory(&status));
    }
    let status = waiter.join().map_err(|_| Error::new("the thread that waits for the command panicked"))?;
    process::check_status(&command, status.map_err(|error| Error::new(error.to_string()))?)?;
    Ok(peak)
}

/// Returns the median time until a command writes its first byte. Kills the command afterwards.
pub(super) fn time_to_first_output(runs: usize, mut command: Command) -> Result<Duration> {
    let once = |command: &mut Command| {
        let started = Instant::now();
        let mut child = start_without_stdin(command.stdout(Stdio::piped()))?;
        let read = child.stdout.take().map(|mut out| out.read_exact(&mut [0]));
        let took = started.elapsed();
        // The command may have exited already.
        let _ = child.kill().and_then(|()| child.wait());
        match read {
            Some(Ok(())) => Ok(took),
            _ => Err(Error::new(format!("`{}` produced no output", process::command_line(command)))),
        }
    };
    let times = (0..runs).map(|_| once(&mut command)).collect::<Result<Vec<_>>>()?;
    Ok(median(times, Duration::cmp))
}

fn run_time(command: &mut Command) -> Result<Duration> {
    let started = Instant::now();
    let status = start_without_stdin(command.stdout(Stdio::null()))?.wait();
    let took = started.elapsed();
    process::check_status(command, status.map_err(|error| Error::new(error.to_string()))?)?;
    Ok(took)
}

fn start_without_stdin(command: &mut Command) -> Result<Child> {
    command.stdin(Stdio::null()).spawn().map_err(|error| process::start_error(command, &error))
}

/// Reads the peak memory of a process, in bytes.
fn read_peak_memory(status: &str) -> Option<u64> {
    let text = fs::read_to_string(status).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes * 1024)
}

/// Returns the median, which a few slow runs do not change.
fn median<T: Copy + Default>(mut values: Vec<T>, order: fn(&T, &T) -> std::cmp::Ordering) -> T {
    values.sort_by(order);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn median_ignores_an_outlier() {
        assert_eq!(median(vec![3, 900, 1, 2, 4], i32::cmp), 3);
    }

    #[test]
    fn compare_measures_pairs_and_reports_failures() {
        let pair = compare_times(3, sh("exit 0"), sh("head -c 30000000 /dev/zero | sha256sum")).unwrap();
        assert!(pair.ours < pair.theirs && pair.ratio < 1.0, "{pair:?}");
        assert!(compare_times(1, sh("exit 0"), sh("exit 3")).is_err());
        assert!(peak_memory(sh("exit 3")).is_err());
        assert!(time_to_first_output(1, sh("exit 0")).is_err());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn peak_memory_includes_a_large_allocation() {
        // The sleep keeps the memory allocated until the next reading.
        let keeps = |bytes: u64| {
            peak_memory(sh(&format!("x=$(head -c {bytes} /dev/zero | tr '\\0' x); sleep 0.3"))).unwrap().unwrap()
        };
        assert!(keeps(64 << 20) >= keeps(1) + (32 << 20));
    }

    #[test]
    fn first_output_does_not_wait_for_the_end() {
        let took = time_to_first_output(1, sh("echo begin; exec sleep 60")).unwrap();
        assert!(took < Duration::from_secs(30));
    }
}
