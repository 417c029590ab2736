//! A day in the shell: pasted blocks, results that go on, completion of data, `.every`, files and settings.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use etcdsh_tests::TestHome;

use crate::cli::repl::ClusterShell;
use crate::fixtures::terminal::TestTerminal;

/// Pastes as a terminal does that marks pasted text, and presses Enter.
fn paste(terminal: &TestTerminal, text: &str) {
    terminal.type_in(&format!("\x1b[200~{text}\x1b[201~\r"));
}

fn start_without_cluster(home: &TestHome, editor: &str) -> TestTerminal {
    let terminal = TestTerminal::start(home.etcdsh_command().env("VISUAL", editor), 40, 80);
    terminal.wait_for_text("127.0.0.1:2379>");
    terminal
}

#[test]
fn each_pasted_line_is_a_command() {
    let shell = ClusterShell::start(1);
    let terminal = &shell.terminal;
    let read = |key: &str| shell.cluster.run_etcdctl(&["get", key, "--print-value-only"]);
    paste(
        terminal,
        "# it's a note\r\nput /a 1\r\n\r\nput /b \\\r\n  2\r\n[20,\r\n 22]\r\n  .reduce(|a, b| a + b, 0)\r\n",
    );
    terminal.wait_for_text("\n42\n");
    assert_eq!([read("/a").trim(), read("/b").trim()], ["1", "2"]);
    // Terminals that do not mark pasted text send each kind of line end.
    for (number, end) in ["\r", "\n", "\r\n"].into_iter().enumerate() {
        terminal.type_in(&["put /c 3", "let n = [100,", "", "1][0]", &format!("n + {number}"), ""].join(end));
        terminal.wait_for_text(&format!("\n10{number}\n"));
    }
    paste(terminal, ".use misspelled\nput /a wrong\nhealth\n");
    terminal.wait_for_text("not run: `put /a wrong`, and 1 more");
    shell.wait_for_prompt();
    terminal.type_in(".use misspelled\rput /a wrong\r7 * 11\r");
    assert!(terminal.wait_for_text("\n77\n").contains("it was typed ahead"));
    paste(terminal, "print(\"a\" + \"wake\"); sleep(60)\nput /a late");
    terminal.wait_for_text("awake");
    terminal.type_in("\x03");
    terminal.wait_for_text("not run: `put /a late`");
    assert_eq!(read("/a").trim(), "1");
    shell.wait_for_prompt();
    paste(terminal, "user add ann\n6 * 111");
    terminal.wait_for_text("password");
    terminal.type_in("one\rone\r");
    terminal.wait_for_text("\n666\n");
    shell.cluster.run_etcdctl(&["user", "get", "ann"]);
}

