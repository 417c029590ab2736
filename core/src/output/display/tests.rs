use super::*;
use crate::catalogue::find_entry;
use etcdsh_base::report::Column;

const MEMBER: &str = "8e9e05c52164694d";

fn layout(width: u16) -> TextLayout {
    TextLayout { width: Some(width), rows: 100, ..TextLayout::PLAIN }
}

fn record<const N: usize>(fields: [(&'static str, Value); N]) -> Value {
    Value::Record(fields.into_iter().collect())
}

fn columns_of(operation: &str) -> Option<&'static [Column]> {
    Some(find_entry(operation).unwrap().shape.columns())
}

fn health_rows() -> Value {
    let row = |name: &str, role: &str, verdict: &str, error: Value| {
        record([
            ("name", Value::from(name)),
            ("role", Value::from(role)),
            ("verdict", Value::from(verdict)),
            ("error", error),
            ("latency", if verdict == "down" { Value::Null } else { Value::Elapsed(1_234_567) }),
            ("alarms", Value::List(Vec::new())),
            ("endpoint", Value::from("https://infra.example:2379")),
            ("member_id", Value::from(MEMBER)),
            ("reachable", Value::Bool(verdict != "down")),
        ])
    };
    let error = "https://infra.example:2379: cannot connect: Connection refused (os error 111); start it with `rolling-restart --members infra3 --wait 5m`";
    Value::List(vec![
        row("infra3", "unknown", "down", Value::Message(error.to_owned())),
        row("infra1", "leader", "healthy", Value::Null),
    ])
}

#[test]
fn a_table_has_one_line_for_each_row() {
    let shown = |width| format_result(&health_rows(), columns_of("health"), layout(width));
    insta::assert_snapshot!(format!("{}\n\n{}\n\n{}", shown(50), shown(80), shown(200)), @"
    name    role     verdict  latency
    infra3  unknown  down
        error: https://infra.example:2379: cannot
            connect: Connection refused (os error
            111); start it with
            `rolling-restart --members infra3 --wait 5m`
    infra1  leader   healthy   1.2 ms
    not shown: endpoint, member_id

    name    role     verdict  latency  endpoint                    member_id
    infra3  unknown  down              https://infra.example:2379  8e9e05c52164694d
        error: https://infra.example:2379: cannot connect: Connection refused (os
            error 111); start it with `rolling-restart --members infra3 --wait 5m`
    infra1  leader   healthy   1.2 ms  https://infra.example:2379  8e9e05c52164694d

    name    role     verdict  latency  endpoint                    member_id
    infra3  unknown  down              https://infra.example:2379  8e9e05c52164694d
        error: https://infra.example:2379: cannot connect: Connection refused (os error 111); start it with `rolling-restart --members infra3 --wait 5m`
    infra1  leader   healthy   1.2 ms  https://infra.example:2379  8e9e05c52164694d
    ");
}

#[test]
fn long_values_are_cut_and_names_are_not() {
    let row = |key: &str, value: String| {
        record([
            ("key", Value::from(key)),
            ("value", Value::Text(value)),
            ("version", Value::Int(1)),
            ("create_revision", Value::Int(1_000_000)),
            ("mod_revision", Value::Int(1_000_000)),
            ("lease", Value::Null),
            ("size", Value::Size(20_480)),
        ])
    };
    let rows = Value::List(vec![row("/registry/pods/a", "x\n".repeat(1_000_000)), row("/b", "日本語".repeat(20))]);
    let text = format_result(&rows, columns_of("keys"), layout(80));
    assert!(text.lines().all(|line| text::count_columns(line) <= 80), "{text}");
    insta::assert_snapshot!(text, @r"
    key               value                              size  version  mod_revision
    /registry/pods/a  x\nx\nx\nx\nx\nx\nx\nx\nx\nx\…  20.5 kB        1       1000000
    /b                日本語日本語日本語日本語日本…   20.5 kB        1       1000000
    not shown: create_revision
    ");
}

#[test]
fn commands_and_urls_stay_in_one_piece() {
    let command = "`snapshot restore plan backup.db --live --initial-cluster-token etcdsh-1`";
    let text = format!("one two three four five six seven eight {command} https://infra1.example:2379/health nine ten");
    let wrapped = wrap_text(&text, Some(40), 2);
    assert!(wrapped.contains(command) && wrapped.contains("https://infra1.example:2379/health"), "{wrapped}");
    assert_eq!(wrapped.replace("\n  ", " "), text);
    // A single backtick begins no command.
    assert_eq!(wrap_text("a ` b c d e f", Some(6), 0), "a ` b\nc d e\nf");
}

#[test]
fn a_finished_change_is_a_sentence_and_a_table() {
    let step = |step: &str, target: &str, detail: &str| {
        record([
            ("step", Value::from(step)),
            ("target", Value::from(target)),
            ("outcome", Value::from("done")),
            ("took", Value::Elapsed(9_123_000_000)),
            ("detail", Value::Message(detail.to_owned())),
            ("result", Value::Null),
        ])
    };
    let plan = record([("number", Value::Int(1)), ("step", Value::from("restart_member"))]);
    let report = |steps: Vec<Value>, ok: bool, summary: &str| {
        record([
            ("summary", Value::Message(summary.to_owned())),
            ("refusals", Value::List(Vec::new())),
            ("steps", Value::List(steps)),
            ("plan", Value::List(vec![plan.clone()])),
            ("ok", Value::Bool(ok)),
            ("journal", Value::from("/state/changes/x.jsonl")),
        ])
    };
    let done = report(
        vec![step("restart_member", "infra1", ""), step("restart_member", "infra2", "the member went down")],
        true,
        "rolling-restart finished in 18.2 s: 3 of 3 voters are healthy",
    );
    let dry = report(Vec::new(), true, "dry run of rolling-restart: nothing was changed; the change would be allowed");
    let shown = [done, dry].map(|report| format_result(&report, columns_of("rolling-restart"), layout(80)));
    insta::assert_snapshot!(shown.join("\n\n----\n\n"), @"
    rolling-restart finished in 18.2 s: 3 of 3 voters are healthy

    steps:
    step            target  outcome   took
    restart_member  infra1  done     9.1 s
    restart_member  infra2  done     9.1 s

    ----

    dry run of rolling-restart: nothing was changed; the change would be allowed

    plan:
    number  step
         1  restart_member
    ");
}

#[test]
fn get_shows_the_whole_value() {
    let value = "line\n".repeat(100);
    let row = record([("key", Value::from("/a")), ("value", Value::Text(value.clone())), ("version", Value::Int(3))]);
    assert!(format_result(&row, columns_of("get"), layout(80)).contains(&value));
}

#[test]
fn quantities_are_human_readable() {
    use etcdsh_base::args::Kind;
    let shown = [
        format_cell(&Value::Size(1_500_000), Kind::Size, 99),
        format_cell(&Value::Int(1_500_000), Kind::Size, 99),
        format_cell(&Value::Elapsed(125_000_000_000), Kind::Elapsed, 99),
        format_cell(&Value::Int(12_345_678), Kind::Elapsed, 99),
        format_cell(&Value::Time(1_766_264_820_123_456_789), Kind::Time, 99),
        format_cell(&Value::from("2026-12-20T21:07:12.123456789Z"), Kind::Time, 99),
        format_cell(&Value::Float(0.375), Kind::Share, 99),
        format_cell(&Value::Float(0.004), Kind::Share, 99),
        format_cell(&Value::Float(2.0 / 3.0), Kind::Float, 99),
        format_cell(&Value::Blob(b"k8s\0\n\x0c".to_vec()), Kind::KeyBytes, 99),
        format_cell(&Value::from("a\u{1b}[2J\n\tb"), Kind::Text, 99),
    ];
    insta::assert_snapshot!(shown.join("\n"), @r"
    1.5 MB
    1.5 MB
    2 min 5 s
    12.3 ms
    2025-12-20 21:07 UTC
    2026-12-20 21:07 UTC
    38 %
    0.4 %
    0.667
    k8s\x00\n\x0c
    a\u{1b}[2J\n\tb
    ");
}

#[test]
fn values_without_fields_are_plain_text() {
    let list = Value::List(vec![Value::Int(1), Value::from("a b")]);
    assert_eq!(format_result(&list, None, layout(80)), r#"[1, "a b"]"#);
    assert_eq!(format_result(&Value::from("a\nb"), None, layout(80)), "a\nb");
    assert_eq!(format_result(&Value::Null, None, layout(80)), "");
}

#[test]
fn fields_fit_beside_their_names() {
    let sha = "c91e6533a1339e87dab0f17e3622dbeaff6b8e8f5df72d5f781682161d0983d0";
    let advice = "one two three four five six seven eight nine ten eleven twelve thirteen";
    let report = record([("token", Value::from(sha)), ("advice", Value::Message(advice.to_owned()))]);
    insta::assert_snapshot!(format_result(&report, columns_of("snapshot restore plan"), layout(70)), @"
    token
        c91e6533a1339e87dab0f17e3622dbeaff6b8e8f5df72d5f781682161d0983d0
    advice  one two three four five six seven eight nine ten eleven twelve
            thirteen
    ");
    // Lines to copy begin at the margin.
    let commands = record([("value", Value::from("export A=1\nunset B\n"))]);
    assert_eq!(format_result(&commands, columns_of("profile env"), layout(70)), "value\nexport A=1\nunset B");
}

#[test]
fn a_long_command_is_one_line() {
    let command =
        format!("etcdutl snapshot restore a.db {}", "--initial-cluster infra1=https://10.0.0.1:2380 ".repeat(4));
    let row = record([("name", Value::from("infra1")), ("command", Value::from(command.trim()))]);
    let text = format_result(&Value::List(vec![row]), None, layout(80));
    assert!(text.contains(command.trim()), "{text}");
}

#[test]
fn a_backup_keeps_its_path() {
    let path = "/var/backups/etcd/production/b0e7dc63133ff082-20261218T043516Z.db";
    let row = record([
        ("time", Value::Time(0)),
        ("revision", Value::Int(39)),
        ("size", Value::Size(5)),
        ("path", Value::from(path)),
    ]);
    let text = format_result(&Value::List(vec![row]), None, layout(80));
    assert_eq!(text.lines().last(), Some(format!("    path: {path}").as_str()));
}

#[test]
fn one_long_value_does_not_widen_the_rows_of_a_pipe() {
    let row = |value: String| record([("key", Value::from("/a")), ("value", Value::Text(value))]);
    let rows = Value::List(vec![row("x".repeat(1_000_000)), row("y".to_owned())]);
    let text = format_result(&rows, columns_of("keys"), TextLayout { width: None, ..layout(0) });
    assert!(text.contains(&"x".repeat(1_000_000)) && text.len() < 1_000_400, "{}", text.len());
}

#[test]
fn counters_give_way_before_the_key_at_any_length() {
    for length in 1..100 {
        let key = "k".repeat(length);
        let row = record([
            ("key", key.as_str().into()),
            ("value", "v".repeat(50).into()),
            ("size", Value::Size(9)),
            ("version", Value::Int(1)),
        ]);
        let text = format_result(&Value::List(vec![row]), columns_of("keys"), layout(80));
        assert!(text.lines().all(|line| text::count_columns(line) <= 80), "{text}");
        assert_eq!((text.contains(&key), text.contains("vvv")), (length <= 80, length <= 68), "{text}");
    }
}

#[test]
fn screen_says_each_thing_once_and_keeps_text_as_text() {
    use etcdsh_base::event::OperationEvent;
    use etcdsh_base::screen::{ResultScreen, ScreenItem};

    let problem = |text: &str, remedy: &str| (ScreenItem::new(&["error"], text), remedy.to_owned());
    let show = |problems| {
        let screen = ResultScreen::from_summary("p\x1b[2J fails.\nwarned\nnew").with_problems(problems);
        let events = ScreenEvents::default();
        events.keep(&OperationEvent::Warning { message: "warned".to_owned() });
        events.keep(&OperationEvent::Screen(screen));
        let style = ScreenStyle { layout: layout(80), translate: &str::to_owned };
        style.format_screen(&events.take_screen().unwrap(), &Value::Null, &[])
    };
    assert_eq!(
        show(vec![problem("a", "x"), problem("b", "x")]),
        "p\\u{1b}[2J fails.\nnew\nerror  a\nerror  b\nNext: x"
    );
    let grouped = show(vec![problem("a", "x"), problem("b", "y"), problem("c", "x")]);
    assert!(grouped.ends_with("error  a\nerror  c\n       Remedy: x\nerror  b\n       Remedy: y"), "{grouped}");
}
