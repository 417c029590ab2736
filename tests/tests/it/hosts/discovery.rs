//! Discovery and `profile init`. They run only on the test machines, which do not see the processes of other tests.

mod first_command;

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use etcdsh_tests::certs::{CertAuthority, CertValidity};
use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{LONG_TIMEOUT, ProgramOutput, find_etcd, find_program, get_column, wait_until_within};
use serde_json::Value as Json;

const CONFIG: &str = "~/.config/etcdsh/config.toml";
const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const AS_USER: &str = "runuser -u ops -- env -C / HOME=/home/ops";

/// Machines with the binary and the configuration file of the package, and with `tests/machines/layouts.sh`.
struct EtcdNodes(RealMachines);

impl EtcdNodes {
    fn boot() -> Self {
        let machines = RealMachines::boot("3.6");
        let kit = machines.home.path().join("machines/programs/usr/local/kit");
        std::fs::create_dir(&kit).unwrap();
        let sources = ["packaging/config.toml", "tests/machines/layouts.sh"].map(|path| work_tree_root().join(path));
        let etcdctl = find_etcd("3.6").program("etcdctl");
        for file in
            sources.into_iter().chain([find_program("etcdsh"), etcdctl, machines.home.path().join("machines/key")])
        {
            std::fs::copy(&file, kit.join(file.file_name().unwrap())).unwrap();
        }
        if machines.try_shell(1, "/usr/local/kit/etcdsh --version").stderr.contains("GLIBC") {
            etcdsh_tests::skip("this build needs a newer glibc than the test machines have");
        }
        let names = ["10.99.0.1", "10.99.0.2", "10.99.0.3", "fd99::1", "fd99::2", "fd99::3", "127.0.0.1", "::1"];
        let authority = CertAuthority::new(&kit, "kit", CertValidity::Current);
        authority.write_cacert();
        authority.issue_client("client", CertValidity::Current);
        authority.issue_server("server", &names, CertValidity::Current);
        authority.issue_member("member", &names, CertValidity::Current);
        EtcdNodes(machines)
    }

    fn set_up(&self, layouts: [&str; 3]) {
        for (machine, layout) in MACHINES.map(|it| (it, "reset")).into_iter().chain(MACHINES.into_iter().zip(layouts)) {
            self.0.run_shell(machine, &format!("/usr/local/kit/layouts.sh {layout}"));
        }
    }

    /// Repeats a shell line until it succeeds: the members of a layout start in the background, with the timeouts of
    /// their installer.
    fn wait_for(&self, machine: usize, line: &str) -> ProgramOutput {
        wait_until_within(Duration::from_secs(240), line, || match self.0.try_shell(machine, line) {
            output if output.status.success() => Ok(output),
            output => Err(format!("{output:?}")),
        })
    }

    #[track_caller]
    fn expect_discovery(&self, machine: usize, words: &[&str]) {
        let output = self.wait_for(machine, "etcdsh health");
        let line = output.stderr.lines().next().unwrap_or_default();
        assert!(words.iter().all(|word| line.contains(word)), "{output:?}");
    }

    #[track_caller]
    fn expect_failure(&self, machine: usize, line: &str, words: &[&str]) {
        let output = self.0.try_shell(machine, line);
        assert!(
            !output.status.success() && words.iter().all(|word| output.stderr.contains(word)),
            "{line}: {output:?}"
        );
    }

    #[track_caller]
    fn init_profile(&self, machine: usize, flags: &str, states: &[&str]) -> Json {
        let output = self.0.try_shell(machine, &format!("etcdsh profile init {flags} -o json"));
        let report: Json = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(get_column(&report["members"], "state"), states, "{report:#}");
        assert_eq!(report["ok"], output.status.success(), "{output:?}");
        report
    }

    /// Runs the commands of a new user on the first machine.
    fn check_first_commands(&self) {
        self.wait_for(1, "etcdsh backup run /backup");
        self.expect_failure(1, "etcdsh put key v", &["profile_required", "profile init"]);
        assert_eq!(self.init_profile(1, "", &["verified"; 3])["ok"], true);
        let list_processes = || MACHINES.map(|machine| self.0.run_shell(machine, "pgrep -x etcd"));
        let before = list_processes();
        for line in ["etcdsh put key v", "etcdsh backup run /backup", "etcdsh rolling-restart", "etcdsh health"] {
            assert!(!self.wait_for(1, line).stderr.contains("local etcd"));
        }
        assert!(before.iter().zip(list_processes()).all(|(old, new)| *old != new));
    }

