//! Tests of the bindings with their own operations, which need no cluster.

mod check;
mod check_types;
mod cleanup_and_traps;
mod clusters_and_dry_runs;
mod ops;
mod options;
mod procedures;
mod quantities;
mod settings;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::catalogue::{CATALOGUE, HAND_WRITTEN};
use etcdsh_core::spec::Capability;
use etcdsh_core::value::Record;
use itertools::Itertools;
use parking_lot::Mutex;
use rhai::{Dynamic, Map};
use rstest::rstest;

use crate::script::capabilities::GrantedCapabilities;
use crate::script::engine::{Interpreter, ScriptFailure, run_on_deep_stack};
use crate::script::session::{ScriptSession, SessionSetup};
use crate::script::stop_reason::StopReason;
use crate::terminal::interrupt::InterruptState;

/// Creates an interpreter, and the list of lines that it prints.
fn interpreter(capabilities: GrantedCapabilities) -> (Interpreter, Arc<Mutex<Vec<String>>>) {
    let printed = Arc::new(Mutex::new(Vec::new()));
    let setup = setup(capabilities, Arc::clone(&printed));
    (test_interpreter(setup, |_| {}), printed)
}

/// Creates an interpreter that has the operations of these tests.
fn test_interpreter(setup: SessionSetup, set_up: fn(&mut rhai::Engine)) -> Interpreter {
    Interpreter::with_setup(ScriptSession::new(setup, Arc::default()), |engine| {
        crate::script::operations::register_operations(engine, ops::ENTRIES, true);
        set_up(engine);
    })
}

fn setup(capabilities: GrantedCapabilities, printed: Arc<Mutex<Vec<String>>>) -> SessionSetup {
    SessionSetup {
        dirs: CallerDirs::from_env("/nowhere".into(), |_| None),
        env: Box::new(|_| None),
        flags: Record::new(),
        capabilities,
        args: vec!["word".to_owned()],
        opts: Vec::new(),
        script_path: None,
        // Other tests of this process use memory too.
        memory: Some(u64::MAX),
        print: Box::new(move |text| {
            printed.lock().push(text.to_owned());
            Ok(())
        }),
        debug: Box::new(|_| Ok(())),
        events: Box::new(|_| {}),
    }
}

/// Runs a script like the binary does: with a deep stack, and allowed to read only.
fn run(script: &str) -> Result<Dynamic, ScriptFailure> {
    let script = script.to_owned();
    run_on_deep_stack(move || interpreter(GrantedCapabilities::read_only_and(&[])).0.run("test", &script)).unwrap()
}

fn script_value(script: &str) -> String {
    format!("{:?}", run(script).unwrap_or_else(|failure| panic!("{script}: {failure:?}")))
}

/// Returns a script that evaluates an expression on a caught error. In Rhai, `try` has no value.
fn catch_script(call: &str, expression: &str) -> String {
    format!("let caught = (); try {{ {call}; }} catch (error) {{ caught = {expression}; }} caught")
}

/// Returns the error report of a script.
fn error_report(script: &str) -> String {
    let script = script.to_owned();
    let report = run_on_deep_stack(move || {
        let (interpreter, _) = interpreter(GrantedCapabilities::read_only_and(&[]));
        let failure = interpreter.run("test", &script).expect_err("it fails");
        let report = interpreter.describe_failure(failure).expect("there is something to say");
        interpreter.format_report(&report, false)
    });
    report.unwrap()
}

#[test]
fn values_keep_their_types() {
    let row = run("etcd.test_kinds()").unwrap().cast::<Map>();
    let get = |name: &str| row.get(name).unwrap().clone();
    assert_eq!(get("id").into_string().unwrap(), "fffffffffffffffe", "an ID is never a number");
    assert_eq!((get("size").as_int().unwrap(), get("span").as_int().unwrap()), (2048, 1_500_000_000));
    assert_eq!(get("time").into_string().unwrap(), "1970-01-01T00:00:00Z");
    assert_eq!(get("key").into_string().unwrap(), "/a");
    assert_eq!(get("value").into_blob().unwrap(), [0xff, 0]);
    assert!(get("none").is_unit());
}

