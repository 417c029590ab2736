//! A call or a script with `--profile` leaves the default cluster alone, and so does all that it starts or prints.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::message::{MessagePart, split_message};
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::spec::{Capability, OperationEffect, OperationExample, OperationTarget};
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{ProgramOutput, TestCluster, find_program, with_tls, without_tls};
use rstest::rstest;

use super::parity::read_printed_text;
use crate::fixtures::terminal::TestTerminal;

/// The cluster `sandbox`, whose user has `prod` as the default. Both are ready for `auth enable`.
struct TwoClusters {
    sandbox: TestCluster,
    prod: TestCluster,
}

impl TwoClusters {
    fn start(members: usize) -> Self {
        TwoClusters::beside(TestCluster::start("3.6", with_tls(members)))
    }

    fn beside(sandbox: TestCluster) -> Self {
        let prod = TestCluster::start("3.6", without_tls(1));
        for cluster in [&sandbox, &prod] {
            cluster.run_etcdctl(&["user", "add", "root:secret"]);
            cluster.run_etcdctl(&["user", "grant-role", "root", "root"]);
        }

        let endpoints = format!("endpoints = {:?}", prod.member("infra1").client_url());
        sandbox.write_config(&format!(
            "profile = \"prod\"\n[profiles.prod]\n{endpoints}\n[profiles.alias]\n{endpoints}\n"
        ));
        sandbox.write_file("root.password", "secret");

        std::fs::create_dir_all(sandbox.bin()).unwrap();
        std::os::unix::fs::symlink(find_program("etcdsh"), sandbox.bin().join("etcdsh")).unwrap();
        for (cluster, name) in [(&sandbox, "sandbox"), (&prod, "prod")] {
            cluster.run_etcdctl(&["put", "/who", name]);
        }
        TwoClusters { sandbox, prod }
    }

    /// Runs a line in a new shell, which has none of the variables of earlier ones.
    fn paste(&self, line: &str) -> ProgramOutput {
        ProgramOutput::run(self.sandbox.command("sh".into()).args(["-c", line]))
    }

    fn build_script(&self, options: &[&str], script: &str) -> Command {
        self.sandbox.write_file("script.rhai", script);

        let mut command = self.sandbox.etcdsh_command();
        command.args(["run", "--allow", "all"]).args(options).arg("script.rhai");
        command
    }

    /// Counts the gRPC requests that `prod` has received, including reads.
    fn count_default_requests(&self) -> u64 {
        let member = self.prod.member("infra1");
        let mut stream = TcpStream::connect(member.client_url().trim_start_matches("http://")).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let mut metrics = String::new();
        stream.read_to_string(&mut metrics).unwrap();

        let counters = metrics.lines().filter(|line| line.starts_with("grpc_server_started_total"));
        let count = counters.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
        assert!(count > 0, "{metrics}");
        count
    }
}

