//! The diagnosis and the recovery of a large cluster, compared with a restore by hand.

use std::net::TcpStream;
use std::path::Path;
use std::time::Instant;

use super::measure::CommandCost;
use super::report::{BenchTable, compute_memory_target, format_count};
use super::run::{BenchRun, ensure, sleep};
use super::servers::BenchCluster;
use crate::cache::remove_if_exists;
use crate::error::{Error, Result};

const MEMBERS: [&str; 3] = ["infra1", "infra2", "infra3"];
const RECOVER: &str = "etcdsh cluster recover";
/// The exit code of a check that has found an error.
const UNHEALTHY: i32 = 4;
/// The seconds between two attempts to reach a member that is starting.
const POLL_INTERVAL: f64 = 0.05;

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let keys = bench.size.keys;
    let setup = format!(
        "Three members have {} keys with 500-byte values. Each command runs once. Before the rebuild, all members are killed, and\n\
         two lose their data. By hand, etcdutl restores a snapshot three times, and the members are started.",
        format_count(keys)
    );
    let mut table = BenchTable::new("Recovery", &setup);
    let cluster = BenchCluster::start(bench, "3.6", MEMBERS.len())?;
    cluster.run(&format!("./load -keys {keys} -size 500"))?;
    cluster.run("etcdsh snapshot save recovery.db")?;

    cluster.run("etcdsh leader move infra1")?;
    cluster.run("etcdsh sandbox break infra3 --how killed")?;
    let mut health = CommandCost::default();
    health.add_run(&mut cluster.command("etcdsh health"), UNHEALTHY)?;
    table.add_time("`health`, with a stopped member", health.median_time(), None);
    let (start, until_serving) = measure_start(&cluster, RECOVER, "infra3")?;
    cluster.run("etcdsh sandbox break infra3 --how killed")?;
    let (unchecked, until_serving_alone) = measure_start(&cluster, "etcdsh sandbox restart infra3", "infra3")?;
    let costs = [&until_serving, &until_serving_alone];
    table.add_comparison("`cluster recover`, until that member serves", "the start alone", costs, None);
    table.add_comparison("`cluster recover` starts that member", "the start alone", [&start, &unchecked], Some(2.0));

    kill_and_wipe(&cluster, &["infra2", "infra3"])?;
    let [rebuild] = bench.measure(1, [cluster.command(RECOVER)])?;
    let found = cluster.run("etcdctl get bench/ --prefix --limit 1 -w fields")?;
    ensure(found.lines().any(|line| line == format!("\"Count\" : {keys}")), "the rebuilt cluster lacks keys")?;

    kill_and_wipe(&cluster, &MEMBERS)?;
    let by_hand = restore_by_hand(&cluster)?;
    table.add_comparison("`cluster recover` rebuilds the cluster", "by hand", [&rebuild, &by_hand], Some(2.0));
    table.add_memory("both recoveries", start.memory.max(rebuild.memory), compute_memory_target(keys));
    bench.run("rm recovery.db")?;
    Ok(table)
}

fn read_setting(cluster: &BenchCluster<'_>, member: &str, column: &str) -> Result<String> {
    cluster.find_cell("etcdsh sandbox list", ["name", member], column)
}

/// Runs a command that starts a member. Returns its whole cost, and the same with the time until the member has
/// answered a linearizable read of etcdctl.
fn measure_start(cluster: &BenchCluster<'_>, line: &str, member: &str) -> Result<(CommandCost, CommandCost)> {
    let url = read_setting(cluster, member, "client_url")?;
    let address = url.rsplit('/').next().unwrap_or_default();
    let mut read = cluster.command("etcdctl get none");
    read.env("ETCDCTL_ENDPOINTS", &url).arg("--command-timeout=2s");

    let mut command = cluster.command(line);
    let started = Instant::now();
    let run = std::thread::spawn(move || {
        let mut cost = CommandCost::default();
        cost.add_run(&mut command, 0).map(|()| cost)
    });

    let served = loop {
        let has_ended = run.is_finished();
        // Starting etcdctl again and again would take CPU time from the command.
        if TcpStream::connect(address).is_ok() && read.output().is_ok_and(|output| output.status.success()) {
            break Some(started.elapsed().as_secs_f64());
        }
        if has_ended {
            break None;
        }
        sleep(POLL_INTERVAL);
    };

    let whole = run.join().map_err(|_| Error::new(format!("cannot wait for `{line}`")))??;
    let served = served.ok_or_else(|| Error::new(format!("{member} does not serve after `{line}`")))?;
    let until_serving = CommandCost { times: vec![served], memory: whole.memory };
    Ok((whole, until_serving))
}

/// Kills all members, and deletes the data of some.
fn kill_and_wipe(cluster: &BenchCluster<'_>, wiped: &[&str]) -> Result<()> {
    for member in MEMBERS {
        cluster.run(&format!("etcdsh sandbox break {member} --how killed"))?;
    }
    for member in wiped {
        remove_if_exists(&Path::new(&read_setting(cluster, member, "data_dir")?).join("member"))?;
    }
    Ok(())
}

fn restore_by_hand(cluster: &BenchCluster<'_>) -> Result<CommandCost> {
    let mut peers = Vec::new();
    for member in MEMBERS {
        peers.push(format!("{member}={}", read_setting(cluster, member, "peer_url")?));
    }
    let mut cost = CommandCost::default();
    for member in MEMBERS {
        let mut restore =
            cluster.bench.command("etcdutl snapshot restore recovery.db --bump-revision 1000000000 --mark-compacted");
        restore.args(["--name", member, "--initial-cluster", &peers.join(",")]);
        restore.args(["--initial-advertise-peer-urls", &read_setting(cluster, member, "peer_url")?]);
        restore.args(["--data-dir", &read_setting(cluster, member, "data_dir")?]);
        cost.add_run(&mut restore, 0)?;
    }
    cost.add_run(&mut cluster.command("etcdsh sandbox restart"), 0)?;
    Ok(CommandCost { times: vec![cost.times.iter().sum()], ..cost })
}
