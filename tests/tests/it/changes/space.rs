//! Database space: recovery from a NOSPACE alarm, compaction and defragmentation.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use etcd_client::AlarmType;
use etcdsh_core::error::Error;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::value::Record;
use etcdsh_tests::load::LoadWriter;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, run_on_versions, select_versions, wait_until, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

/// The quota of the databases; a dozen values of a megabyte fill it.
const QUOTA: i64 = 16 << 20;

pub(super) fn start_with_quota(version: &str, members: usize) -> TestCluster {
    let flags = vec![format!("--quota-backend-bytes={QUOTA}")];
    TestCluster::start(version, SandboxOptions { members, tls: false, flags, ..SandboxOptions::default() })
}

fn call(cluster: &TestCluster, name: &str, args: Json) -> Json {
    cluster.call(name, args).unwrap_or_else(|error| panic!("{name}: {error:?} {:?}", error.partial_report()))
}

fn expect_error(cluster: &TestCluster, name: &str, args: Json) -> Error {
    cluster.call(name, args).unwrap_err()
}

/// Writes values of a megabyte until the quota is exceeded.
pub(crate) fn fill_database(cluster: &TestCluster, key: impl Fn(usize) -> String) {
    let value = "x".repeat(1 << 20);
    for number in 0..40 {
        if let Err(error) = cluster.run_etcdctl_with_input(&["put", &key(number)], &value) {
            assert!(error.contains("database space exceeded"), "{error}");
            assert!(cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE"), "the alarm was not raised");
            return;
        }
    }
    panic!("the quota was never reached");
}

fn list_outcomes(report: &Json) -> Vec<(&str, &str)> {
    let steps = report["steps"].as_array().unwrap().iter();
    steps.map(|step| (step["step"].as_str().unwrap(), step["outcome"].as_str().unwrap())).collect()
}

#[rstest]
fn full_database_is_degraded_without_an_alarm(#[values("3.5", "3.6")] version: &str) {
    // Only a write raises the alarm.
    let flags = vec!["--quota-backend-bytes=1000".to_owned()];
    let cluster = TestCluster::start(version, SandboxOptions { flags, ..without_tls(1) });

    assert_eq!(call(&cluster, "health", json!({}))[0]["verdict"], "degraded");
    assert_eq!(call(&cluster, "quorum", json!({}))["verdict"], "degraded");
    let dry = call(&cluster, "put", json!({ "key": "/a", "value": "1", "dry_run": true }));
    assert_eq!(dry["refusals"][0]["code"], "server_would_refuse", "{dry}");
}

#[rstest]
fn space_recover_enables_writes_again(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = start_with_quota(version, 3);
    fill_database(&cluster, |_| "load/one/key".to_owned());
    let refusal = expect_error(&cluster, "alarm disarm", json!({}));
    assert_eq!(refusal.code(), "space_not_free", "{refusal:?}");
    // Before 3.6 the quota is unknown, and has to be given.
    let is_quota_known = !matches!(cluster.tools.minor(), "3.4" | "3.5");
    assert_eq!(refusal.help().unwrap().contains("space recover"), is_quota_known, "{refusal:?}");
    let refusal = expect_error(&cluster, "alarm disarm", json!({ "quota": QUOTA }));
    assert_eq!(refusal.code(), "space_not_free", "{refusal:?}");

    let revision = || call(&cluster, "quorum", json!({}))["revision"].clone();
    let before = revision();
    let dry_run_report = call(&cluster, "space recover", json!({ "dry_run": true }));
    let compact = dry_run_report["plan"].as_array().unwrap().iter().find(|step| step["step"] == "compact").unwrap();
    let reason = compact["reason"].as_str().unwrap();
    assert!(reason.contains("load/one/") && reason.contains("1.0 MB"), "{reason}");
    assert_eq!(revision(), before, "a dry run changes nothing");
    assert!(cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE"));

    let warnings = RefCell::new(Vec::new());
    let report =
        cluster.caller.call_for_value_with_events(&cluster.profile(), "space recover", Record::new(), &|event| {
            if let OperationEvent::Warning { message } = event {
                warnings.borrow_mut().push(message.clone());
            }
        });
    let report =
        etcdsh_tests::value_to_json(&report.unwrap_or_else(|error| panic!("{error:?} {:?}", error.partial_report())));
    let warnings = warnings.into_inner();
    assert_eq!(warnings, [""; 0], "the hosts hold the lock during the alarm");
    let steps = list_outcomes(&report);
    assert_eq!(report["ok"], true, "{report}");
    for (step, count) in
        [("save_snapshot", 1), ("compact", 1), ("defragment", 3), ("check_space", 2), ("prove_write", 1)]
    {
        assert_eq!(steps.iter().filter(|taken| **taken == (step, "done")).count(), count, "{step}: {report}");
    }
    assert!(steps.iter().any(|(step, _)| *step == "disarm_alarm"), "{report}");
    let freed = report["steps"].as_array().unwrap().iter().filter(|step| step["step"] == "defragment");
    let freed: Vec<i64> = freed.map(|step| step["result"]["freed"].as_i64().unwrap()).collect();
    assert!(freed.iter().all(|freed| *freed > 8 << 20), "{freed:?}");
    eprintln!("{version}: freed {freed:?} bytes");
    assert_eq!(cluster.run_etcdctl(&["alarm", "list"]), "");
    // The newest value is kept, and there is room for more.
    assert_eq!(cluster.run_etcdctl(&["get", "load/one/key", "--print-value-only"]).trim_end().len(), 1 << 20);
    cluster.run_etcdctl_with_input(&["put", "load/one/key"], &"y".repeat(1 << 20)).unwrap();
    assert_eq!(call(&cluster, "quorum", json!({}))["verdict"], "healthy");
}

#[rstest]
#[case("3.4", "live", false)]
#[case("3.7", "/registry/pods", true)]
fn space_recover_is_refused_when_live_data_fill_the_quota(
    #[case] version: &str,
    #[case] below: &str,
    #[case] kubernetes: bool,
) {
    let cluster = start_with_quota(version, 1);
    // The file grows in large steps, so it still has free pages when the quota is first exceeded.
    for round in 0.. {
        fill_database(&cluster, |number| format!("{below}/{round:02}/{number:02}"));
        cluster.run_etcdctl(&["--command-timeout=60s", "defrag"]);
        let size = call(&cluster, "status", json!({}))[0]["db_size"].as_i64().unwrap();
        if size * 10 >= QUOTA * 9 {
            break;
        }
        cluster.run_etcdctl(&["alarm", "disarm"]);
    }
    let count = || cluster.run_etcdctl(&["get", below, "--prefix", "--keys-only"]);
    let before = count();
    // The operation is refused before it changes anything.
    let revision = call(&cluster, "quorum", json!({}))["revision"].clone();
    let error = expect_error(&cluster, "space recover", json!({}));
    let help = error.help().unwrap();
    // The help names the prefix with the most data, and kubectl for data of Kubernetes.
    assert_eq!(
        (error.code(), help.contains("kubectl"), help.contains(&format!("{below}/"))),
        ("space_not_free", kubernetes, true),
        "{error:?}"
    );
    // The values fill the quota of every member, so the error is about no single one.
    assert!(!error.to_string().contains("infra1"), "{error}");
    assert_eq!(call(&cluster, "quorum", json!({}))["revision"], revision);
    // With `space_not_free` allowed it still fails in the end. The help does not suggest to resume the run, whose
    // compaction is outdated.
    let error = expect_error(&cluster, "space recover", json!({ "allow": ["space_not_free"] }));
    assert_eq!(error.code(), "space_not_free", "{error:?}");
    let help = error.help().unwrap();
    assert!(!help.contains("change resume"), "{help}");
    assert!(help.contains("kubectl") == kubernetes && help.contains("`setting set quota-backend-bytes="), "{help}");
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap());
    let steps = list_outcomes(&report);
    assert_eq!(steps.iter().find(|step| step.0 == "check_space"), Some(&("check_space", "failed")), "{report}");
    assert_eq!(steps.last(), Some(&("check_space", "skipped")), "{report}");
    assert!(cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE"), "the alarm stays");
    assert_eq!(count(), before);
    // After keys are deleted, as the help says, the recovery succeeds.
    cluster.run_etcdctl(&["del", &format!("{below}/00"), "--prefix"]);
    assert_eq!(call(&cluster, "space recover", json!({}))["ok"], true);
    assert_eq!(cluster.run_etcdctl(&["alarm", "list"]), "");
    cluster.run_etcdctl(&["put", below, "small"]);
}

#[rstest]
fn compact_keeps_the_requested_revisions(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = start_with_quota(version, 1);
    for number in 0..20 {
        cluster.run_etcdctl(&["put", "key", &number.to_string()]);
    }
    // Revision 1 is the empty store.
    let readable = |revision: i64| {
        let args = ["get", "key", "--print-value-only", &format!("--rev={revision}")];
        match cluster.run_etcdctl_with_input(&args, "") {
            Ok(value) => Some(value.trim().to_owned()),
            Err(error) if error.contains("has been compacted") => None,
            Err(error) => panic!("{error}"),
        }
    };
    let keeps_from = |revision: i64| {
        assert_eq!((readable(revision - 1), readable(revision)), (None, Some((revision - 2).to_string())));
    };
    let age = json!({ "age": "1hr" });
    let unknown = expect_error(&cluster, "compact", age.clone());
    assert_eq!((unknown.code(), unknown.argument_name()), ("age_unknown", Some("age")), "{unknown:?}");
    let id = call(&cluster, "quorum", json!({}))["cluster_id"].as_str().unwrap().to_owned();
    let beacons = cluster.dirs.state.join("beacons");
    // Every operation that reads the revision stores it with the time.
    let path = beacons.join(format!("{id}.txt"));
    assert!(std::fs::read_to_string(&path).unwrap().contains("Z 21 "));
    std::fs::write(&path, "2020-01-01T00:00:00Z 4\n2020-01-01T01:00:00Z 6\n").unwrap();
    let report = call(&cluster, "compact", age.clone());
    assert_eq!(list_outcomes(&report), [("compact", "done")], "{report}");
    keeps_from(6);
    assert_eq!(list_outcomes(&call(&cluster, "compact", age)), [("compact", "already")]);
    assert_eq!(list_outcomes(&call(&cluster, "compact", json!({ "revision": 10 }))), [("compact", "done")]);
    keeps_from(10);
    assert_eq!(list_outcomes(&call(&cluster, "compact", json!({ "revision": 10 }))), [("compact", "already")]);
    let keep = json!({ "keep": 5, "physical": true });
    assert_eq!(list_outcomes(&call(&cluster, "compact", keep.clone())), [("compact", "done")]);
    keeps_from(16);
    assert_eq!(list_outcomes(&call(&cluster, "compact", keep)), [("compact", "already")]);
    assert_eq!(readable(0), Some("19".to_owned()));
}

#[test]
fn defrag_rule_selects_members() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| check_defrag_rule(setup.version));
}

