//! From plain http to TLS, to a new CA, and to another cluster, with the runbooks and the guides.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use etcdsh_core::profile::Profile;
use etcdsh_tests::packaged_machines::PackagedMachines;
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{ProgramOutput, find_nu, find_program, wait_until};
use rstest::rstest;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;

use super::growing::{carry_out, format_join, prepare_first_member};
use super::hosted_cluster::HostedCluster;

const MACHINES: [usize; 3] = [1, 2, 3];

/// Returns the command for a runbook, whose name and arguments are in `line`. `start` gives a command for a program.
fn build_runbook(start: impl Fn(std::path::PathBuf) -> Command, language: &str, line: &str) -> Command {
    let (name, args) = line.split_once(' ').unwrap();
    let path = work_tree_root().join(format!("scripts/{name}.{language}"));

    let mut command;
    if language == "nu" {
        command = start(find_nu());
        command.args(["-n", "--no-std-lib", "--plugins", &format!("[{}]", find_program("nu_plugin_etcd").display())]);
    } else {
        command = start(find_program("etcdsh"));
        let text = std::fs::read_to_string(&path).unwrap();
        command.args(text.lines().next().unwrap().split(' ').skip(3));
    }

    command.arg(path).args(args.split(' ')).args(["--settle", if language == "nu" { "0sec" } else { "0s" }]);
    command
}

/// Sends plain requests to all endpoints during some work.
fn with_plain_client<T>(profile: &Profile, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout) {
                let sockets = profile.endpoints.iter().filter_map(|it| TcpStream::connect((it.host(), it.port())).ok());
                sockets.for_each(|mut socket| drop(socket.write_all(b"GET /version HTTP/1.0\r\n\r\n")));
            }
        });
        let result = work();
        drop(running);
        result
    })
}

#[rstest]
#[case::nushell_first("3.6", ["nu", "rhai"])]
#[ignore = "slow"]
#[case::rhai_first("3.5", ["rhai", "nu"])]
fn runbooks_turn_on_tls_and_rotate_the_ca(#[case] version: &str, #[case] languages: [&str; 2]) {
    let fleet = HostedCluster::start_with_env_files(version, 3);
    let cluster = &fleet.cluster;
    let try_run = |language, line: &str| {
        ProgramOutput::run(
            build_runbook(|program| cluster.command(program), language, line).env("ETCDSH_PROFILE", "prod"),
        )
    };
    let run = |language, line: &str| {
        let output = try_run(language, line);
        assert!(output.status.success(), "{line}: {}{}", output.stdout, output.stderr);
    };
    let plain = cluster.profile();
    let reaches = |profile: &Profile| {
        ProgramOutput::run(cluster.etcdctl_for_profile(profile).args(["get", "k", "--command-timeout=2s"])).stdout
            == "k\nv\n"
    };
    cluster.run_etcdctl(&["put", "k", "v"]);

    let enable = format!("enable-tls first --dir {}", cluster.home().join("pki").display());
    let processes = fleet.process_ids();
    run(languages[0], &format!("{enable} --close-plain --dry-run"));
    assert!(fleet.process_ids() == processes && !cluster.home().join("first").exists());

    run(languages[0], &enable);
    assert!(reaches(&plain) && !fleet.call("status", json!({})).unwrap().to_string().contains("http://"));
    let opens_peer_port = |name: &str| {
        let address = fleet.peer_url("infra1").trim_start_matches("http://");
        let client = format!("openssl s_client -quiet -connect {address} -cert {name}.crt -key {name}.key");
        let script = format!(r"printf 'GET /members HTTP/1.0\r\n\r\n' | {client}");
        ProgramOutput::run(cluster.command("sh".into()).args(["-c", &script])).stdout.contains("peerURLs")
    };
    assert!(opens_peer_port("pki/peer/infra2") && !opens_peer_port("first/etcdsh"));

    let early = with_plain_client(&plain, || try_run(languages[0], &format!("{enable} --close-plain")));
    assert!(early.stderr.contains("127.0.0.1") && early.stderr.contains("old settings again"), "{early:?}");
    for endpoint in &plain.endpoints {
        assert!(reaches(&Profile { endpoints: vec![endpoint.clone()], ..plain.clone() }));
    }
    run(languages[0], &format!("{enable} --close-plain"));
    let first = fleet.profile();
    assert!(reaches(&first) && !reaches(&plain));
    assert!(fleet.call("member list", json!({})).unwrap().to_string().matches("http://").count() == 0);

    let same = try_run(languages[1], "rotate-ca first");
    assert!(!same.status.success() && same.stderr.contains("new directory"), "{same:?}");
    for line in ["rotate-ca second --dry-run", "rotate-ca second"] {
        let trust = try_run(languages[1], line);
        assert_eq!(trust.status.code(), Some(3), "{trust:?}");
    }
    let early = try_run(languages[1], "rotate-ca second --drop-old");
    assert!(early.stderr.contains("could not connect") && reaches(&first), "{early:?}");

    let processes = fleet.process_ids();
    run(languages[1], "rotate-ca second");
    assert_eq!(fleet.process_ids(), processes);
    let mut old_client = first.clone();
    old_client.tls.cacert = fleet.profile().tls.cacert;
    assert!(reaches(&old_client) && !reaches(&first));
    run(languages[1], "rotate-ca second --drop-old");
    assert!(reaches(&fleet.profile()) && !reaches(&old_client));
}