#[test]
fn results_go_on() {
    let shell = ClusterShell::start(1);
    let file = |name: &str| std::fs::read_to_string(shell.cluster.home().join(name)).unwrap();
    for line in ["put /a 1", "put /b 2", "let x = health", "let m = x[0].name", "let odd = \"a; b\""] {
        shell.run(line);
    }
    assert!(shell.run("can restart $m").contains("infra1"));
    assert_eq!(shell.run("health.len() + keys.len()"), "3");
    assert_eq!(shell.run("health | grep -c infra1"), "1");
    assert_eq!(shell.run("!echo \"$odd\" $m"), "a; b infra1");
    assert_eq!(shell.run("keys --columns key --sort-by -key"), "key\n/b\n/a");
    assert_eq!([shell.run("ans.len()"), shell.run("ans1[0].key"), shell.run("ans2.len()")], ["2", "/b", "2"]);
    assert!(shell.run("etcd.status()[0].db_size").ends_with(" kB"));
    for line in [
        "keys -o raw --keys-only > out",
        "keys -o raw --keys-only >> out",
        "get $nothing > out",
        "health > health.json",
    ] {
        shell.run(line);
    }
    assert_eq!(file("out"), "/a\n/b\n/a\n/b\n");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&file("health.json")).unwrap()[0]["name"], "infra1");
    assert_eq!(std::fs::metadata(shell.cluster.home().join("out")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(shell.run("put /c 3 > missing/out").contains("cannot write"));
    assert_eq!(shell.run("get /c"), "no key found for /c", "a change without a place for its result is not made");
    assert!(shell.run("5 > out").contains("no variable named out") && file("out").len() == 12);
    shell.run(".format json");
    assert_eq!(shell.run("#{ a: [1] }"), r#"{"a":[1]}"#);
    assert!(shell.run(".time health").ends_with("s)"));
}

#[test]
fn cut_result_cannot_be_used() {
    let shell = ClusterShell::start(1);
    crate::data::edits::put_many(&shell.cluster, "/app/", 1001);
    shell.run(".format json");

    for line in ["etcd.keys().map(|row| 0)", "keys --columns version"] {
        shell.run(line);
        for usage in ["ans.len()", "ans > saved.json", "get $ans[0].key"] {
            assert!(shell.run(usage).contains("not kept"), "{line}; {usage}");
        }
    }
    assert!(!shell.cluster.home().join("saved.json").exists());

    shell.run("etcd.keys(#{ limit: 1000 }).map(|row| 0)");
    assert_eq!(shell.run("ans.len()"), "1000");
}

#[test]
fn tab_completes_keys_users_roles_and_fields() {
    let shell = ClusterShell::start(1);
    for key in ["/app/one/x", "/app/two", "/odd/a b;\x1b[2J"] {
        shell.cluster.run_etcdctl(&["put", key, "stored"]);
    }
    shell.cluster.run_etcdctl(&["user", "add", "annabel:pw"]);
    shell.cluster.run_etcdctl(&["role", "add", "reader"]);
    let screen = shell.check_completion("get /app/\t", &["/app/one/", "/app/two"]);
    assert!(!screen.contains("/app/one/x"), "{screen}");
    shell.check_completion("etcd.get(\"/odd/\t", &[r"/odd/a b;\u001b[2J"]);
    shell.check_completion("user grant \t", &["user grant annabel"]);
    shell.check_completion("etcd.user_grant(\"annabel\", \"\t", &["\"reader"]);
    shell.run("let rows = status");
    shell.check_completion("rows.filter(|m| m.db_\t", &["db_size", "db_in_use"]);
    shell.terminal.type_in("get /odd/\t");
    shell.terminal.wait_for_text(r"get /odd/a\ b\;$'\x1b'\[2J");
    shell.terminal.type_in("\r");
    shell.terminal.wait_for_text("stored");
    shell.wait_for_prompt();
    shell.terminal.type_in("nothing_fits\t");
    shell.terminal.wait_for_text("> nothing_fits");
    shell.terminal.type_in("\x03");
    shell.wait_for_prompt();
    shell.terminal.type_in("let ro");
    shell
        .terminal
        .wait_until_screen("the history is suggested", |screen| screen.trim_end().ends_with("> let rows = status"));
    assert!(!shell.terminal.read_output().contains("NO RECORDS"));
}

#[test]
fn every_marks_changes_and_a_hanging_member_is_named_by_the_clock() {
    let shell = ClusterShell::start(3);
    assert!(shell.run(".every 1s defrag").contains("cannot repeat"));
    shell.terminal.type_in(".clear\r.every 200ms health --columns name,verdict\r");
    shell.terminal.wait_for_text("infra3");
    let follower = shell.cluster.list_followers().remove(0);
    shell.cluster.pause(&follower);
    shell.terminal.wait_for_text(&format!("waiting for {follower}"));
    let screen = shell.terminal.wait_for_text("unresponsive");
    assert_eq!(screen.matches("q to stop").count(), 1, "the picture is drawn in place:\n{screen}");
    let is_marked = |output: &str| {
        output.split("\x1b[7m").skip(1).any(|part| part.split("\x1b[27m").next().unwrap().contains("unresponsive"))
    };
    shell.terminal.wait_until_output("the verdict is marked", is_marked);
    shell.terminal.type_in("\x03");
    shell.wait_for_prompt();
    shell.cluster.resume(&follower);
    assert!(!shell.run("health").contains("unresponsive"));
    shell.cluster.pause(&follower);
    let start = Instant::now();
    assert!(shell.run("status --columns role").contains("unknown"));
    assert!(start.elapsed() < Duration::from_secs(5), "an open connection costs the whole timeout");
    shell.cluster.resume(&follower);
}

#[test]
fn start_file_sets_keys_colours_and_functions() {
    let home = TestHome::new();
    let start = "\u{feff}.keys vi\r\n.colour prompt 208\r\n.bind f5 twice(50)\r\nfn twice(x) {\r\n  x * 2\r\n}\r\n";
    home.write_file("config/etcdsh/init.rhai", start);
    let terminal = start_without_cluster(&home, "false");
    assert!(terminal.read_output().contains("\x1b[38;5;208m"));
    terminal.type_in("\x1b[15~");
    terminal.wait_for_text("\n100\n");
    terminal.wait_until_screen("the prompt is back", |screen| screen.trim_end().ends_with('>'));
    terminal.type_in("xtwice(21)\x1b");
    terminal.wait_for_text("2379: xtwice");
    terminal.type_in("0x\r");
    terminal.wait_for_text("\n42\n");
}

#[test]
fn files_are_run_and_lines_are_edited() {
    let home = TestHome::new();
    home.write_file("lines", "let a = 20\n!echo from sh\nsandbox list\n");
    home.write_file("whole.rhai", "let b = later(a);\nexit(0);\nfn later(x) { x + 1 }\n");
    home.write_file("args.rhai", "print(`got ${args[0]}`); run([\"true\"]);");
    let terminal = start_without_cluster(&home, "sed -i s/b/b*2/");
    terminal.type_in(".run lines\r.run whole.rhai\rb\r");
    assert!(terminal.wait_for_text("\n21\n").contains("from sh\nno test clusters found"));
    terminal.type_in(".edit\r");
    terminal.wait_for_text("\n42\n");
    for (number, keys) in [(1, "\x0f"), (2, "\x18\x05")] {
        terminal.type_in(&format!("{number}+b{keys}"));
        terminal.wait_for_text(&format!("> {number}+b*2"));
        terminal.type_in("\r");
        terminal.wait_for_text(&format!("\n{}\n", 42 + number));
    }
    terminal.type_in("run args.rhai word\r");
    let screen = terminal.wait_for_text("(exit code 1)");
    assert!(screen.contains("got word") && screen.contains("--allow exec"), "a script has only its grants:\n{screen}");
}
