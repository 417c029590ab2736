//! Parsing the output of systemctl, and finding the settings of etcd that apply.

use rstest::rstest;

use super::overrides::{find_conflict, find_file_override, find_hidden_flag, find_own_settings};
use super::*;

fn unit_state(text: &str) -> UnitState {
    UnitState::parse(text)
}

/// Returns the settings of a unit with these arguments of etcd, more properties, and environment files.
fn parse_settings(arguments: &str, properties: &str, files: &[&str]) -> EtcdSettings {
    let mut unit = unit_state(&format!("ExecStart={{ argv[]=/usr/bin/etcd {arguments} ; pid=7 }}\n{properties}"));
    unit.env_texts = files.iter().map(|text| ("/x.env".to_owned(), (*text).to_owned())).collect();
    unit.parse_settings().map_dirs(|dir| unit.host_path(dir))
}

/// Returns the name, the data directory and the WAL directory.
fn name_and_dirs(settings: &EtcdSettings) -> [Option<&str>; 3] {
    [settings.literal_value("name"), settings.find_dir("data-dir"), settings.find_dir("wal-dir")]
}

#[test]
fn unit_properties_are_parsed() {
    let unit_state = unit_state(
        "ExecStart={ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd --name infra1 $ARGS ; ignore_errors=no ; pid=7 }
         EnvironmentFiles=/run/x.env (ignore_errors=yes)
         EnvironmentFiles=/etc/default/etcd (ignore_errors=yes)
         EnvironmentFiles=/run/x.env (ignore_errors=no)
         MainPID=7
         ActiveState=active
         SubState=running",
    );
    assert_eq!(unit_state.command_line(), ["/usr/bin/etcd", "--name", "infra1", "$ARGS"]);
    assert_eq!(unit_state.env_files(), ["/etc/default/etcd", "/run/x.env"]);
    assert_eq!(
        (unit_state.main_pid(), unit_state.describe_state(), unit_state.process_state()),
        ("7", "active (running)".to_owned(), HostProcessState::Running)
    );
    assert_eq!(parse_version("etcd Version: 3.6.16\nGit SHA: 0\n").as_deref(), Some("3.6.16"));
}

#[test]
fn flag_overrides_files_and_later_file_overrides_earlier() {
    let own = "Environment=ETCD_NAME=a ETCD_WAL_DIR=/one";
    let files = ["ETCD_WAL_DIR=/two\nETCD_DATA_DIR=/other", ""];
    let flagged = parse_settings("--name=$ETCD_NAME --data-dir /data", own, &files);
    assert_eq!(name_and_dirs(&flagged), ["a", "/data", "/two"].map(Some));
    assert_eq!(name_and_dirs(&parse_settings("", own, &files)), ["a", "/other", "/two"].map(Some));
}

#[test]
fn flags_inside_variables_are_expanded() {
    let files = ["ETCD_NAME=a\nDAEMON_ARGS=\"--name b --data-dir=/data\"\n"];
    let dirs = |line: &str| parse_settings(line, "", &files).find_dir("data-dir").map(str::to_owned);
    assert_eq!(dirs("$DAEMON_ARGS").as_deref(), Some("/data"));
    assert_eq!(dirs("--data-dir=/var/${ETCD_NAME}.etcd").as_deref(), Some("/var/a.etcd"));
    // Values that cannot be resolved count as unset.
    assert_eq!(
        ["--data-dir=/var/${HOST}", "--data-dir=/var/$(hostname)", "--data-dir=a.etcd"].map(dirs),
        [const { None }; 3]
    );
}

#[test]
fn config_file_replaces_flags_and_variables() {
    let arguments = "--config-file=/c --name=b --data-dir=/x --force-new-cluster";
    let mut settings = parse_settings(arguments, "Environment=ETCD_WAL_DIR=/w", &[]);
    settings.add_config_file("/c", "\u{feff}name: a\r\n");
    assert_eq!((name_and_dirs(&settings), settings.forces_new_cluster()), ([Some("a"), None, None], false));
}

#[rstest]
#[case("--config-file=etcd.yml", "WorkingDirectory=!/etc/etcd", "/etc/etcd/etcd.yml")]
#[case("--config-file ./etcd.yml", "", "/etcd.yml")]
fn config_file_is_relative_to_the_working_directory(#[case] flag: &str, #[case] property: &str, #[case] path: &str) {
    let unit = unit_state(&format!("ExecStart={{ argv[]=/usr/bin/etcd {flag} ; pid=7 }}\n{property}"));
    assert_eq!(unit.locate_config_file(&unit.parse_settings()).unwrap(), path);
}

