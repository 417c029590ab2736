//! Plain commands as operators type them in bash: pipes, the words of other programs, and the commands that messages
//! suggest.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::fake_etcd::{FakeEtcd, server_url};
use etcdsh_tests::{ProgramOutput, TestCaller, TestCluster, TestHome, find_etcd, find_program, with_tls, without_tls};

/// Runs a line in bash, and checks its exit code.
#[track_caller]
pub(crate) fn run(home: &TestHome, code: i32, line: &str) -> ProgramOutput {
    let script = format!("PATH={}:$PATH; {line}", find_program("etcdsh").parent().unwrap().display());
    let mut bash = home.command("bash".into());
    let output = ProgramOutput::run(bash.env("ETCDSH_PROFILE", "sandbox").args(["-o", "pipefail", "-c", &script]));
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    output
}

/// Returns the last command in a message.
fn find_command(output: &ProgramOutput) -> &str {
    output
        .stderr
        .rsplit('`')
        .skip(1)
        .step_by(2)
        .find(|code| code.starts_with("etcdsh "))
        .unwrap_or_else(|| panic!("{output:?}"))
}

/// Checks that a text has no words of Nushell or Rhai.
pub(crate) fn check_cli_language(text: &str) {
    let is_call = |rest: &str| rest.trim_start_matches(|c: char| c.is_ascii_lowercase() || c == '_').starts_with('(');
    assert!(
        !text.to_lowercase().contains("closure") && !text.contains("#{") && !text.split("etcd.").skip(1).any(is_call),
        "{text}"
    );
}

#[test]
fn dash_is_standard_input_or_output() {
    let cluster = TestCluster::start("3.6", SandboxOptions { members: 1, auth: true, ..SandboxOptions::default() });
    let read = |line: &str| run(&cluster, 0, line).stdout;
    assert_eq!(
        read("printf 'a\\n' | etcdsh put a --file - -q; etcdsh put b - -q; etcdsh get a -o raw; etcdsh get b -o raw"),
        "a\n-"
    );
    assert!(run(&cluster, 0, "etcdsh snapshot save - | gzip > b.gz").stderr.contains("SHA-256"));
    assert_eq!(read("cat b.gz | etcdsh snapshot verify - --columns ok,path,total_keys -o raw"), "true\t-\t2\n");
    assert_eq!(read("zcat b.gz | etcdsh keys --db - --keys-only -o raw"), "a\nb\n");
    assert_eq!(
        read("echo b | etcdsh delete --file - -q; etcdsh undelete b --snapshot - -q < b.gz; etcdsh get b -o raw"),
        "-"
    );
    // That much is written before the checksum is checked.
    assert!(run(&cluster, 1, "zcat b.gz | head -c -33 | etcdsh snapshot verify -").stderr.contains("truncated"));
    assert!(!run(&cluster, 1, "echo x | etcdsh snapshot status -").stderr.contains("standard-input"));
    run(&cluster, 1, "etcdsh snapshot save - > /dev/full");
    run(&cluster, 141, "exec 3> >(true); wait $!; etcdsh snapshot save - >&3");
    let zstd = etcdsh_tests::find_tool("zstd");
    assert!(run(&cluster, 2, "etcdsh snapshot save x.db.gz").stderr.contains(".db.zst"));
    read(&format!("etcdsh snapshot save x.db.zst && {zstd:?} -t x.db.zst"));
    read("echo pw | etcdsh user add ann --new-password-file - && etcdsh user grant ann root");
    read("echo pw | etcdsh get a --user ann --password-file -");
    run(&cluster, 1, "echo other | etcdsh get a --user ann --password-file -");
    read("etcdsh get a --cacert - < state/etcdsh/sandbox/sandbox/ca/ca.crt");
    let plan = run(&cluster, 0, "zcat b.gz | etcdsh snapshot restore plan - -o json").parse_json();
    let command = plan["members"][0]["command"].as_str().unwrap();
    assert!(command.starts_with("etcdsh snapshot restore - --name infra1"), "{command}");
    read(&format!("{command} --allow member_answers < b.gz"));
    for words in [
        "backup run -",
        "snapshot diff - -",
        "snapshot restore b.gz --data-dir -",
        "space recover --snapshot -",
        "man -",
    ] {
        run(&cluster, 2, &format!("etcdsh {words}"));
    }
    assert!(run(&cluster, 1, "etcdsh eval 'etcd.snapshot_save(\"-\")'").stderr.contains("invalid_argument"));
    assert!(cluster.catch_nu_error("etcd snapshot save - --profile sandbox").code.contains("invalid_argument"));
    assert_eq!(read("find . -name - -o -name '.input.*'"), "");
    read("etcdsh snapshot save ./- && test -f ./-");
}

