//! A cluster on three real machines with systemd, sshd and sudo, which `tests/machines/machines.sh` boots.
//!
//! | member | etcd's settings | etcdsh logs in as |
//! | --- | --- | --- |
//! | infra1 | `/etc/etcd/etcd.env` | root |
//! | infra2 | `/etc/etcd/etcd.yaml` | root |
//! | infra3 | flags in the unit | ops, with sudo |

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value as Json;

use crate::certs::{CertAuthority, CertValidity};
use crate::pages::work_tree_root;
use crate::programs::find_debian;
use crate::{EtcdPrograms, ProgramOutput, TestHome, find_etcd, find_program, wait_until};

/// The numbers of the machines.
pub const MACHINES: [usize; 3] = [1, 2, 3];

const PROFILE: &str = r#"profile = "lab"
[profiles.lab]
endpoints = ["https://10.99.0.1:2379", "https://10.99.0.2:2379", "https://10.99.0.3:2379"]
cacert = "~/tls/lab-ca.crt"
cert = "~/tls/lab-client.crt"
key = "~/tls/lab-client.key"
[profiles.lab.hosts]
driver = "systemd"
unit = "etcd"
data_dir = "/var/lib/etcd"
members.infra1 = { host = "root@10.99.0.1" }
members.infra2 = { host = "root@10.99.0.2" }
members.infra3 = { host = "ops@10.99.0.3", sudo = true }
"#;

/// The machines. They end when this is dropped, or with the process of the test.
pub struct RealMachines {
    script: Child,
    /// A process in the namespaces of the operator's machine.
    operator: String,
    tools: EtcdPrograms,
    /// The operator's home, whose default profile has the cluster.
    pub home: TestHome,
}

fn script_path() -> PathBuf {
    work_tree_root().join("tests/machines/machines.sh")
}

impl RealMachines {
    /// Boots the machines, and waits until the cluster serves. Returns none, with a message, where they cannot run.
    pub fn boot(version: &str) -> Option<Self> {
        let (debian, tools, home) = (find_debian()?, find_etcd(version)?, TestHome::new());
        crate::wait::wait_for_cpus();
        home.write_file("config/etcdsh/config.toml", PROFILE);
        std::fs::create_dir(home.path().join("tls")).expect("a directory");
        let authority = CertAuthority::new(&home.path().join("tls"), "lab", CertValidity::Current);
        authority.write_cacert();
        authority.issue_client("client", CertValidity::Current);
        authority.issue_member("member", &["10.99.0.1", "10.99.0.2", "10.99.0.3"], CertValidity::Current);
        let mut command = Command::new(script_path());
        command.arg("serve").arg(home.path()).arg(debian).arg(tools.program("etcd"));
        // In its own process group it does not get the tests' Ctrl-C, and cleans up.
        let mut script = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash");
        let first_line = BufReader::new(script.stdout.take().expect("a pipe")).lines().next();
        let operator = first_line.expect("the machines boot").expect("a process id");
        let machines = RealMachines { script, operator, tools, home };
        MACHINES.into_iter().for_each(|machine| machines.wait_for_sshd(machine));
        machines.wait_for_one_cluster();
        Some(machines)
    }