#[rstest]
#[case("etcd.test_echo(\"a\")", "a 1048576 30000000000 [] false")]
#[case("test_echo(etcd, \"a\", 5)", "a 5 30000000000 [] false")]
#[case("etcd.test_echo(\"a\", \"2kB\", #{ wait: \"1min\", on: true })", "a 2000 60000000000 [] true")]
#[case("etcd.test_echo(\"a\", #{ size: 1, key: \"é\" })", "a 1 30000000000 [195, 169] false")]
#[case("etcd.test_echo(#{ text: \"a\", key: blob(2, 255), wait: 2 })", "a 1048576 2000000000 [255, 255] false")]
#[case("etcd.test_echo(\"a\", #{ wait: () })", "a 1048576 30000000000 [] false")]
#[case("const C = etcd; C.test_echo(\"1\")", "1 1048576 30000000000 [] false")]
fn arguments_can_be_positional_or_named(#[case] call: &str, #[case] expected: &str) {
    let script = format!(
        "let given = {{ {call} }}; `${{given.text}} ${{given.size}} ${{given.wait}} ${{given.key}} ${{given.on}}`"
    );
    assert_eq!(script_value(&script), format!("{expected:?}"));
}

#[rstest]
#[case("etcd.test_echo()", "text", "text")]
#[case("etcd.test_echo(\"a\", #{ wiat: 1 })", "wiat", "wiat")]
#[case("etcd.test_echo(\"a\", #{ text: \"b\" })", "text", "text")]
#[case("etcd.test_echo(\"a\", 1.5)", "size", "float")]
#[case("etcd.test_echo(etcd)", "text", "text")]
#[case("etcd.test_echo(\"\")", "text", "text")]
#[case("etcd.test_each([], 1)", "with", "1")]
fn an_invalid_argument_is_named(#[case] call: &str, #[case] argument: &str, #[case] found: &str) {
    let caught = run(&catch_script(call, "error")).unwrap().cast::<Map>();
    let text = |name: &str| caught.get(name).unwrap().clone().into_string().unwrap();
    assert_eq!((text("argument").as_str(), text("code").as_str()), (argument, "invalid_argument"));
    assert!(text("message").contains(argument) && text("message").contains(found), "{}", text("message"));
}

#[test]
fn mistakes_in_one_argument_are_told_apart() {
    let messages = ["", "\"a\", #{ text: \"b\" }", "etcd", "\"\""]
        .map(|given| script_value(&catch_script(&format!("etcd.test_echo({given})"), "error.message")));
    assert_eq!(messages.iter().collect::<BTreeSet<_>>().len(), 4, "{messages:?}");
}

#[test]
fn too_many_arguments_are_listed_by_type() {
    let shown = error_report("etcd.test_kinds(1, 2, 3)");
    assert!(shown.contains("(int, int, int)"), "{shown}");
}

#[test]
fn an_error_is_a_map() {
    let expected = [
        ("error", "\"EtcdError\""),
        ("code", "\"connection_lost\""),
        ("message", "\"the stream broke\""),
        ("member", "\"infra1\""),
        ("endpoint", "\"http://a:1\""),
        ("sent", "()"),
        ("retryable", "true"),
        ("hint", "\"mend it\""),
        ("argument", "\"number\""),
        ("causes", "[]"),
        ("line", "1"),
        ("source", "\"test\""),
    ];
    let caught = run(&catch_script("etcd.test_fails()", "error")).unwrap().cast::<Map>();
    for (name, value) in expected {
        assert_eq!(format!("{:?}", caught.get(name).unwrap()), value, "{name}");
    }
    assert_eq!(
        error_report("let x = 1;\n\tetcd.test_fails();"),
        "error: the stream broke\n --> test:2:7\n  |\n2 | \tetcd.test_fails();\n  | \t     ^^^^^^^^^^\n  = code: connection_lost\n  \
         = member: infra1\n  = endpoint: http://a:1\n  = help: mend it"
    );
}

#[test]
fn a_panic_is_reported_as_an_error() {
    assert!(error_report("etcd.test_panics()").contains("on purpose"));
}

