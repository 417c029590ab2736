//! Tests of `defer`, of caught values, of closures that capture a variable, and of the small functions.

use rstest::rstest;

use super::{catch_script, error_report, interpreter, script_value};
use crate::script::capabilities::GrantedCapabilities;
use crate::script::engine::{ScriptFailure, run_on_deep_stack};

/// Returns what a script prints, and how it ends. It may call `interrupt()` in place of Ctrl-C.
fn run_to_end(script: &str) -> String {
    let script = script.to_owned();
    let run = move || {
        let printed = std::sync::Arc::default();
        let setup = super::setup(GrantedCapabilities::all(), std::sync::Arc::clone(&printed));
        let session = crate::script::session::ScriptSession::new(setup, Default::default());
        let interrupt = std::sync::Arc::clone(&session.interrupt);
        let interpreter = crate::script::engine::Interpreter::with_setup(session, |engine| {
            engine.register_fn("interrupt", move || interrupt.record_interrupt() > 0);
        });
        let end = match interpreter.run("test", &script) {
            Ok(_) => "ok".to_owned(),
            Err(ScriptFailure::Stopped(reason, _)) => format!("{reason:?}"),
            Err(failure) => interpreter.describe_failure(failure).unwrap().json_fields()["message"].to_string(),
        };
        format!("{}: {end}", printed.lock().join(" "))
    };
    run_on_deep_stack(run).unwrap()
}

#[rstest]
#[case("defer(|| print(1)); defer(|| print(2)); print(3);", "3 2 1: ok")]
#[case("defer(|| print(1)); throw \"a\";", "1: \"a\"")]
#[case("fn f() { defer(|| print(1)); } f(); print(2); exit(3);", "2 1: Exit(3)")]
#[case("defer(|| print(1)); defer(|| { throw \"b\" }); exit(0);", "1: \"b\"")]
#[case("defer(|| { throw \"b\" }); throw \"a\";", ": \"a\"")]
#[case("let done = false; defer(|| print(done)); done = true;", "true: ok")]
#[case("for (name, at) in [\"a\", \"b\"] { defer(|| print(`${name}${at}`)); }", "b1 a0: ok")]
#[case("defer(|| { sleep(\"1ms\"); print(1) }); interrupt(); loop {}", "1: Interrupted(None)")]
#[case("defer(|| print(1)); defer(|| { interrupt(); print(2) });", "2 1: ok")]
#[case("defer(|| print(1)); defer(|| { interrupt(); loop {} }); interrupt(); loop {}", ": Interrupted(None)")]
fn deferred_closures_run_at_every_end(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(run_to_end(script), expected);
}

#[rstest]
#[case("throw \"a\"", "[error.message, error.code, error.hint, error == \"a\"]", r#"["a", "thrown", (), true]"#)]
#[case("throw 7", "[error.message, error + 1]", r#"["7", 8]"#)]
#[case("throw #{ code: \"own\" }", "[error.code, error.message.contains(\"own\")]", r#"["own", true]"#)]
#[case("throw #{ message: \"a\" }", "[error.code, error.message]", r#"["thrown", "a"]"#)]
#[case("[].a()", "error.code", r#""script_error""#)]
#[case("throw \"a\"", "#{ error: (|it| it.message + error).call(error) }.error", r#""aa""#)]
#[case("throw \"a\"", "`${error.code}`", r#""thrown""#)]
fn whatever_is_caught_has_the_fields_of_an_error(#[case] call: &str, #[case] expression: &str, #[case] expected: &str) {
    assert_eq!(script_value(&catch_script(call, expression)), expected);
}

