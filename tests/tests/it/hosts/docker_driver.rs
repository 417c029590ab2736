//! The driver `docker` on real Docker and Compose. etcdsh runs on the Docker host, and each outage begins without a
//! profile.

use etcdsh_tests::docker::boot_docker_host;
use etcdsh_tests::operator::OperatorMachine;
use etcdsh_tests::pages::{is_test_file, read_page, read_product_sources};
use etcdsh_tests::{ProgramOutput, find_program, wait_until};

const DOCTOR: &str = "etcdsh doctor --sample 500ms";
const CORRUPT_META_PAGES: &str = "dd if=/dev/urandom of=member/snap/db bs=4k count=4 conv=notrunc";

/// A Compose project, which is named after its file in tests/machines/compose.
struct Project<'m> {
    operator: &'m OperatorMachine,
    name: &'static str,
}

impl<'m> Project<'m> {
    fn start(operator: &'m OperatorMachine, name: &'static str) -> Self {
        let file = read_page(&format!("tests/machines/compose/{name}.yml"));
        operator.run_shell(1, &format!("mkdir {name}; cat >{name}/docker-compose.yml <<'END'\n{file}END"));

        let project = Project { operator, name };
        project.run("docker-compose up -d");
        project.wait_for("etcdsh profile init --force && etcdsh put key saved");
        project
    }

