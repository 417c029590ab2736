//! A call or a script with `--profile` leaves the default cluster alone.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::spec::{OperationEffect, OperationExample, OperationTarget};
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
        let sandbox = TestCluster::start("3.6", with_tls(members));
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
        TwoClusters { sandbox, prod }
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

const UNNAMED_PUT: &str = r#"connect(#{ timeout: "1min" }).put("/a", "1");"#;

#[test]
fn connect_without_a_cluster_changes_only_the_selected_one() {
    let clusters = TwoClusters::start(1);
    let run = |options: &[&str], script| ProgramOutput::run(&mut clusters.build_script(options, script));
    let before = clusters.count_default_requests();

    for output in [
        run(&["--profile", "sandbox"], UNNAMED_PUT),
        run(&["--profile", "misspelled"], UNNAMED_PUT),
        run(&["--profile", "sandbox"], r#"connect(#{ profile: () }).with_settings(#{}).defrag(#{ dry_run: true });"#),
        ProgramOutput::run(clusters.build_script(&[], UNNAMED_PUT).env("ETCDSH_PROFILE", "sandbox")),
    ] {
        let parts = ["ambiguous_cluster", "etcd.with_settings", "profile: \"prod\""];
        assert!(!output.status.success() && parts.iter().all(|part| output.stderr.contains(part)), "{output:?}");
    }
    assert_eq!(clusters.count_default_requests(), before);

    let read =
        run(&["--profile", "sandbox"], "let other = connect(#{}); other.quorum(); other.quorum(); print(other);");
    assert_eq!((&*read.stdout, read.stderr.matches("warning:").count()), ("cluster prod\n", 1), "{read:?}");

    for output in [
        run(&[], UNNAMED_PUT),
        run(&["--profile", "alias"], UNNAMED_PUT),
        run(&["--profile", "sandbox"], r#"connect(#{ profile: "prod" }).put("/a", "1");"#),
    ] {
        assert!(output.status.success() && output.stderr.contains("/a on prod"), "{output:?}");
    }

    for (profile, flag, warns) in [("sandbox", "-q", true), ("sandbox", "-Pprod", false), ("alias", "-q", false)] {
        let script = format!(r#"run(["{}", "get", "/a", "{flag}"]);"#, find_program("etcdsh").display());
        let output = ProgramOutput::run(&mut clusters.build_script(&["--profile", profile], &script));
        assert!(output.status.success() && output.stderr.contains("names no cluster") == warns, "{output:?}");
    }

    let shell = TestTerminal::start(&clusters.sandbox.etcdsh_command(), 40, 200);
    shell.wait_for_text("prod>");
    shell.type_in("let early = connect(#{});\r.use sandbox\r");
    shell.wait_for_text("sandbox>");
    shell.type_in("early.delete(\"/a\")\r");

    // The shell does not run a change that is typed between a failure and the next prompt.
    shell.wait_until_screen("the prompt follows the refusal", |screen| {
        screen.split_once("ambiguous_cluster").is_some_and(|(_, rest)| rest.trim_end().ends_with("sandbox>"))
    });
    shell.type_in("[\"/c\", \"/d\"].map(|key| etcd.put(key, \"1\"))\r");
    shell.wait_for_text("done");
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
    std::fs::create_dir_all(sandbox.bin()).unwrap();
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
            assert!(!output.stderr.contains("ambiguous_cluster"), "{text}: {output:?}");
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
