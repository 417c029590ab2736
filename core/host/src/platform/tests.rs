use etcdsh_client::profile::{HostOrigin, ReadOnlyHosts};
use rstest::rstest;

use super::*;
use crate::{ExitCause, FailedStart, ProcessEnding, ProcessExit, StartObstacle, SupervisorKind, SupervisorReport};

/// Builds the hosts m1, m2 and so on. A container is named after its member.
fn build_hosts(drivers: &[&str]) -> BTreeMap<String, MemberHost> {
    let mut hosts = BTreeMap::new();
    for (number, driver) in (1..).zip(drivers) {
        let container = format!("app-m{number}-1");
        let settings = match *driver {
            "docker" => vec![("driver", "docker"), ("container", container.as_str())],
            _ => vec![("driver", *driver), ("unit", "etcd"), ("data_dir", "/var/lib/etcd")],
        };
        hosts.insert(format!("m{number}"), MemberHost::from_settings(&settings).unwrap());
    }
    hosts
}

fn build_container_report(ending: ProcessEnding) -> SupervisorReport {
    SupervisorReport {
        kind: SupervisorKind::Docker,
        container: Some("db".to_owned()),
        storage: ContainerStorage::Lasting,
        starts_at_boot: Some(false),
        last_exit: Some(ProcessExit::new(ending, None, &[])),
        ..SupervisorReport::default()
    }
}

fn list_commands(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

#[rstest]
#[case::containers(&["docker", "docker"], "m2", "docker stop app-m2-1")]
#[case::member_without_entry(&["docker"], "m2", "docker stop CONTAINER")]
#[case::container_beside_unit(&["systemd", "docker"], "m2", "docker stop app-m2-1")]
#[case::unit_beside_container(&["docker", "systemd"], "m2", "systemctl stop etcd")]
fn step_fits_the_driver_of_its_member(#[case] drivers: &[&str], #[case] member: &str, #[case] command: &str) {
    let profile = Profile { hosts: Some(HostsConfig::Members(build_hosts(drivers))), ..Profile::default() };
    let container = list_member_containers(&profile).remove(member);

    let step = Platform::from_profile(&profile).describe_for(container.as_deref(), Platform::describe_stop);
    assert_eq!(list_commands(&step), [command]);
}

#[test]
fn discovered_containers_get_the_steps_of_docker() {
    let members = build_hosts(&["docker"]);
    let hosts = ReadOnlyHosts { origin: HostOrigin::Discovery, members, initial_members: Vec::new() };
    let profile = Profile { read_only_hosts: Some(hosts), ..Profile::default() };

    assert_eq!(Platform::from_profile(&profile), Platform::Docker);
    assert_eq!(list_member_containers(&profile)["m1"], "app-m1-1");
}

#[rstest]
#[case(
    ProcessEnding::OutOfMemory,
    &["docker compose up -d --no-deps SERVICE", "docker update --memory SIZE --memory-swap SIZE db"]
)]
#[case(ProcessEnding::Signal(9), &["docker logs --tail 100 db"])]
fn loop_of_a_container_has_commands_of_docker(#[case] ending: ProcessEnding, #[case] commands: &[&str]) {
    assert_eq!(list_commands(&build_container_report(ending).suggest_for_loop()), commands);
}

#[test]
fn container_starts_at_boot_by_its_restart_policy() {
    let report = build_container_report(ProcessEnding::Unknown);
    let repair = report.find_boot_problem().unwrap().repair;

    assert_eq!(list_commands(&repair), ["docker update --restart unless-stopped db"]);
    assert!(SupervisorReport { starts_at_boot: Some(true), ..report }.find_boot_problem().is_none());
}

#[rstest]
#[case(Some(ExitCause::Settings), true)]
#[case(Some(ExitCause::PortInUse), true)]
#[case(None, true)]
#[case(Some(ExitCause::DiskFull), false)]
fn container_is_recreated_if_its_repair_may_edit_it(#[case] cause: Option<ExitCause>, #[case] is_recreated: bool) {
    let obstacles = [build_obstacle(cause)];
    let repair = build_container_report(ProcessEnding::Unknown).describe_repair(&obstacles).unwrap();

    assert_eq!(repair.contains("`docker compose up --no-start"), is_recreated, "{repair}");
    assert_eq!(SupervisorReport::default().describe_repair(&obstacles), obstacles[0].step);
}