    /// Returns a command that runs on the operator's machine.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = self.home.command("nsenter".into());
        command.args(["-t", &self.operator, "-m", "-n", "-p", "env", "-C"]).arg(self.home.path()).arg(program.as_ref());
        command
    }

    /// Runs a CLI command of etcdsh, with its result in JSON.
    pub fn run_etcdsh(&self, line: &str) -> ProgramOutput {
        ProgramOutput::run(self.command(find_program("etcdsh")).args(line.split_whitespace()).args(["-o", "json"]))
    }

    /// Returns the result of a CLI command, whatever its exit code says about the cluster.
    pub fn read_result(&self, line: &str) -> Json {
        let output = self.run_etcdsh(line);
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    /// Runs etcdctl with the endpoint of one machine.
    pub fn run_etcdctl(&self, machine: usize, line: &str) -> ProgramOutput {
        let mut command = self.command(self.tools.program("etcdctl"));
        command.args(["--cacert=tls/lab-ca.crt", "--cert=tls/lab-client.crt", "--key=tls/lab-client.key"]);
        ProgramOutput::run(command.arg(format!("--endpoints=https://10.99.0.{machine}:2379")).args(line.split(' ')))
    }

    /// Runs a shell line as root on a machine.
    pub fn try_shell(&self, machine: usize, line: &str) -> ProgramOutput {
        let host = format!("root@10.99.0.{machine}");
        ProgramOutput::run(self.command("ssh").args(["-o", "BatchMode=yes", "-o", "ConnectTimeout=10", &host, line]))
    }

    /// Runs a shell line that has to succeed, and returns its output.
    pub fn run_shell(&self, machine: usize, line: &str) -> String {
        let output = self.try_shell(machine, &format!("set -e; {line}"));
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout.trim().to_owned()
    }

    /// Removes the settings of the first start, as the manual asks. From then on, an etcd without data bootstraps a new cluster.
    pub fn remove_initial_cluster(&self) {
        let files = ["/etc/etcd/etcd.env", "/etc/etcd/etcd.yaml", "/etc/systemd/system/etcd.service"];
        for (machine, file) in MACHINES.into_iter().zip(files) {
            self.run_shell(
                machine,
                &format!("sed -i '/initial.cluster/Id' {file}; sync -f {file}; systemctl daemon-reload"),
            );
        }
    }

    /// Shuts a machine down, and boots it.
    pub fn reboot(&self, machine: usize) {
        self.switch_power("off", machine);
        self.power_on(machine);
    }

    /// Cuts the power of a machine. What it has not synced to its disks is lost.
    pub fn cut_power(&self, machine: usize) {
        self.switch_power("cut", machine);
    }

    /// Boots a machine.
    pub fn power_on(&self, machine: usize) {
        self.switch_power("on", machine);
        self.wait_for_sshd(machine);
    }

    fn switch_power(&self, verb: &str, machine: usize) {
        let output =
            ProgramOutput::run(self.command(script_path()).arg(verb).arg(self.home.path()).arg(machine.to_string()));
        assert!(output.status.success(), "{verb} {machine}: {output:?}");
    }

    fn wait_for_sshd(&self, machine: usize) {
        wait_until("users can log in", || {
            let output = self.try_shell(machine, "test ! -e /run/nologin");
            let console = || std::fs::read_to_string(self.home.path().join(format!("machines/{machine}/console")));
            if output.status.success() { Ok(()) } else { Err(format!("{output:?} {:?}", console())) }
        });
    }

    /// Waits until etcdctl finds a serving voter of the same cluster on each machine, and returns the IDs of these members.
    pub fn wait_for_one_cluster(&self) -> Vec<u64> {
        wait_until("one cluster serves", || {
            let read_header = |machine| {
                let output = self.run_etcdctl(machine, "get health -w json");
                let answer = serde_json::from_str::<Json>(&output.stdout);
                answer.map(|mut answer| answer["header"].take()).map_err(|_| format!("{machine}: {output:?}"))
            };
            let headers = MACHINES.into_iter().map(read_header).collect::<Result<Vec<_>, _>>()?;
            let clusters: BTreeSet<_> = headers.iter().map(|header| header["cluster_id"].as_u64()).collect();
            assert_eq!(clusters.len(), 1, "several clusters serve: {headers:?}");
            Ok(headers.iter().filter_map(|header| header["member_id"].as_u64()).collect())
        })
    }
}

impl Drop for RealMachines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for machine in MACHINES {
                // A stack trace pushes its cause out of the last lines.
                let script = "read_log() { journalctl -q -o cat -u etcd \"$@\" | cut -c-500; }; \
                              read_log | grep -E 'panic|fatal' | head -n 4; read_log -n 12; ls -A /var/lib/etcd";
                let log = self.try_shell(machine, script);
                eprintln!("machine {machine}:\n{}", log.stdout);
            }
        }
        // This closes the script's standard input first.
        let _ = self.script.wait();
    }
}
