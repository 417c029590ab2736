//! What `usage` and `doctor` say about a database that fills with old revisions.

use etcdsh_tests::slow_cluster::{SlowCause, SlowCluster};
use etcdsh_tests::{ProgramOutput, TestCluster, wait_until, without_tls};
use serde_json::{Value as Json, json};

/// Runs `usage`, which has to return one row, and returns its summary.
fn read_summary(cluster: &TestCluster, args: &[&str]) -> String {
    let mut etcdsh = cluster.etcdsh_command();
    let output = ProgramOutput::run(etcdsh.args(["usage", "-o", "json"]).args(args));
    assert_eq!(output.parse_json().as_array().unwrap().len(), 1);
    output.stderr
}

/// Waits until the member reports a size in use within a range.
fn wait_for_size_in_use(cluster: &TestCluster, expected: std::ops::Range<i64>) {
    wait_until("the member reports the size", || {
        // The reported sizes follow with the next writes.
        cluster.run_etcdctl(&["put", "/app/small", "x"]);
        let rows: Json = serde_json::from_str(&cluster.run_etcdctl(&["endpoint", "status", "-w", "json"])).unwrap();
        let in_use = rows[0]["Status"]["dbSizeInUse"].as_i64().unwrap();
        if expected.contains(&in_use) { Ok(()) } else { Err(rows.to_string()) }
    })
}

#[test]
fn usage_names_the_command_for_the_largest_part() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let check = |args: &[&str], expected: &str| {
        let summary = read_summary(&cluster, args);
        assert!(summary.contains(expected), "{args:?}: {summary}");
    };

    cluster.put_each(vec![("/app/route".to_owned(), "x".repeat(50_000)); 100]);
    wait_for_size_in_use(&cluster, 5_000_000..i64::MAX);
    cluster.call("snapshot save", json!({ "path": "history.db" })).unwrap();
    check(&["--profile", "sandbox"], "top keys --profile sandbox`");
    check(&["--profile", "sandbox", "--prefix", "/app/"], "`--prefix`");
    check(&["--db", "history.db"], "compact`");

    let revision = cluster.observe().unwrap().newest_revision().unwrap().to_string();
    cluster.run_etcdctl(&["compact", "--physical", &revision]);
    wait_for_size_in_use(&cluster, 0..1_000_000);
    cluster.call("snapshot save", json!({ "path": "compacted.db" })).unwrap();
    for (args, advice) in [
        (["--profile", "sandbox"], "defrag --profile sandbox` releases"),
        (["--db", "compacted.db"], "defrag` releases"),
    ] {
        check(&args, "MB in free pages");
        check(&args, advice);
    }
}

#[test]
fn doctor_warns_of_fast_growth_in_its_first_run_under_load() {
    let slow = SlowCluster::start("3.5", SlowCause::HotKeys);

    let rows = slow.cluster.call("doctor", json!({})).unwrap();
    let finding = crate::diagnosis::doctor::find(rows.as_array().unwrap(), "db_full_soon");
    assert_eq!(finding["severity"], "warning");
}
