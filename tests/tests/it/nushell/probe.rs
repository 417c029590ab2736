//! The adapter between core and Nushell: all kinds of values, closures, failing streams and panics. See
//! `nu_plugin_probe`.

use etcdsh_tests::{NuError, ProgramOutput, TestHome, list_nu_releases};
use rstest::rstest;
use serde_json::json;

/// Runs a script that must fail, and returns its error.
fn catch_error(home: &TestHome, script: &str) -> NuError {
    NuError::catch(home, "nu_plugin_probe", script)
}

#[test]
fn every_kind_of_value_is_passed_both_ways() {
    let script = "etcd echo 0x[00 ff] --switch --int 7 --float 1 --text 12 --size 20kb --at 2024-05-06T07:08:09Z \
                  --path a/b --flavour sweet --texts [x, y] | items {|name, value| {$name: [($value | describe), $value]}} \
                  | reduce {|field, all| $all | merge $field} | to json --raw";
    let home = TestHome::new();
    let path = home.path().join("a/b");
    let expected = json!({
        "octets": ["binary", [0, 255]],
        "switch": ["bool", true],
        "int": ["int", 7],
        "float": ["float", 1.0],
        "text": ["string", "12"],
        "size": ["filesize", 20_000],
        "span": ["duration", 90_000_000_000_i64],
        "at": ["datetime", "2024-05-06T07:08:09+00:00"],
        "path": ["string", path],
        "flavour": ["string", "sweet"],
        "texts": ["list<string>", ["x", "y"]],
    });
    assert_eq!(home.run_probe(script).parse_json(), expected);
}

#[test]
fn omitted_options_are_null_or_their_default() {
    let row = TestHome::new().run_probe("etcd echo key --texts single | to json --raw").parse_json();
    assert_eq!((&row["octets"], &row["texts"]), (&json!("key"), &json!(["single"])));
    assert_eq!((&row["int"], &row["at"], &row["switch"]), (&json!(null), &json!(null), &json!(false)));
    assert_eq!((&row["span"], &row["flavour"]), (&json!(90_000_000_000_i64), &json!("sour")));
}

#[test]
fn help_shows_defaults_and_completion_shows_choices() {
    let help = TestHome::new().run_probe("etcd echo --help").stdout;
    assert!(help.contains("(default: 1min 30sec)"), "{help}");
    let offered =
        TestHome::new().run_probe("'etcd echo x --flavour ' | commandline complete | to json --raw").parse_json();
    assert_eq!(offered, json!(["sour", "sweet"]));
}

#[rstest]
#[case("etcd echo x --flavour bitter", "--flavour bitter", "etcd::invalid_argument")]
#[case("etcd echo x --path ''", "--path ''", "etcd::invalid_argument")]
fn label_marks_the_invalid_argument(#[case] script: &str, #[case] culprit: &str, #[case] code: &str) {
    let caught = catch_error(&TestHome::new(), script);
    assert_eq!((caught.code.as_str(), caught.marked_text.as_str()), (code, culprit), "{:#}", caught.details);
}

#[rstest]
#[case("{|row| $row.number * 10 }")]
#[case("{|row: record| $row.number * 10 }")]
#[case("{ $in.number * 10 }")]
#[case("{|| $in.number * 10 }")]
fn closure_gets_its_record_as_parameter_and_as_input(#[case] closure: &str) {
    let rows = TestHome::new().run_probe(&format!("etcd ask --hook {closure} --times 3 | to json --raw")).parse_json();
    let expected = json!([{"number": 1, "answer": 10}, {"number": 2, "answer": 20}, {"number": 3, "answer": 30}]);
    assert_eq!(rows, expected);
}

#[test]
fn results_of_closures_keep_their_type() {
    let script = "etcd ask --hook {|row| {size: 1kb, span: 2sec, bytes: 0x[ff], none: null} } | get 0.answer \
                  | values | each { describe } | to json --raw";
    assert_eq!(TestHome::new().run_probe(script).parse_json(), json!(["filesize", "duration", "binary", "nothing"]));
}

#[test]
fn closure_can_call_the_plugin() {
    let script = "1..3 | par-each {|n| etcd ask --hook {|row| etcd ask --times $n --hook {|inner| $inner.number } \
                  | get answer | math sum } | get 0.answer } | sort | to json --raw";
    assert_eq!(TestHome::new().run_probe(script).parse_json(), json!([1, 3, 6]));
}

#[test]
fn error_of_a_closure_is_passed_on_unchanged() {
    let error = "error make {msg: 'not now', code: 'my::veto', help: 'wait', label: {text: 'here', span: (metadata $row).span}}";
    let NuError { details, .. } = catch_error(&TestHome::new(), &format!("etcd ask --hook {{|row| {error} }}"));
    assert_eq!(
        (&details["msg"], &details["code"], &details["help"]),
        (&json!("not now"), &json!("my::veto"), &json!("wait"))
    );
    assert_eq!(details["labels"][0]["text"], "here");
}

