//! The CPU time and the memory of the commands that read a file or a change log, at two sizes.

use std::process::Command;

use super::interleave::{CpuCost, TIME_SLICE, run_interleaved};
use super::report::{
    BenchTable, compute_memory_target, format_count, format_memory, format_ratio, format_time, format_with_target,
};
use super::run::{BenchRun, read_trimmed};
use super::servers::BenchCluster;
use crate::cache::remove_if_exists;
use crate::cluster::{NAME, SECOND_NAME};
use crate::error::Result;
use crate::setup::print_progress;

/// The most that ten times the keys may cost.
pub(super) const FACTOR: f64 = 12.0;
/// The names of the clusters with few and with many keys, and of the directories with their files.
const NAMES: [&str; 2] = [NAME, SECOND_NAME];

/// The server counts all keys for a page, which can take a slow host more than the default timeout.
const CLUSTER_FLAGS: &str = "--timeout 30s";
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
    let [few, many] = sizes.map(format_count);
    let targets = sizes.map(compute_memory_target);
    let [low, high] = targets.map(format_memory);
    let setup = format!(
        "The keys are Kubernetes objects of 100 bytes, written in no order. `a.db` is their snapshot, and `log` a continuous backup\n\
         with one event for each. `b.db` is a snapshot after a tenth of them were changed and the history was compacted.\n\
         `a.db.age` and `encrypted-log` are encrypted copies. The files are in the page cache. Commands that use the cluster get `{CLUSTER_FLAGS}`.\n\n\
         A command runs once with {many} keys, and meanwhile repeatedly with {few}, whose mean is shown. The two processes take\n\
         turns in time slices of {TIME_SLICE:?}, so that a change in the speed of the host affects both.\n\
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
    let mut add_row = |line: &str, commands| -> Result<()> {
        let [small, large] = measure_both_sizes(bench, line, commands)?;
        let [ratio, _] = format_with_target(large.time / small.time, Some(FACTOR), format_ratio);
        let [low, _] = format_with_target(small.memory, Some(targets[0]), format_memory);
        let [high, _] = format_with_target(large.memory, Some(targets[1]), format_memory);
        table.add_row(&[format!("`{line}`"), format_time(small.time), format_time(large.time), ratio, low, high]);
        Ok(())
    };
    let clusters = [write_files(bench, NAMES[0], sizes[0])?, write_files(bench, NAMES[1], sizes[1])?];
    for line in CLUSTER_COMMANDS {
        add_row(line, clusters.each_ref().map(|cluster| cluster.command(&format!("etcdsh {line} {CLUSTER_FLAGS}"))))?;
    }
    drop(clusters);
    for line in FILE_COMMANDS {
        let create = |name: &str| {
            let mut command = bench.command(&format!("etcdsh {line}"));
            command.env("ETCDSH_IDENTITY", bench.home.join("scaling-key.txt"));
            command.env("XDG_STATE_HOME", bench.home.join(name).join("other-host"));
            command
        };
        add_row(line, NAMES.map(create))?;
    }
    bench.run(&format!("rm -r {} scaling-key.txt", NAMES.join(" ")))?;
    Ok(table)
}

fn measure_both_sizes(bench: &BenchRun, line: &str, mut commands: [Command; 2]) -> Result<[CpuCost; 2]> {
    for (command, name) in commands.iter_mut().zip(NAMES) {
        command.args(["-o", "jsonl"]).current_dir(name);
        // A virtual machine can lose its page cache within minutes, which would cost only the first run of each size.
        for file in FILES.split(' ').filter(|file| line.split(' ').any(|word| word == *file)) {
            bench.measure(1, [bench.command(&format!("find {name}/{file} -type f -exec cat {{}} +"))])?;
        }
    }
    run_interleaved(commands, |command| {
        bench.interrupts.check_not_interrupted()?;
        // No run may find what an earlier one has cached.
        let directory = command.get_current_dir().unwrap_or(&bench.home);
        ["out", "other-host"].iter().try_for_each(|name| remove_if_exists(&directory.join(name)))
    })
}

/// Starts a cluster of one size, and writes its files to the directory of its name.
fn write_files<'a>(bench: &'a BenchRun, name: &'static str, keys: u32) -> Result<BenchCluster<'a>> {
    print_progress("scaling", &format!("writing {} keys", format_count(keys)));
    let cluster = BenchCluster::start_named(bench, name, "3.6", 1)?;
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
    for line in ["rm -rf extracted.db other-host".to_owned(), format!("mkdir {name}"), format!("mv {FILES} {name}")] {
        bench.run(&line)?;
    }
    Ok(cluster)
}