#[test]
fn loaded_command_gets_its_quotes_from_the_files() {
    let mut unit = unit_state("ExecStart={ argv[]=/usr/bin/env ETCD_MAX_WALS=3 etcd --cors  --name node1 b ; pid=7 }");
    unit.add_written_words(
        &["/usr/bin/env", "ETCD_MAX_WALS=3", "etcd", "--cors", "", "--name", "%H b"].map(String::from),
    );

    let settings = unit.parse_settings();
    assert_eq!((settings.get("name"), settings.get("max-wals")), (Some("node1 b"), Some("3")));
    assert_eq!(settings.list_problems(None), []);
}

#[test]
fn data_dir_is_mapped_to_host_path() {
    let binds = "BindPaths=/srv/disk:/var/lib/etcd:rbind -/a:/b:rbind\nBindReadOnlyPaths=/in:/b/inner:rbind";
    let dirs = ["/var/lib/etcd", "/var/lib/etcd/x", "/b/c", "/b/inner/c", "/var/lib/etcd2"]
        .map(|dir| parse_settings(&format!("--data-dir={dir}"), binds, &[]).data_dir());
    assert_eq!(dirs, ["/srv/disk", "/srv/disk/x", "/a/c", "/in/c", "/var/lib/etcd2"]);
}

/// The unit is that of RHEL's package. Its variables come from an environment file.
#[test]
fn flags_in_a_shell_command_are_parsed() {
    let line = r#"/bin/bash -c GOMAXPROCS=$(nproc) /usr/bin/etcd --name="${ETCD_NAME}" --data-dir="${ETCD_DATA_DIR}""#;
    let unit = |line: &str| unit_state(&format!("ExecStart={{ path=/bin/bash ; argv[]={line} ; pid=7 }}"));
    assert_eq!(name_and_dirs(&unit(line).parse_settings()), [None; 3]);
    let named = line.replace("${ETCD_NAME}", "a").replace("${ETCD_DATA_DIR}", "/data");
    assert_eq!(name_and_dirs(&unit(&named).parse_settings()), [Some("a"), Some("/data"), None]);
}

#[test]
fn force_new_cluster_is_found_in_a_unit() {
    let forces_new_cluster = |flag: &str, variables: &str| parse_settings(flag, "", &[variables]).forces_new_cluster();
    assert!(forces_new_cluster("--force-new-cluster --name a", "") && forces_new_cluster("--force-new-cluster", ""));
    assert!(forces_new_cluster("", "ETCD_FORCE_NEW_CLUSTER=true"));
    assert!(
        !forces_new_cluster("--force-new-cluster=false", "") && !forces_new_cluster("", "ETCD_FORCE_NEW_CLUSTER=\"\"")
    );
}

#[rstest]
#[case("inactive", "dead", "0", HostProcessState::Stopped)]
#[case("failed", "failed", "0", HostProcessState::Stopped)]
#[case("activating", "auto-restart", "0", HostProcessState::Running)]
#[case("activating", "start", "12", HostProcessState::Running)]
#[case("deactivating", "stop-sigterm", "12", HostProcessState::Running)]
#[case("failed", "failed", "12", HostProcessState::Running)]
#[case("", "", "0", HostProcessState::Unknown)]
fn process_status_follows_the_unit_state(
    #[case] active: &str,
    #[case] sub: &str,
    #[case] pid: &str,
    #[case] process: HostProcessState,
) {
    assert_eq!(unit_state(&format!("ActiveState={active}\nSubState={sub}\nMainPID={pid}")).process_state(), process);
}

#[test]
fn unit_with_queued_job_counts_as_running() {
    let waits =
        |job: &str| unit_state(&format!("ActiveState=inactive\nSubState=dead\nMainPID=0\nJob={job}")).process_state();
    assert_eq!((waits("32"), waits("")), (HostProcessState::Running, HostProcessState::Stopped));
}

#[rstest]
#[case("ETCD_NAME=a ETCD_DATA_DIR=/x ETCD_DEBUG=true", Some("/x"))]
#[case("\"ETCD_DATA_DIR=/my data\" ETCD_NAME=a", Some("/my data"))]
#[case("MY_ETCD_DATA_DIR=/y", None)]
fn variable_is_found_in_systemd_property(#[case] shown: &str, #[case] dir: Option<&str>) {
    assert_eq!(parse_settings("", &format!("Environment={shown}"), &[]).get("data-dir"), dir);
}

