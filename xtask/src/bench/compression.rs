//! The size and the cost of compressed backups.

use super::backups::REMOVE_OBJECTS;
use super::interleave::run_interleaved;
use super::report::{BenchTable, compute_memory_target, format_count, format_ratio, format_time, format_with_target};
use super::run::{BenchRun, read_megabytes, read_number};
use super::scaling::FACTOR;
use super::servers::{BenchCluster, start_slow_link};
use crate::cache::remove_if_exists;
use crate::cluster::{NAME, SECOND_NAME};
use crate::error::Result;

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let keys = bench.size.keys / 5;
    let mut cluster = start_with_pods(bench, NAME, keys)?;
    let save = "etcdctl snapshot save plain.db";
    cluster.run(save)?;
    let setup = format!(
        "One member has {} generated pods in JSON, which is {:.0} MB.",
        format_count(keys),
        read_megabytes("plain.db")?
    );
    let mut table = BenchTable::new("Compressed backups", &setup);

    let run = "etcdsh backup run packed --compress";
    let lines = ["rm -rf packed plain.db", "sync", run, "sync", save];
    let [_, _, local, _, etcdctl] = bench.measure(bench.size.close_runs, lines.map(|line| cluster.command(line)))?;
    bench.run("zstd -3 plain.db")?;
    let size = read_number(cluster.command("etcdsh backup list packed"), "size")? / 1e6;
    let reference = read_megabytes("plain.db.zst")?;
    let [ratio, target] = format_with_target(size / reference, Some(1.05), format_ratio);
    table.add_row(&["size", &format!("{size:.1} MB"), &format!("`zstd -3`: {reference:.1} MB"), &ratio, &target]);
    table.add_comparison("`backup run --compress` to a directory", "etcdctl", [&local, &etcdctl], Some(1.25));

    let (_server, storage) = cluster.start_storage()?;
    cluster.storage = Some(start_slow_link(storage, 50.0)?);
    let upload = "etcdsh backup run s3://bucket/run";
    let lines = ["sync", &format!("{upload} --compress"), REMOVE_OBJECTS, "sync", upload, REMOVE_OBJECTS];
    let [_, packed, _, _, plain, _] = bench.measure(bench.size.runs, lines.map(|line| cluster.command(line)))?;
    table.add_comparison(
        "`backup run --compress` to a bucket at 50 MB/s",
        "uncompressed",
        [&packed, &plain],
        Some(0.8),
    );
    table.add_memory("`backup run --compress`", local.memory.max(packed.memory), compute_memory_target(keys));
    bench.run("rm -r packed plain.db plain.db.zst")?;

    add_scaling(&mut table, [&start_with_pods(bench, SECOND_NAME, keys / 10)?, &cluster])?;
    Ok(table)
}

fn start_with_pods<'a>(bench: &'a BenchRun, name: &'static str, keys: u32) -> Result<BenchCluster<'a>> {
    let cluster = BenchCluster::start_named(bench, name, "3.6", 1)?;
    cluster.run(&format!("./load -keys {keys} -content pods"))?;
    Ok(cluster)
}

/// Compares the CPU times for a cluster, and for one with ten times its keys.
fn add_scaling(table: &mut BenchTable, clusters: [&BenchCluster<'_>; 2]) -> Result<()> {
    let bench = clusters[0].bench;
    bench.run(&format!("mkdir {NAME} {SECOND_NAME}"))?;
    for line in ["backup run --compress", "backup run"] {
        let commands = clusters.map(|cluster| {
            let mut command = cluster.command(&format!("etcdsh {line} out --timeout 30s"));
            command.current_dir(cluster.sandbox.name);
            command
        });
        let [small, large] = run_interleaved(commands, |command| {
            bench.interrupts.check_not_interrupted()?;
            remove_if_exists(&command.get_current_dir().unwrap_or(&bench.home).join("out"))
        })?;
        let [ratio, target] = format_with_target(large.time / small.time, Some(FACTOR), format_ratio);
        let other = format!("a tenth of the keys: {}", format_time(small.time));
        table.add_row(&[format!("`{line}`: CPU time"), format_time(large.time), other, ratio, target]);
    }
    bench.run(&format!("rm -r {NAME} {SECOND_NAME}")).map(drop)
}