#[rstest]
// The default cluster, a variable, a constant or a parameter can be used in a closure passed to its own method.
#[case("etcd.test_each([\"a\"], |row| etcd.test_echo(row.item).text).values", "[\"a\"]")]
#[case("let c = etcd; c.test_each([\"a\"], |row| c.test_echo(row.item).text).values", "[\"a\"]")]
#[case(
    "let c = etcd; let f = |row| c.test_echo(row.item).text; c.test_each([\"a\"], f); c.test_each([\"b\"], f).values",
    "[\"b\"]"
)]
#[case("fn f(c) { c.test_each([\"a\"], |row| c.test_echo(row.item).text).values } f(etcd)", "[\"a\"]")]
#[case("test_each(etcd, [\"a\"], |row| test_echo(etcd, row.item).text).values", "[\"a\"]")]
// Closures can change captured variables, and calls can be nested.
#[case("let n = 0; etcd.test_each([\"a\", \"b\"], |row| { n += 1; }); n", "2")]
#[case("etcd.test_each([\"a\"], |x| etcd.test_each([\"b\"], |y| x.item + y.item).values).values", "[[\"ab\"]]")]
#[case("etcd.test_each([\"a\"], |x| args[0]).values", "[\"word\"]")]
#[case("let etcd = 5; etcd", "5")]
#[case("fn f() { args.len() } f()", "1")]
fn closures_can_use_captured_variables(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(script_value(script), expected);
}

#[test]
fn errors_thrown_by_a_closure_are_unchanged() {
    let thrown = "etcd.test_each([\"a\"], |row| throw #{ my: 1, own: [2] })";
    assert_eq!(script_value(&catch_script(thrown, "error")), "#{\"my\": 1, \"own\": [2]}");
    let exit = run("try { etcd.test_each([\"a\"], |row| exit(3)) } catch { 0 }");
    assert!(matches!(exit, Err(ScriptFailure::Stopped(StopReason::Exit(3), _))), "{exit:?}");
    let shown = error_report("etcd.test_each([\"a\"], |a, b| 1)");
    assert!(shown.contains("test_each") && shown.contains("|it|"), "{shown}");
    let shown = self::error_report("etcd.test_each([\"a\"], |row| row.itme)");
    assert!(shown.contains("itme") && shown.contains("test:1:33") && shown.contains("a closure, called at"), "{shown}");
}

#[rstest]
#[case("let n = 0; for row in etcd.test_count(25) { n += row.number; } n", "300")]
#[case("let n = 0; for row in etcd.test_count(25) { if row.number == 12 { break; } n += 1; } n", "12")]
#[case("etcd.test_count(25).to_array().len()", "25")]
#[case("let rows = etcd.test_count(25); rows.take(3); rows.take(2)[0].number", "3")]
#[case("let rows = etcd.test_count(3); rows.to_string().sub_string(0, 18)", "\"rows of test count\"")]
fn streams_can_be_read(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(script_value(script), expected);
}

#[rstest]
#[case("let rows = etcd.test_count(3); for row in rows {} for row in rows { print(1); }", "\"stream_taken\"")]
#[case("let rows = etcd.test_count(3); for row in rows {} rows.take(1)", "\"stream_taken\"")]
#[case("etcd.test_count(3).take(-1)", "\"invalid_argument\"")]
#[case(
    "for row in etcd.test_count(50, #{ fail_after: 20 }) { if row.number > 19 { throw 1; } }",
    "\"connection_lost\""
)]
fn stream_errors_have_codes(#[case] script: &str, #[case] code: &str) {
    assert_eq!(script_value(&catch_script(script, "error.code")), code);
}

#[test]
fn leaving_a_loop_stops_the_producer() {
    let (interpreter, _) = interpreter(GrantedCapabilities::all());
    let before = ops::PRODUCED.load(Ordering::SeqCst);
    let _ = interpreter.run("test", "for row in etcd.test_count(1000000) { break; }").unwrap();
    let produced = ops::PRODUCED.load(Ordering::SeqCst) - before;
    // Other tests running at the same time add a few pages.
    assert!(produced < 1_000, "{produced} pages were produced for one row");
}

#[test]
fn a_stream_error_has_the_position_of_the_loop() {
    let shown = error_report("let a = 1;\nfor row in etcd.test_count(50, #{ fail_after: 20 }) { a += 1; }");
    assert!(shown.contains("error: the stream broke\n --> test:2:"), "{shown}");
}