#[rstest]
#[ignore = "slow"]
fn old_single_member_gets_tls_on_a_second_port(#[values("nu", "rhai")] language: &str) {
    let fleet = HostedCluster::start_with_env_files("3.4", 1);
    let cluster = &fleet.cluster;
    let run = |more: &str| {
        let line = format!("enable-tls ca --downtime{more}");
        ProgramOutput::run(
            build_runbook(|program| cluster.command(program), language, &line).env("ETCDSH_PROFILE", "prod"),
        )
    };
    let reaches = |profile: &_| {
        ProgramOutput::run(cluster.etcdctl_for_profile(profile).args(["get", "k", "--command-timeout=2s"]))
            .status
            .success()
    };
    let (plain, url) = (cluster.profile(), cluster.find_free_peer_url());

    let dir = format!(" --dir {}/pki", cluster.home().display());
    assert!(run(&dir).stderr.contains("--port"));
    let opened = run(&format!("{dir} --port {}", url.rsplit(':').next().unwrap()));
    assert!(opened.status.success() && reaches(&plain) && reaches(&fleet.profile()), "{opened:?}");
    assert!(!run(" --close-plain --dry-run").stderr.contains("/etc/etcd"));
    let closed = run(" --close-plain");
    assert!(closed.status.success() && !reaches(&plain) && reaches(&fleet.profile()), "{closed:?}");
}

/// An application that retries with all members, and whose options of etcdctl can be changed while it runs.
struct Application<'a> {
    machines: &'a PackagedMachines,
    options: Mutex<String>,
}

impl Application<'_> {
    fn put(&self, key: &str) -> bool {
        let options = self.options.lock().unwrap().clone();
        self.machines.run_etcdctl(&MACHINES, &format!("put {key} 1{options}")).status.success()
    }

    /// Gives it a certificate from the CA of the profile, as the runbooks ask for.
    fn switch_to(&self, cacert: &str, directory: &str) {
        carry_out(self.machines, &format!("cert issue --client app --out {directory}"));
        *self.options.lock().unwrap() =
            format!(" --cacert={cacert} --cert={directory}/app.crt --key={directory}/app.key");
    }

    /// Writes during some work, and returns the acknowledged keys.
    fn write_during(&self, work: impl FnOnce()) -> Vec<String> {
        std::thread::scope(|scope| {
            let (running, ended) = channel::<()>();
            let writer = scope.spawn(move || {
                let goes_on =
                    |_: &u32| ended.recv_timeout(Duration::from_millis(300)) == Err(RecvTimeoutError::Timeout);
                let keys = (0..).take_while(goes_on).map(|number| format!("load/{number}"));
                keys.inspect(|key| assert!((0..5).any(|_| self.put(key)), "{key} was never acknowledged")).collect()
            });
            work();
            drop(running);
            writer.join().unwrap()
        })
    }
}

/// Runs a runbook as a dry run, kills it twice as soon as a shell test holds on any machine, and then lets it finish.
fn run_with_kills(machines: &PackagedMachines, language: &str, line: &str, moments: &[&str]) {
    let build = |line: &str| build_runbook(|program| machines.command(program), language, line);
    let run = |line: &str| {
        let output = ProgramOutput::run(&mut build(line));
        eprintln!("{line}: {}{}", output.stderr, output.stdout);
        assert!(output.status.success(), "{line}");
    };
    run(&format!("{line} --dry-run"));

    for moment in moments {
        let mut child = build(line).process_group(0).stdin(Stdio::null()).spawn().unwrap();
        while !MACHINES.iter().any(|machine| machines.try_shell(*machine, moment).status.success()) {
            assert_eq!(child.try_wait().unwrap(), None, "{line} has ended before {moment}");
        }

        // The plugin has a process group of its own.
        ProgramOutput::run(machines.command("pkill").args(["-KILL", "-x", "nu_plugin_etcd"]));
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        child.wait().unwrap();
    }
    run(line);
}

