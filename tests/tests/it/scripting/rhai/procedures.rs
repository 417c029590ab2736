//! What procedures need of the program: help, grants, the terminal and webhooks; and the example of
//! docs/guides/scripts.md.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;

use etcdsh_tests::certs::{CertAuthority, CertValidity};
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{TestCluster, shared_runner, with_tls};
use rstest::rstest;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{ScriptDir, directory, run_to_end};
use crate::fixtures::terminal::TestTerminal;

/// Starts an https server. Returns its address, the file of its CA, and a thread that returns the first request that
/// arrives.
fn serve_webhook(directory: &std::path::Path) -> (String, std::path::PathBuf, JoinHandle<String>) {
    let authority = CertAuthority::new(directory, "hooks", CertValidity::Current);
    let files = authority.issue_server("hook", &["127.0.0.1"], CertValidity::Current);
    let cert = CertificateDer::from_pem_file(files.cert).unwrap();
    let key = PrivateKeyDer::from_pem_file(files.key).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(builder.with_no_client_auth().with_single_cert(vec![cert], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = move |socket| {
        let mut client = BufReader::new(rustls::StreamOwned::new(
            rustls::ServerConnection::new(Arc::clone(&config)).unwrap(),
            socket,
        ));
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") && client.read_line(&mut request).ok()? > 0 {}
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: "))?.parse().unwrap();
        client.by_ref().take(length).read_to_string(&mut request).unwrap();
        client.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        Some(request)
    };
    (
        address,
        authority.write_cacert(),
        std::thread::spawn(move || listener.incoming().flatten().find_map(serve).unwrap()),
    )
}

#[rstest]
fn webhook_needs_its_capability_and_a_trusted_certificate(directory: ScriptDir) {
    let (address, cacert, server) = serve_webhook(directory.0.path());
    directory.write("a.rhai", "print(webhook(read_file(\"url\"), \"hello\").status);");
    directory.write("url", &format!("\u{feff}https://{address}/secret\r\n"));
    let grant = format!("webhook={address}");
    for (grant, code) in [("all", "not_allowed"), (grant.as_str(), "webhook_failed")] {
        let (status, _, err) = run_to_end(&mut directory.command(&["run", "--allow", grant, "a.rhai"]));
        assert!(status == 1 && err.contains(code) && !err.contains("secret"), "{err}");
    }
    let sent = run_to_end(directory.command(&["run", "--allow", &grant, "a.rhai"]).env("SSL_CERT_FILE", cacert));
    assert_eq!(sent, (0, "204\n".to_owned(), String::new()));
    assert!(server.join().unwrap().ends_with("\r\n\r\nhello"));
}

#[rstest]
fn help_of_a_script_runs_nothing(directory: ScriptDir) {
    let script = "#!/usr/bin/env -S etcdsh run\n//! Does it.\nprint(\"ran\");\nlet rules = #{\n    keep: 7, // Number of days.\n    dry_run: false,\n};\n\
                  options([\"directory\", \"command...\"], rules);";
    directory.write("a.rhai", script);
    directory.write("plain.rhai", "// No options.\nprint(\"ran\");");
    directory.write("own.rhai", "if args[0] == \"--help\" { print(\"ran\"); }");
    let help = "Does it.\n\nUsage: a.rhai DIRECTORY [OPTIONS] [COMMAND...]\n\nOptions:\n  --dry-run\n  --keep KEEP  Number of days. [default: 7]\n";
    for (words, expected) in [
        ("a.rhai --help", help),
        ("a.rhai x --keep 1 -h", help),
        ("a.rhai x ssh --help", "ran\n"),
        ("plain.rhai --help", "No options.\n\nUsage: plain.rhai [ARGS...]\n"),
        ("own.rhai --help", "ran\n"),
    ] {
        let shown = run_to_end(directory.command(&["run"]).args(words.split(' ')));
        assert_eq!(shown, (0, expected.to_owned(), String::new()), "{words}");
    }
}

#[rstest]
fn check_names_the_calls_that_need_a_capability(directory: ScriptDir) {
    directory.write("lib.rhai", "fn unused() { etcd.auth_disable() }\nfn show(row) { run([\"ls\"]); row.nmae }");
    directory
        .write("a.rhai", "#!/usr/bin/env -S etcdsh run --allow maintain\netcd.defrag();\netcd.member_remove(\"a\");");
    directory.write("b.rhai", "import \"lib\" as lib;\nlib::show(etcd.health()[0]);");
    let check = |words: &str| {
        let (code, _, err) = run_to_end(directory.command(&["check"]).args(words.split(' ')));
        let dirs = err.lines().filter_map(|line| {
            line.strip_prefix(" --> ").or_else(|| line.strip_prefix("warning: ")?.split(": ").next())
        });
        (code, dirs.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(check("a.rhai"), (0, "a.rhai:3".to_owned()));
    assert_eq!(check("--allow read a.rhai"), (1, "a.rhai:2:6 a.rhai:3:6".to_owned()));
    assert_eq!(check("--allow maintain,membership a.rhai"), (0, String::new()));
    assert_eq!(check("--allow read b.rhai"), (1, "lib.rhai:2:16 lib.rhai:2:33".to_owned()));
}

#[rstest]
fn questions_need_a_terminal(directory: ScriptDir) {
    directory.write("a.rhai", "let name = ask(\"Which?\"); print(`<${name}:${confirm(\"Sure?\")}>`); try { ask(\"More?\"); } catch { } print(\"went \" + \"on\");");
    let (code, out, err) = run_to_end(&mut directory.command(&["run", "a.rhai"]));
    assert!(code == 1 && out.is_empty() && err.contains("no_terminal"), "{err}");
    let mut terminal = TestTerminal::start(&directory.command(&["run", "a.rhai"]), 24, 80);
    for (question, keys) in [("Which?", "infrx\x7fa2\r"), ("Sure? [y/N]", "Yes\r"), ("More?", "\x03")] {
        terminal.wait_for_text(question);
        terminal.type_in(keys);
    }
    assert_eq!(terminal.wait_for_exit(), 130);
    let screen = terminal.read_screen();
    assert!(
        screen.contains("Which? infra2") && screen.contains("<infra2:true>") && !screen.contains("went on"),
        "{screen}"
    );
}

/// Returns the blocks of a language in the steps of docs/guides/scripts.md.
fn read_page_blocks(language: &str) -> Vec<String> {
    let page = std::fs::read_to_string(work_tree_root().join("docs/guides/scripts.md")).unwrap();
    let steps = page.split("\n## Rhai\n").next().unwrap();
    steps
        .split(&format!("\n```{language}\n"))
        .skip(1)
        .map(|rest| rest.split("\n```").next().unwrap().to_owned())
        .collect()
}

#[test]
#[ignore = "slow"]
fn example_of_the_manual_works_step_by_step() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let home = cluster.home();
    let scripts = read_page_blocks("rhai");
    let commands = read_page_blocks("sh");
    let (address, cacert, server) = serve_webhook(home);
    std::fs::write(home.join("hook.url"), format!("https://{address}/etcd\n")).unwrap();
    let profile = home.join("state/etcdsh/sandbox/sandbox/profile.toml");
    let with_backups = format!("backups = {:?}\n{}", home.join("backups"), std::fs::read_to_string(&profile).unwrap());
    std::fs::write(&profile, with_backups).unwrap();
    let run = |line: &str| {
        let line = line.replace("--profile prod", "--profile sandbox").replace("hooks.example.com", &address);
        let line = line.split(['#', '>']).next().unwrap().split_once("etcdsh ").unwrap().1.to_owned();
        let mut command = cluster.etcdsh_command();
        command.args(line.split_whitespace()).current_dir(home).env("SSL_CERT_FILE", &cacert);
        let (code, out, err) = run_to_end(command.env("ETCDSH_ETCD_DIR", cluster.tools.search_path()));
        (code, format!("{out}{err}"))
    };
    assert_eq!(run("etcdsh backup run --profile prod").0, 0);
    std::fs::write(home.join("replace_test.rhai"), &scripts[3]).unwrap();
    assert_eq!((scripts.len(), commands.len()), (4, 4));
    for (step, lines) in commands.iter().enumerate().take(3) {
        std::fs::write(home.join("replace.rhai"), scripts[..=step.min(2)].join("\n")).unwrap();
        for line in lines.lines() {
            let (code, shown) = run(line);
            assert_eq!(code, 0, "{line}: {shown}");
        }
    }
    let (code, shown) = run("etcdsh run --profile prod replace.rhai --max-age 1ms");
    assert!(code == 1 && shown.contains("no backup of the last 1ms"), "{shown}");

    for line in commands[3].lines() {
        let (code, shown) = run(line);
        assert_eq!(code, 0, "{line}: {shown}");
    }
    assert!(!home.join("replacements.log").exists());

    shared_runner().block_on(cluster.sandbox.member("infra2").unwrap().kill()).unwrap();
    let (code, shown) = run("etcdsh run --profile prod replace.rhai --dry-run");
    assert!(code == 0 && shown.contains("would send a webhook") && !home.join("replacements.log").exists(), "{shown}");
    let (code, shown) = run(read_page_blocks("crontab")[0].split_once("&& ").unwrap().1);
    assert_eq!(code, 0, "{shown}");
    assert_eq!(run("etcdsh put --profile prod /a b").0, 0);
    let keys = run("etcdsh eval --profile prod etcd.keys().map(|row|row.key)");
    assert_eq!(keys, (0, "/a\n".to_owned()), "a stream of other values than rows is shown too");
    assert!(server.join().unwrap().contains("{\"text\":\"infra2 was replaced at "));
    assert!(std::fs::read_to_string(home.join("replacements.log")).unwrap().starts_with("infra2 was replaced"));
}