fn check_defrag_rule(version: &str) {
    // Eight megabytes may exceed the small quota, so this cluster has the usual one.
    let options = without_tls(3);
    let cluster = TestCluster::start(version, options);
    let value = "x".repeat(1 << 20);
    for _ in 0..8 {
        cluster.run_etcdctl_with_input(&["put", "big"], &value).unwrap();
    }
    call(&cluster, "compact", json!({ "keep": 0, "physical": true }));
    // One member is defragmented already.
    etcdsh_tests::run_command(cluster.etcdctl_for_profile(&cluster.profile_of_members(&["infra2"])).arg("defrag"), "")
        .unwrap();
    let rule = "db_free > 4MB && db_free / db_size > 0.4";
    wait_until("the members report their free space", || {
        let plan = call(&cluster, "defrag", json!({ "rule": rule, "dry_run": true }))["plan"].clone();
        // Freed pages are counted at the next write.
        cluster.run_etcdctl(&["put", "small", "value"]);
        let targets = plan.as_array().unwrap().iter().filter(|step| step["step"] == "defragment").count();
        if targets == 2 { Ok(()) } else { Err(plan.to_string()) }
    });
    let report = call(&cluster, "defrag", json!({ "rule": rule, "wait": "1min" }));
    let defragmented = report["steps"].as_array().unwrap().iter().filter(|step| step["step"] == "defragment");
    let mut found: Vec<(&str, &str, bool)> = defragmented
        .map(|step| {
            let name = step["target"].as_str().unwrap().split(' ').next().unwrap();
            (name, step["outcome"].as_str().unwrap(), step["result"]["freed"].as_i64().unwrap() > 4 << 20)
        })
        .collect();
    found.sort_unstable();
    assert_eq!(found, [("infra1", "done", true), ("infra3", "done", true)], "{report}");
    // No member matches the rule any more.
    assert_eq!(call(&cluster, "defrag", json!({ "rule": rule }))["plan"], json!([]));
    let etcd_defrag = call(&cluster, "defrag", json!({ "rule": "dbSizeFree >= 0", "dry_run": true }));
    let named = etcd_defrag["plan"].as_array().unwrap().iter().filter(|step| step["step"] == "defragment").count();
    assert_eq!(named, 3, "{etcd_defrag}");
}

