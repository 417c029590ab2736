use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Error;
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::obstacles::ContainerObstacle;
use super::*;
use crate::platform::ContainerStorage;
use crate::process::supervisor::{ProcessEnding, parse_time};

/// The fields that matter of what Docker 20.10 prints for tests/machines/compose/single.yml.
const INSPECTION: &str = r#"[{
    "Id": "3940310c4255423268d2318be0f73bc3d2b7d329913c47e8843dd3dc2f270c8e",
    "Name": "/vectors-etcd",
    "Path": "etcd",
    "Args": ["-advertise-client-urls=http://127.0.0.1:2379", "-listen-client-urls", "http://0.0.0.0:2379", "--data-dir", "/etcd"],
    "State": {
        "Status": "running", "Running": true, "Paused": false, "Restarting": false, "OOMKilled": false, "Pid": 349,
        "ExitCode": 0, "Error": "", "StartedAt": "2027-01-03T13:44:30.123445919Z", "FinishedAt": "0001-01-01T00:00:00Z"
    },
    "RestartCount": 0,
    "HostConfig": {
        "NetworkMode": "one_default", "PortBindings": {}, "RestartPolicy": {"Name": "", "MaximumRetryCount": 0},
        "AutoRemove": false
    },
    "Mounts": [{"Type": "bind", "Source": "/srv/one/volumes/etcd", "Destination": "/etcd", "Mode": "rw", "RW": true}],
    "Config": {
        "Hostname": "3940310c4255", "User": "0", "Image": "localhost/etcd", "WorkingDir": "", "Entrypoint": null,
        "Env": ["ETCD_AUTO_COMPACTION_MODE=revision", "ETCD_AUTO_COMPACTION_RETENTION=1000", "PATH=/usr/local/bin"],
        "Labels": {"com.docker.compose.project": "one", "com.docker.compose.service": "etcd"}
    },
    "NetworkSettings": {
        "Ports": {},
        "Networks": {"one_default": {"Aliases": ["3940310c4255", "etcd"], "IPAddress": "172.18.0.2", "GlobalIPv6Address": ""}}
    }
}]"#;
const BITNAMI: &str = "/opt/bitnami/scripts/etcd/entrypoint.sh /opt/bitnami/scripts/etcd/run.sh";

fn merge(into: &mut Json, patch: Json) {
    match patch {
        Json::Object(fields) => fields.into_iter().for_each(|(name, value)| merge(&mut into[name], value)),
        other => *into = other,
    }
}

fn build_container(patch: Json) -> Container {
    let mut container = parse_containers(INSPECTION).unwrap().remove(0);
    merge(&mut container.0, patch);
    container
}

fn build_running(command: &str, variables: &[&str]) -> Container {
    let words = shell_words::split(command).unwrap();
    build_container(json!({ "Path": words[0], "Args": words[1..], "Config": { "Env": variables } }))
}