#[rstest]
#[case("ETCD_NAME=a\nETCD_INITIAL_CLUSTER=\"a=http://a:1\"\nETCD_INITIAL_CLUSTER_STATE=new", None)]
#[case("# DAEMON_ARGS=\"--initial-cluster=a\"\n", None)]
#[case("DAEMON_ARGS=\"--initial-cluster-token=x\"", None)]
#[case("DAEMON_ARGS=\"--data-dir /x --initial-cluster a=b\"", Some("--initial-cluster"))]
#[case("DAEMON_ARGS=\"--name=a\"", Some("--name=a"))]
#[case("DAEMON_ARGS=--config-file=/x", Some("--config-file=/x"))]
#[case("DAEMON_ARGS=\"--discovery-srv a.test\"", Some("--discovery-srv"))]
#[case("ETCD_NAME=a ETCD_CONFIG_FILE=/x", Some("ETCD_CONFIG_FILE=/x"))]
fn flag_inside_a_variable_is_found(#[case] text: &str, #[case] found: Option<&str>) {
    assert_eq!(find_hidden_flag(text), found);
}

#[rstest]
#[case("#!/bin/sh\n. /etc/etcd.env\nexec etcd\n", Some(". /etc/etcd.env"))]
#[case("#!/bin/sh\ndocker run --env-file=/etc/etcd.env etcd\n", Some("docker run"))]
#[case("#!/bin/sh\n# no --initial-cluster\nexec /usr/bin/etcd \"$@\"\n", None)]
fn script_with_own_settings_is_found(#[case] script: &str, #[case] found: Option<&str>) {
    assert_eq!(find_own_settings(script), found);
}

#[rstest]
#[case("etcd --data-dir=/x", None)]
#[case("etcd --name=infra1 --initial-cluster-state=existing", None)]
#[case("etcd --initial-cluster=$ETCD_INITIAL_CLUSTER", Some(("initial-cluster", "$ETCD_INITIAL_CLUSTER")))]
#[case("etcd --name=infra2", Some(("name", "infra2")))]
#[case("etcd --initial-cluster-state new", Some(("initial-cluster-state", "new")))]
#[case("etcd --initial-cluster=infra1=http://a:1", Some(("initial-cluster", "infra1=http://a:1")))]
fn conflicting_flag_is_found_without_configuration(
    #[case] line: &str,
    #[case] found: Option<(&'static str, &'static str)>,
) {
    assert_eq!(
        find_conflict(&line.split(' ').collect::<Vec<_>>(), "infra1", None),
        found.map(|(flag, value)| (flag, value.to_owned()))
    );
}

#[rstest]
#[case("etcd --initial-cluster=infra1=http://a:1 --initial-advertise-peer-urls=http://a:1", None)]
#[case("etcd --initial-advertise-peer-urls=http://b:1", Some(("initial-advertise-peer-urls", "http://b:1")))]
fn equal_flags_do_not_conflict(#[case] line: &str, #[case] found: Option<(&'static str, &'static str)>) {
    let with = StartConfiguration {
        name: "infra1".to_owned(),
        initial_cluster: "infra1=http://a:1".to_owned(),
        peer_urls: vec!["http://a:1".to_owned()],
    };
    assert_eq!(
        find_conflict(&line.split(' ').collect::<Vec<_>>(), "infra1", Some(&with)),
        found.map(|(flag, value)| (flag, value.to_owned()))
    );
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[rstest]
#[case("docker run -v /srv/etcd:/data:Z --volume=/c:/certs:ro img", &[("/srv/etcd", "/data"), ("/c", "/certs")])]
#[case("docker run --mount type=bind,source=/srv/etcd,destination=/data img", &[("/srv/etcd", "/data")])]
#[case("etcd -v /a:/b", &[])]
fn container_volumes_are_parsed(#[case] line: &str, #[case] found: &[(&str, &str)]) {
    assert_eq!(parse_volumes(&words(line)), found);
}

#[rstest]
#[case("#!/bin/sh\n. /etc/etcd.env\nexec etcd --initial-cluster \"$ETCD_INITIAL_CLUSTER\"", None)]
#[case("#!/bin/sh\n. /etc/etcd.env\nexec etcd --initial-cluster-state new", Some("--initial-cluster-state=new"))]
#[case("docker run --name=etcd1 --env-file /e -e ETCD_NAME=a img etcd", None)]
#[case("docker run --env-file /e -e ETCD_INITIAL_CLUSTER_STATE=new img etcd", Some("ETCD_INITIAL_CLUSTER_STATE=new"))]
fn override_of_env_file_is_found(#[case] script: &str, #[case] found: Option<&str>) {
    assert_eq!(find_file_override(script).as_deref(), found);
}
