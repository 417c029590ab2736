//! Tests of `check`: which mistakes it reports, and which code it accepts.

use etcdsh_core::catalogue::CATALOGUE;
use rstest::rstest;

use super::{error_report, setup, test_interpreter};
use crate::script::capabilities::GrantedCapabilities;
use crate::script::check::{keep_all_code, lint_script};
use crate::script::docs;
use crate::script::engine::{Interpreter, run_on_deep_stack};

fn checking_interpreter() -> Interpreter {
    test_interpreter(setup(GrantedCapabilities::all(), Default::default()), keep_all_code)
}

/// Returns the findings, each as `line:column code: problem`.
fn lint_text(script: &str) -> Vec<String> {
    let script = script.to_owned();
    let findings = run_on_deep_stack(move || lint_script(&checking_interpreter(), "test", &script)).unwrap();
    let pos = |pos: rhai::Position| format!("{}:{}", pos.line().unwrap(), pos.position().unwrap());
    findings.into_iter().map(|found| format!("{} {}: {}", pos(found.pos), found.code, found.problem)).collect()
}

#[rstest]
#[case("let a = 1;\nlet = 2;", "2:4 syntax", "variable")]
#[case("helth()", "1:1 unknown_function", "helth")]
#[case("if false { helth() }", "1:12 unknown_function", "helth")]
#[case("fn f() { g() } f()", "1:10 unknown_function", "g")]
#[case("etcd.helth()", "1:6 unknown_function", "helth")]
#[case("etcd.len()", "1:6 unknown_function", "len")]
#[case("let c = connect(\"a\"); c.keys().lenn()", "1:32 unknown_function", "lenn")]
#[case("[1].filtr(|x| x > 1)", "1:5 unknown_function", "filtr")]
#[case("etcd.health(1, 2)", "1:6 wrong_number_of_arguments", "health 2")]
#[case("let c = parse_json(args[0]); c.member_list(1, 2)", "1:32 wrong_number_of_arguments", "member_list 2")]
#[case("fn f(a) { a } f(1, 2)", "1:15 wrong_number_of_arguments", "f 2")]
#[case("options()", "1:1 wrong_number_of_arguments", "options 0")]
#[case("sleep()", "1:1 wrong_number_of_arguments", "sleep 0")]
#[case("print(x)", "1:7 unknown_variable", "x")]
#[case("let x = 1; fn f() { x }", "1:21 unknown_variable", "x")]
#[case("{ let x = 1; } x", "1:16 unknown_variable", "x")]
#[case("let f = |a| |b| a + b + c;", "1:25 unknown_variable", "c")]
#[case("m::f()", "1:1 unknown_module", "m")]
#[case("import \"gone\" as m; m::f()", "1:8 cannot_import", "gone")]
#[case("etcd.quorum().verdct", "1:15 unknown_field", "verdct")]
#[case("etcd.keys(#{ prefx: \"/\" })", "1:14 invalid_argument", "prefx")]
#[case("let p = 1; etcd.keys(#{ prefx: p })", "1:25 invalid_argument", "prefx")]
#[case("etcd.keys(#{ limit: \"many\" })", "1:21 invalid_argument", "limit integer many")]
#[case("sandbox_break(etcd, \"a\", #{ how: \"bad\" })", "1:34 invalid_argument", "how bad")]
#[case("etcd.can(\"fly\", args[0])", "1:10 invalid_argument", "action fly")]
#[case("etcd.member_remove()", "1:6 invalid_argument", "member")]
#[case("etcd.member_remove(\"a\", #{ wait: \"soon\" })", "1:34 invalid_argument", "wait duration soon")]
#[case("etcd.member_remove(\"a\", #{ allow: \"all\" })", "1:35 invalid_argument", "allow all")]
#[case("etcd.get(\"a\", \"b\")", "1:6 invalid_argument", "get 1 2")]
#[case("etcd.get(\"a\", #{ key: \"b\" })", "1:6 invalid_argument", "key")]
#[case("etcd.with_settings(#{ profile: \"a\" })", "1:23 invalid_argument", "profile")]
#[case("connect(#{ endpoint: \"a\" })", "1:12 invalid_argument", "endpoint")]
#[case("connect(#{ timeout: args[0], endpoint: 1 })", "1:30 invalid_argument", "endpoint")]
#[case("etcd.keys(#{ limit: max(1, 2), \"prefx\": \"/\" })", "1:32 invalid_argument", "prefx")]
#[case("let all = #{ a: [1, 2], b: #{ prefx: 1 } }; etcd.keys(all.b)", "1:31 invalid_argument", "prefx")]
#[case("let a = 1; let m = #{ list: [\"x\", \"${a}\"] }; m", "1:35 wrong_quotes", "double quotes")]
#[case("connect(5)", "1:9 invalid_argument", "profile")]
#[case("run([\"a\"], #{ cwdd: 1 })", "1:15 invalid_argument", "cwdd")]
#[case("run([\"a\", 1])", "1:5 invalid_argument", "words string 1")]
#[case("sleep(-1)", "1:7 invalid_argument", "span duration")]
#[case("sleep(\"soon\")", "1:7 invalid_argument", "span duration soon")]
#[case("exit(300)", "1:6 invalid_argument", "0 255 300")]
fn a_mistake_is_found(#[case] script: &str, #[case] pos_and_code: &str, #[case] words: &str) {
    let found = lint_text(script);
    let problem = found.first().and_then(|found| found.strip_prefix(&format!("{pos_and_code}: ")));
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let said: Vec<_> = problem.into_iter().flat_map(|problem| problem.split(is_separator)).collect();
    assert!(found.len() == 1 && words.split(' ').all(|word| said.contains(&word)), "{found:#?}");
}

