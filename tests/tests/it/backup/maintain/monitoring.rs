//! Output for Prometheus and Nagios, and the alert rules, with the real promtool.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{TestCluster, run_command, with_tls};

use super::*;

/// Checks metrics with promtool, and returns their series.
fn parse_metrics(text: &str) -> BTreeMap<String, i64> {
    run_command(Command::new(find_tool("promtool")).args(["check", "metrics"]), text)
        .unwrap_or_else(|error| panic!("{error}\n{text}"));
    let lines = text.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
    lines.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect()
}

/// Returns the values of the series that contain all these texts.
fn find_values(metrics: &BTreeMap<String, i64>, parts: &[&str]) -> Vec<i64> {
    metrics
        .iter()
        .filter(|(series, _)| parts.iter().all(|part| series.contains(part)))
        .map(|(_, value)| *value)
        .collect()
}

/// Checks which alerts fire if the file with these metrics is never replaced: after 90 minutes, and after 3 hours.
fn check_alerts(home: &TestHome, metrics: &BTreeMap<String, i64>, soon: &[&str]) {
    // The clock of promtool begins at 0.
    let now = find_values(metrics, &["last_run_timestamp"]).into_iter().max().unwrap();
    let series = metrics.iter().map(|(series, value)| {
        let value = if series.contains("_timestamp_seconds{") { value - now } else { *value };
        serde_json::json!({"series": series, "values": format!("{value}x200")})
    });
    let build_check = |time: &str, names: &[&str]| {
        let samples: Vec<_> = names
            .iter()
            .map(|name| serde_json::json!({"labels": format!("{{alertname=\"{name}\"}}"), "value": 1}))
            .collect();
        serde_json::json!({"eval_time": time, "expr": "group by (alertname) (ALERTS{alertstate=\"firing\"})", "exp_samples": samples})
    };
    let checks = [build_check("90m", soon), build_check("3h", &[soon, &["EtcdshSilent"]].concat())];
    let test =
        serde_json::json!({"interval": "1m", "input_series": Vec::from_iter(series), "promql_expr_test": checks});
    let rules = work_tree_root().join("packaging/prometheus/etcdsh.rules.yml");
    home.write_file(
        "test.yml",
        &serde_json::json!({"rule_files": [rules], "evaluation_interval": "5m", "tests": [test]}).to_string(),
    );
    let output = ProgramOutput::run(home.command(find_tool("promtool")).args(["test", "rules", "test.yml"]));
    assert!(output.status.success(), "{output:?}\n{metrics:#?}");
}

fn check_nagios(home: &TestHome, line: &str, code: i32, parts: &[&str]) {
    let output = run_line(home, &format!("{line} -o nagios"));
    let state = ["OK", "WARNING", "CRITICAL", "UNKNOWN"][usize::try_from(code).unwrap()];
    assert_eq!((output.status.code(), output.stdout.lines().count()), (Some(code), 1), "{line}: {output:?}");
    assert!(output.stdout.starts_with(&format!("ETCD {state} - ")), "{line}: {output:?}");
    assert!(parts.iter().all(|part| output.stdout.contains(part)), "{line}: {output:?}");
}

#[test]
fn alert_rules_pass_their_tests() {
    let mut command = Command::new(find_tool("promtool"));
    command.current_dir(work_tree_root().join("packaging/prometheus")).args(["test", "rules", "etcdsh.rules.test.yml"]);
    let output = ProgramOutput::run(&mut command);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn healthy_cluster_never_alarms_and_a_dead_one_does() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let home = create_machine(&cluster, "");
    let doctor = format!("doctor --sample 500ms --ignore {}", list_unsteady_findings().join(","));
    let file = home.path().join("etcdsh.prom");
    let write_metrics = |line: &str, code| {
        let before = file.metadata().map(|meta| meta.ino()).ok();
        let output = run_line(&home, &format!("{line} -o prometheus --output-file etcdsh.prom"));
        assert_eq!((output.status.code(), output.stdout.as_str()), (Some(code), ""), "{output:?}");
        let meta = file.metadata().unwrap();
        assert!(Some(meta.ino()) != before && meta.permissions().mode() & 0o777 == 0o644, "{meta:?}");
        parse_metrics(&std::fs::read_to_string(&file).unwrap())
    };
    check_alerts(&home, &write_metrics("maintain --profile prod", 0), &[]);
    let healthy = write_metrics(&format!("{doctor} --profile prod"), 0);
    check_alerts(&home, &healthy, &[]);
    let backup = find_values(&healthy, &["backup_last_success"]);
    assert!(backup[0] > 0 && find_values(&healthy, &["backup_last_result"]) == [1], "{healthy:#?}");
    for kind in ["server", "peer", "client", "authority"] {
        assert!(
            find_values(&healthy, &["certificate_expiry", &format!("kind=\"{kind}\"")])[0] > backup[0],
            "{healthy:#?}"
        );
    }
    check_nagios(&home, &format!("{doctor} --profile prod"), 0, &["| errors=0 warnings=0", "backup_age=", "members=1"]);
    check_nagios(&home, "health --profile prod", 0, &["prod"]);
    check_nagios(&home, &format!("{doctor} --profile prod --backups /dev/null/none"), 2, &["backup_folder_missing"]);
    cluster.kill(&["infra1"]);
    assert_eq!(run_line(&home, "backup run --profile prod").status.code(), Some(1));
    let dead = write_metrics(&format!("{doctor} --profile prod"), 4);
    assert_eq!(find_values(&dead, &["backup_last_success"]), backup);
    check_alerts(&home, &dead, &["EtcdshBackupFailed", "EtcdshFoundError"]);
    check_nagios(&home, "health --profile prod", 2, &["prod"]);
    let failed = write_metrics("maintain --profile absent", 1);
    assert_eq!(find_values(&failed, &["last_run_success{cluster=\"absent\""]), [0]);
    check_alerts(&home, &failed, &["EtcdshRunFailed"]);
}

#[test]
fn mistakes_are_unknown_to_nagios() {
    let home = TestHome::new();
    for (line, part) in [
        ("doctor --profile absent", "absent"),
        ("doctor --profile absent --nonsense", "--nonsense"),
        ("doctor --endpoints 127.0.0.1:1 --sample 1ms", "sample"),
        ("doctor --replay absent.json", "absent.json"),
        ("keys --profile absent", "is not a check command"),
    ] {
        check_nagios(&home, line, 3, &[part]);
    }
    let output = run_line(&home, "doctor --endpoints 127.0.0.1:1 -o prometheus --output-file absent/etcdsh.prom");
    assert!(output.status.code() == Some(1) && output.stderr.contains("absent/etcdsh.prom"), "{output:?}");
}
