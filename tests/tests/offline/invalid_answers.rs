//! Servers that send invalid answers. Each of them leads to an error with the right code within the timeout.

use etcdsh_core::value::Value;
use etcdsh_tests::fake_etcd::wire::{KeyValueMessage, MemberListMessage, MemberMessage, RangeMessage, StatusMessage};
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step, server_url};
use etcdsh_tests::{TestCaller, json_to_record};
use h2::Reason;
use serde_json::json;

use etcdsh_tests::failures::{CaseTable, choose_profile, error_fields, error_text, expect_error, test_profile};

#[test]
fn invalid_member_lists_are_rejected() {
    let caller = TestCaller::new();
    let honest = FakeEtcd::new().correct_members();
    let of = |count: u64| MemberListMessage {
        members: (1..=count).map(|id| MemberMessage { id, ..Default::default() }).collect(),
        ..honest.clone()
    };
    let twice =
        MemberListMessage { members: vec![honest.members[0].clone(), honest.members[0].clone()], ..honest.clone() };
    let cases = [
        ("no header", vec![send_step(&MemberListMessage { header: None, ..honest.clone() })], "header"),
        ("no members", vec![send_step(&of(0))], "0 members"),
        ("many members", vec![send_step(&of(100_000))], "100000 members"),
        ("a million members", vec![send_step(&of(1_000_000))], "decoded message length too large"),
        ("a member twice", vec![send_step(&twice)], "ID a"),
        ("no message", vec![], "Missing response message"),
        ("no protobuf", vec![AnswerStep::Send(vec![0xff; 20].into())], "failed to decode Protobuf message"),
        ("no answer", vec![AnswerStep::Silence], "MemberList"),
        ("HTTP status 404", vec![AnswerStep::Http(404)], "HTTP status code 404"),
        ("HTTP status 200 without gRPC", vec![AnswerStep::Http(200)], "missing grpc-status trailer"),
        (
            "an unknown error",
            vec![AnswerStep::Fail(13, "etcdserver: \u{1b}[2Jsomething new".into())],
            "etcdserver: \\u{1b}[2Jsomething new",
        ),
        ("an unknown gRPC code", vec![AnswerStep::Fail(99, "?".into())], "?"),
        (
            "another service",
            vec![AnswerStep::Fail(12, "unknown service etcdserverpb.Cluster".into())],
            "unknown service etcdserverpb.Cluster",
        ),
        ("a reset stream", vec![AnswerStep::Reset(Reason::PROTOCOL_ERROR)], "unspecific protocol error detected"),
        ("a refused stream", vec![AnswerStep::Reset(Reason::REFUSED_STREAM)], "refused stream before processing"),
        ("GOAWAY", vec![AnswerStep::GoAway(Reason::NO_ERROR)], ""),
    ];
    let mut table = CaseTable::default();
    for (case, steps, data) in cases {
        let server = FakeEtcd::new();
        let hangs = matches!(steps.last(), Some(AnswerStep::Silence));
        server.set_answer("MemberList", steps);
        let profile = choose_profile(&caller, &server_url(&server), hangs);
        table.add_error(case, &expect_error(&caller, &profile, "member list", json!({})), data);
        assert!(server.call_count("MemberList") > 0, "{case}: no MemberList call");
    }
    insta::assert_snapshot!(table, @"
    no header: protocol, sent maybe
    no members: protocol, sent maybe
    many members: protocol, sent maybe, like no members
    a million members: too_large, sent maybe
    a member twice: protocol, sent maybe
    no message: protocol, sent maybe
    no protobuf: protocol, sent maybe
    no answer: timeout, sent maybe
    HTTP status 404: not_etcd, sent answered
    HTTP status 200 without gRPC: connection_lost, sent maybe
    an unknown error: server, sent answered
    an unknown gRPC code: server, sent answered, like an unknown error
    another service: not_etcd, sent answered
    a reset stream: connection_lost, sent maybe
    a refused stream: connection_lost, sent maybe, like a reset stream
    GOAWAY: connection_lost, sent maybe, like a reset stream
    ");
}

#[test]
fn health_reports_invalid_status_answers() {
    let caller = TestCaller::new();
    let honest = FakeEtcd::new().correct_status();
    let other_member =
        etcdsh_tests::fake_etcd::wire::HeaderMessage { member_id: 0xb, ..honest.header.clone().unwrap() };
    let cases = [
        ("no header", StatusMessage { header: None, ..honest.clone() }, "header"),
        ("a negative size", StatusMessage { db_size: -1, ..honest.clone() }, "-1"),
        (
            "a negative size in use",
            StatusMessage { db_size_in_use: i64::MIN, ..honest.clone() },
            "-9223372036854775808",
        ),
        ("a term that is too large", StatusMessage { raft_term: u64::MAX, ..honest.clone() }, "18446744073709551615"),
        ("another member", StatusMessage { header: Some(other_member), ..honest.clone() }, "member b"),
    ];
    for (case, status, data) in cases {
        let server = FakeEtcd::new();
        server.set_answer("Status", [send_step(&status)]);
        let rows = caller.call(&test_profile(&caller, &server_url(&server), &[]), "health", json!({})).unwrap();
        let row = &rows.as_array().unwrap()[0];
        assert_eq!(row["verdict"], "degraded", "{case}: {row}");
        let error = row["error"].as_str().unwrap();
        assert!(row["endpoint"] == server_url(&server) && error.contains(data), "{case}: {row}");
    }
}

#[test]
fn a_closed_connection_is_opened_again() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    let profile = test_profile(&caller, &server_url(&server), &[]);
    server.set_answer("Range", [AnswerStep::GoAway(Reason::NO_ERROR)]);
    expect_error(&caller, &profile, "get", json!({"key": "a"}));
    server.set_answer(
        "Range",
        [send_step(&RangeMessage { header: Some(server.correct_header()), ..Default::default() })],
    );
    assert_eq!(caller.call(&profile, "get", json!({"key": "a"})).unwrap(), json!(null));
}