#[rstest]
#[case("{|row| ^sh -c 'echo begun; exit 3' }")]
#[case("{|row| ^sh -c 'exit 3'; null }")]
fn failing_program_fails_its_closure(#[case] closure: &str) {
    let NuError { details, .. } = catch_error(&TestHome::new(), &format!("etcd ask --hook {closure}"));
    assert_eq!(details["code"], "nu::shell::non_zero_exit_code", "{details}");
    let NuError { details, .. } = catch_error(&TestHome::new(), &format!("let it = {closure}; etcd ask --hook $it"));
    assert_eq!(details["code"], "nu::shell::non_zero_exit_code", "{details}");
}

#[test]
fn output_of_a_program_is_the_result_of_its_closure() {
    let output = TestHome::new().run_probe("etcd ask --hook {|row| ^sh -c 'echo out; echo err >&2' } | to json --raw");
    assert_eq!(output.parse_json(), json!([{"number": 1, "answer": "out\n"}]));
    let lines: Vec<&str> = output.stderr.lines().collect();
    assert!(matches!(lines[..], [warning, "err"] if warning.starts_with("warning")), "{output:?}");
}

#[test]
fn closure_with_two_parameters_is_refused() {
    let NuError { details, .. } = catch_error(&TestHome::new(), "let two = {|a, b| $b }; etcd ask --hook $two");
    assert_eq!(details["code"], "etcd::closure_failed", "{details}");
    assert!(details["help"].is_string(), "{details}");
}

#[test]
fn error_in_a_short_stream_fails_the_command() {
    let home = TestHome::new();
    let rows = home.run_probe("etcd count 250 | describe").stdout;
    assert_eq!(rows.trim(), "table<number: int>");
    for consumer in ["length", "first 3", "where number > 1", "each {|row| $row.number }"] {
        let NuError { details, .. } = catch_error(&home, &format!("etcd count 250 --fail | {consumer}"));
        assert_eq!(details["code"], "etcd::invalid_argument", "{consumer}: {details}");
    }
}

#[test]
fn long_stream_is_not_collected() {
    let home = TestHome::new();
    assert_eq!(home.run_probe("etcd count 5000 | describe").stdout.trim(), "table<number: int> (stream)");
    assert_eq!(home.run_probe("etcd count 5000 | length").stdout.trim(), "5000");
    assert_eq!(
        home.run_probe("etcd count 5000 --hang | first 2 | get number | to json --raw").parse_json(),
        json!([1, 2])
    );
}

#[test]
fn error_in_a_long_stream_fails_the_pipeline() {
    let home = TestHome::new();
    let NuError { details, .. } = catch_error(&home, "etcd count 5000 --fail | to json");
    assert_eq!(details["code"], "etcd::invalid_argument", "{details}");
    let NuError { details, .. } = catch_error(&home, "etcd count 5000 --panic | to json");
    assert_eq!(details["code"], "etcd::internal", "{details}");
}

#[test]
fn ignored_error_in_a_long_stream_ends_the_script() {
    let home = TestHome::new();
    for consumer in ["length", "where number > 1 | length", "last"] {
        let script = format!("let rows = etcd count 5000 --fail | {consumer}; print 'went on'");
        let newest = home.nu_command("nu_plugin_probe", &script);
        for (version, nu) in list_nu_releases() {
            let output = ProgramOutput::run(home.command(nu).args(newest.get_args()));
            assert!(!output.status.success() && output.stdout.is_empty(), "{version}: {consumer}: {output:?}");
            assert!(output.stderr.contains("too far"), "{version}: {consumer}: {output:?}");
        }
    }
}

#[test]
fn panic_is_an_error_of_one_call() {
    let script = "let before = plugin list | get 0.pid; let code = try { etcd panic } catch {|e| $e.details.code }; \
                  let pids = [(etcd count 3; plugin list | get 0.pid) (etcd count 3; plugin list | get 0.pid)]; \
                  {code: $code, same: (($pids | uniq | length) == 1)} | to json --raw";
    let output = TestHome::new().run_probe(script);
    assert_eq!(output.parse_json(), json!({"code": "etcd::internal", "same": true}), "{}", output.stderr);
}

#[test]
fn without_a_terminal_only_warnings_are_shown() {
    let output = TestHome::new().run_probe("etcd ask --hook {|row| 1 } | to json --raw");
    assert!(output.status.success());
    let is_warning = output.stderr.starts_with("warning") && output.stderr.lines().count() == 1;
    assert!(is_warning, "progress belongs on a terminal only: {output:?}");
}
