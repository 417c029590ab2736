//! Invalid arguments that are found only when an operation runs.

use etcdsh_tests::fake_etcd::FakeEtcd;
use etcdsh_tests::fake_etcd::send_step;
use etcdsh_tests::fake_etcd::wire::{MemberListMessage, MemberMessage};
use etcdsh_tests::{TestCluster, without_tls};
use serde_json::json;

use etcdsh_tests::failures::{CaseTable, expect_error, test_profile};
use etcdsh_tests::fake_etcd::server_url;

#[test]
fn invalid_arguments_are_named_in_the_error() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let mut table = CaseTable::default();
    for (name, args, data) in [
        ("get", json!({"key": ""}), "`keys`"),
        ("keys", json!({"revision": 0}), ""),
        ("snapshot save", json!({"path": ""}), ""),
        ("can", json!({"action": "add", "member": "infra9"}), "infra9"),
        ("sandbox start", json!({"name": "other", "members": 10}), "1 to 9"),
        ("sandbox list", json!({"name": "../other"}), "../other"),
    ] {
        let error = expect_error(&cluster.caller, &cluster.profile(), name, args.clone());
        table.add_error(&format!("{name} {args}"), &error, data);
    }
    insta::assert_snapshot!(table, @r#"
    get {"key":""}: invalid_argument, argument key
    keys {"revision":0}: invalid_argument, argument revision
    snapshot save {"path":""}: invalid_argument, argument path
    can {"action":"add","member":"infra9"}: invalid_argument, argument member
    sandbox start {"members":10,"name":"other"}: invalid_argument, argument members
    sandbox list {"name":"../other"}: invalid_argument, argument name
    "#);
}

#[test]
fn health_reports_a_member_without_client_urls() {
    let caller = etcdsh_tests::TestCaller::new();
    let server = FakeEtcd::new();
    let other = MemberMessage {
        id: 7,
        name: "infra2".into(),
        peer_urls: vec!["http://10.0.0.2:2380".into()],
        ..Default::default()
    };
    let list = server.correct_members();
    server.set_answer(
        "MemberList",
        [send_step(&MemberListMessage { members: [list.members.clone(), vec![other]].concat(), ..list })],
    );
    let health = caller.call(&test_profile(&caller, &server_url(&server), &[]), "health", json!({})).unwrap();
    let row = etcdsh_tests::get_row(&health, "infra2");
    assert!(row["verdict"] != "healthy" && row["error"].as_str().unwrap().contains("client URL"), "{health}");
}