#[rstest]
#[case("let start = #{ a: 1 }; start.keys().map(|name| start[name])", "[1]")]
#[case("let rows = [#{ v: 1 }, #{ v: 1 }]; rows.all(|m| m.v == rows[0].v)", "true")]
#[case("let rows = [1]; let f = || rows.map(|it| rows.len()); rows.push(2); f.call()", "[2, 2]")]
#[case("fn f(rows) { rows.filter(|a| rows.some(|b| b > a)) } f([1, 2])", "[1]")]
#[case("let f = (); f = |n| if n == 0 { 0 } else { call(f, n - 1) + 1 }; call(f, 2)", "2")]
#[case("[[2, (), 10, 2.5].max(), [2, (), 0.5].min(), [].max(), max(1, 2)]", "[10, 0.5, (), 2]")]
#[case(r#"[etcd.test_count(3).max("number"), ["bb", "c"].min(|text| text.len())]"#, "[2, 1]")]
#[case(r#"format_time("2027-01-01T23:30:00-01:00", "%a %u %Y%m%d-%H%M")"#, r#""Sat 6 20270102-0030""#)]
#[case("[[1, 2].last(), [].last(), etcd.test_count(3).last().number]", "[2, (), 2]")]
#[case(
    "[[1, 2, ()].sum(), [1, 0.5].sum(), etcd.test_count(4).sum(\"number\"), [1].sum(|it| it * 2)]",
    "[3, 1.5, 6, 2]"
)]
#[case("[#{ a: 1 }, #{ b: 2 }].to_csv().split()", r#"["a,b", "1,", ",2"]"#)]
#[case("let a = [0.5, 0.1, 0.3]; a.sort(|x, y| x - y); a", "[0.1, 0.3, 0.5]")]
#[case("let a = [3, 2, 1, 4]; a.sort_by(|x, y| x % 2 < y % 2); a", "[2, 4, 3, 1]")]
#[case("let a = [2, 1]; try { a.sort(|x, y| x.none); } catch { a.push(0); } a", "[2, 1, 0]")]
#[case("let a = [0.5, 0.1, 0.5].order(|x, y| x - y); a.dedup(|x, y| x == y); a", "[0.1, 0.5]")]
#[case("[1, 2, 3].group_by(|it| it % 2)", r#"#{"0": [2], "1": [1, 3]}"#)]
#[case(
    "[[1, ()].to_json(), #{ a: \"\\u0001\" }.to_json().parse_json().a.len, [#{ a: 1 }].to_csv()]",
    r#"["[1,null]", 1, "a\n1\n"]"#
)]
#[case(
    r#"["a1".regex_match(`\d`), "a1".regex_captures(`(b)?(\d)`), "a1b2".regex_find_all(`\d`)]"#,
    r#"[true, ["1", (), "1"], ["1", "2"]]"#
)]
#[case(r#""a1".regex_replace(`(\d)`, "<$1>")"#, r#""a<1>""#)]
fn script_has_this_value(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(script_value(script), expected);
}

#[rstest]
#[case("let f = ();\nf = |n| if n == 0 { 0 } else { f.call(n - 1) }; f.call(2)", "call(f,")]
#[case("let rows = [1];\nrows.retain(|it| rows.len() > 1)", "copy = rows")]
#[case("1;\n\"a\".message", "no field named message")]
#[case("let a = ();\na.keys()", "called on ()")]
#[case("let a = ();\na.size", "value is missing")]
#[case("1;\nrun([\"true\"], #{ dry_run: true })[\"status\"]", "dry_run: false")]
#[case("1;\nenv(\"HOME\")", "--allow env")]
#[case("1;\n\"a\".regex_match(\"(\")", "not a regular expression")]
#[case("1;\n[\"a\"].sum()", "of type string")]
#[case("1;\ntry { } catch { } finally { }", "defer(")]
fn error_has_its_line(#[case] script: &str, #[case] words: &str) {
    let report = error_report(script);
    assert!(report.contains("--> test:2:") && report.contains(words), "{report}");
}

#[test]
fn program_gets_variables_and_shows_its_output() {
    let (interpreter, printed) = interpreter(GrantedCapabilities::all());
    let script = r#"run(["sh", "-c", "echo $A"], #{ env: #{ A: 1 }, cwd: "/", live: true }).stdout"#;
    assert_eq!(interpreter.run("test", script).unwrap().to_string(), "1\n");
    assert_eq!(*printed.lock(), ["1"]);
}

#[rstest]
#[case(r#"[1, "2"].max()"#, "invalid_argument")]
#[case("[#{ a: 1 }].min()", "invalid_argument")]
#[case(r#"format_time(now(), "%Q")"#, "invalid_argument")]
#[case(r#"format_time("%F", now())"#, "invalid_argument")]
#[case(r#"run(["true"], #{ cwd: "/" }); run(["false"], #{ check: false, cwd: "/" }); throw 1"#, "thrown")]
#[case(r#"run(["false"], #{ cwd: "/" })"#, "command_failed")]
#[case(r#"run(["true"], #{ dry_run: true }).success"#, "missing_dry_run")]
#[case(r#"let done = run(["true"], #{ dry_run: true }); done["stdout"].len()"#, "missing_dry_run")]
fn wrong_values_and_checked_programs_throw(#[case] call: &str, #[case] code: &str) {
    assert_eq!(run_to_end(&format!("try {{ {call}; }} catch (error) {{ print(error.code); }}")), format!("{code}: ok"));
}