fn split(script: &str) -> Vec<String> {
    script.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn only_a_container_with_a_process_has_an_address() {
    let running = build_container(json!({}));
    assert_eq!((running.name(), running.pid()), ("vectors-etcd", Some(349)));
    assert_eq!(running.address(), "172.18.0.2".parse().ok());
    assert_eq!(running.list_fixed_ports(2379), []);

    let restarting = build_container(json!({ "State": { "Restarting": true, "Pid": 0 } }));
    assert!(restarting.is_running());
    assert_eq!(restarting.address(), None);

    let ports = json!({ "2379/tcp": [{ "HostIp": "", "HostPort": "12379" }] });
    let stopped = build_container(json!({ "State": { "Running": false }, "HostConfig": { "PortBindings": ports } }));
    assert_eq!((stopped.address(), stopped.list_fixed_ports(2379)), (None, vec![("", 12379)]));
}

#[test]
fn the_beginning_of_an_id_is_no_name() {
    assert!(select_named(parse_containers(INSPECTION).unwrap(), "39").is_none());
}

#[rstest]
#[case::one_dash("etcd -name a -data-dir=/etcd/a", &[], "", Some("/etcd/a"))]
#[case::variable("etcd", &["ETCD_DATA_DIR=/etcd/"], "", Some("/etcd"))]
#[case::default("/usr/local/bin/etcd --name=a", &[], "", Some("a.etcd"))]
#[case::shell("sh -c 'sleep 1; exec etcd --data-dir \"$D\"; echo'", &["D=/etcd/d"], "", Some("/etcd/d"))]
#[case::unresolved("sh -c 'etcd --data-dir /etcd/$(hostname)'", &[], "", None)]
#[case::host_name("sh -c 'etcd --data-dir /etcd/$HOSTNAME'", &[], "", Some("/etcd/3940310c4255"))]
#[case::script("/start.sh", &["ETCD_DATA_DIR=/no"], "set -e ; exec etcd --data-dir /etcd/s ;", Some("/etcd/s"))]
#[case::passed_on("/start.sh --data-dir=/etcd/p", &[], "exec etcd $@", Some("/etcd/p"))]
#[case::hidden("/launcher", &[], "", None)]
#[case::bitnami(BITNAMI, &[], "", Some("/bitnami/etcd/data"))]
#[case::overwritten(BITNAMI, &["ETCD_DATA_DIR=/etcd"], "", Some("/bitnami/etcd/data"))]
#[case::own_command("/opt/bitnami/scripts/etcd/entrypoint.sh etcd", &[], "", Some("/bitnami/etcd/data"))]
fn data_dir_is_certain_or_unknown(
    #[case] command: &str,
    #[case] variables: &[&str],
    #[case] script: &str,
    #[case] expected: Option<&str>,
) {
    let container = build_running(command, variables);
    assert_eq!(container.find_data_dir(&container.parse_settings(&split(script))).ok().as_deref(), expected);
}

#[rstest]
#[case::no_file(&[], "", Some("/bitnami/etcd/data"))]
#[case::file(&[], "name: a\ndata-dir: /etcd/a\n", Some("/etcd/a"))]
#[case::file_without_directory(&[], "name: a\n", None)]
#[case::file_not_yet_written(&["ETCD_CFG_NAME=a"], "", None)]
fn config_file_of_bitnami_replaces_its_variables(
    #[case] variables: &[&str],
    #[case] text: &str,
    #[case] expected: Option<&str>,
) {
    let container = build_running(BITNAMI, variables);
    let mut settings = container.start_settings();

    container.add_bitnami_config(&mut settings, text);

    assert_eq!(container.find_data_dir(&settings).ok().as_deref(), expected);
}

#[rstest]
#[case::started(BITNAMI, "PID COMMAND\n349 etcd\n", Some("349"))]
#[case::trial(BITNAMI, "PID COMMAND\n349 entrypoint.sh\n350 setup.sh\n360 etcd\n", None)]
#[case::other_script("/setup.sh", "PID COMMAND\n349 setup.sh\n360 etcd\n", Some("360"))]
fn trial_start_of_bitnami_does_not_count(#[case] command: &str, #[case] table: &str, #[case] expected: Option<&str>) {
    assert_eq!(build_running(command, &[]).find_etcd_pid(table), expected);
}

#[rstest]
#[case::published("127.0.0.1:12379", None, "default", true)]
#[case::former_port("127.0.0.1:2379", None, "default", false)]
#[case::former_port_over_ssh("node1:2379", Some("root@node1"), "default", false)]
#[case::own_name("vectors-etcd:2379", None, "default", true)]
#[case::own_address("172.18.0.2:2379", None, "default", true)]
#[case::tunnel("127.0.0.1:2379", Some("root@node1"), "default", true)]
#[case::network_of_the_host("127.0.0.1:2379", None, "host", true)]
fn endpoint_on_the_host_must_be_published(
    #[case] endpoint: &str,
    #[case] host: Option<&str>,
    #[case] network: &str,
    #[case] is_accepted: bool,
) {
    let ports = json!({ "2379/tcp": [{ "HostIp": "", "HostPort": "12379" }] });
    let container = build_container(json!({ "HostConfig": { "NetworkMode": network, "PortBindings": ports } }));
    let machine = HostMachine::for_test(&CallerDirs::from_env("/".into(), |_| None), host);

    let checked = container.check_endpoint(&Endpoint::parse(endpoint, false).unwrap(), &machine);

    assert_eq!(checked.is_ok(), is_accepted, "{checked:?}");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn equal_queries_run_once() {
    let machine = HostMachine::for_test(&CallerDirs::from_env("/".into(), |_| None), None);
    let queries = SharedQueries::default();
    let words = ["head", "-c", "16", "/dev/urandom"];
    let run = async |scope: &str, age: Duration| queries.run(&machine, &words, scope, age).await.unwrap();

    let (first, second) = tokio::join!(run("a", Duration::MAX), run("a", Duration::MAX));

    assert_eq!(second, first);
    assert_ne!(run("b", Duration::MAX).await, first);
    assert_ne!(run("a", Duration::ZERO).await, first);
}

#[rstest]
#[case::bind("/etcd/a", json!(null), Ok("/srv/etcd/a"))]
#[case::volume("/data", json!({ "Driver": "local", "Options": null }), Ok("/var/lib/docker/volumes/v/_data"))]
#[case::bound_volume("/data/a", json!({ "Driver": "local", "Options": { "o": "bind", "device": "/mnt/" } }), Ok("/mnt/a"))]
#[case::nfs("/data", json!({ "Driver": "local", "Options": { "o": "addr=n", "device": ":/e" } }), Err("no plain directory"))]
#[case::plugin("/data", json!({ "Driver": "other" }), Err("no plain directory"))]
#[case::image("default.etcd", json!(null), Err("keeps /default.etcd outside a volume"))]
#[case::similar_name("/etcd-data", json!(null), Err("outside a volume"))]
#[case::tmpfs("/etcd/memory", json!(null), Err("outside a volume"))]
fn directories_are_mapped_to_the_host(#[case] dir: &str, #[case] volume: Json, #[case] expected: Result<&str, &str>) {
    let container = build_container(json!({
        "HostConfig": { "Tmpfs": { "/etcd/memory": "" } },
        "Mounts": [
            { "Type": "bind", "Source": "/srv/etcd", "Destination": "/etcd" },
            { "Type": "volume", "Name": "v", "Source": "/var/lib/docker/volumes/v/_data", "Destination": "/data" },
        ],
    }));

    match (container.map_dir(dir, &volume), expected) {
        (Err(obstacle), Err(words)) => assert!(obstacle.to_string().contains(words), "{obstacle}"),
        (mapped, _) => assert_eq!(mapped.ok().as_deref(), expected.ok()),
    }
}

#[rstest]
#[case::plain("etcd --data-dir=/etcd", &[], "", false)]
#[case::only_member(BITNAMI, &["ETCD_DISASTER_RECOVERY=yes", "ETCD_INITIAL_CLUSTER=a=http://a:2380"], "", false)]
#[case::cluster(BITNAMI, &["ETCD_INITIAL_CLUSTER=a=http://a:2380,b=http://b:2380"], "", true)]
#[case::other_separator(BITNAMI, &["ETCD_INITIAL_CLUSTER=a b"], "", true)]
#[case::members_in_a_file(BITNAMI, &["ETCD_INITIAL_CLUSTER_FILE=/run/secrets/members"], "", true)]
#[case::fills_only_an_empty_directory(BITNAMI, &["ETCD_START_FROM_SNAPSHOT=yes"], "", false)]
#[case::relative_data("sh -c 'rm -rf /a.etcd; etcd --name a'", &[], "", true)]
#[case::relative_path("sh -c 'cd /etcd && rm -r member; etcd --data-dir=/etcd'", &[], "", true)]
#[case::other_relative_path("sh -c 'rm -f ready; etcd --data-dir=/etcd'", &[], "", false)]
#[case::shell("sh -c 'rm -rf /etcd/* && etcd --data-dir=/etcd'", &[], "", true)]
#[case::other_file("sh -c 'rm -f /tmp/ready; etcd --data-dir /etcd'", &[], "", false)]
#[case::script("/start.sh", &["ETCD_DATA_DIR=/etcd"], "check || /bin/rm -r /etcd/member/wal ; etcd", true)]
#[case::variable("/start.sh", &["ETCD_DATA_DIR=/etcd"], "rm -rf ${data_dir:?} ; etcd", true)]
fn scripts_that_can_delete_data_are_refused(
    #[case] command: &str,
    #[case] variables: &[&str],
    #[case] script: &str,
    #[case] is_refused: bool,
) {
    let container = build_running(command, variables);
    let checked = container.check_lifecycle(&container.start_settings(), &split(script));
    assert_eq!(matches!(checked, Err(ContainerObstacle::DeletingScript { .. })), is_refused, "{checked:?}");
}

#[rstest]
#[case(json!({ "HostConfig": { "AutoRemove": true } }))]
#[case(json!({ "Config": { "Labels": { "com.docker.swarm.service.id": "s" } } }))]
fn containers_that_do_not_outlast_a_stop_are_refused(#[case] patch: Json) {
    let container = build_container(patch);
    let obstacle = container.check_lifecycle(&container.start_settings(), &[]).unwrap_err();
    assert_eq!(Error::from(obstacle).code(), codes::HOST_UNSUPPORTED);
}

#[rstest]
#[case::crash(0, 2, false, "", Some(ProcessEnding::Exited(Some(2))))]
#[case::memory(0, 137, true, "", Some(ProcessEnding::OutOfMemory))]
#[case::killed(0, 137, false, "start kill die", Some(ProcessEnding::Signal(9)))]
#[case::stopped(0, 137, false, "start kill kill die unmount stop", None)]
#[case::rebooted(0, 255, false, "", None)]
#[case::next_process(349, 0, false, "start oom die start die start", Some(ProcessEnding::Exited(Some(1))))]
#[case::next_after_memory(349, 0, false, "start oom die start top", Some(ProcessEnding::OutOfMemory))]
#[case::forgotten(349, 0, false, "", Some(ProcessEnding::Unknown))]
fn last_exit_comes_from_the_state_or_the_events(
    #[case] pid: u32,
    #[case] code: i64,
    #[case] is_out_of_memory: bool,
    #[case] actions: &str,
    #[case] expected: Option<ProcessEnding>,
) {
    let end = "2027-01-03T13:44:34.021561831Z";
    let container = build_container(json!({
        "State": { "Running": pid != 0, "Pid": pid, "ExitCode": code, "OOMKilled": is_out_of_memory, "FinishedAt": end },
    }));
    let build_event = |action| json!({ "Action": action, "Actor": { "Attributes": { "exitCode": "1" } } }).to_string();
    let events: Vec<_> = actions.split_whitespace().map(build_event).collect();

    let found = container.find_last_ending(&events.join("\n"), parse_time(end).unwrap());

    assert_eq!(found.map(|(ending, _)| ending), expected);
}

#[test]
fn a_stopped_container_is_in_no_restart_loop() {
    let may_loop = |is_restarting: bool| {
        let state = json!({ "Running": is_restarting, "Restarting": is_restarting, "Pid": 0 });
        build_container(json!({ "RestartCount": 5, "State": state })).build_report(Duration::ZERO).may_be_looping()
    };
    assert_eq!([true, false].map(may_loop), [true, false]);
}

#[rstest]
#[case::bind("/etcd/a", ContainerStorage::Lasting)]
#[case::named("/data", ContainerStorage::Lasting)]
#[case::anonymous("/image/a", ContainerStorage::AnonymousVolume { dir: "/image".to_owned() })]
#[case::none("/other", ContainerStorage::NoVolume { container: "vectors-etcd".to_owned(), dir: "/other".to_owned() })]
fn storage_follows_from_the_mounts(#[case] dir: &str, #[case] expected: ContainerStorage) {
    let container = build_container(json!({ "Mounts": [
        { "Type": "bind", "Source": "/srv/etcd", "Destination": "/etcd" },
        { "Type": "volume", "Name": "v", "Source": "/volumes/v", "Destination": "/data" },
        { "Type": "volume", "Name": "a".repeat(64), "Source": "/volumes/a", "Destination": "/image" },
    ]}));
    assert_eq!(container.find_dir_storage(dir), expected);
}
