//! Checks and `profile init` on real Docker hosts that have no profile.

use etcdsh_tests::certs::{CertAuthority, CertValidity};
use etcdsh_tests::docker::boot_docker_hosts;
use etcdsh_tests::operator::OperatorMachine;
use etcdsh_tests::{ProgramOutput, find_program, get_column, wait_until};
use serde_json::Value as Json;

const DOCTOR: &str = "etcdsh doctor --sample 500ms --timeout 60s";

/// One member that publishes nothing, and advertises an address that is another one on the host.
const UNPUBLISHED: &str = "services:
  etcd:
    image: localhost/etcd
    container_name: search-etcd
    volumes: [/srv/search:/etcd]
    command: etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd";

/// One member at the default port, with the same IDs as the one above.
const AT_DEFAULT_PORT: &str = "volumes: {data: {}}
services:
  etcd:
    image: localhost/etcd
    container_name: gateway-etcd
    ports: [2379:2379]
    volumes: [data:/data]
    command: etcd
    environment:
      ETCD_DATA_DIR: /data
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://0.0.0.0:2379";

/// The configuration file of member N of three. Its certificate is valid only for the name of its service.
const CONFIG_FILE: &str = "name: infraN
data-dir: /data
listen-client-urls: https://0.0.0.0:2379
advertise-client-urls: https://etcdN:2379
listen-peer-urls: http://0.0.0.0:2380
initial-advertise-peer-urls: http://etcdN:2380
initial-cluster: infra1=http://etcd1:2380,infra2=http://etcd2:2380,infra3=http://etcd3:2380
client-transport-security:
  cert-file: /tls/kit-etcdN.crt
  key-file: /tls/kit-etcdN.key
  trusted-ca-file: /tls/kit-ca.crt";

const SERVICE: &str = "
  etcdN:
    image: localhost/etcd
    ports: [2379N:2379]
    volumes: [dataN:/data, /opt/kit/tls:/tls]
    command: etcd --config-file /tls/etcdN.yml";

struct DockerHosts(OperatorMachine);

impl DockerHosts {
    fn boot() -> Self {
        let operator = boot_docker_hosts(2);
        let tls = operator.home.path().join("tls");
        std::fs::create_dir(&tls).unwrap();
        let authority = CertAuthority::new(&tls, "kit", CertValidity::Current);
        authority.write_cacert();
        authority.issue_client("client", CertValidity::Current);
        for n in ["1", "2", "3"] {
            authority.issue_member(&format!("etcd{n}"), &[&format!("etcd{n}")], CertValidity::Current);
            std::fs::write(tls.join(format!("etcd{n}.yml")), CONFIG_FILE.replace('N', n)).unwrap();
        }

        let mut copy = operator.command("cp");
        let copied =
            ProgramOutput::run(copy.arg("-r").args([tls, find_program("etcdsh")]).arg("machines/1/root/opt/kit"));
        assert!(copied.status.success(), "{copied:?}");
        DockerHosts(operator)
    }

    fn try_shell(&self, line: &str) -> ProgramOutput {
        let output = self.0.try_shell(1, &format!("PATH=$PATH:/opt/kit; set -e; {line}"));
        println!("$ {line}\n{}{}", output.stderr, output.stdout);
        output
    }

    #[track_caller]
    fn run_shell(&self, line: &str) -> String {
        let output = self.try_shell(line);
        assert!(output.status.success(), "{line}");
        output.stdout.trim().to_owned()
    }

    fn wait_for(&self, line: &str) {
        wait_until(line, || if self.try_shell(line).status.success() { Ok(()) } else { Err("it fails".to_owned()) });
    }

