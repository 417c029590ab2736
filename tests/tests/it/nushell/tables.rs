//! Tables in the real Nushell at 80, 100 and 120 columns.

use etcdsh_tests::{TestCluster, with_tls};

use crate::fixtures::terminal::TestTerminal;

/// The ways in which Nushell draws a result: by default it expands nested values from 100 columns on.
const STYLES: [&str; 3] = ["table --width 80", "table --width 120", "table --expand --width 120"];

/// Returns the first line of each row, which has its index. Nushell may wrap the last column that it draws.
fn list_row_lines(table: &str) -> Vec<&str> {
    let has_index = |line: &&str| line.split('│').nth(1).is_some_and(|cell| cell.trim().parse::<usize>().is_ok());
    table.lines().filter(has_index).collect()
}

fn has_narrow_column(table: &str) -> bool {
    let is_letter = |cell: &str| cell.len() == 3 && cell.trim().chars().any(char::is_alphabetic);
    table.lines().any(|line| line.split('│').any(is_letter))
}

/// Returns how a result is drawn in each style.
fn draw_result(cluster: &TestCluster, command: &str) -> Vec<String> {
    let tables: Vec<_> = STYLES.iter().map(|style| format!("($it | {style} | ansi strip)")).collect();
    let script = format!("$env.ETCDSH_PROFILE = 'sandbox'; let it = {command}; [{}] | to json --raw", tables.join(" "));
    serde_json::from_value(cluster.run_nu(&script).parse_json()).unwrap()
}

fn check_answer_in_one_line(cluster: &TestCluster, command: &str, rows: usize, words: &[&str]) {
    for table in draw_result(cluster, command) {
        let lines = list_row_lines(&table);
        assert_eq!(lines.len(), rows, "{command}:\n{table}");
        let has_words = |line: &&str| words.iter().all(|word| line.contains(word));
        assert!(lines.iter().any(has_words), "{command} lacks a line with {words:?}:\n{table}");
    }
}

#[test]
fn tables_say_who_and_what_is_wrong_in_one_line() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    check_answer_in_one_line(&cluster, "etcd health", 3, &["infra1", "healthy"]);
    check_answer_in_one_line(&cluster, "etcd status", 3, &["infra1"]);
    cluster.kill_and_wait_for_others("infra3");
    check_answer_in_one_line(&cluster, "etcd health", 3, &["infra3", "down", "refused"]);
    check_answer_in_one_line(&cluster, "etcd status", 3, &["infra3", "refused"]);
    check_answer_in_one_line(&cluster, "etcd member list", 3, &["infra3", "false"]);

    // Records name the member and the cause also where their lists are folded, and no column is a letter wide.
    for (command, word) in [("quorum", "infra3"), ("can restart infra1", "infra3"), ("hash", "infra3")] {
        for table in draw_result(&cluster, &format!("etcd {command}")) {
            assert!(table.contains(word), "{command} lacks {word}:\n{table}");
            assert!(!has_narrow_column(&table), "{command}:\n{table}");
        }
    }

    for table in draw_result(&cluster, "etcd doctor") {
        let has_remedy = |line: &&str| line.contains("infra3") && line.contains("cluster recover");
        assert!(list_row_lines(&table).iter().any(has_remedy), "{table}");
    }

    for (width, style) in [(80, "table"), (120, "table --expand")] {
        let draw = |command: &str| {
            let script = format!("etcd {command} --profile sandbox | {style} | print; print 'the end'");
            TestTerminal::start(&cluster.nu_command("nu_plugin_etcd", &script), 40, width).wait_for_text("the end")
        };
        let health = draw("health");
        assert!(list_row_lines(&health).len() == 3 && health.contains("refused"), "{health}");
        let can = draw("can restart infra1");
        assert!(can.contains("allowed") && can.contains("infra3") && !has_narrow_column(&can), "{can}");
    }
    let draw = |command: &str| {
        let script = format!("etcd {command} --profile sandbox | table --expand | print; print 'the end'");
        TestTerminal::start(&cluster.nu_command("nu_plugin_etcd", &script), 100, 100).wait_for_text("the end")
    };
    let doctor = draw("doctor");
    assert!(
        ["infra3: the member is down", "member_unhealthy", "recover"].iter().all(|words| doctor.contains(words)),
        "{doctor}"
    );
    let put = draw("put a b");
    let second_field = put.lines().filter(|line| line.starts_with('│')).nth(1).unwrap();
    assert!(second_field.starts_with("│ summary") && !put.contains("step 1"), "{put}");

    // A long cause and a plan are shown too.
    std::fs::remove_dir_all(cluster.member("infra3").data_dir().join("member")).unwrap();
    for (command, word) in [("health", "refused"), ("member replace infra3 --dry-run", "promote")] {
        for table in draw_result(&cluster, &format!("etcd {command}")) {
            assert!(table.contains(word), "{command} lacks {word}:\n{table}");
        }
    }
}

#[test]
fn order_of_columns_depends_neither_on_the_width_nor_on_the_values() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let list_columns = |width| {
        let script = "$env.ETCDSH_PROFILE = 'sandbox'
            [(etcd health) (etcd status) (etcd member list) (etcd quorum)] | each { columns } | to json | save -f order.json
            print 'the end'";
        TestTerminal::start(&cluster.nu_command("nu_plugin_etcd", script), 40, width).wait_for_text("the end");
        std::fs::read_to_string(cluster.home().join("order.json")).unwrap()
    };
    let healthy = list_columns(80);
    assert!(healthy.contains("verdict"), "{healthy}");

    cluster.kill_and_wait_for_others("infra3");
    for width in [60, 80, 120, 200] {
        assert_eq!(list_columns(width), healthy, "{width}");
    }
}