#[test]
fn words_of_etcdctl_and_kubectl_are_accepted_or_lead_to_a_command_that_works() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let etcdsh = |code: i32, words: &str| run(&cluster, code, &format!("etcdsh {words}"));
    let object = r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"x","namespace":"prod"}}"#;
    for (key, value) in [("/x", "1"), ("/x", "2"), ("/y", "3"), ("/registry/secrets/prod/x", object)] {
        cluster.run_etcdctl(&["put", key, value]);
    }
    cluster.run_etcdctl(&["put", "/registry/namespaces/kube-system", "{}"]);
    etcdsh(0, "user add ann --no-password && etcdsh role add r");
    for (typed, expected) in [
        ("--command-timeout=9s get /x --rev 2 --consistency=s --print-value-only", "1\n"),
        ("watch /x --prefix --rev=3 --prev-kv --limit 1 --columns value -o raw", "2\n"),
        ("member list -w table --dial-timeout 3s --no-headers --columns name", "infra1\n"),
        ("defrag --cluster -q", ""),
        ("defrag -n --cluster --columns executed -o raw", "false\n"),
        ("keys /x -k -o raw", "/x\n"),
        ("keys -p /x --rev 2 --print-value-only", "1\n"),
        ("kube get secret/x -n prod -oyaml | grep namespace", "  namespace: prod\n"),
        ("kube list secrets -A --columns name -o raw", "x\n"),
    ] {
        assert_eq!(etcdsh(0, typed).stdout, expected, "{typed}");
    }
    for (typed, expected) in [
        ("get /x --prefix", "keys --prefix /x"),
        ("get --prefix --keys-only ''", "keys --prefix '' --keys-only"),
        ("get /x --from-key --limit=1", "keys --from /x --limit 1"),
        ("member list -w json", "member list -o json"),
        ("--profile sandbox endpoint health --cluster", "health --profile sandbox"),
        ("user grant-role ann r", "user grant ann r"),
        ("role grant-permission r --prefix=true readwrite /x", "role grant r --prefix /x --access readwrite"),
        ("role grant-permission r read a c", "role grant r a --access read --range-end c"),
        ("kube get secrets -A", "kube list secrets"),
        ("get secret x -nprod", "kube get secret x --namespace prod"),
        ("del --prefix /y --dry-run", "delete --prefix /y --dry-run"),
        ("del /y --prefix=false --dry-run", "delete /y --dry-run"),
        ("delete /x /y --dry-run", "delete --dry-run --keys /x --keys /y"),
        ("delete /y --prefix", "delete --prefix /y"),
        ("export", "keys -o jsonl"),
        ("recover -n", "cluster recover -n"),
        ("compaction 3", "compact --revision 3"),
    ] {
        assert_eq!(find_command(&etcdsh(2, typed)), format!("etcdsh {expected}"));
        etcdsh(0, expected);
    }
    for (typed, absent) in [
        ("del /a /b", "did you mean"),
        ("del /a --from-key", "did you mean"),
        ("delete /a /b --prefix", "did you mean"),
        ("history /a /b", "--prefix"),
        ("member list --cluster", "--cluster-id"),
        ("member list --prefix", "--profile"),
        ("put a -z", "-- -z"),
        ("check perf", "cannot read"),
        ("get /x --prefix --user=ann:hidden", "hidden"),
    ] {
        let output = etcdsh(2, typed);
        assert!(!output.stderr.contains(absent), "{typed}: {output:?}");
    }
    assert!(!etcdsh(2, "undelete /a /b").stderr.contains("--prefix /b"));
    for (code, line) in [(2, "member list"), (1, "health")] {
        let piped = run(&cluster, code, &format!("echo '{line}' | etcdsh"));
        assert!(piped.stderr.contains("Rhai") && run(&cluster, 0, find_command(&piped)).stdout.contains("infra1"));
    }
}

