//! `cargo xtask bench`: compares time and memory with etcdctl and etcdutl, and checks the performance targets.

mod files;
mod measure;
mod report;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cluster::{self, TaskCluster};
use crate::error::{Error, Result};
use crate::interrupts::ReceivedSignal;
use crate::process;
use crate::program_runner::ProgramRunner;
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, format_elapsed, print_progress};
use crate::version::ProgramVersion;
use crate::workspace::{self, BuildProfile};
use measure::{compare_times, median_time, peak_memory, time_to_first_output};
use report::BenchReport;

/// The versions to measure reads with: 3.6 reads in pages, 3.7 streams.
const MINORS: [&str; 2] = ["3.6", "3.7"];
/// The size of each value in bytes.
const VALUE: usize = 500;
/// The size of each binary value, which is that of an average Kubernetes object.
const BINARY_VALUE: usize = 2690;
const MEGABYTE: u64 = 1_000_000;

/// The amount of data and the number of runs.
#[derive(Debug, Clone, Copy)]
struct BenchSize {
    keys: usize,
    /// Number of paired runs for measurements that take seconds.
    long: usize,
    /// Number of paired runs for measurements that take milliseconds.
    short: usize,
    /// Number of calls in one nu process.
    calls: usize,
}

const FULL: BenchSize = BenchSize { keys: 1_000_000, long: 5, short: 41, calls: 301 };
const QUICK: BenchSize = BenchSize { keys: 20_000, long: 3, short: 11, calls: 51 };

/// Runs all measurements and prints a table. A missed bound is an error only with `--check`.
pub(crate) fn run(settings: &TaskSettings, options: &[&str]) -> Result<()> {
    let known = ["--quick", "--check"];
    if let Some(unknown) = options.iter().find(|option| !known.contains(option)) {
        return Err(Error::usage_error(&format!(
            "unknown option `{unknown}`; `bench` accepts {}",
            known.join(" and ")
        )));
    }
    let size = if options.contains(&"--quick") { QUICK } else { FULL };
    setup::run(settings, SetupScope::Test)?;
    print_progress("build", "building the workspace for release; the first build takes a few minutes");
    let programs = workspace::build_programs(settings, BuildProfile::Release)?;
    let home = settings.cache.join("bench");
    let loader = cluster::build_key_writer(settings, &home)?;
    let mut runner = ProgramRunner::new(settings, programs, &home)?;
    runner.set_env("XDG_STATE_HOME", home.join("state"));
    let bench = BenchRun { settings, runner, home, loader, size, interrupts: ReceivedSignal::record_signals()? };
    let started = Instant::now();
    let mut report = BenchReport::default();
    bench.measure_calls(&mut report)?;
    for minor in MINORS {
        bench.measure_reads(&mut report, setup::etcd::built_version(minor)?)?;
    }
    bench.measure_binary_values(&mut report)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    println!("\n{}", report.format_table());
    println!(
        "Medians of paired runs. `theirs` is etcdctl unless the row names another tool. One member with TLS and {} keys with \
         values of {VALUE} bytes; calls on three members of 3.6; nu {}, {cores} cores, {}.",
        size.keys,
        setup::nu::VERSION,
        format_elapsed(started)
    );
    match report.count_missed_bounds() {
        0 => println!("Every bound is met."),
        missed if options.contains(&"--check") => return Err(Error::new(format!("{missed} bounds are missed"))),
        missed => println!("{missed} bounds are missed."),
    }
    Ok(())
}

struct BenchRun<'a> {
    settings: &'a TaskSettings,
    runner: ProgramRunner,
    home: PathBuf,
    loader: PathBuf,
    size: BenchSize,
    interrupts: ReceivedSignal,
}