#[test]
#[ignore = "slow"]
fn defrag_skips_members_without_free_space() {
    run_on_versions(select_versions("3.7", &["3.4", "3.6", "3.7"]), |setup| {
        check_defrag_of_members_without_free_space(setup.version)
    });
}

fn check_defrag_of_members_without_free_space(version: &str) {
    let options = without_tls(3);
    let cluster = TestCluster::start(version, options);
    // With larger values, etcd would copy them whenever a key is added to their page.
    (0..40).for_each(|_| cluster.put_hundred(&"x".repeat(9_000)));
    let defragmented = |args: Json| -> Vec<String> {
        let report = call(&cluster, "defrag", args);
        let all = list_outcomes(&report).into_iter().filter(|(step, _)| *step == "defragment");
        all.map(|(_, outcome)| outcome.to_owned()).collect()
    };
    // Without a write since the compaction the free space is unknown, so all members are defragmented.
    assert_eq!(defragmented(json!({})), ["done"; 3]);
    let writer = LoadWriter::start(&cluster, 100);
    assert_eq!(defragmented(json!({})), ["already"; 3]);
    assert_eq!(defragmented(json!({ "members": ["infra1"] })), ["done"]);
    assert_eq!(defragmented(json!({ "rule": "db_size > 0" })), ["done"; 3]);
    writer.stop();
}

