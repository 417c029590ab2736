//! A cluster on three real machines with systemd, sshd and sudo, which `tests/machines/machines.sh` boots.
//!
//! | member | etcd's settings | etcdsh logs in as |
//! | --- | --- | --- |
//! | infra1 | `/etc/etcd/etcd.env` | root |
//! | infra2 | `/etc/etcd/etcd.yaml` | root |
//! | infra3 | flags in the unit | ops, with sudo |

use std::collections::BTreeSet;
use std::ops::Deref;

use serde_json::Value as Json;

use crate::certs::{CertAuthority, CertValidity};
use crate::operator::OperatorMachine;
use crate::programs::find_tool;
use crate::timing::list_etcdctl_timeouts;
use crate::{EtcdPrograms, ProgramOutput, TestHome, find_etcd, wait_until};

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
    /// The default profile of its user has the cluster.
    operator: OperatorMachine,
    tools: EtcdPrograms,
}

impl Deref for RealMachines {
    type Target = OperatorMachine;

    fn deref(&self) -> &OperatorMachine {
        &self.operator
    }
}

impl RealMachines {
    /// Boots the machines, and waits until the cluster serves.
    pub fn boot(version: &str) -> Self {
        let debian = find_tool("systemd-host");
        let tools = find_etcd(version);
        let home = TestHome::new();
        home.write_config(PROFILE);
        std::fs::create_dir(home.path().join("tls")).expect("a directory");
        let authority = CertAuthority::new(&home.path().join("tls"), "lab", CertValidity::Current);
        authority.write_cacert();
        authority.issue_client("client", CertValidity::Current);
        authority.issue_member("member", &["10.99.0.1", "10.99.0.2", "10.99.0.3"], CertValidity::Current);
        let operator = OperatorMachine::start("machines.sh", home, &[debian.into(), tools.program("etcd").into()]);
        let machines = RealMachines { operator, tools };
        MACHINES.into_iter().for_each(|machine| machines.wait_for_sshd(machine));
        machines.wait_for_one_cluster();
        machines
    }

    /// Runs etcdctl with the endpoint of one machine.
    pub fn run_etcdctl(&self, machine: usize, line: &str) -> ProgramOutput {
        let mut command = self.command(self.tools.program("etcdctl"));
        command.args(["--cacert=tls/lab-ca.crt", "--cert=tls/lab-client.crt", "--key=tls/lab-client.key"]);
        command.args(list_etcdctl_timeouts());
        ProgramOutput::run(command.arg(format!("--endpoints=https://10.99.0.{machine}:2379")).args(line.split(' ')))
    }

    /// Removes the settings of the first start. From then on, an etcd without data bootstraps a new cluster.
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

    /// Waits until etcdctl finds a serving voter of the same cluster on each machine, and returns the IDs of these
    /// members.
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
                let shown = if log.stdout.is_empty() { self.read_console_end(machine) } else { log.stdout };
                eprintln!("machine {machine}:\n{shown}");
            }
        }
    }
}
