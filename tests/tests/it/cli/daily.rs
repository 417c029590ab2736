//! Edits of a profile, and the small answers that operators expect.

use etcdsh_tests::{ProgramOutput, TestCluster, TestHome, find_program, without_tls};
use rstest::rstest;
use serde_json::json;

const CONFIG: &str = "profile = \"prod\"\r\n\r\n[profiles.prod] # ours\r\nendpoints = [\"a.test:2379\"] # rack 1\r\n";

fn read_config(home: &TestHome) -> String {
    std::fs::read_to_string(home.caller_dirs().config_file()).unwrap()
}

#[test]
fn profile_is_edited_in_place() {
    let home = TestHome::new();
    home.write_file("config/etcdsh/config.toml", CONFIG);
    let set = "profile set endpoints=b.test:2379,c.test:2379 backups=saved maintain.keep_daily=7 confirm=true -o json";

    assert_eq!(home.run_etcdsh(&format!("{set} --dry-run")).parse_json()["would_change"], true);
    assert_eq!(read_config(&home), CONFIG);
    assert_eq!(home.run_etcdsh(set).parse_json()["changed"], true);
    assert_eq!(home.run_etcdsh(set).parse_json()["changed"], false);

    let backups = format!("backups = {:?}", home.path().join("saved"));
    let lines = ["[\"b.test:2379\", \"c.test:2379\"] # rack 1\r\n", &backups, "keep_daily = 7\r\n", "confirm = true"];
    assert!(lines.iter().all(|line| read_config(&home).contains(line)), "{}", read_config(&home));

    home.run_etcdsh("profile unset backups maintain confirm -o json").parse_json();
    home.run_etcdsh("profile set endpoints=a.test:2379 -o json").parse_json();
    assert_eq!(read_config(&home), CONFIG);
}

#[rstest]
#[case("set endpoint=a:1")]
#[case("set timeout=soon")]
#[case("set maintain.keep_dayly=7")]
#[case("set confirm=yes")]
#[case("set cacert=missing.crt")]
#[case("set password=hunter2")]
#[case("set hosts.driver=none")]
#[case("set timeout=1s -e b.test:2379")]
#[case("unset endpoints")]
fn invalid_edit_leaves_the_profile_alone(#[case] line: &str) {
    let home = TestHome::new();
    home.write_file("config/etcdsh/config.toml", CONFIG);

    let output = home.run_etcdsh(&format!("profile {line}"));
    assert!(!output.status.success() && !output.stderr.contains("hunter2"), "{output:?}");
    assert_eq!(read_config(&home), CONFIG);
}

#[test]
fn shell_evaluates_the_variables_of_a_profile() {
    let home = TestHome::new();
    home.write_file("config/etcdsh/config.toml", CONFIG);

    let script = "set -e; eval \"$(\"$0\" profile env)\"; echo $ETCDCTL_ENDPOINTS";
    let output = ProgramOutput::run(home.command("sh".into()).args(["-c", script]).arg(find_program("etcdsh")));
    assert_eq!((&*output.stdout, &*output.stderr), ("http://a.test:2379\n", ""));
}

#[test]
fn many_changes_fit_a_screen_and_the_status_has_their_revision() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    for number in 0..25 {
        cluster.call("put", json!({ "key": "k", "value": number.to_string() })).unwrap();
    }

    let screen = cluster.run_etcdsh("change list").stdout;
    assert_eq!(screen.matches("-put").count(), 20, "{screen}");
    for line in ["change list -o wide", "change list -o csv"] {
        assert_eq!(cluster.run_etcdsh(line).stdout.matches("Z-put").count(), 25, "{line}");
    }
    assert_eq!(cluster.call("status", json!({})).unwrap()[0]["revision"], 26);
}

#[test]
fn drill_takes_the_backups_of_the_profile() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.write_config(&format!("endpoints = [\"{}\"]\nbackups = \"~/saved\"\n", cluster.profile().endpoints[0]));

    cluster.run_etcdsh("backup run --keep-within 7d -o json").parse_json();
    assert_eq!(cluster.run_beside_etcd("snapshot drill").parse_json()["ok"], true);
}