#[rstest]
#[case("etcd.test_forever()")]
#[case("try { etcd.test_forever() } catch { }")]
#[case("loop { try { loop {} } catch { } }")]
#[case("sleep(86400)")]
#[case("sleep(86400.0)")]
#[case("sleep(\"24h\")")]
#[case("fn f() { sleep(86400) } f()")]
#[case("etcd.test_each([\"a\"], |row| etcd.test_forever())")]
#[case("etcd.test_each([\"a\"], |row| sleep(86400))")]
fn ctrl_c_stops_everything_at_once(#[case] endless: &str) {
    let (interpreter, printed) = interpreter(GrantedCapabilities::all());
    let interrupt = Arc::clone(&interpreter.session.interrupt);
    let script = format!("print(\"begun\"); {endless}; print(\"went on\");");
    let seen = Arc::clone(&printed);
    let script = std::thread::Builder::new()
        .stack_size(crate::script::engine::SCRIPT_STACK_SIZE)
        .spawn(move || interpreter.run("test", &script).map(|_| ()));
    while seen.lock().is_empty() {
        std::thread::yield_now();
    }
    interrupt.record_interrupt();
    // No script ends by itself within a day. `signals_end_a_script_within_a_second_by_the_clock` measures the time.
    let done = script.unwrap().join().unwrap();
    assert!(matches!(done, Err(ScriptFailure::Stopped(StopReason::Interrupted(_), _))), "{done:?}");
    assert_eq!(printed.lock().len(), 1);
}

#[test]
fn operations_need_their_capability() {
    let guarded = "etcd.test_guarded().number";
    assert_eq!(
        script_value(&catch_script(guarded, "error.code + \": \" + error.hint")),
        "\"not_allowed: run the script with --allow maintain\""
    );
    let granted = |capabilities| interpreter(capabilities).0.run("test", guarded).unwrap().as_int();
    assert_eq!(granted(GrantedCapabilities::read_only_and(&[Capability::Maintain])), Ok(1));
    assert_eq!(granted(GrantedCapabilities::all()), Ok(1));
}

#[rstest]
#[case("fn f(n) { f(n + 1) } f(0)", "more than 128 levels deep")]
#[case("[].pad(1 << 40, 1)", "1099511627776 is too large")]
#[case("blob(1 << 40)", "1099511627776 is too large")]
#[case("\"\".pad(1 << 40, \"\")", "1099511627776 is too large")]
#[case("let m = #{ name: 1 }; m.nmae", "there is no field named nmae")]
#[case("eval(\"1\")", "reserved keyword 'eval' is disabled")]
#[case("import \"/etc/passwd\" as x;", "cannot import")]
#[case("exit(300)", "the exit code must be between 0 and 255")]
#[case("exit(\"a\")", "the exit code must be between 0 and 255, not \"a\"")]
#[case("18446744073709551615", "18446744073709551615 does not fit")]
#[case("etcd.health", "etcd.health(#{ … }) -> array")]
#[case("[#{ a: 1 }].a", ".a of each item")]
#[case("etcd.test_count(3).some(|row| true)", ".to_array().some(…)")]
#[case("sleep(-1)", "= code: invalid_argument")]
#[case("sleep(-0.5)", "= code: invalid_argument")]
#[case("sleep(1e300)", "= code: invalid_argument")]
#[case(
    "sleep(true)",
    "sleep does not accept the argument types (bool)\n --> test:1:1\n  |\n1 | sleep(true)\n  | ^^^^^\n  = help: sleep("
)]
fn limits_and_mistakes_are_explained(#[case] script: &str, #[case] problem: &str) {
    let shown = error_report(script);
    assert!(shown.contains(problem), "{shown}");
}