impl BenchRun<'_> {
    fn start_cluster(&self, version: ProgramVersion, members: usize) -> Result<TaskCluster<'_>> {
        print_progress(&format!("etcd {version}"), &format!("starting a {members}-member cluster"));
        TaskCluster::start(self.settings, &self.runner, &self.home.join("state"), version, members)
    }

    /// Measures short calls to three members.
    fn measure_calls(&self, report: &mut BenchReport) -> Result<()> {
        let cluster = self.start_cluster(setup::etcd::built_version("3.6")?, 3)?;
        let commands = format!(
            "1..20 | each {{ etcd health }} | ignore; 1..{} | each {{ timeit {{ etcd health | ignore }} }} | math median | into int",
            self.size.calls
        );
        let median = process::read_output(&mut cluster.nu_command(&commands))?;
        let median = median.trim().parse().map_err(|_| Error::new(format!("nu measured {median:?}")))?;
        report.add_time("warm `etcd health` in nu".to_owned(), Duration::from_nanos(median), Duration::from_millis(3));
        self.interrupts.check_not_interrupted()?;
        let theirs = cluster.etcdctl_command(&["endpoint", "health", "--cluster"]);
        let pair = compare_times(self.size.short, cluster.cli_command(&["health"]), theirs)?;
        report.add_comparison("whole `etcdsh health`".to_owned(), pair, Some(1.0));
        self.interrupts.check_not_interrupted()
    }

    /// Measures reads and snapshots of a member with a large database.
    fn measure_reads(&self, report: &mut BenchReport, version: ProgramVersion) -> Result<()> {
        let cluster = self.start_cluster(version, 1)?;
        let started = Instant::now();
        cluster.write_keys(&self.loader, self.size.keys, VALUE, false)?;
        print_progress(
            &format!("etcd {version}"),
            &format!("{} keys written in {}", self.size.keys, format_elapsed(started)),
        );
        let keys = [
            ("keys", &["keys"][..], "etcd keys | length", &["get", "", "--prefix"][..], 1.0),
            (
                "keys, without values",
                &["keys", "--keys-only"],
                "etcd keys --keys-only | length",
                &["get", "", "--prefix", "--keys-only"],
                1.1,
            ),
        ];
        for (what, ours, nu, theirs, bound) in keys {
            let pair = compare_times(self.size.long, cluster.cli_command(ours), cluster.etcdctl_command(theirs))?;
            report.add_comparison(format!("{version} {what}"), pair, Some(bound));
            self.interrupts.check_not_interrupted()?;
            let (our_peak, their_peak) =
                (peak_memory(cluster.cli_command(ours))?, peak_memory(cluster.etcdctl_command(theirs))?);
            report.add_memory(format!("{version} {what}: memory"), our_peak, their_peak, 64 * MEGABYTE);
            let first = time_to_first_output(self.size.long, cluster.cli_command(ours))?;
            report.add_time(format!("{version} {what}: first row"), first, Duration::from_millis(300));
            self.interrupts.check_not_interrupted()?;
            report.add_time_without_bound(
                format!("{version} {what}: through nu, `| length`"),
                median_time(3, cluster.nu_command(nu))?,
            );
            self.interrupts.check_not_interrupted()?;
        }
        self.measure_snapshots(report, &cluster, version)
    }

    /// Measures binary values through Nushell, such as Kubernetes objects.
    fn measure_binary_values(&self, report: &mut BenchReport) -> Result<()> {
        let cluster = self.start_cluster(setup::etcd::built_version("3.6")?, 1)?;
        let keys = self.size.keys / 10;
        cluster.write_keys(&self.loader, keys, BINARY_VALUE, true)?;
        let what = format!("{} MB of binary values through nu, `| length`", keys * BINARY_VALUE / 1_000_000);
        let time = median_time(3, cluster.nu_command("etcd keys | length"))?;
        report.add_time(what, time, Duration::from_secs(5));
        self.interrupts.check_not_interrupted()
    }

    fn measure_snapshots(
        &self,
        report: &mut BenchReport,
        cluster: &TaskCluster<'_>,
        version: ProgramVersion,
    ) -> Result<()> {
        let (ours, theirs) = (self.home.join("ours.db"), self.home.join("theirs.db"));
        let save = || cluster.cli_command(&["snapshot", "save", &ours.display().to_string(), "--force"]);
        let other = || cluster.etcdctl_command(&["snapshot", "save", &theirs.display().to_string()]);
        let pair = compare_times(self.size.long, save(), other())?;
        report.add_comparison(format!("{version} snapshot save, {} MB", file_megabytes(&ours)?), pair, Some(1.05));
        self.interrupts.check_not_interrupted()?;
        // The memory of an idle process does not count as growth.
        let idle = peak_memory(cluster.cli_command(&["health"]))?;
        let growth = peak_memory(save())?.zip(idle).map(|(save, idle)| save.saturating_sub(idle));
        report.add_memory(
            format!("{version} snapshot save: memory growth"),
            growth,
            peak_memory(other())?,
            32 * MEGABYTE,
        );
        self.measure_files(report, version, &ours)?;
        for file in [&ours, &theirs] {
            fs::remove_file(file).map_err(Error::io_error("remove", file))?;
        }
        self.interrupts.check_not_interrupted()
    }
}

fn file_megabytes(file: &Path) -> Result<u64> {
    Ok(file.metadata().map_err(Error::io_error("read the size of", file))?.len() / MEGABYTE)
}
