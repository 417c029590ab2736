//! `maintain --install`: units under a real systemd, and the CronJob.

use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::{TestCluster, wait_until_within, with_tls};

use super::*;

const PATIENCE: Duration = Duration::from_secs(180);
const NODE_SELECTOR: &str = " kubernetes.io/hostname: ";
const MACHINE_PROFILE: &str = r#"[profiles."lab 1%"]
endpoints = "https://10.99.0.1:2379"
cacert = "/etc/etcd/lab-ca.crt"
cert = "/etc/etcd/lab-client.crt"
key = "/etc/etcd/lab-client.key"
backups = "/srv/backups"
maintain = { keep_last = 3, every = "10min", sample = "500ms" }
"#;

#[test]
fn machine_runs_the_installed_units() {
    let machines = RealMachines::boot("3.6");
    std::fs::copy(find_program("etcdsh"), machines.home.path().join("machines/programs/usr/local/bin/etcdsh")).unwrap();
    let version = machines.try_shell(1, "etcdsh --version");
    if version.stderr.contains("GLIBC") {
        etcdsh_tests::skip("this build needs a newer glibc than the test machines have");
    }
    machines
        .run_shell(1, &format!("mkdir /etc/etcdsh /srv/metrics; echo '{MACHINE_PROFILE}' > /etc/etcdsh/config.toml"));
    let install =
        "etcdsh maintain --install --profile 'lab 1%' --metrics-file '/srv/metrics/a $b.prom' --run-as etcd --follow";
    for (repair, expected) in [
        ("chown root /etc/etcd/lab-client.key; chmod 600 /etc/etcd/lab-client.key", "lab-client.key"),
        ("chown etcd /etc/etcd/lab-client.key", "/srv"),
    ] {
        let refused = machines.try_shell(1, &format!("{repair}; {install}"));
        assert!(refused.status.code() == Some(1) && refused.stderr.contains(expected), "{refused:?}");
        machines.run_shell(1, "! ls /etc/systemd/system | grep etcdsh");
    }
    machines.run_shell(1, &format!("chown etcd /srv /srv/metrics; {install}; {install}"));
    let unit = r"'etcdsh-maintain@lab\x201\x25'";
    machines.run_shell(1, &format!("systemctl is-enabled {unit}.timer; systemctl is-active {unit}.timer"));
    // The machine has just booted, so the timer would wait.
    let directory = format!("/etc/systemd/system/{unit}.timer.d");
    machines.run_shell(1, &format!(r"mkdir {directory}; printf '[Timer]\nOnActiveSec=1s\n' > {directory}/now.conf"));
    let read_log = |words: &[&str]| {
        let log = machines.run_shell(1, "journalctl -o cat -t etcdsh");
        if words.iter().all(|word| log.contains(word)) { Ok(()) } else { Err(log) }
    };
    wait_until_within(PATIENCE, "the follower runs", || read_log(&["saved the base"]));
    machines.run_shell(1, &format!("systemctl daemon-reload; systemctl restart {unit}.timer"));
    wait_until_within(PATIENCE, "the timer has run it", || {
        read_log(&["saved /srv/backups/", "served the restored data"])
    });
    wait_until("the metrics are there", || {
        let listed = machines.run_shell(1, "ls /srv/metrics");
        if listed == "a $b.prom" { Ok(()) } else { Err(listed) }
    });
    let metrics = machines.run_shell(1, "runuser -u nobody -- cat '/srv/metrics/a $b.prom'");
    assert!(metrics.contains(r#"etcdsh_backup_last_result{cluster="lab 1%",operation="maintain"} 1"#), "{metrics}");
    let timer = machines.run_shell(1, &format!("systemctl show -p TimersMonotonic {unit}.timer"));
    assert!(timer.contains("OnUnitActiveUSec=10min"), "{timer}");
}

#[test]
fn units_and_cronjob_have_the_settings_in_place() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let home = create_machine(&cluster, "every = \"15min\"\nfollow = true\nkeep_changes = \"2d\"");
    let key = cluster.profile().tls.key.unwrap();
    let report = run_line(&home, "maintain --profile prod --install --units units -o json").parse_json();
    assert!(report["notes"].to_string().contains("keep_daily"), "{report}");
    let read_unit = |name: &str| std::fs::read_to_string(home.path().join("units").join(name)).unwrap();
    assert!(read_unit("etcdsh-maintain@prod.service").contains("etcdsh maintain --profile prod\n"));
    assert!(read_unit("etcdsh-maintain@prod.timer").contains("OnUnitActiveSec=900s\n"));
    assert!(read_unit("etcdsh-follow@prod.service").contains("etcdsh backup follow --profile prod\n"));
    let output = run_line(&home, "maintain --profile prod --install --cronjob");
    assert!(output.status.success() && output.stderr.contains("dry run done"), "{output:?}");
    let kinds: Vec<_> = output.stdout.lines().filter_map(|line| line.strip_prefix("kind: ")).collect();
    assert!(
        output.stdout.starts_with("---\n") && kinds == ["\"ConfigMap\"", "\"CronJob\"", "\"Deployment\""],
        "{output:?}"
    );
    for part in [format!("key = {key:?}"), format!("mountPath: {key:?}"), "schedule: \"*/15 * * * *\"".to_owned()] {
        assert!(output.stdout.contains(&part), "{part}: {}", output.stdout);
    }
    for part in ["concurrencyPolicy: \"Allow\"", "keep_changes = \"2d\"", "follow = true"] {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
    let bound: Vec<_> = output.stdout.split("---").map(|object| object.contains(NODE_SELECTOR)).collect();
    assert_eq!(bound, [false, false, false, true], "only `backup follow` is bound to the node: {}", output.stdout);
    assert!(output.stderr.contains("io.cri-containerd.pinned=pinned"), "{output:?}");
    assert!(!home.path().join("backups").exists(), "the checks save nothing");
    cluster.kill(&["infra1"]);
    let refused = run_line(&home, "maintain --profile prod --install --units other");
    assert!(refused.status.code() == Some(1) && !home.path().join("other").exists(), "{refused:?}");
}

#[test]
fn cronjob_is_checked_with_the_object_storage_settings_of_its_pod() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let server = S3Server::start_with_tls();
    let home = TestHome::new();
    let profile = format_profile(&cluster, "prod", "s3://bucket/prod", "");
    let install = |store: &str, variables: &[(&str, &str)]| {
        home.write_file("config/etcdsh/config.toml", &format!("{profile}[profiles.prod.store]\n{store}\n"));
        let mut command = build_command(&home, "maintain --profile prod --install --cronjob --follow");
        ProgramOutput::run(command.envs(server.variables()).envs(variables.iter().copied()))
    };
    // The dry run would fail if it inherited the unreadable file.
    let output = install("", &[("AWS_REGION", "us-east-1"), ("AWS_CONFIG_FILE", "/")]);
    assert!(output.status.success() && output.stderr.contains("dry run done"), "{output:?}");
    let cacert = server.variables().into_iter().find(|(name, _)| *name == "AWS_CA_BUNDLE").unwrap().1;
    for part in [
        format!("endpoint = {:?}", server.endpoint()),
        "region = \"us-east-1\"".to_owned(),
        format!("cacert = {cacert:?}"),
        format!("mountPath: {cacert:?}"),
        "follow = true".to_owned(),
    ] {
        assert!(output.stdout.contains(&part), "{part}: {}", output.stdout);
    }
    assert!(!output.stdout.contains(etcdsh_tests::s3::SECRET_KEY) && !output.stdout.contains(NODE_SELECTOR));

    let with_role = install("credentials = \"web-identity\"", &[("AWS_ROLE_ARN", "arn:aws:iam::1:role/a")]);
    for part in ["kind: \"ServiceAccount\"", "serviceAccountName: \"etcdsh-prod\"", ":role/a", "s3://bucket/prod"] {
        assert!(with_role.stdout.contains(part), "{part}: {with_role:?}");
    }
    assert!(!with_role.stdout.contains("secretRef") && !with_role.stderr.contains("Secret"), "{with_role:?}");

    home.write_file(".aws/config", "[profile other]\nregion = a\n[default]\ns3 =\n  addressing_style = path\n");
    for (refused, cause) in [
        (install("aws_profile = \"other\"", &[]), "aws_profile"),
        (install("", &[("AWS_PROFILE", "other")]), "AWS_PROFILE"),
        (install("", &[]), "addressing_style"),
    ] {
        assert!(refused.stderr.contains("install_failed") && refused.stderr.contains(cause), "{refused:?}");
    }
}