    /// Returns whether a shell line has succeeded, and all that it has printed, as one line.
    fn try_run(&self, line: &str) -> (bool, String) {
        let prepare = "set -e; export PATH=$PATH:/opt/kit ETCDCTL_COMMAND_TIMEOUT=60s";
        let output = self.operator.try_shell(1, &format!("{prepare}; cd {}; {line}", self.name));
        let text = output.stderr + &output.stdout;
        println!("$ {line}\n{text}");
        (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn run(&self, line: &str) -> String {
        let (is_ok, text) = self.try_run(line);
        assert!(is_ok, "{line}: {text}");
        text
    }

    fn wait_for(&self, line: &str) -> String {
        wait_until(line, || match self.try_run(line) {
            (true, text) => Ok(text),
            (false, text) => Err(text),
        })
    }

    fn expect_failure(&self, line: &str, expected: &[&str]) -> String {
        let (is_ok, text) = self.try_run(line);
        assert!(!is_ok && expected.iter().all(|words| text.contains(words)), "{line} lacks {expected:?}: {text}");
        text
    }

    fn check_value(&self, value: &str) {
        let text = self.wait_for("etcdsh get key");
        assert!(text.contains(&format!("value {value} ")), "{text}");
    }

    fn forget_cluster(&self) {
        self.run("rm -r ~/.config/etcdsh ~/.local/state/etcdsh");
    }

    /// Runs `doctor`, and the first two commands of its next step.
    fn follow_doctor(&self, diagnosis: &[&str]) {
        let screen = self.expect_failure(DOCTOR, diagnosis);
        let (_, next) = screen.split_once("Next: ").unwrap();

        for command in next.split('`').filter(|part| part.starts_with("etcdsh ")).take(2) {
            self.run(&command.replace("LOCATION", "backups"));
        }
        self.run("etcdsh health");
    }

    fn remove(self) {
        self.run("docker-compose down --timeout 0");
        self.forget_cluster();
    }
}

fn boot_with_etcdsh() -> OperatorMachine {
    let operator = boot_docker_host();
    let mut copy = operator.command("cp");
    let copied = ProgramOutput::run(copy.arg(find_program("etcdsh")).arg("machines/1/root/opt/kit"));
    assert!(copied.status.success(), "{copied:?}");
    operator
}

fn follow_recreated_container(project: &Project<'_>) {
    assert!(project.run("etcdsh setting list").contains("auto-compaction-retention = 1000"));
    project.expect_failure("etcdsh setting set max-wals=7", &["ETCD_MAX_WALS=7", "Compose file"]);

    project.run("docker rm --force vectors-etcd");
    project.expect_failure(DOCTOR, &["the container vectors-etcd does not exist", "docker compose up --no-start"]);
    project.expect_failure("etcdsh cluster recover", &["member_unknown"]);

    // Another etcd gets the old address.
    project.run(
        "docker run --detach --name bare --network single_default localhost/etcd etcd --data-dir /data \
         --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://bare:2379",
    );
    project.run("docker-compose up -d");
    project.check_value("saved");
}

fn refuse_data_outside_a_volume(project: &Project<'_>) {
    let read_start = || project.run("docker inspect --format '{{.State.StartedAt}} {{.State.Status}}' bare");
    let before = read_start();

    project.run("etcdsh profile init bare --container bare");
    let refusal =
        project.expect_failure("etcdsh setting set max-wals=7 --profile bare", &["help: first move the data"]);
    assert!(refusal.contains("docs/guides/docker.md"), "{refusal}");
    project.run("etcdsh health --profile bare; etcdsh snapshot save bare.db --profile bare");
    let restore = "etcdsh restore cluster bare.db --allow cluster_serves --profile bare";
    project.expect_failure(restore, &["host_unsupported", "outside a volume", "docker start bare"]);

    assert_eq!(read_start(), before);
    project.run("docker rm --force bare");
}

fn repair_corrupt_database(project: &Project<'_>) {
    // After a restore, the WAL alone no longer has all data.
    project.run("etcdsh snapshot save first.db; etcdsh restore cluster first.db --allow cluster_serves");
    project.run("etcdsh backup run backups; etcdsh put key later");
    project.forget_cluster();
    project.run(&format!("docker-compose stop; (cd volumes/etcd; {CORRUPT_META_PAGES}); docker start vectors-etcd"));
    project.run("docker wait vectors-etcd");

    project.follow_doctor(&["its database is corrupt"]);
    project.check_value("later");
}

fn repair_lost_quorum(project: &Project<'_>) {
    project.forget_cluster();
    project.run("docker-compose stop b c; cd /var/lib/docker/volumes; rm -r three_b/_data/member");
    project.run(&format!("cd /var/lib/docker/volumes/three_c/_data; {CORRUPT_META_PAGES}; docker start three_c_1"));
    project.wait_for("test $(docker inspect --format '{{.RestartCount}}' three_c_1) -gt 3");

    project.follow_doctor(&["its database is corrupt"]);
    project.check_value("saved");
}

fn replace_and_recreate_members(project: &Project<'_>) {
    project.run("docker stop three_b_1; rm -r /var/lib/docker/volumes/three_b/_data/member");
    project.run("etcdsh member replace b");

    project.run("docker rm --force three_c_1");
    let screen = project.expect_failure(DOCTOR, &["three_c_1 does not exist"]);
    assert_eq!(screen.matches("docker compose up --no-start").count(), 1, "{screen}");
    project.run("docker-compose up --no-start --no-deps c; etcdsh cluster recover");
    project.wait_for("etcdsh health");
}

/// The file has an edit that was not applied, so a Compose command for all services would recreate the others.
fn keep_serving_members(project: &Project<'_>) {
    let read_others = || project.run("docker inspect --format '{{.Id}} {{.State.StartedAt}}' three_a_1 three_b_1");
    let before = read_others();
    project.run("sed -i 's/command: etcd/command: etcd --max-wals 7/' docker-compose.yml; docker rm --force three_c_1");

    let screen = project.expect_failure(&format!("mv ~/.config/etcdsh ~/kept; {DOCTOR}"), &["c has no container"]);
    for command in screen.split('`').filter(|part| part.starts_with("docker compose")) {
        project.run(&command.replace("docker compose", "docker-compose").replace("SERVICE", "c"));
    }
    assert_eq!(read_others(), before);

    project.run("mv ~/kept ~/.config/etcdsh; etcdsh cluster recover");
    project.wait_for("etcdsh health");
}

/// Follows the guide that `doctor` refers to, without a profile.
fn keep_data_outside_a_volume(operator: &OperatorMachine) {
    let project = Project::start(operator, "bare");
    project.forget_cluster();

    let screen = project.expect_failure(DOCTOR, &["outside a volume", "url_only_local"]);
    for remedy in screen.split("Remedy: ").skip(1) {
        assert!(remedy.contains("move the data into a named volume") && !remedy.contains("docker stop"), "{remedy}");
    }

    let guide = read_page("docs/guides/docker.md");
    let (_, section) = guide.split_once("## Moving the data into a volume").unwrap();
    let script = section.split("```").nth(1).unwrap().trim_start_matches("sh");
    for line in script.lines().filter(|line| !line.is_empty()) {
        if line.starts_with('#') {
            project.run("echo '    volumes: [./data:/data]' >>docker-compose.yml");
        } else {
            project.run(&line.replace("sudo ", "").replace("docker compose", "docker-compose"));
        }
    }
    project.check_value("saved");
    project.remove();
}

fn name_lack_of_memory(project: &Project<'_>) {
    let address = "$(docker inspect --format '{{.NetworkSettings.Networks.three_default.IPAddress}}' three_a_1)";
    project.run(&format!(
        "for n in $(seq 20); do head -c 1000000 /dev/zero | tr '\\0' v | \
         etcdctl --endpoints {address}:2379 put large$n; done"
    ));
    project
        .run("docker stop three_a_1; docker update --memory 12m --memory-swap 12m three_a_1; docker start three_a_1");
    project.wait_for("test $(docker inspect --format '{{.RestartCount}}' three_a_1) -gt 3");

    project.expect_failure(DOCTOR, &["restart loop", "Docker counts", "killed for lack of memory", "mem_limit of"]);
}

#[test]
#[ignore = "slow"]
fn outages_in_compose_are_named_and_repaired() {
    let operator = boot_with_etcdsh();
    let single = Project::start(&operator, "single");
    follow_recreated_container(&single);
    refuse_data_outside_a_volume(&single);
    repair_corrupt_database(&single);
    single.remove();

    keep_data_outside_a_volume(&operator);

    let three = Project::start(&operator, "three");
    repair_lost_quorum(&three);
    replace_and_recreate_members(&three);
    keep_serving_members(&three);
    name_lack_of_memory(&three);
}

/// The project has a bind mount that only its group lets etcd write to.
#[test]
#[ignore = "slow"]
fn user_on_a_directory_of_root_is_restored_and_replaced() {
    let operator = boot_with_etcdsh();
    operator.run_shell(1, "install -d -m 775 /srv/a /srv/b /srv/c");
    let project = Project::start(&operator, "owners");

    project.run("etcdsh snapshot save saved.db; etcdsh put key undone");
    project.run("etcdsh restore cluster saved.db --allow cluster_serves");
    project.check_value("saved");

    // Neither a process nor data show the user.
    project.run("docker stop owners_b_1; rm -r /srv/b/member*; etcdsh member replace b");
    project.run("chmod 755 /srv/c");
    let refusal = project.expect_failure("etcdsh member replace c --allow member_healthy", &["host_data_dir"]);
    project.run(refusal.split('`').find(|part| part.starts_with("chown")).unwrap());
    project.run("etcdsh member replace c --allow member_healthy; etcdsh health");

    assert_eq!(project.run("stat -c %u /srv/[ab] /srv/*/member"), "0 0 1001 1001 1001");
    project.check_value("saved");
}

#[test]
fn one_file_words_the_recreation_of_containers() {
    let is_checked = |path: &std::path::Path| !is_test_file(path) && !path.ends_with("platform/recreation.rs");
    for (path, text) in read_product_sources().into_iter().filter(|(path, _)| is_checked(path)) {
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let recreates = ["compose up", "recreate one container"].iter().any(|words| line.contains(words));
            assert!(!recreates, "{} has to use ContainerStorage: {line}", path.display());
        }
    }
}
