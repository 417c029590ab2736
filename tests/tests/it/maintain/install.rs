//! `maintain --install`: units under a real systemd, and the CronJob.

use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::wait_until_within;

use super::*;

const PATIENCE: Duration = Duration::from_secs(180);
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
    let Some(machines) = RealMachines::boot("3.6") else { return };
    std::fs::copy(find_program("etcdsh"), machines.home.path().join("machines/programs/usr/local/bin/etcdsh")).unwrap();
    let version = machines.try_shell(1, "etcdsh --version");
    if version.stderr.contains("GLIBC") {
        return eprintln!("NOT TESTED: the units, because this build needs a newer glibc than the test machines have");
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
    let cluster = start_single(&[]);
    let (home, key) =
        (create_machine(&cluster, "every = \"15min\"\nfollow = true"), cluster.profile().tls.key.unwrap());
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
    assert!(!home.path().join("backups").exists(), "the checks save nothing");
    cluster.kill(&["infra1"]);
    let refused = run_line(&home, "maintain --profile prod --install --units other");
    assert!(refused.status.code() == Some(1) && !home.path().join("other").exists(), "{refused:?}");
}
