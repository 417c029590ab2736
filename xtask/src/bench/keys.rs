//! Reads and writes of many keys in a cluster.

use std::fmt::Display;

use super::BenchSize;
use super::measure::time_first_output;
use super::report::{BenchTable, compute_memory_target, format_count, format_memory};
use super::run::{BenchRun, read_megabytes, write_file};
use super::servers::BenchCluster;
use crate::error::Result;
use crate::setup::etcd::built_version;

/// 3.6 reads in pages, and 3.7 streams.
pub(super) const MINORS: [&str; 2] = [HEADLINE_MINOR, "3.7"];
pub(super) const HEADLINE_MINOR: &str = "3.6";

/// Starts a member with the large database, and saves its snapshot as `MINOR.db`.
pub(super) fn start_large_member<'a>(bench: &'a BenchRun, minor: &'a str) -> Result<BenchCluster<'a>> {
    let cluster = BenchCluster::start(bench, minor, 1)?;
    cluster.run(&format!("./load -keys {} -size 500", bench.size.keys))?;
    cluster.run(&format!("etcdctl snapshot save {minor}.db"))?;
    Ok(cluster)
}

pub(super) fn measure_reads(bench: &BenchRun) -> Result<BenchTable> {
    let BenchSize { keys, runs, close_runs, .. } = bench.size;
    let setup = format!(
        "One member has {} keys with 500-byte values. Snapshots and backups run {close_runs} times, and Nushell's `etcd keys`\n\
         with values once. The minimal plugin makes up its rows, and sends them as ours does. The memory of a pipeline \
         is that of Nushell alone.",
        format_count(keys)
    );
    let mut table = BenchTable::new("Reading from a cluster", &setup);
    for minor in MINORS {
        let version = built_version(minor)?;
        let cluster = start_large_member(bench, minor)?;
        for (flag, target) in [("", 1.0), (" --keys-only", 1.1)] {
            let what = format!("{version}: `keys{flag}`");
            let create = || cluster.command(&format!("etcdsh keys{flag} -o jsonl"));
            let other = cluster.command(&format!("etcdctl get bench/ --prefix{flag}"));
            let [ours, theirs] = bench.measure(runs, [create(), other])?;
            table.add_comparison(&what, "`etcdctl get`", [&ours, &theirs], Some(target));
            if minor == HEADLINE_MINOR {
                let what = format!("`keys{flag}`, {} keys", format_count(keys));
                table.add_headline(&what, &format!("`etcdctl get{flag}`"), [&ours, &theirs]);
            }
            table.add_memory(&what, ours.memory, 64.0);
            table.add_time(&format!("{what}: first row"), time_first_output(runs, create())?, Some(0.3));
        }
        measure_pipelines(&cluster, version, &mut table)?;
        let lines = ["etcdsh keys --keys-only -o jsonl", "etcdsh ls bench/ -o jsonl", "etcdsh ls -o jsonl"];
        let [all, flat, nested] = bench.measure(runs, lines.map(|line| cluster.command(line)))?;
        for (rows, ours) in [("a row for each key", flat), ("one row", nested)] {
            table.add_comparison(&format!("{version}: `ls`, {rows}"), "`keys --keys-only`", [&ours, &all], Some(1.0));
        }
        let lines = [
            "sync",
            "etcdsh health",
            "etcdsh snapshot save ours.db",
            "etcdctl snapshot save theirs.db",
            "etcdsh backup run saved",
            "rm -r ours.db theirs.db saved",
        ];
        let [_, idle, save, theirs, backup, _] = bench.measure(close_runs, lines.map(|line| cluster.command(line)))?;
        let what = format!("{version}: `snapshot save` of {:.0} MB", read_megabytes(&format!("{minor}.db"))?);
        table.add_comparison(&what, "`etcdctl snapshot save`", [&save, &theirs], Some(1.05));
        if minor == HEADLINE_MINOR {
            table.add_headline("`snapshot save`", "`etcdctl snapshot save`", [&save, &theirs]);
        }
        let growth = save.memory - idle.memory;
        table.add_figure(&format!("{what}: more memory than `health`"), growth, Some(32.0), format_memory);
        let what = format!("{version}: `backup run` to a directory");
        table.add_comparison(&what, "`etcdctl snapshot save`", [&backup, &theirs], Some(1.15));
        table.add_memory(&what, backup.memory, compute_memory_target(keys));
    }
    let cluster = BenchCluster::start(bench, "3.6", 1)?;
    // This is the size of an average Kubernetes object.
    cluster.run(&format!("./load -keys {} -size 2690 -content binary", keys / 10))?;
    let [nu] = bench.measure(1, [cluster.nu_command("etcd keys | length")])?;
    let what = format!("`etcd keys | length` in Nushell, {} binary values of 2,690 bytes", format_count(keys / 10));
    table.add_time(&what, nu.median_time(), Some(5.0));
    Ok(table)
}

