//! Backups of a large database, mostly in object storage.

use super::measure::CommandCost;
use super::report::{BenchTable, compute_memory_target, format_count};
use super::run::{BenchRun, ensure, read_megabytes, read_number};
use super::servers::{BackgroundProcess, BenchCluster, listen, start_slow_link};
use crate::error::Result;

pub(super) const REMOVE_OBJECTS: &str =
    "rm -rf objects/bucket/run attributes/bucket/run objects/bucket/copy attributes/bucket/copy";

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let keys = bench.size.keys;
    let runs = bench.size.runs;
    let mut cluster = BenchCluster::start(bench, "3.6", 1)?;
    cluster.write_with_change_log(keys, "-size 300")?;
    cluster.run("etcdsh backup run local")?;
    let save = "etcdsh snapshot save alone.db --force";
    cluster.run(save)?;
    let megabytes = read_megabytes("alone.db")?;
    let setup = format!(
        "One member has {} keys with 300-byte values, which is {megabytes:.0} MB. The object storage is versitygw, compiled without\n\
         optimization. `backup run` is compared with the slower of its halves: the snapshot (`snapshot save`) or the upload (`backup copy`).",
        format_count(keys)
    );
    let mut table = BenchTable::new("Large backups and object storage", &setup);
    let (_server, storage) = cluster.start_storage()?;
    bench.run("age-keygen -o key.txt")?;
    let encrypt = format!("--encrypt-to {}", bench.run("age-keygen -y key.txt")?);
    let mut memory = 0.0_f64;
    for (rate, flags) in [
        (Some(50.0), ""),
        (Some(50.0), &encrypt),
        (Some(100.0), ""),
        (Some(100.0), &encrypt),
        (Some(200.0), ""),
        (None, ""),
    ] {
        cluster.storage = Some(rate.map_or(Ok(storage), |rate| start_slow_link(storage, rate))?);
        let run = format!("etcdsh backup run s3://bucket/run {flags}");
        let copy = format!("etcdsh backup copy local s3://bucket/copy {flags}");
        let lines = ["sync", &run, REMOVE_OBJECTS, "sync", &copy, REMOVE_OBJECTS, "sync", save];
        let [_, both, _, _, upload, _, _, snapshot] = bench.measure(runs, lines.map(|line| cluster.command(line)))?;
        let (half, slower) =
            if upload.median_time() > snapshot.median_time() { ("upload", &upload) } else { ("snapshot", &snapshot) };
        let limit = rate.map_or_else(|| "without a limit".to_owned(), |rate| format!("at {rate} MB/s"));
        let what = format!("`backup run`, {}upload {limit}", if flags.is_empty() { "" } else { "encrypted " });
        let target = if rate.is_some_and(|rate| rate <= 100.0) { 1.15 } else { 1.25 };
        table.add_comparison(&what, half, [&both, slower], Some(target));
        memory = memory.max(both.memory);
    }
    let [both, snapshot] = measure_slow_snapshot(&cluster, 50.0)?;
    table.add_comparison("`backup run`, snapshot at 50 MB/s without TLS", "snapshot", [&both, &snapshot], Some(1.15));
    table.add_memory("`backup run`", memory.max(both.memory), compute_memory_target(keys));

    let [_, extract] = bench.measure(
        runs,
        ["rm extracted.db", "etcdsh backup extract log extracted.db"].map(|line| cluster.command(line)),
    )?;
    let what = format!("`backup extract` of {} events from a directory", format_count(keys));
    table.add_time(&what, extract.median_time(), Some(10.0));
    table.add_memory(&what, extract.memory, compute_memory_target(keys));

    let what = format!(
        "`backup follow` while it saves unencrypted base snapshots, and {} more keys are written",
        format_count(keys / 2)
    );
    table.add_memory(&what, measure_follow_memory(&cluster, keys / 2)?, compute_memory_target(keys + keys / 2));
    bench.run("rm -r alone.db extracted.db key.txt local log slow")?;
    Ok(table)
}

/// Measures `backup run` and `snapshot save`. They use the advertised URL, so a copy of the member advertises a slow
/// link.
fn measure_slow_snapshot(cluster: &BenchCluster<'_>, rate: f64) -> Result<[CommandCost; 2]> {
    let bench = cluster.bench;
    let [client, peer] = [listen()?, listen()?].map(|(_, address)| address);
    let link = start_slow_link(client, rate)?;
    let member =
        format!("--data-dir slow --initial-cluster default=http://{peer} --initial-advertise-peer-urls http://{peer}");
    bench.run(&format!("etcdutl snapshot restore alone.db {member}"))?;
    let urls = format!(
        "--listen-peer-urls http://{peer} --listen-client-urls http://{client} --advertise-client-urls http://{link}"
    );
    let etcd = BackgroundProcess::start(&mut bench.command(&format!("etcd {member} {urls}")), "etcd.log")?;
    etcd.wait_for(bench, |log| log.find("serving client traffic"))?;
    let [run, save] = ["backup run s3://bucket/run", "snapshot save slow/alone.db --force"]
        .map(|line| cluster.command_on_other_host(&format!("etcdsh {line} --endpoints http://{link}")));
    let [both, _, snapshot] = bench.measure(bench.size.runs, [run, bench.command(REMOVE_OBJECTS), save])?;
    let shortest = read_megabytes("alone.db")? / rate * 0.9;
    ensure(both.median_time().min(snapshot.median_time()) > shortest, "the snapshot bypassed the slow link")?;
    Ok([both, snapshot])
}

fn measure_follow_memory(cluster: &BenchCluster<'_>, more_keys: u32) -> Result<f64> {
    // The hash of a compacted history needs more memory.
    cluster.run(&format!("etcdctl compact {}", cluster.read_revision()? / 2))?;
    let follow = cluster
        .start_follow("s3://bucket/large --base-every 10s --merge-every 10s --keep-changes 10s --keep-last 1")?;
    cluster.run(&format!("./load -keys {more_keys} -size 300 -prefix more/"))?;
    let revision = f64::from(cluster.read_revision()?);
    cluster.bench.wait_until(|| {
        let newest = read_number(cluster.command("etcdsh backup list s3://bucket/large"), "revision")?;
        ensure(newest >= revision, "`backup follow` saved no base snapshot with all keys")
    })?;
    follow.read_peak_memory()
}