    /// Wipes the second and third member, and recovers on a machine without a profile.
    fn check_recovery(&self, machine: usize, unit: &str, restart: bool) {
        self.0.run_shell(1, &format!("rm -r {CONFIG} ~/.local/state/etcdsh/members"));
        for wiped in [2, 3] {
            self.0.run_shell(wiped, &format!("systemctl stop {unit}; rm -r /var/lib/etcd/*"));
        }
        for wiped in [2, 3].into_iter().filter(|_| restart) {
            self.0.run_shell(wiped, &format!("systemctl start --no-block {unit}"));
        }
        assert_eq!(self.init_profile(machine, "", &["verified"; 3])["ok"], true);
        // It refuses while a member that is starting writes to its disk.
        self.wait_for(machine, "etcdsh cluster recover");
        assert_eq!(
            get_column(&self.wait_for(machine, "etcdsh health -o json").parse_json(), "verdict"),
            ["healthy"; 3]
        );
        self.wait_for(machine, "etcdsh backup run /backup");
        assert_eq!(self.wait_for(machine, "etcdsh get key -o raw").stdout, "v");
    }
}

#[test]
fn machine_is_discovered_and_gets_a_profile() {
    let nodes = EtcdNodes::boot();
    check_workstation(&nodes.0);

    nodes.set_up(["kubespray"; 3]);
    nodes.expect_discovery(1, &["etcd1", "etcd.service", "/etc/ssl/etcd/ssl/admin-infra1.pem"]);
    check_limits(&nodes);
    first_command::check_failed_start(&nodes);
    assert_eq!(nodes.init_profile(1, "", &["verified"; 3])["ok"], true);
    assert!(!nodes.wait_for(1, "etcdsh put key v").stderr.contains("local etcd"));
}

#[test]
#[ignore = "slow"]
fn machine_with_units_needs_no_configuration() {
    let nodes = EtcdNodes::boot();
    nodes.set_up(["kubespray"; 3]);
    nodes.check_first_commands();
    nodes.check_recovery(1, "etcd", false);

    nodes.set_up(["debian"; 3]);
    nodes.expect_discovery(1, &["infra1", "http://10.99.0.1:2379"]);
    nodes.check_first_commands();
    nodes.0.run_shell(3, "systemctl stop etcd");
    assert_eq!(nodes.wait_for(3, "etcdsh get key -o raw").stdout, "v");
    nodes.0.run_shell(1, "systemctl stop etcd");
    nodes.check_recovery(2, "etcd", false);

    let alone =
        "sed -i '/INITIAL_CLUSTER/d' /etc/default/etcd; rm -rf /var/lib/etcd/* /run/systemd/system/etcd.service.d";
    nodes.0.run_shell(3, &format!("systemctl stop etcd; {alone}; systemctl daemon-reload; systemctl start etcd"));
    nodes.init_profile(1, "--dry-run", &["verified", "verified", "other_cluster"]);
    let report = nodes.init_profile(1, "--ssh-user absent", &["verified", "unreachable", "unreachable"]);
    assert_eq!(report["ok"], false);
}

/// The machines still have their first setup: variables, a config file, and flags.
fn check_workstation(machines: &RealMachines) {
    let directory = machines.home.path().join("config/etcdsh");
    let read_config = || std::fs::read_to_string(directory.join("config.toml")).unwrap();
    let old = format!("# ours\n{}", read_config());
    machines.home.write_file("config/etcdsh/config.toml", &old);
    let init = "profile init prod --ssh ops@10.99.0.2";
    let shown = machines.run_etcdsh(&format!("{init} --copy-key --pin-cluster-id --dry-run")).parse_json();
    assert!(["cluster_id", "ops@10.99.0.3", "sudo = true"].iter().all(|it| shown["value"].to_string().contains(it)));
    assert!(read_config() == old && !directory.join("prod.tls").exists());

    let key = directory.join("prod.tls/client.key");
    assert!(machines.read_result(init)["ok"] == false && !key.exists());
    assert!(machines.run_etcdsh(init).stderr.contains("profile_exists"));
    let report = machines.run_etcdsh(&format!("{init} --copy-key --force")).parse_json();
    assert_eq!(get_column(&report["members"], "state"), ["verified"; 3]);
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(read_config().starts_with(&old) && !read_config().contains("cluster_id"), "{}", read_config());
    let health = machines.run_etcdsh(&format!("health --profile prod --timeout {LONG_TIMEOUT:?}"));
    assert!(health.status.success(), "{health:?}");
}

