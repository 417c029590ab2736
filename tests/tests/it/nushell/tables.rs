//! Tables in the real Nushell at 80, 100 and 120 columns.

use etcdsh_tests::{ProgramOutput, TestCluster, find_program, list_nu_releases, with_tls};

use crate::fixtures::terminal::TestTerminal;

/// The ways in which Nushell draws a result: by default it expands nested values from 100 columns on.
const STYLES: [&str; 3] = ["table --width 80", "table --width 120", "table --expand --width 120"];

/// Returns the text of each row. Nushell wraps cells to fit more columns, so the lines of each cell are joined.
fn list_rows(table: &str) -> Vec<String> {
    let mut rows: Vec<Vec<String>> = Vec::new();
    for line in table.lines().filter(|line| line.starts_with('│')) {
        let parts: Vec<_> = line.split('│').skip(1).map(str::trim).collect();
        if parts[0].parse::<usize>().is_ok() {
            rows.push(parts.into_iter().map(str::to_owned).collect());
        } else if let Some(cells) = rows.last_mut() {
            cells.iter_mut().zip(parts).for_each(|(cell, part)| *cell += &format!(" {part}"));
        }
    }
    rows.iter().map(|cells| cells.join("│")).collect()
}

fn has_narrow_column(table: &str) -> bool {
    let is_letter = |cell: &str| cell.len() == 3 && cell.trim().chars().any(char::is_alphabetic);
    table.lines().any(|line| line.split('│').any(is_letter))
}

/// Returns a script that draws a result in each style.
fn build_script(command: &str) -> String {
    let tables: Vec<_> = STYLES.iter().map(|style| format!("($it | {style} | ansi strip)")).collect();
    format!("$env.ETCDSH_PROFILE = 'sandbox'; let it = {command}; [{}] | to json --raw", tables.join(" "))
}

fn parse_tables(output: &ProgramOutput) -> Vec<String> {
    serde_json::from_value(output.parse_json()).unwrap()
}

fn draw_result(cluster: &TestCluster, command: &str) -> Vec<String> {
    parse_tables(&cluster.run_nu(&build_script(command)))
}

fn check_answer(cluster: &TestCluster, command: &str, count: Option<usize>, words: &[&str]) {
    let has_words = |text: &str| words.iter().all(|word| text.contains(word));
    for table in draw_result(cluster, command) {
        let rows = list_rows(&table);
        assert!(count.is_none_or(|count| rows.len() == count), "{command}:\n{table}");
        assert!(rows.iter().any(|row| has_words(row)), "{command} lacks a row with {words:?}:\n{table}");
    }

    // This release hides later columns before it wraps the first ones.
    let (_, older) = list_nu_releases().into_iter().find(|(version, _)| *version == "0.115.1").unwrap();
    let plugins = format!("[{}]", find_program("nu_plugin_etcd").display());
    let arguments = ["-n", "--no-std-lib", "--plugins", &plugins, "-c", &build_script(command)];
    for table in parse_tables(&ProgramOutput::run(cluster.command(older).args(arguments))) {
        assert!(table.lines().any(has_words), "{command} lacks a line with {words:?}:\n{table}");
    }
}

#[test]
fn tables_say_who_and_what_is_wrong() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    check_answer(&cluster, "etcd health", Some(3), &["infra1", "healthy"]);
    check_answer(&cluster, "etcd status", Some(3), &["infra1"]);
    cluster.kill_and_wait_for_others("infra3");
    check_answer(&cluster, "etcd health", Some(3), &["infra3", "down", "refused"]);
    check_answer(&cluster, "etcd status", Some(3), &["infra3", "refused"]);
    check_answer(&cluster, "etcd member list", Some(3), &["infra3", "false"]);

    // Records name the member and the cause also where their lists are folded, and no column is a letter wide.
    for (command, word) in [("quorum", "infra3"), ("can restart infra1", "infra3"), ("hash", "infra3")] {
        for table in draw_result(&cluster, &format!("etcd {command}")) {
            assert!(table.contains(word), "{command} lacks {word}:\n{table}");
            assert!(!has_narrow_column(&table), "{command}:\n{table}");
        }
    }

    check_answer(&cluster, "etcd doctor", None, &["infra3", "cluster recover"]);

    for (width, style) in [(80, "table"), (120, "table --expand")] {
        let draw = |command: &str| {
            let script = format!("etcd {command} --profile sandbox | {style} | print; print 'the end'");
            TestTerminal::start(&cluster.nu_command("nu_plugin_etcd", &script), 40, width).wait_for_text("the end")
        };
        let health = draw("health");
        assert!(list_rows(&health).len() == 3 && health.contains("refused"), "{health}");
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