#[rstest]
#[case("fn f(a) { a } f(1, 2)", "f(a); number of parameters: 1")]
#[case("let x = 1; fn f() { x }", "sees only its parameters")]
fn a_mistake_has_help(#[case] script: &'static str, #[case] help: &str) {
    let found = run_on_deep_stack(move || lint_script(&checking_interpreter(), "test", script)).unwrap();
    assert!(
        matches!(found.as_slice(), [only] if only.help.as_ref().is_some_and(|text| text.contains(help))),
        "{found:#?}"
    );
}

#[test]
fn mistakes_are_sorted_by_position() {
    let found = lint_text("a();\nlet x = etcd.keys(#{ a: 1, b: 2 });\nprint(y);\nexit(-1);");
    let starts: Vec<_> = found.iter().map(|line| line.split_whitespace().next().unwrap()).collect();
    assert_eq!(starts, ["1:1", "2:22", "2:28", "3:7", "4:6"], "{found:#?}");
}

#[rstest]
#[case("let n = 0; let f = |x| { n += x; || n }; f.call(1).call()")]
#[case("fn put(a) { this.x = a; } let m = #{ x: 1 }; m.put(3); m.keys(); m.get(\"x\")")]
#[case(
    "let m = #{ act: |y| y }; m.act(4); let n = #{}; n.other = |a, b| a; n.other(1, 2); n[\"third\"] = || 1; n.third()"
)]
#[case("fn f(x) { x } let p = Fn(\"f\"); p.call(1); let q = f; q.call(1); [1].map(f); [1].map(Fn(\"f\"))")]
#[case("fn f(c) { c.health(1, 2) } let m = #{ health: |a, b| a }; f(m)")]
#[case("fn f(c) { c.get(1); c.keys() }")]
#[case(
    "let o = #{ wait: \"1s\" }; etcd.member_remove(\"a\", o); o.member = \"a\"; let p = parse_json(args[0]); etcd.member_remove(p)"
)]
#[case(
    "let how = args[0]; etcd.sandbox_break(\"a\", #{ how: how }); etcd.member_add(args[0], #{ peer_urls: [opts.url] })"
)]
#[case("fn f() { x } let x = 1; f!()")]
#[case("fn f(a) { a } let b = 1; f(etcd.health()).filter(|row| row.latency == b); let g = |c| c == b;")]
#[case("if is_def_var(\"x\") { x }")]
#[case("let etcd = 5; etcd.abs(); { let args = #{}; args.whole = 1; }")]
#[case("let c = connect(\"a\"); c = #{ my: || 1 }; c.my()")]
#[case("for (row, at) in etcd.keys() { print(row.key + at) } try { throw 1 } catch (e) { print(e) }")]
#[case("const A = 1; fn f() { global::A } switch A { 1 if args.len() > 1 => f(), 2..5 => 2, _ => 3 }")]
#[case("`${etcd.quorum().verdict} ${args.len()}`; print(script_path); opts.get(\"a\") ?? 1; etcd.get(\"a\")?.value")]
#[case("import args[0] as m; m::f(1); m::X")]
#[case("etcd.test_each([\"a\"], |row| etcd.test_echo(row.item).text).values; etcd.test_count(3).take(2).len()")]
#[case("sleep(0.5); sleep(2); sleep(\"1s\"); exit(3); exit(args.len()); print(run([args[0]], #{ timeout: opts.t }))")]
#[case("let s = etcd.to_string(); type_of(etcd); etcd.type_of(); \"a\".len(); [1, 2].len")]
#[case(
    "let given = options([\"a\", \"b...\"], #{ dry_run: false, keep: () }); given.a; options(parse_json(args[0])).dry_run"
)]
#[case("while true { break 1; } do { let a = 1; } until a_is(); fn a_is() { true }")]
fn code_that_may_be_valid_is_not_reported(#[case] script: &str) {
    assert_eq!(lint_text(script), [""; 0]);
}

