//! What runs beside the measured commands: a cluster, its writers, `backup follow`, object storage and slow links.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Instant, UNIX_EPOCH};

use super::measure::{read_peak_memory, spawn};
use super::read_file;
use super::run::{BenchRun, ensure, read_column, read_number, read_trimmed, sleep};
use crate::cluster::{NAME, TaskCluster};
use crate::error::{Error, Result};
use crate::setup;

/// The access key and the secret key of the object storage.
const S3_KEY: &str = "benchmark-key";

/// A process that is killed on drop.
pub(super) struct BackgroundProcess {
    child: Child,
    log: &'static str,
}

impl BackgroundProcess {
    pub(super) fn start(command: &mut Command, log: &'static str) -> Result<Self> {
        let files = File::create(log).and_then(|file| Ok((file.try_clone()?, file)));
        let (stdout, stderr) = files.map_err(Error::io_error("create", Path::new(log)))?;
        Ok(Self { child: spawn(command.stdout(stdout).stderr(stderr))?, log })
    }

    /// Fails if the process has exited.
    pub(super) fn read_peak_memory(&self) -> Result<f64> {
        let exited = || Error::new(format!("a process exited early: {}", read_file(self.log).unwrap_or_default()));
        read_peak_memory(self.child.id()).ok_or_else(exited)
    }

    /// Waits until `find` finds something in the output.
    pub(super) fn wait_for<T>(&self, bench: &BenchRun, find: impl Fn(&str) -> Option<T>) -> Result<T> {
        bench.wait_until(|| {
            if let Err(exited) = self.read_peak_memory() {
                return Ok(Err(exited));
            }
            let log = read_file(self.log)?;
            let last = log.lines().next_back().unwrap_or_default();
            find(&log).map(Ok).ok_or_else(|| Error::new(format!("timed out waiting for {}: {last}", self.log)))
        })?
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

pub(super) struct AcknowledgedWrite {
    /// The Unix time of the response.
    pub(super) time: f64,
    pub(super) latency: f64,
    pub(super) revision: f64,
}

/// A cluster, and the commands that use it.
pub(super) struct BenchCluster<'a> {
    pub(super) bench: &'a BenchRun,
    pub(super) sandbox: TaskCluster<'a>,
    /// The address at which commands find `s3://bucket`.
    pub(super) storage: Option<SocketAddr>,
    minor: &'a str,
}

impl<'a> BenchCluster<'a> {
    pub(super) fn start(bench: &'a BenchRun, minor: &'a str, members: usize) -> Result<Self> {
        Self::start_named(bench, NAME, minor, members)
    }

    pub(super) fn start_named(bench: &'a BenchRun, name: &'static str, minor: &'a str, members: usize) -> Result<Self> {
        // 3.4 is not built from source.
        let version = setup::etcd::built_version(minor).map_or_else(|_| minor.to_owned(), |built| built.to_string());
        let sandbox = TaskCluster::start(&bench.runner, &bench.home.join("state"), name, version, members)?;
        Ok(Self { bench, sandbox, storage: None, minor })
    }

    /// Returns the command for a line of words, connected to this cluster. `./load` is the tool that writes keys.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = self.bench.command_for_version(self.minor, line);
        if line.starts_with("etcdsh sandbox") {
            command.args(["--name", self.sandbox.name]);
        } else if line.starts_with("etcdsh") {
            command.env("ETCDSH_PROFILE", self.sandbox.name);
        } else {
            command.env("ETCDCTL_ENDPOINTS", self.sandbox.urls.join(",")).envs(self.sandbox.list_tls_files());
            // `get` ignores the variable for the timeout.
            command.args(line.starts_with("etcdctl").then_some("--command-timeout=10m"));
        }
        if let Some(address) = self.storage {
            command.env("AWS_ENDPOINT_URL", format!("http://{address}")).env("AWS_REGION", "us-east-1");
            command.env("AWS_ACCESS_KEY_ID", S3_KEY).env("AWS_SECRET_ACCESS_KEY", S3_KEY);
        }
        command
    }

    pub(super) fn nu_command(&self, script: &str) -> Command {
        let mut nu = self.bench.runner.nu_command(["--no-std-lib", "-c", script]);
        nu.env("ETCDSH_PROFILE", self.sandbox.name);
        nu
    }

    pub(super) fn run(&self, line: &str) -> Result<String> {
        read_trimmed(self.command(line))
    }

    /// Returns `column` of those rows of an etcdsh command in which the column `key` has this value.
    pub(super) fn find_cells(&self, line: &str, [key, value]: [&str; 2], column: &str) -> Result<Vec<String>> {
        let rows = read_column(self.command(line), &format!("{key},{column}"))?;
        Ok(rows.iter().filter_map(|row| row.strip_prefix(value)?.strip_prefix(',')).map(str::to_owned).collect())
    }

    /// Like [`find_cells`](Self::find_cells), for the first such row.
    pub(super) fn find_cell(&self, line: &str, row: [&str; 2], column: &str) -> Result<String> {
        let first = self.find_cells(line, row, column)?.into_iter().next();
        first.ok_or_else(|| Error::new(format!("`{line}` has no row with {}", row.join(" "))))
    }

    pub(super) fn read_revision(&self) -> Result<u32> {
        let fields = self.run("etcdctl get none -w fields")?;
        let revision = fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")?.parse().ok());
        revision.ok_or_else(|| Error::new(format!("etcdctl printed no revision: {fields}")))
    }

