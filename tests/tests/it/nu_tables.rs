//! Tables in the real Nushell at 80 and 120 columns, and the way from a result to CSV.

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_tests::TestCluster;

use crate::terminal::TestTerminal;

/// The ways in which Nushell draws a result: by default it expands nested values from 100 columns on.
const STYLES: [&str; 3] = ["table --width 80", "table --width 120", "table --expand --width 120"];

/// Returns the lines of a drawn table that have cells, without the header.
fn list_row_lines(table: &str) -> Vec<&str> {
    table.lines().filter(|line| line.starts_with('│')).skip(1).collect()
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

fn check_one_line_a_row(cluster: &TestCluster, command: &str, rows: usize, words: &[&str]) {
    for table in draw_result(cluster, command) {
        let lines = list_row_lines(&table);
        assert_eq!(lines.len(), rows, "{command}:\n{table}");
        let has_words = |line: &&str| words.iter().all(|word| line.contains(word));
        assert!(lines.iter().any(has_words), "{command} lacks a line with {words:?}:\n{table}");
    }
}

#[test]
fn tables_say_who_and_what_is_wrong_in_one_line() {
    let cluster = TestCluster::start_three("3.6").unwrap();
    check_one_line_a_row(&cluster, "etcd health", 3, &["infra1", "healthy"]);
    check_one_line_a_row(&cluster, "etcd status", 3, &["infra1"]);
    cluster.kill(&["infra3"]);
    cluster.wait_for_leader();
    check_one_line_a_row(&cluster, "etcd health", 3, &["infra3", "down", "refused"]);
    check_one_line_a_row(&cluster, "etcd status", 3, &["infra3", "refused"]);
    check_one_line_a_row(&cluster, "etcd member list", 3, &["infra3", "false"]);

    // Records name the member and the cause also where their lists are folded, and no column is a letter wide.
    for (command, word) in
        [("quorum", "infra3"), ("can restart infra1", "infra3"), ("hash", "infra3"), ("doctor", "infra3")]
    {
        for table in draw_result(&cluster, &format!("etcd {command}")) {
            assert!(table.contains(word), "{command} lacks {word}:\n{table}");
            assert!(!has_narrow_column(&table), "{command}:\n{table}");
        }
    }

    // In a terminal, the order is chosen for its width.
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
}

#[test]
fn help_shows_the_way_to_csv() {
    let cluster = TestCluster::start_three("3.6").unwrap();
    let script = "scope commands | where category == etcd | get examples | flatten | get example \
                  | where $it ends-with 'to csv' | to json --raw";
    let examples: Vec<String> = serde_json::from_value(cluster.run_nu(script).parse_json()).unwrap();
    assert!(examples.len() > CATALOGUE.len() / 2, "{examples:?}");
    // Now `can` has refusals, and `quorum` a list with an item.
    cluster.kill(&["infra3"]);
    cluster.wait_for_leader();
    for command in ["health", "status", "quorum", "member list", "hash", "can restart", "rolling-restart"] {
        let example = examples.iter().find(|example| example.starts_with(&format!("etcd {command} "))).unwrap();
        let line = example.replace("rolling-restart --dry-run", "rolling-restart --dry-run {|member| }");
        let output = cluster.run_nu(&format!("$env.ETCDSH_PROFILE = 'sandbox'; {line}"));
        assert!(output.status.success(), "{line}: {output:?}");
        assert!(output.stdout.lines().count() > 1 && output.stdout.contains(','), "{line}: {output:?}");
    }
}