#[test]
fn examples_of_operations_have_no_mistakes() {
    for entry in CATALOGUE {
        for (_, code) in docs::example_calls(entry) {
            assert_eq!(lint_text(&code), [""; 0], "{code}");
        }
    }
}

#[rstest]
#[case("for m in [] { defrag --members $m.name }", "etcd.defrag(#{ members: m.name })")]
#[case("for m in [] { member remove $m.name --dry-run; }", "etcd.member_remove(m.name, #{ dry_run: true })")]
#[case("if true { leader move infra1 }", "etcd.leader_move(\"infra1\")")]
fn a_command_in_a_block_gets_its_call(#[case] script: &str, #[case] call: &str) {
    assert!(error_report(script).contains(call), "{}", error_report(script));
}

#[rstest]
#[case("etcd.get('/a')")]
#[case("etcd.backup_list(~/backups)")]
#[case("let a = \u{201c}x\u{201d};")]
fn unquoted_strings_get_help(#[case] script: &str) {
    let quotes = "double quotes";
    assert!(error_report(script).contains(quotes), "{}", error_report(script));
    let script = script.to_owned();
    let findings = run_on_deep_stack(move || lint_script(&checking_interpreter(), "test", &script)).unwrap();
    assert!(findings[0].help.as_ref().is_some_and(|help| help.contains(quotes)), "{findings:?}");
}