    /// Starts object storage with an empty `s3://bucket`, whose objects are files in `objects/bucket`.
    pub(super) fn start_storage(&mut self) -> Result<(BackgroundProcess, SocketAddr)> {
        let (_, address) = listen()?;
        self.run("rm -rf objects attributes")?;
        self.run("mkdir -p objects/bucket attributes")?;
        let mut command =
            self.command(&format!("versitygw --access {S3_KEY} --secret {S3_KEY} --quiet --port {address}"));
        command.args(["posix", "--sidecar"]).args(["attributes", "objects"].map(|name| self.bench.home.join(name)));
        let server = BackgroundProcess::start(&mut command, "storage.log")?;
        server.wait_for(self.bench, |_| TcpStream::connect(address).ok())?;
        self.storage = Some(address);
        Ok((server, address))
    }

    /// Starts `backup follow` on a new location, and waits for its base snapshot.
    pub(super) fn start_follow(&self, arguments: &str) -> Result<BackgroundProcess> {
        let mut command = self.command(&format!("etcdsh backup follow {arguments}"));
        let follow = BackgroundProcess::start(&mut command, "follow.log")?;
        follow.wait_for(self.bench, |log| log.find("saved the base"))?;
        Ok(follow)
    }

    /// Writes keys into the empty cluster, and records each as an event in the backup location `log`.
    pub(super) fn write_with_change_log(&self, keys: u32, options: &str) -> Result<()> {
        self.run("rm -rf log")?;
        let follow = self.start_follow(&format!("log --max-lag {keys}"))?;
        self.run(&format!("./load -keys {keys} {options}"))?;
        let revision = f64::from(self.read_revision()?);
        self.bench.wait_until(|| {
            let stored = read_number(self.command_on_other_host("etcdsh backup list log"), "restorable_revision")?;
            ensure(stored >= revision, "`backup follow` did not catch up")
        })?;
        drop(follow);
        let events = read_number(self.command("etcdsh backup extract log extracted.db --force"), "changes")?;
        ensure(events >= f64::from(keys), &format!("the change log has only {events} of {keys} events"))
    }

    /// Returns a command that knows neither the cluster nor the events that `backup follow` has not stored yet.
    pub(super) fn command_on_other_host(&self, line: &str) -> Command {
        let mut command = self.command(line);
        command.env_remove("ETCDSH_PROFILE").env("XDG_STATE_HOME", self.bench.home.join("other-host"));
        command
    }

    /// Writes keys at a rate, from before `work` until after it. Returns the writes in the order of their responses.
    pub(super) fn write_during(&self, rate: u32, work: impl FnOnce() -> Result<()>) -> Result<Vec<AcknowledgedWrite>> {
        let parse = |line: &str| {
            let mut numbers = line.strip_suffix('\n')?.split(' ').map(|word| word.parse().ok());
            Some(AcknowledgedWrite { time: numbers.next()??, latency: numbers.next()??, revision: numbers.next()?? })
        };
        let writer = BackgroundProcess::start(&mut self.command(&format!("./load -rate {rate}")), "writes.log")?;
        let wait_for_write = || {
            let now = read_unix_time();
            writer.wait_for(self.bench, |log| {
                log.split_inclusive('\n').rev().find_map(parse).filter(|last| last.time > now)
            })
        };
        let first = wait_for_write()?;
        work()?;
        let last = wait_for_write()?;
        let mut writes: Vec<_> = read_file(writer.log)?.split_inclusive('\n').filter_map(parse).collect();
        writes.retain(|write| (first.time..=last.time).contains(&write.time));
        writes.sort_by(|one, other| one.time.total_cmp(&other.time));
        Ok(writes)
    }
}

/// Returns the writes per second. An overloaded cluster acknowledges fewer than were asked for.
pub(super) fn compute_rate(writes: &[AcknowledgedWrite]) -> f64 {
    writes.first().zip(writes.last()).map_or(0.0, |(first, last)| writes.len() as f64 / (last.time - first.time))
}

pub(super) fn read_unix_time() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

pub(super) fn listen() -> Result<(TcpListener, SocketAddr)> {
    let bound = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr().map(|at| (listener, at)));
    bound.map_err(|error| Error::new(format!("cannot listen on a free port: {error}")))
}

/// Starts a proxy whose connections share a number of megabytes per second. It runs until this process exits.
pub(super) fn start_slow_link(target: SocketAddr, rate: f64) -> Result<SocketAddr> {
    let (listener, address) = listen()?;
    let started = Instant::now();
    let free_at = Arc::new(Mutex::new(0.0_f64));
    let forward = move |mut from: &TcpStream, mut to: &TcpStream| -> io::Result<()> {
        to.set_nodelay(true)?;
        let mut buffer = vec![0; 1 << 18];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let now = started.elapsed().as_secs_f64();
            let mut free_at = free_at.lock().unwrap_or_else(PoisonError::into_inner);
            // A link has a queue, and goes on sending while this thread waits for a CPU.
            *free_at = free_at.max(now - 0.01) + length as f64 / 1e6 / rate;
            let delay = *free_at - now;
            drop(free_at);
            sleep(delay);
            to.write_all(buffer.split_at(length).0)?;
        }
        to.shutdown(Shutdown::Write)
    };
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let client = Arc::new(listener.accept()?.0);
            let Ok(server) = TcpStream::connect(target).map(Arc::new) else { continue };
            for (from, to) in [(Arc::clone(&client), Arc::clone(&server)), (server, client)] {
                let forward = forward.clone();
                std::thread::spawn(move || forward(&from, &to));
            }
        }
    });
    Ok(address)
}
