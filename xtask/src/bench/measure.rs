//! Measures the time, the CPU time and the memory of processes. Times are in seconds, and memory is in megabytes.

use std::fmt::Display;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::read_file;
use super::run::{check_exit_code, ensure};
use crate::error::{Error, Result};
use crate::process;

/// The kernel keeps the peak of the memory, so only growth after the last reading is missed.
pub(super) const MEMORY_READ_INTERVAL: Duration = Duration::from_millis(5);

/// The cost of all runs of a command.
#[derive(Debug, Default)]
pub(super) struct CommandCost {
    pub(super) times: Vec<f64>,
    pub(super) memory: f64,
}

impl CommandCost {
    /// Runs the command once more.
    pub(super) fn add_run(&mut self, command: &mut Command, expected_code: i32) -> Result<()> {
        let started = Instant::now();
        let child = spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()))?;
        let id = child.id();
        let (sender, ended) = mpsc::channel();
        std::thread::spawn(move || sender.send((child.wait_with_output(), started.elapsed())));
        let (output, took) = loop {
            self.memory = self.memory.max(read_peak_memory(id).unwrap_or_default());
            match ended.recv_timeout(MEMORY_READ_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                Ok((Ok(output), took)) => break (output, took),
                failure => return Err(Error::new(format!("cannot wait for a command: {failure:?}"))),
            }
        };
        self.times.push(took.as_secs_f64());
        check_exit_code(command, &output, expected_code)
    }

    pub(super) fn median_time(&self) -> f64 {
        find_median(self.times.iter().copied())
    }
}

/// Returns the median time until a command writes its first byte. Kills the command afterwards.
pub(super) fn time_first_output(runs: usize, mut command: Command) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..runs {
        let started = Instant::now();
        let mut child = spawn(command.stdout(Stdio::piped()))?;
        let has_output = child.stdout.as_mut().is_some_and(|out| out.read_exact(&mut [0]).is_ok());
        times.push(started.elapsed().as_secs_f64());
        // The command may have exited already.
        let _ = child.kill().and_then(|()| child.wait());
        ensure(has_output, &format!("`{}` produced no output", process::command_line(&command)))?;
    }
    Ok(find_median(times))
}

pub(super) fn spawn(command: &mut Command) -> Result<Child> {
    command.stdin(Stdio::null()).spawn().map_err(|error| process::start_error(command, &error))
}

/// Time in user and in kernel mode.
pub(super) struct CpuTime {
    pub(super) own: f64,
    /// Of the children that were reaped.
    pub(super) children: f64,
}

pub(super) fn read_cpu_time(process: impl Display) -> Result<CpuTime> {
    let stat = read_file(format!("/proc/{process}/stat"))?;
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let sum = |first| fields.clone().skip(first).take(2).flat_map(str::parse::<f64>).sum::<f64>() / 100.0;
    Ok(CpuTime { own: sum(11), children: sum(13) })
}

/// Returns none if the process has exited.
pub(super) fn read_peak_memory(process: u32) -> Option<f64> {
    let peak = read_field(&format!("/proc/{process}/status"), "VmHWM")?;
    Some(peak.strip_suffix(" kB")?.parse::<f64>().ok()? * 1024.0 / 1e6)
}

/// Reads the value of a line `name: value`.
pub(super) fn read_field(file: &str, name: &str) -> Option<String> {
    read_file(file).ok()?.lines().find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1.trim().to_owned()))
}

pub(super) fn find_median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn sh(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn failed_command_is_an_error_with_its_message() {
        let error = CommandCost::default().add_run(&mut sh("echo why >&2; exit 3"), 0).unwrap_err();
        assert!(error.message.ends_with("\nwhy\n"), "{error}");
        assert!(time_first_output(1, sh("exit 0")).is_err());
    }

    #[test]
    fn cost_includes_memory_and_time() {
        let mut cost = CommandCost::default();
        cost.add_run(&mut sh("x=$(head -c 64000000 /dev/zero | tr '\\0' x); sleep 0.3"), 0).unwrap();
        assert!(cost.memory > 32.0 && cost.median_time() >= 0.3, "{cost:?}");
    }

    #[test]
    fn first_output_does_not_wait_for_the_end() {
        assert!(time_first_output(1, sh("echo begin; exec sleep 120")).unwrap() < 120.0);
    }
}