#[test]
fn an_invalid_answer_to_a_change_leaves_its_outcome_unknown() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    server.set_answer("MemberAdd", [AnswerStep::Send(vec![0xff; 20].into())]);
    // A user without write permission takes no lock.
    server.set_answer("LeaseGrant", [AnswerStep::Fail(7, "etcdserver: permission denied".into())]);
    let add = json!({"name": "infra2", "peer_urls": ["http://127.0.0.1:9"], "wait": "1s"});
    let error = expect_error(&caller, &test_profile(&caller, &server_url(&server), &[]), "member add", add);
    assert_eq!(server.call_count("MemberAdd"), 1);
    assert_eq!(error_fields(&error), "outcome_unknown, sent maybe");
    let text = error_text(&error);
    assert!(text.contains("failed to decode Protobuf message") && text.contains("member list"), "{text}");
}

/// Characters that control a terminal, reorder text, or begin a new line.
const NASTY: &str = "\u{1b}[2J\u{1b}]0;owned\u{7}\r\n\t\u{9b}31m\u{202e}evil\u{2066}\u{7f}\0\u{feff}";

fn collect_texts(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Text(text) | Value::Message(text) => found.push(text.clone()),
        Value::List(items) => items.iter().for_each(|item| collect_texts(item, found)),
        Value::Record(fields) => fields.iter().for_each(|(_, field)| collect_texts(field, found)),
        _ => {}
    }
}

#[test]
fn control_characters_of_a_server_are_escaped() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    let nasty = |text: &str| format!("{text}{NASTY}");
    let mut members = server.correct_members();
    members.members[0].name = nasty("infra1");
    members.members[0].peer_urls.push(nasty("http://127.0.0.1:2"));
    members.members[0].client_urls.push(nasty("http://127.0.0.1:3"));
    let mut second = members.members[0].clone();
    (second.id, second.name, second.client_urls) = (0xb, nasty("infra2"), vec![nasty("http://127.0.0.1:4")]);
    members.members.push(second);
    server.set_answer("MemberList", [send_step(&members)]);
    let mut status = server.correct_status();
    (status.version, status.storage_version) = (nasty("3.6.0"), nasty("3.6.0"));
    status.errors = vec![nasty("memberID:10 alarm:NOSPACE"), nasty("memberID:11 alarm:"), nasty("!")];
    server.set_answer("Status", [send_step(&status)]);
    let pair = KeyValueMessage {
        key: nasty("key").into(),
        value: nasty("value").into(),
        mod_revision: 3,
        ..Default::default()
    };
    server.set_answer(
        "Range",
        [send_step(&RangeMessage { header: Some(server.correct_header()), kvs: vec![pair], more: false, count: 1 })],
    );
    server.set_answer("Snapshot", [AnswerStep::Fail(2, nasty("cannot"))]);
    let profile = test_profile(&caller, &server_url(&server), &[]);
    let mut shown = Vec::new();
    for (name, args) in [
        ("status", json!({})),
        ("health", json!({})),
        ("quorum", json!({})),
        ("member list", json!({})),
        ("alarm list", json!({})),
        ("keys", json!({})),
        ("get", json!({"key": "key"})),
        ("can", json!({"action": "remove", "member": "a"})),
        ("member add", json!({"name": "infra3", "peer_urls": ["http://127.0.0.1:9"]})),
        ("member remove", json!({"member": "nobody"})),
        ("member remove", json!({"member": "b", "dry_run": true})),
        ("snapshot save", json!({"path": "backup.db"})),
    ] {
        match caller.call_for_value(&profile, name, json_to_record(args)) {
            Ok(answer) => collect_texts(&answer, &mut shown),
            Err(error) => {
                shown.extend([error.to_string(), error.to_single_line(), format!("{error:?}")]);
                shown.extend(error.cause_messages().into_iter().chain(error.help()).chain(error.member()));
                error.partial_report().iter().for_each(|report| collect_texts(report, &mut shown));
            }
        }
    }
    let unsafe_to_show =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}');
    let bad: Vec<_> = shown.iter().filter(|text| text.contains(unsafe_to_show)).collect();
    assert!(bad.is_empty(), "{bad:#?}");
    assert!(shown.iter().any(|text| text.contains("infra1\\u{1b}[2J")), "{shown:#?}");
    assert!(shown.iter().any(|text| text.contains("cannot\\u{1b}[2J")), "{shown:#?}");
}