#[test]
fn connect_without_a_cluster_uses_the_selected_one() {
    let clusters = TwoClusters::start(1);
    let run = |options: &[&str], script| ProgramOutput::run(&mut clusters.build_script(options, script));
    let read = r#"print(connect(#{ timeout: "1min" }).get("/who").value);"#;
    let before = clusters.count_default_requests();

    for output in [
        run(&["--profile", "sandbox"], read),
        ProgramOutput::run(clusters.build_script(&[], read).env("ETCDSH_PROFILE", "sandbox")),
    ] {
        assert_eq!(output.stdout, "sandbox\n", "{output:?}");
    }
    assert!(run(&["--profile", "misspelled"], read).stderr.contains("invalid_config"));

    let shell = TestTerminal::start(clusters.sandbox.etcdsh_command().args(["--profile", "sandbox"]), 40, 200);
    shell.wait_for_text("sandbox>");
    shell.type_in("!echo by-$(etcdsh get /who -o raw)\r");
    shell.wait_for_text("by-sandbox");
    assert_eq!(clusters.count_default_requests(), before);

    shell.type_in(".use prod\r");
    shell.wait_for_text("prod>");
    shell.type_in("\"of-\" + connect(#{}).get(\"/who\").value\r");
    shell.wait_for_text("of-prod");

    assert_eq!(run(&[], read).stdout, "prod\n");
    let named = run(&["--profile", "sandbox"], r#"print(connect(#{ profile: "prod" }).get("/who").value);"#);
    assert_eq!(named.stdout, "prod\n");
}

#[test]
fn unset_variable_does_not_select_the_default_cluster() {
    let clusters = TwoClusters::start(1);
    let before = clusters.count_default_requests();

    for script in
        [r#"connect(#{ profile: env("UNSET") }).put("/a", "1");"#, r#"connect(#{ endpoints: [] }).put("/a", "1");"#]
    {
        let output = ProgramOutput::run(&mut clusters.build_script(&[], script));
        assert!(output.stderr.contains("invalid_argument"), "{script}: {output:?}");
    }
    assert!(clusters.paste("ETCDSH_PROFILE=$UNSET etcdsh put /a 1").stderr.contains("profile_required"));
    assert_eq!(clusters.count_default_requests(), before);
}

#[test]
fn program_inherits_the_selection_unless_it_names_another_cluster() {
    let clusters = TwoClusters::beside(TestCluster::start("3.6", without_tls(1)));
    let [sandbox, prod] =
        [&clusters.sandbox, &clusters.prod].map(|cluster| cluster.member("infra1").client_url().to_owned());
    let etcdctl = clusters.sandbox.tools.program("etcdctl");
    let get = "etcdsh get /who -o raw";
    clusters.sandbox.call("snapshot save", serde_json::json!({"path": "backup.db"})).unwrap();
    clusters.sandbox.write_file("job.rhai", &format!(r#"print(run(["sh", "-c", "{get}"]).stdout);"#));

    for (line, expected) in [
        (format!("etcdsh lock --endpoints {sandbox} l -- {get}"), "sandbox"),
        (format!("ETCDSH_PROFILE=prod etcdsh lock --endpoints {sandbox} l -- {get}"), "sandbox"),
        ("etcdsh lock --profile sandbox l -- etcdsh lock m -- etcdsh run --allow exec job.rhai".to_owned(), "sandbox"),
        ("etcdsh run --profile sandbox --allow exec job.rhai".to_owned(), "sandbox"),
        (format!("ETCDCTL_ENDPOINTS={prod} etcdsh lock --profile sandbox l -- {get}"), "sandbox"),
        (
            format!(
                "ETCDCTL_ENDPOINTS={prod} etcdsh lock --profile sandbox l -- {etcdctl:?} get /who --print-value-only"
            ),
            "sandbox",
        ),
        (
            format!("etcdsh lock --profile sandbox l -- {etcdctl:?} --endpoints {prod} get /who --print-value-only"),
            "prod",
        ),
        (format!("etcdsh lock --profile sandbox l -- {get} --profile prod"), "prod"),
        (format!("etcdsh lock --profile sandbox l -- {get} --endpoints {prod}"), "prod"),
        (format!("etcdsh lock --profile sandbox l -- env ETCDCTL_ENDPOINTS={prod} {get}"), "prod"),
        (format!("ETCDSH_PROFILE=prod etcdsh lock --endpoints {sandbox} l -- env ETCDSH_PROFILE=prod {get}"), "prod"),
    ] {
        let output = clusters.paste(&line);
        assert_eq!(output.stdout.trim(), expected, "{line}: {output:?}");
    }

    for selection in ["--db backup.db", "--profiles all", "--profile misspelled"] {
        let output = clusters.paste(&format!("etcdsh run {selection} --allow exec job.rhai"));
        assert!(!output.status.success() && output.stderr.contains("profile_required"), "{output:?}");
    }

    // A program cannot read the configuration of Nushell.
    let config = format!("$env.config.plugins.etcd = {{profile: own, profiles: {{own: {{endpoints: '{sandbox}'}}}}}}");
    let output = clusters.sandbox.run_nu(&format!("{config}; (etcd lock l {{ ^{get} }}).result"));
    assert_eq!(output.stdout.trim(), "sandbox", "{output:?}");
}

/// A call of each command that starts a program or a closure, with `<NAME>` in its place. Those in `FAILING_JOBS`
/// stand for the work on a host, and stop their change.
const STARTING_CALLS: [(&str, &str, &str); 6] = [
    ("lock", "l <command>", r#""l", <command>"#),
    ("change lock", "l <command>", r#""l", <command>"#),
    (
        "rolling-restart",
        "--members infra2 --before <before> --while-stopped <while_stopped> --after <after>",
        r#"#{ members: ["infra2"], before: <before>, while_stopped: <while_stopped>, after: <after> }"#,
    ),
    ("rolling-restart", "<restart> --members infra2", r#"<restart>, #{ members: ["infra2"] }"#),
    ("change resume", "RUN <closure>", r#""RUN", <closure>"#),
    (
        "member replace",
        "infra2 --allow member_healthy --host <host>",
        r#""infra2", #{ allow: "member_healthy", host: <host> }"#,
    ),
];
const FAILING_JOBS: [&str; 3] = ["restart", "closure", "host"];

#[test]
fn every_command_with_a_closure_has_a_call() {
    let has_closure = |entry: &&CatalogueEntry| entry.all_params().any(|param| param.kind == Kind::Closure);
    let names: BTreeSet<_> = CATALOGUE.iter().filter(has_closure).map(|entry| entry.spec.name).collect();
    assert_eq!(names, STARTING_CALLS.iter().map(|(name, ..)| *name).collect());
}

#[rstest]
#[case::cli(ExampleLanguage::Cli)]
#[case::rhai(ExampleLanguage::Rhai)]
#[case::nushell(ExampleLanguage::Nushell)]
fn programs_and_closures_reach_the_selected_cluster_with_its_login(#[case] language: ExampleLanguage) {
    let clusters = TwoClusters::beside(TestCluster::start("3.6", without_tls(3)));
    let sandbox = &clusters.sandbox;
    sandbox.wait_until_healthy(3);
    sandbox.run_etcdctl(&["auth", "enable"]);

    let job = format!("#!/bin/sh\necho $1 $(etcdsh get /who -o raw) >> {:?}\nexit $2\n", sandbox.home().join("seen"));
    write_program(&sandbox.bin().join("job"), &job);
    let before = clusters.count_default_requests();

    let login = ["--profile", "sandbox", "--user", "root:secret"];
    let run = |name: &str, words: &str, rhai: &str| {
        let mut command = match language {
            ExampleLanguage::Cli => {
                let mut shell = sandbox.command("sh".into());
                shell.args(["-c", &format!("etcdsh {name} {} {words}", login.join(" "))]);
                shell
            }
            ExampleLanguage::Rhai => {
                clusters.build_script(&login, &format!("etcd.{}({rhai});", name.replace([' ', '-'], "_")))
            }
            ExampleLanguage::Nushell => {
                sandbox.nu_command("nu_plugin_etcd", &format!("etcd {name} {} {words} | ignore", login.join(" ")))
            }
        };
        let output = ProgramOutput::run(command.env("VISUAL", "job editor 0"));
        assert!(!list_quoted(&output.stderr).concat().contains("secret"), "{output:?}");
        println!("{name}: {output:?}");
    };

    let mut expected = Vec::new();
    for (name, words, rhai) in STARTING_CALLS {
        let runs = sandbox.call("change list", serde_json::json!({})).unwrap();
        let mut texts = [words, rhai].map(|text| text.replace("RUN", runs[0]["id"].as_str().unwrap_or_default()));

        for job in words.split(' ').filter_map(|word| word.strip_prefix('<')?.strip_suffix('>')) {
            let code = i32::from(FAILING_JOBS.contains(&job));
            let closure = match language {
                ExampleLanguage::Cli if job == "command" => format!("-- job {job} {code}"),
                ExampleLanguage::Cli => format!("'job {job} {code}'"),
                ExampleLanguage::Rhai => format!(r#"|it| {{ run(["job", "{job}", "{code}"]); }}"#),
                ExampleLanguage::Nushell => format!("{{ etcd get /who | ignore; ^job {job} {code} }}"),
            };
            texts = texts.map(|text| text.replace(&format!("<{job}>"), &closure));
            expected.push(format!("{job} sandbox"));
        }
        run(name, &texts[0], &texts[1]);
    }

    let program = if matches!(language, ExampleLanguage::Nushell) { "[job exec '0']" } else { "-- job exec 0" };
    run("member exec", &format!("infra1 {program}"), r#""infra1", ["job", "exec", "0"]"#);
    run("edit", "/who", r#""/who""#);
    expected.extend(["exec sandbox".to_owned(), "editor sandbox".to_owned()]);

    let seen = std::fs::read_to_string(sandbox.home().join("seen")).unwrap();
    assert_eq!(Vec::from_iter(seen.lines()), expected);
    assert_eq!(clusters.count_default_requests(), before);
}

/// Lists the commands that an output quotes, without the name of the binary. Lines may be wrapped.
fn list_printed_commands(output: &ProgramOutput) -> Vec<String> {
    let text = Vec::from_iter(output.stdout.split_whitespace().chain(output.stderr.split_whitespace())).join(" ");
    list_quoted(&text).into_iter().filter_map(|code| code.strip_prefix("etcdsh ").map(str::to_owned)).collect()
}

fn list_quoted(text: &str) -> Vec<&str> {
    let find_code = |part| if let MessagePart::Code(code) = part { Some(code) } else { None };
    split_message(text).into_iter().filter_map(find_code).collect()
}

fn find_entry_of(command: &str) -> Option<&'static CatalogueEntry> {
    let is_named = |entry: &&CatalogueEntry| format!("{command} ").starts_with(&format!("{} ", entry.spec.name));
    CATALOGUE.iter().filter(is_named).max_by_key(|entry| entry.spec.name.len())
}

/// Returns true for a call that would not end by itself, or that would look beyond the sandbox.
fn leaves_test(entry: &CatalogueEntry, command: &str) -> bool {
    let words =
        ["--watch", "--follow", "--install", "--ssh", "--profiles", "--label", "--endpoints", "://", "/var/", "/etc/"];
    ["watch", "profile init", "backup follow"].contains(&entry.spec.name)
        || words.iter().any(|word| command.contains(word))
}

#[test]
fn printed_commands_reach_the_selected_cluster_from_a_new_shell() {
    let clusters = TwoClusters::start(3);
    clusters.sandbox.wait_until_healthy(3);
    // A member that is down gives most commands something to advise.
    clusters.sandbox.kill_and_wait_for_others("infra2");
    let before = clusters.count_default_requests();

    // Writes are real, for their undo.
    let paste = |entry: &CatalogueEntry, command: &str, variable: &str| {
        let is_dry =
            entry.has_dry_run() && entry.spec.capability != Capability::Write && !command.contains("--dry-run");
        let name = entry.spec.name;
        let command = if is_dry { command.replacen(name, &format!("{name} --dry-run"), 1) } else { command.to_owned() };
        let output = clusters.paste(&format!("VISUAL=true {variable} etcdsh {command}"));
        assert_eq!(clusters.count_default_requests(), before, "{command}: {output:?}");
        output
    };

    let mut printed = BTreeSet::new();
    for entry in CATALOGUE.iter().filter(|entry| entry.spec.target != OperationTarget::Nothing) {
        let examples = ExampleLanguage::Cli.list_examples(&clusters, entry);
        let commands =
            examples.iter().map(|example| example.replacen("etcdsh ", "", 1).replace("/backup/etcd", "backups"));
        let mut commands = commands.filter(|command| !leaves_test(entry, command) && !command.contains("--profile"));

        let command =
            commands.find(|command| !command.contains("--wait")).unwrap_or_else(|| entry.spec.name.to_owned());
        if !leaves_test(entry, &command) {
            printed.extend(list_printed_commands(&paste(entry, &command, "ETCDSH_PROFILE=sandbox")));
        }
    }

    for name in ["change undo", "member replace", "cluster recover"] {
        assert!(printed.iter().any(|command| command.starts_with(name)), "{name} is not among {printed:#?}");
    }
    for command in &printed {
        let Some(entry) = find_entry_of(command) else { continue };
        if entry.spec.target.needs_source(&etcdsh_core::value::Record::new()) && !command.contains("--db") {
            assert!(command.contains("--profile sandbox"), "{command}");
        }
        if entry.spec.target != OperationTarget::Nothing && !leaves_test(entry, command) {
            paste(entry, command, "");
        }
    }
}

#[test]
fn undo_gets_the_login_but_no_password_in_each_language() {
    let clusters = TwoClusters::beside(TestCluster::start("3.6", without_tls(1)));
    let sandbox = &clusters.sandbox;
    sandbox.run_etcdctl(&["auth", "enable"]);
    let before = clusters.count_default_requests();
    let read = || sandbox.run_etcdctl(&["--user", "root:secret", "get", "/who", "--print-value-only"]);
    let find_undo = |output: ProgramOutput| {
        let text = output.stdout + &output.stderr;
        assert!(!text.contains("secret"), "{text}");
        text.split('`').find(|code| code.contains("undo")).unwrap_or_else(|| panic!("{text}")).to_owned()
    };

    let login = "--profile sandbox --user root --password-file root.password";
    clusters.paste(&find_undo(clusters.paste(&format!("etcdsh put /who cli {login}"))));
    assert_eq!(read().trim(), "sandbox");

    sandbox.run_nu(&find_undo(sandbox.run_nu(&format!("etcd put /who nu {login} | ignore"))));
    assert_eq!(read().trim(), "sandbox");

    let options = Vec::from_iter(login.split(' '));
    let undo = find_undo(ProgramOutput::run(
        &mut clusters.build_script(&options, r#"print(etcd.put("/who", "rhai").summary);"#),
    ));
    ProgramOutput::run(&mut clusters.build_script(&[], &undo));
    assert_eq!(read().trim(), "sandbox");

    // Beside endpoints, the profile of the variable gives only its login.
    let url = sandbox.member("infra1").client_url().to_owned();
    let undo = find_undo(
        clusters.paste(&format!("ETCDSH_PROFILE=prod etcdsh put /other 1 --endpoints {url} --user root:secret")),
    );
    assert!(undo.ends_with(" --user root") && undo.contains(&url) && !undo.contains("prod"), "{undo}");

    // The journal has the selection too.
    let undo = find_undo(clusters.paste("etcdsh put /who last --profile sandbox --user root:secret"));
    let (bare, options) = undo.split_once(" --").unwrap();
    assert_eq!(options, "profile sandbox --user root");
    assert!(!clusters.paste(bare).status.success());
    clusters.paste(&format!("ETCDSH_PROFILE=prod ETCDCTL_PASSWORD=secret {bare}"));
    assert_eq!(read().trim(), "sandbox");

    assert!(!clusters.paste("grep -r secret state/etcdsh/changes state/etcdsh/origins").status.success());
    assert_eq!(clusters.count_default_requests(), before);
}

#[test]
fn derived_handle_has_another_login_on_the_same_cluster() {
    let clusters = TwoClusters::start(1);
    let before = clusters.count_default_requests();

    let setup = r#"options(#{ dry_run: true });
        let ann = etcd.with_settings(#{ user: "ann", password_file: "root.password" });
        ann.user_add("ann", #{ new_password_file: "root.password" });
        ann.user_grant("ann", "root");
        print(ann.auth_enable().ok);"#;
    let dry = ProgramOutput::run(&mut clusters.build_script(&["--profile", "sandbox"], setup));
    assert!(dry.stdout == "true\n" && dry.stderr.contains("only the real run checks the login"), "{dry:?}");

    let script = r#"
        let root = etcd.with_settings(#{ password_file: "root.password" });
        root.auth_enable();
        print(root.with_settings(#{ timeout: "1min" }).put("/a", "1").changed);
        try { etcd.get("/a"); } catch (error) { print(error.code); }
        try { etcd.with_settings(#{ profile: "prod" }); } catch (error) { print(error.code); }"#;

    let mut command = clusters.build_script(&["--user", "root:wrong"], script);
    let output = ProgramOutput::run(command.env("ETCDSH_PROFILE", "sandbox"));

    assert_eq!(output.stdout, "true\nunauthenticated\ninvalid_argument\n", "{output:?}");

    let new_login = r#"options(#{ dry_run: true });
        let root = etcd.with_settings(#{ user: "root", password_file: "root.password" });
        root.user_add("web", #{ new_password_file: "root.password" });
        root.with_settings(#{ user: "web", password_file: "root.password" }).put("/a", "2");"#;
    let dry = ProgramOutput::run(&mut clusters.build_script(&["--profile", "sandbox"], new_login));
    assert!(dry.stderr.contains("a dry run changes no user"), "{dry:?}");

    assert_eq!(clusters.count_default_requests(), before);
}

#[derive(Clone, Copy)]
enum ExampleLanguage {
    Cli,
    Rhai,
    Nushell,
}

impl ExampleLanguage {
    /// Returns the examples of an operation as its help prints them.
    fn list_examples(self, clusters: &TwoClusters, entry: &CatalogueEntry) -> Vec<String> {
        let name = entry.spec.name;
        let (help, comment) = match self {
            ExampleLanguage::Cli => {
                let help = read_printed_text(&Vec::from_iter(name.split(' ').chain(["--help"])));
                (help.split_once("Examples:").unwrap().1.replace(" \\\n", " "), "#")
            }
            ExampleLanguage::Rhai => {
                let reference = read_printed_text(&["docs"]);
                let page = reference.split_once(&format!("## etcd.{}(", entry.spec.to_identifier())).unwrap().1;
                (page.split_once("```rhai").unwrap().1.to_owned(), "//")
            }
            ExampleLanguage::Nushell => {
                let script = format!("scope commands | where name == 'etcd {name}' | get 0.examples.example | to text");
                (clusters.sandbox.run_nu(&script).stdout, "#")
            }
        };

        let lines = help.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with(comment));
        let examples: Vec<_> = lines.take(entry.spec.examples.len()).map(str::to_owned).collect();
        assert_eq!(examples.len(), entry.spec.examples.len(), "{help}");
        examples
    }

    fn build_command(self, clusters: &TwoClusters, example: &str) -> Command {
        match self {
            ExampleLanguage::Cli => {
                let mut command = clusters.sandbox.command("sh".into());
                let program = format!("{:?} --profile sandbox ", find_program("etcdsh"));
                command.arg("-c").arg(example.replacen("etcdsh ", &program, 1));
                command
            }
            ExampleLanguage::Rhai => clusters.build_script(&["--profile", "sandbox"], example),
            ExampleLanguage::Nushell => {
                clusters.sandbox.nu_command("nu_plugin_etcd", &format!("{example} --profile sandbox | ignore"))
            }
        }
    }
}

/// Returns false for an example that needs a real host, or that runs until it is stopped.
fn fits_sandbox(entry: &CatalogueEntry, example: &OperationExample) -> bool {
    let has = |wanted: &str| example.args.iter().any(|(name, _)| *name == wanted);
    let needs_host = ["install", "ssh", "reboot", "before"].into_iter().any(has);
    let searches_host = entry.spec.name == "profile init";
    !needs_host && !searches_host && (has("dry_run") || !entry.spec.runs_until_stopped)
}

/// Replaces the addresses and paths of an example with those of the test.
fn localize_example(cluster: &TestCluster, example: &str) -> String {
    let mut text = example.replace("/backup/etcd", "backups").replace("s3://bucket/prod", "bucket");
    text = text.replace("/etc/etcdsh/", "").replace("/var/lib/etcd", "restored").replace("30s", "1s");
    text = text.replace("/etc/etcd/pki", &format!("{}/host-pki", cluster.home().display()));
    text = text.replace("http://{address}:2381", "https://10.0.0.1:2380");
    for host in 1..=5 {
        let url = format!("https://10.0.0.{host}:2380");
        if text.contains(&url) {
            text = text.replace(&url, &cluster.find_free_peer_url());
        }
    }

    text = text.replace("10.0.0.7", "127.0.0.7");
    let is_local = text.matches("://").count() == text.matches("://127.0.0.1:").count();
    assert!(is_local && !text.contains("/etc/") && !text.contains("/var/"), "replace the address or path: {text}");
    text
}

/// The commands that would get in the way of others, in the order in which they run at the end.
const LAST_COMMANDS: [&str; 9] = [
    "user grant",
    "user revoke",
    "user delete",
    "role delete",
    "member replace",
    "member remove",
    "member add",
    "downgrade enable",
    "downgrade cancel",
];

#[rstest]
#[case::cli(ExampleLanguage::Cli)]
#[case::rhai(ExampleLanguage::Rhai)]
#[case::nushell(ExampleLanguage::Nushell)]
#[ignore = "slow"]
fn examples_of_changes_send_nothing_to_the_default_cluster(#[case] language: ExampleLanguage) {
    let clusters = TwoClusters::start(3);
    let sandbox = &clusters.sandbox;
    sandbox.write_file("ann.password", "secret");
    sandbox.write_file("keys.jsonl", r#"{"key": "/staging/a", "value": "1"}"#);
    sandbox.run_etcdctl(&["put", "/config/app", "{}"]);
    sandbox.call("snapshot save", serde_json::json!({"path": "backup.db"})).unwrap();
    for (path, code) in [("job.sh", 0), ("bin/ssh", 1), ("bin/member.sh", 1), ("member.sh", 1)] {
        write_program(&sandbox.home().join(path), &format!("#!/bin/sh\nexit {code}\n"));
    }
    let before = clusters.count_default_requests();

    // The other changes take no profile.
    let mut entries: Vec<_> = CATALOGUE.iter().filter(|entry| entry.spec.effect != OperationEffect::Reads).collect();
    entries.retain(|entry| entry.spec.target != OperationTarget::Nothing);
    entries.sort_by_key(|entry| LAST_COMMANDS.iter().position(|name| *name == entry.spec.name));

    let mut succeeded = BTreeSet::new();
    for entry in entries {
        for (text, example) in language.list_examples(&clusters, entry).iter().zip(entry.spec.examples) {
            if !fits_sandbox(entry, example) {
                continue;
            }

            let mut text = localize_example(sandbox, text);
            if ["member remove", "member add"].contains(&entry.spec.name) {
                // By now, infra4 has replaced infra2.
                text = text.replace("infra2", "infra3").replace("infra4", "infra5");
            }

            // Some examples fail, because they name a lease, a run or a fault that the sandbox does not have.
            let output = ProgramOutput::run(language.build_command(&clusters, &text).env("VISUAL", "true"));
            println!("{text}: {}: {}", output.status, output.stderr.lines().next().unwrap_or_default());
            assert_eq!(clusters.count_default_requests(), before, "{text}: {output:?}");

            if output.status.success() && example.args.iter().all(|(name, _)| *name != "dry_run") {
                succeeded.insert(entry.spec.name);
            }
        }

        if entry.spec.name == "auth enable" {
            sandbox.run_etcdctl(&["--user", "root:secret", "auth", "disable"]);
        }
    }

    for name in ["put", "delete", "lock", "auth enable", "user grant", "backup run", "defrag", "member remove"] {
        assert!(succeeded.contains(name), "{name} is not among {succeeded:?}");
    }
}
