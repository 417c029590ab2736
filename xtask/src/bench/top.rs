//! The overhead, the accuracy and the memory of `top`.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use super::measure::{find_median, read_cpu_time};
use super::report::{BenchTable, format_count, format_ratio, format_time, format_with_target};
use super::run::{BenchRun, read_megabytes, read_number};
use super::servers::{BackgroundProcess, BenchCluster, compute_rate};
use crate::error::{Error, Result};

const RATE: u32 = 1000;
const TOP: &str = "etcdsh top --fail-on never";
const MEMORY_TARGET: f64 = 64.0;

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let setup = format!(
        "Three members receive {} writes per second through their leader. CPU time is the median of {} samples of 5 s, each\n\
         followed by 5 s without `top`.",
        format_count(RATE),
        bench.size.close_runs
    );
    let mut table = BenchTable::new("Sampling the load", &setup);

    let mut cluster = BenchCluster::start(bench, "3.6", 3)?;
    cluster.sandbox.urls = vec![cluster.find_cell("etcdsh status", ["role", "leader"], "endpoint")?];
    measure_accuracy(&cluster, &mut table)?;
    measure_overhead(&cluster, &mut table)?;
    measure_memory(&cluster, &mut table)?;
    drop(cluster);

    write_log("slow.log", bench.size.keys as usize * 1000).map_err(Error::io_error("write", Path::new("slow.log")))?;
    for (name, options) in [("top requests", ""), ("doctor", "--fail-on never")] {
        let what = format!("`{name} --log` with {:.0} MB of slow requests", read_megabytes("slow.log")?);
        let [cost] = bench.measure(1, [bench.command(&format!("etcdsh {name} --log slow.log {options}"))])?;
        table.add_time(&what, cost.median_time(), None);
        table.add_memory("the same", cost.memory, MEMORY_TARGET);
    }
    bench.run("rm slow.log")?;
    Ok(table)
}

fn measure_accuracy(cluster: &BenchCluster<'_>, table: &mut BenchTable) -> Result<()> {
    for command in ["top keys", "top members"] {
        let mut reported = 0.0;
        let writes = cluster.write_during(RATE, || {
            reported = read_number(cluster.command(&format!("etcdsh {command}")), "writes_per_second")?;
            Ok(())
        })?;

        let real = compute_rate(&writes);
        let [ratio, target] = format_with_target(reported.max(real) / reported.min(real), Some(1.1), format_ratio);
        let what = format!("writes per second in `{command}`");
        table.add_row(&[what, format!("{reported:.0}"), format!("the load generator: {real:.0}"), ratio, target]);
    }
    Ok(())
}

fn measure_overhead(cluster: &BenchCluster<'_>, table: &mut BenchTable) -> Result<()> {
    let process = find_watched_process(cluster)?;
    let measure_cpu = |line: &str| -> Result<f64> {
        let before = read_cpu_time(&process)?.own;
        let [cost] = cluster.bench.measure(1, [cluster.command(line)])?;
        Ok((read_cpu_time(&process)?.own - before) / cost.median_time())
    };

    let mut pairs = Vec::new();
    cluster.write_during(RATE, || {
        for _ in 0..cluster.bench.size.close_runs {
            pairs.push([measure_cpu(TOP)?, measure_cpu("sleep 5")?]);
        }
        Ok(())
    })?;

    let find = |pick: fn(&[f64; 2]) -> f64| find_median(pairs.iter().map(pick));
    let [ours, theirs] = [find(|pair| pair[0]), find(|pair| pair[1])].map(format_time);
    let [ratio, target] = format_with_target(find(|pair| pair[0] / pair[1]), Some(1.1), format_ratio);
    let what = "CPU time of the watched member, per second";
    table.add_row(&[what, &ours, &format!("without `top`: {theirs}"), &ratio, &target]);
    Ok(())
}

/// Returns the process ID of the member that has sent events to `top keys`.
fn find_watched_process(cluster: &BenchCluster<'_>) -> Result<String> {
    for name in cluster.find_cells("etcdsh status", ["role", "follower"], "name")? {
        let events = format!("etcdsh metrics etcd_debugging_mvcc_events_total --members {name}");
        if read_number(cluster.command(&events), "value")? > 0.0 {
            return cluster.find_cell("etcdsh sandbox list", ["name", &name], "pid");
        }
    }
    Err(Error::new("the leader has changed; repeat the run on a quiet host"))
}

fn measure_memory(cluster: &BenchCluster<'_>, table: &mut BenchTable) -> Result<()> {
    let bench = cluster.bench;
    let mut load = cluster.command("./load -keys 100000000 -size 16 -writers 2");
    let writer = BackgroundProcess::start(&mut load, "writes.log")?;

    let [cost] = bench.measure(1, [cluster.command(&format!("{TOP} --sample {}s", bench.size.seconds))])?;
    drop(writer);

    let keys = read_number(cluster.command("etcdsh metrics etcd_debugging_mvcc_keys_total"), "value")?;
    table.add_memory(&format!("`top` while {keys:.0} distinct keys are written"), cost.memory, MEMORY_TARGET);
    Ok(())
}

/// Writes the worst case: every line is a slow request, with a prefix of its own.
fn write_log(path: &str, size: usize) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let mut written = 0;
    while written < size {
        let line = format!(
            r#"{{"level":"warn","ts":"2026-01-01T00:00:00.000000Z","caller":"txn/util.go:93","msg":"apply request took too long","took":"150.5ms","expected-duration":"100ms","prefix":"read-only range ","request":"key:\"/app/{written}/state\" ","response":"range_response_count:1 size:2048"}}"#
        );
        writeln!(file, "{line}")?;
        written += line.len() + 1;
    }
    file.flush()
}
