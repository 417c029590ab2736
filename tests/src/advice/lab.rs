//! Three machines of `tests/machines/nodes.sh` with the functions of `advice.sh`. Many cases share them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::Value as Json;

use super::cases::{AdviceCase, Supervisor};
use crate::certs::{CertAuthority, CertValidity};
use crate::machines::MACHINES;
use crate::operator::OperatorMachine;
use crate::pages::{read_page, work_tree_root};
use crate::{ProgramOutput, TestHome, find_etcd, find_program, find_tool, wait_until};

const KEYS: u64 = 5;

pub(super) enum ClusterOutcome {
    Serves,
    LacksKeys,
    Broken,
}

pub(super) struct AdviceLab(OperatorMachine);

impl AdviceLab {
    pub(super) fn boot(supervisor: Supervisor) -> Self {
        let system = find_tool(if supervisor == Supervisor::Kubelet { "kubeadm" } else { "docker-host" });
        let args = [system.into(), find_etcd("3.6").directory.into(), MACHINES.len().to_string().into()];
        let lab = AdviceLab(OperatorMachine::start("nodes.sh", TestHome::new(), &args));

        lab.copy_kit();
        MACHINES.into_iter().for_each(|machine| lab.0.wait_for_sshd(machine));
        lab.run_on_all(&MACHINES, "prepare");
        match supervisor {
            Supervisor::Systemd => {}
            Supervisor::Docker => lab.run_on_all(&MACHINES, &read_page("tests/machines/docker.sh")),
            Supervisor::Kubelet => lab.run_on_all(&MACHINES, "/opt/kit/kubeadm.sh standalone"),
        }

        if lab.try_run(1, "etcdsh --version").stderr.contains("GLIBC") {
            crate::skip("this build needs a newer glibc than the test machines have");
        }
        lab
    }

    fn copy_kit(&self) {
        let home = self.0.home.path();
        let kit = home.join("kit");
        std::fs::create_dir(&kit).expect("a directory");

        let names = "127.0.0.1 10.99.0.1 10.99.0.2 10.99.0.3 10.99.1.1 10.99.1.2 10.99.1.3".split(' ');
        let names: Vec<_> = names.collect();
        for name in ["kit", "other"] {
            let authority = CertAuthority::new(&kit, name, CertValidity::Current);
            authority.write_cacert();
            authority.issue_client("client", CertValidity::Current);
            authority.issue_member("member", &names, CertValidity::Current);
        }
        std::fs::copy(find_etcd("3.4").program("etcd"), kit.join("etcd-3.4")).expect("a copy");

        for machine in MACHINES {
            let mut copy = self.0.command("cp");
            copy.arg("-rt").arg(home.join(format!("machines/{machine}/root/opt/kit"))).args(["kit/.", "machines/key"]);
            copy.arg(work_tree_root().join("tests/machines/advice.sh"));
            copy.args((machine == 1).then(|| find_program("etcdsh")));
            assert!(ProgramOutput::run(&mut copy).status.success(), "{copy:?}");
        }
    }

    pub(super) fn try_run(&self, machine: usize, line: &str) -> ProgramOutput {
        self.0.try_shell(machine, &format!(". /opt/kit/advice.sh; {line}"))
    }

    /// Runs a line that has to succeed on several machines at once.
    pub(super) fn run_on_all(&self, machines: &[usize], line: &str) {
        std::thread::scope(|scope| {
            for machine in machines {
                scope.spawn(|| self.0.run_shell(*machine, &format!(". /opt/kit/advice.sh; {line}")));
            }
        });
    }

    /// Installs a cluster, and breaks it.
    pub(super) fn set_up(&self, case: &AdviceCase) {
        let layout = format!("echo layout={} policy={} >/run/layout; . /opt/kit/advice.sh", case.layout, case.policy);
        self.run_on_all(&MACHINES, &format!("clear_case; {layout}; install_etcd; {}", case.fault.before));

        let healthy: Vec<_> = MACHINES.into_iter().filter(|it| case.has_data || !case.victims.contains(it)).collect();
        self.run_on_all(&healthy, "start_etcd");
        if let Some(first) = healthy.first() {
            for key in 0..KEYS {
                wait_until("the cluster serves", || {
                    self.ask(*first, &format!("put /key/{key} v")).ok_or(String::new())
                });
            }
        }

        if case.has_data {
            for machine in MACHINES {
                wait_until("each member serves", || self.ask(machine, "get /key").ok_or(String::new()));
            }
            self.run_on_all(&case.victims, "stop_etcd");
        }
        self.run_on_all(&case.victims, case.fault.inject);
        self.run_on_all(&case.victims, "start_etcd; settle");
    }

    /// Runs etcdctl on the operator's machine.
    fn ask(&self, machine: usize, line: &str) -> Option<Json> {
        let mut command = self.0.command(find_etcd("3.6").program("etcdctl"));
        command.args(["--cacert=kit/kit-ca.crt", "--cert=kit/kit-client.crt", "--key=kit/kit-client.key", "-wjson"]);
        command.args(["--command-timeout=2s", &format!("--endpoints=https://10.99.0.{machine}:2379")]);
        serde_json::from_str(&ProgramOutput::run(command.args(line.split(' '))).stdout).ok()
    }

    /// Gives a supervisor the time to start the members, unless nothing was done to them.
    pub(super) fn wait_for_cluster(&self, case: &AdviceCase, was_changed: bool) -> ClusterOutcome {
        let limit = Duration::from_secs(if case.supervisor == Supervisor::Kubelet { 60 } else { 15 });
        let start = Instant::now();

        while was_changed && start.elapsed() < limit {
            if let Some(counts) = self.count_keys() {
                let has_keys = case.has_data || case.victims.len() == 1;
                let is_complete = counts.iter().all(|count| *count == KEYS);
                return if is_complete || !has_keys { ClusterOutcome::Serves } else { ClusterOutcome::LacksKeys };
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        ClusterOutcome::Broken
    }

    /// Returns the number of keys on each machine, if they are the three voters of one cluster, and accept a write.
    fn count_keys(&self) -> Option<Vec<u64>> {
        let mut counts = Vec::new();
        let mut clusters = BTreeSet::new();
        for machine in MACHINES.into_iter().rev() {
            let listed = self.ask(machine, "member list")?;
            let members = listed["members"].as_array()?;
            if members.len() != MACHINES.len() || members.iter().any(|member| member["isLearner"] == true) {
                return None;
            }

            self.ask(machine, "put /probe v")?;
            clusters.insert(listed["header"]["cluster_id"].as_u64());
            counts.push(self.ask(machine, "get /key/ --prefix")?["count"].as_u64().unwrap_or_default());
        }
        (clusters.len() == 1).then_some(counts)
    }
}