#[test]
fn results_fit_mails_pagers_and_spreadsheets() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let read = |line: &str| run(&cluster, 0, line).stdout;
    let puts: String = (0..40).map(|n| format!("put /config/app{n}/a 1\n")).collect();
    cluster.run_etcdctl_with_input(&["txn"], &format!("\n{puts}put /config/x {}\n\n\n", "x".repeat(99))).unwrap();
    let usage = read("etcdsh usage | tr -s ' '");
    for row in ["\ndirectly in /config/ 1 ", "\n26 others 26 ", "\ntotal 41 "] {
        assert!(usage.contains(row), "{usage}");
    }
    assert_eq!(
        [read("etcdsh usage -o jsonl"), read("etcdsh usage -o wide --no-header")].map(|text| text.lines().count()),
        [41; 2]
    );
    assert_eq!(read("etcdsh health --columns verdict,name --no-header -o csv | sed -n 1p"), "healthy,infra1\n");
    run(&cluster, 2, "etcdsh put never 1 --columns nme");
    assert_eq!(
        run(&cluster, 2, "etcdsh put $'z\\n/config/x' 1 -q; etcdsh keys --from n --keys-only -o raw").stdout,
        ""
    );
    let sheet = read("etcdsh health --columns latency,alarms -o sheet");
    let latency: f64 = sheet.lines().nth(1).unwrap().strip_suffix(',').unwrap().parse().unwrap();
    assert!(sheet.starts_with("latency_ms,alarms\n") && latency < 5000.0, "{sheet}");
    let sheet = read("etcdsh hash -o sheet");
    assert!(sheet.contains("members.name") && sheet.lines().count() == 4 && !sheet.contains('{'), "{sheet}");
    assert_eq!(read("etcdsh backup run b").lines().count(), 3);
    assert_eq!(read("etcdsh backup run b --keep-last 1 --quiet 2>&1"), "");
    assert_eq!(read("etcdsh backup list b --columns time --no-header -o sheet").len(), "2026-12-21T10:00:00Z\n".len());

    let bare = format!("--endpoints {} --dry-run -o json", cluster.member("infra1").client_url());
    for change in ["rolling-restart", "member replace infra2"] {
        let text = run(&cluster, 4, &format!("ETCDSH_PROFILE= etcdsh {change} {bare}")).stdout;
        let report: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert!(report["refusals"][0]["code"] == "no_host" && report["plan"][2].is_object(), "{report}");
        check_cli_language(&text);
        read(&format!("ETCDSH_PROFILE= etcdsh {change} {bare} --host true --allow member_healthy"));
    }
    cluster.kill(&[&cluster.list_followers()[0]]);
    for (code, command) in [(0, "etcdsh status"), (4, "etcdsh health -q"), (4, "etcdsh doctor --sample 500ms")] {
        let text = run(&cluster, code, command).stdout;
        assert!(text.contains("infra") && text.lines().all(|line| line.chars().count() <= 120), "{text}");
    }
}

#[test]
fn backup_run_tells_of_lost_data_and_restore_cluster_brings_it_back() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    run(&cluster, 0, "etcdsh put a 1 && etcdsh backup run b && cp b/*.db old.db");
    run(&cluster, 0, "etcdsh sandbox break infra1 --how wiped --leave-stopped && etcdsh sandbox restart");
    assert!(run(&cluster, 3, "etcdsh backup run b --quiet").stderr.contains("lost data"));
    run(&cluster, 3, "etcdsh put b 1 && etcdsh put b 2 && etcdsh backup run b --keep-last 1");
    let refused = run(&cluster, 4, "etcdsh restore cluster old.db --dry-run");
    assert!(refused.stdout.contains("infra1") && refused.stderr.contains("--allow cluster_serves"), "{refused:?}");
    run(&cluster, 1, "etcdsh restore cluster old.db");
    check_cli_language(&run(&cluster, 0, "etcdsh restore cluster old.db --allow cluster_serves --rewrite").stdout);
    assert_eq!(run(&cluster, 0, "etcdsh backup run b -q && etcdsh get a -o raw").stdout, "1");
}