fn build_obstacle(cause: Option<ExitCause>) -> StartObstacle {
    match cause {
        Some(cause) => FailedStart::from_cause(cause, String::new()).unwrap().to_obstacle(),
        None => StartObstacle { edits_container: true, ..StartObstacle::new(None, "", "repair it") },
    }
}

/// Lists the steps for a container that has data.
fn list_steps(storage: &ContainerStorage) -> Vec<String> {
    let report = SupervisorReport { storage: storage.clone(), ..build_container_report(ProcessEnding::OutOfMemory) };
    let limits = [ResourceLimit::Memory, ResourceLimit::Cpu, ResourceLimit::OpenFiles];
    let causes = [None, Some(ExitCause::Settings), Some(ExitCause::FileLimit)];
    let recreations =
        [Recreation::Compose, Recreation::ComposeStopped, Recreation::ComposeEdited, Recreation::WithoutCompose];

    let mut steps = vec![report.suggest_for_loop(), report.find_boot_problem().unwrap().repair];
    steps.extend(limits.map(|limit| limit.suggest_raising(Some(&report))));
    steps.extend(causes.map(|cause| report.describe_repair(&[build_obstacle(cause)]).unwrap()));
    steps.extend(recreations.map(|recreation| storage.describe_recreation("edit it", recreation)));
    steps
}

fn build_no_volume() -> ContainerStorage {
    ContainerStorage::NoVolume { container: "db".to_owned(), dir: "/data".to_owned() }
}

#[rstest]
#[case(ContainerStorage::Unknown, "docker inspect CONTAINER")]
#[case(ContainerStorage::AnonymousVolume { dir: "/data".to_owned() }, MOVE_DATA)]
#[case(build_no_volume(), MOVE_DATA)]
#[case(ContainerStorage::combine([ContainerStorage::Lasting, build_no_volume()]), MOVE_DATA)]
#[case(ContainerStorage::combine([build_no_volume(), build_no_volume()]), "docker inspect CONTAINER")]
fn data_are_kept_before_any_recreation(#[case] storage: ContainerStorage, #[case] guard: &str) {
    for step in list_steps(&storage) {
        let recreation =
            ["Compose file", "compose up", "recreate one"].iter().filter_map(|words| step.find(words)).min();
        assert!(step.find(guard).is_some_and(|at| at < recreation.unwrap()), "{step}");
        assert!(!step.contains("docker stop"), "{step}");
    }
}

#[test]
fn compose_commands_leave_other_members_alone() {
    let mut steps = list_steps(&ContainerStorage::Lasting);
    steps.push(Platform::Docker.describe_join());
    steps.extend(build_no_volume().suggest_replacement("m1", &[]));
    for step in steps {
        let mut commands = list_commands(&step).into_iter().filter(|command| command.contains("compose"));
        assert!(commands.all(|command| command.ends_with("--no-deps SERVICE")), "{step}");
    }

    // These do not know the storage, and the container may exist.
    let docker = Platform::Docker;
    for step in
        [docker.suggest_for_missing_entry(""), docker.suggest_for_missing_etcd(), docker.suggest_for_failed_access()]
    {
        assert!(step.contains("--no-start --no-recreate --no-deps SERVICE"), "{step}");
    }
}

#[test]
fn container_names_its_memory_limit_and_its_config_file() {
    let config_file = Some("/srv/etcd.yml".to_owned());
    let report = SupervisorReport {
        memory_limit: Some(40_000_000),
        config_file,
        ..build_container_report(ProcessEnding::OutOfMemory)
    };

    assert!(report.describe_problem().unwrap().contains("mem_limit of 40"));
    assert!(report.describe_repair(&[build_obstacle(Some(ExitCause::Settings))]).unwrap().contains("in /srv/etcd.yml"));
}
