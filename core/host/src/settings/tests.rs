use etcdsh_base::member::StartConfiguration;
use rstest::rstest;

use super::command_line::parse_command_line;
use super::start_values::MARK;
use super::*;
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::EnvDialect::{Shell, Systemd};

fn shown(settings: &[StartSetting]) -> Vec<String> {
    settings.iter().map(|setting| format!("{:?} {}={}", setting.origin, setting.name, setting.value)).collect()
}

#[test]
fn settings_are_parsed_from_flags_environment_and_file() {
    let line = parse_command_line(b"/usr/bin/etcd\0--name=a\0-enable-v2\0--logger\0zap\0--debug\0--data-dir\0/d\0");
    assert_eq!(shown(&line), ["Flag name=a", "Flag enable-v2=", "Flag logger=zap", "Flag debug=", "Flag data-dir=/d"]);
    let environment = EtcdSettings::from_process("etcd\0", Some("PATH=/bin\0ETCD_ENABLE_V2=true\0ETCDCTL_API=3\0"));
    assert_eq!(shown(&environment.all), ["Variable enable-v2=true"]);
    let file =
        "# ours\nname: 'a'\nfeature-gates: \"A=true,B=true\" # both\nclient-transport-security:\n  cert-file: /c\n";
    let mut settings = environment;
    settings.add_config_file("/c", file);
    assert_eq!(shown(&settings.all), ["File cert-file=/c", "File feature-gates=A=true,B=true", "File name=a"]);
}

#[test]
fn process_has_the_last_value_of_a_flag_and_paths_with_blanks() {
    let line = "etcd\0--name\0a\0--data-dir=/my data/\0--name=b\0";
    let settings = EtcdSettings::from_process(line, Some("ETCD_NAME=c\0"));
    assert_eq!((settings.get("name"), &*settings.data_dir()), (Some("b"), "/my data"));
    assert_eq!(EtcdSettings::from_process("etcd\0--name=a\0", None).data_dir(), "a.etcd");
}

#[rstest]
#[case("etcd --name=a", Some("a"))]
#[case("etcd -name=a", Some("a"))]
#[case("etcd --name a --data-dir /x", Some("a"))]
#[case("etcd --name", Some(""))]
#[case("etcd --names=a name=a", None)]
fn flag_value_is_found(#[case] line: &str, #[case] found: Option<&str>) {
    assert_eq!(find_flag(&line.split(' ').collect::<Vec<_>>(), "name").as_deref(), found);
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[rstest]
#[case("/usr/bin/etcd --name docker --data-dir /var/lib/etcd", "/usr/bin/etcd --name docker --data-dir /var/lib/etcd")]
#[case(
    "/usr/bin/docker run --name etcd quay.io/coreos/etcd:v3.6.16 /usr/local/bin/etcd --name a",
    "/usr/local/bin/etcd --name a"
)]
#[case("podman run --name etcd -v /d:/var/lib/etcd --volume=/e:/etcd img:1 etcd --name a", "etcd --name a")]
#[case("docker run --name etcd --env-file=/etc/etcd.env img:1", "")]
#[case("docker start -a etcd", "")]
#[case("docker stop etcd ; docker run --name etcd img:1 etcd --name a", "etcd --name a")]
fn etcd_command_is_found_in_a_container(#[case] line: &str, #[case] own: &str) {
    assert_eq!(etcd_command(&words(line)), words(own));
}

#[rstest]
#[case("ETCD_NAME=a\nETCD_DATA_DIR=\"/var/lib/etcd\"\n", Some("/var/lib/etcd"))]
#[case("ETCD_DATA_DIR=/x\n ETCD_DATA_DIR = '/y'\n", Some("/y"))]
#[case("ETCD_DATA_DIR=/my data/etcd \n", Some("/my data/etcd"))]
#[case("# ETCD_DATA_DIR=/x\nMY_ETCD_DATA_DIR=/y", None)]
fn variable_is_found_in_env_file(#[case] text: &str, #[case] dir: Option<&str>) {
    assert_eq!(EtcdSettings::new(&[], &EnvFile::parse(text, Systemd).variables()).get("data-dir"), dir);
}

fn start() -> StartConfiguration {
    StartConfiguration {
        name: "a".to_owned(),
        initial_cluster: "a=http://a:1,b=http://b:1".to_owned(),
        peer_urls: vec!["http://a:1".to_owned()],
    }
}

#[test]
fn multi_line_value_is_replaced_as_a_whole() {
    let text = "ETCD_INITIAL_CLUSTER=\"a=http://a:1,\\\nb=http://b:1\"\nETCD_LISTEN_CLIENT_URLS=c,\\\nd\n";
    let set = set_in_env_file(text, Systemd, &start().to_variables(), &["etcd"]);
    assert!(set.starts_with(&format!("ETCD_LISTEN_CLIENT_URLS=c,\\\nd\n{MARK}\n")), "{set}");
}