#[test]
fn upgrade_stops_at_an_old_program_and_is_resumed_as_the_message_says() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    let install = |version: &str| cluster.write_file("installed", find_etcd(version).program("etcd").to_str().unwrap());
    assert_eq!(run(&cluster, 0, "etcdsh cluster upgrade-check --fail-on never --columns to -o raw").stdout, "3.6\n");
    install("3.5");
    let host = r#"'sh -c "etcdsh sandbox restart {name} --etcd $(cat installed)"'"#;
    let stopped = run(&cluster, 1, &format!("etcdsh rolling-restart --settle 0s --expect-version 3.6 --host {host}"));
    assert!(stopped.stderr.contains("unexpected_version"), "{stopped:?}");
    let steps: Vec<_> = stopped.stderr.lines().filter(|line| line.starts_with("step ")).collect();
    assert!(matches!(steps[..], [only] if only.ends_with("Z)")), "{stopped:?}");
    check_cli_language(&stopped.stderr);
    install("3.6");
    run(&cluster, 0, find_command(&stopped));
    assert_eq!(run(&cluster, 0, "etcdsh status --columns version -o raw | cut -c-3").stdout, "3.6\n".repeat(3));
}

#[test]
fn profile_without_its_password_is_shown_but_not_used() {
    let home = TestHome::new();
    let server = FakeEtcd::new();
    home.write_file(
        "config/etcdsh/config.toml",
        &format!("[profiles.prod]\nendpoints = ['{}']\nuser = 'ann'", server_url(&server)),
    );
    let shown = run(&home, 0, "etcdsh profile show prod --columns setting,value -o raw").stdout;
    assert!(shown.contains("user\tann\n") && shown.contains("password\t(missing)\n"), "{shown}");
    for words in ["health", "doctor", "profile env"] {
        assert!(run(&home, 2, &format!("etcdsh {words} --profile prod")).stderr.contains("has no password"));
    }
}

#[test]
fn unused_certificates_are_reported_for_other_machines() {
    let caller = TestCaller::new();
    let warns = |flags: &[(&str, &str)]| caller.profile(flags).unwrap().describe_plaintext().is_some();
    for file in ["cacert", "cert"] {
        let urls = ["http://a.example", "https://a.example,http://b.example", "a.example", "http://localhost"];
        assert_eq!(urls.map(|url| warns(&[("endpoints", url), (file, "x.pem")])), [true, true, false, false]);
    }
    assert!(!warns(&[("endpoints", "http://a.example")]));
    // 0.0.0.0 leads to the test's own server, but is no loopback address.
    let cluster = TestCluster::start("3.6", without_tls(1));
    let url = cluster.member("infra1").client_url().replace("127.0.0.1", "0.0.0.0");
    let tls = SandboxOptions::default();
    let issuer = TestCluster::start("3.6", SandboxOptions { members: 1, ..tls });
    let words = format!("member list --endpoints {url} --cacert {}", issuer.profile().tls.cacert.unwrap().display());
    for output in [run(&cluster, 0, &format!("etcdsh {words}")), cluster.run_nu(&format!("etcd {words}"))] {
        assert!(output.stderr.contains("not encrypted"), "{output:?}");
    }
}

#[test]
fn plugin_logs_to_a_file_without_a_level() {
    let home = TestHome::new();
    let server = FakeEtcd::new();
    let mut nu = home.nu_command("nu_plugin_etcd", &format!("etcd member list --endpoints {}", server_url(&server)));
    ProgramOutput::run(nu.env("ETCDSH_LOG_FILE", home.path().join("log")));
    assert!(std::fs::read_to_string(home.path().join("log")).unwrap().contains("MemberList"));
}

#[test]
fn new_password_is_not_sent_to_another_host_without_tls() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    // 0.0.0.0 leads to the test's own server, but is no loopback address.
    let url = cluster.member("infra1").client_url().replace("127.0.0.1", "0.0.0.0");

    for command in ["user add ann", "user password ann"] {
        let line = format!("echo pw | etcdsh {command} -e {url}");
        assert!(run(&cluster, 1, &line).stderr.contains("plaintext_credentials"));
        run(&cluster, 0, &format!("{line} --allow-plaintext-credentials"));
    }
    run(&cluster, 0, &format!("etcdsh user add bob --no-password -e {url}"));
}