fn measure_pipelines(cluster: &BenchCluster<'_>, version: impl Display, table: &mut BenchTable) -> Result<()> {
    let bench = cluster.bench;
    let [with_values] = bench.measure(1, [cluster.nu_command("etcd keys | length")])?;
    table.add_time(&format!("{version}: `etcd keys | length` in Nushell"), with_values.median_time(), None);

    let generate = format!("minimal keys {} | length", bench.size.keys);
    let minimal = bench.runner.other_plugin_command(&bench.minimal_plugin, ["--no-std-lib", "-c", &generate]);

    let etcdctl = cluster.command("etcdctl");
    let mut parse = cluster.nu_command(
        "^$env.PEER get bench/ --prefix --keys-only --command-timeout=10m -w json | from json | get kvs | length",
    );
    parse.env("PEER", etcdctl.get_program()).envs(etcdctl.get_envs().filter_map(|(name, value)| Some((name, value?))));

    let script = "etcd keys --keys-only | length";
    let [ours, minimal, parse] = bench.measure(bench.size.runs, [cluster.nu_command(script), minimal, parse])?;
    let what = format!("{version}: `{script}` in Nushell");
    table.add_comparison(&what, "a minimal plugin", [&ours, &minimal], Some(1.2));
    table.add_comparison(&what, "`etcdctl get -w json | from json`", [&ours, &parse], None);
    Ok(())
}

pub(super) fn measure_writes(bench: &BenchRun) -> Result<BenchTable> {
    let keys = bench.size.keys / 10;
    let runs = bench.size.close_runs;
    let setup = format!(
        "Three members have {} keys with 100-byte values. etcd's Go client writes them in consecutive transactions of 128 puts.\n\
         Each command runs {runs} times.",
        format_count(keys)
    );
    let mut table = BenchTable::new("Writing and deleting keys", &setup);
    let cluster = BenchCluster::start(bench, "3.6", 3)?;
    let load = format!("./load -keys {keys} -size 100 -writers 1");
    cluster.run(&load)?;
    write_file("rows.jsonl", &cluster.run("etcdsh keys --prefix bench/ -o jsonl")?)?;
    // Both deletions start from the same state, and no run searches a longer history than the first.
    let compact = "etcdsh compact --keep 1 --physical";
    let lines = [
        compact,
        &format!("etcdsh delete --prefix bench/ --expect {keys}"),
        "etcdsh undelete --prefix bench/",
        compact,
        "etcdctl del --prefix bench/",
        "etcdsh import rows.jsonl",
        "etcdctl del --prefix bench/",
        &load,
    ];
    let [_, delete, undelete, _, del, import, _, puts] =
        bench.measure(runs, lines.map(|line| cluster.command(line)))?;
    table.add_comparison("`delete --prefix`", "`etcdctl del`", [&delete, &del], Some(1.5));
    table.add_headline(&format!("`delete --prefix`, {} keys", format_count(keys)), "`etcdctl del`", [&delete, &del]);
    table.add_comparison("`undelete --prefix`", "Go client", [&undelete, &puts], None);
    table.add_comparison("`import`", "Go client", [&import, &puts], None);
    Ok(table)
}