#[test]
fn start_configuration_is_set_in_config_file() {
    let text = "# ours\nname: 'old'\ninitial-cluster: >-\n  a=http://a:1,\n  b=http://c:1\ndata-dir: /x\nclient-transport-security:\n  cert-file: /c\ninitial-cluster-state: new\n";
    let once = set_in_config_file(text, &start().to_variables());
    insta::assert_snapshot!(once, @"
        # ours
        data-dir: /x
        client-transport-security:
          cert-file: /c
        # Written by etcdsh; etcd reads it only while it has no data.
        name: 'a'
        initial-cluster: 'a=http://a:1,b=http://b:1'
        initial-advertise-peer-urls: 'http://a:1'
        initial-cluster-state: 'existing'
        ");
    assert_eq!(set_in_config_file(&once, &start().to_variables()), once);
}

#[test]
fn other_variables_stay() {
    let set_beside = |text: &str, command: &[&str]| set_in_env_file(text, Systemd, &start().to_variables(), command);
    let list_variables = |text: &str| set_beside(text, &["etcd"]);
    let once = list_variables("# ours\nETCD_DATA_DIR=/x\nETCD_NAME=old\nETCD_QUOTA_BACKEND_BYTES=8\n");
    insta::assert_snapshot!(once, @"
        # ours
        ETCD_DATA_DIR=/x
        ETCD_QUOTA_BACKEND_BYTES=8
        # Written by etcdsh; etcd reads it only while it has no data.
        ETCD_NAME=a
        ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1
        ETCD_INITIAL_ADVERTISE_PEER_URLS=http://a:1
        ETCD_INITIAL_CLUSTER_STATE=existing
        ");
    assert_eq!(list_variables(&once), once);
    // etcd refuses to start with both a flag and its variable.
    let beside = set_beside(&once, &["etcd", "--name", "a", "--initial-advertise-peer-urls=http://a:1"]);
    assert!(!beside.contains("ETCD_NAME") && !beside.contains("ADVERTISE") && beside.contains("CLUSTER="), "{beside}");
    insta::assert_snapshot!(list_variables(""), @"
        # Written by etcdsh; etcd reads it only while it has no data.
        ETCD_NAME=a
        ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1
        ETCD_INITIAL_ADVERTISE_PEER_URLS=http://a:1
        ETCD_INITIAL_CLUSTER_STATE=existing
        ");
}

/// The expected values are those of systemd 252, from `systemctl show-environment` and a unit's `/proc/PID/environ`.
#[rstest]
#[case("A=/my data # not a comment \n", "/my data # not a comment")]
#[case("A = \"one\n two\" \n", "one\n two")]
#[case("A='it''s $HOME \\n'\n", "its $HOME \\n")]
#[case("A=\"a\\\"b\\$c\\d\\\ne\"", "a\"b$c\\de")]
#[case("A=one\\\ntwo\\ \n", "onetwo ")]
#[case("A=a \"b\" 'c'\n", "a \"b\" 'c'")]
#[case("A=\"a\" 'b' c\n", "abc")]
#[case("A=\n", "")]
#[case(" ; B=1\n# A=2\nnothing\nA=3\nA=4", "4")]
fn value_is_parsed_like_systemd(#[case] text: &str, #[case] value: &str) {
    let last = EnvFile::parse(text, Systemd).assignments.into_iter().rfind(|found| found.name == "A").unwrap();
    assert_eq!(last.value.unwrap(), value);
}

#[rstest]
#[case::own_line("export ETCD_NAME=old # why\n", "export ETCD_NAME=a\n")]
#[case::shared_line("ETCD_NAME=old;A=1\n", "ETCD_NAME=old;A=1\nETCD_NAME=a\n")]
#[case::referenced("ETCD_NAME=old\nD=/$ETCD_NAME\n", "ETCD_NAME=old\nD=/$ETCD_NAME\nETCD_NAME=a\n")]
#[case::only_command("if x; then\nETCD_NAME=old\nfi\n", "if x; then\nETCD_NAME=old\nfi\nETCD_NAME=a\n")]
fn start_setting_overrides_what_cannot_be_removed(#[case] old: &str, #[case] new: &str) {
    let set = set_in_env_file(old, Shell, &[("ETCD_NAME", "a".to_owned())], &[]);
    assert_eq!(start_values::remove_mark(&set), new);
}

#[rstest]
#[case(Shell, "[ -f /x ] && export ETCD_FORCE_NEW_CLUSTER=true ETCD_DISCOVERY=$D ETCD_MAX_WALS=x\n")]
#[case(Systemd, "# a \\\nETCD_FORCE_NEW_CLUSTER=true\n# b \\\nETCD_DISCOVERY=d\n# c \\\nETCD_MAX_WALS=x\n")]
fn unknown_values_block_nothing(#[case] dialect: crate::EnvDialect, #[case] text: &str) {
    let settings = EtcdSettings::from_parts(&["--max-wals=3"], &EnvFile::parse(text, dialect).variables(), None);
    assert!(!settings.forces_new_cluster() && settings.find_start_problem("a").is_none());
    assert_eq!(settings.list_problems(None), []);
}

#[test]
fn span_covers_the_whole_assignment() {
    let text = "# ours\nA=\"1\n2\"\n\nB=3";
    let found: Vec<_> =
        EnvFile::parse(text, Systemd).assignments.into_iter().map(|found| &text[found.lines.unwrap()]).collect();
    assert_eq!(found, ["A=\"1\n2\"\n", "B=3"]);
}

#[test]
fn flag_depends_on_the_version() {
    let flag = |minor| defragment_flag(Version::new(3, minor, 7));
    assert_eq!(flag(4), None);
    assert!(flag(5).unwrap().starts_with("experimental-") && !flag(6).unwrap().starts_with("experimental-"));
}
