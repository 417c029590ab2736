//! Outages of real kubeadm clusters. The operator runs the commands that etcdsh prints, and kubectl checks the result.

mod advice;
mod kubelet;
mod member_steps;
mod namespace;
mod settings;
mod statefulset;
mod supervisor;

use std::time::Instant;

use etcdsh_tests::certs::set_expiry;
use etcdsh_tests::kubeadm::KubeadmCluster;
use etcdsh_tests::{ProgramOutput, run_command};

/// A cluster with a profile, and the ConfigMaps that it should have.
struct KubeadmOutage {
    cluster: KubeadmCluster,
    objects: Vec<&'static str>,
    start: Instant,
}

impl KubeadmOutage {
    fn boot(size: usize) -> Self {
        let start = Instant::now();
        let outage = KubeadmOutage { cluster: KubeadmCluster::boot(size), objects: Vec::new(), start };
        outage.run_etcdsh("profile init k8s --ssh root@10.99.0.1 --copy-key");
        let file = outage.cluster.home.path().join("config/etcdsh/config.toml");
        let config = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, config.replace("[profiles.k8s]\n", "[profiles.k8s]\nbackups = \"~/backups\"\n")).unwrap();
        outage
    }

    fn try_etcdsh(&self, line: &str) -> ProgramOutput {
        println!("{:.0?}: etcdsh {line}", self.start.elapsed());
        let output = ProgramOutput::run(self.cluster.etcdsh_command().args(shell_words::split(line).unwrap()));
        println!("{}{}{:.0?}: {}", output.stderr, output.stdout, self.start.elapsed(), output.status);
        output
    }

    fn run_etcdsh(&self, line: &str) {
        assert!(self.try_etcdsh(line).status.success(), "{line}");
    }

    /// Runs a recovery that has to be refused, and then the first command that it prints, which has to have a flag.
    fn recover_with_choice(&self, flag: &str) {
        let refusal = self.try_etcdsh("cluster recover");
        assert!(!refusal.status.success(), "the recovery was not refused");
        let mut quoted = refusal.stderr.split('`').map(|part| part.trim_start_matches("etcdsh "));
        let command = quoted.find(|part| part.starts_with("cluster recover --")).unwrap();
        assert!(command.contains(flag), "{command}");
        self.run_etcdsh(command);
    }

    /// Creates a ConfigMap, and waits until each database has it.
    fn create_object(&mut self, name: &'static str) {
        let create =
            format!("create configmap {name} --from-literal value=value-of-{name} || kubectl get configmap {name}");
        self.cluster.wait_for_kubectl(1, &create);
        for node in self.cluster.list_nodes() {
            self.cluster.wait_for_shell(node, &format!("grep -q value-of-{name} /var/lib/etcd/member/snap/db"));
            // Hashing waits for the end of the commit.
            self.cluster.wait_for_etcdctl(node, "endpoint hashkv");
        }
        self.objects.push(name);
        self.objects.sort_unstable();
    }

    /// Cuts the power of a node, and runs a shell line in its data directory. Its kubelet will start without an API
    /// server.
    fn damage_node(&self, node: usize, line: &str) {
        self.cluster.cut_power(node);
        let mut shell = self.cluster.command("sh");
        shell.args(["-ec", &format!("cd \"$0/var/lib/etcd\"; {line}")]).arg(self.cluster.root_dir(node));
        run_command(&mut shell, "").unwrap();
    }

    /// Checks that each node is a voter, and that its API server has exactly the expected objects, also in its cache.
    fn check_objects(&self) {
        let expected: String = self.objects.iter().map(|name| format!("value-of-{name} ")).collect();
        for node in self.cluster.list_nodes() {
            let members = self.cluster.wait_for_etcdctl(node, "member list");
            let voters = members.lines().filter(|line| line.contains(", started,") && line.ends_with("false"));
            assert_eq!(voters.count(), self.cluster.list_nodes().count(), "{members}");
            for list in ["configmaps -o json", "--raw '/api/v1/namespaces/default/configmaps?resourceVersion=0'"] {
                let values = "grep -o 'value-of-[a-z]*' | sort | tr '\\n' ' ' | tee /dev/stderr";
                self.cluster.wait_for_kubectl(node, &format!("get {list} | {values} | grep -x '{expected}'"));
            }
            self.cluster.wait_for_kubectl(node, "get --raw /readyz");
        }
        self.run_etcdsh("health");
    }

    fn recover_wiped_node(&mut self) {
        let is_alone = self.cluster.list_nodes().count() == 1;
        self.create_object("saved");
        self.run_etcdsh("backup run");
        if !is_alone {
            self.create_object("unsaved");
            // With a quorum of the others, their leader might repair the first member by itself, with a Raft snapshot.
            self.damage_node(2, "rm -r member");
            self.cluster.cut_power(3);
        }
        self.damage_node(1, "rm -r member");
        for node in self.cluster.list_nodes() {
            self.cluster.power_on(node);
            self.cluster.wait_for_etcdctl(1, "get --keys-only /registry/namespaces/default | grep .");
        }
        self.cluster.wait_for_shell(*self.cluster.list_nodes().end(), "pgrep -x etcd");
        self.recover_with_choice(if is_alone { "--backup" } else { "--source node3" });
        self.check_objects();
    }

    fn recover_corrupt_page(&mut self) {
        self.run_etcdsh("backup run");
        self.create_object("damaged");
        // Free pages may have the value too.
        self.damage_node(
            1,
            "size=$(getconf PAGESIZE); for at in $(grep -abo value-of-damaged member/snap/db | cut -d: -f1); do \
             dd if=/dev/zero of=member/snap/db bs=$size seek=$((at / size)) count=1 conv=notrunc; done",
        );
        self.cluster.power_on(1);
        self.cluster.wait_for_shell(1, "grep -q panic /var/log/pods/kube-system_etcd-*/etcd/*.log");
        self.run_etcdsh("cluster recover");
        self.check_objects();
        // The startup probe is still that of kubeadm.
        self.cluster.run_shell(1, "grep -x ' *failureThreshold: 24' /etc/kubernetes/manifests/etcd.yaml");
    }

    fn restore_snapshot(&mut self) {
        self.create_object("deleted");
        self.run_etcdsh("snapshot save before.db");
        let saved = self.objects.clone();
        self.cluster.wait_for_kubectl(1, "delete configmap deleted --ignore-not-found");
        self.create_object("undone");
        self.run_etcdsh("restore cluster before.db --allow cluster_serves");
        self.objects = saved;
        self.check_objects();
    }
}

