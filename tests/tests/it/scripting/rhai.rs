//! `etcdsh` without a terminal: expressions, scripts and pipes.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{SharedCluster, TestCluster, TestHome, without_tls};
use rstest::{fixture, rstest};

mod check;
mod early_exit;
mod failure_events;
mod procedures;

/// A directory without a cluster.
struct ScriptDir(TestHome);

#[fixture]
fn directory() -> ScriptDir {
    ScriptDir(TestHome::new())
}

impl ScriptDir {
    /// Returns a command of `etcdsh` with an almost empty environment.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.0.etcdsh_command();
        command.args(args).env_clear().env("ETCDSH_DISCOVERY", "off").env("HOME", self.0.path());
        command
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }
}

fn command_for_sandbox(home: &TestHome, args: &[&str]) -> Command {
    let mut command = home.etcdsh_command();
    command.args(["--profile", "sandbox"]).args(args);
    command
}

/// Runs a command, and returns its exit code, standard output and standard error.
fn run_to_end(command: &mut Command) -> (i32, String, String) {
    let Output { status, stdout, stderr } = command.stdin(Stdio::null()).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

/// Runs a command with text on its standard input, and returns the same.
fn run_with_input(command: &mut Command, input: &str) -> (i32, String, String) {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

#[test]
fn results_are_printed_as_json_or_table() {
    let cluster = SharedCluster::join(false);
    let (code, out, err) = run_to_end(&mut command_for_sandbox(&cluster, &["eval", "-o", "json", "etcd.health()"]));
    assert_eq!((code, err.as_str()), (0, ""));
    let rows: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(rows, check_member_names(&rows), "{out}");
    assert!(rows[0]["member_id"].is_string() && rows[0]["latency"].is_i64(), "{out}");
    let place = |column: &str| out.find(&format!("\"{column}\"")).unwrap();
    assert!(place("name") < place("verdict") && place("verdict") < place("member_id"), "{out}");
    let (_, lines, _) = run_to_end(&mut command_for_sandbox(&cluster, &["eval", "-o", "jsonl", "etcd.member_list()"]));
    assert_eq!(lines.lines().count(), 3);
    let (_, table, _) = run_to_end(&mut command_for_sandbox(&cluster, &["eval", "etcd.member_list()"]));
    assert!(table.contains("\nname "), "{table}");
    assert!(!table.contains(['│', '\x1b']), "a pipe gets neither frames nor colours: {table}");
}

/// Returns the rows after checking that they are the sandbox's three members, in any order.
fn check_member_names(rows: &serde_json::Value) -> serde_json::Value {
    let mut names: Vec<_> = rows.as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, ["infra1", "infra2", "infra3"]);
    rows.clone()
}

#[test]
fn streams_are_read_in_parts() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.put_each((0..25).map(|number| (format!("/k/{number:03}"), "v".to_owned())));
    let script = r#"
        let seen = 0;
        for row in etcd.keys(#{ prefix: "/k/" }) { seen += 1; if seen == 10 { break; } }
        print(seen);
        let rows = etcd.keys(#{ prefix: "/k/" });
        print(rows.take(3).map(|row| row.key));
        print(rows.take(2).map(|row| row.key));
        print(rows.to_array().len());
        print(rows.to_array().len());
        for row in rows {}
        try { for row in rows { print("again") } } catch (error) { print(error.code) }
        let all = etcd.keys(#{ prefix: "/k/" });
        all
    "#;
    let (code, out, err) = run_with_input(&mut command_for_sandbox(&cluster, &["run", "--print-result", "-"]), script);
    assert_eq!((code, err.as_str()), (0, ""));
    let lines: Vec<_> = out.lines().collect();
    assert_eq!(
        lines[..6],
        ["10", r#"["/k/000", "/k/001", "/k/002"]"#, r#"["/k/003", "/k/004"]"#, "20", "0", "stream_taken",]
    );
    assert_eq!(lines.len(), 6 + 1 + 25, "the result is a table of all keys: {out}");
    let (_, out, _) = run_to_end(&mut command_for_sandbox(
        &cluster,
        &["eval", "-o", "jsonl", "etcd.keys(#{ prefix: \"/k/\", limit: 4 })"],
    ));
    assert_eq!(out.lines().count(), 4);
}

#[rstest]
fn script_gets_its_arguments_and_sets_the_exit_code(directory: ScriptDir) {
    directory.write("a.rhai", "#!/usr/bin/env -S etcdsh run\nprint(args);\nprint(opts);\nprint(script_path);\nfn f() { args.len() }\nexit(f());\n");
    let (code, out, err) =
        run_to_end(&mut directory.command(&["run", "--set", "k=v=w", "a.rhai", "--timeout", "one", "--events"]));
    assert_eq!((code, err.as_str()), (3, ""));
    assert_eq!(out, "[\"--timeout\", \"one\", \"--events\"]\n#{\"k\": \"v=w\"}\na.rhai\n");
    let (code, out, _) = run_to_end(&mut directory.command(&[
        "run",
        "--print-result",
        &directory.write("b.rhai", "40 + 2").to_string_lossy(),
    ]));
    assert_eq!((code, out.as_str()), (0, "42\n"));
    assert_eq!(run_to_end(&mut directory.command(&["run", "c.rhai"])).0, 2, "there is no such file");
    assert_eq!(run_to_end(&mut directory.command(&["eval", "throw 1"])).0, 1);
    assert_eq!(run_to_end(&mut directory.command(&["eval", "let"])).0, 2);
    assert_eq!(run_to_end(&mut directory.command(&["nonsense"])).0, 2);
    assert_eq!(run_to_end(&mut directory.command(&["eval", "exit(256)"])).0, 1);
}

#[rstest]
fn piped_input_is_one_script(directory: ScriptDir) {
    let (code, out, err) = run_with_input(&mut directory.command(&[]), "let a = [1,\n2];\nprint(a.len());\n");
    assert_eq!((code, out.as_str(), err.as_str()), (0, "2\n", ""), "no prompt, no greeting");
    let (code, out, err) = run_with_input(&mut directory.command(&[]), "print(1);\nlet x = ;\n");
    assert_eq!((code, out.as_str()), (2, ""), "a script with a syntax error does not run at all");
    assert!(err.contains("stdin:2:9"), "{err}");
    assert_eq!(run_with_input(&mut directory.command(&[]), "throw \"no\"").0, 1);
}

#[rstest]
#[case("[1, 2].map(|x| x * 2)\n", 0, "[2, 4]\n")]
#[case("`${etcd}`", 0, "cluster at http://127.0.0.1:2379\n")]
#[case("print(1)", 0, "1\n")]
#[case("[1].map(|x| { print(x); x + 1 })", 0, "1\n")]
#[case("40 + 2;", 0, "")]
#[case("let x = 1; x", 0, "")]
#[case("fn f() { 1 } f()", 0, "")]
#[case("exit(3)", 3, "")]
fn piped_expression_prints_its_value(
    directory: ScriptDir,
    #[case] text: &str,
    #[case] code: i32,
    #[case] expected: &str,
) {
    assert_eq!(run_with_input(&mut directory.command(&[]), text), (code, expected.to_owned(), String::new()));
}

#[rstest]
fn error_shows_its_position_and_the_calls(directory: ScriptDir) {
    directory.write("lib/deep.rhai", "fn boom(x) {\n    throw #{ message: `no ${x}`, hint: \"say yes\" };\n}\n");
    directory
        .write("main.rhai", "import \"lib/deep\" as deep;\n\nfn inner(x) {\n    deep::boom(x)\n}\ninner(\"way\");\n");
    let (code, out, err) = run_to_end(&mut directory.command(&["run", "main.rhai"]));
    assert_eq!((code, out.as_str()), (1, ""));
    let expected = "\
error: no way
 --> lib/deep.rhai:2:5
  |
2 |     throw #{ message: `no ${x}`, hint: \"say yes\" };
  |     ^^^^^
";
    let notes: Vec<&str> = err.strip_prefix(expected).unwrap_or_else(|| panic!("{err}")).lines().collect();
    let parts = [["say", "yes"], ["boom", "main.rhai:4:11"], ["inner", "main.rhai:6:1"]];
    assert_eq!(notes.len(), parts.len(), "{err}");
    assert!(notes.iter().zip(parts).all(|(note, parts)| parts.iter().all(|part| note.contains(part))), "{err}");
}

/// The code of the error, parts of its message, and parts of its help.
#[rstest]
#[case("etcd.endpoint_status()", None, "endpoint_status", "status")]
#[case("etcd.helth()", None, "helth", "health")]
#[case("etcd.health(1, 2)", None, "health", "etcd.health(")]
#[case("etcd.health(#{ timeuot: 1 })", Some("invalid_argument"), "timeuot", "")]
#[case("fn f() { x } let x = 1; f()", None, " x", "parameters")]
#[case("ectd.health()", None, "ectd", "etcd")]
#[case("let m = #{ name: 1 }; m.nmae", None, "nmae", "")]
#[case("import \"gone\" as g;", None, "gone", "")]
#[case("throw 42", None, "42", "")]
#[case("sleep(\"soon\")", Some("invalid_argument"), "duration", "")]
#[case("connect(\"nowhere\")", Some("invalid_config"), "nowhere", "")]
#[case("connect(#{ endpoint: \"a:1\" })", None, "endpoint", "endpoints")]
#[case("etcd.keys(#{ limit: print })", None, "", "")]
#[case("eval(\"1\")", None, "'eval' is disabled", "")]
fn errors_name_the_mistake_and_a_correction(
    directory: ScriptDir,
    #[case] script: &str,
    #[case] expected: Option<&str>,
    #[case] message: &str,
    #[case] help: &str,
) {
    let (code, event) = failure_events::run_failing(&directory, &["eval", "--events", script]);
    assert_ne!(code, 0);
    let has = |field: &str, text: &str| event[field].as_str().unwrap_or_default().contains(text);
    assert!(has("message", message) && has("hint", help), "{event}");
    assert!(expected.is_none_or(|expected| event["code"] == expected), "{event}");
}

#[rstest]
fn caught_error_is_a_map(directory: ScriptDir) {
    let script = r#"
        try { connect(#{ endpoints: ["127.0.0.1:1"], timeout: "2s" }).member_list() } catch (error) {
            print(error.error); print(error.code); print(error.retryable); print(error.sent);
            print(error.argument); print(type_of(error.causes)); print(error.line);
            throw;
        }
    "#;
    let (code, out, err) = run_with_input(&mut directory.command(&["run", "-"]), script);
    assert_eq!(code, 1);
    assert_eq!(out, "EtcdError\nunreachable\ntrue\nnever\n\narray\n2\n");
    assert!(err.contains("stdin:2:"), "a re-thrown error keeps its position: {err}");
}

#[test]
fn script_needs_allow_for_changes() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let add = |dry_run: bool| {
        format!(
            "try {{ etcd.member_add(\"x\", #{{ peer_urls: [\"http://127.0.0.1:1\"], dry_run: {dry_run} }}); print(\"added\") }} \
             catch (error) {{ print(error.code + \": \" + error.hint) }}"
        )
    };
    let script = &add(true);
    let (_, out, _) = run_with_input(&mut command_for_sandbox(&cluster, &["run", "-"]), script);
    assert_eq!(out, "added\n", "a dry run changes nothing");
    let script = &add(false);
    let (_, out, _) = run_with_input(&mut command_for_sandbox(&cluster, &["run", "-"]), script);
    assert!(out.starts_with("not_allowed: ") && out.contains("--allow membership"), "{out}");
    let (_, out, _) = run_with_input(&mut command_for_sandbox(&cluster, &[]), script);
    let is_refused = out.starts_with("not_allowed: ") && out.contains("--allow membership");
    assert!(is_refused, "piped input is a script too: {out}");
    let (_, out, err) =
        run_with_input(&mut command_for_sandbox(&cluster, &["run", "--allow", "snapshot,membership", "-"]), script);
    assert_eq!(out, "added\n");
    // A change that takes over a second also names its time.
    assert!(err.starts_with("member add: Added x on sandbox") && err.lines().count() == 1, "{err}");
    let (_, out, _) = run_to_end(&mut command_for_sandbox(&cluster, &["eval", script]));
    assert_eq!(out, "added\n", "an expression on the command line may do everything");
}

#[rstest]
fn programs_are_run_without_a_shell(directory: ScriptDir) {
    let script = r#"
        let said = run(["printf", "%s|", "a b", "$HOME", "*"]);
        print(said.stdout); print(said.success);
        print(run(["cat"], #{ stdin: "fed" }).stdout);
        print(run(["cat"], #{ stdin: blob(2, 255) }).stdout == blob(2, 255));
        print(run(["sh", "-c", "exit 3"], #{ check: false }).status);
        try { run(["false"]) } catch (error) { print(error.code) }
        try { run(["no-such-program"]) } catch (error) { print(error.code) }
        try { run(["sleep", "60"], #{ timeout: "100ms" }) } catch (error) { print(error.code) }
    "#;
    let (code, out, err) = run_with_input(&mut directory.command(&["run", "--allow", "exec", "-"]), script);
    assert_eq!((code, err.as_str()), (0, ""));
    assert_eq!(out, "a b|$HOME|*|\ntrue\nfed\ntrue\n3\ncommand_failed\ncommand_failed\ncommand_timeout\n");
    assert_eq!(run_to_end(&mut directory.command(&["run", "-"])).0, 0);
    let (code, _, err) = run_with_input(&mut directory.command(&["run", "-"]), "run([\"true\"])");
    assert!(code == 1 && err.contains("--allow exec"), "{err}");
}

#[rstest]
fn dry_run_runs_only_the_programs_that_read(directory: ScriptDir) {
    let script = r#"
        options(#{ dry_run: false });
        run(["rm", "job.rhai"]);
        print(run(["ls", "job.rhai"], #{ dry_run: false }).stdout);
        print(run(["ls"]).stdout);
    "#;
    directory.write("job.rhai", script);

    let (code, out, err) = run_to_end(&mut directory.command(&["run", "--allow", "exec", "job.rhai", "--dry-run"]));
    assert_eq!((code, out.trim()), (1, "job.rhai"), "{err}");
    assert!(["would run rm", "job.rhai:5:", "dry_run: false"].iter().all(|part| err.contains(part)), "{err}");
}

#[rstest]
fn imports_outside_the_script_directory_are_refused(directory: ScriptDir) {
    directory.write("secret.rhai", "export let x = 1;");
    directory.write("in/lib/b.rhai", "import \"c\" as c; fn f() { c::g() }");
    directory.write("in/lib/c.rhai", "fn g() { 5 }");
    directory.write("in/loop.rhai", "import \"loop\" as me;");
    std::os::unix::fs::symlink("../secret.rhai", directory.0.path().join("in/link.rhai")).unwrap();
    let run = |text: &str| {
        directory.write("in/main.rhai", text);
        run_to_end(&mut directory.command(&["run", "in/main.rhai"]))
    };
    assert_eq!(run("import \"lib/b\" as b; print(b::f());").1, "5\n", "a path is relative to the importing file");
    for outside in ["../secret", "link", "/etc/hostname"] {
        let (code, out, err) = run(&format!("import {outside:?} as x; print(1);"));
        assert_eq!((code, out.as_str()), (1, ""), "{err}");
        assert!(err.lines().next().unwrap().contains(&format!("{outside:?}")), "{err}");
    }
    let (code, _, err) = run("import \"loop\" as x;");
    assert!(code == 1 && err.lines().next().unwrap().contains("\"loop\""), "{err}");
}

#[test]
fn connect_ignores_flags_and_environment() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let endpoint = cluster.profile().endpoints[0].to_string();
    let script = format!(
        "print(connect(#{{ endpoints: [{endpoint:?}] }}).member_list()[0].name); print(connect(\"sandbox\").quorum().verdict)"
    );
    let mut command = cluster.etcdsh_command();
    // The environment and the flags do not apply to a cluster that the script connects to.
    command.env("ETCDCTL_ENDPOINTS", "127.0.0.1:1").env("ETCDCTL_CACERT", "/nowhere").args(["run", "-"]);
    let (code, out, err) = run_with_input(&mut command, &script);
    assert_eq!((code, out.as_str(), err.as_str()), (0, "infra1\nhealthy\n", ""));
}

#[rstest]
fn printed_control_characters_are_escaped(directory: ScriptDir) {
    let (_, out, err) =
        run_to_end(&mut directory.command(&["eval", "print(\"\\x1b[2J\"); debug(\"\\x1b[2J\"); throw \"\\x1b[2J\""]));
    assert!(!out.contains('\x1b') && !err.contains('\x1b'), "{out:?} {err:?}");
    assert!(out.contains("\\u{1b}[2J") && err.contains("error: \\u{1b}[2J"), "{out:?} {err:?}");
}

#[rstest]
fn allow_is_an_option_of_scripts_only(directory: ScriptDir) {
    let script = "print(run([\"true\"]).success)";
    for args in [&["run", "--allow", "exec", "-"][..], &["--allow", "exec", "run", "-"], &["--allow=exec"]] {
        assert_eq!(
            run_with_input(&mut directory.command(args), script),
            (0, "true\n".to_owned(), String::new()),
            "{args:?}"
        );
    }
    for args in [&["eval", "--allow", "exec", "1"][..], &["--allow", "exec", "eval", "1"], &["--allow", "exec", "docs"]]
    {
        let (code, out, err) = run_to_end(&mut directory.command(args));
        assert!(code == 2 && out.is_empty() && err.contains("--allow"), "{args:?}: {err}");
    }
    assert!(!run_to_end(&mut directory.command(&["eval", "--help"])).1.contains("--allow "));
    let help = run_to_end(&mut directory.command(&["--help"])).1;
    assert!(help.contains("--profile") && !help.contains("Nushell"), "{help}");
}

#[rstest]
fn script_or_operation_without_subcommand_suggests_the_command(directory: ScriptDir) {
    directory.write("own.rhai", "1");
    for (words, tip) in [(["own.rhai", "a"], "etcdsh run own.rhai"), (["endpoint", "status"], "etcdsh status")] {
        let (code, _, err) = run_to_end(&mut directory.command(&words));
        assert!(code == 2 && err.contains(tip), "{err}");
    }
}

#[rstest]
fn skip_hash_check_needs_db(directory: ScriptDir) {
    let (code, _, err) = run_to_end(&mut directory.command(&["eval", "--skip-hash-check", "1"]));
    assert!(code == 2 && err.contains("--skip-hash-check") && err.contains("--db"), "{err}");
    assert_eq!(run_to_end(&mut directory.command(&["eval", "--skip-hash-check", "--db", "a.db", "1"])).0, 0);
}

#[test]
fn log_has_calls_and_no_secrets() {
    let options = SandboxOptions { members: 1, tls: true, auth: true, ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.6", options);
    let mut command = command_for_sandbox(&cluster, &["eval", "etcd.quorum().verdict"]);
    let (code, out, err) = run_to_end(command.env("ETCDSH_LOG", "trace"));
    assert_eq!((code, out.as_str()), (0, "healthy\n"), "{err}");
    assert!(err.contains("MemberList"), "{err}");
    let password = cluster.profile().user.unwrap().password.expose_secret().to_owned();
    assert!(!err.contains(&password) && !err.to_lowercase().contains("authorization"), "{err}");
    let log = cluster.home().join("log");
    let (_, _, err) =
        run_to_end(command_for_sandbox(&cluster, &["eval", "etcd.quorum().verdict"]).env("ETCDSH_LOG_FILE", &log));
    assert_eq!(err, "");
    assert!(std::fs::read_to_string(&log).unwrap().contains("MemberList"));
    let (code, _, err) = run_to_end(command_for_sandbox(&cluster, &["eval", "1"]).env("ETCDSH_LOG", "loud"));
    assert!(code == 2 && err.contains("ETCDSH_LOG"), "{err}");
}
