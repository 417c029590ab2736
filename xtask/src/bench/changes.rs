//! The pauses that a writer sees while the cluster is changed.

use std::time::Instant;

use super::report::{BenchTable, format_time};
use super::run::{BenchRun, ensure, read_column, read_trimmed};
use super::servers::{BenchCluster, compute_rate};
use crate::cluster::NAME;
use crate::error::Result;

const RATE: u32 = 400;
const RESTART: &str = "etcdsh rolling-restart --settle 2s";
/// Without a rule, members with little free space would be skipped.
const DEFRAG: &str = "etcdsh defrag --rule db_size>0";

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let setup = format!(
        "etcd's Go client sends {RATE} writes per second to all members, whose databases have nothing else. Each change runs once.\n\
         A cell shows the longest pause between two acknowledged writes, and in parentheses the duration of the change and the rate of\n\
         acknowledged writes. The replaced member is a \
         killed follower, each restart is followed by a pause of 2 s, and all members are defragmented."
    );
    let columns = ["", "`member replace`", "`rolling-restart`", "`defrag`", "upgrade", "downgrade"];
    let mut table = BenchTable::with_columns("Changes under load", &setup, &columns);
    for (members, old, new) in [(3, "3.4", "3.5"), (3, "3.5", "3.6"), (3, "3.6", "3.7"), (5, "3.6", "3.7")] {
        let cluster = &BenchCluster::start(bench, old, members)?;
        let has_downgrade = old != "3.4" && members == 3;
        table.add_row(&[
            format!("{members} members, {old} to {new}"),
            measure_pause(cluster, || cluster.run(&format!("etcdsh member replace {}", kill_follower(cluster)?)))?,
            measure_pause(cluster, || cluster.run(RESTART))?,
            measure_pause(cluster, || cluster.run(DEFRAG))?,
            measure_pause(cluster, || change_version(cluster, new))?,
            if has_downgrade { measure_pause(cluster, || downgrade(cluster, old))? } else { String::new() },
        ]);
    }
    let cluster = &BenchCluster::start(bench, "3.6", 3)?;
    let restart = |number| {
        cluster.run(&format!("etcdsh sandbox restart infra{number}"))?;
        bench.wait_until(|| cluster.run("etcdctl endpoint health"))?;
        bench.pause(2.0)
    };
    table.add_row(&[
        "3 members of 3.6, the same steps with etcdctl",
        &measure_pause(cluster, || replace_with_etcdctl(cluster))?,
        &measure_pause(cluster, || (1..=3).try_for_each(restart))?,
        &measure_pause(cluster, || cluster.run("etcdctl defrag"))?,
        "",
        "",
    ]);
    Ok(table)
}

fn measure_pause<T>(cluster: &BenchCluster<'_>, change: impl FnOnce() -> Result<T>) -> Result<String> {
    cluster.bench.wait_until(|| cluster.run("etcdsh health"))?;
    let mut took = 0.0;
    let writes = cluster.write_during(RATE, || {
        let started = Instant::now();
        change()?;
        took = started.elapsed().as_secs_f64();
        // The restart of a leader may cause an election after the command has ended.
        cluster.bench.wait_until(|| cluster.run("etcdsh health").map(drop))
    })?;
    let pauses = writes.iter().zip(writes.iter().skip(1)).map(|(earlier, later)| later.time - earlier.time);
    Ok(format!("{} ({took:.1} s, {:.0}/s)", format_time(pauses.fold(0.0, f64::max)), compute_rate(&writes)))
}

fn kill_follower(cluster: &BenchCluster<'_>) -> Result<String> {
    let name = cluster.find_cell("etcdsh status", ["role", "follower"], "name")?;
    cluster.run(&format!("etcdsh sandbox break {name} --how killed"))?;
    Ok(name)
}

fn change_version(cluster: &BenchCluster<'_>, minor: &str) -> Result<()> {
    let mut restart = cluster.command(RESTART);
    restart.arg(format!("etcdsh sandbox restart {{name}} --name {NAME} --etcd {minor}"));
    read_trimmed(restart)?;
    let versions = read_column(cluster.command("etcdsh status"), "version")?;
    ensure(
        versions.iter().all(|version| version.starts_with(minor)),
        &format!("the members run {versions:?}, not {minor}"),
    )
}

fn downgrade(cluster: &BenchCluster<'_>, minor: &str) -> Result<()> {
    // This is refused until the storage version has followed the upgrade.
    cluster.bench.wait_until(|| cluster.run(&format!("etcdsh downgrade enable {minor}")))?;
    cluster.bench.wait_until(|| {
        let stage = read_column(cluster.command("etcdsh downgrade status"), "stage")?;
        ensure(stage == ["ready"], &format!("the downgrade is at the stage {stage:?}"))
    })?;
    change_version(cluster, minor)
}

fn replace_with_etcdctl(cluster: &BenchCluster<'_>) -> Result<String> {
    let name = kill_follower(cluster)?;
    let repeat = |line: String| cluster.bench.wait_until(|| cluster.run(&line));
    let find_id = || cluster.bench.wait_until(|| cluster.find_cell("etcdsh member list", ["name", &name], "member_id"));
    let url = cluster.find_cell("etcdsh sandbox list", ["name", &name], "peer_url")?;
    repeat(format!("etcdctl member remove {}", find_id()?))?;
    cluster.run(&format!("etcdsh sandbox break {name} --how wiped --leave-stopped"))?;
    repeat(format!("etcdctl member add {name} --learner --peer-urls {url}"))?;
    // etcdctl cannot start a process.
    cluster.run(&format!("etcdsh member start {name}"))?;
    repeat(format!("etcdctl member promote {}", find_id()?))
}