    #[track_caller]
    fn expect_failure(&self, line: &str, words: &[&str]) {
        let output = self.try_shell(line);
        let text = (output.stderr + &output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(!output.status.success() && words.iter().all(|word| text.contains(word)), "{line}: {words:?}");
    }

    fn start_project(&self, name: &str, file: &str) {
        self.run_shell(&format!("mkdir {name}; cd {name}; echo '{file}' >docker-compose.yml; docker-compose up -d"));
    }

    fn init_here(&self, flags: &str) -> Json {
        serde_json::from_str(&self.run_shell(&format!("etcdsh profile init {flags} -o json"))).unwrap()
    }
}

#[track_caller]
fn check_endpoints(report: &Json, endpoints: &[&str]) {
    assert_eq!(get_column(&report["members"], "endpoint"), endpoints, "{report:#}");
    assert_eq!(get_column(&report["members"], "state"), vec!["verified"; endpoints.len()], "{report:#}");
    assert_eq!(report["ok"], true, "{report:#}");
}

fn check_three_members_with_tls(hosts: &DockerHosts) {
    let services = ["1", "2", "3"].map(|n| SERVICE.replace('N', n)).concat();
    hosts.start_project("app", &format!("volumes: {{data1: {{}}, data2: {{}}, data3: {{}}}}\nservices:{services}"));
    hosts.wait_for("etcdsh health");
    hosts.expect_failure("etcdsh put key value", &["profile_required"]);

    let report = hosts.0.read_result("profile init app --ssh root@10.99.0.1 --copy-key");
    check_endpoints(&report, &["https://10.99.0.1:23791", "https://10.99.0.1:23792", "https://10.99.0.1:23793"]);
    let hashes = hosts.0.run_etcdsh("hash --profile app");
    assert!(hashes.status.success(), "{hashes:?}");

    hosts.run_shell("docker rm -f app_etcd3_1");
    hosts.expect_failure(DOCTOR, &["infra3 has no container"]);
    hosts.expect_failure("etcdsh profile init --dry-run", &["infra3 was left out", "--no-recreate --no-deps SERVICE"]);

    hosts.run_shell("cd app; docker-compose up --no-start; docker-compose kill");
    hosts.expect_failure(DOCTOR, &["etcdsh profile init", "etcdsh cluster recover"]);
    let endpoints = ["https://127.0.0.1:23791", "https://127.0.0.1:23792", "https://127.0.0.1:23793"];
    check_endpoints(&hosts.init_here(""), &endpoints);
    hosts.run_shell("etcdsh cluster recover; etcdsh health");
    hosts.run_shell("rm -r ~/.config/etcdsh; cd app; docker-compose kill");
}

fn check_several_clusters(hosts: &DockerHosts) {
    hosts.run_shell("install -d -o 1001 /srv/search");
    hosts.start_project("search", UNPUBLISHED);
    hosts.expect_failure("etcdsh health", &["discovery_ambiguous", "app_etcd3_1 (stopped)", "--container search-etcd"]);
    hosts.run_shell("cd app; docker-compose down");
    hosts.wait_for("etcdsh health");
    hosts.expect_failure("ETCDSH_DISCOVERY=off etcdsh health", &["default endpoint"]);
    hosts.expect_failure("runuser -u nobody -- env -C / HOME=/tmp etcdsh health", &["Docker", "sudo"]);

    let remote = hosts.0.run_etcdsh("profile init search --ssh root@10.99.0.1");
    assert!(!remote.status.success() && remote.stderr.contains("publishes no fixed client port"), "{remote:?}");

    hosts.run_shell("docker stop search-etcd");
    hosts.expect_failure(DOCTOR, &["etcdsh profile init", "etcdsh cluster recover"]);
    hosts.start_project("gateway", AT_DEFAULT_PORT);
    hosts.wait_for("etcdctl get key");
    assert!(hosts.try_shell(DOCTOR).stderr.contains("container gateway-etcd"));

    check_endpoints(&hosts.init_here("search --container search-etcd"), &["http://search-etcd:2379"]);
    check_endpoints(&hosts.init_here("gateway --container gateway-etcd"), &["http://127.0.0.1:2379"]);
    hosts.run_shell("etcdsh cluster recover; etcdsh put key search");

    // The URL that it advertises leads to the other cluster.
    hosts.run_shell("etcdctl put key gateway; cd search; docker-compose down");
    hosts.expect_failure("etcdsh get key", &["search-etcd"]);

    // Another network takes its addresses.
    hosts.run_shell("docker network create other; cd search; docker-compose up -d");
    hosts.wait_for("etcdsh get key | grep search");
}

fn check_changed_port(hosts: &DockerHosts) {
    hosts.run_shell("cd gateway; sed -i s/2379:2379/12379:2379/ docker-compose.yml; docker-compose up -d");
    hosts.wait_for("etcdctl --endpoints 127.0.0.1:12379 get key");

    for command in ["etcdsh get key", "etcdsh health", DOCTOR] {
        hosts.expect_failure(&format!("{command} --profile gateway"), &["does not publish the port", "--force"]);
    }
    check_endpoints(&hosts.init_here("gateway --container gateway-etcd --force"), &["http://127.0.0.1:12379"]);
}

fn check_network_of_the_hosts(hosts: &DockerHosts) {
    for n in 1..=2 {
        let flags = format!(
            "--name infra{n} --data-dir /data --initial-cluster infra1=http://10.99.0.1:4380,infra2=http://10.99.0.2:4380 \
             --listen-client-urls http://0.0.0.0:4379 --advertise-client-urls http://10.99.0.{n}:4379 \
             --listen-peer-urls http://0.0.0.0:4380 --initial-advertise-peer-urls http://10.99.0.{n}:4380"
        );
        hosts.0.run_shell(
            n,
            &format!("docker run -d --name own{n} --network host -v own:/data localhost/etcd etcd {flags}"),
        );
    }
    hosts.wait_for("etcdctl --endpoints 10.99.0.2:4379 put key value");

    let report = hosts.0.read_result("profile init own --ssh root@10.99.0.1 --container own1");
    check_endpoints(&report, &["http://10.99.0.1:4379", "http://10.99.0.2:4379"]);
    assert_eq!(get_column(&report["members"], "host"), ["root@10.99.0.1", "root@10.99.0.2"]);
}

#[test]
#[ignore = "slow"]
fn containers_are_found_here_and_over_ssh() {
    let hosts = DockerHosts::boot();
    hosts.expect_failure("etcdsh profile init", &["no etcd was found", "docker.md"]);

    check_three_members_with_tls(&hosts);
    check_several_clusters(&hosts);
    check_changed_port(&hosts);
    check_network_of_the_hosts(&hosts);
}
