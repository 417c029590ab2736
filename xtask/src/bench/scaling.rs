//! The CPU time and the memory of the commands that read a file or a change log, at two sizes.

use super::measure::CommandCost;
use super::report::{
    BenchTable, compute_memory_target, format_count, format_memory, format_ratio, format_time, format_with_target,
};
use super::run::{BenchRun, read_trimmed};
use super::servers::BenchCluster;
use crate::error::Result;
use crate::setup::print_progress;

/// The most that ten times the keys may cost.
const FACTOR: f64 = 12.0;
/// The runs with few keys for each run with many.
const SMALL_RUNS: usize = 3;

/// The commands that need the cluster, of which only one runs at a time.
const CLUSTER_COMMANDS: [&str; 3] = ["backup run out", "snapshot verify b.db --live", "snapshot diff a.db --live"];

const FILES: &str = "a.db a.db.age b.db log encrypted-log";

const FILE_COMMANDS: [&str; 24] = [
    "snapshot verify a.db",
    "snapshot verify b.db --against a.db",
    "snapshot status a.db",
    "snapshot restore a.db --data-dir out",
    "snapshot restore a.db --data-dir out --rewrite",
    "snapshot diff a.db b.db",
    "snapshot diff keys a.db b.db",
    "get /registry/configmaps/n00/00000000 --db a.db",
    "keys --db a.db",
    "history /registry/configmaps/n00/00000000 --db a.db",
    "usage --db a.db",
    "hash --db b.db --fail-on error",
    "lease list --db a.db",
    "kube list --prefix /registry --db a.db",
    "kube usage --prefix /registry --db a.db",
    "backup list log --check",
    "backup copy log out",
    "backup extract log out",
    "backup extract log out --compact",
    "keys --db log",
    "history --prefix / --db log",
    "usage --db log",
    "keys --db a.db.age",
    "usage --db encrypted-log",
];

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let sizes = [bench.size.keys / 2, bench.size.keys * 5];
    let large_runs = bench.size.runs.div_ceil(2);
    let small_runs = large_runs * SMALL_RUNS;
    let [few, many] = sizes.map(format_count);
    let targets = sizes.map(compute_memory_target);
    let [low, high] = targets.map(format_memory);
    let setup = format!(
        "The keys are Kubernetes objects of 100 bytes, written in no order. `a.db` is their snapshot, and `log` a continuous backup\n\
         with one event for each. `b.db` is a snapshot after a tenth of them were changed and the history was compacted.\n\
         `a.db.age` and `encrypted-log` are encrypted copies.\n\n\
         CPU times are the means of {small_runs} and of {large_runs} runs, which alternate unless the command needs the cluster.\n\
         Ten times the keys may cost {FACTOR} times the CPU time. The target for memory is 64 MB plus 24 bytes per key, which is {low} and {high}."
    );
    let columns = [
        "",
        &format!("CPU, {few} keys"),
        &format!("CPU, {many} keys"),
        "ratio",
        &format!("memory, {few} keys"),
        &format!("memory, {many} keys"),
    ];
    let mut table = BenchTable::with_columns("Scaling", &setup, &columns);
    bench.run("age-keygen -o scaling-key.txt")?;
    let small = write_files(bench, sizes[0], "small", small_runs)?;
    let large = write_files(bench, sizes[1], "large", large_runs)?;
    let of_cluster = small.into_iter().zip(large).map(|(small, large)| Ok([small, large]));
    let of_files = FILE_COMMANDS.iter().map(|line| measure_alternately(bench, line, large_runs));
    for (line, costs) in CLUSTER_COMMANDS.iter().chain(&FILE_COMMANDS).zip(of_cluster.chain(of_files)) {
        let [small, large] = costs?;
        print_progress("scaling", &format!("{line}: {}", format_time(large.mean_cpu_time())));
        let times = [small.mean_cpu_time(), large.mean_cpu_time()];
        let [ratio, _] = format_with_target(times[1] / times[0], Some(FACTOR), format_ratio);
        let [low, _] = format_with_target(small.memory, Some(targets[0]), format_memory);
        let [high, _] = format_with_target(large.memory, Some(targets[1]), format_memory);
        table.add_row(&[format!("`{line}`"), format_time(times[0]), format_time(times[1]), ratio, low, high]);
    }
    bench.run("rm -r small large scaling-key.txt")?;
    Ok(table)
}

/// The speed of a shared host changes from minute to minute, by more than the margin of the target.
fn measure_alternately(bench: &BenchRun, line: &str, large_runs: usize) -> Result<[CommandCost; 2]> {
    let mut costs: [CommandCost; 2] = Default::default();
    for _ in 0..large_runs {
        for (cost, (directory, runs)) in costs.iter_mut().zip([("small", SMALL_RUNS), ("large", 1)]) {
            let mut command = bench.command(&format!("etcdsh {line} -o jsonl"));
            command.current_dir(directory).env("ETCDSH_IDENTITY", bench.home.join("scaling-key.txt"));
            command.env("XDG_STATE_HOME", bench.home.join("other-host"));
            for _ in 0..runs {
                bench.interrupts.check_not_interrupted()?;
                cost.add_run(&mut command, 0)?;
                // No run may find what an earlier one has cached.
                bench.run(&format!("rm -rf {directory}/out other-host"))?;
            }
        }
    }
    Ok(costs)
}

/// Writes the files of one size to a directory, and measures the commands that need their cluster.
fn write_files(bench: &BenchRun, keys: u32, directory: &str, runs: usize) -> Result<Vec<CommandCost>> {
    print_progress("scaling", &format!("writing {} keys", format_count(keys)));
    let cluster = BenchCluster::start(bench, "3.6", 1)?;
    cluster.write_with_change_log(keys, "-size 100 -content kube")?;
    cluster.run("etcdctl snapshot save a.db")?;
    cluster.run(&format!("./load -keys {} -size 101 -content kube", keys / 10))?;
    cluster.run(&format!("etcdctl compact --physical {}", cluster.read_revision()?))?;
    cluster.run("etcdctl snapshot save b.db")?;
    let recipient = bench.run("age-keygen -y scaling-key.txt")?;
    bench.run(&format!("age -r {recipient} -o a.db.age a.db"))?;
    read_trimmed(
        cluster.command_on_other_host(&format!("etcdsh backup copy log encrypted-log --encrypt-to {recipient}")),
    )?;
    let measure = |line| {
        // The server counts all keys for a page, which can take a slow host more than the default timeout.
        let command = cluster.command(&format!("etcdsh {line} -o jsonl --timeout 30s"));
        bench.measure(runs, [command, bench.command("rm -rf out other-host")]).map(|[cost, _]| cost)
    };
    let costs = CLUSTER_COMMANDS.iter().map(measure).collect::<Result<_>>()?;
    for line in ["rm extracted.db".to_owned(), format!("mkdir {directory}"), format!("mv {FILES} {directory}")] {
        bench.run(&line)?;
    }
    Ok(costs)
}