fn run_outages(size: usize) {
    let mut outage = KubeadmOutage::boot(size);
    // This comes first, because only a cluster that was never restored has the ID that its first member bootstraps.
    outage.recover_wiped_node();
    outage.recover_corrupt_page();
    outage.restore_snapshot();
    // The controllers work again if a new namespace gets its service account.
    outage.cluster.wait_for_kubectl(1, "create namespace last; kubectl -n last get serviceaccount default");
}

#[test]
#[ignore = "slow"]
fn one_node_survives_its_outages() {
    run_outages(1);
}

#[test]
#[ignore = "slow"]
fn three_nodes_survive_their_outages() {
    run_outages(3);
}

#[test]
#[ignore = "slow"]
fn expired_certificates_are_renewed() {
    let mut outage = KubeadmOutage::boot(1);
    outage.create_object("kept");
    let cluster = &outage.cluster;
    let ca = cluster.run_shell(1, "cd /etc/kubernetes/pki/etcd && cat ca.crt ca.key");
    for row in cluster.read_result("cert list").as_array().unwrap().iter().filter(|row| row["usage"] != "ca") {
        let file = row["file"].as_str().unwrap();
        if !row["member"].is_null() {
            let expired = set_expiry(&format!("{}\n{ca}", cluster.run_shell(1, &format!("cat {file}"))), -60);
            cluster.run_shell(1, &format!("printf %s '{expired}' > {file}"));
        }
    }
    let count_dates = |left: &str| {
        let table = cluster.run_shell(1, "kubeadm certs check-expiration");
        println!("{table}");
        table.lines().filter(|line| line.contains("etcd-ca") && line.contains(left)).count()
    };
    // Open connections would outlive the expiry.
    cluster.cut_power(1);
    cluster.power_on(1);
    cluster.wait_for_shell(1, "grep -q 'certificate has expired' /var/log/pods/kube-system_kube-apiserver-*/*/*.log");
    cluster.wait_for_shell(1, "! kubectl get configmap kept");
    // Many operators need their first profile in this outage.
    outage.run_etcdsh("profile init k8s --ssh root@10.99.0.1 --copy-key --force");
    assert!(outage.try_etcdsh("doctor").stdout.contains("cert renew`"));
    let renewal = outage.try_etcdsh("cert renew --valid-for 500d");
    assert!(renewal.status.success() && renewal.stdout.contains("front-proxy-client"));
    outage.check_objects();
    let expiry = cluster.read_result("cert list")[0]["expires"].as_str().unwrap().to_owned();
    let expiry = chrono::DateTime::parse_from_rfc3339(&expiry).unwrap();
    assert!(expiry > chrono::Utc::now() + chrono::TimeDelta::days(499));
    assert_eq!(count_dates(&expiry.format("%b %d, %Y").to_string()), 4);

    // These are the first steps of the runbooks enable-tls and rotate-ca.
    for flags in ["--dir /etc/etcd/pki", "--bundle pki/bundle.crt"] {
        let refusal = outage.try_etcdsh(&format!("cert issue --ca pki --create-ca --client etcdsh --out pki {flags}"));
        assert!(refusal.stderr.contains("kubeadm") && !cluster.home.path().join("pki").exists());
    }
}
