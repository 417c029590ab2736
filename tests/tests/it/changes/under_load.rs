//! Procedures under constant writes. No acknowledged write is lost, and at most one member is down at a time.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use etcdsh_core::context::CancelToken;
use etcdsh_core::error::Result;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::value::Value;
use etcdsh_tests::load::{
    AvailabilityReport, AvailabilitySampler, FLOOR, LoadWriter, MemberOutage, WriteLog, check_writes,
};
use etcdsh_tests::{
    TestCluster, UpgradableCluster, find_etcd, get_row, is_full_run, json_to_record, run_command,
    value_to_json as to_json, wait_until,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

/// Writes per second. It exceeds the required rate, to make up for a busy machine and the time without a leader.
const RATE: u32 = 400;
/// The longest time without quorum: an election under load, and two intervals of the sampler.
const WITHOUT_QUORUM: Duration = Duration::from_secs(10);

/// The time after which a member that does not respond counts as down.
const OUTAGE_AFTER: Duration = Duration::from_secs(3);

/// The limit for the writer to reach its average rate at the end.
const CATCH_UP: Duration = Duration::from_secs(20);

/// Returns a lock, because two writers at the same time would be too slow.
fn lock_load() -> MutexGuard<'static, ()> {
    static LOAD: Mutex<()> = Mutex::new(());
    LOAD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Upgrades or downgrades all members, with a closure that replaces the program and restarts the member.
fn change_version(upgradable: &UpgradableCluster, to: &str) -> Json {
    let restart = |member: Value| -> Result<Value> {
        let name = to_json(&member)["name"].as_str().unwrap().to_owned();
        upgradable.restart_with_version(&name, to).map(|()| Value::Null)
    };
    let mut args = json_to_record(json!({ "settle": "2s" }));
    args.insert("restart", Value::Closure(0));
    let cluster = &upgradable.cluster;
    let report = cluster.caller.call_for_value_with_closures(
        &cluster.profile(),
        "rolling-restart",
        args,
        &|_| {},
        &[Box::new(restart)],
        CancelToken::new(),
    );
    to_json(&report.unwrap_or_else(|error| panic!("{error:?} {:?}", error.partial_report())))
}

fn call(cluster: &TestCluster, name: &str, args: Json) -> Json {
    let report =
        cluster.call(name, args).unwrap_or_else(|error| panic!("{name}: {error:?} {:?}", error.partial_report()));
    assert_ne!(report["ok"], false, "{report}");
    report
}

fn wait_until_healthy(cluster: &TestCluster) {
    wait_until("the members are healthy", || match cluster.call("quorum", json!({})) {
        Ok(quorum) if quorum["verdict"] == "healthy" => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// The title of the run with etcdctl, which is measured only.
const BY_HAND: &str = "by hand";

type Gaps = Vec<(&'static str, Duration)>;

/// Repeats a run that had too few writes per second, at most twice. All other checks apply to every run.
fn repeat_until_fast_enough<T>(run: impl Fn() -> Option<T>) -> T {
    (0..3).find_map(|_| run()).unwrap_or_else(|| panic!("there were never {FLOOR} acknowledged writes per second"))
}

/// A cluster with a writer and a sampler, and the procedures so far with their times.
struct LoadedCluster<'c> {
    cluster: &'c TestCluster,
    writer: LoadWriter,
    sampler: AvailabilitySampler,
    begun: Instant,
    parts: Vec<(&'static str, Duration, Duration)>,
}

impl<'c> LoadedCluster<'c> {
    fn start(cluster: &'c TestCluster) -> Self {
        let (sampler, writer) = (AvailabilitySampler::start(cluster), LoadWriter::start(cluster, RATE));
        LoadedCluster { cluster, writer, sampler, begun: Instant::now(), parts: Vec::new() }
    }

    /// Runs a procedure, and waits until writes continue after it.
    fn run_procedure(&mut self, what: &'static str, work: impl FnOnce()) {
        let from = self.begun.elapsed();
        work();
        self.writer.wait_for_writes();
        wait_until_healthy(self.cluster);
        self.parts.push((what, from, self.begun.elapsed()));
    }

    /// Checks the guarantees, and returns the longest gap between acknowledged writes in each procedure, or none if there were too few
    /// writes.
    fn end(self, title: &str) -> Option<Gaps> {
        let start = Instant::now();
        let counts = wait_until("the writer has made up for the time without a leader", || match self.writer.rate() {
            rate if rate > FLOOR * 1.05 => Ok(true),
            _ if start.elapsed() > CATCH_UP => Ok(false),
            rate => Err(format!("{rate:.0} acknowledged writes per second")),
        });
        let (log, samples): (WriteLog, AvailabilityReport) = (self.writer.stop(), self.sampler.stop());
        let gap = |from: Duration, until: Duration| {
            let (begun, ended) = (log.begun + from, log.begun + until);
            WriteLog { begun, ended, ..log.clone() }.longest_gap()
        };
        let gaps: Vec<_> = self.parts.iter().map(|(what, from, until)| (*what, gap(*from, *until))).collect();
        let took: Vec<_> =
            self.parts.iter().map(|(what, from, until)| format!("{what} {:.1?}", *until - *from)).collect();
        eprintln!(
            "{title}: {:.0} acknowledged writes per second, {} in all; longest gaps {gaps:.0?}; took {took:?}; most voters away {}, most \
             defragmenting {}, longest without quorum {:.0?}, {} leaders",
            log.rate(),
            log.acknowledged_writes().count(),
            count_concurrent_outages(&samples),
            samples.most_defragmenting,
            samples.longest_without_quorum,
            samples.leaders,
        );
        if title != BY_HAND {
            check_guarantees(&samples);
        }
        let checked = check_writes(self.cluster, &log).unwrap_or_else(|wrong| panic!("{title}: {wrong}"));
        assert_eq!(checked.acknowledged, log.acknowledged_writes().count());
        counts.then_some(gaps)
    }
}

/// Returns the highest number of voters that were down at the same time. A short delay does not count, because five members and their load
/// share two cores.
fn count_concurrent_outages(samples: &AvailabilityReport) -> usize {
    let slow = |outage: &MemberOutage| outage.why.starts_with("no answer") && outage.until - outage.from < OUTAGE_AFTER;
    let away: Vec<&MemberOutage> = samples.outages.iter().filter(|outage| outage.voter && !slow(outage)).collect();
    let at = |moment: Duration| {
        let then = away.iter().filter(|outage| (outage.from..=outage.until).contains(&moment));
        then.map(|outage| &outage.member).collect::<BTreeSet<_>>().len()
    };
    away.iter().map(|outage| at(outage.from)).max().unwrap_or_default()
}

/// Checks the guarantees that hold at any time during a procedure.
fn check_guarantees(samples: &AvailabilityReport) {
    samples.assert_enough_probes();
    assert!(count_concurrent_outages(samples) <= 1, "{:?}", samples.outages);
    assert!(samples.most_defragmenting <= 1, "{:?}", samples.defragmentations);
    assert!(samples.longest_without_quorum <= WITHOUT_QUORUM, "{samples:?}");
}

fn find_member_id(cluster: &TestCluster, name: &str) -> String {
    get_row(&call(cluster, "member list", json!({})), name)["member_id"].as_str().unwrap().to_owned()
}

/// Runs all procedures in sequence, then the upgrade to the next version, and the downgrade where etcd supports it. The case that always
/// runs has all of them.
#[rstest]
#[case(3, "3.5", "3.6")]
#[ignore = "a measurement: `cargo xtask test --full`"]
#[case(3, "3.4", "3.5")]
#[ignore = "a measurement: `cargo xtask test --full`"]
#[case(5, "3.6", "3.7")]
#[ignore = "a measurement: `cargo xtask test --full`"]
#[case(3, "3.6", "3.7")]
fn procedures_lose_no_acknowledged_write(#[case] members: usize, #[case] version: &str, #[case] next: &str) {
    let _alone = lock_load();
    if find_etcd(version).is_some() {
        repeat_until_fast_enough(|| run_all_procedures(members, version, next));
    }
}

fn run_all_procedures(members: usize, version: &str, next: &str) -> Option<Gaps> {
    let upgradable = UpgradableCluster::start(version, SandboxOptions { members, ..SandboxOptions::default() })?;
    let cluster = &upgradable.cluster;
    let old = find_member_id(cluster, "infra2");
    let mut load = LoadedCluster::start(cluster);
    call(cluster, "sandbox break", json!({ "member": "infra2", "how": "stale-data" }));
    load.run_procedure("member replace", || drop(call(cluster, "member replace", json!({ "member": "infra2" }))));
    assert_ne!(find_member_id(cluster, "infra2"), old);
    restart_members(cluster, &mut load);
    load.run_procedure("defrag", || drop(call(cluster, "defrag", json!({}))));
    load.run_procedure("upgrade", || drop(change_version(&upgradable, next)));
    check_version(cluster, next);
    if next != "3.5" && members == 3 {
        load.run_procedure("downgrade", || {
            cluster.wait_for_storage_version_of(next);
            call(cluster, "downgrade enable", json!({ "version": version }));
            wait_until("the data of all members is ready", || match call(cluster, "downgrade status", json!({})) {
                status if status["stage"] == "ready" => Ok(()),
                status => Err(status.to_string()),
            });
            change_version(&upgradable, version);
        });
        check_version(cluster, version);
    }
    load.end(&format!("{members} members, {version} to {next}"))
}

fn check_version(cluster: &TestCluster, version: &str) {
    let status = call(cluster, "status", json!({}));
    let versions: Vec<&str> = status.as_array().unwrap().iter().map(|row| row["version"].as_str().unwrap()).collect();
    assert!(versions.iter().all(|found| found.starts_with(version)), "{versions:?}");
}

/// The short form of the case with five members.
#[test]
fn restart_of_five_members_loses_no_acknowledged_write() {
    let _alone = lock_load();
    repeat_until_fast_enough(|| measure_run("five members", 5, restart_members));
}

fn restart_members(cluster: &TestCluster, load: &mut LoadedCluster<'_>) {
    load.run_procedure("rolling-restart", || drop(call(cluster, "rolling-restart", json!({ "settle": "2s" }))));
}

/// Replaces and restarts members with etcdctl, as a runbook describes it.
fn replace_and_restart_with_etcdctl(cluster: &TestCluster, load: &mut LoadedCluster<'_>) {
    let victim = cluster.list_followers().remove(0);
    load.run_procedure("member replace", || {
        cluster.kill(&[&victim]);
        cluster.run_etcdctl(&["member", "remove", &find_member_id(cluster, &victim)]);
        call(cluster, "sandbox wipe", json!({ "member": victim }));
        let url = cluster.member(&victim).peer_url().to_owned();
        let add = ["member", "add", &victim, "--learner", "--peer-urls", &url];
        let added = wait_until("the member is added", || cluster.run_etcdctl_with_input(&add, ""));
        let start = added.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=")).unwrap();
        call(cluster, "sandbox join", json!({ "member": victim, "initial_cluster": start.trim_matches('"') }));
        let promote = || cluster.run_etcdctl_with_input(&["member", "promote", &find_member_id(cluster, &victim)], "");
        wait_until("the learner is promoted", promote);
    });
    load.run_procedure("rolling-restart", || {
        for name in ["infra1", "infra2", "infra3"] {
            call(cluster, "sandbox restart", json!({ "member": name }));
            wait_until_healthy(cluster);
        }
    });
}

/// Runs the same procedures as [`run_with_etcdsh`] with etcdctl.
fn run_with_etcdctl(cluster: &TestCluster, load: &mut LoadedCluster<'_>) {
    if is_full_run() {
        replace_and_restart_with_etcdctl(cluster, load);
    }
    load.run_procedure("defrag", || {
        for name in ["infra1", "infra2", "infra3"] {
            run_command(
                cluster
                    .etcdctl_for_profile(&cluster.profile_of_members(&[name]))
                    .args(["--command-timeout=60s", "defrag"]),
                "",
            )
            .unwrap();
        }
    });
}

/// Runs the procedures that are compared: only a defragmentation, unless this is a full run.
fn run_with_etcdsh(cluster: &TestCluster, load: &mut LoadedCluster<'_>) {
    if is_full_run() {
        // A follower is replaced, as in the run by hand, because the loss of a leader costs an election.
        let victim = cluster.list_followers().remove(0);
        load.run_procedure("member replace", || {
            cluster.kill(&[&victim]);
            call(cluster, "member replace", json!({ "member": victim }));
        });
        restart_members(cluster, load);
    }
    load.run_procedure("defrag", || drop(call(cluster, "defrag", json!({}))));
}

fn measure_run(title: &str, members: usize, work: impl Fn(&TestCluster, &mut LoadedCluster<'_>)) -> Option<Gaps> {
    let cluster = TestCluster::start("3.6", SandboxOptions { members, ..SandboxOptions::default() })?;
    let mut load = LoadedCluster::start(&cluster);
    work(&cluster, &mut load);
    load.end(title)
}

#[test]
fn write_gaps_are_compared_with_those_of_etcdctl() {
    let _alone = lock_load();
    let ours = repeat_until_fast_enough(|| measure_run("with ours", 3, run_with_etcdsh));
    let theirs = repeat_until_fast_enough(|| measure_run(BY_HAND, 3, run_with_etcdctl));
    for ((what, ours), (_, by_hand)) in ours.iter().zip(&theirs) {
        eprintln!("longest gap between acknowledged writes, {what}: {ours:.0?} with ours, {by_hand:.0?} by hand");
    }
    assert_eq!(ours.len(), theirs.len());
}