fn check_limits(nodes: &EtcdNodes) {
    nodes.wait_for(1, "etcdsh eval 'etcd.health()'");
    nodes.wait_for(1, "etcdsh eval 'connect(#{timeout: \"5s\"}).health()'");
    for check in ["doctor", "top"] {
        assert!(nodes.0.try_shell(1, &format!("etcdsh {check} --sample 500ms")).stderr.contains("local etcd"));
    }
    nodes.expect_failure(1, &format!("{AS_USER} etcdsh health"), &["discovery_denied", "sudo"]);
    for change in ["delete key", "maintain", "cluster recover"] {
        nodes.expect_failure(1, &format!("etcdsh {change}"), &["profile_required"]);
    }
    for line in [
        "etcdsh health --endpoints 127.0.0.1:2379",
        "etcdsh health --cacert /etc/ssl/etcd/ssl/ca.pem",
        "ETCDSH_DISCOVERY=off etcdsh health",
        "etcdsh eval 'connect(#{endpoints: [\"127.0.0.1:2379\"]}).health()'",
    ] {
        nodes.expect_failure(1, line, &["127.0.0.1:2379"]);
    }
}

#[test]
#[ignore = "slow"]
fn machine_with_static_pods_needs_no_configuration() {
    let nodes = EtcdNodes::boot();
    for machine in MACHINES {
        let line = format!("PATH=/usr/sbin:/sbin:$PATH ip -n {machine} address add fd99::{machine}/64 dev eth0 nodad");
        assert!(nodes.0.command("sh").args(["-c", &line]).status().unwrap().success());
    }
    nodes.set_up(["kubeadm"; 3]);
    nodes.0.run_shell(3, &format!("cp {MANIFEST} /etc/kubernetes/manifests/etcd.bak"));
    nodes.expect_discovery(3, &["https://[fd99::3]:2379", MANIFEST, "/etc/kubernetes/pki/etcd/healthcheck-client.crt"]);
    nodes.0.run_shell(3, "rm /etc/kubernetes/manifests/etcd.bak");
    nodes.expect_failure(3, &format!("{AS_USER} etcdsh health"), &["discovery_denied", "sudo"]);
    nodes.expect_failure(3, &format!("chown ops {MANIFEST}; etcdsh profile init"), &["no etcd was found"]);
    // This key is outside the mounts, and the server's certificate is not for clients.
    let link = "ln -sf /usr/local/kit/kit-client.key /etc/kubernetes/pki/etcd/healthcheck-client.key";
    nodes.0.run_shell(3, &format!("chown root {MANIFEST}; {link}"));
    nodes.expect_discovery(3, &["/etc/kubernetes/pki/etcd/peer.crt"]);
    nodes.check_first_commands();
    nodes.check_recovery(1, "kubelet", true);

    nodes.set_up(["k3s", "rke2", "rhel"]);
    nodes.expect_discovery(1, &["/var/lib/rancher/k3s/server/tls/etcd/client.crt"]);
    nodes.expect_failure(1, &format!("{AS_USER} etcdsh health"), &["discovery_denied"]);
    assert!(nodes.init_profile(1, "", &["verified"])["summary"].to_string().contains("k3s embeds"));
    nodes.wait_for(1, &format!("grep 'driver = .k3s.' {CONFIG} && etcdsh put key v"));
    nodes.expect_discovery(2, &["pod-manifests/etcd.yaml", "/var/lib/rancher/rke2/server/tls/etcd/server-client.crt"]);
    nodes.init_profile(2, "", &["verified"]);
    check_other_processes(&nodes);
}

fn check_other_processes(nodes: &EtcdNodes) {
    let start = |prefix: &str, name: &str, port: u16| {
        let client = format!("http://127.0.0.1:{port}");
        let peer = format!("http://127.0.0.1:{}", port + 10);
        let flags = format!(
            "--name {name} --data-dir /tmp/{name} --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {name}={peer}"
        );
        let pid = nodes.0.run_shell(3, &format!("{prefix} etcd {flags} </dev/null >/dev/null 2>&1 & echo $!"));
        nodes.wait_for(3, &format!("etcdsh health --endpoints {client}"));
        pid
    };
    start("unshare --mount", "tenant", 5001);
    start(AS_USER, "colleague", 5002);
    nodes.0.run_shell(3, "etcdsh sandbox start --members 1");
    nodes.expect_discovery(3, &["http://localhost:4001", "etcd.service"]);

    start("", "own", 5003);
    nodes.expect_failure(3, "etcdsh health", &["discovery_ambiguous", ":4001", ":5003", "--member"]);
    nodes.init_profile(3, "--member own --dry-run", &["unmanaged"]);
    nodes.0.run_shell(3, "systemctl stop etcd");
    let report = nodes.init_profile(3, "--member etcd --dry-run", &["verified"]);
    assert!(report["value"].to_string().contains("/var/lib/etcd/default.etcd"), "{report:#}");

    // The default endpoint wins while it works, and after its members were remembered.
    let pid = start("", "usual", 2379);
    nodes.wait_for(3, "etcdsh put key v");
    nodes.wait_for(3, &format!("! kill -9 {pid}"));
    nodes.expect_failure(3, "etcdsh health", &["unreachable", "127.0.0.1:2379"]);
}
