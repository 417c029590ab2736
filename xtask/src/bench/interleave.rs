//! Compares the CPU time of a short and a long command. The speed of a shared host changes within seconds, so runs that
//! follow one another can differ by a quarter. Here the commands take turns in time slices, and one is paused while the
//! other runs.

use std::io::Read;
use std::process::{Child, Command, Output, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::measure::{MEMORY_READ_INTERVAL, read_cpu_time, read_peak_memory, spawn};
use super::run::{check_exit_code, sleep};
use crate::error::{Error, Result};
use crate::process;

pub(super) const TIME_SLICE: Duration = Duration::from_millis(100);

/// The mean CPU time of a command's runs in seconds, and their highest memory in megabytes.
#[derive(Debug)]
pub(super) struct CpuCost {
    pub(super) time: f64,
    pub(super) memory: f64,
}

/// Runs the long command once, and repeats the short one meanwhile, in every third time slice. `prepare` is called
/// before each run.
pub(super) fn run_interleaved(
    commands: [Command; 2],
    prepare: impl Fn(&Command) -> Result<()>,
) -> Result<[CpuCost; 2]> {
    let [mut short, mut long] = commands.map(SlicedCommand::new);
    while long.runs == 0 || short.paused.is_some() {
        short.run_slice(&prepare)?;
        for _ in 0..2 {
            if long.runs == 0 {
                long.run_slice(&prepare)?;
            }
        }
    }
    Ok([short, long].map(|done| CpuCost { time: done.total_cpu / f64::from(done.runs), memory: done.memory }))
}

struct SlicedCommand {
    command: Command,
    paused: Option<PausedRun>,
    runs: u32,
    total_cpu: f64,
    memory: f64,
}

impl SlicedCommand {
    fn new(mut command: Command) -> Self {
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        SlicedCommand { command, paused: None, runs: 0, total_cpu: 0.0, memory: 0.0 }
    }

    /// Continues the paused run, or starts another one.
    fn run_slice(&mut self, prepare: impl Fn(&Command) -> Result<()>) -> Result<()> {
        let mut run = match self.paused.take() {
            Some(run) => run.send_signal("CONT").map(|()| run)?,
            None => prepare(&self.command).and_then(|()| PausedRun::start(&mut self.command))?,
        };
        let started = Instant::now();
        let cpu_before = read_cpu_time("self")?.children;
        loop {
            self.memory = self.memory.max(read_peak_memory(run.child.id()).unwrap_or_default());
            let status =
                run.child.try_wait().map_err(|error| Error::new(format!("cannot wait for a command: {error}")))?;
            if let Some(status) = status {
                self.total_cpu += read_cpu_time("self")?.children - cpu_before;
                self.runs += 1;
                let stderr = run.stderr.take().and_then(|reader| reader.join().ok()).unwrap_or_default();
                return check_exit_code(&self.command, &Output { status, stdout: Vec::new(), stderr }, 0);
            }
            if started.elapsed() >= TIME_SLICE {
                return self.paused.insert(run).send_signal("STOP");
            }
            sleep(MEMORY_READ_INTERVAL.as_secs_f64());
        }
    }
}

/// A process that is killed on drop, because a paused one would stay forever.
struct PausedRun {
    child: Child,
    stderr: Option<JoinHandle<Vec<u8>>>,
}

impl PausedRun {
    fn start(command: &mut Command) -> Result<Self> {
        let mut child = spawn(command)?;
        let stderr = child.stderr.take().map(|mut pipe| {
            std::thread::spawn(move || {
                let mut bytes = Vec::new();
                let _ = pipe.read_to_end(&mut bytes);
                bytes
            })
        });
        Ok(PausedRun { child, stderr })
    }

    fn send_signal(&self, name: &str) -> Result<()> {
        process::run(Command::new("sh").args(["-c", &format!("kill -{name} {}", self.child.id())]))
    }
}

impl Drop for PausedRun {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn run_scripts(scripts: [&str; 2]) -> Result<[CpuCost; 2]> {
        let directory = tempfile::tempdir().unwrap();
        let commands = scripts.map(|script| {
            let mut command = Command::new("sh");
            command.args(["-c", script]).current_dir(&directory);
            command
        });
        run_interleaved(commands, |_| Ok(()))
    }

    #[test]
    fn short_command_is_repeated_during_the_long_one() {
        let wait_for_runs =
            "x=$(head -c 64000000 /dev/zero | tr '\\0' x); : > runs; until grep -q xxx runs; do sleep 0.1; done";
        let [short, long] = run_scripts(["printf x >> runs", wait_for_runs]).unwrap();
        assert!(long.time > 0.0 && long.memory > 32.0 && short.memory < 32.0, "{short:?} {long:?}");
    }

    #[test]
    fn failure_of_either_command_ends_both() {
        let failing = "sleep 0.3; echo why >&2; exit 3";
        let endless = "exec sleep 3600";
        for scripts in [[failing, endless], [endless, failing]] {
            assert!(run_scripts(scripts).unwrap_err().message.ends_with("\nwhy\n"));
        }
    }
}
