//! The data loss and the overhead of `backup follow`.

use super::measure::{find_median, read_cpu_time};
use super::report::{BenchTable, format_ratio, format_time, format_with_target};
use super::run::{BenchRun, ensure, read_number, write_file};
use super::servers::{BackgroundProcess, BenchCluster, compute_rate, read_unix_time};
use crate::error::{Error, Result};

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let setup = format!(
        "Three members receive 256-byte values through their leader, and `backup follow` writes to versitygw. Each run for CPU time or\n\
         latency lasts {} s. Data loss is the worst of {} kills, at different times between two uploads.",
        bench.size.seconds, bench.size.runs
    );
    let mut table = BenchTable::new("Continuous backup", &setup);
    let mut cluster = BenchCluster::start(bench, "3.6", 3)?;
    let _server = cluster.start_storage()?;
    cluster.sandbox.urls = vec![cluster.find_cell("etcdsh status", ["role", "leader"], "endpoint")?];
    measure_overhead(&cluster, &mut table)?;
    measure_loss(&cluster, &mut table)?;
    add_files_of_a_week("objects/bucket/loss-0")?;
    let line = "etcdsh backup list s3://bucket/loss-0";
    let listing = cluster.command(line).output().map_err(|error| Error::new(error.to_string()))?;
    let listing = String::from_utf8_lossy(&[listing.stdout, listing.stderr].concat()).into_owned();
    ensure(listing.contains("2023-11-01 00:00:00 to 2023-11-08 01:00:00"), &format!("the week is missing: {listing}"))?;
    let [cost] = bench.measure(bench.size.runs, [cluster.command(line)])?;
    table.add_time(
        "`backup list` with the file names of a week of change log from 0.1.0",
        cost.median_time(),
        Some(2.0),
    );
    Ok(table)
}

fn measure_overhead(cluster: &BenchCluster<'_>, table: &mut BenchTable) -> Result<()> {
    let bench = cluster.bench;
    let measure_latency = || -> Result<f64> {
        bench.run("sync")?;
        let writes = cluster.write_during(300, || bench.pause(bench.size.seconds))?;
        Ok(find_median(writes.iter().map(|write| write.latency)))
    };
    let mut latencies = Vec::new();
    let mut cpu_times = Vec::new();
    for run in 0..bench.size.runs {
        let follow = cluster.start_follow(&format!("s3://bucket/overhead-{run}"))?;
        let [watched, other] = find_follower_processes(cluster, &follow)?;
        // The hash is compared after each start.
        bench.pause(3.0)?;
        let before = [read_cpu_time(&watched)?.own, read_cpu_time(&other)?.own];
        let followed = measure_latency()?;
        cpu_times.push([read_cpu_time(&watched)?.own - before[0], read_cpu_time(&other)?.own - before[1]]);
        follow.read_peak_memory()?;
        drop(follow);
        latencies.push([followed, measure_latency()?]);
    }
    for (what, other, pairs) in [
        ("CPU time of the watched member at 300 writes per second", "the other follower", cpu_times),
        ("median write latency at 300 writes per second", "without `backup follow`", latencies),
    ] {
        let find = |pick: fn(&[f64; 2]) -> f64| find_median(pairs.iter().map(pick));
        let [ours, theirs] = [find(|pair| pair[0]), find(|pair| pair[1])].map(format_time);
        let [ratio, target] = format_with_target(find(|pair| pair[0] / pair[1]), Some(1.15), format_ratio);
        table.add_row(&[what, &ours, &format!("{other}: {theirs}"), &ratio, &target]);
    }
    Ok(())
}

/// Returns the process IDs of the watched member, and of a follower that is not watched.
fn find_follower_processes(cluster: &BenchCluster<'_>, follow: &BackgroundProcess) -> Result<[String; 2]> {
    let watched =
        follow.wait_for(cluster.bench, |log| Some(log.rsplit_once("following ")?.1.split_once(' ')?.0.to_owned()))?;
    let mut others = cluster.find_cells("etcdsh status", ["role", "follower"], "name")?;
    others.retain(|name| *name != watched);
    let [other] = others.as_slice() else {
        return Err(Error::new("the leader has changed; repeat the run on a quiet host"));
    };
    let find = |name| cluster.find_cell("etcdsh sandbox list", ["name", name], "pid");
    Ok([find(&watched)?, find(other)?])
}

fn measure_loss(cluster: &BenchCluster<'_>, table: &mut BenchTable) -> Result<()> {
    let bench = cluster.bench;
    let mut losses = [0.0_f64; 2];
    let mut memory = 0.0_f64;
    let mut rate = f64::INFINITY;
    for run in 0..bench.size.runs {
        let follow = cluster.start_follow(&format!("s3://bucket/loss-{run}"))?;
        let mut killed = 0.0;
        let writes = cluster.write_during(1000, || {
            // A segment is uploaded every 6 seconds.
            bench.pause(11.0 + 6.0 * run as f64 / bench.size.runs as f64)?;
            memory = memory.max(follow.read_peak_memory()?);
            killed = read_unix_time();
            drop(follow);
            Ok(())
        })?;
        rate = rate.min(compute_rate(&writes));
        let line = format!("etcdsh backup extract s3://bucket/loss-{run} extracted.db --force");
        for (loss, extract) in losses.iter_mut().zip([cluster.command_on_other_host(&line), cluster.command(&line)]) {
            let saved = read_number(extract, "revision")?;
            let first_lost = writes.iter().find(|write| write.revision > saved);
            *loss = loss.max(first_lost.map_or(0.0, |write| killed - write.time));
        }
    }
    table.add_time(&format!("data loss at {rate:.0} writes per second, if the host survives"), losses[1], Some(1.0));
    table.add_time("the same, if only the object storage survives", losses[0], Some(10.0));
    table.add_memory("`backup follow` at that rate", memory, 64.0);
    Ok(())
}

/// Adds the files of a week, and of an hour that is not merged yet. A listing reads only their names.
fn add_files_of_a_week(directory: &str) -> Result<()> {
    let format_start = |number: u32| {
        let second = number.min(168) * 3600 + number.saturating_sub(168) * 5;
        format!(
            "202311{:02}T{:02}{:02}{:02}000Z",
            1 + second / 86_400,
            second / 3600 % 24,
            second / 60 % 60,
            second % 60
        )
    };
    for number in 0..168 + 720 {
        let next = number + 1;
        let [from, to] = [number, next].map(format_start);
        let stem = format!("changes/abc-1-{from}-{to}-{number}-{next}-{number:016x}-{next:016x}-1");
        let mut names = vec![format!("{stem}.pb.gz"), format!("{stem}.json")];
        if number % 24 == 0 && number <= 168 {
            names.extend([format!("{number}.db"), format!("changes/abc-1-{from}-{number}-1-{number}.db.base")]);
        }
        names.iter().try_for_each(|name| write_file(format!("{directory}/{name}"), "x"))?;
    }
    Ok(())
}
