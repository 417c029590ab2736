//! Short calls to one cluster, and to many.

use std::collections::BTreeSet;
use std::net::TcpStream;

use super::measure::CommandCost;
use super::read_file;
use super::report::BenchTable;
use super::run::{BenchRun, ensure, read_trimmed, write_file};
use super::servers::{BenchCluster, listen};
use crate::error::{Error, Result};

/// Each call has that of etcdctl, and the target for their ratio.
const CALLS: [(&str, &str, f64); 5] = [
    ("put /key value", "put /key value", 1.1),
    ("get /key", "get /key", 0.6),
    ("member list", "member list", 0.6),
    ("health", "endpoint health --cluster", 0.5),
    ("eval etcd.health()", "endpoint health --cluster", 1.0),
];

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let runs = bench.size.short_runs;
    let setup = format!(
        "The cluster has three members, and calls to it run {runs} times. Of the 100 profiles, 20 name this cluster, 20 a closed port,\n\
         and 60 three endpoints that do not respond."
    );
    let mut table = BenchTable::new("Single calls and multiple clusters", &setup);
    let cluster = BenchCluster::start(bench, "3.6", 3)?;
    for (line, other, target) in CALLS {
        let commands = [format!("etcdsh {line}"), format!("etcdctl {other}")].map(|line| cluster.command(&line));
        let costs = bench.measure(runs, commands)?;

        let other = format!("`etcdctl {other}`");
        table.add_comparison(&format!("`{line}`"), &other, costs.each_ref(), Some(target));
        if line == "health" {
            table.add_headline("`health` of three members", &other, costs.each_ref());
        }
    }

    let script =
        format!("-19..{runs} | each {{ timeit {{ etcd health | ignore }} }} | skip 20 | math median | $in / 1sec");
    let median = read_trimmed(cluster.nu_command(&script))?;
    let median = median.parse().map_err(|_| Error::new(format!("nu measured {median:?}")))?;
    table.add_time("`etcd health` in a warm Nushell", median, Some(0.003));
    measure_profiles(&cluster, &mut table)?;
    Ok(table)
}

fn measure_profiles(cluster: &BenchCluster<'_>, table: &mut BenchTable) -> Result<()> {
    let bench = cluster.bench;
    let listeners = [listen()?, listen()?, listen()?];
    // The port of a client refuses connections, and no other process can take it.
    let client = TcpStream::connect(listeners[0].1).and_then(|client| Ok((client.local_addr()?, client)));
    let (closed, _client) = client.map_err(|error| Error::new(format!("cannot reserve a port: {error}")))?;
    let [cacert, cert, key] = cluster.sandbox.list_tls_files().map(|(_, file)| file);
    let describe = |number| {
        let endpoints = match number % 5 {
            0 => cluster.sandbox.urls.clone(),
            1 => vec![format!("https://{closed}")],
            _ => listeners.iter().map(|(_, address)| format!("https://{address}")).collect(),
        };
        format!(
            "[profiles.p{number}]\nendpoints = {endpoints:?}\ncacert = {cacert:?}\ncert = {cert:?}\nkey = {key:?}\n"
        )
    };
    write_file("profiles/etcdsh/config.toml", &(0..100).map(describe).collect::<String>())?;
    for (name, exit_code) in [("health", 1), ("doctor", 0)] {
        let mut command = cluster.command_on_other_host(&format!("etcdsh {name} --profiles all --fail-on never"));
        command.args(["-o", "csv", "--columns", "cluster,cluster_state", "--output-file", "states.csv"]);
        command.env("XDG_CONFIG_HOME", bench.home.join("profiles"));
        let mut cost = CommandCost::default();
        for _ in 0..bench.size.runs {
            cost.add_run(&mut command, exit_code)?;
            let states = read_file("states.csv")?;
            let count = BTreeSet::from_iter(states.lines().filter(|row| row.ends_with(",unreachable"))).len();
            ensure(count == 80, &format!("{count} profiles are unreachable instead of 80"))?;
            bench.run("rm states.csv")?;
        }
        let what = format!("`{name}` on 100 profiles");
        table.add_time(&what, cost.median_time(), Some(10.0));
        table.add_memory(&what, cost.memory, 100.0);
    }
    Ok(())
}
