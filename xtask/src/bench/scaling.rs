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

const COMMANDS: [&str; 23] = [
    "backup run out",
    "snapshot verify a.db",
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
    let [small_runs, large_runs] = [bench.size.runs * 2 - 1, bench.size.runs.div_ceil(2)];
    let [few, many] = sizes.map(format_count);
    let targets = sizes.map(compute_memory_target);
    let [low, high] = targets.map(format_memory);
    let setup = format!(
        "The keys are Kubernetes objects of 100 bytes, written in no order. `a.db` is their snapshot, and `log` a continuous backup\n\
         with one event for each. `b.db` is a snapshot after a tenth of them were changed and the history was compacted.\n\
         `a.db.age` and `encrypted-log` are encrypted copies.\n\n\
         CPU times are the means of {small_runs} and of {large_runs} runs. Ten times the keys may cost {FACTOR} times the CPU time. The target for memory is\n\
         64 MB plus 24 bytes per key, which is {low} and {high}."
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
    let small = measure_size(bench, sizes[0], small_runs)?;
    let large = measure_size(bench, sizes[1], large_runs)?;
    for ((line, small), large) in COMMANDS.iter().zip(small).zip(large) {
        let times = [small.mean_cpu_time(), large.mean_cpu_time()];
        let [ratio, _] = format_with_target(times[1] / times[0], Some(FACTOR), format_ratio);
        let [low, _] = format_with_target(small.memory, Some(targets[0]), format_memory);
        let [high, _] = format_with_target(large.memory, Some(targets[1]), format_memory);
        table.add_row(&[format!("`{line}`"), format_time(times[0]), format_time(times[1]), ratio, low, high]);
    }
    Ok(table)
}

fn measure_size(bench: &BenchRun, keys: u32, runs: usize) -> Result<Vec<CommandCost>> {
    print_progress("scaling", &format!("writing {} keys", format_count(keys)));
    let cluster = BenchCluster::start(bench, "3.6", 1)?;
    cluster.write_with_change_log(keys, "-size 100 -content kube")?;
    cluster.run("etcdctl snapshot save a.db")?;
    cluster.run(&format!("./load -keys {} -size 101 -content kube", keys / 10))?;
    cluster.run(&format!("etcdctl compact --physical {}", cluster.read_revision()?))?;
    cluster.run("etcdctl snapshot save b.db")?;
    bench.run("age-keygen -o scaling-key.txt")?;
    let recipient = bench.run("age-keygen -y scaling-key.txt")?;
    bench.run(&format!("age -r {recipient} -o a.db.age a.db"))?;
    read_trimmed(
        cluster.command_on_other_host(&format!("etcdsh backup copy log encrypted-log --encrypt-to {recipient}")),
    )?;
    let mut costs = Vec::new();
    for line in COMMANDS {
        let words = format!("etcdsh {line} -o jsonl");
        let mut command = if line.starts_with("backup run") {
            cluster.command(&words)
        } else {
            cluster.command_on_other_host(&words)
        };
        command.env("ETCDSH_IDENTITY", "scaling-key.txt");
        // No run may find what an earlier one has cached.
        let [cost, _] = bench.measure(runs, [command, bench.command("rm -rf out other-host")])?;
        print_progress("scaling", &format!("{line}: {}", format_time(cost.mean_cpu_time())));
        costs.push(cost);
    }
    bench.run("rm -r a.db a.db.age b.db extracted.db log encrypted-log scaling-key.txt")?;
    Ok(costs)
}
