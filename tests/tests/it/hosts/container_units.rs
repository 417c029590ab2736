//! Units that start etcd in a container or with a script, and units with triggers.

use std::process::{Command, Stdio};

use etcdsh_core::host::{HostProcessState, JoinMethod};
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{TestCluster, wait_until, without_tls};

use super::systemd_unit::{SystemdUnit, etcd_command};
use etcdsh_tests::failures::CaseTable;

#[test]
fn containers_and_scripts_are_checked_without_a_start() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    let home = unit.machine_dir().to_string_lossy().into_owned();
    let bare = unit.blocking_host("join = \"settings\"");
    let own = unit.blocking_host(&format!("join = \"settings\"\nenv_file = \"{home}/join.env\""));
    let mut table = CaseTable::default();
    // The container has another name and another data directory than the machine.
    let run = |more: &str| {
        let command =
            format!("docker run --name etcd --env-file={home}/join.env -v {home}/data:/data{more} img:1 /etcd");
        unit.write_file("command", &format!("{command} --data-dir=/data --name=infra4"));
    };
    run("");
    own.check_profile_dirs().unwrap();
    own.check_preflight(None).unwrap();
    table.add_error("no env_file", &bare.check_preflight(None).unwrap_err(), "env_file");
    run(" -e ETCD_INITIAL_CLUSTER_STATE=new");
    table.add_error("variable", &own.check_preflight(None).unwrap_err(), "ETCD_INITIAL_CLUSTER_STATE=new");
    unit.write_file("command", "docker compose up");
    table.add_error("compose", &bare.check_preflight(None).unwrap_err(), "`docker`");

    let script = format!("{home}/etcd");
    write_program(
        script.as_ref(),
        &format!("#!/bin/sh\n. {home}/join.env\ntouch {home}/started\nexec etcd --name other\n"),
    );
    unit.write_file("command", &script);
    table.add_error("script", &own.check_preflight(None).unwrap_err(), "--name=other");
    assert_eq!(own.etcd_version().unwrap(), None);
    assert!(!unit.machine_dir().join("started").exists());

    unit.write_file("command", &etcd_command(&cluster, unit.machine_dir(), &unit.peer_url).join(" "));
    assert_eq!(bare.etcd_version().unwrap().as_deref(), Some(&*cluster.tools.version));
    unit.write_file("triggers", "etcd.path etcd.timer");
    table.add_error("trigger", &bare.check_preflight(None).unwrap_err(), "systemctl stop etcd.path");
    unit.write_file("triggers", "etcd.timer");
    bare.check_preflight(None).unwrap();
    assert_eq!((unit.count_calls("start"), unit.count_calls("stop")), (0, 0));
    insta::assert_snapshot!(table, @"
    no env_file: host_start_configuration
    variable: host_start_configuration
    compose: host_start_configuration
    script: host_start_configuration, like variable
    trigger: host_triggered
    ");
}

#[test]
fn unit_that_ignores_start_settings_gets_a_join_wal() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    let host = unit.blocking_host("");
    assert_eq!(host.choose_join_method().unwrap(), JoinMethod::Settings);
    assert_eq!(unit.blocking_host("join = \"wal\"").choose_join_method().unwrap(), JoinMethod::Wal);

    let command = unit.read_file("command");
    let script = unit.machine_dir().join("start-etcd");
    for (flags, refusal) in [
        ("--name=infra4 --initial-cluster-state=new", None),
        ("--name=other --initial-cluster-state=new", Some("host_start_configuration")),
        ("--name=infra4 --initial-cluster-state=new --force-new-cluster", Some("host_start_configuration")),
    ] {
        let line = format!("{command} {flags}");
        write_program(&script, &format!("#!/bin/sh\nexec {line}\n"));

        for start in [&line, script.to_str().unwrap()] {
            unit.write_file("command", start);
            assert_eq!(host.choose_join_method().unwrap(), JoinMethod::Wal, "{start} {flags}");
            assert_eq!(host.check_preflight(None).err().map(|error| error.code()), refusal, "{start} {flags}");
        }
    }
}

#[test]
fn a_process_is_found_by_a_link_to_its_data_dir() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let unit = SystemdUnit::new(&cluster, &[]);
    std::fs::create_dir_all(unit.machine_dir().join("data")).unwrap();
    std::os::unix::fs::symlink("data", unit.machine_dir().join("seen")).unwrap();
    let words = etcd_command(&cluster, unit.machine_dir(), &unit.peer_url).join(" ").replace("/data ", "/seen ");
    let mut command = Command::new("env");
    let mut beside = command.args(words.split(' ')).stderr(Stdio::null()).spawn().unwrap();
    let host = unit.blocking_host("");
    wait_until("the process is found", || {
        let process = host.inspect_member().unwrap().process;
        if process == HostProcessState::Running { Ok(()) } else { Err(format!("{process:?}")) }
    });
    assert_eq!(host.stop().unwrap_err().code(), "host_state");
    beside.kill().unwrap();
    beside.wait().unwrap();
}