#[rstest]
#[ignore = "slow"]
fn machines_get_tls_and_a_new_ca_without_an_editor(#[values("nu", "rhai")] language: &str) {
    let machines = &PackagedMachines::boot(if language == "nu" { "3.6" } else { "3.5" }, 3);
    prepare_first_member(machines);
    machines.write_urls(3);
    (2..=3).for_each(|machine| drop(carry_out(machines, &format_join(machine))));
    let application = Application { machines, options: Mutex::default() };

    let acknowledged = application.write_during(|| {
        let moments = ["grep CERT_FILE /etc/default/etcd", "grep PEER_URLS=.*https /etc/default/etcd"];
        run_with_kills(machines, language, "enable-tls first", &moments);
        application.switch_to("first/ca.crt", "app1");
        run_with_kills(machines, language, "enable-tls first --close-plain", &[]);
        assert!(!machines.run_etcdctl(&[1], "get k --command-timeout=1s").status.success());

        let moments = ["ls /etc/etcd/pki/.ca.crt.before-*"];
        run_with_kills(machines, language, "rotate-ca second --trust-only", &moments);
        application.switch_to("second/bundle.crt", "app2");
        run_with_kills(machines, language, "rotate-ca second", &["ls /etc/etcd/pki/.infra*.key.before-*"]);
        run_with_kills(
            machines,
            language,
            "rotate-ca second --drop-old",
            &["test $(grep -c BEGIN /etc/etcd/pki/ca.crt) = 1"],
        );
    });

    let options = "--cacert=second/ca.crt --cert=app2/app.crt --key=app2/app.key";
    MACHINES.into_iter().for_each(|machine| machines.cut_power(machine));
    MACHINES.into_iter().for_each(|machine| machines.power_on(machine));
    for machine in MACHINES {
        let listing = machines.wait_for_etcdctl(machine, &format!("get load/ --prefix --keys-only {options}"));
        let stored: BTreeSet<_> = listing.lines().collect();
        assert_eq!(acknowledged.iter().find(|key| !stored.contains(key.as_str())), None, "machine {machine}");
    }

    let old = "get k --command-timeout=1s --cacert=second/ca.crt --cert=app1/app.crt --key=app1/app.key";
    assert!(!machines.run_etcdctl(&[1], old).status.success());
    wait_until("the cluster is healthy", || {
        let output = machines.run_etcdsh("health");
        if output.status.success() { Ok(()) } else { Err(output.stdout) }
    });
    eprintln!("{} writes were acknowledged\n{}", acknowledged.len(), machines.run_etcdsh("doctor").stdout);
}

/// Returns the command that a refusal offers.
pub(crate) fn find_move_command(refusal: &ProgramOutput, password_file: &str) -> String {
    let printed = refusal.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    let command = printed.split('`').find_map(|part| part.strip_prefix("etcdsh ").filter(|_| part.contains("--live")));
    command.unwrap_or_else(|| panic!("{refusal:?}")).replace("FILE", password_file)
}

#[test]
#[ignore = "slow"]
fn cluster_moves_to_another_machine_with_its_users_and_leases() {
    let machines = &PackagedMachines::boot("3.6", 2);
    for (machine, name) in [(1, "old"), (2, "new")] {
        machines.write_urls(machine);
        machines.run_shell(machine, "systemctl stop etcd; rm -r /var/lib/etcd/default; systemctl start etcd");
        carry_out(machines, &format!("profile init {name} --ssh root@10.99.0.{machine}"));
    }
    let lease = machines.wait_for_etcdctl(1, "lease grant 3600").split(' ').nth(1).unwrap().to_owned();
    let setup = [
        "user add root:secret",
        "user add app:word",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
    ];
    for line in
        setup.into_iter().chain(["user grant-role app app", &format!("put /app/k v --lease={lease}"), "auth enable"])
    {
        machines.wait_for_etcdctl(1, line);
    }
    machines.home.write_file("root.pw", "secret\n");
    let login = "user=root password_file=root.pw allow_plaintext_credentials=true";

    carry_out(machines, &format!("profile set {login} -P old"));
    carry_out(machines, "user revoke app app -P old");
    assert!(!machines.run_etcdctl(&[1], "put /app/late v --user=app:word").status.success());
    machines.run_etcdsh("snapshot save move.db -P old").parse_json();

    carry_out(machines, "profile set allow_plaintext_credentials=true -P new");
    let refusal = ProgramOutput::run(machines.etcdsh_command().args(["restore", "cluster", "move.db", "-P", "new"]));
    carry_out(machines, &find_move_command(&refusal, "root.pw"));
    carry_out(machines, &format!("profile set {login} -P new"));
    carry_out(machines, "user grant app app -P new");

    assert_eq!(machines.wait_for_etcdctl(2, "get /app/ --prefix --user=app:word"), "/app/k\nv\n");
    assert!(
        machines.wait_for_etcdctl(2, &format!("lease timetolive {lease} --keys --user=root:secret")).contains("/app/k")
    );
    carry_out(machines, "member stop infra1 -P old --allow quorum_at_risk,last_voter");
}
