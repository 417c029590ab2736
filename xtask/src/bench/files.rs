//! Commands on snapshot files, compared with etcdutl and with openssl, which only hashes the file.

use std::path::Path;

use super::BenchSize;
use super::keys::{HEADLINE_MINOR, MINORS, start_large_member};
use super::report::{BenchTable, compute_memory_target, format_count};
use super::run::BenchRun;
use super::servers::BenchCluster;
use crate::error::Result;
use crate::setup::etcd::built_version;

const VERIFY: &str = "snapshot verify FILE";
const OPENSSL: &str = "openssl dgst -sha256 FILE";
const STATUS: &str = "snapshot status FILE";
const RESTORE: &str = "snapshot restore FILE --data-dir restored";

/// A state of the page cache, and the command that causes it.
const COLD: [&str; 2] = ["cold", "dd if=FILE iflag=nocache count=0"];
const WARM: [&str; 2] = ["warm", "cat FILE"];

const COMPARISONS: [([&str; 2], &str, &str, f64); 6] = [
    (COLD, VERIFY, OPENSSL, 1.15),
    (COLD, STATUS, "etcdutl snapshot status FILE", 1.0),
    (WARM, VERIFY, OPENSSL, 1.15),
    (WARM, VERIFY, "etcdutl snapshot status FILE", 1.0),
    (WARM, STATUS, "etcdutl snapshot status FILE", 1.0),
    (WARM, RESTORE, "etcdutl snapshot restore FILE --data-dir restored", 1.0),
];

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let BenchSize { keys, runs, close_runs, .. } = bench.size;
    let setup = format!(
        "The snapshots have {} keys with 500-byte values. \"Cold\" means that the file is not in the page cache.\n\
         The comparisons with openssl run {close_runs} times.",
        format_count(keys)
    );
    let mut table = BenchTable::new("Reading from files", &setup);
    let quote = |line: &str| {
        format!("`{}`", Vec::from_iter(line.split(' ').take_while(|word| !word.contains("FILE"))).join(" "))
    };
    for minor in MINORS {
        let version = built_version(minor)?;
        let file = format!("{minor}.db");
        if !Path::new(&file).exists() {
            start_large_member(bench, minor)?;
        }
        let create = |line: &str| bench.command_for_version(minor, &line.replace("FILE", &file));
        let mut memory = 0.0_f64;
        for ([state, prepare], line, other, target) in COMPARISONS {
            let lines = [prepare, &format!("etcdsh {line}"), "rm -rf restored", prepare, other, "rm -rf restored"];
            let runs = if other == OPENSSL { close_runs } else { runs };
            let [_, ours, _, _, theirs, _] = bench.measure(runs, lines.map(create))?;
            let what = format!("{version}: {}, {state}", quote(line));
            table.add_comparison(&what, &quote(other), [&ours, &theirs], Some(target));
            if minor == HEADLINE_MINOR && other == format!("etcdutl {line}") {
                table.add_headline(&format!("{}, {state} cache", quote(line)), &quote(other), [&ours, &theirs]);
            }
            memory = memory.max(ours.memory);
        }
        table.add_memory(&format!("{version}: the commands above"), memory, compute_memory_target(keys));
        for (name, flags) in [("hash", "--fail-on error"), ("keys", "-o jsonl"), ("usage", "--depth 1")] {
            let [cost] = bench.measure(1, [create(&format!("etcdsh {name} --db FILE {flags}"))])?;
            table.add_memory(&format!("{version}: `{name} --db`"), cost.memory, compute_memory_target(keys));
        }
        bench.run(&format!("rm {file}"))?;
    }
    let cluster = BenchCluster::start(bench, "3.6", 1)?;
    cluster.run(&format!("./load -keys {} -size 500 -content kube", keys / 10))?;
    cluster.run("etcdctl snapshot save kube.db")?;
    drop(cluster);
    let lines = [COLD[1], "etcdsh kube list --prefix /registry --db FILE -o jsonl"];
    let [_, cost] = bench.measure(runs, lines.map(|line| bench.command(&line.replace("FILE", "kube.db"))))?;
    let what = format!("`kube list --db`, {} objects, cold", format_count(keys / 10));
    table.add_time(&what, cost.median_time(), None);
    table.add_memory(&what, cost.memory, compute_memory_target(keys / 10));
    Ok(table)
}