#[rstest]
#[case("for m in etcd.status() { if m.db_in_use / m.db_size > 0.4 { print(1); } }", "integer_division")]
#[case("let m = etcd.status()[0]; let share = m.db_in_use / m.db_size; print(0.5 < share);", "integer_division")]
#[case("let m = etcd.status()[0]; print(m.db_in_use / m.db_size * 100);", "integer_division")]
#[case("let m = etcd.status()[0]; print(m.db_in_use.to_float() / m.db_size > 0.4 && m.db_size / 2 > 1);", "")]
#[case(r#"let name = 1; print("${name}");"#, "wrong_quotes")]
#[case(r"let name = 1; print(`${name}\n`);", "wrong_quotes")]
#[case(r"print(`a\nb`);", "wrong_quotes")]
#[case(r#"print(run(["sh", "-c", "echo ${HOME}", `%s\n`]).stdout + "a\\n".regex_replace(`\n`, "${1}"));"#, "")]
#[case(r#"options(#{ dry_run: false }); run(["true"]); let done = run(["true"]); defer(|| run(["true"]));"#, "")]
#[case(r#"if !run(["true"]).success { exit(1); }"#, "wrong_value")]
#[case(
    r#"fn f() { run(["true"], #{ live: true }) } let done = f(); print(done.stdout); exit(done["status"]);"#,
    "wrong_value"
)]
#[case(r#"let quiet = #{ check: false }; print(run(["true"], quiet).success);"#, "")]
#[case(r#"etcd.health(); let answer = etcd.can("restart", "a");"#, "ignored_result ignored_result")]
#[case(r#"for file in args { etcd.snapshot_verify(file) } etcd.quorum();"#, "ignored_result ignored_result")]
#[case(r#"etcd.change_lock("a", || { etcd.health(); etcd.defrag(); });"#, "ignored_result")]
#[case(r#"etcd.health(#{ wait: "1s" }); etcd.quorum(#{ fail_on: "error" }); etcd.defrag(); etcd.doctor()"#, "")]
#[case(r#"etcd.health(#{ fail_on: "eror" });"#, "invalid_argument")]
#[case(r#"etcd.status().max("db_sise")"#, "unknown_field")]
#[case(r#"options(#{ dry_run: false }); fn f() { run(["true"]).stdout } f()"#, "missing_dry_run")]
#[case(r#"let p = options(#{ dry_run: false }); run(["true"], #{ dry_run: p.dry_run }).stdout"#, "missing_dry_run")]
#[case(r#"let p = options(#{ dry_run: false }); let done = run(["true"]); if !p.dry_run { print(done.stdout); }"#, "")]
#[case(r#"let p = options(#{ dry_run: false }); fn f() { run(["true"]).stdout } if !p.dry_run { f() }"#, "")]
#[case(r#"let p = options(#{ dry_run: false }); if p.dry_run { exit(0); } run(["true"]).stdout"#, "")]
#[case(r#"options(#{ dry_run: false }); etcd.rolling_restart(|m| run(["true"]).stdout); run(["a"], #{ dry_run: false }).stdout"#, "")]
#[case("fn add(list) { list.push(1); } add([]);", "lost_change")]
#[case("for row in [#{ a: 1 }] { row.a = 2; }", "lost_change")]
#[case("fn add(list) { list.push(1); list } for row in [#{ a: 1 }] { row.a = 2; print(add([row])); }", "")]
#[case("let keys = etcd.keys(); print(keys.len()); for key in keys { print(key); }", "stream_taken")]
#[case("let keys = etcd.keys(); if args.is_empty() { print(keys.len()); } else { print(keys.first()); }", "")]
#[case(r#"etcd.get("/a").value > 10"#, "string_as_number")]
#[case("etcd.member_remove(etcd.health()[0])", "")]
#[case("etcd.get(etcd.health()[0])", "type_mismatch")]
#[case("let rows = [1]; rows.retain(|it| rows.len() > 1);", "locked_variable")]
#[case(r#""a".regex_match("(")"#, "invalid_argument")]
#[case(r#"etcd.status().sum("db_sise")"#, "unknown_field")]
#[case("for m in etcd.status() { print(m.quota_usage > 80 || m.quota_usage > 0.8); }", "wrong_scale")]
#[case("etcd.cert_list().some(|it| it.remaining < 30 || it.remaining < 0)", "wrong_scale")]
#[case(r#"etcd.health().some(|it| it.error != "")"#, "wrong_value")]
#[case("let a = [1]; for i in 0..=a.len() { print(a[i]); } for i in 1..=a.len() { print(i); }", "wrong_value")]
#[case(r#"etcd.put("/a", "1", #{ mod_revision: etcd.get("/a").version });"#, "wrong_value")]
#[case(r#"etcd.import_keys(etcd.keys()); etcd.delete(#{ rows: etcd.keys() }); etcd.import_keys([#{ key: "a", value: "b" }]);"#, "")]
fn traps_are_found(#[case] script: &str, #[case] expected: &str) {
    let found = lint_text(script);
    let codes: Vec<_> = found.iter().filter_map(|line| line.split([' ', ':']).nth(2)).collect();
    assert_eq!(codes.join(" "), expected, "{found:?}");
}
