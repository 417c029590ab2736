//! The scratch directory and the commands of a benchmark run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use super::BenchSize;
use super::measure::CommandCost;
use crate::cache::{self, LockedCache, remove_if_exists};
use crate::error::{Error, Result};
use crate::interrupts::ReceivedSignal;
use crate::program_runner::ProgramRunner;
use crate::settings::TaskSettings;
use crate::workspace::BuiltPrograms;
use crate::{cluster, process, setup};

pub(super) const MINIMAL_PLUGIN: &str = "nu_plugin_minimal";

/// A run, whose directory is the current one. It is deleted on drop.
pub(super) struct BenchRun {
    pub(super) runner: ProgramRunner,
    pub(super) home: PathBuf,
    pub(super) minimal_plugin: PathBuf,
    pub(super) size: BenchSize,
    pub(super) interrupts: ReceivedSignal,
    cache: PathBuf,
    _lock: fs::File,
}

impl BenchRun {
    pub(super) fn prepare(settings: &TaskSettings, programs: BuiltPrograms, size: BenchSize) -> Result<Self> {
        let home = settings.cache.join("bench");
        let lock = fs::File::create(home.with_extension("lock")).map_err(Error::io_error("lock", &home))?;
        lock.try_lock().map_err(|_| Error::new("another benchmark is running; wait until it ends"))?;
        let minimal_plugin = programs.directory.join(MINIMAL_PLUGIN);
        let mut runner = ProgramRunner::new(settings, programs, &home)?;
        runner.set_env("HOME", &home);
        runner.set_env("XDG_STATE_HOME", home.join("state"));
        runner.set_env("ETCDSH_SYSTEM_CONFIG", home.join("system.toml"));
        runner.set_env("ETCDSH_DISCOVERY", "off");
        // A killed run leaves its clusters and its files.
        for name in [cluster::NAME, cluster::SECOND_NAME] {
            cluster::stop_cluster(&runner, name)?;
        }
        remove_if_exists(&home)?;
        fs::create_dir(&home).map_err(Error::io_error("create", &home))?;
        let mut build = Command::new(setup::go::install(settings, &LockedCache::open(&settings.cache)?)?);
        build.args(["build", "-trimpath", "-o"]).arg(&home).arg("./load");
        build.current_dir(settings.root.join("xtask/etcd/3.6")).env("CGO_ENABLED", "0").env("GOWORK", "off");
        process::run(&mut build)?;
        std::env::set_current_dir(&home).map_err(Error::io_error("enter", &home))?;
        let interrupts = ReceivedSignal::record_signals()?;
        Ok(Self { runner, home, minimal_plugin, size, interrupts, cache: settings.cache.clone(), _lock: lock })
    }

    /// Deletes what a subject has left, such as its journals and its default profile, which would affect the next one.
    pub(super) fn clear_home(&self) -> Result<()> {
        for entry in fs::read_dir(&self.home).map_err(Error::io_error("list", &self.home))? {
            let path = entry.map_err(Error::io_error("list", &self.home))?.path();
            if !path.ends_with("load") {
                remove_if_exists(&path)?;
            }
        }
        Ok(())
    }

    /// Returns the command for a line of words. The user's variables are not passed on: they could select a real
    /// bucket.
    pub(super) fn command(&self, line: &str) -> Command {
        self.command_for_version("3.6", line)
    }

    /// Like [`command`](Self::command), with etcdctl and etcdutl of a minor version.
    pub(super) fn command_for_version(&self, minor: &str, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        let etcd = setup::etcd::built_version(minor).map(|version| cache::etcd_dir(&self.cache, version));
        let mut cached = etcd.into_iter().chain([self.cache.join("tools")]).map(|directory| directory.join(name));
        let mut command = Command::new(cached.find(|file| file.exists()).unwrap_or_else(|| name.into()));
        let own = self.runner.program_command(Path::new(name));
        command.args(words).env_clear().envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    /// Runs a line of words, and returns its trimmed output.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        read_trimmed(self.command(line))
    }

    /// Runs the commands in turn, so that other load affects all of them. Some may only prepare the next one.
    pub(super) fn measure<const N: usize>(&self, runs: usize, mut commands: [Command; N]) -> Result<[CommandCost; N]> {
        let mut costs = std::array::from_fn(|_| CommandCost::default());
        for _ in 0..runs {
            for (command, cost) in commands.iter_mut().zip(&mut costs) {
                self.interrupts.check_not_interrupted()?;
                cost.add_run(command, 0)?;
            }
        }
        Ok(costs)
    }

    /// Repeats a check until it succeeds. After five minutes, returns its error.
    pub(super) fn wait_until<T>(&self, mut check: impl FnMut() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            match check() {
                Err(_) if started.elapsed() < Duration::from_secs(300) => self.pause(0.25)?,
                result => return result,
            }
        }
    }

    pub(super) fn pause(&self, seconds: f64) -> Result<()> {
        sleep(seconds);
        self.interrupts.check_not_interrupted()
    }
}

impl Drop for BenchRun {
    fn drop(&mut self) {
        if let Err(error) = remove_if_exists(&self.home) {
            eprintln!("warning: {error}");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a load and a slow link last for a given time")]
pub(super) fn sleep(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds.max(0.0)));
}

/// Runs a command, and returns its trimmed output.
pub(super) fn read_trimmed(mut command: Command) -> Result<String> {
    let output = command.output().map_err(|error| process::start_error(&command, &error))?;
    check_exit_code(&command, &output, 0)?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// An error has all of the output, because a run is expensive to repeat.
pub(super) fn check_exit_code(command: &Command, output: &Output, expected: i32) -> Result<()> {
    if output.status.code() == Some(expected) {
        return Ok(());
    }
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    Err(Error::new(format!("`{}` ended with {}\n{stdout}{stderr}", process::command_line(command), output.status)))
}

/// Runs an etcdsh command, and returns the values of one column.
pub(super) fn read_column(mut command: Command, column: &str) -> Result<Vec<String>> {
    command.args(["-o", "csv", "--no-header", "--columns", column]);
    Ok(read_trimmed(command)?.lines().map(str::to_owned).collect())
}

/// Runs an etcdsh command, and returns the highest number in a column.
pub(super) fn read_number(command: Command, column: &str) -> Result<f64> {
    let values = read_column(command, column)?;
    let highest = values.iter().filter_map(|value| value.parse().ok()).reduce(f64::max);
    highest.ok_or_else(|| Error::new(format!("the column {column} has no number: {values:?}")))
}

pub(super) fn ensure(holds: bool, problem: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::new(problem)) }
}

pub(super) fn write_file(path: impl AsRef<Path>, text: &str) -> Result<()> {
    let path = path.as_ref();
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    created.and_then(|()| fs::write(path, text)).map_err(Error::io_error("write", path))
}

pub(super) fn read_megabytes(file: &str) -> Result<f64> {
    Ok(fs::metadata(file).map_err(Error::io_error("read", Path::new(file)))?.len() as f64 / 1e6)
}