#[test]
fn the_only_member_is_defragmented_too() {
    let cluster = start_with_quota("3.6", 1);
    let value = "x".repeat(1 << 20);
    for _ in 0..4 {
        cluster.run_etcdctl_with_input(&["put", "big"], &value).unwrap();
    }
    call(&cluster, "compact", json!({ "keep": 0, "physical": true }));
    let report = call(&cluster, "defrag", json!({}));
    assert_eq!(list_outcomes(&report), [("defragment", "done")], "{report}");
    assert!(report["steps"][0]["result"]["freed"].as_i64().unwrap() > 1 << 20, "{report}");
}

/// Waits for a span of time.
fn wait_for_span(span: Duration) {
    let start = Instant::now();
    wait_until("a while has passed", || if start.elapsed() < span { Err(String::new()) } else { Ok(()) });
}

/// With small keys and values, most of the database is metadata.
#[test]
#[ignore = "slow"]
fn space_recover_is_refused_when_small_keys_fill_the_quota() {
    let flags = vec![format!("--quota-backend-bytes={}", 3 << 20)];
    let cluster =
        TestCluster::start("3.6", SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() });
    for round in 0.. {
        let puts: String = (0..128).map(|number| format!("put small/{round:03}{number:03} v\n")).collect();
        if let Err(error) = cluster.run_etcdctl_with_input(&["txn"], &format!("\n{puts}\n\n")) {
            assert!(error.contains("database space exceeded"), "{error}");
            break;
        }
    }
    let dry_run_report = call(&cluster, "space recover", json!({ "dry_run": true }));
    assert_eq!(dry_run_report["refusals"][0]["code"], "space_not_free", "{dry_run_report}");
    let error = expect_error(&cluster, "space recover", json!({}));
    assert_eq!((error.code(), error.to_string().contains("infra1")), ("space_not_free", false), "{error:?}");
    let revision = || call(&cluster, "quorum", json!({}))["revision"].clone();
    let before = revision();
    // With `space_not_free` allowed the run frees what it can. It cannot be resumed, because nothing is left to free.
    let error = expect_error(&cluster, "space recover", json!({ "allow": ["space_not_free"] }));
    assert_eq!(error.code(), "space_not_free", "{error:?}");
    assert_eq!(revision(), before);
    let runs = call(&cluster, "change list", json!({}));
    let error = expect_error(&cluster, "change resume", json!({ "id": runs[0]["id"] }));
    let names_run = error.to_string().contains(runs[0]["id"].as_str().unwrap());
    assert_eq!((error.code(), names_run), ("run_over", true), "{error:?}");
    assert!(error.help().unwrap().contains("space recover"), "{error:?}");
}