#[test]
fn appending_takes_constant_time() {
    // With any size limit, Rhai measures the whole value after every change.
    let (interpreter, _) = interpreter(GrantedCapabilities::all());
    let engine = &interpreter.engine;
    assert_eq!((engine.max_array_size(), engine.max_map_size(), engine.max_string_size()), (0, 0, 0));
    let grow = "let a = []; let m = #{}; let s = \"\";
        for n in 0..20000 { a.push(n); m[`k${n}`] = n; s += \"x\"; }
        `${a.len()} ${m.len()} ${s.len()}`";
    assert_eq!(script_value(grow), "\"20000 20000 20000\"");
}

#[rstest]
#[case("let s = \"x\"; loop { s += s; }")]
#[case("let a = [1]; loop { a += a; }")]
#[case("let a = [1]; loop { try { a = [a, a]; } catch { } }")]
#[case("let m = #{ list: [0] }; loop { m.list.push(m.list.len()); m.list += m.list; }")]
fn a_script_that_exceeds_the_memory_limit_is_stopped(#[case] script: &str) {
    let setup = SessionSetup { memory: Some(200 << 20), ..setup(GrantedCapabilities::all(), Arc::default()) };
    let interpreter = Interpreter::new(ScriptSession::new(setup, Arc::new(InterruptState::default())));
    let done = interpreter.run("test", script);
    assert!(matches!(done, Err(ScriptFailure::Stopped(StopReason::MemoryExceeded, _))), "{done:?}");
    assert_eq!(interpreter.run("test", "1 + 1").unwrap().as_int(), Ok(2), "the next evaluation is not stopped");
}

#[rstest]
#[case("parse_json(\"{\\\"id\\\": 16045690984503098046}\").id", "\"16045690984503098046\"")]
#[case(
    "parse_json(\"[9223372036854775807, -1, 1.5, null, true, \\\"a\\\"]\")",
    "[9223372036854775807, -1, 1.5, (), true, \"a\"]"
)]
#[case("let id = parse_json(\"[16045690984503098046]\")[0]; parse_json(#{ id: id }.to_json()).id == id", "true")]
fn large_json_integers_are_not_rounded(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(script_value(script), expected);
}

#[test]
fn script_errors_have_position_code_and_help() {
    let scripts = [
        "parse_json(\"{\")",
        "let id = 16045690984503098046;",
        "let x = 1; fn f() { x } f()",
        "let list = [1]; list.for_each(|| list.push(2))",
    ];
    let without_text = |line: &str| match line.split_once(": ") {
        Some((label @ ("error" | " = help" | "  = help"), _)) => format!("{label}: …"),
        _ => line.to_owned(),
    };
    let reports = scripts.map(error_report).join("\n");
    insta::assert_snapshot!(reports.lines().map(without_text).join("\n"), @r#"
    error: …
     --> test:1:1
      |
    1 | parse_json("{")
      | ^^^^^^^^^^
      = code: invalid_argument
      = help: …
    error: …
     --> test:1:10
      |
    1 | let id = 16045690984503098046;
      |          ^^^^^^^^^^^^^^^^^^^^
    error: …
     --> test:1:21
      |
    1 | let x = 1; fn f() { x } f()
      |                     ^
      = help: …
      = in: f, called at test:1:25
    error: …
     --> test:1:17
      |
    1 | let list = [1]; list.for_each(|| list.push(2))
      |                 ^^^^
      = help: …
    "#);
}

#[test]
fn all_functions_are_listed_and_documented() {
    let session = ScriptSession::new(setup(GrantedCapabilities::all(), Arc::default()), Arc::default());
    let json = Interpreter::with_documentation(session).engine.gen_fn_metadata_to_json(false).unwrap();
    let functions: serde_json::Value = serde_json::from_str(&json).unwrap();
    let mut names: Vec<&str> = Vec::new();
    for function in functions["functions"].as_array().unwrap() {
        let name = function["name"].as_str().unwrap();
        if !matches!(name, "to_string" | "to_debug") && !name.contains("get$") && name.starts_with(char::is_alphabetic)
        {
            assert!(!function["docComments"].as_array().unwrap().is_empty(), "{name} is not documented");
            names.push(name);
        }
    }
    let echo = "test_echo(cluster: Cluster, text: string, size: size, options: map) -> map";
    let signature = |function: &serde_json::Value| function["signature"] == echo;
    let own = interpreter(GrantedCapabilities::all()).0.engine.gen_fn_metadata_to_json(false).unwrap();
    let own: serde_json::Value = serde_json::from_str(&own).unwrap();
    assert!(own["functions"].as_array().unwrap().iter().any(signature), "{own}");
    let specs: Vec<String> = CATALOGUE.iter().map(|entry| entry.spec.to_identifier()).collect();
    let by_hand = HAND_WRITTEN.iter().filter_map(|(name, _)| name.strip_prefix("rhai: "));
    let mut expected: Vec<&str> = specs.iter().map(String::as_str).chain(by_hand).collect();
    for names in [&mut names, &mut expected] {
        names.sort_unstable();
        names.dedup();
    }
    assert_eq!(names, expected, "the registered functions are the catalogue and its list of hand-written functions");
}