/// The servers compact slowly, and one of them is paused for a while. A member that is defragmented before its
/// compaction has ended frees less space.
#[test]
#[ignore = "slow"]
fn physical_compaction_waits_for_every_member() {
    run_on_versions(select_versions("3.6", &["3.6", "3.7"]), |setup| check_physical_compaction(setup.version));
}

fn check_physical_compaction(version: &str) {
    let slowly = ["--compaction-batch-limit=100", "--compaction-sleep-interval=100ms"].map(str::to_owned);
    let options = SandboxOptions { members: 3, tls: false, flags: slowly.to_vec(), ..SandboxOptions::default() };
    let cluster = TestCluster::start(version, options);
    let overwrite = || (0..20).for_each(|_| cluster.put_hundred(&"x".repeat(2_000)));
    overwrite();
    let slow_member = &cluster.list_followers()[0];
    let compact = |wait: &str, pause: Duration| {
        let newest = cluster.call("quorum", json!({})).unwrap()["revision"].clone();
        let args = json!({ "revision": newest, "physical": true, "wait": wait });
        std::thread::scope(|scope| {
            let compacted = scope.spawn(|| call(&cluster, "compact", args));
            cluster.wait_for_start_of_compaction(slow_member, newest.as_i64().unwrap());
            cluster.pause(slow_member);
            wait_for_span(pause);
            cluster.resume(slow_member);
            compacted.join().unwrap()["steps"][0]["detail"].as_str().unwrap().to_owned()
        })
    };
    // The detail names the members whose compaction may still run.
    assert!(compact("5s", Duration::from_secs(8)).contains(slow_member.as_str()));
    overwrite();
    assert!(!compact("1min", Duration::from_secs(2)).contains("infra"));
    let report = call(&cluster, "defrag", json!({ "wait": "1min" }));
    for step in report["steps"].as_array().unwrap().iter().filter(|step| step["step"] == "defragment") {
        assert!(step["result"]["db_size_after"].as_i64().unwrap() < 1_000_000, "{report}");
    }
}

#[rstest]
fn corrupt_alarm_is_disarmed_by_member_and_kind(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = start_with_quota(version, 3);
    cluster.run_etcdctl(&["put", "key", "value"]);
    cluster.raise_alarm(AlarmType::Corrupt, "infra2");
    assert!(cluster.run_etcdctl(&["alarm", "list"]).contains("CORRUPT"), "the alarm was not raised");
    let unnamed = expect_error(&cluster, "alarm disarm", json!({ "kind": "corrupt" }));
    assert_eq!((unnamed.code(), unnamed.argument_name()), ("invalid_argument", Some("member")));
    // The default kind is NOSPACE, so the CORRUPT alarm stays.
    assert_eq!(call(&cluster, "alarm disarm", json!({ "member": "infra2" }))["steps"], json!([]));
    assert!(cluster.run_etcdctl(&["alarm", "list"]).contains("CORRUPT"));
    let report = call(&cluster, "alarm disarm", json!({ "member": "infra2", "kind": "corrupt" }));
    assert_eq!(list_outcomes(&report), [("compare_hashes", "done"), ("disarm_alarm", "done")], "{report}");
    assert_eq!(cluster.run_etcdctl(&["alarm", "list"]), "");
    cluster.run_etcdctl(&["put", "key", "other"]);
}
